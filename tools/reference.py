"""Shared helpers for generating the pages in docs/reference."""

from __future__ import annotations

import ast
import inspect
import itertools
import re
import types
import typing
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, Union

from pydantic import BaseModel

from etcd_dr.domain.usage import StoredUsage

MANUAL = Path(__file__).resolve().parents[1] / "docs"
REFERENCE = MANUAL / "reference"
_LINK = re.compile(r"\]\((?=[\w/-]+\.md)(?P<page>[\w/-]+)\.md")


Model = BaseModel | StoredUsage
"""A configuration section or a stored record."""


def rebase_links(text: str) -> str:
    """Convert Markdown links that are relative to docs/ into links that are relative to docs/reference."""
    return _LINK.sub(
        lambda link: f"]({'' if (REFERENCE / link['page']).with_suffix('.md').is_file() else '../'}{link['page']}.md",
        text,
    )


@cache
def field_docstrings(model: type[Model]) -> Mapping[str, str]:
    """Parse the field docstrings from the source code, because Python discards them."""
    [definition] = ast.parse(inspect.getsource(model)).body
    docstrings = {}
    for statements in itertools.pairwise(getattr(definition, "body", [])):
        match statements:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(docstring))):
                docstrings[name] = inspect.cleandoc(docstring)
    return docstrings


def unwrap_type(annotation: Any) -> Any:
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Annotated:
        return unwrap_type(arguments[0])
    if origin in (Union, types.UnionType):
        [annotation] = [argument for argument in arguments if argument is not type(None)]
        return unwrap_type(annotation)
    return annotation


def inner_model(annotation: Any) -> type[Any] | None:
    annotation = unwrap_type(annotation)
    if typing.get_origin(annotation) is tuple:
        annotation = unwrap_type(typing.get_args(annotation)[0])
    return annotation if isinstance(annotation, type) and issubclass(annotation, Model) else None


def one_line(text: str | None) -> str:
    return re.sub(r"\s+", " ", text or "").strip()
