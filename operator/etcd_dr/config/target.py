"""What one command works on: a cluster, its store and its settings, as `layers` makes it of file, flags and environment.

- Everything is optional until it is asked for: `snapshot list` needs no etcd, `members` needs no store. Asking for a part
  that is not described raises ConfigError, which says all the ways to describe it.
- A section that nothing describes has its defaults. It is made when a command asks for it, and its module is loaded
  then, because a short command uses none of them.
"""

# ruff: noqa: RUF009 - `_usual` makes a descriptor, which is made to be shared

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self, TypeVar

from pydantic import BaseModel

from etcd_dr.config.stores import StoreSection
from etcd_dr.domain.layout import NAME_FOR_THE_FIRST
from etcd_dr.errors import ConfigError, StoreMisconfigured, UsageError
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.config.cluster import (
        ChangesSection,
        CompanionsSection,
        DrillSection,
        HealthSection,
        ObjectivesSection,
        RetentionSection,
        ScheduleSection,
        SnapshotSection,
        TripwireSection,
        UpkeepSection,
        WatchSection,
    )
    from etcd_dr.config.connections import ControlPlaneSection, EtcdSection, NodeSection, SshSection, TalosSection
    from etcd_dr.config.helm_values import ChartSecrets
    from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection, TrustSection
    from etcd_dr.domain.nodes.discovery import NodeSetup
    from etcd_dr.domain.nodes.distributions import Server


_Section = TypeVar("_Section", bound=BaseModel)


class Discovery(NamedTuple):
    """A domain whose SRV records name the members. `takes_plain`: also those without TLS."""

    domain: str
    service: str = ""
    takes_plain: bool = True


class _Usual:
    """A field of `Target` that is a section with its defaults, made when it is first asked for, unless one is given."""

    def __init__(self, place: str) -> None:
        self._place = place

    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, target: Target | None, _owner: type) -> Any:
        if target is None:
            return None  # what `dataclass` takes as the default, and `__set__` gets where nothing is given
        values = vars(target)
        if values[self._name] is None:
            module, _, section = self._place.partition(".")
            values[self._name] = getattr(import_module(f"etcd_dr.config.{module}"), section)()
        return values[self._name]

    def __set__(self, target: Target, value: object) -> None:
        vars(target)[self._name] = value


def _usual(place: str) -> Any:
    return _Usual(place)


@dataclass(frozen=True, kw_only=True)
class Target:
    """One cluster to work on. `name` None: not said, and the store may know. `password` is secret and in memory only."""

    name: str | None = None
    etcd: EtcdSection | None = None
    discovery: Discovery | None = None
    """DNS knows the members, and is asked when a command asks them."""
    talos: TalosSection | None = None
    password: str | None = field(default=None, repr=False)
    store: StoreSection | None = None
    store_doubt: StoreMisconfigured | None = None
    """Why the store must not be opened: its name is ambiguous, or its credentials exist only in a Secret."""
    watch: WatchSection | None = None
    """Another tool writes the snapshots, and none are taken."""
    watched_store: StoreSection | None = None
    """Where those lie; `store` has the proofs."""
    folder_of: tuple[StoreSection, str] | None = None
    """The store and the cluster whose folder `store` is by its name, unless it holds clusters itself."""
    notes: tuple[str, ...] = ()
    """What the user should know of how the store was found."""
    etcd_notes: tuple[str, ...] = ()
    """What the user should know of how the members are reached."""
    schedule: ScheduleSection | None = None
    snapshot: SnapshotSection = _usual("cluster.SnapshotSection")
    retention: RetentionSection = _usual("cluster.RetentionSection")
    health: HealthSection = _usual("cluster.HealthSection")
    objectives: ObjectivesSection = _usual("cluster.ObjectivesSection")
    tripwire: TripwireSection = _usual("cluster.TripwireSection")
    drill: DrillSection = _usual("cluster.DrillSection")
    tools: ToolsSection = _usual("model.ToolsSection")
    companions: CompanionsSection = _usual("cluster.CompanionsSection")
    changes: ChangesSection = _usual("cluster.ChangesSection")
    upkeep: UpkeepSection = _usual("cluster.UpkeepSection")
    labels: Mapping[str, str] = field(default_factory=dict)
    control_plane: ControlPlaneSection | None = None
    ssh: SshSection | None = None
    """The ssh settings from flags, for nodes that no `control_plane` describes."""
    ssh_nodes: tuple[NodeSection, ...] = ()
    """The nodes from --ssh-node, if there is no `control_plane`. The name is empty unless the flag specifies one."""
    local_setup: NodeSetup | None = None
    """How this machine runs etcd, if it was detected to be one of the nodes."""
    chart_secrets: ChartSecrets | None = None
    """Set if the configuration was read from Helm values."""
    etcd_error: ConfigError | None = None
    """The reason why `etcd` is None although the configuration specifies endpoints."""
    encryption: EncryptionSection = _usual("model.EncryptionSection")
    trust: TrustSection | None = None
    """Who vouches for what lies in the store; None: nobody is asked, and nothing is signed."""
    compression: CompressionSection = _usual("model.CompressionSection")
    scratch_dir: Path | None = None
    state_dir: Path | None = None
    scratch: bool = True
    scratch_memory_bytes: int = 1 << 30
    upload_grace: timedelta = timedelta(hours=24)

    def replace(self, **changes: object) -> Self:
        """Return it with these changes, as `replace` does, which would make every section."""
        return type(self)(**(vars(self) | changes))

    @property
    def may_name_keys(self) -> bool:
        """False: nothing was said of `encryption`, and to ask for it would load every section."""
        return vars(self)["encryption"] is not None

    @property
    def shown_name(self) -> str:
        """Its name, or the one that it gets where no store knows it. Two StatefulSets must not share their journals."""
        pods = self.control_plane.in_pods if self.control_plane is not None else None
        of_set = pods.statefulset.replace("/", ".")[:63].rstrip(".-") if pods is not None else None
        return self.name or of_set or NAME_FOR_THE_FIRST

    @property
    def has_members(self) -> bool:
        """Whether anything says how the members are reached."""
        return self.etcd is not None or self.talos is not None

    @property
    def describes_cluster(self) -> bool:
        """Whether the settings specify members, nodes or external backups."""
        return self.has_members or any(part is not None for part in (self.discovery, self.control_plane, self.watch))

    @property
    def lacks_client_certificate(self) -> bool:
        """Whether etcd needs TLS files that Helm values provide only inside the operator's pod."""
        if self.chart_secrets is None or not self.chart_secrets.etcd_source or self.etcd is None:
            return False
        uses_tls = any(endpoint.startswith("https:") for endpoint in self.etcd.endpoints)
        return uses_tls and self.etcd.cacert is None and self.etcd.cert is None

    @property
    def server(self) -> Server | None:
        """The server of k3s, RKE2 or k0s whose unit or files the settings name; None: they name none."""
        from etcd_dr.domain.nodes.distributions import server_of_unit, server_with  # noqa: PLC0415 - a command loads what it uses

        plane = self.control_plane
        if plane is not None and plane.platform == "systemd" and (server := server_of_unit(plane.systemd.unit)):
            return server
        directories = [store.directory for store in (self.watched_store, self.store) if store is not None]
        paths = [
            self.etcd.cert if self.etcd else None,
            self.watch.token_file if self.watch else None,
            *(directory.path for directory in directories if directory is not None),
        ]
        return next((server for path in paths if path and (server := server_with(str(path)))), None)

    @property
    def runs_on(self) -> str:
        """The name of the platform that runs etcd, as domain/nodes/platforms.py has it; empty where nothing says it."""
        if self.talos is not None:
            return "talos"
        if self.server is not None and self.server.distribution.token:
            return self.server.distribution.program
        return self.control_plane.platform if self.control_plane is not None else ""

    def need_own_snapshots(self) -> None:
        """Raise UsageError where another tool takes the snapshots of this cluster: then etcd-dr takes none."""
        if self.watch is not None:
            raise UsageError(
                "cannot take snapshots of this cluster: etcd-dr is configured only to monitor and verify its "
                "external backups",
                subject=f"cluster {self.name}",
                next_step=hint(
                    "To list the external backups, run:",
                    ShellCommand(f"etcd-dr watch --cluster {self.name}"),
                    "To take snapshots with etcd-dr, configure a second entry for this cluster with a different "
                    "name and no `watch` section.",
                ),
            )

    def need_etcd(self) -> EtcdSection:
        """Return how etcd is reached. Raises ConfigError where nothing says it."""
        if self.etcd is None and self.etcd_error is not None:
            raise self.etcd_error
        return _needed(
            self.etcd,
            "no etcd endpoints are configured, and no etcd was detected on this machine",
            hint(
                "On a control-plane node, run the command as root. Otherwise, specify the cluster with one of these "
                "options:",
                "--endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE (or ETCDCTL_ENDPOINTS and "
                "related variables)",
                "--ssh-node ADDRESS",
                "--statefulset NAMESPACE/NAME",
                "--config FILE",
            ),
        )

    @property
    def platform(self) -> str:
        """What snapshots are taken through, as manifests have it."""
        return "etcd" if self.talos is None else "talos"

    def need_talos(self) -> TalosSection:
        """Return how Talos is reached. Raises ConfigError where nothing says that this is Talos."""
        return _needed(
            self.talos,
            "no connection to the Talos nodes is configured",
            "Specify a talosconfig with --talosconfig FILE, or set clusters[].talos in the configuration file "
            "(--config).",
        )

    def need_store(self) -> StoreSection:
        """Return where snapshots are kept. Raises ConfigError where nothing says it."""
        return _needed(
            self.store,
            "no store is configured",
            "Specify a store with --store /DIRECTORY, --store s3://BUCKET/PREFIX, ETCD_DR_STORE or a configuration "
            "file (--config).",
        )

    def need_control_plane(self) -> ControlPlaneSection:
        """Return how the nodes are reached. Raises ConfigError where nothing says it."""
        return _needed(
            self.control_plane,
            "the nodes that run etcd are not configured",
            "Specify each node with --ssh-node ADDRESS, specify a StatefulSet with --statefulset NAMESPACE/NAME, or "
            "set clusters[].control_plane in the configuration file (--config). For examples, see `etcd-dr docs "
            "control-planes`.",
        )

    def need_recipients(self) -> EncryptionSection:
        """Return the encryption settings for writing. Raises ConfigError where it is on and has no recipient."""
        encryption = self.encryption
        if encryption.enabled and not (encryption.recipients or encryption.recipients_files):
            raise ConfigError(
                "encryption is enabled, but no recipient is configured",
                subject="encryption.recipients",
                next_step=hint(
                    "If the cluster has no age identity (private key) yet, create one:",
                    ShellCommand("etcd-dr keygen --to etcd-dr.key"),
                    "Keep the key file outside the store, and make sure that it is available during a recovery. "
                    "Specify its public key with --recipient age1...",
                    "To store snapshots unencrypted instead, add --no-encryption. Anyone with read access to the "
                    "store can then read every Secret in the cluster.",
                ),
            )
        return encryption


def _needed(section: _Section | None, lacks: str, next_step: str) -> _Section:
    if section is None:
        raise ConfigError(lacks, next_step=next_step)
    return section
