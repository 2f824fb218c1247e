"""The shell builtins that change variables, arguments or the working directory."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence
from dataclasses import replace

from etcd_dr.adapters.nodes.launch import syntax
from etcd_dr.adapters.nodes.launch.expansion import Expander, ShellState
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, Untraceable


def run_builtin(words: Sequence[str], state: ShellState) -> ShellState | None:
    """Return the state after a builtin command, or None if the command is not one of these builtins."""
    name, *arguments = words
    done = replace(state, succeeded=True)
    match name:
        case ":" | "true" | "false":
            return replace(state, succeeded=name != "false")
        case "exit" | "return":
            status = "".join(arguments)
            succeeded = status == "0" if status.isdigit() else None
            return replace(state, jump=name, succeeded=succeeded if arguments else state.succeeded)
        case "break" | "continue" if not arguments:
            return replace(done, jump=name)
        case "cd":
            is_known = len(arguments) == 1 and not arguments[0].startswith("-") and "CDPATH" not in state.variables
            path = state.command(()).absolute(arguments[0]) if is_known else UNKNOWN
            return replace(done, directory=UNKNOWN if UNKNOWN in path else posixpath.normpath(path))
        case "unset" if UNKNOWN not in "".join(arguments) and "-f" not in arguments:
            variables = {key: value for key, value in state.variables.items() if key not in arguments}
            return replace(done, variables=variables, exported=state.exported - set(arguments))
        case "read":
            for variable in arguments:
                state = state.assign(variable, UNKNOWN)
            return replace(state, succeeded=None)
        case "shift" if UNKNOWN not in state.arguments[1:] and (count := "".join(arguments) or "1").isdigit():
            return replace(done, arguments=(state.arguments[0], *state.arguments[1 + int(count) :]))
        case "set":
            return _set(arguments, done)
        case "printf" if "-v" in arguments:
            raise Untraceable("the start script uses `printf -v`, which etcd-dr cannot follow")
        case "break" | "continue" | "unset" | "shift":
            raise Untraceable(f"the start script uses `{name}` in a way that etcd-dr cannot follow")
    return None


def declare(words: Sequence[str], assignments: Iterable[syntax.Assignment], expander: Expander) -> ShellState:
    """Return the state after `export` or a similar command."""
    command, *arguments = words
    assignments = tuple(assignments)
    options = "".join(word[1:] for word in arguments if word.startswith("-"))
    operands = [word.partition("=") for word in arguments if not word.startswith("-")]
    names = [name for name, _, _ in operands] + [assignment.name for assignment in assignments]
    hides_variable = command == "local" and any(name in expander.state.variables for name, _, _ in operands)
    if set(options) - set("xra") or hides_variable or not all(name.isidentifier() for name in names):
        raise Untraceable(f"the start script uses `{command}` in a way that etcd-dr cannot follow")
    if command not in ("export", "readonly"):
        outer_values = {name: expander.state.variables.get(name) for name in names}
        expander.state = replace(expander.state, outer_values={**outer_values, **expander.state.outer_values})
    for assignment in assignments:
        expander.assign(assignment)
    state = expander.state
    for name, equals, value in operands:
        if equals:
            state = state.assign(name, value)
    exported = state.exported.union(names) if command == "export" or "x" in options else state.exported
    return replace(state, exported=exported, succeeded=True)


def _set(arguments: Sequence[str], state: ShellState) -> ShellState:
    words = list(arguments)
    while words and words[0].startswith(("-", "+")):
        option = words.pop(0)
        if option == "--":
            return replace(state, arguments=(state.arguments[0], *words))
        long_name = words.pop(0) if option.endswith("o") and words else ""
        if "a" in option or long_name == "allexport":
            state = replace(state, exports_all=option.startswith("-"))
    return replace(state, arguments=(state.arguments[0], *words)) if words else state
