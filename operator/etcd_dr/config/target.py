"""The resolved settings of the cluster that a command operates on.

The etcd settings and the store settings are both optional, because some commands need only one of them. For example,
`snapshot list` does not connect to etcd, and `members` does not use the store. A command that needs a setting calls the
corresponding `require_*` method. If the setting is missing, the method raises a ConfigError that explains how to
specify it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

from pydantic import BaseModel

from etcd_dr.config.cluster import (
    ChangeLogSection,
    ControlPlaneFilesSection,
    DrillSection,
    ExternalBackupsSection,
    HealthSection,
    MaintenanceSection,
    MassDeletionSection,
    ObjectivesSection,
    RetentionSection,
    ScheduleSection,
    SnapshotSection,
)
from etcd_dr.config.connections import ControlPlaneSection, EtcdSection, NodeSection, SshSection, TalosSection
from etcd_dr.config.helm_values import ChartSecrets
from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection, TrustSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.layout import DEFAULT_CLUSTER_NAME
from etcd_dr.domain.nodes.discovery import DiscoveredNode, NodeSetup
from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_path, server_from_unit
from etcd_dr.domain.platforms import PlatformName
from etcd_dr.errors import ConfigError, StoreMisconfigured, UsageError
from etcd_dr.hints import ShellCommand, hint

_Section = TypeVar("_Section", bound=BaseModel)


class SrvDiscovery(NamedTuple):
    """Settings for discovering members through DNS SRV records.

    If `allows_insecure` is true, endpoints without TLS are also accepted.
    """

    domain: str
    service: str = ""
    allows_insecure: bool = True


@dataclass(frozen=True)
class ClusterStore:
    """One of a cluster's stores, with the retention policy that applies to it."""

    section: StoreSection
    retention: RetentionSection
    error: StoreMisconfigured | None = None
    """The reason why this machine cannot open the store, if that is known in advance."""

    @property
    def name(self) -> str:
        return self.section.name


@dataclass(frozen=True, kw_only=True)
class Target:
    """A cluster, its store and its settings, merged from the configuration file, flags and environment.

    Fields are copied from the fields with the same names in `Config` and `ClusterSection`. If `name` is None, the
    cluster name can be inferred from the contents of the store. `password` is a secret and must never be printed or
    written to disk.
    """

    name: str | None = None
    is_configured: bool = True
    """Whether a configuration describes the cluster. If not, the settings that its operator has recorded apply."""
    etcd: EtcdSection | None = None
    discovery: SrvDiscovery | None = None
    """The DNS discovery settings. The lookup is deferred until a command connects to the members."""
    talos: TalosSection | None = None
    machine_config_paths: tuple[Path, ...] = ()
    """The files and directories in `--machine-config`."""
    password: str | None = field(default=None, repr=False)
    store: StoreSection | None = None
    store_doubt: StoreMisconfigured | None = None
    """The error to raise if a command tries to open the store.

    It is set if the store name is ambiguous, or if the store's credentials exist only in a Kubernetes Secret.
    """
    store_error: ConfigError | None = None
    """The reason why `store` is None although the installed release may have a store."""
    idle_deployment: str = ""
    """The NAMESPACE/NAME of the installed release's Deployment, if it has no ready pod."""
    copies: tuple[ClusterStore, ...] = ()
    """The stores that hold copies of `store`. It is empty if the user selected a single store with `--store`."""
    unselected_stores: tuple[ClusterStore, ...] = ()
    """The cluster's other stores, if `--store` selected one of several. Pins and recovery locks still apply to them."""
    external_backups: ExternalBackupsSection | None = None
    """The settings for external backups. If they are set, etcd-dr takes no snapshots of this cluster."""
    watched_store: StoreSection | None = None
    """The store that contains the external backups. Their verification results are written to `store`."""
    folder_of: tuple[StoreSection, str] | None = None
    """The parent store and the cluster name, if the path of `store` looks like a cluster's folder.

    This field is ignored if `store` turns out to contain its own cluster folders.
    """
    notes: tuple[str, ...] = ()
    etcd_notes: tuple[str, ...] = ()
    schedule: ScheduleSection | None = None
    snapshot: SnapshotSection = field(default_factory=SnapshotSection.model_construct)
    retention: RetentionSection = field(default_factory=RetentionSection.model_construct)
    health: HealthSection = field(default_factory=HealthSection.model_construct)
    objectives: ObjectivesSection = field(default_factory=ObjectivesSection.model_construct)
    mass_deletion: MassDeletionSection = field(default_factory=MassDeletionSection.model_construct)
    drill: DrillSection = field(default_factory=DrillSection.model_construct)
    tools: ToolsSection = field(default_factory=ToolsSection.model_construct)
    control_plane_files: ControlPlaneFilesSection = field(default_factory=ControlPlaneFilesSection.model_construct)
    change_log: ChangeLogSection = field(default_factory=ChangeLogSection.model_construct)
    maintenance: MaintenanceSection = field(default_factory=MaintenanceSection.model_construct)
    labels: Mapping[str, str] = field(default_factory=dict)
    control_plane: ControlPlaneSection | None = None
    ssh: SshSection | None = None
    """The SSH settings from command-line flags. They apply to nodes that are not listed in `control_plane`."""
    ssh_nodes: tuple[NodeSection, ...] = ()
    """The nodes specified with `--ssh-node`, which are used if `control_plane` is not configured.

    A node's name is empty unless the flag includes a name.
    """
    new_nodes: tuple[NodeSection, ...] = ()
    """The blank machines that a recovery adds to the cluster. A name is empty unless `--new-node` includes it."""
    discovered_nodes: tuple[DiscoveredNode, ...] = ()
    """The inspection results, if `control_plane` was detected instead of configured."""
    lost_endpoints: tuple[str, ...] = ()
    """The endpoints in `etcd` whose machines a recovery replaces."""
    lost_nodes: tuple[str, ...] = ()
    """The nodes in `control_plane` that are permanently lost. A snapshot collects no files from them."""
    local_setup: NodeSetup | None = None
    """The etcd setup on this machine, if the machine was detected to be one of the cluster's nodes."""
    chart_secrets: ChartSecrets | None = None
    """The sources of the operator pod's credentials, if the configuration was read from Helm values."""
    etcd_error: ConfigError | None = None
    """The reason why `etcd` is None although the configuration specifies endpoints."""
    encryption: EncryptionSection = field(default_factory=EncryptionSection.model_construct)
    trust: TrustSection | None = None
    default_signing_key: Path | None = None
    signing_secret: str = ""
    compression: CompressionSection = field(default_factory=CompressionSection.model_construct)
    scratch_dir: Path | None = None
    state_dir: Path | None = None
    scratch: bool = True
    scratch_memory_bytes: int = 1 << 30
    upload_grace: timedelta = timedelta(hours=24)

    def replace(self, **changes: Any) -> Self:
        return replace(self, **changes)

    @property
    def stores(self) -> tuple[ClusterStore, ...]:
        """The main store, followed by the copies. Raises ConfigError if no store is configured."""
        return (ClusterStore(self.require_store(), self.retention, self.store_doubt), *self.copies)

    @property
    def store_keys(self) -> StoreKeys:
        encryption = self.encryption
        return StoreKeys(self.trust, encryption.identity_files, self.default_signing_key, encryption.enabled, self.name)

    @property
    def has_encryption_keys(self) -> bool:
        encryption = self.encryption
        return bool(encryption.identity_files or encryption.recipients or encryption.recipients_files)

    @property
    def effective_name(self) -> str:
        """The cluster name, or a default name if none is set.

        If etcd runs in a StatefulSet, the default is derived from the name of the StatefulSet. This keeps the recovery
        journals of different StatefulSets separate.
        """
        pods = self.control_plane.active_pods if self.control_plane is not None else None
        statefulset_name = pods.statefulset.replace("/", ".")[:63].rstrip(".-") if pods is not None else None
        return self.name or statefulset_name or DEFAULT_CLUSTER_NAME

    @property
    def has_members(self) -> bool:
        return self.etcd is not None or self.talos is not None

    @property
    def describes_cluster(self) -> bool:
        return self.has_members or any(
            part is not None for part in (self.discovery, self.control_plane, self.external_backups)
        )

    @property
    def lacks_client_certificate(self) -> bool:
        """Whether etcd's TLS files are missing because the Helm chart mounts them only in the operator pod."""
        if self.chart_secrets is None or not self.chart_secrets.etcd_source or self.etcd is None:
            return False
        uses_tls = self.etcd.kubeadm or any(endpoint.startswith("https:") for endpoint in self.etcd.endpoints)
        return uses_tls and self.etcd.cacert is None and self.etcd.cert is None

    @property
    def server(self) -> DistributionServer | None:
        """The k3s, RKE2 or k0s server detected from the configured systemd unit or file paths, or None."""
        control_plane = self.control_plane
        if (
            control_plane is not None
            and control_plane.platform == "systemd"
            and (server := server_from_unit(control_plane.systemd.unit))
        ):
            return server
        directories = [store.directory for store in (self.watched_store, self.store) if store is not None]
        paths = [
            self.etcd.cert if self.etcd else None,
            self.external_backups.token_file if self.external_backups else None,
            *(directory.path for directory in directories if directory is not None),
        ]
        return next((server for path in paths if path and (server := server_from_path(str(path)))), None)

    @property
    def platform(self) -> PlatformName:
        """The platform through which etcd-dr reaches the nodes, or an empty string if it has no access to them."""
        if self.talos is not None:
            return "talos"
        return self.control_plane.platform if self.control_plane is not None else ""

    @property
    def has_node_access(self) -> bool:
        return bool(self.platform)

    @property
    def request_timeout(self) -> timedelta:
        """The timeout for a short request to a member. Raises ConfigError if no members are configured."""
        return (self.talos or self.require_etcd()).request_timeout

    def require_own_snapshots(self) -> None:
        """Raise UsageError if the cluster is configured only for monitoring external backups."""
        if self.external_backups is not None:
            raise UsageError(
                "cannot take snapshots of this cluster: etcd-dr is configured only to monitor and verify its "
                "external backups",
                subject=f"cluster {self.name}",
                next_step=hint(
                    "To list the external backups, run:",
                    ShellCommand(f"etcd-dr snapshot verify-external --cluster {self.name}"),
                    "To take snapshots with etcd-dr, configure a second entry for this cluster with a different "
                    "name and no `external_backups` section.",
                ),
            )

    def require_etcd(self) -> EtcdSection:
        if self.etcd is None and self.etcd_error is not None:
            raise self.etcd_error
        return _require(
            self.etcd,
            "no etcd endpoints are configured, and no etcd was detected on this machine",
            hint(
                "On a control-plane node, run the command as root. Otherwise, specify the cluster with one of these "
                "options:",
                "--endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE (or ETCDCTL_ENDPOINTS and "
                "related variables)",
                "--ssh-node ADDRESS",
                "--talosconfig FILE",
                "--statefulset NAMESPACE/NAME",
                "--config FILE",
            ),
        )

    def require_talos(self) -> TalosSection:
        return _require(
            self.talos,
            "no connection to the Talos nodes is configured",
            "Specify a talosconfig with --talosconfig FILE, or set clusters[].talos in the configuration file "
            "(--config).",
        )

    def require_store(self) -> StoreSection:
        if self.store is None and self.store_error is not None:
            raise self.store_error
        return _require(
            self.store,
            "no store is configured",
            "Specify a store with --store /DIRECTORY, --store s3://BUCKET/PREFIX (or az:// or gs://), ETCD_DR_STORE "
            "or a configuration file (--config).",
        )

    def require_control_plane(self) -> ControlPlaneSection:
        return _require(
            self.control_plane,
            "the nodes that run etcd are not configured",
            "Specify each node with --ssh-node ADDRESS, specify a StatefulSet with --statefulset NAMESPACE/NAME, or "
            "set clusters[].control_plane in the configuration file (--config). For examples, see `etcd-dr docs "
            "control-planes`.",
        )

    def require_recipients(self) -> EncryptionSection:
        encryption = self.encryption
        if encryption.enabled and not (encryption.recipients or encryption.recipients_files):
            raise ConfigError(
                "encryption is enabled, but no recipient is configured",
                subject="encryption.recipients",
                next_step=hint(
                    "If the cluster has no age identity (private key) yet, create one:",
                    ShellCommand("etcd-dr config keygen --to etcd-dr.key"),
                    "Keep the key file outside the store, and make sure that it is available during a recovery. "
                    "Add its public key to encryption.recipients, or specify it with --recipient age1...",
                    "To store snapshots unencrypted instead, set encryption.enabled: false or add --no-encryption. "
                    "Anyone with read access to the store can then read every Secret in the cluster.",
                ),
            )
        return encryption


def _require(section: _Section | None, message: str, next_step: str) -> _Section:
    if section is None:
        raise ConfigError(message, next_step=next_step)
    return section
