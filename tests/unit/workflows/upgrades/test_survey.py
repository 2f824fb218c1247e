"""What nodes tell before an upgrade, and what is said of members whose node tells nothing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.health.findings.rule import ClusterRound
from etcd_dr.domain.upgrades.member_records import DATABASE, LOG, RAFT_SNAPSHOT, MemberRecords
from etcd_dr.domain.upgrades.survey import SETTINGS, SurveyedMember
from etcd_dr.errors import AccessDenied, Cancelled
from etcd_dr.ports.control_plane import TalosNode
from etcd_dr.workflows.upgrades.survey import look_at_talos, survey_members, with_unreached
from fakes.clock import FakeClock
from fakes.local_files import FakeScratch
from fakes.observations import healthy, member_id
from fakes.talos import FakeFleet
from fakes.toolset import GivenToolset

M1, M2, M3 = map(member_id, ("m1", "m2", "m3"))
CLUSTER = ClusterRound(healthy(3), snapshots=None, platform="systemd")
READ = MemberRecords(M1, unread={LOG: "it was not asked for"})


@pytest.mark.parametrize("node", ["m2", "M2", "m2.example", "root@m2.example", "m2.example:50000"])
def test_member_has_the_reason_of_its_own_node(node: str) -> None:
    """By the name of the node or its address, however that is written."""
    found = with_unreached({M1: SurveyedMember("", records=READ)}, CLUSTER, {node: "no connection"})

    assert set(found) == {M1, M2, M3}
    assert found[M1].records == READ
    assert set(found[M2].unseen) == {DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS}
    assert "no connection" in found[M2].unseen[LOG]
    assert "no connection" not in found[M3].unseen[LOG]


def test_member_of_which_nothing_was_read_cannot_be_copied() -> None:
    """Its reasons stay, those of single places too."""
    unread = dict.fromkeys((DATABASE, RAFT_SNAPSHOT, LOG), "no answer in time")
    member = SurveyedMember("", records=MemberRecords(M1, unread=unread), unseen={SETTINGS: "no"})

    found = with_unreached({M1: member}, CLUSTER, {})[M1]

    assert (found.records, found.unseen) == (None, {**unread, SETTINGS: "no"})


def _refuse(_node: TalosNode, _member_id: int | None, _left: Callable[[], float]) -> MemberRecords:
    raise AccessDenied("Read needs the role os:admin")


def _read(_node: TalosNode, member_id: int | None, _left: Callable[[], float]) -> MemberRecords:
    return MemberRecords(member_id or M2)


def test_files_of_a_talos_node_tell_whose_they_are() -> None:
    """Its address may be none that the member advertises."""
    found, failures = look_at_talos(FakeFleet(1), CLUSTER, read=_read, clock=FakeClock(), deadline=5.0)

    assert {id_: node.node for id_, node in found.items()} == {M2: "10.0.0.1:50000"}
    assert failures == {}


def test_talos_node_that_tells_nothing_has_its_reason() -> None:
    fleet = FakeFleet(2)
    fleet["10.0.0.2:50000"].is_off = True

    found, failures = look_at_talos(fleet, CLUSTER, read=_refuse, clock=FakeClock(), deadline=5.0)

    assert found == {}
    assert failures == {"10.0.0.1:50000": "Read needs the role os:admin", "10.0.0.2:50000": "connection refused"}


class _Stopped:
    """A connector that is asked once the user pressed Ctrl-C."""

    def connect(self, _endpoint: str) -> Any:
        raise Cancelled("stopped on request (SIGINT)")


def test_request_to_stop_ends_the_look_at_databases(tmp_path: Path) -> None:
    """It is no reason why a database could not be seen. What a killed check left is removed before."""
    scratch = FakeScratch(tmp_path)
    scratch.stale = ("etcd-dr-scratch-0123456789abcdef",)
    ports: Any = GivenToolset(scratch=scratch, connector=_Stopped())  # type: ignore[arg-type]  # it never connects

    with pytest.raises(Cancelled):
        survey_members(CLUSTER, {}, ports=ports)

    assert (scratch.stale, scratch.left_behind) == ((), [])
