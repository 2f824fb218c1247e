"""`doctor` and a recovery assessment must report the same facts and the same problem for a damaged node.

The node is simulated with files, which the real scripts read. Its member is the only one in the cluster, and does not
respond.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import Any

import pytest

from builders.recovery import wal_header
from etcd_dr.adapters.nodes.scripts import READ_PART
from etcd_dr.adapters.programs import ProgramResult
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberAssessment, MemberVerdict, NodeInspection
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.errors import NodeDenied, NodeUnreachable
from fakes.bolt_file import BoltFile
from fakes.clock import START_TIME
from fakes.etcd_database import EtcdDatabase
from fakes.observations import healthy, with_unreachable
from real.peers.stub_node import ShellWithLogin, StubNode, shell_with_mounts

MEMBER_ID = 0x8E9E05C52164694D  # the member ID in the fake database
CLUSTER_ID = 0xC1
WAL = wal_header(MEMBER_ID, CLUSTER_ID)
TIMEOUT_SECONDS = 60.0
START_LINE = '{"level":"info","msg":"starting an etcd server"}'
FATAL_LINE = '{"level":"fatal","msg":"an unrecognized error"}'
DATA_FINDINGS = {"data.missing", "data.damaged", "data.not_mounted", "disk.full", "disk.inodes"}


class StoppedNode(StubNode):
    """A stopped member with intact data. `mounts` is a shell command that runs in each script's mount namespace."""

    def __init__(self, directory: Path, mounts: str = "") -> None:
        path = f"PATH=BIN:{os.environ['PATH']}"
        super().__init__(
            directory, *(shell_with_mounts(mounts, then=f'env "{path}" sh') if mounts else ("env", path, "sh"))
        )
        self.container_data_dir = str(self.data)  # a unique path, so that no other etcd process matches
        self.database = self.data / "member" / "snap" / "db"
        self.wal = self.data / "member" / "wal" / "0000000000000000-0000000000000000.wal"
        self.create_data_directory()
        self.data.chmod(0o700)
        self.database.write_bytes(EtcdDatabase.with_keys(9).to_bytes())
        self.wal.write_bytes((WAL + b"an entry").ljust(8192, b"\0"))
        self.set_log("the last log line")
        self.write_etcd_manifest("--initial-advertise-peer-urls=https://m1.example:2380")

    def set_log(self, *lines: str) -> None:
        """Set the log of etcd's container."""
        log = self.directory / "log"
        log.write_text("\n".join(lines))
        self.stub_program(
            "crictl", f"case $* in *json*) echo '{{\"containers\": []}}';; *logs*) cat {log};; *) echo x;; esac"
        )

    def remove(self, part: str = "") -> None:
        shutil.rmtree(self.data / part)

    def bootstrap_empty(self) -> None:
        self.database.write_bytes(bytes(BoltFile({b"meta": {}}).data))
        self.wal.write_bytes(WAL.ljust(8192, b"\0"))

    def log_failed_start(self, error: str) -> None:
        """Log a failed start, after an unrelated error from the previous run that must be ignored."""
        self.set_log("no space left on device", START_LINE, error)

    def change_peer_port(self) -> None:
        self.write_etcd_manifest(
            "--initial-advertise-peer-urls=https://m1.example:2390", "--listen-peer-urls=https://0.0.0.0:2390"
        )

    def fail(self, program: str, message: str) -> None:
        self.stub_program(program, f"echo '{program}: {message}' >&2; exit 2")


@pytest.fixture
def node(tmp_path: Path) -> StoppedNode:
    return StoppedNode(tmp_path)


@pytest.fixture
def unmounted_node(tmp_path: Path) -> StoppedNode:
    """A node whose fstab lists a data disk that is not mounted."""
    fstab = tmp_path / "fstab"
    fstab.write_text(f"/dev/sdb1 {tmp_path / 'etcd'} ext4 defaults 0 2\n")
    return StoppedNode(tmp_path, f"[ -e /etc/fstab ] || touch /etc/fstab; mount --bind {fstab} /etc/fstab")


def shared_facts(report: NodeReport) -> tuple[object, ...]:
    """Return the facts on which both reports must agree.

    The data's creation time is excluded, because the tmpfs tests copy the data again for each script.
    """
    data = report.data and replace(report.data, created_at=None)
    return (
        report.is_running,
        report.etcd,
        report.etcd_version,
        data,
        report.missing_disk,
        report.addresses,
        report.log_tail,
    )


def findings(report: NodeReport) -> dict[str, str]:
    """Return the findings of `doctor` by code."""
    observation = HostsObservation(START_TIME, platform="static-pod", nodes=(report,))
    return {finding.code: str(finding) for finding in evaluate(observation)}


def assess_member(report: NodeReport) -> MemberAssessment:
    inspection = NodeInspection("cp1", "here", ProbeResult(report))
    cluster = with_unreachable(healthy(1), "m1")
    [member] = assess(AssessmentInput("prod", KUBEADM, START_TIME, cluster, inspections=(inspection,))).members
    return member


def assert_diagnosis(node: StoppedNode, *, finding: str, verdict: MemberVerdict, cause: Cause = Cause.NONE) -> None:
    """Check the finding of `doctor` and the verdict of a recovery, and that both are based on the same facts."""
    doctor_report = node.examine(deadline=TIMEOUT_SECONDS)
    recovery_report = node.node().inspect(deadline=TIMEOUT_SECONDS)
    assert shared_facts(doctor_report) == shared_facts(recovery_report)

    codes = set(findings(doctor_report))
    assert finding in codes
    assert codes & DATA_FINDINGS <= {finding}

    member = assess_member(recovery_report)
    assert member.verdict is verdict, member.evidence
    assert member.cause is cause, member.evidence


@pytest.mark.suite("integration")
def test_detects_a_stopped_member(node: StoppedNode) -> None:
    assert_diagnosis(node, finding="etcd.down", verdict=MemberVerdict.DOWN)


@pytest.mark.suite("integration")
def test_detects_a_missing_data_directory(node: StoppedNode) -> None:
    node.remove()

    assert_diagnosis(node, finding="data.missing", verdict=MemberVerdict.WIPED)


def test_detects_an_empty_data_directory(node: StoppedNode) -> None:
    node.remove("member")

    assert_diagnosis(node, finding="data.missing", verdict=MemberVerdict.WIPED)


@pytest.mark.suite("integration")
def test_detects_a_renamed_member_directory(node: StoppedNode) -> None:
    (node.data / "member").rename(node.data / "old")

    assert_diagnosis(node, finding="data.missing", verdict=MemberVerdict.WIPED)


@pytest.mark.suite("integration")
def test_detects_a_member_that_was_bootstrapped_again_empty(node: StoppedNode) -> None:
    node.bootstrap_empty()

    assert_diagnosis(node, finding="data.missing", verdict=MemberVerdict.WIPED)


def test_detects_an_unmounted_disk(unmounted_node: StoppedNode) -> None:
    unmounted_node.remove("member")

    assert_diagnosis(unmounted_node, finding="data.not_mounted", verdict=MemberVerdict.UNKNOWN)


@pytest.mark.suite("integration")
def test_detects_an_unmounted_disk_with_new_data_in_its_mount_point(unmounted_node: StoppedNode) -> None:
    unmounted_node.bootstrap_empty()

    assert_diagnosis(unmounted_node, finding="data.not_mounted", verdict=MemberVerdict.UNKNOWN)


@pytest.mark.parametrize(
    ("data_link", "mount_point"),
    [
        pytest.param("", "link/etcd", id="link in the mount point"),
        pytest.param("disk/etcd/data", "disk", id="data directory links two levels into the disk"),
        pytest.param("link/my disk/etcd/data", r"my\040disk", id="several links and a space"),
    ],
)
@pytest.mark.suite("integration")
def test_detects_an_unmounted_disk_behind_symbolic_links(
    unmounted_node: StoppedNode, tmp_path: Path, data_link: str, mount_point: str
) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    (tmp_path / "fstab").write_text(f"/dev/sdb1 {tmp_path / mount_point} ext4 defaults 0 2\n")
    unmounted_node.remove("" if data_link else "member")
    if data_link:
        (tmp_path / mount_point.replace(r"\040", " ")).mkdir()
        unmounted_node.data.symlink_to(data_link)

    assert_diagnosis(unmounted_node, finding="data.not_mounted", verdict=MemberVerdict.UNKNOWN)


@pytest.mark.suite("integration")
def test_mounted_disk_behind_a_symbolic_link_is_not_reported(unmounted_node: StoppedNode, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("/")
    (tmp_path / "fstab").write_text(f"/dev/sda1 {tmp_path / 'link'} ext4 defaults 0 2\n")
    unmounted_node.remove("member")

    assert_diagnosis(unmounted_node, finding="data.missing", verdict=MemberVerdict.WIPED)


def test_detects_a_missing_wal(node: StoppedNode) -> None:
    node.wal.unlink()

    assert_diagnosis(node, finding="data.damaged", verdict=MemberVerdict.DAMAGED)


@pytest.mark.suite("integration")
def test_detects_a_zeroed_wal(node: StoppedNode) -> None:
    node.wal.write_bytes(bytes(8192))

    assert_diagnosis(node, finding="data.damaged", verdict=MemberVerdict.DAMAGED)


@pytest.mark.suite("integration")
def test_detects_a_missing_database(node: StoppedNode) -> None:
    node.database.unlink()

    assert_diagnosis(node, finding="data.damaged", verdict=MemberVerdict.DOWN)


@pytest.mark.suite("integration")
def test_detects_a_zeroed_database(node: StoppedNode) -> None:
    node.database.write_bytes(bytes(8192))

    assert_diagnosis(node, finding="data.damaged", verdict=MemberVerdict.DAMAGED)


@pytest.mark.suite("integration")
def test_detects_disk_errors(node: StoppedNode) -> None:
    node.fail("ls", "Input/output error")

    assert_diagnosis(node, finding="data.damaged", verdict=MemberVerdict.DAMAGED)


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("tmpfs_option", "finding"),
    [pytest.param("size=1m", "disk.full", id="no space"), pytest.param("nr_inodes=6", "disk.inodes", id="no inodes")],
)
def test_detects_a_full_disk(tmp_path: Path, tmpfs_option: str, finding: str) -> None:
    data = tmp_path / "etcd"
    copy = f"{data}-$$"
    mounts = f"cp -a {data} {copy}; mount -t tmpfs -o {tmpfs_option} tmpfs {data}; cp -a {copy}/. {data}; rm -r {copy}"
    node = StoppedNode(tmp_path, mounts)

    assert_diagnosis(node, finding=finding, verdict=MemberVerdict.DOWN, cause=Cause.DISK_FULL)


def test_detects_a_failed_start(node: StoppedNode) -> None:
    node.log_failed_start(FATAL_LINE)

    assert_diagnosis(node, finding="etcd.down", verdict=MemberVerdict.DOWN, cause=Cause.MANIFEST_WRONG)


@pytest.mark.suite("integration")
def test_detects_a_port_conflict(node: StoppedNode) -> None:
    node.log_failed_start("listen tcp :2380: bind: address already in use")

    assert_diagnosis(node, finding="log.address", verdict=MemberVerdict.DOWN, cause=Cause.MANIFEST_WRONG)


@pytest.mark.suite("integration")
def test_detects_a_changed_peer_address(node: StoppedNode) -> None:
    node.change_peer_port()

    assert_diagnosis(node, finding="etcd.readdressed", verdict=MemberVerdict.DOWN, cause=Cause.ADDRESS_CHANGED)


@pytest.mark.suite("integration")
def test_detects_an_address_that_the_node_has_lost(node: StoppedNode) -> None:
    node.write_etcd_manifest("--listen-peer-urls=https://192.0.2.1:2380")  # No host has this address (RFC 5737).
    report = node.examine(deadline=TIMEOUT_SECONDS)
    if 4 not in report.checked_ip_versions:
        pytest.skip("this machine can bind any address")

    assert_diagnosis(node, finding="host.address_lost", verdict=MemberVerdict.DOWN, cause=Cause.ADDRESS_LOST)
    assert report.etcd is not None
    assert report.etcd.listener_files == (str(node.manifests / "etcd.yaml"),)


@pytest.mark.suite("integration")
def test_detects_force_new_cluster(node: StoppedNode) -> None:
    node.write_etcd_manifest("--force-new-cluster")

    assert_diagnosis(
        node, finding="etcd.forces_new_cluster", verdict=MemberVerdict.DOWN, cause=Cause.FORCES_NEW_CLUSTER
    )


@contextlib.contextmanager
def running(node: StoppedNode) -> Iterator[None]:
    """Run a process named etcd that keeps the database and the WAL open."""
    (node.directory / "running").mkdir()
    program = shutil.copy2("/bin/sh", node.directory / "running" / "etcd")
    opens = f'exec 3< "{node.database}" 4< "{node.wal}"; exec "$0" -c "echo serves; read -r _" etcd "--data-dir=$1"'
    command = ["sh", "-c", opens, program, node.container_data_dir]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"serves\n"
        yield  # the process exits when its stdin is closed


@pytest.mark.parametrize(
    ("deleted", "code", "cause"),
    [
        pytest.param("", "", Cause.NONE, id="nothing deleted"),
        pytest.param("member", "data.missing", Cause.FILES_GONE, id="all files deleted"),
        pytest.param("member/snap", "data.damaged", Cause.FILES_GONE, id="database deleted"),
        pytest.param("member/wal", "data.damaged", Cause.NONE, id="WAL deleted, database still usable"),
    ],
)
def test_reports_agree_on_the_deleted_files_of_a_running_member(
    deleted: str, code: str, cause: Cause, tmp_path: Path
) -> None:
    """`doctor` runs first and is read-only, so it must not recreate a directory, even to keep etcd running."""
    node = StoppedNode(tmp_path)
    with running(node):
        if deleted:
            node.remove(deleted)
        doctor_report = node.examine(deadline=TIMEOUT_SECONDS)
        was_recreated = bool(deleted) and (node.data / deleted).exists()
        recovery_report = node.node().inspect(deadline=TIMEOUT_SECONDS)

    assert not was_recreated
    assert doctor_report.is_running is recovery_report.is_running is True
    assert doctor_report.data is not None
    assert recovery_report.data is not None
    assert doctor_report.data.has_deleted_open_files == recovery_report.data.has_deleted_open_files
    assert doctor_report.data.deleted_database_bytes == recovery_report.data.deleted_database_bytes
    assert doctor_report.data.damage == recovery_report.data.damage
    by_code = findings(doctor_report)
    member = assess_member(recovery_report)
    assert [finding for finding in by_code if finding.startswith("data.")] == ([code] if code else [])
    assert member.cause is cause
    assert not deleted or "Do not stop" in by_code[code]


def test_detects_a_changed_peer_address_of_a_running_member(node: StoppedNode) -> None:
    """If all nodes restart with new addresses, no member responds, and only the database has the old address."""
    node.change_peer_port()
    with running(node):
        doctor_report = node.examine(deadline=TIMEOUT_SECONDS)
        recovery_report = node.node().inspect(deadline=TIMEOUT_SECONDS)

    assert shared_facts(doctor_report) == shared_facts(recovery_report)
    assert "etcd.readdressed" in findings(doctor_report)
    assert assess_member(recovery_report).cause is Cause.ADDRESS_CHANGED


class PageRead(Enum):
    SUCCEEDS = auto()
    TIMES_OUT = auto()
    TORN_BY_WRITE = auto()


def shell_with_page_reads(*reads: PageRead) -> type[ShellWithLogin]:
    """Return a shell class whose database page reads have these outcomes. The last outcome repeats."""
    outcomes = itertools.chain(reads, itertools.repeat(reads[-1]))

    class UnreliableShell(ShellWithLogin):
        def run(self, script: str, *arguments: str, **options: Any) -> ProgramResult:
            outcome = next(outcomes) if script == READ_PART else PageRead.SUCCEEDS
            if outcome is PageRead.TIMES_OUT:
                raise NodeUnreachable("timed out", subject=self.node)
            result = super().run(script, *arguments, **options)
            return replace(result, output=bytes(len(result.output))) if outcome is PageRead.TORN_BY_WRITE else result

    return UnreliableShell


def test_doctor_reports_the_data_directory_if_page_reads_time_out(node: StoppedNode) -> None:
    """Each page needs a separate round trip, so page reads are the first to fail on a slow connection."""
    node.shell = shell_with_page_reads(PageRead.TIMES_OUT)

    report = node.examine(deadline=TIMEOUT_SECONDS)

    assert report.failure is None
    assert report.data is not None
    assert report.data.is_complete
    assert report.data.damage == ""
    assert report.data.peek is None


@pytest.mark.parametrize(
    ("retry", "has_peek"),
    [
        pytest.param(PageRead.SUCCEEDS, True, id="retry succeeds"),
        pytest.param(PageRead.TIMES_OUT, False, id="retry times out"),
    ],
)
def test_retries_a_torn_read_and_keeps_the_other_facts(node: StoppedNode, retry: PageRead, has_peek: bool) -> None:
    """Otherwise, a member that has just started on an empty disk would appear to have unknown data."""
    node.shell = shell_with_page_reads(PageRead.TORN_BY_WRITE, retry)

    data = node.node().inspect(deadline=TIMEOUT_SECONDS).data

    assert data is not None
    assert data.has_wal
    assert (data.peek is not None) is has_peek


def test_reports_an_invalid_manifest_without_raising(tmp_path: Path) -> None:
    node = StoppedNode(tmp_path)
    node.write_manifest("kube-apiserver.yaml", ["kube-apiserver"], pod="kube-apiserver")
    (node.manifests / "etcd.yaml").write_text("kind: Pod\nspec: [\n")

    report = node.node().inspect(deadline=TIMEOUT_SECONDS)

    assert report.etcd is None
    assert report.data is None
    assert list(report.writers) == ["kube-apiserver"]
    assert "etcd.yaml" in report.problem


def test_permission_error_is_not_reported_as_missing_data(tmp_path: Path) -> None:
    """Otherwise, every member would appear lost to an unprivileged user."""
    node = StoppedNode(tmp_path)
    node.fail("ls", "Permission denied")

    doctor_report = node.examine(deadline=TIMEOUT_SECONDS)

    with pytest.raises(NodeDenied):
        node.node().inspect(deadline=TIMEOUT_SECONDS)
    assert doctor_report.data is None
    assert "host.denied" in findings(doctor_report)
    assert not any(code.startswith("data.") for code in findings(doctor_report))


@pytest.mark.parametrize(
    ("script", "hides_flags"),
    [
        pytest.param("exec /opt/etcd --initial-cluster-state=new --force-new-cluster", True, id="drops the flags"),
        pytest.param('exec /opt/etcd "$@"', False, id="forwards the flags"),
    ],
)
def test_reports_agree_on_a_systemd_unit_with_a_wrapper_script(script: str, hides_flags: bool, tmp_path: Path) -> None:
    node = StoppedNode(tmp_path)
    node.stub_program("etcd", f"touch {tmp_path}/started\n{script}")
    variables = tmp_path / "etcd.env"
    variables.write_text(f"ETCD_DATA_DIR={node.data}\nETCD_NAME=m1\n")
    command = f"{node.bin}/etcd --wal-dir=member/wal --force-new-cluster"
    properties = (
        f"LoadState=loaded\nActiveState=failed\nMainPID=0\nWorkingDirectory={node.data}\n"
        f"ExecStart={{ path={node.bin}/etcd ; argv[]={command} ; ignore_errors=no }}\n"
        f"EnvironmentFiles={variables} (ignore_errors=no)"
    )
    unit_file = f"# /etc/systemd/system/etcd.service\n[Service]\nExecStart={command}"
    node.stub_program(
        "systemctl", f"case $1 in cat) cat <<'END'\n{unit_file}\nEND\n;; *) cat <<'END'\n{properties}\nEND\n;; esac"
    )
    timestamp = "2026-08-20T05:00:00+0200"
    node.stub_program(
        "journalctl", f"echo '{timestamp} m1 etcd[7]: rejected connection'; echo '{timestamp} m1 etcd[7]: {FATAL_LINE}'"
    )

    doctor_report = node.systemd_node().examine(deadline=TIMEOUT_SECONDS)
    recovery_report = node.systemd_node().inspect(deadline=TIMEOUT_SECONDS)

    assert shared_facts(doctor_report) == shared_facts(recovery_report)
    assert doctor_report.log_tail == (f"{timestamp} {FATAL_LINE}",)
    assert recovery_report.clock is not None
    assert doctor_report.etcd is not None
    assert doctor_report.data is not None
    assert doctor_report.data.is_complete is True
    assert doctor_report.data.damage == ""
    assert not (tmp_path / "started").exists(), "running a wrapper that drops --version would start etcd"
    expected_location = f"{node.bin}/etcd, line 3" if hides_flags else "/etc/systemd/system/etcd.service, line 2"
    assert doctor_report.etcd.forces_new_cluster == expected_location
    assert bool(doctor_report.etcd.problem) is hides_flags


def test_stopped_member_is_awaited_at_its_configured_client_url_instead_of_the_registered_one(
    node: StoppedNode,
) -> None:
    new_url = "https://new.example:2379"
    node.write_etcd_manifest(f"--advertise-client-urls={new_url}")
    [failed] = with_unreachable(healthy(1), "m1").endpoints
    endpoints = (replace(failed, endpoint="https://m1.example:2379"), replace(failed, endpoint=new_url))
    inspection = NodeInspection("cp1", "here", ProbeResult(node.node().inspect(deadline=TIMEOUT_SECONDS)))
    cluster = replace(healthy(1), endpoints=endpoints)

    [member] = assess(AssessmentInput("prod", KUBEADM, START_TIME, cluster, inspections=(inspection,))).members

    assert member.client_urls == ("https://m1.example:2379",)
    assert member.endpoint == new_url
