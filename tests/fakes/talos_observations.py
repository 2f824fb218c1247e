"""Observations of Talos nodes for testing the rules of `doctor`."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_dr.domain.cluster import Alarm, Member, MemberList, MemberStatus
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import (
    Certificate,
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
from etcd_dr.domain.talos.node_state import (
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
from etcd_dr.domain.talos.observation import TalosObservation, with_health_check
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.etcd_logs import ETCD_LOGS

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
MEMBERS = tuple(Member(i, f"cp-{i}", (f"https://10.0.0.{i}:2380",), (f"https://10.0.0.{i}:2379",)) for i in (1, 2, 3))
TIMED_OUT = ProbeResult[Any].failed(Failure("etcd.timeout", "no response within 5 s"))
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


def etcd_service(
    state: str = "Running", *messages: str, healthy: bool | None = True, age: float = 3600, **overrides: Any
) -> ProbeResult[Any]:
    """Return a node's services, with one etcd event for each message."""
    events = tuple(ServiceEvent(state, message, NOW - timedelta(seconds=age)) for message in messages)
    service = ServiceReport("etcd", state, healthy, events=events, **overrides)
    return ProbeResult((service, ServiceReport("kubelet", "Running", True)))


def status(number: int, **overrides: Any) -> ProbeResult[Any]:
    default = MemberStatus(0, number, 0, 2, 100, 100, 1, "3.6.7", 100 << 20, db_in_use_bytes=90 << 20, is_learner=False)
    return ProbeResult(replace(default, **overrides))


def node(number: int, **overrides: Any) -> TalosReport:
    """Return the report of a healthy node, with `overrides` applied."""
    host = f"10.0.0.{number}"
    healthy: dict[str, Any] = {
        "version": ProbeResult(TalosVersion("v1.13.2", "metal")),
        "machine_type": ProbeResult("controlplane"),
        "services": etcd_service(),
        "machine_status": ProbeResult({"stage": "running", "status": {"ready": True, "unmetConditions": []}}),
        "time_status": ProbeResult({"synced": True}),
        "clock": ProbeResult(ClockReading(0.1, 0.05)),
        "etcd_spec": ProbeResult({"name": f"cp-{number}", "advertisedAddresses": [host]}),
        "data_directory": ProbeResult(
            DataState(
                "/var/lib/etcd",
                exists=True,
                has_wal=True,
                database_bytes=100 << 20,
                cluster_id=None,
                member_id=None,
                created_at=None,
            )
        ),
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
    return TalosReport(f"{host}:50000", **{**healthy, **overrides})


def endpoint_observation(report: TalosReport) -> EndpointObservation:
    """Return the node's etcd member as the health check observes it."""
    listed = report.members
    spec = report.etcd_spec.value
    return EndpointObservation(
        f"talos://{report.address}",
        status=report.status,
        status_again=report.status,
        members=ProbeResult(MemberList(0, listed.value) if listed.value else None, listed.failure),
        quorum_read=report.quorum_read,
        alarms=report.alarms,
        http=HttpProbe(
            metrics=ProbeResult(MemberMetrics(db_quota_bytes=float(etcd_quota_bytes(spec)))),
            command_line=ProbeResult(extra_flags(spec)),
        ),
    )


def observe_talos(
    *nodes: TalosReport, client_certificate: Certificate | None = None, **overrides: Any
) -> TalosObservation:
    """Return an observation of the nodes (three healthy nodes by default), including the health check."""
    nodes = nodes or (node(1), node(2), node(3))
    observation = Observation(
        NOW,
        tuple(map(endpoint_observation, nodes)),
        local_certificates=ProbeResult((client_certificate,) if client_certificate else ()),
    )
    cluster = ClusterCheck(observation, thresholds=Thresholds(), snapshots=overrides.get("snapshots"), platform="talos")
    return with_health_check(
        TalosObservation(NOW, nodes, roles=("os:reader",), **overrides), cluster, evaluate(cluster)
    )


def with_third_node(**overrides: Any) -> TalosObservation:
    """Return an observation of three nodes. cp-1 and cp-2 are healthy, and `overrides` apply to cp-3."""
    return observe_talos(node(1), node(2), node(3, **overrides))


def with_all_nodes(**overrides: Any) -> TalosObservation:
    return observe_talos(*(node(i, **overrides) for i in (1, 2, 3)))


def unreachable_node(number: int, code: str = "etcd.unreachable") -> TalosReport:
    failed = ProbeResult[Any].failed(Failure(code, "connection refused"))
    return TalosReport(f"10.0.0.{number}:50000", version=failed, status=failed, members=failed, quorum_read=failed)


def listing(*members: Member) -> dict[str, Any]:
    return {"members": ProbeResult(members)}


def kubernetes_status(
    *nodes: NodeReadiness, requests: tuple[SigningRequest, ...] = ()
) -> ProbeResult[KubernetesStatus]:
    """Return the API server's response. By default, all three nodes are ready."""
    return ProbeResult(
        KubernetesStatus(nodes or tuple(NodeReadiness(f"cp-{i}", is_ready=True) for i in (1, 2, 3)), requests)
    )


def controller_log(line: str, *, times: int = 3) -> ProbeResult[str]:
    """Return a controller log that repeats `line` during the last ten seconds."""
    return ProbeResult("".join(f"2026-08-20T11:59:5{n}.000Z WARN {line}\n" for n in range(times)))


def kubelet_json_log(message: str, *, minutes_ago: float, times: int = 3) -> ProbeResult[str]:
    """Return a JSON kubelet log that repeats `message`, most recently `minutes_ago`."""
    last = (NOW - timedelta(minutes=minutes_ago)).timestamp() * 1000
    return ProbeResult("".join(f'{{"ts":{last - 1000 * n},"msg":"{message}"}}\n' for n in reversed(range(times))))


def kubelet_service(state: str = "Running", *, minutes_ago: float) -> ProbeResult[Any]:
    """Return a node's services, with a kubelet that entered `state` at the specified time."""
    event = ServiceEvent(state, f"{state} now", NOW - timedelta(minutes=minutes_ago))
    return ProbeResult((ServiceReport("kubelet", state, state == "Running" or None, events=(event,)),))


def kubelet_text_log(message: str, *, minutes_ago: float, times: int = 3) -> ProbeResult[str]:
    """Return a kubelet log in klog text format that repeats `message`."""
    at = NOW - timedelta(minutes=minutes_ago)
    return ProbeResult(f"E{at:%m%d %H:%M:%S.%f}    1842 kubelet.go:3336] {message}\n" * times)


def etcd_with_events(*events: tuple[float, str, str]) -> ProbeResult[Any]:
    """Return a node's services, with an unhealthy etcd. Each event is a tuple of age in minutes, state and message."""
    service_events = tuple(ServiceEvent(state, text, NOW - timedelta(minutes=ago)) for ago, state, text in events)
    return ProbeResult(
        (ServiceReport("etcd", service_events[-1].state, False, "context deadline exceeded", events=service_events),)
    )


ETCD_UNRESPONSIVE: dict[str, Any] = {
    "status": TIMED_OUT,
    "members": TIMED_OUT,
    "quorum_read": TIMED_OUT,
    "alarms": TIMED_OUT,
}
WITHOUT_QUORUM: dict[str, Any] = {"members": TIMED_OUT, "quorum_read": TIMED_OUT, "alarms": TIMED_OUT}
FOREIGN_MEMBERS = tuple(replace(member, id=member.id + 100) for member in MEMBERS)
MEMBERS_WITH_LEARNER = (*MEMBERS[:2], replace(MEMBERS[2], is_learner=True))
CRASH = 'Error running Process(["etcd"]), going to restart forever: task "etcd" failed: exit code 1'
CRASH_LOOP = etcd_service("Waiting", CRASH, CRASH, healthy=False)
PREPARING = etcd_service("Preparing", "Running pre state", healthy=None)
NO_KUBELET = ProbeResult((ServiceReport("kubelet", "Initialized"),))
UNREADY = TalosResource(STATIC_POD_STATUSES, "kube-apiserver", {"conditions": [{"type": "Ready", "status": "False"}]})
REMOVED_LINE = '{"ts":"2026-08-19T12:00:00Z","msg":"the member has been permanently removed from the cluster"}'
NO_DATA = {"data_directory": ProbeResult(DataState.empty("/var/lib/etcd", exists=True))}
INVALID_POD_LINE = '"msg":"Failed to read pods from URL","v":0,"err":"invalid pod: [spec.containers: Required value]"\n'
PREPARING_LINE = "[talos] 2026/08/20 11:00:00 service[etcd](Preparing): Running pre state"
REQUEST = SigningRequest("csr-1", "kubernetes.io/kubelet-serving", "system:node:cp-3", NOW - timedelta(hours=1))

TALOS_EXAMPLES: dict[str, TalosObservation] = {
    "talos.unreachable": observe_talos(node(1), node(2), unreachable_node(3)),
    "talos.tls": observe_talos(node(1), node(2), unreachable_node(3, "etcd.tls")),
    "talos.role": with_all_nodes(services=DENIED),
    "talos.nodes_unseen": observe_talos(node(1), node(2)),
    "quorum.lost": with_all_nodes(services=CRASH_LOOP, **ETCD_UNRESPONSIVE),
    "etcd.member_count": with_all_nodes(**listing(*(replace(MEMBERS[0], id=i) for i in range(1, 8)))),
    "etcd.views_differ": with_third_node(members=ProbeResult(FOREIGN_MEMBERS)),
    "etcd.ghost": with_all_nodes(**listing(*MEMBERS, Member(9, "old", ("https://10.0.0.9:2380",), ()))),
    "etcd.learner": with_all_nodes(members=ProbeResult(MEMBERS_WITH_LEARNER)),
    "etcd.readdressed": with_third_node(etcd_spec=ProbeResult({"advertisedAddresses": ["10.9.9.9"]})),
    "etcd.not_bootstrapped": with_all_nodes(services=PREPARING, **NO_DATA),
    "etcd.restore_failed": with_third_node(
        services=etcd_service(
            "Failed", "Failed to run pre stage: error recovering from the snapshot: no space", healthy=None
        )
    ),
    "etcd.failed": with_third_node(services=etcd_service("Failed", "Failed to run pre stage: boom", healthy=None)),
    "etcd.crash_loop": with_third_node(services=CRASH_LOOP),
    "etcd.forces_new_cluster": with_third_node(etcd_spec=ProbeResult({"extraArgs": {"force-new-cluster": "true"}})),
    "etcd.removed": with_third_node(
        services=CRASH_LOOP, etcd_log=ProbeResult("the member has been permanently removed from the cluster")
    ),
    **{
        code: with_third_node(services=CRASH_LOOP, etcd_log=ProbeResult("\n".join(lines)))
        for code, lines in ETCD_LOGS.items()
        if code != "log.removed"
    },
    "log.quota": with_third_node(
        services=etcd_service(healthy=False),
        etcd_log=ProbeResult(ETCD_LOGS["log.quota"][0]),
        alarms=ProbeResult((Alarm(3, "NOSPACE"),)),
    ),
    "log.learner": with_all_nodes(
        services=etcd_service(healthy=False), etcd_log=ProbeResult(ETCD_LOGS["log.learner"][0]), **ETCD_UNRESPONSIVE
    ),
    "etcd.waiting": with_third_node(services=etcd_service("Waiting", "Waiting for etcd spec", healthy=None)),
    "etcd.image": with_third_node(
        services=PREPARING,
        machined_log=ProbeResult(
            f'{PREPARING_LINE}\nretrying error: failed to pull image "registry.k8s.io/etcd": no such host'
        ),
    ),
    "etcd.preparing_long": with_third_node(
        services=etcd_service("Preparing", "Bootstrap requested", "Running pre state", healthy=None)
    ),
    "etcd.not_joined": with_third_node(services=PREPARING, **NO_DATA),
    "etcd.left": with_third_node(membership=ProbeResult({"phase": "left"})),
    "etcd.unhealthy": with_third_node(services=etcd_service(healthy=False, last_message="context deadline exceeded")),
    "node.init": with_third_node(machine_type=ProbeResult("init")),
    "node.worker": with_third_node(machine_type=ProbeResult("worker")),
    "node.stage": with_third_node(machine_status=ProbeResult({"stage": "upgrading"})),
    "node.not_ready": with_third_node(
        machine_status=ProbeResult({"stage": "running", "status": {"unmetConditions": [{"name": "x", "reason": "y"}]}})
    ),
    "node.disk": with_third_node(mounts=ProbeResult((MountUsage("/var", 50 << 30, 1 << 20),))),
    "node.clock_unsynced": with_third_node(time_status=ProbeResult({"synced": False})),
    "node.clock_skew": with_third_node(clock=ProbeResult(ClockReading(9.0, 0.05))),
    "node.versions_differ": with_third_node(version=ProbeResult(TalosVersion("v1.12.0"))),
    "node.many_addresses": with_third_node(
        version=ProbeResult(TalosVersion("v1.10.4")),
        etcd_spec=ProbeResult({"advertisedAddresses": ["10.0.0.3", "10.1.0.3"]}),
    ),
    "node.trustd": with_third_node(trustd=ProbeResult(False)),
    "kubelet.down": with_third_node(services=ProbeResult((ServiceReport("kubelet", "Failed"),))),
    "kubelet.manifest": with_third_node(kubelet_log=ProbeResult("Could not process manifest file")),
    "kubelet.pods_refused": with_third_node(kubelet_log=ProbeResult(INVALID_POD_LINE), pod_statuses=ProbeResult(())),
    "kubelet.no_address": with_third_node(
        services=NO_KUBELET, controllers_log=controller_log("no suitable node IP found")
    ),
    "kubelet.not_registered": with_third_node(controllers_log=controller_log('nodes "cp-3" not found')),
    "kubernetes.foreign_endpoint": with_third_node(
        kubelet_log=ProbeResult('x509: ... candidate authority certificate "kubernetes"')
    ),
    "kubernetes.endpoint_silent": with_third_node(controllers_log=controller_log("kubernetes endpoint watch error")),
    "node.discovery": with_third_node(
        controllers_log=controller_log('hello failed {"controller": "cluster.DiscoveryServiceController"}')
    ),
    "kubernetes.static_pods": with_third_node(static_pods=ProbeResult(PODS[1:])),
    "kubernetes.node_not_ready": observe_talos(kubernetes=kubernetes_status(NodeReadiness("cp-3", is_ready=False))),
    "kubernetes.node_missing": observe_talos(kubernetes=kubernetes_status(NodeReadiness("cp-1", is_ready=True))),
    "kubernetes.request_waits": observe_talos(kubernetes=kubernetes_status(requests=(REQUEST,))),
    "node.worker_silent": observe_talos(unreachable_workers=("worker-1 (10.0.0.8)",)),
    "kubernetes.pod_not_ready": with_third_node(pod_statuses=ProbeResult((UNREADY,))),
    "kubernetes.api_server": with_third_node(kubernetes_authority=TIMED_OUT),
    "kubernetes.foreign_authority": with_third_node(kubernetes_authority=ProbeResult("bb")),
    "kubernetes.manifests": with_third_node(
        manifests=ProbeResult((TalosResource(MANIFEST_STATUSES, "manifests", {"manifestsApplied": []}),))
    ),
    "backup.store": observe_talos(snapshots=SnapshotFacts(store="s3://backups", failure=Failure("store.denied", "no"))),
    "backup.none": observe_talos(snapshots=SnapshotFacts(store="s3://backups")),
    "backup.old": observe_talos(
        snapshots=SnapshotFacts(store="s3://backups", catalog=catalog_of(snapshot(NOW - timedelta(days=3))))
    ),
}
"""For each finding code, an observation that triggers it."""
