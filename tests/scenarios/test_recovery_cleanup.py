"""Tests which old data `recover clean` deletes, on a fake cluster at revision 1000."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.planning import PlanningHarness, member_id
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.cleanup import CleanupRules, DeletionLoss, EndedRecovery
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Busy, NoUsableMember, RecoveryError
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.recovery.cleanup import Cleanup, plan_cleanup, run_cleanup
from fakes.control_plane import FakeData

LATER_ID = "20260821T040000Z-000000000002"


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

    def record(
        self, *, added_id: str = "1", plan: Plan | None = None, is_finished: bool = True, **facts: str | int
    ) -> None:
        """Store the journal, with `facts` for every step. By default, no current member has the ID that was added."""
        facts["member_id"] = added_id
        plan = plan or self.plan
        fields = [
            {"kind": EntryKind.BEGUN},
            *({"kind": EntryKind.DONE, "step": step.id, "facts": facts} for step in plan.steps),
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


@pytest.fixture
def site(planning: PlanningHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    site = Site(planning, tmp_path)
    monkeypatch.setattr(ConfiguredRecoverySession, "assess_ports", lambda _: planning.assess_ports())
    monkeypatch.setattr(ConfiguredRecoverySession, "journal", lambda _: planning.journal)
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


def test_keeps_data_that_was_modified_after_the_recovery(site: Site) -> None:
    site.record(added_id=member_id("cp3"))
    cleanup = site.decide()
    [entry] = cleanup.deletable

    modified = replace(entry.files, modified_at=site.planning.clock.now() + timedelta(seconds=1))

    assert cleanup.state.decide(modified).loss is DeletionLoss.ONLY_COPY


@pytest.mark.parametrize(("kept_revision", "is_deleted"), [(1000, True), (999, False)])
def test_follows_the_data_through_later_recoveries(site: Site, kept_revision: int, is_deleted: bool) -> None:
    site.record()
    made_at = site.plan.made_at + timedelta(days=1)
    later = site.plan.replace(recovery_id=LATER_ID, made_at=made_at, highest_revision_seen=kept_revision)
    site.record(plan=later, added_id=member_id("cp3"))

    site.run()

    assert (site.node.aside == {}) is is_deleted


def rebuild(site: Site, **cp3: object) -> DeletionLoss:
    """Record that the current cluster was rebuilt from cp1 with an unknown loss, and decide about the data of cp3."""
    planning = site.planning
    rules = site.decide().state
    planning.stop("cp1")
    planning.wipe("cp2", "cp3")
    plan = planning.plan()
    cp1, cp2, _ = plan.facts.members
    members = (cp1, cp2, cp1.model_copy(update={"name": "cp3", "node": "cp3", **cp3}))
    plan = plan.replace(
        chosen=plan.chosen.model_copy(update={"loss": Loss(text="unknown")}),
        facts=plan.facts.model_copy(update={"members": members}),
        expected=plan.expected.model_copy(update={"cluster_id": plan.facts.cluster_id}),
    )
    return decide_after(site, rules, plan)


def decide_after(site: Site, rules: CleanupRules, plan: Plan, **facts: str | int) -> DeletionLoss:
    site.record(plan=plan, **facts)
    recovery = EndedRecovery(plan, JournalProgress.of(site.planning.journal.entries(plan.recovery_id)))
    rules = replace(rules, recoveries={plan.recovery_id: recovery})
    return rules.decide(OldFiles("cp3", ("/old",), plan.recovery_id, OldKind.DATA, 1)).loss


@pytest.mark.parametrize(
    ("cp3", "loss"),
    [
        pytest.param({"verdict": "answers"}, DeletionLoss.NOTHING, id="running"),
        pytest.param({"verdict": "wiped", "data": "empty"}, DeletionLoss.NOTHING, id="empty"),
        pytest.param({"verdict": "down"}, DeletionLoss.LAST_WRITES, id="stopped"),
        pytest.param({"verdict": "damaged", "revision": None}, DeletionLoss.LAST_WRITES, id="unreadable"),
        pytest.param({"verdict": "damaged", "revision": 1001}, DeletionLoss.ONLY_COPY, id="ahead"),
        pytest.param({"verdict": "foreign"}, DeletionLoss.ONLY_COPY, id="same revision, other history"),
        pytest.param({"verdict": "answers", "has_v2_keys": True}, DeletionLoss.ONLY_COPY, id="v2 keys"),
    ],
)
def test_decides_about_the_other_members_of_a_rebuild(site: Site, cp3: dict[str, object], loss: DeletionLoss) -> None:
    assert rebuild(site, **cp3) is loss


@pytest.mark.parametrize(
    ("final_revision", "safety_snapshot", "loss"),
    [
        (1000, "usable", DeletionLoss.NOTHING),
        (1040, "usable", DeletionLoss.LAST_WRITES),
        (1000, "pruned", DeletionLoss.ONLY_COPY),
        (1000, "without key", DeletionLoss.ONLY_COPY),
    ],
)
def test_compares_a_rollback_with_its_safety_snapshot(
    site: Site, final_revision: int, safety_snapshot: str, loss: DeletionLoss
) -> None:
    planning = site.planning
    planning.save_snapshot(hours_ago=2, revision=900)
    plan = planning.plan(PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True))
    safety_id = planning.save_snapshot(hours_ago=0.1, revision=1000, is_safety=True)
    rules = replace(site.decide().state, undecryptable_ids={safety_id} if safety_snapshot == "without key" else ())
    recorded_id = "pruned" if safety_snapshot == "pruned" else safety_id

    assert decide_after(site, rules, plan, snapshot_id=recorded_id, final_revision=final_revision) is loss


def test_keeps_the_data_of_a_recovery_without_a_journal(site: Site) -> None:
    site.node.aside[site.id] = FakeData(revision=900)

    assert site.run().deletable == []


def test_a_blanket_permission_does_not_cover_an_only_copy(site: Site) -> None:
    site.record()

    assert site.decide(allows_data_loss=True).deletable == []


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
