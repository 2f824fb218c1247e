"""The command is killed after an entry of its journal; somebody else resumes or aborts with the store alone.

CI kills it once for each, `make test-all` after every entry. Over fakes: tests/scenarios/test_recovery_killed.py.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from builders.recovery import entry_count
from etcd_dr import boltdb
from etcd_dr.domain.recovery.journal import RecoveryState, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.workflows.journal.lock import read_lock
from real.peers.local_cluster import LocalCluster
from real.recovery_parts import DYING
from real.recovery_rig import RecoveryRig
from rows import bend

EVERY = pytest.param(True, id="every", marks=[pytest.mark.matrix, pytest.mark.timeout(3600)])


class Disaster(RecoveryRig):
    """As often as a test wants it: m1 runs without a quorum and m2 is down, both with their data; m3 has none."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        super().__init__(cluster, directory)
        bend(self, "fill 30; take_snapshot; stop m1 m2 m3")
        self._places = {"m1": self.data_dir("m1"), "m2": self.data_dir("m2"), "store": directory / "store"}
        for name, place in self._places.items():
            shutil.copytree(place, directory / "kept" / name)

    def strike(self) -> Plan:
        self.end_all()
        for member in self.cluster.members:
            for left in (member.data_dir, *self.aside(member.name), self._places["store"]):
                shutil.rmtree(left, ignore_errors=True)
        for name, place in self._places.items():
            shutil.copytree(self.directory / "kept" / name, place)
        self.cluster.member("m1").start()
        plan = self.restore_plan()
        (self.directory / "plan.json").write_text(json.dumps(plan_document(plan)))
        return plan

    def is_killed(self, number: int, *words: str) -> bool:
        """Run the command until this entry, or to its end, and be another machine then."""
        command = [sys.executable, "-c", DYING, str(number), "recover", *words, "--yes"]
        done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=240, check=False)
        assert done.returncode in (0, -signal.SIGKILL), done.stderr
        self.forget_state()
        return done.returncode != 0

    def killed_plans(self, *, every: bool, last: int = 0) -> Iterator[Plan]:
        """Yield a plan whose run was killed: while its members start, or after each entry up to the `last` one."""
        plan = self.strike()
        starting = 2 * [step.kind for step in plan.steps].index("start-etcd") + 3
        for turn, number in enumerate(range(1, entry_count(plan) + last + 1) if every else [starting]):
            plan = self.strike() if turn else plan
            assert self.is_killed(number, "run", "--plan", "plan.json"), number
            yield plan

    def go_on(self, verb: str, plan: Plan, *words: str) -> None:
        done = self.cli("recover", verb, plan.recovery_id, "--take-over", *words)
        assert done.status == 0, done.err
        assert read_lock(self.snapshots.archive) is None
        self.forget_state()

    def abort_and_compare(self, plan: Plan) -> None:
        """Data is back to the last bit; m1 writes to its WAL while it runs, so of that only the keys are compared."""
        self.go_on("abort", plan, "--yes")
        kept = self.directory / "kept"
        assert self.progress(plan).state is RecoveryState.ABORTED
        assert fingerprint(self.data_dir("m2")) == fingerprint(kept / "m2")
        assert len({boltdb.hash_kv(each / "member/snap/db") for each in (self.data_dir("m1"), kept / "m1")}) == 1
        assert not self.data_dir("m3").exists()
        assert [name for name in ("m1", "m2", "m3") if self.is_running(name)] == ["m1"]
        assert all("abandoned" in path.name for path in self.aside("m1"))


def fingerprint(directory: Path) -> dict[Path, bytes]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path.relative_to(directory): hashlib.sha256(path.read_bytes()).digest() for path in files}


@pytest.fixture
def disaster(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[Disaster]:
    with Disaster(fresh_cluster(), tmp_path) as made:
        yield made


@pytest.mark.parametrize("every", [pytest.param(False, id="once"), EVERY])
def test_killed_recovery_is_resumed(disaster: Disaster, every: bool) -> None:
    for plan in disaster.killed_plans(every=every):
        disaster.go_on("resume", plan)

        assert disaster.is_as_planned(plan)
        assert disaster.progress(plan).done == {step.id for step in plan.steps}
        assert (disaster.lost_keys(), len(disaster.aside("m1")), len(disaster.aside("m2"))) == (0, 1, 1)


@pytest.mark.parametrize("every", [pytest.param(False, id="once"), EVERY])
def test_killed_recovery_is_aborted(disaster: Disaster, every: bool) -> None:
    for plan in disaster.killed_plans(every=every, last=-1):  # what is finished is not taken back
        disaster.abort_and_compare(plan)


@pytest.mark.matrix
@pytest.mark.timeout(3600)
def test_killed_abort_is_finished_by_the_next_one(disaster: Disaster) -> None:
    begun = entry_count(disaster.strike()) * 3 // 4
    for number in range(begun, 2 * begun):
        plan = disaster.strike()
        assert disaster.is_killed(begun, "run", "--plan", "plan.json")
        if not disaster.is_killed(number, "abort", plan.recovery_id, "--take-over"):
            break
        disaster.abort_and_compare(plan)
