"""The command in a mass-deletion alert, with a real etcd and the operator."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.hints import hint_commands
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster, to_base64
from real.slow_machine import LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS

pytestmark = pytest.mark.suite("integration")

ROUTES = {"key": to_base64(b"/apisix/routes/"), "range_end": to_base64(b"/apisix/routes0")}


def has_pin_with_prefix(store: Path) -> bool:
    return any(b'"sealed"' in pin.read_bytes() for pin in store.glob("v1/*/snapshots/*/pin.json"))


def test_alert_command_restores_the_keys_after_compaction_and_retention(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    command = CommandLine(tmp_path)
    config = operator_settings(
        cluster, tmp_path, retention={"keep_last": 1}, mass_deletion={"interval": "1s", "min_keys": 50}
    )
    identity = tmp_path / "etcd-dr.key"
    assert command("config", "keygen", "--to", identity).status == 0
    config["encryption"] = {"recipients": [command("config", "keygen", "--show-public-key", identity).out.strip()]}
    config["clusters"][0]["etcd"] |= {**LONG_ETCD_TIMEOUTS, "dial_timeout": "60s"}
    config["clusters"][0]["health"] |= LONG_HEALTH_TIMEOUTS
    puts = [{"key": to_base64(b"/apisix/routes/%d" % number), "value": to_base64(b"original")} for number in range(100)]
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        gateway.call("/v3/kv/txn", {"success": [{"requestPut": put} for put in puts]})
        with OperatorUnderTest(tmp_path, config) as operator:
            operator.wait_for_metrics("keys{", 'restorable_points{cluster="prod",store="main"} 1.0')
            gateway.put(b"/apisix/routes/1", b"changed after the snapshot")
            gateway.put(b"/apisix/routes/new", b"created after the snapshot")
            deleted = gateway.call("/v3/kv/deleterange", {**ROUTES, "prev_kv": True})["prev_kvs"]
            operator.wait_for(lambda: has_pin_with_prefix(tmp_path / "store"), "a pin with the prefix")
            assert operator.stop() == 0
        findings = command("health", "--identity", identity, "-o", "json").document["findings"]
        [alert] = [finding for finding in findings if finding["code"] == "data.mass_deletion"]
        assessment = command("recover", "assess")

        gateway.put(b"/apisix/routes/temporary", b"")
        response = gateway.call("/v3/kv/deleterange", ROUTES)
        gateway.call("/v3/kv/compaction", {"revision": response["header"]["revision"], "physical": True})
        assert command("snapshot", "save").status == 0
        assert command("snapshot", "prune", "--yes").status == 0

        result = command(*shlex.split(hint_commands(alert["next_step"])[0])[1:], "--yes")
        restored = gateway.call("/v3/kv/range", ROUTES).get("kvs", [])

    assert command(*shlex.split(hint_commands(alert["next_step"])[-1])[1:], "--yes").status == 0
    assert "data.mass_deletion" not in [item["code"] for item in command("health", "-o", "json").document["findings"]]
    assert "mostly under /apisix/routes/" in alert["summary"]
    assert "health --identity FILE" in assessment.out
    assert not any(b"apisix" in path.read_bytes() for path in (tmp_path / "store").rglob("*.json"))
    assert result.status == 0, result.err
    assert {entry["key"]: entry["value"] for entry in restored} == {entry["key"]: entry["value"] for entry in deleted}
