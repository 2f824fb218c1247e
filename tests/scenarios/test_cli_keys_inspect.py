"""`keys list`, `get`, `history` and `diff` on a snapshot file, with no etcd running."""

from __future__ import annotations

import io
import shlex
from base64 import b64decode, b64encode
from pathlib import Path

import pytest

from builders.command_line import CommandLine, FakeStream
from etcd_dr.cli.process import Process
from etcd_dr.cli.program import run
from etcd_dr.hints import hint_commands
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory
from scenarios.documented_json import differences, examples

BINARY_KEY = b"/bin/\x1b[2J\xff\n"
ESCAPED_KEY = r"/bin/\x1b[2J\xff\x0a"
BINARY_VALUE = bytes(range(256))
SECRET = b"password: hunter2"
BEFORE_CHANGES = 3


class Terminal(io.BytesIO):
    def isatty(self) -> bool:
        return True


def save(history: EtcdHistory, name: str) -> None:
    Path(name).write_bytes(BoltFile(history.buckets(), Shape(page_size=4096)).snapshot_bytes())


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """A command line in a directory with old.db, and with new.db, in which keys were changed and deleted."""
    monkeypatch.chdir(tmp_path)
    history = EtcdHistory()
    history.transact([(key, SECRET) for key in (b"/app/config", b"/app/routes/1", b"/app/routes/2", b"/app/same")])
    assert history.put(BINARY_KEY, BINARY_VALUE) == BEFORE_CHANGES
    save(history, "old.db")
    history.delete(BINARY_KEY)
    history.put(b"/app/config", SECRET + b"\nport: 80")
    history.put(b"/app/leader", b"node1", lease=0xABC)
    history.transact([(b"/app/routes/1", None), (b"/app/routes/2", None)])
    save(history, "new.db")
    return CommandLine(tmp_path)


def print_value_only(key: str, stdout: io.BytesIO) -> tuple[int, bytes, str]:
    stderr = FakeStream()
    process = Process({}, FakeStream(), io.TextIOWrapper(stdout, encoding="utf-8"), stderr, ())
    status = run(["keys", "get", key, "--escaped", "--from", "old.db", "--print-value-only"], process)
    return status, stdout.getvalue(), stderr.getvalue()


def test_list_names_the_source_and_shows_only_the_prefix(cli: CommandLine) -> None:
    result = cli("keys", "list", "--prefix", "/app/", "--from", "new.db")

    headline, _, *rows = result.out.splitlines()
    assert "new.db, revision 7" in headline
    assert [row.split() for row in rows] == [
        ["/app/config", "5", "26", "B", "-"],
        ["/app/leader", "6", "5", "B", "0000000000000abc"],
        ["/app/same", "2", "17", "B", "-"],
    ]


def test_long_listing_is_one_valid_json_document(cli: CommandLine) -> None:
    keys = [b"/many/%03d" % number for number in range(100)]
    history = EtcdHistory()
    history.transact([(key, b"") for key in keys])
    save(history, "many.db")

    document = cli("keys", "list", "--all", "--from", "many.db", "--show-values", "-o", "json").document

    assert [(b64decode(kv["key"]), kv["value"]) for kv in document["kvs"]] == [(key, "") for key in keys]


@pytest.mark.parametrize("output", ["table", "json", "yaml"])
@pytest.mark.parametrize(
    "command", ["list --all", "list --all --deleted", "history /app/config", "diff --all --at-revision 3"]
)
def test_values_are_printed_only_on_request(cli: CommandLine, command: str, output: str) -> None:
    arguments = ["keys", *command.split(), "--from", "new.db", "-o", output]
    secret = (SECRET if output == "table" else b64encode(SECRET)).decode()

    hidden = cli(*arguments)
    shown = cli(*arguments, "--show-values")

    assert hidden.status == 0
    assert secret not in hidden.out + hidden.err
    assert secret in shown.out


@pytest.mark.parametrize(
    "command",
    [
        "list --from old.db",
        "list --from old.db --show-values",
        "list --from new.db --deleted",
        "list --from new.db --deleted --show-values",
        "get --from old.db",
        "get --from new.db",
        "get --from old.db --before-deletion",
        "history --from new.db --show-values",
        "diff --from old.db --to new.db",
        "diff --from new.db --to new.db",
    ],
)
def test_binary_data_is_escaped_in_results_errors_and_hints(cli: CommandLine, command: str) -> None:
    result = cli("keys", *command.split(), BINARY_KEY.decode(errors="surrogateescape"))

    text = result.out + result.err
    assert ESCAPED_KEY in text
    assert text.replace("\n", "").isprintable()


def test_get_encodes_the_key_and_value_in_base64(cli: CommandLine) -> None:
    [kv] = cli("keys", "get", ESCAPED_KEY, "--escaped", "--from", "old.db", "-o", "json").document["kvs"]

    assert b64decode(kv["key"]) == BINARY_KEY
    assert b64decode(kv["value"]) == BINARY_VALUE
    assert kv["mod_revision"] == 3


@pytest.mark.usefixtures("cli")
@pytest.mark.parametrize(
    ("key", "stdout", "value"),
    [(ESCAPED_KEY, io.BytesIO, BINARY_VALUE), ("/app/config", Terminal, SECRET)],
    ids=["pipe", "terminal"],
)
def test_print_value_only_writes_the_exact_bytes(key, stdout, value) -> None:
    status, written, _ = print_value_only(key, stdout())

    assert status == 0
    assert written == value


@pytest.mark.usefixtures("cli")
def test_print_value_only_does_not_send_control_sequences_to_a_terminal() -> None:
    status, written, error = print_value_only(ESCAPED_KEY, Terminal())

    assert status == 64
    assert written == b""
    assert "--print-value-only > NEW-FILE" in error


@pytest.mark.parametrize(
    "command",
    [
        "get --from old.db",
        "get --from new.db --before-deletion",
        "history --from old.db",
        "diff --from old.db --to new.db",
    ],
)
def test_prefix_given_as_a_key_gets_a_command_that_lists_the_prefix(cli: CommandLine, command: str) -> None:
    error = cli("keys", *command.split(), "/app/routes/", "-o", "json").error

    [suggestion] = hint_commands(error["next_step"])
    assert error["code"] == "keys.not_found"
    assert cli(*shlex.split(suggestion)[1:], "-o", "json").document["count"] == 2


def test_get_of_a_deleted_key_points_to_its_history(cli: CommandLine) -> None:
    error = cli("keys", "get", "/app/routes/1", "--from", "new.db", "-o", "json").error

    assert hint_commands(error["next_step"]) == ["etcd-dr keys history /app/routes/1 --from new.db"]


def test_each_deletion_gets_a_restore_command_for_its_own_keys(cli: CommandLine) -> None:
    arguments = ["keys", "list", "--all", "--deleted", "--from", "new.db"]

    document = cli(*arguments, "-o", "json").document

    routes, binary = (deletion["restore_command"] for deletion in document["deletions"])
    file = cli.directory / "new.db"
    assert routes == f"etcd-dr keys restore --prefix /app/routes/ --from {file} --at-revision 6"
    assert binary == f"etcd-dr keys restore '{ESCAPED_KEY}' --escaped --from {file} --at-revision 3"
    assert document["deleted"][0]["prev_kv"]["value_size_bytes"] == len(SECRET)
    assert routes in cli(*arguments).out


def test_large_deletion_is_not_hidden_by_many_later_ones(cli: CommandLine) -> None:
    history = EtcdHistory()
    keys = [b"/large/%d" % number for number in range(10)]
    history.transact([(key, b"") for key in keys])
    history.transact([(key, None) for key in keys])
    for number in range(8):
        pair = [b"/small/%d/a" % number, b"/small/%d/b" % number]
        history.transact([(key, b"") for key in pair])
        history.transact([(key, None) for key in pair])
    save(history, "busy.db")

    result = cli("keys", "list", "--all", "--deleted", "--from", "busy.db")

    assert "keys restore --prefix /large/" in result.out
    assert "keys restore --prefix /small/7/" in result.out
    assert "4 other deletions" in result.out


@pytest.mark.parametrize(
    ("flags", "expected"),
    [([], [("delete", 7), ("put", 2)]), (["--limit", "1"], [("delete", 7)]), (["--at-revision", "6"], [("put", 2)])],
)
def test_history_lists_writes_and_deletions_newest_first(cli: CommandLine, flags: tuple[str, ...], expected) -> None:
    document = cli("keys", "history", "/app/routes/1", "--from", "new.db", *flags, "-o", "json").document

    assert [(event["type"], event["kv"]["mod_revision"]) for event in document["events"]] == expected
    assert document["is_truncated"] == ("--limit" in flags)


@pytest.mark.parametrize("sources", ["--from old.db --to new.db", f"--from new.db --at-revision {BEFORE_CHANGES}"])
def test_diff_works_without_etcd(cli: CommandLine, sources: str) -> None:
    document = cli("keys", "diff", "--prefix", "/app/", *sources.split(), "-o", "json").document

    assert document["counts"] == {"created": 1, "changed": 1, "deleted": 2, "unchanged": 1}
    assert [entry["state"] for entry in document["differences"]] == ["changed", "created", "deleted", "deleted"]


def test_diff_of_a_single_key_prints_a_line_diff(cli: CommandLine) -> None:
    result = cli("keys", "diff", "/app/config", "--from", "old.db", "--to", "new.db")

    assert "\n password: hunter2\n+port: 80\n" in result.out


def test_diff_of_one_file_without_etcd_explains_how_to_compare(cli: CommandLine) -> None:
    result = cli("keys", "diff", "--all", "--from", "old.db")

    assert result.status == 64
    assert "--to SNAPSHOT" in result.err


@pytest.mark.parametrize(
    "command", ["list", "list --deleted", "show /app/config", "restore -n app --kubeconfig missing.conf"]
)
def test_objects_commands_point_to_keys_on_a_plain_etcd(cli: CommandLine, command: str) -> None:
    result = cli("objects", *command.split(), "--from", "new.db")

    assert "etcd-dr keys list" in result.err


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("keys list", "--all --show-values"),
        ("keys list --deleted", "--all --show-values"),
        ("keys get", "/app/config"),
        ("keys history", "/app/config --show-values"),
        ("keys diff", "/app/config --at-revision 3"),
    ],
)
def test_json_output_has_the_documented_keys(cli: CommandLine, name: str, arguments: str) -> None:
    result = cli(*name.split(), *arguments.split(), "--from", "new.db", "-o", "json")

    assert list(differences(examples()[name], result.document)) == []
