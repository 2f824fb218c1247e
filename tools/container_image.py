"""Packs files into a container image without a container engine.

- The file is an OCI layout that also has the manifest of `docker save`: `docker load`, `podman load`, `skopeo` and
  `ctr images import` take it.
- What is packed belongs to root and has one time, whoever made it: the same files make the same bytes.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import re
import subprocess
import tarfile
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import IO

from etcd_dr.adapters.packed_program import this_architecture

ARCHITECTURE = this_architecture()
_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_OCI = "application/vnd.oci.image"
SAME_TIME = 1580601600  # what hatchling gives files where SOURCE_DATE_EPOCH says nothing; GNU tar complains of 1970


def pack_programs(target: Path, *, name: str, programs: Iterable[Path]) -> Path:
    """Pack programs into /usr/local/bin, with the libraries that they ask for; the first one is what the image runs."""
    files = {f"/usr/local/bin/{program.name}": program for program in programs}
    first = next(iter(files))
    return pack(
        target,
        name=name,
        layers=[files | shared_libraries(files.values())],
        config={"Env": [_PATH], "Entrypoint": [first]},
    )


def pack(
    target: Path,
    *,
    name: str,
    layers: Sequence[Mapping[str, Path]],
    config: Mapping[str, object],
    time: int | None = SAME_TIME,
    level: int = 0,
) -> Path:
    """Pack layers of files and whole directories by their place in the image.

    `config` is the image's, as Docker names its keys. `time` is what files get, None for what they have. `level` is gzip's
    for the layers; 0 leaves them as they are.
    """
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch, tarfile.open(target, mode="w") as image:
        packed = [_add_layer(image, files, scratch=Path(scratch), time=time, level=level) for files in layers]
        described = {
            "created": datetime.fromtimestamp(time or SAME_TIME, tz=UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [diff_id for _, diff_id in packed]},
        }
        configured = _add_json(image, described, kind=f"{_OCI}.config.v1+json")
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_OCI}.manifest.v1+json",
            "config": configured,
            "layers": [layer for layer, _ in packed],
        }
        called = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name.rpartition(":")[2]}
        listed = _add_json(image, manifest, kind=f"{_OCI}.manifest.v1+json") | {"annotations": called}
        index = {"schemaVersion": 2, "mediaType": f"{_OCI}.index.v1+json", "manifests": [listed]}
        paths = [_path(layer) for layer, _ in packed]
        for path, content in {
            "index.json": index,
            "manifest.json": [{"Config": _path(configured), "RepoTags": [name], "Layers": paths}],
            "oci-layout": {"imageLayoutVersion": "1.0.0"},
        }.items():
            _add(image, path, BytesIO(json.dumps(content).encode()))
    return target


def shared_libraries(programs: Iterable[Path], *, beside: Path | None = None) -> dict[str, Path]:
    """Return the libraries that programs and libraries ask for, by their path; none of a program that is static.

    Those in the directory `beside` are taken before this machine's.
    """
    environ = {**os.environ, "LD_LIBRARY_PATH": str(beside)} if beside else None
    listed = subprocess.run(["ldd", *programs], env=environ, capture_output=True, text=True, check=False)
    output = listed.stdout
    if "statically linked" in output:
        # ldd prints this for a position-independent program without libraries, such as conda-forge's Kubernetes. It
        # still needs the dynamic loader, which ldd lists for any ordinary program.
        shell = subprocess.run(["ldd", "/bin/sh"], capture_output=True, text=True, check=False).stdout
        output += "".join(line for line in shell.splitlines(keepends=True) if "/ld-" in line)
    return {found: Path(found) for found in re.findall(r"(/\S+) \(0x", output)}


def _add_layer(
    image: tarfile.TarFile, files: Mapping[str, Path], *, scratch: Path, time: int | None, level: int
) -> tuple[dict[str, object], str]:
    """Return the layer's description, and the digest of what it is once unpacked."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = member.mtime if time is None else time
        if not member.mode & 0o1000:  # /tmp
            member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        return member

    with tempfile.TemporaryFile(dir=scratch) as layer, tempfile.TemporaryFile(dir=scratch) as smaller:
        with tarfile.open(fileobj=layer, mode="w") as packed:
            for place, source in files.items():
                is_link = source.is_symlink() and not source.is_dir()
                packed.add(source.resolve() if is_link else source, arcname=place.lstrip("/"), filter=plain)
        layer.seek(0)
        diff_id = f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}"
        if not level:
            return _add_blob(image, layer, kind=f"{_OCI}.layer.v1.tar"), diff_id
        layer.seek(0)
        with gzip.GzipFile("", "wb", level, smaller, mtime=0) as written:
            while block := layer.read(1 << 20):
                written.write(block)
        return _add_blob(image, smaller, kind=f"{_OCI}.layer.v1.tar+gzip"), diff_id


def _add_json(image: tarfile.TarFile, content: object, *, kind: str) -> dict[str, object]:
    return _add_blob(image, BytesIO(json.dumps(content).encode()), kind=kind)


def _add_blob(image: tarfile.TarFile, content: IO[bytes], *, kind: str) -> dict[str, object]:
    """Add what other parts name by its digest; return its description."""
    content.seek(0)
    digest = hashlib.file_digest(content, "sha256").hexdigest()  # type: ignore[arg-type]  # typeshed wants a buffered reader
    described = {"mediaType": kind, "digest": f"sha256:{digest}", "size": content.seek(0, 2)}
    _add(image, _path(described), content)
    return described


def _path(blob: Mapping[str, object]) -> str:
    return f"blobs/{str(blob['digest']).replace(':', '/')}"


def _add(image: tarfile.TarFile, path: str, content: IO[bytes]) -> None:
    member = tarfile.TarInfo(path)
    member.size = content.seek(0, 2)
    content.seek(0)
    image.addfile(member, content)
