"""The commands of a user, which run the real assessment, planner and executor against a `World`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from builders.environment import FakeEnvironment
from builders.recovery import wal_header
from builders.workloads import SYSTEM_NAMESPACES, entry, node
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import JournalEntry
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.planning.method_choice import NO_CHOICE, recommended_candidate
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult, AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, current_plan_facts, plan_recovery, propose_recovery
from etcd_dr.workflows.recovery.planning.workload_preview import preview_workloads
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.etcd_database import EtcdDatabase
from fakes.member_log import MemberLogFile
from fakes.restorer import FakeRestorer
from model.interruptions.world import Machine, World, initial_members, read_database, restored_log
from model.truth import ADDRESSES

_OBJECTS = (*SYSTEM_NAMESPACES, node("worker-1"))
SNAPSHOT_REVISION = 1 + len(_OBJECTS)
# One step at a time makes the order of the journal entries reproducible.
_LIMITS = RecoveryLimits(poll_interval_seconds=1.0, reboot_deadline=60.0, parallel_steps=1)
_MAX_PAUSE_SECONDS = 300.0


@dataclass(frozen=True)
class User:
    """A user on their own machine. `before_entry` is called before each journal entry is written."""

    name: str
    no_store_writes: bool = False
    before_entry: Callable[[JournalEntry], None] = lambda _: None


class Site(FakeEnvironment, ABC):
    """A healthy Kubernetes cluster with a snapshot in the store. A subclass provides the ports of a platform."""

    def __init__(self, platform: str, directory: Path, names: Sequence[str]) -> None:
        super().__init__(directory)
        self.platform = platform
        self.world = World()
        self.configured = [self.add_machine(name, ADDRESSES[name]) for name in names]
        self.lost: list[Machine] = []
        """The machines in `--assume-lost`."""
        self.new: list[Machine] = []
        """The machines in `--new-node`."""
        self.recovery_id = ""
        """The recovery that is running."""
        self._idle_seconds = 0.0

        self.database = EtcdDatabase()
        for document in _OBJECTS:
            self.database.put(*entry(document))
        log = self.world.found_cluster(self.configured, self.database, token="original")
        self.world.commit(replace(log, database=log.database.copy(restored_at=-10)))  # It was never restored.

    def save_snapshot(self) -> None:
        request = TakeSnapshotRequest(reason="on-demand", taken_by="test", platform=self.platform)
        take_snapshot(request, dependencies=self.ports)

    def skip_tokens(self) -> None:
        """Avoid the tokens of a plan that was created on a copy of this site."""
        for _ in range(100):
            self.tokens.token()

    def add_machine(self, name: str, host: str) -> Machine:
        return self.world.add_machine(name, host)

    @abstractmethod
    def node_name(self, machine: Machine) -> str: ...

    @abstractmethod
    def assess_ports(self) -> AssessPorts: ...

    @abstractmethod
    def platform_ports(self, plan: Plan) -> Mapping[str, object]:
        """Return the fields of `RecoveryPorts` that depend on the platform."""

    def pass_time(self, seconds: float) -> None:
        with self.world.lock:
            self.clock.advance(seconds)
            for machine in self.world.machines.values():
                machine.is_starting = False
            self.world.settle()

    def _pause(self, seconds: float) -> None:
        """Make successive pauses longer, so that a hopeless wait ends after a few polls."""
        self._idle_seconds = min(max(seconds, 4 * self._idle_seconds), _MAX_PAUSE_SECONDS)
        self.pass_time(self._idle_seconds)

    def plan(self, user: User, options: PlanOptions) -> Plan:
        result = self._assess(user, {self.node_name(machine): UserDeclaration.LOST for machine in self.lost})
        author = PlanAuthor(user.name, "0", self.context)
        plan = plan_recovery(result, propose_recovery(result, options=options), author=author, options=options)
        return preview_workloads(plan, result.assessment, options, self._recovery_ports(user, plan))

    def plan_with_prompts(self, user: User) -> Plan:
        """Plan as `restore` does in a terminal, for a user who accepts the default method and what it requires.

        Without a default, the user prefers replacing a member, because that keeps the serving cluster.
        """
        result = self._assess(user, {self.node_name(machine): UserDeclaration.LOST for machine in self.lost})
        candidates = propose_recovery(result, options=PlanOptions())
        choice = min(candidates, key=lambda c: (not c.is_possible, c.method is not RecoveryMethod.REPLACE))
        method = recommended_candidate(candidates) or choice
        return self.plan(user, NO_CHOICE.with_required_flags(method).options)

    def must_choose_between_clusters(self, user: User) -> bool:
        """Return whether `restore` sees separate clusters, recommends no method, and offers to replace no member."""
        result = self._assess(user, {})
        candidates = propose_recovery(result, options=PlanOptions())
        is_split = any(member.separate_cluster is not None for member in result.assessment.members)
        can_replace = any(c.is_possible and c.method is RecoveryMethod.REPLACE for c in candidates)
        return is_split and not can_replace and recommended_candidate(candidates) is None

    def current_state(self, user: User) -> CurrentClusterState:
        return CurrentClusterState.of(self._assess(user, {}).assessment)

    def run(self, user: User, plan: Plan) -> RecoveryOutcome:
        ports = self._recovery_ports(user, plan)
        return run_plan(plan, ports, by=user.name, read_facts=lambda: self._current_facts(user, plan))

    def resume(self, user: User, plan: Plan, assume_lost: Sequence[str] = ()) -> RecoveryOutcome:
        return resume_recovery(
            plan.recovery_id,
            self._recovery_ports(user, plan),
            by=user.name,
            force_unlock=True,
            assume_lost=assume_lost,
            read_facts=lambda: self._current_facts(user, plan),
        )

    def abort(self, user: User, plan: Plan, assume_lost: Sequence[str] = ()) -> RecoveryOutcome:
        return abort_recovery(
            plan.recovery_id,
            self._recovery_ports(user, plan),
            by=user.name,
            force_unlock=True,
            assume_lost=assume_lost,
            read_facts=lambda: self._current_facts(user, plan),
        )

    def _current_facts(self, user: User, plan: Plan) -> PlanFacts:
        return current_plan_facts(plan, self._assess(user, plan.statements, plan.moves))

    def _assess(
        self, user: User, statements: Mapping[str, UserDeclaration], moves: Mapping[str, str] | None = None
    ) -> AssessmentResult:
        journals = [DirectoryJournal(self.directory / user.name), StoreJournal(self.archive)]
        ports = replace(
            self.assess_ports(),
            archive=self.archive,
            pause=self._pause,
            journals=[JournalSource(journal) for journal in journals],
            new_nodes=[self.node_name(machine) for machine in self.new],
        )
        return assess_cluster(ports, self.layout.cluster, statements=statements, moves=moves)

    def _recovery_ports(self, user: User, plan: Plan) -> RecoveryPorts:
        def before_entry(entry: JournalEntry) -> None:
            user.before_entry(entry)
            self.recovery_id = plan.recovery_id
            self._idle_seconds = 0.0

        root = self.directory / user.name
        local = _ObservedJournal(root, before_entry)
        return RecoveryPorts(
            tools=replace(self.ports, restorer=_Restorer()),
            journal=local if user.no_store_writes else MirroredJournal(local, StoreJournal(self.archive), self.context),
            workspaces=LocalWorkDirectories(root),
            pause=self._pause,
            no_store_writes=user.no_store_writes,
            limits=_LIMITS,
            **self.platform_ports(plan),
        )


class _ObservedJournal(DirectoryJournal):
    def __init__(self, root: Path, before_entry: Callable[[JournalEntry], None]) -> None:
        super().__init__(root)
        self._before_entry = before_entry

    def append(self, entry: JournalEntry) -> None:
        self._before_entry(entry)
        super().append(entry)


class _Restorer(FakeRestorer):
    """Builds the data directory from the content of the source file, as etcdutl does."""

    def _create_data_directory(self, request: MemberRestoreRequest) -> None:
        super()._create_data_directory(request)
        members = initial_members(request.initial_cluster, request.token)
        database = read_database(request.database or request.source)
        if request.bump_revision and request.database is None:
            database.bump_revision(request.bump_revision)
        log = restored_log(database, members)
        member_id = next(member.id for member in members if member.name == request.name)
        directory = request.data_dir / "member"
        (directory / "snap" / "db").write_bytes(log.file)
        (directory / "wal").mkdir()
        (directory / "wal" / MemberLogFile().name).write_bytes(wal_header(member_id, log.cluster_id))
