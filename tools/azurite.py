"""Installs Azurite, Microsoft's emulator of Azure Blob Storage, from npm."""

from __future__ import annotations

from pathlib import Path

from .install_directory import InstallDirectory
from .process import run

_VERSION = "3.37.0"
# npm ignores newer releases, so that the versions of Azurite's dependencies are fixed too.
_RELEASED_BEFORE = "2026-12-20"
SOURCE = f"npm-azurite-{_VERSION}"
_LAUNCHER = """\
#!/bin/sh
exec node "$(dirname "$(readlink -f "$0")")/../azurite/node_modules/.bin/azurite-blob" "$@"
"""


def fetch(install_dir: InstallDirectory) -> Path:
    with install_dir.staging_directory() as scratch:
        prefix = scratch / "azurite"
        prefix.mkdir()
        options = ("--ignore-scripts", "--no-audit", "--no-fund", f"--before={_RELEASED_BEFORE}")
        run("npm", "install", "--prefix", prefix, *options, f"azurite@{_VERSION}")
        install_dir.put_directory("npm-azurite-modules", prefix)
        launcher = scratch / "azurite-blob"
        launcher.write_text(_LAUNCHER)
        return install_dir.put_program(SOURCE, launcher)
