"""Opens the file or directory that a `--from` option specifies."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

from etcd_dr.cli.backup_argument import find_wal_directory, is_backup_path, report_choice
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.external_backups.data_directory import open_backup
from etcd_dr.workflows.external_backups.resolve import resolve_backup
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.keys.data_directory import is_data_directory

_Opened = TypeVar("_Opened")


def is_local_source(invocation: Invocation, argument: str) -> bool:
    """Return whether `--from` specifies a path. Here, a file or a data directory takes precedence over an ID."""
    if is_data_directory(argument) or Path(argument).is_file():
        return True
    return argument != "now" and is_backup_path(invocation, argument)


@contextmanager
def open_local_source(
    invocation: Invocation,
    path: Path,
    open_source: Callable[[BackupSource], AbstractContextManager[_Opened]],
    context: Context,
) -> Iterator[_Opened]:
    tools = ConfiguredToolset(Target(encryption=invocation.encryption()), context, environ=invocation.environment)
    open_data = partial(open_backup, dependencies=tools)
    options = SearchOptions(tools, open_data, find_wal_directory(invocation, path), prefers_member=True)
    with resolve_backup(path, options) as resolved:
        report_choice(invocation, resolved.accept(skip_damaged=True))
        with open_source(resolved.source) as opened:
            yield opened
