"""`python -m tools.archive DIST`: one archive that runs on a node without Python and without a network.

    etcd-dr-0.1.0/bin/etcd-dr           the command; kubectl-etcd_dr beside it
                  etcd/etcd-3.6/...     etcd's own programs, a directory for each minor
                  python/               an interpreter with all libraries and the manual
                  README

- The libraries are laid out by deploy/image/python-tree.sh, as the image's are, into a copy of the interpreter that
  PYTHON names, else of the one that runs this.
- This is a plain tree, and no bundle of PyInstaller's: people can read and repair it, the versions of libraries are where
  programs look for them, and it comes out the same each time.
- All that it asks of a machine is glibc, as new as the newest that a file in here was linked with. That is read from the
  files, and `--glibc` refuses a newer one. conda-forge's Python asks for the oldest: docs/development/releasing.md.
- The same interpreter, in the same place, makes the same bytes.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Mapping
from pathlib import Path

import zstandard

from etcd_dr import __version__

from .container_image import ARCHITECTURE, SAME_TIME
from .movable_python import copy_python
from .packed_etcd import gather_etcd
from .place import NotServed, run, say

NAME = f"etcd-dr-{__version__}"
_PROJECT = Path(__file__).resolve().parents[1]
_SCRIPT = _PROJECT / "deploy" / "image" / "python-tree.sh"
_PARTS = _PROJECT / "deploy" / "archive"
# PEP 600: pip asks a module of this name which wheels fit. 2.28 is RHEL 8's, and the oldest that numpy has wheels for.
_PREFER_OLD = "def manylinux_compatible(major, minor, arch):\n    return (major, minor) <= (2, 28)\n"
_LINKED_WITH = re.compile(rb"\0GLIBC_(\d+)\.(\d+)(?=[.\0])")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="tools.archive", description="Build the self-contained archive, which runs without a Python installation."
    )
    parser.add_argument("dist", type=Path, metavar="DIST", help="the output directory")
    parser.add_argument(
        "--etcd",
        type=Path,
        metavar="DIRECTORY",
        help="use the etcd binaries in this directory, which has the same layout as .tools",
    )
    parser.add_argument("--glibc", metavar="2.28", help="fail if the archive requires a newer glibc version")
    asked = parser.parse_args()
    try:
        build(asked.dist, os.environ, etcd=asked.etcd, newest_glibc=asked.glibc)
    except NotServed as reason:
        say(f"cannot build the archive: {reason}")
        return 1
    return 0


def build(
    dist: Path,
    environ: Mapping[str, str],
    *,
    etcd: Path | None = None,
    newest_glibc: str | None = None,
    level: int = 12,
) -> Path:
    """Write the archive and return its path; that takes minutes. Raises NotServed.

    `level` is zstd's: the highest ones take minutes more, for a megabyte less.
    """
    dist = dist.absolute()
    dist.mkdir(parents=True, exist_ok=True)
    target = dist / f"{NAME}-linux-{ARCHITECTURE}.tar.zst"
    with tempfile.TemporaryDirectory(prefix=".archive-", dir=dist) as scratch:
        root = Path(scratch) / NAME
        _lay_out(root, Path(scratch), environ, etcd=etcd)
        needed = glibc_of(root / "python")
        needed_by_etcd = glibc_of(root / "etcd")
        if newest_glibc and needed > _version(newest_glibc):
            raise NotServed(f"the archive requires glibc {_written(needed)}, but the maximum is {newest_glibc}")
        readme = (_PARTS / "README").read_text()
        facts = {"NAME": NAME, "GLIBC": _written(needed), "GLIBC_OF_ETCD": _written(needed_by_etcd)}
        (root / "README").write_text(re.sub("@([A-Z_]+)@", lambda word: facts[word[1]], readme))
        packed = _pack(
            root, Path(scratch) / target.name, level=level, time=int(environ.get("SOURCE_DATE_EPOCH", SAME_TIME))
        )
        packed.replace(target)
    say(f"{target}: {target.stat().st_size / 1e6:.0f} MB, for glibc {_written(needed)} or newer")
    return target


def glibc_of(directory: Path) -> tuple[int, int]:
    """Return the newest version of glibc that a program or library in there was linked with."""
    return max(
        (
            (int(major), int(minor))
            for path in directory.rglob("*")
            if path.is_file() and (content := path.read_bytes()).startswith(b"\x7fELF")
            for major, minor in _LINKED_WITH.findall(content)
        ),
        default=(2, 0),
    )


def lay_out_python(target: Path, scratch: Path, environ: Mapping[str, str]) -> None:
    """Make an interpreter with all libraries and the program, which runs from any place."""
    python = environ.get("PYTHON") or sys.executable
    (scratch / "_manylinux.py").write_text(_PREFER_OLD)
    run("sh", _SCRIPT, scratch / "tree", env={**environ, "PYTHON": python, "PYTHONPATH": str(scratch)}, seconds=1800)
    [packages] = (scratch / "tree").glob("lib/python*/site-packages")
    for record in packages.glob("*.dist-info/RECORD"):  # scripts name the place that they were made at, and stay there
        kept = (line for line in record.read_text().splitlines(keepends=True) if not line.startswith("../"))
        record.write_text("".join(kept))
    copy_python(python, target, packages=packages)


def _lay_out(root: Path, scratch: Path, environ: Mapping[str, str], *, etcd: Path | None) -> None:
    gather_etcd(root / "etcd", environ, given=etcd)
    lay_out_python(root / "python", scratch, environ)
    (root / "bin").mkdir()
    for name in ("etcd-dr", "kubectl-etcd_dr"):
        shutil.copy(_PARTS / "etcd-dr", root / "bin" / name)
    shutil.copy(_PROJECT / "LICENSE", root)


def _pack(root: Path, target: Path, *, level: int, time: int) -> Path:
    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = time
        member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        return member

    # zstd takes no larger window than 2^27 without being asked; one finds what etcd's programs have in common.
    parameters = zstandard.ZstdCompressionParameters.from_level(level, window_log=27, enable_ldm=True, threads=2)
    with (
        target.open("wb") as file,
        zstandard.ZstdCompressor(compression_params=parameters).stream_writer(file) as packed,
        tarfile.open(fileobj=packed, mode="w|") as archive,
    ):
        archive.add(root, arcname=root.name, filter=plain)
    return target


def _version(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.split(".")))


def _written(version: tuple[int, int]) -> str:
    return ".".join(map(str, version))


if __name__ == "__main__":
    sys.exit(main())
