"""The JSON form of the answer to whether a backup survives the loss of all machines."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer, ReprovisionStatus


class ReprovisionReasonDocument(JsonDocument):
    code: str
    answer: ReprovisionAnswer
    summary: str
    next_step: str


class ReprovisionStatusDocument(JsonDocument):
    answer: ReprovisionAnswer
    reasons: list[ReprovisionReasonDocument]

    @classmethod
    def of(cls, status: ReprovisionStatus) -> Self:
        reasons = [
            ReprovisionReasonDocument(
                code=reason.code,
                answer=ReprovisionAnswer.of(reason.severity),
                summary=reason.summary,
                next_step=reason.next_step,
            )
            for reason in status.reasons
        ]
        return cls(answer=status.answer, reasons=reasons)
