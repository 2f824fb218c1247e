"""Real members go from release to release: the check sees each node and names each accident, and its cure is one."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.local_cluster.single_member import NetworkNamespaceHost
from etcd_dr.domain.health.upgrade_facts import SETTINGS
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.removed_settings import EtcdSettingSource
from etcd_dr.errors import LocalStorageFull, MemberUnreachable, ToolFailed
from real.kubeadm.machines import wait_for
from real.member_log import change_member, new_member, wait_until_ended
from real.peers.control_planes import Plane
from real.peers.load_writer import LoadWriter
from real.peers.talos import TalosDouble
from real.peers.talos.roles import READER
from real.recovering_nodes import Nodes
from real.talos_site import Site
from real.upgrade_rig import AgedCluster, aged_cluster, etcd
from scenarios.documented_json import differences, examples
from scenarios.file_traces import file_traces

Lend = Callable[..., AgedCluster]
REMOVED, V2_REQUESTS = "members.removed_in_database critical m1", "upgrade.v2_requests critical m1"
MATRIX = pytest.mark.matrix
needs_namespaces = pytest.mark.skipif(
    all(
        subprocess.run(["unshare", *words, "--net", "true"], capture_output=True, check=False).returncode
        for words in ([], ["--user"])
    ),
    reason="this machine makes no network namespaces, and without one no copy is started",
)


@pytest.fixture
def cluster_of(tmp_path: Path) -> Iterator[Lend]:
    with ExitStack() as stack:
        yield lambda binaries, **options: stack.enter_context(aged_cluster(tmp_path, binaries, **options))


@pytest.fixture
def restored_by_34(tmp_path: Path, cluster_of: Lend) -> Lend:
    """etcdctl 3.4 leaves the old members in the databases, and an early 3.5 does not clear them."""

    def lend(size: int = 1) -> AgedCluster:
        tool, middle = etcd("3.4"), etcd("3.5", before=26)
        with aged_cluster(tmp_path / "before", tool, name_prefix="old") as before:
            file = before.snapshot(tool)
        aged = cluster_of(middle, size=size)
        aged.restore(file, tool=tool, binaries=middle)
        return aged

    return lend


@pytest.mark.quick
def test_members_that_were_removed_are_named_until_a_start_clears_them(restored_by_34: Lend) -> None:
    """3.5 does not show them, and its database has them all the time."""
    aged = restored_by_34()
    assert (aged.check("3.6"), len(aged.listed())) == ({REMOVED}, 1)

    aged.run(etcd("3.5", since=26))
    assert aged.check("3.6") == set()


def test_snapshots_and_health_name_them_too(restored_by_34: Lend) -> None:
    """A start with a newer 3.5 clears them, and nothing else is needed."""
    aged = restored_by_34()
    told, found = aged.nodes.cli("snapshot", "save"), aged.nodes.cli("health", "-o", "json").document["findings"]
    aged.run(etcd("3.5", since=26))
    quiet, later = aged.nodes.cli("snapshot", "save"), aged.nodes.cli("health", "-o", "json").document["findings"]

    assert "old1 (" in told.out
    assert [each["severity"] for each in found if each["code"] == "members.removed_in_database"] == ["warning"]
    assert "members.removed_in_database" not in {each["code"] for each in later}
    assert "old1" not in quiet.out


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=MATRIX)])
def test_they_come_back_with_36_and_removing_one_ends_every_member(restored_by_34: Lend, size: int) -> None:
    """They end again at each start, and a newer 3.5 serves at once on the same directories."""
    aged, new = restored_by_34(size), etcd("3.6")
    members = aged.listed()
    aged.run(new)
    [returned] = aged.listed() - members

    with pytest.raises(MemberUnreachable):
        aged.remove(returned)
    for member in aged.cluster.members:
        wait_until_ended(member)
    aged.ends_on(new, 2, "failed to delete member from store", everywhere=True)

    for member in aged.cluster.members:
        aged.swap(member, etcd("3.5", since=26))
    aged.cluster.wait_until_healthy()
    aged.upgrades(new)
    assert aged.listed() == members


@pytest.mark.parametrize(("remover", "size"), [("3.5", 1), ("3.6", 1), pytest.param("3.6", 3, marks=MATRIX)])
def test_they_can_be_removed_after_a_raft_snapshot_of_36(restored_by_34: Lend, remover: str, size: int) -> None:
    """3.5 lists them as well then, like members that are down: no start clears them any more."""
    aged, new = restored_by_34(size), etcd("3.6")
    members = aged.listed()
    aged.run(new)
    aged.renew_raft_snapshots(new)
    if remover == "3.5":
        aged.run(etcd("3.5", since=26))
        assert aged.check("3.6") == {REMOVED}

    [returned] = aged.listed() - members
    aged.remove(returned)

    assert aged.check("3.6" if remover == "3.5" else "3.7") == set()
    aged.run(new)
    assert (aged.listed(), aged.has_its_data) == (members, True)


def test_removed_members_at_the_old_addresses_close_the_way_to_35(cluster_of: Lend) -> None:
    """After a restore on the same nodes the members answer in their place, so the version of the cluster rises."""
    tool, new = etcd("3.4"), etcd("3.6")
    aged = cluster_of(tool)
    aged.restore(aged.snapshot(tool), tool=tool, binaries=etcd("3.5", before=26))
    members = aged.listed()
    aged.run(new)
    [returned] = aged.listed() - members
    aged.wait_for_status(cluster_version="3.6")

    with pytest.raises(MemberUnreachable):
        aged.remove(returned)

    aged.ends_on(new, None, "failed to delete member from store")
    aged.ends_on(etcd("3.5", since=26), None, "invalid downgrade")


@pytest.mark.matrix
def test_37_can_remove_them_while_the_quorum_is_held(restored_by_34: Lend) -> None:
    aged = restored_by_34(size=3)
    members = aged.listed()
    aged.run(etcd("3.6"))
    aged.run(etcd("3.7"))

    [returned] = aged.listed() - members
    aged.remove(returned)
    aged.run(etcd("3.7"))

    assert (aged.listed(), aged.has_its_data) == (members, True)


def test_removed_members_vote_with_37(restored_by_34: Lend) -> None:
    """The quorum is lost with them, back on 3.6 it is held again, and a start with a newer 3.5 clears them."""
    aged, old, new = restored_by_34(), etcd("3.6"), etcd("3.7")
    aged.run(old)
    assert aged.check("3.7") == {REMOVED}

    aged.swap(aged.first, new)
    aged.first.wait_until(lambda: aged.first.log_tail(lines=200).count("sent MsgPreVote") > 3, deadline_seconds=60)
    aged.run(old)
    assert aged.has_its_data

    aged.run(etcd("3.5", since=26))
    aged.run(old)
    aged.upgrades(new)
    assert len(aged.listed()) == 1


def test_promoted_members_are_learners_again_with_36(cluster_of: Lend) -> None:
    """A database is put right about a member when that one starts, so one start of each is not enough."""
    newer_35, new = etcd("3.5", since=26), etcd("3.6")
    aged = cluster_of(etcd("3.5", before=20), flags=["--strict-reconfig-check=false"])
    for name in ("m2", "m3"):
        learner = aged.cluster.add_learner(name)
        change_member(aged.cluster, "promote", learner)
        learner.is_learner = False
        learner.wait_until_healthy()
    aged.describe()

    named = aged.check("3.6")
    aged.run(newer_35, "m2", "m3")
    aged.run(newer_35, "m1")
    for found in (named, aged.check("3.6")):
        assert {each.split(" m")[0] for each in found} == {"members.learner_in_database critical"}
    aged.ends_on(new, 1, "too many learner members in cluster")

    aged.run(newer_35)
    aged.upgrades(new, "m1")


def test_36_does_not_start_with_keys_of_the_first_api(cluster_of: Lend) -> None:
    old, new = etcd("3.5"), etcd("3.6")
    aged = cluster_of(old)
    aged.configure({"enable-v2": "true"})
    aged.run(old)
    aged.etcdctl_v2("set", "/skydns/com/example", "10.0.0.1")
    assert aged.check("3.6") == {V2_REQUESTS, "upgrade.setting_gone critical m1"}

    aged.configure({})
    aged.renew_raft_snapshots(old)
    assert aged.check("3.6") == {"etcd.v2_content critical m1"}
    aged.ends_on(new, 1, "detected disallowed custom content in v2store")

    aged.run(old, flags=["--enable-v2"])
    aged.etcdctl_v2("rm", "--recursive", "/skydns")
    aged.renew_raft_snapshots(old)
    aged.upgrades(new)


def test_36_ends_at_health_probes_of_34_in_the_log(cluster_of: Lend) -> None:
    """Nobody used the first API: each look at /health was a request of it."""
    aged, old, new = cluster_of(etcd("3.4")), etcd("3.5"), etcd("3.6")
    aged.run(old)

    assert aged.check("3.6") == {V2_REQUESTS}
    aged.ends_on(new, 2, "detected disallowed v2 WAL")

    aged.renew_raft_snapshots(old)
    aged.upgrades(new)


@pytest.mark.matrix
def test_first_patches_of_37_end_at_what_35_left_in_the_log(cluster_of: Lend) -> None:
    """Two upgrades within 10,000 writes are enough. 3.7.4 passes it over, and kubeadm 1.37 brings 3.7.0."""
    aged, middle, new = cluster_of(etcd("3.5", since=26)), etcd("3.6"), etcd("3.7", before=4)
    aged.run(middle)

    assert (aged.check(new.version), aged.check("3.7.4")) == ({V2_REQUESTS}, set())
    aged.ends_on(new, 2, "unmarshal should never fail")

    aged.renew_raft_snapshots(middle)
    aged.upgrades(new)


def test_downgrade_that_35_was_asked_for_lets_it_start_no_more(cluster_of: Lend) -> None:
    """`downgrade cancel` ends it in time, 3.6 when it is too late; a snapshot of it is restorable all the same."""
    old, new = etcd("3.5"), etcd("3.6")
    aged = cluster_of(old)

    aged.ask_downgrade("ENABLE", "3.4")
    assert aged.check("3.6") == {"etcd.downgrade_open critical m1"}
    aged.nodes.cli("snapshot", "save")
    assert aged.nodes.cli("drill", "run", "-o", "json").document["is_restorable"]
    aged.ask_downgrade("CANCEL", "3.4")
    assert aged.check("3.6") == set()
    aged.run(old)

    aged.ask_downgrade("ENABLE", "3.4")
    aged.ends_on(old, 1, "invalid downgrade")
    aged.run(new)
    aged.ask_downgrade("CANCEL", "3.4")
    aged.run(old)
    assert aged.has_its_data


def test_36_does_not_start_on_what_a_snapshot_of_37_left_in_35(tmp_path: Path, cluster_of: Lend) -> None:
    """Its storage version stays 3.7, so 3.7 is the only release that can follow."""
    old, new = etcd("3.5", since=26), etcd("3.7")
    with aged_cluster(tmp_path / "before", new) as before:
        before.wait_for_status(storage_version="3.7")  # for its first seconds a new cluster goes by the release before
        file = before.snapshot(new)
    aged = cluster_of(old)
    aged.restore(file, tool=old, binaries=old)

    assert aged.check("3.6") == {"upgrade.storage_version critical m1"}
    assert "upgrade.storage_version warning m1" in aged.check("3.7")
    aged.ends_on(etcd("3.6"), 1, 'version \\"3.7.0\\" is not supported')
    aged.run(new)
    assert aged.has_its_data


@pytest.mark.parametrize("written", EtcdSettingSource)
def test_renamed_setting_ends_37_as_a_flag_and_is_off_elsewhere(cluster_of: Lend, written: EtcdSettingSource) -> None:
    """3.6 knows both names, so it gets the new one before the upgrade."""
    old, new, interval = etcd("3.6"), etcd("3.7"), "corrupt-check-time-interval"
    aged, severity = cluster_of(old), "critical" if written is EtcdSettingSource.FLAG else "warning"
    for name, named in (("", set()), ("experimental-", {f"upgrade.setting_gone {severity} m1"})):
        aged.configure({f"{name}corrupt-check-time": "30m"}, written)
        aged.run(old)
        assert (aged.check("3.7"), aged.started_with(interval)) == (named, "30m0s")

    if written is EtcdSettingSource.FLAG:
        aged.ends_on(new, 2, "flag provided but not defined: -experimental-corrupt-check-time")
    else:
        aged.run(new)
        assert aged.started_with(interval) == "0s"

    aged.configure({"corrupt-check-time": "30m"}, written)
    aged.run(new)
    assert (aged.started_with(interval), aged.has_its_data) == ("30m0s", True)


@pytest.mark.parametrize(("running", "coming"), [("3.5", "3.6"), ("3.6", "3.7")])
def test_member_that_was_just_added_is_no_accident(cluster_of: Lend, running: str, coming: str) -> None:
    """Neither the newest raft snapshot nor any other member knows of it, and before its first start it has no name."""
    aged = cluster_of(etcd(running), flags=["--strict-reconfig-check=false"])
    aged.renew_raft_snapshots(etcd(running))

    new_member(aged.cluster, "m2")

    assert aged.check(coming) == set()


def test_old_program_starts_again_while_one_member_runs_it(cluster_of: Lend) -> None:
    old = etcd("3.5", since=26)
    aged = cluster_of(old, size=2)

    aged.run(etcd("3.6"), "m1")
    half_way = aged.status()
    assert (half_way["stage"], half_way["back_to"], aged.open_ways()) == ("under-way", "3.5", ["old-program"])

    aged.run(old, "m1")
    assert (aged.status()["stage"], aged.has_its_data) == ("settled", True)


@pytest.mark.parametrize(
    ("old", "new", "refusal"),
    [
        pytest.param("3.5", "3.6", "invalid downgrade", id="from 3.6"),
        pytest.param("3.6", "3.7", 'version \\"3.7.0\\" is not supported', marks=MATRIX, id="from 3.7"),
    ],
)
def test_downgrade_leads_back_once_all_go_by_the_new_one(cluster_of: Lend, old: str, new: str, refusal: str) -> None:
    """The old program alone is refused then, which does no harm. `upgrade status` says when it may be started."""
    aged = cluster_of(etcd(old))
    aged.run(etcd(new))
    aged.wait_for_status(cluster_version=new, storage_version=new)
    assert aged.open_ways("--to", old) == ["downgrade"]
    aged.ends_on(etcd(old), 1, refusal)

    aged.run(etcd(new))
    aged.ask_downgrade("ENABLE", old)
    assert aged.wait_for_status(cluster_version=old, storage_version=old)["stage"] == "going-back"
    assert aged.open_ways("--to", old) == ["old-program"]

    aged.run(etcd(old))
    aged.first.wait_until(lambda: aged.status()["stage"] == "settled", deadline_seconds=60)
    assert aged.has_its_data


def rehearse(aged: AgedCluster) -> tuple[dict[str, Any], dict[str, bool | None]]:
    """Run the command with etcd 3.6 at hand; return its answer, which is as documented, and which steps passed."""
    aged.nodes.document["tools"]["directories"] = [str(etcd("3.6").etcd.parent)]
    aged.nodes.write()
    aged.describe()
    document = aged.nodes.cli("upgrade", "rehearse", "--to", "3.6", "-o", "json").document
    assert list(differences(examples()["upgrade rehearse"], document)) == []
    return document, {step["name"]: step["passed"] for step in document["steps"]}


@needs_namespaces
def test_rehearsal_passes_while_the_member_is_written_to(cluster_of: Lend) -> None:
    """Its copy fits together although nothing stood still, and the cluster of three goes on."""
    aged = cluster_of(etcd("3.5", since=26), size=3)
    with LoadWriter(aged.cluster, seed=1) as load:
        load.wait_for(200)
        document, steps = rehearse(aged)
        load.wait_for(400)

    assert (document["passed"], steps) == (True, dict.fromkeys(("copy", "start", "serve", "data"), True))
    assert {"cert-file", "key-file"} <= set(document["replaced_settings"])


@needs_namespaces
def test_rehearsal_says_why_a_release_does_not_start(cluster_of: Lend) -> None:
    """What a restored snapshot hides: a health probe of 3.4 in the log, and a flag of the node."""
    aged = cluster_of(etcd("3.4"))
    for flags, reason in (({}, "disallowed v2 WAL"), ({"enable-v2": "false"}, "-enable-v2")):
        aged.configure(flags)
        aged.run(etcd("3.5", since=26))

        document, steps = rehearse(aged)

        assert steps == {"copy": True, "start": False}
        assert reason in document["steps"][-1]["detail"]


@needs_namespaces
def test_copy_has_no_way_out_and_a_full_disk_says_nothing_of_the_release(tmp_path: Path) -> None:
    """It has its member's id and knows its peers. Where the disk is full, "do not upgrade" is the wrong advice."""
    program, data = tmp_path / "etcd", tmp_path / "copy.etcd"
    network = "sed -n 's/^ *\\([a-z0-9]*\\):.*/device \\1/p' /proc/net/dev\ncat /proc/net/route"
    program.write_text(f"#!/bin/sh\n{network}\necho 'panic: write db: no space left on device'\nexit 2\n")
    program.chmod(0o700)
    data.mkdir()

    with NetworkNamespaceHost(SystemClock()).run(program, data, SettingsBySource(), force_new_cluster=False) as member:
        with pytest.raises(LocalStorageFull):
            wait_for("the end of the copy", lambda: member.exit_status is not None, seconds=60)
        log = list(member.log())

    assert [line for line in log if line.startswith("device")] == ["device lo"]
    assert log[-2].startswith("Iface"), "the table of routes has its heading alone"


@needs_namespaces
@pytest.mark.skipif(os.geteuid() != 0, reason="others get their namespace from this kernel, or none at all")
def test_namespace_that_cannot_be_used_says_nothing_of_the_release(cluster_of: Lend) -> None:
    """Root without capabilities, as in many containers, gets a user namespace into which nobody may be mapped."""
    aged = cluster_of(etcd("3.5", since=26))
    aged.nodes.document["tools"]["directories"] = [str(etcd("3.6").etcd.parent)]
    aged.nodes.write()
    words = ["upgrade", "rehearse", "--to", "3.6", "--from", str(aged.first.data_dir)]
    command = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", sys.executable, "-m", "etcd_dr.cli", *words]

    done = subprocess.run(command, cwd=aged.nodes.directory, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout) == (ToolFailed.exit_status, "")
    assert "network namespace" in done.stderr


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
    assert all(
        "cannot inspect the member's node: cannot connect over ssh" in each["reason"]
        for each in without_one["not_looked_at"]
    )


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

    assert (records.read_errors, after) == ({}, before)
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
    assert "requires the role os:etcd:backup" in reasons[DATABASE]
    assert "requires the role os:admin" in reasons[LOG]
    assert _seen(without_one)["talos-2"] == PLACES[1:]


def _described(plane: Plane, directory: Path) -> Nodes:
    """Return the command with a configuration that has a way to these nodes."""
    nodes = Nodes(plane.cluster, directory)
    nodes.document["clusters"][0]["control_plane"] = plane.section()
    nodes.write()
    return nodes


def _seen(document: dict[str, Any]) -> dict[str, list[str]]:
    return {each["member"]: each["seen"] for each in document["members"]}
