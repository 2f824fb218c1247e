"""Tests the local etcd cluster that `etcd-dr demo` runs."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psutil
import pytest

from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.errors import MemberUnreachable, TlsRefused
from real.peers.local_cluster import EtcdBinaries, EtcdGateway, LocalCluster, to_base64

pytestmark = pytest.mark.suite("integration")

FreshCluster = Callable[..., LocalCluster]


def test_killed_member_rejoins_but_a_wiped_member_cannot(fresh_cluster: FreshCluster) -> None:
    cluster = fresh_cluster()
    victim = cluster.member("m2")
    process = psutil.Process(victim.pid)

    with victim.gateway() as gateway:
        listed = gateway.call_with_retries("/v3/cluster/member/list", {})["members"]
        assert sorted(member["name"] for member in listed) == ["m1", "m2", "m3"]
        victim.kill()
        assert victim.is_running is False
        assert not process.is_running()
        for _ in range(2):  # Neither the old nor a new connection may report a TLS error.
            with pytest.raises(MemberUnreachable):
                gateway.put(b"/local/killed", b"")
    with cluster.gateway() as gateway:
        gateway.put_with_retries(b"/local/meanwhile", b"written")
    victim.start()
    victim.wait_until_healthy()
    with victim.gateway() as gateway:
        [entry] = gateway.call_with_retries("/v3/kv/range", {"key": to_base64(b"/local/meanwhile")})["kvs"]
    assert entry["value"] == to_base64(b"written")

    victim.wipe()
    assert not victim.data_dir.exists()
    victim.start()
    with pytest.raises(MemberUnreachable) as raised:
        victim.wait_until_healthy()
    assert "already been bootstrapped" in str(raised.value.context["log"])


def test_rejects_foreign_and_expired_certificates(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Members load a renewed certificate without a restart."""
    cluster = fresh_cluster(size=1)
    [member] = cluster.members
    now = datetime.now(UTC)
    foreign_ca = LocalAuthority(tmp_path, valid_from=now - timedelta(hours=1), valid_until=now + timedelta(hours=1))

    with EtcdGateway(port=member.settings.client_port, tls=foreign_ca.issue("x")) as gateway, pytest.raises(TlsRefused):
        gateway.put(b"/local/stranger", b"")
    cluster.authority.issue("server", valid_from=now - timedelta(minutes=30), valid_until=now - timedelta(minutes=1))
    with member.gateway() as gateway, pytest.raises(TlsRefused, match="expired"):
        gateway.put(b"/local/expired", b"")
    cluster.authority.issue("server")

    with member.gateway() as gateway:
        assert gateway.put_with_retries(b"/local/renewed", b"") > 0


def test_startup_failure_includes_the_log_tail_and_path(fresh_cluster: FreshCluster) -> None:
    with pytest.raises(MemberUnreachable) as raised:
        fresh_cluster(size=1, flags=("--trusted-ca-file=/no/such/ca.crt",))

    assert "/no/such/ca.crt" in str(raised.value.context["log"])
    assert "m1.log" in raised.value.next_step


OWNER = """
import sys, time
from pathlib import Path
from etcd_dr.adapters.local_cluster.cluster import LocalCluster
with LocalCluster(Path(sys.argv[1]), etcd=Path(sys.argv[2]), flags=(), names=["m1"]) as cluster:
    print(cluster.members[0].pid, flush=True)
    while True:  # signal.pause() would miss a signal that arrives just before it blocks.
        time.sleep(0.05)
"""


@pytest.mark.parametrize("signal_number", [signal.SIGKILL, signal.SIGINT])
def test_members_exit_with_their_parent_process(
    etcd_binaries: EtcdBinaries, tmp_path: Path, signal_number: signal.Signals
) -> None:
    """A demo or test run that is interrupted or killed outright leaves no etcd behind."""
    command = [sys.executable, "-c", OWNER, str(tmp_path), str(etcd_binaries.etcd)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as owner:
        assert owner.stdout is not None
        member = psutil.Process(int(owner.stdout.readline()))

        owner.send_signal(signal_number)

        owner.wait(20)
        _, alive = psutil.wait_procs([member], timeout=20)
        assert alive == []
