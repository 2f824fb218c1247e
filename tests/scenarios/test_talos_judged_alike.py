"""One damaged Talos cluster in the eyes of `doctor`, `health` and `recover assess`: each fact is the same for all that tell it."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_dr.adapters.context import SystemClock
from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.health.control_plane import TalosObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.disk_space import find_disk_shortages
from etcd_dr.domain.nodes.talos import (
    ETCD_SPEC,
    RECOVERABLE_STATES,
    TIME_STATUS,
    VOLUME_STATUSES,
    MountUsage,
    TalosReport,
    is_time_synced,
)
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_talos
from etcd_dr.workflows.recovery.plan import AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.talos_steps import ReadOnlyTalosControlPlane
from fakes.context import fake_context
from fakes.health_report import health_report
from fakes.talos import FakeFleet, FakePorts, observer_of

ONE, TWO, THREE = (f"10.0.0.{number}:50000" for number in (1, 2, 3))


@dataclass(frozen=True)
class Looks:
    """What the three commands say of one cluster at one time."""

    doctor: TalosObservation
    health: HealthReport
    assessment: Assessment

    @classmethod
    def at(cls, fleet: FakeFleet) -> Looks:
        clock = SystemClock()
        observer = observer_of(fleet, clock=clock)
        etcd = EtcdCheckOptions(observer.observe)
        plane = ReadOnlyTalosControlPlane(fleet, call_deadline=60.0)
        ports = AssessPorts(fake_context(clock=clock), observer=observer, control_plane=plane)
        return cls(
            examine_talos(fleet, fleet.nodes(), probe=FakePorts(True), clock=clock, deadline=60.0, etcd=etcd),
            health_report(observer.observe(), cluster="prod", platform="talos"),
            assess_cluster(ports, "prod").assessment,
        )

    @property
    def findings(self) -> dict[str, str | None]:
        """The doctor's codes to act on, with the node or member of each."""
        return {finding.code: finding.member for finding in evaluate(self.doctor) if finding.severity.exit_status}

    @property
    def of_health(self) -> dict[str, str | None]:
        """The same of `health`."""
        return {finding.code: finding.member for finding in self.health.findings if finding.severity.exit_status}

    def node(self, address: str) -> TalosReport:
        return next(node for node in self.doctor.nodes if node.address == address)

    def member(self, address: str) -> MemberAssessment:
        return next(member for member in self.assessment.members if member.node == address.partition(":")[0])


def damaged() -> FakeFleet:
    """The second node has no room, a full database, and a flag left from a rescue; the third one was wiped."""
    fleet = FakeFleet.healthy(3)
    fleet[TWO].var = MountUsage("/var", 50 << 30, 1 << 20)
    fleet[ONE].alarms = fleet[TWO].alarms = (Alarm(0xA1, "NOSPACE"),)
    spec = {"name": "talos-2", "advertisedAddresses": ["10.0.0.2"], "extraArgs": {"force-new-cluster": "true"}}
    fleet[TWO].publish(ETCD_SPEC, "etcd", spec)
    fleet[THREE].lose_data()
    fleet[THREE].publish(TIME_STATUS, "node", {"synced": False, "syncDisabled": False})
    fleet[THREE].publish(VOLUME_STATUSES, "ETCD", {"type": "partition"})
    return fleet


def test_healthy_cluster() -> None:
    """None of them finds anything to do."""
    looks = Looks.at(FakeFleet.healthy(3))

    assert looks.findings == looks.of_health == {}
    assert {member.verdict for member in looks.assessment.members} == {MemberVerdict.HEALTHY}


def test_facts_of_one_damaged_cluster() -> None:
    """Whoever tells a fact tells the same; a member that is silent is named once by each, with what is known of it."""
    looks = Looks.at(damaged())
    two, three = looks.member(TWO), looks.member(THREE)
    assert two.talos is not None
    assert three.talos is not None

    facts: dict[str, tuple[object, ...]] = {
        "quorum is held": (
            looks.doctor.has_quorum,
            looks.health.quorum.verdict.has_quorum,
            looks.assessment.quorum is QuorumStatus.HELD,
        ),
        "the third member is silent": (
            not looks.node(THREE).status.is_known,
            looks.findings.get("etcd.not_joined") == THREE,
            looks.of_health.get("member.unreachable") == "talos-3",
            not three.verdict.is_reachable,
        ),
        "its data directory is empty": (
            looks.node(THREE).has_data is False,
            three.verdict is MemberVerdict.WIPED,
            not three.has_data,
        ),
        "its etcd waits for a cluster": (
            looks.node(THREE).etcd.state in RECOVERABLE_STATES,
            three.talos.etcd.state in RECOVERABLE_STATES,
        ),
        "its clock is not synced": (
            looks.findings.get("node.clock_unsynced") == THREE,
            is_time_synced(three.talos.time_status.value) is False,
        ),
        "a wipe takes two partitions of it": (
            looks.node(THREE).wipe_labels == ("EPHEMERAL", "ETCD"),
            three.talos.wipe_labels == ("EPHEMERAL", "ETCD"),
        ),
        "the second one would throw the others out": (
            looks.findings.get("etcd.forces_new_cluster") == TWO,
            looks.of_health.get("member.forces_new_cluster") == "talos-2",
            bool(two.start_obstacle),
        ),
        "it has no room": (
            looks.findings.get("node.disk") == TWO,
            bool(find_disk_shortages(two.talos, source_bytes=1 << 30, is_wiped=False)),
        ),
        "its database is full": (
            looks.findings.get("alarm.nospace") == "talos-2",
            looks.of_health.get("alarm.nospace") == "talos-2",
            two.alarms == ("NOSPACE",),
        ),
    }

    assert {fact: told for fact, told in facts.items() if not all(told)} == {}
    assert not {"member.unreachable", "member.forces_new_cluster"} & set(looks.findings)  # told with more of the node


def test_two_bootstraps_made_two_clusters() -> None:
    fleet = FakeFleet.healthy(2)
    fleet[ONE].members, fleet[TWO].members = fleet[ONE].members[:1], fleet[TWO].members[1:]

    looks = Looks.at(fleet)

    assert "etcd.views_differ" in looks.findings
    assert "there may be two clusters" in looks.assessment.split_brain_problem


def test_lost_quorum() -> None:
    """Nobody calls it held, and nobody blames the member that is left."""
    fleet = FakeFleet.healthy(3)
    fleet.lose_quorum(TWO, THREE)

    looks = Looks.at(fleet)

    assert looks.doctor.has_quorum is False
    assert looks.health.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert looks.assessment.quorum is not QuorumStatus.HELD
    assert "quorum.lost" in looks.findings.keys() & looks.of_health.keys()
    assert looks.member(ONE).verdict is MemberVerdict.ANSWERS


def test_etcd_that_runs_nowhere() -> None:
    """Members cannot say it, and `health` sends to the nodes; these do."""
    fleet = FakeFleet.healthy(3)
    for address in fleet.nodes():
        fleet[address].stop_etcd("Failed", "Failed to run pre stage: no luck")

    looks = Looks.at(fleet)

    assert "quorum.unknown" in looks.of_health
    assert "etcd-dr doctor" in looks.health.quorum.would_tell
    assert looks.doctor.has_quorum is False
    assert set(looks.findings) == {"quorum.lost", "etcd.failed"}
    assert looks.assessment.quorum is QuorumStatus.MAY_RETURN


def test_configured_thresholds_count_for_the_doctor_too() -> None:
    """A limit is one number, wherever the question is put."""
    fleet, clock = FakeFleet.healthy(3), SystemClock()
    status = fleet[TWO].status
    assert status is not None
    fleet[TWO].status = replace(status, raft_index=status.raft_index + 600)
    etcd = EtcdCheckOptions(observer_of(fleet, clock=clock).observe, Thresholds(applied_lag_warning=500))

    seen = examine_talos(fleet, fleet.nodes(), probe=FakePorts(True), clock=clock, deadline=60.0, etcd=etcd)

    assert [finding.code for finding in evaluate(seen)] == ["member.applied_lag"]
