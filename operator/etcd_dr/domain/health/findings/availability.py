"""Rules on whether this is one cluster that takes reads and writes, and whether its members have the same data.

- The verdict on quorum is that of domain/health/quorum.py. Talos' nodes tell more where no member answers.
- Equal applied index with different revisions is divergence (etcd#13766). etcd reads the two numbers one after the
  other, so this counts for readings that held still (`is_settled`). While writes go on, a member that has more
  revisions than the entries between the two explain differs as surely (`revisions_of_its_own`). Only a second round
  makes it certain.
- Different HashKV at equal revision and compact revision is divergence at once. Hashes are not asked for here, since
  asking holds a member up; they come with the snapshots' proofs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import combinations

from etcd_dr.domain.cluster import MemberStatus, id_text
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.health.cluster_view import raised_alarms, status_of
from etcd_dr.domain.health.faults import FAULTS, told
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.disk import make_room
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.observation import EndpointObservation, increase
from etcd_dr.domain.health.quorum import Quorum, QuorumVerdict, may_be_electing
from etcd_dr.domain.health.report import Code, EvidenceValue, Severity
from etcd_dr.domain.nodes.report import HostsObservation, TalosObservation

_HOUR = 3600.0


_LOST = Code("quorum.lost", "critical", "No read goes through quorum, and too few voters answer or agree.",
             "Bring silent voters back with their data: etcd-dr docs runbooks/quorum")  # fmt: skip


@rule.cluster(_LOST)
def lost(seen: ClusterRound) -> Iterator[Found]:
    if seen.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        silent = sorted(row.label for row in seen.view.listed if not row.member.is_learner and row.seen is None)
        whom = "the only voter back with its data" if seen.quorum.voters == 1 else "back voters with their data"
        look = seen.commands.see_the_process()
        next_step = (
            f"Bring {whom}; nothing acknowledged is lost while data directories are whole. On each silent node: {look}. "
            "What is left of each, and the least destructive option: etcd-dr recover assess"
        )
        if may_be_electing(seen.view):
            next_step = (
                "Enough voters run: this is an election, a slow disk or a broken network between them, and nothing to restore. "
                "Look again in a moment: etcd-dr health. If it stays, see their logs for 'lost leader' and 'took too long': "
                f"{look}"
            )
        evidence = _counts(seen.quorum) | {"silent_voters": listing(silent)}
        yield Found(f"quorum is lost and may return: {seen.quorum.reason}", next_step, evidence=evidence)


@rule.talos(_LOST)
def lost_by_the_nodes(seen: TalosObservation) -> Iterator[Found]:
    """Where no member answers, the nodes tell whether any of them runs."""
    if seen.has_quorum is not False or seen.quorum is None or seen.quorum.verdict is not QuorumVerdict.CANNOT_TELL:
        return
    states = {node.host: service.state for node in seen.control_planes if (service := node.service("etcd")) is not None}
    running = sum(state == "Running" for state in states.values())
    yield Found(
        f"quorum is lost: etcd runs on {running} of {len(seen.control_planes)} control plane nodes",
        "The findings of each node say why. Nothing is lost while their disks are whole; what is left of each, and the least "
        "destructive option: etcd-dr recover assess",
        evidence=dict(states),
    )


@rule.cluster(Code("quorum.unknown", "unknown", "Whether quorum is held cannot be told from here.",
                   "Do what the finding names; usually look at the nodes."))  # fmt: skip
def unknown(seen: ClusterRound) -> Iterator[Found]:
    if seen.quorum.verdict is QuorumVerdict.CANNOT_TELL:
        yield Found(
            f"whether quorum is held cannot be told from here: {seen.quorum.reason}",
            f"{seen.quorum.would_tell}.",
            evidence=_counts(seen.quorum),
        )


@rule.cluster(Code("quorum.no_tolerance", "warning, info",
                   "Quorum is held, and not one more voter may fail; `info` for a cluster of one.",
                   "Take a snapshot now, then bring the missing voter back."))  # fmt: skip
def no_tolerance(seen: ClusterRound) -> Iterator[Found]:
    quorum, add = seen.quorum, seen.commands.add_member()
    if quorum.verdict is not QuorumVerdict.HELD_WITHOUT_TOLERANCE:
        return
    summary = f"quorum is held, but not one more voter may fail: {quorum.reason}"
    next_step = "Take a snapshot now, then bring the missing voters back before anything else: etcd-dr snapshot save"
    if quorum.voters == 1:
        summary = "a cluster of one voter tolerates no failure"
        next_step = f"Take snapshots often, and add two members if its data matter: etcd-dr snapshot save; {add}"
    elif quorum.agreeing == quorum.voters:
        next_step = f"Take a snapshot now, then add a voter: etcd-dr snapshot save; {add}"
    severity = Severity.INFO if quorum.voters == 1 else None
    yield Found(summary, next_step, evidence=_counts(quorum), severity=severity)


@rule.cluster(Code("quorum.view_partial", "warning", "Members confirm quorum, but fewer than a majority answer us.",
                   "Look at the network between here and the members."))  # fmt: skip
def view_partial(seen: ClusterRound) -> Iterator[Found]:
    quorum, out_of_reach = seen.quorum, sum(row.is_out_of_reach for row in seen.view.listed)
    if seen.view.members is None and any(endpoint.is_proxy for endpoint in seen.view.answering):
        return  # endpoint.proxy reports the cause
    if quorum.view_is_partial and (quorum.needed is None or quorum.answering + out_of_reach < quorum.needed):
        yield Found(
            f"quorum is held, but this machine sees too little of it: {seen.quorum.reason}",
            "Look at the network between here and the members, or run this next to them: etcd-dr members",
            evidence=_counts(seen.quorum),
        )


@rule.cluster(Code("quorum.even_voters", "warning", "An even number of voters tolerates no more than one fewer.",
                   "Add or remove one member."))  # fmt: skip
def even_voters(seen: ClusterRound) -> Iterator[Found]:
    voters = seen.quorum.voters or 0
    if voters and voters % 2 == 0 and seen.quorum.verdict.is_held:  # without it none can be added or removed
        yield Found(
            f"{voters} voters tolerate no more failures than {voters - 1}, and any one of them may be the failure",
            f"Add or remove one member; a new one starts as a learner: {seen.commands.add_member()}",
            evidence={"voters": voters},
        )


def _counts(quorum: Quorum) -> dict[str, EvidenceValue]:
    return chosen_document(quorum, "voters needed answering agreeing tolerance")


def _who_elect(seen: ClusterRound) -> list[MemberStatus]:
    """Return the statuses that tell of a leader: a learner holds no elections, and names the last one for ever."""
    return [status for _, status in seen.view.statuses if not status.is_learner]


@rule.cluster(Code("leader.none", "critical", "No member that answers knows a leader.",
                   "If it lasts: network, peer certificates, clocks between the members.", may_pass=True))  # fmt: skip
def no_leader(seen: ClusterRound) -> Iterator[Found]:
    voters = _who_elect(seen)
    if voters and not any(status.leader_id for status in voters):
        yield Found(
            "no member that answers knows a leader, so writes and linearizable reads fail",
            "If it lasts longer than a few seconds, see why peers do not reach one another "
            f"(network, peer certificates, clocks): {seen.commands.see_the_process()}",
            evidence={"answering": listing(seen.view.label(status.member_id) for status in voters)},
        )


@rule.cluster(Code("leader.several", "critical, warning",
                   "Members name different leaders; a warning while their terms differ.",
                   "It passes with an election; if not, the members are cut into parts.", may_pass=True))  # fmt: skip
def several_leaders(seen: ClusterRound) -> Iterator[Found]:
    terms = {status.leader_id: status.raft_term for status in _who_elect(seen) if status.leader_id}
    if len(terms) < 2:
        return
    all_terms = {status.raft_term for status in _who_elect(seen) if status.leader_id}
    yield Found(
        "members name different leaders",
        "An election passes in seconds; if this stays, the members are cut into parts: etcd-dr members",
        evidence={"leaders": listing(map(seen.view.label, sorted(terms))), "terms": listing(sorted(all_terms))},
        severity=Severity.CRITICAL if len(all_terms) == 1 else Severity.WARNING,
    )


@rule.member(Code("member.isolated", "warning", "A member answers us and knows no leader, while others do.",
                  "Look at its peer port and its peer certificate.", may_pass=True))  # fmt: skip
def isolated(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    if not status.leader_id and any(other.leader_id for other in _who_elect(seen)):
        yield Found(
            "answers, but knows no leader while other members do",
            "See whether its peer port reaches the others (network, peer certificates); its own word: "
            + seen.commands.etcdctl(endpoint.endpoint, "endpoint", "status", "-w", "table"),
            evidence={"raft_term": status.raft_term, "errors": listing(status.errors)},
        )


@rule.cluster(Code("leader.changes", "warning", "Four or more leader changes within an hour.",
                   "Look for slow disks, lost heartbeats, and the network."))  # fmt: skip
def leader_changes(seen: ClusterRound) -> Iterator[Found]:
    changes = max((_changes_seen_by(seen, endpoint) for endpoint in seen.view.answering), default=0)
    if changes >= seen.thresholds.leader_changes_per_hour:
        yield Found(
            f"the leader changed {changes:.0f} times within an hour",
            "Look for slow disks and lost heartbeats first: etcd-dr health -o json (disk.*, peer.*), "
            f"then the leader's log: {seen.commands.see_the_process()}",
            evidence={"changes": changes, "window_seconds": _HOUR},
        )


def _changes_seen_by(seen: ClusterRound, endpoint: EndpointObservation) -> float:
    """Return the changes of the last hour: by the member's own counter, else by how far its term
    moved; 0: not known."""
    found = seen.oldest_within(endpoint, _HOUR)
    if found is None:
        return 0
    earlier, before, now = found[1], found[1].http.metrics.value, endpoint.http.metrics.value
    counted = increase(now.leader_changes, before.leader_changes) if now and before else None
    return float(status_of(endpoint).raft_term - status_of(earlier).raft_term) if counted is None else counted


@rule.cluster(Code("cluster.several_ids", "critical", "The endpoints answer for more than one cluster.",
                   "Stop writing through them until it is clear which is right."))  # fmt: skip
def several_ids(seen: ClusterRound) -> Iterator[Found]:
    ids = seen.view.cluster_ids
    if len(ids) > 1:
        yield Found(
            f"the endpoints answer for {len(ids)} different clusters",
            "Stop writing through these endpoints until it is clear which cluster is the right one: a member was "
            "bootstrapped or restored apart from the others. Compare them with: etcd-dr members",
            evidence={"cluster_ids": listing(map(id_text, ids)), "is_clear": seen.view.is_certain},
        )


@rule.cluster(Code("cluster.unexpected_id", "critical", "The store's prefix belongs to another cluster id.",
                   "After a restore, take a snapshot. Else correct the endpoints, or use another cluster name or prefix."))  # fmt: skip
def unexpected_id(seen: ClusterRound) -> Iterator[Found]:
    facts, cluster_id = seen.snapshots, seen.view.cluster_id
    if facts is None or cluster_id is None:
        return
    known, newest = facts.marker_cluster_ids, facts.newest
    # On Talos its authority stands for the cluster's id. Where only that changed, the next snapshot notes it.
    is_ours = seen.commands.has_machine_api and newest is not None and seen.has_members_of(newest)
    if known and cluster_id not in known and not is_ours:
        yield Found(
            "the store's prefix belongs to another cluster id",
            "If this cluster was restored, take a snapshot: it compares the data, and backups go on: etcd-dr snapshot save. If it is "
            "another cluster, give it a name of its own; and if neither, the endpoints are wrong: etcd-dr members",
            evidence={
                "cluster_id": id_text(cluster_id),
                "expected": listing(map(id_text, known)),
                "store": facts.store,
            },
        )


@rule.cluster(Code("endpoint.foreign", "critical", "An endpoint answers for another cluster than the others.",
                   "Take it out, or rebuild the member that was started apart."))  # fmt: skip
def foreign(seen: ClusterRound) -> Iterator[Found]:
    """Named only where it is clear which one is foreign: with two clusters of equal size it is not."""
    if seen.view.cluster_id is None or not seen.view.is_certain:
        return
    for endpoint in seen.view.foreign:
        cluster_id = status_of(endpoint).cluster_id
        yield Found(
            "serves a cluster of its own under the same id: it lost its data, or was started with --force-new-cluster"
            if cluster_id == seen.view.cluster_id
            else "answers for another cluster",
            "Take it out of the configuration, or rebuild the member that was started apart: remove it, move its "
            "data directory aside, add it again. Its own word: "
            + seen.commands.etcdctl(endpoint.endpoint, "member", "list", "-w", "table"),
            member=endpoint.endpoint,
            evidence={"cluster_id": id_text(cluster_id), "expected_cluster_id": id_text(seen.view.cluster_id)},
        )


@rule.cluster(Code("endpoint.duplicate", "warning",
                   "Two endpoints lead to one member, so another one may go unwatched.",
                   "Configure each member's own URL."))  # fmt: skip
def duplicate(seen: ClusterRound) -> Iterator[Found]:
    for first, second in seen.view.duplicates:
        if first.is_configured and second.is_configured:
            yield Found(
                f"leads to the same member as {first.endpoint}",
                "Configure each member's own URL instead of a balanced or repeated one: etcd-dr members",
                member=second.endpoint,
                evidence={"same_as": first.endpoint, "is_member": seen.view.label_of(first)},
            )


@rule.cluster(Code("endpoint.balanced", "info",
                   "One address leads to several members, a different one with each connection.",
                   "Configure each member's own URL, so that all of them are watched."))  # fmt: skip
def balanced(seen: ClusterRound) -> Iterator[Found]:
    """A load balancer, a Kubernetes Service, or a name with several addresses."""
    for endpoint, status in seen.view.statuses:
        if endpoint.is_configured and endpoint.other_members:
            heard = sum(row.seen is not None for row in seen.view.listed)
            behind = listing(sorted(map(seen.view.label, (status.member_id, *endpoint.other_members))))
            yield Found(
                f"leads to several members ({behind}); {heard} of {len(seen.view.listed)} in the list were heard",
                "Configure each member's own URL, so that none goes unwatched: etcd-dr members",
                member=endpoint.endpoint,
                evidence={"members": behind, "heard": heard, "listed": len(seen.view.listed)},
            )


@rule.cluster(
    Code(
        "endpoint.proxy",
        "warning, info",
        "The endpoint is etcd's gRPC proxy, which hides the members. `info` if every member is also reached directly.",
        "Configure the client URL of each member.",
    )
)
def proxy(seen: ClusterRound) -> Iterator[Found]:
    rows = seen.view.listed
    are_all_reached = bool(rows) and all(row.seen is not None and not row.seen.is_proxy for row in rows)
    for endpoint in seen.observation.endpoints:
        if endpoint.is_proxy:
            yield Found(
                "is a gRPC proxy; every member was also checked directly"
                if are_all_reached
                else "is a gRPC proxy, so the individual members cannot be checked through it",
                "Specify the client URL of each member, as in the proxy's --endpoints flag: "
                "etcd-dr health --endpoints URL,URL,URL",
                member=endpoint.endpoint,
                evidence={"endpoint": endpoint.endpoint},
                severity=Severity.INFO if are_all_reached else Severity.WARNING,
            )


@rule.cluster(
    *FAULTS[Cause.NO_SPACE].codes,
    *FAULTS[Cause.FALSE_CORRUPT].codes,
    Code("alarm.other", "critical", "An alarm that this etcd-dr does not know.", "See etcd's release notes."),
)  # fmt: skip
def alarms(seen: ClusterRound) -> Iterator[Found]:
    etcdctl = seen.commands.etcdctl
    full = ""  # the first member with the alarm NOSPACE: its commands are for all of them
    for alarm, endpoints in raised_alarms(seen.view).items():
        code = {"NOSPACE": "alarm.nospace", "CORRUPT": "alarm.corrupt"}.get(alarm.kind, "alarm.other")
        if alarm.kind == "NOSPACE":
            cure = f"The commands against the alarm of {full} end this one, too." if full else make_room(seen)
            summary, next_step = told(Cause.NO_SPACE, make_room=cure)
            full = full or seen.view.label(alarm.member_id)
        elif alarm.kind == "CORRUPT":
            compare = etcdctl(endpoints[0], "endpoint", "hashkv", "--cluster", "-w", "table")
            summary, next_step = told(Cause.FALSE_CORRUPT, compare=compare)
        else:
            summary, look = f"alarm {alarm.kind}", etcdctl(endpoints[0], "alarm", "list")
            next_step = f"This etcd-dr does not know this alarm; see etcd's release notes: {look}"
        is_listed = seen.view.members is None or seen.view.members.by_id(alarm.member_id) is not None
        yield Found(
            summary if is_listed else f"{summary} (raised by a member that is no longer listed)",
            next_step,
            member=seen.view.label(alarm.member_id),
            evidence={
                "kind": alarm.kind,
                "member_id": id_text(alarm.member_id),
                "member_is_listed": is_listed,
                "told_by": listing(endpoints),
            },
            code=code,
        )


_DIVERGED = Code(
    "members.diverged",
    "critical, warning",
    "Members have the same applied index and different revisions, or the same revision and different HashKV.",
    "Keep a snapshot of each side: etcd-dr docs runbooks/divergence",
    may_pass=True,
)


@rule.cluster(_DIVERGED)
def diverged_by_revision(seen: ClusterRound) -> Iterator[Found]:
    pairs = [(a, b) for a, b in combinations(seen.view.statuses, 2) if _differ(a[0], b[0])]
    if not pairs:
        return
    is_certain = any(_differed_before(seen, {a[1].member_id, b[1].member_id}) for a, b in pairs)
    involved = {seen.view.label_of(endpoint): status for pair in pairs for endpoint, status in pair}
    yield Found(
        "members that applied the same entries are at different revisions"
        + ("" if is_certain else " (seen once; the next round confirms it)"),
        _compare_hashes(seen, pairs[0][0][0].endpoint),
        evidence={label: f"revision {st.revision} at index {st.raft_applied_index}" for label, st in involved.items()},
        about="revision",
        severity=Severity.CRITICAL if is_certain else Severity.WARNING,
    )


def _differ(left: EndpointObservation, right: EndpointObservation) -> bool:
    one, other = left.latest_status, right.latest_status
    is_at_rest = left.is_settled and right.is_settled
    if one and other and is_at_rest and one.raft_applied_index == other.raft_applied_index:
        return one.revision != other.revision
    return bool(left.revisions_of_its_own(right) or right.revisions_of_its_own(left))


def _differed_before(seen: ClusterRound, pair: set[int]) -> bool:
    """Tell whether the same two differed in the same way in the round before."""
    endpoints = seen.history[-1].endpoints if seen.history else ()
    before = {e.latest_status.member_id: e for e in reversed(endpoints) if e.latest_status is not None}
    return pair <= before.keys() and _differ(*(before[member_id] for member_id in pair))


@rule.cluster(_DIVERGED)
def diverged_by_hash(seen: ClusterRound) -> Iterator[Found]:
    if seen.snapshots is None:
        return
    witnesses, newest = seen.snapshots.witnesses, seen.snapshots.newest
    for revision, compacted in sorted({(w.revision, w.compact_revision) for w in witnesses}):
        hashes = {w.member: w.live_hash for w in witnesses if (w.revision, w.compact_revision) == (revision, compacted)}
        (common, votes), *others = Counter(hashes.values()).most_common()
        if not others:
            continue
        odd = [member for member, found in hashes.items() if found != common] if votes * 2 > len(hashes) else []
        yield Found(
            f"the data of {listing(odd)} differs from the majority's"
            if odd
            else f"the data of {listing(hashes)} differs, and no majority shows whose is right",
            _compare_hashes(seen, seen.view.answering[0].endpoint if seen.view.answering else "URL"),
            evidence={member: f"hash {found} at revision {revision}" for member, found in hashes.items()}
            | {"revision": revision, "compact_revision": compacted, "snapshot_id": newest.id if newest else None},
            about="hash",
        )


def _compare_hashes(seen: ClusterRound, endpoint: str) -> str:
    return (
        "Compare the hashes at rest, keep a snapshot of each side, and replace the member that differs from the "
        "majority; with two equal halves, or when the leader is the odd one, ask for help first: "
        + seen.commands.etcdctl(endpoint, "endpoint", "hashkv", "--cluster", "-w", "table")
    )


@rule.hosts(Code("data.several_clusters", "critical", "Members refuse each other.",
                 "A restore gives a new cluster id; a node that it did not reach holds the old one.",
                 "The cluster id at the head of each node's WAL."))  # fmt: skip
def data_of_several_clusters(seen: HostsObservation) -> Iterator[Found]:
    nodes: dict[str, list[str]] = {}
    for node in seen.nodes:
        if node.data is not None and node.data.cluster_id is not None:
            nodes.setdefault(id_text(node.data.cluster_id), []).append(node.name)
    if len(nodes) > 1:
        yield Found(
            "the nodes hold data of different clusters: "
            + "; ".join(f"{cluster} on {listing(names)}" for cluster, names in nodes.items()),
            "A restore that reached some nodes only, or a node from elsewhere. Stop there, wipe none of them, and see "
            "which one is yours: etcd-dr members; etcd-dr snapshot list; then: etcd-dr recover plan",
            evidence={cluster: listing(names) for cluster, names in nodes.items()},
        )


@rule.talos(Code("etcd.views_differ", "critical", "talosctl etcd members differs from node to node.",
                 "Two bootstraps make two clusters. Save both, keep one, wipe the other's nodes. Never wipe both.",
                 "EtcdMemberList with query_local on every node, compared by id."))  # fmt: skip
def differing_views(seen: TalosObservation) -> Iterator[Found]:
    """Lists without a common member; others that differ are `members.lists_differ`.

    Compared by id: names are empty for a while after a reboot (siderolabs/talos#13797).
    """
    views = {n.address: frozenset(m.id for m in n.members.value) for n in seen.control_planes if n.members.value}
    if len(views) > 1 and not frozenset.intersection(*views.values()):
        yield Found(
            "members belong to different clusters",
            "Stop and decide by hand: two bootstraps make two clusters, and only one of them may stay. Take a snapshot of "
            "each first: etcd-dr snapshot save --endpoint NODE",
            evidence={address: listing(sorted(map(id_text, ids))) for address, ids in views.items()},
        )
