"""Rehearsing an upgrade on a copy of a member, and collecting upgrade facts from the nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import SETTINGS, MemberUpgradeFacts
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT, MemberRecords
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.releases import UpgradeTarget
from etcd_dr.domain.upgrades.rehearsal import UpgradeRehearsal
from etcd_dr.errors import AccessDenied, Cancelled, SnapshotDamaged, ToolMissing
from etcd_dr.ports.rehearsal import StartProgress
from etcd_dr.ports.talos import TalosNode
from etcd_dr.workflows.talos.upgrade_survey import survey_talos_nodes
from etcd_dr.workflows.upgrades.rehearsal import RehearsalPorts, rehearse_copy
from etcd_dr.workflows.upgrades.survey import survey_members, with_uninspected_members
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_programs import FakePrograms
from fakes.local_files import FakeScratch
from fakes.observations import healthy, member_id
from fakes.talos import FakeFleet
from fakes.toolset import FakeToolset

ELECTION_LINE = '{"msg":"1 is starting a new election at term 5"}'
DATABASE_BYTES = EtcdDatabase.with_keys(5).to_bytes()
WAITING_FOR_LEADER = StartProgress(100, 100, has_leader=False)
SERVING = StartProgress(110, 110, has_leader=True, cluster_version="3.7.0")
DEADLINE_SECONDS = 60


@dataclass
class FakeIsolatedMember:
    """A ports.rehearsal.IsolatedMember whose state never changes."""

    state: StartProgress | None = None
    lines: Sequence[str] = ()
    exit_status: int | None = None
    overridden_settings: Sequence[str] = ("data-dir",)

    def progress(self) -> StartProgress | None:
        return self.state

    def log(self) -> Sequence[str]:
        return self.lines


class FakeHost:
    """Implements IsolatedHost and ScratchDirectories.

    A rehearsal starts the copy twice: first with its node's settings, and then with --force-new-cluster, because a copy
    has no quorum.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.first_start = FakeIsolatedMember(WAITING_FOR_LEADER, [ELECTION_LINE])
        self.forced_start = FakeIsolatedMember(SERVING)
        self.upgraded_database = DATABASE_BYTES
        self.force_new_cluster_flags: list[bool] = []

    @contextmanager
    def run(
        self, program: Path, data_dir: Path, settings: SettingsBySource, *, force_new_cluster: bool
    ) -> Iterator[FakeIsolatedMember]:
        self.force_new_cluster_flags.append(force_new_cluster)
        if force_new_cluster:
            (data_dir / "member/snap/db").write_bytes(self.upgraded_database)
        yield self.forced_start if force_new_cluster else self.first_start

    @contextmanager
    def open(self, *, expected_bytes: int) -> Iterator[Path]:
        yield self.directory


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost(tmp_path)


def rehearse(
    host: FakeHost,
    *,
    database: bytes = DATABASE_BYTES,
    settings: SettingsBySource | None = None,
    installed_versions: Sequence[str] = ("3.7.4",),
) -> UpgradeRehearsal:
    """Rehearse an upgrade from 3.6.17 to 3.7, and check that the rehearsal respects its deadline."""

    def copy_member(destination: Path) -> int:
        (destination / "member/snap").mkdir(parents=True)
        return (destination / "member/snap/db").write_bytes(database)

    clock = FakeClock()
    ports = RehearsalPorts(fake_context(clock=clock), clock.advance, FakePrograms(etcd=installed_versions), host, host)
    started_at = clock.monotonic()
    rehearsal = rehearse_copy(
        UpgradeTarget((3, 7)),
        copy_member,
        settings=settings or SettingsBySource(flags={"name": "m1"}),
        running=EtcdVersion(3, 6, 17),
        expected_bytes=1,
        cluster="prod",
        source="member m1",
        dependencies=ports,
        deadline=DEADLINE_SECONDS,
    )
    assert clock.monotonic() - started_at < DEADLINE_SECONDS + 5
    return rehearsal


def step_results(rehearsal: UpgradeRehearsal) -> dict[str, bool | None]:
    return {step.name: step.passed for step in rehearsal.steps}


def test_passes_if_the_release_starts_serves_and_preserves_the_data(host: FakeHost) -> None:
    rehearsal = rehearse(host, settings=SettingsBySource(config={"experimental-corrupt-check-time": "1800000000000"}))

    assert step_results(rehearsal) == {"copy": True, "start": True, "serve": True, "data": True}
    assert rehearsal.passed
    assert rehearsal.release == "3.7.4"
    assert rehearsal.replaced_settings == ("data-dir",)
    assert host.force_new_cluster_flags == [False, True]
    assert len(rehearsal.warnings) == 1, "etcd 3.7 ignores the setting without logging it"


def test_stops_if_the_first_start_crashes(host: FakeHost) -> None:
    host.first_start = FakeIsolatedMember(lines=["panic: v2 WAL"], exit_status=2)

    rehearsal = rehearse(host)

    assert step_results(rehearsal) == {"copy": True, "start": False}
    assert "v2 WAL" in rehearsal.steps[-1].detail


def test_fails_if_the_member_never_reports_progress(host: FakeHost) -> None:
    host.first_start = FakeIsolatedMember(state=None)

    assert step_results(rehearse(host)) == {"copy": True, "start": False}


def test_fails_if_the_member_stops_applying_entries(host: FakeHost) -> None:
    host.first_start.state = StartProgress(50, 100, has_leader=False)

    assert step_results(rehearse(host)) == {"copy": True, "start": False}


def test_passes_for_a_learner_that_never_starts_an_election(host: FakeHost) -> None:
    host.first_start.lines = []

    assert step_results(rehearse(host)) == {"copy": True, "start": True, "serve": True, "data": True}


def test_fails_if_the_cluster_version_is_not_upgraded(host: FakeHost) -> None:
    host.forced_start.state = replace(SERVING, cluster_version="3.6.0")

    rehearsal = rehearse(host)

    assert step_results(rehearsal) == {"copy": True, "start": True, "serve": False}
    assert "3.6.0" in rehearsal.steps[-1].detail


@pytest.mark.parametrize(
    "database",
    [
        pytest.param(EtcdDatabase.with_keys(5, value_bytes=9).to_bytes(), id="changed values"),
        pytest.param(DATABASE_BYTES[:9000], id="truncated database"),
    ],
)
def test_fails_if_the_release_alters_the_data(host: FakeHost, database: bytes) -> None:
    host.upgraded_database = database

    assert step_results(rehearse(host)) == {"copy": True, "start": True, "serve": True, "data": False}


def test_error_for_a_damaged_database_refers_to_the_member_instead_of_the_copy(host: FakeHost) -> None:
    """The copy no longer exists when the user reads the error."""
    with pytest.raises(SnapshotDamaged) as raised:
        rehearse(host, database=DATABASE_BYTES[:9000])

    assert raised.value.subject == "member m1"
    assert str(host.directory) not in str(raised.value.next_step)
    assert host.force_new_cluster_flags == [], "etcd must not be started"


def test_reports_unknown_settings_as_a_limitation(host: FakeHost) -> None:
    """The settings are unknown if the source is only a data directory."""
    rehearsal = rehearse(host, settings=SettingsBySource())

    assert "settings" not in rehearsal.steps[1].detail
    assert "settings" in rehearsal.limitations


def test_error_for_a_missing_release_lists_the_installed_releases(host: FakeHost) -> None:
    with pytest.raises(ToolMissing, match=r"3\.6\.17"):
        rehearse(host, installed_versions=["3.6.17"])

    assert host.force_new_cluster_flags == [], "etcd must not be started"


M1, M2, M3 = map(member_id, ("m1", "m2", "m3"))
CLUSTER = ClusterCheck(healthy(3), snapshots=None, platform="systemd")
M1_RECORDS = MemberRecords(M1, read_errors={LOG: "not requested"})


@pytest.mark.parametrize("node", ["m2", "M2", "m2.example", "root@m2.example", "m2.example:50000"])
def test_attributes_a_node_failure_only_to_the_member_on_that_node(node: str) -> None:
    members = with_uninspected_members(
        {M1: MemberUpgradeFacts("", records=M1_RECORDS)}, CLUSTER, {node: "no connection"}
    )

    assert set(members) == {M1, M2, M3}
    assert members[M1].records == M1_RECORDS
    assert set(members[M2].uninspected) == {DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS}
    assert "no connection" in members[M2].uninspected[LOG]
    assert "no connection" not in members[M3].uninspected[LOG]


def test_member_without_any_readable_file_counts_as_uninspected() -> None:
    unread = dict.fromkeys((DATABASE, RAFT_SNAPSHOT, LOG), "timed out")
    member = MemberUpgradeFacts("", records=MemberRecords(M1, read_errors=unread), uninspected={SETTINGS: "no"})

    result = with_uninspected_members({M1: member}, CLUSTER, {})[M1]

    assert result.records is None
    assert result.uninspected == {**unread, SETTINGS: "no"}


def deny_access(_node: TalosNode, _member_id: int | None, _remaining_seconds: Callable[[], float]) -> MemberRecords:
    raise AccessDenied("Read needs the role os:admin")


def read_records(_node: TalosNode, member_id: int | None, _remaining_seconds: Callable[[], float]) -> MemberRecords:
    return MemberRecords(member_id or M2)


def test_identifies_the_member_on_a_talos_node_from_its_files() -> None:
    """The node's address may differ from the addresses that the member advertises."""
    members, failures = survey_talos_nodes(FakeFleet(1), CLUSTER, read=read_records, clock=FakeClock(), deadline=5.0)

    assert {id_: node.node for id_, node in members.items()} == {M2: "10.0.0.1:50000"}
    assert failures == {}


def test_reports_why_a_talos_node_could_not_be_inspected() -> None:
    fleet = FakeFleet(2)
    fleet["10.0.0.2:50000"].is_off = True

    members, failures = survey_talos_nodes(fleet, CLUSTER, read=deny_access, clock=FakeClock(), deadline=5.0)

    assert members == {}
    assert failures == {"10.0.0.1:50000": "Read needs the role os:admin", "10.0.0.2:50000": "connection refused"}


class CancelledConnector:
    """Behaves like a connector after the user has pressed Ctrl-C."""

    def connect(self, _endpoint: str) -> Any:
        raise Cancelled("stopped on request (SIGINT)")


def test_cancellation_stops_the_survey_and_leaves_no_scratch_files(tmp_path: Path) -> None:
    """Cancellation must not be recorded as a read error."""
    scratch = FakeScratch(tmp_path)
    ports: Any = FakeToolset(scratch=scratch, connector=CancelledConnector())  # type: ignore[arg-type]

    with pytest.raises(Cancelled):
        survey_members(CLUSTER, {}, dependencies=ports)

    assert scratch.leftover_files == []
