"""etcd as a systemd unit: what it starts, and how it is stopped, started, and started differently.

- Stopped means stopped until this recovery starts it again, over a reboot too: a drop-in with an assertion that cannot
  hold keeps the unit down, and gives the reason to a person who tries to start it. Masking would not do: a unit file
  under /etc cannot be masked, and a mask under /run has no force against it (systemctl(1), mask).
- To join, a drop-in starts the same command with more flags, or with variables from a file where the setting came from
  the environment (etcd refuses a flag and a variable for the same thing). `restore_launch` removes it.
- What ran before is noted below `state_dir`, by the recovery's id. A unit that had failed counts as one that ran: it
  was meant to. One that a person had stopped stays down.
- Starting does not wait for the unit to be ready: etcd reports that to systemd only once it has a quorum.

What systemd prints (systemd.service(5), systemd.exec(5)):
- `systemctl show` has ExecStart as `{ path=… ; argv[]=… ; …}`: specifiers are expanded there, variables are not.
- `systemctl cat` has the unit and its drop-ins as written, each after a line `# /path`.
- An empty `ExecStart=` forgets the ones before it; of several environment files a later one wins, and files win over
  `Environment=`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.platforms import scripts
from etcd_dr.adapters.platforms.examination import PRINT_VERSION, Probe, printed_version, unit_state, with_setup
from etcd_dr.adapters.platforms.node import EtcdService, NodeGroup, open_over_ssh
from etcd_dr.adapters.platforms.settings import READ_CONFIG, ConfigFile, EtcdSettings, hidden_by, settings_in
from etcd_dr.adapters.platforms.shell import Visit, checked
from etcd_dr.adapters.programs import Completed
from etcd_dr.config.connections import ControlPlaneSection, SystemdSection
from etcd_dr.domain.nodes.distributions import Server, server_started_by, with_settings
from etcd_dr.domain.nodes.etcd import Launch, refuse_forced
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

PROPERTIES = "LoadState,ActiveState,SubState,MainPID,User,Group,WorkingDirectory,ExecStart,Environment,EnvironmentFiles"
_ARGV = re.compile(r"argv\[\]=(.*?) ; ignore_errors=")
_REFERENCE = re.compile(r"\$\{(\w+)\}|\$(\w+)")
_FILE = re.compile(r"(.+?) \(ignore_errors=(?:yes|no)\)")
_JOIN_MARK = "zy-etcd-dr-join-"
_SHOW = 'systemctl show -p "$2" -- "$1"\n'
_CAT = 'systemctl cat -- "$1"\n'
# $1 unit, $2 recovery, $3 drop-ins, $4 state.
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
printf '[Unit]\\n# Written by etcd-dr. Recovery %s keeps this unit stopped until it finishes.\\nAssertPathExists=%s\\n' \\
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
  if [ "$left" -le 0 ]; then exit {scripts.STILL_RUNS}; fi
  if [ "$left" -le 2 ] && [ -z "$killed" ]; then systemctl kill --signal=KILL -- "$1" || true; killed=1; fi
  pause
done
cat -- "$ran"
"""
# $1 unit, $2 recovery, $3 drop-ins, $4 state.
_START = f"""\
rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"
for other in "$3/$1.d"/zz-etcd-dr-*.conf; do
  if [ -e "$other" ]; then printf '%s\\n' "$other"; exit {scripts.IN_THE_WAY}; fi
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
  if [ "$left" -le 0 ]; then exit {scripts.IS_ABSENT}; fi
  pause
done
"""
_RAN = 'if [ -e "$4/$2/$1.ran" ]; then cat -- "$4/$2/$1.ran"; fi\n'
_UNFENCE = 'rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"; systemctl daemon-reload\n'
_FORGET_JOINING = f"""\
if [ -e "$3/$1.d/{_JOIN_MARK}$2.conf" ]; then
  mkdir -p -- "$4/$2"
  mv -f -- "$3/$1.d/{_JOIN_MARK}$2.conf" "$4/$2/$1.joined.conf"
  settle "$3/$1.d" "$4/$2"
  systemctl daemon-reload
fi
"""
# The program's text where it is a script, else nothing.
_READ_SCRIPT = """\
program=$(command -v -- "$1") || exit 0
case $(head -c 2 -- "$program" | tr -d '\\000') in '#!') head -c 65536 -- "$program" ;; esac
"""
_LOG = f'{scripts.JOURNAL}journal "$1" "$2"0 | {scripts.OWN_LINES}\n'
# $1 unit, $2 drop-in directory, $3 the unit's properties, then the writers' units.
_LOOK = """\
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
class Unit:
    """A unit's properties, by systemd's names; `environment_files` in systemd's order."""

    properties: Mapping[str, str]
    environment_files: tuple[str, ...]

    @classmethod
    def parse(cls, shown: str) -> Unit:
        """Return the unit from `systemctl show`."""
        pairs = [line.partition("=")[::2] for line in shown.splitlines() if "=" in line]
        files = [_FILE.fullmatch(value) for name, value in pairs if name == "EnvironmentFiles"]
        return cls(dict(pairs), tuple(found[1] for found in files if found is not None))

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
        """`user:group`, as chown takes it; empty for root."""
        return f"{self.get('User')}:{self.get('Group')}" if self.get("User") else ""

    def server(self, environment_files: Iterable[str]) -> Server | None:
        """Return the server of a distribution that it starts; None: it starts something else."""
        server = server_started_by(self.command(self.environment(environment_files)))
        return replace(server, environment_files=self.environment_files) if server is not None else None

    def settings(self, environment_files: Iterable[str], *, script: bytes = b"") -> tuple[str, EtcdSettings]:
        """Return the program and what it is started with; the files' contents come in systemd's order.

        `script` is the program itself where it is one.
        """
        environment = self.environment(environment_files)
        command = self.command(environment)
        program = command[0] if command else ""
        is_etcd = PurePosixPath(program).name == "etcd"
        hidden = (
            hidden_by(program, script)
            if is_etcd
            else (
                f"the unit runs {program} instead of running etcd directly"
                if program
                else "the unit has no start command"
            )
        )
        variables = {name: value for name, value in environment.items() if name.startswith("ETCD_")}
        return program, EtcdSettings(command[1:] if is_etcd else (), variables, hidden=hidden)

    def environment(self, files: Iterable[str]) -> dict[str, str]:
        """Return the unit's variables, given the contents of its environment files."""
        try:
            assignments = shlex.split(self.get("Environment"))
        except ValueError:
            assignments = self.get("Environment").split()
        environment = dict(assignment.partition("=")[::2] for assignment in assignments)
        for content in files:
            environment |= parse_environment_file(content)
        return environment

    def command(self, environment: Mapping[str, str]) -> list[str]:
        """Return the words of the last command that it starts, variables put in."""
        found = _ARGV.findall(self.get("ExecStart"))
        words: list[str] = []
        for word in found[-1].split() if found else ():
            whole = re.fullmatch(r"\$(\w+)", word)
            if whole is not None:  # a word that is only $NAME becomes as many words as its value has
                words += shlex.split(environment.get(whole[1], ""))
            else:
                words.append(_REFERENCE.sub(lambda at: environment.get(at[1] or at[2], ""), word))
        return words


def read_settings(
    unit: Unit,
    read: Callable[[Iterable[str]], dict[str, str]],
    *,
    read_config: Callable[[str], bytes],
    read_script: Callable[[str], bytes] = lambda _: b"",
) -> tuple[str, EtcdSettings, dict[str, str]]:
    """Return the program, what it is started with, and the files that this is set in, by path.

    `read` returns the texts of files, `read_config` what READ_CONFIG prints of one, `read_script` the
    text of a program that is a script.
    """
    files = read(unit.environment_files)
    if server := unit.server(files.values()):
        said = read([server.distribution.settings, f"{server.distribution.settings}.d/*.yaml"])
        server = with_settings(server, map(settings_in, said.values()))
        program = ""
        settings = EtcdSettings([f"--config-file={server.data_dir}/config"], {}, server=server)
    else:
        program, settings = unit.settings(files.values())
    script = read_script(program) if program else b""
    if script:
        program, settings = unit.settings(files.values(), script=script)
    if settings.config_file:
        path = _absolute(unit, settings.config_file)
        config = ConfigFile.told(path, read_config(path))
        # A file that lay in the data is gone with them.
        if server is not None and config.fault is not None and config.fault.is_missing:
            return program, EtcdSettings([f"--data-dir={server.data_dir}"], {}, server=server), files
        settings = replace(settings, config=config)
        files[path] = config.text
    return program, settings, files


def launch_of(unit: Unit, settings: EtcdSettings, files: Mapping[str, str]) -> Launch | None:
    """Return how it is started; None where not even its data directory is known. `files` as for `EtcdSettings.launch`.

    Relative directories are below the unit's working directory.
    """
    if not settings.knows_data_dir:
        return None
    wal_dir = settings.get("wal-dir")
    return settings.launch(
        data_dir=_absolute(unit, settings.launch().data_dir),
        wal_dir=_absolute(unit, wal_dir) if wal_dir else None,
        files=files,
    )


def _absolute(unit: Unit, path: str) -> str:
    if path.startswith("/"):
        return path
    return f"{(unit.get('WorkingDirectory').lstrip('!-') or '/').rstrip('/')}/{path}"


def parse_environment_file(text: str) -> dict[str, str]:
    """Return the assignments of an EnvironmentFile: comments, quotes and continued lines understood."""
    found = {}
    for line in text.replace("\\\n", "").splitlines():
        name, equals, value = line.strip().partition("=")
        if not equals or name.startswith(("#", ";")):
            continue
        value = value.strip()
        if len(value) >= 2 and value[0] == value[-1] and value[0] in "'\"":
            value = value[1:-1]
        found[name.strip()] = value
    return found


def files_of(cat: str) -> dict[str, str]:
    """Return the files that `systemctl cat` printed, by path."""
    found: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in cat.splitlines():
        if line.startswith("# /"):
            lines = found.setdefault(line.removeprefix("# "), [])
        else:
            lines.append(line)
    return {path: "\n".join(text) for path, text in found.items()}


def exec_start_as_written(cat: str, *, without: str) -> str:
    """Return the last ExecStart of `systemctl cat`, as written; files whose name holds `without` do not count."""
    found = ""
    counts = True
    section = ""
    for line in cat.replace("\\\n", " ").splitlines():
        if line.startswith("# /"):
            counts = without not in line
            section = ""
        elif line.startswith("["):
            section = line.strip()
        elif counts and section == "[Service]" and line.partition("=")[0].strip() == "ExecStart":
            found = line.partition("=")[2].strip()
    return found


def joining_drop_in(exec_start: str, flags: Sequence[str], *, environment_file: str | None) -> str:
    """Return the drop-in that starts the same command with more flags, and with variables from a file."""
    lines = [
        "# Written by etcd-dr so that etcd joins an existing cluster. `etcd-dr recover abort` removes this file.",
        "[Service]",
    ]
    if flags:
        lines += ["ExecStart=", f"ExecStart={' '.join([exec_start, *map(_quoted, flags)])}"]
    if environment_file is not None:
        lines.append(f"EnvironmentFile={environment_file}")
    return "\n".join(lines) + "\n"


def _quoted(word: str) -> str:
    """Quote for a unit file, where % and $ mean something."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"'


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    return open_over_ssh(section, cancellation, make=lambda visit, **_: SystemdService(visit, section.systemd))


@dataclass(frozen=True, slots=True)
class _Started:
    """What a unit starts, and with what."""

    unit: Unit
    program: str
    settings: EtcdSettings


class SystemdService(EtcdService):
    def __init__(self, visit: Visit, settings: SystemdSection) -> None:
        super().__init__(visit)
        self._settings = settings
        self._unit = settings.unit

    def read(self, probe: Probe) -> NodeReport:
        seen, started = self._set_up(probe)
        if started is not None:
            is_told = started.program and not started.settings.hidden
            version = printed_version(probe.output(PRINT_VERSION, started.program)) if is_told else None
            seen = probe.with_data(replace(seen, etcd_version=version), self.look_at_data)
        return replace(seen, log_tail=probe.log(_LOG, self._unit))

    def _set_up(self, probe: Probe) -> tuple[NodeReport, _Started | None]:
        """Return what systemd tells, and what the unit starts; None: there is none. Raises NodeError
        for a recovery where it does not tell."""
        wanted = self._unit, self._settings.drop_ins, f"{PROPERTIES},Result,NRestarts", *self._settings.writers
        answers, seen = probe.begin(_LOOK, *wanted)
        if not probe.is_for_doctor:  # a writer that systemd does not tell of may run
            for asked in ("unit", *(f"writer:{name}" for name in self._settings.writers)):
                status = answers.status(asked)
                errors = answers.text(f"errors:{asked}") or ""
                checked(
                    Completed(1 if status is None else status, errors=errors), node=self.visit.node, doing=seen.place
                )
        shown = answers.text("unit") or ""
        unit = Unit.parse(shown)
        writers = [(name, Unit.parse(text)) for name, text in answers.below("writer:")]
        seen = replace(
            seen,
            unit=unit_state(self._unit, shown),
            writers={_name(name): writer.main_pid != 0 for name, writer in writers if writer.exists},
        )
        if not unit.exists:
            return replace(
                seen, why_unknown="" if probe.is_for_doctor else f"the unit {self._unit} does not exist"
            ), None
        program, settings, files = read_settings(
            unit,
            lambda names: probe.read_files(*names),
            read_config=partial(probe.output, READ_CONFIG),
            read_script=partial(probe.output, _READ_SCRIPT),
        )
        launch = launch_of(unit, settings, {**files_of(answers.text("written") or ""), **files})
        seen = with_setup(replace(seen, is_running=unit.main_pid != 0), settings, launch)
        return seen, _Started(unit, program, settings)

    def runs(self) -> bool | None:
        unit = self._show(self._unit)
        return unit.main_pid != 0 if unit.exists else None

    def launch(self) -> tuple[Launch | None, str]:
        seen, started = self._set_up(Probe(self.visit, is_for_doctor=False))
        return seen.etcd, started.unit.owner if started is not None else ""

    def fence_writers(self) -> tuple[str, ...]:
        return tuple(_name(name) for name in self._settings.writers if self._show(name).exists and self._stop(name))

    def lift_fence(self) -> tuple[str, ...]:
        back = []
        for name in reversed(self._settings.writers):
            ran = self.visit.output(_RAN, *self._places(name)).strip()
            if ran == b"yes":
                self._start(name)
                back.append(_name(name))
            elif ran == b"no":
                self.visit.output(_UNFENCE, *self._places(name))
        return tuple(back)

    def writer_log(self, name: str) -> tuple[str, ...]:
        unit = next((unit for unit in self._settings.writers if _name(unit) == name), None)
        return self.visit.log(_LOG, unit) if unit is not None else ()

    def stop(self) -> bool:
        return self._stop(self._unit)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        seen, started = self._set_up(Probe(self.visit, is_for_doctor=False))
        if started is None:
            raise self.visit.fault(seen.problem)
        if started.unit.main_pid == 0:
            refuse_forced(seen.etcd, node=self.visit.node)
            if joins is not None:
                self._write_joining(started.settings, joins)
        self._start(self._unit)

    def restore_launch(self) -> None:
        self.visit.output(_FORGET_JOINING, *self._places(self._unit))

    def _write_joining(self, settings: EtcdSettings, joins: Mapping[str, Sequence[str]]) -> None:
        if settings.problem:
            raise self.visit.fault(f"cannot configure etcd to join the cluster: {settings.problem}")
        how = settings.joining(joins)
        cat = self.visit.output(_CAT, self._unit).decode(errors="replace")
        variables = None
        if how.environment:
            variables = f"{self._settings.state_dir}/{self.visit.recovery_id}/{self._unit}.joining.env"
            body = "".join(f'{key}="{value}"\n' for key, value in how.environment.items())
            self.visit.write_file(variables, body.encode(), mode="644")
        drop_in = joining_drop_in(exec_start_as_written(cat, without=_JOIN_MARK), how.flags, environment_file=variables)
        path = f"{self._settings.drop_ins}/{self._unit}.d/{_JOIN_MARK}{self.visit.recovery_id}.conf"
        self.visit.write_file(path, drop_in.encode(), mode="644")

    def _stop(self, name: str) -> bool:
        done = self.visit.wait(_STOP, *self._places(name))
        if done.status == scripts.STILL_RUNS:
            raise self.visit.fault(f"timed out waiting for {name} to stop", next_step=_look_there(name))
        return done.output.strip() == b"yes"

    def _start(self, name: str) -> None:
        done = self.visit.wait(_START, *self._places(name))
        if done.status == scripts.IN_THE_WAY:
            raise self.visit.fault(
                f"another recovery is preventing {name} from starting (drop-in file {done.output.decode().strip()})",
                next_step=hint(
                    "Finish or abort the other recovery first. To find it, run:", ShellCommand("etcd-dr recover status")
                ),
            )
        if done.status == scripts.IS_ABSENT:
            raise self.visit.fault(
                f"{name} was started, but it has no running process",
                next_step=_look_there(name),
                context=self.visit.last_words(_LOG, self._unit),
            )

    def _places(self, name: str) -> tuple[str, str, str, str]:
        return name, self.visit.recovery_id, self._settings.drop_ins, self._settings.state_dir

    def _show(self, name: str) -> Unit:
        return Unit.parse(self.visit.output(_SHOW, name, PROPERTIES).decode(errors="replace"))


def _name(unit: str) -> str:
    return unit.removesuffix(".service")


def _look_there(unit: str) -> str:
    return hint(
        "Check the unit and its log on the node:",
        ShellCommand(f"systemctl status {unit}"),
        ShellCommand(f"journalctl -u {unit} -n 50"),
    )
