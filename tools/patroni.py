"""Installs Patroni and PostgreSQL in one conda environment, which all clones share because it cannot be moved."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from . import conda_forge
from .install_directory import InstallDirectory, shared_cache
from .process import run

_PATRONI = "4.1.6"
_POSTGRESQL = "17.10"
NAME = f"patroni-{_PATRONI}-postgresql-{_POSTGRESQL}"
_CONDA_PACKAGES = (
    f"postgresql={_POSTGRESQL}",
    *[
        "python=3.12",
        "pip",
        "setuptools",
        "click",
        "dnspython",
        "prettytable",
        "psutil",
        "psycopg2",
        "python-dateutil",
        "pyyaml",
        "urllib3",
    ],
)
# conda-forge has none of these. The last two have no wheels, and are built with the environment's setuptools.
_PYPI_PACKAGES = (f"patroni=={_PATRONI}", "python-etcd==0.4.5", "ydiff==1.4.2")


def fetch(install_dir: InstallDirectory) -> Path:
    prefix = shared_cache(os.environ) / NAME
    if not (prefix / "bin" / "patroni").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        conda_forge.create_environment(_CONDA_PACKAGES, prefix)
        options = ("--quiet", "--no-deps", "--no-build-isolation", "--root-user-action=ignore")
        run(prefix / "bin" / "python", "-m", "pip", "install", *options, *_PYPI_PACKAGES, timeout_seconds=300)
    return install_dir.link_directory(NAME, prefix)
