"""Steps on a cluster as a whole: wait until its members serve, compare it with what was predicted, and tell the store.

- An etcd that has ended will not serve by waiting, so the processes that this plan started are looked at meanwhile.
- Members are told apart by id: names may be missing for a while (siderolabs/talos PR 13797).
- Where only Talos' API is configured, the hashes are those of snapshots that the members send. No write can be tried
  then, and the facts say so.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from etcd_dr import boltdb
from etcd_dr.domain.cluster import Alarm, Member, MemberStatus, id_text, parse_id_text
from etcd_dr.domain.database import DatabaseStatus, HashKv
from etcd_dr.domain.members.cluster_view import place_of
from etcd_dr.domain.nodes.platforms import platform_named, talosctl, wipe_etcd
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.talos import REPLACE_CONTAINER
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.text import for_count
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    MemberTimeout,
    NodeError,
    NodeFault,
    RecoveryError,
    RevisionUnavailable,
    SnapshotDamaged,
    VerificationFailed,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.member_steps import PASSES, member_at
from etcd_dr.workflows.recovery.node_steps import has_ended, look_if_ended
from etcd_dr.workflows.recovery.source_data import old_passwords, predicted_hash, save_snapshot
from etcd_dr.workflows.recovery.talos_steps import look_at_node
from etcd_dr.workflows.recovery.work import Answer, NotYet, Work
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.snapshots.take import SnapshotOrder, take_snapshot

_LOOK_AT_PROCESSES_EVERY = 5.0
_PROMOTION_SECONDS = 660.0
"""After which Talos has given up a learner: it tries for 10 minutes; 135 s were seen (siderolabs/talos#14097)."""
_TRIES = 5
_AGREEMENT_SECONDS = 60.0
_NO_WRITE = "the write test was skipped because no etcd client certificates are configured"
_WITHOUT_STORE: Facts = {"skipped": "this recovery does not write to the store"}


def await_joined(step: steps.AwaitJoined, work: Work) -> Facts:
    """Return once the member has a WAL: etcd begins it when it has asked all others for their versions.

    Up to 3.5.30 at least it asks them without a deadline, and answers such a question only afterwards: of two that
    join at once, each would wait for the other (server/etcdserver/cluster_util.go, getVersion). Its client port says
    nothing of that: it may stay silent until the next one makes up the quorum.
    """
    watch = _ProcessWatch([step.node], work)
    deadline = work.limits.node_deadline

    def look() -> Facts:
        watch.check()
        try:
            node_state = work.node(step.node).look(deadline=deadline)
        except NodeError as error:
            raise NotYet(f"{error.subject}: {error.message}") from error
        if node_state.data is None or node_state.data.member_id is None:
            raise NotYet(
                f"{step.node}: {node_state.problem or 'the joining member has not reached the other members yet'}"
            )
        return {"member_id": id_text(node_state.data.member_id)}

    return work.retry(look, seconds=deadline)


def await_members(step: steps.MembersWait, work: Work) -> Facts:
    """Return once every member that is asked serves, all see the same leader, and all that are awaited vote.

    Raises at once VerificationFailed where a wrong cluster or member answers, and NodeFault for one that will not
    serve by waiting; after the deadline MemberTimeout, with all that is missing.
    """
    processes = _ProcessWatch([each.node for each in work.plan.steps if isinstance(each, steps.StartEtcd)], work)
    promotions = _PromotionWatch(step, work) if isinstance(step, steps.TalosAwaitMembers) else None
    denied_places: set[str] = set()

    def look() -> Facts:
        processes.check()
        denied_places.clear()
        listed, statuses = _look_at_all(step, work, on_denied=denied_places.add)
        awaited = [each for each in listed or () if {id_text(each.id), each.name}.isdisjoint(step.may_be_absent)]
        missing = [told for told in statuses.values() if isinstance(told, str)]
        missing += [f"member {_named(member)} is still a learner" for member in awaited if member.is_learner]
        serving = {place: status for place, status in statuses.items() if isinstance(status, MemberStatus)}
        if promotions is not None and listed is not None:
            running = {status.member_id for status in serving.values()}
            promotions.check([member for member in awaited if member.is_learner], running=running)
        if missing or listed is None:
            raise NotYet("; ".join(dict.fromkeys(missing)) or "cannot read the member list yet")
        if isinstance(step, steps.AwaitCluster):
            _check_ids(step, serving)
        check_unity(serving)
        _check_list(step, listed, awaited, serving)
        first = next(iter(serving.values()))
        names = ", ".join(map(_named, listed))
        return {
            "cluster_id": id_text(first.cluster_id) if first.cluster_id else None,
            "leader_id": id_text(first.leader_id),
            "members": names if step.through_nodes else len(serving),  # as journals of each platform have had it
            "voters": sum(not each.is_learner for each in listed),
            "listed": names,
            "version": first.version,
        }

    try:
        return work.retry(look, seconds=step.deadline_seconds)
    except MemberTimeout as error:
        if denied_places:
            error.next_step = hint(old_passwords(work), error.next_step)
        raise


def _named(member: Member) -> str:
    return f"{member.name or 'unnamed'} {id_text(member.id)}"


def _look_at_all(
    step: steps.MembersWait, work: Work, *, on_denied: Callable[[str], None]
) -> tuple[Sequence[Member] | None, Mapping[str, MemberStatus | str]]:
    """Return the member list as the first place has it, None: it cannot be read now; and the status of each, or what it lacks.

    Calls `on_denied` with each place that denies access. Raises NodeFault for one that will not serve by waiting.
    """

    def list_members() -> Sequence[Member] | None:
        try:
            with member_at(step.places[0], step, work) as member:
                return member.members()
        except EtcdError:
            return None

    def ask(place: str) -> MemberStatus | str:
        try:
            with member_at(place, step, work) as member:
                return member.serving()
        except NotYet as missing:
            return str(missing)
        except EtcdError as error:
            if isinstance(error, AccessDenied) and step.through_nodes:  # the users of etcd itself came with the data
                raise
            if isinstance(error, AccessDenied):
                on_denied(place)
            return str(error)

    with ThreadPoolExecutor(1 + len(step.places), thread_name_prefix="await") as pool:
        listed = pool.submit(list_members)
        statuses = dict(zip(step.places, pool.map(ask, step.places), strict=True))
        return listed.result(), statuses


class _ProcessWatch:
    """Looks now and then whether the etcd that was started still runs: one that ended will not serve by waiting."""

    def __init__(self, nodes: Sequence[str], work: Work) -> None:
        self._work = work
        self._nodes = nodes
        self._next_look = work.context.clock.monotonic() + _LOOK_AT_PROCESSES_EVERY
        self._ended: set[str] = set()

    def check(self) -> None:
        """Raise NodeFault where etcd did not run at two looks in a row. A node that cannot be reached is no reason."""
        clock = self._work.ports.context.clock
        if clock.monotonic() < self._next_look:
            return
        for name in self._nodes:
            node_state = None if self._runs(name) else look_if_ended(name, self._work)
            if node_state is None:
                self._ended.discard(name)
            elif name in self._ended:
                raise has_ended(
                    "etcd exited after it was started",
                    node_state,
                    next_step="Fix the problem that prevents etcd from starting.",
                )
            else:
                self._ended.add(name)
        self._next_look = clock.monotonic() + _LOOK_AT_PROCESSES_EVERY

    def _runs(self, name: str) -> bool:
        """Ask for the process alone: a whole look reads logs and pages, on a node that is busy starting etcd."""
        try:
            return self._work.node(name).etcd_runs(deadline=self._work.limits.node_deadline)
        except NodeError:
            return True


class _PromotionWatch:
    """Promotes learners where etcd's own API is configured, and looks for those that Talos has given up.

    Talos joins one learner at a time, adds itself again and again for half an hour, and promotes it for ten minutes.
    Nothing in its API promotes a learner, and none is promoted after a reboot (siderolabs/talos#13710). Each that
    stays one keeps the next from joining. Up to 1.13 Talos needs a minute or two for what takes a second.
    """

    def __init__(self, step: steps.TalosAwaitMembers, work: Work) -> None:
        self._step = step
        self._work = work
        self._since: dict[int, float] = {}
        host = place_of(f"talos://{step.via}")[0]
        endpoints = work.ports.etcd.endpoints if work.ports.etcd is not None else ()
        self._endpoint = next((url for url in endpoints if place_of(url)[0] == host), None)

    def check(self, learners: Sequence[Member], *, running: Container[int]) -> None:
        """Promote those that run. Raise NodeFault for one that has been a learner for too long."""
        now = self._work.ports.context.clock.monotonic()
        self._since = {member.id: self._since.get(member.id, now) for member in learners}
        for member in learners:
            if now - self._since[member.id] >= _PROMOTION_SECONDS:
                raise _stuck(member, self._step, self._work)
            if self._endpoint is not None and member.id in running:
                self._promote(member, self._endpoint)

    def _promote(self, learner: Member, endpoint: str) -> None:
        """Ask etcd to promote it, which it does once the learner has caught up. Where that cannot be asked, Talos goes on alone."""
        work = self._work
        try:
            with work.admin(endpoint) as admin:
                admin.promote(learner.id, deadline=work.limits.call_deadline)
        except EtcdError as error:
            if error.context.get("reason") not in PASSES:
                work.warn("recovery.not_promoted", node=self._step.via, error=error)
                self._endpoint = None


def _stuck(member: Member, step: steps.TalosAwaitMembers, work: Work) -> NodeFault:
    """Return the error for a learner that Talos has given up: it stays one, and keeps the next from joining."""
    member_id = id_text(member.id)
    hosts = {urlsplit(url).hostname for url in member.peer_urls}
    node = next((name for name in step.nodes if name in hosts), "")
    return NodeFault(
        f"member {member.label} ({member_id}) is still a learner, and Talos stopped trying to promote it after ten "
        "minutes",
        subject=work.plan.cluster,
        next_step=hint(
            "Remove the member:",
            ShellCommand(talosctl(step.via, "etcd", "remove-member", member_id)),
            _emptied(node or "NODE_ADDRESS", work, like=node or step.via),
            "Finally, resume the recovery. The node joins the cluster again.",
        ),
        context={"member": member.name, "member_id": member_id, "reason": "learner-stuck"},
    )


def _emptied(name: str, work: Work, *, like: str) -> str:
    """Return a hint for wiping the data of a node; its partitions are those of the node `like`."""
    try:
        talos = look_at_node(work, like)
    except EtcdError:
        return hint("Then wipe the member's node:", ShellCommand(wipe_etcd(name)))
    if talos.release.is_container:
        return f"Then {REPLACE_CONTAINER}."
    return hint("Then wipe the member's node:", ShellCommand(wipe_etcd(name, talos.wipe_labels)))


def _check_ids(step: steps.AwaitCluster, statuses: Mapping[str, MemberStatus]) -> None:
    for endpoint, status in statuses.items():
        if step.cluster_id not in (None, id_text(status.cluster_id)):
            raise _wrong(
                endpoint,
                f"the endpoint belongs to cluster {id_text(status.cluster_id)}, but cluster {step.cluster_id} was "
                "expected",
            )
    answered = sorted({id_text(status.member_id) for status in statuses.values()})
    missing = [f"{name} {member_id}" for name, member_id in step.member_ids.items() if member_id not in answered]
    if missing:
        told = (
            f"{for_count(len(missing), 'member', 'members')} {', '.join(missing)} did not respond at any endpoint "
            f"(responding members: {', '.join(answered)})"
        )
        raise _wrong(", ".join(statuses), told)


def _wrong(endpoint: str, message: str) -> VerificationFailed:
    return VerificationFailed(
        message,
        subject=endpoint,
        next_step="Check whether an old member is still running at this address or the endpoint points to another "
        "cluster. Stop the old member or correct the endpoint, then resume the recovery.",
    )


def check_unity(statuses: Mapping[str, MemberStatus]) -> None:
    """Raise NotYet where these members are no single cluster."""
    leaders = {status.leader_id for status in statuses.values()}
    learners = [where for where, status in statuses.items() if status.is_learner]
    if len({status.cluster_id for status in statuses.values()}) != 1:
        raise NotYet("the endpoints belong to different clusters")
    if len({status.member_id for status in statuses.values()}) != len(statuses):
        raise NotYet("two endpoints point to the same member")
    if leaders & {0} or len(leaders) != 1:
        raise NotYet("the members have not agreed on a leader yet")
    if learners:
        raise NotYet(f"{', '.join(learners)} {for_count(len(learners), 'is still a learner', 'are still learners')}")


def _check_list(
    step: steps.MembersWait, listed: Sequence[Member], awaited: Sequence[Member], serving: Mapping[str, MemberStatus]
) -> None:
    """Raise NotYet where those that serve and those that are listed are not the same.

    A node that joins is not told of the others that serve already, so only its own member is looked for.
    """
    answered = {status.member_id for status in serving.values()}
    ids = {member.id for member in listed}
    for place, status in serving.items():
        if status.member_id not in ids:
            raise NotYet(f"{place}: member {id_text(status.member_id)} is not in the member list")
    silent = [member for member in awaited if member.id not in answered]
    if silent and not step.through_nodes:
        raise NotYet(f"member {silent[0].label} is in the member list but is not responding")


def verify_cluster(step: steps.VerifyCluster, work: Work) -> Facts:
    """Return what was compared, and in `not_compared` what could not be. Raises VerificationFailed.

    1. The members agree: one list, one leader, and all of them vote.
    2. HashKV at one revision, of every member: equal, and equal to the prediction where the data was built here.
    3. The revision is not lower than any that was ever seen, and no alarm is raised.
    4. A key of our own is written through every member and read through another, and deleted; after that the hash is
       another one.

    An election is waited out in each part by itself: what was compared stays compared.
    """
    agreed = work.retry(partial(_agreement, step, work, set()), seconds=_AGREEMENT_SECONDS)
    through_etcd = work.through_etcd()
    if through_etcd is None:
        return agreed | _compare_copies(step, work)
    endpoints = _endpoints_on_nodes(step, through_etcd) if step.through_nodes else step.places
    return agreed | _compare_live(step, through_etcd, endpoints) | {"not_compared": ""}


def _endpoints_on_nodes(step: steps.VerifyCluster, work: Work) -> Sequence[str]:
    """Return etcd's endpoints on the nodes of the step: others may be down, and left for the next plan.

    Where endpoints have other names than the nodes, all of them.
    """
    hosts = {place_of(f"//{node}")[0] for node in step.places}
    endpoints = work.ports.connector.endpoints
    return [endpoint for endpoint in endpoints if place_of(endpoint)[0] in hosts] or endpoints


def _agreement(step: steps.VerifyCluster, work: Work, differing: set[str]) -> Facts:
    """Ask each member itself: the same list of ids everywhere, one leader, all of them voters.

    Lists that differ at two looks in a row are no change under way but two clusters; `differing` remembers the first
    look.
    """

    def ask(place: str) -> tuple[Sequence[Member], MemberStatus]:
        with member_at(place, step, work) as member:
            return member.members(), member.status(deadline=work.limits.call_deadline)

    answers = _side_by_side(ask, step.places)
    lists = {place: tuple(sorted(each.id for each in listed)) for place, (listed, _) in answers.items()}
    statuses = {place: status for place, (_, status) in answers.items()}
    if len(set(lists.values())) != 1:
        told = "; ".join(f"{place} lists {', '.join(map(id_text, ids))}" for place, ids in lists.items())
        if told in differing:
            raise VerificationFailed(
                f"the member lists differ: {told}",
                subject=work.plan.cluster,
                next_step=hint(
                    "The nodes have formed two separate clusters. Do not wipe any node. Inspect both clusters:",
                    ShellCommand("etcd-dr doctor"),
                    "Then decide which cluster to keep.",
                ),
            )
        differing.add(told)
        raise NotYet(f"the member lists differ: {told}")
    missing = [place for place, status in statuses.items() if status.member_id not in lists[place]]
    if missing:
        raise NotYet(f"the member list on {', '.join(missing)} does not include the local member")
    check_unity(statuses)
    leader = next((place for place, status in statuses.items() if status.is_leader), "")
    voters = sum(not each.is_learner for each in answers[step.places[-1]][0])
    return {"members": len(lists), "voters": voters, "leader": leader}


def _compare_live(step: steps.VerifyCluster, work: Work, endpoints: Sequence[str]) -> Facts:
    """Compare by etcd's own API: hashes, revision and alarms, then a write and a read."""
    predicted = predicted_hash(work)
    member_ids = work.retry(lambda: _identify_members(step, endpoints, work))
    asked = work.retry(lambda: _ask_all(member_ids, work, revision=predicted.revision if predicted else None))
    facts = _compare_hashes(asked, predicted, work)

    def ask_first() -> tuple[int, Sequence[Alarm]]:
        with work.member(endpoints[0]) as member:
            revision = member.read(linearizable=True, deadline=work.limits.call_deadline)
            return revision, member.alarms(deadline=work.limits.change_deadline)

    revision, alarms = work.retry(ask_first)
    _check_revision(revision, step, work)
    _check_alarms(alarms, work)
    written_at = work.retry(lambda: _write_and_read(endpoints, work))
    return facts | {"current_revision": revision, "written_at_revision": written_at}


def _identify_members(step: steps.VerifyCluster, endpoints: Sequence[str], work: Work) -> dict[str, int]:
    """Return the member ID for each endpoint. Raises NotYet if a load balancer led two endpoints to one member."""

    def read_member_id(endpoint: str) -> int:
        with work.member(endpoint) as member:
            return member.status(deadline=work.limits.call_deadline).member_id

    member_ids = _side_by_side(read_member_id, endpoints)
    # A Talos node can have several configured endpoints. Its member was already identified through the node.
    if not step.through_nodes and len(set(member_ids.values())) != len(member_ids):
        raise NotYet("two endpoints point to the same member")
    return member_ids


def _ask_all(member_ids: Mapping[str, int], work: Work, *, revision: int | None) -> dict[str, HashKv]:
    """Ask every member for its hash at one revision, that of the first one where none was predicted.

    A member that compacts between two questions answers at another compact revision: then all are asked again. At a
    revision that was just compacted some remember the hash of before the compaction (mvcc/hash.go, HashStorage): a
    write of our own leads to another one.
    """
    endpoints = list(member_ids)

    def ask(endpoint: str, revision: int | None) -> HashKv:
        return _ask(endpoint, member_ids[endpoint], work, revision=revision)

    asked: dict[str, HashKv] = {}
    for _ in range(_TRIES):
        first, *others = endpoints
        if revision is None:
            asked = {first: ask(first, None)}
            asked |= _side_by_side(partial(ask, revision=asked[first].revision), others)
        else:
            asked = _side_by_side(partial(ask, revision=revision), endpoints)
        if len({(answer.revision, answer.compact_revision) for answer in asked.values()}) == 1:
            return asked
        if revision is None:
            _write_and_read(endpoints, work)
        work.ports.pause(work.limits.look_again_seconds)
    told = ", ".join(f"{endpoint} at {answer.compact_revision}" for endpoint, answer in asked.items())
    raise VerificationFailed(
        f"cannot compare the members' hashes because their compaction revisions did not match ({told})",
        subject=work.plan.cluster,
        next_step=hint(
            "A compaction ran during every attempt to compare the members' data. To try again, resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {work.recovery_id}"),
        ),
    )


def _side_by_side(ask: Callable[[str], Answer], places: Sequence[str]) -> dict[str, Answer]:
    """Ask all at once. Raises what the first of them in this order has raised."""
    with ThreadPoolExecutor(max(1, len(places)), thread_name_prefix="verify") as pool:
        return dict(zip(places, pool.map(ask, places), strict=True))


def _ask(endpoint: str, member_id: int, work: Work, *, revision: int | None) -> HashKv:
    limits = work.limits
    with work.member(endpoint) as member:
        member.pin(member_id)
        status = member.status(deadline=limits.call_deadline)
        deadline = limits.snapshot.hash_deadline(status.db_size_bytes)
        member.read(linearizable=True, deadline=limits.call_deadline)  # it has applied what the others have
        try:
            return member.hash_kv(revision=revision or 0, deadline=deadline)
        except RevisionUnavailable:
            if revision is None:
                raise
            return member.hash_kv(revision=0, deadline=deadline)  # etcd up to 3.5.9 refuses its compact revision


def _compare_copies(step: steps.VerifyCluster, work: Work) -> Facts:
    """Compare by snapshots that the members send, one file after the other; all are removed in the end."""
    paths = {name: work.place.path("verify", f"{name}.db") for name in step.places}
    try:
        statuses = {name: _take(name, path, work) for name, path in paths.items()}
        revision = min(status.current_revision for status in statuses.values())
        _check_revision(revision, step, work)
        facts = {"current_revision": revision} | _hashes_of_copies(paths, statuses, work)
    finally:
        work.place.discard(work.place.directory / "verify")

    def ask_first() -> Sequence[Alarm]:
        with member_at(step.places[0], step, work) as member:
            return member.alarms()

    _check_alarms(work.retry(ask_first), work)
    return facts


def _take(name: str, path: Path, work: Work) -> DatabaseStatus:
    with work.talos(name) as node:
        save_snapshot(work, node, path, subject=name, size_bytes=8 << 30)
    examination = boltdb.examine(path, live_keys=False)
    if examination.status is None or not examination.is_intact:
        raise SnapshotDamaged("the snapshot received from the node is damaged", subject=name)
    return examination.status


def _hashes_of_copies(paths: Mapping[str, Path], statuses: Mapping[str, DatabaseStatus], work: Work) -> Facts:
    """Compare HashKV at the predicted revision where all copies still have it, else at the newest that all have."""
    predicted = predicted_hash(work)
    base = max(status.compact_revision for status in statuses.values())
    at = min(status.current_revision for status in statuses.values())
    if predicted is not None and base <= predicted.compact_revision and predicted.revision <= at:
        at = predicted.revision
        base = predicted.compact_revision
    try:
        asked = {name: boltdb.hash_kv(path, revision=at, compact_revision=base) for name, path in paths.items()}
    except RevisionUnavailable as error:
        return {"hash": None, "not_compared": f"the members' data could not be compared ({error.message}); {_NO_WRITE}"}
    facts = _compare_hashes(asked, predicted, work)
    if predicted is not None and not facts["is_as_predicted"]:
        return facts | {
            "not_compared": (
                "the members have the same data as each other. They could not be compared with the restored "
                f"data because of new writes or a compaction; {_NO_WRITE}"
            )
        }
    return facts | {"not_compared": _NO_WRITE}


def _compare_hashes(asked: Mapping[str, HashKv], predicted: HashKv | None, work: Work) -> Facts:
    """Return what all members answered. Raises VerificationFailed where they differ, or it is not what was predicted."""
    found = next(iter(asked.values()))
    is_comparable = predicted is not None and found.is_comparable_with(predicted)
    if len({answer.hash for answer in asked.values()}) != 1:
        told = ", ".join(f"{where} {answer.hash}" for where, answer in asked.items())
        raise VerificationFailed(
            f"the members have different data hashes: {told}",
            subject=work.plan.cluster,
            next_step=hint(
                "Do not allow any client to write to the cluster. Check the recovery journal:",
                ShellCommand("etcd-dr recover status"),
            ),
        )
    if predicted is not None and is_comparable and found.hash != predicted.hash:
        raise VerificationFailed(
            f"the members' hash at revision {found.revision} is {found.hash}, but {predicted.hash} was expected",
            subject=work.plan.cluster,
            next_step=hint(
                "Either another client wrote to the cluster, or etcd started with different data. Inspect the nodes "
                "before you do anything else:",
                ShellCommand("etcd-dr doctor"),
            ),
        )
    return {
        "hash": found.hash,
        "revision": found.revision,
        "compact_revision": found.compact_revision,
        "is_as_predicted": True if is_comparable else None,
    }


def _check_revision(revision: int, step: steps.VerifyCluster, work: Work) -> None:
    """Raise VerificationFailed where the revision went back."""
    if revision < step.lowest_revision:
        raise VerificationFailed(
            f"revision {revision} is lower than the previously seen revision {step.lowest_revision}, so watchers "
            "would miss events",
            subject=work.plan.cluster,
        )


def _check_alarms(alarms: Sequence[Alarm], work: Work) -> None:
    """Raise VerificationFailed where any alarm is raised."""
    if alarms:
        told = ", ".join(f"{alarm.kind} on member {id_text(alarm.member_id)}" for alarm in alarms)
        raise VerificationFailed(
            f"the cluster has active alarms: {told}",
            subject=work.plan.cluster,
            next_step=hint(
                "Fix the cause of each alarm, then disarm the alarms:",
                ShellCommand("talosctl etcd alarm disarm" if work.ports.talos is not None else "etcdctl alarm disarm"),
                "Then resume the recovery:",
                ShellCommand(f"etcd-dr recover resume {work.recovery_id}"),
            ),
        )


def _write_and_read(endpoints: Sequence[str], work: Work) -> int:
    """Write a key through every member and read it through the next one; return the last revision.

    Each member has a database and a quota of its own, and the API server of its node may have no other member.
    """
    key = f"etcd-dr/recovery-check/{work.recovery_id}".encode()
    deadline = work.limits.change_deadline
    revision = 0
    with ExitStack() as stack:
        admins = {endpoint: stack.enter_context(work.admin(endpoint)) for endpoint in endpoints}
        for endpoint, other in zip(endpoints, (*endpoints[1:], endpoints[0]), strict=True):
            value = work.context.tokens.token().encode()
            try:
                revision = admins[endpoint].put(key, value, deadline=deadline)
            except EtcdError as error:
                if error.context.get("reason") != "no-space":
                    raise
                raise _no_room(endpoint, work) from error
            if admins[other].get(key, deadline=deadline) != value:
                raise VerificationFailed(
                    f"a test key written through {endpoint} has a different value when read through {other}",
                    subject=work.plan.cluster,
                )
        admins[endpoints[0]].delete(key, deadline=deadline)
    return revision


def _no_room(endpoint: str, work: Work) -> VerificationFailed:
    platform = platform_named(work.plan.platform)
    return VerificationFailed(
        "the member's database still exceeds its quota, so the cluster rejects all writes",
        subject=endpoint,
        next_step=hint(
            f"Increase --quota-backend-bytes on every member. Set it in {platform.settings}. etcd recommends at most "
            "8 GiB.",
            "Restart the members one at a time, then disarm the alarm:",
            ShellCommand(platform.on_any_member("alarm disarm")),
        ),
    )


def accept_cluster_id(step: steps.AcceptClusterId, work: Work) -> Facts:
    cluster_id = parse_id_text(step.cluster_id)
    archive = work.ports.shared_archive
    if cluster_id is None:
        raise RecoveryError(f"{step.cluster_id!r} is not a valid cluster ID", subject=work.recovery_id)
    if archive is None:
        return dict(_WITHOUT_STORE)
    marker, change = claim_prefix(
        archive,
        etcd_cluster_id=cluster_id,
        claimed_by=work.recorder.by,
        accept_new_cluster_id=True,
    )
    return {"cluster_ids": ", ".join(marker.etcd_cluster_ids), "change": change}


def keep_both_ids(_: steps.AcceptClusterId, __: Work) -> Facts:
    """Undo nothing: snapshots may exist under either id, and both stay the cluster's own."""
    return {"kept": "the old and new cluster IDs both remain registered in the store (no action is needed)"}


def take_fresh_snapshot(step: steps.TakeSnapshot, work: Work) -> Facts:
    if work.ports.shared_archive is None:
        return dict(_WITHOUT_STORE)
    labels = {"recovery": work.recovery_id}
    if step.cluster_id:  # the plan replaces this cluster
        labels[SAFETY_LABEL] = "true"
    order = SnapshotOrder(
        cluster_id=parse_id_text(step.cluster_id) if step.cluster_id else work.cluster_id,
        reason="recovery",
        taken_by=work.recorder.by,
        labels=labels,
        accept_new_cluster_id=True,  # whatever the plan restored, a person confirmed it
        platform=work.plan.platform,
    )
    outcome = take_snapshot(order, ports=work.ports.tools)
    level = outcome.snapshot.level
    return {
        "snapshot_id": str(outcome.snapshot.id),
        "proven": level.value if level is not None else None,
        "revision": outcome.snapshot.summary.revision,
        "failed_proofs": len(outcome.failed_proofs),
        **({} if outcome.snapshot.vouching.is_enough else {"unsigned": True}),
    }
