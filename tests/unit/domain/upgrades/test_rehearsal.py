"""The settings for starting a copy of a member in a sandbox, and the analysis of its log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from etcd_dr.documents.rehearsal import UpgradeRehearsalDocument
from etcd_dr.domain.nodes.etcd import SettingsBySource, parse_flags
from etcd_dr.domain.nodes.removed_settings import REMOVED_SETTINGS
from etcd_dr.domain.upgrades.rehearsal import (
    RehearsalSandbox,
    RehearsalStartSettings,
    RehearsalStep,
    UpgradeRehearsal,
    build_start_settings,
    explain_etcd_exit,
    extract_startup_warnings,
)

SANDBOX = RehearsalSandbox("/tmp/copy", "/tmp/ca.crt", "/tmp/any.crt", "/tmp/any.key", "http://127.0.0.1:7000")
PKI = "/etc/kubernetes/pki/etcd"
CERTIFICATES = {"cert-file": SANDBOX.cert_file, "key-file": SANDBOX.key_file, "trusted-ca-file": SANDBOX.ca_file}
SANDBOX_TLS = {f"{side}{name}": path for side in ("", "peer-") for name, path in CERTIFICATES.items()}
KUBEADM = {name: f"{PKI}/{name}" for name in SANDBOX_TLS} | {
    "name": "cp1",
    "data-dir": "/var/lib/etcd",
    "initial-cluster": "cp1=https://10.0.0.1:2380",
    "advertise-client-urls": "https://10.0.0.1:2379",
    "initial-advertise-peer-urls": "https://10.0.0.1:2380",
    "listen-client-urls": "https://127.0.0.1:2379,https://10.0.0.1:2379",
    "listen-peer-urls": "https://[fd00::1]:2380",
    "listen-metrics-urls": "http://10.0.0.1:2381",
    "client-cert-auth": "true",
    "peer-client-cert-auth": "true",
    "experimental-watch-progress-notify-interval": "5s",
    "snapshot-count": "10000",
}
ADDED = {"log-outputs": "stderr", "unsafe-no-fsync": "true"}
LOOPBACK_URLS = {"listen-client-urls": "https://127.0.0.1:2379", "listen-peer-urls": "https://127.0.0.1:2380"}
SANDBOX_OVERRIDES = (
    SANDBOX_TLS | ADDED | LOOPBACK_URLS | {"data-dir": SANDBOX.data_dir, "listen-metrics-urls": SANDBOX.metrics_url}
)


def sandboxed(settings: SettingsBySource, **options: Any) -> RehearsalStartSettings:
    return build_start_settings(settings, SANDBOX, config_path="/tmp/etcd.yaml", **options)


def test_replaces_only_node_specific_paths_and_addresses() -> None:
    """Unknown flags are kept, because the rehearsal tests whether the new release accepts them."""
    result = sandboxed(SettingsBySource(flags=KUBEADM))

    assert parse_flags(result.arguments) == KUBEADM | SANDBOX_OVERRIDES
    assert result.environment == {}
    assert result.config is None
    assert set(result.replaced) <= set(SANDBOX_OVERRIDES)
    assert {"cert-file", "key-file", "listen-peer-urls"} <= set(result.replaced)


def as_settings(environment: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix("ETCD_").lower().replace("_", "-"): value for name, value in environment.items()}


def test_overrides_an_environment_variable_without_adding_a_flag() -> None:
    """etcd rejects a setting that is specified both ways ("conflicting environment variable")."""
    result = sandboxed(SettingsBySource(variables=KUBEADM), force_new_cluster=True)

    flags = parse_flags(result.arguments)
    assert flags == {"log-outputs": "stderr", "unsafe-no-fsync": "true", "force-new-cluster": "true"}
    assert as_settings(result.environment) | flags == KUBEADM | SANDBOX_OVERRIDES | {"force-new-cluster": "true"}


def test_regenerates_the_config_file_with_its_types_and_sections() -> None:
    """etcd ignores flags and environment variables if it has a config file, so the file must contain everything."""
    result = sandboxed(
        SettingsBySource(flags={"config-file": "/etc/etcd.yaml"}, config=KUBEADM), force_new_cluster=True
    )

    assert result.arguments == ("--config-file=/tmp/etcd.yaml",)
    assert result.environment == {}
    for section in ("client-transport-security", "peer-transport-security"):
        assert result.config[section] == CERTIFICATES | {"client-cert-auth": True}
    assert result.config["data-dir"] == SANDBOX.data_dir
    assert result.config["listen-metrics-urls"] == SANDBOX.metrics_url
    assert result.config["snapshot-count"] == 10000
    assert result.config["experimental-watch-progress-notify-interval"] == "5s"
    assert result.config["force-new-cluster"] is True


def test_config_file_uses_the_value_types_that_etcd_requires() -> None:
    """No release starts with a wrong type, and the rehearsal would blame the target release."""
    texts = {"name": "0012", "auto-compaction-retention": "5", "max-snapshots": "\N{SUPERSCRIPT TWO}"}
    others = {"cipher-suites": "A,B", "experimental-corrupt-check-time": "1800000000000"}

    result = sandboxed(SettingsBySource(config=texts | others)).config

    assert [result[name] for name in (*texts, *others)] == [*texts.values(), ["A", "B"], 1800000000000]
    assert result["log-outputs"] == ["stderr"]
    assert sandboxed(SettingsBySource(config={"name": "true"})).config["name"] == "true"


@pytest.mark.parametrize("source", ["flags", "variables"])
def test_omits_and_reports_a_config_file_that_was_not_read(source: str) -> None:
    """The file does not exist on this machine, so etcd would exit."""
    result = sandboxed(SettingsBySource(**{source: {"config-file": "/etc/etcd.yaml"}}))

    assert "/etc/etcd.yaml" not in "".join((*result.arguments, *result.environment.values()))
    assert result.replaced == ("config-file",)


@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        pytest.param(
            "http://10.0.0.1:2380,http://127.0.0.1:2380",
            "http://127.0.0.1:2380",
            id="addresses with the same port are merged",
        ),
        pytest.param(
            "https://[::]:2379, http://a.example:2389",
            "https://127.0.0.1:2379,http://127.0.0.1:2389",
            id="different ports are kept",
        ),
        pytest.param("http://10.0.0.1:x", "http://10.0.0.1:x", id="invalid URL is left for etcd to reject"),
    ],
)
def test_copy_listens_only_on_loopback(urls: str, expected: str) -> None:
    assert (
        parse_flags(sandboxed(SettingsBySource(flags={"listen-peer-urls": urls})).arguments)["listen-peer-urls"]
        == expected
    )


def test_omits_and_reports_settings_that_do_not_apply_in_the_sandbox() -> None:
    flags = {"wal-dir": "/mnt/wal", "force-new-cluster": "false", "discovery-srv": "a.example", "enable-pprof": "true"}

    result = sandboxed(SettingsBySource(flags=flags))

    assert not flags.keys() & parse_flags(result.arguments).keys()
    assert sorted(result.replaced) == sorted(flags)


def test_replaces_jwt_tokens_because_their_keys_stay_on_the_node() -> None:
    result = sandboxed(SettingsBySource(flags={"auth-token": "jwt,pub-key=/k.pub,priv-key=/k,sign-method=RS256"}))

    assert parse_flags(result.arguments)["auth-token"] == "simple"


@pytest.mark.parametrize("value", ["", "a:/=0 b"])
@pytest.mark.parametrize("source", ["flags", "variables"])
def test_preserves_settings_that_a_newer_release_may_reject(source: str, value: str) -> None:
    settings = {name: value for names in REMOVED_SETTINGS.values() for name in names}

    result = sandboxed(SettingsBySource(**{source: settings}))

    flags = dict(argument.removeprefix("--").split("=", 1) for argument in result.arguments)
    assert settings.items() <= (flags if source == "flags" else as_settings(result.environment)).items()
    assert result.replaced == ()


STARTUP_LINE = '{"level":"info","msg":"starting etcd"}'


@pytest.mark.parametrize(
    ("log", "status", "reason"),
    [
        pytest.param(
            [STARTUP_LINE, "flag provided but not defined: -v2", "Usage:", "  etcd"],
            2,
            "-v2",
            id="an unknown flag, before the usage",
        ),
        pytest.param(
            [STARTUP_LINE, '{"level":"panic","msg":"disallowed v2 WAL"}', "goroutine 1:"],
            2,
            "v2 WAL",
            id="a panic, before its stack",
        ),
        pytest.param(
            ['{"level":"fatal","msg":"first"}', '{"level":"fatal","msg":"last"}'], 1, "last", id="last fatal message"
        ),
        pytest.param([STARTUP_LINE, ""], 1, "starting etcd", id="no reason"),
        pytest.param([], -9, "signal 9", id="killed"),
        pytest.param(["panic: " + "x" * 100_000], 2, "xxx", id="long line is truncated"),
    ],
)
def test_extracts_the_exit_reason_from_the_log(log: list[str], status: int, reason: str) -> None:
    assert reason in explain_etcd_exit(log, status)
    assert len(explain_etcd_exit(log, status)) < 500


def test_warns_once_about_reappeared_members_and_ignored_variables() -> None:
    """etcd starts despite these problems, so users are unlikely to notice them in its log."""
    reappeared = '{"msg":"Detected member only in v3store but missing in v2store","member":"{ID:a9 Name:m9 }"}'
    ignored = '{"msg":"unrecognized environment variable","environment-variable":"ETCD_ENABLE_V2=true"}'

    result = extract_startup_warnings([reappeared, reappeared, ignored], release="3.6.17")

    assert ["m9 (a9)" in warning for warning in result] == [True, False]
    assert result[1].count("ETCD_ENABLE_V2") == 1
    assert extract_startup_warnings([STARTUP_LINE], release="3.6.17") == ()


@pytest.mark.parametrize(
    ("results", "passed"), [((True, True), True), ((True, False), False), ((True, None), None), ((), None)]
)
def test_rehearsal_passes_only_if_every_step_passes(results: tuple[bool | None, ...], passed: bool | None) -> None:
    """A step that could not run makes the result inconclusive."""
    steps = tuple(RehearsalStep("start", result, "") for result in results)

    assert (
        UpgradeRehearsalDocument.of(UpgradeRehearsal("prod", "member m1", "3.6.17", steps)).to_dict()["passed"]
        is passed
    )
