"""The shape of `etcd-dr.yaml`. Field descriptions are the reference: docs/reference/configuration.md is made from them.

Nothing that protects etcd waits for what the operator has beside its clusters: the Kubernetes API and its leases, receivers of
messages, and the status page.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, PlainSerializer, PrivateAttr, field_validator, model_validator

from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.connections import in_brackets
from etcd_dr.config.fields import (
    ClusterName,
    CorrectableValue,
    Duration,
    FilePath,
    ListenAddress,
    PositiveDuration,
    Section,
    Text,
    duration_text,
)
from etcd_dr.config.helm_values import CHART_SECRETS, ChartSecrets
from etcd_dr.config.stores import StoreSection

NAMESPACE_PATTERN = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
"""What the name of a namespace looks like (RFC 1123 label); anything else would bend the path of a call to the API."""
RUNBOOKS = "https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks"
_HEADER = re.compile(r"[A-Za-z0-9-]{1,64}", re.ASCII)
_BASE_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)*", re.ASCII)
_BETWEEN_RECIPIENTS = re.compile(
    r"\n|[,;\s]\s*(?=age1|ssh-(?:rsa|ed25519) )"
)  # the comment of an ssh key may hold a comma
_BETWEEN_SIGNERS = re.compile(r"\n|[,;\s]\s*(?=(?:sk-)?(?:ssh|ecdsa)-\S+ AAAA)")


class LeaseSection(Section):
    """One Lease for each cluster: the replica that holds it takes its snapshots (docs/high-availability.md)."""

    enabled: bool = True
    """false: this process leads every cluster, always; say so only where it is the only replica."""
    name: str = Field(default="etcd-dr", pattern=r"^[a-z0-9]([a-z0-9-]{0,51}[a-z0-9])?$")
    """Begins the names of the Leases and groups replicas: those of one group share the clusters."""
    duration: PositiveDuration = timedelta(seconds=30)
    """How long a leader that fell silent is waited for before another one follows."""
    renew_deadline: PositiveDuration = timedelta(seconds=20)
    """How long a leader that cannot renew its lease goes on leading."""
    retry_period: PositiveDuration = timedelta(seconds=5)
    """Time between two rounds; each lists the leases and renews those that are held."""
    request_timeout: PositiveDuration = timedelta(seconds=4)
    """Longest silence of one call to the API."""
    claim_life: PositiveDuration = timedelta(minutes=15)
    """How long a slot is left to the replica that claimed it where no lease decides; above the time a snapshot takes."""

    @model_validator(mode="after")
    def _never_two_leaders(self) -> Self:
        """A leader stops before another one follows, with room for a call that is on its way."""
        last_write = self.renew_deadline + 2 * self.request_timeout
        if last_write >= self.duration:
            raise ValueError(
                f"renew_deadline plus twice request_timeout ({duration_text(last_write)}) must be shorter than "
                f"duration ({duration_text(self.duration)}), or two replicas could be leaders at the same time"
            )
        if 2 * self.retry_period > self.renew_deadline:
            raise ValueError(
                f"renew_deadline ({duration_text(self.renew_deadline)}) must be at least twice retry_period, or a "
                "single failed renewal would lose the lease"
            )
        return self


class KubernetesSection(Section):
    """Lets the operator speak with the Kubernetes API (docs/kubernetes.md). Nothing that protects etcd waits for it."""

    kubeconfig: FilePath | None = None
    """A kubeconfig file; unset: the service account of the pod."""
    context: str | None = None
    """A context of that file; unset: its current one."""
    namespace: str | None = Field(default=None, pattern=NAMESPACE_PATTERN)
    """The namespace of requests, records and leases; unset: the pod's own, or the context's."""
    requests: bool = True
    """Carry out EtcdSnapshot and EtcdDrill resources of that namespace, for the clusters of this file."""
    recoveries: bool = False
    """Assess and plan for its EtcdRecovery resources, and carry out what a person approves; for etcd in pods, and needs `state_dir`."""
    records: int = Field(default=25, ge=0, le=500)
    """How many of the newest snapshots of a cluster are shown as EtcdSnapshot resources; 0: none."""
    ttl: PositiveDuration = timedelta(days=1)
    """How long a finished request is kept, unless it says so itself; the snapshot stays in the store."""
    resync: PositiveDuration = timedelta(minutes=10)
    """Time between two full readings of the resources, beside the watch."""
    leases: LeaseSection = LeaseSection.model_construct()


class NotificationSection(Section):
    """One receiver of messages, by webhook: what it wants to hear, and how it is reached."""

    name: str = Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
    """What logs and metrics call it; the address itself is in neither."""
    format: Literal["slack", "teams", "pagerduty", "generic"] = "slack"
    """`slack`: a text, for Slack, Mattermost, Rocket.Chat; `teams`: a card, for a workflow of Microsoft Teams; `pagerduty`:
    events, for PagerDuty; `generic`: JSON, for a program of your own."""
    url: str | None = Field(default=None, repr=False)
    """Its address, where that is no secret; a chat's webhook address is one. PagerDuty needs none outside of the EU."""
    url_file: FilePath | None = None
    """File with the address alone, as a mounted Secret has it; read again for each message."""
    routing_key_file: FilePath | None = None
    """File with the integration key of PagerDuty (Events API v2) alone; read again for each message."""
    headers_file: FilePath | None = None
    """File with lines such as `Authorization: Bearer TOKEN`."""
    ca_file: FilePath | None = None
    """CA bundle for its certificate; unset: this machine's authorities."""
    min_severity: Literal["warning", "critical"] = "warning"
    """The least severity that it is sent. That the state is not known is sent to every receiver."""
    clusters: tuple[ClusterName, ...] = ()
    """The clusters that it wants to hear of; empty: all."""
    send_resolved: bool = True
    """Also say when something is over."""
    settle: Duration = timedelta(minutes=1)
    """How long something must hold before it is told, and be gone before it is over."""
    repeat: Duration = timedelta(hours=4)
    """What lasts is told again after this time; 0s: never."""
    timeout: PositiveDuration = timedelta(seconds=10)
    """Longest wait for its answer."""
    attempts: int = Field(default=5, ge=1, le=10)
    """Tries of one message, with growing pauses, the first one included."""
    runbook_url: str = RUNBOOKS
    """Runbooks are <runbook_url>/<page>.md; empty: messages carry no link."""

    @field_validator("url", "runbook_url")
    @classmethod
    def _http(cls, text: str | None) -> str | None:
        if text and (not text.startswith(("http://", "https://")) or any(c.isspace() for c in text)):
            raise CorrectableValue("invalid URL; use the form https://host/path")
        if right := in_brackets(text or ""):
            raise ValueError(f"an IPv6 address must be enclosed in brackets: {right}")
        return text

    @model_validator(mode="after")
    def _one_address(self) -> Self:
        is_pagerduty = self.format == "pagerduty"
        addresses = sum(where is not None for where in (self.url, self.url_file))
        if addresses > 1 or (addresses == 0 and not is_pagerduty):
            raise ValueError(f"receiver {self.name!r}: specify exactly one of url and url_file")
        if is_pagerduty and self.routing_key_file is None:
            raise ValueError(f"receiver {self.name!r}: format: pagerduty requires routing_key_file")
        if self.routing_key_file is not None and not is_pagerduty:
            raise ValueError(f"receiver {self.name!r}: routing_key_file requires format: pagerduty")
        return self


def _network(text: str) -> str:
    try:
        found: IPv4Network | IPv6Network = ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} must be an IP address such as 10.0.0.7 or a network such as 10.0.0.0/24") from error
    if found.prefixlen == 0:
        raise ValueError(
            f"{text!r} matches every address, so anyone could forge the user header; specify only the proxy's addresses"
        )
    return str(found)


Network = Annotated[str, AfterValidator(_network), PlainSerializer(str, return_type=str)]


class ProxySection(Section):
    """A proxy in front of the page that signs people in and says who they are."""

    trusted_addresses: tuple[Network, ...] = Field(min_length=1)
    """Addresses or networks of the proxy; the header counts from these only."""
    user_header: str = "X-Forwarded-User"
    """Where the proxy says who it is; it must take away what the browser sends under that name."""

    @field_validator("user_header")
    @classmethod
    def _header(cls, text: str) -> str:
        if not _HEADER.fullmatch(text):
            raise ValueError(f"invalid HTTP header name {text[:40]!r}")
        return text


class PageSection(Section):
    """The read-only status page, on a port of its own: metrics are read by machines all over a cluster, this is not."""

    enabled: bool = False
    """Serve it."""
    listen: ListenAddress = "127.0.0.1:9380"
    """Address; beyond loopback it needs `token_file` or `proxy`."""
    token_file: FilePath | None = None
    """File with the token that opens the page, 16 characters at least; read again when it changes."""
    proxy: ProxySection | None = None
    base_path: str = ""
    """Where a proxy has put the page, such as /etcd-dr."""

    @field_validator("base_path")
    @classmethod
    def _path(cls, text: str) -> str:
        path = text.rstrip("/")
        if not _BASE_PATH.fullmatch(path) or any(part in (".", "..") for part in path.split("/")):
            raise CorrectableValue("invalid base path; use a path such as /etcd-dr, without '.' or '..' segments")
        return path

    @model_validator(mode="after")
    def _not_open_to_all(self) -> Self:
        if self.enabled and not self.is_on_loopback and self.token_file is None and self.proxy is None:
            raise ValueError(
                f"the listen address {self.listen} would expose the page to other hosts without authentication; "
                "specify token_file or proxy, or listen on 127.0.0.1"
            )
        return self

    @property
    def is_on_loopback(self) -> bool:
        """Whether only this machine can reach it."""
        host = self.listen.rpartition(":")[0].strip("[]")
        if host == "localhost":
            return True
        try:
            return ip_address(host).is_loopback
        except ValueError:
            return False


class ToolsSection(Section):
    """etcd, etcdutl and etcdctl of each minor version that is run somewhere; age and its plug-ins for the keys that need them."""

    directories: tuple[FilePath, ...] = ()
    """Searched before PATH: directories that hold the programs, or hold etcd's unpacked releases (`etcd-v3.5.30-…`)."""


def _divided_by(between: re.Pattern[str]) -> Callable[[object], object]:
    """Return what makes a list of one text that holds several entries, with commas or one a line."""

    def divide(value: object) -> object:
        return tuple(filter(None, map(str.strip, between.split(value)))) if isinstance(value, str) else value

    return divide


class EncryptionSection(Section):
    """age recipients (public) and, only where something is opened, identities (secret, by file)."""

    enabled: bool = True
    """Encryption is on; to store snapshots readable by anyone with the bucket, this must be said: false."""
    recipients: tuple[str, ...] = ()
    """Public keys, such as age1…, ssh-ed25519 … or ssh-rsa …; each of them alone can open a snapshot. Those of age plug-ins
    and post-quantum ones need the stock age (docs/security.md)."""
    recipients_files: tuple[FilePath, ...] = ()
    """Files with one recipient a line."""
    identity_files: tuple[FilePath, ...] = ()
    """Private keys. Needed by verify, fetch, recover and drill; the operator normally has none."""

    _split = field_validator("recipients", mode="before")(_divided_by(_BETWEEN_RECIPIENTS))


class TrustSection(Section):
    """Who vouches for what lies in the store (docs/security.md)."""

    signers: tuple[Text, ...] = ()
    """Public keys whose snapshots are used, as a `.pub` file has them: ssh-ed25519 AAAA… operator@prod. Two while a key changes. None,
    nor in `signers_files`: everything in the store is used, whoever wrote it."""
    signers_files: tuple[FilePath, ...] = ()
    """Files with such lines, one key a line."""
    signing_key: FilePath | None = None
    """What this machine signs with: a private key of `etcd-dr keygen --signing` or ssh-keygen, or the public half of one that an ssh
    agent or a hardware key has. A passphrase is asked for, so the operator needs a key without one."""

    @property
    def is_asked_for(self) -> bool:
        """Whether signers are trusted by name."""
        return bool(self.signers or self.signers_files)

    _split = field_validator("signers", mode="before")(_divided_by(_BETWEEN_SIGNERS))

    @field_validator("signers")
    @classmethod
    def _are_keys(cls, lines: tuple[str, ...]) -> tuple[str, ...]:
        from etcd_dr.domain.signatures import Signer  # noqa: PLC0415 - only where signers are configured

        for line in lines:
            Signer.parse(line)
        return lines


class CompressionSection(Section):
    """zstd, before encryption."""

    algorithm: Literal["zstd", "none"] = "zstd"
    """`none` stores snapshots as large as the database."""
    level: int = Field(default=1, ge=1, le=19)
    """Higher is smaller and slower; 3 with 2 threads is a fair trade where the network is slow."""
    threads: int = Field(default=0, ge=0, le=16)
    """Extra threads for compression; 0 compresses in the calling thread."""


class OperatorSection(Section):
    """The long-running process."""

    listen: ListenAddress = "127.0.0.1:9379"
    """Address for /metrics, /healthz, /readyz and /storez; in a pod: "[::]:9379", which is IPv4 and IPv6."""
    shutdown_grace: PositiveDuration = timedelta(seconds=25)
    """How long a stop waits for work to end cleanly; below the pod's grace period."""
    upload_grace: PositiveDuration = timedelta(hours=24)
    """Interrupted uploads older than this are swept."""
    snapshot_workers: int = Field(default=2, ge=1, le=32)
    """How many clusters are saved at the same time; each takes some 100 MB of memory and a scratch copy."""
    catalogue_interval: PositiveDuration = timedelta(minutes=5)
    """Time between two readings of a cluster's catalogue in the store."""


class LogSection(Section):
    """Log lines on standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """Commands other than `operator` begin at warning unless this is set."""
    format: Literal["json", "text"] = "json"
    """One JSON object a line, or text for people; commands, and `operator` on a terminal, write text unless it is set."""


class Config(Section):
    """The whole file."""

    clusters: tuple[ClusterSection, ...] = ()
    """The clusters that are protected."""
    stores: tuple[StoreSection, ...] = ()
    encryption: EncryptionSection = EncryptionSection.model_construct()
    trust: TrustSection | None = None
    """Unset: everything in the store is used, whoever wrote it, and nothing is signed."""
    compression: CompressionSection = CompressionSection.model_construct()
    scratch_dir: FilePath | None = None
    """Directory for scratch copies of the database; unset: the system's temporary directory."""
    state_dir: FilePath | None = None
    """Directory for the journals and copies of recoveries; unset: ~/.local/state/etcd-dr ($XDG_STATE_HOME)."""
    scratch: bool = True
    """Keep the scratch copy, from which a snapshot is proven, in a directory; false keeps it in memory."""
    scratch_memory_bytes: int = Field(default=1 << 30, gt=0)
    """The largest database that is taken with `scratch: false`."""
    tools: ToolsSection = ToolsSection.model_construct()
    operator: OperatorSection = OperatorSection.model_construct()
    page: PageSection = PageSection.model_construct()
    notifications: tuple[NotificationSection, ...] = ()
    """Who gets messages, for those without Alertmanager."""
    log: LogSection = LogSection.model_construct()
    kubernetes: KubernetesSection | None = None
    """Unset: the operator asks nothing of the Kubernetes API. In the chart, `{}` is enough."""

    _chart_secrets: ChartSecrets | None = PrivateAttr(default=None)

    @property
    def chart_secrets(self) -> ChartSecrets | None:
        """The Secrets that the configuration depends on, if it was read from Helm values."""
        return self._chart_secrets

    def model_post_init(self, context: object) -> None:
        if isinstance(context, dict):
            self._chart_secrets = context.get(CHART_SECRETS)

    @model_validator(mode="after")
    def _check(self) -> Self:
        _no_twins("cluster", [c.name for c in self.clusters])
        _no_twins("store", [s.name for s in self.stores])
        _no_twins("receiver", [n.name for n in self.notifications])
        known = {s.name for s in self.stores}
        listed = ", ".join(sorted(known)) or "none"
        for cluster in self.clusters:
            for name in filter(None, (cluster.store, cluster.watch.store if cluster.watch is not None else "")):
                if name not in known:
                    example = (
                        ""
                        if cluster.watch is None
                        else "; add the location of the external backups to stores (see `etcd-dr docs watching`)"
                    )
                    raise ValueError(
                        f"cluster {cluster.name!r}: store {name!r} is not defined in stores (defined: "
                        f"{listed}){example}"
                    )
            if cluster.watch is not None and cluster.watch.store == cluster.store:
                raise ValueError(
                    f"cluster {cluster.name!r}: store must differ from watch.store, because verification results "
                    "cannot be written to the read-only store of external backups"
                )
            self.store_of(cluster)
            kept = cluster.companions
            if kept.is_asked_for and not (self.encryption.enabled or kept.allow_unencrypted):
                raise ValueError(
                    f"cluster {cluster.name!r}: companion files contain private keys, but encryption is disabled; to "
                    "store them unencrypted, set companions.allow_unencrypted: true"
                )
        return self

    @model_validator(mode="after")
    def _receivers_know_their_clusters(self) -> Self:
        known = {c.name for c in self.clusters}
        for receiver in self.notifications:
            if unknown := sorted(set(receiver.clusters) - known):
                raise ValueError(f"receiver {receiver.name!r}: no such cluster: {', '.join(unknown)}")
        return self

    def store_of(self, cluster: ClusterSection) -> StoreSection:
        """Return where the snapshots of a cluster are kept, or the proofs of those that are watched. Raises ValueError where nothing
        says it."""
        if cluster.store:
            return self.store(cluster.store)
        watched = cluster.watch.store if cluster.watch is not None else ""
        others = [store for store in self.stores if store.name != watched]
        if len(others) == 1:
            return others[0]
        which = (
            f"Set store in the cluster to one of: {', '.join(each.name for each in others)}"
            if others
            else (
                "Add an entry such as {name: proofs, directory: {path: /var/lib/etcd-dr}} to stores, and set store: "
                "proofs in the cluster"
            )
        )
        raise ValueError(
            f"cluster {cluster.name!r}: verification results require a separate store because store {watched!r} is "
            f"read-only. {which}"
        )

    def store(self, name: str) -> StoreSection:
        """Return the store of that name; validation has seen to it that every cluster's exists."""
        return next(s for s in self.stores if s.name == name)


def _no_twins(kind: str, names: list[str]) -> None:
    twins = sorted({name for name in names if names.count(name) > 1})
    if twins:
        raise ValueError(f"duplicate {kind} name: {', '.join(twins)}")
