"""Installs cert-manager's controllers and CustomResourceDefinitions in the shared cache, for the `workloads` suite."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from pathlib import Path

from .go_modules import build_cert_manager
from .install_directory import InstallDirectory, shared_cache

VERSION = "1.21.3"
_MAIN = Path(__file__).with_suffix(".go")


def find(environ: Mapping[str, str]) -> Path | None:
    """Return the directory that contains the program `cert-manager` and the directory `crds`."""
    return _cache(environ).installed_from(_build_name())


def install(environ: Mapping[str, str]) -> None:
    cache = _cache(environ)
    with cache.lock(), cache.staging_directory() as scratch:
        if find(environ) is None:
            directory = scratch / _build_name()
            directory.mkdir()
            build_cert_manager(scratch, main=_MAIN, version=VERSION, to=directory)
            cache.put_directory(directory.name, directory)


def _build_name() -> str:
    """Return a name that changes with the main file, because clones at different commits share the cache."""
    return f"{VERSION}-{hashlib.sha256(_MAIN.read_bytes()).hexdigest()[:12]}"


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "cert-manager")
