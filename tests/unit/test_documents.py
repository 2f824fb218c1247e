"""Checks that each `DocumentOf[Source]` fits its source type.

pydantic copies the attributes at run time, so mypy does not notice if one is renamed or changes its type.
"""

import importlib
import pkgutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from pathlib import Path
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

import pytest
from pydantic import AwareDatetime, Field, create_model

from etcd_dr import documents
from etcd_dr.documents.base import DocumentOf, JsonDocument, Timestamp
from etcd_dr.documents.health import HealthDocument
from etcd_dr.documents.monthly_report import ReportFileSignerDocument
from etcd_dr.documents.records import ManifestDocument
from etcd_dr.documents.talos import LegacyFindingDocument

FIELDS_WITHOUT_SOURCE = {
    HealthDocument: ["version"],
    ReportFileSignerDocument: ["namespace"],
    LegacyFindingDocument: ["same_as"],
}
"""Fields that are constant or set by the caller. The source must not have them, or `of` would copy its values."""


def find_copied_documents() -> list[type[DocumentOf]]:
    modules = [
        importlib.import_module(module.name)
        for module in pkgutil.walk_packages(documents.__path__, f"{documents.__name__}.")
    ]
    return [
        value
        for module in modules
        for value in vars(module).values()
        if is_copied_document(value) and value.__module__ == module.__name__ and value.model_fields
    ]


def is_copied_document(value: Any) -> bool:
    return isinstance(value, type) and issubclass(value, DocumentOf)


def source_type(document: type[DocumentOf]) -> type:
    [source] = next(arguments for base in document.__mro__ if (arguments := base.__pydantic_generic_metadata__["args"]))
    return source


def attribute_type(source: type, name: str) -> Any:
    """Return the declared type of a field or property, or None if the class has neither."""
    attribute = getattr(source, name, None)
    if isinstance(attribute, property):
        return get_type_hints(attribute.fget)["return"]
    if isinstance(attribute, cached_property):
        return get_type_hints(attribute.func)["return"]
    return get_type_hints(source).get(name)


def find_mismatches(document: type[DocumentOf]) -> dict[str, str]:
    """Return "missing" or "wrong type" for each field that cannot be copied from the source type."""
    mismatches = {}
    field_types = get_type_hints(document)
    for name, field in document.model_fields.items():
        value_type = attribute_type(source_type(document), field.validation_alias or name)
        if value_type is None:
            mismatches[name] = "missing"
        elif not fits(value_type, field_types[name]):
            mismatches[name] = "wrong type"
    return mismatches


def fits(value_type: Any, field_type: Any) -> bool:
    """Return whether a field accepts every value of a type, without relying on conversions such as str to int."""
    if value_type == field_type or (value_type, field_type) in ((int, float), (AwareDatetime, datetime)):
        return True
    if get_origin(value_type) is Literal:
        return all(fits(type(value), field_type) for value in get_args(value_type))
    if get_origin(value_type) in (Union, UnionType):
        return all(fits(option, field_type) for option in get_args(value_type))
    if get_origin(field_type) in (Union, UnionType):
        return any(fits(value_type, option) for option in get_args(field_type))
    if is_copied_document(field_type):
        return fits(value_type, source_type(field_type))
    if get_origin(value_type) or get_origin(field_type):
        return items_fit(value_type, field_type)
    return issubclass(value_type, field_type)


def items_fit(value_type: Any, field_type: Any) -> bool:
    containers = {get_origin(value_type), get_origin(field_type)}
    if not (containers <= {tuple, list, Sequence} or containers <= {dict, Mapping}):
        return False
    value_items = [item for item in get_args(value_type) if item is not ...]
    field_items = [item for item in get_args(field_type) if item is not ...]
    return len(value_items) == len(field_items) and all(map(fits, value_items, field_items))


@pytest.mark.parametrize("document", find_copied_documents(), ids=lambda document: document.__name__)
def test_every_field_matches_an_attribute_of_the_source(document):
    expected = dict.fromkeys(FIELDS_WITHOUT_SOURCE.get(document, ()), "missing")

    assert find_mismatches(document) == expected


def test_the_search_finds_direct_and_indirect_subclasses():
    assert {ManifestDocument, ReportFileSignerDocument} <= set(find_copied_documents())


def test_no_copied_document_overrides_of():
    # pydantic does not call `of` for a nested document, so it would skip the override.
    assert [document for document in find_copied_documents() if "of" in vars(document)] == []


@dataclass(frozen=True)
class Disk:
    path: Path


@dataclass(frozen=True)
class Machine:
    name: str
    seen_at: datetime | None
    disks: tuple[Disk, ...]

    @property
    def disk_count(self) -> int:
        return len(self.disks)


class DiskDocument(DocumentOf[Disk]):
    path: Path


class HandWrittenDiskDocument(JsonDocument):
    path: Path


class MachineDocument(DocumentOf[Machine]):
    hostname: str = Field(validation_alias="name")
    seen_at: Timestamp | None
    disks: list[DiskDocument]
    disk_count: int


def test_of_copies_fields_properties_and_nested_objects_in_the_order_of_the_document():
    machine = Machine(name="cp1", seen_at=None, disks=(Disk(Path("/dev/sda")),))

    values = MachineDocument.of(machine).to_dict()

    assert list(values.items()) == [
        ("hostname", "cp1"),
        ("seen_at", None),
        ("disks", [{"path": "/dev/sda"}]),
        ("disk_count", 1),
    ]


@pytest.mark.parametrize(
    ("name", "definition", "mismatch"),
    [
        pytest.param("address", str, "missing", id="required field"),
        pytest.param("address", (str, ""), "missing", id="field with a default"),
        pytest.param("name", (str, Field(validation_alias="label")), "missing", id="alias"),
        pytest.param("seen_at", Timestamp, "wrong type", id="source can be None"),
        pytest.param("name", int, "wrong type", id="pydantic would parse the string"),
        pytest.param("disk_count", str, "wrong type", id="property"),
        pytest.param("disks", DiskDocument, "wrong type", id="one document for a tuple"),
        pytest.param("disks", list[MachineDocument], "wrong type", id="nested document of another source"),
        pytest.param("disks", list[HandWrittenDiskDocument], "wrong type", id="nested document that is not copied"),
    ],
)
def test_a_field_that_cannot_be_copied_is_reported(name, definition, mismatch):
    document = create_model("FaultyDocument", __base__=DocumentOf[Machine], **{name: definition})

    assert find_mismatches(document) == {name: mismatch}
