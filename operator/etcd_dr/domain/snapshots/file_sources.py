"""Finds the control-plane files for a snapshot that lacks them, such as a snapshot by the operator on Talos.

Retention, readiness, drills and recoveries all use these rules. Snapshots are ordered oldest first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, has_api_server_manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot


def find_files_snapshot(restored: Snapshot, snapshots: Sequence[Snapshot]) -> Snapshot:
    """Return the newest snapshot that has more of the cluster's keys and settings than `restored`, or `restored`."""
    if restored.summary.file_coverage == FileCoverage.COMPLETE:
        return restored
    candidates = [restored, *_with_authority(reversed(snapshots), restored.summary.talos_ca)]
    coverage = max(snapshot.summary.file_coverage for snapshot in candidates)
    best = [snapshot for snapshot in candidates if snapshot.summary.file_coverage == coverage]
    if coverage == FileCoverage.SOME_KEYS:  # This level does not depend on the static pods.
        return next((snapshot for snapshot in best if has_api_server_manifest(snapshot.manifest)), best[0])
    return best[0]


def snapshots_with_needed_files(snapshots: Sequence[Snapshot], *, kept: Iterable[Snapshot]) -> set[str]:
    """Return the IDs of the snapshots with the newest files, both overall and for the Talos CA of each kept snapshot."""
    needed = set()
    for authority in {None, *(snapshot.summary.talos_ca for snapshot in kept)}:
        needed |= set(_newest_copies(_with_authority(reversed(snapshots), authority)))
    return needed


def _newest_copies(newest_first: Iterable[Snapshot]) -> Iterator[str]:
    """Yield each snapshot that has better files than all newer snapshots, or another node's machine configuration."""
    best = (FileCoverage.NONE.value, True)
    hosts: set[str] = set()
    for snapshot in newest_first:
        summary = snapshot.summary
        rank = (summary.file_coverage, not summary.has_file_problem)
        if rank > best or not hosts.issuperset(summary.machine_config_hosts):
            yield summary.id
        best = max(best, rank)
        hosts.update(summary.machine_config_hosts)
        if best == (FileCoverage.COMPLETE, True):
            return


def _with_authority(snapshots: Iterable[Snapshot], talos_ca: str | None) -> Iterator[Snapshot]:
    return (s for s in snapshots if talos_ca is None or s.summary.talos_ca in (None, talos_ca))


def describe_secret_changes(snapshot: Snapshot, files: Snapshot) -> Iterator[str]:
    """Yield the signs that the data of `snapshot` needs other secrets than the data of the older snapshot `files`.

    A new service account key leaves no trace in the data.
    """
    current = snapshot.control_plane
    stored = files.control_plane
    if current is None or stored is None:
        return
    for current_cas, stored_cas in ((current.cluster_cas, stored.cluster_cas), (current.proxy_cas, stored.proxy_cas)):
        if stored_cas and not set(current_cas) <= set(stored_cas):
            yield "the cluster has a new CA"
            break
    if current.encryption_keys_since > files.summary.revision:
        yield "Secrets may have a new encryption key"


def describe_node_changes(snapshot: Snapshot, files: Snapshot) -> Iterator[str]:
    """Yield the upgrades and the new Talos nodes that the files of the older snapshot `files` do not reflect."""
    stored_versions = _minor_versions(files)
    for component, version in _minor_versions(snapshot).items():
        if stored_versions.get(component, version) != version:
            yield f"{component} has changed from {stored_versions[component]} to {version}"
    known_urls = {member.peer_urls for member in files.manifest.topology}
    added = [member.name or member.id for member in snapshot.manifest.topology if member.peer_urls not in known_urls]
    if added and files.summary.machine_config_hosts:
        yield f"{', '.join(added)} joined or moved"


def _minor_versions(snapshot: Snapshot) -> dict[str, str]:
    facts = snapshot.control_plane
    versions = {"Kubernetes": facts.kubernetes_version, "Talos": facts.talos_version} if facts is not None else {}
    if etcd := EtcdVersion.parse(snapshot.summary.etcd_version or ""):
        versions["etcd"] = f"{etcd.major}.{etcd.minor}"
    return {component: version for component, version in versions.items() if version}
