"""Find or build kube-apiserver and kube-controller-manager for the tests (`make envtest`).

These locations are searched in order:

1. `KUBEBUILDER_ASSETS`, the binary directory of controller-runtime's envtest.
2. An earlier build in `~/.cache/etcd-dr/envtest`, or under `XDG_CACHE_HOME`. A build takes about ten minutes, so all
   clones of the repository share this cache.
3. `kube-apiserver.xz` and `kube-controller-manager.xz` in `ETCD_DR_TEST_ENVTEST_DIR`, which defaults to
   `../shared/envtest`. These files are decompressed into the tools directory on first use.

The two programs must have the same version, so they are taken from the same directory. envtest does not include
kube-controller-manager, so the search continues with the next location if a test needs both programs.

This module uses only the standard library. It downloads or builds programs only when it is run as a script.
"""

from __future__ import annotations

import lzma
import os
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from .go_modules import build_kubernetes, init_kubernetes_module, is_go_installed
from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log, run

API_SERVER = "kube-apiserver"
CONTROLLER_MANAGER = "kube-controller-manager"
# This version matches the client library (kubernetes 37) and the kubectl from `make tools`.
MINOR = "1.37"
_PROJECT = Path(__file__).resolve().parents[1]


def find(environ: Mapping[str, str]) -> Path | None:
    assets = environ.get("KUBEBUILDER_ASSETS")
    if assets:
        program = Path(assets) / API_SERVER
        return program if program.exists() else None
    built = shared_cache(environ) / "envtest" / API_SERVER
    if built.exists():
        return built
    return _unpack(environ)


def find_control_plane_dirs(environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield the directories that contain both kube-apiserver and kube-controller-manager, in search order.

    Compressed binaries are unpacked lazily.
    """
    assets = environ.get("KUBEBUILDER_ASSETS")
    for directory in (Path(assets) if assets else None, shared_cache(environ) / "envtest"):
        if directory is not None and (directory / API_SERVER).exists() and (directory / CONTROLLER_MANAGER).exists():
            yield directory
    server = _unpack(environ)
    controllers = _unpack(environ, CONTROLLER_MANAGER)
    if server is not None and controllers is not None:
        yield server.parent


def build(cache: Path) -> Path:
    install_dir = InstallDirectory(cache)
    with install_dir.lock(), install_dir.staging_directory() as scratch:
        version = init_kubernetes_module(scratch, MINOR)
        # Build both programs before installing either, so that a failed build cannot leave mismatched versions.
        server, controllers = (
            build_kubernetes(scratch, name, version=version) for name in (API_SERVER, CONTROLLER_MANAGER)
        )
        controllers.replace(cache / CONTROLLER_MANAGER)
        return server.replace(cache / API_SERVER)


def _unpack(environ: Mapping[str, str], name: str = API_SERVER) -> Path | None:
    install_dir = InstallDirectory(Path(environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools"))
    program = install_dir.root / "envtest" / name
    compressed = Path(environ.get("ETCD_DR_TEST_ENVTEST_DIR") or _PROJECT.parent / "shared" / "envtest") / f"{name}.xz"
    if program.exists():
        return program
    if not compressed.exists():
        return None
    with install_dir.lock(), install_dir.staging_directory() as scratch:
        program.parent.mkdir(exist_ok=True)
        with lzma.open(compressed) as source, (scratch / name).open("wb") as target:
            shutil.copyfileobj(source, target, 1 << 20)
        (scratch / name).chmod(0o755)
        return (scratch / name).replace(program)


def main() -> int:
    server = find(os.environ)
    directory = next(find_control_plane_dirs(os.environ), None)
    if server is not None and directory is not None and "--build" not in sys.argv[1:]:
        for program in (server, directory / CONTROLLER_MANAGER):
            log(f"{program.name}: {run(program, '--version', timeout_seconds=60).strip()} at {program}")
        return 0
    if not is_go_installed():
        missing = API_SERVER if server is None else CONTROLLER_MANAGER
        log(
            f"cannot find {missing}, and Go is not installed. Set KUBEBUILDER_ASSETS to a directory that contains "
            f"{API_SERVER} and {CONTROLLER_MANAGER}."
        )
        return 1
    log(f"building the latest {API_SERVER} and {CONTROLLER_MANAGER} {MINOR} (about 10 minutes)")
    started_at = time.monotonic()
    try:
        program = build(shared_cache(os.environ) / "envtest")
    except ToolError as error:
        log(f"{API_SERVER}: {error}")
        return 1
    log(f"{API_SERVER} and {CONTROLLER_MANAGER}: {program.parent} ({time.monotonic() - started_at:.0f} s)")
    return 0


if __name__ == "__main__":
    sys.exit(main())
