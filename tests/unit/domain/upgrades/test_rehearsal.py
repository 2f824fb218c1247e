"""How the copy of a member is started, without its node's places, and what is read in its log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from etcd_dr.documents.upgrades import UpgradeRehearsalDocument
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

STAND = RehearsalSandbox("/tmp/copy", "/tmp/ca.crt", "/tmp/any.crt", "/tmp/any.key", "http://127.0.0.1:7000")
PKI = "/etc/kubernetes/pki/etcd"
CERTIFICATES = {"cert-file": STAND.cert_file, "key-file": STAND.key_file, "trusted-ca-file": STAND.ca_file}
OF_THE_STAND = {f"{side}{name}": path for side in ("", "peer-") for name, path in CERTIFICATES.items()}
KUBEADM = {name: f"{PKI}/{name}" for name in OF_THE_STAND} | {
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
LISTENS = {"listen-client-urls": "https://127.0.0.1:2379", "listen-peer-urls": "https://127.0.0.1:2380"}
HERE = OF_THE_STAND | ADDED | LISTENS | {"data-dir": STAND.data_dir, "listen-metrics-urls": STAND.metrics_url}


def started(settings: SettingsBySource, **how: Any) -> RehearsalStartSettings:
    return build_start_settings(settings, STAND, config_path="/tmp/etcd.yaml", **how)


def test_places_of_the_node_are_replaced_and_all_else_stays() -> None:
    """An unknown flag, too: whether the release takes it is what is asked."""
    found = started(SettingsBySource(flags=KUBEADM))

    assert parse_flags(found.arguments) == KUBEADM | HERE
    assert (found.environment, found.config) == ({}, None)
    assert set(found.replaced) <= set(HERE)
    assert {"cert-file", "key-file", "listen-peer-urls"} <= set(found.replaced)


def as_settings(environment: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix("ETCD_").lower().replace("_", "-"): value for name, value in environment.items()}


def test_variable_is_replaced_as_a_variable() -> None:
    """etcd refuses a setting that is given both ways: conflicting environment variable."""
    found = started(SettingsBySource(variables=KUBEADM), force_new_cluster=True)

    flags = parse_flags(found.arguments)
    assert flags == {"log-outputs": "stderr", "unsafe-no-fsync": "true", "force-new-cluster": "true"}
    assert as_settings(found.environment) | flags == KUBEADM | HERE | {"force-new-cluster": "true"}


def test_file_is_written_anew_with_its_types_and_sections() -> None:
    """Beside it etcd heeds no flag and no variable, so that everything has to stand in it."""
    found = started(SettingsBySource(flags={"config-file": "/etc/etcd.yaml"}, config=KUBEADM), force_new_cluster=True)

    assert (found.arguments, found.environment) == (("--config-file=/tmp/etcd.yaml",), {})
    for section in ("client-transport-security", "peer-transport-security"):
        assert found.config[section] == CERTIFICATES | {"client-cert-auth": True}
    assert (found.config["data-dir"], found.config["listen-metrics-urls"]) == (STAND.data_dir, STAND.metrics_url)
    assert found.config["snapshot-count"] == 10000
    assert found.config["experimental-watch-progress-notify-interval"] == "5s"
    assert found.config["force-new-cluster"] is True


def test_file_has_each_value_in_the_type_that_etcd_wants() -> None:
    """With another one no release starts, and the rehearsal would blame the coming one."""
    texts = {"name": "0012", "auto-compaction-retention": "5", "max-snapshots": "\N{SUPERSCRIPT TWO}"}
    others = {"cipher-suites": "A,B", "experimental-corrupt-check-time": "1800000000000"}

    found = started(SettingsBySource(config=texts | others)).config

    assert [found[name] for name in (*texts, *others)] == [*texts.values(), ["A", "B"], 1800000000000]
    assert found["log-outputs"] == ["stderr"]
    assert started(SettingsBySource(config={"name": "true"})).config["name"] == "true"


@pytest.mark.parametrize("place", ["flags", "variables"])
def test_file_that_was_not_read_is_left_out_and_told(place: str) -> None:
    """It is not on this machine, and etcd would end because of that."""
    found = started(SettingsBySource(**{place: {"config-file": "/etc/etcd.yaml"}}))

    assert "/etc/etcd.yaml" not in "".join((*found.arguments, *found.environment.values()))
    assert found.replaced == ("config-file",)


@pytest.mark.parametrize(
    ("urls", "here"),
    [
        pytest.param(
            "http://10.0.0.1:2380,http://127.0.0.1:2380",
            "http://127.0.0.1:2380",
            id="two addresses of a node are one here",
        ),
        pytest.param(
            "https://[::]:2379, http://a.example:2389",
            "https://127.0.0.1:2379,http://127.0.0.1:2389",
            id="two ports stay two",
        ),
        pytest.param("http://10.0.0.1:x", "http://10.0.0.1:x", id="nonsense is etcd's to refuse"),
    ],
)
def test_copy_listens_on_this_machine_alone(urls: str, here: str) -> None:
    assert (
        parse_flags(started(SettingsBySource(flags={"listen-peer-urls": urls})).arguments)["listen-peer-urls"] == here
    )


def test_what_reaches_out_or_lies_elsewhere_is_left_out_and_told() -> None:
    flags = {"wal-dir": "/mnt/wal", "force-new-cluster": "false", "discovery-srv": "a.example", "enable-pprof": "true"}

    found = started(SettingsBySource(flags=flags))

    assert not flags.keys() & parse_flags(found.arguments).keys()
    assert sorted(found.replaced) == sorted(flags)


def test_keys_of_tokens_stay_on_their_node() -> None:
    found = started(SettingsBySource(flags={"auth-token": "jwt,pub-key=/k.pub,priv-key=/k,sign-method=RS256"}))

    assert parse_flags(found.arguments)["auth-token"] == "simple"


@pytest.mark.parametrize("value", ["", "a:/=0 b"])
@pytest.mark.parametrize("place", ["flags", "variables"])
def test_settings_that_decide_about_a_start_are_never_touched(place: str, value: str) -> None:
    settings = {name: value for names in REMOVED_SETTINGS.values() for name in names}

    found = started(SettingsBySource(**{place: settings}))

    flags = dict(argument.removeprefix("--").split("=", 1) for argument in found.arguments)
    assert settings.items() <= (flags if place == "flags" else as_settings(found.environment)).items()
    assert found.replaced == ()


STARTS = '{"level":"info","msg":"starting etcd"}'


@pytest.mark.parametrize(
    ("log", "status", "said"),
    [
        pytest.param(
            [STARTS, "flag provided but not defined: -v2", "Usage:", "  etcd"],
            2,
            "-v2",
            id="an unknown flag, before the usage",
        ),
        pytest.param(
            [STARTS, '{"level":"panic","msg":"disallowed v2 WAL"}', "goroutine 1:"],
            2,
            "v2 WAL",
            id="a panic, before its stack",
        ),
        pytest.param(
            ['{"level":"fatal","msg":"first"}', '{"level":"fatal","msg":"last"}'], 1, "last", id="the last word"
        ),
        pytest.param([STARTS, ""], 1, "starting etcd", id="no reason"),
        pytest.param([], -9, "signal 9", id="killed"),
        pytest.param(["panic: " + "x" * 100_000], 2, "xxx", id="a long line is cut"),
    ],
)
def test_reason_is_found_in_the_log(log: list[str], status: int, said: str) -> None:
    assert said in explain_etcd_exit(log, status)
    assert len(explain_etcd_exit(log, status)) < 500


def test_members_that_return_and_ignored_variables_are_warnings() -> None:
    """etcd starts with both, and nobody reads its log then. Each is named once."""
    returned = '{"msg":"Detected member only in v3store but missing in v2store","member":"{ID:a9 Name:m9 }"}'
    ignored = '{"msg":"unrecognized environment variable","environment-variable":"ETCD_ENABLE_V2=true"}'

    found = extract_startup_warnings([returned, returned, ignored], release="3.6.17")

    assert ["m9 (a9)" in each for each in found] == [True, False]
    assert found[1].count("ETCD_ENABLE_V2") == 1
    assert extract_startup_warnings([STARTS], release="3.6.17") == ()


@pytest.mark.parametrize(
    ("results", "passed"), [((True, True), True), ((True, False), False), ((True, None), None), ((), None)]
)
def test_rehearsal_passes_only_where_every_step_did(results: tuple[bool | None, ...], passed: bool | None) -> None:
    """What could not be tried proves nothing."""
    steps = tuple(RehearsalStep("start", result, "") for result in results)

    assert (
        UpgradeRehearsalDocument.of(UpgradeRehearsal("prod", "member m1", "3.6.17", steps)).to_dict()["passed"]
        is passed
    )
