"""Recoveries of real etcd take the store from the installed release, and do not depend on its API server."""

from __future__ import annotations

import shlex
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandResult
from etcd_dr.cli import detection
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.recovery import nodes as node_discovery
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.config.load import load_config
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.steps import PlanStep, StartEtcd, StopEtcd
from etcd_dr.errors import RecoveryError, RecoveryLocked
from etcd_dr.wiring import release_search
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.local_nodes import LocalNodes
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import LocalCluster
from real.peers.mock_s3 import rejects_requests
from real.test_installed_release import CREDENTIALS, SECRET_KEY, Node
from real.test_installed_release import node as node  # noqa: PLC0414 - a fixture

pytestmark = pytest.mark.suite("chart")


@dataclass
class Site:
    """A node with a signed and encrypted store, and a cluster that has the key `/new` only after its snapshot."""

    node: Node
    members: LocalNodes
    apiserver: KubeApiserver
    monkeypatch: pytest.MonkeyPatch
    key: Path
    snapshot: str = ""

    @contextmanager
    def api_outage(self) -> Iterator[None]:
        self.apiserver.pause()
        try:
            with self.monkeypatch.context() as patch:
                patch.setattr(release_search, "FIRST_RESPONSE_SECONDS", 0.1)
                yield
        finally:
            self.apiserver.resume()

    def interrupt_rollback(self, step_type: type[PlanStep]) -> CommandResult:
        handlers = step_handlers("local")
        handler = handlers[step_type]

        def execute(step: PlanStep, execution: RecoveryExecution) -> object:
            if step.node == "m3":
                raise RecoveryError("the test has interrupted the recovery")
            return handler.execute(step, execution)

        with self.monkeypatch.context() as patch:
            patch.setitem(handlers, step_type, replace(handler, execute=execute))
            result = self.node.cli("restore", self.snapshot, "--allow-data-loss", "--yes", "--identity", self.key)
        assert "the test has interrupted" in result.err
        return result

    def repair(self) -> CommandResult:
        """Run a plain `etcd-dr restore` in a terminal, and confirm the recommended method."""
        self.monkeypatch.setattr(Prompter, "confirm_by_typing", lambda _self, _question, expected, *_: expected)
        result = self.node.cli("restore", stdin="\n")
        assert result.status == 0, result.err
        return result

    def follow(self, text: str, command: str, *flags: str) -> CommandResult:
        """Run the last printed command with this name."""
        *_, line = (line for line in text.splitlines() if line.strip().startswith(f"etcd-dr {command}"))
        result = self.node.cli(*shlex.split(line)[1:], *flags)
        assert result.status == 0, result.err
        return result

    def has_new_key(self) -> bool:
        with self.members.cluster.gateway() as gateway:
            return "kvs" in gateway.call_with_retries("/v3/kv/range", {"key": b64encode(b"/new").decode()})

    def stored(self, name: str) -> list[str]:
        return [key for key in self.node.bucket.objects if name in key]


@pytest.fixture
def site(
    node: Node,
    fresh_cluster: Callable[..., LocalCluster],
    kube_apiserver: KubeApiserver,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Site:
    (tmp_path / "members").mkdir()
    members = LocalNodes(fresh_cluster(size=3), tmp_path / "members")
    [cluster] = load_config(tmp_path / "members/etcd-dr.yaml", {}).clusters

    def detect(_: Invocation, target: Target, *__: object, **___: object) -> Target:
        return target.replace(etcd=cluster.etcd, control_plane=cluster.control_plane)

    monkeypatch.setattr(Invocation, "may_be_on_node", True)
    monkeypatch.setattr(detection, "detect_cluster", detect)
    monkeypatch.setattr(node_discovery, "_discover_over_ssh", lambda *args, **_: (detect(*args), None))
    monkeypatch.setattr(release_search, "FIRST_RESPONSE_SECONDS", 120.0)
    monkeypatch.setattr(release_search, "URGENT_SEARCH_SECONDS", 120.0)
    node.cli.environment |= {
        **members.cli.environment,
        "XDG_STATE_HOME": str(tmp_path / "state"),
        "ETCD_DR_TOOLS__DIRECTORIES": str(members.cluster.binaries.etcd.parent),
    }
    site = Site(node, members, kube_apiserver, monkeypatch, tmp_path / "etcd-dr.key")
    keys = node.cli("config", "keygen", "--to", site.key, "--operator-key", tmp_path / "signing.key")
    node.create_secret({**CREDENTIALS, "signing.key": (tmp_path / "signing.key").read_text()})
    node.install({"signing.secretName": "etcd-dr-store", "config.encryption.recipients": [keys.out.strip()]})
    with members.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/old", b"value")
        site.snapshot = node.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]
        gateway.put_with_retries(b"/new", b"value")
    return site


def checks(result: CommandResult) -> dict[str, dict[str, Any]]:
    return {check["name"]: check for check in result.document["checks"]}


def test_plain_restore_of_a_wiped_member_uses_the_store(site: Site, tmp_path: Path) -> None:
    site.members.wipe("m3")

    site.repair()
    status = site.node.cli("recover", "status", "-o", "json")

    assert site.stored("/plan.json")
    assert len(site.stored("/manifest.json")) > 1
    assert (status.document["cluster"], len(status.document["recoveries"])) == ("prod", 1)
    files = [path for path in (tmp_path / "state").rglob("*") if path.is_file()]
    assert not [path for path in files if SECRET_KEY.encode() in path.read_bytes()]


def test_dry_run_warns_until_it_passes_without_the_api(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    with_api = site.node.cli("restore", "--dry-run", "--identity", site.key, "-o", "json")
    assert with_api.status == 1, with_api.out + with_api.err

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "exported")
        site.node.cli.environment[name] = "exported"
    with site.api_outage():
        without_api = site.follow(checks(with_api)["outage"]["next_step"], "restore", "-o", "json")

    assert "outage" not in checks(without_api)


@pytest.mark.parametrize(("step_type", "verb"), [(StopEtcd, "resume"), (StartEtcd, "abort")])
def test_printed_command_works_in_an_outage_and_the_store_catches_up(
    site: Site, step_type: type[PlanStep], verb: str
) -> None:
    failed = site.interrupt_rollback(step_type)

    with site.api_outage():
        continued = site.follow(failed.err, f"recover {verb}", "--yes")
    assert site.has_new_key() is (verb == "abort")
    assert site.stored("lock")
    site.follow(continued.err, "recover resume")
    saved = site.follow(continued.err, "snapshot save")

    assert not site.stored("lock")
    assert "warning" not in saved.err
    elsewhere = site.node.cli("recover", "status", "--state-dir", site.key.with_name("empty"), "-o", "json")
    [recovery] = elsewhere.document["recoveries"]
    assert recovery["state"] == {"resume": "finished", "abort": "aborted"}[verb]


def test_plain_commands_find_the_interrupted_restore_in_an_outage(site: Site) -> None:
    site.interrupt_rollback(StartEtcd)

    with site.api_outage():
        repeated = site.node.cli("restore", "--yes")
        status = site.node.cli("recover", "status", "-o", "json")
        aborted = site.node.cli("recover", "abort", "--yes")

    assert repeated.status == RecoveryLocked.exit_status, repeated.err
    assert len(status.document["recoveries"]) == 1
    assert aborted.status == 0, aborted.err
    assert "the store has not been updated" in aborted.err
    assert site.has_new_key()


def test_plain_undo_returns_to_the_newer_data(site: Site) -> None:
    assert site.node.cli("restore", site.snapshot, "--allow-data-loss", "--yes", "--identity", site.key).status == 0

    undone = site.node.cli("recover", "undo", "--allow-data-loss", "--yes", "--identity", site.key)

    assert undone.status == 0, undone.err
    assert site.has_new_key()
    assert len(site.stored("/plan.json")) == 2


def test_recovery_in_an_outage_is_still_found_after_the_api_is_back(site: Site) -> None:
    site.members.wipe("m2", "m3")
    with site.api_outage():
        rebuilt = site.repair()

    status = site.node.cli("recover", "status", "-o", "json")

    assert len(status.document["recoveries"]) == 1
    assert site.follow(status.err, "recover status", "-o", "json").document["cluster"] == "prod"
    site.follow(rebuilt.out, "snapshot save")


def test_unreadable_store_of_the_release_does_not_stop_a_repair(site: Site) -> None:
    site.members.wipe("m3")
    site.node.bucket.quirks.append(rejects_requests(lambda _: True))

    assert "continuing without the store" in site.repair().err
