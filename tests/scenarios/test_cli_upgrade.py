"""`etcd-dr upgrade` as it is typed, over members in memory. Each command that an answer names is tried as well."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from builders.command_line import CommandLine, Done
from builders.environment import FakeEnvironment
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.errors import EtcdError
from fakes.backup_files import snapshot_bytes
from fakes.data_directory import FakeDataDirectory
from fakes.observations import row
from fakes.served_etcd import served
from real.slow_machine import LONG_ETCD_TIMEOUTS, PATIENT
from scenarios.documented_json import differences, examples

NEW, HELD = ("3.6.17", "3.6.0"), ("3.6.17", "3.5.0")
"""A release, and the version of a member's storage, by which the cluster is known to go."""
_COMMAND = re.compile(r"(?:^ {2,}|`)etcd-dr ([a-z][^`\"\n]*)", re.MULTILINE)
"""A command on an indented line of a hint, or in backticks."""


class Shell(FakeEnvironment):
    """A command line that is given the cluster, behind real sockets, unless it is called `alone`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        super().__init__(directory, keys=20)
        self.cli = CommandLine(directory)
        self._stack = stack
        self._tried: set[str] = set()
        self._is_served = False
        self.list_in_database()
        for member in self.cluster.members:
            member.version = "3.5.36"

    def list_in_database(self, *more: Member) -> None:
        self.share(replace(self.database, members=(*(each.row for each in self.cluster.members), *more)))

    def keep(self) -> Done:
        return self("check", "--to", "3.6", "--keep", "--no-encryption", "-o", "json")

    def run(self, release: tuple[str, str], *names: str) -> None:
        """Give members, or all of them, another release."""
        for name in names or ("m1", "m2", "m3"):
            self.cluster[name].version, self.cluster[name].storage_version = release

    def __call__(self, *words: object, has_store: bool = True) -> Done:
        """Run a command on the cluster. The members that are stopped before the first one stay so."""
        if not self._is_served:
            self._stack.enter_context(served(self.cluster))
            self._is_served = True
        store = ("--store", self.cli.store) if has_store else ()
        return self.alone(*words, "--endpoints", ",".join(self.cluster.endpoints), *store)

    def alone(self, *words: object) -> Done:
        done = self.cli("upgrade", *words)
        assert not re.search("Traceback|this is a bug", done.out + done.err)
        # A JSON document has its line breaks escaped. --help succeeds only if the command and its options are valid.
        for command in _COMMAND.findall((done.out + done.err).replace("\\n", "\n")):
            if command not in self._tried:
                self._tried.add(command)
                assert self.cli(*shlex.split(re.sub(r"--to \S+", "--to 3.6", command)), "--help").status == 0, command
        return done


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    with ExitStack() as stack:
        yield Shell(tmp_path, stack)


def open_ways(done: Done) -> list[str]:
    return [way["name"] for way in done.document["ways"] if way["is_open"]]


def codes(done: Done) -> set[str]:
    return {finding["code"] for finding in done.document["findings"]}


def test_way_back_is_kept_before_an_upgrade_and_found_after_it(shell: Shell) -> None:
    """From `check --keep` to the end: each command says what comes next, in documents as they are described."""
    before = shell("check", "--to", "3.6", "-o", "json")
    kept = shell.keep()
    shell.run(HELD, "m1")
    half, half_ways = shell("status", "-o", "json"), shell("back", "-o", "json")
    store_down = shell("status", "-o", "json", "--store", shell.directory / "nowhere", has_store=False)
    shell.run(NEW)
    over, ways = shell("status", "-o", "json"), shell("back", "-o", "json")

    assert (before.status, codes(before), before.document["way_back"]) == (3, {"upgrade.no_way_back"}, None)
    assert codes(kept) == set()
    for name, done in (("upgrade check", kept), ("upgrade status", half), ("upgrade back", half_ways)):
        assert list(differences(examples()[name], done.document)) == []
    snapshot_id = kept.document["way_back"]["snapshot"]
    assert (half.document["stage"], half.document["back_to"]) == ("under-way", "3.5")
    assert open_ways(half_ways) == ["old-program", "snapshot"]
    assert (over.status, over.document["stage"], over.document["back_to"]) == (0, "settled", "3.5")
    assert open_ways(ways) == ["downgrade", "snapshot"]
    assert ways.document["kept_snapshot"]["id"] == snapshot_id
    assert shell.cli("snapshot", "show", snapshot_id, "--store", shell.cli.store, "-o", "json").document["pin"]
    assert (store_down.status, store_down.document["stage"]) == (0, "under-way")
    assert "etcd-dr snapshot unpin" in shell("status").out
    alone = shell.alone("check", "--to", "3.6", "--from", snapshot_id, "--store", shell.cli.store, "-o", "json")
    assert (alone.document["running"], alone.document["findings"]) == ("3.5.36", [])

    shell.cluster["m2"].hangs = True
    last = shell("back").out
    assert ("last resort" in last, "RECOMMENDED" in last) == (True, False), "a snapshot loses what was written since"


def test_downgrade_is_marked_as_the_best_way_unless_etcd_refuses_it(shell: Shell) -> None:
    shell.run(NEW)

    status, ways, check = shell("status"), shell("back", "--to", "3.5"), shell("check", "--to", "3.7")

    assert (status.status, ways.status, check.status) == (0, 0, 3)
    assert ways.out.count("RECOMMENDED") == 1
    assert "from etcd 3.6.17 to etcd 3.7" in check.out

    for member in shell.cluster.members:
        member.errors["validate_downgrade"] = EtcdError("etcdserver: cluster has a downgrade job in progress")
    refused = shell("back", "--to", "3.5", "-o", "json")
    assert (refused.status, open_ways(refused)) == (1, [])
    assert "downgrade job in progress" in refused.document["ways"][1]["reason"]


def test_nobody_answers(shell: Shell) -> None:
    """Each command says so at once, and `back` still knows a way that loses nothing."""
    for member in shell.cluster.members:
        member.stop()

    check, status = shell("check", "--to", "3.6", "-o", "json"), shell("status", "-o", "json")
    unnamed, named = shell("back", "-o", "json"), shell("back", "--to", "3.5", "-o", "json")

    assert (check.status, check.error["code"]) == (3, "etcd.no_usable_member")
    assert (status.status, status.document["stage"]) == (1, "unknown")
    assert (unnamed.status, unnamed.error["code"]) == (64, "usage")
    assert (named.status, open_ways(named)) == (0, ["old-program"])


def test_first_member_that_does_not_come_back_gets_the_old_release_again(shell: Shell) -> None:
    """The way back that was kept tells which release that is. Nothing says to let that snapshot go."""
    assert "rollback snapshot: " in shell("check", "--to", "3.6", "--keep", "--no-encryption").out
    begun = shell("status")
    shell.cluster["m1"].hangs = True

    status, ways = shell("status"), shell("back", "-o", "json")

    assert "unpin" not in begun.out + status.out
    assert (ways.document["back_to"], open_ways(ways)) == ("3.5", ["old-program", "snapshot"])
    unkept = shell("back", "-o", "json", has_store=False).error
    assert (unkept["code"], "--to 3.5\n" in unkept["next_step"]) == ("usage", True)

    for member in shell.cluster.members:  # a restore gives them ids that the snapshot from before does not know
        member.id += 1
    assert shell("status", "-o", "json").document["returned_members"] == {}


@pytest.mark.parametrize("command", ["status", "back"])
def test_members_that_refuse_us_are_not_taken_for_dead(shell: Shell, command: str) -> None:
    """Who stops them for that ends a cluster that serves."""
    for member in shell.cluster.members:
        member.denies = True

    refused = shell(command, "-o", "json")

    assert (refused.status, refused.error["code"]) == (77, "etcd.denied")


def test_older_release_is_no_upgrade_and_a_newer_one_no_way_back(shell: Shell) -> None:
    older, patch, newer = shell("check", "--to", "3.4"), shell("check", "--to", "3.5.1"), shell("back", "--to", "3.6")

    assert (older.status, patch.status, newer.status) == (3, 3, 64)
    assert ("upgrade back" in older.err, "upgrade back" in patch.err, "upgrade check" in newer.err) == (True,) * 3


def test_nothing_is_kept_while_something_would_break_the_upgrade(shell: Shell) -> None:
    """What is taken before the cure would lead back to the time before it."""
    shell.list_in_database(row("m9"))

    found = shell("check", "--to", "3.6", "-o", "json")
    refused = shell.keep()

    assert (found.status, codes(found)) == (2, {"members.removed_in_database", "upgrade.no_way_back"})
    assert (refused.status, refused.error["code"]) == (3, "usage")
    assert "members.removed_in_database" in refused.err
    assert shell.cli("snapshot", "list", "--store", shell.cli.store, "-o", "json").document["snapshots"] == []


@pytest.mark.parametrize("store", ["", "nowhere", "file"])
def test_way_back_needs_a_store_and_says_so_before_members_are_read(shell: Shell, store: str) -> None:
    """Databases may have gigabytes; the check alone does without a store, and lists it as not looked at."""
    (shell.directory / "file").touch()
    named = ("--store", shell.directory / store) if store else ()

    refused = shell("check", "--to", "3.6", "--keep", *named, has_store=False)
    asked = [method for _, method in shell.cluster.calls]
    check = shell("check", "--to", "3.6", "-o", "json", *named, has_store=False)

    assert refused.status == 3
    assert refused.err.startswith("error: --keep: ")
    assert "snapshot" not in asked
    assert (check.status, codes(check)) == (3, set())
    assert ("the store" in {each["what"] for each in check.document["not_looked_at"]}) is bool(store)


def test_alarm_of_a_live_cluster_comes_first(shell: Shell) -> None:
    shell.cluster.raised_alarms.append(Alarm(shell.cluster["m1"].id, "NOSPACE"))

    done = shell("check", "--to", "3.6", "-o", "json", has_store=False)

    assert (done.status, codes(done)) == (2, {"upgrade.cluster_unwell"})


def test_database_without_room_here_is_not_fetched(shell: Shell) -> None:
    """All of it may be needed, and this machine may be a node, whose own etcd would stop. The rest is looked at."""
    shell.cli.environment |= {"ETCD_DR_SCRATCH": "false", "ETCD_DR_SCRATCH_MEMORY_BYTES": "1000"}

    done = shell("check", "--to", "3.6", "-o", "json", has_store=False)

    [why] = {each["reason"] for each in done.document["not_looked_at"] if each["what"] == "database"}
    assert "too large to keep in memory" in why


@pytest.fixture
def files(shell: Shell) -> Path:
    """What somebody may name behind --from."""
    directory, body = shell.directory, snapshot_bytes(20)[:-32]
    for name, content in {"etcd": snapshot_bytes(20), "cut": body[:5000], "text": b"no database", "empty": b""}.items():
        (directory / f"{name}.db").write_bytes(content)
    (directory / "empty").mkdir()
    (directory / "lone" / "member" / "snap").mkdir(parents=True)
    (directory / "lone" / "member" / "snap" / "db").write_bytes(body)
    for name in ("member", "cut"):
        FakeDataDirectory(directory / name).write((b"/a", b"1"))
    os.truncate(directory / "cut" / "member" / "snap" / "db", 5000)
    return directory


@pytest.mark.parametrize(
    ("name", "code", "advice"),
    [
        pytest.param("missing.db", "file.unreadable", "", id="no file"),
        pytest.param("text.db", "snapshot.unsupported_format", "", id="a text"),
        pytest.param("empty.db", "snapshot.unsupported_format", "", id="an empty file"),
        pytest.param("cut.db", "snapshot.damaged", "", id="a cut file"),
        pytest.param("empty", "file.unreadable", "", id="an empty directory"),
        pytest.param("lone", "snapshot.unsupported_format", "", id="a directory with a database alone"),
        pytest.param("cut", "snapshot.damaged", "etcd-dr snapshot status", id="a directory with a cut database"),
    ],
)
def test_wrong_file_is_told_with_what_to_do(shell: Shell, files: Path, name: str, code: str, advice: str) -> None:
    done = shell.alone("check", "--to", "3.6", "--from", files / name, "-o", "json")

    assert (done.status, done.out, done.error["code"]) == (3, "", code)
    assert advice in done.error["next_step"] != ""


@pytest.mark.parametrize(
    ("name", "seen"),
    [
        pytest.param("etcd.db", ["database"], id="file"),
        pytest.param("member", ["database", "raft snapshot", "log"], id="directory"),
    ],
)
def test_file_alone_tells_what_it_has(shell: Shell, files: Path, name: str, seen: list[str]) -> None:
    """Of the release it knows the minor only, and says no more."""
    done = shell.alone("check", "--to", "3.6", "--from", files / name, "-o", "json")

    assert (done.status, done.document["running"], done.document["findings"]) == (3, "3.5", [])
    assert [member["seen"] for member in done.document["members"]] == [seen]


@pytest.mark.parametrize("said", ["20260820T030000Z-0123456789ab", "latest", "nonsense!", ""])
def test_snapshot_that_does_not_exist(shell: Shell, said: str) -> None:
    done = shell.alone("check", "--to", "3.6", "--from", said, "--store", shell.cli.store)

    assert (done.status, done.out, "etcd-dr snapshot list" in done.err) == (3, "", True)


@pytest.mark.parametrize(
    ("words", "status", "says"),
    [
        ("check", 3, "--to"),
        ("check --to soon", 3, "--to soon"),
        ("check --to 3.6 --timeout soon", 3, "--timeout"),
        ("check --to 3.6 --timeout 0s", 3, "--timeout"),
        ("check --to 3.6 --from etcd.db --keep", 3, "--keep"),
        ("back --to 4.0", 64, "--to 4.0"),
        ("back --to soon", 64, "--to soon"),
        ("rehearse", 64, "--to"),
        ("rehearse --to 1.34", 64, "--to 1.34"),
        ("rehearse --to 3.6 --timeout 0s", 64, "--timeout"),
        ("rehearse --to 3.6", 69, "etcd 3.6 was not found"),
        ("status --to 3.6", 64, "--to"),
        ("now", 64, "now"),
    ],
)
def test_mistyped_words_are_told_before_anybody_is_asked(shell: Shell, words: str, status: int, says: str) -> None:
    done = shell(*words.split())

    assert (done.status, done.out, says in done.err, shell.cluster.calls) == (status, "", True, [])


def test_rollback_snapshot_is_copied_with_its_pin(shell: Shell, tmp_path: Path) -> None:
    names = ("main", "offsite")
    for name in names:
        (tmp_path / name).mkdir()
    cluster = {"name": "prod", "etcd": {"endpoints": shell.cluster.endpoints, **LONG_ETCD_TIMEOUTS}, "health": PATIENT}
    config = {
        "clusters": [{**cluster, "store": "main", "copies": [{"store": "offsite"}]}],
        "stores": [{"name": name, "directory": {"path": str(tmp_path / name)}} for name in names],
        "encryption": {"enabled": False},
    }
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))

    shell("check", "--to", "3.6", "--keep", has_store=False)

    assert "rollback snapshot: " in shell("status", "--store", "offsite", has_store=False).out
