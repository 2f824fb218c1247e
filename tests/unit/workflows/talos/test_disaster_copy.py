"""Copying the database files of Talos nodes, and selecting the best copy."""

from __future__ import annotations

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.domain.talos.node_state import DATABASE_FILE, FileEntry
from etcd_dr.errors import AccessDenied, Cancelled, LocalStorageFull, MemberUnreachable, NoUsableMember
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.talos.disaster_copy import open_best_copy
from fakes.etcd_database import EtcdDatabase
from fakes.local_files import FakeScratch
from fakes.talos import FakeFleet
from fakes.toolset import FakeToolset

FIRST, SECOND, THIRD = (f"10.0.0.{number}:50000" for number in (1, 2, 3))


def database(keys: int) -> bytes:
    contents = EtcdDatabase()
    for number in range(keys):
        contents.put(b"/registry/pods/%d" % number, b"value")
    return contents.to_bytes()


@pytest.fixture
def fleet() -> FakeFleet:
    """Three nodes. The second has the highest revision."""
    fleet = FakeFleet(3)
    fleet[FIRST].files[DATABASE_FILE] = [database(2)]
    fleet[SECOND].files[DATABASE_FILE] = [database(5)]
    fleet[THIRD].files[DATABASE_FILE] = [database(3)]
    return fleet


def copy_best(
    env: FakeEnvironment, fleet: FakeFleet, scratch: ScratchSpace | None = None
) -> tuple[bytes, dict[str, str]]:
    """Return the selected database, and the problem of each node.

    Asserts that only the selected copy uses scratch space, and that it is deleted afterward.
    """
    ports = FakeToolset(fleet=fleet, scratch=scratch or FakeScratch(env.directory), context=env.context)
    try:
        with open_best_copy(fleet.nodes(), dependencies=ports) as best:
            assert len(list(env.directory.iterdir())) == 1
            assert best.chosen.problem == ""
            assert best.path.read_bytes() == fleet[best.chosen.address].files[DATABASE_FILE][-1]
            return best.path.read_bytes(), {copy.address: copy.problem for copy in best.copies}
    finally:
        assert list(env.directory.iterdir()) == []


def test_selects_the_most_recent_database(env: FakeEnvironment, fleet: FakeFleet) -> None:
    selected, _ = copy_best(env, fleet)

    assert selected == database(5)
    assert all(fleet[address].is_closed for address in fleet.nodes())


def test_retries_a_torn_read_and_skips_an_unreachable_node(env: FakeEnvironment, fleet: FakeFleet) -> None:
    intact = database(4)
    torn = intact[:4096] + bytes(len(intact) - 4096)
    fleet[SECOND].fail("Read", MemberUnreachable("connection refused"))
    fleet[THIRD].files[DATABASE_FILE] = [torn, intact]

    selected, problems = copy_best(env, fleet)

    assert selected == intact
    assert problems[SECOND] == "connection refused"
    assert fleet[THIRD].calls.count("Read") == 2


def test_rejects_truncated_databases(env: FakeEnvironment, fleet: FakeFleet) -> None:
    for address in fleet.nodes():
        fleet[address].files[DATABASE_FILE] = [database(4)[:-4096]]

    with pytest.raises(NoUsableMember) as raised:
        copy_best(env, fleet)

    assert "the database is damaged" in str(raised.value.context[FIRST])


def test_keeps_an_existing_copy_if_the_next_does_not_fit_on_disk(env: FakeEnvironment, fleet: FakeFleet) -> None:
    fleet[SECOND].files[DATABASE_FILE] = [database(2000)]

    _, problems = copy_best(env, fleet, FakeScratch(env.directory, capacity_bytes=len(database(2))))

    assert problems[SECOND] == "not enough disk space"


def test_checks_disk_space_before_reading_a_database(env: FakeEnvironment, fleet: FakeFleet) -> None:
    for address in fleet.nodes():
        fleet[address].directories["/var/lib/etcd/member/snap"] = (FileEntry("db", 1 << 50, False),)

    with pytest.raises(LocalStorageFull):
        copy_best(env, fleet, DirectoryScratch(env.directory))

    assert "Read" not in fleet[FIRST].calls


def test_raises_access_denied_if_all_nodes_deny_access(env: FakeEnvironment, fleet: FakeFleet) -> None:
    for address in fleet.nodes():
        fleet[address].fail("Read", AccessDenied("Read needs the role os:admin"))

    with pytest.raises(AccessDenied):
        copy_best(env, fleet)


def test_copying_can_be_canceled(env: FakeEnvironment, fleet: FakeFleet) -> None:
    env.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        copy_best(env, fleet)
