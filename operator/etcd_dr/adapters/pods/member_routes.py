"""Discovers the URLs, credentials and network routes of etcd members that run in a StatefulSet.

- Configured settings take precedence over discovered values, and Secrets are read only to fill in missing settings.
  Discovered credentials are kept only in memory.
- The StatefulSet is read on first use and then refreshed in the background to detect rotated Secrets and scaling. Only
  the first call waits for the API. While the API is unavailable, the last result is used.
- On this machine, a member's hostname might not resolve, or might resolve to another cluster. If this process runs
  inside the cluster, or the hostname has resolved to the pod's IP address, connections use the hostname directly. All
  other connections use a port-forward.
- Discovery errors are not raised until a connection is opened. Until a member has been discovered, the StatefulSet's
  name serves as a placeholder endpoint.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache, cached_property

from etcd_dr.adapters.connections import Endpoint, parse_endpoint
from etcd_dr.adapters.etcd_settings import EtcdConfigFile, EtcdSettings
from etcd_dr.adapters.member_routing import ListMembers, MemberRoutes
from etcd_dr.adapters.pods.port_forward import PortForward
from etcd_dr.adapters.pods.secrets import CredentialFinder
from etcd_dr.adapters.pods.statefulset import StatefulSetApi, open_statefulset
from etcd_dr.concurrency import UniqueTasks, start_call
from etcd_dr.config.connections import EtcdInPods, EtcdSection
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.pods.clients import PodEtcd
from etcd_dr.domain.pods.statefulset import StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, ConfigError, KubernetesError, MemberNotAsked
from etcd_dr.hints import ShellCommand, hint

_REFRESH_SECONDS = 15.0
_DIRECT_PROBE_SECONDS = 1.0
_FORWARD_DIAL_TIMEOUT = timedelta(seconds=8)  # three handshakes: API server, kubelet and etcd
_MAX_LISTED_STATEFULSETS = 20
_cache_lock = threading.Lock()


def get_shared_members(configured: EtcdInPods) -> StatefulSetMembers:
    """Return the cached member state for a StatefulSet. All callers in this process share it."""
    with _cache_lock:
        return _cached_members(configured)


@cache
def _cached_members(configured: EtcdInPods) -> StatefulSetMembers:
    return StatefulSetMembers(configured)


@dataclass(frozen=True)
class _MemberDiscovery:
    """The result of discovering the etcd members in a StatefulSet.

    `etcd` describes the member in the first pod. `hosts` maps hostnames and IP addresses to pod names.
    """

    section: EtcdSection
    fault: ConfigError | MemberNotAsked | None = None
    etcd: PodEtcd | None = None
    hosts: Mapping[str, str] = field(default_factory=dict)


class StatefulSetMembers(MemberRoutes):
    """A thread-safe view of the etcd members in a StatefulSet. The constructor reads the StatefulSet."""

    def __init__(self, configured: EtcdInPods, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        super().__init__(configured)
        self._pods = configured.pods
        self._monotonic = monotonic
        self._tasks = UniqueTasks()
        self._is_direct = False
        self._discovery = _MemberDiscovery(configured)
        self.refresh()

    def endpoints(self, list_members: ListMembers) -> tuple[str, ...]:
        return self._current_discovery().section.endpoints or (f"statefulset/{self._pods.statefulset}",)

    def section(self) -> EtcdSection:
        """Return the etcd connection settings, including the values discovered from the StatefulSet.

        Raises ConfigError or MemberNotAsked if discovery failed.
        """
        discovery = self._current_discovery()
        if (fault := discovery.fault) is not None:
            # Raise a copy, because raising the cached error repeatedly would keep extending its traceback.
            raise type(fault)(fault.message, subject=fault.subject, next_step=fault.next_step)
        return discovery.section

    @property
    def is_forwarded(self) -> bool:
        """Whether connections to the members use a port-forward through the API server.

        If no members have been discovered yet, this indicates whether a port-forward would be used.
        """
        return not self._is_direct

    def uses_port_forward(self) -> bool:
        urls = self._current_discovery().section.endpoints
        return any(self.locate(parse_endpoint(url)).tunnel is not None for url in urls)

    def raise_if_undiscovered(self) -> None:
        if self._discovery.etcd is None:
            self.section()

    def locate(self, endpoint: Endpoint) -> Endpoint:
        discovery = self._discovery
        host = url_host_port(endpoint.url)[0]
        if discovery.etcd is None or (pod := discovery.hosts.get(host) or discovery.etcd.pod_for_host(host)) is None:
            return endpoint
        etcd = replace(discovery.etcd, pod=pod)
        if self._is_direct:
            is_short = host in (pod, etcd.dns_names[-1])  # resolves only in the StatefulSet's namespace
            return replace(endpoint, alias=etcd.dns_names[0]) if is_short else endpoint
        container = etcd.statefulset.container["name"]
        is_loopback_closed = etcd.is_unreachable_by_port_forward(endpoint.port)
        tunnel = PortForward(
            self._api, pod, endpoint.port, url=endpoint.url, container=container, is_loopback_closed=is_loopback_closed
        )
        return replace(endpoint, tunnel=tunnel)

    def refresh(self) -> None:
        """Reload the StatefulSet and update the discovered connection settings.

        On failure, keep the previously discovered settings. If there are none, fall back to the configured settings if
        they are sufficient to connect.
        """
        self._refreshed_at = self._monotonic()
        configured = self._configured
        try:
            discovery = self._discover()
        except (KubernetesError, ConfigError) as error:
            is_sufficient = configured.endpoints and (
                configured.cacert or configured.skips_tls_verification or not _uses_tls(configured.endpoints)
            )
            discovery = _MemberDiscovery(configured, None if is_sufficient else self._discovery_error(error))
        if (
            self._discovery.etcd is None
            or self._discovery.fault is not None
            or (discovery.etcd and discovery.fault is None)
        ):
            self._discovery = discovery

    @cached_property
    def _api(self) -> StatefulSetApi:
        try:
            return open_statefulset(self._pods)
        except ConfigError as error:
            error.next_step = (
                "Use KUBECONFIG or --pods-kubeconfig FILE to specify a kubeconfig that works with kubectl. To "
                "select a context, use --pods-context NAME."
            )
            raise

    def _current_discovery(self) -> _MemberDiscovery:
        if self._monotonic() - self._refreshed_at > _REFRESH_SECONDS:
            self._tasks.start("refresh", self.refresh)
        return self._discovery

    def _discover(self) -> _MemberDiscovery:
        api = self._api
        configured = self._configured
        files = CredentialFinder(self._api)
        self._is_direct |= api.is_in_cluster
        report = api.report(with_volumes=False)
        if report.statefulset is None and self._discovery.etcd is not None:
            return self._discovery  # assume that it will be recreated with the same settings
        if report.statefulset is None or not report.statefulset.replicas:
            report = api.report()
        statefulset = report.statefulset or _reconstruct_statefulset(api, report)
        members = [
            _read_pod_etcd(statefulset, pod, report, files) for pod in report.members or [statefulset.pod_name(0)]
        ]
        self._is_direct = self._is_direct or _is_directly_reachable(members, report)

        if configured.endpoints:
            urls = configured.endpoints
            server_name = None
        else:
            urls, server_name = _client_urls(members, files)
        overrides: dict[str, object] = {"endpoints": urls, "server_name": configured.server_name or server_name}
        if not self._is_direct and "dial_timeout" not in configured.model_fields_set:
            overrides["dial_timeout"] = _FORWARD_DIAL_TIMEOUT
        try:
            overrides = overrides | self._credentials(members[0], files, uses_tls=_uses_tls(urls))
            fault = None
        except ApiDenied as error:
            fault = ConfigError(
                f"cannot read the Secret that contains the etcd client credentials for StatefulSet {api}: "
                f"{error.message}",
                next_step="Request read access to the Secret, or specify your own credentials with --cacert, "
                "--cert, --key and --user.",
            )
        return _MemberDiscovery(
            configured.model_copy(update=overrides), fault, members[0], dict(_hosts(members, report))
        )

    def _credentials(self, etcd: PodEtcd, files: CredentialFinder, *, uses_tls: bool) -> dict[str, object]:
        """Return the etcd client credentials, with unset values filled in from the pods' Secrets.

        If a client certificate is configured without a username, no password is looked up, because the certificate may
        already identify an etcd user. If a Secret has been deleted, the credentials that were read from it earlier are
        kept, because running members still accept them.
        """
        configured = self._configured
        credentials = {
            name: getattr(self._discovery.section, name)
            for name in ("cacert", "cert", "key", "username", "password_file")
        }
        if (
            uses_tls
            and configured.cacert is None
            and not configured.insecure_skip_tls_verify
            and (ca := files.find_ca(etcd))
        ):
            credentials["cacert"] = ca
        if uses_tls and configured.cert is None and (pair := files.find_key_pair(etcd)):
            credentials["cert"], credentials["key"] = pair
        wants_login = configured.password_file is None and (configured.username is not None or configured.cert is None)
        if wants_login and (login := files.find_login(etcd, user=configured.username)):
            credentials["username"], credentials["password_file"] = login
        return credentials

    def _discovery_error(self, error: KubernetesError | ConfigError) -> ConfigError | MemberNotAsked:
        if isinstance(error, ConfigError):
            return error
        next_step = hint("Check whether the API server is ready:", ShellCommand("kubectl get --raw /readyz"))
        if isinstance(error, ApiDenied):
            next_step = hint(
                "Check which user you are logged in as:",
                ShellCommand("kubectl auth whoami"),
                "For the required permissions, see `etcd-dr docs pod-support/permissions`.",
            )
        return MemberNotAsked(
            f"cannot read StatefulSet {self._pods.statefulset} to discover its members: {error.message}",
            subject=error.subject,
            next_step=hint(
                next_step,
                "To connect to the members directly, without the Kubernetes API, specify --endpoints, --cacert, "
                "--cert and --key.",
            ),
        )


def _uses_tls(urls: Sequence[str]) -> bool:
    return any(url.startswith("https:") for url in urls)


def _reconstruct_statefulset(api: StatefulSetApi, report: StatefulSetReport) -> StatefulSet:
    """Build a substitute for a deleted StatefulSet from a remaining pod, if there is one."""
    pod = next(filter(None, (api.find("pods", name) for name in report.members)), None)
    if pod is None and not report.members:
        raise statefulset_not_found_error(api)
    template = pod or {"metadata": {}, "spec": {"containers": [{"name": "etcd"}]}}
    spec = {"serviceName": template["spec"].get("subdomain"), "template": template}
    return StatefulSet({"metadata": {"name": api.name, "namespace": api.namespace}, "spec": spec})


def statefulset_not_found_error(api: StatefulSetApi) -> ConfigError:
    suggestion = hint("List the StatefulSets:", ShellCommand("kubectl get statefulsets -A"))
    for path, scope in (
        ("/apis/apps/v1/statefulsets", "this cluster"),
        (api.path.rpartition("/")[0], "this namespace"),
    ):
        with suppress(KubernetesError):
            statefulsets = [StatefulSet(item) for page in api.api.pages(path) for item in page["items"]]
            statefulsets.sort(key=lambda item: "etcd" not in f"{item.container['name']} {item.container.get('image')}")
            names = [f"{item.namespace}/{item.name}" for item in statefulsets[:_MAX_LISTED_STATEFULSETS]]
            if len(statefulsets) > _MAX_LISTED_STATEFULSETS:
                names.append("…")
            if statefulsets:
                suggestion = f"StatefulSets in {scope}: {', '.join(names)}"
            else:
                suggestion = f"There are no StatefulSets in {scope}."
            break
    return ConfigError(
        f"cannot find StatefulSet {api} in cluster {api.api.cluster} (no PVCs or volumes found either)",
        next_step=hint(
            suggestion,
            "To use another cluster, specify --pods-context NAME. If the StatefulSet was deleted, apply its "
            "manifests again.",
        ),
    )


def _read_pod_etcd(statefulset: StatefulSet, pod: str, report: StatefulSetReport, files: CredentialFinder) -> PodEtcd:
    command = statefulset.command(pod, report.values, running=report.pods.get(pod))
    settings = EtcdSettings(command.arguments, command.environment)
    etcd = PodEtcd(statefulset, pod, command, settings.get)
    with suppress(ApiDenied):
        if (file := files.file_at(etcd, etcd.get("config-file"))) is not None:
            return replace(etcd, setting=replace(settings, config=EtcdConfigFile.parse(str(file), file.body)).get)
    return etcd


def _client_urls(members: Sequence[PodEtcd], files: CredentialFinder) -> tuple[tuple[str, ...], str | None]:
    """Return the members' client URLs and an optional override for the TLS server name.

    The override is normally None. It is set only if the server certificate is not valid for any of the pod hostnames.
    """
    first = members[0]
    if all(pod_urls := [etcd.advertised_url or "" for etcd in members]):
        return tuple(pod_urls), None
    certificate_names = files.server_certificate_names(first)

    def is_covered(host: str) -> bool:
        return host in certificate_names or f"*.{host.partition('.')[2]}" in certificate_names

    name_index = next((index for index, name in enumerate(first.dns_names) if is_covered(name)), None)
    advertised = (url_host_port(url)[0] for url in first.urls("advertise-client-urls"))
    shared_name = next(
        filter(is_covered, [*advertised, *(name for name in certificate_names if "*" not in name)]), None
    )
    urls = tuple(etcd.url_for_host(etcd.dns_names[name_index or 0]) for etcd in members)
    server_name = shared_name if name_index is None else None
    return urls, server_name


def _hosts(members: Sequence[PodEtcd], report: StatefulSetReport) -> Iterator[tuple[str, str]]:
    """Yield a (host, pod name) pair for every advertised hostname and pod IP address.

    Several pods may advertise the same Service name. Running pods are yielded last, so they take precedence when the
    pairs are converted to a dict.
    """
    for etcd in sorted(members, key=lambda etcd: "running" in report.status(etcd.pod).get("state", {})):
        urls = [*etcd.urls("advertise-client-urls"), *etcd.urls("initial-advertise-peer-urls")]
        advertised = [url_host_port(url)[0] for url in urls if not is_loopback(url)]
        for host in (*advertised, *_pod_ips(etcd, report)):
            yield host, etcd.pod


def _pod_ips(etcd: PodEtcd, report: StatefulSetReport) -> set[str]:
    return {pod_ip["ip"] for pod_ip in report.pods.get(etcd.pod, {}).get("status", {}).get("podIPs") or ()}


def _is_directly_reachable(members: Sequence[PodEtcd], report: StatefulSetReport) -> bool:
    """Return whether any pod is reachable by hostname from this machine.

    The check runs in a thread with a short timeout, because a DNS lookup can take a minute to fail.
    """

    def is_reachable(etcd: PodEtcd) -> bool:
        addresses = _pod_ips(etcd, report)
        host, port = url_host_port(etcd.url_for_host(etcd.dns_names[0]))
        if not addresses:
            return False
        with suppress(OSError, UnicodeError):
            resolved = {str(address_info[4][0]) for address_info in socket.getaddrinfo(host, port)}
            for address in addresses & resolved:
                socket.create_connection((address, port), timeout=_DIRECT_PROBE_SECONDS).close()
                return True
        return False

    try:
        return start_call(any, map(is_reachable, members)).result(_DIRECT_PROBE_SECONDS)
    except TimeoutError:
        return False
