"""The words of a command line: options anywhere, and what people type who know etcdctl, restic or velero."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr import __version__
from etcd_dr.cli.output import OutputFormat
from etcd_dr.cli.usage import OPTION_HINTS
from etcd_dr.command_aliases import ALIASES, COMMAND_HINTS
from etcd_dr.command_parser import ParseState
from etcd_dr.commands import ROOT, GlobalOptions
from etcd_dr.errors import UsageError
from fakes.loopback import closed_port


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


@pytest.mark.parametrize("said", ALIASES)
def test_what_only_looks_is_done_at_once(cli: CommandLine, said: str) -> None:
    """The same as the command of ours: here, that no store or no member is known."""
    habit, ours = cli(*said.split(), "--cluster", "-w", "json"), cli(*ALIASES[said].split(), "-w", "json")

    assert (habit.status, habit.err) == (ours.status, ours.err)
    assert any(word in habit.err for word in ("endpoints", "store", "configuration", "KEY"))


LISTS = ("snapshots", "snapshot list", "get snapshot", "describe backup", "snapshot get")
HABITS = {
    **{f"{said} latest --store s": "snapshot show latest --store s" for said in LISTS},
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


@pytest.mark.parametrize("said", HABITS)
def test_habit_means_what_it_means_elsewhere(cli: CommandLine, monkeypatch: pytest.MonkeyPatch, said: str) -> None:
    monkeypatch.chdir(cli.directory)
    Path("s").mkdir(mode=0o700)

    assert cli(*said.split()) == cli(*HABITS[said].split())


OTHER_MEANINGS = {
    "snapshot list -o name": "-o json | jq",
    "snapshot status x.db -w fields": "-o json | jq",
    "snapshot list -n kube-system": "--limit 5",
    "snapshot fetch latest x.db": "--to FILE",
    "members --endpoints http://a:1 http://b:1": "--endpoints URL,URL",
    "snapshot fetch -o x.db": "--to FILE",
    "snapshot fetch --target x.db": "--to FILE",
    "snapshot delete latest -f": "--force",
    "config check -f x.yaml": "--config FILE",
    "snapshots --tag x": "--cluster NAME",
    "version --client": "Omit this option",
    "restore -n shop": "etcd-dr objects restore -n NAMESPACE --before-deletion",
    "members -n kube-system": "--nodes IPS",
    "members -A": "kubectl -n NAMESPACE exec deployment/etcd-dr -- etcd-dr health",
    "recover hold --kubeconfig x": "--pods-kubeconfig FILE",
    "-n shop objects list": "after the command name `objects list`",
    "--limit 3 snapshots": "after the command name `snapshot list`",
    "-v snapshot list": "--log-level debug",
    "restore -v": "use --verbose",
    "-n kube-system snapshot list": "kubectl -n NAMESPACE exec",
    "-n 3 snapshot list": "after the command name `snapshot list`",
    "report -n etcd-dr": "kubectl -n NAMESPACE exec",
    "members --endpoints=http://a:1 http://b:1": "--endpoints URL,URL",
    "restore latest --target x": "etcd-dr snapshot fetch --to FILE",
    "restore x.db --data-dir new": "etcd-dr snapshot fetch --to FILE",
    "snapshot fetch -o name.db": "--to FILE",
    "snapshot fetch --to x.db -f": "--overwrite",
    "snapshot save -o x.db": "etcd-dr snapshot save FILE",
    "snapshot prune --host x": "--cluster NAME",
    "report --target x": "--to DIRECTORY",
    "recover plan -o plan.json": "-o json > FILE",
    "keygen -t ed25519": "--signing",
    "snapshots --password-file x --endpoints http://a:1": "--identity FILE",
}


@pytest.mark.parametrize("said", OTHER_MEANINGS)
def test_what_means_something_else_elsewhere_is_answered_with_what_to_write(cli: CommandLine, said: str) -> None:
    answer = cli(*said.split())

    assert answer.status == UsageError.exit_status
    assert OTHER_MEANINGS[said] in answer.err.partition("next: ")[2]


@pytest.mark.parametrize("said", COMMAND_HINTS)
def test_what_changes_something_is_answered_with_the_way_to_do_it(cli: CommandLine, said: str) -> None:
    answer = cli(*said.split(), "x.db", "--data-dir", "new")

    assert answer.status == UsageError.exit_status
    assert answer.err.startswith(f"error: {said}: no such command\n  next: ")
    assert "etcd-dr " in answer.err.partition("next: ")[2]


@pytest.mark.parametrize("said", OPTION_HINTS)
def test_option_of_etcdctl_that_is_none_here_is_answered_with_what_to_say(cli: CommandLine, said: str) -> None:
    for words, command in (((f"{said}=x", "members"), "etcd-dr"), (("members", said), "etcd-dr members")):
        answer = cli(*words)

        assert answer.status == UsageError.exit_status
        assert answer.err == f"error: {said}: no such option for '{command}'\n  next: {OPTION_HINTS[said]}\n"


@pytest.mark.parametrize(
    "words",
    [
        "snapshot list --limit x",
        "snapshot list -n 0",
        "objects history deployment/web --limit x",
        "objects show deployment/web -A",
        "objects list --kubeconfig x",
        "objects list -n",
        "request snapshot -A",
        "keygen -n x",
        "objects history deployment/web --limit x -n shop",
        "snapshot fetch latest extra --to=x.db",
        "recover run -f",
        "members --client",
        "members --tag x",
        "members -o xml",
        "health extra",
        "snapshot fetch latest extra --to x.db",
    ],
)
def test_hint_for_another_tool_is_not_given_where_it_does_not_apply(cli: CommandLine, words: str) -> None:
    text = cli(*words.split()).err.partition("next: ")[2]

    assert re.fullmatch(r"For usage, run:\n +etcd-dr [a-z ]+ --help\n", text)


def test_nearest_word_wins_and_lists_add_up() -> None:
    earlier = GlobalOptions(store="/a", recipient=["one"], output=OutputFormat.JSON, no_encryption=True)

    options = GlobalOptions(store="/b", recipient=["two"]).merged_with(earlier)

    assert (options.store, options.recipient) == ("/b", ["one", "two"])
    assert (options.output, options.no_encryption) == (OutputFormat.JSON, True)


def test_form_of_the_answer_may_be_asked_for_anywhere(cli: CommandLine) -> None:
    """As cobra's persistent flags, which etcdctl's users know, and with etcdctl's own name for it."""
    for words in ("--output json version", "version -w json", "--write-out=json version", "-o yaml version -o json"):
        assert cli(*words.split()).document["version"] == __version__
    assert cli("version", "-o", "yaml").out.startswith("version: ")


def test_errors_follow_the_form_of_the_answer(cli: CommandLine) -> None:
    """On standard error alone, and also where the words could not be read as a whole."""
    for words in ("-o json snapshot show", "snapshot show --write-out=json"):
        done = cli(*words.split(), "--store", cli.store)
        assert (done.status, done.out, done.error["code"]) == (66, "", "snapshot.not_found")
    assert cli("members", "--nonsense", "-o", "json").error["code"] == "usage"


def test_endpoints_may_be_repeated_or_separated_by_commas(cli: CommandLine) -> None:
    """As etcdctl has it; those before the command's name are a default that those behind it replace."""
    with closed_port() as one, closed_port() as two, closed_port() as other:
        default, *said = (f"http://127.0.0.1:{port}" for port in (other, one, two))

        for words in ([said[0], "--endpoints", said[1]], [",".join(said)]):
            done = cli("--endpoints", default, "members", "--endpoints", *words, "-o", "json")
            assert [member["endpoint"] for member in done.document["members"]] == said


@pytest.mark.parametrize("verb", ["run", "resume", "abort"])
@pytest.mark.parametrize("option", ["--insecure-skip-tls-verify", "--insecure-skip-tls-verify=true"])
def test_recovery_is_not_carried_out_with_members_that_nobody_checks(cli: CommandLine, verb: str, option: str) -> None:
    """An impostor could have it give up a good member. Nobody is asked anything before that is said."""
    done = cli("recover", verb, "--endpoints", "https://localhost:2379", option, stdin="")

    assert (done.status, "--cacert FILE" in done.err) == (64, True)
    assert "etcd-dr recover assess --endpoints https://localhost:2379 --insecure-skip-tls-verify" in done.err


MISTYPED = {
    "snapshot lst": "Did you mean 'list'?",
    "helth": "Did you mean 'health'?",
    "snapshot": "missing command",
    "snapshot fetch": "no destination was specified",
    "snapshot status": "missing argument 'FILE'",
    "snapshot list --limit 0": "--limit",
    "snapshot list --limit many": "--limit",
    "snapshot list --limit \N{ARABIC-INDIC DIGIT THREE}": "valid integer",
    "request snapshot --timeout nan": "must be at least 1",
    "version too many": "unexpected extra argument",
    "members too many": "no such command 'too'",
    "members --output xml": "'xml' is not one of",
    "members --log-level loud": "'loud' is not one of",
    "members --store": "--store",
}


@pytest.mark.parametrize("said", MISTYPED)
def test_mistyped_command_line_is_a_usage_error_that_names_the_help(cli: CommandLine, said: str) -> None:
    done = cli(*said.split())

    assert (done.status, done.err[:7], "--help" in done.err) == (64, "error: ", True)
    assert MISTYPED[said].lower() in done.err.lower()


def test_file_to_write_may_be_a_link_that_leads_nowhere_yet(tmp_path: Path) -> None:
    """Only a file that is there has to be readable."""
    (tmp_path / "key").symlink_to(tmp_path / "later")

    _, options = ROOT.parse(["keygen", "--to", str(tmp_path / "key")], ParseState())

    assert options.file == tmp_path / "key"
