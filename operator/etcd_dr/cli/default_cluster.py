"""TODO."""

from __future__ import annotations

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.talos.default_talosconfig import find_default_target
from etcd_dr.config.target import Target


def target_with_members(invocation: Invocation, *, needs_nodes: bool = False) -> Target:
    """Return `invocation.target()`, or the cluster of the default talosconfig if that target has no members."""
    target = invocation.target(needs_nodes=needs_nodes)
    if not target.describes_cluster and target.etcd_error is None:
        return find_default_target(invocation, target) or target
    return target
