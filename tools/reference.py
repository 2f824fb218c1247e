"""docs/reference, whose pages are made from the code: where it lies, how its pages link to the rest of the manual, and what models say of themselves."""

from __future__ import annotations

import ast
import inspect
import itertools
import re
import types
import typing
from pathlib import Path
from typing import Any, Union

from pydantic import BaseModel

from etcd_dr.domain.usage import StoredUsage

MANUAL = Path(__file__).resolve().parents[1] / "docs"
REFERENCE = MANUAL / "reference"
_LINK = re.compile(r"\]\((?=[\w/-]+\.md)(?P<page>[\w/-]+)\.md")


Model = BaseModel | StoredUsage
"""What pages are made from: settings, and the records in a store."""


def linked(text: str) -> str:
    """Return a text whose links are written as from docs/, as a page of docs/reference has them."""
    return _LINK.sub(
        lambda link: f"]({'' if (REFERENCE / link['page']).with_suffix('.md').is_file() else '../'}{link['page']}.md",
        text,
    )


def descriptions(model: type[Model]) -> dict[str, str]:
    """Return the text below each field, which is nobody's docstring to Python itself."""
    [definition] = ast.parse(inspect.getsource(model)).body
    body = getattr(definition, "body", [])
    return {
        field.target.id: inspect.cleandoc(text.value.value)
        for field, text in itertools.pairwise(body)
        if isinstance(field, ast.AnnAssign)
        and isinstance(field.target, ast.Name)
        and isinstance(text, ast.Expr)
        and isinstance(text.value, ast.Constant)
        and isinstance(text.value.value, str)
    }


def without_none(annotation: Any) -> Any:
    """Return the type itself: not that it may be absent, nor what else is said of it."""
    kind = typing.get_origin(annotation)
    inner = typing.get_args(annotation)
    if kind is typing.Annotated:
        return without_none(inner[0])
    if kind in (Union, types.UnionType):
        [annotation] = [each for each in inner if each is not type(None)]
        return without_none(annotation)
    return annotation


def inner_model(annotation: Any) -> type[Any] | None:
    annotation = without_none(annotation)
    if typing.get_origin(annotation) is tuple:
        annotation = without_none(typing.get_args(annotation)[0])
    return annotation if isinstance(annotation, type) and issubclass(annotation, Model) else None


def one_line(text: str | None) -> str:
    return re.sub(r"\s+", " ", text or "").strip()
