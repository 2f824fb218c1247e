"""Shell completion, with click's scripts and with the scripts that earlier releases printed."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pexpect
import pytest

from builders.command_line import CommandLine
from etcd_dr.cli.completion import complete

Captured = pytest.CaptureFixture[str]

LEGACY_BASH_SCRIPT = """\
_etcd_dr_completion() {
    local IFS=$'
'
    COMPREPLY=( $( env COMP_WORDS="${COMP_WORDS[*]}" \\
                   COMP_CWORD=$COMP_CWORD \\
                   _ETCD_DR_COMPLETE=complete_bash $1 ) )
    return 0
}

complete -o default -F _etcd_dr_completion etcd-dr
"""


def set_command_line(monkeypatch: pytest.MonkeyPatch, typed: str) -> None:
    line = f"etcd-dr {typed}"
    monkeypatch.setenv("COMP_WORDS", line)
    monkeypatch.setenv("COMP_CWORD", str(len(line.split()) - (not line.endswith(" "))))
    monkeypatch.setenv("_TYPER_COMPLETE_ARGS", line)


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("", ["status", "doctor", "snapshot"]),
        ("snap", ["snapshot"]),
        ("snapshot un", ["unpin", "undelete"]),
        ("restore x", []),
        ("keys ", ["list", "get", "history"]),
        ("keys ls --del", ["--deleted"]),
        ("keys restore --pr", ["--prefix", "--prune"]),
        ("config ", ["check", "show", "systemd-unit"]),
        ("completion ", ["bash", "zsh", "fish"]),
        ("snapshot download ", []),
        ("snapshots --lim", ["--limit"]),
        ("--store /x snapshot list --sto", ["--store"]),
        ("snapshot list --store /x --sto", []),
        ("recover run --recipient x --recipient", ["--recipient", "--recipients-file"]),
        ("recover run --method reb", ["rebuild"]),
        ("members --quiet -o ", ["table", "json", "yaml"]),
        ("members --output j", ["json"]),
        ("snapshot verify --level=co", ["consistent"]),
        ("members --store /ba", []),
        ("members d", ["defragment"]),
        ("snapshot list 'a b", []),
    ],
)
def test_current_and_legacy_scripts_get_the_same_suggestions(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, typed: str, expected: list[str]
) -> None:
    set_command_line(monkeypatch, typed)
    output = {}
    for instruction in ("bash_complete", "complete_bash", "complete_zsh"):
        assert complete(instruction) == 0
        output[instruction] = capsys.readouterr().out

    current = [line.removeprefix("plain,") for line in output["bash_complete"].split() if line.startswith("plain,")]
    assert current[:3] == expected
    assert output["complete_bash"].split() == current
    assert output["complete_zsh"].startswith(f'_arguments \'*: :(("{expected[0]}"' if expected else "_files")


def test_legacy_fish_script_gets_descriptions(monkeypatch: pytest.MonkeyPatch, capsys: Captured) -> None:
    set_command_line(monkeypatch, "snapshot un")
    monkeypatch.setenv("_TYPER_COMPLETE_FISH_ACTION", "get-args")

    assert complete("complete_fish") == 0
    assert capsys.readouterr().out.startswith("unpin\tRemove the pin from")


@pytest.mark.parametrize(("typed", "status"), [("snapshot un", 0), ("snapshot download ", 1)])
def test_exit_status_for_the_legacy_fish_script_indicates_suggestions(
    monkeypatch: pytest.MonkeyPatch, typed: str, status: int
) -> None:
    set_command_line(monkeypatch, typed)
    monkeypatch.setenv("_TYPER_COMPLETE_FISH_ACTION", "is-args")

    assert complete("complete_fish") == status


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_script_is_printed_for_the_specified_or_current_shell(tmp_path: Path, capsys: Captured, shell: str) -> None:
    """Users also have `eval "$(_ETCD_DR_COMPLETE=source_bash etcd-dr)"` in their shell profiles."""
    cli = CommandLine(tmp_path)
    script = cli("completion", shell).out

    assert f"_ETCD_DR_COMPLETE={shell}_complete" in script
    assert cli("completion", environment={"SHELL": f"/usr/bin/{shell}"}).out == script
    assert "etcd-dr completion bash" in cli("completion").err
    assert complete(f"source_{shell}") == 0
    assert capsys.readouterr().out == script


@pytest.mark.parametrize(
    "script",
    [
        pytest.param("source <(etcd-dr completion bash)", id="current"),
        pytest.param(
            LEGACY_BASH_SCRIPT, id="legacy", marks=pytest.mark.suite("integration")
        ),  # Each tab starts etcd-dr.
    ],
)
def test_tab_completes_commands_options_values_and_files_in_bash(tmp_path: Path, script: str) -> None:
    (tmp_path / "authority.crt").touch()
    (tmp_path / "bashrc").write_text(f"{script}\nPS1='ready> '\n")
    environment = {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}", "TERM": "dumb", "HOME": str(tmp_path)}
    arguments = ["--noprofile", "--rcfile", "bashrc", "-i"]

    with pexpect.spawn("bash", arguments, cwd=tmp_path, env=environment, encoding="utf-8", timeout=60) as bash:
        bash.expect_exact("ready> ")
        bash.send("etcd-dr reco\tpl\t--meth\treb\t--cacert auth\t")

        bash.expect_exact("etcd-dr recover plan --method rebuild --cacert authority.crt")
