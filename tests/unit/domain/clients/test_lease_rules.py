"""Which keys with a lease follow a newer state."""

from __future__ import annotations

import pytest

from etcd_dr.domain.clients.leases import MAX_LOCK_TTL_SECONDS, LeasedKeys, NewerLeases, decide_leases, lease_edits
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
    """Return the state of each key, with a star if the key follows the newer state. `history` is oldest first."""
    newer = NewerLeases(state(100, *new, alive=alive, ttl=new_ttl), changes=history[::-1], **evidence)
    decisions = decide_leases(state(RESTORED_REVISION, *old, ttl=old_ttl), newer)
    return {d.key.decode(): d.state + "*" * d.follows_newer_state for d in decisions}


def test_nothing_is_changed_without_a_newer_state():
    [decision] = decide_leases(state(RESTORED_REVISION, held("/leader", A)), None)

    assert (decision.state, decision.follows_newer_state) == ("unknown", False)


@pytest.mark.parametrize(
    ("key", "new", "expected"),
    [
        ("/leader", held("/leader", A, value=b"updated"), "held"),
        ("/leader", held("/leader", A, created=20), "held"),
        ("/leader", held("/leader", B), "changed_hands*"),
        ("/lock/a", held("/lock/a", A), "held"),
        ("/lock/a", held("/lock/a", A, created=20), "changed_hands*"),
    ],
)
def test_key_that_still_exists(key, new, expected):
    assert decide([held(key, A)], [new]) == {key: expected}


@pytest.mark.parametrize(
    ("key", "history", "evidence", "expected"),
    [
        pytest.param("/k", [deletion("/k", 11)], {}, "ended*", id="expired"),
        pytest.param("/k", [deletion("/k", 11)], {"alive": [A]}, "deleted", id="released or deleted by mistake"),
        pytest.param("/k", [deletion("/k", 11)], {"has_all_leases": False}, "deleted", id="change log"),
        pytest.param(
            "/k",
            [deletion("/k", 11), held("/k", B, created=12), deletion("/k", 13)],
            {"alive": [A]},
            "ended*",
            id="another holder has come and gone",
        ),
        pytest.param("/k", [held("/k", 0, created=11)], {"alive": [A]}, "deleted", id="replaced without a lease"),
        pytest.param("/k", [held("/k", A, created=11), deletion("/k", 12)], {"alive": [A]}, "deleted", id="own update"),
        pytest.param("/k", [], {}, "unknown", id="emptied cluster"),
        pytest.param("/k", [deletion("/k", 10)], {"compact_revision": 10}, "unknown", id="other history"),
        pytest.param("/k", [], {"compact_revision": 11}, "ended*", id="expired and compacted"),
        pytest.param("/k", [], {"compact_revision": 11, "alive": [A]}, "deleted", id="deleted and compacted"),
        pytest.param("/lock/a", [deletion("/lock/a", 11)], {"alive": [A]}, "ended*", id="unlocked"),
        pytest.param("/lock/a", [], {"compact_revision": 11, "alive": [A]}, "deleted", id="lock deleted and compacted"),
        pytest.param(
            "/lock/a", [deletion("/lock/a", 11), deletion("/x", 12)], {"alive": [A]}, "ended*", id="unlocked earlier"
        ),
        pytest.param(
            "/lock/a", [deletion("/lock/a", 11), deletion("/x", 11)], {"alive": [A]}, "deleted", id="mass deletion"
        ),
    ],
)
def test_key_that_has_disappeared(key, history, evidence, expected):
    assert decide([held(key, A)], [], *history, **evidence) == {key: expected}


def test_lock_that_a_mass_deletion_has_freed_stays_with_its_next_holder():
    history = (deletion("/lock/a", 11), deletion("/x", 11))

    result = decide([held("/lock/a", A)], [held("/lock/b", B, created=12)], *history, alive=[A])

    assert result == {"/lock/a": "ended*", "/lock/b": "acquired*"}


def test_only_newer_keys_that_may_be_locks_are_kept_with_the_other_keys_of_their_leases():
    old = [held("/leader", A), held("/queue/first", A)]
    new = [
        held("/leader", B, created=12),
        held("/members/b", B, created=12),
        held("/had-no-lease", B, created=12),
        held("/queue/second", C, created=13),
        held("/lock/d", 0xD, created=14),
        held("/lock/e", 0xE, created=RESTORED_REVISION),
        held("/mistake", 0xF, created=15),
    ]

    result = decide(old, new, deletion("/queue/first", 11), restored_keys=[b"/had-no-lease"])

    assert [key for key, outcome in result.items() if outcome == "acquired*"] == [
        "/members/b",
        "/queue/second",
        "/lock/d",
    ]


@pytest.mark.parametrize(("count", "kept_count"), [(10, 10), (11, 0)])
def test_flood_of_new_keys_is_discarded(count, kept_count):
    flood = [held(f"/cache/item-{number}", 100 + number, created=12) for number in range(count)]

    result = decide([held("/cache/old", A)], flood, deletion("/cache/old", 11))

    assert list(result.values()).count("acquired*") == kept_count


@pytest.mark.parametrize("ttl", ["old_ttl", "new_ttl"])
@pytest.mark.parametrize(("extra_seconds", "expected"), [(0, "changed_hands*"), (1, "changed_hands")])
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
    restored = state(RESTORED_REVISION, held("/leader", A), held("/lock/a", A), held("/free/a", A))
    leased = state(100, held("/leader", B, created=12), held("/lock/b", B, created=13))
    newer = NewerLeases(leased, compact_revision=50, is_final=False)

    edits = lease_edits(decide_leases(restored, newer), restored, newer)

    assert edits == ([deletion("/leader", 11), deletion("/free/a", 11)], {})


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

    records, ttl_seconds = lease_edits(decide_leases(restored, evidence), restored, evidence)

    assert records == [
        deletion("/expired", 11),
        deletion("/recreated", 11),
        held("/recreated", B, created=20, value=b"b"),
        KeyVersion(b"/overwritten", 11, b"b", create_revision=5, version=2, lease=B),
        held("/from-an-emptied-cluster", B, created=11),
    ]
    assert ttl_seconds == {B: 60}
