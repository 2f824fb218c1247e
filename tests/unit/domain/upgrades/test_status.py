"""The progress of an upgrade, as derived from the members' versions, and the available rollback paths."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import PROGRAM_LABEL_PREFIX, RollbackSnapshot, find_rollback_snapshot
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.releases import MinorVersion, parse_minor
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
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
from etcd_dr.domain.upgrades.status_report import UpgradeStatusReport
from etcd_dr.errors import UsageError
from fakes.catalog import catalog_of, snapshot
from fakes.clock import START_TIME
from fakes.observations import healthy, member_id, member_list_entry, with_member_list, with_responses, with_unreachable


@dataclass(frozen=True)
class Versions:
    """The versions that a member reports. etcd 3.5 does not report a storage version."""

    server: str
    cluster: str | None = None
    storage: str | None = None
    downgrade_to: str | None = None


V35, V36, V37 = (3, 5), (3, 6), (3, 7)
OLD = Versions("3.5.30", cluster="3.5.0")
UPGRADED = Versions("3.6.17", cluster="3.5.0", storage="3.5.0")
FINALIZED = Versions("3.6.17", cluster="3.6.0", storage="3.6.0")
DOWNGRADING = replace(UPGRADED, downgrade_to="3.5.0")
ROLLBACK_SNAPSHOT = RollbackSnapshot(
    "s",
    START_TIME - timedelta(hours=5),
    EtcdVersion(3, 5, 30),
    900,
    frozenset({f"{member_id('m1'):x}"}),
    {"m1": "etcd:3.5.30-0"},
)


def running(*members: Versions) -> Observation:
    """Return a cluster whose members m1, m2 and so on report the given versions."""
    observation = healthy(len(members))
    for number, versions in enumerate(members, 1):
        status = {
            "version": versions.server,
            "storage_version": versions.storage,
            "downgrade_to": versions.downgrade_to,
        }
        response = ProbeResult(StoredVersions(cluster=versions.cluster, storage=versions.storage))
        observation = with_responses(observation, f"m{number}", status=status, http={"versions": response})
    return observation


@pytest.mark.parametrize(
    ("observation", "stage", "old", "new"),
    [
        pytest.param(running(OLD, OLD, OLD), UpgradeStage.SETTLED, None, V35, id="not started"),
        pytest.param(running(UPGRADED, OLD, OLD), UpgradeStage.IN_PROGRESS, V35, V36, id="one member upgraded"),
        pytest.param(running(UPGRADED, UPGRADED, OLD), UpgradeStage.IN_PROGRESS, V35, V36, id="two members upgraded"),
        pytest.param(running(UPGRADED, UPGRADED, UPGRADED), UpgradeStage.FINALIZING, V35, V36, id="all upgraded"),
        pytest.param(running(FINALIZED, FINALIZED, FINALIZED), UpgradeStage.SETTLED, None, V36, id="finished"),
        pytest.param(
            running(DOWNGRADING, DOWNGRADING, DOWNGRADING), UpgradeStage.DOWNGRADING, V35, V36, id="downgrade enabled"
        ),
        pytest.param(running(DOWNGRADING, DOWNGRADING, OLD), UpgradeStage.DOWNGRADING, V35, V36, id="one downgraded"),
        pytest.param(
            with_unreachable(running(UPGRADED, OLD, OLD), "m1"),
            UpgradeStage.SETTLED,
            None,
            V35,
            id="upgraded member unreachable",
        ),
        pytest.param(with_unreachable(running(OLD), "m1"), UpgradeStage.UNKNOWN, None, None, id="no member responds"),
    ],
)
def test_derives_the_stage_from_the_member_versions(
    observation: Observation, stage: UpgradeStage, old: MinorVersion | None, new: MinorVersion | None
) -> None:
    progress = UpgradeProgress.of(ClusterCheck(observation))

    assert progress.stage is stage
    assert (progress.old, progress.new) == (old, new)


@pytest.mark.parametrize(
    ("observation", "stage", "old", "new"),
    [
        pytest.param(running(OLD, OLD, OLD), UpgradeStage.SETTLED, None, V35, id="not started"),
        pytest.param(running(FINALIZED, FINALIZED, FINALIZED), UpgradeStage.SETTLED, V35, V36, id="finished"),
        pytest.param(with_unreachable(running(OLD), "m1"), UpgradeStage.UNKNOWN, V35, None, id="no member responds"),
    ],
)
def test_rollback_snapshot_provides_the_old_version_if_no_member_runs_it(
    observation: Observation, stage: UpgradeStage, old: MinorVersion | None, new: MinorVersion | None
) -> None:
    progress = UpgradeProgress.of(ClusterCheck(observation), rollback_snapshot=ROLLBACK_SNAPSHOT)

    assert progress.stage is stage
    assert (progress.old, progress.new) == (old, new)


def test_cluster_version_falls_back_to_the_storage_version() -> None:
    """A member whose port does not serve HTTP still reports the storage version in its status."""
    observation = with_responses(healthy(1), "m1", status={"version": "3.6.17", "storage_version": "3.5.0"})

    assert UpgradeProgress.of(ClusterCheck(observation)).cluster == (3, 5)


@pytest.mark.parametrize(
    ("versions", "is_ready"),
    [
        pytest.param(DOWNGRADING, True, id="both lowered"),
        pytest.param(OLD, True, id="already downgraded"),
        pytest.param(FINALIZED, False, id="neither lowered"),
        pytest.param(
            Versions("3.6.17", cluster="3.5.0", storage="3.6.0"), False, id="only the cluster version lowered"
        ),
        pytest.param(Versions("3.5.30"), True, id="already downgraded with an unknown cluster version"),
    ],
)
def test_downgrade_requires_lowered_cluster_and_storage_versions(versions: Versions, *, is_ready: bool) -> None:
    """If the old binary is started too early, it exits with "invalid downgrade"."""
    progress = UpgradeProgress.of(ClusterCheck(running(versions)))

    assert progress.is_ready_for(progress.members[0], (3, 5)) is is_ready


def test_removed_members_are_not_reported_as_unreachable() -> None:
    """etcd 3.6 can list members that were removed long ago and cannot be started again."""
    cluster = ClusterCheck(with_member_list(running(FINALIZED), member_list_entry("m1"), member_list_entry("m9")))

    assert UpgradeProgress.of(cluster).unreachable == ("m9",)
    assert UpgradeProgress.of(cluster, excluded_ids=[member_id("m9")]).unreachable == ()


def test_parses_the_minor_version_from_any_value_that_etcd_reports() -> None:
    assert parse_minor("3.5.0") == parse_minor("3.5") == (3, 5)
    assert set(map(parse_minor, ("", None, "not_decided", "3", "3.x"))) == {None}


def test_detects_reappeared_members_only_with_evidence_of_the_earlier_membership() -> None:
    """The evidence is, in order of preference, an earlier snapshot, another member's list, or a database."""
    cluster = ClusterCheck(with_member_list(running(UPGRADED), member_list_entry("m1"), member_list_entry("m9")))
    expected = {"m1": (member_list_entry("m9"),)}

    assert find_reappeared_members(cluster, ROLLBACK_SNAPSHOT) == expected
    assert find_reappeared_members(cluster, None) == {}
    assert find_reappeared_members(cluster, None, removed_ids=[member_id("m9")]) == expected


def test_new_member_is_not_mistaken_for_a_reappeared_member() -> None:
    """A new member is missing from old rollback snapshots and from old raft snapshots."""
    old_snapshot = replace(ROLLBACK_SNAPSHOT, taken_at=START_TIME - timedelta(days=30))
    m2_unreachable = ClusterCheck(with_unreachable(running(FINALIZED, FINALIZED), "m2"))

    assert find_reappeared_members(m2_unreachable, old_snapshot) == {}
    assert (
        find_reappeared_members(ClusterCheck(running(FINALIZED, FINALIZED)), None, removed_ids=[member_id("m2")]) == {}
    )


@pytest.mark.parametrize(
    ("observation", "expected", "unexpected"),
    [
        pytest.param(running(OLD, OLD), "upgrade check --to 3.6", "3.7", id="not started"),
        pytest.param(
            running(Versions("3.7.4", "3.7.0", "3.7.0")), "etcd-dr status health", "--to 3.8", id="newest version"
        ),
        pytest.param(running(UPGRADED, UPGRADED), "upgrade check --to 3.6", "3.7", id="not finalized"),
        pytest.param(running(DOWNGRADING, OLD), "upgrade rollback-plan --to 3.5", "Wait", id="downgrading"),
        pytest.param(with_unreachable(running(OLD), "m1"), "etcd-dr doctor", "--to", id="no member responds"),
    ],
)
def test_hint_suggests_a_command_for_the_current_stage(
    observation: Observation, expected: str, unexpected: str
) -> None:
    hint = advise(UpgradeProgress.of(ClusterCheck(observation)), {}).next_step

    assert expected in hint
    assert unexpected not in hint


def test_hint_warns_against_removing_reappeared_members() -> None:
    """`member remove` would crash every 3.6 member, so this warning takes priority over all other advice."""
    advice = advise(UpgradeProgress.of(ClusterCheck(running(UPGRADED, OLD))), {"m1": (member_list_entry("m9"),)})

    assert "m9" in advice.summary
    assert "Do not remove these members yet" in advice.next_step


def pinned_snapshot(
    hour: int, version: str | None = "3.5.30", labels: dict[str, str] | None = None, **options: Any
) -> Snapshot:
    base = snapshot(f"2026-08-20 {hour:02}:00", **{"pinned": True, **options})
    source = base.manifest.source.replace(etcd_version=version)
    return Snapshot.of(base.manifest.replace(source=source, labels=labels or {}), base.verifications, base.pin)


def test_rollback_uses_the_newest_snapshot_of_the_requested_minor_version() -> None:
    """The old version cannot start from a snapshot that was taken after the upgrade."""
    before = pinned_snapshot(hour=2)
    after = pinned_snapshot(hour=3, version="3.6.17")
    catalog = catalog_of(pinned_snapshot(hour=1), before, after)

    assert find_rollback_snapshot(catalog, minor=V35) == RollbackSnapshot.of(before)
    assert find_rollback_snapshot(catalog, minor=V36) == RollbackSnapshot.of(after)
    assert find_rollback_snapshot(catalog, minor=None) == RollbackSnapshot.of(after)
    assert find_rollback_snapshot(catalog, minor=V37) is None


@pytest.mark.parametrize(
    "newer",
    [
        pytest.param(pinned_snapshot(5, pinned=False), id="not pinned"),
        pytest.param(pinned_snapshot(5, state="damaged"), id="damaged"),
        pytest.param(pinned_snapshot(5, state="unverified"), id="unverified"),
        pytest.param(pinned_snapshot(5, version=None), id="unknown etcd version"),
        pytest.param(pinned_snapshot(5, version="3.6.0"), id="next minor version"),
    ],
)
def test_rollback_skips_an_unsuitable_newer_snapshot(newer: Snapshot) -> None:
    older = pinned_snapshot(hour=1)

    chosen = find_rollback_snapshot(catalog_of(older, newer), minor=(3, 5))

    assert chosen is not None
    assert chosen == RollbackSnapshot.of(older)
    assert find_rollback_snapshot(catalog_of(newer), minor=(3, 5)) is None


def test_rollback_snapshot_records_the_program_of_each_node() -> None:
    """A rollback starts these programs again. Other labels belong to the user."""
    rollback = RollbackSnapshot.of(
        pinned_snapshot(1, labels={f"{PROGRAM_LABEL_PREFIX}m1": "registry.k8s.io/etcd:3.5.30-0", "team": "db"})
    )

    assert rollback.programs == {"m1": "registry.k8s.io/etcd:3.5.30-0"}


def status_report(observation: Observation, *snapshots: Snapshot) -> UpgradeStatusReport:
    inspection = UpgradeInspection("prod", ClusterCheck(observation), catalog_of(*snapshots))
    return UpgradeStatusReport.of(inspection, nodes={}, target=None)


def test_infers_the_rollback_target_if_the_only_upgraded_member_is_down() -> None:
    report = status_report(with_unreachable(running(UPGRADED, OLD, OLD), "m1"), pinned_snapshot(hour=1))

    assert report.require_target() == V35
    assert not report.can_unpin_snapshot


def test_infers_no_rollback_target_before_the_upgrade_has_started() -> None:
    report = status_report(running(OLD, OLD, OLD), pinned_snapshot(hour=1))

    assert not report.can_unpin_snapshot
    with pytest.raises(UsageError):
        report.require_target()


def test_uses_the_snapshot_of_the_rollback_target_instead_of_a_newer_one() -> None:
    before = pinned_snapshot(hour=1)
    during = pinned_snapshot(hour=2, version="3.6.17")

    report = status_report(running(UPGRADED, OLD, OLD), before, during)

    assert report.rollback_snapshot == RollbackSnapshot.of(before)


OLD_PROGRAM = RollbackPathName.OLD_PROGRAM
DOWNGRADE = RollbackPathName.DOWNGRADE
SNAPSHOT = RollbackPathName.SNAPSHOT


def member(
    name: str, server: MinorVersion, *, cluster: MinorVersion | None = None, downgrade_to: MinorVersion | None = None
) -> MemberVersions:
    """Return a member. On etcd 3.6 and later, its storage version equals the cluster version."""
    cluster = cluster or server
    return MemberVersions(name, EtcdVersion(*server, 17), cluster, cluster if server >= V36 else None, downgrade_to)


def three_members(
    server: MinorVersion, *, cluster: MinorVersion | None = None, downgrade_to: MinorVersion | None = None
) -> tuple[MemberVersions, ...]:
    return tuple(member(name, server, cluster=cluster, downgrade_to=downgrade_to) for name in ("m1", "m2", "m3"))


@dataclass(frozen=True)
class Rollback:
    """A requested rollback to `target`. `downgrade_error` is None if etcd has not validated the downgrade."""

    stage: UpgradeStage
    members: tuple[MemberVersions, ...]
    target: MinorVersion = V35
    old: MinorVersion | None = V35
    downgrade_error: str | None = ""

    def paths(self, rollback_snapshot: RollbackSnapshot | None = None) -> dict[RollbackPathName, RollbackPath]:
        servers = [versions.server.major_minor for versions in self.members if versions.server is not None]
        clusters = [versions.cluster for versions in self.members if versions.cluster is not None]
        progress = UpgradeProgress(
            self.members, self.stage, self.old, max(servers, default=None), max(clusters, default=None)
        )
        facts = RollbackFacts(
            progress,
            self.target,
            get_platform("systemd").advice,
            START_TIME,
            rollback_snapshot,
            self.downgrade_error,
            1000,
        )
        return {path.name: path for path in evaluate_rollback_paths(facts)}


ONE_UPGRADED = (member("m1", V36, cluster=V35), member("m2", V35), member("m3", V35))
READY_FOR_DOWNGRADE = three_members(V36, cluster=V35, downgrade_to=V35)
DOWNGRADE_TO_ANOTHER_VERSION = Rollback(
    UpgradeStage.DOWNGRADING, three_members(V37, cluster=V36, downgrade_to=V36), target=V35, old=V36
)


@pytest.mark.parametrize(
    ("rollback", "available"),
    [
        pytest.param(Rollback(UpgradeStage.IN_PROGRESS, ONE_UPGRADED), {OLD_PROGRAM}, id="one member runs 3.6"),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, (MemberVersions("m1"), *ONE_UPGRADED[1:])),
            {OLD_PROGRAM},
            id="the upgraded member does not start",
        ),
        pytest.param(
            Rollback(UpgradeStage.FINALIZING, three_members(V36, cluster=V35)),
            {OLD_PROGRAM},
            id="all run 3.6 with cluster version 3.5",
        ),
        pytest.param(Rollback(UpgradeStage.SETTLED, three_members(V36)), {DOWNGRADE}, id="all run 3.6"),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, three_members(V36), downgrade_error=None),
            {DOWNGRADE},
            id="downgrade not validated",
        ),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, three_members(V36), downgrade_error="etcdserver: cluster version …"),
            set(),
            id="etcd rejects the downgrade",
        ),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, (*three_members(V36)[:2], MemberVersions("m3"))),
            set(),
            id="one member is down after the upgrade",
        ),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, three_members(V37), target=V36, old=V36), {DOWNGRADE}, id="3.7 to 3.6"
        ),
        pytest.param(Rollback(UpgradeStage.SETTLED, three_members(V37)), set(), id="3.7 to 3.5"),
        pytest.param(
            Rollback(UpgradeStage.SETTLED, three_members(V35), target=(3, 4), old=(3, 4)), set(), id="3.5 to 3.4"
        ),
        pytest.param(
            Rollback(UpgradeStage.DOWNGRADING, three_members(V36, downgrade_to=V35)), set(), id="downgrade just enabled"
        ),
        pytest.param(Rollback(UpgradeStage.DOWNGRADING, READY_FOR_DOWNGRADE), {OLD_PROGRAM}, id="all versions lowered"),
        pytest.param(
            Rollback(UpgradeStage.DOWNGRADING, (*READY_FOR_DOWNGRADE[:2], MemberVersions("m3", EtcdVersion(3, 5, 30)))),
            {OLD_PROGRAM},
            id="a downgraded member reports no cluster version",
        ),
        pytest.param(DOWNGRADE_TO_ANOTHER_VERSION, set(), id="downgrade to another version"),
        pytest.param(Rollback(UpgradeStage.SETTLED, three_members(V35), old=None), set(), id="rollback finished"),
        pytest.param(Rollback(UpgradeStage.UNKNOWN, (MemberVersions("m1"),)), {OLD_PROGRAM}, id="no member responds"),
    ],
)
def test_available_rollback_paths(rollback: Rollback, available: set[RollbackPathName]) -> None:
    """These results were observed with real members. A rollback snapshot always adds one path and affects no other."""
    without_snapshot = rollback.paths()
    with_snapshot = rollback.paths(ROLLBACK_SNAPSHOT)

    assert {name for name, path in without_snapshot.items() if path.is_available} == available
    assert {name for name, path in with_snapshot.items() if path.is_available} == available | {SNAPSHOT}
    for path in (*without_snapshot.values(), *with_snapshot.values()):
        assert bool(path.steps) is path.is_available
        assert path.reason
    # On 3.5, members cannot restart after a downgrade is enabled, so no step may even mention the command.
    steps = [step for path in with_snapshot.values() for step in path.steps]
    assert any("downgrade enable" in step for step in steps) is (DOWNGRADE in available)
    assert list(without_snapshot) == [OLD_PROGRAM, DOWNGRADE, SNAPSHOT], "paths must be ordered by increasing data loss"


def test_reason_states_the_target_of_the_enabled_downgrade() -> None:
    """A user who requested another version must not conclude that a downgrade to that version is enabled."""
    paths = DOWNGRADE_TO_ANOTHER_VERSION.paths()

    assert "downgrade to 3.5" not in paths[OLD_PROGRAM].reason
    assert "3.6" in paths[DOWNGRADE].reason


def test_member_that_does_not_start_is_rolled_back_first() -> None:
    """The steps use the program recorded in the rollback snapshot, and skip members that still run the old version."""
    members = (member("m0", V36, cluster=V35), MemberVersions("m1"), member("m2", V35))

    steps = Rollback(UpgradeStage.IN_PROGRESS, members).paths(ROLLBACK_SNAPSHOT)[OLD_PROGRAM].steps

    assert [step.partition(":")[0] for step in steps[::2]] == ["m1", "m0"]
    assert "etcd:3.5.30-0" in steps[0]


def test_snapshot_path_reports_the_data_loss_and_rounds_the_restore_time_up() -> None:
    """Rounding down to the second would select an older snapshot."""
    second = ROLLBACK_SNAPSHOT.taken_at
    rollback_snapshot = replace(ROLLBACK_SNAPSHOT, taken_at=second + timedelta(milliseconds=300))
    next_second = f"{second + timedelta(seconds=1):%Y-%m-%dT%H:%M:%SZ}"

    path = Rollback(UpgradeStage.IN_PROGRESS, ONE_UPGRADED).paths(rollback_snapshot)[SNAPSHOT]

    assert "the last 5 h " in path.data_loss
    assert "100 revisions" in path.data_loss
    assert sum(step.endswith(f" --at {next_second} --allow-data-loss") for step in path.steps) == 2


def test_snapshot_of_a_kubeadm_cluster_is_restored_with_one_command() -> None:
    progress = UpgradeProgress(three_members(V36), UpgradeStage.SETTLED, V35, V36, V36)
    snapshot = replace(ROLLBACK_SNAPSHOT, kubernetes_versions=("1.33.4",))

    *_, path = evaluate_rollback_paths(
        RollbackFacts(progress, V35, get_platform("static-pod").advice, START_TIME, snapshot)
    )

    [step] = path.steps
    assert step.endswith("etcd-dr restore s --allow-data-loss --match-snapshot-version")
