"""Records the life of a real cluster, and its files after a power cut and after a clean stop."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from random import Random

from grpc import StatusCode

from etcd_dr.errors import EtcdError
from fakes.polling import eventually
from power_cuts import bursts
from power_cuts.disks import Disk, Frame, iter_frames, names_of, read_disk, wal_directory, without_preallocation
from power_cuts.load import Load
from power_cuts.states import read_served_state
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, EtcdGateway, EtcdProcess, LocalCluster
from real.recovery_driver import RecoveryDriver

_RAFT_SNAPSHOT_ENTRIES = 70
_MANY_REQUESTS = 5200
_MANY_RECORDS = 2200


class Ending(StrEnum):
    KILLED = "killed"
    STOPPED = "stopped"


@dataclass(frozen=True)
class FinalFiles:
    """The undamaged files of each member."""

    disks: dict[str, Disk]

    @cached_property
    def frames(self) -> dict[str, list[Frame]]:
        return {name: list(iter_frames(disk)) for name, disk in self.disks.items()}


class History:
    """A cluster and its record.

    Attributes:
        endings: The files after SIGKILL, and after a restart and a clean stop. Both have every acknowledged write.
        snapshot_position: The position in the record at which the stored snapshot was taken.
        last_leader: The name of the member that has acknowledged the last requests.
        leftover_wal: The files that remain in `member/wal` after the WAL has moved.
        earlier_disks: The files of each member at earlier times, oldest first. The last ones are a request apart.
    """

    def __init__(self, driver: RecoveryDriver, random: Random) -> None:
        self.driver = driver
        self.cluster = driver.cluster
        self.load = Load(random)
        self.snapshot_position = 0
        self.is_restored = False
        self.last_leader = ""
        self.endings: dict[Ending, FinalFiles] = {}
        self.leftover_wal: Disk = {}
        self.earlier_disks: dict[str, list[Disk]] = {member.name: [] for member in self.cluster.members}

    def gateway(self) -> EtcdGateway:
        return self._leader().gateway(timeout_seconds=30)

    def run(self, requests: int, *, copy_every: int = 25) -> None:
        with self.gateway() as gateway:
            for number in range(1, requests + 1):
                self.load.send_any(gateway)
                if number % copy_every == 0:
                    self._copy_disks()

    def take_snapshot(self) -> None:
        assert self.driver.take_snapshot().summary.revision == self.load.state.revision
        self.snapshot_position = len(self.load.record) - 1

    def write_documents(self) -> None:
        with self.gateway() as gateway:
            self.load.write_documents(gateway)

    def write_many_records(self) -> None:
        with self.gateway() as gateway:
            self.load.write_records(gateway, _MANY_RECORDS)

    def contend_for_lock(self) -> None:
        with self.gateway() as gateway, bursts.connect(self._leader(), self.cluster.client_tls) as client:
            self.load.take_lock(gateway)
            self.load.contend_for_lock(client, attempts=_MANY_REQUESTS)

    def deny_writes(self) -> None:
        """Enable authentication, let a user write with and without permission, and disable it again."""
        tools = StockTools(self.cluster.binaries)
        certificate = self.cluster.authority.issue("app", common_name="app", serves=False)

        def etcdctl(*commands: str) -> None:
            for command in commands:
                tools.etcdctl(self.cluster, *command.split())

        with (
            bursts.connect(self._leader(), certificate) as app,
            bursts.connect(self._leader(), self.cluster.client_tls) as root,
        ):
            etcdctl("user add root --no-password", "user grant-role root root", "user add app --no-password")
            etcdctl("role add app", "role grant-permission app write /app", "user grant-role app app", "auth enable")
            self.load.put_as_user(app, b"/app", root=root)
            self.load.send_rejected(app, StatusCode.PERMISSION_DENIED, times=150)
            self._copy_disks()
            self.load.put_as_user(app, b"/app", root=root)
            etcdctl("role revoke-permission app /app")
            assert app.put(b"/app", b"denied") == {StatusCode.PERMISSION_DENIED: 1}
            etcdctl("auth disable")

    def reject_writes(self) -> None:
        """Raise a NOSPACE alarm, let a client retry a write, and disarm the alarm."""
        with self.gateway() as gateway, bursts.connect(self._leader(), self.cluster.client_tls) as client:
            alarm = {"memberID": gateway.call("/v3/maintenance/status", {})["leader"], "alarm": "NOSPACE"}
            gateway.call("/v3/maintenance/alarm", {"action": "ACTIVATE", **alarm})
            self.load.send_rejected(client, StatusCode.RESOURCE_EXHAUSTED, times=_MANY_REQUESTS)
            gateway.call("/v3/maintenance/alarm", {"action": "DEACTIVATE", **alarm})

    def grant_leases(self, count: int) -> None:
        """Grant each lease in its own transaction of the database."""
        with self.gateway() as gateway:
            for _ in range(count):
                self._copy_disks()
                self.load.grant(gateway)
                gateway.call("/v3/maintenance/hash", {})  # commits the database

    def defragment(self) -> None:
        with self.gateway() as gateway:
            gateway.call("/v3/maintenance/defragment", {})

    def fill_wal_file(self) -> None:
        leader = self._leader()
        with leader.gateway(timeout_seconds=30) as gateway:
            while len(list(leader.data_dir.glob("member/wal/*.wal"))) == 1:
                self.load.pad_wal(gateway)

    def purge_wal(self) -> None:
        """Let etcd delete the first WAL file. It purges files when it starts, and then only every 30 s."""
        [member] = self.cluster.members
        member.stop()
        self._start_with_flag(member, "--max-wals=1")
        eventually(lambda: len(list(wal_directory(member).glob("*.wal"))) == 1)
        self.earlier_disks[member.name].clear()

    def move_wal(self) -> None:
        """Continue with a copy of the WAL in a --wal-dir, and leave `member/wal` behind."""
        [member] = self.cluster.members
        member.stop()
        disk = without_preallocation(read_disk(member))
        self.leftover_wal = {name: disk[name] for name in names_of(disk, ".wal")}
        directory = shutil.copytree(wal_directory(member), member.data_dir.with_suffix(".wal-dir"))
        self._start_with_flag(member, f"--wal-dir={directory}")

    def depose_leader(self) -> EtcdProcess:
        """Let the leader log writes that no other member receives, and then continue without it."""
        leader = self._leader()
        followers = [member for member in self.cluster.members if member is not leader]
        for follower in followers:
            follower.kill()
        for number in range(3):
            with leader.gateway(timeout_seconds=0.1) as gateway, suppress(EtcdError):
                gateway.put(b"/never-committed/%d" % number, b"value")
        leader.kill()
        self.start(*followers)
        return leader

    def start(self, *members: EtcdProcess) -> None:
        for member in members:
            member.start()
        for member in members:
            member.wait_until_healthy()

    def restore_manually(self) -> None:
        """Replace the members with restored ones, whose WALs lack all earlier writes. A client then creates its keys."""
        tools = StockTools(self.cluster.binaries)
        with self.cluster.members[0].gateway() as gateway:
            assert read_served_state(gateway) == self.load.state
        snapshot = tools.save_snapshot(self.cluster, self.driver.directory / "manual.db")
        self.cluster.kill()
        initial_cluster = ",".join(f"{member.name}={member.settings.peer_url}" for member in self.cluster.members)
        for member in self.cluster.members:
            member.wipe()
            flags = [f"--name={member.name}", f"--initial-cluster={initial_cluster}"]
            flags += [f"--initial-advertise-peer-urls={member.settings.peer_url}", f"--data-dir={member.data_dir}"]
            tools.etcdutl("snapshot", "restore", snapshot, *flags)
            self.earlier_disks[member.name].clear()
        self.load.forget_indexes()
        self.is_restored = True
        self.start(*self.cluster.members)
        with self.gateway() as gateway:
            for _ in range(10):
                self.load.fail_create(gateway)

    def run_to_power_cut(self, *, copy_every: int = 1) -> None:
        self.run(24, copy_every=copy_every)
        self.last_leader = self._leader().name
        with self.gateway() as gateway:
            assert read_served_state(gateway) == self.load.state
            for _ in range(4):
                self.load.put(gateway)

    def record_endings(self) -> None:
        running = [member for member in self.cluster.members if member.is_running]
        self.cluster.kill()
        self.endings[Ending.KILLED] = FinalFiles({member.name: read_disk(member) for member in self.cluster.members})
        self.start(*running)
        for member in running:
            with member.gateway() as gateway:
                assert read_served_state(gateway) == self.load.state
        leader = self._leader()
        for member in sorted(running, key=lambda member: member is leader):  # A leader would wait for a successor.
            member.stop()
        self.endings[Ending.STOPPED] = FinalFiles({member.name: read_disk(member) for member in self.cluster.members})
        shutil.copytree(self.driver.directory / "store", self.driver.directory / "recorded-store")

    def _start_with_flag(self, member: EtcdProcess, flag: str) -> None:
        member.settings = replace(member.settings, flags=(*member.settings.flags, flag))
        self.start(member)

    def _leader(self) -> EtcdProcess:
        return eventually(lambda: [m for m in self.cluster.members if m.is_running and _is_leader(m)])[0]

    def _copy_disks(self) -> None:
        for member in self.cluster.members:
            if member.is_running:
                member.pause()
                disk = read_disk(member)
                member.resume()
                self.earlier_disks[member.name].append(disk)


def _is_leader(member: EtcdProcess) -> bool:
    with member.gateway() as gateway:
        status = gateway.call_with_retries("/v3/maintenance/status", {})
    return bool(status.get("leader") == status["header"]["member_id"])


def _one_member(history: History) -> None:
    history.run(100)
    history.take_snapshot()
    history.run(100)
    history.run_to_power_cut()


def _restored(history: History) -> None:
    history.run(100)
    history.restore_manually()
    history.write_documents()
    history.run(50)
    history.take_snapshot()
    history.run(75)
    history.run_to_power_cut()


def _several_wal_files(history: History) -> None:
    history.run(100)
    history.fill_wal_file()
    history.run(20)
    history.take_snapshot()
    history.run(20)
    history.run_to_power_cut(copy_every=8)


def _contended(history: History) -> None:
    history.run(50)
    history.write_many_records()
    history.take_snapshot()
    history.run(50)
    history.contend_for_lock()
    history.run(25)
    history.run_to_power_cut()


def _rejected(history: History) -> None:
    history.run(50)
    history.take_snapshot()
    history.deny_writes()
    history.run(50)
    history.reject_writes()
    history.grant_leases(4)


def _defragmented(history: History) -> None:
    history.run(50)
    history.take_snapshot()
    history.write_many_records()
    history.run(50)
    history.defragment()
    history.grant_leases(1)


def _purged(history: History) -> None:
    history.run(50)
    history.fill_wal_file()
    history.run(2 * _RAFT_SNAPSHOT_ENTRIES, copy_every=1000)  # etcd needs a file until a Raft snapshot follows it.
    history.purge_wal()
    history.write_documents()
    history.write_many_records()
    history.run(25)
    history.take_snapshot()
    history.contend_for_lock()
    history.defragment()
    history.run(25)
    history.run_to_power_cut()


def _moved_wal(history: History) -> None:
    history.run(50)
    history.take_snapshot()
    history.run(25)
    history.move_wal()
    history.run(50)
    history.run_to_power_cut()


def _leader_changes(history: History) -> None:
    history.run(75)
    history.take_snapshot()
    history.run(50)
    deposed = history.depose_leader()
    history.run(25)
    history.start(deposed)  # Its WAL now has entries that later ones replace.
    history.run(25)
    history.run_to_power_cut()


def _deposed_leader(history: History) -> None:
    history.run(75)
    history.take_snapshot()
    history.run(75)
    history.depose_leader()
    history.run_to_power_cut()


HISTORIES: dict[str, tuple[int, Callable[[History], None]]] = {
    "one-member": (1, _one_member),
    "restored": (1, _restored),
    "several-wal-files": (1, _several_wal_files),
    "contended": (1, _contended),
    "rejected": (1, _rejected),
    "defragmented": (1, _defragmented),
    "purged": (1, _purged),
    "moved-wal": (1, _moved_wal),
    "restored-cluster": (3, _restored),
    "leader-changes": (3, _leader_changes),
    "deposed-leader": (3, _deposed_leader),
}
"""The number of members and the events of each history."""


@contextmanager
def record_history(name: str, binaries: EtcdBinaries, directory: Path, *, seed: str) -> Iterator[History]:
    size, play = HISTORIES[name]
    settings = ClusterSettings(size=size, flags=(f"--snapshot-count={_RAFT_SNAPSHOT_ENTRIES}",))
    (directory / "cluster").mkdir()
    with (
        LocalCluster(directory / "cluster", binaries=binaries, settings=settings) as cluster,
        RecoveryDriver(cluster, directory) as driver,
    ):
        history = History(driver, Random(seed))
        history.write_documents()
        play(history)
        history.record_endings()
        yield history
