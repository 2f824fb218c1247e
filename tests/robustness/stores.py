"""Reads and damages a directory store, using only the layout in docs/stored-format.md."""

from __future__ import annotations

import io
import json
import shutil
from pathlib import Path
from random import Random

import zstandard

CLUSTER_NAME = "prod"


def _decompress(content: bytes) -> bytes:
    return zstandard.ZstdDecompressor().stream_reader(io.BytesIO(content), read_across_frames=True).read()


class Store:
    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        self._root = directory / "v1" / CLUSTER_NAME
        self._originals: dict[Path, bytes] = {}
        self._foreign_files: dict[Path, bytes] | None = None
        directory.mkdir(parents=True)

    def mark_foreign(self) -> None:
        """Record that the store belongs to another cluster from now on."""
        self._foreign_files = self._read_files()

    @property
    def is_foreign(self) -> bool:
        return self._foreign_files is not None

    def find_foreign_changes(self) -> list[str]:
        """Return the files that have changed since the store has belonged to another cluster."""
        if self._foreign_files is None:
            return []
        changed = dict(self._read_files().items() ^ self._foreign_files.items())
        return sorted(str(path.relative_to(self.directory)) for path in changed)

    def _read_files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.directory.rglob("*") if path.is_file()}

    def snapshots(self) -> list[Path]:
        """Return the data files of the committed snapshots, oldest first. A file may have been deleted."""
        manifests = self._root.glob("snapshots/*/manifest.json")
        ordered = sorted(manifests, key=lambda path: json.loads(path.read_text())["finished_at"])
        return [path.with_name("data") for path in ordered]

    def segments(self) -> list[Path]:
        return sorted(self._root.glob("changes/*/[0-9]*Z"))

    def is_damaged(self, path: Path) -> bool:
        """Return whether the test damaged the object, and etcd-dr has not repaired it."""
        return path in self._originals and not (path.exists() and path.read_bytes() == self._originals[path])

    def read_original(self, path: Path) -> bytes:
        """Return the database in a snapshot or the events in a segment, as they were before any damage."""
        content = self._originals.get(path) or path.read_bytes()
        return _decompress(content if path.name == "data" else content.partition(b"\n")[2])

    def inject(self, fault: str, random: Random) -> str | None:
        """Damage a snapshot or a segment, and return its path. Return None if the store has no such object."""
        objects = self.segments() if fault == "damage-segment" else self.snapshots()
        objects = [path for path in objects if not self.is_damaged(path)]
        position = random.random()
        prefers_newest = random.random() < 0.8 and fault != "damage-segment"
        if not objects:
            return None
        path = objects[-1 if prefers_newest else int(position * len(objects))]
        self._originals[path] = path.read_bytes()
        content = bytearray(self._originals[path])
        path.unlink()
        if fault == "delete-snapshot":
            shutil.rmtree(path.parent)
        elif fault == "truncate-snapshot":
            path.write_bytes(content[: int(position * len(content))])
        elif fault == "flip-snapshot":
            content[int(position * len(content))] ^= 8
            path.write_bytes(content)
        elif fault == "damage-segment":
            content[-5] ^= 8
            path.write_bytes(content)
        if self.is_foreign:
            self.mark_foreign()
        return str(path.relative_to(self._root))

    def lose(self, *, keep_directory: bool) -> None:
        self._foreign_files = None
        shutil.rmtree(self.directory, ignore_errors=not self.directory.exists())
        if keep_directory:
            self.directory.mkdir()
