"""One story for each disaster on Talos: `etcd-dr recover` on doubles with a real etcd and the real etcdutl behind them.

What may be done is in unit/domain/recovery/test_talos.py, what a step makes of hardships in
scenarios/test_recovery_talos.py.
"""

from __future__ import annotations

import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from grpclib.exceptions import GRPCError

from etcd_dr.adapters.programs import start_child
from fakes.until import settled
from real.peers.local_cluster import EtcdBinaries
from real.peers.talos import Machine
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER
from real.talos_site import TREASURE, MakeDouble, Site, kinds, verification

BUMP = 1_000_000
"""A member that a busy machine keeps silent for some seconds would be left out of the plan."""


def candidates(site: Site, *words: object) -> dict[str, dict[str, Any]]:
    """Return the ways back by name; of several the last one."""
    done = site("recover", "assess", "-o", "json", *words)
    assert done.status == 0, done.err
    return {each["way"]: each for each in done.document["candidates"]}


def steps_of(plan: dict[str, Any], kind: str, field: str) -> list[Any]:
    return [step[field] for step in plan["steps"] if step["kind"] == kind]


@pytest.mark.quick
def test_one_node_comes_back_from_a_snapshot(talos_double: MakeDouble, tmp_path: Path) -> None:
    """A wiped single node is bootstrapped from a prepared snapshot: revisions raised, data as predicted."""
    site = Site(talos_double(nodes=1), tmp_path)
    site.save()
    site.lose()

    plan = site.plan()
    done = site.run()

    assert plan["chosen"]["way"] == "restore"
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    found = verification(done)
    assert found["is_as_predicted"] is True
    assert found["current_revision"] > BUMP


def test_three_nodes_come_back_from_a_snapshot(
    talos_double: MakeDouble, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that is merely off stands against it; nobody is asked to give it up while nothing could be restored."""
    double = talos_double()
    site = Site(double, tmp_path)
    site.save()
    double.switch_off(double.machines[2])
    site.lose(*double.machines[:2])

    assert "--lost talos-3" in candidates(site)["restore"]["obstacle"]
    assert candidates(site, "--lost", "talos-3")["restore"]["obstacle"] == ""
    with monkeypatch.context() as bare:
        bare.setattr(site, "tools", tmp_path / "store")
        for name in ("PATH", "ETCD_DR_TOOLS_DIR", "ETCD_DR_TEST_ETCD_DIRS"):
            bare.setenv(name, "")
        for refused in (site("recover", "plan"), site("recover", "plan", "--way", "restore")):
            assert refused.status != 0
            assert "cannot find etcdutl for etcd 3." in refused.err
            assert "https://github.com/etcd-io/etcd/releases" in refused.err
            assert "--lost" not in refused.err

    site.lose(double.machines[2])
    plan = site.plan()
    done = site.run()

    assert "talos-wipe" not in kinds(plan)  # nothing is left to wipe
    assert kinds(plan)[-1] == "take-snapshot"
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    assert verification(done)["members"] == 3
    assert verification(done)["is_as_predicted"] is True


def test_etcds_certificates_beside_talos_bring_back_any_moment(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Then changes are recorded, revisions known beforehand, and a write and a read through the cluster tried, too.

    A cluster that serves is not wiped for a moment: that waits until its quorum is lost.
    """
    site = Site(talos_double(nodes=1), tmp_path)
    site.add_etcd()
    site.save()
    with site.operator(changes={"enabled": True, "interval": "1s"}):
        before = change(site, b"as it was")
        wanted = change(site, TREASURE, after=before)
        change(site, b"a mistake", after=wanted)
        refused = site("recover", "plan", "--revision", wanted, "--roll-back")
    site.lose()

    plan = site.plan("--revision", wanted)
    done = site.run()

    assert "does not wipe the nodes of a running Talos cluster" in refused.err
    assert plan["chosen"]["moment"]["revision"] == wanted
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    found = verification(done)
    assert found["not_compared"] == ""
    assert found["is_as_predicted"] is True
    assert found["written_at_revision"] > BUMP


def change(site: Site, value: bytes, *, after: int = 0) -> int:
    """Write the key, and return the revision that the log of changes has then."""
    site.double.put(b"/kept", value)

    def last() -> int:
        known = site("snapshot", "list", "-o", "json").document["changes"]  # null: there is no log yet
        return max((int(each["last_revision"]) for each in known["covered"]), default=0) if known else 0

    revision = settled(last, lambda found: found > after)
    assert revision > after
    return revision


def test_cluster_that_serves_is_never_wiped_and_a_restore_outlasts_what_goes_wrong(
    talos_double: MakeDouble, tmp_path: Path
) -> None:
    """An expired certificate, a role that is too small, a broken upload, a full disk, the loss of our own machine."""
    double = talos_double(nodes=1, release="1.12.0")  # where a service that is bootstrapped ends as Failed first
    site, [machine] = Site(double, tmp_path), double.machines
    site.save()
    by_wish = site("recover", "plan", "--way", "restore", "--roll-back")
    assert by_wish.status != 0
    assert "a wipe cannot be undone" in by_wish.err
    assert candidates(site)["nothing"]["is_recommended"]
    del site.cluster["health"]  # from here on nobody answers

    site.act_as(ADMIN, valid_until=datetime.now(UTC) - timedelta(hours=1))
    blind = site("recover", "assess", "-o", "json")
    assert "expired" in blind.out + blind.err
    assert blind.status != 0 or not any(each["is_recommended"] for each in blind.document["candidates"])

    site.lose()
    boot = machine.boot_id
    site.act_as(READER)
    site.plan()
    denied = site.run()
    assert (denied.error["context"]["error_code"], machine.boot_id) == ("etcd.denied", boot)
    assert "os:admin" in denied.err

    site.act_as(ADMIN)
    machine.faults.recover_breaks_at = 1000
    assert site.resume().error["context"]["error_code"] in ("etcd.unreachable", "etcd.stream_broken")
    aborted = site("recover", "abort", "--yes", "-o", "json")
    assert aborted.status == 0, aborted.err
    assert "Aborting does not undo changes on Talos nodes" in aborted.out

    machine.faults.recover_breaks_at, machine.faults.restore_fails_with = None, "no space left on device"
    site.plan()
    failed = site.run()
    assert failed.error["code"] == "recovery.step_failed"
    assert "no space left on device" in failed.err
    assert site.finding("etcd.restore_failed")["evidence"]["has_left_over_data"] is True

    machine.faults.restore_fails_with = None
    shutil.rmtree(tmp_path / "state")
    done = site.resume("--take-over")
    assert done.status == 0, done.err
    assert machine.boot_id != boot, "the remains of the restore are wiped"
    assert site.has_the_treasure()


def test_survivor_is_copied_wiped_and_rebuilt_from(talos_double: MakeDouble, tmp_path: Path) -> None:
    """What it has, and no snapshot has, is kept. From 1.14 that may be on a partition which a wipe of EPHEMERAL leaves.

    After the next disaster, revisions are raised as far again and no further, though Talos does not tell the survivor's own.
    """
    double = talos_double(nodes=2, release="1.14.0", etcd_volume=True)
    site, (survivor, lost) = Site(double, tmp_path), double.machines
    site.save()
    double.put(b"/newer", b"than the snapshot")
    site.lose(lost)
    boot = survivor.boot_id

    declined = site("recover", "run", stdin="\ngo\nno\n")
    assert "This recovery WIPES nodes. A wipe cannot be undone." in declined.err
    assert "No data directory is deleted" not in declined.err
    assert declined.status != 0
    assert survivor.boot_id == boot

    plan = site.plan()
    done = site.run()
    assert plan["chosen"]["way"] == "rebuild"
    assert steps_of(plan, "talos-wipe", "labels") == [["EPHEMERAL", "ETCD"]]
    assert any("permanently deletes" in each["effect"] for each in plan["chosen"]["effects"])
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    assert double.get(b"/newer") == b"than the snapshot"
    assert verification(done)["is_as_predicted"] is True
    [copy] = tmp_path.glob("state/prod/recoveries/*/**/copies/*/snap/db")
    assert copy.stat().st_size > 0

    site.lose(lost)
    [first], [second] = (steps_of(each, "build-data", "bump_revision") for each in (plan, site.plan()))
    assert second < 3 * first


@pytest.mark.matrix
def test_survivor_whose_etcd_does_not_run_is_rebuilt_from(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Its database file is read from the node, proven here page by page, and given the trailer that Talos asks for."""
    double = talos_double()
    site, (survivor, *lost) = Site(double, tmp_path), double.machines
    site.save()
    double.put(b"/newer", b"than the snapshot")  # or the snapshot has all that the survivor has, and goes first
    double.caller(survivor).content("EtcdSnapshot")  # which lets etcd write into its file what is in its WAL alone
    site.lose(*lost)
    site.crash(survivor, "no such luck")

    plan = site.plan()
    with ThreadPoolExecutor(1) as beside:
        beside.submit(_turn_back, site, survivor, "etcd_crashes_with", at="talos-await-ready")
        done = site.run()

    assert plan["chosen"]["way"] == "rebuild"
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    assert double.get(b"/newer") == b"than the snapshot"


def _turn_back(site: Site, machine: Machine, fault: str, *, at: str) -> None:
    """Turn a fault off once a step of that kind was begun."""
    site.double.wait_until(lambda: site.has_begun(at), deadline_seconds=180)
    setattr(machine.faults, fault, None)


def test_lost_member_is_replaced_while_the_others_serve(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Its old id is removed through the others, and the wiped node joins by itself and votes."""
    double = talos_double()
    site = Site(double, tmp_path)
    site.save()
    lost = double.machines[2]
    lost.faults.never_joins = True  # until the old member is gone, so that the plan stays true
    old = {member.name: member.ID for member in double.members()}
    site.lose(lost)

    plan = site.plan("--way", "replace", "--member", lost.hostname)
    with ThreadPoolExecutor(1) as beside:
        joined = beside.submit(_turn_back, site, lost, "never_joins", at="talos-await-members")
        done = site.run()
        joined.result()

    assert "talos-wipe" not in kinds(plan)
    assert done.status == 0, done.err
    assert site.has_the_treasure()
    now = {member.name: member.ID for member in double.members()}
    assert now[lost.hostname] != old[lost.hostname]


@pytest.mark.matrix
def test_learner_that_stays_one_is_replaced_by_wish(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Nothing in Talos' API promotes it: it is removed by its id, its node wiped, and it joins anew."""
    double = talos_double()
    site = Site(double, tmp_path)
    site.save()
    stuck = double.machines[2]
    stuck.faults.is_never_promoted = True
    double.lose_data(stuck)
    double.wait_until(lambda: "not supported for learner" in stuck.etcd_history.health.last_message)

    plan = site.plan("--way", "replace", "--member", stuck.hostname)
    stuck.faults.is_never_promoted = False
    done = site.run()

    assert "talos-remove-member" in kinds(plan)
    assert "talos-wipe" in kinds(plan)
    assert done.status == 0, done.err
    assert site.has_the_treasure()


@pytest.mark.matrix
def test_node_whose_etcd_stands_still_is_rebooted(talos_double: MakeDouble, tmp_path: Path) -> None:
    """etcd cannot be started through Talos; a reboot does it, and no data is touched."""
    double = talos_double(nodes=1)
    site = Site(double, tmp_path)
    site.save()
    [machine] = double.machines
    double.kill_etcd(machine, number=signal.SIGSTOP)
    double.wait_until(lambda: not machine.etcd.is_healthy)

    plan = site.plan()
    done = site.run()

    assert plan["chosen"]["way"] == "start"
    assert done.status == 0, done.err
    assert site.has_the_treasure()


def test_container_is_restarted_from_outside(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Talos cannot reboot it; its volumes, and so its data, stay through a restart."""
    double = talos_double(nodes=1, mode="container")
    site = Site(double, tmp_path)
    site.save()
    site.crash(double.machines[0], "no such luck")

    refused = site("recover", "plan")

    assert refused.status != 0
    assert "docker restart talos-1" in refused.err
    assert "--lost" not in refused.err


def test_forced_new_cluster_and_a_worker_are_named(talos_double: MakeDouble, tmp_path: Path) -> None:
    """The flag was put into the machine configuration in an old rescue; the next boot would end all other members."""
    double = talos_double(nodes=2, machine_types={1: "worker"}, etcd_flags=("--force-new-cluster=true",))
    site = Site(double, tmp_path)
    site.save()

    serving = site("recover", "plan")
    del site.cluster["health"]  # from here on nobody answers
    site.lose(double.machines[0])

    assert serving.status != 0
    assert "cluster.etcd.extraArgs" in serving.err
    assert f"{double.addresses[1]} is a worker" in candidates(site)["restore"]["obstacle"]


def test_full_database_gets_room_as_far_as_role_and_certificates_reach(
    talos_double: MakeDouble, tmp_path: Path
) -> None:
    """Talos cannot compact, and an alarm that the next write would raise again is not taken back."""
    double = talos_double(nodes=1, etcd_flags=("--quota-backend-bytes=2000000",))
    site = Site(double, tmp_path)
    site.save()
    with pytest.raises(GRPCError, match="space exceeded"):
        double.run(_write_history(double.machines[0]))
    assert site.finding("alarm.nospace", says="defrag")

    site.act_as(READER, ETCD_BACKUP)
    site.plan()
    assert "permission denied: EtcdDefragment requires the role os:operator" in site.run().err

    site.act_as(OPERATOR, READER, ETCD_BACKUP)
    refused = site.resume()
    assert refused.error["context"]["quota_bytes"] == 2_000_000
    assert "would raise the alarm again" in refused.err
    assert "etcd.cacert" in refused.err
    assert site("recover", "abort", "--yes").status == 0

    site.add_etcd()
    plan = site.plan()
    done = site.run()
    assert (plan["chosen"]["way"], plan["chosen"]["target"]) == ("repair", "no-space")
    assert done.status == 0, done.err
    assert double.put(b"/after", b"the alarm") > 0
    assert site.has_the_treasure()


async def _write_history(machine: Machine) -> None:
    """Write one key again and again, in values that fill their pages: a defragmentation alone gains nothing."""
    async with machine.node.etcd_client() as client:
        while True:
            await client.put(b"/again", b"x" * 1_900)


@pytest.mark.matrix  # kills with four journal entries each way are tried in CI, on plain etcd
@pytest.mark.parametrize(
    "kind",
    [
        "talos-copy-data",
        "build-data",
        "talos-wipe",
        "talos-await-ready",
        "talos-bootstrap",
        "talos-await-members",
        "talos-verify",
    ],
)
def test_run_that_is_killed_is_gone_on_with(talos_double: MakeDouble, tmp_path: Path, kind: str) -> None:
    """The journal and what the nodes show are enough to go on from any step."""
    double = talos_double()
    site = Site(double, tmp_path)
    site.save()
    site.lose(double.machines[1], double.machines[2])

    plan = site.plan()
    _run_and_kill_at(kind, site)
    done = site.resume()

    assert kind in kinds(plan)
    assert done.status == 0, done.err
    assert site.has_the_treasure()


def _run_and_kill_at(kind: str, site: Site) -> None:
    """Begin the plan in a process of its own, and kill it when a step of this kind was begun."""
    # Or the step, and all that follow, may be over before it is seen. Up to the build, snapshots are what is needed.
    held = set() if kind in ("talos-copy-data", "build-data") else {"EtcdSnapshot"}
    for machine in site.double.machines:
        machine.faults.hanging_calls |= held
    arguments = ["recover", "run", "--plan", site.plan_file, "--yes", "--config", site.directory / "etcd-dr.yaml"]
    process = start_child(
        [sys.executable, "-m", "etcd_dr.cli", *map(str, arguments)], log=site.directory / "killed.log"
    )
    try:
        site.double.wait_until(lambda: site.has_begun(kind) or process.poll() is not None, deadline_seconds=120)
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()
        for machine in site.double.machines:
            machine.faults.hanging_calls -= held
    assert site.has_begun(kind), (site.directory / "killed.log").read_text()


@pytest.mark.every_etcd
@pytest.mark.matrix
def test_every_etcd_comes_back(talos_double: MakeDouble, etcd_binaries: EtcdBinaries, tmp_path: Path) -> None:
    """What etcdutl restored here is restored by Talos' etcdutl again, whatever its version."""
    if etcd_binaries.etcdutl is None:
        pytest.skip("etcdutl came with etcd 3.5")
    site = Site(talos_double(nodes=2), tmp_path)
    site.save()
    site.lose()

    site.plan()
    done = site.run()

    assert done.status == 0, done.err
    assert site.has_the_treasure()
    assert verification(done)["is_as_predicted"] is True
