"""Rules on damage that lies in members' files and that nobody sees while they run: their next start,
or a newer etcd, brings it out.

- It is told whenever it is seen, by `health`, `doctor` and `upgrade check` alike, long before somebody upgrades.
- Why each of these breaks a cluster, and on which releases that was tried, is in docs/concepts/upgrade-checks.md.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.cluster import EtcdVersion, id_text
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.health.membership import advise
from etcd_dr.domain.health.upgrade_survey import BELIEVES_ITS_DATABASE, UpgradeSurvey, upgrade_rule
from etcd_dr.domain.members.cluster_view import ListedMember
from etcd_dr.domain.nodes.platforms import Platform, platform_named
from etcd_dr.domain.nodes.releases import minor_of, minor_text, serves_v2
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.stored_membership import Misrecorded, MisrecordedMember
from etcd_dr.hints import ShellCommand, hint

_DOWNGRADE_OPEN = Code(
    "etcd.downgrade_open",
    "critical, warning",
    "A downgrade was enabled but never finished. etcd 3.5 members cannot be restarted. Members also fail to start "
    "if `etcdutl` restores them from a snapshot taken after the downgrade was enabled.",
    "Do not restart any member. Run `etcdctl downgrade cancel` with etcdctl 3.6 or later. On etcd 3.5, the command "
    "reports a timeout but succeeds. Then take a new snapshot.",
    "The `cluster/downgrade` record in the database. On etcd 3.6 and later, the downgrade status that the members "
    "report.",
)


def describe_downgrade(target: str, *, running: EtcdVersion | None, commands: Platform) -> Found:
    """`running` None: not known, then the worse reading counts."""
    if running is None or _is_trap(target, running):
        return Found(
            f"an unfinished downgrade to {target} prevents etcd 3.5 members from restarting",
            hint(
                "Do not restart any member until the downgrade is canceled. Use etcdctl 3.6 or later, because "
                "etcdctl 3.5 does not have this command. The command reports a timeout but succeeds:",
                ShellCommand(commands.cancel_downgrade_of_old()),
                "Then take a new snapshot so that etcd-dr can confirm that the downgrade was canceled:",
                ShellCommand("etcd-dr snapshot save"),
                "Snapshots taken after the downgrade was enabled are also affected. If you restore such a snapshot "
                "with etcdutl, etcd 3.5 fails to start. Use `etcd-dr recover run` instead, which cancels the "
                "downgrade in the restored copy.",
            ),
            evidence={"target": target},
            severity=Severity.CRITICAL,
        )
    return Found(
        f"a downgrade to {target} is enabled and has not finished, so the cluster keeps using the older protocol",
        hint(
            f"The downgrade finishes automatically a few seconds after the last member runs {target}. Check its "
            "progress:",
            ShellCommand("etcd-dr upgrade status"),
            "To stay on the newer version, cancel the downgrade:",
            ShellCommand(commands.downgrade("cancel")),
        ),
        evidence={"target": target},
        severity=Severity.WARNING,
    )


def _is_trap(target: str, running: EtcdVersion) -> bool:
    """Whether members do not start again: 3.5 takes a downgrade to 3.4, and cannot make it. One to
    3.5 is how 3.6 goes back."""
    return running.minor_line < (3, 6) and (minor_of(target) or (0, 0)) < running.minor_line


@upgrade_rule(_DOWNGRADE_OPEN)
def downgrade_open_before(seen: UpgradeSurvey) -> Iterator[Found]:
    databases = ((member.label, member.records.database) for member in seen.members if member.records is not None)
    open_on = {label: found.versions.downgrade_to for label, found in databases if found is not None}
    targets = [target for target in open_on.values() if target is not None]
    if targets:
        found = describe_downgrade(targets[0], running=seen.running, commands=seen.commands)
        has_arrived = minor_of(targets[0]) == seen.running.minor_line
        yield replace(
            found,
            severity=Severity.WARNING if has_arrived else Severity.CRITICAL,
            evidence={**found.evidence, "databases": listing(label for label, target in open_on.items() if target)},
        )


@rule.cluster(_DOWNGRADE_OPEN)
def downgrade_open(seen: ClusterRound) -> Iterator[Found]:
    """What members of 3.6 say themselves; of older ones the newest snapshot tells."""
    running = seen.view.lowest_version
    newest = seen.snapshots.newest if seen.snapshots is not None else None
    told = next((status.downgrade_to for _, status in seen.view.statuses if status.downgrade_to), None)
    if told is None and running is not None and newest is not None and is_of_cluster(seen, newest):
        stored = newest.database.downgrade_to
        told = stored if stored is not None and _is_trap(stored, running) else None
    if told is not None:
        yield describe_downgrade(told, running=running, commands=seen.commands)


@rule.hosts(_DOWNGRADE_OPEN)
def downgrade_open_on_nodes(seen: HostsObservation) -> Iterator[Found]:
    """Of members older than 3.6, which do not tell it. All have the same record: the first one is enough."""
    if any(finding.code == _DOWNGRADE_OPEN.name for finding in seen.health):
        return
    for node in seen.nodes:
        database = node.records.database if node.records is not None else None
        running = EtcdVersion.parse(node.etcd_version or "") if node.etcd is not None else None
        target = database.versions.downgrade_to if database is not None else None
        if target is not None and running is not None and _is_trap(target, running):
            found = describe_downgrade(target, running=running, commands=platform_named(seen.platform))
            yield replace(found, evidence={**found.evidence, "node": node.name})
            return


@rule.cluster(
    Code(
        "etcd.version_held_back",
        "warning",
        "The storage version has not been updated several minutes after all members were upgraded to a new minor "
        "version.",
        "Check whether a removed member has reappeared in the member list. Such a member never reports its version. "
        "Also check for an unfinished downgrade.",
        "The storage version that members report on etcd 3.6 and later, compared with their binary version.",
        may_pass=True,
    )
)
def version_held_back(seen: ClusterRound) -> Iterator[Found]:
    """It rises within seconds once every listed member runs the new minor (server/etcdserver, monitorVersions)."""
    lines = set()
    for endpoint, status in seen.view.statuses:
        metrics = endpoint.http.metrics.value
        started_at = metrics.process_started_at if metrics is not None else None
        if status.downgrade_to or started_at is None or seen.now.timestamp() - started_at < _SETTLED_SECONDS:
            return
        version = EtcdVersion.parse(status.version)
        lines.add((version.minor_line if version is not None else None, minor_of(status.storage_version)))
    minor, stored = lines.pop() if len(lines) == 1 else (None, None)
    if minor is not None and stored is not None and minor >= (3, 6) and stored < minor:
        yield Found(
            f"all members run etcd {minor_text(minor)}, but the storage version is still {minor_text(stored)}",
            hint(
                "Previously removed members may have reappeared. Compare the member list with your nodes. Before "
                "you remove any member, run the upgrade check and read its instructions:",
                ShellCommand(f"etcd-dr upgrade check --to {minor_text(minor)}"),
            ),
            evidence={"running": minor_text(minor), "storage": minor_text(stored)},
        )


_SETTLED_SECONDS = 120


_REMOVED = Code(
    "members.removed_in_database",
    "warning, critical, info",
    "A database still lists removed members. etcd 3.6 treats them as current members, and etcd 3.7 counts them as "
    "voting members. The severity is `info` on etcd 3.4, and `critical` if you are upgrading to an affected version.",
    "Before the upgrade, start each member once with etcd 3.5.26 or a later 3.5 release. On etcd 3.6, wait until "
    "every member has written a new raft snapshot before you remove the stale members. Otherwise, all members crash.",
    "The databases in the latest snapshot and on the nodes, compared with the member list and the raft configuration.",
)
_LEARNER = Code(
    "members.learner_in_database",
    "info, critical",
    "A database still lists a promoted member as a learner. etcd 3.6 may demote the member or fail to start. The "
    "severity is `critical` before an upgrade to 3.6.",
    "Before the upgrade, start each member with etcd 3.5.26 or a later 3.5 release. Then restart the affected "
    "members a second time.",
    "The databases in the latest snapshot and on the nodes, compared with the raft configuration that they contain.",
)


def _misrecorded(
    found: tuple[MisrecordedMember, ...], *, owner: str, running: EtcdVersion | None, commands: Platform
) -> Iterator[Found]:
    for advice in advise(found, owner=owner, version=running, commands=commands):
        if advice.is_really is not Misrecorded.LEARNER:  # that is `member.never_votes`
            yield Found(
                advice.summary,
                advice.next_step,
                evidence={"members": listing(each.said for each in found if each.is_really is advice.is_really)},
                code=(_REMOVED if advice.is_really is Misrecorded.REMOVED else _LEARNER).name,
                severity=Severity.INFO if advice.is_note else None,
            )


@upgrade_rule(_REMOVED, _LEARNER)
def misrecorded_before(seen: UpgradeSurvey) -> Iterator[Found]:
    is_believed = bool(seen.minors) and seen.coming.minor >= BELIEVES_ITS_DATABASE
    alike: dict[frozenset[MisrecordedMember], list[str]] = {}
    for member, wrong in seen.misrecorded:
        alike.setdefault(frozenset(wrong), []).append(member.label)
    for found_in_all, owners in alike.items():
        wrong = tuple(sorted(found_in_all, key=lambda each: (each.name, each.id)))
        for found in _misrecorded(wrong, owner=listing(owners), running=seen.running, commands=seen.commands):
            evidence = {**found.evidence, "databases": listing(owners)}
            yield replace(found, evidence=evidence, severity=Severity.CRITICAL if is_believed else found.severity)


@rule.hosts(_REMOVED, _LEARNER)
def misrecorded_on_nodes(seen: HostsObservation) -> Iterator[Found]:
    """What the members' own files show, unless the newest snapshot told it."""
    told = {finding.code for finding in seen.health}
    for node in seen.nodes:
        running = EtcdVersion.parse(node.etcd_version or "") if node.etcd is not None else None
        if node.records is None or running is None:
            continue
        live = seen.members if seen.members and running.minor_line < BELIEVES_ITS_DATABASE else None
        wrong = node.records.misrecorded(live)
        commands = platform_named(seen.platform)
        for found in _misrecorded(wrong, owner=node.name, running=running, commands=commands):
            if found.code not in told:
                told.add(found.code)
                yield replace(found, evidence={**found.evidence, "node": node.name})


@rule.cluster(_REMOVED, _LEARNER)
def misrecorded(seen: ClusterRound) -> Iterator[Found]:
    """What the newest snapshot of this cluster shows, unless every member has cleared its database since.

    Learners need a second start, which only the next snapshot shows: they are told until then.
    """
    newest = seen.snapshots.newest if seen.snapshots else None
    if newest is None or not is_of_cluster(seen, newest):
        return
    wrong = newest.database.misrecorded_members
    if wrong and all_cleared(seen, since=newest.taken_at):
        wrong = tuple(each for each in wrong if not each.is_removed)
    if not wrong:
        return
    running = seen.view.lowest_version
    owner = newest.source.member_name or newest.source.member_id or "a member"
    for found in _misrecorded(wrong, owner=owner, running=running, commands=seen.commands):
        yield replace(found, evidence={**found.evidence, "snapshot_id": newest.id})


def is_of_cluster(seen: ClusterRound, newest: Manifest) -> bool:
    """Whether a snapshot was taken of the cluster in view. Talos tells no cluster id: then its members do."""
    if newest.source.kind == "talos":
        return seen.has_members_of(newest)
    return seen.view.cluster_id is not None and newest.source.cluster_id == id_text(seen.view.cluster_id)


def all_cleared(seen: ClusterRound, *, since: datetime) -> bool:
    """Whether every listed member was started, since then, with a release that clears its database."""

    def is_cleared(row: ListedMember) -> bool:
        version = EtcdVersion.parse(row.status.version) if row.status else None
        metrics = row.seen.http.metrics.value if row.seen else None
        started_at = metrics.process_started_at if metrics else None
        return bool(version and version.clears_member_list and started_at and started_at > since.timestamp())

    return all(map(is_cleared, seen.view.listed))


_V2_CONTENT = Code(
    "etcd.v2_content",
    "warning, critical",
    "A member's store still contains v2 API keys, which prevent etcd 3.6 from starting. The severity is `critical` "
    "before an upgrade to 3.6.",
    "Migrate or delete the keys while etcd 3.5 is running. Then make each member write a new raft snapshot.",
    "The latest raft snapshot of each member (member/snap/*.snap).",
)


def _v2_content(paths: tuple[str, ...], commands: Platform) -> Found:
    # Users and roles lie beside the keys, where `rm` does not reach.
    of_logins = {"/2/users": "user remove NAME", "/2/roles": "role remove NAME"}
    delete = of_logins.get(paths[0]) or f"rm --recursive {shlex.quote(paths[0])}"
    return Found(
        f'the v2 store contains user data ({listing(paths)}), so etcd 3.6 and later fail to start with "detected '
        'disallowed custom content in v2store"',
        hint(
            "Identify the clients that still use the v2 API, and migrate the data that you need to v3. Then delete "
            "the remaining data while etcd 3.5 runs with --enable-v2. If etcd uses TLS, add --ca-file, --cert-file "
            "and --key-file to this command:",
            ShellCommand(f"ETCDCTL_API=2 etcdctl {delete}"),
            "Then remove --enable-v2 and make each member write a new raft snapshot.",
            commands.renew_raft_snapshots(),
        ),
        evidence={"paths": listing(paths)},
    )


@rule.hosts(_V2_CONTENT)
def v2_content_on_nodes(seen: HostsObservation) -> Iterator[Found]:
    for node in seen.nodes:
        snapshot = node.records.raft_snapshot if node.records is not None else None
        if snapshot is not None and snapshot.users_content:
            yield replace(_v2_content(snapshot.users_content, platform_named(seen.platform)), member=node.name)


@upgrade_rule(_V2_CONTENT)
def v2_content_before(seen: UpgradeSurvey) -> Iterator[Found]:
    for member in seen.members:
        snapshot = member.records.raft_snapshot if member.records is not None else None
        if snapshot is not None and snapshot.users_content and seen.reaches(3, 6):
            yield replace(
                _v2_content(snapshot.users_content, seen.commands), member=member.label, severity=Severity.CRITICAL
            )


@upgrade_rule(
    Code(
        "upgrade.v2_requests",
        "critical",
        "The WAL contains v2 API requests written after the last raft snapshot. These requests crash the new etcd "
        "version at startup.",
        "Make each member write a new raft snapshot while the current version is running.",
        "The WAL of each member (member/wal).",
    )
)
def v2_requests_before(seen: UpgradeSurvey) -> Iterator[Found]:
    """3.6 ends at what it did not make itself; 3.7.0 to 3.7.3 also at what each start of a 3.5 member
    leaves (docs/concepts/upgrade-checks.md)."""
    wrong = {
        member.label: request
        for member in seen.members
        for request in (member.records.requests[:1] if member.records is not None else ())
        if (seen.reaches(3, 6) and not request.is_own) or seen.ends_at_own_requests
    }
    if not wrong:
        return
    first = next(iter(wrong.values()))
    makes_more = any(member.settings is not None and serves_v2(member.settings) for member in seen.members)
    renew = seen.commands.renew_raft_snapshots()
    passes_over = hint(
        "Upgrade to etcd 3.7.4 or later instead, which skips these requests.", seen.commands.choose_release("3.7.4")
    )
    yield Found(
        (
            f"etcd {seen.coming} would crash at startup because the WAL of {listing(wrong)} contains v2 API "
            f"requests, such as {first}"
        )
        + (
            " (on etcd 3.4 or with --enable-v2, every health probe writes a v2 request to the WAL)"
            if first.method == "QGET"
            else ""
        ),
        hint(
            (
                "Remove --enable-v2 first. While this flag is set, every health probe writes another v2 request to "
                "the WAL, which would crash the new etcd version."
            )
            if makes_more
            else None,
            "Before the upgrade, make each member write a new raft snapshot."
            if seen.reaches(3, 6)
            else hint(passes_over, "Alternatively, make each member write a new raft snapshot before the upgrade."),
            renew,
            "Then run the check again:",
            ShellCommand(f"etcd-dr upgrade check --to {seen.asked}"),
        ),
        evidence={label: f"{request} at index {request.index}" for label, request in wrong.items()},
    )


@upgrade_rule(
    Code(
        "upgrade.storage_version",
        "critical, warning",
        "The storage version of the database is newer than the member's etcd version. For example, a 3.7 snapshot "
        "was restored on etcd 3.5. The severity is `warning` if the upgrade target matches the storage version.",
        "Upgrade directly to the etcd release that matches the storage version, or restore a snapshot taken with "
        "the current release.",
        "The `meta/storageVersion` record in each database.",
    )
)
def storage_version_before(seen: UpgradeSurvey) -> Iterator[Found]:
    for member in seen.members:
        database = member.records.database if member.records is not None else None
        storage = minor_of(database.versions.storage) if database is not None else None
        running = (member.running or seen.running).minor_line
        if storage is not None and storage > running:
            yield Found(
                f"the database has storage version {minor_text(storage)}, but the member runs etcd "
                f"{minor_text(running)}"
                + (f"; etcd {seen.coming} would fail to start on this database" if seen.coming.minor < storage else ""),
                hint(
                    f"A snapshot from etcd {minor_text(storage)} was restored on this member. Take a snapshot now:",
                    ShellCommand("etcd-dr snapshot save"),
                    f"Then upgrade directly to the latest {minor_text(storage)} release. Intermediate minor versions "
                    "cannot start on this database. Before you upgrade, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {minor_text(storage)}"),
                ),
                member=member.label,
                evidence={"storage": minor_text(storage), "running": minor_text(running)},
                severity=Severity.CRITICAL if seen.coming.minor < storage else Severity.WARNING,
            )
