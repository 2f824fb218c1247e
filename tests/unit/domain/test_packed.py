"""Sorting rows that are kept compressed in memory."""

from __future__ import annotations

from operator import itemgetter

import pytest

from etcd_dr.domain.packed import SortedRows


@pytest.mark.parametrize("count", [0, 1, 500, 700, 2001])
def test_sort_is_stable_and_the_result_can_be_read_repeatedly(count: int) -> None:
    """The larger counts span several blocks and runs."""
    rows = [(f"name-{number * 7 % 100}", -number) for number in range(count)]

    packed = SortedRows(iter(rows), key=itemgetter(0), run_rows=700)

    assert list(packed) == list(packed) == sorted(rows, key=itemgetter(0))
