"""Controls etcd as a local process, configured by a `node.json` file in the node's directory.

    {"etcd": ["/usr/bin/etcd", "--name=m1", ...], "environment": {}, "log": "/.../m1.log",
     "writers": [{"name": "kube-apiserver", "command": ["/usr/bin/…", ...]}]}

- The etcd process is identified by its data directory or --config-file argument. A writer (a client of etcd) is
  identified by its full command line, which must be unique.
- Processes receive only PATH, HOME, TMPDIR and the environment in `node.json`. They outlive the command unless a custom
  `Starter` ties them to the caller, as the demo does.
- In the same directory, `etcd-dr-<recovery id>.json` records which processes were running before the recovery, and
  `joining.json` records the cluster that etcd must join.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from etcd_dr.adapters.etcd_settings import READ_CONFIG, ConfigFile, EtcdSettings, hidden_by
from etcd_dr.adapters.local_files import put_over
from etcd_dr.adapters.platforms.examination import PRINT_VERSION, Probe, printed_version, with_setup
from etcd_dr.adapters.platforms.node import EtcdService, NodeGroup, ShellNode
from etcd_dr.adapters.platforms.shell import LOG_LINES, LocalShell, Shell, Visit
from etcd_dr.adapters.processes import Matches, find_process, runs_etcd_with
from etcd_dr.adapters.programs import log_tail, start_detached
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.domain.nodes.etcd import Launch, refuse_forced
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled

ProgramFile = tuple[str, int, int, int]
"""The path, inode, size and modification time of an executable, used to detect that it was replaced."""
Starter = Callable[[Sequence[str], Path, Mapping[str, str]], subprocess.Popen[bytes]]
"""A callable that starts a command with exactly the given environment and appends its output to a log file."""

_LOOK_EVERY_SECONDS = 0.05
_TEXT_BYTES = 1 << 16
# Other variables could leak store credentials or, in the case of ETCD_* variables, change etcd's configuration.
_INHERITED = ("PATH", "HOME", "TMPDIR")


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    if section.local is None:
        raise ConfigError("this configuration section is required", subject="control_plane.local")
    return open_local(section.local.root, names=[node.name for node in section.nodes], cancellation=cancellation)


def open_local(
    root: Path, *, cancellation: Cancellation, names: Sequence[str] = (), start: Starter = start_detached
) -> NodeGroup:
    """Return the named nodes under `root`, or by default all directories with a `node.json`, sorted by name.

    `start` launches etcd and its clients. By default, these processes outlive the caller.
    """
    nodes = []
    for name in names or sorted(path.parent.name for path in root.glob("*/node.json")):
        shell = LocalShell(name, place=f"local {root / name}", cancellation=cancellation)
        nodes.append(local_node(root / name, shell=shell, cancellation=cancellation, start=start))
    return NodeGroup("local", nodes)


def local_node(
    directory: Path, *, shell: Shell, cancellation: Cancellation, start: Starter = start_detached
) -> ShellNode:
    """Return the node described by the `node.json` file in `directory`."""
    versions: dict[ProgramFile, str] = {}
    return ShellNode(shell, lambda session: LocalProcessService(session, directory, cancellation, start, versions))


@dataclass(frozen=True, slots=True)
class NodeFile:
    """A parsed `node.json` file. `read_config` runs the `READ_CONFIG` script for a path and returns its output."""

    etcd: tuple[str, ...]
    log: Path
    path: Path
    text: str
    read_config: Callable[[str], bytes]
    environment: Mapping[str, str] = field(default_factory=dict)
    writers: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    @classmethod
    def read(cls, path: Path, *, read_config: Callable[[str], bytes]) -> NodeFile:
        """Parse the file at `path`. Raises ConfigError if it is unreadable or invalid."""
        try:
            text = path.read_text()
            document = json.loads(text)
            return cls(
                etcd=tuple(map(str, document["etcd"])),
                log=Path(document["log"]),
                path=path,
                text=text,
                read_config=read_config,
                environment={str(name): str(value) for name, value in document.get("environment", {}).items()},
                writers={
                    str(writer["name"]): tuple(map(str, writer["command"])) for writer in document.get("writers", [])
                },
            )
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise ConfigError(
                f"invalid node file: {type(error).__name__}: {error}",
                subject=str(path),
                next_step="For the required contents of this file, see `etcd-dr docs set-up-node-access`.",
            ) from error

    def settings(self) -> tuple[EtcdSettings, dict[str, str]]:
        """Return etcd's settings and the contents of the files that define them, keyed by path."""
        program = _read(self.etcd[0]) or b""
        settings = EtcdSettings(
            self.etcd[1:],
            {name: value for name, value in self.environment.items() if name.startswith("ETCD_")},
            hidden=hidden_by(self.etcd[0], program if program.startswith(b"#!") else b""),
        )
        files = {str(self.path): self.text}
        if settings.config_file:
            config = ConfigFile.told(settings.config_file, self.read_config(settings.config_file))
            settings = replace(settings, config=config)
            files[config.path] = config.text
        return settings, files

    def launch(self) -> Launch | None:
        """Return etcd's startup configuration, or None if its data directory is unknown."""
        settings, files = self.settings()
        return settings.launch(files=files) if settings.knows_data_dir else None

    def writer_log(self, name: str) -> Path:
        """Return the log path for a client process that etcd-dr started."""
        return self.log.with_name(f"{self.log.stem}-{name}.log")

    def matches_etcd(self) -> Matches:
        return runs_etcd_with(self.settings()[0].signature)


class LocalProcessService(EtcdService):
    """Controls the local processes of one node. `versions` caches etcd versions across sessions."""

    def __init__(
        self,
        visit: Visit,
        directory: Path,
        cancellation: Cancellation,
        start: Starter,
        versions: dict[ProgramFile, str],
    ) -> None:
        super().__init__(visit)
        self._directory = directory
        self._cancellation = cancellation
        self._start_program = start
        self._versions = versions

    def read(self, probe: Probe) -> NodeReport:
        _, report = probe.begin("")
        try:
            node = self._node()
        except ConfigError as error:
            if not probe.is_for_doctor:
                raise
            return replace(report, why_unknown=str(error))
        report = replace(
            report,
            is_running=_runs(node.matches_etcd()),
            settings_file=str(node.path),
            log_file=str(node.log),
            log_tail=tuple(log_tail(node.log, lines=LOG_LINES).splitlines()),
            writers={name: _runs(_exactly(command)) for name, command in node.writers.items()},
        )
        settings, _ = node.settings()
        if not settings.hidden:
            report = replace(report, etcd_version=self._version(node.etcd[0], probe))
        return probe.with_data(with_setup(report, settings, node.launch()), self.look_at_data)

    def runs(self) -> bool | None:
        return _runs(self._node().matches_etcd())

    def launch(self) -> tuple[Launch | None, str]:
        return self._node().launch(), ""

    def fence_writers(self) -> tuple[str, ...]:
        node = self._node()
        running = [name for name, command in node.writers.items() if _runs(_exactly(command))]
        previously_running = self._note("writers", running)
        for name, command in node.writers.items():
            self._end(_exactly(command), called=name)
        return tuple(previously_running)

    def lift_fence(self) -> tuple[str, ...]:
        node = self._node()
        names = tuple(reversed(_read_json(self._notes).get("writers", [])))
        for name in names:
            command = node.writers.get(name)
            if command is not None and not _runs(_exactly(command)):
                self._begin(command, node.writer_log(name), node.environment, is_there=_exactly(command))
        return names

    def writer_log(self, name: str) -> tuple[str, ...]:
        node = self._node()
        return tuple(log_tail(node.writer_log(name), lines=LOG_LINES).splitlines()) if name in node.writers else ()

    def restart_kubelet(self) -> bool:
        return False

    def stop(self) -> bool:
        matches = self._node().matches_etcd()
        is_running = _runs(matches)
        was_running = self._note("etcd_ran", is_running)
        if is_running:
            self._end(matches, called="etcd")
        return bool(was_running)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        node = self._node()
        matches = node.matches_etcd()
        if _runs(matches):
            return
        refuse_forced(node.launch(), node=self.visit.node)
        settings, _ = node.settings()
        if joins is not None:
            if settings.problem:
                raise self.visit.fault(f"cannot configure etcd to join the cluster: {settings.problem}")
            members = {name: list(urls) for name, urls in joins.items()}
            _write_json(self._joining, {"recovery_id": self.visit.recovery_id, "members": members})
        command = list(node.etcd)
        environment = dict(node.environment)
        join_state = _read_json(self._joining)
        if join_state:
            join_settings = settings.joining(join_state["members"])
            command += join_settings.flags
            environment |= join_settings.environment
        self._begin(command, node.log, environment, is_there=matches)

    def restore_launch(self) -> None:
        if _read_json(self._joining).get("recovery_id") == self.visit.recovery_id:
            self._joining.rename(self._directory / f"joined-{self.visit.recovery_id}.json")

    @property
    def _joining(self) -> Path:
        return self._directory / "joining.json"

    def _node(self) -> NodeFile:
        return NodeFile.read(self._directory / "node.json", read_config=partial(self.visit.output, READ_CONFIG))

    @property
    def _notes(self) -> Path:
        return self._directory / f"etcd-dr-{self.visit.recovery_id}.json"

    def _note(self, name: str, value: Any) -> Any:
        """Store `value` unless this recovery already recorded `name`, and return the stored value."""
        state = _read_json(self._notes)
        if name not in state:
            state[name] = value
            _write_json(self._notes, state)
        return state[name]

    def _end(self, matches: Matches, *, called: str) -> None:
        while (process := find_process(matches)) is not None:
            with process:
                is_gone = process.end(until=self.visit.until, check=lambda: raise_if_cancelled(self._cancellation))
            if not is_gone:
                raise self.visit.fault(f"{called} is still running after SIGKILL")
            if time.monotonic() >= self.visit.until:
                raise self.visit.fault(
                    f"{called} keeps restarting after it is stopped",
                    next_step="Find and stop whatever restarts the process, such as a systemd unit or a supervisor.",
                )

    def _begin(self, command: Sequence[str], log: Path, environment: Mapping[str, str], *, is_there: Matches) -> None:
        inherited = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        try:
            child = self._start_program(command, log, {**inherited, **environment})
        except OSError as error:
            raise self.visit.fault(f"cannot start {command[0]}: {error}") from error
        while not _runs(is_there):
            raise_if_cancelled(self._cancellation)
            if child.poll() is not None or time.monotonic() >= self.visit.until:
                raise self.visit.fault(
                    f"{Path(command[0]).name} exited immediately after it started",
                    next_step=hint("Check its log:", ShellCommand(f"tail {log}")),
                    context={"said": log_tail(log, lines=10)},
                )
            time.sleep(_LOOK_EVERY_SECONDS)

    def _version(self, program: str, probe: Probe) -> str | None:
        """Return the program's version, cached until the executable changes because every inspection needs it."""
        fingerprint = _file_of(program)
        if fingerprint is None or fingerprint not in self._versions:
            version = printed_version(probe.output(PRINT_VERSION, program))
            if version is None or fingerprint is None:
                return version
            self._versions[fingerprint] = version
        return self._versions[fingerprint]


def _read(path: str) -> bytes | None:
    try:
        with Path(path).open("rb") as file:
            return file.read(_TEXT_BYTES)
    except OSError:
        return None


def _runs(matches: Matches) -> bool:
    process = find_process(matches)
    if process is None:
        return False
    process.close()
    return True


def _exactly(command: Sequence[str]) -> Matches:
    return lambda command_line: tuple(command_line) == tuple(command)


def _file_of(program: str) -> ProgramFile | None:
    """Return the executable's fingerprint, or None if its path is relative or inaccessible."""
    path = Path(program)
    try:
        stat = path.stat() if path.is_absolute() else None
    except OSError:
        return None
    return (program, stat.st_ino, stat.st_size, stat.st_mtime_ns) if stat is not None else None


def _read_json(path: Path) -> dict[str, Any]:
    with contextlib.suppress(FileNotFoundError, ValueError):
        document = json.loads(path.read_bytes())
        return document if isinstance(document, dict) else {}
    return {}


def _write_json(path: Path, value: Mapping[str, Any]) -> None:
    put_over(path, json.dumps(value).encode())
