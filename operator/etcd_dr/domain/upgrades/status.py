"""Determine the progress of an etcd upgrade, the next step, and the available rollback paths.

etcd increases the cluster version a few seconds after every listed member runs the new minor version (`monitorVersions`
in server/etcdserver). New features are disabled until then. There are three rollback paths:

1. Run the old binary on the existing data. This loses no data, but works only until the cluster version changes. After
   that, the old binary exits with "invalid downgrade".
2. Run `downgrade enable`, wait for every member, and then run the old binary. This loses no data, but requires etcd 3.6
   or later and goes back only one minor version. On 3.5, the command prevents all members from restarting.
3. Restore a pre-upgrade snapshot, which discards all later writes. This is the only option if the members no longer
   start, or to go back two minor versions. A post-upgrade snapshot does not work, because etcd cannot use data from a
   newer minor version.

Renamed settings must be reverted together with the binary, because the old version does not recognize the new names.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import NamedTuple

from etcd_dr.domain.cluster import Member, format_etcd_id, parse_etcd_id
from etcd_dr.domain.etcd_version import KNOWN_MINORS, EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import DATABASE_MEMBERSHIP_SINCE, RollbackSnapshot
from etcd_dr.domain.kubernetes_version import minor_releases
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.releases import MinorVersion, format_minor, next_minor_version, parse_minor
from etcd_dr.domain.text import format_count, format_duration, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

MIN_DOWNGRADE_VERSION: MinorVersion = (3, 6)
CLUSTER_VERSION_DELAY_SECONDS = 3.5
"""The delay between upgrading the last member and the change of the cluster version, measured on 3.6 and 3.7."""
_MAX_MEMBER_LIST_AGE = timedelta(days=7)
"""The maximum age at which a snapshot's member list is trusted. An older list may lack members added later."""


@dataclass(frozen=True, slots=True)
class MemberVersions:
    """The versions that one member reports.

    `server` is None if the member is unreachable. `cluster` and `storage` are None if the member does not report them.
    """

    label: str
    server: EtcdVersion | None = None
    cluster: MinorVersion | None = None
    storage: MinorVersion | None = None
    downgrade_to: MinorVersion | None = None


class UpgradeStage(StrEnum):
    """The stage of an etcd upgrade.

    `SETTLED` means that all members run the same minor version and the cluster version matches it. `FINALIZING` means
    that all members run the new minor version, but the cluster version has not changed yet.
    """

    SETTLED = "settled"
    IN_PROGRESS = "under-way"
    FINALIZING = "last-moment"
    DOWNGRADING = "going-back"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class UpgradeProgress:
    """The members' running versions and the current upgrade stage.

    `old` is the minor version to roll back to, or None if no previous version was detected.
    """

    members: Sequence[MemberVersions]
    stage: UpgradeStage
    old: MinorVersion | None = None
    new: MinorVersion | None = None
    cluster: MinorVersion | None = None

    @classmethod
    def of(
        cls,
        health: ClusterCheck,
        *,
        rollback_snapshot: RollbackSnapshot | None = None,
        excluded_ids: Collection[int] = (),
    ) -> UpgradeProgress:
        """Determine the progress of an upgrade from a health check.

        If the upgrade is complete, the old version is taken from `rollback_snapshot`.
        """
        members = tuple(sorted(_member_versions(health, excluded_ids), key=lambda member: member.label))
        running = sorted({member.server.major_minor for member in members if member.server is not None})
        if not running:
            return cls(
                members, UpgradeStage.UNKNOWN, old=rollback_snapshot.version.major_minor if rollback_snapshot else None
            )
        cluster_versions = [member.cluster for member in members if member.cluster is not None]
        cluster = max(cluster_versions) if cluster_versions else running[0]
        target = next((member.downgrade_to for member in members if member.downgrade_to is not None), None)
        if target is not None:
            return cls(members, UpgradeStage.DOWNGRADING, target, running[-1], cluster)
        if len(running) > 1:
            return cls(members, UpgradeStage.IN_PROGRESS, running[0], running[-1], cluster)
        if cluster < running[0]:
            return cls(members, UpgradeStage.FINALIZING, cluster, running[0], cluster)
        previous = rollback_snapshot.version.major_minor if rollback_snapshot is not None else None
        return cls(
            members, UpgradeStage.SETTLED, previous if previous and previous < running[0] else None, running[0], cluster
        )

    @property
    def unreachable(self) -> tuple[str, ...]:
        return tuple(member.label for member in self.members if member.server is None)

    def running(self, minor: MinorVersion | None) -> tuple[str, ...]:
        return tuple(
            member.label for member in self.members if member.server is not None and member.server.major_minor == minor
        )

    def is_ready_for(self, member: MemberVersions, minor: MinorVersion) -> bool:
        """Return whether the member can be downgraded to `minor`, or already has been."""
        if member.server is not None and member.server.major_minor <= minor:
            return True
        return member.cluster is not None and member.cluster <= minor and (member.storage or minor) <= minor


def _member_versions(health: ClusterCheck, excluded_ids: Collection[int]) -> Iterator[MemberVersions]:
    rows = [(row.label, row.observation) for row in health.view.listed if row.member.id not in excluded_ids]
    for label, endpoint in rows or [
        (health.view.label_of(observation), observation) for observation in health.observation.endpoints
    ]:
        status = endpoint.latest_status if endpoint is not None else None
        if endpoint is None or status is None:
            yield MemberVersions(label)
            continue
        versions = endpoint.http.versions.value
        server = EtcdVersion.parse(status.version)
        storage = parse_minor(status.storage_version or (versions.storage if versions is not None else None))
        cluster = parse_minor(versions.cluster) if versions is not None else storage
        yield MemberVersions(label, server, cluster, storage, parse_minor(status.downgrade_to))


def find_reappeared_members(
    health: ClusterCheck, rollback_snapshot: RollbackSnapshot | None, *, removed_ids: Collection[int] = ()
) -> Mapping[str, tuple[Member, ...]]:
    """Find removed members that reappeared after an etcd upgrade because of stale database records.

    Returns them grouped by the label of the running member that reports them. `removed_ids` contains the member IDs
    from the stale records. Members that respond to requests are never considered removed.
    """
    member_lists: dict[str, tuple[Member, ...]] = {}
    valid_ids: set[int] = set()
    for endpoint, status in health.view.statuses:
        version = EtcdVersion.parse(status.version)
        members = endpoint.members.value.members if endpoint.members.value is not None else ()
        if version is not None and version.major_minor < DATABASE_MEMBERSHIP_SINCE:
            valid_ids |= {member.id for member in members}
        elif members:
            member_lists[health.view.label_of(endpoint)] = members
    if rollback_snapshot is not None and health.now - rollback_snapshot.taken_at <= _MAX_MEMBER_LIST_AGE:
        valid_ids |= {member_id for text in rollback_snapshot.members if (member_id := parse_etcd_id(text)) is not None}
    elif not valid_ids and member_lists:
        valid_ids = set.intersection(*({member.id for member in members} for members in member_lists.values()))
    valid_ids = (valid_ids - set(removed_ids)) | {status.member_id for _, status in health.view.statuses}
    reappeared = {
        label: tuple(member for member in members if member.id not in valid_ids and member.name)
        for label, members in member_lists.items()
    }
    return {label: members for label, members in reappeared.items() if members}


class UpgradeAdvice(NamedTuple):
    summary: str
    next_step: str


def advise(progress: UpgradeProgress, reappeared: Mapping[str, tuple[Member, ...]]) -> UpgradeAdvice:
    if reappeared:
        return _advise_on_reappeared_members(progress, reappeared)
    if progress.stage is UpgradeStage.UNKNOWN or progress.unreachable:
        return _advise_on_unreachable_members(progress)
    if progress.stage is UpgradeStage.IN_PROGRESS:
        return _advise_during_upgrade(progress)
    if progress.stage is UpgradeStage.FINALIZING:
        return _advise_while_finalizing(progress)
    if progress.stage is UpgradeStage.DOWNGRADING:
        return _advise_during_downgrade(progress)
    return _advise_when_settled(progress)


def _advise_on_reappeared_members(
    progress: UpgradeProgress, by_reporter: Mapping[str, tuple[Member, ...]]
) -> UpgradeAdvice:
    names = ", ".join(sorted({format_member(member) for members in by_reporter.values() for member in members}))
    rollback_hint = ""
    if progress.stage in (UpgradeStage.IN_PROGRESS, UpgradeStage.FINALIZING):
        rollback_hint = hint(
            "You can still roll back without data loss. You do not need to run `downgrade enable`. To see the "
            "steps, run:",
            ShellCommand("etcd-dr upgrade rollback-plan"),
        )
    return UpgradeAdvice(
        f"previously removed members have reappeared in the member list of {', '.join(by_reporter)}: {names}",
        hint(
            "Stop the upgrade. Do not remove these members yet. Removing them can crash all etcd 3.6 "
            "members and prevent them from restarting.",
            rollback_hint,
            "To see how to fix the member list, run:",
            ShellCommand(f"etcd-dr upgrade check --to {_format_optional_minor(progress.new) or '3.6'}"),
        ),
    )


def _advise_on_unreachable_members(progress: UpgradeProgress) -> UpgradeAdvice:
    if progress.stage is UpgradeStage.UNKNOWN:
        summary = "no member is responding"
        instruction = "Diagnose the members:"
    else:
        running = sorted({member.server.major_minor for member in progress.members if member.server})
        summary = (
            f"{', '.join(progress.unreachable)} {singular_or_plural(len(progress.unreachable), 'is', 'are')} not "
            "responding; the "
            f"other members run etcd {' and '.join(map(format_minor, running))}"
        )
        instruction = "Do not continue the upgrade until all members respond. Diagnose the members:"
    return UpgradeAdvice(
        summary,
        hint(
            instruction,
            ShellCommand("etcd-dr doctor"),
            "To list the rollback paths, run:",
            ShellCommand("etcd-dr upgrade rollback-plan"),
        ),
    )


def _advise_during_upgrade(progress: UpgradeProgress) -> UpgradeAdvice:
    old = _format_optional_minor(progress.old)
    new = _format_optional_minor(progress.new)
    remaining = progress.running(progress.old)
    health_hint = ""
    if len(remaining) > 1:
        health_hint = hint(
            "Before you upgrade the next member, check that the new version is healthy:",
            ShellCommand("etcd-dr status health"),
        )
    return UpgradeAdvice(
        f"an upgrade from {old} to {new} is in progress (upgraded: "
        f"{', '.join(progress.running(progress.new))}; remaining: {', '.join(remaining)})",
        hint(
            health_hint,
            f"Keep {''.join(remaining[-1:])} on {old} until you are sure that you will not roll back. About "
            f"{CLUSTER_VERSION_DELAY_SECONDS:g} s after the last member is upgraded to {new}, the cluster version "
            f"changes, and etcd {old} can no longer start on the existing data. After that, a rollback requires "
            "etcd's downgrade procedure or a restore from a snapshot.",
        ),
    )


def _advise_while_finalizing(progress: UpgradeProgress) -> UpgradeAdvice:
    new = _format_optional_minor(progress.new)
    return UpgradeAdvice(
        f"all members run etcd {new}, but the cluster version is still {_format_optional_minor(progress.old)}",
        hint(
            f"The cluster version normally changes within {CLUSTER_VERSION_DELAY_SECONDS:g} s. If it does not, either "
            "a downgrade is still enabled or a removed member has reappeared in the member list. To check "
            "for both causes, run:",
            ShellCommand(f"etcd-dr upgrade check --to {new}"),
        ),
    )


def _advise_during_downgrade(progress: UpgradeProgress) -> UpgradeAdvice:
    old = _format_optional_minor(progress.old)
    waiting = [member.label for member in progress.members if not progress.is_ready_for(member, progress.old or (0, 0))]
    if waiting:
        return UpgradeAdvice(
            f"a downgrade to {old} is enabled, but not every member is ready for it (waiting for {', '.join(waiting)})",
            hint("Wait a few seconds, then check again:", ShellCommand("etcd-dr upgrade status")),
        )
    return UpgradeAdvice(
        f"a downgrade to {old} is enabled, and every member is ready for it",
        hint(
            "Switch the members to the old version one at a time. To see the steps, run:",
            ShellCommand(f"etcd-dr upgrade rollback-plan --to {old}"),
        ),
    )


def _advise_when_settled(progress: UpgradeProgress) -> UpgradeAdvice:
    new = _format_optional_minor(progress.new)
    if progress.old is not None:
        return UpgradeAdvice(
            f"the upgrade from {format_minor(progress.old)} is complete; all members run etcd {new}",
            hint(
                "Pre-upgrade snapshots can be restored only with the old etcd version. Take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )

    next_minor = next_minor_version(progress.new or (0, 0))
    if next_minor in KNOWN_MINORS:
        next_step = hint(
            "To check the next upgrade, run:", ShellCommand(f"etcd-dr upgrade check --to {format_minor(next_minor)}")
        )
    else:
        next_step = hint(
            "This release of etcd-dr has no upgrade checks for the next minor version of etcd. To check "
            "the cluster's health, run:",
            ShellCommand("etcd-dr status health"),
        )
    return UpgradeAdvice(f"no upgrade is in progress; all members run etcd {new}", next_step)


class RollbackPathName(StrEnum):
    OLD_PROGRAM = "old-program"
    DOWNGRADE = "downgrade"
    SNAPSHOT = "snapshot"


@dataclass(frozen=True, slots=True)
class RollbackPath:
    """A procedure for rolling back an upgrade. `steps` is empty if the path is unavailable."""

    name: RollbackPathName
    is_available: bool
    data_loss: str
    reason: str
    steps: tuple[str, ...] = ()

    @classmethod
    def lossless(
        cls, name: RollbackPathName, blockers: Sequence[tuple[object, str]], reason: str, steps: Iterable[str]
    ) -> RollbackPath:
        """Create a rollback path that loses no data.

        `blockers` contains (condition, message) pairs. If any condition is true, the path is unavailable, and the
        message of the first true condition is used as the reason.
        """
        blocker = next((message for applies, message in blockers if applies), "")
        return cls(name, not blocker, "nothing", blocker or reason, () if blocker else tuple(steps))


@dataclass(frozen=True, slots=True)
class RollbackFacts:
    """The inputs for evaluating the rollback paths to the minor version `target`.

    `downgrade_error` is etcd's reason for rejecting a downgrade. It is empty if etcd would accept the downgrade, and
    None if validation was not requested. `revision` is the cluster's current revision, or None if no member responds.
    `store_problem` is the reason why the store could not be searched for a rollback snapshot.
    """

    progress: UpgradeProgress
    target: MinorVersion
    platform: PlatformAdvice
    now: datetime
    rollback_snapshot: RollbackSnapshot | None = None
    downgrade_error: str | None = None
    revision: int | None = None
    store_problem: str = ""

    @property
    def members_to_roll_back(self) -> list[MemberVersions]:
        return [
            member
            for member in self.progress.members
            if member.server is None or member.server.major_minor > self.target
        ]


def evaluate_rollback_paths(facts: RollbackFacts) -> tuple[RollbackPath, ...]:
    return (_old_binary_path(facts), _downgrade_path(facts), _snapshot_path(facts))


def _old_binary_path(facts: RollbackFacts) -> RollbackPath:
    progress = facts.progress
    target = format_minor(facts.target)
    cluster = facts.progress.cluster
    is_downgrading = progress.stage is UpgradeStage.DOWNGRADING
    is_finalizing = progress.stage is UpgradeStage.FINALIZING
    is_downgrading_to_target = is_downgrading and progress.old == facts.target
    waiting = ", ".join(
        member.label for member in facts.members_to_roll_back if not progress.is_ready_for(member, facts.target)
    )
    blockers = (
        (not facts.members_to_roll_back, f"No member runs a version newer than {target}."),
        (
            is_downgrading_to_target and waiting,
            (
                f"A downgrade to {target} is enabled, but not all members are ready to be rolled back (waiting "
                f"for {waiting}). Each member must be running the new etcd version and report cluster version "
                f"{target} and storage version {target}."
            ),
        ),
        (
            not is_downgrading_to_target and cluster and cluster > facts.target,
            (
                f"The cluster version changed to {_format_optional_minor(cluster)} when the last member was upgraded. "
                "etcd "
                f'{target} can no longer start on this data and would exit with an "invalid downgrade" error.'
            ),
        ),
    )
    reason = (
        f"A downgrade to {target} is enabled, and every member is ready for it."
        if is_downgrading
        else f"The cluster version is still {target}."
    )
    if cluster is None:
        reason = (
            "The cluster version is unknown because no member is responding. This method is safe to try, but works "
            f"only if the cluster version is still {target}. If the cluster version is newer, the old etcd binary "
            'exits immediately with an "invalid downgrade" error. If you see this error, start the new version '
            "again."
        )
    elif is_finalizing:
        reason = hint(
            reason,
            f"The cluster version changes about {CLUSTER_VERSION_DELAY_SECONDS:g} s after the last member starts. If "
            "it does "
            "not change, check the upgrade status:",
            ShellCommand("etcd-dr upgrade status"),
        )
    return RollbackPath.lossless(
        RollbackPathName.OLD_PROGRAM, blockers, reason, _binary_swap_steps(facts, facts.members_to_roll_back)
    )


def _binary_swap_steps(facts: RollbackFacts, members: Iterable[MemberVersions]) -> Iterator[str]:
    """Yield the instructions for switching each member back to the old etcd binary.

    Unreachable members come first, because restarting them does not affect clients.
    """
    rollback_snapshot = facts.rollback_snapshot
    is_cluster_reachable = facts.progress.cluster is not None
    release = (
        str(rollback_snapshot.version)
        if rollback_snapshot is not None
        else f"{format_minor(facts.target)} (latest patch)"
    )
    for member in sorted(members, key=lambda member: member.server is not None):
        program = rollback_snapshot.programs.get(member.label, "") if rollback_snapshot is not None else ""
        yield f"{member.label}: {facts.platform.change_version_hint(release, program=program)}"
        if is_cluster_reachable:
            yield hint(
                f"Wait until {member.label} is serving requests before you continue:",
                ShellCommand("etcd-dr status health"),
            )
    if not is_cluster_reachable:  # Check only at the end, because the first member may lack quorum.
        yield hint("Check that the members are serving requests:", ShellCommand("etcd-dr status health"))


def _downgrade_path(facts: RollbackFacts) -> RollbackPath:
    progress = facts.progress
    target = format_minor(facts.target)
    downgrade_command = facts.platform.downgrade
    new = progress.new or facts.target
    running = format_minor(new)
    minor_distance = new[1] - facts.target[1]
    unreachable = ", ".join(progress.unreachable)
    blockers = (
        (progress.new is None, "No member is responding."),
        (not facts.members_to_roll_back, f"No member runs a version newer than {target}."),
        (
            progress.stage is UpgradeStage.DOWNGRADING,
            f"A downgrade to {_format_optional_minor(progress.old) or target} is already enabled.",
        ),
        (
            progress.cluster and progress.cluster <= facts.target,
            "You do not need to enable a downgrade, because the old etcd version can start on the existing data.",
        ),
        (
            new < MIN_DOWNGRADE_VERSION,
            (
                f"Do not run `downgrade enable` on etcd {running}. Although the command appears to fail, it "
                f"prevents all {running} members from restarting. If authentication is disabled, you can instead "
                "start etcd 3.4.32 or later with --next-cluster-version-compatible on the existing data."
            ),
        ),
        (
            minor_distance != 1,
            (
                f"Cannot downgrade from {running} to {target}. etcd can be downgraded by only one minor version "
                "at a time."
            ),
        ),
        (
            unreachable,
            hint(
                f"No response from {unreachable}. etcd would accept the request, but the downgrade cannot proceed "
                f"until all members are running etcd {running} again. Diagnose the members first:",
                ShellCommand("etcd-dr doctor"),
            ),
        ),
        (facts.downgrade_error, f"etcd rejects the downgrade: {facts.downgrade_error}"),
    )
    validation_note = (
        " The downgrade has not been checked with `downgrade validate`." if facts.downgrade_error is None else ""
    )
    steps = (
        hint("Validate the downgrade (this makes no changes):", ShellCommand(downgrade_command(f"validate {target}"))),
        hint("Enable the downgrade:", ShellCommand(downgrade_command(f"enable {target}"))),
        hint(
            f"Wait a few seconds, until every member reports {target} as its cluster version and storage version:",
            ShellCommand("etcd-dr upgrade status"),
        ),
        *_binary_swap_steps(facts, progress.members),
        hint(
            f"The downgrade finishes automatically when all members run {target}. To stay on the new version "
            "instead, cancel the downgrade:",
            ShellCommand(downgrade_command("cancel")),
        ),
    )
    return RollbackPath.lossless(
        RollbackPathName.DOWNGRADE,
        blockers,
        f"All members run etcd {running}, which supports downgrading to the previous minor version.{validation_note}",
        steps,
    )


def _snapshot_path(facts: RollbackFacts) -> RollbackPath:
    rollback_snapshot = facts.rollback_snapshot
    if rollback_snapshot is None:
        explanation = (
            f"No verified snapshot of etcd {format_minor(facts.target)} is pinned. A snapshot taken after the upgrade "
            "cannot be used to roll back. Check whether an older snapshot still exists:"
        )
        if facts.store_problem:
            explanation = (
                f"Cannot look for a rollback snapshot because the store is unavailable: {facts.store_problem}. "
                "Check the store:"
            )
        return RollbackPath(
            RollbackPathName.SNAPSHOT,
            is_available=False,
            data_loss="all writes since the snapshot was taken",
            reason=hint(explanation, ShellCommand("etcd-dr snapshot list")),
        )
    revisions = (facts.revision or 0) - rollback_snapshot.revision
    revision_note = f" ({format_count(revisions, 'revision')})" if revisions > 0 else ""
    data_loss = f"all writes after the snapshot, whose age is unknown{revision_note}"
    if rollback_snapshot.lag is not None:
        age = facts.now - rollback_snapshot.taken_at + rollback_snapshot.lag
        data_loss = f"all writes made in the last {format_duration(age)}{revision_note}"
    return RollbackPath(
        RollbackPathName.SNAPSHOT,
        is_available=True,
        data_loss=data_loss,
        reason=f"Snapshot {rollback_snapshot.id} was taken from etcd {rollback_snapshot.version}.",
        steps=_restore_steps(facts, rollback_snapshot),
    )


def _restore_steps(facts: RollbackFacts, rollback_snapshot: RollbackSnapshot) -> tuple[str, ...]:
    command = facts.platform.version_rollback_command(str(rollback_snapshot.id))
    if command and len(minor_releases(rollback_snapshot.kubernetes_versions)) == 1:
        identity = " --identity FILE" if rollback_snapshot.is_encrypted else ""
        kubernetes = " and ".join(rollback_snapshot.kubernetes_versions)
        versions = f"etcd {rollback_snapshot.version} and Kubernetes {kubernetes}"
        return (hint(f"Restore the data, and return every node to {versions}:", ShellCommand(command + identity)),)
    # Recovery discards the data of members that fail to start only if `--at` is specified. A snapshot ID is not
    # sufficient.
    restore_flags = (
        f"--at {rollback_snapshot.taken_at + timedelta(microseconds=999_999):%Y-%m-%dT%H:%M:%SZ} --allow-data-loss"
    )
    run_step = hint("Run the recovery:", ShellCommand(f"etcd-dr recover run {restore_flags}"))
    if rollback_snapshot.is_encrypted:
        run_step = hint(
            "Run the recovery with the age identity (private key) that decrypts the snapshot:",
            ShellCommand(f"etcd-dr recover run {restore_flags} --identity FILE"),
        )
    return (
        hint(
            "Use this method only as a last resort to recover the cluster.",
            f"On every node, roll back to etcd {rollback_snapshot.version}.",
            facts.platform.change_version_hint(str(rollback_snapshot.version)),
        ),
        hint(
            "Review the recovery plan (this makes no changes):", ShellCommand(f"etcd-dr recover plan {restore_flags}")
        ),
        run_step,
    )


def format_member(member: Member) -> str:
    return f"{member.name} ({format_etcd_id(member.id)})"


def _format_optional_minor(minor: MinorVersion | None) -> str:
    return "" if minor is None else format_minor(minor)
