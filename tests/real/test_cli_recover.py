"""Interactive and scripted use of `etcd-dr recover`, with a real cluster on local nodes."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyrage
import pytest

from builders.repetition import repeated_statements
from etcd_dr.adapters.nodes.node import ShellNode
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.checks import disk_budget
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.ports.control_plane import Write
from real.etcd_command_line import poll_health
from real.local_nodes import LocalNodes, TerminalSession
from real.peers.local_cluster import LocalCluster, find_etcd_binaries
from scenarios.documented_json import differences, examples
from skips import skip_for_missing_program

pytestmark = pytest.mark.suite("recovery")

FreshCluster = Callable[..., LocalCluster]


@pytest.fixture
def nodes(fresh_cluster: FreshCluster, tmp_path: Path) -> LocalNodes:
    """Three members, and a snapshot."""
    nodes = LocalNodes(fresh_cluster(size=3), tmp_path)
    nodes.fill_and_save()
    return nodes


@pytest.fixture
def single_node(fresh_cluster: FreshCluster, tmp_path: Path) -> LocalNodes:
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    nodes.fill_and_save()
    return nodes


def recoveries(nodes: LocalNodes) -> Any:
    return nodes.cli("recover", "status", "-o", "json").document["recoveries"]


def choose_recommended_method(child: TerminalSession) -> str:
    """Accept the recommended method, and return the text that confirms the plan."""
    child.answer("Choose a method", "")
    return child.confirmation()


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("run", "standard input is not a terminal"),
        ("run --yes", "requires --plan"),
        ("run --snapshot ab12 --allow-data-loss", "recover plan --snapshot ab12 --allow-data-loss -o json > NEW-FILE"),
        ("run --plan missing.json --yes", "cannot read the plan file"),
        ("run --method start --snapshot latest", "cannot be combined with a snapshot"),
        ("run --assume-lost m1 --assume-intact m1", "both lost and intact"),
        ("plan --assume-lost nobody", "nobody"),
        ("resume", "no recoveries found"),
        ("abort 20260820T030000Z-0123456789ab --yes", "recovery not found"),
    ],
)
def test_invalid_command_fails_with_a_message_and_a_hint(
    shared_cluster: LocalCluster, tmp_path: Path, command: str, message: str
) -> None:
    result = LocalNodes(shared_cluster, tmp_path).cli("recover", *command.split())

    assert result.status in (64, 65, 66)
    assert message in result.err
    assert "next:" in result.err


@pytest.mark.suite("integration")
def test_abort_releases_the_lock_of_a_recovery_that_never_started(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    """The process was killed before it stored a plan. Its lock would otherwise block every later recovery."""
    nodes = LocalNodes(shared_cluster, tmp_path)
    recovery_id = "20260820T030000Z-0123456789ab"
    lock = RecoveryLock(recovery_id=recovery_id, by="bob@office", place="/elsewhere", since=datetime.now(UTC))
    lock_file = tmp_path / "store" / "v1" / "prod" / "recoveries" / "lock.json"
    lock_file.parent.mkdir(parents=True)
    lock_file.write_bytes(canonical_json(lock))

    unconfirmed = nodes.cli("recover", "abort", recovery_id)
    lock_remained = lock_file.exists()
    result = nodes.cli("recover", "abort", recovery_id, "--yes")

    assert unconfirmed.status == 64
    assert "etcd-dr recover status" in unconfirmed.err
    assert lock_remained
    assert result.status == 0, result.err
    assert "bob@office" in result.out
    assert not lock_file.exists()


@pytest.mark.parametrize("term", ["dumb", "xterm-256color"])
def test_interactive_recovery_ends_with_a_healthy_cluster(single_node: LocalNodes, term: str) -> None:
    single_node.wipe("m1")

    child = single_node.spawn("recover", "run", term=term)
    child.expect("permanently lost")
    confirmation = choose_recommended_method(child)
    assert "No data directory is deleted." in child.before
    child.sendline(confirmation)

    assert child.status_after("prod is recovered and verified") == 0
    assert poll_health(single_node.cli, "--no-snapshots").status == 0
    assert term != "dumb" or "\x1b" not in child.before


def test_rollback_of_a_serving_cluster_requires_consent_and_the_plan_digest(single_node: LocalNodes) -> None:
    """A wrong digest shows that the user has not read this plan."""
    child = single_node.spawn("recover", "run")
    child.expect(r"(\d) +restore a snapshot.*requires confirmation")
    child.answer("Choose a method", child.match.group(1))
    child.answer("Continue with --allow-data-loss", "yes")
    child.confirmation()
    child.sendline("prod 00000000")
    child.expect(r"Type 'prod [0-9a-f]+' to continue")
    child.sendline("q")

    assert child.status_after("canceled before any changes were made") == 130
    assert single_node.is_running("m1")
    assert recoveries(single_node) == []


@pytest.mark.parametrize(
    ("signal_number", "after_output"),
    [
        pytest.param(signal.SIGINT, r"Choose a method \([^)]*\): ", id="SIGINT at the prompt"),
        pytest.param(signal.SIGTERM, r"Choose a method \([^)]*\): ", id="SIGTERM at the prompt"),
        pytest.param(signal.SIGINT, "inspect the members", id="SIGINT during the assessment"),
    ],
)
def test_signal_before_the_confirmation_cancels_without_waiting_for_input(
    single_node: LocalNodes, signal_number: signal.Signals, after_output: str
) -> None:
    single_node.wipe("m1")

    child = single_node.spawn("recover", "run", term="xterm")
    child.expect(after_output)
    child.kill(signal_number)

    assert child.status_after("canceled before any changes were made") == 130
    assert recoveries(single_node) == []


@pytest.mark.parametrize(
    ("args", "final_state", "wiped_member_runs"),
    [
        pytest.param(["resume"], "finished", True, id="resume"),
        pytest.param(["abort", "--yes"], "aborted", False, id="abort"),
    ],
)
def test_interrupted_recovery_can_be_resumed_or_aborted(
    nodes: LocalNodes, args: list[str], final_state: str, wiped_member_runs: bool
) -> None:
    nodes.wipe("m1", "m2")
    with nodes.block_start("m1"):  # otherwise, the recovery could finish before the signal arrives
        child = nodes.spawn("recover", "run")
        child.sendline(choose_recommended_method(child))
        child.expect(r"\] start etcd on ")
        child.kill(signal.SIGINT)
        assert child.status_after("recover abort") == 130
    [interrupted] = recoveries(nodes)

    result = nodes.cli("recover", *args)

    assert result.status == 0, result.err
    assert repeated_statements(result.err + result.out) == []
    assert len((result.err + result.out).splitlines()) <= 25
    [final] = recoveries(nodes)
    assert interrupted["state"] == "under-way"
    assert final["state"] == final_state
    assert nodes.is_running("m1") == wiped_member_runs
    assert nodes.is_running("m3")


def test_recovery_waits_for_manual_steps_if_no_nodes_are_configured(nodes: LocalNodes) -> None:
    """The CLI prints each command, waits for the user to run it, and then checks the result."""
    nodes.stop("m2", "m3")
    del nodes.document["clusters"][0]["control_plane"]
    nodes.write()

    child = nodes.spawn("recover", "run", "--assume-intact", "m2", "--assume-intact", "m3")
    child.sendline(choose_recommended_method(child))
    child.expect(r"on m2:\s+Start etcd:\s+systemctl start [^)]*\(done, q to quit\): ")
    nodes.cluster.member("m2").start()
    child.sendline("done")
    child.answer(r"on m3:\s+Start etcd", "q")
    child.expect(r"etcd-dr recover resume (\S+)")
    assert (
        "Waiting for a manual step on m3:\n  Start etcd:\n    systemctl"
        in nodes.cli("recover", "status", child.match.group(1)).out
    )

    child = nodes.spawn("recover", "resume")
    child.expect(r"on m3:\s+Start etcd[^)]*\(done, q to quit\): ")
    nodes.cluster.member("m3").start()
    child.sendline("done")
    child.expect("prod is recovered and verified")
    [recovery] = recoveries(nodes)
    assert recovery["state"] == "finished"
    assert {step["standing"] for step in recovery["steps"]} == {"done"}


def test_plan_file_runs_without_prompts_and_the_json_output_matches_the_manual(nodes: LocalNodes) -> None:
    nodes.wipe("m1", "m2", "m3")

    assessed = nodes.cli("recover", "assess", "-o", "json")
    planned, run = nodes.recover()
    status = nodes.cli("recover", "status", "-o", "json")
    nodes.wipe("m1", "m2", "m3")
    resumed = nodes.cli("recover", "resume", "-o", "json")

    assert assessed.status == 0
    assert status.status == 0
    assert resumed.status == 69
    assert nodes.cli("recover", "status").status == 69
    assert assessed.document["standing"] == resumed.document["now"]["standing"] == "lost-for-good"
    assert planned["chosen"]["way"] == "restore"
    assert run["report"]["verification"]["is_as_predicted"] is True
    documents = assessed.document, planned, run, status.document, resumed.document
    for verb, document in zip(("assess", "plan", "run", "status", "resume"), documents, strict=True):
        assert (
            list(
                differences(_without_variable_fields(examples()[f"recover {verb}"]), _without_variable_fields(document))
            )
            == []
        )


@pytest.fixture
def key(nodes: LocalNodes, tmp_path: Path) -> Path:
    """An identity, to which `nodes` encrypts from now on."""
    key = tmp_path / "etcd-dr.key"
    recipient = nodes.cli("config", "keygen", "--to", key).out.strip()
    nodes.document["encryption"] = {"recipients": [recipient], "identity_files": [str(key)]}
    nodes.write()
    return key


def test_script_can_archive_the_safety_copies(
    nodes: LocalNodes, key: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_budget, "_EVICTION_FRACTION", 0)  # This machine's disk may be almost full.
    nodes.stop("m3")
    data_dir = nodes.cluster.member("m3").data_dir
    old_database = (data_dir / "member" / "snap" / "db").read_bytes()
    nodes.wipe("m1", "m2")

    _, run = nodes.recover()

    copies = run["report"]["safety_copies"]
    [saved_report] = tmp_path.glob("state/prod/recoveries/*/report.json")
    assert list(copies) == ["m3"]
    assert json.loads(saved_report.read_text())["safety_copies"] == copies
    assert nodes.cli("recover", "resume", "-o", "json").document["report"]["safety_copies"] == copies
    identity = next(line for line in key.read_text().splitlines() if line.startswith("AGE-SECRET-KEY-"))
    archive = pyrage.decrypt(Path(copies["m3"]).read_bytes(), [pyrage.x25519.Identity.from_str(identity)])
    subprocess.run(["tar", "-xC", tmp_path / "state"], input=archive, check=True)
    assert run["unencrypted_copies"] == []
    assert Path(f"{tmp_path}/state{data_dir}/member/snap/db").read_bytes() == old_database

    Path(copies["m3"]).unlink()
    assert nodes.cli("recover", "resume", run["recovery_id"]).status == 0
    restored = nodes.cli("restore", copies["m3"], "--allow-data-loss", "--yes")
    assert restored.status == 0, restored.err


@pytest.mark.usefixtures("key")
def test_interrupted_copy_does_not_fail_the_recovery(nodes: LocalNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(node: ShellNode, write: Write, **options: Any) -> None:
        signal.raise_signal(signal.SIGINT)
        export_old_data(node, write, **options)

    export_old_data = ShellNode.export_old_data
    monkeypatch.setattr(ShellNode, "export_old_data", interrupt)
    nodes.wipe("m1", "m2")

    result = nodes.cli("recover", "run", "--plan", nodes.plan(), "--yes", "--quiet", "-o", "json")

    assert result.status == 0
    assert result.document["state"] == "finished"
    assert result.document["report"]["safety_copies"] == {}
    assert "m3 was not copied" in result.document["warnings"][-1]
    assert "m3 was not copied" in result.err


def _without_variable_fields(document: dict[str, Any]) -> dict[str, Any]:
    """Clear the fields whose structure depends on the recovery method or on the kind of step."""
    if "report" in document:
        cleared = {"verification": {}, "snapshot": {}, "set_aside": {}, "safety_copies": {}}
        return {**document, "report": {**document["report"], **cleared}}
    return {**document, "steps": []} if "chosen" in document else document


def test_second_disaster_is_recovered_like_the_first(nodes: LocalNodes) -> None:
    """The second revision bump supersedes the record of the first. etcd, the database reader and the plan must still
    agree on the hash.
    """
    for lost, method in ((("m1", "m2"), "rebuild"), (("m1", "m2", "m3"), "restore")):
        nodes.wipe(*lost)

        planned, run = nodes.recover()

        assert planned["chosen"]["way"] == method
        assert run["report"]["verification"]["is_as_predicted"] is True
    assert poll_health(nodes.cli, "--no-snapshots").status == 0


def test_stopped_members_are_started_without_a_restore(nodes: LocalNodes) -> None:
    nodes.cluster.stop()

    lines = nodes.cli("recover", "plan").out.splitlines()
    planned, _ = nodes.recover()

    assert {"start m1, m2, m3 with the existing data", "data loss: none", "etcd-dr recover run"} <= {
        line.strip() for line in lines[:10]
    }
    assert len(lines) <= 24
    assert planned["chosen"]["way"] == "start"
    assert planned["chosen"]["loss"]["revisions"] == 0
    assert planned["highest_revision_seen"] >= 51
    assert poll_health(nodes.cli, "--no-snapshots").status == 0


def test_plan_is_rejected_if_overridden_edited_stale_or_for_another_cluster(
    single_node: LocalNodes, tmp_path: Path
) -> None:
    single_node.stop("m1")
    plan = single_node.plan()
    changed = tmp_path / "changed.json"
    changed.write_text(json.dumps(json.loads(plan.read_text()) | {"made_by": "somebody"}))

    with_options = single_node.cli("recover", "run", "--plan", plan, "--no-bump", "--yes")
    edited = single_node.cli("recover", "run", "--plan", changed, "--yes", "-o", "json")
    single_node.wipe("m1")
    stale = single_node.cli("recover", "run", "--plan", plan, "--yes", "-o", "json")
    single_node.document["clusters"][0]["name"] = "other"
    single_node.write()
    other_cluster = single_node.cli("recover", "run", "--plan", plan, "--yes")

    assert with_options.status == 64
    assert edited.status == 65
    assert stale.status == 65
    assert other_cluster.status == 64
    assert "cannot be combined with options that create a new plan" in with_options.err
    assert edited.error["code"] == "recovery.journal_damaged"
    assert stale.error["code"] == "recovery.plan_stale"
    assert "m1" in stale.error["message"]
    assert "is for cluster prod, but the selected cluster is other" in other_cluster.err
    assert not single_node.is_running("m1")


@pytest.mark.suite("integration")
def test_missing_recipient_is_reported_during_planning(single_node: LocalNodes) -> None:
    """The recovery saves a snapshot, which would otherwise fail only after the user has confirmed the plan."""
    single_node.document["encryption"] = {"enabled": True}
    single_node.write()
    single_node.stop("m1")

    result = single_node.cli("recover", "plan", "-o", "json")

    assert result.status == 78
    assert result.error["code"] == "config"
    assert "recipient" in result.error["message"]


def test_plan_warns_if_its_snapshots_would_use_a_rotated_key(single_node: LocalNodes, tmp_path: Path) -> None:
    old_key = tmp_path / "old.key"
    new_key = tmp_path / "new.key"
    recipients = {key: single_node.cli("config", "keygen", "--to", key).out.strip() for key in (old_key, new_key)}
    single_node.document["encryption"] = {"recipients": [recipients[new_key]]}
    single_node.write()
    single_node.fill_and_save()
    single_node.document["encryption"] = {}
    single_node.write()
    single_node.stop("m1")

    def warns(*flags):
        result = single_node.cli("recover", "plan", *flags)
        assert result.status == 0, result.err
        return "it needs --recipient" in result.err

    assert warns("--identity", old_key)
    assert not warns("--identity", new_key)
    assert not warns("--identity", old_key, "--identity", new_key)
    assert not warns("--identity", old_key, "--recipient", recipients[new_key])


def test_wrong_key_is_reported_before_any_node_is_changed(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """With the correct key, the recovery resumes. It restores a missing file and keeps an existing file."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    correct_key = tmp_path / "right.key"
    wrong_key = tmp_path / "wrong.key"
    recipient, _ = (nodes.cli("config", "keygen", "--to", key).out.split()[0] for key in (correct_key, wrong_key))
    missing_file = tmp_path / "ca.key"
    changed_file = tmp_path / "sa.key"
    nodes.document["clusters"][0]["control_plane_files"] = {"node_files": [str(missing_file), str(changed_file)]}

    def assessed_with(key: Path) -> str:
        nodes.document["encryption"] = {"recipients": [recipient], "identity_files": [str(key)]}
        nodes.write()
        return " ".join(nodes.cli("recover", "assess").out.split())

    for file in (missing_file, changed_file):
        file.write_text("as it was")
    assessed_with(correct_key)
    nodes.fill_and_save()
    nodes.wipe("m1")
    missing_file.unlink()
    changed_file.write_text("newer")
    plan = nodes.plan()
    wrong_key_output = assessed_with(wrong_key)
    child = nodes.spawn("recover", "run")
    child.expect(r"restore a snapshot.*\(recommended\)")
    child.answer("Choose a method", "")
    child.expect("No available key can decrypt the snapshot.*Enter the path to the age identity file")
    child.sendline(str(correct_key))
    child.confirmation()
    child.sendline("q")
    child.wait()
    failed = nodes.cli("recover", "run", "--plan", plan, "--yes", "-o", "json")

    assert "the snapshot cannot be read on this machine" in wrong_key_output
    assert re.search(r"etcd-dr recover plan --snapshot \S+ --identity FILE", wrong_key_output)
    assert failed.error["context"]["error_code"] == "codec.wrong_identity"
    assert not nodes.cluster.member("m1").data_dir.exists()
    assert "the snapshot can be decrypted on this machine" in assessed_with(correct_key)
    resumed = nodes.cli("recover", "resume")
    assert resumed.status == 0, resumed.err
    assert poll_health(nodes.cli, "--no-snapshots").status == 0
    assert missing_file.read_text() == "as it was"
    assert missing_file.stat().st_mode & 0o777 == 0o600
    assert changed_file.read_text() == "newer"


def test_cluster_is_recovered_even_if_the_store_disappears_during_the_run(
    single_node: LocalNodes, tmp_path: Path
) -> None:
    single_node.wipe("m1")
    with single_node.block_start("m1"):  # the store must disappear before the recovery finishes
        child = single_node.spawn("recover", "run", "--plan", str(single_node.plan()), "--yes")
        child.expect(r"\] start etcd on ")
        (tmp_path / "store").rename(tmp_path / "elsewhere")
    assert child.status_after("recover resume") == 74
    assert poll_health(single_node.cli, "--no-snapshots").status == 0
    (tmp_path / "elsewhere").rename(tmp_path / "store")

    resumed = single_node.cli("recover", "resume", "-o", "json")

    assert resumed.status == 0
    assert resumed.document["journal_lag"] == 0


@pytest.mark.suite("upgrades")
def test_snapshot_from_another_minor_version_requires_a_flag(single_node: LocalNodes) -> None:
    """etcdutl, etcd and the snapshot must match (etcd #13070). An older etcd might not support newer data."""
    current = single_node.cluster.binaries
    older = next(
        (binaries for binaries in find_etcd_binaries(os.environ) if binaries.release[:2] < current.release[:2]), None
    )
    if older is None:
        skip_for_missing_program("etcd 3.4 is not installed: run `make tools SUITE=upgrades`")
    single_node.wipe("m1")
    single_node.change_command("m1", lambda args: [str(older.etcd), *args[1:]])
    single_node.document["tools"]["directories"].append(str(older.etcd.parent))
    single_node.write()

    error = single_node.cli("recover", "plan", "-o", "json").error

    assert error["code"] == "recovery.nothing_possible"
    [restore] = [method for method in error["ways"] if method["command"]]
    assert "--allow-version-mismatch" in restore["command"]
    assert f"the snapshot is from etcd {current.version.rpartition('.')[0]}" in restore["because"]
    assert restore["because"].partition(";")[0] in error["next_step"]
    assert single_node.plan("--allow-version-mismatch", "--no-bump")
