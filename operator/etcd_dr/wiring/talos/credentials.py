"""Finds the credentials for a Talos recovery.

The user's talosconfig is used unless it is missing, empty, expired or for another cluster. An os:admin certificate is
then issued in memory, from the CA in a machine configuration.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING

from etcd_dr.concurrency import run_all
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.inspection.member_table import talos_addresses
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos.new_machines import NO_STORED_CONFIG_HINT
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, EtcdError, ManifestInvalid, NothingPossible, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.toolset import make_decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.talos.config_files import ConfigFile, parse_user_config, read_stored_configs

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.talosconfig import TalosContext

_TALOSCONFIG_HINT = hint(
    "Specify a valid talosconfig that has the os:admin role:",
    ShellCommand("etcd-dr restore --talosconfig FILE"),
    "If you have none, specify the configuration of a control-plane node with --machine-config FILE.",
)


@dataclass
class StoredTalosCluster:
    """Reads the store on first use. If that fails, the store appears empty, and `error` is set."""

    archive: Archive | None
    error: StoreError | None = None

    @cached_property
    def catalog(self) -> Catalog | None:
        try:
            return read_catalog(self.archive) if self.archive is not None else None
        except StoreError as error:
            self.error = error
            return None

    @property
    def snapshots(self) -> Sequence[Snapshot]:
        return self.catalog.snapshots if self.catalog is not None else ()

    @property
    def hosts(self) -> list[str]:
        """The last known addresses of the members' Talos API."""
        topology = next((s.manifest.topology for s in reversed(self.snapshots) if s.manifest.topology), ())
        addresses = talos_addresses(self.snapshots)
        return [addresses.get(m.name) or url_host_port(m.client_urls[0])[0] for m in topology if m.client_urls]

    @cached_property
    def authorities(self) -> list[int | None]:
        """The IDs of the cluster's Talos CAs, newest first."""
        with suppress(StoreError, ManifestInvalid):  # The assessment reports the error.
            if self.archive is not None and (marker := read_combined_marker(self.archive)) is not None:
                return [parse_etcd_id(text) for text in reversed(marker.etcd_cluster_ids)]
        return []


def user_config_files(target: Target) -> Mapping[str, bytes]:
    from etcd_dr.adapters.talos.config_files import read_config_files

    return read_config_files(target.machine_config_paths)


def read_configs(
    target: Target, archive: Archive | None, catalog: Catalog | None, *, authority: int | None
) -> Iterator[ConfigFile]:
    """Yield the user's configurations, or else the stored ones, that have the given Talos CA or any CA."""
    from etcd_dr.adapters.talos.talosconfig import certificate_id

    def accepts(file: ConfigFile) -> bool:
        return authority in (None, certificate_id(file.authority_pem))

    if target.machine_config_paths:
        yield from filter(accepts, (parse_user_config(path, body) for path, body in user_config_files(target).items()))
    elif archive is not None and catalog is not None:
        decoder = partial(make_decoder, target.encryption, tools=target.tools)
        yield from read_stored_configs(archive, catalog, decoder=decoder, accepts=accepts)


def replace_credentials(
    target: Target, store: StoredTalosCluster, context: Context, *, hosts: Sequence[str], warn: Callable[[str], None]
) -> TalosContext | None:
    """Return new credentials, or None if the talosconfig is to be used. `hosts` are the nodes that the user specified."""
    from etcd_dr.adapters.talos.talosconfig import authority_id, parse_client_identity

    section = target.talos
    if section is None:
        return _issue(target, store, context, because="this is a Talos cluster, but no talosconfig was specified")
    try:
        own = talos_nodes(section, context).context()
    except ConfigError as error:
        if section.context or (section.config_file is not None and not section.config_file.exists()):
            raise  # The name is probably misspelled.
        if store.archive is None and not target.machine_config_paths:
            raise
        credentials = _issue(target, store, context, because=str(error))
        if section.config_file is not None:
            warn(f"{error}, so the Talos CA in {credentials.origin} is used")
        return credentials

    name = f"context {own.name!r} in {own.origin}"
    # Unless the user has specified nodes, the talosconfig selects the cluster, and the store may be the wrong one.
    is_unregistered = bool(hosts and store.authorities) and authority_id(own) not in store.authorities
    if is_unregistered and not _is_accepted(target, context, hosts if section.nodes else (*hosts, *store.hosts)):
        with suppress(ConfigError):  # Without another CA, the recovery's checks report the mismatch.
            credentials = _issue(target, store, context, because="")
            if authority_id(credentials) != authority_id(own):
                warn(f"{name} belongs to another cluster, so the Talos CA in {credentials.origin} is used")
                return credentials

    expires_at = parse_client_identity(own).certificate.not_after
    if expires_at > context.clock.now():
        return None
    problem = f"the certificate of {name} expired at {format_timestamp(expires_at)}"
    credentials = _issue(target, store, context, because=problem, authority=authority_id(own))
    warn(f"{problem}, so the Talos CA in {credentials.origin} is used")
    return replace(credentials, endpoints=own.endpoints, nodes=own.nodes)


def _is_accepted(target: Target, context: Context, hosts: Sequence[str]) -> bool:
    """Return whether any of the nodes accepts the target's credentials, as after a rotation of the CA."""
    section = target.require_talos()
    fleet = talos_nodes(section, context)

    def accepts(host: str) -> bool:
        with suppress(EtcdError), closing(fleet.open(host)) as node:
            node.version(deadline=section.request_timeout.total_seconds())
            return True
        return False

    return any(run_all(accepts, hosts))


def _issue(
    target: Target, store: StoredTalosCluster, context: Context, *, because: str, authority: int | None = None
) -> TalosContext:
    """Issue an os:admin certificate from the given CA, or else from the newest CA that has a configuration."""
    from etcd_dr.adapters.talos.talosconfig import issue_admin_context

    problem = "no machine configuration with the cluster's CA is available"
    next_step = NO_STORED_CONFIG_HINT if target.new_nodes else _TALOSCONFIG_HINT
    try:
        for candidate in [authority] if authority is not None else [*store.authorities, None]:
            files = read_configs(target, store.archive, store.catalog, authority=candidate)
            if file := next((file for file in files if file.authority_key_pem), None):
                credentials = issue_admin_context(
                    file.authority_pem, file.authority_key_pem, origin=file.stored.description, now=context.clock.now()
                )
                return replace(credentials, endpoints=tuple(store.hosts))
    except Cancelled:
        raise
    except EtcdDrError as error:
        problem = f"the machine configurations cannot be used: {error.message}"
        next_step = hint(error.next_step, _TALOSCONFIG_HINT)
    if store.error is not None:
        raise store.error
    error_type = NothingPossible if target.talos is None else ConfigError
    raise error_type(f"{because}, and {problem}", next_step=next_step)
