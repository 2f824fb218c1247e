"""What a node is and has, for those that act on it: names, addresses, directories, keys, and its faults.

`/var/lib/etcd` on the node is `node.path("/var/lib/etcd")` here. What survives a reboot lies below `var` (EPHEMERAL);
the rest of the root file system is laid anew at every boot.
"""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from real.peers.talos.etcd_rpc import EtcdClient
from real.peers.talos.faults import Faults
from real.peers.talos.settings import MachineType, TalosRelease, TalosSettings

_PLAIN_TIME, _PLAIN_STAMP = "%Y/%m/%d %H:%M:%S", r"(?m)\d{4}/\d\d/\d\d \d\d:\d\d:\d\d"
ETCD_DIRECTORY = "/var/lib/etcd"
RECOVERY_SNAPSHOT = "/var/lib/etcd.snapshot"
DISK_BYTES = 100 << 30
API_PORT = 50_000
CLIENT_PORT = 2379
PEER_PORT = 2380


@dataclass(frozen=True, slots=True)
class Node:
    """One node's identity and means; `cluster` lists all nodes, itself included."""

    settings: TalosSettings
    index: int
    hostname: str
    address: str
    machine_type: MachineType
    directory: Path
    etcd_tls: TlsFiles
    etcd_context: ssl.SSLContext
    faults: Faults
    cluster: Callable[[], list[Node]]
    kubeconfig: Callable[[], str]
    machine_config: str

    @property
    def release(self) -> TalosRelease:
        return self.settings.release

    @property
    def is_control_plane(self) -> bool:
        return self.machine_type != "worker"

    def control_planes(self) -> list[str]:
        """Return the addresses of the control plane, its own included where it is of it."""
        return [node.address for node in self.cluster() if node.is_control_plane]

    @property
    def peer_url(self) -> str:
        return f"https://{self.address}:{PEER_PORT}"

    @property
    def client_url(self) -> str:
        return f"https://{self.address}:{CLIENT_PORT}"

    @property
    def initial_cluster(self) -> str:
        """The node alone, as etcd's flag has it."""
        return f"{self.hostname}={self.peer_url}"

    def path(self, path: str) -> Path:
        """Return where a path of the node lies on this machine."""
        return self.directory / "rootfs" / path.lstrip("/")

    @property
    def free_bytes(self) -> int:
        """What is free on /var: half of a large disk, or what the faults leave."""
        return DISK_BYTES // 2 if self.faults.var_available_bytes is None else self.faults.var_available_bytes

    def as_on_the_node(self, text: str) -> str:
        """Undo `path` in a text, such as a program's complaint."""
        return text.replace(str(self.directory / "rootfs"), "")

    def log_file(self, service: str) -> Path:
        """Return where the log of a service is written, `etcd`, `machined`, `kubelet` or `controller-runtime`."""
        return self.directory / "log" / f"{service}.log"

    @property
    def etcd_log(self) -> Path:
        return self.log_file("etcd")

    @property
    def machined_log(self) -> Path:
        return self.log_file("machined")

    def now(self) -> datetime:
        """Return the time by this node's clock."""
        return datetime.now(UTC) + timedelta(seconds=self.faults.clock_skew)

    def log(self, line: str, *, prefix: str = "[talos] ", ago: timedelta = timedelta()) -> None:
        """Write into machined's log, with the time in front where the release has it; in a container Go adds its own."""
        moment = self.now() - ago
        stamp = f"{moment:%Y/%m/%d %H:%M:%S}"
        first = f"{stamp}.{moment.microsecond:06} " if self.release.dates_lines_of_machined else ""
        own = f"{stamp} " if self.settings.mode == "container" else ""
        with self.machined_log.open("a") as log:
            log.write(f"{first}{prefix}{own}{line}\n")

    def log_of_apid(self, line: str) -> None:
        """Write into apid's log, which has had times in all releases (internal/app/apid/main.go)."""
        with self.log_file("apid").open("a") as log:
            log.write(f"{self.now():%Y/%m/%d %H:%M:%S.%f} log.go:98: {line}\n")

    def log_of_controller(self, controller: str, message: str, **fields: str) -> None:
        """Write what a controller says, as zap's development encoder does (pkg/logging)."""
        told = json.dumps({"component": "controller-runtime", "controller": controller, **fields})
        with self.log_file("controller-runtime").open("a") as log:
            log.write(f"{_iso(self.now())} WARN {message} {told}\n")

    def log_of_kubelet(self, message: str, *, times: Sequence[datetime] = (), **fields: str) -> None:
        """Write a line of the kubelet, which logs JSON on Talos, with milliseconds since 1970; once for each time."""
        told = {"caller": "kubelet/kubelet.go", "msg": message, **({} if "err" in fields else {"v": 0}), **fields}
        with self.log_file("kubelet").open("a") as log:
            for moment in times or (self.now(),):
                line = {"ts": moment.timestamp() * 1000, **told}
                log.write(json.dumps(line, separators=(",", ":")) + "\n")

    def date_logs_back(self, length: timedelta) -> None:
        """Make what Talos and the kubelet said so far so much older; etcd writes its log itself."""

        def iso(time: re.Match[str]) -> str:
            return _iso(datetime.fromisoformat(time[0]) - length)

        def plain(time: re.Match[str]) -> str:
            return f"{datetime.strptime(time[0], _PLAIN_TIME) - length:{_PLAIN_TIME}}"

        def milliseconds(time: re.Match[str]) -> str:
            return f"{time[1]}{float(time[2]) - length.total_seconds() * 1000}"

        for service, stamp, back in (
            ("apid", _PLAIN_STAMP, plain),
            ("machined", _PLAIN_STAMP, plain),
            ("controller-runtime", r"(?m)^\d{4}-\S+Z", iso),
            ("kubelet", r'(?m)^(\{"ts":)([\d.]+)', milliseconds),
        ):
            log = self.log_file(service)
            if log.exists():
                log.write_text(re.sub(stamp, back, log.read_text()))

    def etcd_client(self, address: str | None = None) -> EtcdClient:
        """Return a connection to this node's etcd, or to that at another address; the caller closes it."""
        return EtcdClient(address or self.address, CLIENT_PORT, context=self.etcd_context)

    @property
    def etcd_directory_is_empty(self) -> bool:
        directory = self.path(ETCD_DIRECTORY)
        return not directory.is_dir() or not any(directory.iterdir())


def _iso(moment: datetime) -> str:
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{moment.microsecond // 1000:03}Z"
