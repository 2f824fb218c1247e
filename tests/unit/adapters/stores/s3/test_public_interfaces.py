"""Checks that the S3 store uses no private names of boto3, botocore or urllib3, because boto3 has no upper bound.

Ruff's rule SLF001 is not sufficient: a comment can disable it, and it ignores imports, `getattr` and subclasses.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.awsrequest import AWSHTTPSConnection, AWSHTTPSConnectionPool
from botocore.credentials import Credentials
from botocore.loaders import Loader

from etcd_dr.adapters.stores import s3

PRIVATE_NAME = re.compile(r"_(?!_)\w+")
NAMED_TUPLE_METHODS = {"_asdict", "_replace"}
INHERITED_NAMES = {
    name
    for instance in (AWSHTTPSConnection("host"), AWSHTTPSConnectionPool("host"), Credentials("a", "s"), Loader())
    for name in dir(instance)
}
"""The attributes of the library classes that the store extends."""


def foreign_names(node: ast.AST, inherited_names: set[str]) -> Iterator[str]:
    """Yield the names in a syntax node that may belong to a library."""
    match node:
        case ast.Attribute(value=ast.Name("self"), attr=name) | ast.FunctionDef(name=name):
            if name in inherited_names:
                yield name
        case ast.Attribute(attr=name) | ast.Constant(str(name)):
            yield name
        case ast.ImportFrom(module=str(name)) | ast.alias(name=name):
            yield from name.split(".")


def find_private_names(source: str) -> list[str]:
    inherited_names = INHERITED_NAMES if re.search(r"botocore|urllib3", source) else set()
    names = (name for node in ast.walk(ast.parse(source)) for name in foreign_names(node, inherited_names))
    return [name for name in names if PRIVATE_NAME.fullmatch(name) and name not in NAMED_TUPLE_METHODS]


@pytest.mark.parametrize("path", sorted(Path(s3.__file__).parent.rglob("*.py")), ids=lambda path: path.name)
def test_module_uses_no_private_names_of_libraries(path: Path) -> None:
    assert find_private_names(path.read_text()) == []


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("self._client._endpoint", "_endpoint"),
        ("getattr(client, '_endpoint')", "_endpoint"),
        ("from botocore.httpsession import _is_ipaddress", "_is_ipaddress"),
        ("from urllib3._collections import HTTPHeaderDict", "_collections"),
        ("self._response_received = True", "_response_received"),
        ("def _new_conn(self): ...", "_new_conn"),
    ],
)
def test_finds_each_kind_of_private_use(source: str, name: str) -> None:
    assert find_private_names(f"import botocore\n{source}") == [name]
