"""Builds the warning for an intact snapshot that has extra bytes before or after it.

etcd-dr ignores the extra bytes. However, `etcdutl snapshot restore` (3.4 to 3.7) rejects such a file, because it
expects the first page at offset 0 and the checksum in the last 32 bytes.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from shlex import quote

from etcd_dr.domain.snapshots.manifest import NO_TRAILER, StageFacts
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

_EXTRA_BYTES_STAGES = ("padded", "framed")
_SLICE_STAGES = (*_EXTRA_BYTES_STAGES, "tar")
_DECOMPRESSORS = ("gzip", "zstd", "xz", "bzip2")
_KNOWN_EXTENSIONS = re.compile(r"(?:\.(?:db|snap|t?gz|zst|xz|bz2|tar|zip|age))+$")


@dataclass(frozen=True, slots=True)
class PaddingWarning:
    """A warning that a file has extra bytes before or after the snapshot data.

    `command` is a shell command that writes a copy of the snapshot without these bytes. It is also included in
    `next_step`.
    """

    code: str
    summary: str
    next_step: str
    command: str


def check_padding(stages: Sequence[StageFacts], path: str) -> PaddingWarning | None:
    """Return a warning if the file has extra bytes before or after the snapshot data, otherwise None.

    `stages` lists the file's encoding layers, such as padding and compression, from innermost to outermost.
    """
    names = [stage.name for stage in stages]
    if not set(names) & set(_EXTRA_BYTES_STAGES):
        return None
    extra_bytes = "extra bytes around the snapshot" if "framed" in names else "trailing padding"
    layers = [stage for stage in reversed(stages) if stage.name != NO_TRAILER]
    output = _KNOWN_EXTENSIONS.sub("", PurePosixPath(path).name) + ".clean.db"

    instruction = "Write a clean copy"
    filters: list[str] = []
    for layer in layers:
        if layer_filters := _shell_filters(layer):
            filters += layer_filters
        else:
            instruction = f"Unpack the file ({layer.name}) to UNPACKED_FILE, then write a clean copy"
            path = "UNPACKED_FILE"
            filters = []
    if NO_TRAILER in names:
        instruction += " (it has no checksum, so restore it with --skip-hash-check)"
    first, *others = filters or ["cat"]
    pipeline = " | ".join([f"{first} < {quote(path)}", *others])
    command = f"(set -C; umask 077; {pipeline} > {quote(output)})"  # the copy contains the cluster's Secrets
    return PaddingWarning(
        code="file.padded",
        summary=f"`etcdutl snapshot restore` rejects this file because of {extra_bytes}",
        next_step=hint(f"{instruction}:", ShellCommand(escape_unprintable(command))),
        command=command,
    )


def _shell_filters(layer: StageFacts) -> list[str]:
    """Return the shell filters that decode one layer (such as gzip) of a backup file.

    Returns an empty list if the layer cannot be decoded with a simple command.
    """
    if layer.name in _DECOMPRESSORS:
        return [f"{layer.name} -dc"]
    start = layer.parameters.get("start")
    size_bytes = layer.parameters.get("bytes")
    if layer.name not in _SLICE_STAGES or not isinstance(start, int) or not isinstance(size_bytes, int):
        return []
    head = f"head -c {size_bytes}"
    return [head] if start == 0 else [f"tail -c +{start + 1}", head]
