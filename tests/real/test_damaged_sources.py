"""The `keys` and `objects` commands read the intact pages of damaged files that a real etcd wrote."""

from __future__ import annotations

import json
import random
import shutil
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import CalledProcessError
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr.boltdb.peek import open_bucket, open_buckets, revision_of
from etcd_dr.boltdb.single_pages import BRANCH_FLAG, LEAF_FLAG, PAGE_HEADER, read_metas
from etcd_dr.errors import EtcdError, KeyNotFound, SnapshotDamaged, SnapshotNotFound, UnsupportedFormat, UsageError
from etcd_dr.workflows.keys.wal_history.versions import MemberWal, open_wal
from fakes.objects import etcd_entry
from real.etcd_command_line import long_timeout_command_line
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdGateway, LocalCluster, to_base64
from real.snapshot_harness import compact_with_retries
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")

DATABASE = Path("member/snap/db")
StartCluster = Callable[..., LocalCluster]


@dataclass
class Recording:
    """The writes to a member. `versions` has every (key, value) pair, and `changed_at` includes deletions."""

    live: dict[bytes, bytes] = field(default_factory=dict)
    changed_at: dict[bytes, int] = field(default_factory=dict)
    versions: set[tuple[bytes, bytes]] = field(default_factory=set)

    def put(self, etcd: EtcdGateway, key: bytes, value: bytes) -> None:
        self.changed_at[key] = etcd.put(key, value)
        self.live[key] = value
        self.versions.add((key, value))

    def delete(self, etcd: EtcdGateway, prefix: bytes) -> None:
        response = etcd.call("/v3/kv/deleterange", {"key": to_base64(prefix), "range_end": to_base64(prefix + b"\xff")})
        for key in [key for key in self.live if key.startswith(prefix)]:
            self.changed_at[key] = int(response["header"]["revision"])
            del self.live[key]


class Layout:
    """The pages of an intact database. `leaves` maps each leaf of the `key` bucket to its revisions."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self.meta = read_metas(memoryview(content))[0]
        self.branches: list[int] = []
        self.leaves: dict[int, set[int]] = {}
        pages, buckets = open_buckets(lambda offset, count: content[offset : offset + count])
        pending = [open_bucket(buckets[b"key"])[1]]
        for number in pending:
            page = pages.page(number)
            if page.is_branch:
                self.branches.append(number)
                pending += page.children()
            else:
                self.leaves[number] = {revision_of(element.key) for element in page.elements()}

    def pages_with_headers(self) -> list[int]:
        """Return the pages of all trees. Damage to their overflow pages is omitted, because it can be undetectable."""
        numbers = range(2, self.meta.high_water)
        headers = ((number, PAGE_HEADER.unpack_from(self.content, number * self.meta.page_size)) for number in numbers)
        return [number for number, header in headers if header[0] == number and header[1] in (BRANCH_FLAG, LEAF_FLAG)]

    def damaged(self, *numbers: int, fill: Callable[[int], bytes] = bytes) -> bytes:
        size = self.meta.page_size
        content = bytearray(self.content)
        for number in numbers:
            content[number * size : (number + 1) * size] = fill(size)
        return bytes(content)

    def with_old_key_root(self, source: int) -> bytes:
        """Return the database with a copy of another page of the `key` bucket in the place of that bucket's root."""
        size = self.meta.page_size
        root = self.branches[0]
        page = root.to_bytes(8, "little") + self.content[source * size + 8 : (source + 1) * size]
        return self.content[: root * size] + page + self.content[(root + 1) * size :]


def write_random_history(cluster: LocalCluster) -> Recording:
    generator = random.Random(1)
    recording = Recording()
    with cluster.gateway() as etcd:
        for number in range(900):
            key = b"/app/%03d" % generator.randrange(400)
            if generator.random() < 0.1:
                recording.delete(etcd, key[:-1] if generator.random() < 0.1 else key)
            else:
                recording.put(etcd, key, b"%d " % number + b"x" * generator.choice([20, 700, 700, 900, 5000]))
            if number in (300, 600):
                compact_with_retries(etcd, max(recording.changed_at.values()))
    return recording


def write_numbered_keys(cluster: LocalCluster) -> Recording:
    """Write 200 keys that fill many leaves, and compact the history."""
    recording = Recording()
    with cluster.gateway() as etcd:
        for number in range(200):
            recording.put(etcd, b"/app/%03d" % number, b"%d " % number + b"x" * 300)
        compact_with_retries(etcd, max(recording.changed_at.values()))
    return recording


def commit_database(etcd: EtcdGateway) -> None:
    """Make etcd commit its open transaction, which it does before it hashes the database."""
    etcd.call("/v3/maintenance/hash", {})


def stop_and_copy(cluster: LocalCluster, directory: Path) -> Layout:
    cluster.stop()
    shutil.copytree(cluster.members[0].data_dir, directory)
    return Layout((directory / DATABASE).read_bytes())


def purge_wal(monkeypatch: pytest.MonkeyPatch, *, kept_entries: int) -> None:
    """Simulate a WAL whose first files were purged. etcd does that only after 320 MB, which is too slow for a test."""

    @contextmanager
    def open_end_of_wal(directory: Path, *, stop: Callable[[], object]) -> Iterator[MemberWal]:
        with open_wal(directory, stop=stop) as log:
            del log._entries[:-kept_entries]
            log.first = log._entries[0][0]
            log.is_complete = False
            yield log

    monkeypatch.setattr("etcd_dr.workflows.keys.wal_history.opening.open_wal", open_end_of_wal)


def list_keys(cli: CommandLine, source: Path) -> tuple[dict[bytes, bytes], dict[str, Any]]:
    result = cli("keys", "list", "--all", "--show-values", "--from", source, "-o", "json")
    assert result.status == 0, result.err
    return {b64decode(kv["key"]): b64decode(kv["value"]) for kv in result.document["kvs"]}, result.document


def is_reported_as_lost(document: dict[str, Any], revision: int) -> bool:
    ranges = [lost for source in document.get("damaged_sources", ()) for lost in source["lost_revisions"]]
    return any(lost["first_revision"] <= revision <= (lost["last_revision"] or revision) for lost in ranges)


def assert_errors_are_reported(
    recording: Recording, listed: dict[bytes, bytes], document: dict[str, Any], case: object
) -> list[bytes]:
    """Check that the warning covers every key that is missing, outdated or deleted, and return these keys."""
    assert set(listed.items()) <= recording.versions, case
    wrong = [key for key in recording.changed_at if listed.get(key) != recording.live.get(key)]
    listed_at = {b64decode(kv["key"]): kv["mod_revision"] for kv in document["kvs"]}
    source = document["source"]
    for key in wrong:
        # Compaction removes tombstones, so for a deleted key the warning can cover the listed version instead.
        is_stale_copy = key not in recording.live and is_reported_as_lost(document, listed_at[key])
        assert is_stale_copy or is_reported_as_lost(document, recording.changed_at[key]), (case, key)
        assert not source["is_complete"] or recording.changed_at[key] > source["revision"], (case, key)
    return wrong


def damage_randomly(layout: Layout, generator: random.Random) -> tuple[bytes, set[int]]:
    """Return a damaged database and the IDs of its lost pages."""
    important = [0, 1, layout.meta.root, *layout.branches, list(layout.leaves)[-1]]
    lost = set(generator.sample(layout.pages_with_headers(), generator.choice([0, 1, 3, 20])))
    lost |= set(generator.sample(important, generator.choice([0, 1, 2, len(important)])))
    content = layout.damaged(*lost, fill=generator.choice([bytes, generator.randbytes]))
    if generator.random() < 0.2:
        size = layout.meta.page_size
        content = content[: generator.randrange(40 * size, layout.meta.high_water * size)]
        for number in layout.leaves:
            overflow = PAGE_HEADER.unpack_from(layout.content, number * size)[3]
            if (number + 1 + overflow) * size > len(content):
                lost.add(number)
    return content, lost


@pytest.mark.every_etcd
@pytest.mark.parametrize("wal_entries", [0, 3, 500, None], ids=["no WAL", "short WAL", "long WAL", "complete WAL"])
def test_random_damage_hides_no_intact_key_and_the_warning_covers_every_error(
    fresh_cluster: StartCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wal_entries: int | None
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_random_history(cluster)
    layout = stop_and_copy(cluster, tmp_path / "data")
    database = tmp_path / "copy.db" if wal_entries == 0 else tmp_path / "data" / DATABASE
    if wal_entries:
        purge_wal(monkeypatch, kept_entries=wal_entries)
    cli = CommandLine(tmp_path, {})

    for seed in range(30):
        content, lost_pages = damage_randomly(layout, random.Random(seed))
        database.write_bytes(content)

        listed, document = list_keys(cli, database)

        intact = {
            revision for page, revisions in layout.leaves.items() if page not in lost_pages for revision in revisions
        }
        wrong = assert_errors_are_reported(recording, listed, document, seed)
        assert [key for key in wrong if key in recording.live and recording.changed_at[key] in intact] == [], seed
        assert not (wrong and wal_entries is None), seed
        assert database.read_bytes() == content


def test_old_page_in_the_place_of_the_key_root_is_not_taken_for_all_keys(
    fresh_cluster: StartCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    with cluster.gateway() as etcd:
        for number in range(40):
            recording.put(etcd, b"/later/%02d" % number, b"x" * 300)
    layout = stop_and_copy(cluster, tmp_path / "data")
    file = tmp_path / "copy.db"
    first, *_, last = layout.leaves
    cli = CommandLine(tmp_path, {})

    # A lost write leaves the page's old contents in place.
    for database in (file, tmp_path / "data" / DATABASE):
        database.write_bytes(layout.with_old_key_root(last))
    status = cli("snapshot", "status", file)

    assert status.status == SnapshotDamaged.exit_status
    assert "key.missing" in status.out
    assert_errors_are_reported(recording, *list_keys(cli, file), "lost write")
    assert list_keys(cli, tmp_path / "data")[0] == recording.live

    # A root page that only a scan finds can refer to a page that a later transaction has reused.
    metas_size = 2 * layout.meta.page_size
    for leaf in (first, list(layout.leaves)[5], last):
        file.write_bytes(bytes(metas_size) + layout.with_old_key_root(leaf)[metas_size:])

        assert list_keys(cli, file)[0] == recording.live, leaf


def test_lost_leaf_is_reported_by_every_command(fresh_cluster: StartCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    layout = stop_and_copy(cluster, tmp_path / "data")
    page, revisions = list(layout.leaves.items())[3]
    file = tmp_path / "copy.db"
    file.write_bytes(layout.damaged(page))
    lost_key = next(key for key, revision in recording.changed_at.items() if revision in revisions).decode()
    described = f"revisions {min(revisions)} to {max(revisions)}"
    cli = CommandLine(tmp_path, {})

    listed, document = list_keys(cli, file)

    assert len(listed) == 200 - len(revisions)
    [damage] = document["damaged_sources"]
    assert damage["unreadable_pages"] == 1
    assert damage["lost_revisions"] == [{"first_revision": min(revisions), "last_revision": max(revisions)}]
    assert list(differences(examples(with_objects=True)["<damaged source>"], damage)) == []
    for command in (
        ["get", "/app/199"],
        ["history", "/app/199"],
        ["list", "--all", "--deleted"],
        ["diff", "--all", "--to", file],
    ):
        result = cli("keys", *command, "--from", file, "--quiet")
        assert result.status == 0, result.err
        assert described in " ".join(result.err.split())
    for command in (["get", lost_key], ["history", lost_key], ["get", lost_key, "--before-deletion"]):
        result = cli("keys", *command, "--from", file, "-o", "json")
        assert result.status == KeyNotFound.exit_status
        assert f"may exist in the unreadable {described}" in result.out + result.err


@pytest.mark.parametrize("is_committed", [False, True], ids=["stopped at once", "committed before the stop"])
def test_wal_has_the_writes_of_a_torn_transaction(
    fresh_cluster: StartCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_committed: bool
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    with cluster.gateway() as etcd:
        recording.put(etcd, b"/app/000", b"new")
        recording.delete(etcd, b"/app/01")
        if is_committed:  # Both transactions then share the pages of the keys.
            commit_database(etcd)
    directory = tmp_path / "data"
    layout = stop_and_copy(cluster, directory)
    pages = {
        "root": layout.meta.root,
        "branch": layout.branches[0],
        "leaf": list(layout.leaves)[-1],
        "meta": layout.meta.txid % 2,
    }
    purge_wal(monkeypatch, kept_entries=50)

    for torn, page in pages.items():
        (directory / DATABASE).write_bytes(layout.damaged(page))

        listed, document = list_keys(CommandLine(tmp_path, {}), directory)

        assert listed == recording.live, torn
        assert document["source"]["revision"] == max(recording.changed_at.values()), torn
        if torn in ("root", "meta"):  # The other pages can be shared with the previous transaction.
            assert document["source"]["is_complete"] is True, torn


def test_revisions_that_no_record_confirms_are_called_estimates(
    fresh_cluster: StartCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    with cluster.gateway() as etcd:
        for _ in range(3):  # A repeated value does not identify a request.
            recording.put(etcd, b"/app/000", b"new")
        commit_database(etcd)
    directory = tmp_path / "data"
    layout = stop_and_copy(cluster, directory)
    (directory / DATABASE).write_bytes(layout.damaged(layout.branches[0]))
    purge_wal(monkeypatch, kept_entries=2)

    result = CommandLine(tmp_path, {})("keys", "get", "/app/000", "--from", directory)

    assert result.out.split() == ["/app/000", "new"]
    assert "their revision numbers are estimates" in " ".join(result.err.split())


def test_zeroed_database_is_read_from_the_wal(
    fresh_cluster: StartCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    directory = tmp_path / "data"
    zeros = bytes(len(stop_and_copy(cluster, directory).content))
    (directory / DATABASE).write_bytes(zeros)
    (tmp_path / "copy.db").write_bytes(zeros)
    cli = CommandLine(tmp_path, {})

    assert list_keys(cli, directory)[0] == recording.live
    assert cli("keys", "list", "--all", "--from", tmp_path / "copy.db").status == UnsupportedFormat.exit_status

    purge_wal(monkeypatch, kept_entries=50)
    listed, document = list_keys(cli, directory)
    assert 0 < len(listed) <= 50
    assert is_reported_as_lost(document, recording.changed_at[b"/app/000"])

    shutil.rmtree(directory / "member" / "wal")
    assert cli("keys", "list", "--all", "--from", directory).status == SnapshotDamaged.exit_status


@pytest.mark.every_etcd
def test_puts_that_etcd_rejected_are_not_shown(
    fresh_cluster: StartCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    alarm = {"memberID": str(2**64 - 1), "alarm": "NOSPACE"}
    with cluster.gateway() as etcd:
        etcd.call("/v3/lease/grant", {"TTL": 600, "ID": 7})
        etcd.call("/v3/maintenance/alarm", {"action": "ACTIVATE", **alarm})
        snapshot = stock_tools.save_snapshot(cluster, tmp_path / "old.db")
        with pytest.raises(EtcdError):
            etcd.put(b"/during-the-alarm", b"rejected")
        etcd.call("/v3/maintenance/alarm", {"action": "DEACTIVATE", **alarm})
        with pytest.raises(EtcdError):
            etcd.put(b"/unknown-lease", b"rejected", lease=8)
        etcd.put(b"/known-lease", b"accepted", lease=7)
        etcd.call("/v3/lease/grant", {"TTL": 600, "ID": 8})
        etcd.put(b"/later-lease", b"accepted", lease=8)
        etcd.call("/v3/lease/grant", {"TTL": 600})  # Records that the last put is committed.
    cluster.stop()
    directory = cluster.members[0].data_dir
    (directory / DATABASE).write_bytes(snapshot.read_bytes()[:-32])
    accepted = {b"/known-lease": b"accepted", b"/later-lease": b"accepted"}

    assert list_keys(CommandLine(tmp_path, {}), directory)[0] == accepted
    (directory / DATABASE).unlink()
    assert list_keys(CommandLine(tmp_path, {}), directory)[0] == accepted


@pytest.mark.every_etcd
def test_writes_that_etcd_may_have_denied_are_skipped_or_reported(
    fresh_cluster: StartCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    for arguments in ("user add root:secret", "user grant-role root root", "user add app:secret", "auth enable"):
        stock_tools.etcdctl_with_retries(cluster, *arguments.split())
    for _ in range(2):
        with pytest.raises(CalledProcessError):
            stock_tools.etcdctl(cluster, "--user=app:secret", "put", "/app/000", "denied")
    directory = tmp_path / "data"
    stop_and_copy(cluster, directory)
    cli = CommandLine(tmp_path, {})

    assert list_keys(cli, directory)[0] == recording.live
    (directory / DATABASE).unlink()
    assert "may have denied" in " ".join(cli("keys", "list", "--all", "--from", directory).err.split())


def test_restore_creates_keys_but_replaces_live_data_only_by_name(
    fresh_cluster: StartCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    recording = write_numbered_keys(cluster)
    file = stock_tools.save_snapshot(cluster, tmp_path / "snapshot.db")
    layout = Layout(file.read_bytes())
    file.write_bytes(layout.damaged(list(layout.leaves)[3]))
    with cluster.gateway() as etcd:
        etcd.put(b"/app/000", b"live")
        etcd.call("/v3/kv/deleterange", {"key": to_base64(b"/app/001")})
    cli = long_timeout_command_line(cluster, tmp_path)
    restore = ("keys", "restore", "--from", file)

    for flag in ("--prune", "--overwrite"):
        assert cli(*restore, "--prefix", "/app/", flag, "--yes").status == UsageError.exit_status
    created = cli(*restore, "--prefix", "/app/", stdin="default\n")
    assert created.status == 0, created.err
    assert created.err.index("unreadable page") < created.err.index("Type the cluster name")
    assert cli("keys", "get", "/app/000", "--from", "now").out.split() == ["/app/000", "live"]

    assert cli(*restore, "/app/000", "--overwrite", "--yes").status == 0
    assert list_keys(cli, Path("now"))[0] == recording.live


def test_objects_are_read_from_intact_pages(
    fresh_cluster: StartCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as etcd:
        for name in ("default", "kube-system", "shop"):
            etcd.put(*etcd_entry(f"Namespace/{name}"))
        names = {
            etcd.put(*etcd_entry(f"ConfigMap/map-{number}", data={"x": "x" * 300})): f"configmap/map-{number}"
            for number in range(60)
        }
        compact_with_retries(etcd, max(names))
    file = stock_tools.save_snapshot(cluster, tmp_path / "snapshot.db")
    layout = Layout(file.read_bytes())
    page, revisions = list(layout.leaves.items())[3]
    file.write_bytes(layout.damaged(page))
    cli = CommandLine(tmp_path, {})

    document = json.loads(cli("objects", "list", "-A", "--kind", "configmap", "--from", file, "-o", "json").out)

    assert len(document["objects"]) == 60 - len(revisions)
    assert is_reported_as_lost(document, min(revisions))
    for verb in ("show", "history"):
        intact = cli("objects", verb, names[max(names)], "--from", file)
        assert intact.status == 0, intact.err
        assert "unreadable page" in intact.err
        lost = cli("objects", verb, names[min(revisions)], "--from", file)
        assert lost.status == SnapshotNotFound.exit_status
        assert "may exist" in " ".join(lost.err.split())
