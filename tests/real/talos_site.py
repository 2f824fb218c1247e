"""Runs etcd-dr against the Talos API simulator as a user who has only a store and a key."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import yaml

from builders.command_line import CommandLine, CommandResult
from real.peers.talos import TalosSimulator
from real.peers.talos.maintenance import BlankMachine
from real.talos_harness import LONG_TIMEOUT_FLAG, SAVED_VALUE


@dataclass
class Site:
    """A Talos cluster and its backup. Calling it runs a command with the store and the key, but no talosconfig."""

    simulator: TalosSimulator
    directory: Path

    def __post_init__(self) -> None:
        self.cli = CommandLine(self.directory)
        self.key = self.directory / "etcd-dr.key"
        self.store = self.directory / "store"
        self.state = self.directory / "state"
        assert self.cli("config", "keygen", "--to", self.key).status == 0

    def __call__(self, *arguments: object, stdin: str | None = None) -> CommandResult:
        options = ("--store", self.store, "--identity", self.key, LONG_TIMEOUT_FLAG)
        return self.cli(*arguments, *options, stdin=stdin, environment=self.environment)

    @property
    def environment(self) -> dict[str, str]:
        tools = Path(self.simulator.settings.binaries.etcdutl or "").parent
        state = {"ETCD_DR_STATE_DIR": str(self.state), "HOME": str(self.directory)}
        return {"ETCD_DR_TOOLS__DIRECTORIES": f'["{tools}"]', **state}

    @cached_property
    def access(self) -> tuple[str, Path]:
        """The option for an admin talosconfig."""
        return "--talosconfig", self.simulator.talosconfig("access")

    def back_up(self, *, role: str = "os:admin") -> None:
        self.simulator.put(b"/kept", SAVED_VALUE)
        recipient = self.cli("config", "keygen", "--show-public-key", self.key).out.strip()
        talosconfig = self.simulator.talosconfig(roles=(role,))
        options = ("--talosconfig", talosconfig, "--store", self.store, "--recipient", recipient, LONG_TIMEOUT_FLAG)
        result = self.cli("snapshot", "save", *options)
        assert result.status == 0, result.err

    def write_config(self, **cluster: object) -> Path:
        path = self.directory / "site.yaml"
        stores = [{"name": "here", "directory": {"path": str(self.store)}}]
        clusters = [{"name": "default", "store": "here", **cluster}]
        path.write_text(yaml.safe_dump({"clusters": clusters, "stores": stores}))
        return path

    def write_file(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        return path

    def lose_everything(self) -> None:
        self.simulator.destroy(*self.simulator.machines)

    def restore(self, *arguments: object) -> CommandResult:
        return self("restore", "--yes", "-o", "json", *arguments)

    def save_plan(self, *arguments: object) -> dict[str, Any]:
        result = self("recover", "plan", "-o", "json", *arguments)
        assert result.status == 0, result.err
        (self.directory / "plan.json").write_text(result.out)
        return dict(result.document)

    def run_plan(self) -> CommandResult:
        return self("recover", "run", "--plan", self.directory / "plan.json", "--yes", "-o", "json")

    def assert_serves(self, key: bytes, *, members: int) -> None:
        """Assert that every machine is a voting member and has the key, and that there is no other member."""
        listed = self.simulator.members()
        assert {member.peerURLs[0] for member in listed} == {m.node.peer_url for m in self.simulator.machines}
        assert [member.isLearner for member in listed] == [False] * members
        assert all(self.simulator.get(key, machine=machine) for machine in self.simulator.machines)


def new_node(blank: BlankMachine, name: str = "") -> str:
    return f"--new-node={name}={blank.address}" if name else f"--new-node={blank.address}"
