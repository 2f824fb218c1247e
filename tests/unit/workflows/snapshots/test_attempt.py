"""What an attempt at a snapshot is made of: the look at the store, the guard of a member, the relay between threads."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.errors import Busy, Cancelled, StoreDenied
from etcd_dr.workflows.snapshots.attempt import BlockRelay, MemberGuard
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.transfer import BLOCK_BYTES
from fakes.codec import FakeEncoder
from fakes.local_files import FakeScratch
from fakes.object_store import FakeObjectStore
from fakes.toolset import GivenToolset


def test_store_must_take_a_write_and_the_clusters_own_folder_is_enough() -> None:
    """Credentials may only read, as on a machine for recoveries. What was tried is gone again."""
    store = FakeObjectStore()
    store.faults.has_no_probe = True
    ports = GivenToolset(store=store, layout=ClusterLayout("", "prod"), encoder=FakeEncoder())

    check_can_store(ports)

    assert ([operation for operation, _ in store.calls].count("put"), store.keys) == (1, [])
    store.fail("put", StoreDenied("no right to write"))
    with pytest.raises(StoreDenied):
        check_can_store(ports)


def test_member_is_held_by_one_at_a_time_and_free_again_after_a_failure() -> None:
    """The second one is told what the first one does. The same id in another cluster is another member."""
    guard = MemberGuard()

    with (
        pytest.raises(Busy, match="a defragmentation"),
        guard.hold(1, 2, operation="a defragmentation", subject="https://m2:2379"),
        guard.hold(1, 2, operation="a snapshot", subject="https://m2:2379"),
    ):
        pass

    with guard.hold(1, 2, operation="a snapshot", subject=""), guard.hold(9, 2, operation="a snapshot", subject=""):
        pass


@pytest.fixture
def relay(tmp_path: Path) -> Iterator[BlockRelay]:
    with FakeScratch(tmp_path).create(expected_bytes=0) as scratch:
        yield BlockRelay(scratch)


@pytest.mark.parametrize("is_read_meanwhile", [True, False])
def test_reader_gets_everything_in_order_and_is_never_waited_for(relay: BlockRelay, is_read_meanwhile: bool) -> None:
    blocks = [bytes([number]) * (BLOCK_BYTES // 3 + number) for number in range(40)]
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(list, relay) if is_read_meanwhile else None
        for block in blocks:
            relay.append(block)
        relay.finish()
        got = reading.result() if reading else list(relay)

    assert b"".join(got) == b"".join(blocks)
    assert max(map(len, got)) <= BLOCK_BYTES


def test_abandoned_reader_stops_even_after_the_end(relay: BlockRelay) -> None:
    """When the database turns out damaged, the rest of the upload is not awaited."""
    relay.append(b"x")
    relay.finish()
    relay.abandon()

    with pytest.raises(Cancelled):
        list(relay)


def test_abandoning_wakes_a_reader_that_waits(relay: BlockRelay) -> None:
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(list, relay)
        relay.abandon()

        assert isinstance(reading.exception(), Cancelled)
