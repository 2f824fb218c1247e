"""Every cause that etcd's log names (domain/health/log_causes.py), as a real member says it, with the advised remedy.

The remedy for damage is a recovery, and the stories of recoveries carry it out.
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
from fakes.etcd_section import authority_in
from fakes.loopback import server_tls
from real.full_database import has_room
from real.member_log import (
    Reading,
    SmallDisk,
    change_member,
    doctor_codes,
    form_cluster,
    new_member,
    read,
    start_in_vain,
    start_until_healthy,
    start_well,
    started_by,
    wait_until_ended,
    wait_until_read,
)
from real.peers.local_cluster import EtcdBinaries, EtcdProcess, LocalCluster, find_etcd_binaries, revision_of
from real.peers.page_server import PageServer, response
from real.snapshot_rig import compact_through

pytestmark = pytest.mark.every_etcd

Form = Callable[..., LocalCluster]
PAGE, NOW, HOUR = 4096, datetime.now(UTC), timedelta(hours=1)


@pytest.fixture
def form(fresh_cluster: Callable[..., LocalCluster], etcd_binaries: EtcdBinaries) -> Form:
    return partial(form_cluster, fresh_cluster, etcd_binaries)


def wrong(code: str) -> Reading:
    """Return the reading of a member whose settings have to be corrected."""
    return Reading((f"log.{code}",), Cause.MANIFEST_WRONG)


def refused(member: EtcdProcess, **changes: Any) -> Reading:
    """Return what one start with changed settings tells, without what earlier ones said."""
    member.kill()
    member.log.unlink(missing_ok=True)
    return start_in_vain(member, **changes)


def test_settings_that_are_refused(form: Form) -> None:
    """A sound member names no cause: neither while it runs, nor after it was stopped, nor after these are corrected."""
    cluster = form()
    [member] = cluster.members
    assert read(member) == Reading()
    member.stop()
    assert read(member) == Reading()
    own, other = member.settings.server_tls, cluster.client_tls
    empty, gone = other.ca.with_name("empty.crt"), other.ca.with_name("gone")
    empty.touch()
    flags = {
        "--experimental-of-another-version": "flag_unknown",
        "--heartbeat-interval=soon": "flag_unknown",
        "--heartbeat-interval=5000": "flag_unknown",
        "--listen-client-urls=https://etcd.example:2379": "flag_unknown",
        "--log-level=loud": "flag_unknown",
        "--listen-peer-urls=https://192.0.2.1:2380": "address",  # for documentation (RFC 5737): no node has it
        f"--config-file={gone}.yaml": "file_missing",
    }
    files: dict[str, dict[str, TlsFiles]] = {
        "no certificate": {"server_tls": replace(own, certificate=gone.with_suffix(".crt"))},
        "no authority": {"server_tls": replace(own, ca=gone.with_suffix(".pem"))},
        "no key of a peer": {"peer_tls": replace(own, key=gone.with_suffix(".key"))},
        "another key": {"server_tls": replace(own, key=other.key)},
        "another key of a peer": {"peer_tls": replace(own, key=other.key)},
        "empty": {"peer_tls": replace(own, certificate=empty)},
    }

    for flag, code in flags.items():
        assert refused(member, flags=(*member.settings.flags, flag)) == wrong(code), flag
    for name, change in files.items():
        assert refused(member, **change) == wrong("file_missing"), name
    member.wipe()
    for listed in ({"another": member.settings.peer_url}, {member.name: member.endpoint}):
        assert refused(member, initial_cluster=listed) == wrong("initial_cluster"), listed

    start_well(member)


def test_machine_that_denies_a_port_memory_or_files(form: Form) -> None:
    """etcd maps its database; where that fails, it is no damage. Root opens everything, unless it is made powerless."""
    [member] = form().members
    member.kill()
    assert read(member) == Reading()

    with socket.create_server(("127.0.0.1", member.settings.peer_port)):
        assert refused(member) == wrong("address")
    with started_by(member, "prlimit", f"--as={4 << 30}"):
        assert refused(member) == Reading(("log.memory",))
    with started_by(member, *(["setpriv", "--bounding-set=-all"] if os.geteuid() == 0 else ["env"])):
        for path in (member.data_dir / "member/snap/db", member.data_dir / "member/wal", member.data_dir):
            mode = path.stat().st_mode
            path.chmod(0)
            reading = refused(member)
            path.chmod(mode)
            assert reading == wrong("permission"), path

    start_well(member)


def test_disk_that_is_read_only_or_full(form: Form) -> None:
    """At its start etcd says that it cannot read its WAL, and nothing is damaged. With room again it serves."""
    [member], full = form().members, Reading(("log.disk_full",), Cause.DISK_FULL)
    member.kill()
    with SmallDisk(member.data_dir, megabytes=400) as disk, started_by(member, *disk.enter):
        disk.remount("ro")
        assert refused(member) == wrong("permission")
        disk.remount("rw")
        disk.fill()
        assert refused(member) == full
        disk.make_room()
        start_well(member)

        disk.fill()
        with member.gateway() as gateway, contextlib.suppress(EtcdError):
            while True:
                gateway.put(b"/large", bytes(500_000))
        wait_until_ended(member)
        assert read(member) == full
        disk.make_room()
        start_well(member)
        member.kill()


def test_version_before_the_one_that_wrote_the_data(form: Form, etcd_binaries: EtcdBinaries) -> None:
    """The newer one is started again, and the data is as it was."""
    older = [each for each in find_etcd_binaries(os.environ) if each.release[:2] < etcd_binaries.release[:2]]
    if not older:
        pytest.skip("no older minor version of etcd is at hand")
    member = form(durable=True).members[0]  # 3.4 has no flag for the opposite
    member.stop()  # so that the database has the newer version for certain, and not only the log
    member.binaries = older[-1]

    assert start_in_vain(member) == wrong("downgrade"), member.log_tail(lines=12)

    member.binaries = etcd_binaries
    start_well(member)


def test_quota(form: Form) -> None:
    """Compact, defragment, disarm: then writes are taken again, and the alarm is history.

    From 3.6 on a member that refuses a write by itself logs nothing, so here another one has taken it.
    """
    cluster = form(size=2)
    roomy, full = cluster.members
    full.kill()
    full.settings = replace(full.settings, flags=(*full.settings.flags, f"--quota-backend-bytes={2 << 20}"))
    start_until_healthy(full)

    with roomy.gateway() as writer, full.gateway() as gateway:
        while has_room(writer, b"/large", bytes(500_000)):
            pass
        wait_until_read(full, "log.quota")
        reading = read(full)

        compact_through(gateway, revision_of(gateway.call_through("/v3/kv/range", {"key": "AA=="})))
        gateway.call("/v3/maintenance/defragment", {})
        for alarm in gateway.call_through("/v3/maintenance/alarm", {"action": "GET"})["alarms"]:
            gateway.call_through("/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})

        assert reading == Reading(("log.quota",), Cause.NO_SPACE)
        assert has_room(writer, b"/small", b"")
        assert read(full) == Reading()


def test_member_that_joins_learns_is_promoted_and_removed(form: Form) -> None:
    """It must list those that are there, and none besides. Before some 3.5 none logs that it is a learner."""
    cluster = form()
    member = new_member(cluster, "m2")
    gone = {"m3": f"https://127.0.0.1:{free_ports(1)[0]}"}
    for listed in (member.settings.initial_cluster, {"m2": member.settings.peer_url}):
        assert refused(member, initial_cluster={**listed, **gone}) == wrong("initial_cluster")

    for _ in range(2):
        member.kill()
        start_until_healthy(member)
        assert read(member) == Reading(("log.learner",) if "added-peer-is-learner" in member.log.read_text() else ())
    change_member(cluster, "promote", member)
    member.wait_until(lambda: not doctor_codes(member), deadline_seconds=60)
    member.kill()
    start_well(member)

    change_member(cluster, "remove", member)
    wait_until_ended(member)
    assert read(member) == Reading(("log.removed",), is_removed=True)
    member.wipe()
    start_until_healthy(new_member(cluster, "m2"))


def test_member_that_lost_its_data_directory_and_began_a_cluster_of_its_own(form: Form) -> None:
    """With an empty directory it ends where the others know it."""
    cluster = form(size=2)
    first, stranger = cluster.members
    assert start_in_vain(stranger, data_dir=cluster.directory / "not-mounted") == Reading(("log.already_bootstrapped",))
    start_well(stranger)
    stranger.wipe()
    first.kill()
    stranger.settings = replace(stranger.settings, cluster_token="another")

    cluster.start()

    for member in cluster.members:
        wait_until_read(member, "log.cluster_id")
        assert doctor_codes(member) == ("log.cluster_id",)


def late_clock(path: str) -> bytes:
    """Answer as a member whose clock is a minute late (github.com/xiang90/probing, server.go)."""
    answer = {"OK": True, "Now": (datetime.now(UTC) - timedelta(minutes=1)).isoformat()}
    return response(json.dumps(answer), status=200 if path == "/raft/probing" else 404, headers="Connection: close")


def test_clocks_that_differ(form: Form) -> None:
    """All processes of a machine have the same clock, so a page tells the other member's time."""
    [member] = form().members
    tls = server_tls(member.settings.peer_tls)

    with PageServer(late_clock, tls=tls) as other, member.gateway() as gateway:
        gateway.call("/v3/cluster/member/add", {"peerURLs": [other.url], "isLearner": True})
        wait_until_read(member, "log.clock")

    assert doctor_codes(member) == ("log.clock",)


def test_slow_disk(form: Form, etcd_binaries: EtcdBinaries) -> None:
    """A disk cannot be made slow without chance: this member takes every write for slow."""
    prefix = "experimental-" if etcd_binaries.release < (3, 6) else ""
    [member] = form(f"--{prefix}warning-apply-duration=1ns").members
    with member.gateway() as gateway:
        for _ in range(5):
            gateway.put(b"/slow", b"")

    wait_until_read(member, "log.slow_disk")
    assert doctor_codes(member) == ()


def overwrite(file: Path, data: bytes, *places: int) -> None:
    with file.open("r+b") as opened:
        for place in places:
            os.pwrite(opened.fileno(), data, place)


def test_data_that_is_damaged(form: Form) -> None:
    """Snapshot files are no such data: etcd puts them aside and serves, and 3.7 does not read them."""
    [member] = form("--snapshot-count=10").members
    with member.gateway() as gateway:
        for number in range(40):
            gateway.put(b"/registry/%d" % number, b"value-%d" % number * 200)
    # Without a Raft snapshot, etcd rebuilds a missing database from the WAL. etcd saves the snapshot in the background,
    # and on a stalled disk `stop` kills the process before it has finished.
    member.wait_until(lambda: "saved snapshot" in member.log.read_text(), deadline_seconds=120)
    member.stop()
    kept = shutil.copytree(member.data_dir, member.data_dir.with_suffix(".kept"))
    db, wal = member.data_dir / "member/snap/db", min(member.data_dir.glob("member/wal/*.wal"))
    rest = db.stat().st_size - 2 * PAGE
    damages: dict[str, tuple[str, Callable[[], object]]] = {
        "both first pages": ("database_damaged", lambda: overwrite(db, b"\xff" * 4 * PAGE, 0)),
        "their checksums": ("database_damaged", lambda: overwrite(db, b"\xff", 72, PAGE + 72)),
        "pages of zeros": ("database_damaged", lambda: overwrite(db, bytes(rest), 2 * PAGE)),
        "pages of nonsense": ("database_damaged", lambda: overwrite(db, b"A" * rest, 2 * PAGE)),
        "pages are cut off": ("database_damaged", lambda: os.truncate(db, 3 * PAGE)),
        "a value": ("wal_damaged", lambda: wal.write_bytes(wal.read_bytes().replace(b"value-35", b"spoiled!", 1))),
        "an empty log": ("wal_damaged", lambda: os.truncate(wal, 0)),
        "deleted logs": ("wal_damaged", lambda: wal.rename(wal.with_stem("0000000000000005-0000000000000900"))),
        "no database": ("snapshot_missing", db.unlink),
        "an empty database": ("snapshot_missing", lambda: os.truncate(db, 0)),
    }

    for name, (code, damage) in damages.items():
        damage()
        reading = refused(member)
        assert reading.codes == (f"log.{code}",), name
        # After a memory fault the log goes on with what every thread was at, for more lines than a recovery reads.
        assert name.startswith("pages") or reading == Reading(reading.codes, is_damage=True), name
        member.wipe()
        shutil.copytree(kept, member.data_dir)
    for file in db.parent.glob("*.snap"):
        overwrite(file, b"\xff" * 50, 100)
    member.log.unlink()
    start_well(member)
    member.kill()

    assert ("snap: " in member.log.read_text()) == (member.binaries.release < (3, 7))
    assert read(member) == Reading()


def serves(member: EtcdProcess) -> bool:
    """Start a member, and return whether it serves; else it ended."""
    member.start()
    try:
        member.wait_until_healthy()
    except MemberUnreachable:
        return False
    return True


def test_data_of_an_earlier_day(form: Form) -> None:
    """The others know that the member had more: a backup of its directory is no way back.

    Only the leader that it answered knows. After an election, which a busy machine may bring at any moment, the member
    is given what it lacks and serves, so its data is taken back until the leader is one that knows.
    """
    cluster = form(size=3)
    member = cluster.member("m3")
    member.kill()
    kept = shutil.copytree(member.data_dir, member.data_dir.with_suffix(".kept"))

    def serves_with_earlier_data() -> bool:
        with cluster.gateway() as gateway:
            for number in range(10):
                gateway.put_through(b"/registry/%d" % number, b"")
        member.wait_until_healthy()
        member.wipe()
        shutil.copytree(kept, member.data_dir)
        return serves(member)

    assert serves(member)
    assert not all(serves_with_earlier_data() for _ in range(5))

    assert read(member) == Reading(("log.wal_damaged",), is_damage=True)


def issue_expired(cluster: LocalCluster, name: str) -> TlsFiles:
    return cluster.authority.issue(name, valid_from=NOW - HOUR * 0.85, valid_until=NOW - HOUR / 60)


def restart(member: EtcdProcess) -> None:
    member.kill()
    member.log.unlink()
    member.start()


@contextlib.contextmanager
def client_that_keeps_trying(cluster: LocalCluster) -> Iterator[None]:
    """Let etcdctl connect again and again, as an API server does; both are written in Go, and refuse alike."""
    tls, etcdctl = cluster.client_tls, str(cluster.members[0].binaries.etcdctl)
    command = [etcdctl, f"--endpoints={cluster.endpoints[0]}", "--dial-timeout=60s", "--command-timeout=60s"]
    command += [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}", "get", "/"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as client:
        try:
            yield
        finally:
            client.kill()


def test_expired_certificate_of_a_server(form: Form) -> None:
    """A renewed certificate is taken without another start.

    Up to 3.6 etcd is a client of its own from the start, and names the reason. Later ones have only what clients tell.
    """
    cluster = form()
    [member] = cluster.members
    issue_expired(cluster, "server")
    names_reason = member.binaries.release < (3, 7)
    code = "log.certificate_expired" if names_reason else "log.certificate_authority"

    restart(member)
    with client_that_keeps_trying(cluster):
        wait_until_read(member, code)
        reading = read(member)
    cluster.authority.issue("server")
    member.wait_until_healthy()

    assert reading == Reading((code,), Cause.CERTIFICATE_EXPIRED if names_reason else Cause.NONE)


def test_certificates_of_a_peer_that_are_refused(form: Form, tmp_path: Path) -> None:
    """The side that refuses knows why. The other one is told "bad certificate", whatever the reason."""
    pair = form(size=2)
    (m1, m2), own = pair.members, pair.members[1].settings
    stranger = authority_in(tmp_path)
    shown = {
        "log.certificate_expired": issue_expired(pair, "expired"),
        "log.certificate_authority": replace(stranger.issue("peer"), ca=own.peer_tls.ca),
        "log.certificate_name": pair.client_tls,  # it names no address at all
    }

    for code, files in shown.items():
        m2.kill()
        m2.settings = replace(own, peer_tls=files)
        restart(m1)
        restart(m2)
        wait_until_read(m1, code)
        assert doctor_codes(m1) == (code,)
        if code != "log.certificate_name":
            wait_until_read(m2, "log.certificate_authority")
            assert doctor_codes(m2) == ("log.certificate_authority",)

    m2.settings = own
    restart(m2)
    pair.wait_until_healthy()
