"""The doctor's rules on Talos: one observation for each code, what its advice says, and where a rule must keep silent.

`third(...)` is two healthy nodes and one with these answers. A row of `EDGES` is such answers, and the codes that
are found (`code`) and that are not (`-code`).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from etcd_dr.documents.doctor import DoctorDocument
from etcd_dr.domain.cluster import Alarm, Member, MemberList, MemberStatus
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import TalosObservation
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes, with_health_check
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import (
    Certificate,
    CertificateRole,
    ClockReading,
    EndpointObservation,
    HttpProbe,
    KubernetesStatus,
    MemberMetrics,
    NodeReadiness,
    Observation,
    ProbeResult,
    SigningRequest,
)
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.talos import (
    CLUSTER_MEMBERS,
    MANIFEST_STATUSES,
    STATIC_POD_STATUSES,
    STATIC_PODS,
    MountUsage,
    ServiceEvent,
    ServiceReport,
    TalosReport,
    TalosResource,
    TalosVersion,
    etcd_quota_bytes,
    extra_flags,
)
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import AccessDenied, Failure
from etcd_dr.hints import ShellCommand, hint_parts
from fakes.catalog import catalog_of, snapshot
from fakes.etcd_logs import ETCD_LOGS
from real.peers.talos.talosctl import parse
from rows import rows

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
MEMBERS = tuple(Member(i, f"cp-{i}", (f"https://10.0.0.{i}:2380",), (f"https://10.0.0.{i}:2379",)) for i in (1, 2, 3))
SILENCE = ProbeResult[Any].failed(Failure("etcd.timeout", "no answer within 5 s"))
DENIED = ProbeResult[Any].failed(Failure("etcd.denied", "ServiceList needs the role os:reader"))
MACHINES = tuple(
    TalosResource(
        CLUSTER_MEMBERS, f"cp-{i}", {"machineType": "controlplane", "hostname": f"cp-{i}", "addresses": [f"10.0.0.{i}"]}
    )
    for i in (1, 2, 3)
)
PODS = tuple(
    TalosResource(STATIC_PODS, name) for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
)


def etcd(
    state: str = "Running", *messages: str, healthy: bool | None = True, age: float = 3600, **more: Any
) -> ProbeResult[Any]:
    """A node's services, with these events of etcd."""
    events = tuple(ServiceEvent(state, message, NOW - timedelta(seconds=age)) for message in messages)
    service = ServiceReport("etcd", state, healthy, events=events, **more)
    return ProbeResult((service, ServiceReport("kubelet", "Running", True)))


def status(number: int, **more: Any) -> ProbeResult[Any]:
    told = MemberStatus(0, number, 0, 2, 100, 100, 1, "3.6.7", 100 << 20, db_in_use_bytes=90 << 20, is_learner=False)
    return ProbeResult(replace(told, **more))


def node(number: int, **answers: Any) -> TalosReport:
    """A healthy node, with some answers of its own."""
    host = f"10.0.0.{number}"
    healthy: dict[str, Any] = {
        "version": ProbeResult(TalosVersion("v1.13.2", "metal")),
        "machine_type": ProbeResult("controlplane"),
        "services": etcd(),
        "machine_status": ProbeResult({"stage": "running", "status": {"ready": True, "unmetConditions": []}}),
        "time_status": ProbeResult({"synced": True}),
        "clock": ProbeResult(ClockReading(0.1, 0.05)),
        "etcd_spec": ProbeResult({"name": f"cp-{number}", "advertisedAddresses": [host]}),
        "data_directory": ProbeResult(DataState("/var/lib/etcd", exists=True, has_wal=True, database_bytes=100 << 20)),
        "mounts": ProbeResult((MountUsage("/var", 50 << 30, 40 << 30),)),
        "cluster_members": ProbeResult(MACHINES),
        "static_pods": ProbeResult(PODS),
        "status": status(number),
        "members": ProbeResult(MEMBERS),
        "quorum_read": ProbeResult(0),
        "alarms": ProbeResult(()),
        "kubernetes_authority": ProbeResult("aa"),
        "trustd": ProbeResult(True),
    }
    return TalosReport(f"{host}:50000", **{**healthy, **answers})


def asked(each: TalosReport) -> EndpointObservation:
    """What a health round has of a node's member."""
    listed, spec = each.members, each.etcd_spec.value
    return EndpointObservation(
        f"talos://{each.address}",
        status=each.status,
        status_again=each.status,
        members=ProbeResult(MemberList(0, listed.value) if listed.value else None, listed.failure),
        quorum_read=each.quorum_read,
        alarms=each.alarms,
        http=HttpProbe(
            metrics=ProbeResult(MemberMetrics(db_quota_bytes=float(etcd_quota_bytes(spec)))),
            command_line=ProbeResult(extra_flags(spec)),
        ),
    )


def seen(*nodes: TalosReport, own: Certificate | None = None, **more: Any) -> TalosObservation:
    """All nodes, with the health round that the doctor makes meanwhile. `own` is our certificate."""
    nodes = nodes or (node(1), node(2), node(3))
    told = Observation(NOW, tuple(map(asked, nodes)), local_certificates=ProbeResult((own,) if own else ()))
    cluster = ClusterCheck(told, thresholds=Thresholds(), snapshots=more.get("snapshots"), platform="talos")
    return with_health_check(TalosObservation(NOW, nodes, roles=("os:reader",), **more), cluster, evaluate(cluster))


def third(**answers: Any) -> TalosObservation:
    """Two healthy nodes, and a third with these answers."""
    return seen(node(1), node(2), node(3, **answers))


def all_with(**answers: Any) -> TalosObservation:
    return seen(*(node(i, **answers) for i in (1, 2, 3)))


def dead(number: int, code: str = "etcd.unreachable") -> TalosReport:
    failed = ProbeResult[Any].failed(Failure(code, "connection refused"))
    return TalosReport(f"10.0.0.{number}:50000", version=failed, status=failed, members=failed, quorum_read=failed)


def members(*changed: Member) -> dict[str, Any]:
    return {"members": ProbeResult(changed)}


def kubernetes_status(
    *nodes: NodeReadiness, requests: tuple[SigningRequest, ...] = ()
) -> ProbeResult[KubernetesStatus]:
    """What an API server says; without `nodes` all are ready."""
    return ProbeResult(
        KubernetesStatus(nodes or tuple(NodeReadiness(f"cp-{i}", is_ready=True) for i in (1, 2, 3)), requests)
    )


def controllers(line: str, *, times: int = 3) -> ProbeResult[str]:
    """A log in which a controller says this again and again, the last time a moment ago."""
    return ProbeResult("".join(f"2026-08-20T11:59:5{n}.000Z WARN {line}\n" for n in range(times)))


def complaints(words: str, *, minutes_ago: float, times: int = 3) -> ProbeResult[str]:
    """A log in which the kubelet said this, the last time so long ago."""
    last = (NOW - timedelta(minutes=minutes_ago)).timestamp() * 1000
    return ProbeResult("".join(f'{{"ts":{last - 1000 * n},"msg":"{words}"}}\n' for n in reversed(range(times))))


def kubelet(state: str = "Running", *, minutes_ago: float) -> ProbeResult[Any]:
    """The services, with a kubelet that has been in this state for so long."""
    event = ServiceEvent(state, f"{state} now", NOW - timedelta(minutes=minutes_ago))
    return ProbeResult((ServiceReport("kubelet", state, state == "Running" or None, events=(event,)),))


def klog(words: str, *, minutes_ago: float, times: int = 3) -> ProbeResult[str]:
    """The same from a kubelet that logs text."""
    at = NOW - timedelta(minutes=minutes_ago)
    return ProbeResult(f"E{at:%m%d %H:%M:%S.%f}    1842 kubelet.go:3336] {words}\n" * times)


def history(*events: tuple[float, str, str]) -> ProbeResult[Any]:
    """The services, with an etcd that had these events: minutes ago, state and text. It is not healthy now."""
    told = tuple(ServiceEvent(state, text, NOW - timedelta(minutes=ago)) for ago, state, text in events)
    return ProbeResult((ServiceReport("etcd", told[-1].state, False, "context deadline exceeded", events=told),))


TALOSCTL = re.compile(r"talosctl (?:(?![;|()]| && | on each node|[.,:](?:\s|$)).)*")
"""A command in a sentence, up to where the sentence goes on."""

SILENT: dict[str, Any] = {"status": SILENCE, "members": SILENCE, "quorum_read": SILENCE, "alarms": SILENCE}
WITHOUT_QUORUM: dict[str, Any] = {"members": SILENCE, "quorum_read": SILENCE, "alarms": SILENCE}
OTHERS = tuple(replace(member, id=member.id + 100) for member in MEMBERS)
LEARNER = (*MEMBERS[:2], replace(MEMBERS[2], is_learner=True))
CRASH = 'Error running Process(["etcd"]), going to restart forever: task "etcd" failed: exit code 1'
LOOPS = etcd("Waiting", CRASH, CRASH, healthy=False)
PREPARES = etcd("Preparing", "Running pre state", healthy=None)
NO_KUBELET = ProbeResult((ServiceReport("kubelet", "Initialized"),))
UNREADY = TalosResource(STATIC_POD_STATUSES, "kube-apiserver", {"conditions": [{"type": "Ready", "status": "False"}]})
REMOVED = '{"ts":"2026-08-19T12:00:00Z","msg":"the member has been permanently removed from the cluster"}'
EMPTY = {"data_directory": ProbeResult(DataState("/var/lib/etcd", exists=True))}
REFUSED = '"msg":"Failed to read pods from URL","v":0,"err":"invalid pod: [spec.containers: Required value]"\n'
BEGINS = "[talos] 2026/08/20 11:00:00 service[etcd](Preparing): Running pre state"
REQUEST = SigningRequest("csr-1", "kubernetes.io/kubelet-serving", "system:node:cp-3", NOW - timedelta(hours=1))

SITUATIONS: dict[str, Callable[[], TalosObservation]] = {
    "talos.unreachable": lambda: seen(node(1), node(2), dead(3)),
    "talos.tls": lambda: seen(node(1), node(2), dead(3, "etcd.tls")),
    "talos.role": lambda: all_with(services=DENIED),
    "talos.nodes_unseen": lambda: seen(node(1), node(2)),
    "quorum.lost": lambda: all_with(services=LOOPS, **SILENT),
    "etcd.member_count": lambda: all_with(**members(*(replace(MEMBERS[0], id=i) for i in range(1, 8)))),
    "etcd.views_differ": lambda: third(members=ProbeResult(OTHERS)),
    "etcd.ghost": lambda: all_with(**members(*MEMBERS, Member(9, "old", ("https://10.0.0.9:2380",), ()))),
    "etcd.learner": lambda: all_with(**members(*LEARNER)),
    "etcd.readdressed": lambda: third(etcd_spec=ProbeResult({"advertisedAddresses": ["10.9.9.9"]})),
    "etcd.not_bootstrapped": lambda: all_with(services=PREPARES, **EMPTY),
    "etcd.restore_failed": lambda: third(
        services=etcd("Failed", "Failed to run pre stage: error recovering from the snapshot: no space", healthy=None)
    ),
    "etcd.failed": lambda: third(services=etcd("Failed", "Failed to run pre stage: boom", healthy=None)),
    "etcd.crash_loop": lambda: third(services=LOOPS),
    "etcd.forces_new_cluster": lambda: third(etcd_spec=ProbeResult({"extraArgs": {"force-new-cluster": "true"}})),
    "etcd.removed": lambda: third(
        services=LOOPS, etcd_log=ProbeResult("the member has been permanently removed from the cluster")
    ),
    **{
        code: lambda lines=lines: third(  # type: ignore[misc]  # bound now
            services=LOOPS, etcd_log=ProbeResult("\n".join(lines))
        )
        for code, lines in ETCD_LOGS.items()
        if code != "log.removed"
    },
    "log.quota": lambda: third(
        services=etcd(healthy=False),
        etcd_log=ProbeResult(ETCD_LOGS["log.quota"][0]),
        alarms=ProbeResult((Alarm(3, "NOSPACE"),)),
    ),
    "log.learner": lambda: all_with(
        services=etcd(healthy=False), etcd_log=ProbeResult(ETCD_LOGS["log.learner"][0]), **SILENT
    ),
    "etcd.waiting": lambda: third(services=etcd("Waiting", "Waiting for etcd spec", healthy=None)),
    "etcd.image": lambda: third(
        services=PREPARES,
        machined_log=ProbeResult(
            f'{BEGINS}\nretrying error: failed to pull image "registry.k8s.io/etcd": no such host'
        ),
    ),
    "etcd.preparing_long": lambda: third(
        services=etcd("Preparing", "Bootstrap requested", "Running pre state", healthy=None)
    ),
    "etcd.not_joined": lambda: third(services=PREPARES, **EMPTY),
    "etcd.unhealthy": lambda: third(services=etcd(healthy=False, last_message="context deadline exceeded")),
    "node.init": lambda: third(machine_type=ProbeResult("init")),
    "node.worker": lambda: third(machine_type=ProbeResult("worker")),
    "node.stage": lambda: third(machine_status=ProbeResult({"stage": "upgrading"})),
    "node.not_ready": lambda: third(
        machine_status=ProbeResult({"stage": "running", "status": {"unmetConditions": [{"name": "x", "reason": "y"}]}})
    ),
    "node.disk": lambda: third(mounts=ProbeResult((MountUsage("/var", 50 << 30, 1 << 20),))),
    "node.clock_unsynced": lambda: third(time_status=ProbeResult({"synced": False})),
    "node.clock_skew": lambda: third(clock=ProbeResult(ClockReading(9.0, 0.05))),
    "node.versions_differ": lambda: third(version=ProbeResult(TalosVersion("v1.12.0"))),
    "node.many_addresses": lambda: third(
        version=ProbeResult(TalosVersion("v1.10.4")),
        etcd_spec=ProbeResult({"advertisedAddresses": ["10.0.0.3", "10.1.0.3"]}),
    ),
    "node.trustd": lambda: third(trustd=ProbeResult(False)),
    "kubelet.down": lambda: third(services=ProbeResult((ServiceReport("kubelet", "Failed"),))),
    "kubelet.manifest": lambda: third(kubelet_log=ProbeResult("Could not process manifest file")),
    "kubelet.pods_refused": lambda: third(kubelet_log=ProbeResult(REFUSED), pod_statuses=ProbeResult(())),
    "kubelet.no_address": lambda: third(services=NO_KUBELET, controllers_log=controllers("no suitable node IP found")),
    "kubelet.not_registered": lambda: third(controllers_log=controllers('nodes "cp-3" not found')),
    "kubernetes.foreign_endpoint": lambda: third(
        kubelet_log=ProbeResult('x509: ... candidate authority certificate "kubernetes"')
    ),
    "kubernetes.endpoint_silent": lambda: third(controllers_log=controllers("kubernetes endpoint watch error")),
    "node.discovery": lambda: third(
        controllers_log=controllers('hello failed {"controller": "cluster.DiscoveryServiceController"}')
    ),
    "kubernetes.static_pods": lambda: third(static_pods=ProbeResult(PODS[1:])),
    "kubernetes.node_not_ready": lambda: seen(kubernetes=kubernetes_status(NodeReadiness("cp-3", is_ready=False))),
    "kubernetes.node_missing": lambda: seen(kubernetes=kubernetes_status(NodeReadiness("cp-1", is_ready=True))),
    "kubernetes.request_waits": lambda: seen(kubernetes=kubernetes_status(requests=(REQUEST,))),
    "node.worker_silent": lambda: seen(unreachable_workers=("worker-1 (10.0.0.8)",)),
    "kubernetes.pod_not_ready": lambda: third(pod_statuses=ProbeResult((UNREADY,))),
    "kubernetes.api_server": lambda: third(kubernetes_authority=SILENCE),
    "kubernetes.foreign_authority": lambda: third(kubernetes_authority=ProbeResult("bb")),
    "kubernetes.manifests": lambda: third(
        manifests=ProbeResult((TalosResource(MANIFEST_STATUSES, "manifests", {"manifestsApplied": []}),))
    ),
    "backup.store": lambda: seen(snapshots=SnapshotFacts(store="s3://backups", failure=Failure("store.denied", "no"))),
    "backup.none": lambda: seen(snapshots=SnapshotFacts(store="s3://backups")),
    "backup.old": lambda: seen(
        snapshots=SnapshotFacts(store="s3://backups", catalog=catalog_of(snapshot(NOW - timedelta(days=3))))
    ),
}


ADVICE = {
    "etcd.not_bootstrapped": ("critical",),
    "etcd.views_differ": ("critical", "different clusters"),
    "etcd.removed": ("EPHEMERAL",),
    "etcd.restore_failed": ("--system-labels-to-wipe", "'has_left_over_data': True"),
    "etcd.waiting": ("etcd spec", "advertisedSubnets"),
    "kubelet.down": ("service kubelet",),
    "kubelet.no_address": ("nodeIP.validSubnets", "get nodeipconfig", "get addresses"),
    "kubernetes.endpoint_silent": ("get endpoints",),
    "kubernetes.static_pods": ("warning", "no static pod for kube-apiserver"),
}
"""Words in the severity, summary, next step or evidence of what is found there."""


def talosconfig(*, ends: timedelta, lasts: timedelta = timedelta(days=365)) -> Certificate:
    """Our certificate, as a talosconfig has it."""
    return Certificate(
        CertificateRole.CLIENT, "os:reader", "O=talos", "1", NOW + ends - lasts, NOW + ends, "/home/me/.talos/config"
    )


def diagnose(observation: TalosObservation) -> DoctorReport:
    return DoctorReport("prod", observation, evaluate(observation))


def found(observation: TalosObservation, code: str) -> Finding:
    report = diagnose(observation)
    [first, *_] = [finding for finding in report.findings if finding.code == code] or [None]
    assert first is not None, [finding.code for finding in report.findings]
    return first


def test_every_code_has_its_situation() -> None:
    """A rule that nothing triggers is no rule. Those on the store are a health round's (test_cluster_rules.py)."""
    elsewhere = finding_codes(ClusterCheck).keys() | {"log.removed"}  # that is etcd.removed here
    assert finding_codes(TalosObservation).keys() - elsewhere <= set(SITUATIONS)


@pytest.mark.parametrize("code", sorted(SITUATIONS))
def test_is_found_with_advice_that_talosctl_takes(code: str) -> None:
    """A command with a wrong name costs an hour at night."""
    observation = SITUATIONS[code]()

    finding = found(observation, code)

    assert finding.summary
    assert finding.next_step
    assert finding.severity in finding_codes(TalosObservation)[code].severities
    told = f"{finding.severity.value} {finding.summary} {finding.next_step} {dict(finding.evidence)}"
    assert [words for words in ADVICE.get(code, ()) if words not in told] == []
    parts = (part for each in evaluate(observation) for part in hint_parts(each.next_step))
    texts = (part.text if isinstance(part, ShellCommand) else part.replace("`", ";") for part in parts)
    for command in TALOSCTL.findall("; ".join(texts)):
        parse(command)


@pytest.mark.parametrize("message", ["not authorized", "os:admin can grant the missing role"])
def test_skipped_check_reports_the_missing_role_regardless_of_wording(message: str) -> None:
    denied = AccessDenied(message, context={"needed_role": "os:reader"})
    observation = third(mounts=ProbeResult.failed(Failure.of(denied)))

    [skipped] = diagnose(replace(observation, roles=("os:etcd:backup",))).failed_probes

    assert skipped.reason == "requires the role os:reader"


def codes(**answers: Any) -> set[str]:
    return {finding.code for finding in diagnose(third(**answers)).findings}


UNKNOWN, NO_CERTIFICATE = 'nodes \\"cp-3\\" not found', "remote error: tls: internal error"
WAITS = '"Error getting the current node from lister" err="node \\"cp-3\\" not found"'
REGISTERED = ProbeResult(f'{klog(WAITS, minutes_ago=1).value}I0820 11:59:59.1 9 x.go:1] "Successfully registered node"')
CRASHED = ((90, "Waiting", CRASH), (89, "Waiting", CRASH), (88, "Running", "Health check successful"))
SERVED = '{"ts":"2026-08-19T12:09:00Z","msg":"ready to serve client requests"}'
ENDS = '{"level":"fatal","ts":"2026-08-20T11:59:00Z","msg":"x","error":"something else"}'
NO_ADDRESS = {"controllers_log": complaints("no suitable node IP found", minutes_ago=300, times=1)}
READ_WELL = {"kubelet_log": ProbeResult(f'{REFUSED}"msg":"Successfully read pods from URL"\n')}
RUNNING = tuple(TalosResource(STATIC_POD_STATUSES, pod.id) for pod in PODS)
WAS_A_LEARNER = {"services": etcd(healthy=False, last_message="etcdserver: rpc not supported for learner")}


def loop(*log: str) -> dict[str, Any]:
    return {"services": LOOPS, "etcd_log": ProbeResult("\n".join(log))}


def pull(image: str, *, at: str) -> dict[str, Any]:
    """A start of etcd two minutes ago, whose beginning is not in the end of the log any more."""
    failed = f'2026/08/20 {at} [talos] retrying error: failed to pull image "registry.example/{image}:v1": no such host'
    return {"services": history((2, "Preparing", "Running pre state")), "machined_log": ProbeResult(failed)}


def two_addresses(tag: str) -> dict[str, Any]:
    return {
        "version": ProbeResult(TalosVersion(tag)),
        "etcd_spec": ProbeResult({"advertisedAddresses": ["10.0.0.3", "10.1.0.3"]}),
    }


EDGES: dict[str, tuple[dict[str, Any], str]] = {
    "a node is unknown": ({"kubelet_log": complaints(UNKNOWN, minutes_ago=0.5)}, "kubelet.not_registered"),
    "until that is not repeated": ({"kubelet_log": complaints(UNKNOWN, minutes_ago=2.5)}, "-kubelet.not_registered"),
    "a certificate is missing": (
        {"kubelet_log": complaints(NO_CERTIFICATE, minutes_ago=0.5)},
        "kubernetes.request_waits",
    ),
    "and is no more": ({"kubelet_log": complaints(NO_CERTIFICATE, minutes_ago=2.5)}, "-kubernetes.request_waits"),
    "a kubelet waits, in text": ({"kubelet_log": klog(WAITS, minutes_ago=0.5)}, "kubelet.not_registered"),
    "hours later that still ends its log": ({"kubelet_log": klog(WAITS, minutes_ago=200)}, "-kubelet.not_registered"),
    "it has registered since": ({"kubelet_log": REGISTERED}, "-kubelet.not_registered"),
    "a complaint from before the last start is over": (
        {
            "kubelet_log": complaints("Could not process manifest file", minutes_ago=3.5),
            "services": kubelet(minutes_ago=3.2),
        },
        "-kubelet.manifest",
    ),
    "why a kubelet is not started is said once": (NO_ADDRESS | {"services": NO_KUBELET}, "kubelet.no_address"),
    "as by every node that boots": (
        NO_ADDRESS | {"services": kubelet("Waiting", minutes_ago=200)},
        "-kubelet.no_address",
    ),
    "pods are refused, whatever follows": (
        READ_WELL | {"pod_statuses": ProbeResult(RUNNING[:2])},
        "kubelet.pods_refused",
    ),
    "until all of them run": (READ_WELL | {"pod_statuses": ProbeResult(RUNNING)}, "-kubelet.pods_refused"),
    "an etcd that was healthy for an hour since is in no loop": (
        {"services": history(*CRASHED, (1, "Running", "Health check failed: context deadline exceeded"))},
        "etcd.unhealthy -etcd.crash_loop",
    ),
    "a minute of health does not end it": ({"services": history(*CRASHED, (87, "Waiting", CRASH))}, "etcd.crash_loop"),
    "a member was removed": (loop(REMOVED), "etcd.removed"),
    "it served since, and is not to be wiped": (loop(REMOVED, SERVED, ENDS), "etcd.crash_loop -etcd.removed"),
    "it ends for another reason today": (loop(REMOVED, ENDS), "etcd.crash_loop -etcd.removed"),
    "etcd's image is not pulled": (pull("etcd", at="11:59:00"), "etcd.image"),
    "that was at the last start": (pull("etcd", at="10:00:00"), "-etcd.image"),
    "that is the kubelet's": (pull("kubelet", at="11:59:00"), "-etcd.image"),
    "a learner is not healthy": (WAS_A_LEARNER | {"status": status(3, is_learner=True)}, "etcd.unhealthy"),
    "it votes, and Talos has not looked again": (WAS_A_LEARNER, "-etcd.unhealthy"),
    "a late view is no second cluster": (members(*MEMBERS[:2]), "-etcd.views_differ"),
    "1.9.6 cannot restore with two addresses": (two_addresses("v1.9.6"), "node.many_addresses"),
    "1.9.7 can": (two_addresses("v1.9.7"), "-node.many_addresses"),
    "1.10.4 cannot": (two_addresses("v1.10.4"), "node.many_addresses"),
    "1.10.5 can": (two_addresses("v1.10.5"), "-node.many_addresses"),
    "a question that stood still is no skew": ({"clock": ProbeResult(ClockReading(-2.1, 2.05))}, "-node.clock_skew"),
}


@rows("answers, expected", EDGES)
def test_edge_of_a_rule(answers: dict[str, Any], expected: str) -> None:
    told, asked_for = codes(**answers), expected.replace("-", "").split()

    assert " ".join(code if code in told else f"-{code}" for code in asked_for) == expected


def test_node_that_an_api_server_lists_is_known() -> None:
    """Whatever its log says, with or without times."""
    log = {"kubelet_log": ProbeResult(f"E {WAITS}\n" * 3)}

    def found(*names: str) -> bool:
        listed = kubernetes_status(*(NodeReadiness(name, is_ready=True) for name in names))
        report = diagnose(seen(node(1), node(2), node(3, **log), kubernetes=listed))
        return "kubelet.not_registered" in {finding.code for finding in report.findings}

    assert found("cp-1", "cp-2")
    assert not found("cp-1", "cp-2", "cp-3")


def test_node_that_kubernetes_does_not_know_is_told_of_once() -> None:
    """By the address that the doctor's table has, whoever tells it."""
    waits = klog('err="node \\"cp-3\\" not found"', minutes_ago=0.5)
    known = kubernetes_status(*(NodeReadiness(name, is_ready=True) for name in ("cp-1", "cp-2")))

    def told(**answers: Any) -> list[tuple[str, str | None]]:
        report = diagnose(seen(node(1), node(2), node(3, **answers), kubernetes=known))
        return [(each.code, each.member) for each in report.findings]

    assert told(kubelet_log=waits) == [("kubelet.not_registered", "10.0.0.3:50000")]
    assert told() == [("kubernetes.node_missing", "10.0.0.3:50000")]


def test_node_that_is_not_ready_has_the_address_of_the_table() -> None:
    """And its name in Kubernetes; a worker, which is not looked at, has only that."""
    unready = kubernetes_status(NodeReadiness("cp-3.example", is_ready=False), NodeReadiness("worker", is_ready=False))
    members = {each.member: each.summary for each in diagnose(seen(kubernetes=unready)).findings}

    assert "cp-3.example" in members["10.0.0.3:50000"]
    assert "worker" in members


@pytest.mark.parametrize(
    "observe",
    [
        pytest.param(seen, id="all is well"),
        pytest.param(
            lambda: seen(own=talosconfig(ends=timedelta(hours=1), lasts=timedelta(hours=6))),
            id="a pod's certificate lives for hours",
        ),
        pytest.param(
            lambda: third(**members(*(replace(member, name="") for member in MEMBERS))),
            id="names are empty after a reboot",
        ),
        pytest.param(lambda: third(status=status(3, raft_index=600)), id="a member lags a little"),
    ],
)
def test_nothing_is_found_where_nothing_is_wrong(observe: Callable[[], TalosObservation]) -> None:
    report = diagnose(observe())

    assert (report.findings, report.exit_status) == ((), 0)


def test_nothing_known_is_no_healthy_cluster() -> None:
    assert diagnose(seen(dead(1), dead(2), dead(3))).severity is Severity.CRITICAL


def test_quorum_that_is_silent_while_its_voters_answer_is_nothing_to_restore() -> None:
    """An election or a slow disk passes; a restore would throw writes away."""
    leaderless = [node(i, status=status(i, leader_id=0), **WITHOUT_QUORUM) for i in (1, 2, 3)]
    paused = found(seen(*leaderless), "quorum.lost")
    gone = found(seen(leaderless[0], dead(2), dead(3)), "quorum.lost")

    assert "recover" not in paused.next_step
    assert "recover assess" in gone.next_step


OF_THE_ROUND: dict[str, Callable[[], TalosObservation]] = {
    "quorum.no_tolerance": lambda: seen(node(1), node(2), dead(3)),
    "quorum.even_voters": lambda: seen(node(1, **members(*MEMBERS[:2])), node(2, **members(*MEMBERS[:2]))),
    "leader.several": lambda: third(status=status(3, leader_id=3)),
    "member.isolated": lambda: third(status=status(3, leader_id=0)),
    "member.applied_lag": lambda: third(status=status(3, raft_index=9000)),
    "members.lists_differ": lambda: third(members=ProbeResult(MEMBERS[:2])),
    "alarm.nospace": lambda: third(alarms=ProbeResult((Alarm(3, "NOSPACE"),))),
    "db.near_quota": lambda: third(status=status(3, db_size_bytes=1900 << 20, db_in_use_bytes=1800 << 20)),
    "certificate.expiring": lambda: seen(own=talosconfig(ends=timedelta(days=3))),
    "certificate.expired": lambda: seen(own=talosconfig(ends=timedelta(hours=-1))),
}
"""Faults that members tell of."""


@pytest.mark.parametrize("code", sorted(OF_THE_ROUND))
def test_finding_of_the_health_round_is_said_once(code: str) -> None:
    """Under the code that `health` has for it, and as severe."""
    observation = OF_THE_ROUND[code]()

    [finding] = [each for each in diagnose(observation).findings if each.code == code]
    assert finding in observation.health
    assert {each.code for each in diagnose(observation).findings} <= {code, "talos.unreachable", "quorum.no_tolerance"}


def test_pod_that_may_be_turned_off_is_no_warning() -> None:
    assert found(third(static_pods=ProbeResult(PODS[:1])), "kubernetes.static_pods").severity is Severity.INFO


def test_role_that_sees_nothing_is_no_trouble_of_the_cluster() -> None:
    """os:etcd:backup may not even ask members on older releases; one hint says so."""
    refused = dict.fromkeys(("services", "status", "members", "quorum_read", "alarms"), DENIED)

    assert {finding.code for finding in diagnose(all_with(**refused)).findings} == {"talos.role"}


def test_silence_is_explained_by_its_own_node_only() -> None:
    """With --node one is looked at, and the health round tells of the others."""
    troubled = node(1, services=etcd(healthy=False, last_message="context deadline exceeded"))
    whole = seen(troubled, node(2), dead(3))

    one = replace(whole, nodes=whole.nodes[:1], is_complete=False)

    assert found(one, "etcd.unhealthy")
    assert found(one, "member.unreachable").member == "cp-3"
    assert "member.unreachable" not in {finding.code for finding in diagnose(whole).findings}


def test_old_learner_is_stuck_and_a_young_one_is_not() -> None:
    """Talos gives up after ten minutes: only then is removing it right."""
    young = all_with(**members(*LEARNER), services=etcd("Running", "Started task etcd", healthy=False, age=120))
    old = all_with(**members(*LEARNER), services=etcd("Running", "Started task etcd", healthy=False, age=1800))

    assert found(young, "etcd.learner").severity is Severity.INFO
    assert "remove-member 3" in found(old, "etcd.learner").next_step


def test_learner_that_is_listed_is_told_of_once() -> None:
    """Each node that joins is one for some minutes, and says so in its log, which does not know when that is too long."""
    joining = all_with(
        **members(*LEARNER),
        services=etcd("Running", "Started task etcd", healthy=False, age=60),
        etcd_log=ProbeResult(ETCD_LOGS["log.learner"][0]),
    )

    assert "log.learner" not in {finding.code for finding in diagnose(joining).findings}
    assert found(joining, "etcd.learner").summary.endswith("for 1 minute")


def test_even_number_of_voters_keeps_its_former_code() -> None:
    """Scripts look for it."""
    listed: Any = DoctorDocument.of(diagnose(all_with(**members(*LEARNER)))).to_dict()["findings"]

    assert {each["code"]: each.get("same_as") for each in listed}["etcd.member_count"] == "quorum.even_voters"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("", "etcd.preparing_long"),
        ("recovering etcd from snapshot", "etcd.preparing_long"),
        ('retrying error: failed to pull image "x": no such host', "etcd.image"),
        ("etcd is waiting to join the cluster, if this node is the first node", "etcd.not_bootstrapped"),
        ("etcd is waiting to join the cluster\nretrying error: no endpoints", "etcd.not_bootstrapped"),
    ],
)
def test_preparation_that_hangs_is_no_missing_bootstrap(line: str, expected: str) -> None:
    """The service says Running pre state for all of them, and nothing of the bootstrap: Talos' own log does."""
    log = ProbeResult(f"etcd is waiting to join the cluster\n{BEGINS}\n{line}")
    observation = all_with(services=PREPARES, machined_log=log, **EMPTY)

    codes = {finding.code for finding in diagnose(observation).findings}

    assert codes & {"etcd.preparing_long", "etcd.image", "etcd.not_bootstrapped"} == {expected}


@pytest.mark.parametrize("spec", [None, [], "x", {"conditions": "x"}, {"advertisedAddresses": "10.0.0.3"}, 7])
def test_specs_of_another_shape_break_nothing(spec: Any) -> None:
    """A newer release may publish something else."""
    kinds = (STATIC_POD_STATUSES, MANIFEST_STATUSES, CLUSTER_MEMBERS)
    odd = {
        name: ProbeResult((TalosResource(kind, "x", spec),))
        for name, kind in zip(("pod_statuses", "manifests", "cluster_members"), kinds, strict=True)
    }
    odd |= {name: ProbeResult(spec) for name in ("etcd_spec", "machine_status", "time_status")}

    diagnose(third(**odd))


def test_room_that_a_wipe_frees_is_room_for_a_restore() -> None:
    """A disk full of images is none by then; a small partition stays small, and etcd's own one counts by itself."""

    def short(*mounts: MountUsage, **more: Any) -> list[str]:
        report = diagnose(third(mounts=ProbeResult(mounts), status=status(3, db_size_bytes=1 << 30), **more))
        return [finding.about for finding in report.findings if finding.code == "node.disk"]

    own = {"etcd_volume": ProbeResult({"type": "partition"})}
    assert short(MountUsage("/var", 50 << 30, 3 << 30)) == []
    assert short(MountUsage("/var", 4 << 30, 3 << 29)) == ["restore on /var"]
    assert short(MountUsage("/var", 5 << 30, 3 << 29), MountUsage("/var/lib/etcd", 4 << 30, 3 << 30), **own) == []
    assert short(MountUsage("/var/lib/etcd", 1 << 30, 1 << 29), **own) == ["restore on /var/lib/etcd"]


def test_clock_that_is_off_beyond_its_delay_is_told() -> None:
    """With how far it is for certain, and what was read."""
    late = third(clock=ProbeResult(ClockReading(-9.0, 1.85)))

    [found] = [finding for finding in diagnose(late).findings if finding.code == "node.clock_skew"]

    assert "7.2 s" in found.summary
    assert found.evidence["10.0.0.3:50000"] == -9.0
