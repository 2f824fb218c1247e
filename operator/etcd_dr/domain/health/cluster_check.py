"""The data collected by a health check, and the cluster state derived from it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Any

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.cluster_view import ClusterView, group_unreachable_endpoints, local_faults
from etcd_dr.domain.members.identity import RespondingCluster
from etcd_dr.domain.members.observation import NOT_PROBED, EndpointObservation, Observation, ProbeResult
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict, evaluate_quorum
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.snapshots.cluster_choice import find_stored_cluster
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.thresholds import Thresholds


@dataclass(frozen=True)
class ClusterCheck:
    """The data that the cluster health rules evaluate.

    `history` contains earlier observations, oldest first. `platform` determines which commands the hints suggest, and
    is empty if no platform is configured. The class does not use slots, because `cached_property` needs an instance
    dictionary.
    """

    observation: Observation
    _: KW_ONLY
    history: Sequence[Observation] = ()
    thresholds: Thresholds = field(default_factory=Thresholds)
    snapshots: SnapshotFacts | None = None
    platform: str = ""
    platform_state: ProbeResult[Any] = NOT_PROBED
    """State that only the platform's own rules interpret, such as a StatefulSet and its pods."""

    @cached_property
    def view(self) -> ClusterView:
        newest = self.snapshots.newest if self.snapshots else None
        return ClusterView.of(
            self.observation,
            expected_cluster_ids=self.snapshots.marker_cluster_ids if self.snapshots else (),
            misrecorded=newest.database.misrecorded_members if newest else (),
            prefer=self._find_stored_cluster,
        )

    def _find_stored_cluster(self, clusters: Sequence[RespondingCluster]) -> RespondingCluster | None:
        facts = self.snapshots
        if facts is None or facts.marker is None:
            return None
        return find_stored_cluster(clusters, facts.baseline, registered_ids=facts.marker.etcd_cluster_ids)

    @cached_property
    def last_known_members(self) -> Mapping[str, Member]:
        """If no member can list the members, the member that each unreachable endpoint last belonged to."""
        if self.view.listed:
            return {}
        earlier_lists = (ClusterView.of(observation).members for observation in reversed(self.history))
        members: Sequence[Member] = next((earlier.members for earlier in earlier_lists if earlier is not None), ())
        if not members and self.snapshots is not None and self.snapshots.newest is not None:
            members = self.snapshots.newest.members
        groups = group_unreachable_endpoints(members, self.view.unreachable, reachable_ids=())
        # A label must be unique, so a member with several endpoints gives its name only to the first.
        return {groups[member.id][0].endpoint: member for member in members if groups[member.id]}

    @cached_property
    def quorum(self) -> Quorum:
        if not self.observation.endpoints:
            return Quorum(QuorumVerdict.NOT_ASKED, "only backups are monitored, because no members are configured")
        is_local_fault = len(local_faults(self.observation)) == len(self.observation.endpoints)
        inspect_command = "etcd-dr doctor" if self.commands.supports_doctor else self.commands.process_and_log
        return evaluate_quorum(self.view, is_local_fault=is_local_fault, inspect_command=inspect_command)

    @property
    def commands(self) -> PlatformAdvice:
        return get_platform(self.platform).advice

    @property
    def now(self) -> datetime:
        return self.observation.taken_at

    @cached_property
    def member_history(self) -> Mapping[int, Sequence[tuple[datetime, EndpointObservation]]]:
        """Each member's past observations with timestamps, oldest first, keyed by member ID."""
        by_member: dict[int, list[tuple[datetime, EndpointObservation]]] = {}
        for earlier in self.history:
            for endpoint in earlier.endpoints:
                status = endpoint.latest_status
                if status is not None and status.cluster_id == self.view.cluster_id:
                    by_member.setdefault(status.member_id, []).append((earlier.taken_at, endpoint))
        return by_member

    def has_members_of(self, snapshot: Manifest) -> bool:
        """Return whether the snapshot belongs to this cluster, based on member IDs.

        Member IDs are used because Talos does not report a cluster ID.
        """
        index = max((status.raft_index for _, status in self.view.statuses), default=0)
        return snapshot.belongs_to([row.member.id for row in self.view.listed], raft_index=index, at=self.now)

    def oldest_within(
        self, endpoint: EndpointObservation, window_seconds: float
    ) -> tuple[datetime, EndpointObservation] | None:
        for taken_at, earlier in self.member_history.get(self.view.member_id(endpoint), ()):
            if (self.now - taken_at).total_seconds() <= window_seconds:
                return taken_at, earlier
        return None
