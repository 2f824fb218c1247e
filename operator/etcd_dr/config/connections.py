"""Settings for connecting to the etcd API, the Talos machine API and the nodes that run etcd."""

from __future__ import annotations

import re
from datetime import timedelta
from ipaddress import IPv6Address
from typing import Literal, Self
from urllib.parse import urlsplit

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.durations import PositiveDuration
from etcd_dr.config.fields import CorrectableValue, FilePath, KeyFilePath, Section
from etcd_dr.domain.platforms import ConfigurablePlatform
from etcd_dr.errors import ConfigError

_UNIT_NAME = r"^[A-Za-z0-9:_.@\\][A-Za-z0-9:_.@\\-]*$"


def _split_list(value: object) -> object:
    if not isinstance(value, str) or not value.strip():
        return value
    return tuple(re.split(r"[\s,;]+", value.strip(" \t\r\n,;")))


class EtcdSection(Section):
    """Settings for connecting to the members of a cluster. They are named after etcdctl's options."""

    endpoints: tuple[str, ...] = Field(default=(), min_length=1)
    """Client URLs of all members, such as https://10.0.0.1:2379, as a list or a comma-separated string. A shared
    address (a load balancer or a Service) works, but reaches only one member at a time. Required except with `kubeadm`
    and on the `pods` platform."""
    kubeadm: bool = False
    """Read omitted endpoints and certificates from the static pod manifests on this machine, which must be a kubeadm
    control-plane node. The endpoints then follow the member list."""
    cacert: FilePath | None = None
    """CA bundle for the members' server certificates. Defaults to the system's CA bundle."""
    cert: KeyFilePath | None = None
    """Client certificate. It is reloaded for every connection, so it can be rotated."""
    key: KeyFilePath | None = None
    """Private key of the client certificate."""
    server_name: str | None = None
    """Name to expect in the members' certificates, if it differs from the endpoint's host."""
    insecure_skip_tls_verify: bool = False
    """Skip verification of the members' certificates. Any server can then impersonate a member and receive the
    password. Recoveries cannot run with this setting."""
    username: str | None = None
    """etcd user name, if authentication is enabled. Taking a snapshot requires the root role."""
    password_file: KeyFilePath | None = None
    """File with the user's password."""
    dial_timeout: PositiveDuration = timedelta(seconds=3)
    """Timeout for one attempt to connect to a member."""
    request_timeout: PositiveDuration = timedelta(seconds=5)
    """Timeout for a single short request."""

    _split = field_validator("endpoints", mode="before")(_split_list)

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
    def skips_tls_verification(self) -> bool:
        is_plain = self.endpoints and not any(endpoint.startswith("https:") for endpoint in self.endpoints)
        return self.insecure_skip_tls_verify and not is_plain

    @property
    def needs_kubeadm_discovery(self) -> bool:
        """Whether omitted settings must be read from kubeadm's files on this node."""
        return self.kubeadm and not (self.endpoints and self.cacert and self.cert)


_HOST_AND_PORT = re.compile(r"\w+://(\[[^]\s]+\]|[^][/?#:\s]+):\d+/?")
"""`urlsplit` alone would ignore a query, a fragment, tabs, line breaks, and any text next to an IPv6 address."""


def _check_endpoint(endpoint: str) -> None:
    if corrected := suggest_ipv6_brackets(endpoint):
        raise ValueError(f"invalid endpoint {endpoint!r}: an IPv6 address must be enclosed in brackets: {corrected}")
    try:
        parts = urlsplit(endpoint)
        port = parts.port
    except ValueError as error:
        raise ValueError(f"invalid endpoint {endpoint!r}: {error}") from error
    if "@" in parts.netloc:
        raise ValueError("an endpoint must not contain credentials; use username and password_file")
    if parts.scheme not in ("http", "https") or port is None or not _HOST_AND_PORT.fullmatch(endpoint.strip()):
        raise ValueError(f"invalid endpoint {endpoint!r}; use {_suggest_endpoint(endpoint)}")


def _suggest_endpoint(endpoint: str) -> str:
    scheme, _, netloc = endpoint.rpartition("://")
    host, colon, port = netloc.partition("/")[0].partition(":")
    if not re.fullmatch(r"[\w.-]+", host, re.ASCII) or (colon and not port.isdecimal()):
        return "https://host:port"
    return f"{'http' if scheme == 'http' else 'https'}://{host}:{port or 2379}"


def suggest_ipv6_brackets(url: str) -> str:
    """Return the URL with brackets added around its IPv6 address, or an empty string if none are needed.

    The result is only a suggestion, because the last part of an address such as `fd00::5:2379` may or may not be a
    port.
    """
    scheme, separator, rest = url.partition("://")
    netloc, slash, path = rest.partition("/")
    if not separator or netloc.count(":") < 2 or "[" in netloc or "@" in netloc:
        return ""
    host, _, port = netloc.rpartition(":")
    for address, port_suffix in ((host, f":{port}" if port.isdecimal() else ""), (netloc, ":PORT")):
        try:
            IPv6Address(address)
        except ValueError:
            continue
        if port_suffix:
            return f"{scheme}://[{address}]{port_suffix}{slash}{path}"
    return ""


class TalosSection(Section):
    """Connection settings for the Talos machine API on the cluster nodes. The names follow talosctl options."""

    config_file: KeyFilePath | None = None
    """Path of the talosconfig, which is reloaded for each run. Defaults to TALOSCONFIG, then ~/.talos/config, then the
    standard mount path in a pod."""
    context: str | None = None
    """Context in the talosconfig. Defaults to the current context."""
    nodes: tuple[str, ...] = ()
    """Addresses of the control plane nodes. Defaults to the context's nodes, then to the nodes in the member list."""
    forward: bool = False
    """Connect through the context's endpoint. Use this if the nodes are not directly reachable."""
    request_timeout: PositiveDuration = timedelta(seconds=5)
    """Timeout for a single short request. During a recovery, the timeout is at least 10s for a query and 30s for
    a change."""
    reboot_timeout: PositiveDuration = timedelta(minutes=20)
    """Maximum time that a recovery waits for a node after a reset or a reboot. After a timeout, the recovery can be
    resumed."""
    compare_copies: bool = False
    """Take a second snapshot from another node for the `consistent` verification level, if `etcd` is not configured."""
    machine_configs: bool | None = None
    """Store each node's machine configuration as a control-plane file. Requires os:admin. By default, `snapshot save`
    does so if it has that role and encryption is enabled, and the operator does not."""

    _split = field_validator("nodes", mode="before")(_split_list)


class NodeSection(Section):
    """A control-plane node."""

    name: str = Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")
    """Name of the node. On the `local` platform, this is the name of its directory."""
    address: str | None = None
    """Host name, IP address or `Host` from the ssh configuration. Defaults to the name."""
    unit: str | None = Field(default=None, pattern=_UNIT_NAME)
    """Name of the etcd unit on this node, if it differs from `systemd.unit`."""

    @field_validator("address")
    @classmethod
    def _normalize_address(cls, text: str | None) -> str | None:
        """Remove the brackets from an IPv6 address, and reject an address that includes a port.

        ssh expects only a host name or an IP address.
        """
        if text is not None and (match := re.fullmatch(r"([^:]+|\[.+\]):(\d+)", text)):
            raise CorrectableValue(
                f"the address must not include a port; use address: {match[1].strip('[]')}, and set ssh: "
                f"{{port: {match[2]}}} in control_plane"
            )
        text = text.removeprefix("[").removesuffix("]") if text is not None else None
        if text is not None and (not text or text.startswith("-") or any(c.isspace() for c in text)):
            raise ValueError("must be a host name, an IP address or a host alias from the ssh configuration")
        return text


class LocalNodeSection(NodeSection):
    """An auto-detected node that represents the local machine."""


class SshSection(Section):
    """SSH settings for the nodes. Any setting that you omit is taken from your SSH configuration."""

    user: str | None = Field(default=None, pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.@\\-]*$")
    """User to log in as."""
    port: int | None = Field(default=None, ge=1, le=65535)
    """Port of the ssh server."""
    identity_file: KeyFilePath | None = None
    """Private key file. Defaults to the keys in your ssh agent and your default keys."""
    config_file: KeyFilePath | None = None
    """ssh configuration file to use instead of ~/.ssh/config, such as a file stored with the break-glass kit."""
    options: tuple[str, ...] = ()
    """Additional options for `ssh -o`, such as ProxyJump=bastion."""
    program: str = Field(default="ssh", min_length=1)
    """The ssh client to run."""
    sudo: Literal["auto", "always", "never"] = "auto"
    """Whether to run commands with `sudo -n`. With `auto`, sudo is used unless the login user is root."""
    connect_timeout: PositiveDuration = timedelta(seconds=10)
    """Timeout for establishing a connection."""


class StaticPodSection(Section):
    """Settings for kubeadm's static pods. The `systemd` platform also uses them, for kube-apiserver."""

    manifests_dir: str = Field(default="/etc/kubernetes/manifests", pattern="^/.+")
    """The kubelet's staticPodPath on the nodes."""
    manifest: str = "etcd.yaml"
    """File name of etcd's manifest in `manifests_dir`."""
    writers: tuple[str, ...] = ("kube-apiserver.yaml",)
    """Manifests of the components that write to etcd, in the order in which to stop them. You do not need to list
    kube-scheduler or kube-controller-manager, which write through the API server."""
    kubeconfig: str = Field(default="/etc/kubernetes/admin.conf", pattern="^/.+")
    """Path of an administrator's kubeconfig on the nodes. Used to check the API servers after a recovery."""

    @field_validator("manifest", "writers")
    @classmethod
    def _check_file_names(cls, value: str | tuple[str, ...]) -> str | tuple[str, ...]:
        for name in (value,) if isinstance(value, str) else value:
            if not name or "/" in name or name.startswith((".", "-")):
                raise ValueError(f"{name!r} must be the name of a file in manifests_dir")
        return value


class SystemdSection(Section):
    """Settings for etcd as a systemd unit."""

    unit: str = Field(default="etcd.service", pattern=_UNIT_NAME)
    """Name of the etcd unit."""
    writers: tuple[str, ...] = ("kube-apiserver.service",)
    """Units that write to etcd, in the order in which to stop them. Units that do not exist on a node are skipped."""
    drop_ins: str = Field(default="/etc/systemd/system", pattern="^/.+")
    """Directory on the nodes for drop-in files."""
    state_dir: str = Field(default="/var/lib/etcd-dr", pattern="^/.+")
    """Directory on the nodes that records which units were running before a recovery."""


class LocalSection(Section):
    """Settings for a local etcd test cluster."""

    root: FilePath
    """Directory with a subdirectory for each node that contains a `node.json` (see
    docs/how-to/set-up-node-access.md)."""


class PodsSection(Section):
    """Settings for etcd in a StatefulSet."""

    statefulset: str
    """The StatefulSet, as NAMESPACE/NAME. The namespace defaults to that of the kubeconfig context or the pod."""
    container: str | None = None
    """Name of the etcd container. Defaults to the container that is named etcd or runs etcd."""
    kubeconfig: KeyFilePath | None = None
    """Path of the kubeconfig. Defaults to KUBECONFIG, then ~/.kube/config, then the pod's service account."""
    context: str | None = None
    """Context in the kubeconfig. Defaults to the current context."""
    image: str | None = None
    """The etcd-dr image, as the cluster pulls it. If set, a Job downloads large snapshots directly from the store."""
    job_threshold_bytes: int = Field(default=64 << 20, ge=0)
    """Minimum database size for which a Job downloads the snapshot. Smaller snapshots are streamed through `exec`."""
    utility_image: str | None = None
    """Image for the utility pods that mount the PVCs. Must include sh, coreutils and tar. Defaults to `image`, then
    debian:12-slim."""

    @field_validator("statefulset")
    @classmethod
    def _check_statefulset_name(cls, text: str) -> str:
        if not re.fullmatch(r"([a-z0-9][a-z0-9-]{0,62}/)?[a-z0-9][a-z0-9.-]{0,62}", text):
            raise ValueError(
                f"{text!r} must have the form NAMESPACE/NAME; to list the StatefulSets, run `kubectl get "
                "statefulsets -A`"
            )
        return text


class EtcdInPods(EtcdSection):
    """Connection settings for etcd in a StatefulSet. Omitted settings are read from the StatefulSet on first use."""

    pods: PodsSection = Field(exclude=True)


class ControlPlaneSection(Section):
    """The nodes that run the cluster's etcd members. etcd-dr uses these settings during a recovery."""

    platform: ConfigurablePlatform
    """How the nodes run etcd."""
    nodes: tuple[NodeSection, ...] = ()
    """The nodes, in the order in which to process them. Optional for `local`. The `pods` platform uses the pods of the
    StatefulSet instead."""
    ssh: SshSection = SshSection.model_construct()
    static_pod: StaticPodSection = StaticPodSection.model_construct()
    systemd: SystemdSection = SystemdSection.model_construct()
    local: LocalSection | None = None
    """Required for the `local` platform."""
    pods: PodsSection | None = None
    """Required for the `pods` platform."""

    @field_validator("platform", mode="before")
    @classmethod
    def _resolve_platform_alias(cls, value: object) -> object:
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
            raise ValueError("the pods platform gets its members from the StatefulSet; remove control_plane.nodes")
        if self.platform not in ("local", "pods") and not self.nodes:
            raise ValueError("control_plane.nodes must list at least one node")
        return self

    @property
    def active_pods(self) -> PodsSection | None:
        return self.pods if self.platform == "pods" else None

    def require_pods(self) -> PodsSection:
        if self.pods is None:
            raise ConfigError("this configuration section is required", subject="control_plane.pods")
        return self.pods
