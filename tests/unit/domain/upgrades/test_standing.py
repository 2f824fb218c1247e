"""Where an upgrade stands by what members say of their versions, and which ways and snapshots lead back from it."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import PROGRAM_LABEL_PREFIX, RollbackSnapshot, find_rollback_snapshot
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.releases import MinorVersion, parse_minor
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.upgrades.status import (
    MemberVersions,
    RollbackFacts,
    RollbackPath,
    RollbackPathName,
    UpgradeProgress,
    UpgradeStage,
    advise,
    evaluate_rollback_paths,
    find_reappeared_members,
)
from fakes.catalog import catalog_of, snapshot
from fakes.clock import MORNING
from fakes.observations import all_list, bent, healthy, member_id, row, silent

OLD, HELD, NEW = ("3.5.30", "3.5.0", None), ("3.6.17", "3.5.0", "3.5.0"), ("3.6.17", "3.6.0", "3.6.0")
"""A member's release, the version that its cluster goes by, and that of its database, which 3.5 does not tell."""
BACK = ("3.6.17", "3.5.0", "3.5.0", "3.5.0")
"""The same, with the target of a downgrade."""
KNOWN, PROGRAMS = frozenset({f"{member_id('m1'):x}"}), {"m1": "etcd:3.5.30-0"}
KEPT = RollbackSnapshot("s", MORNING - timedelta(hours=5), EtcdVersion(3, 5, 30), 900, KNOWN, PROGRAMS)


def running(*members: tuple[str | None, ...]) -> Observation:
    """Return a cluster in which m1, m2 … run these."""
    seen = healthy(len(members))
    for number, (server, cluster, storage, *target) in enumerate(members, 1):
        status = {"version": server, "storage_version": storage, "downgrade_to": next(iter(target), None)}
        versions = ProbeResult(StoredVersions(cluster=cluster, storage=storage))
        seen = bent(seen, f"m{number}", status=status, http={"versions": versions})
    return seen


@pytest.mark.parametrize(
    ("seen", "kept", "expected"),
    [
        pytest.param(running(OLD, OLD, OLD), None, (UpgradeStage.SETTLED, None, (3, 5)), id="before"),
        pytest.param(
            running(OLD, OLD, OLD), KEPT, (UpgradeStage.SETTLED, None, (3, 5)), id="before, with a snapshot kept"
        ),
        pytest.param(running(HELD, OLD, OLD), None, (UpgradeStage.IN_PROGRESS, (3, 5), (3, 6)), id="one done"),
        pytest.param(running(HELD, HELD, OLD), None, (UpgradeStage.IN_PROGRESS, (3, 5), (3, 6)), id="one left"),
        pytest.param(
            running(HELD, HELD, HELD), None, (UpgradeStage.FINALIZING, (3, 5), (3, 6)), id="all done a moment ago"
        ),
        pytest.param(running(NEW, NEW, NEW), None, (UpgradeStage.SETTLED, None, (3, 6)), id="over"),
        pytest.param(
            running(NEW, NEW, NEW), KEPT, (UpgradeStage.SETTLED, (3, 5), (3, 6)), id="over, and known from where"
        ),
        pytest.param(
            running(BACK, BACK, BACK), None, (UpgradeStage.DOWNGRADING, (3, 5), (3, 6)), id="a downgrade is enabled"
        ),
        pytest.param(running(BACK, BACK, OLD), None, (UpgradeStage.DOWNGRADING, (3, 5), (3, 6)), id="one is back"),
        pytest.param(
            silent(running(HELD, OLD, OLD), "m1"),
            None,
            (UpgradeStage.SETTLED, None, (3, 5)),
            id="the new one does not answer",
        ),
        pytest.param(silent(running(OLD), "m1"), None, (UpgradeStage.UNKNOWN, None, None), id="nobody answers"),
        pytest.param(
            silent(running(OLD), "m1"),
            KEPT,
            (UpgradeStage.UNKNOWN, (3, 5), None),
            id="nobody answers, and it is known what ran",
        ),
    ],
)
def test_stage_follows_from_the_versions(seen: Observation, kept: RollbackSnapshot | None, expected: object) -> None:
    progress = UpgradeProgress.of(ClusterCheck(seen), rollback_snapshot=kept)

    assert (progress.stage, progress.old, progress.new) == expected


def test_cluster_version_is_that_of_the_storage_where_only_that_is_told() -> None:
    """A member behind a port that serves no pages still says it in its status."""
    seen = bent(healthy(1), "m1", status={"version": "3.6.17", "storage_version": "3.5.0"})

    assert UpgradeProgress.of(ClusterCheck(seen)).cluster == (3, 5)


@pytest.mark.parametrize(
    ("member", "is_ready"),
    [(BACK, True), (OLD, True), (NEW, False), (("3.6.17", "3.5.0", "3.6.0"), False), (("3.5.30", None, None), True)],
    ids=["both are lowered", "it is back", "neither is", "only the protocol is", "it is back, and does not tell"],
)
def test_member_may_go_back_once_protocol_and_file_are_old(member: tuple[str | None, ...], *, is_ready: bool) -> None:
    """Started too early, the old program ends: invalid downgrade."""
    progress = UpgradeProgress.of(ClusterCheck(running(member)))

    assert progress.is_ready_for(progress.members[0], (3, 5)) is is_ready


def test_who_does_not_answer_is_named_unless_it_is_no_member() -> None:
    """3.6 lists again who was removed long ago, and nobody can bring that one back."""
    seen = ClusterCheck(all_list(running(NEW), row("m1"), row("m9")))

    assert UpgradeProgress.of(seen).unreachable == ("m9",)
    assert UpgradeProgress.of(seen, excluded_ids=[member_id("m9")]).unreachable == ()


def test_minor_is_read_of_whatever_etcd_calls_a_version() -> None:
    assert parse_minor("3.5.0") == parse_minor("3.5") == (3, 5)
    assert set(map(parse_minor, ("", None, "not_decided", "3", "3.x"))) == {None}


def test_members_that_are_back_after_an_upgrade_are_seen_by_who_was_there_before() -> None:
    """What counts is a snapshot from before, else another member's list, else a database."""
    back = ClusterCheck(all_list(running(HELD), row("m1"), row("m9")))
    nine = {"m1": (row("m9"),)}

    assert find_reappeared_members(back, KEPT) == nine
    assert find_reappeared_members(back, None) == {}
    assert find_reappeared_members(back, None, removed_ids=[member_id("m9")]) == nine


def test_member_that_was_added_since_is_not_taken_for_a_removed_one() -> None:
    """A snapshot of an upgrade that is long over does not know it, and neither does an old raft snapshot on a node."""
    kept = replace(KEPT, taken_at=MORNING - timedelta(days=30))
    silent_one = ClusterCheck(silent(running(NEW, NEW), "m2"))

    assert find_reappeared_members(silent_one, kept) == {}
    assert find_reappeared_members(ClusterCheck(running(NEW, NEW)), None, removed_ids=[member_id("m2")]) == {}


@pytest.mark.parametrize(
    ("seen", "says", "never"),
    [
        pytest.param(running(OLD, OLD), "upgrade check --to 3.6", "3.7", id="before"),
        pytest.param(running(("3.7.4", "3.7.0", "3.7.0")), "etcd-dr health", "--to 3.8", id="no newer one is known"),
        pytest.param(running(HELD, HELD), "upgrade check --to 3.6", "3.7", id="held back"),
        pytest.param(running(BACK, OLD), "upgrade back --to 3.5", "Wait", id="going back"),
        pytest.param(silent(running(OLD), "m1"), "etcd-dr doctor", "--to", id="nobody answers"),
    ],
)
def test_advice_names_a_command_that_takes_it(seen: Observation, says: str, never: str) -> None:
    step = advise(UpgradeProgress.of(ClusterCheck(seen)), {}).next_step

    assert (says in step, never in step) == (True, False), step


def test_removed_members_are_never_to_be_removed_again() -> None:
    """From `member remove` every member of 3.6 ends, so this comes before anything else that may be said."""
    advice = advise(UpgradeProgress.of(ClusterCheck(running(HELD, OLD))), {"m1": (row("m9"),)})

    assert "m9" in advice.summary
    assert "Do not remove these members yet" in advice.next_step


def taken(hour: int, version: str | None = "3.5.30", labels: dict[str, str] | None = None, **how: Any) -> Snapshot:
    made = snapshot(f"2026-08-20 {hour:02}:00", **{"pinned": True, **how})
    source = made.manifest.source.replace(etcd_version=version)
    return Snapshot.of(made.manifest.replace(source=source, labels=labels or {}), made.verifications, made.pin)


def test_newest_snapshot_of_the_minor_that_ran_before_leads_back() -> None:
    """What was taken since the upgrade does not start there any more."""
    older, before, since = taken(1), taken(2), taken(3, version="3.6.17")
    catalog = catalog_of(older, before, since)

    assert find_rollback_snapshot(catalog, minor=(3, 5)) == RollbackSnapshot.of(before)
    assert (
        find_rollback_snapshot(catalog, minor=(3, 6))
        == find_rollback_snapshot(catalog, minor=None)
        == RollbackSnapshot.of(since)
    )
    assert find_rollback_snapshot(catalog, minor=(3, 7)) is None


@pytest.mark.parametrize(
    "newer",
    [
        pytest.param(taken(5, pinned=False), id="retention would remove it"),
        pytest.param(taken(5, state="damaged"), id="damaged"),
        pytest.param(taken(5, state="unproven"), id="not proven"),
        pytest.param(taken(5, version=None), id="nobody knows of which etcd it is"),
        pytest.param(taken(5, version="3.6.0"), id="of the next minor"),
    ],
)
def test_newer_snapshot_that_does_not_lead_back_hides_none_that_does(newer: Snapshot) -> None:
    assert (
        find_rollback_snapshot(catalog_of(taken(1), newer), minor=(3, 5)) == RollbackSnapshot.of(taken(1)) is not None
    )
    assert find_rollback_snapshot(catalog_of(newer), minor=(3, 5)) is None


def test_kept_snapshot_remembers_what_each_node_ran() -> None:
    """Those programs are what a way back starts again; other labels are the user's."""
    kept = RollbackSnapshot.of(
        taken(1, labels={f"{PROGRAM_LABEL_PREFIX}m1": "registry.k8s.io/etcd:3.5.30-0", "team": "db"})
    )

    assert kept.programs == {"m1": "registry.k8s.io/etcd:3.5.30-0"}


PROGRAM, DOWNGRADE, SNAPSHOT = RollbackPathName.OLD_PROGRAM, RollbackPathName.DOWNGRADE, RollbackPathName.SNAPSHOT
V35, V36, V37 = (3, 5), (3, 6), (3, 7)


def member(
    name: str, server: MinorVersion, cluster: MinorVersion | None = None, *, target: MinorVersion | None = None
) -> MemberVersions:
    """Return a member; from 3.6 on its storage goes with the cluster."""
    cluster = cluster or server
    return MemberVersions(name, EtcdVersion(*server, 17), cluster, cluster if server >= V36 else None, target)


def all_of(
    server: MinorVersion, cluster: MinorVersion | None = None, *, target: MinorVersion | None = None
) -> tuple[MemberVersions, ...]:
    return tuple(member(f"m{number}", server, cluster, target=target) for number in (1, 2, 3))


@dataclass(frozen=True)
class Situation:
    """`open_ways` are those that lead to `target` without a snapshot; one that is kept is always a way."""

    name: str
    stage: UpgradeStage
    members: tuple[MemberVersions, ...]
    target: MinorVersion = V35
    old: MinorVersion | None = V35
    open_ways: set[RollbackPathName] = field(default_factory=set)
    refusal: str | None = ""

    def standing(self, kept: RollbackSnapshot | None = None) -> RollbackFacts:
        running = [each.server.major_minor for each in self.members if each.server is not None]
        told = [each.cluster for each in self.members if each.cluster is not None]
        progress = UpgradeProgress(
            self.members, self.stage, self.old, max(running, default=None), max(told, default=None)
        )
        return RollbackFacts(progress, self.target, get_platform("systemd"), MORNING, kept, self.refusal, 1000)

    def ways(self, kept: RollbackSnapshot | None = None) -> dict[RollbackPathName, RollbackPath]:
        return {way.name: way for way in evaluate_rollback_paths(self.standing(kept))}


ONE_DONE = (member("m1", V36, V35), member("m2", V35), member("m3", V35))
ONE_BACK = (*all_of(V36, V35, target=V35)[:2], MemberVersions("m3", EtcdVersion(3, 5, 30)))
SITUATIONS = [
    Situation("one member runs 3.6", UpgradeStage.IN_PROGRESS, ONE_DONE, open_ways={PROGRAM}),
    Situation(
        "that one does not start", UpgradeStage.SETTLED, (MemberVersions("m1"), *ONE_DONE[1:]), open_ways={PROGRAM}
    ),
    Situation("all run 3.6 since a moment", UpgradeStage.FINALIZING, all_of(V36, V35), open_ways={PROGRAM}),
    Situation("all run 3.6", UpgradeStage.SETTLED, all_of(V36), open_ways={DOWNGRADE}),
    Situation(
        "all run 3.6, and etcd was not asked", UpgradeStage.SETTLED, all_of(V36), open_ways={DOWNGRADE}, refusal=None
    ),
    Situation(
        "all run 3.6, and etcd refuses", UpgradeStage.SETTLED, all_of(V36), refusal="etcdserver: cluster version …"
    ),
    Situation("all run 3.6, and one is down", UpgradeStage.SETTLED, (*all_of(V36)[:2], MemberVersions("m3"))),
    Situation("all run 3.7", UpgradeStage.SETTLED, all_of(V37), target=V36, old=V36, open_ways={DOWNGRADE}),
    Situation("two minors lie between", UpgradeStage.SETTLED, all_of(V37)),
    Situation("all run 3.5, where a downgrade is a trap", UpgradeStage.SETTLED, all_of(V35), target=(3, 4), old=(3, 4)),
    Situation("a downgrade begins", UpgradeStage.DOWNGRADING, all_of(V36, target=V35)),
    Situation("every member goes by it", UpgradeStage.DOWNGRADING, all_of(V36, V35, target=V35), open_ways={PROGRAM}),
    Situation(
        "one is back, and tells no version of its cluster", UpgradeStage.DOWNGRADING, ONE_BACK, open_ways={PROGRAM}
    ),
    Situation(
        "a downgrade that leads elsewhere", UpgradeStage.DOWNGRADING, all_of(V37, V36, target=V36), target=V35, old=V36
    ),
    Situation("all are back", UpgradeStage.SETTLED, all_of(V35), old=None),
    Situation("nobody answers", UpgradeStage.UNKNOWN, (MemberVersions("m1"),), open_ways={PROGRAM}),
]


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda each: each.name)
def test_open_ways(situation: Situation) -> None:
    """As tried with real members. A snapshot from before leads back from everywhere, and changes no other way."""
    free, with_snapshot = situation.ways(), situation.ways(KEPT)

    assert {name for name, way in free.items() if way.is_available} == situation.open_ways
    assert {name for name, way in with_snapshot.items() if way.is_available} == situation.open_ways | {SNAPSHOT}
    for way in (*free.values(), *with_snapshot.values()):
        assert bool(way.steps) is way.is_available
        assert way.reason
    # On 3.5 no member starts again after a downgrade was enabled, so not even a hint may be typed there.
    steps = [step for way in with_snapshot.values() for step in way.steps]
    assert any("downgrade enable" in step for step in steps) is (DOWNGRADE in situation.open_ways)
    assert list(free) == [PROGRAM, DOWNGRADE, SNAPSHOT], "what loses least comes first"


def test_downgrade_is_named_by_where_it_leads() -> None:
    """Whoever asks for another minor is not to believe that a downgrade to that one is enabled."""
    elsewhere = next(each for each in SITUATIONS if each.name == "a downgrade that leads elsewhere").ways()

    assert "downgrade to 3.5" not in elsewhere[PROGRAM].reason
    assert "3.6" in elsewhere[DOWNGRADE].reason


def test_member_that_does_not_start_gets_its_old_program_first() -> None:
    """The very one that its node ran, where a kept snapshot tells it; members of the old release keep theirs."""
    half = (member("m0", V36, V35), MemberVersions("m1"), member("m2", V35))
    steps = replace(SITUATIONS[0], members=half).ways(KEPT)[PROGRAM].steps

    assert [step.partition(":")[0] for step in steps[::2]] == ["m1", "m0"]
    assert "etcd:3.5.30-0" in steps[0]


def test_snapshot_says_what_it_loses_and_its_commands_go_back_to_its_moment() -> None:
    """A moment in the middle of a second is reached by the next one: before it, an older snapshot would be taken."""
    kept = replace(KEPT, taken_at=KEPT.taken_at + timedelta(milliseconds=300))
    way = SITUATIONS[0].ways(kept)[SNAPSHOT]
    after = f"{KEPT.taken_at + timedelta(seconds=1):%Y-%m-%dT%H:%M:%SZ}"

    assert "4h" in way.data_loss
    assert "100 revisions" in way.data_loss
    assert sum(step.endswith(f" --at {after} --roll-back") for step in way.steps) == 2
