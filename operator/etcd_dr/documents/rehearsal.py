"""The JSON output of `etcd-dr upgrade test`."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import DocumentOf, JsonDocument, Seconds
from etcd_dr.domain.upgrades.rehearsal import RehearsalStep, UpgradeRehearsal


class RehearsalStepDocument(DocumentOf[RehearsalStep]):
    name: str
    passed: bool | None
    detail: str
    seconds: Seconds


class UpgradeRehearsalDocument(JsonDocument):
    version: int = 1
    cluster: str
    passed: bool | None
    summary: str
    source: str
    release: str
    steps: list[RehearsalStepDocument]
    replaced_settings: tuple[str, ...]
    warnings: tuple[str, ...]
    does_not_prove: str | None

    @classmethod
    def of(cls, rehearsal: UpgradeRehearsal) -> Self:
        return cls(
            cluster=rehearsal.cluster,
            passed=rehearsal.passed,
            summary=rehearsal.summary,
            source=rehearsal.source,
            release=rehearsal.release,
            steps=[RehearsalStepDocument.of(step) for step in rehearsal.steps],
            replaced_settings=rehearsal.replaced_settings,
            warnings=rehearsal.warnings,
            does_not_prove=rehearsal.limitations or None,
        )
