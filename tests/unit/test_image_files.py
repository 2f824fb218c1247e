"""Static checks of the image and chart sources. tests/real/test_image.py builds and runs the image."""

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


def test_image_pins_the_tested_library_versions_without_test_tools() -> None:
    """To update the lock files, run `make lock`."""
    tested = _pinned_versions(PROJECT / "tests" / "requirements.lock")
    shipped = _pinned_versions(IMAGE / "requirements.lock")

    assert shipped <= tested
    assert not {"pytest", "hypothesis", "ruff", "mypy", "hatchling"} & {name for name, _ in shipped}
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert {re.split(r"[<>=\[ ;]", line)[0] for line in project["dependencies"]} <= {name for name, _ in shipped}
    for lock in IMAGE.glob("*.lock"):
        assert all("--hash=sha256:" in block for block in re.split(r"\n(?=[a-z0-9])", lock.read_text().strip()))


def test_one_script_installs_all_lock_files() -> None:
    """An installation with its own pip options can break when a new version of a dependency is published."""
    scripts = [path for directory in ("deploy", "tools") for path in (PROJECT / directory).rglob("*.[ps][yh]")]

    assert [path.name for path in scripts if "--require-hashes" in path.read_text()] == ["install-locked.sh"]
    assert "install-locked.sh" in DOCKERFILE.read_text()


def test_excluded_modules_exist_and_etcd_dr_cannot_import_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """This test fails if a library upgrade moves an excluded module."""
    site = Path(pytest.__file__).parents[1]
    monkeypatch.delitem(sys.modules, "aiohttp", raising=False)  # other tests load it through the Azure SDK

    assert not [pattern for pattern in excluded_modules.excluded_patterns() if not any(site.glob(pattern))]
    with pytest.raises(ModuleNotFoundError, match=r"left-out\.txt"):
        exec("import aiohttp", {"__name__": "etcd_dr.any"})


@pytest.mark.parametrize("minor", MINORS)
def test_etcd_and_its_tools_are_pinned_to_one_release_with_checksums(minor: str) -> None:
    requirements = (IMAGE / "etcd" / minor / "go.mod").read_text(encoding="utf-8")
    checksums = (IMAGE / "etcd" / minor / "go.sum").read_text(encoding="utf-8")

    pinned = dict(re.findall(r"go\.etcd\.io/etcd/(\w+)/v3 (v\S+)", requirements))
    [release] = {pinned[module] for module in ("server", "etcdctl", "etcdutl")}
    assert release.startswith(f"v{minor}.")
    assert f"go.etcd.io/etcd/server/v3 {release} h1:" in checksums


def _pinned_versions(lock: Path) -> set[tuple[str, str]]:
    return set(re.findall(r"^([a-z0-9][a-z0-9._-]*)==([^\s;\\]+)", lock.read_text(encoding="utf-8"), re.MULTILINE))


def test_image_runs_without_root_and_shell_and_finds_every_etcd() -> None:
    """Kubernetes can verify only a numeric user. The newest etcd is first on PATH, and 3.4 comes from Debian."""
    text = DOCKERFILE.read_text(encoding="utf-8")
    config = read_config({"VERSION": "1.2.3", "REVISION": "abc"})

    assert config["User"] == "65532:65532"
    assert config["Entrypoint"] == ["etcd-dr"]
    assert config["Cmd"] == ["--help"]
    assert not re.search(r"^(RUN|ADD|SHELL) ", text.rpartition("\nFROM ")[2], re.MULTILINE)
    assert config["Env"][0].startswith("PATH=/opt/etcd-dr/bin:")
    assert re.findall(r"/opt/etcd/etcd-([\d.]+)", config["Env"][0]) == sorted([*MINORS, "3.4"], reverse=True)
    assert f'\nARG ETCD_MINORS="{" ".join(MINORS)}"' in text
    assert config["Labels"]["org.opencontainers.image.version"] == "1.2.3"
    assert "org.opencontainers.image.base.name" not in config["Labels"], "the build has no value for this label"
    bases = re.findall(r"^FROM (?:--platform=\S+ )?(\S+)", text, re.MULTILINE)
    assert bases
    assert all(re.fullmatch(r"\$\{\w+\}", base) for base in bases), "every base image must be configurable"


def test_chart_documents_its_version_crds_and_values() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))
    lists = ("images", "crds", "crdsExamples", "recommendations", "changes")
    annotations = {name: yaml.safe_load(chart["annotations"][f"artifacthub.io/{name}"]) for name in lists}
    crds = [yaml.safe_load(path.read_text(encoding="utf-8")) for path in CHART.glob("files/crds/*.yaml")]

    assert {type(value) for value in chart["annotations"].values()} == {str}
    assert {type(value) for value in annotations.values()} == {list}
    assert chart["appVersion"] == annotations["images"][0]["image"].rpartition(":")[2] == __version__
    assert {(crd["name"], crd["kind"], crd["version"]) for crd in annotations["crds"]} == {
        (crd["metadata"]["name"], crd["spec"]["names"]["kind"], crd["spec"]["versions"][0]["name"]) for crd in crds
    }
    assert [value.path for value in values() if len(value.description) < 5] == [], "every value needs a description"


IMAGE_NAME = "registry.example:5000/team/etcd-dr:1.2.3"


def test_docker_and_containerd_find_the_same_image(tmp_path: Path) -> None:
    """`docker load` reads manifest.json, and `ctr images import` reads the OCI layout."""
    blobs = _read_archive(_pack_image(tmp_path))
    [docker_manifest] = json.loads(blobs["manifest.json"])
    [index_entry] = json.loads(blobs["index.json"])["manifests"]
    manifest = json.loads(_verified_blob(blobs, index_entry))
    config = json.loads(_verified_blob(blobs, manifest["config"]))
    layers = [_verified_blob(blobs, layer) for layer in manifest["layers"]]

    assert json.loads(blobs["oci-layout"]) == {"imageLayoutVersion": "1.0.0"}
    assert docker_manifest["RepoTags"] == [IMAGE_NAME] == [index_entry["annotations"]["io.containerd.image.name"]]
    assert blobs[docker_manifest["Config"]] == blobs[_blob_path(manifest["config"])]
    assert docker_manifest["Layers"] == [_blob_path(layer) for layer in manifest["layers"]]
    unpacked = [gzip.decompress(layer) for layer in layers]
    assert config["rootfs"]["diff_ids"] == [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in unpacked]
    with tarfile.open(fileobj=BytesIO(unpacked[1])) as files:
        assert {(member.name, member.uid, oct(member.mode)) for member in files} == {("opt/run", 0, "0o755")}


def test_image_archive_is_reproducible(tmp_path: Path) -> None:
    """The archive must not depend on the user, the time or the umask."""
    first = _pack_image(tmp_path / "first").read_bytes()

    assert _pack_image(tmp_path / "second", mode=0o700).read_bytes() == first


def _pack_image(directory: Path, *, mode: int = 0o755) -> Path:
    (directory / "etc").mkdir(parents=True)
    (directory / "run").write_text("#!/bin/sh\n")
    (directory / "run").chmod(mode)
    layers = [{"/etc": directory / "etc"}, {"/opt/run": directory / "run"}]
    return pack(directory / "image.tar", name=IMAGE_NAME, layers=layers, config={"Entrypoint": ["/opt/run"]}, level=6)


def _read_archive(image: Path) -> dict[str, bytes]:
    with tarfile.open(image) as files:
        return {member.name: opened.read() for member in files if (opened := files.extractfile(member))}


def _blob_path(descriptor: dict[str, Any]) -> str:
    return str(descriptor["digest"]).replace("sha256:", "blobs/sha256/")


def _verified_blob(blobs: dict[str, bytes], descriptor: dict[str, Any]) -> bytes:
    blob = blobs[_blob_path(descriptor)]
    assert f"sha256:{hashlib.sha256(blob).hexdigest()}" == descriptor["digest"]
    assert len(blob) == descriptor["size"]
    return blob


def test_archive_launcher_searches_the_same_ca_bundles_as_the_etcd_client() -> None:
    """Fedora 44 has only the bundle under /etc/pki/ca-trust."""
    launcher = (PROJECT / "deploy" / "archive" / "etcd-dr").read_text()

    bundles = re.findall(r"/etc/[\w./-]+", launcher)

    assert tuple(bundles) == connections._CA_BUNDLE_PATHS
    assert "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem" in bundles
