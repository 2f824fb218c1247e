"""Cancellation of the temporary member that a drill starts."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.local_cluster.single_member import TemporaryMemberHost
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.errors import Cancelled
from etcd_dr.ports.programs import EtcdProgram


class HangingEtcdPrograms:
    """Provides an etcd that starts but never becomes ready."""

    search_locations: Sequence[str] = ()

    def __init__(self, directory: Path) -> None:
        self._program = directory / "etcd"
        self._program.write_text("#!/bin/sh\nexec sleep 60\n")
        self._program.chmod(0o755)

    def find(self, _name: str) -> tuple[EtcdProgram, ...]:
        return (EtcdProgram("etcd", self._program, EtcdVersion(3, 5, 30)),)


class AlreadyCancelled:
    """A cancellation that runs each callback synchronously when it is registered."""

    is_cancelled = True
    reason = "SIGTERM"

    @contextmanager
    def on_cancel(self, callback: Callable[[], object]) -> Iterator[None]:
        callback()
        yield


class UnusedConnection:
    def close(self) -> None:
        pass


def test_cancellation_before_the_process_starts_stops_the_member(tmp_path: Path) -> None:
    """The callback runs only once, before the process exists.

    If it were lost, the drill would wait until its deadline.
    """
    (tmp_path / "data" / "member" / "snap").mkdir(parents=True)
    (tmp_path / "data" / "member" / "snap" / "db").touch()
    programs: Any = HangingEtcdPrograms(tmp_path)
    connection: Any = UnusedConnection()
    members = TemporaryMemberHost(
        programs, connect=lambda _endpoint, _tls: (connection, connection), clock=SystemClock()
    )

    with (
        pytest.raises(Cancelled),
        members.run(tmp_path / "data", name="drill", server=None, cancellation=AlreadyCancelled(), deadline=20),
    ):
        pytest.fail("the member must not become ready")
