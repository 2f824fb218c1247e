"""Rules for etcd's startup configuration, and for the files that a recovery or a user has left on a node."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.faults import FAULTS, describe_fault
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.leftovers import (
    compare_leftovers,
    describe_incomplete_searches,
    describe_missing_data,
    describe_older_data,
    format_offers,
    list_leftovers,
)
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.etcd import ConfigFileFault, LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary

_RECOVERY_ID_PATTERN = re.compile(r"etcd-dr-(?:join-)?([A-Za-z0-9][A-Za-z0-9_-]*)")


def _release_hint(path: str, node: NodeReport) -> str:
    """A new recovery starts everything on a node whose etcd is stopped. Any other node needs no recovery."""
    condition = "If the recovery has ended without this node"
    if not (node.is_running or node.is_api_server_only):
        return hint(f"{condition}, bring the node back:", ShellCommand("etcd-dr restore"))
    file = PurePosixPath(path)
    if file.suffix == ".conf":
        unit = shlex.quote(file.parent.name.removesuffix(".d"))
        command = f"rm {shlex.quote(path)} && systemctl daemon-reload && systemctl start --no-block {unit}"
    else:
        command = shlex.join(["mv", "-n", path, f"{node.manifests_dir}/"])
    return hint(
        f"{condition}, and the node's etcd is healthy, release the service:", ShellCommand(node.command(command))
    )


@rule.host(
    FindingCode(
        "recovery.fence",
        "critical",
        "The API server or etcd stays down after a recovery.",
        "Resume or abort the recovery to restart the stopped components. If it has ended, run `etcd-dr restore`.",
        "Files created by an etcd-dr recovery to prevent components from starting.",
    )
)
def fences(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    for path in node.fences:
        match = _RECOVERY_ID_PATTERN.search(path)
        recovery_id = match[1] if match else "ID"
        yield RuleMatch(
            f"etcd or one of its clients is blocked from starting on this node by a recovery: {path}",
            hint(
                "If the recovery is still running, wait for it to finish. Check its status:",
                ShellCommand(f"etcd-dr recover status {recovery_id}"),
                "If the recovery was interrupted, resume it:",
                ShellCommand(f"etcd-dr recover resume {recovery_id}"),
                "To undo its changes instead, abort it:",
                ShellCommand(f"etcd-dr recover abort {recovery_id}"),
                _release_hint(path, node),
            ),
            evidence={"recovery": recovery_id},
            about=path,
        )


@rule.host(
    FindingCode(
        "recovery.set_aside",
        "info",
        "Disk usage grows after each recovery.",
        "A recovery never deletes old data. When you no longer need it, run `etcd-dr recover clean`.",
        "Directories next to the data directory that were renamed by a recovery.",
    )
)
def old_data_directories(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report old data directories that earlier recoveries left on the node, and suggest deleting them.

    If the current data directory is incomplete or damaged, nothing is reported, because an old directory may contain
    the last copy of the data.
    """
    data = node.data
    if data is not None and data.is_usable and (directories := data.moved_by_recoveries):
        yield RuleMatch(
            f"earlier recoveries left {format_count(len(directories), 'old data directory', 'old data directories')} "
            "on this node",
            hint(
                "Old data directories use disk space and contain every Secret that existed when they were last "
                "used. When you no longer need the directories, delete them:",
                ShellCommand("etcd-dr recover clean"),
            ),
            evidence={"directories": comma_separated(directories)},
        )


@rule.hosts(
    FindingCode(
        "data.left_behind",
        "critical",
        "The cluster runs, but its data is gone after a data directory was renamed or deleted.",
        "Restore the old data with `etcd-dr restore PATH`. See `etcd-dr docs find-old-data`.",
        "Renamed data directories and backups on the nodes, compared with the database of a new cluster.",
    ),
    FindingCode(
        "data.copy_found",
        "warning, info",
        "A node has a copy of etcd's data, and no member has usable data (warning). Or the copy predates a new "
        "cluster, and is not known to belong to it (info).",
        "If you need the data, restore it with `etcd-dr restore PATH`. See `etcd-dr docs find-old-data`.",
        "Renamed data directories and backups in the usual locations on the nodes.",
    ),
)
def leftover_data(observation: HostsObservation) -> Iterator[RuleMatch]:
    nodes = observation.nodes
    now = observation.taken_at
    if not observation.has_quorum and not any(map(_may_have_member_data, nodes)):
        offers = list_leftovers(nodes)
        if offers:
            yield RuleMatch(
                "no inspected member has usable data, but the nodes have "
                f"{format_count(len(offers), 'copy', 'copies')} of etcd's data",
                hint(
                    "Use a copy only if `etcd-dr restore` finds no newer data in the members' files or in a store.",
                    format_offers(offers, now=now),
                    describe_incomplete_searches(nodes),
                ),
                code="data.copy_found",
            )
        return
    offers = compare_leftovers(nodes, member_count=max(len(observation.members), len(nodes)), now=now)
    if problem := describe_missing_data(offers):
        next_step = hint(problem_advice(problem), format_offers(offers, now=now, replaces_cluster=True))
        yield RuleMatch(problem_summary(problem), next_step, code="data.left_behind")
    elif note := describe_older_data(offers, now=now):
        yield RuleMatch(problem_summary(note), problem_advice(note), code="data.copy_found", severity=Severity.INFO)


def _may_have_member_data(node: NodeReport) -> bool:
    data = node.data
    return node.missing_disk is not None or (data is not None and (data.is_usable or data.has_deleted_open_files))


@rule.host(*FAULTS[Cause.FORCES_NEW_CLUSTER].codes)
def force_new_cluster(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.etcd is None or not node.etcd.forces_new_cluster:
        return
    location = node.etcd.forces_new_cluster
    path = node.etcd.force_flag_file
    show_command = node.command(
        f"grep -n -i force.new.cluster {path}" if path else observation.show_settings_command(node)
    )
    yield RuleMatch(
        *describe_fault(Cause.FORCES_NEW_CLUSTER, place=location, show=show_command), evidence={"place": location}
    )


@rule.hosts(
    FindingCode(
        "etcd.same_identity",
        "critical",
        "Two nodes have the same member name or peer URL.",
        "A manifest was copied from another node. Correct its name and addresses.",
        "The member names and peer URLs of all nodes.",
    )
)
def same_identity(observation: HostsObservation) -> Iterator[RuleMatch]:
    nodes_by_identity: dict[tuple[str, str], list[str]] = {}
    for node in observation.nodes:
        if node.etcd is not None and node.etcd.settings:
            urls = set(node.etcd.urls("initial-advertise-peer-urls"))
            external_urls = [url for url in urls if urlsplit(url).hostname not in ("localhost", "127.0.0.1", "::1")]
            for identity in [("member name", node.etcd.member_name), *(("peer URL", url) for url in external_urls)]:
                nodes_by_identity.setdefault(identity, []).append(node.name)
    for (kind, value), nodes in sorted(nodes_by_identity.items()):
        if len(nodes) > 1:
            yield RuleMatch(
                f"{' and '.join(nodes)} have the same {kind}: {value}",
                f"A manifest or systemd unit was copied between nodes ({comma_separated(nodes)}), but the name and "
                "addresses "
                "were not updated. Correct --name, --initial-advertise-peer-urls and --advertise-client-urls in the "
                "copy.",
                evidence={"nodes": comma_separated(nodes), "value": value},
                about=value,
            )


@rule.host(
    FindingCode(
        "etcd.config_file",
        "warning, critical",
        "etcd exits immediately after its --config-file was edited or moved.",
        "Fix the configuration file. Until then, etcd-dr cannot determine the member's settings or locate its data. "
        "Do not remove the member or wipe any data. If the file is lost, copy it from another node and change the "
        "name and addresses.",
        "The file that --config-file or ETCD_CONFIG_FILE specifies.",
    )
)
def config_file(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    fault = node.config_fault
    if fault is None:
        return
    other_node_runs = any(other.is_running for other in observation.nodes if other is not node)
    suffix = " (etcd is running but would fail to restart)" if node.is_running else ""
    yield RuleMatch(
        f"the etcd configuration file {fault.path} {fault.problem}{suffix}",
        hint(
            _fix_config_hint(node, fault),
            "Do not remove any member or wipe any data until the file is fixed. Without this file, the location of "
            "the data directory is unknown.",
        ),
        evidence={"path": fault.path, "line": fault.line},
        severity=Severity.WARNING if other_node_runs or node.is_running else Severity.CRITICAL,
    )


def _fix_config_hint(node: NodeReport, fault: ConfigFileFault) -> str:
    if fault.line is not None:
        show_command = f"sed -n {max(1, fault.line - 3)},{fault.line + 2}p {fault.path}"
        return hint(
            f"Correct line {fault.line}, which etcd cannot parse. To show the surrounding lines, run:",
            ShellCommand(node.command(show_command)),
        )
    if not fault.is_missing:
        return hint(
            "Check the file's type, owner and permissions:",
            ShellCommand(node.command(f"ls -ld {shlex.quote(fault.path)}")),
        )
    list_command = node.command(f"ls -la {PurePosixPath(fault.path).parent}")
    return hint(
        "Look for a renamed file or a backup copy in the same directory, and restore it:", ShellCommand(list_command)
    )


@rule.host(
    FindingCode(
        "etcd.flags",
        "warning",
        "etcd fails to start when its data directory is empty, or ignores the settings in its systemd unit or "
        "manifest.",
        "Correct the flags. etcd validates the bootstrap flags only if it has no data, so an error can go unnoticed "
        "for years. If --config-file is set, etcd ignores all other flags.",
        "Whether --name, --initial-cluster and --initial-advertise-peer-urls are consistent, and whether "
        "--config-file is combined with other flags or environment variables.",
    )
)
def flags(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    show_command = node.command(observation.show_settings_command(node))
    etcd = node.etcd
    data = node.data
    is_fresh = data is not None and (data.is_empty or data.is_unused)
    unknown_reason = etcd.uncertainty if etcd is not None else node.unknown_reason
    if (
        unknown_reason
        and node.config_fault is None
        and not any(manifest.problem for manifest in node.manifests.value or ())
    ):
        yield RuleMatch(
            f"cannot determine etcd's startup settings: {unknown_reason}",
            node.launch_advice
            or hint(
                "During a recovery, etcd-dr can stop and start this member, but may be unable to configure it to join "
                "a cluster. Check how etcd is started:",
                ShellCommand(show_command),
            ),
            about=unknown_reason,
        )
    if etcd is None:
        return
    if etcd.ignored:
        path = etcd.settings.get("config-file", "")
        yield RuleMatch(
            f"etcd reads only {path} and ignores {comma_separated(etcd.ignored)}",
            hint(
                "Move the settings that you need into that file, and remove the ignored settings to avoid "
                "confusion. To compare the two, run:",
                ShellCommand(node.command(f"cat {shlex.quote(path)}")),
                ShellCommand(show_command),
            ),
            evidence={"path": path},
            about="ignored",
        )
    problem = _find_inconsistency(etcd) if is_fresh and not unknown_reason else ""
    if problem:
        yield RuleMatch(
            f"the etcd flags are inconsistent: {problem}",
            hint(
                "etcd fails to start with these flags if its data directory is empty. Check the flags:",
                ShellCommand(show_command),
            ),
            about=problem,
        )


def _find_inconsistency(etcd: LaunchConfig) -> str:
    """Describe how the member's name or peer URLs conflict with --initial-cluster.

    Returns an empty string if there is no conflict. A conflict can go unnoticed, because etcd validates these flags
    only when it starts without data (embed/config.go, PeerURLsMapAndToken).
    """
    members = etcd.initial_members
    if not members:
        return ""
    if etcd.member_name not in members:
        return f"--name {etcd.member_name} is not in --initial-cluster ({comma_separated(members)})"
    listed_urls = members[etcd.member_name]
    advertised_urls = etcd.urls("initial-advertise-peer-urls")
    if advertised_urls and set(listed_urls) != set(advertised_urls):
        return (
            f"--initial-cluster lists {comma_separated(listed_urls)} for this member, but "
            "--initial-advertise-peer-urls is "
            f"{comma_separated(advertised_urls)}"
        )
    return ""
