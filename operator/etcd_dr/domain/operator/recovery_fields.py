"""The spec and status fields of an EtcdRecovery resource."""

from __future__ import annotations

from typing import Any

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, field_validator
from pydantic.alias_generators import to_camel

from etcd_dr.domain.recovery.candidate import RecoveryMethod


class _RecoveryResourceModel(BaseModel):
    model_config = ConfigDict(frozen=True, alias_generator=to_camel, validate_by_name=True, serialize_by_alias=True)


_OPTION_NAMES = {
    "roll_back": "allow_data_loss",
    "foreign_snapshot": "allow_cluster_mismatch",
    "other_minor": "allow_version_mismatch",
}
"""The fields of the custom resource whose names differ from those of the command's options."""


class RecoveryPlanSpec(_RecoveryResourceModel):
    """The spec fields that correspond to the options of `etcd-dr recover plan`."""

    method: str | None = Field(default=None, alias="way")
    member: str | None = None
    volume: tuple[str, ...] = ()
    snapshot: str | None = None
    at: str | None = None
    revision: int | None = Field(default=None, ge=0)
    lost: tuple[str, ...] = ()
    intact: tuple[str, ...] = ()
    roll_back: bool = False
    foreign_snapshot: bool = False
    other_minor: bool = False
    exact: bool = False
    no_bump: bool = False
    trust_unsigned: tuple[str, ...] = ()

    @field_validator("method")
    @classmethod
    def _validate_method(cls, text: str | None) -> str | None:
        if text is not None and text not in tuple(RecoveryMethod):
            raise ValueError(
                "must be one of: "
                f"{', '.join(method for method in RecoveryMethod if method is not RecoveryMethod.NOTHING)}"
            )
        return text


class RecoverySpec(RecoveryPlanSpec):
    hold: bool = False
    approved: str = ""
    retry: int = 0
    abort: bool = False

    @property
    def plan_options(self) -> dict[str, Any]:
        return {_OPTION_NAMES.get(name, name): getattr(self, name) for name in RecoveryPlanSpec.model_fields}


class RecoveryResourceMember(_RecoveryResourceModel):
    name: str
    verdict: str
    revision: int | None = None
    evidence: tuple[str, ...] = ()


class RecoveryResourceAssessment(_RecoveryResourceModel):
    at: AwareDatetime
    quorum: str
    reason: str
    warnings: tuple[str, ...] = ()
    members: tuple[RecoveryResourceMember, ...] = ()
    notes: tuple[str, ...] = ()


class RecoveryResourceOption(_RecoveryResourceModel):
    method: str = Field(alias="way")
    summary: str
    recommended: bool = False
    loses: str = ""
    not_possible: str = ""
    confirms: tuple[str, ...] = ()
    by_hand: tuple[str, ...] = ()
    choose: str = ""


class RecoveryResourcePlan(_RecoveryResourceModel):
    digest: str
    recovery_id: str = Field(alias="recoveryID")
    made_at: AwareDatetime
    method: str = Field(alias="way")
    summary: str
    loses: str
    effects: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    by_hand: tuple[str, ...] = ()


class RecoveryResourceStep(_RecoveryResourceModel):
    title: str
    state: str
    node: str = ""
    seconds: float | None = None


class RecoveryResourceReport(_RecoveryResourceModel):
    seconds: float | None = None
    lost: str = ""
    verified: str = ""
    workloads: str = ""
    unavailable_workloads: tuple[str, ...] = ()
    still_out: tuple[str, ...] = ()
    set_aside: tuple[str, ...] = ()
    afterwards: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class RecoveryResourceDetails(_RecoveryResourceModel):
    """The status fields that are specific to an EtcdRecovery.

    `held` is True if the operator has blocked the StatefulSet's pods from being scheduled because of `spec.hold`.
    """

    next_step: str = ""
    held: bool = False
    assessment: RecoveryResourceAssessment | None = None
    options: tuple[RecoveryResourceOption, ...] = ()
    plan: RecoveryResourcePlan | None = None
    progress: str = ""
    steps: tuple[RecoveryResourceStep, ...] = ()
    report: RecoveryResourceReport | None = None
    observed_spec: RecoverySpec = RecoverySpec()

    def replace(self, **changes: object) -> RecoveryResourceDetails:
        return self.model_copy(update=changes)

    def with_observed_spec(self, **spec_fields: object) -> RecoveryResourceDetails:
        return self.replace(observed_spec=self.observed_spec.model_copy(update=spec_fields))
