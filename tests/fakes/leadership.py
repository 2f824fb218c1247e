"""A fixed leadership state, for code that reads the state but takes no part in the election."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus, Term


@dataclass
class FakeLeadership:
    """Implements ports.operator.Leadership. All work runs in `term`. If `term` is None, no work is allowed."""

    mode: LeadershipMode = LeadershipMode.SOLE
    unavailable_reason: str = ""
    cluster_statuses: tuple[LeadershipStatus, ...] = ()
    term: Term | None = None
    replica_name: str = ""

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        return self.cluster_statuses

    @contextmanager
    def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
        yield self.term
