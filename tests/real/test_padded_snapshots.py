"""etcdutl rejects the padded snapshots that `snapshot status` warns about, and accepts the clean copies."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

EXTRA_BYTES = {
    "newline": (b"", b"\n"),
    "sector": (b"", bytes(512)),
    "full-page": (b"", bytes(4064)),
    "message": (b"", b"Snapshot saved at etcd.db\n"),
    "message-first": (b'Defaulted container "etcd"\n', b""),
}


@pytest.mark.every_etcd
def test_etcdutl_rejects_padded_snapshots_and_accepts_their_clean_copies(
    shared_cluster: LocalCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    snapshot = stock_tools.save_snapshot(shared_cluster, tmp_path / "saved.db").read_bytes()
    cli = CommandLine(tmp_path)
    for name, (prefix, suffix) in EXTRA_BYTES.items():
        padded = tmp_path / f"{name}.db"
        padded.write_bytes(prefix + snapshot + suffix)

        [warning] = cli("snapshot", "status", padded, "-o", "json").document["warnings"]
        subprocess.run(["/bin/sh", "-c", warning["command"]], cwd=tmp_path, check=True)

        with pytest.raises(subprocess.CalledProcessError):
            stock_tools.etcdutl("snapshot", "restore", padded, "--data-dir", tmp_path / f"{name}-rejected")
        stock_tools.etcdutl("snapshot", "restore", tmp_path / f"{name}.clean.db", "--data-dir", tmp_path / name)
