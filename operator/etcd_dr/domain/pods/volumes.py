"""Recover the members of a StatefulSet by reattaching the volumes of their deleted PVCs.

- A volume with the reclaim policy Retain becomes `Released` when its PVC is deleted. Reattaching the volume loses no
  data, so this method is preferred over all others. Creating a new cluster is not recommended while a volume can be
  reattached, and a restore is not recommended if the volumes cannot be listed.
- A volume cannot be read without a PVC, so it is chosen based on its Kubernetes metadata. Its data is checked after it
  is bound and before etcd starts (`find_volume_problems`).
- A volume may come from an earlier installation with the same IDs, or the member may have used another volume more
  recently. If the metadata is ambiguous, the user must select the volume.
- An active member keeps its current volume. If it switched to an older volume, it would vote while missing writes that
  it had acknowledged. The exception is a cluster that was bootstrapped again on empty PVCs, whose data the user can
  discard with `--allow-data-loss`.
- If a recovery makes a volume obsolete, it marks the volume as abandoned. Abandoned volumes are reused only if the user
  selects them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import INITIAL_REVISION, compute_member_id, format_etcd_id, quorum_size
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.pods.assessment import find_statefulset
from etcd_dr.domain.pods.reports import statefulset_report
from etcd_dr.domain.pods.statefulset import ABANDONED_ANNOTATION, Document, StatefulSetReport
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes, ReserveVolume
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, Candidate, NodeEffect, Preconditions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.inspection.regressions import snapshots_for_cluster
from etcd_dr.domain.recovery.planning.platform import RESERVE_SUMMARY
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.start_and_repair import IMMEDIATE_SNAPSHOT_REASON, startable_members
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.revision_bump import revision_of, written_range
from etcd_dr.domain.text import format_count, format_timestamp, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

RELEASED_AT_ANNOTATION = "etcd-dr.io/released-at"
"""The annotation that records when a volume was originally released.

It preserves that time if a recovery reattaches the volume, is aborted, and releases the volume again. If it was unclear
whether this was the right volume, the value is `unknown`, so that the next plan also asks the user for confirmation.
"""
_MAX_PVC_RECREATION_DELAY = timedelta(minutes=5)
"""The longest expected delay between the release of a volume and the creation of the member's next PVC.

A StatefulSet recreates a PVC within seconds. If the delay was longer than this limit, the member may have used another
volume in between.
"""
_SETTLING_PERIOD = timedelta(days=1)
"""The time after which a cluster's move to new PVCs is assumed to be intentional.

This applies only if the cluster was backed up after this period and is not missing data.
"""
_READY_TIMEOUT_SECONDS = 300.0
_LIST_VOLUMES_HINT = hint(
    "Check for Released volumes, which may still contain all data:",
    ShellCommand("kubectl get persistentvolumes"),
    "To let etcd-dr check the volumes, grant it the permissions in `etcd-dr docs pod-support/permissions`.",
)


@dataclass(frozen=True, slots=True)
class ReleasedVolume:
    """An unbound volume that previously belonged to a member's PVC."""

    name: str
    claim: str
    pod: str
    released_at: datetime | None
    abandoned_by: str
    was_bound_again: bool

    def __str__(self) -> str:
        return f"{self.name} (released {format_timestamp(self.released_at)})" if self.released_at else self.name


def _parse_timestamp(text: object) -> datetime | None:
    try:
        timestamp = datetime.fromisoformat(str(text))
    except ValueError:
        return None
    return timestamp if timestamp.tzinfo else None


def _creation_time(document: Document | None) -> datetime | None:
    return _parse_timestamp(document["metadata"].get("creationTimestamp")) if document else None


def _bound_volume(report: StatefulSetReport, claim: str) -> str:
    return str(report.claims[claim]["spec"].get("volumeName") or "") if claim in report.claims else ""


def _released_volumes(report: StatefulSetReport) -> tuple[ReleasedVolume, ...]:
    released = []
    for volume in report.volumes.value or ():
        metadata = volume["metadata"]
        status = volume.get("status", {})
        claim = volume["spec"]["claimRef"]["name"]
        pod = f"{report.name}-{claim.rpartition('-')[2]}"
        annotations = metadata.get("annotations") or {}
        is_free = metadata["name"] != _bound_volume(report, claim) and not metadata.get("deletionTimestamp")
        if is_free and pod in report.members:
            released_at = _parse_timestamp(
                annotations.get(RELEASED_AT_ANNOTATION) or status.get("lastPhaseTransitionTime")
            )
            released.append(
                ReleasedVolume(
                    metadata["name"],
                    claim,
                    pod,
                    released_at,
                    annotations.get(ABANDONED_ANNOTATION, ""),
                    RELEASED_AT_ANNOTATION in annotations,
                )
            )
    return tuple(
        sorted(released, key=lambda volume: (-volume.released_at.timestamp() if volume.released_at else 0, volume.name))
    )


def _join_names(items: Iterable[ReleasedVolume | MemberAssessment]) -> str:
    return ", ".join(dict.fromkeys(item.name for item in items))


class VolumeReservation:
    """Decides which Released volumes to reattach to which members, with at most one volume for each PVC."""

    def __init__(self, situation: RecoverySituation, report: StatefulSetReport) -> None:
        self._situation = situation
        self._assessment = situation.assessment
        self._report = report
        self._requested_volumes = situation.options.volumes
        self._members = {member.node: member for member in situation.assessment.members if member.node}

        self.released_volumes = tuple(volume for volume in _released_volumes(report) if volume.pod in self._members)
        usable = [
            volume
            for volume in self.released_volumes
            if (volume.name in self._requested_volumes if self._requested_volumes else not volume.abandoned_by)
        ]
        # If a PVC has had several volumes, prefer the volume that was in use at the last verified snapshot.
        last_verified = situation.catalog.value.newest_verified if situation.catalog.value is not None else None
        preferred = [
            volume
            for volume in reversed(usable)
            if last_verified and volume.released_at and volume.released_at >= last_verified.taken_at
        ]
        self._usable = list(dict.fromkeys((*preferred, *usable)))

        self.rebootstrapped_members = self._find_rebootstrapped_members()
        self.has_original_quorum = situation.assessment.has_quorum and not self.rebootstrapped_members
        self.selected_volumes: list[ReleasedVolume] = []
        for volume in self._usable:
            if self._member_obstacle(self._members[volume.pod]):
                continue
            if all(volume.claim != other.claim for other in self.selected_volumes):
                self.selected_volumes.append(volume)
        self.selected_volumes.sort(key=lambda volume: volume.claim)
        self.reattached_members = [
            m for m in self._members.values() if any(volume.pod == m.node for volume in self.selected_volumes)
        ]
        self.intact_members = [
            m
            for m in situation.assessment.voters
            if m not in (*self.reattached_members, *self.rebootstrapped_members) and self._has_intact_data(m)
        ]

    @classmethod
    def of(cls, situation: RecoverySituation) -> VolumeReservation | None:
        report = find_statefulset(situation.assessment)
        return cls(situation, report) if report is not None else None

    # Current state of the members and volumes

    def _claimed_at(self, member: MemberAssessment) -> datetime | None:
        claims = (claim for name, claim in self._report.claims.items() if name.endswith(f"-{member.node}"))
        return max(filter(None, map(_creation_time, claims)), default=None)

    def _find_rebootstrapped_members(self) -> list[MemberAssessment]:
        """Return the members that bootstrapped the cluster again after a majority of the voters got new PVCs.

        New PVCs can also result from a rolling replacement or a snapshot restore, so both are excluded. Replaced
        members have new IDs, and a restored cluster has more revisions than Raft log entries.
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
        started = [member for member in renewed if member.is_live or not _has_no_data(member)]
        if assessment.regression is not None:
            return started
        if any(m.verdict is MemberVerdict.HEALTHY for m in assessment.voters if m not in renewed):
            return []
        if len(pods) < quorum_size(len(assessment.voters)):
            return []
        settled_at = (
            max(filter(None, map(self._claimed_at, started)), default=assessment.assessed_at) + _SETTLING_PERIOD
        )
        is_settled = any(
            snapshot.is_verified and snapshot.taken_at > settled_at for snapshot in self._situation.snapshots
        )
        return (
            started if self._requested_volumes or (not is_settled and all(map(_may_be_rebootstrapped, started))) else []
        )

    def _member_obstacle(self, member: MemberAssessment) -> str:
        if member in self.rebootstrapped_members or _has_no_data(member):
            is_listed = member.id is not None and member.verdict is not MemberVerdict.NEVER_STARTED
            return (
                f"{member.name} has since been removed from the cluster"
                if self.has_original_quorum and not is_listed
                else ""
            )
        if member.verdict.may_vote_again or member.verdict.is_reachable:
            return (
                f"{member.name} already has data on a new volume. Reattaching the old volume would discard the "
                "writes on the new volume"
            )
        return ""

    def _has_intact_data(self, member: MemberAssessment) -> bool:
        if not self.rebootstrapped_members:
            return member.verdict.is_reachable or (
                member in startable_members(self._assessment) and not _has_no_data(member)
            )
        # The verdicts refer to the newly bootstrapped cluster, so they do not apply to data from the old cluster.
        return (
            member.data is not None and member.data.is_complete and not member.data.damage and not _has_no_data(member)
        )

    @property
    def _has_statefulset(self) -> bool:
        return self._report.statefulset is not None

    @property
    def _can_form_quorum(self) -> bool:
        return len(self.reattached_members) + len(self.intact_members) >= quorum_size(len(self._assessment.voters))

    @property
    def _members_losing_data(self) -> list[MemberAssessment]:
        return [
            m
            for m in self._members.values()
            if m in self.rebootstrapped_members or (m in self.reattached_members and not _has_no_data(m))
        ]

    def _ambiguities(self, volume: ReleasedVolume) -> Iterator[str]:
        """Yield reasons why `volume` might not have the member's latest data."""
        report = self._report
        released_at = volume.released_at
        if others := [other for other in self._usable if other.claim == volume.claim and other != volume]:
            yield (
                f"PVC {volume.claim} has been bound to several volumes: {volume}, {', '.join(map(str, others))}. "
                "etcd-dr cannot determine which volume has the latest data, because a newer volume may be "
                "empty. Select the correct volume with `etcd-dr recover run --volume NAME`"
            )
        if (member := self._members[volume.pod]) not in self.rebootstrapped_members and not _has_no_data(member):
            yield (f"{member.name} may have newer data on its current volume than on its previous volume {volume}")
        if released_at is None:
            yield (
                f"cannot determine when {volume} was released. The volume may contain the data of {volume.pod}, or "
                "data from an earlier installation"
            )
            return
        oldest_claimed_at = min(filter(None, map(self._claimed_at, self.intact_members)), default=None)
        if oldest_claimed_at is None and self._stored_revision and self._has_statefulset:
            return  # The revision check against the store will reject data from an earlier installation.
        installed_at = oldest_claimed_at or _creation_time(report.statefulset.document if report.statefulset else None)
        claimed_at = _creation_time(report.claims.get(volume.claim))
        later = claimed_at or max(other.released_at or released_at for other in self.selected_volumes)
        if installed_at is not None and released_at < installed_at:
            event = f"the PVCs of {_join_names(self.intact_members)} were" if oldest_claimed_at else f"{report} was"
            yield (
                f"{volume.name} may contain data from an earlier installation. It was released at "
                f"{format_timestamp(released_at)}, before {event} created"
            )
        elif later - released_at > _MAX_PVC_RECREATION_DELAY and not volume.was_bound_again:
            event = f"the current PVC of {volume.pod} was created" if claimed_at else "the other volumes were released"
            yield (
                f"the data on {volume.name} may be outdated. The volume was released at "
                f"{format_timestamp(released_at)}, "
                f"long before {event}. The member may have used another volume after that release"
            )

    @property
    def _stored_revision(self) -> int:
        """The revision of the last verified snapshot taken before the PVCs were lost, or 0 if none exists."""
        until = max((volume.released_at for volume in self.selected_volumes if volume.released_at), default=None)
        snapshots = snapshots_for_cluster(self._situation.snapshots, self._assessment.known_cluster_ids)
        last = [
            snapshot
            for snapshot in snapshots
            if snapshot.is_verified and until is not None and snapshot.taken_at <= until
        ][-1:]
        return max(map(revision_of, last), default=0)

    # The recovery candidate

    def build_candidate(self) -> Candidate | None:
        failure = self._report.volumes.failure
        assessment = self._assessment
        if failure is not None:
            is_healthy = not assessment.data_conflict and all(
                member.verdict.is_reachable for member in assessment.members
            )
            obstacle = (
                f"cannot list PersistentVolumes to check whether a Released volume has the data: {failure.message}"
            )
            return (
                None
                if is_healthy and not self._is_requested
                else _blocked_candidate(obstacle, manual_steps=(_LIST_VOLUMES_HINT,))
            )
        if obstacle := self._selection_obstacle():
            is_needed = any(
                not m.verdict.is_reachable and volume.pod == m.node
                for volume in self.released_volumes
                for m in assessment.members
            )
            return (
                _blocked_candidate(obstacle)
                if is_needed or self._is_requested or (self.released_volumes and assessment.regression)
                else None
            )
        volume_flags = "".join(f" --volume {name}" for name in self._requested_volumes)
        rates = self._situation.rates
        terms = self._check_preconditions()
        return Candidate(
            **terms.candidate_fields(),
            method=RecoveryMethod.RESERVE,
            target=",".join(member.name for member in self.reattached_members),
            named=f"--method reserve-volumes{volume_flags}"
            if volume_flags or self._members_losing_data or terms.required_flags
            else "",
            switches=("--allow-data-loss",) if self._situation.options.allow_data_loss else (),
            summary=f"reattach the previous {singular_or_plural(len(self.selected_volumes), 'volume', 'volumes')} of "
            f"{_join_names(self.reattached_members)} ({_join_names(self.selected_volumes)})",
            reasons=tuple(self._reasons()),
            loss=self._loss(),
            expected_seconds=rates.stop_seconds + rates.serve_seconds(keys=None),
            effects=tuple(self._effects()),
        )

    @property
    def _is_requested(self) -> bool:
        return self._situation.options.method is RecoveryMethod.RESERVE

    def _selection_obstacle(self) -> str:
        if unknown := sorted(set(self._requested_volumes) - {volume.name for volume in self.released_volumes}):
            available = ", ".join(f"{volume} from PVC {volume.claim}" for volume in self.released_volumes) or "none"
            return (
                f"{', '.join(unknown)} "
                f"{singular_or_plural(len(unknown), 'is not a Released volume', 'are not Released volumes')} of "
                f"{self._report} (available: {available})"
            )
        skipped = [volume for volume in self._usable if volume not in self.selected_volumes]
        if skipped and (self._requested_volumes or not self.selected_volumes):
            duplicate_message = (
                "cannot reattach {0}, because another specified volume also belongs to PVC {0.claim}. Specify only "
                "one volume for each PVC"
            )
            return "; ".join(
                self._member_obstacle(self._members[volume.pod]) or duplicate_message.format(volume)
                for volume in skipped
            )
        if self.selected_volumes:
            return ""
        abandoned_messages = (
            f"{volume} is marked as abandoned ({volume.abandoned_by}). To use it anyway, run "
            f"`etcd-dr recover run --volume {volume.name}`"
            for volume in self.released_volumes
        )
        return "; ".join(abandoned_messages) or f"{self._report} has no Released volumes"

    def _check_preconditions(self) -> Preconditions:
        assessment = self._assessment
        terms = NO_PRECONDITIONS
        forced = next((m.start_obstacle for m in self.reattached_members if m.start_obstacle), "")
        if (
            obstacle := assessment.access_problem
            or forced
            or (assessment.data_conflict if self.has_original_quorum else "")
        ):
            return Preconditions(obstacle)
        if not self._has_statefulset and any(volume.claim in self._report.claims for volume in self.selected_volumes):
            return Preconditions(
                hint(
                    f"StatefulSet {self._report} is missing, but its PVCs have already been recreated. etcd-dr needs "
                    "the StatefulSet to reattach volumes to existing PVCs",
                    "Recreate the StatefulSet, then run the assessment again.",
                )
            )
        if not self._requested_volumes and (
            doubts := [doubt for volume in self.selected_volumes for doubt in self._ambiguities(volume)]
        ):
            terms = Preconditions(
                required_flags=tuple(f"--volume {volume.name}" for volume in self.selected_volumes),
                flag_reasons=tuple(doubts),
            )
        if self._members_losing_data and not self._situation.options.allow_data_loss:
            names = _join_names(self._members_losing_data)
            reason = f"this method discards the current data of {names}"
            if self.rebootstrapped_members:
                origin = (
                    "etcd bootstrapped a new, empty cluster on those PVCs"
                    if assessment.regression
                    else "etcd may have bootstrapped a new, empty cluster on those PVCs"
                )
                reason = f"this method discards all data on the new PVCs of {names}. {origin}"
            terms += Preconditions.require_flags("--allow-data-loss", reason)
        return terms

    def _loss(self) -> Loss:
        if not self._members_losing_data:
            return NO_LOSS
        revision = max((member.revision or 0 for member in self._members_losing_data), default=0)
        written = revision - max(
            INITIAL_REVISION, min(_bumped_revision(member) for member in self._members_losing_data)
        )
        so_far = f" ({format_count(written, 'revision')} so far, up to revision {revision})" if written > 0 else ""
        return Loss(
            revisions=written if written > 0 else None,
            text=f"the cluster loses all writes that {_join_names(self._members_losing_data)} accepted on the new "
            f"PVCs{so_far}. The "
            "underlying volumes are not deleted",
        )

    def _reasons(self) -> Iterator[str]:
        if self._has_statefulset:
            yield (
                "each volume is inspected after it is reattached, and etcd starts only if the data belongs to this "
                "cluster"
            )
        else:
            yield (
                f"StatefulSet {self._report} does not exist. Recreate it only after this recovery has finished. "
                "If its pods start earlier, they get new, empty volumes and bootstrap an empty cluster"
            )
        if self._has_statefulset and not self._can_form_quorum:
            yield (
                "etcd-dr does not start etcd, because the members that have a volume cannot form a quorum. "
                "After this recovery, create a new plan to rebuild the cluster from the newest data"
            )
        if self.rebootstrapped_members and self._assessment.regression is None:
            yield (
                hint(
                    "if you want the cluster to continue without these volumes, mark them as abandoned:",
                    ShellCommand(
                        f"kubectl annotate persistentvolume {' '.join(volume.name for volume in self._usable)} "
                        f"{ABANDONED_ANNOTATION}=by-hand"
                    ),
                )
            )

    def _effects(self) -> Iterator[NodeEffect]:
        for volume in self.selected_volumes:
            current_volume = _bound_volume(self._report, volume.claim)
            effect = f"reattach {volume} to PVC {volume.claim}"
            if not self._has_statefulset:
                effect = f"prepare to {effect}"
            elif current_volume:
                effect += f". The current volume {current_volume} is kept"
            yield NodeEffect(node=volume.pod, effect=effect)
        for member in self._excluded_members:
            aside = " and move its data aside" if member in self.rebootstrapped_members else ""
            yield NodeEffect(
                node=member.node,
                effect=f"stop etcd{aside}. To add this member back to the cluster, create a new plan after this "
                "recovery",
            )

    @property
    def _excluded_members(self) -> list[MemberAssessment]:
        """The members that have no volume to reattach.

        They must be stopped, so that they cannot vote in elections while their data is missing.
        """
        others = (
            m for m in self._assessment.voters if m.node and m not in (*self.reattached_members, *self.intact_members)
        )
        return (
            [m for m in others if m in self.rebootstrapped_members or _has_no_data(m)]
            if self._has_statefulset and not self.has_original_quorum
            else []
        )

    def takes_precedence_over(self, other: Candidate) -> bool:
        """Return whether reattaching Released volumes takes precedence over the recovery method `other`.

        If so, do not recommend `other`, because the volumes may contain newer data.
        """
        if self._report.volumes.failure is not None:
            return other.method is RecoveryMethod.RESTORE
        return bool(self.selected_volumes) and (
            bool(self.rebootstrapped_members) or other.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)
        )

    def annotate_candidate(self, other: Candidate) -> Candidate:
        note = (
            hint(
                f"newer data may be on {_join_names(self.selected_volumes)}",
                "To reattach the Released volumes instead, run:",
                ShellCommand("etcd-dr recover plan --method reserve-volumes"),
            )
            if self.selected_volumes
            else ""
        )
        if self._report.volumes.failure is not None:
            note = hint(
                "the volumes of deleted PVCs may have newer data, but etcd-dr cannot list them",
                "Check for Released volumes:",
                ShellCommand("kubectl get persistentvolumes"),
            )
        if not note or other.method not in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE):
            return other
        return other.model_copy(update={"reasons": (note, *other.reasons)})

    # The plan steps

    def add_steps(self, plan: StepList) -> None:
        if not self._has_statefulset:
            for volume in self.selected_volumes:
                plan.add(ReserveVolume, volume=volume.name, claim=volume.claim)
            return
        self._plan_binding(plan)
        if not self._can_form_quorum:
            return

        serving = [member for member in (*self.reattached_members, *self.intact_members) if member.endpoint]
        plan.add_on_nodes(
            steps.StartEtcd,
            _node_names(self.reattached_members),
            why="the data on the volume was inspected and belongs to this cluster",
        )
        if (
            self.rebootstrapped_members
            and self.intact_members
            and len(self.reattached_members) >= quorum_size(len(self._assessment.voters))
        ):
            # The other members may have replicated entries from the newly bootstrapped cluster. They start after the
            # election so that they do not become the leader.
            self._await_members(plan, self.reattached_members)
            plan.add_on_nodes(steps.StartEtcd, _node_names(self.intact_members), why="the member still has its data")
        else:
            down = [member for member in self.intact_members if self.rebootstrapped_members or not member.is_live]
            plan.add_on_nodes(steps.StartEtcd, _node_names(down), in_parallel=True, why="the member still has its data")
        self._await_members(plan, serving)
        plan.verify(
            serving, lowest_revision=max([self._stored_revision, *(m.revision or 0 for m in self.intact_members)])
        )
        plan.take_snapshot(why=IMMEDIATE_SNAPSHOT_REASON)

    def _plan_binding(self, plan: StepList) -> None:
        stopped = [
            *self.reattached_members,
            *self._excluded_members,
            *(self.intact_members if self.rebootstrapped_members else ()),
        ]
        plan.add(steps.Preflight)
        plan.add_on_nodes(
            steps.StopEtcd, _node_names(stopped), why="etcd must not run until the volumes are reattached"
        )
        plan.add_on_nodes(
            steps.SetDataAside,
            _node_names(member for member in self._excluded_members if member in self.rebootstrapped_members),
        )
        plan.start_phase()
        for volume in self.selected_volumes:
            released_at = None if any(self._ambiguities(volume)) else volume.released_at
            annotations = {
                RELEASED_AT_ANNOTATION: released_at.isoformat() if released_at else "unknown",
                ABANDONED_ANNOTATION: volume.abandoned_by,
            }
            current_volume = _bound_volume(self._report, volume.claim)
            plan.add(
                BindVolume,
                node=volume.pod,
                volume=volume.name,
                claim=volume.claim,
                instead_of=current_volume,
                notes=annotations,
            )
        best = max(self.intact_members, key=lambda member: member.applied_index or 0, default=None)
        plan.add(
            CheckVolumes,
            volumes={
                node: [volume.name for volume in self.selected_volumes if volume.pod == node]
                for node in _node_names(self.reattached_members)
            },
            cluster_id=format_etcd_id(best.data_cluster_id)
            if best is not None and best.data_cluster_id is not None
            else None,
            member_ids=[format_etcd_id(listed_id) for listed_id in self._member_ids_known_to(best)],
            lowest_revision=0 if self.intact_members else self._stored_revision,
            serving_revision=best.revision if best is not None and self.has_original_quorum else None,
        )

    def _member_ids_known_to(self, member: MemberAssessment | None) -> Sequence[int]:
        if member is not None and not self.rebootstrapped_members and member.is_live:
            return [peer.id for peer in self._assessment.members if peer.id is not None]
        return [*member.data.peek.peer_urls] if member is not None and member.data and member.data.peek else []

    def _await_members(self, plan: StepList, members: Sequence[MemberAssessment]) -> None:
        """Add a step that waits until the members are ready.

        The step checks the member IDs only if the original cluster has quorum. If it does not, the observed IDs may
        belong to a newly bootstrapped cluster and may not match the IDs stored on the volumes.
        """
        absent = [member.name for member in self._assessment.members if member not in members]
        plan.add(
            steps.AwaitCluster,
            endpoints=[member.endpoint for member in members],
            member_ids={m.name: format_etcd_id(m.id) for m in members if m.id is not None and self.has_original_quorum},
            may_be_absent=self._assessment.absent_ids(members) if self.has_original_quorum else absent,
            deadline_seconds=_READY_TIMEOUT_SECONDS,
        )

    def follow_up_tasks(self) -> Iterator[str]:
        if not self._has_statefulset:
            yield hint(
                f"Recreate StatefulSet {self._report} and its Secrets, with the same PVC names as before:",
                ShellCommand("kubectl apply -f MANIFESTS"),
            )
        if self.rebootstrapped_members:
            yield (
                "Restart all etcd clients to clear their caches and watches. After the PVCs were lost, the "
                "clients connected to a newly bootstrapped cluster. This recovery discards that cluster's data."
            )
        if replaced := [
            name for volume in self.selected_volumes if (name := _bound_volume(self._report, volume.claim))
        ]:
            yield (
                hint(
                    "After the cluster has been stable for a few days, delete only the replaced volumes "
                    f"({', '.join(replaced)}) and their disks:",
                    ShellCommand(f"kubectl delete persistentvolume {' '.join(replaced)}"),
                    "Until then, the volumes are kept in the Released state.",
                )
            )

    def abandon_unused_volumes(self, plan: StepList) -> None:
        bound = {step.volume for step in plan if isinstance(step, BindVolume | ReserveVolume)}
        changed_pods = {step.node for step in plan if isinstance(step, steps.SetDataAside)}
        changed_pods |= {volume.pod for volume in self.released_volumes if volume.name in bound}
        others = (volume for volume in self.released_volumes if volume.pod in changed_pods and volume.name not in bound)
        if unused := [volume.name for volume in others if not volume.abandoned_by]:
            plan.add(AbandonVolumes, volumes=unused)


def _blocked_candidate(obstacle: str, *, manual_steps: tuple[str, ...] = ()) -> Candidate:
    return Candidate(
        method=RecoveryMethod.RESERVE,
        summary=RESERVE_SUMMARY,
        obstacle=obstacle,
        loss=NO_LOSS,
        manual_steps=manual_steps,
    )


def _node_names(members: Iterable[MemberAssessment]) -> list[str]:
    return [member.node for member in members if member.node]


def _has_no_data(member: MemberAssessment) -> bool:
    state = member.report
    if member.verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        return True
    if state is not None and state.data is None and (report := statefulset_report(state)) is not None:
        return not any(_bound_volume(report, name) for name in report.claims if name.endswith(f"-{member.node}"))
    return member.verdict is MemberVerdict.DOWN and member.revision is not None and member.revision <= INITIAL_REVISION


def _bumped_revision(member: MemberAssessment) -> int:
    return written_range(member.revision or 0, entries=member.applied_index).after


def _may_be_rebootstrapped(member: MemberAssessment) -> bool:
    launch = member.launch
    actual_id = member.id or (member.data.member_id if member.data else None)
    if _bumped_revision(member) > INITIAL_REVISION:
        return False
    if launch is None or launch.uncertainty or actual_id is None or not launch.initial_members:
        return True
    return actual_id == compute_member_id(
        launch.peer_urls, launch.settings.get("initial-cluster-token", "etcd-cluster")
    )


def find_volume_problems(step: CheckVolumes, data_by_node: Mapping[str, DataState]) -> dict[str, str]:
    """Check the data on the reattached volumes, and return any problems by node.

    Do not start etcd on the affected nodes.
    """
    peeks = {node: data.peek for node, data in data_by_node.items() if data.peek is not None}
    best = max(peeks, key=lambda node: peeks[node].revision, default=None)
    cluster_id = step.cluster_id or (format_etcd_id(data_by_node[best].cluster_id or 0) if best else None)
    listed = step.member_ids or ([format_etcd_id(listed_id) for listed_id in peeks[best].peer_urls] if best else [])

    def find_problem(data: DataState) -> str:
        if (
            data.is_empty
            or data.is_unused
            or (data.peek and data.peek.revision <= INITIAL_REVISION < peeks[best or ""].revision)
        ):
            return "the volume has no data"
        if data.damage or not data.is_complete or data.peek is None:
            return f"the data is damaged: {data.damage or 'cannot read the database or the WAL'}"
        if format_etcd_id(data.cluster_id or 0) != cluster_id:
            return (
                f"the data is from etcd cluster {format_etcd_id(data.cluster_id or 0)}, but this cluster is "
                f"{cluster_id}"
            )
        if listed and format_etcd_id(data.member_id or 0) not in listed:
            return (
                f"the data belongs to member {format_etcd_id(data.member_id or 0)}, which has since been removed or "
                "replaced"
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
