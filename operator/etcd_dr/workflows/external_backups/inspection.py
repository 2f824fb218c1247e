"""Examines the database in a backup file, and reports any damage instead of rejecting the file."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import Damage
from etcd_dr.domain.external_backups.file_kind import FileFormat, InspectedFile
from etcd_dr.domain.external_backups.padding import check_padding
from etcd_dr.workflows.external_backups.data_directory import open_without_wal
from etcd_dr.workflows.external_backups.locations import locate_file
from etcd_dr.workflows.external_backups.resolve import ResolvedBackup, resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.external_backups.unwrap import MAX_PLAIN_BYTES, UnwrapDependencies, describe_database


def inspect_file(
    path: Path,
    *,
    dependencies: UnwrapDependencies,
    limit_bytes: int = MAX_PLAIN_BYTES,
    with_hash_kv: bool = True,
    with_usage: bool | None = False,
    check_trailer: bool | None = True,
    on_resolved: Callable[[ResolvedBackup], object] = lambda _: None,
) -> InspectedFile:
    """Extract the etcd database from a file or a directory, and examine it. `on_resolved` receives the choice.

    Database corruption is reported in the result, but extraction errors propagate. `check_trailer` controls whether the
    trailing SHA-256 checksum is verified, a check that `etcdutl snapshot status` skips. If it is None, only small files
    are checked. `with_usage` is passed to `boltdb.examine`.
    """
    options = SearchOptions(dependencies, open_without_wal, limit_bytes=limit_bytes)
    place = path if os.path.isdir(path) else locate_file(path)  # noqa: PTH112 - `snap/db` stands for that file alone.
    with resolve_backup(place, options) as resolved:
        on_resolved(resolved.accept(skip_damaged=True))
        plain = describe_database(replace(resolved.source, member=None))
        examination = boltdb.examine(
            plain.path,
            with_hash_kv=with_hash_kv,
            with_usage=with_usage,
            check_trailer=check_trailer,
            stop=dependencies.context.raise_if_cancelled,
        )
        if plain.kind.format is FileFormat.TRUNCATED_DATABASE:
            # A truncated file counts as damaged even if all pages are present and only the checksum is incomplete.
            truncation = Damage("file.cut", "end of file", f"the file is {plain.kind.description}")
            examination = replace(examination, findings=(*examination.findings, truncation))
        padding = check_padding(plain.stages, str(path)) if examination.is_intact else None
        return InspectedFile(
            path=path,
            kind=plain.kind,
            layers=plain.layers,
            plain_bytes=plain.size_bytes,
            examination=examination,
            warnings=() if padding is None else (padding,),
        )
