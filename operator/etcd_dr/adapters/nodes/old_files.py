"""Lists and deletes what recoveries have left on a node. `sh/old_files.sh` checks again before it deletes."""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from itertools import chain

from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind, OldName, parse_old_name

_OLD_FILES = load_script(__file__, "old_files")


def list_old_files(
    session: NodeSession, launch: LaunchConfig | None, replaced: Collection[str]
) -> tuple[OldFiles, ...]:
    """List the old files. `launch` is None on a node without etcd."""
    files = dict.fromkeys(filter(None, (*replaced, launch.config_file if launch is not None else "")))
    output = session.output(_OLD_FILES, "list", *_directories(launch), *files)
    groups: dict[tuple[OldName, str], list[Mapping[str, str]]] = defaultdict(list)
    for block in f"\n{output.decode(errors='surrogateescape')}".split("\npath=")[1:]:
        fields = dict(line.partition("=")[::2] for line in f"path={block}".split("\n"))
        name = parse_old_name(fields["path"], is_directory=fields["type"] == "directory")
        if name is not None:
            is_member_data = name.kind in (OldKind.DATA, OldKind.ABANDONED_DATA)
            groups[name, "" if is_member_data else fields["path"]].append(fields)
    return tuple(_combine(session.node, name, parts) for (name, _), parts in groups.items())


def _directories(launch: LaunchConfig | None) -> tuple[str, str]:
    return (launch.data_dir, launch.wal_dir or "") if launch is not None else ("/nonexistent", "")


def _combine(node: str, name: OldName, parts: Sequence[Mapping[str, str]]) -> OldFiles:
    times = [int(part["modified"]) for part in parts if part["modified"].isdigit()]
    return OldFiles(
        node=node,
        paths=tuple(part["path"] for part in parts),
        recovery_id=name.recovery_id,
        kind=name.kind,
        size_bytes=sum(1024 * int(part["kib"] or 0) for part in parts),
        obstacle=next((part["obstacle"] for part in parts if part["obstacle"]), ""),
        is_blank=all("blank" in part for part in parts),
        versions=tuple(part["version"] for part in parts),
        modified_at=datetime.fromtimestamp(max(times), tz=UTC) if times else None,
    )


def remove_old_files(session: NodeSession, launch: LaunchConfig | None, files: OldFiles) -> None:
    for path in files.paths:
        if not posixpath.isabs(path) or parse_old_name(posixpath.basename(path), is_directory=True) is None:
            raise session.fault(f"{path} was not created by a recovery")
    pairs = chain.from_iterable(zip(files.paths, files.versions, strict=True))
    output = session.output(_OLD_FILES, "remove", *_directories(launch), *pairs)
    if obstacles := output.decode(errors="replace").splitlines():
        raise session.fault(obstacles[0])
