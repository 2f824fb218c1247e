"""`readiness`, `objectives` and `kit` over a real directory, without etcd: answers and exit statuses."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from scenarios.documented_json import differences, examples
from scenarios.moments_world import SECOND, RecordedWorld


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
    """A command whose store has one snapshot, taken and proven just now."""
    configure(tmp_path, "{rpo: 2h, rto: 15m}")
    (tmp_path / "password").write_text("very secret")
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.of_keys(30).to_bytes()))
    cli = CommandLine(tmp_path, {"PATH": ""})
    assert cli("snapshot", "import", tmp_path / "etcd.db").status == 0
    return cli


def test_empty_store_is_a_no_and_one_that_cannot_be_read_is_unknown(tmp_path: Path) -> None:
    empty, gone = (CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / n)})("readiness") for n in ("store", "gone"))

    assert (empty.status, gone.status) == (2, 3)
    assert "recoverable now: no" in empty.out
    assert "snapshot.none" in empty.out


def test_reservations_are_told_with_commands_that_lead_here(cli: CommandLine) -> None:
    (cli.directory / "etcd-dr.yaml").unlink()  # as on a laptop, which knows the store alone
    words = ("readiness", "--cluster", "prod")

    done, document = (cli(*words, *more, environment={"ETCD_DR_STORE": cli.store}) for more in ((), ("-o", "json")))

    assert done.status == 1
    assert "recoverable now: yes, with warnings" in done.out
    assert "etcd-dr drill run --cluster prod" in done.out
    assert list(differences(examples()["readiness"], document.document)) == []


def test_one_flipped_bit_that_a_verification_found_moves_the_verdict(cli: CommandLine) -> None:
    data = next(Path(cli.store).rglob("data"))
    content = bytearray(data.read_bytes())
    content[len(content) // 2] ^= 1
    data.chmod(0o600)
    data.write_bytes(content)
    cli("snapshot", "verify")

    done = cli("readiness", "-o", "json")

    assert (done.status, done.document["recoverable"]) == (2, "no")
    assert [reason["code"] for reason in done.document["reasons"]] == ["snapshot.none_proven"]


def test_exit_status_of_objectives_is_that_of_the_worse_one(cli: CommandLine) -> None:
    """Broken is worse than unknown; nothing promised is nothing broken."""
    for objectives, status, word in (
        ("{rpo: 7d}", 0, "met"),
        ("{rpo: 1ms}", 2, "broken"),
        ("{rto: 15m}", 3, "unknown"),
        ("{rpo: 1ms, rto: 15m}", 2, "broken"),
        ("{}", 0, "unset"),
    ):
        configure(cli.directory, objectives)

        done = cli("objectives", "-o", "json")

        assert (done.status, done.document["exit_status"], done.document["status"]) == (status, status, word)


def test_objectives_are_told_with_the_figures_behind_them(cli: CommandLine) -> None:
    out, document = cli("objectives").out, cli("objectives", "-o", "json").document

    assert out.startswith(("RPO met", "RPO at risk"))
    assert all(said in out for said in ("RTO unknown", "2 h", "(exceeds the RPO)", "etcd-dr drill run"))
    assert list(differences(examples()["objectives"], document)) == []


def test_empty_store_keeps_no_promise(cli: CommandLine) -> None:
    """The RPO is not broken yet, because nothing was due for as long."""
    assert cli("snapshot", "delete", "latest", "--force", "--yes").status == 0

    done = cli("objectives", "-o", "json")

    rpo, rto = done.document["rpo"], done.document["rto"]
    assert (done.status, rpo["status"], rpo["age_seconds"], rto["status"]) == (2, "at-risk", None, "broken")


def test_log_of_changes_is_judged_where_nothing_but_the_store_is_known(tmp_path: Path) -> None:
    """A laptop is not configured for recording: what would be lost is what came after the log's end."""
    world, cli = RecordedWorld(tmp_path), CommandLine(tmp_path, {"PATH": ""})
    store = world.keep_in(tmp_path / "kept")

    standing = cli("objectives", "--store", store, "-o", "json").document["rpo"]
    reasons = cli("readiness", "--store", store, "-o", "json").document["reasons"]

    assert datetime.fromisoformat(standing["covered_until"]) == world.base.taken_at + 20 * SECOND
    assert {each["code"]: each["weight"] for each in reasons}["changes.stopped"] == "note"


def test_kit_has_the_clusters_configuration_and_names_of_secret_files_only(cli: CommandLine, tmp_path: Path) -> None:
    made = cli("kit", "create", tmp_path / "kit", "-o", "json")
    again = cli("--config", tmp_path / "kit" / "etcd-dr.yaml", "kit", "create", tmp_path / "kit2")

    assert made.status == again.status == 0, made.err + again.err
    assert (tmp_path / "kit" / "etcd-dr.yaml").read_text() == (tmp_path / "kit2" / "etcd-dr.yaml").read_text()
    assert made.document["needed"] == [{"setting": "etcd.password_file", "path": str(tmp_path / "password")}]
    assert "very secret" not in "".join(path.read_text() for path in (tmp_path / "kit").iterdir())
    assert list(differences(examples()["kit create"], made.document)) == []


def test_check_of_a_kit_ends_with_the_worst_answer(cli: CommandLine, tmp_path: Path) -> None:
    """No etcdutl is at hand here. A broken configuration is an answer too: whoever tests a kit wants a table."""
    assert cli("kit", "create", tmp_path / "kit").status == 0

    done, table = cli("kit", "check", tmp_path / "kit", "-o", "json"), cli("kit", "check", tmp_path / "kit")
    (tmp_path / "kit" / "etcd-dr.yaml").write_text("clusters: [}")
    broken = cli("kit", "check", tmp_path / "kit", "-o", "json")

    results, later = ({check["name"]: check["result"] for check in each.document["checks"]} for each in (done, broken))
    assert (done.status, table.status, broken.status) == (2, 2, 2)
    assert results["restore tool"] == later["configuration"] == "failed"
    assert results["store"] == results["key"] == results["files"] == "passed"
    assert "next (restore tool): " in table.out
    assert list(differences(examples()["kit check"], done.document)) == []
