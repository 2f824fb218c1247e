"""Collect the etcd binaries for the release archive, in one directory per minor version.

The pinned releases are built with the Dockerfile's script, in about a minute each, and cached for all clones. As in the
image, etcd 3.4 comes from Debian, because it cannot be built from a published Go module. It has no etcdutl.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Mapping
from pathlib import Path

from etcd_dr.adapters.etcd_programs import InstalledPrograms

from . import debian_suites
from .place import ETCD_PROGRAMS, Place, shared_cache
from .process import NotServed, run, say

_IMAGE = Path(__file__).resolve().parents[1] / "deploy" / "image"
_SCRIPT = _IMAGE / "etcd-programs.sh"


def gather_etcd(target: Path, environ: Mapping[str, str], *, given: Path | None = None) -> None:
    """Copy the etcd binaries of each minor version into `target`.

    If `source_dir` is specified, its latest binaries are used instead of the pinned releases. Raises ToolError if no
    binaries are found, or if Go or the Debian mirror is unavailable.
    """
    directories = _given(given) if given else _released(Place(shared_cache(environ) / "packed-etcd"))
    if not directories:
        raise NotServed(f"cannot find etcd and etcdctl in {given} or in its etcd-* subdirectories")
    for minor, directory in directories.items():
        destination = target / f"etcd-{minor}"
        destination.mkdir(parents=True)
        for program in (directory / name for name in ETCD_PROGRAMS):
            if program.exists():  # etcdutl was added in 3.5.
                # The three programs may be symlinks to one multi-call binary.
                is_alias = program.resolve().parent == directory.resolve()
                shutil.copy(program, destination / program.name, follow_symlinks=not is_alias)


def _given(directory: Path) -> dict[str, Path]:
    directories = {
        program.version.minor_line: program.path.parent
        for program in InstalledPrograms([directory.absolute()]).find("etcd")
    }
    return {f"{major}.{minor}": path for (major, minor), path in directories.items() if (path / "etcdctl").is_file()}


def _released(cache: Place) -> dict[str, Path]:
    with cache.held():
        debian = f"debian-{debian_suites.ETCD_SUITES[0]}"
        if cache.given_by(debian) is None:
            mirror = debian_suites.mirror()
            debian_suites.fetch(cache, debian_suites.ETCD_SUITES[0], archive=mirror, with_etcd=True, programs=())
        directories = {"3.4": cache.given_by(debian)}
        for module in sorted((_IMAGE / "etcd").iterdir()):
            directories[module.name] = _built(cache, module)
    return {minor: directory for minor, directory in directories.items() if directory is not None}


def _built(cache: Place, module: Path) -> Path:
    inputs = b"".join(path.read_bytes() for path in (_SCRIPT, module / "go.mod", module / "go.sum"))
    digest = hashlib.sha256(inputs + run("go", "version").encode()).hexdigest()[:12]
    source = f"{module.name}-{digest}"
    if (built := cache.given_by(source)) is None:
        say(f"building etcd {module.name} (up to 5 minutes without output; the result is cached for all clones)")
        with cache.partial() as scratch:
            run("sh", _SCRIPT, scratch, module.name, seconds=1800)
            built = cache.put_directory(source, (scratch / f"etcd-{module.name}").rename(scratch / source))
    return built
