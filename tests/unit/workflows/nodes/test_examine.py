"""The nodes that `doctor` selects, and the number of times that it checks etcd."""

from __future__ import annotations

import pytest

from etcd_dr.config.connections import NodeSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.observation import Observation
from etcd_dr.errors import UsageError
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_hosts, select_nodes, select_unreachable_nodes
from fakes.clock import FakeClock
from fakes.observations import healthy, with_responses


@pytest.mark.parametrize(
    ("deadline", "check_count", "severity"), [(60.0, 2, Severity.CRITICAL), (2.0, 1, Severity.WARNING)]
)
def test_confirms_divergence_with_a_second_check_if_the_deadline_allows(
    deadline: float, check_count: int, severity: Severity
) -> None:
    clock = FakeClock()
    observations: list[Observation] = []

    def observe() -> Observation:
        observations.append(with_responses(healthy(at=clock.now()), "m3", status={"revision": 990}))
        return observations[-1]

    etcd = EtcdCheckOptions(observe, pause=clock.advance)

    result = examine_hosts([], platform="systemd", clock=clock, deadline=deadline, etcd=etcd)

    assert [(finding.code, finding.severity) for finding in result.health] == [("members.diverged", severity)]
    assert len(observations) == check_count


def test_checks_a_healthy_cluster_only_once() -> None:
    clock = FakeClock()
    pauses: list[float] = []
    etcd = EtcdCheckOptions(lambda: healthy(at=clock.now()), pause=pauses.append)

    result = examine_hosts([], platform="systemd", clock=clock, deadline=60.0, etcd=etcd)

    assert result.health == ()
    assert pauses == []


NODES = (*(NodeSection(name=f"cp{n}", address=f"10.0.0.{n}") for n in (1, 2)), NodeSection(name="cp3"))


def test_selects_nodes_by_name_or_address_and_rejects_unknown_nodes() -> None:
    assert select_nodes(NODES, ["cp3", "10.0.0.1"]) == ["cp1", "cp3"]
    with pytest.raises(UsageError) as raised:
        select_nodes(NODES, ["cp1", "cp9"])

    assert raised.value.subject == "cp9"
    assert raised.value.next_step == "Specify one of the configured nodes: cp1, cp2, cp3"


def test_matches_an_unreachable_member_to_its_node_by_address_or_name() -> None:
    """If no node matches, the result is empty and the caller inspects all nodes."""
    assert select_unreachable_nodes(NODES, endpoints=["https://10.0.0.2:2379"], names=["cp3", None]) == ["cp2", "cp3"]
    assert select_unreachable_nodes(NODES, endpoints=["https://etcd.example:2379"], names=[None]) == []
