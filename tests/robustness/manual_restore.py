"""Restores a snapshot with etcdutl, as a user would without etcd-dr."""

from __future__ import annotations

import subprocess
from pathlib import Path

from robustness.cluster import Member, bootstrap
from robustness.environment import Environment


def download_snapshot(env: Environment) -> Path:
    path = env.directory / "manual.db"
    env.program.run("snapshot", "download", "latest-verified", "--to", str(path), "--overwrite")
    return path


def restore_with_etcdutl(env: Environment, snapshot: Path, members: list[Member], *flags: str) -> None:
    """Create a cluster from stopped members that have no data directory."""
    peers = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        command = [
            env.settings.etcd.with_name("etcdutl"),
            "snapshot",
            "restore",
            snapshot,
            f"--data-dir={member.data_dir}",
            f"--name={member.name}",
            f"--initial-cluster={peers}",
            f"--initial-advertise-peer-urls={member.peer_url}",
        ]
        subprocess.run([*command, *flags], check=True, capture_output=True)
    bootstrap(members)
