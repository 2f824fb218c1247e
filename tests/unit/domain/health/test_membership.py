"""Whom a database's own member list is wrong about; every situation was seen with real members."""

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


ALL, LEARNING = (M1, M2, M3), (M1, M2, LEARNER)
THIRD_LEARNS = raft(1, 2, learners=(3,))


@pytest.mark.parametrize(
    ("stored", "counted", "live", "found"),
    [
        pytest.param(ALL, raft(1, 2, 3), ALL, {}, id="healthy"),
        pytest.param(LEARNING, THIRD_LEARNS, LEARNING, {}, id="with a learner"),
        pytest.param(ALL, None, ALL, {}, id="healthy on 3.4, where raft is not in it"),
        pytest.param([M1], raft(7, 8, 9), [M1], {}, id="restored: raft's members are those of before"),
        pytest.param(ALL, raft(1, 2, 3), [M1, M2], {}, id="removed a moment ago: the file is older than the list"),
        pytest.param([M1, M2], raft(1, 2), ALL, {}, id="added a moment ago: the list is newer than the file"),
        pytest.param([M2, M3], None, [M1], {}, id="a list without its own member is none"),
        pytest.param(ALL, None, [M1], {"m2": "removed", "m3": "removed"}, id="restored by etcdctl 3.4"),
        pytest.param(ALL, raft(2, 3), [M1, M2], {"m3": "removed"}, id="restored by etcdctl 3.4 from a file of 3.5"),
        pytest.param(
            [M1, M3],
            raft(1),
            [M1, M3],
            {"m3": "removed"},
            id="forced to be alone before 3.5.22; 3.6 lists what is left",
        ),
        pytest.param(ALL, THIRD_LEARNS, ALL, {"m3": "learner"}, id="its address was changed while it was a learner"),
        pytest.param(
            LEARNING, THIRD_LEARNS, ALL, {"m3": "learner"}, id="the same on 3.5.16, where only the live list is wrong"
        ),
        pytest.param(
            LEARNING,
            THIRD_LEARNS,
            [LEARNER, *ALL],
            {},
            id="promoted a moment ago: the list from before has it as a learner",
        ),
        pytest.param(LEARNING, raft(1, 2, 3), ALL, {"m3": "voter"}, id="promoted on 3.5.1 to 3.5.19"),
    ],
)
def test_only_what_contradicts_the_cluster_is_found(
    stored: list[Member], counted: RaftMembers | None, live: list[Member], found: dict[str, str]
) -> None:
    wrong = StoredMembers.of(stored, counted, own_id=1).misrecorded(live)

    assert {each.name: each.actual_role for each in wrong} == found


STARTED = (
    '{"msg":"1 switched to configuration voters=(7 8)"}',
    '{"msg":"1 switched to configuration voters=(1)"}',
    '{"msg":"1 switched to configuration voters=(1 2) learners=(3)"}',
)


@pytest.mark.parametrize(
    ("log", "found"),
    [
        ((*STARTED, '{"msg":"1 is starting a new election at term 4"}'), raft(1, 2, learners=(3,))),
        (STARTED, None),
        ((*STARTED, "ready to serve client requests", STARTED[1]), None),
        (("2 switched to configuration voters=(2)", "2 became leader at term 2"), None),
    ],
    ids=["settled", "ended on the way", "starts again", "of another member"],
)
def test_log_tells_whom_raft_counts_once_it_has_gone_through_all_changes(
    log: tuple[str, ...], found: RaftMembers | None
) -> None:
    """etcd 3.4 has it nowhere else, and neither has a database that it restored."""
    assert raft_members_in_log(log, own_id=1) == found


def test_database_alone_tells_the_members_as_raft_counts_them() -> None:
    """What a plan without any live member begins with."""
    assert StoredMembers.of(LEARNING, raft(1, 3), own_id=1).corrected == (M1, M3)


@pytest.mark.parametrize(
    ("version", "in_order"),
    [
        ("3.5.16", ("3.5.26", "while all members run 3.5", "member remove")),
        (
            "3.6.8",
            (
                "Do not remove these members yet",
                "--snapshot-count=1",
                "Wait until every member has written",
                "etcdctl member remove",
            ),
        ),
        ("3.7.4", ("If the cluster has quorum", "member remove", "upgrade back --to 3.6")),
    ],
)
def test_advice_on_removed_members_never_costs_a_member(version: str, in_order: tuple[str, ...]) -> None:
    """`member remove` ends each member of 3.6 that has not written them into a raft snapshot, and cures 3.7."""
    found = StoredMembers.of([M1, M2], None, own_id=1).misrecorded([M1])
    [advice] = membership_advice(found, owner="m1", version=EtcdVersion.parse(version))

    places = [advice.next_step.find(words) for words in in_order]
    assert "m2" in advice.summary
    assert places == sorted(places)
    assert -1 not in places


@pytest.mark.parametrize(("version", "is_note"), [("3.4.23", True), ("3.5.16", False), ("3.6.1", False), (None, False)])
def test_removed_members_are_no_warning_while_the_upgrade_that_clears_them_is_ahead(
    version: str | None, *, is_note: bool
) -> None:
    """Each restore by etcdctl 3.4 leaves some, and every snapshot after it would warn."""
    gone = StoredMembers.of([M1, M2], None, own_id=1).misrecorded([M1])

    [advice] = membership_advice(gone, owner="m1", version=EtcdVersion.parse(version) if version else None)

    assert advice.is_informational is is_note
