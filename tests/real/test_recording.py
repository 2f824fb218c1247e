"""What an operator records of a real cluster is what the cluster had, whatever happens: no gap, or a named one."""

from __future__ import annotations

import json
import re
import ssl
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest

from builders.command_line import CommandLine
from real.doc_blocks import code_blocks
from real.operator_process import OperatorUnderTest
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import LocalCluster, encoded
from real.peers.weed import WeedS3
from real.recording_rig import RecordingRig, restart_on
from real.snapshot_rig import compact_through
from real.store_settings import s3_section

FreshCluster = Callable[..., LocalCluster]
MOVING = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "move-to-another-bucket.md"


def is_whole(rig: RecordingRig, last: OperatorUnderTest) -> bool:
    """Stop the last operator, and say whether one stretch has every witnessed revision."""
    return last.stop() == 0 and all(rig.check().values()) and len(rig.log.spans) == 1 and not last.of("recording.gap")


def test_a_killed_operator_and_a_killed_member_lose_nothing(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Whoever comes after them goes on at the next revision."""
    cluster = fresh_cluster(size=3)
    rig = RecordingRig(cluster, tmp_path)
    first = rig.operator()
    with LoadWriter(cluster, seed=1) as load:
        rig.wait_until_recording()
        rig.keep_up(load)
        first.process.kill()
        load.wait_for(50)
        second = rig.operator()
        rig.keep_up(load)
        watched = second.of("recording.begun")[-1]["endpoint"]
        next(member for member in cluster.members if member.endpoint == watched).kill()
        rig.keep_up(load)

    assert is_whole(rig, second)


def test_the_log_goes_on_in_a_copied_bucket(
    fresh_cluster: FreshCluster, s3_server: WeedS3, s3_bucket: str, tmp_path: Path
) -> None:
    """Run the manual's copy commands as written, and check that the change log has no gap afterward."""
    cluster, new_bucket = fresh_cluster(size=1), s3_server.make_bucket(f"{s3_bucket}-2")
    rig = RecordingRig(cluster, tmp_path, bucket=s3_section(s3_server, s3_bucket, tmp_path / "keys"))
    early, late, last = (block for block in code_blocks(MOVING) if "snapshot copy --store old" in block)
    fields = {"bucket", "endpoint", "access_key_file", "secret_key_file"}
    stores = [
        {"name": name, "s3": s3_section(s3_server, bucket, tmp_path / "keys").model_dump(mode="json", include=fields)}
        for name, bucket in (("old", s3_bucket), ("new", new_bucket))
    ]
    cli = CommandLine(tmp_path)

    def copy(command: str, *, main_store: str = "old") -> None:
        prod = {
            "name": "prod",
            "store": main_store,
            "changes": {"enabled": True},
            "etcd": {"endpoints": cluster.endpoints},
        }
        config = {"stores": stores, "clusters": [prod], "encryption": {"recipients": [rig.snapshots.recipient]}}
        (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
        result = cli(*command.split()[1:])
        assert result.status == 0, result.err

    first = rig.operator()
    with LoadWriter(cluster, seed=3) as load:
        rig.wait_until_recording()
        for command in (early, late):
            rig.keep_up(load)
            copy(command)
        load.wait_for(50)
        assert first.stop() == 0
        rig.move_to(s3_section(s3_server, new_bucket, tmp_path / "keys"))
        second = rig.operator()
        rig.keep_up(load)
        copy(last, main_store="new")

    assert (second.stop(), [*rig.check().values()], second.of("recording.gap")) == (0, [True] * 3, [])


def sent_answers(cluster: LocalCluster) -> int:
    """Return how many answers to watches the member has sent."""
    context = ssl.create_default_context(cafile=str(cluster.client_tls.ca))
    context.load_cert_chain(cluster.client_tls.certificate, cluster.client_tls.key)
    with urlopen(f"{cluster.endpoints[0]}/metrics", context=context) as page:
        return int(re.findall(rb'\ngrpc_server_msg_sent_total{grpc_method="Watch".*} (\d+)', page.read())[0])


def test_a_large_deletion_and_a_wrong_clock_do_no_harm(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """In parts, a deletion costs etcd seconds. All that came in four minutes of a wrong clock could carry their end."""
    cluster = fresh_cluster(size=1)
    rig, clock = RecordingRig(cluster, tmp_path), tmp_path / "seconds-ahead"
    clock.write_text("0")
    operator = rig.operator(through=[sys.executable, str(Path(__file__).with_name("wrong_clock.py")), str(clock)])
    rig.wait_until_recording()
    with cluster.gateway() as gateway:
        for batch in range(24):
            keys = [b"/registry/%d/%d/%s" % (batch, number, b"x" * 1000) for number in range(128)]
            puts = [{"requestPut": {"key": encoded(key), "value": encoded(b"1")}} for key in keys]
            gateway.call("/v3/kv/txn", {"success": puts})
        rig.wait_until_stored(rig.witness())
        before = sent_answers(cluster)
        gateway.call("/v3/kv/deleterange", {"key": encoded(b"/registry/"), "range_end": encoded(b"/registry0")})
        rig.wait_until_stored(rig.witness())
        assert (sent_answers(cluster), all(rig.check().values())) == (before + 1, True)

        clock.write_text("240")
        rig.wait_until_stored(gateway.put(b"key", b"while it is ahead"))
        clock.write_text("0")
        right_again_at = datetime.now(UTC)
        rig.wait_until_stored(last := gateway.put(b"key", b"when it is right again"))
        stored_at = datetime.now(UTC)
    operator.stop()

    assert right_again_at - timedelta(seconds=1) <= rig.log.newest.received_by(last) <= stored_at


def test_a_compaction_and_a_restore_each_begin_a_new_log(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """A snapshot is taken at once. After a restore the ids are the same and revisions are used again, unmixed."""
    cluster, copy = fresh_cluster(size=1), tmp_path / "copy.db"
    rig = RecordingRig(cluster, tmp_path)
    first = rig.operator()
    with LoadWriter(cluster, seed=3) as load, cluster.gateway() as gateway:
        rig.wait_until_recording()
        before = rig.keep_up(load)
        first.process.kill()
        load.wait_for(20)
        lost = rig.witness()
        compact_through(gateway, load.wait_for(20))
        second = rig.operator()
        second.wait_for(lambda: second.of("recording.gap_ended"), "end of the gap")
        StockTools(cluster.binaries).save_snapshot(cluster, copy)
        load.wait_for(50)
        after = rig.keep_up(load)
    assert rig.check() == {before: True, lost: False, after: True}
    assert ["compacted" in str(gap["reason"]) for gap in second.of("recording.gap")] == [True]
    second.stop()

    third = rig.operator()
    third.wait_for(lambda: third.of("recording.begun"), "recording")
    restart_on(copy, cluster)
    rig.witnessed.clear()
    with LoadWriter(cluster, seed=7) as load:
        third.wait_for(lambda: third.of("recording.gap_ended"), "end of the gap")
        revision = rig.keep_up(load)
    third.stop()

    assert (rig.check(), "restored" in str(third.of("recording.gap")[0]["reason"])) == ({revision: True}, True)


@pytest.mark.matrix
def test_two_operators_at_once_and_an_election_make_no_gap(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Their segments overlap, and say the same. The leader stands still until there is another one, and comes back."""
    cluster = fresh_cluster(size=3)
    rig = RecordingRig(cluster, tmp_path)
    first = rig.operator()
    with LoadWriter(cluster, seed=4) as load:
        rig.wait_until_recording()
        second = rig.operator()
        second.wait_for(lambda: second.of("recording.begun"), "recording")
        for _ in range(3):
            rig.keep_up(load)
        first.process.kill()
        rig.keep_up(load)
        leader = next(each for each in cluster.members if rig.is_leader(each.endpoint))
        leader.pause()
        load.wait_for(50)
        leader.resume()
        rig.keep_up(load)

    assert is_whole(rig, second)


@pytest.mark.matrix
def test_of_several_replicas_the_leader_records_and_the_next_one_goes_on(
    fresh_cluster: FreshCluster, fresh_kube_apiserver: Callable[[], KubeApiserver], tmp_path: Path
) -> None:
    """What is written until the dead leader's lease has run out is fetched from etcd."""
    cluster, kubeconfig = fresh_cluster(size=1), str(fresh_kube_apiserver().admin_kubeconfig)
    leases = {"duration": "15s", "renew_deadline": "8s", "retry_period": "1s", "request_timeout": "3s"}
    kubernetes = {"kubeconfig": kubeconfig, "namespace": "default", "requests": False, "records": 0, "leases": leases}
    rig = RecordingRig(cluster, tmp_path)
    first = rig.operator(kubernetes=kubernetes)
    with LoadWriter(cluster, seed=8) as load:
        rig.wait_until_recording()
        second = rig.operator(kubernetes=kubernetes)
        second.wait_for(lambda: second.of("operator.started"), "second replica")
        rig.keep_up(load)
        assert not second.of("recording.begun")
        first.process.kill()
        rig.keep_up(load)

    assert is_whole(rig, second)
