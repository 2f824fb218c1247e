"""A recovery has used other machines, but the original cluster is still backed up."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.history_choice import find_ambiguous_history, plausible_histories
from etcd_dr.domain.recovery.planning.method_choice import selector_of
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, ById, Latest, Selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotAmbiguous
from scenarios.test_ancestry import DAY, ids, move_to, restore_choices, save, stored_ids, watch, write

LATEST = Latest(verified=True)
NO_LOG = ChangeLog(())
PRODUCTION = ""
SPARE = "-spare"


class Sites:
    """Production has saved `before`, and a recovery on the spare machines has then saved `trial`."""

    def __init__(self, directory: Path) -> None:
        self.env = OperatorHarness(directory, keys=30, keep_last=1)
        self._databases = {PRODUCTION: self.env.database}
        self.before = self.save(PRODUCTION)
        self.trial = self.recover(SPARE)

    def switch_to(self, site: str) -> None:
        move_to(self.env, site)
        self.env.set_database(self._databases[site])

    def save(self, site: str, **options: object) -> Snapshot:
        self.switch_to(site)
        write(self.env, 2, site.encode())
        return save(self.env, **options)

    def recover(self, site: str) -> Snapshot:
        database = self._databases.get(site, self._databases[PRODUCTION]).copy()
        database.revision += MIN_BUMP
        self._databases[site] = database
        return self.save(site, accept_new_cluster_id=True, reason="recovery")

    def selected(self, selector: Selector = LATEST, *, on: Snapshot | None = None, log: ChangeLog = NO_LOG) -> str:
        """Return the ID that a command selects on a workstation, or on the machines of the snapshot `on`."""
        catalog = self.env.catalog.seen_from(on.manifest.members if on is not None else ())
        return select_restore_point(catalog, log, selector).restore_point.snapshot.summary.id

    def may_record(self, snapshot: Snapshot) -> bool:
        return not self.env.catalog.tree.is_clone_on(snapshot.manifest.members)


@pytest.fixture
def sites(tmp_path: Path) -> Sites:
    return Sites(tmp_path)


def recording(base: Snapshot, *, minutes: int) -> Segment:
    revision = base.summary.revision
    name = SegmentName(revision + 1, revision + 9, base.taken_at, base.taken_at + timedelta(minutes=minutes))
    return Segment(base.id, name, 100)


def test_before_its_next_snapshot_production_records_and_is_offered_its_own_data(sites: Sites) -> None:
    assert sites.may_record(sites.before)
    assert restore_choices(sites.env, sites.before.manifest.members) == ids(sites.before, sites.trial)
    assert sites.selected() == sites.trial.summary.id


def test_production_s_operator_reports_no_loss_and_saves_a_snapshot(sites: Sites) -> None:
    sites.switch_to(PRODUCTION)

    watch(sites.env)

    assert not sites.env.scope.state.report.by_code("data.older_than_snapshot")
    assert len(stored_ids(sites.env)) == 3
    assert len(sites.env.catalog.rivals) == 2


@pytest.mark.parametrize("order", [[PRODUCTION], [PRODUCTION, SPARE], [PRODUCTION, SPARE, PRODUCTION]], ids=str)
def test_each_side_has_its_own_data_and_neither_is_the_latest(sites: Sites, order: list[str]) -> None:
    newest = {PRODUCTION: sites.before, SPARE: sites.trial} | {site: sites.save(site) for site in order}

    for snapshot in newest.values():
        assert not snapshot.summary.is_clone
        assert sites.may_record(snapshot)
        assert sites.selected(on=snapshot) == sites.selected(ById(snapshot.id.token)) == snapshot.summary.id
    assert restore_choices(sites.env, ()) == ids(*newest.values())
    with pytest.raises(SnapshotAmbiguous):
        sites.selected()


@pytest.mark.parametrize(("chosen", "other"), [(PRODUCTION, SPARE), (SPARE, PRODUCTION)])
def test_the_choice_survives_pruning_and_a_recovery_of_the_other_side(sites: Sites, chosen: str, other: str) -> None:
    sites.save(PRODUCTION)
    sites.save(chosen, accept_new_cluster_id=True)
    sites.recover(chosen)
    kept = sites.save(chosen)
    sites.env.apply_retention(RetentionPolicy(keep_last=1))

    clone = sites.recover(other)

    assert clone.summary.is_clone
    assert not sites.may_record(clone)
    assert sites.selected() == kept.summary.id


def test_production_can_be_chosen_with_its_first_snapshot(sites: Sites) -> None:
    chosen = sites.save(PRODUCTION, accept_new_cluster_id=True)

    assert sites.selected() == chosen.summary.id


@pytest.mark.parametrize("site", [SPARE, "-third"])
def test_another_trial_chooses_nothing(sites: Sites, site: str) -> None:
    sites.save(PRODUCTION)
    sites.recover(site)

    after = sites.save(PRODUCTION)

    assert not after.summary.is_clone
    assert sites.selected(on=after) == after.summary.id
    with pytest.raises(SnapshotAmbiguous):
        sites.selected()


@pytest.mark.parametrize(("running", "stopped"), [(PRODUCTION, SPARE), (SPARE, PRODUCTION)])
def test_a_side_that_is_not_backed_up_for_30_days_is_the_clone(sites: Sites, running: str, stopped: str) -> None:
    sites.save(PRODUCTION)
    for _ in range(6):
        sites.env.clock.advance(6 * DAY)
        sites.save(running)
    last = sites.save(running)

    assert sites.save(stopped).summary.is_clone
    assert sites.selected() == last.summary.id


def test_retention_applies_to_each_side(sites: Sites) -> None:
    sites.save(PRODUCTION), sites.save(SPARE)
    newest = sites.save(SPARE), sites.save(PRODUCTION)

    sites.env.apply_retention(RetentionPolicy(keep_last=1))

    assert stored_ids(sites.env) == ids(sites.before, *newest)


def test_a_time_or_revision_selects_the_only_side_that_has_it(sites: Sites) -> None:
    after = sites.save(PRODUCTION)

    for snapshot in (sites.before, after):
        assert sites.selected(AtTime(snapshot.taken_at)) == snapshot.summary.id
    for snapshot in (sites.before, sites.trial, after):
        assert sites.selected(AtRevision(snapshot.summary.revision)) == snapshot.summary.id
    with pytest.raises(SnapshotAmbiguous):
        sites.selected(AtTime(sites.trial.taken_at))


def test_both_change_logs_stay_usable(sites: Sites) -> None:
    after = sites.save(PRODUCTION)
    segments = recording(after, minutes=60), recording(sites.trial, minutes=30)
    log = ChangeLog.of(segments)
    catalog = sites.env.catalog

    histories = plausible_histories(catalog, PlanOptions(), has_quorum=False)
    offered = find_ambiguous_history(histories, PlanOptions(), log=log, are_concurrent=True).alternatives

    points = [select_restore_point(catalog, log, selector_of(point)).restore_point for point in offered]
    assert [point.segments for point in points] == [(segment,) for segment in segments]
    assert log.recovery_windows(catalog.snapshots)[-1].until == segments[0].name.until
