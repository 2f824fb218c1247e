"""Check that the etcd versions of the nodes, the snapshot and the restore tools are compatible."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.etcd_version import EtcdVersion, choose_version, install_etcd_hint, restore_tool
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, Preconditions
from etcd_dr.domain.recovery.planning.new_cluster import NewMembers
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class VersionCompatibility:
    """The result of a version check. `server` is the oldest etcd version in the new cluster, if known."""

    server: EtcdVersion | None
    note: str = ""
    preconditions: Preconditions = NO_PRECONDITIONS

    @property
    def minor(self) -> str | None:
        return format_minor_version(self.server)


def format_minor_version(version: EtcdVersion | None) -> str | None:
    return None if version is None else f"{version.major}.{version.minor}"


def check_version_compatibility(
    assessment: Assessment, planned: NewMembers, snapshot: Snapshot | None, *, allow_other_minor: bool
) -> VersionCompatibility:
    """Check that the nodes' etcd version can use the snapshot. `snapshot` is None for a rebuild from a member.

    The restore tool, the server and the snapshot should have the same minor version (etcd-io/etcd#13070). A snapshot
    from the previous minor version is accepted, because that is equivalent to an upgrade. A newer snapshot requires
    `--allow-version-mismatch`. etcd 3.6 and later reject newer data with "invalid downgrade"
    (server/etcdserver/version), and older versions may not understand its records.
    """
    server, note = _lowest_node_version(assessment, planned)
    if server is None or snapshot is None:
        return VersionCompatibility(server, note)
    snapshot_version = server_version(snapshot.manifest)
    if snapshot_version is None:
        return VersionCompatibility(server, note or "the snapshot's etcd version is unknown")
    minor_distance = (server.major - snapshot_version.major) * 100 + server.minor - snapshot_version.minor
    if minor_distance == 0:
        return VersionCompatibility(server, note)
    difference = f"the snapshot is from etcd {format_minor_version(snapshot_version)}, but the nodes run etcd {server}"
    if 0 <= minor_distance <= 1 or allow_other_minor:
        return VersionCompatibility(server, difference)
    return VersionCompatibility(server, note, Preconditions.require_flags("--allow-version-mismatch", difference))


def check_restore_tools(
    tools: Sequence[EtcdVersion] | None, compatibility: VersionCompatibility, *, must_bump: bool
) -> Preconditions:
    """Check that a suitable restore tool is installed. If `tools` is None, the check is skipped."""
    if tools is None or choose_version(tools, compatibility.server, must_bump=must_bump) is not None:
        return NO_PRECONDITIONS
    installed = ", ".join(map(str, sorted(tools))) or "none"
    ability = " with revision bump support (3.4.27, 3.5.10 or later)" if must_bump else ""
    for_version = f" for etcd {compatibility.minor}" if compatibility.minor else ""
    tool = f"{restore_tool(compatibility.server)}{for_version}{ability}"
    reason = f"cannot find {tool} on this machine (installed versions: {installed})"
    if must_bump and choose_version(tools, compatibility.server, must_bump=False) is not None:
        return Preconditions.require_flags(
            "--no-bump", f"{reason}. Without a revision bump, you must restart every etcd client"
        )
    return Preconditions(reason, manual_steps=(install_etcd_hint(compatibility.server),))


def _lowest_node_version(assessment: Assessment, planned: NewMembers) -> tuple[EtcdVersion | None, str]:
    texts = [m.version for m in assessment.members if m.node in planned.nodes and m.version]
    versions = sorted({v for v in map(EtcdVersion.parse, texts) if v is not None})
    if not versions:
        return EtcdVersion.parse(assessment.etcd_version or ""), ""
    minors = sorted({(v.major, v.minor) for v in versions})
    note = (
        f"the nodes run different minor versions of etcd ({', '.join(map(str, versions))})" if len(minors) > 1 else ""
    )
    return versions[0], note


def server_version(manifest: Manifest) -> EtcdVersion | None:
    """Return the etcd version of the snapshot's cluster, or None if the manifest does not record it.

    A recorded version of 3.0 is ignored, because it is a placeholder that a new cluster reports until its members have
    exchanged their versions (server/etcdserver/server.go, monitorVersions). The placeholder can appear in a snapshot
    taken right after a recovery.
    """
    source = manifest.source
    database = manifest.database
    for text in (source.etcd_version, database.storage_version, database.cluster_version):
        version = EtcdVersion.parse(text or "")
        if version is not None and (version.major, version.minor) != (3, 0):
            return version
    return None
