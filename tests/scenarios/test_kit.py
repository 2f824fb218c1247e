"""The break-glass kit: what it holds and does not hold, and what its check finds out.

A row of CHECKS has orders for a KitWorld, and the results of the checks that it is about; None: there is no such line.
A row of PAGES has facts that differ from the usual ones, what RECOVER.md says then, in order, and what it does not say.
"""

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

from builders.environment import FakeEnvironment
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.manual import Manual
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.readiness.kit import KitArchive, KitCheck, KitFacts, KitFile, KitResult, worst_result
from etcd_dr.domain.readiness.recovery_page import render_recovery_page
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys, needed_keys
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, TopologyMember
from etcd_dr.errors import EtcdDrError, NodeUnreachable, StoreMisconfigured, StoreUnreachable, ToolFailed, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.ports.programs import StartedProgram
from etcd_dr.workflows.journal.lock import lock_key
from etcd_dr.workflows.nodes.access import check_node_access
from etcd_dr.workflows.readiness.kit import KitPorts, check_files, check_kit, create_kit
from fakes.changes import RecordedLog
from fakes.clock import MORNING
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.control_plane import FakeControlPlane
from fakes.restorer import FakeRestorer
from fakes.throwaway_member import FakeMemberHost
from real.peers.age_plugin import bech32
from rows import bend, rows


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

    def break_down(self) -> None:
        self.fault = ToolFailed("is for arm64")


class KitWorld(FakeEnvironment):
    """A store with one proven snapshot, a kit of it in `kit`, and everything that a check talks to."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=10)
        self.snapshot = self.take().snapshot
        self.kit = directory / "kit"
        self.restorer, self.host, self.program = FakeRestorer(), FakeMemberHost(), FakeProgram()
        self.keys, self.interval_hours = NO_KEYS, 0
        self.plane: FakeControlPlane | None = FakeControlPlane.of("cp1", "cp2")
        self.cp1, self.cp2 = self.plane.node("cp1"), self.plane.node("cp2")
        self.packed = self.kit / self.program.archive.name
        self.facts = KitFacts(
            cluster="prod",
            store_url="s3://bucket/backups/v1/prod/",
            store_argument="'s3://bucket/backups/v1/prod/?endpoint=https://s3.example'",
            created_at=MORNING,
            created_by="test",
            tool_version="1.0",
            recipients=("age1alice",),
            is_encrypted=True,
            files=(KitFile("etcd.key", "/etc/etcd-dr/client.key"),),
            server_version="3.5.30",
            snapshot_id=str(self.snapshot.id),
            topology=self.snapshot.manifest.topology,
        )
        create_kit(self.facts, "clusters: []\n", self.kit, sink=AtomicFileSink(), program=self.program)

    def hold(self, *identities: str, upcoming: str = "") -> None:
        """Have these keys at hand, and know of a recipient that the next snapshots are for."""
        self.decoder = FakeDecoder(identities=identities)
        self.keys = AvailableKeys(frozenset(identities), next_recipients=frozenset(upcoming.split()))

    def rotate(self, recipient: str) -> None:
        self.encoder = FakeEncoder(recipients=(recipient,))
        self.hold(recipient)
        self.take()

    def lose_store(self) -> None:
        self.store.fail("list", StoreUnreachable("no route"), times=9)

    def forbid_writing(self) -> None:
        self.store.fail("guarantees", StoreMisconfigured("read-only"))

    def damage_a_newer_one(self) -> None:
        self.store.delete(self.layout.data(self.take().snapshot.id))

    def give_3_6(self, *, is_packed: bool = False) -> None:
        (self.program if is_packed else self).restorer.versions = [EtcdVersion(3, 6, 1)]

    def try_key_file(self, *, opened: int) -> None:
        trial = KeyFileTrial(name="cp1/etc/kubernetes/enc/enc.yaml", tried=5, opened=opened)
        changed = self.snapshot.manifest.replace(key_files=(trial,))
        self.store.plant(self.layout.manifest(self.snapshot.id), canonical_json(changed))

    def leave_lock(self) -> None:
        held = RecoveryLock(recovery_id="r1", by="ada@bastion", place="/state", since=MORNING)
        self.store.plant(lock_key(self.layout), canonical_json(held))

    def record_changes(self) -> None:
        log = RecordedLog(self.archive, self.snapshot, self.database, encoder=self.encoder)
        self.clock.advance(60)
        log.store(until=self.clock.now())

    def edit_facts(self, without: str = "", **changed: object) -> None:
        facts = json.loads((self.kit / "kit.json").read_text()) | changed
        (self.kit / "kit.json").write_text(json.dumps({name: facts[name] for name in facts if name != without}))

    def check(self) -> dict[str, KitCheck]:
        ports = KitPorts(
            archive=self.archive,
            decoder=lambda: self.decoder,
            restorer=self.restorer,
            host=self.host,
            start_program=self.program.started,
            check_nodes=lambda: check_node_access(self.plane) if self.plane else (),
            interval=timedelta(hours=self.interval_hours) or None,
            available_keys=self.keys,
        )
        return {each.name: each for each in check_kit(self.kit, ports=ports)}


def test_whole_kit_passes_but_for_the_drill_that_nobody_made_and_nothing_is_written(world: KitWorld) -> None:
    before = list(world.store.list(""))

    found = world.check()

    assert {name for name, check in found.items() if check.result is not KitResult.PASSED} == {"drill"}
    assert {"store", "key", "restore tool", "etcd for drills", "members", "node cp1", "node cp2"} < set(found)
    assert not {"other recoveries", "log of changes"} & set(found)
    assert list(world.store.list("")) == before


PASSED, WARNING, FAILED, LEFT_OUT = KitResult.PASSED, KitResult.WARNING, KitResult.FAILED, KitResult.SKIPPED
CHECKS = {
    "without a store the tools are asked for all the same": ("lose_store", {"store": FAILED}),
    "a store that can only be read": ("forbid_writing", {"lock": WARNING}),
    "no key": ("hold", {"key": FAILED}),
    "a wrong key is told once": ("hold age1bob", {"key": FAILED, "all snapshots": None}),
    "the only snapshot has a line of its own": ("hold age1alice", {"all snapshots": None}),
    "the key fits them all": ("hold age1alice; take", {"all snapshots": PASSED}),
    "after a rotation older ones need the old key": ("rotate age1bob", {"key": PASSED, "all snapshots": WARNING}),
    "the right etcdutl is in the archive alone": ("give_3_6", {"restore tool": WARNING}),
    "no etcdutl": ("restorer.versions=[]; packed.unlink", {"restore tool": FAILED}),
    "no etcd": ("host.versions=[]", {"etcd for drills": WARNING}),
    "five hours are no age": ("clock.advance 18000", {"snapshot age": PASSED}),
    "unless a run comes every two": ("clock.advance 18000; interval_hours=2", {"snapshot age": WARNING}),
    "more than a day is": ("clock.advance 86401", {"snapshot age": WARNING}),
    "the newest is damaged": ("damage_a_newer_one", {"newest snapshot": WARNING, "store": PASSED, "key": PASSED}),
    "a node refuses": ("cp2.deny", {"node cp2": FAILED}),
    "a node vanishes, and the others are asked": ("cp1.vanish look", {"node cp1": FAILED, "node cp2": PASSED}),
    "no way to the nodes": ("plane=None", {"nodes": WARNING}),
    "members that changed make the page old": ("edit_facts peer_urls=\"['https://old:2380']\"", {"members": WARNING}),
    "the archive is gone": ("packed.unlink", {"archive": WARNING}),
    "the archive is damaged": ("packed.write_text half", {"archive": WARNING}),
    "the archive is for another machine": ("program.break_down", {"archive": WARNING}),
    "the archive is older": ("program.version=0.0.9", {"archive": WARNING}),
    "the archive lacks the right etcdutl": ("give_3_6 is_packed=True", {"archive": WARNING}),
    "a kit made without one is not blamed": ("edit_facts archive=None", {"archive": LEFT_OUT}),
    "nor is one of an earlier version": ("edit_facts without=archive", {"archive": LEFT_OUT}),
    "the key file opens Secrets": ("try_key_file opened=5", {"encrypted Secrets": PASSED}),
    "the key file opens none": ("try_key_file opened=0", {"encrypted Secrets": WARNING}),
    "a recovery was left unfinished": ("leave_lock", {"other recoveries": WARNING}),
    "the log of changes follows and opens": ("record_changes", {"log of changes": PASSED}),
    "the log of changes does not open": ("record_changes; hold age1bob", {"log of changes": WARNING}),
}


@rows("orders, results", CHECKS)
def test_each_lack_is_found(world: KitWorld, orders: str, results: dict[str, KitResult | None]) -> None:
    found = bend(world, orders).check()

    assert {name: found[name].result if name in found else None for name in results} == results
    assert "restore tool" in found
    assert not any(NodeUnreachable.__name__ in each.detail for each in found.values())


def test_check_names_keys_and_commands(world: KitWorld) -> None:
    upcoming = bend(world, "take; hold age1alice upcoming=age1bob").check()
    found = bend(world, "rotate age1bob; leave_lock; edit_facts archive=None").check()

    assert "age1bob, which is not available" in upcoming["all snapshots"].detail
    assert "age1alice" in found["all snapshots"].detail
    assert "etcd-dr recover status r1" in found["other recoveries"].next_step
    assert "--archive FILE" in found["archive"].next_step


def test_sums_are_those_that_sha256sum_reads_and_changed_or_missing_files_are_told(world: KitWorld) -> None:
    lines = (world.kit / "SHA256SUMS").read_text().splitlines()
    names = ("etcd-dr.yaml", "RECOVER.md", "kit.json", world.packed.name)
    assert set(lines) == {f"{hashlib.sha256((world.kit / name).read_bytes()).hexdigest()}  {name}" for name in names}
    assert next(check_files(world.kit, ())).result is PASSED

    (world.kit / "etcd-dr.yaml").write_text("clusters: [] # changed")
    sums, files = check_files(world.kit, (("etcd.key", world.directory / "gone.key"),))

    assert (sums.result, files.result) == (WARNING, FAILED)
    assert "gone.key (etcd.key)" in files.detail


def test_kit_is_never_made_over_an_older_one(world: KitWorld) -> None:
    with pytest.raises(UsageError):
        create_kit(world.facts, "", world.kit, sink=AtomicFileSink())


HOSTILE = TopologyMember(id="1", name="m1'; rm -rf /;'\n", peer_urls=("https://a",), client_urls=("|`x`",))
PLUGINS = (bech32("age1yubikey", bytes(33)), bech32("age1pq", bytes(1216)))
PAGES = {
    "nothing of what is not there": ({}, [], ["tar -xf", "age-plugin", "--at"]),
    "what came from a bucket is quoted": (
        {"topology": (HOSTILE,)},
        ["--name " + shlex.quote("m1'; rm -rf /;'")],
        ["rm -rf /;\n"],
    ),
    "k3s has its token and its own commands": (
        {"server": DistributionServer(K3S)},
        ["`/var/lib/rancher/k3s/server/token`", "k3s server --cluster-reset --etcd-s3=false"],
        ["--data-dir NEW-DIRECTORY"],
    ),
    "3.4.23 has no etcdutl": (
        {"server_version": "3.4.23"},
        ["ETCDCTL_API=3 etcdctl snapshot restore"],
        ["--bump-revision"],
    ),
    "for Talos revisions are raised first": (
        {"platform": "talos"},
        ["--mark-compacted", "talosctl"],
        ["--initial-cluster"],
    ),
    "for k3s too": ({"platform": "k3s"}, ["--mark-compacted", "k3s server --cluster-reset"], ["--initial-cluster"]),
    "programs that a key needs": (
        {"recipients": PLUGINS},
        ["- `age` 1.3 or later and `age-plugin-yubikey` on PATH"],
        [],
    ),
    "the key of the next snapshots": ({"next_recipients": ("age1carol",)}, ["`age1carol`"], []),
}


@rows("changed, said, unsaid", PAGES)
def test_page_says(world: KitWorld, changed: dict[str, object], said: list[str], unsaid: list[str]) -> None:
    page = render_recovery_page(replace(world.facts, **changed))

    assert sorted(said, key=page.index) == said
    assert [words for words in unsaid if words in page] == []
    assert page.count("```") % 2 == 0


def test_page_begins_with_the_archive_and_leads_to_older_keys_and_to_a_moment(world: KitWorld) -> None:
    """On a bare node nothing else can be done first, and etcd's programs need no download."""
    older, later = needed_keys((world.snapshot,), in_use=frozenset({"age1bob"})), world.directory / "later"
    facts = replace(world.facts, recipients=("age1bob",), other_keys=older, covered_until=world.snapshot.taken_at)

    create_kit(facts, "clusters: []\n", later, sink=AtomicFileSink(), script=Manual.pitr_script())

    page, later_page = ((kit / "RECOVER.md").read_text() for kit in (world.kit, later))
    assert page.index("tar -xf etcd-dr-0.1.0-linux-amd64.tar.gz -C /opt") < page.index("etcd-dr kit check . --identity")
    assert "github.com/etcd-io/etcd/releases" not in page
    for said in (
        "The private key for `age1alice` (required for 1 of 1 snapshot, the newest taken at ",
        "recover run --at",
        "python3 moment.py",
    ):
        assert said in later_page
    assert "moment.py" in (later / "SHA256SUMS").read_text()


def test_page_puts_the_commands_of_each_k3s_step_in_a_code_block(world: KitWorld) -> None:
    server = DistributionServer(K3S)

    page = render_recovery_page(replace(world.facts, server=server))

    blocks = "".join(page.split("```")[1::2])
    commands = [command for step in server.restore_steps() for command in hint_commands(step)]
    assert commands
    assert [command for command in commands if f"\n   {command}\n" not in blocks] == []


def test_kit_whose_page_has_the_wording_of_an_earlier_release_passes(world: KitWorld) -> None:
    page, sums = world.kit / "RECOVER.md", world.kit / "SHA256SUMS"
    old_page = b"# Recovering etcd of prod\n\n## 1. What you need\n"
    digests = (hashlib.sha256(body).hexdigest() for body in (page.read_bytes(), old_page))
    sums.write_text(sums.read_text().replace(*digests))
    page.write_bytes(old_page)

    assert worst_result([*check_files(world.kit, ())]) is PASSED
    assert world.check()["members"].result is PASSED


def test_worst_answer_decides_and_what_was_left_out_decides_nothing() -> None:
    answers = [KitCheck("a", result, "") for result in (PASSED, LEFT_OUT, WARNING, FAILED, WARNING)]

    assert [worst_result(answers[:count]) for count in (2, 3, 5)] == [PASSED, WARNING, FAILED]
