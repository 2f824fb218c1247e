"""Decides which of the TLS files in a node's flags are really used. Files are identified by their flags.

etcd 3.4 and 3.5 behave as follows (tests/real/test_tls_use.py):

- The client files are opened only if a client or metrics listener uses TLS.
- The peer files are always opened, but their certificates are verified only on a connection to a TLS peer URL.
- With `--auto-tls` or `--peer-auto-tls`, a certificate and key take precedence. Without them, the CA file is ignored.
- Clients must present a certificate if either `--trusted-ca-file` or `--client-cert-auth` is set.

kube-apiserver always opens its files for etcd, even for plain URLs. If a setting is unknown, its files count as used.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport

CLIENT_FILES = frozenset({"cert-file", "key-file", "trusted-ca-file"})
PEER_FILES = frozenset({"peer-cert-file", "peer-key-file", "peer-trusted-ca-file"})
CA_FLAGS = {
    "cert-file": "trusted-ca-file",
    "peer-cert-file": "peer-trusted-ca-file",
    "etcd-certfile": "trusted-ca-file",  # etcd must trust kube-apiserver's client certificate.
}
"""The CA file that must accept each certificate."""
_CLIENT_LISTENERS = ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")
_TRUE = ("1", "t", "true")  # Go's strconv.ParseBool


def uses_tls(url: str) -> bool:
    return url.lower().startswith(("https://", "unixs:"))


def unopened_files(node: NodeReport) -> frozenset[str]:
    """Return the flags whose files need not exist for etcd to start."""
    etcd = node.etcd
    if etcd is None or etcd.uncertainty:
        return frozenset()
    flags = {f"{prefix}trusted-ca-file" for prefix in ("", "peer-") if _generates_certificate(etcd, prefix)}
    if not any(uses_tls(url) for listener in _CLIENT_LISTENERS for url in etcd.urls(listener)):
        flags |= CLIENT_FILES
    return frozenset(flags)


def unverified_files(node: NodeReport, *, peer_urls: Iterable[str], client_urls: Iterable[str] = ()) -> frozenset[str]:
    """Return the flags whose certificates no known connection depends on, so that they can be invalid.

    `peer_urls` are the URLs of the cluster's members, and `client_urls` are further URLs that clients connect to.
    """
    flags = set(unopened_files(node))
    api_server_urls = tuple(_api_server_urls(node))
    if api_server_urls and not any(map(uses_tls, api_server_urls)):
        flags |= {"etcd-certfile", "etcd-cafile"}
    etcd = node.etcd
    if etcd is None or etcd.uncertainty:
        return frozenset(flags)

    dialed = (*etcd.urls("advertise-client-urls"), *client_urls, *api_server_urls)
    listeners = (*etcd.urls("listen-client-urls"), *etcd.urls("listen-client-http-urls"))
    if not any(map(uses_tls, listeners)) or not _requires_tls(listeners, dialed):
        flags |= CLIENT_FILES
    if not _requires_tls(etcd.urls("listen-peer-urls"), (*etcd.urls("initial-advertise-peer-urls"), *peer_urls)):
        flags |= PEER_FILES
    is_own_client = any(url in (*listeners, *etcd.urls("advertise-client-urls")) for url in api_server_urls)
    verifies_clients = etcd.settings.get("trusted-ca-file") or _is_enabled(etcd, "client-cert-auth")
    if is_own_client and not verifies_clients:
        flags.add("etcd-certfile")
    return frozenset(flags)


def _requires_tls(listeners: tuple[str, ...], dialed: Iterable[str]) -> bool:
    has_only_tls = bool(listeners) and all(map(uses_tls, listeners))
    return has_only_tls or any(map(uses_tls, dialed))


def _api_server_urls(node: NodeReport) -> Iterator[str]:
    """Yield the etcd URLs of the node's kube-apiserver, or nothing if they are unknown."""
    setup = node.api_server or node.other_api_server
    if setup is None or not setup.etcd_servers:
        return
    yield from setup.etcd_servers
    for manifest in node.manifests.value or ():
        for override in filter(None, manifest.settings.get("etcd-servers-overrides", "").split(",")):
            yield from override.partition("#")[2].split(";")


def _generates_certificate(etcd: LaunchConfig, prefix: str) -> bool:
    has_files = etcd.settings.get(f"{prefix}cert-file") or etcd.settings.get(f"{prefix}key-file")
    return _is_enabled(etcd, f"{prefix}auto-tls") and not has_files


def _is_enabled(etcd: LaunchConfig, flag: str) -> bool:
    return etcd.settings.get(flag, "").lower() in _TRUE
