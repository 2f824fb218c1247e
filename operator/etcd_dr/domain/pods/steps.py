"""The step types that reattach or abandon the volumes of a StatefulSet."""

from __future__ import annotations

from typing import ClassVar, Literal

from pydantic import Field

from etcd_dr.domain.recovery.steps import Disruption, NodeStep, PlanStep, Purpose, StepActivity


class ReserveVolume(PlanStep):
    """Reserve a Released volume for a deleted PVC that the StatefulSet will recreate."""

    activity = StepActivity(Purpose.INSTALL)
    shares_phase: ClassVar[bool] = True
    id_suffix_field = "volume"
    kind: Literal["reserve-volume"] = "reserve-volume"
    title: str = "prepare to reattach volume {volume} to PVC {claim}"
    why: str = "the recreated PVC must bind to this volume instead of a new, empty volume"
    check: str = (
        "the volume's claimRef has the PVC name and no UID, so a recreated PVC with that name can use the volume"
    )
    volume: str
    claim: str


class BindVolume(NodeStep):
    """Reserve a Released volume and recreate its PVC so that the PVC binds to it.

    `instead_of` is the volume that is currently bound to the PVC, if any.
    """

    activity = StepActivity(Purpose.INSTALL, "reattach the volumes")
    disruption = Disruption.REPLACE
    id_suffix_field = "volume"
    kind: Literal["bind-volume"] = "bind-volume"
    title: str = "reattach volume {volume} to PVC {claim}"
    why: str = (
        "the volume of a PVC cannot be changed, so the PVC is recreated with volume {volume}. Any volume that is "
        "currently bound to the PVC is kept (reclaim policy Retain)"
    )
    check: str = "the PVC is bound to the volume"
    undo: str = "release volume {volume}. If PVC {claim} had another volume before this step, reattach that volume"
    volume: str
    claim: str
    instead_of: str = ""
    notes: dict[str, str] = Field(
        default_factory=dict, description="the annotations to set on the volume if the step is undone"
    )


class CheckVolumes(PlanStep):
    """Check the data on the reattached volumes before etcd starts.

    `volumes` maps each node to its volume names. `cluster_id` and `member_ids` come from a member that still has its
    data. They are unset if there is no such member.
    """

    activity = StepActivity(Purpose.INSTALL, "{title}")
    kind: Literal["check-volumes"] = "check-volumes"
    title: str = "inspect the data on the volumes"
    why: str = "a volume may be from an earlier installation, or from a member that has since been replaced"
    check: str = (
        "the data is intact and belongs to a current member of this cluster. It is not older than the backups in "
        "the store. If the cluster is running, no volume has writes that the cluster is missing"
    )
    volumes: dict[str, tuple[str, ...]]
    cluster_id: str | None = None
    member_ids: tuple[str, ...] = ()
    lowest_revision: int = Field(
        default=0,
        description="the last revision that was backed up before the PVCs were lost. The check fails if every "
        "volume is older than this revision",
    )
    serving_revision: int | None = Field(
        default=None, description="the revision of the running cluster, if it has quorum"
    )


class AbandonVolumes(PlanStep):
    activity = StepActivity(Purpose.INSTALL, "{title}")
    kind: Literal["give-up-volumes"] = "give-up-volumes"
    title: str = "mark {volumes} as abandoned"
    why: str = (
        "the cluster no longer uses these Released volumes, and their data is outdated. After they are marked as "
        "abandoned, future recoveries do not offer to reattach them"
    )
    check: str = "every volume is marked as abandoned (annotation etcd-dr.io/given-up). No data is deleted"
    undo: str = "remove the annotation"
    volumes: tuple[str, ...]


PodStep = ReserveVolume | BindVolume | CheckVolumes | AbandonVolumes
