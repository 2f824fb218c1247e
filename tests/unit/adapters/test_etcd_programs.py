"""etcd's programs are found and chosen for a server, and the archive that has them with ours is packed and started."""

from __future__ import annotations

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


def program(directory: Path, version: str = "3.5.30", *, name: str = "etcdutl", mode: int = 0o755) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / name
    path.write_text(f"#!/bin/sh\necho '{name} version: {version}'")
    path.chmod(mode)
    return path


def versions(programs: InstalledPrograms) -> list[str]:
    return [str(found.version) for found in programs.find("etcdutl")]


def test_unpacked_releases_and_plain_directories_are_searched(tmp_path: Path) -> None:
    """Oldest version first, and the name of the directory proves nothing."""
    program(tmp_path / "etcd-v9.9.9-linux-amd64")
    program(tmp_path, "3.6.1")
    program(tmp_path / "on-path", "3.4.1")

    assert versions(InstalledPrograms([tmp_path], search_path=f"{tmp_path}/on-path")) == ["3.4.1", "3.5.30", "3.6.1"]
    program(tmp_path / "on-path", "3.6.1")
    found = InstalledPrograms([tmp_path], search_path=f"{tmp_path}/on-path").find("etcdutl")
    assert [each.path.parent for each in found[1:]] == [tmp_path], "what is configured goes before PATH"


def test_what_does_not_run_or_is_something_else_is_not_there(tmp_path: Path) -> None:
    """A directory of tools holds many things."""
    program(tmp_path / "a").write_text("#!/bin/sh\nexit 1")
    program(tmp_path / "b").write_text("#!/bin/sh\necho hello")
    program(tmp_path / "c", mode=0o644)
    (tmp_path / "d" / "etcdutl").mkdir(parents=True)
    program(tmp_path / "e", "3.6.1")
    unsearchable = "x" * 300  # as root's home is for anybody else

    found = InstalledPrograms([tmp_path / name for name in ("a", "b", "c", "d", "none", unsearchable, "e")])

    assert versions(found) == ["3.6.1"]


def test_relative_parts_of_path_are_not_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The working directory is nobody's tool box."""
    program(tmp_path)
    monkeypatch.chdir(tmp_path)

    assert versions(InstalledPrograms([], search_path=":.:relative")) == []


def test_etcdctl_restores_only_where_there_was_no_etcdutl_yet() -> None:
    """A plan that counts on one of 3.5 or later would stop at its first step."""
    programs = FakePrograms(etcdctl=["3.4.27", "3.5.30"], etcdutl=["3.6.1"])

    found = [(tool.name, str(tool.version)) for tool in find_restore_tools(programs)]

    assert found == [("etcdctl", "3.4.27"), ("etcdutl", "3.6.1")]


def test_long_process_sees_what_changed_meanwhile(tmp_path: Path) -> None:
    """Rights leave the time of writing as it was, and a start that failed says nothing about the program."""
    programs, path = InstalledPrograms([tmp_path]), program(tmp_path, "3.5.9", mode=0o644)
    assert versions(programs) == []

    path.chmod(0o755)
    assert versions(programs) == ["3.5.9"]

    program(tmp_path, "3.5.30")
    assert versions(programs) == ["3.5.30"]

    path.write_text(path.read_text().replace("/bin/sh", str(tmp_path / "sh")))
    assert versions(programs) == []

    (tmp_path / "sh").symlink_to("/bin/sh")
    assert versions(programs) == ["3.5.30"]


def test_newest_tool_of_the_servers_minor_is_chosen() -> None:
    """Another minor is never taken, and a tool that cannot raise the revision only where that is not asked."""
    at_hand = [EtcdVersion.parse(text) for text in ("3.4.23", "3.5.16", "3.5.30", "3.7.3")]
    servers = [EtcdVersion(3, 5, 9), EtcdVersion(3, 4, 20), EtcdVersion(3, 6, 0), None]

    for must_bump, of_34 in ((False, at_hand[0]), (True, None)):
        chosen = [choose_version(at_hand, server, must_bump=must_bump) for server in servers]
        assert chosen == [at_hand[2], of_34, None, at_hand[3]]


def test_raising_the_revision_came_with_these_versions() -> None:
    """etcd #16029 and its backports."""
    releases = ("3.4.26", "3.4.27", "3.5.9", "3.5.10", "3.6.0", "3.7.3")

    assert [each for each in releases if not EtcdVersion.parse(each).can_bump] == ["3.4.26", "3.5.9"]


def test_variables_of_etcds_programs_are_left_out() -> None:
    """Each of them is a flag to them; everything else (PATH, LANG) stays."""
    environ = {"PATH": "/bin", "ETCD_NAME": "x", "ETCDCTL_KEY": "y", "ETCDUTL_WRITE_OUT": "z", "ETCDCTL_API": "2"}

    assert without_etcd_variables(environ) == {"PATH": "/bin", "ETCDCTL_API": "3"}


def test_demo_says_how_to_get_an_etcd(tmp_path: Path) -> None:
    """One without etcdctl cannot be recovered here."""
    program(tmp_path / "etcd-1", name="etcd")

    done = CommandLine(tmp_path, {"PATH": "", "ETCD_DR_TOOLS_DIR": str(tmp_path)})("demo")

    assert (done.status, "--etcd-dir" in done.err, "make demo" in done.err) == (69, True, True)
    assert "error: etcd: cannot find the etcd and etcdctl binaries" in done.err


def test_demo_takes_the_newest_3_5_or_else_the_newest_and_what_is_named_first(tmp_path: Path) -> None:
    places = {"ETCD_DR_ETCD_DIRS": f"{tmp_path}/absent:{tmp_path}/named", "ETCD_DR_TOOLS_DIR": str(tmp_path)}

    def chosen_after(added: dict[str, str]) -> str:
        for (directory, version), name in product(added.items(), ("etcd", "etcdctl")):
            program(tmp_path / directory, version, name=name)
        return find_etcd(None, {**places, "PATH": f"{tmp_path}/path"}).path.parent.name

    assert chosen_after({"path": "3.4.23", "etcd-a": "3.7.0"}) == "etcd-a"
    assert chosen_after({"named": "3.7.0"}) == "named"
    assert chosen_after({"etcd-b": "3.5.9", "etcd-c": "3.5.16+k3s1"}) == "etcd-c"


NAME = f"etcd-dr-{__version__}-linux-{local_architecture()}"


@pytest.fixture
def unpacked(tmp_path: Path) -> Path:
    """A directory as a release's archive has it, with programs that only report a version."""
    root = tmp_path / f"etcd-dr-{__version__}"
    programs = {"bin/etcd-dr": f'{{"version": "{__version__}"}}', "etcd/etcd-3.6/etcd": "etcd version: 3.6.17"}
    for name, says in programs.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\necho '{says}'\n")
        (root / name).chmod(0o755)
    (root / "etcd" / "etcd-3.6" / "etcdutl").symlink_to("etcd")
    return root


@pytest.fixture
def released(unpacked: Path, tmp_path: Path) -> Path:
    file = tmp_path / f"{NAME}.tar.zst"
    with zstandard.open(file, "wb") as packed, tarfile.open(fileobj=packed, mode="w|") as archive:
        archive.add(unpacked, arcname=unpacked.name)
    return file


@pytest.mark.parametrize("is_file", [True, False], ids=["a release's file", "what was unpacked"])
def test_program_starts_from_what_was_packed(*, is_file: bool, released: Path, unpacked: Path, tmp_path: Path) -> None:
    """With etcd's programs, on a machine that has gzip alone; nothing stays behind."""
    packed = ReleaseArchiveFile(released) if is_file else ExtractedRelease(unpacked)
    kit, scratch = tmp_path / packed.archive.name, tmp_path / "scratch"
    scratch.mkdir()

    with kit.open("wb") as file:
        packed.pack(file.write)
    with extract_and_start(kit, packed.archive, scratch=LocalScratchDirectories(scratch)) as found:
        assert found.version == __version__
        assert found.restorer.version_for(EtcdVersion(3, 6, 4)) == EtcdVersion(3, 6, 17)

    assert (kit.name, packed.archive.etcd_minors) == (f"{NAME}.tar.gz", ("3.6",))
    assert kit.read_bytes().startswith(b"\x1f\x8b")
    assert list(scratch.iterdir()) == []


def test_file_that_is_no_archive_of_ours_is_refused(released: Path, tmp_path: Path) -> None:
    """Before anything of a kit is written."""
    with pytest.raises(UsageError):
        ReleaseArchiveFile(tmp_path / "etcd-v3.6.17-linux-amd64.tar.gz")
    released.write_bytes(released.read_bytes()[:100])

    with pytest.raises(FileUnreadable):
        ReleaseArchiveFile(released)


def test_archive_for_another_machine_is_told_from_a_broken_one(released: Path, unpacked: Path, tmp_path: Path) -> None:
    """The one is tried elsewhere, the other is replaced."""
    archive, scratch = ReleaseArchiveFile(released).archive, LocalScratchDirectories(tmp_path)
    other = replace(archive, name=archive.name.replace(local_architecture(), "riscv64"))
    with (
        pytest.raises(ToolFailed, match="is built for riscv64"),
        extract_and_start(tmp_path / other.name, other, scratch=scratch),
    ):
        pass

    (unpacked / "bin" / "etcd-dr").write_text("#!/bin/sh\necho 'GLIBC_2.38 not found' >&2; exit 1\n")
    with (tmp_path / archive.name).open("wb") as file:
        ExtractedRelease(unpacked).pack(file.write)
    with (
        pytest.raises(ToolFailed, match="not found"),
        extract_and_start(tmp_path / archive.name, archive, scratch=scratch),
    ):
        pass
