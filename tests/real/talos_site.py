"""A Talos double, a configuration for it, and the program: what the stories on Talos share."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from builders.command_line import CommandLine, Done
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import TalosObservation
from etcd_dr.domain.health.findings.evaluation import finding_codes
from fakes.until import settled
from real.operator_process import OperatorUnderTest
from real.peers.talos import Machine, TalosDouble
from real.peers.talos.roles import ETCD_BACKUP, READER
from real.slow_machine import PATIENT

TREASURE = b"treasure"
MakeDouble = Callable[..., TalosDouble]
Findings = dict[str, dict[str, Any]]


@dataclass
class Site:
    """`cluster` overrides the cluster's section of the configuration; `tools` is where etcd's programs are looked for."""

    double: TalosDouble
    directory: Path
    cluster: dict[str, Any] = field(default_factory=dict)
    tools: Path | None = None

    def __post_init__(self) -> None:
        config = self.double.talosconfig("recovery")
        self.cluster = {
            "name": "prod",
            "store": "here",
            "health": PATIENT,
            "talos": {"config_file": str(config), "nodes": list(self.double.addresses)},
        } | self.cluster
        self.tools = self.tools or Path(self.double.settings.binaries.etcdutl or "").parent
        self.cli = CommandLine(self.directory)

    @property
    def settings(self) -> dict[str, Any]:
        """The configuration, as it is written for each command."""
        return {
            "clusters": [self.cluster],
            "stores": [{"name": "here", "directory": {"path": str(self.directory / "store")}}],
            "encryption": {"enabled": False},
            "scratch_dir": str(self.directory),
            "state_dir": str(self.directory / "state"),
            "tools": {"directories": [str(self.tools)]},
        }

    def __call__(self, *words: object, stdin: str | None = None) -> Done:
        (self.directory / "etcd-dr.yaml").write_text(yaml.safe_dump(self.settings))
        return self.cli(*words, "--config", self.directory / "etcd-dr.yaml", stdin=stdin)

    def by_flags(self, *words: object, role: str = ETCD_BACKUP, **made: Any) -> Done:
        """Run a command with nothing but a talosconfig of this role, and without encryption."""
        config = self.double.talosconfig("flags", roles=(role,), **made)
        plain = {"ETCD_DR_ENCRYPTION__ENABLED": "false"}
        (self.directory / "etcd-dr.yaml").unlink(missing_ok=True)
        return self.cli(*words, "--talosconfig", config, "-o", "json", environment=plain)

    def act_as(self, *roles: str, **made: Any) -> None:
        self.cluster["talos"]["config_file"] = str(self.double.talosconfig("recovery", roles=roles, **made))

    def add_etcd(self) -> None:
        """Configure etcd's own certificates beside Talos."""
        tls = self.double.etcd_tls
        files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        self.cluster["etcd"] = {"endpoints": self.double.etcd_endpoints, **files}

    @contextmanager
    def operator(self, **cluster: object) -> Iterator[OperatorUnderTest]:
        """Run the operator meanwhile, with these settings of the cluster."""
        place = self.directory / "operator"
        place.mkdir()
        own = {"scratch_dir": str(place), "operator": {"listen": "127.0.0.1:0"}, "page": {"enabled": False}}
        operator = OperatorUnderTest(place, {**self.settings, "clusters": [self.cluster | cluster], **own})
        try:
            yield operator
        finally:
            operator.stop()

    def doctor(self, *words: object, role: str = READER, timeout: str = "20s", **made: Any) -> Findings:
        """Return the findings of one look by their codes; `diagnosis` is its document."""
        done = self.by_flags(
            "doctor", "--timeout", timeout, *words, role=role, **{"nodes": self.double.addresses} | made
        )
        assert done.out, done.err
        self.diagnosis = done.document
        found = {each["code"]: each for each in reversed(self.diagnosis["findings"]) if "same_as" not in each}
        found.pop("member.slow", None)  # which they are with this machine
        assert done.status == self.diagnosis["exit_status"]
        assert found.keys() <= finding_codes(TalosObservation, ClusterCheck).keys()
        return found

    def finding(self, *codes: str, says: str = "") -> dict[str, Any]:
        """Return the first of these findings, out of a look that found them all and a next step that says this."""

        def is_so(found: Findings) -> bool:
            return set(codes) <= set(found) and says in found[codes[0]]["next_step"]

        found = settled(lambda: self.doctor(timeout="8s"), is_so)
        assert is_so(found), found
        return found[codes[0]]

    def crash(self, machine: Machine, last_words: str) -> None:
        """Let etcd end again and again."""
        machine.faults.etcd_crashes_with = last_words
        self.double.kill_etcd(machine)
        self.double.wait_for_event(machine, last_words)

    def save(self) -> None:
        """Write a key, and take a snapshot that has it."""
        self.double.put(b"/kept", TREASURE)
        done = self("snapshot", "save")
        assert done.status == 0, done.err

    def lose(self, *machines: Machine) -> None:
        """Empty these machines' disks, all of them where none is named, and wait until their etcd waits."""
        lost = machines or tuple(self.double.machines)
        for machine in lost:
            self.double.switch_off(machine)  # or the first one joins again through the last one
        for machine in lost:
            self.double.lose_data(machine)
        for machine in lost:
            self.double.wait_for_state(machine, "Preparing")

    def plan(self, *words: object) -> dict[str, Any]:
        """Make a plan, keep it as plan.json, and return it."""
        done = self("recover", "plan", "-o", "json", *words)
        assert done.status == 0, done.err
        self.plan_file.write_text(done.out)
        return dict(json.loads(done.out))

    def run(self) -> Done:
        """Carry out the plan that was made last."""
        return self("recover", "run", "--plan", self.plan_file, "--yes", "-o", "json")

    def resume(self, *words: object) -> Done:
        return self("recover", "resume", "-o", "json", *words)

    @property
    def plan_file(self) -> Path:
        return self.directory / "plan.json"

    def has_begun(self, kind: str) -> bool:
        """Whether the journal of a recovery says that a step of this kind was begun."""
        entries = self.directory.glob("store/v1/prod/recoveries/*/journal/*.json")
        return any(f"-{kind}-" in text or f'-{kind}"' in text for text in (path.read_text() for path in entries))

    def has_the_treasure(self) -> bool:
        """Whether every machine has what was saved, and votes."""
        found = [self.double.get(b"/kept", machine=machine) for machine in self.double.control_planes]
        members = self.double.members()
        is_whole = len(members) == len(self.double.control_planes) and not any(m.isLearner for m in members)
        return is_whole and set(found) == {TREASURE}


def kinds(plan: dict[str, Any]) -> list[str]:
    """Return the kinds of a plan's steps, in order."""
    return [step["kind"] for step in plan["steps"]]


def verification(done: Done) -> dict[str, Any]:
    """Return what the verification found out, from the outcome of a run."""
    found: dict[str, Any] = done.document["report"]["verification"]
    return found
