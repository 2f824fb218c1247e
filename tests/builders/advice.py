"""Checks the advice in a command's output. `CommandLine` applies this check to every run.

- A suggested etcd-dr command parses, and keeps the run's options for the store, cluster, nodes and keys that it needs.
- A flag that a sentence recommends belongs to the command that ran, or to a command that the sentence names.
- No suggested command can overwrite a file.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from io import StringIO
from itertools import pairwise
from typing import Any

import click

from builders.file_writes import overwritten_files
from etcd_dr.cli.command import ProgramCall, load_command
from etcd_dr.cli.command_table import RUNNABLE_COMMANDS, subcommands_of
from etcd_dr.cli.hint_completion import has_configuration
from etcd_dr.cli.process import Process

_NAMES = "|".join(sorted(RUNNABLE_COMMANDS, key=len, reverse=True))
_COMMAND_NAME = re.compile(rf"(?:etcd-dr |`)({_NAMES})(?![\w-])")
_LOCAL_COMMAND = re.compile(r"(?:^|(?<=; )|(?<=&& )|(?<=\| )|(?<=\$\())etcd-dr ")
_COMMAND_LINE = re.compile(
    rf"(?:  +(?=[a-z(]|\w+=)|(?=etcd-dr (?:{_NAMES})(?![\w-])))(?![\w -]+: )(?P<command>.*[^.:])"
)
_PLACEHOLDER = re.compile(r"[A-Z][A-Z-]*")
_RECOMMENDATION = re.compile(
    r"(?i)\b(?:add|use|specify|pass|set|or|(?<!ed )(?<!was run )with)(?: the)?(?: flag| option)? `?(--[a-z][a-z0-9-]+)"
)
_NEW_RECOVERY = re.compile("start (again|a new recovery)")
_MANUAL_COMMANDS = {"docs", "options", "completion"}

# These needs are stated independently of the product's table, so that a mistake in that table fails a test.
_CLUSTER = ("config", "cluster", "statefulset")
_STORE = ("store", "signer")
_NODES = (
    *("endpoints", "discovery_srv", "cacert", "cert", "key", "user", "password_file"),
    *("ssh_node", "ssh_user", "ssh_option", "talosconfig", "talos_context", "talos_nodes"),
    *("pods_kubeconfig", "pods_context"),
)
_RECIPIENTS = ("recipient", "recipients_file", "no_encryption")
_ALWAYS_NEEDS_STORE = re.compile("snapshot (list|show|download|import|pin|unpin|sign|prune|delete|undelete)|drill")
_RECOVERY = "restore|recover (plan|run|resume)"
_COMMANDS_BY_OPTIONS = {
    _CLUSTER: "snapshot (?!status)|restore|recover (?!kit check)|objects|keys|drill|upgrade|status|members|doctor",
    _STORE: "snapshot (?!status|verify-external)|restore|recover (?!kit check)|objects|keys|drill|upgrade|status",
    _NODES: "snapshot save|restore|recover (?!kit check)|keys|upgrade|status|members|doctor",
    _RECIPIENTS: f"snapshot (save|import)|{_RECOVERY}|keys restore|recover kit create|upgrade check",
    ("identity",): f"snapshot (verify|download)|{_RECOVERY}|objects|keys|drill run|upgrade (check|test)",
    ("config",): "config (check|show|systemd-unit)|operator$",
}


@dataclass(frozen=True, slots=True)
class Run:
    """The command that printed the advice, and the names of its specified `GlobalOptions`."""

    command: str
    options: Collection[str] = ()
    is_configured: bool = True
    """Whether a file or the environment may provide the store and the keys."""


def assert_advice_works(call: ProgramCall, out: str, err: str) -> None:
    flags = {argument.partition("=")[0] for argument in call.arguments}
    run = Run(
        call.command.name if call.command is not None else "",
        [option for option in call.options.specified() if _flag(option) in flags],
        is_configured="--config" in flags or has_configuration(call.process),
    )
    if "--overwrite" in flags:  # A command may repeat what the user has requested.
        out, err = (text.replace(" --overwrite", "") for text in (out, err))
    is_plan_file = run.command == "recover plan" and call.options.output in ("json", "yaml")
    # A plan file has no options of this run, because it can be run on another machine.
    problems = advice_problems(out, Run(run.command) if is_plan_file else run) + advice_problems(err, run)
    assert not problems, "\n".join(["the printed advice does not work:", *problems])


def advice_problems(output: str, run: Run) -> list[str]:
    """Return the problems in the text or JSON that a run has written to one stream."""
    if run.command in _MANUAL_COMMANDS:
        return []
    problems: list[str] = []
    for line, following in pairwise([*_lines(output), ""]):
        if match := _COMMAND_LINE.fullmatch(line):
            problems += (f"{problem}: {match['command']}" for problem in _command_problems(match["command"], run))
        elif "--" in line:
            flags = foreign_flags(f"{line} {following}" if line.endswith(":") else line, run.command)
            problems += (f"{run.command} has no {flag}: {line.strip()}" for flag in flags)
    return list(dict.fromkeys(problems))


def _lines(output: str) -> Iterator[str]:
    try:
        document = json.loads(output)
    except ValueError:
        for line in re.sub(r" \\\n +", " ", output).splitlines():
            yield from _lines(line) if line.startswith('{"') and line != output else [line]
    else:
        for text in _strings(document):
            yield from text.splitlines()


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _strings([item for key, item in value.items() if key != "plan"])
    elif isinstance(value, list):
        for item in value:
            yield from _strings(item)


def _command_problems(line: str, run: Run) -> Iterator[str]:
    for file in overwritten_files(line):
        yield f"can overwrite {file}"
    for start in _LOCAL_COMMAND.finditer(line):
        try:
            arguments = _arguments(line[start.end() :])
            if "--help" in arguments:
                continue
            name, values = _parse(arguments)
        except (click.UsageError, ValueError) as error:
            yield f"does not parse ({error})"
        else:
            yield from (f"lacks {_flag(option)}" for option in _missing_options(name, values, run))


def _arguments(text: str) -> tuple[str, ...]:
    """Return the words of the first command in a shell line."""
    lexer = shlex.shlex(text, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words = []
    for word in lexer:
        if word and not word.strip(lexer.punctuation_chars):
            break
        words.append(word)
    return tuple(words)


@cache
def _parse(arguments: Sequence[str]) -> tuple[str, dict[str, Any]]:
    """Return the name of a command and its global options. Unlike `parse_command_line`, this is thread-safe."""
    name = ""
    words = list(arguments)
    while words and words[0] in subcommands_of(name):
        name = f"{name} {words.pop(0)}".lstrip()
    if name not in RUNNABLE_COMMANDS:
        raise click.UsageError("no such command")
    call = ProgramCall(Process({}, StringIO(), StringIO(), StringIO(), ()), arguments)
    words = ["1" if _PLACEHOLDER.fullmatch(word) else word for word in words]
    with load_command(name).make_context(name, words, obj=call) as context:
        if context.args or context._protected_args:
            raise click.UsageError("no such subcommand")
        values = call.options.specified()
        if name == "snapshot save" and context.params.get("file"):  # A file is never encrypted.
            values = {**values, **dict.fromkeys(_RECIPIENTS)}
        selection = context.params.get("snapshot") or ""
        return name, {**values, "store": selection} if {"/", "."} & set(
            selection
        ) else values  # A path replaces the store.


def _missing_options(name: str, values: Mapping[str, Any], run: Run) -> Iterator[str]:
    for options, commands in _COMMANDS_BY_OPTIONS.items():
        if re.match(commands, name):
            yield from (option for option in options if option in run.options and option not in values)
    if not run.is_configured and "config" not in values:
        if _ALWAYS_NEEDS_STORE.match(name) and "store" not in values:
            yield "store"
        if name in ("snapshot save", "snapshot import") and "store" in values and values.keys().isdisjoint(_RECIPIENTS):
            yield "recipient"


def _flag(option: str) -> str:
    return f"--{option.replace('_', '-')}"


def foreign_flags(line: str, command: str) -> Iterator[str]:
    """Yield the recommended flags that belong only to other commands. The flags of other programs are ignored."""
    for flag in _RECOMMENDATION.findall(line) if command else ():
        meant = "restore" if _NEW_RECOVERY.search(line) else command
        if not _any_accepts((meant, *_COMMAND_NAME.findall(line)), flag) and _any_accepts(RUNNABLE_COMMANDS, flag):
            yield flag


def _any_accepts(commands: Sequence[str], flag: str) -> bool:
    return any(load_command(name).find_option(flag) for name in commands)
