"""The properties of a node (name, address, directories, keys and configuration), its faults and its logs.

`node.path("/var/lib/etcd")` returns the local path for a path on the node. Files under /var (EPHEMERAL) survive a
reboot. The rest of the root file system is recreated at every boot.
"""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from real.peers.talos.etcd_rpc import EtcdClient
from real.peers.talos.faults import Faults
from real.peers.talos.machine_config import MachineConfig, lookup
from real.peers.talos.pki import Authority
from real.peers.talos.settings import MachineType, TalosRelease, TalosSettings
from real.peers.talos.validation import validate_config

_PLAIN_TIME = "%Y/%m/%d %H:%M:%S"
_PLAIN_STAMP = r"(?m)\d{4}/\d\d/\d\d \d\d:\d\d:\d\d"
ETCD_DIRECTORY = "/var/lib/etcd"
RECOVERY_SNAPSHOT = "/var/lib/etcd.snapshot"
DISK_BYTES = 100 << 30
DEFAULT_MAC_ADDRESS = "52:54:00:12:34:56"
API_PORT = 50_000
CLIENT_PORT = 2379
PEER_PORT = 2380


@dataclass(eq=False, slots=True)
class Node:
    """A node's identity and resources. `cluster` returns all nodes with the same Talos CA, including this one."""

    settings: TalosSettings
    index: int
    hostname: str
    address: str
    directory: Path
    mac_address: str
    authority: Authority
    etcd_tls: TlsFiles
    etcd_context: ssl.SSLContext
    faults: Faults
    cluster: Callable[[], list[Node]]
    kubeconfig: Callable[[], str]
    config: MachineConfig
    listed_api_servers: Sequence[str] = ()
    """The addresses that the API server at the Kubernetes endpoint last listed during this boot."""
    has_mounted_volumes: bool = True
    """False early in a boot, when /var is still an empty directory."""

    @property
    def machine_config(self) -> str:
        return self.config.text

    @property
    def machine_type(self) -> MachineType:
        return self.config.machine_type

    def validate(self, text: str) -> MachineConfig:
        """Parse a new configuration for this node. Raises InvalidConfig."""
        return validate_config(text, talosctl=self.settings.talosctl, release=self.release, mode=self.settings.mode)

    def keeps_identity(self, config: MachineConfig) -> bool:
        """Return whether the node's CAs, type, host name and address would be the same with this configuration."""
        return (
            config.talos_ca == self.config.talos_ca
            and config.etcd_ca == self.config.etcd_ca
            and config.kubernetes_ca == self.config.kubernetes_ca
            and config.machine_type == self.machine_type
            and config.hostname in (None, self.hostname)
            and config.select_address(dhcp_address=self.address, mac_address=self.mac_address) == self.address
        )

    @property
    def release(self) -> TalosRelease:
        return self.settings.release

    @property
    def is_control_plane(self) -> bool:
        return self.machine_type != "worker"

    @property
    def reaches_discovery_service(self) -> bool:
        is_disabled = lookup(self.config.main, "cluster.discovery.registries.service.disabled")
        return self.config.enables_discovery and not is_disabled and not self.settings.is_air_gapped

    def discovered_nodes(self) -> list[Node]:
        if self.reaches_discovery_service:
            return [node for node in self.cluster() if node.reaches_discovery_service]
        return [self] if self.config.enables_discovery else []

    def endpoints(self) -> dict[str, list[str]]:
        """Return the control-plane addresses that the node knows, by the ID of their Endpoint resource."""
        static = {"static": self.config.static_endpoints} if self.config.find("StaticEndpointsConfig") else {}
        return static | {
            "controlplane": [self.config.endpoint_host],
            "discovery": [node.address for node in self.discovered_nodes() if node.is_control_plane],
            "kube-apiserver": list(self.listed_api_servers),
        }

    def control_planes(self) -> list[str]:
        """Return the addresses at which the node looks for etcd (internal/pkg/etcd/endpoints.go)."""
        addresses = {address for known in self.endpoints().values() for address in known}
        return sorted((address for address in addresses if address.startswith("127.")), key=ip_address)

    def issue_api_certificate(self) -> TlsFiles:
        """Issue the certificate for one boot. It is valid from this second (controllers/secrets/api.go)."""
        pair = self.authority.issue(
            self.hostname,
            organizations=("os:impersonator",),
            addresses=(self.address, "127.0.0.1"),
            names=(self.hostname, "talos", "talos.default"),
            valid_from=self.now(),
        )
        return pair.write(self.directory / "pki", "apid", ca=self.authority.certificate)

    @property
    def peer_url(self) -> str:
        return f"https://{self.address}:{PEER_PORT}"

    @property
    def client_url(self) -> str:
        return f"https://{self.address}:{CLIENT_PORT}"

    @property
    def initial_cluster(self) -> str:
        """The `--initial-cluster` value for a cluster that has only this node."""
        return f"{self.hostname}={self.peer_url}"

    def path(self, path: str) -> Path:
        """Return the local path for a path on the node."""
        return self.directory / "rootfs" / path.lstrip("/")

    @property
    def free_bytes(self) -> int:
        """The free space on /var, which is half the disk unless a fault overrides it."""
        return DISK_BYTES // 2 if self.faults.var_available_bytes is None else self.faults.var_available_bytes

    def to_node_paths(self, text: str) -> str:
        """Replace the local paths in `text`, such as an error message, with paths on the node."""
        return text.replace(str(self.directory / "rootfs"), "")

    def log_file(self, service: str) -> Path:
        """Return the log file of a service, such as `etcd`, `machined`, `kubelet` or `controller-runtime`."""
        return self.directory / "log" / f"{service}.log"

    @property
    def etcd_log(self) -> Path:
        return self.log_file("etcd")

    @property
    def machined_log(self) -> Path:
        return self.log_file("machined")

    def now(self) -> datetime:
        """Return the current time on this node's clock."""
        return datetime.now(UTC) + timedelta(seconds=self.faults.clock_skew)

    def log(self, line: str, *, prefix: str = "[talos] ", ago: timedelta = timedelta()) -> None:
        """Append to machined's log in the release's format. In container mode, Go's logger adds a second timestamp."""
        timestamp = self.now() - ago
        stamp = f"{timestamp:%Y/%m/%d %H:%M:%S}"
        machined_stamp = f"{stamp}.{timestamp.microsecond:06} " if self.release.has_machined_timestamps else ""
        go_stamp = f"{stamp} " if self.settings.mode == "container" else ""
        with self.machined_log.open("a") as log:
            log.write(f"{machined_stamp}{prefix}{go_stamp}{line}\n")

    def log_apid(self, line: str) -> None:
        """Append to apid's log, which has timestamps in all releases (internal/app/apid/main.go)."""
        with self.log_file("apid").open("a") as log:
            log.write(f"{self.now():%Y/%m/%d %H:%M:%S.%f} log.go:98: {line}\n")

    def log_controller(self, controller: str, message: str, *, level: str = "WARN", **fields: str) -> None:
        """Append a controller message in the format of zap's development encoder (pkg/logging)."""
        entry = json.dumps({"component": "controller-runtime", "controller": controller, **fields})
        with self.log_file("controller-runtime").open("a") as log:
            log.write(f"{_iso(self.now())} {level} {message} {entry}\n")

    def log_kubelet(self, message: str, *, times: Sequence[datetime] = (), **fields: str) -> None:
        """Append a kubelet message once for each of `times`. On Talos, the kubelet logs JSON with Unix milliseconds."""
        entry = {"caller": "kubelet/kubelet.go", "msg": message, **({} if "err" in fields else {"v": 0}), **fields}
        with self.log_file("kubelet").open("a") as log:
            for timestamp in times or (self.now(),):
                line = {"ts": timestamp.timestamp() * 1000, **entry}
                log.write(json.dumps(line, separators=(",", ":")) + "\n")

    def backdate_logs(self, duration: timedelta) -> None:
        """Move the timestamps in the Talos and kubelet logs into the past. The log of the real etcd is not changed."""

        def iso(time: re.Match[str]) -> str:
            return _iso(datetime.fromisoformat(time[0]) - duration)

        def plain(time: re.Match[str]) -> str:
            return f"{datetime.strptime(time[0], _PLAIN_TIME) - duration:{_PLAIN_TIME}}"

        def milliseconds(time: re.Match[str]) -> str:
            return f"{time[1]}{float(time[2]) - duration.total_seconds() * 1000}"

        for service, stamp, shift in (
            ("apid", _PLAIN_STAMP, plain),
            ("machined", _PLAIN_STAMP, plain),
            ("controller-runtime", r"(?m)^\d{4}-\S+Z", iso),
            ("kubelet", r'(?m)^(\{"ts":)([\d.]+)', milliseconds),
        ):
            log = self.log_file(service)
            if log.exists():
                log.write_text(re.sub(stamp, shift, log.read_text()))

    def etcd_client(self, address: str | None = None) -> EtcdClient:
        """Return a client for the etcd member on this node, or at `address`. The caller closes it."""
        return EtcdClient(address or self.address, CLIENT_PORT, context=self.etcd_context)

    @property
    def etcd_directory_is_empty(self) -> bool:
        directory = self.path(ETCD_DIRECTORY)
        try:
            return not any(directory.iterdir())
        except FileNotFoundError:
            return True


def _iso(timestamp: datetime) -> str:
    return f"{timestamp:%Y-%m-%dT%H:%M:%S}.{timestamp.microsecond // 1000:03}Z"
