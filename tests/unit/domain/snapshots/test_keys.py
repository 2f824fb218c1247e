"""Which keys open what is kept: said before an old one is thrown away, and never wrongly.

A row has a snapshot for each word, encrypted to those whom `+` joins (`clear`: to nobody), and the keys at hand; then
for each key that is needed: its recipients, its snapshots, whether it is at hand, and words of the summary.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.snapshots.keys import AvailableKeys, derive_recipients, needed_keys
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from fakes.catalog import snapshot
from fakes.shorthand import changed, companions
from rows import rows


def encrypted(*recipients: str) -> tuple[StageFacts, ...]:
    return (StageFacts(name="zstd"), StageFacts(name="age", parameters={"recipients": recipients}))


def kept(words: str) -> tuple[Snapshot, ...]:
    stages = [() if word == "clear" else encrypted(*word.split("+")) for word in words.split()]
    return tuple(snapshot(f"2026-08-20 {hour:02}:00", stages=each) for hour, each in enumerate(stages))


def at_hand(*recipients: str, untold: tuple[str, ...] = ()) -> AvailableKeys:
    return AvailableKeys(frozenset(recipients), untold)


def next_to(*recipients: str) -> AvailableKeys:
    return AvailableKeys(next_recipients=frozenset(recipients))


NEEDED = {
    "the old key must stay": ("old old new", at_hand("new"), [("old", 2, False, "2026-08-20 01:00")]),
    "both are at hand": ("old new", at_hand("old", "new"), []),
    "a backup key opens all": ("old+backup new+backup", at_hand("backup"), []),
    "a backup key elsewhere": ("old+backup new+backup", at_hand(), []),
    "one in clear needs none": ("clear new", at_hand("new"), []),
    "all in clear": ("clear clear", at_hand("new"), []),
    "an operator with one key in use": ("only", at_hand(), []),
    "an operator cannot say that one is missing": ("old new", at_hand(), [("old", 1, None, "")]),
    "changed recipients are the key in use": ("old old", next_to("new"), [("old", 2, None, "encryption.recipients")]),
    "changed recipients that keep one": ("old+backup", next_to("new", "backup"), []),
    "a mute file may be it": ("old new", at_hand("new", untold=("/stick",)), [("old", 1, None, "/stick")]),
    "the fewest are named": ("old+bob old eve new", at_hand("new"), [("old", 2, False, ""), ("eve", 1, False, "")]),
}


@rows("store, keys, expected", NEEDED)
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
DERIVED = {
    "the identity that decrypts the snapshot": ("mine", at_hand("mine", "other"), ("mine",)),
    "a key that was added to the manifest is not used": ("mine+forged", at_hand("mine"), ("mine",)),
    "the identity, even if the manifest does not list it": ("forged", at_hand("mine"), ("mine",)),
    "the identity, if the snapshot is unencrypted": ("clear", at_hand("mine"), ("mine",)),
    "the manifest's recipients, if no identity is known": ("a+b", at_hand(), ("a", "b")),
    "none, if nothing is known": ("clear", at_hand(), ()),
}


@rows("stored, keys, expected", DERIVED)
def test_recipients_are_derived(stored, keys, expected):
    assert derive_recipients(keys, *kept(stored)) == expected
