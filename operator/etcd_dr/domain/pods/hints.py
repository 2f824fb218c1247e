"""Adapts member and node findings for etcd clusters that run as a StatefulSet.

The shell commands in hints are replaced with kubectl commands.

The etcd image has no shell, so files are inspected from a utility pod. Findings about file ownership, permissions and
mounts are dropped, because they would describe either the utility pod or settings that the kubelet manages (`fsGroup`,
Secrets). A finding that etcd is down is also dropped if a finding about its pod already explains the cause.
"""

from __future__ import annotations

import json
import math
import posixpath
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.log_causes import CAUSES, SLOW_DISK
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.hints import ShellCommand, fill_hint, hint

_INAPPLICABLE_CODES = frozenset({"data.owner", "data.mode", "data.not_mounted", "cert.key_readable"})
_ETCD_DOWN_CODES = frozenset({"etcd.down", "etcd.restarts"})
_RENEW_HINT = hint(
    "Renew the certificate in its Secret, using the same CA. No restart is needed, because etcd reloads the "
    "certificate for each connection. To inspect the certificate, run:",
    ShellCommand("{certs}"),
)
_FIND_NODE_HINT = hint("Find the node that runs the pod:", ShellCommand("{node}"))
_NEXT_STEPS: Mapping[str, str] = {
    **{cause.name: cause.next_step for cause in CAUSES},
    **dict.fromkeys(
        _ETCD_DOWN_CODES,
        hint("Check the pod's log for the cause:", ShellCommand("{logs}")),
    ),
    **dict.fromkeys(("cert.expired", "cert.expiring", "log.certificate_expired"), _RENEW_HINT),
    **dict.fromkeys(
        ("cert.names", "log.certificate_name"),
        hint(
            "Reissue the certificate with the DNS names of all pods. To inspect the certificate, run:",
            ShellCommand("{certs}"),
        ),
    ),
    **dict.fromkeys(
        ("cert.missing", "log.file_missing"),
        hint("Restore the file in its Secret. To see which Secrets are mounted, run:", ShellCommand("{describe}")),
    ),
    **dict.fromkeys(
        ("cert.foreign", "cert.authorities_differ"),
        hint(
            "Compare the certificate with the CA before you replace either of them:",
            ShellCommand("{certs}"),
            ShellCommand("{ca}"),
        ),
    ),
    **dict.fromkeys(
        ("disk.full", "disk.inodes", "log.disk_full"),
        hint("Do not delete etcd's files. Expand the PVC:", ShellCommand("{df}")),
    ),
    **dict.fromkeys(
        ("etcd.flags", "etcd.config_file", "etcd.same_identity"),
        hint("Check how the pod template starts etcd:", ShellCommand("{flags}")),
    ),
    **dict.fromkeys(
        ("host.incomplete", "host.unreachable"),
        hint(
            "Check the pod:",
            ShellCommand("{describe}"),
        ),
    ),
    "host.denied": (
        "Check your RBAC Role and the admission policies. Also check which user and SELinux level the pods run "
        "with. See `etcd-dr docs pod-support`."
    ),
    "etcd.versions_differ": hint(
        "Wait for the rollout to finish before you make any other change. Check the StatefulSet:",
        ShellCommand("{flags}"),
    ),
    "disk.kind": hint(
        "etcd requires durable block storage that honors fsync. Check the storage class of the PVC:",
        ShellCommand("{claim}"),
    ),
    "log.permission": hint(
        "runAsUser and fsGroup in the pod template must match the ownership of the files on the PVC. Check the "
        "template:",
        ShellCommand("{flags}"),
    ),
    "log.address": hint(
        "etcd must listen on 0.0.0.0 or the pod's own address, on a port that no other container uses. Check the "
        "pod template:",
        ShellCommand("{flags}"),
    ),
    "log.memory": hint(
        "Set the container's memory limit higher than the database size. To see the current limit, run:",
        ShellCommand("{describe}"),
    ),
    "log.clock": hint(
        "Configure the same time servers on all nodes.",
        _FIND_NODE_HINT,
        "Then check the time synchronization on that node:",
        ShellCommand("timedatectl"),
    ),
    "log.slow_disk": hint(
        SLOW_DISK, _FIND_NODE_HINT, "Then check the disk activity on that node:", ShellCommand("iostat -x 1 5")
    ),
    "data.missing": hint(
        "The PVC may have been recreated. Check whether the old volume or another copy of the data still exists:",
        ShellCommand("etcd-dr restore"),
    ),
    "etcd.forces_new_cluster": hint(
        "Remove --force-new-cluster from the pod template. In the same edit, set updateStrategy to OnDelete so that "
        "no pod restarts:",
        ShellCommand("{edit}"),
    ),
    "etcd.readdressed": hint(
        "Pod IP addresses change on every start. Configure etcd to advertise the pod's DNS name instead. Check the "
        "pod template:",
        ShellCommand("{flags}"),
        "Then run a recovery to update the member list:",
        ShellCommand("etcd-dr restore"),
    ),
    "member.no_node": hint(
        "The StatefulSet may have been scaled down. If the member's PVC still exists, scale the StatefulSet up "
        "again. List the PVCs:",
        ShellCommand("{claims}"),
    ),
}
_DELETED_FILES_HINT = hint(
    "Do not delete the pod. etcd exits within 30 s if one of its directories is missing. Recreate the directories "
    "and copy the deleted database while etcd still has it open:",
    ShellCommand("{rescue}"),
    "Then download the copy:",
    ShellCommand("{fetch}"),
    "Then replace the member, or rebuild the cluster from its data:",
    ShellCommand("etcd-dr restore"),
)
_COPY_OPEN_DATABASE = (
    "for f in /proc/[0-9]*/fd/*; do case $(readlink $f) in *snap/db*) cp --backup=numbered $f /tmp/etcd.db;; esac; done"
)


def adapt_to_pods(
    findings: Iterable[Finding], report: StatefulSetReport, nodes: Sequence[NodeReport] = ()
) -> Iterator[Finding]:
    findings = tuple(findings)
    explained = {finding.member for finding in findings if finding.code.startswith("pod.")}
    if any(finding.code == "statefulset.missing" for finding in findings):
        explained |= set(report.members)
    running_pod = next((pod for pod in report.members if "running" in report.status(pod).get("state", {})), "POD")
    for finding in findings:
        is_explained = finding.code in _ETCD_DOWN_CODES and finding.member in explained
        if (
            finding.code in _INAPPLICABLE_CODES
            or is_explained
            or (finding.code == "etcd.flags" and report.statefulset is None)
        ):
            continue
        # An unreachable member is identified by its URL.
        hostname = (finding.member or "").rpartition("//")[2].partition(".")[0]
        pod = hostname if hostname in report.members else running_pod
        node = next((candidate for candidate in nodes if candidate.name == pod), NodeReport(pod, addresses=None))
        summary = finding.summary
        template = _NEXT_STEPS.get(finding.code)
        if finding.code in ("data.missing", "data.damaged") and node.is_running and (data := node.data) is not None:
            if data.is_unused:  # Nothing was deleted. The StatefulSet starts etcd as soon as it has created a new PVC.
                summary = (
                    f"etcd was started with the empty data directory {data.directory} and has not joined a cluster"
                )
            elif not data.is_complete:
                template = _DELETED_FILES_HINT
        next_step = fill_hint(template, _hint_commands(report, node, finding)) if template else finding.next_step
        yield replace(
            finding, summary=summary, next_step=report.fill_placeholders(next_step, pod=pod, serving=running_pod)
        )


def _hint_commands(report: StatefulSetReport, node: NodeReport, finding: Finding) -> dict[str, str]:
    kubectl = report.kubectl
    pod = node.name
    statefulset = report.statefulset
    container = statefulset.container["name"] if statefulset else "etcd"
    settings = node.etcd.settings if node.etcd else {}
    describe = kubectl("describe", "pod", pod)
    claim = statefulset.pvc_for_path(node.etcd.data_dir, pod) if statefulset and node.etcd else None
    doubled_size = f"{2 * math.ceil(node.disk.total_bytes / (1 << 30))}Gi" if node.disk else "SIZE"
    resize_patch = json.dumps({"spec": {"resources": {"requests": {"storage": doubled_size}}}}, separators=(",", ":"))
    files = (
        [finding.about]
        if finding.about.startswith("/")
        else [settings.get(f"{prefix}cert-file", "") for prefix in ("", "peer-")]
    )
    debug = ("debug", pod, "--profile=general", "--image=debian:12-slim", f"--target={container}")
    directories = shlex.join(
        f"/proc/1/root{node.data.directory if node.data else ''}/member/{part}" for part in ("snap", "wal")
    )
    return {
        "describe": describe,
        "logs": kubectl("logs", pod, "-c", container, "--tail=50"),
        "flags": kubectl("get", "statefulset", report.name, "-o", "yaml"),
        "edit": kubectl("edit", "statefulset", report.name),
        "claims": kubectl("get", "pvc"),
        "claim": kubectl("get", "pvc", *filter(None, [claim])),
        "df": kubectl("patch", "pvc", claim or "CLAIM", "-p", resize_patch),
        "certs": "\n".join(dict.fromkeys(_show_certificate(report, path) or describe for path in files)),
        "ca": _show_certificate(report, settings.get("trusted-ca-file", "")) or describe,
        "rescue": kubectl(
            *debug, "-c", "rescue", "--", "sh", "-c", f"mkdir -p {directories}; {_COPY_OPEN_DATABASE}; sleep 1d"
        ),
        "fetch": kubectl("cp", "-c", "rescue", f"{pod}:/tmp/etcd.db", "NEW-FILE"),
        "node": kubectl("get", "pod", pod, "-o", "wide"),
        "ls": describe,
    }


def _show_certificate(report: StatefulSetReport, path: str) -> str:
    if report.statefulset is None or (mount := report.statefulset.mount_for_path(path)) is None:
        return ""
    volumes = report.statefulset.template["spec"].get("volumes") or ()
    secret = next((volume.get("secret") for volume in volumes if volume["name"] == mount["name"]), None)
    if not secret:
        return ""
    file = mount.get("subPath") or posixpath.relpath(path, mount["mountPath"])
    key = next((item["key"] for item in secret.get("items") or () if item["path"] == file), file)
    data = shlex.quote("jsonpath={.data." + key.replace(".", r"\.") + "}")
    decode_command = "base64 -d | openssl x509 -noout -subject -issuer -dates -ext subjectAltName"
    return f"{report.kubectl('get', 'secret', secret['secretName'], '-o')} {data} | {decode_command}"
