"""Continues a recovery from the local journal after it has stopped the API server that provided the store's credentials."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from etcd_dr.cli.cluster_access import open_selected_store
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.local_recoveries import cluster_of_local_recovery, default_state_dir
from etcd_dr.config.target import Target
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError, StoreError
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.clusters import find_clusters

_STATUS_COMMAND = "recover status"
_COMMANDS = ("recover resume", "recover abort", _STATUS_COMMAND)


def continues_without_release(invocation: Invocation, target: Target) -> bool:
    """Return whether the command is about a local recovery that may have had its store from an installed release."""
    if invocation.command_name not in _COMMANDS or not invocation.lacks_release or target.name is None:
        return False
    if target.store is None and invocation.release_error is None:
        return False  # No release is installed.
    state_dir = invocation.parameters.get("state_dir") or target.state_dir or default_state_dir(invocation.environment)
    id_prefix = invocation.parameters.get("recovery_id") or ""
    return cluster_of_local_recovery(state_dir, invocation.command_name, id_prefix) == target.name


@contextmanager
def open_store_if_readable(
    invocation: Invocation, target: Target, context: Context
) -> Iterator[tuple[Target, ObjectStore | None]]:
    """Open the store with this machine's own identity. If that fails, report what the store will be missing."""
    with ExitStack() as stack:
        try:
            opened, store = stack.enter_context(open_selected_store(target, context))
            find_clusters(store, prefix=opened.require_store().prefix)
        except (StoreError, ConfigError) as error:
            problem = escape_unprintable(error.message)
        else:
            yield opened, store
            return

    update = invocation.hints.complete(_update_hint(invocation))
    invocation.remove_store_from_hints()
    is_status = invocation.command_name == _STATUS_COMMAND
    invocation.warn(
        hint(
            f"using only this machine's journal: {problem}.",
            "" if is_status else "The store gets no journal entries and no snapshot from this run.",
            "" if is_status else "Make sure that no one else is running this recovery.",
            "To use the store, export its credentials, and specify it with --store.",
        )
    )
    yield target.replace(store=None), None
    if not is_status:
        invocation.warn(update)


def _update_hint(invocation: Invocation) -> str:
    words = ["etcd-dr recover resume", invocation.parameters.get("recovery_id")]
    flags = format_flags({"--state-dir": invocation.parameters.get("state_dir")})
    return hint(
        "the store has not been updated. After the Kubernetes API is back, copy the journal to the store, release the "
        "recovery lock and take a snapshot:",
        ShellCommand(" ".join(filter(None, words)) + flags),
        ShellCommand("etcd-dr snapshot save"),
    )
