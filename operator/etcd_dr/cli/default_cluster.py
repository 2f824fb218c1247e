"""Falls back to the default cluster of a platform's own client if a command needs a cluster and none is configured."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import PLATFORM_PACKAGES, PlatformInterface
from etcd_dr.errors import ConfigError


class DefaultCluster(PlatformInterface):
    """A platform whose client has a default configuration implements this class in its `default_cluster` module."""

    implemented_in = "cli.{platform}.default_cluster"

    def find_members(self, invocation: Invocation, target: Target) -> Target | None:
        """Select the default cluster for the rest of the command, or return None if it does not fit the target."""
        return None

    def find_nodes(self, invocation: Invocation, target: Target) -> Target | None:
        """Return the target with the default nodes for an inspection, or None if the platform has no default.

        Raises DefaultClusterMissing if the client is not configured.
        """
        return None


class DefaultClusterMissing(Exception):
    """A platform's client is not configured. The message is a clause that names the missing configuration."""


def target_with_members(invocation: Invocation, *, needs_nodes: bool = False) -> Target:
    """Return `invocation.target()`, or a platform's default cluster if that target has no members."""
    target = invocation.target(needs_nodes=needs_nodes)
    if target.describes_cluster or target.etcd_error is not None:
        return target
    for default in _default_clusters():
        if (selected := default.find_members(invocation, target)) is not None:
            return selected
    return target


def require_default_nodes(invocation: Invocation, target: Target) -> Target:
    """Return the target with a platform's default nodes. Raises ConfigError if there are none."""
    reasons = ["no cluster is configured", "no etcd was detected on this machine"]
    for default in _default_clusters():
        try:
            if (selected := default.find_nodes(invocation, target)) is not None:
                return selected
        except DefaultClusterMissing as error:
            reasons.append(str(error))
    raise ConfigError(
        f"{', '.join(reasons[:-1])}, and {reasons[-1]}",
        next_step="Run the command as root on a control-plane node, or specify --ssh-node ADDRESS, --talosconfig "
        "FILE, --statefulset NAMESPACE/NAME or --config FILE.",
    )


def _default_clusters() -> Iterator[DefaultCluster]:
    return (DefaultCluster.for_platform(platform) for platform in PLATFORM_PACKAGES)
