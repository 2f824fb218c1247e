"""What in a snapshot's database breaks a later start is said when it is taken: a wrong member list, a downgrade."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.cluster import Member
from fakes.etcd import named_member

OLD = named_member("old").row


@pytest.fixture
def world(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=10)


def keep(world: FakeEnvironment, *members: Member, voters: tuple[Member, ...] = ()) -> None:
    """Let the members' databases have this list, and raft's voters where any are named; the rest are learners."""
    world.database.members = members
    learners = [member.id for member in members if member not in voters]
    world.database.raft = {"voters": [m.id for m in voters], "learners": learners} if voters else None
    world.share(world.database)


def listed(world: FakeEnvironment) -> tuple[Member, ...]:
    return tuple(member.row for member in world.cluster.members)


def test_removed_member_is_named_with_the_cure(world: FakeEnvironment) -> None:
    """It is back with the upgrade to 3.6, so the snapshot says so, and keeps it."""
    keep(world, *listed(world), OLD)

    outcome = world.take()

    [kept] = world.catalog.snapshots[-1].manifest.database.misrecorded_members
    assert (kept.name, kept.actual_role) == ("old", "removed")
    assert [warning for warning in outcome.warnings if "old" in warning and "3.5.26" in warning]


def test_member_that_is_added_meanwhile_is_not_taken_for_a_removed_one(world: FakeEnvironment) -> None:
    """It joins between the member list and the file."""
    keep(world, *listed(world), OLD)

    def join(endpoint: str, method: str) -> None:
        if method == "snapshot" and len(world.cluster.members) == 3:
            world.cluster.members.append(named_member("old", database=world.database.to_bytes()))

    world.cluster.on_call = join

    assert world.take().snapshot.manifest.database.misrecorded == ()


def test_topology_has_the_votes_that_raft_counts(world: FakeEnvironment) -> None:
    """A plan without any live member begins with it. A sound list brings no warning."""
    *voters, learner = listed(world)
    keep(world, *voters, learner, voters=listed(world))
    sound = world.take()
    keep(world, *voters, learner, voters=tuple(voters))

    outcome = world.take()

    assert [member.name for member in outcome.snapshot.manifest.topology if member.is_learner] == ["m3"]
    assert (sound.snapshot.manifest.database.misrecorded, sound.warnings) == ((), ())


def test_promoted_member_that_stays_a_learner_in_the_database_votes(world: FakeEnvironment) -> None:
    """Up to 3.5 that harms nobody: it is kept for whoever plans an upgrade, and no run is warned of it."""
    *others, promoted = listed(world)
    keep(world, *others, replace(promoted, is_learner=True), voters=(*others, replace(promoted, is_learner=True)))

    outcome = world.take()

    [kept] = outcome.snapshot.manifest.database.misrecorded_members
    assert (kept.name, kept.actual_role) == ("m3", "voter")
    assert not any(member.is_learner for member in outcome.snapshot.manifest.topology)
    assert outcome.warnings == ()


def test_open_downgrade_is_told_with_its_end(world: FakeEnvironment) -> None:
    """No etcd 3.5 starts on what is restored from this snapshot."""
    world.database.downgrade_to = "3.4.0"
    world.share(world.database)

    outcome = world.take()

    assert outcome.snapshot.manifest.database.downgrade_to == "3.4.0"
    assert [warning for warning in outcome.warnings if "etcdctl downgrade cancel" in warning]
