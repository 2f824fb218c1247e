"""Rules for the clocks, types, stages and versions of Talos machines."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.findings.machines import clock_offsets
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.observation import confirmed_skew_seconds
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.node_state import (
    TalosReport,
    is_time_synced,
    items_or_empty,
    mapping_or_empty,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.hints import ShellCommand, hint


@rule.cluster(
    FindingCode(
        "node.clock_skew",
        "warning",
        "Certificates are rejected as not yet valid, and leases expire early.",
        "Configure the same time servers on all nodes.",
        "Each node's clock, compared with this machine's clock. The margin of error is half the round-trip time.",
    )
)
def clocks(observation: TalosObservation) -> Iterator[RuleMatch]:
    readings = {node.address: node.clock.value for node in observation.nodes if node.clock.value is not None}
    skew_seconds = confirmed_skew_seconds(readings.values())
    if skew_seconds > 2:
        hosts = [node.host for node in observation.nodes if node.clock.value is not None]
        yield RuleMatch(
            f"the clock skew between the nodes is at least {skew_seconds:.1f} s",
            hint(
                "Configure the same time servers on all nodes (machine.time or TimeSyncConfig), and do not disable "
                "the synchronization. Nodes that run in containers use the host's clock. Then check the time status:",
                ShellCommand(f"talosctl -e {hosts[0]} -n {','.join(hosts)} get timestatus"),
            ),
            evidence=clock_offsets(readings),
        )


@rule.machine(
    FindingCode(
        "node.clock_unsynced",
        "warning",
        "Talos reports `time is not in sync yet`.",
        "Configure a time server that the node can reach. Talos rejects a bootstrap until the clock is synchronized.",
        "The Talos TimeStatuses resource.",
    )
)
def clock_unsynced(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if is_time_synced(node.time_status.value) is False:
        yield RuleMatch(
            "the clock is not synchronized, so Talos would reject a bootstrap",
            hint("Check the node's time servers:", ShellCommand(talosctl(node.host, "time"))),
        )


@rule.machine(
    FindingCode(
        "node.init",
        "warning",
        "A restore results in an empty cluster.",
        "Talos ignores a restore on machines of type init. Set machine.type to controlplane and reboot the node.",
        "The Talos MachineTypes resource.",
    ),
    FindingCode(
        "node.worker",
        "warning",
        "The node list includes a worker.",
        "Specify only control plane nodes.",
        "The Talos MachineTypes resource.",
    ),
)
def machine_type(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if node.machine_type.value == "init":
        yield RuleMatch(
            "the machine type is init, so Talos would ignore a restore and bootstrap an empty cluster",
            hint(
                "Set machine.type to controlplane:",
                ShellCommand(talosctl(node.host, "edit", "mc", "--mode=staged")),
                "Then reboot the node.",
            ),
            code="node.init",
        )
    elif node.is_worker:
        yield RuleMatch(
            "this node is a worker and does not run etcd",
            "Remove the node from --talos-nodes or talos.nodes. If the node should be a control plane node, its "
            "machine configuration is wrong.",
            code="node.worker",
        )


@rule.machine(
    FindingCode(
        "node.stage",
        "warning",
        "The machine is installing, upgrading, resetting or in maintenance mode.",
        "Wait for the operation to finish. Rebooting immediately after a bootstrap discards the restored data.",
        "The Talos MachineStatuses resource.",
    ),
    FindingCode(
        "node.not_ready",
        "info",
        "The machine is running but not ready.",
        "Check the services that are listed in the unmet conditions.",
        "The unmet conditions in the MachineStatuses resource.",
    ),
)
def machine_stage(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    status = mapping_or_empty(node.machine_status.value)
    current_stage = str(status.get("stage", ""))
    unmet = map(mapping_or_empty, items_or_empty(mapping_or_empty(status.get("status")).get("unmetConditions")))
    reasons = comma_separated(
        collapse_whitespace(f"{condition.get('name')}: {condition.get('reason')}") for condition in unmet
    )
    if node.will_reboot:
        yield RuleMatch(
            f"the machine is in the {current_stage} stage",
            hint(
                "Wait until the machine is running before you make any changes. Check its status:",
                ShellCommand(talosctl(node.host, "get", "machinestatus")),
            ),
            evidence={"unmet": reasons or None},
            code="node.stage",
        )
    elif reasons:
        next_step = hint("Check the node's services:", ShellCommand(talosctl(node.host, "services")))
        yield RuleMatch(f"the machine is not ready: {reasons}", next_step, code="node.not_ready")


@rule.cluster(
    FindingCode(
        "node.versions_differ",
        "info",
        "Nodes run different Talos versions.",
        "Finish the upgrade before you make any other change.",
        "The Talos version of each node.",
    )
)
def versions_differ(observation: TalosObservation) -> Iterator[RuleMatch]:
    tags = {node.version.value.tag for node in observation.control_planes if node.version.value}
    if len(tags) > 1:
        yield RuleMatch(
            f"the control plane runs {len(tags)} versions of Talos: {comma_separated(sorted(tags))}",
            "Finish the upgrade. A snapshot can be restored only with the same or a newer etcd version.",
        )


@rule.node(
    FindingCode(
        "node.many_addresses",
        "warning",
        "A restore fails with `URL scheme must be http, https, unix, or unixs`.",
        "On Talos releases up to 1.9.6 and 1.10.4, a restore fails if the node advertises more than one address "
        "(siderolabs/talos#11257).",
        "The EtcdSpecs resource and the Talos version.",
    )
)
def many_addresses(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    version = node.version.value
    addresses = node.advertised_addresses
    if version is not None and not version.can_restore_with_multiple_addresses and len(addresses) > 1:
        yield RuleMatch(
            f"restores fail on Talos {version.tag} because etcd advertises {len(addresses)} addresses "
            "(siderolabs/talos#11257)",
            "Upgrade to Talos 1.10.5 or later, or restrict cluster.etcd.advertisedSubnets so that it matches only "
            "one address.",
            evidence={"addresses": comma_separated(addresses)},
        )
