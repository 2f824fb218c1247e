"""Tests that HashKV computed from a file matches etcd's result at every available revision."""

from __future__ import annotations

import random
from copy import deepcopy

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

DEEP_TREE = Shape(leaf_records=3, branch_children=3)


def random_history(seed: int, *, writes: int = 80, keys: int = 12) -> EtcdHistory:
    history = EtcdHistory()
    rng = random.Random(seed)
    for _ in range(writes):
        key = b"/key/%d" % rng.randrange(keys)
        if rng.random() < 0.25:
            history.delete(key)
        else:
            history.put(key, rng.randbytes(rng.randrange(50)))
    return history


@given(seed=st.integers(0, 1 << 30), keeps_deletions=st.booleans(), data=st.data())
def test_computes_the_hash_for_any_later_compact_revision(
    seed: int, *, keeps_deletions: bool, data: st.DataObject
) -> None:
    """For a file compacted at C and any C <= C' <= R, the hash at R equals that of a member compacted at C'."""
    history = random_history(seed)
    history.put(b"/alive", b"always")
    compacted = data.draw(st.integers(1, history.revision), label="C")
    history.compact(compacted, keeps_deletions=keeps_deletions)
    snapshot = BoltFile(history.buckets(), DEEP_TREE).snapshot_bytes()
    revision = data.draw(st.integers(compacted, history.revision), label="R")
    later = data.draw(st.integers(compacted, revision), label="C'")

    try:
        result = hash_kv(snapshot, revision=revision, compact_revision=later)
    except RevisionUnavailable as error:
        # The error is expected only if there are no live keys at R.
        has_live_keys = any(not record.is_deletion for record in history._last_up_to(revision).values())
        if has_live_keys or error.context["reason"] != "inconclusive":
            raise
        return

    history.compact(later, keeps_deletions=keeps_deletions)
    assert result == HashKv(history.hash_kv(revision, later), revision, later)


@given(seed=st.integers(0, 1 << 30), removes=st.integers(0, 20))
@settings(max_examples=settings.default.max_examples // 2)
def test_unfinished_compaction_has_the_same_hash_as_a_finished_one(seed: int, removes: int) -> None:
    history = random_history(seed)
    partly_compacted = random_history(seed)
    for model in (history, partly_compacted):
        model.put(b"/alive", b"always")
    compacted = history.revision - 10
    history.compact(compacted)
    partly_compacted.compact(compacted, max_removals=removes)

    result = hash_kv(BoltFile(partly_compacted.buckets(), DEEP_TREE).snapshot_bytes())

    assert result == HashKv(history.hash_kv(history.revision, compacted), history.revision, compacted)


def history_with_puts(*keys: bytes) -> EtcdHistory:
    """Return a history with one put for each key. The first put has revision 2."""
    history = EtcdHistory()
    for key in keys:
        history.put(key)
    return history


def snapshot_of(history: EtcdHistory) -> bytes:
    return BoltFile(history.buckets()).snapshot_bytes()


def expected_hash(history: EtcdHistory, *, revision: int, compact_revision: int) -> HashKv:
    return HashKv(history.hash_kv(revision, compact_revision), revision, compact_revision)


def test_hashes_an_empty_database() -> None:
    """The hash covers only the name of the bucket."""
    history = EtcdHistory()

    assert hash_kv(snapshot_of(history)) == expected_hash(history, revision=1, compact_revision=-1)


def test_compact_revision_is_minus_one_before_the_first_compaction() -> None:
    history = history_with_puts(b"a", b"b", b"a")
    history.delete(b"b")
    history.put(b"c")

    assert hash_kv(snapshot_of(history)) == expected_hash(history, revision=6, compact_revision=-1)


def test_uses_the_compact_revision_if_compaction_removed_the_last_record() -> None:
    history = history_with_puts(b"a", b"b")
    history.delete(b"b")
    reference = deepcopy(history)
    reference.compact(4)
    history.compact(4, keeps_deletions=False)

    assert hash_kv(snapshot_of(history)) == expected_hash(reference, revision=4, compact_revision=4)


@pytest.mark.parametrize(
    "keeps_deletions",
    [pytest.param(False, id="removed before etcd 3.5.16"), pytest.param(True, id="kept since etcd 3.5.16")],
)
def test_tombstone_at_the_compact_revision_does_not_affect_the_hash(keeps_deletions: bool) -> None:
    history = history_with_puts(b"a", b"b")
    history.delete(b"b")
    history.put(b"c")
    reference = deepcopy(history)
    reference.compact(4)
    history.compact(4, keeps_deletions=keeps_deletions)

    assert hash_kv(snapshot_of(history)) == expected_hash(reference, revision=5, compact_revision=4)


def test_hashes_a_database_without_live_keys_after_a_finished_compaction() -> None:
    history = history_with_puts(b"a", b"a", b"a", b"a")
    history.delete(b"a")
    history.compact(4)

    assert hash_kv(snapshot_of(history)) == expected_hash(history, revision=6, compact_revision=4)


def test_hash_is_inconclusive_without_live_keys_during_a_compaction() -> None:
    """Without live keys, etcd hashes all the records that the compaction has not removed yet."""
    history = history_with_puts(b"a", b"a", b"a", b"a")
    history.delete(b"a")
    history.compact(4, max_removals=1)

    with pytest.raises(RevisionUnavailable) as raised:
        hash_kv(snapshot_of(history))

    assert raised.value.context["reason"] == "inconclusive"


@pytest.mark.parametrize(
    ("revision", "compact_revision", "reason"),
    [
        pytest.param(11, None, "future", id="revision after the last write"),
        pytest.param(1 << 70, None, "future", id="revision exceeds 64 bits"),
        pytest.param(None, 4, "compacted", id="compact revision before the last compaction"),
        pytest.param(5, 8, "compacted", id="compact revision after the revision"),
        pytest.param(4, None, "compacted", id="revision before the last compaction"),
    ],
)
def test_rejects_an_unavailable_revision(revision: int | None, compact_revision: int | None, reason: str) -> None:
    history = history_with_puts(*[b"a", b"b", b"c"] * 3)
    history.compact(5)

    with pytest.raises(RevisionUnavailable) as raised:
        hash_kv(snapshot_of(history), revision=revision, compact_revision=compact_revision)

    assert raised.value.context["reason"] == reason


def assert_predicts_hash_after_bump(database: EtcdDatabase, bump: int, *, with_hash_kv: bool) -> None:
    """Check the predicted hash, and that computing it does not affect the other results of the same pass."""
    body = database.to_bytes()
    status = examine(body, with_hash_kv=with_hash_kv, before_bump=True).status
    predicted = bumped_hash_kv(status.hash_before_bump, last_revision=database.revision, bump=bump)

    database.bump_revision(bump)

    assert predicted == hash_kv(database.to_bytes())
    assert status.hash_kv == (hash_kv(body) if with_hash_kv else None)
    assert status.live_key_count == examine(body).status.live_key_count


@pytest.mark.parametrize(("bump", "with_hash_kv"), [(1, False), (1_000_000_000, True)])
class TestPredictsHashAfterRevisionBump:
    @pytest.fixture
    def database(self) -> EtcdDatabase:
        """Return a database with four puts followed by a deletion."""
        database = EtcdDatabase()
        for key in (b"a", b"b", b"c", b"a"):
            database.put(key, b"value")
        database.delete(b"b")
        return database

    def test_last_write_is_a_deletion(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_last_write_is_a_put(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        database.put(b"d", b"value")

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_compaction_after_a_put(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        database.put(b"d", b"value")
        database.compact(5)

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_deletion_after_a_compaction(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        database.put(b"d", b"value")
        database.compact(5)
        database.delete(b"c")

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_earlier_bump(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        database.compact(5)
        database.bump_revision(1000)

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_writes_after_an_earlier_bump(self, database: EtcdDatabase, bump: int, with_hash_kv: bool) -> None:
        database.bump_revision(1000)
        database.put(b"d", b"value")
        database.put(b"e", b"value")

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)

    def test_no_live_keys(self, bump: int, with_hash_kv: bool) -> None:
        """The empty record that the bump writes becomes the only live key."""
        database = EtcdDatabase()
        database.put(b"a", b"value")
        database.delete(b"a")

        assert_predicts_hash_after_bump(database, bump, with_hash_kv=with_hash_kv)
