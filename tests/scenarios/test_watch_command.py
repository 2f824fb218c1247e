"""`watch` and `snapshot import` on typical backup directories."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.hints import hint_commands
from fakes.backup_files import flip_bit, snapshot_bytes
from real.peers.age_plugin import install
from scenarios.documented_json import differences, examples
from scenarios.external_backups import DEFAULT_MODIFIED_AT, HOUR_SECONDS, BackupDirectory
from scenarios.file_state import read_file_state


@pytest.fixture
def backups(tmp_path: Path) -> BackupDirectory:
    return BackupDirectory(tmp_path)


def test_watch_needs_only_a_read_only_directory(backups: BackupDirectory) -> None:
    """No configuration, store or etcd is required. The first line of the output is the result."""
    for hours in (48, 36, 24, 12):
        backups.write_k3s_backup(hours_ago=hours)
    backups.path.chmod(0o555)
    before = read_file_state(backups.path)

    result = backups.cli("watch", backups.path)
    document = backups.cli("watch", backups.path, "-o", "json").document

    assert result.status == 0, result.err
    assert re.match(
        r"GOOD: the newest good backup is 12 h( \d+ min)? old \(4 of 4 checked backups intact\)\n", result.out
    )
    assert read_file_state(backups.path) == before
    assert [file["proven"] for file in document["files"]] == ["intact"] * 4
    assert list(differences(examples()["snapshot verify-external"], document)) == []


def test_reports_empty_files_and_the_last_good_backup(backups: BackupDirectory) -> None:
    backups.write_k3s_backup(hours_ago=26)
    backups.write_k3s_backup(hours_ago=2, is_empty=True)
    backups.write_k3s_backup(hours_ago=1, is_empty=True)

    result = backups.cli("watch", backups.path)

    assert result.status == 2
    assert "the newest good backup is 1 d 3 h old, and 2 newer files are unusable" in result.out
    assert "has written 2 empty files since" in result.out
    assert "Check the log of the backup job" in result.out
    assert "Show the status of each file" not in result.out, "the page already lists the files"


def test_result_is_unknown_for_incomplete_or_undecryptable_backups(backups: BackupDirectory) -> None:
    encrypted = b"age-encryption.org/v1\n-> X25519 x\n" + bytes(400)
    for day in (20, 21):
        backups.write(f"prod-2026-08-{day}T03:00:00Z.snap.age", encrypted).touch()

    fresh = backups.cli("watch", backups.path)
    for file in backups.path.iterdir():
        os.utime(file, (DEFAULT_MODIFIED_AT, DEFAULT_MODIFIED_AT))
    result = backups.cli("watch", backups.path)
    document = backups.cli("watch", backups.path, "-o", "json").document

    assert fresh.status == 3
    assert "possibly incomplete" in fresh.out
    assert result.status == 3
    assert result.out.startswith("UNKNOWN: none of the available keys can decrypt the 2 backups\n")
    assert [hint_commands(finding["next_step"]) for finding in document["findings"]] == [
        [f"etcd-dr snapshot verify-external {backups.path} --identity KEYFILE"]
    ]


def test_configured_cluster_stores_verification_results_for_other_commands(backups: BackupDirectory) -> None:
    """The results are saved in the only other store. The cluster has no endpoints, so `snapshot save` fails."""
    backups.write_k3s_backup(hours_ago=3)
    backups.configure(
        "clusters: [{name: edge, external_backups: {store: external}}]\n"
        f"stores: [{{name: external, directory: {{path: {backups.path}}}}}, "
        f"{{name: own, directory: {{path: {backups.cli.store}}}}}]\n"
    )

    watched = backups.cli("watch")
    listed = backups.cli("snapshot", "list", "-o", "json")
    saved = backups.cli("snapshot", "save")
    health = backups.cli("health")

    assert watched.status == 0, watched.err
    assert [entry["level"] for entry in listed.document["snapshots"]] == ["intact"]
    assert saved.status == 64
    assert "cannot take snapshots of this cluster" in saved.err
    assert health.out.startswith("OK edge: only backups are monitored, because no members are")


@pytest.mark.parametrize(
    ("cluster", "message"),
    [
        pytest.param(
            "external_backups: {store: external}", "and set `store: proofs` for the cluster", id="no store for results"
        ),
        pytest.param(
            "store: external, external_backups: {store: external}",
            "`store` must differ from `external_backups.store`",
            id="results in the external store",
        ),
        pytest.param(
            "external_backups: {store: nowhere}",
            "store 'nowhere' is not defined in stores (defined: external)",
            id="undefined store",
        ),
        pytest.param("etcd: {endpoints: ['http://h:2379']}", "store is required", id="no store at all"),
    ],
)
def test_configuration_requires_a_separate_store_for_results(
    backups: BackupDirectory, cluster: str, message: str
) -> None:
    backups.configure(f"clusters: [{{name: a, {cluster}}}]\nstores: [{{name: external, directory: {{path: /x}}}}]\n")

    result = backups.cli("config", "check")

    assert result.status == 78
    assert message in result.err


def test_json_output_reports_a_drill_that_cannot_run(backups: BackupDirectory) -> None:
    """The backup may still be good, so the command succeeds."""
    backups.write_k3s_backup(hours_ago=3)

    result = backups.cli("watch", backups.path, "--drill", "-o", "json", environment={"PATH": ""})

    assert result.status == 0, result.err
    assert "etcd" in result.document["drill_problem"]


def test_explains_a_missing_or_empty_directory(backups: BackupDirectory) -> None:
    wrong = backups.cli("watch", "/registry/pods")
    empty = backups.cli("watch", backups.path)

    assert "etcdctl watch KEY" in wrong.err
    assert empty.status == 2
    assert "no etcd backups were found" in empty.out


def test_recognizes_an_etcd_dr_store_and_verifies_its_unencrypted_snapshots(backups: BackupDirectory) -> None:
    """Change log segments must not be reported as damaged backups."""
    backups.write_k3s_backup(hours_ago=3)
    [file] = backups.path.iterdir()
    store = backups.cli.directory / "store"
    snapshot_id = backups.import_files(file).document["imported"][0]["snapshot"]["id"]
    changes = store / "v1" / "default" / "changes" / snapshot_id
    changes.mkdir(parents=True)
    (changes / "segment").write_bytes(bytes(range(256)))
    for path in (path for path in store.rglob("*") if path.is_file()):
        os.utime(path, (time.time() - HOUR_SECONDS,) * 2)

    result = backups.cli("watch", store)
    with_store = backups.cli("watch", store, "--store", store)
    listed = backups.cli("snapshot", "list", "--store", store, "-o", "json").document["snapshots"]

    assert result.status == 0, result.out
    assert f"{snapshot_id}/data" in result.out
    assert f"etcd-dr snapshot list --store {store}" in result.out
    assert with_store.status == 0, with_store.out
    assert [snapshot["id"] for snapshot in listed] == [snapshot_id], "the scan must not add a duplicate"


def test_import_continues_after_a_rejected_file(backups: BackupDirectory) -> None:
    """`snapshot import backups/*` can match a checksum file, or a name with an ambiguous date."""
    rejected = [backups.write("a.sha256", b"0" * 64), backups.write("etcd-04-05-2024.db", snapshot_bytes())]

    result = backups.import_files(*rejected, backups.write("etcd-31-01-2024.db", snapshot_bytes()))

    assert [entry["snapshot"]["taken_at"][:10] for entry in result.document["imported"]] == ["2024-01-31"]
    assert [entry["file"] for entry in result.document["refused"]] == list(map(str, rejected))
    assert result.status != 0


def test_status_and_import_agree_on_a_wrong_trailer(backups: BackupDirectory) -> None:
    """Only the checksum trailer can detect a flipped bit in a value."""
    file = backups.write("etcd-1602776135.db", flip_bit(snapshot_bytes(), -1))

    assert backups.cli("snapshot", "status", file).status == backups.import_files(file).status == 65


def test_import_infers_the_time_zone_from_several_file_names(backups: BackupDirectory) -> None:
    """With a single file, the offset could also mean that the file was copied later."""
    first = backups.write(
        "etcd-2026-08-19_0830.db", snapshot_bytes(10), modified_at=DEFAULT_MODIFIED_AT - 24 * HOUR_SECONDS + 20
    )
    second = backups.write("etcd-2026-08-20_0830.db", snapshot_bytes(11), modified_at=DEFAULT_MODIFIED_AT + 20)

    imported = backups.import_files(first, second).document["imported"]

    assert [entry["snapshot"]["taken_at"] for entry in imported] == ["2026-08-19T03:00:00Z", "2026-08-20T03:00:00Z"]


def test_import_and_fetch_work_with_an_age_plugin(
    backups: BackupDirectory, tmp_path: Path, stock_program: Callable[[str], Path]
) -> None:
    """`tools.directories` is the only setting that is required to find age and the plugin."""
    (tmp_path / "age").symlink_to(stock_program("age"))
    key = install(tmp_path, "software")
    store = ("--store", backups.cli.store)
    backups.configure(f"tools: {{directories: [{tmp_path}]}}\nencryption: {{recipients: [{key.recipient}]}}\n")
    identity = backups.write("key", key.identity.encode())
    fetched_file = tmp_path / "back.db"

    imported = backups.cli("snapshot", "import", *store, backups.write("etcd-31-01-2024.db", snapshot_bytes()))
    fetched = backups.cli("snapshot", "download", *store, "latest", "--identity", identity, "--to", fetched_file)

    assert imported.status == fetched.status == 0, imported.err + fetched.err
    assert fetched_file.read_bytes() == snapshot_bytes()


def test_ledger_in_the_wording_of_an_earlier_release_gives_the_same_result(backups: BackupDirectory) -> None:
    backups.write_k3s_backup(hours_ago=26)
    backups.write_k3s_backup(hours_ago=2, is_empty=True)
    backups.write("backup.log", b"done\n")
    command = ("watch", backups.path, "--store", backups.cli.store, "-o", "json")
    before = backups.cli(*command)
    [ledger] = Path(backups.cli.store).rglob("watched.json")
    current = ledger.read_text()
    earlier = current.replace("the file is empty", "has 0 bytes").replace("text files", "logs, texts,")
    assert "has 0 bytes" in earlier
    assert "logs, texts," in earlier
    ledger.write_text(earlier)

    after = backups.cli(*command)

    assert after.status == before.status
    assert after.document["passed_over"] == before.document["passed_over"]
    assert [(finding["code"], finding["severity"]) for finding in after.document["findings"]] == [
        (finding["code"], finding["severity"]) for finding in before.document["findings"]
    ]
