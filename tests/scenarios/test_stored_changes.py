"""Tests for the retention of a stored change log, and for its protection against untrusted writers."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise, repeat
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.change_log import ChangeLog, PreviousSegment, Segment, SegmentName
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode
from etcd_dr.errors import StoreDenied, StoreError, UsageError
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes, read_change_log
from etcd_dr.workflows.changes.record import find_resume_point
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.snapshots.removal import check_deletable
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from fakes.catalog import snapshot, utc_time
from fakes.change_log import with_log_comparison
from fakes.codec import FakeEncoder
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser

NOON = utc_time("2026-08-20 12:00")
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
RECORDING_ENABLED = ChangeLogSection(enabled=True, retention=3 * DAY)
NEXT_REVISION = int(NOON.timestamp()) + 1
HUGE_REVISION = 10**15


class StoredLog:
    """A store with a snapshot every six hours until `NOON`, and one segment between consecutive snapshots.

    Revisions are Unix times in seconds. If `signer` is given, it signs the segments and is the only trusted signer.
    """

    def __init__(self, *, days: int = 6, signer: SigningUser | None = None) -> None:
        self.env = FakeEnvironment(now=NOON)
        self.store = FakeObjectStore(now=self.env.clock.now, object_lock=True)
        self.env.store = self.store
        self.snapshots = [
            self.env.add_stored_snapshot(snapshot(NOON - number * 6 * HOUR)) for number in range(4 * days, -1, -1)
        ]
        # The snapshots are unsigned, so read the catalog before signatures are required.
        self._unsigned_catalog = self.env.catalog
        if signer is not None:
            self.store.signatures = signer.signatures(trusting=[signer])
        self.genuine_segments = [
            self.record(older.taken_at, newer.taken_at) for older, newer in pairwise(self.snapshots)
        ]

    def record(
        self,
        since: datetime,
        until: datetime,
        *,
        first: int = 0,
        last: int = 0,
        previous: PreviousSegment | None = None,
    ) -> Segment:
        """Store a segment, and set `last_link` to the `previous` value for its successor."""
        first = first or int(since.timestamp()) + 1
        last = last or int(until.timestamp())
        batch = RecordedBatch(first, last, since, until, 0, b"", "9e2fa4cf38d7116f")
        segment, self.last_link = store_segment(
            self.env.archive, self.snapshots[0].id, batch, encoder=FakeEncoder(), previous=previous
        )
        return segment

    def record_as(
        self, signer: SigningUser, since: datetime, until: datetime, *, first: int = 0, last: int = 0
    ) -> Segment:
        original = self.store.signatures
        self.store.signatures = signer.signatures()
        segment = self.record(since, until, first=first, last=last)
        self.store.signatures = original
        return segment

    def key(self, segment: Segment) -> str:
        return segment.key(self.env.layout)

    def copy(self, source: Segment, destination: Segment) -> None:
        self.store.add_object(self.key(destination), self.store.body(self.key(source)))

    def prune(
        self, *, changes: ChangeLogSection = RECORDING_ENABLED, dry_run: bool = False, **policy: int
    ) -> RetentionOutcome:
        catalog = self.env.catalog if self.store.signatures is NO_SIGNATURES else self._unsigned_catalog
        return apply_retention(
            self.env.archive, catalog, policy=RetentionPolicy(**policy), dry_run=dry_run, changes=changes
        )

    def list_segments(self) -> list[Segment]:
        return sorted(list_changes(self.env.archive))

    def read(self) -> ChangeLog:
        return read_change_log(self.env.archive)


@pytest.mark.parametrize(("recipients", "is_readable"), [((), True), (("age1alice",), False)])
def test_segment_encrypts_the_changes_but_not_their_time(recipients: tuple[str, ...], is_readable: bool) -> None:
    env = FakeEnvironment(now=NOON)
    batch = RecordedBatch(1, 2, NOON - MINUTE, NOON, 2, b"/secrets/payroll", "9e2fa4cf38d7116f")
    encoder = FakeEncoder(compress=False, recipients=recipients)

    segment, _ = store_segment(env.archive, snapshot(NOON - HOUR).id, batch, encoder=encoder, previous=None)

    assert (b"payroll" in env.store.body(segment.key(env.layout))) is is_readable
    assert [stored.name.until for stored in list_changes(env.archive)] == [NOON]


def test_keeps_the_log_and_its_base_snapshots_for_the_configured_time() -> None:
    log = StoredLog()

    dry_run = log.prune(dry_run=True, keep_last=1)
    assert len(log.list_segments()) == 24
    outcome = log.prune(keep_last=1)

    assert [(NOON - kept.taken_at) / HOUR for kept in log.env.catalog.snapshots] == [72, 66, 42, 18, 0]
    assert RetentionReasonCode.CHANGES in {reason.code for reason in outcome.plan.kept[0].reasons}
    assert log.list_segments()[0].name.until == NOON - 3 * DAY
    assert dry_run.changes == outcome.changes
    assert "changes.pruned" in log.env.events.names


def test_configuration_without_recording_does_not_shorten_the_log() -> None:
    log = StoredLog(days=10)

    log.prune(changes=ChangeLogSection(), keep_last=1)

    assert log.env.catalog.snapshots[0].taken_at == NOON - 10 * DAY
    assert log.list_segments() == log.genuine_segments


def test_log_expires_with_its_snapshots_after_recording_has_ended() -> None:
    log = StoredLog()
    log.env.clock.advance(4 * DAY.total_seconds())
    newest = log.env.add_stored_snapshot(snapshot(NOON + 4 * DAY))

    log.env.apply_retention(RetentionPolicy(keep_last=1), changes=ChangeLogSection(retention=3 * DAY))

    assert log.env.stored_snapshot_ids == [newest.id]
    assert log.list_segments() == []


def test_prune_skips_a_locked_segment_and_reports_a_denied_deletion() -> None:
    """Without a retention policy, another identity is expected to prune, so a denied deletion is not reported."""
    log = StoredLog()
    oldest = log.list_segments()[0]
    log.store.lock(log.key(oldest), until=NOON + DAY)

    assert log.prune(keep_last=100).failure is None
    assert log.list_segments()[0] == oldest

    log.env.clock.advance(2 * DAY.total_seconds())
    log.store.fail_deletion(log.key(oldest), StoreDenied("access denied"))
    assert isinstance(log.prune(keep_last=100).failure, StoreDenied)
    assert log.prune().failure is None


def test_prune_deletes_segments_that_were_merged() -> None:
    log = StoredLog()
    parts = log.list_segments()[-8:]
    first = log.record(parts[0].name.since, parts[3].name.until)
    second = log.record(parts[4].name.since, parts[7].name.until)

    log.prune(keep_last=100)

    remaining = [segment for segment in log.list_segments() if segment.name.first >= parts[0].name.first]
    assert remaining == [first, second]


def test_prune_keeps_the_parts_of_a_damaged_merged_segment() -> None:
    """Anyone with write access to the store could upload an unusable merged segment."""
    log = StoredLog()
    parts = log.list_segments()[-8:]
    intact = log.record(parts[0].name.since, parts[3].name.until)
    damaged = log.record(parts[4].name.since, parts[7].name.until)
    log.store.add_object(log.key(damaged), b"{}\n")

    log.prune(keep_last=100)

    remaining = [segment for segment in log.list_segments() if segment.name.first >= parts[0].name.first]
    assert remaining == sorted([intact, *parts[4:], replace(damaged, size_bytes=3)])


def test_rejects_deleting_a_snapshot_that_invalidates_part_of_the_log() -> None:
    """Without the snapshot, the invalid part would be trusted again."""
    log = StoredLog(days=1)
    mismatched = with_log_comparison(log.snapshots[3], log.snapshots[0], agrees=False)

    with pytest.raises(UsageError, match="marks part of the change log as invalid"):
        check_deletable(log.env.archive, mismatched, log.env.catalog)
    check_deletable(log.env.archive, log.snapshots[3], log.env.catalog)


@pytest.fixture
def owner(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "owner")


@pytest.fixture
def attacker(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "attacker")


@pytest.fixture
def signed(owner: SigningUser) -> StoredLog:
    return StoredLog(days=2, signer=owner)


def assert_forgery_is_ignored(log: StoredLog) -> None:
    """Assert that reading, resuming and pruning the log consider only the genuine segments."""
    assert log.read().spans == ChangeLog.of(log.genuine_segments).spans
    assert find_resume_point(log.env.archive, log.read()).until == NOON
    log.prune(keep_last=100)
    assert set(log.genuine_segments) <= set(log.list_segments())


def test_any_segment_fills_a_gap_if_no_signers_are_configured(attacker: SigningUser) -> None:
    log = StoredLog(days=2)
    lost = log.genuine_segments[3]
    log.store.lose(log.key(lost))
    assert len(log.read().spans) == 2

    log.record_as(attacker, lost.name.since, lost.name.until)

    assert len(log.read().spans) == 1


def test_any_segment_displaces_genuine_segments_if_no_signers_are_configured(attacker: SigningUser) -> None:
    log = StoredLog(days=2)
    genuine = log.genuine_segments[-3:]
    log.record_as(attacker, genuine[0].name.since, NOON)

    log.prune(keep_last=100)

    assert set(genuine).isdisjoint(log.list_segments())


def test_ignores_an_untrusted_segment_that_fills_a_gap(signed: StoredLog, attacker: SigningUser) -> None:
    lost = signed.genuine_segments.pop(3)
    signed.store.lose(signed.key(lost))
    signed.record_as(attacker, lost.name.since, lost.name.until)

    assert_forgery_is_ignored(signed)


def test_ignores_a_segment_that_was_overwritten(signed: StoredLog) -> None:
    overwritten = signed.genuine_segments.pop(3)
    signed.store.add_object(signed.key(overwritten), b'{"version":1}\nanything')

    assert_forgery_is_ignored(signed)


def test_ignores_an_untrusted_segment_that_extends_into_the_future(signed: StoredLog, attacker: SigningUser) -> None:
    signed.record_as(attacker, NOON, NOON + 900 * DAY)

    assert signed.read().unsigned_end is not None
    assert_forgery_is_ignored(signed)


def test_ignores_an_untrusted_segment_that_spans_the_entire_log(signed: StoredLog, attacker: SigningUser) -> None:
    signed.record_as(attacker, NOON - 2 * DAY, NOON, last=HUGE_REVISION)

    assert_forgery_is_ignored(signed)


def test_ignores_an_untrusted_segment_that_backdates_all_revisions(signed: StoredLog, attacker: SigningUser) -> None:
    signed.record_as(attacker, NOON - 900 * DAY, NOON - 899 * DAY, first=1, last=HUGE_REVISION)

    assert_forgery_is_ignored(signed)


def test_ignores_an_untrusted_empty_segment(signed: StoredLog, attacker: SigningUser) -> None:
    signed.record_as(attacker, NOON, NOON + DAY, first=NEXT_REVISION, last=NEXT_REVISION - 1)

    assert_forgery_is_ignored(signed)


def test_ignores_untrusted_segments_that_supersede_one_another(signed: StoredLog, attacker: SigningUser) -> None:
    for hours in range(1, 20):
        signed.record_as(attacker, NOON - 2 * DAY, NOON + hours * HOUR)

    assert_forgery_is_ignored(signed)


def test_ignores_a_signed_segment_copied_into_another_recording(signed: StoredLog) -> None:
    segment = signed.genuine_segments[0]
    signed.copy(segment, replace(segment, recording_id=signed.snapshots[4].id))

    assert_forgery_is_ignored(signed)


def test_ignores_a_signed_segment_copied_to_a_name_with_a_larger_range(signed: StoredLog) -> None:
    segment = signed.genuine_segments[0]
    signed.copy(segment, replace(segment, name=SegmentName(NEXT_REVISION, HUGE_REVISION, NOON, NOON + DAY)))

    assert_forgery_is_ignored(signed)


def test_ignores_a_signed_segment_copied_from_another_cluster(signed: StoredLog) -> None:
    production = signed.env.layout
    staging = ClusterLayout(prefix="backups", cluster="staging")
    signed.env.layout = staging
    segment = signed.record(NOON, NOON + HOUR)
    signed.env.layout = production
    signed.store.add_object(segment.key(production), signed.store.body(segment.key(staging)))

    assert_forgery_is_ignored(signed)


def test_reads_segment_headers_once_and_only_if_signatures_are_required(
    signed: StoredLog, attacker: SigningUser
) -> None:
    """The operator reads the log every few minutes. Without signatures, every writer to the bucket is trusted."""
    signed.record_as(attacker, NOON, NOON + DAY)
    first = signed.read()
    signed.store.calls.clear()

    assert signed.read() == first
    signed.store.signatures = NO_SIGNATURES
    assert signed.read().spans[-1].until == NOON + DAY
    assert len([operation for operation, _ in signed.store.calls if operation != "list"]) <= 2  # The last header.


def test_verifies_a_day_of_chained_segments_with_few_requests(signed: StoredLog) -> None:
    """Later reads verify a few more segments each, and verify a modified segment immediately."""
    previous = None
    for minute in range(0, 1440, 10):
        segment = signed.record(NOON + minute * MINUTE, NOON + (minute + 10) * MINUTE, previous=previous)
        signed.genuine_segments.append(segment)
        previous = signed.last_link
    signed.store.calls.clear()

    assert signed.read() == ChangeLog.of(signed.genuine_segments)
    assert len(signed.store.calls) < 30
    for _ in range(6):
        assert signed.read() == ChangeLog.of(signed.genuine_segments)

    signed.env.clock.advance(1)
    key = signed.key(signed.genuine_segments[-44])
    signed.store.add_object(key, signed.store.body(key).replace(b"prod", b"test"))
    assert len(signed.read().spans) == 2


def test_skips_an_unreadable_segment_but_fails_if_all_are_unreadable(signed: StoredLog, owner: SigningUser) -> None:
    unreadable = [signed.key(signed.genuine_segments.pop(3))]

    def fail_read(_: str, key: str) -> None:
        if key in unreadable:
            raise StoreError("the object is in an archive tier", subject=key)

    signed.store.faults.on_chunk = fail_read
    assert signed.read() == ChangeLog.of(signed.genuine_segments)
    assert signed.prune(keep_last=100).failure is None

    unreadable += map(signed.key, signed.genuine_segments)
    signed.store.signatures = owner.signatures(trusting=[owner])
    with pytest.raises(StoreError, match="archive"):
        signed.read()


def test_recorder_overwrites_an_untrusted_segment_with_the_same_name(signed: StoredLog, attacker: SigningUser) -> None:
    """Segment names are predictable while a cluster is idle, so an attacker could occupy the next name."""
    guessed = signed.record_as(attacker, NOON, NOON + MINUTE)

    signed.record(NOON, NOON + MINUTE)

    assert guessed in signed.list_segments()


def test_ignores_a_segment_that_ends_at_the_maximum_datetime() -> None:
    """Date arithmetic on the segment would overflow and break every snapshot listing."""
    log = StoredLog(days=1)
    log.record(NOON, datetime.max.replace(tzinfo=UTC))

    assert log.read() == ChangeLog.of(log.genuine_segments)


def test_rejects_a_listing_with_too_many_objects() -> None:
    """Ten million entries would exhaust the operator's memory, which would also stop snapshots."""

    class Flooded(FakeObjectStore):
        def list(self, prefix: str) -> Iterator[StoreEntry]:
            return repeat(StoreEntry(f"{prefix}x", 1, NOON))

    with pytest.raises(StoreError, match="has too many objects"):
        list_changes(Archive(Flooded(), ClusterLayout("", "prod"), fake_context()))
