"""A person who follows the README on a real machine, with the release archive built from this checkout."""

from __future__ import annotations

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

import pexpect

from builders.terminal import screen_text
from real.kubeadm.machines import Machine, Network

_PROMPTS = {
    "data": r"Accept the risk to this data\?",
    "addresses": r"Connect to these nodes over SSH\? \(",
    "lost": r"Is the data of .+ permanently lost",
    "scheduling": r"Block pod scheduling for .+ now\? \(",
    "method": r"Choose a method \(",
    "planned addresses": r"Connect to these nodes\? \(",
    "condition": r"Continue with .+\? \(",
    "removed nodes": r"Leave \d+ Nodes? deleted\? \(",
    "plan": r"the plan digest \((.+?)\): ",
    "cluster": r"Type the cluster name \((\S+?)\) to continue: ",
}


@dataclass(frozen=True)
class Transcript:
    """The result of a command in a terminal. `output` is the final screen, and `prompts` names its prompts."""

    status: int
    output: str
    prompts: list[str]


def answer_prompts(command: list[str], *, method: str = "") -> Transcript:
    """Run a command in a terminal, and agree to what it requires. `method` is typed if a method must be chosen."""
    answers = {"addresses": "yes", "planned addresses": "yes", "lost": "l", "method": method, "condition": "yes"}
    answers |= {"removed nodes": "no", "scheduling": "yes", "data": "yes"}
    prompts = []
    output = ""
    environment = {**os.environ, "COLUMNS": "200", "TERM": "xterm"}
    terminal = {"encoding": "utf-8", "timeout": 600, "dimensions": (50, 200)}
    with pexpect.spawn(command[0], command[1:], env=environment, **terminal) as child:
        patterns = [pexpect.EOF, r"(?:q to quit|\(yes/no)\): ", _PROMPTS["plan"], _PROMPTS["cluster"]]
        while (index := child.expect(patterns)) != 0:
            shown = child.before + child.after
            output += shown
            last_line = screen_text(shown).splitlines()[-1]
            name = next((name for name, pattern in _PROMPTS.items() if re.search(pattern, last_line)), None)
            assert name is not None, f"unexpected prompt:\n{screen_text(output)}"
            assert len(prompts) < 10, f"too many prompts:\n{screen_text(output)}"
            prompts.append(name)
            child.sendline(child.match[1] if index >= 2 else answers[name])
        return Transcript(child.wait(), screen_text(output + child.before), prompts)


class User:
    """The user `admin` or `root` on one machine. `store_endpoint` replaces AWS as the S3 endpoint."""

    def __init__(self, machine: Machine, name: str, *, store_endpoint: str):
        self.machine = machine
        self.name = name
        self.home = machine.disk / ("root" if name == "root" else f"home/{name}")
        self._store_endpoint = store_endpoint

    def install(self, archive: Path, programs: dict[str, Path]):
        """Install etcd-dr as the README does, and the other programs that the README assumes."""
        # Every suite imports this module, and would otherwise have the README as an input.
        from real.readme_sandbox import INSTALL  # noqa: PLC0415

        self.prepare_installation(archive, programs)
        self.succeed(INSTALL)

    def prepare_installation(self, archive: Path, programs: dict[str, Path]):
        """Put the archive in the user's home directory, and install the programs that the manual assumes."""
        for name, program in programs.items():
            self.machine.install_program(program, name=name)
        self.copy_in(archive)

    def copy_in(self, file: Path):
        shutil.copyfile(file, self.home / file.name)

    def allow_ssh_to(self, machines, network: Network):
        """Give the user an ssh key for these machines, and accept their host keys."""
        host_keys = [f"{m.address} {(m.disk / 'etc/ssh/ssh_host_ed25519_key.pub').read_text()}" for m in machines]
        (self.home / ".ssh/known_hosts").write_text("".join(host_keys))
        shutil.copy(network.identity, self.home / ".ssh/id_ed25519")
        self.machine.run("sh", "-c", f"chown -R {self.name} ~{self.name}/.ssh")

    def run(self, script: str):
        """Run commands without a terminal, and return the completed process."""
        return self.machine.attempt(*self._shell(script), seconds=600)

    def succeed(self, script: str):
        """Run commands that must succeed, and return the completed process."""
        result = self.run(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result

    def run_in_terminal(self, script: str, *, method="") -> Transcript:
        return answer_prompts([*self.machine.enter(), "env", "TERM=xterm", *self._shell(script)], method=method)

    def _shell(self, script: str):
        home = "/root" if self.name == "root" else f"/home/{self.name}"
        variables = [f"HOME={home}", f"AWS_ENDPOINT_URL={self._store_endpoint}", "AWS_EC2_METADATA_DISABLED=true"]
        as_user = ["setpriv", f"--reuid={self.name}", f"--regid={self.name}", "--init-groups"]
        return [*as_user, "env", *variables, "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]
