"""What `make release` refuses, and what it promises of the files that it lays out."""

from __future__ import annotations

import io
import json
import subprocess
import tarfile
from pathlib import Path

import pytest
import zstandard

from tools.bill_of_materials import parse_go_modules, write_sbom
from tools.process import ToolError, run
from tools.release import Release, build_release, read_release, sign

RELEASE = Release(version="1.2.3", commit="c0ffee", committed_at=1_700_000_000, registry="registry.example/backup")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A committed project of version 1.2.3."""
    project = tmp_path / "project"
    for name, text in {
        "operator/etcd_dr/__init__.py": '__version__ = "1.2.3"\n',
        "charts/etcd-dr/Chart.yaml": 'version: 1.2.3\nappVersion: "1.2.3"\n',
        "deploy/Dockerfile": "ARG VERSION=1.2.3\n",
    }.items():
        (project / name).parent.mkdir(parents=True)
        (project / name).write_text(text)
    run("git", "init", "--quiet", cwd=project)
    _commit(project, "first")
    return project


def _commit(project: Path, subject: str) -> None:
    run("git", "add", ".", cwd=project)
    named = ("-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgSign=false")
    run("git", *named, "commit", "--quiet", "--message", subject, cwd=project)


def test_release_is_the_commit_under_one_version(checkout: Path) -> None:
    """A second run has the same dates, because they are the commit's."""
    found = read_release(checkout, registry="registry.example/backup/")

    assert found.image == "registry.example/backup/etcd-dr:1.2.3"
    assert run("git", "log", "-1", "--format=%H %ct", cwd=checkout).split() == [found.commit, str(found.committed_at)]


def test_what_is_not_committed_is_refused(checkout: Path) -> None:
    """Nobody could tell later what was released."""
    (checkout / "forgotten.py").touch()

    with pytest.raises(ToolError, match=r"forgotten\.py"):
        read_release(checkout, registry="r")


def test_versions_that_differ_are_refused(checkout: Path) -> None:
    """The chart would ask for an image that does not exist."""
    (checkout / "deploy" / "Dockerfile").write_text("ARG VERSION=1.2.4\n")
    _commit(checkout, "second")

    with pytest.raises(ToolError, match=r"the image has 1\.2\.4"):
        read_release(checkout, registry="r")


def test_version_that_was_released_is_not_made_of_another_commit(checkout: Path) -> None:
    """Two archives of the same name would differ."""
    run("git", "-c", "tag.gpgSign=false", "tag", "v1.2.3", cwd=checkout)
    assert read_release(checkout, registry="r").version == "1.2.3"
    (checkout / "later.py").touch()
    _commit(checkout, "second")

    with pytest.raises(ToolError, match="already released"):
        read_release(checkout, registry="r")


def _pretend_image(_: Release, directory: Path) -> None:
    (directory / "etcd-dr-1.2.3-image-amd64.tar").write_text("an image")


def test_files_come_together_and_are_never_replaced(tmp_path: Path) -> None:
    """A part that fails leaves nothing behind, and a release that is there already stays."""

    def fail(_: Release, __: Path) -> None:
        raise ToolError("no compiler")

    dist, scratch = tmp_path / "dist", tmp_path / "scratch"
    with pytest.raises(ToolError, match="no compiler"):
        build_release(RELEASE, dist, scratch=scratch, steps=(_pretend_image, fail))
    assert not dist.exists()

    build_release(RELEASE, dist, scratch=scratch, steps=(_pretend_image,))
    (dist / "SHA256SUMS").write_text("kept")
    with pytest.raises(ToolError, match="is not empty"):
        build_release(RELEASE, dist, scratch=scratch, steps=(_pretend_image,))

    assert (dist / "SHA256SUMS").read_text() == "kept"
    assert "docker://registry.example/backup/etcd-dr:1.2.3" in (dist / "publish.sh").read_text()


def test_users_check_sums_and_signature_with_stock_programs(tmp_path: Path) -> None:
    """The commands of docs/releasing.md pass, and fail once a file was changed."""
    key, dist = tmp_path / "key", tmp_path / "dist"
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    build_release(RELEASE, dist, scratch=tmp_path / "scratch", steps=(_pretend_image,))

    (dist / "allowed_signers").write_text(sign(dist, key) + "\n")

    verify = "ssh-keygen -Y verify -f allowed_signers -I releases@etcd-dr -n file -s SHA256SUMS.sig < SHA256SUMS"
    check = f"{verify} && sha256sum --check --ignore-missing SHA256SUMS"
    assert subprocess.run(check, shell=True, cwd=dist, check=False).returncode == 0
    (dist / "etcd-dr-1.2.3-image-amd64.tar").write_text("another")
    assert subprocess.run(check, shell=True, cwd=dist, check=False).returncode != 0


def test_bill_of_materials_names_what_the_archive_holds(tmp_path: Path) -> None:
    """Libraries are known by their own metadata, and the same archive gives the same bytes."""
    metadata = b"Metadata-Version: 2.4\nName: Typing_Extensions\nVersion: 4.16.0\nLicense-Expression: PSF-2.0\n\n"
    with zstandard.open(tmp_path / "a.tar.zst", "wb") as packed, tarfile.open(fileobj=packed, mode="w|") as archive:
        member = tarfile.TarInfo("etcd-dr/python/typing_extensions-4.16.0.dist-info/METADATA")
        member.size = len(metadata)
        archive.addfile(member, io.BytesIO(metadata))

    for name in ("bill", "again"):
        write_sbom(
            tmp_path / "a.tar.zst", tmp_path / name, version="1.2.3", commit="c0ffee", committed_at=1_700_000_000
        )

    [library] = json.loads((tmp_path / "bill").read_bytes())["components"]
    assert (library["purl"], library["licenses"]) == (
        "pkg:pypi/typing-extensions@4.16.0",
        [{"license": {"id": "PSF-2.0"}}],
    )
    assert (tmp_path / "bill").read_bytes() == (tmp_path / "again").read_bytes()


def test_program_of_go_is_known_by_its_modules() -> None:
    """The one that built it has no release, a replaced one is not in it, and the standard library is."""
    listed = """etcdutl: go1.26.8 X:nosomething
\tpath\tgo.etcd.io/etcd/etcdutl/v3
\tmod\tetcd-dr.invalid/etcd-3.6\t(devel)\t
\tdep\tgo.etcd.io/etcd/etcdutl/v3\tv3.6.17\th1:a=
\tdep\tgolang.org/x/net\tv0.1.0
\t=>\texample.com/net\tv0.2.0\th1:b=
\tbuild\tCGO_ENABLED=0
"""

    assert parse_go_modules(listed) == {
        "go.etcd.io/etcd/etcdutl/v3": "v3.6.17",
        "example.com/net": "v0.2.0",
        "stdlib": "1.26.8",
    }
