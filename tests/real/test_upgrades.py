"""Upgrades real members to reproduce known failures, and checks that `etcd-dr upgrade` predicts them.

The tests also apply the recommended fixes. A stale member is a removed member that is still recorded in the database.
"""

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
from etcd_dr.adapters.local_cluster.rehearsal import NetworkNamespaceHost
from etcd_dr.domain.health.upgrade_facts import SETTINGS
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.removed_settings import EtcdSettingSource
from etcd_dr.errors import EtcdError, LocalStorageFull, MemberUnreachable, ToolFailed
from real.kubeadm.machines import wait_for
from real.local_nodes import LocalNodes
from real.member_log import change_member, new_member
from real.peers.control_planes import RunningControlPlane
from real.peers.load_writer import LoadWriter
from real.peers.talos import TalosSimulator
from real.peers.talos.roles import READER
from real.talos_harness import TalosHarness
from real.upgrade_cluster import UpgradeCluster, UpgradeFinding, require_etcd, upgrade_cluster, use_long_timeouts
from scenarios.documented_json import differences, examples
from scenarios.file_state import read_file_state

pytestmark = pytest.mark.suite("upgrades")

StartCluster = Callable[..., UpgradeCluster]
STALE_MEMBER = UpgradeFinding("members.removed_in_database", "critical", ("m1",))
V2_REQUESTS = UpgradeFinding("upgrade.v2_requests", "critical", ("m1",))
needs_namespaces = pytest.mark.skipif(
    all(
        subprocess.run(["unshare", *arguments, "--net", "true"], capture_output=True, check=False).returncode
        for arguments in ([], ["--user"])
    ),
    reason="a rehearsal requires a network namespace, which this machine cannot create",
)


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    with ExitStack() as stack:
        yield lambda binaries, **options: stack.enter_context(upgrade_cluster(tmp_path, binaries, **options))


@pytest.fixture
def start_with_stale_member(tmp_path: Path, start_cluster: StartCluster) -> StartCluster:
    """A restore with etcdctl 3.4 leaves the old members in the database, and etcd before 3.5.26 does not remove
    them.
    """

    def start(size: int = 1) -> UpgradeCluster:
        tool = require_etcd("3.4")
        middle = require_etcd("3.5", before=26)
        with upgrade_cluster(tmp_path / "before", tool, name_prefix="old") as before:
            file = before.snapshot(tool)
        upgrade = start_cluster(middle, size=size)
        upgrade.restore(file, tool=tool, binaries=middle)
        return upgrade

    return start


def test_check_reports_stale_members_until_a_newer_3_5_removes_them(start_with_stale_member: StartCluster) -> None:
    """etcd 3.5 omits stale members from its member list, although they are in its database."""
    upgrade = start_with_stale_member()
    assert upgrade.check("3.6") == {STALE_MEMBER}
    assert len(upgrade.member_ids()) == 1

    upgrade.rolling_restart(require_etcd("3.5", since=26))
    assert upgrade.check("3.6") == set()


def test_snapshot_save_and_health_report_stale_members(start_with_stale_member: StartCluster) -> None:
    upgrade = start_with_stale_member()

    saved = upgrade.nodes.cli("snapshot", "save")
    findings = upgrade.nodes.cli("health", "-o", "json").document["findings"]

    assert "old1 (" in saved.out
    assert [finding["severity"] for finding in findings if finding["code"] == STALE_MEMBER.code] == ["warning"]

    # A restart with a newer 3.5 is enough to remove them.
    upgrade.rolling_restart(require_etcd("3.5", since=26))
    saved = upgrade.nodes.cli("snapshot", "save")
    findings = upgrade.nodes.cli("health", "-o", "json").document["findings"]

    assert "old1" not in saved.out
    assert STALE_MEMBER.code not in {finding["code"] for finding in findings}


@pytest.mark.parametrize("size", [1, 3])
def test_removing_a_stale_member_on_3_6_crashes_the_cluster(start_with_stale_member: StartCluster, size: int) -> None:
    """The members crash again at each start, but a newer 3.5 can run on the same data directories.

    A member crashes when it applies the removal. The last member may never learn that the removal was committed.
    """
    upgrade = start_with_stale_member(size)
    new = require_etcd("3.6")
    members = upgrade.member_ids()
    upgrade.rolling_restart(new)
    [stale_id] = upgrade.member_ids() - members

    with upgrade.expect_majority_to_panic("failed to delete member from store"), pytest.raises(EtcdError):
        upgrade.remove(stale_id)
    with upgrade.expect_majority_to_panic("failed to delete member from store"):
        for member in upgrade.cluster.members:
            upgrade.restart_member(member, new)

    for member in upgrade.cluster.members:
        upgrade.restart_member(member, require_etcd("3.5", since=26))
    upgrade.cluster.wait_until_healthy()
    upgrade.assert_upgrades(new)
    assert upgrade.member_ids() == members


@pytest.mark.parametrize(("removal_version", "size"), [("3.5", 1), ("3.6", 1), ("3.6", 3)])
def test_stale_member_can_be_removed_after_3_6_writes_a_raft_snapshot(
    start_with_stale_member: StartCluster, removal_version: str, size: int
) -> None:
    """After that Raft snapshot, 3.5 also lists the stale member as if it were down, and a restart does not remove
    it.
    """
    upgrade = start_with_stale_member(size)
    new = require_etcd("3.6")
    members = upgrade.member_ids()
    upgrade.rolling_restart(new)
    upgrade.renew_raft_snapshots(new)
    if removal_version == "3.5":
        upgrade.rolling_restart(require_etcd("3.5", since=26))
        assert upgrade.check("3.6") == {STALE_MEMBER}

    [stale_id] = upgrade.member_ids() - members
    upgrade.remove(stale_id)

    assert upgrade.check("3.6" if removal_version == "3.5" else "3.7") == set()
    upgrade.rolling_restart(new)
    assert upgrade.member_ids() == members
    assert upgrade.is_data_intact


def test_stale_member_with_a_reused_address_prevents_a_rollback_to_3_5(start_cluster: StartCluster) -> None:
    """After an in-place restore, a live member responds at the stale member's address, so the cluster version rises."""
    tool = require_etcd("3.4")
    new = require_etcd("3.6")
    upgrade = start_cluster(tool)
    upgrade.restore(upgrade.snapshot(tool), tool=tool, binaries=require_etcd("3.5", before=26))
    members = upgrade.member_ids()
    upgrade.rolling_restart(new)
    [stale_id] = upgrade.member_ids() - members
    upgrade.wait_for_status(cluster_version="3.6")

    with pytest.raises(MemberUnreachable):
        upgrade.remove(stale_id)

    upgrade.assert_fails_to_start(new, "failed to delete member from store")
    upgrade.assert_fails_to_start(require_etcd("3.5", since=26), "invalid downgrade")


def test_3_7_can_remove_a_stale_member_if_the_cluster_has_quorum(start_with_stale_member: StartCluster) -> None:
    upgrade = start_with_stale_member(size=3)
    members = upgrade.member_ids()
    upgrade.rolling_restart(require_etcd("3.6"))
    upgrade.rolling_restart(require_etcd("3.7", since=4))

    [stale_id] = upgrade.member_ids() - members
    upgrade.remove(stale_id)
    upgrade.rolling_restart(require_etcd("3.7", since=4))

    assert upgrade.member_ids() == members
    assert upgrade.is_data_intact


def test_stale_members_count_as_voters_on_3_7(start_with_stale_member: StartCluster) -> None:
    """The cluster loses quorum on 3.7 and regains it on 3.6. A restart with a newer 3.5 removes the stale member."""
    upgrade = start_with_stale_member()
    old = require_etcd("3.6")
    new = require_etcd("3.7", since=4)
    upgrade.rolling_restart(old)
    assert upgrade.check("3.7") == {STALE_MEMBER}

    upgrade.restart_member(upgrade.first, new)
    upgrade.first.wait_until(
        lambda: upgrade.first.log_tail(lines=200).count("sent MsgPreVote") > 3, deadline_seconds=60
    )
    upgrade.rolling_restart(old)
    assert upgrade.is_data_intact

    upgrade.rolling_restart(require_etcd("3.5", since=26))
    upgrade.rolling_restart(old)
    upgrade.assert_upgrades(new)
    assert len(upgrade.member_ids()) == 1


def test_promoted_members_revert_to_learners_on_3_6(start_cluster: StartCluster) -> None:
    """A member's record in the databases is only fixed when that member starts, so one rolling restart is not
    enough.
    """
    newer_35 = require_etcd("3.5", since=26)
    new = require_etcd("3.6")
    upgrade = start_cluster(require_etcd("3.5", before=20), flags=["--strict-reconfig-check=false"])
    for name in ("m2", "m3"):
        learner = upgrade.cluster.add_learner(name)
        change_member(upgrade.cluster, "promote", learner)
        learner.is_learner = False
        learner.wait_until_healthy()
    upgrade.write_node_files()

    initial_findings = upgrade.check("3.6")
    upgrade.rolling_restart(newer_35, "m2", "m3")
    upgrade.rolling_restart(newer_35, "m1")
    for findings in (initial_findings, upgrade.check("3.6")):
        assert {finding.code for finding in findings} == {"members.learner_in_database"}
        assert {finding.severity for finding in findings} == {"critical"}
    upgrade.assert_fails_to_start(new, "too many learner members in cluster", status=1)

    upgrade.rolling_restart(newer_35)
    upgrade.assert_upgrades(new, "m1")


def test_3_6_does_not_start_with_keys_in_the_v2_store(start_cluster: StartCluster) -> None:
    old = require_etcd("3.5")
    new = require_etcd("3.6")
    upgrade = start_cluster(old)
    upgrade.configure({"enable-v2": "true"})
    upgrade.rolling_restart(old)
    upgrade.etcdctl_v2("set", "/skydns/com/example", "10.0.0.1")
    assert upgrade.check("3.6") == {V2_REQUESTS, UpgradeFinding("upgrade.setting_gone", "critical", ("m1",))}

    upgrade.configure({})
    upgrade.renew_raft_snapshots(old)
    assert upgrade.check("3.6") == {UpgradeFinding("etcd.v2_content", "critical", ("m1",))}
    upgrade.assert_fails_to_start(new, "detected disallowed custom content in v2store", status=1)

    upgrade.rolling_restart(old, flags=["--enable-v2"])
    upgrade.etcdctl_v2("rm", "--recursive", "/skydns")
    upgrade.renew_raft_snapshots(old)
    upgrade.assert_upgrades(new)


def test_3_6_does_not_start_with_3_4_health_probes_in_the_wal(start_cluster: StartCluster) -> None:
    """On etcd 3.4, every request to /health writes a v2 request to the WAL, even if no client uses the v2 API."""
    upgrade = start_cluster(require_etcd("3.4"))
    old = require_etcd("3.5")
    new = require_etcd("3.6")
    upgrade.rolling_restart(old)

    assert upgrade.check("3.6") == {V2_REQUESTS}
    upgrade.assert_fails_to_start(new, "detected disallowed v2 WAL", status=2)

    upgrade.renew_raft_snapshots(old)
    upgrade.assert_upgrades(new)


def test_early_3_7_does_not_start_with_3_5_entries_in_the_wal(start_cluster: StartCluster) -> None:
    """Two upgrades within 10,000 writes trigger this. etcd 3.7.4 skips the entries, but kubeadm 1.37 installs 3.7.0."""
    upgrade = start_cluster(require_etcd("3.5", since=26))
    middle = require_etcd("3.6")
    new = require_etcd("3.7", before=4)
    upgrade.rolling_restart(middle)

    assert upgrade.check(new.version) == {V2_REQUESTS}
    assert upgrade.check("3.7.4") == set()
    upgrade.assert_fails_to_start(new, "unmarshal should never fail", status=2)

    upgrade.renew_raft_snapshots(middle)
    upgrade.assert_upgrades(new)


def test_3_5_does_not_restart_while_a_downgrade_is_enabled(start_cluster: StartCluster) -> None:
    """The downgrade can be canceled on 3.5 before a restart, or on 3.6 afterward. Snapshots stay restorable."""
    old = require_etcd("3.5")
    new = require_etcd("3.6")
    upgrade = start_cluster(old)

    upgrade.request_downgrade("ENABLE", "3.4")
    assert upgrade.check("3.6") == {UpgradeFinding("etcd.downgrade_open", "critical", ("m1",))}
    upgrade.nodes.cli("snapshot", "save")
    assert upgrade.nodes.cli("drill", "run", "-o", "json").document["is_restorable"]
    upgrade.request_downgrade("CANCEL", "3.4")
    assert upgrade.check("3.6") == set()
    upgrade.rolling_restart(old)

    upgrade.request_downgrade("ENABLE", "3.4")
    upgrade.assert_fails_to_start(old, "invalid downgrade", status=1)
    upgrade.rolling_restart(new)
    upgrade.request_downgrade("CANCEL", "3.4")
    upgrade.rolling_restart(old)
    assert upgrade.is_data_intact


def test_3_6_does_not_start_after_a_3_7_snapshot_is_restored_on_3_5(
    tmp_path: Path, start_cluster: StartCluster
) -> None:
    """The storage version stays at 3.7, so the only possible upgrade is to 3.7."""
    old = require_etcd("3.5", since=26)
    new = require_etcd("3.7", since=4)
    with upgrade_cluster(tmp_path / "before", new) as before:
        before.wait_for_status(storage_version="3.7")  # A new cluster briefly uses the previous version.
        file = before.snapshot(new)
    upgrade = start_cluster(old)
    upgrade.restore(file, tool=old, binaries=old)

    assert upgrade.check("3.6") == {UpgradeFinding("upgrade.storage_version", "critical", ("m1",))}
    assert UpgradeFinding("upgrade.storage_version", "warning", ("m1",)) in upgrade.check("3.7")
    upgrade.assert_fails_to_start(require_etcd("3.6"), 'version \\"3.7.0\\" is not supported', status=1)
    upgrade.rolling_restart(new)
    assert upgrade.is_data_intact


@pytest.mark.parametrize("source", EtcdSettingSource)
def test_3_7_rejects_a_renamed_flag_but_ignores_it_in_a_variable_or_file(
    start_cluster: StartCluster, source: EtcdSettingSource
) -> None:
    """etcd 3.6 accepts both names, so the setting can be renamed before the upgrade."""
    old = require_etcd("3.6")
    new = require_etcd("3.7")
    interval = "corrupt-check-time-interval"
    upgrade = start_cluster(old)
    severity = "critical" if source is EtcdSettingSource.FLAG else "warning"

    upgrade.configure({"corrupt-check-time": "30m"}, source)
    upgrade.rolling_restart(old)
    assert upgrade.check("3.7") == set()
    assert upgrade.logged_setting(interval) == "30m0s"

    upgrade.configure({"experimental-corrupt-check-time": "30m"}, source)
    upgrade.rolling_restart(old)
    assert upgrade.check("3.7") == {UpgradeFinding("upgrade.setting_gone", severity, ("m1",))}
    assert upgrade.logged_setting(interval) == "30m0s"

    if source is EtcdSettingSource.FLAG:
        upgrade.assert_fails_to_start(new, "flag provided but not defined: -experimental-corrupt-check-time", status=2)
    else:
        upgrade.rolling_restart(new)
        assert upgrade.logged_setting(interval) == "0s"

    upgrade.configure({"corrupt-check-time": "30m"}, source)
    upgrade.rolling_restart(new)
    assert upgrade.logged_setting(interval) == "30m0s"
    assert upgrade.is_data_intact


@pytest.mark.parametrize(("running", "target"), [("3.5", "3.6"), ("3.6", "3.7")])
def test_check_does_not_report_a_newly_added_member_as_stale(
    start_cluster: StartCluster, running: str, target: str
) -> None:
    """The new member is not in the latest Raft snapshot, and it has no name until its first start."""
    upgrade = start_cluster(require_etcd(running), flags=["--strict-reconfig-check=false"])
    upgrade.renew_raft_snapshots(require_etcd(running))

    new_member(upgrade.cluster, "m2")

    assert upgrade.check(target) == set()


def test_can_roll_back_to_the_old_binary_while_one_member_still_runs_it(start_cluster: StartCluster) -> None:
    old = require_etcd("3.5", since=26)
    upgrade = start_cluster(old, size=2)

    upgrade.rolling_restart(require_etcd("3.6"), "m1")
    status = upgrade.status()
    assert status["stage"] == "under-way"
    assert status["back_to"] == "3.5"
    assert upgrade.rollback_paths() == ["old-program"]

    upgrade.rolling_restart(old, "m1")
    assert upgrade.status()["stage"] == "settled"
    assert upgrade.is_data_intact


@pytest.mark.parametrize(
    ("old", "new", "error_message"),
    [
        pytest.param("3.5", "3.6", "invalid downgrade", id="from 3.6"),
        pytest.param("3.6", "3.7", 'version \\"3.7.0\\" is not supported', id="from 3.7"),
    ],
)
def test_rollback_requires_a_downgrade_after_all_members_are_upgraded(
    start_cluster: StartCluster, old: str, new: str, error_message: str
) -> None:
    """Until then, the old binary exits without causing damage. `upgrade status` shows when it can be started."""
    upgrade = start_cluster(require_etcd(old))
    upgrade.rolling_restart(require_etcd(new))
    upgrade.wait_for_status(cluster_version=new, storage_version=new)
    assert upgrade.rollback_paths("--to", old) == ["downgrade"]
    upgrade.assert_fails_to_start(require_etcd(old), error_message, status=1)

    upgrade.rolling_restart(require_etcd(new))
    upgrade.request_downgrade("ENABLE", old)
    assert upgrade.wait_for_status(cluster_version=old, storage_version=old)["stage"] == "going-back"
    assert upgrade.rollback_paths("--to", old) == ["old-program"]

    upgrade.rolling_restart(require_etcd(old))
    upgrade.first.wait_until(lambda: upgrade.status()["stage"] == "settled", deadline_seconds=60)
    assert upgrade.is_data_intact


def rehearse(upgrade: UpgradeCluster) -> tuple[dict[str, Any], dict[str, bool | None]]:
    """Rehearse an upgrade to 3.6. Return the output, checked against the documented format, and each step's result."""
    upgrade.nodes.document["tools"]["directories"] = [str(require_etcd("3.6").etcd.parent)]
    upgrade.nodes.write()
    upgrade.write_node_files()
    document = upgrade.nodes.cli("upgrade", "test", "--to", "3.6", "-o", "json").document
    assert list(differences(examples()["upgrade test"], document)) == []
    return document, {step["name"]: step["passed"] for step in document["steps"]}


@needs_namespaces
def test_rehearsal_passes_under_write_load(start_cluster: StartCluster) -> None:
    """The copy of the running member is consistent, and the cluster keeps accepting writes."""
    upgrade = start_cluster(require_etcd("3.5", since=26), size=3)
    with LoadWriter(upgrade.cluster, seed=1) as load:
        load.wait_for(200)
        document, steps = rehearse(upgrade)
        load.wait_for(400)

    assert document["passed"] is True
    assert steps == dict.fromkeys(("copy", "start", "serve", "data"), True)
    assert {"cert-file", "key-file"} <= set(document["replaced_settings"])


@needs_namespaces
def test_rehearsal_reports_why_the_new_release_does_not_start(start_cluster: StartCluster) -> None:
    """Restoring a snapshot would reveal neither cause: a 3.4 health probe in the WAL, or a removed flag."""
    upgrade = start_cluster(require_etcd("3.4"))
    for flags, reason in (({}, "disallowed v2 WAL"), ({"enable-v2": "false"}, "-enable-v2")):
        upgrade.configure(flags)
        upgrade.rolling_restart(require_etcd("3.5", since=26))

        document, steps = rehearse(upgrade)

        assert steps == {"copy": True, "start": False}
        assert reason in document["steps"][-1]["detail"]


@needs_namespaces
def test_rehearsal_has_no_network_and_reports_a_full_disk_as_a_local_error(tmp_path: Path) -> None:
    """The copy must be isolated, because it has a real member's ID and peer URLs.

    A full disk is not the new release's fault, so it must not result in advice against the upgrade.
    """
    program = tmp_path / "etcd"
    data = tmp_path / "copy.etcd"
    network = "sed -n 's/^ *\\([a-z0-9]*\\):.*/device \\1/p' /proc/net/dev\ncat /proc/net/route"
    program.write_text(f"#!/bin/sh\n{network}\necho 'panic: write db: no space left on device'\nexit 2\n")
    program.chmod(0o700)
    data.mkdir()

    with NetworkNamespaceHost(SystemClock()).run(program, data, SettingsBySource(), force_new_cluster=False) as member:
        with pytest.raises(LocalStorageFull):
            wait_for("the copy to exit", lambda: member.exit_status is not None, seconds=60)
        log = list(member.log())

    assert [line for line in log if line.startswith("device")] == ["device lo"]
    assert log[-2].startswith("Iface"), "the routing table must be empty"


@needs_namespaces
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can get a user namespace that is unusable")
def test_rehearsal_reports_an_unusable_namespace_as_a_tool_failure(start_cluster: StartCluster) -> None:
    """Root without capabilities, as in many containers, can create a user namespace but cannot map a user into it."""
    upgrade = start_cluster(require_etcd("3.5", since=26))
    upgrade.nodes.document["tools"]["directories"] = [str(require_etcd("3.6").etcd.parent)]
    upgrade.nodes.write()
    arguments = ["upgrade", "test", "--to", "3.6", "--from", str(upgrade.first.data_dir)]
    command = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", sys.executable, "-m", "etcd_dr.cli", *arguments]

    result = subprocess.run(command, cwd=upgrade.nodes.directory, capture_output=True, text=True, check=False)

    assert result.returncode == ToolFailed.exit_status
    assert result.stdout == ""
    assert "network namespace" in result.stderr


ALL_SOURCES = [DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS]


@pytest.mark.suite("integration")
def test_checks_static_pods_for_a_kubernetes_release(
    static_pod_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    """If a node is unreachable over SSH, the check reports the reason and inspects only the member's database."""
    plane = static_pod_control_plane(size=3)
    nodes = _configure_nodes(plane, tmp_path)

    complete = nodes.cli("upgrade", "check", "--to", "1.34", "-o", "json").document
    plane.hosts["m2"].power_off()
    degraded = nodes.cli("upgrade", "check", "--to", "1.34", "-o", "json").document

    assert complete["coming"]["brought_by"] == "Kubernetes 1.34"
    assert _inspected_sources(complete) == dict.fromkeys(("m1", "m2", "m3"), ALL_SOURCES)
    assert complete["not_looked_at"] == []
    assert _inspected_sources(degraded) == {"m1": ALL_SOURCES, "m2": [DATABASE], "m3": ALL_SOURCES}
    assert all(
        "cannot inspect the member's node: cannot connect over ssh" in entry["reason"]
        for entry in degraded["not_looked_at"]
    )


def test_checks_and_rehearses_a_systemd_member_with_a_separate_wal_directory(
    systemd_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    """LogDiagnosis must not modify the files. etcd is suspended during the read, so only etcd-dr could change them."""
    log = tmp_path / "log"
    plane = systemd_control_plane(size=1, flags=(f"--wal-dir={log}",))
    nodes = _configure_nodes(plane, tmp_path)
    nodes.document["tools"] = {"directories": [str(require_etcd("3.6").etcd.parent)]}
    nodes.write()
    [member] = plane.cluster.members
    [node] = plane.control.nodes

    process = psutil.Process(member.pid)
    process.suspend()
    before = read_file_state(member.data_dir, log)
    records = node.examine(reads_log=True, deadline=60.0).records
    after = read_file_state(member.data_dir, log)
    process.resume()
    checked = nodes.cli("upgrade", "check", "--to", "3.6", "-o", "json").document
    rehearsed = nodes.cli("upgrade", "test", "--to", "3.6", "-o", "json").document

    assert records.read_errors == {}
    assert after == before
    assert _inspected_sources(checked) == {"m1": ALL_SOURCES}
    assert rehearsed["passed"] is True
    assert rehearsed["source"] == "member m1"


def test_check_on_talos_inspects_the_sources_that_the_role_can_read(
    talos_simulator: Callable[..., TalosSimulator], tmp_path: Path
) -> None:
    """LogDiagnosis files requires os:admin. If etcd is down, every source except the database is still available."""
    simulator = talos_simulator(release="1.10.9")
    harness = TalosHarness(simulator, tmp_path)

    complete = harness("upgrade", "check", "--to", "1.12", "-o", "json").document
    harness.cluster["talos"]["config_file"] = str(simulator.talosconfig("reader", roles=[READER]))
    as_reader = harness("upgrade", "check", "--to", "1.12", "-o", "json").document
    harness.cluster["talos"]["config_file"] = str(simulator.talosconfig("recovery"))
    simulator.machines[1].faults.etcd_crashes_with = "panic: no"
    psutil.Process(simulator.machines[1].etcd.process.pid).kill()
    degraded = harness("upgrade", "check", "--to", "1.12", "-o", "json").document

    names = ("talos-1", "talos-2", "talos-3")
    assert complete["coming"]["brought_by"] == "Talos 1.12"
    assert _inspected_sources(complete) == dict.fromkeys(names, ALL_SOURCES)
    assert _inspected_sources(as_reader) == {name: [RAFT_SNAPSHOT, SETTINGS] for name in names}
    reasons = {entry["what"]: entry["reason"] for entry in as_reader["not_looked_at"]}
    assert "requires the role os:etcd:backup" in reasons[DATABASE]
    assert "requires the role os:admin" in reasons[LOG]
    assert _inspected_sources(degraded)["talos-2"] == ALL_SOURCES[1:]


def _configure_nodes(plane: RunningControlPlane, directory: Path) -> LocalNodes:
    """Configure etcd-dr with access to the control plane's nodes."""
    nodes = LocalNodes(plane.cluster, directory)
    nodes.document["clusters"][0]["control_plane"] = plane.section()
    use_long_timeouts(nodes)
    return nodes


def _inspected_sources(document: dict[str, Any]) -> dict[str, list[str]]:
    return {entry["member"]: entry["seen"] for entry in document["members"]}
