"""Reports the unencrypted copies of etcd's data that remain on this machine at the end of a recovery."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from etcd_dr.adapters.local_copies import LocalCopy
from etcd_dr.cli.output import Page
from etcd_dr.documents.recovery import UnencryptedCopyDocument
from etcd_dr.domain.text import format_size


def copy_document(copy: LocalCopy) -> UnencryptedCopyDocument:
    return UnencryptedCopyDocument(path=str(copy.path), size_bytes=copy.size_bytes, recovery_id=copy.recovery_id)


def copies_page(copies: Sequence[LocalCopy]) -> Page:
    if not copies:
        return
    total = format_size(sum(copy.size_bytes for copy in copies))
    yield ["", (f"Unencrypted copies of etcd's data remain on this machine ({total}):", "doubtful")]
    for copy in copies:
        yield f"  {format_size(copy.size_bytes):>8}  {copy.path}", "whole"
    yield (
        "These copies contain every key and value, including any Secrets. They may be the only copies of the old data."
    )
    yield "When you no longer need that data, delete them:"
    for directory in dict.fromkeys(copy.directory for copy in copies):
        yield f"  rm -r -- {shlex.quote(str(directory))}", "whole"
