"""`python -m tools.records_page`: write docs/reference/stored-records.md from the models of what lies in a store.

What a field means stands beside it in the code. The rules that hold for all records are in docs/stored-format.md.
"""

from __future__ import annotations

import collections.abc
import typing
from collections.abc import Iterator, Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal

from pydantic import AwareDatetime, BaseModel

from etcd_dr.adapters.manual import anchor
from etcd_dr.domain.changes.change_log import SegmentRecord
from etcd_dr.domain.defragmentation import UpkeepRecord
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.recovery.journal import JournalEntry, RecoveryLock
from etcd_dr.domain.snapshots.catalogue import Attestation, ClusterMarker, NewestSnapshots, RemovedSnapshot
from etcd_dr.domain.snapshots.index import IndexHead
from etcd_dr.domain.snapshots.manifest import Manifest, StageFacts
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.snapshots.schedule import SlotClaim, SlotDecision
from etcd_dr.domain.watched.files import WatchLedger

from .reference import REFERENCE, Model, descriptions, inner_model, one_line, without_none

PAGE = REFERENCE / "stored-records.md"

RECORDS: Mapping[str, type[Model]] = {
    "manifest.json": Manifest,
    "stages": StageFacts,
    "expects": Expectations,
    "proofs": Proof,
    "pin.json": Pin,
    "vouched.json": Attestation,
    "cluster.json": ClusterMarker,
    "newest.json": NewestSnapshots,
    "index": IndexHead,
    "removed": RemovedSnapshot,
    "changes": SegmentRecord,
    "upkeep.json": UpkeepRecord,
    "watched.json": WatchLedger,
    "recoveries: journal": JournalEntry,
    "recoveries: lock.json": RecoveryLock,
    "claims: a claim": SlotClaim,
    "claims: decision.json": SlotDecision,
}
"""By what they are called in a store. The plan of a recovery has no fields that others may rely on."""

_INTRODUCTION = """\
# Stored records

<!-- Generated from the models by `python -m tools.records_page`. Edit the descriptions in the models. -->

This page lists every field of the JSON records in a store. For the rules that apply to all records, see the
[stored format](../stored-format.md). `[]` marks the entries of a list. An optional field is absent if its value was not
collected, or if an earlier release wrote the record.
"""
_WORDS: Mapping[Any, str] = {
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


def page() -> str:
    """Return the whole page."""
    return "\n".join([_INTRODUCTION, *(line for name, model in RECORDS.items() for line in _section(name, model))])


def _section(name: str, model: type[Model]) -> Iterator[str]:
    yield f"## {name}\n\n{_sentence(model.__doc__)}\n\n| field | value | meaning |\n| --- | --- | --- |"
    yield from _rows("", model)
    yield ""


def _rows(path: str, model: type[Model]) -> Iterator[str]:
    """Yield a row for each field, and below it those of the record in it. A record that has a section is not repeated."""
    below = descriptions(model)
    for name, annotation, description in _fields(model):
        inner = _record(annotation)
        is_list = typing.get_origin(without_none(annotation)) is tuple
        is_apart = inner in RECORDS.values()
        about = description or below.get(name) or ("" if inner is None or is_apart else inner.__doc__)
        yield f"| `{path}{name}` | {_value(annotation)} | {_sentence(about)} |"
        if inner is not None and not is_apart:
            yield from _rows(f"{path}{name}{'[]' if is_list else ''}.", inner)


def _fields(model: type[Model]) -> Iterator[tuple[str, Any, str | None]]:
    """Yield the fields that are stored, each with its type, and what it says of itself."""
    if issubclass(model, BaseModel):
        yield from (
            (name, each.annotation, each.description)
            for name, each in model.model_fields.items()
            if name != "version" and not each.exclude
        )
        return
    for name, annotation in typing.get_type_hints(model, include_extras=True).items():
        yield name, annotation, None


def _sentence(text: str | None) -> str:
    said = one_line(text).replace("None", "null").replace("|", "&#124;")
    return f"{said[:1].upper()}{said[1:]}{'' if said.endswith(('.', '…')) or not said else '.'}"


def _record(annotation: Any) -> type[Model] | None:
    """Return the model of what is a record in JSON, too: a digest is one text."""
    found = inner_model(annotation)
    return None if found is Digest else found


def _value(annotation: Any) -> str:
    """Return what a field may hold, as a reader of JSON would say it."""
    annotation = without_none(annotation)
    origin = typing.get_origin(annotation)
    if origin is Literal:
        return ", ".join(f"`{value}`" for value in typing.get_args(annotation))
    if origin is tuple:
        return f"list of {_value(typing.get_args(annotation)[0])}"
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        return ", ".join(f"`{value}`" for value in annotation)
    if (record := _record(annotation)) is not None:
        apart = next((name for name, model in RECORDS.items() if model is record), None)
        return "record" if apart is None else f"[record](#{anchor(apart)})"
    return _WORDS.get(origin or annotation, "text")


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
