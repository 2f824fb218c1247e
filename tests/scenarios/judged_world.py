"""One cluster, its store and its kit, with one configuration, as every command that judges them sees them.

    world = JudgedWorld(tmp_path)
    world.cluster["m3"].stop()
    assert "member.unreachable" in world.health()

- Nothing is wrong until a test bends it: hourly snapshots, one of them just taken and drilled, and three members.
- Each command is put together as the command line and the operator do it; only members, nodes and the store are fakes.
- A way to look at nodes is a `Look`. To add a platform, write one, and name it in `LOOKS`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from builders.operator import OperatorHarness
from etcd_dr.cli.health import SnapshotFactsReader
from etcd_dr.cli.readiness import evaluate_store_readiness
from etcd_dr.config.cluster import ChangesSection, ObjectivesSection
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import STATIC_PODS, TalosResource
from etcd_dr.domain.readiness.kit import KitResult
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessSeverity
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import StoreDenied, StoreError, StoreUnreachable
from etcd_dr.wiring.recovery import kit_ports
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.nodes.access import check_node_access
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_hosts, examine_talos
from etcd_dr.workflows.readiness.kit import check_kit
from etcd_dr.workflows.readiness.settings import read_store
from fakes.catalog import with_proof
from fakes.clock import UnhurriedClock
from fakes.control_plane import FakeControlPlane
from fakes.etcd import FakeMember
from fakes.etcd_database import EtcdDatabase
from fakes.restorer import FakeRestorer
from fakes.talos import FakeFleet
from fakes.throwaway_member import FakeMemberHost

Told = dict[str, Severity]
"""What a command found, by its code."""


class JudgedWorld(OperatorHarness):
    """See the module docstring. Each command returns what it has to say against the cluster, by code or name."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.snapshot = self.newest = self.take().snapshot
        self.verify(self.snapshot)  # so that the key is known to open it
        self.drill()
        self.controller.refresh()

    @cached_property
    def database(self) -> EtcdDatabase:
        return EtcdDatabase.of_keys(20)

    def configure(self, **sections: Any) -> None:
        """Change the configuration, and start the operator with it."""
        self.target = replace(self.target, **sections)
        self.restart()
        self.controller.refresh()

    def wait(self, hours: float) -> None:
        self.clock.advance(hours * 3600)

    def take_another(self) -> None:
        """The newest snapshot is a second one, so that a recovery has a first one to begin with."""
        self.newest = self.take().snapshot

    def drill(self, result: str = "passed", *, days_ago: float = 0) -> None:
        """Leave the proof of a drill of the newest snapshot."""
        at = self.clock.now() - timedelta(days=days_ago)
        proven = with_proof(self.newest, VerificationLevel.RESTORABLE, VerificationResult(result), at=at)
        self.plant_proof(
            self.newest, next(each for each in proven.verifications if each.level is VerificationLevel.RESTORABLE)
        )

    def lose(self, what: str) -> None:
        """Lose all `drills`, all `snapshots`, or the `data` of the newest one."""
        parts = {"drills": "/restorable-", "snapshots": self.layout.snapshots, "data": self.layout.data(self.newest.id)}
        for key in self.store.keys:
            if parts[what] in key:
                self.store.lose(key)

    def cut_store_off(self) -> None:
        self.store.fail("list", StoreUnreachable("no route to host"), times=999)

    def close_secrets(self) -> None:
        changed = self.snapshot.manifest.replace(key_files=(KeyFileTrial(name="m1/enc.yaml", tried=5, opened=0),))
        self.store.plant(self.layout.manifest(self.snapshot.id), canonical_json(changed))

    def close_changes(self) -> None:
        self.configure(changes=ChangesSection(enabled=True))
        self.store.close_folder(self.layout.changes, StoreDenied("may not list it"))

    def lose_keys(self) -> None:
        at = self.clock.now()
        fall = KeyCountDrop(keys_before=2000, before_at=at, keys_after=500, at=at)
        pin = Pin(at=at, by=PINNED_BY, reason="mass deletion", fall=fall)
        self.store.plant(self.layout.pin(self.snapshot.id), canonical_json(pin))

    def rpo(self, hours: float) -> None:
        self.configure(objectives=ObjectivesSection(rpo=timedelta(hours=hours)))

    def health(self) -> Told:
        """`etcd-dr health`."""
        watch = HealthMonitor(cluster="prod", observer=self.observer, events=self.events)
        return _found(watch.run_round(self.stored()).findings)

    def doctor(self) -> dict[str, Told]:
        """`etcd-dr doctor`, in each of `LOOKS`."""
        stored = self.stored()
        return {name: _found(evaluate(look(self, stored))) for name, look in LOOKS.items()}

    def node_access(self):
        return check_node_access(FakeControlPlane.of("m1", "m2", "m3"))

    def readiness(self) -> set[str]:
        """`etcd-dr readiness`. A store that fails is its error."""
        try:
            return _against(evaluate_store_readiness(read_store(self.target, self.archive), nodes=self.node_access()))
        except StoreError as error:
            return {error.code}

    def operator(self) -> tuple[Told, set[str]]:
        """What the status page shows: findings, and reasons of the readiness."""
        self.controller.refresh()
        self.controller.check_health()
        state = self.board.of("prod")
        return _found(state.report.findings if state.report else ()), _against(state.readiness(self.clock.now()))

    def kit(self) -> set[str]:
        """`etcd-dr kit check`."""
        ports = replace(
            kit_ports(self.target, self.archive, {}),
            decoder=lambda: self.decoder,
            restorer=FakeRestorer(),
            host=FakeMemberHost(),
            check_nodes=self.node_access,
        )
        checks = check_kit(self.directory, ports=ports)
        return {check.name for check in checks if check.result in (KitResult.WARNING, KitResult.FAILED)}

    @property
    def observer(self) -> ClusterObserver:
        return ClusterObserver(self.connector, None, clock=UnhurriedClock(self.clock))

    def stored(self) -> SnapshotFacts:
        return SnapshotFactsReader(self.target, self.archive).read()


def _found(findings: tuple[Finding, ...]) -> Told:
    return {finding.code: finding.severity for finding in findings}


def _against(readiness: Readiness) -> set[str]:
    return {reason.code for reason in readiness.reasons if reason.severity is not ReadinessSeverity.NOTE}


Look = Callable[[JudgedWorld, SnapshotFacts], HostsObservation | TalosObservation]


class SoundNode:
    """Implements ports.control_plane.ExaminedNode: its member runs where the member list has it."""

    def __init__(self, member: FakeMember) -> None:
        self.name = member.name
        self._member = member

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        urls = ",".join(self._member.row.peer_urls)
        settings = {"name": self.name, "initial-advertise-peer-urls": urls}
        etcd = LaunchConfig(self.name, "/var/lib/etcd", tuple(self._member.row.peer_urls), (), settings=settings)
        return NodeReport(
            self.name, hostname=self.name, etcd=etcd, etcd_version=self._member.version, is_running=self._member.is_up
        )

    def close(self) -> None:
        """Nothing is open."""


def over_ssh(world: JudgedWorld, stored: SnapshotFacts, *, platform: str) -> HostsObservation:
    """Nodes over ssh, with etcd's endpoints in the configuration."""
    etcd, clock = EtcdCheckOptions(world.observer.observe), UnhurriedClock(world.clock)
    nodes = [SoundNode(member) for member in world.cluster.members]
    return examine_hosts(nodes, platform=platform, clock=clock, deadline=60.0, etcd=etcd, snapshots=stored)


def without_endpoints(world: JudgedWorld, stored: SnapshotFacts) -> HostsObservation:
    """Nodes alone, so that no health round is made."""
    clock = UnhurriedClock(world.clock)
    return examine_hosts([], platform="systemd", clock=clock, deadline=60.0, snapshots=stored)


class OpenPorts:
    """Implements ports.control_plane.PortProbe: everything listens, with certificates of one authority."""

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        return ProbeResult(value=True)

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        return ProbeResult("aa")


def talos(world: JudgedWorld, stored: SnapshotFacts) -> TalosObservation:
    """Healthy Talos nodes."""
    fleet, clock = FakeFleet.healthy(3), UnhurriedClock(world.clock)
    for address in fleet.nodes():
        for pod in ("kube-apiserver", "kube-controller-manager", "kube-scheduler"):
            fleet[address].published[STATIC_PODS.type, pod] = TalosResource(STATIC_PODS, pod)
    return examine_talos(fleet, fleet.nodes(), probe=OpenPorts(), clock=clock, deadline=60.0, snapshots=stored)


LOOKS: dict[str, Look] = {
    "plain etcd": partial(over_ssh, platform="systemd"),
    "static pods": partial(over_ssh, platform="static-pod"),
    "nodes without endpoints": without_endpoints,
    "talos": talos,
}
ASKS_MEMBERS = frozenset({"plain etcd", "static pods"})
"""Those with which the doctor makes a health round, too."""
