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

from etcd_dr.adapters.etcd_settings import READ_CONFIG, EtcdConfigFile, EtcdSettings, wrapper_problem
from etcd_dr.adapters.local_files import write_atomically
from etcd_dr.adapters.nodes.inspection import PRINT_VERSION, NodeProbe, parse_version_output, with_setup
from etcd_dr.adapters.nodes.node import FencingService, FencingShellNode, NodeGroup
from etcd_dr.adapters.nodes.settings_trial import NextStart
from etcd_dr.adapters.nodes.shell import LOG_LINES, LocalShell, NodeSession, Shell
from etcd_dr.adapters.processes import CommandMatcher, etcd_flag_matcher, find_process
from etcd_dr.adapters.programs import log_tail, start_detached
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.domain.nodes.etcd import LaunchConfig, raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled

ProgramFingerprint = tuple[str, int, int, int]
"""The path, inode, size and modification time of an executable, used to detect that it was replaced."""
Starter = Callable[[Sequence[str], Path, Mapping[str, str]], subprocess.Popen[bytes]]
"""A callable that starts a command with exactly the given environment and appends its output to a log file."""

_POLL_INTERVAL_SECONDS = 0.05
_MAX_SCRIPT_BYTES = 1 << 16
# Other variables could leak store credentials or, in the case of ETCD_* variables, change etcd's configuration.
_INHERITED_VARIABLES = ("PATH", "HOME", "TMPDIR")


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    if section.local is None:
        raise ConfigError("this configuration section is required", subject="control_plane.local")
    return open_local(section.local.root, names=[node.name for node in section.nodes], cancellation=cancellation)


def open_local(
    root: Path, *, cancellation: Cancellation, names: Sequence[str] = (), start: Starter = start_detached
) -> NodeGroup:
    """Return the local nodes whose directories are under `root`.

    `names` selects the nodes. If it is empty, every subdirectory that contains a `node.json` file is treated as a node.
    """
    nodes = []
    for name in names or sorted(path.parent.name for path in root.glob("*/node.json")):
        shell = LocalShell(name, location=f"local {root / name}", cancellation=cancellation)
        nodes.append(local_node(root / name, shell=shell, cancellation=cancellation, start=start))
    return NodeGroup("local", nodes)


def local_node(
    directory: Path, *, shell: Shell, cancellation: Cancellation, start: Starter = start_detached
) -> FencingShellNode[LocalProcessService]:
    versions: dict[ProgramFingerprint, str] = {}
    return FencingShellNode(
        shell, lambda session: LocalProcessService(session, directory, cancellation, start, versions)
    )


@dataclass(frozen=True, slots=True)
class NodeFile:
    """A parsed `node.json` file."""

    etcd: tuple[str, ...]
    log: Path
    path: Path
    text: str
    read_config: Callable[[str], bytes]
    environment: Mapping[str, str] = field(default_factory=dict)
    writers: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    @classmethod
    def read(cls, path: Path, *, read_config: Callable[[str], bytes]) -> NodeFile:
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
        program = _read_head(self.etcd[0]) or b""
        settings = EtcdSettings(
            self.etcd[1:],
            {name: value for name, value in self.environment.items() if name.startswith("ETCD_")},
            uncertainty=wrapper_problem(self.etcd[0], program if program.startswith(b"#!") else b""),
        )
        files = {str(self.path): self.text}
        if settings.config_file:
            config = EtcdConfigFile.from_script_output(settings.config_file, self.read_config(settings.config_file))
            settings = replace(settings, config=config)
            files[config.path] = config.text
        return settings, files

    def launch(self) -> LaunchConfig | None:
        """Return etcd's startup configuration, or None if its data directory is unknown."""
        settings, files = self.settings()
        return settings.launch(files=files) if settings.knows_data_dir else None

    def writer_log(self, name: str) -> Path:
        return self.log.with_name(f"{self.log.stem}-{name}.log")

    def etcd_matcher(self) -> CommandMatcher:
        return etcd_flag_matcher(self.settings()[0].signature)


class LocalProcessService(FencingService):
    """Controls the local processes of one node. `versions` caches etcd versions across sessions."""

    def __init__(
        self,
        session: NodeSession,
        directory: Path,
        cancellation: Cancellation,
        start: Starter,
        versions: dict[ProgramFingerprint, str],
    ) -> None:
        super().__init__(session)
        self._directory = directory
        self._cancellation = cancellation
        self._start_program = start
        self._versions = versions

    def inspect(self, probe: NodeProbe) -> NodeReport:
        _, report = probe.start_report("")
        try:
            node = self._read_node_file()
        except ConfigError as error:
            if not probe.is_for_doctor:
                raise
            return replace(report, unknown_reason=str(error))
        report = replace(
            report,
            is_running=_is_running(node.etcd_matcher()),
            settings_file=str(node.path),
            log_file=str(node.log),
            log_tail=tuple(log_tail(node.log, lines=LOG_LINES).splitlines()),
            writers={name: _is_running(_command_matcher(command)) for name, command in node.writers.items()},
        )
        settings, _ = node.settings()
        if not settings.uncertainty:
            report = replace(report, etcd_version=self._version(node.etcd[0], probe))
        return probe.with_data(with_setup(report, settings, node.launch()), self.inspect_data)

    def is_running(self) -> bool | None:
        return _is_running(self._read_node_file().etcd_matcher())

    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        return self._read_node_file().launch(), ""

    def read_next_start(self) -> NextStart:
        node = self._read_node_file()
        settings, _ = node.settings()
        if (_read_head(node.etcd[0]) or b"").startswith(b"#!"):
            settings = replace(settings, uncertainty=f"{node.etcd[0]} is a script")
        return NextStart(node.etcd[0], settings, directory=".")

    def fence_writers(self) -> tuple[str, ...]:
        node = self._read_node_file()
        running = [name for name, command in node.writers.items() if _is_running(_command_matcher(command))]
        previously_running = self._record_once("writers", running)
        for name, command in node.writers.items():
            self._stop_processes(_command_matcher(command), name=name)
        return tuple(previously_running)

    def lift_fence(self) -> tuple[str, ...]:
        node = self._read_node_file()
        names = tuple(reversed(_read_json(self._state_file).get("writers", [])))
        for name in names:
            command = node.writers.get(name)
            if command is not None and not _is_running(_command_matcher(command)):
                self._start_process(command, node.writer_log(name), node.environment, matches=_command_matcher(command))
        return names

    def stop(self) -> bool:
        matches = self._read_node_file().etcd_matcher()
        is_running = _is_running(matches)
        was_running = self._record_once("etcd_ran", is_running)
        if is_running:
            self._stop_processes(matches, name="etcd")
        return bool(was_running)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        node = self._read_node_file()
        matches = node.etcd_matcher()
        if _is_running(matches):
            return
        raise_if_forces_new_cluster(node.launch(), node=self.session.node)
        settings, _ = node.settings()
        if joins is not None:
            if settings.problem:
                raise self.session.fault(f"cannot configure etcd to join the cluster: {settings.problem}")
            members = {name: list(urls) for name, urls in joins.items()}
            _write_json(self._join_file, {"recovery_id": self.session.recovery_id, "members": members})
        command = list(node.etcd)
        environment = dict(node.environment)
        join_state = _read_json(self._join_file)
        if join_state:
            join_settings = settings.join_settings(join_state["members"])
            command += join_settings.flags
            environment |= join_settings.environment
        self._start_process(command, node.log, environment, matches=matches)

    def restore_launch(self) -> None:
        if _read_json(self._join_file).get("recovery_id") == self.session.recovery_id:
            self._join_file.rename(self._directory / f"joined-{self.session.recovery_id}.json")

    @property
    def _join_file(self) -> Path:
        return self._directory / "joining.json"

    def _read_node_file(self) -> NodeFile:
        return NodeFile.read(self._directory / "node.json", read_config=partial(self.session.output, READ_CONFIG))

    @property
    def _state_file(self) -> Path:
        return self._directory / f"etcd-dr-{self.session.recovery_id}.json"

    def _record_once(self, name: str, value: Any) -> Any:
        state = _read_json(self._state_file)
        if name not in state:
            state[name] = value
            _write_json(self._state_file, state)
        return state[name]

    def _stop_processes(self, matches: CommandMatcher, *, name: str) -> None:
        while (process := find_process(matches)) is not None:
            with process:
                is_gone = process.terminate(
                    until=self.session.until, check=lambda: raise_if_cancelled(self._cancellation)
                )
            if not is_gone:
                raise self.session.fault(f"{name} is still running after SIGKILL")
            if time.monotonic() >= self.session.until:
                raise self.session.fault(
                    f"{name} keeps restarting after it is stopped",
                    next_step="Find and stop whatever restarts the process, such as a systemd unit or a supervisor.",
                )

    def _start_process(
        self, command: Sequence[str], log: Path, environment: Mapping[str, str], *, matches: CommandMatcher
    ) -> None:
        inherited = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
        try:
            child = self._start_program(command, log, {**inherited, **environment})
        except OSError as error:
            raise self.session.fault(f"cannot start {command[0]}: {error}") from error
        while not _is_running(matches):
            raise_if_cancelled(self._cancellation)
            if child.poll() is not None or time.monotonic() >= self.session.until:
                raise self.session.fault(
                    f"{Path(command[0]).name} exited immediately after it started",
                    next_step=hint("Check its log:", ShellCommand(f"tail {log}")),
                    context={"said": log_tail(log, lines=10)},
                )
            time.sleep(_POLL_INTERVAL_SECONDS)

    def _version(self, program: str, probe: NodeProbe) -> str | None:
        """Return the program's version, or None if it cannot be determined.

        Every node inspection needs the version, so it is cached until the executable changes.
        """
        fingerprint = _fingerprint(program)
        if fingerprint is None or fingerprint not in self._versions:
            version = parse_version_output(probe.output(PRINT_VERSION, program))
            if version is None or fingerprint is None:
                return version
            self._versions[fingerprint] = version
        return self._versions[fingerprint]


def _read_head(path: str) -> bytes | None:
    try:
        with Path(path).open("rb") as file:
            return file.read(_MAX_SCRIPT_BYTES)
    except OSError:
        return None


def _is_running(matches: CommandMatcher) -> bool:
    process = find_process(matches)
    if process is None:
        return False
    process.close()
    return True


def _command_matcher(command: Sequence[str]) -> CommandMatcher:
    return lambda command_line: tuple(command_line) == tuple(command)


def _fingerprint(program: str) -> ProgramFingerprint | None:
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
    write_atomically(path, json.dumps(value).encode())
