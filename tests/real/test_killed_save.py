"""A save that is killed in the middle of its transfer leaves no readable part of the database."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from pyrage import x25519

from fakes.polling import eventually
from real.etcd_command_line import long_timeout_environment
from real.peers.local_cluster import LocalCluster
from real.peers.tcp_proxy import TcpProxy

pytestmark = pytest.mark.suite("snapshots")

SECRET = b"password-of-the-shop"
RECIPIENT = str(x25519.Identity.generate().to_public())


def files_with_secret(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and SECRET in path.read_bytes()]


@pytest.mark.parametrize(
    "destination", [("--store", "./", "--recipient", RECIPIENT), ("backup.db",)], ids=["store", "file"]
)
def test_killed_save_leaves_nothing_readable(
    shared_cluster: LocalCluster, tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path, destination: tuple[str, ...]
) -> None:
    with shared_cluster.gateway() as gateway:
        for number in range(4):
            gateway.put_with_retries(b"secret-%d" % number, SECRET * 50_000)
    proxy = tcp_proxy(shared_cluster.members[0].settings.client_port)
    proxy.stall_after(3_000_000)
    settings = {"ETCDCTL_ENDPOINTS": proxy.endpoint, "TMPDIR": str(tmp_path), "HOME": str(tmp_path)}
    environment = long_timeout_environment(shared_cluster) | settings
    command = [sys.executable, "-m", "etcd_dr.cli", "snapshot", "save", *destination]

    with subprocess.Popen(command, env=environment, cwd=tmp_path, start_new_session=True) as save:
        while proxy.bytes_to_client < 3_000_000:
            with pytest.raises(subprocess.TimeoutExpired):
                save.wait(0.05)
        os.killpg(save.pid, signal.SIGKILL)

    eventually(lambda: not list(tmp_path.glob(".etcd-dr-save-*")))
    assert files_with_secret(tmp_path) == []
