"""Hints keep their commands separate from their sentences, from the source code to the screen."""

from __future__ import annotations

import io

from etcd_dr.cli.error_reporting import ErrorReporter
from etcd_dr.cli.output import Screen, hint_block, hint_cell, key_value_table, render_to_string
from etcd_dr.errors import StoreDenied
from etcd_dr.hints import (
    ShellCommand,
    combine_problems,
    hint,
    hint_commands,
    hint_parts,
    problem_advice,
    problem_summary,
    truncate_hint,
)

STORE = "s3://backups/a/prefix/that/is/wider/than/the/terminal"
COMMAND = f"etcd-dr config check --store {STORE}"
HINT = hint("Grant the permission on this prefix, then check the store:", ShellCommand(COMMAND), "Then retry.")


def render(part, columns=40):
    return render_to_string(Screen(io.StringIO(), columns=columns), part).splitlines()


def test_commands_are_read_back_unchanged():
    commands = ["ssh cp1 'df -h; du -s /var/lib/etcd (old)'", "etcd-dr health. --x: y"]

    text = hint("Run `etcd-dr doctor`, then:", *map(ShellCommand, commands))

    assert hint_commands(text) == commands
    assert hint_parts(text)[0] == "Run `etcd-dr doctor`, then:"


def test_hints_can_be_combined_and_empty_parts_are_omitted():
    text = hint("", HINT, None, ShellCommand(""), ShellCommand("true"))

    assert hint_commands(text) == [COMMAND, "true"]
    assert len(hint_parts(text)) == 4


def test_truncation_omits_a_command_that_does_not_fit():
    end_of_command = HINT.index(COMMAND) + len(COMMAND)

    assert hint_commands(truncate_hint(HINT, end_of_command - 1)) == []
    assert hint_commands(truncate_hint(HINT, end_of_command)) == [COMMAND]
    assert truncate_hint(HINT, 5) == "Grant"
    assert truncate_hint(HINT, len(HINT)) == HINT


def test_hint_from_an_earlier_release_is_shown_as_a_sentence():
    stored = "See what there is: etcd-dr snapshot list"

    assert render(hint_block(stored), columns=80) == [f"next: {stored}"]


def test_sentences_are_wrapped_and_commands_continue_after_a_backslash():
    assert render(hint_block(HINT)) == [
        "next: Grant the permission on this",
        "      prefix, then check the store:",
        "        etcd-dr config check \\",
        f"          --store {STORE}",
        "      Then retry.",
    ]


def test_hint_in_a_table_keeps_each_command_on_its_own_line():
    assert render(key_value_table([("fix", hint_cell(HINT))])) == [
        "fix  Grant the permission on this",
        "     prefix, then check the store:",
        "       etcd-dr config check \\",
        f"         --store {STORE}",
        "     Then retry.",
    ]


def test_empty_hint_prints_nothing():
    assert render(hint_block("")) == []


def test_control_characters_in_a_hint_are_escaped():
    text = hint("Check \x1b[2Jthis:", ShellCommand("ls a\rb"))

    assert render(hint_block(text)) == ["next: Check \\x1b[2Jthis:", "        ls a\\rb"]


def test_wrapped_list_item_keeps_its_indentation_and_its_code_on_one_line():
    line = "  - For the details of each method, see `etcd-dr docs recovery`."

    assert render(line, columns=50) == ["  - For the details of each method, see", "    `etcd-dr docs recovery`."]


def test_error_in_a_pipe_has_one_line_per_part():
    stream = io.StringIO()

    ErrorReporter(stream).report(StoreDenied("access denied", subject="s3://backups", next_step=HINT))

    assert stream.getvalue().splitlines() == [
        "error: s3://backups: access denied",
        "  next: Grant the permission on this prefix, then check the store:",
        f"          {COMMAND}",
        "        Then retry.",
    ]


# Problem descriptions

ADVICE = hint("Check the node:", ShellCommand("etcd-dr doctor"))


def test_summary_contains_no_advice() -> None:
    problem = hint("cp1 is unreachable", ADVICE)

    assert problem_summary(problem) == "cp1 is unreachable"
    assert problem_advice(problem) == ADVICE


def test_combined_problems_keep_every_summary_and_give_shared_advice_once() -> None:
    problems = [hint("cp1 is unreachable", ADVICE), "", hint("cp2 is unreachable", ADVICE), "cp3 is full"]

    assert combine_problems(problems) == hint("cp1 is unreachable; cp2 is unreachable; cp3 is full", ADVICE)


def test_no_problems_combine_to_an_empty_description() -> None:
    assert combine_problems(["", ""]) == ""
