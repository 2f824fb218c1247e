"""Build container images without a container engine.

An image is a tar file with both an OCI layout and a `docker save` manifest, so `docker load`, `podman load`, `skopeo`
and `ctr images import` all accept it. Files are owned by root and have a fixed timestamp, which makes the output
reproducible.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import re
import struct
import subprocess
import tarfile
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import IO

from etcd_dr.adapters.release_archive import local_architecture

ARCHITECTURE = local_architecture()
PATH_VARIABLE = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_OCI = "application/vnd.oci.image"
# This is hatchling's default if SOURCE_DATE_EPOCH is unset. GNU tar warns about timestamps from 1970.
DEFAULT_MTIME = 1580601600
_EFFECTIVE_CAPABILITIES_V2 = 0x02000001  # VFS_CAP_REVISION_2 | VFS_CAP_FLAGS_EFFECTIVE in linux/capability.h


def pack_programs(target: Path, *, name: str, programs: Iterable[Path], capabilities: int = 0) -> Path:
    """Build an image that contains the given programs and their shared libraries.

    The programs are installed in /usr/local/bin, and the first program is the entrypoint. `capabilities` is the bit
    mask of the entrypoint's file capabilities.
    """
    files = {f"/usr/local/bin/{program.name}": program for program in programs}
    entrypoint = next(iter(files))
    return pack(
        target,
        name=name,
        layers=[files | shared_libraries(files.values())],
        config={"Env": [PATH_VARIABLE], "Entrypoint": [entrypoint]},
        capabilities={entrypoint: capabilities},
    )


def pack(
    target: Path,
    *,
    name: str,
    layers: Sequence[Mapping[str, Path]],
    config: Mapping[str, object],
    mtime: int | None = DEFAULT_MTIME,
    level: int = 0,
    capabilities: Mapping[str, int] | None = None,
) -> Path:
    """Write an image to `target`. Each layer maps paths in the image to local files or directories.

    `config` is the image configuration, with Docker's key names. `mtime` is the modification time for all files, or
    None to preserve their times. `level` is the gzip level of the layers, and 0 disables compression. `capabilities`
    maps paths in the image to bit masks of file capabilities.
    """
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch, tarfile.open(target, mode="w") as image:
        added_layers = [
            _add_layer(image, files, scratch=Path(scratch), mtime=mtime, level=level, capabilities=capabilities or {})
            for files in layers
        ]
        image_config = {
            "created": datetime.fromtimestamp(mtime or DEFAULT_MTIME, tz=UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [diff_id for _, diff_id in added_layers]},
        }
        config_descriptor = _add_json(image, image_config, media_type=f"{_OCI}.config.v1+json")
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_OCI}.manifest.v1+json",
            "config": config_descriptor,
            "layers": [layer for layer, _ in added_layers],
        }
        name_annotations = {
            "io.containerd.image.name": name,
            "org.opencontainers.image.ref.name": name.rpartition(":")[2],
        }
        manifest_descriptor = _add_json(image, manifest, media_type=f"{_OCI}.manifest.v1+json") | {
            "annotations": name_annotations
        }
        index = {"schemaVersion": 2, "mediaType": f"{_OCI}.index.v1+json", "manifests": [manifest_descriptor]}
        paths = [_blob_path(layer) for layer, _ in added_layers]
        for path, content in {
            "index.json": index,
            "manifest.json": [{"Config": _blob_path(config_descriptor), "RepoTags": [name], "Layers": paths}],
            "oci-layout": {"imageLayoutVersion": "1.0.0"},
        }.items():
            _add_file(image, path, BytesIO(json.dumps(content).encode()))
    return target


def shared_libraries(programs: Iterable[Path], *, library_dir: Path | None = None) -> dict[str, Path]:
    environ = {**os.environ, "LD_LIBRARY_PATH": str(library_dir)} if library_dir else None
    result = subprocess.run(["ldd", *programs], env=environ, capture_output=True, text=True, check=False)
    output = result.stdout
    if "statically linked" in output:
        # ldd prints this for a position-independent program without libraries, such as conda-forge's Kubernetes. It
        # still needs the dynamic loader, which ldd lists for any ordinary program.
        shell = subprocess.run(["ldd", "/bin/sh"], capture_output=True, text=True, check=False).stdout
        output += "".join(line for line in shell.splitlines(keepends=True) if "/ld-" in line)
    return {path: Path(path) for path in re.findall(r"(/\S+) \(0x", output)}


def _add_layer(
    image: tarfile.TarFile,
    files: Mapping[str, Path],
    *,
    scratch: Path,
    mtime: int | None,
    level: int,
    capabilities: Mapping[str, int],
) -> tuple[dict[str, object], str]:
    """Add a layer to the image, and return its OCI descriptor and the digest of its uncompressed content."""

    def normalize_metadata(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = member.mtime if mtime is None else mtime
        if not member.mode & 0o1000:  # Preserve the mode of sticky directories such as /tmp.
            member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        if mask := capabilities.get(f"/{member.name}"):
            attribute = struct.pack("<5I", _EFFECTIVE_CAPABILITIES_V2, mask, 0, 0, 0)
            member.pax_headers = {"SCHILY.xattr.security.capability": attribute.decode(errors="surrogateescape")}
        return member

    with tempfile.TemporaryFile(dir=scratch) as layer, tempfile.TemporaryFile(dir=scratch) as compressed:
        with tarfile.open(fileobj=layer, mode="w") as archive:
            for image_path, source in files.items():
                is_link = source.is_symlink() and not source.is_dir()
                archive.add(
                    source.resolve() if is_link else source, arcname=image_path.lstrip("/"), filter=normalize_metadata
                )
        layer.seek(0)
        diff_id = f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}"
        if not level:
            return _add_blob(image, layer, media_type=f"{_OCI}.layer.v1.tar"), diff_id
        layer.seek(0)
        with gzip.GzipFile("", "wb", level, compressed, mtime=0) as compressor:
            while block := layer.read(1 << 20):
                compressor.write(block)
        return _add_blob(image, compressed, media_type=f"{_OCI}.layer.v1.tar+gzip"), diff_id


def _add_json(image: tarfile.TarFile, content: object, *, media_type: str) -> dict[str, object]:
    return _add_blob(image, BytesIO(json.dumps(content).encode()), media_type=media_type)


def _add_blob(image: tarfile.TarFile, content: IO[bytes], *, media_type: str) -> dict[str, object]:
    content.seek(0)
    # typeshed requires a buffered reader.
    digest = hashlib.file_digest(content, "sha256").hexdigest()  # type: ignore[arg-type]
    descriptor = {"mediaType": media_type, "digest": f"sha256:{digest}", "size": content.seek(0, 2)}
    _add_file(image, _blob_path(descriptor), content)
    return descriptor


def _blob_path(blob: Mapping[str, object]) -> str:
    return f"blobs/{str(blob['digest']).replace(':', '/')}"


def _add_file(image: tarfile.TarFile, path: str, content: IO[bytes]) -> None:
    member = tarfile.TarInfo(path)
    member.size = content.seek(0, 2)
    content.seek(0)
    image.addfile(member, content)
