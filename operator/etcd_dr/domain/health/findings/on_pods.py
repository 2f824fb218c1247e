"""What the rules on members and nodes say where the nodes are pods: kubectl in the place of a login and a shell.

- etcd's image has no shell, and a keeper sees files only. What is judged of owners, modes and mounts would be the
  keeper's, or is made by the kubelet (`fsGroup`, Secrets): those findings are left out.
- That etcd does not run is left out where the rules on pods say why.
"""

from __future__ import annotations

import json
import math
import posixpath
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.health.log_causes import CAUSES
from etcd_dr.domain.health.report import Finding
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.statefulset import StatefulSetReport

_NOT_OF_PODS = frozenset({"data.owner", "data.mode", "data.not_mounted", "cert.key_readable"})
_DOES_NOT_RUN = frozenset({"etcd.down", "etcd.restarts"})
_RENEW = (
    "Renew it in its Secret, with the same authority. Restart nothing: etcd reads it for each connection. See: {certs}"
)
_NEXT_STEPS: Mapping[str, str] = {
    **{cause.name: cause.next_step for cause in CAUSES},
    **dict.fromkeys(_DOES_NOT_RUN, "See why: {logs}; {describe}"),
    **dict.fromkeys(("cert.expired", "cert.expiring", "log.certificate_expired"), _RENEW),
    **dict.fromkeys(("cert.names", "log.certificate_name"), "Make it anew with the DNS names of all pods. See: {certs}"),
    **dict.fromkeys(("cert.missing", "log.file_missing"), "Put it back into its Secret. What is mounted: {describe}"),
    **dict.fromkeys(("cert.foreign", "cert.authorities_differ"), "Compare them before either is replaced: {certs}; {ca}"),
    **dict.fromkeys(("disk.full", "disk.inodes", "log.disk_full"), "Delete none of etcd's files. Enlarge its claim: {df}"),
    **dict.fromkeys(("etcd.flags", "etcd.config_file", "etcd.same_identity"), "See how the template starts etcd: {flags}"),
    **dict.fromkeys(("host.incomplete", "host.unreachable"), "See its pod: {describe}\nThen: etcd-dr doctor --timeout 2m"),
    "host.denied": "Check your Role, admission policies, and the user and SELinux level of the pods: etcd-dr docs pods",
    "etcd.versions_differ": "Let the rollout end before anything else is changed. See it: {flags}",
    "disk.kind": "etcd needs a block device that keeps what was synced. See the class of its claim: {claim}",
    "log.permission": "runAsUser and fsGroup of the template must fit the files in its claim. See them: {flags}",
    "log.address": "etcd has to listen on 0.0.0.0 or the pod's own address, on a port that no other container has: {flags}",
    "log.memory": "Raise the memory limit of its container above the size of the database. See it: {describe}",
    "data.missing": "Was its claim made anew? {claim}\nSee whether the old volume is left, and what else has the data: "
    "etcd-dr recover assess",
    "etcd.forces_new_cluster": "Take it out of the template, with updateStrategy OnDelete so that no pod restarts: {edit}",
    "etcd.readdressed": "A pod's address changes with each start: let it advertise its DNS name ({flags}). Then a recovery "
    "tells the others: etcd-dr recover plan",
    "member.no_node": "Was the set scaled down? Scale it up while the claim is there, or see how the member is removed: "
    "{claims}; etcd-dr recover assess",
    "recovery.set_aside": "They take room and hold every Secret of their time. Once they are not needed any more, while its "
    "etcd runs: {remove}",
}  # fmt: skip
_FILES_GONE = (
    "Do not delete the pod. etcd ends within 30 s where a directory is gone: make them anew, and copy what it holds open: "
    "{rescue}\nThen fetch that copy: {fetch}\nThen let it be replaced, or rebuilt from: etcd-dr recover plan"
)
_COPY_HELD_OPEN = "for f in /proc/[0-9]*/fd/*; do case $(readlink $f) in *snap/db*) cp $f /tmp/etcd.db;; esac; done"


def in_words_of_pods(
    findings: Iterable[Finding], report: StatefulSetReport, nodes: Sequence[NodeReport] = ()
) -> Iterator[Finding]:
    """Yield the findings that hold for pods, with commands for this set. `nodes` are what the doctor saw of them."""
    findings = tuple(findings)
    explained = {found.member for found in findings if found.code.startswith("pod.")}
    if any(found.code == "statefulset.missing" for found in findings):
        explained |= set(report.members)
    running = next((pod for pod in report.members if "running" in report.status(pod).get("state", {})), "POD")
    for found in findings:
        is_told = found.code in _DOES_NOT_RUN and found.member in explained
        if found.code in _NOT_OF_PODS or is_told or (found.code == "etcd.flags" and report.statefulset is None):
            continue
        named = (found.member or "").rpartition("//")[2].partition(".")[0]  # a silent one is known by its URL
        pod = named if named in report.members else running
        node = next((each for each in nodes if each.name == pod), NodeReport(pod))
        summary, text = found.summary, _NEXT_STEPS.get(found.code)
        if found.code in ("data.missing", "data.damaged") and node.is_running and (data := node.data) is not None:
            if data.is_unused:  # a set starts etcd on a new claim at once, and nothing was deleted under it
                summary = f"etcd was started on an empty {data.directory}, and has joined no cluster"
            elif not data.is_whole:
                text = _FILES_GONE
        next_step = text.format_map(_commands(report, node, found)) if text else found.next_step
        yield replace(found, summary=summary, next_step=report.named_in(next_step, pod=pod, serving=running))


def _commands(report: StatefulSetReport, node: NodeReport, found: Finding) -> dict[str, str]:
    kubectl, pod, statefulset = report.kubectl, node.name, report.statefulset
    container = statefulset.container["name"] if statefulset else "etcd"
    settings, describe = node.etcd.settings if node.etcd else {}, kubectl("describe", "pod", pod)
    claim = statefulset.claim_of(node.etcd.data_dir, pod) if statefulset and node.etcd else None
    twice = f"{2 * math.ceil(node.disk.total_bytes / (1 << 30))}Gi" if node.disk else "SIZE"
    larger = json.dumps({"spec": {"resources": {"requests": {"storage": twice}}}}, separators=(",", ":"))
    files = (
        [found.about] if found.about.startswith("/") else [settings.get(f"{of}cert-file", "") for of in ("", "peer-")]
    )
    aside = (f"/proc/1/root{path}" for path in (node.data.kept_by_recoveries if node.data else ()))
    debug = ("debug", pod, "--profile=general", "--image=debian:12-slim", f"--target={container}")
    parts = shlex.join(
        f"/proc/1/root{node.data.directory if node.data else ''}/member/{part}" for part in ("snap", "wal")
    )
    on_its_node = f"on its node ({kubectl('get', 'pod', pod, '-o', 'wide')})"
    return {
        "describe": describe,
        "logs": kubectl("logs", pod, "-c", container, "--tail=50"),
        "flags": kubectl("get", "statefulset", report.name, "-o", "yaml"),
        "edit": kubectl("edit", "statefulset", report.name),
        "claims": kubectl("get", "pvc"),
        "claim": kubectl("get", "pvc", *filter(None, [claim])),
        "df": kubectl("patch", "pvc", claim or "CLAIM", "-p", larger),
        "certs": "; ".join(dict.fromkeys(_show_certificate(report, path) or describe for path in files)),
        "ca": _show_certificate(report, settings.get("trusted-ca-file", "")) or describe,
        "remove": kubectl(*debug, "--", "rm", "-rf", *aside),
        "rescue": kubectl(*debug, "-c", "rescue", "--", "sh", "-c", f"mkdir -p {parts}; {_COPY_HELD_OPEN}; sleep 1d"),
        "fetch": kubectl("cp", "-c", "rescue", f"{pod}:/tmp/etcd.db", f"{pod}.db"),
        "make_room": platform_named("pods").make_room_by_hand(),
        "time": f"timedatectl {on_its_node}",
        "iostat": f"iostat -x 1 5 {on_its_node}",
        "ls": describe,
    }


def _show_certificate(report: StatefulSetReport, path: str) -> str:
    """Return a command that shows the certificate at a path of the pod; empty where no Secret is mounted there."""
    if report.statefulset is None or (mount := report.statefulset.mount_of(path)) is None:
        return ""
    volumes = report.statefulset.template["spec"].get("volumes") or ()
    secret = next((each.get("secret") for each in volumes if each["name"] == mount["name"]), None)
    if not secret:
        return ""
    file = mount.get("subPath") or posixpath.relpath(path, mount["mountPath"])
    key = next((item["key"] for item in secret.get("items") or () if item["path"] == file), file)
    data = shlex.quote("jsonpath={.data." + key.replace(".", r"\.") + "}")
    shown = "base64 -d | openssl x509 -noout -subject -issuer -dates -ext subjectAltName"
    return f"{report.kubectl('get', 'secret', secret['secretName'], '-o')} {data} | {shown}"
