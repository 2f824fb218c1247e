"""Runs etcd-dr commands against the Talos API simulator."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from builders.command_line import CommandLine, CommandResult
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.talos.observation import TalosObservation
from fakes.polling import poll_until
from real.operator_process import OperatorUnderTest
from real.peers.talos import Machine, TalosSimulator
from real.peers.talos.roles import ETCD_BACKUP, READER
from real.slow_machine import LONG_HEALTH_TIMEOUTS

SAVED_VALUE = b"saved value"
REQUEST_TIMEOUT = LONG_HEALTH_TIMEOUTS["timeout"]
"""Long enough for a stalled test machine. A longer timeout would slow down the tests in which etcd is down."""
LONG_TIMEOUT_FLAG = f"--command-timeout={REQUEST_TIMEOUT}"
StartSimulator = Callable[..., TalosSimulator]
Findings = dict[str, dict[str, Any]]


@dataclass
class TalosHarness:
    """A simulator and an etcd-dr configuration for it. Call the harness to run a command with that configuration.

    `cluster` overrides keys in the cluster section. `tools` is the directory that contains the etcd binaries.
    """

    simulator: TalosSimulator
    directory: Path
    cluster: dict[str, Any] = field(default_factory=dict)
    tools: Path | None = None

    def __post_init__(self) -> None:
        config = self.simulator.talosconfig("recovery")
        self.cluster = {
            "name": "prod",
            "store": "here",
            "health": LONG_HEALTH_TIMEOUTS,
            "talos": {
                "config_file": str(config),
                "nodes": list(self.simulator.addresses),
                "request_timeout": REQUEST_TIMEOUT,
            },
        } | self.cluster
        self.tools = self.tools or Path(self.simulator.settings.binaries.etcdutl or "").parent
        self.cli = CommandLine(self.directory)

    @property
    def settings(self) -> dict[str, Any]:
        """The configuration, which is written to a file before each command."""
        return {
            "clusters": [self.cluster],
            "stores": [{"name": "here", "directory": {"path": str(self.directory / "store")}}],
            "encryption": {"enabled": False},
            "scratch_dir": str(self.directory),
            "state_dir": str(self.directory / "state"),
            "tools": {"directories": [str(self.tools)]},
        }

    def __call__(self, *arguments: object, stdin: str | None = None) -> CommandResult:
        (self.directory / "etcd-dr.yaml").write_text(yaml.safe_dump(self.settings))
        return self.cli(*arguments, "--config", self.directory / "etcd-dr.yaml", stdin=stdin)

    def run_with_flags(self, *arguments: object, role: str = ETCD_BACKUP, **talosconfig_options: Any) -> CommandResult:
        """Run a command without a configuration file or encryption, using a talosconfig for `role`."""
        config = self.simulator.talosconfig("flags", roles=(role,), **talosconfig_options)
        environment = {"ETCD_DR_ENCRYPTION__ENABLED": "false"}
        (self.directory / "etcd-dr.yaml").unlink(missing_ok=True)
        return self.cli(*arguments, "--talosconfig", config, "-o", "json", environment=environment)

    def use_roles(self, *roles: str, **talosconfig_options: Any) -> None:
        self.cluster["talos"]["config_file"] = str(
            self.simulator.talosconfig("recovery", roles=roles, **talosconfig_options)
        )

    def add_etcd(self) -> None:
        """Configure direct access to etcd in addition to the Talos API."""
        tls = self.simulator.etcd_tls
        files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        timeouts = {"dial_timeout": REQUEST_TIMEOUT, "request_timeout": REQUEST_TIMEOUT}
        self.cluster["etcd"] = {"endpoints": self.simulator.etcd_endpoints, **files, **timeouts}

    @contextmanager
    def operator(self, **cluster: object) -> Iterator[OperatorUnderTest]:
        """Run the operator with these additional cluster settings."""
        directory = self.directory / "operator"
        directory.mkdir()
        overrides = {
            "scratch_dir": str(directory),
            "operator": {"listen": "127.0.0.1:0"},
            "status_page": {"enabled": False},
        }
        operator = OperatorUnderTest(directory, {**self.settings, "clusters": [self.cluster | cluster], **overrides})
        try:
            yield operator
        finally:
            operator.stop()

    def doctor(
        self, *arguments: object, role: str = READER, timeout: str = "20s", **talosconfig_options: Any
    ) -> Findings:
        """Run `doctor` and return its findings by code. The full JSON output is stored in `diagnosis`."""
        result = self.run_with_flags(
            "doctor",
            "--timeout",
            timeout,
            *arguments,
            role=role,
            **{"nodes": self.simulator.addresses} | talosconfig_options,
        )
        assert result.out, result.err
        self.diagnosis = result.document
        findings = {
            finding["code"]: finding for finding in reversed(self.diagnosis["findings"]) if "same_as" not in finding
        }
        findings.pop("member.slow", None)  # Depends on the load of the test machine.
        assert result.status == self.diagnosis["exit_status"]
        assert findings.keys() <= finding_codes(TalosObservation, ClusterCheck).keys()
        return findings

    def wait_for_finding(self, *codes: str, hint: str = "") -> dict[str, Any]:
        """Wait until `doctor` reports all `codes`, and return the first, whose next step must contain `hint`."""

        def is_reported(findings: Findings) -> bool:
            return set(codes) <= set(findings) and hint in findings[codes[0]]["next_step"]

        findings = poll_until(lambda: self.doctor(timeout="8s"), is_reported)
        assert is_reported(findings), findings
        return findings[codes[0]]

    def crash(self, machine: Machine, log_line: str) -> None:
        """Put etcd into a crash loop."""
        machine.faults.etcd_crashes_with = log_line
        self.simulator.kill_etcd(machine)
        self.simulator.wait_for_event(machine, log_line)

    def save_snapshot(self) -> None:
        """Write a key and save a snapshot that contains it."""
        self.simulator.put(b"/kept", SAVED_VALUE)
        result = self("snapshot", "save")
        assert result.status == 0, result.err

    def wipe(self, *machines: Machine) -> None:
        """Wipe these machines, or all by default, and wait until their etcd services are waiting to join."""
        lost = machines or tuple(self.simulator.machines)
        for machine in lost:
            self.simulator.power_off(machine)  # Otherwise a wiped node could rejoin through a running one.
        for machine in lost:
            self.simulator.lose_data(machine)
        for machine in lost:
            self.simulator.wait_for_state(machine, "Preparing")

    def plan(self, *arguments: object) -> dict[str, Any]:
        """Create a recovery plan, write it to `plan_file`, and return it."""
        result = self("recover", "plan", "-o", "json", *arguments)
        assert result.status == 0, result.err
        self.plan_file.write_text(result.out)
        return dict(json.loads(result.out))

    def run_plan(self) -> CommandResult:
        """Run the most recent plan."""
        return self("recover", "run", "--plan", self.plan_file, "--yes", "-o", "json")

    def resume(self, *arguments: object) -> CommandResult:
        return self("recover", "resume", "-o", "json", *arguments)

    @property
    def plan_file(self) -> Path:
        return self.directory / "plan.json"

    def has_started_step(self, kind: str) -> bool:
        """Return whether the recovery journal shows that a step of this kind has started."""
        entries = self.directory.glob("store/v1/prod/recoveries/*/journal/*.json")
        return any(f"-{kind}-" in text or f'-{kind}"' in text for text in (path.read_text() for path in entries))

    def is_recovered(self) -> bool:
        """Return whether every control-plane node is a voter and has the saved key."""
        values = [self.simulator.get(b"/kept", machine=machine) for machine in self.simulator.control_planes]
        members = self.simulator.members()
        all_vote = len(members) == len(self.simulator.control_planes) and not any(
            member.isLearner for member in members
        )
        return all_vote and set(values) == {SAVED_VALUE}


def step_kinds(plan: dict[str, Any]) -> list[str]:
    """Return the kinds of a plan's steps, in order."""
    return [step["kind"] for step in plan["steps"]]


def verification(result: CommandResult) -> dict[str, Any]:
    """Return the verification section of a recovery report."""
    return dict(result.document["report"]["verification"])
