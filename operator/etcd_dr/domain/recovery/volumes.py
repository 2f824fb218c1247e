"""Recover the members of a StatefulSet by reattaching the volumes of their deleted PVCs.

- A volume with the reclaim policy Retain becomes `Released` when its PVC is deleted. Reattaching it loses no data, so
  this method takes precedence. A new cluster is not recommended while a volume can be reattached, and a restore is not
  recommended if the volumes cannot be listed.
- A volume cannot be read without a PVC, so it is chosen by its Kubernetes metadata. Its data is checked after it is
  bound and before etcd starts (`find_volume_problems`).
- A volume may come from an earlier installation with the same IDs, or the member may have used another volume since. If
  the metadata is ambiguous, the user must select the volume.
- An active member keeps its current volume. On an older volume, it would vote without writes that it has acknowledged.
  The exception is a cluster that was bootstrapped again on empty PVCs, which `--roll-back` discards.
- A recovery marks the volumes that it supersedes as abandoned. They are reused only if the user selects them.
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
from etcd_dr.domain.recovery.setbacks import own_snapshots
from etcd_dr.domain.recovery.start_and_repair import WHY_SAVED_FIRST, startable
from etcd_dr.domain.recovery.step_list import StepList
from etcd_dr.domain.snapshots.new_beginning import UNWRITTEN
from etcd_dr.domain.snapshots.raised_revisions import revision_of, written_by
from etcd_dr.domain.text import count, for_count, moment
from etcd_dr.hints import ShellCommand, hint

GIVEN_UP = "etcd-dr.io/given-up"
"""The annotation that marks a volume as abandoned. Its value records who made the decision."""
RELEASED_AT = "etcd-dr.io/released-at"
"""The annotation that preserves a volume's original release time if an aborted recovery releases it again.

The value is `unknown` if the choice of volume was ambiguous, so that the next plan still requires confirmation.
"""
_MADE_ANEW_WITHIN = timedelta(minutes=5)
"""A StatefulSet recreates a PVC within seconds. After a longer gap, the member may have used a third volume."""
_SETTLED = timedelta(days=1)
"""A cluster on new PVCs is considered intentional if it is backed up after this period and is not missing data."""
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
    """An unbound volume that previously belonged to a PVC of a member's pod.

    `released_at` is None if the release time is unknown.
    """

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
        timestamp = datetime.fromisoformat(str(text))
    except ValueError:
        return None
    return timestamp if timestamp.tzinfo else None


def _made_at(document: Document | None) -> datetime | None:
    return _time(document["metadata"].get("creationTimestamp")) if document else None


def _bound_to(report: StatefulSetReport, claim: str) -> str:
    return str(report.claims[claim]["spec"].get("volumeName") or "") if claim in report.claims else ""


def _old_volumes(report: StatefulSetReport) -> tuple[OldVolume, ...]:
    """Return the previous volumes of the StatefulSet's pods, most recently released first."""
    released = []
    for volume in report.volumes.value or ():
        metadata = volume["metadata"]
        status = volume.get("status", {})
        claim = volume["spec"]["claimRef"]["name"]
        pod = f"{report.name}-{claim.rpartition('-')[2]}"
        annotations = metadata.get("annotations") or {}
        is_free = metadata["name"] != _bound_to(report, claim) and not metadata.get("deletionTimestamp")
        if is_free and pod in report.members:
            released_at = _time(annotations.get(RELEASED_AT) or status.get("lastPhaseTransitionTime"))
            released.append(
                OldVolume(
                    metadata["name"], claim, pod, released_at, annotations.get(GIVEN_UP, ""), RELEASED_AT in annotations
                )
            )
    return tuple(
        sorted(released, key=lambda volume: (-volume.released_at.timestamp() if volume.released_at else 0, volume.name))
    )


def _names(items: Iterable[OldVolume | MemberAssessment]) -> str:
    return ", ".join(dict.fromkeys(item.name for item in items))


class Reservation:
    """Decides which Released volumes to reattach to which members, and builds the candidate and the plan steps.

    - `selected_volumes` has at most one volume for each PVC. `reattached_members` are the members that receive them.
    - `rebootstrapped_members` appear to belong to a cluster that was bootstrapped again on empty PVCs.
    - `intact_members` continue with their current data.
    """

    def __init__(self, case: Situation, report: StatefulSetReport) -> None:
        self._case = case
        self._assessment = case.assessment
        self._report = report
        self._named = case.options.volumes
        self._members = {member.node: member for member in case.assessment.members if member.node}

        self.old = tuple(volume for volume in _old_volumes(report) if volume.pod in self._members)
        usable = [volume for volume in self.old if (volume.name in self._named if self._named else not volume.given_up)]
        # If a PVC has had several volumes, prefer the volume that was in use at the last verified snapshot.
        last_verified = case.catalogue.value.newest_proven if case.catalogue.value is not None else None
        preferred = [
            volume
            for volume in reversed(usable)
            if last_verified and volume.released_at and volume.released_at >= last_verified.taken_at
        ]
        self._usable = list(dict.fromkeys((*preferred, *usable)))

        self.anew = self._began_anew()
        self.is_served = case.assessment.is_held and not self.anew
        self.taken: list[OldVolume] = []
        for volume in self._usable:
            if self._why_not_for(self._members[volume.pod]):
                continue
            if all(volume.claim != other.claim for other in self.taken):
                self.taken.append(volume)
        self.taken.sort(key=lambda volume: volume.claim)
        self.reserved = [m for m in self._members.values() if any(volume.pod == m.node for volume in self.taken)]
        self.kept = [m for m in case.assessment.voters if m not in (*self.reserved, *self.anew) and self._has_kept(m)]

    @classmethod
    def of(cls, case: Situation) -> Reservation | None:
        """Return the volume reservation for the cluster, or None if the members do not run in a StatefulSet."""
        report = case.assessment.pods
        return cls(case, report) if report is not None else None

    # Current state of the members and volumes

    def _claimed_at(self, member: MemberAssessment) -> datetime | None:
        """Return the creation time of the member's newest PVC, or None if it is unknown."""
        claims = (claim for name, claim in self._report.claims.items() if name.endswith(f"-{member.node}"))
        return max(filter(None, map(_made_at, claims)), default=None)

    def _began_anew(self) -> list[MemberAssessment]:
        """Return the members of a cluster that a majority bootstrapped again on new PVCs.

        New PVCs alone are not enough evidence. Members that were replaced one at a time also have new PVCs, but they
        have new IDs. A restored cluster is recognized by having more revisions than Raft log entries.
        """
        assessment = self._assessment
        pods = {volume.pod for volume in self._usable}
        first_released_at = min((volume.released_at for volume in self._usable if volume.released_at), default=None)

        def has_new_claim(member: MemberAssessment) -> bool:
            claimed_at = self._claimed_at(member)
            return member.node in pods or (
                first_released_at is not None and claimed_at is not None and claimed_at >= first_released_at
            )

        renewed = [member for member in assessment.voters if has_new_claim(member)]
        if not renewed or len(renewed) < quorum_size(len(assessment.voters)):
            return []
        started = [member for member in renewed if member.is_live or not _has_nothing(member)]
        if assessment.setback is not None:
            return started
        if any(m.verdict is MemberVerdict.HEALTHY for m in assessment.voters if m not in renewed):
            return []
        if len(pods) < quorum_size(len(assessment.voters)):
            return []
        settled_at = max(filter(None, map(self._claimed_at, started)), default=assessment.assessed_at) + _SETTLED
        is_settled = any(snapshot.is_proven and snapshot.taken_at > settled_at for snapshot in self._case.snapshots)
        return started if self._named or (not is_settled and all(map(_may_have_begun_anew, started))) else []

    def _why_not_for(self, member: MemberAssessment) -> str:
        """Return the reason why the member must not get its previous volume back, or an empty string."""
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
        # The verdicts refer to the newly bootstrapped cluster, so they do not apply to data from the old cluster.
        return member.data is not None and member.data.is_whole and not member.data.damage and not _has_nothing(member)

    @property
    def _has_set(self) -> bool:
        return self._report.statefulset is not None

    @property
    def _can_serve(self) -> bool:
        return len(self.reserved) + len(self.kept) >= quorum_size(len(self._assessment.voters))

    @property
    def _given_up(self) -> list[MemberAssessment]:
        """The members whose current data this recovery discards."""
        return [m for m in self._members.values() if m in self.anew or (m in self.reserved and not _has_nothing(m))]

    def _doubts(self, volume: OldVolume) -> Iterator[str]:
        """Yield the reasons why this may not be the member's most recent volume."""
        report = self._report
        released_at = volume.released_at
        if others := [other for other in self._usable if other.claim == volume.claim and other != volume]:
            yield (
                f"PVC {volume.claim} has been bound to several volumes: {volume}, {', '.join(map(str, others))}. "
                "etcd-dr cannot determine which volume has the latest data, because a newer volume may be "
                "empty. Select the correct volume with --volume"
            )
        if (member := self._members[volume.pod]) not in self.anew and not _has_nothing(member):
            yield (f"{member.name} may have newer data on its current volume than on its previous volume {volume}")
        if released_at is None:
            yield (
                f"cannot determine when {volume} was released. The volume may contain the data of {volume.pod}, or "
                "data from an earlier installation"
            )
            return
        oldest_claimed_at = min(filter(None, map(self._claimed_at, self.kept)), default=None)
        if oldest_claimed_at is None and self._stored_revision and self._has_set:
            return  # The revision check against the store will reject data from an earlier installation.
        installed_at = oldest_claimed_at or _made_at(report.statefulset.document if report.statefulset else None)
        claimed_at = _made_at(report.claims.get(volume.claim))
        later = claimed_at or max(other.released_at or released_at for other in self.taken)
        if installed_at is not None and released_at < installed_at:
            event = f"the PVCs of {_names(self.kept)} were" if oldest_claimed_at else f"{report} was"
            yield (
                f"{volume.name} may contain data from an earlier installation. It was released at "
                f"{moment(released_at)}, before {event} created"
            )
        elif later - released_at > _MADE_ANEW_WITHIN and not volume.was_bound_again:
            event = f"the current PVC of {volume.pod} was created" if claimed_at else "the other volumes were released"
            yield (
                f"the data on {volume.name} may be outdated. The volume was released at {moment(released_at)}, "
                f"long before {event}. The member may have used another volume after that release"
            )

    @property
    def _stored_revision(self) -> int:
        """The revision of the last verified snapshot from before the PVCs were lost, or 0 if there is no such
        snapshot.
        """
        until = max((volume.released_at for volume in self.taken if volume.released_at), default=None)
        snapshots = own_snapshots(self._case.snapshots, self._assessment.known_cluster_ids)
        last = [
            snapshot
            for snapshot in snapshots
            if snapshot.is_proven and until is not None and snapshot.taken_at <= until
        ][-1:]
        return max(map(revision_of, last), default=0)

    # The recovery candidate

    def option(self) -> Candidate | None:
        """Return the candidate for reattaching volumes, or None if the method is not relevant."""
        failure = self._report.volumes.failure
        assessment = self._assessment
        if failure is not None:
            is_healthy = not assessment.dispute and all(member.verdict.answers for member in assessment.members)
            obstacle = (
                f"cannot list PersistentVolumes to check whether a Released volume has the data: {failure.message}"
            )
            return None if is_healthy and not self._is_asked_for else _closed(obstacle, hands=(_LIST_THEM,))
        if obstacle := self._why_none():
            is_needed = any(
                not m.verdict.answers and volume.pod == m.node for volume in self.old for m in assessment.members
            )
            return _closed(obstacle) if is_needed or self._is_asked_for or (self.old and assessment.setback) else None
        volume_flags = "".join(f" --volume {name}" for name in self._named)
        rates = self._case.rates
        terms = self._terms()
        return Candidate(
            **terms.fields(),
            way=Way.RESERVE,
            target=",".join(member.name for member in self.reserved),
            named=f"--method reserve{volume_flags}" if volume_flags or self._given_up or terms.needs else "",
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
        """Return the reason why a requested volume is unusable or no volume is available, or an empty string."""
        if unknown := sorted(set(self._named) - {volume.name for volume in self.old}):
            available = ", ".join(f"{volume} from PVC {volume.claim}" for volume in self.old) or "none"
            return (
                f"{', '.join(unknown)} "
                f"{for_count(len(unknown), 'is not a Released volume', 'are not Released volumes')} of "
                f"{self._report} (available: {available})"
            )
        skipped = [volume for volume in self._usable if volume not in self.taken]
        if skipped and (self._named or not self.taken):
            duplicate_message = (
                "cannot reattach {0}, because another specified volume also belongs to PVC {0.claim}. Specify only "
                "one volume for each PVC"
            )
            return "; ".join(
                self._why_not_for(self._members[volume.pod]) or duplicate_message.format(volume) for volume in skipped
            )
        if self.taken:
            return ""
        abandoned_messages = (
            f"{volume} is marked as abandoned ({volume.given_up}). To use it anyway, specify --volume {volume.name}"
            for volume in self.old
        )
        return "; ".join(abandoned_messages) or f"{self._report} has no Released volumes"

    def _terms(self) -> Terms:
        assessment = self._assessment
        terms = NO_TERMS
        forced = next((m.why_not_started for m in self.reserved if m.why_not_started), "")
        if obstacle := assessment.blinded or forced or (assessment.dispute if self.is_served else ""):
            return Terms(obstacle)
        if not self._has_set and any(volume.claim in self._report.claims for volume in self.taken):
            return Terms(
                hint(
                    f"StatefulSet {self._report} is missing, but its PVCs have already been recreated. etcd-dr needs "
                    "the StatefulSet to reattach volumes to existing PVCs",
                    "Recreate the StatefulSet, then run the assessment again.",
                )
            )
        if not self._named and (doubts := [doubt for volume in self.taken for doubt in self._doubts(volume)]):
            terms = Terms(needs=tuple(f"--volume {volume.name}" for volume in self.taken), because=tuple(doubts))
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
                        f"kubectl annotate persistentvolume {' '.join(volume.name for volume in self._usable)} "
                        f"{GIVEN_UP}=by-hand"
                    ),
                )
            )

    def _effects(self) -> Iterator[NodeEffect]:
        for volume in self.taken:
            current_volume = _bound_to(self._report, volume.claim)
            effect = f"reattach {volume} to PVC {volume.claim}"
            if not self._has_set:
                effect = f"prepare to {effect}"
            elif current_volume:
                effect += f". The current volume {current_volume} is kept"
            yield NodeEffect(node=volume.pod, effect=effect)
        for member in self._left_out:
            aside = " and move its data aside" if member in self.anew else ""
            yield NodeEffect(
                node=member.node,
                effect=f"stop etcd{aside}. To add this member back to the cluster, create a new plan after this "
                "recovery",
            )

    @property
    def _left_out(self) -> list[MemberAssessment]:
        """The members that have no volume to reattach and must be stopped so that they do not vote without data."""
        others = (m for m in self._assessment.voters if m.node and m not in (*self.reserved, *self.kept))
        return [m for m in others if m in self.anew or _has_nothing(m)] if self._has_set and not self.is_served else []

    def stands_before(self, other: Candidate) -> bool:
        """Return whether `other` must not be recommended, because Released volumes may have newer data."""
        if self._report.volumes.failure is not None:
            return other.way is Way.RESTORE
        return bool(self.taken) and (bool(self.anew) or other.way in (Way.REBUILD, Way.RESTORE))

    def noted_in(self, other: Candidate) -> Candidate:
        """Add a note to a rebuild or restore candidate if Released volumes may have newer data."""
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

    # The plan steps

    def plan(self, plan: StepList) -> None:
        """Add the steps that reattach the volumes, and start the members if they can form a quorum."""
        if not self._has_set:
            for volume in self.taken:
                plan.add(steps.ReserveVolume, volume=volume.name, claim=volume.claim)
            return
        self._plan_binding(plan)
        if not self._can_serve:
            return

        serving = [member for member in (*self.reserved, *self.kept) if member.endpoint]
        plan.add_on_nodes(
            steps.StartEtcd,
            _nodes(self.reserved),
            why="the data on the volume was inspected and belongs to this cluster",
        )
        if self.anew and self.kept and len(self.reserved) >= quorum_size(len(self._assessment.voters)):
            # The other members may have replicated entries from the newly bootstrapped cluster. They start after the
            # election so that they do not become the leader.
            self._await(plan, self.reserved)
            plan.add_on_nodes(steps.StartEtcd, _nodes(self.kept), why="the member still has its data")
        else:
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
        for volume in self.taken:
            released_at = None if any(self._doubts(volume)) else volume.released_at
            annotations = {
                RELEASED_AT: released_at.isoformat() if released_at else "unknown",
                GIVEN_UP: volume.given_up,
            }
            current_volume = _bound_to(self._report, volume.claim)
            plan.add(
                steps.BindVolume,
                node=volume.pod,
                volume=volume.name,
                claim=volume.claim,
                instead_of=current_volume,
                notes=annotations,
            )
        best = max(self.kept, key=lambda member: member.applied_index or 0, default=None)
        plan.add(
            steps.CheckVolumes,
            volumes={
                node: [volume.name for volume in self.taken if volume.pod == node] for node in _nodes(self.reserved)
            },
            cluster_id=id_text(best.history) if best is not None and best.history is not None else None,
            member_ids=[id_text(listed_id) for listed_id in self._listed_by(best)],
            lowest_revision=0 if self.kept else self._stored_revision,
            serving_revision=best.revision if best is not None and self.is_served else None,
        )

    def _listed_by(self, member: MemberAssessment | None) -> Sequence[int]:
        if member is not None and not self.anew and member.is_live:
            return [peer.id for peer in self._assessment.members if peer.id is not None]
        return [*member.data.peek.peer_urls] if member is not None and member.data and member.data.peek else []

    def _await(self, plan: StepList, members: Sequence[MemberAssessment]) -> None:
        """Add a step that waits for the members.

        Member IDs are checked only if the original cluster has quorum. Otherwise, the observed IDs may belong to a
        newly bootstrapped cluster and differ from the IDs on the volumes.
        """
        absent = [member.name for member in self._assessment.members if member not in members]
        plan.add(
            steps.AwaitCluster,
            endpoints=[member.endpoint for member in members],
            member_ids={m.name: id_text(m.id) for m in members if m.id is not None and self.is_served},
            may_be_absent=self._assessment.absent_ids(members) if self.is_served else absent,
            deadline_seconds=_SERVE_SECONDS,
        )

    def afterwards(self) -> Iterator[str]:
        """Yield the tasks that the user must perform after the recovery."""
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
        if replaced := [name for volume in self.taken if (name := _bound_to(self._report, volume.claim))]:
            yield (
                hint(
                    f"The replaced {for_count(len(replaced), 'volume', 'volumes')} ({', '.join(replaced)}) "
                    f"{for_count(len(replaced), 'is', 'are')} kept in the Released state. After the cluster has been "
                    "stable for a few days, delete only the replaced volumes and their disks:",
                    ShellCommand(f"kubectl delete persistentvolume {' '.join(replaced)}"),
                )
            )

    def give_up(self, plan: StepList) -> None:
        """Add a step that marks the unused Released volumes as abandoned if the plan gives their members other data."""
        bound = {step.volume for step in plan if isinstance(step, steps.BindVolume | steps.ReserveVolume)}
        changed_pods = {step.node for step in plan if isinstance(step, steps.SetDataAside)}
        changed_pods |= {volume.pod for volume in self.old if volume.name in bound}
        others = (volume for volume in self.old if volume.pod in changed_pods and volume.name not in bound)
        if unused := [volume.name for volume in others if not volume.given_up]:
            plan.add(steps.GiveUpVolumes, volumes=unused)


def without_pods(situation: Situation) -> Candidate | None:
    """Return a blocked candidate if the user requested the reserve method outside a StatefulSet, otherwise None."""
    obstacle = "this method applies only to etcd in a StatefulSet, and no StatefulSet pods were found"
    return _closed(obstacle) if situation.options.way is Way.RESERVE else None


def _closed(obstacle: str, *, hands: tuple[str, ...] = ()) -> Candidate:
    return Candidate(way=Way.RESERVE, summary=_SUMMARY, obstacle=obstacle, loss=NO_LOSS, manual_steps=hands)


def _nodes(members: Iterable[MemberAssessment]) -> list[str]:
    return [member.node for member in members if member.node]


def _has_nothing(member: MemberAssessment) -> bool:
    """Return whether the member has no bound PVC or has never stored any data."""
    state = member.node_state.value
    if member.verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        return True
    if state is not None and state.pods is not None and state.data is None:
        return not any(_bound_to(state.pods, name) for name in state.pods.claims if name.endswith(f"-{member.node}"))
    return member.verdict is MemberVerdict.DOWN and member.revision is not None and member.revision <= UNWRITTEN


def _raised_to(member: MemberAssessment) -> int:
    return written_by(member.revision or 0, entries=member.applied_index).after


def _may_have_begun_anew(member: MemberAssessment) -> bool:
    """Return whether the member could belong to a newly bootstrapped cluster.

    Such a member has no revision bump from a restore. Its ID also matches the ID that etcd derives from its flags, if
    the flags are known.
    """
    launch = member.launch
    actual_id = member.id or (member.data.member_id if member.data else None)
    if _raised_to(member) > UNWRITTEN:
        return False
    if launch is None or launch.hidden or actual_id is None or not launch.initial_members:
        return True
    return actual_id == member_id(launch.peer_urls, launch.settings.get("initial-cluster-token", "etcd-cluster"))


def why_unfit(step: steps.CheckVolumes, data_by_node: Mapping[str, DataState]) -> dict[str, str]:
    """Check the data on the reattached volumes, and return the problem for each node on which etcd must not start."""
    peeks = {node: data.peek for node, data in data_by_node.items() if data.peek is not None}
    best = max(peeks, key=lambda node: peeks[node].revision, default=None)
    cluster_id = step.cluster_id or (id_text(data_by_node[best].cluster_id or 0) if best else None)
    listed = step.member_ids or ([id_text(listed_id) for listed_id in peeks[best].peer_urls] if best else [])

    def find_problem(data: DataState) -> str:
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
        if (highest_revision := peeks[best or ""].revision) < step.lowest_revision:
            return (
                f"the data on the volumes (revision {highest_revision}) is older than the backups in the store "
                f"(revision {step.lowest_revision})"
            )
        return ""

    return {node: problem for node, data in data_by_node.items() if (problem := find_problem(data))}
