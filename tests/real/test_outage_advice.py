"""In each situation of docs/outage.md, the command that `etcd-dr status` prints clears the finding."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.full_database import put_unless_full
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.talos.roles import ADMIN
from real.status_advice import RECOVERY, StatusReader
from real.talos_harness import StartSimulator, TalosHarness

pytestmark = pytest.mark.suite("recovery")

StartSite = Callable[..., tuple[LocalNodes, StatusReader]]


@pytest.fixture
def start_site(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> StartSite:
    """Return a function that starts a cluster with one encrypted snapshot of 50 keys."""

    def start(**options: int) -> tuple[LocalNodes, StatusReader]:
        key = tmp_path / "etcd-dr.key"
        recipient = CommandLine(tmp_path)("config", "keygen", "--to", key).out.strip()
        nodes = LocalNodes(fresh_cluster(**options), tmp_path, encryption={"recipients": [recipient]})
        nodes.fill_and_save()
        return nodes, StatusReader(nodes.cli, "--identity", key)

    return start


def count_keys(nodes: LocalNodes, prefix: bytes = b"/registry") -> int:
    keys = {"key": to_base64(prefix + b"/"), "range_end": to_base64(prefix + b"0"), "count_only": True}
    with nodes.cluster.gateway() as gateway:
        return int(gateway.call_with_retries("/v3/kv/range", keys).get("count", 0))


@pytest.mark.parametrize(
    ("code", "fail", "members"),
    [
        ("member.unreachable", LocalNodes.stop, "m3"),
        ("member.unreachable", LocalNodes.wipe, "m3"),
        ("quorum.lost", LocalNodes.wipe, "m2,m3"),
        ("quorum.unknown", LocalNodes.wipe, "m1,m2,m3"),
    ],
)
def test_members_are_down(start_site: StartSite, code: str, fail: Callable[..., None], members: str) -> None:
    nodes, user = start_site(size=3)
    fail(nodes, *members.split(","))

    user.resolve(code)

    user.assert_cleared("member.unreachable", "quorum.no_tolerance", "leader.none")
    assert count_keys(nodes) == 50


@pytest.mark.parametrize(("choice", "keys"), [pytest.param(0, 50, id="restore"), pytest.param(1, 0, id="accept")])
def test_cluster_has_started_empty(start_site: StartSite, choice: int, keys: int) -> None:
    nodes, user = start_site(size=1)
    nodes.wipe("m1")
    nodes.cluster.start()

    user.paste(user.commands("data.older_than_snapshot")[choice])

    user.assert_cleared("data.older_than_snapshot", "cluster.mismatch", "cluster.began_anew")
    assert count_keys(nodes) == keys


@pytest.mark.parametrize("has_node_access", [True, False])
def test_database_is_full(start_site: StartSite, has_node_access: bool) -> None:
    nodes, user = start_site(size=1, quota_bytes=16 << 20)
    if not has_node_access:
        del nodes.document["clusters"][0]["control_plane"]
        nodes.write()
    with nodes.cluster.gateway() as gateway:
        while put_unless_full(gateway, b"/registry/large", bytes(500_000)):
            pass

    user.resolve("alarm.nospace")

    user.assert_cleared("db.near_quota")
    assert count_keys(nodes) == 51


def test_keys_were_deleted(start_site: StartSite) -> None:
    nodes, user = start_site(size=1)
    with nodes.cluster.gateway() as gateway:
        for number in range(600):
            gateway.put_with_retries(b"/jobs/%d" % number, b"")
        nodes.cli("snapshot", "save")
        gateway.call_with_retries(
            "/v3/kv/deleterange", {"key": to_base64(b"/jobs/"), "range_end": to_base64(b"/jobs0")}
        )
    nodes.cli("snapshot", "save")

    for command in user.commands("data.mass_deletion"):
        user.paste(command.replace("--prefix PREFIX", "--prefix /jobs/ --yes"))

    user.assert_cleared("data.mass_deletion")
    assert count_keys(nodes, b"/jobs") == 600


def test_main_store_and_members_are_lost(start_site: StartSite, tmp_path: Path) -> None:
    nodes, user = start_site(size=1)
    (tmp_path / "copy").mkdir()
    nodes.document["stores"].append({"name": "copy", "directory": {"path": str(tmp_path / "copy")}})
    nodes.document["clusters"][0]["copies"] = [{"store": "copy"}]
    nodes.write()
    user.resolve("copy.missing")
    shutil.rmtree(tmp_path / "store")
    nodes.wipe("m1")

    user.resolve("quorum.unknown")

    assert count_keys(nodes) == 50


def test_key_is_lost_and_was_replaced(start_site: StartSite, tmp_path: Path) -> None:
    nodes, user = start_site(size=1)
    key = tmp_path / "etcd-dr.key"
    key.unlink()
    nodes.document["encryption"] = {"recipients": [nodes.cli("config", "keygen", "--to", key).out.strip()]}
    nodes.write()

    user.resolve("key.not_at_hand")


def test_recovery_was_interrupted(start_site: StartSite) -> None:
    nodes, user = start_site(size=1)
    nodes.wipe("m1")
    with nodes.block_start("m1"):
        child = nodes.spawn("restore", "--yes", *map(str, user.flags))
        child.expect("start etcd on ")
        child.kill(signal.SIGINT)
        child.status_after("recover abort")

    user.paste(user.commands(RECOVERY)[0])

    user.assert_cleared(RECOVERY, "quorum.unknown")
    assert count_keys(nodes) == 50


@pytest.mark.suite("talos")
def test_talos_node_has_lost_its_data(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    site = TalosHarness(talos_simulator(nodes=1), tmp_path)
    site.save_snapshot()
    (tmp_path / "etcd-dr.yaml").unlink()
    cli = CommandLine(tmp_path, {"ETCD_DR_TOOLS__DIRECTORIES": str(site.tools), "XDG_STATE_HOME": str(tmp_path)})
    talosconfig = site.simulator.talosconfig("admin", roles=(ADMIN,))
    [address] = site.simulator.addresses
    user = StatusReader(cli, "--store", cli.store, "--talosconfig", talosconfig, "--talos-nodes", address)
    site.wipe()

    user.resolve("quorum.unknown")

    assert site.is_recovered()
