"""Falls back to talosctl's default configuration if a command needs a cluster and none is configured.

The current context may select another cluster than the user has in mind. It is therefore named in a note, and is not
used with a store that belongs to another cluster.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from etcd_dr.cli.cluster_access import open_selected_store, resolve_cluster_name
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError, ManifestInvalid, StoreError, UsageError
from etcd_dr.wiring.stores import layout_of
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.markers import read_combined_marker


def target_with_members(invocation: Invocation, *, needs_nodes: bool = False) -> Target:
    """Return `invocation.target()`, or talosctl's default cluster if that target has no members."""
    target = invocation.target(needs_nodes=needs_nodes)
    if target.describes_cluster or target.etcd_error is not None:
        return target
    return find_default_target(invocation, target) or target


def require_default_nodes(invocation: Invocation, target: Target) -> Target:
    """Return the target with the nodes of the default talosconfig. Raises ConfigError if there is none."""
    # Imported here so that the other commands do not load yaml and cryptography.
    from etcd_dr.adapters.talos.talosconfig import find_talosconfig, read_talosconfig

    try:
        path = find_talosconfig(invocation.environment)
    except ConfigError as error:
        raise ConfigError(
            f"no cluster is configured, no etcd was detected on this machine, and {error.message}",
            next_step="Run the command as root on a control-plane node, or specify --ssh-node ADDRESS, --talosconfig "
            "FILE, --statefulset NAMESPACE/NAME or --config FILE.",
        ) from None
    invocation.note(f"note: using {_describe_context(read_talosconfig(path).name, path)}")
    return target.replace(talos=TalosSection())


def find_default_target(invocation: Invocation, target: Target, *, needs_admin: bool = False) -> Target | None:
    """Select the default talosconfig for the rest of the command and return the target, or None if it does not apply."""
    path = _default_path(invocation)
    if path is None or target.ssh is not None:
        return None
    # Imported here so that the other commands do not load yaml and cryptography.
    from etcd_dr.adapters.talos.talosconfig import authority_id, parse_client_identity, read_talosconfig
    from etcd_dr.domain.talos.node_state import TalosRole

    try:
        context = read_talosconfig(path)
        cluster_id = format_etcd_id(authority_id(context))
        if needs_admin and TalosRole.ADMIN not in parse_client_identity(context).roles:
            return None
    except ConfigError as error:
        invocation.note(f"note: ignoring {escape_unprintable(str(error))}")
        return None
    name = _describe_context(context.name, path)
    if target.store is not None and not _may_own_store(invocation, target, cluster_id):
        invocation.note(f"note: ignoring {name}, because the store does not list its cluster")
        return None
    invocation.note(f"note: using {name}")
    invocation.options.talosconfig = str(path)
    return invocation.reload_target()


def _describe_context(name: str, path: Path) -> str:
    return escape_unprintable(f"the Talos context {name!r} in {path}")


def _default_path(invocation: Invocation) -> Path | None:
    environment = invocation.environment
    directory = environment.get("TALOS_HOME") or (environment.get("HOME") and f"{environment['HOME']}/.talos")
    return Path(directory, "config") if directory and os.path.isfile(f"{directory}/config") else None  # noqa: PTH113 - never raises


def _may_own_store(invocation: Invocation, target: Target, cluster_id: str) -> bool:
    context = invocation.context(with_events=False)
    with (
        suppress(ConfigError, ManifestInvalid, StoreError, UsageError),
        open_selected_store(target, context) as (resolved, store),
    ):
        layout = layout_of(resolved.require_store(), resolve_cluster_name(resolved, store, context))
        marker = read_combined_marker(Archive(store, layout, context))
        return marker is None or cluster_id in marker.etcd_cluster_ids
    return False  # The command reports the error when it opens the store.
