"""Tests for `etcd-dr status` with directory stores and no running etcd."""

from __future__ import annotations

import json
import shlex
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.repetition import repeated_statements
from builders.status_screen import assert_fits_one_screen
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.cli.snapshot_facts import SnapshotFactsReader
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.health.check_health import HealthMonitor
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from scenarios.documented_json import differences, examples

CLOSED_ENDPOINT = "http://127.0.0.1:1"
STORED_PLAN = Path(__file__).parents[1] / "unit" / "domain" / "recovery" / "stored_plans" / "repair.json"
FAILED = (EntryKind.BEGUN, EntryKind.FAILED)
FINISHED = (*FAILED, EntryKind.RESUMED, EntryKind.FINISHED)


def configure(cli: CommandLine, *names: str) -> None:
    settings = {
        "store": "main",
        "etcd": {"endpoints": [CLOSED_ENDPOINT]},
        "schedule": {"cron": "0 * * * *"},
        "objectives": {"rpo": "2h"},
    }
    config = {
        "stores": [{"name": "main", "directory": {"path": cli.store}}],
        "encryption": {"enabled": False},
        "clusters": [{"name": name, **settings} for name in names],
    }
    (cli.directory / "etcd-dr.yaml").write_text(json.dumps(config))


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    """Return a CLI for the cluster `prod`, which is down and has one new, verified snapshot."""
    cli = CommandLine(tmp_path, {"PATH": "", "XDG_STATE_HOME": str(tmp_path / "state")})
    configure(cli, "prod")
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(30).to_bytes()))
    assert cli("snapshot", "import", "--taken-at", datetime.now(UTC).isoformat(), tmp_path / "etcd.db").status == 0
    return cli


def test_reports_the_backups_while_etcd_is_down(cli: CommandLine) -> None:
    result = cli("status")

    assert result.status == 3
    assert_fits_one_screen(result.out, starts_with="UNKNOWN prod: etcd health is unknown, backups are current,")
    assert "(RPO of 2 h: met)" in result.out


def test_json_contains_the_documents_of_the_subcommands(cli: CommandLine) -> None:
    document = cli("status", "-o", "json").document

    [cluster] = document["clusters"]
    assert list(differences(examples()["status"], document)) == []
    assert document["exit_status"] == 3
    for name, key in (("health", "findings"), ("readiness", "reasons")):
        separate = cli("status", name, "-o", "json").document
        assert [item["code"] for item in cluster[name][key]] == [item["code"] for item in separate[key]]
    assert cluster["objectives"]["status"] == "met"


def test_every_answer_is_unknown_without_any_settings(tmp_path: Path) -> None:
    result = CommandLine(tmp_path)("status")

    assert result.status == 3
    assert_fits_one_screen(
        result.out, starts_with="UNKNOWN default: etcd health is unknown, backup age is unknown, readiness is unknown"
    )
    assert "--endpoints" in result.out
    assert "--store" in result.out


def test_empty_store_is_one_problem(cli: CommandLine) -> None:
    assert cli("snapshot", "delete", "latest", "--force", "--yes").status == 0

    result = cli("status")

    assert result.status == 2
    assert "there is no backup, not ready to recover" in result.out
    assert "all data (RPO of 2 h: at risk)" in result.out
    assert result.out.count("etcd-dr snapshot save") == 1
    assert "objective." not in result.out


def test_needs_only_a_store(cli: CommandLine) -> None:
    (cli.directory / "etcd-dr.yaml").unlink()

    result = cli("status", "--store", cli.store, "-o", "json")

    [cluster] = result.document["clusters"]
    assert result.status == 3
    assert (cluster["cluster"], cluster["etcd"], cluster["backups"]) == ("prod", "unknown", "unscheduled")
    assert cluster["health"]["severity"] == "unknown"


def test_objectives_are_unknown_if_the_store_is_missing(cli: CommandLine) -> None:
    Path(cli.store).rename(cli.directory / "moved")

    result = cli("status")
    [cluster] = cli("status", "-o", "json").document["clusters"]

    assert result.status == 3
    assert_fits_one_screen(result.out)
    assert "unknown (RPO of 2 h: unknown)" in result.out
    assert cluster["readiness"]["recoverable"] == "unknown"
    assert cluster["objectives"] is None


def test_asks_for_the_cluster_if_only_the_store_has_several(cli: CommandLine) -> None:
    (cli.directory / "etcd-dr.yaml").unlink()
    (Path(cli.store) / "v1" / "lab").mkdir()
    (Path(cli.store) / "v1" / "lab" / "cluster.json").write_text("{}")

    result = cli("status", "--store", cli.store)

    assert result.status == 3
    assert "--cluster lab" in result.out


def test_lists_all_configured_clusters_and_points_to_the_worst(cli: CommandLine) -> None:
    configure(cli, "prod", "lab")

    result = cli("status")
    clusters = cli("status", "-o", "json").document["clusters"]

    assert result.status == 2
    assert_fits_one_screen(result.out, starts_with="CRITICAL: 2 of 2 clusters need attention")
    assert result.out.endswith("etcd-dr status --cluster lab\n")
    assert {cluster["cluster"]: cluster["backups"] for cluster in clusters} == {"prod": "current", "lab": "missing"}
    assert "etcd-dr drill run --cluster prod" in cli("status", "--verbose").out


def test_checks_only_the_selected_cluster(cli: CommandLine) -> None:
    configure(cli, "prod", "lab")

    by_option = cli("status", "--cluster", "prod")
    by_variable = cli("status", environment={"ETCD_DR_CLUSTER": "prod"})
    ambiguous = cli("status", "--endpoints", CLOSED_ENDPOINT)

    assert by_option.out.startswith("UNKNOWN prod:")
    assert by_variable.out.startswith("UNKNOWN prod:")
    assert (ambiguous.status, ambiguous.out) == (3, "")
    assert "--cluster" in ambiguous.err


def test_probes_the_members_while_it_reads_the_store(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each call waits for the other one, so the barrier breaks if they run one after the other or more than once."""
    barrier = threading.Barrier(2, timeout=60)

    def after_barrier(method):
        def call(*args, **kwargs):
            barrier.wait()
            return method(*args, **kwargs)

        return call

    monkeypatch.setattr(HealthMonitor, "check", after_barrier(HealthMonitor.check))
    monkeypatch.setattr(SnapshotFactsReader, "read_with_state", after_barrier(SnapshotFactsReader.read_with_state))

    assert "backups are current" in cli("status").out


def test_verbose_also_applies_before_a_subcommand(cli: CommandLine) -> None:
    (Path(cli.store) / "v1" / "prod" / "cluster.json").unlink(missing_ok=True)
    (Path(cli.store) / "v1" / "prod" / "cluster.json").write_text("invalid")  # The fix has several steps.

    assert "--verbose" in cli("status", "health").out
    assert "--verbose" not in cli("status", "--verbose", "health").out
    assert cli("status", "--verbose", "objectives").status == 0


@pytest.mark.parametrize("subcommand", ["readiness", "objectives"])
def test_subcommands_say_each_thing_once(cli: CommandLine, subcommand: str) -> None:
    with_snapshot = cli("status", subcommand).out
    assert cli("snapshot", "delete", "latest", "--force", "--yes").status == 0
    without_snapshot = cli("status", subcommand).out

    assert repeated_statements(with_snapshot) == []
    assert repeated_statements(without_snapshot) == []


def write_journals(cli: CommandLine, *, local: tuple[EntryKind, ...] = (), stored: tuple[EntryKind, ...] = ()) -> str:
    """Write the entries of one recovery to the state directory and to the store, and return its ID."""
    plan = Plan.model_validate_json(STORED_PLAN.read_bytes())
    started_at = datetime.now(UTC) - timedelta(hours=1)
    roots = {
        cli.directory / "state" / "etcd-dr" / "prod" / "recoveries": local,
        Path(cli.store) / "v1" / "prod" / "recoveries": stored,
    }
    for root, kinds in roots.items():
        journal = DirectoryJournal(root)
        if kinds:
            journal.create(plan)
        for number, kind in enumerate(kinds, start=1):
            step = plan.steps[0].id if kind is EntryKind.FAILED else ""
            at = started_at + timedelta(seconds=number)
            journal.append(JournalEntry(recovery_id=plan.recovery_id, number=number, at=at, kind=kind, step=step))
    return plan.recovery_id


@pytest.mark.parametrize(
    ("local", "stored", "state"),
    [
        pytest.param((), (), None, id="no recovery"),
        pytest.param((), FAILED, "failed", id="failed on another machine"),
        pytest.param(FAILED, (), "failed", id="store not written"),
        pytest.param(FAILED, FAILED[:1], "failed", id="store lags"),
        pytest.param(FAILED[:1], FAILED[:1], "running", id="running or killed"),
        pytest.param(FAILED, FINISHED, None, id="finished on another machine"),
        pytest.param(FINISHED, FAILED, None, id="finished without the store"),
    ],
)
def test_shows_an_unfinished_recovery_with_its_commands(
    cli: CommandLine, local: tuple[EntryKind, ...], stored: tuple[EntryKind, ...], state: str | None
) -> None:
    recovery_id = write_journals(cli, local=local, stored=stored)
    (cli.directory / "etcd-dr.yaml").unlink()

    screen = cli("status", "--store", cli.store).out
    document = cli("status", "--store", cli.store, "-o", "json").document

    recovery = document["clusters"][0]["recovery"]
    assert ("recovery.unfinished" in screen) == (state is not None)
    assert (recovery and recovery["state"]) == state
    if recovery is not None:
        assert list(differences(examples()["status"]["clusters"][0]["recovery"], recovery)) == []
        flags = f"{'' if stored else '--no-store-writes '}--store {cli.store} {recovery_id}"
        commands = hint_commands(recovery["next_step"])
        assert commands[-2:] == [f"etcd-dr recover resume {flags}", f"etcd-dr recover abort {flags}"]
        assert all(command in screen for command in commands)


def test_finds_the_local_journal_without_any_settings(cli: CommandLine) -> None:
    recovery_id = write_journals(cli, local=FAILED[:1])
    (cli.directory / "etcd-dr.yaml").unlink()

    recovery = cli("status", "-o", "json").document["clusters"][0]["recovery"]

    result = cli(*shlex.split(hint_commands(recovery["next_step"])[0])[1:])
    assert recovery_id in result.out
