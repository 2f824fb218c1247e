"""Snapshots of a Talos control plane through its machine API, with the least role, and with every fault on the way."""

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

from builders.command_line import CommandLine, Done
from fakes.stored_objects import key_of, stored
from fakes.until import settled
from real.peers.etcd_tools import StockTools
from real.peers.talos import TalosDouble
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, READER
from real.quiet_cron import cron_of_half_a_day_ago
from real.talos_site import MakeDouble, Site
from rows import bend, rows


class Station(Site):
    """Snapshots without a configuration file."""

    def by_flags(self, *words: object, role: str = ETCD_BACKUP, **made: Any) -> Done:
        return super().by_flags(*words, "--store", self.cli.store, role=role, **made)

    def take(self, *words: object, **how: Any) -> dict[str, Any]:
        done = self.by_flags("snapshot", "save", *words, **how)
        assert done.status == 0, done.err
        return done.document

    @property
    def manifest(self) -> dict[str, Any]:
        """The manifest of the newest snapshot."""
        return dict(self.by_flags("snapshot", "show", "latest").document["manifest"])

    @property
    def stored(self) -> list[dict[str, Any]]:
        return list(self.by_flags("snapshot", "list").document["snapshots"])


@pytest.fixture
def station(shared_talos: TalosDouble, tmp_path: Path) -> Iterator[Station]:
    """Beside three healthy nodes, as os:etcd:backup; all faults are turned back at the end."""
    made = Station(shared_talos, tmp_path)
    made.act_as(ETCD_BACKUP)
    del made.cluster["talos"]["nodes"]
    yield made
    for machine in shared_talos.machines:
        machine.faults.snapshot_ends_at = machine.faults.snapshot_stalls_at = machine.faults.snapshot_flips_at = None
        machine.faults.hanging_calls.clear()


def test_backup_role_alone_is_enough_though_two_nodes_truncate(station: Station, stock_tools: StockTools) -> None:
    """Under everything lies a plain snapshot. Talos reads names through quorum, which an election keeps from it."""
    for machine in station.double.machines[1:]:
        machine.faults.snapshot_ends_at = 20_000
    file = station.directory / "plain.db"

    saved = settled(station.take, lambda _: station.manifest["source"]["member_name"])
    station.take(file)

    manifest = station.manifest
    source = manifest["source"]
    assert saved["snapshot"]["level"] == "intact"
    assert (source["kind"], source["platform"], source["cluster_id"]) == ("talos", "talos", None)
    assert source["member_name"] == "talos-1"
    assert {member["name"] for member in manifest["topology"]} == {"talos-1", "talos-2", "talos-3"}
    assert stock_tools.snapshot_status(file)["totalSize"] > 0
    stock_tools.etcdutl("snapshot", "restore", file, "--data-dir", station.directory / "restored")


def test_release_that_answers_nothing_else_to_the_role(station: Station, talos_double: MakeDouble) -> None:
    """Before 1.9.6 nothing is claimed that nobody told. A prefix belongs to the Talos authority that claimed it."""
    old = Station(talos_double(nodes=1, release="1.9.3"), station.directory)

    saved = old.take()
    foreign = station.by_flags("snapshot", "save")

    manifest = old.manifest
    assert saved["snapshot"]["level"] == "intact"
    assert (manifest["source"]["member_id"], manifest["source"]["etcd_version"]) == (None, None)
    assert [member["name"] for member in manifest["topology"]] == ["talos-1"]
    assert any("is up to date (permission denied)" in warning for warning in saved["warnings"])
    assert foreign.error["code"] == "etcd.foreign_cluster"


BAD_STREAMS = {
    "truncated, and Talos says OK": ("snapshot_ends_at=20_000", "1m", "etcd.stream_broken"),
    "truncated where a digest could end": ("snapshot_ends_at=16_416", "1m", "etcd.stream_broken"),
    "one bit is wrong": ("snapshot_flips_at=9_000", "1m", "etcd.stream_broken"),
    "stalled, and Talos would wait for ever": ("snapshot_stalls_at=8_192", "500ms", "stalled for"),
}


@rows("fault, patience, told", BAD_STREAMS)
def test_bad_stream_is_never_stored(station: Station, fault: str, patience: str, told: str) -> None:
    station.cluster["snapshot"] = {"stall_timeout": patience}
    for machine in station.double.machines:
        bend(machine.faults, fault)

    done = station("snapshot", "save", "-o", "json")

    assert done.status != 0
    assert told in done.err
    assert station("snapshot", "list", "-o", "json").document["snapshots"] == []


PAST = datetime.now(UTC) - timedelta(hours=2)
REFUSALS = {
    "a reader may take none": ("", {"role": READER}, "etcd.denied", "os:etcd:backup", "ServiceAccount"),
    "our certificate has expired": ("", {"valid_until": PAST}, "etcd.tls", "expired", ""),
    "a talosconfig of another cluster": (
        "",
        {"authority": Authority.of_ten_years()},
        "etcd.tls",
        "",
        "another cluster",
    ),
    "a disaster copy needs an administrator": ("--disaster-copy", {}, "etcd.denied", "os:admin", ""),
    "a wrong recipient comes first": (
        "--disaster-copy --recipient age1nonsense",
        {},
        "config.recipient_invalid",
        "",
        "",
    ),
}


@rows("words, talosconfig, code, message, next_step", REFUSALS)
def test_refusal_says_what_it_takes(
    station: Station, words: str, talosconfig: dict[str, Any], code: str, message: str, next_step: str
) -> None:
    error = station.by_flags("snapshot", "save", *words.split(), **talosconfig).error

    assert error["code"] == code
    assert message in error["message"]
    assert next_step in error["next_step"]


@pytest.mark.parametrize("knows_etcd", [True, False])
def test_hash_is_asked_of_etcd_or_computed_from_a_second_copy(station: Station, knows_etcd: bool) -> None:
    """The proof says which it was."""
    if knows_etcd:
        station.add_etcd()
    else:
        station.cluster["talos"]["compare_copies"] = True

    def proof() -> dict[str, Any]:
        done = station("snapshot", "save", "-o", "json")
        return next((each for each in done.document["proofs"] if each["level"] == "consistent"), {})

    found = settled(proof, lambda found: found.get("result") == "passed")

    assert found["result"] == "passed"
    assert ("computed locally" in found["detail"]) is not knows_etcd


def test_nodes_are_reached_through_an_endpoint(station: Station) -> None:
    """Where the nodes cannot be dialled, an endpoint passes the calls on: the first one that takes a connection."""
    station.cluster["talos"]["forward"] = True
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))  # and never listens
        station.act_as(ETCD_BACKUP, endpoints=[f"127.0.0.1:{deaf.getsockname()[1]}", *station.double.endpoints[:1]])

        done = station("snapshot", "save")

    assert done.status == 0, done.err


def test_snapshots_go_on_after_a_new_talos_authority(station: Station) -> None:
    """Its key stands for the cluster's id, and the data are still the same."""
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "uid": "5d1c"}}
    station.double.put(key_of(namespace, "namespaces"), stored(namespace))
    station.take()
    marker = next(Path(station.cli.store).rglob("cluster.json"))
    old = json.loads(marker.read_text())
    marker.write_text(json.dumps({**old, "etcd_cluster_ids": ["00000000000000aa"]}))

    health = {found["code"] for found in station.by_flags("health", role=READER).document["findings"]}
    saved = station.take()

    assert "cluster.unexpected_id" not in health
    assert any("new ID" in warning for warning in saved["warnings"])
    assert json.loads(marker.read_text())["etcd_cluster_ids"] == ["00000000000000aa", *old["etcd_cluster_ids"]]


def test_snapshot_without_quorum(talos_double: MakeDouble, tmp_path: Path) -> None:
    """The one that is left still serves what it has, and the outcome says that there was no quorum."""
    double = talos_double(nodes=2)
    double.switch_off(double.machines[1])

    saved = Station(double, tmp_path).take(role=ADMIN, nodes=double.addresses[:1])

    assert saved["snapshot"]["level"] == "intact"
    assert any("no quorum" in warning for warning in saved["warnings"])


def test_disaster_copy_of_a_cluster_whose_etcd_is_silent(station: Station, stock_tools: StockTools) -> None:
    """The database file of a node becomes a snapshot that says what it is and that etcdutl restores."""
    for machine in station.double.machines:
        machine.faults.hanging_calls |= {"EtcdStatus", "EtcdMemberList", "EtcdSnapshot"}
    file = station.directory / "copy.db"

    saved = station.take(file, "--disaster-copy", role=ADMIN, nodes=station.double.addresses)

    assert (saved["snapshot"]["reason"], saved["snapshot"]["level"]) == ("disaster-copy", "intact")
    assert len(saved["copies"]) == 3
    stock_tools.etcdutl("snapshot", "restore", file, "--data-dir", station.directory / "restored")


def test_operator_takes_its_first_snapshot_at_once_with_the_least_role(station: Station) -> None:
    """As in a pod: one endpoint, a snapshot that is proven, and health rounds that see the cluster."""
    station.act_as(ETCD_BACKUP, endpoints=station.double.endpoints[:1])

    with station.operator(schedule={"cron": cron_of_half_a_day_ago()}, health={"interval": "5s"}) as operator:

        def held() -> list[object]:
            return [each["members"] for each in operator.of("health.checked") if each["quorum"] == "held"]

        operator.wait_for(lambda: operator.of("snapshot.committed") and held(), "snapshot and quorum")

    assert operator.of("snapshot.committed")[0]["proven"] == "intact"
    assert held()[0] == 3


def test_objects_of_talos_backup_are_taken_over_where_they_lie(station: Station) -> None:
    """A whole prefix, colons and zones in keys, layers and damage included; a second time nothing is new."""
    plain = station.directory / "plain.db"
    station.take(plain)
    identity = pyrage.x25519.Identity.generate()
    (station.directory / "key").write_text(str(identity))
    old = Path(station.cli.store) / "old"
    old.mkdir()
    packed = zstandard.compress(plain.read_bytes())
    sealed = pyrage.encrypt(packed, [identity.to_public()])
    (old / "prod-2026-08-20T03:00:00+02:00.snap.zst.age").write_bytes(sealed)
    (old / "prod-2026-08-21T03:00:00Z.snap").write_bytes(plain.read_bytes()[:-100])
    words = ("snapshot", "import", "--object", "old/", "--cluster", "prod", "--identity", station.directory / "key")
    cli = CommandLine(station.directory, {"ETCD_DR_STORE": station.cli.store, "ETCD_DR_ENCRYPTION__ENABLED": "false"})

    first, again = cli(*words, "-o", "json"), cli(*words, "-o", "json")

    [imported] = first.document["imported"]
    assert imported["snapshot"]["taken_at"] == "2026-08-20T01:00:00Z"
    assert imported["layers"] == ["age", "zstd"]
    [refused] = first.document["refused"]
    assert refused["file"] == "old/prod-2026-08-21T03:00:00Z.snap"
    assert first.status == 65
    assert again.document["imported"][0]["is_new"] is False


def test_deleted_objects_are_found_with_the_role_of_a_backup(station: Station) -> None:
    """Talos passes no reading of keys on: a snapshot taken now has etcd's last minutes, too, and is kept nowhere."""
    metadata = {"name": "settings", "namespace": "shop"}
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mode": "fast"}}
    going = {**settings, "metadata": {**metadata, "deletionTimestamp": "2026-08-20T03:00:00Z"}}
    for document in (settings, going):
        station.double.put(key_of(document, "configmaps"), stored(document))

    listed = station.by_flags("objects", "list", "--deleted", "-n", "shop")

    assert listed.status == 0, listed.err
    assert [(each["kind"], each["name"]) for each in listed.document["objects"]] == [("ConfigMap", "settings")]
    assert listed.document["source"].startswith("live etcd at ")
    assert station.stored == []


def test_administrator_keeps_machine_configurations(station: Station) -> None:
    """os:admin and encryption: each node's configuration lies beside the snapshot, and comes back as it was."""
    identity = pyrage.x25519.Identity.generate()
    key = station.directory / "key"
    key.write_text(str(identity))
    cli = CommandLine(station.directory, {"ETCD_DR_STORE": station.cli.store})
    config = station.double.talosconfig("admin", roles=(ADMIN,))
    away = station.directory / "away"

    saved = cli("snapshot", "save", "--talosconfig", config, "--recipient", identity.to_public(), "-o", "json")
    fetched = cli("snapshot", "fetch", "latest", "--companions", away, "--identity", key)
    refused = cli("snapshot", "fetch", "--to", key, "--companions", station.directory / "other", "--identity", key)

    assert saved.status == 0, saved.err
    assert fetched.status == 0, fetched.err
    files = sorted(file.relative_to(away) for file in away.rglob("*") if file.is_file())
    assert [str(file) for file in files] == [f"{a}/system/state/config.yaml" for a in station.double.addresses]
    assert "machine:" in (away / files[0]).read_text()
    assert refused.status != 0
    assert not (station.directory / "other").exists(), "a file that exists is refused before anything is written"


def test_backup_role_keeps_no_machine_configurations(station: Station) -> None:
    """What the role cannot read is not asked for, and is no warning."""
    recipient, config = pyrage.x25519.Identity.generate().to_public(), station.cluster["talos"]["config_file"]
    words = ("snapshot", "save", "--talosconfig", config, "--store", station.cli.store, "--recipient", recipient)

    saved = settled(
        lambda: station.cli(*words, "-o", "json"), lambda done: "quorum" not in str(done.document["warnings"])
    )

    assert saved.status == 0, saved.err
    assert saved.document["warnings"] == []
