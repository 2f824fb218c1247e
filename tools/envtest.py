"""Find or build kube-apiserver and kube-controller-manager for the tests (`make envtest`).

These locations are searched in order:

1. `KUBEBUILDER_ASSETS`, the binary directory of controller-runtime's envtest.
2. An earlier build in `~/.cache/etcd-dr/envtest`, or under `XDG_CACHE_HOME`. A build takes about ten minutes, so all
   clones share it.
3. `kube-apiserver.xz` and `kube-controller-manager.xz` in `ETCD_DR_TEST_ENVTEST_DIR`, which defaults to
   `../shared/envtest`. They are decompressed into the tools directory on first use.

The two programs must have the same version, so they are taken from the same directory. envtest has no controller
manager, so the search continues if a test needs both.

This module uses only the standard library. It downloads and builds nothing unless it is run as a script.
"""

from __future__ import annotations

import lzma
import os
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from .go_modules import build_kubernetes, is_installed, require_kubernetes
from .place import Place, shared_cache
from .process import NotServed, run, say

PROGRAM = "kube-apiserver"
CONTROLLERS = "kube-controller-manager"
# This version matches the client library (kubernetes 37) and the kubectl from `make tools`.
MINOR = "1.37"
_PROJECT = Path(__file__).resolve().parents[1]


def find(environ: Mapping[str, str]) -> Path | None:
    """Return the path of kube-apiserver, decompressing it if necessary, or None if it is unavailable."""
    assets = environ.get("KUBEBUILDER_ASSETS")
    if assets:
        program = Path(assets) / PROGRAM
        return program if program.exists() else None
    built = shared_cache(environ) / "envtest" / PROGRAM
    if built.exists():
        return built
    return _unpacked(environ)


def find_clusters(environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield the directories that contain both kube-apiserver and kube-controller-manager, in search order.

    Compressed binaries are unpacked only if the iteration reaches them.
    """
    assets = environ.get("KUBEBUILDER_ASSETS")
    for directory in (Path(assets) if assets else None, shared_cache(environ) / "envtest"):
        if directory is not None and (directory / PROGRAM).exists() and (directory / CONTROLLERS).exists():
            yield directory
    server = _unpacked(environ)
    controllers = _unpacked(environ, CONTROLLERS)
    if server is not None and controllers is not None:
        yield server.parent


def build(cache: Path) -> Path:
    """Build both programs from the latest release of `MINOR` into `cache`, and return the API server's path.

    The build takes about ten minutes on two CPUs.
    """
    install_dir = Place(cache)
    with install_dir.held(), install_dir.partial() as scratch:
        version = require_kubernetes(scratch, MINOR)
        # Build both programs before installing either, so that a failed build cannot leave mismatched versions.
        server, controllers = (build_kubernetes(scratch, name, version=version) for name in (PROGRAM, CONTROLLERS))
        controllers.replace(cache / CONTROLLERS)
        return server.replace(cache / PROGRAM)


def _unpacked(environ: Mapping[str, str], name: str = PROGRAM) -> Path | None:
    install_dir = Place(Path(environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools"))
    program = install_dir.root / "envtest" / name
    compressed = Path(environ.get("ETCD_DR_TEST_ENVTEST_DIR") or _PROJECT.parent / "shared" / "envtest") / f"{name}.xz"
    if program.exists():
        return program
    if not compressed.exists():
        return None
    with install_dir.held(), install_dir.partial() as scratch:
        program.parent.mkdir(exist_ok=True)
        with lzma.open(compressed) as source, (scratch / name).open("wb") as target:
            shutil.copyfileobj(source, target, 1 << 20)
        (scratch / name).chmod(0o755)
        return (scratch / name).replace(program)


def main() -> int:
    """Print the paths of the two programs, or build them if either is missing or `--build` is specified."""
    server = find(os.environ)
    directory = next(find_clusters(os.environ), None)
    if server is not None and directory is not None and "--build" not in sys.argv[1:]:
        for program in (server, directory / CONTROLLERS):
            say(f"{program.name}: {run(program, '--version', seconds=60).strip()} at {program}")
        return 0
    if not is_installed():
        missing = PROGRAM if server is None else CONTROLLERS
        say(
            f"cannot find {missing}, and Go is not installed. Set KUBEBUILDER_ASSETS to a directory that contains "
            f"{PROGRAM} and {CONTROLLERS}."
        )
        return 1
    say(f"building the latest {PROGRAM} and {CONTROLLERS} {MINOR} (about 10 minutes)")
    started_at = time.monotonic()
    try:
        program = build(shared_cache(os.environ) / "envtest")
    except NotServed as error:
        say(f"{PROGRAM}: {error}")
        return 1
    say(f"{PROGRAM} and {CONTROLLERS}: {program.parent} ({time.monotonic() - started_at:.0f} s)")
    return 0


if __name__ == "__main__":
    sys.exit(main())
