"""An unreachable store must not delay the operator's work in the other stores."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Lock

import pytest

from etcd_dr.errors import StoreUnreachable
from scenarios.operator_with_copies import OperatorWithCopies


@pytest.fixture
def operator(tmp_path: Path) -> OperatorWithCopies:
    """Return an operator that has detected an outage of the main store."""
    operator = OperatorWithCopies(tmp_path)
    operator.back_up()
    operator.stores["main"].faults.is_unreachable = True
    operator.read_stores()
    operator.stores["main"].calls.clear()
    return operator


def test_jobs_do_not_wait_for_a_main_store_that_is_known_to_be_unreachable(operator: OperatorWithCopies) -> None:
    snapshot_id = operator.run_next_slot()
    operator.scope.read_combined_catalog()
    operator.controller.refresh()
    operator.controller.sweep()

    assert snapshot_id in operator.snapshot_ids("offsite")
    assert operator.stores["main"].calls == []


def test_unreachable_main_store_is_tried_if_the_copies_fail(operator: OperatorWithCopies) -> None:
    for name, store in operator.stores.items():
        store.faults.is_unreachable = name != "main"

    snapshot_id = operator.run_next_slot()

    assert snapshot_id in operator.snapshot_ids("main")


def test_waiting_reader_does_not_repeat_a_read_that_failed_to_reach_the_store(operator: OperatorWithCopies) -> None:
    main = operator.scope.main

    @contextmanager
    def wait_for_another_reader() -> Iterator[None]:
        main._read_lock = Lock()
        operator.scope.try_read_catalog(main)
        operator.stores["main"].calls.clear()
        yield

    main._read_lock = wait_for_another_reader()

    with pytest.raises(StoreUnreachable):
        main.read_catalog()

    assert operator.stores["main"].calls == []
