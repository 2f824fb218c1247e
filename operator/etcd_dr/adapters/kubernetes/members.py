"""Discovery of the URLs, credentials and network routes of etcd members that run in a StatefulSet.

- Explicit settings take precedence, and no Secret is read for them. Discovered credentials stay in memory.
- The StatefulSet is read on first use and then refreshed in the background to pick up Secret rotation and scaling. Only
  the first call waits for the API. The last result stays in use while the API is unavailable.
- From this machine, a member's hostname may not resolve, or may resolve to another cluster. It is used directly only
  from inside the cluster, or after it has resolved to the pod's IP address. Other connections use a port-forward.
- Discovery errors are not raised until a connection is opened. While no member is known, the StatefulSet's name serves
  as a placeholder endpoint.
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
from queue import Empty, SimpleQueue

from etcd_dr.adapters.connections import Endpoint, parse_endpoint
from etcd_dr.adapters.etcd_settings import ConfigFile, EtcdSettings
from etcd_dr.adapters.kubernetes.port_forward import PortForward
from etcd_dr.adapters.kubernetes.secrets import ClientFiles
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi, open_statefulset
from etcd_dr.config.connections import EtcdInPods, EtcdSection
from etcd_dr.domain.members.urls import is_loopback, place_of
from etcd_dr.domain.nodes.clients import PodEtcd
from etcd_dr.domain.nodes.statefulset import StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, ConfigError, KubernetesError, MemberNotAsked
from etcd_dr.hints import ShellCommand, hint

_FRESH_SECONDS = 15.0
_NEAR_SECONDS = 1.0
_FORWARD_TAKES = timedelta(seconds=8)  # three handshakes: API server, kubelet and etcd
_MOST_NAMED = 20
_made = threading.Lock()


def members_of(configured: EtcdInPods) -> SetMembers:
    """Return the cached member state for a StatefulSet. All callers in this process share it."""
    with _made:
        return _members_of(configured)


@cache
def _members_of(configured: EtcdInPods) -> SetMembers:
    return SetMembers(configured)


@dataclass(frozen=True)
class _Known:
    """The result of reading a StatefulSet.

    `etcd` describes the first pod. `hosts` maps hostnames and IP addresses to pod names.
    """

    section: EtcdSection
    fault: ConfigError | MemberNotAsked | None = None
    etcd: PodEtcd | None = None
    hosts: Mapping[str, str] = field(default_factory=dict)


class SetMembers:
    """A thread-safe view of the etcd members in a StatefulSet. The constructor reads the StatefulSet."""

    def __init__(self, said: EtcdInPods, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._said = said
        self._monotonic = monotonic
        self._reading = threading.Lock()
        self._is_near = False
        self._last = _Known(said)
        self.read()

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._known().section.endpoints or (f"statefulset/{self._said.pods.statefulset}",)

    def section(self) -> EtcdSection:
        """Return the settings, including discovered values.

        Raises ConfigError or MemberNotAsked if discovery failed.
        """
        discovery = self._known()
        if (fault := discovery.fault) is not None:
            # Raise a copy, because raising the cached error repeatedly would keep extending its traceback.
            raise type(fault)(fault.message, subject=fault.subject, next_step=fault.next_step)
        return discovery.section

    @property
    def is_forwarded(self) -> bool:
        """Whether connections go through the API server, or would if the members were known."""
        return not self._is_near

    def uses_port_forward(self) -> bool:
        """Return whether any member is reached through a port-forward."""
        urls = self._known().section.endpoints
        return any(self.locate(parse_endpoint(url)).tunnel is not None for url in urls)

    def need_set(self) -> None:
        """Raise ConfigError or MemberNotAsked if discovery failed before it found the member names."""
        if self._last.etcd is None:
            self.section()

    def locate(self, endpoint: Endpoint) -> Endpoint:
        """Add the alias or port-forward needed to reach an endpoint's pod. Other endpoints are returned unchanged."""
        discovery = self._last
        host = place_of(endpoint.url)[0]
        if discovery.etcd is None or (pod := discovery.hosts.get(host) or discovery.etcd.pod_named_by(host)) is None:
            return endpoint
        etcd = replace(discovery.etcd, pod=pod)
        if self._is_near:
            is_short = host in (pod, etcd.names[-1])  # resolves only in the StatefulSet's namespace
            return replace(endpoint, alias=etcd.names[0]) if is_short else endpoint
        container = etcd.statefulset.container["name"]
        is_loopback_closed = etcd.is_deaf_to_forwards(endpoint.port)
        tunnel = PortForward(
            self._api, pod, endpoint.port, url=endpoint.url, container=container, is_deaf=is_loopback_closed
        )
        return replace(endpoint, tunnel=tunnel)

    def read(self) -> None:
        """Read the StatefulSet again.

        On failure, keep the previous result, or fall back to the explicit settings if they are sufficient.
        """
        self._read_at = self._monotonic()
        configured = self._said
        try:
            discovery = self._find()
        except (KubernetesError, ConfigError) as error:
            is_sufficient = configured.endpoints and (
                configured.cacert or configured.trusts_anyone or not _uses_tls(configured.endpoints)
            )
            discovery = _Known(configured, None if is_sufficient else self._told(error))
        if self._last.etcd is None or self._last.fault is not None or (discovery.etcd and discovery.fault is None):
            self._last = discovery

    @cached_property
    def _api(self) -> StatefulSetApi:
        try:
            return open_statefulset(self._said.pods)
        except ConfigError as error:
            error.next_step = (
                "Use KUBECONFIG or --pods-kubeconfig FILE to specify a kubeconfig that works with kubectl. To "
                "select a context, use --pods-context NAME."
            )
            raise

    def _known(self) -> _Known:
        """Return the cached result, and start a background refresh if it is stale."""

        def read() -> None:
            try:
                self.read()
            finally:
                self._reading.release()

        if self._monotonic() - self._read_at > _FRESH_SECONDS and self._reading.acquire(blocking=False):
            threading.Thread(target=read, name=f"read {self._said.pods.statefulset}", daemon=True).start()
        return self._last

    def _find(self) -> _Known:
        """Discover the members. Raises KubernetesError, or ConfigError if the StatefulSet does not exist."""
        api = self._api
        configured = self._said
        files = ClientFiles(self._api)
        self._is_near |= api.is_inside
        report = api.report(with_volumes=False)
        if report.statefulset is None and self._last.etcd is not None:
            return self._last  # assume that it will be recreated with the same settings
        if report.statefulset is None or not report.statefulset.replicas:
            report = api.report()
        statefulset = report.statefulset or _left_of(api, report)
        members = [_etcd_in(statefulset, pod, report, files) for pod in report.members or [statefulset.pod_name(0)]]
        self._is_near = self._is_near or _leads_to_its_pod(members, report)

        if configured.endpoints:
            urls = configured.endpoints
            server_name = None
        else:
            urls, server_name = _urls(members, files)
        overrides: dict[str, object] = {"endpoints": urls, "server_name": configured.server_name or server_name}
        if not self._is_near and "dial_timeout" not in configured.model_fields_set:
            overrides["dial_timeout"] = _FORWARD_TAKES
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
        return _Known(configured.model_copy(update=overrides), fault, members[0], dict(_hosts(members, report)))

    def _credentials(self, etcd: PodEtcd, files: ClientFiles, *, uses_tls: bool) -> dict[str, object]:
        """Return the credentials, with unset values filled in from the pods' Secrets.

        An explicit client certificate may identify an etcd user, so a password is then added only if a username is set.
        Previous values are kept if a Secret is deleted, because running members still accept them.
        """
        configured = self._said
        credentials = {
            name: getattr(self._last.section, name) for name in ("cacert", "cert", "key", "username", "password_file")
        }
        if (
            uses_tls
            and configured.cacert is None
            and not configured.insecure_skip_tls_verify
            and (ca := files.authority(etcd))
        ):
            credentials["cacert"] = ca
        if uses_tls and configured.cert is None and (pair := files.identity(etcd)):
            credentials["cert"], credentials["key"] = pair
        wants_login = configured.password_file is None and (configured.username is not None or configured.cert is None)
        if wants_login and (login := files.login(etcd, user=configured.username)):
            credentials["username"], credentials["password_file"] = login
        return credentials

    def _told(self, error: KubernetesError | ConfigError) -> ConfigError | MemberNotAsked:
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
            f"cannot read StatefulSet {self._said.pods.statefulset} to discover its members: {error.message}",
            subject=error.subject,
            next_step=hint(
                next_step,
                "To connect to the members directly, without the Kubernetes API, specify --endpoints, --cacert, "
                "--cert and --key.",
            ),
        )


def _uses_tls(urls: Sequence[str]) -> bool:
    return any(url.startswith("https:") for url in urls)


def _left_of(api: StatefulSetApi, report: StatefulSetReport) -> StatefulSet:
    """Build a substitute for a deleted StatefulSet from a remaining pod, if there is one.

    Raises ConfigError if there is no trace of any member.
    """
    pod = next(filter(None, (api.find("pods", name) for name in report.members)), None)
    if pod is None and not report.members:
        raise no_such_set(api)
    template = pod or {"metadata": {}, "spec": {"containers": [{"name": "etcd"}]}}
    spec = {"serviceName": template["spec"].get("subdomain"), "template": template}
    return StatefulSet({"metadata": {"name": api.name, "namespace": api.namespace}, "spec": spec})


def no_such_set(api: StatefulSetApi) -> ConfigError:
    """Build the error for a missing StatefulSet. Its hint lists the existing StatefulSets, with etcd ones first."""
    suggestion = hint("List the StatefulSets:", ShellCommand("kubectl get statefulsets -A"))
    for path, scope in (
        ("/apis/apps/v1/statefulsets", "this cluster"),
        (api.path.rpartition("/")[0], "this namespace"),
    ):
        with suppress(KubernetesError):
            statefulsets = [StatefulSet(item) for page in api.api.pages(path) for item in page["items"]]
            statefulsets.sort(key=lambda item: "etcd" not in f"{item.container['name']} {item.container.get('image')}")
            names = [f"{item.namespace}/{item.name}" for item in statefulsets[:_MOST_NAMED]]
            if len(statefulsets) > _MOST_NAMED:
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


def _etcd_in(statefulset: StatefulSet, pod: str, report: StatefulSetReport, files: ClientFiles) -> PodEtcd:
    command = statefulset.command(pod, report.values, running=report.pods.get(pod))
    settings = EtcdSettings(command.arguments, command.environment)
    etcd = PodEtcd(statefulset, pod, command, settings.get)
    with suppress(ApiDenied):
        if (file := files.at(etcd, etcd.get("config-file"))) is not None:
            return replace(etcd, setting=replace(settings, config=ConfigFile.parse(str(file), file.body)).get)
    return etcd


def _urls(members: Sequence[PodEtcd], files: ClientFiles) -> tuple[tuple[str, ...], str | None]:
    """Return the members' client URLs and the TLS server name to verify.

    The server name is None unless the certificate covers none of the per-pod hostnames.
    """
    first = members[0]
    if all(pod_urls := [etcd.own_url or "" for etcd in members]):
        return tuple(pod_urls), None
    certificate_names = files.served_names(first)

    def is_covered(host: str) -> bool:
        return host in certificate_names or f"*.{host.partition('.')[2]}" in certificate_names

    name_index = next((index for index, name in enumerate(first.names) if is_covered(name)), None)
    advertised = (place_of(url)[0] for url in first.urls("advertise-client-urls"))
    shared_name = next(
        filter(is_covered, [*advertised, *(name for name in certificate_names if "*" not in name)]), None
    )
    urls = tuple(etcd.url_at(etcd.names[name_index or 0]) for etcd in members)
    server_name = shared_name if name_index is None else None
    return urls, server_name


def _hosts(members: Sequence[PodEtcd], report: StatefulSetReport) -> Iterator[tuple[str, str]]:
    """Yield a (host, pod name) pair for every advertised hostname and pod IP address.

    Running pods come last, so that a Service name that all pods advertise maps to a running pod.
    """
    for etcd in sorted(members, key=lambda etcd: "running" in report.status(etcd.pod).get("state", {})):
        urls = [*etcd.urls("advertise-client-urls"), *etcd.urls("initial-advertise-peer-urls")]
        advertised = [place_of(url)[0] for url in urls if not is_loopback(url)]
        for host in (*advertised, *_addresses(etcd, report)):
            yield host, etcd.pod


def _addresses(etcd: PodEtcd, report: StatefulSetReport) -> set[str]:
    return {pod_ip["ip"] for pod_ip in report.pods.get(etcd.pod, {}).get("status", {}).get("podIPs") or ()}


def _leads_to_its_pod(members: Sequence[PodEtcd], report: StatefulSetReport) -> bool:
    """Return whether this machine can connect to any of the pods by its hostname.

    The check runs in a thread with a short timeout, because a failing DNS lookup can take a minute.
    """
    result: SimpleQueue[bool] = SimpleQueue()

    def is_reachable(etcd: PodEtcd) -> bool:
        addresses = _addresses(etcd, report)
        host, port = place_of(etcd.url_at(etcd.names[0]))
        if not addresses:
            return False
        with suppress(OSError, UnicodeError):
            resolved = {str(address_info[4][0]) for address_info in socket.getaddrinfo(host, port)}
            for address in addresses & resolved:
                socket.create_connection((address, port), timeout=_NEAR_SECONDS).close()
                return True
        return False

    threading.Thread(target=lambda: result.put(any(map(is_reachable, members))), daemon=True).start()
    try:
        return result.get(timeout=_NEAR_SECONDS)
    except Empty:
        return False
