"""Install kubernetes-validate, which validates manifests against the Kubernetes schemas.

The package is installed in a separate directory, because it would double the size of .venv. Only the strict schemas,
which reject unknown fields, are kept.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from .install_directory import InstallDirectory
from .process import run

NAME = "kubernetes-validate"
SOURCE = f"wheel-{NAME}"
_LOCK = Path(__file__).with_name("kubernetes-validate.lock")
_INSTALL_LOCKED = Path(__file__).resolve().parents[1] / "deploy" / "image" / "install-locked.sh"


def fetch(install_dir: InstallDirectory) -> Path:
    with install_dir.staging_directory() as scratch:
        directory = scratch / NAME
        options = ("--quiet", "--no-compile", "--target", directory, "--requirement", _LOCK)
        run("sh", _INSTALL_LOCKED, sys.executable, *options, timeout_seconds=300)
        for lenient in directory.glob("kubernetes_validate/kubernetes-json-schema/*-local"):
            shutil.rmtree(lenient)
        return install_dir.put_directory(SOURCE, directory)
