"""The preconditions of `make release`, and the files that it produces."""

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
    """A Git repository with one commit, at version 1.2.3."""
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
    git_options = ("-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgSign=false")
    run("git", *git_options, "commit", "--quiet", "--message", subject, cwd=project)


def test_release_has_the_version_hash_and_time_of_the_commit(checkout: Path) -> None:
    """Using the commit time makes the release reproducible."""
    release = read_release(checkout, registry="registry.example/backup/")

    assert release.image == "registry.example/backup/etcd-dr:1.2.3"
    assert run("git", "log", "-1", "--format=%H %ct", cwd=checkout).split() == [
        release.commit,
        str(release.committed_at),
    ]


def test_rejects_uncommitted_files(checkout: Path) -> None:
    """The release could not be traced to its source."""
    (checkout / "forgotten.py").touch()

    with pytest.raises(ToolError, match=r"forgotten\.py"):
        read_release(checkout, registry="r")


def test_rejects_inconsistent_versions(checkout: Path) -> None:
    """The chart would refer to an image that does not exist."""
    (checkout / "deploy" / "Dockerfile").write_text("ARG VERSION=1.2.4\n")
    _commit(checkout, "second")

    with pytest.raises(ToolError, match=r"the image has 1\.2\.4"):
        read_release(checkout, registry="r")


def test_rejects_a_version_that_is_tagged_on_another_commit(checkout: Path) -> None:
    """Two different archives would have the same name."""
    run("git", "-c", "tag.gpgSign=false", "tag", "v1.2.3", cwd=checkout)
    assert read_release(checkout, registry="r").version == "1.2.3"
    (checkout / "later.py").touch()
    _commit(checkout, "second")

    with pytest.raises(ToolError, match="already released"):
        read_release(checkout, registry="r")


def _write_fake_image(_: Release, directory: Path) -> None:
    (directory / "etcd-dr-1.2.3-image-amd64.tar").write_text("an image")


def test_release_is_written_atomically_and_never_overwritten(tmp_path: Path) -> None:

    def fail(_: Release, __: Path) -> None:
        raise ToolError("no compiler")

    dist = tmp_path / "dist"
    scratch = tmp_path / "scratch"
    with pytest.raises(ToolError, match="no compiler"):
        build_release(RELEASE, dist, scratch=scratch, steps=(_write_fake_image, fail))
    assert not dist.exists()

    build_release(RELEASE, dist, scratch=scratch, steps=(_write_fake_image,))
    (dist / "SHA256SUMS").write_text("kept")
    with pytest.raises(ToolError, match="is not empty"):
        build_release(RELEASE, dist, scratch=scratch, steps=(_write_fake_image,))

    assert (dist / "SHA256SUMS").read_text() == "kept"
    assert "docker://registry.example/backup/etcd-dr:1.2.3" in (dist / "publish.sh").read_text()


def test_standard_tools_verify_the_checksums_and_the_signature(tmp_path: Path) -> None:
    """The documented verification commands succeed, and fail after a file is modified."""
    key = tmp_path / "key"
    dist = tmp_path / "dist"
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    build_release(RELEASE, dist, scratch=tmp_path / "scratch", steps=(_write_fake_image,))

    (dist / "allowed_signers").write_text(sign(dist, key) + "\n")

    verify = "ssh-keygen -Y verify -f allowed_signers -I releases@etcd-dr -n file -s SHA256SUMS.sig < SHA256SUMS"
    check = f"{verify} && sha256sum --check --ignore-missing SHA256SUMS"
    assert subprocess.run(check, shell=True, cwd=dist, check=False).returncode == 0
    (dist / "etcd-dr-1.2.3-image-amd64.tar").write_text("another")
    assert subprocess.run(check, shell=True, cwd=dist, check=False).returncode != 0


def test_sbom_lists_libraries_from_their_metadata_and_is_reproducible(tmp_path: Path) -> None:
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
    assert library["purl"] == "pkg:pypi/typing-extensions@4.16.0"
    assert library["licenses"] == [{"license": {"id": "PSF-2.0"}}]
    assert (tmp_path / "bill").read_bytes() == (tmp_path / "again").read_bytes()


def test_parses_the_modules_of_a_go_binary() -> None:
    """The result includes the standard library, and omits the unversioned main module and replaced modules."""
    build_info = """etcdutl: go1.26.8 X:nosomething
\tpath\tgo.etcd.io/etcd/etcdutl/v3
\tmod\tetcd-dr.invalid/etcd-3.6\t(devel)\t
\tdep\tgo.etcd.io/etcd/etcdutl/v3\tv3.6.17\th1:a=
\tdep\tgolang.org/x/net\tv0.1.0
\t=>\texample.com/net\tv0.2.0\th1:b=
\tbuild\tCGO_ENABLED=0
"""

    assert parse_go_modules(build_info) == {
        "go.etcd.io/etcd/etcdutl/v3": "v3.6.17",
        "example.com/net": "v0.2.0",
        "stdlib": "1.26.8",
    }
