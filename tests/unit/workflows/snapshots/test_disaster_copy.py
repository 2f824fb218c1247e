"""Copies of database files: which is kept, what is read again, and what is said of the others."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.domain.nodes.talos import DATABASE_FILE, FileEntry
from etcd_dr.errors import AccessDenied, Cancelled, LocalStorageFull, MemberUnreachable, NoUsableMember
from etcd_dr.workflows.snapshots.disaster_copy import open_best_copy
from fakes.etcd_database import EtcdDatabase
from fakes.local_files import FakeScratch
from fakes.talos import FakeFleet
from fakes.toolset import GivenToolset

FIRST, SECOND, THIRD = (f"10.0.0.{number}:50000" for number in (1, 2, 3))


def database(keys: int) -> bytes:
    made = EtcdDatabase()
    for number in range(keys):
        made.put(b"/registry/pods/%d" % number, b"value")
    return made.to_bytes()


class FleetWorld(FakeEnvironment):
    """Three nodes, of which the second has come furthest."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.fleet = FakeFleet(3)
        for keys, address in zip((2, 5, 3), self.fleet.nodes(), strict=True):
            self.fleet[address].files[DATABASE_FILE] = [database(keys)]

    def copy(self, scratch: Any = None) -> tuple[bytes, dict[str, str]]:
        """Return what is kept, and each node's problem. Only that one takes room while it is used, none afterwards."""
        ports = GivenToolset(fleet=self.fleet, scratch=scratch or FakeScratch(self.directory), context=self.context)
        try:
            with open_best_copy(self.fleet.nodes(), dependencies=ports) as best:
                assert (len(list(self.directory.iterdir())), best.chosen.problem) == (1, "")
                assert best.path.read_bytes() == self.fleet[best.chosen.address].files[DATABASE_FILE][-1]
                return best.path.read_bytes(), {copy.address: copy.problem for copy in best.copies}
        finally:
            assert list(self.directory.iterdir()) == []


def test_copy_that_has_come_furthest_is_kept(world: FleetWorld) -> None:
    assert world.copy()[0] == database(5)
    assert all(world.fleet[address].is_closed for address in world.fleet.nodes())


def test_torn_copy_is_read_again_and_a_node_that_cannot_be_read_holds_up_nobody(world: FleetWorld) -> None:
    whole = database(4)
    world.fleet[SECOND].fail("Read", MemberUnreachable("connection refused"))
    world.fleet[THIRD].files[DATABASE_FILE] = [whole[:4096] + bytes(len(whole) - 4096), whole]

    kept, problems = world.copy()

    assert (kept, problems[SECOND], world.fleet[THIRD].asked.count("Read")) == (whole, "connection refused", 2)


def test_cut_copies_are_never_kept(world: FleetWorld) -> None:
    for address in world.fleet.nodes():
        world.fleet[address].files[DATABASE_FILE] = [database(4)[:-4096]]

    with pytest.raises(NoUsableMember) as raised:
        world.copy()

    assert "the database is damaged" in str(raised.value.context[FIRST])


def test_copy_that_is_here_is_kept_where_the_next_has_no_room(world: FleetWorld) -> None:
    world.fleet[SECOND].files[DATABASE_FILE] = [database(2000)]

    assert (
        world.copy(FakeScratch(world.directory, capacity_bytes=len(database(2))))[1][SECOND] == "not enough disk space"
    )


def test_room_is_looked_for_before_a_database_is_read(world: FleetWorld) -> None:
    for address in world.fleet.nodes():
        world.fleet[address].directories["/var/lib/etcd/member/snap"] = (FileEntry("db", 1 << 50, False),)

    with pytest.raises(LocalStorageFull):
        world.copy(DirectoryScratch(world.directory))

    assert "Read" not in world.fleet[FIRST].asked


def test_role_that_all_nodes_miss_is_told_as_that(world: FleetWorld) -> None:
    for address in world.fleet.nodes():
        world.fleet[address].fail("Read", AccessDenied("Read needs the role os:admin"))

    with pytest.raises(AccessDenied):
        world.copy()


def test_wish_to_stop_is_heard(world: FleetWorld) -> None:
    world.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        world.copy()
