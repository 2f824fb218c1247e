"""Take one snapshot: from the choice of a member to the manifest that makes it exist.

1. Remove scratch files that killed processes left behind.
2. Gather the companions, where some are asked for (companions.py).
3. Ask the members, and choose who serves (domain/snapshots/member_choice.py).
4. Make sure that the prefix belongs to this cluster (claim.py): by its id, and before step 6 by what the member sent.
5. Try one member after another (attempt.py): a member that fails is left for the next one, a store or a disk that fails
   ends the run, because no other member would change it. A damaged database is tried on one other member: two of them
   are a finding of their own. Where the connection to the only member broke, 3 to 5 begin anew. The API server's key
   files are tried on its plain copy (expectations.py), the log of changes is compared with it
   (workflows/changes/compare.py), and its member list with the cluster's (domain/health/membership.py).
6. Write the companions and the proofs, then the manifest (commit.py).

Until step 6 nothing is visible, whatever goes wrong and wherever. A proof that *failed* against live members does not
stop the commit: the copy is sound in itself and may be the last good one of a cluster that is falling apart. It is
recorded as failed, so that the snapshot does not pass for a proven one, and the outcome says so.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__
from etcd_dr.domain.cluster import EtcdVersion, MemberList, id_text
from etcd_dr.domain.health.membership import advise
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.signatures import sign_it_elsewhere
from etcd_dr.domain.snapshots.companions import closed_secrets
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, CompanionsFacts, KeyFileTrial, Manifest, SourceFacts
from etcd_dr.domain.snapshots.member_choice import MemberChoice, RankedMember, choose_member, no_candidate
from etcd_dr.domain.snapshots.proof import Proof, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import MisrecordedMember, correct_members
from etcd_dr.domain.usage import UsageTable
from etcd_dr.errors import (
    AccessDenied,
    Busy,
    Cancelled,
    EtcdDrError,
    EtcdError,
    ForeignCluster,
    MemberUnreachable,
    NoUsableMember,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Pause, Phase
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.machine import GatheredFiles
from etcd_dr.workflows import ensure_configured
from etcd_dr.workflows.health.observe_members import LiveCluster, observe_members
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, Attempt, AttemptDependencies, Received, SnapshotHooks
from etcd_dr.workflows.snapshots.claim import Claim, claim_for, meant_clusters
from etcd_dr.workflows.snapshots.commit import (
    commit_snapshot,
    database_facts,
    discard_folder,
    stored_usage,
    topology_of,
)
from etcd_dr.workflows.snapshots.companions import CompanionOrder, gather_companions, store_companions
from etcd_dr.workflows.snapshots.expectations import find_expectations, try_key_files
from etcd_dr.workflows.snapshots.verify import VerifyDependencies
from etcd_dr.workflows.upkeep.record import await_defragmentation

_DAMAGED_TRIES = 2


class TakeSnapshotDependencies(AttemptDependencies, VerifyDependencies, Protocol):
    """Dependencies for taking a snapshot, which may verify an older snapshot to identify the cluster."""

    @property
    def companions(self) -> CompanionOrder | None: ...

    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def pause(self) -> Pause: ...


@dataclass(frozen=True, slots=True)
class SnapshotOrder:
    """What is asked for. `endpoint` names the member; None: the best one. `reason` is a word for the manifest.

    `cluster_id` is the etcd cluster that is meant where the endpoints lead to several; None: the store's marker says it.
    """

    reason: str
    taken_by: str
    endpoint: str | None = None
    cluster_id: int | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    fencing: int | None = None
    accept_new_cluster_id: bool = False
    platform: str = "etcd"


@dataclass(frozen=True, slots=True)
class FailedAttempt:
    """A member that was tried in vain."""

    member: str
    endpoint: str
    code: str
    reason: str
    duration_seconds: float


@dataclass(frozen=True, slots=True)
class SnapshotOutcome:
    """A committed snapshot, and how it came about. `phases` overlap: their seconds add up to more than the whole."""

    snapshot: Snapshot
    choice: MemberChoice
    source: RankedMember
    failed_attempts: tuple[FailedAttempt, ...]
    phases: tuple[Phase, ...]
    warnings: tuple[str, ...]
    duration_seconds: float
    usage: UsageTable | None = None
    """With all names, whatever the manifest may have."""

    @property
    def failed_proofs(self) -> tuple[Proof, ...]:
        """Proofs that were carried out and whose answer is no; any of them means that a human must act."""
        return tuple(p for p in self.snapshot.proofs if p.result is ProofResult.FAILED)


def take_snapshot(
    order: SnapshotOrder, *, ports: TakeSnapshotDependencies, hooks: SnapshotHooks = NO_HOOKS
) -> SnapshotOutcome:
    """Take a snapshot and return it with its proofs.

    Raises NoUsableMember or the only member's own error, SnapshotDamaged, ForeignCluster, StoreError,
    LocalStorageFull, Cancelled; in each case nothing is visible in the store.
    """
    return _Run(order, ports, hooks, ports.context.clock.monotonic()).carry_out()


@dataclass(slots=True)
class _Run:
    """One run: its order, its ports, and what has been learnt so far."""

    order: SnapshotOrder
    ports: TakeSnapshotDependencies
    hooks: SnapshotHooks
    begun: float
    failed: list[FailedAttempt] = field(default_factory=list)
    phases: list[Phase] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    gathered: GatheredFiles | None = None
    key_files: tuple[KeyFileTrial, ...] = ()
    misrecorded: tuple[MisrecordedMember, ...] = ()
    expects: Expectations | None = None
    claim: Claim | None = None

    def carry_out(self) -> SnapshotOutcome:
        ensure_configured(self.ports.connector, self.ports.encoder)
        self.ports.archive.store.signatures.try_out()
        for name in self.ports.scratch.sweep():  # 1
            self.ports.archive.emit("scratch.swept", level="warning", file=name)
        self.gathered = self._gather()  # 2
        choice, listed, received = self._receive()  # 3 to 5
        self.warnings += received.source.warnings
        snapshot = self._commit(received, listed)  # 6
        return SnapshotOutcome(
            snapshot=snapshot,
            choice=choice,
            source=received.source,
            failed_attempts=tuple(self.failed),
            phases=tuple(self.phases),
            warnings=tuple(dict.fromkeys(self.warnings)),
            duration_seconds=self._seconds_since(self.begun),
            usage=received.status.usage.table if received.status.usage else None,
        )

    def _receive(self) -> tuple[MemberChoice, MemberList | None, Received]:
        """Return what a member sent, and the choice.

        Where the connection to the only one broke, members are looked at anew: it may be back, or its address may lead
        to another one. So they are after a member was being defragmented, which is waited for.
        """
        broken: MemberUnreachable | None = None
        has_waited = False
        while True:
            with observe_members(
                self.ports.connector, deadline=self.ports.limits.call_deadline, named_endpoint=self.order.endpoint
            ) as live:
                try:
                    choice = self._choose(live)  # 3
                except EtcdError as error:
                    raise broken or error from error.__cause__
                self.claim = claim_for(
                    choice.candidates[0].status.cluster_id,
                    claimed_by=self.order.taken_by,
                    accept_new_cluster_id=self.order.accept_new_cluster_id,
                    ports=self.ports,
                )  # 4
                if not has_waited and await_defragmentation(self.ports.archive, self.ports.pause):
                    has_waited = True
                    continue
                self.warnings += self.claim.warnings
                if broken is None:
                    self.phases.append(Phase("choosing", self._seconds_since(self.begun)))
                try:
                    received = self._try_members(choice, live)  # 5
                except MemberUnreachable as error:
                    if len(choice.candidates) > 1 or len(self.failed) >= self.ports.limits.attempts:
                        raise
                    broken = error
                else:
                    self._compare_members(received, live)
                    self._warn_of_downgrade(received)
                    self._warn_if_stale(received, live)
                    return choice, live.member_list, received

    def _seconds_since(self, begun: float) -> float:
        return self.ports.context.clock.monotonic() - begun

    def _gather(self) -> GatheredFiles | None:
        """Return the companions, with a warning for each that is missing; None where none are asked for."""
        if self.ports.companions is None:
            return None
        begun = self.ports.context.clock.monotonic()
        gathered = gather_companions(self.ports.companions, encoder=self.ports.encoder, context=self.ports.context)
        for missing in gathered.missing:
            self.warnings.append(f"companion file {missing.name} is missing: {missing.reason}")
            self.ports.archive.emit("companions.missing", level="warning", file=missing.name, reason=missing.reason)
        self.phases.append(Phase("gathering companions", self._seconds_since(begun), gathered.total_bytes))
        return gathered

    def _choose(self, live: LiveCluster) -> MemberChoice:
        choice = choose_member(
            live.members,
            quorum_revision=live.quorum_revision,
            cluster_ids=meant_clusters(self.ports.archive, live, requested_id=self.order.cluster_id),
            max_applied_lag=self.ports.limits.max_applied_lag,
            named_endpoint=self.order.endpoint,
        )
        for refused in choice.refused:
            self.ports.archive.emit(
                "snapshot.member_refused",
                level="warning",
                member=refused.observed.label,
                endpoint=refused.observed.endpoint,
                reason=refused.reason,
            )
        self.ports.context.raise_if_cancelled()  # then no member answered because none was waited for
        if not choice.candidates:
            raise no_candidate(choice, platform=self.order.platform)
        return choice

    def _try_members(self, choice: MemberChoice, live: LiveCluster) -> Received:
        tried = choice.candidates[: self.ports.limits.attempts]
        damaged = 0
        for candidate in tried:
            begun = self.ports.context.clock.monotonic()
            number = len(self.failed) + 1
            try:
                received = self._attempt(candidate, live, number)
            except ForeignCluster:  # all members have the same data
                raise
            except (EtcdError, SnapshotDamaged, Busy) as error:
                damaged += isinstance(error, SnapshotDamaged)
                self._note_failure(candidate, error, number, self._seconds_since(begun))
                if candidate is tried[-1] or damaged == _DAMAGED_TRIES:
                    raise self._given_up(error) from error
            else:
                self.phases += received.phases
                return received
        raise AssertionError("the last attempt must return or raise")

    def _attempt(self, candidate: RankedMember, live: LiveCluster, number: int) -> Received:
        observed = candidate.observed
        context = self.ports.context
        self.ports.archive.emit(
            "snapshot.member_chosen",
            member=observed.label,
            endpoint=observed.endpoint,
            reason=candidate.reason,
            attempt=number,
        )
        for warning in candidate.warnings:
            self.ports.archive.emit("snapshot.warning", level="warning", member=observed.label, reason=warning)
        snapshot_id = SnapshotId.create(context.clock.now(), context.tokens.token())
        is_unsure = self.claim is not None and self.claim.refusal is not None
        hooks = replace(self.hooks, look_into=self._look_into, looks_first=is_unsure)
        return Attempt(self.ports, hooks, snapshot_id, candidate, live).carry_out()

    def _look_into(self, plain: Path) -> None:
        """See what the plain file expects, and whether it is of this cluster; show it to whom it was promised, and try
        the key files."""
        cluster = self.ports.archive.cluster
        self.expects = find_expectations(plain, cluster=cluster, login=None, context=self.ports.context)
        if self.claim is not None:
            self.warnings += self.claim.confirm(plain, self.expects.content)
        if self.hooks.look_into is not None:
            self.hooks.look_into(plain)
        if self.ports.key_files is not None:
            files = self.gathered.files if self.gathered is not None else ()
            self.key_files = try_key_files(
                plain, files, key_files=self.ports.key_files, context=self.ports.context, is_quick=True
            )

    def _compare_members(self, received: Received, live: LiveCluster) -> None:
        """Find out whom the database's own member list is wrong about, and warn of what an upgrade would make of it."""
        source = received.source
        stored = received.status.stored_members(own_id=source.status.member_id or None)
        if live.member_list is None:
            self.misrecorded = stored.misrecorded()
            return
        members = list(live.member_list.members)
        if stored.misrecorded(members):  # one that was added meanwhile is in the file, and not yet in that list
            connection = live.connections[source.observed.endpoint]
            try:
                members += connection.member_list(linearizable=False, deadline=self.ports.limits.call_deadline).members
            except EtcdError:
                members += stored.members
        self.misrecorded = stored.misrecorded(members)
        version = EtcdVersion.parse(source.status.version)
        commands = platform_named(self.order.platform)
        for advice in advise(self.misrecorded, owner=source.observed.label, version=version, commands=commands):
            if not advice.is_note:
                self.warnings.append(hint(f"{advice.summary}.", advice.next_step))

    def _warn_if_stale(self, received: Received, live: LiveCluster) -> None:
        """Warn if a proxy selected a lagging member. Other sources are checked before they send a snapshot."""
        revision = received.status.current_revision
        if received.source.observed.is_proxy and revision < (live.quorum_revision or 0):
            self.warnings.append(
                hint(
                    f"the proxy selected a lagging member: the snapshot is at revision {revision}, but the cluster "
                    f"had reached revision {live.quorum_revision}. Take another snapshot:",
                    ShellCommand("etcd-dr snapshot save"),
                )
            )

    def _warn_of_downgrade(self, received: Received) -> None:
        """An etcd 3.5 that is restored from this snapshot does not start."""
        if received.status.downgrade_to is not None:
            # Imported here so that an ordinary snapshot does not load the health rules.
            from etcd_dr.domain.health.findings.member_files import describe_downgrade  # noqa: PLC0415

            version = EtcdVersion.parse(received.source.status.version)
            commands = platform_named(self.order.platform)
            found = describe_downgrade(received.status.downgrade_to, running=version, commands=commands)
            self.warnings.append(hint(f"{found.summary}.", found.next_step))

    def _note_failure(self, candidate: RankedMember, error: EtcdDrError, number: int, seconds: float) -> None:
        observed = candidate.observed
        self.failed.append(FailedAttempt(observed.label, observed.endpoint, error.code, error.message, seconds))
        self.warnings.append(f"{observed.label} failed to serve a snapshot: {error.message}")
        self.ports.archive.emit(
            "snapshot.attempt_failed",
            level="warning",
            member=observed.label,
            endpoint=observed.endpoint,
            attempt=number,
            error_code=error.code,
            reason=error.message,
        )

    def _given_up(self, error: EtcdDrError) -> EtcdDrError:
        is_refused_by_all = isinstance(error, AccessDenied) and {f.code for f in self.failed} == {error.code}
        is_one_address = len({f.endpoint for f in self.failed}) == 1
        if is_one_address or isinstance(error, SnapshotDamaged) or is_refused_by_all:
            return error
        return NoUsableMember(
            f"{len(self.failed)} members failed to serve a snapshot "
            f"({'; '.join(f'{each.member}: {each.reason}' for each in self.failed)})",
            subject=self.ports.archive.cluster,
            next_step=hint("No snapshot was stored. Check the health of the members:", ShellCommand("etcd-dr health")),
            context={f.member: f"{f.reason} ({f.code})" for f in self.failed},
        )

    def _commit(self, received: Received, listed: MemberList | None) -> Snapshot:
        ports = self.ports
        gathered = self.gathered
        begun = ports.context.clock.monotonic()
        companions = None
        if gathered is not None:
            try:
                companions = store_companions(ports.archive, received.snapshot_id, gathered, encoder=ports.encoder)
            except (StoreError, Cancelled):
                discard_folder(ports.archive, received.snapshot_id)
                raise
        guarantees = ports.archive.store.guarantees()
        if not guarantees.put_if_absent:
            self.warnings.append(f"the store does not support conditional writes: {guarantees.detail}")
            self.ports.archive.emit("store.unconditional_commit", level="warning", reason=guarantees.detail)
        snapshot = commit_snapshot(
            ports.archive,
            self._manifest(received, listed, companions),
            received.proofs,
            confirm=self.hooks.confirm,
        )
        self.phases.append(Phase("committing", self._seconds_since(begun)))
        if (closed := closed_secrets(self.key_files)) is not None:
            self.warnings.append(hint(f"{closed.summary}.", closed.next_step))
            self.ports.archive.emit(
                "key_files.do_not_open", level="warning", file=closed.files[0], reason=closed.summary
            )
        manifest = snapshot.manifest
        if not snapshot.vouching.is_enough:
            self.warnings.append(sign_it_elsewhere(manifest.cluster, manifest.id))
        if self.hooks.changes is not None:
            self.hooks.changes.settle(snapshot)
        if manifest.changes is not None and not manifest.changes.agrees:
            self.warnings.append(
                f"the change log does not match this snapshot: {manifest.changes.detail}. The change log will not be "
                f"used for point-in-time recovery after revision {manifest.changes.after}. Recording restarts from "
                "this snapshot"
            )
            self.ports.archive.emit(
                "changes.differ", level="error", snapshot_id=manifest.id, reason=manifest.changes.detail
            )
        self._report(snapshot, received.source.observed.label)
        return snapshot

    def _manifest(self, received: Received, listed: MemberList | None, companions: CompanionsFacts | None) -> Manifest:
        order = self.order
        status = received.source.status
        observed = received.source.observed
        is_talos = platform_named(order.platform).has_machine_api
        return Manifest(
            id=str(received.snapshot_id),
            cluster=self.ports.archive.cluster,
            taken_at=received.snapshot_id.taken_at,
            finished_at=self.ports.context.clock.now(),
            taken_by=order.taken_by,
            tool_version=__version__,
            reason=order.reason,
            duration_seconds=round(self._seconds_since(self.begun), 3),
            source=SourceFacts(
                kind="talos" if is_talos else "etcd",
                cluster_id=None if is_talos else id_text(status.cluster_id),  # Talos does not tell etcd's
                member_id=id_text(status.member_id) if status.member_id else None,
                member_name=observed.member.name if observed.member else None,
                endpoint=observed.endpoint,
                etcd_version=status.version or None,
                platform=order.platform,
            ),
            topology=topology_of(
                correct_members(
                    listed.members if listed and listed.members else received.status.members, self.misrecorded
                )
            ),
            database=database_facts(
                received.status, size_bytes=received.checked.file_bytes, misrecorded=self.misrecorded
            ),
            plain_digest=received.checked.plain_digest,
            trailer_digest=received.checked.trailer_digest,
            stored_digest=received.stored.digest,
            stored_size_bytes=received.stored.size_bytes,
            stages=self.ports.encoder.stages,
            commit="conditional" if self.ports.archive.store.guarantees().put_if_absent else "unconditional",
            fencing=order.fencing,
            is_confirmed=order.accept_new_cluster_id and SAFETY_LABEL not in order.labels,
            labels=dict(order.labels),
            companions=companions,
            key_files=self.key_files,
            expects=self._expectations(),
            changes=received.changes,
            usage=stored_usage(
                received.status, stages=self.ports.encoder.stages, names_in_clear=self.ports.limits.names_in_clear
            ),
        )

    def _expectations(self) -> Expectations | None:
        """Return what the world has to be like where this snapshot wakes up; None: nothing is known of it."""
        if self.gathered is None:
            return self.expects
        # Imported here so that a snapshot without companion files does not load the node models.
        from etcd_dr.workflows.nodes.compare import describe_companions  # noqa: PLC0415

        nodes = describe_companions(self.gathered.files, self.ports.context)
        return (self.expects or Expectations()).replace(nodes=nodes)

    def _report(self, snapshot: Snapshot, member: str) -> None:
        """Emit the one canonical line of the run."""
        manifest = snapshot.manifest
        level = snapshot.level
        self.ports.archive.emit(
            "snapshot.committed",
            level="error" if snapshot.is_damaged else "info",
            snapshot_id=manifest.id,
            member=member,
            revision=manifest.database.revision,
            bytes=manifest.database.size_bytes,
            stored_bytes=manifest.stored_size_bytes,
            proven=level.value if level else None,
            failed_proofs=", ".join(p.level for p in snapshot.proofs if p.result is ProofResult.FAILED) or None,
            attempt=len(self.failed) + 1,
            duration_seconds=round(self._seconds_since(self.begun), 3),
        )
