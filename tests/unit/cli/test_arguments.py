"""Tests argument parsing, including the aliases and hints for users of etcdctl, restic and Velero."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from builders.command_line import CommandLine, parse_command_line
from etcd_dr import __version__
from etcd_dr.cli.aliases import ALIASES, COMMAND_HINTS
from etcd_dr.cli.output import OutputFormat
from etcd_dr.cli.usage import OPTION_HINTS
from etcd_dr.errors import UsageError
from fakes.loopback import closed_port


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


@pytest.mark.parametrize("alias", ALIASES)
def test_read_only_alias_runs_the_equivalent_command(cli: CommandLine, alias: str) -> None:
    """No store or endpoint is configured, so both commands fail with the same error."""
    alias_result = cli(*alias.split(), "--cluster", "-w", "json")
    command_result = cli(*ALIASES[alias].split(), "-w", "json")

    assert alias_result.status == command_result.status
    assert alias_result.err == command_result.err
    assert any(word in alias_result.err for word in ("endpoints", "store", "configuration", "KEY"))


LIST_COMMANDS = ("snapshots", "snapshot list", "get snapshot", "describe backup", "snapshot get")
EQUIVALENT_COMMANDS = {
    **{f"{command_line} latest --store s": "snapshot show latest --store s" for command_line in LIST_COMMANDS},
    **dict.fromkeys(("--version", "-V", "-v"), "version"),
    "--version -o json": "version -o json",
    "--repo s snapshots --latest 1": "snapshot list --store s --limit 1",
    "snapshots -r=s --latest=1": "snapshot list --store=s --limit=1",
    "snapshot list -o=json --store s": "snapshot list -o json --store s",
    "snapshot --store s list -o JSON": "snapshot list -o json --store s",
    "get snapshots -o wide --store s": "snapshot list --store s",
    "endpoint status --cluster=true": "members",
    "members --trusted-ca-file ca.crt": "members --cacert ca.crt",
    "snapshot delete latest --dry-run=client --store s": "snapshot delete latest --dry-run --store s",
}


@pytest.mark.parametrize("command_line", EQUIVALENT_COMMANDS)
def test_accepts_the_syntax_of_other_tools(
    cli: CommandLine, monkeypatch: pytest.MonkeyPatch, command_line: str
) -> None:
    monkeypatch.chdir(cli.directory)
    Path("s").mkdir(mode=0o700)

    assert cli(*command_line.split()) == cli(*EQUIVALENT_COMMANDS[command_line].split())


EXPECTED_HINTS = {
    "snapshot list -o name": "-o json | jq",
    "snapshot status x.db -w fields": "-o json | jq",
    "snapshot list -n kube-system": "--limit 5",
    "snapshot download latest x.db": "--to FILE",
    "members --endpoints http://a:1 http://b:1": "--endpoints URL,URL",
    "snapshot download -o x.db": "--to FILE",
    "snapshot download --target x.db": "--to FILE",
    "snapshot delete latest -f": "--force",
    "config check -f x.yaml": "--config FILE",
    "snapshots --tag x": "--cluster NAME",
    "version --client": "Omit this option",
    "restore -n shop": "etcd-dr objects restore -n NAMESPACE --before-deletion",
    "members -n kube-system": "--talos-nodes IPS",
    "members -A": "kubectl -n NAMESPACE exec deployment/etcd-dr -- etcd-dr status",
    "recover block-pods --kubeconfig x": "--pods-kubeconfig FILE",
    "-n shop objects list": "after the command name `objects list`",
    "--limit 3 snapshots": "after the command name `snapshot list`",
    "-v snapshot list": "--log-level debug",
    "restore -v": "use --verbose",
    "-n kube-system snapshot list": "kubectl -n NAMESPACE exec",
    "-n 3 snapshot list": "after the command name `snapshot list`",
    "report -n etcd-dr": "kubectl -n NAMESPACE exec",
    "members --endpoints=http://a:1 http://b:1": "--endpoints URL,URL",
    "restore latest --target x": "etcd-dr snapshot download --store STORE --to FILE",
    "restore x.db --data-dir new": "etcd-dr snapshot download --store STORE --to FILE",
    "snapshot download -o name.db": "--to FILE",
    "snapshot download --to x.db -f": "--overwrite",
    "snapshot save -o x.db": "etcd-dr snapshot save FILE",
    "snapshot prune --host x": "--cluster NAME",
    "report --target x": "--to DIRECTORY",
    "recover plan -o plan.json": "-o json > NEW-FILE",
    "keygen -t ed25519": "--signing",
    "snapshots --password-file x --endpoints http://a:1": "--identity FILE",
}


@pytest.mark.parametrize("command_line", EXPECTED_HINTS)
def test_unsupported_syntax_of_other_tools_gets_a_hint(cli: CommandLine, command_line: str) -> None:
    result = cli(*command_line.split())

    assert result.status == UsageError.exit_status
    assert EXPECTED_HINTS[command_line] in result.err.partition("next: ")[2]


@pytest.mark.parametrize("command_line", COMMAND_HINTS)
def test_modifying_command_of_another_tool_is_rejected_with_a_hint(cli: CommandLine, command_line: str) -> None:
    result = cli(*command_line.split(), "x.db", "--data-dir", "new")

    assert result.status == UsageError.exit_status
    assert result.err.startswith(f"error: {command_line}: no such command\n  next: ")
    assert "etcd-dr " in result.err.partition("next: ")[2]


@pytest.mark.parametrize("option", OPTION_HINTS)
def test_unsupported_etcdctl_option_is_rejected_with_a_hint(cli: CommandLine, option: str) -> None:
    for args, command in (((f"{option}=x", "members"), "etcd-dr"), (("members", option), "etcd-dr members")):
        result = cli(*args)

        assert result.status == UsageError.exit_status
        assert result.err == f"error: {option}: no such option for '{command}'\n  next: {OPTION_HINTS[option]}\n"


@pytest.mark.parametrize(
    "command_line",
    [
        "snapshot list --limit x",
        "snapshot list -n 0",
        "objects history deployment/web --limit x",
        "objects show deployment/web -A",
        "objects list --kubeconfig x",
        "objects list -n",
        "operator request snapshot -A",
        "version -n x",
        "objects history deployment/web --limit x -n shop",
        "snapshot download latest extra --to=x.db",
        "recover run -f",
        "members --client",
        "members --tag x",
        "members -o xml",
        "health extra",
        "snapshot download latest extra --to x.db",
    ],
)
def test_other_usage_errors_get_only_the_generic_hint(cli: CommandLine, command_line: str) -> None:
    text = cli(*command_line.split()).err.partition("next: ")[2]

    assert re.fullmatch(r"For usage, run:\n +etcd-dr [a-z ]+ --help\n", text)


def test_later_options_override_earlier_ones_and_lists_are_concatenated() -> None:
    earlier = "--store /a --recipient one -o json --no-encryption --endpoints a"
    later = "--store /b --recipient two --endpoints b --endpoints c"

    options = parse_command_line(*f"{earlier} snapshot list {later}".split()).global_options

    assert options.store == "/b"
    assert options.endpoints == "b,c"
    assert options.recipient == ["one", "two"]
    assert options.output == OutputFormat.JSON
    assert options.no_encryption


def test_output_format_can_be_specified_in_any_position(cli: CommandLine) -> None:
    """This matches etcdctl, whose --write-out option is a persistent Cobra flag."""
    for command_line in (
        "--output json version",
        "version -w json",
        "--write-out=json version",
        "-o yaml version -o json",
    ):
        assert cli(*command_line.split()).document["version"] == __version__
    assert cli("version", "-o", "yaml").out.startswith("version: ")


def test_errors_use_the_requested_output_format(cli: CommandLine) -> None:
    """Errors go only to stderr. The format applies even if the other arguments cannot be parsed."""
    for command_line in ("-o json snapshot show", "snapshot show --write-out=json"):
        result = cli(*command_line.split(), "--store", cli.store)
        assert result.status == 66
        assert result.out == ""
        assert result.error["code"] == "snapshot.not_found"
    assert cli("members", "--nonsense", "-o", "json").error["code"] == "usage"


def test_endpoints_may_be_repeated_or_separated_by_commas(cli: CommandLine) -> None:
    """This matches etcdctl. Endpoints after the command name replace the endpoints before it."""
    with closed_port() as first, closed_port() as second, closed_port() as other:
        default, *endpoints = (f"http://127.0.0.1:{port}" for port in (other, first, second))

        for args in ([endpoints[0], "--endpoints", endpoints[1]], [",".join(endpoints)]):
            result = cli("--endpoints", default, "members", "--endpoints", *args, "-o", "json")
            assert [member["endpoint"] for member in result.document["members"]] == endpoints


@pytest.mark.parametrize("verb", ["run", "resume", "abort"])
@pytest.mark.parametrize("option", ["--insecure-skip-tls-verify", "--insecure-skip-tls-verify=true"])
def test_recovery_rejects_disabled_tls_verification(cli: CommandLine, verb: str, option: str) -> None:
    """An impostor could make the recovery discard a healthy member. The check precedes any request or prompt."""
    result = cli("recover", verb, "--endpoints", "https://localhost:2379", option, stdin="")

    assert result.status == 64
    assert "--cacert FILE" in result.err
    assert "etcd-dr recover assess --endpoints https://localhost:2379 --insecure-skip-tls-verify" in result.err


USAGE_ERRORS = {
    "snapshot lst": "Did you mean 'list'?",
    "helth": "Did you mean 'status health'?",
    "snapshot": "missing command",
    "snapshot download": "no destination was specified",
    "snapshot status": "missing argument 'FILE'",
    "snapshot list --limit 0": "--limit",
    "snapshot list --limit many": "--limit",
    "snapshot list --limit \N{ARABIC-INDIC DIGIT THREE}": "valid integer",
    "operator request snapshot --timeout nan": "must be at least 1",
    "version too many": "unexpected extra argument",
    "members too many": "no such command 'too'",
    "members --output xml": "'xml' is not one of",
    "members --log-level loud": "'loud' is not one of",
    "members --store": "--store",
}


@pytest.mark.parametrize("command_line", USAGE_ERRORS)
def test_usage_error_states_the_cause_and_refers_to_the_help(cli: CommandLine, command_line: str) -> None:
    result = cli(*command_line.split())

    assert result.status == 64
    assert result.err.startswith("error: ")
    assert "--help" in result.err
    assert USAGE_ERRORS[command_line].lower() in result.err.lower()


def test_output_path_can_be_a_dangling_symlink(tmp_path: Path) -> None:
    """Only an existing file has to be readable."""
    (tmp_path / "key").symlink_to(tmp_path / "later")

    parsed = parse_command_line("config", "keygen", "--to", str(tmp_path / "key"))

    assert parsed.values["file"] == tmp_path / "key"


@pytest.mark.parametrize(
    ("value", "message"),
    [("soon", "invalid duration 'soon'"), ("0s", "longer than 0 s"), ("11m", "at most 10 min")],
)
def test_rejects_a_duration_that_is_invalid_or_out_of_range(cli: CommandLine, value: str, message: str) -> None:
    result = cli("doctor", "--timeout", value)

    assert result.status == 3
    assert message in result.err
    assert "--timeout" in result.err
