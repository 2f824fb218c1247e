"""Finding and selecting etcd's binaries, and packing and starting the release archive that includes them."""

from __future__ import annotations

import sys
import tarfile
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
import zstandard

from builders.command_line import CommandLine
from etcd_dr import __version__
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.release_archive import ExtractedRelease, ReleaseArchiveFile, extract_and_start, local_architecture
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.cli.demo import find_etcd
from etcd_dr.domain.etcd_version import EtcdVersion, choose_version, without_etcd_variables
from etcd_dr.errors import FileUnreadable, ToolFailed, UsageError
from etcd_dr.ports.programs import find_restore_tools
from fakes.etcd_programs import FakePrograms
from tools.install_directory import ETCD_PROGRAMS


def install_program(directory: Path, version: str = "3.5.30", *, name: str = "etcdutl", mode: int = 0o755) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / name
    path.write_text(f"#!/bin/sh\necho '{name} version: {version}'")
    path.chmod(mode)
    return path


def versions(programs: InstalledPrograms) -> list[str]:
    return [str(program.version) for program in programs.find("etcdutl")]


def test_unpacked_releases_and_plain_directories_are_searched(tmp_path: Path) -> None:
    """Results are sorted by the version that each binary reports, regardless of the directory name."""
    install_program(tmp_path / "etcd-v9.9.9-linux-amd64")
    install_program(tmp_path, "3.6.1")
    install_program(tmp_path / "on-path", "3.4.1")

    assert versions(InstalledPrograms([tmp_path], search_path=f"{tmp_path}/on-path")) == ["3.4.1", "3.5.30", "3.6.1"]
    install_program(tmp_path / "on-path", "3.6.1")
    programs = InstalledPrograms([tmp_path], search_path=f"{tmp_path}/on-path").find("etcdutl")
    assert [program.path.parent for program in programs[1:]] == [tmp_path], "configured directories override PATH"


def test_skips_broken_unrelated_and_inaccessible_files(tmp_path: Path) -> None:
    install_program(tmp_path / "a").write_text("#!/bin/sh\nexit 1")
    install_program(tmp_path / "b").write_text("#!/bin/sh\necho hello")
    install_program(tmp_path / "c", mode=0o644)
    (tmp_path / "d" / "etcdutl").mkdir(parents=True)
    install_program(tmp_path / "e", "3.6.1")
    unsearchable = "x" * 300  # inaccessible, like root's home directory for other users

    programs = InstalledPrograms([tmp_path / name for name in ("a", "b", "c", "d", "none", unsearchable, "e")])

    assert versions(programs) == ["3.6.1"]


def test_relative_path_entries_are_not_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Binaries in the working directory are not trusted."""
    install_program(tmp_path)
    monkeypatch.chdir(tmp_path)

    assert versions(InstalledPrograms([], search_path=":.:relative")) == []


def test_etcdctl_is_a_restore_tool_only_before_3_5() -> None:
    """A plan that relies on etcdctl 3.5 or later would fail at its first step."""
    programs = FakePrograms(etcdctl=["3.4.27", "3.5.30"], etcdutl=["3.6.1"])

    tools = [(tool.name, str(tool.version)) for tool in find_restore_tools(programs)]

    assert tools == [("etcdctl", "3.4.27"), ("etcdutl", "3.6.1")]


def test_version_cache_notices_changes_to_a_binary(tmp_path: Path) -> None:
    """chmod does not change the modification time, and a failure to start must not be cached."""
    programs = InstalledPrograms([tmp_path])
    path = install_program(tmp_path, "3.5.9", mode=0o644)
    assert versions(programs) == []

    path.chmod(0o755)
    assert versions(programs) == ["3.5.9"]

    install_program(tmp_path, "3.5.30")
    assert versions(programs) == ["3.5.30"]

    path.write_text(path.read_text().replace("/bin/sh", str(tmp_path / "sh")))
    assert versions(programs) == []

    (tmp_path / "sh").symlink_to("/bin/sh")
    assert versions(programs) == ["3.5.30"]


def test_newest_tool_of_the_servers_minor_is_chosen() -> None:
    """Other minor versions are never used. A tool that cannot bump the revision is used only if no bump is required."""
    available = [EtcdVersion.parse(text) for text in ("3.4.23", "3.5.16", "3.5.30", "3.7.3")]
    servers = [EtcdVersion(3, 5, 9), EtcdVersion(3, 4, 20), EtcdVersion(3, 6, 0), None]

    for must_bump, expected_for_3_4 in ((False, available[0]), (True, None)):
        chosen = [choose_version(available, server, must_bump=must_bump) for server in servers]
        assert chosen == [available[2], expected_for_3_4, None, available[3]]


def test_revision_bump_requires_3_4_27_or_3_5_10() -> None:
    """etcd #16029 and its backports."""
    releases = ("3.4.26", "3.4.27", "3.5.9", "3.5.10", "3.6.0", "3.7.3")

    assert [release for release in releases if not EtcdVersion.parse(release).can_bump] == ["3.4.26", "3.5.9"]


def test_etcd_variables_are_removed_from_the_environment() -> None:
    """etcd's programs treat these variables as flags."""
    environ = {"PATH": "/bin", "ETCD_NAME": "x", "ETCDCTL_KEY": "y", "ETCDUTL_WRITE_OUT": "z", "ETCDCTL_API": "2"}

    assert without_etcd_variables(environ) == {"PATH": "/bin", "ETCDCTL_API": "3"}


def test_demo_explains_how_to_install_missing_binaries(tmp_path: Path) -> None:
    """The demo cannot recover a cluster with etcd alone. It also needs etcdctl."""
    install_program(tmp_path / "etcd-1", name="etcd")

    result = CommandLine(tmp_path, {"PATH": "", "ETCD_DR_TOOLS_DIR": str(tmp_path)})("demo")

    assert result.status == 69
    assert "--etcd-dir" in result.err
    assert "make demo" in result.err
    assert "error: etcd: cannot find the etcd and etcdctl binaries" in result.err


def test_demo_prefers_3_5_then_the_newest_version_then_configured_directories(tmp_path: Path) -> None:
    environment = {"ETCD_DR_ETCD_DIRS": f"{tmp_path}/absent:{tmp_path}/named", "ETCD_DR_TOOLS_DIR": str(tmp_path)}

    def install_and_select(added: dict[str, str]) -> str:
        for (directory, version), name in product(added.items(), ("etcd", "etcdctl")):
            install_program(tmp_path / directory, version, name=name)
        return find_etcd(None, {**environment, "PATH": f"{tmp_path}/path"}).path.parent.name

    assert install_and_select({"path": "3.4.23", "etcd-a": "3.7.0"}) == "etcd-a"
    assert install_and_select({"named": "3.7.0"}) == "named"
    assert install_and_select({"etcd-b": "3.5.9", "etcd-c": "3.5.16+k3s1"}) == "etcd-c"


def test_demo_rejects_an_old_etcd_unless_a_newer_one_is_installed(tmp_path: Path) -> None:
    environment = {"PATH": "", "ETCD_DR_TOOLS_DIR": str(tmp_path)}
    for name in ETCD_PROGRAMS:
        install_program(tmp_path / "etcd-old", "3.5.1", name=name)

    result = CommandLine(tmp_path, environment)("demo")

    assert result.status == 69
    assert "etcd 3.5.1 is too old" in result.err

    for name in ETCD_PROGRAMS:
        install_program(tmp_path / "etcd-new", "3.6.5", name=name)

    assert str(find_etcd(None, environment).version) == "3.6.5"


ARCHIVE_NAME = f"etcd-dr-{__version__}-linux-{local_architecture()}"


@pytest.fixture
def release_directory(tmp_path: Path) -> Path:
    """An extracted release archive whose programs only print their version."""
    root = tmp_path / f"etcd-dr-{__version__}"
    programs = {"bin/etcd-dr": f'{{"version": "{__version__}"}}', "etcd/etcd-3.6/etcd": "etcd version: 3.6.17"}
    for name, output in programs.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\necho '{output}'\n")
        (root / name).chmod(0o755)
    (root / "etcd" / "etcd-3.6" / "etcdutl").symlink_to("etcd")
    return root


@pytest.fixture
def release_file(release_directory: Path, tmp_path: Path) -> Path:
    file = tmp_path / f"{ARCHIVE_NAME}.tar.zst"
    with zstandard.open(file, "wb") as packed, tarfile.open(fileobj=packed, mode="w|") as archive:
        archive.add(release_directory, arcname=release_directory.name)
    return file


@pytest.mark.parametrize(
    "is_file", [pytest.param(True, id="archive file"), pytest.param(False, id="extracted release")]
)
def test_packed_release_starts_and_leaves_no_temporary_files(
    *, is_file: bool, release_file: Path, release_directory: Path, tmp_path: Path
) -> None:
    """The packed release includes etcd's programs, and uses gzip so that it can be extracted without zstd."""
    packed = ReleaseArchiveFile(release_file) if is_file else ExtractedRelease(release_directory)
    kit = tmp_path / packed.archive.name
    scratch = tmp_path / "scratch"
    scratch.mkdir()

    with kit.open("wb") as file:
        packed.pack(file.write)
    with extract_and_start(kit, packed.archive, scratch=LocalScratchDirectories(scratch)) as started:
        assert started.version == __version__
        assert started.restorer.version_for(EtcdVersion(3, 6, 4)) == EtcdVersion(3, 6, 17)

    assert kit.name == f"{ARCHIVE_NAME}.tar.gz"
    assert packed.archive.etcd_minors == ("3.6",)
    assert kit.read_bytes().startswith(b"\x1f\x8b")
    assert list(scratch.iterdir()) == []


def test_packed_program_reports_a_configuration_that_it_cannot_read(release_directory: Path, tmp_path: Path) -> None:
    (release_directory / "bin" / "etcd-dr").write_text(f'#!/bin/sh\nexec {sys.prefix}/bin/etcd-dr "$@"\n')
    packed = ExtractedRelease(release_directory)
    kit = tmp_path / packed.archive.name
    with kit.open("wb") as file:
        packed.pack(file.write)
    (tmp_path / "valid.yaml").write_text("encryption: {identity_files: [/not/on/this/machine]}")
    (tmp_path / "newer.yaml").write_text("newer_key: true")

    with extract_and_start(kit, packed.archive, scratch=LocalScratchDirectories(tmp_path)) as started:
        assert started.find_config_error(tmp_path / "valid.yaml") == ""
        assert "newer_key" in started.find_config_error(tmp_path / "newer.yaml")


def test_rejects_an_unrelated_or_truncated_archive(release_file: Path, tmp_path: Path) -> None:
    """The archive is checked before any part of a break-glass kit is written."""
    with pytest.raises(UsageError):
        ReleaseArchiveFile(tmp_path / "etcd-v3.6.17-linux-amd64.tar.gz")
    release_file.write_bytes(release_file.read_bytes()[:100])

    with pytest.raises(FileUnreadable):
        ReleaseArchiveFile(release_file)


def test_distinguishes_a_wrong_architecture_from_a_broken_program(
    release_file: Path, release_directory: Path, tmp_path: Path
) -> None:
    """The user must try another machine in the first case, and replace the archive in the second."""
    archive = ReleaseArchiveFile(release_file).archive
    scratch = LocalScratchDirectories(tmp_path)
    other = replace(archive, name=archive.name.replace(local_architecture(), "riscv64"))
    with (
        pytest.raises(ToolFailed, match="is built for riscv64"),
        extract_and_start(tmp_path / other.name, other, scratch=scratch),
    ):
        pass

    (release_directory / "bin" / "etcd-dr").write_text("#!/bin/sh\necho 'GLIBC_2.38 not found' >&2; exit 1\n")
    with (tmp_path / archive.name).open("wb") as file:
        ExtractedRelease(release_directory).pack(file.write)
    with (
        pytest.raises(ToolFailed, match="not found"),
        extract_and_start(tmp_path / archive.name, archive, scratch=scratch),
    ):
        pass
