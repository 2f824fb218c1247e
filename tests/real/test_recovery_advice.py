"""Where the advice ends on real members, and whether it lost what it said: keys are counted before and after.

A row has the size of a cluster, orders for `Disasters` (see `rows.bend`), and the ways that are then carried out, one
after the other. The situations are those of tests/scenarios/test_recovery_advice.py.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.errors import HandsNeeded, NothingPossible
from etcd_dr.hints import hint
from real.full_database import has_room
from real.member_log import change_member, wait_until_ended
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovery_rig import RecoveryRig
from rows import bend, rows

FreshCluster = Callable[..., LocalCluster]


class Disasters(RecoveryRig):
    def follow_advice(self) -> str:
        """Carry a plan out and return its way. Each key is one revision, so the lost keys are the true loss."""
        plan = self.advised_plan()
        assert self.run(plan).state is RecoveryState.FINISHED
        self.statements.clear()
        promised, lost = plan.chosen.loss, self.lost_keys()
        if plan.method is RecoveryMethod.REPAIR or promised.label.startswith(
            ("none", "possibly the most recent writes", "any data that exists only on", "only the conflicting data")
        ):
            assert (lost, promised.revisions or 0) == (0, 0)
        else:
            lower_bound = re.search(r"at least (\d+) revision", promised.text)
            assert 0 < (int(lower_bound[1]) if lower_bound else 1) <= lost, promised.text
            assert promised.revisions is None or promised.revisions >= lost, promised.text
        return (
            f"{plan.method} {plan.chosen.target}"
            if plan.method in (RecoveryMethod.REPLACE, RecoveryMethod.REBUILD)
            else plan.method
        )

    def is_advised(self, way: str) -> None:
        assert self.advised_plan().method == way

    def is_refused(self, because: str | None = None) -> str:
        with pytest.raises(NothingPossible) as raised:
            self.advised_plan()
        text = hint(raised.value.message, raised.value.next_step)
        assert because is None or because in text
        return text

    def ask(self, way: str, member: str) -> None:
        self.options = PlanOptions(method=RecoveryMethod(way), member=member)

    def start(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).start()

    def wait_for(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).wait_until_healthy()

    def start_alone(self, name: str) -> None:
        """Start a member on an empty disk, where it makes its files and waits for the others."""
        self.start(name)
        self.cluster.member(name).wait_until((self.data_dir(name) / "member" / "wal").is_dir, deadline_seconds=30)

    def add(self, name: str, *, votes: bool = True) -> None:
        learner = self.cluster.add_learner(name)
        if votes:
            change_member(self.cluster, "promote", learner)
        self.cluster.write_node_files(self.directory / "nodes")

    def remove(self, name: str) -> None:
        change_member(self.cluster, "remove", self.cluster.member(name))
        wait_until_ended(self.cluster.member(name))

    def rename(self, name: str, to: str) -> None:
        member = self.cluster.member(name)
        member.stop()
        member.settings = replace(member.settings, name=to)
        member.start()
        member.wait_until_healthy()

    def replace_machine(self, name: str, by: str) -> None:
        """Configure a node with another name and peer address in the place of one that is said to be lost."""
        dead, [port], nodes = self.cluster.member(name).settings, free_ports(1), self.directory / "nodes"
        (nodes / name).rename(nodes / by)
        self.change_command(by, lambda words: [word.replace(f":{dead.peer_port}", f":{port}") for word in words])
        self.change_command(by, lambda words: [word.replace(f"--name={name}", f"--name={by}") for word in words])
        self.statements[name] = UserDeclaration.LOST

    def delete(self, pattern: str, *names: str) -> None:
        """Delete files; a running etcd whose directories are gone as well ends within 30 s."""
        for path in [path for name in names for path in self.data_dir(name).glob(pattern) if path.is_file()]:
            path.unlink()

    def hang(self, name: str) -> None:
        pid = self.cluster.member(name).pid
        assert pid is not None
        os.kill(pid, signal.SIGSTOP)

    def defragment(self, name: str) -> None:
        """Bring all of its log into the database."""
        with self.cluster.member(name).gateway() as gateway:
            gateway.call("/v3/maintenance/defragment", {})

    def spoil_log(self, name: str) -> None:
        wal = max(self.data_dir(name).glob("member/wal/*.wal"))
        wal.write_bytes(wal.read_bytes().replace(b"value-15", b"spoiled!"))
        self.start(name)
        wait_until_ended(self.cluster.member(name))

    def lose_newest_log(self, name: str) -> None:
        """etcd would start, and ignore every write until its log is as long as it was."""
        [wal], long_before = self.data_dir(name).glob("member/wal/*.wal"), self._database(name).stat().st_mtime - 60
        os.truncate(wal, 64_000_001)  # longer than etcd allocates: full, so that another one was begun
        os.utime(wal, (long_before, long_before))

    def spoil_database(self, name: str) -> None:
        with self._database(name).open("r+b") as database:
            database.write(b"\xff" * 16384)

    def change_a_value(self, name: str) -> None:
        """etcd notices nothing. It waits as long as it can for a leader, since one that leads cannot be replaced."""
        member, path = self.cluster.member(name), self._database(name)
        path.write_bytes(path.read_bytes().replace(b"value-7", b"VALUE-7"))
        member.settings = replace(member.settings, flags=(*member.settings.flags, "--election-timeout=50000"))
        member.start()
        self.cluster.wait_until_healthy()

    def move_data_and_put_it_back_as_told(self) -> None:
        for member in self.cluster.members:
            (member.data_dir / "member").rename(member.data_dir / "before")
        told = self.is_refused("move the data back")
        for member in self.cluster.members:
            command = f"mv -- {member.data_dir}/before {member.data_dir}/member"
            assert command in told
            subprocess.run(command.split(), check=True)

    def _database(self, name: str) -> Path:
        return self.data_dir(name) / "member" / "snap" / "db"


ALL = "m1 m2 m3"
MORE_THAN_SAVED = "fill 10; take_snapshot; fill 30"
ONE_BEGAN = f"fill 40; take_snapshot; fill 5; wipe {ALL}; start_alone m1; is_advised restore"
ALL_BEGAN = f"start m2 m3; wait_for {ALL}; is_refused 'bootstrapped again'"

DISASTERS = {
    "kubeadm's first node began anew with its old ids": (
        1,
        "add m2; add m3; fill 40; stop m2 m3; wipe m1; start m1; wait_for m1; is_refused; ask rebuild m2",
        "rebuild m2",
    ),
    "empty disks: alone and waiting, serving, and stopped": (3, f"{ONE_BEGAN}; {ALL_BEGAN}; stop {ALL}", "restore"),
    "all serve from deleted files": (3, f"fill 40; delete **/* {ALL}", "replace"),
    "a new machine in the place of a dead one": (3, "fill 40; wipe m3; replace_machine m3 m4", "replace m4"),
    "data was moved": (1, f"{MORE_THAN_SAVED}; stop m1; move_data_and_put_it_back_as_told", "start"),
}
IN_EVERY_VERSION = {
    "the last copy is a deleted file": (3, "fill 40; wipe m1 m2; delete **/* m3", "rebuild m3"),
    "the database was deleted and the log is whole": (
        1,
        f"{MORE_THAN_SAVED}; stop m1; delete member/snap/db m1",
        "start",
    ),
}
RARER = {
    "all lost their logs": (3, f"fill 40; delete member/wal/* {ALL}", "replace"),
    "all lost their databases": (3, f"fill 40; delete member/snap/* {ALL}", "replace"),
    "the last copy has kept its log": (3, "fill 40; wipe m1 m2; delete member/snap/* m3", "rebuild m3"),
    "the last copy hangs": (3, f"{MORE_THAN_SAVED}; defragment m3; wipe m1 m2; delete **/* m3; hang m3", "rebuild m3"),
    "the newest file of the log is gone": (1, "fill 30; stop m1; lose_newest_log m1", "rebuild m1"),
    "one lags and one forgot its data": (
        3,
        "fill 10; stop m1; fill 40; stop m2 m3; wipe m3; start_alone m3",
        "start, replace m3",
    ),
    "two have one name": (3, "fill 40; rename m2 m1; wipe m3", "replace m3"),
    "a corrupt disk": (3, "fill 20; stop m3; spoil_database m3; wait_for m1", "replace m3"),
    "one value differs": (3, "fill 20; stop m3; wait_for m1 m2; change_a_value m3", "replace m3"),
    "a learner lost its disk": (3, "fill 20; add m4 votes=False; wipe m4", "replace m4"),
    "the snapshot has more than the survivor": (
        3,
        "fill 10; stop m3; fill 30; take_snapshot; fill 5; wipe m1 m2",
        "restore",
    ),
    "two of five are wiped": (5, "fill 40; wipe m4 m5; wait_for m1", "replace m4, replace m5"),
    "two of five are left": (5, f"{MORE_THAN_SAVED}; wipe {ALL}", "rebuild"),
}
RARER_IN_EVERY_VERSION = {
    "the log is damaged": (1, f"{MORE_THAN_SAVED}; stop m1; spoil_log m1", "rebuild m1"),
    "a removed member has the last data": (3, f"{MORE_THAN_SAVED}; remove m3; wipe m1 m2", "rebuild m3"),
    "all are stopped": (3, f"fill 20; stop {ALL}", "start"),
    "the survivor is stopped": (3, "fill 20; stop m3; wipe m1 m2", "rebuild m3"),
}


def marked(table: dict[str, tuple[int, str, str]], *marks: pytest.MarkDecorator) -> dict[str, object]:
    return {name: pytest.param(*row, marks=marks) for name, row in table.items()}


def come_back(cluster: LocalCluster, directory: Path, orders: str, ways: str) -> None:
    with Disasters(cluster, directory) as rig:
        bend(rig, orders)

        for way in ways.split(", "):
            assert rig.follow_advice().startswith(way)

        assert not rig.settled().alarms


@rows("size, orders, ways", DISASTERS | marked(RARER, pytest.mark.matrix))
def test_cluster_comes_back(fresh_cluster: FreshCluster, tmp_path: Path, size: int, orders: str, ways: str) -> None:
    come_back(fresh_cluster(size=size), tmp_path, orders, ways)


@pytest.mark.every_etcd
@rows("size, orders, ways", IN_EVERY_VERSION | marked(RARER_IN_EVERY_VERSION, pytest.mark.matrix))
def test_every_etcd_comes_back(fresh_cluster: FreshCluster, tmp_path: Path, size: int, orders: str, ways: str) -> None:
    come_back(fresh_cluster(size=size), tmp_path, orders, ways)


def test_rebuilds_from_the_survivor_after_an_emptied_majority_loses_quorum(fresh_cluster, tmp_path) -> None:
    with Disasters(fresh_cluster(size=3), tmp_path) as rig:
        rig.fill(10)
        rig.take_snapshot()
        rig.fill(30)
        rig.stop("m3")
        rig.wipe("m1", "m2")
        rig.start("m1", "m2")
        rig.fill(3)
        rig.stop("m1")
        rig.is_refused("--method rebuild --member m3")
        rig.ask("rebuild", "m3")

        outcome = rig.run(rig.advised_plan())

        assert outcome.state is RecoveryState.FINISHED
        assert rig.lost_keys() == 3  # only the writes to the emptied cluster


def test_forced_new_cluster_is_never_started(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """The run waits for a person to take the flag out; then the member comes back, and nobody was thrown out."""
    with Disasters(fresh_cluster(), tmp_path) as rig:
        process = bend(rig, "fill 20; stop m3; fill 20").cluster.member("m1").pid
        rig.change_command("m3", lambda words: [*words, "--force-new-cluster"])
        plan = rig.advised_plan()

        with pytest.raises(HandsNeeded, match="Remove --force-new-cluster from"):
            rig.run(plan)
        rig.change_command("m3", lambda words: words[:-1])

        assert (plan.method, rig.resume(plan).state) == (RecoveryMethod.REPAIR, RecoveryState.FINISHED)
        assert (rig.lost_keys(), rig.is_running("m3"), rig.cluster.member("m1").pid) == (0, True, process)


@pytest.mark.matrix
def test_nospace_is_repaired_without_losing_a_key(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """One key written over and over fills the quota with its history; compacting gives the room back."""
    with Disasters(fresh_cluster(quota_bytes=16 << 20), tmp_path) as rig, rig.cluster.gateway() as gateway:
        rig.fill(20)
        while has_room(gateway, b"/registry/large", b"x" * 500_000):
            pass

        assert rig.follow_advice() == RecoveryMethod.REPAIR
        assert not rig.settled().alarms
        assert rig.fill(1) > 0


@pytest.mark.matrix
@pytest.mark.parametrize("way", ["replace", "rebuild"])
def test_snapshot_restored_on_one_node_only(fresh_cluster: FreshCluster, tmp_path: Path, way: str) -> None:
    """m1 serves what is old, m2 and m3 stand still with more: nothing is recommended, and each way tells its loss."""
    with Disasters(fresh_cluster(), tmp_path) as rig:
        tools, url = StockTools(rig.cluster.binaries), rig.cluster.member("m1").settings.peer_url
        saved = tools.save_snapshot(bend(rig, "fill 10").cluster, tmp_path / "saved.db")
        bend(rig, "fill 30; stop m2 m3; wipe m1")
        alone = "--name=m1", f"--initial-cluster=m1={url}", f"--initial-advertise-peer-urls={url}"
        tools.etcdutl("snapshot", "restore", saved, f"--data-dir={rig.data_dir('m1')}", *alone)

        bend(rig, f"start m1; fill 5; is_refused; ask {way} m2")

        assert rig.follow_advice() == f"{way} m2"
        assert rig.lost_keys() == (30 if way == "replace" else 5)
