"""Before an upgrade, on every platform: what `etcd-dr upgrade` sees of the nodes, and that it leaves them as they are."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from etcd_dr.domain.upgrades.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.upgrades.survey import SETTINGS
from real.peers.control_planes import Plane
from real.peers.talos import TalosDouble
from real.peers.talos.roles import READER
from real.recovering_nodes import Nodes
from real.talos_site import Site
from real.upgrade_rig import etcd
from scenarios.file_traces import file_traces

PLACES = [DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS]


def test_static_pods_are_checked_for_a_release_of_kubernetes(
    static_pod_control_plane: Callable[..., Plane], tmp_path: Path
) -> None:
    """A node that is down is named with its reason, and the flags of its member are all that is known of it."""
    plane = static_pod_control_plane(size=3)
    nodes = _described(plane, tmp_path)

    whole = nodes.cli("upgrade", "check", "--to", "1.34", "-o", "json").document
    plane.hosts["m2"].cut()
    without_one = nodes.cli("upgrade", "check", "--to", "1.34", "-o", "json").document

    assert whole["coming"]["brought_by"] == "Kubernetes 1.34"
    assert _seen(whole) == dict.fromkeys(("m1", "m2", "m3"), PLACES)
    assert whole["not_looked_at"] == []
    assert _seen(without_one) == {"m1": PLACES, "m2": [DATABASE], "m3": PLACES}
    assert all("its node cannot be looked at: no connection" in each["reason"] for each in without_one["not_looked_at"])


def test_unit_with_its_log_apart_is_read_and_rehearsed_and_stays_as_it_is(
    systemd_control_plane: Callable[..., Plane], tmp_path: Path
) -> None:
    """etcd stands still while its files are read, so that every difference would be ours."""
    log = tmp_path / "log"
    plane = systemd_control_plane(size=1, flags=(f"--wal-dir={log}",))
    nodes = _described(plane, tmp_path)
    nodes.document["tools"] = {"directories": [str(etcd("3.6").etcd.parent)]}
    nodes.write()
    [member], [node] = plane.cluster.members, plane.control.nodes

    process = psutil.Process(member.pid)
    process.suspend()
    before = file_traces(member.data_dir, log)
    records = node.examine(reads_log=True, deadline=60.0).records
    after = file_traces(member.data_dir, log)
    process.resume()
    checked = nodes.cli("upgrade", "check", "--to", "3.6", "-o", "json").document
    rehearsed = nodes.cli("upgrade", "rehearse", "--to", "3.6", "-o", "json").document

    assert (records.unread, after) == ({}, before)
    assert _seen(checked) == {"m1": PLACES}
    assert (rehearsed["passed"], rehearsed["source"]) == (True, "member m1")


def test_talos_is_checked_as_far_as_the_role_may_read(talos_double: Callable[..., TalosDouble], tmp_path: Path) -> None:
    """Reading files takes os:admin. Where etcd does not run, its node tells all but the database."""
    double = talos_double(release="1.10.9")
    site = Site(double, tmp_path)

    whole = site("upgrade", "check", "--to", "1.12", "-o", "json").document
    site.cluster["talos"]["config_file"] = str(double.talosconfig("reader", roles=[READER]))
    as_reader = site("upgrade", "check", "--to", "1.12", "-o", "json").document
    site.cluster["talos"]["config_file"] = str(double.talosconfig("recovery"))
    double.machines[1].faults.etcd_crashes_with = "panic: no"
    psutil.Process(double.machines[1].etcd.process.pid).kill()
    without_one = site("upgrade", "check", "--to", "1.12", "-o", "json").document

    names = ("talos-1", "talos-2", "talos-3")
    assert whole["coming"]["brought_by"] == "Talos 1.12"
    assert _seen(whole) == dict.fromkeys(names, PLACES)
    assert _seen(as_reader) == {name: [RAFT_SNAPSHOT, SETTINGS] for name in names}
    reasons = {each["what"]: each["reason"] for each in as_reader["not_looked_at"]}
    assert "needs the role os:etcd:backup" in reasons[DATABASE]
    assert "needs the role os:admin" in reasons[LOG]
    assert _seen(without_one)["talos-2"] == PLACES[1:]


def _described(plane: Plane, directory: Path) -> Nodes:
    """Return the command with a configuration that has a way to these nodes."""
    nodes = Nodes(plane.cluster, directory)
    nodes.document["clusters"][0]["control_plane"] = plane.section()
    nodes.write()
    return nodes


def _seen(document: dict[str, Any]) -> dict[str, list[str]]:
    return {each["member"]: each["seen"] for each in document["members"]}
