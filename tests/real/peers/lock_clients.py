"""Clients that hold a lock in a local etcd cluster, and that report whether they rely on it."""

from __future__ import annotations

import signal
import subprocess
import threading
import time
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from etcd_dr.errors import EtcdError
from real.peers.local_cluster import EtcdGateway, LocalCluster, to_base64


class LockClient(Protocol):
    name: str

    @property
    def has_lock(self) -> bool: ...

    def release(self) -> None: ...

    def close(self) -> None: ...


class EtcdctlLock:
    """A running `etcdctl lock`. It prints its key when it has the lock, and exits when its session has ended."""

    def __init__(self, lock: str, *, ttl_seconds: int, output: Path, environment: Mapping[str, str]) -> None:
        self.name = output.stem
        self._output = output
        with output.open("wb") as file:
            command = ["etcdctl", "lock", f"--ttl={ttl_seconds}", lock]
            self._process = subprocess.Popen(command, env=environment, stdout=file, stderr=subprocess.DEVNULL)

    @property
    def has_lock(self) -> bool:
        return bool(self._output.read_text()) and self._process.poll() is None

    def release(self) -> None:
        self._process.send_signal(signal.SIGINT)
        self._process.wait(60)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()


class NamedLeader:
    """Holds a key with a fixed name as Patroni does. It leads whenever the key has its name, and renews every TTL/3.

    After `release`, it keeps running like a standby, but no longer competes for a free key.
    """

    def __init__(self, key: str, name: str, *, ttl_seconds: int, cluster: LocalCluster) -> None:
        self.name = name
        self._key = to_base64(key.encode())
        self._value = to_base64(name.encode())
        self._ttl_seconds = ttl_seconds
        self._cluster = cluster
        self._lease = ""
        self._leads_until = 0.0
        self._competes = True
        self._mutex = threading.Lock()
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    @property
    def has_lock(self) -> bool:
        return time.monotonic() < self._leads_until

    def release(self) -> None:
        with self._mutex, self._connect() as gateway:
            self._competes = False
            self._leads_until = 0.0
            gateway.call_with_retries("/v3/kv/deleterange", {"key": self._key})

    def close(self) -> None:
        self._is_closed.set()
        self._thread.join()

    def _connect(self) -> EtcdGateway:
        return self._cluster.members[-1].gateway()

    def _run(self) -> None:
        while not self._is_closed.wait(self._ttl_seconds / 3 if self.has_lock else 0.2):
            with self._mutex, suppress(EtcdError), self._connect() as gateway:
                sent_at = time.monotonic()
                self._leads_until = sent_at + self._ttl_seconds if self._lead(gateway) else 0.0

    def _lead(self, gateway: EtcdGateway) -> bool:
        renewed = gateway.call("/v3/lease/keepalive", {"ID": self._lease}) if self._lease else {}
        if not renewed.get("result", {}).get("TTL"):
            self._lease = gateway.call("/v3/lease/grant", {"TTL": self._ttl_seconds})["ID"]
        records = gateway.call("/v3/kv/range", {"key": self._key}).get("kvs", ())
        if records and b64decode(records[0].get("value", "")) == self.name.encode():
            condition = {"target": "VALUE", "value": self._value}
        elif not records and self._competes:
            condition = {"target": "CREATE", "create_revision": 0}
        else:
            return False
        put = {"request_put": {"key": self._key, "value": self._value, "lease": self._lease}}
        response = gateway.call("/v3/kv/txn", {"compare": [{"key": self._key, **condition}], "success": [put]})
        return bool(response.get("succeeded"))
