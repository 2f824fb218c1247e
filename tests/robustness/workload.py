"""A client that writes to a cluster and records each write in the ledger."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random

from robustness.cluster import Member, encode
from robustness.ledger import HEAD_KEY, Ledger, Write, expected_data
from robustness.transcript import wait_for

_MAX_BACKGROUND_WRITES = 200


class Workload:
    def __init__(self, ledger: Ledger, members: list[Member], random: Random, *, is_foreign: bool = False) -> None:
        self.members = members
        self.head: Write | None = None
        self.revision = 1
        self._ledger = ledger
        self._random = Random(random.random())  # Retries depend on timing, and must not affect other choices.
        self._is_foreign = is_foreign
        self._is_head_known = False

    def write(self, count: int) -> None:
        """Write, and wait until every member has applied the writes."""
        for _ in range(count):
            wait_for(self._try_write, "a write to be acknowledged")
        for member in self.members:
            wait_for(member.read, f"{member.name} to catch up")

    def rewrite_all_keys(self) -> None:
        for key in sorted(set(expected_data(self.head)) - {HEAD_KEY}):
            wait_for(partial(self._try_write, key), "a write to be acknowledged")

    def compact(self) -> None:
        # The compaction is optional, and repeating it after a timeout would fail.
        self.members[0].call("kv/compaction", {"revision": self.revision - 2, "physical": True})

    def wait_until_flushed(self) -> None:
        """Wait until the last write is in the database file of every member, and not only in its WAL."""

        def is_flushed(member: Member) -> bool:
            contents = member.read_disk()
            return contents is not None and contents.revision >= self.revision

        wait_for(lambda: all(map(is_flushed, self.members)), "the members to flush their databases")

    @contextlib.contextmanager
    def in_background(self) -> Iterator[None]:
        should_stop = threading.Event()
        start_revision = self.revision

        def keep_writing() -> None:
            for _ in range(_MAX_BACKGROUND_WRITES):
                if should_stop.wait(0.002):
                    return
                self._try_write()

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(keep_writing)
            try:
                wait_for(lambda: self.revision >= start_revision + 3 or writer.done(), "the background writes")
                yield
            finally:
                should_stop.set()
                writer.result()

    def _try_write(self, key: bytes | None = None) -> bool:
        member = self._random.choice(self.members)
        if not self._is_head_known:
            current = member.read()
            if current is None:
                return False
            self.head = self._ledger.head_of(current.data)
        write = self._ledger.create_write(self.head, self._random, is_foreign=self._is_foreign, key=key)
        condition = {"target": "VERSION", "version": 0}
        if self.head is not None:
            condition = {"target": "VALUE", "value": encode(self.head.head_value)}
        change = {"request_delete_range": {"key": encode(write.key)}}
        if write.value is not None:
            change = {"request_put": {"key": encode(write.key), "value": encode(write.value)}}
        move_head = {"request_put": {"key": encode(HEAD_KEY), "value": encode(write.head_value)}}
        request = {"compare": [{"key": encode(HEAD_KEY), **condition}], "success": [change, move_head]}
        response = member.call("kv/txn", request)
        self._is_head_known = bool(response and response.get("succeeded"))
        if response and self._is_head_known:
            write.acknowledged_at = time.monotonic()
            self.head = write
            write.revision = int(response["header"]["revision"])
            self.revision = write.revision
        return self._is_head_known
