"""The rule for disk space on Talos nodes."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.disk_space import find_disk_shortages
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, TalosReport
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.hints import ShellCommand, hint

_MIN_FREE_BYTES = 256 << 20  # The size of four WAL files.


@rule.node(
    FindingCode(
        "node.disk",
        "warning, critical",
        'etcd or a restore reports "no space left on device".',
        "Free disk space. etcd exits if it cannot write. A restore needs space for both the snapshot "
        "and the restored data.",
        "The size and free space of the mounts that hold etcd's data.",
    )
)
def disk_space(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    database_bytes = max(
        (other.status.value.db_size_bytes for other in observation.nodes if other.status.value), default=0
    )
    mounts = {mount.mounted_on: mount for mount in node.mounts.value or () if mount.size_bytes}
    data_mounts = [mounts[path] for path in ("/var", DATA_DIRECTORY) if path in mounts]
    for mount in data_mounts:
        if mount.available_bytes < mount.size_bytes * 0.05:
            yield RuleMatch(
                f"{mount.mounted_on} has only {mount.available_bytes >> 20} MiB free",
                hint(
                    "Free disk space before etcd's writes fail. Delete images and logs. Do not delete etcd's files. "
                    "To show the disk usage, run:",
                    ShellCommand(talosctl(node.host, "usage", mount.mounted_on, "--depth", "2")),
                ),
                evidence={"available_bytes": mount.available_bytes, "size_bytes": mount.size_bytes},
                about=mount.mounted_on,
                severity=Severity.CRITICAL if mount.available_bytes < _MIN_FREE_BYTES else Severity.WARNING,
            )
    for shortage in find_disk_shortages(node, source_bytes=database_bytes, is_wiped=bool(node.has_data)):
        yield RuleMatch(
            f"{shortage.mounted_on} is too small for a restore: {shortage.needed_bytes >> 20} MiB required, "
            f"{shortage.free_bytes >> 20} MiB available",
            "If another node has enough disk space, the recovery uses that node. Otherwise, enlarge the partition "
            "or reduce the database size. See `etcd-dr docs runbooks/space`.",
            evidence={"free_bytes": shortage.free_bytes, "database_bytes": database_bytes},
            about=f"restore on {shortage.mounted_on}",
        )
