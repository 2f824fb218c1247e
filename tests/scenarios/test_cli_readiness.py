"""The output and exit status of the readiness, objectives and kit commands, with a directory store and no etcd."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from scenarios.documented_json import differences, examples
from scenarios.recorded_cluster import SECOND, RecordedCluster


def configure(directory: Path, objectives: str) -> None:
    (directory / "etcd-dr.yaml").write_text(
        f"""
stores: [{{name: main, directory: {{path: {directory}/store}}}}]
encryption: {{enabled: false}}
clusters:
  - name: prod
    store: main
    etcd: {{endpoints: ["https://127.0.0.1:1"], username: root, password_file: {directory}/password}}
    schedule: {{cron: "0 */6 * * *"}}
    objectives: {objectives}
"""
    )


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    """Return a CLI whose store contains one new, verified snapshot."""
    configure(tmp_path, "{rpo: 2h, rto: 15m}")
    (tmp_path / "password").write_text("very secret")
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(30).to_bytes()))
    cli = CommandLine(tmp_path, {"PATH": ""})
    assert cli("snapshot", "import", "--taken-at", datetime.now(UTC).isoformat(), tmp_path / "etcd.db").status == 0
    return cli


def test_readiness_is_no_for_an_empty_store_and_unknown_for_a_missing_store(tmp_path: Path) -> None:
    empty = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})("readiness")
    missing = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "missing")})("readiness")

    assert empty.status == 2
    assert missing.status == 3
    assert "recoverable now: no" in empty.out
    assert "snapshot.none" in empty.out


def test_readiness_warnings_suggest_commands_for_the_same_cluster(cli: CommandLine) -> None:
    (cli.directory / "etcd-dr.yaml").unlink()  # Only the store is known, as on a laptop.
    arguments = ("readiness", "--cluster", "prod")

    result = cli(*arguments, environment={"ETCD_DR_STORE": cli.store})
    document = cli(*arguments, "-o", "json", environment={"ETCD_DR_STORE": cli.store}).document

    assert result.status == 1
    assert "recoverable now: yes, with warnings" in result.out
    assert "etcd-dr drill run --cluster prod" in result.out
    assert list(differences(examples()["status readiness"], document)) == []


def test_readiness_is_no_after_verification_detects_a_flipped_bit(cli: CommandLine) -> None:
    data = next(Path(cli.store).rglob("data"))
    content = bytearray(data.read_bytes())
    content[len(content) // 2] ^= 1
    data.chmod(0o600)
    data.write_bytes(content)
    cli("snapshot", "verify")

    result = cli("readiness", "-o", "json")

    assert result.status == 2
    assert result.document["recoverable"] == "no"
    assert [reason["code"] for reason in result.document["reasons"]] == ["snapshot.none_proven"]


@pytest.mark.parametrize(
    ("objectives", "exit_status", "status"),
    [
        pytest.param("{rpo: 7d}", 0, "met", id="RPO met"),
        pytest.param("{rpo: 1ms}", 2, "broken", id="RPO violated"),
        pytest.param("{rto: 15m}", 3, "unknown", id="RTO unknown"),
        pytest.param("{rpo: 1ms, rto: 15m}", 2, "broken", id="RPO violated and RTO unknown"),
        pytest.param("{}", 0, "unset", id="no objectives"),
    ],
)
def test_objectives_exits_with_the_worst_status(
    cli: CommandLine, objectives: str, exit_status: int, status: str
) -> None:
    configure(cli.directory, objectives)

    result = cli("objectives", "-o", "json")

    assert result.status == exit_status
    assert result.document["exit_status"] == exit_status
    assert result.document["status"] == status


def test_objectives_prints_the_supporting_figures(cli: CommandLine) -> None:
    out = cli("objectives").out
    document = cli("objectives", "-o", "json").document

    assert out.startswith(("RPO met", "RPO at risk"))
    assert all(text in out for text in ("RTO unknown", "2 h", "(exceeds the RPO)", "etcd-dr drill run"))
    assert list(differences(examples()["status objectives"], document)) == []


def test_empty_store_meets_no_objective(cli: CommandLine) -> None:
    """The RPO is only at risk, because no snapshot has been overdue for that long."""
    assert cli("snapshot", "delete", "latest", "--force", "--yes").status == 0

    result = cli("objectives", "-o", "json")

    rpo = result.document["rpo"]
    rto = result.document["rto"]
    assert result.status == 2
    assert rpo["status"] == "at-risk"
    assert rpo["age_seconds"] is None
    assert rto["status"] == "broken"


def test_evaluates_the_change_log_without_a_configuration_file(tmp_path: Path) -> None:
    """Even if recording is not configured on this machine, the data loss is measured from the end of the change log."""
    recorded = RecordedCluster(tmp_path)
    cli = CommandLine(tmp_path, {"PATH": ""})
    store = recorded.export_store(tmp_path / "kept")

    rpo = cli("objectives", "--store", store, "-o", "json").document["rpo"]
    reasons = cli("readiness", "--store", store, "-o", "json").document["reasons"]

    assert datetime.fromisoformat(rpo["covered_until"]) == recorded.base.taken_at + 20 * SECOND
    assert {reason["code"]: reason["weight"] for reason in reasons}["changes.stopped"] == "note"


def test_kit_contains_the_configuration_but_only_the_paths_of_secret_files(cli: CommandLine, tmp_path: Path) -> None:
    created = cli("recover", "kit", "create", tmp_path / "kit", "-o", "json")
    recreated = cli("--config", tmp_path / "kit" / "etcd-dr.yaml", "kit", "create", tmp_path / "kit2")

    assert created.status == recreated.status == 0, created.err + recreated.err
    assert (tmp_path / "kit" / "etcd-dr.yaml").read_text() == (tmp_path / "kit2" / "etcd-dr.yaml").read_text()
    assert created.document["needed"] == [{"setting": "etcd.password_file", "path": str(tmp_path / "password")}]
    assert "very secret" not in "".join(path.read_text() for path in (tmp_path / "kit").iterdir())
    assert list(differences(examples()["recover kit create"], created.document)) == []


def test_kit_check_exits_with_the_worst_result(cli: CommandLine, tmp_path: Path) -> None:
    """The PATH has no etcdutl. An invalid configuration is reported as a failed check instead of an error."""
    assert cli("recover", "kit", "create", tmp_path / "kit").status == 0

    result = cli("recover", "kit", "check", tmp_path / "kit", "-o", "json")
    table = cli("recover", "kit", "check", tmp_path / "kit")
    (tmp_path / "kit" / "etcd-dr.yaml").write_text("clusters: [}")
    broken = cli("recover", "kit", "check", tmp_path / "kit", "-o", "json")

    results = {check["name"]: check["result"] for check in result.document["checks"]}
    broken_results = {check["name"]: check["result"] for check in broken.document["checks"]}
    assert result.status == table.status == broken.status == 2
    assert results["restore tool"] == "failed"
    assert broken_results["configuration"] == "failed"
    assert results["store"] == results["key"] == results["files"] == "passed"
    assert "next (restore tool): " in table.out
    assert list(differences(examples()["recover kit check"], result.document)) == []
