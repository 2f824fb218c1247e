"""Restores of a real etcd whose systemd unit does not start it directly, or is not called etcd.service."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from real.local_nodes import LocalNodes
from real.peers import systemctl
from real.peers.control_planes import RunningControlPlane
from real.peers.local_cluster import to_base64

pytestmark = pytest.mark.suite("recovery")


class Machine:
    """One member under a fake systemd. The unit's variables point to `decoy`, which etcd does not use."""

    def __init__(self, plane: RunningControlPlane, directory: Path) -> None:
        self.plane = plane
        self.directory = directory
        self.member = plane.cluster.member("m1")
        self.words = self.member.settings.command_line(self.member.binaries.etcd)
        self.units = plane.directory / "m1" / "units"
        self.decoy = directory / "decoy"
        self.nodes = LocalNodes(plane.cluster, directory)
        self.nodes.document["clusters"][0]["control_plane"] = plane.section()
        self.nodes.write()
        self.nodes.fill_and_save()

    def systemctl(self, *arguments: str) -> None:
        systemctl.send_command(str(self.units.parent / "manager" / "systemd.sock"), ["systemctl", *arguments])

    def write_unit(self, command: str, *, name: str = "etcd.service") -> None:
        (self.units / name).write_text(f"[Service]\nEnvironment=ETCD_DATA_DIR={self.decoy}\nExecStart={command}\n")
        self.systemctl("daemon-reload")

    def write_script(self, text: str) -> str:
        path = self.directory / "start"
        path.write_text(text)
        path.chmod(0o755)
        return str(path)

    def write_launcher(self) -> str:
        """Write a program that starts etcd as its child, and that cannot be followed."""
        run = f"signal.signal(signal.SIGTERM, lambda *_: None); subprocess.run({self.words!r}, env={{}})"
        return self.write_script(f"#!/usr/bin/env {sys.executable}\nimport signal, subprocess\n{run}\n")

    def restart(self) -> None:
        self.systemctl("stop", "etcd.service")
        self.systemctl("start", "etcd.service")
        self.plane.wait_for(lambda: self.member.is_running)
        self.plane.cluster.wait_until_healthy()

    def lose_data(self) -> None:
        self.systemctl("stop", "etcd.service")
        shutil.rmtree(self.member.data_dir)

    def has_snapshot_data(self) -> bool:
        with self.plane.cluster.gateway() as gateway:
            return "kvs" in gateway.call_with_retries("/v3/kv/range", {"key": to_base64(b"/registry/0")})


@pytest.fixture
def machine(systemd_control_plane: Callable[..., RunningControlPlane], tmp_path: Path) -> Machine:
    return Machine(systemd_control_plane(size=1), tmp_path)


@pytest.mark.suite("quick")
def test_restores_into_the_directory_that_a_shell_passes_to_etcd(machine: Machine) -> None:
    machine.lose_data()
    machine.write_unit(f'/bin/sh -c "unset ETCD_DATA_DIR; GOMAXPROCS=$(nproc) exec {shlex.join(machine.words)}"')

    result = machine.nodes.cli("restore", "--yes")

    assert not machine.decoy.exists()
    assert result.status == 0, result.err
    assert machine.has_snapshot_data()


def test_settings_of_the_running_process_are_used_after_it_is_stopped(machine: Machine) -> None:
    machine.write_unit(machine.write_launcher())
    machine.restart()

    result = machine.nodes.cli("restore", "--yes", "--allow-data-loss")

    assert not machine.decoy.exists()
    assert result.status == 0, result.err
    assert machine.has_snapshot_data()


def test_running_process_is_not_trusted_after_its_launcher_was_edited(machine: Machine) -> None:
    launcher = machine.write_launcher()
    machine.write_unit(launcher)
    machine.restart()
    os.utime(launcher, (time.time() + 60,) * 2)

    result = machine.nodes.cli("restore", "--yes", "--allow-data-loss")

    assert result.status == 69, result.err
    assert launcher in result.err
    assert machine.member.is_running


def test_uncertain_directory_blocks_the_restore_until_the_advice_is_followed(machine: Machine) -> None:
    machine.lose_data()
    machine.write_unit(machine.write_launcher())

    assessed = machine.nodes.cli("recover", "assess", "-o", "json")
    refused = machine.nodes.cli("restore", "--yes")

    assert '"wiped"' not in assessed.out
    assert refused.status == 69, refused.err
    assert not machine.decoy.exists()

    flags = dict(word.partition("=")[::2] for word in machine.words)
    advice = "\n".join(line for line in refused.err.splitlines() if line.strip().startswith(("mkdir", "printf")))
    for placeholder, value in {
        "/mnt/units": str(machine.units),
        "NAME": flags["--name"],
        "DIRECTORY": flags["--data-dir"],
        "PEER_URL": flags["--initial-advertise-peer-urls"],
        "CLIENT_URL": flags["--advertise-client-urls"],
    }.items():
        advice = advice.replace(placeholder, value)
    subprocess.run(["sh", "-ec", advice], check=True)
    result = machine.nodes.cli("restore", "--yes")

    assert result.status == 0, result.err
    assert machine.has_snapshot_data()


@pytest.mark.parametrize("flag", ["--data-dir", "--wal-dir"])
def test_unit_that_was_edited_after_etcd_started_blocks_the_restore(machine: Machine, flag: str) -> None:
    machine.write_unit(shlex.join([*machine.words, f"{flag}={machine.decoy}"]))

    result = machine.nodes.cli("restore", "--yes", "--allow-data-loss")

    assert result.status == 69, result.err
    assert flag in result.err
    assert machine.member.is_running
    assert not machine.decoy.exists()


def test_stopped_unit_with_another_name_is_preferred_to_an_unused_etcd_service(machine: Machine) -> None:
    machine.lose_data()
    machine.write_unit(machine.words[0])
    machine.write_unit(f"/usr/bin/env -u ETCD_DATA_DIR {shlex.join(machine.words)}", name="etcd@main.service")
    del machine.nodes.document["clusters"][0]["control_plane"]
    machine.nodes.write()
    options = [line.strip().replace(" ", "=", 1) for line in machine.plane.hosts["m1"].client_options().splitlines()]

    result = machine.nodes.cli(
        "restore", "--dry-run", "--ssh-node=127.0.0.1", *(f"--ssh-option={option}" for option in options)
    )

    assert "detected etcd as systemd unit etcd@main.service" in result.err


def test_unit_with_another_name_can_be_configured_for_one_node(machine: Machine) -> None:
    machine.lose_data()
    (machine.units / "etcd.service").rename(machine.units / "etcd3.service")
    (machine.units / "etcd.service").touch()
    machine.systemctl("daemon-reload")

    refused = machine.nodes.cli("restore", "--yes")
    machine.nodes.document["clusters"][0]["control_plane"]["nodes"][0]["unit"] = "etcd3.service"
    machine.nodes.write()
    result = machine.nodes.cli("restore", "--yes")

    assert refused.status == 69, refused.err
    assert "etcd3.service" in refused.err
    assert result.status == 0, result.err
    assert machine.has_snapshot_data()


def test_member_behind_a_shell_is_replaced(
    systemd_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    """The shell drops additional flags, so the settings for joining must be passed as variables."""
    machine = Machine(systemd_control_plane(size=3), tmp_path)
    machine.lose_data()
    words = [word for word in machine.words if not word.startswith(("--initial-cluster=", "--initial-cluster-state"))]
    machine.write_unit(f'/bin/sh -c "unset ETCD_DATA_DIR; exec {shlex.join(words)}"')

    plan, _ = machine.nodes.recover()

    assert plan["chosen"]["way"] == "replace"
    assert (machine.member.data_dir / "member").is_dir()
