"""Tests for part sizes and upload threads. These tests need no store."""

from __future__ import annotations

import threading

import pytest

from etcd_dr.adapters.stores.s3.upload import MAX_PART_BYTES, MAX_PARTS, PartSender, part_size_bytes
from etcd_dr.errors import StoreUnreachable

MIB = 1024 * 1024
TIB = 1024 * 1024 * MIB


def test_part_sizes_fit_the_largest_s3_object_within_the_part_limits() -> None:
    sizes = [part_size_bytes(number, first_bytes=16 * MIB) for number in range(1, MAX_PARTS + 1)]

    assert sum(sizes) >= 5 * TIB
    assert sizes == sorted(sizes)
    assert set(sizes[:5000]) == {16 * MIB}, "memory use must be constant for any realistic etcd database"
    assert sizes[5000] == 32 * MIB
    assert sizes[5500] == 64 * MIB
    assert max(sizes) <= MAX_PART_BYTES


def completed_part(number: int, body: bytearray) -> dict[str, object]:
    return {"PartNumber": number, "ETag": f"{len(body)}"}


def test_returns_parts_in_order_even_if_they_finish_out_of_order() -> None:
    third_part_started = threading.Event()

    def send(number: int, body: bytearray) -> dict[str, object]:
        if number == 1:
            third_part_started.wait()
        if number == 3:
            third_part_started.set()
        return completed_part(number, body)

    sender = PartSender(send, threads=3, budget_bytes=30)
    for number in (1, 2, 3):
        sender.submit(number, bytearray(10))

    assert [part["PartNumber"] for part in sender.finish()] == [1, 2, 3]


def test_bytes_in_flight_stay_within_the_budget() -> None:
    """A part waits until it fits in the budget. A part that exceeds the budget is sent alone."""
    sender = PartSender(completed_part, threads=4, budget_bytes=30)

    for number, size in enumerate([10, 10, 10, 10, 40, 10, 20, 20], start=1):
        sender.submit(number, bytearray(size))
        assert sum(map(len, sender._in_flight.values())) <= max(size, 30)

    assert len(sender.finish()) == 8


def test_failed_part_is_raised_by_a_later_call() -> None:
    failure = StoreUnreachable("gone")

    def send(number: int, body: bytearray) -> dict[str, object]:
        raise failure

    sender = PartSender(send, threads=1, budget_bytes=10)
    sender.submit(1, bytearray(10))

    with pytest.raises(StoreUnreachable) as raised:
        sender.submit(2, bytearray(10))
    sender.stop(grace_seconds=1)

    assert raised.value is failure


def test_stopping_does_not_wait_for_a_stuck_part() -> None:
    """Queued parts are canceled, and a stuck part delays shutdown only for the grace period."""
    release = threading.Event()
    started = []

    def send(number: int, body: bytearray) -> dict[str, object]:
        started.append(number)
        release.wait()
        return completed_part(number, body)

    sender = PartSender(send, threads=1, budget_bytes=100)
    for number in (1, 2, 3):
        sender.submit(number, bytearray(10))

    sender.stop(grace_seconds=0.01)
    release.set()

    assert started in ([1], [])
