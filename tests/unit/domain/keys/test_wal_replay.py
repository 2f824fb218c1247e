"""Compares the replay of a WAL with a model store that executed the same requests."""

from __future__ import annotations

import random

import pytest

from etcd_dr.domain.keys.wal_replay import KeyStates, WalReplayResult, replay_wal
from etcd_dr.domain.wal_requests import parse_wal_request
from etcd_dr.domain.write_ahead_log import parse_wal_file
from fakes.member_log import MemberLogFile, Request, alarm, condition, delete, put, revoke, txn
from rows import bend

A, B, C = b"/registry/pods/shop/a", b"/registry/pods/shop/b", b"/registry/events/shop/c"
Said = tuple[int, bytes, int | None]
"""A revision, a key and the hash of the value. A deletion has no hash."""


class Store:
    """What etcd makes of requests. `begins` has the revision before each of them."""

    def __init__(self) -> None:
        self.revision, self.is_full = 1, False
        self.alive: dict[bytes, tuple[int, bytes, int]] = {}
        self.log, self.begins, self.done, self.ended = list[Request](), list[int](), list[Said](), set[int]()

    def ask(self, key: bytes, value: bytes | None, *, seen: int | None = None, lease: int = 0) -> None:
        """Write a key, or with None delete it, only where it still has the revision at which it was `seen`."""
        request = delete(key) if value is None else put(key, value, lease=lease)
        self._add(request if seen is None else txn([condition(key, seen)], [request]))
        is_possible = key in self.alive if value is None else not self.is_full and lease not in self.ended
        if seen in (None, self.revision_of(key)) and is_possible:
            self._write({key: value}, lease=lease)

    def revision_of(self, key: bytes) -> int:
        return self.alive.get(key, (0,))[0]

    def expire(self, lease: int) -> None:
        self._add(revoke(lease))
        self.ended.add(lease)
        self._write({key: None for key, (_, _, held) in sorted(self.alive.items()) if held == lease})

    def fill(self, *, is_full: bool) -> None:
        self._add(alarm(is_raised=is_full))
        self.is_full = is_full

    def _add(self, request: Request) -> None:
        self.log.append(request)
        self.begins.append(self.revision)

    def _write(self, changes: dict[bytes, bytes | None], *, lease: int = 0) -> None:
        self.revision += bool(changes)
        for key, value in changes.items():
            self.done.append((self.revision, key, None if value is None else hash(value)))
            self.alive.pop(key, None)
            self.alive |= {} if value is None else {key: (self.revision, value, lease)}

    def truth(self, since: int = 0) -> list[Said]:
        return [each for each in self.done if each[0] > self.begins[since]]

    def follow(self, since: int = 0, *, has_database: bool = True) -> WalReplayResult:
        """Replay the WAL from the given request, using a database that was just compacted."""
        file = MemberLogFile()
        file.add(*self.log[since:])
        raw = file.sealed()
        steps = [parse_wal_request(raw, begin, end, base=0) for _, begin, end in parse_wal_file(raw).entries]
        kept = {(key, hash(value)): revision for key, (revision, value, _) in self.alive.items()}
        known = (
            {"end_revision": self.revision, **({"load_revisions": lambda: kept} if since else {})}
            if has_database
            else {}
        )
        known |= {} if since else {"start_revision": 1}
        return replay_wal([each for each in steps if each is not None], KeyStates({}, is_complete=not since), **known)


def said(followed: WalReplayResult) -> list[Said]:
    return [(c.revision, c.key, c.state and c.state.put.digest) for c in followed.changes if c.is_certain]


def test_whole_log_gives_every_revision() -> None:
    """Also those that only a lease took, and none for what changed nothing."""
    store = Store()
    store.ask(A, b"1", seen=0)
    store.ask(A, b"late", seen=0)
    store.ask(C, b"1", lease=7)
    store.ask(B, None)
    store.expire(7)
    store.ask(A, None, seen=2)

    followed = store.follow()

    assert said(followed) == store.truth() == [(2, A, hash(b"1")), (3, C, hash(b"1")), (4, C, None), (5, A, None)]
    assert (followed.start_revision, followed.end_revision, followed.undecided) == (1, 5, 0)


def asked(*requests: tuple[bytes, bytes | None, int | None]) -> Store:
    """Return a store that created key A at revision 2 and then received conditional writes."""
    store = Store()
    for key, value, seen in ((A, b"there", 0), *requests):
        store.ask(key, value, seen=seen)
    return store


def test_write_that_came_too_late_is_none() -> None:
    """Of two that saw the same revision the first one won, although nothing before the log is known."""
    store = asked((B, b"1", None), (A, b"won", 2), (A, b"lost", 2), (A, None, 4))

    assert said(store.follow(1)) == [(3, B, hash(b"1")), (4, A, hash(b"won")), (5, A, None)]


def test_first_write_may_have_been_refused() -> None:
    """A write is omitted if the revision observed after it could also predate the WAL."""
    changes = asked((A, b"1", 2), (A, b"made anew", 0), (A, None, 3)).follow(2).changes

    assert [(each.key, each.state, each.is_certain) for each in changes] == [(A, None, False), (A, None, True)]


def test_creation_of_what_the_database_has_from_before_the_log_is_none() -> None:
    assert said(asked((A, b"made anew", 0), (B, b"1", 0)).follow(1)) == [(3, B, hash(b"1"))]


def test_nothing_is_written_while_space_is_out() -> None:
    """A repeated write takes effect only after the alarm is cleared."""
    store = bend(asked(), "fill is_full=True")
    for _ in range(3):
        store.ask(A, b"2", seen=2)
    store.fill(is_full=False)
    store.ask(B, b"1")
    store.ask(A, b"2", seen=2)
    store.ask(A, b"3", seen=4)

    assert [said(store.follow(since)) for since in range(3)] == [store.truth(since) for since in range(3)]


@pytest.mark.parametrize("has_database", [True, False])
def test_no_write_is_made_up(has_database: bool) -> None:
    """From any starting point, each reported write has the correct revision, and few writes are omitted."""
    shown, written = 0, 0
    for number in range(60):
        chance = random.Random(number)
        store = busy_store(chance, requests=chance.choice((10, 40, 200)))
        since = chance.randrange(len(store.log))

        followed = store.follow(since, has_database=has_database)

        truth = store.truth(since)
        if followed.is_exact:
            assert not set(said(followed)) - set(truth), f"store {number}"
        else:
            assert not {each[1:] for each in said(followed)} - {each[1:] for each in truth}, f"store {number}"
        shown, written = shown + len(said(followed)), written + len(truth)
    assert shown > written * 0.9


def busy_store(chance: random.Random, *, requests: int) -> Store:
    """Return a store in which several API servers write at once, some of them too late."""
    store = Store()
    keys = [b"/registry/pods/shop/%d" % number for number in range(6)]
    seen: dict[bytes, int] = {}
    for number in range(requests):
        key, value = chance.choice(keys), b"%d" % number
        kind = chance.random()
        if kind < 0.04:
            store.ask(b"/registry/events/shop/%d" % number, value, lease=2 + number // 20)
        elif kind < 0.06:
            store.expire(chance.randint(1, 1 + number // 20))
        elif kind < 0.09:
            store.ask(key, value, seen=0)
        elif kind < 0.12:  # an API server that has not heard of the last write
            store.ask(key, value, seen=seen.get(key, 0))
        else:
            seen[key] = store.revision_of(key)
            store.ask(key, None if seen[key] and kind > 0.9 else value, seen=seen[key])
    return store
