"""Installs kube-apiserver and kube-controller-manager in the shared cache, for the tests that need no nodes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from .install_directory import InstallDirectory, shared_cache
from .kubernetes_programs import MINOR, fetch_kubernetes

API_SERVER = "kube-apiserver"
CONTROLLER_MANAGER = "kube-controller-manager"
OLDEST_MINOR = "1.20"


def find(environ: Mapping[str, str], minor: str = MINOR) -> Path | None:
    """Return the directory with both programs. `KUBEBUILDER_ASSETS` replaces the default version."""
    if minor == MINOR and (assets := environ.get("KUBEBUILDER_ASSETS")):
        directory = Path(assets)
        if (directory / API_SERVER).exists() and (directory / CONTROLLER_MANAGER).exists():
            return directory
    return _cache(environ).installed_from(f"kubernetes-{minor}")


def install(environ: Mapping[str, str], minor: str) -> None:
    cache = _cache(environ)
    with cache.lock(), cache.staging_directory() as scratch:
        if find(environ, minor) is None:
            directory = fetch_kubernetes(scratch, (API_SERVER, CONTROLLER_MANAGER), minor=minor)
            cache.put_directory(f"kubernetes-{minor}", directory)


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "envtest")
