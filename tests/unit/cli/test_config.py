"""`config` and `keygen`: what was understood, where each setting comes from, and what a first configuration needs."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pyrage
import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError, StoreMisconfigured, UsageError
from real.peers.age_plugin import bech32

RECIPIENT = "age1ju2fq5vxxw8rhterht2pnwmrcmp09xmcusxrfndxl5396uxc4yksgwnhxv"
FILE = f"""
clusters:
  - name: prod-1
    store: main
    etcd: {{endpoints: ["https://10.0.0.1:2379"], cacert: /not/here/ca.crt}}
    schedule: {{cron: "0 */6 * * *", time_zone: Europe/Berlin}}
    retention: {{keep_last: 3, keep_daily: 14}}
  - name: lab
    store: main
    talos: {{nodes: [10.0.0.9]}}
stores:
  - {{name: main, directory: {{path: /not/here/either}}}}
encryption: {{recipients: [{RECIPIENT}]}}
"""


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    (tmp_path / "etcd-dr.yaml").write_text(FILE)
    return CommandLine(tmp_path)


def test_what_is_understood_is_said_in_words(cli: CommandLine) -> None:
    """Neither the files that it names nor the members nor the store are there."""
    done = cli("config", "check", "-o", "json")
    prod, lab = done.document["clusters"]

    assert done.status == 0
    assert prod["snapshots"] == "0 */6 * * * (Europe/Berlin)"
    assert len(prod["next_runs"]) == 3
    assert prod["kept"].startswith("keep the last 3, 14 daily; always keep pinned snapshots and at least 1 verified")
    assert (lab["next_runs"], lab["reached_at"]) == ([], "the Talos machine API")
    assert lab["kept"].startswith("keep all snapshots")


def bend_file(cli: CommandLine, right: str, wrong: str) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(FILE.replace(right, wrong))


TALOS, CHANGES = "talos: {nodes: [10.0.0.9]}", "\n    changes: {enabled: true}"


@pytest.mark.parametrize(
    ("right", "wrong", "told"),
    [
        pytest.param(
            "keep_last",
            "keep_lats",
            "prod-1.retention.keep_lats: is not a known key (did you mean keep_last?)",
            id="a typo",
        ),
        pytest.param(
            "cron:",
            "corn:",
            "clusters.prod-1.schedule.corn: is not a known key (did you mean cron?)",
            id="letters swapped",
        ),
        pytest.param("talos:", "kubeadm:", "clusters.lab.kubeadm: is not a known key", id="an unknown key"),
        pytest.param(RECIPIENT, "", "no recipient is configured", id="no recipient"),
        pytest.param(RECIPIENT, "age1nobody", "recipient", id="a wrong recipient"),
        pytest.param("stores:", "stores: [{}]\nstores:", "duplicate key", id="a key twice"),
        pytest.param(
            TALOS, TALOS + CHANGES, "cannot be recorded through the Talos machine API", id="changes from Talos"
        ),
        pytest.param(TALOS, "watch: {store: main}" + CHANGES, "external backups", id="changes from another tool"),
        pytest.param(FILE, "", "is empty", id="an empty file"),
        pytest.param(FILE, "# clusters:\n", "is empty", id="comments alone"),
    ],
)
def test_mistake_is_named_with_what_was_meant(cli: CommandLine, right: str, wrong: str, told: str) -> None:
    bend_file(cli, right, wrong)

    done = cli("config", "check")

    assert (done.status, told in done.err) == (ConfigError.exit_status, True), done.err


def test_without_a_file_it_says_how_to_begin(tmp_path: Path) -> None:
    """What is only in this shell's environment is not in that of a service."""
    check = CommandLine(tmp_path)("config", "check")
    unit = CommandLine(tmp_path)("config", "unit", environment={"ETCD_DR_LOG": "{level: debug}"})

    assert (check.status, "--config etcd-dr.yaml" in check.err) == (ConfigError.exit_status, True)
    assert (unit.status, "--config /etc/etcd-dr/etcd-dr.yaml" in unit.err) == (ConfigError.exit_status, True)


def test_each_setting_says_where_it_comes_from(cli: CommandLine) -> None:
    """A variable that somebody forgot lies over the file."""
    over = {"ETCD_DR_CLUSTERS__PROD_1__ETCD__CACERT": "/run/ca.crt", "ETCD_DR_LOG": "{level: debug}"}
    done = cli("config", "show", "-o", "json", environment=over)
    found = {each["key"]: (each["value"], each["from"]) for each in done.document["settings"]}

    assert found["clusters.prod-1.etcd.cacert"] == ("/run/ca.crt", "ETCD_DR_CLUSTERS__PROD_1__ETCD__CACERT")
    assert found["clusters.prod-1.retention.keep_daily"] == (14, "file")
    assert found["log.level"] == ("debug", "ETCD_DR_LOG")
    assert "clusters.prod-1.retention.keep_weekly" not in found
    assert re.search(r"clusters.prod-1.retention.keep_weekly .*default", cli("config", "show", "--all").out)


def test_secret_among_the_recipients_is_not_shown(cli: CommandLine) -> None:
    """What `show` prints goes into tickets."""
    shown = cli("config", "show", environment={"ETCD_DR_ENCRYPTION__RECIPIENTS": "AGE-SECRET-KEY-1ABC"}).out

    assert ("(private key, redacted)" in shown, "1ABC" in shown) == (True, False)


def test_unit_may_write_where_the_configuration_says(cli: CommandLine) -> None:
    """systemd reads blanks, quotes and percent signs in its own way."""
    file = cli.directory / "etcd-dr.yaml"
    file.write_text(FILE.replace("/not/here/either", "/srv/100 %/it's"))

    unit = cli("config", "unit", "-o", "json").document["unit"]

    assert f" operator --config {file}\n" in unit
    assert "\nTimeoutStopSec=35\n" in unit
    for setting in ("RequiresMountsFor", "ReadWritePaths"):
        assert f"""\n{setting}="/srv/100 %%/it's"\n""" in unit


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not on PATH")
def test_systemd_understands_the_unit(cli: CommandLine) -> None:
    """It says nothing against a setting, and nothing is there that it does not know."""
    unit = cli.directory / "etcd-dr.service"
    unit.write_text(re.sub("ExecStart=.*", "ExecStart=/bin/true", cli("config", "unit").out))

    done = subprocess.run(["systemd-analyze", "verify", unit], check=False, capture_output=True, text=True, timeout=60)

    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_check_names_the_program_that_a_key_needs(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is no error: the operator may run elsewhere."""
    bend_file(cli, RECIPIENT, bech32("age1yubikey", bytes(33)))
    monkeypatch.setenv("PATH", str(cli.directory))

    checked = cli("config", "check")

    assert checked.status == 0, checked.err
    assert "note: cannot use encryption.recipients on this machine: age: " in checked.err


def test_check_asks_the_store_that_is_named_and_no_other(cli: CommandLine) -> None:
    bend_file(cli, "/not/here/either", cli.store)
    check = ("config", "check", "-o", "json")

    assert cli(*check).document["asked_store"] is None
    assert cli(*check, "--store", "main").document["asked_store"]["url"].endswith("/store/")
    assert cli(*check, "--store", cli.directory / "nowhere").status == StoreMisconfigured.exit_status


@pytest.mark.parametrize(
    ("said", "told"),
    [
        pytest.param("{rpo: 30s}", "set changes: {enabled: true}", id="shorter than the schedule"),
        pytest.param("{rpo: 7h}", "", id="longer than the schedule"),
        pytest.param("{rpo: 30s}" + CHANGES, "", id="with changes"),
        pytest.param("{rpo: 5s}" + CHANGES, "Reduce changes.interval", id="shorter than their interval"),
    ],
)
def test_rpo_that_no_run_can_keep_is_told_with_what_keeps_it(cli: CommandLine, said: str, told: str) -> None:
    bend_file(cli, "    schedule:", f"    objectives: {said}\n    schedule:")

    warnings = cli("config", "check", "-o", "json").document["clusters"][0]["warnings"]

    assert [told in each for each in warnings] == [True] * bool(told)


def test_what_will_not_do_what_it_says_is_no_mistake_and_told(cli: CommandLine) -> None:
    """Files may be on the machine where it runs, and certificates wait for TLS."""
    bend_file(cli, "https://10.0.0.1", "http://10.0.0.1")

    done = cli("config", "check")

    assert done.status == 0
    assert "configuration is valid" not in done.out
    assert (
        "cacert is ignored for http://10.0.0.1:2379. If the members use TLS, change the endpoint to "
        "https://10.0.0.1:2379"
    ) in done.out
    assert "clusters.prod-1.etcd.cacert: /not/here/ca.crt does not exist on this machine" in done.out
    assert "stores.main.directory.path: /not/here/either does not exist on this machine" in done.out


def test_key_is_written_for_its_owner_and_never_over_another(cli: CommandLine) -> None:
    """The other may be the only one that opens older snapshots. `$(etcd-dr keygen --to FILE)` is the recipient."""
    file = cli.directory / "key.txt"

    made, written = cli("keygen", "--to", file), file.read_text()
    again = cli("keygen", "--to", file)

    public = pyrage.x25519.Identity.from_str(written.splitlines()[-1]).to_public()
    assert (made.out, written.splitlines()[1]) == (f"{public}\n", f"# public key: {public}")
    assert "Keep a copy of it outside this cluster" in made.err
    assert (again.status, file.read_text(), file.stat().st_mode & 0o777) == (UsageError.exit_status, written, 0o600)
    other = cli("keygen", "--to", cli.directory / "other.txt", "-o", "json").document["recipient"]
    assert f"# public key: {other}\n" in (cli.directory / "other.txt").read_text()


def test_key_goes_to_standard_output_as_from_age_keygen(cli: CommandLine) -> None:
    answer = cli("keygen")
    recipient = str(pyrage.x25519.Identity.from_str(answer.out.splitlines()[-1]).to_public())

    assert answer.err == f"Public key: {recipient}\n"
