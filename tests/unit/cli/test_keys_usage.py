"""Selecting keys on the command line, and the hints for common mistakes."""

from __future__ import annotations

import shlex

import pytest

from builders.command_line import CommandLine, parse_command_line
from etcd_dr.cli.command_table import subcommands_of
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.keys.options import parse_key_range
from etcd_dr.cli.keys.parameters import KeySelectionOptions
from etcd_dr.domain.keys.ranges import KeyRange


@pytest.mark.parametrize(
    "key_range",
    [
        KeyRange(b""),
        KeyRange(b"/app/"),
        KeyRange(b"--all"),
        KeyRange(b"-r", is_single_key=True),
        KeyRange(b"/it's $HOME \\ \0\xff\n", is_single_key=True),
    ],
)
def test_printed_arguments_select_the_same_range(key_range):
    values = parse_command_line("keys", "list", *shlex.split(key_range.format_args())).values
    selection = KeySelectionOptions(**{name: values[name] for name in ("key", "prefix", "everything", "escaped")})

    assert parse_key_range(selection) == key_range


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("keys list", "--all"),
        ("keys list --prefix ''", "--all"),
        ("keys diff --prefix ''", "--all"),
        ("keys list --prefix --deleted", "shell variable"),
        ("keys list ''", "shell variable"),
        ("keys get ''", "shell variable"),
        ("keys list --all --prefix /a", "--prefix PREFIX"),
        ("keys list /a --prefix", "Unlike in etcdctl"),
        ("keys list /a --prefix --deleted", "Unlike in etcdctl"),
        ("keys get /a --prefix", "etcd-dr keys list --prefix PREFIX --show-values"),
        ("keys get /a --rev 5", "--at-revision"),
        (r"keys get '/a\q' --escaped", r"\xNN"),
        ("keys get /a --print-value-only -o json", "only one"),
        ("keys list --all --since 1h", "--deleted"),
        ("keys list --all --deleted --since 2999-01-01T00:00:00Z", "in the past"),
        ("keys list --all --deleted --before-deletion", "missing keys"),
        ("keys diff --all --to ''", "--to SNAPSHOT"),
        ("keys", "etcd-dr config keygen"),
        ("keys generate", "etcd-dr config keygen"),
        ("key list", "etcd-dr config keygen"),
        ("get /a", "etcd-dr keys get"),
        ("undelete", "etcd-dr keys restore"),
        ("restore --prefix /a", "etcd-dr keys restore"),
        ("objects restore --prefix /a", "etcd-dr keys"),
    ],
)
def test_mistake_is_rejected_with_advice(tmp_path, command, advice):
    result = CommandLine(tmp_path)(*shlex.split(command))

    assert result.status == 64
    assert advice in result.err


@pytest.mark.parametrize("verb", subcommands_of("keys"))
def test_suggested_commands_keep_connection_and_encryption_options_but_no_password(verb):
    completer = HintCompleter(
        {"endpoints": "http://etcd:2379", "user": "app:secret", "recipient": ["age1x"], "identity": ["a.key"]}
    )

    command = completer.complete_command(f"etcd-dr keys {verb} /a")

    assert (
        command == f"etcd-dr keys {verb} --endpoints http://etcd:2379 --user app --recipient age1x --identity a.key /a"
    )
