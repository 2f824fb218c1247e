"""Where data directories really lie: mount points, links, a WAL on another disk, nodes with busybox, every etcd."""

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

from builders.recovery import wal_head
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.platforms.data_directory import DataDirectory
from etcd_dr.adapters.platforms.node import ShellNode
from etcd_dr.adapters.platforms.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.etcd import LaunchConfig, MissingDisk
from etcd_dr.errors import NodeDenied, NodeFault
from fakes.bolt_file import BoltFile, Content
from real.peers.control_planes import Plane
from real.peers.node_of_files import mounting

DB = "member/snap/db"
WAL = wal_head(0xA1, 0xC1)
UNUSED: Content = {b"meta": {}}
LISTED: Content = {b"key": {}, b"meta": {}, b"members": {b"a1": b'{"id":161,"peerURLs":["http://10.0.0.1:2380"]}'}}


class FarShell(LocalShell):
    """This machine's shell, used as a far one: data is streamed to it."""

    can_copy_locally = False

    def __init__(self, *program: str) -> None:
        super().__init__("cp1", location="here", cancellation=CancellationSwitch(), program=program)

    def directory(self, *places: Path) -> DataDirectory:
        """Return the data directory at the first place, with its WAL at the second."""
        return DataDirectory(NodeSession.start(self, deadline=120, recovery_id="r1"), *map(str, places))

    def stopped_node(self, data_dir: Path, **more: Any) -> ShellNode:
        launch = LaunchConfig("m1", str(data_dir), peer_urls=(), client_urls=(), **more)
        calls = {
            "read_launch": lambda: (launch, ""),
            "is_running": bool,
            "start": lambda joins: None,
            "restore_launch": bool,
        }
        return ShellNode(self, lambda session: SimpleNamespace(session=session, **calls))  # type: ignore[arg-type]  # enough


@pytest.fixture(params=["sh", "busybox"])
def shell(request: pytest.FixtureRequest, tmp_path: Path, stock_program: Callable[[str], Path]) -> FarShell:
    """A node's shell: this machine's tools, or busybox and nothing else on its PATH."""
    if request.param == "sh":
        return FarShell("sh")
    busybox, applets = stock_program("busybox"), tmp_path / "applets"
    applets.mkdir()
    subprocess.run([busybox, "--install", "-s", applets], check=True)
    return FarShell("env", "-i", f"PATH={applets}", str(busybox), "sh")


@pytest.fixture
def etcd(tmp_path: Path) -> Path:
    """Where the data directory belongs."""
    return tmp_path / "etcd"


@pytest.fixture
def built(tmp_path: Path) -> Path:
    return _data(tmp_path / "built", "new")


def _data(directory: Path, word: str = "old", *, wal: Path | None = None) -> Path:
    """Return a directory with the files of a data directory, and a word in each."""
    for file in (directory / DB, (wal or directory / "member" / "wal") / "0.wal"):
        file.parent.mkdir(parents=True)
        file.write_text(word)
    return directory


def _begin(directory: Path, content: Content | None, wal: bytes) -> None:
    """Leave what etcd has there when it ends early: a database (None: without a byte) and the head of its log."""
    for part in ("snap", "wal"):
        (directory / "member" / part).mkdir(parents=True)
    (directory / "member" / "snap" / "db").write_bytes(b"" if content is None else bytes(BoltFile(content).data))
    if wal:
        log = directory / "member" / "wal" / "0000000000000000-0000000000000000.wal"
        log.write_bytes(wal.ljust(8192, b"\0"))


def test_data_goes_aside_and_comes_back(shell: FarShell, etcd: Path, built: Path) -> None:
    """The whole round with nothing but a shell, coreutils and tar."""
    directory = shell.directory(_data(etcd))

    assert directory.set_aside() == f"{etcd}.etcd-dr-r1"
    directory.install(built)
    placed, seen = (etcd / DB).read_text(), directory.inspect(is_running=True)
    directory.revert()

    assert (placed, (etcd / DB).read_text(), Path(f"{etcd}.etcd-dr-r1-abandoned", DB).read_text()) == (
        "new",
        "old",
        "new",
    )
    assert all((seen.data.has_wal, seen.data.written_at, seen.disk))
    assert not list(etcd.parent.glob("*partial*"))


@pytest.mark.parametrize("is_placed", [False, True], ids=["not-placed", "placed"])
@pytest.mark.parametrize("goes_on", [False, True], ids=["aborted", "resumed"])
def test_recovery_of_an_earlier_release_is_ended(
    shell: FarShell, etcd: Path, built: Path, is_placed: bool, goes_on: bool
) -> None:
    """It had renamed the whole directory, with etcd's settings and a WAL directory that lay in it."""
    (_data(etcd, wal=etcd / "wal") / "etcd.yaml").write_text("name: m1\n")
    aside, directory = etcd.rename(f"{etcd}.etcd-dr-r1"), shell.directory(etcd, etcd / "wal")
    if is_placed:
        (shutil.copytree(built, etcd) / "member" / "etcd-dr-recovery.tmp").write_text("r1\n")
    assert shell.run(READ_CONFIG, str(etcd / "etcd.yaml"), deadline=60).output == b"text\nname: m1\n"

    if goes_on:
        directory.set_aside()
        directory.install(built)
        assert (etcd / DB).read_text() == "new"
    directory.revert()

    assert [(etcd / file).read_text() for file in (DB, "wal/0.wal", "etcd.yaml")] == ["old", "old", "name: m1\n"]
    assert not aside.exists()


def test_label_is_that_of_the_directory_that_was_set_aside(etcd: Path, built: Path) -> None:
    """Common SELinux policies have no rule for the data directory, and etcd may not read what has another label."""
    label, wal = b"system_u:object_r:container_file_t:s0\0", etcd.with_name("wal")
    directory = FarShell("sh").directory(_data(etcd, wal=wal), wal)
    try:
        for path in (etcd, wal):
            os.setxattr(path, "security.selinux", label)
    except OSError:
        pytest.skip("labels cannot be set here")

    directory.set_aside()
    directory.install(built)

    assert {os.getxattr(path, "security.selinux") for path in (etcd, etcd / DB, wal / "0.wal")} == {label}


def test_wal_directory_apart_goes_with_its_data(shell: FarShell, etcd: Path, built: Path) -> None:
    """Both are renamed, both come, both come back; a restored WAL lies in the data until then."""
    wal = etcd.with_name("wal")
    directory = shell.directory(_data(etcd, wal=wal), wal)

    directory.set_aside()
    directory.install(built)
    directory.install(built)

    assert (wal / "0.wal").read_text() == "new"
    assert not (etcd / "member" / "wal").exists()
    assert (directory.revert(), directory.revert()) == (True, False)
    assert [Path(each, "0.wal").read_text() for each in (wal, f"{wal}.etcd-dr-r1-abandoned")] == ["old", "new"]


def test_survivors_data_is_sent_without_what_others_do_not_need(shell: FarShell, tmp_path: Path) -> None:
    """Names lead from the root; what earlier recoveries left and the zeros that etcd keeps ready stay behind."""
    data, sent = _data(tmp_path / "its data"), BytesIO()
    wanted = {str(each) for each in (data, *data.rglob("*"))}
    for left in (data / "member.etcd-dr-r0" / "db", data / "member" / "wal" / "0.tmp"):
        left.parent.mkdir(exist_ok=True)
        left.write_text("left")

    shell.directory(data).export(sent.write)

    with tarfile.open(fileobj=BytesIO(sent.getvalue())) as files:
        assert {f"/{each.name}" for each in files} == wanted


def test_link_stays_and_what_it_points_to_is_renamed(shell: FarShell, etcd: Path, built: Path) -> None:
    etcd.symlink_to(_data(etcd.parent / "disk" / "data"))
    directory = shell.directory(etcd)

    assert directory.set_aside() == str(etcd.parent / "disk" / "data.etcd-dr-r1")
    directory.install(built)

    assert (etcd.is_symlink(), (etcd / DB).read_text()) == (True, "new")


def test_mount_point_keeps_its_name(etcd: Path, built: Path) -> None:
    """A disk of its own at /var/lib/etcd is common, and cannot be renamed: the member directory in it is."""
    disk, aside = _data(etcd.with_name("disk")), f"{etcd}/member.etcd-dr-r1"
    (disk / "lost+found").mkdir()
    etcd.mkdir()
    directory = FarShell(*mounting(f'mount --bind "{disk}" "{etcd}"')).directory(etcd)

    assert directory.set_aside() == aside
    directory.install(built)

    assert ((disk / DB).read_text(), directory.set_aside()) == ("new", aside)
    assert directory.inspect(is_running=True).data.set_aside == (aside,)
    assert (directory.revert(), (disk / DB).read_text()) == (True, "old")
    assert sorted(path.name for path in disk.iterdir()) == ["lost+found", "member", "member.etcd-dr-r1-abandoned"]


def test_directory_that_cannot_be_renamed_is_said_before_anything_is_touched(etcd: Path) -> None:
    """Else etcd would be stopped for a recovery that can neither go on nor be taken back."""
    wal = etcd.with_name("wal")
    node = FarShell(*mounting(f'mount --bind "{wal}" "{wal}"')).stopped_node(_data(etcd, wal=wal), wal_dir=str(wal))

    with pytest.raises(NodeFault, match="is a mount point"):
        node.free_disk_bytes(deadline=60)


def test_config_file_is_changed_to_join_and_comes_back(shell: FarShell, etcd: Path) -> None:
    """With its owner and mode. Asked twice, each does the same."""
    config, text = etcd.with_suffix(".yaml"), "# ours\nname: m1\ndiscovery: http://d/1\n"
    config.write_text(text)
    config.chmod(0o640)
    node = shell.stopped_node(etcd, config_file=str(config))

    for _ in range(2):
        node.start_etcd(recovery_id="r1", joins={"m1": ["http://a:2380"]}, deadline=60)
    changed, mode = config.read_text(), config.stat().st_mode & 0o777
    for _ in range(2):
        node.restore_launch_settings(recovery_id="r1", deadline=60)

    assert "initial-cluster-state: existing" in changed
    assert "discovery" not in changed
    assert (mode, config.read_text()) == (0o640, text)


def test_disk_that_is_full_is_said_with_the_bytes_needed_and_free(etcd: Path, built: Path) -> None:
    etcd.mkdir()
    os.truncate(built / DB, 64 << 20)
    directory = FarShell(*mounting(f'mount -t tmpfs -o size=8m tmpfs "{etcd}"')).directory(etcd / "data")

    with pytest.raises(NodeFault, match="not enough disk space") as raised:
        directory.install(built)

    assert raised.value.context["reason"] == "disk-full"
    assert raised.value.context["needed_bytes"] > raised.value.context["free_bytes"]  # type: ignore[operator]


def test_directory_that_may_not_be_looked_into_is_not_empty(etcd: Path) -> None:
    """A login without rights would otherwise see every member as lost."""
    if os.geteuid() != 0 or shutil.which("setpriv") is None:
        pytest.skip("needs root, and setpriv(1) to be nobody")
    _data(etcd).parent.chmod(0o700)
    nobody = FarShell("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "sh")

    with pytest.raises(NodeDenied):
        nobody.directory(etcd).inspect(is_running=True)


@pytest.mark.parametrize("began_anew", [False, True])
def test_what_lies_below_a_mount_point_says_nothing_of_its_disk(etcd: Path, began_anew: bool) -> None:
    """After a reboot the directory is there, and etcd may have been started before the disk was."""
    table = etcd.with_name("fstab")
    table.write_text(f"# comment\nUUID=1 / ext4 defaults 0 1\n/dev/sdb1 {etcd} ext4 defaults 0 2\n")
    shell = FarShell(*mounting(f'touch /etc/fstab; mount --bind "{table}" /etc/fstab'))
    etcd.mkdir()
    if began_anew:
        _begin(etcd, LISTED, WAL)

    seen = shell.directory(etcd).inspect(is_running=False)

    assert (seen.data, seen.disk, seen.missing_disk) == (None, None, MissingDisk(str(etcd), str(etcd)))
    assert shell.stopped_node(etcd).free_disk_bytes(deadline=60) is None


@pytest.mark.every_etcd
def test_files_tell_what_etcd_said_while_it_ran_and_zeros_at_their_heads_are_damage(
    local_control_plane: Callable[..., Plane],
) -> None:
    plane = local_control_plane(size=1)
    node, member = plane.control.nodes[0], plane.cluster.members[0]
    with member.gateway() as gateway:
        for number in range(300):
            gateway.put_through(b"/places/%d" % number, bytes(500))
        status = gateway.call("/v3/maintenance/status", {})
    node.stop_etcd(recovery_id="r1", deadline=60)

    data = node.inspect(deadline=60).data

    said = [int(status["header"][name]) for name in ("cluster_id", "member_id", "revision")]
    assert [data.cluster_id, data.member_id, data.peek.revision, data.damage] == [*said, ""]
    assert data.peek.consistent_index >= int(status["raftIndex"])
    assert data.peek.term in (None, int(status["raftTerm"]))
    for word, file in {"database": DB, "WAL": "member/wal/0000000000000000-0000000000000000.wal"}.items():
        with (member.data_dir / file).open("r+b", buffering=0) as opened:
            head = os.pread(opened.fileno(), 8192, 0)
            opened.write(bytes(8192))
            damage = node.inspect(deadline=60).data.damage
            os.pwrite(opened.fileno(), head, 0)
        assert f"cannot read the {word}" in damage


@pytest.mark.parametrize(
    ("content", "wal", "is_unused", "is_damaged"),
    [
        pytest.param(UNUSED, b"", True, False, id="no log"),
        pytest.param(UNUSED, WAL, True, False, id="a new log"),
        pytest.param(None, b"", True, False, id="not a byte"),
        pytest.param(UNUSED, WAL + b"an entry", False, True, id="the log is in use"),
        pytest.param(None, WAL + b"an entry", False, True, id="the database was cut"),
        pytest.param(LISTED, b"", False, True, id="the log was lost"),
        pytest.param(LISTED, WAL, False, False, id="it has begun"),
    ],
)
def test_first_start_that_was_cut_off_leaves_no_data(
    shell: FarShell, etcd: Path, content: Content | None, wal: bytes, is_unused: bool, is_damaged: bool
) -> None:
    """Whatever may have been written counts as data."""
    _begin(etcd, content, wal)

    data = shell.directory(etcd).inspect(is_running=False).data

    assert (data.is_unused, bool(data.damage)) == (is_unused, is_damaged)


def test_deleted_database_is_that_of_its_own_container(shell: FarShell, tmp_path: Path) -> None:
    """Two containers have their data at the same path, as etcd and an etcd for events do; both had it deleted."""
    (tmp_path / "inside").mkdir()
    shutil.copy2("/bin/sh", tmp_path / "etcd")  # a process is known by its program's name
    paths, read = [_data(tmp_path / word, word) for word in ("main", "other events")], list[bytes]()

    def held(path: Path) -> tuple[bool, bool]:
        directory = shell.directory(path)
        data = directory.inspect_deleted_files(directory.inspect(is_running=True).data, keeps_alive=True)
        return data.has_deleted_open_files, data.will_exit_soon

    with _container(paths[0]), _container(paths[1]):
        for path in paths:
            shutil.rmtree(path / "member")
        for path in paths:
            assert held(path) == (True, False)
            assert (path / "member" / "wal").is_dir()
            shell.directory(path).read_database(read.append)
        shutil.rmtree(paths[0])
        assert held(paths[0]) == (True, True)

    assert read == [b"main", b"other events"]


@contextlib.contextmanager
def _container(data_dir: Path) -> Iterator[None]:
    """Run a program called etcd that sees its data at `inside`, and has its database open."""
    opens = mounting(f'mount --bind "{data_dir}" inside; exec 3< inside/{DB}', then="./etcd")
    command = [*opens, "-c", "echo serves; read -r _"]
    with subprocess.Popen(command, cwd=data_dir.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"serves\n"
        yield  # it ends with its input


def test_local_install_copies_the_data_if_hard_links_fail(tmp_path: Path, etcd: Path, built: Path) -> None:
    """Hard links fail if the source is on another file system."""
    cp = tmp_path / "bin" / "cp"
    cp.parent.mkdir()
    cp.write_text(f'#!/bin/sh\n[ "$1" != -al ] && exec {shutil.which("cp")} "$@"\n')
    cp.chmod(0o755)
    shell = FarShell("env", f"PATH={cp.parent}:{os.environ['PATH']}", "sh")
    shell.can_copy_locally = True

    shell.directory(etcd).install(built)

    assert (etcd / DB).read_text() == "new"
    assert not (etcd / DB).samefile(built / DB)
