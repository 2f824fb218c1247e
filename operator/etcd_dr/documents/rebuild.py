"""The JSON form of the answer to whether a backup survives the loss of all machines."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument
from etcd_dr.domain.readiness.rebuild import RebuildAnswer, RebuildStatus


class RebuildReasonDocument(JsonDocument):
    code: str
    answer: RebuildAnswer
    summary: str
    next_step: str


class RebuildStatusDocument(JsonDocument):
    answer: RebuildAnswer
    reasons: list[RebuildReasonDocument]

    @classmethod
    def of(cls, status: RebuildStatus) -> Self:
        reasons = [
            RebuildReasonDocument(
                code=reason.code,
                answer=RebuildAnswer.of(reason.severity),
                summary=reason.summary,
                next_step=reason.next_step,
            )
            for reason in status.reasons
        ]
        return cls(answer=status.answer, reasons=reasons)
