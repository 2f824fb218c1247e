"""The recovery session used by `etcd-dr recover` and the EtcdRecovery controller.

Assessment and planning do not modify the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Protocol, Self

from etcd_dr import __version__
from etcd_dr.config.connections import PodsSection
from etcd_dr.config.model import EncryptionSection
from etcd_dr.config.target import Target
from etcd_dr.domain.kubeadm.node_fixes import with_node_fixes
from etcd_dr.domain.kubeadm.steps import DeleteNodes
from etcd_dr.domain.nodes.environment import GONE_NODES, EnvironmentDifference, manual_comparison_hints
from etcd_dr.domain.recovery.assessment import Assessment, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import (
    DECRYPTABLE_SNAPSHOT,
    DEFAULT_OPTIONS,
    NO_MISSING_COMPANIONS,
    Candidate,
    MissingCompanions,
    PlanOptions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.check_rules import needs_by_node
from etcd_dr.domain.recovery.current_state import CurrentClusterState
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.domain.recovery.kubernetes_layout import separate_writers
from etcd_dr.domain.recovery.method_choice import NO_CHOICE, RecoveryChoice
from etcd_dr.domain.recovery.new_machines import lost_members
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.steps import ManualStep, ReplaceFiles
from etcd_dr.domain.recovery.version_plan import with_version_choice
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.file_coverage import missing_identity_files
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.selection import trust_snapshots
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos.steps import TalosCompareConfigs
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    DecryptionFailed,
    EtcdDrError,
    FileUnreadable,
    IdentityMissing,
    KubernetesError,
    RecipientInvalid,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane, KubeletNode
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.programs import EtcdPrograms, Restorer, find_restore_tools
from etcd_dr.ports.talos import TalosFleet
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.companions import choose_replacement_files, find_missing_companions, read_companions
from etcd_dr.workflows.dependencies import ensure_configured
from etcd_dr.workflows.external_backups.scan import BackupScanRequest, ExternalBackupDependencies, scan_until_verified
from etcd_dr.workflows.external_backups.store import ExternalBackupStore
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.journal.status import select_recovery_id
from etcd_dr.workflows.nodes.absent_machines import AbsentMachines
from etcd_dr.workflows.nodes.examine_setup import examine_setup
from etcd_dr.workflows.nodes.selection import SelectedNodes
from etcd_dr.workflows.readiness.kit import try_key
from etcd_dr.workflows.readiness.ownership import OwnershipDependencies
from etcd_dr.workflows.readiness.store_checks import raise_if_unreadable
from etcd_dr.workflows.recovery.assess import AssessmentResult, AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.drafting import PlanDraft
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.recovery.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.overview import (
    IDENTITY_FLAG,
    RecoveryOverview,
    _extend_restore_candidate,
    _restored_snapshot,
    _with_completed_commands,
)
from etcd_dr.workflows.recovery.plan import (
    PlanAuthor,
    current_plan_facts,
    plan_recovery,
    propose_recovery,
    read_log,
    snapshot_with_companions,
)
from etcd_dr.workflows.recovery.separate_nodes import find_obstacles
from etcd_dr.workflows.recovery.version_survey import compare_versions
from etcd_dr.workflows.recovery.workload_preview import needs_preview, preview_workloads
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.encryption import derive_encryption
from etcd_dr.workflows.snapshots.verify import VerifyDependencies
from etcd_dr.workflows.store_writes import with_more_stores
from etcd_dr.workflows.talos.config_check import find_config_differences

_FILE_SECONDS = 15.0
_MAX_NEW_BACKUPS = 20
"""The maximum number of new external backups to check before a recovery falls back to an older backup."""


class BackupCheckDependencies(VerifyDependencies, OwnershipDependencies, Protocol):
    @property
    def restorer(self) -> Restorer: ...

    @property
    def fleet(self) -> TalosFleet: ...

    def with_archive(self, archive: Archive) -> BackupCheckDependencies: ...


class SessionDependencies(Protocol):
    """Builds the adapters that a recovery session needs.

    Encryption keys can be added to an open session, so the methods take the current target or session as an argument.
    """

    def toolset(self, session: RecoverySession) -> BackupCheckDependencies: ...

    def decoder(self, target: Target) -> Decoder: ...

    def encoder(self, target: Target, encryption: EncryptionSection) -> Encoder:
        """Return an encoder that uses `encryption` instead of the target's encryption settings."""

    def known_keys(self, encryption: EncryptionSection) -> AvailableKeys: ...

    def etcd_programs(self, target: Target) -> EtcdPrograms: ...

    def log_reader(self, target: Target, archive: Archive) -> RecoveryLogReader: ...

    def journal(self, session: RecoverySession) -> JournalStore: ...

    def scan_request(self, target: Target, *, taken_by: str, newest: int, at_once: int) -> BackupScanRequest: ...

    def for_external_backups(self, target: Target, archive: Archive) -> ExternalBackupDependencies: ...

    def for_assessment(self, session: RecoverySession) -> AssessPorts: ...

    def for_execution(self, session: RecoverySession, *, trust_unsigned: Sequence[str]) -> RecoveryPorts: ...

    def target_after(self, session: RecoverySession, plan: Plan) -> Target:
        """Return the session's target, adapted to the plan's new machines and renewed certificates."""

    def is_statefulset_held(self, section: PodsSection) -> bool:
        """Return whether pod scheduling is blocked. Raises KubernetesError if the StatefulSet cannot be read."""

    def find_differences(
        self,
        snapshot: Snapshot,
        target: Target,
        archive: Archive,
        *,
        control_plane: ControlPlane | None,
        restores: bool,
        restore_files: Mapping[str, tuple[str, ...]],
        planned_files: Mapping[str, Mapping[str, bytes]],
    ) -> tuple[EnvironmentDifference, ...]:
        """Compare the environment recorded in a snapshot with the current nodes and etcd credentials."""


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
class RecoverySession:
    """The configuration, store and nodes that are used to recover one cluster.

    Attributes:
        stores: The cluster's archive, including its copies, or None if no store is configured.
        control_plane: The nodes, or None if they are not configured or are controlled through Talos.
        author: The name that is recorded in new plans.
        complete_commands: Adds options to the etcd-dr commands in a text, so that the user can paste them.
        complete_report_command: Adds options to a command in the report of a plan that has finished.
        warn: Prints a warning for the user.
        node_error: The error from node discovery, if it failed.
        unselected_stores: The cluster's other stores, if the user selected one with `--store`.
        absent: The old machines that have not responded, if the user has specified new machines.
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
    dependencies: SessionDependencies = field(kw_only=True)

    @property
    def archive(self) -> Archive:
        if self.stores is None:
            raise AssertionError("cannot access snapshots because no store is configured")
        return self.stores

    @property
    def shared_archive(self) -> Archive | None:
        """All stores that hold the recovery lock and the journal."""
        return with_more_stores(self.stores, self.unselected_stores) if self.stores is not None else None

    def assess(self, choice: RecoveryChoice = NO_CHOICE) -> RecoveryOverview:
        """Assess the cluster and propose recovery methods.

        Raises UsageError if `choice` is invalid, and SnapshotNotFound or SnapshotAmbiguous if it does not identify
        exactly one snapshot.
        """
        scan_problem = self._read_new_backups()
        result = self._assess_cluster(
            choice.statements,
            apply_trust=lambda catalog: trust_snapshots(catalog, choice.options.trust_unsigned),
            absent=self.absent,
        )
        if self.target.new_nodes and not result.assessment.is_talos:
            self.absent.add_from(result.assessment)
        return self.propose(result, choice, scan_problem=scan_problem)

    def propose(self, result: AssessmentResult, choice: RecoveryChoice, *, scan_problem: str = "") -> RecoveryOverview:
        """Propose recovery methods for an assessment, without inspecting the cluster again."""
        tool_versions = [
            program.version for program in find_restore_tools(self.dependencies.etcd_programs(self.target))
        ]
        logged = (
            read_log(result, self.dependencies.log_reader(self.target, self.archive), options=choice.options)
            if self.stores is not None
            else None
        )
        warnings = [
            f"store {store.name} is excluded by --store and may hold newer data" for store in self.unselected_stores
        ]
        log = result.gathered.log.value
        if log is not None and log.spans and self.archive.copies and not self.archive.availability.segment_paths:
            warnings.append("the change log is available only in a copy, which may lack the newest changes")
        if logged is not None and warnings:
            logged = replace(logged, segment_interval=None)  # The interval does not limit the lag of a copy.
        candidates = propose_recovery(result, options=choice.options, tools=tool_versions, log_reading=logged)
        restored = _restored_snapshot(candidates, result)
        key_error, key_message = self._try_key(restored)
        if restored is not None and restored.is_archived:
            try:
                raise_if_unreadable(self.archive, restored)  # A listing does not always show a rehydration.
            except StoreError as error:
                warnings.append(hint(f"cannot read snapshot {restored.id}: {error.message}", error.next_step))
        # the manual steps for k3s and similar servers include etcd-dr commands
        if result.assessment.server is not None:
            candidates = tuple(_with_completed_commands(candidate, self.complete_commands) for candidate in candidates)
        reasons = [*filter(None, (key_message, scan_problem))]
        switches = [IDENTITY_FLAG] if key_error is not None else []
        candidates = tuple(
            _extend_restore_candidate(candidate, reasons, switches, warnings) for candidate in candidates
        )
        return RecoveryOverview(result, candidates, self.find_lock(), restored, key_error)

    def with_identity(self, path: Path) -> Self:
        encryption = self.target.encryption
        files = (*encryption.identity_files, path)
        return replace(
            self, target=replace(self.target, encryption=encryption.model_copy(update={"identity_files": files}))
        )

    def _read_new_backups(self) -> str:
        store = self.stores.store if self.stores is not None else None
        if not isinstance(store, ExternalBackupStore):
            return ""
        request = self.dependencies.scan_request(self.target, taken_by=self.author, newest=_MAX_NEW_BACKUPS, at_once=1)
        dependencies = self.dependencies.for_external_backups(self.target, self.archive)
        try:
            scan_until_verified(request, store.files, dependencies=dependencies)
        except Cancelled:
            raise
        except EtcdDrError as error:
            return f"newer external backups may exist but could not be read: {error}"
        return ""

    def current_state(self) -> CurrentClusterState | None:
        """Return the cluster's current state, or None if neither members nor nodes are configured.

        The quorum status is unknown if this machine lacks the credentials for the members or nodes.
        """
        target = self.target
        if target.etcd is None and target.talos is None and self.control_plane is None:
            return None
        try:
            ports = replace(self.dependencies.for_assessment(self), compare_members=None)
            return CurrentClusterState.of(assess_cluster(ports, self.cluster).assessment)
        except (ConfigError, FileUnreadable) as error:
            reason = f"cannot check the cluster from this machine: {error}"
            now = self.context.clock.now()
            return CurrentClusterState(now, QuorumStatus.CANNOT_TELL, reason, "etcd-dr doctor")

    @property
    def statefulset_name(self) -> str:
        section = self.target.require_control_plane().pods
        return section.statefulset if section is not None else ""

    def is_statefulset_held(self) -> bool:
        section = self.target.control_plane.pods if self.target.control_plane is not None else None
        if section is None:
            return False
        try:
            return self.dependencies.is_statefulset_held(section)
        except KubernetesError:
            return False  # the hold or the assessment that follows reports the error

    def resolve_recovery_id(self, id_prefix: str | None) -> str | None:
        lock = None if self.no_store_writes else self.find_lock(include_leftover=True)
        return select_recovery_id(self.journal(), id_prefix, lock=lock)

    def find_lock(self, *, include_leftover: bool = False) -> RecoveryLock | None:
        """Return the lock of an unfinished recovery, or None if there is no lock or the store cannot be read."""
        archive = self.shared_archive
        try:
            return read_lock(archive, include_leftover=include_leftover) if archive is not None else None
        except EtcdDrError:
            return None  # a recovery reports the error when it tries to acquire the lock

    def _try_key(self, snapshot: Snapshot | None) -> tuple[EtcdDrError | None, str]:
        """Test whether a snapshot can be decrypted, and return (error, message).

        The error is set only if the decryption key is missing or unusable. A missing key does not rule out a restore,
        because the plan can be run on another machine that has the key.
        """
        if snapshot is None or self.stores is None or not snapshot.summary.is_encrypted:
            return None, ""
        problem = try_key(snapshot, self.archive, decoder=lambda: self.dependencies.decoder(self.target))
        if problem is None:
            return None, DECRYPTABLE_SNAPSHOT
        lacks_key = isinstance(problem, DecryptionFailed | IdentityMissing | RecipientInvalid | FileUnreadable)
        return problem if lacks_key else None, f"the snapshot cannot be read on this machine: {problem}"

    def plan(
        self, overview: RecoveryOverview, options: PlanOptions = DEFAULT_OPTIONS, chosen: Candidate | None = None
    ) -> Plan:
        """Return a plan to run later, with its consequences for workloads."""
        plan = self.complete_plan(self.draft_plan(overview, options, chosen), options)
        if not needs_preview(plan, options):
            return plan
        return preview_workloads(plan, overview.assessment, options, self.ports())

    def draft_plan(self, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None) -> PlanDraft:
        result = overview.result
        plan = self._build_plan(overview, options, chosen)
        if obstacles := find_obstacles(plan, self.control_plane, now=self.context.clock.now()):
            layout = replace(overview.assessment.kubernetes, obstacles=obstacles)
            result = replace(overview.result, assessment=replace(overview.assessment, kubernetes=layout))
            plan = self._build_plan(replace(overview, result=result), options, chosen)
        return PlanDraft(plan, result, compare_versions(plan, result, self.ports))

    def complete_plan(self, draft: PlanDraft, options: PlanOptions) -> Plan:
        plan = with_version_choice(draft.plan, draft.versions, options, draft.result.snapshots_for(draft.plan))
        planned_files: dict[str, dict[str, bytes]] = {}
        if draft.versions is not None and options.match_snapshot_version:
            for node, manifests in draft.versions.manifests.items():
                planned_files[node] = {path: manifest.body for path, manifest in manifests.items()}
        plan = self._with_config_differences(self._with_environment_differences(plan, draft.result, planned_files))
        self.check_encryption(plan)
        return plan

    def _build_plan(self, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None) -> Plan:
        author = PlanAuthor(self.author, __version__, self.context)
        old_nodes = self._old_nodes(overview.assessment)
        find_lost = partial(self._find_lost_files, old_nodes, restore_files=options.restore_files)
        plan = plan_recovery(
            overview.result, overview.candidates, author=author, chosen=chosen, options=options, find_lost=find_lost
        )
        if options.restore_files and not any(step.kind == "replace-files" for step in plan.steps):
            raise UsageError(
                "--restore-file has no effect because the plan does not overwrite any control-plane files",
                subject=f"--restore-file {' --restore-file '.join(options.restore_files)}",
                next_step="Remove --restore-file. It is only needed to overwrite files that differ from the snapshot. "
                "Missing files are restored automatically.",
            )
        if separate := {node.node for node in overview.assessment.kubernetes.separate_nodes} & {*plan.required_nodes}:
            addresses = self._node_addresses(plan, overview.assessment)
            plan = plan.model_copy(
                update={"api_servers": {name: addresses.get(name, name) for name in sorted(separate)}}
            )
        if plan.new_machines:
            lost = tuple(m.node for m in lost_members(overview.assessment) if m.node and not m.is_new_machine)
            plan = plan.model_copy(
                update={"addresses": self._node_addresses(plan, overview.assessment), "lost_nodes": lost}
            )
        return self._with_node_fixes(plan)

    def _with_config_differences(self, plan: Plan) -> Plan:
        """Add what the comparison of the Talos machine configurations finds before the data is downloaded."""
        step = next((step for step in plan.steps if isinstance(step, TalosCompareConfigs)), None)
        if step is None:
            return plan
        try:
            differences = find_config_differences(step, plan, self.ports())
        except Cancelled:
            raise
        except EtcdDrError:
            return plan  # The step reports the error. The plan may be run with other credentials.
        return plan.model_copy(update={"surroundings": (*differences, *plan.surroundings)})

    def _with_node_fixes(self, plan: Plan) -> Plan:
        nodes = self.control_plane.nodes if self.control_plane is not None else ()
        used = needs_by_node(plan.steps, plan.platform).keys() - plan.new_machines.keys()
        names = [node.name for node in nodes if node.name in used and isinstance(node, KubeletNode)]
        return with_node_fixes(plan, examine_setup(self.control_plane, names), now=self.context.clock.now())

    def _old_nodes(self, assessment: Assessment) -> ControlPlane | None:
        """Return the nodes to compare with a snapshot. The files of the old nodes do not fit new machines."""
        if self.control_plane is None or not (assessment.new_machines or assessment.kubernetes.separate_nodes):
            return self.control_plane
        kept = {m.node for m in assessment.members if m.node_state.value is not None and not m.is_new_machine}
        return SelectedNodes(self.control_plane, {*kept, *separate_writers(assessment, kept)})

    def _node_addresses(self, plan: Plan, assessment: Assessment) -> dict[str, str]:
        section = self.target.control_plane
        if section is None and self.target.talos is not None:
            addresses = {member.node: member.node for member in assessment.members if member.node}
            return addresses | {node: address for address, node in plan.moves.items()}
        nodes = section.nodes if section is not None else self.target.new_nodes
        return {node.name: node.address or node.name for node in nodes}

    def _with_environment_differences(
        self, plan: Plan, result: AssessmentResult, planned_files: Mapping[str, Mapping[str, bytes]]
    ) -> Plan:
        snapshots = result.snapshots_for(plan)
        snapshot = next((stored for stored in snapshots if str(stored.id) == plan.facts.snapshot_id), None)
        restores = snapshot is not None
        if plan.method in (RecoveryMethod.REBUILD, RecoveryMethod.REPLACE):
            snapshot = snapshot_with_companions(result, plan.chosen) or next(reversed(snapshots), None)
        if snapshot is None or self.stores is None:
            return plan
        differences = self.dependencies.find_differences(
            snapshot,
            self.target,
            self.archive,
            control_plane=self._old_nodes(result.assessment),
            planned_files=planned_files,
            restores=restores,
            restore_files={step.node: tuple(step.files) for step in plan.steps if isinstance(step, ReplaceFiles)},
        )
        if plan.kubernetes_gap or any(isinstance(step, DeleteNodes) for step in plan.steps):
            differences = tuple(difference for difference in differences if difference.code != GONE_NODES)
        replaced = plan.new_machines.values()
        uninspected_nodes = [
            member.node
            for member in result.assessment.members
            if member.node and member.node_state.value is None and member.name not in replaced
        ]
        if result.assessment.is_talos:
            uninspected_nodes = []  # A step compares every node that takes part.
        manual_checks = manual_comparison_hints(
            snapshot.manifest.expects, uninspected_nodes, snapshot_id=str(snapshot.id)
        )
        return plan.model_copy(
            update={
                "surroundings": (*plan.surroundings, *differences),
                "afterwards": (*manual_checks, *plan.afterwards),
            }
        )

    def check_encryption(self, plan: Plan) -> None:
        """Check in advance that the snapshots taken during the recovery can be encrypted."""
        if not self._takes_snapshot(plan):
            return
        encryption = self._with_recipients_for(plan).target.require_recipients()
        ensure_configured(self.dependencies.encoder(self.target, encryption))
        if self.target.encryption.enabled and not encryption.enabled:
            self.warn(
                "the stored snapshots are unencrypted, so this recovery also saves unencrypted snapshots. To "
                "encrypt them, specify a public key with --recipient KEY."
            )
        user_recipients = {*self.target.encryption.recipients, *self.dependencies.known_keys(encryption).recipients}
        if from_store := [recipient for recipient in encryption.recipients if recipient not in user_recipients]:
            self.warn(
                "no recipient (public key) is configured, so new snapshots will be encrypted to the same "
                f"public key as an earlier snapshot ({escape_unprintable(', '.join(from_store))}). If this key is not "
                "yours, "
                "specify your public key with --recipient KEY or your private key with --identity FILE."
            )
        if encryption.recipients != self.target.encryption.recipients:
            self._warn_about_old_key(encryption.recipients)

    def _warn_about_old_key(self, derived_recipients: Sequence[str]) -> None:
        """Warn if the recovery and the newest snapshot use different encryption keys.

        This can happen after a key rotation.
        """
        newest = read_catalog(self.archive).newest
        current = recipients_of(newest.manifest.stages) if newest is not None else frozenset()
        if current and current.isdisjoint(derived_recipients):
            self.warn(
                "this recovery will encrypt new snapshots to "
                f"{escape_unprintable(', '.join(derived_recipients))}, but "
                "the newest snapshot uses a different key. If you have rotated the key, specify your current public "
                "key with --recipient KEY."
            )

    def for_plan(self, plan: Plan) -> Self:
        """Return the session with which to run or resume a plan."""
        session = self._with_recipients_for(plan).with_store_access_of(plan)
        if session.target.encryption.enabled and self._inherits_kubeadm_files(plan):
            companions = self.target.control_plane_files.model_copy(update={"kubeadm": True})
            session = replace(session, target=session.target.replace(control_plane_files=companions))
        return replace(session, target=self.dependencies.target_after(session, plan))

    def with_store_access_of(self, plan: Plan | None) -> Self:
        """Return a session that does not write to the store if the plan says that it may be another cluster's."""
        return replace(self, no_store_writes=True) if plan is not None and plan.is_store_foreign else self

    def _with_recipients_for(self, plan: Plan) -> Self:
        encryption = self.target.encryption
        is_configured = not encryption.enabled or encryption.recipients or encryption.recipients_files
        if is_configured or self.stores is None or not self._takes_snapshot(plan):
            return self
        catalog = read_catalog(self.archive)
        restored = (snapshot for snapshot in catalog.all_snapshots if str(snapshot.id) == plan.facts.snapshot_id)
        derived = derive_encryption(
            encryption, self.dependencies.known_keys(encryption), catalog, next(restored, catalog.newest_verified)
        )
        return replace(self, target=self.target.replace(encryption=derived))

    def _inherits_kubeadm_files(self, plan: Plan) -> bool:
        """Return whether the recovery's snapshots should have the kubeadm files because the regular snapshots do.

        Otherwise, the newest snapshot after the recovery would not be sufficient for a rebuild.
        """
        is_unset = "kubeadm" not in self.target.control_plane_files.model_fields_set
        has_shell = plan.platform in ("static-pod", "systemd")
        if not is_unset or not has_shell or self.stores is None or not self._takes_snapshot(plan):
            return False
        try:
            snapshots = read_catalog(self.archive).snapshots
        except StoreError:
            return False  # The step that takes the snapshot reports the error.
        regular = [snapshot for snapshot in snapshots if snapshot.summary.reason != "recovery"]
        # A cluster with an external CA or an external etcd does not have the other keys.
        return bool(regular) and {"ca.crt", "sa.key"}.isdisjoint(missing_identity_files(regular[-1].manifest))

    def _takes_snapshot(self, plan: Plan) -> bool:
        return not self.no_store_writes and any(step.kind == "take-snapshot" for step in plan.steps)

    def _find_lost_files(
        self, nodes: ControlPlane | None, snapshot: Snapshot, *, restore_files: Sequence[str] = ()
    ) -> MissingCompanions:
        """Find the control-plane files that are missing from the nodes, and check whether the snapshot contains them.

        `restore_files` lists existing files that the user wants to overwrite. If `restore_files` is not empty and the snapshot's
        control-plane files cannot be read, an error is raised.
        """
        if nodes is None or self.stores is None:
            return NO_MISSING_COMPANIONS
        missing = find_missing_companions(nodes, snapshot.manifest.companions, deadline=_FILE_SECONDS)
        if not missing and not restore_files:
            return NO_MISSING_COMPANIONS
        facts = snapshot.manifest.companions
        replaced: Mapping[str, Mapping[str, str]] = {}
        try:
            decoder = self.dependencies.decoder(self.target)
            if facts is not None:
                files = read_companions(self.archive, snapshot.id, facts, decoder=decoder)
                if restore_files:
                    replaced = choose_replacement_files(nodes, files, restore_files, deadline=_FILE_SECONDS)
        except EtcdDrError:
            if restore_files:
                raise
            facts = None  # the plan will instruct the user to restore the files manually
        return MissingCompanions(
            missing, can_be_opened=facts is not None, replaced=replaced, snapshot_id=str(snapshot.id)
        )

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
        if plan.required_nodes and self.target.talos is None:
            self.target.require_control_plane()

    def ports(
        self,
        *,
        trust_unsigned: Sequence[str] = (),
        confirm_manual_step: Callable[[ManualStep], bool] | None = None,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> RecoveryPorts:
        """Return the dependencies needed to run a recovery.

        `trust_unsigned` lists full recovery IDs. Records of these recoveries are accepted without a trusted signature.
        """
        dependencies = self.dependencies.for_execution(self, trust_unsigned=trust_unsigned)
        return replace(
            dependencies,
            confirm_manual_step=confirm_manual_step,
            on_wait=on_wait,
            warn=self.warn,
            complete_report_command=self.complete_report_command,
        )

    def toolset(self) -> BackupCheckDependencies:
        return self.dependencies.toolset(self)

    def journal(self) -> JournalStore:
        return self.dependencies.journal(self)

    def _assess_cluster(
        self,
        statements: Mapping[str, UserDeclaration],
        *,
        apply_trust: Callable[[Catalog], Catalog],
        moves: Mapping[str, str] | None = None,
        absent: AbsentMachines | None = None,
    ) -> AssessmentResult:
        ports = self.dependencies.for_assessment(self)
        return assess_cluster(
            ports, self.cluster, statements=statements, apply_trust=apply_trust, moves=moves, absent=absent
        )
