"""Resolution of `--to` to an etcd version, and detection of settings that this version no longer supports."""

from __future__ import annotations

import pytest

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.bundled_etcd import format_releases_with
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.releases import (
    KNOWN_MINORS,
    UpgradeTarget,
    format_minor,
    minors_between,
    parse_upgrade_target,
)
from etcd_dr.domain.nodes.removed_settings import REMOVED_SETTINGS, find_removed_settings, serves_v2
from etcd_dr.domain.platforms import get_platform
from etcd_dr.errors import UsageError


def parse_target(text: str, platform: str = "") -> UpgradeTarget:
    return parse_upgrade_target(text, platform=get_platform(platform).advice)


@pytest.mark.parametrize("platform", ["", "local", "systemd", "static-pod", "talos"])
def test_etcd_version_is_parsed_identically_on_every_platform(platform: str) -> None:
    targets = [parse_target(text, platform) for text in ("3.6", " v3.6.17 ", "etcd 3.7.4", "3.5.0-rc.1")]

    assert targets == [
        UpgradeTarget((3, 6)),
        UpgradeTarget((3, 6), 17),
        UpgradeTarget((3, 7), 4),
        UpgradeTarget((3, 5), 0),
    ]
    assert [target.version for target in targets[:2]] == [None, EtcdVersion(3, 6, 17)]
    assert all(parse_target(format_minor(minor), platform).minor == minor for minor in KNOWN_MINORS)


@pytest.mark.parametrize(
    ("text", "platform", "etcd", "bundled_with"),
    [
        ("1.34", "static-pod", "3.6.5", "Kubernetes 1.34"),
        ("v1.34.1", "static-pod", "3.6.4", "Kubernetes 1.34.1"),
        ("1.34.99", "static-pod", "3.6.5", "Kubernetes 1.34.99"),
        ("1.33.0-rc.1", "static-pod", "3.5.21", "Kubernetes 1.33.0"),
        ("kubernetes-1.34", "", "3.6.5", "Kubernetes 1.34"),
        ("K8s 1.37", "systemd", "3.7.0", "Kubernetes 1.37"),
        ("1.38", "static-pod", "3.7.3", "Kubernetes 1.38"),
        ("v1.38.0-rc.0", "static-pod", "3.7.3", "Kubernetes 1.38.0"),
        ("1.32.9", "static-pod", "3.5.16", "Kubernetes 1.32.9"),
        ("1.32.10", "static-pod", "3.5.24", "Kubernetes 1.32.10"),
        ("1.12", "talos", "3.6.14", "Talos 1.12"),
        ("1.15", "talos", "3.7.5", "Talos 1.15"),
        ("1.8.4", "talos", "3.5.17", "Talos 1.8.4"),
        ("1.9.6", "talos", "3.5.21", "Talos 1.9.6"),
        ("v1.10.8", "talos", "3.5.21", "Talos 1.10.8"),
        ("1.10.9", "talos", "3.5.26", "Talos 1.10.9"),
        ("talos-1.12", "static-pod", "3.6.14", "Talos 1.12"),
        ("v1.34.3+k3s1", "", "3.6.6", "k3s 1.34.3"),
        ("v1.34.3-rc1+k3s1", "", "3.6.6", "k3s 1.34.3"),
        ("kubernetes-1.33.10+k3s1", "systemd", "3.5.26", "k3s 1.33.10"),
        ("v1.34.3+rke2r1", "static-pod", "3.6.6", "RKE2 1.34.3"),
        ("v1.34.3+rke2r2", "static-pod", "3.6.7", "RKE2 1.34.3"),
        ("v1.33.7-rke2r2", "", "3.5.26", "RKE2 1.33.7"),
        ("v1.34.4+rke2r2", "", "3.6.7", "RKE2 1.34.4"),
        ("k3s 1.33", "", "3.6.12", "k3s 1.33"),
    ],
)
def test_resolves_a_distribution_release_to_its_bundled_etcd(
    text: str, platform: str, etcd: str, bundled_with: str
) -> None:
    """An unlisted patch release resolves to the closest earlier one. A minor version resolves to its newest patch."""
    target = parse_target(text, platform)

    assert (str(target), target.bundled_with) == (etcd, bundled_with)


@pytest.mark.parametrize("platform", ["", "static-pod", "talos"])
@pytest.mark.parametrize(
    "text",
    [
        *("", "latest", "3", "36", "3.6.", "3.6.x", "3.6 3.7", "--to", "3.6\n3.7", "9" * 5000),
        *("2.3", "4.0", "3.3", "3.8", "3.60", "etcd-1.34", "1.29", "kubernetes-1.99", "talos-1.99", "1.99"),
    ],
)
def test_rejects_an_invalid_or_unknown_version(text: str, platform: str) -> None:
    """Guessing could report an unsafe upgrade as safe."""
    with pytest.raises(UsageError) as raised:
        parse_target(text, platform)

    assert len(raised.value.subject or "") <= len("--to ") + 60


@pytest.mark.parametrize(
    ("text", "platform"),
    [
        pytest.param("1.34", "", id="unknown platform"),
        pytest.param("1.34", "systemd", id="systemd does not bundle etcd"),
        pytest.param("1.34", "talos", id="Talos has no 1.34"),
        pytest.param("kubernetes-1.34", "talos", id="Kubernetes does not determine the etcd version on Talos"),
        pytest.param("v1.34.3+k0s.0", "static-pod", id="k0s bundles a different etcd"),
        pytest.param("v1.34.3+k3s1", "talos", id="k3s does not determine the etcd version on Talos"),
    ],
)
def test_requires_an_etcd_version_if_the_release_does_not_determine_it(text: str, platform: str) -> None:
    with pytest.raises(UsageError) as raised:
        parse_target(text, platform)

    assert "--to 3." in raised.value.next_step


def test_future_talos_release_is_not_mistaken_for_kubernetes() -> None:
    with pytest.raises(UsageError) as raised:
        parse_target("1.25", "talos")

    assert "Kubernetes" not in raised.value.message


def test_lists_the_releases_that_bundle_an_etcd_version() -> None:
    assert format_releases_with(EtcdVersion(3, 5, 26), "k3s") == "1.32.12 and later patches, 1.33.8 to 1.33.10"
    assert format_releases_with(EtcdVersion(3, 5, 26), "Talos") == "1.10.9 and later patches"
    assert format_releases_with(EtcdVersion(3, 5, 32), "k3s") == ""


def test_upgrade_path_includes_every_intermediate_minor_version() -> None:
    assert minors_between((3, 4), (3, 7)) == ((3, 5), (3, 6), (3, 7))
    assert minors_between((3, 6), (3, 6)) == minors_between((3, 6), (3, 5)) == ()


def test_target_without_a_patch_number_means_the_newest_patch() -> None:
    assert [parse_target(text).is_before(4) for text in ("3.7.3", "3.7.4", "3.7")] == [True, False, False]


CHECK_TIME = {"experimental-corrupt-check-time": "30m"}
DEBUG_OFF = {"debug": "false"}
V2_OFF = {"enable-v2": "false"}
V2_ON = {"enable-v2": "true"}
V2_NOT_DEPRECATED = {"v2-deprecation": "not-yet"}


@pytest.mark.parametrize(
    ("settings", "target", "replacement"),
    [
        pytest.param(SettingsBySource(flags=CHECK_TIME), (3, 7), "--corrupt-check-time=30m", id="renamed flag"),
        pytest.param(
            SettingsBySource(flags={"experimental-initial-corrupt-check": "true"}),
            (3, 7),
            "--feature-gates=InitialCorruptCheck=true",
            id="flag replaced by a feature gate",
        ),
        pytest.param(SettingsBySource(flags={"debug": "true"}), (3, 5), "--log-level=debug", id="enabled debug flag"),
        pytest.param(SettingsBySource(flags=DEBUG_OFF), (3, 5), "", id="disabled debug flag"),
        pytest.param(SettingsBySource(flags=V2_OFF), (3, 6), "", id="disabled v2 flag"),
        pytest.param(SettingsBySource(flags=V2_NOT_DEPRECATED), (3, 6), "", id="rejected flag value"),
        pytest.param(SettingsBySource(variables=V2_NOT_DEPRECATED), (3, 6), "", id="rejected variable value"),
    ],
)
def test_reports_a_setting_that_prevents_startup(
    settings: SettingsBySource, target: tuple[int, int], replacement: str
) -> None:
    [removed] = find_removed_settings(settings, [target])

    assert removed.prevents_startup
    assert removed.replacement == replacement


@pytest.mark.parametrize(
    ("settings", "target", "replacement"),
    [
        pytest.param(
            SettingsBySource(variables=CHECK_TIME), (3, 7), "ETCD_CORRUPT_CHECK_TIME=30m", id="renamed variable"
        ),
        pytest.param(SettingsBySource(config=CHECK_TIME), (3, 7), "corrupt-check-time: 30m", id="renamed config key"),
        pytest.param(
            SettingsBySource(config={"experimental-snapshot-catch-up-entries": "5000"}),
            (3, 7),
            "snapshot-catchup-entries: 5000",
            id="config key with a different spelling",
        ),
        pytest.param(SettingsBySource(variables=V2_ON), (3, 6), "", id="enabled v2 variable"),
        pytest.param(SettingsBySource(config=V2_ON), (3, 6), "", id="enabled v2 config key"),
    ],
)
def test_reports_a_setting_that_the_target_ignores(
    settings: SettingsBySource, target: tuple[int, int], replacement: str
) -> None:
    [removed] = find_removed_settings(settings, [target])

    assert not removed.prevents_startup
    assert removed.replacement == replacement


@pytest.mark.parametrize(
    ("settings", "target"),
    [
        pytest.param(SettingsBySource(variables=DEBUG_OFF), (3, 5), id="disabled debug variable"),
        pytest.param(SettingsBySource(config=DEBUG_OFF), (3, 5), id="disabled debug config key"),
        pytest.param(SettingsBySource(variables=V2_OFF), (3, 6), id="disabled v2 variable"),
        pytest.param(SettingsBySource(config=V2_OFF), (3, 6), id="disabled v2 config key"),
        pytest.param(SettingsBySource(config=V2_NOT_DEPRECATED), (3, 6), id="value accepted only in a config file"),
        pytest.param(SettingsBySource(flags={"v2-deprecation": "write-only"}), (3, 6), id="accepted flag value"),
    ],
)
def test_does_not_report_a_harmless_setting(settings: SettingsBySource, target: tuple[int, int]) -> None:
    assert not find_removed_settings(settings, [target])


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        (SettingsBySource(flags=CHECK_TIME), "--experimental-corrupt-check-time=30m"),
        (SettingsBySource(variables=CHECK_TIME), "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=30m"),
        (SettingsBySource(config=CHECK_TIME), "experimental-corrupt-check-time: 30m"),
    ],
)
def test_reports_a_setting_in_the_syntax_of_its_source(settings: SettingsBySource, text: str) -> None:
    assert find_removed_settings(settings, [(3, 7)])[0].text == text


@pytest.mark.parametrize("value", ["", "false", "x y"])
@pytest.mark.parametrize("minor", REMOVED_SETTINGS, ids=format_minor)
def test_reports_exactly_the_flags_that_a_minor_version_removed(minor: tuple[int, int], value: str) -> None:
    flags = {"name": "m1"} | {name: value for names in REMOVED_SETTINGS.values() for name in names}

    removed = find_removed_settings(SettingsBySource(flags=flags), [minor])

    assert {setting.name: setting.prevents_startup for setting in removed} == dict.fromkeys(
        REMOVED_SETTINGS[minor], True
    )


@pytest.mark.parametrize(("value", "is_enabled"), [("true", True), ("TRUE", True), ("false", False), ("0", False)])
def test_v2_api_can_be_enabled_from_any_source(value: str, is_enabled: bool) -> None:
    assert serves_v2(SettingsBySource(flags={"enable-v2": value})) is is_enabled
    assert serves_v2(SettingsBySource(variables={"enable-v2": value})) is is_enabled
    assert serves_v2(SettingsBySource(config={"enable-v2": value})) is is_enabled


def test_v2_api_is_disabled_by_default() -> None:
    assert not serves_v2(SettingsBySource())
