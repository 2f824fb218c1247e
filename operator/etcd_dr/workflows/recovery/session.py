"""The one object that holds the dependencies of a recovery, for `restore`, `recover` and the EtcdRecovery controller.

`wiring/recovery_session.py` builds the adapters. The methods of a session do not modify the cluster.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Self

from etcd_dr.config.model import EncryptionSection
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.assessment import QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.planning.method_choice import NO_CHOICE, RecoveryChoice
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption, format_recipients
from etcd_dr.domain.snapshots.selection import trust_snapshots
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, FileUnreadable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.dependencies import ensure_configured
from etcd_dr.workflows.external_backups.scan import BackupScanRequest, scan_until_verified
from etcd_dr.workflows.external_backups.store import ExternalBackupStore, read_ledger
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.journal.status import find_interrupted_restore, select_recovery_id
from etcd_dr.workflows.nodes.absent_machines import AbsentMachines
from etcd_dr.workflows.nodes.compare import RestoreEnvironment
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult, AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.planning.encryption import lacks_recipients, read_operator_recipients
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview, build_overview
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.planning.proposal import current_plan_facts
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.recovery.toolset import RecoveryToolset
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.encryption import apply_choice, derive_recipients
from etcd_dr.workflows.store_writes import with_more_stores

_MAX_NEW_BACKUPS = 20
"""The maximum number of new external backups to check before a recovery falls back to an older backup."""


def require_tls_verification(target: Target) -> None:
    """Raise UsageError if TLS verification of the members is disabled, because a recovery would be unsafe."""
    if target.etcd is not None and target.etcd.skips_tls_verification:
        # A recovery stops etcd and removes members based on the members' responses. An impostor could make it remove a
        # healthy member.
        raise UsageError(
            "cannot run a recovery while TLS certificate verification is disabled",
            subject="--insecure-skip-tls-verify (insecure_skip_tls_verify)",
            next_step=hint(
                "Remove --insecure-skip-tls-verify (insecure_skip_tls_verify in the configuration). Use "
                "--cacert FILE to specify the CA that signed the members' certificates.",
                "If a member's certificate has expired, renew it on that member's host first.",
                "A read-only assessment works without certificate verification:",
                ShellCommand("etcd-dr recover assess"),
            ),
        )


@dataclass(frozen=True, slots=True)
class RecoverySession(ABC):
    """The configuration, store and nodes that are used to recover one cluster.

    The abstract methods build adapters on each call, because `replace` can add nodes and keys to an open session.

    Attributes:
        stores: The cluster's archive, including its copies, or None if no store is configured.
        control_plane: The nodes of the `control_plane` section, or None if the target has no such section.
        author: The name that is recorded in new plans.
        complete_commands: Adds options to the etcd-dr commands in a text, so that the user can paste them.
        complete_report_command: Adds options to a command in the report of a plan that has finished.
        warn: Prints a warning for the user.
        node_error: The error from node discovery, if it failed.
        unselected_stores: The cluster's other stores, if the user selected one with `--store`.
        absent: The old machines that have not responded, if the user has specified new machines.
        backup_id: The ID in `stores` of the backup that the user specified by its path, if any.
        skipped_backups: The files at that path that may be newer, but cannot be used.
    """

    target: Target
    cluster: str
    stores: Archive | None
    control_plane: ControlPlane | None
    context: Context
    state_dir: Path
    no_store_writes: bool = False
    author: str = ""
    complete_commands: Callable[[str], str] = str
    complete_report_command: Callable[[Plan, str], str] = lambda _, command: command
    warn: Callable[[str], None] = lambda _: None
    node_error: EtcdDrError | None = None
    unselected_stores: tuple[Archive, ...] = ()
    absent: AbsentMachines = field(default_factory=AbsentMachines)
    backup_id: str = ""
    skipped_backups: tuple[UnusableData, ...] = ()
    _recipient_choices: dict[tuple[Path, ...], RecipientChoice] = field(default_factory=dict)
    """The choice for each set of identities. Copies of the session share it, so that it cannot change after its check."""

    # The dependencies

    @abstractmethod
    def toolset(self) -> RecoveryToolset: ...

    @abstractmethod
    def journal(self) -> JournalStore:
        """Return the journal for reading. A running recovery writes to the journal of its `ports`."""

    @abstractmethod
    def assess_ports(self) -> AssessPorts: ...

    @abstractmethod
    def ports(
        self,
        *,
        trust_unsigned: Sequence[str] = (),
        confirm_manual_step: Callable[[ManualStep], bool] | None = None,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> RecoveryPorts:
        """Return the connections that the steps of a plan use.

        `trust_unsigned` lists full recovery IDs. Records of these recoveries are accepted without a trusted signature.
        """

    @property
    @abstractmethod
    def platform_checks(self) -> PlatformChecks: ...

    @abstractmethod
    def restore_environment(self, snapshot: Snapshot) -> RestoreEnvironment: ...

    @abstractmethod
    def scan_request(self, *, newest: int) -> BackupScanRequest: ...

    @abstractmethod
    def target_for_plan(self, plan: Plan) -> Target:
        """Return the target, adapted to the changes that the plan makes, such as new machines."""

    # The stores

    @property
    def archive(self) -> Archive:
        if self.stores is None:
            raise AssertionError("cannot access snapshots because no store is configured")
        return self.stores

    @property
    def own_stores(self) -> Archive | None:
        """The cluster's stores, without the temporary store of a backup that the user specified."""
        return None if self.stores is None or self.stores.is_temporary else self.stores.without_temporary

    @property
    def shared_archive(self) -> Archive | None:
        """All stores that hold the recovery lock and the journal."""
        stores = self.own_stores
        return with_more_stores(stores, self.unselected_stores) if stores is not None else None

    # Observing the cluster, and adapting the session to a plan

    def assess(self, choice: RecoveryChoice = NO_CHOICE) -> RecoveryOverview:
        """Assess the cluster and propose recovery methods.

        Raises UsageError if `choice` is invalid, and SnapshotNotFound or SnapshotAmbiguous if it does not identify
        exactly one snapshot.
        """
        unreadable = self._read_new_backups()
        result = self._assess_cluster(
            choice.statements,
            apply_trust=lambda catalog: trust_snapshots(catalog, choice.options.trust_unsigned),
            absent=self.absent,
        )
        if self.target.new_nodes:
            self.absent.add_from(result.assessment)
        unusable = self.skipped_backups if self.backup_id else unreadable
        return self.propose(result, choice, () if choice.is_point_confirmed else unusable)

    def propose(
        self, result: AssessmentResult, choice: RecoveryChoice, unusable_backups: Sequence[UnusableData]
    ) -> RecoveryOverview:
        """Propose recovery methods for an assessment, without inspecting the cluster again."""
        overview = build_overview(
            result,
            choice.options,
            archive=self.stores,
            tools=self.toolset(),
            unselected_stores=self.unselected_stores,
            complete_commands=self.complete_commands,
            unusable_backups=unusable_backups,
        )
        return replace(overview, lock=self.find_lock())

    def with_identity(self, path: Path) -> Self:
        encryption = self.target.encryption
        files = (*encryption.identity_files, path)
        return self._with_encryption(encryption.model_copy(update={"identity_files": files}))

    def _with_encryption(self, encryption: EncryptionSection) -> Self:
        return replace(self, target=replace(self.target, encryption=encryption))

    def _read_new_backups(self) -> tuple[UnusableData, ...]:
        """Scan the external backups, and return the files that may be intact but could not be read."""
        store = self.stores.store if self.stores is not None else None
        if not isinstance(store, ExternalBackupStore):
            return ()
        request = self.scan_request(newest=_MAX_NEW_BACKUPS)
        tools = self.toolset()
        ensure_configured(tools.decoder)
        try:
            scan_until_verified(request, store.files, dependencies=tools)
            ledger = read_ledger(tools.archive)
        except Cancelled:
            raise
        except EtcdDrError as error:
            return (UnusableData(f"the external backups cannot be read: {error}", error.next_step),)
        return tuple(
            UnusableData(
                f"the external backup {file.name} cannot be read: {file.reason}", file.next_step, file.taken_at
            )
            for file in (ledger.failed_backups if ledger is not None else ())
            if file.may_be_good
        )

    def current_state(self) -> CurrentClusterState | None:
        """Return the cluster's current state, or None if neither members nor nodes are configured.

        The quorum status is unknown if this machine lacks the credentials for the members or nodes.
        """
        if not self.target.has_members and self.control_plane is None:
            return None
        try:
            ports = replace(self.assess_ports(), compare_members=None, replay_members=None)
            return CurrentClusterState.of(assess_cluster(ports, self.cluster).assessment)
        except (ConfigError, FileUnreadable) as error:
            reason = f"cannot check the cluster from this machine: {error}"
            now = self.context.clock.now()
            return CurrentClusterState(now, QuorumStatus.CANNOT_TELL, reason, "etcd-dr doctor")

    def resolve_recovery_id(self, id_prefix: str | None) -> str | None:
        lock = None if self.no_store_writes else self.find_lock(include_leftover=True)
        return select_recovery_id(self.journal(), id_prefix, lock=lock)

    def find_lock(self, *, include_leftover: bool = False) -> RecoveryLock | None:
        """Return the lock of an unfinished recovery, or None if there is no lock or the store cannot be read."""
        archive = self.shared_archive
        try:
            if archive is None:
                return find_interrupted_restore(self.journal(), now=self.context.clock.now())
            return read_lock(archive, include_leftover=include_leftover)
        except EtcdDrError:
            return None  # a recovery reports the error when it tries to acquire the lock

    def check_encryption(self, plan: Plan) -> None:
        """Check in advance that the snapshots taken during the recovery can be encrypted."""
        choice = self.recipient_choice(plan)
        if not self.takes_snapshot(plan) or (choice is not None and (choice.options or choice.is_skipped)):
            return  # The user chooses the recipients when the plan runs.
        tools = self._with_recipients_for(plan).toolset()
        ensure_configured(tools.encoder)
        if choice is None:
            return
        keys = tools.available_keys
        if choice.is_unencrypted:
            self.warn(
                "the stored snapshots are unencrypted, so this recovery also saves unencrypted snapshots. To "
                "encrypt them, specify a public key with --recipient KEY."
            )
        elif keys.recipients.isdisjoint(choice.recipients) and not keys.opaque_identities:
            self.warn(
                f"like the newest snapshot, new snapshots will be encrypted to {format_recipients(choice.recipients)}. "
                "If the private key is lost, specify another public key with --recipient KEY."
            )

    def recipient_choice(self, plan: Plan) -> RecipientChoice | None:
        """Return the recipients for the plan's snapshots, or None if they are configured or not needed."""
        encryption = self.target.encryption
        stores = self.own_stores
        if not lacks_recipients(encryption) or stores is None or not self.takes_snapshot(plan):
            return None
        if encryption.identity_files not in self._recipient_choices:
            tools = self.toolset()
            read_configured = cache(lambda: read_operator_recipients(self.control_plane, tools))
            self._recipient_choices[encryption.identity_files] = derive_recipients(
                encryption,
                tools.available_keys,
                read_catalog(stores).around(plan.facts.snapshot_id),
                make_codec=lambda section: self._with_encryption(section).toolset(),
                is_configured=lambda recipient: " ".join(recipient.split()[:2]) in read_configured(),
            )
        return self._recipient_choices[encryption.identity_files]

    def choose_recipients(self, option: RecipientOption) -> None:
        self._recipient_choices[self.target.encryption.identity_files] = RecipientChoice.of(option)

    def skip_snapshots(self, choice: RecipientChoice) -> None:
        self._recipient_choices[self.target.encryption.identity_files] = RecipientChoice(is_skipped=True)
        self.warn(f"this recovery saves no snapshot: {choice.problem}. Take a snapshot afterward.")

    @property
    def skips_snapshots(self) -> bool:
        return self._recipient_choices.get(self.target.encryption.identity_files, RecipientChoice()).is_skipped

    def for_plan(self, plan: Plan) -> Self:
        """Return the session with which to run or resume a plan."""
        target = self._with_recipients_for(plan).target_for_plan(plan)
        return replace(self, target=target).with_store_access_of(plan)

    def with_store_access_of(self, plan: Plan | None) -> Self:
        """Return a session that does not write to the store if the plan says that it may be another cluster's."""
        return replace(self, no_store_writes=True) if plan is not None and plan.is_store_foreign else self

    def _with_recipients_for(self, plan: Plan) -> Self:
        choice = self.recipient_choice(plan)
        return self if choice is None else self._with_encryption(apply_choice(self.target.encryption, choice))

    def takes_snapshot(self, plan: Plan) -> bool:
        return not self.no_store_writes and any(step.kind == "take-snapshot" for step in plan.steps)

    def current_facts(self, plan: Plan) -> PlanFacts:
        """Probe every member and node again, with the full timeouts. Raises PlanStale if an absent machine responds."""
        result = self._assess_cluster(
            plan.statements,
            apply_trust=lambda catalog: catalog.with_trusted(plan.trusted_unsigned),
            moves=plan.moves,
        )
        self.context.raise_if_cancelled()
        self.absent.raise_if_any_responds(result.gathered.inspections)
        return current_plan_facts(plan, result)

    def require_nodes(self, plan: Plan) -> None:
        if plan.required_nodes and not self.target.has_node_access:
            self.target.require_control_plane()

    def _assess_cluster(
        self,
        statements: Mapping[str, UserDeclaration],
        *,
        apply_trust: Callable[[Catalog], Catalog],
        moves: Mapping[str, str] | None = None,
        absent: AbsentMachines | None = None,
    ) -> AssessmentResult:
        return assess_cluster(
            self.assess_ports(),
            self.cluster,
            statements=statements,
            apply_trust=apply_trust,
            moves=moves,
            absent=absent,
        )
