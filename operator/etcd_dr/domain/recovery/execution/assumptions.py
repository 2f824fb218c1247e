"""Compares the cluster's current state with the state that a plan assumes, at any point of the recovery.

A change is reported only if it makes the remaining steps harmful or pointless. The recovery's own changes, another
leader, a restarted member, and writes that the user has agreed to lose are not reported.

Plans from earlier releases have no revisions or peer URLs for their members. The rules use what the plan has.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from etcd_dr.domain.cluster import INITIAL_REVISION, quorum_size
from etcd_dr.domain.members.v2_keys import V2_KEYS
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import MemberFact, Plan, PlanFacts
from etcd_dr.domain.recovery.steps import (
    Disruption,
    FetchSnapshot,
    FetchSurvivor,
    PlanStep,
    RemoveMemberStep,
    StartEtcd,
    StopEtcd,
)
from etcd_dr.hints import problem_summary

_RESPONDING = (MemberVerdict.ANSWERS, MemberVerdict.LEARNER)
_WITH_DATA = (*_RESPONDING, MemberVerdict.DOWN, MemberVerdict.FOREIGN)
_ABLE_TO_SERVE = (*_RESPONDING, MemberVerdict.DOWN)
_UNABLE_TO_SERVE = (MemberVerdict.DAMAGED, MemberVerdict.FOREIGN, MemberVerdict.WIPED)
_NO_CLUSTER_ID = ("empty", "unknown", "unseen")


@dataclass(frozen=True)
class AssumptionCheck:
    """A comparison of a plan with an observation.

    Attributes:
        current: The observation. It can be limited to the stopped members (`extract_stopped_facts`).
        new_cluster_id: The ID that identifies the recovery's own data. It is None if the plan creates no cluster, or if
            the platform hides the ID.
    """

    position: RecoveryPosition
    current: PlanFacts
    new_cluster_id: str | None = None

    def describe_changes(self) -> tuple[str, ...]:
        """Describe each assumption that is false."""
        if self.position.has_installed_data:
            changes = [*self._replaced_data(), *self._second_cluster()]
        elif self._plan.expected is not None:
            changes = [
                *self._other_cluster(),
                *self._replaced_data(),
                *self._regained_quorum(),
                *self._returned_members(),
                *self._new_writes(),
                *self._new_v2_keys(),
                *self._added_members(),
                *self._removed_members(),
                *self._missing_sources(),
            ]
        else:
            changes = [
                *self._other_cluster(),
                *self._recovered_members(),
                *self._failed_members(),
                *(self._added_members() if self._will_replace else ()),
            ]
        return tuple(dict.fromkeys([*changes, *self._returned_nodes()]))

    def describe_unknowns(self) -> tuple[str, ...]:
        """Describe what could not be observed, although the remaining steps depend on it."""
        if self.position.has_installed_data:
            return ()
        needed_nodes = {step.node for step in self.position.pending} - self._changed_nodes
        unknowns = [
            self._with_problem(f"node {planned.node} cannot be inspected", node=planned.node)
            for planned, now in self._pairs
            if planned.node and planned.node in needed_nodes and now.data == "unseen" != planned.data
        ]
        is_quorum_unknown = self.current.standing == QuorumStatus.CANNOT_TELL != self._planned.standing
        if is_quorum_unknown and self._will_replace and not (self._has_stopped_something or unknowns or self._lost):
            unknowns.append(self._with_problem("it is unknown whether the cluster has quorum", node=""))
        return tuple(unknowns)

    def _with_problem(self, unknown: str, *, node: str) -> str:
        problem = self.current.access_problems.get(node)
        return f"{unknown}: {problem_summary(problem)}" if problem else unknown

    # Rules for all plans

    def _other_cluster(self) -> Iterator[str]:
        """Detect a manual restore, another recovery, or a cluster that was bootstrapped again."""
        old_id = self._planned.cluster_id
        if self.current.has_quorum and old_id is not None and self.current.cluster_id != old_id:
            yield f"the cluster ID changed from {old_id} to {self.current.cluster_id or 'unknown'}"
            return
        for planned, now in self._pairs_with_old_data:
            if planned.data != now.data and _has_cluster_id(planned) and _has_cluster_id(now):
                yield f"the data of member {planned.name} now belongs to cluster {now.data}"
            elif now.data != "empty" and _is_behind(now, planned):
                yield f"the data of member {planned.name} was replaced with other data"

    def _returned_nodes(self) -> Iterator[str]:
        """Detect a node that was declared lost during the recovery, and that the next steps would leave running."""
        if self._will_replace:
            names = [now.name for _, now in self._pairs if now.node in self._lost and now.verdict in _RESPONDING]
            yield from (f"member {name} was declared lost, but is responding" for name in names)

    def _added_members(self) -> Iterator[str]:
        members = self._planned.members
        if self.current.has_quorum:
            known = {_key(member) for member in members}
            names = [m.name for m in self.current.members if m.peer_urls and _key(m) not in known]
            yield from (f"member {name} has joined the cluster" for name in names)
        elif any(member.peer_urls for member in members) and not self._plan.new_machines:
            known_urls = {url for member in members for url in (*member.peer_urls, *member.stored_peer_urls)}
            _, urls = self._stored_urls
            yield from (f"a member at {url} has joined the cluster" for url in sorted(urls - known_urls))

    # Rules for plans that create a cluster

    def _replaced_data(self) -> Iterator[str]:
        """Detect data on a node whose old data the recovery has removed. The next steps would stop its cluster."""
        if self.new_cluster_id is None:
            return
        for member in self.current.members:
            is_foreign = _has_data(member) and _has_cluster_id(member) and member.data != self.new_cluster_id
            if member.node in self._emptied_nodes and is_foreign:
                yield f"node {member.node} has data that this recovery did not install"

    def _regained_quorum(self) -> Iterator[str]:
        planned = self._planned
        current = self.current
        is_old_data_gone = bool(self._emptied_nodes) and not self.position.will_remove_data
        if current.has_quorum and not planned.has_quorum:
            yield "the cluster has regained quorum"
        elif current.has_quorum and is_old_data_gone:
            yield "a cluster is serving requests, although the old data was removed"
        elif (planned.standing, current.standing) == (
            QuorumStatus.LOST_FOR_GOOD,
            QuorumStatus.MAY_RETURN,
        ) and not (self._has_stopped_something or self._lost):
            yield "enough members have their data again to regain quorum"

    def _returned_members(self) -> Iterator[str]:
        for planned, now in self._pairs_with_old_data:
            # A member that the recovery stops may catch up with a cluster whose writes the user has agreed to lose.
            may_rejoin = self._planned.has_quorum and planned.data != "unseen" and now.verdict != MemberVerdict.FOREIGN
            if _has_data(now) and not _has_data(planned) and planned.data in ("empty", "unseen") and not may_rejoin:
                yield _describe_change(planned, now)

    def _second_cluster(self) -> Iterator[str]:
        """Detect lost members that are running again, if they can form a quorum without the others."""
        planned_nodes = {node for step in self._plan.steps for node in step.affected_nodes} - self._lost
        old_members = [member for member in self._planned.members if member.node not in self._plan.new_machines]
        outside = [
            old
            for old, now in self._pairs
            if old.node not in planned_nodes and now.is_running and _has_data(now) and now.data != self.new_cluster_id
        ]
        if len(outside) >= quorum_size(len(old_members)) and (self._lost or not all(map(_has_data, outside))):
            names = ", ".join(member.name for member in outside)
            yield f"the lost members {names} are back, and can serve the old data next to the new cluster"

    def _new_writes(self) -> Iterator[str]:
        """Detect writes that the stated loss does not cover. They are found even if quorum has been lost again."""
        source = next((step for step in self._plan.steps if isinstance(step, FetchSurvivor)), None)
        source_revision = self._source_revision(source) if source is not None else 0
        for planned, now in self._pairs_with_old_data:
            is_source = source is not None and source.member == planned.name
            # The stated loss includes the future writes of a cluster that was serving requests during planning.
            was_serving = self._planned.has_quorum or (_is_foreign(planned) and planned.is_running is not False)
            if not was_serving:
                peers = (
                    m for m in self._planned.members if (m.data, _is_foreign(m)) == (planned.data, _is_foreign(planned))
                )
                revisions = [member.revision for member in peers if member.revision]
                limit = max(max(revisions, default=self._plan.highest_revision_seen or 0), source_revision)
            elif is_source:
                limit = source_revision
            else:
                continue
            if limit and now.revision is not None and now.revision > limit:
                yield (
                    f"member {planned.name} has reached revision {now.revision}, but the plan accounts only for the "
                    f"writes up to revision {limit}"
                )

    def _new_v2_keys(self) -> Iterator[str]:
        """Detect keys whose loss the user has not accepted. Writes through the v2 API do not change the revision."""
        if V2_KEYS in self._plan.ignored_checks or any(member.has_v2_keys for member in self._planned.members):
            return
        if names := [now.name for _, now in self._pairs_with_old_data if now.has_v2_keys]:
            yield f"member {names[0]} has keys in the v2 API, which the recovery would discard"

    def _source_revision(self, source: FetchSurvivor) -> int:
        """Return the revision of the data that a rebuild keeps."""
        if source.id in self.position.progress.done:
            return int(self.position.progress.facts[source.id].get("revision") or 0)
        return next((now.revision or 0 for planned, now in self._pairs if planned.name == source.member), 0)

    def _removed_members(self) -> Iterator[str]:
        """Detect a removed member, which the new cluster would bring back."""
        if not self._planned.has_quorum:
            return
        listed = {_key(member) for member in self.current.members if member.peer_urls}
        urls_before, urls_now = self._stored_urls
        for member in self._planned.members:
            if member.node not in self._plan.required_nodes or member.node in self._replaced_nodes:
                continue
            if self.current.has_quorum:
                was_listed = bool(member.peer_urls) or member.verdict == MemberVerdict.ANSWERS
                is_removed = was_listed and bool(listed) and _key(member) not in listed
            else:
                is_removed = not urls_before.isdisjoint(member.peer_urls) and urls_now.isdisjoint(member.peer_urls)
            if is_removed:
                yield f"member {member.name} was removed from the cluster"

    def _missing_sources(self) -> Iterator[str]:
        pending = self.position.pending
        if self.current.snapshot_id != self._planned.snapshot_id and any(isinstance(s, FetchSnapshot) for s in pending):
            yield f"snapshot {self._planned.snapshot_id} is no longer usable"
        if self._has_lost_quorum and self._plan.safety_snapshot_step in pending:
            yield "the cluster has lost quorum, so the safety snapshot cannot be taken"

    # Rules for plans that keep the cluster

    def _recovered_members(self) -> Iterator[str]:
        """Detect a member that the plan would replace, but that has data again or responds again."""
        for planned, now in self._pairs_with_old_data:
            responds_again = now.verdict == MemberVerdict.ANSWERS != planned.verdict
            has_data_again = _has_data(now) and not _has_data(planned) and planned.data in ("empty", "unseen")
            if self._is_replaced(planned) and (responds_again or has_data_again):
                yield _describe_change(planned, now)
        unstarted = (step for step in self.position.pending if step not in self.position.started)
        stopped_nodes = self._replaced_nodes & {step.node for step in unstarted if isinstance(step, StartEtcd)}
        for planned, now in self._pairs:
            if planned.node in stopped_nodes and now.verdict == MemberVerdict.ANSWERS != planned.verdict:
                yield f"member {planned.name} is responding, although this recovery has not started it"

    def _failed_members(self) -> Iterator[str]:
        """Detect the failure of a member that the plan relies on. The replaced member may then have the last copy."""
        is_unchanged = self.position.progress.started_at is None
        needs_all = self._will_replace or is_unchanged
        if self._has_lost_quorum and (is_unchanged or self._plan.method is RecoveryMethod.REPLACE):
            yield "the cluster has lost quorum"
        restarted = {s.node for s in self._plan.steps if isinstance(s, StartEtcd) or s.disruption is Disruption.STOP}
        for planned, now in self._pairs_with_old_data:
            if self._is_replaced(planned) or (planned.node or planned.name) in self._lost:
                continue
            is_lost = planned.verdict in _ABLE_TO_SERVE and now.verdict in _UNABLE_TO_SERVE
            has_stopped = planned.verdict == MemberVerdict.ANSWERS != now.verdict and planned.node not in restarted
            if is_lost or (has_stopped and needs_all):
                yield _describe_change(planned, now)

    def _is_replaced(self, member: MemberFact) -> bool:
        return any(step.disruption is Disruption.REPLACE and _applies_to(step, member) for step in self._plan.steps)

    # The observation, and the recovery's own changes

    @property
    def _plan(self) -> Plan:
        return self.position.plan

    @property
    def _planned(self) -> PlanFacts:
        return self.position.plan.facts

    @property
    def _lost(self) -> set[str]:
        """The nodes that were declared lost during the recovery. The observation shows them as unreachable."""
        return set(self.position.progress.lost_nodes)

    @property
    def _will_replace(self) -> bool:
        return any(step.disruption is Disruption.REPLACE for step in self.position.pending)

    @property
    def _has_stopped_something(self) -> bool:
        return self.position.disruption >= Disruption.STOP

    @property
    def _has_lost_quorum(self) -> bool:
        return self._planned.has_quorum and self.current.standing not in ("", QuorumStatus.HELD)

    @cached_property
    def _pairs(self) -> list[tuple[MemberFact, MemberFact]]:
        """The planned and the current state of each member that was observed."""
        current = {_key(member): member for member in self.current.members}
        return [(member, current[_key(member)]) for member in self._planned.members if _key(member) in current]

    @cached_property
    def _pairs_with_old_data(self) -> list[tuple[MemberFact, MemberFact]]:
        """The `_pairs` of the members whose data this recovery has neither installed nor made visible.

        Stopping a pod that was declared lost can release its volume, which could not be inspected before.
        """
        own_nodes = self._emptied_nodes if self.new_cluster_id is not None else self._replaced_nodes
        stopped_nodes = {step.node for step in self.position.started if isinstance(step, StopEtcd)}
        released_nodes = {
            planned.node
            for planned, now in self._pairs
            if planned.node in stopped_nodes and planned.verdict == MemberVerdict.SAID_LOST and not now.is_running
        }
        return [(planned, now) for planned, now in self._pairs if planned.node not in own_nodes | released_nodes]

    @cached_property
    def _stored_urls(self) -> tuple[set[str], set[str]]:
        """The peer URLs that the old cluster's newest database listed during planning, and those that it lists now."""
        old_ids = (self._planned.cluster_id, "unknown")  # On Talos, the data has no cluster ID.
        pairs = [
            (old, now)
            for old, now in self._pairs_with_old_data
            if now.data in old_ids and now.stored_peer_urls and not _is_foreign(now)
        ]
        if not pairs:
            return set(), set()
        planned, now = max(pairs, key=lambda pair: pair[1].applied_index or 0)
        return set(planned.stored_peer_urls), set(now.stored_peer_urls)

    @cached_property
    def _changed_nodes(self) -> set[str]:
        """The nodes that the recovery has started to change, including the former addresses of new machines."""
        steps = [step for step in self.position.started if step.disruption > Disruption.NONE or step.changes_settings]
        return {node for step in steps for node in (step.node, *step.moves) if node}

    @cached_property
    def _replaced_nodes(self) -> set[str]:
        """The nodes whose data the recovery has started to remove, and the new machines that it has set up."""
        nodes = {step.node for step in self.position.started if step.disruption is Disruption.REPLACE and step.node}
        return nodes | (self._changed_nodes & {*self._plan.new_machines, *self._plan.moves})

    @cached_property
    def _emptied_nodes(self) -> set[str]:
        """The `_replaced_nodes` on which the old data is known to be gone."""
        return self._replaced_nodes - {step.node for step in self.position.pending if step.removes_data}


def _key(member: MemberFact) -> tuple[str, str]:
    """Identify a member by its node if it has one, because its name depends on the source of the member list."""
    return member.node, "" if member.node else member.name


def _applies_to(step: PlanStep, member: MemberFact) -> bool:
    if isinstance(step, RemoveMemberStep):
        return step.member == member.name
    return bool(member.node) and step.node == member.node


def _has_data(member: MemberFact) -> bool:
    return member.verdict in _WITH_DATA or (member.revision or 0) > INITIAL_REVISION


def _is_foreign(member: MemberFact) -> bool:
    return member.verdict == MemberVerdict.FOREIGN


def _has_cluster_id(member: MemberFact) -> bool:
    return member.data not in _NO_CLUSTER_ID


def _is_behind(now: MemberFact, planned: MemberFact) -> bool:
    """Return whether the member has gone back. A restore starts a new Raft log, even if it bumps the revision."""
    if now.revision is not None and now.revision < (planned.revision or 0):
        return True
    # A database does not record the index of every entry, so only the indexes of running members are comparable.
    are_running = now.verdict in _RESPONDING and planned.verdict in _RESPONDING
    return are_running and now.applied_index is not None and now.applied_index < (planned.applied_index or 0)


def _describe_change(planned: MemberFact, now: MemberFact) -> str:
    return f"member {planned.name} was {_describe_state(planned)}, and is now {_describe_state(now)}"


def _describe_state(member: MemberFact) -> str:
    if member.verdict == MemberVerdict.ANSWERS:
        return "responding"
    if member.verdict == MemberVerdict.FOREIGN:
        return "part of a different cluster"
    if member.verdict == MemberVerdict.DOWN:
        return "stopped with its data"
    if member.verdict == MemberVerdict.UNKNOWN:
        return "unreachable"
    return MemberVerdict(member.verdict).label
