"""Translation of pydantic validation errors into messages for users."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

import pytest
from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, ValidationError

from etcd_dr.domain.validation_messages import describe_validation_errors


class Inner(BaseModel):
    size: int = 1


class Record(BaseModel):
    model_config = ConfigDict(extra="forbid")

    name: str = "x"
    number: Annotated[int, Field(ge=1, le=9)] = 1
    share: Annotated[float, Field(gt=0, lt=1)] = 0.5
    is_on: bool = True
    entries: Annotated[tuple[str, ...], Field(min_length=1, max_length=2)] = ("a",)
    by_name: dict[str, str] = {}
    form: Literal["table", "json"] = "table"
    slug: Annotated[str, Field(pattern="^[a-z]+$", min_length=1)] = "a"
    at: AwareDatetime | None = None
    restore_point: datetime | None = None
    inner: Inner = Inner()


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("name", 1, "must be text"),
        ("number", "many", "must be an integer"),
        ("number", 1.5, "must be an integer"),
        ("number", 0, "must be at least 1"),
        ("number", 10, "must be at most 9"),
        ("share", "half", "must be a number"),
        ("share", 0, "must be greater than 0.0"),
        ("share", 1, "must be less than 1.0"),
        ("is_on", "perhaps", "must be true or false"),
        ("entries", (), "must have at least 1 entry"),
        ("entries", ("a", "b", "c"), "must have at most 2 entries"),
        ("entries", "a", "must be a list"),
        ("by_name", [], "must be a mapping"),
        ("form", "xml", "must be 'table' or 'json'"),
        ("slug", "A", "must match the pattern ^[a-z]+$"),
        ("slug", "", "must have at least 1 character"),
        ("at", "2026-08-20T03:00:00", "must include a time zone, such as Z"),
        ("restore_point", "soon", "must be a timestamp such as 2026-08-20T03:00:00Z"),
        ("inner", 7, "must be a mapping"),
        ("unknown", 7, "is not a known key"),
    ],
)
def test_describes_an_error_without_pydantic_terminology(field: str, value: object, message: str) -> None:
    """The author of a configuration file should not need to know Python terms such as "tuple"."""
    with pytest.raises(ValidationError) as caught:
        Record.model_validate({field: value})

    assert list(describe_validation_errors(caught.value)) == [(field, message)]


def test_list_with_invalid_entries_is_not_also_reported_as_empty() -> None:
    """The second message would distract from the actual error."""
    with pytest.raises(ValidationError) as caught:
        Record.model_validate({"entries": (1,)})

    assert list(describe_validation_errors(caught.value)) == [("entries.0", "must be text")]
