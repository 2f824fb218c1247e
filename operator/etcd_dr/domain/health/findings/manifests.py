"""Rules for etcd's startup configuration: static pod manifests, flags, and files left by a recovery."""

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
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.duplicate_manifests import find_duplicates
from etcd_dr.domain.nodes.etcd import ConfigFileFault, LaunchConfig
from etcd_dr.domain.nodes.misplaced_manifests import ManifestChoice, choose_manifest
from etcd_dr.domain.nodes.platforms import new_node_command
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.node_state import TalosReport, forces_new_cluster
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

_RECOVERY_ID_PATTERN = re.compile(r"etcd-dr-(?:join-)?([A-Za-z0-9][A-Za-z0-9_-]*)")


@rule.host(
    FindingCode(
        "recovery.fence",
        "critical",
        "The API server or etcd stays down after a recovery.",
        "Resume or abort the recovery to restart the stopped components.",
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
            ),
            evidence={"recovery": recovery_id},
            about=path,
        )


@rule.host(
    FindingCode(
        "recovery.set_aside",
        "info",
        "Disk usage grows after each recovery.",
        "etcd-dr never deletes old data directories. Delete them manually when you no longer need them.",
        "Directories next to the data directory that were renamed by a recovery.",
    )
)
def old_data_directories(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report old data directories that earlier recoveries left on the node, and suggest deleting them.

    If the current data directory is incomplete or damaged, nothing is reported, because an old directory may contain
    the last copy of the data.
    """
    data = node.data
    if data is not None and data.is_complete and not data.damage and (directories := data.moved_by_recoveries):
        yield RuleMatch(
            f"earlier recoveries left {format_count(len(directories), 'old data directory', 'old data directories')} "
            "on this node",
            hint(
                "Old data directories use disk space and contain every Secret that existed when they were last "
                "used. When you no longer need the directories, delete them:",
                ShellCommand(node.command("rm -rf " + " ".join(directories))),
            ),
            evidence={"directories": comma_separated(directories)},
        )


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


@rule.talos_node(*FAULTS[Cause.FORCES_NEW_CLUSTER].codes)
def talos_force_new_cluster(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if forces_new_cluster(node.etcd_spec.value):
        edit = talosctl(node.host, "edit", "machineconfig", "--mode=no-reboot")
        yield RuleMatch(
            *describe_fault(Cause.FORCES_NEW_CLUSTER, on_talos=True, place="cluster.etcd.extraArgs", edit=edit)
        )


@rule.host(
    FindingCode(
        "pod.etcd_missing",
        "warning, critical",
        "etcd is missing on one node after maintenance.",
        "If the member's data still exists, restore the manifest. Move the original file back, extract it from a "
        "snapshot's control-plane files, or copy another node's manifest and change the name and addresses. If the "
        "data "
        "is gone, remove the member and rejoin the node. Do not create a manifest on a node without data, because "
        "etcd would bootstrap a second cluster.",
        "All files in the manifests directory, and etcd manifests in nearby directories.",
    )
)
def etcd_missing(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.manifests.value is None or node.etcd_manifests or not node.expects_etcd_pod:
        return
    if any(manifest.problem for manifest in node.manifests.value):
        return  # The unreadable manifest may be etcd's. It is reported as `pod.unreadable`.
    if any("etcd.y" in path for path in node.fences):
        return  # Reported as `recovery.fence`.
    candidates = comma_separated(node.misplaced_etcd_manifests)
    choice = choose_manifest("etcd.yaml", node.misplaced_etcd_manifests) if candidates else ManifestChoice("")
    moved_manifest = choice.path
    other_node_runs = any(other.is_running for other in observation.nodes if other is not node)
    data_dir = shlex.quote(next((other.etcd.data_dir for other in observation.nodes if other.etcd), "/var/lib/etcd"))
    if moved_manifest:  # Let the shell read the data directory from the moved manifest.
        data_dir = f"$(grep data-dir= {shlex.quote(moved_manifest)} | cut -d= -f2)"
    yield RuleMatch(
        f"there is no etcd manifest in {node.manifests_dir}"
        + (f", but the node has {candidates}" if candidates else ""),
        hint(
            choice.caution,
            "First check whether the member's data still exists:",
            ShellCommand(node.command(f"ls {data_dir}/member")),
            _restore_manifest_hint(node, moved_manifest),
            "If the data is missing (for example, after `kubeadm reset`), do not start etcd on this node. It would "
            "bootstrap a second cluster.",
            _rejoin_hint(observation, node),
        ),
        evidence={"manifests_dir": node.manifests_dir, "elsewhere": candidates or None},
        severity=Severity.WARNING if other_node_runs else Severity.CRITICAL,
    )


def _restore_manifest_hint(node: NodeReport, moved_manifest: str) -> str:
    """Return a hint that explains how to restore a missing etcd static pod manifest.

    The hint does not suggest `kubeadm init phase etcd`, because that command always configures the node as the first
    member of a new cluster.
    """
    path = f"{node.manifests_dir}/etcd.yaml"
    if moved_manifest:
        return hint(
            "If the data exists and it is safe to start etcd, move the manifest back:",
            ShellCommand(node.command(shlex.join(["mv", "-n", moved_manifest, path]))),
        )
    return hint(
        f"If the data exists, restore {path} from a snapshot's control-plane files. This command saves the manifest as "
        f"./companions/{node.name}{path}:",
        ShellCommand("etcd-dr snapshot download latest-verified --control-plane-files ./companions"),
    )


def _rejoin_hint(observation: HostsObservation, node: NodeReport) -> str:
    """Return a hint that explains how to add a node back to the cluster after it has lost its data.

    The node can rejoin only if the cluster has quorum.
    """
    if observation.has_quorum:
        return hint("Only if the data is missing, add the node again as a blank machine:", new_node_command(node.name))
    return hint("Only if the data is missing, plan a recovery:", ShellCommand("etcd-dr restore"))


@rule.host(
    FindingCode(
        "pod.twice",
        "critical, warning",
        "etcd keeps restarting, and changes to its manifest have no effect.",
        "Keep backup copies outside the manifests directory. The kubelet loads every file in it whose name does not "
        "start with a dot, including etcd.yaml.bak.",
        "Files in the manifests directory that define the same pod.",
    )
)
def duplicate_manifests(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report static pods that are defined in more than one manifest file.

    Backup copies count as duplicates, because the kubelet loads every file whose name does not start with a dot,
    regardless of its extension.
    """
    for duplicate in find_duplicates(node):
        files = [manifest.file for manifest in duplicate.manifests]
        moves = (
            node.command(f"mv --backup=numbered {shlex.quote(f'{node.manifests_dir}/{file}')} /root/")
            for file in duplicate.copies
        )
        advice = "Move the copy out of the directory:"
        if duplicate.has_several_data_directories:
            directories = (f"{m.file} uses {m.data_dir or 'an unknown directory'}" for m in duplicate.manifests)
            advice = hint(
                f"The files may specify different data: {comma_separated(directories)}.",
                f"If {duplicate.original.file} specifies the wrong data directory, correct it first. Then move the "
                "copy out of the directory:",
            )
        yield RuleMatch(
            f"{len(files)} files in {node.manifests_dir} define the pod {duplicate.pod}: {comma_separated(files)}",
            hint(
                "The kubelet loads every file in this directory, including backup copies, and may use any of them.",
                advice,
                *map(ShellCommand, moves),
            ),
            evidence={"files": comma_separated(files)},
            about=duplicate.pod,
            severity=Severity.CRITICAL if duplicate.pod == "etcd" else Severity.WARNING,
        )


@rule.host(
    FindingCode(
        "pod.moved",
        "warning",
        "A control-plane component stays down after a manual restore.",
        "Restore guides move the manifests away to stop the pods. Move them back before you run a recovery, which "
        "stops and starts these pods itself.",
        "The manifests of etcd's clients, and manifests in nearby directories.",
    )
)
def moved_manifests(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.misplaced_manifests and not node.misplaced_etcd_manifests:  # Otherwise, `pod.etcd_missing` is reported.
        paths = comma_separated(path for candidates in node.misplaced_manifests.values() for path in candidates)
        yield RuleMatch(
            f"{node.manifests_dir} has no {comma_separated(node.misplaced_manifests)}, but the node has {paths}",
            node.move_back_hint(),
            evidence={"elsewhere": paths},
        )


@rule.host(
    FindingCode(
        "pod.unreadable",
        "warning",
        "A static pod disappeared after its manifest was edited.",
        "The kubelet skips manifests that it cannot parse. Compare the file with the same manifest on another node.",
        "The syntax of each manifest.",
    )
)
def unreadable_manifests(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    for manifest in node.manifests.value or ():
        if manifest.problem:
            path = f"{node.manifests_dir}/{manifest.file}"
            yield RuleMatch(
                f"{path}: {manifest.problem}",
                hint(
                    "The kubelet skips manifests that it cannot parse. Compare the file with the same manifest on "
                    "another node, or move it out of the directory. To show the file, run:",
                    ShellCommand(node.command(f"cat {shlex.quote(path)}")),
                ),
                about=manifest.file,
            )


@rule.host(
    FindingCode(
        "pod.other_directory",
        "warning",
        "Changes to the manifests have no effect.",
        "Before you run a recovery, set control_plane.static_pod.manifests_dir to the directory that the kubelet uses.",
        "staticPodPath in the kubelet configuration.",
    )
)
def wrong_manifests_directory(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    kubelet_directory = node.static_pod_path.rstrip("/")
    if kubelet_directory and node.manifests_dir and kubelet_directory != node.manifests_dir.rstrip("/"):
        yield RuleMatch(
            f"the kubelet reads static pods from {kubelet_directory}, but etcd-dr is configured to use "
            f"{node.manifests_dir}",
            hint(
                f"Set control_plane.static_pod.manifests_dir to {kubelet_directory} in the etcd-dr configuration. "
                "To confirm the kubelet's setting, run:",
                ShellCommand(node.command("grep staticPodPath /var/lib/kubelet/config.yaml")),
            ),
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
