"""The schemas of stored records are built on first use, which can happen in several threads at once."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcd_dr.domain.records import StoredRecord, canonical_json, parse_record

THREADS = 8
BODY = b'{"parts":[{"name":"a"}],"version":1}'


@pytest.fixture
def frequent_thread_switches() -> Iterator[None]:
    previous = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(previous)


def copy_concurrently_with_new_types() -> set[bytes]:
    class Part(StoredRecord):
        name: str

    class Whole(StoredRecord):
        version: int
        parts: tuple[Part, ...]

    start = threading.Barrier(THREADS)

    def copy(number: int) -> bytes:
        start.wait()
        if number % 2:
            return canonical_json(Whole(version=1, parts=(Part(name="a"),)))
        return canonical_json(parse_record(Whole, BODY, subject="record"))

    with ThreadPoolExecutor(THREADS) as pool:
        return set(pool.map(copy, range(THREADS)))


@pytest.mark.usefixtures("frequent_thread_switches")
def test_concurrent_first_use_loses_no_field() -> None:
    for _ in range(50):
        assert copy_concurrently_with_new_types() == {BODY}
