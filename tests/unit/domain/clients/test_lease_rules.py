"""Which keys with a lease follow a newer state, and which are blocked."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.clients.leases import (
    BLOCKED_VALUE,
    MAX_LOCK_TTL_SECONDS,
    LeasedKeys,
    LeaseEdits,
    NewerLeases,
    decide_leases,
    lease_edits,
    wait_seconds,
)
from etcd_dr.domain.database import KeyVersion

RESTORED_REVISION = 10
A, B, C = 0xA, 0xB, 0xC


def held(key, lease, *, created=5, value=b"v"):
    return KeyVersion(key.encode(), created, value, create_revision=created, version=1, lease=lease)


def deletion(key, revision):
    return KeyVersion(key.encode(), revision, None)


def state(revision, *versions, alive=(), ttl=30):
    leases = dict.fromkeys((*alive, *(version.lease for version in versions)), ttl)
    return LeasedKeys(revision, {version.key: version for version in versions}, leases)


def decide(old, new, *history, alive=(), old_ttl=30, new_ttl=30, **evidence):
    """Return the state of each key, and whether it follows the newer state or is blocked. `history` is oldest first."""
    newer = NewerLeases(state(100, *new, alive=alive, ttl=new_ttl), changes=history[::-1], **evidence)
    decisions = decide_leases(state(RESTORED_REVISION, *old, ttl=old_ttl), newer)
    return {
        d.key.decode(): d.state + " follows" * d.follows_newer_state + " blocked" * bool(d.blocked_seconds)
        for d in decisions
    }


def edit(restored, newer=None):
    return lease_edits(decide_leases(restored, newer), restored, newer)


def test_key_is_blocked_and_every_lease_ends_without_a_newer_state():
    edits = edit(state(RESTORED_REVISION, held("/leader", A), alive=[B]))

    lease = edits.records[-1].lease
    assert edits.records == [deletion("/leader", 11), held("/leader", lease, created=12, value=BLOCKED_VALUE)]
    assert edits.ttl_seconds == {lease: 30, A: 0, B: 0}


def test_placeholder_has_the_fencing_token_of_no_known_holder():
    newer = NewerLeases(state(12, held("/leader", B, created=12)), is_final=False)

    edits = edit(state(RESTORED_REVISION, held("/leader", A)), newer)

    assert edits.records[-1].create_revision > 12


def test_queue_gets_one_placeholder_that_has_no_clients_name():
    *deletions, placeholder = edit(state(RESTORED_REVISION, held("/lock/a", A), held("/lock/b", B))).records

    assert deletions == [deletion("/lock/a", 11), deletion("/lock/b", 11)]
    assert placeholder.key == b"/lock/%x" % placeholder.lease


def test_blocked_keys_need_no_further_edit():
    records = edit(state(RESTORED_REVISION, held("/leader", A), held("/lock/b", B))).records

    assert edit(state(11, *(record for record in records if record.value))) == LeaseEdits([], {})


@pytest.mark.parametrize(
    ("key", "new", "expected"),
    [
        ("/leader", held("/leader", A, value=b"updated"), "held"),
        ("/leader", held("/leader", A, created=20), "changed_hands follows"),
        ("/leader", held("/leader", B), "changed_hands follows"),
        ("/lock/a", held("/lock/a", A), "held"),
        ("/lock/a", held("/lock/a", A, created=20), "changed_hands follows"),
    ],
)
def test_key_that_still_exists(key, new, expected):
    assert decide([held(key, A)], [new]) == {key: expected}


MASS_DELETION = [deletion("/k", 11), deletion("/lock/a", 11)]


@pytest.mark.parametrize(
    ("key", "history", "evidence", "expected"),
    [
        pytest.param("/k", MASS_DELETION, {}, "ended follows", id="expired"),
        pytest.param("/k", [deletion("/k", 11)], {"alive": [A]}, "ended follows", id="released"),
        pytest.param("/k", [deletion("/k", 11), deletion("/x", 12)], {"alive": [A]}, "ended follows", id="earlier"),
        pytest.param("/k", MASS_DELETION, {"alive": [A]}, "deleted", id="mass deletion"),
        pytest.param(
            "/k",
            [*MASS_DELETION, held("/k", B, created=12), deletion("/k", 13), deletion("/x", 13)],
            {"alive": [A]},
            "ended follows",
            id="another holder has come and gone",
        ),
        pytest.param("/k", [held("/k", 0, created=11)], {"alive": [A]}, "deleted", id="replaced without a lease"),
        pytest.param("/k", [*MASS_DELETION, held("/b", B, created=12)], {"alive": [A]}, "deleted", id="new neighbor"),
        pytest.param("/k", [], {}, "unknown blocked", id="emptied cluster"),
        pytest.param("/k", [deletion("/k", 10)], {"compact_revision": 10}, "unknown blocked", id="other history"),
        pytest.param("/k", [], {"compact_revision": 11}, "ended follows", id="expired and compacted"),
        pytest.param("/k", [], {"compact_revision": 11, "alive": [A]}, "unknown blocked", id="deleted and compacted"),
        pytest.param("/lock/a", MASS_DELETION, {"alive": [A]}, "deleted", id="queue deleted"),
        pytest.param(
            "/lock/a",
            [*MASS_DELETION, held("/lock/b", B, created=12), deletion("/lock/b", 13)],
            {"alive": [A]},
            "ended follows",
            id="queue deleted and used again",
        ),
    ],
)
def test_key_that_has_disappeared(key, history, evidence, expected):
    assert decide([held(key, A)], [], *history, **evidence) == {key: expected}


def test_newer_key_stays_with_its_holder_unless_it_replaced_a_permanent_value():
    new = [held("/leader", B, created=12), held("/lock/c", C, created=11), held("/config", B, created=12)]

    result = decide([], new, restored_keys=[b"/config"])

    assert result == {"/leader": "acquired follows", "/lock/c": "acquired follows", "/config": "acquired"}


def test_client_that_cannot_keep_its_place_in_a_queue_loses_its_whole_lease():
    new = [held("/lock/b", B, created=RESTORED_REVISION), held("/members/b", B, created=12)]

    edits = edit(state(RESTORED_REVISION, alive=[B]), NewerLeases(state(100, *new)))

    assert [record.value for record in edits.records] == [BLOCKED_VALUE, BLOCKED_VALUE]
    assert edits.ttl_seconds[B] == 0


def test_final_state_ends_only_the_leases_that_their_clients_have_lost():
    restored = state(RESTORED_REVISION, held("/leader", A), alive=[B, C])

    edits = edit(restored, NewerLeases(state(100, held("/leader", A), alive=[B])))

    assert edits == LeaseEdits([], {C: 0})


@pytest.mark.parametrize(
    ("version", "ttl", "age_seconds", "expected"),
    [
        pytest.param(held("/session", A), 600, 539, True, id="valid for more than a minute"),
        pytest.param(held("/session", A), 600, 540, False, id="about to expire"),
        pytest.param(held("/leader", A), 60, 0, False, id="short lease"),
        pytest.param(held("/lock/a", A), 600, 0, False, id="queue"),
        pytest.param(held("/flag", A, value=b""), 600, 0, False, id="no value"),
    ],
)
def test_value_that_may_be_data(version, ttl, age_seconds, expected):
    restored = replace(state(RESTORED_REVISION, version, ttl=ttl), age_seconds=age_seconds)

    [decision] = decide_leases(restored, None)

    assert (decision.blocked_seconds, decision.may_be_data) == (ttl, expected)


@pytest.mark.parametrize(("lease", "expected"), [(A, True), (B, False)])
def test_old_value_may_be_data_if_its_holder_still_had_it_recently(lease, expected):
    restored = replace(state(RESTORED_REVISION, held("/k", A), ttl=600), age_seconds=86400)

    [decision] = decide_leases(restored, NewerLeases(state(100, held("/k", lease), ttl=600), is_final=False))

    assert decision.may_be_data is expected


def test_wait_covers_the_longest_short_lease_in_any_state():
    restored = LeasedKeys(RESTORED_REVISION, {}, {A: 10, B: 61})
    newer = LeasedKeys(100, {}, {C: 60})

    assert wait_seconds(restored, None) == 10
    assert wait_seconds(restored, NewerLeases(newer, is_final=False)) == 60
    assert wait_seconds(restored, NewerLeases(newer)) == 0


def test_leases_of_kubernetes_cause_neither_a_wait_nor_an_edit():
    alone = LeasedKeys(RESTORED_REVISION, {}, {A: 15, B: 15}, kubernetes_leases={A})
    shared = LeasedKeys(RESTORED_REVISION, {b"/k": held("/k", C)}, {A: 15, C: 10}, kubernetes_leases={A})

    assert (wait_seconds(alone, None), edit(alone)) == (0, LeaseEdits([], {}))
    assert wait_seconds(shared, None) == 10
    assert A not in edit(shared).ttl_seconds


def test_lease_that_a_stopped_api_server_has_left_causes_neither_a_wait_nor_an_edit():
    restored = LeasedKeys(RESTORED_REVISION, {}, {A: 15}, has_kubernetes=True)

    assert (wait_seconds(restored, None), edit(restored)) == (0, LeaseEdits([], {}))


def test_idle_session_next_to_kubernetes_ends():
    restored = LeasedKeys(RESTORED_REVISION, {}, {A: 52, B: 52, C: 10}, kubernetes_leases={A})

    assert (wait_seconds(restored, None), edit(restored).ttl_seconds) == (10, {C: 0})


@pytest.mark.parametrize("ttl", ["old_ttl", "new_ttl"])
@pytest.mark.parametrize(("extra_seconds", "expected"), [(0, "changed_hands follows"), (1, "changed_hands")])
def test_long_lease_marks_data(ttl, extra_seconds, expected):
    result = decide([held("/token", A)], [held("/token", B)], **{ttl: MAX_LOCK_TTL_SECONDS + extra_seconds})

    assert result == {"/token": expected}


def test_data_is_marked_as_such():
    restored = state(RESTORED_REVISION, held("/token", A), ttl=MAX_LOCK_TTL_SECONDS + 1)

    assert [d.is_data for newer in (None, NewerLeases(restored)) for d in decide_leases(restored, newer)] == [
        True,
        True,
    ]


def test_history_is_not_read_if_no_key_has_disappeared():
    restored = state(RESTORED_REVISION, held("/leader", A))
    changes = iter([deletion("/other", 11)])

    decide_leases(restored, NewerLeases(restored, changes=changes))

    assert list(changes)


def test_state_that_is_not_final_gives_a_lock_to_nobody():
    old = [held("/held", A), held("/moved", A), held("/free", C)]
    new = [held("/held", A), held("/moved", B, created=12), held("/new", B, created=13)]

    assert decide(old, new, compact_revision=50, is_final=False) == {
        "/held": "held blocked",
        "/moved": "changed_hands blocked",
        "/free": "ended blocked",
        "/new": "acquired blocked",
    }


def test_digest_changes_only_with_the_holders():
    digest = state(20, held("/leader", A)).holders_digest

    assert state(30, held("/leader", A, value=b"updated")).holders_digest == digest
    assert state(30, held("/leader", B)).holders_digest != digest
    assert state(30, held("/leader", A, created=25)).holders_digest != digest
    assert state(30, held("/token", A), ttl=MAX_LOCK_TTL_SECONDS + 1).holders_digest == state(30).holders_digest


def test_edits_are_the_records_that_etcd_would_have_written():
    restored = state(RESTORED_REVISION, held("/expired", A), held("/recreated", A), held("/overwritten", A))
    newer = state(
        100,
        held("/recreated", B, created=20, value=b"b")._replace(revision=30, version=4),
        held("/overwritten", B, created=11, value=b"b"),
        held("/from-an-emptied-cluster", B, created=2),
        ttl=60,
    )
    evidence = NewerLeases(newer, compact_revision=50)

    edits = edit(restored, evidence)

    assert edits.records == [
        deletion("/expired", 11),
        deletion("/recreated", 11),
        held("/recreated", B, created=20, value=b"b"),
        KeyVersion(b"/overwritten", 11, b"b", create_revision=5, version=2, lease=B),
        held("/from-an-emptied-cluster", B, created=11),
    ]
    assert edits.ttl_seconds == {B: 60, A: 0}
