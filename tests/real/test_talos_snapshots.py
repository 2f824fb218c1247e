"""Snapshots through the Talos machine API, with the least privileged role and with injected faults."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyrage
import pytest
import zstandard

from builders.command_line import CommandLine, CommandResult
from fakes.polling import poll_until
from fakes.stored_objects import encode_stored_value, key_of
from real.peers.etcd_tools import StockTools
from real.peers.talos import TalosSimulator
from real.peers.talos.kubernetes_data import write_kubernetes_data
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, READER
from real.quiet_cron import cron_of_half_a_day_ago
from real.slow_machine import LONG_HEALTH_TIMEOUTS
from real.talos_harness import LONG_TIMEOUT_FLAG, StartSimulator, TalosHarness
from real.talos_site import Site

pytestmark = pytest.mark.suite("integration")


def run_with_store(harness: TalosHarness, *arguments: object, **talosconfig_options: Any) -> CommandResult:
    """Run a command that connects to the nodes and uses the store, without a configuration file."""
    return harness.run_with_flags(*arguments, "--store", harness.cli.store, LONG_TIMEOUT_FLAG, **talosconfig_options)


def save_snapshot(harness: TalosHarness, *arguments: object, **talosconfig_options: Any) -> dict[str, Any]:
    result = run_with_store(harness, "snapshot", "save", *arguments, **talosconfig_options)
    assert result.status == 0, result.err
    return result.document


def latest_manifest(harness: TalosHarness) -> dict[str, Any]:
    return dict(run_with_store(harness, "snapshot", "show", "latest").document["manifest"])


@pytest.fixture
def harness(shared_talos: TalosSimulator, tmp_path: Path) -> Iterator[TalosHarness]:
    """A harness with the os:etcd:backup role for three healthy nodes. Clears the injected faults after the test."""
    harness = TalosHarness(shared_talos, tmp_path)
    harness.use_roles(ETCD_BACKUP)
    del harness.cluster["talos"]["nodes"]
    yield harness
    for machine in shared_talos.machines:
        machine.faults.snapshot_ends_at = machine.faults.snapshot_stalls_at = machine.faults.snapshot_flips_at = None
        machine.faults.hanging_calls.clear()


def test_backup_role_saves_a_snapshot_although_two_nodes_truncate_it(
    harness: TalosHarness, stock_tools: StockTools
) -> None:
    """The result is a standard etcd snapshot.

    Talos needs quorum to list member names, so the test waits out elections.
    """
    for machine in harness.simulator.machines[1:]:
        machine.faults.snapshot_ends_at = 20_000
    file = harness.directory / "plain.db"

    saved = poll_until(lambda: save_snapshot(harness), lambda _: latest_manifest(harness)["source"]["member_name"])
    save_snapshot(harness, file)

    manifest = latest_manifest(harness)
    source = manifest["source"]
    assert saved["snapshot"]["level"] == "intact"
    assert source["kind"] == "talos"
    assert source["platform"] == "talos"
    assert source["cluster_id"] is None
    assert source["member_name"] == "talos-1"
    assert {member["name"] for member in manifest["topology"]} == {"talos-1", "talos-2", "talos-3"}
    assert stock_tools.snapshot_status(file)["totalSize"] > 0
    stock_tools.etcdutl("snapshot", "restore", file, "--data-dir", harness.directory / "restored")


@pytest.mark.suite("talos")
def test_saves_a_snapshot_if_the_backup_role_cannot_read_the_status(
    harness: TalosHarness, talos_simulator: StartSimulator
) -> None:
    """Before Talos 1.9.6, the manifest omits the unavailable fields.

    The Talos CA identifies the owner of the prefix.
    """
    old = TalosHarness(talos_simulator(nodes=1, release="1.9.3"), harness.directory)

    saved = save_snapshot(old)
    foreign = run_with_store(harness, "snapshot", "save")

    manifest = latest_manifest(old)
    assert saved["snapshot"]["level"] == "intact"
    assert manifest["source"]["member_id"] is None
    assert manifest["source"]["etcd_version"] is None
    assert [member["name"] for member in manifest["topology"]] == ["talos-1"]
    assert any("is up to date (permission denied)" in warning for warning in saved["warnings"])
    assert foreign.error["code"] == "etcd.foreign_cluster"


@pytest.mark.suite("talos")
@pytest.mark.parametrize("release", ["1.15.0", "1.16.0"])
def test_backups_and_checks_work_on_the_newest_release_and_an_unknown_one(
    talos_simulator: StartSimulator, tmp_path: Path, release: str
) -> None:
    site = Site(talos_simulator(nodes=1, release=release), tmp_path)
    [machine] = site.simulator.machines
    write_kubernetes_data(site.simulator)
    admin = ("--talosconfig", site.simulator.talosconfig())
    harness = TalosHarness(site.simulator, tmp_path)

    site.back_up(role=ETCD_BACKUP)
    site.back_up(role=ADMIN)
    download = site("snapshot", "download", "latest", "--control-plane-files", tmp_path / "files")
    drill = site("drill", "run", *admin)
    disaster_copy = site("snapshot", "save", "--from-data-dir", "--no-encryption", *admin)
    findings = poll_until(harness.doctor, lambda findings: len(findings) <= 1)

    for result in (download, drill, disaster_copy):
        assert result.status == 0, result.err
    assert (
        tmp_path / "files" / machine.address / "system/state/config.yaml"
    ).read_text() == machine.node.machine_config
    assert findings.keys() == {"quorum.no_tolerance"}
    assert [line for line in harness.diagnosis["not_looked_at"] if "Kubeconfig" not in line] == []


def assert_save_fails_and_stores_nothing(harness: TalosHarness, error: str, *, stall_timeout: str = "1m") -> None:
    harness.cluster["snapshot"] = {"stall_timeout": stall_timeout}

    result = harness("snapshot", "save", "-o", "json")

    assert result.status != 0
    assert error in result.err
    assert harness("snapshot", "list", "-o", "json").document["snapshots"] == []


@pytest.mark.parametrize(
    "size_bytes",
    [pytest.param(20_000, id="within a page"), pytest.param(16_416, id="at a valid size for pages plus a checksum")],
)
def test_rejects_a_truncated_stream_that_talos_reports_as_complete(harness: TalosHarness, size_bytes: int) -> None:
    for machine in harness.simulator.machines:
        machine.faults.snapshot_ends_at = size_bytes

    assert_save_fails_and_stores_nothing(harness, "etcd.stream_broken")


def test_rejects_a_stream_with_a_flipped_bit(harness: TalosHarness) -> None:
    for machine in harness.simulator.machines:
        machine.faults.snapshot_flips_at = 9_000

    assert_save_fails_and_stores_nothing(harness, "etcd.stream_broken")


def test_aborts_a_stalled_stream(harness: TalosHarness) -> None:
    """Talos itself would wait forever."""
    for machine in harness.simulator.machines:
        machine.faults.snapshot_stalls_at = 8_192

    assert_save_fails_and_stores_nothing(harness, "stalled for", stall_timeout="500ms")


def test_reader_role_cannot_save_a_snapshot(harness: TalosHarness) -> None:
    error = run_with_store(harness, "snapshot", "save", role=READER).error

    assert error["code"] == "etcd.denied"
    assert "os:etcd:backup" in error["message"]
    assert "ServiceAccount" in error["next_step"]


def test_reports_an_expired_client_certificate(harness: TalosHarness) -> None:
    error = run_with_store(harness, "snapshot", "save", valid_until=datetime.now(UTC) - timedelta(hours=2)).error

    assert error["code"] == "etcd.tls"
    assert "expired" in error["message"]


def test_reports_a_talosconfig_for_another_cluster(harness: TalosHarness) -> None:
    error = run_with_store(harness, "snapshot", "save", authority=Authority.generate()).error

    assert error["code"] == "etcd.tls"
    assert "another cluster" in error["next_step"]


def test_disaster_copy_requires_the_admin_role(harness: TalosHarness) -> None:
    error = run_with_store(harness, "snapshot", "save", "--from-data-dir").error

    assert error["code"] == "etcd.denied"
    assert "os:admin" in error["message"]


def test_disaster_copy_validates_the_recipient_before_the_role(harness: TalosHarness) -> None:
    error = run_with_store(harness, "snapshot", "save", "--from-data-dir", "--recipient", "age1nonsense").error

    assert error["code"] == "config.recipient_invalid"


@pytest.mark.parametrize(
    "has_etcd_access", [pytest.param(True, id="hash from etcd"), pytest.param(False, id="hash from a second snapshot")]
)
def test_consistency_check_reports_the_source_of_the_hash(harness: TalosHarness, has_etcd_access: bool) -> None:
    if has_etcd_access:
        harness.add_etcd()
    else:
        harness.cluster["talos"]["compare_copies"] = True

    def save_and_verify() -> dict[str, Any]:
        result = harness("snapshot", "save", "-o", "json")
        return next((entry for entry in result.document["proofs"] if entry["level"] == "consistent"), {})

    # An election can prevent the comparison. A hash mismatch must fail the test, so it is never retried.
    verification = poll_until(save_and_verify, lambda verification: verification.get("result") in ("passed", "failed"))

    assert verification["result"] == "passed"
    assert ("computed locally" in verification["detail"]) is not has_etcd_access


def test_forwards_calls_through_the_first_reachable_endpoint(harness: TalosHarness) -> None:
    harness.cluster["talos"]["forward"] = True
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))  # The socket does not listen, so connections are refused.
        harness.use_roles(
            ETCD_BACKUP, endpoints=[f"127.0.0.1:{closed_port.getsockname()[1]}", *harness.simulator.endpoints[:1]]
        )

        result = harness("snapshot", "save")

    assert result.status == 0, result.err


def test_snapshots_continue_after_the_talos_ca_is_rotated(harness: TalosHarness) -> None:
    """The cluster ID is derived from the CA key, so it changes although the data is the same."""
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "uid": "5d1c"}}
    harness.simulator.put(key_of(namespace, "namespaces"), encode_stored_value(namespace))
    save_snapshot(harness)
    marker = next(Path(harness.cli.store).rglob("cluster.json"))
    old = json.loads(marker.read_text())
    marker.write_text(json.dumps({**old, "etcd_cluster_ids": ["00000000000000aa"]}))

    health = {finding["code"] for finding in run_with_store(harness, "health", role=READER).document["findings"]}
    saved = save_snapshot(harness)

    assert "cluster.unexpected_id" not in health
    assert any("new ID" in warning for warning in saved["warnings"])
    assert json.loads(marker.read_text())["etcd_cluster_ids"] == ["00000000000000aa", *old["etcd_cluster_ids"]]


def test_saves_a_snapshot_without_quorum_and_warns(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=2)
    simulator.power_off(simulator.machines[1])

    saved = save_snapshot(TalosHarness(simulator, tmp_path), role=ADMIN, nodes=simulator.addresses[:1])

    assert saved["snapshot"]["level"] == "intact"
    assert any("no quorum" in warning for warning in saved["warnings"])
    assert saved["snapshot"]["current_at"] is None


def test_disaster_copy_is_restorable_if_etcd_does_not_respond(harness: TalosHarness, stock_tools: StockTools) -> None:
    """The snapshot is built from a node's database file."""
    for machine in harness.simulator.machines:
        machine.faults.hanging_calls |= {"EtcdStatus", "EtcdMemberList", "EtcdSnapshot"}
    file = harness.directory / "copy.db"

    saved = save_snapshot(harness, file, "--from-data-dir", role=ADMIN, nodes=harness.simulator.addresses)

    assert saved["snapshot"]["reason"] == "disaster-copy"
    assert saved["snapshot"]["current_at"] is None
    assert saved["snapshot"]["level"] == "intact"
    assert len(saved["copies"]) == 3
    stock_tools.etcdutl("snapshot", "restore", file, "--data-dir", harness.directory / "restored")


@pytest.mark.suite("talos")
def test_operator_saves_a_snapshot_at_startup_with_the_backup_role(harness: TalosHarness) -> None:
    """As in a pod, the talosconfig has only one endpoint. Health checks must still see all members."""
    harness.use_roles(ETCD_BACKUP, endpoints=harness.simulator.endpoints[:1])

    with harness.operator(
        schedule={"cron": cron_of_half_a_day_ago()}, health={**LONG_HEALTH_TIMEOUTS, "interval": "5s"}
    ) as operator:

        def member_counts_with_quorum() -> list[object]:
            return [entry["members"] for entry in operator.of("health.checked") if entry["quorum"] == "held"]

        operator.wait_for(
            lambda: operator.of("snapshot.committed") and member_counts_with_quorum(), "snapshot and quorum"
        )

    assert operator.of("snapshot.committed")[0]["proven"] == "intact"
    assert member_counts_with_quorum()[0] == 3


def test_imports_talos_backup_objects_from_a_prefix(harness: TalosHarness) -> None:
    """Covers keys with colons and time zones, compression, encryption and a truncated file. Importing is idempotent."""
    plain = harness.directory / "plain.db"
    save_snapshot(harness, plain)
    identity = pyrage.x25519.Identity.generate()
    (harness.directory / "key").write_text(str(identity))
    old = Path(harness.cli.store) / "old"
    old.mkdir()
    compressed = zstandard.compress(plain.read_bytes())
    encrypted = pyrage.encrypt(compressed, [identity.to_public()])
    (old / "prod-2026-08-20T03:00:00+02:00.snap.zst.age").write_bytes(encrypted)
    (old / "prod-2026-08-21T03:00:00Z.snap").write_bytes(plain.read_bytes()[:-100])
    arguments = ("snapshot", "import", "--object", "old/", "--cluster", "prod", "--identity", harness.directory / "key")
    cli = CommandLine(harness.directory, {"ETCD_DR_STORE": harness.cli.store, "ETCD_DR_ENCRYPTION__ENABLED": "false"})

    first = cli(*arguments, "-o", "json")
    second = cli(*arguments, "-o", "json")

    [imported] = first.document["imported"]
    assert imported["snapshot"]["taken_at"] == "2026-08-20T01:00:00Z"
    assert imported["layers"] == ["age", "zstd"]
    [rejected] = first.document["refused"]
    assert rejected["file"] == "old/prod-2026-08-21T03:00:00Z.snap"
    assert first.status == 65
    assert second.document["imported"][0]["is_new"] is False


def test_lists_deleted_objects_with_the_backup_role(harness: TalosHarness) -> None:
    """The Talos API cannot read keys, so the command reads the recent history from a temporary snapshot."""
    metadata = {"name": "settings", "namespace": "shop"}
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mode": "fast"}}
    deleted = {**settings, "metadata": {**metadata, "deletionTimestamp": "2026-08-20T03:00:00Z"}}
    for document in (settings, deleted):
        harness.simulator.put(key_of(document, "configmaps"), encode_stored_value(document))

    listed = run_with_store(harness, "objects", "list", "--deleted", "-n", "shop")

    assert listed.status == 0, listed.err
    assert [(entry["kind"], entry["name"]) for entry in listed.document["objects"]] == [("ConfigMap", "settings")]
    assert listed.document["source"].startswith("live etcd at ")
    assert run_with_store(harness, "snapshot", "list").document["snapshots"] == []


def test_admin_role_saves_the_machine_configurations(harness: TalosHarness) -> None:
    """With os:admin and encryption, each node's configuration is stored as a control-plane file."""
    identity = pyrage.x25519.Identity.generate()
    key = harness.directory / "key"
    key.write_text(str(identity))
    cli = CommandLine(harness.directory, {"ETCD_DR_STORE": harness.cli.store})
    config = harness.simulator.talosconfig("admin", roles=(ADMIN,))
    destination = harness.directory / "away"

    saved = cli(
        "snapshot",
        "save",
        "--talosconfig",
        config,
        "--recipient",
        identity.to_public(),
        LONG_TIMEOUT_FLAG,
        "-o",
        "json",
    )
    fetched = cli("snapshot", "download", "latest", "--control-plane-files", destination, "--identity", key)
    rejected = cli(
        "snapshot", "download", "--to", key, "--control-plane-files", harness.directory / "other", "--identity", key
    )

    assert saved.status == 0, saved.err
    assert fetched.status == 0, fetched.err
    files = sorted(file.relative_to(destination) for file in destination.rglob("*") if file.is_file())
    assert [str(file) for file in files] == [
        f"{address}/system/state/config.yaml" for address in harness.simulator.addresses
    ]
    assert "machine:" in (destination / files[0]).read_text()
    assert rejected.status != 0
    assert not (harness.directory / "other").exists(), "nothing may be written if the target file exists"


@pytest.mark.suite("talos")
def test_backup_role_skips_the_machine_configurations_without_a_warning(harness: TalosHarness) -> None:
    recipient = pyrage.x25519.Identity.generate().to_public()
    config = harness.cluster["talos"]["config_file"]
    arguments = ("snapshot", "save", "--talosconfig", config, "--store", harness.cli.store, "--recipient", recipient)

    saved = poll_until(
        lambda: harness.cli(*arguments, LONG_TIMEOUT_FLAG, "-o", "json"),
        lambda result: "quorum" not in str(result.document["warnings"]),
    )

    assert saved.status == 0, saved.err
    assert saved.document["warnings"] == []
