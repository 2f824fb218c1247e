"""Judge everything that was gathered: who the members are, the state of each, and what that means for the quorum."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import EtcdVersion, Member, id_text, parse_id_text, quorum_size
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.membership import advise
from etcd_dr.domain.members.cluster_view import ClusterView, alarm_kinds, refuses_us, same_place, waits_for_majority
from etcd_dr.domain.members.observation import NOT_ASKED, CertificateRole, EndpointObservation
from etcd_dr.domain.members.quorum import judge_quorum
from etcd_dr.domain.nodes.etcd import COPY_HELD_OPEN
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    Gathered,
    MemberAssessment,
    MemberVerdict,
    NodeLook,
    judge_voters,
)
from etcd_dr.domain.recovery.histories import judge_divergence
from etcd_dr.domain.recovery.member_verdicts import ClusterEvidence, judge_member
from etcd_dr.domain.recovery.setbacks import (
    find_cluster_beside_its_data,
    find_other_history,
    find_setback,
    recorded_revision,
    why_look_again,
)
from etcd_dr.domain.recovery.source_choice import common_version
from etcd_dr.domain.snapshots.hidden_findings import hidden_warnings
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.raised_revisions import highest_logged, written_by, written_in
from etcd_dr.domain.stored_membership import Misrecorded, MisrecordedMember, StoredMembers, VoteWitness, correct_members
from etcd_dr.domain.text import COMPARE_CLOCKS, ahead_words, count, is_ahead
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import AccessDenied, ConfigError, MemberNotAsked, TlsRefused, UsageError
from etcd_dr.hints import ShellCommand, hint

_OF_K3S = re.compile(r"-[0-9a-f]{8}$", re.ASCII)
"""What k3s and RKE2 put behind the node's name. Where the data is gone, nothing else on the node tells it."""


def assess(gathered: Gathered) -> Assessment:
    """Return the assessment. Raises UsageError for a statement about an unknown member."""
    written_at = {look.node: look.data.written_at for look in gathered.looks if look.data is not None}
    ahead = {node: at for node, at in written_at.items() if at is not None and is_ahead(at, now=gathered.at)}
    gathered = replace(gathered, looks=tuple(_undated(x) if x.node in ahead else x for x in gathered.looks))
    view = _view(gathered)
    cluster_id, doubt = _cluster_id(gathered, view)
    table = list_members(gathered, view, cluster_id=cluster_id)
    _check_statements(gathered, table)
    cluster, held_because = _gather_evidence(gathered, view, cluster_id)
    members = tuple(_settled(judge_member(row, cluster), cluster) for row in table.rows)
    hidden_by_proxy = _hidden_by_proxy(view)
    if hidden_by_proxy:
        members = tuple(map(_unknown_if_not_reached, members))
    blinded = hidden_by_proxy or _blinded(gathered, is_held=cluster.is_held)
    if blinded:
        members = tuple(map(_without_guessed_cause, members))
    verdict = judge_voters(members, is_held=cluster.is_held, held_because=held_because, blinded=blinded)
    versions = (s.summary.etcd_version for s in reversed(gathered.snapshots) if s.summary.etcd_version)
    found = Assessment(
        cluster=gathered.cluster,
        assessed_at=gathered.at,
        platform=gathered.platform,
        cluster_id=cluster_id,
        members=members,
        quorum=verdict.quorum,
        reason=verdict.reason,
        would_tell=verdict.would_tell,
        etcd_version=common_version([member.version for member in members]) or next(versions, None),
        highest_revision_seen=_highest(gathered, members),
        last_alive_at=gathered.at if cluster.is_held else _last_alive(gathered, members),
        notes=(
            *_notes(gathered, table, members, doubt),
            *_disputed(view, table, members),
            *(
                hint(
                    f"the data on {node} has a modification time in the future: {ahead_words(at, now=gathered.at)}",
                    COMPARE_CLOCKS,
                )
                for node, at in ahead.items()
            ),
        ),
        known_cluster_ids=cluster.known_ids,
        statements=dict(gathered.statements),
        blinded=blinded,
        own_revision=_own_revision(members),
        written=(
            *written_in(gathered.snapshots),
            *(written_by(m.revision, entries=m.applied_index) for m in members if m.revision is not None),
        ),
        urgent=(*_urgent(members), *_hold_first(members), *hidden_warnings(gathered.catalogue.value, is_critical=True)),
        server=next((m.launch.server for m in members if m.launch is not None and m.launch.server), gathered.server),
        alarms=tuple(sorted({kind for kinds in cluster.alarms.values() for kind in kinds})),
    )
    setback = find_setback(gathered, found) or find_cluster_beside_its_data(found)
    lacking = setback.reason if setback else why_look_again(found) or find_other_history(gathered, found)
    return replace(found, setback=setback, dispute=cluster.divergence.dispute or lacking)


def _without_guessed_cause(member: MemberAssessment) -> MemberAssessment:
    """Do not blame a manifest that was never read for a connection failure that our own settings may cause."""
    is_guess = member.cause is Cause.MANIFEST_WRONG and member.node_state.value is None
    return replace(member, cause=Cause.NONE) if is_guess else member


def _view(gathered: Gathered) -> ClusterView:
    """Return the cluster as its members show it, each with the vote that raft gives it."""
    by_list = ClusterView.of(gathered.observation, expected_cluster_ids=gathered.marker_cluster_ids)
    # Without a quorum nobody is promoted at this moment, so databases tell of those that answer, too.
    may_change = judge_quorum(by_list).verdict.is_held
    settled = [row.member for row in by_list.listed if row.seen is None or not may_change]
    misrecorded = gathered.misrecorded(settled=settled)
    if not misrecorded:
        return by_list
    return ClusterView.of(
        gathered.observation, expected_cluster_ids=gathered.marker_cluster_ids, misrecorded=misrecorded
    )


def _undated(look: NodeLook) -> NodeLook:
    """Return the look without the time of its data: no loss and no order rests on a clock that is wrong."""
    state = look.node_state.value
    if state is None or state.data is None:
        return look
    dated = replace(state, data=replace(state.data, written_at=None))
    return replace(look, node_state=replace(look.node_state, value=dated))


def _cluster_id(gathered: Gathered, view: ClusterView) -> tuple[int | None, str]:
    """Return the id of the cluster in question, and a doubt about it: live members count, then data, then the store.

    Data of a majority counts even where the store does not know its id: the cluster may have been recovered by other
    means, and its data must not be taken for another cluster's.
    """
    if view.cluster_id is not None:
        return view.cluster_id, ""
    of_data = [look.data.cluster_id for look in gathered.looks if look.data is not None]
    found = Counter(each for each in of_data if each is not None)
    stored_ids = [parse_id_text(s.summary.cluster_id) for s in gathered.snapshots]
    known = gathered.marker_cluster_ids or tuple(dict.fromkeys(each for each in stored_ids if each is not None))
    ours = [value for value in found if value in known]
    if ours:
        return max(ours, key=lambda value: (found[value], known.index(value))), ""
    if found:
        best, votes = found.most_common(1)[0]
        if votes >= quorum_size(len(gathered.looks)) or not known:
            stored = ", ".join(map(id_text, known))
            return (
                best,
                f"the store has cluster ID {stored}, but the data on the nodes has cluster ID {id_text(best)}"
                if known
                else "",
            )
    return (known[-1] if known else None), ""


def _check_statements(gathered: Gathered, table: MemberTable) -> None:
    names = {name for row in table.rows for name in (row.name, row.node) if name}
    unknown = sorted(gathered.statements.keys() - names)
    if unknown:
        raise UsageError(
            f"unknown member or node (known names: {', '.join(sorted(names)) or 'none'})",
            subject=", ".join(unknown),
            next_step=hint(
                "Specify the name of a member or node. To list the members, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
        )


@dataclass(frozen=True, slots=True)
class MemberTable:
    """The rows in order of name. `source` says where the list of members comes from; `removed` are in that list, and
    raft does not count them."""

    rows: tuple[MemberAssessment, ...]
    source: str
    is_live: bool
    removed: tuple[MisrecordedMember, ...] = ()


def list_members(gathered: Gathered, view: ClusterView, *, cluster_id: int | None) -> MemberTable:
    """Return who the members are and where they run. `cluster_id` is that of the cluster in question, None while nothing says it.

    - The live list counts. Without one, that of the newest database on the nodes, where it was read; the newest
      manifest that names members; the nodes.
    - Who votes is what raft says, where a database or a member's metrics contradict the list
      (domain/health/membership.py).
    - A member that a newer database has no more in its list was removed, and does not vote, whichever of these names
      it.
    - etcd allows two members of one name. Here each has a name of its own: their ids are added, or the node.
    - A node that no member belongs to is a row of its own: it may be a replacement, or a member that was removed.
    """
    manifest = None
    if view.members is not None:
        members = view.members.members
        source = f"the response of {view.members_from}"
    else:
        manifest = next((s.manifest for s in reversed(gathered.snapshots) if s.manifest.topology), None)
        members = _topology(manifest) if manifest else ()
        source = f"the manifest of snapshot {manifest.id}" if manifest else "the etcd settings on the nodes"
    newest = _newest_database(gathered, view, cluster_id)
    is_newest = manifest is None or (newest is not None and newest.revision >= manifest.database.revision)
    if view.members is None and newest is not None and newest.members and is_newest:
        # Up to 3.5.19 the database calls one a learner for ever that joined as such and was promoted (etcd-io/etcd#19557).
        # Without raft's word only one that never started is sure to be none.
        stored = StoredMembers.of(newest.members, newest.raft)
        voting = tuple(replace(member, is_learner=member.is_learner and not member.name) for member in newest.members)
        members = voting if stored.raft is None else stored.corrected
        source = "the newest database on the nodes"
    wrong = gathered.misrecorded(cluster_id) if _raft_ignores_lists(view) else ()
    ids = {member.id for member in members}
    removed = tuple(each for each in wrong if each.is_really is Misrecorded.REMOVED and each.id in ids)
    members = correct_members(members, removed if view.members is not None else wrong)
    look_of = _match(members, gathered.looks, cluster_id)
    rows = [_row(member, look_of.get(member.id), view, is_voter=not member.is_learner) for member in members]
    taken = {look.node for look in look_of.values()}
    spare = [look for look in gathered.looks if look.node not in taken]
    # A node that no listed member belongs to votes only where the list may be too old to know it, or there is none.
    ours = [
        x for x in spare if x.data is not None and x.data.cluster_id is not None and x.data.cluster_id == cluster_id
    ]
    rows += [_row(None, x, view, is_voter=not members or (view.members is None and x in ours)) for x in spare]
    if newest is not None:
        is_gone = partial(_is_gone, newest=newest, shown=view.members.members if view.members else ())
        rows = [replace(row, is_voter=False) if _was_removed(row, newest) or is_gone(row) else row for row in rows]
    return MemberTable(
        tuple(sorted(_with_names_of_their_own(rows), key=lambda row: row.name)),
        source,
        is_live=view.members is not None,
        removed=removed,
    )


def _raft_ignores_lists(view: ClusterView) -> bool:
    """Whether members that were removed have no vote, whoever lists them: up to etcd 3.6."""
    versions = (EtcdVersion.parse(status.version) for _, status in view.statuses)
    return all(version is None or version.minor_line < (3, 7) for version in versions)


def _newest_database(gathered: Gathered, view: ClusterView, cluster_id: int | None) -> DatabasePeek | None:
    """Return the database on a node that applied most and has a member list; None where a live member applied as much.

    A removed member may run on without hearing of it, and shows its old list, while the others are down.
    """
    found = [
        look.data.peek
        for look in gathered.looks
        if look.data
        and look.data.peek
        and look.data.cluster_id == cluster_id
        # One that does not list itself is the removed member's own, or no list that counts.
        and look.data.member_id in look.data.peek.peer_urls
    ]
    newest = max(found, key=_applied, default=None)
    live = max((status.raft_applied_index for _, status in view.statuses), default=0)
    return newest if newest is not None and _applied(newest) > live else None


def _applied(peek: DatabasePeek) -> int:
    return peek.consistent_index or 0


def _was_removed(row: MemberAssessment, newest: DatabasePeek) -> bool:
    """Whether the list that counts had this member once: its own database is older and yet has its id.

    A member that began anew under its old id has a list of its own, too: the two lists must share more than that one.
    Where another member has taken its place in the list, that one votes, whatever its node has begun since.
    """
    data = row.data
    if data is None or data.peek is None or data.member_id is None or row.id in newest.peer_urls:
        return False
    shared = data.peek.peer_urls.keys() & newest.peer_urls.keys()
    return data.member_id not in shared and len(shared) > 1 and 0 < _applied(data.peek) < _applied(newest)


def _is_gone(row: MemberAssessment, *, newest: DatabasePeek, shown: Sequence[Member]) -> bool:
    """Whether a live list has a member that a newer database has no more: who shows that list has not heard of it."""
    shared = newest.peer_urls.keys() & {member.id for member in shown}
    return row.member is not None and row.member in shown and row.member.id not in shared and len(shared) > 1


def _with_names_of_their_own(rows: Sequence[MemberAssessment]) -> Iterator[MemberAssessment]:
    """A node without a member of its own makes way for the member whose name it claims."""
    members = Counter(row.name for row in rows if row.member)
    rows_by_name = Counter(row.name for row in rows)
    for row in rows:
        if row.member and members[row.name] > 1:
            yield replace(row, name=f"{row.name}-{id_text(row.member.id)}")
        elif not row.member and rows_by_name[row.name] > 1:
            yield replace(row, name=f"{row.name}-{row.node}")
        else:
            yield row


def _topology(manifest: Manifest) -> tuple[Member, ...]:
    found = []
    for row in manifest.topology:
        member_id = parse_id_text(row.id)
        if member_id is not None:
            found.append(Member(member_id, row.name, row.peer_urls, row.client_urls, row.is_learner))
    return tuple(found)


def _match(members: Sequence[Member], looks: Sequence[NodeLook], cluster_id: int | None) -> dict[int, NodeLook]:
    """Return the look for each member id; each look is used once, by the strongest sign."""
    found: dict[int, NodeLook] = {}
    used: set[str] = set()
    for sign in range(5):
        for member in members:
            free = (look for look in looks if look.node not in used)
            look = next((look for look in free if _signs(member, look, cluster_id)[sign]), None)
            if member.id not in found and look is not None:
                found[member.id] = look
                used.add(look.node)
    return found


def _signs(member: Member, look: NodeLook, cluster_id: int | None) -> tuple[bool, bool, bool, bool, bool]:
    """Return which signs say that the member runs on this node, the strongest first.

    Peer URLs come first because a member that was replaced has a new id on the same node.
    """
    launch = look.launch
    data = look.data
    hosts = {urlsplit(url).hostname for url in (*member.peer_urls, *member.client_urls)}
    return (
        launch is not None and any(same_place(a, b) for a in launch.peer_urls for b in member.peer_urls),
        launch is not None and bool(member.name) and launch.member_name == member.name,
        data is not None and data.member_id == member.id and cluster_id in (None, data.cluster_id),
        look.node
        == (_OF_K3S.sub("", member.name) if launch is not None and launch.server is not None else member.name),
        bool(hosts & {look.node, *re.split(r"[@\s/\[\]]+", look.place)}),
    )


def _row(member: Member | None, look: NodeLook | None, view: ClusterView, *, is_voter: bool) -> MemberAssessment:
    """Return one member, or one node without one, before it is judged."""
    launch = look.launch if look else None
    listed_urls = member.client_urls if member else ()
    urls = launch.client_urls if launch else ()
    places = (*listed_urls, *urls)
    if member is not None:
        seen = next((e for e in view.answering if view.member_id(e) == member.id), None)
        listed = next((row.tried for row in view.listed if row.member.id == member.id), ())
    else:
        seen = next(_at(view.answering, places), None)
        listed = ()
    foreign = next(_at(view.foreign, places), None)
    tried = tuple({e.endpoint: e for e in (*listed, *_at(view.silent, places))}.values())
    asked = seen or foreign or next(iter(tried), None)
    name = (member.name if member else "") or (launch.member_name if launch else "") or (look.node if look else "")
    return MemberAssessment(
        name=name or id_text(member.id if member else 0),
        node=look.node if look else "",
        id=member.id if member else None,
        is_voter=is_voter,
        peer_urls=(member.peer_urls if member else ()) or (launch.peer_urls if launch else ()),
        client_urls=listed_urls or urls,
        verdict=MemberVerdict.UNKNOWN,
        evidence=(),
        node_state=look.node_state if look else NOT_ASKED,
        endpoint=asked.endpoint if asked else next(iter(places), ""),
        member=member,
        look=look,
        seen=seen,
        foreign=foreign,
        tried=tried,
    )


def _at(endpoints: Iterable[EndpointObservation], urls: Sequence[str]) -> Iterator[EndpointObservation]:
    return (e for e in endpoints if any(same_place(e.endpoint, url) for url in urls))


def _gather_evidence(gathered: Gathered, view: ClusterView, cluster_id: int | None) -> tuple[ClusterEvidence, str]:
    quorum = judge_quorum(view)
    alarms = alarm_kinds(view)
    is_held = quorum.verdict.is_held
    because = quorum.reason
    if not is_held and _follows_though_corrupt(view, alarms):
        is_held = True
        because = "the cluster has a leader and quorum, but it rejects reads because of the CORRUPT alarm"
    ids = tuple(dict.fromkeys([*gathered.marker_cluster_ids, *([cluster_id] if cluster_id is not None else [])]))
    evidence = ClusterEvidence(
        gathered=gathered,
        view=view,
        cluster_id=cluster_id,
        known_ids=ids,
        is_held=is_held,
        alarms=alarms,
        divergence=judge_divergence(view, gathered.hashes),
        recorded_revision=recorded_revision(gathered, ids),
    )
    return evidence, because


def _follows_though_corrupt(view: ClusterView, alarms: dict[int, tuple[str, ...]]) -> bool:
    """A cluster with the alarm CORRUPT refuses reads, so they cannot prove its quorum; a followed leader does."""
    if view.members is None or not any("CORRUPT" in kinds for kinds in alarms.values()):
        return False
    voters = {member.id for member in view.members.voters}
    leaders = {s.member_id for _, s in view.statuses if s.is_leader}
    behind = [s for _, s in view.statuses if s.member_id in voters and s.leader_id in leaders]
    return len(leaders) == 1 and len(behind) >= quorum_size(len(voters))


def _settled(member: MemberAssessment, evidence: ClusterEvidence) -> MemberAssessment:
    """While the quorum lives, a learner is stuck that nothing will make vote: it does not answer, the others look
    for it where it is no more, or the member list calls it a voter, and etcd promotes none of those."""
    if not evidence.is_held or member.id is None or member.is_voter:
        return member
    is_called_voter = any(each.member.id == member.id for each in evidence.view.disputed)
    if is_called_voter or not member.verdict.answers or member.cause is Cause.ADDRESS_CHANGED:
        return replace(member, cause=Cause.LEARNER_STUCK)
    return member


def _highest(gathered: Gathered, members: Sequence[MemberAssessment]) -> int | None:
    """Over everything, data of other ids included: a revision that is too high does no harm."""
    live = [m.revision for m in members if m.revision is not None]
    stored = [s.summary.revision for s in gathered.snapshots]
    foreign = [e.latest_status.revision for e in gathered.observation.endpoints if e.latest_status is not None]
    spans = gathered.log.value.spans if gathered.log.value else ()
    logged = highest_logged((span.last for span in spans), snapshots=gathered.snapshots, until=gathered.at)
    return max([*live, *stored, *foreign, *([logged] if logged else [])], default=None)


def _own_revision(members: Sequence[MemberAssessment]) -> int | None:
    """Return the highest revision of the members with this history. Snapshots may be from another history."""
    own = (member for member in members if member.verdict is not MemberVerdict.FOREIGN)
    return max((member.revision for member in own if member.revision is not None), default=None)


def _urgent(members: Sequence[MemberAssessment]) -> Iterator[str]:
    """Yield how the data of each member is saved whose files are gone: nothing else has time until then."""
    for member in members:
        if member.cause is not Cause.FILES_GONE:
            continue
        advice = hint(
            f"Save the data of {member.name} now. Its data files were deleted and will be lost when etcd closes them.",
            f"Copy the open database by running this command on {member.node}:",
            ShellCommand(COPY_HELD_OPEN),
        )
        if member.verdict.answers:
            advice = hint(
                advice,
                "Do not take a snapshot until the copy has finished. Older etcd releases can crash on a snapshot "
                "request if their data files were deleted. After the copy has finished, also take a snapshot:",
                ShellCommand(f"etcd-dr snapshot save --endpoint {member.endpoint} {member.name}.db"),
            )
        yield advice


def _hold_first(members: Sequence[MemberAssessment]) -> Iterator[str]:
    """Yield how a StatefulSet is kept from starting members that have no data."""
    reports = [state.pods for m in members if (state := m.node_state.value) is not None and state.pods is not None]
    is_free = any(report.statefulset is not None and not report.statefulset.is_held for report in reports)
    if is_free and (empty := [m.node for m in members if m.verdict is MemberVerdict.WIPED]):
        yield (
            hint(
                f"The StatefulSet keeps starting {', '.join(empty)} without data, which can bootstrap an empty "
                "cluster.",
                "Block pod scheduling before you do anything else:",
                ShellCommand("etcd-dr recover hold"),
            )
        )


def _last_alive(gathered: Gathered, members: Sequence[MemberAssessment]) -> datetime | None:
    written = [m.written_at for m in members if m.written_at is not None]
    taken = [s.taken_at for s in gathered.snapshots if s.summary.source_kind != "import"]
    latest = max((each for each in (*written, *taken) if not is_ahead(each, now=gathered.at)), default=None)
    return None if latest is None else min(latest, gathered.at)


def _expired_own(gathered: Gathered) -> Iterator[str]:
    for certificate in gathered.observation.own_certificates.value or ():
        if certificate.role is CertificateRole.CLIENT and certificate.not_after <= gathered.at:
            yield (
                hint(
                    f"the client certificate of etcd-dr ({certificate.source}) expired at "
                    f"{exact_time_document(certificate.not_after)}",
                    "Renew the certificate. Until then, even healthy members reject connections from etcd-dr.",
                )
            )


def _hidden_by_proxy(view: ClusterView) -> str:
    """Return why the members cannot be assessed if one of them was reached only through a gRPC proxy."""
    proxy = next((endpoint.endpoint for endpoint in view.answering if endpoint.is_proxy), None)
    if proxy is None:
        return ""
    return hint(
        f"{proxy} is a gRPC proxy, which hides the individual members",
        "Specify the client URL of each member:",
        ShellCommand("etcd-dr recover assess --endpoints URL,URL,URL"),
    )


def _unknown_if_not_reached(member: MemberAssessment) -> MemberAssessment:
    """Return the member without the verdict `down` if no request was sent to it and its process may be running."""
    node = member.node_state.value
    if member.verdict is not MemberVerdict.DOWN or member.tried or (node is not None and node.is_running is False):
        return member
    return replace(
        member, verdict=MemberVerdict.UNKNOWN, evidence=("the member cannot be checked through the gRPC proxy",)
    )


def _blinded(gathered: Gathered, *, is_held: bool) -> str:
    """Return why the silence of members says nothing about them; empty: it does, or enough answer.

    One that answers without a quorum may be cut off, while a majority that refuses only us serves everybody else.
    """
    endpoints = gathered.observation.endpoints
    failures = [(e, e.status.failure) for e in endpoints if e.status.failure is not None]
    unasked = [failure for _, failure in failures if failure.code == MemberNotAsked.code]
    may_hold_it = not is_held and sum(map(refuses_us, endpoints)) + len(unasked) >= quorum_size(len(endpoints))
    if any(e.latest_status is not None for e in endpoints) and not may_hold_it:
        return ""
    if unasked:
        return hint(
            f"the members were not queried, so the cluster may still be working: {unasked[0].message}",
            unasked[0].next_step,
        )
    untrusted = [failure for _, failure in failures if failure.code == TlsRefused.code]
    if untrusted and (expired := next(_expired_own(gathered), "")):
        return expired
    states = [look.node_state.value for look in gathered.looks if look.node_state.value is not None]
    ours = next((failure for _, failure in failures if failure.code == ConfigError.code), None)
    if ours is not None and any(state.is_running is True for state in states):
        return hint(
            f"the members are running, but cannot be queried because of a problem on this machine: {ours.message}",
            ours.next_step,
        )
    for endpoint, failure in failures:
        # A learner takes no login of anybody, whether there is a majority or not.
        is_learner = endpoint.http.metrics.value is not None and endpoint.http.metrics.value.is_learner
        if failure.code == AccessDenied.code and not waits_for_majority(endpoint) and (may_hold_it or not is_learner):
            return hint(
                f"the cluster may still be working, but {endpoint.endpoint} rejected the login: {failure.message}",
                failure.next_step,
            )
    # One that has expired is renewed, whatever we are set to trust; and fewer than a majority serve nobody.
    doubtful = next((failure for failure in untrusted if not failure.is_certificate_expired), None)
    if doubtful is None or len(untrusted) < quorum_size(len(endpoints)):
        return ""
    return hint(
        f"the members are running, but the TLS handshake failed: {doubtful.message}",
        "The cluster may still be working for other clients. Check the TLS settings on this machine and on the "
        "members.",
        doubtful.next_step,
    )


def _disputed(view: ClusterView, table: MemberTable, members: Sequence[MemberAssessment]) -> Iterator[str]:
    """Say whom the member list is wrong about, and what was counted instead."""
    for each in view.disputed:
        witness = (
            "its metrics" if each.witness is VoteWitness.METRICS else "the Raft configuration in a member's database"
        )
        listed, really = ("a voting member", "a learner") if each.never_votes else ("a learner", "a voting member")
        yield (
            f"the member list is wrong about {each.member.label}. The member is listed as {listed}, but is "
            f"{really} according to {witness}. The quorum calculation uses the corrected role"
        )
    version = EtcdVersion.parse(next((member.version for member in members if member.version), None) or "")
    for advice in advise(table.removed, owner="a member", version=version):
        yield hint(
            advice.summary, "This assessment does not count these removed members toward quorum.", advice.next_step
        )


def _log_notes(gathered: Gathered) -> Iterator[str]:
    if gathered.log.failure is not None:
        yield (
            "point-in-time recovery is unavailable because the change log cannot be listed: "
            f"{gathered.log.failure.message}"
        )
    if gathered.log.value is None or gathered.catalogue.value is None:
        return
    if covered := gathered.log.value.covered(gathered.catalogue.value.snapshots):
        widest = replace(covered[-1], since=covered[0].since)
        gaps = f" (with {count(len(covered) - 1, 'gap')})" if len(covered) > 1 else ""
        yield hint(
            f"the change log covers {widest.words(now=gathered.at)}{gaps}",
            "To restore to a point in time, run:",
            ShellCommand("etcd-dr recover run --at TIME"),
        )


def _notes(gathered: Gathered, table: MemberTable, members: Sequence[MemberAssessment], doubt: str) -> Iterator[str]:
    yield f"the member list is taken from {table.source}"
    if doubt:
        yield f"{doubt}. The cluster may have been recovered outside etcd-dr"
    if gathered.catalogue.failure is not None:
        yield f"cannot read the store: {gathered.catalogue.failure.message}"
    else:
        yield from _log_notes(gathered)
    if gathered.catalogue.value is not None and (unsigned := len(gathered.catalogue.value.unsigned)):
        yield hint(
            f"ignoring {count(unsigned, 'snapshot')} without a trusted signature",
            "To list the snapshots, run:",
            ShellCommand("etcd-dr snapshot list"),
        )
    yield from hidden_warnings(gathered.catalogue.value, is_critical=False)
    if gathered.marker_problem:
        yield f"cannot read the cluster's known IDs from the store: {gathered.marker_problem}"
    if gathered.in_progress:
        yield gathered.in_progress
    yield from _expired_own(gathered)
    for member in members:
        if member.contradiction:
            yield f"ignoring --{member.statement} for {member.name}: {member.contradiction}"
        if member.id is None and not member.is_voter:
            yield f"node {member.node} is not in the member list"
