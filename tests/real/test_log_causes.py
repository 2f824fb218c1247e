"""Reproduces each cause in domain/health/log_causes.py with a real member, and applies the recommended fix.

Damaged data requires a recovery, which the end-to-end recovery tests cover.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.errors import EtcdError, MemberUnreachable
from fakes.etcd_section import create_authority
from fakes.loopback import server_tls
from real.full_database import put_unless_full
from real.member_log import (
    REQUEST_SECONDS,
    LogDiagnosis,
    SmallDisk,
    assert_starts_cleanly,
    change_member,
    diagnose_log,
    doctor_codes,
    form_cluster,
    new_member,
    start_and_expect_exit,
    start_until_healthy,
    wait_for_log_finding,
    wait_until_exited,
    wrapped_with,
)
from real.peers.local_cluster import EtcdBinaries, EtcdProcess, LocalCluster, find_etcd_binaries, revision_of
from real.peers.page_server import PageServer, raw_response
from real.snapshot_harness import compact_with_retries

pytestmark = [pytest.mark.suite("integration"), pytest.mark.every_etcd]

StartCluster = Callable[..., LocalCluster]
PAGE_BYTES = 4096
NOW = datetime.now(UTC)
HOUR = timedelta(hours=1)


@pytest.fixture
def start_cluster(fresh_cluster: Callable[..., LocalCluster], etcd_binaries: EtcdBinaries) -> StartCluster:
    return partial(form_cluster, fresh_cluster, etcd_binaries)


def misconfigured(code: str) -> LogDiagnosis:
    """Return the expected diagnosis for a member with invalid settings."""
    return LogDiagnosis((code,), Cause.MANIFEST_WRONG)


def diagnose_failed_start(member: EtcdProcess, **changes: Any) -> LogDiagnosis:
    """Clear the log, start the member with changed settings, and diagnose the failure."""
    member.kill()
    member.log.unlink(missing_ok=True)
    return start_and_expect_exit(member, **changes)


def test_diagnoses_invalid_settings(start_cluster: StartCluster) -> None:
    """A healthy member has no findings while it runs, after it stops, or after its settings are fixed."""
    cluster = start_cluster()
    [member] = cluster.members
    assert diagnose_log(member) == LogDiagnosis()
    member.stop()
    assert diagnose_log(member) == LogDiagnosis()
    server_files = member.settings.server_tls
    client_files = cluster.client_tls
    empty = client_files.ca.with_name("empty.crt")
    missing = client_files.ca.with_name("gone")
    empty.touch()
    flags = {
        "--experimental-of-another-version": "log.flag_unknown",
        "--heartbeat-interval=soon": "log.flag_unknown",
        "--heartbeat-interval=5000": "log.flag_unknown",
        "--listen-client-urls=https://etcd.example:2379": "log.flag_unknown",
        "--log-level=loud": "log.flag_unknown",
        "--listen-peer-urls=https://192.0.2.1:2380": "log.address",  # No host has this address (RFC 5737).
        f"--config-file={missing}.yaml": "log.file_missing",
    }
    files: dict[str, dict[str, TlsFiles]] = {
        "missing certificate": {"server_tls": replace(server_files, certificate=missing.with_suffix(".crt"))},
        "missing CA": {"server_tls": replace(server_files, ca=missing.with_suffix(".pem"))},
        "missing peer key": {"peer_tls": replace(server_files, key=missing.with_suffix(".key"))},
        "mismatched server key": {"server_tls": replace(server_files, key=client_files.key)},
        "mismatched peer key": {"peer_tls": replace(server_files, key=client_files.key)},
        "empty peer certificate": {"peer_tls": replace(server_files, certificate=empty)},
    }

    for flag, code in flags.items():
        assert diagnose_failed_start(member, flags=(*member.settings.flags, flag)) == misconfigured(code), flag
    for name, change in files.items():
        assert diagnose_failed_start(member, **change) == misconfigured("log.file_missing"), name
    member.wipe()
    for peers in ({"another": member.settings.peer_url}, {member.name: member.endpoint}):
        assert diagnose_failed_start(member, initial_cluster=peers) == misconfigured("log.initial_cluster"), peers

    assert_starts_cleanly(member)


def test_diagnoses_a_port_in_use_a_memory_limit_and_missing_permissions(start_cluster: StartCluster) -> None:
    """A failed mmap does not indicate damage. Root ignores file permissions unless its capabilities are dropped."""
    [member] = start_cluster().members
    member.kill()
    assert diagnose_log(member) == LogDiagnosis()

    with socket.create_server(("127.0.0.1", member.settings.peer_port)):
        assert diagnose_failed_start(member) == misconfigured("log.address")
    with wrapped_with(member, "prlimit", f"--as={4 << 30}"):
        assert diagnose_failed_start(member) == LogDiagnosis(("log.memory",))
    with wrapped_with(member, *(["setpriv", "--bounding-set=-all"] if os.geteuid() == 0 else ["env"])):
        for path in (member.data_dir / "member/snap/db", member.data_dir / "member/wal", member.data_dir):
            mode = path.stat().st_mode
            path.chmod(0)
            diagnosis = diagnose_failed_start(member)
            path.chmod(mode)
            assert diagnosis == misconfigured("log.permission"), path

    assert_starts_cleanly(member)


@pytest.mark.suite("monitoring")
def test_diagnoses_a_read_only_or_full_disk(start_cluster: StartCluster) -> None:
    """etcd logs that it cannot read its WAL, but the data is intact. It starts again after disk space is freed."""
    [member] = start_cluster().members
    full = LogDiagnosis(("log.disk_full",), Cause.DISK_FULL)
    member.kill()
    with SmallDisk(member.data_dir, megabytes=400) as disk, wrapped_with(member, *disk.enter):
        disk.remount("ro")
        assert diagnose_failed_start(member) == misconfigured("log.permission")
        disk.remount("rw")
        disk.fill()
        assert diagnose_failed_start(member) == full
        disk.free_space()
        assert_starts_cleanly(member)

        disk.fill()
        with member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway, contextlib.suppress(EtcdError):
            while True:
                gateway.put(b"/large", bytes(500_000))
        wait_until_exited(member)
        assert diagnose_log(member) == full
        disk.free_space()
        assert_starts_cleanly(member)
        member.kill()


@pytest.mark.suite("upgrades")
def test_diagnoses_a_binary_that_is_older_than_the_data(
    start_cluster: StartCluster, etcd_binaries: EtcdBinaries
) -> None:
    """The failed start does not damage the data, so the newer binary still starts."""
    older = [
        binaries for binaries in find_etcd_binaries(os.environ) if binaries.release[:2] < etcd_binaries.release[:2]
    ]
    if not older:
        pytest.skip("no older minor version of etcd is installed")
    member = start_cluster(durable=True).members[0]  # etcd 3.4 has no flag to disable fsync.
    member.stop()  # A clean shutdown writes the version to the database, not only to the WAL.
    member.binaries = older[-1]

    assert start_and_expect_exit(member) == misconfigured("log.downgrade"), member.log_tail(lines=12)

    member.binaries = etcd_binaries
    assert_starts_cleanly(member)


def test_diagnoses_an_exceeded_quota_until_the_alarm_is_disarmed(start_cluster: StartCluster) -> None:
    """Since 3.6, a member logs nothing if it rejects a write directly, so the test writes through another member."""
    cluster = start_cluster(size=2)
    other, full = cluster.members
    full.kill()
    full.settings = replace(full.settings, flags=(*full.settings.flags, f"--quota-backend-bytes={2 << 20}"))
    start_until_healthy(full)

    with (
        other.gateway(timeout_seconds=REQUEST_SECONDS) as writer,
        full.gateway(timeout_seconds=REQUEST_SECONDS) as gateway,
    ):
        while put_unless_full(writer, b"/large", bytes(500_000)):
            pass
        wait_for_log_finding(full, "log.quota")
        diagnosis = diagnose_log(full)

        compact_with_retries(gateway, revision_of(gateway.call_with_retries("/v3/kv/range", {"key": "AA=="})))
        gateway.call("/v3/maintenance/defragment", {})
        for alarm in gateway.call_with_retries("/v3/maintenance/alarm", {"action": "GET"})["alarms"]:
            gateway.call_with_retries("/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})

        assert diagnosis == LogDiagnosis(("log.quota",), Cause.NO_SPACE)
        assert put_unless_full(writer, b"/small", b"")
        assert diagnose_log(full) == LogDiagnosis()


def test_diagnoses_a_member_as_it_joins_is_promoted_and_is_removed(start_cluster: StartCluster) -> None:
    """`--initial-cluster` must list exactly the current members. Older releases do not log the learner status."""
    cluster = start_cluster()
    member = new_member(cluster, "m2")
    nonexistent = {"m3": f"https://127.0.0.1:{free_ports(1)[0]}"}
    for peers in (member.settings.initial_cluster, {"m2": member.settings.peer_url}):
        assert diagnose_failed_start(member, initial_cluster={**peers, **nonexistent}) == misconfigured(
            "log.initial_cluster"
        )

    for _ in range(2):
        member.kill()
        start_until_healthy(member)
        assert diagnose_log(member) == LogDiagnosis(
            ("log.learner",) if "added-peer-is-learner" in member.log.read_text() else ()
        )
    change_member(cluster, "promote", member)
    member.wait_until(lambda: not doctor_codes(member), deadline_seconds=60)
    member.kill()
    assert_starts_cleanly(member)

    change_member(cluster, "remove", member)
    wait_until_exited(member)
    assert diagnose_log(member) == LogDiagnosis(("log.removed",), is_removed=True)
    member.wipe()
    start_until_healthy(new_member(cluster, "m2"))


def test_diagnoses_a_lost_data_directory_and_a_cluster_id_mismatch(start_cluster: StartCluster) -> None:
    """A member with an empty data directory exits if its peers report that it has already been bootstrapped."""
    cluster = start_cluster(size=2)
    first, second = cluster.members
    assert start_and_expect_exit(second, data_dir=cluster.directory / "not-mounted") == LogDiagnosis(
        ("log.already_bootstrapped",)
    )
    assert_starts_cleanly(second)
    second.wipe()
    first.kill()
    second.settings = replace(second.settings, cluster_token="another")

    first.start()
    second.start()

    for member in cluster.members:
        assert wait_for_log_finding(member, "log.cluster_id") == ("log.cluster_id",)


def respond_with_slow_clock(path: str) -> bytes:
    """Respond to a peer probe with a clock that is one minute slow (github.com/xiang90/probing, server.go)."""
    body = {"OK": True, "Now": (datetime.now(UTC) - timedelta(minutes=1)).isoformat()}
    return raw_response(json.dumps(body), status=200 if path == "/raft/probing" else 404, headers="Connection: close")


@pytest.mark.suite("monitoring")
def test_diagnoses_clock_skew(start_cluster: StartCluster) -> None:
    """All local processes share one clock, so an HTTP server acts as the peer with the skewed clock."""
    [member] = start_cluster().members
    tls = server_tls(member.settings.peer_tls)

    with (
        PageServer(respond_with_slow_clock, tls=tls) as other,
        member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway,
    ):
        gateway.call("/v3/cluster/member/add", {"peerURLs": [other.url], "isLearner": True})

        assert wait_for_log_finding(member, "log.clock") == ("log.clock",)


def test_diagnoses_a_slow_disk(start_cluster: StartCluster, etcd_binaries: EtcdBinaries) -> None:
    """A disk cannot be slowed down reliably, so the test lowers etcd's warning threshold instead."""
    prefix = "experimental-" if etcd_binaries.release < (3, 6) else ""
    [member] = start_cluster(f"--{prefix}warning-apply-duration=1ns").members
    with member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
        for _ in range(5):
            gateway.put(b"/slow", b"")

    wait_for_log_finding(member, "log.slow_disk")
    assert doctor_codes(member) == ()


def overwrite(file: Path, data: bytes, *offsets: int) -> None:
    with file.open("r+b") as opened:
        for offset in offsets:
            os.pwrite(opened.fileno(), data, offset)


@pytest.mark.suite("monitoring")
def test_diagnoses_a_damaged_database_or_wal(start_cluster: StartCluster) -> None:
    """Each kind of damage is applied to a fresh copy of the same data directory."""
    [member] = start_cluster("--snapshot-count=10").members
    with member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
        for number in range(40):
            gateway.put(b"/registry/%d" % number, b"value-%d" % number * 200)
    # Without a Raft snapshot, etcd rebuilds a missing database from the WAL. etcd saves the snapshot in the background,
    # and on a stalled disk `stop` kills the process before it has finished.
    member.wait_until(lambda: "saved snapshot" in member.log.read_text(), deadline_seconds=120)
    member.stop()
    backup = shutil.copytree(member.data_dir, member.data_dir.with_suffix(".kept"))
    db = member.data_dir / "member/snap/db"
    wal = min(member.data_dir.glob("member/wal/*.wal"))
    data_bytes = db.stat().st_size - 2 * PAGE_BYTES
    database_damaged = LogDiagnosis(("log.database_damaged",), is_damage=True)
    wal_damaged = LogDiagnosis(("log.wal_damaged",), is_damage=True)
    snapshot_missing = LogDiagnosis(("log.snapshot_missing",), is_damage=True)

    def diagnose_and_reset() -> LogDiagnosis:
        diagnosis = diagnose_failed_start(member)
        member.wipe()
        shutil.copytree(backup, member.data_dir)
        return diagnosis

    # Damage both meta pages, and then only their checksums.
    overwrite(db, b"\xff" * 4 * PAGE_BYTES, 0)
    assert diagnose_and_reset() == database_damaged
    overwrite(db, b"\xff" * 8, 72, PAGE_BYTES + 72)
    assert diagnose_and_reset() == database_damaged

    # Damaged data pages can cause a memory fault. Its goroutine dump is longer than the log tail that a recovery
    # reads, so only the finding codes are compared.
    overwrite(db, bytes(data_bytes), 2 * PAGE_BYTES)
    assert diagnose_and_reset().codes == database_damaged.codes
    overwrite(db, b"A" * data_bytes, 2 * PAGE_BYTES)
    assert diagnose_and_reset().codes == database_damaged.codes
    os.truncate(db, 3 * PAGE_BYTES)
    assert diagnose_and_reset().codes == database_damaged.codes

    wal.write_bytes(wal.read_bytes().replace(b"value-35", b"spoiled!", 1))
    assert diagnose_and_reset() == wal_damaged
    os.truncate(wal, 0)
    assert diagnose_and_reset() == wal_damaged
    wal.rename(wal.with_stem("0000000000000005-0000000000000900"))  # As if the earlier segments had been deleted.
    assert diagnose_and_reset() == wal_damaged

    db.unlink()
    assert diagnose_and_reset() == snapshot_missing
    os.truncate(db, 0)
    assert diagnose_and_reset() == snapshot_missing

    # Damaged Raft snapshot files are harmless. etcd moves them aside, and 3.7 does not read them.
    for file in db.parent.glob("*.snap"):
        overwrite(file, b"\xff" * 50, 100)
    member.log.unlink()
    assert_starts_cleanly(member)
    member.kill()

    assert ("snap: " in member.log.read_text()) == (member.binaries.release < (3, 7))
    assert diagnose_log(member) == LogDiagnosis()


def try_start(member: EtcdProcess) -> bool:
    """Start a member. Return True if it becomes healthy, or False if it exits."""
    member.start()
    try:
        member.wait_until_healthy()
    except MemberUnreachable:
        return False
    return True


@pytest.mark.suite("monitoring")
def test_diagnoses_a_data_directory_that_was_replaced_with_an_older_copy(start_cluster: StartCluster) -> None:
    """A member crashes if it lacks entries that it has already acknowledged to the leader.

    Only that leader knows about the acknowledgment. If a busy machine causes an election, the new leader sends the
    missing entries and the member starts normally. The test then repeats the setup with the new leader.
    """
    cluster = start_cluster(size=3)
    member = cluster.member("m3")
    member.kill()
    backup = shutil.copytree(member.data_dir, member.data_dir.with_suffix(".kept"))

    def starts_with_old_data() -> bool:
        with cluster.gateway() as gateway:
            for number in range(10):
                gateway.put_with_retries(b"/registry/%d" % number, b"")
        member.wait_until_healthy()
        member.wipe()
        shutil.copytree(backup, member.data_dir)
        return try_start(member)

    assert try_start(member)
    assert not all(starts_with_old_data() for _ in range(5))

    assert diagnose_log(member) == LogDiagnosis(("log.wal_damaged",), is_damage=True)


def issue_expired(cluster: LocalCluster, name: str) -> TlsFiles:
    return cluster.authority.issue(name, valid_from=NOW - HOUR * 0.85, valid_until=NOW - HOUR / 60)


def restart(member: EtcdProcess) -> None:
    member.kill()
    member.log.unlink()
    member.start()


@contextlib.contextmanager
def reconnecting_client(cluster: LocalCluster) -> Iterator[None]:
    """Run an etcdctl that keeps reconnecting. It uses Go's TLS, so it rejects certificates as kube-apiserver does."""
    tls = cluster.client_tls
    etcdctl = str(cluster.members[0].binaries.etcdctl)
    command = [etcdctl, f"--endpoints={cluster.endpoints[0]}", "--dial-timeout=60s", "--command-timeout=60s"]
    command += [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}", "get", "/"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as client:
        try:
            yield
        finally:
            client.kill()


def test_diagnoses_an_expired_server_certificate(start_cluster: StartCluster) -> None:
    """Up to 3.6, etcd connects to itself at startup and logs the reason. Later releases only log client alerts.

    etcd loads the renewed certificate without a restart.
    """
    cluster = start_cluster()
    [member] = cluster.members
    issue_expired(cluster, "server")
    logs_reason = member.binaries.release < (3, 7)
    code = "log.certificate_expired" if logs_reason else "log.certificate_authority"

    restart(member)
    with reconnecting_client(cluster):
        wait_for_log_finding(member, code)
        diagnosis = diagnose_log(member)
    cluster.authority.issue("server")
    member.wait_until_healthy()

    assert diagnosis == LogDiagnosis((code,), Cause.CERTIFICATE_EXPIRED if logs_reason else Cause.NONE)


def test_diagnoses_rejected_peer_certificates(start_cluster: StartCluster, tmp_path: Path) -> None:
    """The rejecting member logs the reason. The rejected member always sees only "bad certificate"."""
    cluster = start_cluster(size=2)
    m1, m2 = cluster.members
    original = cluster.members[1].settings
    foreign_ca = create_authority(tmp_path)
    certificates = {
        "log.certificate_expired": issue_expired(cluster, "expired"),
        "log.certificate_authority": replace(foreign_ca.issue("peer"), ca=original.peer_tls.ca),
        "log.certificate_name": cluster.client_tls,  # This certificate has no subject alternative names.
    }

    for code, files in certificates.items():
        m2.kill()
        m2.settings = replace(original, peer_tls=files)
        restart(m1)
        restart(m2)
        wait_for_log_finding(m1, code)
        assert doctor_codes(m1) == (code,)
        if code != "log.certificate_name":
            wait_for_log_finding(m2, "log.certificate_authority")
            assert doctor_codes(m2) == ("log.certificate_authority",)

    m2.settings = original
    restart(m2)
    cluster.wait_until_healthy()
