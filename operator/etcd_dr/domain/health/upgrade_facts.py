"""Input data for upgrade checks.

Inspection failures are also recorded, so that an upgrade is never reported as safe based on incomplete data.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import cached_property

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.members.member_records import DATABASE, FILES, MemberRecords
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.releases import MinorVersion, UpgradeTarget, format_minor, minors_between
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import MisrecordedMember

SETTINGS = "settings"
STARTUP_SOURCES = (*FILES, SETTINGS)
PROGRAM_LABEL_PREFIX = "program-before-upgrade/"
"""The prefix of the snapshot labels that record each node's etcd binary or image before an upgrade."""
DATABASE_MEMBERSHIP_SINCE: MinorVersion = (3, 6)
"""The first minor version that reads the cluster membership from the database."""


@dataclass(frozen=True, slots=True)
class MemberUpgradeFacts:
    """Information collected about a member before an upgrade.

    `member_id` is None if the source file cannot be matched to a member. `program` is the member's image or binary.
    `uninspected` gives the reason for each skipped data source.
    """

    label: str
    member_id: int | None = None
    running: EtcdVersion | None = None
    records: MemberRecords | None = None
    settings: SettingsBySource | None = None
    program: str = ""
    uninspected: Mapping[str, str] = field(default_factory=dict)
    node: str = ""

    @property
    def errors_by_source(self) -> Mapping[str, str]:
        """The read error for each data source that etcd loads at startup, or an empty string on success."""
        read_errors = self.records.read_errors if self.records is not None else {}
        return {source: self.uninspected.get(source) or read_errors.get(source, "") for source in STARTUP_SOURCES}

    @property
    def inspected_sources(self) -> list[str]:
        return [source for source, reason in self.errors_by_source.items() if not reason]

    def with_database(self, database: DatabasePeek) -> MemberUpgradeFacts:
        records = self.records or MemberRecords(self.member_id)
        read_errors = {source: reason for source, reason in records.read_errors.items() if source != DATABASE}
        uninspected = {source: reason for source, reason in self.uninspected.items() if source != DATABASE}
        return replace(
            self, records=replace(records, database=database, read_errors=read_errors), uninspected=uninspected
        )


@dataclass(frozen=True, slots=True)
class RollbackSnapshot:
    """A pinned, verified snapshot for rolling back an upgrade.

    The snapshot is usable only if it comes from the previous etcd minor version and the membership has not changed. All
    fields come from its manifest and labels. `programs` maps each node to the etcd binary or image that it ran before
    the upgrade.
    """

    id: str
    taken_at: datetime
    version: EtcdVersion
    revision: int
    members: frozenset[str]
    programs: Mapping[str, str] = field(default_factory=dict)
    is_encrypted: bool = False
    kubernetes_versions: tuple[str, ...] = ()
    lag: timedelta | None = timedelta(0)
    """See `Snapshot.lag`."""

    @classmethod
    def of(cls, snapshot: Snapshot) -> RollbackSnapshot | None:
        manifest = snapshot.manifest
        version = EtcdVersion.parse(manifest.source.etcd_version or "")
        if version is None:
            return None

        labels = snapshot.summary.labels
        return cls(
            id=manifest.id,
            taken_at=snapshot.taken_at,
            lag=snapshot.lag,
            version=version,
            revision=manifest.database.revision,
            members=frozenset(member.id for member in manifest.topology),
            programs={
                name.removeprefix(PROGRAM_LABEL_PREFIX): labels[name]
                for name in labels
                if name.startswith(PROGRAM_LABEL_PREFIX)
            },
            is_encrypted=snapshot.is_encrypted,
            kubernetes_versions=snapshot.summary.kubernetes_versions,
        )


def find_rollback_snapshot(catalog: Catalog, *, minor: MinorVersion | None) -> RollbackSnapshot | None:
    """Return the newest pinned, verified snapshot that was taken with the given etcd minor version.

    If `minor` is None, any version is accepted. Returns None if there is no such snapshot.
    """
    candidates = (
        RollbackSnapshot.of(snapshot) for snapshot in catalog.snapshots if snapshot.is_pinned and snapshot.is_verified
    )
    matching = (candidate for candidate in candidates if candidate and minor in (None, candidate.version.major_minor))
    return max(matching, key=lambda candidate: candidate.taken_at, default=None)


def live_members(cluster: ClusterCheck, running: EtcdVersion) -> tuple[Member, ...] | None:
    """Return the live member list for comparison with the members' databases, or None if it is unavailable.

    Always returns None for etcd 3.6 and later. Those versions read the member list from the database, so the comparison
    could not reveal any errors.
    """
    member_list = cluster.view.reported_members
    return member_list.members if member_list is not None and running.major_minor < DATABASE_MEMBERSHIP_SINCE else None


@dataclass(frozen=True)  # `cached_property` does not work with slots.
class UpgradeFacts:
    """Cluster information collected before an upgrade.

    `running` is the lowest member version or, if a file is checked, the version that wrote it. The patch number is
    valid only if `is_patch_known` is true. `cluster` is None if no member was queried.
    """

    target: UpgradeTarget
    running: EtcdVersion
    members: Sequence[MemberUpgradeFacts]
    platform: PlatformAdvice
    requested_version: str = ""
    is_patch_known: bool = True
    cluster: ClusterCheck | None = None
    rollback_snapshot: RollbackSnapshot | None = None
    has_store: bool = False
    skipped_checks: Mapping[str, str] = field(default_factory=dict)

    @property
    def minors(self) -> tuple[MinorVersion, ...]:
        return minors_between(self.running.major_minor, self.target.minor)

    @property
    def running_label(self) -> str:
        return str(self.running) if self.is_patch_known else format_minor(self.running.major_minor)

    def reaches(self, *minor: int) -> bool:
        return minor in self.minors

    @property
    def crashes_on_internal_v2_requests(self) -> bool:
        """Whether the target is etcd 3.7.0 to 3.7.3, which crashes on the internal v2 requests in a 3.5 WAL."""
        return self.reaches(3, 7) and self.target.is_before(4)

    @property
    def live(self) -> tuple[Member, ...] | None:
        return live_members(self.cluster, self.running) if self.cluster is not None else None

    @cached_property
    def misrecorded(self) -> Sequence[tuple[MemberUpgradeFacts, tuple[MisrecordedMember, ...]]]:
        """The incorrect membership records in each member's database.

        Reachable members are still in the cluster, so they are never reported as removed.
        """
        statuses = self.cluster.view.statuses if self.cluster is not None else ()
        reachable_ids = {status.member_id for _, status in statuses}

        result = []
        for member in self.members:
            if member.records is None:
                continue
            entries = member.records.misrecorded(self.live)
            incorrect = tuple(entry for entry in entries if not (entry.is_removed and entry.id in reachable_ids))
            if incorrect:
                result.append((member, incorrect))
        return result

    @cached_property
    def removed_ids(self) -> frozenset[int]:
        """The IDs of removed members that remain in a database.

        etcd 3.6 lists these members, but they have no node and cannot be started.
        """
        return frozenset(entry.id for _, entries in self.misrecorded for entry in entries if entry.is_removed)

    @property
    def uninspected(self) -> Iterator[tuple[str, str, str]]:
        """Yield (member, source, reason) for everything that could not be inspected.

        The member is an empty string for cluster-wide checks.
        """
        yield from (("", check, reason) for check, reason in self.skipped_checks.items())
        for member in self.members:
            if member.member_id not in self.removed_ids:
                yield from (
                    (member.label, source, reason) for source, reason in member.errors_by_source.items() if reason
                )
