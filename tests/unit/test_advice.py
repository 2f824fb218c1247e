"""The check that `CommandLine` applies to printed advice detects each kind of fault, and the completer satisfies it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.advice import Run, advice_problems
from builders.command_line import CommandLine
from builders.file_writes import overwritten_files
from etcd_dr.cli.command_table import RUNNABLE_COMMANDS
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.domain.nodes.report import NodeReport, UnmetNeeds
from etcd_dr.domain.recovery.checks.blockers import describe_unmet_needs
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase

OPTIONS = {"cluster": "prod", "store": "/b", "ssh_node": "cp1", "identity": "key", "recipient": "age1x"}


@pytest.mark.parametrize(
    ("advice", "run", "problem"),
    [
        ("Run:\n  etcd-dr restore --method rebuild", Run("status"), "does not parse"),
        ("Run:\n  etcd-dr snapshot repair", Run("status"), "does not parse"),
        ("Run:\n  etcd-dr status repair", Run("status"), "does not parse"),
        ("Run:\n  true && etcd-dr upgrade check", Run("status"), "does not parse"),
        ("Run:\n  etcd-dr drill run", Run("status", ["store"]), "lacks --store"),
        ("Run:\n  etcd-dr snapshot list", Run("status", ["cluster"]), "lacks --cluster"),
        ("Run:\n  etcd-dr doctor", Run("status", ["talos_nodes"]), "lacks --talos-nodes"),
        ("Run:\n  etcd-dr restore", Run("status", ["identity"]), "lacks --identity"),
        ("Run:\n  etcd-dr snapshot list", Run("status", is_configured=False), "lacks --store"),
        ("Run:\n  etcd-dr snapshot save --store /b", Run("status", is_configured=False), "lacks --recipient"),
        ("If a node has the data, use --method rebuild.", Run("restore"), "restore has no --method"),
        ("Run:\n  kubectl get secrets -A -o yaml > secrets.yaml", Run("status"), "can overwrite secrets.yaml"),
    ],
)
def test_detects_the_fault_in_text_and_in_json(advice: str, run: Run, problem: str) -> None:
    document = json.dumps({"error": {"next_step": advice}})

    for output in (advice, document, f"a note\n{document}\n"):
        [detected] = advice_problems(output, run)
        assert detected.startswith(problem)


@pytest.mark.parametrize(
    "advice",
    [
        "Run:\n  etcd-dr snapshot list \\\n    --store /b | head",
        "Run:\n  etcd-dr docs outage",
        "Run `etcd-dr recover plan` with --method rebuild.",
        "Restart etcd with --snapshot-count=1.",
        "To continue, add --allow-data-loss.",
    ],
)
def test_accepts_working_advice(advice: str) -> None:
    assert advice_problems(advice, Run("restore", ["store"])) == []


@pytest.mark.parametrize(
    "command",
    [
        "cat a >b",
        "(set -C; cat a >| b)",
        "ssh cp1 'sudo mv a b'",
        "mv -n x y && cp -a a b",
        "cat a | sudo tee b",
        "openssl pkey -in a -out b",
        "age -o b a",
        "tar -czf b a",
        "etcdctl snapshot save b",
        "etcd-dr snapshot download --to b --overwrite",
    ],
)
def test_command_can_overwrite_a_file(command: str) -> None:
    assert overwritten_files(command) == ["b"]


@pytest.mark.parametrize(
    "command", ["cat a >> b 2>/dev/null", "(set -C; cat a > b)", "mv -n a b", "cp a NEW-FILE", 'ls > "$(mktemp b.XXX)"']
)
def test_command_keeps_existing_files(command: str) -> None:
    assert overwritten_files(command) == []


def test_every_run_is_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cli = CommandLine(tmp_path)
    monkeypatch.setattr(HintCompleter, "complete_command", lambda _, line: line)

    with pytest.raises(AssertionError, match="lacks --store"):
        cli("snapshot", "show", "?", "--store", cli.store)


@pytest.mark.parametrize("options", [OPTIONS, {"store": "/b"}, {}], ids=["all options", "store", "no options"])
def test_every_command_is_completed_with_the_options_that_it_needs(options: dict[str, str]) -> None:
    completer = HintCompleter(options, has_configuration=False)
    run = Run("status", options, is_configured=False)

    for name in RUNNABLE_COMMANDS:
        lines = [completer.complete_command(f"etcd-dr {name}{required}") for required in ("", " 1", " --to 1")]
        assert [] in [advice_problems(line, run) for line in lines], lines[0]
        assert completer.complete_command(lines[0]) == lines[0]


@pytest.mark.parametrize("command", [["status"], ["status", "readiness"]])
def test_drill_of_an_encrypted_store_gets_a_placeholder_for_the_key(tmp_path: Path, command: list[str]) -> None:
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    cli("config", "keygen", "--to", tmp_path / "key")
    recipient = cli("config", "keygen", "--show-public-key", tmp_path / "key").out.strip()
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
    cli("snapshot", "import", tmp_path / "etcd.db", "--recipient", recipient)

    assert "etcd-dr drill run --identity KEYFILE" in cli(*command, "-o", "json").out
    assert "KEYFILE" not in cli(*command, "-o", "json", "--identity", tmp_path / "key").out


def test_labels_and_plans_in_a_result_are_not_completed() -> None:
    fields = {"labels": {"command": "etcd-dr restore"}, "plan": {"because": ["Run:\n  etcd-dr restore"]}}

    assert HintCompleter(OPTIONS).complete_document(fields) == fields


def test_directory_with_a_space_is_one_argument() -> None:
    [check] = describe_unmet_needs(NodeReport(name="cp1", addresses=None), UnmetNeeds(directories=("/mnt/etcd data",)))

    assert "findmnt -T '/mnt/etcd data'" in check.next_step
