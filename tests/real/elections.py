"""Retries requests that a leader election interrupts, as etcd's own clients do."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from etcd_dr.errors import MemberTimeout, MemberUnreachable

Response = TypeVar("Response")

_TIMEOUT_SECONDS = 60.0
_RETRY_INTERVAL_SECONDS = 0.05


def retry_during_election(send: Callable[[], Response]) -> Response:
    """Send a request, and retry it for as long as an election can take on a busy machine.

    The request must be idempotent, because an interrupted write may have been applied.
    """
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while True:
        try:
            return send()
        except (MemberTimeout, MemberUnreachable):
            if time.monotonic() >= deadline:
                raise
            time.sleep(_RETRY_INTERVAL_SECONDS)
