"""Copies an interpreter so that it runs from any place, with the shared libraries that it and its packages ask for.

- conda-forge's Python looks for its libraries from where it lies, and asks for the C library of 2012. Others look where
  they were installed; these are told anew with patchelf.
- What only developers use stays behind: tests, headers, static libraries, tkinter and idle.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from pathlib import Path

from .container_image import shared_libraries
from .place import run

_NOT_NEEDED = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "dist-packages", "config-*", "*.orig", "*.a", "EXTERNALLY-MANAGED"),
    *("test", "idlelib", "tkinter", "turtle*", "ensurepip", "lib2to3", "pydoc_data", "curses", "sqlite3"),
    *("_test*", "_ctypes_test*", "xx*", "_xx*", "_tkinter*", "_curses*", "_sqlite3*", "readline*", "*dbm.*", "nis.*"),
)
_FACTS = "import json, site, sys, sysconfig as s; print(json.dumps([sys.prefix, s.get_path('stdlib'), site.getsitepackages()[0]]))"
# These belong together, and to the machine: a program that brings one of them needs all, and the loader has a fixed place.
OF_GLIBC = re.compile(r"(ld-linux.*|lib(c|m|dl|rt|util|pthread|resolv|mvec|anl|nsl|nss_\w+))\.so\.")
_OWN_LIBRARIES = "$ORIGIN/../lib"


def copy_python(python: str, root: Path, *, packages: Path) -> None:
    """Make `root/bin/python3` and all that it needs below `root/lib`, byte code too, and move the packages there.

    Raises NotServed where `python` is none, or where patchelf is needed and missing.
    """
    original = Path(run(python, "-c", "import os, sys; print(os.path.realpath(sys.executable))").strip())
    prefix, stdlib, site = map(Path, json.loads(run(original, "-I", "-c", _FACTS)))
    program = root / "bin" / "python3"
    library = root / "lib" / stdlib.name
    program.parent.mkdir(parents=True)
    shutil.copy(original, program)
    shutil.copytree(stdlib, library, ignore=_NOT_NEEDED)
    own = [program, *library.rglob("*.so")]
    for place, needed in shared_libraries([*own, *packages.rglob("*.so*")], beside=prefix / "lib").items():
        name = Path(place).name
        if packages not in needed.parents and not OF_GLIBC.match(name):
            own.append(shutil.copy(needed, root / "lib" / name))
    run("strip", "--strip-unneeded", *own)  # symbols for debuggers are half of it
    if _OWN_LIBRARIES.encode() not in program.read_bytes():
        _look_here(program, own[1:])
    _forget(prefix, root)
    # -B: what the compiler itself loads would be kept as it keeps it, and be good only for files of that date.
    compiler = (program, "-I", "-B", "-m", "compileall", "-q", "-j", "0", "--invalidation-mode", "unchecked-hash")
    run(*compiler, "-s", root, library)
    (root / site.relative_to(prefix)).parent.mkdir(parents=True, exist_ok=True)
    packages.rename(root / site.relative_to(prefix))


def _look_here(program: Path, libraries: list[Path]) -> None:
    """Make a program that knows its libraries' old place look beside itself, for those that its libraries ask for too."""
    patchelf = shutil.which("patchelf", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}")
    run(patchelf or "patchelf", "--force-rpath", "--set-rpath", _OWN_LIBRARIES, program)
    run(patchelf or "patchelf", "--remove-rpath", *libraries)


def _forget(prefix: Path, root: Path) -> None:
    """Write a place below /usr for the one that the interpreter was installed in, without moving a byte.

    OpenSSL would read its configuration there: on a node, that may be a directory that anybody can make. The last part
    stays, because linkers let strings share their ends: the version of Python may be the end of this path.
    """
    old = os.fsencode(prefix)
    parent = os.fsencode(prefix.parent)
    if len(parent) < len(b"/usr"):
        return  # beside the root, where nobody but root makes directories
    new = b"/usr".ljust(len(parent), b"/") + old[len(parent) :]
    for file in (path for path in root.rglob("*") if path.is_file()):
        content = file.read_bytes()
        if old in content:
            file.write_bytes(content.replace(old, new))
