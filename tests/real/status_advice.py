"""Reads the advice of `etcd-dr status`, and follows it as a user at a terminal does."""

from __future__ import annotations

import shlex
from typing import Any

from builders.command_line import CommandLine
from etcd_dr.hints import hint_commands
from fakes.polling import eventually
from real.kubeadm.user import answer_prompts
from real.local_nodes import PROGRAM

RECOVERY = "recovery"
"""The key of the advice for an unfinished recovery."""


def advice_by_code(overview: dict[str, Any]) -> dict[str, str]:
    """Return the first advice for each code in the output of `etcd-dr status -o json`."""
    [cluster] = overview["clusters"]
    readiness = cluster["readiness"]
    findings = [*cluster["health"]["findings"], *readiness["reasons"], *readiness["rebuild"]["reasons"]]
    advice = {finding["code"]: finding["next_step"] for finding in reversed(findings)}
    if cluster["recovery"] is not None:
        advice[RECOVERY] = cluster["recovery"]["next_step"]
    return advice


class StatusReader:
    """A user who passes `flags` to `status`, and adds no options to the commands that it prints."""

    def __init__(self, cli: CommandLine, *flags: object) -> None:
        self.cli = cli
        self.flags = flags

    def advice(self) -> dict[str, str]:
        return advice_by_code(self.cli("status", *self.flags, "-o", "json").document)

    def commands(self, code: str) -> list[str]:
        """Wait for the finding, and return its commands."""
        return hint_commands(eventually(self.advice, lambda advice: code in advice)[code])

    def paste(self, command: str) -> str:
        variables = [f"{name}={value}" for name, value in self.cli.environment.items()]
        script = f'etcd-dr() {{ {shlex.join(PROGRAM)} "$@"; }}\n{command}'
        shell = ["env", "-C", str(self.cli.directory), *variables, "bash", "-c", script]
        transcript = answer_prompts(shell)
        assert transcript.status == 0, f"{command}\n{transcript.output}"
        return transcript.output

    def assert_cleared(self, *codes: str) -> None:
        eventually(self.advice, lambda advice: advice.keys().isdisjoint(codes))

    def resolve(self, code: str) -> None:
        """Run the finding's only command, and check that the finding disappears."""
        [command] = self.commands(code)
        self.paste(command)
        self.assert_cleared(code)
