"""Makes the speed of an upload to a node independent of the machine's speed."""

from __future__ import annotations

from functools import partial
from itertools import count

import pytest

from etcd_dr.adapters.fetcher import BLOCK_BYTES
from etcd_dr.adapters.nodes import staging
from etcd_dr.adapters.nodes.compression import LinkMeter


def simulate_link(monkeypatch: pytest.MonkeyPatch, *, megabits: int) -> None:
    """Advance the upload's clock by the time that each block would take. Nothing waits."""
    times = count(step=BLOCK_BYTES * 8 / (megabits * 1e6))
    monkeypatch.setattr(staging, "LinkMeter", partial(LinkMeter, monotonic=partial(next, times)))
