"""Build the self-contained release archive: `python -m tools.archive DIST`.

The archive works on nodes without Python or network access:

    etcd-dr-0.1.0/bin/etcd-dr           the command, with a copy named kubectl-etcd_dr
                  etcd/etcd-3.6/...     the etcd binaries, in one directory per minor version
                  python/               an interpreter with all libraries and the manual
                  README

The interpreter is a copy of `$PYTHON`, or of the running interpreter. Libraries are installed by
deploy/image/python-tree.sh. Unlike a PyInstaller bundle, this plain directory tree can be inspected and repaired, and
it keeps package metadata in the standard location. The build is reproducible given the same interpreter at the same
path.

The only runtime dependency is glibc. The required version is read from the binaries and must not exceed `--glibc`.
conda-forge's Python supports the oldest glibc (see docs/development/releasing.md).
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

from .container_image import ARCHITECTURE, DEFAULT_MTIME
from .packed_etcd import gather_etcd
from .process import ToolError, log, run
from .relocatable_python import copy_python

NAME = f"etcd-dr-{__version__}"
_PROJECT = Path(__file__).resolve().parents[1]
_SCRIPT = _PROJECT / "deploy" / "image" / "python-tree.sh"
_STATIC_FILES = _PROJECT / "deploy" / "archive"
# pip calls the `_manylinux` module to select compatible wheels (PEP 600). glibc 2.28 is the version in RHEL 8, and the
# oldest version for which numpy has wheels.
_MANYLINUX_MODULE = "def manylinux_compatible(major, minor, arch):\n    return (major, minor) <= (2, 28)\n"
_GLIBC_SYMBOL_VERSION = re.compile(rb"\0GLIBC_(\d+)\.(\d+)(?=[.\0])")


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
    options = parser.parse_args()
    try:
        build(options.dist, os.environ, etcd=options.etcd, max_glibc=options.glibc)
    except ToolError as error:
        log(f"cannot build the archive: {error}")
        return 1
    return 0


def build(
    dist: Path,
    environ: Mapping[str, str],
    *,
    etcd: Path | None = None,
    max_glibc: str | None = None,
    level: int = 12,
) -> Path:
    """Build the release archive in `dist` and return its path.

    `level` is the zstd compression level. The highest levels take several minutes longer than the default and save only
    about 1 MB.
    """
    dist = dist.absolute()
    dist.mkdir(parents=True, exist_ok=True)
    target = dist / f"{NAME}-linux-{ARCHITECTURE}.tar.zst"
    with tempfile.TemporaryDirectory(prefix=".archive-", dir=dist) as scratch:
        root = Path(scratch) / NAME
        _build_tree(root, Path(scratch), environ, etcd=etcd)
        python_glibc = required_glibc(root / "python")
        etcd_glibc = required_glibc(root / "etcd")
        if max_glibc and python_glibc > _parse_version(max_glibc):
            raise ToolError(
                f"the archive requires glibc {_format_version(python_glibc)}, but the maximum is {max_glibc}"
            )
        readme = (_STATIC_FILES / "README").read_text()
        substitutions = {
            "NAME": NAME,
            "GLIBC": _format_version(python_glibc),
            "GLIBC_OF_ETCD": _format_version(etcd_glibc),
        }
        (root / "README").write_text(re.sub("@([A-Z_]+)@", lambda match: substitutions[match[1]], readme))
        packed = _pack(
            root, Path(scratch) / target.name, level=level, mtime=int(environ.get("SOURCE_DATE_EPOCH", DEFAULT_MTIME))
        )
        packed.replace(target)
    log(f"{target}: {target.stat().st_size / 1e6:.0f} MB, for glibc {_format_version(python_glibc)} or newer")
    return target


def required_glibc(directory: Path) -> tuple[int, int]:
    versions = []
    for path in directory.rglob("*"):
        if not path.is_file():
            continue
        content = path.read_bytes()
        if content.startswith(b"\x7fELF"):
            versions += [(int(major), int(minor)) for major, minor in _GLIBC_SYMBOL_VERSION.findall(content)]
    return max(versions, default=(2, 0))


def build_python_tree(target: Path, scratch: Path, environ: Mapping[str, str]) -> None:
    python = environ.get("PYTHON") or sys.executable
    (scratch / "_manylinux.py").write_text(_MANYLINUX_MODULE)
    run(
        "sh",
        _SCRIPT,
        scratch / "tree",
        env={**environ, "PYTHON": python, "PYTHONPATH": str(scratch)},
        timeout_seconds=1800,
    )
    [packages] = (scratch / "tree").glob("lib/python*/site-packages")
    # Console scripts contain the build path and are not shipped, so remove their entries from the metadata.
    for record in packages.glob("*.dist-info/RECORD"):
        lines = (line for line in record.read_text().splitlines(keepends=True) if not line.startswith("../"))
        record.write_text("".join(lines))
    copy_python(python, target, packages=packages)


def _build_tree(root: Path, scratch: Path, environ: Mapping[str, str], *, etcd: Path | None) -> None:
    gather_etcd(root / "etcd", environ, source_dir=etcd)
    build_python_tree(root / "python", scratch, environ)
    (root / "bin").mkdir()
    for name in ("etcd-dr", "kubectl-etcd_dr"):
        shutil.copy(_STATIC_FILES / "etcd-dr", root / "bin" / name)
    shutil.copy(_PROJECT / "LICENSE", root)


def _pack(root: Path, target: Path, *, level: int, mtime: int) -> Path:
    def normalize_metadata(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = mtime
        member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        return member

    # A large window deduplicates the code that the etcd binaries share. 2^27 bytes is the largest window that zstd
    # decompresses by default.
    parameters = zstandard.ZstdCompressionParameters.from_level(level, window_log=27, enable_ldm=True, threads=2)
    with (
        target.open("wb") as file,
        zstandard.ZstdCompressor(compression_params=parameters).stream_writer(file) as packed,
        tarfile.open(fileobj=packed, mode="w|") as archive,
    ):
        archive.add(root, arcname=root.name, filter=normalize_metadata)
    return target


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.split(".")))


def _format_version(version: tuple[int, int]) -> str:
    return ".".join(map(str, version))


if __name__ == "__main__":
    sys.exit(main())
