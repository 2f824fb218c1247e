"""The contents of the break-glass kit, and the checks of `recover kit check`."""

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
from etcd_dr.documents.kit import CheckResult
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.readiness.kit import KitArchive, KitFacts, KitFile
from etcd_dr.domain.readiness.recovery_page import render_recovery_page
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys, needed_keys
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError, NodeUnreachable, StoreMisconfigured, StoreUnreachable, ToolFailed, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.ports.programs import StartedProgram
from etcd_dr.workflows.journal.lock import lock_key
from etcd_dr.workflows.nodes.access import check_node_access
from etcd_dr.workflows.readiness.kit import KitPorts, check_files, check_kit, create_kit
from fakes.changes import RecordedLog
from fakes.clock import START_TIME
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.control_plane import FakeControlPlane
from fakes.member_host import FakeMemberHost
from fakes.restorer import FakeRestorer
from real.peers.age_plugin import bech32


class FakeProgram:
    """A PackedProgram that reports `version` when it is started, or raises `fault`."""

    archive = KitArchive("etcd-dr-0.1.0-linux-amd64.tar.gz", ("3.5",), 1000)

    def __init__(self) -> None:
        self.version = "0.1.0"
        self.restorer = FakeRestorer()
        self.config_error = ""
        self.fault: EtcdDrError | None = None

    def pack(self, write: Callable[[bytes], object]) -> None:
        write(b"half of it, ")
        write(b"and the rest")

    @contextmanager
    def started(self, file: Path, archive: KitArchive) -> Iterator[StartedProgram]:
        assert file.read_bytes() == b"half of it, and the rest"
        if self.fault is not None:
            raise self.fault
        yield StartedProgram(self.version, self.restorer, lambda _: self.config_error)


class KitChecker:
    """Checks a kit against fake tools, nodes and keys. Change an attribute to simulate a problem."""

    def __init__(self, env: FakeEnvironment, kit: Path) -> None:
        self._env = env
        self._kit = kit
        self.restorer = FakeRestorer()
        self.host = FakeMemberHost()
        self.program = FakeProgram()
        self.control_plane: FakeControlPlane | None = FakeControlPlane.of("cp1", "cp2")
        self.snapshot_interval: timedelta | None = None
        self._available_keys = NO_KEYS

    def set_identities(self, identities: list[str], *, next_recipients: tuple[str, ...] = ()) -> None:
        """Set the available private keys, and the recipients that are configured for future snapshots."""
        self._env.decoder = FakeDecoder(identities=tuple(identities))
        self._available_keys = AvailableKeys(frozenset(identities), next_recipients=frozenset(next_recipients))

    def run(self) -> dict[str, Finding]:
        """Return the checks by name."""
        ports = KitPorts(
            archive=self._env.archive,
            decoder=lambda: self._env.decoder,
            restorer=self.restorer,
            host=self.host,
            start_program=self.program.started,
            check_nodes=lambda: check_node_access(self.control_plane) if self.control_plane else (),
            interval=self.snapshot_interval,
            available_keys=self._available_keys,
        )
        checks = {check.code: check for check in check_kit(self._kit, ports=ports)}
        assert "restore tool" in checks, "the tools must be checked even if other checks fail"
        assert not any(NodeUnreachable.__name__ in check.summary for check in checks.values())
        return checks


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=10)


@pytest.fixture
def snapshot(env: FakeEnvironment) -> Snapshot:
    """A verified snapshot that is encrypted for age1alice."""
    return env.take_snapshot().snapshot


@pytest.fixture
def facts(snapshot: Snapshot) -> KitFacts:
    return KitFacts(
        cluster="prod",
        store_url="s3://bucket/backups/v1/prod/",
        store_argument="'s3://bucket/backups/v1/prod/?endpoint=https://s3.example'",
        created_at=START_TIME,
        created_by="test",
        tool_version="1.0",
        recipients=("age1alice",),
        is_encrypted=True,
        files=(KitFile("etcd.key", "/etc/etcd-dr/client.key"),),
        server_version="3.5.30",
        snapshot_id=str(snapshot.id),
        topology=snapshot.manifest.topology,
    )


@pytest.fixture
def kit(facts: KitFacts, tmp_path: Path) -> Path:
    """The directory of a kit that includes a program archive."""
    create_kit(facts, "clusters: []\n", tmp_path / "kit", sink=AtomicFileSink(), program=FakeProgram())
    return tmp_path / "kit"


@pytest.fixture
def checker(env: FakeEnvironment, kit: Path) -> KitChecker:
    return KitChecker(env, kit)


@contextmanager
def edit_kit_json(kit: Path) -> Iterator[dict[str, object]]:
    document = json.loads((kit / "kit.json").read_text())
    yield document
    (kit / "kit.json").write_text(json.dumps(document))


def write_recovery_lock(env: FakeEnvironment) -> None:
    lock = RecoveryLock(recovery_id="r1", by="ada@bastion", place="/state", since=START_TIME)
    env.store.add_object(lock_key(env.layout), canonical_json(lock))


def record_changes(env: FakeEnvironment, snapshot: Snapshot) -> None:
    log = RecordedLog(env.archive, snapshot, env.database, encoder=env.encoder)
    env.clock.advance(60)
    log.store(until=env.clock.now())


def test_complete_kit_passes_all_checks_except_the_drill_and_writes_nothing(
    env: FakeEnvironment, checker: KitChecker
) -> None:
    before = list(env.store.list(""))

    checks = checker.run()

    assert {name for name, check in checks.items() if check.severity is not Severity.OK} == {"drill"}
    assert {"store", "key", "restore tool", "etcd for drills", "members", "node cp1", "node cp2"} < set(checks)
    assert not {"other recoveries", "log of changes"} & set(checks)
    assert list(env.store.list("")) == before


def test_fails_if_the_store_is_unreachable(env: FakeEnvironment, checker: KitChecker) -> None:
    env.store.fail("list", StoreUnreachable("no route"), times=9)

    assert checker.run()["store"].severity is Severity.CRITICAL


def test_warns_if_the_store_is_read_only(env: FakeEnvironment, checker: KitChecker) -> None:
    env.store.fail("guarantees", StoreMisconfigured("read-only"))

    assert checker.run()["lock"].severity is Severity.WARNING


def test_fails_without_a_private_key(checker: KitChecker) -> None:
    checker.set_identities([])

    assert checker.run()["key"].severity is Severity.CRITICAL


def test_reports_a_wrong_key_only_once(checker: KitChecker) -> None:
    checker.set_identities(["age1bob"])

    checks = checker.run()

    assert checks["key"].severity is Severity.CRITICAL
    assert "all snapshots" not in checks


def test_omits_the_check_of_all_snapshots_if_only_one_exists(checker: KitChecker) -> None:
    checker.set_identities(["age1alice"])

    assert "all snapshots" not in checker.run()


def test_passes_if_the_key_decrypts_all_snapshots(env: FakeEnvironment, checker: KitChecker) -> None:
    checker.set_identities(["age1alice"])
    env.take_snapshot()

    assert checker.run()["all snapshots"].severity is Severity.OK


def test_warns_if_older_snapshots_need_a_rotated_key(env: FakeEnvironment, checker: KitChecker) -> None:
    env.encoder = FakeEncoder(recipients=("age1bob",))
    checker.set_identities(["age1bob"])
    env.take_snapshot()

    checks = checker.run()

    assert checks["key"].severity is Severity.OK
    assert checks["all snapshots"].severity is Severity.WARNING
    assert "age1alice" in checks["all snapshots"].summary


def test_reports_an_unavailable_key_for_future_snapshots(env: FakeEnvironment, checker: KitChecker) -> None:
    env.take_snapshot()
    checker.set_identities(["age1alice"], next_recipients=("age1bob",))

    assert "age1bob, which is not available" in checker.run()["all snapshots"].summary


def test_warns_if_only_the_archive_has_a_matching_etcdutl(checker: KitChecker) -> None:
    checker.restorer.versions = [EtcdVersion(3, 6, 1)]

    assert checker.run()["restore tool"].severity is Severity.WARNING


def test_fails_without_any_etcdutl(kit: Path, checker: KitChecker) -> None:
    checker.restorer.versions = []
    (kit / FakeProgram.archive.name).unlink()

    assert checker.run()["restore tool"].severity is Severity.CRITICAL


def test_warns_if_etcd_is_not_installed(checker: KitChecker) -> None:
    checker.host.versions = []

    assert checker.run()["etcd for drills"].severity is Severity.WARNING


@pytest.mark.parametrize(
    ("age", "interval", "expected"),
    [
        pytest.param(timedelta(hours=5), None, Severity.OK, id="five hours without a schedule"),
        pytest.param(timedelta(hours=5), timedelta(hours=2), Severity.WARNING, id="missed scheduled snapshots"),
        pytest.param(timedelta(days=1, seconds=1), None, Severity.WARNING, id="over a day without a schedule"),
    ],
)
def test_snapshot_age_limit_depends_on_the_schedule(
    env: FakeEnvironment, checker: KitChecker, age: timedelta, interval: timedelta | None, expected: Severity
) -> None:
    env.clock.advance(age.total_seconds())
    checker.snapshot_interval = interval

    assert checker.run()["snapshot age"].severity is expected


def test_warns_if_the_newest_snapshot_is_damaged(env: FakeEnvironment, checker: KitChecker) -> None:
    newest = env.take_snapshot().snapshot
    env.store.delete(env.layout.data(newest.id))

    checks = checker.run()

    assert checks["newest snapshot"].severity is Severity.WARNING
    assert checks["store"].severity is Severity.OK
    assert checks["key"].severity is Severity.OK


def test_fails_if_a_node_denies_access(checker: KitChecker) -> None:
    checker.control_plane.node("cp2").deny()

    assert checker.run()["node cp2"].severity is Severity.CRITICAL


def test_checks_the_other_nodes_if_one_is_unreachable(checker: KitChecker) -> None:
    checker.control_plane.node("cp1").drop_connection("inspect")

    checks = checker.run()

    assert checks["node cp1"].severity is Severity.CRITICAL
    assert checks["node cp2"].severity is Severity.OK


def test_warns_if_node_access_is_not_configured(checker: KitChecker) -> None:
    checker.control_plane = None

    assert checker.run()["nodes"].severity is Severity.WARNING


def test_warns_if_the_members_changed_after_the_kit_was_created(kit: Path, checker: KitChecker) -> None:
    with edit_kit_json(kit) as document:
        document["peer_urls"] = ["https://old:2380"]

    assert checker.run()["members"].severity is Severity.WARNING


def test_warns_if_the_archive_is_missing(kit: Path, checker: KitChecker) -> None:
    (kit / FakeProgram.archive.name).unlink()

    assert checker.run()["archive"].severity is Severity.WARNING


def test_warns_if_the_archive_is_damaged(kit: Path, checker: KitChecker) -> None:
    (kit / FakeProgram.archive.name).write_text("half")

    assert checker.run()["archive"].severity is Severity.WARNING


def test_warns_if_the_archive_is_for_another_architecture(checker: KitChecker) -> None:
    checker.program.fault = ToolFailed("is for arm64")

    assert checker.run()["archive"].severity is Severity.WARNING


def test_warns_if_the_archive_has_an_older_version(checker: KitChecker) -> None:
    checker.program.version = "0.0.9"

    assert checker.run()["archive"].severity is Severity.WARNING


def test_warns_if_the_archive_cannot_read_the_configuration(checker: KitChecker) -> None:
    """An earlier build can have the same version number, but not know the current names of the settings."""
    checker.program.config_error = "clusters.prod.change_log: is not a known key"

    check = checker.run()["archive"]

    assert check.severity is Severity.WARNING
    assert "change_log" in check.summary


def test_warns_if_the_archive_has_no_matching_etcdutl(checker: KitChecker) -> None:
    checker.program.restorer.versions = [EtcdVersion(3, 6, 1)]

    assert checker.run()["archive"].severity is Severity.WARNING


def test_skips_the_archive_if_the_kit_was_created_without_one(kit: Path, checker: KitChecker) -> None:
    with edit_kit_json(kit) as document:
        document["archive"] = None

    check = checker.run()["archive"]

    assert check.severity is Severity.INFO
    assert "--archive FILE" in check.next_step


def test_skips_the_archive_for_a_kit_from_an_earlier_release(kit: Path, checker: KitChecker) -> None:
    with edit_kit_json(kit) as document:
        del document["archive"]

    assert checker.run()["archive"].severity is Severity.INFO


@pytest.mark.parametrize(
    ("decrypted", "expected"),
    [pytest.param(5, Severity.OK, id="all"), pytest.param(0, Severity.WARNING, id="none")],
)
def test_reports_whether_the_key_file_decrypts_the_secrets(
    env: FakeEnvironment, snapshot: Snapshot, checker: KitChecker, decrypted: int, expected: Severity
) -> None:
    trial = KeyFileTrial(name="cp1/etc/kubernetes/enc/enc.yaml", tried=5, opened=decrypted)
    env.store.add_object(
        env.layout.manifest(snapshot.id), canonical_json(snapshot.manifest.replace(key_files=(trial,)))
    )

    assert checker.run()["encrypted Secrets"].severity is expected


def test_warns_about_an_unfinished_recovery(env: FakeEnvironment, checker: KitChecker) -> None:
    write_recovery_lock(env)

    check = checker.run()["other recoveries"]

    assert check.severity is Severity.WARNING
    assert "etcd-dr recover status r1" in check.next_step


def test_passes_if_the_change_log_can_be_decrypted(
    env: FakeEnvironment, snapshot: Snapshot, checker: KitChecker
) -> None:
    record_changes(env, snapshot)

    assert checker.run()["log of changes"].severity is Severity.OK


def test_warns_if_the_change_log_cannot_be_decrypted(
    env: FakeEnvironment, snapshot: Snapshot, checker: KitChecker
) -> None:
    record_changes(env, snapshot)
    checker.set_identities(["age1bob"])

    assert checker.run()["log of changes"].severity is Severity.WARNING


def test_checksum_file_has_the_format_of_sha256sum(kit: Path) -> None:
    names = ("etcd-dr.yaml", "RECOVER.md", "kit.json", FakeProgram.archive.name)

    lines = (kit / "SHA256SUMS").read_text().splitlines()

    assert set(lines) == {f"{hashlib.sha256((kit / name).read_bytes()).hexdigest()}  {name}" for name in names}
    assert next(check_files(kit, ())).severity is Severity.OK


def test_reports_modified_and_missing_files(kit: Path, tmp_path: Path) -> None:
    (kit / "etcd-dr.yaml").write_text("clusters: [] # changed")

    checksums, files = check_files(kit, (("etcd.key", tmp_path / "missing.key"),))

    assert checksums.severity is Severity.WARNING
    assert files.severity is Severity.CRITICAL
    assert "missing.key (etcd.key)" in files.summary


def test_does_not_overwrite_an_existing_kit(facts: KitFacts, kit: Path) -> None:
    with pytest.raises(UsageError):
        create_kit(facts, "", kit, sink=AtomicFileSink())


def render_page(facts: KitFacts) -> str:
    page = render_recovery_page(facts)
    assert page.count("```") % 2 == 0, "a code block is not closed"
    return page


def test_page_omits_features_that_are_not_used(facts: KitFacts) -> None:
    page = render_page(facts)

    assert "tar -xf" not in page
    assert "age-plugin" not in page
    assert "--at" not in page


def test_page_quotes_values_from_the_store(facts: KitFacts) -> None:
    member = TopologyMember(id="1", name="m1'; rm -rf /;'\n", peer_urls=("https://a",), client_urls=("|`x`",))

    page = render_page(replace(facts, topology=(member,)))

    assert "--name " + shlex.quote("m1'; rm -rf /;'") in page
    assert "rm -rf /;\n" not in page


def test_page_for_k3s_mentions_the_token_before_the_reset_command(facts: KitFacts) -> None:
    page = render_page(replace(facts, server=DistributionServer(K3S)))

    assert page.index("`/var/lib/rancher/k3s/server/token`") < page.index("k3s server --cluster-reset --etcd-s3=false")
    assert "--data-dir NEW-DIRECTORY" not in page


def test_page_for_etcd_3_4_23_uses_etcdctl_without_a_revision_bump(facts: KitFacts) -> None:
    page = render_page(replace(facts, server_version="3.4.23"))

    assert "ETCDCTL_API=3 etcdctl snapshot restore" in page
    assert "--bump-revision" not in page


@pytest.mark.parametrize(
    ("platform", "command"),
    [pytest.param("talos", "talosctl", id="Talos"), pytest.param("k3s", "k3s server --cluster-reset", id="k3s")],
)
def test_page_bumps_the_revision_before_the_platform_restores(facts: KitFacts, platform: str, command: str) -> None:
    page = render_page(replace(facts, platform=platform))

    assert page.index("--mark-compacted") < page.index(command)
    assert "--initial-cluster" not in page


def test_page_lists_the_programs_that_the_keys_require(facts: KitFacts) -> None:
    recipients = (bech32("age1yubikey", bytes(33)), bech32("age1pq", bytes(1216)))

    page = render_page(replace(facts, recipients=recipients))

    assert "- `age` 1.3 or later and `age-plugin-yubikey` on PATH" in page


def test_page_lists_the_key_for_future_snapshots(facts: KitFacts) -> None:
    assert "`age1carol`" in render_page(replace(facts, next_recipients=("age1carol",)))


def test_page_starts_by_unpacking_the_archive(kit: Path) -> None:
    """On a new node, all other steps need the archive. It includes the etcd tools, so no download is required."""
    page = (kit / "RECOVER.md").read_text()

    assert page.index("tar -xf etcd-dr-0.1.0-linux-amd64.tar.gz -C /opt") < page.index(
        "etcd-dr recover kit check . --identity"
    )
    assert "github.com/etcd-io/etcd/releases" not in page


def test_page_covers_older_keys_and_point_in_time_recovery(facts: KitFacts, snapshot: Snapshot, tmp_path: Path) -> None:
    older_keys = needed_keys((snapshot,), in_use=frozenset({"age1bob"}))
    facts = replace(facts, recipients=("age1bob",), other_keys=older_keys, covered_until=snapshot.taken_at)
    kit = tmp_path / "kit"

    create_kit(facts, "clusters: []\n", kit, sink=AtomicFileSink(), script=Manual.pitr_script())

    page = (kit / "RECOVER.md").read_text()
    assert "The private key for `age1alice` (required for 1 of 1 snapshot, the newest taken at " in page
    assert "restore --at" in page
    assert "python3 moment.py" in page
    assert "moment.py" in (kit / "SHA256SUMS").read_text()


def test_page_puts_the_commands_of_each_k3s_step_in_a_code_block(facts: KitFacts) -> None:
    server = DistributionServer(K3S)

    page = render_page(replace(facts, server=server))

    blocks = "".join(page.split("```")[1::2])
    commands = [command for step in server.restore_steps() for command in hint_commands(step)]
    assert commands
    assert [command for command in commands if f"\n   {command}\n" not in blocks] == []


def test_kit_whose_page_has_the_wording_of_an_earlier_release_passes(kit: Path, checker: KitChecker) -> None:
    page = kit / "RECOVER.md"
    checksums = kit / "SHA256SUMS"
    old_page = b"# Recovering etcd of prod\n\n## 1. What you need\n"
    digests = (hashlib.sha256(body).hexdigest() for body in (page.read_bytes(), old_page))
    checksums.write_text(checksums.read_text().replace(*digests))
    page.write_bytes(old_page)

    assert CheckResult.worst_of(check_files(kit, ())) is CheckResult.PASSED
    assert checker.run()["members"].severity is Severity.OK


def test_overall_result_is_the_worst_result_and_ignores_skipped_checks() -> None:
    passed = Finding("a", Severity.OK, "")
    skipped = Finding("b", Severity.INFO, "")
    warning = Finding("c", Severity.WARNING, "")
    failed = Finding("d", Severity.CRITICAL, "")

    assert CheckResult.worst_of([passed, skipped]) is CheckResult.PASSED
    assert CheckResult.worst_of([passed, skipped, warning]) is CheckResult.WARNING
    assert CheckResult.worst_of([passed, skipped, warning, failed, warning]) is CheckResult.FAILED
