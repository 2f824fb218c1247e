"""What the doctor finds on nodes: an observation for each code, what must not be found, and what is advised.

`third(...)` is two healthy nodes and a third with some fields of `NodeReport` changed.
"""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.database import DatabasePeek, StoredVersions
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes, unreachable_members, with_log_causes
from etcd_dr.domain.health.log_causes import CAUSES, LogCause
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.member_records import MemberRecords, RaftSnapshot
from etcd_dr.domain.members.observation import ClockReading, ProbeResult
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.etcd import ConfigFileFault, DataState, LaunchConfig, MissingDisk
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
from fakes.etcd_logs import ETCD_LOGS
from fakes.health_round import judged
from fakes.observations import endpoint_of
from fakes.statefulset import SetDocuments

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
LAUNCH = LaunchConfig("cp", "/var/lib/etcd", peer_urls=(), client_urls=())
EMPTY = DataState("/var/lib/etcd", exists=False)
ROOM = DiskSpace(40 << 30, 50 << 30, 900_000, 1_000_000, "xfs")
PKI = "/etc/kubernetes/pki/etcd"
MEMBERS = tuple(Member(i, f"cp{i}", (f"https://10.0.0.{i}:2380",), (f"https://10.0.0.{i}:2379",)) for i in (1, 2, 3))
INITIAL = ",".join(f"cp{i}=https://10.0.0.{i}:2380" for i in (1, 2, 3))


def settings(number: int, **more: str) -> dict[str, str]:
    host = f"10.0.0.{number}"
    said = {
        "name": f"cp{number}",
        "data-dir": "/var/lib/etcd",
        "initial-cluster": INITIAL,
        "initial-advertise-peer-urls": f"https://{host}:2380",
        "advertise-client-urls": f"https://{host}:2379",
        "listen-client-urls": f"https://127.0.0.1:2379,https://{host}:2379",
        "listen-peer-urls": f"https://{host}:2380",
        "cert-file": f"{PKI}/server.crt",
        "peer-cert-file": f"{PKI}/peer.crt",
        "trusted-ca-file": f"{PKI}/ca.crt",
        "peer-trusted-ca-file": f"{PKI}/ca.crt",
    }
    return said | {name.replace("_", "-"): value for name, value in more.items()}


def setup(number: int, **more: str) -> LaunchConfig:
    said = settings(number, **more)
    return replace(LAUNCH, member_name=said["name"], settings=said)


def certificate(number: int, flag: str, **more: Any) -> HostCertificate:
    file = {"cert-file": "server.crt", "peer-cert-file": "peer.crt"}.get(flag, "ca.crt")
    healthy: dict[str, Any] = {
        "subject": "CN=etcd",
        "not_before": NOW - timedelta(days=360),
        "not_after": NOW + timedelta(days=300),
        "names": frozenset({"localhost", "127.0.0.1", f"10.0.0.{number}"}),
        "key_id": "caca" if flag.endswith("trusted-ca-file") else f"{number}",
        "issuer_key_id": "caca",
        "is_authority": flag.endswith("trusted-ca-file"),
    }
    return HostCertificate(f"{PKI}/{file}", flag, **{**healthy, **more})


def certificates(number: int, **of_flags: dict[str, Any]) -> tuple[HostCertificate, ...]:
    flags = ("cert-file", "peer-cert-file", "trusted-ca-file", "peer-trusted-ca-file")
    return tuple(certificate(number, flag, **of_flags.get(flag.replace("-", "_"), {})) for flag in flags)


def data(number: int, **more: Any) -> DataState:
    whole = DataState("/var/lib/etcd", exists=True, has_wal=True, database_bytes=20 << 20, cluster_id=0xC1)
    return replace(whole, member_id=number, **more)


def paths(*, mode: int = 0o700) -> tuple[PathStatus, ...]:
    inside = PathStatus("/var/lib/etcd/member", "directory", 0, mode=0o700)
    return PathStatus("/var/lib/etcd", "directory", mode=mode), inside


def api_server(etcd_servers: str = "https://127.0.0.1:2379") -> PodManifest:
    return PodManifest("kube-apiserver.yaml", "kube-apiserver", "kube-apiserver", "", {"etcd-servers": etcd_servers})


def pods(number: int, *more: PodManifest) -> ProbeResult[tuple[PodManifest, ...]]:
    etcd = PodManifest("etcd.yaml", "etcd", "etcd", "registry.k8s.io/etcd:3.5.30-0", settings(number))
    return ProbeResult((etcd, api_server(), *more))


def node(number: int, **more: Any) -> NodeReport:
    """A healthy node, with some evidence of its own."""
    healthy: dict[str, Any] = {
        "location": f"ssh 10.0.0.{number}",
        "login": f"ssh 10.0.0.{number}",
        "hostname": f"cp{number}",
        "clock": ClockReading(0.2, 0.6),
        "manifests": pods(number),
        "manifests_dir": "/etc/kubernetes/manifests",
        "static_pod_path": "/etc/kubernetes/manifests",
        "etcd": setup(number),
        "etcd_version": "3.5.30",
        "kubelet": UnitState("kubelet.service", exists=True, active="active"),
        "runtime_units": (UnitState("containerd.service", exists=True, active="active"),),
        "containers": ProbeResult((ContainerStatus("etcd", "CONTAINER_RUNNING"),)),
        "is_running": True,
        "process_uid": 0,
        "is_apiserver_running": True,
        "listening": frozenset({22, 2379, 2380, 6443}),
        "data": data(number),
        "disk": ROOM,
        "data_paths": paths(),
        "certificates": certificates(number),
        "files": (PathStatus(f"{PKI}/server.key", "regular file", mode=0o600),),
        "log_tail": ("ready to serve client requests",),
    }
    return NodeReport(f"cp{number}", **{**healthy, **more})


def seen(*nodes: NodeReport, **more: Any) -> HostsObservation:
    said: dict[str, Any] = {"platform": "static-pod", "members": MEMBERS, **more}
    return HostsObservation(NOW, nodes=nodes or (node(1), node(2), node(3)), **said)


def third(platform: str = "static-pod", **evidence: Any) -> HostsObservation:
    return seen(node(1), node(2), node(3, **evidence), platform=platform)


def dead(number: int, code: str = "node.unreachable") -> NodeReport:
    return NodeReport(f"cp{number}", failure=Failure(code, "no answer within 5 s", "Try it by hand: ssh cp3 true"))


def logged(*lines: str, running: bool = False, **more: Any) -> HostsObservation:
    return seen(node(1), node(2), node(3, log_tail=lines, is_running=running, listening=None), **more)


def ago(minutes: float) -> str:
    return (NOW - timedelta(minutes=minutes)).isoformat()


def refused(minutes_ago: float, *, clock_ahead: float) -> HostsObservation:
    """A wrong clock dates the lines, and is asked how late it is."""
    line = f"{ago(minutes_ago - clock_ahead / 60)} stderr F x509: certificate has expired or is not yet valid"
    return third(log_tail=(line,), clock=ClockReading(clock_ahead, 0.6))


def busy(minutes_ago: float) -> HostsObservation:
    lines = [f'{{"level":"warn","ts":"{ago(minutes_ago)}","msg":"apply request took too long"}}'] * 5
    return logged(*lines, "a line without a time", running=True)


def ended(flag: str, platform: str = "static-pod") -> HostsObservation:
    return third(platform, certificates=(certificate(3, flag, not_after=YESTERDAY),))


def without_manifest(verdict: QuorumVerdict | None = None, **evidence: Any) -> HostsObservation:
    """The nodes have their data in /srv/etcd. Without a verdict, etcd was not asked."""
    others = (node(number, etcd=replace(setup(number), data_dir="/srv/etcd")) for number in (1, 2))
    gone = node(3, manifests=NO_ETCD_POD, etcd=None, data=None, **evidence)
    return seen(*others, gone, quorum=Quorum(verdict, "") if verdict is not None else None)


YESTERDAY = NOW - timedelta(days=1)
DOWN: dict[str, Any] = {"is_running": False, "listening": frozenset({22})}
NO_CONFIG: dict[str, Any] = {
    **DOWN,
    "etcd": None,
    "data": None,
    "unknown_reason": "etcd is started with --config-file /etc/etcd.yml, which does not exist",
    "config_fault": ConfigFileFault("/etc/etcd.yml", "does not exist", is_missing=True),
}
LOGLESS = data(3, has_wal=False, damage="there is a database and no WAL")
NO_DISK = MissingDisk("/var/lib/etcd", "/var/lib/etcd")
UNMOUNTED: dict[str, Any] = {**DOWN, "data": None, "disk": None, "data_paths": (), "missing_disk": NO_DISK}
NO_ETCD_POD = ProbeResult((api_server(),))
V2_KEYS = RaftSnapshot(9, 2, RaftMembers(frozenset({1, 2, 3})), user_paths=("/skydns",))
SIGNED_ELSEWHERE = {flag: {"issuer_key_id": "beef"} for flag in ("cert_file", "peer_cert_file")}
TRUSTS_ANOTHER = {flag: {"key_id": "beef"} for flag in ("trusted_ca_file", "peer_trusted_ca_file")}
QUOTA, LEARNER, STARTS = ETCD_LOGS["log.quota"], ETCD_LOGS["log.learner"], '{"msg":"starting an etcd server"}'

SITUATIONS = {
    **{code: logged(*lines) for code, lines in ETCD_LOGS.items()},
    "log.learner": logged(*LEARNER, members=(*MEMBERS[:2], replace(MEMBERS[2], is_learner=True))),
    "log.image": third(**DOWN, kubelet_log=('Error: ErrImagePull pod="kube-system/etcd-cp3"',)),
    "host.unreachable": seen(node(1), node(2), dead(3)),
    "host.denied": seen(node(1), node(2), dead(3, "node.denied")),
    "host.incomplete": third(failure=Failure("node.unreachable", "no answer"), failed_section="containers"),
    "pod.etcd_missing": third(manifests=NO_ETCD_POD, misplaced_manifests=("/root/etcd.yaml",)),
    "pod.claim_unseen": third(unknown_reason="its keeper has no image", pods=SetDocuments().report()),
    "pod.twice": third(manifests=pods(3, PodManifest("etcd.yaml.bak", "etcd", "etcd"))),
    "pod.unreadable": third(manifests=pods(3, PodManifest("x.yaml", problem="is not YAML"))),
    "pod.other_directory": third(static_pod_path="/srv/manifests"),
    "etcd.forces_new_cluster": third(etcd=replace(setup(3), forces_new_cluster="/etc/etcd.env, line 4")),
    "etcd.flags": third(etcd=setup(3, name="other"), data=EMPTY),
    "etcd.config_file": third(**NO_CONFIG),
    "etcd.v2_content": third(records=MemberRecords(3, raft_snapshot=V2_KEYS)),
    "etcd.versions_differ": third(etcd_version="3.6.7"),
    "etcd.readdressed": third(etcd=setup(3, initial_advertise_peer_urls="https://10.1.0.3:2380")),
    "etcd.same_identity": third(etcd=setup(3, name="cp2")),
    "host.kubelet": third(kubelet=UnitState("kubelet.service", exists=True, active="failed")),
    "host.runtime": third(containers=ProbeResult.failed(Failure("node", "crictl did not answer in time"))),
    "etcd.down": third(**DOWN),
    "etcd.restarts": third(**DOWN, containers=ProbeResult((ContainerStatus("etcd", "CONTAINER_EXITED", 7),))),
    "host.port_closed": third(listening=frozenset({2379})),
    "host.port_taken": third(is_running=False),
    "apiserver.down": third(is_apiserver_running=False),
    "apiserver.etcd_servers": third(manifests=ProbeResult((api_server("https://10.9.9.9:2379"),))),
    "data.missing": third(data=EMPTY),
    "data.not_mounted": third(**UNMOUNTED),
    "data.damaged": third(data=LOGLESS),
    "data.owner": third(process_uid=1000),
    "data.mode": third(data_paths=paths(mode=0o755)),
    "data.several_clusters": third(data=data(3, cluster_id=0xC2)),
    "disk.full": third(disk=replace(ROOM, free_bytes=1 << 20)),
    "disk.inodes": third(disk=replace(ROOM, free_inodes=0)),
    "disk.kind": third(disk=replace(ROOM, filesystem="nfs")),
    "cert.expired": third(certificates=certificates(3, cert_file={"not_after": YESTERDAY})),
    "cert.expiring": third(certificates=certificates(3, cert_file={"not_after": NOW + timedelta(days=5)})),
    "cert.missing": third(files=(PathStatus(f"{PKI}/server.crt"),)),
    "cert.key_readable": third(files=(PathStatus(f"{PKI}/server.key", "regular file", mode=0o644),)),
    "cert.names": third(certificates=certificates(3, peer_cert_file={"names": frozenset({"10.0.0.9"})})),
    "cert.foreign": third(certificates=certificates(3, cert_file={"issuer_key_id": "beef"})),
    "cert.authorities_differ": third(certificates=certificates(3, **SIGNED_ELSEWHERE, **TRUSTS_ANOTHER)),
    "member.no_node": seen(members=(*MEMBERS, Member(9, "old", ("https://10.0.0.9:2380",), ()))),
    "node.no_member": seen(members=MEMBERS[:2]),
    "recovery.fence": third(fences=("/etc/kubernetes/etcd-dr-r1/kube-apiserver.yaml",)),
    "recovery.set_aside": third(data=data(3, set_aside=("/var/lib/etcd.etcd-dr-r1",))),
    "host.clock": third(clock=ClockReading(-3.2, 0.5)),
    "host.swap": third(has_swap=True),
    "host.renamed": seen(node(1), node(2), replace(node(3, hostname="rack7"), name="third")),
    "backup.store": seen(snapshots=SnapshotFacts("s3://b", failure=Failure("store.denied", "no"))),
    "backup.none": seen(snapshots=SnapshotFacts("s3://b")),
    "backup.old": seen(snapshots=SnapshotFacts("s3://b", catalog_of(snapshot(NOW - timedelta(days=3))))),
}


def codes(observation: HostsObservation) -> list[str]:
    return [finding.code for finding in evaluate(observation)]


def found(observation: HostsObservation, code: str) -> Finding:
    assert code in codes(observation)
    return next(finding for finding in evaluate(observation) if finding.code == code)


def test_every_code_has_its_situation() -> None:
    """A rule that nothing triggers is no rule. Those on the store are a health round's (test_cluster_rules.py)."""
    assert set(SITUATIONS) == finding_codes(HostsObservation).keys() - finding_codes(ClusterCheck).keys()


@pytest.mark.parametrize("code", SITUATIONS)
def test_situation_is_found_with_a_summary_and_a_next_step(code: str) -> None:
    finding = found(SITUATIONS[code], code)

    assert finding.summary
    assert len(finding.next_step) > 20
    assert "{" not in finding.next_step
    assert finding.severity in finding_codes(HostsObservation)[code].severities


IMAGE = 'E0820 11:59:00.1 9 pod_workers.go:1301] "Error syncing pod" err="ErrImagePull" pod="kube-system/etcd-cp3"'
NO_IMAGE, PULLED = f"{ago(1)} {IMAGE}", f'{ago(0.5)} I0820 11:59:30.1 9 x.go:1] "Created container etcd"'
FENCED = third(manifests=NO_ETCD_POD, fences=("/etc/kubernetes/etcd-dr-r1/etcd.yaml",))
MOVED = third(**DOWN, data=replace(EMPTY, set_aside=("/srv/member", "/var/lib/etcd.etcd-dr-r1")))
CONFIGURED = setup(3, config_file="/etc/etcd.yml")
TWO_WITHOUT_CONFIG = seen(
    node(1, etcd=setup(1, config_file="/etc/etcd.yml")), node(2, **NO_CONFIG), node(3, **NO_CONFIG)
)
LOOPS = ProbeResult((ContainerStatus("etcd", "CONTAINER_RUNNING", 7),))
UNIT = UnitState("etcd.service", exists=True, active="active")
RESTARTS: dict[str, Any] = {"unit": replace(UNIT, active="activating", restarts=9), "containers": ProbeResult()}


@pytest.mark.parametrize(
    ("observation", "expected"),
    [
        pytest.param(seen(), "", id="healthy nodes"),
        pytest.param(third(hostname="rack7"), "", id="a node may be called by its member's name"),
        pytest.param(
            third(etcd=setup(3, initial_cluster="cp3=https://a:1")),
            "",
            id="etcd passes over the initial cluster once it has data",
        ),
        pytest.param(third(etcd=CONFIGURED), "", id="a config file alone is no fault"),
        pytest.param(
            TWO_WITHOUT_CONFIG, "etcd.config_file etcd.down", id="nothing follows from a config file that is gone"
        ),
        pytest.param(
            third(**UNMOUNTED), "data.not_mounted etcd.down", id="a disk that is not mounted is no data that is gone"
        ),
        pytest.param(MOVED, "data.missing etcd.down", id="nothing beside missing data is offered for deletion"),
        pytest.param(FENCED, "recovery.fence", id="a manifest that a recovery moved is no missing one"),
        pytest.param(
            seen(node(1), node(2), dead(3)), "host.unreachable", id="the member of a silent node may well run on it"
        ),
        pytest.param(third(clock=ClockReading(-3.0, 3.5)), "", id="a slow login is no difference of clocks"),
        pytest.param(third(clock=ClockReading(-2.2, 0.5)), "", id="nor are whole seconds"),
        pytest.param(busy(14), "log.slow_disk", id="a busy minute is told for a quarter of an hour"),
        pytest.param(busy(16), "", id="and no longer"),
        pytest.param(
            refused(2, clock_ahead=-3000),
            "host.clock log.certificate_expired",
            id="a cause that is still said, by a clock that is behind",
        ),
        pytest.param(refused(2, clock_ahead=0), "log.certificate_expired", id="by one that is right"),
        pytest.param(refused(2, clock_ahead=3000), "host.clock log.certificate_expired", id="by one that is ahead"),
        pytest.param(
            refused(8, clock_ahead=-3000), "host.clock", id="one that is not said again, by a clock that is behind"
        ),
        pytest.param(refused(8, clock_ahead=0), "", id="not said again by one that is right"),
        pytest.param(refused(8, clock_ahead=3000), "host.clock", id="not said again by one that is ahead"),
        pytest.param(logged(*QUOTA, running=True), "log.quota", id="an alarm in the log"),
        pytest.param(
            logged(*QUOTA, running=True, alarms=(Alarm(3, "NOSPACE"),)), "log.quota", id="which the members confirm"
        ),
        pytest.param(logged(*QUOTA, running=True, alarms=()), "", id="from 3.6 on none logs that it was disarmed"),
        pytest.param(logged(*LEARNER, running=True, members=()), "log.learner", id="a learner in the log"),
        pytest.param(logged(*LEARNER, running=True), "", id="which may not log that it was promoted"),
        pytest.param(third(**DOWN, kubelet_log=(NO_IMAGE,)), "etcd.down log.image", id="an image that is missing"),
        pytest.param(third(**DOWN, kubelet_log=(NO_IMAGE, PULLED)), "etcd.down", id="one that was pulled since"),
        pytest.param(
            third(**DOWN, kubelet_log=(f"{ago(121)} {IMAGE}",)), "etcd.down", id="one that was missed hours ago"
        ),
        pytest.param(
            third(log_tail=(*ETCD_LOGS["log.wal_damaged"], STARTS), containers=LOOPS),
            "log.wal_damaged",
            id="a look falls into the second in which a crash loop runs",
        ),
        pytest.param(
            third("systemd", **DOWN, **RESTARTS, manifests=ProbeResult(), kubelet=None),
            "etcd.restarts",
            id="a unit that systemd restarts",
        ),
    ],
)
def test_these_are_found_and_nothing_else(observation: HostsObservation, expected: str) -> None:
    assert set(codes(observation)) == set(expected.split())


NO_YAML = ConfigFileFault("/etc/etcd.yml", "is not YAML at line 2: found a tab", line=2)
LOST, GONE, KEEP = QuorumVerdict.LOST_MAY_RETURN, "pod.etcd_missing", "^Do not stop or restart etcd"
BY_SUDO = third(**DOWN, needs_sudo=True, login="ssh admin@10.0.0.3")
HELD_OPEN = third(data=replace(EMPTY, has_deleted_open_files=True))
BEGAN_ANEW, UNIT_BEGAN_ANEW = third(**UNMOUNTED | {"is_running": True}), third("systemd", **UNMOUNTED, unit=UNIT)


@pytest.mark.parametrize(
    ("observation", "code", "says", "never"),
    [
        pytest.param(BY_SUDO, "etcd.down", "ssh admin@10.0.0.3 'sudo sh -c ", "", id="commands reach the node as root"),
        pytest.param(
            ended("cert-file"),
            "cert.expired",
            "'kubeadm certs renew etcd-server'",
            "crictl stop",
            id="etcd takes up a new certificate",
        ),
        pytest.param(
            ended("peer-cert-file"),
            "cert.expired",
            "'kubeadm certs renew etcd-peer'",
            "crictl stop",
            id="for its peers, too",
        ),
        pytest.param(
            ended("etcd-certfile"),
            "cert.expired",
            "renew apiserver-etcd-client'.*crictl stop",
            "",
            id="kube-apiserver does not",
        ),
        pytest.param(
            ended("etcd-certfile", "systemd"),
            "cert.expired",
            "systemctl restart kube-apiserver",
            "kubeadm|crictl",
            id="a unit is told nothing of kubeadm",
        ),
        pytest.param(
            TWO_WITHOUT_CONFIG, "etcd.config_file", "ssh 10.0.0.2 'ls -la /etc'", "", id="a config file is looked for"
        ),
        pytest.param(
            TWO_WITHOUT_CONFIG,
            "etcd.config_file",
            "ssh 10.0.0.1 'cat /etc/etcd.yml'",
            "",
            id="and another node has one",
        ),
        pytest.param(
            third(**NO_CONFIG | {"config_fault": NO_YAML}),
            "etcd.config_file",
            "sed -n 1,4p /etc/etcd.yml",
            "",
            id="a wrong line is shown",
        ),
        pytest.param(
            SITUATIONS[GONE],
            GONE,
            "mv /root/etcd.yaml /etc/kubernetes/manifests/etcd.yaml",
            "",
            id="a moved manifest goes back",
        ),
        pytest.param(SITUATIONS[GONE], GONE, "do not start etcd on this node", "", id="but not where the data is gone"),
        pytest.param(
            without_manifest(misplaced_manifests=("/root/etcd.yaml",)),
            GONE,
            "grep data-dir= /root/etcd.yaml",
            "",
            id="its data is where it says",
        ),
        pytest.param(without_manifest(), GONE, "ls /srv/etcd/member", "", id="or where other nodes have theirs"),
        pytest.param(
            without_manifest(QuorumVerdict.HELD),
            GONE,
            "member remove 3.*kubeadm join ... --control-plane",
            "recover assess",
            id="the old member leaves before its node joins",
        ),
        pytest.param(
            without_manifest(LOST),
            GONE,
            "etcd-dr recover assess",
            "member remove",
            id="nothing is removed without a quorum",
        ),
        pytest.param(FENCED, "recovery.fence", "recover resume r1", "", id="a fence names its recovery"),
        pytest.param(
            HELD_OPEN,
            "data.missing",
            f"{KEEP}.*snapshot save --endpoint https://10.0.0.3:2379",
            "",
            id="open files may be the last copy",
        ),
        pytest.param(third(data=LOGLESS), "data.damaged", KEEP, "", id="without its log etcd would stay down"),
        pytest.param(third(data=LOGLESS, **DOWN), "data.damaged", "", "Do not stop", id="unless it is down"),
        pytest.param(
            third(**UNMOUNTED),
            "data.not_mounted",
            "ssh 10.0.0.3 'mount /var/lib/etcd'",
            "recover plan",
            id="a disk is mounted, not replaced",
        ),
        pytest.param(
            BEGAN_ANEW, "data.not_mounted", "&& timeout 60 crictl stop", "", id="etcd below the mount point starts anew"
        ),
        pytest.param(
            UNIT_BEGAN_ANEW, "data.not_mounted", "&& systemctl restart --no-block etcd.service", "", id="as a unit, too"
        ),
    ],
)
def test_next_step_matches_one_pattern_and_not_the_other(
    observation: HostsObservation, code: str, says: str, never: str
) -> None:
    next_step = found(observation, code).next_step

    assert re.search(says, next_step, re.DOTALL)
    assert not (never and re.search(never, next_step))


@pytest.mark.parametrize("verdict", [None, *QuorumVerdict])
def test_missing_manifest_is_brought_back_where_the_data_is(verdict: QuorumVerdict | None) -> None:
    """From the companions, or from another node. What kubeadm would write there begins a second cluster."""
    said = found(without_manifest(verdict), GONE).next_step

    assert "--companions ./companions" in said
    assert "ssh 10.0.0.1 'cat /etc/kubernetes/manifests/etcd.yaml'" in said
    assert "init phase etcd" not in said + finding_codes()[GONE].remedy


@pytest.mark.parametrize(
    ("place", "path", "command"),
    [
        ("/etc/etcd.env, line 4", "/etc/etcd.env", "grep -n -i force.new.cluster /etc/etcd.env"),
        ("etcd's flags or environment variables", "", "cat /etc/kubernetes/manifests/etcd.yaml"),
    ],
)
def test_force_flag_hint_searches_the_file_only_if_it_is_known(place: str, path: str, command: str) -> None:
    observation = third(etcd=replace(setup(3), forces_new_cluster=place, force_flag_file=path))

    finding = found(observation, "etcd.forces_new_cluster")

    assert command in finding.next_step
    assert place not in finding.next_step
    assert finding.evidence == {"place": place}


def test_summary_names_what_was_seen() -> None:
    """kubeadm's apiserver-etcd-client ends with the others, and etcd is healthy all the while."""
    path, ignored = "/etc/kubernetes/pki/apiserver-etcd-client.crt", "--quota-backend-bytes=9 (in force: 8)"
    client = replace(certificate(3, "etcd-certfile", not_after=YESTERDAY, issuer_key_id="beef"), path=path)
    with_client = third(certificates=(*certificates(3), client))

    assert path in found(with_client, "cert.expired").summary
    assert path in found(with_client, "cert.foreign").summary
    assert ignored in found(third(etcd=replace(CONFIGURED, ignored=(ignored,))), "etcd.flags").summary
    assert "member data was found in /srv/member" in found(MOVED, "data.missing").summary


@pytest.mark.parametrize(
    ("other_data", "has_other_copy"),
    [
        pytest.param(EMPTY, False, id="other nodes are empty"),
        pytest.param(None, False, id="data of other nodes is unknown"),
        pytest.param(data(1, is_unused=True), False, id="other nodes are newly initialized"),
        pytest.param(data(1), True, id="another node has data"),
    ],
)
def test_newly_initialized_files_do_not_count_as_data_on_another_node(
    other_data: DataState | None, has_other_copy: bool
) -> None:
    observation = seen(
        node(1, data=other_data, **DOWN),
        node(2, data=EMPTY, **DOWN),
        node(3, data=data(3, is_unused=True), **DOWN),
    )

    [finding] = [each for each in evaluate(observation) if (each.code, each.member) == ("data.missing", "cp3")]

    assert "contains only newly initialized files" in finding.summary
    assert ("other node still has data" in finding.next_step) is has_other_copy
    assert ("plan a restore from a snapshot" in finding.next_step) is not has_other_copy


def test_nothing_known_is_no_healthy_cluster() -> None:
    assert {each.severity for each in evaluate(seen(dead(1), dead(2), dead(3), members=()))} == {Severity.CRITICAL}


@pytest.mark.parametrize("cause", CAUSES, ids=lambda cause: cause.name)
def test_what_a_running_member_said_before_its_last_start_is_over(cause: LogCause) -> None:
    assert codes(logged(*ETCD_LOGS[cause.name], STARTS, "ready to serve client requests", running=True)) == []


def test_open_downgrade_is_read_from_the_nodes_where_members_do_not_tell_it() -> None:
    """It is said once, and of 3.6 the members say it themselves."""
    versions = StoredVersions(cluster="3.5.0", downgrade_to="3.4.0")
    bent = third(records=MemberRecords(3, DatabasePeek(1000, 2000, 5, versions=versions)))
    newer = replace(bent, nodes=tuple(replace(each, etcd_version="3.6.7") for each in bent.nodes))
    told = Finding("etcd.downgrade_open", Severity.CRITICAL, "open", "End it.")

    assert found(bent, "etcd.downgrade_open").severity is Severity.CRITICAL
    assert "etcd.downgrade_open" not in codes(newer)
    assert codes(replace(bent, health=(told,))).count("etcd.downgrade_open") == 1


def test_nodes_tell_where_etcd_serves_the_pages_that_health_did_not_find() -> None:
    """With a command for each, as they often answer on the node only."""
    unread = Finding("metrics.unread", Severity.INFO, "disks were not looked at", "Look from the member's own machine.")
    told = setup(3, **{"listen-metrics-urls": "http://127.0.0.1:2381,http://10.0.0.3:2381"})

    [finding] = evaluate(replace(third(etcd=told), health=(unread,)))

    assert "curl -s http://127.0.0.1:2381/metrics" in finding.next_step
    assert evaluate(replace(seen(), health=(unread,))) == (unread,)


def test_worst_comes_first_and_health_is_behind_the_nodes() -> None:
    """A cause on a node is read before what follows from it."""
    health = Finding("quorum.lost", Severity.CRITICAL, "no quorum", "Bring members back.")

    bent = third(has_swap=True, fences=("/etc/kubernetes/etcd-dr-r1/etcd.yaml",))
    findings = evaluate(replace(bent, health=(health,)))

    assert [f.code for f in findings] == ["recovery.fence", "quorum.lost", "host.swap"]


@pytest.mark.parametrize("code", ["etcd.unreachable", "etcd.timeout", "etcd.tls", "etcd.denied"])
def test_log_is_read_of_members_that_do_not_answer_and_of_none_that_refuses_our_login(code: str) -> None:
    read = unreachable_members(judged(f"silence m2 code={code}"))

    assert list(read) == ([] if code == "etcd.denied" else [endpoint_of("m2")])


@pytest.mark.parametrize(
    ("cause", "reason"),
    [("log.flag_unknown", "; the etcd log shows that a flag is invalid"), ("log.slow_disk", "")],
)
def test_only_what_ends_a_member_is_the_reason_of_its_silence(cause: str, reason: str) -> None:
    report = judged("silence m2")
    etcd = replace(LAUNCH, member_name="m2", settings={"name": "m2", "advertise-client-urls": endpoint_of("m2")})
    stopped = NodeReport("node-2", etcd=etcd, log_tail=ETCD_LOGS[cause] * 2, is_running=False)

    told = with_log_causes(report, HostsObservation(report.taken_at, platform="systemd", nodes=(stopped,)))

    [before], [after] = report.by_code("member.unreachable"), told.by_code("member.unreachable")
    assert after.summary == before.summary + reason
