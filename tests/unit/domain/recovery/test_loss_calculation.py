"""How many writes a recovery loses, and how the plan describes the loss."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.observation import NOT_PROBED, ClockReading, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import KUBEADM, get_platform
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    RevisionRegression,
)
from etcd_dr.domain.recovery.data_loss.histories import existing_cluster_loss
from etcd_dr.domain.recovery.data_loss.later_writes import (
    LaterWrites,
    may_have_been_bootstrapped_since,
    shares_history,
    writes_after_restore_point,
    writes_missing_on,
)
from etcd_dr.domain.recovery.data_loss.losses import (
    NO_LOSS,
    Loss,
    describe_loss,
    end_of_log_loss,
    last_possible_write_time,
    point_in_time_loss,
    restore_loss,
    restore_loss_after_data_loss,
    with_missing_data,
)
from etcd_dr.domain.recovery.data_loss.rebuild_loss import rebuild_loss
from etcd_dr.domain.snapshots.revision_bump import WrittenRevisions
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_duration
from etcd_dr.domain.wal_position import WalPosition
from fakes.catalog import snapshot, utc_time, with_manifest

CLUSTER_ID = 0xCDF818194E3A8C32
OTHER_CLUSTER_ID = 0x9E2FA4CF38D7116F
REGRESSION = RevisionRegression("the revision decreased", loss_description="the missing writes", new_revisions=0)
RANGES_WITH_BUMP = (WrittenRevisions(after=0, up_to=1000), WrittenRevisions(after=5000, up_to=5100))


def at(time: str) -> datetime:
    return utc_time(f"2026-08-20 {time}")


def snapshot_at(
    time: str, *, revision: int = 900, entries: int | None = None, cluster_id: int = CLUSTER_ID
) -> Snapshot:
    return snapshot(at(time), revision=revision, entries=entries, cluster_id=format_etcd_id(cluster_id))


def imported(original: Snapshot) -> Snapshot:
    return with_manifest(original, source=original.manifest.source.replace(kind="import"))


def member(
    name: str = "cp1",
    verdict: MemberVerdict = MemberVerdict.DOWN,
    *,
    revision: int | None = 1000,
    created_at: datetime | None = None,
    written_at: datetime | None = None,
    clock: ClockReading | None = None,
) -> MemberAssessment:
    """Build a voting member whose data directory was inspected."""
    data = DataState(
        "/var/lib/etcd",
        exists=True,
        has_wal=True,
        created_at=created_at,
        written_at=written_at,
        cluster_id=None,
        member_id=None,
    )
    return MemberAssessment(
        name=name,
        node=name,
        id=None,
        is_voter=True,
        peer_urls=(),
        client_urls=(),
        verdict=verdict,
        evidence=(),
        revision=revision,
        is_live=verdict.is_reachable,
        data_cluster_id=CLUSTER_ID,
        node_state=ProbeResult(NodeReport(name, data=data, clock=clock, addresses=None)),
    )


def failed_cluster(*members: MemberAssessment) -> Assessment:
    """Build the assessment, at 12:00, of a cluster without quorum."""
    return Assessment(
        cluster="prod",
        assessed_at=at("12:00"),
        platform=KUBEADM,
        cluster_id=CLUSTER_ID,
        known_cluster_ids=(CLUSTER_ID,),
        members=members,
        quorum=QuorumStatus.LOST_FOR_GOOD,
        reason="",
    )


def running_cluster() -> Assessment:
    """Build the assessment, at 12:00, of a cluster at revision 1000 with two of three members running."""
    cluster = failed_cluster(
        member("cp1", MemberVerdict.HEALTHY, written_at=at("11:30")),
        member("cp2", MemberVerdict.HEALTHY, written_at=at("11:30")),
        member("cp3", MemberVerdict.DOWN),
    )
    return replace(cluster, quorum=QuorumStatus.HELD)


def writes_after_900(cluster: Assessment, *later_snapshots: Snapshot) -> LaterWrites:
    """Count the writes after a snapshot that was taken at 11:00 at revision 900."""
    base = snapshot_at("11:00")
    return writes_after_restore_point(cluster, [base, *later_snapshots], base, revision=900)


# Counting the writes after a restore point


def test_count_is_exact_with_quorum_even_if_a_member_is_down() -> None:
    later = writes_after_900(running_cluster())

    assert later.revisions == 100
    assert "currently 100 revisions" in later.message_suffix


def test_count_is_a_lower_bound_without_quorum() -> None:
    later = writes_after_900(failed_cluster(member("cp1", MemberVerdict.ANSWERS), member("cp2")))

    assert later.revisions is None
    assert "at least 100 revisions" in later.message_suffix


def test_count_is_a_lower_bound_if_members_have_conflicting_data() -> None:
    cluster = replace(running_cluster(), data_conflict="the hashes differ")

    assert writes_after_900(cluster) == LaterWrites(at_least=100, is_exact=False)


def test_lower_bound_of_zero_is_not_reported() -> None:
    assert writes_after_900(failed_cluster(member(revision=900))).message_suffix == ""


def test_count_includes_writes_that_only_a_later_snapshot_has() -> None:
    assert writes_after_900(failed_cluster(member()), snapshot_at("11:30", revision=1200)).at_least == 300


def test_count_includes_writes_that_only_the_change_log_has() -> None:
    cluster = replace(failed_cluster(member()), highest_observed_revision=1200)

    assert writes_after_900(cluster).at_least == 300


def test_count_ignores_a_member_of_another_cluster() -> None:
    foreign = member("cp2", MemberVerdict.FOREIGN, revision=7000)
    cluster = replace(failed_cluster(member(), foreign), highest_observed_revision=7000)

    assert writes_after_900(cluster) == LaterWrites(at_least=100)


@pytest.mark.parametrize(
    "unrelated",
    [snapshot_at("11:30", revision=7000, cluster_id=OTHER_CLUSTER_ID), imported(snapshot_at("11:30", revision=7000))],
    ids=["another cluster", "imported"],
)
def test_count_ignores_unrelated_snapshots(unrelated: Snapshot) -> None:
    cluster = replace(failed_cluster(member()), highest_observed_revision=7000)

    assert writes_after_900(cluster, unrelated) == LaterWrites(at_least=100)


def test_count_is_unknown_for_an_imported_snapshot() -> None:
    base = imported(snapshot_at("11:00"))

    later = writes_after_restore_point(running_cluster(), [base], base, revision=900)

    assert later.revisions is None
    assert "unknown, because the snapshot was imported" in later.message_suffix


def test_count_is_unknown_if_any_later_snapshot_has_a_lower_revision() -> None:
    later = writes_after_900(running_cluster(), snapshot_at("11:20", revision=5), snapshot_at("11:40", revision=950))

    assert "restored or bootstrapped again" in later.unknown_reason


def test_count_is_unknown_after_a_revision_regression() -> None:
    assert "diverged" in writes_after_900(replace(running_cluster(), regression=REGRESSION)).unknown_reason


def test_count_is_unknown_if_all_data_directories_are_newer_than_the_snapshot() -> None:
    cluster = failed_cluster(member(created_at=at("11:30")))

    assert "newly bootstrapped" in writes_after_900(cluster).unknown_reason


def test_count_is_unknown_across_a_revision_bump() -> None:
    cluster = replace(failed_cluster(member()), written_revisions=RANGES_WITH_BUMP, highest_observed_revision=5100)

    assert "bumped the revision" in writes_after_900(cluster).unknown_reason


# Counting the writes that a survivor is missing


def test_survivor_is_compared_with_the_newest_snapshot_only() -> None:
    survivor = member()
    snapshots = [snapshot_at("10:00", revision=7000), snapshot_at("11:00", revision=1040)]

    assert writes_missing_on(failed_cluster(survivor), snapshots, survivor) == LaterWrites(at_least=40)


def test_missing_writes_are_unknown_if_the_survivor_has_diverged() -> None:
    survivor = member(revision=5, created_at=at("11:30"))

    later = writes_missing_on(failed_cluster(survivor), [snapshot_at("11:00")], survivor)

    assert "cp1 has diverged" in later.unknown_reason


def test_missing_writes_are_unknown_if_the_survivor_predates_a_recovery() -> None:
    survivor = member()
    cluster = replace(failed_cluster(survivor, member("cp2", revision=5100)), written_revisions=RANGES_WITH_BUMP)

    assert "cp1 predates the last recovery" in writes_missing_on(cluster, [], survivor).unknown_reason


@pytest.mark.parametrize(
    "survivor",
    [member(revision=None), replace(member(verdict=MemberVerdict.SAID_INTACT, revision=None), node_state=NOT_PROBED)],
    ids=["inspected", "declared intact"],
)
def test_no_missing_writes_are_counted_if_no_revision_is_known(survivor: MemberAssessment) -> None:
    assert writes_missing_on(failed_cluster(survivor), [], survivor) == LaterWrites(at_least=0, is_exact=False)


# Comparing histories


@pytest.mark.parametrize(("revision", "is_shared"), [(899, False), (900, True), (None, True)])
def test_newer_data_directory_has_diverged_only_if_its_revision_is_lower(revision: int | None, is_shared: bool) -> None:
    cp1 = member(revision=revision, created_at=at("11:30"))

    assert shares_history(failed_cluster(cp1), cp1, snapshot_at("11:00")) is is_shared


@pytest.mark.parametrize(("platform", "is_shared"), [("static-pod", False), ("talos", True)])
def test_different_cluster_id_indicates_divergence_except_on_talos(platform: str, is_shared: bool) -> None:
    cp1 = member()
    cluster = replace(failed_cluster(cp1), platform=get_platform(platform))

    assert shares_history(cluster, cp1, snapshot_at("11:00", cluster_id=OTHER_CLUSTER_ID)) is is_shared


def test_revision_bump_starts_a_new_history() -> None:
    cp1 = member(revision=5100)
    cluster = replace(failed_cluster(cp1), written_revisions=RANGES_WITH_BUMP)

    assert not shares_history(cluster, cp1, snapshot_at("11:00"))


@pytest.mark.parametrize(("new_entries", "is_shared"), [(90, True), (89, False)])
def test_new_revisions_may_exceed_new_raft_entries_by_at_most_ten(new_entries: int, is_shared: bool) -> None:
    cp1 = replace(member(revision=1000), applied_index=2000 + new_entries)

    assert shares_history(failed_cluster(cp1), cp1, snapshot_at("11:00", revision=900, entries=2000)) is is_shared


@pytest.mark.parametrize(("created", "is_possible"), [("10:59:59", False), ("11:00:00", True)])
def test_one_data_directory_older_than_the_snapshot_rules_out_a_new_bootstrap(created: str, is_possible: bool) -> None:
    cluster = failed_cluster(member("cp1", created_at=at(created)), member("cp2", created_at=at("11:30")))

    assert may_have_been_bootstrapped_since(cluster, snapshot_at("11:00")) is is_possible


def test_old_data_of_a_stopped_member_does_not_rule_out_a_new_bootstrap_of_a_running_cluster() -> None:
    live = [member(name, MemberVerdict.HEALTHY, created_at=at("11:30")) for name in ("cp1", "cp2")]
    cluster = replace(running_cluster(), members=(*live, member("cp3", created_at=at("09:00"))))

    assert may_have_been_bootstrapped_since(cluster, snapshot_at("11:00"))


def test_old_data_of_another_cluster_does_not_rule_out_a_new_bootstrap() -> None:
    foreign = member("cp2", MemberVerdict.FOREIGN, created_at=at("09:00"))
    cluster = failed_cluster(member(created_at=at("11:30")), foreign)

    assert may_have_been_bootstrapped_since(cluster, snapshot_at("11:00"))


# The time of the last write


def test_two_of_three_members_determine_the_last_write_time() -> None:
    cluster = failed_cluster(
        member("cp1", written_at=at("11:10")), member("cp2", written_at=at("11:30")), member("cp3")
    )

    assert last_possible_write_time(cluster) == at("11:30:01")


def test_one_of_three_members_does_not_determine_the_last_write_time() -> None:
    cluster = failed_cluster(member("cp1", written_at=at("11:10")), member("cp2"), member("cp3"))

    assert last_possible_write_time(cluster) is None


@pytest.mark.parametrize(
    ("offset_seconds", "expected"),
    [(-600, "11:40:01"), (-0.5, "11:30:01"), (600, "11:30:01")],
    ids=["slow", "within the margin of error", "fast"],
)
def test_last_write_time_is_corrected_only_for_a_slow_node_clock(offset_seconds: float, expected: str) -> None:
    cp1 = member(written_at=at("11:30"), clock=ClockReading(offset_seconds, resolution_seconds=0.5))

    assert last_possible_write_time(failed_cluster(cp1)) == at(expected)


def test_slow_node_clock_does_not_make_a_restore_appear_lossless() -> None:
    cp1 = member(revision=None, written_at=at("10:55"), clock=ClockReading(-600, resolution_seconds=0.5))
    cluster = failed_cluster(cp1)

    loss = restore_loss(cluster, snapshot_at("11:00"), writes_after_900(cluster), write_rate=None)

    assert loss.seconds == 301


# Restoring a snapshot


@pytest.mark.parametrize(
    "later", [LaterWrites(), LaterWrites(3), LaterWrites(3, is_exact=True), LaterWrites(unknown_reason="it diverged")]
)
@pytest.mark.parametrize("cluster", [running_cluster(), failed_cluster(member())], ids=["running", "failed"])
def test_loss_is_one_sentence(cluster: Assessment, later: LaterWrites) -> None:
    losses = [
        restore_loss(cluster, snapshot_at("11:00"), later, write_rate=2),
        end_of_log_loss(cluster, later, at=at("11:30"), segment_interval=timedelta(seconds=10)),
        rebuild_loss(cluster, member(), later),
    ]

    assert [loss.text for loss in losses if ". " in loss.text] == []


def test_restore_of_a_running_cluster_loses_all_writes_until_now() -> None:
    loss = restore_loss(running_cluster(), snapshot_at("11:00"), LaterWrites(100, is_exact=True), write_rate=2)

    assert (loss.seconds, loss.revisions) == (3600, 100)
    assert "last write" not in loss.text
    assert "estimated" not in loss.text


def test_restore_of_a_failed_cluster_loses_the_writes_until_the_failure() -> None:
    cluster = failed_cluster(member(written_at=at("11:29:59")))

    loss = restore_loss(cluster, snapshot_at("11:00"), LaterWrites(), write_rate=None)

    assert loss.text.startswith("up to 30 min")
    assert "last write was at 2026-08-20 11:30:00" in loss.text


def test_loss_is_estimated_from_the_snapshot_age_if_the_last_write_is_unknown() -> None:
    loss = restore_loss(failed_cluster(member()), snapshot_at("11:00"), LaterWrites(), write_rate=2)

    assert loss.revisions is None
    assert loss.text.startswith("up to 1 h")
    assert loss.seconds == 3600
    assert "the last write was" not in loss.text
    assert "an estimated 7,200 revisions" in loss.text


def test_lost_time_is_unknown_for_a_snapshot_with_a_future_timestamp() -> None:
    loss = restore_loss(running_cluster(), snapshot_at("13:00"), LaterWrites(100, is_exact=True), write_rate=None)

    assert (loss.seconds, loss.revisions) == (None, 100)
    assert "clock skew" in loss.text
    assert "100 revisions" in loss.text


@pytest.mark.parametrize(("lead_hours", "is_mentioned"), [(0, False), (2, True)])
def test_store_clock_is_mentioned_if_the_snapshot_time_was_corrected(lead_hours: int, is_mentioned: bool) -> None:
    base = replace(snapshot_at("11:00"), clock_lead=timedelta(hours=lead_hours))

    loss = restore_loss(running_cluster(), base, LaterWrites(), write_rate=None)

    assert ("by the store's clock" in loss.text) is is_mentioned


@pytest.mark.parametrize(("restore_point", "seconds"), [("11:00", 3600), ("12:01", 0)])
def test_restore_after_data_loss_loses_the_time_since_the_restore_point(restore_point: str, seconds: int) -> None:
    loss = restore_loss_after_data_loss(running_cluster(), REGRESSION, at=at(restore_point))

    assert (loss.seconds, loss.revisions) == (seconds, None)
    assert "so far" not in loss.text


def test_lossless_method_reports_only_the_data_that_is_already_missing() -> None:
    assert with_missing_data(NO_LOSS, REGRESSION) == Loss(text="the missing writes")


def test_loss_is_reported_in_addition_to_the_data_that_is_already_missing() -> None:
    loss = with_missing_data(Loss(revisions=1, text="1 revision"), REGRESSION)

    assert loss == Loss(text="the missing writes. Additional loss: 1 revision")


# Restoring from the change log


def test_nothing_is_lost_if_the_log_reaches_the_last_write() -> None:
    cluster = failed_cluster(member(written_at=at("11:29:59")))

    loss = end_of_log_loss(cluster, LaterWrites(), at=at("11:30"), segment_interval=None)

    assert (loss.seconds, loss.revisions) == (0, 0)
    assert loss.text.startswith("none ")


@pytest.mark.parametrize("later", [LaterWrites(at_least=3), LaterWrites(unknown_reason="the data has diverged")])
def test_file_times_do_not_override_other_evidence_of_lost_writes(later: LaterWrites) -> None:
    cluster = failed_cluster(member(written_at=at("11:20")))

    loss = end_of_log_loss(cluster, later, at=at("11:30"), segment_interval=None)

    assert (loss.seconds, loss.revisions) == (0, None)
    assert loss.text.endswith(later.message_suffix)


def test_segment_interval_limits_the_loss_if_the_time_of_the_failure_is_unknown() -> None:
    loss = end_of_log_loss(failed_cluster(), LaterWrites(), at=at("11:30"), segment_interval=timedelta(seconds=30))

    assert loss.seconds is None
    assert "at most 30 s of writes" in loss.text


def test_writes_between_the_end_of_the_log_and_the_failure_are_lost() -> None:
    cluster = failed_cluster(member(written_at=at("11:30:19")))

    loss = end_of_log_loss(cluster, LaterWrites(), at=at("11:30"), segment_interval=None)

    assert loss.seconds == 20
    assert loss.text.startswith("the last 20 s")


@pytest.mark.parametrize(("restore_point", "seconds"), [("11:20", 600), ("11:40", 0)])
def test_point_in_time_restore_loses_the_time_until_the_last_write(restore_point: str, seconds: int) -> None:
    cluster = failed_cluster(member(written_at=at("11:29:59")))

    assert point_in_time_loss(cluster, LaterWrites(), at=at(restore_point), revision=1000).seconds == seconds


# Rebuilding from a survivor


def test_rebuild_loss_is_unknown_until_the_revision_is_read() -> None:
    survivor = member(revision=None)

    assert rebuild_loss(failed_cluster(survivor), survivor, LaterWrites()).text.startswith("not yet known")


def test_rebuild_explains_why_the_missing_writes_cannot_be_counted() -> None:
    survivor = member()

    loss = rebuild_loss(failed_cluster(survivor), survivor, LaterWrites(unknown_reason="the data has diverged"))

    assert "because the data has diverged" in loss.text


def test_last_write_of_a_lagging_survivor_does_not_limit_the_loss() -> None:
    """A member that is catching up writes old revisions to its files."""
    survivor = member(written_at=at("11:29"))
    cluster = replace(failed_cluster(survivor), last_alive_at=at("11:30"))

    loss = rebuild_loss(cluster, survivor, LaterWrites(at_least=40))

    assert (loss.seconds, loss.revisions) == (None, None)
    assert loss.text.startswith("at least 40 revisions")


def test_rebuild_from_the_only_voter_loses_nothing_if_it_is_running() -> None:
    survivor = member("cp1", MemberVerdict.ANSWERS)

    assert rebuild_loss(failed_cluster(survivor), survivor, LaterWrites()) == NO_LOSS


def test_rebuild_may_lose_writes_that_another_voter_acknowledged() -> None:
    survivor = member("cp1", MemberVerdict.ANSWERS)

    loss = rebuild_loss(failed_cluster(survivor, member("cp2")), survivor, LaterWrites())

    assert loss.revisions is None
    assert loss.text.startswith("unknown")
    assert "the WAL of cp2 could not be read" in loss.text


def with_wal(name: str, last_index: int, problem: str = "") -> MemberAssessment:
    wal = WalPosition(last_index, last_term=2, problem=problem)
    return replace(member(name), inspection=NodeInspection(name, name, wal=wal))


@pytest.mark.parametrize(
    ("cp2_index", "cp3_index", "is_known"),
    [(100, 90, True), (90, 100, True), (90, 90, False)],
    ids=["a majority has the last entry", "the torn WAL is not behind", "the torn WAL can elect a stale leader"],
)
def test_loss_of_a_start_is_unknown_if_a_torn_wal_can_decide_the_election(
    cp2_index: int, cp3_index: int, is_known: bool
) -> None:
    cluster = failed_cluster(with_wal("cp1", 100), with_wal("cp2", cp2_index), with_wal("cp3", cp3_index, "torn"))

    loss = existing_cluster_loss(NO_LOSS, cluster)

    assert loss.text == (NO_LOSS.text if is_known else "unknown, because the WAL of cp3 is incomplete (torn)")


# Evidence that the restore point and the members have different histories


def test_count_is_unknown_for_a_snapshot_of_other_machines() -> None:
    later = writes_after_restore_point(running_cluster(), [], snapshot_at("11:00"), revision=900)

    assert "from other machines" in later.unknown_reason


def test_count_is_unknown_if_one_member_has_different_content() -> None:
    different = replace(member("cp2"), snapshot_match=ClusterMatch.DIFFERENT)

    assert "diverged" in writes_after_900(failed_cluster(member("cp1"), different)).unknown_reason


def test_member_on_an_uninspected_node_is_no_evidence_of_a_new_bootstrap() -> None:
    lagging = replace(member("cp1", MemberVerdict.ANSWERS, revision=800), node_state=NOT_PROBED)

    assert shares_history(failed_cluster(lagging), lagging, snapshot_at("11:00"))


@pytest.mark.parametrize(
    ("revisions", "regression", "is_known"),
    [
        pytest.param((1000, 900), None, True, id="one member has the highest revision"),
        pytest.param((999, 900), None, False, id="all members lack writes"),
        pytest.param((1000, 1000), REGRESSION, False, id="the revision decreased"),
    ],
)
def test_file_times_are_ignored_if_the_members_have_lost_writes(
    revisions: tuple[int, int], regression: RevisionRegression | None, is_known: bool
) -> None:
    members = (member(f"cp{n}", revision=revision, written_at=at("11:30")) for n, revision in enumerate(revisions))
    cluster = replace(failed_cluster(*members), highest_observed_revision=1000, regression=regression)

    assert (last_possible_write_time(cluster) is not None) is is_known


# The statement of a loss


def test_snapshot_that_was_taken_after_the_last_write_loses_nothing() -> None:
    cluster = failed_cluster(member(revision=900, written_at=at("10:30")))

    assert restore_loss(cluster, snapshot_at("11:00"), LaterWrites(), write_rate=None) == NO_LOSS


def test_loss_is_unknown_if_a_member_was_ahead_before_the_snapshot_was_taken() -> None:
    cluster = failed_cluster(member(revision=1000, written_at=at("10:30")))

    loss = restore_loss(cluster, snapshot_at("11:00"), writes_after_900(cluster), write_rate=None)

    assert (loss.seconds, loss.revisions) == (None, None)
    assert "at least 100 revisions" in loss.text


def test_write_during_the_assessment_does_not_contradict_the_time_of_a_snapshot() -> None:
    cluster = running_cluster()

    assert restore_loss(cluster, snapshot_at("11:45"), writes_after_900(cluster), write_rate=None).seconds == 900


def test_restore_loss_states_the_times_of_the_snapshot_and_the_last_write() -> None:
    cluster = failed_cluster(member(written_at=at("11:30")))

    loss = restore_loss(cluster, snapshot_at("11:00"), LaterWrites(), write_rate=None)

    assert "11:00:00" in loss.text
    assert "11:30:01" in loss.text


def test_description_adds_the_numbers_that_the_text_omits() -> None:
    loss = Loss(seconds=30, revisions=5, keys=2, text="recent writes")

    assert describe_loss(loss) == f"recent writes (total: {format_duration(30)}, 5 revisions, 2 keys)"
