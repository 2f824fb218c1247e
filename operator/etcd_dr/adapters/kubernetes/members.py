"""How the members of a StatefulSet are asked: at the URLs of its template, with what its Secrets hold, and by which way.

- What a person has said counts, and no Secret is read for it. What is read stays in memory.
- The set is read when it is first needed, and again in the background once that is a while ago: a rotated Secret and a
  scaled set are followed, and no question waits for the API twice. While the API is away, what was known holds.
- A member's name may lead nowhere from here, or to a set of the same name in another cluster. So it is dialled only from
  a pod of its cluster, or once it was seen to lead to its pod's address. Else connections go through the API server.
- Nothing is raised until a connection is made. While no member is known, the set's own name stands for all of them.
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
from etcd_dr.adapters.kubernetes.port_forward import PortForward
from etcd_dr.adapters.kubernetes.secrets import ClientFiles
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi, open_statefulset
from etcd_dr.adapters.platforms.settings import ConfigFile, EtcdSettings
from etcd_dr.config.connections import EtcdInPods, EtcdSection
from etcd_dr.domain.members.cluster_view import is_loopback, place_of
from etcd_dr.domain.nodes.clients import PodEtcd
from etcd_dr.domain.nodes.statefulset import StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, ConfigError, KubernetesError, MemberNotAsked
from etcd_dr.hints import ShellCommand, hint

_FRESH_SECONDS = 15.0
_NEAR_SECONDS = 1.0
_FORWARD_TAKES = timedelta(seconds=8)  # at most: three handshakes in a row, with the API server, the kubelet and etcd
_MOST_NAMED = 20
_made = threading.Lock()


def members_of(said: EtcdInPods) -> SetMembers:
    """Return what this process knows of a set: all who ask its members share it."""
    with _made:
        return _members_of(said)


@cache
def _members_of(said: EtcdInPods) -> SetMembers:
    return SetMembers(said)


@dataclass(frozen=True)
class _Known:
    """What one reading has brought. `etcd` is that of the first pod; `hosts` has the pod of each name and address."""

    section: EtcdSection
    fault: ConfigError | MemberNotAsked | None = None
    etcd: PodEtcd | None = None
    hosts: Mapping[str, str] = field(default_factory=dict)


class SetMembers:
    """The members of one set, for any thread. It is read when this is made."""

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
        """Return the settings with what the set adds. Raises ConfigError, MemberNotAsked."""
        known = self._known()
        if (fault := known.fault) is not None:  # a new one: each raise would lengthen the traceback of the old
            raise type(fault)(fault.message, subject=fault.subject, next_step=fault.next_step)
        return known.section

    @property
    def is_forwarded(self) -> bool:
        """Whether connections go through the API server, or would if the members were known."""
        return not self._is_near

    def uses_port_forward(self) -> bool:
        """Return whether any member is reached through a port-forward."""
        urls = self._known().section.endpoints
        return any(self.locate(parse_endpoint(url)).tunnel is not None for url in urls)

    def need_set(self) -> None:
        """Raise ConfigError or MemberNotAsked where not even the members' names are known."""
        if self._last.etcd is None:
            self.section()

    def locate(self, endpoint: Endpoint) -> Endpoint:
        """Return an endpoint with the way to its pod; as it is, where it names none."""
        known = self._last
        host = place_of(endpoint.url)[0]
        if known.etcd is None or (pod := known.hosts.get(host) or known.etcd.pod_named_by(host)) is None:
            return endpoint
        etcd = replace(known.etcd, pod=pod)
        if self._is_near:
            is_short = host in (pod, etcd.names[-1])  # it holds in the set's own namespace only
            return replace(endpoint, alias=etcd.names[0]) if is_short else endpoint
        container = etcd.statefulset.container["name"]
        is_deaf = etcd.is_deaf_to_forwards(endpoint.port)
        tunnel = PortForward(self._api, pod, endpoint.port, url=endpoint.url, container=container, is_deaf=is_deaf)
        return replace(endpoint, tunnel=tunnel)

    def read(self) -> None:
        """Read the set anew. Where that fails, what was known stays, or what was said if that is enough."""
        self._read_at, said = self._monotonic(), self._said
        try:
            found = self._find()
        except (KubernetesError, ConfigError) as error:
            is_enough = said.endpoints and (said.cacert or said.trusts_anyone or not _uses_tls(said.endpoints))
            found = _Known(said, None if is_enough else self._told(error))
        if self._last.etcd is None or self._last.fault is not None or (found.etcd and found.fault is None):
            self._last = found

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
        def read() -> None:
            try:
                self.read()
            finally:
                self._reading.release()

        if self._monotonic() - self._read_at > _FRESH_SECONDS and self._reading.acquire(blocking=False):
            threading.Thread(target=read, name=f"read {self._said.pods.statefulset}", daemon=True).start()
        return self._last

    def _find(self) -> _Known:
        """Raises KubernetesError, and ConfigError where there is no such set."""
        api = self._api
        said = self._said
        files = ClientFiles(self._api)
        self._is_near |= api.is_inside
        report = api.report(with_volumes=False)
        if report.statefulset is None and self._last.etcd is not None:
            return self._last  # what comes back will be as it was
        if report.statefulset is None or not report.statefulset.replicas:
            report = api.report()
        statefulset = report.statefulset or _left_of(api, report)
        etcds = [_etcd_in(statefulset, pod, report, files) for pod in report.members or [statefulset.pod_name(0)]]
        self._is_near = self._is_near or _leads_to_its_pod(etcds, report)
        urls, name = (said.endpoints, None) if said.endpoints else _urls(etcds, files)
        added: dict[str, object] = {"endpoints": urls, "server_name": said.server_name or name}
        if not self._is_near and "dial_timeout" not in said.model_fields_set:
            added["dial_timeout"] = _FORWARD_TAKES
        try:
            added = added | self._credentials(etcds[0], files, uses_tls=_uses_tls(urls))
            fault = None
        except ApiDenied as error:
            fault = ConfigError(
                f"cannot read the Secret that contains the etcd client credentials for StatefulSet {api}: "
                f"{error.message}",
                next_step="Request read access to the Secret, or specify your own credentials with --cacert, "
                "--cert, --key and --user.",
            )
        return _Known(said.model_copy(update=added), fault, etcds[0], dict(_hosts(etcds, report)))

    def _credentials(self, etcd: PodEtcd, files: ClientFiles, *, uses_tls: bool) -> dict[str, object]:
        """Return what was not said. Whoever names a certificate may be a user by it, and gets no login unasked.

        What is gone stays as it was known: members that run have not forgotten a Secret that was deleted.
        """
        said = self._said
        found = {
            name: getattr(self._last.section, name) for name in ("cacert", "cert", "key", "username", "password_file")
        }
        if uses_tls and said.cacert is None and not said.insecure_skip_tls_verify and (ca := files.authority(etcd)):
            found["cacert"] = ca
        if uses_tls and said.cert is None and (pair := files.identity(etcd)):
            found["cert"], found["key"] = pair
        wants_login = said.password_file is None and (said.username is not None or said.cert is None)
        if wants_login and (login := files.login(etcd, user=said.username)):
            found["username"], found["password_file"] = login
        return found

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
    """Return a set in the place of one that is gone: as a pod that outlived it was made. Raises ConfigError."""
    pod = next(filter(None, (api.find("pods", name) for name in report.members)), None)
    if pod is None and not report.members:
        raise no_such_set(api)
    template = pod or {"metadata": {}, "spec": {"containers": [{"name": "etcd"}]}}
    spec = {"serviceName": template["spec"].get("subdomain"), "template": template}
    return StatefulSet({"metadata": {"name": api.name, "namespace": api.namespace}, "spec": spec})


def no_such_set(api: StatefulSetApi) -> ConfigError:
    """Return the error for a set of which nothing is there, with those that are: first the ones that run etcd."""
    there = hint("List the StatefulSets:", ShellCommand("kubectl get statefulsets -A"))
    for path, where in (
        ("/apis/apps/v1/statefulsets", "this cluster"),
        (api.path.rpartition("/")[0], "this namespace"),
    ):
        with suppress(KubernetesError):
            sets = [StatefulSet(each) for page in api.api.pages(path) for each in page["items"]]
            sets.sort(key=lambda each: "etcd" not in f"{each.container['name']} {each.container.get('image')}")
            names = [f"{each.namespace}/{each.name}" for each in sets[:_MOST_NAMED]] + ["…"] * (len(sets) > _MOST_NAMED)
            there = f"StatefulSets in {where}: {', '.join(names)}" if sets else f"There are no StatefulSets in {where}."
            break
    return ConfigError(
        f"cannot find StatefulSet {api} in cluster {api.api.cluster} (no PVCs or volumes found either)",
        next_step=hint(
            there,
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


def _urls(etcds: Sequence[PodEtcd], files: ClientFiles) -> tuple[tuple[str, ...], str | None]:
    """Return each member's URL, and the name in their certificates where they have none of their own in them."""
    first = etcds[0]
    if all(own := [etcd.own_url or "" for etcd in etcds]):
        return tuple(own), None
    certified = files.served_names(first)

    def is_certified(host: str) -> bool:
        return host in certified or f"*.{host.partition('.')[2]}" in certified

    fits = next((number for number, name in enumerate(first.names) if is_certified(name)), None)
    advertised = (place_of(url)[0] for url in first.urls("advertise-client-urls"))
    shared = next(filter(is_certified, [*advertised, *(name for name in certified if "*" not in name)]), None)
    return tuple(etcd.url_at(etcd.names[fits or 0]) for etcd in etcds), shared if fits is None else None


def _hosts(etcds: Sequence[PodEtcd], report: StatefulSetReport) -> Iterator[tuple[str, str]]:
    """Yield the names and addresses of the pods. A Service that all of them advertise leads to one that runs."""
    for etcd in sorted(etcds, key=lambda etcd: "running" in report.status(etcd.pod).get("state", {})):
        urls = [*etcd.urls("advertise-client-urls"), *etcd.urls("initial-advertise-peer-urls")]
        advertised = [place_of(url)[0] for url in urls if not is_loopback(url)]
        for host in (*advertised, *_addresses(etcd, report)):
            yield host, etcd.pod


def _addresses(etcd: PodEtcd, report: StatefulSetReport) -> set[str]:
    return {each["ip"] for each in report.pods.get(etcd.pod, {}).get("status", {}).get("podIPs") or ()}


def _leads_to_its_pod(etcds: Sequence[PodEtcd], report: StatefulSetReport) -> bool:
    """Say whether a pod's name leads to that pod from here. Not for long: a resolver may take a minute to say no."""
    found: SimpleQueue[bool] = SimpleQueue()

    def leads_there(etcd: PodEtcd) -> bool:
        addresses = _addresses(etcd, report)
        host, port = place_of(etcd.url_at(etcd.names[0]))
        with suppress(OSError, UnicodeError):
            for address in addresses and addresses & {str(each[4][0]) for each in socket.getaddrinfo(host, port)}:
                socket.create_connection((address, port), timeout=_NEAR_SECONDS).close()
                return True
        return False

    threading.Thread(target=lambda: found.put(any(map(leads_there, etcds))), daemon=True).start()
    try:
        return found.get(timeout=_NEAR_SECONDS)
    except Empty:
        return False
