"""Builds the connections to a cluster's members. Connections open on first use.

Functions raise ConfigError if the members that they need are not configured. Imports are deferred, so that
snapshot commands load only the modules that they use.
"""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.fields import Section
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.observation import Observation
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    FileUnreadable,
    KubernetesError,
)
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.wiring.platforms import platform_wiring

if TYPE_CHECKING:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds
    from etcd_dr.workflows.health.count_keys import KeyCounter
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver

_FORWARDED_SECONDS = 8.0


@dataclass(frozen=True, slots=True)
class MemberAccess:
    """The connections through which a health check observes the members."""

    probe: MemberProbe
    connector: EtcdConnector


def connect_etcd(section: EtcdSection, context: Context) -> GrpcEtcdConnector:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector

    return GrpcEtcdConnector(section, clock=context.clock)


def connect_members(target: Target, context: Context, *, for_snapshots: bool = False) -> EtcdConnector:
    """Return a connector for the cluster's members. Raises ConfigError if no members are configured.

    `for_snapshots` allows taking snapshots even if the platform denies access to the member's status. The health check
    still reports the missing permission.
    """
    return platform_wiring(target.platform).connect_members(target, context, for_snapshots=for_snapshots)


def check_members(target: Target, context: Context) -> None:
    """Validate the connection settings, and raise ConfigError or MemberNotAsked if they are unusable."""
    if target.external_backups is not None and not target.has_members:
        return
    connector = connect_members(target, context)
    connector.connect(connector.endpoints[0]).close()


def make_scratch(target: Target, *, keeps_reserve: bool = True) -> ScratchSpace:
    from etcd_dr.adapters.scratch import DirectoryScratch, MemoryScratch

    if not target.scratch:
        return MemoryScratch(limit_bytes=target.scratch_memory_bytes)
    return DirectoryScratch(target.scratch_dir or Path(tempfile.gettempdir()), keeps_reserve=keeps_reserve)


class EmptyClusterObserver:
    """A stand-in observer for a cluster that has external backups but no configured members."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock

    def observe(self, *, probe_peers: bool = True) -> Observation:
        return Observation(self.clock.now(), ())


def cluster_observer(
    target: Target, context: Context, *, total_seconds: float | None = None, access: MemberAccess | None = None
) -> ClusterObserver:
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions

    access = access or platform_wiring(target.platform).member_access(target, context)
    options = ObserveOptions(
        deadline_seconds=member_timeout_seconds(target, target.health, "timeout"),
        connects_slowly=_is_forwarded(target),
        http_urls=target.health.http_urls,
        total_seconds=total_seconds,
    )
    return ClusterObserver(access.connector, access.probe, clock=context.clock, options=options)


def raise_if_undiscovered(target: Target) -> None:
    """Raise ConfigError or MemberNotAsked if the target refers to a cluster by a name that cannot be found.

    This prevents a mistyped name, such as that of a StatefulSet, from being reported as a lost cluster.
    """
    from etcd_dr.adapters.member_routing import member_routes

    if target.etcd is not None:
        member_routes(target.etcd).raise_if_undiscovered()


def _is_forwarded(target: Target) -> bool:
    from etcd_dr.adapters.member_routing import member_routes

    return target.etcd is not None and member_routes(target.etcd).is_forwarded


def member_timeout_seconds(target: Target, section: Section, key: str) -> float:
    timeout: timedelta = getattr(section, key)
    if key not in section.model_fields_set and _is_forwarded(target):
        return _FORWARDED_SECONDS
    return timeout.total_seconds()


def list_members(target: Target, context: Context) -> Sequence[Member]:
    """Return the members of the running cluster, or none if they cannot be listed."""
    from etcd_dr.workflows.health.observe_members import observe_members

    try:
        with observe_members(connect_members(target, context), deadline=target.health.timeout.total_seconds()) as live:
            return live.member_list.members if live.member_list is not None else ()
    except (ConfigError, EtcdError, FileUnreadable, KubernetesError):
        return ()


def mass_deletion_thresholds(target: Target) -> MassDeletionThresholds | None:
    from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds

    section = target.mass_deletion
    if not section.enabled or target.external_backups is not None:
        return None
    return MassDeletionThresholds(
        section.threshold_percent, section.min_keys, within=section.within, hold=section.alert_duration
    )


def key_counter(target: Target, context: Context) -> KeyCounter | None:
    """Return a key counter, or None if the etcd API is not configured. No other API can count keys."""
    from etcd_dr.workflows.health.count_keys import KeyCounter

    if target.etcd is None:
        return None
    return KeyCounter(
        connect_members(target, context),
        clock=context.clock,
        ignored=target.mass_deletion.ignore_prefixes,
        deadline=target.mass_deletion.timeout.total_seconds(),
    )
