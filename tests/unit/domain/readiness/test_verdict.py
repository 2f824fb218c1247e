"""Could this cluster be recovered right now? Each reason alone, over a cluster about which nothing else is to be said.

A row of VERDICTS has the facts at 03:30, and the answer followed by the codes of its reasons, weightiest first. Notes
change no answer, and have a table of their own.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import parse_config
from etcd_dr.documents.readiness import ReadinessDocument
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.objectives import RtoBasis
from etcd_dr.domain.readiness.verdict import (
    ReadinessFacts,
    ReadinessSettings,
    ReadinessSeverity,
    ReadinessVerdict,
    evaluate_readiness,
)
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.manifest import (
    CompanionEntry,
    CompanionsFacts,
    MissingCompanion,
    StageFacts,
    TopologyMember,
)
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY, MassDeletionThresholds
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import DrillRecord, VerificationLevel, VerificationOrigin, VerificationResult
from etcd_dr.errors import Failure
from etcd_dr.workflows.readiness.settings import drill_max_age, readiness_settings
from fakes.catalog import catalog_of, moment, snapshot, with_proof
from rows import rows

NOW = moment("2026-08-20 03:30")
DIGEST = Digest.of_sha256(b"0" * 32)
PHASES = {"fetching": 10.0, "verifying": 5.0, "restoring": 5.0, "starting": 10.0, "comparing": 99.0}
MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
ALICE, BOB, CAROL = (frozenset({f"age1{name}"}) for name in ("alice", "bob", "carol"))


def kept(*, missing: str = "", file: str = "") -> CompanionsFacts:
    return CompanionsFacts(
        plain_digest=DIGEST,
        plain_size_bytes=1,
        stored_digest=DIGEST,
        stored_size_bytes=1,
        stages=(),
        files=(CompanionEntry(name=file, size_bytes=1),) if file else (),
        missing=(MissingCompanion(name=missing, reason="not there"),) if missing else (),
    )


def drilled(one: Snapshot, result: str = "passed", *, days_ago: int = 0, **more: object) -> Snapshot:
    record = DrillRecord(phases=PHASES, rto_seconds=30.0)
    return with_proof(
        one, VerificationLevel.RESTORABLE, VerificationResult(result), at=NOW - days_ago * DAY, drill=record, **more
    )


def plain(
    at: str = "03:00", *, keys: frozenset[str] = frozenset(), state: str = "proven", **manifest: object
) -> Snapshot:
    """A snapshot with its companions, encrypted for `keys`, that nobody compared, opened or drilled."""
    age = (StageFacts(name="zstd"), StageFacts(name="age", parameters={"recipients": tuple(sorted(keys))}))
    one = snapshot(f"2026-08-20 {at}", stages=age if keys else (), state=state)
    return one.with_records(manifest=one.manifest.replace(**{"companions": kept()} | manifest))


def sound(at: str = "03:00", **how: object) -> Snapshot:
    """A snapshot about which there is nothing to say."""
    return drilled(with_proof(plain(at, **how), VerificationLevel.CONSISTENT, at=NOW))


def with_keys(at: str, live_keys: int, reason: str = "on-demand") -> Snapshot:
    database = plain(at).manifest.database.replace(live_keys=live_keys)
    return sound(at, reason=reason, database=database, expects=Expectations(events=0))


ACCESSIBLE = NodeAccess("cp1", "ssh cp1")
INACCESSIBLE = NodeAccess("cp2", "ssh cp2", Failure("node.denied", "the login is refused", "Check the key."))


def facts(*snapshots: Snapshot, **more: object) -> ReadinessFacts:
    """An hourly schedule, a store that was just read, and these snapshots; else two sound ones."""
    known = ReadinessFacts(
        cluster="prod",
        now=NOW,
        catalog=catalog_of(*snapshots or (sound("02:00"), sound())),
        read_at=NOW - timedelta(seconds=30),
        schedule_gap=HOUR,
        next_start_at=NOW + 30 * MINUTE,
        node_access=(ACCESSIBLE,),
    )
    return replace(known, **more)


def under(*snapshots: Snapshot, **terms: object) -> ReadinessFacts:
    return facts(*snapshots, settings=ReadinessSettings(**terms))


def at_hand(*keys: object, **more: object) -> ReadinessFacts:
    """The newest snapshot is for Alice and Bob."""
    return facts(sound(keys=ALICE | BOB), available_keys=AvailableKeys(*keys, **more))


REFUSED = Failure("store.unreachable", "connection refused", "See: etcd-dr snapshot list")
EMPTY, NOT_READ = facts(catalog=catalog_of()), facts(catalog=None, read_at=None)
UNSCHEDULED = facts(schedule_gap=None, next_start_at=None)
DAMAGED = (sound("02:10"), plain(state="damaged"))
UNOPENED = drilled(plain(keys=ALICE | BOB), made_from=VerificationOrigin.SCRATCH)
FULL, BARE, TRIPWIRE = with_keys("02:00", 4000), with_keys("03:00", 1000), MassDeletionThresholds()
FALL = KeyCountDrop(keys_before=2000, before_at=NOW - 80 * MINUTE, keys_after=500, at=NOW - 80 * MINUTE)
TRIPPED = replace(sound("02:00"), pin=Pin(at=FALL.at, by=PINNED_BY, reason="mass deletion", fall=FALL))
SA_KEY, TOKEN = "cp1/etc/kubernetes/pki/sa.key", "/var/lib/rancher/k3s/server/token"
NO_SA_KEY, NO_TOKEN = (
    facts(sound(companions=kept(missing=SA_KEY))),
    under(sound(companions=None), server=DistributionServer(K3S)),
)

VERDICTS = {
    "no snapshot": (EMPTY, "no snapshot.none"),
    **{
        f"one that is {state} is not proven": (facts(plain(state=state)), "no snapshot.none_proven")
        for state in ("unproven", "stored", "damaged", "diverged", "inconclusive")
    },
    "proofs bring no deleted data back": (
        facts(replace(sound(), data=DataPresence.MISSING)),
        "no snapshot.none_proven",
    ),
    "a damaged newest leaves an older one": (facts(*DAMAGED), "yes-but snapshot.newest_damaged"),
    "an unproven newest": (facts(sound("02:10"), plain(state="stored")), "yes-but snapshot.newest_unproven"),
    "ninety minutes are late for an hourly schedule": (facts(sound("01:59")), "yes-but snapshot.stale"),
    "and early for a daily one": (facts(sound("01:59"), schedule_gap=DAY), "yes"),
    "no schedule": (UNSCHEDULED, "yes-but schedule.none"),
    "failed runs": (facts(failures=3), "yes-but snapshot.failing"),
    "a store that does not answer": (facts(store_failure=REFUSED), "unknown store.unreachable"),
    "before the first reading": (NOT_READ, "unknown store.not_asked"),
    "a reader that hangs keeps no green light on": (facts(read_at=NOW - HOUR), "unknown store.reading_old"),
    "an empty store that went away": (replace(EMPTY, store_failure=REFUSED), "no snapshot.none store.unreachable"),
    "the weightiest reason comes first": (
        facts(*DAMAGED, failures=1, store_failure=REFUSED),
        "unknown store.unreachable snapshot.newest_damaged snapshot.failing",
    ),
    "a lost quorum": (facts(quorum=Quorum(QuorumVerdict.LOST_MAY_RETURN, "1 of 3")), "yes-but quorum.lost"),
    "a quorum that is held": (facts(quorum=Quorum(QuorumVerdict.HELD, "3 of 3")), "yes"),
    "what nobody ever restored is only a hope": (facts(plain()), "yes-but drill.never"),
    "an inconclusive drill is none": (facts(drilled(plain(), "inconclusive")), "yes-but drill.never"),
    "a drill of ten days ago counts": (facts(drilled(plain(), days_ago=10)), "yes"),
    "unless it is said otherwise": (under(drilled(plain(), days_ago=10), drill_max_age=8 * DAY), "yes-but drill.stale"),
    "the newest drill holds, of whichever snapshot": (
        facts(drilled(sound("02:00"), "failed"), drilled(plain(), days_ago=3)),
        "yes-but drill.failed",
    ),
    "proofs on the scratch copy try no key": (facts(UNOPENED), "yes-but key.never_tried"),
    "a configured key needs no recorded test": (facts(UNOPENED, available_keys=AvailableKeys(BOB)), "yes"),
    "opening the stored one does": (facts(with_proof(UNOPENED, VerificationLevel.INTACT, at=NOW)), "yes"),
    "so does opening one for one of its keys": (facts(sound("02:00", keys=ALICE), UNOPENED), "yes"),
    "or for both": (facts(sound("02:00", keys=ALICE | BOB), UNOPENED), "yes"),
    "but not one that another key opens too": (
        facts(sound("02:00", keys=BOB | CAROL), UNOPENED),
        "yes-but key.never_tried",
    ),
    "an operator has no key at hand": (at_hand(), "yes"),
    "the key at hand fits": (at_hand(BOB), "yes"),
    "another key is at hand": (at_hand(CAROL), "yes-but key.not_at_hand"),
    "a key that does not tell its recipient is no alarm": (at_hand(CAROL, ("/stick/key",)), "yes"),
    "the next recipient is not at hand": (at_hand(BOB, next_recipients=CAROL), "yes-but key.next_not_at_hand"),
    "nor has an operator that one": (at_hand(next_recipients=CAROL), "yes"),
    "the two newest show that keys vanished": (facts(FULL, BARE, mass_deletion=TRIPWIRE), "yes-but data.mass_deletion"),
    "an operator knows better": (facts(FULL, with_keys("03:00", 1000, "scheduled"), mass_deletion=TRIPWIRE), "yes"),
    "without a tripwire nobody compares": (facts(FULL, BARE), "yes"),
    "the newest is what a mass deletion left": (facts(TRIPPED, sound()), "yes-but data.mass_deletion"),
    "which ends by itself": (under(TRIPPED, sound(), mass_deletion_hold=5 * MINUTE), "yes"),
    "a companion is missing": (NO_SA_KEY, "yes-but companions.missing"),
    "companions may be kept elsewhere": (facts(sound("02:00"), sound(companions=None)), "yes"),
    "unless they are wanted": (under(sound(companions=None), keeps_companions=True), "yes-but companions.missing"),
    "k3s needs its server token": (NO_TOKEN, "yes-but restore.server_token"),
    "which may lie beside it": (
        under(sound(companions=kept(file=f"local{TOKEN}")), server=DistributionServer(K3S)),
        "yes",
    ),
    "the nodes are unknown": (facts(node_access=()), "yes-but nodes.not_checked"),
    "one node is inaccessible": (facts(node_access=(ACCESSIBLE, INACCESSIBLE)), "yes-but nodes.no_access"),
    "no node is accessible": (facts(node_access=(INACCESSIBLE,)), "no nodes.no_access"),
    "a broken RTO": (under(rto_objective=timedelta(seconds=29)), "yes-but objective.rto"),
    "a broken RPO": (under(rpo_objective=15 * MINUTE), "yes-but objective.rpo"),
}


@rows("known, verdict", VERDICTS)
def test_readiness_is_judged(known: ReadinessFacts, verdict: str) -> None:
    found = evaluate_readiness(known)

    assert [
        found.verdict.value,
        *(r.code for r in found.reasons if r.severity is not ReadinessSeverity.NOTE),
    ] == verdict.split()


ROTATED = (sound("02:00", keys=ALICE | BOB), sound(keys=CAROL))


@pytest.mark.parametrize(
    ("known", "notes"),
    [
        pytest.param(facts(), "", id="nothing to say of a sound cluster"),
        pytest.param(under(rto_objective=HOUR, rpo_objective=2 * HOUR), "", id="nor of objectives that are met"),
        pytest.param(facts(node_access=None), "nodes.not_checked", id="the operator does not check node access"),
        pytest.param(under(rto_objective=timedelta(seconds=31)), "objective.rto", id="an RTO at risk"),
        pytest.param(under(rpo_objective=45 * MINUTE), "objective.rpo", id="an RPO at risk"),
        pytest.param(facts(*ROTATED), "key.of_older", id="older ones are under another key"),
        pytest.param(
            facts(*ROTATED, available_keys=AvailableKeys(CAROL)), "key.of_older", id="also for who has the new one"
        ),
        pytest.param(
            facts(snapshot("2026-08-19 03:00", state="damaged", pinned=True), sound("02:00"), sound()),
            "pin.damaged",
            id="a pinned one is damaged",
        ),
        pytest.param(
            facts(drilled(plain("01:00", state="stored")), plain(companions=None)),
            "companions.not_kept snapshot.not_compared snapshot.only_one",
            id="an only one, not compared, without companions",
        ),
    ],
)
def test_notes_change_nothing(known: ReadinessFacts, notes: str) -> None:
    found = evaluate_readiness(known)

    assert (found.verdict, [(r.code, r.severity) for r in found.reasons]) == (
        ReadinessVerdict.YES,
        [(code, ReadinessSeverity.NOTE) for code in notes.split()],
    )


@pytest.mark.parametrize(
    ("known", "field", "words"),
    [
        pytest.param(
            facts(store_failure=REFUSED),
            "summary",
            "last read 2026-08-20 03:29:30 UTC",
            id="since when the store is silent",
        ),
        pytest.param(
            facts(FULL, BARE, mass_deletion=TRIPWIRE), "next_step", f"etcd-dr snapshot pin {FULL.id}", id="what to pin"
        ),
        pytest.param(facts(TRIPPED, sound()), "summary", str(TRIPPED.id), id="what is pinned"),
        pytest.param(NO_SA_KEY, "summary", SA_KEY, id="which companion is missing"),
        pytest.param(NO_TOKEN, "next_step", TOKEN, id="where the token lies"),
    ],
)
def test_reason_names_what_it_is_about(known: ReadinessFacts, field: str, words: str) -> None:
    assert words in getattr(evaluate_readiness(known).reasons[0], field)


def test_loss_grows_until_the_next_snapshot_and_counts_from_the_one_that_a_recovery_begins_with() -> None:
    well, unscheduled, damaged, empty = map(evaluate_readiness, (facts(), UNSCHEDULED, facts(*DAMAGED), EMPTY))

    assert (well.rpo.age, well.rpo.projected, unscheduled.rpo.projected) == (30 * MINUTE, HOUR, None)
    assert (damaged.source, damaged.rpo.age) == (DAMAGED[0], 80 * MINUTE)
    assert (empty.source, empty.rpo, empty.estimate) == (None, None, None)


def test_summary_is_the_weightiest_reason_and_what_was_read_last_is_told() -> None:
    silent = evaluate_readiness(facts(*DAMAGED, failures=1, store_failure=REFUSED))

    assert evaluate_readiness(facts()).summary == "yes"
    assert silent.summary.startswith("unknown: cannot read the store")
    assert silent.source == DAMAGED[0]


def test_estimate_is_what_a_drill_measured_and_what_the_nodes_add() -> None:
    """Without a drill, typical rates are taken and named. Data directories are built and placed two at a time."""
    large = {"database": plain().manifest.database.replace(size_bytes=1_000_000_000)}
    members = tuple(TopologyMember(id=str(n), name=f"m{n}", peer_urls=(), client_urls=()) for n in range(3))
    each = (sound(), plain(), sound(**large), sound(**large, topology=members))

    measured, guessed, alone, three = (evaluate_readiness(facts(one)).estimate for one in each)

    assert (measured.restore_seconds, measured.nodes_seconds, measured.seconds) == (30.0, 20.0, 50.0)
    assert (measured.basis, guessed.basis, guessed.drilled_at) == (RtoBasis.DRILL, RtoBasis.ESTIMATE, None)
    assert three.nodes_seconds > alone.nodes_seconds


def test_document_keeps_what_is_not_known_as_null() -> None:
    whole, empty = (ReadinessDocument.of(evaluate_readiness(each)).to_dict() for each in (facts(), NOT_READ))

    assert set(whole) == set(empty)
    assert (whole["recoverable"], whole["exit_status"], whole["as_of"]) == ("yes", 0, "2026-08-20T03:29:30Z")
    assert (empty["recoverable"], empty["exit_status"], empty["loss_seconds"]) == ("unknown", 3, None)


CONFIG = """
clusters:
  - name: prod
    store: main
    etcd: {endpoints: [https://10.0.0.1:2379]}
    drill: {max_age: 30d}
    objectives: {rto: 15m, rpo: 2h}
    companions: {files: [/etc/kubernetes/pki/ca.crt]}
    control_plane: {platform: static-pod, nodes: [{name: cp1, address: 10.0.0.1}]}
stores:
  - {name: main, directory: {path: /var/backups}}
"""


def test_terms_are_as_configured() -> None:
    """A store that takes ten seconds is not unknown because somebody reads it every second."""
    (target,) = resolve_all(parse_config(CONFIG, {}, subject="the test"))

    terms, hasty = (readiness_settings(target, now=NOW, reading_interval=each) for each in (10 * MINUTE, MINUTE / 60))

    assert (terms.platform, terms.keeps_companions) == ("static-pod", True)
    assert (terms.rto_objective, terms.rpo_objective) == (15 * MINUTE, 2 * HOUR)
    assert (terms.reading_max_age, hasty.reading_max_age) == (40 * MINUTE, 2 * MINUTE)


@pytest.mark.parametrize(
    ("said", "age"),
    [
        ("max_age: 30d", 30 * DAY),
        ('max_age: 30d, cron: "0 4 * * *"', 30 * DAY),
        ('cron: "0 4 * * *"', 2 * DAY),
        ("", None),
    ],
)
def test_age_of_drills_is_said_or_follows_from_their_schedule(said: str, age: timedelta | None) -> None:
    """One answer for health, readiness, kit and metrics: of a schedule's drills one may fail, two in a row may not."""
    (target,) = resolve_all(parse_config(CONFIG.replace("max_age: 30d", said), {}, subject="the test"))

    assert drill_max_age(target, now=NOW) == readiness_settings(target, now=NOW).drill_max_age == age
