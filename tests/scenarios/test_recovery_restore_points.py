"""Point-in-time recovery: restoring a cluster from a snapshot and the change log."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest

from builders import workloads
from builders.recovery import NODES, RecoveryHarness
from builders.restore_output import run_dialog
from etcd_dr import boltdb
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState, parse_plan_file, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import NO_CHOICE, RecoveryChoice
from etcd_dr.domain.recovery.steps import BuildData, FetchSnapshot, TakeSnapshot
from etcd_dr.domain.snapshots.selection import AtTime, parse_selector, parse_time_selector
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import Cancelled, IdentityMissing, NothingPossible, StoreDenied, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.drafting import PlanDraft
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, plan_recovery, propose_recovery, read_log
from etcd_dr.workflows.recovery.planning.workload_preview import preview_workloads
from fakes.change_log import with_log_comparison
from fakes.changes import RecordedLog
from fakes.codec import FakeEncoder
from fakes.etcd_database import EtcdDatabase

SECOND = timedelta(seconds=1)
SETTINGS = b"/registry/configmaps/shop/settings"


@dataclass(frozen=True)
class History:
    """The writes after the snapshot, as recorded by `record_history`."""

    log: RecordedLog
    started_at: datetime
    after_first_write: EtcdDatabase
    last_revision: int

    def time_at(self, second: int) -> datetime:
        return self.started_at + second * SECOND

    def options_at(self, second: int, *, allow_data_loss: bool = False) -> PlanOptions:
        """Return the options to restore to the given second after the snapshot."""
        return PlanOptions(
            method=RecoveryMethod.RESTORE, selector=AtTime(self.time_at(second)), allow_data_loss=allow_data_loss
        )


def record_history(recovery: RecoveryHarness) -> History:
    """Record writes 15, 25 and 35 seconds after the snapshot, each in its own segment.

    The change log ends at second 40, and the clock is set to second 48.
    """
    started_at = recovery.snapshot.taken_at
    database = recovery.database
    log = RecordedLog(recovery.archive, recovery.snapshot, database, encoder=recovery.encoder)

    def write(key: bytes, *, second: int) -> None:
        database.put(key, b"value of " + key)
        log.receive_changes(at=started_at + second * SECOND)
        log.store(until=started_at + (second + 5) * SECOND)

    write(SETTINGS, second=15)
    after_first_write = database.copy()
    write(b"/registry/leases/kube-system/scheduler", second=25)
    write(b"/registry/configmaps/shop/prices", second=35)
    recovery.restorer.source_database = database
    recovery.revisions_ahead_of_database = 0
    recovery.clock.advance(48 - (recovery.clock.now() - started_at).total_seconds())
    return History(log, started_at, after_first_write, database.revision)


@pytest.fixture
def history(recovery: RecoveryHarness) -> History:
    return record_history(recovery)


def mark_cluster_healthy(recovery: RecoveryHarness) -> None:
    recovery.quorum = QuorumStatus.HELD
    recovery.verdicts_by_node = dict.fromkeys(NODES, MemberVerdict.HEALTHY)
    recovery.revisions_by_node = dict.fromkeys(NODES, recovery.database.revision)


def propose(
    recovery: RecoveryHarness,
    options: PlanOptions = DEFAULT_OPTIONS,
    *,
    load_decoder: Callable[[], Decoder] | None = None,
) -> tuple[AssessmentResult, tuple[Candidate, ...]]:
    now = recovery.clock.now()
    catalog = ProbeResult(recovery.catalog)
    log = ProbeResult(read_change_log(recovery.archive))
    inputs = AssessmentInput("prod", KUBEADM, now, Observation(now, ()), (), catalog, log=log)
    result = AssessmentResult(recovery.assessment(), inputs)
    reader = RecoveryLogReader(recovery.archive, load_decoder or (lambda: recovery.decoder))
    return result, propose_recovery(result, options=options, log_reading=read_log(result, reader, options=options))


def propose_restore(
    recovery: RecoveryHarness,
    options: PlanOptions = DEFAULT_OPTIONS,
    *,
    load_decoder: Callable[[], Decoder] | None = None,
) -> Candidate:
    _, candidates = propose(recovery, options, load_decoder=load_decoder)
    return next(candidate for candidate in candidates if candidate.method is RecoveryMethod.RESTORE)


def make_plan(recovery: RecoveryHarness, options: PlanOptions = DEFAULT_OPTIONS) -> Plan:
    result, candidates = propose(recovery, options)
    return plan_recovery(result, candidates, author=PlanAuthor("me@here", "0", recovery.context), options=options)


def preview(recovery: RecoveryHarness, options: PlanOptions) -> Plan:
    return preview_workloads(make_plan(recovery, options), recovery.assessment(), options, recovery.recovery_ports())


def segment_keys(recovery: RecoveryHarness) -> list[str]:
    return [key for key in recovery.store.keys if key.startswith(recovery.layout.changes)]


def fetch_step(plan: Plan) -> FetchSnapshot:
    return next(step for step in plan.steps if isinstance(step, FetchSnapshot))


def source_hash(recovery: RecoveryHarness) -> object:
    """Return the HashKV that the journal records for the source database."""
    return JournalProgress.of(recovery.journal).facts[fetch_step(recovery.plan).id]["hash"]


def test_restores_to_the_end_of_the_log_if_all_members_are_lost(recovery: RecoveryHarness, history: History) -> None:
    plan = make_plan(recovery)

    outcome = recovery.run(plan)

    assert re.match(r"any writes between 2026.* and the failure", plan.chosen.loss.text)
    assert parse_plan_file(json.dumps(plan_document(plan)).encode(), subject="plan.json") == plan
    assert plan.source.revision == history.last_revision
    assert outcome.state is RecoveryState.FINISHED
    assert outcome.report.verification["is_as_predicted"] is True
    assert outcome.report.real_loss_revisions is None  # The lost members may have had later writes.
    assert source_hash(recovery) == boltdb.hash_kv(recovery.database.to_bytes()).hash
    for node in recovery.control_plane.nodes:
        assert node.data is not None
        assert b"value of /registry/configmaps/shop/prices" in node.data.database


@pytest.mark.parametrize(("second", "complete_until"), [(46, 40), (52, 40), (58, 58)])
def test_loss_of_a_point_in_a_lagging_period_starts_before_that_period(
    recovery: RecoveryHarness, history: History, second: int, complete_until: int
) -> None:
    for received, current_at in ((45, history.time_at(40)), (55, None), (65, None)):
        recovery.database.put(SETTINGS, b"%d" % received)
        history.log.receive_changes(at=history.time_at(received))
        history.log.store(until=history.time_at(received + 5), current_at=current_at)
    recovery.clock.advance(30)

    loss = propose_restore(recovery, history.options_at(second)).loss

    assert f"after {format_timestamp(history.time_at(complete_until))}" in loss.text


def test_snapshot_restore_bumps_the_revision_past_the_end_of_the_log(
    recovery: RecoveryHarness, history: History
) -> None:
    """Otherwise, a watch from a recent revision would continue without an error."""
    plan = make_plan(recovery, PlanOptions(selector=parse_selector(str(recovery.snapshot.id))))

    build = next(step for step in plan.steps if isinstance(step, BuildData))
    assert fetch_step(plan).restore_point is None
    assert recovery.snapshot.manifest.database.revision + build.bump_revision > history.last_revision


def test_takeover_builds_the_same_database_after_segments_are_merged(
    recovery: RecoveryHarness, history: History
) -> None:
    recovery.plan = make_plan(recovery)
    recovery.run_until_node_fails("place_data")
    original_hash = source_hash(recovery)
    for key in segment_keys(recovery):
        recovery.store.delete(key)
    merged_log = RecordedLog(recovery.archive, recovery.snapshot, recovery.database, encoder=FakeEncoder())
    merged_log.receive_changes(at=history.time_at(35))
    merged_log.store(until=history.time_at(40))

    recovery.take_over()

    assert recovery.is_recovered()
    assert source_hash(recovery) == original_hash


def test_damaged_log_is_reported_and_used_up_to_the_damage(recovery: RecoveryHarness, history: History) -> None:
    recovery.store.flip_bit(segment_keys(recovery)[-1], offset=-5)

    restore = propose_restore(recovery)

    assert restore.restore_point.revision == history.last_revision - 1
    assert any("is readable only up to" in reason for reason in restore.reasons)
    assert "at least 1 revision" in restore.loss.text
    assert restore.is_recommended


@pytest.mark.parametrize("fault", ["gap", "access denied"])
def test_rest_of_the_log_is_skipped_only_with_a_command_that_keeps_its_readable_part(
    recovery: RecoveryHarness, history: History, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    second = segment_keys(recovery)[1]
    get = recovery.store.get

    def get_unless_denied(key: str, *, limit_bytes: int) -> bytes:
        if key == second:
            raise StoreDenied("access denied")
        return get(key, limit_bytes=limit_bytes)

    if fault == "gap":
        recovery.store.delete(second)
    else:
        monkeypatch.setattr(recovery.store, "get", get_unless_denied)

    with pytest.raises(NothingPossible) as stop:
        make_plan(recovery)

    [command] = [command for command in hint_commands(stop.value.next_step) if "restore --at" in command]
    plan = make_plan(recovery, PlanOptions(selector=parse_time_selector(command.split()[-1])))
    assert fault in stop.value.next_step
    assert plan.source.revision == history.after_first_write.revision


def test_change_log_makes_up_for_an_unreadable_snapshot(recovery: RecoveryHarness, history: History) -> None:
    def propose_with_unreadable_snapshot(second: int) -> Candidate:
        key = recovery.layout.manifest(SnapshotId.create(history.time_at(second), "0" * 12))
        recovery.store.put(key, b"not JSON", if_absent=True)
        return propose_restore(recovery)

    assert propose_with_unreadable_snapshot(30).is_recommended
    assert not propose_with_unreadable_snapshot(45).is_ready


def test_falls_back_to_the_snapshot_if_the_log_cannot_be_decrypted(recovery: RecoveryHarness, history: History) -> None:
    def load_missing_key() -> Decoder:
        raise IdentityMissing("no key is available", subject="age")

    restore = propose_restore(recovery, load_decoder=load_missing_key)

    assert restore.needs == (f"--snapshot {recovery.snapshot.id}",)
    assert restore.restore_point is None
    assert any("no key is available" in reason for reason in restore.reasons)
    lost_revisions = history.last_revision - recovery.snapshot.manifest.database.revision
    assert f"at least {lost_revisions} revisions" in restore.loss.text


def test_recommends_the_log_over_a_survivor_with_older_data(recovery: RecoveryHarness, history: History) -> None:
    recovery.keep_data_of("cp1")
    recovery.revisions_by_node["cp1"] = history.last_revision - 2

    _, candidates = propose(recovery)

    assert candidates[0].method is RecoveryMethod.RESTORE
    assert candidates[0].is_recommended
    rebuild = next(candidate for candidate in candidates if candidate.method is RecoveryMethod.REBUILD)
    assert "at least 2 revisions" in rebuild.loss.text


def test_recorded_idle_time_after_the_snapshot_does_not_count_as_loss(
    recovery: RecoveryHarness, history: History
) -> None:
    recovery.save_snapshot(recovery.database)
    idle_until = recovery.snapshot.taken_at + 30 * SECOND
    history.log.store(until=idle_until)

    restore = propose_restore(recovery)

    assert restore.target == str(recovery.snapshot.id)
    assert restore.restore_point is None
    assert f"any writes between {idle_until:%Y-%m-%d %H:%M:%S}" in restore.loss.text


def test_rolls_back_a_healthy_cluster_only_with_the_roll_back_option(
    recovery: RecoveryHarness, history: History
) -> None:
    """The plan takes a safety snapshot first, and lists the changes that it discards."""
    mark_cluster_healthy(recovery)

    unconfirmed = propose_restore(recovery, history.options_at(20))
    plan = preview(recovery, history.options_at(20, allow_data_loss=True))

    assert (
        unconfirmed.command == f"etcd-dr recover plan --at {history.time_at(20):%Y-%m-%dT%H:%M:%SZ} --allow-data-loss"
    )
    assert plan.chosen.restore_point.revision == history.after_first_write.revision
    assert fetch_step(plan).restore_point == plan.chosen.restore_point
    kinds = [step.kind for step in plan.steps]
    assert kinds.index("take-snapshot") < kinds.index("fence-writers")
    assert next(step for step in plan.steps if isinstance(step, TakeSnapshot)).cluster_id == "cdf818194e3a8c32"
    discarded = plan.chosen.given_up
    assert discarded is not None
    [row] = discarded.kinds
    assert row.kind == "configmaps"
    assert row.namespace == "shop"
    assert row.gone_again == 1
    assert row.gone_again_names == ("prices",)
    assert discarded.summed_up == 1


def test_rolls_back_a_stopped_cluster_only_with_the_roll_back_option(
    recovery: RecoveryHarness, history: History
) -> None:
    """The cluster could start without data loss, so the plan also makes a safety copy of each member."""
    recovery.quorum = QuorumStatus.MAY_RETURN
    for name in NODES:
        recovery.keep_data_of(name)
    recovery.restorer.source_database = history.after_first_write

    unconfirmed = propose_restore(recovery, history.options_at(20))
    plan = make_plan(recovery, history.options_at(20, allow_data_loss=True))

    assert unconfirmed.needs == ("--allow-data-loss",)
    assert [step.node for step in plan.steps if step.kind == "set-data-aside"] == list(NODES)
    assert recovery.run(plan).report.verification["is_as_predicted"] is True


def test_time_after_the_log_selects_its_end_unless_it_is_in_the_future(
    recovery: RecoveryHarness, history: History
) -> None:
    restore = propose_restore(recovery, history.options_at(45))

    assert restore.restore_point.revision == history.last_revision
    assert any(re.search(r"Using \S+, which is 5", reason) for reason in restore.reasons)
    with pytest.raises(UsageError, match="in the future"):
        propose_restore(recovery, history.options_at(3600))


@pytest.mark.parametrize(
    ("is_kubernetes", "command"),
    [
        pytest.param(True, "objects restore -n shop", id="Kubernetes"),
        pytest.param(False, "keys restore --prefix PREFIX", id="plain etcd"),
    ],
)
def test_partial_restore_is_suggested_for_a_deletion(
    recovery: RecoveryHarness, is_kubernetes: bool, command: str
) -> None:
    if is_kubernetes:
        recovery.database.put(b"/registry/namespaces/kube-system", b"k8s:enc:aescbc:v1:key1:")
        recovery.save_snapshot(recovery.database)
    history = record_history(recovery)
    mark_cluster_healthy(recovery)
    options = history.options_at(20, allow_data_loss=True)
    assert "--before-deletion" not in str(preview(recovery, options).chosen.reasons)
    recovery.database.compact(recovery.database.delete(SETTINGS))
    recovery.save_snapshot(recovery.database)

    chosen = preview(recovery, options).chosen

    assert [row.comes_back_names for row in chosen.given_up.kinds if row.comes_back] == [("settings",)]
    assert f"etcd-dr {command} --before-deletion" in chosen.reasons[-1]


def test_end_of_the_log_is_compared_for_each_kubernetes_cluster(recovery: RecoveryHarness) -> None:
    def put(document, prefix):
        return recovery.database.put(workloads.key_of(document, prefix), workloads.entry(document)[1])

    for prefix in ("/registry", "/tenant"):
        put(workloads.make("Namespace", "kube-system"), prefix)
    recovery.save_snapshot(recovery.database)
    history = record_history(recovery)
    revision = put(workloads.node("w2"), "/tenant")
    history.log.receive_changes(at=history.time_at(42))
    history.log.store(until=history.time_at(45))

    impact = preview(recovery, history.options_at(20)).workloads

    assert impact.compared_with.startswith("the change log")
    assert impact.source_flags == f"--revision {revision}"
    assert [(edit.etcd_prefix, edit.name) for edit in impact.edits] == [("/tenant", "w2")]


@pytest.mark.usefixtures("history")
def test_run_fails_before_stopping_etcd_if_a_segment_was_deleted(recovery: RecoveryHarness) -> None:
    plan = make_plan(recovery)
    recovery.store.delete(segment_keys(recovery)[-1])

    assert "change log segments are no longer available" in str(recovery.run_expecting_failure(plan))
    assert "stop_etcd" not in recovery.node_calls


@pytest.mark.usefixtures("history")
def test_run_fails_if_a_later_snapshot_contradicts_the_log(recovery: RecoveryHarness) -> None:
    plan = make_plan(recovery)
    base = recovery.snapshot
    recovery.save_snapshot(recovery.database)
    manifest = with_log_comparison(recovery.snapshot, base, agrees=False).manifest
    recovery.store.put(recovery.layout.manifest(recovery.snapshot.id), canonical_json(manifest), if_absent=False)

    assert "does not reproduce the data in a later snapshot" in str(recovery.run_expecting_failure(plan))


def test_wizard_prompts_for_a_valid_time_and_confirms_the_rollback(recovery: RecoveryHarness, history: History) -> None:
    mark_cluster_healthy(recovery)
    stdin = io.StringIO(f"2\nnever\n{history.time_at(20):%Y-%m-%dT%H:%M:%SZ}\nyes\nwrong\n")
    stdout = io.StringIO()
    prompter = Prompter(stdin, Screen(stdout), subject="prod", cancellation=recovery.cancellation)
    assessed_options: list[PlanOptions] = []

    class StubSession:
        complete_commands = staticmethod(HintCompleter().complete)
        node_error = None
        stores = recovery.archive
        context = recovery.recovery_ports().context

        def assess(self, choice: RecoveryChoice) -> RecoveryOverview:
            assessed_options.append(choice.options)
            return RecoveryOverview(*propose(recovery, choice.options))

        def draft_plan(self, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None) -> PlanDraft:
            return PlanDraft(preview(recovery, options), overview.result, None)

        def complete_plan(self, draft: PlanDraft, options: PlanOptions) -> Plan:
            return draft.plan

    with pytest.raises(Cancelled):
        run_dialog(StubSession(), RestoreRequest(choice=NO_CHOICE, offers_all_methods=True), prompter)

    assert assessed_options[-1].allow_data_loss
    assert assessed_options[-1].selector == AtTime(history.time_at(20))
    assert "'never': invalid time format" in stdout.getvalue()
    assert "The restore undoes these later changes" in stdout.getvalue()
