"""Plays a sequence of events on a model cluster, and checks each restore against the data that the user wants.

Snapshots, pruning, the assessment, the planner and the dialog of `restore --yes` are real, and work on real database
files. The steps of a plan are applied to the model instead of being run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from builders.planning import PlanningHarness
from builders.planning_result import PlanningResult
from builders.restore_output import confirmed_plan
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Latest, Selector, parse_selector, select
from etcd_dr.errors import ForeignCluster, NothingPossible, RevisionAmbiguous, SnapshotNotFound
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.take import RECOVERY_REASON
from fakes.control_plane import FakeData
from fakes.etcd import named_member
from fakes.etcd_database import EtcdDatabase
from model.lifetime import BUMP, Disk, Lifetime, SavedSnapshot

_DAY = 24 * 3600
_OTHER_CLUSTER_ID = 0xABC
_RESTORE_COMMAND = re.compile(r"etcd-dr restore (?:--store (?P<store>\w+)|(?P<snapshot>\d{8}T\S+).*)")


@dataclass(frozen=True)
class _DatabaseFiles(FakeData):
    stored: EtcdDatabase | None = None

    def record(self, revision: int) -> tuple[bytes, bytes]:
        assert self.stored is not None
        oldest, *later = self.stored.records
        last = [oldest, *(record for record in later if record.main <= revision)][-1]
        return last.revision_key, last.stored


class _Site(PlanningHarness):
    """The fakes of one cluster. `store` is its own store, and `configured` lists the stores that recoveries use."""

    def __init__(self, directory: Path, life: Lifetime) -> None:
        self.configured: list[Archive] = []
        super().__init__()
        directory.mkdir()
        self._directory = directory
        self.life = life
        self.store.lose(self.layout.marker)
        self.own_archive = replace(self.archive, name=life.name)
        self.journal = StoreJournal(self.own_archive)

    @property
    def archive(self) -> Archive:
        if not self.configured:
            return super().archive
        main, *copies = (Archive(store.store, store.layout, self.context, name=store.name) for store in self.configured)
        return replace(main, copies=tuple(copies))

    def show_disk(self) -> None:
        life = self.life
        self.set_members(*life.members)
        for member in self.cluster.members:
            member.peer_urls = member.list_entry.peer_urls
            member.endpoint = life.client_urls.get(member.name, member.endpoint)
        self.cluster.hash_of = self._true_hash
        self.set_nodes(life.members)
        for name in ("connector", "probe"):
            vars(self).pop(name, None)
        disk = life.disk
        if disk is None:
            self.wipe(*life.members)
            return
        self.set_database(_database_of(disk))
        self.cluster.cluster_id = disk.cluster_id
        for member in self.cluster.members:
            self.node(member.name).data = _DatabaseFiles(
                member.database,
                disk.cluster_id,
                member.id,
                disk.revision,
                applied_index=disk.entries,
                stored=self.database,
            )

    def save(self, *, is_safety: bool = False, is_recovered: bool = False, accepts: bool = False) -> bool:
        """Take a snapshot, and return False if the members are down or the store rejects their data."""
        if self.life.disk is None:
            return False
        self.show_disk()
        try:
            outcome = self.take_snapshot(
                reason=RECOVERY_REASON if is_safety or is_recovered else "scheduled",
                labels={SAFETY_LABEL: "true"} if is_safety else {},
                accept_new_cluster_id=is_safety or is_recovered or accepts,
                is_data_chosen=not is_safety,
            )
        except ForeignCluster:
            assert self.life.doubts, "the snapshot is rejected although nothing has been lost"
            return False
        assert outcome.snapshot.is_verified
        self.life.snapshots.append(SavedSnapshot(str(outcome.snapshot.id), self.life.disk, is_safety))
        return True


def _database_of(disk: Disk) -> EtcdDatabase:
    database = EtcdDatabase(restored_at=disk.revision - disk.entries)
    for write in disk.writes:
        if write.revision > database.revision + 1:
            database.bump_revision(write.revision - database.revision - 1)
        database.transact([(write.key.encode(), None if write.value is None else write.value.encode())])
    if disk.revision > database.revision:
        database.bump_revision(disk.revision - database.revision)
    if disk.compacted_at > max(database.compact_revision, 0):
        database.compact(disk.compacted_at)
    return database


class Player:
    """A cluster with two snapshots and an old copy of its disk, and a second cluster with a store of its own."""

    def __init__(self, directory: Path) -> None:
        self.life = Lifetime()
        self.site = _Site(directory / "own", self.life)
        other_disk = Disk(cluster_id=_OTHER_CLUSTER_ID)
        self.other = _Site(directory / "other", Lifetime("other", other_disk, other_disk))
        self.clone: Lifetime | None = None
        self.has_wrong_dates = False
        self.other.clock.advance(30)  # The two clusters must not have the same snapshot IDs.
        self.other.life.write(40)
        self.other.save()
        self.life.write(8)
        self.site.save()
        self.life.old_copy = self.life.disk
        # The newest snapshot has none of the first revisions, so the store accepts snapshots of an emptied cluster.
        self.life.write(8, overwrites=True)
        self.site.save()

    def play(self, events: Sequence[str]) -> None:
        """Play the events, and then check that the user can get the wanted data back."""
        for event in events:
            self.site.clock.advance(600)
            if event in EVENTS:
                EVENTS[event](self)
            elif self.life.is_as_wanted:
                HARMLESS_EVENTS[event](self)
            self._check_latest()
            if not self.life.doubts and self.life.is_as_wanted and not self.site.configured:
                self._check_no_loss_is_reported()
        self._check_selectors_agree()
        if self.life.is_as_wanted:
            self.lose_disk()
        self.restore()
        self._check_selectors_agree()

    # The cluster

    def write(self, number: int) -> None:
        if self.life.disk is not None:
            self.life.write(number)

    def lose_disk(self) -> None:
        self.life.replace_disk(None)

    def start_empty(self, writes: int) -> None:
        self.life.replace_disk(Disk(), cause="loss")
        self.write(writes)

    def continue_from_old_copy(self, writes: int) -> None:
        if self.life.old_copy is not None:
            self.life.replace_disk(self.life.old_copy, cause="loss")
            self.write(writes)

    def restore_oldest_manually(self) -> None:
        """Restore the oldest stored snapshot with etcdutl, without a revision bump, as if it were the right one."""
        source = self._disk_of(str(self._own_catalog().snapshots[0].id))
        self.life.replace_disk(source.restored(cluster_id=source.cluster_id, revision=source.revision), cause="restore")
        self.write(2)

    # Harmless events

    def change_members(self, *, kept: int, added: int) -> None:
        self.life.members = (*self.life.members[:kept], *self.life.new_machines(added))
        self.stay_quiet(days=0)
        self.site.save()  # as the operator does

    def stay_quiet(self, *, days: int) -> None:
        """Health checks add Raft entries, but no revisions."""
        self.site.clock.advance(days * _DAY)
        self.life.continue_with(replace(self.life.wanted, entries=self.life.wanted.entries + 4 + 500 * days))

    def compact(self) -> None:
        self.life.continue_with(replace(self.life.wanted, compacted_at=self.life.wanted.revision))

    def restore_manually(self, *, bump: int = 0, keeps_id: bool = False) -> None:
        disk = self.life.wanted
        cluster_id = disk.cluster_id if keeps_id else self.life.new_cluster_id()
        self.life.continue_with(disk.restored(cluster_id=cluster_id, revision=disk.revision + bump))

    def move_by_hand(self) -> None:
        self.restore_manually()
        self.life.members = self.life.new_machines(1)
        self.site.save()

    def change_address(self, *, keeps_host: bool) -> None:
        self.stay_quiet(days=0)
        self.site.save()  # The store has seen the old address, and any earlier restore.
        self.life.change_address(keeps_host=keeps_host)
        self.write(2)
        self.site.save()

    def save_with_wrong_clock(self, seconds: int, *, policy: RetentionPolicy | None = None) -> None:
        self.has_wrong_dates = True
        self.write(2)
        self.site.clock.advance(seconds)
        self.site.save()
        if policy is not None:
            self.prune(policy)
        self.site.clock.advance(-seconds)

    def save_clone(self) -> None:
        """Save from a staging cluster that was restored from this cluster's data and has its backup settings."""
        if self.clone is None:
            disk = self.life.recovered(self.life.wanted, self.life.new_cluster_id())
            self.clone = Lifetime("staging", disk, disk, doubts={"clone"})
        self.clone.write(3)
        self.site.life = self.clone
        self.site.save()
        self.site.life = self.life

    def run_for_months(self) -> None:
        for _ in range(5):
            self.stay_quiet(days=35)
            self.write(2)
            self.site.save()
            self.prune(RetentionPolicy(keep_last=1, keep_monthly=2))
        unpinned = [snapshot for snapshot in self._own_catalog().snapshots if not snapshot.is_pinned]
        assert self.life.doubts or len(unpinned) == 2, "retention keeps old snapshots forever"

    # The stores

    def prune(self, policy: RetentionPolicy) -> None:
        configured, self.site.configured = self.site.configured, []
        self.site.apply_retention(policy)
        self.site.configured = configured

    def configure_stores(self, *, is_own_first: bool) -> None:
        stores = [self.site.own_archive, self.other.own_archive]
        self.site.configured = stores if is_own_first else stores[::-1]

    # The user

    def save_and_pin(self, *, by_user: bool) -> bool:
        if is_saved := self.site.save():
            pin = Pin(at=self.site.clock.now(), by="user", accepts_history=by_user)
            key = self.site.layout.pin(SnapshotId.parse(self.life.snapshots[-1].id))
            self.site.store.add_object(key, canonical_json(pin))
        return is_saved

    def accept_current_data(self, *, by_pin: bool) -> None:
        if self.life.disk is None or not self.life.disk.keys:
            return
        if not (by_pin and self.save_and_pin(by_user=True)):
            self.site.save(accepts=True)
        self.life.accept()
        self.life.old_copy = None
        self.life.doubts.clear()

    def roll_back_mistake(self, *, aborts: str = "", selector: Selector | None = None) -> None:
        if self.life.is_as_wanted and self.life.wanted.keys:
            self.life.delete_by_mistake()
        self.restore(aborts=aborts, selector=selector)

    def give_up_rollback(self) -> None:
        disk = self.life.disk
        if disk is not None and self.life.mistake in disk.writes and not self.life.doubts - {"rollback", "early abort"}:
            self.life.accept()

    def restore(self, *, aborts: str = "", selector: Selector | None = None) -> None:
        """Run `restore --yes`. If it refuses, run the printed command that has the wanted data.

        `aborts` is `early` or `late` to abort the recovery before or after its safety snapshot. With `last`, the
        recovered cluster has already started and has been backed up.
        """
        life = self.life
        if life.is_as_wanted:
            return
        options = PlanOptions(
            RecoveryMethod.RESTORE, selector=selector, allow_data_loss=life.disk is not None or life.mistake is not None
        )
        configured = self.site.configured
        plan = self._plan_wanted_data(options)
        self.site.configured = configured
        assert not plan.is_store_foreign, "the recovery does not write to the cluster's own store"

        def entry(number: int, kind: EntryKind) -> JournalEntry:
            return JournalEntry(recovery_id=plan.recovery_id, number=number, at=self.site.clock.now(), kind=kind)

        self.site.add_journal(plan, [entry(1, EntryKind.BEGUN)])
        if aborts == "early":
            life.doubts.add("early abort")
        elif plan.safety_snapshot_step is not None:
            self.site.save(is_safety=True)
            life.doubts.add("rollback")
        source = self._disk_of(plan.chosen.target)
        cluster_id = int(plan.expected.cluster_id, 16)
        if aborts == "last":
            self.site.life = replace(life, disk=life.recovered(source, cluster_id))
            self.site.save()
            self.site.life = life
        elif not aborts:
            life.recover(source, cluster_id)
            self.site.save(is_recovered=True)
        self.site.journal.append(entry(2, EntryKind.ABORTED if aborts else EntryKind.FINISHED))

    def _plan_wanted_data(self, options: PlanOptions) -> Plan:
        try:
            plan = self._plan(options)
        except NothingPossible as refusal:
            return self._follow_refusal(refusal, options)
        assert self._is_wanted(plan.chosen.target, options), f"wrong data: {plan.chosen.summary}"
        return plan

    def _follow_refusal(self, refusal: NothingPossible, options: PlanOptions) -> Plan:
        offers = list(filter(None, map(_RESTORE_COMMAND.fullmatch, hint_commands(refusal.next_step))))
        if stores := {offer["store"] for offer in offers} - {None}:
            assert stores == {"own"}, f"the other cluster's store is offered: {refusal.next_step}"
            self.site.configured = [self.site.own_archive]
            return self._plan_wanted_data(options)
        assert self.life.doubts, f"the restore is refused although only one history exists: {refusal}"
        wanted = [offer["snapshot"] for offer in offers if self._is_wanted(offer["snapshot"], options)]
        assert wanted, f"no printed command restores the wanted data: {refusal}\n{refusal.next_step}"
        return self._plan(replace(options, selector=parse_selector(wanted[0])))

    def _is_wanted(self, snapshot_id: str, options: PlanOptions) -> bool:
        return self.life.is_acceptable(self._disk_of(snapshot_id), counts_safety=not options.allow_data_loss)

    def _plan(self, options: PlanOptions) -> Plan:
        self.site.show_disk()
        result = PlanningResult(self.site.observe(), PlanAuthor("user", "0", self.site.context), options, None)
        return confirmed_plan(result, RecoveryChoice(options=options), yes=True)

    def _check_latest(self) -> None:
        """Check the snapshot that `status`, drills and the page use. They assume that a manual restore is intended."""
        if self.life.mistake is None and "restore" not in self.life.doubts:
            latest = self._own_catalog().newest_verified
            assert self.life.is_acceptable(self._disk_of(str(latest.id))), f"{latest.id} is not the wanted data"

    def _check_selectors_agree(self) -> None:
        """Every way to select a point in the history yields its data, or an earlier state of the same history."""
        catalog = self._own_catalog()
        disks = {snapshot: self._disk_of(str(snapshot.id)) for snapshot in catalog.snapshots}
        for snapshot, disk in disks.items():
            selectors = [parse_selector(str(snapshot.id))]
            if not self.has_wrong_dates:
                selectors += [AtTime(snapshot.taken_at), AtRevision(disk.revision, by=snapshot.taken_at)]
            for selector in selectors:
                assert disks[select(catalog, selector).snapshot].writes == disk.writes, selector

        for revision in {write.revision for disk in disks.values() for write in disk.writes}:
            states = {
                tuple(write for write in disk.writes if write.revision <= revision)
                for disk in disks.values()
                if any(write.revision == revision for write in disk.writes)
            }
            try:
                selected = disks[select(catalog, AtRevision(revision)).snapshot].writes
            except SnapshotNotFound:
                continue
            except RevisionAmbiguous:
                assert len(catalog.tree.branches) > 1, f"revision {revision} is ambiguous in the only history"
                continue
            assert all(state[: len(selected)] == selected for state in states), f"revision {revision}: another history"

    def _check_no_loss_is_reported(self) -> None:
        assert self._own_catalog().timeline.unexplained_break is None
        self.site.show_disk()
        assert self.site.observe().assessment.regression is None

    def _own_catalog(self) -> Catalog:
        members = [named_member(name).list_entry for name in self.life.members]
        members = [replace(m, client_urls=(self.life.client_urls.get(m.name, *m.client_urls),)) for m in members]
        return read_catalog(self.site.own_archive).seen_from(members)

    def _disk_of(self, snapshot_id: str) -> Disk:
        assert self.clone is None or all(s.id != snapshot_id for s in self.clone.snapshots), "the clone's data is used"
        return next(s.disk for s in (*self.life.snapshots, *self.other.life.snapshots) if s.id == snapshot_id)


EVENTS: dict[str, Callable[[Player], None]] = {
    "writes": lambda player: player.write(3),
    "many writes": lambda player: player.write(30),
    "snapshot": lambda player: player.site.save(),
    "prune to one": lambda player: player.prune(RetentionPolicy(keep_last=1)),
    "prune to one a day": lambda player: player.prune(RetentionPolicy(keep_daily=1)),
    "clock a year ahead": lambda player: player.save_with_wrong_clock(400 * _DAY, policy=RetentionPolicy(keep_last=1)),
    "disk lost": Player.lose_disk,
    "starts empty": lambda player: player.start_empty(0),
    "starts empty and is used": lambda player: player.start_empty(8),
    "starts empty and overtakes": lambda player: player.start_empty(60),
    "old copy": lambda player: player.continue_from_old_copy(2),
    "old copy overtakes": lambda player: player.continue_from_old_copy(60),
    "wrong manual restore": Player.restore_oldest_manually,
    "other cluster's store as a copy": lambda player: player.configure_stores(is_own_first=True),
    "stores swapped": lambda player: player.configure_stores(is_own_first=False),
    "data accepted": lambda player: player.accept_current_data(by_pin=False),
    "data accepted with a pin": lambda player: player.accept_current_data(by_pin=True),
    "upgrade check": lambda player: player.save_and_pin(by_user=False),
    "restore": Player.restore,
    "restore aborted": lambda player: player.restore(aborts="late"),
    "rollback": Player.roll_back_mistake,
    "rollback to latest": lambda player: player.roll_back_mistake(selector=Latest()),
    "rollback aborted": lambda player: player.roll_back_mistake(aborts="late"),
    "rollback aborted early": lambda player: player.roll_back_mistake(aborts="early"),
    "rollback aborted at the end": lambda player: player.roll_back_mistake(aborts="last"),
    "rollback given up": Player.give_up_rollback,
}

HARMLESS_EVENTS: dict[str, Callable[[Player], None]] = {
    **{name: EVENTS[name] for name in ("writes", "many writes", "snapshot", "prune to one", "upgrade check")},
    "overwrites": lambda player: player.life.write(4, overwrites=True),
    "compaction": Player.compact,
    "quiet period": lambda player: player.stay_quiet(days=3),
    "grows": lambda player: player.change_members(kept=1, added=2),
    "shrinks": lambda player: player.change_members(kept=1, added=0),
    "every member replaced": lambda player: player.change_members(kept=0, added=3),
    "manual restore": Player.restore_manually,
    "manual restore with the same ID": lambda player: player.restore_manually(keeps_id=True),
    "manual restore with a bump": lambda player: player.restore_manually(bump=BUMP),
    "moved by hand": Player.move_by_hand,
    "new client port": lambda player: player.change_address(keeps_host=True),
    "new address": lambda player: player.change_address(keeps_host=False),
    "slow clock": lambda player: player.save_with_wrong_clock(-2 * _DAY),
    "fast clock": lambda player: player.save_with_wrong_clock(2 * _DAY),
    "clone saves": Player.save_clone,
    "months of pruning": Player.run_for_months,
}
"""Events that lose nothing. Those that are not in `EVENTS` happen only while the cluster has the wanted data."""
