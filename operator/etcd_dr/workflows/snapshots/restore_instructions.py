"""Builds the commands that restore a cluster from a fetched snapshot file without etcd-dr."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from shlex import quote

from etcd_dr import boltdb
from etcd_dr.domain.etcd_version import ETCDCTL_34_RESTORE_WARNING, EtcdVersion, manual_restore_command, restore_tool
from etcd_dr.domain.nodes.distributions import K0S, K3S, RKE2, DistributionServer
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.snapshots.manifest import TopologyMember, membership_options
from etcd_dr.domain.snapshots.platform import ManualRestore
from etcd_dr.domain.snapshots.revision_bump import bump_for
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.snapshots.fetch import FetchedDatabase

_K3S_MEMBER_NAME = re.compile(r".+-[0-9a-f]{8}", re.ASCII)
"""k3s and RKE2 name each member after its node, followed by eight hexadecimal digits."""
_NO_REVISION_BUMP_WARNING = (
    "This restore command does not bump the revision, so Kubernetes controllers would silently miss changes. Fetch "
    "the file with --with-revision-bump first."
)


@dataclass(frozen=True, slots=True)
class RestoreInstructions:
    """Instructions for manually restoring a cluster from a snapshot file.

    `command` restores a single-member cluster. If the original cluster had several voting members, `member_commands`
    maps each member's name to its restore command. Together, these commands recreate the multi-member cluster.
    """

    command: str
    note: str
    member_commands: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SourceCluster:
    """The properties of a snapshot's cluster that determine the restore commands."""

    version: EtcdVersion | None
    topology: Sequence[TopologyMember]
    platform: str = "etcd"
    original_name: str = ""

    @classmethod
    def of(cls, snapshot: Snapshot) -> SourceCluster:
        source = snapshot.manifest.source
        version = EtcdVersion.parse(snapshot.summary.etcd_version or "")
        return cls(version, snapshot.manifest.topology, source.platform, source.original_name or "")


def restore_instructions(
    fetched: FetchedDatabase,
    source: SourceCluster,
    known: Sequence[Snapshot],
    *,
    server: DistributionServer | None,
    now: datetime,
) -> RestoreInstructions:
    """Return the restore commands for a file. `known` lists the cluster's stored snapshots, oldest first."""
    file = quote(str(fetched.path))
    if platform_restore := _platform_restore_command(fetched.path, source, server):
        command, note = platform_restore
        return RestoreInstructions(command, note if fetched.revision_bump else f"{_NO_REVISION_BUMP_WARNING} {note}")
    version = source.version
    bump = bump_for(fetched.revision, snapshots=known, until=now)
    program, options = manual_restore_command(version, bump_revision=bump)
    legacy_note = f" {ETCDCTL_34_RESTORE_WARNING}." if restore_tool(version) == "etcdctl" else ""
    command = " ".join(
        [f"{program} snapshot restore {file} --data-dir NEW-DIRECTORY", *(() if fetched.revision_bump else options)]
    )
    if fetched.revision_bump:
        note = "The revision in this file is already bumped."
    elif options:
        note = "The command bumps the revision to prevent Kubernetes watchers and caches from missing changes."
    else:
        note = (
            f"etcd {version} cannot bump the revision, so Kubernetes watchers and caches will miss changes. "
            "Download the file with --with-revision-bump."
        )
    topology = source.topology
    token = f"restored-{now:%Y%m%dT%H%M%SZ}"
    if sum(not member.is_learner for member in topology) < 2:
        return RestoreInstructions(command, note + legacy_note)
    member_commands = {name: " ".join([command, *flags]) for name, flags in membership_options(topology, token).items()}
    cluster_steps = (
        "Copy the file to every node. Stop etcd on all nodes and move the old data aside. On each node, run the "
        "restore command for its member. Then start etcd on all nodes."
    )
    return RestoreInstructions(command, f"{note}{legacy_note} {cluster_steps}", member_commands)


def _platform_restore_command(
    file: Path, source: SourceCluster, server: DistributionServer | None
) -> ManualRestore | None:
    """Return the restore command of the platform or distribution, or None if etcd's own tools are used."""
    if restore := platform_of_source(source.platform).backups.manual_restore(file):
        return restore
    if "k0s_backup_" in source.original_name or (server is not None and server.distribution is K0S):
        return ManualRestore(
            (
                f"(set -C; cat {quote(str(file))} > k0s/etcd-snapshot.db && cd k0s && tar -czf - * > ../raised.tar.gz) "
                "&& k0s restore raised.tar.gz"
            ),
            (
                "Run this command on a new controller, after extracting all of the backup except etcd-snapshot.db to "
                "k0s/. Then rejoin the other controllers. See `etcd-dr docs restore-an-external-backup`."
            ),
        )
    server = server or _detect_server(file, source)
    if server is None:
        return None
    return ManualRestore(
        server.restore_command(str(file)),
        (
            "Stop all servers, and run this command on one server only. Then rejoin the other servers. For the full "
            "procedure, see `etcd-dr docs restore-an-external-backup`."
        ),
    )


def _detect_server(file: Path, source: SourceCluster) -> DistributionServer | None:
    is_k3s = source.platform == "k3s"
    if not is_k3s and not any(_K3S_MEMBER_NAME.fullmatch(member.name) for member in source.topology):
        return None
    keys = [key for key, _ in boltdb.records_with(file, (b"/bootstrap/", b".node-password."))]
    if not is_k3s and not keys:
        return None
    return DistributionServer(RKE2 if any(key.endswith(b".node-password.rke2") for key in keys) else K3S)
