"""The top-level model of `etcd-dr.yaml` and the sections that apply to all clusters.

The class and field docstrings are published in docs/reference/configuration.md.

Several sections configure optional features: Kubernetes API access, leader election, notifications and the status page.
Backups and monitoring never wait for any of these features.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, PlainSerializer, PrivateAttr, field_validator, model_validator

from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.connections import suggest_ipv6_brackets
from etcd_dr.config.durations import Duration, PositiveDuration, format_config_duration
from etcd_dr.config.fields import (
    CONFIG_DIRECTORY,
    ClusterName,
    CorrectableValue,
    FilePath,
    KeyFilePath,
    ListenAddress,
    Section,
    Text,
)
from etcd_dr.config.helm_values import CHART_SECRETS, ChartSecrets
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.signatures import Signer

NAMESPACE_PATTERN = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
"""Matches a valid Kubernetes namespace name (an RFC 1123 label).

Names are validated because special characters could alter the URL path of an API request.
"""
SIGNING_SECRET_VARIABLE = "OPERATOR_SIGNING_SECRET"  # noqa: S105 - the name of a variable
_HEADER = re.compile(r"[A-Za-z0-9-]{1,64}", re.ASCII)
_BASE_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)*", re.ASCII)
# A comma is a separator only before another key, because the comment of an SSH key can contain commas.
_RECIPIENT_SEPARATOR = re.compile(r"\n|(?:[,;]\s*|\s)(?=age1|ssh-(?:rsa|ed25519) )")
_SIGNER_SEPARATOR = re.compile(r"\n|(?:[,;]\s*|\s)(?=(?:sk-)?(?:ssh|ecdsa)-[^\s,;]+ AAAA)")


class LeaseSection(Section):
    """Leader election with one Lease per cluster. The replica that holds a Lease takes that cluster's snapshots (see
    docs/concepts/high-availability.md)."""

    enabled: bool = True
    """If false, this process is always the leader for every cluster. Disable leases only if there is a single
    replica."""
    name: str = Field(default="etcd-dr", pattern=r"^[a-z0-9]([a-z0-9-]{0,51}[a-z0-9])?$")
    """Prefix of the Lease names. Replicas with the same prefix share the clusters."""
    duration: PositiveDuration = timedelta(seconds=30)
    """Time to wait for an unresponsive leader before another replica takes over."""
    renew_deadline: PositiveDuration = timedelta(seconds=20)
    """How long a leader continues to lead while it cannot renew its Lease."""
    retry_period: PositiveDuration = timedelta(seconds=5)
    """Time between attempts to list the Leases and renew those that this replica holds."""
    request_timeout: PositiveDuration = timedelta(seconds=4)
    """Maximum time without a response during one API request."""
    claim_ttl: PositiveDuration = timedelta(minutes=15)
    """How long a scheduled run stays reserved for the replica that claimed it if no Lease applies. Must be longer than
    a snapshot takes."""

    @model_validator(mode="after")
    def _check_timing(self) -> Self:
        """Check that the configured timeouts make a leader step down before its Lease expires.

        The check includes a margin for API requests that are still in progress.
        """
        last_write = self.renew_deadline + 2 * self.request_timeout
        if last_write >= self.duration:
            raise ValueError(
                f"renew_deadline + 2 * request_timeout ({format_config_duration(last_write)}) must be shorter than "
                "duration "
                f"({format_config_duration(self.duration)}), or two replicas could be leaders at the same time"
            )
        if 2 * self.retry_period > self.renew_deadline:
            raise ValueError(
                f"renew_deadline ({format_config_duration(self.renew_deadline)}) must be at least twice retry_period; "
                "otherwise, the leader loses its lease after one failed renewal"
            )
        return self


class KubernetesSection(Section):
    """Allows the operator to use the Kubernetes API (see docs/how-to/use-custom-resources.md). Backups and monitoring
    do not depend on the API."""

    kubeconfig: KeyFilePath | None = None
    """Path of a kubeconfig. Defaults to the pod's service account."""
    context: str | None = None
    """Context in the kubeconfig. Defaults to the current context."""
    namespace: str | None = Field(default=None, pattern=NAMESPACE_PATTERN)
    """Namespace for requests, records and Leases. Defaults to the namespace of the pod or the context."""
    requests: bool = True
    """Process EtcdSnapshot and EtcdDrill resources in the namespace for the configured clusters."""
    recoveries: bool = False
    """Process EtcdRecovery resources, and run the plans that a user approves. Applies only to etcd in a StatefulSet.
    Requires `state_dir`."""
    snapshot_history_limit: int = Field(default=25, ge=0, le=500)
    """Number of most recent snapshots per cluster to publish as EtcdSnapshot resources. 0 disables publishing."""
    ttl: PositiveDuration = timedelta(days=1)
    """How long to keep a finished request that does not set its own TTL. The snapshot remains in the store."""
    resync: PositiveDuration = timedelta(minutes=10)
    """Time between full listings of the resources, in addition to the watch."""
    leases: LeaseSection = LeaseSection.model_construct()


class NotificationSection(Section):
    """A webhook receiver for notifications."""

    name: str = Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
    """Name of the receiver in logs and metrics, which never include its URL."""
    format: Literal["slack", "teams", "pagerduty", "generic"] = "slack"
    """Payload format: `slack` (text for Slack, Mattermost or Rocket.Chat), `teams` (a card for a Microsoft Teams
    workflow), `pagerduty` (PagerDuty events) or `generic` (JSON for your own program)."""
    url: str | None = Field(default=None, repr=False)
    """Webhook URL. If the URL is a secret, as chat webhook URLs are, use `url_file` instead. PagerDuty requires a URL
    only in the EU."""
    url_file: KeyFilePath | None = None
    """File that contains only the URL, such as a mounted Secret. Reloaded for each notification."""
    routing_key_file: KeyFilePath | None = None
    """File that contains only the PagerDuty integration key (Events API v2). Reloaded for each notification."""
    headers_file: KeyFilePath | None = None
    """File with HTTP headers, one per line, such as `Authorization: Bearer TOKEN`."""
    ca_file: FilePath | None = None
    """CA bundle for the receiver's certificate. Defaults to the system's CA bundle."""
    min_severity: Literal["warning", "critical"] = "warning"
    """Minimum severity to send. Notifications about an unknown state are sent to every receiver."""
    clusters: tuple[ClusterName, ...] = ()
    """Clusters to send notifications for. Defaults to all clusters."""
    send_resolved: bool = True
    """Also send a notification when a problem is resolved."""
    pending_period: Duration = timedelta(minutes=1)
    """How long a problem must persist before it is reported, and be absent before it is resolved."""
    repeat: Duration = timedelta(hours=4)
    """Time after which an ongoing problem is reported again. 0s disables repeats."""
    timeout: PositiveDuration = timedelta(seconds=10)
    """Timeout for the receiver's response."""
    attempts: int = Field(default=5, ge=1, le=10)
    """Maximum number of delivery attempts, including the first. The delay between attempts increases."""
    runbook_url: str = ""
    """Base URL of your copy of docs/runbooks, for links (<runbook_url>/<page>.md). If empty, notifications have the
    `etcd-dr docs` command that shows the runbook."""

    @field_validator("url", "runbook_url")
    @classmethod
    def _check_url(cls, text: str | None) -> str | None:
        if text and (not text.startswith(("http://", "https://")) or any(c.isspace() for c in text)):
            raise CorrectableValue("invalid URL; use the form https://host/path")
        if corrected := suggest_ipv6_brackets(text or ""):
            raise ValueError(f"an IPv6 address must be enclosed in brackets: {corrected}")
        return text

    @model_validator(mode="after")
    def _check_destination(self) -> Self:
        is_pagerduty = self.format == "pagerduty"
        addresses = sum(source is not None for source in (self.url, self.url_file))
        if addresses > 1 or (addresses == 0 and not is_pagerduty):
            raise ValueError(f"receiver {self.name!r}: specify exactly one of url and url_file")
        if is_pagerduty and self.routing_key_file is None:
            raise ValueError(f"receiver {self.name!r}: the pagerduty format requires routing_key_file")
        if self.routing_key_file is not None and not is_pagerduty:
            raise ValueError(f"receiver {self.name!r}: routing_key_file requires format: pagerduty")
        return self


def _normalize_network(text: str) -> str:
    try:
        network: IPv4Network | IPv6Network = ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} must be an IP address such as 10.0.0.7 or a network such as 10.0.0.0/24") from error
    if network.prefixlen == 0:
        raise ValueError(
            f"{text!r} matches every address, so anyone could forge the user header; specify only the proxy's addresses"
        )
    return str(network)


Network = Annotated[str, AfterValidator(_normalize_network), PlainSerializer(str, return_type=str)]


class ProxySection(Section):
    """An authenticating reverse proxy in front of the status page."""

    trusted_addresses: tuple[Network, ...] = Field(min_length=1)
    """Addresses or networks of the proxy. The user header is accepted only from these addresses."""
    user_header: str = "X-Forwarded-User"
    """Header in which the proxy sends the user name. The proxy must remove this header from client requests."""

    @field_validator("user_header")
    @classmethod
    def _check_header_name(cls, text: str) -> str:
        if not _HEADER.fullmatch(text):
            raise ValueError(f"invalid HTTP header name {text[:40]!r}")
        return text


class StatusPageSection(Section):
    """The read-only status page. It has its own port, so that access can be restricted separately from metrics."""

    enabled: bool = False
    """Serve the status page."""
    listen: ListenAddress = "127.0.0.1:9380"
    """Listen address. An address other than loopback requires `token_file` or `proxy`."""
    token_file: KeyFilePath | None = None
    """File with the access token, which must have at least 16 characters. Reloaded when it changes."""
    proxy: ProxySection | None = None
    base_path: str = ""
    """URL path under which a proxy serves the page, such as /etcd-dr."""

    @field_validator("base_path")
    @classmethod
    def _normalize_base_path(cls, text: str) -> str:
        path = text.rstrip("/")
        if not _BASE_PATH.fullmatch(path) or any(part in (".", "..") for part in path.split("/")):
            raise CorrectableValue("invalid base path; use a path such as /etcd-dr, without '.' or '..' segments")
        return path

    @model_validator(mode="after")
    def _require_authentication(self) -> Self:
        if self.enabled and not self.is_on_loopback and self.token_file is None and self.proxy is None:
            raise ValueError(
                f"the listen address {self.listen} would expose the status page to other hosts without authentication; "
                "specify token_file or proxy, or listen on 127.0.0.1"
            )
        return self

    @property
    def is_on_loopback(self) -> bool:
        host = self.listen.rpartition(":")[0].strip("[]")
        if host == "localhost":
            return True
        try:
            return ip_address(host).is_loopback
        except ValueError:
            return False


class ToolsSection(Section):
    """Locations of etcd, etcdutl and etcdctl per minor version, and of age and its plugins if keys need them."""

    directories: tuple[FilePath, ...] = ()
    """Directories to search before PATH. Each contains either the programs or unpacked etcd releases
    (`etcd-v3.5.30-…`)."""


def _make_splitter(separator: re.Pattern[str]) -> Callable[[object], object]:

    def split(value: object) -> object:
        return tuple(filter(None, map(str.strip, separator.split(value)))) if isinstance(value, str) else value

    return split


class EncryptionSection(Section):
    """Snapshots are encrypted to age recipients (public keys). Only decryption needs identities (private keys)."""

    enabled: bool = True
    """Encrypt snapshots. If false, anyone with access to the store can read them."""
    recipients: tuple[str, ...] = ()
    """Public keys, such as age1…, ssh-ed25519 … or ssh-rsa …. The private key of any one recipient can decrypt a
    snapshot. Plugin and post-quantum recipients require the age program (see docs/how-to/encrypt-snapshots.md)."""
    recipients_files: tuple[KeyFilePath, ...] = ()
    """Files with one recipient per line."""
    identity_files: tuple[KeyFilePath, ...] = ()
    """Files with age identities (private keys). Required by verify, fetch, recover and drill. The operator normally has
    none."""

    _split = field_validator("recipients", mode="before")(_make_splitter(_RECIPIENT_SEPARATOR))


class TrustSection(Section):
    """Signing keys and trusted signers for the store (see docs/how-to/sign-snapshots.md)."""

    signers: tuple[Text, ...] = ()
    """Public keys of the trusted signers, in `.pub` file format: ssh-ed25519 AAAA… operator@prod. List both keys during
    a key rotation. The signers that the signing key file and the identity files list are trusted too. If no signer is
    listed anywhere, everything in the store is trusted, regardless of who wrote it."""
    signers_files: tuple[KeyFilePath, ...] = ()
    """Files with one public key per line."""
    signing_key: KeyFilePath | None = None
    """Key that this machine signs with. Specify a private key from `etcd-dr config keygen` or ssh-keygen, or the
    public key of a key in an ssh agent or a hardware token. A passphrase is requested interactively, so the operator
    needs a key without one. Defaults to the operator key `signing.key` next to the configuration file, and then to the
    key that is derived from the age identity."""

    _split = field_validator("signers", mode="before")(_make_splitter(_SIGNER_SEPARATOR))

    @field_validator("signers")
    @classmethod
    def _check_signers(cls, lines: tuple[str, ...]) -> tuple[str, ...]:
        for line in lines:
            Signer.parse(line)
        return lines


class CompressionSection(Section):
    """zstd compression, applied before encryption."""

    algorithm: Literal["zstd", "none"] = "zstd"
    """With `none`, each snapshot is as large as the database."""
    level: int = Field(default=1, ge=1, le=19)
    """Higher levels produce smaller snapshots but are slower. On a slow network, level 3 with 2 threads is a good
    compromise."""
    threads: int = Field(default=0, ge=0, le=16)
    """Number of additional compression threads. 0 compresses in the calling thread."""


class OperatorSection(Section):
    """Settings for the operator process."""

    listen: ListenAddress = "127.0.0.1:9379"
    """Listen address for /metrics, /healthz, /readyz and /storez. In a pod, use "[::]:9379", which listens on IPv4 and
    IPv6."""
    shutdown_grace: PositiveDuration = timedelta(seconds=25)
    """Time to wait for running work during shutdown. Must be shorter than the pod's termination grace period."""
    upload_grace: PositiveDuration = timedelta(hours=24)
    """Age after which interrupted uploads are deleted."""
    snapshot_workers: int = Field(default=2, ge=1, le=32)
    """Maximum number of concurrent snapshots. Each needs additional memory and a scratch copy of the database."""
    catalog_interval: PositiveDuration = timedelta(minutes=5)
    """Time between listings of a cluster's snapshots in the store."""


class LogSection(Section):
    """Logging to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """Log level. If unset, commands other than `operator` use warning."""
    format: Literal["json", "text"] = "json"
    """`json` writes one JSON object per line, and `text` is human-readable. If unset, commands use text, as does
    `operator` on a terminal."""


class Config(Section):
    """The etcd-dr configuration (etcd-dr.yaml)."""

    clusters: tuple[ClusterSection, ...] = ()
    """The clusters to protect."""
    stores: tuple[StoreSection, ...] = ()
    encryption: EncryptionSection = EncryptionSection.model_construct()
    trust: TrustSection | None = None
    """Needed only for signing keys that are not derived from the age identity."""
    compression: CompressionSection = CompressionSection.model_construct()
    scratch_dir: FilePath | None = None
    """Directory for scratch copies of the database. Defaults to the system's temporary directory."""
    state_dir: FilePath | None = None
    """Directory for recovery journals and data copies. Defaults to ~/.local/state/etcd-dr ($XDG_STATE_HOME)."""
    scratch: bool = True
    """Write the scratch copy that is used to verify a snapshot to disk. If false, the copy is kept in memory."""
    scratch_memory_bytes: int = Field(default=1 << 30, gt=0)
    """Maximum database size with `scratch: false`."""
    tools: ToolsSection = ToolsSection.model_construct()
    operator: OperatorSection = OperatorSection.model_construct()
    status_page: StatusPageSection = StatusPageSection.model_construct()
    notifications: tuple[NotificationSection, ...] = ()
    """Webhook receivers, as an alternative to Alertmanager."""
    log: LogSection = LogSection.model_construct()
    kubernetes: KubernetesSection | None = None
    """If unset, the operator does not use the Kubernetes API. In the chart, `{}` is enough to enable it."""

    _chart_secrets: ChartSecrets | None = PrivateAttr(default=None)
    _directory: Path | None = PrivateAttr(default=None)
    _signing_secret: str = PrivateAttr(default="")

    @property
    def signing_secret(self) -> str:
        """The NAMESPACE/NAME of the Secret from which the chart mounts the signing key, or an empty string."""
        return self._signing_secret

    @property
    def directory(self) -> Path | None:
        """The directory of the configuration file."""
        return self._directory

    @property
    def chart_secrets(self) -> ChartSecrets | None:
        return self._chart_secrets

    def model_post_init(self, context: object) -> None:
        if isinstance(context, dict):
            self._chart_secrets = context.get(CHART_SECRETS)
            self._directory = context.get(CONFIG_DIRECTORY)
            self._signing_secret = context.get(SIGNING_SECRET_VARIABLE, "")

    @model_validator(mode="after")
    def _check(self) -> Self:
        _reject_duplicates("cluster", [cluster.name for cluster in self.clusters])
        _reject_duplicates("store", [store.name for store in self.stores])
        _reject_duplicates("receiver", [receiver.name for receiver in self.notifications])

        store_names = {store.name for store in self.stores}
        listed = ", ".join(sorted(store_names)) or "none"
        for cluster in self.clusters:
            external_store = cluster.external_backups.store if cluster.external_backups is not None else None
            for name in filter(None, (cluster.store, external_store)):
                if name not in store_names:
                    message = f"cluster {cluster.name!r}: store {name!r} is not defined in stores (defined: {listed})"
                    if cluster.external_backups is not None:
                        message += (
                            "; add the location of the external backups to stores "
                            "(see `etcd-dr docs monitor-external-backups`)"
                        )
                    raise ValueError(message)
            if external_store == cluster.store:
                raise ValueError(
                    f"cluster {cluster.name!r}: `store` must differ from `external_backups.store` because verification "
                    "results cannot be written to the read-only external backup store"
                )
            self.store_of(cluster)
            files = cluster.control_plane_files
            if files.is_enabled and not (self.encryption.enabled or files.allow_unencrypted):
                raise ValueError(
                    f"cluster {cluster.name!r}: control-plane files contain private keys, but encryption is disabled; "
                    "to store them unencrypted, set control_plane_files.allow_unencrypted: true"
                )
        return self

    @model_validator(mode="after")
    def _check_copies(self) -> Self:
        store_names = sorted(store.name for store in self.stores)
        for cluster in self.clusters:
            used = [self.store_of(cluster)]
            for copy in cluster.copies:
                if copy.store not in store_names:
                    raise ValueError(
                        f"cluster {cluster.name!r}: copies: store {copy.store!r} is not defined in stores "
                        f"(defined: {', '.join(store_names)})"
                    )
                store = self.store(copy.store)
                if duplicate := next((other for other in used if location_of(other) == location_of(store)), None):
                    raise ValueError(
                        f"cluster {cluster.name!r}: stores {duplicate.name!r} and {store.name!r} have the same "
                        "location; specify another bucket, directory or prefix for the copy"
                    )
                used.append(store)
        return self

    @model_validator(mode="after")
    def _check_receiver_clusters(self) -> Self:
        cluster_names = {cluster.name for cluster in self.clusters}
        for receiver in self.notifications:
            if unknown := sorted(set(receiver.clusters) - cluster_names):
                raise ValueError(f"receiver {receiver.name!r}: no such cluster: {', '.join(unknown)}")
        return self

    def store_of(self, cluster: ClusterSection) -> StoreSection:
        """Return a cluster's store settings.

        etcd-dr writes snapshots to this store. If another tool takes the backups, it writes verification results
        instead. Raises ValueError if the store is not specified and cannot be inferred.
        """
        if cluster.store:
            return self.store(cluster.store)
        external_store = cluster.external_backups.store if cluster.external_backups is not None else ""
        candidates = [store for store in self.stores if store.name != external_store]
        if len(candidates) == 1:
            return candidates[0]

        if candidates:
            advice = f"Set the cluster's `store` to one of: {', '.join(store.name for store in candidates)}"
        else:
            advice = (
                "Define another store, such as {name: proofs, directory: {path: /var/lib/etcd-dr}}, and set "
                "`store: proofs` for the cluster"
            )
        raise ValueError(
            f"cluster {cluster.name!r}: verification results require a separate store because store "
            f"{external_store!r} is read-only. {advice}"
        )

    def store(self, name: str) -> StoreSection:
        """Return the settings of the named store.

        Configuration validation guarantees that every store referenced by a cluster exists.
        """
        return next(store for store in self.stores if store.name == name)


def _reject_duplicates(kind: str, names: list[str]) -> None:
    duplicates = sorted({name for name in names if names.count(name) > 1})
    if duplicates:
        raise ValueError(f"duplicate {kind} name: {', '.join(duplicates)}")
