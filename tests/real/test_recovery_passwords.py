"""A recovery of real etcd changes a password only after the user has agreed."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.steps import PlaceData
from etcd_dr.errors import NodeError
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.etcd_command_line import long_timeout_environment
from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")

ACCEPT = ("--ignore-check", "login.password")


class NodesWithUsers(LocalNodes):
    """A cluster with the users root and bob, whose passwords are `original`. etcd-dr logs in with root's password."""

    def __init__(self, cluster: LocalCluster, directory: Path, stock_tools: StockTools) -> None:
        super().__init__(cluster, directory)
        self.stock_tools = stock_tools
        self.enable_authentication("original")
        unprivileged = cluster.authority.issue("nobody", serves=False)
        login = {"cert": unprivileged.certificate, "key": unprivileged.key, "password_file": directory / "password"}
        self.document["clusters"][0]["etcd"] |= {"username": "root"} | {key: str(login[key]) for key in login}
        self.write()
        self.configure_password("original")

    def enable_authentication(self, password: str) -> None:
        users = (f"user add root:{password}", "user grant-role root root", "user add bob:original")
        for command in ("put key value", *users, "auth enable"):
            self.stock_tools.etcdctl_with_retries(self.cluster, *command.split())

    def configure_password(self, password: str) -> None:
        (self.directory / "password").write_text(password)

    def rotate_password(self, password: str) -> None:
        self._etcdctl("user", "passwd", "root", "--interactive=false", stdin=password).check_returncode()
        self.configure_password(password)

    def accepts(self, password: str) -> bool:
        return self._etcdctl(f"--user=root:{password}", "get", "key").returncode == 0

    def save_snapshot(self) -> str:
        result = self.cli("snapshot", "save")
        assert result.status == 0, result.err
        return next((self.directory / "store").rglob("manifest.json")).parent.name

    def _etcdctl(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        environment = {"PATH": os.environ["PATH"], **long_timeout_environment(self.cluster)}
        environment["ETCDCTL_ENDPOINTS"] = self.cluster.endpoints[0]
        command = [self.cluster.binaries.etcdctl, *arguments]
        return subprocess.run(command, input=stdin, text=True, capture_output=True, check=False, env=environment)


MakeNodes = Callable[[int], NodesWithUsers]


@pytest.fixture
def make_nodes(fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path) -> MakeNodes:
    return lambda size: NodesWithUsers(fresh_cluster(size=size), tmp_path, stock_tools)


@pytest.mark.parametrize(
    "is_running",
    [pytest.param(True, id="running"), pytest.param(False, id="stopped", marks=pytest.mark.suite("integration"))],
)
def test_rebuild_stops_for_a_mistyped_password_and_asks_nothing_for_the_right_one(
    make_nodes: MakeNodes, is_running: bool
) -> None:
    nodes = make_nodes(2)
    nodes.wipe("m2")
    if not is_running:
        nodes.stop("m1")
    plan = nodes.plan()

    nodes.configure_password("mistyped")
    refused = nodes.cli("recover", "run", "--plan", plan, "--yes", "-o", "json")
    was_running = nodes.is_running("m1")
    nodes.configure_password("original")
    result = nodes.cli("recover", "run", "--plan", plan, "--yes")

    assert refused.error["code"] == "recovery.check_failed", refused.error
    assert "--ignore-check login.password" in refused.error["next_step"]
    assert was_running is is_running
    assert result.status == 0, result.err
    assert "password" not in (plan.read_text() + result.out + result.err).replace(str(nodes.directory), "")
    assert nodes.accepts("original")


def test_lost_password_is_replaced_after_a_question(make_nodes: MakeNodes) -> None:
    nodes = make_nodes(2)
    nodes.wipe("m2")
    nodes.stop("m1")
    nodes.configure_password("chosen")
    terminal = nodes.spawn("recover", "run", "--plan", str(nodes.plan()))

    terminal.answer("Replace the password of etcd user root", "yes")
    terminal.sendline(terminal.confirmation())

    assert terminal.status_after("Check the password of etcd user root") == 0
    assert nodes.accepts("chosen")


def test_restore_after_a_disk_loss_needs_consent_to_set_a_rotated_password(make_nodes: MakeNodes) -> None:
    nodes = make_nodes(1)
    nodes.save_snapshot()
    nodes.rotate_password("rotated")
    drill = nodes.cli("drill", "run", "-o", "json")
    nodes.wipe("m1")

    dry_run = nodes.cli("restore", "--dry-run", "--yes")
    saved_plan = nodes.cli("recover", "run", "--plan", nodes.plan(), "--yes", "-o", "json")
    leftovers = list((nodes.directory / "state").rglob("*.db"))
    result = nodes.cli("restore", "--yes", *ACCEPT)

    assert [difference["code"] for difference in drill.document["differences"]] == ["login.changed"], drill.err
    assert dry_run.status != 0
    assert "login.password" in dry_run.out + dry_run.err
    assert saved_plan.error["code"] == "recovery.check_failed", saved_plan.error
    assert not leftovers
    assert "login.changed" not in (nodes.directory / "plan.json").read_text()  # The drill may have used another one.
    assert result.status == 0, result.err
    assert "bob" in result.out
    assert nodes.accepts("rotated")
    assert "$2a$" not in "".join(path.read_text() for path in nodes.directory.rglob("*.json"))


@pytest.mark.suite("integration")
def test_rollback_across_a_rotation_keeps_the_current_password(make_nodes: MakeNodes) -> None:
    nodes = make_nodes(1)
    snapshot_id = nodes.save_snapshot()
    nodes.rotate_password("rotated")

    result = nodes.cli("restore", snapshot_id, "--roll-back", "--yes")

    output = " ".join((result.out + result.err).split())
    assert result.status == 0, result.err
    assert "root keeps the password that the running cluster accepts" in output
    assert "Check the password" not in output
    assert nodes.accepts("rotated")


@pytest.mark.suite("integration")
def test_kept_password_is_set_again_from_an_encrypted_journal(
    make_nodes: MakeNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster that proved the password is stopped when another machine resumes the recovery."""
    nodes = make_nodes(1)
    key = nodes.directory / "key"
    nodes.document["encryption"] = {"recipients": [nodes.cli("config", "keygen", "--to", key).out.strip()]}
    nodes.write()
    snapshot_id = nodes.save_snapshot()
    nodes.rotate_password("rotated")

    def fail(*_: object) -> None:
        raise NodeError("connection lost")

    handlers = step_handlers("local")
    with monkeypatch.context() as patch:
        patch.setitem(handlers, PlaceData, replace(handlers[PlaceData], execute=fail))
        assert "connection lost" in nodes.cli("restore", snapshot_id, "--roll-back", "--yes", "--identity", key).err
    shutil.rmtree(nodes.directory / "state")

    result = nodes.cli("recover", "resume", "--yes", "--identity", key)

    assert result.status == 0, result.err
    assert nodes.accepts("rotated")


def test_cluster_without_authentication_does_not_prove_a_password(make_nodes: MakeNodes) -> None:
    nodes = make_nodes(1)
    snapshot_id = nodes.save_snapshot()
    nodes.stock_tools.etcdctl_with_retries(nodes.cluster, "auth", "disable")
    nodes.configure_password("mistyped")

    result = nodes.cli("restore", snapshot_id, "--roll-back", "--yes", "-o", "json")

    assert result.error["subject"] == "check login.password", result.error


def test_cluster_that_was_bootstrapped_again_does_not_prove_a_password(make_nodes: MakeNodes) -> None:
    """A chart that is installed again generates a new password, which the clients do not have."""
    nodes = make_nodes(1)
    nodes.stock_tools.etcdctl_with_retries(nodes.cluster, "put", "another", "value")
    snapshot_id = nodes.save_snapshot()
    nodes.wipe("m1")
    nodes.cluster.member("m1").start()
    nodes.enable_authentication("generated")
    nodes.configure_password("generated")

    result = nodes.cli("restore", snapshot_id, "--roll-back", "--yes", "-o", "json")

    assert result.error["subject"] == "check login.password", result.error
