"""Follows a command to the etcd commands that it can start.

Scripts are interpreted, never run. If the result of a condition is unknown, both branches are followed. Conditions that
a recovery can change, such as whether the data directory exists, are always unknown.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Protocol

from etcd_dr.adapters.nodes.launch import syntax
from etcd_dr.adapters.nodes.launch.expansion import Expander, ShellState
from etcd_dr.adapters.nodes.launch.prefixes import in_container, without_prefix
from etcd_dr.adapters.nodes.launch.shell_builtins import declare, run_builtin
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable, printable

_ETCD_PROGRAM = re.compile(r"etcd([-_.]?v?\d[\w.-]*|[-_.](real|bin|orig|server))?")
_NOT_A_MEMBER = frozenset({"grpc-proxy", "gateway", "--version", "-version", "--help", "-h"})
_SHELLS = ("sh", "bash", "dash", "ash")
# Commands that neither start etcd nor change the shell's state.
_HARMLESS = re.compile(
    r"echo|printf|ulimit|umask|trap|wait|sleep|mkdir|chown|chmod|touch|rm|cat|grep|logger|kill|type|hash|which|date"
)
_FILE_EDITORS = ("sed", "cp", "mv", "ln", "tee", "install")
_UNSUPPORTED_BUILTINS = ("alias", "shopt", "let", "getopts", "mapfile", "readarray", "pushd", "popd", "builtin")
_MAX_STEPS = 20_000
_MAX_PATHS = 128
_MAX_DEPTH = 16


class Host(Protocol):
    """Read-only access to the machine on which a command would run."""

    @property
    def hostname(self) -> str: ...

    def read_file(self, path: str) -> str | None:
        """Return the contents of a regular file, or None if the path does not exist. Raises Untraceable otherwise."""

    def find_script(self, command: LaunchCommand) -> tuple[str, str] | None:
        """Return the path and the contents of the command's program, or None if the program is not a script."""

    def read_profiles(self, home: str) -> str:
        """Return the concatenated startup files of a login shell. Raises Untraceable."""


class UnreadableHost:
    """A `Host` whose files cannot be read, such as a container image."""

    hostname = UNKNOWN

    def read_file(self, path: str) -> str | None:
        raise Untraceable(f"etcd-dr cannot read {path} in the container")

    def find_script(self, command: LaunchCommand) -> tuple[str, str] | None:
        return None

    def read_profiles(self, home: str) -> str:
        raise Untraceable("etcd-dr cannot read the profile of the container's login shell")


@dataclass(frozen=True, slots=True)
class Trace:
    """The etcd commands that a command can start, and the files that it may write."""

    starts: tuple[LaunchCommand, ...]
    written_files: frozenset[str] = frozenset()


def trace(command: LaunchCommand, host: Host) -> Trace:
    """Return the ways in which a command can start an etcd member. Raises Untraceable.

    The result has no starts if the command is known not to start a member.
    """
    tracer = _Tracer(host)
    try:
        program = tracer.execute(command)
    except RecursionError:
        raise Untraceable("the start script is nested too deeply") from None
    if program:
        raise Untraceable(f"the start command runs {printable(program)}, which etcd-dr cannot follow")
    return Trace(tuple(tracer.starts), frozenset(tracer.written_files))


def is_etcd(command: LaunchCommand) -> bool:
    """Return whether a binary is etcd, judging by its name, such as `etcd`, `etcd3` or `etcd-v3.5.30`."""
    return _ETCD_PROGRAM.fullmatch(command.name) is not None


class _Tracer:
    def __init__(self, host: Host) -> None:
        self._host = host
        self.starts: list[LaunchCommand] = []
        self.written_files: set[str] = set()
        self._start_count = 0
        self._steps = 0
        self._depth = 0

    def execute(self, command: LaunchCommand) -> str:
        """Follow a program, and return the name of the program at which the trace ended without a result, if any."""
        if not command.words:
            return ""
        if UNKNOWN in command.words[0]:
            raise Untraceable("the start command runs a program whose name cannot be determined")
        if (inner := without_prefix(command)) is not None:
            return self.execute(inner)
        if (inner := in_container(command, self._read_file)) is not None:
            starts = trace(replace(inner, mounts=None), UnreadableHost()).starts
            self._record(replace(start, mounts=inner.mounts) for start in starts)
            return ""
        if command.name in _SHELLS:
            return self._run_shell(command)
        if (script := self._host.find_script(command)) is not None:
            path, text = script
            interpreter = text.partition("\n")[0].removeprefix("#!").split()
            if not any(posixpath.basename(word) in _SHELLS for word in interpreter):
                return path
            return self.execute(replace(command, words=(*interpreter, path, *command.words[1:])))
        if not is_etcd(command):
            return command.words[0]
        if _NOT_A_MEMBER.isdisjoint(command.words[1:]):
            self._record([command])
        return ""

    def _record(self, starts: Iterable[LaunchCommand]) -> None:
        for start in starts:
            self._start_count += 1
            if start not in self.starts:
                self.starts.append(start)

    def _run_shell(self, command: LaunchCommand) -> str:
        words = list(command.words[1:])
        letters = ""
        while words and words[0].startswith(("-", "+")) and (option := words.pop(0)) not in ("-", "--"):
            if option.startswith("--"):
                letters += "l" if option == "--login" else ""
                continue
            letters += option[1:] if option.startswith("-") else ""
            if option.endswith("o") and words:
                letters += "a" if words.pop(0) == "allexport" else ""
        if not words or UNKNOWN in words[0]:
            raise Untraceable(f"the script that {command.name} runs cannot be determined")
        if "c" in letters:
            source = words[0]
            arguments = words[1:] or [command.words[0]]
        else:
            source = self._read_file(command.absolute(words[0]))
            arguments = words
        if "l" in letters:
            command = self._after_login(command)
        if command.name == "bash" and "BASH_ENV" in command.environment:
            raise Untraceable("bash reads the file in BASH_ENV first")
        state = replace(ShellState.of(command, arguments), exports_all="a" in letters)
        if command.name == "bash" and "HOSTNAME" not in state.variables:
            state = replace(state, variables={**state.variables, "HOSTNAME": (self._host.hostname,)})
        ends = self._run_nested(syntax.parse_script(source), state)
        unexplained = (end.last_program for end in ends if not end.has_started_etcd and end.succeeded is not False)
        return next(filter(None, unexplained), "")

    def _after_login(self, command: LaunchCommand) -> LaunchCommand:
        """Return the command with every variable that a login shell's profiles may set marked as unknown."""
        profiles = self._host.read_profiles(command.environment.get("HOME", ""))
        if re.search(r"(?m)^[^#\n]*\bcd\s", profiles):
            command = replace(command, directory=UNKNOWN)
        names = set(re.findall(r"(?m)(?:^|[\s;])([A-Z_][A-Z\d_]*)=", re.sub(r"(?m)^\s*#.*", "", profiles)))
        unknown = dict.fromkeys(names - {"IFS", "PATH"}, UNKNOWN)
        return replace(command, environment={**command.environment, **unknown})

    def _run_nested(self, script: syntax.Script, state: ShellState) -> list[ShellState]:
        self._depth += 1
        if self._depth > _MAX_DEPTH:
            raise Untraceable("the start script is nested too deeply")
        ends = self._run(script, [state])
        self._depth -= 1
        return ends

    def _run(self, script: syntax.Script, states: Iterable[ShellState]) -> list[ShellState]:
        current = list(states)
        for node in script:
            following: list[ShellState] = []
            for state in current:
                for result in [state] if state.jump else self._step(node, state):
                    if result not in following:
                        following.append(result)
            current = following
            if len(current) > _MAX_PATHS:
                raise Untraceable("the start script has too many branches")
        return current

    def _step(self, node: syntax.Node, state: ShellState) -> list[ShellState]:  # noqa: PLR0911 - one per node type
        self._steps += 1
        if self._steps > _MAX_STEPS:
            raise Untraceable("the start script has too many branches")
        match node:
            case syntax.Simple():
                return self._run_simple(node, state)
            case syntax.Redirected():
                targets = Expander(state, self._substitute).fields(node.targets)
                self.written_files.update(map(state.command(()).absolute, targets))
                return self._step(node.body, state)
            case syntax.Branch():
                successes, failures = self._decide(node.condition, state)
                return [*self._run(node.on_success, successes), *self._run(node.on_failure, failures)]
            case syntax.Negation():
                successes, failures = self._decide((node.body,), state)
                return [end if end.jump else replace(end, succeeded=not end.succeeded) for end in successes + failures]
            case syntax.CommandGroup(is_subshell=True):
                ends = self._run(node.body, [state])
                return [
                    replace(state, succeeded=None, last_program=end.last_program, has_started_etcd=end.has_started_etcd)
                    for end in ends
                ]
            case syntax.CommandGroup():
                return self._run(node.body, [state])
            case syntax.Function():
                return [replace(state, functions={**state.functions, node.name: node.body}, succeeded=True)]
            case syntax.Case():
                return self._run_case(node, state)
            case syntax.ForLoop():
                return self._run_for(node, state)
            case syntax.WhileLoop():
                return self._run_while(node, state)

    def _decide(self, condition: syntax.Script, state: ShellState) -> tuple[list[ShellState], list[ShellState]]:
        """Return the states in which a condition succeeds, and the states in which it fails."""
        successes = []
        failures = []
        for end in self._run(condition, [state]):
            if end.jump:
                successes.append(end)
                continue
            if end.succeeded is not False:
                successes.append(replace(end, succeeded=True))
            if end.succeeded is not True:
                failures.append(replace(end, succeeded=False, last_program=""))
            elif end.directory != state.directory:  # cd can fail
                failures.append(replace(end, succeeded=False, directory=state.directory))
        return successes, failures

    def _run_case(self, node: syntax.Case, state: ShellState) -> list[ShellState]:
        expander = Expander(state, self._substitute)
        subject = expander.text(node.subject)
        ends = []
        for words, body in node.arms:
            patterns = [expander.text(word) for word in words]
            is_plain = all(isinstance(part, syntax.Text) and not part.is_quoted for word in words for part in word)
            is_known = UNKNOWN not in subject and not re.search(
                r"[\0\[]" if is_plain else r"[\0\[*?]", "".join(patterns)
            )
            matches = any(fnmatchcase(subject, pattern) for pattern in patterns)
            if matches or not is_known:
                ends += self._run(body, [state])
            if (matches and is_known) or (is_plain and "*" in patterns):
                return ends
        return [*ends, replace(state, succeeded=True)]

    def _run_for(self, node: syntax.ForLoop, state: ShellState) -> list[ShellState]:
        values = Expander(state, self._substitute).fields(node.words)
        if any(UNKNOWN in value for value in values):
            return self._run_while(syntax.WhileLoop(syntax.parse_script(f"read {node.name}"), node.body), state)
        states = [state]
        for value in values:
            entering = [path if path.jump else path.assign(node.name, value) for path in states]
            states = _land(self._run(node.body, entering), "continue")
        return _land(states, "break")

    def _run_while(self, node: syntax.WhileLoop, state: ShellState) -> list[ShellState]:
        visited = [state]
        ends = []
        for current in visited:  # grows until the loop reaches no new state
            successes, failures = self._decide(node.condition, current)
            ends += failures
            for result in _land(self._run(node.body, successes), "continue"):
                if result.jump:
                    ends.append(result)
                elif result not in visited:
                    visited.append(result)
            if len(visited) > _MAX_PATHS:
                raise Untraceable("the start script has a loop whose result cannot be determined")
        return _land(ends, "break")

    def _run_simple(self, node: syntax.Simple, state: ShellState) -> list[ShellState]:
        expander = Expander(state, self._substitute)
        words = expander.fields(node.words)
        if words and words[0] in syntax.DECLARATIONS:
            return [declare(words, node.declared, expander)]
        state = expander.state
        for assignment in node.assignments:
            expander.assign(assignment, exports=bool(words))
        if not words:
            parts = (part for assignment in node.assignments for word in assignment.words for part in word)
            may_fail = any(isinstance(part, syntax.Substitution) for part in parts)
            return [replace(expander.state, succeeded=None if may_fail else True)]
        name = words[0]
        if name in state.functions or name in (".", "source", "eval"):
            if node.assignments:  # shells differ in whether the assignments persist
                raise Untraceable(f"the start script assigns variables in front of `{name}`")
            return self._run_in_place(words, state)
        if name in ("[", "test"):
            return [replace(state, succeeded=self._test(words[1:-1] if name == "[" else words[1:], state))]
        if (result := run_builtin(words, state)) is not None:
            return [result]
        if name in ("exec", "command", "time"):
            words = words[3:] if words[:2] == ["exec", "-a"] else words[1:]
            if words[:1] == ["--"]:
                words = words[1:]
            if not words or (name == "command" and words[0] in ("-v", "-V")):
                return [replace(state, succeeded=None)]
        end = self._run_program(expander.state.command(words), state)
        return [replace(end, jump="exit") if name == "exec" else end]

    def _run_program(self, command: LaunchCommand, state: ShellState) -> ShellState:
        if command.name in _FILE_EDITORS:
            self.written_files.update(map(command.absolute, command.words[1:]))
        if command.name in _FILE_EDITORS or _HARMLESS.fullmatch(command.name):
            return replace(state, succeeded=None)
        if command.name in _UNSUPPORTED_BUILTINS or command.name.startswith("-") or "]=" in command.name:
            raise Untraceable(f"the start script uses `{printable(command.name)}`, which etcd-dr cannot follow")
        start_count = self._start_count
        program = self.execute(command)
        if self._start_count == start_count:
            return replace(state, succeeded=None, last_program=program)
        return replace(state, succeeded=None, last_program=program, has_started_etcd=not program)

    def _run_in_place(self, words: Sequence[str], state: ShellState) -> list[ShellState]:
        """Run a function, a sourced file or an `eval` command, all of which share the caller's variables."""
        name, *arguments = words
        if name == "eval":
            if UNKNOWN in (source := " ".join(arguments)):
                raise Untraceable("the start script evaluates text that cannot be determined")
            return self._run_nested(syntax.parse_script(source), state)
        if name in state.functions:
            called = replace(state, arguments=(state.arguments[0], *arguments), outer_values={})
            ends = self._run_nested((state.functions[name],), called)
            return [end.return_to(state) for end in _land(ends, "return")]
        if len(arguments) != 1 or "/" not in arguments[0]:  # the shell would search PATH
            raise Untraceable("the start script reads a file that cannot be determined")
        source = self._read_file(state.command(()).absolute(arguments[0]))
        return _land(self._run_nested(syntax.parse_script(source), state), "return")

    def _test(self, words: Sequence[str], state: ShellState) -> bool | None:
        if UNKNOWN in "".join(words):
            return None
        match words:
            case ["!", _, *_] if len(words) != 3 or words[1].startswith("-"):
                result = self._test(words[1:], state)
                return None if result is None else not result
            case [text] | ["-n", text]:
                return bool(text)
            case ["-z", text]:
                return not text
            case [left, "=" | "==" | "!=" as operator, right]:
                return (left == right) != (operator == "!=")
            case ["-f" | "-r" | "-e" as operator, name]:
                path = state.command(()).absolute(name)
                if re.search(r"\0|/member\b|/wal\b", path) or path in self.written_files:
                    return None
                try:
                    exists = self._host.read_file(path) is not None
                except Untraceable:
                    return None
                # A missing path may be a directory that the recovery creates.
                return exists if exists or operator == "-f" or "/etc/" in path else None
        return None

    def _substitute(self, body: syntax.Script, expander: Expander) -> str:
        """Return the output of a command substitution, which is known for only a few commands."""
        if len(body) != 1 or not isinstance(body[0], syntax.Simple):
            return UNKNOWN
        words = expander.fields(body[0].words)
        if not words or UNKNOWN in "".join(words) or words[0] in expander.state.functions:
            return UNKNOWN
        match [posixpath.basename(words[0]), *words[1:]]:
            case ["hostname"] | ["uname", "-n"]:
                return self._host.hostname
            case ["hostname", "-s"]:
                return self._host.hostname.partition(".")[0]
            case ["pwd"]:
                return expander.state.directory
            case ["dirname", path] if not path.endswith("/"):
                return posixpath.dirname(path) or "."
            case ["cat", path]:
                try:
                    return self._read_file(expander.state.command(()).absolute(path)).rstrip("\n")
                except Untraceable:
                    return UNKNOWN
        return UNKNOWN

    def _read_file(self, path: str) -> str:
        if UNKNOWN in path:
            raise Untraceable("the start command reads a file that cannot be determined")
        if path in self.written_files:
            raise Untraceable(f"the start script generates {path}")
        text = self._host.read_file(path)
        if text is None:
            raise Untraceable(f"the start command reads {path}, which does not exist")
        return text


def _land(states: Iterable[ShellState], jump: str) -> list[ShellState]:
    return [replace(state, jump="") if state.jump == jump else state for state in states]
