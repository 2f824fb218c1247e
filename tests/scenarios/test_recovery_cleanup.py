"""Tests which old data `recover clean` deletes, on a fake cluster at revision 1000."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.planning import CLUSTER_ID, PlanningHarness, member_id
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.old_files import OldFiles
from etcd_dr.domain.recovery.cleanup import DataSample
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Busy, NoUsableMember, RecoveryError, SnapshotDamaged, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.recovery.cleanup import clean
from etcd_dr.workflows.recovery.cleanup.clean import Cleanup, plan_cleanup, run_cleanup
from fakes.control_plane import FakeData


class Site:
    """A cluster in which a finished recovery has replaced cp3, whose database was damaged."""

    def __init__(self, planning: PlanningHarness, directory: Path) -> None:
        self.planning = planning
        self.directory = directory
        self.session = ConfiguredRecoverySession(Target(), "prod", None, planning.plane, planning.context, directory)
        self.node = planning.node("cp3")
        healthy_data = self.node.data
        planning.stop("cp3")
        planning.update_data("cp3", damage="cannot read the database", revision=None)
        self.plan = planning.plan()
        self.id = self.plan.recovery_id
        self.node.aside[self.id] = self.node.data
        self.node.data = healthy_data
        self.node.is_running = True
        planning.member("cp3").start()

    def record(self, *, added_id: str = "1", plan: Plan | None = None, is_finished: bool = True) -> None:
        """Store the journal. By default, no current member has the ID that the recovery has added."""
        plan = plan or self.plan
        fields = [
            {"kind": EntryKind.BEGUN},
            *({"kind": EntryKind.DONE, "step": step.id, "facts": {"member_id": added_id}} for step in plan.steps),
            *([{"kind": EntryKind.FINISHED}] if is_finished else []),
        ]
        common = {"recovery_id": plan.recovery_id, "at": self.planning.clock.now()}
        entries = [JournalEntry(number=number, **common, **entry) for number, entry in enumerate(fields, start=1)]
        self.planning.add_journal(plan, entries)

    def decide(self, id_prefix: str | None = None, *, allows_data_loss: bool = False) -> Cleanup:
        local_files = [copy.as_old_files() for copy in find_local_copies(self.directory)]
        return plan_cleanup(self.session, local_files, id_prefix=id_prefix, allows_data_loss=allows_data_loss)

    def run(self, cleanup: Cleanup | None = None) -> Cleanup:
        return run_cleanup(self.session, cleanup or self.decide(), LocalWorkDirectories(self.directory))

    def sample(self, files: OldFiles, *_: object) -> DataSample:
        data = self.node.old_data(files) if files.node else FakeData(damage="encrypted")
        if data.damage or data.revision is None:
            raise SnapshotDamaged(data.damage)
        return DataSample(dict(map(data.record, range(max(2, data.revision - 3), data.revision + 1))), None)


@pytest.fixture
def site(planning: PlanningHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    site = Site(planning, tmp_path)
    monkeypatch.setattr(ConfiguredRecoverySession, "assess_ports", lambda _: planning.assess_ports())
    monkeypatch.setattr(ConfiguredRecoverySession, "journal", lambda _: planning.journal)
    monkeypatch.setattr(clean, "sample_old_data", site.sample)
    return site


def test_deletes_a_replaced_member_whose_successor_is_in_the_cluster(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    site.node.staged[site.id] = {}

    result = site.run()

    assert len(result.deletable) == 2
    assert site.node.aside == site.node.staged == {}


def test_keeps_damaged_data_if_the_cluster_does_not_descend_from_the_recovery(site: Site) -> None:
    site.record()

    [entry] = site.run().kept

    assert site.id in site.node.aside
    assert hint_commands(entry.discard_hint) == [f"etcd-dr recover clean {site.id} --allow-data-loss"]
    assert site.run(site.decide(site.id[:10], allows_data_loss=True)).kept == []
    assert site.node.aside == {}


def test_the_journal_says_nothing_about_later_writes(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    [entry] = site.decide().deletable
    recovery = site.decide().state.recoveries[site.id]

    assert not recovery.has_kept(replace(entry.files, modified_at=recovery.ended_at + timedelta(seconds=1)))


@pytest.mark.parametrize(
    ("old", "oldest_live_record", "is_deleted"),
    [
        pytest.param(FakeData(revision=900), 2, True, id="earlier state"),
        pytest.param(FakeData(revision=1), 2, True, id="no keys"),
        pytest.param(FakeData(revision=1001), 2, False, id="later state"),
        pytest.param(FakeData(revision=900, forks=((900, "discarded"),)), 2, False, id="other history"),
        pytest.param(FakeData(revision=900), 950, False, id="compacted"),
    ],
)
def test_compares_the_records_with_the_cluster(
    site: Site, old: FakeData, oldest_live_record: int, is_deleted: bool
) -> None:
    site.record()
    site.node.aside[site.id] = replace(old, cluster_id=CLUSTER_ID)
    site.planning.update_data("cp1", "cp2", "cp3", oldest_record=oldest_live_record)

    site.run()

    assert (site.node.aside == {}) is is_deleted


def test_a_local_copy_shares_the_result_of_its_directory(site: Site) -> None:
    site.record()
    site.node.aside[site.id] = FakeData(revision=900)
    copies = site.directory / site.id / "work/copies"
    copies.mkdir(parents=True)
    for name in ("cp2.tar.age", "cp3.tar.age"):
        (copies / name).write_text("encrypted")

    [entry] = site.run().kept

    assert [path.name for path in copies.iterdir()] == ["cp2.tar.age"]
    assert "--identity" in entry.remedy


def test_keeps_the_data_of_a_recovery_without_a_journal(site: Site) -> None:
    site.node.aside[site.id] = FakeData(revision=900)

    assert site.run().deletable == []


def test_rejects_a_blanket_permission_to_lose_data(site: Site) -> None:
    with pytest.raises(UsageError):
        site.decide(allows_data_loss=True)


def test_deletes_nothing_during_a_recovery(site: Site) -> None:
    site.record(is_finished=False)

    with pytest.raises(Busy):
        site.decide(site.id, allows_data_loss=True)


def test_an_unfinished_recovery_that_a_later_one_has_replaced_keeps_only_its_own_data(site: Site) -> None:
    earlier = site.plan.replace(recovery_id="20260820T020000Z-000000000002")
    site.record(plan=earlier, is_finished=False)
    site.node.aside[earlier.recovery_id] = FakeData(revision=900)
    site.planning.clock.advance(60)
    site.record(plan=site.plan.replace(made_at=site.planning.clock.now()), added_id=member_id("cp3"))

    site.run()

    assert site.node.aside.keys() == {earlier.recovery_id}


def test_deletes_nothing_if_quorum_is_lost_after_the_confirmation(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    cleanup = site.decide()
    site.planning.stop("cp1", "cp2")

    with pytest.raises(NoUsableMember):
        site.run(cleanup)

    assert site.id in site.node.aside


def test_deletes_nothing_if_another_recovery_has_run_since_the_check(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    cleanup = site.decide()
    site.record(plan=site.plan.replace(recovery_id="20260820T040000Z-000000000002"))

    with pytest.raises(RecoveryError):
        site.run(cleanup)


def test_reports_an_unreachable_node_and_a_failed_deletion(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    site.planning.power_off("cp2")
    site.node.drop_connection("remove_old_files")

    result = site.run()

    assert result.unchecked.keys() == {"cp2"}
    assert result.deletable == []
    assert len(result.kept) == 1
