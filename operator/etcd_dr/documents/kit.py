"""The JSON output of the `etcd-dr kit` commands."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Self

from etcd_dr.documents.base import JsonDocument, only_with_copies
from etcd_dr.documents.kit_metadata import KitStoreDocument
from etcd_dr.documents.snapshots import NeededKeyDocument
from etcd_dr.domain.readiness.kit import KitCheck, KitFacts, KitFile, KitResult


class RequiredFileDocument(JsonDocument):
    """A file that the kit's configuration refers to, with the setting that specifies it."""

    setting: str
    path: str

    @classmethod
    def of(cls, file: KitFile) -> Self:
        return cls(setting=file.setting, path=file.path)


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


class KitCheckDocument(JsonDocument):
    name: str
    result: KitResult
    detail: str
    next_step: str

    @classmethod
    def of(cls, check: KitCheck) -> Self:
        return cls(name=check.name, result=check.result, detail=check.detail, next_step=check.next_step)


class KitCheckReportDocument(JsonDocument):
    directory: str
    result: KitResult
    checks: list[KitCheckDocument]
