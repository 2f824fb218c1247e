"""Build the container image as a tar file, without a container engine: `python -m tools.image_archive DIST`.

The interpreter, libraries and etcd binaries come from the release archive in DIST, which is built if it is missing. The
paths, user, environment and labels match deploy/Dockerfile.

The base layer is assembled from Debian packages. It has the C library, CA certificates, time zones, and busybox for
local recoveries and interactive use. The packages are listed in /var/lib/dpkg/status.d for vulnerability scanners.

The build is reproducible with the same archive and packages. The kubeadm tests run the same image with the code from
the working tree.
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

from . import archive, relocatable_python
from .container_image import ARCHITECTURE, DEFAULT_MTIME, pack
from .debian_suites import download, find_mirror, set_up_private_apt
from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log, run

_PROJECT = Path(__file__).resolve().parents[1]
_IMAGE = _PROJECT / "deploy" / "image"
_HOME = "/opt/etcd-dr"
_COMMAND = f"#!{_HOME}/bin/python3\nfrom etcd_dr.cli import main\n\nmain()\n"

_SUITE = "bookworm"
_PACKAGES = ("base-files", "busybox-static", "ca-certificates", "libc6", "tzdata")
_EXCLUDED_PATHS = (
    *("usr/lib/*/gconv", "usr/share/lintian", "usr/share/man", "usr/share/zoneinfo/right"),
    *("usr/share/doc/*/[!c]*", "usr/share/doc/*/ch*"),  # Keep only the copyright files.
)
_CA_BUNDLE = "etc/ssl/certs/ca-certificates.crt"
_FILES = {
    "etc/passwd": "root:x:0:0:root:/root:/bin/sh\netcd-dr:x:65532:65532::/tmp:/bin/sh\n",
    "etc/group": "root:x:0:\netcd-dr:x:65532:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools.image_archive", description="Build the container image as a tar file.")
    parser.add_argument("dist", type=Path, metavar="DIST", help="the output directory")
    parser.add_argument(
        "--registry", default="registry.invalid/etcd-dr", help="the registry to which the image will be pushed"
    )
    options = parser.parse_args()
    try:
        build(options.dist, os.environ, name=f"{options.registry}/etcd-dr:{__version__}")
    except ToolError as error:
        log(f"cannot build the image: {error}")
        return 1
    return 0


def build(dist: Path, environ: Mapping[str, str], *, name: str) -> Path:
    dist = dist.absolute()
    archive_path = dist / f"{archive.NAME}-linux-{ARCHITECTURE}.tar.zst"
    if not archive_path.exists():
        archive.build(dist, environ)
    with tempfile.TemporaryDirectory(prefix=".image-", dir=dist) as directory:
        scratch = Path(directory)
        with (
            archive_path.open("rb") as file,
            zstandard.ZstdDecompressor(max_window_size=1 << 27).stream_reader(file) as stream,
            tarfile.open(fileobj=stream, mode="r|") as files,
        ):
            files.extractall(scratch, filter="tar")
        root = scratch / archive.NAME
        _add_commands(root / "python")
        image = pack(
            scratch / f"{archive.NAME}-image-{ARCHITECTURE}.tar",
            name=name,
            # The layers that change least come first, so that an upgrade usually pulls only the last layer.
            layers=[{"/": _build_base_layer(scratch)}, {"/opt/etcd": root / "etcd"}, {_HOME: root / "python"}],
            config=read_config(
                {"VERSION": __version__, "REVISION": run("git", "rev-parse", "HEAD", cwd=_PROJECT).strip()}
            ),
            mtime=int(environ.get("SOURCE_DATE_EPOCH", DEFAULT_MTIME)),
            level=6,
        )
        target = image.replace(dist / image.name)
    log(f"{target}: {name}, {target.stat().st_size / 1e6:.0f} MB")
    return target


def build_from_checkout(target: Path, *, name: str, environ: Mapping[str, str], etcd: Sequence[Path] = ()) -> Path:
    layers = cached_layers(environ)
    [packages] = (layers / "python").glob("lib/python3*/site-packages")
    package_path = f"{_HOME}/{packages.relative_to(layers / 'python')}/etcd_dr"
    application_layer = {
        _HOME: layers / "python",
        package_path: _PROJECT / "operator" / "etcd_dr",
        f"{package_path}/manual": _PROJECT / "docs",
        **{f"/usr/bin/{binary.name}": binary.resolve() for binary in etcd},
    }
    # Preserve modification times, because Python uses them to validate cached bytecode.
    return pack(
        target, name=name, layers=[{"/": layers / "base"}, application_layer], config=read_config({}), mtime=None
    )


def build_archive_from_checkout(directory: Path, *, environ: Mapping[str, str], etcd: Sequence[Path]) -> Path:
    """Build a release-style test archive from the current checkout."""
    python = cached_layers(environ) / "python"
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


def cached_layers(environ: Mapping[str, str]) -> Path:
    """Return a directory that contains the files of the `base` and `python` image layers.

    The etcd_dr package is not included. The directory is built on first use, and is cached for all clones of the
    repository.
    """
    cache = _cache(environ)
    name = _layers_name()
    with cache.lock():
        if (directory := cache.installed_from(name)) is None:
            log("building the image layers (the result is cached for all clones)")
            with cache.staging_directory() as scratch:
                directory = scratch / name
                directory.mkdir()
                _build_base_layer(scratch).rename(directory / "base")
                archive.build_python_tree(directory / "python", scratch, {**environ, "PYTHON": sys.executable})
                _add_commands(directory / "python")
                shutil.rmtree(next(directory.glob("python/lib/python3*/site-packages/etcd_dr")))
                directory = cache.put_directory(directory.name, directory)
    return directory


def has_cached_layers(environ: Mapping[str, str]) -> bool:
    return _cache(environ).installed_from(_layers_name()) is not None


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "image")


def _layers_name() -> str:
    inputs = [Path(module.__file__ or "") for module in (archive, relocatable_python)] + [Path(__file__)]
    inputs += [_IMAGE / name for name in ("python-tree.sh", "install-locked.sh", "left-out.txt", "requirements.lock")]
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in inputs) + sys.version.encode()).hexdigest()
    return f"parts-{digest[:12]}"


def _add_commands(python: Path) -> None:
    (python / "bin" / "python").symlink_to("python3")
    for name in ("etcd-dr", "kubectl-etcd_dr"):
        (python / "bin" / name).write_text(_COMMAND)
        (python / "bin" / name).chmod(0o755)


def _build_base_layer(scratch: Path) -> Path:
    root = download(scratch, set_up_private_apt(scratch, find_mirror(), suite=_SUITE), packages=list(_PACKAGES))
    certificates = sorted(root.glob("usr/share/ca-certificates/mozilla/*.crt"))
    (root / _CA_BUNDLE).write_text("".join(path.read_text() for path in certificates))
    excluded_paths = [path for pattern in _EXCLUDED_PATHS for path in root.glob(pattern)]
    for path in excluded_paths:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    for name, text in _FILES.items():
        (root / name).write_text(text)
    for applet in run(root / "bin" / "busybox", "--list").split():
        if applet != "busybox":
            (root / "bin" / applet).symlink_to("busybox")
    status_dir = root / "var/lib/dpkg/status.d"
    status_dir.mkdir(parents=True)
    for package in (scratch / "packages").glob("*.deb"):
        (status_dir / package.name.partition("_")[0]).write_text(run("dpkg-deb", "--field", package))
    return root


def read_config(arguments: Mapping[str, str]) -> dict[str, object]:
    """Return the image configuration from the Dockerfile's final stage, in Docker's format."""
    stage = (_PROJECT / "deploy" / "Dockerfile").read_text().rpartition("\nFROM ")[2].replace("\\\n", " ")
    expanded = re.sub(r"\$\{(\w+)\}", lambda name: arguments.get(name[1], ""), stage)
    instructions = dict(re.findall(r"^([A-Z]+) +(.*)", expanded, re.MULTILINE))
    labels = dict(word.split("=", 1) for word in shlex.split(instructions["LABEL"]))
    return {
        "User": instructions["USER"],
        "WorkingDir": instructions["WORKDIR"],
        "ExposedPorts": {f"{instructions['EXPOSE']}/tcp": {}},
        # The bundled OpenSSL does not know the location of the base layer's CA certificates.
        "Env": [*shlex.split(instructions["ENV"]), f"SSL_CERT_FILE=/{_CA_BUNDLE}"],
        "Entrypoint": json.loads(instructions["ENTRYPOINT"]),
        "Cmd": json.loads(instructions["CMD"]),
        "Labels": {name: text for name, text in labels.items() if text},
    }


if __name__ == "__main__":
    sys.exit(main())
