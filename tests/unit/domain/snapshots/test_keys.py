"""Which keys open what is kept: said before an old one is thrown away, and never wrongly.

A row has a snapshot for each word, encrypted to those whom `+` joins (`clear`: to nobody), and the keys at hand; then
for each key that is needed: its recipients, its snapshots, whether it is at hand, and words of the summary.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.snapshots.keys import AvailableKeys, derive_recipients, needed_keys
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from fakes.catalog import snapshot
from fakes.shorthand import changed, companions


def encrypted(*recipients: str) -> tuple[StageFacts, ...]:
    return (StageFacts(name="zstd"), StageFacts(name="age", parameters={"recipients": recipients}))


def kept(words: str) -> tuple[Snapshot, ...]:
    stages = [() if word == "clear" else encrypted(*word.split("+")) for word in words.split()]
    return tuple(snapshot(f"2026-08-20 {hour:02}:00", stages=each) for hour, each in enumerate(stages))


def at_hand(*recipients: str, untold: tuple[str, ...] = ()) -> AvailableKeys:
    return AvailableKeys(frozenset(recipients), untold)


def next_to(*recipients: str) -> AvailableKeys:
    return AvailableKeys(next_recipients=frozenset(recipients))


@pytest.mark.parametrize(
    ("store", "keys", "expected"),
    [
        pytest.param(
            "old old new", at_hand("new"), [("old", 2, False, "2026-08-20 01:00")], id="the old key must stay"
        ),
        pytest.param("old new", at_hand("old", "new"), [], id="both are at hand"),
        pytest.param("old+backup new+backup", at_hand("backup"), [], id="a backup key opens all"),
        pytest.param("old+backup new+backup", at_hand(), [], id="a backup key elsewhere"),
        pytest.param("clear new", at_hand("new"), [], id="one in clear needs none"),
        pytest.param("clear clear", at_hand("new"), [], id="all in clear"),
        pytest.param("only", at_hand(), [], id="an operator with one key in use"),
        pytest.param("old new", at_hand(), [("old", 1, None, "")], id="an operator cannot say that one is missing"),
        pytest.param(
            "old old",
            next_to("new"),
            [("old", 2, None, "encryption.recipients")],
            id="changed recipients are the key in use",
        ),
        pytest.param("old+backup", next_to("new", "backup"), [], id="changed recipients that keep one"),
        pytest.param(
            "old new", at_hand("new", untold=("/stick",)), [("old", 1, None, "/stick")], id="a mute file may be it"
        ),
        pytest.param(
            "old+bob old eve new",
            at_hand("new"),
            [("old", 2, False, ""), ("eve", 1, False, "")],
            id="the fewest are named",
        ),
    ],
)
def test_keys_that_are_needed(
    store: str, keys: AvailableKeys, expected: list[tuple[str, int, bool | None, str]]
) -> None:
    found = needed_keys(kept(store), keys)

    for needed, (recipient, count, is_at_hand, words) in zip(found, expected, strict=True):
        assert (needed.recipients, needed.snapshot_count, needed.is_available) == ((recipient,), count, is_at_hand)
        assert (needed.total, words in needed.summary) == (len(store.split()), True)


def test_older_keys_are_needed_where_the_newest_is_in_clear() -> None:
    """The page of a kit says which keys there must be, also after encryption was switched off."""
    assert [each.recipients for each in needed_keys(kept("old clear"), in_use=frozenset())] == [("old",)]


def test_companions_need_their_key_and_a_snapshot_without_data_needs_none() -> None:
    gone, one = kept("older new")
    whole = changed(one, companions=companions(stages=encrypted("old")))

    found = needed_keys((replace(gone, data=DataPresence.MISSING), whole), at_hand("new"))

    assert [each.recipients for each in found] == [("old",)]
    assert needed_keys((whole,)) == ()


# Columns: the recipients in the snapshot's manifest, the user's identities, and the derived recipients.
DERIVED = [
    pytest.param("mine", at_hand("mine", "other"), ("mine",), id="the identity that decrypts the snapshot"),
    pytest.param("mine+forged", at_hand("mine"), ("mine",), id="a key that was added to the manifest is not used"),
    pytest.param("forged", at_hand("mine"), ("mine",), id="the identity, even if the manifest does not list it"),
    pytest.param("clear", at_hand("mine"), ("mine",), id="the identity, if the snapshot is unencrypted"),
    pytest.param("a+b", at_hand(), ("a", "b"), id="the manifest's recipients, if no identity is known"),
    pytest.param("clear", at_hand(), (), id="none, if nothing is known"),
]


@pytest.mark.parametrize(("stored", "keys", "expected"), DERIVED)
def test_recipients_are_derived(stored, keys, expected):
    assert derive_recipients(keys, *kept(stored)) == expected
