"""Part sizes and the threads that send them, without a store."""

from __future__ import annotations

import threading

import pytest

from etcd_dr.adapters.stores.s3.upload import MAX_PART_BYTES, MAX_PARTS, PartSender, part_size_bytes
from etcd_dr.errors import StoreUnreachable

MIB = 1024 * 1024
TIB = 1024 * 1024 * MIB


def test_ten_thousand_parts_hold_the_largest_object() -> None:
    """5 TiB fit with the default size; no part is larger or smaller than S3 allows."""
    sizes = [part_size_bytes(number, first_bytes=16 * MIB) for number in range(1, MAX_PARTS + 1)]

    assert sum(sizes) >= 5 * TIB
    assert sizes == sorted(sizes)
    assert set(sizes[:5000]) == {16 * MIB}, "for any etcd memory does not grow"
    assert (sizes[5000], sizes[5500]) == (32 * MIB, 64 * MIB)
    assert max(sizes) <= MAX_PART_BYTES


def sent(number: int, body: bytearray) -> dict[str, object]:
    return {"PartNumber": number, "ETag": f"{len(body)}"}


def test_parts_come_back_in_order_whatever_finished_first() -> None:
    first_may_end = threading.Event()

    def send(number: int, body: bytearray) -> dict[str, object]:
        if number == 1:
            first_may_end.wait()
        if number == 3:
            first_may_end.set()
        return sent(number, body)

    sender = PartSender(send, threads=3, budget_bytes=30)
    for number in (1, 2, 3):
        sender.submit(number, bytearray(10))

    assert [part["PartNumber"] for part in sender.finish()] == [1, 2, 3]


def test_bytes_in_flight_stay_within_the_budget() -> None:
    """A part waits until there is room; one that is larger than the budget travels alone."""
    sender = PartSender(sent, threads=4, budget_bytes=30)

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
    """What has not begun never does, and a part that hangs delays a shutdown by the grace only."""
    release, started = threading.Event(), []

    def send(number: int, body: bytearray) -> dict[str, object]:
        started.append(number)
        release.wait()
        return sent(number, body)

    sender = PartSender(send, threads=1, budget_bytes=100)
    for number in (1, 2, 3):
        sender.submit(number, bytearray(10))

    sender.stop(grace_seconds=0.01)
    release.set()

    assert started in ([1], [])
