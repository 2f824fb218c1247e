"""Download Debian's Chromium, its libraries and a font, which the status page tests need.

The packages are unpacked into one directory, and `bin/chromium` is a launcher script. The browser uses the host's C
library and dynamic loader, because two versions of the C library would conflict in one process. Video drivers are not
downloaded, because the tests use software rendering.

The download is about 110 MB (500 MB unpacked), so it runs only if `--ci` is specified and Chromium is not on PATH.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from . import debian_suites
from .install_directory import InstallDirectory
from .process import ToolError, run

NAME = "chromium"
SOURCE = f"debian-{NAME}"
_PACKAGES = ("chromium", "fonts-dejavu-core")
_REQUIRED_WITHOUT_LIB_PREFIX = frozenset(
    {"chromium", "chromium-common", "fonts-dejavu-core", "fontconfig-config", "zlib1g"}
)
# Libraries that the host provides, video drivers, and libraries that only daemons and installers load.
_EXCLUDED_LIBRARIES = (
    "libc6",
    "libc-bin",
    "libcrypt",
    "libllvm",
    "libgl1-mesa-dri",
    "libz3",
    "libperl",
    "libpam",
    "libapt",
)

_LAUNCHER = """\
#!/bin/sh
# Starts the unpacked Chromium with its bundled libraries and font.
here=$(CDPATH= cd -- "$(dirname -- "$0")/../{entry}" && pwd) || exit
usr=$(echo "$here"/usr/lib/*-linux-gnu*) lib=$(echo "$here"/lib/*-linux-gnu*)
LD_LIBRARY_PATH=$usr:$usr/pulseaudio:$lib \\
  FONTCONFIG_FILE=$here/fonts.conf exec "$here/usr/lib/chromium/chromium" "$@"
"""
_FONTS = """\
<?xml version="1.0"?>
<!DOCTYPE fontconfig SYSTEM "fonts.dtd">
<fontconfig><dir prefix="relative">usr/share/fonts</dir></fontconfig>
"""


def fetch(install_dir: InstallDirectory) -> Path:
    suite = debian_suites.PROGRAM_SUITE
    with install_dir.staging_directory() as scratch:
        apt_env = debian_suites.set_up_private_apt(scratch, debian_suites.find_mirror(), suite=suite)
        unpacked = debian_suites.download(scratch, apt_env, packages=_resolve_packages(apt_env))
        (unpacked / "fonts.conf").write_text(_FONTS)
        entry = install_dir.root / f"{NAME}-{suite}"
        shutil.rmtree(entry, ignore_errors=True)
        unpacked.rename(entry)
        launcher = scratch / NAME
        launcher.write_text(_LAUNCHER.format(entry=entry.name))
        program = install_dir.put_program(SOURCE, launcher)
    try:
        run(program, "--version", timeout_seconds=60)
    except ToolError:
        program.unlink()
        raise
    return program


def _resolve_packages(apt_env: dict[str, str]) -> list[str]:
    command = ("apt-get", "install", "--simulate", "--no-install-recommends", *_PACKAGES)
    return select_packages(run(*command, env=apt_env, timeout_seconds=60))


def select_packages(apt_output: str) -> list[str]:
    names = [line.split()[1] for line in apt_output.splitlines() if line.startswith("Inst ")]
    libraries = [name for name in names if name.startswith("lib") and not name.startswith(_EXCLUDED_LIBRARIES)]
    return [*(name for name in names if name in _REQUIRED_WITHOUT_LIB_PREFIX), *libraries]
