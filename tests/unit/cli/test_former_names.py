"""The former names of commands and options are hidden aliases of the current names."""

import re
import shlex
from pathlib import Path

import click
import pytest

from builders.command_line import CommandLine, parse_command_line
from etcd_dr import renamed
from etcd_dr.cli.command import load_command
from etcd_dr.cli.command_table import COMMANDS, RUNNABLE_COMMANDS
from etcd_dr.errors import UsageError

ROOT = Path(__file__).parents[3]
RELEASED_COMMAND_LINES = Path(__file__).with_name("released_command_lines.txt")
FORMER_COMMANDS = {
    former + name.removeprefix(current): name
    for former, current in renamed.COMMANDS.items()
    for name in RUNNABLE_COMMANDS
    if f"{name} ".startswith(f"{current} ")
}
FORMER_OPTIONS = [
    *(("doctor", former, current) for former, current in renamed.GLOBAL_OPTIONS.items()),
    *((command, *names) for command, options in renamed.OPTIONS.items() for names in options.items()),
]


def required_arguments(name):
    arguments = []
    for param in load_command(name).params:
        if param.required:
            arguments += [param.opts[0], "3.6"] if isinstance(param, click.Option) else ["x"]
    return arguments


def with_value(name, flag, *, spelling):
    option = load_command(name).find_option(flag)
    if option.is_flag:
        return [spelling]
    return [spelling, {"--method": "rebuild", "--show-public-key": __file__}.get(flag, "2")]


def test_every_command_line_of_the_released_manual_is_accepted():
    lines = RELEASED_COMMAND_LINES.read_text().splitlines()[1:]

    names = {parse_command_line(*shlex.split(line)).name for line in lines}

    assert len(lines) > 350
    assert names >= set(FORMER_COMMANDS.values())


def test_former_commands_do_not_hide_current_commands():
    assert set(renamed.COMMANDS.values()) <= set(COMMANDS)
    assert not set(renamed.COMMANDS) & set(COMMANDS)


@pytest.mark.parametrize(("former", "current"), FORMER_COMMANDS.items())
def test_former_command_runs_the_current_command_with_options_in_any_position(former, current):
    first, *rest = former.split()
    arguments = required_arguments(current)

    parsed = parse_command_line("-q", first, "--cluster", "prod", *rest, *arguments, "-o", "json")

    assert parsed == parse_command_line(*current.split(), *arguments, "-q", "--cluster", "prod", "-o", "json")
    assert parsed.name == current


@pytest.mark.parametrize("former", ["health", "readiness", "objectives", "watch"])
def test_former_monitoring_command_keeps_the_nagios_status_for_a_usage_error(tmp_path, former):
    assert CommandLine(tmp_path)(former, "--unknown").status == 3


@pytest.mark.parametrize(("command", "former", "current"), FORMER_OPTIONS)
def test_former_option_sets_the_same_value(command, former, current):
    words = [*command.split(), *required_arguments(command)]

    parsed = parse_command_line(*words, *with_value(command, current, spelling=former))

    assert parsed == parse_command_line(*words, "=".join(with_value(command, current, spelling=former)))
    assert parsed == parse_command_line(*words, *with_value(command, current, spelling=current))
    assert parsed != parse_command_line(*words)
    assert load_command(command).find_option(former) is None


@pytest.mark.parametrize(("command", "former", "current"), FORMER_OPTIONS)
@pytest.mark.parametrize("is_former_first", [True, False])
def test_both_names_of_an_option_are_an_error_that_names_them(command, former, current, is_former_first):
    first, second = (former, current) if is_former_first else (current, former)
    options = [*with_value(command, current, spelling=first), *with_value(command, current, spelling=second)]

    with pytest.raises(UsageError, match=f"{former} and {current} "):
        parse_command_line(*command.split(), *required_arguments(command), *options)


def test_both_names_of_a_global_option_are_found_on_either_side_of_the_command():
    with pytest.raises(UsageError, match="--nodes and --talos-nodes "):
        parse_command_line("--nodes", "a", "snapshot", "save", "--talos-nodes", "b")


def test_former_option_can_be_repeated():
    assert parse_command_line("restore", "--lost", "a", "--lost", "b").values["lost"] == ("a", "b")


def test_former_method_selects_the_same_method():
    parsed = parse_command_line("recover", "plan", "--way", "reserve")

    assert parsed == parse_command_line("recover", "plan", "--method", "reserve-volumes")
    assert parsed.values["method"] == "reserve"


def test_values_that_look_like_former_options_are_not_replaced():
    assert parse_command_line("snapshot", "pin", "latest", "--reason", "--nodes").values["reason"] == "--nodes"
    assert parse_command_line("keys", "get", "--", "--context").values["key_text"] == "--context"


@pytest.mark.parametrize("name", COMMANDS)
def test_help_shows_no_former_option(name):
    command = load_command(name)
    former_options = [*renamed.GLOBAL_OPTIONS, *renamed.OPTIONS.get(name, {})]

    text = command.get_help(command.context_class(command, parent=click.Context(command), info_name=name))

    assert set(re.findall(r"--[a-z-]+", text)).isdisjoint(former_options)


def test_messages_and_the_manual_use_no_former_option():
    options_of_other_tools = {"--context", "--nodes", "--keep"}
    former_options = {former for _, former, _ in FORMER_OPTIONS} - options_of_other_tools
    files = [
        ROOT / "README.md",
        *ROOT.glob("operator/**/*.py"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("charts/**/*.*"),
    ]

    mentions = {
        (file.name, option)
        for file in files
        if file.stem not in ("renamed", "json-output")
        for option in former_options.intersection(re.findall(r"--[a-z-]+", file.read_text()))
    }

    assert mentions == set()


@pytest.mark.parametrize("words", ["kit help", "help kit", "kit --help", "recover kit help"])
def test_former_group_shows_the_help_of_the_current_group(tmp_path, capsys, words):
    assert CommandLine(tmp_path)(*words.split()).status == 0

    assert capsys.readouterr().out.startswith("Usage: etcd-dr recover kit ")
