"""Decides which file the user is advised to move back if a static pod manifest is missing.

An old copy can specify another data directory or version, so only the user chooses among files that differ.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath


@dataclass(frozen=True, slots=True)
class ManifestChoice:
    """The file to move or a placeholder for it, and the check that the user must make first, if any."""

    path: str
    caution: str = ""


def choose_manifest(file: str, candidates: Sequence[str]) -> ManifestChoice:
    if len(candidates) > 1:
        placeholder = f"{PurePosixPath(file).stem.upper()}-MANIFEST"
        return ManifestChoice(
            placeholder,
            f"Several different files could be {file}: {', '.join(candidates)}. Compare their images and paths, and "
            f"replace {placeholder} with the file that was last in use.",
        )
    [path] = candidates
    if PurePosixPath(path).name == file:
        return ManifestChoice(path)
    return ManifestChoice(path, f"{path} may be an old copy. Use it only if its image and paths are current.")
