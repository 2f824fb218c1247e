"""A real etcd cluster on local nodes, with a configuration file and a store, for tests of the recovery commands."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pexpect

from builders.command_line import CommandLine
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from real.etcd_command_line import command_line
from real.peers.local_cluster import LocalCluster
from real.slow_machine import LONG_HEALTH_TIMEOUTS

PROGRAM = (sys.executable, "-m", "etcd_dr.cli")

# The wrapper exits after two minutes, so that a killed test run does not leak it.
_WAITING_ETCD = """\
#!/bin/sh
left=1200
while [ "$1" != --version ] && [ -e {gate} ]; do
  left=$((left - 1))
  if [ "$left" = 0 ]; then exit 1; fi
  sleep 0.1
done
exec {etcd} "$@"
"""


class TerminalSession(pexpect.spawn):  # type: ignore[type-arg]  # the class is not generic at run time
    """A program in a pseudo-terminal. If it exits unexpectedly, the failure shows its exit status and last output."""

    def expect(self, pattern: Any, *args: Any, **options: Any) -> int:
        try:
            return int(super().expect(pattern, *args, **options))
        except pexpect.EOF as error:
            output = self.before
            self.close()
            status = f"status {self.exitstatus}, signal {self.signalstatus}"
            raise AssertionError(f"the program exited ({status}) before printing {pattern!r}: {output!r}") from error

    def answer(self, prompt: str, response: str) -> None:
        """Wait for a prompt and its list of choices, and type the response."""
        self.expect(rf"{prompt}[^)]*\): ")
        self.sendline(response)

    def confirmation(self) -> str:
        """Wait for the plan, and return the text that confirms it."""
        self.expect(r"the plan digest \(([^)]*)\): ")
        return str(self.match.group(1))

    def status_after(self, final_output: str) -> int | None:
        self.expect(final_output)
        self.expect(pexpect.EOF)
        self.close()
        return self.exitstatus  # type: ignore[no-any-return]


class LocalNodes:
    """A cluster on local nodes, and a CLI that is configured to manage it."""

    def __init__(self, cluster: LocalCluster, directory: Path, *, encryption: dict[str, Any] | None = None) -> None:
        self.cluster = cluster
        self.directory = directory
        self.cli: CommandLine = command_line(cluster, directory)
        tls = cluster.client_tls
        tls_files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        etcd = {"endpoints": list(cluster.endpoints), **tls_files}
        nodes = {"platform": "local", "local": {"root": str(cluster.write_node_files(directory / "nodes"))}}
        self.document: dict[str, Any] = {
            "clusters": [
                {"name": "prod", "store": "here", "etcd": etcd, "control_plane": nodes, "health": LONG_HEALTH_TIMEOUTS}
            ],
            "stores": [{"name": "here", "directory": {"path": str(directory / "store")}}],
            "encryption": encryption or {"enabled": False},
            "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
            "state_dir": str(directory / "state"),
        }
        self.write()
        self.cli.environment.clear()
        self.cli.environment["PATH"] = os.environ["PATH"]

    def write(self) -> None:
        """Write the configuration file as JSON, which is valid YAML."""
        (self.directory / "etcd-dr.yaml").write_text(json.dumps(self.document))

    def plan(self, *args: str) -> Path:
        """Create a plan, and return the path of the plan file."""
        result = self.cli("recover", "plan", *args, "-o", "json")
        assert result.status == 0, result.err
        path = self.directory / "plan.json"
        path.write_text(result.out)
        return path

    def recover(self, *args: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """Create and run a plan. Return the plan and the JSON output of the run."""
        path = self.plan(*args)
        result = self.cli("recover", "run", "--plan", path, "--yes", "-o", "json")
        assert result.status == 0, result.err
        assert result.document["state"] == "finished"
        return json.loads(path.read_text()), result.document

    def fill_and_save(self) -> None:
        with self.cluster.gateway() as gateway:
            for number in range(50):
                gateway.put_with_retries(b"/registry/%d" % number, b"v" * 100)
        assert self.cli("snapshot", "save").status == 0

    def wipe(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).wipe()

    def stop(self, *names: str) -> None:
        for name in names:
            self.cluster.member(name).stop()

    def change_command(self, name: str, change: Callable[[list[str]], list[str]]) -> None:
        """Change the command line that a node uses to start etcd."""
        node_file = self.directory / "nodes" / name / "node.json"
        node = json.loads(node_file.read_text())
        node_file.write_text(json.dumps({**node, "etcd": change(node["etcd"])}))

    @contextlib.contextmanager
    def block_start(self, name: str) -> Iterator[None]:
        """Block a recovery when it starts this member. On exit, wait until the blocked wrapper has executed etcd."""
        gate = self.directory / f"{name}-waits"
        program = self.directory / f"{name}-etcd"
        etcd = str(self.cluster.binaries.etcd)
        program.write_text(_WAITING_ETCD.format(gate=shlex.quote(str(gate)), etcd=shlex.quote(etcd)))
        program.chmod(0o755)
        gate.touch()
        self.change_command(name, lambda args: [str(program), *args[1:]])
        try:
            yield
        finally:
            gate.unlink()
            while (wrapper := find_process(lambda args: args[1:2] == (str(program),))) is not None:
                wrapper.close()
                time.sleep(0.02)

    def spawn(self, *args: str, term: str = "dumb") -> TerminalSession:
        environment = {**os.environ, "TERM": term}
        terminal = {"encoding": "utf-8", "timeout": 120, "dimensions": (40, 80)}
        return TerminalSession(PROGRAM[0], [*PROGRAM[1:], *args], cwd=str(self.directory), env=environment, **terminal)

    def is_running(self, name: str) -> bool:
        process = find_process(etcd_data_dir_matcher(self.cluster.member(name).data_dir))
        if process is not None:
            process.close()
        return process is not None
