"""What a step of a recovery works with: its plan, what it talks to, what earlier steps found out, and how it waits.

- Steps of one phase run side by side, so what others have done is read from the journal each time it is needed.
- Deadlines of what moves data grow with the data: none is a hidden limit of size.
- An election cuts calls off whether they were done or not: what is tried again looks first at what is left to do.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol, TypeVar

from etcd_dr.domain.cluster import parse_id_text
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.candidate import Way
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ByHand
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    RecoveryError,
    TlsRefused,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.control_plane import ControlPlane, Node, TalosActor, TalosFleet
from etcd_dr.ports.etcd import AdminConnector, EtcdAdmin, EtcdConnector, EtcdMember
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from etcd_dr.ports.machine import FileSink, JournalStore, PartFile, Restorer, WorkPlace, WorkPlaces, whole_file
from etcd_dr.ports.volumes import Volumes
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.journal import Recorder
from etcd_dr.workflows.snapshots.commit import StoreCheckDependencies
from etcd_dr.workflows.snapshots.take import TakeSnapshotDependencies

_GIB = 1 << 30
_SETTLING_SECONDS = 30.0
"""An election is over in a few; etcd refuses changes until all members were connected for 5 (server.go, HealthInterval)."""

Answer = TypeVar("Answer")


class RecoveryStepDependencies(TakeSnapshotDependencies, StoreCheckDependencies, Protocol):
    """Dependencies for the recovery steps that take, download or restore snapshots."""

    @property
    def files(self) -> FileSink: ...

    @property
    def restorer(self) -> Restorer: ...


@dataclass(frozen=True, slots=True)
class RecoveryLimits:
    """Deadlines in seconds."""

    call_deadline: float = 5.0
    """One small question to a member."""
    change_deadline: float = 30.0
    """One change of the cluster: a member, an alarm, a key."""
    node_deadline: float = 120.0
    """One small thing done to a node: fence, stop, start, rename."""
    reboot_deadline: float = 1200.0
    """From the reset or reboot of a Talos node until it answers again."""
    stall_deadline: float = 60.0
    """The longest silence while a Talos node sends a file."""
    look_again_seconds: float = 0.25
    """Between two looks at something that is waited for."""
    parallel_steps: int = 8
    """How many steps of a phase are carried out at once."""
    snapshot: SnapshotLimits = field(default_factory=SnapshotLimits)

    def defragment_deadline(self, size_bytes: int) -> float:
        """Return the limit for rewriting a database of this size."""
        return self.change_deadline + 120.0 * (1 + size_bytes / _GIB)

    def copy_deadline(self, count_bytes: int = 8 * _GIB) -> float:
        """Return the limit for moving so many bytes to or from a node: 10 minutes, and 10 more for each GiB."""
        return 600.0 * (1 + count_bytes / _GIB)


TALOS_LIMITS = RecoveryLimits(call_deadline=10.0, look_again_seconds=1.0)
"""What a healthy Talos node was seen to need, with a margin."""


def patient_talos_limits(*, asked_seconds: float, reboot_seconds: float, snapshot: SnapshotLimits) -> RecoveryLimits:
    """Return how long a recovery waits on Talos: as configured, and never less than what a healthy node was seen to need.

    What is left out are Talos' own times (a promotion, a join), which no configuration of ours changes.
    """
    least = TALOS_LIMITS
    return replace(
        least,
        call_deadline=max(least.call_deadline, asked_seconds),
        change_deadline=max(least.change_deadline, 3 * asked_seconds),
        reboot_deadline=reboot_seconds,
        stall_deadline=max(least.stall_deadline, snapshot.stall_deadline),
        snapshot=snapshot,
    )


@dataclass(frozen=True, slots=True)
class RecoveryPorts:
    """Everything that carrying out a recovery talks to, beside the `tools` of the cluster.

    - `has_store`: one is configured, and snapshots are read from there. `without_store`: nothing is written to it, so no
      other recovery is kept out, and none can resume this one elsewhere.
    - The nodes are driven by `control_plane`, or else by `talos`. `etcd` is etcd's own API, which may be configured beside
      Talos, too; None: it is not.
    - `kubernetes` opens a connection to the kube-apiserver of a node; None: Kubernetes is not asked.
    - `volumes` opens the way to the volumes of a StatefulSet; None: the members are no pods.
    - `ask_for_hands` shows a step that is done by hand, and returns whether a person says that it is done; None: nobody can
      be asked.
    """

    tools: RecoveryStepDependencies
    etcd: AdminConnector | None
    pause: Pause
    journal: JournalStore
    work_places: WorkPlaces
    control_plane: ControlPlane | None = None
    talos: TalosFleet | None = None
    kubernetes: Callable[[ApiAccess], ApiServer] | None = None
    volumes: Callable[[], Volumes] | None = None
    ask_for_hands: Callable[[ByHand], bool] | None = None
    has_store: bool = True
    without_store: bool = False
    limits: RecoveryLimits = field(default_factory=RecoveryLimits)

    @property
    def context(self) -> Context:
        return self.tools.context

    @property
    def connector(self) -> EtcdConnector:
        """Leads to the members, on Talos through its API."""
        return self.tools.connector if self.talos is not None or self.etcd is None else self.etcd

    @property
    def shared_archive(self) -> Archive | None:
        """Where lock, marker and fresh snapshots are written, if they are anywhere."""
        return self.tools.archive if self.has_store and not self.without_store else None


class NotYet(Exception):
    """What is waited for is not there yet. The text says what is missing."""


class OnceForAll:
    """Lets one step restore the database of a new cluster, and proves each distinct content once.

    All members begin with equal databases, and their steps run side by side: a restore and a proof for each of them
    would be most of the work of a recovery. A proof that failed is tried again.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._proven: list[tuple[Path, Facts]] = []
        self._turn = threading.Lock()
        self._restored: Path | None = None
        self._has_failed = False

    def restore(self, restore: Callable[[Path | None], Path]) -> None:
        """Call `restore`, which returns its database: the first one with None, the others later with what that returned.

        Where the first one failed the others raise Cancelled: the reason is told once, and the next run restores
        again.
        """
        with self._turn:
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

    def facts(self, path: Path, place: WorkPlace, prove: Callable[[], Facts]) -> Facts:
        """Return what was found out about a file with these very bytes; the first to ask proves it, others wait."""
        looked_at = 0
        while True:
            with self._mutex:
                unseen = self._proven[looked_at:]
                if not unseen:
                    found = prove()
                    self._proven.append((path, found))
                    return dict(found)
            for other, facts in unseen:  # several compare side by side
                if place.is_same(path, other):
                    return dict(facts)
            looked_at += len(unseen)


@dataclass(frozen=True, slots=True)
class Work:
    """One run of one plan, with its directory on this machine."""

    plan: Plan
    ports: RecoveryPorts
    place: WorkPlace
    recorder: Recorder
    once: OnceForAll = field(default_factory=OnceForAll)

    @property
    def recovery_id(self) -> str:
        return self.plan.recovery_id

    def archive(self) -> Archive:
        """Return where the cluster's snapshots are kept. Raises RecoveryError where this recovery goes without a store."""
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

    def facts_of(self, *kinds: str, node: str = "", member: str = "") -> Facts | None:
        """Return what the last step of these kinds found out that was done and not undone; None: there is none."""
        progress = self.recorder.progress
        for step in reversed(self.plan.steps):
            is_meant = node in ("", step.node) and member in ("", getattr(step, "member", ""))
            if step.kind in kinds and is_meant and step.id in progress.done:
                return progress.facts.get(step.id, {})
        return None

    # The nodes and the members

    def node(self, name: str) -> Node:
        """Return the node of that name. Raises UsageError where the configuration has none."""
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

    @contextmanager
    def talos(self, name: str) -> Iterator[TalosActor]:
        """Lend a connection to a Talos node; nothing is asked yet. Raises UsageError where Talos is not configured."""
        if self.ports.talos is None:
            raise UsageError(
                "the plan is for Talos, but the configuration does not specify how to connect to Talos",
                subject=f"recovery {self.recovery_id}",
                next_step="Resume with the configuration that was used to create the plan, or specify --talosconfig "
                "FILE --nodes IP,IP,IP.",
            )
        with closing(self.ports.talos.open(name)) as node:
            yield node

    @contextmanager
    def member(self, endpoint: str) -> Iterator[EtcdMember]:
        with closing(self.ports.connector.connect(endpoint)) as connection:
            yield connection

    @contextmanager
    def admin(self, endpoint: str) -> Iterator[EtcdAdmin]:
        """Lend a connection that may change the cluster. Raises UsageError where etcd's API is not configured."""
        if self.ports.etcd is None:
            raise UsageError(
                "this step requires the etcd API, but no etcd client certificates are configured",
                subject=endpoint,
                next_step="Set etcd.endpoints, etcd.cacert, etcd.cert and etcd.key in the configuration, then "
                "resume the recovery.",
            )
        with closing(self.ports.etcd.administer(endpoint)) as connection:
            yield connection

    def through_etcd(self) -> Work | None:
        """Return this run with etcd's own API as the way to the members; None where it is not configured beside Talos."""
        if self.ports.talos is None:
            return self
        if self.ports.etcd is None:
            return None
        return replace(self, ports=replace(self.ports, talos=None))

    @property
    def cluster_id(self) -> int | None:
        """The etcd cluster that this recovery is of: the one that it makes, else the one that it found."""
        if platform_named(self.plan.platform).has_machine_api:
            return None  # Talos does not tell etcd's
        if self.plan.way is Way.RESERVE:  # the one that it found may have begun anew, under another id
            return parse_id_text(str((self.facts_of("await-cluster") or {}).get("cluster_id") or ""))
        expected = self.plan.expected
        return parse_id_text(expected.cluster_id if expected is not None else self.plan.facts.cluster_id)

    # Waiting, files, and events

    def retry(
        self, act: Callable[[], Answer], *, refusals: Container[str] = (), seconds: float = _SETTLING_SECONDS
    ) -> Answer:
        """Act, and again after `NotYet`, while members do not answer, or while etcd refuses for one of these reasons.

        Talos passes etcd's refusals on without their reason, so there every one is tried again. `seconds` run from the
        first failure, however long it took to come about. Raises MemberTimeout with the last problem, Cancelled, and at
        once AccessDenied, TlsRefused and whatever is no EtcdError.
        """
        clock = self.context.clock
        ends_at = float("inf")
        while True:
            try:
                return act()
            except (AccessDenied, TlsRefused):
                raise
            except NotYet as missing:
                problem = str(missing)
            except EtcdError as error:
                is_unanswered = isinstance(error, MemberTimeout | MemberUnreachable) or self.ports.talos is not None
                if not is_unanswered and error.context.get("reason") not in refusals:
                    raise
                problem = f"{error.subject}: {error.message}" if error.subject else error.message
            ends_at = min(ends_at, clock.monotonic() + seconds)
            if clock.monotonic() >= ends_at:
                look = (
                    hint("Check the members:", ShellCommand("etcd-dr health"))
                    if self.ports.talos is None
                    else hint("Check the nodes:", ShellCommand("etcd-dr doctor"))
                )
                raise MemberTimeout(
                    f"{problem} (waited {seconds:.0f} s)",
                    subject=self.plan.cluster,
                    next_step=(look),
                    context={"reason": "deadline"},
                )
            self.ports.pause(self.limits.look_again_seconds)

    def new_file(self, path: Path) -> AbstractContextManager[PartFile]:
        """Lend a file that gets its name when it is whole, and is removed when anything is raised."""
        return whole_file(self.ports.tools.files, path, overwrite=True)

    def save(self, path: Path, send: Callable[[Callable[[bytes], object]], object]) -> tuple[Digest, int]:
        """Let `send` push blocks into a new file, and return its digest and size."""
        sha256 = hashlib.sha256()
        count_bytes = 0
        with self.new_file(path) as part:

            def take(block: bytes) -> None:
                nonlocal count_bytes
                sha256.update(block)
                part.write(block)
                count_bytes += len(block)
                self.context.progress.advance(len(block))

            send(take)
        return Digest.of_sha256(sha256.digest()), count_bytes

    def warn(self, event: str, *, node: str, error: EtcdDrError) -> None:
        """Report something that this recovery can do without."""
        self.context.events.emit(
            event,
            level="warning",
            cluster=self.plan.cluster,
            recovery=self.recovery_id,
            node=node,
            error_code=error.code,
            reason=error.message,
        )
