"""The check that every file must pass before a recovery copies it from a snapshot to a node.

The planner uses it to name the files that it omits. The steps use it again, because a saved or resumed plan is no proof.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import cached_property

from etcd_dr.domain.nodes.kubernetes_paths import CONTROL_PLANE_COMPONENTS
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.snapshots.file_admission import (
    belongs_on_blank_machine,
    belongs_on_existing_node,
    is_signed_by_author,
    restrict_mode,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.static_pod_files import find_references, parse_static_pod
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import NodeFault
from etcd_dr.ports.control_plane import CheckableNode, Node
from etcd_dr.workflows.recovery.toolset import RecoveryToolset

_NODE_SECONDS = 30.0
_MAX_MANIFEST_BYTES = 1 << 20


class FileGate:
    """Decides which files one node may receive. `chosen` are the paths that the user specified with `--restore-file`."""

    def __init__(self, node: Node, tools: RecoveryToolset, chosen: Iterable[str], *, is_blank: bool = False) -> None:
        self._node = node
        self._tools = tools
        self._chosen = frozenset(chosen)
        self._is_blank = is_blank

    def admit(self, snapshot: Snapshot, path: str, body: bytes, mode: int) -> int | None:
        """Return the mode with which to write the file, or None if it must not be written."""
        if is_signed_by_author(snapshot) or path in self._chosen or path in self._configured:
            return mode
        if self._is_blank:
            belongs = belongs_on_blank_machine(path, body)
        else:  # The node is examined only for a file in an unusual place.
            belongs = belongs_on_existing_node(path, body) or belongs_on_existing_node(
                path, body, references=self._references
            )
        return restrict_mode(path, mode, is_blank_machine=self._is_blank) if belongs else None

    @cached_property
    def _configured(self) -> Collection[str]:
        request = self._tools.control_plane_files
        return () if request is None else (*request.settings.node_files, *request.settings.files)

    @cached_property
    def _references(self) -> frozenset[str]:
        node = self._node
        examine = node.examine_setup if isinstance(node, CheckableNode) else node.inspect
        report = examine(deadline=_NODE_SECONDS)
        paths = {*report.paths_by_flag.values(), *self._read_pod_references(report)}
        if report.etcd is not None:
            paths |= {value for flag, value in report.etcd.settings.items() if flag.endswith("-file")}
            paths.add(report.etcd.config_file)
        return frozenset(path for path in paths if path.startswith("/") and path != "/")

    def _read_pod_references(self, report: NodeReport) -> Iterator[str]:
        active = (f"{report.manifests_dir}/{manifest.file}" for manifest in report.manifests.value or ())
        for path in (*active, *report.fences):  # A recovery has moved some of the manifests away.
            try:
                body = self._node.read_file(path, limit_bytes=_MAX_MANIFEST_BYTES, deadline=_NODE_SECONDS)
            except NodeFault:
                continue
            if (pod := parse_static_pod(body or b"")) is not None:
                yield from find_references(pod, {}, is_kubernetes_component=pod.name in CONTROL_PLANE_COMPONENTS)


def describe_rejected_files(node: str, paths: Iterable[str]) -> str:
    return escape_unprintable(
        f"the snapshot was not signed when it was taken, and nothing on {node} shows that these files belong to a "
        f"control plane: {', '.join(sorted(paths))}"
    )
