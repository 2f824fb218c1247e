"""Generate docs/reference/stored-records.md from the record models: `python -m tools.records_page`.

The text comes from the field descriptions. The rules that apply to all records are in docs/stored-format.md.
"""

from __future__ import annotations

import collections.abc
import typing
from collections.abc import Iterator, Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal

from pydantic import AwareDatetime, BaseModel

from etcd_dr.adapters.manual_search import anchor
from etcd_dr.domain.changes.change_log import SegmentRecord
from etcd_dr.domain.defragmentation import MaintenanceRecord
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.keys.undo import UndoOutcome, UndoRecord
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.recovery.execution.journal import JournalEntry, RecoveryLock
from etcd_dr.domain.sealed import SealedValues
from etcd_dr.domain.snapshots.catalog import (
    Attestation,
    AwaitedSnapshot,
    ClusterMarker,
    NewestSnapshots,
    RemovedSnapshot,
)
from etcd_dr.domain.snapshots.index import IndexHead
from etcd_dr.domain.snapshots.manifest import Manifest, StageFacts
from etcd_dr.domain.snapshots.pin import Pin, PinRelease
from etcd_dr.domain.snapshots.slot_claims import SlotClaim, SlotDecision
from etcd_dr.domain.snapshots.store_move import StoreMove
from etcd_dr.domain.snapshots.verification import Verification

from .reference import REFERENCE, Model, field_docstrings, inner_model, one_line, unwrap_type

PAGE = REFERENCE / "stored-records.md"

RECORDS: Mapping[str, type[Model]] = {
    "manifest.json": Manifest,
    "stages": StageFacts,
    "sealed": SealedValues,
    "expects": Expectations,
    "proofs": Verification,
    "pin.json": Pin,
    "pin: a release": PinRelease,
    "awaited and settled": AwaitedSnapshot,
    "vouched.json": Attestation,
    "cluster.json": ClusterMarker,
    "newest.json": NewestSnapshots,
    "moved.json": StoreMove,
    "index": IndexHead,
    "removed": RemovedSnapshot,
    "changes": SegmentRecord,
    "upkeep.json": MaintenanceRecord,
    "watched.json": ExternalBackupLedger,
    "recoveries: journal": JournalEntry,
    "recoveries: lock.json": RecoveryLock,
    "undo: record.json": UndoRecord,
    "undo: finished.json": UndoOutcome,
    "claims: a claim": SlotClaim,
    "claims: decision.json": SlotDecision,
}
"""The record models, keyed by their name in a store. Recovery plans are omitted because their fields are internal."""

_INTRODUCTION = """\
# Stored records

<!-- Generated from the models by `python -m tools.records_page`. Edit the descriptions in the models. -->

This page lists every field of the JSON records in a store. For the rules that apply to all records, see the
[stored format](../stored-format.md). `[]` marks the entries of a list. An optional field is absent if its value was not
collected, or if an earlier release wrote the record.
"""
_TYPE_NAMES: Mapping[Any, str] = {
    str: "text",
    int: "number",
    float: "number",
    bool: "true, false",
    AwareDatetime: "time",
    datetime: "time",
    Digest: "digest",
    dict: "mapping",
    collections.abc.Mapping: "mapping",
}


def render_page() -> str:
    return "\n".join([_INTRODUCTION, *(line for name, model in RECORDS.items() for line in _section(name, model))])


def _section(name: str, model: type[Model]) -> Iterator[str]:
    yield f"## {name}\n\n{_format_sentence(model.__doc__)}\n\n| field | value | meaning |\n| --- | --- | --- |"
    yield from _rows("", model)
    yield ""


def _rows(path: str, model: type[Model]) -> Iterator[str]:
    for name, annotation, description in _fields(model):
        inner = _nested_record(annotation)
        is_list = typing.get_origin(unwrap_type(annotation)) is tuple
        has_own_section = inner in RECORDS.values()
        text = description or ("" if inner is None or has_own_section else inner.__doc__)
        yield f"| `{path}{name}` | {_format_type(annotation)} | {_format_sentence(text)} |"
        if inner is not None and not has_own_section:
            yield from _rows(f"{path}{name}{'[]' if is_list else ''}.", inner)


def _fields(model: type[Model]) -> Iterator[tuple[str, Any, str | None]]:
    docstrings = field_docstrings(model)
    if issubclass(model, BaseModel):
        yield from (
            (field.alias or name, field.annotation, field.description or docstrings.get(name))
            for name, field in model.model_fields.items()
            if name != "version" and not field.exclude
        )
        return
    for name, annotation in typing.get_type_hints(model, include_extras=True).items():
        yield name, annotation, docstrings.get(name)


def _format_sentence(text: str | None) -> str:
    line = one_line(text).replace("None", "null").replace("|", "&#124;")
    return f"{line[:1].upper()}{line[1:]}{'' if line.endswith(('.', '…')) or not line else '.'}"


def _nested_record(annotation: Any) -> type[Model] | None:
    """Return the record model that a type annotation refers to, or None if there is no such model.

    `Digest` is not treated as a nested record, because it is stored as a string.
    """
    model = inner_model(annotation)
    return None if model is Digest else model


def _format_type(annotation: Any) -> str:
    annotation = unwrap_type(annotation)
    origin = typing.get_origin(annotation)
    if origin is Literal:
        return ", ".join(f"`{value}`" for value in typing.get_args(annotation))
    if origin is tuple:
        return f"list of {_format_type(typing.get_args(annotation)[0])}"
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        return ", ".join(f"`{value}`" for value in annotation)
    if (record := _nested_record(annotation)) is not None:
        section = next((name for name, model in RECORDS.items() if model is record), None)
        return "record" if section is None else f"[record](#{anchor(section)})"
    return _TYPE_NAMES.get(origin or annotation, "text")


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
