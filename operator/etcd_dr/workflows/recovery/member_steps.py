"""Steps that change a running cluster: members removed, added and promoted, history compacted, alarms disarmed.

- Each exists once, over `MemberAccess`. There are two ways to a member, etcd's own API and the machine API of its
  node (Talos), and which is taken follows from what a step names: endpoints, or nodes.
- For what Talos has no call at all (history is compacted, hashes are asked for, keys are written) there is etcd's own
  API, where its certificates are configured beside Talos: `Work.through_etcd`.
- A member is found by its id or its peer URLs, never by the order of calls: each of these may be repeated.
- An alarm NOSPACE is disarmed only where there is room, or the next write would raise it again. That is tried with a
  write afterwards, or, where nothing can be written, told by the size of the databases.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import ClassVar

from etcd_dr.domain.cluster import DEFAULT_QUOTA_BYTES, NEARLY_FULL, Alarm, Member, MemberStatus, id_text, parse_id_text
from etcd_dr.domain.nodes.talos import ETCD_SPEC, etcd_quota_bytes
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.text import for_count
from etcd_dr.errors import AccessDenied, EtcdError, NodeFault, RecoveryError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Pause
from etcd_dr.ports.control_plane import TalosActor
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.workflows.pinning import pin_by_name
from etcd_dr.workflows.recovery.node_steps import has_ended, look_if_ended
from etcd_dr.workflows.recovery.talos_steps import has_failed, is_serving, look_at_node, service_text
from etcd_dr.workflows.recovery.work import NotYet, RecoveryLimits, Work

PASSES = ("unhealthy", "not-ready", "id-removed", "exists", "not-found", "not-learner")
"""Refusals after which the list is looked at again: etcd is not ready for the change yet, or, by the last three, it is
done: a call that an election cut off may come through after the list was read."""
_START_AGAIN_EVERY = 3.0
_STARTS_AGAIN = 5
_QUIET_LOOKS = 4
_MOST_LOOKS = 2400  # ten minutes
_NOT_FULL: Facts = {"skipped": "the database is within its quota, and there is no NOSPACE alarm"}


@dataclass(frozen=True, slots=True)
class _ByEtcd:
    """What changes the cluster takes a connection of its own. Errors are as in ports.etcd.EtcdMember."""

    work: Work
    member: EtcdMember
    disarms_all_at_once: ClassVar[bool] = False
    """Whether `disarm` ends every alarm of the cluster, whatever it is given."""

    @property
    def place(self) -> str:
        return self.member.endpoint

    def status(self, *, deadline: float) -> MemberStatus:
        return self.member.status(deadline=deadline)

    def serving(self) -> MemberStatus:
        """Return its status where it serves. Raises NotYet with what is missing, NodeFault where waiting is no use."""
        deadline = self.work.limits.call_deadline
        status = self.member.status(deadline=deadline)
        if not status.is_learner:
            self.member.read(linearizable=True, deadline=deadline)
        return status

    def members(self) -> tuple[Member, ...]:
        return self.member.member_list(linearizable=True, deadline=self.work.limits.call_deadline).members

    def has_quorum(self) -> bool:
        """Whether it has the quorum of this recovery's cluster. Raises where it has none.

        A node that began a cluster of its own has a quorum, too, and must not be asked to change this one.
        """
        deadline = self.work.limits.call_deadline
        cluster_id = self.work.cluster_id
        self.member.read(linearizable=True, deadline=deadline)
        return cluster_id in (None, self.member.status(deadline=deadline).cluster_id)

    def alarms(self) -> tuple[Alarm, ...]:
        return self.member.alarms(deadline=self.work.limits.change_deadline)

    def disarm(self, alarms: Sequence[Alarm]) -> None:
        with self.work.admin(self.place) as admin:
            for alarm in alarms:
                admin.disarm(alarm, deadline=self.work.limits.change_deadline)

    def remove(self, member_id: int) -> None:
        with self.work.admin(self.place) as admin:
            admin.remove_member(member_id, deadline=self.work.limits.change_deadline)

    def pin(self, name: str) -> int | None:
        """Send all later requests to the member with this name, and return its ID."""
        return pin_by_name(self.member, name, deadline=self.work.limits.call_deadline)

    def defragment(self, member_id: int | None, *, deadline: float) -> None:
        with self.work.admin(self.place) as admin:
            admin.pin(member_id)
            admin.defragment(deadline=deadline)


@dataclass(frozen=True, slots=True)
class _ByNode:
    """os:operator is enough for all of it. Talos tells no cluster id."""

    work: Work
    place: str
    node: TalosActor
    disarms_all_at_once: ClassVar[bool] = True

    def status(self, *, deadline: float) -> MemberStatus:
        return self.node.etcd_status(deadline=deadline)

    def serving(self) -> MemberStatus:
        talos = look_at_node(self.work, self.place)
        if has_failed(talos):
            raise NodeFault(
                f"etcd failed to join the cluster: {talos.etcd.text}",
                subject=self.place,
                next_step=hint(
                    "Talos gives up joining the etcd cluster after 30 minutes. To make it try again, reboot the node:",
                    ShellCommand(f"talosctl reboot --nodes {self.place}"),
                    "Then resume the recovery.",
                    "On Talos 1.13 and earlier, a failed join can leave an entry in the etcd member list that "
                    "blocks further attempts. To check for such an entry, run:",
                    ShellCommand("etcd-dr doctor"),
                ),
                context={"service_text": talos.etcd.text},
            )
        if talos.etcd.state != "Running":
            raise NotYet(f"{self.place}: {service_text(talos)}")
        status = self.status(deadline=self.work.limits.call_deadline)
        if not status.is_learner and not is_serving(self.work, self.place, talos):
            raise NotYet(f"{self.place}: {service_text(talos)}")
        return status

    def members(self) -> tuple[Member, ...]:
        """Its own etcd is asked, which reads the list through the quorum."""
        return self.node.etcd_members(local=True, deadline=self.work.limits.call_deadline)

    def has_quorum(self) -> bool:
        return bool(self.members())

    def alarms(self) -> tuple[Alarm, ...]:
        return self.node.etcd_alarms(deadline=self.work.limits.change_deadline)

    def disarm(self, alarms: Sequence[Alarm]) -> None:  # noqa: ARG002 - Talos' call knows no single one
        self.node.disarm_alarms(deadline=self.work.limits.change_deadline)

    def remove(self, member_id: int) -> None:
        self.node.remove_member(member_id, deadline=self.work.limits.change_deadline)

    def pin(self, name: str) -> int | None:  # noqa: ARG002 - a node has only one member
        return None

    def defragment(self, member_id: int | None, *, deadline: float) -> None:  # noqa: ARG002 - as in `pin`
        self.node.defragment(deadline=deadline)


MemberAccess = _ByEtcd | _ByNode
"""One member, asked and changed. Deadlines that are not named are the recovery's."""


@contextmanager
def member_at(place: str, step: steps.MemberStep, work: Work) -> Iterator[MemberAccess]:
    """Lend the member at one of the step's places; nothing is asked yet."""
    if step.through_nodes:
        with work.talos(place) as node:
            yield _ByNode(work, place, node)
    else:
        with work.member(place) as member:
            yield _ByEtcd(work, member)


@contextmanager
def member_with_quorum(step: steps.MemberStep, work: Work) -> Iterator[MemberAccess]:
    """Lend the first of the step's members, or of all that are configured, that has the quorum of this cluster.

    Raises AccessDenied where any of them said so: it helps more than what one that is down says. Else what the last
    one said.
    """
    failure: EtcdError | None = None
    for place in step.places or work.ports.connector.endpoints:
        with member_at(place, step, work) as member:
            try:
                if not member.has_quorum():
                    continue
            except EtcdError as error:
                failure = failure if isinstance(failure, AccessDenied) else error
                continue
            yield member
            return
    raise failure or RecoveryError(
        f"none of the configured endpoints belongs to etcd cluster {id_text(work.cluster_id or 0)}",
        subject=work.plan.cluster,
        next_step=hint("Check which cluster responds at each endpoint:", ShellCommand("etcd-dr members")),
    )


def remove_member(step: steps.RemoveMember, work: Work) -> Facts:
    """Remove the member where it is still listed."""
    member_id = parse_id_text(step.member_id)
    if member_id is None:
        raise RecoveryError(f"{step.member_id!r} is not a valid member ID", subject=work.recovery_id)
    was_there = _remove(step, work, lambda member: member.id == member_id)
    # Journals of Talos have had the second name since they were first written: programs read it.
    return {"was_there": was_there, **({"was_listed": was_there} if step.through_nodes else {})}


def update_peer_urls(step: steps.UpdatePeerUrls, work: Work) -> Facts:
    """Change the member's peer URLs in the list; changed already is success."""
    member_id = parse_id_text(step.member_id)

    def update() -> Facts:
        with member_with_quorum(step, work) as asked:
            listed = next((member for member in asked.members() if member.id == member_id), None)
            if listed is None:
                raise _not_listed(step.member, work)
            if not _has_urls(listed, step.peer_urls):
                with work.admin(asked.place) as admin:
                    admin.update_member(listed.id, step.peer_urls, deadline=work.limits.change_deadline)
            return {"before": ", ".join(listed.peer_urls)}

    return work.retry(update)


def add_learner(step: steps.AddLearner, work: Work) -> Facts:
    """Add the learner; one that an earlier call added is kept. Raises RecoveryError where a voter has its URLs.

    A voter that lost its data must never come back under its old id: it may vote against what it agreed to before.
    """

    def add() -> Facts:
        with member_with_quorum(step, work) as asked:
            found = _listed(asked, step.peer_urls)
            if found is not None and not found.is_learner:
                raise RecoveryError(
                    f"cannot add the learner because voting member {found.label} ({id_text(found.id)}) already uses "
                    "its peer URLs",
                    subject=work.plan.cluster,
                    next_step=hint(
                        "The old member must be removed first, because a voting member cannot safely rejoin without "
                        "its data. Abort this recovery, then create a new plan:",
                        ShellCommand(f"etcd-dr recover abort {work.recovery_id}"),
                        ShellCommand("etcd-dr recover plan"),
                    ),
                )
            if found is not None:
                return {"member_id": id_text(found.id), "was_there": True}
            with work.admin(asked.place) as admin:
                member = admin.add_learner(step.peer_urls, deadline=work.limits.change_deadline)
            return {"member_id": id_text(member.id), "was_there": False}

    return work.retry(add, refusals=PASSES)


def remove_learner(step: steps.AddLearner, work: Work) -> Facts:
    """Remove the learner that was added; one that votes already stays: the cluster would lose a member."""
    return {"removed": _remove(step, work, lambda member: member.is_learner and _has_urls(member, step.peer_urls))}


def promote_learner(step: steps.PromoteLearner, work: Work) -> Facts:
    """Promote as soon as etcd says that the learner has caught up, and it runs.

    A leader judges by how far a learner came, also after that one has ended (server.go, isLearnerReady); as a voter
    that is down it would count against the quorum.
    """
    joining = _JoiningProcess(step, work)

    def promote() -> Facts:
        with member_with_quorum(step, work) as asked:
            found = _listed(asked, step.peer_urls)
            if found is None:
                raise _not_listed(step.member, work)
            if found.is_learner:
                joining.demand_running()
                with work.admin(_leader_of(asked, work)) as admin:
                    admin.promote(found.id, deadline=work.limits.change_deadline)
            return {"member_id": id_text(found.id)}

    return work.retry(promote, refusals=PASSES, seconds=step.deadline_seconds)


def _leader_of(asked: MemberAccess, work: Work) -> str:
    """Return the configured endpoint of this member's leader; its own where none answers as that.

    A follower passes a promotion on without the login of a client certificate, and in older releases without any
    (etcd-io/etcd#20757): where etcd has users, it is then never done.
    """
    deadline = work.limits.call_deadline
    leader_id = asked.status(deadline=deadline).leader_id
    for endpoint in dict.fromkeys((asked.place, *work.ports.connector.endpoints)):
        with suppress(EtcdError), work.member(endpoint) as member:
            if member.status(deadline=deadline).member_id == leader_id:
                return endpoint
    return asked.place


def remove_promoted(step: steps.PromoteLearner, work: Work) -> Facts:
    """Remove the member that was promoted: its node is about to get its old data back, or none."""
    return {"removed": _remove(step, work, lambda member: _has_urls(member, step.peer_urls))}


class _JoiningProcess:
    """Starts the etcd that joins again where it has ended.

    It asks the first member that answers for the member list, and ends with "member count is unequal" where that one
    has not applied the addition yet (server/etcdserver/bootstrap.go). Not everything that runs etcd starts it again.
    """

    def __init__(self, step: steps.PromoteLearner, work: Work) -> None:
        self._work = work
        before = itertools.takewhile(lambda each: each.id != step.id, work.plan.steps)
        starts = [s for s in before if isinstance(s, steps.StartEtcd) and step.member in (s.joins or {})]
        self._start = starts[-1] if starts else None
        self._again = 0
        self._next_start = work.context.clock.monotonic() + _START_AGAIN_EVERY

    def demand_running(self) -> None:
        """Raise NotYet where it does not run now, and start it again now and then.

        Raises NodeFault where it has ended again and again. A node that cannot be looked at is no reason to wait.
        """
        work = self._work
        start = self._start
        node_state = look_if_ended(start.node, work) if start is not None else None
        if start is None or node_state is None:
            return
        clock = work.context.clock
        deadline = work.limits.node_deadline
        if clock.monotonic() >= self._next_start:
            if self._again == _STARTS_AGAIN:
                message = f"etcd failed to join the cluster after {1 + self._again} attempts, and exited each time"
                raise has_ended(
                    message,
                    node_state,
                    next_step="Fix the problem that prevents etcd from starting, then resume the recovery.",
                )
            self._again += 1
            work.node(start.node).start_etcd(recovery_id=work.recovery_id, joins=start.joins, deadline=deadline)
            self._next_start = clock.monotonic() + _START_AGAIN_EVERY
        raise NotYet(f"{start.node}: the joining member exited and is being restarted")


def _listed(asked: MemberAccess, peer_urls: Sequence[str]) -> Member | None:
    return next((member for member in asked.members() if _has_urls(member, peer_urls)), None)


def _has_urls(member: Member, peer_urls: Sequence[str]) -> bool:
    return set(member.peer_urls) == set(peer_urls)


def _not_listed(name: str, work: Work) -> RecoveryError:
    return RecoveryError(f"member {name} is no longer in the member list", subject=work.plan.cluster)


def _remove(step: steps.MemberStep, work: Work, is_meant: Callable[[Member], bool]) -> bool:
    """Remove the member that is meant, and return whether it was listed at the first look."""
    was_there = False

    def remove() -> None:
        nonlocal was_there
        with member_with_quorum(step, work) as asked:
            for member in filter(is_meant, asked.members()):
                was_there = True
                asked.remove(member.id)

    work.retry(remove, refusals=PASSES)
    return was_there


def compact_history(step: steps.CompactHistory, work: Work) -> Facts:
    """Compact to the revision that is current now, where etcd's own API can be asked."""
    through_etcd = work.through_etcd()
    if through_etcd is None:
        return {
            "was_compacted": False,
            "why": "no etcd client certificates are configured, and the Talos API does not support compaction",
        }

    def compact() -> Facts:
        with member_with_quorum(step, through_etcd) as asked:
            if _has_room(asked, work):
                return dict(_NOT_FULL)
            with through_etcd.member(asked.place) as member, through_etcd.admin(asked.place) as admin:
                revision = member.read(linearizable=True, deadline=work.limits.call_deadline)
                admin.compact(revision, deadline=10 * work.limits.change_deadline)
        return {"was_compacted": True, "revision": revision}

    return through_etcd.retry(compact)


def _has_room(member: MemberAccess, work: Work) -> bool:
    """Whether the data of a new cluster came with room, which could not be known before.

    A stopped member's has the alarm NOSPACE where it has none. What the log of changes was put behind is looked at by
    its size.
    """
    if work.plan.expected is None or any(alarm.kind == "NOSPACE" for alarm in member.alarms()):
        return False
    if work.plan.source is None or work.plan.source.kind == "survivor":
        return True
    size = member.status(deadline=work.limits.call_deadline).db_size_bytes
    return size < DEFAULT_QUOTA_BYTES * NEARLY_FULL


def defragment_member(step: steps.DefragmentMember, work: Work) -> Facts:
    """Rewrite the member's database once a compaction has ended there, and return its size before and after."""
    limits = work.limits
    sizes = list[int]()
    [place] = step.places

    def defragment() -> Facts:
        with member_at(place, step, work) as member:
            if _has_room(member, work):
                return dict(_NOT_FULL)
            member_id = member.pin(step.member)
            await_compaction(member.status, work.ports.pause, limits)
            sizes.append(member.status(deadline=limits.call_deadline).db_size_bytes)
            member.defragment(member_id, deadline=limits.defragment_deadline(sizes[-1]))
            after = member.status(deadline=limits.change_deadline).db_size_bytes
        return {"before_bytes": sizes[0], "after_bytes": after}

    return work.retry(defragment)


def await_compaction(status: Callable[..., MemberStatus], pause: Pause, limits: RecoveryLimits) -> None:
    """Return when no more room becomes free: a member compacts in the background, also after it started from a snapshot.

    What is freed after the defragmentation would stay in the file. A member that does not tell its use is not waited
    for.
    """
    least = None
    quiet_looks = 0
    for _ in range(_MOST_LOOKS):
        in_use = status(deadline=limits.call_deadline).db_in_use_bytes
        if in_use is None:
            return
        quiet_looks = quiet_looks + 1 if least is not None and in_use >= least else 0
        if quiet_looks == _QUIET_LOOKS:
            return
        least = in_use if least is None else min(least, in_use)
        pause(limits.look_again_seconds)


def disarm_alarms(step: steps.DisarmAlarms, work: Work) -> Facts:
    """Disarm the alarms of the named kinds, whichever member they name, and look that they stay away.

    Raises VerificationFailed where others would go with them, or where there is still no room.
    """
    kinds = set(step.alarm_kinds)
    disarmed = dict[str, None]()

    def disarm() -> None:
        with member_with_quorum(step, work) as member:
            raised = member.alarms()
            meant = [alarm for alarm in raised if alarm.kind in kinds]
            if not meant:
                return
            others = sorted({alarm.kind for alarm in raised} - kinds)
            if others and member.disarms_all_at_once:
                raise VerificationFailed(
                    f"cannot disarm the alarms because Talos would also disarm the new {' and '.join(others)} "
                    f"{for_count(len(others), 'alarm', 'alarms')}, which the plan does not cover",
                    subject=work.plan.cluster,
                    next_step=hint(
                        "Abort this recovery, then create a new plan:",
                        ShellCommand(f"etcd-dr recover abort {work.recovery_id}"),
                        ShellCommand("etcd-dr recover plan"),
                    ),
                )
            if any(alarm.kind == "NOSPACE" for alarm in meant) and work.through_etcd() is None:
                _check_room(step, work)
            disarmed.update({f"{alarm.kind}:{alarm.member_id:x}": None for alarm in meant})
            member.disarm(meant)
            if left := sorted({alarm.kind for alarm in member.alarms()} & kinds):
                raise VerificationFailed(
                    f"alarms were raised again immediately after they were disarmed: {', '.join(left)}",
                    subject=work.plan.cluster,
                    next_step=hint(
                        "Fix the cause of the alarms, then resume the recovery:",
                        ShellCommand(f"etcd-dr recover resume {work.recovery_id}"),
                    ),
                )

    work.retry(disarm)
    return {"disarmed": ", ".join(disarmed)}


def _check_room(step: steps.DisarmAlarms, work: Work) -> None:
    """Raise VerificationFailed for a database that is full. Without os:reader etcd's default quota counts."""
    deadline = work.limits.call_deadline
    for name in step.places:
        with work.talos(name) as node:
            size = node.etcd_status(deadline=deadline).db_size_bytes
            try:
                spec = node.resource(ETCD_SPEC, "etcd", deadline=deadline)
            except AccessDenied:
                spec = None
        quota = etcd_quota_bytes(spec.spec if spec is not None else None)
        if size >= quota * NEARLY_FULL:
            raise VerificationFailed(
                f"the database still uses {size >> 20} MiB of its {quota >> 20} MiB quota, so the next write would "
                "raise the alarm again",
                subject=name,
                next_step=hint(
                    "Either compact the database to remove old revisions, or increase the quota.",
                    "To let etcd-dr compact the database, configure access to the etcd API (etcd.endpoints, "
                    "etcd.cacert, etcd.cert and etcd.key) in addition to the talos section. Then create a new plan.",
                    "To increase the quota, set cluster.etcd.extraArgs.quota-backend-bytes and reboot the nodes one "
                    "at a time:",
                    ShellCommand(f"talosctl -n {name} edit machineconfig"),
                    "After you increase the quota, resume the recovery:",
                    ShellCommand(f"etcd-dr recover resume {work.recovery_id}"),
                ),
                context={"db_size_bytes": size, "quota_bytes": quota},
            )
