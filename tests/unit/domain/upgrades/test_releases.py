"""Which etcd is meant by what people write behind --to, and which settings it does not take any more."""

from __future__ import annotations

import pytest

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.bundled_etcd import format_releases_with
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.releases import (
    KNOWN_MINORS,
    UpgradeTarget,
    format_minor,
    minors_between,
    parse_upgrade_target,
)
from etcd_dr.domain.nodes.removed_settings import REMOVED_SETTINGS, find_removed_settings, serves_v2
from etcd_dr.errors import UsageError


def coming(text: str, platform: str = "") -> UpgradeTarget:
    return parse_upgrade_target(text, platform=get_platform(platform))


@pytest.mark.parametrize("platform", ["", "local", "systemd", "static-pod", "talos"])
def test_release_of_etcd_means_the_same_everywhere(platform: str) -> None:
    found = [coming(text, platform) for text in ("3.6", " v3.6.17 ", "etcd 3.7.4", "3.5.0-rc.1")]

    assert found == [
        UpgradeTarget((3, 6)),
        UpgradeTarget((3, 6), 17),
        UpgradeTarget((3, 7), 4),
        UpgradeTarget((3, 5), 0),
    ]
    assert [each.version for each in found[:2]] == [None, EtcdVersion(3, 6, 17)]
    assert all(coming(format_minor(minor), platform).minor == minor for minor in KNOWN_MINORS)


@pytest.mark.parametrize(
    ("text", "platform", "etcd", "brought_by"),
    [
        ("1.34", "static-pod", "3.6.5", "Kubernetes 1.34"),
        ("v1.34.1", "static-pod", "3.6.4", "Kubernetes 1.34.1"),
        ("1.34.99", "static-pod", "3.6.5", "Kubernetes 1.34.99"),
        ("1.33.0-rc.1", "static-pod", "3.5.21", "Kubernetes 1.33.0"),
        ("kubernetes-1.34", "", "3.6.5", "Kubernetes 1.34"),
        ("K8s 1.37", "systemd", "3.7.0", "Kubernetes 1.37"),
        ("1.32.9", "static-pod", "3.5.16", "Kubernetes 1.32.9"),
        ("1.32.10", "static-pod", "3.5.24", "Kubernetes 1.32.10"),
        ("1.12", "talos", "3.6.14", "Talos 1.12"),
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
def test_release_of_a_distribution_brings_its_etcd(text: str, platform: str, etcd: str, brought_by: str) -> None:
    """That of the newest patch before the one that is named; of the newest of all, where none is."""
    found = coming(text, platform)

    assert (str(found), found.bundled_with) == (etcd, brought_by)


@pytest.mark.parametrize("platform", ["", "static-pod", "talos"])
@pytest.mark.parametrize(
    "text",
    [
        *("", "latest", "3", "36", "3.6.", "3.6.x", "3.6 3.7", "--to", "3.6\n3.7", "9" * 5000),
        *("2.3", "4.0", "3.3", "3.8", "3.60", "etcd-1.34", "1.29", "kubernetes-1.99", "talos-1.99", "1.99"),
    ],
)
def test_what_is_not_known_is_refused(text: str, platform: str) -> None:
    """A guess would be called sound."""
    with pytest.raises(UsageError) as refused:
        coming(text, platform)

    assert len(refused.value.subject or "") <= len("--to ") + 60


@pytest.mark.parametrize(
    ("text", "platform"),
    [
        pytest.param("1.34", "", id="nobody says whose release it is"),
        pytest.param("1.34", "systemd", id="a unit"),
        pytest.param("1.34", "talos", id="Talos has no 1.34"),
        pytest.param("kubernetes-1.34", "talos", id="Kubernetes on Talos leaves etcd as it is"),
        pytest.param("v1.34.3+k0s.0", "static-pod", id="k0s has an etcd of its own"),
        pytest.param("v1.34.3+k3s1", "talos", id="k3s on Talos leaves etcd as it is"),
    ],
)
def test_release_that_does_not_tell_its_etcd_asks_for_it(text: str, platform: str) -> None:
    with pytest.raises(UsageError) as refused:
        coming(text, platform)

    assert "--to 3." in refused.value.next_step


def test_releases_that_bring_an_etcd_are_named() -> None:
    assert format_releases_with(EtcdVersion(3, 5, 26), "k3s") == "1.32.12 and later patches, 1.33.8 to 1.33.10"
    assert format_releases_with(EtcdVersion(3, 5, 26), "Talos") == "1.10.9 and later patches"
    assert format_releases_with(EtcdVersion(3, 5, 32), "k3s") == ""


def test_upgrade_comes_to_every_minor_between() -> None:
    assert minors_between((3, 4), (3, 7)) == ((3, 5), (3, 6), (3, 7))
    assert minors_between((3, 6), (3, 6)) == minors_between((3, 6), (3, 5)) == ()


def test_newest_patch_is_before_none() -> None:
    """`--to 3.7` means the newest, which has every repair."""
    assert [coming(text).is_before(4) for text in ("3.7.3", "3.7.4", "3.7")] == [True, False, False]


FLAG, VARIABLE, FILE = "flags", "variables", "config"
CHECK, CATCH_UP = "experimental-corrupt-check-time=30m", "experimental-snapshot-catch-up-entries=5000"
GATE = "experimental-initial-corrupt-check=true"


def made(place: str, setting: str) -> SettingsBySource:
    return SettingsBySource(**{place: dict([setting.split("=")])})


@pytest.mark.parametrize(
    ("place", "setting", "minor", "expected"),
    [
        pytest.param(FLAG, CHECK, 7, [("--corrupt-check-time=30m", True)], id="a renamed flag ends etcd"),
        pytest.param(VARIABLE, CHECK, 7, [("ETCD_CORRUPT_CHECK_TIME=30m", False)], id="a renamed variable is off"),
        pytest.param(FILE, CHECK, 7, [("corrupt-check-time: 30m", False)], id="a renamed key is off"),
        pytest.param(
            FILE, CATCH_UP, 7, [("snapshot-catchup-entries: 5000", False)], id="a key that is spelt otherwise"
        ),
        pytest.param(FLAG, GATE, 7, [("--feature-gates=InitialCorruptCheck=true", True)], id="a flag becomes a gate"),
        pytest.param(FLAG, "debug=true", 5, [("--log-level=debug", True)], id="a switch becomes a level"),
        pytest.param(FLAG, "debug=false", 5, [("", True)], id="a switch that was off"),
        pytest.param(VARIABLE, "debug=false", 5, [], id="does no harm as a variable"),
        pytest.param(FILE, "debug=false", 5, [], id="nor as a key"),
        pytest.param(FLAG, "enable-v2=false", 6, [("", True)], id="v2 that was off"),
        pytest.param(VARIABLE, "enable-v2=false", 6, [], id="v2 that was off, as a variable"),
        pytest.param(FILE, "enable-v2=false", 6, [], id="v2 that was off, as a key"),
        pytest.param(VARIABLE, "enable-v2=true", 6, [("", False)], id="v2 that was on, as a variable"),
        pytest.param(FILE, "enable-v2=true", 6, [("", False)], id="v2 that was on, as a key"),
        pytest.param(FLAG, "v2-deprecation=not-yet", 6, [("", True)], id="a refused value of a flag"),
        pytest.param(VARIABLE, "v2-deprecation=not-yet", 6, [("", True)], id="a refused value of a variable"),
        pytest.param(FILE, "v2-deprecation=not-yet", 6, [], id="a file may have that value"),
        pytest.param(FLAG, "v2-deprecation=write-only", 6, [], id="another value is taken"),
    ],
)
def test_replacement_and_whether_etcd_ends(place: str, setting: str, minor: int, expected: object) -> None:
    found = find_removed_settings(made(place, setting), [(3, minor)])

    assert [(each.replacement, each.prevents_startup) for each in found] == expected


def test_setting_is_told_as_it_is_written() -> None:
    said = [find_removed_settings(made(place, CHECK), [(3, 7)])[0].text for place in (FLAG, VARIABLE, FILE)]

    assert said == [f"--{CHECK}", "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=30m", "experimental-corrupt-check-time: 30m"]


@pytest.mark.parametrize("value", ["", "false", "x y"])
@pytest.mark.parametrize("minor", REMOVED_SETTINGS, ids=format_minor)
def test_flag_ends_exactly_the_minor_that_lacks_it(minor: tuple[int, int], value: str) -> None:
    flags = {"name": "m1"} | {name: value for names in REMOVED_SETTINGS.values() for name in names}

    found = find_removed_settings(SettingsBySource(flags=flags), [minor])

    assert {each.name: each.prevents_startup for each in found} == dict.fromkeys(REMOVED_SETTINGS[minor], True)


@pytest.mark.parametrize("place", [FLAG, VARIABLE, FILE])
def test_first_api_is_served_where_it_was_switched_on(place: str) -> None:
    serves = [serves_v2(made(place, f"enable-v2={value}")) for value in ("true", "TRUE", "false", "0")]

    assert serves == [True, True, False, False]
    assert not serves_v2(SettingsBySource())
