"""Runs the operator as a process, with a real etcd cluster and real stores."""

from __future__ import annotations

import json
import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from builders.command_line import CommandLine
from fakes.page_client import TOKEN
from real.operator_process import (
    DEADLINE_SECONDS,
    STALL_AFTER_BYTES,
    OperatorUnderTest,
    operator_settings,
    start_stalling_proxy,
)
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.tcp_proxy import TcpProxy

pytestmark = pytest.mark.suite("monitoring")

MEMBERS = 1
LABELS = '{cluster="prod",store="main"}'


@pytest.mark.suite("quick")
def test_takes_a_first_snapshot_reports_it_and_stops_cleanly(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "token").write_text(TOKEN)
    page = {"enabled": True, "listen": "127.0.0.1:0", "token_file": str(tmp_path / "token")}

    def verdict(token: str) -> tuple[str, set[str]]:
        url = f"{operator.of('page.started')[0]['url']}api/v1/clusters/prod"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, timeout=60) as response:
            readiness = json.load(response)["readiness"]
        return readiness["recoverable"], {
            reason["code"] for reason in readiness["reasons"] if reason["weight"] != "note"
        }

    with OperatorUnderTest(tmp_path, operator_settings(shared_cluster, tmp_path) | {"status_page": page}) as operator:
        operator.wait_for_metrics(
            f"restorable_points{LABELS} 1.0",
            f"hashkv_match{LABELS} 1.0",
            'quorum_verdict{cluster="prod",verdict="held-without-tolerance"} 1.0',
            'snapshot_total{cluster="prod",result="success",store="main"} 1.0',
            'recoverable{answer="yes-but",cluster="prod",store="main"} 1.0',
        )

        assert operator.get("/healthz") == "scheduler: running\n"
        assert operator.get("/readyz") == "prod: checked\n"
        operator.wait_for(lambda: verdict(TOKEN) == ("yes-but", {"drill.never", "nodes.not_checked"}), "verdict")
        with pytest.raises(urllib.error.HTTPError, match="401"):
            verdict("guessed-guessed-guessed")
        assert operator.stop() == 0
    assert operator.events[-1]["event"] == "operator.stopped"
    assert len(operator.of("snapshot.committed")) == 1
    assert TOKEN not in operator.log_file.read_text()


def test_invalid_recipient_is_rejected_at_startup(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    config = operator_settings(shared_cluster, tmp_path) | {"encryption": {"recipients": ["age1nonsense"]}}

    with OperatorUnderTest(tmp_path, config) as operator:
        assert operator.process.wait(timeout=DEADLINE_SECONDS) == 78
    assert "recipient" in operator.log_file.read_text()


def test_replaced_certificate_is_used_without_a_restart(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    config = operator_settings(shared_cluster, tmp_path)
    rotating = tmp_path / "client.crt"
    rotating.write_text("not a certificate\n")
    config["clusters"][0]["etcd"]["cert"] = str(rotating)
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for_event("snapshot.failed")
        operator.wait_for_event("health.checked")

        rotating.write_text(shared_cluster.client_tls.certificate.read_text())

        operator.wait_for(lambda: operator.of("health.checked")[-1]["quorum"] == "held-without-tolerance", "quorum")
        assert operator.stop() == 0


_FILL_SMALL_STORE_SCRIPT = r"""
mount -t tmpfs -o size=500k,mode=0700 tmpfs "$1/store" || exit 9
days=9
for file in "$1"/*.db; do
  "$2" snapshot import "$file" --taken-at "$(date -u -d "$days days ago" +%FT%TZ)" --config "$1/etcd-dr.yaml" \
    >> "$1/imports" 2>&1; days=$((days - 1))
done
shift; exec "$@"
"""


def test_retention_frees_space_in_a_full_store(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> None:
    """Otherwise, a full store would stop all backups. The newest verified snapshot is kept until it has a successor."""
    unshare = ("unshare", "--map-root-user", "--mount")
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("a small disk needs a mount namespace")
    cluster = fresh_cluster(size=1)
    config = operator_settings(cluster, tmp_path, retention={"keep_last": 1})
    (tmp_path / "etcd-dr.yaml").write_text(yaml.safe_dump(config))
    with cluster.gateway() as gateway:
        for number in range(5):
            gateway.put(b"/registry/configmaps/shop/%d" % number, os.urandom(100_000 if number == 0 else 10_000))
            assert CommandLine(tmp_path)("snapshot", "save", tmp_path / f"{number}.db").status == 0
    through = [*unshare, "sh", "-c", _FILL_SMALL_STORE_SCRIPT, "sh", str(tmp_path)]

    with OperatorUnderTest(tmp_path, config, through=through) as operator:
        operator.wait_for(lambda: operator.of("snapshot.committed"), "snapshot", seconds=240)
        assert operator.stop() == 0

    assert "not enough disk space" in (tmp_path / "imports").read_text()
    assert operator.of("retention.removed")
    assert not operator.of("snapshot.failed")


def test_stopping_during_a_stalled_snapshot_commits_nothing(
    fresh_cluster: Callable[..., LocalCluster], tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    proxy = start_stalling_proxy(cluster, tcp_proxy)
    config = operator_settings(cluster, tmp_path, endpoint=proxy.endpoint, health={"interval": "1h"})
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for(lambda: proxy.bytes_to_client >= STALL_AFTER_BYTES, "the stalled stream")

        assert operator.stop() == 0

    assert not list((tmp_path / "store").rglob("manifest.json"))
    assert not operator.of("snapshot.committed")


OBJECT = b'{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "%05d", "namespace": "shop"}}'


def test_mass_deletion_pins_a_snapshot_and_alerts_until_it_is_unpinned(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """The operator also takes a new snapshot immediately, and retention keeps both."""
    cluster = fresh_cluster(size=1)
    command = CommandLine(tmp_path)
    config = operator_settings(cluster, tmp_path, retention={"keep_last": 1}, mass_deletion={"interval": "1s"})
    puts = [
        {"key": to_base64(b"/registry/configmaps/shop/%05d" % n), "value": to_base64(OBJECT % n)} for n in range(600)
    ]
    with cluster.gateway() as gateway:
        for first in range(0, 600, 100):
            gateway.call("/v3/kv/txn", {"success": [{"requestPut": put} for put in puts[first : first + 100]]})
    with OperatorUnderTest(tmp_path, config) as operator, cluster.gateway() as gateway:
        operator.wait_for_metrics("keys{", f"restorable_points{LABELS} 1.0")

        gateway.call("/v3/kv/deleterange", {"key": to_base64(b"/registry/"), "range_end": to_base64(b"/registry0")})

        operator.wait_for_event("snapshot.committed", times=2)
        finding = 'finding{cluster="prod",code="data.mass_deletion"'
        operator.wait_for_metrics(finding, f"mass_deletion{LABELS} 1.0", f"mass_deletion_keys_before{LABELS} 600.0")
        pinned_id, next_id = (event["snapshot_id"] for event in operator.of("snapshot.committed"))
        health = command("health", "-o", "json")
        assert command("snapshot", "prune", "--yes").status == 0
        assert {item["id"] for item in command("snapshot", "list", "-o", "json").document["snapshots"]} == {
            pinned_id,
            next_id,
        }
        assert command("snapshot", "unpin", pinned_id, "--yes").status == 0
        operator.wait_for_metrics(f"mass_deletion{LABELS} 0.0")
        assert operator.stop() == 0

    [tripped] = operator.of("tripwire.tripped")
    [alert] = [item for item in health.document["findings"] if item["code"] == "data.mass_deletion"]
    assert tripped["keys_before"] == 600
    assert tripped["keys_after"] == 0
    assert tripped["pinned"] == pinned_id
    assert health.status == 2
    assert alert["evidence"]["pinned_id"] == pinned_id
    assert alert["evidence"]["next_id"] == next_id
    assert "-n shop --before-deletion --dry-run" in alert["next_step"]


def test_waits_for_an_unmounted_store_after_a_restart(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    settings = operator_settings(shared_cluster, tmp_path, change_log={"enabled": True})
    store = tmp_path / "store"
    with OperatorUnderTest(tmp_path, settings) as operator:
        operator.wait_for_metrics(f"restorable_points{LABELS} 1.0")
        share = store.rename(tmp_path / "share")
        store.mkdir()
        operator.wait_for_metrics(f"store_probe_success{LABELS} 0.0")
    operator.log_file.unlink()  # It contains the address of the first process.

    with OperatorUnderTest(tmp_path, settings) as operator:
        operator.wait_for_event("store_check.failed")
        assert (
            CommandLine(tmp_path)("config", "check", "--store", "main", "-o", "json").error["code"]
            == "store.unreachable"
        )
        assert list(store.iterdir()) == []

        share.rename(store)

        operator.wait_for_metrics(f"store_probe_success{LABELS} 1.0", f"restorable_points{LABELS} 1.0")
