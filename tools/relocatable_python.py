"""Create a relocatable copy of a Python interpreter and its shared libraries.

conda-forge's Python finds its libraries relative to the executable, and works with any glibc from 2012 or later. Other
builds use absolute paths, which are rewritten with patchelf. Tests, headers, static libraries, tkinter and IDLE are
omitted.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from pathlib import Path

from .container_image import shared_libraries
from .process import run

_IGNORE_UNUSED = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "dist-packages", "config-*", "*.orig", "*.a", "EXTERNALLY-MANAGED"),
    *("test", "idlelib", "tkinter", "turtle*", "ensurepip", "lib2to3", "pydoc_data", "curses", "sqlite3"),
    *("_test*", "_ctypes_test*", "xx*", "_xx*", "_tkinter*", "_curses*", "_sqlite3*", "readline*", "*dbm.*", "nis.*"),
)
_PRINT_PATHS_SCRIPT = (
    "import json, site, sys, sysconfig as s; print(json.dumps([sys.prefix, s.get_path('stdlib'), "
    "site.getsitepackages()[0]]))"
)
# The glibc libraries must come from the host, because they must all match the dynamic loader, which has a fixed path.
GLIBC_LIBRARY = re.compile(r"(ld-linux.*|lib(c|m|dl|rt|util|pthread|resolv|mvec|anl|nsl|nss_\w+))\.so\.")
_RELATIVE_RPATH = "$ORIGIN/../lib"


def copy_python(python: str, root: Path, *, packages: Path) -> None:
    """Copy the interpreter to `root/bin/python3` and its libraries to `root/lib`, and compile the bytecode.

    `packages` is moved to the new site-packages directory. Raises ToolError if `python` cannot be run, or if patchelf
    is required but missing.
    """
    original = Path(run(python, "-c", "import os, sys; print(os.path.realpath(sys.executable))").strip())
    prefix, stdlib, site = map(Path, json.loads(run(original, "-I", "-c", _PRINT_PATHS_SCRIPT)))
    program = root / "bin" / "python3"
    library = root / "lib" / stdlib.name
    program.parent.mkdir(parents=True)
    shutil.copy(original, program)
    shutil.copytree(stdlib, library, ignore=_IGNORE_UNUSED)
    binaries = [program, *library.rglob("*.so")]
    for dependency_path, dependency in shared_libraries(
        [*binaries, *packages.rglob("*.so*")], library_dir=prefix / "lib"
    ).items():
        name = Path(dependency_path).name
        if packages not in dependency.parents and not GLIBC_LIBRARY.match(name):
            binaries.append(shutil.copy(dependency, root / "lib" / name))
    run("strip", "--strip-unneeded", *binaries)  # Debug symbols account for half of the size.
    if _RELATIVE_RPATH.encode() not in program.read_bytes():
        _set_relative_rpath(program, binaries[1:])
    _replace_prefix(prefix, root)
    # Without -B, the modules that compileall imports would get bytecode that depends on file timestamps.
    compiler = (program, "-I", "-B", "-m", "compileall", "-q", "-j", "0", "--invalidation-mode", "unchecked-hash")
    run(*compiler, "-s", root, library)
    (root / site.relative_to(prefix)).parent.mkdir(parents=True, exist_ok=True)
    packages.rename(root / site.relative_to(prefix))


def _set_relative_rpath(program: Path, libraries: list[Path]) -> None:
    """Make the executable load its direct and indirect library dependencies from `../lib`."""
    patchelf = shutil.which("patchelf", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}")
    run(patchelf or "patchelf", "--force-rpath", "--set-rpath", _RELATIVE_RPATH, program)
    run(patchelf or "patchelf", "--remove-rpath", *libraries)


def _replace_prefix(prefix: Path, root: Path) -> None:
    """Replace the installation prefix in all files with a path of the same length under /usr.

    The original prefix is a security risk. OpenSSL reads its configuration from that directory, and an unprivileged
    user might be able to create the directory on a node.

    The last path component is preserved, because linkers let strings with a common suffix share the same bytes. For
    example, the end of the path may also serve as the Python version string.
    """
    old = os.fsencode(prefix)
    parent = os.fsencode(prefix.parent)
    if len(parent) < len(b"/usr"):
        return  # The prefix is directly under /, which only root can write to.
    new = b"/usr".ljust(len(parent), b"/") + old[len(parent) :]
    for file in (path for path in root.rglob("*") if path.is_file()):
        content = file.read_bytes()
        if old in content:
            file.write_bytes(content.replace(old, new))
