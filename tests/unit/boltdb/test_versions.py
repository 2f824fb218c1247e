"""Every version that a file still has, held against a plain list of what was written."""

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
SMALL = Shape(leaf_records=2, branch_children=2, page_size=1024)
Write = tuple[bytes, bytes | None]


@dataclass
class Written:
    """All writes in order, each with its revision: nothing is ever forgotten here."""

    history: EtcdHistory = field(default_factory=EtcdHistory)
    writes: list[KeyVersion] = field(default_factory=list)

    def transact(self, *operations: Write) -> int:
        done = [each for each in operations if each[1] is not None or each[0] in self.history.live_keys()]
        revision = self.history.transact(done)
        self.writes += [KeyVersion(key, revision, value) for key, value in done]
        return revision

    def state(self, revision: int) -> dict[bytes, bytes]:
        """Return the keys that were alive at a revision, with their values."""
        last = {each.key: each.value for each in self.writes if each.revision <= revision}
        return {key: value for key, value in last.items() if value is not None}

    def since(self, revision: int) -> list[KeyVersion]:
        return [each for each in self.writes if each.revision > revision]

    @contextmanager
    def read(self, shape: Shape = SMALL) -> Iterator[FileVersions]:
        with boltdb.open_versions(BoltFile(self.history.buckets(), shape).sealed()) as versions:
            yield versions


def said(version: KeyVersion) -> tuple[bytes, int, bytes | None]:
    return version.key, version.revision, version.value


def values(live: Iterator[tuple[bytes, bytes]]) -> dict[bytes, bytes | None]:
    """Return live keys with their values; one that comes twice is a mistake."""
    found = [(key, KeyVersion.parse(record).value) for key, record in live]
    assert len(dict(found)) == len(found)
    return dict(found)


OPERATIONS = st.lists(
    st.dictionaries(st.sampled_from(KEYS), st.none() | st.sampled_from([b"", b"1", b"2" * 900]), min_size=1),
    max_size=25,
)


@settings(max_examples=settings.default.max_examples // 2)
@given(OPERATIONS, st.floats(0, 1), st.none() | st.integers(0, 6), st.booleans())
def test_file_says_what_was_written(
    operations: list[dict[bytes, bytes | None]], compacted_at: float, removes: int | None, keeps_deletions: bool
) -> None:
    """What lives, what changed and how it was, also while a compaction has removed only some of the old versions."""
    written = Written()
    for each in operations:
        written.transact(*each.items())
    last = written.history.revision
    compacted = round(last * compacted_at)
    if compacted:
        written.history.compact(compacted, removes=removes, keeps_deletions=keeps_deletions)

    with written.read() as versions:
        assert (versions.revision, versions.compact_revision) == (last, compacted)
        assert values(versions.live()) == written.state(last)
        assert set(versions.keys()) == set(written.state(last))
        assert [said(each) for each in versions.changes()] == [
            said(each) for each in reversed(written.since(compacted))
        ]
        for revision in range(max(1, compacted), last + 1):
            state = versions.versions_at(dict.fromkeys(KEYS, revision))
            assert {key: each.value for key, each in state.items()} == written.state(revision)


@pytest.mark.parametrize("inline", [True, False])
@pytest.mark.parametrize("keys", [0, 1, 3, 100])
def test_records_are_found_at_their_places(keys: int, inline: bool) -> None:
    """Those of living keys can be noted down, and looked up in any database of the same history."""
    written = Written()
    for number in range(keys):
        written.transact((b"/%d" % number, b"once"))
        written.transact((b"/%d" % number, b"again"))
    stored = written.history.buckets()[b"key"]
    gone = [revision_key(0, 0), revision_key(1 << 40, 0)]

    with written.read(Shape(leaf_records=2, branch_children=2, inline=inline)) as versions:
        some, every = versions.sample_records(32), versions.records_at([*stored, *gone])

    assert every == stored
    assert len(some) <= 32
    assert bool(some) == bool(keys)
    assert some.items() <= {place: record for place, record in stored.items() if b"again" in record}.items()


def test_each_key_is_read_at_a_revision_of_its_own() -> None:
    """What was deleted by then, or not yet made, is left out; the rest says how often it was written."""
    written = Written()
    written.transact((b"/a", b"1"), (b"/b", b"1"))
    both = written.transact((b"/a", b"2"), (b"/b", b"2"))
    written.transact((b"/a", None), (b"/c", b"1"))

    with written.read() as versions:
        found = versions.versions_at({b"/a": both, b"/b": both - 1, b"/c": both, b"/nowhere": both})

    assert found == {
        b"/a": KeyVersion(b"/a", both, b"2", both - 1, 2),
        b"/b": KeyVersion(b"/b", both - 1, b"1", both - 1, 1),
    }


def test_second_compaction_that_is_not_over_counts() -> None:
    """It has only begun, and what it is to remove is refused: the newest version would be taken for an older one."""
    written = Written()
    for number in range(6):
        written.transact((b"/a", b"%d" % number))
    written.history.compact(4)
    written.transact((b"/a", None))
    last = written.transact((b"/b", b"1"))
    written.history.compact(last, removes=0)

    with written.read() as versions:
        assert (values(versions.live()), list(versions.changes())) == ({b"/b": b"1"}, [])
        with pytest.raises(RevisionUnavailable) as caught:
            versions.versions_at({b"/a": last - 1})

    assert caught.value.context["reason"] == "compacted"


def test_raised_revision_leaves_a_record_of_nothing() -> None:
    """A restore raises it so that no client sees an old one again; that is no write."""
    written = Written()
    first = written.transact((b"/a", b"1"))
    buckets = written.history.buckets()
    raised = first + 1_000_000
    buckets[b"key"][revision_key(raised, 0)] = b""
    buckets[b"meta"][b"scheduledCompactRev"] = revision_key(raised, 0)

    with boltdb.open_versions(BoltFile(buckets, SMALL).sealed()) as versions:
        assert (versions.revision, versions.compact_revision) == (raised, raised)
        assert values(versions.live()) == {b"/a": b"1"}
        assert list(versions.changes()) == []
        assert versions.versions_at({b"/a": raised})[b"/a"].revision == first


def test_empty_database_has_no_versions() -> None:
    with Written().read() as versions:
        assert (versions.revision, versions.compact_revision) == (1, 0)
        assert (list(versions.live()), list(versions.changes()), versions.versions_at({b"/a": 1})) == ([], [], {})


def test_damage_on_the_way_is_told() -> None:
    """Half a history would be taken for a whole one."""
    written = Written()
    for number in range(20):
        written.transact((b"/a", b"%d" % number))
    file = BoltFile(written.history.buckets(), SMALL)
    file.page(file.leaves(b"key")[0]).page_id = 7_777

    with pytest.raises(SnapshotDamaged, match="7777"), boltdb.open_versions(bytes(file.data)) as versions:
        list(versions.changes())
