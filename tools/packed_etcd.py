"""Collect the etcd binaries for the release archive, in one directory per minor version.

The pinned releases are built with the same script that the Dockerfile uses. Each build takes about a minute and is
cached for all clones of the repository. As in the container image, etcd 3.4 comes from Debian, because it cannot be
built from a published Go module. etcd 3.4 does not include etcdutl.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Mapping
from pathlib import Path

from etcd_dr.adapters.etcd_programs import InstalledPrograms

from . import debian_suites
from .install_directory import ETCD_PROGRAMS, InstallDirectory, shared_cache
from .process import ToolError, log, run

_IMAGE = Path(__file__).resolve().parents[1] / "deploy" / "image"
_SCRIPT = _IMAGE / "etcd-programs.sh"


def gather_etcd(target: Path, environ: Mapping[str, str], *, source_dir: Path | None = None) -> None:
    """Copy the pinned etcd releases, or the latest binaries in `source_dir`, into `target`."""
    directories = (
        _find_in_directory(source_dir)
        if source_dir
        else _fetch_pinned_releases(InstallDirectory(shared_cache(environ) / "packed-etcd"))
    )
    if not directories:
        raise ToolError(f"cannot find etcd and etcdctl in {source_dir} or in its etcd-* subdirectories")
    for minor, directory in directories.items():
        destination = target / f"etcd-{minor}"
        destination.mkdir(parents=True)
        for program in (directory / name for name in ETCD_PROGRAMS):
            if program.exists():  # etcdutl was added in 3.5.
                # The three programs may be symlinks to one multi-call binary.
                is_alias = program.resolve().parent == directory.resolve()
                shutil.copy(program, destination / program.name, follow_symlinks=not is_alias)


def _find_in_directory(directory: Path) -> dict[str, Path]:
    directories = {
        program.version.major_minor: program.path.parent
        for program in InstalledPrograms([directory.absolute()]).find("etcd")
    }
    return {f"{major}.{minor}": path for (major, minor), path in directories.items() if (path / "etcdctl").is_file()}


def _fetch_pinned_releases(cache: InstallDirectory) -> dict[str, Path]:
    with cache.lock():
        suite = debian_suites.PROGRAM_SUITE
        directories = {"3.4": cache.installed_from(f"debian-{suite}") or debian_suites.fetch_etcd(cache, suite)}
        for module in sorted((_IMAGE / "etcd").iterdir()):
            directories[module.name] = _build_cached(cache, module)
    return directories


def _build_cached(cache: InstallDirectory, module: Path) -> Path:
    inputs = b"".join(path.read_bytes() for path in (_SCRIPT, module / "go.mod", module / "go.sum"))
    digest = hashlib.sha256(inputs + run("go", "version").encode()).hexdigest()[:12]
    source = f"{module.name}-{digest}"
    if (built := cache.installed_from(source)) is None:
        log(f"building etcd {module.name} (up to 5 minutes without output; the result is cached for all clones)")
        with cache.staging_directory() as scratch:
            run("sh", _SCRIPT, scratch, module.name, timeout_seconds=1800)
            built = cache.put_directory(source, (scratch / f"etcd-{module.name}").rename(scratch / source))
    return built
