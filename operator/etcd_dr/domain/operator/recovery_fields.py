"""The spec and status fields of an EtcdRecovery resource."""

from __future__ import annotations

from typing import Any

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, field_validator
from pydantic.alias_generators import to_camel

from etcd_dr.domain.recovery.candidate import Way


class _Fields(BaseModel):
    """Base class for the parts of an EtcdRecovery resource, which are serialized with camelCase keys."""

    model_config = ConfigDict(frozen=True, alias_generator=to_camel, validate_by_name=True, serialize_by_alias=True)


class PlanWords(_Fields):
    """The spec fields that correspond to the options of `etcd-dr recover plan`."""

    way: str | None = None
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
    no_bump: bool = False
    trust_unsigned: tuple[str, ...] = ()

    @field_validator("way")
    @classmethod
    def _is_way(cls, text: str | None) -> str | None:
        if text is not None and text not in tuple(Way):
            raise ValueError(f"must be one of: {', '.join(method for method in Way if method is not Way.NOTHING)}")
        return text


class RecoverySpec(PlanWords):
    hold: bool = False
    approved: str = ""
    retry: int = 0
    abort: bool = False

    @property
    def choice(self) -> dict[str, Any]:
        """The values of the fields that determine the recovery plan."""
        return {name: getattr(self, name) for name in PlanWords.model_fields}


class ShownMember(_Fields):
    name: str
    verdict: str
    revision: int | None = None
    evidence: tuple[str, ...] = ()


class ShownAssessment(_Fields):
    at: AwareDatetime
    quorum: str
    reason: str
    warnings: tuple[str, ...] = ()
    members: tuple[ShownMember, ...] = ()
    notes: tuple[str, ...] = ()


class ShownOption(_Fields):
    way: str
    summary: str
    recommended: bool = False
    loses: str = ""
    not_possible: str = ""
    confirms: tuple[str, ...] = ()
    by_hand: tuple[str, ...] = ()
    choose: str = ""


class ShownPlan(_Fields):
    digest: str
    recovery_id: str = Field(alias="recoveryID")
    made_at: AwareDatetime
    way: str
    summary: str
    loses: str
    effects: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    by_hand: tuple[str, ...] = ()


class ShownStep(_Fields):
    title: str
    state: str
    node: str = ""
    seconds: float | None = None


class ShownReport(_Fields):
    seconds: float | None = None
    lost: str = ""
    verified: str = ""
    still_out: tuple[str, ...] = ()
    set_aside: tuple[str, ...] = ()
    afterwards: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class RecoveryAnswer(_Fields):
    """The status fields that are specific to an EtcdRecovery.

    `held` is True if the operator has blocked the StatefulSet's pods from being scheduled because of `spec.hold`.
    """

    next_step: str = ""
    held: bool = False
    assessment: ShownAssessment | None = None
    options: tuple[ShownOption, ...] = ()
    plan: ShownPlan | None = None
    progress: str = ""
    steps: tuple[ShownStep, ...] = ()
    report: ShownReport | None = None
    observed_spec: RecoverySpec = RecoverySpec()

    def replace(self, **changes: object) -> RecoveryAnswer:
        return self.model_copy(update=changes)

    def having_seen(self, **spec_fields: object) -> RecoveryAnswer:
        """Return a copy that records the given spec values as already processed."""
        return self.replace(observed_spec=self.observed_spec.model_copy(update=spec_fields))
