"""The snapshots of one cluster: whether one is due and whose turn it is, the run, its drill, the retry, and retention.

- Whether a snapshot is due is read from the store each time (domain/snapshots/schedule.py): cron triggers, retries
  and starts only say *when to look*. So two looks never make two snapshots, and a restart forgets none.
- One snapshot at a time; a look that comes meanwhile sees nothing, and is made again some seconds later.
- What is stored is drilled where it can be decrypted here, else the plain copy of the next snapshot. Where changes
  are recorded, a drill that is due tries a moment between the last two snapshots, which it restores as well.
- Retention waits for seconds only while something is read that must not disappear (a verification, a drill): then it is put
  off by some minutes, so that no snapshot waits, of this cluster or of others, which share the threads.
- Where the store has no room, retention comes first and the run is tried again, once (`with_room`): else a full store
  would end all backups for ever.
- Among replicas the one that holds the lease saves. The claim in the store keeps the others away, and the decision
  there makes one snapshot of the slot, also when the lease moved on while this process was paused
  (workflows/snapshots/slots.py). Without leases the replica that led last comes first; the others wait a little where
  the store keeps writers apart, and else the whole life of a claim.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from itertools import islice
from math import inf
from pathlib import Path
from typing import TypeVar

from etcd_dr.boltdb import open_versions
from etcd_dr.domain.changes.choosing import MomentToDrill, moment_by_chance
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.objects.inventory import Counts, SnapshotObjects, count_objects, hit_hardest, lost_by_namespace
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.schedule import CronSchedule, DueRun, drill_is_due, next_run, retry_delay
from etcd_dr.domain.snapshots.selection import parse_selector, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.domain.usage import UsageTable
from etcd_dr.errors import (
    Busy,
    Cancelled,
    EtcdDrError,
    Failure,
    IdentityMissing,
    LocalStorageFull,
    SnapshotDamaged,
    StoreDenied,
    StoreError,
    StoreFull,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import held, log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.ports.context import Context, raise_if_cancelled
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows import Toolset
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, SnapshotHooks
from etcd_dr.workflows.snapshots.drill import DrillOutcome, drill_restore
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, add_how_to_make_room, apply_retention, sweep_uploads
from etcd_dr.workflows.snapshots.slots import Entered, SlotArbiter, Waiting
from etcd_dr.workflows.snapshots.take import SnapshotOrder, take_snapshot
from etcd_dr.workflows.snapshots.verify import VerifyOutcome

TAKEN_BY = "etcd-dr operator"
_LET_THE_LAST_LEADER_GO_FIRST = timedelta(seconds=15)
_FAILURES_BEFORE_GIVING_WAY = 3  # of one replica, which may be the one that cannot reach etcd or the store
_LOOK_UP_SECONDS = 1.0
_RETENTION_WAITS_SECONDS = 3.0
_RETENTION_AGAIN = timedelta(minutes=5)
_UNSEEN_AGAIN = timedelta(minutes=1)
_BUSY_AGAIN = timedelta(seconds=5)
_ROOM_AGAIN_SECONDS = 55.0
_MORE_ROOM_AGAIN_SECONDS = 24 * 3600.0
_GRACE_WHERE_FULL = timedelta(hours=1)
"""What interrupted runs left is held for this long where it keeps new snapshots from being stored."""
_MOST_CHANGES = 50_000  # 2 s of work; there are more where nothing was compacted for long
_RECORDS_AT_ONCE = 5000

Written = TypeVar("Written")
Record = TypeVar("Record")


@dataclass(frozen=True, slots=True)
class Occasion:
    """Why a snapshot is taken, and for whom."""

    reason: str = "on-demand"
    by: str = TAKEN_BY
    labels: Mapping[str, str] = field(default_factory=dict)


_SCHEDULED = Occasion("scheduled")


class SnapshotRuns:
    """Public methods may be called from any thread.

    `before_retention` is called each time with the new snapshot in the catalogue: what is still needed can be pinned.
    It returns the one that could not be, because the store is full.
    """

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._saving = scope.saving
        self._drills = DrillRuns(scope)
        self._owes_retention = False
        self._own_failures = 0  # the count on the board includes the failures of the previous leader
        self._drills_next_save = False
        self.before_retention: Callable[[Term], SnapshotId | None] = lambda _: None
        self._makes_room_from = -inf
        self._gives_up_more_from = -inf

    def look_at_schedule(self) -> datetime | None:
        """Take a snapshot if one is due, and return when to look next; None: when the schedule says."""
        schedule = self._scope.schedule
        if schedule is None:
            return None
        with held(self._saving) as is_free:
            if not is_free:
                return self._scope.now() + _BUSY_AGAIN
            with self._scope.term(is_urgent=True) as term:
                if term is None:
                    self._show_next_run(schedule)
                    return None
                with self._scope.job("snapshot") as job:
                    return self._save_if_due(schedule, term)
                return self._run_failed(job.error, schedule)

    def update_next_run(self) -> None:
        """On a standby replica, update the time of the next snapshot after the store was read."""
        with self._scope.term(is_urgent=True) as term:
            if term is None and self._scope.schedule is not None:
                self._show_next_run(self._scope.schedule)

    def take_now(self, term: Term, occasion: Occasion) -> bool:
        """Take a snapshot beside the schedule; False: one is under way already. Raises what a snapshot raises."""
        with held(self._saving) as is_free:
            if is_free:
                self._save(term, occasion)
        return is_free

    def with_room(self, term: Term, write: Callable[[], Written], *, is_saving: bool = False) -> Written:
        """Return what `write` does. Where the store is full, retention makes room, and `write` is called once more.

        `is_saving`: this is the one run that saves, so that no other upload of ours is under way. Raises what `write` raises; the
        refusal of a full store says what else makes room.
        """
        outcome: RetentionOutcome | None = None
        for is_last in (False, True):
            try:
                return write()
            except (StoreFull, LocalStorageFull) as error:
                if not self._is_of_store(error):
                    raise
                is_freed = False
                if is_last and is_saving:  # others fill the store, or it keeps what was deleted
                    self._gives_up_more_from = self._scope.context.clock.monotonic() + _MORE_ROOM_AGAIN_SECONDS
                if not is_last:
                    outcome, is_freed = self._make_room(term, is_saving=is_saving)
                if not is_freed:
                    add_how_to_make_room(error, self._scope.cluster, self._scope.target.retention.policy, outcome)
                    raise
        raise AssertionError("the last attempt must return or raise")

    def take_on_demand(self, term: Term, occasion: Occasion) -> Snapshot:
        """Take a snapshot whether or not one is due, after one that is under way. Raises as take_snapshot does."""
        with self._alone(term):
            snapshot = self._take_on_demand(term, occasion)
            self._retain(self._scope.read_catalogue(), term)
        return snapshot

    def drill_on_demand(self, term: Term, occasion: Occasion, *, selector: str) -> DrillOutcome:
        """Drill the snapshot that `selector` names; `fresh`: one that is taken for it. Empty: the newest proven one where it
        can be decrypted here, else a fresh one.

        Raises as taking and drilling do.
        """
        ports = self._scope.tools(term.cancellation)
        if selector != "fresh":
            catalogue = self._scope.read_catalogue()
            chosen = catalogue.newest_proven
            if selector:
                chosen = select(catalogue, parse_selector(selector), has_options=False).snapshot
            if chosen is not None and opens(ports, chosen):
                with self._scope.deleting:
                    return self._drills.run(chosen, ports)
            if chosen is not None and selector:
                raise IdentityMissing(
                    f"cannot run a drill of snapshot {chosen.id}: the snapshot is encrypted, and the operator has no "
                    "private key",
                    next_step="To test a new snapshot before it is encrypted, recreate the EtcdDrill without "
                    "spec.snapshot, or repeat the command without --snapshot. To test a stored snapshot, "
                    "run the drill on a machine that has the private key.",
                )
        with self._alone(term), self._drills.keeping_copy(ports) as (keep, copies):
            snapshot = self._take_on_demand(term, occasion, SnapshotHooks(keep_copy=keep))
            return self._drills.run(snapshot, ports, copy=copies[-1])

    def drill_if_due(self, schedule: CronSchedule, term: Term) -> None:
        """Rehearse the recovery of the newest proven snapshot, if a drill is due; where changes are recorded, of a
        moment between the last two."""
        catalogue = self._scope.read_catalogue()
        if not drill_is_due(catalogue, schedule, now=self._scope.now()):
            return
        newest = catalogue.newest_proven
        ports = self._scope.tools(term.cancellation)
        if newest is None or not opens(ports, newest):
            self._drills_next_save = True
        else:
            with self._scope.deleting:
                self._drills.run_any(catalogue, newest, ports)
        self._scope.read_catalogue()

    def _save_if_due(self, schedule: CronSchedule, term: Term) -> datetime:
        """Take a snapshot if one is due and it is our turn, and return when to look next."""
        scope = self._scope
        now = self._scope.now()
        catalogue = scope.read_catalogue()
        run = next_run(schedule, newest_taken_at=self._last_taken_at(catalogue), now=now)
        earliest = now
        if run.is_due(now):
            served = run.slot
            again_at = self._save_in_turn(run, schedule, term)
            if again_at is not None:  # another replica is at it, or comes first: see at that moment how it went
                scope.update(next_start_at=again_at, guarantees=self.with_room(term, scope.store.guarantees))
                return again_at
            catalogue = self._retain(scope.read_catalogue(), term)
            now = scope.now()
            run = next_run(schedule, newest_taken_at=self._last_taken_at(catalogue), now=now)
            earliest = now + _UNSEEN_AGAIN if run.slot <= served else now  # a store may be late to list what it holds
        elif self._owes_retention:
            self._retain(catalogue, term)
        scope.update(
            next_start_at=run.start_at,
            failures=0,
            last_failure=None,
            guarantees=self.with_room(term, scope.store.guarantees),
        )
        again_at = max(run.start_at, earliest)
        return min(again_at, now + _RETENTION_AGAIN) if self._owes_retention else again_at

    def _save_in_turn(self, run: DueRun, schedule: CronSchedule, term: Term) -> datetime | None:
        """Save if it is our turn. Returns None when a snapshot was saved, else the moment at which to look again.

        Raises what saving raises, and StoreError.
        """
        scope = self._scope
        now = self._scope.now()
        arbiter = self._scope.arbiter
        if arbiter is None or term.mode is LeadershipMode.SOLE:
            self._save(term)
            return None
        life = min(scope.claim_life, schedule.longest_gap(now) / 2)
        turn_at = self._turn_at(run, term, life, now)
        if turn_at > now:
            return turn_at
        entry = self.with_room(term, lambda: arbiter.enter(run.slot, term, life=life), is_saving=True)
        if isinstance(entry, Entered):
            return self._save_claimed(arbiter, entry, term)
        scope.context.events.emit(
            "slot.left_to_another" if isinstance(entry, Waiting) else "slot.settled",
            cluster=scope.cluster,
            slot=exact_time_document(run.slot),
            reason=entry.reason,
        )
        if isinstance(entry, Waiting):
            return now + timedelta(seconds=entry.seconds)
        return schedule.start_of(schedule.next_after(now))

    def _turn_at(self, run: DueRun, term: Term, life: timedelta, now: datetime) -> datetime:
        """Return when it is our turn to try, which in survival mode depends on who led last."""
        if term.mode is not LeadershipMode.SURVIVAL or term.led_last:
            return now
        grace = life
        if self._scope.store.guarantees().put_if_absent:
            grace = min(_LET_THE_LAST_LEADER_GO_FIRST, life)
        return max(run.start_at + grace, now + grace - timedelta(seconds=term.survived_seconds))

    def _save_claimed(self, arbiter: SlotArbiter, entry: Entered, term: Term) -> datetime | None:
        """Save, and give the slot back when that fails. A slot that turned out to be settled is no failure."""
        refused: list[Busy] = []

        def confirm(manifest: Manifest) -> None:
            try:
                arbiter.decide(entry, manifest)
            except Busy as error:
                refused.append(error)
                raise

        is_saved = False
        try:
            self._save(term, confirm=confirm)
            is_saved = True
        except Busy as error:
            if error not in refused:
                raise
            self._scope.context.events.emit("slot.lost", cluster=self._scope.cluster, reason=error.message)
            return self._scope.now() + timedelta(seconds=1)
        finally:
            if not is_saved:
                arbiter.leave(entry)
        return None

    def _save(
        self, term: Term, occasion: Occasion = _SCHEDULED, *, confirm: Callable[[Manifest], None] | None = None
    ) -> None:
        """Take a snapshot; where a drill waits for one, drill its plain copy. `confirm` is asked when everything but the
        manifest is stored, and raises Busy to give the snapshot up."""
        hooks = SnapshotHooks(confirm=confirm)
        if not self._drills_next_save:
            self._take(term, occasion, hooks)
            return
        ports = self._scope.tools(term.cancellation)
        with self._drills.keeping_copy(ports) as (keep, copies):
            snapshot = self._take(term, occasion, replace(hooks, keep_copy=keep))
            self._drills_next_save = False
            with self._scope.job("drill"):
                need_recorded(self._drills.run(snapshot, ports, copy=copies[-1]))

    def _take(self, term: Term, occasion: Occasion, hooks: SnapshotHooks) -> Snapshot:
        """Take one snapshot, count it and the objects in it."""
        self._scope.target.need_own_snapshots()
        scope = self._scope
        ports = self._scope.tools(term.overtaken)
        objects = ObjectCount(scope, ports.context)
        order = SnapshotOrder(
            reason=occasion.reason,
            taken_by=occasion.by,
            endpoint=scope.target.snapshot.endpoint,
            labels={**scope.target.labels, **occasion.labels},
            fencing=term.fencing,
            platform=scope.target.platform,
        )
        hooks = replace(hooks, look_into=objects.look_into, changes=scope.digests)
        outcome = self.with_room(term, lambda: take_snapshot(order, ports=ports, hooks=hooks), is_saving=True)
        self._gives_up_more_from = -inf
        objects.publish(outcome.snapshot, outcome.usage)
        scope.count("snapshot", result="unproven" if outcome.failed_proofs else "success")
        scope.metrics.observe("snapshot_duration_seconds", outcome.duration_seconds, **scope.labels)
        scope.count("snapshot_stored_bytes", outcome.snapshot.summary.stored_size_bytes)
        for phase in outcome.phases:
            scope.count("snapshot_phase_seconds", phase.seconds, phase=phase.name)
        return outcome.snapshot

    def _take_on_demand(self, term: Term, occasion: Occasion, hooks: SnapshotHooks = NO_HOOKS) -> Snapshot:
        try:
            return self._take(term, occasion, hooks)
        except EtcdDrError as error:
            if not isinstance(error, Cancelled):
                self._scope.count("snapshot", result="failure")
            raise

    @contextmanager
    def _alone(self, term: Term) -> Iterator[None]:
        """Wait for a snapshot that is under way, then hold off others. Raises Cancelled."""
        while not self._saving.acquire(timeout=_LOOK_UP_SECONDS):
            raise_if_cancelled(term.cancellation)
        try:
            yield
        finally:
            self._saving.release()

    def _show_next_run(self, schedule: CronSchedule) -> None:
        """Show when the next snapshot comes, whichever replica takes it, from what was read last."""
        catalogue = self._scope.state.catalogue
        if catalogue is not None and not self._scope.state.follows_leader:
            now = self._scope.now()
            run = next_run(schedule, newest_taken_at=self._last_taken_at(catalogue), now=now)
            self._scope.update(next_start_at=run.start_at, failures=0, last_failure=None)

    def _last_taken_at(self, catalogue: Catalogue) -> datetime | None:
        """Return when the last snapshot was taken that counts for the schedule.

        Where we have no key, ours are among those that nobody vouches for: else one would be taken every minute. With a key
        they are not, and nobody makes us leave out a run by putting a snapshot of theirs into the store.
        """
        if not self._scope.store.signatures.own_key:
            catalogue = catalogue.trusting([str(each.id) for each in catalogue.unsigned])
        return catalogue.last_taken_at(now=self._scope.now())

    def _run_failed(self, error: EtcdDrError | None, schedule: CronSchedule) -> datetime | None:
        """Count a failed run, and return when to look again: soon, a daily snapshot must not wait for tomorrow."""
        if error is None or isinstance(error, Cancelled):
            return None
        scope = self._scope
        now = self._scope.now()
        failures = scope.state.failures + 1
        again_at = now + retry_delay(failures=failures, gap=schedule.longest_gap(now))
        scope.count("snapshot", result="failure")
        scope.update(failures=failures, last_failure=Failure.of(error), next_start_at=again_at)
        self._own_failures = self._own_failures + 1 if failures > 1 else 1
        if self._own_failures % _FAILURES_BEFORE_GIVING_WAY == 0:
            scope.leadership.give_way(scope.cluster)
        return again_at

    def _retain(self, catalogue: Catalogue, term: Term) -> Catalogue:
        """Apply retention and return the catalogue as it is then. A failure is no reason to repeat the snapshot."""
        scope = self._scope
        spared = self.before_retention(term)
        catalogue = scope.state.catalogue or catalogue
        with self._deleting() as is_ours:
            if is_ours:
                self._apply_retention(catalogue, term, spared=spared)
        return scope.state.catalogue or catalogue

    def _make_room(self, term: Term, *, is_saving: bool) -> tuple[RetentionOutcome | None, bool]:
        """Remove what the policy gives up and what interrupted runs left; return what came of it, and whether anything went.

        Where nothing did, it is not looked at again for a minute: the log of changes asks every few seconds.
        """
        scope = self._scope
        now = self._scope.context.clock.monotonic
        if now() < self._makes_room_from:
            return None, False
        spared = self.before_retention(term)
        with self._deleting() as is_ours:
            if not is_ours:
                return None, False
            outcome = None
            is_freed = False
            if is_saving:
                with scope.job("sweep"):
                    grace = min(scope.target.upload_grace, _GRACE_WHERE_FULL)
                    context = scope.context.stopped_by(term.cancellation)
                    is_freed = bool(sweep_uploads(scope.archive.with_context(context), grace=grace).removed)
            with suppress(StoreError):
                outcome = self._apply_retention(
                    scope.read_catalogue(), term, spared=spared, is_full=is_saving and now() >= self._gives_up_more_from
                )
        if outcome is not None and (outcome.removed or outcome.changes):
            is_freed = True
        if not is_freed:
            self._makes_room_from = now() + _ROOM_AGAIN_SECONDS
        return outcome, is_freed

    @contextmanager
    def _deleting(self) -> Iterator[bool]:
        """Lend the right to delete; False: something is read that must not disappear, and retention is made up for soon."""
        with held(self._scope.deleting, seconds=_RETENTION_WAITS_SECONDS) as is_ours:
            self._owes_retention = not is_ours
            yield is_ours

    def _apply_retention(
        self, catalogue: Catalogue, term: Term, *, spared: SnapshotId | None, is_full: bool = False
    ) -> RetentionOutcome | None:
        """Apply retention, and count what came of it; None: it failed, which is told. `spared` stays as if it were pinned."""
        scope = self._scope
        outcome = None
        if spared is not None:
            catalogue = catalogue.pinning(
                spared, Pin(at=scope.now(), by=TAKEN_BY, reason="last snapshot before a mass deletion")
            )
        with scope.job("retention"):
            outcome = apply_retention(
                scope.archive.with_context(scope.context.stopped_by(term.cancellation)),
                catalogue,
                policy=scope.target.retention.policy,
                changes=scope.target.changes,
                is_full=is_full,
            )
            scope.count("retention", len(outcome.removed), result="removed")
            scope.count("retention", len(outcome.refused), result="refused")
            if outcome.removed or outcome.changes:
                scope.read_catalogue()
            if outcome.failure is not None:
                raise outcome.failure
        return outcome

    def _is_of_store(self, error: EtcdDrError) -> bool:
        """Whether it is the store that is full: a directory may share its disk with the scratch files."""
        section = self._scope.target.need_store().directory
        if isinstance(error, StoreFull) or section is None:
            return isinstance(error, StoreFull)
        with suppress(OSError):
            return Path(error.subject).stat().st_dev == section.path.stat().st_dev
        return False


class DrillRuns:
    """Safe from any thread. Raises what `drill_restore` raises."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope

    def run_any(self, catalogue: Catalogue, newest: Snapshot, ports: Toolset) -> None:
        """Drill a moment between the last two snapshots, else the newest one. Raises SnapshotDamaged where the log is
        at fault, too.
        """
        outcome = self._run_moment(catalogue, ports) or self.run(newest, ports)
        need_recorded(outcome)
        if (failed := outcome.failed_moment) is not None:
            raise SnapshotDamaged(
                f"cannot restore revision {failed.revision} from the change log: {failed.detail}",
                subject=f"change log after snapshot {outcome.snapshot.id}",
                next_step=hint(
                    "The snapshots are not affected. To repeat the drill, run:",
                    ShellCommand(f"etcd-dr drill run --at-revision {failed.revision}"),
                ),
            )

    def run(
        self, snapshot: Snapshot, ports: Toolset, *, copy: Path | None = None, moment: MomentToDrill | None = None
    ) -> DrillOutcome:
        """Drill what is stored, or the plain copy of what was just taken, and count it."""
        target = self._scope.target
        outcome = drill_restore(
            snapshot, ports=ports, settings=target.drill, objective=target.objectives.rto, scratch=copy, moment=moment
        )
        self._scope.count("drill", result=outcome.proof.result.value)
        return outcome

    @contextmanager
    def keeping_copy(self, ports: Toolset) -> Iterator[tuple[Callable[[Path], None], list[Path]]]:
        """Yield what keeps the plain copy of a snapshot, and where that will lie until this is left."""
        catalogue = self._scope.state.catalogue
        newest = catalogue.newest if catalogue else None
        size_bytes = newest.summary.database_bytes if newest else 0
        with ports.directories.open(expected_bytes=size_bytes) as directory:
            copies: list[Path] = []

            def keep(plain: Path) -> None:
                copies[:] = [ports.directories.add_file(directory, plain)]

            yield keep, copies

    def _run_moment(self, catalogue: Catalogue, ports: Toolset) -> DrillOutcome | None:
        """Drill a moment between the last two snapshots, chosen by chance; None: the log leads to none."""
        log = self._scope.state.changes
        chance = random.Random(ports.context.tokens.token())  # noqa: S311 - which moment is tried
        asked = moment_by_chance(catalogue, log, chance) if log is not None else None
        return self.run(asked.moment.snapshot, ports, moment=asked) if asked is not None else None


def opens(ports: Toolset, snapshot: Snapshot) -> bool:
    """Whether what is stored of it can be decrypted here."""
    return not snapshot.summary.is_encrypted or ports.decoder.has_identities


def need_recorded(outcome: DrillOutcome | VerifyOutcome) -> None:
    """Raise StoreError where a result that counts already could not be kept: the next look would do the work again.

    Credentials that may not write are left alone: whoever gave them knows.
    """
    if outcome.refusal is not None and not isinstance(outcome.refusal, StoreDenied):
        raise outcome.refusal


class ObjectCount:
    """Counts the Kubernetes objects of one snapshot in its plain file, while the rest of it is being stored: 1 s of
    processor time for 300 MB. `context` is that of the run.

    Counts name every namespace, and snapshots are encrypted. So they stay in memory, and after a start nothing is
    known until the second snapshot. Until then the deletions that a snapshot remembers itself tell which namespaces
    lost most. A count that fails is logged, and costs no snapshot.
    """

    def __init__(self, scope: ClusterScope, context: Context) -> None:
        self._scope = scope
        self._context = context
        self._counts: Counts | None = None
        self._hit_hardest: tuple[str, ...] = ()

    def look_into(self, plain: Path) -> None:
        """Count what is in the file; another attempt's count is forgotten. Raises nothing but Cancelled."""
        self._counts = None
        self._hit_hardest = ()
        earlier = self._scope.state.objects
        try:
            with open_versions(plain) as versions:
                counts = count_objects(self._until_cancelled(versions.live()))
                if earlier is None or earlier.counts is None:
                    changes = islice(self._until_cancelled(versions.changes()), _MOST_CHANGES)
                    self._hit_hardest = hit_hardest(
                        lost_by_namespace(changes, prefixes={each.prefix for each in counts})
                    )
            self._counts = counts
        except Cancelled:
            raise
        except Exception as error:  # noqa: BLE001 - see above
            log_failure(self._context.events, "objects.not_counted", error, level="warning", **self._scope.labels)

    def publish(self, snapshot: Snapshot, usage: UsageTable | None) -> None:
        """Show what was counted, now that the snapshot is there."""
        counted = SnapshotObjects(
            str(snapshot.id), snapshot.taken_at, self._counts, hit_hardest=self._hit_hardest, usage=usage
        )
        self._scope.update(objects=counted.compared_with(self._scope.state.objects))

    def _until_cancelled(self, records: Iterator[Record]) -> Iterator[Record]:
        while some := list(islice(records, _RECORDS_AT_ONCE)):
            self._context.raise_if_cancelled()
            yield from some
