"""The state of a shell on one path through a script, and the expansion of words in that state."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from etcd_dr.adapters.nodes.launch.syntax import Assignment, Node, Parameter, Script, Substitution, Text, Word
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand

# Variables that the shell or the service manager may set.
_IMPLICIT_VARIABLE = re.compile(
    r"[?$!_-]|HOME|USER|LOGNAME|SHELL|PATH|LANG|OLDPWD|HOSTNAME|RANDOM|SECONDS|E?UID|PPID|BASH\w*|\w+_DIRECTORY|\w+TYPE"
)
_PATTERN = re.compile(r"[*?]|\[\w[\w-]*\]|\{[^}]*(,|\.\.)|^~")
_FIELD_BREAK: Final = None


@dataclass(frozen=True, slots=True)
class ShellState:
    """A shell's state. Every variable is a tuple, which has one item unless the variable is an array.

    `succeeded` is the last exit status, or None if it is unknown. `jump` is the pending `exit`, `return`, `break` or
    `continue`. `last_program` is the last program that ran, if its behavior is unknown. `outer_values` contains the
    values that the current function's local variables hide.
    """

    variables: Mapping[str, tuple[str, ...]]
    exported: frozenset[str]
    directory: str
    arguments: tuple[str, ...]
    functions: Mapping[str, Node] = field(default_factory=dict)
    outer_values: Mapping[str, tuple[str, ...] | None] = field(default_factory=dict)
    exports_all: bool = False
    succeeded: bool | None = True
    jump: str = ""
    last_program: str = ""
    has_started_etcd: bool = False

    @classmethod
    def of(cls, command: LaunchCommand, arguments: Iterable[str]) -> ShellState:
        """Return the initial state of the shell that `command` starts. `arguments` begins with `$0`."""
        variables = {name: (value,) for name, value in command.environment.items()}
        return cls(variables, frozenset(variables), command.directory, tuple(arguments))

    def command(self, words: Iterable[str]) -> LaunchCommand:
        environment = {name: value[0] for name, value in self.variables.items() if name in self.exported and value}
        return LaunchCommand(tuple(words), environment, self.directory)

    def assign(self, name: str, *value: str, exports: bool = False) -> ShellState:
        exported = self.exported | {name} if exports or self.exports_all else self.exported
        return replace(self, variables={**self.variables, name: value}, exported=exported)

    def return_to(self, caller: ShellState) -> ShellState:
        """Return the state after a function call, without the function's arguments and local variables."""
        variables = {**self.variables, **self.outer_values}
        return replace(
            self,
            variables={name: value for name, value in variables.items() if value is not None},
            arguments=caller.arguments,
            outer_values=caller.outer_values,
        )

    def lookup(self, name: str) -> tuple[str, ...] | None:
        """Return the value of a parameter, or None if it is unset."""
        if name in ("@", "*"):
            return self.arguments[1:]
        if name == "#" or (name.isdigit() and name != "0"):
            if UNKNOWN in self.arguments[1:]:  # may stand for any number of arguments
                return (UNKNOWN,)
            if name == "#":
                return (str(len(self.arguments) - 1),)
        if name.isdigit():
            return self.arguments[int(name) : int(name) + 1] or None
        if name == "PWD":
            return (self.directory,)
        if name.endswith("]"):
            return self.variables.get(name[:-3], ())
        if name in self.variables:
            return self.variables[name][:1]
        return (UNKNOWN,) if _IMPLICIT_VARIABLE.fullmatch(name) else None


class Expander:
    """Expands words. `state` includes the assignments that `${name:=value}` has made.

    `substitute` returns the output of a command substitution.
    """

    def __init__(self, state: ShellState, substitute: Callable[[Script, Expander], str]) -> None:
        self.state = state
        self._substitute = substitute

    def fields(self, words: Iterable[Word]) -> list[str]:
        """Expand the words of a command, with field splitting. The result of pathname expansion is unknown."""
        fields: list[str] = []
        for word in words:
            is_open = False
            for piece in self._pieces(word):
                if piece is None:
                    is_open = False
                    continue
                if not is_open:
                    fields.append("")
                    is_open = True
                is_pattern = not piece.is_quoted and _PATTERN.search(piece.text)
                fields[-1] += UNKNOWN if is_pattern else piece.text
        return fields

    def text(self, word: Word) -> str:
        """Expand a word without field splitting, as in an assignment."""
        texts = []
        for part in word:
            if isinstance(part, Text):
                texts.append(UNKNOWN if not part.is_quoted and part.text.startswith("~") else part.text)
            elif isinstance(part, Substitution):
                texts.append(self._substitute(part.body, self))
            else:
                value = self._resolve(part)
                texts.append(" ".join(value) if isinstance(value, list) else self.text(value))
        return "".join(texts)

    def assign(self, assignment: Assignment, *, exports: bool = False) -> None:
        previous = (self.state.lookup(f"{assignment.name}[@]") or ()) if assignment.appends else ()
        if assignment.is_array:
            value = [*previous, *self.fields(assignment.words)]
        else:
            value = ["".join(previous[:1]) + self.text(assignment.words[0]), *previous[1:]]
        self.state = self.state.assign(assignment.name, *value, exports=exports)

    def _pieces(self, word: Word, *, is_operand: bool = False) -> Iterator[Text | None]:
        for part in word:
            if isinstance(part, Text):
                yield from self._split(part.text, is_quoted=part.is_quoted) if is_operand else [part]
            elif isinstance(part, Substitution):
                yield from self._split(self._substitute(part.body, self), is_quoted=part.is_quoted)
            elif not isinstance(value := self._resolve(part), list):
                if part.is_quoted:
                    yield Text(self.text(value), is_quoted=True)
                else:
                    yield from self._pieces(value, is_operand=True)
            elif part.is_quoted and "@" not in part.name:
                yield Text(" ".join(value), is_quoted=True)
            else:
                for index, item in enumerate(value):
                    if index:
                        yield _FIELD_BREAK
                    yield from self._split(item, is_quoted=part.is_quoted)

    def _split(self, text: str, *, is_quoted: bool) -> Iterator[Text | None]:
        if is_quoted:
            yield Text(text, is_quoted=True)
        elif text and "IFS" in self.state.variables:
            yield Text(UNKNOWN, is_quoted=True)
        else:
            for index, piece in enumerate(re.split(r"[ \t\n]+", text)):
                if index:
                    yield _FIELD_BREAK
                if piece:
                    yield Text(piece, is_quoted=False)

    def _resolve(self, parameter: Parameter) -> list[str] | Word:
        """Return the parameter's value as a list, or the operand that replaces the value."""
        value = self.state.lookup(parameter.name)
        operator = parameter.operator
        if operator and value and value[0] and not value[0].strip(UNKNOWN):
            return [UNKNOWN]
        is_set = any(value or ()) if operator.startswith(":") else bool(value)
        if operator.endswith("+"):
            return parameter.operand if is_set else []
        if is_set or not operator:
            return list(value or ())
        if operator.endswith("="):
            self.state = self.state.assign(parameter.name, self.text(parameter.operand))
        return [UNKNOWN] if operator.endswith("?") else parameter.operand
