"""etcd's own programs as the archive has them: a directory for each minor, `etcd-3.4` and newer.

- Those that the image pins are built by the script that its Dockerfile runs; once for all clones, a minute each.
- 3.4 is Debian's build, as in the image, because it cannot be built from a published module. It has no etcdutl.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Mapping
from pathlib import Path

from etcd_dr.adapters.etcd_programs import InstalledPrograms

from . import debian_suites
from .place import ETCD_PROGRAMS, NotServed, Place, run, say, shared_cache

_IMAGE = Path(__file__).resolve().parents[1] / "deploy" / "image"
_SCRIPT = _IMAGE / "etcd-programs.sh"


def gather_etcd(target: Path, environ: Mapping[str, str], *, given: Path | None = None) -> None:
    """Copy the programs of each minor into `target`: from below `given`, where that is named, the newest of each.

    Raises NotServed where there are none, or where Go or Debian's archive is missing.
    """
    found = _given(given) if given else _released(Place(shared_cache(environ) / "packed-etcd"))
    if not found:
        raise NotServed(f"cannot find etcd and etcdctl in {given} or in its etcd-* subdirectories")
    for minor, directory in found.items():
        copied = target / f"etcd-{minor}"
        copied.mkdir(parents=True)
        for program in (directory / name for name in ETCD_PROGRAMS):
            if program.exists():  # etcdutl came with 3.5
                is_name_of_another = program.resolve().parent == directory.resolve()  # one file may be all three
                shutil.copy(program, copied / program.name, follow_symlinks=not is_name_of_another)


def _given(directory: Path) -> dict[str, Path]:
    found = {
        each.version.minor_line: each.path.parent for each in InstalledPrograms([directory.absolute()]).find("etcd")
    }
    return {f"{major}.{minor}": place for (major, minor), place in found.items() if (place / "etcdctl").is_file()}


def _released(cache: Place) -> dict[str, Path]:
    with cache.held():
        debian = f"debian-{debian_suites.ETCD_SUITES[0]}"
        if cache.given_by(debian) is None:
            mirror = debian_suites.mirror()
            debian_suites.fetch(cache, debian_suites.ETCD_SUITES[0], archive=mirror, with_etcd=True, programs=())
        found = {"3.4": cache.given_by(debian)}
        for module in sorted((_IMAGE / "etcd").iterdir()):
            found[module.name] = _built(cache, module)
    return {minor: directory for minor, directory in found.items() if directory is not None}


def _built(cache: Place, module: Path) -> Path:
    made_of = b"".join(path.read_bytes() for path in (_SCRIPT, module / "go.mod", module / "go.sum"))
    digest = hashlib.sha256(made_of + run("go", "version").encode()).hexdigest()[:12]
    source = f"{module.name}-{digest}"
    if (built := cache.given_by(source)) is None:
        say(f"building etcd {module.name} (up to 5 minutes without output; the result is cached for all clones)")
        with cache.partial() as scratch:
            run("sh", _SCRIPT, scratch, module.name, seconds=1800)
            built = cache.put_directory(source, (scratch / f"etcd-{module.name}").rename(scratch / source))
    return built
