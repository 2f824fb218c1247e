"""Delta snapshots in etcd-backup-restore's format, recorded from a real watch, reproduce the cluster."""

import gzip
import http.client
import json
import ssl
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr import boltdb
from fakes.delta_snapshots import encode_delta, file_name
from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

ALL_KEYS = {"key": "AA==", "range_end": "AA=="}
LEASE = 7


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def call(cluster: LocalCluster, path: str, body: dict[str, Any]) -> dict[str, Any]:
    with cluster.gateway() as gateway:
        return gateway.call_with_retries(f"/v3/{path}", body)


def put(cluster: LocalCluster, key: str, value: str = "", *, lease: int = 0) -> int:
    response = call(cluster, "kv/put", {"key": encode(key), "value": encode(value), "lease": lease})
    return int(response["header"]["revision"])


def watch_events(cluster: LocalCluster, first: int, last: int) -> list[dict[str, Any]]:
    """Return events as Go's encoding/json writes them. The gateway writes numbers and types as strings."""
    tls = cluster.client_tls
    context = ssl.create_default_context(cafile=str(tls.ca))
    context.load_cert_chain(tls.certificate, tls.key)
    port = cluster.members[0].settings.client_port
    events: list[dict[str, Any]] = []
    with closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {**ALL_KEYS, "start_revision": first}}))
        response = connection.getresponse()
        while not events or events[-1]["kv"]["mod_revision"] < last:
            for event in json.loads(response.readline())["result"].get("events", ()):
                kv = {name: value if name in ("key", "value") else int(value) for name, value in event["kv"].items()}
                events.append({"type": 1, "kv": kv} if event.get("type") == "DELETE" else {"kv": kv})
    return [event for event in events if event["kv"]["mod_revision"] <= last]


def record_backups(cluster: LocalCluster, folder: Path, *, last_change_at: datetime) -> list[Path]:
    """Write a full snapshot that is ahead of its name, and three deltas. Return the deltas."""
    folder.mkdir(parents=True)
    named_revision = max(put(cluster, f"/old/{number}", "old") for number in range(5))
    put(cluster, "/old/0", "written during the snapshot")
    name = file_name("Full", 0, named_revision, last_change_at - timedelta(hours=1))
    StockTools(cluster.binaries).save_snapshot(cluster, folder / name)

    call(cluster, "lease/grant", {"ID": LEASE, "TTL": 600})
    ends = [put(cluster, "/leased", lease=LEASE)]
    operations = [{"request_put": {"key": encode(key), "value": encode("new")}} for key in ("/old/1", "/new")]
    deletion = {"request_delete_range": {"key": encode("/old/2"), "range_end": encode("/old/9")}}
    call(cluster, "kv/txn", {"success": [*operations, deletion]})
    ends.append(put(cluster, "/large", "x" * 300_000))
    ends.append(put(cluster, "/old/2", "created again"))

    deltas = []
    for previous, last in zip([named_revision, *ends], ends, strict=False):
        at = last_change_at - timedelta(seconds=ends[-1] - last)
        events = ({"etcdEvent": event, "time": at.isoformat()} for event in watch_events(cluster, previous + 1, last))
        deltas.append(folder / f"{file_name('Incr', previous + 1, last, at)}.gz")
        deltas[-1].write_bytes(gzip.compress(encode_delta(events)))
    return deltas


@pytest.mark.every_etcd
def test_deltas_give_the_hash_of_the_live_cluster(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    record_backups(cluster, tmp_path / "backups/v2", last_change_at=datetime.now(UTC))
    live = json.loads(stock_tools.etcdctl(cluster, "endpoint", "hashkv", "--write-out=json"))[0]["HashKV"]

    result = CommandLine(tmp_path)("snapshot", "download", tmp_path / "backups", "--to", tmp_path / "out.db")
    stock_tools.etcdutl("snapshot", "restore", tmp_path / "out.db", "--data-dir", tmp_path / "restored")

    assert result.status == 0, result.err
    restored = boltdb.hash_kv(tmp_path / "restored/member/snap/db")
    assert (restored.hash, restored.revision) == (live["hash"], live["header"]["revision"])


def test_restore_stops_at_a_damaged_delta_and_otherwise_returns_every_key(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path, encryption={"enabled": True})
    last_change_at = datetime.now(UTC).replace(microsecond=0) - timedelta(minutes=7)
    *_, last = record_backups(nodes.cluster, tmp_path / "backups/v2", last_change_at=last_change_at)
    expected = call(nodes.cluster, "kv/range", ALL_KEYS)["kvs"]
    nodes.wipe("m1")
    intact = last.read_bytes()

    last.write_bytes(intact[:-10])
    stopped = nodes.cli("restore", tmp_path / "backups", "--yes")
    last.write_bytes(intact)
    restored = nodes.cli("restore", tmp_path / "backups", "--yes", "--exact")  # The default blocks /leased.

    assert stopped.status != 0
    assert last.name in stopped.out + stopped.err
    assert restored.status == 0, restored.out + restored.err
    assert "applied 8 changes from 3 delta snapshots" in restored.out + restored.err
    assert f"all writes after {last_change_at:%Y-%m-%d %H:%M:%S}" in restored.err
    assert call(nodes.cluster, "kv/range", ALL_KEYS)["kvs"] == expected
    assert call(nodes.cluster, "lease/timetolive", {"ID": LEASE, "keys": True})["keys"] == [encode("/leased")]
