"""A kube-apiserver and its controllers for the tests: unpacked from a directory at hand, or built from Go modules.

`python -m tools.envtest` is what `make envtest` runs. Looked for, first to last:

1. `KUBEBUILDER_ASSETS`, the directory of binaries that controller-runtime's envtest fills.
2. What an earlier build left in `~/.cache/etcd-dr/envtest` (`XDG_CACHE_HOME`): outside the clone, because it takes
   some ten minutes and serves all of them.
3. `kube-apiserver.xz` and `kube-controller-manager.xz` in the directory `ETCD_DR_TEST_ENVTEST_DIR`, else in
   `../shared/envtest` beside the project; unpacked into the tools directory the first time somebody asks, in seconds.

- The controllers come from the directory that their server comes from: the two belong to one release. envtest's own
  directory has none, so for them the next places are asked too.
- Nothing is downloaded and nothing is built unless this module is run by name.
- Standard library only, as the other places.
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
from .place import NotServed, Place, run, say, shared_cache

PROGRAM = "kube-apiserver"
CONTROLLERS = "kube-controller-manager"
# One that the client library (kubernetes 37) and the kubectl of `make tools` are made for.
MINOR = "1.37"
_PROJECT = Path(__file__).resolve().parents[1]


def find(environ: Mapping[str, str]) -> Path | None:
    """Return a kube-apiserver at hand, unpacking one if that is all it takes; None when there is none."""
    assets = environ.get("KUBEBUILDER_ASSETS")
    if assets:
        program = Path(assets) / PROGRAM
        return program if program.exists() else None
    built = shared_cache(environ) / "envtest" / PROGRAM
    if built.exists():
        return built
    return _unpacked(environ)


def find_clusters(environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield the directories at hand that hold both programs, first to last, unpacking them if it comes to that."""
    assets = environ.get("KUBEBUILDER_ASSETS")
    for directory in (Path(assets) if assets else None, shared_cache(environ) / "envtest"):
        if directory is not None and (directory / PROGRAM).exists() and (directory / CONTROLLERS).exists():
            yield directory
    server = _unpacked(environ)
    controllers = _unpacked(environ, CONTROLLERS)
    if server is not None and controllers is not None:
        yield server.parent


def build(cache: Path) -> Path:
    """Build the newest release of `MINOR` into `cache` and return the server; some ten minutes on two processors."""
    place = Place(cache)
    with place.held(), place.partial() as scratch:
        version = require_kubernetes(scratch, MINOR)
        # Both are built before either is put there: a build that fails must not leave two releases side by side.
        server, controllers = (build_kubernetes(scratch, name, version=version) for name in (PROGRAM, CONTROLLERS))
        controllers.replace(cache / CONTROLLERS)
        return server.replace(cache / PROGRAM)


def _unpacked(environ: Mapping[str, str], name: str = PROGRAM) -> Path | None:
    place = Place(Path(environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools"))
    program = place.root / "envtest" / name
    packed = Path(environ.get("ETCD_DR_TEST_ENVTEST_DIR") or _PROJECT.parent / "shared" / "envtest") / f"{name}.xz"
    if program.exists() or not packed.exists():
        return program if program.exists() else None
    with place.held(), place.partial() as scratch:
        program.parent.mkdir(exist_ok=True)
        with lzma.open(packed) as source, (scratch / name).open("wb") as target:
            shutil.copyfileobj(source, target, 1 << 20)
        (scratch / name).chmod(0o755)
        return (scratch / name).replace(program)


def main() -> int:
    """Say what is at hand; build what is not, or a current release of both where `--build` asks for it."""
    found = find(os.environ)
    cluster = next(find_clusters(os.environ), None)
    if found is not None and cluster is not None and "--build" not in sys.argv[1:]:
        for program in (found, cluster / CONTROLLERS):
            say(f"{program.name}: {run(program, '--version', seconds=60).strip()} at {program}")
        return 0
    if not is_installed():
        lacking = PROGRAM if found is None else CONTROLLERS
        say(
            f"cannot find {lacking}, and Go is not installed. Set KUBEBUILDER_ASSETS to a directory that contains "
            f"{PROGRAM} and {CONTROLLERS}."
        )
        return 1
    say(f"building the latest {PROGRAM} and {CONTROLLERS} {MINOR} (about 10 minutes)")
    began = time.monotonic()
    try:
        program = build(shared_cache(os.environ) / "envtest")
    except NotServed as reason:
        say(f"{PROGRAM}: {reason}")
        return 1
    say(f"{PROGRAM} and {CONTROLLERS}: {program.parent} ({time.monotonic() - began:.0f} s)")
    return 0


if __name__ == "__main__":
    sys.exit(main())
