"""Checks that the operator's change log matches a real cluster after failures, or reports a gap."""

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
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.weed import WeedS3
from real.recording_harness import LiveRecordingHarness, restart_from_snapshot
from real.snapshot_harness import compact_with_retries
from real.store_settings import s3_section

pytestmark = pytest.mark.suite("snapshots")

FreshCluster = Callable[..., LocalCluster]
BUCKET_MOVE_GUIDE = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "copy-to-a-second-store.md"


def stop_and_assert_no_gap(harness: LiveRecordingHarness, operator: OperatorUnderTest) -> None:
    """Assert that one continuous recording covers every sampled revision."""
    assert operator.stop() == 0
    assert all(harness.verify_samples().values())
    assert len(harness.log.spans) == 1
    assert not operator.of("recording.gap")


def test_recording_resumes_after_the_operator_and_a_member_are_killed(
    fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=3)
    harness = LiveRecordingHarness(cluster, tmp_path)
    first = harness.start_operator()
    with LoadWriter(cluster, seed=1) as load:
        harness.wait_until_recording()
        harness.record_more_writes(load)
        first.process.kill()
        load.wait_for(50)
        second = harness.start_operator()
        harness.record_more_writes(load)
        watched = second.of("recording.begun")[-1]["endpoint"]
        next(member for member in cluster.members if member.endpoint == watched).kill()
        harness.record_more_writes(load)

    stop_and_assert_no_gap(harness, second)


def test_recording_continues_in_a_copied_bucket(
    fresh_cluster: FreshCluster, s3_server: WeedS3, s3_bucket: str, tmp_path: Path
) -> None:
    """Run the manual's copy commands as written, and check that the change log has no gap afterward."""
    cluster = fresh_cluster(size=1)
    new_bucket = s3_server.make_bucket(f"{s3_bucket}-2")
    harness = LiveRecordingHarness(cluster, tmp_path, bucket=s3_section(s3_server, s3_bucket, tmp_path / "keys"))
    early, late, last = (block for block in code_blocks(BUCKET_MOVE_GUIDE) if "snapshot copy --store old" in block)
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
            "change_log": {"enabled": True},
            "etcd": {"endpoints": cluster.endpoints},
        }
        config = {"stores": stores, "clusters": [prod], "encryption": {"recipients": [harness.snapshots.recipient]}}
        (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
        result = cli(*command.split()[1:])
        assert result.status == 0, result.err

    first = harness.start_operator()
    with LoadWriter(cluster, seed=3) as load:
        harness.wait_until_recording()
        for command in (early, late):
            harness.record_more_writes(load)
            copy(command)
        load.wait_for(50)
        assert first.stop() == 0
        harness.move_to(s3_section(s3_server, new_bucket, tmp_path / "keys"))
        second = harness.start_operator()
        harness.record_more_writes(load)
        copy(last, main_store="new")

    assert second.stop() == 0
    assert [*harness.verify_samples().values()] == [True] * 3
    assert second.of("recording.gap") == []


def count_watch_responses(cluster: LocalCluster) -> int:
    context = ssl.create_default_context(cafile=str(cluster.client_tls.ca))
    context.load_cert_chain(cluster.client_tls.certificate, cluster.client_tls.key)
    with urlopen(f"{cluster.endpoints[0]}/metrics", context=context) as page:
        return int(re.findall(rb'\ngrpc_server_msg_sent_total{grpc_method="Watch".*} (\d+)', page.read())[0])


def test_records_a_large_deletion_and_recovers_from_a_clock_jump(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """A fragmented watch response for a large deletion would cost etcd seconds.

    After the clock was four minutes ahead, later changes must not keep that future timestamp.
    """
    cluster = fresh_cluster(size=1)
    harness = LiveRecordingHarness(cluster, tmp_path)
    clock = tmp_path / "seconds-ahead"
    clock.write_text("0")
    operator = harness.start_operator(
        through=[sys.executable, str(Path(__file__).with_name("wrong_clock.py")), str(clock)]
    )
    harness.wait_until_recording()
    with cluster.gateway() as gateway:
        for batch in range(24):
            keys = [b"/registry/%d/%d/%s" % (batch, number, b"x" * 1000) for number in range(128)]
            puts = [{"requestPut": {"key": to_base64(key), "value": to_base64(b"1")}} for key in keys]
            gateway.call("/v3/kv/txn", {"success": puts})
        harness.wait_until_stored(harness.sample_hash())
        before = count_watch_responses(cluster)
        gateway.call("/v3/kv/deleterange", {"key": to_base64(b"/registry/"), "range_end": to_base64(b"/registry0")})
        harness.wait_until_stored(harness.sample_hash())
        assert count_watch_responses(cluster) == before + 1
        assert all(harness.verify_samples().values())

        clock.write_text("240")
        harness.wait_until_stored(gateway.put(b"key", b"while it is ahead"))
        clock.write_text("0")
        corrected_at = datetime.now(UTC)
        harness.wait_until_stored(last := gateway.put(b"key", b"when it is right again"))
        stored_at = datetime.now(UTC)
    operator.stop()

    assert corrected_at - timedelta(seconds=1) <= harness.log.newest.received_by(last) <= stored_at


def test_compaction_and_restore_each_start_a_new_recording(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """A restore keeps the IDs and reuses revisions, so the two histories must not be mixed."""
    cluster = fresh_cluster(size=1)
    copy = tmp_path / "copy.db"
    harness = LiveRecordingHarness(cluster, tmp_path)
    first = harness.start_operator()
    with LoadWriter(cluster, seed=3) as load, cluster.gateway() as gateway:
        harness.wait_until_recording()
        before = harness.record_more_writes(load)
        first.process.kill()
        load.wait_for(20)
        lost = harness.sample_hash()
        compact_with_retries(gateway, load.wait_for(20))
        second = harness.start_operator()
        second.wait_for(lambda: second.of("recording.gap_ended"), "end of the gap")
        StockTools(cluster.binaries).save_snapshot(cluster, copy)
        load.wait_for(50)
        after = harness.record_more_writes(load)
    assert harness.verify_samples() == {before: True, lost: False, after: True}
    assert ["compacted" in str(gap["reason"]) for gap in second.of("recording.gap")] == [True]
    second.stop()

    third = harness.start_operator()
    third.wait_for(lambda: third.of("recording.begun"), "recording")
    restart_from_snapshot(copy, cluster)
    harness.sampled_hashes.clear()
    with LoadWriter(cluster, seed=7) as load:
        third.wait_for(lambda: third.of("recording.gap_ended"), "end of the gap")
        revision = harness.record_more_writes(load)
    third.stop()

    assert harness.verify_samples() == {revision: True}
    assert "restored" in str(third.of("recording.gap")[0]["reason"])


def test_concurrent_operators_and_an_election_cause_no_gap(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """The operators write overlapping segments. Pausing etcd's leader forces the election."""
    cluster = fresh_cluster(size=3)
    harness = LiveRecordingHarness(cluster, tmp_path)
    first = harness.start_operator()
    with LoadWriter(cluster, seed=4) as load:
        harness.wait_until_recording()
        second = harness.start_operator()
        second.wait_for(lambda: second.of("recording.begun"), "recording")
        for _ in range(3):
            harness.record_more_writes(load)
        first.process.kill()
        harness.record_more_writes(load)
        leader = next(member for member in cluster.members if harness.is_leader(member.endpoint))
        leader.pause()
        load.wait_for(50)
        leader.resume()
        harness.record_more_writes(load)

    stop_and_assert_no_gap(harness, second)


def test_only_the_leading_replica_records_and_its_successor_continues(
    fresh_cluster: FreshCluster, fresh_kube_apiserver: Callable[[], KubeApiserver], tmp_path: Path
) -> None:
    """The successor reads from etcd's history the writes made while the old lease was expiring."""
    cluster = fresh_cluster(size=1)
    kubeconfig = str(fresh_kube_apiserver().admin_kubeconfig)
    leases = {"duration": "15s", "renew_deadline": "8s", "retry_period": "1s", "request_timeout": "3s"}
    kubernetes = {"kubeconfig": kubeconfig, "namespace": "default", "requests": False, "records": 0, "leases": leases}
    harness = LiveRecordingHarness(cluster, tmp_path)
    first = harness.start_operator(kubernetes=kubernetes)
    with LoadWriter(cluster, seed=8) as load:
        harness.wait_until_recording()
        second = harness.start_operator(kubernetes=kubernetes)
        second.wait_for(lambda: second.of("operator.started"), "second replica")
        harness.record_more_writes(load)
        assert not second.of("recording.begun")
        first.process.kill()
        harness.record_more_writes(load)

    stop_and_assert_no_gap(harness, second)
