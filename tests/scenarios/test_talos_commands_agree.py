"""`doctor`, `status health` and `recover assess` agree about the state of a Talos cluster."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_dr.adapters.context import SystemClock
from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.talos.disk_space import find_disk_shortages
from etcd_dr.domain.talos.node_state import (
    ETCD_SPEC,
    RECOVERABLE_STATES,
    TIME_STATUS,
    VOLUME_STATUSES,
    MountUsage,
    TalosReport,
    is_time_synced,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.talos.reports import talos_report
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts, assess_cluster
from etcd_dr.workflows.talos.assess import TalosEvidenceReader
from etcd_dr.workflows.talos.examine import examine_talos
from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane
from fakes.context import fake_context
from fakes.health_report import health_report
from fakes.talos import FakeFleet, FakePorts, make_talos_observer

NODE_1, NODE_2, NODE_3 = (f"10.0.0.{number}:50000" for number in (1, 2, 3))


@dataclass(frozen=True)
class CommandResults:
    """The results of the three commands for the same cluster state."""

    doctor: TalosObservation
    health: HealthReport
    assessment: Assessment

    @classmethod
    def collect(cls, fleet: FakeFleet) -> CommandResults:
        clock = SystemClock()
        observer = make_talos_observer(fleet, clock=clock)
        etcd = EtcdCheckOptions(observer.observe)
        plane = ReadOnlyTalosControlPlane(fleet, call_deadline=60.0)
        ports = AssessPorts(
            fake_context(clock=clock), observer=observer, control_plane=plane, evidence_reader=TalosEvidenceReader()
        )
        return cls(
            examine_talos(fleet, fleet.nodes(), probe=FakePorts(True), clock=clock, deadline=60.0, etcd=etcd),
            health_report(observer.observe(), cluster="prod", platform="talos"),
            assess_cluster(ports, "prod").assessment,
        )

    @property
    def doctor_findings(self) -> dict[str, str | None]:
        """The affected node or member for each actionable finding code from `doctor`."""
        return {finding.code: finding.member for finding in evaluate(self.doctor) if finding.severity.exit_status}

    @property
    def health_findings(self) -> dict[str, str | None]:
        """The affected member for each actionable finding code from `status health`."""
        return {finding.code: finding.member for finding in self.health.findings if finding.severity.exit_status}

    def node(self, address: str) -> TalosReport:
        return next(node for node in self.doctor.nodes if node.address == address)

    def member(self, address: str) -> MemberAssessment:
        return next(member for member in self.assessment.members if member.node == address.partition(":")[0])


def damaged_fleet() -> FakeFleet:
    """Return a cluster with a wiped third node.

    The second node has a full disk, a full database and a leftover force-new-cluster flag.
    """
    fleet = FakeFleet.healthy(3)
    fleet[NODE_2].var_mount = MountUsage("/var", 50 << 30, 1 << 20)
    fleet[NODE_1].alarms = fleet[NODE_2].alarms = (Alarm(0xA1, "NOSPACE"),)
    spec = {"name": "talos-2", "advertisedAddresses": ["10.0.0.2"], "extraArgs": {"force-new-cluster": "true"}}
    fleet[NODE_2].publish(ETCD_SPEC, "etcd", spec)
    fleet[NODE_3].lose_data()
    fleet[NODE_3].publish(TIME_STATUS, "node", {"synced": False, "syncDisabled": False})
    fleet[NODE_3].publish(VOLUME_STATUSES, "ETCD", {"type": "partition"})
    return fleet


def test_no_command_reports_a_problem_for_a_healthy_cluster() -> None:
    results = CommandResults.collect(FakeFleet.healthy(3))

    assert results.doctor_findings == results.health_findings == {}
    assert {member.verdict for member in results.assessment.members} == {MemberVerdict.HEALTHY}


def test_commands_agree_about_a_damaged_cluster() -> None:
    results = CommandResults.collect(damaged_fleet())
    second = results.member(NODE_2)
    third = results.member(NODE_3)
    second_talos = talos_report(second.report)
    third_talos = talos_report(third.report)
    assert second_talos is not None
    assert third_talos is not None

    # The cluster has quorum.
    assert results.doctor.has_quorum
    assert results.health.quorum.verdict.has_quorum
    assert results.assessment.quorum is QuorumStatus.HELD

    # The third member is unreachable.
    assert not results.node(NODE_3).status.is_known
    assert results.doctor_findings["etcd.not_joined"] == NODE_3
    assert results.health_findings["member.unreachable"] == "talos-3"
    assert not third.verdict.is_reachable

    # Its data directory is empty, and etcd is waiting to join a cluster.
    assert results.node(NODE_3).has_data is False
    assert third.verdict is MemberVerdict.WIPED
    assert not third.has_data
    assert results.node(NODE_3).etcd.state in RECOVERABLE_STATES
    assert third_talos.etcd.state in RECOVERABLE_STATES

    # Its clock is not synchronized.
    assert results.doctor_findings["node.clock_unsynced"] == NODE_3
    assert is_time_synced(third_talos.time_status.value) is False

    # Wiping it would erase two partitions.
    assert results.node(NODE_3).wipe_labels == ("ETCD",)
    assert third_talos.wipe_labels == ("ETCD",)

    # The second member would remove the other members when it restarts.
    assert results.doctor_findings["etcd.forces_new_cluster"] == NODE_2
    assert results.health_findings["member.forces_new_cluster"] == "talos-2"
    assert second.start_obstacle

    # Its disk and its database are full.
    assert results.doctor_findings["node.disk"] == NODE_2
    assert find_disk_shortages(second_talos, source_bytes=1 << 30, is_wiped=False)
    assert results.doctor_findings["alarm.nospace"] == "talos-2"
    assert results.health_findings["alarm.nospace"] == "talos-2"
    assert second.alarms == ("NOSPACE",)

    # `doctor` replaces these findings with the more detailed node findings above.
    assert "member.unreachable" not in results.doctor_findings
    assert "member.forces_new_cluster" not in results.doctor_findings


def test_two_separately_bootstrapped_clusters_are_detected() -> None:
    fleet = FakeFleet.healthy(2)
    fleet[NODE_1].members = fleet[NODE_1].members[:1]
    fleet[NODE_2].members = fleet[NODE_2].members[1:]

    results = CommandResults.collect(fleet)

    assert "etcd.views_differ" in results.doctor_findings
    assert len(results.assessment.responding_clusters) == 2


def test_commands_report_lost_quorum_without_blaming_the_survivor() -> None:
    fleet = FakeFleet.healthy(3)
    fleet.lose_quorum(NODE_2, NODE_3)

    results = CommandResults.collect(fleet)

    assert results.doctor.has_quorum is False
    assert results.health.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert results.assessment.quorum is not QuorumStatus.HELD
    assert "quorum.lost" in results.doctor_findings.keys() & results.health_findings.keys()
    assert results.member(NODE_1).verdict is MemberVerdict.ANSWERS


def test_health_refers_to_doctor_if_etcd_is_stopped_on_all_nodes() -> None:
    """Only the nodes can report that etcd is not running."""
    fleet = FakeFleet.healthy(3)
    for address in fleet.nodes():
        fleet[address].stop_etcd("Failed", "Failed to run pre stage: no luck")

    results = CommandResults.collect(fleet)

    assert "quorum.unknown" in results.health_findings
    assert "etcd-dr doctor" in results.health.quorum.would_tell
    assert results.doctor.has_quorum is False
    assert set(results.doctor_findings) == {"quorum.lost", "etcd.failed"}
    assert results.assessment.quorum is QuorumStatus.MAY_RETURN


def test_doctor_uses_the_configured_thresholds() -> None:
    fleet = FakeFleet.healthy(3)
    clock = SystemClock()
    status = fleet[NODE_2].status
    assert status is not None
    fleet[NODE_2].status = replace(status, raft_index=status.raft_index + 600)
    etcd = EtcdCheckOptions(make_talos_observer(fleet, clock=clock).observe, Thresholds(applied_lag_warning=500))

    observation = examine_talos(fleet, fleet.nodes(), probe=FakePorts(True), clock=clock, deadline=60.0, etcd=etcd)

    assert [finding.code for finding in evaluate(observation)] == ["member.applied_lag"]
