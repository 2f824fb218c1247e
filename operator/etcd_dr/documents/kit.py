"""The JSON output of the `etcd-dr recover kit` commands."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Self

from etcd_dr.documents.base import JsonDocument, only_with_copies
from etcd_dr.documents.kit_metadata import KitStoreDocument
from etcd_dr.documents.snapshots import NeededKeyDocument
from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.readiness.kit import KitFacts, KitFile
from etcd_dr.domain.setting_names import former_path


class RequiredFileDocument(JsonDocument):
    """A file that the kit's configuration refers to, with the setting that specifies it."""

    setting: str
    path: str

    @classmethod
    def of(cls, file: KitFile) -> Self:
        setting = former_path(file.setting.split("."), section=("clusters",))
        return cls(setting=".".join(setting), path=file.path)


class CreatedKitDocument(JsonDocument):
    cluster: str
    directory: str
    files: list[str]
    needed: list[RequiredFileDocument]
    recipients: tuple[str, ...]
    snapshot_id: str | None
    needed_keys: list[NeededKeyDocument]
    signers: list[str]
    stores: tuple[KitStoreDocument, ...] = only_with_copies()
    """All stores, if the cluster has copies."""

    @classmethod
    def of(cls, kit: KitFacts, directory: Path, files: Sequence[Path]) -> Self:
        return cls(
            cluster=kit.cluster,
            directory=str(directory),
            files=[str(file) for file in files],
            needed=[RequiredFileDocument.of(file) for file in kit.files],
            recipients=kit.recipients,
            snapshot_id=kit.snapshot_id,
            needed_keys=[NeededKeyDocument.of(key) for key in kit.other_keys],
            signers=[signer.line for signer in kit.signers],
            stores=tuple(map(KitStoreDocument.of, kit.redundant_stores)),
        )


class CheckResult(StrEnum):
    """The words that `recover kit check` and `restore --dry-run` use for severities."""

    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "left-out"

    @classmethod
    def of(cls, severity: Severity) -> CheckResult:
        results = {Severity.OK: cls.PASSED, Severity.INFO: cls.SKIPPED, Severity.CRITICAL: cls.FAILED}
        return results.get(severity, cls.WARNING)

    @classmethod
    def worst_of(cls, checks: Iterable[Finding]) -> CheckResult:
        """Return the overall result, which skipped checks do not affect."""
        result = cls.of(worst_severity(checks))
        return cls.PASSED if result is cls.SKIPPED else result


class CheckDocument(JsonDocument):
    name: str
    result: CheckResult
    detail: str
    next_step: str

    @classmethod
    def of(cls, check: Finding) -> Self:
        result = CheckResult.of(check.severity)
        return cls(name=check.code, result=result, detail=check.summary, next_step=check.next_step)


class KitCheckReportDocument(JsonDocument):
    directory: str
    result: CheckResult
    checks: list[CheckDocument]
