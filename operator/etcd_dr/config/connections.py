"""How a cluster is reached: etcd's own API, Talos' machine API, and the nodes that run etcd."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Literal, Self
from urllib.parse import urlsplit

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.fields import CorrectableValue, FilePath, PositiveDuration, Section
from etcd_dr.domain.nodes.platforms import DrivenPlatform


def _words(value: object) -> object:
    """Return a text with commas or blanks as a list."""
    if not isinstance(value, str) or not value.strip():
        return value
    return tuple(re.split(r"[\s,;]+", value.strip(" \t\r\n,;")))


class EtcdSection(Section):
    """How to reach the members of one cluster; names are etcdctl's."""

    endpoints: tuple[str, ...] = Field(default=(), min_length=1)
    """Client URLs of every member, such as https://10.0.0.1:2379; a list, or one text with commas. One address for all of
    them (a load balancer, a Service) works, but shows one member at a time. Required, except on the platform `pods`."""
    cacert: FilePath | None = None
    """CA bundle that signed the members' serving certificates; unset: the system's."""
    cert: FilePath | None = None
    """Client certificate; read again for every connection, so it may rotate."""
    key: FilePath | None = None
    """Key of the client certificate."""
    server_name: str | None = None
    """Name to expect in the members' certificates where it differs from the endpoint's host."""
    insecure_skip_tls_verify: bool = False
    """Do not check the members' certificates: whoever answers is believed, and is sent the password. No recovery is
    carried out so."""
    username: str | None = None
    """etcd user, where authentication is on (a snapshot needs the role root)."""
    password_file: FilePath | None = None
    """File with the password of that user."""
    dial_timeout: PositiveDuration = timedelta(seconds=3)
    """Longest time that one attempt to connect to a member may take."""
    request_timeout: PositiveDuration = timedelta(seconds=5)
    """Deadline of a single small call."""

    _split = field_validator("endpoints", mode="before")(_words)

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.cert is None) != (self.key is None):
            raise ValueError("cert and key must be specified together")
        if self.password_file is not None and self.username is None:
            raise ValueError("password_file requires username")
        for endpoint in self.endpoints:
            _check_endpoint(endpoint)
        if len(set(self.endpoints)) != len(self.endpoints):
            raise ValueError("an endpoint is listed more than once")
        return self

    @property
    def trusts_anyone(self) -> bool:
        """Whether a member that shows a certificate is believed whatever it says."""
        is_plain = self.endpoints and not any(each.startswith("https:") for each in self.endpoints)
        return self.insecure_skip_tls_verify and not is_plain


def _check_endpoint(endpoint: str) -> None:
    if right := in_brackets(endpoint):
        raise ValueError(f"invalid endpoint {endpoint!r}: an IPv6 address must be enclosed in brackets: {right}")
    try:
        parts = urlsplit(endpoint)
        port = parts.port
    except ValueError as error:
        raise ValueError(f"invalid endpoint {endpoint!r}: {error}") from error
    if "@" in parts.netloc:
        raise ValueError("an endpoint must not contain credentials; use username and password_file")
    if parts.scheme not in ("http", "https") or not parts.hostname or port is None or parts.path not in ("", "/"):
        raise ValueError(f"invalid endpoint {endpoint!r}; use {_as_meant(endpoint)}")


def _as_meant(endpoint: str) -> str:
    """Return `https://host:port` for what lacks some of it; etcd's clients are at 2379."""
    scheme, _, place = endpoint.rpartition("://")
    host, colon, port = place.partition("/")[0].partition(":")
    if not re.fullmatch(r"[\w.-]+", host, re.ASCII) or (colon and not port.isdecimal()):
        return "https://host:port"
    return f"{'http' if scheme == 'http' else 'https'}://{host}:{port or 2379}"


def in_brackets(url: str) -> str:
    """Return the URL with brackets around its IPv6 address where they are missing; empty where nothing is.

    The last group is taken for the port where what is left is an address: `fd00::5:2379` can be read in two ways, so the
    user decides.
    """
    from ipaddress import IPv6Address  # noqa: PLC0415 - only for the few who need it

    scheme, separator, rest = url.partition("://")
    place, slash, path = rest.partition("/")
    if not separator or place.count(":") < 2 or "[" in place or "@" in place:
        return ""
    host, _, port = place.rpartition(":")
    for address, ending in ((host, f":{port}" if port.isdecimal() else ""), (place, ":PORT")):
        try:
            IPv6Address(address)
        except ValueError:
            continue
        if ending:
            return f"{scheme}://[{address}]{ending}{slash}{path}"
    return ""


class TalosSection(Section):
    """How to reach the nodes of one cluster by Talos' machine API; names are talosctl's."""

    config_file: FilePath | None = None
    """talosconfig; unset: TALOSCONFIG, ~/.talos/config, then where a pod has it mounted. Read again for each run."""
    context: str | None = None
    """Context of that file; unset: the one that it names itself."""
    nodes: tuple[str, ...] = ()
    """Control plane nodes by their own addresses; unset: the context's nodes, else those of the member list."""
    forward: bool = False
    """Reach the nodes through the context's endpoint, where they cannot be dialled from here."""
    request_timeout: PositiveDuration = timedelta(seconds=5)
    """Deadline of a single small call; a recovery is never less patient than 10s for a question and 30s for a change."""
    reboot_timeout: PositiveDuration = timedelta(minutes=20)
    """Longest wait of a recovery for a node to come back from a reset or a reboot; a passed one can be resumed."""
    compare_copies: bool = False
    """Take a second snapshot from another node for the `consistent` proof, where `etcd` is not configured too."""
    machine_configs: bool | None = None
    """Keep each node's machine configuration as a companion; needs os:admin. Unset: `snapshot save` does so where it
    has that role and encrypts, the operator does not."""

    _split = field_validator("nodes", mode="before")(_words)


class NodeSection(Section):
    """One control-plane node."""

    name: str = Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")
    """What it is called here; where etcd runs as a local process, its directory's name."""
    address: str | None = None
    """Host or address, or a `Host` of the ssh configuration; unset: the name."""

    @field_validator("address")
    @classmethod
    def _plain(cls, text: str | None) -> str | None:
        """ssh takes an IPv6 address without brackets, and a port as an option of its own."""
        if text is not None and (found := re.fullmatch(r"([^:]+|\[.+\]):(\d+)", text)):
            raise CorrectableValue(
                f"the address must not include a port; use address: {found[1].strip('[]')}, and set ssh: "
                f"{{port: {found[2]}}} in control_plane"
            )
        text = text.removeprefix("[").removesuffix("]") if text is not None else None
        if text is not None and (not text or text.startswith("-") or any(c.isspace() for c in text)):
            raise ValueError("must be a host name, an IP address or a Host from the ssh configuration")
        return text


class LocalNodeSection(NodeSection):
    """A node that was detected to be the machine that runs this command."""


class SshSection(Section):
    """How nodes are logged in to. What is unset is for your own ssh configuration to say."""

    user: str | None = Field(default=None, pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.@\\-]*$")
    """Log in as."""
    port: int | None = Field(default=None, ge=1, le=65535)
    """Port of the ssh server."""
    identity_file: FilePath | None = None
    """Private key; unset: your agent's and your usual ones."""
    config_file: FilePath | None = None
    """ssh configuration to read instead of ~/.ssh/config, such as one on the break-glass stick."""
    options: tuple[str, ...] = ()
    """More options as `ssh -o` takes them, such as ProxyJump=bastion."""
    program: str = Field(default="ssh", min_length=1)
    """The ssh client."""
    sudo: Literal["auto", "always", "never"] = "auto"
    """Whether commands go through `sudo -n`; auto: where the login is not root's."""
    connect_timeout: PositiveDuration = timedelta(seconds=10)
    """Longest wait for a connection."""


class StaticPodSection(Section):
    """etcd as the kubelet's static pod, as kubeadm sets it up."""

    manifests_dir: str = Field(default="/etc/kubernetes/manifests", pattern="^/.+")
    """The kubelet's staticPodPath on the nodes."""
    manifest: str = "etcd.yaml"
    """etcd's manifest in it."""
    writers: tuple[str, ...] = ("kube-apiserver.yaml",)
    """Manifests of what writes to etcd, in the order in which they are stopped. kube-scheduler and
    kube-controller-manager, which work through them, need not be named."""
    kubeconfig: str = Field(default="/etc/kubernetes/admin.conf", pattern="^/.+")
    """An administrator's kubeconfig on the nodes, with which their API servers are asked after a recovery."""

    @field_validator("manifest", "writers")
    @classmethod
    def _in_the_directory(cls, value: str | tuple[str, ...]) -> str | tuple[str, ...]:
        for name in (value,) if isinstance(value, str) else value:
            if not name or "/" in name or name.startswith((".", "-")):
                raise ValueError(f"{name!r} must be the name of a file in manifests_dir")
        return value


class SystemdSection(Section):
    """etcd as a systemd unit."""

    unit: str = Field(default="etcd.service", pattern=r"^[A-Za-z0-9:_.@\\][A-Za-z0-9:_.@\\-]*$")
    """etcd's unit."""
    writers: tuple[str, ...] = ("kube-apiserver.service",)
    """Units of what writes to etcd, in the order in which they are stopped; one that a node does not have is skipped."""
    drop_ins: str = Field(default="/etc/systemd/system", pattern="^/.+")
    """Where drop-ins are written on the nodes."""
    state_dir: str = Field(default="/var/lib/etcd-dr", pattern="^/.+")
    """Where it is noted on the nodes what ran before."""


class LocalSection(Section):
    """etcd as processes of this machine, for trying things out."""

    root: FilePath
    """Directory with one directory for each node, each with a `node.json` (docs/control-planes.md)."""


class PodsSection(Section):
    """etcd in the pods of a StatefulSet."""

    statefulset: str
    """NAMESPACE/NAME; without a namespace, that of the kubeconfig's context or of the pod."""
    container: str | None = None
    """etcd's container; unset: the one that is called etcd, or runs it."""
    kubeconfig: FilePath | None = None
    """Whose rights count; unset: KUBECONFIG, ~/.kube/config, then the pod's service account."""
    context: str | None = None
    """Context of that file; unset: its current one."""
    image: str | None = None
    """etcd-dr's own image, as the cluster pulls it. With it a Job fetches a large snapshot from the store itself."""
    job_from_bytes: int = Field(default=64 << 20, ge=0)
    """Size of a database from which a Job fetches it; a smaller one goes through `exec`."""
    keeper_image: str | None = None
    """Image of the pods that mount the claims, with sh, coreutils and tar; unset: `image`, else debian:12-slim."""

    @field_validator("statefulset")
    @classmethod
    def _named(cls, text: str) -> str:
        if not re.fullmatch(r"([a-z0-9][a-z0-9-]{0,62}/)?[a-z0-9][a-z0-9.-]{0,62}", text):
            raise ValueError(
                f"{text!r} must have the form NAMESPACE/NAME; to list the StatefulSets, run `kubectl get "
                "statefulsets -A`"
            )
        return text


class EtcdInPods(EtcdSection):
    """What was said of the members of a StatefulSet. The rest is the set's to say, when they are asked."""

    pods: PodsSection = Field(exclude=True)


class ControlPlaneSection(Section):
    """The nodes that run this cluster's etcd, for recovery."""

    platform: DrivenPlatform
    """How the nodes run etcd."""
    nodes: tuple[NodeSection, ...] = ()
    """The nodes, in the order in which they are dealt with; may be left out for `local`. Those of `pods` are the set's."""
    ssh: SshSection = SshSection.model_construct()
    static_pod: StaticPodSection = StaticPodSection.model_construct()
    systemd: SystemdSection = SystemdSection.model_construct()
    local: LocalSection | None = None
    """Needed where the platform is `local`."""
    pods: PodsSection | None = None
    """Needed where the platform is `pods`."""

    @field_validator("platform", mode="before")
    @classmethod
    def _by_another_name(cls, value: object) -> object:
        return "static-pod" if value in ("kubeadm", "static_pod") else value

    @model_validator(mode="after")
    def _check(self) -> Self:
        names = [node.name for node in self.nodes]
        if len(set(names)) != len(names):
            raise ValueError("node names must be unique")
        if self.platform == "local" and self.local is None:
            raise ValueError("local.root is required for the local platform")
        if self.platform == "pods" and self.pods is None:
            raise ValueError("pods.statefulset (NAMESPACE/NAME) is required for the pods platform")
        if self.platform == "pods" and self.nodes:
            raise ValueError(
                "nodes cannot be set for the pods platform, which uses the pods of the StatefulSet; remove nodes"
            )
        if self.platform not in ("local", "pods") and not self.nodes:
            raise ValueError("at least one node is required in nodes")
        return self

    @property
    def in_pods(self) -> PodsSection | None:
        """The StatefulSet, where that is the platform."""
        return self.pods if self.platform == "pods" else None
