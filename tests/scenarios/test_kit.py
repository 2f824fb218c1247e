"""The break-glass kit: what it holds and does not hold, and what its check finds out."""

from __future__ import annotations

import hashlib
import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.local_files import PartFiles
from etcd_dr.adapters.manual import Manual
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.nodes.distributions import K3S, Server
from etcd_dr.domain.readiness.kit import KitArchive, KitCheck, KitFacts, KitFile, KitResult, recovery_page, worst
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.domain.snapshots.keys import NO_KEYS, KeysAtHand, needed_keys
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, TopologyMember
from etcd_dr.errors import EtcdDrError, NodeUnreachable, StoreMisconfigured, StoreUnreachable, ToolFailed, UsageError
from etcd_dr.ports.machine import StartedProgram
from etcd_dr.workflows.readiness.kit import KitPorts, check_files, check_kit, make_kit
from etcd_dr.workflows.recovery.status import lock_key
from fakes.changes import RecordedLog
from fakes.clock import MORNING
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.control_plane import FakeControlPlane
from fakes.etcd_database import EtcdDatabase
from fakes.restorer import FakeRestorer
from fakes.throwaway_member import FakeMemberHost
from real.peers.age_plugin import bech32
from scenarios.command_line import CommandLine
from scenarios.documented_json import differences, examples
from scenarios.world import World


class FakeProgram:
    """Implements ports.machine.PackedProgram; started, it reports `version`, or raises `fault`."""

    archive = KitArchive("etcd-dr-0.1.0-linux-amd64.tar.gz", ("3.5",), 1000)

    def __init__(self) -> None:
        self.version = "0.1.0"
        self.restorer = FakeRestorer()
        self.fault: EtcdDrError | None = None

    def pack(self, write: Callable[[bytes], object]) -> None:
        write(b"half of it, ")
        write(b"and the rest")

    @contextmanager
    def started(self, file: Path, archive: KitArchive) -> Iterator[StartedProgram]:
        assert file.read_bytes() == b"half of it, and the rest"
        if self.fault is not None:
            raise self.fault
        yield StartedProgram(self.version, self.restorer)


class KitWorld:
    """A store with one proven snapshot, a kit of it, and everything that a check talks to."""

    def __init__(self, directory: Path) -> None:
        self.world = World(directory, keys=50)
        self.snapshot = self.world.take().snapshot
        self.directory = directory / "kit"
        self.restorer, self.host = FakeRestorer(), FakeMemberHost()
        self.keys = NO_KEYS
        self.plane = FakeControlPlane.of("cp1", "cp2")
        self.program = FakeProgram()
        self.packed = self.directory / self.program.archive.name
        make_kit(self.facts(), "clusters: []\n", self.directory, sink=PartFiles(), program=self.program)

    def facts(self) -> KitFacts:
        return KitFacts(
            cluster="prod",
            store_url="s3://bucket/backups/v1/prod/",
            store_said="'s3://bucket/backups/v1/prod/?endpoint=https://s3.example'",
            made_at=MORNING,
            made_by="test",
            tool_version="1.0",
            recipients=("age1alice",),
            is_encrypted=True,
            files=(KitFile("etcd.key", "/etc/etcd-dr/client.key"),),
            server_version="3.5.30",
            snapshot_id=str(self.snapshot.id),
            topology=self.snapshot.manifest.topology,
        )

    def check(self, *, with_nodes: bool = True, interval: timedelta | None = None) -> dict[str, KitCheck]:
        ports = KitPorts(
            archive=self.world.archive,
            decoder=lambda: self.world.decoder,
            restorer=self.restorer,
            host=self.host,
            start_program=self.program.started,
            open_plane=(lambda: self.plane) if with_nodes else None,
            interval=interval,
            keys_at_hand=self.keys,
        )
        return {each.name: each for each in check_kit(self.directory, ports=ports)}


@pytest.fixture
def kits(tmp_path: Path) -> KitWorld:
    return KitWorld(tmp_path)


def test_whole_kit_passes_but_for_the_drill_that_nobody_made(kits: KitWorld) -> None:
    """Everything a recovery would ask for answers."""
    found = kits.check()

    assert {name for name, check in found.items() if check.result is not KitResult.PASSED} == {"drill"}
    assert {"store", "key", "restore tool", "etcd for drills", "members", "node cp1", "node cp2"} < set(found)


@pytest.mark.parametrize(
    ("bend", "name", "result"),
    [
        (lambda k: k.world.store.fail("list", StoreUnreachable("no route"), times=9), "store", KitResult.FAILED),
        (lambda k: k.world.store.fail("guarantees", StoreMisconfigured("read-only")), "lock", KitResult.WARNING),
        (lambda k: setattr(k.world, "decoder", FakeDecoder()), "key", KitResult.FAILED),
        (lambda k: setattr(k.world, "decoder", FakeDecoder(identities=("bob",))), "key", KitResult.FAILED),
        (lambda k: setattr(k.restorer, "versions", [EtcdVersion(3, 6, 1)]), "restore tool", KitResult.WARNING),
        (lambda k: (setattr(k.restorer, "versions", []), k.packed.unlink()), "restore tool", KitResult.FAILED),
        (lambda k: setattr(k.host, "versions", []), "etcd for drills", KitResult.WARNING),
        (lambda k: k.world.clock.advance(86_401), "snapshot age", KitResult.WARNING),
        (lambda k: k.plane.node("cp2").deny(), "node cp2", KitResult.FAILED),
        (lambda k: k.packed.unlink(), "archive", KitResult.WARNING),
        (lambda k: k.packed.write_bytes(b"half of it"), "archive", KitResult.WARNING),
        (lambda k: setattr(k.program, "fault", ToolFailed("is for arm64")), "archive", KitResult.WARNING),
        (lambda k: setattr(k.program, "version", "0.0.9"), "archive", KitResult.WARNING),
        (lambda k: setattr(k.program.restorer, "versions", [EtcdVersion(3, 6, 1)]), "archive", KitResult.WARNING),
    ],
    ids=[
        *(
            "store",
            "read-only store",
            "no key",
            "wrong key",
            "tool in the archive alone",
            "no tool",
            "etcd",
            "age",
            "node",
        ),
        *("no archive", "damaged archive", "other machine", "older archive", "archive without the right etcdutl"),
    ],
)
def test_each_lack_is_found_with_what_to_do(
    kits: KitWorld, bend: Callable[[KitWorld], object], name: str, result: KitResult
) -> None:
    """One answer hides no other: the tools are asked for even without a store."""
    bend(kits)

    found = kits.check()

    assert found[name].result is result
    assert "restore tool" in found


@pytest.mark.parametrize(("opened", "result"), [(5, KitResult.PASSED), (0, KitResult.WARNING)])
def test_key_file_that_opens_no_secret_is_a_warning(kits: KitWorld, opened: int, result: KitResult) -> None:
    """The database would come back, and its Secrets not."""
    manifest = kits.snapshot.manifest
    trial = KeyFileTrial(name="cp1/etc/kubernetes/enc/enc.yaml", tried=5, opened=opened)
    changed = manifest.but(key_files=(trial,))
    kits.world.store.plant(kits.world.layout.manifest(kits.snapshot.id), canonical_json(changed))

    assert kits.check()["encrypted Secrets"].result is result


def test_other_keys_are_told_beside_the_one_that_fits(kits: KitWorld) -> None:
    """After a rotation the newest opens, and the older ones are lost with the old key."""
    kits.keys = KeysAtHand(frozenset({"age1alice"}))
    assert "all snapshots" not in kits.check()  # the only one has a line of its own
    kits.world.clock.advance(60)
    kits.world.take()
    assert kits.check()["all snapshots"].result is KitResult.PASSED

    kits.keys = KeysAtHand(frozenset({"age1alice"}), next_recipients=frozenset({"age1bob"}))
    assert "age1bob, which is not at hand" in kits.check()["all snapshots"].detail

    kits.world.encoder, kits.world.decoder = FakeEncoder(recipients=("age1bob",)), FakeDecoder(identities=("age1bob",))
    kits.world.clock.advance(60)
    kits.world.take()
    kits.keys = KeysAtHand(frozenset({"age1bob"}))
    found = kits.check()

    assert found["key"].result is KitResult.PASSED
    assert found["all snapshots"].result is KitResult.WARNING
    assert "age1alice" in found["all snapshots"].detail


def test_key_of_the_newest_snapshot_is_told_once(kits: KitWorld) -> None:
    """The check `key` has failed on it; a second line about it reads like a second fault."""
    kits.keys = KeysAtHand(frozenset({"age1bob"}))
    kits.world.decoder = FakeDecoder(identities=("age1bob",))
    found = kits.check()

    assert found["key"].result is KitResult.FAILED
    assert "all snapshots" not in found


def test_page_names_the_keys_of_older_snapshots_and_of_the_next(kits: KitWorld) -> None:
    """It is read on another day than it was written."""
    older = needed_keys((kits.snapshot,), in_use=frozenset({"age1bob"}))
    changed = {"recipients": ("age1bob",), "other_keys": older, "next_recipients": ("age1carol",)}
    page = recovery_page(KitFacts(**{**_fields(kits.facts()), **changed}))

    assert "For 1 of 1 snapshots" in page
    assert "the key of `age1alice` instead" in page
    assert "`age1carol`" in page


def test_recovery_that_was_left_unfinished_is_told(kits: KitWorld) -> None:
    """It would keep the next one from beginning, on the night itself."""
    assert "other recoveries" not in kits.check()
    held = RecoveryLock(recovery_id="20260801T000000Z-prod", by="ada@bastion", place="/state", since=MORNING)
    kits.world.store.plant(lock_key(kits.world.layout), canonical_json(held))

    found = kits.check()["other recoveries"]

    assert found.result is KitResult.WARNING
    assert "etcd-dr recover status 20260801T000000Z-prod" in found.next_step


@pytest.mark.parametrize("changed", [{"archive": None}, {}], ids=["made without one", "made by an earlier version"])
def test_kit_without_an_archive_says_so_and_is_not_blamed(kits: KitWorld, changed: dict[str, None]) -> None:
    """It passed before there were archives, and jobs go by the status."""
    facts = json.loads((kits.directory / "kit.json").read_text())
    del facts["archive"]
    (kits.directory / "kit.json").write_text(json.dumps(facts | changed))

    found = kits.check()["archive"]

    assert found.result is KitResult.LEFT_OUT
    assert "--archive FILE" in found.next_step


def test_page_begins_with_the_archive_where_the_kit_has_one(kits: KitWorld) -> None:
    """On a bare node nothing else can be done first, and etcd's programs need no download."""
    page = (kits.directory / "RECOVER.md").read_text()

    assert page.index("tar -xf etcd-dr-0.1.0-linux-amd64.tar.gz -C /opt") < page.index("etcd-dr kit check . --identity")
    assert "github.com/etcd-io/etcd/releases" not in page
    assert "tar -xf" not in recovery_page(kits.facts())


def test_schedule_says_what_is_too_old(kits: KitWorld) -> None:
    """A run every two hours and a snapshot of five hours do not go together."""
    kits.world.clock.advance(5 * 3600)

    assert kits.check()["snapshot age"].result is KitResult.PASSED
    found = kits.check(interval=timedelta(hours=2))
    assert found["snapshot age"].result is KitResult.WARNING


def test_newest_snapshot_that_is_damaged_is_told(kits: KitWorld) -> None:
    """A recovery would begin with an older one."""
    newest = kits.world.take().snapshot
    kits.world.store.delete(kits.world.layout.data(newest.id))

    found = kits.check()

    assert found["newest snapshot"].result is KitResult.WARNING
    assert found["store"].result is found["key"].result is KitResult.PASSED


def test_no_way_to_the_nodes_is_a_warning(kits: KitWorld) -> None:
    """A person can still do what a plan says."""
    assert kits.check(with_nodes=False)["nodes"].result is KitResult.WARNING


def test_members_that_changed_since_make_the_page_old(kits: KitWorld) -> None:
    """Its commands name peer URLs."""
    facts = json.loads((kits.directory / "kit.json").read_text())
    facts["peer_urls"] = ["https://old:2380"]
    (kits.directory / "kit.json").write_text(json.dumps(facts))

    assert kits.check()["members"].result is KitResult.WARNING


def test_checking_changes_nothing_in_the_store(kits: KitWorld) -> None:
    """It may be run with a credential that only reads."""
    before = {stored.key: stored.size_bytes for stored in kits.world.store.list("")}

    kits.check()

    assert {stored.key: stored.size_bytes for stored in kits.world.store.list("")} == before


def test_sums_are_those_that_sha256sum_reads(kits: KitWorld) -> None:
    """And a change of a file is told."""
    lines = (kits.directory / "SHA256SUMS").read_text().splitlines()
    assert {line.split("  ")[1]: line.split("  ")[0] for line in lines} == {
        name: hashlib.sha256((kits.directory / name).read_bytes()).hexdigest()
        for name in ("etcd-dr.yaml", "RECOVER.md", "kit.json", "etcd-dr-0.1.0-linux-amd64.tar.gz")
    }

    untouched = next(check_files(kits.directory, ()))
    (kits.directory / "etcd-dr.yaml").write_text("clusters: [] # changed")
    changed = next(check_files(kits.directory, ()))

    assert (untouched.result, changed.result) == (KitResult.PASSED, KitResult.WARNING)


def test_named_file_that_is_not_there_fails(kits: KitWorld, tmp_path: Path) -> None:
    """A kit on another machine usually lacks the client's key."""
    _, files = check_files(kits.directory, (("etcd.key", tmp_path / "gone.key"),))

    assert files.result is KitResult.FAILED
    assert "gone.key (etcd.key)" in files.detail


def test_kit_is_never_made_over_something(kits: KitWorld) -> None:
    """Not even over an older kit."""
    with pytest.raises(UsageError):
        make_kit(kits.facts(), "", kits.directory, sink=PartFiles())


def test_page_quotes_what_came_from_a_bucket(kits: KitWorld) -> None:
    """People paste its commands as root."""
    hostile = TopologyMember(id="1", name="m1'; rm -rf /;'\n", peer_urls=("https://a",), client_urls=("|`x`",))
    page = recovery_page(KitFacts(**{**_fields(kits.facts()), "topology": (hostile,)}))

    assert "--name " + shlex.quote("m1'; rm -rf /;'") in page
    assert "rm -rf /;\n" not in page


def test_page_for_k3s_has_its_token_and_its_own_commands(kits: KitWorld) -> None:
    """etcd's own tool restores nothing there."""
    page = recovery_page(replace(kits.facts(), server=Server(K3S)))

    assert "`/var/lib/rancher/k3s/server/token`" in page
    assert "k3s server --cluster-reset --etcd-s3=false" in page
    assert "--data-dir NEW-DIRECTORY" not in page


def _fields(facts: KitFacts) -> dict[str, object]:
    return {name: getattr(facts, name) for name in KitFacts.__dataclass_fields__}


def test_page_for_an_old_etcd_has_its_own_commands(kits: KitWorld) -> None:
    """3.4 has no etcdutl, and 3.4.23 cannot raise the revision."""
    page = recovery_page(KitFacts(**{**_fields(kits.facts()), "server_version": "3.4.23"}))

    assert "ETCDCTL_API=3 etcdctl snapshot restore" in page
    assert "--bump-revision" not in page


@pytest.mark.parametrize(("platform", "command"), [("talos", "talosctl"), ("k3s", "k3s server --cluster-reset")])
def test_page_for_what_restores_by_itself_raises_the_revisions_first(
    kits: KitWorld, platform: str, command: str
) -> None:
    """No member's data directory can be made by hand there."""
    page = recovery_page(KitFacts(**{**_fields(kits.facts()), "platform": platform}))

    assert "--initial-cluster" not in page
    assert page.index("--mark-compacted") < page.index(command)
    assert page.count("```") % 2 == 0


def test_page_names_the_programs_that_a_key_needs(kits: KitWorld) -> None:
    """On the night itself it is too late to find out."""
    keys = (bech32("age1yubikey", bytes(33)), bech32("age1pq", bytes(1216)))
    page = recovery_page(KitFacts(**{**_fields(kits.facts()), "recipients": keys, "is_encrypted": True}))

    assert "- `age` 1.3 or newer and `age-plugin-yubikey`, on PATH" in page
    assert "age-plugin" not in recovery_page(kits.facts())


def test_worst_answer_decides() -> None:
    """Failed before warning before passed; what was left out decides nothing."""
    answers = [KitCheck("a", result, "") for result in (KitResult.PASSED, KitResult.LEFT_OUT)]

    assert worst(answers) is KitResult.PASSED
    assert worst([*answers, KitCheck("b", KitResult.WARNING, "")]) is KitResult.WARNING
    assert worst([KitCheck("b", KitResult.FAILED, ""), KitCheck("c", KitResult.WARNING, "")]) is KitResult.FAILED


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    database = EtcdDatabase.of_keys(30).to_bytes()
    (tmp_path / "etcd.db").write_bytes(database + hashlib.sha256(database).digest())
    (tmp_path / "store").mkdir()
    (tmp_path / "password").write_text("very secret")
    (tmp_path / "etcd-dr.yaml").write_text(
        f"""
stores: [{{name: main, directory: {{path: {tmp_path}/store}}}}]
encryption: {{enabled: false}}
clusters:
  - name: prod
    store: main
    etcd:
      endpoints: ["https://10.0.0.1:2379"]
      username: root
      password_file: {tmp_path}/password
    schedule: {{cron: "@hourly"}}
    objectives: {{rto: 15m}}
"""
    )
    cli = CommandLine(tmp_path, {"PATH": ""})
    done = cli("snapshot", "import", tmp_path / "etcd.db")
    assert done.status == 0, done.err
    return cli


def test_command_makes_a_kit_whose_configuration_is_the_clusters(cli: CommandLine, tmp_path: Path) -> None:
    """The kit's own configuration makes the same kit again, and holds names of secret files only."""
    made = cli("kit", "create", tmp_path / "kit", "-o", "json")
    again = cli("--config", tmp_path / "kit" / "etcd-dr.yaml", "kit", "create", tmp_path / "kit2", "-o", "json")

    assert made.status == again.status == 0, made.err + again.err
    assert (tmp_path / "kit" / "etcd-dr.yaml").read_text() == (tmp_path / "kit2" / "etcd-dr.yaml").read_text()
    assert made.document["needed"] == [{"setting": "etcd.password_file", "path": str(tmp_path / "password")}]
    assert "very secret" not in "".join(path.read_text() for path in (tmp_path / "kit").iterdir())


def test_answers_have_the_documented_keys(cli: CommandLine, tmp_path: Path) -> None:
    """Programs are written against docs/reference/json-output.md."""
    made = cli("kit", "create", tmp_path / "kit", "-o", "json").document
    checked = cli("kit", "check", tmp_path / "kit", "-o", "json").document

    assert list(differences(examples()["kit create"], made)) == []
    assert list(differences(examples()["kit check"], checked)) == []


def test_command_ends_with_the_worst_answer(cli: CommandLine, tmp_path: Path) -> None:
    """0, 1 or 2; here no etcdutl is at hand."""
    assert cli("kit", "create", tmp_path / "kit").status == 0

    done = cli("kit", "check", tmp_path / "kit", "-o", "json")
    table = cli("kit", "check", tmp_path / "kit")

    results = {check["name"]: check["result"] for check in done.document["checks"]}
    assert (done.status, table.status) == (2, 2)
    assert results["restore tool"] == "failed"
    assert results["store"] == results["key"] == results["files"] == "passed"
    assert "next (restore tool): " in table.out


def test_broken_configuration_is_an_answer(cli: CommandLine, tmp_path: Path) -> None:
    """Whoever tests a kit wants a table, not an error."""
    assert cli("kit", "create", tmp_path / "kit").status == 0
    (tmp_path / "kit" / "etcd-dr.yaml").write_text("clusters: [}")

    done = cli("kit", "check", tmp_path / "kit", "-o", "json")

    results = {check["name"]: check["result"] for check in done.document["checks"]}
    assert done.status == 2
    assert results["configuration"] == "failed"


def test_node_that_vanishes_is_told(kits: KitWorld) -> None:
    """The others are asked all the same."""
    kits.plane.node("cp1").vanish("look")

    found = kits.check()

    assert found["node cp1"].result is KitResult.FAILED
    assert NodeUnreachable.__name__ not in found["node cp1"].detail
    assert found["node cp2"].result is KitResult.PASSED


def test_log_of_changes_is_judged_by_its_end_and_opened(kits: KitWorld, tmp_path: Path) -> None:
    """Nothing is said where none is recorded. The kit leads to a moment only where there is one, also without etcd-dr."""
    world, taken_at = kits.world, kits.snapshot.taken_at
    assert "log of changes" not in kits.check()
    assert "--at" not in recovery_page(kits.facts())
    log = RecordedLog(world.archive, kits.snapshot, world.database, encoder=world.encoder)
    world.clock.advance(60)
    log.store(until=world.clock.now())

    followed = kits.check()["log of changes"]
    world.decoder = FakeDecoder(identities=("age1bob",))
    closed = kits.check()["log of changes"]
    facts = replace(kits.facts(), covered_until=taken_at)
    make_kit(facts, "clusters: []\n", tmp_path / "recorded", sink=PartFiles(), script=Manual.moment_script())

    assert (followed.result, closed.result) == (KitResult.PASSED, KitResult.WARNING)
    page = (tmp_path / "recorded" / "RECOVER.md").read_text()
    assert "recover run --at" in page
    assert "python3 moment.py" in page
    assert "moment.py" in (tmp_path / "recorded" / "SHA256SUMS").read_text()
