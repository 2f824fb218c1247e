"""Runs the operator as a child process, and reads its log and HTTP endpoints."""

from __future__ import annotations

import json
import os
import signal
import sys
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

import yaml

from etcd_dr.adapters.programs import start_child
from real.peers.local_cluster import LocalCluster
from real.peers.tcp_proxy import TcpProxy
from real.quiet_cron import cron_of_half_a_day_ago

DEADLINE_SECONDS = 60
STALL_AFTER_BYTES = 1_500_000


def operator_settings(
    cluster: LocalCluster, directory: Path, *, endpoint: str = "", **cluster_settings: object
) -> dict[str, Any]:
    """Return a configuration for the cluster `prod` with a directory store. No slot becomes due during a test."""
    (directory / "store").mkdir(exist_ok=True)
    tls = cluster.client_tls
    endpoints = [endpoint] if endpoint else list(cluster.endpoints)
    etcd = {"endpoints": endpoints, "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    defaults = {"schedule": {"cron": cron_of_half_a_day_ago()}, "health": {"interval": "1s"}}
    return {
        "clusters": [{"name": "prod", "etcd": etcd, "store": "main", **defaults, **cluster_settings}],
        "stores": [{"name": "main", "directory": {"path": str(directory / "store")}}],
        "encryption": {"enabled": False},
        "scratch_dir": str(directory),
        "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
        "operator": {"listen": "127.0.0.1:0", "catalog_interval": "1s"},
    }


def start_stalling_proxy(cluster: LocalCluster, tcp_proxy: Callable[[int], TcpProxy]) -> TcpProxy:
    """Fill a single-member cluster, and return a proxy that stalls in the middle of the first snapshot."""
    with cluster.gateway() as gateway:
        for number in range(15):
            gateway.put_with_retries(b"/large/%d" % number, os.urandom(200_000))
    proxy = tcp_proxy(cluster.members[0].settings.client_port)
    proxy.stall_after(STALL_AFTER_BYTES)
    return proxy


class OperatorUnderTest:
    """A running `etcd-dr operator` that is killed when the context exits. `through` is a wrapper command."""

    def __init__(
        self, directory: Path, config: dict[str, Any], *, through: Sequence[str] = (), program: Path | None = None
    ) -> None:
        self.directory = directory
        self.config_file = directory / "etcd-dr.yaml"
        self.config_file.write_text(yaml.safe_dump(config))
        self.log_file = directory / "operator.log"
        command = program or Path(sys.executable).with_name("etcd-dr")
        self.process = start_child([*through, command, "operator", "--config", self.config_file], log=self.log_file)

    @property
    def events(self) -> list[dict[str, object]]:
        complete_lines, _, _ = self.log_file.read_text().rpartition("\n")  # The last line may be incomplete.
        return [json.loads(line) for line in complete_lines.splitlines()]

    def of(self, event: str) -> list[dict[str, object]]:
        return [record for record in self.events if record["event"] == event]

    def wait_for(
        self,
        condition: Callable[[], object],
        description: str,
        *,
        seconds: float = DEADLINE_SECONDS,
        every: float = 0.05,
    ) -> None:
        """Poll until the condition is true. On a timeout, fail with the operator's log."""
        end = time.monotonic() + seconds
        while not condition():
            assert self.process.poll() is None, f"the operator exited: {self.log_file.read_text()[-3000:]}"
            assert time.monotonic() < end, f"timed out waiting for {description}: {self.log_file.read_text()[-3000:]}"
            time.sleep(every)

    def get(self, path: str) -> str:
        # The first jobs can finish before the operator logs its start.
        self.wait_for(lambda: self.of("operator.started"), "start")
        address = self.of("operator.started")[0]["listen"]
        with urllib.request.urlopen(f"http://{address}{path}", timeout=30) as response:
            return response.read().decode()

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=40)

    def wait_for_event(self, event: str, *, times: int = 1) -> None:
        self.wait_for(lambda: len(self.of(event)) >= times, event)

    def wait_for_metrics(self, *lines: str) -> None:
        """Wait until one scrape contains all lines. Specify them without the `etcd_dr_` prefix."""

        def has_all() -> bool:
            scraped = self.get("/metrics")
            return all(f"etcd_dr_{line}" in scraped for line in lines)

        self.wait_for(has_all, f"metrics {lines}", every=0.2)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
