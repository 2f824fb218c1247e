"""Rules on how nodes are set up to start etcd: manifests, flags, and files by which recoveries keep it stopped."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.faults import FAULTS, told
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import Found, listing
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.etcd import ConfigFault, Launch
from etcd_dr.domain.nodes.platforms import platform_named, talosctl
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import TalosReport, forces_new_cluster
from etcd_dr.domain.text import count
from etcd_dr.hints import ShellCommand, hint

_RECOVERY = re.compile(r"etcd-dr-(?:join-)?([A-Za-z0-9][A-Za-z0-9_-]*)")


@rule.host(
    Code(
        "recovery.fence",
        "critical",
        "The API server or etcd stays down after a recovery.",
        "Resume or abort the recovery to restart the stopped components.",
        "Files created by an etcd-dr recovery to prevent components from starting.",
    )
)
def fences(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for path in node.fences:
        named = _RECOVERY.search(path)
        recovery = named[1] if named else "ID"
        yield Found(
            f"etcd or one of its clients is blocked from starting on this node by a recovery: {path}",
            hint(
                "If the recovery is still running, wait for it to finish. Check its status:",
                ShellCommand(f"etcd-dr recover status {recovery}"),
                "If the recovery was interrupted, resume it:",
                ShellCommand(f"etcd-dr recover resume {recovery}"),
                "Alternatively, abort it to undo its changes:",
                ShellCommand(f"etcd-dr recover abort {recovery}"),
            ),
            evidence={"recovery": recovery},
            about=path,
        )


@rule.host(
    Code(
        "recovery.set_aside",
        "info",
        "Disk usage grows after each recovery.",
        "etcd-dr never deletes old data directories. Delete them manually when you no longer need them.",
        "Directories next to the data directory that were renamed by a recovery.",
    )
)
def set_aside(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    """Beside data that is not whole they may be the last copy, and the rule on that data names them."""
    data = node.data
    if data is not None and data.is_whole and not data.damage and (aside := data.kept_by_recoveries):
        yield Found(
            f"earlier recoveries left {count(len(aside), 'old data directory', 'old data directories')} on this node",
            hint(
                "Old data directories use disk space and contain every Secret that existed when they were last "
                "used. When you no longer need the directories, delete them:",
                ShellCommand(node.command("rm -rf " + " ".join(aside))),
            ),
            evidence={"directories": listing(aside)},
        )


@rule.host(*FAULTS[Cause.FORCES_NEW_CLUSTER].codes)
def forced(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    if node.etcd is None or not node.etcd.forces_new_cluster:
        return
    place = node.etcd.forces_new_cluster
    path = node.etcd.force_flag_file
    show = node.command(f"grep -n -i force.new.cluster {path}" if path else seen.show_settings(node))
    yield Found(*told(Cause.FORCES_NEW_CLUSTER, place=place, show=show), evidence={"place": place})


@rule.talos_node(*FAULTS[Cause.FORCES_NEW_CLUSTER].codes)
def talos_forced(_: TalosObservation, node: TalosReport) -> Iterator[Found]:
    if forces_new_cluster(node.etcd_spec.value):
        edit = talosctl(node.host, "edit", "machineconfig", "--mode=no-reboot")
        yield Found(*told(Cause.FORCES_NEW_CLUSTER, on_talos=True, place="cluster.etcd.extraArgs", edit=edit))


@rule.host(
    Code(
        "pod.etcd_missing",
        "warning, critical",
        "etcd is missing on one node after maintenance.",
        "If the member's data still exists, restore the manifest. Move the original file back, extract it from a "
        "snapshot's companion files, or copy another node's manifest and change the name and addresses. If the data "
        "is gone, remove the member and rejoin the node. Do not create a manifest on a node without data, because "
        "etcd would bootstrap a second cluster.",
        "All files in the manifests directory, and etcd manifests in nearby directories.",
    )
)
def etcd_missing(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    if node.manifests.value is None or node.etcd_manifests:
        return
    if any(manifest.problem for manifest in node.manifests.value):
        return  # one of those may be etcd's: pod.unreadable says so
    if any("etcd.y" in path for path in node.fences):
        return  # recovery.fence says so
    found = node.elsewhere[0] if node.elsewhere else ""
    others_run = any(other.is_running for other in seen.nodes if other is not node)
    data = next((other.etcd.data_dir for other in seen.nodes if other.etcd), "/var/lib/etcd")
    if found:  # it says where, in words for a shell
        data = f"$(grep data-dir= {found} | cut -d= -f2)"
    yield Found(
        f"there is no etcd manifest in {node.manifests_dir}" + (f", but there is one at {found}" if found else ""),
        hint(
            "First check whether the member's data still exists:",
            ShellCommand(node.command(f"ls {data}/member")),
            _bring_back(seen, node, found),
            "If the data is missing (for example, after `kubeadm reset`), do not start etcd on this node. It would "
            "bootstrap a second cluster. Follow the steps below only if the data is missing.",
            _join_again(seen, node),
        ),
        evidence={"manifests_dir": node.manifests_dir, "elsewhere": listing(node.elsewhere) or None},
        severity=Severity.WARNING if others_run else Severity.CRITICAL,
    )


def _bring_back(seen: HostsObservation, node: NodeReport, found: str) -> str:
    """Return where a manifest comes from for a member that has its data; `found` is one that lies
    elsewhere on the node.

    `kubeadm init phase etcd` is no way out. It writes the manifest of a first member, whatever became of the data.
    """
    path = f"{node.manifests_dir}/etcd.yaml"
    if found:
        return hint(
            "If the data exists and it is safe to start etcd, move the manifest back:",
            ShellCommand(node.command(f"mv {found} {path}")),
        )
    said = hint(
        f"If the data exists, restore {path} from a snapshot's companion files. This command saves the manifest as "
        f"./companions/{node.name}{path}:",
        ShellCommand("etcd-dr snapshot fetch latest-verified --companions ./companions"),
    )
    other = next((each for each in seen.nodes if each is not node and each.etcd_manifests), None)
    if other is None:
        return said
    show = other.command(f"cat {other.manifests_dir}/{other.etcd_manifests[0].file}")
    return hint(
        said,
        f"If there are no companion files, copy the manifest from {other.name} and change the name and addresses to "
        "match this node:",
        ShellCommand(show),
    )


def _join_again(seen: HostsObservation, node: NodeReport) -> str:
    """Return how a node without data becomes a member again. Members are removed and added by the quorum alone."""
    regain = hint(
        "Members cannot be removed or added without quorum. If quorum is lost, recover the cluster first:",
        ShellCommand("etcd-dr recover assess"),
    )
    if seen.has_quorum is False:
        return regain
    platform = platform_named(seen.platform)
    at_home = {member.id for other in seen.nodes if (member := seen.member_of(other)) is not None}
    gone = [id_text(member.id) for member in seen.members if member.id not in at_home]
    running = next((other for other in seen.nodes if other is not node and other.is_running), None)
    remove = platform.remove_member(gone[0] if len(gone) == 1 else "ID")
    steps = platform.join_anew()
    if gone or not seen.members:  # kubeadm reset removes it where the API server answers
        steps = hint(
            "Remove the node's old member:", ShellCommand(running.command(remove) if running else remove), steps
        )
    return steps if seen.has_quorum else hint(regain, steps)


@rule.host(
    Code(
        "pod.twice",
        "critical, warning",
        "etcd keeps restarting, and changes to its manifest have no effect.",
        "Keep backup copies outside the manifests directory. The kubelet loads every file in it whose name does not "
        "start with a dot, including etcd.yaml.bak.",
        "Files in the manifests directory that define the same pod.",
    )
)
def started_twice(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    """The kubelet starts every file that does not begin with a dot, whatever it ends with (kubelet, file source)."""
    manifests = node.manifests.value or ()
    for pod, copies in sorted(Counter(m.pod for m in manifests if m.pod).items()):
        if copies > 1:
            files = [m.file for m in manifests if m.pod == pod]
            extra = next((name for name in files if name != f"{pod}.yaml"), files[1])
            yield Found(
                f"{copies} files in {node.manifests_dir} define the pod {pod}: {listing(files)}",
                hint(
                    "The kubelet loads every file in this directory, including backup copies, and may use any of "
                    "them. Move the copy out of the directory:",
                    ShellCommand(node.command(f"mv {node.manifests_dir}/{extra} /root/")),
                ),
                evidence={"files": listing(files)},
                about=pod,
                severity=Severity.CRITICAL if pod == "etcd" else Severity.WARNING,
            )


@rule.host(
    Code(
        "pod.unreadable",
        "warning",
        "A static pod disappeared after its manifest was edited.",
        "The kubelet skips manifests that it cannot parse. Compare the file with the same manifest on another node.",
        "The syntax of each manifest.",
    )
)
def unreadable(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for manifest in node.manifests.value or ():
        if manifest.problem:
            path = f"{node.manifests_dir}/{manifest.file}"
            yield Found(
                f"{path}: {manifest.problem}",
                hint(
                    "The kubelet skips manifests that it cannot parse. Compare the file with the same manifest on "
                    "another node, or move it out of the directory. To show the file, run:",
                    ShellCommand(node.command(f"cat {path}")),
                ),
                about=manifest.file,
            )


@rule.host(
    Code(
        "pod.other_directory",
        "warning",
        "Changes to the manifests have no effect.",
        "Before you run a recovery, set control_plane.static_pod.manifests_dir to the directory that the kubelet uses.",
        "staticPodPath in the kubelet configuration.",
    )
)
def other_directory(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    said = node.static_pod_path.rstrip("/")
    if said and node.manifests_dir and said != node.manifests_dir.rstrip("/"):
        yield Found(
            f"the kubelet reads static pods from {said}, but etcd-dr is configured to use {node.manifests_dir}",
            hint(
                f"Set control_plane.static_pod.manifests_dir to {said} in the etcd-dr configuration. To confirm the "
                "kubelet's setting, run:",
                ShellCommand(node.command("grep staticPodPath /var/lib/kubelet/config.yaml")),
            ),
        )


@rule.hosts(
    Code(
        "etcd.same_identity",
        "critical",
        "Two nodes have the same member name or peer URL.",
        "A manifest was copied from another node. Correct its name and addresses.",
        "The member names and peer URLs of all nodes.",
    )
)
def same_identity(seen: HostsObservation) -> Iterator[Found]:
    nodes_of: dict[tuple[str, str], list[str]] = {}
    for node in seen.nodes:
        if node.etcd is not None and node.etcd.settings:
            urls = set(node.etcd.urls("initial-advertise-peer-urls"))
            real = [url for url in urls if urlsplit(url).hostname not in ("localhost", "127.0.0.1", "::1")]
            for claim in [("member name", node.etcd.member_name), *(("peer URL", url) for url in real)]:
                nodes_of.setdefault(claim, []).append(node.name)
    for (what, value), nodes in sorted(nodes_of.items()):
        if len(nodes) > 1:
            yield Found(
                f"{' and '.join(nodes)} have the same {what}: {value}",
                f"A manifest or systemd unit was copied between nodes ({listing(nodes)}), but the name and addresses "
                "were not updated. Correct --name, --initial-advertise-peer-urls and --advertise-client-urls in the "
                "copy.",
                evidence={"nodes": listing(nodes), "value": value},
                about=value,
            )


@rule.host(
    Code(
        "etcd.config_file",
        "warning, critical",
        "etcd exits immediately after its --config-file was edited or moved.",
        "Fix the configuration file. Until then, etcd-dr cannot determine the member's settings or locate its data. "
        "Do not remove the member or wipe any data.",
        "The file that --config-file or ETCD_CONFIG_FILE specifies.",
    )
)
def config_file(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    fault = node.config_fault
    if fault is None:
        return
    others_run = any(other.is_running for other in seen.nodes if other is not node)
    now = " (etcd is running but would fail to restart)" if node.is_running else ""
    yield Found(
        f"the etcd configuration file {fault.path} {fault.problem}{now}",
        hint(
            _mend_config(seen, node, fault),
            "Do not remove any member or wipe any data until the file is fixed. Without this file, the location of "
            "the data directory is unknown. After you fix the file, check again:",
            ShellCommand("etcd-dr doctor"),
        ),
        evidence={"path": fault.path, "line": fault.line},
        severity=Severity.WARNING if others_run or node.is_running else Severity.CRITICAL,
    )


def _mend_config(seen: HostsObservation, node: NodeReport, fault: ConfigFault) -> str:
    if fault.line is not None:
        around = f"sed -n {max(1, fault.line - 3)},{fault.line + 2}p {fault.path}"
        return hint(
            f"Correct line {fault.line}, which etcd cannot parse. To show the surrounding lines, run:",
            ShellCommand(node.command(around)),
        )
    if not fault.is_missing:
        return hint("Check the file's type, owner and permissions:", ShellCommand(node.command(f"ls -ld {fault.path}")))
    beside = node.command(f"ls -la {PurePosixPath(fault.path).parent}")
    said = hint("Look for a renamed file or a backup copy in the same directory, and restore it:", ShellCommand(beside))
    for other in seen.nodes:
        path = other.etcd.settings.get("config-file") if other.etcd is not None else None
        if path:
            return hint(
                said,
                f"If there is no copy, use the file from {other.name} as a template, and change the name and "
                "addresses to match this node:",
                ShellCommand(other.command(f"cat {path}")),
            )
    return said


@rule.host(
    Code(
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
def flags(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    show = node.command(seen.show_settings(node))
    etcd = node.etcd
    data = node.data
    is_fresh = data is not None and (data.is_empty or data.is_unused)
    hidden = etcd.hidden if etcd is not None else node.why_unknown
    if hidden and node.config_fault is None and not any(m.problem for m in node.manifests.value or ()):
        yield Found(
            f"cannot determine etcd's startup settings: {hidden}",
            hint(
                "During a recovery, etcd-dr can stop and start this member, but cannot configure it to join a "
                "cluster. Check how etcd is started:",
                ShellCommand(show),
            ),
            about=hidden,
        )
    if etcd is None:
        return
    if etcd.ignored:
        path = etcd.settings.get("config-file", "")
        yield Found(
            f"etcd reads only {path} and ignores {listing(etcd.ignored)}",
            hint(
                "Move the settings that you need into that file, and remove the ignored settings to avoid "
                "confusion. To compare the two, run:",
                ShellCommand(node.command(f"cat {path}")),
                ShellCommand(show),
            ),
            evidence={"path": path},
            about="ignored",
        )
    problem = _contradiction(etcd) if is_fresh and not hidden else ""
    if problem:
        yield Found(
            f"the etcd flags are inconsistent: {problem}",
            hint(
                "etcd fails to start with these flags if its data directory is empty. Check the flags:",
                ShellCommand(show),
            ),
            about=problem,
        )


def _contradiction(etcd: Launch) -> str:
    """Return what is wrong with flags that etcd compares only while it has no data (embed/config.go,
    PeerURLsMapAndToken)."""
    members = etcd.initial_members
    if not members:
        return ""
    if etcd.member_name not in members:
        return f"--name {etcd.member_name} is not in --initial-cluster ({listing(members)})"
    own = members[etcd.member_name]
    said = etcd.urls("initial-advertise-peer-urls")
    if said and set(own) != set(said):
        return (
            f"--initial-cluster lists {listing(own)} for this member, but --initial-advertise-peer-urls is "
            f"{listing(said)}"
        )
    return ""
