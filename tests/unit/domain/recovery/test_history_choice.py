"""The restore points among which a user must choose, and the command for each."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import Assessment, QuorumStatus
from etcd_dr.domain.recovery.candidate import Ambiguity, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.planning.history_choice import (
    describe_restore_point,
    find_ambiguous_history,
    find_moved_restore_point,
    plausible_histories,
    repeated_flags,
    require_choice,
)
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.selection import AtRevision, parse_selector
from etcd_dr.domain.snapshots.timeline import History
from etcd_dr.hints import hint_commands
from fakes.catalog import catalog_of, snapshot, utc_time, with_manifest

EARLIER = snapshot("2026-08-20 01:00", revision=100)
LATER = snapshot("2026-08-20 03:00", revision=200)
SAFETY = with_manifest(LATER, labels={SAFETY_LABEL: "true"})
LOG_END = EARLIER.taken_at + timedelta(minutes=10)
LOG = ChangeLog.of([Segment(EARLIER.id, SegmentName(101, 150, EARLIER.taken_at, LOG_END), size_bytes=100)])
ROLLBACK = PlanOptions(allow_data_loss=True)


@pytest.mark.parametrize(
    ("allow_data_loss", "has_quorum", "count"), [(False, False, 2), (True, False, 1), (False, True, 1)]
)
def test_a_safety_snapshot_is_no_alternative_in_a_rollback(allow_data_loss, has_quorum, count):
    options = PlanOptions(allow_data_loss=allow_data_loss)

    assert len(plausible_histories(catalog_of(EARLIER, SAFETY), options, has_quorum=has_quorum)) == count


def test_offers_each_history_that_has_a_verified_snapshot():
    unverified = History((snapshot("2026-08-20 02:00", state="unverified"),), "the data was lost")
    histories = (History((EARLIER,)), unverified, History((SAFETY,), "a rollback was started"))

    ambiguity = find_ambiguous_history(histories, PlanOptions(), log=None)

    assert [point.description for point in ambiguity.alternatives] == [
        f"snapshot {EARLIER.id} (2026-08-20 01:00:00 UTC, 1 key)",
        f"safety snapshot {SAFETY.id} (2026-08-20 03:00:00 UTC, 1 key)",
    ]
    assert ambiguity.planned == describe_restore_point(EARLIER)
    assert "the data was lost" in ambiguity.reason
    assert "a rollback was started" in ambiguity.reason


@pytest.mark.parametrize(
    ("uses_change_log", "flags", "revision"),
    [(True, "--at 2026-08-20T01:10:00Z", 150), (False, f"--snapshot {EARLIER.id}", 100)],
)
def test_offers_the_end_of_a_history_s_change_log(uses_change_log, flags, revision):
    histories = (History((EARLIER,), uses_change_log=uses_change_log), History((SAFETY,)))

    planned = find_ambiguous_history(histories, PlanOptions(), log=LOG).planned

    assert (planned.flags, planned.revision) == (flags, revision)
    assert ("and the change log up to 2026-08-20 01:10:00 UTC" in planned.description) is uses_change_log


def attempt(*, method=RecoveryMethod.RESTORE, revision=100, is_finished=False):
    """Return a recovery from EARLIER that was planned before LATER was taken."""
    plan = make_empty_plan()
    update = {
        "made_at": utc_time("2026-08-20 02:00"),
        "chosen": plan.chosen.model_copy(update={"method": method}),
        "source": SourceChoice(kind="snapshot", name=str(EARLIER.id), revision=revision),
    }
    return PastRecovery(plan.model_copy(update=update), is_finished, None)


def repeat(recovery, *, snapshots=(EARLIER, LATER), options=ROLLBACK):
    """Repeat the command of the recovery, which now selects LATER."""
    selected = describe_restore_point(LATER)
    return find_moved_restore_point(Ambiguity("", (selected,), selected), catalog_of(*snapshots), options, [recovery])


@pytest.mark.parametrize("selector", [None, parse_selector("latest")])
@pytest.mark.parametrize("revision", [100, 199])
def test_a_repeated_rollback_also_offers_the_restore_point_of_its_first_attempt(selector, revision):
    ambiguity = repeat(attempt(revision=revision), options=replace(ROLLBACK, selector=selector))

    assert ambiguity.alternatives == (describe_restore_point(EARLIER), describe_restore_point(LATER))


@pytest.mark.parametrize(
    "recovery", [attempt(is_finished=True), attempt(method=RecoveryMethod.REBUILD), attempt(revision=200)]
)
def test_only_an_unfinished_restore_of_earlier_data_is_offered_again(recovery):
    assert repeat(recovery) is None


def test_the_first_attempt_is_not_offered_after_the_user_has_decided():
    assert repeat(attempt(), snapshots=(EARLIER, with_manifest(LATER, is_confirmed=True))) is None
    assert repeat(attempt(), options=replace(ROLLBACK, selector=AtRevision(200))) is None


@pytest.mark.parametrize("others", [(), (snapshot("2026-08-20 01:00", revision=100, state="damaged"),)])
def test_states_that_the_snapshot_of_the_first_attempt_is_unusable(others):
    ambiguity = repeat(attempt(), snapshots=(*others, LATER))

    assert f"Its snapshot {EARLIER.id} is no longer usable" in ambiguity.reason
    assert ambiguity.alternatives == (describe_restore_point(LATER),)


def test_each_command_has_the_other_flags_that_the_restore_needs():
    named = f"--snapshot {LATER.id}"
    restore = Candidate(
        method=RecoveryMethod.RESTORE, summary="", loss=Loss(text=""), named=named, needs=(named, "--allow-data-loss")
    )
    blocked = restore.model_copy(update={"obstacle": "etcdutl is missing"})
    assessment = Assessment("prod", LOG_END, KUBEADM, None, members=(), quorum=QuorumStatus.HELD, reason="")
    ambiguity = find_ambiguous_history((History((EARLIER,)), History((LATER,))), PlanOptions(), log=None)

    candidate = require_choice(restore, ambiguity, flags=repeated_flags(restore, assessment, PlanOptions()))

    assert candidate.needs == (f"--snapshot {EARLIER.id}", "--allow-data-loss")
    assert list(hint_commands(candidate.because[0])) == [
        f"etcd-dr restore {entry.id} --allow-data-loss" for entry in (EARLIER, LATER)
    ]
    assert require_choice(blocked, ambiguity, flags="") == blocked
