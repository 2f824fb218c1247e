"""The spec and status fields of an EtcdRecovery resource."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, create_model, field_validator
from pydantic.alias_generators import to_camel

from etcd_dr.domain.flags import flag_fields
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.options import LEADING_PLAN_OPTIONS, RecoveryPlanOptions


class _RecoveryResourceModel(BaseModel):
    model_config = ConfigDict(frozen=True, alias_generator=to_camel, validate_by_name=True, serialize_by_alias=True)


SPEC_OPTIONS = {
    option.flag.spec: option
    for option in flag_fields(RecoveryPlanOptions, first=LEADING_PLAN_OPTIONS)
    if option.flag.spec is not None
}
"""The options of `etcd-dr recover plan` that the spec can set."""


def _plan_fields() -> dict[str, Any]:
    defaults = RecoveryPlanOptions()
    definitions = {}
    for spec_field, option in SPEC_OPTIONS.items():
        minimum = 0 if option.value_type is int else None
        definition = Field(default=getattr(defaults, option.name), alias=spec_field.name, ge=minimum)
        definitions[option.name] = (option.annotation, definition)
    return definitions


if TYPE_CHECKING:  # mypy does not accept a base class that is created at run time.
    _PlanFields = _RecoveryResourceModel
else:
    _PlanFields = create_model("_PlanFields", __base__=_RecoveryResourceModel, **_plan_fields())


class RecoverySpec(_PlanFields):
    """The spec, which also has a field for each of `SPEC_OPTIONS`. Read those through `plan_options`."""

    hold: bool = False
    approved: str = ""
    retry: int = 0
    abort: bool = False

    @field_validator("method")
    @classmethod
    def _validate_method(cls, text: str | None) -> str | None:
        if text is not None and text not in tuple(RecoveryMethod):
            raise ValueError(
                "must be one of: "
                f"{', '.join(method for method in RecoveryMethod if method is not RecoveryMethod.NOTHING)}"
            )
        return text

    @property
    def plan_options(self) -> RecoveryPlanOptions:
        return RecoveryPlanOptions(**{option.name: getattr(self, option.name) for option in SPEC_OPTIONS.values()})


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
