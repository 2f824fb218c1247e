"""Install kube-apiserver and kube-controller-manager for the tests (`make envtest`).

The tests search these locations in order:

1. `KUBEBUILDER_ASSETS`, the binary directory of controller-runtime's envtest.
2. The shared cache, where `make envtest` installs both programs from conda-forge or builds them with Go.
3. `kube-apiserver.xz` and `kube-controller-manager.xz` in `ETCD_DR_TEST_ENVTEST_DIR`. Use this variable to provide
   Kubernetes 1.20 for the tests that compare releases. The files are decompressed on first use.

The two programs must have the same version, so they are taken from the same directory. envtest does not include
kube-controller-manager, so the search continues with the next location if a test needs both programs.
"""

from __future__ import annotations

import lzma
import os
import shutil
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from . import kubernetes_programs
from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log, run

API_SERVER = "kube-apiserver"
CONTROLLER_MANAGER = "kube-controller-manager"
_SOURCE = f"kubernetes-{kubernetes_programs.MINOR}"
_PROJECT = Path(__file__).resolve().parents[1]


def find(environ: Mapping[str, str]) -> Path | None:
    """Return the first kube-apiserver in search order."""
    programs = (directory / API_SERVER for directory in _search_path(environ))
    return next((program for program in programs if program.exists()), None)


def find_control_plane_dirs(environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield the directories that contain both programs, in search order."""
    for directory in _search_path(environ):
        if (directory / API_SERVER).exists() and (directory / CONTROLLER_MANAGER).exists():
            yield directory


def install(environ: Mapping[str, str]) -> Path:
    """Install both programs in the shared cache if they are missing, and return their directory."""
    cache = _cache(environ)
    with cache.lock():
        if directory := cache.installed_from(_SOURCE):
            return directory
        with cache.staging_directory() as scratch:
            directory = kubernetes_programs.fetch_kubernetes(scratch, (API_SERVER, CONTROLLER_MANAGER))
            return cache.put_directory(_SOURCE, directory)


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "envtest")


def _search_path(environ: Mapping[str, str]) -> Iterator[Path]:
    if assets := environ.get("KUBEBUILDER_ASSETS"):
        yield Path(assets)
    if installed := _cache(environ).installed_from(_SOURCE):
        yield installed
    if compressed := environ.get("ETCD_DR_TEST_ENVTEST_DIR"):
        yield _decompress(Path(compressed), environ)


def _decompress(compressed: Path, environ: Mapping[str, str]) -> Path:
    install_dir = InstallDirectory(Path(environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools"))
    directory = install_dir.root / "envtest"
    for name in (API_SERVER, CONTROLLER_MANAGER):
        archive = compressed / f"{name}.xz"
        if (directory / name).exists() or not archive.exists():
            continue
        with install_dir.lock(), install_dir.staging_directory() as scratch:
            directory.mkdir(exist_ok=True)
            with lzma.open(archive) as source, (scratch / name).open("wb") as target:
                shutil.copyfileobj(source, target, 1 << 20)
            (scratch / name).chmod(0o755)
            (scratch / name).replace(directory / name)
    return directory


def main() -> int:
    assets = os.environ.get("KUBEBUILDER_ASSETS")
    has_own_programs = assets and Path(assets) == next(find_control_plane_dirs(os.environ), None)
    try:
        directory = Path(assets) if has_own_programs else install(os.environ)
        version = run(directory / API_SERVER, "--version", timeout_seconds=60).strip()
    except ToolError as error:
        log(f"cannot install {API_SERVER} and {CONTROLLER_MANAGER}: {error}")
        log("Install micromamba or Go, or set KUBEBUILDER_ASSETS to a directory that contains both programs.")
        return 1
    log(f"{API_SERVER}: {version} in {directory}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
