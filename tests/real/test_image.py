"""Builds the image's files with the Dockerfile's scripts, and runs them read-only and unprivileged, as a pod does."""

from __future__ import annotations

import filecmp
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cloud_environment import NO_CLOUD_ACCESS
from etcd_dr import __version__
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from real.peers.local_cluster import EtcdBinaries

pytestmark = [pytest.mark.suite("release"), pytest.mark.timeout(1800)]

IMAGE = Path(__file__).resolve().parents[2] / "deploy" / "image"
_IMAGE_USER: dict[str, Any] = {"user": 65532, "group": 65532, "extra_groups": []}


@pytest.fixture(scope="module")
def build_dir() -> Iterator[Path]:
    """A directory that other users can read."""
    directory = Path(tempfile.mkdtemp(prefix="etcd-dr-image-"))
    directory.chmod(0o755)
    yield directory
    subprocess.run(["chmod", "-R", "u+w", directory], check=True)
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def installation(build_dir: Path) -> Path:
    """A read-only installation of etcd-dr and its libraries, as in the image."""
    directory = build_dir / "etcd-dr"
    _run_build_script("python-tree.sh", directory)
    subprocess.run(["chmod", "-R", "a-w", directory], check=True)
    return directory


def test_cli_prints_its_version_and_runbooks_without_write_access(installation: Path, build_dir: Path) -> None:
    before = _modification_times(installation)

    result = _run_unprivileged([installation / "bin" / "etcd-dr", "version", "-o", "json"], home=build_dir)

    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)["version"] == __version__
    assert _run_unprivileged(
        [installation / "bin" / "etcd-dr", "docs", "EtcdDRQuorumLost"], home=build_dir
    ).stdout.startswith("# Quorum")
    assert _modification_times(installation) == before


def test_pruned_libraries_support_all_modules_and_aws_credential_sources(installation: Path, build_dir: Path) -> None:
    code = """
import importlib, pkgutil, boto3, etcd_dr
for module in pkgutil.walk_packages(etcd_dr.__path__, "etcd_dr."):
    if not module.name.endswith("__main__"):
        importlib.import_module(module.name)
session = boto3.Session("key", "secret", region_name="eu-central-1")
print(*(session.client(name).meta.service_model.service_name for name in ("s3", "sts", "sso", "sso-oidc", "signin")))
"""
    result = _run_unprivileged([installation / "bin" / "python", "-c", code], home=build_dir)

    assert result.stdout.split() == ["s3", "sts", "sso", "sso-oidc", "signin"], result.stderr


def test_azure_and_gcs_stores_can_be_opened(installation: Path, build_dir: Path) -> None:
    script = Path(__file__).with_name("open_cloud_stores.py").read_text()

    result = _run_unprivileged([installation / "bin" / "python", "-c", script], home=build_dir)

    assert result.stdout.split() == ["azure.invalid", "gcs.invalid"], result.stderr


def test_demo_runs_with_only_the_installation_and_etcd(
    installation: Path, build_dir: Path, etcd_binaries: EtcdBinaries
) -> None:
    """The demo covers snapshots, verification, a recovery and a drill."""
    programs = build_dir / "programs"
    home = build_dir / "home"
    shutil.copytree(etcd_binaries.etcd.parent, programs, ignore=lambda _, names: [n for n in names if "etcd" not in n])
    home.mkdir()
    home.chmod(0o777)
    before = _modification_times(installation)

    result = _run_unprivileged(
        [installation / "bin" / "etcd-dr", "demo"], home=home, path=f"{installation / 'bin'}:{programs}:/usr/bin:/bin"
    )

    assert result.returncode == 0, result.stdout[-2000:] + result.stderr[-2000:]
    assert _modification_times(installation) == before


def test_installation_has_only_locked_packages_with_their_metadata(installation: Path) -> None:
    """The SBOM is generated from this metadata. Installers such as pip must be absent."""
    code = "import json; from importlib.metadata import distributions as d; print(json.dumps([[x.name, x.version] for x in d()]))"
    result = subprocess.run(
        [installation / "bin" / "python", "-I", "-c", code], capture_output=True, text=True, check=True
    )

    installed = {
        (name.lower().replace("_", "-").replace(".", "-"), version) for name, version in json.loads(result.stdout)
    }
    locked = set(re.findall(r"^(\S+)==([^\s;]+)", (IMAGE / "requirements.lock").read_text(), re.MULTILINE))

    assert ("etcd-dr", __version__) in installed
    assert {"azure-identity", "azure-storage-blob", "google-cloud-storage"} <= {name for name, _ in installed}
    assert installed - locked == {("etcd-dr", __version__)}
    assert not list(installation.glob("**/direct_url.json"))
    with pytest.raises(AssertionError, match="already exists"):  # The script must not overwrite an installation.
        _run_build_script("python-tree.sh", installation)


@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
def test_pinned_etcd_version_builds_reproducibly(build_dir: Path) -> None:
    minor = "3.7"
    pinned = re.search(r"etcd/server/v3 v(\S+)", (IMAGE / "etcd" / minor / "go.mod").read_text())

    for build in ("first", "second"):
        _run_build_script("etcd-programs.sh", build_dir / build, minor)
    programs = InstalledPrograms([], search_path=str(build_dir / "first" / f"etcd-{minor}"))

    for name in ("etcd", "etcdctl", "etcdutl"):
        assert [str(program.version) for program in programs.find(name)] == [pinned[1]], name
        first, second = (build_dir / build / f"etcd-{minor}" / name for build in ("first", "second"))
        assert filecmp.cmp(first, second, shallow=False), name


def _run_build_script(script: str, *arguments: str | Path) -> None:
    environ = {**os.environ, "PYTHON": sys.executable}
    result = subprocess.run(
        ["sh", IMAGE / script, *arguments], env=environ, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


def _run_unprivileged(command: list[str | Path], *, home: Path, path: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command without privileges and with a clean environment.

    If the tests run as root, use the image's user if it can run the interpreter. Otherwise, stay root but drop all
    capabilities so that file permissions apply, as the chart does with `etcdCertificates.hostPath`.
    """
    user_options: dict[str, Any] = {}
    if os.geteuid() == 0 and _image_user_can_run(Path(command[0]).with_name("python")):
        user_options = _IMAGE_USER
    elif os.geteuid() == 0:
        command = [shutil.which("setpriv") or "setpriv", "--bounding-set=-all", "--inh-caps=-all", *command]
    environ = {"HOME": str(home), "TMPDIR": str(home), "PATH": path, "PYTHONDONTWRITEBYTECODE": "1", **NO_CLOUD_ACCESS}
    return subprocess.run(command, env=environ, cwd="/", capture_output=True, text=True, check=False, **user_options)


def _modification_times(installation: Path) -> dict[str, int]:
    return {str(path): path.lstat().st_mtime_ns for path in installation.rglob("*")}


def _image_user_can_run(python: Path) -> bool:
    try:
        return subprocess.run([python, "-c", ""], check=False, cwd="/", **_IMAGE_USER).returncode == 0
    except PermissionError:
        return False
