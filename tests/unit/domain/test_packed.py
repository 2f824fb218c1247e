"""Rows that wait compressed."""

from __future__ import annotations

from operator import itemgetter

import pytest

from etcd_dr.domain.packed import SortedRows


@pytest.mark.parametrize("count", [0, 1, 500, 700, 2001])
def test_rows_come_back_as_sorted_orders_them(count: int) -> None:
    """Over blocks and runs, each time that they are read; equal ones stay in their order."""
    rows = [(f"name-{number * 7 % 100}", -number) for number in range(count)]

    packed = SortedRows(iter(rows), key=itemgetter(0), run_rows=700)

    assert list(packed) == list(packed) == sorted(rows, key=itemgetter(0))
