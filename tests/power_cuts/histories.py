"""Records the life of a real cluster, up to a power cut that follows its last acknowledged write immediately."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from random import Random

from etcd_dr.errors import EtcdError
from fakes.polling import eventually
from power_cuts.disks import Disk, Frame, iter_frames, names_of, read_disk
from power_cuts.load import Load
from power_cuts.states import read_served_state
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, EtcdProcess, LocalCluster
from real.recovery_driver import RecoveryDriver

_RAFT_SNAPSHOT_ENTRIES = 70


class History:
    """A cluster and its record.

    Attributes:
        disks: The files of each member after the power cut.
        earlier_disks: The files of each member at earlier times, oldest first. The last ones are a request apart.
    """

    def __init__(self, driver: RecoveryDriver, random: Random) -> None:
        self.driver = driver
        self.cluster = driver.cluster
        self.load = Load(random)
        self.snapshot_revision = 0
        self.disks: dict[str, Disk] = {}
        self.earlier_disks: dict[str, list[Disk]] = {member.name: [] for member in self.cluster.members}

    @cached_property
    def frames(self) -> dict[str, list[Frame]]:
        return {name: list(iter_frames(disk)) for name, disk in self.disks.items()}

    def run(self, requests: int, *, copy_every: int = 25) -> None:
        with self._leader().gateway(timeout_seconds=30) as gateway:
            for number in range(1, requests + 1):
                self.load.send_any(gateway)
                if number % copy_every == 0:
                    self._copy_disks()

    def take_snapshot(self) -> None:
        self.snapshot_revision = self.driver.take_snapshot().summary.revision

    def fill_wal_file(self) -> None:
        leader = self._leader()
        with leader.gateway(timeout_seconds=30) as gateway:
            while len(list(leader.data_dir.glob("member/wal/*.wal"))) == 1:
                self.load.pad_wal(gateway)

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
        """Replace the only member with a restored one, whose WAL lacks all earlier writes."""
        [member] = self.cluster.members
        tools = StockTools(self.cluster.binaries)
        snapshot = tools.save_snapshot(self.cluster, self.driver.directory / "manual.db")
        member.wipe()
        peer_url = member.settings.peer_url
        flags = [f"--name={member.name}", f"--initial-cluster={member.name}={peer_url}"]
        flags += [f"--initial-advertise-peer-urls={peer_url}", f"--data-dir={member.data_dir}"]
        tools.etcdutl("snapshot", "restore", snapshot, *flags)
        self.load.forget_indexes()
        self.earlier_disks[member.name].clear()
        self.start(member)

    def cut_power(self, *, copy_every: int = 1) -> None:
        self.run(24, copy_every=copy_every)
        with self._leader().gateway(timeout_seconds=30) as gateway:
            assert read_served_state(gateway) == self.load.state
            for _ in range(4):
                self.load.put(gateway)
        self.cluster.kill()
        self.disks = {member.name: read_disk(member.data_dir) for member in self.cluster.members}
        shutil.copytree(self.driver.directory / "store", self.driver.directory / "recorded-store")

    def _leader(self) -> EtcdProcess:
        return eventually(lambda: [m for m in self.cluster.members if m.is_running and _is_leader(m)])[0]

    def _copy_disks(self) -> None:
        for member in self.cluster.members:
            if member.is_running:
                member.pause()
                disk = read_disk(member.data_dir)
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
    history.cut_power()


def _restored(history: History) -> None:
    history.run(100)
    history.restore_manually()
    history.run(50)
    history.take_snapshot()
    history.run(75)
    history.cut_power()


def _several_wal_files(history: History) -> None:
    history.run(100)
    history.fill_wal_file()
    history.run(20)
    history.take_snapshot()
    history.run(20)
    history.cut_power(copy_every=8)
    assert len(names_of(history.disks["m1"], ".wal")) > 1


def _leader_changes(history: History) -> None:
    history.run(75)
    history.take_snapshot()
    history.run(50)
    deposed = history.depose_leader()
    history.run(25)
    history.start(deposed)  # Its WAL now has entries that later ones replace.
    history.run(25)
    history.cut_power()


def _deposed_leader(history: History) -> None:
    history.run(75)
    history.take_snapshot()
    history.run(75)
    history.depose_leader()
    history.cut_power()


HISTORIES: dict[str, tuple[int, Callable[[History], None]]] = {
    "one-member": (1, _one_member),
    "restored": (1, _restored),
    "several-wal-files": (1, _several_wal_files),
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
        play(history)
        yield history
