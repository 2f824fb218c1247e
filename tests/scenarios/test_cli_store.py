"""The `snapshot` commands on a directory store and an S3 bucket, with no etcd running."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyrage
import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.adapters.stores.s3.bucket import RetryPolicy
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.errors import StoreDenied
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port
from real.peers.mock_s3 import rejects_requests
from real.store_settings import ServedBucket


class SnapshotCommands:
    """Runs `etcd-dr snapshot` commands on one store. `target` is an unused path for fetched files."""

    def __init__(self, directory: Path) -> None:
        self.cli = CommandLine(directory, {"ETCD_DR_STORE": str(directory / "store")})
        self.directory = directory
        self.target = directory / "x.db"

    def __call__(self, *arguments: object, stdin: str | None = None) -> CommandResult:
        return self.cli("snapshot", *arguments, "--log-level", "error", stdin=stdin)

    def json(self, *arguments: object) -> dict[str, Any]:
        return self(*arguments, "-o", "json").document

    def write_file(self, database: EtcdDatabase | None = None, name: str = "etcd.db") -> Path:
        """Write a snapshot as etcdctl does."""
        body = (database or EtcdDatabase.with_keys(30)).to_bytes()
        (self.directory / name).write_bytes(body + hashlib.sha256(body).digest())
        return self.directory / name

    def import_snapshot(self, *arguments: str, hour: int = 0, database: EtcdDatabase | None = None) -> str:
        """Import a snapshot and return its ID. By default, a later `hour` gives more keys and a higher revision."""
        file = self.write_file(database or EtcdDatabase.with_keys(30 + 5 * hour))
        at = f"2026-08-20T0{hour}:00:00Z"
        encryption_flags = () if "--recipient" in arguments else ("--no-encryption",)
        return str(
            self.json("import", file, "--taken-at", at, *encryption_flags, *arguments)["imported"][0]["snapshot"]["id"]
        )

    def import_two(self) -> tuple[str, str]:
        return self.import_snapshot(), self.import_snapshot(hour=1)

    def stored_path(self, snapshot_id: str, name: str = "data") -> Path:
        return self.directory / "store" / "v1" / "default" / "snapshots" / snapshot_id / name

    def listed_ids(self) -> list[str]:
        return [snapshot["id"] for snapshot in self.json("list")["snapshots"]]


@pytest.fixture
def snapshot_cli(tmp_path: Path) -> SnapshotCommands:
    return SnapshotCommands(tmp_path)


def test_list_shows_snapshots_newest_first_with_their_verification_level(snapshot_cli: SnapshotCommands) -> None:
    empty = snapshot_cli("list")
    assert empty.status == 0
    assert snapshot_cli.listed_ids() == []
    assert f"file://{snapshot_cli.directory}/store/v1/default/" in empty.out

    older, newer = snapshot_cli.import_two()

    lines = snapshot_cli("list").out.splitlines()
    assert [line.split()[0] for line in lines] == ["ID", newer, older]
    assert lines[1].split()[-1] == "intact"
    assert snapshot_cli.json("list", "--limit", "1")["snapshots"][0]["id"] == newer


def test_show_fetch_and_status_match_the_imported_file(snapshot_cli: SnapshotCommands) -> None:
    snapshot_cli.import_snapshot("--label", "change=4711", "--label", "a=b=c")

    result = snapshot_cli("fetch", "--to", snapshot_cli.target)
    shown = snapshot_cli.json("show")
    status = snapshot_cli.json("status", snapshot_cli.target)
    manifest = shown["manifest"]

    assert result.status == 0
    assert snapshot_cli.target.stat().st_mode & 0o777 == 0o600
    assert snapshot_cli.target.read_bytes() == (snapshot_cli.directory / "etcd.db").read_bytes()
    assert status["is_restorable"] is True
    assert status["status"]["live_keys"] == 30
    assert "revision         31" in snapshot_cli("show").out
    assert manifest["plain_digest"][:7] == "sha256:"
    assert shown["data_url"][:7] == "file://"
    assert manifest["labels"]["change"] == "4711"
    assert manifest["labels"]["a"] == "b=c"


def test_fetch_prints_a_restore_command(snapshot_cli: SnapshotCommands) -> None:
    """The command quotes the path, and uses the same revision bump as a guided recovery."""
    snapshot_cli.import_snapshot()
    target = snapshot_cli.directory / "it's old" / "-x.db"
    target.parent.mkdir()

    result = snapshot_cli("fetch", "--to", target)
    document = snapshot_cli.json("fetch", "--to", target, "--overwrite")

    arguments = shlex.split(document["restore_command"])
    command, bump, _ = document["restore_command"].rpartition(" --bump-revision ")
    assert command + bump in result.out
    assert arguments[:4] == ["etcdutl", "snapshot", "restore", str(target)]
    assert arguments[4:7] == ["--data-dir", "NEW-DIRECTORY", "--bump-revision"]
    assert arguments[8:] == ["--mark-compacted"]
    assert int(arguments[7]) >= MIN_BUMP  # The bump grows with the snapshot's age.


def test_restore_command_matches_the_etcd_version_of_the_snapshot(snapshot_cli: SnapshotCommands) -> None:
    """A flag that the version does not support would fail in the middle of a recovery."""
    snapshot_id = snapshot_cli.import_snapshot()
    manifest = snapshot_cli.stored_path(snapshot_id, "manifest.json")
    stored = manifest.read_text()

    def fetch_with_version(version: str) -> CommandResult:
        manifest.write_text(stored.replace('"etcd_version":null', f'"etcd_version":"{version}"'))
        return snapshot_cli("fetch", "--to", snapshot_cli.target, "--overwrite")

    etcdctl_with_bump = fetch_with_version("3.4.27")
    etcdutl_without_bump = fetch_with_version("3.5.9")
    etcdctl_without_bump = fetch_with_version("3.4.26")

    restore = f"snapshot restore {snapshot_cli.target} --data-dir NEW-DIRECTORY"
    command = re.escape(f"ETCDCTL_API=3 etcdctl {restore}")
    assert re.search(rf"{command} --bump-revision \d{{7,}} --mark-compacted\n", etcdctl_with_bump.out)
    assert f"etcdutl {restore}\n" in etcdutl_without_bump.out
    assert "3.5.9" in etcdutl_without_bump.out
    assert f"ETCDCTL_API=3 etcdctl {restore}\n" in etcdctl_without_bump.out


def test_member_restore_commands_form_one_cluster(snapshot_cli: SnapshotCommands) -> None:
    """Without names and peer URLs, each restored member would start a separate cluster."""
    voters = tuple(Member(n, f"m{n}", (f"https://10.0.0.{n}:2380",), ()) for n in (1, 2, 3))
    snapshot_cli.import_snapshot(database=EtcdDatabase(members=voters))

    document = snapshot_cli.json("fetch", "--to", snapshot_cli.target)

    initial_cluster = ",".join(f"{voter.name}={voter.peer_urls[0]}" for voter in voters)
    commands = document["member_commands"]
    assert document["restore_command"].endswith("--mark-compacted")  # Restores a single member, for inspection.
    assert list(commands) == ["m1", "m2", "m3"]
    member_flags = "--name m2 --initial-advertise-peer-urls https://10.0.0.2:2380"
    assert f"{member_flags} --initial-cluster {initial_cluster} " in commands["m2"]
    assert len({command.rpartition(" --initial-cluster-token ")[2] for command in commands.values()}) == 1


@pytest.mark.parametrize(
    ("name", "command"),
    [
        pytest.param(
            "etcd-snapshot-n-1787194800",
            "k3s server --cluster-reset --etcd-s3=false --cluster-reset-restore-path={}",
            id="k3s",
        ),
        pytest.param("k0s_backup_2026-08-20T03_00_00_000Z.db", "(set -C; cat {} > k0s/etcd-snapshot.db && ", id="k0s"),
        pytest.param(
            "prod-2026-08-20T03:00:00Z.snap", "talosctl -e NODE -n NODE bootstrap --recover-from={}", id="Talos"
        ),
    ],
)
def test_fetch_prints_the_restore_command_of_the_distribution(
    snapshot_cli: SnapshotCommands, name: str, command: str
) -> None:
    """These commands do not bump the revision, so the output also suggests `--with-revision-bump`."""
    assert snapshot_cli("import", snapshot_cli.write_file(name=name), "--no-encryption").status == 0

    result = snapshot_cli("fetch", "--to", snapshot_cli.target)

    assert command.format(snapshot_cli.target) in result.out
    assert "--with-revision-bump" in result.out


def test_fetch_detects_rke2_from_the_database(snapshot_cli: SnapshotCommands) -> None:
    """Only the member names and the node password Secrets identify RKE2. The file name does not."""
    database = EtcdDatabase(members=(Member(1, "server-1-0a1b2c3d", ("https://10.0.0.1:2380",), ()),))
    database.put(b"/registry/secrets/kube-system/server-1.node-password.rke2", b"hash")
    snapshot_cli.import_snapshot(database=database)

    command = snapshot_cli.json("fetch", "--to", snapshot_cli.target)["restore_command"]

    assert command.startswith("rke2 server --cluster-reset --etcd-s3=false ")


def test_fetch_with_a_revision_bump_requires_a_restore_tool(snapshot_cli: SnapshotCommands) -> None:
    snapshot_cli.import_snapshot()

    result = snapshot_cli("fetch", "--with-revision-bump", "--to", snapshot_cli.target, "-o", "json")

    assert result.error["code"] == "tool.missing"
    assert "github.com/etcd-io/etcd/releases" in result.error["next_step"]
    assert not snapshot_cli.target.exists()


def test_encrypted_snapshot_requires_its_identity(snapshot_cli: SnapshotCommands) -> None:
    """Without the identity, `verify` still checks the stored bytes and reports the level that it skipped."""
    identity = pyrage.x25519.Identity.generate()
    key = snapshot_cli.directory / "age.key"
    key.write_text(f"{identity}\n")
    snapshot_id = snapshot_cli.import_snapshot("--recipient", str(identity.to_public()))

    without_key = snapshot_cli("verify", snapshot_id, "-o", "json")
    intact_required = snapshot_cli("verify", snapshot_id, "--level", "intact")
    with_key = snapshot_cli("verify", snapshot_id, "--identity", key, "-o", "json")
    fetched = snapshot_cli("fetch", snapshot_id, "--to", snapshot_cli.target)

    assert without_key.status == 0
    assert intact_required.status == 77
    assert fetched.status == 77
    assert [skipped["code"] for skipped in without_key.document["verified"][0]["not_made"]] == [
        "codec.identity_missing"
    ]
    assert [verification["level"] for verification in with_key.document["verified"][0]["proofs"]] == [
        "stored",
        "intact",
    ]
    assert not snapshot_cli.target.exists()


def test_verify_records_a_flipped_bit_and_fetch_skips_the_snapshot(snapshot_cli: SnapshotCommands) -> None:
    older, newer = snapshot_cli.import_two()
    body = bytearray(snapshot_cli.stored_path(newer).read_bytes())
    body[len(body) // 2] ^= 1
    snapshot_cli.stored_path(newer).write_bytes(body)

    verified = snapshot_cli("verify")
    everything = snapshot_cli("verify", "--all")
    fetched = snapshot_cli("fetch", "--to", snapshot_cli.directory / "good.db", "-o", "json")

    assert verified.status == 1
    assert everything.status == 1
    assert "DAMAGED" in snapshot_cli("list").out.splitlines()[1]
    assert "1 damaged" in everything.out
    assert fetched.document["snapshot"]["id"] == older


def test_selects_a_snapshot_by_id_prefix_token_time_or_revision(snapshot_cli: SnapshotCommands) -> None:
    first, second = snapshot_cli.import_two()

    for arguments in (first, "20260820t00", first.partition("-")[2], "--at 2026-08-20T00:30:00Z", "--revision 34"):
        assert snapshot_cli.json("show", *arguments.split())["id"] == first, arguments
    assert snapshot_cli.json("show")["id"] == snapshot_cli.json("show", "latest-verified")["id"] == second
    assert "30 min" in snapshot_cli("show", "--at", "2026-08-20T00:30:00Z").err


def test_prune_matches_its_dry_run_and_keeps_everything_without_a_policy(snapshot_cli: SnapshotCommands) -> None:
    for hour in range(3):
        snapshot_cli.import_snapshot(hour=hour)
    before = snapshot_cli.listed_ids()

    without_policy = snapshot_cli.json("prune", "--yes")
    dry_run = snapshot_cli.json("prune", "--keep-last", "1", "--dry-run")
    after_dry_run = snapshot_cli.listed_ids()
    result = snapshot_cli.json("prune", "--keep-last", "1", "--yes")

    assert after_dry_run == before
    assert [decision["is_kept"] for decision in without_policy["decisions"]] == [True] * 3
    assert [decision["snapshot"]["id"] for decision in dry_run["decisions"] if not decision["is_kept"]] == before[1:]
    assert [decision["snapshot"]["id"] for decision in result["decisions"] if decision["is_removed"]] == before[1:]
    assert snapshot_cli.listed_ids() == before[:1]


def test_deletion_must_be_confirmed_with_the_cluster_name(snapshot_cli: SnapshotCommands) -> None:
    first, _ = snapshot_cli.import_two()

    wrong = snapshot_cli("delete", first, stdin="prod\n")
    without_terminal = snapshot_cli("prune", "--keep-last", "1")
    assert wrong.status == 130
    assert without_terminal.status == 64
    assert len(snapshot_cli.listed_ids()) == 2

    right = snapshot_cli("delete", first, stdin="default\n")

    assert right.status == 0
    assert first in right.err
    assert first not in snapshot_cli.listed_ids()


def test_pinned_and_newest_verified_snapshots_are_protected_from_deletion(snapshot_cli: SnapshotCommands) -> None:
    first, second = snapshot_cli.import_two()
    assert snapshot_cli("pin", first, "--reason", "before the upgrade").status == 0, "pinning needs no confirmation"

    pinned = snapshot_cli("delete", first, "--yes")
    newest = snapshot_cli("delete", second, "--yes")
    assert pinned.status == 64
    assert newest.status == 64
    assert "before the upgrade" in pinned.err
    assert "pinned" in snapshot_cli("list").out

    assert snapshot_cli("unpin", first).status == 64
    assert snapshot_cli("unpin", first, "--yes").status == 0
    assert snapshot_cli("delete", first, "--yes").status == 0
    assert snapshot_cli("delete", second, "--yes", "--force").status == 0
    assert snapshot_cli.listed_ids() == []


def test_dry_runs_change_nothing(snapshot_cli: SnapshotCommands) -> None:
    first = snapshot_cli.import_snapshot()

    for arguments in (("pin", first), ("unpin", first), ("prune", "--keep-last", "1"), ("delete", first, "--force")):
        assert snapshot_cli(*arguments, "--dry-run").status == 0, arguments

    assert snapshot_cli.listed_ids() == [first]
    assert "pinned" not in snapshot_cli("list").out


def test_interrupted_upload_is_listed_and_pruned_after_the_grace_period(snapshot_cli: SnapshotCommands) -> None:
    snapshot_cli.import_snapshot()
    leftover = snapshot_cli.stored_path("20260101T000000Z-0123456789ab")
    leftover.parent.mkdir(parents=True)
    leftover.write_bytes(b"half")

    upload = leftover.parent.name
    assert upload in snapshot_cli("list").out
    assert [entry["name"] for entry in snapshot_cli.json("list")["uncommitted"]] == [upload]
    kept = snapshot_cli.json("prune", "--yes")["uploads"]

    environment = {"ETCD_DR_OPERATOR__UPLOAD_GRACE": "1ms"}
    swept = snapshot_cli.cli("snapshot", "prune", "--yes", "-o", "json", environment=environment).document["uploads"]

    assert [(entry["name"], entry["action"]) for entry in (*kept, *swept)] == [(upload, "keep"), (upload, "remove")]
    assert not leftover.exists()


@pytest.mark.parametrize(
    ("remaining_bytes", "label", "state"),
    [
        pytest.param(None, "DATA MISSING", "missing", id="missing"),
        pytest.param(5, "SIZE DIFFERS", "size-differs", id="truncated"),
    ],
)
def test_snapshot_with_lost_data_is_marked_and_no_longer_verified(
    snapshot_cli: SnapshotCommands, remaining_bytes: int | None, label: str, state: str
) -> None:
    older, newer = snapshot_cli.import_two()
    data = snapshot_cli.stored_path(newer)
    if remaining_bytes is None:
        data.unlink()
    else:
        data.write_bytes(data.read_bytes()[:remaining_bytes])

    document = snapshot_cli.json("list")

    assert label in snapshot_cli("list").out
    assert [snapshot["data"] for snapshot in document["snapshots"]] == [state, "present"]
    assert [snapshot["is_proven"] for snapshot in document["snapshots"]] == [False, True]
    assert snapshot_cli.json("show", "latest-verified")["id"] == older


def test_delete_broken_requires_the_full_id_of_an_unreadable_snapshot(snapshot_cli: SnapshotCommands) -> None:
    broken, intact = snapshot_cli.import_two()
    manifest = snapshot_cli.stored_path(broken, "manifest.json")
    manifest.write_text("{")

    shown = snapshot_cli("show", broken)
    inexact_statuses = [
        snapshot_cli("delete", "--corrupt", "--yes", selector).status for selector in (broken[:20], "latest")
    ]
    without_id = snapshot_cli("delete", "--corrupt", "--yes")
    readable = snapshot_cli("delete", "--corrupt", "--yes", intact)
    unconfirmed = snapshot_cli("delete", "--corrupt", broken, stdin="lab\n")
    dry_run = snapshot_cli("delete", "--corrupt", broken, "--dry-run")
    exists_after_dry_run = manifest.exists()
    deleted = snapshot_cli("delete", "--corrupt", broken, stdin="default\n")

    assert shown.status == 65
    assert f"etcd-dr snapshot delete --corrupt --cluster default {broken}" in shown.err
    assert inexact_statuses == [64, 64]
    assert without_id.status == 64
    assert readable.status == 64
    assert unconfirmed.status == 130
    assert dry_run.status == 0
    assert exists_after_dry_run
    assert deleted.status == 0, deleted.err
    assert not snapshot_cli.stored_path(broken).parent.exists()
    assert snapshot_cli.listed_ids() == [intact]


def test_delete_broken_protects_newer_manifest_versions_and_pins(snapshot_cli: SnapshotCommands) -> None:
    """A snapshot from a newer etcd-dr may be the best one available. A pinned snapshot requires --force."""
    newer, pinned = snapshot_cli.import_two()
    assert snapshot_cli("pin", "--yes", pinned).status == 0
    for snapshot_id, body in ((newer, '{"version": 2}'), (pinned, "{")):
        snapshot_cli.stored_path(snapshot_id, "manifest.json").write_text(body)

    newer_result = snapshot_cli("delete", "--corrupt", "--yes", "--force", newer, "-o", "json")
    pinned_result = snapshot_cli("delete", "--corrupt", "--yes", pinned)
    forced = snapshot_cli("delete", "--corrupt", "--yes", "--force", pinned)

    assert newer_result.status == 65
    assert pinned_result.status == 64
    assert forced.status == 0
    assert snapshot_cli.stored_path(newer).exists()
    assert newer_result.error["code"] == "manifest.version_unknown"


@pytest.mark.parametrize("body", ["{", '{"version": 2}', '{"version": 1, "cluster": "lab", "etcd_cluster_ids": []}'])
def test_unreadable_cluster_marker_is_a_critical_finding(snapshot_cli: SnapshotCommands, body: str) -> None:
    """The store is reachable, but no snapshot can be saved until the marker is repaired."""
    snapshot_cli.import_snapshot()
    marker = snapshot_cli.directory / "store" / "v1" / "default" / "cluster.json"
    marker.write_text(body)

    with closed_port() as port:
        health = snapshot_cli.cli("health", "--endpoints", f"http://127.0.0.1:{port}", "-o", "json")

    [finding] = [finding for finding in health.document["findings"] if finding["code"].startswith("store.")]
    assert finding["code"] == "store.marker_damaged"
    assert finding["severity"] == "critical"
    assert health.status == 2
    assert ("rm " in finding["next_step"]) or ("etcd-dr version" in finding["next_step"])


def test_cluster_flag_is_required_only_if_the_store_has_several_clusters(snapshot_cli: SnapshotCommands) -> None:
    snapshot_cli.import_snapshot("--cluster", "prod")
    assert snapshot_cli.json("list")["cluster"] == "prod"

    snapshot_cli.import_snapshot("--cluster", "lab")
    result = snapshot_cli("list")

    assert result.status == 64
    assert "lab, prod" in result.err
    assert snapshot_cli("list", "--cluster", "lab").status == 0


def test_status_verify_and_import_reject_a_truncated_file(snapshot_cli: SnapshotCommands) -> None:
    intact = snapshot_cli.write_file()
    truncated = snapshot_cli.directory / "cut.db"
    truncated.write_bytes(intact.read_bytes()[:-5000])

    status = snapshot_cli("status", truncated)
    verified = snapshot_cli("verify", truncated)
    imported = snapshot_cli("import", truncated, "--no-encryption")

    assert status.status == 65
    assert verified.status == 1
    assert imported.status == 65
    assert "DAMAGED" in status.out
    assert "file.truncated" in status.out
    assert snapshot_cli.listed_ids() == []


@pytest.fixture
def bucket(snapshot_cli: SnapshotCommands) -> Iterator[ServedBucket]:
    """Replace the directory store with an S3 bucket that has a custom endpoint and credential files."""
    with ServedBucket(snapshot_cli.directory) as served:
        keys = "&".join(f"{name}_key_file={snapshot_cli.directory}/{name}-key" for name in ("access", "secret"))
        snapshot_cli.cli.environment["ETCD_DR_STORE"] = f"s3://backups/etcd?endpoint={served.endpoint}&{keys}"
        yield served


@pytest.mark.usefixtures("bucket")
def test_printed_urls_include_the_endpoint_and_can_be_reused(snapshot_cli: SnapshotCommands) -> None:
    """Without the endpoint, the URLs would point to AWS."""
    url = snapshot_cli.cli.environment["ETCD_DR_STORE"]
    empty = snapshot_cli("list")
    snapshot_cli.import_snapshot()
    shown = snapshot_cli("show")
    misspelled = snapshot_cli("list", "--store", url.replace("/etcd?", "/ectd?"))

    for text in (
        empty.out.partition(" in ")[2],
        re.split(r"\n *data ", shown.out)[1],
        misspelled.out.split("--store ")[1],
    ):
        printed = shlex.split(text.splitlines()[0])[0]
        assert "endpoint=http://127.0.0.1:" in printed
        assert len(snapshot_cli.json("list", "--store", printed)["snapshots"]) == 1, printed


def test_retries_are_shown_on_a_terminal(
    snapshot_cli: SnapshotCommands, bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The real delays depend on how long the attempts take.
    monkeypatch.setattr(RetryPolicy, "retry_delay", lambda _, attempt, **__: 2.0 if attempt == 1 else None)
    bucket.stop()

    listed = snapshot_cli.cli("snapshot", "list", stderr_is_terminal=True, environment={"TERM": "dumb"})

    progress, error, *_ = listed.err.splitlines()
    assert re.fullmatch(r"waiting for s3://backups/: .*retrying in 2\.0 s", progress)
    assert error.startswith("error: ")


def test_prune_reports_a_denied_deletion_and_continues(snapshot_cli: SnapshotCommands, bucket: ServedBucket) -> None:
    """The command exits with the status of the error, so that scripts notice it."""
    oldest, _, newest = (snapshot_cli.import_snapshot(hour=hour) for hour in range(3))
    bucket.quirks.append(rejects_requests(lambda request: request.method == "DELETE" and oldest in request.key))

    pruned = snapshot_cli("prune", "--keep-last", "1", "--yes")

    assert pruned.status == StoreDenied.exit_status
    assert snapshot_cli.listed_ids() == [newest, oldest]
    assert all(text in pruned.out for text in ("failed to remove: s3://backups/", "1 snapshot removed"))
