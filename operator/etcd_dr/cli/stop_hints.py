"""The hints that several commands print if a signal stops them."""

from __future__ import annotations

from etcd_dr.hints import ShellCommand, hint

LIST_SNAPSHOTS_HINT = hint("To list the stored snapshots, run:", ShellCommand("etcd-dr snapshot list"))

READ_ONLY_HINT = hint(
    "Nothing was changed. If the command was hanging, check the cluster's health:",
    ShellCommand("etcd-dr status health"),
)
PARTIAL_CHANGES_HINT = hint("Changes that were already made are not undone.", LIST_SNAPSHOTS_HINT)
PARTIAL_KEY_WRITES_HINT = "The keys that were already written are kept. Run the same command again to finish."
