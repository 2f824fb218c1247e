"""The comparison of the survivors' database files. The robustness test covers the WALs of real members."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.inspection.record_differences import RecordDifference, RecordEvidence, judge_differences
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer
from fakes.control_plane import FakeData
from fakes.etcd_database import EtcdDatabase
from fakes.local_files import FakeScratch

KEY = b"/shop/limit"


def database(*, value: bytes = b"amount=1000", later_writes: int = 5) -> EtcdDatabase:
    result = EtcdDatabase.with_keys(20)
    result.put(KEY, value)
    for number in range(later_writes):
        result.put(b"/later/%d" % number, b"value")
    return result


@pytest.fixture
def planning(planning: PlanningHarness, tmp_path: Path) -> PlanningHarness:
    """Seven members with real database files. The nodes have no WAL to read."""
    planning.set_member_count(7)
    planning.scratch = FakeScratch(tmp_path)
    planning.cluster.hash_of = planning._true_hash
    for node in planning.plane.nodes:
        node.member_files = lambda deadline: SimpleNamespace(logs=())
    planning.compare_members = MemberComparer(
        planning.context,
        planning.scratch,
        planning.limits,
        planning.connector,
        planning.plane.nodes,
        planning.archive,
        lambda: planning.decoder,
    ).compare
    return planning


def leave_survivors(planning: PlanningHarness, *databases: EtcdDatabase) -> None:
    """Stop cp1 and the following members with these databases, and wipe the others."""
    planning.wipe(*(member.name for member in planning.cluster.members))
    for member, content in zip(planning.cluster.members, databases, strict=False):
        planning.node(member.name).data = FakeData(
            content.to_bytes(), CLUSTER_ID, member.id, content.revision, applied_index=content.applied_index
        )


def save_real_snapshot(planning: PlanningHarness) -> None:
    planning.set_database(database(later_writes=1))
    planning.take_snapshot()
    for node in planning.plane.nodes:
        node.read_records = lambda revisions, deadline: {}  # The fake's samples are not those of the real files.


def test_survivors_with_the_same_records_agree_despite_a_lag_and_a_compaction(planning: PlanningHarness) -> None:
    compacted = database()
    compacted.put(KEY, b"amount=2000")
    compacted.compact(compacted.revision)
    leave_survivors(planning, database(later_writes=2), compacted)

    result = planning.assess()

    assert result.assessment.uncompared_members == ("cp1", "cp2")
    assert result.recommended.target == "cp2"
    assert result.recommended.warnings == ()


def test_a_snapshot_shows_which_survivor_is_damaged(planning: PlanningHarness) -> None:
    save_real_snapshot(planning)
    leave_survivors(planning, database(value=b"amount=9000"), database())

    result = planning.assess()

    assert result.member("cp1").verdict is MemberVerdict.DAMAGED
    assert "/shop/limit (revision 22)" in result.member("cp1").evidence[-1]
    assert (result.recommended.method, result.recommended.target) == (RecoveryMethod.REBUILD, "cp2")
    assert planning.scratch.leftover_files == []


def test_a_snapshot_that_no_second_member_confirmed_decides_nothing(planning: PlanningHarness) -> None:
    planning.refuse_connections(*(member.name for member in planning.cluster.members[1:]))
    save_real_snapshot(planning)
    leave_survivors(planning, database(value=b"amount=9000"), database())

    assert planning.assess().recommended is None


def test_a_majority_of_the_survivors_decides(planning: PlanningHarness) -> None:
    leave_survivors(planning, database(value=b"amount=9000"), database(), database())

    assert planning.assess().recommended.target == "cp2"


def test_shows_the_keys_and_offers_the_survivors_first_if_nothing_decides(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=10)
    leave_survivors(planning, database(value=b"amount=9000"), database())

    result = planning.assess()

    error = result.expect_planning_error()
    assert "These keys differ: /shop/limit (revision 22)." in error.next_step
    assert "amount" not in error.next_step
    for name in ("cp1", "cp2"):
        assert f"etcd-dr recover run --method rebuild --member {name}" in hint_commands(error.next_step)
        assert result.with_options(PlanOptions(RecoveryMethod.REBUILD, name)).plan.source.name == name
    assert result.possible_methods == [RecoveryMethod.REBUILD, RecoveryMethod.RESTORE]


def test_the_user_chooses_if_only_the_damaged_survivor_has_the_newest_writes(planning: PlanningHarness) -> None:
    save_real_snapshot(planning)
    leave_survivors(planning, database(value=b"amount=9000", later_writes=9), database())

    result = planning.assess()

    assert result.recommended is None
    assert "the data on cp1 is damaged, but has writes that are missing on cp2" in result.assessment.data_conflict


def test_a_missing_record_is_a_difference(planning: PlanningHarness) -> None:
    incomplete = database()
    incomplete.records = [record for record in incomplete.records if record.key != KEY]
    save_real_snapshot(planning)
    leave_survivors(planning, incomplete, database())

    assert planning.assess().recommended.target == "cp2"


def test_a_survivor_with_a_damaged_page_is_not_used(planning: PlanningHarness) -> None:
    leave_survivors(planning, database(), database())
    node = planning.node("cp1")
    node.data = replace(node.data, database=node.data.database[:8192].ljust(len(node.data.database), b"\0"))

    assert planning.assess().recommended.target == "cp2"


def test_warns_if_a_survivor_cannot_be_copied(planning: PlanningHarness) -> None:
    leave_survivors(planning, database(), database())
    planning.node("cp2").drop_connection("read_database")

    [warning] = planning.assess().recommended.warnings

    assert warning.startswith("cannot compare the data on cp2")


def test_a_quorum_without_an_agreeing_majority_is_stopped_before_it_is_rebuilt(planning: PlanningHarness) -> None:
    save_real_snapshot(planning)
    planning.set_database(database())
    planning.wipe("cp5", "cp6", "cp7")
    for name in ("cp3", "cp4"):
        planning.member(name).database = database(value=b"amount=9000").to_bytes()
        planning.member(name).diverge()

    result = planning.assess()

    assert result.recommended is None
    assert result.commands[0] == "etcd-dr recover plan --method rebuild --member cp1"
    kinds = [type(step) for step in result.with_options(PlanOptions(RecoveryMethod.REBUILD, "cp1")).plan.steps]
    assert kinds.index(steps.StopEtcd) < kinds.index(steps.FetchSurvivor)


def record(value: bytes, version: int = 1) -> bytes:
    return KeyVersion(KEY, 2, value, 2, version).to_record()


POSITION = (2).to_bytes(8) + b"_" + bytes(8)


@pytest.mark.parametrize(
    ("first", "in_change_log", "in_wal", "damaged"),
    [
        pytest.param(record(b"wrong"), record(b"right"), [], ["cp1"], id="change log"),
        pytest.param(record(b"wrong"), None, [b"right"], ["cp1"], id="WAL"),
        pytest.param(record(b"wrong"), None, [b"right", b"wrong"], [], id="both values were written"),
        pytest.param(record(b"right", version=3), None, [b"right"], [], id="only the metadata differs"),
        pytest.param(record(b"wrong"), record(b"wrong"), [b"right"], [], id="the sources disagree"),
        pytest.param(record(b"wrong"), record(b"other history"), [b"right"], ["cp1"], id="unrelated source"),
    ],
)
def test_evidence_for_a_record(
    planning: PlanningHarness, first: bytes, in_change_log: bytes | None, in_wal: list[bytes], damaged: list[str]
) -> None:
    members = planning.observe().assessment.members[:2]
    difference = RecordDifference(POSITION, {"cp1": first, "cp2": record(b"right")})
    stored = {"the change log": {POSITION: in_change_log}} if in_change_log else {}

    result = judge_differences(members, [difference], RecordEvidence(stored, [(KEY, hash(value)) for value in in_wal]))

    assert list(result.damaged) == damaged
    assert bool(result.conflict) == (not damaged)
