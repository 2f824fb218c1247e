"""`python -m tools.image_archive DIST`: the image as a file that `docker load` and `ctr images import` take, made without
a container engine.

- It has the interpreter, the libraries and etcd's programs of the archive in DIST (tools/archive.py), which is made where
  it is missing, in the places that deploy/Dockerfile gives them; user, PATH and labels are read from there.
- Below them is what they need of a system, from Debian's packages: the C library, certificate authorities, time zones, and
  busybox for recoveries on the same machine and for people. Scanners find the packages in /var/lib/dpkg/status.d.
- The same archive and the same packages make the same bytes.
- The kubeadm nodes of the tests run the same, with the program as it is in this checkout.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import re
import shlex
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import zstandard

from etcd_dr import __version__

from . import archive, movable_python
from .container_image import ARCHITECTURE, SAME_TIME, pack
from .debian_suites import download, mirror, private_apt
from .place import NotServed, Place, run, say, shared_cache

_PROJECT = Path(__file__).resolve().parents[1]
_IMAGE = _PROJECT / "deploy" / "image"
_HOME = "/opt/etcd-dr"
_COMMAND = f"#!{_HOME}/bin/python3\nfrom etcd_dr.cli import main\n\nmain()\n"

_SUITE = "bookworm"
_PACKAGES = ("base-files", "busybox-static", "ca-certificates", "libc6", "tzdata")
_NOT_NEEDED = (
    *("usr/lib/*/gconv", "usr/share/lintian", "usr/share/man", "usr/share/zoneinfo/right"),
    *("usr/share/doc/*/[!c]*", "usr/share/doc/*/ch*"),  # all but copyrights
)
_AUTHORITIES = "etc/ssl/certs/ca-certificates.crt"
_FILES = {
    "etc/passwd": "root:x:0:0:root:/root:/bin/sh\netcd-dr:x:65532:65532::/tmp:/bin/sh\n",
    "etc/group": "root:x:0:\netcd-dr:x:65532:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools.image_archive", description="Build the container image as a tar file.")
    parser.add_argument("dist", type=Path, metavar="DIST", help="the output directory")
    parser.add_argument("--registry", default="ghcr.io/etcd-dr", help="the registry to which the image will be pushed")
    asked = parser.parse_args()
    try:
        build(asked.dist, os.environ, name=f"{asked.registry}/etcd-dr:{__version__}")
    except NotServed as reason:
        say(f"cannot build the image: {reason}")
        return 1
    return 0


def build(dist: Path, environ: Mapping[str, str], *, name: str) -> Path:
    """Write the image and return its path; half a minute where the archive is there, else minutes. Raises NotServed."""
    dist = dist.absolute()
    packed = dist / f"{archive.NAME}-linux-{ARCHITECTURE}.tar.zst"
    if not packed.exists():
        archive.build(dist, environ)
    with tempfile.TemporaryDirectory(prefix=".image-", dir=dist) as directory:
        scratch = Path(directory)
        with (
            packed.open("rb") as file,
            zstandard.ZstdDecompressor(max_window_size=1 << 27).stream_reader(file) as stream,
            tarfile.open(fileobj=stream, mode="r|") as files,
        ):
            files.extractall(scratch, filter="tar")
        root = scratch / archive.NAME
        _add_commands(root / "python")
        whole = pack(
            scratch / f"{archive.NAME}-image-{ARCHITECTURE}.tar",
            name=name,
            # What changes least comes first: an upgrade pulls the last one alone.
            layers=[{"/": _lay_out_base(scratch)}, {"/opt/etcd": root / "etcd"}, {_HOME: root / "python"}],
            config=read_config(
                {"VERSION": __version__, "REVISION": run("git", "rev-parse", "HEAD", cwd=_PROJECT).strip()}
            ),
            time=int(environ.get("SOURCE_DATE_EPOCH", SAME_TIME)),
            level=6,
        )
        target = whole.replace(dist / whole.name)
    say(f"{target}: {name}, {target.stat().st_size / 1e6:.0f} MB")
    return target


def build_from_checkout(target: Path, *, name: str, environ: Mapping[str, str], etcd: Sequence[Path] = ()) -> Path:
    """Write an image for tests, with only these programs of etcd; a minute or more where the libraries are not there yet."""
    parts = _parts(environ)
    [packages] = (parts / "python").glob("lib/python3*/site-packages")
    inside = f"{_HOME}/{packages.relative_to(parts / 'python')}/etcd_dr"
    program = {
        _HOME: parts / "python",
        inside: _PROJECT / "operator" / "etcd_dr",
        f"{inside}/manual": _PROJECT / "docs",
        **{f"/usr/bin/{each.name}": each.resolve() for each in etcd},
    }
    # Files keep their times, by which Python tells whether its byte code is theirs.
    return pack(target, name=name, layers=[{"/": parts / "base"}, program], config=read_config({}), time=None)


def build_archive_from_checkout(directory: Path, *, environ: Mapping[str, str], etcd: Sequence[Path]) -> Path:
    """Write an archive for tests that unpacks like a release, with this checkout's code and these etcd programs."""
    python = _parts(environ) / "python"
    [packages] = python.glob("lib/python3*/site-packages")
    package = f"python/{packages.relative_to(python)}/etcd_dr"
    contents = {
        "bin/etcd-dr": _PROJECT / "deploy" / "archive" / "etcd-dr",
        "python": python,
        package: _PROJECT / "operator" / "etcd_dr",
        f"{package}/manual": _PROJECT / "docs",
        **{f"etcd/current/{program.name}": program.resolve() for program in etcd},
    }
    target = directory / f"{archive.NAME}-linux-{ARCHITECTURE}.tar.zst"
    compressor = zstandard.ZstdCompressor(level=1)
    with zstandard.open(target, "wb", cctx=compressor) as stream, tarfile.open(fileobj=stream, mode="w|") as files:
        for name, source in contents.items():
            files.add(source, f"{archive.NAME}/{name}")
    return target


def _parts(environ: Mapping[str, str]) -> Path:
    """Return a directory with `base` and `python`, without our own package; made once for all clones."""
    cache = Place(shared_cache(environ) / "image")
    made_of = [Path(module.__file__ or "") for module in (archive, movable_python)] + [Path(__file__)]
    made_of += [_IMAGE / name for name in ("python-tree.sh", "left-out.txt", "requirements.lock")]
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in made_of) + sys.version.encode()).hexdigest()[:12]
    with cache.held():
        if (whole := cache.given_by(f"parts-{digest}")) is None:
            say("building the image layers (the result is cached for all clones)")
            with cache.partial() as scratch:
                whole = scratch / f"parts-{digest}"
                whole.mkdir()
                _lay_out_base(scratch).rename(whole / "base")
                archive.lay_out_python(whole / "python", scratch, {**environ, "PYTHON": sys.executable})
                _add_commands(whole / "python")
                shutil.rmtree(next(whole.glob("python/lib/python3*/site-packages/etcd_dr")))
                whole = cache.put_directory(whole.name, whole)
    return whole


def _add_commands(python: Path) -> None:
    (python / "bin" / "python").symlink_to("python3")
    for name in ("etcd-dr", "kubectl-etcd_dr"):
        (python / "bin" / name).write_text(_COMMAND)
        (python / "bin" / name).chmod(0o755)


def _lay_out_base(scratch: Path) -> Path:
    """Return a directory with what the program needs of a system. Raises NotServed where Debian's archive is out of reach."""
    root = download(scratch, private_apt(scratch, mirror(), suite=_SUITE), packages=list(_PACKAGES))
    authorities = sorted(root.glob("usr/share/ca-certificates/mozilla/*.crt"))
    (root / _AUTHORITIES).write_text("".join(path.read_text() for path in authorities))
    for path in [path for pattern in _NOT_NEEDED for path in root.glob(pattern)]:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    for name, text in _FILES.items():
        (root / name).write_text(text)
    for applet in run(root / "bin" / "busybox", "--list").split():
        if applet != "busybox":
            (root / "bin" / applet).symlink_to("busybox")
    known = root / "var/lib/dpkg/status.d"
    known.mkdir(parents=True)
    for package in (scratch / "packages").glob("*.deb"):
        (known / package.name.partition("_")[0]).write_text(run("dpkg-deb", "--field", package))
    return root


def read_config(arguments: Mapping[str, str]) -> dict[str, object]:
    """Return what the last stage of the Dockerfile says about how the image runs, as Docker names it."""
    stage = (_PROJECT / "deploy" / "Dockerfile").read_text().rpartition("\nFROM ")[2].replace("\\\n", " ")
    filled_in = re.sub(r"\$\{(\w+)\}", lambda name: arguments.get(name[1], ""), stage)
    said = dict(re.findall(r"^([A-Z]+) +(.*)", filled_in, re.MULTILINE))
    labels = dict(word.split("=", 1) for word in shlex.split(said["LABEL"]))
    return {
        "User": said["USER"],
        "WorkingDir": said["WORKDIR"],
        "ExposedPorts": {f"{said['EXPOSE']}/tcp": {}},
        # The OpenSSL that came along does not know where this system keeps its certificate authorities.
        "Env": [*shlex.split(said["ENV"]), f"SSL_CERT_FILE=/{_AUTHORITIES}"],
        "Entrypoint": json.loads(said["ENTRYPOINT"]),
        "Cmd": json.loads(said["CMD"]),
        "Labels": {name: text for name, text in labels.items() if text},
    }


if __name__ == "__main__":
    sys.exit(main())
