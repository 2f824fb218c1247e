"""Runs the recovery workflows against a real cluster on local nodes.

with RecoveryDriver(cluster, tmp_path) as driver:
    driver.fill(20)
    driver.take_snapshot()
    driver.wipe("m1", "m2", "m3")
    outcome = driver.run(driver.recommended_plan())
"""

from __future__ import annotations

import http.client
import json
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellablePause, CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.local.nodes import open_local
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.domain.cluster import MemberStatus, format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, UserDeclaration
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState, StepFacts
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.steps import AwaitCluster
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import make_signatures
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.journal.store import OnEntry, StoreJournal
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult, AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, current_plan_facts, plan_recovery, propose_recovery
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from fakes.etcd_section import etcd_section
from real.elections import retry_during_election
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster, to_base64
from real.recovery_parts import CALL_SECONDS, CRASHING_CLI, LAYOUT, recovery_ports
from real.snapshot_harness import LiveSnapshotHarness, wait_until_applied

AUTHOR = "test@here"


class RecoveryDriver(LocalNodes):
    """Calls the recovery workflows directly.

    The CLI uses the same cluster and store. On exit, all members on local nodes are stopped.
    """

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
        self.snapshots = LiveSnapshotHarness(cluster, store, directory)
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
            self.stop_all()
        self.delete_local_state()

    def fill(self, keys: int) -> int:
        """Write new keys, wait until every running member has applied them, and return the last revision.

        A write is acknowledged by a majority, which might not include the member that the test keeps alive. If an
        election is in progress, this waits for it first.
        """
        running = [member for member in self.cluster.members if member.is_running]
        running[0].wait_until_healthy()
        with running[0].gateway() as gateway:
            for number in range(len(self.written), len(self.written) + keys):
                revision = gateway.put_with_retries(key := b"/registry/pods/%05d" % number, b"value-%d" % number)
                self.written.add(to_base64(key))
        for member in running:
            wait_until_applied(member, revision)
        return revision

    def take_snapshot(self) -> Snapshot:
        """Take a snapshot, which is signed if the CLI has started a signed store with the same identity."""
        store = self.snapshots.store
        keys = StoreKeys(identity_files=(self.snapshots.identity_file,))
        store.signatures = make_signatures(keys, self.snapshots.context.events, store, prefix=LAYOUT.prefix)
        return self.snapshots.take().snapshot

    def start(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).start()

    def wait_until_healthy(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).wait_until_healthy()

    def start_with_config_file(self, name: str, config: Path, **changes: str | None) -> None:
        """Restart a member with its settings in a configuration file. A value of None removes a setting."""
        member = self.cluster.member(name)
        etcd, *flags = member.settings.command_line(self.cluster.binaries.etcd)
        settings: dict[str, Any] = {}
        for flag, _, value in (flag.removeprefix("--").partition("=") for flag in flags):
            is_peer_flag = flag.startswith("peer-")
            is_tls = flag.endswith(("cert-file", "key-file", "ca-file", "cert-auth"))
            section = f"{'peer' if is_peer_flag else 'client'}-transport-security"
            target = settings.setdefault(section, {}) if is_tls else settings
            target[flag.removeprefix("peer-") if is_tls else flag] = (int(value) if value.isdigit() else value) or True
        settings |= {flag.replace("_", "-"): value for flag, value in changes.items()}
        config.write_text(json.dumps({flag: value for flag, value in settings.items() if value is not None}))
        member.stop()
        # etcd ignores --data-dir if it has a configuration file, but the flag identifies the process.
        self.change_command(name, lambda _: [etcd, f"--config-file={config}", f"--data-dir={member.data_dir}"])
        [node] = [node for node in self._plane().nodes if node.name == name]
        node.start_etcd(recovery_id="manual", deadline=20.0)
        member.wait_until_healthy()

    def stop_all(self) -> None:
        """Stop every etcd process on these nodes, including the processes that a recovery started."""
        self.cluster.kill()
        for member in self.cluster.members:
            while (process := find_process(etcd_data_dir_matcher(member.data_dir))) is not None:
                with process:
                    process.terminate(until=time.monotonic() + 20, check=lambda: None)

    def delete_local_state(self) -> None:
        """Delete the local state, to simulate another machine that has only the store.

        This also frees the 64 MB that etcdutl allocates for each WAL.
        """
        shutil.rmtree(self.directory / "state", ignore_errors=True)

    # Recovery

    def assess(self) -> AssessmentResult:
        connector = self._connector()
        options = ObserveOptions(deadline_seconds=CALL_SECONDS)
        ports = AssessPorts(
            context=self.snapshots.context,
            observer=ClusterObserver(connector, None, clock=SystemClock(), options=options),
            connector=connector,
            control_plane=self._plane(),
            archive=self.snapshots.archive,
            pause=CancellablePause(CancellationSwitch()),
        )
        return assess_cluster(ports, LAYOUT.cluster, statements=self.statements)

    def recommended_plan(self, chosen: Candidate | None = None) -> Plan:
        """Plan the recommended method, or the method in `options`. The revision is bumped if etcd supports that."""
        version = EtcdVersion.parse(self.cluster.binaries.version)
        assessment = self.assess()
        options = self.options if version and version.can_bump else replace(self.options, no_bump=True)
        candidates = propose_recovery(assessment, options=options)
        author = PlanAuthor(AUTHOR, "0", self.snapshots.context)
        return plan_recovery(assessment, candidates, author=author, options=options, chosen=chosen)

    def restore_plan(self) -> Plan:
        """Plan a restore of the newest snapshot, even if another method is recommended."""
        newest = self.snapshots.catalog.snapshots[-1]
        loss = Loss(revisions=0, text="none")
        return self.recommended_plan(
            Candidate(method=RecoveryMethod.RESTORE, target=str(newest.id), summary="restore", loss=loss)
        )

    def run(self, plan: Plan, *, on_entry: OnEntry = lambda entry: None) -> RecoveryOutcome:
        return run_plan(plan, self._ports(), by=AUTHOR, read_facts=lambda: self._facts(plan), on_entry=on_entry)

    def resume(self, plan: Plan) -> RecoveryOutcome:
        return resume_recovery(plan.recovery_id, self._ports(), by=AUTHOR, read_facts=lambda: self._facts(plan))

    def abort(self, plan: Plan) -> RecoveryOutcome:
        return abort_recovery(plan.recovery_id, self._ports(), by=AUTHOR, read_facts=lambda: self._facts(plan))

    def run_until_killed(self, *args: str, after_entry: int) -> bool:
        """Run a `recover` command and delete its local state. Return False if it finished before it could be killed."""
        command = [sys.executable, "-c", CRASHING_CLI, str(after_entry), "recover", *args, "--yes"]
        result = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=240, check=False)
        assert result.returncode in (0, -signal.SIGKILL), result.stderr
        self.delete_local_state()
        return result.returncode != 0

    # Results

    def progress(self, plan: Plan) -> JournalProgress:
        return JournalProgress.of(StoreJournal(self.snapshots.archive).entries(plan.recovery_id))

    def step_facts(self, plan: Plan, kind: str) -> list[StepFacts]:
        """Return the facts that the steps of this kind recorded in the journal."""
        return [self.progress(plan).facts[step.id] for step in plan.steps if step.kind == kind]

    def count_lost_keys(self) -> int:
        """Return the number of written keys that are missing. All running members must have the same keys."""
        request = {"key": to_base64(b"/registry/"), "range_end": to_base64(b"/registry0"), "keys_only": True}
        key_sets = set()
        for member in (member for member in self.cluster.members if member.is_running):
            with member.gateway() as gateway:
                key_sets.add(
                    frozenset(kv["key"] for kv in gateway.call_with_retries("/v3/kv/range", request).get("kvs", ()))
                )
        [stored] = key_sets
        return len(self.written - stored)

    def wait_for_healthy_assessment(self) -> Assessment:
        """Wait until an assessment reports all members as healthy, and return it. An election can delay this."""
        deadline = time.monotonic() + 60
        while True:
            assessment = self.assess().assessment
            if {member.verdict for member in assessment.members} == {MemberVerdict.HEALTHY}:
                return assessment
            assert time.monotonic() < deadline, assessment

    def statuses(self) -> dict[str, MemberStatus]:
        return {
            m.name: self.query(m.endpoint, lambda client: client.status(deadline=20.0)) for m in self.cluster.members
        }

    def ids(self) -> dict[str, tuple[str, str]]:
        return {
            name: (format_etcd_id(s.cluster_id), format_etcd_id(s.member_id)) for name, s in self.statuses().items()
        }

    def assert_matches_plan(self, plan: Plan) -> None:
        """Assert that the recovery finished with the predicted IDs and hash, and that all members have equal data."""

        def read_hash(member: EtcdMember) -> int:
            member.read(linearizable=True, deadline=20.0)  # waits until the member has caught up
            return member.hash_kv(revision=revision, deadline=20.0).hash

        revision = self.query(self.cluster.endpoints[0], lambda client: client.read(linearizable=True, deadline=20.0))
        assert plan.expected is not None
        assert self.ids() == {m.name: (plan.expected.cluster_id, m.id) for m in plan.expected.members}
        assert len({self.query(endpoint, read_hash) for endpoint in self.cluster.endpoints}) == 1
        assert self.progress(plan).state is RecoveryState.FINISHED
        assert self.step_facts(plan, "verify-cluster")[0]["is_as_predicted"] is True

    def watch(self, *, start_revision: int) -> dict[str, Any]:
        """Watch all keys from a revision, and return the first response other than the creation notice."""
        member = self.cluster.members[0]
        tls = self.cluster.client_tls
        context = ssl.create_default_context(cafile=str(tls.ca))
        context.load_cert_chain(tls.certificate, tls.key)
        connection = http.client.HTTPSConnection("127.0.0.1", member.settings.client_port, timeout=30, context=context)
        request = {"key": "AA==", "range_end": "AA==", "start_revision": str(start_revision)}
        try:
            connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
            response = connection.getresponse()
            while True:
                result: dict[str, Any] = json.loads(response.readline())["result"]
                if set(result) - {"header", "watch_id", "created"}:
                    return result
        finally:
            connection.close()

    def data_dir(self, name: str) -> Path:
        return self.cluster.member(name).data_dir

    def set_aside_directories(self, name: str) -> list[Path]:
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
        return current_plan_facts(plan, self.assess())

    def query(self, endpoint: str, request: Callable[[EtcdMember], Any]) -> Any:
        with closing(self._connector().connect(endpoint)) as member:
            return retry_during_election(lambda: request(member))


def database_of(driver: RecoveryDriver, name: str = "m1") -> Path:
    return driver.data_dir(name) / "member/snap/db"


def fill_and_commit(driver: RecoveryDriver, keys: int) -> bytes:
    """Write keys, wait until every database file has them, and return the first member's file."""
    revision = driver.fill(keys)
    deadline = time.monotonic() + 60
    for member in reversed(driver.cluster.members):
        while True:
            content = database_of(driver, member.name).read_bytes()
            status = boltdb.examine(content).status
            if status is not None and status.current_revision == revision:
                break
            assert time.monotonic() < deadline, f"{member.name} has not committed revision {revision}"
    return content


def expecting_another_cluster(plan: Plan) -> Plan:
    """Return a copy of the plan that fails after the members start, because it expects the cluster ID `beef`."""
    steps = [s.model_copy(update={"cluster_id": "beef"}) if isinstance(s, AwaitCluster) else s for s in plan.steps]
    return plan.model_copy(update={"steps": tuple(steps)})
