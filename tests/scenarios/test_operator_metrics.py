"""What a scrape says is what the store and the members say.

A row of SCRAPES gives orders to an OperatorHarness, and names series with their values; None: there is no such series.
"""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from prometheus_client import generate_latest

from builders.command_line import CommandLine
from builders.operator import OperatorHarness, scrape
from etcd_dr.config.cluster import ObjectivesSection
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.changes.recording import RecordingSettings, RecordingState
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from fakes.clock import MORNING
from fakes.codec import FakeEncoder
from rows import bend, rows
from tools.metrics_page import PAGE, render_page

CHART = Path(__file__).parents[2] / "charts" / "etcd-dr" / "files"


@pytest.fixture
def world(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path, keys=100)


STORE_GONE = "controller.refresh; store.faults.is_gone=True; controller.refresh"
SCRAPES = {
    "a proven snapshot is a restorable point": (
        "look_at_schedule",
        {
            "restorable_points": 1,
            "newest_restorable_timestamp_seconds": MORNING.timestamp(),
            "last_success_timestamp_seconds kind=full": MORNING.timestamp(),
            "snapshots level=consistent": 1,
            "hashkv_match": 1,
            "live_keys": 100,
            "schedule_interval_seconds": 3600,
            "recoverable answer=unknown": 0,
        },
    ),
    "an empty store says zero, since an alert on a missing series never fires": (
        "controller.refresh",
        {"last_success_timestamp_seconds kind=full": 0, "restorable_points": 0},
    ),
    "one answer holds, and its reasons are named": (
        "controller.refresh",
        {"recoverable answer=no": 1, "recoverable answer=yes": 0}
        | {"recoverable_reason code=snapshot.none weight=obstacle": 1},
    ),
    "time alone makes a reading old": ("look_at_schedule then_seconds=7200", {"recoverable answer=unknown": 1}),
    "no snapshot, no estimate": ("", {"recovery_estimate_seconds basis=estimate": None}),
    "failed runs are counted": (
        "stop_etcd; look_at_schedule 3",
        {"snapshot_total result=failure": 3, "snapshot_failures_in_a_row": 3},
    ),
    "a good run ends the row of failures": (
        "stop_etcd; look_at_schedule; start_etcd; look_at_schedule",
        {"snapshot_total result=success": 1, "snapshot_failures_in_a_row": 0},
    ),
    "a lost member shows": (
        "cluster.m3.stop; controller.check_health",
        {"member_up member=m3 role=voter": 0, "quorum_verdict verdict=held-without-tolerance": 1}
        | {"healthy_voters": 2, "fault_tolerance": 0},
    ),
    "a store that cannot be read fails a task, and health knows it": (
        f"{STORE_GONE}; controller.check_health",
        {"job_failing task=catalogue": 1, "finding code=store.unreachable severity=warning member=": 1},
    ),
    "a task says so when it goes well again": (
        f"{STORE_GONE}; store.faults.is_gone=False; controller.refresh",
        {"job_failing task=catalogue": 0},
    ),
}


@rows("orders, shown", SCRAPES)
def test_scrape_shows(world: OperatorHarness, orders: str, shown: dict[str, float | None]) -> None:
    assert scrape(bend(world, orders).scope, shown) == shown


def test_damage_found_by_reverification_takes_the_point_away(world: OperatorHarness) -> None:
    world.look_at_schedule(then_seconds=86_400)
    world.store.flip_bit(world.layout.data(world.catalog.snapshots[0].id), offset=1000)

    world.controller.reverify()

    shown = {"restorable_points": 0, "catalog_corrupt_objects": 1, "verification_total result=damaged": 1}
    assert scrape(world.scope, shown) == shown


def test_snapshot_that_differs_from_live_members_is_counted_as_unproven(world: OperatorHarness) -> None:
    world.cluster.hash_of = lambda revision, compact_revision: 7

    world.look_at_schedule()

    shown = {"snapshot_total result=unproven": 1, "hashkv_match": 0, "restorable_points": 0}
    assert scrape(world.scope, shown) == shown


def counted(world: OperatorHarness) -> dict[str, float]:
    """Return every series of a counter or a histogram, as a scrape names it."""
    lines = generate_latest(world.metrics.registry).decode().splitlines()
    series = (line.rpartition(" ") for line in lines if re.match(r"etcd_dr_\w+_(total|bucket|count|sum)\b", line))
    return {name: float(value) for name, _, value in series}


def test_counters_begin_at_zero_and_what_goes_well_adds_no_series(world: OperatorHarness) -> None:
    """`increase()` of a series that appears with its first failure is 0, and so nobody would see that failure."""
    results = {
        "snapshot": ("success", "unproven", "failure"),
        "verification": ("sound", "damaged"),
        "drill": ("passed", "failed", "inconclusive"),
        "retention": ("removed", "refused"),
    }
    named = [f"{name}_total result={result}" for name, each in results.items() for result in each]
    named += ["snapshot_duration_seconds_count", "snapshot_stored_bytes_total"]
    assert scrape(world.scope, named) == dict.fromkeys(named, 0)
    before = counted(world)

    after = counted(bend(world, "look_at_schedule then_seconds=86400; controller.reverify"))

    assert after.keys() == before.keys()
    assert sum(after.values()) > sum(before.values()) == 0


def test_what_alerts_and_dashboards_count_is_there_from_the_start(world: OperatorHarness) -> None:
    """All but errors by code, of which there are too many; the dashboards ask for those in another way."""
    world.metrics.initialize(receiver="oncall")
    files = [file.read_text() for file in CHART.rglob("*") if file.suffix in (".yaml", ".json")]
    asked = {name for text in files for name in re.findall(r"(?:increase|rate)\((etcd_dr_\w+)", text)}

    missing = asked - {series.partition("{")[0] for series in counted(world)}

    assert len(asked) > 8
    assert missing == {"etcd_dr_job_errors_total"}


def test_every_metric_is_documented_and_every_documented_metric_exists(world: OperatorHarness) -> None:
    """docs/reference/metrics.md is what people write alerts from."""
    world.configure(objectives=ObjectivesSection(rpo=timedelta(hours=2), rto=timedelta(minutes=15)))
    Counters(world.metrics.registry, REQUEST_COUNTERS)
    bend(world, "cluster.raise_alarm m1 NOSPACE; look_at_schedule then_seconds=60; controller.check_health")
    suffixes = {"counter": "_total", "info": "_info"}

    exposed = {family.name + suffixes.get(family.type, "") for family in world.metrics.registry.collect()}

    assert exposed == set(re.findall(r"^\| `(etcd_dr_\w+)", render_page(), flags=re.MULTILINE))
    assert b"etcd_dr_build_info" in generate_latest(world.metrics.registry)
    assert PAGE.read_text(encoding="utf-8") == render_page(), "write it anew: make pages"


def test_estimate_and_what_is_recorded_are_shown(world: OperatorHarness) -> None:
    [taken], state = bend(world, "look_at_schedule").catalog.snapshots, world.scope.state
    until, revision = MORNING + timedelta(seconds=5), taken.manifest.database.revision + 2
    estimate = state.readiness(MORNING).estimate
    assert (
        world.value("etcd_dr_recovery_estimate_seconds", cluster="prod", store="main", basis="estimate")
        == estimate.seconds
    )

    world.scope.update(
        terms=replace(state.terms, changes=RecordingSettings(is_enabled=True)),
        recording=RecordingState(covered_until=until, revision=revision, waiting_bytes=7, recording_id=taken.id),
    )

    shown = {"changes_waiting_bytes": 7, "changes_recording": 1}
    assert scrape(world.scope, shown) == shown
    assert world.metric("changes_covered_until_timestamp_seconds") == until.timestamp()


def test_two_keys_are_a_note_and_an_identity_that_does_not_fit_is_told_once_it_is_there(world: OperatorHarness) -> None:
    """The file is read with each catalogue, so a Secret that changed needs no restart."""

    def keys_said() -> dict[str, str]:
        world.scope.read_catalog()
        reasons = world.scope.state.readiness(world.clock.now()).reasons
        return {r.code: r.severity.value for r in reasons if r.code.startswith("key.") and "tried" not in r.code}

    world.take()
    world.encoder = FakeEncoder(recipients=("age1bob",))
    bend(world, "clock.advance 3600; take")
    assert keys_said() == {"key.of_older": "note"}
    world.configure(encryption=EncryptionSection(identity_files=(world.directory / "key",)))
    assert keys_said() == {"key.of_older": "note"}

    assert CommandLine(world.directory)("keygen", "--to", world.directory / "key").status == 0

    assert keys_said() == {"key.not_at_hand": "reservation", "key.of_older": "note"}
