"""Rules for data file problems that surface only when a member is restarted or upgraded.

`upgrade check` reports these problems. `status health` and `doctor` also report them, so that users can fix them early.
docs/concepts/upgrade-checks.md explains each problem and lists the tested releases.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated, upgrade_rule
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.upgrade_facts import DATABASE_MEMBERSHIP_SINCE, UpgradeFacts
from etcd_dr.domain.members import v2_keys
from etcd_dr.domain.members.cluster_view import ListedMember
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.releases import format_minor, parse_minor
from etcd_dr.domain.nodes.removed_settings import serves_v2
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from etcd_dr.hints import ShellCommand, hint

_MIN_UPTIME_SECONDS = 120
_UNFINISHED_DOWNGRADE = FindingCode(
    "etcd.downgrade_open",
    "critical, warning",
    "A downgrade was enabled but never finished. etcd 3.5 members cannot be restarted. Members also fail to start "
    "if `etcdutl` restores them from a snapshot taken after the downgrade was enabled.",
    "Do not restart any member. Run `etcdctl downgrade cancel` with etcdctl 3.6 or later. On etcd 3.5, the command "
    "reports a timeout but succeeds. Then take a new snapshot.",
    "The `cluster/downgrade` record in the database. On etcd 3.6 and later, the downgrade status that the members "
    "report.",
)


def describe_downgrade(target: str, *, running: EtcdVersion | None, commands: PlatformAdvice) -> RuleMatch:
    """Return a rule match that describes an unfinished downgrade to the version `target`.

    If the running etcd version is unknown, the downgrade is assumed to prevent members from restarting.
    """
    if running is None or _prevents_restart(target, running):
        return RuleMatch(
            f"an unfinished downgrade to {target} prevents etcd 3.5 members from restarting",
            hint(
                "Do not restart any member until the downgrade is canceled. Use etcdctl 3.6 or later, because "
                "etcdctl 3.5 does not have this command. The command reports a timeout but succeeds:",
                ShellCommand(commands.cancel_downgrade_on_3_5()),
                "Then take a new snapshot so that etcd-dr can confirm that the downgrade was canceled:",
                ShellCommand("etcd-dr snapshot save"),
                "Snapshots taken after the downgrade was enabled are also affected. If you restore such a snapshot "
                "with etcdutl, etcd 3.5 fails to start. Use `etcd-dr restore` instead, which cancels the "
                "downgrade in the restored copy.",
            ),
            evidence={"target": target},
            severity=Severity.CRITICAL,
        )
    return RuleMatch(
        f"a downgrade to {target} is enabled and has not finished, so the cluster keeps using the older protocol",
        hint(
            f"The downgrade finishes automatically a few seconds after the last member runs {target}. Check its "
            "progress:",
            ShellCommand("etcd-dr upgrade status"),
        ),
        evidence={"target": target},
        severity=Severity.WARNING,
    )


def _prevents_restart(target: str, running: EtcdVersion) -> bool:
    """Return whether an unfinished downgrade to `target` prevents members from restarting.

    This happens on etcd 3.5, which accepts a downgrade to 3.4 but cannot complete it. A downgrade from 3.6 to 3.5 is
    supported.
    """
    return running.major_minor < (3, 6) and (parse_minor(target) or (0, 0)) < running.major_minor


@upgrade_rule(_UNFINISHED_DOWNGRADE)
def unfinished_downgrade_before_upgrade(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    databases = ((member.label, member.records.database) for member in upgrade.members if member.records is not None)
    target_by_member = {label: database.versions.downgrade_to for label, database in databases if database is not None}
    targets = [target for target in target_by_member.values() if target is not None]
    if targets:
        match = describe_downgrade(targets[0], running=upgrade.running, commands=upgrade.platform)
        runs_target = parse_minor(targets[0]) == upgrade.running.major_minor
        yield replace(
            match,
            severity=Severity.WARNING if runs_target else Severity.CRITICAL,
            evidence={
                **match.evidence,
                "databases": comma_separated(label for label, target in target_by_member.items() if target),
            },
        )


@rule.cluster(_UNFINISHED_DOWNGRADE)
def unfinished_downgrade(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report an etcd downgrade that was enabled but has not finished.

    Before etcd 3.6, a member's status does not show whether a downgrade is enabled. For those versions, the rule reads
    the downgrade target from the newest snapshot.
    """
    running = check.view.lowest_version
    newest = check.snapshots.newest if check.snapshots is not None else None
    target = next((status.downgrade_to for _, status in check.view.statuses if status.downgrade_to), None)
    if target is None and running is not None and newest is not None and is_from_cluster(check, newest):
        stored_target = newest.database.downgrade_to
        target = stored_target if stored_target is not None and _prevents_restart(stored_target, running) else None
    if target is not None:
        yield describe_downgrade(target, running=running, commands=check.commands)


@rule.hosts(_UNFINISHED_DOWNGRADE)
def unfinished_downgrade_on_nodes(observation: HostsObservation) -> Iterator[RuleMatch]:
    """Report an unfinished downgrade found in the nodes' database files (etcd 3.5 and earlier).

    All members store the same downgrade record, so only the first affected node is reported.
    """
    if any(finding.code == _UNFINISHED_DOWNGRADE.name for finding in observation.health):
        return
    for node in observation.nodes:
        database = node.records.database if node.records is not None else None
        running = EtcdVersion.parse(node.etcd_version or "") if node.etcd is not None else None
        target = database.versions.downgrade_to if database is not None else None
        if target is not None and running is not None and _prevents_restart(target, running):
            match = describe_downgrade(target, running=running, commands=observation.commands)
            yield replace(match, evidence={**match.evidence, "node": node.name})
            return


@rule.cluster(
    FindingCode(
        "etcd.version_held_back",
        "warning",
        "The storage version has not been updated several minutes after all members were upgraded to a new minor "
        "version.",
        "Check whether a removed member has reappeared in the member list. Such a member never reports its version. "
        "Also check for an unfinished downgrade.",
        "The storage version that members report on etcd 3.6 and later, compared with their binary version.",
        may_be_transient=True,
    )
)
def outdated_storage_version(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report a storage version that is older than the etcd version that all members run.

    etcd normally updates the storage version within seconds after the last member is upgraded (server/etcdserver,
    monitorVersions).
    """
    version_pairs = set()
    for endpoint, status in check.view.statuses:
        metrics = endpoint.http.metrics.value
        started_at = metrics.process_started_at if metrics is not None else None
        if status.downgrade_to or started_at is None or check.now.timestamp() - started_at < _MIN_UPTIME_SECONDS:
            return
        version = EtcdVersion.parse(status.version)
        version_pairs.add((version.major_minor if version is not None else None, parse_minor(status.storage_version)))
    minor, storage = version_pairs.pop() if len(version_pairs) == 1 else (None, None)
    if minor is not None and storage is not None and minor >= (3, 6) and storage < minor:
        yield RuleMatch(
            f"all members run etcd {format_minor(minor)}, but the storage version is still {format_minor(storage)}",
            hint(
                "Previously removed members may have reappeared. Compare the member list with your nodes. Before "
                "you remove any member, run the upgrade check and read its instructions:",
                ShellCommand(f"etcd-dr upgrade check --to {format_minor(minor)}"),
            ),
            evidence={"running": format_minor(minor), "storage": format_minor(storage)},
        )


_REMOVED = FindingCode(
    "members.removed_in_database",
    "warning, critical, info",
    "A database still lists removed members. etcd 3.6 treats them as current members, and etcd 3.7 counts them as "
    "voting members. The severity is `info` on etcd 3.4, and `critical` if you are upgrading to an affected version.",
    "Before the upgrade, start each member once with etcd 3.5.26 or a later 3.5 release. On etcd 3.6, wait until "
    "every member has written a new raft snapshot before you remove the stale members. Otherwise, all members crash.",
    "The databases in the latest snapshot and on the nodes, compared with the member list and the raft configuration.",
)
_LEARNER = FindingCode(
    "members.learner_in_database",
    "info, critical",
    "A database still lists a promoted member as a learner. etcd 3.6 may demote the member or fail to start. The "
    "severity is `critical` before an upgrade to 3.6.",
    "Before the upgrade, start each member with etcd 3.5.26 or a later 3.5 release. Then restart the affected "
    "members a second time.",
    "The databases in the latest snapshot and on the nodes, compared with the raft configuration that they contain.",
)


def _describe_stale_records(
    records: tuple[MisrecordedMember, ...], *, owner: str, running: EtcdVersion | None, commands: PlatformAdvice
) -> Iterator[RuleMatch]:
    for advice in membership_advice(records, owner=owner, version=running, platform=commands):
        if advice.kind is not ActualRole.LEARNER:  # Learners are reported as `member.never_votes`.
            yield RuleMatch(
                advice.summary,
                advice.next_step,
                evidence={
                    "members": comma_separated(
                        record.name_and_id for record in records if record.actual_role is advice.kind
                    )
                },
                code=(_REMOVED if advice.kind is ActualRole.REMOVED else _LEARNER).name,
                severity=Severity.INFO if advice.is_informational else None,
            )


@upgrade_rule(_REMOVED, _LEARNER)
def stale_records_before_upgrade(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    target_trusts_database = bool(upgrade.minors) and upgrade.target.minor >= DATABASE_MEMBERSHIP_SINCE
    owners_by_records: dict[frozenset[MisrecordedMember], list[str]] = {}
    for member, stale_records in upgrade.misrecorded:
        owners_by_records.setdefault(frozenset(stale_records), []).append(member.label)
    for shared_records, owners in owners_by_records.items():
        stale_records = tuple(sorted(shared_records, key=lambda record: (record.name, record.id)))
        for match in _describe_stale_records(
            stale_records, owner=comma_separated(owners), running=upgrade.running, commands=upgrade.platform
        ):
            evidence = {**match.evidence, "databases": comma_separated(owners)}
            yield replace(
                match, evidence=evidence, severity=Severity.CRITICAL if target_trusts_database else match.severity
            )


@rule.hosts(_REMOVED, _LEARNER)
def stale_records_on_nodes(observation: HostsObservation) -> Iterator[RuleMatch]:
    reported_codes = {finding.code for finding in observation.health}
    for node in observation.nodes:
        running = EtcdVersion.parse(node.etcd_version or "") if node.etcd is not None else None
        if node.records is None or running is None:
            continue
        live_members = (
            observation.members if observation.members and running.major_minor < DATABASE_MEMBERSHIP_SINCE else None
        )
        stale_records = node.records.misrecorded(live_members)
        commands = observation.commands
        for match in _describe_stale_records(stale_records, owner=node.name, running=running, commands=commands):
            if match.code not in reported_codes:
                reported_codes.add(match.code)
                yield replace(match, evidence={**match.evidence, "node": node.name})


@rule.cluster(_REMOVED, _LEARNER)
def stale_records_in_snapshot(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report stale member records in the cluster's newest snapshot.

    Some etcd versions delete the records of removed members at startup. These records are not reported if every member
    runs such a version and has restarted since the snapshot was taken. A stale learner record takes two restarts to
    fix, so it is reported until a newer snapshot confirms the fix.
    """
    newest = check.snapshots.newest if check.snapshots else None
    if newest is None or not is_from_cluster(check, newest):
        return
    stale_records = newest.database.misrecorded_members
    if stale_records and all_databases_repaired(check, since=newest.taken_at):
        stale_records = tuple(record for record in stale_records if not record.is_removed)
    if not stale_records:
        return
    running = check.view.lowest_version
    owner = newest.source.member_name or newest.source.member_id or "a member"
    for match in _describe_stale_records(stale_records, owner=owner, running=running, commands=check.commands):
        yield replace(match, evidence={**match.evidence, "snapshot_id": newest.id})


def is_from_cluster(check: ClusterCheck, snapshot: Manifest) -> bool:
    """Return whether the snapshot was taken from the cluster that is being checked.

    The cluster IDs are normally compared. For Talos snapshots, the member IDs are compared instead, because Talos does
    not report a cluster ID.
    """
    if snapshot.source.kind == "talos":
        return check.has_members_of(snapshot)
    return check.view.cluster_id is not None and snapshot.source.cluster_id == format_etcd_id(check.view.cluster_id)


def all_databases_repaired(check: ClusterCheck, *, since: datetime) -> bool:
    """Return whether all members started after `since` on an etcd version that repairs stored member lists."""

    def is_repaired(row: ListedMember) -> bool:
        version = EtcdVersion.parse(row.status.version) if row.status else None
        metrics = row.observation.http.metrics.value if row.observation else None
        started_at = metrics.process_started_at if metrics else None
        return bool(version and version.repairs_member_list and started_at and started_at > since.timestamp())

    return all(map(is_repaired, check.view.listed))


_V2_KEYS = FindingCode(
    v2_keys.V2_KEYS,
    "warning",
    "The cluster has keys in the v2 API. No snapshot contains them, and a restore or rebuild discards them.",
    "Move the clients to the v3 API, and export the keys until then. See `etcd-dr docs protect-other-clients`.",
    "The members' `/v2/keys` listing. For the readiness, the same listing at the time of the snapshot.",
)


@rule.cluster(_V2_KEYS)
def uncovered_v2_keys(check: ClusterCheck) -> Iterator[RuleMatch]:
    listings = (endpoint.http.v2_paths.value for endpoint, _ in check.view.statuses)
    if paths := next(filter(None, listings), None):
        evidence = {"paths": comma_separated(paths)}
        yield RuleMatch(v2_keys.NOT_COVERED, v2_keys.MIGRATION_HINT, evidence=evidence)


@rule.restore_source(_V2_KEYS)
def v2_keys_missing_from_source(_facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    if source.manifest.has_v2_keys:
        yield RuleMatch(v2_keys.NOT_COVERED, v2_keys.MIGRATION_HINT)


_V2_CONTENT = FindingCode(
    "etcd.v2_content",
    "warning, critical",
    "A member's store still contains v2 API keys, which prevent etcd 3.6 from starting. The severity is `critical` "
    "before an upgrade to 3.6.",
    "Migrate or delete the keys while etcd 3.5 is running. Then make each member write a new raft snapshot.",
    "The latest raft snapshot of each member (member/snap/*.snap).",
)


def _describe_v2_content(paths: tuple[str, ...], commands: PlatformAdvice) -> RuleMatch:
    # Users and roles are stored outside the key space, so `etcdctl rm` cannot delete them.
    auth_commands = {"/2/users": "user remove NAME", "/2/roles": "role remove NAME"}
    delete = auth_commands.get(paths[0]) or f"rm --recursive {shlex.quote(paths[0])}"
    return RuleMatch(
        f'the v2 store contains user data ({comma_separated(paths)}), so etcd 3.6 and later fail to start with "detected '
        'disallowed custom content in v2store"',
        hint(
            "Identify the clients that still use the v2 API, and migrate the data that you need to v3. Then delete "
            "the remaining data while etcd 3.5 runs with --enable-v2. If etcd uses TLS, add --ca-file, --cert-file "
            "and --key-file to this command:",
            ShellCommand(f"ETCDCTL_API=2 etcdctl {delete}"),
            "Then remove --enable-v2 and make each member write a new raft snapshot.",
            commands.force_raft_snapshot_hint(),
        ),
        evidence={"paths": comma_separated(paths)},
    )


@rule.hosts(_V2_CONTENT)
def v2_content_on_nodes(observation: HostsObservation) -> Iterator[RuleMatch]:
    for node in observation.nodes:
        snapshot = node.records.raft_snapshot if node.records is not None else None
        if snapshot is not None and snapshot.user_paths:
            yield replace(_describe_v2_content(snapshot.user_paths, observation.commands), member=node.name)


@upgrade_rule(_V2_CONTENT)
def v2_content_before_upgrade(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    for member in upgrade.members:
        snapshot = member.records.raft_snapshot if member.records is not None else None
        if snapshot is not None and snapshot.user_paths and upgrade.reaches(3, 6):
            yield replace(
                _describe_v2_content(snapshot.user_paths, upgrade.platform),
                member=member.label,
                severity=Severity.CRITICAL,
            )


@upgrade_rule(
    FindingCode(
        "upgrade.v2_requests",
        "critical",
        "The WAL contains v2 API requests written after the last raft snapshot. These requests crash the new etcd "
        "version at startup.",
        "Make each member write a new raft snapshot while the current version is running.",
        "The WAL of each member (member/wal).",
    )
)
def v2_requests_before_upgrade(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    """Report v2 requests in the WAL that would crash etcd after an upgrade.

    etcd 3.6 crashes on all v2 requests except internal ones. etcd 3.7.0 to 3.7.3 also crash on the internal requests
    that etcd 3.5 writes on every startup. See docs/concepts/upgrade-checks.md.
    """
    fatal_requests = {}
    for member in upgrade.members:
        if member.records is None or not member.records.requests:
            continue
        request = member.records.requests[0]
        if (upgrade.reaches(3, 6) and not request.is_internal) or upgrade.crashes_on_internal_v2_requests:
            fatal_requests[member.label] = request
    if not fatal_requests:
        return
    first = next(iter(fatal_requests.values()))
    is_v2_enabled = any(member.settings is not None and serves_v2(member.settings) for member in upgrade.members)
    renew = upgrade.platform.force_raft_snapshot_hint()
    newer_release_hint = hint(
        "Upgrade to etcd 3.7.4 or later instead, which skips these requests.",
        upgrade.platform.select_version_hint("3.7.4"),
    )

    summary = (
        f"etcd {upgrade.target} would crash at startup because the WAL of {comma_separated(fatal_requests)} contains "
        "v2 API "
        f"requests, such as {first}"
    )
    if first.method == "QGET":
        summary += " (on etcd 3.4 or with --enable-v2, every health probe writes a v2 request to the WAL)"

    steps = []
    if is_v2_enabled:
        steps.append(
            "Remove --enable-v2 first. While this flag is set, every health probe writes another v2 request to "
            "the WAL, which would crash the new etcd version."
        )
    if upgrade.reaches(3, 6):
        steps.append("Before the upgrade, make each member write a new raft snapshot.")
    else:
        steps += [newer_release_hint, "Alternatively, make each member write a new raft snapshot before the upgrade."]
    yield RuleMatch(
        summary,
        hint(
            *steps,
            renew,
            "Then run the check again:",
            ShellCommand(f"etcd-dr upgrade check --to {upgrade.requested_version}"),
        ),
        evidence={label: f"{request} at index {request.index}" for label, request in fatal_requests.items()},
    )


@upgrade_rule(
    FindingCode(
        "upgrade.storage_version",
        "critical, warning",
        "The storage version of the database is newer than the member's etcd version. For example, a 3.7 snapshot "
        "was restored on etcd 3.5. The severity is `warning` if the upgrade target matches the storage version.",
        "Upgrade directly to the etcd release that matches the storage version, or restore a snapshot taken with "
        "the current release.",
        "The `meta/storageVersion` record in each database.",
    )
)
def storage_version_before_upgrade(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    for member in upgrade.members:
        database = member.records.database if member.records is not None else None
        storage = parse_minor(database.versions.storage) if database is not None else None
        running = (member.running or upgrade.running).major_minor
        if storage is not None and storage > running:
            yield RuleMatch(
                f"the database has storage version {format_minor(storage)}, but the member runs etcd "
                f"{format_minor(running)}"
                + (
                    f"; etcd {upgrade.target} would fail to start on this database"
                    if upgrade.target.minor < storage
                    else ""
                ),
                hint(
                    f"A snapshot from etcd {format_minor(storage)} was restored on this member. Take a snapshot now:",
                    ShellCommand("etcd-dr snapshot save"),
                    f"Then upgrade directly to the latest {format_minor(storage)} release. Intermediate minor versions "
                    "cannot start on this database. Before you upgrade, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {format_minor(storage)}"),
                ),
                member=member.label,
                evidence={"storage": format_minor(storage), "running": format_minor(running)},
                severity=Severity.CRITICAL if upgrade.target.minor < storage else Severity.WARNING,
            )
