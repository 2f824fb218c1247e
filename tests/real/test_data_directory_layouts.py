"""Tests data directory operations with mount points, symlinks, a separate WAL directory and busybox."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from builders.recovery import wal_header
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.nodes.data_directory import DataDirectory
from etcd_dr.adapters.nodes.node import ShellNode
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.etcd import LaunchConfig, MissingDisk
from etcd_dr.errors import NodeDenied, NodeFault
from fakes.bolt_file import BoltFile, Content
from real.peers.control_planes import RunningControlPlane
from real.peers.stub_node import shell_with_mounts

pytestmark = pytest.mark.suite("integration")

DB = "member/snap/db"
WAL = wal_header(0xA1, 0xC1)
UNUSED: Content = {b"meta": {}}
BOOTSTRAPPED: Content = {
    b"key": {},
    b"meta": {},
    b"members": {b"a1": b'{"id":161,"peerURLs":["http://10.0.0.1:2380"]}'},
}


class RemoteShell(LocalShell):
    """A local shell that receives data as a stream, as a remote shell does."""

    can_copy_locally = False

    def __init__(self, *program: str) -> None:
        super().__init__("cp1", location="here", cancellation=CancellationSwitch(), program=program)

    def directory(self, *paths: Path) -> DataDirectory:
        """Return the data directory at the first path. An optional second path is its WAL directory."""
        return DataDirectory(NodeSession.start(self, deadline=120, recovery_id="r1"), *map(str, paths))

    def stopped_node(self, data_dir: Path, **launch_settings: Any) -> ShellNode:
        launch = LaunchConfig("m1", str(data_dir), peer_urls=(), client_urls=(), **launch_settings)
        calls = {
            "read_launch": lambda: (launch, ""),
            "is_running": bool,
            "start": lambda joins: None,
            "restore_launch": bool,
        }
        # a partial fake
        return ShellNode(self, lambda session: SimpleNamespace(session=session, **calls))  # type: ignore[arg-type]


@pytest.fixture(params=["sh", "busybox"])
def shell(request: pytest.FixtureRequest, tmp_path: Path, stock_program: Callable[[str], Path]) -> RemoteShell:
    """A node's shell, with either this machine's tools or only busybox on its PATH."""
    if request.param == "sh":
        return RemoteShell("sh")
    busybox = stock_program("busybox")
    applets = tmp_path / "applets"
    applets.mkdir()
    subprocess.run([busybox, "--install", "-s", applets], check=True)
    return RemoteShell("env", "-i", f"PATH={applets}", str(busybox), "sh")


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "etcd"


@pytest.fixture
def restored_dir(tmp_path: Path) -> Path:
    return _write_data_dir(tmp_path / "built", "new")


def _write_data_dir(directory: Path, text: str = "old", *, wal: Path | None = None) -> Path:
    """Create a database file and a WAL file that both contain `text`."""
    for file in (directory / DB, (wal or directory / "member" / "wal") / "0.wal"):
        file.parent.mkdir(parents=True)
        file.write_text(text)
    return directory


def _write_interrupted_start(directory: Path, content: Content | None, wal: bytes) -> None:
    """Write the files of an etcd that exited early. If `content` is None, the database file is empty."""
    for part in ("snap", "wal"):
        (directory / "member" / part).mkdir(parents=True)
    (directory / "member" / "snap" / "db").write_bytes(b"" if content is None else bytes(BoltFile(content).data))
    if wal:
        log = directory / "member" / "wal" / "0000000000000000-0000000000000000.wal"
        log.write_bytes(wal.ljust(8192, b"\0"))


@pytest.mark.parametrize("wal_path", ["etcd data/member/wal", "etcd data/wal", "wal"])
def test_old_data_is_exported_with_its_original_paths(
    shell: RemoteShell, tmp_path: Path, restored_dir: Path, wal_path: str
) -> None:
    wal_dir = tmp_path / wal_path
    data_dir = _write_data_dir(tmp_path / "etcd data", wal=wal_dir)
    (wal_dir / "1.tmp").write_text("preallocated")
    directory = shell.directory(data_dir, wal_dir)
    directory.set_aside()
    directory.staging().place(restored_dir)
    archive = BytesIO()

    directory.export_old_data(archive.write)

    with tarfile.open(fileobj=BytesIO(archive.getvalue())) as tar:
        contents = {Path("/", entry.name): tar.extractfile(entry).read() for entry in tar if entry.isfile()}
    assert contents == {data_dir / DB: b"old", wal_dir / "0.wal": b"old"}


def test_export_fails_if_an_old_file_does_not_have_its_listed_size(data_dir: Path) -> None:
    directory = RemoteShell("sh").directory(_write_data_dir(data_dir))
    old_database = Path(directory.set_aside(), DB)

    with pytest.raises(NodeFault, match="received 0 of the 3 bytes"):
        directory.export_old_data(lambda _: old_database.write_text(""))


def test_data_is_set_aside_replaced_and_reverted(shell: RemoteShell, data_dir: Path, restored_dir: Path) -> None:
    """These steps need only a shell, coreutils and tar."""
    directory = shell.directory(_write_data_dir(data_dir))

    assert directory.set_aside() == f"{data_dir}.etcd-dr-r1"
    directory.staging().place(restored_dir)
    installed = (data_dir / DB).read_text()
    inspection = directory.inspect(is_running=True)
    directory.revert()

    assert installed == "new"
    assert (data_dir / DB).read_text() == "old"
    assert Path(f"{data_dir}.etcd-dr-r1-abandoned", DB).read_text() == "new"
    assert all((inspection.data.has_wal, inspection.data.written_at, inspection.disk))
    assert not list(data_dir.parent.glob("*partial*"))


@pytest.mark.parametrize("is_installed", [False, True], ids=["not-installed", "installed"])
@pytest.mark.parametrize("resumes", [False, True], ids=["aborted", "resumed"])
def test_recovery_started_by_an_earlier_release_is_resumed_or_aborted(
    shell: RemoteShell, data_dir: Path, restored_dir: Path, is_installed: bool, resumes: bool
) -> None:
    """Earlier releases renamed the entire directory, including etcd's configuration and a nested WAL directory."""
    (_write_data_dir(data_dir, wal=data_dir / "wal") / "etcd.yaml").write_text("name: m1\n")
    aside = data_dir.rename(f"{data_dir}.etcd-dr-r1")
    directory = shell.directory(data_dir, data_dir / "wal")
    if is_installed:
        (shutil.copytree(restored_dir, data_dir) / "member" / "etcd-dr-recovery.tmp").write_text("r1\n")
    assert shell.run(READ_CONFIG, str(data_dir / "etcd.yaml"), deadline=60).output == b"text\nname: m1\n"

    if resumes:
        directory.set_aside()
        directory.staging().place(restored_dir)
        assert (data_dir / DB).read_text() == "new"
    directory.revert()

    assert [(data_dir / file).read_text() for file in (DB, "wal/0.wal", "etcd.yaml")] == ["old", "old", "name: m1\n"]
    assert not aside.exists()


def test_installed_data_keeps_the_selinux_label(data_dir: Path, restored_dir: Path) -> None:
    """Common policies have no rule for the data directory, and etcd cannot read files with another label."""
    label = b"system_u:object_r:container_file_t:s0\0"
    wal = data_dir.with_name("wal")
    directory = RemoteShell("sh").directory(_write_data_dir(data_dir, wal=wal), wal)
    try:
        for path in (data_dir, wal):
            os.setxattr(path, "security.selinux", label)
    except OSError:
        pytest.skip("labels cannot be set here")

    directory.set_aside()
    directory.staging().place(restored_dir)

    assert {os.getxattr(path, "security.selinux") for path in (data_dir, data_dir / DB, wal / "0.wal")} == {label}


def test_separate_wal_directory_is_replaced_and_reverted_with_the_data(
    shell: RemoteShell, data_dir: Path, restored_dir: Path
) -> None:
    wal = data_dir.with_name("wal")
    directory = shell.directory(_write_data_dir(data_dir, wal=wal), wal)

    directory.set_aside()
    directory.staging().place(restored_dir)
    directory.staging().place(restored_dir)

    assert (wal / "0.wal").read_text() == "new"
    assert not (data_dir / "member" / "wal").exists()
    assert directory.revert()
    assert not directory.revert()
    assert [Path(path, "0.wal").read_text() for path in (wal, f"{wal}.etcd-dr-r1-abandoned")] == ["old", "new"]


def test_export_omits_set_aside_data_and_preallocated_wal_files(shell: RemoteShell, tmp_path: Path) -> None:
    """The names in the archive are relative to the root directory."""
    data = _write_data_dir(tmp_path / "its data")
    sent = BytesIO()
    expected = {str(path) for path in (data, *data.rglob("*"))}
    for leftover in (data / "member.etcd-dr-r0" / "db", data / "member" / "wal" / "0.tmp"):
        leftover.parent.mkdir(exist_ok=True)
        leftover.write_text("left")

    shell.directory(data).export(sent.write)

    with tarfile.open(fileobj=BytesIO(sent.getvalue())) as files:
        assert {f"/{entry.name}" for entry in files} == expected


def test_symlink_is_kept_and_its_target_is_renamed(shell: RemoteShell, data_dir: Path, restored_dir: Path) -> None:
    data_dir.symlink_to(_write_data_dir(data_dir.parent / "disk" / "data"))
    directory = shell.directory(data_dir)

    assert directory.set_aside() == str(data_dir.parent / "disk" / "data.etcd-dr-r1")
    directory.staging().place(restored_dir)

    assert data_dir.is_symlink()
    assert (data_dir / DB).read_text() == "new"


def test_member_directory_is_renamed_inside_a_mount_point(data_dir: Path, restored_dir: Path) -> None:
    """A dedicated disk at /var/lib/etcd is common, and a mount point cannot be renamed."""
    disk = _write_data_dir(data_dir.with_name("disk"))
    aside = f"{data_dir}/member.etcd-dr-r1"
    (disk / "lost+found").mkdir()
    data_dir.mkdir()
    directory = RemoteShell(*shell_with_mounts(f'mount --bind "{disk}" "{data_dir}"')).directory(data_dir)

    assert directory.set_aside() == aside
    directory.staging().place(restored_dir)

    assert (disk / DB).read_text() == "new"
    assert directory.set_aside() == aside
    assert directory.inspect(is_running=True).data.set_aside == (aside,)
    assert directory.revert()
    assert (disk / DB).read_text() == "old"
    assert sorted(path.name for path in disk.iterdir()) == ["lost+found", "member", "member.etcd-dr-r1-abandoned"]


def test_wal_mount_point_is_rejected_before_any_change(data_dir: Path) -> None:
    """Otherwise, etcd would be stopped for a recovery that can be neither completed nor reverted."""
    wal = data_dir.with_name("wal")
    node = RemoteShell(*shell_with_mounts(f'mount --bind "{wal}" "{wal}"')).stopped_node(
        _write_data_dir(data_dir, wal=wal), wal_dir=str(wal)
    )

    with pytest.raises(NodeFault, match="is a mount point"):
        node.read_disk_space(deadline=60)


def test_config_file_is_changed_for_joining_and_then_restored(shell: RemoteShell, data_dir: Path) -> None:
    """Both operations are idempotent and keep the file mode."""
    config = data_dir.with_suffix(".yaml")
    text = "# ours\nname: m1\ndiscovery: http://d/1\n"
    config.write_text(text)
    config.chmod(0o640)
    node = shell.stopped_node(data_dir, config_file=str(config))

    for _ in range(2):
        node.start_etcd(recovery_id="r1", joins={"m1": ["http://a:2380"]}, deadline=60)
    changed = config.read_text()
    mode = config.stat().st_mode & 0o777
    for _ in range(2):
        node.restore_launch_settings(recovery_id="r1", deadline=60)

    assert "initial-cluster-state: existing" in changed
    assert "discovery" not in changed
    assert mode == 0o640
    assert config.read_text() == text


def test_full_disk_is_reported_with_needed_and_free_bytes(data_dir: Path, restored_dir: Path) -> None:
    data_dir.mkdir()
    os.truncate(restored_dir / DB, 64 << 20)
    directory = RemoteShell(*shell_with_mounts(f'mount -t tmpfs -o size=8m tmpfs "{data_dir}"')).directory(
        data_dir / "data"
    )

    with pytest.raises(NodeFault, match="not enough disk space") as raised:
        directory.staging().place(restored_dir)

    assert raised.value.context["reason"] == "disk-full"
    assert raised.value.context["needed_bytes"] > raised.value.context["free_bytes"]  # type: ignore[operator]


def test_unreadable_directory_is_not_reported_as_empty(data_dir: Path) -> None:
    """Otherwise, a user without permissions would see every member as lost."""
    if os.geteuid() != 0 or shutil.which("setpriv") is None:
        pytest.skip("requires root and setpriv(1)")
    _write_data_dir(data_dir).parent.chmod(0o700)
    unprivileged = RemoteShell("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "sh")

    with pytest.raises(NodeDenied):
        unprivileged.directory(data_dir).inspect(is_running=True)


@pytest.mark.parametrize("was_bootstrapped_again", [False, True])
def test_files_under_an_unmounted_mount_point_are_ignored(data_dir: Path, was_bootstrapped_again: bool) -> None:
    """After a reboot, etcd may have started before its disk was mounted."""
    fstab = data_dir.with_name("fstab")
    fstab.write_text(f"# comment\nUUID=1 / ext4 defaults 0 1\n/dev/sdb1 {data_dir} ext4 defaults 0 2\n")
    shell = RemoteShell(*shell_with_mounts(f'touch /etc/fstab; mount --bind "{fstab}" /etc/fstab'))
    data_dir.mkdir()
    if was_bootstrapped_again:
        _write_interrupted_start(data_dir, BOOTSTRAPPED, WAL)

    inspection = shell.directory(data_dir).inspect(is_running=False)

    assert inspection.data is None
    assert inspection.disk is None
    assert inspection.missing_disk == MissingDisk(str(data_dir), str(data_dir))
    assert shell.stopped_node(data_dir).read_disk_space(deadline=60) is None


@pytest.mark.every_etcd
def test_inspection_matches_etcds_status_and_detects_zeroed_headers(
    local_control_plane: Callable[..., RunningControlPlane],
) -> None:
    plane = local_control_plane(size=1)
    node = plane.control.nodes[0]
    member = plane.cluster.members[0]
    with member.gateway() as gateway:
        for number in range(300):
            gateway.put_with_retries(b"/places/%d" % number, bytes(500))
        status = gateway.call("/v3/maintenance/status", {})
    node.stop_etcd(recovery_id="r1", deadline=60)

    data = node.inspect(deadline=60).data

    reported = [int(status["header"][name]) for name in ("cluster_id", "member_id", "revision")]
    assert [data.cluster_id, data.member_id, data.peek.revision, data.damage] == [*reported, ""]
    assert data.peek.consistent_index >= int(status["raftIndex"])
    assert data.peek.term in (None, int(status["raftTerm"]))
    for label, file in {"database": DB, "WAL": "member/wal/0000000000000000-0000000000000000.wal"}.items():
        with (member.data_dir / file).open("r+b", buffering=0) as opened:
            head = os.pread(opened.fileno(), 8192, 0)
            opened.write(bytes(8192))
            damage = node.inspect(deadline=60).data.damage
            os.pwrite(opened.fileno(), head, 0)
        assert f"cannot read the {label}" in damage


@pytest.mark.parametrize(
    ("content", "wal", "is_unused", "is_damaged"),
    [
        pytest.param(UNUSED, b"", True, False, id="no WAL"),
        pytest.param(UNUSED, WAL, True, False, id="new WAL"),
        pytest.param(None, b"", True, False, id="empty database file"),
        pytest.param(UNUSED, WAL + b"an entry", False, True, id="WAL has entries"),
        pytest.param(None, WAL + b"an entry", False, True, id="truncated database"),
        pytest.param(BOOTSTRAPPED, b"", False, True, id="lost WAL"),
        pytest.param(BOOTSTRAPPED, WAL, False, False, id="bootstrapped"),
    ],
)
def test_interrupted_first_start_is_distinguished_from_damage(
    shell: RemoteShell, data_dir: Path, content: Content | None, wal: bytes, is_unused: bool, is_damaged: bool
) -> None:
    """A directory counts as unused only if no write can have reached it."""
    _write_interrupted_start(data_dir, content, wal)

    data = shell.directory(data_dir).inspect(is_running=False).data

    assert data.is_unused == is_unused
    assert bool(data.damage) == is_damaged


def test_deleted_database_is_read_from_the_right_container(shell: RemoteShell, tmp_path: Path) -> None:
    """Two containers use the same data path, as the main etcd and an etcd for events do."""
    (tmp_path / "inside").mkdir()
    shutil.copy2("/bin/sh", tmp_path / "etcd")  # Processes are identified by their program name.
    paths = [_write_data_dir(tmp_path / label, label) for label in ("main", "other events")]
    read = list[bytes]()

    def assert_has_deleted_open_files(path: Path, *, will_exit_soon: bool) -> None:
        directory = shell.directory(path)
        data = directory.inspect_deleted_files(directory.inspect(is_running=True).data, keeps_alive=True)
        assert data.has_deleted_open_files
        assert data.will_exit_soon is will_exit_soon

    with _container(paths[0]), _container(paths[1]):
        for path in paths:
            shutil.rmtree(path / "member")
        for path in paths:
            assert_has_deleted_open_files(path, will_exit_soon=False)
            assert (path / "member" / "wal").is_dir()
            shell.directory(path).read_database(read.append)
        shutil.rmtree(paths[0])
        assert_has_deleted_open_files(paths[0], will_exit_soon=True)

    assert read == [b"main", b"other events"]


@contextlib.contextmanager
def _container(data_dir: Path) -> Iterator[None]:
    """Run a program called etcd that sees its data at `inside`, and has its database open."""
    wrapper = shell_with_mounts(f'mount --bind "{data_dir}" inside; exec 3< inside/{DB}', then="./etcd")
    command = [*wrapper, "-c", "echo serves; read -r _"]
    with subprocess.Popen(command, cwd=data_dir.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"serves\n"
        yield  # The process exits when its stdin is closed.


def test_local_install_copies_the_data_if_hard_links_fail(tmp_path: Path, data_dir: Path, restored_dir: Path) -> None:
    """Hard links fail if the source is on another file system."""
    cp = tmp_path / "bin" / "cp"
    cp.parent.mkdir()
    cp.write_text(f'#!/bin/sh\n[ "$1" != -al ] && exec {shutil.which("cp")} "$@"\n')
    cp.chmod(0o755)
    shell = RemoteShell("env", f"PATH={cp.parent}:{os.environ['PATH']}", "sh")
    shell.can_copy_locally = True

    shell.directory(data_dir).staging().place(restored_dir)

    assert (data_dir / DB).read_text() == "new"
    assert not (data_dir / DB).samefile(restored_dir / DB)
