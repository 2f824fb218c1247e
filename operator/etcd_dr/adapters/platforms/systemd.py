"""Inspects and controls etcd when it runs as a systemd unit.

- To keep a unit stopped across reboots, this module adds a drop-in file with a failing assertion, which shows the
  reason on any attempt to start the unit. Masking does not work for unit files in /etc: they occupy the path of a
  persistent mask and override a runtime mask (systemctl(1), mask).
- To make etcd join a cluster, a second drop-in adds command-line flags. Environment variables are overridden in an
  environment file instead, because etcd rejects a setting that is given as both a flag and a variable. `restore_launch`
  removes the second drop-in.
- Each unit's original state is saved under `state_dir`, keyed by recovery ID. A failed unit is treated as running. A
  manually stopped unit stays stopped.
- Starting a unit does not wait for readiness, because etcd reports readiness only after it has quorum.

The parsers rely on the following behavior (systemd.service(5), systemd.exec(5)):

- `systemctl show` prints ExecStart as `{ path=… ; argv[]=… ; …}`. It expands specifiers but not variables.
- `systemctl cat` prints the unit and its drop-ins verbatim, each preceded by a `# /path` line.
- An empty `ExecStart=` clears earlier commands. Later environment files override earlier files and `Environment=`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import (
    READ_CONFIG,
    EtcdConfigFile,
    EtcdSettings,
    parse_distribution_config,
    wrapper_problem,
)
from etcd_dr.adapters.platforms import scripts
from etcd_dr.adapters.platforms.inspection import (
    PRINT_VERSION,
    NodeProbe,
    parse_unit_state,
    parse_version_output,
    with_setup,
)
from etcd_dr.adapters.platforms.node import EtcdService, NodeGroup, open_over_ssh
from etcd_dr.adapters.platforms.shell import NodeSession, check_script_result
from etcd_dr.adapters.programs import ProgramResult
from etcd_dr.config.connections import ControlPlaneSection, SystemdSection
from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_command, with_settings
from etcd_dr.domain.nodes.etcd import LaunchConfig, raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

PROPERTIES = "LoadState,ActiveState,SubState,MainPID,User,Group,WorkingDirectory,ExecStart,Environment,EnvironmentFiles"
_ARGV = re.compile(r"argv\[\]=(.*?) ; ignore_errors=")
_VARIABLE_REFERENCE = re.compile(r"\$\{(\w+)\}|\$(\w+)")
_ENVIRONMENT_FILE = re.compile(r"(.+?) \(ignore_errors=(?:yes|no)\)")
_JOIN_DROP_IN_PREFIX = "zy-etcd-dr-join-"
_SHOW = 'systemctl show -p "$2" -- "$1"\n'
_CAT = 'systemctl cat -- "$1"\n'
# Stops and fences a unit, and prints whether it was running. Arguments: UNIT RECOVERY_ID DROP_IN_DIR STATE_DIR.
_STOP = f"""\
ran=$4/$2/$1.ran
if [ ! -e "$ran" ]; then
  mkdir -p -- "$4/$2"
  case $(systemctl show -p ActiveState --value -- "$1") in inactive|'') echo no ;; *) echo yes ;; esac > "$ran.part"
  settle "$ran.part"
  mv -- "$ran.part" "$ran"
  settle "$4/$2"
fi
mkdir -p -- "$3/$1.d"
printf '[Unit]\\n# Written by etcd-dr. Recovery %s keeps this unit stopped until it finishes.\\n\
AssertPathExists=%s\\n' \\
  "$2" "/etcd-dr-recovery-$2-keeps-this-unit-down" > "$3/$1.d/zz-etcd-dr-$2.conf.part"
mv -f -- "$3/$1.d/zz-etcd-dr-$2.conf.part" "$3/$1.d/zz-etcd-dr-$2.conf"
settle "$3/$1.d/zz-etcd-dr-$2.conf" "$3/$1.d"
systemctl daemon-reload
systemctl stop --no-block -- "$1"
killed=
while :; do
  pid=$(systemctl show -p MainPID --value -- "$1")
  state=$(systemctl show -p ActiveState --value -- "$1")
  case $state in
    inactive|failed) if [ "${{pid:-0}}" = 0 ]; then break; fi ;;
  esac
  seconds_left
  if [ "$left" -le 0 ]; then exit {scripts.EXIT_STILL_RUNNING}; fi
  if [ "$left" -le 2 ] && [ -z "$killed" ]; then systemctl kill --signal=KILL -- "$1" || true; killed=1; fi
  pause
done
cat -- "$ran"
"""
# Removes this recovery's fence and starts the unit. Arguments: UNIT RECOVERY_ID DROP_IN_DIR STATE_DIR.
_START = f"""\
rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"
for other in "$3/$1.d"/zz-etcd-dr-*.conf; do
  if [ -e "$other" ]; then printf '%s\\n' "$other"; exit {scripts.EXIT_CONFLICT}; fi
done
if [ -d "$3/$1.d" ]; then settle "$3/$1.d"; fi
systemctl daemon-reload
pid=$(systemctl show -p MainPID --value -- "$1")
if [ "${{pid:-0}}" != 0 ]; then exit 0; fi
systemctl reset-failed -- "$1" 2>/dev/null || true
systemctl start --no-block -- "$1"
while :; do
  pid=$(systemctl show -p MainPID --value -- "$1")
  if [ "${{pid:-0}}" != 0 ]; then break; fi
  seconds_left
  if [ "$left" -le 0 ]; then exit {scripts.EXIT_NOT_FOUND}; fi
  pause
done
"""
_READ_PREVIOUS_STATE = 'if [ -e "$4/$2/$1.ran" ]; then cat -- "$4/$2/$1.ran"; fi\n'
_UNFENCE = 'rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"; systemctl daemon-reload\n'
_REMOVE_JOIN_DROP_IN = f"""\
if [ -e "$3/$1.d/{_JOIN_DROP_IN_PREFIX}$2.conf" ]; then
  mkdir -p -- "$4/$2"
  mv -f -- "$3/$1.d/{_JOIN_DROP_IN_PREFIX}$2.conf" "$4/$2/$1.joined.conf"
  settle "$3/$1.d" "$4/$2"
  systemctl daemon-reload
fi
"""
# Prints the contents of the program $1 if it is a script.
_READ_SCRIPT = """\
program=$(command -v -- "$1") || exit 0
case $(head -c 2 -- "$program" | tr -d '\\000') in '#!') head -c 65536 -- "$program" ;; esac
"""
_LOG = f'{scripts.JOURNAL}journal "$1" "$2"0 | {scripts.FILTER_LOG}\n'
# Prints the active fences and the state of the units. Arguments: ETCD_UNIT DROP_IN_DIR PROPERTIES WRITER_UNIT...
_INSPECT = """\
section fences
for file in "$2/"*.d/zz-etcd-dr-*.conf; do
  if [ -f "$file" ]; then printf '%s\\n' "$file"; fi
done
asked unit systemctl show -p "$3" -- "$1"
asked written systemctl cat -- "$1"
properties=$3
shift 3
for unit in "$@"; do asked "writer:$unit" systemctl show -p "$properties" -- "$unit"; done
"""


@dataclass(frozen=True, slots=True)
class SystemdUnit:
    properties: Mapping[str, str]
    environment_files: tuple[str, ...]

    @classmethod
    def parse(cls, show_output: str) -> SystemdUnit:
        pairs = [line.partition("=")[::2] for line in show_output.splitlines() if "=" in line]
        files = [_ENVIRONMENT_FILE.fullmatch(value) for name, value in pairs if name == "EnvironmentFiles"]
        return cls(dict(pairs), tuple(match[1] for match in files if match is not None))

    def get(self, name: str) -> str:
        return self.properties.get(name, "")

    @property
    def exists(self) -> bool:
        return self.get("LoadState") not in ("", "not-found")

    @property
    def main_pid(self) -> int:
        text = self.get("MainPID")
        return int(text) if text.isdigit() else 0

    @property
    def owner(self) -> str:
        return f"{self.get('User')}:{self.get('Group')}" if self.get("User") else ""

    def server(self, environment_files: Iterable[str]) -> DistributionServer | None:
        server = server_from_command(self.command(self.environment(environment_files)))
        return replace(server, environment_files=self.environment_files) if server is not None else None

    def settings(self, environment_files: Iterable[str], *, script: bytes = b"") -> tuple[str, EtcdSettings]:
        """Return the unit's executable and etcd settings.

        `environment_files` contains the text of the unit's environment files. If the executable is a wrapper script,
        pass its contents as `script`.
        """
        environment = self.environment(environment_files)
        command = self.command(environment)
        program = command[0] if command else ""
        is_etcd = PurePosixPath(program).name == "etcd"
        if is_etcd:
            uncertainty = wrapper_problem(program, script)
        elif program:
            uncertainty = f"the unit runs {program} instead of running etcd directly"
        else:
            uncertainty = "the unit has no start command"
        variables = {name: value for name, value in environment.items() if name.startswith("ETCD_")}
        return program, EtcdSettings(command[1:] if is_etcd else (), variables, uncertainty=uncertainty)

    def environment(self, files: Iterable[str]) -> dict[str, str]:
        try:
            assignments = shlex.split(self.get("Environment"))
        except ValueError:
            assignments = self.get("Environment").split()
        environment = dict(assignment.partition("=")[::2] for assignment in assignments)
        for content in files:
            environment |= parse_environment_file(content)
        return environment

    def command(self, environment: Mapping[str, str]) -> list[str]:
        commands = _ARGV.findall(self.get("ExecStart"))
        words: list[str] = []
        for word in commands[-1].split() if commands else ():
            bare_variable = re.fullmatch(r"\$(\w+)", word)
            if bare_variable is not None:  # systemd splits the value of a standalone $NAME into words
                words += shlex.split(environment.get(bare_variable[1], ""))
            else:
                words.append(_VARIABLE_REFERENCE.sub(lambda match: environment.get(match[1] or match[2], ""), word))
        return words


def read_settings(
    unit: SystemdUnit,
    read_files: Callable[[Iterable[str]], dict[str, str]],
    *,
    read_config: Callable[[str], bytes],
    read_script: Callable[[str], bytes] = lambda _: b"",
) -> tuple[str, EtcdSettings, dict[str, str]]:
    """Read the etcd settings of a systemd unit.

    Returns the program that the unit runs, the settings, and a dictionary that maps the path of each settings file to
    its contents.
    """
    files = read_files(unit.environment_files)
    if server := unit.server(files.values()):
        server_configs = read_files([server.distribution.config_file, f"{server.distribution.config_file}.d/*.yaml"])
        server = with_settings(server, map(parse_distribution_config, server_configs.values()))
        program = ""
        settings = EtcdSettings([f"--config-file={server.data_dir}/config"], {}, server=server)
    else:
        program, settings = unit.settings(files.values())
    script = read_script(program) if program else b""
    if script:
        program, settings = unit.settings(files.values(), script=script)
    if settings.config_file:
        path = _absolute(unit, settings.config_file)
        config = EtcdConfigFile.from_script_output(path, read_config(path))
        # The distribution stores this file in the data directory, so it is lost along with the data.
        if server is not None and config.fault is not None and config.fault.is_missing:
            return program, EtcdSettings([f"--data-dir={server.data_dir}"], {}, server=server), files
        settings = replace(settings, config=config)
        files[path] = config.text
    return program, settings, files


def resolve_launch(unit: SystemdUnit, settings: EtcdSettings, files: Mapping[str, str]) -> LaunchConfig | None:
    if not settings.knows_data_dir:
        return None
    wal_dir = settings.get("wal-dir")
    return settings.launch(
        data_dir=_absolute(unit, settings.launch().data_dir),
        wal_dir=_absolute(unit, wal_dir) if wal_dir else None,
        files=files,
    )


def _absolute(unit: SystemdUnit, path: str) -> str:
    if path.startswith("/"):
        return path
    return f"{(unit.get('WorkingDirectory').lstrip('!-') or '/').rstrip('/')}/{path}"


def parse_environment_file(text: str) -> dict[str, str]:
    variables = {}
    for line in text.replace("\\\n", "").splitlines():
        name, equals, value = line.strip().partition("=")
        if not equals or name.startswith(("#", ";")):
            continue
        value = value.strip()
        if len(value) >= 2 and value[0] == value[-1] and value[0] in "'\"":
            value = value[1:-1]
        variables[name.strip()] = value
    return variables


def split_unit_files(cat_output: str) -> dict[str, str]:
    lines_by_path: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in cat_output.splitlines():
        if line.startswith("# /"):
            lines = lines_by_path.setdefault(line.removeprefix("# "), [])
        else:
            lines.append(line)
    return {path: "\n".join(text) for path, text in lines_by_path.items()}


def raw_exec_start(cat_output: str, *, exclude: str) -> str:
    exec_start = ""
    is_included = True
    section = ""
    for line in cat_output.replace("\\\n", " ").splitlines():
        if line.startswith("# /"):
            is_included = exclude not in line
            section = ""
        elif line.startswith("["):
            section = line.strip()
        elif is_included and section == "[Service]" and line.partition("=")[0].strip() == "ExecStart":
            exec_start = line.partition("=")[2].strip()
    return exec_start


def format_join_drop_in(exec_start: str, flags: Sequence[str], *, environment_file: str | None) -> str:
    lines = [
        "# Written by etcd-dr so that etcd joins an existing cluster. `etcd-dr recover abort` removes this file.",
        "[Service]",
    ]
    if flags:
        lines += ["ExecStart=", f"ExecStart={' '.join([exec_start, *map(_quote, flags)])}"]
    if environment_file is not None:
        lines.append(f"EnvironmentFile={environment_file}")
    return "\n".join(lines) + "\n"


def _quote(word: str) -> str:
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"'


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    return open_over_ssh(
        section, cancellation, create_service=lambda session, **_: SystemdService(session, section.systemd)
    )


@dataclass(frozen=True, slots=True)
class _UnitStartup:
    unit: SystemdUnit
    program: str
    settings: EtcdSettings


class SystemdService(EtcdService):
    def __init__(self, session: NodeSession, settings: SystemdSection) -> None:
        super().__init__(session)
        self._settings = settings
        self._unit = settings.unit

    def inspect(self, probe: NodeProbe) -> NodeReport:
        report, startup = self._inspect_unit(probe)
        if startup is not None:
            version = None
            if startup.program and not startup.settings.uncertainty:
                version = parse_version_output(probe.output(PRINT_VERSION, startup.program))
            report = probe.with_data(replace(report, etcd_version=version), self.inspect_data)
        return replace(report, log_tail=probe.log(_LOG, self._unit))

    def _inspect_unit(self, probe: NodeProbe) -> tuple[NodeReport, _UnitStartup | None]:
        arguments = self._unit, self._settings.drop_ins, f"{PROPERTIES},Result,NRestarts", *self._settings.writers
        sections, report = probe.start_report(_INSPECT, *arguments)
        if not probe.is_for_doctor:  # a writer whose state is unknown may still be running
            for section_name in ("unit", *(f"writer:{name}" for name in self._settings.writers)):
                status = sections.status(section_name)
                errors = sections.text(f"errors:{section_name}") or ""
                check_script_result(
                    ProgramResult(1 if status is None else status, errors=errors),
                    node=self.session.node,
                    description=report.location,
                )

        show_output = sections.text("unit") or ""
        unit = SystemdUnit.parse(show_output)
        writers = [(name, SystemdUnit.parse(text)) for name, text in sections.with_prefix("writer:")]
        report = replace(
            report,
            unit=parse_unit_state(self._unit, show_output),
            writers={_service_name(name): writer.main_pid != 0 for name, writer in writers if writer.exists},
        )
        if not unit.exists:
            reason = "" if probe.is_for_doctor else f"the unit {self._unit} does not exist"
            return replace(report, unknown_reason=reason), None

        program, settings, files = read_settings(
            unit,
            lambda names: probe.read_files(*names),
            read_config=partial(probe.output, READ_CONFIG),
            read_script=partial(probe.output, _READ_SCRIPT),
        )
        launch = resolve_launch(unit, settings, {**split_unit_files(sections.text("written") or ""), **files})
        report = with_setup(replace(report, is_running=unit.main_pid != 0), settings, launch)
        return report, _UnitStartup(unit, program, settings)

    def is_running(self) -> bool | None:
        unit = self._show(self._unit)
        return unit.main_pid != 0 if unit.exists else None

    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        report, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        return report.etcd, startup.unit.owner if startup is not None else ""

    def fence_writers(self) -> tuple[str, ...]:
        stopped = []
        for name in self._settings.writers:
            if not self._show(name).exists:
                continue
            was_running = self._stop(name)
            if was_running:
                stopped.append(_service_name(name))
        return tuple(stopped)

    def lift_fence(self) -> tuple[str, ...]:
        restarted = []
        for name in reversed(self._settings.writers):
            was_running = self.session.output(_READ_PREVIOUS_STATE, *self._script_arguments(name)).strip()
            if was_running == b"yes":
                self._start(name)
                restarted.append(_service_name(name))
            elif was_running == b"no":
                self.session.output(_UNFENCE, *self._script_arguments(name))
        return tuple(restarted)

    def writer_log(self, name: str) -> tuple[str, ...]:
        unit = next((unit for unit in self._settings.writers if _service_name(unit) == name), None)
        return self.session.log(_LOG, unit) if unit is not None else ()

    def stop(self) -> bool:
        return self._stop(self._unit)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        report, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        if startup is None:
            raise self.session.fault(report.problem)
        if startup.unit.main_pid == 0:
            raise_if_forces_new_cluster(report.etcd, node=self.session.node)
            if joins is not None:
                self._write_join_drop_in(startup.settings, joins)
        self._start(self._unit)

    def restore_launch(self) -> None:
        self.session.output(_REMOVE_JOIN_DROP_IN, *self._script_arguments(self._unit))

    def _write_join_drop_in(self, settings: EtcdSettings, joins: Mapping[str, Sequence[str]]) -> None:
        if settings.problem:
            raise self.session.fault(f"cannot configure etcd to join the cluster: {settings.problem}")
        join_settings = settings.join_settings(joins)
        cat_output = self.session.output(_CAT, self._unit).decode(errors="replace")
        environment_file = None
        if join_settings.environment:
            environment_file = f"{self._settings.state_dir}/{self.session.recovery_id}/{self._unit}.joining.env"
            body = "".join(f'{key}="{value}"\n' for key, value in join_settings.environment.items())
            self.session.write_file(environment_file, body.encode(), mode="644")
        drop_in = format_join_drop_in(
            raw_exec_start(cat_output, exclude=_JOIN_DROP_IN_PREFIX),
            join_settings.flags,
            environment_file=environment_file,
        )
        path = f"{self._settings.drop_ins}/{self._unit}.d/{_JOIN_DROP_IN_PREFIX}{self.session.recovery_id}.conf"
        self.session.write_file(path, drop_in.encode(), mode="644")

    def _stop(self, name: str) -> bool:
        result = self.session.run_polling(_STOP, *self._script_arguments(name))
        if result.status == scripts.EXIT_STILL_RUNNING:
            raise self.session.fault(f"timed out waiting for {name} to stop", next_step=_check_unit_hint(name))
        return result.output.strip() == b"yes"

    def _start(self, name: str) -> None:
        result = self.session.run_polling(_START, *self._script_arguments(name))
        if result.status == scripts.EXIT_CONFLICT:
            raise self.session.fault(
                f"another recovery is preventing {name} from starting (drop-in file {result.output.decode().strip()})",
                next_step=hint(
                    "Finish or abort the other recovery first. To find it, run:", ShellCommand("etcd-dr recover status")
                ),
            )
        if result.status == scripts.EXIT_NOT_FOUND:
            raise self.session.fault(
                f"{name} was started, but it has no running process",
                next_step=_check_unit_hint(name),
                context=self.session.log_tail_context(_LOG, self._unit),
            )

    def _script_arguments(self, name: str) -> tuple[str, str, str, str]:
        return name, self.session.recovery_id, self._settings.drop_ins, self._settings.state_dir

    def _show(self, name: str) -> SystemdUnit:
        return SystemdUnit.parse(self.session.output(_SHOW, name, PROPERTIES).decode(errors="replace"))


def _service_name(unit: str) -> str:
    return unit.removesuffix(".service")


def _check_unit_hint(unit: str) -> str:
    return hint(
        "Check the unit and its log on the node:",
        ShellCommand(f"systemctl status {unit}"),
        ShellCommand(f"journalctl -u {unit} -n 50"),
    )
