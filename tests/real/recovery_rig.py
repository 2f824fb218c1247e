"""A real cluster on local nodes, its snapshots, disasters, and the workflows that recover from them.

with RecoveryRig(cluster, tmp_path) as rig:
    bend(rig, "fill 20; take_snapshot; wipe m1 m2 m3")
    outcome = rig.run(rig.advised_plan())
"""

from __future__ import annotations

import http.client
import json
import shutil
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from etcd_dr.adapters.context import CancellablePause, CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.platforms.local import open_local
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores import DirectorySection
from etcd_dr.domain.cluster import MemberStatus, format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, UserDeclaration
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, RecoveryMethod
from etcd_dr.domain.recovery.journal import JournalProgress, RecoveryState, StepFacts
from etcd_dr.domain.recovery.losses import Loss
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.steps import AwaitCluster
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.journal.store import OnEntry, StoreJournal
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.recovery.plan import (
    AssessmentResult,
    AssessPorts,
    PlanAuthor,
    assess_cluster,
    current_plan_facts,
    plan_recovery,
    propose_recovery,
)
from etcd_dr.workflows.recovery.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from fakes.etcd_section import etcd_section
from real.once_led import once_led
from real.peers.local_cluster import LocalCluster, encoded
from real.recovering_nodes import Nodes
from real.recovery_parts import CALL_SECONDS, LAYOUT, recovery_ports
from real.snapshot_rig import SnapshotRig, wait_until_applied

BY = "test@here"


class RecoveryRig(Nodes):
    """The command sees the same cluster and store. Every etcd that was started on its nodes is ended at the end."""

    def __init__(
        self,
        cluster: LocalCluster,
        directory: Path,
        *,
        store: ObjectStore | None = None,
        control: ControlPlane | None = None,
    ) -> None:
        (directory / "store" / LAYOUT.prefix).mkdir(parents=True, exist_ok=True)
        section = DirectorySection(path=directory / "store")
        store = store or DirectoryObjectStore(section, clock=SystemClock(), tokens=SystemTokens())
        self.snapshots = SnapshotRig(cluster, store, directory)
        keys = {"recipients": [self.snapshots.recipient], "identity_files": [str(self.snapshots.identity_file)]}
        super().__init__(cluster, directory, encryption=keys)
        self.document["stores"][0]["directory"]["path"] += f"/{LAYOUT.prefix}"
        self.write()
        self.control = control
        self.statements: dict[str, UserDeclaration] = {}
        self.options = DEFAULT_OPTIONS
        self.written: set[str] = set()
        self._opened = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._opened.close()
        if self.control is None:
            self.end_all()
        self.forget_state()

    def fill(self, keys: int) -> int:
        """Write new keys and return the revision of the last one, which every member that runs then has.

        An election that a member's end began is waited for, and so is a member that lags: a write is acknowledged when
        a majority has it, which need not be the one that a test leaves alive.
        """
        running = [member for member in self.cluster.members if member.is_running]
        running[0].wait_until_healthy()
        with running[0].gateway() as gateway:
            for number in range(len(self.written), len(self.written) + keys):
                revision = gateway.put_through(key := b"/registry/pods/%05d" % number, b"value-%d" % number)
                self.written.add(encoded(key))
        for member in running:
            wait_until_applied(member, revision)
        return revision

    def take_snapshot(self) -> Snapshot:
        return self.snapshots.take().snapshot

    def start_with_config_file(self, name: str, config: Path, **changes: str | None) -> None:
        """Start a member anew with all its settings in a file; None takes one out."""
        member = self.cluster.member(name)
        etcd, *flags = member.settings.command_line(self.cluster.binaries.etcd)
        settings: dict[str, Any] = {}
        for flag, _, value in (flag.removeprefix("--").partition("=") for flag in flags):
            is_peers = flag.startswith("peer-")
            is_tls = flag.endswith(("cert-file", "key-file", "ca-file", "cert-auth"))
            section = f"{'peer' if is_peers else 'client'}-transport-security"
            into = settings.setdefault(section, {}) if is_tls else settings
            into[flag.removeprefix("peer-") if is_tls else flag] = (int(value) if value.isdigit() else value) or True
        settings |= {flag.replace("_", "-"): value for flag, value in changes.items()}
        config.write_text(json.dumps({flag: value for flag, value in settings.items() if value is not None}))
        member.stop()
        # etcd ignores the flag beside the file; by it the process is found.
        self.change_command(name, lambda _: [etcd, f"--config-file={config}", f"--data-dir={member.data_dir}"])
        [node] = [node for node in self._plane().nodes if node.name == name]
        node.start_etcd(recovery_id="by-hand", deadline=20.0)
        member.wait_until_healthy()

    def end_all(self) -> None:
        """End every etcd on these nodes, whoever started it."""
        self.cluster.kill()
        for member in self.cluster.members:
            while (found := find_process(etcd_data_dir_matcher(member.data_dir))) is not None:
                with found:
                    found.terminate(until=time.monotonic() + 20, check=lambda: None)

    def forget_state(self) -> None:
        """Be another machine, which has only the store. That also frees 64 MB for each WAL that etcdutl allocated."""
        shutil.rmtree(self.directory / "state", ignore_errors=True)

    # Recovering

    def survey(self) -> AssessmentResult:
        connector, patient = self._connector(), ObserveOptions(deadline_seconds=CALL_SECONDS)
        ports = AssessPorts(
            context=self.snapshots.context,
            observer=ClusterObserver(connector, None, clock=SystemClock(), options=patient),
            connector=connector,
            control_plane=self._plane(),
            archive=self.snapshots.archive,
            pause=CancellablePause(CancellationSwitch()),
        )
        return assess_cluster(ports, LAYOUT.cluster, statements=self.statements)

    def advised_plan(self, chosen: Candidate | None = None) -> Plan:
        """Return the plan of what is recommended, or of what `options` ask for; revisions go up where etcd can."""
        version, survey = EtcdVersion.parse(self.cluster.binaries.version), self.survey()
        options = self.options if version and version.can_bump else replace(self.options, no_bump=True)
        ways, author = propose_recovery(survey, options=options), PlanAuthor(BY, "0", self.snapshots.context)
        return plan_recovery(survey, ways, author=author, options=options, chosen=chosen)

    def restore_plan(self) -> Plan:
        """Return the plan that restores the newest snapshot, whatever would be advised."""
        newest, loss = self.snapshots.catalog.snapshots[-1], Loss(revisions=0, text="as told")
        return self.advised_plan(
            Candidate(way=RecoveryMethod.RESTORE, target=str(newest.id), summary="restore it", loss=loss)
        )

    def run(self, plan: Plan, *, on_entry: OnEntry = lambda entry: None) -> RecoveryOutcome:
        return run_plan(plan, self._ports(), by=BY, read_facts=lambda: self._facts(plan), on_entry=on_entry)

    def resume(self, plan: Plan) -> RecoveryOutcome:
        return resume_recovery(plan.recovery_id, self._ports(), by=BY, read_facts=lambda: self._facts(plan))

    def abort(self, plan: Plan) -> RecoveryOutcome:
        return abort_recovery(plan.recovery_id, self._ports(), by=BY)

    # What has become of it

    def progress(self, plan: Plan) -> JournalProgress:
        return JournalProgress.of(StoreJournal(self.snapshots.archive).entries(plan.recovery_id))

    def facts_of(self, plan: Plan, kind: str) -> list[StepFacts]:
        """Return what the steps of a kind found out."""
        return [self.progress(plan).facts[step.id] for step in plan.steps if step.kind == kind]

    def lost_keys(self) -> int:
        """Return how many of the keys that were written are gone; all members that run have the same ones."""
        asked = {"key": encoded(b"/registry/"), "range_end": encoded(b"/registry0"), "keys_only": True}
        found = set()
        for member in (member for member in self.cluster.members if member.is_running):
            with member.gateway() as gateway:
                found.add(frozenset(each["key"] for each in gateway.call_through("/v3/kv/range", asked).get("kvs", ())))
        [kept] = found
        return len(self.written - kept)

    def settled(self) -> Assessment:
        """Return an assessment in which all are healthy, which an election may put off."""
        ends = time.monotonic() + 60
        while True:
            seen = self.survey().assessment
            if {member.verdict for member in seen.members} == {MemberVerdict.HEALTHY}:
                return seen
            assert time.monotonic() < ends, seen

    def statuses(self) -> dict[str, MemberStatus]:
        return {m.name: self.question(m.endpoint, lambda c: c.status(deadline=20.0)) for m in self.cluster.members}

    def ids(self) -> dict[str, tuple[str, str]]:
        return {
            name: (format_etcd_id(s.cluster_id), format_etcd_id(s.member_id)) for name, s in self.statuses().items()
        }

    def is_as_planned(self, plan: Plan) -> bool:
        """Whether the members have the ids that were computed beforehand, equal data, and the predicted hash."""

        def hash_there(member: EtcdMember) -> int:
            member.read(linearizable=True, deadline=20.0)  # so that it has come that far
            return member.hash_kv(revision=revision, deadline=20.0).hash

        revision = self.question(self.cluster.endpoints[0], lambda c: c.read(linearizable=True, deadline=20.0))
        assert plan.expected is not None
        assert self.ids() == {m.name: (plan.expected.cluster_id, m.id) for m in plan.expected.members}
        assert len({self.question(endpoint, hash_there) for endpoint in self.cluster.endpoints}) == 1
        assert self.progress(plan).state is RecoveryState.FINISHED
        return self.facts_of(plan, "verify-cluster")[0]["is_as_predicted"] is True

    def watch(self, *, start_revision: int) -> dict[str, Any]:
        """Watch everything from a revision and return the first answer that is no plain "created"."""
        member, tls = self.cluster.members[0], self.cluster.client_tls
        context = ssl.create_default_context(cafile=str(tls.ca))
        context.load_cert_chain(tls.certificate, tls.key)
        connection = http.client.HTTPSConnection("127.0.0.1", member.settings.client_port, timeout=30, context=context)
        request = {"key": "AA==", "range_end": "AA==", "start_revision": str(start_revision)}
        try:
            connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
            answer = connection.getresponse()
            while True:
                result: dict[str, Any] = json.loads(answer.readline())["result"]
                if set(result) - {"header", "watch_id", "created"}:
                    return result
        finally:
            connection.close()

    def data_dir(self, name: str) -> Path:
        return self.cluster.member(name).data_dir

    def aside(self, name: str) -> list[Path]:
        data_dir = self.data_dir(name)
        return sorted(path for path in data_dir.parent.glob(f"{data_dir.name}.etcd-dr-*") if path.is_dir())

    def _connector(self) -> GrpcEtcdConnector:
        return GrpcEtcdConnector(etcd_section(self.cluster.endpoints, self.cluster.client_tls), clock=SystemClock())

    def _plane(self) -> ControlPlane:
        if self.control is not None:
            return self.control
        return self._opened.enter_context(
            closing(open_local(self.directory / "nodes", cancellation=CancellationSwitch()))
        )

    def _ports(self) -> RecoveryPorts:
        return recovery_ports(self.snapshots, self._connector(), self._plane(), self.directory / "state")

    def _facts(self, plan: Plan) -> PlanFacts:
        return current_plan_facts(plan, self.survey())

    def question(self, endpoint: str, ask: Callable[[EtcdMember], Any]) -> Any:
        with closing(self._connector().connect(endpoint)) as member:
            return once_led(lambda: ask(member))


def expecting_another_cluster(plan: Plan) -> Plan:
    """Return a plan that fails once its members have started: "expected beef"."""
    steps = [s.model_copy(update={"cluster_id": "beef"}) if isinstance(s, AwaitCluster) else s for s in plan.steps]
    return plan.model_copy(update={"steps": tuple(steps)})
