"""What the chart and the image are made from, without helm and without making it (tests/real/test_image.py does)."""

from __future__ import annotations

import gzip
import hashlib
import json
import re
import sys
import tarfile
import tomllib
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
import yaml

import excluded_modules
from etcd_dr import __version__
from etcd_dr.adapters import connections
from tools.chart_values_page import CHART, values
from tools.container_image import pack
from tools.image_archive import read_config

PROJECT = Path(__file__).resolve().parents[2]
DOCKERFILE = PROJECT / "deploy" / "Dockerfile"
IMAGE = PROJECT / "deploy" / "image"
MINORS = sorted(path.name for path in (IMAGE / "etcd").iterdir())


def test_libraries_of_the_image_are_those_of_the_tests() -> None:
    """What runs in a cluster was tested: the same versions, and of what tests alone need nothing. Renew: make lock."""
    tested, shipped = _pinned(PROJECT / "tests" / "requirements.lock"), _pinned(IMAGE / "requirements.lock")

    assert shipped <= tested
    assert not {"pytest", "hypothesis", "ruff", "mypy", "hatchling"} & {name for name, _ in shipped}
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert {re.split(r"[<>=\[ ;]", line)[0] for line in project["dependencies"]} <= {name for name, _ in shipped}
    for lock in IMAGE.glob("*.lock"):
        assert all("--hash=sha256:" in block for block in re.split(r"\n(?=[a-z0-9])", lock.read_text().strip()))


def test_what_is_left_out_is_there_and_refused_to_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """A part that moved with a newer library is missed here, and one that is needed after all by the test that needs it."""
    site = Path(pytest.__file__).parents[1]
    monkeypatch.delitem(sys.modules, "aiohttp", raising=False)  # other tests load it through the Azure SDK

    assert not [part for part in excluded_modules.parts() if not any(site.glob(part))]
    with pytest.raises(ModuleNotFoundError, match=r"left-out\.txt"):
        exec("import aiohttp", {"__name__": "etcd_dr.any"})


@pytest.mark.parametrize("minor", MINORS)
def test_programs_of_a_minor_are_of_one_release(minor: str) -> None:
    """Server and tools are pinned together, with the checksums of their sources."""
    requirements = (IMAGE / "etcd" / minor / "go.mod").read_text(encoding="utf-8")
    checksums = (IMAGE / "etcd" / minor / "go.sum").read_text(encoding="utf-8")

    pinned = dict(re.findall(r"go\.etcd\.io/etcd/(\w+)/v3 (v\S+)", requirements))
    [release] = {pinned[module] for module in ("server", "etcdctl", "etcdutl")}
    assert release.startswith(f"v{minor}.")
    assert f"go.etcd.io/etcd/server/v3 {release} h1:" in checksums


def _pinned(lock: Path) -> set[tuple[str, str]]:
    return set(re.findall(r"^([a-z0-9][a-z0-9._-]*)==([^\s;\\]+)", lock.read_text(encoding="utf-8"), re.MULTILINE))


def test_image_runs_without_root_and_shell_and_finds_every_etcd() -> None:
    """A user by number, so that Kubernetes can check it. The newest etcd is first on PATH; 3.4 comes from Debian."""
    text, config = DOCKERFILE.read_text(encoding="utf-8"), read_config({"VERSION": "1.2.3", "REVISION": "abc"})

    assert (config["User"], config["Entrypoint"], config["Cmd"]) == ("65532:65532", ["etcd-dr"], ["--help"])
    assert not re.search(r"^(RUN|ADD|SHELL) ", text.rpartition("\nFROM ")[2], re.MULTILINE)
    assert config["Env"][0].startswith("PATH=/opt/etcd-dr/bin:")
    assert re.findall(r"/opt/etcd/etcd-([\d.]+)", config["Env"][0]) == sorted([*MINORS, "3.4"], reverse=True)
    assert f'\nARG ETCD_MINORS="{" ".join(MINORS)}"' in text
    assert config["Labels"]["org.opencontainers.image.version"] == "1.2.3"
    assert "org.opencontainers.image.base.name" not in config["Labels"], "nothing fills it in"
    bases = re.findall(r"^FROM (?:--platform=\S+ )?(\S+)", text, re.MULTILINE)
    assert {bool(re.fullmatch(r"\$\{\w+\}", each)) for each in bases} == {True}, "a site names its own images"


def test_chart_says_its_version_values_and_resources() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))
    lists = ("images", "links", "crds", "crdsExamples", "recommendations", "changes")
    told = {name: yaml.safe_load(chart["annotations"][f"artifacthub.io/{name}"]) for name in lists}
    brought = [yaml.safe_load(path.read_text(encoding="utf-8")) for path in CHART.glob("files/crds/*.yaml")]

    assert {type(each) for each in chart["annotations"].values()} == {str}
    assert {type(each) for each in told.values()} == {list}
    assert chart["appVersion"] == told["images"][0]["image"].rpartition(":")[2] == __version__
    assert {(each["name"], each["kind"], each["version"]) for each in told["crds"]} == {
        (each["metadata"]["name"], each["spec"]["names"]["kind"], each["spec"]["versions"][0]["name"])
        for each in brought
    }
    assert [each.path for each in values() if len(each.description) < 5] == [], "each value says what it is for"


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


def test_archive_launcher_searches_the_same_ca_bundles_as_the_etcd_client() -> None:
    """Fedora 44 has only the bundle under /etc/pki/ca-trust."""
    launcher = (PROJECT / "deploy" / "archive" / "etcd-dr").read_text()

    bundles = re.findall(r"/etc/[\w./-]+", launcher)

    assert tuple(bundles) == connections._CA_BUNDLE_PATHS
    assert "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem" in bundles
