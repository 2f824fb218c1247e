"""Describes where a mass deletion happened, and how to restore the data without rolling back the cluster.

The `keys` commands specify a snapshot that retention keeps. Unlike `--before-deletion`, they select the same data after
a compaction or another deletion.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from etcd_dr.domain.snapshots.key_loss import KeyLoss
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion, undo_hint
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint


def describe_location(deletion: MassDeletion) -> str:
    """Return the clause that follows "keys were deleted", or an empty string."""
    namespaces = deletion.drop.namespaces
    places = [f"in {' and '.join(namespaces)}"] if namespaces else []
    loss = deletion.key_loss
    if loss is not None:
        if loss.names:
            places.append(f"under {' and '.join(loss.names)}")
        elif loss.has_hidden_names:
            places.append(f"under {'a hidden prefix' if len(loss.prefixes) == 1 else 'hidden prefixes'}")
        elif loss.prefixes:
            return " under many prefixes"
        if loss.leased_keys > sum(entry.keys for entry in loss.prefixes) + loss.other_keys:
            places.append("keys with a lease")
        if not places:
            return " under an unknown prefix"
    return f", mostly {' and '.join(places)}" if places else ""


def restore_hint(deletion: MassDeletion) -> str:
    loss = deletion.key_loss
    if loss is None:
        return undo_hint(deletion.drop)
    return hint(*_key_advice(deletion, loss), undo_hint(deletion.drop) if loss.object_keys else None)


def _key_advice(deletion: MassDeletion, loss: KeyLoss) -> Iterator[str | ShellCommand]:
    if loss.has_hidden_names:
        yield "Key names are encrypted in the store. To show the prefix and its restore command, specify the identity:"
        yield ShellCommand("etcd-dr status health --identity FILE")
        yield "If the prefix is still not shown, list the missing keys:"
        revision = min((entry.revision for entry in loss.prefixes if entry.revision), default=None)
        yield from _search_advice(_format_source(deletion, revision))
    elif loss.prefixes:
        yield "Restore the missing keys (shows a plan and asks for confirmation):"
        for entry in loss.prefixes:
            source = _format_source(deletion, entry.revision)
            yield ShellCommand(f"etcd-dr keys restore {_format_selection(entry.prefix)} {source}")
    elif loss.leased_keys <= loss.other_keys:
        yield "The affected prefix is unknown. List the missing keys:"
        yield from _search_advice(_format_source(deletion))
        yield "Changes made between that snapshot and the deletion are not restored."
        return

    if loss.prefixes and deletion.history_id is None:
        yield "Changes made between that snapshot and the deletion are not restored."
    if loss.leased_keys:
        yield (
            f"{format_count(loss.leased_keys, 'deleted key')} had a lease, which may have expired. etcd-dr does not "
            "restore such keys. Check that their clients are running and can reach etcd."
        )
    if loss.other_keys:
        yield f"To find {format_count(loss.other_keys, 'other deleted key')}, compare with the pinned snapshot:"
        yield ShellCommand(f"etcd-dr keys diff --all {_format_source(deletion)}")


def _search_advice(source: str) -> Iterator[str | ShellCommand]:
    yield ShellCommand(f"etcd-dr keys diff --all {source}")
    yield "Then restore each affected prefix:"
    yield ShellCommand(f"etcd-dr keys restore --prefix PREFIX {source}")


def _format_selection(prefix: str | None) -> str:
    if not prefix:
        return "--all"
    return f"--prefix {shlex.quote(prefix)}" + (" --escaped" if "\\" in prefix else "")


def _format_source(deletion: MassDeletion, revision: int | None = None) -> str:
    if deletion.history_id is None or revision is None:
        return f"--from {deletion.snapshot_id}"
    return f"--from {deletion.history_id} --at-revision {revision}"
