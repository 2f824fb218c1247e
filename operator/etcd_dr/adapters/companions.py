"""Collects companion files (control-plane files saved with a snapshot) from this machine and from nodes.

An unreadable file is reported as missing, along with the reason, and does not stop the collection.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from etcd_dr.domain.snapshots.companions import LOCAL, CompanionFile, CompanionLimits, companion_name, permission_bits
from etcd_dr.domain.snapshots.manifest import MissingCompanion
from etcd_dr.domain.text import format_count
from etcd_dr.errors import ConfigError, NodeError, NodeUnreachable
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.control_plane import ControlPlane, Node
from etcd_dr.ports.files import GatheredFiles

_GLOB_CHARACTERS = frozenset("*?[")
_FILE_TIMEOUT_SECONDS = 30.0
_PARALLEL_NODES = 8


class LocalCompanionSource:
    """A `CompanionSource` that reads local files.

    `patterns` are absolute paths that may contain glob wildcards. Symlinks to files, such as the kubelet's
    certificates, are always followed. To avoid cycles, a symlink to a directory is followed only if the symlink itself
    matches a pattern. Special files, such as FIFOs, are reported as missing.
    """

    def __init__(self, patterns: Sequence[str]) -> None:
        self._patterns = tuple(patterns)

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        files: dict[str, CompanionFile] = {}
        missing: dict[str, str] = {}
        remaining_bytes = limits.total_bytes
        for path in self._expand_patterns(missing):
            raise_if_cancelled(cancellation)
            if path in files or path in missing:
                continue
            try:
                name = companion_name(LOCAL, path)
                mode, body = _read_mode_and_content(path, limit_bytes=remaining_bytes)
            except (OSError, ValueError) as error:
                missing[path] = _describe_error(error)
                continue
            if len(files) == limits.files:
                missing[path] = f"too many companion files (limit: {limits.files})"
                break
            files[path] = CompanionFile(name, mode, body)
            remaining_bytes -= len(body)
        return GatheredFiles(
            tuple(files.values()),
            tuple(MissingCompanion(name=f"{LOCAL}{path}", reason=reason) for path, reason in missing.items()),
        )

    def _expand_patterns(self, missing: dict[str, str]) -> Iterator[str]:
        for pattern in self._patterns:
            matches = (
                sorted(map(str, Path("/").glob(pattern.lstrip("/")))) if _GLOB_CHARACTERS & set(pattern) else [pattern]
            )
            if not matches:
                missing[pattern] = "no files match the pattern"
            for path in matches:
                yield from _walk_files(path, missing) if Path(path).is_dir() else [path]


def _walk_files(directory: str, missing: dict[str, str]) -> Iterator[str]:
    def record_error(error: OSError) -> None:
        missing[str(error.filename)] = _describe_error(error)

    for folder, subfolders, names in os.walk(directory, onerror=record_error):
        subfolders.sort()
        for name in sorted(names):
            yield str(Path(folder) / name)


def _read_mode_and_content(path: str, *, limit_bytes: int) -> tuple[int, bytes]:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a FIFO must not block
    with os.fdopen(descriptor, "rb") as file:
        file_stat = os.fstat(descriptor)
        if not stat.S_ISREG(file_stat.st_mode):
            raise ValueError("not a regular file")
        body = file.read(limit_bytes + 1)
    if len(body) > limit_bytes:
        raise ValueError(f"companions.max_total_bytes exceeded ({format_count(limit_bytes, 'byte')} remaining)")
    return permission_bits(file_stat.st_mode), body


def _describe_error(error: OSError | ValueError) -> str:
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error)


class NodeCompanionSource:
    """A `CompanionSource` that reads files from the control-plane nodes in parallel.

    The limits on the total size and number of files are divided equally among the nodes. If a file listed in `optional`
    does not exist, it is not reported as missing.
    """

    def __init__(
        self, open_plane: Callable[[], ControlPlane], *, paths: Sequence[str], optional: Sequence[str] = ()
    ) -> None:
        self._open_plane = open_plane
        self._paths = tuple(dict.fromkeys([*paths, *optional]))
        self._required_paths = tuple(dict.fromkeys(paths))

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        with closing(self._open_plane()) as plane:
            nodes = list(plane.nodes)
            node_limits = CompanionLimits(limits.total_bytes // max(1, len(nodes)), limits.files // max(1, len(nodes)))
            with ThreadPoolExecutor(_PARALLEL_NODES, thread_name_prefix="companions") as pool:
                gathered = list(pool.map(lambda node: self._gather_from_node(node, node_limits, cancellation), nodes))
        return GatheredFiles(
            tuple(file for result in gathered for file in result.files),
            tuple(file for result in gathered for file in result.missing),
        )

    def _gather_from_node(self, node: Node, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        files: list[CompanionFile] = []
        missing: list[tuple[str, str]] = []
        remaining_bytes = limits.total_bytes
        for path in self._paths[: limits.files]:
            raise_if_cancelled(cancellation)
            try:
                body = node.read_file(path, limit_bytes=remaining_bytes, deadline=_FILE_TIMEOUT_SECONDS)
            except NodeUnreachable as error:
                missing += [(required_path, error.message) for required_path in self._required_paths or (path,)]
                break
            except (NodeError, ConfigError) as error:
                missing.append((path, error.message))
                continue
            if body is not None:
                # Nodes do not report file modes, so use the modes that kubeadm sets.
                mode = 0o644 if path.endswith((".crt", ".pub")) else 0o600
                files.append(CompanionFile(companion_name(node.name, path), mode, body))
                remaining_bytes -= len(body)
            elif path in self._required_paths:
                missing.append((path, "the file does not exist"))
        return GatheredFiles(
            tuple(files), tuple(MissingCompanion(name=f"{node.name}{path}", reason=reason) for path, reason in missing)
        )
