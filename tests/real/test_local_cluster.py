"""The cluster of `etcd-dr demo`, over real etcd: its members, its certificates, and its end."""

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
from real.peers.local_cluster import EtcdBinaries, EtcdGateway, LocalCluster, encoded

FreshCluster = Callable[..., LocalCluster]


def test_killed_member_comes_back_and_a_wiped_one_does_not(fresh_cluster: FreshCluster) -> None:
    """One that lost its disk cannot rejoin under its old id; the error carries etcd's own reason."""
    cluster = fresh_cluster()
    victim = cluster.member("m2")
    process = psutil.Process(victim.pid)

    with victim.gateway() as gateway:
        listed = gateway.call_through("/v3/cluster/member/list", {})["members"]
        assert sorted(member["name"] for member in listed) == ["m1", "m2", "m3"]
        victim.kill()
        assert (victim.is_running, process.is_running()) == (False, False)
        for _ in range(2):  # over the old connection, then over a new one: nobody was refused
            with pytest.raises(MemberUnreachable):
                gateway.put(b"/local/killed", b"")
    with cluster.gateway() as gateway:
        gateway.put_through(b"/local/meanwhile", b"written")
    victim.start()
    victim.wait_until_healthy()
    with victim.gateway() as gateway:
        [found] = gateway.call_through("/v3/kv/range", {"key": encoded(b"/local/meanwhile")})["kvs"]
    assert found["value"] == encoded(b"written")

    victim.wipe()
    assert not victim.data_dir.exists()
    victim.start()
    with pytest.raises(MemberUnreachable) as raised:
        victim.wait_until_healthy()
    assert "already been bootstrapped" in str(raised.value.context["log"])


def test_certificates_count_while_they_are_valid_and_its_own(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Validity is the caller's to choose, and members pick up renewed certificates without a restart."""
    cluster = fresh_cluster(size=1)
    [member], now = cluster.members, datetime.now(UTC)
    stranger = LocalAuthority(tmp_path, valid_from=now - timedelta(hours=1), valid_until=now + timedelta(hours=1))

    with EtcdGateway(port=member.settings.client_port, tls=stranger.issue("x")) as gateway, pytest.raises(TlsRefused):
        gateway.put(b"/local/stranger", b"")
    cluster.authority.issue("server", valid_from=now - timedelta(minutes=30), valid_until=now - timedelta(minutes=1))
    with member.gateway() as gateway, pytest.raises(TlsRefused, match="expired"):
        gateway.put(b"/local/expired", b"")
    cluster.authority.issue("server")

    with member.gateway() as gateway:
        assert gateway.put_through(b"/local/renewed", b"") > 0


def test_member_that_cannot_start_says_why(fresh_cluster: FreshCluster) -> None:
    """The error of a member that ended early carries the end of its log and where the rest is."""
    with pytest.raises(MemberUnreachable) as raised:
        fresh_cluster(size=1, flags=("--trusted-ca-file=/no/such/ca.crt",))

    assert "/no/such/ca.crt" in str(raised.value.context["log"])
    assert "m1.log" in raised.value.next_step


OWNER = """
import sys, time
from pathlib import Path
from etcd_dr.adapters.local_cluster import LocalCluster
with LocalCluster(Path(sys.argv[1]), etcd=Path(sys.argv[2]), flags=(), names=["m1"]) as cluster:
    print(cluster.members[0].pid, flush=True)
    while True:  # signal.pause() would miss a signal that arrives just before it blocks.
        time.sleep(0.05)
"""


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGINT])
def test_members_end_with_their_owner_however_it_ends(
    etcd_binaries: EtcdBinaries, tmp_path: Path, ending: signal.Signals
) -> None:
    """A demo or test run that is interrupted or killed outright leaves no etcd behind."""
    command = [sys.executable, "-c", OWNER, str(tmp_path), str(etcd_binaries.etcd)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as owner:
        assert owner.stdout is not None
        member = psutil.Process(int(owner.stdout.readline()))

        owner.send_signal(ending)

        owner.wait(20)
        _, alive = psutil.wait_procs([member], timeout=20)
        assert alive == []
