"""The doctor's look: which nodes are chosen, and how often etcd itself is asked."""

from __future__ import annotations

import pytest

from etcd_dr.config.connections import NodeSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.observation import Observation
from etcd_dr.errors import UsageError
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_hosts, select_nodes, select_unreachable_nodes
from fakes.clock import FakeClock
from fakes.observations import bent, healthy


@pytest.mark.parametrize(
    ("deadline", "severity"), [(60.0, Severity.CRITICAL), (2.0, Severity.WARNING)], ids=["time for two", "for one only"]
)
def test_etcd_is_looked_at_twice_where_that_tells_more(deadline: float, severity: Severity) -> None:
    """As `health` does, as far as the deadline of the whole look allows."""
    clock, looks = FakeClock(), list[Observation]()

    def observe() -> Observation:
        looks.append(bent(healthy(at=clock.now()), "m3", status={"revision": 990}))
        return looks[-1]

    etcd = EtcdCheckOptions(observe, pause=clock.advance)

    seen = examine_hosts([], platform="systemd", clock=clock, deadline=deadline, etcd=etcd)

    assert [(f.code, f.severity) for f in seen.health] == [("members.diverged", severity)]
    assert len(looks) == (2 if severity is Severity.CRITICAL else 1)


def test_healthy_etcd_is_looked_at_once() -> None:
    clock, pauses = FakeClock(), list[float]()
    etcd = EtcdCheckOptions(lambda: healthy(at=clock.now()), pause=pauses.append)

    seen = examine_hosts([], platform="systemd", clock=clock, deadline=60.0, etcd=etcd)

    assert (seen.health, pauses) == ((), [])


NODES = (*(NodeSection(name=f"cp{n}", address=f"10.0.0.{n}") for n in (1, 2)), NodeSection(name="cp3"))


def test_node_is_named_by_name_or_address_and_an_unknown_one_is_refused() -> None:
    assert select_nodes(NODES, ["cp3", "10.0.0.1"]) == ["cp1", "cp3"]
    with pytest.raises(UsageError) as raised:
        select_nodes(NODES, ["cp1", "cp9"])

    assert (raised.value.subject, raised.value.next_step) == (
        "cp9",
        "Specify one of the configured nodes: cp1, cp2, cp3",
    )


def test_silent_member_leads_to_its_node_by_address_or_name() -> None:
    """Where neither tells, none is chosen, and all are looked at."""
    assert select_unreachable_nodes(NODES, endpoints=["https://10.0.0.2:2379"], names=["cp3", None]) == ["cp2", "cp3"]
    assert select_unreachable_nodes(NODES, endpoints=["https://etcd.example:2379"], names=[None]) == []
