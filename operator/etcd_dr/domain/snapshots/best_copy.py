"""The result of copying the database files from the nodes of a cluster that cannot serve a snapshot."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.snapshots.manifest import SourceFacts


@dataclass(frozen=True, slots=True)
class BestCopy:
    """`path` and `source` describe `chosen`, which is the most up-to-date intact copy among `copies`.

    `origin` is a phrase that names the source of the data. `is_rebuilt` is false if `path` is an exact copy of the
    node's database. `warnings` report damage, and the writes that the copy lacks.
    """

    path: Path
    chosen: DatabaseCopy
    copies: tuple[DatabaseCopy, ...]
    source: SourceFacts
    origin: str
    is_rebuilt: bool
    warnings: tuple[str, ...]
