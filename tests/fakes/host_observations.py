"""Observations of hosts for testing the rules of `doctor`."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.member_records import MemberRecords, RaftSnapshot
from etcd_dr.domain.members.observation import ClockReading, ProbeResult
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.etcd import ConfigFileFault, DataState, LaunchConfig, MissingDisk
from etcd_dr.domain.nodes.leftover_data import DatabaseOutline, LeftoverData, LeftoverSearch
from etcd_dr.domain.nodes.report import (
    ContainerStatus,
    DiskSpace,
    HostCertificate,
    NodeReport,
    PathStatus,
    PodManifest,
    UnitState,
)
from etcd_dr.domain.stored_membership import RaftMembers
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.certificate_chains import issue
from fakes.etcd_logs import ETCD_LOGS

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
LAUNCH = LaunchConfig("cp", "/var/lib/etcd", peer_urls=(), client_urls=())
NO_DATA = DataState.empty("/var/lib/etcd", exists=False)
HEALTHY_DISK = DiskSpace(40 << 30, 50 << 30, 900_000, 1_000_000, "xfs")
PKI = "/etc/kubernetes/pki/etcd"
MEMBERS = tuple(Member(i, f"cp{i}", (f"https://10.0.0.{i}:2380",), (f"https://10.0.0.{i}:2379",)) for i in (1, 2, 3))
RENAMED_MEMBER = LeftoverData(
    "/var/lib/etcd/member.bak", 20 << 20, NOW - timedelta(hours=3), is_directory=True, outline=DatabaseOutline(500)
)
INITIAL_CLUSTER = ",".join(f"cp{i}=https://10.0.0.{i}:2380" for i in (1, 2, 3))


def settings(number: int, **overrides: str) -> dict[str, str]:
    host = f"10.0.0.{number}"
    flags = {
        "name": f"cp{number}",
        "data-dir": "/var/lib/etcd",
        "initial-cluster": INITIAL_CLUSTER,
        "initial-advertise-peer-urls": f"https://{host}:2380",
        "advertise-client-urls": f"https://{host}:2379",
        "listen-client-urls": f"https://127.0.0.1:2379,https://{host}:2379",
        "listen-peer-urls": f"https://{host}:2380",
        "cert-file": f"{PKI}/server.crt",
        "peer-cert-file": f"{PKI}/peer.crt",
        "trusted-ca-file": f"{PKI}/ca.crt",
        "peer-trusted-ca-file": f"{PKI}/ca.crt",
    }
    return flags | {name.replace("_", "-"): value for name, value in overrides.items()}


def launch_config(number: int, **overrides: str) -> LaunchConfig:
    flags = settings(number, **overrides)
    return replace(LAUNCH, member_name=flags["name"], settings=flags)


def certificate(number: int, flag: str, *, authority: str = "caca", **overrides: Any) -> HostCertificate:
    is_authority = flag.endswith("trusted-ca-file")
    file = {"cert-file": "server.crt", "peer-cert-file": "peer.crt"}.get(flag, "ca.crt")
    defaults: dict[str, Any] = {
        "subject": "CN=etcd",
        "not_before": NOW - timedelta(days=360),
        "not_after": NOW + timedelta(days=300),
        "names": frozenset({"localhost", "127.0.0.1", f"10.0.0.{number}"}),
        "key_id": authority if is_authority else f"{number}",
        "chain": (issue(authority if is_authority else "etcd", by=authority, is_authority=is_authority),),
        "is_authority": is_authority,
    }
    return HostCertificate(f"{PKI}/{file}", flag, **{**defaults, **overrides})


def certificates(number: int, **overrides_by_flag: dict[str, Any]) -> tuple[HostCertificate, ...]:
    flags = ("cert-file", "peer-cert-file", "trusted-ca-file", "peer-trusted-ca-file")
    return tuple(certificate(number, flag, **overrides_by_flag.get(flag.replace("-", "_"), {})) for flag in flags)


def data_state(number: int, **overrides: Any) -> DataState:
    intact = DataState(
        "/var/lib/etcd",
        exists=True,
        has_wal=True,
        database_bytes=20 << 20,
        cluster_id=0xC1,
        member_id=None,
        created_at=None,
    )
    return replace(intact, member_id=number, **overrides)


def data_paths(*, mode: int = 0o700) -> tuple[PathStatus, ...]:
    inside = PathStatus("/var/lib/etcd/member", "directory", 0, mode=0o700)
    return PathStatus("/var/lib/etcd", "directory", mode=mode), inside


def api_server(etcd_servers: str = "https://127.0.0.1:2379") -> PodManifest:
    return PodManifest("kube-apiserver.yaml", "kube-apiserver", "kube-apiserver", "", {"etcd-servers": etcd_servers})


def pod_manifests(number: int, *overrides: PodManifest) -> ProbeResult[tuple[PodManifest, ...]]:
    etcd = PodManifest("etcd.yaml", "etcd", "etcd", "registry.k8s.io/etcd:3.5.30-0", settings(number))
    return ProbeResult((etcd, api_server(), *overrides))


def node(number: int, **overrides: Any) -> NodeReport:
    """Return the report of a healthy node, with `overrides` applied."""
    defaults: dict[str, Any] = {
        "location": f"ssh 10.0.0.{number}",
        "login": f"ssh 10.0.0.{number}",
        "hostname": f"cp{number}",
        "addresses": None,
        "clock": ClockReading(0.2, 0.6),
        "manifests": pod_manifests(number),
        "manifests_dir": "/etc/kubernetes/manifests",
        "static_pod_path": "/etc/kubernetes/manifests",
        "controlled_manifests": ("etcd.yaml", "kube-apiserver.yaml"),
        "etcd": launch_config(number),
        "etcd_version": "3.5.30",
        "kubelet": UnitState("kubelet.service", exists=True, active="active"),
        "runtime_units": (UnitState("containerd.service", exists=True, active="active"),),
        "containers": ProbeResult((ContainerStatus("etcd", "CONTAINER_RUNNING"),)),
        "is_running": True,
        "process_uid": 0,
        "is_apiserver_running": True,
        "listening": frozenset({22, 2379, 2380, 6443}),
        "data": data_state(number),
        "disk": HEALTHY_DISK,
        "data_paths": data_paths(),
        "certificates": certificates(number),
        "files": (PathStatus(f"{PKI}/server.key", "regular file", mode=0o600),),
        "log_tail": ("ready to serve client requests",),
    }
    return NodeReport(f"cp{number}", **{**defaults, **overrides})


def observe_hosts(*nodes: NodeReport, **overrides: Any) -> HostsObservation:
    fields: dict[str, Any] = {"platform": "static-pod", "members": MEMBERS, **overrides}
    return HostsObservation(NOW, nodes=nodes or (node(1), node(2), node(3)), **fields)


def with_third_node(platform: str = "static-pod", **overrides: Any) -> HostsObservation:
    """Return an observation of three nodes. cp1 and cp2 are healthy, and `overrides` apply to cp3."""
    return observe_hosts(node(1), node(2), node(3, **overrides), platform=platform)


def unreachable_node(number: int, code: str = "node.unreachable") -> NodeReport:
    return NodeReport(
        f"cp{number}",
        failure=Failure(code, "no response within 5 s", "Test the connection: ssh cp3 true"),
        addresses=None,
    )


def with_etcd_log(*lines: str, running: bool = False, **overrides: Any) -> HostsObservation:
    return observe_hosts(node(1), node(2), node(3, log_tail=lines, is_running=running, listening=None), **overrides)


def timestamp_minutes_ago(minutes: float) -> str:
    return (NOW - timedelta(minutes=minutes)).isoformat()


def with_tls_error_log(minutes_ago: float, *, clock_ahead: float) -> HostsObservation:
    """Return an observation in which cp3 logged a TLS error, with its clock `clock_ahead` seconds ahead."""
    line = f"{timestamp_minutes_ago(minutes_ago - clock_ahead / 60)} stderr F x509: certificate has expired or is not yet valid"
    return with_third_node(log_tail=(line,), clock=ClockReading(clock_ahead, 0.6))


def with_slow_apply_log(minutes_ago: float) -> HostsObservation:
    lines = [f'{{"level":"warn","ts":"{timestamp_minutes_ago(minutes_ago)}","msg":"apply request took too long"}}'] * 5
    return with_etcd_log(*lines, "a line without a time", running=True)


def with_expired_certificate(flag: str, platform: str = "static-pod") -> HostsObservation:
    return with_third_node(platform, certificates=(certificate(3, flag, not_after=YESTERDAY),))


def without_manifest(verdict: QuorumVerdict | None = None, **overrides: Any) -> HostsObservation:
    """Return an observation in which cp3 has no etcd manifest.

    The other nodes store their data in /srv/etcd. If `verdict` is None, etcd was not queried.
    """
    others = (node(number, etcd=replace(launch_config(number), data_dir="/srv/etcd")) for number in (1, 2))
    affected = node(3, manifests=NO_ETCD_POD, etcd=None, data=None, **overrides)
    return observe_hosts(*others, affected, quorum=Quorum(verdict, "") if verdict is not None else None)


YESTERDAY = NOW - timedelta(days=1)
ETCD_STOPPED: dict[str, Any] = {"is_running": False, "listening": frozenset({22})}
NO_CONFIG: dict[str, Any] = {
    **ETCD_STOPPED,
    "etcd": None,
    "data": None,
    "unknown_reason": "etcd is started with --config-file /etc/etcd.yml, which does not exist",
    "config_fault": ConfigFileFault("/etc/etcd.yml", "does not exist", is_missing=True),
}
DATA_WITHOUT_WAL = data_state(3, has_wal=False, damage="there is a database and no WAL")
NO_DISK = MissingDisk("/var/lib/etcd", "/var/lib/etcd")
UNMOUNTED: dict[str, Any] = {**ETCD_STOPPED, "data": None, "disk": None, "data_paths": (), "missing_disk": NO_DISK}
NO_ETCD_POD = ProbeResult((api_server(),))
V2_KEYS = RaftSnapshot(9, 2, RaftMembers(frozenset({1, 2, 3})), user_paths=("/skydns",))
SIGNED_BY_OTHER_CA = {flag: {"authority": "beef"} for flag in ("cert_file", "peer_cert_file")}
TRUSTS_OTHER_CA = {flag: {"authority": "beef"} for flag in ("trusted_ca_file", "peer_trusted_ca_file")}
QUOTA_LOG = ETCD_LOGS["log.quota"]
LEARNER_LOG = ETCD_LOGS["log.learner"]
STARTUP_LINE = '{"msg":"starting an etcd server"}'

HOST_EXAMPLES = {
    **{code: with_etcd_log(*lines) for code, lines in ETCD_LOGS.items()},
    "log.learner": with_etcd_log(*LEARNER_LOG, members=(*MEMBERS[:2], replace(MEMBERS[2], is_learner=True))),
    "log.image": with_third_node(**ETCD_STOPPED, kubelet_log=('Error: ErrImagePull pod="kube-system/etcd-cp3"',)),
    "host.unreachable": observe_hosts(node(1), node(2), unreachable_node(3)),
    "host.denied": observe_hosts(node(1), node(2), unreachable_node(3, "node.denied")),
    "host.incomplete": with_third_node(failure=Failure("node.unreachable", "no response"), failed_section="containers"),
    "pod.etcd_missing": with_third_node(manifests=NO_ETCD_POD, misplaced_manifests={"etcd.yaml": ("/root/etcd.yaml",)}),
    "pod.twice": with_third_node(manifests=pod_manifests(3, PodManifest("etcd.yaml.bak", "etcd", "etcd"))),
    "pod.unreadable": with_third_node(manifests=pod_manifests(3, PodManifest("x.yaml", problem="is not YAML"))),
    "pod.other_directory": with_third_node(static_pod_path="/srv/manifests"),
    "etcd.forces_new_cluster": with_third_node(
        etcd=replace(launch_config(3), forces_new_cluster="/etc/etcd.env, line 4")
    ),
    "etcd.flags": with_third_node(etcd=launch_config(3, name="other"), data=NO_DATA),
    "etcd.config_file": with_third_node(**NO_CONFIG),
    "etcd.v2_content": with_third_node(records=MemberRecords(3, raft_snapshot=V2_KEYS)),
    "etcd.versions_differ": with_third_node(etcd_version="3.6.7"),
    "etcd.readdressed": with_third_node(etcd=launch_config(3, initial_advertise_peer_urls="https://10.1.0.3:2380")),
    "etcd.same_identity": with_third_node(etcd=launch_config(3, name="cp2")),
    "host.kubelet": with_third_node(kubelet=UnitState("kubelet.service", exists=True, active="failed")),
    "host.runtime": with_third_node(containers=ProbeResult.failed(Failure("node", "crictl did not respond in time"))),
    "etcd.down": with_third_node(**ETCD_STOPPED),
    "etcd.restarts": with_third_node(
        **ETCD_STOPPED, containers=ProbeResult((ContainerStatus("etcd", "CONTAINER_EXITED", 7),))
    ),
    "host.port_closed": with_third_node(listening=frozenset({2379})),
    "host.port_taken": with_third_node(is_running=False),
    "host.address_lost": with_third_node(
        is_running=False, listening=None, addresses=frozenset({"10.0.0.9"}), checked_ip_versions=frozenset({4})
    ),
    "apiserver.down": with_third_node(is_apiserver_running=False),
    "apiserver.flags": with_third_node(is_apiserver_running=False, apiserver_flag_error="Error: unknown flag: --x"),
    "pod.moved": with_third_node(misplaced_manifests={"kube-apiserver.yaml": ("/root/kube-apiserver.yaml",)}),
    "apiserver.etcd_servers": with_third_node(manifests=ProbeResult((api_server("https://10.9.9.9:2379"),))),
    "data.missing": with_third_node(data=NO_DATA),
    "data.left_behind": with_third_node(leftover_search=LeftoverSearch((RENAMED_MEMBER,), DatabaseOutline(2))),
    "data.copy_found": observe_hosts(node(1, data=NO_DATA, leftover_search=LeftoverSearch((RENAMED_MEMBER,)))),
    "data.not_mounted": with_third_node(**UNMOUNTED),
    "data.damaged": with_third_node(data=DATA_WITHOUT_WAL),
    "data.owner": with_third_node(process_uid=1000),
    "data.mode": with_third_node(data_paths=data_paths(mode=0o755)),
    "data.several_clusters": with_third_node(data=data_state(3, cluster_id=0xC2)),
    "disk.full": with_third_node(disk=replace(HEALTHY_DISK, free_bytes=1 << 20)),
    "disk.inodes": with_third_node(disk=replace(HEALTHY_DISK, free_inodes=0)),
    "disk.kind": with_third_node(disk=replace(HEALTHY_DISK, filesystem="nfs")),
    "cert.expired": with_third_node(certificates=certificates(3, cert_file={"not_after": YESTERDAY})),
    "cert.expiring": with_third_node(certificates=certificates(3, cert_file={"not_after": NOW + timedelta(days=5)})),
    "cert.missing": with_third_node(files=(PathStatus(f"{PKI}/server.crt"),)),
    "cert.key_readable": with_third_node(files=(PathStatus(f"{PKI}/server.key", "regular file", mode=0o644),)),
    "cert.names": with_third_node(certificates=certificates(3, peer_cert_file={"names": frozenset({"10.0.0.9"})})),
    "cert.foreign": with_third_node(certificates=certificates(3, cert_file={"authority": "beef"})),
    "cert.authorities_differ": with_third_node(certificates=certificates(3, **SIGNED_BY_OTHER_CA, **TRUSTS_OTHER_CA)),
    "member.no_node": observe_hosts(members=(*MEMBERS, Member(9, "old", ("https://10.0.0.9:2380",), ()))),
    "node.no_member": observe_hosts(members=MEMBERS[:2]),
    "recovery.fence": with_third_node(fences=("/etc/kubernetes/etcd-dr-r1/kube-apiserver.yaml",)),
    "recovery.set_aside": with_third_node(data=data_state(3, set_aside=("/var/lib/etcd.etcd-dr-r1",))),
    "host.clock": with_third_node(clock=ClockReading(-3.2, 0.5)),
    "host.swap": with_third_node(has_swap=True),
    "host.renamed": observe_hosts(node(1), node(2), replace(node(3, hostname="rack7"), name="third")),
    "backup.store": observe_hosts(snapshots=SnapshotFacts("s3://b", failure=Failure("store.denied", "no"))),
    "backup.none": observe_hosts(snapshots=SnapshotFacts("s3://b")),
    "backup.old": observe_hosts(snapshots=SnapshotFacts("s3://b", catalog_of(snapshot(NOW - timedelta(days=3))))),
}
"""For each finding code, an observation that triggers it."""
