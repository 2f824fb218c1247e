"""Determines the settings with which a systemd unit starts etcd, or the reason why they are uncertain.

A recovery installs data for etcd's next start, so the sources are used in this order:

1. The unit's start command, traced through shells, scripts and containers.
2. If the trace fails, the flags that the administrator declared in the unit with `X-EtcdFlags`.
3. Otherwise, the running process, provided that no startup file has changed since it started. While a recovery keeps
   etcd stopped, a record of that process is used.

If etcd is running, the result must also match the database and WAL files that the process has open.
"""

from __future__ import annotations

import json
import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from etcd_dr.adapters.etcd_settings import READ_CONFIG, EtcdConfigFile, EtcdSettings, parse_distribution_config
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.launch.node_host import NodeHost
from etcd_dr.adapters.nodes.launch.process import (
    RunningEtcd,
    find_etcd_processes,
    find_newer_file,
    find_unexpected_file,
)
from etcd_dr.adapters.nodes.launch.settings import EtcdStart, join_problem, resolve_start
from etcd_dr.adapters.nodes.launch.trace import Trace, trace
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable
from etcd_dr.adapters.nodes.systemd_unit import (
    FENCE_DROP_IN_PREFIX,
    JOIN_DROP_IN_PREFIX,
    SystemdUnit,
    service_values,
    split_unit_files,
    split_words,
)
from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_command, with_settings
from etcd_dr.domain.nodes.etcd import LaunchConfig, parse_flags
from etcd_dr.hints import ShellCommand, hint

DECLARATION_KEY = "X-EtcdFlags"
"""The unit setting that declares etcd's flags. systemd ignores keys that start with `X-` (systemd.unit(5))."""
_DECLARED_FLAGS = {
    "name": "NAME",
    "data-dir": "DIRECTORY",
    "initial-advertise-peer-urls": "PEER_URL",
    "advertise-client-urls": "CLIENT_URL",
}
_SETTINGS_FILE = re.compile(r"/etc/[\w./@-]+|/[\w./@-]+\.(?:env|conf|cfg|ini|sh|json|toml|ya?ml)\b")
_EXISTING_FILES = 'for file in "$@"; do if [ -e "$file" ]; then printf \'%s\\n\' "$file"; fi; done\n'


@dataclass(frozen=True, slots=True)
class UnitStartup:
    """The result of reading a unit's etcd settings.

    - `launch` is None if the settings are uncertain. `problem` then gives the reason, and `advice` the solution.
    - `settings` contains the most likely settings even then. They are sufficient to connect to etcd, but must never be
      used to locate its data.
    - `program` is the etcd binary, if it is known and is on the host.
    - `source_process` is set if the settings are known only from the running process.
    - `runs_etcd` is whether there is evidence that the unit runs an etcd member.
    """

    unit: SystemdUnit
    command: LaunchCommand
    host: NodeHost
    settings: EtcdSettings
    launch: LaunchConfig | None = None
    program: str = ""
    problem: str = ""
    advice: str = ""
    source_process: LaunchCommand | None = None
    runs_etcd: bool = True


def format_process_record(command: LaunchCommand) -> bytes:
    return json.dumps({"words": command.words, "env": dict(command.environment), "cwd": command.directory}).encode()


def parse_process_record(text: str) -> LaunchCommand | None:
    with suppress(ValueError, KeyError, TypeError):
        record = json.loads(text)
        return LaunchCommand(tuple(record["words"]), dict(record["env"]), record["cwd"])
    return None


def read_startup(
    unit: SystemdUnit, probe: NodeProbe, *, hostname: str, drop_ins: str, recorded: LaunchCommand | None = None
) -> UnitStartup:
    """Read a unit's etcd settings. `recorded` is the etcd process that the current recovery stopped, if any."""
    return _StartupReader(unit, probe, hostname=hostname, drop_ins=drop_ins).read(recorded)


def read_likely_settings(command: LaunchCommand, probe: NodeProbe) -> EtcdSettings:
    """Return the known settings of a command, assuming that etcd receives its flags and variables."""
    flags = [f"--{name}={value}" for name, value in parse_flags(command.words[1:]).items()]
    variables = {name: value for name, value in command.environment.items() if name.startswith("ETCD_")}
    settings = EtcdSettings(
        [flag for flag in flags if UNKNOWN not in flag],
        {name: value for name, value in variables.items() if UNKNOWN not in value},
    )
    if not settings.config_file or UNKNOWN in (path := command.host_path(settings.config_file)):
        return settings
    return replace(settings, config=EtcdConfigFile.from_script_output(path, probe.output(READ_CONFIG, path)))


class _StartupReader:
    def __init__(self, unit: SystemdUnit, probe: NodeProbe, *, hostname: str, drop_ins: str) -> None:
        self._unit = unit
        self._probe = probe
        self._drop_ins = drop_ins
        self._host = NodeHost(probe, hostname=hostname, user=unit.get("User"))
        self._environment_files = probe.read_files(*unit.environment_files)
        self._command = unit.command(unit.environment(self._environment_files.values()), hostname=self._host.hostname)
        self._read_config = partial(probe.output, READ_CONFIG)

    @property
    def _files(self) -> dict[str, str]:
        return {**split_unit_files(self._unit.text), **self._environment_files, **self._host.files}

    def read(self, recorded: LaunchCommand | None) -> UnitStartup:
        if server := server_from_command(self._command.words):
            return self._read_distribution(replace(server, environment_files=self._unit.environment_files))
        if self._unit.get("LoadState") == "masked":
            advice = hint("Unmask the unit on the node:", ShellCommand(f"systemctl unmask {self._unit.name}"))
            unknown = UnitStartup(self._unit, self._command, self._host, EtcdSettings((), {}))
            return replace(unknown, problem=f"{self._unit.name} is masked", advice=advice)
        processes = find_etcd_processes(self._probe, self._unit.main_pid) if self._unit.main_pid else []
        process = next(iter(processes), None)
        startup = self._read_next_start(process, recorded)
        if startup.launch is None:
            return startup
        problem, advice = self._check_unit(len(processes)) or self._check_open_files(startup, process) or ("", "")
        if not problem:
            return startup
        settings = read_likely_settings(process.command, self._probe) if process is not None else startup.settings
        return replace(startup, launch=None, settings=settings, problem=problem, advice=advice)

    def _read_next_start(self, process: RunningEtcd | None, recorded: LaunchCommand | None) -> UnitStartup:
        traced = Trace(())
        try:
            traced = trace(self._command, self._host)
            startup = self._startup(self._resolve(traced))
            self._raise_if_remapped(startup.launch)
        except Untraceable as error:
            problem = str(error)
        else:
            return startup
        running = process.command if process is not None else recorded
        settings = read_likely_settings(running or next(iter(traced.starts), self._command), self._probe)
        if declared := split_words(" ".join(service_values(self._unit.text, DECLARATION_KEY))):
            flags = parse_flags(declared)
            missing = [f"--{name}" for name, example in _DECLARED_FLAGS.items() if flags.get(name, example) == example]
            path = flags.get("config-file") or flags.get("data-dir", "")
            if (missing and "config-file" not in flags) or not path.startswith("/"):
                problem = f"{DECLARATION_KEY} must set {', '.join(missing) or 'an absolute path'}"
            else:
                # The unit's variables may contain further settings, but only the declaration locates the data.
                variables = {**self._command.environment, "ETCD_CONFIG_FILE": "", "ETCD_WAL_DIR": ""}
                with suppress(Untraceable):
                    command = LaunchCommand(("etcd", *declared), variables, UNKNOWN)
                    return replace(self._startup(self._resolve(Trace((command,))), uncertainty=problem), program="")
        elif process is not None and (path := self._find_edited_file(process, settings.config_file)):
            problem = f"{problem}, and {path} was modified after etcd started"
        elif running is not None:
            with suppress(Untraceable):
                return replace(self._startup(self._resolve(Trace((running,)))), source_process=running, program="")
        runs_etcd = bool(traced.starts or declared or running)
        advice = self._declaration_advice()
        return UnitStartup(
            self._unit, self._command, self._host, settings, problem=problem, advice=advice, runs_etcd=runs_etcd
        )

    def _resolve(self, traced: Trace) -> EtcdStart:
        return resolve_start(traced, read_config=self._read_config, files=self._files)

    def _startup(self, start: EtcdStart, *, uncertainty: str = "") -> UnitStartup:
        startup = UnitStartup(self._unit, self._command, self._host, start.settings)
        if start.launch is None:
            return _without_config_file(startup)
        problem = join_problem(self._command, self._host, start.settings)
        # `doctor` reports the uncertainty, so a command that would drop added settings is noticed before a recovery.
        dropped_settings = problem if problem != start.launch.problem else ""
        uncertainty = uncertainty or start.launch.uncertainty or dropped_settings
        launch = replace(start.launch, problem=problem, uncertainty=uncertainty)
        program = start.command.words[0]
        if "/" in program:
            program = start.command.absolute(program)
        return replace(startup, launch=launch, program=program if start.command.mounts is None else "")

    def _raise_if_remapped(self, launch: LaunchConfig | None) -> None:
        """Raise Untraceable if the unit's paths are not the host's paths."""
        for name in ("RootDirectory", "RootImage"):
            if self._unit.get(name):
                raise Untraceable(f"the unit sets {name}")
        paths = (launch.data_dir, launch.wal_dir or "", launch.config_file) if launch is not None else ()
        for source, target, *_ in (f"{bind}:".lstrip("-").split(":") for bind in self._unit.get("BindPaths").split()):
            if target not in ("", source) and any(f"{path}/".startswith(f"{target.rstrip('/')}/") for path in paths):
                raise Untraceable(f"the unit mounts {source} at {target}")

    def _find_edited_file(self, process: RunningEtcd, config_file: str) -> str:
        """Return a startup file that changed after etcd started. `config_file` is exempt, because it is read again."""
        paths = [path for path in self._files if FENCE_DROP_IN_PREFIX not in path and JOIN_DROP_IN_PREFIX not in path]
        # The trace may have ended before it reached the files that the script refers to.
        paths += _SETTINGS_FILE.findall(" ".join([*self._command.words, *self._host.files.values()]))
        return find_newer_file(self._probe, [path for path in paths if path != config_file], than=process.started_at)

    def _check_unit(self, process_count: int) -> tuple[str, str] | None:
        """Return a problem with the unit itself and its solution, or None."""
        unit = self._unit
        if unit.differs_from_disk(hostname=self._host.hostname):
            return f"{unit.name} was modified on disk, but systemd has not reloaded it", hint(
                "Check that the unit on disk points to the directory that contains etcd's data, then reload it. Run "
                "these commands on the node:",
                ShellCommand(f"systemctl cat {unit.name}"),
                ShellCommand("systemctl daemon-reload"),
            )
        if unit.get("Type") == "oneshot" or process_count > 1:
            return f"{unit.name} does not supervise a single etcd process", (
                "Change the unit so that ExecStart runs one etcd member in the foreground, with Type=notify or "
                "Type=simple."
            )
        required = [path for path in unit.required_environment_files if not self._environment_files.get(path, "?")]
        existing = self._probe.output(_EXISTING_FILES, *required).decode().splitlines() if required else []
        if missing := [path for path in required if path not in existing and "*" not in path]:
            return f"the environment file {missing[0]} does not exist", f"Restore {missing[0]} on the node."
        return None

    def _check_open_files(self, startup: UnitStartup, process: RunningEtcd | None) -> tuple[str, str] | None:
        launch = startup.launch
        is_hidden = process is None and self._unit.main_pid != 0 and not startup.program
        if launch is None or (process is None and not is_hidden):
            return None
        pid = process.pid if process is not None else None
        path = find_unexpected_file(self._probe, data_dir=launch.data_dir, wal_dir=launch.wal_dir, pid=pid)
        if not path:
            return None
        if path.removesuffix(" (deleted)").endswith(".wal"):
            flag = "wal-dir"
            directory = path.rpartition("/")[0]
            expected = launch.wal_dir or f"{launch.data_dir}/member/wal"
        else:
            flag = "data-dir"
            directory = path.rpartition("/member/")[0]
            expected = launch.data_dir
        source = launch.config_file or f"{self._unit.name} or the files that it reads"
        return f"the running etcd has {path} open, but its next start would use {expected}", hint(
            f"To keep the current directory, set etcd's {flag} setting (--{flag}) back to {directory} in {source}. "
            "Then run this command on the node:",
            ShellCommand("systemctl daemon-reload"),
            f"If the change is intended, complete it instead. Save a snapshot, stop etcd, and move the data to "
            f"{expected}.",
        )

    def _declaration_advice(self) -> str:
        flags = " ".join(f"--{name}={example}" for name, example in _DECLARED_FLAGS.items())
        directory = f"{self._drop_ins}/{self._unit.name}.d"
        text = shlex.quote(f"{DECLARATION_KEY}={flags}")
        return hint(
            f"Declare the flags that etcd starts with in the unit's {DECLARATION_KEY} setting, using paths on the host. "
            "Add --wal-dir if etcd uses it. If etcd uses --config-file, declare only that flag. Replace the uppercase "
            "values, and run these commands on the node. They do not restart etcd:",
            ShellCommand(f"mkdir -p {shlex.quote(directory)}"),
            ShellCommand(f"printf '%s\\n' '[Service]' {text} >> {shlex.quote(f'{directory}/etcd-flags.conf')}"),
            ShellCommand("systemctl daemon-reload"),
        )

    def _read_distribution(self, server: DistributionServer) -> UnitStartup:
        config_file = server.distribution.config_file
        configs = self._probe.read_files(config_file, f"{config_file}.d/*.yaml")
        server = with_settings(server, map(parse_distribution_config, configs.values()))
        path = f"{server.data_dir}/config"
        config = EtcdConfigFile.from_script_output(path, self._read_config(path))
        settings = EtcdSettings([f"--config-file={path}"], {}, config=config, server=server)
        # The distribution stores this file in the data directory, so it is lost along with the data.
        if config.fault is not None and config.fault.is_missing:
            settings = EtcdSettings([f"--data-dir={server.data_dir}"], {}, server=server)
        texts = (*self._command.words, *self._command.environment, *configs.values())
        has_external_datastore = any("datastore-endpoint" in text.lower().replace("_", "-") for text in texts)
        startup = UnitStartup(self._unit, self._command, self._host, settings, runs_etcd=not has_external_datastore)
        if not settings.knows_data_dir:
            return _without_config_file(startup)
        return replace(startup, launch=settings.launch(files={**self._files, path: config.text}))


def _without_config_file(startup: UnitStartup) -> UnitStartup:
    return replace(
        startup, problem=startup.settings.unknown_reason, advice="Restore or correct etcd's --config-file on the node."
    )
