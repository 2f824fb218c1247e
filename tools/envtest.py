"""Installs the programs of the Kubernetes control plane in the shared cache, for the tests that need no nodes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from .install_directory import InstallDirectory, shared_cache
from .kubernetes_programs import MINOR, fetch_kubernetes

API_SERVER = "kube-apiserver"
CONTROLLER_MANAGER = "kube-controller-manager"
SCHEDULER = "kube-scheduler"
OLDEST_MINOR = "1.20"

_PROGRAMS = (API_SERVER, CONTROLLER_MANAGER, SCHEDULER)


def find(environ: Mapping[str, str], minor: str = MINOR) -> Path | None:
    """Return the directory with all three programs. `KUBEBUILDER_ASSETS` replaces the default version."""
    if minor == MINOR and (assets := environ.get("KUBEBUILDER_ASSETS")) and not _missing_programs(Path(assets)):
        return Path(assets)
    directory = _cache(environ).installed_from(f"kubernetes-{minor}")
    return None if directory is None or _missing_programs(directory) else directory


def install(environ: Mapping[str, str], minor: str) -> None:
    cache = _cache(environ)
    with cache.lock(), cache.staging_directory() as scratch:
        if find(environ, minor) is not None:
            return
        fetched = fetch_kubernetes(scratch, _PROGRAMS, minor=minor)
        installed = cache.installed_from(f"kubernetes-{minor}")
        if installed is None or installed.name != fetched.name:
            cache.put_directory(f"kubernetes-{minor}", fetched)
            return
        # The tests of another clone may be running these programs, so the directory is completed instead of replaced.
        for program in _missing_programs(installed):
            (fetched / program).rename(installed / program)


def _missing_programs(directory: Path) -> list[str]:
    return [program for program in _PROGRAMS if not (directory / program).exists()]


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "envtest")
