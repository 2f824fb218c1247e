"""Rules for missing, duplicate and unreadable static pod manifests."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.kubeadm.duplicate_manifests import find_duplicates
from etcd_dr.domain.nodes.advice import new_node_command
from etcd_dr.domain.nodes.misplaced_manifests import ManifestChoice, choose_manifest
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint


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
        f"./files/{node.name}{path}:",
        ShellCommand("etcd-dr snapshot download latest-verified --control-plane-files ./files"),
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
