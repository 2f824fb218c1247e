"""End-to-end tests of `etcd-dr recover` against the Talos API simulator, with real etcd and etcdutl.

unit/domain/talos/test_methods.py covers planning. scenarios/test_recovery_talos.py covers failures in individual
steps.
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
from etcd_dr.hints import hint_commands
from fakes.lost_nodes import FakeNodeApi
from fakes.polling import poll_until
from real.peers.local_cluster import EtcdBinaries
from real.peers.talos import Machine
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER
from real.talos_harness import SAVED_VALUE, StartSimulator, TalosHarness, step_kinds, verification

pytestmark = pytest.mark.suite("talos")

MIN_REVISION_BUMP = 1_000_000


def candidates(harness: TalosHarness, *arguments: object) -> dict[str, dict[str, Any]]:
    """Return the recovery candidates by method. If a method has several candidates, the last one is used."""
    result = harness("recover", "assess", "-o", "json", *arguments)
    assert result.status == 0, result.err
    return {candidate["way"]: candidate for candidate in result.document["candidates"]}


def step_values(plan: dict[str, Any], kind: str, field: str) -> list[Any]:
    return [step[field] for step in plan["steps"] if step["kind"] == kind]


@pytest.mark.suite("quick")
@pytest.mark.parametrize("release", ["1.14.9", "1.15.0"])
def test_restores_a_single_node_from_a_snapshot(talos_simulator: StartSimulator, tmp_path: Path, release: str) -> None:
    harness = TalosHarness(talos_simulator(nodes=1, release=release), tmp_path)
    harness.save_snapshot()
    harness.wipe()

    plan = harness.plan()
    result = harness.run_plan()

    assert plan["chosen"]["way"] == "restore"
    assert result.status == 0, result.err
    assert harness.is_recovered()
    verified = verification(result)
    assert verified["is_as_predicted"] is True
    assert verified["current_revision"] > MIN_REVISION_BUMP


@pytest.mark.suite("integration")
def test_restores_three_nodes_from_a_snapshot(
    talos_simulator: StartSimulator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A powered-off node blocks the restore. `--assume-lost` is not suggested if a missing etcdutl blocks it too."""
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    simulator.power_off(simulator.machines[2])
    harness.wipe(*simulator.machines[:2])

    assert "--assume-lost talos-3" in candidates(harness)["restore"]["obstacle"]
    assert candidates(harness, "--assume-lost", "talos-3")["restore"]["obstacle"] == ""
    with monkeypatch.context() as patch:
        patch.setattr(harness, "tools", tmp_path / "store")
        for name in ("PATH", "ETCD_DR_TOOLS_DIR", "ETCD_DR_TEST_ETCD_DIRS"):
            patch.setenv(name, "")
        for rejected in (harness("recover", "plan"), harness("recover", "plan", "--method", "restore")):
            assert rejected.status != 0
            assert "cannot find etcdutl for etcd 3." in rejected.err
            assert "https://github.com/etcd-io/etcd/releases" in rejected.err
            assert "--assume-lost" not in rejected.err

    harness.wipe(simulator.machines[2])
    plan = harness.plan()
    result = harness.run_plan()

    assert "talos-wipe" not in step_kinds(plan)  # All nodes are already empty.
    assert step_kinds(plan)[-1] == "take-snapshot"
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert verification(result)["members"] == 3
    assert verification(result)["is_as_predicted"] is True


def test_restores_to_a_point_in_time_with_direct_etcd_access(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """Direct access enables the change log, revision prediction, and a test write and read after the restore.

    The cluster has quorum, so the restore rolls it back.
    """
    harness = TalosHarness(talos_simulator(nodes=1), tmp_path)
    harness.add_etcd()
    harness.save_snapshot()
    with harness.operator(change_log={"enabled": True, "interval": "1s"}):
        before = write_and_record(harness, b"initial value")
        target = write_and_record(harness, SAVED_VALUE, after=before)
        write_and_record(harness, b"a mistake", after=target)

    plan = harness.plan("--revision", target, "--allow-data-loss")
    result = harness.run_plan()

    assert plan["chosen"]["moment"]["revision"] == target
    assert result.status == 0, result.err
    assert harness.is_recovered()
    verified = verification(result)
    assert verified["not_compared"] == ""
    assert verified["is_as_predicted"] is True
    assert verified["written_at_revision"] > MIN_REVISION_BUMP


def write_and_record(harness: TalosHarness, value: bytes, *, after: int = 0) -> int:
    """Write the key, wait until the change log advances past `after`, and return its last revision."""
    harness.simulator.put(b"/kept", value)

    def last_revision() -> int:
        change_log = harness("snapshot", "list", "-o", "json").document["changes"]  # None until the change log exists.
        return max((int(window["last_revision"]) for window in change_log["covered"]), default=0) if change_log else 0

    revision = poll_until(last_revision, lambda current: current > after)
    assert revision > after
    return revision


def test_restore_rejects_a_healthy_cluster_and_can_continue_after_failures(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    """Covers an expired certificate, an insufficient role, a failed upload, a full disk and the loss of local state."""
    # On 1.12, Bootstrap first puts the service in the Failed state.
    simulator = talos_simulator(nodes=1, release="1.12.0")
    harness = TalosHarness(simulator, tmp_path)
    [machine] = simulator.machines
    harness.save_snapshot()
    rollback = harness("recover", "plan", "--method", "restore")
    assert rollback.status != 0
    assert "--allow-data-loss" in rollback.err
    assert candidates(harness)["nothing"]["is_recommended"]
    del harness.cluster["health"]  # No member responds from here on, so use the short default timeout.

    harness.use_roles(ADMIN, valid_until=datetime.now(UTC) - timedelta(hours=1))
    expired = harness("recover", "assess", "-o", "json")
    assert "expired" in expired.out + expired.err
    assert expired.status != 0 or not any(candidate["is_recommended"] for candidate in expired.document["candidates"])

    harness.wipe()
    boot_id = machine.boot_id
    harness.use_roles(READER)
    harness.plan()
    denied = harness.run_plan()
    assert denied.error["context"]["error_code"] == "etcd.denied"
    assert machine.boot_id == boot_id
    assert "os:admin" in denied.err

    harness.use_roles(ADMIN)
    machine.faults.recover_breaks_at = 1000
    assert harness.resume().error["context"]["error_code"] in ("etcd.unreachable", "etcd.stream_broken")
    aborted = harness("recover", "abort", "--yes", "-o", "json")
    assert aborted.status == 0, aborted.err
    assert "Aborting does not undo changes on Talos nodes" in aborted.out

    machine.faults.recover_breaks_at = None
    machine.faults.restore_fails_with = "no space left on device"
    harness.plan()
    failed = harness.run_plan()
    assert failed.error["code"] == "recovery.step_failed"
    assert "no space left on device" in failed.err
    assert harness.wait_for_finding("etcd.restore_failed")["evidence"]["has_left_over_data"] is True

    machine.faults.restore_fails_with = None
    shutil.rmtree(tmp_path / "state")
    result = harness.resume("--force-unlock")
    assert result.status == 0, result.err
    assert machine.boot_id != boot_id, "the data from the failed restore must be wiped"
    assert harness.is_recovered()


def test_failed_restore_on_1_15_shows_its_reason_and_is_resumed_without_a_wipe(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    [machine] = simulator.machines
    harness.save_snapshot()
    harness.wipe()
    rows = simulator.add_user_volume(machine, "db") / "rows"
    rows.touch()
    machine.faults.restore_fails_with = "no space left on device"

    harness.plan()
    failed = harness.run_plan()
    machine.faults.restore_fails_with = None
    result = harness.resume()

    assert "no space left on device" in failed.error["message"]
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert rows.exists()


def test_rebuilds_from_a_copy_of_the_surviving_member(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """Writes after the last snapshot are kept. Since Talos 1.14, etcd can have its own partition, which alone is wiped.

    A second recovery uses a similar revision bump, although the Talos API does not report the survivor's revision.
    """
    simulator = talos_simulator(nodes=2, release="1.14.0", etcd_volume=True)
    harness = TalosHarness(simulator, tmp_path)
    survivor, lost = simulator.machines
    harness.save_snapshot()
    simulator.put(b"/newer", b"than the snapshot")
    harness.wipe(lost)
    boot_id = survivor.boot_id

    declined = harness("recover", "run", stdin="\ngo\nno\n")
    assert "This recovery WIPES nodes. A wipe cannot be undone." in declined.err
    assert "No data directory is deleted" not in declined.err
    assert declined.status != 0
    assert survivor.boot_id == boot_id

    plan = harness.plan()
    result = harness.run_plan()
    assert plan["chosen"]["way"] == "rebuild"
    assert step_values(plan, "talos-wipe", "labels") == [["ETCD"]]
    assert any("wipe the ETCD partition" in effect["effect"] for effect in plan["chosen"]["effects"])
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert simulator.get(b"/newer") == b"than the snapshot"
    assert verification(result)["is_as_predicted"] is True
    [copy] = tmp_path.glob("state/prod/recoveries/*/**/copies/*/snap/db")
    assert copy.stat().st_size > 0

    harness.wipe(lost)
    [first], [second] = (
        step_values(recovery_plan, "build-data", "bump_revision") for recovery_plan in (plan, harness.plan())
    )
    assert second < 3 * first


def test_releases_the_pods_of_lost_machines(
    talos_simulator: StartSimulator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    _, *lost = simulator.machines
    harness.save_snapshot()
    api = FakeNodeApi()
    for number, machine in enumerate(lost, start=2):
        simulator.power_off(machine)
        api.add_node(f"talos-{number}")
        api.add_pod(f"web-{number}", f"talos-{number}", "ReplicaSet")
    api.add_pod("db", "talos-2", "StatefulSet")
    monkeypatch.setattr("etcd_dr.adapters.kubernetes.workloads.open_workload_api", lambda _: api)
    harness.plan("--assume-lost", "talos-2", "--assume-lost", "talos-3")

    result = harness.run_plan()

    assert result.status == 0, result.err
    assert api.untouched_pods() == {"db"}
    tasks = result.document["report"]["afterwards"]
    assert [hint_commands(task)[0].split()[0] for task in tasks] == ["kubectl", "talosctl", "talosctl"], tasks


def test_rebuilds_from_a_survivor_whose_etcd_is_down(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """etcd-dr downloads the database file, verifies every page, and appends the checksum that Talos requires."""
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    survivor, *lost = simulator.machines
    harness.save_snapshot()
    simulator.put(b"/newer", b"than the snapshot")  # Otherwise the planner would prefer the snapshot.
    simulator.client(survivor).download("EtcdSnapshot")  # Makes etcd commit pending writes to the database file.
    harness.wipe(*lost)
    harness.crash(survivor, "simulated crash")

    plan = harness.plan()

    def stop_crashing() -> None:
        _wait_for_step(harness, "talos-await-ready")
        survivor.faults.etcd_crashes_with = None

    with ThreadPoolExecutor(1) as executor:
        executor.submit(stop_crashing)
        result = harness.run_plan()

    assert plan["chosen"]["way"] == "rebuild"
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert simulator.get(b"/newer") == b"than the snapshot"


def test_rebuilds_from_the_wal_of_a_survivor_with_a_zeroed_database(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    simulator = talos_simulator()
    harness = TalosHarness(simulator, tmp_path)
    survivor, *lost = simulator.machines
    harness.save_snapshot()
    simulator.put(b"/newer", b"than the snapshot")
    simulator.put(b"/later", b"records that the first write is committed")
    simulator.put(b"/last", b"may not have reached the survivor")
    simulator.client(survivor).download("EtcdSnapshot")
    harness.wipe(*lost)
    harness.crash(survivor, "panic: invalid database")
    database = survivor.node.path("/var/lib/etcd/member/snap/db")
    database.write_bytes(bytes(database.stat().st_size))

    plan = harness.plan()

    def stop_crashing() -> None:
        _wait_for_step(harness, "talos-await-ready")
        survivor.faults.etcd_crashes_with = None

    with ThreadPoolExecutor(1) as executor:
        executor.submit(stop_crashing)
        result = harness.run_plan()

    assert plan["chosen"]["way"] == "rebuild"
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert simulator.get(b"/newer") == b"than the snapshot"


def _wait_for_step(harness: TalosHarness, kind: str) -> None:
    harness.simulator.wait_until(lambda: harness.has_started_step(kind), deadline_seconds=180)


def test_replaces_a_lost_member_while_the_cluster_has_quorum(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """The old member ID is removed through another node. The wiped node then joins automatically."""
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    lost = simulator.machines[2]
    lost.faults.never_joins = True  # Joining before the old member is removed would invalidate the plan.
    old_ids = {member.name: member.ID for member in simulator.members()}
    harness.wipe(lost)

    plan = harness.plan("--method", "replace", "--member", lost.hostname)

    def allow_joining() -> None:
        _wait_for_step(harness, "talos-await-members")
        lost.faults.never_joins = False

    with ThreadPoolExecutor(1) as executor:
        joined = executor.submit(allow_joining)
        result = harness.run_plan()
        joined.result()

    assert "talos-wipe" not in step_kinds(plan)
    assert result.status == 0, result.err
    assert harness.is_recovered()
    new_ids = {member.name: member.ID for member in simulator.members()}
    assert new_ids[lost.hostname] != old_ids[lost.hostname]


@pytest.mark.parametrize("release", ["1.14.9", "1.15.0"])
def test_replaces_a_stuck_learner_on_request(talos_simulator: StartSimulator, tmp_path: Path, release: str) -> None:
    """The Talos API cannot promote a learner, so the recovery removes it, wipes its node and lets it rejoin."""
    simulator = talos_simulator(release=release)
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    stuck = simulator.machines[2]
    stuck.faults.is_never_promoted = True
    simulator.lose_data(stuck)
    simulator.wait_until(lambda: "not supported for learner" in stuck.etcd_history.health.last_message)

    plan = harness.plan("--method", "replace", "--member", stuck.hostname)

    def allow_promotion() -> None:  # Until its removal, Talos 1.15 would promote the old learner.
        _wait_for_step(harness, "talos-wipe")
        stuck.faults.is_never_promoted = False

    with ThreadPoolExecutor(1) as executor:
        allowed = executor.submit(allow_promotion)
        result = harness.run_plan()
        allowed.result()

    assert "talos-remove-member" in step_kinds(plan)
    assert "talos-wipe" in step_kinds(plan)
    assert result.status == 0, result.err
    assert harness.is_recovered()


def test_reboots_a_node_whose_etcd_hangs(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """The Talos API cannot restart etcd. A reboot restarts it without changing the data."""
    simulator = talos_simulator(nodes=1, release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    [machine] = simulator.machines
    simulator.kill_etcd(machine, number=signal.SIGSTOP)
    simulator.wait_until(lambda: not machine.etcd.is_healthy)

    plan = harness.plan()
    result = harness.run_plan()

    assert plan["chosen"]["way"] == "start"
    assert result.status == 0, result.err
    assert harness.is_recovered()


def test_suggests_docker_restart_in_container_mode(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """Talos cannot reboot a container. Restarting the container keeps its volumes, including the etcd data."""
    simulator = talos_simulator(nodes=1, mode="container")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    harness.crash(simulator.machines[0], "simulated crash")

    rejected = harness("recover", "plan")

    assert rejected.status != 0
    assert "docker restart talos-1" in rejected.err
    assert "--assume-lost" not in rejected.err


@pytest.mark.suite("integration")
def test_force_new_cluster_and_a_worker_node_block_a_recovery(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """If an earlier recovery left the flag in the machine configuration, the next boot would remove all other
    members.
    """
    simulator = talos_simulator(nodes=2, machine_types={1: "worker"}, etcd_flags=("--force-new-cluster=true",))
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()

    rejected = harness("recover", "plan")
    del harness.cluster["health"]  # No member responds from here on, so use the short default timeout.
    harness.wipe(simulator.machines[0])

    assert rejected.status != 0
    assert "extraArgs of cluster.etcd" in rejected.err
    assert f"{simulator.addresses[1]} is a worker" in candidates(harness)["restore"]["obstacle"]


def test_nospace_repair_requires_the_operator_role_and_etcd_access(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    """The Talos API cannot compact. The alarm is not disarmed if the next write would raise it again."""
    simulator = talos_simulator(nodes=1, release="1.15.0", etcd_flags=("--quota-backend-bytes=2000000",))
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    with pytest.raises(GRPCError, match="space exceeded"):
        simulator.run(_write_history(simulator.machines[0]))
    assert harness.wait_for_finding("alarm.nospace", hint="etcd-dr restore")

    harness.use_roles(READER, ETCD_BACKUP)
    harness.plan()
    assert "permission denied: EtcdDefragment requires the role os:operator" in harness.run_plan().err

    harness.use_roles(OPERATOR, READER, ETCD_BACKUP)
    rejected = harness.resume()
    assert rejected.error["context"]["quota_bytes"] == 2_000_000
    assert "would raise the alarm again" in rejected.err
    assert "quota-backend-bytes" in rejected.err
    assert harness("recover", "abort", "--yes").status == 0

    harness.add_etcd()
    plan = harness.plan()
    result = harness.run_plan()
    assert plan["chosen"]["way"] == "repair"
    assert plan["chosen"]["target"] == "no-space"
    assert result.status == 0, result.err
    assert simulator.put(b"/after", b"the alarm") > 0
    assert harness.is_recovered()


async def _write_history(machine: Machine) -> None:
    """Overwrite one key until etcd fails. The values fill their pages, so defragmentation alone frees no space."""
    async with machine.node.etcd_client() as client:
        while True:
            await client.put(b"/again", b"x" * 1_900)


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
def test_resumes_a_recovery_that_was_killed(talos_simulator: StartSimulator, tmp_path: Path, kind: str) -> None:
    """The journal and the state of the nodes are enough to resume from any step."""
    simulator = talos_simulator(release="1.15.0" if kind in ("talos-wipe", "talos-bootstrap") else "1.14.9")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    harness.wipe(simulator.machines[1], simulator.machines[2])

    plan = harness.plan()
    _run_and_kill_at(kind, harness)
    result = harness.resume()

    assert kind in step_kinds(plan)
    assert result.status == 0, result.err
    assert harness.is_recovered()


def _run_and_kill_at(kind: str, harness: TalosHarness) -> None:
    """Run the plan in a child process, and kill it after a step of this kind has started."""
    # Block snapshots, so that the recovery cannot finish before the kill. The copy and build steps need snapshots.
    blocked_calls = set() if kind in ("talos-copy-data", "build-data") else {"EtcdSnapshot"}
    for machine in harness.simulator.machines:
        machine.faults.hanging_calls |= blocked_calls
    arguments = ["recover", "run", "--plan", harness.plan_file, "--yes", "--config", harness.directory / "etcd-dr.yaml"]
    process = start_child(
        [sys.executable, "-m", "etcd_dr.cli", *map(str, arguments)], log=harness.directory / "killed.log"
    )
    try:
        harness.simulator.wait_until(
            lambda: harness.has_started_step(kind) or process.poll() is not None, deadline_seconds=240
        )
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()
        for machine in harness.simulator.machines:
            machine.faults.hanging_calls -= blocked_calls
    assert harness.has_started_step(kind), (harness.directory / "killed.log").read_text()


@pytest.mark.every_etcd
def test_restores_with_every_etcd_version(
    talos_simulator: StartSimulator, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    """The etcdutl in Talos must accept the snapshot that the local etcdutl prepared."""
    if etcd_binaries.etcdutl is None:
        pytest.skip("etcdutl requires etcd 3.5 or later")
    harness = TalosHarness(talos_simulator(nodes=2), tmp_path)
    harness.save_snapshot()
    harness.wipe()

    harness.plan()
    result = harness.run_plan()

    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert verification(result)["is_as_predicted"] is True
