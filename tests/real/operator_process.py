"""The operator as a process of its own, with its log and its answers over HTTP."""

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
STALLS_AFTER = 1_500_000


def operator_settings(cluster: LocalCluster, directory: Path, *, endpoint: str = "", **prod: object) -> dict[str, Any]:
    """Return a configuration of the cluster `prod`, with a store in the directory and no slot while a test runs."""
    (directory / "store").mkdir(exist_ok=True)
    tls, endpoints = cluster.client_tls, [endpoint] if endpoint else list(cluster.endpoints)
    etcd = {"endpoints": endpoints, "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    usual = {"schedule": {"cron": cron_of_half_a_day_ago()}, "health": {"interval": "1s"}}
    return {
        "clusters": [{"name": "prod", "etcd": etcd, "store": "main", **usual, **prod}],
        "stores": [{"name": "main", "directory": {"path": str(directory / "store")}}],
        "encryption": {"enabled": False},
        "scratch_dir": str(directory),
        "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
        "operator": {"listen": "127.0.0.1:0", "catalogue_interval": "1s"},
    }


def stalling(cluster: LocalCluster, tcp_proxy: Callable[[int], TcpProxy]) -> TcpProxy:
    """Fill a cluster of one, and return a way to it that stands still in the middle of the first snapshot."""
    with cluster.gateway() as gateway:
        for number in range(15):
            gateway.put_through(b"/large/%d" % number, os.urandom(200_000))
    proxy = tcp_proxy(cluster.members[0].settings.client_port)
    proxy.stall_after(STALLS_AFTER)
    return proxy


class OperatorUnderTest:
    """A running `etcd-dr operator`, killed at the end of a `with`. `through` is a command that starts it."""

    def __init__(self, directory: Path, config: dict[str, Any], *, through: Sequence[str] = ()) -> None:
        self.directory = directory
        self.config_file = directory / "etcd-dr.yaml"
        self.config_file.write_text(yaml.safe_dump(config))
        self.log_file = directory / "operator.log"
        command = Path(sys.executable).with_name("etcd-dr")
        self.process = start_child([*through, command, "operator", "--config", self.config_file], log=self.log_file)

    @property
    def events(self) -> list[dict[str, object]]:
        whole_lines, _, _ = self.log_file.read_text().rpartition("\n")  # the last one may be on its way
        return [json.loads(line) for line in whole_lines.splitlines()]

    def of(self, event: str) -> list[dict[str, object]]:
        return [told for told in self.events if told["event"] == event]

    def wait_for(
        self, condition: Callable[[], object], what: str, *, seconds: float = DEADLINE_SECONDS, every: float = 0.05
    ) -> None:
        """Look again every so many seconds until the condition holds, or fail with the log."""
        end = time.monotonic() + seconds
        while not condition():
            assert self.process.poll() is None, f"the operator ended: {self.log_file.read_text()[-3000:]}"
            assert time.monotonic() < end, f"no {what}: {self.log_file.read_text()[-3000:]}"
            time.sleep(every)

    def get(self, path: str) -> str:
        self.wait_for(lambda: self.of("operator.started"), "start")  # its first jobs may be through before it says so
        address = self.of("operator.started")[0]["listen"]
        with urllib.request.urlopen(f"http://{address}{path}", timeout=30) as response:
            return response.read().decode()

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=40)

    def wait_for_event(self, event: str, *, times: int = 1) -> None:
        self.wait_for(lambda: len(self.of(event)) >= times, event)

    def wait_for_metrics(self, *lines: str) -> None:
        """Wait until one scrape has all of these, each without its `etcd_dr_`."""

        def has_all() -> bool:
            scraped = self.get("/metrics")
            return all(f"etcd_dr_{line}" in scraped for line in lines)

        self.wait_for(has_all, f"metrics {lines}", every=0.2)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
