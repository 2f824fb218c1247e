"""Recoveries from damaged copies of the files of real members. See README.md."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from etcd_dr.domain.recovery.candidate import RecoveryMethod
from power_cuts import summary
from power_cuts.histories import Ending, History, record_history
from power_cuts.oracle import Outcome
from power_cuts.rounds import Round, RoundResult, Route, play_round
from real.peers.local_cluster import EtcdBinaries, find_etcd_binaries
from skips import skip_for_missing_program

SEED = os.environ.get("ETCD_DR_TEST_SEED", "1")
RELEASES = ("3.5", "3.6", "3.7")
ROUNDS_PER_RELEASE = {
    "one-member": 9,
    "restored": 10,
    "several-wal-files": 5,
    "contended": 8,
    "rejected": 7,
    "defragmented": 7,
    "purged": 12,
    "moved-wal": 8,
    "restored-cluster": 10,
    "leader-changes": 12,
    "deposed-leader": 12,
}
GENERATED_ROUNDS = [
    pytest.param(release, name, number, id=f"{release}-{name}-{number:02}")
    for release in RELEASES
    for name, count in ROUNDS_PER_RELEASE.items()
    for number in range(1, count + 1)
]

RecordHistory = Callable[[str, EtcdBinaries], History]


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RecordHistory]:
    """Return a history. Consecutive tests with the same history share one recording."""
    current: dict[tuple[str, str], History] = {}

    def record(name: str, binaries: EtcdBinaries) -> History:
        key = (name, binaries.version)
        if key not in current:
            current.clear()
            stack.close()
            directory = tmp_path_factory.mktemp(name)
            stack.callback(shutil.rmtree, directory)
            current[key] = stack.enter_context(record_history(name, binaries, directory, seed=f"{SEED}/{name}"))
        return current[key]

    with ExitStack() as stack:
        yield record


@pytest.fixture(scope="module")
def releases() -> dict[str, EtcdBinaries]:
    """The newest installed version of each minor release."""
    return {binaries.version.rpartition(".")[0]: binaries for binaries in find_etcd_binaries(os.environ)}


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("history", "choices"),
    [
        ("restored", Round({"m1": ("db-zeroed",)}, has_snapshot=True, runs_to_end=True)),
        ("restored", Round({"m1": ("db-deleted", "snap-file-lost")}, has_snapshot=True)),
        ("deposed-leader", Round(dict.fromkeys(["m1", "m2", "m3"], ("db-zeroed",)))),
    ],
    ids=["snapshot and WAL", "no database", "three zeroed databases"],
)
def test_recovers_every_write_if_the_wal_is_intact(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries, history: str, choices: Round
) -> None:
    result = play_round(recorded(history, etcd_binaries), choices)

    assert result == RoundResult(Outcome.NO_LOSS, RecoveryMethod.REBUILD)


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    "faults", [("db-torn-several-transactions",), ("db-reverted", "wal-zeroed-end")], ids=["torn", "reverted"]
)
def test_rebuilds_a_real_state_from_the_only_survivor(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries, faults: tuple[str, ...]
) -> None:
    choices = Round({"m1": faults, "m2": ("wiped",), "m3": ("wiped",)})

    result = play_round(recorded("deposed-leader", etcd_binaries), choices)

    assert result.method is RecoveryMethod.REBUILD
    assert result.outcome in (Outcome.NO_LOSS, Outcome.UNKNOWN_LOSS)
    assert not result.complaints


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("choices", "method"),
    [
        (Round({}, has_snapshot=True, ending=Ending.STOPPED), RecoveryMethod.START),
        (Round({"m1": ("db-zeroed-old-value",)}), RecoveryMethod.REBUILD),
    ],
    ids=["no damage", "zeroed page in an old value"],
)
def test_keeps_every_write_after_thousands_of_failed_requests(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries, choices: Round, method: RecoveryMethod
) -> None:
    result = play_round(recorded("contended", etcd_binaries), choices)

    assert result == RoundResult(Outcome.NO_LOSS, method)


@pytest.mark.suite("integration")
def test_converts_a_data_directory_that_has_a_leftover_wal(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries
) -> None:
    choices = Round({"m1": ("db-zeroed",)}, route=Route.DIRECTORY)

    result = play_round(recorded("moved-wal", etcd_binaries), choices)

    assert result == RoundResult(Outcome.NO_LOSS, method=None)


@pytest.mark.suite("integration")
def test_does_not_start_a_member_whose_damaged_value_predates_the_wal(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries
) -> None:
    choices = Round({"m1": ("db-zeroed-first-value",)})

    result = play_round(recorded("restored-cluster", etcd_binaries), choices)

    assert result == RoundResult(Outcome.NO_LOSS, RecoveryMethod.START)


@pytest.mark.suite("integration")
def test_restores_a_value_that_predates_the_wal_from_a_snapshot(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries
) -> None:
    choices = Round({"m1": ("db-zeroed-first-value", "wal-deleted")}, has_snapshot=True, ending=Ending.STOPPED)

    result = play_round(recorded("restored", etcd_binaries), choices)

    assert result == RoundResult(Outcome.NO_LOSS, RecoveryMethod.REBUILD)


@pytest.mark.suite("integration")
def test_rebuild_keeps_the_entries_that_an_election_would_commit(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries
) -> None:
    history = recorded("restored-cluster", etcd_binaries)
    first, second = (member.name for member in history.cluster.members if member.name != history.last_leader)
    faults = {
        history.last_leader: ("db-reverted", "wal-last-commit-lost"),
        first: ("db-reverted", "wal-deleted"),
        second: ("wiped",),
    }

    result = play_round(history, Round(faults))

    assert result == RoundResult(Outcome.NO_LOSS, RecoveryMethod.REBUILD)


@pytest.mark.suite("integration")
def test_counts_a_wal_with_a_damaged_start_toward_the_majority(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries
) -> None:
    faults = {
        "m1": ("db-reverted", "wal-last-commit-lost", "wal-zeroed-start"),
        "m2": ("db-zeroed", "wal-last-commit-lost", "wal-zeroed-start"),
        "m3": ("db-zeroed", "wal-last-commit-lost", "wal-zeroed-start"),
    }

    result = play_round(recorded("restored-cluster", etcd_binaries), Round(faults))

    assert result.method is RecoveryMethod.REBUILD
    assert not result.complaints


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("wal_fault", "database_fault"),
    [("wal-last-entries-lost", "db-zeroed-old-value"), ("wal-zeroed-start", "db-reverted")],
    ids=["damaged value", "later writes"],
)
def test_combines_the_newest_database_with_the_wal_of_another_member(
    recorded: RecordHistory, etcd_binaries: EtcdBinaries, wal_fault: str, database_fault: str
) -> None:
    faults = {"m1": ("db-deleted", wal_fault), "m2": (database_fault, "wal-deleted"), "m3": ("wiped",)}

    result = play_round(recorded("leader-changes", etcd_binaries), Round(faults))

    assert result.method is RecoveryMethod.REBUILD
    assert result.outcome is not Outcome.WRONG_VALUE
    assert not result.complaints


@pytest.mark.suite("power-cuts")
@pytest.mark.parametrize(("release", "history", "number"), GENERATED_ROUNDS)
def test_generated_round(
    recorded: RecordHistory,
    releases: dict[str, EtcdBinaries],
    record_property: Callable[[str, object], None],
    release: str,
    history: str,
    number: int,
) -> None:
    if release not in releases:
        skip_for_missing_program(f"etcd {release} is not installed: run `make tools SUITE=power-cuts`")
    choices = Round.generate(history, number, seed=f"{SEED}/{release}/{history}")
    record_property(summary.OUTCOME, "failed")

    result = play_round(recorded(history, releases[release]), choices)

    record_property(summary.OUTCOME, str(result.outcome))
    if result.outcome is not Outcome.NO_METHOD:
        record_property(summary.METHOD, str(result.method or "download"))
    record_property(summary.ONLY_DATABASES, choices.damages_only_databases)
    record_property(summary.READABLE_LOSS, result.readable_loss)
    record_property(summary.BETTER_PROCEDURE, result.better_procedure)
    record_property(summary.LOST_TRACES, result.has_lost_traces)
    if result.complaints:
        pytest.fail(f"{result.outcome}: {result.complaints}")
