"""`watch` and `snapshot import` as they are typed, on the files that people have."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine, Done
from etcd_dr.hints import hint_commands
from fakes.backup_files import flipped, snapshot_bytes, zipped
from real.peers.age_plugin import install
from scenarios.documented_json import differences, examples
from scenarios.file_traces import file_traces

HOUR = 3600
NIGHT = 1_787_194_800  # 2026-08-20 03:00 UTC


class Place:
    """A directory of k3s, and a command line without any configuration."""

    def __init__(self, directory: Path) -> None:
        self.cli = CommandLine(directory)
        self.path = directory / "snapshots"
        self.path.mkdir()
        self._now = int(time.time())

    def write(self, *, hours_ago: int, is_empty: bool = False) -> None:
        at = self._now - hours_ago * HOUR
        body = b"" if is_empty else zipped({"etcd-snapshot": snapshot_bytes(60 - hours_ago)})
        self.lay(f"etcd-snapshot-node-1-{at}.zip", body, at=at)

    def configure(self, text: str) -> None:
        (self.cli.directory / "etcd-dr.yaml").write_text(text)

    def lay(self, name: str, body: bytes, *, at: int = NIGHT) -> Path:
        (self.path / name).write_bytes(body)
        os.utime(self.path / name, (at, at))
        return self.path / name

    def imports(self, *files: Path) -> Done:
        return self.cli("-o", "json", "snapshot", "import", "--store", self.cli.store, "--no-encryption", *files)


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


def test_place_alone_is_enough(place: Place) -> None:
    """No configuration, no store, no etcd; nothing is written, and the answer comes first."""
    for hours in (48, 36, 24, 12):
        place.write(hours_ago=hours)
    place.path.chmod(0o555)
    before = file_traces(place.path)

    told, document = place.cli("watch", place.path), place.cli("watch", place.path, "-o", "json").document

    assert told.status == 0, told.err
    assert told.out.startswith("GOOD: the newest good backup is 12.0 hours old (4 of 4 checked backups intact)\n")
    assert file_traces(place.path) == before
    assert [each["proven"] for each in document["files"]] == ["intact"] * 4
    assert list(differences(examples()["watch"], document)) == []


def test_empty_files_are_told_with_the_last_good_one(place: Place) -> None:
    place.write(hours_ago=26)
    place.write(hours_ago=2, is_empty=True)
    place.write(hours_ago=1, is_empty=True)

    done = place.cli("watch", place.path)

    assert done.status == 2
    assert "the newest good backup is 26.0 hours old, and 2 newer files are unusable" in done.out
    assert "has written 2 empty files since" in done.out
    assert "Check the log of the backup job" in done.out
    assert "Show the status of each file" not in done.out, "the page already lists the files"


def test_backups_that_no_key_here_opens_are_neither_good_nor_bad(place: Place) -> None:
    """The answer is not known, as for what is still being written; the next step names the place, to be pasted."""
    sealed = b"age-encryption.org/v1\n-> X25519 x\n" + bytes(400)
    for day in (20, 21):
        place.lay(f"prod-2026-08-{day}T03:00:00Z.snap.age", sealed).touch()

    fresh = place.cli("watch", place.path)
    for file in place.path.iterdir():
        os.utime(file, (NIGHT, NIGHT))
    done, document = place.cli("watch", place.path), place.cli("watch", place.path, "-o", "json").document

    assert (fresh.status, "possibly incomplete" in fresh.out) == (3, True)
    assert done.status == 3
    assert done.out.startswith("UNKNOWN: none of the available keys can decrypt the 2 backups\n")
    assert [hint_commands(each["next_step"]) for each in document["findings"]] == [
        [f"etcd-dr watch {place.path} --identity KEYFILE"]
    ]


def test_configured_cluster_keeps_its_proofs(place: Place) -> None:
    """In the only other store; every other command has them, and takes no snapshot of such a cluster."""
    place.write(hours_ago=3)
    place.configure(
        "clusters: [{name: edge, watch: {store: theirs}}]\n"
        f"stores: [{{name: theirs, directory: {{path: {place.path}}}}}, {{name: own, directory: {{path: {place.cli.store}}}}}]\n"
    )

    looked, listed = place.cli("watch"), place.cli("snapshot", "list", "-o", "json")
    saved, health = place.cli("snapshot", "save"), place.cli("health")

    assert looked.status == 0, looked.err
    assert [each["level"] for each in listed.document["snapshots"]] == ["intact"]
    assert (saved.status, "cannot take snapshots of this cluster" in saved.err) == (64, True)
    assert health.out.startswith("OK edge: only backups are monitored, because no members are")


@pytest.mark.parametrize(
    ("cluster", "complaint"),
    [
        pytest.param("watch: {store: theirs}", "and set `store: proofs` for the cluster", id="no store for proofs"),
        pytest.param(
            "store: theirs, watch: {store: theirs}", "`store` must differ from `watch.store`", id="proofs among theirs"
        ),
        pytest.param(
            "watch: {store: nowhere}",
            "store 'nowhere' is not defined in stores (defined: theirs)",
            id="an unknown store",
        ),
        pytest.param("etcd: {endpoints: ['http://h:2379']}", "store is required", id="no store at all"),
    ],
)
def test_nothing_is_written_to_a_watched_store_by_mistake(place: Place, cluster: str, complaint: str) -> None:
    place.configure(f"clusters: [{{name: a, {cluster}}}]\nstores: [{{name: theirs, directory: {{path: /x}}}}]\n")

    done = place.cli("config", "check")

    assert done.status == 78
    assert complaint in done.err


def test_drill_that_cannot_be_tried_is_told_to_programs_too(place: Place) -> None:
    """The backup may be good all the same."""
    place.write(hours_ago=3)

    done = place.cli("watch", place.path, "--drill", "-o", "json", environment={"PATH": ""})

    assert done.status == 0, done.err
    assert "etcd" in done.document["drill_problem"]


def test_nothing_here_says_where_to_look(place: Place) -> None:
    wrong, empty = place.cli("watch", "/registry/pods"), place.cli("watch", place.path)

    assert "etcdctl watch KEY" in wrong.err
    assert (empty.status, "no etcd backups were found" in empty.out) == (2, True)


def test_own_store_is_named_as_that_and_judged_where_it_is_plain(place: Place) -> None:
    """Its log of changes is no damaged backup, and what is encrypted is not bad."""
    place.write(hours_ago=3)
    [file], store = place.path.iterdir(), place.cli.directory / "store"
    snapshot_id = place.imports(file).document["imported"][0]["snapshot"]["id"]
    changes = store / "v1" / "default" / "changes" / snapshot_id
    changes.mkdir(parents=True)
    (changes / "segment").write_bytes(bytes(range(256)))
    for each in (each for each in store.rglob("*") if each.is_file()):
        os.utime(each, (time.time() - HOUR,) * 2)

    done = place.cli("watch", store)
    kept = place.cli("watch", store, "--store", store)
    listed = place.cli("snapshot", "list", "--store", store, "-o", "json").document["snapshots"]

    assert done.status == 0, done.out
    assert f"{snapshot_id}/data" in done.out
    assert f"etcd-dr snapshot list --store {store}" in done.out
    assert kept.status == 0, kept.out
    assert [each["id"] for each in listed] == [snapshot_id], "a look adds none to our own"


def test_one_file_that_is_refused_does_not_end_an_import(place: Place) -> None:
    """`import backups/*`: a checksum lies among them, and a day that can be read in two ways."""
    refused = [place.lay("a.sha256", b"0" * 64), place.lay("etcd-04-05-2024.db", snapshot_bytes())]

    done = place.imports(*refused, place.lay("etcd-31-01-2024.db", snapshot_bytes()))

    assert [each["snapshot"]["taken_at"][:10] for each in done.document["imported"]] == ["2024-01-31"]
    assert [each["file"] for each in done.document["refused"]] == list(map(str, refused))
    assert done.status != 0


def test_status_and_import_agree_on_a_wrong_trailer(place: Place) -> None:
    """Only the trailer tells of a bit that flipped in a value."""
    file = place.lay("etcd-1602776135.db", flipped(snapshot_bytes(), -1))

    assert place.cli("snapshot", "status", file).status == place.imports(file).status == 65


def test_files_that_were_named_in_local_time_tell_their_zone_together(place: Place) -> None:
    """One file alone could as well have been copied later."""
    first = place.lay("etcd-2026-08-19_0830.db", snapshot_bytes(10), at=NIGHT - 24 * HOUR + 20)
    second = place.lay("etcd-2026-08-20_0830.db", snapshot_bytes(11), at=NIGHT + 20)

    imported = place.imports(first, second).document["imported"]

    assert [each["snapshot"]["taken_at"] for each in imported] == ["2026-08-19T03:00:00Z", "2026-08-20T03:00:00Z"]


def test_key_in_hardware_stores_and_fetches(place: Place, tmp_path: Path, stock_program: Callable[[str], Path]) -> None:
    """The programs are found where the configuration says; nothing else has to be set."""
    (tmp_path / "age").symlink_to(stock_program("age"))
    key, store = install(tmp_path, "software"), ("--store", place.cli.store)
    place.configure(f"tools: {{directories: [{tmp_path}]}}\nencryption: {{recipients: [{key.recipient}]}}\n")
    identity, back = place.lay("key", key.identity.encode()), tmp_path / "back.db"

    imported = place.cli("snapshot", "import", *store, place.lay("etcd-31-01-2024.db", snapshot_bytes()))
    fetched = place.cli("snapshot", "fetch", *store, "latest", "--identity", identity, "--to", back)

    assert imported.status == fetched.status == 0, imported.err + fetched.err
    assert back.read_bytes() == snapshot_bytes()


def test_ledger_in_the_wording_of_an_earlier_release_gives_the_same_result(place: Place) -> None:
    place.write(hours_ago=26)
    place.write(hours_ago=2, is_empty=True)
    place.lay("backup.log", b"done\n")
    command = ("watch", place.path, "--store", place.cli.store, "-o", "json")
    before = place.cli(*command)
    [ledger] = Path(place.cli.store).rglob("watched.json")
    current = ledger.read_text()
    earlier = current.replace("the file is empty", "has 0 bytes").replace("logs, text files,", "logs, texts,")
    assert ("has 0 bytes" in earlier, "logs, texts," in earlier) == (True, True)
    ledger.write_text(earlier)

    after = place.cli(*command)

    assert after.status == before.status
    assert after.document["passed_over"] == before.document["passed_over"]
    assert [(finding["code"], finding["severity"]) for finding in after.document["findings"]] == [
        (finding["code"], finding["severity"]) for finding in before.document["findings"]
    ]
