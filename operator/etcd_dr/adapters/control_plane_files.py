"""Collects the control-plane files that are saved with a snapshot from this machine and from nodes.

An unreadable file is reported as missing, along with the reason, and does not stop the collection.
"""

from __future__ import annotations

import base64
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr.concurrency import run_all
from etcd_dr.domain.snapshots.control_plane_files import (
    LOCAL,
    ControlPlaneFile,
    ControlPlaneFileLimits,
    control_plane_file_name,
    permission_bits,
)
from etcd_dr.domain.snapshots.manifest import MissingControlPlaneFile
from etcd_dr.domain.text import format_count
from etcd_dr.errors import ConfigError, NodeError, NodeUnreachable
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.control_plane import ControlPlane, Node
from etcd_dr.ports.files import GatheredFiles

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import Shell

ReadFile = Callable[[str, int], tuple[int, bytes] | None]
"""Returns a file's mode and content, or None if it does not exist. The second argument is the size limit in bytes."""
ListFiles = Callable[[Sequence[str]], Sequence[str]]
"""Replaces each directory in a list of paths with the files below it."""

_LIST_FILES = """\
for path; do
  if [ -e "$path" ]; then find -H "$path" \\( -type f -o -type l \\) -exec sh -c '
    for file; do if [ -f "$file" ]; then stat -L -c "%a %n" -- "$file"; fi; done' sh {} +; fi
done
"""
# Prints INDEX:BASE64; for each small file that could be read completely.
_READ_SMALL_FILES = """\
index=0
for path; do
  if [ -f "$path" ] && [ "$(wc -c < "$path")" -le 65536 ] && body=$(base64 < "$path"); then
    printf '%s:%s;' "$index" "$body"
  fi
  index=$((index + 1))
done
"""
_SMALL_FILE = re.compile(rb"(\d+):([A-Za-z0-9+/=\n]*);")
_LISTED_FILE = re.compile(r"([0-7]{1,4}) (/.*)")
_TOO_MANY_FILES = "control_plane_files.max_files exceeded"
_GLOB_CHARACTERS = frozenset("*?[")
_FILE_TIMEOUT_SECONDS = 30.0
_PARALLEL_NODES = 8


class LocalControlPlaneFileSource:
    """A `ControlPlaneFileSource` that reads local files.

    `patterns` are absolute paths that may contain glob wildcards. Symlinks to files, such as the kubelet's
    certificates, are always followed. To avoid cycles, a symlink to a directory is followed only if the symlink itself
    matches a pattern. Special files, such as FIFOs, are reported as missing.
    """

    def __init__(self, patterns: Sequence[str]) -> None:
        self._patterns = tuple(patterns)

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        files: dict[str, ControlPlaneFile] = {}
        missing: dict[str, str] = {}
        remaining_bytes = limits.total_bytes
        for path in self._expand_patterns(missing):
            raise_if_cancelled(cancellation)
            if path in files or path in missing:
                continue
            try:
                name = control_plane_file_name(LOCAL, path)
                mode, body = read_mode_and_content(path, limit_bytes=remaining_bytes)
            except (OSError, ValueError) as error:
                missing[path] = _describe_error(error)
                continue
            if len(files) == limits.files:
                missing[path] = f"too many control-plane files (limit: {limits.files})"
                break
            files[path] = ControlPlaneFile(name, mode, body)
            remaining_bytes -= len(body)
        return GatheredFiles(
            tuple(files.values()),
            tuple(MissingControlPlaneFile(name=f"{LOCAL}{path}", reason=reason) for path, reason in missing.items()),
        )

    def _expand_patterns(self, missing: dict[str, str]) -> Iterator[str]:
        for pattern in self._patterns:
            matches = (
                sorted(map(str, Path("/").glob(pattern.lstrip("/")))) if _GLOB_CHARACTERS & set(pattern) else [pattern]
            )
            if not matches:
                missing[pattern] = "no files match the pattern"
            for path in matches:
                yield from walk_files(path, missing) if Path(path).is_dir() else [path]


def walk_files(directory: str, missing: dict[str, str]) -> Iterator[str]:
    def record_error(error: OSError) -> None:
        missing[str(error.filename)] = _describe_error(error)

    for folder, subfolders, names in os.walk(directory, onerror=record_error):
        subfolders.sort()
        for name in sorted(names):
            yield str(Path(folder) / name)


def read_mode_and_content(path: str, *, limit_bytes: int) -> tuple[int, bytes]:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a FIFO must not block
    with os.fdopen(descriptor, "rb") as file:
        file_stat = os.fstat(descriptor)
        if not stat.S_ISREG(file_stat.st_mode):
            raise ValueError("not a regular file")
        body = file.read(limit_bytes + 1)
    if len(body) > limit_bytes:
        raise ValueError(
            f"control_plane_files.max_total_bytes exceeded ({format_count(limit_bytes, 'byte')} remaining)"
        )
    return permission_bits(file_stat.st_mode), body


def _describe_error(error: OSError | ValueError) -> str:
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error)


@dataclass(slots=True)
class FileCollection:
    """The files that were collected from one machine, by absolute path."""

    origin: str
    limits: ControlPlaneFileLimits
    cancellation: Cancellation
    files: dict[str, ControlPlaneFile] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)

    def add(self, path: str, read: ReadFile, *, is_required: bool = False) -> None:
        """Read a file once. Raises NodeUnreachable, and records any other failure."""
        raise_if_cancelled(self.cancellation)
        if path in self.files or path in self.missing:
            return
        remaining_bytes = self.limits.total_bytes - sum(len(file.body) for file in self.files.values())
        if len(self.files) >= self.limits.files:
            if _TOO_MANY_FILES not in self.missing.values():
                self.missing[path] = _TOO_MANY_FILES
            return
        try:
            name = control_plane_file_name(self.origin, path)
            content = read(path, remaining_bytes)
        except NodeUnreachable:
            raise
        except (NodeError, ConfigError) as error:
            self.missing[path] = error.message
        except (OSError, ValueError) as error:
            self.missing[path] = _describe_error(error)
        else:
            if content is not None:
                self.files[path] = ControlPlaneFile(name, *content)
            elif is_required:
                self.missing[path] = "the file does not exist"

    def result(self) -> GatheredFiles:
        missing = (
            MissingControlPlaneFile(name=f"{self.origin}{path}", reason=text) for path, text in self.missing.items()
        )
        return GatheredFiles(tuple(self.files.values()), tuple(missing))


class FileSearch(Protocol):
    """Finds the files whose paths depend on a node's settings."""

    @property
    def directory(self) -> str:
        """The directory in which the search starts. A failure is reported for this path."""

    def open_shell(self, node: str) -> Shell: ...

    def add_files(self, collection: FileCollection, *, list_files: ListFiles, read: ReadFile) -> None: ...


class NodeControlPlaneFileSource:
    """A `ControlPlaneFileSource` that reads files from the control-plane nodes in parallel.

    The limits on the total size and number of files are divided equally among the nodes. If a file listed in `optional`
    does not exist, it is not reported as missing. If `search` is set, the files that it finds are collected too.
    """

    def __init__(
        self,
        open_plane: Callable[[], ControlPlane],
        *,
        paths: Sequence[str],
        optional: Sequence[str] = (),
        search: FileSearch | None = None,
    ) -> None:
        self._open_plane = open_plane
        self._paths = tuple(dict.fromkeys([*paths, *optional]))
        self._required_paths = tuple(dict.fromkeys(paths))
        self._search = search

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        with closing(self._open_plane()) as plane:
            nodes = list(plane.nodes)
            node_limits = ControlPlaneFileLimits(
                limits.total_bytes // max(1, len(nodes)), limits.files // max(1, len(nodes))
            )
            gathered = run_all(
                lambda node: self._gather_from_node(node, node_limits, cancellation), nodes, limit=_PARALLEL_NODES
            )
        return GatheredFiles(
            tuple(file for result in gathered for file in result.files),
            tuple(file for result in gathered for file in result.missing),
        )

    def _gather_from_node(
        self, node: Node, limits: ControlPlaneFileLimits, cancellation: Cancellation
    ) -> GatheredFiles:
        collection = FileCollection(node.name, limits, cancellation)
        modes: dict[str, int] = {}
        small_files: dict[str, bytes] = {}

        def read(path: str, limit_bytes: int) -> tuple[int, bytes] | None:
            body = small_files.get(path)
            if body is None or len(body) > limit_bytes:
                body = node.read_file(path, limit_bytes=limit_bytes, deadline=_FILE_TIMEOUT_SECONDS)
            default_mode = 0o644 if path.endswith((".crt", ".pub")) else 0o600
            return None if body is None else (modes.get(path, default_mode), body)

        def list_files(shell: Shell, paths: Sequence[str]) -> list[str]:
            listed = _list_node_files(shell, paths)
            modes.update(listed)
            return list(listed)

        search = self._search
        path = next(iter(self._paths), search.directory if search else "/")
        try:
            with ExitStack() as stack:
                shell = stack.enter_context(closing(search.open_shell(node.name))) if search else None
                if shell is not None:
                    small_files.update(_read_small_files(shell, self._paths))
                for path in self._paths:
                    collection.add(path, read, is_required=path in self._required_paths)
                if search is not None and shell is not None:
                    path = search.directory
                    search.add_files(collection, list_files=partial(list_files, shell), read=read)
        except (NodeError, ConfigError) as error:
            unread = [required for required in self._required_paths if required not in collection.files]
            collection.missing |= dict.fromkeys(unread or [path], error.message)
        return collection.result()


def _read_small_files(shell: Shell, paths: Sequence[str]) -> dict[str, bytes]:
    """Read most files in one round trip. Reading each remaining file separately reveals why it was omitted."""
    try:
        output = shell.run(_READ_SMALL_FILES, *paths, deadline=_FILE_TIMEOUT_SECONDS).output
        return {paths[int(index)]: base64.b64decode(body) for index, body in _SMALL_FILE.findall(output)}
    except NodeUnreachable:
        raise
    except (NodeError, ValueError, IndexError):
        return {}


def _list_node_files(shell: Shell, paths: Sequence[str]) -> dict[str, int]:
    """Return the permission bits of each regular file at or below the paths."""
    output = shell.run(_LIST_FILES, *paths, deadline=_FILE_TIMEOUT_SECONDS).output.decode(errors="replace")
    matches = (_LISTED_FILE.fullmatch(line) for line in output.splitlines())
    return {match[2]: permission_bits(int(match[1], 8)) for match in matches if match}
