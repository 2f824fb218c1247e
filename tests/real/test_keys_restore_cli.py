"""End-to-end tests of `keys restore` and `keys undo` against a real etcd."""

from __future__ import annotations

import signal
import subprocess
import sys
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path
from typing import TextIO

import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.errors import MemberUnreachable
from fakes.signers import SigningUser
from real.etcd_command_line import assert_fails_with, long_timeout_command_line, long_timeout_environment
from real.key_application import DAMAGED, ORIGINAL, Application, numbered_keys, printed_commands
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1


@pytest.fixture
def app(shared_cluster: LocalCluster) -> Application:
    return Application(shared_cluster)


@pytest.fixture
def cli(shared_cluster: LocalCluster, tmp_path: Path) -> CommandLine:
    return long_timeout_command_line(shared_cluster, tmp_path)


@pytest.fixture
def cli_without_store(shared_cluster: LocalCluster, tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path, long_timeout_environment(shared_cluster))


def run_with_signal(cli: CommandLine, signal_name: str, *arguments: object, hangs: bool = False) -> CommandResult:
    script = Path(__file__).with_name("signaled_key_writer.py")
    command = [sys.executable, str(script), signal_name, "hang" if hangs else "continue", *map(str, arguments)]
    process = subprocess.run(
        command, env=cli.environment, cwd=cli.directory, capture_output=True, text=True, timeout=300, check=False
    )
    return CommandResult(process.returncode, process.stdout, process.stderr)


def write_during_prompt(monkeypatch: pytest.MonkeyPatch, app: Application, values: dict[bytes, bytes]) -> None:
    def read_user_input(stdin: TextIO) -> str:
        app.put(values)
        return stdin.readline()

    monkeypatch.setattr("etcd_dr.cli.invocation.read_user_input", read_user_input)


@pytest.mark.suite("quick")
@pytest.mark.every_etcd
def test_restores_a_deleted_prefix_without_a_store(app: Application, cli_without_store: CommandLine) -> None:
    app.put(ORIGINAL)
    app.delete()

    restored = cli_without_store(*app.restore, "--before-deletion", stdin="default\n")

    assert restored.status == 0, restored.err
    assert app.read() == ORIGINAL
    assert "create 3 keys" in restored.err
    assert "3 keys as planned" in restored.out


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([], ORIGINAL | DAMAGED),
        (["--overwrite"], DAMAGED | ORIGINAL),
        (["--prune"], ORIGINAL | {b"changed": DAMAGED[b"changed"]}),
        pytest.param(["--overwrite", "--prune"], ORIGINAL, marks=pytest.mark.suite("quick")),
    ],
)
def test_each_mode_is_reverted_by_the_printed_command(
    app: Application, cli_without_store: CommandLine, flags: list[str], expected: dict[bytes, bytes]
) -> None:
    cli = cli_without_store
    revision = app.damage()

    restored = cli(*app.restore, "--at-revision", revision, *flags, "--store", cli.store, "--no-encryption", "--yes")

    assert restored.status == 0, restored.err
    assert app.read() == expected
    assert "secret-" not in restored.out + restored.err
    for flag in ("--overwrite", "--prune"):
        assert (f"add {flag}" in restored.out) == (flag not in flags)
    [undo] = printed_commands(restored.out, "undo")
    assert printed_commands(restored.err, "undo") == [undo]

    undone = cli(*undo, "--yes")

    assert undone.status == 0, undone.err
    assert app.read() == DAMAGED


def test_restores_a_copy_under_another_prefix(app: Application, cli: CommandLine, shared_cluster: LocalCluster) -> None:
    copy = Application(shared_cluster)

    restored = cli(*app.restore, "--at-revision", app.damage(), "--to-prefix", copy.prefix, "--yes")

    assert restored.status == 0, restored.err
    assert copy.read() == ORIGINAL
    assert app.read() == DAMAGED


def test_restores_a_single_key_from_the_latest_snapshot_by_default(app: Application, cli: CommandLine) -> None:
    app.put({b"a": b"1", b"ab": b"2"})
    assert cli("snapshot", "save", "--cluster", "prod").status == 0
    app.delete()

    restored = cli("keys", "restore", f"{app.prefix}a", stdin="prod\n")

    assert restored.status == 0, restored.err
    assert app.read() == {b"a": b"1"}


def test_warns_about_a_source_from_another_cluster(
    app: Application, cli: CommandLine, fresh_cluster: Callable[..., LocalCluster]
) -> None:
    app.put(ORIGINAL)
    assert cli("snapshot", "save").status == 0

    preview = cli(*app.restore, "--dry-run", "--quiet", environment=long_timeout_environment(fresh_cluster(size=1)))

    assert preview.status == 0, preview.err
    assert "warning: the source is from etcd cluster" in preview.err


@pytest.mark.parametrize(("flags", "stdin", "status"), [(["--dry-run"], None, 0), ([], None, 64), ([], "q\n", 130)])
def test_changes_nothing_without_confirmation(
    app: Application, cli: CommandLine, flags: list[str], stdin: str | None, status: int
) -> None:
    preview = cli(*app.restore, "--at-revision", app.damage(), "--overwrite", "--prune", *flags, stdin=stdin)

    assert preview.status == status, preview.err
    assert "1 to create, 1 to overwrite, 1 to delete" in preview.out
    assert app.read() == DAMAGED
    assert list(Path(cli.store).iterdir()) == []


def test_only_the_prompt_shortens_the_key_list(app: Application, cli: CommandLine) -> None:
    app.put(numbered_keys(30, b"old"))
    app.delete()
    restore = (*app.restore, "--before-deletion")

    assert cli(*restore, stdin="q\n").out.count("/key-") == 20
    assert cli(*restore, "--dry-run").out.count("/key-") == 30
    assert len(cli(*restore, "--dry-run", "-o", "json").document["keys"]) == 30


@pytest.mark.parametrize("flags", [[], ["--from", "now"]])
def test_suggests_before_deletion_if_no_past_state_is_selected(
    app: Application, cli_without_store: CommandLine, flags: list[str]
) -> None:
    app.put(ORIGINAL)
    app.delete()

    rejected = cli_without_store(*app.restore, *flags, "--yes")

    assert rejected.status == 64
    assert printed_commands(rejected.err, "restore") == [[*app.restore, "--before-deletion"]]


@pytest.mark.parametrize("flags", [[], ["--at", "10m"]])
def test_suggests_before_deletion_if_the_store_is_empty(app: Application, cli: CommandLine, flags: list[str]) -> None:
    rejected = cli(*app.restore, *flags)

    assert rejected.status == 66
    assert printed_commands(rejected.err, "restore") == [[*app.restore, "--before-deletion"]]


@pytest.mark.suite("quick")
def test_an_empty_source_does_not_prune_the_range(app: Application, cli: CommandLine) -> None:
    revision = app.put({b"a": b"1"})

    rejected = cli(*app.restore, "--at-revision", revision - 1, "--prune", "--yes", "-o", "json")

    assert_fails_with(rejected, status=66, code="keys.not_found")
    assert app.read() == {b"a": b"1"}


def test_an_unusable_store_prevents_overwriting_but_not_creating(app: Application, cli: CommandLine) -> None:
    Path(cli.store, "v1").write_text("not a directory")
    restore = (*app.restore, "--at-revision", app.damage(), "--yes")

    rejected = cli(*restore, "--overwrite")

    assert "cannot save the values" in rejected.err
    assert app.read() == DAMAGED

    restored = cli(*restore)

    assert restored.status == 0, restored.err
    assert app.read() == ORIGINAL | DAMAGED
    assert printed_commands(restored.out + restored.err, "undo") == []


def test_overwriting_requires_a_store_but_a_preview_does_not(app: Application, cli_without_store: CommandLine) -> None:
    restore = (*app.restore, "--at-revision", app.damage(), "--overwrite")

    preview = cli_without_store(*restore, "--dry-run")
    rejected = cli_without_store(*restore, stdin="default\n")

    assert preview.status == 0
    assert rejected.status == 78
    assert "--store DIRECTORY" in preview.err
    assert "--store DIRECTORY" in rejected.err
    assert "Type the cluster name" not in rejected.err
    assert app.read() == DAMAGED


@pytest.mark.suite("quick")
def test_writes_after_the_plan_survive_the_restore_and_its_undo(
    app: Application, cli: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.put({b"uncontested": b"old"})
    revision = app.damage()
    app.delete(b"uncontested")
    concurrent = dict.fromkeys([b"deleted", b"changed", b"new", b"unplanned"], b"concurrent")
    write_during_prompt(monkeypatch, app, concurrent)

    restored = cli(*app.restore, "--at-revision", revision, "--overwrite", "--prune", "-o", "json", stdin="default\n")

    assert restored.status == 1, restored.err
    assert f"{app.prefix}changed" in restored.err
    assert {app.name_of(key): key["outcome"] for key in restored.document["keys"]} == {
        b"deleted": "conflict",
        b"changed": "conflict",
        b"new": "conflict",
        b"unplanned": "mismatch",
        b"uncontested": "written",
        b"same": None,
    }
    assert app.read() == DAMAGED | concurrent | {b"uncontested": b"old"}
    assert cli("keys", "undo", restored.document["undo"]["id"], "--overwrite", "--yes").status == 0
    assert app.read() == DAMAGED | concurrent


def test_a_conflict_prints_a_command_that_previews_the_reset(
    app: Application, cli: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.put(ORIGINAL)
    app.delete()
    write_during_prompt(monkeypatch, app, {b"changed": b"concurrent"})

    restored = cli(*app.restore, "--before-deletion", stdin="default\n")

    assert restored.status == 1
    [preview] = printed_commands(restored.out, "restore")
    assert "0 to create, 1 to overwrite" in cli(*preview).out
    assert app.read()[b"changed"] == b"concurrent"


def test_undo_keeps_later_changes_unless_overwrite_is_specified(app: Application, cli: CommandLine) -> None:
    restored = cli(*app.restore, "--at-revision", app.damage(), "--overwrite", "--prune", "--yes")
    [undo] = printed_commands(restored.out, "undo")
    app.put({b"changed": b"later"})

    partial = cli(*undo, "--yes")

    assert partial.status == 1
    assert app.read() == DAMAGED | {b"changed": b"later"}
    assert printed_commands(partial.out, "undo")[0] == [*undo, "--overwrite", "--dry-run"]
    assert cli(*undo, "--yes").status == 1
    assert cli(*undo, "--overwrite", "--yes").status == 0
    assert app.read() == DAMAGED


def test_an_undo_can_be_undone(app: Application, cli: CommandLine) -> None:
    restored = cli(*app.restore, "--at-revision", app.damage(), "--overwrite", "--prune", "--yes")
    undone = cli(*printed_commands(restored.out, "undo")[0], "--yes")

    redone = cli(*printed_commands(undone.out, "undo")[0], "--yes")

    assert redone.status == 0, redone.err
    assert app.read() == ORIGINAL
    assert cli("keys", "undo").out.count(app.prefix) == 3


@pytest.mark.parametrize("arguments", [["--yes"], [""]])
def test_undo_rejects_an_id_from_an_unset_variable(cli: CommandLine, arguments: list[str]) -> None:
    assert_fails_with(cli("keys", "undo", *arguments, "-o", "json"), status=64, code="usage")


def test_json_output_links_an_undo_to_its_restore_and_has_no_values(app: Application, cli: CommandLine) -> None:
    app.damage()

    restored = cli(*app.restore, "--before-deletion", "--overwrite", "--yes", "-o", "json").document
    undone = cli("keys", "undo", restored["undo"]["id"], "--yes", "-o", "json").document
    listed = cli("keys", "undo", "-o", "json").document

    assert not any("source_value" in key or "current_value" in key for key in restored["keys"] + undone["keys"])
    assert undone["undoes"] == restored["undo"]["id"]
    assert [job["id"] for job in listed["restores"]] == [undone["undo"]["id"], restored["undo"]["id"]]


def test_binary_data_is_restored_exactly_and_printed_safely(app: Application, cli: CommandLine) -> None:
    values = {b"\xff\x00\x1b[2J\n": bytes(range(256)), b"\xff\xff": b""}
    app.put(values | {b"other": b"1"})
    app.delete()
    restore = ("keys", "restore", "--prefix", rf"{app.prefix}\xff", "--escaped", "--before-deletion", "--show-values")

    preview = cli(*restore, "--dry-run", "-o", "json")
    restored = cli(*restore, "--yes")

    assert app.read() == values
    assert {app.name_of(key): b64decode(key["source_value"]) for key in preview.document["keys"]} == values
    assert r"\xff\x00\x1b[2J\x0a" in restored.out
    assert (restored.out + restored.err).replace("\n", "").isprintable()
    assert cli(*printed_commands(restored.out, "undo")[0], "--yes").status == 0
    assert app.read() == {}


def test_a_suggested_command_keeps_binary_prefixes(app: Application, cli_without_store: CommandLine) -> None:
    app.put({b"\xffa": b"1"})
    app.delete()
    prefixes = ("--prefix", rf"{app.prefix}\xff", "--to-prefix", rf"{app.prefix}\x1b", "--escaped")
    [suggested] = printed_commands(cli_without_store("keys", "restore", *prefixes).err, "restore")

    restored = cli_without_store(*suggested, "--yes")

    assert restored.status == 0, restored.err
    assert app.read() == {b"\x1ba": b"1"}


def test_leased_keys_are_listed_and_never_written(app: Application, cli: CommandLine) -> None:
    lease = app.grant_lease()
    app.put({b"config": b"old", b"leader": b"old"})
    app.put({b"old-lock": b"old"}, lease=lease)
    app.delete()
    app.put({b"leader": b"new", b"new-lock": b"new"}, lease=lease)

    restored = cli(*app.restore, "--before-deletion", "--overwrite", "--prune", "--yes")

    assert restored.status == 0, restored.err
    assert app.read() == {b"config": b"old", b"leader": b"new", b"new-lock": b"new"}
    skipped = [line.split()[1] for line in restored.out.splitlines() if line.startswith("skip ")]
    assert skipped == [app.prefix + name for name in ("leader", "new-lock", "old-lock")]


def test_warns_about_an_earlier_larger_deletion(app: Application, cli: CommandLine) -> None:
    app.put(ORIGINAL)
    app.delete()
    app.put({b"test": b"1"})
    app.delete()

    preview = cli(*app.restore, "--before-deletion", "--quiet", stdin="q\n")

    [suggested] = printed_commands(preview.err, "restore")
    assert cli(*suggested, "--yes").status == 0
    assert app.read() == ORIGINAL


def test_repeating_a_finished_prune_does_not_restore_the_pruned_keys(app: Application, cli: CommandLine) -> None:
    app.damage()
    restore = (*app.restore, "--before-deletion", "--overwrite", "--prune", "--yes")
    assert cli(*restore).status == 0

    repeated = cli(*restore)

    assert repeated.status == 0, repeated.err
    assert "Nothing to restore" in repeated.out
    assert app.read() == ORIGINAL


@pytest.mark.suite("snapshots")
def test_a_killed_restore_resumes_from_its_source_and_one_undo_reverts_both_runs(
    app: Application, cli: CommandLine
) -> None:
    app.put(numbered_keys(30, b"old"))
    assert cli("snapshot", "save").status == 0
    app.put(numbered_keys(40, b"new"))
    restore = (*app.restore, "--from", "latest", "--overwrite", "--prune", "--max-txn-ops", 1, "--yes", "--quiet")
    killed = run_with_signal(cli, "SIGKILL", *restore)
    assert killed.status == -signal.SIGKILL, killed.err
    assert set(app.read().values()) == {b"old", b"new"}
    assert cli("snapshot", "save").status == 0  # `latest` now contains the half-restored state.

    resumed = cli(*restore)

    assert resumed.status == 0, resumed.err
    assert "Resumes:" in resumed.out
    assert app.read() == numbered_keys(30, b"old")
    assert cli(*printed_commands(killed.err, "undo")[0], "--yes").status == 0
    assert app.read() == numbered_keys(40, b"new")


@pytest.mark.suite("snapshots")
def test_a_restore_that_was_killed_while_pruning_resumes_the_same_deletion(app: Application, cli: CommandLine) -> None:
    app.put({b"config": b"old"})
    app.delete()
    app.put(numbered_keys(30, b"new"))
    restore = (*app.restore, "--before-deletion", "--prune", "--max-txn-ops", 1, "--yes")
    assert run_with_signal(cli, "SIGKILL", *restore).status == -signal.SIGKILL
    assert 1 < len(app.read()) < 30

    resumed = cli(*restore)
    repeated = cli(*restore)

    assert resumed.status == 0
    assert repeated.status == 0
    assert app.read() == {b"config": b"old"}
    assert cli(*printed_commands(resumed.out, "undo")[0], "--yes").status == 0
    assert app.read() == numbered_keys(30, b"new")


@pytest.mark.suite("snapshots")
@pytest.mark.parametrize("hangs", [False, True])
def test_ctrl_c_repeats_the_undo_command(app: Application, cli: CommandLine, hangs: bool) -> None:
    revision = app.put(numbered_keys(30, b"old"))
    app.put(numbered_keys(30, b"new"))
    restore = (*app.restore, "--at-revision", revision, "--overwrite", "--max-txn-ops", 1, "--yes")

    interrupted = run_with_signal(cli, "SIGINT", *restore, hangs=hangs)

    assert interrupted.status == 130, interrupted.err
    assert b"old" in app.read().values()
    before_writes, after_error = printed_commands(interrupted.err, "undo")
    assert before_writes == after_error
    assert cli(*after_error, "--yes").status == 0
    assert app.read() == numbered_keys(30, b"new")


def test_a_failed_read_back_is_an_error_with_the_undo_command(
    app: Application, cli: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_connection(*_arguments: object) -> None:
        raise MemberUnreachable("connection refused")

    monkeypatch.setattr("etcd_dr.workflows.keys.restore.verify_restore", lose_connection)

    failed = cli(*app.restore, "--at-revision", app.damage(), "--yes", "-o", "json")

    assert_fails_with(failed, status=69, code="etcd.unreachable")
    assert failed.error["context"]["written_keys"] == 1
    assert printed_commands(failed.error["next_step"], "undo") == [["keys", "undo", failed.error["context"]["undo_id"]]]


def test_adapts_to_low_server_limits_and_reports_a_key_that_cannot_fit(
    app: Application,
    shared_cluster: LocalCluster,
    fresh_cluster: Callable[..., LocalCluster],
    stock_tools: StockTools,
    tmp_path: Path,
) -> None:
    small = numbered_keys(40, b"x" * 2000)
    app.put(small | {b"huge": b"x" * 20_000})
    snapshot = stock_tools.save_snapshot(shared_cluster, tmp_path / "source.db")
    limited = fresh_cluster(size=1, flags=("--max-txn-ops=5", "--max-request-bytes=8192"))
    copy = Application(limited)

    restored = long_timeout_command_line(limited, tmp_path)(
        *app.restore, "--from", snapshot, "--to-prefix", copy.prefix, "--yes"
    )

    assert restored.status == 1, restored.err
    assert copy.read() == small
    assert f"too-large  {copy.prefix}huge" in restored.out
    assert "--max-request-bytes" in restored.out


@pytest.mark.suite("snapshots")
def test_requires_write_permission_only_for_the_prefix(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    app = Application(cluster)
    app.damage()
    for role in ("read", "readwrite"):
        stock_tools.etcdctl_with_retries(cluster, "role", "add", role)
        stock_tools.etcdctl_with_retries(cluster, "role", "grant-permission", role, role, app.prefix, "--prefix")
    for user in ("root", "read", "readwrite"):
        stock_tools.etcdctl_with_retries(cluster, "user", "add", f"{user}:password")
        stock_tools.etcdctl_with_retries(cluster, "user", "grant-role", user, user)
    stock_tools.etcdctl_with_retries(cluster, "auth", "enable")
    cli = long_timeout_command_line(cluster, tmp_path)
    reader = {"ETCDCTL_USER": "read:password"}
    writer = {"ETCDCTL_USER": "readwrite:password"}
    restore = (*app.restore, "--before-deletion", "--overwrite", "--prune")

    def read_values() -> set[bytes]:
        return set(stock_tools.etcdctl(cluster, "get", app.prefix, "--prefix", "--print-value-only").encode().split())

    assert cli(*restore, "--dry-run", environment=reader).status == 0
    denied = cli(*restore, "--yes", "-o", "json", environment=reader)

    assert_fails_with(denied, status=77, code="etcd.denied")
    assert app.prefix in denied.error["message"]
    assert read_values() == set(DAMAGED.values())

    restored = cli(*restore, "--yes", environment=writer)

    assert restored.status == 0, restored.err
    assert "Resumes:" not in restored.out  # The denied run wrote nothing, so it must not pin the source.
    assert read_values() == set(ORIGINAL.values())
    assert cli(*printed_commands(restored.out, "undo")[0], "--yes", environment=writer).status == 0
    assert read_values() == set(DAMAGED.values())


@pytest.mark.suite("snapshots")
@pytest.mark.parametrize("signs", [True, False])
def test_the_printed_command_reverts_a_restore_in_an_encrypted_store_with_signers(
    app: Application, cli_without_store: CommandLine, tmp_path: Path, signs: bool
) -> None:
    cli = cli_without_store
    identity = tmp_path / "identity"
    recipient = cli("config", "keygen", "--to", identity, "-o", "json").document["recipient"]
    signer = SigningUser(tmp_path, "alice")
    store = ["--store", cli.store, "--recipient", recipient, "--signer", signer.public_key_line]
    if signs:
        store += ["--signing-key", signer.key_file]
    restore = (*app.restore, "--at-revision", app.damage(), "--overwrite", "--prune", "--yes")

    restored = cli(*restore, *store, "--identity", identity)

    assert restored.status == 0, restored.err
    stored = b"".join(path.read_bytes() for path in Path(cli.store).rglob("*") if path.is_file())
    assert b"secret-" not in stored
    assert app.prefix.encode() not in stored
    [job] = cli("keys", "undo", *store, "-o", "json").document["restores"]
    assert job["range"] is None
    assert job["is_trusted"] == signs
    assert cli("keys", "undo", job["id"], *store, "--yes").status == 77
    assert cli("keys", "undo", job["id"], *store, "--identity", identity, "--dry-run").status == (0 if signs else 77)
    assert app.read() == ORIGINAL

    undone = cli(*printed_commands(restored.out, "undo")[0], "--yes")

    assert undone.status == 0, undone.err
    assert app.read() == DAMAGED
