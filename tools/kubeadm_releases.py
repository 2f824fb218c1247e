"""Install kubeadm of several minor versions, for tests/real/test_kubeadm_versions.py.

    python -m tools.kubeadm_releases 1.36 1.37

Its suite installs the versions that conda-forge has. Any other version is built with Go, and only on request.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Mapping
from pathlib import Path

from .install_directory import InstallDirectory, shared_cache
from .kubernetes_programs import fetch_kubernetes
from .process import ToolError, log

CONDA_FORGE_MINORS = ("1.25", "1.29", "1.30", "1.31", "1.32", "1.33", "1.34")


def find(environ: Mapping[str, str]) -> dict[str, Path]:
    """Return the installed programs by their minor versions."""
    return {program.parents[1].name: program for program in _root(environ).glob("*/kubernetes-*/kubeadm")}


def install(environ: Mapping[str, str], minor: str) -> None:
    cache = InstallDirectory(_root(environ) / minor)
    with cache.lock(), cache.staging_directory() as scratch:
        if cache.installed_from("kubeadm") is None:
            cache.put_directory("kubeadm", fetch_kubernetes(scratch, ["kubeadm"], minor=minor))
            log(f"installed kubeadm {minor}")


def _root(environ: Mapping[str, str]) -> Path:
    return shared_cache(environ) / "kubeadm-releases"


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools.kubeadm_releases", description="Install kubeadm for the tests.")
    parser.add_argument("minors", nargs="+", metavar="MINOR", help="a minor version, such as 1.37")
    for minor in parser.parse_args().minors:
        try:
            install(os.environ, minor)
        except ToolError as error:
            log(f"cannot install kubeadm {minor}: {error}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
