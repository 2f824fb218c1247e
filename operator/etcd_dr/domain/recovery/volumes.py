"""Volumes before the store: members of a StatefulSet get back the volumes that their deleted claims have left.

- A volume with the reclaim policy Retain outlives its claim as `Released`. Reserving it loses nothing, so that option
  stands before all others, and no new cluster is recommended while it is open, or while volumes cannot be listed.
- Nothing can be read of a volume without a claim. So it is chosen by what the API tells, and its data is looked at
  once it is bound, before etcd starts on it (`why_unfit`).
- A volume may be of an earlier installation, which has the same ids, or the member may have used another one since.
  Where the API leaves that open, both readings are told, and a person names the volume.
- A member that takes part in the cluster on its present volume keeps that: on an older one it would vote without what
  it has acknowledged. Unless that cluster began anew on empty claims: it is given up with `--roll-back`.
- A recovery marks the volumes that it goes on without. They are used again only where a person names them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import id_text, quorum_size
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.statefulset import Document, StatefulSetReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_TERMS, Candidate, NodeEffect, Terms, Way
from etcd_dr.domain.recovery.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.new_cluster import member_id
from etcd_dr.domain.recovery.new_cluster_options import Situation
from etcd_dr.domain.recovery.plan import StepList
from etcd_dr.domain.recovery.setbacks import own_snapshots
from etcd_dr.domain.recovery.start_and_repair import WHY_SAVED_FIRST, startable
from etcd_dr.domain.snapshots.new_beginning import UNWRITTEN
from etcd_dr.domain.snapshots.raised_revisions import revision_of, written_by
from etcd_dr.domain.text import count, for_count, moment
from etcd_dr.hints import ShellCommand, hint

GIVEN_UP = "etcd-dr.io/given-up"
"""The annotation of a volume that the cluster went on without; its value says who decided that."""
RELEASED_AT = "etcd-dr.io/released-at"
"""When a volume lost its claim, where an aborted recovery has bound and released it since; `unknown` keeps a doubt."""
_MADE_ANEW_WITHIN = timedelta(minutes=5)
"""A set makes a claim anew within seconds. After a longer time the member may have had a third volume in between."""
_SETTLED = timedelta(days=1)
"""A cluster that is saved so long after its claims were made, and has no less than the store, is the one that is meant."""
_SERVE_SECONDS = 300.0
_SUMMARY = "reattach the volumes of the deleted PVCs"
_LIST_THEM = hint(
    "Check for Released volumes, which may still contain all data:",
    ShellCommand("kubectl get persistentvolumes"),
    "To let etcd-dr check the volumes, grant it permission:",
    ShellCommand("kubectl create clusterrole etcd-dr-volumes --verb=get,list,patch --resource=persistentvolumes"),
    ShellCommand("kubectl create clusterrolebinding etcd-dr-volumes --clusterrole=etcd-dr-volumes --user=USER"),
)


@dataclass(frozen=True, slots=True)
class OldVolume:
    """A volume that was bound to a claim of a member's pod, and is free now. `released_at` None: the API does not tell."""

    name: str
    claim: str
    pod: str
    released_at: datetime | None
    given_up: str
    was_bound_again: bool

    def __str__(self) -> str:
        return f"{self.name} (released {moment(self.released_at)})" if self.released_at else self.name


def _time(text: object) -> datetime | None:
    try:
        found = datetime.fromisoformat(str(text))
    except ValueError:
        return None
    return found if found.tzinfo else None


def _made_at(document: Document | None) -> datetime | None:
    return _time(document["metadata"].get("creationTimestamp")) if document else None


def _bound_to(report: StatefulSetReport, claim: str) -> str:
    return str(report.claims[claim]["spec"].get("volumeName") or "") if claim in report.claims else ""


def _old_volumes(report: StatefulSetReport) -> tuple[OldVolume, ...]:
    """Return the volumes that the set's pods had before, the one that was released last first."""
    found = []
    for volume in report.volumes.value or ():
        metadata = volume["metadata"]
        status = volume.get("status", {})
        claim = volume["spec"]["claimRef"]["name"]
        pod = f"{report.name}-{claim.rpartition('-')[2]}"
        notes = metadata.get("annotations") or {}
        is_free = metadata["name"] != _bound_to(report, claim) and not metadata.get("deletionTimestamp")
        if is_free and pod in report.members:
            released_at = _time(notes.get(RELEASED_AT) or status.get("lastPhaseTransitionTime"))
            found.append(
                OldVolume(metadata["name"], claim, pod, released_at, notes.get(GIVEN_UP, ""), RELEASED_AT in notes)
            )
    return tuple(sorted(found, key=lambda old: (-old.released_at.timestamp() if old.released_at else 0, old.name)))


def _names(things: Iterable[OldVolume | MemberAssessment]) -> str:
    return ", ".join(dict.fromkeys(thing.name for thing in things))


class Reservation:
    """Which volumes go back to which members, and what becomes of the others.

    `anew` are the members of a cluster that began on empty claims, as far as can be told; `kept` those that go on
    with the data that they have. `taken` has one volume for each claim at most.
    """

    def __init__(self, case: Situation, report: StatefulSetReport) -> None:
        self._case = case
        self._assessment = case.assessment
        self._report = report
        self._named = case.options.volumes
        self._members = {member.node: member for member in case.assessment.members if member.node}
        self.old = tuple(old for old in _old_volumes(report) if old.pod in self._members)
        usable = [old for old in self.old if (old.name in self._named if self._named else not old.given_up)]
        # Of several, the likeliest first: the one that was in use when the cluster was last saved with its data.
        good = case.catalogue.value.newest_proven if case.catalogue.value is not None else None
        since = [old for old in reversed(usable) if good and old.released_at and old.released_at >= good.taken_at]
        self._usable = list(dict.fromkeys((*since, *usable)))
        self.anew = self._began_anew()
        self.is_served = case.assessment.is_held and not self.anew
        self.taken: list[OldVolume] = []
        for old in self._usable:
            if not self._why_not_for(self._members[old.pod]) and all(old.claim != each.claim for each in self.taken):
                self.taken.append(old)
        self.taken.sort(key=lambda old: old.claim)
        self.reserved = [m for m in self._members.values() if any(old.pod == m.node for old in self.taken)]
        self.kept = [m for m in case.assessment.voters if m not in (*self.reserved, *self.anew) and self._has_kept(m)]

    @classmethod
    def of(cls, case: Situation) -> Reservation | None:
        """Return None where the members are no pods of a StatefulSet."""
        report = case.assessment.pods
        return cls(case, report) if report is not None else None

    # What there is

    def _claimed_at(self, member: MemberAssessment) -> datetime | None:
        """Return when the youngest of its claims was made."""
        claims = (claim for name, claim in self._report.claims.items() if name.endswith(f"-{member.node}"))
        return max(filter(None, map(_made_at, claims)), default=None)

    def _began_anew(self) -> list[MemberAssessment]:
        """Return the members whose data is of a cluster that a majority began on new claims.

        Members that were replaced one after the other have new claims, too. They have ids of their own, though, and a
        restored cluster has more revisions than entries in its log.
        """
        assessment = self._assessment
        pods = {old.pod for old in self._usable}
        first = min((old.released_at for old in self._usable if old.released_at), default=None)

        def is_renewed(member: MemberAssessment) -> bool:
            claimed_at = self._claimed_at(member)
            return member.node in pods or (first is not None and claimed_at is not None and claimed_at >= first)

        renewed = [member for member in assessment.voters if is_renewed(member)]
        if not renewed or len(renewed) < quorum_size(len(assessment.voters)):
            return []
        begun = [member for member in renewed if member.is_live or not _has_nothing(member)]
        if assessment.setback is not None:
            return begun
        if any(m.verdict is MemberVerdict.HEALTHY for m in assessment.voters if m not in renewed):
            return []
        if len(pods) < quorum_size(len(assessment.voters)):
            return []
        since = max(filter(None, map(self._claimed_at, begun)), default=assessment.assessed_at) + _SETTLED
        is_settled = any(each.is_proven and each.taken_at > since for each in self._case.snapshots)
        return begun if self._named or (not is_settled and all(map(_may_have_begun_anew, begun))) else []

    def _why_not_for(self, member: MemberAssessment) -> str:
        if member in self.anew or _has_nothing(member):
            is_listed = member.id is not None and member.verdict is not MemberVerdict.NEVER_STARTED
            return f"{member.name} has since been removed from the cluster" if self.is_served and not is_listed else ""
        if member.verdict.may_vote_again or member.verdict.answers:
            return (
                f"{member.name} already has data on a new volume. Reattaching the old volume would discard the "
                "writes on the new volume"
            )
        return ""

    def _has_kept(self, member: MemberAssessment) -> bool:
        if not self.anew:
            return member.verdict.answers or (member in startable(self._assessment) and not _has_nothing(member))
        # Verdicts were given against the cluster that began anew, and say nothing of the old one.
        return member.data is not None and member.data.is_whole and not member.data.damage and not _has_nothing(member)

    @property
    def _has_set(self) -> bool:
        return self._report.statefulset is not None

    @property
    def _can_serve(self) -> bool:
        return len(self.reserved) + len(self.kept) >= quorum_size(len(self._assessment.voters))

    @property
    def _given_up(self) -> list[MemberAssessment]:
        """The members whose present data the cluster goes on without."""
        return [m for m in self._members.values() if m in self.anew or (m in self.reserved and not _has_nothing(m))]

    def _doubts(self, old: OldVolume) -> Iterator[str]:
        """Yield why the API does not tell that this is the volume which the member had last."""
        report = self._report
        at = old.released_at
        if others := [each for each in self._usable if each.claim == old.claim and each != old]:
            yield (
                f"PVC {old.claim} has been bound to several volumes: {old}, {', '.join(map(str, others))}. "
                "etcd-dr cannot determine which volume has the latest data, because a newer volume may be "
                "empty. Select the correct volume with --volume"
            )
        if (member := self._members[old.pod]) not in self.anew and not _has_nothing(member):
            yield (f"{member.name} may have newer data on its current volume than on its previous volume {old}")
        if at is None:
            yield (
                f"cannot determine when {old} was released. The volume may contain the data of {old.pod}, or "
                "data from an earlier installation"
            )
            return
        oldest = min(filter(None, map(self._claimed_at, self.kept)), default=None)
        if oldest is None and self._stored_revision and self._has_set:
            return  # its data has to show all that the store has, which no earlier one does
        begun = oldest or _made_at(report.statefulset.document if report.statefulset else None)
        claimed_at = _made_at(report.claims.get(old.claim))
        later = claimed_at or max(each.released_at or at for each in self.taken)
        if begun is not None and at < begun:
            what = f"the PVCs of {_names(self.kept)} were" if oldest else f"{report} was"
            yield (
                f"{old.name} may contain data from an earlier installation. It was released at {moment(at)}, "
                f"before {what} created"
            )
        elif later - at > _MADE_ANEW_WITHIN and not old.was_bound_again:
            what = f"the current PVC of {old.pod} was created" if claimed_at else "the other volumes were released"
            yield (
                f"the data on {old.name} may be outdated. The volume was released at {moment(at)}, long before "
                f"{what}. The member may have used another volume after that release"
            )

    @property
    def _stored_revision(self) -> int:
        """The highest revision that the store has of the time before the claims were lost; 0: none."""
        until = max((old.released_at for old in self.taken if old.released_at), default=None)
        ours = own_snapshots(self._case.snapshots, self._assessment.known_cluster_ids)
        last = [each for each in ours if each.is_proven and until is not None and each.taken_at <= until][-1:]
        return max(map(revision_of, last), default=0)

    # The option

    def option(self) -> Candidate | None:
        """Return it; None where there is nothing to say of volumes."""
        failure = self._report.volumes.failure
        assessment = self._assessment
        if failure is not None:
            is_well = not assessment.dispute and all(member.verdict.answers for member in assessment.members)
            obstacle = (
                f"cannot list PersistentVolumes to check whether a Released volume has the data: {failure.message}"
            )
            return None if is_well and not self._is_asked_for else _closed(obstacle, hands=(_LIST_THEM,))
        if obstacle := self._why_none():
            is_needed = any(not m.verdict.answers and old.pod == m.node for old in self.old for m in assessment.members)
            return _closed(obstacle) if is_needed or self._is_asked_for or (self.old and assessment.setback) else None
        named = "".join(f" --volume {name}" for name in self._named)
        rates = self._case.rates
        terms = self._terms()
        return Candidate(
            **terms.fields(),
            way=Way.RESERVE,
            target=",".join(member.name for member in self.reserved),
            named=f"--method reserve{named}" if named or self._given_up or terms.needs else "",
            switches=("--roll-back",) if self._case.options.roll_back else (),
            summary=f"reattach the previous {for_count(len(self.taken), 'volume', 'volumes')} of "
            f"{_names(self.reserved)} ({_names(self.taken)})",
            reasons=tuple(self._reasons()),
            loss=self._loss(),
            expected_seconds=rates.stop_seconds + rates.serve_seconds(keys=None),
            effects=tuple(self._effects()),
        )

    @property
    def _is_asked_for(self) -> bool:
        return self._case.options.way is Way.RESERVE

    def _why_none(self) -> str:
        """Return why the volumes that are named cannot be reserved, or none at all."""
        if unknown := sorted(set(self._named) - {old.name for old in self.old}):
            there = ", ".join(f"{old} from PVC {old.claim}" for old in self.old) or "none"
            return (
                f"{', '.join(unknown)} "
                f"{for_count(len(unknown), 'is not a Released volume', 'are not Released volumes')} of "
                f"{self._report} (available: {there})"
            )
        left_out = [old for old in self._usable if old not in self.taken]
        if left_out and (self._named or not self.taken):
            twice = (
                "cannot reattach {0}, because another specified volume also belongs to PVC {0.claim}. Specify only "
                "one volume for each PVC"
            )
            return "; ".join(self._why_not_for(self._members[old.pod]) or twice.format(old) for old in left_out)
        if self.taken:
            return ""
        given_up = (
            f"{old} is marked as abandoned ({old.given_up}). To use it anyway, specify --volume {old.name}"
            for old in self.old
        )
        return "; ".join(given_up) or f"{self._report} has no Released volumes"

    def _terms(self) -> Terms:
        assessment = self._assessment
        terms = NO_TERMS
        forced = next((m.why_not_started for m in self.reserved if m.why_not_started), "")
        if obstacle := assessment.blinded or forced or (assessment.dispute if self.is_served else ""):
            return Terms(obstacle)
        if not self._has_set and any(old.claim in self._report.claims for old in self.taken):
            return Terms(
                hint(
                    f"StatefulSet {self._report} is missing, but its PVCs have already been recreated. etcd-dr needs "
                    "the StatefulSet to reattach volumes to existing PVCs",
                    "Recreate the StatefulSet, then run the assessment again.",
                )
            )
        if not self._named and (doubts := [doubt for old in self.taken for doubt in self._doubts(old)]):
            terms = Terms(needs=tuple(f"--volume {old.name}" for old in self.taken), because=tuple(doubts))
        if self._given_up and not self._case.options.roll_back:
            names = _names(self._given_up)
            reason = f"this method discards the current data of {names}"
            if self.anew:
                origin = (
                    "etcd bootstrapped a new, empty cluster on those PVCs"
                    if assessment.setback
                    else "etcd may have bootstrapped a new, empty cluster on those PVCs"
                )
                reason = f"this method discards all data on the new PVCs of {names}. {origin}"
            terms += Terms.flag("--roll-back", reason)
        return terms

    def _loss(self) -> Loss:
        if not self._given_up:
            return NO_LOSS
        revision = max((member.revision or 0 for member in self._given_up), default=0)
        written = revision - max(UNWRITTEN, min(_raised_to(member) for member in self._given_up))
        so_far = f" ({count(written, 'revision')} so far, up to revision {revision})" if written > 0 else ""
        return Loss(
            revisions=written if written > 0 else None,
            text=f"the cluster loses all writes that {_names(self._given_up)} accepted on the new PVCs{so_far}. The "
            "underlying volumes are not deleted",
        )

    def _reasons(self) -> Iterator[str]:
        if self._has_set:
            yield (
                "each volume is inspected after it is reattached, and etcd starts only if the data belongs to this "
                "cluster"
            )
        else:
            yield (
                f"StatefulSet {self._report} does not exist. Recreate it only after this recovery has finished. "
                "If its pods start earlier, they get new, empty volumes and bootstrap an empty cluster"
            )
        if self._has_set and not self._can_serve:
            yield (
                "etcd-dr does not start etcd, because the members that have a volume cannot form a quorum. "
                "After this recovery, create a new plan to rebuild the cluster from the newest data"
            )
        if self.anew and self._assessment.setback is None:
            yield (
                hint(
                    "if you want the cluster to continue without these volumes, mark them as abandoned:",
                    ShellCommand(
                        f"kubectl annotate persistentvolume {' '.join(old.name for old in self._usable)} "
                        f"{GIVEN_UP}=by-hand"
                    ),
                )
            )

    def _effects(self) -> Iterator[NodeEffect]:
        for old in self.taken:
            present = _bound_to(self._report, old.claim)
            effect = f"reattach {old} to PVC {old.claim}" + (
                f". The current volume {present} is kept" if present else ""
            )
            yield NodeEffect(
                node=old.pod, effect=effect if self._has_set else f"prepare to reattach {old} to PVC {old.claim}"
            )
        for member in self._left_out:
            aside = " and move its data aside" if member in self.anew else ""
            yield NodeEffect(
                node=member.node,
                effect=f"stop etcd{aside}. To add this member back to the cluster, create a new plan after this "
                "recovery",
            )

    @property
    def _left_out(self) -> list[MemberAssessment]:
        """The members that have no volume to go back to, and must not vote without their data."""
        others = (m for m in self._assessment.voters if m.node and m not in (*self.reserved, *self.kept))
        return [m for m in others if m in self.anew or _has_nothing(m)] if self._has_set and not self.is_served else []

    def stands_before(self, other: Candidate) -> bool:
        """Say whether an option is not to be recommended while the volumes are undecided, or cannot be listed."""
        if self._report.volumes.failure is not None:
            return other.way is Way.RESTORE
        return bool(self.taken) and (bool(self.anew) or other.way in (Way.REBUILD, Way.RESTORE))

    def noted_in(self, other: Candidate) -> Candidate:
        """Return an option that makes a new cluster with what volumes may have more; any other as it is."""
        note = (
            hint(
                f"newer data may be on {_names(self.taken)}",
                "To reattach the Released volumes instead, run:",
                ShellCommand("etcd-dr recover plan --method reserve"),
            )
            if self.taken
            else ""
        )
        if self._report.volumes.failure is not None:
            note = hint(
                "the volumes of deleted PVCs may have newer data, but etcd-dr cannot list them",
                "Check for Released volumes:",
                ShellCommand("kubectl get persistentvolumes"),
            )
        if not note or other.way not in (Way.REBUILD, Way.RESTORE):
            return other
        return other.model_copy(update={"reasons": (note, *other.reasons)})

    # The plan

    def plan(self, plan: StepList) -> None:
        """Add the steps."""
        if not self._has_set:
            for old in self.taken:
                plan.add(steps.ReserveVolume, volume=old.name, claim=old.claim)
            return
        self._plan_binding(plan)
        if not self._can_serve:
            return
        serving = [member for member in (*self.reserved, *self.kept) if member.endpoint]
        if self.anew and self.kept and len(self.reserved) >= quorum_size(len(self._assessment.voters)):
            # What followed the cluster that began anew may have entries of its log, and must not lead.
            plan.add_on_nodes(
                steps.StartEtcd,
                _nodes(self.reserved),
                why="the data on the volume was inspected and belongs to this cluster",
            )
            self._await(plan, self.reserved)
            plan.add_on_nodes(steps.StartEtcd, _nodes(self.kept), why="the member still has its data")
        else:
            plan.add_on_nodes(
                steps.StartEtcd,
                _nodes(self.reserved),
                why="the data on the volume was inspected and belongs to this cluster",
            )
            down = [member for member in self.kept if self.anew or not member.is_live]
            plan.add_on_nodes(steps.StartEtcd, _nodes(down), beside=True, why="the member still has its data")
        self._await(plan, serving)
        plan.verify(serving, lowest_revision=max([self._stored_revision, *(m.revision or 0 for m in self.kept)]))
        plan.take_snapshot(why=WHY_SAVED_FIRST)

    def _plan_binding(self, plan: StepList) -> None:
        stopped = [*self.reserved, *self._left_out, *(self.kept if self.anew else ())]
        plan.add(steps.Preflight)
        plan.add_on_nodes(steps.StopEtcd, _nodes(stopped), why="etcd must not run until the volumes are reattached")
        plan.add_on_nodes(steps.SetDataAside, _nodes(member for member in self._left_out if member in self.anew))
        plan.begin_phase()
        for old in self.taken:
            at = None if any(self._doubts(old)) else old.released_at
            notes = {RELEASED_AT: at.isoformat() if at else "unknown", GIVEN_UP: old.given_up}
            present = _bound_to(self._report, old.claim)
            plan.add(steps.BindVolume, node=old.pod, volume=old.name, claim=old.claim, instead_of=present, notes=notes)
        best = max(self.kept, key=lambda member: member.applied_index or 0, default=None)
        plan.add(
            steps.CheckVolumes,
            volumes={node: [old.name for old in self.taken if old.pod == node] for node in _nodes(self.reserved)},
            cluster_id=id_text(best.history) if best is not None and best.history is not None else None,
            member_ids=[id_text(each) for each in self._listed_by(best)],
            lowest_revision=0 if self.kept else self._stored_revision,
            serving_revision=best.revision if best is not None and self.is_served else None,
        )

    def _listed_by(self, member: MemberAssessment | None) -> Sequence[int]:
        if member is not None and not self.anew and member.is_live:
            return [each.id for each in self._assessment.members if each.id is not None]
        return [*member.data.peek.peer_urls] if member is not None and member.data and member.data.peek else []

    def _await(self, plan: StepList, members: Sequence[MemberAssessment]) -> None:
        """Without the quorum, the ids that were seen may be those of a cluster that began anew: the volumes tell."""
        absent = [member.name for member in self._assessment.members if member not in members]
        plan.add(
            steps.AwaitCluster,
            endpoints=[member.endpoint for member in members],
            member_ids={m.name: id_text(m.id) for m in members if m.id is not None and self.is_served},
            may_be_absent=self._assessment.absent_ids(members) if self.is_served else absent,
            deadline_seconds=_SERVE_SECONDS,
        )

    def afterwards(self) -> Iterator[str]:
        """Yield what is left to a person after the plan."""
        if not self._has_set:
            yield hint(
                f"Recreate StatefulSet {self._report} and its Secrets, with the same PVC names as before:",
                ShellCommand("kubectl apply -f MANIFESTS"),
            )
        if self.anew:
            yield (
                "Restart all etcd clients to clear their caches and watches. After the PVCs were lost, the "
                "clients connected to a newly bootstrapped cluster. This recovery discards that cluster's data."
            )
        if left := [name for old in self.taken if (name := _bound_to(self._report, old.claim))]:
            yield (
                hint(
                    f"The replaced {for_count(len(left), 'volume', 'volumes')} ({', '.join(left)}) "
                    f"{for_count(len(left), 'is', 'are')} kept in the Released state. After the cluster has been "
                    "stable for a few days, delete only the replaced volumes and their disks:",
                    ShellCommand(f"kubectl delete persistentvolume {' '.join(left)}"),
                )
            )

    def give_up(self, plan: StepList) -> None:
        """Add the step that marks the volumes which the members that a plan gives other data go on without."""
        bound = {step.volume for step in plan if isinstance(step, steps.BindVolume | steps.ReserveVolume)}
        renewed = {step.node for step in plan if isinstance(step, steps.SetDataAside)}
        renewed |= {old.pod for old in self.old if old.name in bound}
        others = (old for old in self.old if old.pod in renewed and old.name not in bound)
        if passed := [old.name for old in others if not old.given_up]:
            plan.add(steps.GiveUpVolumes, volumes=passed)


def without_pods(case: Situation) -> Candidate | None:
    """Return the option where a person asks for it and the members are no pods."""
    obstacle = "this method applies only to etcd in a StatefulSet, and no StatefulSet pods were found"
    return _closed(obstacle) if case.options.way is Way.RESERVE else None


def _closed(obstacle: str, *, hands: tuple[str, ...] = ()) -> Candidate:
    return Candidate(way=Way.RESERVE, summary=_SUMMARY, obstacle=obstacle, loss=NO_LOSS, manual_steps=hands)


def _nodes(members: Iterable[MemberAssessment]) -> list[str]:
    return [member.node for member in members if member.node]


def _has_nothing(member: MemberAssessment) -> bool:
    """Whether it has no claim, or nothing was ever written to it there."""
    state = member.node_state.value
    if member.verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        return True
    if state is not None and state.pods is not None and state.data is None:
        return not any(_bound_to(state.pods, name) for name in state.pods.claims if name.endswith(f"-{member.node}"))
    return member.verdict is MemberVerdict.DOWN and member.revision is not None and member.revision <= UNWRITTEN


def _raised_to(member: MemberAssessment) -> int:
    return written_by(member.revision or 0, entries=member.applied_index).after


def _may_have_begun_anew(member: MemberAssessment) -> bool:
    """Whether its data was not restored, and its id is the one that etcd derives from its flags, where those are known."""
    launch = member.launch
    own = member.id or (member.data.member_id if member.data else None)
    if _raised_to(member) > UNWRITTEN:
        return False
    if launch is None or launch.hidden or own is None or not launch.initial_members:
        return True
    return own == member_id(launch.peer_urls, launch.settings.get("initial-cluster-token", "etcd-cluster"))


def why_unfit(step: steps.CheckVolumes, found: Mapping[str, DataState]) -> dict[str, str]:
    """Return, by node, why etcd must not start on the data that its volumes have turned out to hold."""
    peeks = {node: data.peek for node, data in found.items() if data.peek is not None}
    best = max(peeks, key=lambda node: peeks[node].revision, default=None)
    cluster_id = step.cluster_id or (id_text(found[best].cluster_id or 0) if best else None)
    listed = step.member_ids or ([id_text(each) for each in peeks[best].peer_urls] if best else [])

    def why(data: DataState) -> str:
        if (
            data.is_empty
            or data.is_unused
            or (data.peek and data.peek.revision <= UNWRITTEN < peeks[best or ""].revision)
        ):
            return "the volume has no data"
        if data.damage or not data.is_whole or data.peek is None:
            return f"the data is damaged: {data.damage or 'cannot read the database or the WAL'}"
        if id_text(data.cluster_id or 0) != cluster_id:
            return f"the data is from etcd cluster {id_text(data.cluster_id or 0)}, but this cluster is {cluster_id}"
        if listed and id_text(data.member_id or 0) not in listed:
            return (
                f"the data belongs to member {id_text(data.member_id or 0)}, which has since been removed or replaced"
            )
        if step.serving_revision is not None and data.peek.revision > step.serving_revision:
            return (
                f"the data has diverged from the running cluster. The volume (revision {data.peek.revision}) has "
                f"writes that the cluster (revision {step.serving_revision}) does not have, so the member cannot "
                "rejoin with this data"
            )
        if (most := peeks[best or ""].revision) < step.lowest_revision:
            return (
                f"the data on the volumes (revision {most}) is older than the backups in the store (revision "
                f"{step.lowest_revision})"
            )
        return ""

    return {node: told for node, data in found.items() if (told := why(data))}
