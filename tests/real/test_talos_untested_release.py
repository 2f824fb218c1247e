"""On a Talos release that is newer than we know, a recovery wipes nothing on trust, and always leaves a way forward."""

from __future__ import annotations

import shlex

import pytest
from grpclib.const import Status

from etcd_dr.hints import hint_commands
from real.peers.talos.talosctl_program import run_talosctl
from real.talos_harness import SAVED_VALUE
from real.talos_site import Site

pytestmark = pytest.mark.suite("talos")

ROLLBACK = ("latest", "--allow-data-loss")
CHECK = "talos.untested_release"


def future_site(talos_simulator, tmp_path, *, nodes, changes_empty_state=False) -> Site:
    site = Site(talos_simulator(nodes=nodes, release="1.99.0"), tmp_path)
    site.back_up()
    site.simulator.put(b"/kept", b"a mistake")
    for machine in site.simulator.machines:
        machine.faults.has_no_membership_status = changes_empty_state
    return site


def impatient(site: Site) -> tuple[object, ...]:
    return "--config", site.write_config(talos={"config_file": str(site.access[1]), "reboot_timeout": "8s"})


def follow_talos_procedure(site: Site, advice: str) -> None:
    """Run the printed commands up to the bootstrap, in the site's directory."""
    for command in " && ".join(hint_commands(advice)).split(" && "):
        program, *arguments = shlex.split(command)
        if arguments[0] == "snapshot":
            result = site.cli(*arguments, environment=site.environment)
            assert result.status == 0, result.err
        elif program == "talosctl":
            if "bootstrap" in arguments:
                for machine in site.simulator.machines:
                    site.simulator.wait_until_waiting(machine)
            run_talosctl(site.simulator.settings.talosctl, *site.access, *arguments, cwd=site.directory)
    site.simulator.wait_until_healthy()


@pytest.mark.suite("integration")
def test_recovery_that_wipes_nothing_proceeds(talos_simulator, tmp_path):
    site = future_site(talos_simulator, tmp_path, nodes=1, changes_empty_state=True)
    [machine] = site.simulator.machines
    site.simulator.lose_data(machine)
    site.simulator.wait_until_waiting(machine)

    result = site.restore(*site.access)

    assert result.status == 0, result.err
    assert site.simulator.get(b"/kept") == SAVED_VALUE


def test_only_node_is_not_wiped_and_the_printed_procedure_restores_it(talos_simulator, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = future_site(talos_simulator, tmp_path, nodes=1)

    error = site.restore(*ROLLBACK, *site.access).error

    assert error["context"]["checks"] == CHECK
    assert "v1.99.0 is untested" in error["message"]
    assert site.simulator.get(b"/kept") == b"a mistake"

    follow_talos_procedure(site, error["next_step"])

    assert site.simulator.get(b"/kept") == SAVED_VALUE


def test_printed_procedure_for_a_rebuild_keeps_the_newest_writes(talos_simulator, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = future_site(talos_simulator, tmp_path, nodes=2)
    _, lost = site.simulator.machines
    site.simulator.put(b"/later", b"records that the first write is committed")
    site.simulator.power_off(lost)
    site.simulator.lose_data(lost)
    site.simulator.wait_until_waiting(lost)
    site.save_plan("--method", "rebuild", *site.access)

    error = site("recover", "run", "--plan", "plan.json", *site.access, "--yes", "-o", "json").error
    follow_talos_procedure(site, error["next_step"])

    assert site.simulator.get(b"/kept", machine=lost) == b"a mistake"


def test_refused_bootstrap_leaves_a_verified_file_for_talosctl(talos_simulator, tmp_path):
    site = future_site(talos_simulator, tmp_path, nodes=1)
    [machine] = site.simulator.machines
    machine.faults.bootstrap_refusal = Status.UNIMPLEMENTED

    error = site.restore(*ROLLBACK, *site.access, "--ignore-check", CHECK).error
    machine.faults.bootstrap_refusal = None
    follow_talos_procedure(site, error["next_step"])

    assert "talos-bootstrap" in error["context"]["step"]
    assert site.simulator.get(b"/kept") == SAVED_VALUE


def test_release_that_behaves_like_a_known_one_needs_no_consent(talos_simulator, tmp_path):
    site = future_site(talos_simulator, tmp_path, nodes=3)

    result = site.restore(*ROLLBACK, *site.access)

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=3)
    assert site.simulator.get(b"/kept") == SAVED_VALUE


@pytest.mark.parametrize("nodes", [2, 3])
def test_unknown_state_stops_the_wipes_until_the_user_decides(talos_simulator, tmp_path, nodes):
    site = future_site(talos_simulator, tmp_path, nodes=nodes, changes_empty_state=True)
    machines = site.simulator.machines
    boot_ids = {machine.boot_id for machine in machines}

    stopped = site.restore(*ROLLBACK, *impatient(site)).error
    unattended = site("recover", "resume", *impatient(site), "-o", "json").error

    assert stopped["context"]["checks"] == unattended["context"]["checks"] == CHECK
    assert "bootstrap --recover-from=" in stopped["next_step"]
    assert sum(machine.boot_id not in boot_ids for machine in machines) == 1

    if nodes == 3:  # The first node has rejoined, and the old cluster still has quorum.
        site.simulator.wait_until_healthy()
        follow_talos_procedure(site, site("recover", "resume", *impatient(site), "-o", "json").error["next_step"])
    else:
        result = site("recover", "resume", *impatient(site), stdin="default\nyes\n")
        assert result.status == 0, result.err

    site.assert_serves(b"/kept", members=nodes)
    assert site.simulator.get(b"/kept") == SAVED_VALUE
