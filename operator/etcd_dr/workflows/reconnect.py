"""Repeats a transfer whose connection has dropped."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, StreamBroken

CONNECTION_ERRORS = (MemberUnreachable, MemberTimeout, StreamBroken)
_MAX_ATTEMPTS = 4

ResultT = TypeVar("ResultT")


def repeat_if_dropped(
    transfer: Callable[[], ResultT],
    *,
    before_retry: Callable[[EtcdError], object] = lambda _: None,
    repeats_stalled: bool = False,
) -> ResultT:
    """Return the result of `transfer`, which must start from the beginning each time that it is called.

    Set `repeats_stalled` only if the caller has no alternative, because each stalled attempt takes the full timeout.
    """
    for _ in range(_MAX_ATTEMPTS - 1):
        try:
            return transfer()
        except CONNECTION_ERRORS as error:
            if isinstance(error, MemberTimeout) and not repeats_stalled:
                raise
            before_retry(error)
    return transfer()
