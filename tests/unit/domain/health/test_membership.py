"""Detection of incorrect member records in a database. Every case was observed with real etcd members."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.stored_membership import RaftMembers, StoredMembers, raft_members_in_log

M1, M2, M3 = (Member(number, f"m{number}", (f"http://m{number}:2380",), ()) for number in (1, 2, 3))
LEARNER = replace(M3, is_learner=True)


def raft(*voters: int, learners: tuple[int, ...] = ()) -> RaftMembers:
    return RaftMembers(frozenset(voters), frozenset(learners))


ALL_VOTERS = (M1, M2, M3)
WITH_LEARNER = (M1, M2, LEARNER)
RAFT_WITH_LEARNER = raft(1, 2, learners=(3,))


@pytest.mark.parametrize(
    ("stored", "raft_members", "live", "expected"),
    [
        pytest.param(ALL_VOTERS, raft(1, 2, 3), ALL_VOTERS, {}, id="healthy"),
        pytest.param(WITH_LEARNER, RAFT_WITH_LEARNER, WITH_LEARNER, {}, id="with a learner"),
        pytest.param(ALL_VOTERS, None, ALL_VOTERS, {}, id="3.4 does not store raft members"),
        pytest.param([M1], raft(7, 8, 9), [M1], {}, id="restored database has the old raft members"),
        pytest.param(ALL_VOTERS, raft(1, 2, 3), [M1, M2], {}, id="member was just removed"),
        pytest.param([M1, M2], raft(1, 2), ALL_VOTERS, {}, id="member was just added"),
        pytest.param([M2, M3], None, [M1], {}, id="list without the local member is ignored"),
        pytest.param(ALL_VOTERS, None, [M1], {"m2": "removed", "m3": "removed"}, id="restored by etcdctl 3.4"),
        pytest.param(ALL_VOTERS, raft(2, 3), [M1, M2], {"m3": "removed"}, id="3.5 snapshot restored by etcdctl 3.4"),
        pytest.param(
            [M1, M3],
            raft(1),
            [M1, M3],
            {"m3": "removed"},
            id="force-new-cluster before 3.5.22, then upgraded to 3.6",
        ),
        pytest.param(
            ALL_VOTERS, RAFT_WITH_LEARNER, ALL_VOTERS, {"m3": "learner"}, id="address of a learner was changed"
        ),
        pytest.param(
            WITH_LEARNER,
            RAFT_WITH_LEARNER,
            ALL_VOTERS,
            {"m3": "learner"},
            id="address of a learner was changed on 3.5.16",
        ),
        pytest.param(
            WITH_LEARNER,
            RAFT_WITH_LEARNER,
            [LEARNER, *ALL_VOTERS],
            {},
            id="learner was just promoted",
        ),
        pytest.param(WITH_LEARNER, raft(1, 2, 3), ALL_VOTERS, {"m3": "voter"}, id="promoted on 3.5.1 to 3.5.19"),
    ],
)
def test_reports_only_records_that_contradict_the_cluster(
    stored: list[Member], raft_members: RaftMembers | None, live: list[Member], expected: dict[str, str]
) -> None:
    misrecorded = StoredMembers.of(stored, raft_members, own_id=1).misrecorded(live)

    assert {member.name: member.actual_role for member in misrecorded} == expected


STARTED = (
    '{"msg":"1 switched to configuration voters=(7 8)"}',
    '{"msg":"1 switched to configuration voters=(1)"}',
    '{"msg":"1 switched to configuration voters=(1 2) learners=(3)"}',
)


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        ((*STARTED, '{"msg":"1 is starting a new election at term 4"}'), raft(1, 2, learners=(3,))),
        (STARTED, None),
        ((*STARTED, "ready to serve client requests", STARTED[1]), None),
        (("2 switched to configuration voters=(2)", "2 became leader at term 2"), None),
    ],
    ids=["replay complete", "stopped during replay", "restarting", "log of another member"],
)
def test_reads_raft_members_from_the_log_after_replay_completes(
    log: tuple[str, ...], expected: RaftMembers | None
) -> None:
    """The log is the only source on etcd 3.4, and for a database that 3.4 restored."""
    assert raft_members_in_log(log, own_id=1) == expected


def test_corrects_stored_members_from_the_raft_configuration() -> None:
    """A recovery plan uses this list if no member is running."""
    assert StoredMembers.of(WITH_LEARNER, raft(1, 3), own_id=1).corrected == (M1, M3)


@pytest.mark.parametrize(
    ("version", "phrases"),
    [
        ("3.5.16", ("3.5.26", "etcd-dr snapshot save", "runbooks/members")),
        (
            "3.6.8",
            (
                "Do not remove these members yet",
                "--snapshot-count=1",
                "Wait until every member has written",
                "etcdctl member remove",
            ),
        ),
        ("3.7.4", ("If the cluster has quorum", "member remove", "upgrade rollback-plan --to 3.6")),
    ],
)
def test_hint_for_removed_members_lists_steps_in_a_safe_order(version: str, phrases: tuple[str, ...]) -> None:
    """On 3.6, `member remove` crashes every member that has no raft snapshot with these members.

    On 3.7, it is the fix.
    """
    removed = StoredMembers.of([M1, M2], None, own_id=1).misrecorded([M1])
    [advice] = membership_advice(removed, owner="m1", version=EtcdVersion.parse(version))

    positions = [advice.next_step.find(phrase) for phrase in phrases]
    assert "m2" in advice.summary
    assert positions == sorted(positions)
    assert -1 not in positions


@pytest.mark.parametrize(
    ("version", "is_informational"), [("3.4.23", True), ("3.5.16", False), ("3.6.1", False), (None, False)]
)
def test_removed_members_are_informational_on_etcd_3_4(version: str | None, *, is_informational: bool) -> None:
    """Every restore by etcdctl 3.4 leaves such records, and a later upgrade clears them."""
    removed = StoredMembers.of([M1, M2], None, own_id=1).misrecorded([M1])

    [advice] = membership_advice(removed, owner="m1", version=EtcdVersion.parse(version) if version else None)

    assert advice.is_informational is is_informational
