"""Compares the replay of a WAL with a model store that executed the same requests."""

from __future__ import annotations

import random

import pytest

from etcd_dr.domain.keys.wal_history import KeyStates, WalReplayResult, replay_wal
from etcd_dr.domain.wal_requests import parse_wal_request
from etcd_dr.domain.write_ahead_log import parse_wal_file
from fakes.member_log import MemberLogFile, Request, alarm, condition, delete, put, revoke, txn

A, B, C = b"/registry/pods/shop/a", b"/registry/pods/shop/b", b"/registry/events/shop/c"
Change = tuple[int, bytes, int | None]
"""A revision, a key and the hash of the value. A deletion has no hash."""


class ModelStore:
    """Executes requests as etcd does, and records both the requests and the changes that they cause."""

    def __init__(self) -> None:
        self.revision = 1
        self.requests: list[Request] = []
        self._is_out_of_space = False
        self._live_keys: dict[bytes, tuple[int, bytes, int]] = {}  # The revision, value and lease of each key.
        self._revision_before_request: list[int] = []
        self._changes: list[Change] = []
        self._expired_leases: set[int] = set()

    def write(self, key: bytes, value: bytes | None, *, if_revision: int | None = None, lease: int = 0) -> None:
        """Write a key, or delete it if `value` is None. `if_revision=0` requires that the key does not exist."""
        request = delete(key) if value is None else put(key, value, lease=lease)
        self._log(request if if_revision is None else txn([condition(key, if_revision)], [request]))
        if value is None:
            is_possible = key in self._live_keys
        else:
            is_possible = not self._is_out_of_space and lease not in self._expired_leases
        if if_revision in (None, self.revision_of(key)) and is_possible:
            self._apply({key: value}, lease=lease)

    def revision_of(self, key: bytes) -> int:
        return self._live_keys.get(key, (0,))[0]

    def expire(self, lease: int) -> None:
        self._log(revoke(lease))
        self._expired_leases.add(lease)
        self._apply({key: None for key, (_, _, key_lease) in sorted(self._live_keys.items()) if key_lease == lease})

    def set_nospace_alarm(self, *, is_raised: bool) -> None:
        self._log(alarm(is_raised=is_raised))
        self._is_out_of_space = is_raised

    def changes(self, first_request: int = 0) -> list[Change]:
        return [change for change in self._changes if change[0] > self._revision_before_request[first_request]]

    def replay(self, first_request: int = 0, *, has_database: bool = True) -> WalReplayResult:
        """Replay the WAL from the given request, using a database that was just compacted."""
        file = MemberLogFile()
        file.add(*self.requests[first_request:])
        raw = file.committed_bytes()
        requests = [parse_wal_request(raw, start, end, base=0) for _, start, end in parse_wal_file(raw).entries]
        writes = [request for request in requests if request is not None]
        revisions = {(key, hash(value)): revision for key, (revision, value, _) in self._live_keys.items()}
        is_complete = first_request == 0
        options: dict[str, object] = {}
        if is_complete:
            options["start_revision"] = 1
        if has_database:
            options["end_revision"] = self.revision
        if has_database and not is_complete:
            options["load_revisions"] = lambda: revisions
        return replay_wal(writes, KeyStates({}, is_complete=is_complete), **options)

    def _log(self, request: Request) -> None:
        self.requests.append(request)
        self._revision_before_request.append(self.revision)

    def _apply(self, values: dict[bytes, bytes | None], *, lease: int = 0) -> None:
        if values:
            self.revision += 1
        for key, value in values.items():
            self._changes.append((self.revision, key, None if value is None else hash(value)))
            self._live_keys.pop(key, None)
            if value is not None:
                self._live_keys[key] = (self.revision, value, lease)


@pytest.fixture
def store() -> ModelStore:
    """A store whose first request created key A at revision 2."""
    store = ModelStore()
    store.write(A, b"initial", if_revision=0)
    return store


def certain_changes(result: WalReplayResult) -> list[Change]:
    return [
        (change.revision, change.key, change.state and change.state.put.digest)
        for change in result.changes
        if change.is_certain
    ]


def test_complete_wal_yields_every_revision() -> None:
    """An expired lease uses a revision, but a request that changes nothing does not."""
    store = ModelStore()
    store.write(A, b"1", if_revision=0)
    store.write(A, b"late", if_revision=0)
    store.write(C, b"1", lease=7)
    store.write(B, None)
    store.expire(7)
    store.write(A, None, if_revision=2)

    result = store.replay()

    assert store.changes() == [(2, A, hash(b"1")), (3, C, hash(b"1")), (4, C, None), (5, A, None)]
    assert certain_changes(result) == store.changes()
    assert (result.start_revision, result.end_revision) == (1, 5)
    assert result.undecided == 0


def test_only_the_first_of_two_conflicting_writes_applies(store: ModelStore) -> None:
    """This is certain even if the state before the WAL is unknown."""
    store.write(B, b"1")
    store.write(A, b"won", if_revision=2)
    store.write(A, b"lost", if_revision=2)
    store.write(A, None, if_revision=4)

    result = store.replay(first_request=1)

    assert certain_changes(result) == [(3, B, hash(b"1")), (4, A, hash(b"won")), (5, A, None)]


def test_first_write_is_uncertain_if_it_may_have_been_rejected(store: ModelStore) -> None:
    """A write is omitted if the revision observed after it could also predate the WAL."""
    store.write(A, b"1", if_revision=2)
    store.write(A, b"recreated", if_revision=0)
    store.write(A, None, if_revision=3)

    changes = store.replay(first_request=2).changes

    assert [(change.key, change.state, change.is_certain) for change in changes] == [(A, None, False), (A, None, True)]


def test_ignores_the_creation_of_a_key_that_predates_the_wal(store: ModelStore) -> None:
    store.write(A, b"recreated", if_revision=0)
    store.write(B, b"1", if_revision=0)

    assert certain_changes(store.replay(first_request=1)) == [(3, B, hash(b"1"))]


def test_retried_write_applies_only_after_the_nospace_alarm_is_cleared(store: ModelStore) -> None:
    store.set_nospace_alarm(is_raised=True)
    for _ in range(3):
        store.write(A, b"2", if_revision=2)
    store.set_nospace_alarm(is_raised=False)
    store.write(B, b"1")
    store.write(A, b"2", if_revision=2)
    store.write(A, b"3", if_revision=4)

    for first_request in range(3):
        assert certain_changes(store.replay(first_request)) == store.changes(first_request)


@pytest.mark.parametrize("has_database", [True, False])
def test_never_reports_a_write_that_did_not_happen(has_database: bool) -> None:
    """From any starting point, each reported write has the correct revision, and few writes are omitted."""
    reported_count = 0
    actual_count = 0
    for seed in range(60):
        rng = random.Random(seed)
        store = busy_store(rng, requests=rng.choice((10, 40, 200)))
        first_request = rng.randrange(len(store.requests))

        result = store.replay(first_request, has_database=has_database)

        reported = certain_changes(result)
        actual = store.changes(first_request)
        if result.is_exact:
            assert set(reported) <= set(actual), f"seed {seed}"
        else:
            assert {change[1:] for change in reported} <= {change[1:] for change in actual}, f"seed {seed}"
        reported_count += len(reported)
        actual_count += len(actual)
    assert reported_count > actual_count * 0.9


def busy_store(rng: random.Random, *, requests: int) -> ModelStore:
    """Return a store to which several API servers wrote concurrently, with occasional conflicts."""
    store = ModelStore()
    keys = [b"/registry/pods/shop/%d" % number for number in range(6)]
    cached_revisions: dict[bytes, int] = {}
    for number in range(requests):
        key = rng.choice(keys)
        value = b"%d" % number
        roll = rng.random()
        if roll < 0.04:
            store.write(b"/registry/events/shop/%d" % number, value, lease=2 + number // 20)
        elif roll < 0.06:
            store.expire(rng.randint(1, 1 + number // 20))
        elif roll < 0.09:
            store.write(key, value, if_revision=0)
        elif roll < 0.12:  # An API server with a stale cache.
            store.write(key, value, if_revision=cached_revisions.get(key, 0))
        else:
            revision = cached_revisions[key] = store.revision_of(key)
            store.write(key, None if revision and roll > 0.9 else value, if_revision=revision)
    return store
