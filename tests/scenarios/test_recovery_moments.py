"""What was written after the last snapshot survives the loss of all members; a cluster goes back to any moment."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import cast

import pytest

from builders.recovery import NODES, RecoveryHarness
from etcd_dr import boltdb
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.wizard import plan_interactively
from etcd_dr.domain.changes.change_log import SegmentName
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.journal import JournalProgress, RecoveryState, parse_plan_file, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import BuildData, FetchSnapshot, TakeSnapshot
from etcd_dr.domain.snapshots.selection import AtTime, parse_selector
from etcd_dr.errors import Cancelled, IdentityMissing, UsageError
from etcd_dr.hint_completion import HintCompleter
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.recovery.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.plan import AssessmentResult, PlanAuthor, plan_recovery, propose_recovery, read_log
from etcd_dr.workflows.recovery.session import NO_CHOICE, RecoveryChoice, RecoveryOverview, RecoverySession
from fakes.change_log import compared
from fakes.changes import RecordedLog
from fakes.codec import FakeEncoder

SECOND = timedelta(seconds=1)
SETTINGS = b"/registry/configmaps/shop/settings"


class RecordedDisaster(RecoveryHarness):
    """All data is gone, 48 s after the last snapshot. The log ends 8 s before that, with keys of its own."""

    def __init__(self, directory: Path, *, is_kubernetes: bool = False) -> None:
        super().__init__(directory)
        if is_kubernetes:
            self.database.put(b"/registry/namespaces/kube-system", b"k8s:enc:aescbc:v1:key1:")
            self.save(self.database)
        self.began = self.snapshot.taken_at
        self.log = RecordedLog(self.archive, self.snapshot, self.database, encoder=self.encoder)
        self.written = self.write(SETTINGS, at=15)
        self.as_written = self.database.copy()
        self.write(b"/registry/leases/kube-system/scheduler", at=25)
        self.last = self.write(b"/registry/configmaps/shop/prices", at=35)
        self.restorer.restores = self.database
        self.clock.advance(48 - (self.clock.now() - self.began).total_seconds())
        self.quorum = QuorumStatus.LOST_FOR_GOOD
        self.survivors: dict[str, int] = {}
        self.find_key: Callable[[], Decoder] = lambda: self.decoder

    def write(self, key: bytes, *, at: float) -> int:
        """Write a key so many seconds after the snapshot, and store a segment five seconds later."""
        revision = self.database.put(key, b"value of " + key)
        self.log.follow(at=self.began + at * SECOND)
        self.log.store(until=self.began + (at + 5) * SECOND)
        return revision

    def assessment(self) -> Assessment:
        found, last = super().assessment(), self.database.revision
        members = found.members
        if self.quorum is QuorumStatus.HELD:
            members = tuple(replace(each, verdict=MemberVerdict.HEALTHY, revision=last) for each in members)
        members = tuple(replace(each, revision=self.survivors.get(each.name, each.revision)) for each in members)
        return replace(found, quorum=self.quorum, members=members, highest_observed_revision=last)

    def propose(self, options: PlanOptions = DEFAULT_OPTIONS) -> tuple[AssessmentResult, tuple[Candidate, ...]]:
        now, stored, log = self.clock.now(), ProbeResult(self.catalog), ProbeResult(read_change_log(self.archive))
        survey = AssessmentResult(
            self.assessment(), AssessmentInput("prod", "static-pod", now, Observation(now, ()), (), stored, log=log)
        )
        logged = read_log(survey, RecoveryLogReader(self.archive, self.find_key, self.feeds), options=options)
        return survey, propose_recovery(survey, options=options, log_reading=logged)

    def back_to(self, second: int) -> PlanOptions:
        return PlanOptions(method=RecoveryMethod.RESTORE, selector=AtTime(self.began + second * SECOND))

    def restore(self, options: PlanOptions = DEFAULT_OPTIONS) -> Candidate:
        return next(each for each in self.propose(options)[1] if each.way is RecoveryMethod.RESTORE)

    def made_plan(self, options: PlanOptions = DEFAULT_OPTIONS) -> Plan:
        survey, candidates = self.propose(options)
        author = PlanAuthor("me@here", "0", self.context)
        return plan_recovery(survey, candidates, author=author, options=options)

    @property
    def segments(self) -> list[str]:
        """The keys of all segments, in order."""
        return [key for key in self.store.keys if key.startswith(self.layout.changes)]

    def fetched_hash(self, plan: Plan) -> object:
        """Return the HashKV of the database that the members were built from, as the journal has it."""
        progress = JournalProgress.of(self.journal)
        return progress.facts[fetched(plan).id]["hash"]


@pytest.fixture
def world(tmp_path: Path) -> RecordedDisaster:
    return RecordedDisaster(tmp_path)


def fetched(plan: Plan) -> FetchSnapshot:
    return next(step for step in plan.steps if isinstance(step, FetchSnapshot))


def test_end_of_the_log_is_restored_when_all_members_are_lost(world: RecordedDisaster) -> None:
    """The plan says until when everything is there; the members hold what was predicted, the last key included."""
    plan = world.made_plan()

    outcome = world.run(plan)

    assert re.match(r"any writes between 2026.* All earlier writes are restored", plan.chosen.loss.text)
    assert parse_plan_file(json.dumps(plan_document(plan)).encode(), subject="plan.json") == plan
    assert (plan.source and plan.source.revision) == world.last
    assert outcome.state is RecoveryState.FINISHED
    assert outcome.report.verification["is_as_predicted"] is True
    assert outcome.report.real_loss_revisions is None  # the lost members may have had later writes
    assert world.fetched_hash(plan) == boltdb.hash_kv(world.database.to_bytes()).hash
    for node in world.plane.nodes:
        assert node.data is not None
        assert b"value of /registry/configmaps/shop/prices" in node.data.database


def test_raised_revisions_exceed_the_last_one_of_the_log(world: RecordedDisaster) -> None:
    """Also where the snapshot alone is restored: a watch from the last seconds must not go on in silence."""
    plan = world.made_plan(PlanOptions(selector=parse_selector(str(world.snapshot.id))))

    build = next(step for step in plan.steps if isinstance(step, BuildData))
    assert fetched(plan).moment is None
    assert world.snapshot.manifest.database.revision + build.bump_revision > world.last


def test_recovery_resumed_on_another_machine_builds_the_same_database(world: RecordedDisaster) -> None:
    """Segments may have grown together meanwhile, and the log has gone on."""
    world.plan = plan = world.made_plan()
    world.stop_at("place_data")
    first = world.fetched_hash(plan)
    for key in world.segments:
        world.store.delete(key)
    again = RecordedLog(world.archive, world.snapshot, world.database, encoder=FakeEncoder())
    again.follow(at=world.began + 35 * SECOND)
    again.store(until=world.began + 40 * SECOND)

    world.take_over()

    assert world.is_recovered()
    assert world.fetched_hash(plan) == first


def test_damaged_log_is_used_up_to_the_damage_and_said_so(world: RecordedDisaster) -> None:
    """The segment before is whole, and newer than any snapshot."""
    world.store.flip_bit(world.segments[-1], offset=-5)

    restore = world.restore()

    assert (restore.moment and restore.moment.revision) == world.last - 1
    assert any("is readable only up to" in reason for reason in restore.reasons)
    assert "at least 1 revision" in restore.loss.text


def test_log_that_no_key_opens_leaves_the_snapshot_alone_and_says_so(world: RecordedDisaster) -> None:
    """Never silently: the reason stands with the way, and the loss is that of the snapshot."""

    def no_key() -> Decoder:
        raise IdentityMissing("no key is at hand", subject="age")

    world.find_key = no_key

    restore = world.restore()

    assert (restore.is_possible, restore.moment) == (True, None)
    assert any("no key is at hand" in reason for reason in restore.reasons)
    assert f"at least {world.last - world.snapshot.manifest.database.revision} revisions" in restore.loss.text


def test_survivor_with_less_than_the_log_is_not_recommended(world: RecordedDisaster) -> None:
    """It stopped before the last change; the loss of each way says so."""
    world.keep_data_of("cp1")
    world.survivors = {"m1": world.last - 2}

    _, candidates = world.propose()

    assert (candidates[0].way, candidates[0].is_recommended) == (RecoveryMethod.RESTORE, True)
    rebuild = next(each for each in candidates if each.way is RecoveryMethod.REBUILD)
    assert "at least 2 revisions" in rebuild.loss.text


def test_quiet_time_behind_the_snapshot_is_no_loss(world: RecordedDisaster) -> None:
    """The log says that nothing was written until its end: the snapshot has everything until then."""
    world.save(world.database)
    newer = world.snapshot
    world.log.store(until=newer.taken_at + 30 * SECOND)

    restore = world.restore()

    assert (restore.target, restore.moment) == (str(newer.id), None)
    assert f"any writes between {newer.taken_at + 30 * SECOND:%Y-%m-%d %H:%M:%S}" in restore.loss.text


def test_living_cluster_goes_back_to_the_second_before_a_mistake(world: RecordedDisaster) -> None:
    """Only when it is said; a snapshot of what is there now is taken first, and what came later is listed."""
    world.quorum = QuorumStatus.HELD
    asked = world.back_to(20)

    refused = world.restore(asked)
    plan = world.made_plan(replace(asked, roll_back=True))

    at = f"{world.began + 20 * SECOND:%Y-%m-%dT%H:%M:%SZ}"
    assert refused.command == f"etcd-dr recover plan --at {at} --roll-back"
    assert (plan.chosen.moment and plan.chosen.moment.revision) == world.written
    assert fetched(plan).moment == plan.chosen.moment
    order = [step.kind for step in plan.steps]
    assert order.index("take-snapshot") < order.index("fence-writers")
    assert next(step for step in plan.steps if isinstance(step, TakeSnapshot)).cluster_id == "cdf818194e3a8c32"
    given_up = plan.chosen.given_up
    assert given_up is not None
    [row] = given_up.kinds
    assert (row.kind, row.namespace, row.gone_again, row.gone_again_names) == ("configmaps", "shop", 1, ("prices",))
    assert given_up.summed_up == 1


def test_cluster_that_was_stopped_after_a_mistake_goes_back_as_well(world: RecordedDisaster) -> None:
    """Its data would only have to be started: so it takes a word, and the data is copied and set aside."""
    world.quorum = QuorumStatus.MAY_RETURN
    for node in world.plane.nodes:
        world.keep_data_of(node.name)
    asked = world.back_to(20)

    refused, plan = world.restore(asked), world.made_plan(replace(asked, roll_back=True))
    world.restorer.restores = world.as_written

    assert refused.needs == ("--roll-back",)
    assert [step.node for step in plan.steps if step.kind == "copy-data"] == list(NODES)
    assert world.run(plan).report.verification["is_as_predicted"] is True


def test_moment_behind_the_log_takes_the_last_one_before_it_and_a_time_to_come_is_refused(
    world: RecordedDisaster,
) -> None:
    restore = world.restore(world.back_to(45))

    assert (restore.moment and restore.moment.revision) == world.last
    assert any(re.search(r"Using \S+, which is 5", reason) for reason in restore.reasons)
    with pytest.raises(UsageError, match="in the future"):
        world.restore(world.back_to(3600))


@pytest.mark.parametrize(
    ("is_kubernetes", "command"), [(True, "objects restore -n shop"), (False, "keys restore --prefix PREFIX")]
)
def test_what_members_wrote_after_the_end_of_the_log_is_in_the_list(
    tmp_path: Path, is_kubernetes: bool, command: str
) -> None:
    """Of what they have compacted nothing is known. For a deletion in one namespace a smaller way is offered."""
    world = RecordedDisaster(tmp_path, is_kubernetes=is_kubernetes)
    world.quorum = QuorumStatus.HELD
    for member in world.cluster.members:
        member.start()
    world.share(world.database)
    world.cluster.commit((SETTINGS, None))
    asked = replace(world.back_to(20), roll_back=True)

    offered, listed = world.restore(world.back_to(20)).reasons, world.restore(asked).given_up
    world.cluster.compact(world.cluster.commit((b"/registry/pods/shop/newest", b"new")))
    cut_short = world.restore(asked).given_up

    assert listed is not None
    assert listed.notes == ()
    assert [row.comes_back_names for row in listed.kinds if row.comes_back] == [("settings",)]
    assert cut_short is not None
    assert "already compacted" in cut_short.notes[0]
    assert any(f"etcd-dr {command} --before-deletion" in reason for reason in offered)


def test_history_that_was_restored_by_hand_since_is_named_beside_the_list(world: RecordedDisaster) -> None:
    """Its revisions are lower than what they replaced: none of them may pass for an older change, nor for none."""
    world.quorum = QuorumStatus.HELD
    began = SnapshotId.parse(f"{world.clock.now():%Y%m%dT%H%M%SZ}-0123456789ab")
    name = SegmentName(world.written, world.written, began.taken_at, began.taken_at + 5 * SECOND)
    world.store.put(f"{world.layout.recording(began)}{name}", b"changes", if_absent=True)

    listed = world.restore(world.back_to(20)).given_up

    assert listed is not None
    assert [row.gone_again_names for row in listed.kinds] == [("prices",)]
    assert "another tool restored a snapshot" in listed.notes[0]


def test_log_that_was_cut_since_the_plan_stops_the_run_before_anything_is_touched(world: RecordedDisaster) -> None:
    plan = world.made_plan()
    world.store.delete(world.segments[-1])

    assert "change log segments are no longer available" in str(world.fail(plan))
    assert "stop_etcd" not in world.node_calls


def test_log_that_a_snapshot_refuted_since_the_plan_is_not_used(world: RecordedDisaster) -> None:
    plan, base = world.made_plan(), world.snapshot
    world.save(world.database)
    refuted = compared(world.snapshot, base, agrees=False).manifest
    world.store.put(world.layout.manifest(world.snapshot.id), canonical_json(refuted), if_absent=False)

    assert "does not reproduce the data in a later snapshot" in str(world.fail(plan))


def test_person_is_asked_to_which_moment_a_living_cluster_goes_back(world: RecordedDisaster) -> None:
    """An answer that names no time is asked for again; the plan then needs the word for a living cluster."""
    world.quorum = QuorumStatus.HELD
    said = io.StringIO(f"2\nnever\n{world.began + 20 * SECOND:%Y-%m-%dT%H:%M:%SZ}\nyes\nwrong\n")
    asked: list[PlanOptions] = []

    class Conversation:
        complete_commands = staticmethod(HintCompleter().complete)

        def assess(self, choice: RecoveryChoice) -> RecoveryOverview:
            asked.append(choice.options)
            return RecoveryOverview(*world.propose(choice.options))

        def plan(self, look: RecoveryOverview, options: PlanOptions, chosen: Candidate | None) -> Plan:
            return world.made_plan(options)

    shown = io.StringIO()
    questions = Prompter(said, Screen(shown), subject="prod", cancellation=world.cancellation)
    with pytest.raises(Cancelled):
        plan_interactively(cast("RecoverySession", Conversation()), questions, NO_CHOICE)

    assert asked[-1].roll_back
    assert asked[-1].selector == AtTime(world.began + 20 * SECOND)
    assert "'never': invalid time format" in shown.getvalue()
    assert "The restore undoes these later changes" in shown.getvalue()
