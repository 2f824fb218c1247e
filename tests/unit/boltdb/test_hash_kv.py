"""HashKV from a file: etcd's formula at every revision and compact revision that the file can answer."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.boltdb import examine, hash_kv
from etcd_dr.boltdb.examination import bumped_hash_kv
from etcd_dr.domain.database import HashKv
from etcd_dr.errors import RevisionUnavailable
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import EtcdHistory
from rows import bend, rows

SMALL = Shape(leaf_records=3, branch_children=3)


def history_of(seed: int, *, writes: int = 80, keys: int = 12) -> EtcdHistory:
    history, randomness = EtcdHistory(), random.Random(seed)
    for _ in range(writes):
        key = b"/key/%d" % randomness.randrange(keys)
        if randomness.random() < 0.25:
            history.delete(key)
        else:
            history.put(key, randomness.randbytes(randomness.randrange(50)))
    return history


@given(seed=st.integers(0, 1 << 30), keeps_deletions=st.booleans(), data=st.data())
def test_every_later_compaction_can_be_answered_from_one_file(
    seed: int, *, keeps_deletions: bool, data: st.DataObject
) -> None:
    """A file compacted at C answers for any R and any C' from C to R what a member would answer after compacting."""
    history = history_of(seed)
    history.put(b"/alive", b"always")
    compacted = data.draw(st.integers(1, history.revision), label="C")
    history.compact(compacted, keeps_deletions=keeps_deletions)
    snapshot = BoltFile(history.buckets(), SMALL).sealed()
    revision = data.draw(st.integers(compacted, history.revision), label="R")
    later = data.draw(st.integers(compacted, revision), label="C'")

    try:
        answer = hash_kv(snapshot, revision=revision, compact_revision=later)
    except RevisionUnavailable as refusal:
        # The one refusal that is right here: nothing is alive at R.
        any_alive = any(not record.is_deletion for record in history._last_up_to(revision).values())
        if any_alive or refusal.context["reason"] != "inconclusive":
            raise
        return

    history.compact(later, keeps_deletions=keeps_deletions)
    assert answer == HashKv(history.hash_kv(revision, later), revision, later)


@given(seed=st.integers(0, 1 << 30), removes=st.integers(0, 20))
@settings(max_examples=settings.default.max_examples // 2)
def test_unfinished_compaction_gives_the_same_answer(seed: int, removes: int) -> None:
    """A snapshot taken while a compaction runs hashes like the finished one, whatever was removed already."""
    history, half = history_of(seed), history_of(seed)
    for model in (history, half):
        model.put(b"/alive", b"always")
    compacted = history.revision - 10
    history.compact(compacted)
    half.compact(compacted, removes=removes)

    answer = hash_kv(BoltFile(half.buckets(), SMALL).sealed())

    assert answer == HashKv(history.hash_kv(history.revision, compacted), history.revision, compacted)


def played(steps: str, **compaction: Any) -> EtcdHistory:
    """Return the history of steps: `a` puts a key, `-a` deletes it, a number compacts. The first revision is 2."""
    history = EtcdHistory()
    for step in steps.split():
        if step.isdigit():
            history.compact(int(step), **compaction)
        else:
            (history.delete if step[0] == "-" else history.put)(step[-1].encode())
    return history


# Steps, whether a compaction keeps the deletion at its revision (from 3.5.16 on), and the file's own two revisions.
OWN_REVISIONS = {
    "a new member hashes the bucket's name alone": ("", True, 1, -1),
    "never compacted is -1": ("a b a -b c", True, 6, -1),
    "the compact revision stands for a last record that is lost": ("a b -b 4", False, 4, 4),
    "a deletion at the compact revision that was dropped": ("a b -b c 4", False, 5, 4),
    "a deletion at the compact revision that was kept": ("a b -b c 4", True, 5, 4),
    "no key is alive after a finished compaction": ("a a a a -a 4", True, 6, 4),
}


@rows("steps, keeps_deletions, revision, compacted", OWN_REVISIONS)
def test_file_answers_for_itself_alike_in_all_versions(
    steps: str, keeps_deletions: bool, revision: int, compacted: int
) -> None:
    answer = hash_kv(BoltFile(played(steps, keeps_deletions=keeps_deletions).buckets()).sealed())

    assert answer == HashKv(played(steps).hash_kv(revision, compacted), revision, compacted)


COMPACTED = played("a b c a b c a b c 5")
REFUSED = {
    "later than the file": (COMPACTED, 11, None, "future"),
    "later than any": (COMPACTED, 1 << 70, None, "future"),
    "an earlier compaction": (COMPACTED, None, 4, "compacted"),
    "compacted after the revision": (COMPACTED, 5, 8, "compacted"),
    "earlier than its compaction": (COMPACTED, 4, None, "compacted"),
    "with no key alive etcd hashes what is left so far": (
        played("a a a a -a 4", removes=1),
        None,
        None,
        "inconclusive",
    ),
}


@rows("history, at, compacted, reason", REFUSED)
def test_what_a_file_cannot_answer_is_refused(
    history: EtcdHistory, at: int | None, compacted: int | None, reason: str
) -> None:
    with pytest.raises(RevisionUnavailable) as refusal:
        hash_kv(BoltFile(history.buckets()).sealed(), revision=at, compact_revision=compacted)

    assert refusal.value.context["reason"] == reason


class Restored(EtcdDatabase):
    def write(self, *steps: str) -> None:
        for step in steps:
            self.delete(step[1:].encode()) if step[0] == "-" else self.put(step.encode(), b"value")


BEFORE_A_BUMP = {
    "a put is last": "write a b c a -b d",
    "a deletion is last": "write a b c a -b",
    "compacted, and a put is last": "write a b c a -b d; compact 5",
    "compacted, and a deletion is last": "write a b c a -b d; compact 5; write -c",
    "recovered once already": "write a b c a -b; compact 5; raise_revision 1000",
    "recovered once, and written since": "write a b c a -b; raise_revision 1000; write d e",
    "no key is alive, as only the empty one will be": "write a -a",
}


@rows("orders", BEFORE_A_BUMP)
@pytest.mark.parametrize(("by", "with_hash_kv"), [(1, False), (1_000_000_000, True)])
def test_hash_after_a_restore_with_a_raised_revision_is_known_before(orders: str, by: int, with_hash_kv: bool) -> None:
    """In the same pass as HashKV of the file as it is, and neither changes the other."""
    database = bend(Restored(), orders)
    body, last = database.to_bytes(), database.revision

    status = examine(body, with_hash_kv=with_hash_kv, before_bump=True).status
    database.raise_revision(by)

    assert bumped_hash_kv(status.hash_before_bump, last_revision=last, bump=by) == hash_kv(database.to_bytes())
    assert status.hash_kv == (hash_kv(body) if with_hash_kv else None)
    assert status.live_key_count == examine(body).status.live_key_count
