"""A fake systemd that runs a few units and serves `systemctl` and `journalctl` requests on a socket.

    python systemd.py UNITS_DIRECTORY STATE_DIRECTORY

The fake reproduces this behavior of the real systemd:
- Changes to unit files and drop-ins take effect only after `daemon-reload`.
- A failed assertion prevents the unit from starting. `stop` disables automatic restarts, and ends child processes too.
- `show` expands specifiers, but not variables.
- In a command, `$NAME` is split into arguments, `${NAME}` is one argument, and `%%` is a percent sign.
- Environment files override Environment=, and later files override earlier files.

The units exit with this process, which exits with the test process.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import signal
import socketserver
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from etcd_dr.adapters.processes import command_line
from etcd_dr.adapters.programs import start_child

_RESTART_SECONDS = 0.3
_STOP_SECONDS = 10.0


class Unit:
    """One loaded unit and its process."""

    def __init__(self, name: str, state: Path) -> None:
        self.name = name
        self.log = state / f"{name}.log"
        self.lines: dict[str, list[str]] = {}
        self.state = "inactive"
        self.should_run = False
        self.process: subprocess.Popen[bytes] | None = None
        self._start_lock = threading.Lock()  # a manual start that races with a restart would leak a process

    def load(self, directory: Path) -> None:
        """Read the unit file and its drop-ins. Until the next call, all starts and restarts use these settings."""
        file = directory / self.name
        lines: dict[str, list[str]] = {}
        if not file.is_file():
            self.lines = lines
            return
        for path in [file, *sorted((directory / f"{self.name}.d").glob("*.conf"))]:
            for line in path.read_text().replace("\\\n", " ").splitlines():
                key, equals, value = line.partition("=")
                if not equals or line.startswith(("#", ";")):
                    continue
                values = lines.setdefault(key.strip(), [])
                if value.strip():
                    values.append(value.strip())
                else:
                    values.clear()
        self.lines = lines

    @property
    def main_pid(self) -> int:
        return self.process.pid if self.process is not None and self.process.poll() is None else 0

    def last(self, key: str) -> str:
        return (self.lines.get(key) or [""])[-1]

    def environment(self) -> dict[str, str]:
        variables: dict[str, str] = {}
        for line in self.lines.get("Environment", []):
            for arg in shlex.split(line):
                name, _, value = arg.partition("=")
                variables[name] = value
        for entry in self.lines.get("EnvironmentFile", []):
            # The node sees its directory at /mnt, but this process runs outside the node's mount namespace.
            path = Path(re.sub("^/mnt(?=/state/)", str(self.log.parents[1]), entry.removeprefix("-")))
            if path.is_file():
                for line in path.read_text().splitlines():
                    name, equals, value = line.partition("=")
                    if equals and not name.startswith("#"):
                        variables[name.strip()] = value.strip().strip('"')
        return variables

    def command(self) -> list[str]:
        environment = self.environment()
        args: list[str] = []
        for arg in shlex.split(self.last("ExecStart")):
            variable = re.fullmatch(r"\$(\w+)", arg)
            if variable:
                args += shlex.split(environment.get(variable[1], ""))
            else:
                expanded = re.sub(r"\$\{(\w+)\}", lambda match: environment.get(match[1], ""), arg)
                args.append(expanded.replace("$$", "$").replace("%%", "%"))
        return args

    def start(self, *, is_restart: bool = False) -> None:
        """Start the unit if it is not running. An automatic restart is skipped if the unit has been stopped."""
        with self._start_lock:
            if not self.main_pid and (self.should_run or not is_restart):
                self._start()

    def _start(self) -> None:
        for path in self.lines.get("AssertPathExists", []):
            if not Path(path).exists():
                with self.log.open("a") as log:
                    log.write(f"Starting requested but asserts failed: {path}\n")
                return
        self.should_run = True
        self.state = "active"
        environ = {"PATH": os.environ.get("PATH", ""), **self.environment()}
        command = self.command()
        process = start_child(command, log=self.log, environ=environ)
        while process.poll() is None and command_line(process.pid)[1:4] == ("-I", "-S", "-c"):
            time.sleep(0.005)  # wait until start_child's wrapper has executed the program
        self.process = process

    def stop(self) -> None:
        with self._start_lock:
            self.should_run = False
        if self.process is not None and self.main_pid:
            self.state = "deactivating"
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGTERM)
            try:
                self.process.wait(_STOP_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(self.process.pid, signal.SIGKILL)
                self.process.wait()
        self.state = "inactive"

    def supervise(self) -> None:
        """If the process has exited, apply the unit's restart policy."""
        with self._start_lock:
            if not self.should_run or self.main_pid or self.process is None:
                return
            if self.last("Restart") not in ("always", "on-failure"):
                self.should_run = False
                self.state = "failed" if self.process.returncode else "inactive"
                return
            self.state = "activating"
        time.sleep(_RESTART_SECONDS)
        self.start(is_restart=True)


def _as_journal(lines: Iterable[str], *, program: str) -> Iterator[str]:
    """Format log lines like `journalctl -o short-iso`, with the timestamps from etcd's own log entries."""
    timestamp = time.strftime("%Y-%m-%dT%H:%M:%S+0000", time.gmtime())
    for line in lines:
        match = re.search(r'"ts":"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)[.\d]*(Z|[+-]\d{4})"', line)
        timestamp = f"{match[1]}{match[2].replace('Z', '+0000')}" if match else timestamp
        yield f"{timestamp} node {program}[1]: {line}\n"


class Manager:
    def __init__(self, directory: Path, state: Path) -> None:
        self._directory = directory
        self._state = state
        self._units: dict[str, Unit] = {}
        self.reload()

    def reload(self) -> None:
        for file in self._directory.glob("*.service"):
            unit = self._units.setdefault(file.name, Unit(file.name, self._state))
            unit.load(self._directory)

    def supervise_units(self) -> None:
        while True:
            for unit in list(self._units.values()):
                unit.supervise()
            time.sleep(0.05)

    def handle_command(self, args: list[str]) -> tuple[int, str]:
        program, *rest = args
        names = [arg for arg in rest if arg.endswith(".service")]
        if program == "journalctl":
            unit = self._units.get(names[0])
            count = int(rest[rest.index("-n") + 1])
            lines = unit.log.read_text(errors="replace").splitlines() if unit and unit.log.exists() else []
            return 0, "".join(_as_journal(lines[-count:], program=names[0].removesuffix(".service")))
        verb = rest[0]
        if verb == "daemon-reload":
            self.reload()
            return 0, ""
        if verb == "list-units":
            return 0, "".join(f"{name} loaded {unit.state}\n" for name, unit in self._units.items() if unit.lines)
        unit = self._units.get(names[0])
        if verb == "show":
            return 0, self._show(unit, rest)
        if unit is None:
            return 5, f"Unit {names[0]} not found.\n"
        if verb == "cat":
            files = [self._directory / unit.name, *sorted((self._directory / f"{unit.name}.d").glob("*.conf"))]
            return 0, "\n".join(f"# {file}\n{file.read_text()}" for file in files)
        if verb == "kill":
            if unit.process is not None and unit.main_pid:
                unit.process.kill()
            return 0, ""
        if verb == "reset-failed":
            unit.state = "inactive" if unit.state == "failed" else unit.state
            return 0, ""
        action = {"start": unit.start, "stop": unit.stop}[verb]
        if "--no-block" in rest:
            threading.Thread(target=action, daemon=True).start()
        else:
            action()
        return 0, ""

    def _show(self, unit: Unit | None, args: list[str]) -> str:
        requested = args[args.index("-p") + 1].split(",")
        properties: dict[str, list[str]] = {"LoadState": ["not-found"], "ActiveState": ["inactive"], "MainPID": ["0"]}
        if unit is not None and unit.lines:
            command = " ".join(shlex.split(unit.last("ExecStart").replace("$$", "$").replace("%%", "%")))
            program = command.partition(" ")[0]
            properties = {
                "LoadState": ["loaded"],
                "ActiveState": [unit.state],
                "MainPID": [str(unit.main_pid)],
                "User": [unit.last("User")],
                "Group": [unit.last("Group")],
                "WorkingDirectory": [unit.last("WorkingDirectory")],
                "ExecStart": [f"{{ path={program} ; argv[]={command} ; ignore_errors=no ; start_time=[n/a] ; pid=0 }}"],
                "Environment": [" ".join(unit.lines.get("Environment", []))],
                "EnvironmentFiles": [
                    f"{entry.removeprefix('-')} (ignore_errors={'yes' if entry.startswith('-') else 'no'})"
                    for entry in unit.lines.get("EnvironmentFile", [])
                ],
            }
        if "--value" in args:
            return "".join(f"{value}\n" for name in requested for value in properties.get(name, []))
        return "".join(f"{name}={value}\n" for name in requested for value in properties.get(name, []))


def serve(directory: Path, state: Path) -> None:
    manager = Manager(directory, state)
    threading.Thread(target=manager.supervise_units, daemon=True).start()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            status, text = manager.handle_command(json.loads(self.rfile.readline()))
            self.wfile.write(json.dumps([status, text]).encode() + b"\n")

    with socketserver.ThreadingUnixStreamServer(str(state / "systemd.sock"), Handler) as server:
        server.daemon_threads = True
        server.serve_forever(poll_interval=0.5)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    serve(Path(sys.argv[1]), Path(sys.argv[2]))
