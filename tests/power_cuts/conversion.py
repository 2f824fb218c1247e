"""Converts the data directory of the only member with `etcd-dr snapshot download`, as the manual describes."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from power_cuts.disks import wal_directory
from power_cuts.histories import History
from power_cuts.states import State, read_stored_state

_REFUSALS = (65, 66)
"""The exit statuses for damaged data and for missing data."""


@dataclass(frozen=True)
class Conversion:
    state: State
    warnings: Sequence[str]


def convert_data_directory(history: History, *, as_archive: bool) -> Conversion | None:
    """Return None if etcd-dr refuses the files."""
    [member] = history.cluster.members
    source = member.data_dir
    if as_archive:
        source = Path(shutil.make_archive(str(history.driver.directory / "copy"), "tar", source.parent, source.name))
    destination = history.driver.directory / "converted.db"
    destination.unlink(missing_ok=True)
    environment = {"ETCD_WAL_DIR": str(wal_directory(member))} if history.leftover_wal else {}

    result = history.driver.cli(
        "snapshot", "download", source, "--to", destination, "-o", "json", environment=environment
    )

    if result.status:
        assert result.status in _REFUSALS, result.err
        print(result.error)
        return None
    print(result.document["member_data"], result.document["warnings"])
    return Conversion(read_stored_state(destination.read_bytes()), result.document["warnings"])
