"""Lists the objects of the undo records in one store. Objects with unknown names are ignored."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_dr.domain.layout import DATA_NAME, UNDO_OUTCOME_NAME, UNDO_RECORD_NAME, SnapshotId
from etcd_dr.workflows.archive import Archive

MAX_OUTCOME_BYTES = 64 << 20


@dataclass(frozen=True, slots=True)
class UndoFolder:
    """The objects of one run. `sizes` maps the name of each object to its size in bytes."""

    archive: Archive
    id: str
    sizes: dict[str, int] = field(default_factory=dict)

    @property
    def is_committed(self) -> bool:
        return UNDO_RECORD_NAME in self.sizes

    @property
    def size_bytes(self) -> int:
        return sum(self.sizes.values())

    @property
    def keys(self) -> list[str]:
        return [self.key(name) for name in self.sizes]

    def key(self, name: str) -> str:
        return f"{self.archive.layout.undo}{self.id}/{name}"


def list_undo_folders(archive: Archive) -> dict[str, UndoFolder]:
    """Return the folders by run ID."""
    folders: dict[str, UndoFolder] = {}
    for entry in archive.store.list(archive.layout.undo):
        undo_id, _, name = entry.key.removeprefix(archive.layout.undo).partition("/")
        try:
            SnapshotId.parse(undo_id)
        except ValueError:
            continue
        if name in (DATA_NAME, UNDO_RECORD_NAME, UNDO_OUTCOME_NAME):
            folders.setdefault(undo_id, UndoFolder(archive, undo_id)).sizes[name] = entry.size_bytes
    return folders
