"""The state that recovery steps share: the plan, dependencies, timeouts and results of earlier steps.

- The steps of a phase run concurrently, so a step always reads the results of other steps from the journal.
- Transfer timeouts grow with the amount of data, so that large databases do not cause timeouts.
- A leader election can interrupt a request that has already taken effect. An action that is retried must therefore
  check the current state first.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import UnionType
from typing import ClassVar, TypeVar

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.keys import ENCRYPTION_CONFIG_FLAG, read_flags
from etcd_dr.domain.recovery.execution.journal import CONSENTS_FACT, JournalEntry, StepFacts, names_in
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ManualStep, PlanStep
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    NodeUnreachable,
    RecoveryError,
    TlsRefused,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.control_plane import ControlPlane, FencingNode, KubeletNode, Node
from etcd_dr.ports.etcd import AdminConnector, EtcdAdmin, EtcdConnector, EtcdMember
from etcd_dr.ports.files import JournalStore, PartialFile, Workspace, Workspaces, atomic_file
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer, WorkloadApi
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.toolset import RecoveryToolset
from etcd_dr.workflows.store_writes import with_more_stores

_GIB = 1 << 30
_MAX_KEY_FILE_BYTES = 1 << 20
_RETRY_SECONDS = 30.0
"""The default time limit for retrying a request.

The limit must cover two delays. A leader election takes a few seconds, and etcd rejects membership changes until all
members have been connected for 5 seconds (HealthInterval in server.go).
"""
_MIN_USUAL_WAIT_SECONDS = 60.0
_MAX_USUAL_WAIT_SECONDS = 180.0

ResultT = TypeVar("ResultT")


@dataclass(frozen=True, slots=True)
class RecoveryLimits:
    """The timeouts, in seconds, and the concurrency limit of a recovery."""

    call_deadline: float = 5.0
    """The timeout for a small read request to a member."""
    change_deadline: float = 30.0
    """The timeout for changing a member, an alarm or a key."""
    node_deadline: float = 120.0
    """The timeout for a short node operation, such as fencing, stopping or starting etcd, or renaming a file."""
    reboot_deadline: float = 1200.0
    """How long to wait for a node to respond after a reset or reboot."""
    stall_deadline: float = 60.0
    """How long a transfer to or from a node may make no progress."""
    workloads_deadline: float = 120.0
    """How long to wait for the workloads after a recovery."""
    poll_interval_seconds: float = 0.25
    parallel_steps: int = 8
    snapshot: SnapshotLimits = field(default_factory=SnapshotLimits)

    def defragment_deadline(self, size_bytes: int) -> float:
        return self.change_deadline + 120.0 * (1 + size_bytes / _GIB)

    def comparison_deadline(self, size_bytes: int) -> float:
        return 120.0 * (1 + size_bytes / _GIB)

    def copy_deadline(self, count_bytes: int = 8 * _GIB) -> float:
        return 600.0 * (1 + count_bytes / _GIB)


class PlatformAccess:
    """The part of `RecoveryPorts` that depends on the configured platform.

    By default, steps reach the members through the etcd API, and the nodes through `control_plane`. A subclass holds
    the additional connections that its platform's steps need. A plan can be resumed with any configuration, so those
    steps must raise UsageError if they receive another class.
    """

    timeout_hint: ClassVar[str] = hint("Check the members:", ShellCommand("etcd-dr status health"))

    def connector(self, ports: RecoveryPorts) -> EtcdConnector:
        return ports.etcd if ports.etcd is not None else ports.tools.connector

    def supports(self, protocol: type, control_plane: ControlPlane) -> bool:
        """Return whether a step can use this optional protocol."""
        return all(isinstance(node, protocol) for node in control_plane.nodes)

    def is_transient(self, error: EtcdError) -> bool:
        return isinstance(error, MemberTimeout | MemberUnreachable)

    def read_database(self, node: str, write: Callable[[bytes], object], execution: RecoveryExecution) -> None:
        """Stream a member's database file from its node without stopping etcd, and report the progress."""
        tracked = execution.context.track_writes(write)
        execution.node(node).read_database(tracked, deadline=execution.limits.copy_deadline())

    def read_key_files(self, node: str, execution: RecoveryExecution) -> list[bytes]:
        """Return the contents of the files with the keys that a node's API server uses for encryption at rest."""
        machine = execution.node(node)
        if not isinstance(machine, KubeletNode):
            return []
        deadline = execution.limits.node_deadline
        manifests = machine.read_installation(deadline=deadline).files.values()
        paths = [path for body in manifests for path in read_flags(body).get(ENCRYPTION_CONFIG_FLAG, ())]
        bodies = (machine.read_file(path, limit_bytes=_MAX_KEY_FILE_BYTES, deadline=deadline) for path in paths)
        return list(filter(None, bodies))

    def list_nodes(self, ports: RecoveryPorts) -> Sequence[str]:
        return [node.name for node in ports.control_plane.nodes] if ports.control_plane is not None else []

    def api_access(self, node: str, ports: RecoveryPorts) -> ApiAccess | None:
        """Return administrator access to a node's API server, or None if the node provides none."""
        machines = ports.control_plane.nodes if ports.control_plane is not None else ()
        for machine in machines:
            if machine.name == node and isinstance(machine, KubeletNode):
                return machine.api_access(deadline=ports.limits.change_deadline)
        return None


@dataclass(frozen=True, slots=True)
class RecoveryPorts:
    """The external systems that a running recovery uses.

    Attributes:
        etcd: The etcd API. It is optional if `access` has another connection to the members.
        control_plane: Controls the nodes, unless `access` does.
        kubernetes: Connects to a node's kube-apiserver. If it is None, Kubernetes is not queried.
        workloads: Connects to a node's kube-apiserver, or to the server in a kubeconfig file, to observe workloads.
        confirm_manual_step: Shows a manual step and returns whether the user has completed it. It is None if the
            recovery is not interactive.
        on_wait: Receives the reason for a wait that is unusually long, or that the user must know about at once.
        has_store: Whether a store is configured for reading snapshots.
        no_store_writes: Disables writes to the store. The recovery then cannot lock out other recoveries, and cannot be
            resumed from another machine.
        unselected_stores: The cluster's other stores, if the user selected one. No data is restored from them.
        warn: Prints a warning for the user.
        complete_report_command: Adds options to a command in the report of a plan that has finished.
        consents: The consents to risks that the user has given for this run (see `Risk`).
        chosen_files: The paths that the user has chosen to restore. A plan from the store does not prove that choice.
    """

    tools: RecoveryToolset
    etcd: AdminConnector | None
    pause: Pause
    journal: JournalStore
    workspaces: Workspaces
    control_plane: ControlPlane | None = None
    access: PlatformAccess = field(default_factory=PlatformAccess)
    kubernetes: Callable[[ApiAccess], ApiServer] | None = None
    workloads: Callable[[ApiAccess | Path], WorkloadApi] | None = None
    confirm_manual_step: Callable[[ManualStep], bool] | None = None
    on_wait: Callable[[str], None] = lambda _: None
    has_store: bool = True
    no_store_writes: bool = False
    skips_snapshots: bool = False
    limits: RecoveryLimits = field(default_factory=RecoveryLimits)
    unselected_stores: tuple[Archive, ...] = ()
    warn: Callable[[str], None] = lambda _: None
    complete_report_command: Callable[[Plan, str], str] = lambda _, command: command
    consents: frozenset[str] = frozenset()
    chosen_files: tuple[str, ...] = ()

    @property
    def context(self) -> Context:
        return self.tools.context

    @property
    def connector(self) -> EtcdConnector:
        return self.access.connector(self)

    @property
    def has_own_store(self) -> bool:
        """Whether the cluster has a store, and not only the temporary store of a backup that the user specified."""
        return self.has_store and not self.tools.archive.is_temporary

    @property
    def shared_archive(self) -> Archive | None:
        """The archive that stores the recovery lock, the cluster marker and new snapshots.

        The value is None if the recovery does not write to a store.
        """
        if not self.has_store or self.no_store_writes:
            return None
        return with_more_stores(self.tools.archive, self.unselected_stores)


class ConditionNotMet(Exception):
    """Raised to make `RecoveryExecution.retry` try again. The message describes the unmet condition."""


class SharedRestore:
    """Shares the work of restoring and verifying the database among concurrent steps.

    All members of a new cluster start with identical databases. Restoring and verifying each one separately would take
    most of the recovery time. Failed verifications are not cached.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._restore_lock = threading.Lock()
        self.reset()

    def reset(self) -> None:
        """Forget the database, so that it can be built again. No step may be running."""
        self._verified: list[tuple[Path, StepFacts]] = []
        self._restored: Path | None = None
        self._has_failed = False

    def restore(self, restore: Callable[[Path | None], Path]) -> None:
        """Run the `restore` callback, sharing the first call's database with later calls.

        The callback receives the path of that database, or None on the first call. It must return the path of the
        database that it created.

        Later calls block until the first call finishes. If it fails, they raise Cancelled, so the error is reported
        only once. Rerunning the recovery retries the restore.
        """
        with self._restore_lock:
            if self._has_failed:
                raise Cancelled(
                    "skipped this member's data directory because the database restore failed for another member"
                )
            if self._restored is None:
                self._has_failed = True
                self._restored = restore(None)
                self._has_failed = False
                return
        restore(self._restored)

    def verify_once(self, path: Path, workspace: Workspace, verify: Callable[[], StepFacts]) -> StepFacts:
        """Verify a file, or return the cached result for a file with identical content.

        Other callers wait while a verification is running.
        """
        compared_count = 0
        while True:
            with self._mutex:
                candidates = self._verified[compared_count:]
                if not candidates:
                    result = verify()
                    self._verified.append((path, result))
                    return dict(result)
            for other, facts in candidates:  # outside the lock, so that steps can compare files concurrently
                if workspace.have_same_contents(path, other):
                    return dict(facts)
            compared_count += len(candidates)


@dataclass(frozen=True, slots=True)
class RecoveryExecution:
    """A single run of a recovery plan, with its local working directory."""

    plan: Plan
    ports: RecoveryPorts
    workspace: Workspace
    recorder: JournalRecorder
    checked: Mapping[str, JournalEntry] = field(default_factory=dict)
    """The `DONE` entries of the read-only steps that passed before the confirmation and need not run again."""
    shared_restore: SharedRestore = field(default_factory=SharedRestore)
    has_failed: threading.Event = field(default_factory=threading.Event)
    """Set when a step of this run fails, so that no step of the same phase keeps waiting for it."""
    final_revisions: dict[str, int] = field(default_factory=dict)
    """The revision at which each member of the old cluster has stopped, by node."""

    @property
    def position(self) -> RecoveryPosition:
        return RecoveryPosition(self.plan, self.recorder.progress)

    @property
    def recovery_id(self) -> str:
        return self.plan.recovery_id

    @property
    def consents(self) -> frozenset[str]:
        """The consents to risks that the user has given in this run and in earlier ones."""
        recorded = (names_in(entry.facts, CONSENTS_FACT) for entry in self.recorder.entries)
        return self.ports.consents.union(*recorded)

    def archive(self) -> Archive:
        if not self.ports.has_store:
            raise RecoveryError(
                "this step requires the store, but the recovery is running without a store", subject=self.recovery_id
            )
        return self.ports.tools.archive

    @property
    def context(self) -> Context:
        return self.ports.context

    @property
    def limits(self) -> RecoveryLimits:
        return self.ports.limits

    def started_steps(self) -> list[PlanStep]:
        """Return the steps that were ever started, even if they have been undone since."""
        started_ids = {entry.step for entry in self.recorder.entries}
        return [step for step in self.plan.steps if step.id in started_ids]

    def has_started(self, step_type: type[PlanStep] | UnionType) -> bool:
        return any(isinstance(step, step_type) for step in self.started_steps())

    def facts_of(self, *step_types: type[PlanStep], node: str = "", member: str = "") -> StepFacts | None:
        """Return the results of the last completed step that has one of the given types, or None.

        Steps that were undone are ignored.
        """
        progress = self.recorder.progress
        for step in reversed(self.plan.steps):
            matches = node in ("", step.node) and member in ("", getattr(step, "member", ""))
            if isinstance(step, step_types) and matches and step.id in progress.done:
                return progress.facts.get(step.id, {})
        return None

    # Nodes and members

    def node(self, name: str) -> Node:
        if name in self.recorder.progress.lost_nodes:
            raise NodeUnreachable("the node was declared lost", subject=name)
        nodes = self.ports.control_plane.nodes if self.ports.control_plane is not None else ()
        for node in nodes:
            if node.name == name:
                return node
        raise UsageError(
            "the node is not in the configuration (configured nodes: "
            f"{', '.join(node.name for node in nodes) or 'none'})",
            subject=f"node {name}",
            next_step="The plan was created with a different configuration. Specify the original configuration with "
            "--config FILE, then resume the recovery.",
        )

    def fencing_node(self, name: str) -> FencingNode:
        node = self.node(name)
        if not isinstance(node, FencingNode):
            raise missing_requirement_error(FencingNode)
        return node

    def kubelet_node(self, name: str) -> KubeletNode:
        node = self.node(name)
        if not isinstance(node, KubeletNode):
            raise missing_requirement_error(KubeletNode)
        return node

    @contextmanager
    def member(self, endpoint: str) -> Iterator[EtcdMember]:
        with closing(self.ports.connector.connect(endpoint)) as connection:
            yield connection

    @contextmanager
    def admin(self, endpoint: str) -> Iterator[EtcdAdmin]:
        if self.ports.etcd is None:
            raise UsageError(
                "this step requires the etcd API, but no etcd client certificates are configured",
                subject=endpoint,
                next_step="Set etcd.endpoints, etcd.cacert, etcd.cert and etcd.key in the configuration, then "
                "resume the recovery.",
            )
        with closing(self.ports.etcd.connect_admin(endpoint)) as connection:
            yield connection

    # Retries, files and events

    def retry(
        self, action: Callable[[], ResultT], *, retryable_reasons: Container[str] = (), seconds: float = _RETRY_SECONDS
    ) -> ResultT:
        """Call `action` until it succeeds, for up to `seconds` after the first failure.

        The action is retried if it raises `ConditionNotMet`, if the platform considers the error transient, or if etcd
        rejects the request for one of the `retryable_reasons`.

        If the time limit is reached, MemberTimeout is raised and describes the last failure. AccessDenied, TlsRefused
        and errors other than EtcdError propagate immediately, unless a clock difference causes them: Talos issues a
        new certificate at each boot, before it synchronizes its clock (controllers/secrets/api.go).

        Failures are normal while a server starts, so `on_wait` receives one only after each quarter of the time limit,
        but at most once a minute and at least every three minutes.
        """
        clock = self.context.clock
        deadline = float("inf")
        usual_seconds = min(max(seconds / 4, _MIN_USUAL_WAIT_SECONDS), _MAX_USUAL_WAIT_SECONDS)
        report_at = clock.monotonic() + usual_seconds
        while True:
            next_step = ""
            try:
                return action()
            except (AccessDenied, TlsRefused) as error:
                if not error.context.get("clock_skew"):
                    raise
                problem = str(error)
                next_step = error.next_step
            except ConditionNotMet as missing:
                problem = str(missing)
            except EtcdError as error:
                is_transient = self.ports.access.is_transient(error)
                if not is_transient and error.context.get("reason") not in retryable_reasons:
                    raise
                problem = f"{error.subject}: {error.message}" if error.subject else error.message
            deadline = min(deadline, clock.monotonic() + seconds)
            if clock.monotonic() >= deadline:
                raise MemberTimeout(
                    f"{problem} (waited {seconds:.0f} s)",
                    subject=self.plan.cluster,
                    next_step=next_step or self.ports.access.timeout_hint,
                    context={"reason": "deadline"},
                )
            if clock.monotonic() >= report_at:
                report_at = clock.monotonic() + usual_seconds
                self.ports.on_wait(hint(problem, next_step))
            self.ports.pause(self.limits.poll_interval_seconds)

    def new_file(self, path: Path) -> AbstractContextManager[PartialFile]:
        return atomic_file(self.ports.tools.files, path, overwrite=True)

    def save(self, path: Path, send: Callable[[Callable[[bytes], object]], object]) -> tuple[Digest, int]:
        """Write the blocks that `send` produces to a new file, and return the file's digest and size."""
        sha256 = hashlib.sha256()
        count_bytes = 0
        with self.new_file(path) as part:

            def write(block: bytes) -> None:
                nonlocal count_bytes
                sha256.update(block)
                part.write(block)
                count_bytes += len(block)

            send(write)
        return Digest.of_sha256(sha256.digest()), count_bytes

    def warn(self, event: str, *, node: str, error: EtcdDrError) -> None:
        self.context.events.emit(
            event,
            level="warning",
            cluster=self.plan.cluster,
            recovery=self.recovery_id,
            node=node,
            error_code=error.code,
            reason=error.message,
        )


def missing_requirement_error(protocol: type) -> AssertionError:
    """Return the error for a handler that uses a protocol that `check_platform_supports` has not checked."""
    return AssertionError(f"the step's handler must specify requires={protocol.__name__}")
