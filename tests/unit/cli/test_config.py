"""Tests the `config` and `config keygen` commands."""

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
CONFIG = f"""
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
    (tmp_path / "etcd-dr.yaml").write_text(CONFIG)
    return CommandLine(tmp_path)


def test_check_summarizes_each_cluster(cli: CommandLine) -> None:
    """The check succeeds although the certificate, the members and the store do not exist."""
    result = cli("config", "check", "-o", "json")
    prod, lab = result.document["clusters"]

    assert result.status == 0
    assert prod["snapshots"] == "0 */6 * * * (Europe/Berlin)"
    assert len(prod["next_runs"]) == 3
    assert prod["kept"].startswith("keep the last 3, 14 daily; always keep pinned snapshots and at least 1 verified")
    assert lab["next_runs"] == []
    assert lab["reached_at"] == "the Talos machine API"
    assert lab["kept"].startswith("keep all snapshots")


def replace_in_config(cli: CommandLine, old: str, new: str) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(CONFIG.replace(old, new))


TALOS = "talos: {nodes: [10.0.0.9]}"
CHANGES = "\n    change_log: {enabled: true}"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        pytest.param(
            "keep_last",
            "keep_lats",
            "prod-1.retention.keep_lats: is not a known key (did you mean keep_last?)",
            id="misspelled retention key",
        ),
        pytest.param(
            "cron:",
            "corn:",
            "clusters.prod-1.schedule.corn: is not a known key (did you mean cron?)",
            id="misspelled schedule key",
        ),
        pytest.param("talos:", "kubeadm:", "clusters.lab.kubeadm: is not a known key", id="unknown key"),
        pytest.param(RECIPIENT, "", "no recipient is configured", id="no recipient"),
        pytest.param(RECIPIENT, "age1nobody", "recipient", id="invalid recipient"),
        pytest.param("stores:", "stores: [{}]\nstores:", "duplicate key", id="duplicate key"),
        pytest.param(
            TALOS, TALOS + CHANGES, "cannot be recorded through the Talos machine API", id="change log with Talos"
        ),
        pytest.param(
            TALOS,
            "external_backups: {store: main}" + CHANGES,
            "external backups",
            id="change log with external backups",
        ),
        pytest.param(CONFIG, "", "is empty", id="empty file"),
        pytest.param(CONFIG, "# clusters:\n", "is empty", id="only comments"),
    ],
)
def test_check_explains_an_invalid_configuration(cli: CommandLine, old: str, new: str, message: str) -> None:
    replace_in_config(cli, old, new)

    result = cli("config", "check")

    assert result.status == ConfigError.exit_status, result.err
    assert message in result.err, result.err


def test_check_and_unit_require_a_configuration_file(tmp_path: Path) -> None:
    """Environment variables are not enough for `config systemd-unit`, because the service does not inherit them."""
    check = CommandLine(tmp_path)("config", "check")
    unit = CommandLine(tmp_path)("config", "systemd-unit", environment={"ETCD_DR_LOG": "{level: debug}"})

    assert check.status == ConfigError.exit_status
    assert "--config etcd-dr.yaml" in check.err
    assert unit.status == ConfigError.exit_status
    assert "--config /etc/etcd-dr/etcd-dr.yaml" in unit.err


def test_show_reports_the_source_of_each_setting(cli: CommandLine) -> None:
    """A forgotten environment variable can override the file."""
    overrides = {"ETCD_DR_CLUSTERS__PROD_1__ETCD__CACERT": "/run/ca.crt", "ETCD_DR_LOG": "{level: debug}"}
    result = cli("config", "show", "-o", "json", environment=overrides)
    settings = {setting["key"]: (setting["value"], setting["from"]) for setting in result.document["settings"]}

    assert settings["clusters.prod-1.etcd.cacert"] == ("/run/ca.crt", "ETCD_DR_CLUSTERS__PROD_1__ETCD__CACERT")
    assert settings["clusters.prod-1.retention.keep_daily"] == (14, "file")
    assert settings["log.level"] == ("debug", "ETCD_DR_LOG")
    assert "clusters.prod-1.retention.keep_weekly" not in settings
    assert re.search(r"clusters.prod-1.retention.keep_weekly .*default", cli("config", "show", "--all").out)


def test_show_redacts_a_private_key_in_the_recipients(cli: CommandLine) -> None:
    """Users paste this output into support tickets."""
    output = cli("config", "show", environment={"ETCD_DR_ENCRYPTION__RECIPIENTS": "AGE-SECRET-KEY-1ABC"}).out

    assert "(private key, redacted)" in output
    assert "1ABC" not in output


def test_unit_grants_write_access_to_the_store_directory(cli: CommandLine) -> None:
    """systemd has its own escaping rules for spaces, quotes and percent signs."""
    file = cli.directory / "etcd-dr.yaml"
    file.write_text(CONFIG.replace("/not/here/either", "/srv/100 %/it's"))

    unit = cli("config", "systemd-unit", "-o", "json").document["unit"]

    assert f" operator --config {file}\n" in unit
    assert "\nTimeoutStopSec=35\n" in unit
    for setting in ("RequiresMountsFor", "ReadWritePaths"):
        assert f"""\n{setting}="/srv/100 %%/it's"\n""" in unit


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not on PATH")
def test_systemd_accepts_the_unit_without_warnings(cli: CommandLine) -> None:
    unit = cli.directory / "etcd-dr.service"
    unit.write_text(re.sub("ExecStart=.*", "ExecStart=/bin/true", cli("config", "systemd-unit").out))

    result = subprocess.run(
        ["systemd-analyze", "verify", unit], check=False, capture_output=True, text=True, timeout=60
    )

    assert result.returncode == 0
    assert result.stdout + result.stderr == ""


def test_check_notes_a_missing_age_program(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    """This is not an error, because the operator may run on another machine."""
    replace_in_config(cli, RECIPIENT, bech32("age1yubikey", bytes(33)))
    monkeypatch.setenv("PATH", str(cli.directory))

    result = cli("config", "check")

    assert result.status == 0, result.err
    assert "note: cannot use encryption.recipients on this machine: age: " in result.err


def test_check_accesses_a_store_only_if_one_is_specified(cli: CommandLine) -> None:
    replace_in_config(cli, "/not/here/either", cli.store)
    check = ("config", "check", "-o", "json")

    assert cli(*check).document["asked_store"] is None
    assert cli(*check, "--store", "main").document["asked_store"]["url"].endswith("/store/")
    assert cli(*check, "--store", cli.directory / "nowhere").status == StoreMisconfigured.exit_status


@pytest.mark.parametrize(
    ("objectives", "warning"),
    [
        pytest.param("{rpo: 30s}", "set change_log: {enabled: true}", id="shorter than the snapshot interval"),
        pytest.param("{rpo: 5s}" + CHANGES, "Reduce change_log.interval", id="shorter than the change log interval"),
    ],
)
def test_check_warns_about_an_unachievable_rpo(cli: CommandLine, objectives: str, warning: str) -> None:
    replace_in_config(cli, "    schedule:", f"    objectives: {objectives}\n    schedule:")

    warnings = cli("config", "check", "-o", "json").document["clusters"][0]["warnings"]

    assert len(warnings) == 1
    assert warning in warnings[0]


@pytest.mark.parametrize(
    "objectives",
    [
        pytest.param("{rpo: 7h}", id="longer than the snapshot interval"),
        pytest.param("{rpo: 30s}" + CHANGES, id="longer than the change log interval"),
    ],
)
def test_check_accepts_an_achievable_rpo(cli: CommandLine, objectives: str) -> None:
    replace_in_config(cli, "    schedule:", f"    objectives: {objectives}\n    schedule:")

    assert cli("config", "check", "-o", "json").document["clusters"][0]["warnings"] == []


def test_check_warns_about_missing_files_and_unused_certificates(cli: CommandLine) -> None:
    """These are not errors. The files may exist on the operator's machine, and TLS may be enabled later."""
    replace_in_config(cli, "https://10.0.0.1", "http://10.0.0.1")

    result = cli("config", "check")

    assert result.status == 0
    assert "configuration is valid" not in result.out
    assert (
        "cacert is ignored for http://10.0.0.1:2379. If the members use TLS, change the endpoint to "
        "https://10.0.0.1:2379"
    ) in result.out
    assert "clusters.prod-1.etcd.cacert: /not/here/ca.crt does not exist on this machine" in result.out
    assert "stores.main.directory.path: /not/here/either does not exist on this machine" in result.out


def test_keygen_writes_a_private_file_and_never_overwrites_a_key(cli: CommandLine) -> None:
    """An existing key may be the only one that decrypts older snapshots.

    The output is only the recipient, so that scripts can use `$(etcd-dr config keygen --to FILE)`.
    """
    file = cli.directory / "key.txt"

    first = cli("config", "keygen", "--to", file)
    written = file.read_text()
    second = cli("config", "keygen", "--to", file)

    public = pyrage.x25519.Identity.from_str(written.splitlines()[-1]).to_public()
    assert first.out == f"{public}\n"
    assert written.splitlines()[1] == f"# public key: {public}"
    assert "Keep a copy of it outside this cluster" in first.err
    assert second.status == UsageError.exit_status
    assert file.read_text() == written
    assert file.stat().st_mode & 0o777 == 0o600
    other = cli("config", "keygen", "--to", cli.directory / "other.txt", "-o", "json").document["recipient"]
    assert f"# public key: {other}\n" in (cli.directory / "other.txt").read_text()


def test_keygen_prints_the_key_like_age_keygen(cli: CommandLine) -> None:
    result = cli("keygen")
    recipient = str(pyrage.x25519.Identity.from_str(result.out.splitlines()[-1]).to_public())

    assert result.err == f"Public key: {recipient}\n"
