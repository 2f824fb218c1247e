"""The command over a directory and over a bucket: what people do with snapshots, without any etcd at hand."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyrage
import pytest

from builders.command_line import CommandLine, Done
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.errors import StoreDenied
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port
from real.peers.particular_s3 import refuses
from real.store_settings import ServedBucket


class Shelf:
    """A command line with a store, and snapshots to import: the later the hour, the more keys."""

    def __init__(self, directory: Path) -> None:
        self.cli = CommandLine(directory, {"ETCD_DR_STORE": str(directory / "store")})
        self.directory, self.target = directory, directory / "x.db"

    def __call__(self, *words: object, stdin: str | None = None) -> Done:
        return self.cli("snapshot", *words, "--log-level", "error", stdin=stdin)

    def json(self, *words: object) -> dict[str, Any]:
        return self(*words, "-o", "json").document

    def file(self, database: EtcdDatabase | None = None, name: str = "etcd.db") -> Path:
        """Write a snapshot as etcdctl does."""
        body = (database or EtcdDatabase.of_keys(30)).to_bytes()
        (self.directory / name).write_bytes(body + hashlib.sha256(body).digest())
        return self.directory / name

    def take_in(self, *words: str, hour: int = 0, database: EtcdDatabase | None = None) -> str:
        """Import a snapshot and return its id."""
        file, at = self.file(database or EtcdDatabase.of_keys(30 + 5 * hour)), f"2026-08-20T0{hour}:00:00Z"
        clear = () if "--recipient" in words else ("--no-encryption",)
        return str(self.json("import", file, "--taken-at", at, *clear, *words)["imported"][0]["snapshot"]["id"])

    def take_in_two(self) -> tuple[str, str]:
        return self.take_in(), self.take_in(hour=1)

    def stored(self, snapshot_id: str, name: str = "data") -> Path:
        return self.directory / "store" / "v1" / "default" / "snapshots" / snapshot_id / name

    def listed(self) -> list[str]:
        return [each["id"] for each in self.json("list")["snapshots"]]


@pytest.fixture
def shelf(tmp_path: Path) -> Shelf:
    return Shelf(tmp_path)


def test_list_is_empty_at_first_and_then_newest_first_with_what_is_proven(shelf: Shelf) -> None:
    empty = shelf("list")
    assert (empty.status, shelf.listed()) == (0, [])
    assert f"file://{shelf.directory}/store/v1/default/" in empty.out

    older, newer = shelf.take_in_two()

    lines = shelf("list").out.splitlines()
    assert [line.split()[0] for line in lines] == ["ID", newer, older]
    assert lines[1].split()[-1] == "intact"
    assert shelf.json("list", "--limit", "1")["snapshots"][0]["id"] == newer


def test_import_show_fetch_and_status_tell_the_same_story(shelf: Shelf) -> None:
    shelf.take_in("--label", "change=4711", "--label", "a=b=c")

    done, shown = shelf("fetch", "--to", shelf.target), shelf.json("show")
    status, manifest = shelf.json("status", shelf.target), shown["manifest"]

    assert (done.status, shelf.target.stat().st_mode & 0o777) == (0, 0o600)
    assert shelf.target.read_bytes() == (shelf.directory / "etcd.db").read_bytes()
    assert (status["is_restorable"], status["status"]["live_keys"]) == (True, 30)
    assert "revision         31" in shelf("show").out
    assert (manifest["plain_digest"][:7], shown["data_url"][:7]) == ("sha256:", "file://")
    assert (manifest["labels"]["change"], manifest["labels"]["a"]) == ("4711", "b=c")


def test_fetched_file_comes_with_the_command_that_restores_it(shelf: Shelf) -> None:
    """With the bump of a guided recovery, and a path that a shell takes for one word."""
    shelf.take_in()
    target = shelf.directory / "it's old" / "-x.db"
    target.parent.mkdir()

    done = shelf("fetch", "--to", target)
    document = shelf.json("fetch", "--to", target, "--overwrite")

    words = shlex.split(document["restore_command"])
    command, bump, _ = document["restore_command"].rpartition(" --bump-revision ")
    assert command + bump in done.out
    assert words[:4] == ["etcdutl", "snapshot", "restore", str(target)]
    assert (words[4:7], words[8:]) == (["--data-dir", "NEW-DIRECTORY", "--bump-revision"], ["--mark-compacted"])
    assert int(words[7]) >= MIN_BUMP, "it grows with the time since the snapshot"


def test_command_that_restores_suits_the_etcd_that_wrote_the_file(shelf: Shelf) -> None:
    """An option that a release does not know ends its tool with an error, at the worst moment."""
    snapshot_id = shelf.take_in()
    manifest = shelf.stored(snapshot_id, "manifest.json")
    stored = manifest.read_text()

    def fetched(version: str) -> Done:
        manifest.write_text(stored.replace('"etcd_version":null', f'"etcd_version":"{version}"'))
        return shelf("fetch", "--to", shelf.target, "--overwrite")

    newer, old, oldest = fetched("3.4.27"), fetched("3.5.9"), fetched("3.4.26")

    file = shelf.target
    command = re.escape(f"ETCDCTL_API=3 etcdctl snapshot restore {file} --data-dir NEW-DIRECTORY")
    assert re.search(rf"{command} --bump-revision \d{{7,}} --mark-compacted\n", newer.out)
    assert f"etcdutl snapshot restore {file} --data-dir NEW-DIRECTORY\n" in old.out
    assert "3.5.9" in old.out
    assert f"ETCDCTL_API=3 etcdctl snapshot restore {file} --data-dir NEW-DIRECTORY\n" in oldest.out


def test_command_restores_one_cluster_of_all_members(shelf: Shelf) -> None:
    """Restored without names and URLs, each of them would begin a cluster of its own."""
    voters = tuple(Member(n, f"m{n}", (f"https://10.0.0.{n}:2380",), ()) for n in (1, 2, 3))
    shelf.take_in(database=EtcdDatabase(members=voters))

    document = shelf.json("fetch", "--to", shelf.target)

    initial, commands = ",".join(f"{each.name}={each.peer_urls[0]}" for each in voters), document["member_commands"]
    assert document["restore_command"].endswith("--mark-compacted"), "one member alone, to look into it"
    assert list(commands) == ["m1", "m2", "m3"]
    own = "--name m2 --initial-advertise-peer-urls https://10.0.0.2:2380"
    assert f"{own} --initial-cluster {initial} " in commands["m2"]
    assert len({command.rpartition(" --initial-cluster-token ")[2] for command in commands.values()}) == 1


@pytest.mark.parametrize(
    ("name", "command"),
    [
        pytest.param(
            "etcd-snapshot-n-1787194800",
            "k3s server --cluster-reset --etcd-s3=false --cluster-reset-restore-path={}",
            id="k3s",
        ),
        pytest.param("k0s_backup_2026-08-20T03_00_00_000Z.db", "cp {} k0s/etcd-snapshot.db && ", id="k0s"),
        pytest.param(
            "prod-2026-08-20T03:00:00Z.snap", "talosctl -e NODE -n NODE bootstrap --recover-from={}", id="Talos"
        ),
    ],
)
def test_file_of_a_tool_that_restores_by_itself_comes_with_its_command(shelf: Shelf, name: str, command: str) -> None:
    """And with the warning that this raises no revisions."""
    assert shelf("import", shelf.file(name=name), "--no-encryption").status == 0

    done = shelf("fetch", "--to", shelf.target)

    assert command.format(shelf.target) in done.out
    assert "--raised" in done.out


def test_snapshot_that_we_took_of_rke2_comes_with_its_command_too(shelf: Shelf) -> None:
    """Its file has no name of theirs; its members have, and the passwords of its nodes."""
    database = EtcdDatabase(members=(Member(1, "server-1-0a1b2c3d", ("https://10.0.0.1:2380",), ()),))
    database.put(b"/registry/secrets/kube-system/server-1.node-password.rke2", b"hash")
    shelf.take_in(database=database)

    command = shelf.json("fetch", "--to", shelf.target)["restore_command"]

    assert command.startswith("rke2 server --cluster-reset --etcd-s3=false ")


def test_raised_file_is_refused_where_no_tool_can_raise(shelf: Shelf) -> None:
    shelf.take_in()

    done = shelf("fetch", "--raised", "--to", shelf.target, "-o", "json")

    assert done.error["code"] == "tool.missing"
    assert "github.com/etcd-io/etcd/releases" in done.error["next_step"]
    assert not shelf.target.exists()


def test_encrypted_snapshot_opens_with_its_identity_only(shelf: Shelf) -> None:
    """Without the key a verification still reads what is stored, and says what it could not do."""
    made, key = pyrage.x25519.Identity.generate(), shelf.directory / "age.key"
    key.write_text(f"{made}\n")
    snapshot_id = shelf.take_in("--recipient", str(made.to_public()))

    without = shelf("verify", snapshot_id, "-o", "json")
    insisting = shelf("verify", snapshot_id, "--level", "intact")
    with_key = shelf("verify", snapshot_id, "--identity", key, "-o", "json")
    fetched = shelf("fetch", snapshot_id, "--to", shelf.target)

    assert (without.status, insisting.status, fetched.status) == (0, 77, 77)
    assert [each["code"] for each in without.document["verified"][0]["not_made"]] == ["codec.identity_missing"]
    assert [proof["level"] for proof in with_key.document["verified"][0]["proofs"]] == ["stored", "intact"]
    assert not shelf.target.exists()


def test_flipped_bit_is_found_and_remembered(shelf: Shelf) -> None:
    """Verification ends with 1, the list shows it, and nothing is recovered from it by default any more."""
    older, newer = shelf.take_in_two()
    body = bytearray(shelf.stored(newer).read_bytes())
    body[len(body) // 2] ^= 1
    shelf.stored(newer).write_bytes(body)

    verified = shelf("verify")
    everything = shelf("verify", "--all")
    fetched = shelf("fetch", "--to", shelf.directory / "good.db", "-o", "json")

    assert (verified.status, everything.status) == (1, 1)
    assert "DAMAGED" in shelf("list").out.splitlines()[1]
    assert "1 damaged" in everything.out
    assert fetched.document["snapshot"]["id"] == older


def test_snapshot_is_named_by_id_beginning_token_time_and_revision(shelf: Shelf) -> None:
    first, second = shelf.take_in_two()

    for words in (first, "20260820t00", first.partition("-")[2], "--at 2026-08-20T00:30:00Z", "--revision 34"):
        assert shelf.json("show", *words.split())["id"] == first, words
    assert shelf.json("show")["id"] == shelf.json("show", "latest-verified")["id"] == second
    assert "30 min" in shelf("show", "--at", "2026-08-20T00:30:00Z").err


def test_prune_shows_first_and_removes_then(shelf: Shelf) -> None:
    """The dry run and the run agree; nothing goes because somebody forgot to say what stays."""
    for hour in range(3):
        shelf.take_in(hour=hour)
    before = shelf.listed()

    without_policy = shelf.json("prune", "--yes")
    dry = shelf.json("prune", "--keep-last", "1", "--dry-run")
    untouched = shelf.listed()
    done = shelf.json("prune", "--keep-last", "1", "--yes")

    assert untouched == before
    assert [each["is_kept"] for each in without_policy["decisions"]] == [True] * 3
    assert [each["snapshot"]["id"] for each in dry["decisions"] if not each["is_kept"]] == before[1:]
    assert [each["snapshot"]["id"] for each in done["decisions"] if each["is_removed"]] == before[1:]
    assert shelf.listed() == before[:1]


def test_removal_asks_for_the_name_of_the_cluster(shelf: Shelf) -> None:
    """Typed wrong, or nobody there to type: nothing is removed."""
    first, _ = shelf.take_in_two()

    wrong = shelf("delete", first, stdin="prod\n")
    nobody = shelf("prune", "--keep-last", "1")
    assert (wrong.status, nobody.status) == (130, 64)
    assert len(shelf.listed()) == 2

    right = shelf("delete", first, stdin="default\n")

    assert right.status == 0
    assert first in right.err
    assert first not in shelf.listed()


def test_pinned_and_newest_proven_snapshots_are_not_deleted_by_accident(shelf: Shelf) -> None:
    """Both are said before anybody is asked, and both give way to --force or unpin."""
    first, second = shelf.take_in_two()
    assert shelf("pin", first, "--reason", "before the upgrade").status == 0, "it only protects, so nothing is asked"

    pinned, newest = shelf("delete", first, "--yes"), shelf("delete", second, "--yes")
    assert (pinned.status, newest.status) == (64, 64)
    assert "before the upgrade" in pinned.err
    assert "pinned" in shelf("list").out

    assert shelf("unpin", first).status == 64
    assert shelf("unpin", first, "--yes").status == 0
    assert shelf("delete", first, "--yes").status == 0
    assert shelf("delete", second, "--yes", "--force").status == 0
    assert shelf.listed() == []


def test_dry_runs_change_nothing(shelf: Shelf) -> None:
    first = shelf.take_in()

    for words in (("pin", first), ("unpin", first), ("prune", "--keep-last", "1"), ("delete", first, "--force")):
        assert shelf(*words, "--dry-run").status == 0, words

    assert shelf.listed() == [first]
    assert "pinned" not in shelf("list").out


def test_interrupted_upload_is_listed_and_swept_when_old(shelf: Shelf) -> None:
    """What never got a manifest is no snapshot; it goes after the grace period."""
    shelf.take_in()
    leftover = shelf.stored("20260101T000000Z-0123456789ab")
    leftover.parent.mkdir(parents=True)
    leftover.write_bytes(b"half")

    upload = leftover.parent.name
    assert upload in shelf("list").out
    assert [each["name"] for each in shelf.json("list")["uncommitted"]] == [upload]
    kept = shelf.json("prune", "--yes")["uploads"]

    environment = {"ETCD_DR_OPERATOR__UPLOAD_GRACE": "1ms"}
    swept = shelf.cli("snapshot", "prune", "--yes", "-o", "json", environment=environment).document["uploads"]

    assert [(each["name"], each["action"]) for each in (*kept, *swept)] == [(upload, "keep"), (upload, "remove")]
    assert not leftover.exists()


@pytest.mark.parametrize(
    ("loss", "word", "state"), [(None, "DATA MISSING", "missing"), (5, "SIZE DIFFERS", "size-differs")]
)
def test_list_shows_what_has_lost_its_data(shelf: Shelf, loss: int | None, word: str, state: str) -> None:
    """In the table, in JSON, and in what `latest-verified` means."""
    older, newer = shelf.take_in_two()
    data = shelf.stored(newer)
    data.write_bytes(data.read_bytes()[:loss]) if loss else data.unlink()

    document = shelf.json("list")

    assert word in shelf("list").out
    assert [each["data"] for each in document["snapshots"]] == [state, "present"]
    assert [each["is_proven"] for each in document["snapshots"]] == [False, True]
    assert shelf.json("show", "latest-verified")["id"] == older


def test_what_is_left_of_a_broken_snapshot_is_deleted_by_its_whole_id_only(shelf: Shelf) -> None:
    """Confirmed by name, never by a guess, and never a snapshot that can be read."""
    broken, whole = shelf.take_in_two()
    manifest = shelf.stored(broken, "manifest.json")
    manifest.write_text("{")

    named = shelf("show", broken)
    by_guess = [shelf("delete", "--broken", "--yes", word).status for word in (broken[:20], "latest")]
    unnamed, readable = shelf("delete", "--broken", "--yes"), shelf("delete", "--broken", "--yes", whole)
    unconfirmed = shelf("delete", "--broken", broken, stdin="lab\n")
    dry = shelf("delete", "--broken", broken, "--dry-run")
    was_there = manifest.exists()
    deleted = shelf("delete", "--broken", broken, stdin="default\n")

    assert named.status == 65
    assert f"etcd-dr snapshot delete --broken --cluster default {broken}" in named.err
    assert (by_guess, unnamed.status, readable.status, unconfirmed.status) == ([64, 64], 64, 64, 130)
    assert (dry.status, was_there, deleted.status) == (0, True, 0), deleted.err
    assert not shelf.stored(broken).parent.exists()
    assert shelf.listed() == [whole]


def test_manifest_of_another_version_and_a_pinned_one_are_not_broken_enough_to_be_deleted(shelf: Shelf) -> None:
    """What a newer etcd-dr wrote may be the best snapshot of all; what somebody pinned needs --force as well."""
    newer, pinned = shelf.take_in_two()
    assert shelf("pin", "--yes", pinned).status == 0
    for snapshot_id, body in ((newer, '{"version": 2}'), (pinned, "{")):
        shelf.stored(snapshot_id, "manifest.json").write_text(body)

    of_another = shelf("delete", "--broken", "--yes", "--force", newer, "-o", "json")
    of_somebody = shelf("delete", "--broken", "--yes", pinned)
    forced = shelf("delete", "--broken", "--yes", "--force", pinned)

    assert (of_another.status, of_somebody.status, forced.status) == (65, 64, 0)
    assert shelf.stored(newer).exists()
    assert of_another.error["code"] == "manifest.version_unknown"


@pytest.mark.parametrize("body", ["{", '{"version": 2}', '{"version": 1, "cluster": "lab", "etcd_cluster_ids": []}'])
def test_marker_that_cannot_be_read_is_a_finding_of_its_own(shelf: Shelf, body: str) -> None:
    """Nothing will be saved until it is repaired: that is critical, and it is no unreachable store."""
    shelf.take_in()
    marker = shelf.directory / "store" / "v1" / "default" / "cluster.json"
    marker.write_text(body)

    with closed_port() as port:
        health = shelf.cli("health", "--endpoints", f"http://127.0.0.1:{port}", "-o", "json")

    [finding] = [each for each in health.document["findings"] if each["code"].startswith("store.")]
    assert (finding["code"], finding["severity"]) == ("store.marker_damaged", "critical")
    assert health.status == 2
    assert ("rm " in finding["next_step"]) or ("etcd-dr version" in finding["next_step"])


def test_store_with_several_clusters_asks_which(shelf: Shelf) -> None:
    """And with one, it is that one, whatever it is called."""
    shelf.take_in("--cluster", "prod")
    assert shelf.json("list")["cluster"] == "prod"

    shelf.take_in("--cluster", "lab")
    done = shelf("list")

    assert done.status == 64
    assert "lab, prod" in done.err
    assert shelf("list", "--cluster", "lab").status == 0


def test_damaged_file_is_examined_and_refused(shelf: Shelf) -> None:
    """`status` ends with 65, `verify FILE` with 1, `import` leaves nothing behind; each says what is wrong."""
    whole = shelf.file()
    cut = shelf.directory / "cut.db"
    cut.write_bytes(whole.read_bytes()[:-5000])

    status, verified, imported = shelf("status", cut), shelf("verify", cut), shelf("import", cut, "--no-encryption")

    assert (status.status, verified.status, imported.status) == (65, 1, 65)
    assert "DAMAGED" in status.out
    assert "file.truncated" in status.out
    assert shelf.listed() == []


@pytest.fixture
def bucket(shelf: Shelf) -> Iterator[ServedBucket]:
    """Make the shelf's store a bucket behind an endpoint of its own, with keys of its own."""
    with ServedBucket(shelf.directory) as served:
        keys = "&".join(f"{name}_key_file={shelf.directory}/{name}-key" for name in ("access", "secret"))
        shelf.cli.environment["ETCD_DR_STORE"] = f"s3://backups/etcd?endpoint={served.endpoint}&{keys}"
        yield served


@pytest.mark.usefixtures("bucket")
def test_urls_in_answers_can_be_pasted_back(shelf: Shelf) -> None:
    """Without the endpoint they would lead to AWS."""
    url, empty = shelf.cli.environment["ETCD_DR_STORE"], shelf("list")
    shelf.take_in()
    shown, beside = shelf("show"), shelf("list", "--store", url.replace("/etcd?", "/ectd?"))

    for said in (empty.out.partition(" in ")[2], re.split(r"\n *data ", shown.out)[1], beside.out.split("--store ")[1]):
        printed = shlex.split(said.splitlines()[0])[0]
        assert "endpoint=http://127.0.0.1:" in printed
        assert len(shelf.json("list", "--store", printed)["snapshots"]) == 1, printed


def test_somebody_who_waits_sees_that_it_tries_again(shelf: Shelf, bucket: ServedBucket) -> None:
    bucket.stop()

    listed = shelf.cli("snapshot", "list", is_watched=True, environment={"TERM": "dumb"})

    waits, error, *_ = listed.err.splitlines()
    assert re.fullmatch(r"waiting for s3://backups/: .*retrying in 2\.0 s", waits)
    assert error.startswith("error: ")


def test_pruning_tells_what_was_refused_and_removes_the_rest(shelf: Shelf, bucket: ServedBucket) -> None:
    """The status is that of the refusal, so that a script notices."""
    oldest, _, newest = (shelf.take_in(hour=hour) for hour in range(3))
    bucket.habits.append(refuses(lambda asked: asked.method == "DELETE" and oldest in asked.key))

    pruned = shelf("prune", "--keep-last", "1", "--yes")

    assert (pruned.status, shelf.listed()) == (StoreDenied.exit_status, [newest, oldest])
    assert all(words in pruned.out for words in ("failed to remove: s3://backups/", "1 snapshot removed"))
