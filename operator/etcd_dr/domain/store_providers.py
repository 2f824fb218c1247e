"""Advice that depends on a store's provider, which is identified by the scheme of the store's URL."""

from __future__ import annotations

import shlex

from etcd_dr.hints import ShellCommand, hint


def delete_object_command(url: str) -> ShellCommand:
    """Return the command that deletes one object with the provider's own tool."""
    scheme, _, path = url.partition("://")
    match scheme:
        case "file":
            return ShellCommand(f"rm {shlex.quote(path)}")
        case "az":
            container, _, name = path.partition("/")
            return ShellCommand(
                f"az storage blob delete --account-name ACCOUNT --container-name {shlex.quote(container)} "
                f"--name {shlex.quote(name)}"
            )
        case "gs":
            return ShellCommand(f"gcloud storage rm {shlex.quote(url)}")
        case _:
            return ShellCommand(f"aws s3 rm {shlex.quote(url)}")


def manual_undelete_hint(folder_url: str) -> str | None:
    """Return how to find deleted objects that etcd-dr cannot see, or None if the provider keeps no such objects."""
    scheme, _, path = folder_url.partition("://")
    match scheme:
        case "az":
            container, _, prefix = path.partition("/")
            commands = [
                (
                    f"az storage blob list --account-name ACCOUNT --container-name {shlex.quote(container)} "
                    f"--prefix {shlex.quote(prefix)} --include dv --num-results '*'"
                )
            ]
        case "gs":
            pattern = shlex.quote(f"{folder_url}**")
            commands = [f"gcloud storage ls --soft-deleted {pattern}", f"gcloud storage ls --all-versions {pattern}"]
        case _:
            return None
    return hint(
        "If soft delete or versioning is enabled, deleted snapshots may still be recoverable. List the objects:",
        *map(ShellCommand, commands),
        "To restore them, see `etcd-dr docs undelete-snapshots`.",
    )
