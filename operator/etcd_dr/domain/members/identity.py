"""The rule that decides which endpoints lead to the same member, and which members form one cluster.

Different IDs prove a difference, but equal IDs prove nothing. `etcdutl snapshot restore` assigns the same default IDs on
every node, a wiped member gets its old IDs again, and Talos reports no cluster ID. Endpoints with equal IDs therefore
belong to separate clusters if their responses are impossible in one cluster:

1. Both have quorum, and their member lists have no member in common.
2. One has quorum and does not list the other, which follows a leader of its own or has more data.
3. A reading lacks entries that an earlier reading had committed. A linearizable read never goes back, and neither does
   a single process.
4. Alternating readings have quorum under two leaders, or one member ID alternates between two member lists.
5. The hashes at a common revision differ, although the member IDs are equal or one side does not list the other.

Writes, elections and membership changes can make concurrent responses look contradictory. Such endpoints are read again
in a fixed order (`Recheck`), and the ordered readings decide. Members that list each other and follow one leader are one
cluster even if their data differs, which is divergence.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations, permutations, product

from etcd_dr.domain.cluster import Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv

MAX_HASHED_BYTES = 64 << 20
"""HashKV blocks a member for 1-4 s per GB, and a health check may repeat it twice a minute."""


@dataclass(frozen=True, slots=True)
class MemberReading:
    """The responses of one endpoint. `is_current` is true if it completed a linearizable read."""

    endpoint: str
    status: MemberStatus
    member_list: MemberList | None = None
    is_current: bool = False

    @property
    def member_id(self) -> int:
        """The member's ID, or 0 if a gRPC proxy or a Talos role hides which member responded."""
        return 0 if self.status.via_proxy else self.status.member_id

    @property
    def members(self) -> tuple[Member, ...]:
        return self.member_list.members if self.member_list is not None else ()

    def lists(self, member_id: int) -> bool:
        return any(member.id == member_id for member in self.members)

    def omits(self, other: MemberReading) -> bool:
        return bool(self.members and other.member_id) and not self.lists(other.member_id)


@dataclass(frozen=True, slots=True)
class Recheck:
    """Readings of two endpoints, taken one after another in the order A, B, A, B.

    `readings` is empty if an endpoint no longer leads to its member. `hashes` has both hashes at a common revision, if
    they were requested and returned.
    """

    endpoints: frozenset[str]
    readings: tuple[MemberReading, ...] = ()
    hashes: tuple[HashKv, ...] = ()

    @property
    def has_same_data(self) -> bool | None:
        """Whether the hashes are equal, or None if they cannot be compared."""
        if len(self.hashes) != 2 or len({(entry.revision, entry.compact_revision) for entry in self.hashes}) != 1:
            return None
        return self.hashes[0].hash == self.hashes[1].hash


@dataclass(frozen=True, slots=True)
class RespondingCluster:
    """The endpoints that belong to one cluster, in probe order.

    `removed` has the endpoints of unlisted members whose data is verified to be an earlier state of the cluster's data.
    """

    readings: tuple[MemberReading, ...]
    removed: frozenset[str] = frozenset()

    @property
    def cluster_id(self) -> int:
        return self.readings[0].status.cluster_id

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(reading.endpoint for reading in self.readings)

    @property
    def has_quorum(self) -> bool:
        return any(reading.is_current for reading in self.readings)

    @property
    def revision(self) -> int:
        """The highest revision, or 0 if it is unknown, as on Talos."""
        return max(reading.status.revision for reading in self.readings)

    @property
    def newest(self) -> MemberReading:
        """The reading with the newest member list. Membership changes are entries of the cluster's Raft log."""
        return max(
            self.readings,
            key=lambda reading: (
                bool(reading.members),
                reading.is_current,
                bool(reading.member_id),
                reading.status.raft_applied_index,
                reading.status.raft_term,
            ),
        )

    @property
    def aliases(self) -> dict[str, str]:
        """Map each further endpoint of a member to the member's first endpoint. A direct endpoint precedes a proxy."""
        first: dict[int, str] = {}
        aliases = {}
        for reading in sorted(self.readings, key=lambda reading: reading.status.via_proxy):
            member_id = reading.status.member_id
            if member_id and first.setdefault(member_id, reading.endpoint) != reading.endpoint:
                aliases[reading.endpoint] = first[member_id]
        return aliases

    @property
    def unlisted(self) -> tuple[str, ...]:
        """The endpoints of the members that are missing from the newest member list."""
        newest = self.newest
        return tuple(reading.endpoint for reading in self.readings if newest.omits(reading))

    def has_split_from(self, other: RespondingCluster) -> bool:
        """Return whether members of `other` have formed this cluster without the rest, and have fewer revisions.

        This happens if a member is bootstrapped again on an empty disk.
        """
        return (
            self.cluster_id == other.cluster_id
            and 0 < self.revision < other.revision
            and all(other.newest.lists(reading.member_id) for reading in self.readings)
            and all(self.newest.omits(reading) for reading in other.readings)
        )


def identify_clusters(
    readings: Sequence[MemberReading], rechecks: Iterable[Recheck] = (), *, expected_ids: Collection[int] = ()
) -> tuple[RespondingCluster, ...]:
    """Group the readings by cluster.

    Reports describe the first cluster in detail. Clusters with an ID in `expected_ids` come first, and then those with
    more endpoints. The order does not show which cluster has the data that the user wants.
    """
    by_endpoints = {recheck.endpoints: recheck for recheck in rechecks}

    def recheck_of(left: MemberReading, right: MemberReading) -> Recheck | None:
        return by_endpoints.get(frozenset((left.endpoint, right.endpoint)))

    # A stale member can be compatible with two clusters, so the most closely related pairs are joined first.
    groups = {reading.endpoint: [reading] for reading in readings}
    for left, right in sorted(combinations(readings, 2), key=lambda pair: _affinity(*pair), reverse=True):
        ours = groups[left.endpoint]
        theirs = groups[right.endpoint]
        if ours is not theirs and not any(are_separate(*pair, recheck_of(*pair)) for pair in product(ours, theirs)):
            joined = [reading for reading in readings if reading in ours or reading in theirs]
            groups |= {reading.endpoint: joined for reading in joined}

    clusters = []
    for group in dict.fromkeys(map(tuple, groups.values())):
        removed = set()
        for current, unlisted in permutations(group, 2):
            recheck = recheck_of(current, unlisted)
            if current.is_current and current.omits(unlisted) and recheck is not None and recheck.has_same_data:
                removed.add(unlisted.endpoint)
        clusters.append(RespondingCluster(group, frozenset(removed)))

    def rank(cluster: RespondingCluster) -> tuple[bool, bool, int, bool, bool, int]:
        return (
            cluster.cluster_id not in expected_ids,
            any(cluster.has_split_from(other) for other in clusters),
            -len(cluster.readings),
            not cluster.has_quorum,
            not any(reading.status.leader_id for reading in cluster.readings),
            cluster.cluster_id,
        )

    return tuple(sorted(clusters, key=rank))


def _affinity(left: MemberReading, right: MemberReading) -> tuple[int, bool, bool]:
    return (
        left.lists(right.member_id) + right.lists(left.member_id),
        left.members == right.members,
        left.status.leader_id == right.status.leader_id,
    )


def pairs_to_recheck(readings: Sequence[MemberReading]) -> list[tuple[MemberReading, MemberReading]]:
    """Return the pairs that only ordered readings can tell apart. A healthy cluster with distinct endpoints has none."""
    return [
        (left, right)
        for left, right in combinations(readings, 2)
        if left.status.cluster_id == right.status.cluster_id and _is_in_doubt(left, right)
    ]


def _is_in_doubt(left: MemberReading, right: MemberReading) -> bool:
    if not (left.member_id and right.member_id):
        return _have_no_member_in_common(left, right)
    if _has_same_id(left, right) or _is_either_unlisted(left, right):
        return True
    have_same_view = (left.status.leader_id, left.members) == (right.status.leader_id, right.members)
    return left.is_current and right.is_current and not have_same_view


def revision_to_hash(recheck: Recheck) -> int | None:
    """Return the revision at which to compare both members' hashes, or None if hashes are unnecessary or too costly."""
    if not recheck.readings:
        return None
    left, right = recheck.readings[-2:]
    if are_separate(left, right, recheck) or not (_has_same_id(left, right) or _is_either_unlisted(left, right)):
        return None
    largest_bytes = max(left.status.db_size_bytes, right.status.db_size_bytes)
    if largest_bytes > MAX_HASHED_BYTES or left.status.version != right.status.version:
        return None
    return min(left.status.revision, right.status.revision) or None


def are_separate(left: MemberReading, right: MemberReading, recheck: Recheck | None) -> bool:
    """Return whether two endpoints are shown to belong to separate clusters.

    If `recheck` is None, the endpoints were not in doubt or were too slow, and only their member lists count.
    """
    if left.status.cluster_id != right.status.cluster_id:
        return True
    if recheck is None:
        return _lists_contradict(left, right)
    if not recheck.readings:
        return False
    first_left, first_right, left, right = recheck.readings
    if _lists_contradict(first_left, first_right) and _lists_contradict(left, right):
        return True
    if not (left.member_id and right.member_id):
        return False  # Each request through a proxy can reach another member.
    return (
        any(_goes_back(earlier, later) for earlier, later in combinations(recheck.readings, 2))
        or _alternates(recheck.readings)
        or recheck.has_same_data is False
    )


def _has_same_id(left: MemberReading, right: MemberReading) -> bool:
    return left.member_id == right.member_id != 0


def _is_either_unlisted(left: MemberReading, right: MemberReading) -> bool:
    """Return whether one member omits the other, unless it lags behind a member that lists it."""
    return any(
        reading.omits(other) and (reading.is_current or not (other.is_current and other.lists(reading.member_id)))
        for reading, other in permutations((left, right))
    )


def _lists_contradict(left: MemberReading, right: MemberReading) -> bool:
    return _have_no_member_in_common(left, right) or _runs_outside(left, right) or _runs_outside(right, left)


def _have_no_member_in_common(left: MemberReading, right: MemberReading) -> bool:
    """Compare the client URLs too, because they differ if the IDs do not. They are empty until a member has started."""
    if not (left.is_current and right.is_current and left.members and right.members):
        return False
    return not any(
        ours.id == theirs.id
        and (ours.client_urls == theirs.client_urls or not (ours.client_urls and theirs.client_urls))
        for ours, theirs in product(left.members, right.members)
    )


def _runs_outside(reading: MemberReading, cluster: MemberReading) -> bool:
    """Return whether a member that a cluster with quorum omits has done more than a removed member can."""
    if not (cluster.is_current and cluster.omits(reading)) or cluster.lists(reading.status.leader_id):
        return False
    return (
        reading.is_current
        or reading.status.raft_index > cluster.status.raft_index
        or reading.status.revision > cluster.status.revision
    )


def _goes_back(earlier: MemberReading, later: MemberReading) -> bool:
    if earlier.endpoint == later.endpoint:
        return False
    if _has_same_id(earlier, later) and later.status.revision < earlier.status.revision:
        return True
    must_know = later.is_current or _has_same_id(earlier, later)
    return must_know and later.status.raft_index < earlier.status.raft_index


def _alternates(readings: Sequence[MemberReading]) -> bool:
    is_one_member = _has_same_id(readings[0], readings[1])
    if not is_one_member and not all(reading.is_current and reading.status.leader_id for reading in readings):
        return False
    # The lists of different members are not compared, because etcd has had bugs that make them differ permanently.
    first_left, first_right, left, right = (
        (reading.status.leader_id, reading.status.raft_term, reading.members if is_one_member else ())
        for reading in readings
    )
    return first_left == left != right == first_right
