"""The parts of a snapshot attempt: the store check, the member guard and the block relay between threads."""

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
from fakes.toolset import FakeToolset


def test_store_check_needs_write_access_only_to_the_cluster_prefix() -> None:
    """Credentials can be read-only, for example on a recovery workstation. The check deletes its test object."""
    store = FakeObjectStore()
    store.faults.has_no_probe = True
    ports = FakeToolset(store=store, layout=ClusterLayout("", "prod"), encoder=FakeEncoder())

    check_can_store(ports)

    assert [operation for operation, _ in store.calls].count("put") == 1
    assert store.keys == []
    store.fail("put", StoreDenied("access denied"))
    with pytest.raises(StoreDenied):
        check_can_store(ports)


def test_member_guard_is_exclusive_and_is_released_after_an_error() -> None:
    """The error identifies the running operation. The same member ID in another cluster is a different member."""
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


@pytest.mark.parametrize("reads_concurrently", [True, False])
def test_relay_delivers_all_data_in_order_without_blocking_the_writer(
    relay: BlockRelay, reads_concurrently: bool
) -> None:
    blocks = [bytes([number]) * (BLOCK_BYTES // 3 + number) for number in range(40)]
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(list, relay) if reads_concurrently else None
        for block in blocks:
            relay.append(block)
        relay.finish()
        received = reading.result() if reading else list(relay)

    assert b"".join(received) == b"".join(blocks)
    assert max(map(len, received)) <= BLOCK_BYTES


def test_abandoning_a_finished_relay_cancels_the_reader(relay: BlockRelay) -> None:
    """If the database turns out to be damaged, the attempt must not wait for the rest of the upload."""
    relay.append(b"x")
    relay.finish()
    relay.abandon()

    with pytest.raises(Cancelled):
        list(relay)


def test_abandoning_the_relay_wakes_a_blocked_reader(relay: BlockRelay) -> None:
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(list, relay)
        relay.abandon()

        assert isinstance(reading.exception(), Cancelled)
