"""The operator as a process of its own, over a real etcd cluster and real stores."""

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
from real.operator_process import DEADLINE_SECONDS, STALLS_AFTER, OperatorUnderTest, operator_settings, stalling
from real.peers.local_cluster import LocalCluster, encoded
from real.peers.tcp_proxy import TcpProxy

MEMBERS = 1
PLACE = '{cluster="prod",store="main"}'


@pytest.mark.quick
def test_a_day_in_the_life(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    """It fills an empty store at once, proves the snapshot, says so in metrics and on its page, and stops cleanly."""
    (tmp_path / "token").write_text(TOKEN)
    page = {"enabled": True, "listen": "127.0.0.1:0", "token_file": str(tmp_path / "token")}

    def verdict(token: str) -> tuple[str, set[str]]:
        url = f"{operator.of('page.started')[0]['url']}api/v1/clusters/prod"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, timeout=60) as answer:
            readiness = json.load(answer)["readiness"]
        return readiness["recoverable"], {r["code"] for r in readiness["reasons"] if r["weight"] != "note"}

    with OperatorUnderTest(tmp_path, operator_settings(shared_cluster, tmp_path) | {"page": page}) as operator:
        operator.wait_for_metrics(
            f"restorable_points{PLACE} 1.0",
            f"hashkv_match{PLACE} 1.0",
            'quorum_verdict{cluster="prod",verdict="held-without-tolerance"} 1.0',
            'snapshot_total{cluster="prod",result="success",store="main"} 1.0',
            'recoverable{answer="yes-but",cluster="prod",store="main"} 1.0',
        )

        assert (operator.get("/healthz"), operator.get("/readyz")) == ("scheduler: running\n", "prod: checked\n")
        operator.wait_for(lambda: verdict(TOKEN) == ("yes-but", {"drill.never"}), "verdict")
        with pytest.raises(urllib.error.HTTPError, match="401"):
            verdict("guessed-guessed-guessed")
        assert operator.stop() == 0
    assert (operator.events[-1]["event"], len(operator.of("snapshot.committed"))) == ("operator.stopped", 1)
    assert TOKEN not in operator.log_file.read_text()


def test_wrong_key_is_told_at_the_start(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    config = operator_settings(shared_cluster, tmp_path) | {"encryption": {"recipients": ["age1nonsense"]}}

    with OperatorUnderTest(tmp_path, config) as operator:
        assert operator.process.wait(timeout=DEADLINE_SECONDS) == 78
    assert "recipient" in operator.log_file.read_text()


def test_certificate_that_is_unusable_at_first_needs_no_restart(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    config, rotating = operator_settings(shared_cluster, tmp_path), tmp_path / "client.crt"
    rotating.write_text("not a certificate\n")
    config["clusters"][0]["etcd"]["cert"] = str(rotating)
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for_event("snapshot.failed")
        operator.wait_for_event("health.checked")

        rotating.write_text(shared_cluster.client_tls.certificate.read_text())

        operator.wait_for(lambda: operator.of("health.checked")[-1]["quorum"] == "held-without-tolerance", "quorum")
        assert operator.stop() == 0


_IN_A_SMALL_STORE = r"""
mount -t tmpfs -o size=500k,mode=0700 tmpfs "$1/store" || exit 9
days=9
for file in "$1"/*.db; do
  "$2" snapshot import "$file" --taken-at "$(date -u -d "$days days ago" +%FT%TZ)" --config "$1/etcd-dr.yaml" \
    >> "$1/imports" 2>&1; days=$((days - 1))
done
shift; exec "$@"
"""


def test_full_disk_gets_room_by_retention(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> None:
    """Else a full store would end all backups for ever. The newest proven one stays until there is another."""
    apart = ("unshare", "--map-root-user", "--mount")
    if subprocess.run([*apart, "true"], capture_output=True, check=False).returncode:
        pytest.skip("a small disk needs a mount namespace")
    cluster = fresh_cluster(size=1)
    config = operator_settings(cluster, tmp_path, retention={"keep_last": 1})
    (tmp_path / "etcd-dr.yaml").write_text(yaml.safe_dump(config))
    with cluster.gateway() as gateway:
        for number in range(5):
            gateway.put(b"/registry/configmaps/shop/%d" % number, os.urandom(100_000 if number == 0 else 10_000))
            assert CommandLine(tmp_path)("snapshot", "save", tmp_path / f"{number}.db").status == 0
    through = [*apart, "sh", "-c", _IN_A_SMALL_STORE, "sh", str(tmp_path)]

    with OperatorUnderTest(tmp_path, config, through=through) as operator:
        operator.wait_for(lambda: operator.of("snapshot.committed"), "snapshot", seconds=240)
        assert operator.stop() == 0

    assert "not enough disk space" in (tmp_path / "imports").read_text()
    assert operator.of("retention.removed")
    assert not operator.of("snapshot.failed")


def test_stop_while_a_stream_stands_still_leaves_nothing_visible(
    fresh_cluster: Callable[..., LocalCluster], tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    proxy = stalling(cluster, tcp_proxy)
    config = operator_settings(cluster, tmp_path, endpoint=proxy.endpoint, health={"interval": "1h"})
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for(lambda: proxy.bytes_to_client >= STALLS_AFTER, "stream under way")

        assert operator.stop() == 0

    assert not list((tmp_path / "store").rglob("manifest.json"))
    assert not operator.of("snapshot.committed")


OBJECT = b'{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "%05d", "namespace": "shop"}}'


def test_mass_deletion_is_kept_told_and_acknowledged(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Pinned and saved at once; retention leaves it; the command sees it; taking the pin away ends it."""
    cluster, command = fresh_cluster(size=1), CommandLine(tmp_path)
    config = operator_settings(cluster, tmp_path, retention={"keep_last": 1}, tripwire={"interval": "1s"})
    puts = [{"key": encoded(b"/registry/configmaps/shop/%05d" % n), "value": encoded(OBJECT % n)} for n in range(600)]
    with cluster.gateway() as gateway:
        for first in range(0, 600, 100):
            gateway.call("/v3/kv/txn", {"success": [{"requestPut": put} for put in puts[first : first + 100]]})
    with OperatorUnderTest(tmp_path, config) as operator, cluster.gateway() as gateway:
        operator.wait_for_metrics("keys{", f"restorable_points{PLACE} 1.0")

        gateway.call("/v3/kv/deleterange", {"key": encoded(b"/registry/"), "range_end": encoded(b"/registry0")})

        operator.wait_for_event("snapshot.committed", times=2)
        finding = 'finding{cluster="prod",code="data.mass_deletion"'
        operator.wait_for_metrics(finding, f"mass_deletion{PLACE} 1.0", f"mass_deletion_keys_before{PLACE} 600.0")
        good, left = (told["snapshot_id"] for told in operator.of("snapshot.committed"))
        health = command("health", "-o", "json")
        assert command("snapshot", "prune", "--yes").status == 0
        assert {each["id"] for each in command("snapshot", "list", "-o", "json").document["snapshots"]} == {good, left}
        assert command("snapshot", "unpin", good, "--yes").status == 0
        operator.wait_for_metrics(f"mass_deletion{PLACE} 0.0")
        assert operator.stop() == 0

    [tripped] = operator.of("tripwire.tripped")
    [found] = [each for each in health.document["findings"] if each["code"] == "data.mass_deletion"]
    assert (tripped["keys_before"], tripped["keys_after"], tripped["pinned"]) == (600, 0, good)
    assert (health.status, found["evidence"]["pinned_id"], found["evidence"]["next_id"]) == (2, good, left)
    assert "-n shop --before-deletion --dry-run" in found["next_step"]
