"""Compares the key versions that are read from a file with a plain list of the writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.database import KeyVersion
from etcd_dr.errors import RevisionUnavailable, SnapshotDamaged
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory, revision_key

KEYS = [b"/a", b"/b", b"/c", b"/long/" + b"k" * 200]
DEEP_TREE = Shape(leaf_records=2, branch_children=2, page_size=1024)
Write = tuple[bytes, bytes | None]


@dataclass
class WriteLog:
    """An etcd history together with a list of all its writes, which is never compacted."""

    history: EtcdHistory = field(default_factory=EtcdHistory)
    writes: list[KeyVersion] = field(default_factory=list)

    def transact(self, *operations: Write) -> int:
        effective = [(key, value) for key, value in operations if value is not None or key in self.history.live_keys()]
        revision = self.history.transact(effective)
        self.writes += [KeyVersion(key, revision, value) for key, value in effective]
        return revision

    def state(self, revision: int) -> dict[bytes, bytes]:
        """Return the live keys and their values at a revision."""
        last = {write.key: write.value for write in self.writes if write.revision <= revision}
        return {key: value for key, value in last.items() if value is not None}

    def since(self, revision: int) -> list[KeyVersion]:
        return [write for write in self.writes if write.revision > revision]

    @contextmanager
    def read(self, shape: Shape = DEEP_TREE) -> Iterator[FileVersions]:
        with boltdb.open_versions(BoltFile(self.history.buckets(), shape).snapshot_bytes()) as versions:
            yield versions


def key_revision_value(version: KeyVersion) -> tuple[bytes, int, bytes | None]:
    return version.key, version.revision, version.value


def live_values(live: Iterator[tuple[bytes, bytes]]) -> dict[bytes, bytes | None]:
    """Return the live keys and their values, and check that no key occurs twice."""
    pairs = [(key, KeyVersion.parse(record).value) for key, record in live]
    assert len(dict(pairs)) == len(pairs)
    return dict(pairs)


OPERATIONS = st.lists(
    st.dictionaries(st.sampled_from(KEYS), st.none() | st.sampled_from([b"", b"1", b"2" * 900]), min_size=1),
    max_size=25,
)


@settings(max_examples=settings.default.max_examples // 2)
@given(OPERATIONS, st.floats(0, 1), st.none() | st.integers(0, 6), st.booleans())
def test_live_keys_changes_and_old_versions_match_the_writes(
    operations: list[dict[bytes, bytes | None]], compacted_at: float, removes: int | None, keeps_deletions: bool
) -> None:
    """This includes files in which a compaction has removed only some of the old versions."""
    log = WriteLog()
    for transaction in operations:
        log.transact(*transaction.items())
    last = log.history.revision
    compacted = round(last * compacted_at)
    if compacted:
        log.history.compact(compacted, max_removals=removes, keeps_deletions=keeps_deletions)

    with log.read() as versions:
        assert versions.revision == last
        assert versions.compact_revision == compacted
        assert live_values(versions.live()) == log.state(last)
        assert set(versions.keys()) == set(log.state(last))
        assert [key_revision_value(version) for version in versions.changes()] == [
            key_revision_value(version) for version in reversed(log.since(compacted))
        ]
        for revision in range(max(1, compacted), last + 1):
            state = versions.versions_at(dict.fromkeys(KEYS, revision))
            assert {key: version.value for key, version in state.items()} == log.state(revision)


@pytest.mark.parametrize("inline", [True, False])
@pytest.mark.parametrize("keys", [0, 1, 3, 100])
def test_samples_live_records_and_reads_records_by_revision(keys: int, inline: bool) -> None:
    """A sample from one database can be looked up in any other database with the same history."""
    log = WriteLog()
    for number in range(keys):
        log.transact((b"/%d" % number, b"once"))
        log.transact((b"/%d" % number, b"again"))
    stored = log.history.buckets()[b"key"]
    missing = [revision_key(0, 0), revision_key(1 << 40, 0)]

    with log.read(Shape(leaf_records=2, branch_children=2, inline=inline)) as versions:
        sample = versions.sample_records(32)
        records = versions.records_at([*stored, *missing])

    assert records == stored
    assert len(sample) <= 32
    assert bool(sample) == bool(keys)
    assert sample.items() <= {record_key: record for record_key, record in stored.items() if b"again" in record}.items()


def test_reads_each_key_at_its_requested_revision() -> None:
    """Keys that do not exist at the requested revision are omitted."""
    log = WriteLog()
    log.transact((b"/a", b"1"), (b"/b", b"1"))
    second_revision = log.transact((b"/a", b"2"), (b"/b", b"2"))
    log.transact((b"/a", None), (b"/c", b"1"))

    with log.read() as versions:
        result = versions.versions_at(
            {b"/a": second_revision, b"/b": second_revision - 1, b"/c": second_revision, b"/nowhere": second_revision}
        )

    assert result == {
        b"/a": KeyVersion(b"/a", second_revision, b"2", second_revision - 1, 2),
        b"/b": KeyVersion(b"/b", second_revision - 1, b"1", second_revision - 1, 1),
    }


def test_unfinished_second_compaction_makes_older_revisions_unavailable() -> None:
    """The compaction can remove any of the older records, so a lookup could return the wrong version."""
    log = WriteLog()
    for number in range(6):
        log.transact((b"/a", b"%d" % number))
    log.history.compact(4)
    log.transact((b"/a", None))
    last = log.transact((b"/b", b"1"))
    log.history.compact(last, max_removals=0)

    with log.read() as versions:
        assert live_values(versions.live()) == {b"/b": b"1"}
        assert list(versions.changes()) == []
        with pytest.raises(RevisionUnavailable) as raised:
            versions.versions_at({b"/a": last - 1})

    assert raised.value.context["reason"] == "compacted"


def test_record_of_a_revision_bump_is_not_a_change() -> None:
    """A restore bumps the revision so that clients never see a revision twice."""
    log = WriteLog()
    first = log.transact((b"/a", b"1"))
    buckets = log.history.buckets()
    bumped = first + 1_000_000
    buckets[b"key"][revision_key(bumped, 0)] = b""
    buckets[b"meta"][b"scheduledCompactRev"] = revision_key(bumped, 0)

    with boltdb.open_versions(BoltFile(buckets, DEEP_TREE).snapshot_bytes()) as versions:
        assert versions.revision == bumped
        assert versions.compact_revision == bumped
        assert live_values(versions.live()) == {b"/a": b"1"}
        assert list(versions.changes()) == []
        assert versions.versions_at({b"/a": bumped})[b"/a"].revision == first


def test_empty_database_has_no_versions() -> None:
    with WriteLog().read() as versions:
        assert versions.revision == 1
        assert versions.compact_revision == 0
        assert list(versions.live()) == []
        assert list(versions.changes()) == []
        assert versions.versions_at({b"/a": 1}) == {}


def test_listing_changes_fails_at_a_damaged_page() -> None:
    """Otherwise, the caller would mistake a partial history for a complete one."""
    log = WriteLog()
    for number in range(20):
        log.transact((b"/a", b"%d" % number))
    file = BoltFile(log.history.buckets(), DEEP_TREE)
    file.page(file.leaves(b"key")[0]).page_id = 7_777

    with pytest.raises(SnapshotDamaged, match="7777"), boltdb.open_versions(bytes(file.data)) as versions:
        list(versions.changes())
