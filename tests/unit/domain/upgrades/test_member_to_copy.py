"""The choice of the member whose data is copied for an upgrade rehearsal."""

from __future__ import annotations

import pytest

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts
from etcd_dr.domain.members.member_records import LOG, MemberRecords
from etcd_dr.domain.upgrades.rehearsal import choose_member_to_copy
from etcd_dr.errors import UsageError
from fakes.observations import healthy, member_id, with_unreachable

CLUSTER = ClusterCheck(healthy())
"""The members m1, m2 and m3. The leader is m1."""
READABLE = MemberUpgradeFacts("", records=MemberRecords())
UNREADABLE_LOG = MemberUpgradeFacts("", records=MemberRecords(read_errors={LOG: "permission denied"}))


def nodes(**facts: MemberUpgradeFacts) -> dict[int, MemberUpgradeFacts]:
    return {member_id(name): node for name, node in facts.items()}


@pytest.mark.parametrize(
    ("inspected", "requested", "expected"),
    [
        pytest.param(nodes(m1=READABLE, m2=READABLE), None, "m2", id="a follower before the leader"),
        pytest.param(nodes(m1=READABLE, m2=UNREADABLE_LOG), None, "m1", id="the leader if no follower is readable"),
        pytest.param(nodes(m1=READABLE, m2=READABLE), "m1", "m1", id="the requested member"),
    ],
)
def test_chooses_a_member_with_readable_files(
    inspected: dict[int, MemberUpgradeFacts], requested: str | None, expected: str
) -> None:
    chosen = choose_member_to_copy(CLUSTER, inspected, requested)

    assert chosen is not None
    assert chosen.label == expected


def test_chooses_no_member_if_no_files_are_readable() -> None:
    assert choose_member_to_copy(CLUSTER, nodes(m2=UNREADABLE_LOG), None) is None


def test_rejects_a_requested_member_whose_files_are_unreadable() -> None:
    with pytest.raises(UsageError) as raised:
        choose_member_to_copy(CLUSTER, nodes(m1=READABLE, m2=UNREADABLE_LOG), "m2")

    assert raised.value.subject == "m2"


def test_rejects_a_requested_member_that_is_not_responding() -> None:
    cluster = ClusterCheck(with_unreachable(healthy(), "m2"))

    with pytest.raises(UsageError) as raised:
        choose_member_to_copy(cluster, nodes(m1=READABLE, m2=READABLE), "m2")

    assert raised.value.subject == "--member m2"
