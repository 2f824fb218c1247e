"""The JSON output of a command that fails.

The document is a TypedDict, so that commands can report errors without importing pydantic.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict

from etcd_dr.errors import EtcdDrError, NothingPossible


class CommandErrorDocument(TypedDict):
    code: str
    message: str
    subject: str
    next_step: str
    retryable: bool
    context: dict[str, str | int | float | bool | None]
    ways: NotRequired[list[dict[str, str]]]


def command_error_document(error: EtcdDrError) -> CommandErrorDocument:
    document = CommandErrorDocument(
        code=error.code,
        message=error.message,
        subject=error.subject,
        next_step=error.next_step,
        retryable=error.retryable,
        context=dict(error.context),
    )
    if isinstance(error, NothingPossible):
        document["ways"] = [dict(method) for method in error.methods]
    return document
