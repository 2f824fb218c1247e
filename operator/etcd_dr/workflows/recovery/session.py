"""What a recovery is looked at, planned and carried out with: store, nodes and members, and what a person said.

- `etcd-dr recover` and the operator's EtcdRecovery open one each, and differ in nothing below it.
- What the configuration does not name is left out, and the assessment says so.
- Looks and plans change nothing; only `ports` leads to what does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Protocol, Self

from etcd_dr import __version__
from etcd_dr.config import Target
from etcd_dr.config.connections import PodsSection
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.nodes.surroundings import Difference, compare_by_hand
from etcd_dr.domain.recovery.assessment import Assessment, Present, QuorumStatus, Statement
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, NOTHING_LOST, Candidate, LostFiles, PlanOptions, Way
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.steps import ByHand, ReplaceFiles
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.keys import KeysAtHand, derive_recipients
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.selection import trust_named
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import plain
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    DecryptionFailed,
    EtcdDrError,
    FileUnreadable,
    IdentityMissing,
    KubernetesError,
    RecipientInvalid,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.machine import EtcdPrograms, JournalStore, find_restore_tools
from etcd_dr.ports.object_store import Decoder, Encoder, ObjectStore
from etcd_dr.workflows import ensure_configured
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.readiness.kit import try_key
from etcd_dr.workflows.recovery.plan import (
    AssessPorts,
    LogReader,
    PlanAuthor,
    Survey,
    assess_cluster,
    facts_for,
    plan_recovery,
    propose_recovery,
    read_log,
    snapshot_with_companions,
)
from etcd_dr.workflows.recovery.status import only_unfinished, read_lock
from etcd_dr.workflows.recovery.work import RecoveryPorts
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.companions import choose_files, find_missing_companions, read_companions
from etcd_dr.workflows.watched.look import ExternalBackupDependencies, WatchOrder, read_newest_good
from etcd_dr.workflows.watched.store import WatchedStore

_FILE_SECONDS = 15.0
_NEWEST_BACKUPS = 20
"""How many of another tool's files are tried before a recovery goes on with an older one."""
NAME_A_KEY = "--identity FILE"


class SessionDependencies(Protocol):
    """Builds the adapters that a recovery session needs.

    The methods take the target or the session as an argument, because keys can be added to a session after it opens.
    """

    def decoder(self, target: Target) -> Decoder: ...

    def encoder(self, target: Target, encryption: EncryptionSection) -> Encoder:
        """Return an encoder that uses `encryption` instead of the target's encryption settings."""

    def known_keys(self, encryption: EncryptionSection) -> KeysAtHand: ...

    def etcd_programs(self, target: Target) -> EtcdPrograms: ...

    def log_reader(self, target: Target, archive: Archive) -> LogReader: ...

    def journal(self, session: Session) -> JournalStore: ...

    def scan_request(self, target: Target, *, taken_by: str, newest: int, at_once: int) -> WatchOrder: ...

    def for_external_backups(self, target: Target, archive: Archive) -> ExternalBackupDependencies: ...

    def for_assessment(self, session: Session) -> AssessPorts: ...

    def for_execution(self, session: Session, *, trust_unsigned: Sequence[str]) -> RecoveryPorts: ...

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
        put_back: Mapping[str, tuple[str, ...]],
    ) -> tuple[Difference, ...]:
        """Compare the environment recorded in a snapshot with the current nodes and etcd credentials."""


@dataclass(frozen=True, slots=True)
class Choice:
    """What the user said: about members, and about the plan to make. `typed`: the same as options, each behind a space."""

    statements: Mapping[str, Statement] = field(default_factory=dict)
    options: PlanOptions = DEFAULT_OPTIONS
    typed: str = ""


NO_CHOICE = Choice()


def need_checked_members(target: Target) -> None:
    """Raise UsageError where the members' certificates are not checked: then no recovery is carried out."""
    if target.etcd is not None and target.etcd.trusts_anyone:
        # It stops etcd and removes members by what the members say: an impostor could have it end a good one.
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
class Look:
    """One assessment of the cluster, with every recovery method. `lock` belongs to an unfinished recovery.

    `restored_snapshot` is the snapshot that a restore would use. `key_error` is set if no available key decrypts it.
    """

    survey: Survey
    candidates: tuple[Candidate, ...]
    lock: RecoveryLock | None = None
    restored_snapshot: Snapshot | None = None
    key_error: EtcdDrError | None = None

    @property
    def assessment(self) -> Assessment:
        return self.survey.assessment


def _restored_snapshot(candidates: Sequence[Candidate], survey: Survey) -> Snapshot | None:
    targets = {candidate.target for candidate in candidates if candidate.way is Way.RESTORE}
    snapshots = survey.catalogue.value.snapshots if survey.catalogue.value else ()
    return next((snapshot for snapshot in snapshots if str(snapshot.id) in targets), None)


def _completed(candidate: Candidate, completed: Callable[[str], str]) -> Candidate:
    return candidate.model_copy(update={"manual_steps": tuple(map(completed, candidate.manual_steps))})


def _with_more(candidate: Candidate, reasons: Sequence[str], switches: Sequence[str]) -> Candidate:
    """Return a way that restores a snapshot with more to know, and with more options in its command; any other as it is."""
    if candidate.way is not Way.RESTORE:
        return candidate
    more = {"reasons": (*candidate.reasons, *reasons), "switches": (*candidate.switches, *switches)}
    return candidate.model_copy(update=more)


@dataclass(frozen=True, slots=True)
class Session:
    """`store` None: none is configured. `control_plane` None: no nodes are, or Talos drives them.

    `by` is who makes its plans; `completed` makes our commands in a text ready to be pasted. `note` prints a line for
    the user. `node_error` is the reason why a search for the nodes failed.
    """

    target: Target
    store: ObjectStore | None
    layout: ClusterLayout
    control_plane: ControlPlane | None
    context: Context
    state_dir: Path
    without_store: bool = False
    by: str = ""
    completed: Callable[[str], str] = str
    note: Callable[[str], None] = lambda _: None
    node_error: EtcdDrError | None = None
    dependencies: SessionDependencies = field(kw_only=True)

    @property
    def archive(self) -> Archive:
        """Where the cluster's snapshots are kept, if there is a store."""
        if self.store is None:
            raise AssertionError("cannot access snapshots because no store is configured")
        return Archive(self.store, self.layout, self.context)

    def look(self, choice: Choice = NO_CHOICE) -> Look:
        """Look at everything and propose. Raises UsageError, SnapshotNotFound, SnapshotAmbiguous."""
        unread = self._read_new_backups()
        survey = self._survey(
            choice.statements, lambda catalogue: trust_named(catalogue, choice.options.trust_unsigned)
        )
        tools = [program.version for program in find_restore_tools(self.dependencies.etcd_programs(self.target))]
        logged = (
            read_log(survey, self.dependencies.log_reader(self.target, self.archive), options=choice.options)
            if self.store
            else None
        )
        candidates = propose_recovery(survey, options=choice.options, tools=tools, logged=logged)
        restored = _restored_snapshot(candidates, survey)
        key_error, told = self._try_key(restored)
        if survey.assessment.server is not None:  # its steps are commands, some of them ours
            candidates = tuple(_completed(each, self.completed) for each in candidates)
        reasons = [*filter(None, (told, unread))]
        switches = [NAME_A_KEY] if key_error is not None else []
        candidates = tuple(_with_more(each, reasons, switches) for each in candidates)
        return Look(survey, candidates, self.lock(), restored, key_error)

    def with_identity(self, path: Path) -> Self:
        """Return the session with one more file that may open snapshots."""
        encryption = self.target.encryption
        files = (*encryption.identity_files, path)
        return replace(
            self, target=replace(self.target, encryption=encryption.model_copy(update={"identity_files": files}))
        )

    def _read_new_backups(self) -> str:
        """Read what another tool has written since somebody looked last, and return what keeps that from being done."""
        if not isinstance(self.store, WatchedStore):
            return ""
        order = self.dependencies.scan_request(self.target, taken_by=self.by, newest=_NEWEST_BACKUPS, at_once=1)
        ports = self.dependencies.for_external_backups(self.target, self.archive)
        try:
            read_newest_good(order, self.store.files, ports=ports)
        except Cancelled:
            raise
        except EtcdDrError as error:
            return f"newer external backups may exist but could not be read: {error}"
        return ""

    def look_now(self) -> Present | None:
        """Return how the cluster stands now; None where the configuration names neither members nor nodes.

        A machine that has the store alone, and not the files that members or nodes ask for, cannot tell.
        """
        target = self.target
        if target.etcd is None and target.talos is None and self.control_plane is None:
            return None
        try:
            return Present.of(self._survey({}).assessment)
        except (ConfigError, FileUnreadable) as error:
            reason, now = f"cannot check the cluster from this machine: {error}", self.context.clock.now()
            return Present(now, QuorumStatus.CANNOT_TELL, reason, "etcd-dr recover assess")

    def is_statefulset_held(self) -> bool:
        """Return whether etcd-dr is blocking pod scheduling for the members' StatefulSet. False if that is unknown."""
        section = self.target.control_plane.pods if self.target.control_plane is not None else None
        if section is None:
            return False
        try:
            return self.dependencies.is_statefulset_held(section)
        except KubernetesError:
            return False  # the hold or the assessment that follows reports the error

    def unfinished(self, said: str | None) -> str | None:
        """Return which recovery is meant, as `only_unfinished` does."""
        return only_unfinished(self.journal(), said, lock=None if self.without_store else self.lock())

    def lock(self) -> RecoveryLock | None:
        """Return the lock of a recovery that has not ended; None also where the store cannot be asked."""
        try:
            return read_lock(self.archive) if self.store is not None else None
        except EtcdDrError:
            return None  # the run that would need it says so

    def _try_key(self, meant: Snapshot | None) -> tuple[EtcdDrError | None, str]:
        """Return the error if no key decrypts the snapshot, and a sentence that reports the result.

        A restore stays possible without a key, because a plan can be created on one machine and run on another.
        """
        if meant is None or self.store is None or not meant.summary.is_encrypted:
            return None, ""
        problem = try_key(meant, self.archive, decoder=lambda: self.dependencies.decoder(self.target))
        if problem is None:
            return None, "the snapshot can be decrypted on this machine"
        lacks_key = isinstance(problem, DecryptionFailed | IdentityMissing | RecipientInvalid | FileUnreadable)
        return problem if lacks_key else None, f"the snapshot cannot be read on this machine: {problem}"

    def plan(self, look: Look, options: PlanOptions = DEFAULT_OPTIONS, chosen: Candidate | None = None) -> Plan:
        """Return the plan of `chosen`, else of what `options` names or is recommended.

        Raises NothingPossible, and what `check_encryption` does.
        """
        author = PlanAuthor(self.by, __version__, self.context)
        find_lost = partial(self._find_lost, put_back=options.put_back)
        made = plan_recovery(
            look.survey, look.candidates, author=author, chosen=chosen, options=options, find_lost=find_lost
        )
        if options.put_back and not any(step.kind == "replace-files" for step in made.steps):
            raise UsageError(
                "--put-back has no effect because the plan does not overwrite any companion files",
                subject=f"--put-back {' --put-back '.join(options.put_back)}",
                next_step="Remove --put-back. It is only needed to overwrite files that differ from the snapshot. "
                "Missing files are restored automatically.",
            )
        self.check_encryption(made)
        return self._with_surroundings(made, look.survey)

    def _with_surroundings(self, plan: Plan, survey: Survey) -> Plan:
        """Add where the snapshot that the plan restores does not fit the nodes and logins of today.

        Where the data comes from members, the nodes are compared with the newest snapshot that has files of theirs.
        """
        found = survey.catalogue.value.snapshots if survey.catalogue.value else ()
        meant = next((each for each in found if str(each.id) == plan.facts.snapshot_id), None)
        restores = meant is not None
        if plan.way in (Way.REBUILD, Way.REPLACE):
            meant = snapshot_with_companions(survey, plan.chosen) or next(reversed(found), None)
        if meant is None or self.store is None:
            return plan
        differences = self.dependencies.find_differences(
            meant,
            self.target,
            self.archive,
            control_plane=self.control_plane,
            restores=restores,
            put_back={step.node: tuple(step.files) for step in plan.steps if isinstance(step, ReplaceFiles)},
        )
        unseen = [m.node for m in survey.assessment.members if m.node and m.node_state.value is None]
        by_hand = compare_by_hand(meant.manifest.expects, unseen, snapshot_id=str(meant.id))
        return plan.model_copy(update={"surroundings": differences, "afterwards": (*by_hand, *plan.afterwards)})

    def check_encryption(self, plan: Plan) -> None:
        """Raise ConfigError, FileUnreadable, RecipientInvalid now where the plan's snapshots could not be encrypted."""
        if not self._takes_snapshot(plan):
            return
        encryption = self.with_recipients_for(plan).target.need_recipients()
        ensure_configured(self.dependencies.encoder(self.target, encryption))
        own = {*self.target.encryption.recipients, *self.dependencies.known_keys(encryption).recipients}
        if from_store := [recipient for recipient in encryption.recipients if recipient not in own]:
            self.note(
                "note: no recipient (public key) is configured, so new snapshots will be encrypted to the same "
                f"public key as an earlier snapshot ({plain(', '.join(from_store))}). If this key is not yours, "
                "specify your public key with --recipient KEY or your private key with --identity FILE."
            )
        if encryption.recipients != self.target.encryption.recipients:
            self._warn_about_old_key(encryption.recipients)

    def _warn_about_old_key(self, derived_recipients: Sequence[str]) -> None:
        """Warn if the newest snapshot is encrypted only to other recipients, as it is after a key rotation."""
        newest = read_catalogue(self.archive).newest
        current = recipients_of(newest.manifest.stages) if newest is not None else frozenset()
        if current and current.isdisjoint(derived_recipients):
            self.note(
                f"warning: this recovery will encrypt new snapshots to {plain(', '.join(derived_recipients))}, but "
                "the newest snapshot uses a different key. If you have rotated the key, specify your current public "
                "key with --recipient KEY."
            )

    def with_recipients_for(self, plan: Plan) -> Self:
        """Return the session with recipients for the plan's snapshots, derived if none is configured."""
        encryption = self.target.encryption
        is_configured = not encryption.enabled or encryption.recipients or encryption.recipients_files
        if is_configured or self.store is None or not self._takes_snapshot(plan):
            return self
        catalogue = read_catalogue(self.archive)
        restored = (snapshot for snapshot in catalogue.everything if str(snapshot.id) == plan.facts.snapshot_id)
        recipients = derive_recipients(
            self.dependencies.known_keys(encryption), next(restored, catalogue.newest_proven)
        )
        return replace(
            self, target=self.target.replace(encryption=encryption.model_copy(update={"recipients": recipients}))
        )

    def _takes_snapshot(self, plan: Plan) -> bool:
        return not self.without_store and any(step.kind == "take-snapshot" for step in plan.steps)

    def _find_lost(self, snapshot: Snapshot, *, put_back: Sequence[str] = ()) -> LostFiles:
        """Return which of a snapshot's companions the nodes lack, and whether they can be opened here.

        `put_back`: files that are there and are to be replaced; then what keeps the companions closed is raised.
        """
        if self.control_plane is None or self.store is None:
            return NOTHING_LOST
        lacking = find_missing_companions(self.control_plane, snapshot.manifest.companions, deadline=_FILE_SECONDS)
        if not lacking and not put_back:
            return NOTHING_LOST
        facts = snapshot.manifest.companions
        replaced: Mapping[str, Mapping[str, str]] = {}
        try:
            decoder = self.dependencies.decoder(self.target)
            if facts is not None:
                files = read_companions(self.archive, snapshot.id, facts, decoder=decoder)
                if put_back:
                    replaced = choose_files(self.control_plane, files, put_back, deadline=_FILE_SECONDS)
        except EtcdDrError:
            if put_back:
                raise
            facts = None  # the files are left to the user, and the plan says so
        return LostFiles(lacking, can_be_opened=facts is not None, replaced=replaced, snapshot_id=str(snapshot.id))

    def facts_now(self, plan: Plan) -> PlanFacts:
        """Return the plan's facts as they are now."""
        return facts_for(plan, self._survey(plan.statements, lambda found: found.trusting(plan.trusted_unsigned)))

    def need_nodes(self, plan: Plan) -> None:
        """Raise ConfigError where a plan drives nodes that no configuration describes here."""
        if plan.driven_nodes and self.target.talos is None:
            self.target.need_control_plane()

    def ports(
        self, *, trust_unsigned: Sequence[str] = (), ask_for_hands: Callable[[ByHand], bool] | None = None
    ) -> RecoveryPorts:
        """Return what carries recoveries out. `trust_unsigned` are those that a person vouches for, by their whole ids.
        `ask_for_hands` as in RecoveryPorts."""
        ports = self.dependencies.for_execution(self, trust_unsigned=trust_unsigned)
        return replace(ports, ask_for_hands=ask_for_hands)

    def journal(self) -> JournalStore:
        """Return where this cluster's recoveries are kept."""
        return self.dependencies.journal(self)

    def _survey(
        self, statements: Mapping[str, Statement], trusting: Callable[[Catalogue], Catalogue] = lambda found: found
    ) -> Survey:
        ports = self.dependencies.for_assessment(self)
        return assess_cluster(ports, self.layout, statements=statements, trusting=trusting)
