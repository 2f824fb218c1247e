"""Reading the catalog from a store that may contain damaged, incomplete or foreign objects."""

from __future__ import annotations

import threading
from collections import Counter
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.selection import Latest, select
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationName, VerificationResult
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown, StoreUnreachable
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot
from fakes.catalog import daily_snapshots, hourly_snapshots, snapshot, utc_time


@pytest.fixture
def env() -> FakeEnvironment:
    return FakeEnvironment(now=utc_time("2026-08-20 12:00"))


def store_all(env: FakeEnvironment, snapshots: list[Snapshot]) -> list[Snapshot]:
    return [env.add_stored_snapshot(s) for s in snapshots]


def pop_request_counts(env: FakeEnvironment) -> Counter[str]:
    """Return the number of store requests by operation, and reset the counts. `moved.json` and `newest.json` are ignored."""
    counts = Counter(
        operation for operation, key in env.store.calls if not key.endswith(("/moved.json", "/newest.json"))
    )
    env.store.calls.clear()
    return counts


def test_lists_snapshots_oldest_first_with_verifications_pins_and_data_presence(
    env: FakeEnvironment,
) -> None:
    """To be safe, an unreadable pin still counts as a pin."""
    assert env.catalog.snapshots == ()
    pinned = env.add_stored_snapshot(snapshot("2026-08-17", pinned=True))
    stored = env.add_stored_snapshot(snapshot("2026-08-16", state="stored"))
    garbled = env.add_stored_snapshot(snapshot("2026-08-18 03:00", plain=b"x" * 10))
    lost = env.add_stored_snapshot(snapshot("2026-08-19 03:00", plain=b"x" * 10))
    truncated = env.add_stored_snapshot(snapshot("2026-08-20 03:00", plain=b"x" * 10))
    env.store.add_object(env.layout.pin(garbled.id), b"garbled")
    env.store.lose(env.layout.data(lost.id))
    env.store.truncate(env.layout.data(truncated.id), size_bytes=3)

    catalog = env.catalog

    assert [(s.id, s.is_verified, s.pin is not None, s.data) for s in catalog.snapshots] == [
        (stored.id, False, False, DataPresence.PRESENT),
        (pinned.id, True, True, DataPresence.PRESENT),
        (garbled.id, True, True, DataPresence.PRESENT),
        (lost.id, False, False, DataPresence.MISSING),
        (truncated.id, False, False, DataPresence.SIZE_DIFFERS),
    ]
    assert catalog.newest_verified.id == garbled.id


@pytest.mark.parametrize(("first", "second"), [("000000000001", "ffffffffffff"), ("ffffffffffff", "000000000001")])
def test_orders_snapshots_from_the_same_second_by_finish_time(env: FakeEnvironment, first: str, second: str) -> None:
    """IDs cannot order them, because an ID consists of a time in seconds and a random token."""
    older = env.add_stored_snapshot(snapshot("2026-08-20 03:00", token=first, minutes=0.003))
    newer = env.add_stored_snapshot(snapshot("2026-08-20 03:00", token=second, minutes=0.012))

    catalog = env.catalog
    newest_only = read_catalog(env.archive, newest=1)

    assert [s.id for s in catalog.snapshots] == [older.id, newer.id]
    assert select(catalog, Latest(verified=True)).snapshot.id == newer.id
    assert [s.id for s in newest_only.snapshots] == [newer.id]
    assert [decision.id for decision in env.apply_retention(RetentionPolicy(keep_last=1)).removed] == [older.id]


@pytest.mark.parametrize(
    "snapshots",
    [
        pytest.param([snapshot("2026-08-20")], id="1 snapshot"),
        pytest.param(hourly_snapshots("2026-08-19 00:00", "2026-08-20 23:00"), id="48 snapshots"),
    ],
)
def test_fails_early_if_every_read_fails(env: FakeEnvironment, snapshots: list[Snapshot]) -> None:
    """A thousand snapshots must not cause a thousand timeouts."""
    store_all(env, snapshots)
    env.store.fail("get", StoreUnreachable("timed out"), times=1000)

    with pytest.raises(StoreUnreachable):
        _ = env.catalog

    assert pop_request_counts(env)["get"] <= 16


def test_one_failed_read_does_not_hide_other_snapshots(env: FakeEnvironment) -> None:
    store_all(env, daily_snapshots("2026-08-18", "2026-08-20"))
    env.store.fail("get", StoreUnreachable("internal error"))

    catalog = env.catalog

    assert len(catalog.snapshots) == 2
    assert [e.code for e in catalog.unreadable] == [StoreUnreachable.code]


@pytest.mark.parametrize("is_slow", [True, False])
def test_reads_records_in_parallel_only_from_a_slow_store(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    """Threads only add overhead for a fast store, so the duration of the first read decides.

    In the slow case, the barrier blocks unless the other two manifests are read concurrently.
    """
    ids = [s.id for s in store_all(env, daily_snapshots("2026-08-18", "2026-08-20"))]
    barrier = threading.Barrier(2, timeout=120)
    readers = set()
    read = env.store.get

    def get(key: str, *, limit_bytes: int) -> bytes:
        readers.add(threading.current_thread())
        if is_slow and key in map(env.layout.manifest, ids[1:]):
            barrier.wait()
        return read(key, limit_bytes=limit_bytes)

    monkeypatch.setattr(env.store, "get", get)
    monkeypatch.setattr("etcd_dr.workflows.archive._SLOW_REQUEST_SECONDS", -1 if is_slow else 3600)

    assert env.stored_snapshot_ids == ids
    assert is_slow or readers == {threading.current_thread()}


ID = "20260820T030000Z-0123456789ab"
# The store does not list keys that contain `..` or control characters, or that are too long.
NEVER_LISTED = ["..", f"{ID}\x1b[31m", "x" * 900]


@pytest.mark.parametrize(
    "name",
    ["not-a-snapshot", ID.replace("0820", "0230"), f"\u0662\u0660{ID[2:]}", ID.upper(), "x" * 200, *NEVER_LISTED],
)
def test_reports_an_invalid_folder_name_in_escaped_form(env: FakeEnvironment, name: str) -> None:
    intact = env.add_stored_snapshot(snapshot("2026-08-20"))
    for part in ("manifest.json", "data"):
        env.store.add_object(f"{env.layout.snapshots}{name}/{part}", b"{}")

    unreadable = env.catalog.unreadable

    assert env.stored_snapshot_ids == [intact.id]
    if name not in NEVER_LISTED:
        [entry] = unreadable
        assert entry.code == ManifestInvalid.code
        assert entry.name.isprintable()
        assert entry.name.isascii()


BAD_MANIFESTS = [
    pytest.param(b"", ManifestInvalid.code, "", id="empty"),
    pytest.param(b"[]", ManifestInvalid.code, "", id="a list"),
    pytest.param(b"{" * 100_000, ManifestInvalid.code, "", id="deeply nested"),
    pytest.param(b'{"version": 2}', ManifestVersionUnknown.code, "", id="newer format version"),
    pytest.param(b'{"version": 1}', ManifestInvalid.code, "", id="no fields"),
    pytest.param(b"\xff\xfe\x00", ManifestInvalid.code, "", id="not UTF-8"),
    pytest.param(b"x" * (2 << 20), "store", "", id="huge"),
    pytest.param(
        canonical_json(snapshot(utc_time("2026-08-19")).manifest),
        ManifestInvalid.code,
        "",
        id="belongs to another snapshot",
    ),
    pytest.param(
        canonical_json(snapshot(utc_time("2026-08-20"), cluster="edge").manifest),
        ManifestInvalid.code,
        "edge",
        id="belongs to another cluster",
    ),
]


@pytest.mark.parametrize(("body", "code", "reason"), BAD_MANIFESTS)
def test_invalid_manifest_does_not_hide_other_snapshots(
    env: FakeEnvironment, body: bytes, code: str, reason: str
) -> None:
    intact = env.add_stored_snapshot(snapshot("2026-08-19"))
    bad = env.add_stored_snapshot(snapshot("2026-08-20"))
    env.store.add_object(env.layout.manifest(bad.id), body)

    assert env.stored_snapshot_ids == [intact.id]
    [entry] = env.catalog.unreadable
    assert entry.name == str(bad.id)
    assert entry.code == code
    assert reason in entry.reason


def test_invalid_verification_does_not_hide_the_snapshot_or_other_verifications(env: FakeEnvironment) -> None:
    intact = env.add_stored_snapshot(snapshot("2026-08-20 03:00"))
    env.store.add_object(f"{env.layout.verifications(intact.id)}stored-20260820T040000Z-ffffffffffff.json", b"garbled")
    env.store.add_object(
        f"{env.layout.verifications(intact.id)}intact-20260820T040000Z-ffffffffffff.json", b'{"version": 9}'
    )
    env.store.add_object(f"{env.layout.verifications(intact.id)}notes.txt", b"hello")

    catalog = env.catalog

    assert catalog.snapshots[0].is_verified
    assert len(catalog.unreadable) == 2


def test_folder_without_manifest_is_uncommitted(env: FakeEnvironment) -> None:
    """Its age distinguishes an active upload from an abandoned upload."""
    uncommitted = snapshot("2026-08-20 03:00")
    env.store.add_object(env.layout.data(uncommitted.id), b"x" * 10, modified_at=utc_time("2026-08-20 03:01"))

    [entry] = env.catalog.uncommitted

    assert entry.name == str(uncommitted.id)
    assert entry.size_bytes == 10
    assert entry.object_count == 1
    assert not entry.is_stale(now=utc_time("2026-08-20 04:00"), grace=timedelta(hours=24))
    assert entry.is_stale(now=utc_time("2026-08-21 04:00"), grace=timedelta(hours=24))


def test_omits_a_snapshot_that_is_deleted_after_the_listing(env: FakeEnvironment) -> None:
    """Another process can apply retention at any time."""
    deleted = env.add_stored_snapshot(snapshot("2026-08-20 03:00"))
    intact = env.add_stored_snapshot(snapshot("2026-08-20 04:00"))
    listing = list(env.store.list(env.layout.snapshots))
    env.store.lose(env.layout.manifest(deleted.id))
    env.store.list = lambda prefix: iter(listing)  # type: ignore[method-assign]  # the stale listing

    catalog = env.catalog

    assert [s.id for s in catalog.snapshots] == [intact.id]
    assert catalog.unreadable == ()


def add_verification(
    env: FakeEnvironment, target: Snapshot, result: VerificationResult, *, at: str, token: str = "0" * 12
) -> None:
    verification = target.newest_verifications[VerificationLevel.STORED].replace(at=utc_time(at), result=result)
    name = VerificationName(verification.level, verification.at, token)
    env.store.add_object(f"{env.layout.verifications(target.id)}{name}", canonical_json(verification))


def test_reads_only_up_to_the_newest_conclusive_verification_of_a_level(env: FakeEnvironment) -> None:
    """Daily verification must not make a snapshot more expensive to list."""
    stored = env.add_stored_snapshot(snapshot("2026-08-01"))
    for day in range(2, 20):
        add_verification(env, stored, VerificationResult.PASSED, at=f"2026-08-{day:02}")

    assert env.catalog.snapshots[0].newest_verifications[VerificationLevel.STORED].at == utc_time("2026-08-19")
    assert pop_request_counts(env)["get"] == 3

    add_verification(env, stored, VerificationResult.INCONCLUSIVE, at="2026-08-20")

    assert env.catalog.snapshots[0].is_verified


@pytest.mark.parametrize("failed_token", ["000000000001", "ffffffffffff"])
def test_later_verification_in_the_same_second_takes_precedence(env: FakeEnvironment, failed_token: str) -> None:
    stored = env.add_stored_snapshot(snapshot("2026-08-20"))
    add_verification(env, stored, VerificationResult.PASSED, at="2026-08-20 04:00:00.2", token="8" * 12)
    add_verification(env, stored, VerificationResult.FAILED, at="2026-08-20 04:00:00.7", token=failed_token)

    assert env.catalog.snapshots[0].is_damaged
    assert env.catalog.newest_verified is None


def test_lists_once_and_reads_only_the_required_uncached_records(env: FakeEnvironment) -> None:
    snapshots = store_all(env, hourly_snapshots("2026-08-10 00:00", "2026-08-19 23:00", state="stored"))
    archive = env.archive

    newest = read_catalog(env.archive, newest=5, with_verifications=False)
    assert [s.taken_at for s in newest.snapshots] == [s.taken_at for s in snapshots[-5:]]
    assert pop_request_counts(env)["get"] == 5

    complete = read_catalog(archive)
    assert len(complete.snapshots) == 240
    # One manifest and one verification per snapshot, plus the attempt to read the index.
    assert pop_request_counts(env) == {"list": 1, "list_folders": 1, "get": 480 + 1}

    assert read_catalog(archive) == complete
    assert pop_request_counts(env) == {"list": 1, "list_folders": 1}


def test_verifications_embedded_in_the_manifest_are_only_a_cache(env: FakeEnvironment) -> None:
    """A copy in an unknown format is read from its object instead. A copy whose object was deleted is ignored."""
    committed = snapshot("2026-08-20 03:00")
    key = env.layout.manifest(committed.id)
    env.store.add_object(env.layout.data(committed.id), b"")
    commit_snapshot(env.archive, committed.manifest, committed.verifications)
    env.store.calls.clear()

    [listed] = env.catalog.snapshots
    assert listed.is_verified
    assert [name for operation, name in env.store.calls if operation == "get" and "/snapshots/" in name] == [key]

    copies = {name: {"version": 1, "level": "notarised"} for name in listed.manifest.verifications_at_commit}
    env.store.add_object(key, canonical_json(listed.manifest.replace(verifications_at_commit=copies)))
    assert env.catalog.snapshots[0].verifications == listed.verifications

    env.store.add_object(key, canonical_json(listed.manifest))
    for verification_key in [object_key for object_key in env.store.keys if "/proofs/" in object_key]:
        env.store.lose(verification_key)
    assert env.catalog.snapshots[0].verifications == ()
