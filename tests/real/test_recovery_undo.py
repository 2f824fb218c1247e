"""`recover undo` on a real etcd: it returns to the newest state that a recovery has discarded."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from builders.workloads import DELETING, SYSTEM_NAMESPACES, claim, entry, key_of, make, volume, workload
from etcd_dr.adapters.nodes.node import ShellNode
from etcd_dr.domain.recovery.steps import PlaceData, PlanStep, TakeSnapshot
from etcd_dr.errors import NodeError, NodeUnreachable, RecoveryNotVouched
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.local_nodes import PROGRAM, LocalNodes
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")

CONFIRMED = ("--allow-data-loss", "--yes")
NEWER = make("ConfigMap", "after-the-snapshot")
LAST = make("ConfigMap", "after-the-safety-snapshot")
SINCE = make("ConfigMap", "after-the-rollback")


def deployment(image: str, *, replicas: int, generation: int) -> dict:
    document = workload("Deployment", image, replicas=replicas)
    document["metadata"]["generation"] = generation
    return document


OLD_DEPLOYMENT = deployment("app:1", replicas=2, generation=1)
NEW_DEPLOYMENT = deployment("app:2", replicas=0, generation=3)


class Site(LocalNodes):
    """After `snapshot`, a Deployment was changed and a ConfigMap was created."""

    snapshot = ""

    def prepare(self, *documents: dict) -> Site:
        self.put(*SYSTEM_NAMESPACES, OLD_DEPLOYMENT, *documents)
        self.snapshot = self.save()
        self.put(NEW_DEPLOYMENT, NEWER)
        return self

    def put(self, *documents: dict) -> int:
        with self.cluster.gateway() as gateway:
            return max(gateway.put_with_retries(*entry(document)) for document in documents)

    def call(self, method: str, document: dict) -> dict:
        with self.cluster.gateway() as gateway:
            return gateway.call_with_retries(f"/v3/kv/{method}", {"key": b64encode(key_of(document)).decode()})

    def get(self, document: dict) -> dict | None:
        return next((json.loads(b64decode(kv["value"])) for kv in self.call("range", document).get("kvs", ())), None)

    def has(self, *documents: dict) -> list[bool]:
        return [self.get(document) == json.loads(entry(document)[1]) for document in documents]

    def succeed(self, *args: object):
        result = self.cli(*args)
        assert result.status == 0, result.err
        return result

    def save(self, *flags: object) -> str:
        return re.findall(r"\d{8}T\d{6}Z-[0-9a-f]+", self.succeed("snapshot", "save", *flags).out)[0]

    def roll_back(self, *flags: object) -> dict:
        return self.succeed("restore", self.snapshot, *CONFIRMED, *flags, "-o", "json").document

    def undo(self, *flags: object):
        return self.cli("recover", "undo", *flags, *CONFIRMED)

    def run_printed(self, command: str):
        return self.succeed(*shlex.split(command)[1:], "--yes", "-o", "json")

    def move_to_another_machine(self) -> None:
        shutil.rmtree(self.directory / "state")

    def delete_old_data(self, recovery: dict) -> None:
        for path in recovery["report"]["set_aside"].values():
            shutil.rmtree(path)


def flat(text: str) -> str:
    return " ".join(text.replace("\\\n", " ").split())


def effects(impact: dict) -> dict[str, list[str]]:
    return {group["code"]: [item["detail"] or item["name"] for item in group["objects"]] for group in impact["effects"]}


@pytest.fixture
def site(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Site:
    return Site(fresh_cluster(size=1), tmp_path).prepare()


@pytest.fixture
def after_step(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return a function that runs an action once, after the next step of a type."""

    def schedule(step_type: type[PlanStep], action: Callable[[], object]) -> None:
        handlers = step_handlers("local")
        handler = handlers[step_type]
        pending = [action]

        def execute(step, execution):
            facts = handler.execute(step, execution)
            while pending:
                pending.pop()()
            return facts

        monkeypatch.setitem(handlers, step_type, replace(handler, execute=execute))

    return schedule


@pytest.fixture
def rollback(site: Site, after_step: Callable[..., None]) -> dict:
    """A finished rollback, during which a write has followed the safety snapshot."""
    after_step(TakeSnapshot, lambda: site.put(LAST))
    return site.roll_back()


def fail(*_: object, **__: object) -> None:
    raise NodeUnreachable("injected")


@pytest.mark.suite("integration")
def test_printed_command_brings_back_the_last_write_and_can_itself_be_undone(site: Site, rollback: dict) -> None:
    site.put(SINCE)

    undone = site.run_printed(rollback["undo"]["command"]).document

    assert site.has(NEW_DEPLOYMENT, NEWER, LAST, SINCE) == [True, True, True, False]
    assert effects(undone["report"]["workloads"]) == {
        "workload.scaled_down": ["2 replicas to 0"],
        "image.reverted": ["app:1 to app:2"],
    }
    assert undone["report"]["real_loss_revisions"] == 3  # Two are from the rollback's own test key.
    assert not list((site.directory / "state" / "prod" / "backups").iterdir())

    site.run_printed(undone["undo"]["command"])

    assert site.has(OLD_DEPLOYMENT, NEWER, LAST, SINCE) == [True, False, False, True]


def test_result_report_status_and_abort_print_the_command_with_its_options(site: Site, tmp_path: Path) -> None:
    state = ("--state-dir", tmp_path / "elsewhere")

    result = site.succeed("restore", site.snapshot, *CONFIRMED, *state)

    [report] = tmp_path.glob("elsewhere/prod/recoveries/*/report.md")
    recovery_id = report.parent.name
    command = f"etcd-dr recover undo --state-dir {tmp_path}/elsewhere {recovery_id} --allow-data-loss"
    aborts = [site.cli("recover", "abort", *args, *state, "--yes") for args in ((), (recovery_id,))]
    statuses = [site.succeed("recover", "status", *args, *state) for args in ((), (recovery_id,))]
    for output in (result, *aborts, *statuses):
        assert command in flat(output.out + output.err)
    assert command in report.read_text()
    assert [abort.status for abort in aborts] == [64, 64]
    assert site.succeed("recover", "status", recovery_id, *state, "-o", "json").document["undo"] == {"command": command}


def test_undo_needs_consent_and_its_dry_run_changes_nothing(site: Site, rollback: dict) -> None:
    refused = site.cli("recover", "undo", "--yes")
    dry_run = site.cli("recover", "undo", "--dry-run", "-o", "json")

    assert refused.status != 0
    assert f"etcd-dr recover undo {rollback['recovery_id']} --yes --allow-data-loss" in flat(refused.err)
    assert dry_run.status == 0, dry_run.out
    assert "workload.scaled_down" in effects(dry_run.document["workloads"])
    assert site.has(OLD_DEPLOYMENT) == [True]

    with site.spawn("recover", "undo") as terminal:
        terminal.sendline(terminal.confirmation())
        assert "undo recovery" in terminal.before
        assert "2 replicas to 0" in flat(terminal.before)
        assert terminal.status_after("recovered and verified") == 0
    assert site.has(LAST) == [True]


def test_safety_snapshot_that_is_restored_by_id_has_effects_and_a_loss(site: Site) -> None:
    safety_id = site.roll_back()["report"]["safety_snapshot"]["snapshot_id"]

    result = site.succeed("restore", safety_id, *CONFIRMED)

    assert "2 replicas to 0" in flat(result.err)
    assert "app:1 to app:2" in flat(result.err)
    assert "--before-deletion" not in result.err
    assert re.search(r"^data loss  ", result.out, re.MULTILINE)


@pytest.mark.parametrize("flags", [(), ("--no-store-writes",)], ids=["journal in the store", "no journal"])
def test_another_machine_reads_the_old_data_from_the_nodes(
    site: Site, after_step: Callable[..., None], flags: tuple[str, ...]
) -> None:
    after_step(TakeSnapshot, lambda: site.put(LAST))
    site.roll_back(*flags)
    site.move_to_another_machine()

    result = site.undo()

    assert result.status == 0, result.err
    assert "2 replicas to 0" in flat(result.err)
    assert site.has(NEWER, LAST) == [True, True]


def test_restore_from_a_file_is_undone_without_a_store(site: Site, tmp_path: Path) -> None:
    site.succeed("snapshot", "download", site.snapshot, "--to", tmp_path / "old.db")
    shutil.rmtree(tmp_path / "store")
    site.document["encryption"] = {"enabled": True}  # A restore does not use an empty store that has no recipient.
    site.write()
    restored = site.succeed("restore", tmp_path / "old.db", *CONFIRMED, "-o", "json").document

    site.run_printed(restored["undo"]["command"])

    assert site.has(NEW_DEPLOYMENT, NEWER) == [True, True]


def test_restore_without_quorum_is_undone_from_the_member_with_the_most_writes(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    site = Site(fresh_cluster(size=3), tmp_path).prepare()
    site.stop("m1")
    with site.cluster.member("m2").gateway() as gateway:
        gateway.put_with_retries(*entry(LAST))
    for name in ("m2", "m3"):
        site.cluster.member(name).kill()
    restored = site.roll_back()

    site.run_printed(restored["undo"]["command"])

    assert restored["report"]["safety_snapshot"] == {}
    assert site.has(NEWER, LAST) == [True, True]


def test_refusal_suggests_the_undo_with_the_missing_declarations(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(fresh_cluster(size=3), tmp_path).prepare()
    site.stop("m2", "m3")
    inspect = ShellNode.inspect
    monkeypatch.setattr(ShellNode, "inspect", lambda node, **kw: inspect(node, **kw) if node.name == "m1" else fail())
    site.roll_back("--assume-lost", "m2,m3")

    refused = site.undo("-o", "json")

    assert site.has(NEWER) == [False]
    site.run_printed(hint_commands(refused.error["next_step"])[-1])
    assert site.has(NEWER) == [True]


def test_encrypted_copy_on_this_machine_replaces_deleted_old_data(
    site: Site, after_step: Callable[..., None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_dr.domain.recovery.checks.disk_budget._EVICTION_FRACTION", 0)
    key = tmp_path / "etcd-dr.key"
    site.document["encryption"] = {"recipients": [site.succeed("config", "keygen", "--to", key).out.strip()]}
    site.write()
    site.snapshot = site.save("--identity", key)
    after_step(TakeSnapshot, lambda: site.put(LAST))
    rollback = site.roll_back("--identity", key)
    site.delete_old_data(rollback)

    site.run_printed(rollback["undo"]["command"])

    assert site.has(LAST) == [True]


def test_safety_snapshot_is_used_with_a_warning_if_the_old_data_is_gone(site: Site, rollback: dict) -> None:
    site.delete_old_data(rollback)

    result = site.undo("-o", "json")

    assert result.status == 0, result.err
    assert "lacks the last 1 revision" in result.document["selection_warnings"][0]
    assert site.has(NEWER, LAST) == [True, False]


def test_unreadable_old_data_stops_an_unattended_undo(
    site: Site, rollback: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ShellNode, "export_old_data", fail)

    refused = site.undo()

    assert refused.status != 0
    assert "Cannot read the old data on m1: injected" in flat(refused.err)
    assert site.has(NEWER) == [False]
    assert site.undo("--ignore-check", "undo.incomplete").status == 0
    assert site.has(NEWER, LAST) == [True, False]


def test_unsigned_journal_from_the_store_is_used_only_if_the_user_trusts_it(site: Site, tmp_path: Path) -> None:
    recovery_id = site.roll_back()["recovery_id"]
    site.move_to_another_machine()
    signer = tmp_path / "signer.pub"
    signer.write_bytes(Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH))

    refused = site.undo("--signer", signer, "-o", "json")

    assert refused.error["code"] == RecoveryNotVouched.code
    assert site.has(NEWER) == [False]
    [command] = hint_commands(refused.error["next_step"])
    assert f"--trust-unsigned {recovery_id}" in command
    site.run_printed(command)
    assert site.has(NEWER) == [True]


def test_reports_that_the_data_is_gone(site: Site) -> None:
    site.delete_old_data(site.roll_back("--no-store-writes"))

    result = site.undo()

    assert result.status == 69
    assert "the discarded data is gone" in flat(result.err)
    assert "etcd-dr snapshot list" in result.err


def test_recovery_that_kept_the_data_points_to_the_one_that_did_not(site: Site, rollback: dict) -> None:
    site.stop("m1")
    _, started = site.recover()

    result = site.undo()

    assert started["undo"] is None
    assert result.status == 65
    assert f"recover undo {rollback['recovery_id']}" in flat(result.err)
    assert site.undo(rollback["recovery_id"]).status == 0


def test_earlier_recovery_is_undone_only_with_consent(site: Site, rollback: dict) -> None:
    site.put(SINCE)
    second = site.roll_back()

    refused = site.undo(rollback["recovery_id"])

    assert refused.status != 0
    assert f"recover undo {second['recovery_id']}" in flat(refused.err)
    assert site.succeed("recover", "status", rollback["recovery_id"], "-o", "json").document["undo"] is None
    assert site.undo(rollback["recovery_id"], "--ignore-check", "undo.later_recovery").status == 0
    assert site.has(LAST, SINCE) == [True, False]


def test_repeated_command_reports_that_the_recovery_is_already_undone(site: Site, rollback: dict) -> None:
    undone = site.run_printed(rollback["undo"]["command"]).document
    site.put(SINCE)

    repeated = site.undo(rollback["recovery_id"])

    assert repeated.status == 65
    assert f"recovery {undone['recovery_id']} has already undone it" in flat(repeated.err)
    assert site.has(LAST, SINCE) == [True, True]


def test_later_recovery_that_discarded_nothing_does_not_block_the_undo(site: Site, rollback: dict) -> None:
    site.put(SINCE)
    site.save()
    site.wipe("m1")
    assert site.succeed("restore", "--yes", "-o", "json").document["undo"] is None
    status = site.succeed("recover", "status", rollback["recovery_id"], "-o", "json").document

    site.run_printed(rollback["undo"]["command"])

    assert status["undo"] == rollback["undo"]
    assert site.has(LAST, SINCE) == [True, False]


@pytest.mark.parametrize(("command", "is_undone"), [("resume", True), ("abort", False)])
def test_interrupted_undo_is_resumed_or_aborted(
    site: Site, rollback: dict, after_step: Callable[..., None], command: str, is_undone: bool
) -> None:
    def interrupt() -> None:
        raise NodeError("injected")

    after_step(PlaceData, interrupt)
    assert site.undo().status != 0
    assert "recover abort" in flat(site.undo().err)

    site.succeed("recover", command, "--yes")

    assert site.has(LAST) == [is_undone]
    assert site.undo().status == 0  # It undoes the undo, or else the rollback.
    assert site.has(LAST) == [not is_undone]


def test_backups_follow_the_history_that_the_undo_has_returned_to(site: Site, rollback: dict) -> None:
    site.put(SINCE)
    site.succeed("snapshot", "save")
    undone = site.undo("-o", "json").document
    safety_id = rollback["report"]["safety_snapshot"]["snapshot_id"]

    latest = site.succeed("snapshot", "show", "latest", "-o", "json").document
    listed = site.succeed("snapshot", "list")
    status = site.cli("status", "-o", "json")
    compared = site.cli("restore", safety_id, "--dry-run", "-o", "json").document["workloads"]["compared_with"]
    site.wipe("m1")
    site.succeed("restore", "--yes")

    assert undone["report"]["snapshot"]["snapshot_id"] in json.dumps(latest)
    assert "warning" not in listed.err
    assert not re.search(r"lost its data|older state|accept-new-cluster-id", status.out)
    assert compared == "the running cluster"  # It continues from the safety snapshot again.
    assert site.has(LAST, SINCE) == [True, False]


def test_change_log_has_the_last_writes_and_continues_after_the_undo(
    site: Site, after_step: Callable[..., None], tmp_path: Path
) -> None:
    (directory := tmp_path / "operator").mkdir()
    cluster = {**site.document["clusters"][0], "change_log": {"enabled": True, "interval": "1s"}}
    settings = {"scratch_dir": str(directory), "operator": {"listen": "127.0.0.1:0"}, "status_page": {"enabled": False}}
    recorder = OperatorUnderTest(directory, {**site.document, "clusters": [cluster], **settings})

    def is_recorded(revision: int) -> bool:
        """This needs its own process, because it also runs during a command."""
        download = ("snapshot", "download", f"--revision={revision}", "--to=x.db", "--overwrite", "--output=json")
        result = subprocess.run([*PROGRAM, *download], cwd=site.directory, capture_output=True, check=False)
        return result.returncode == 0 and (json.loads(result.stdout)["moment"] or {}).get("revision") == revision

    def put_and_record(document: dict) -> None:
        revision = site.put(document)
        recorder.wait_for(lambda: is_recorded(revision), f"revision {revision} in the change log")

    try:
        put_and_record(NEWER)
        after_step(TakeSnapshot, lambda: put_and_record(LAST))
        site.delete_old_data(site.roll_back())
        undone = site.undo("-o", "json")
        assert undone.status == 0, undone.err
        assert "selection_warnings" not in undone.document
        put_and_record(SINCE)
    finally:
        recorder.stop()
    site.wipe("m1")
    site.succeed("restore", "--yes")

    assert site.has(NEWER, LAST, SINCE) == [True, True, True]


def test_files_that_the_recovery_replaced_are_restored(site: Site, tmp_path: Path) -> None:
    file = tmp_path / "sa.key"
    file.write_text("old")
    site.document["clusters"][0]["control_plane_files"] = {"node_files": [str(file)], "allow_unencrypted": True}
    site.write()
    site.snapshot = site.save()
    file.write_text("new")
    site.put(LAST)
    rollback = site.roll_back("--restore-file", file, "--no-store-writes")
    assert file.read_text() == "old"

    site.run_printed(rollback["undo"]["command"])

    assert file.read_text() == "new"
    assert site.has(LAST) == [True]


def test_volume_that_the_rollback_rescued_keeps_its_data(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    site = Site(fresh_cluster(size=1), tmp_path).prepare(volume(), claim())
    site.put(claim(**DELETING))
    site.roll_back()

    report = site.undo("-o", "json").document["report"]

    assert site.get(volume())["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
    assert [edit["name"] for edit in report["workloads"]["edits"]] == ["disk"]


def test_only_a_volume_that_was_deleted_after_the_rollback_may_have_lost_its_disk(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    deleted, newer = (volume("Retain", name=name, claim=name) for name in ("deleted", "newer"))
    site = Site(fresh_cluster(size=1), tmp_path).prepare(deleted)
    site.put(newer)
    site.roll_back()
    site.call("deleterange", deleted)

    impact = site.cli("recover", "undo", "--dry-run", "-o", "json").document["workloads"]

    assert effects(impact)["volume.returns"] == ["claim shop/deleted"]
