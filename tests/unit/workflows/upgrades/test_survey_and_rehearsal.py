"""Before an upgrade: what nodes tell, and what a rehearsal makes of an etcd that starts on a copy, ends, or stalls."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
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
from etcd_dr.ports.control_plane import TalosNode
from etcd_dr.ports.programs import StartProgress
from etcd_dr.workflows.upgrades.rehearse import RehearsalPorts, rehearse_copy
from etcd_dr.workflows.upgrades.survey import survey_members, survey_talos_nodes, with_uninspected_members
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_programs import FakePrograms
from fakes.local_files import FakeScratch
from fakes.observations import healthy, member_id
from fakes.talos import FakeFleet
from fakes.toolset import GivenToolset

ELECTS = '{"msg":"1 is starting a new election at term 5"}'
ORIGINAL = EtcdDatabase.of_keys(5).to_bytes()
WAITS = StartProgress(100, 100, has_leader=False)
SERVES = StartProgress(110, 110, has_leader=True, cluster_version="3.7.0")


@dataclass
class Start:
    """Implements ports.programs.IsolatedMember. `now` is how far it is."""

    now: StartProgress | None = None
    lines: Sequence[str] = ()
    exit_status: int | None = None
    overridden_settings: Sequence[str] = ("data-dir",)

    def progress(self) -> StartProgress | None:
        return self.now

    def log(self) -> Sequence[str]:
        return self.lines


@dataclass
class Machine:
    """Implements IsolatedHost and ScratchDirectories. `original` is copied, and the new release `leaves` another."""

    directory: Path
    first: Start = field(default_factory=lambda: Start(WAITS, [ELECTS]))
    alone: Start = field(default_factory=lambda: Start(SERVES))
    original: bytes = ORIGINAL
    leaves: bytes = ORIGINAL
    clock: FakeClock = field(default_factory=FakeClock)
    forced: list[bool] = field(default_factory=list)
    left_behind: tuple[str, ...] = ()

    @contextmanager
    def run(
        self, program: Path, data_dir: Path, settings: SettingsBySource, *, force_new_cluster: bool
    ) -> Iterator[Start]:
        self.forced.append(force_new_cluster)
        if force_new_cluster:
            (data_dir / "member/snap/db").write_bytes(self.leaves)
        yield self.alone if force_new_cluster else self.first

    @contextmanager
    def open(self, *, expected_bytes: int) -> Iterator[Path]:
        yield self.directory

    def sweep(self) -> tuple[str, ...]:
        swept, self.left_behind = self.left_behind, ()
        return swept

    def rehearse(
        self, *, settings: SettingsBySource | None = None, programs: Sequence[str] = ("3.7.4",)
    ) -> UpgradeRehearsal:
        ports = RehearsalPorts(
            fake_context(clock=self.clock), self.clock.advance, FakePrograms(etcd=programs), self, self
        )
        return rehearse_copy(
            UpgradeTarget((3, 7)),
            self._copy,
            settings=settings or SettingsBySource(flags={"name": "m1"}),
            running=EtcdVersion(3, 6, 17),
            expected_bytes=1,
            cluster="prod",
            source="member m1",
            dependencies=ports,
            deadline=60,
        )

    def _copy(self, into: Path) -> int:
        (into / "member/snap/db").parent.mkdir(parents=True)
        return (into / "member/snap/db").write_bytes(self.original)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def results(rehearsal: UpgradeRehearsal) -> dict[str, bool | None]:
    return {step.name: step.passed for step in rehearsal.steps}


def test_release_that_starts_serves_and_keeps_the_data_passes(machine: Machine) -> None:
    """First with everything that its node has, and then alone, because a copy has no quorum."""
    machine.left_behind = ("etcd-dr-room-0123456789abcdef",)

    found = machine.rehearse(settings=SettingsBySource(config={"experimental-corrupt-check-time": "1800000000000"}))

    assert results(found) == {"copy": True, "start": True, "serve": True, "data": True}
    assert (found.passed, found.release, found.replaced_settings) == (True, "3.7.4", ("data-dir",))
    assert machine.forced == [False, True]
    assert len(found.warnings) == 1, "a setting is off without a word"
    assert machine.left_behind == (), "what a killed rehearsal left holds every Secret"


@pytest.mark.parametrize(
    ("bent", "fails_at", "detail"),
    [
        pytest.param(
            {"first": Start(None, ["panic: v2 WAL"], exit_status=2)},
            "start",
            "v2 WAL",
            id="what ends is not started alone",
        ),
        pytest.param({"first": Start()}, "start", "", id="it tells nothing"),
        pytest.param(
            {"first": Start(StartProgress(50, 100, has_leader=False), [ELECTS])}, "start", "", id="it applies no more"
        ),
        pytest.param({"first": Start(WAITS)}, None, "", id="a learner is still, and holds no election"),
        pytest.param(
            {"alone": Start(replace(SERVES, cluster_version="3.6.0"))},
            "serve",
            "3.6.0",
            id="the cluster version does not rise",
        ),
        pytest.param(
            {"leaves": EtcdDatabase.of_keys(5, value_bytes=9).to_bytes()}, "data", "", id="the release alters a key"
        ),
        pytest.param({"leaves": ORIGINAL[:9000]}, "data", "", id="the release damages the database"),
    ],
)
def test_rehearsal_ends_in_time(tmp_path: Path, bent: dict[str, Any], fails_at: str | None, detail: str) -> None:
    machine, steps = Machine(tmp_path, **bent), ["copy", "start", "serve", "data"]
    began = machine.clock.monotonic()

    found = machine.rehearse()

    assert results(found) == {step: step != fails_at for step in steps[: steps.index(fails_at or "data") + 1]}
    assert detail in found.steps[-1].detail
    assert machine.clock.monotonic() - began < 65


def test_damaged_database_is_told_by_its_own_name(machine: Machine) -> None:
    """The copy is gone by then. No release is started on it."""
    machine.original = machine.original[:9000]

    with pytest.raises(SnapshotDamaged) as raised:
        machine.rehearse()

    assert raised.value.subject == "member m1"
    assert str(machine.directory) not in str(raised.value.next_step)
    assert machine.forced == []


def test_settings_that_are_not_known_were_not_tried(machine: Machine) -> None:
    """A data directory alone has none."""
    unknown = machine.rehearse(settings=SettingsBySource())

    assert "settings" not in unknown.steps[1].detail
    assert "settings" in unknown.limitations


def test_missing_release_is_told_with_those_that_are_there(machine: Machine) -> None:
    with pytest.raises(ToolMissing, match=r"3\.6\.17"):
        machine.rehearse(programs=["3.6.17"])
    assert machine.forced == []


M1, M2, M3 = map(member_id, ("m1", "m2", "m3"))
CLUSTER = ClusterCheck(healthy(3), snapshots=None, platform="systemd")
READ = MemberRecords(M1, read_errors={LOG: "it was not asked for"})


@pytest.mark.parametrize("node", ["m2", "M2", "m2.example", "root@m2.example", "m2.example:50000"])
def test_member_has_the_reason_of_its_own_node(node: str) -> None:
    found = with_uninspected_members({M1: MemberUpgradeFacts("", records=READ)}, CLUSTER, {node: "no connection"})

    assert set(found) == {M1, M2, M3}
    assert found[M1].records == READ
    assert set(found[M2].uninspected) == {DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS}
    assert "no connection" in found[M2].uninspected[LOG]
    assert "no connection" not in found[M3].uninspected[LOG]


def test_member_of_which_nothing_was_read_cannot_be_copied() -> None:
    unread = dict.fromkeys((DATABASE, RAFT_SNAPSHOT, LOG), "no answer in time")
    member = MemberUpgradeFacts("", records=MemberRecords(M1, read_errors=unread), uninspected={SETTINGS: "no"})

    found = with_uninspected_members({M1: member}, CLUSTER, {})[M1]

    assert (found.records, found.uninspected) == (None, {**unread, SETTINGS: "no"})


def _refuse(_node: TalosNode, _member_id: int | None, _left: Callable[[], float]) -> MemberRecords:
    raise AccessDenied("Read needs the role os:admin")


def _read(_node: TalosNode, member_id: int | None, _left: Callable[[], float]) -> MemberRecords:
    return MemberRecords(member_id or M2)


def test_files_of_a_talos_node_tell_whose_they_are() -> None:
    """Its address may be none that the member advertises."""
    found, failures = survey_talos_nodes(FakeFleet(1), CLUSTER, read=_read, clock=FakeClock(), deadline=5.0)

    assert {id_: node.node for id_, node in found.items()} == {M2: "10.0.0.1:50000"}
    assert failures == {}


def test_talos_node_that_tells_nothing_has_its_reason() -> None:
    fleet = FakeFleet(2)
    fleet["10.0.0.2:50000"].is_off = True

    found, failures = survey_talos_nodes(fleet, CLUSTER, read=_refuse, clock=FakeClock(), deadline=5.0)

    assert found == {}
    assert failures == {"10.0.0.1:50000": "Read needs the role os:admin", "10.0.0.2:50000": "connection refused"}


class _Stopped:
    """A connector that is asked once the user pressed Ctrl-C."""

    def connect(self, _endpoint: str) -> Any:
        raise Cancelled("stopped on request (SIGINT)")


def test_request_to_stop_ends_the_look_at_databases(tmp_path: Path) -> None:
    """It is no reason why a database could not be seen. What a killed check left is removed before."""
    scratch = FakeScratch(tmp_path)
    scratch.stale = ("etcd-dr-scratch-0123456789abcdef",)
    ports: Any = GivenToolset(scratch=scratch, connector=_Stopped())  # type: ignore[arg-type]  # it never connects

    with pytest.raises(Cancelled):
        survey_members(CLUSTER, {}, dependencies=ports)

    assert (scratch.stale, scratch.left_behind) == ((), [])
