"""The location, summary and inputs of every command.

With this table, a group can list and complete its commands without importing them. Each summary repeats the first line
of the command's docstring, and a test compares the two.
"""

from __future__ import annotations

from enum import Flag, auto
from typing import NamedTuple


class Uses(Flag):
    """The groups of global options that a command uses, and therefore gets when a hint suggests it."""

    NOTHING = 0
    CONFIG = auto()
    STORE = auto()
    NODES = auto()
    RECIPIENTS = auto()
    IDENTITY = auto()
    MACHINE_CONFIGS = auto()
    VERIFIED_TLS = auto()
    """The command rejects --insecure-skip-tls-verify, because it must authenticate the cluster before modifying it."""


_CATALOG = Uses.CONFIG | Uses.STORE
_CLUSTER = _CATALOG | Uses.NODES
_KEYS = Uses.RECIPIENTS | Uses.IDENTITY
"""Some commands have both keys only to pass them on, as `keys list` does when it suggests `keys restore`."""
_PLANNING = _CLUSTER | _KEYS | Uses.MACHINE_CONFIGS
_RECOVERY = _PLANNING | Uses.VERIFIED_TLS


class Entry(NamedTuple):
    location: str
    """The command's function, in the form `module:function`. The module is relative to `etcd_dr.cli`."""
    summary: str
    uses: Uses = _PLANNING

    @property
    def is_runnable(self) -> bool:
        """Whether the command does something itself, rather than only containing other commands."""
        return not self.location.startswith("groups:")


COMMANDS = {
    "snapshot": Entry("groups:snapshot", "Take, verify and manage snapshots."),
    "snapshot save": Entry(
        "snapshots.save:save", "Take a snapshot, verify it and store it.", _CLUSTER | Uses.RECIPIENTS
    ),
    "snapshot list": Entry(
        "snapshots.listing:list_snapshots", "List the snapshots in the store, newest first.", _CATALOG
    ),
    "snapshot show": Entry("snapshots.show:show", "Show the details of a snapshot.", _CATALOG),
    "snapshot status": Entry(
        "snapshots.status:status", "Check a database file and print its statistics.", _CLUSTER | Uses.IDENTITY
    ),
    "snapshot verify": Entry("snapshots.verify:verify", "Verify a stored snapshot.", _CLUSTER | Uses.IDENTITY),
    "snapshot sign": Entry("snapshots.sign:sign", "Sign snapshots that have no trusted signature.", _CATALOG),
    "snapshot download": Entry(
        "snapshots.fetch:fetch", "Download a snapshot as a plain database file.", _CATALOG | Uses.IDENTITY
    ),
    "snapshot import": Entry(
        "snapshots.import_files:import_", "Import snapshots from other tools into the store.", _CLUSTER | _KEYS
    ),
    "snapshot copy": Entry("snapshots.copy:copy", "Copy backups to another store.", _CATALOG),
    "snapshot pin": Entry("snapshots.pins:pin", "Protect a snapshot from deletion.", _CATALOG),
    "snapshot unpin": Entry("snapshots.pins:unpin", "Remove the pin from a snapshot.", _CATALOG),
    "snapshot prune": Entry("snapshots.prune:prune", "Delete snapshots according to the retention policy.", _CATALOG),
    "snapshot delete": Entry("snapshots.delete:delete", "Delete a snapshot.", _CATALOG),
    "snapshot undelete": Entry(
        "snapshots.undelete:undelete_snapshots", "Restore deleted snapshots that the store has kept.", _CATALOG
    ),
    "restore": Entry("recovery.restore:restore", "Recover the cluster with the least destructive method.", _RECOVERY),
    "recover": Entry("groups:recover", "Assess, plan, resume, abort or undo a recovery step by step."),
    "recover block-pods": Entry(
        "pods.block_pods:hold", "Prevent a StatefulSet from starting etcd on empty PVCs.", _CLUSTER
    ),
    "recover assess": Entry(
        "recovery.commands:assess", "Show the cluster's state and the available recovery methods.", _PLANNING
    ),
    "recover plan": Entry("recovery.commands:plan", "Create a recovery plan without running it.", _PLANNING),
    "recover run": Entry("recovery.commands:run_recovery", "Run a guided recovery.", _RECOVERY),
    "recover status": Entry("recovery.commands:status", "Show the progress of recoveries.", _CLUSTER),
    "recover resume": Entry("recovery.commands:resume", "Resume an interrupted recovery.", _RECOVERY),
    "recover abort": Entry("recovery.commands:abort", "Undo an unfinished recovery.", _RECOVERY),
    "recover undo": Entry("recovery.undo:undo", "Undo a finished restore or rebuild.", _RECOVERY),
    "recover clean": Entry(
        "recovery.clean:clean",
        "Delete the old data that recoveries have left.",
        _CLUSTER | Uses.IDENTITY | Uses.VERIFIED_TLS,
    ),
    "recover unblock-pods": Entry("pods.block_pods:release", "Release the hold on a StatefulSet.", _CLUSTER),
    "objects": Entry("groups:objects", "Inspect and restore individual Kubernetes objects."),
    "objects list": Entry(
        "objects.listing:list_objects", "List the objects in a snapshot, or deleted objects.", _CLUSTER | Uses.IDENTITY
    ),
    "objects show": Entry("objects.show:show", "Print an object from a snapshot.", _CLUSTER | Uses.IDENTITY),
    "objects diff": Entry(
        "objects.show:diff", "Compare objects in a snapshot with the live cluster.", _CLUSTER | Uses.IDENTITY
    ),
    "objects history": Entry(
        "objects.show:history", "List the available versions of an object.", _CLUSTER | Uses.IDENTITY
    ),
    "objects restore": Entry(
        "objects.restore:restore", "Restore deleted or modified objects.", _CLUSTER | Uses.IDENTITY
    ),
    "keys": Entry("groups:keys", "Inspect and restore etcd keys by prefix."),
    "keys list": Entry("keys.listing:list_keys", "List the keys under a prefix, or deleted keys.", _CLUSTER | _KEYS),
    "keys get": Entry("keys.get:get_key", "Print the value that a key had at a point in time.", _CLUSTER | _KEYS),
    "keys history": Entry("keys.history:show_history", "List the available versions of a key.", _CLUSTER | _KEYS),
    "keys diff": Entry(
        "keys.diff:diff_keys", "Compare keys at a point in time with the running cluster.", _CLUSTER | _KEYS
    ),
    "keys restore": Entry(
        "keys.restore:restore_keys", "Restore deleted or changed keys in the running cluster.", _CLUSTER | _KEYS
    ),
    "keys undo": Entry("keys.undo:undo_restore", "Revert the changes of an earlier `keys restore`.", _CLUSTER | _KEYS),
    "drill": Entry("groups:drill", "Test that snapshots can be restored."),
    "drill run": Entry(
        "snapshots.drill:run_drill", "Restore a snapshot to a temporary etcd instance.", _CLUSTER | Uses.IDENTITY
    ),
    "drill list": Entry("snapshots.drill:list_drills", "List the drill results in the store, newest first.", _CATALOG),
    "upgrade": Entry("groups:upgrade", "Check, test and monitor an etcd upgrade."),
    "upgrade check": Entry(
        "upgrades.check:check", "Check for problems that would break an etcd upgrade.", _CLUSTER | _KEYS
    ),
    "upgrade test": Entry(
        "upgrades.rehearsal:rehearse",
        "Test the target etcd version on an isolated copy of a member.",
        _CLUSTER | Uses.IDENTITY,
    ),
    "upgrade status": Entry("upgrades.status:status", "Show the progress of an etcd upgrade.", _CLUSTER),
    "upgrade rollback-plan": Entry("upgrades.status:back", "Show how to roll back an etcd upgrade.", _CLUSTER),
    "recover kit": Entry("groups:kit", "Create and test a break-glass kit."),
    "recover kit create": Entry("kit:create", "Create a break-glass kit for a cluster.", _CLUSTER | Uses.RECIPIENTS),
    "recover kit check": Entry("kit:check", "Test a break-glass kit.", _CLUSTER | Uses.IDENTITY),
    "operator request": Entry("groups:request", "Request a snapshot or a drill from the operator."),
    "operator request snapshot": Entry("request:snapshot", "Request a snapshot from the operator.", _CLUSTER),
    "operator request drill": Entry("request:drill", "Request a drill from the operator.", _CLUSTER),
    "operator notify": Entry("groups:notify", "Test the notification receivers."),
    "operator notify test": Entry(
        "operator:send_test", "Send a test message to the configured receivers.", Uses.CONFIG
    ),
    "config": Entry("groups:config", "Check the configuration, and generate keys and service files."),
    "config check": Entry("config:check", "Validate the configuration and summarize it.", Uses.CONFIG),
    "config show": Entry("config:show", "Show each setting and its source.", Uses.CONFIG),
    "config systemd-unit": Entry("systemd_unit:unit", "Print a systemd unit that runs the operator.", Uses.CONFIG),
    "status": Entry(
        "status:status", "Check etcd, the backups, and whether you could recover now.", _CLUSTER | Uses.IDENTITY
    ),
    "status health": Entry("health:health", "Check the health of the members, quorum and snapshots.", _CLUSTER),
    "status readiness": Entry(
        "readiness:readiness", "Check whether the cluster could be recovered now.", _CLUSTER | Uses.IDENTITY
    ),
    "status objectives": Entry("readiness:objectives", "Check whether the cluster meets its RPO and RTO.", _CLUSTER),
    "snapshot verify-external": Entry(
        "backup_monitoring:watch", "Verify backups created by other tools.", _CLUSTER | Uses.IDENTITY
    ),
    "status report": Entry("monthly_report:report", "Write a signed monthly backup report for each cluster.", _CLUSTER),
    "members": Entry("members:members", "List the etcd members, or defragment them.", _CLUSTER),
    "members defragment": Entry("defragment:defragment", "Defragment the members to free disk space.", _CLUSTER),
    "doctor": Entry("doctor:doctor", "Diagnose problems on each control-plane node.", _CLUSTER),
    "operator": Entry("operator:operator", "Run scheduled snapshots and monitoring as a service.", Uses.CONFIG),
    "docs": Entry("guide:docs", "Read or search the manual.", Uses.NOTHING),
    "demo": Entry("demo:demo", "Run a short demo on a temporary etcd cluster.", Uses.NOTHING),
    "config keygen": Entry(
        "snapshots.keys:keygen", "Generate a key pair for encrypting or signing snapshots.", Uses.NOTHING
    ),
    "completion": Entry("completion:completion", "Print a shell completion script.", Uses.NOTHING),
    "options": Entry("guide:options", "List the options that every command accepts.", Uses.NOTHING),
    "version": Entry("guide:version", "Print version information.", Uses.NOTHING),
}
RUNNABLE_COMMANDS = tuple(name for name, entry in COMMANDS.items() if entry.is_runnable)


def subcommands_of(group: str) -> dict[str, Entry]:
    """Return the commands of a group by the last word of their names. The top-level group has an empty name."""
    subcommands = {}
    for name, entry in COMMANDS.items():
        parent, _, word = name.rpartition(" ")
        if parent == group:
            subcommands[word] = entry
    return subcommands
