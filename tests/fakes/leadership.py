"""Leadership as a test says, for code that only asks who leads."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus, Term


@dataclass
class FakeLeadership:
    """Implements ports.operator.Leadership. All work is done in `term`; None: none is let through."""

    mode: LeadershipMode = LeadershipMode.SOLE
    unavailable_reason: str = ""
    held: tuple[LeadershipStatus, ...] = ()
    term: Term | None = None
    replica_name: str = ""

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        return self.held

    @contextmanager
    def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
        yield self.term
