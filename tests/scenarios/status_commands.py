"""The commands that evaluate a cluster, wired as in the CLI but with fake members, nodes and store."""

from __future__ import annotations

from dataclasses import replace

from builders.command_line import FakeStream
from builders.operator import OperatorHarness
from etcd_dr.cli import status_output
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import render_to_string
from etcd_dr.cli.process import Process
from etcd_dr.cli.readiness import evaluate_store_readiness
from etcd_dr.cli.snapshot_facts import SnapshotFactsReader
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.findings.evaluation import evaluate, evaluate_readiness
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.readiness.verdict import Readiness
from etcd_dr.domain.status import ClusterOverview
from etcd_dr.domain.talos.node_state import STATIC_PODS, TalosResource
from etcd_dr.errors import StoreError
from etcd_dr.wiring.recovery import kit_ports
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.nodes.access import check_node_access
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_hosts
from etcd_dr.workflows.readiness.kit import check_kit
from etcd_dr.workflows.readiness.settings import objectives_of, read_store
from etcd_dr.workflows.talos.examine import examine_talos
from fakes.clock import NoDeadlineClock
from fakes.control_plane import FakeControlPlane
from fakes.etcd import FakeMember
from fakes.member_host import FakeMemberHost
from fakes.restorer import FakeRestorer
from fakes.talos import FakeFleet

SeverityByCode = dict[str, Severity]


class StatusCommands:
    """Runs the commands with the configuration, store and members of an operator."""

    def __init__(self, operator: OperatorHarness) -> None:
        self._operator = operator
        self._clock = NoDeadlineClock(operator.clock)

    def health(self) -> SeverityByCode:
        """Return the findings of `etcd-dr status health`."""
        monitor = HealthMonitor(cluster="prod", observer=self._observer(), events=self._operator.events)
        return _severity_by_code(monitor.run_round(self._snapshot_facts()).findings)

    def doctor_with_endpoints(self) -> SeverityByCode:
        """Return the findings of `etcd-dr doctor` over SSH. With etcd endpoints, it also runs a health check."""
        observation = examine_hosts(
            [_HealthyNode(member) for member in self._operator.cluster.members],
            platform="systemd",
            clock=self._clock,
            deadline=60.0,
            etcd=EtcdCheckOptions(self._observer().observe),
            snapshots=self._snapshot_facts(),
        )
        return _severity_by_code(evaluate(observation))

    def doctor_without_endpoints(self) -> SeverityByCode:
        """Return the findings of `etcd-dr doctor` without a health check."""
        observation = examine_hosts(
            [], platform="systemd", clock=self._clock, deadline=60.0, snapshots=self._snapshot_facts()
        )
        return _severity_by_code(evaluate(observation))

    def doctor_on_talos(self) -> SeverityByCode:
        """Return the findings of `etcd-dr doctor` for three healthy Talos nodes."""
        fleet = FakeFleet.healthy(3)
        for address in fleet.nodes():
            for pod in ("kube-apiserver", "kube-controller-manager", "kube-scheduler"):
                fleet[address].published[STATIC_PODS.type, pod] = TalosResource(STATIC_PODS, pod)
        observation = examine_talos(
            fleet, fleet.nodes(), probe=_OpenPorts(), clock=self._clock, deadline=60.0, snapshots=self._snapshot_facts()
        )
        return _severity_by_code(evaluate(observation))

    def readiness(self) -> set[str]:
        """Return the problem codes of `etcd-dr status readiness`, or the error code if the store cannot be read."""
        nodes = check_node_access(FakeControlPlane.of("m1", "m2", "m3"))
        try:
            readiness = evaluate_store_readiness(read_store(self._operator.target, self._operator.archive), nodes=nodes)
        except StoreError as error:
            return {error.code}
        return _problem_codes(readiness)

    def status(self) -> ClusterOverview:
        """Return the result of `etcd-dr status`."""
        operator = self._operator
        monitor = HealthMonitor(cluster="prod", observer=self._observer(), events=operator.events)
        monitor.run_round()
        facts, state = SnapshotFactsReader(operator.target, operator.archive).read_with_state()
        if state is None:
            unread = ReadinessFacts(cluster="prod", now=operator.clock.now(), store_failure=facts.failure)
            readiness = evaluate_readiness(unread)
        else:
            nodes = check_node_access(FakeControlPlane.of("m1", "m2", "m3"))
            readiness = evaluate_store_readiness(state, nodes=nodes)
        return ClusterOverview(
            health=monitor.reevaluate(facts),
            readiness=readiness,
            snapshots=facts,
            configured_objectives=objectives_of(state.target if state is not None else operator.target),
        )

    def status_screen(self, *, verbose: bool = False) -> str:
        """Return the text of `etcd-dr status`."""
        invocation = Invocation(GlobalOptions(), Process({}, FakeStream(), FakeStream(), FakeStream(), ()))
        page = status_output.status_page([invocation], [self.status()], verbose=verbose)
        return render_to_string(invocation.screen, page)

    def status_page(self) -> tuple[SeverityByCode, set[str]]:
        """Refresh the operator, and return the findings and the readiness problem codes on its status page."""
        operator = self._operator
        operator.controller.refresh()
        operator.controller.check_health()
        state = operator.scope.state
        return _severity_by_code(state.report.findings), _problem_codes(state.readiness(operator.clock.now()))

    def kit_check(self) -> set[str]:
        """Return the names of the checks of `etcd-dr recover kit check` that warn or fail."""
        operator = self._operator
        ports = replace(
            kit_ports(operator.target, operator.archive, {}),
            decoder=lambda: operator.decoder,
            restorer=FakeRestorer(),
            host=FakeMemberHost(),
            check_nodes=lambda: check_node_access(FakeControlPlane.of("m1", "m2", "m3")),
        )
        checks = check_kit(operator.directory, ports=ports)
        return {check.code for check in checks if check.severity in (Severity.WARNING, Severity.CRITICAL)}

    def _observer(self) -> ClusterObserver:
        return ClusterObserver(self._operator.connector, None, clock=self._clock)

    def _snapshot_facts(self) -> SnapshotFacts:
        return SnapshotFactsReader(self._operator.target, self._operator.archive).read()


def _severity_by_code(findings: tuple[Finding, ...]) -> SeverityByCode:
    return {finding.code: finding.severity for finding in findings}


def _problem_codes(readiness: Readiness) -> set[str]:
    return {reason.code for reason in readiness.reasons if reason.severity is not Severity.INFO}


class _HealthyNode:
    """A node whose etcd configuration matches the member list."""

    def __init__(self, member: FakeMember) -> None:
        self.name = member.name
        self._member = member

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        urls = ",".join(self._member.list_entry.peer_urls)
        settings = {"name": self.name, "initial-advertise-peer-urls": urls}
        etcd = LaunchConfig(self.name, "/var/lib/etcd", tuple(self._member.list_entry.peer_urls), (), settings=settings)
        return NodeReport(
            self.name,
            hostname=self.name,
            etcd=etcd,
            etcd_version=self._member.version,
            is_running=self._member.is_up,
            addresses=None,
        )

    def close(self) -> None:
        pass


class _OpenPorts:
    """A `PortProbe` for which every port is open and all certificates have the same CA."""

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        return ProbeResult(value=True)

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        return ProbeResult("aa")
