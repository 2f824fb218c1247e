"""PostgreSQL servers that Patroni manages through a local etcd cluster, and an application that writes to them."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import threading
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from etcd_dr.adapters.programs import free_ports
from fakes.polling import eventually
from real.peers.local_cluster import LocalCluster
from real.peers.server import Server
from real.programs import tools_directory
from skips import skip_for_missing_program
from tools import patroni

SCOPE = "orders"
PREFIX = f"/service/{SCOPE}/"
# PostgreSQL refuses to run as root. In a user namespace, it has another ID, but can still use root's files.
_NOT_AS_ROOT = ("unshare", "--user", "--map-user=65534", "--map-group=65534") if os.geteuid() == 0 else ()
# A primary that loses etcd keeps serving for `retry_timeout`, which must outlast a restore on a slow machine.
_TIMING = {"ttl": 200, "loop_wait": 1, "retry_timeout": 95}


def require_patroni() -> Path:
    """Return the directory with the programs of Patroni and PostgreSQL."""
    programs = tools_directory() / patroni.NAME / "bin"
    if not programs.is_dir():
        skip_for_missing_program("Patroni is not installed: run `make tools SUITE=clients`")
    return programs


class PatroniNode(Server):
    def __init__(self, directory: Path, *, etcd: LocalCluster, programs: Path, settings: dict[str, Any]) -> None:
        super().__init__(directory)
        self.name = directory.name
        self.config = directory / "patroni.yml"
        self.sql_port = 0
        self._has_run = False
        self._etcd = etcd
        self._programs = programs
        self._settings = settings

    def choose_ports(self) -> None:
        self.port, self.sql_port = free_ports(2)

    def command_line(self) -> list[str | Path]:
        self.config.write_text(json.dumps(self._document()))
        return [*_NOT_AS_ROOT, self._programs / "patroni", self.config]

    def environ(self) -> dict[str, str]:
        return {"PATH": f"{self._programs}:{os.environ['PATH']}", "HOME": str(self.directory), "LC_ALL": "C"}

    def is_ready(self) -> bool:
        status = self.status()
        if self._has_run:  # There may be no primary from which to stream.
            return status.get("state") == "running" and "dcs_last_seen" in status
        return status.get("replication_state") == "streaming" or self.is_leader()

    def status(self, path: str = "/patroni") -> dict[str, Any]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{self.port}{path}", timeout=10) as response:
                return json.load(response)
        except OSError:
            return {}

    def is_leader(self) -> bool:
        return bool(self.status("/primary"))

    def is_writable(self) -> bool:
        return self.sql("select pg_is_in_recovery()") == "f"

    def sql(self, statement: str) -> str | None:
        """Return the result, or None if the statement has failed."""
        connection = f"host=127.0.0.1 port={self.sql_port} user=postgres connect_timeout=5"
        command = [self._programs / "psql", connection, "-XqAtc", statement]
        try:
            result = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False)
        except subprocess.TimeoutExpired:
            return None
        return None if result.returncode else result.stdout.strip()

    def control(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self._programs / "patronictl", "-c", self.config, *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=self.environ())

    def stop(self) -> None:
        """Stop Patroni as systemd would. Unless it is paused, it stops PostgreSQL."""
        assert self._process is not None
        self._process.terminate()
        self._process.wait(200)
        self._has_run = True

    def await_cycles(self, count: int) -> None:
        """Wait until Patroni has read etcd this many times."""
        for _ in range(count):
            last_seen = self.status().get("dcs_last_seen", 0)
            eventually(lambda seen=last_seen: self.status().get("dcs_last_seen", 0) > seen, interval_seconds=0.3)

    def kill(self) -> None:
        super().kill()
        with contextlib.suppress(OSError, ValueError):  # Patroni detaches PostgreSQL.
            os.kill(int((self.directory / "data" / "postmaster.pid").read_text().split()[0]), signal.SIGQUIT)

    def _document(self) -> dict[str, Any]:
        tls = self._etcd.client_tls
        api = f"127.0.0.1:{self.port}"
        address = f"127.0.0.1:{self.sql_port}"
        return {
            "scope": SCOPE,
            "name": self.name,
            "watchdog": {"mode": "off"},
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {
                "hosts": [endpoint.removeprefix("https://") for endpoint in self._etcd.endpoints],
                "protocol": "https",
                "cacert": str(tls.ca),
                "cert": str(tls.certificate),
                "key": str(tls.key),
            },
            "bootstrap": {
                "initdb": ["data-checksums", "no-sync"],
                "dcs": {**_TIMING, "postgresql": {"use_pg_rewind": True}, **self._settings},
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.directory / "data"),
                "pgpass": str(self.directory / "pgpass"),
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "authentication": {
                    "superuser": {"username": "postgres", "password": "test"},
                    "replication": {"username": "replicator", "password": "test"},
                },
                "pg_hba": [f"host {database} all 127.0.0.1/32 trust" for database in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
            },
        }


class OrderWriter:
    """Inserts rows on whichever server accepts them, as an application behind a load balancer would.

    `committed` has the acknowledged rows. `max_primaries` is the most servers that have accepted a row in one round.
    """

    def __init__(self, nodes: Sequence[PatroniNode]) -> None:
        self.committed: set[int] = set()
        self.max_primaries = 0
        self.rounds = 0
        self._nodes = nodes
        self._is_stopped = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopped.set()
        self._thread.join()

    def _write(self) -> None:
        while not self._is_stopped.wait(0.1):
            rows = {self.rounds * len(self._nodes) + index: node for index, node in enumerate(self._nodes)}
            accepted = {row for row, node in rows.items() if node.sql(f"insert into orders values ({row})") is not None}
            self.committed |= accepted
            self.max_primaries = max(self.max_primaries, len(accepted))
            self.rounds += 1


@contextlib.contextmanager
def patroni_pair(directory: Path, etcd: LocalCluster, **settings: Any) -> Iterator[tuple[PatroniNode, PatroniNode]]:
    """Yield the primary `pg1` and the standby `pg2`, which have an empty table `orders`."""
    options = {"etcd": etcd, "programs": require_patroni(), "settings": settings}
    with PatroniNode(directory / "pg1", **options) as first, PatroniNode(directory / "pg2", **options) as second:
        yield first, second
