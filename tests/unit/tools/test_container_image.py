"""The file that an image is written to, as the programs that load it read it."""

from __future__ import annotations

import gzip
import hashlib
import json
import tarfile
from io import BytesIO
from pathlib import Path
from typing import Any

from tools.container_image import pack

NAME = "registry.example:5000/team/etcd-dr:1.2.3"


def test_docker_and_containerd_find_the_same_image(tmp_path: Path) -> None:
    """`docker load` follows manifest.json, `ctr images import` the OCI layout; every digest and size is right."""
    blobs = _read(_packed(tmp_path))
    [for_docker] = json.loads(blobs["manifest.json"])
    [listed] = json.loads(blobs["index.json"])["manifests"]
    manifest = json.loads(_blob(blobs, listed))
    described = json.loads(_blob(blobs, manifest["config"]))
    layers = [_blob(blobs, layer) for layer in manifest["layers"]]

    assert json.loads(blobs["oci-layout"]) == {"imageLayoutVersion": "1.0.0"}
    assert for_docker["RepoTags"] == [NAME] == [listed["annotations"]["io.containerd.image.name"]]
    assert blobs[for_docker["Config"]] == blobs[_path(manifest["config"])]
    assert for_docker["Layers"] == [_path(layer) for layer in manifest["layers"]]
    unpacked = [gzip.decompress(layer) for layer in layers]
    assert described["rootfs"]["diff_ids"] == [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in unpacked]
    with tarfile.open(fileobj=BytesIO(unpacked[1])) as files:
        assert {(each.name, each.uid, oct(each.mode)) for each in files} == {("opt/run", 0, "0o755")}


def test_same_files_make_the_same_bytes(tmp_path: Path) -> None:
    """Neither who packs them, nor when, nor how they came there is in the image."""
    first = _packed(tmp_path / "first").read_bytes()

    assert _packed(tmp_path / "second", mode=0o700).read_bytes() == first


def _packed(directory: Path, *, mode: int = 0o755) -> Path:
    (directory / "etc").mkdir(parents=True)
    (directory / "run").write_text("#!/bin/sh\n")
    (directory / "run").chmod(mode)
    layers = [{"/etc": directory / "etc"}, {"/opt/run": directory / "run"}]
    return pack(directory / "image.tar", name=NAME, layers=layers, config={"Entrypoint": ["/opt/run"]}, level=6)


def _read(image: Path) -> dict[str, bytes]:
    with tarfile.open(image) as files:
        return {each.name: opened.read() for each in files if (opened := files.extractfile(each))}


def _path(described: dict[str, Any]) -> str:
    return str(described["digest"]).replace("sha256:", "blobs/sha256/")


def _blob(blobs: dict[str, bytes], described: dict[str, Any]) -> bytes:
    blob = blobs[_path(described)]
    assert f"sha256:{hashlib.sha256(blob).hexdigest()}" == described["digest"]
    assert len(blob) == described["size"]
    return blob
