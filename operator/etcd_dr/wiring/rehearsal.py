"""Builds the adapters that run etcd during an upgrade rehearsal."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.local_cluster.rehearsal import NetworkNamespaceHost
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.toolset import ConfiguredToolset, etcd_programs
from etcd_dr.workflows.upgrades.rehearsal import RehearsalPorts


def rehearsal_ports(target: Target, context: Context, *, environ: Mapping[str, str]) -> RehearsalPorts:
    return RehearsalPorts(
        context,
        CancellablePause(context.cancellation),
        etcd_programs(target, environ),
        NetworkNamespaceHost(context.clock),
        ConfiguredToolset(target, context).directories,
    )
