"""Finds the members of a kubeadm cluster from the static pod manifests on this machine (`etcd.kubeadm`).

The manifests give the client certificate and one member, and that member lists the others. Neither the Kubernetes API
nor a configured address is involved, so the same settings work after the machines were replaced.

The addresses are remembered in a temporary file, so that a restarted process finds the other members while the local
member is down. Only TLS addresses are used, so a member must always prove its identity with a certificate.
"""

from __future__ import annotations

import os
import posixpath
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

from etcd_dr.adapters.kubeadm.node_mounts import locate_node_path, node_files_root
from etcd_dr.adapters.member_routing import ListMembers, MemberRoutes
from etcd_dr.concurrency import run_all, start_task
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.kubeadm.pod_access import PERMISSION_HINT, mount_hint
from etcd_dr.domain.members.urls import is_loopback
from etcd_dr.domain.nodes.kubernetes_paths import DEFAULT_CERTIFICATES_DIRECTORY, MANIFESTS_DIRECTORY
from etcd_dr.domain.snapshots.static_pod_files import Container, parse_static_pod
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint

_REFRESH_SECONDS = 15.0
_MAX_ADDRESSES = 16
_MAX_ADDRESS_FILE_BYTES = 1 << 16
_NO_ENDPOINT = "https://localhost:2379"  # Connecting raises the error that explains why no member is known.


@dataclass(frozen=True, slots=True)
class _NodeSettings:
    """The etcd settings in a node's manifests. `peers` were the members when the node joined, and may be outdated."""

    urls: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    cacert: str = f"{DEFAULT_CERTIFICATES_DIRECTORY}/etcd/ca.crt"
    cert: str = f"{DEFAULT_CERTIFICATES_DIRECTORY}/etcd/healthcheck-client.crt"
    key: str = f"{DEFAULT_CERTIFICATES_DIRECTORY}/etcd/healthcheck-client.key"


@cache
def get_shared_members(configured: EtcdSection) -> KubeadmMembers:
    """Return the members for these settings. All callers in this process share them."""
    address_file = Path(tempfile.gettempdir()) / f"etcd-dr-members-{os.geteuid()}"
    return KubeadmMembers(configured, manifests=Path(MANIFESTS_DIRECTORY), address_file=address_file)


class KubeadmMembers(MemberRoutes):
    """A thread-safe view of the members. Configured endpoints and certificates take precedence."""

    def __init__(
        self,
        configured: EtcdSection,
        *,
        manifests: Path,
        address_file: Path,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(configured)
        self._manifests = manifests
        self._address_file = address_file
        self._monotonic = monotonic
        self._refresh_lock = threading.Lock()
        self._refreshed_at: float | None = None
        self._node = _read_node_settings(manifests) or _NodeSettings()
        self._known = _read_addresses(address_file)
        self._endpoints = _unique(self._node.urls, self._known)

    def section(self) -> EtcdSection:
        """Return the settings with the node's certificates. Raises ConfigError if they cannot be determined."""
        configured = self._configured
        if not configured.endpoints and not self._endpoints:
            raise ConfigError(
                "cannot find etcd: this machine has no readable manifest of etcd or kube-apiserver that names it",
                subject=str(self._manifests),
                next_step=hint(
                    "Run the command as root on a kubeadm control-plane node, or specify a node with --ssh-node "
                    "ADDRESS.",
                    "In the operator's pod, set the Helm value `kubeadm: true`.",
                    PERMISSION_HINT if node_files_root() else None,
                ),
            )
        node = self._node
        files = {} if configured.cacert else {"cacert": _locate_tls_file(node.cacert)}
        if configured.cert is None:
            files |= {"cert": _locate_tls_file(node.cert), "key": _locate_tls_file(node.key)}
        return configured.model_copy(update=files)

    def endpoints(self, list_members: ListMembers) -> tuple[str, ...]:
        """Return the members' client URLs. Only the first call waits for the members to respond."""
        if self._configured.endpoints:
            return self._configured.endpoints
        if self._refreshed_at is None:
            self.refresh(list_members)
        elif self._is_due() and not self._refresh_lock.locked():
            start_task(self.refresh, list_members)
        return self._endpoints or (_NO_ENDPOINT,)

    def _is_due(self) -> bool:
        return self._refreshed_at is None or self._monotonic() - self._refreshed_at >= _REFRESH_SECONDS

    def refresh(self, list_members: ListMembers) -> None:
        """Query the members again, unless that was done recently. If none responds, the endpoints are kept."""
        with self._refresh_lock:
            if not self._is_due():
                return
            self._node = _read_node_settings(self._manifests) or self._node  # A recovery moves the manifests away.
            self._endpoints = self._endpoints or self._node.urls
            lists = _query(_unique(self._node.urls, self._known), list_members)
            lists = lists or _query(self._node.peers, list_members)
            if listed := _unique(*map(_client_urls, lists)):
                self._endpoints = listed
                # A first node that lost its data starts a new cluster of one. Its list must not hide the real members.
                is_alone = all(len(members) == 1 for members in lists)
                self._remember(_unique(listed, self._known) if is_alone else listed)
            self._refreshed_at = self._monotonic()

    def _remember(self, addresses: tuple[str, ...]) -> None:
        if addresses == self._known:
            return
        self._known = addresses
        with suppress(OSError):  # The file only helps after a restart.
            descriptor, temporary = tempfile.mkstemp(dir=self._address_file.parent, prefix=self._address_file.name)
            with os.fdopen(descriptor, "w") as file:
                file.write("\n".join(addresses))
            Path(temporary).replace(self._address_file)


def _locate_tls_file(path: str) -> Path:
    """Return the location of a node's file. In the operator's pod, raises ConfigError if the file is unreadable."""
    located = Path(locate_node_path(path))
    if node_files_root():
        try:
            os.close(os.open(located, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK))
        except OSError as error:
            advice = PERMISSION_HINT if isinstance(error, PermissionError) else mount_hint([os.path.realpath(path)])
            raise ConfigError(
                f"cannot read a TLS file for etcd from the pod's node: {error.strerror}",
                subject=path,
                next_step=advice or "Check that the file exists on the node.",
            ) from error
    return located


def _query(urls: Sequence[str], list_members: ListMembers) -> list[Sequence[Member]]:
    return [members for members in run_all(list_members, urls, limit=_MAX_ADDRESSES) if members]


def _client_urls(members: Sequence[Member]) -> list[str]:
    return sorted(url for member in members for url in _usable(member.client_urls)[:1])


def _usable(urls: Iterable[str]) -> tuple[str, ...]:
    """Return the TLS URLs. A loopback address does not lead to the member from a pod, so it is the last choice."""
    return tuple(sorted((url for url in urls if _is_tls_url(url)), key=is_loopback))


def _is_tls_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme == "https" and bool(parts.hostname) and parts.port is not None
    except ValueError:
        return False


def _unique(*groups: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(url for group in groups for url in group))[:_MAX_ADDRESSES]


def _read_addresses(path: Path) -> tuple[str, ...]:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        with os.fdopen(descriptor, errors="replace") as file:
            is_own = os.fstat(descriptor).st_uid == os.geteuid()  # Other users can write to the directory.
            return _unique(_usable(file.read(_MAX_ADDRESS_FILE_BYTES).split())) if is_own else ()
    except OSError:
        return ()


def _read_node_settings(manifests: Path) -> _NodeSettings | None:
    etcd = _read_container(manifests / "etcd.yaml")
    if etcd is not None and (urls := _usable(_split(etcd, "advertise-client-urls"))[:1]):
        port = urlsplit(urls[0]).port or 0
        peer_urls = _usable(entry.partition("=")[2] for entry in _split(etcd, "initial-cluster"))
        directory = posixpath.dirname(_host_path(etcd, "cert-file"))
        return _NodeSettings(
            urls=urls,
            peers=_unique(f"https://{join_host_port(urlsplit(url).hostname or '', port)}" for url in peer_urls),
            cacert=_host_path(etcd, "trusted-ca-file"),
            cert=f"{directory}/healthcheck-client.crt",
            key=f"{directory}/healthcheck-client.key",
        )
    api_server = _read_container(manifests / "kube-apiserver.yaml")
    if api_server is None:
        return None
    external_urls = tuple(url for url in _usable(_split(api_server, "etcd-servers")) if not is_loopback(url))
    if not external_urls:
        return None
    return _NodeSettings(
        urls=external_urls,
        cacert=_host_path(api_server, "etcd-cafile"),
        cert=_host_path(api_server, "etcd-certfile"),
        key=_host_path(api_server, "etcd-keyfile"),
    )


def _read_container(manifest: Path) -> Container | None:
    try:
        pod = parse_static_pod(manifest.read_bytes())
    except OSError:
        return None
    flags = ("advertise-client-urls", "etcd-servers")
    containers = pod.containers if pod is not None else ()
    return next((container for container in containers if any(map(container.values, flags))), None)


def _split(container: Container, flag: str) -> list[str]:
    return [item for value in container.values(flag) for item in value.split(",")]


def _host_path(container: Container, flag: str) -> str:
    path = next(reversed(container.values(flag)), "")
    return container.host_path(path) or path
