"""Choosing among several systemd units that can run etcd."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from etcd_dr.domain.systemd.units import UnitCandidate, choose_unit

URL = "https://10.0.0.1:2380"
MAIN = UnitCandidate("main", urls=frozenset({URL}))
COPY = replace(MAIN, name="copy")
EVENTS = UnitCandidate("events", is_running=True, urls=frozenset({"https://10.0.0.1:2382"}))
PACKAGED = UnitCandidate("packaged", has_default_urls=True, urls=frozenset({"http://localhost:2380"}))
UNKNOWN = UnitCandidate("unknown")


@pytest.mark.parametrize(
    ("units", "urls", "expected"),
    [
        pytest.param([EVENTS, MAIN], [URL], "main", id="stopped member next to another cluster"),
        pytest.param([EVENTS, MAIN], [], None, id="running alone is no evidence"),
        pytest.param([PACKAGED, MAIN], [], "main", id="unconfigured package"),
        pytest.param([COPY, MAIN], [URL], None, id="same URLs"),
        pytest.param([COPY, replace(MAIN, is_running=True)], [URL], "main", id="same URLs, one running"),
        pytest.param([COPY, replace(MAIN, is_fenced=True)], [URL], "main", id="same URLs, one in a recovery"),
        pytest.param([replace(COPY, is_disabled=True), MAIN], [URL], "main", id="same URLs, one disabled"),
        pytest.param([UNKNOWN, MAIN], [URL], None, id="the other unit may have the same URLs"),
        pytest.param([PACKAGED, UNKNOWN], [URL], "unknown", id="k3s without data next to a package"),
        pytest.param([EVENTS, replace(MAIN, is_disabled=True)], [], None, id="stopped member that was started by hand"),
        pytest.param([EVENTS, PACKAGED], [], None, id="stopped member that uses the default URLs"),
        pytest.param([EVENTS, replace(PACKAGED, is_disabled=True)], [], "events", id="package that was never used"),
    ],
)
def test_unit_is_chosen_only_with_evidence(units: list[UnitCandidate], urls: list[str], expected: str | None) -> None:
    chosen = choose_unit(units, lambda: urls, is_for_recovery=True)

    assert (chosen.name if chosen else None) == expected


@pytest.mark.parametrize(("name", "expected"), [("etcd.service", {"etcd.service"}), ("etcd-main.service", {None})])
def test_stopping_a_unit_does_not_change_the_choice(name: str, expected: set[str | None]) -> None:
    choices = set()
    for main_runs, events_runs in product([True, False], repeat=2):
        units = [replace(EVENTS, is_running=events_runs), replace(MAIN, name=name, is_running=main_runs)]
        chosen = choose_unit(units, tuple, is_for_recovery=False)
        choices.add(chosen.name if chosen else None)

    assert choices == expected


def test_running_package_is_not_taken_for_a_stopped_member() -> None:
    units = [replace(PACKAGED, name="etcd.service", is_running=True), MAIN]

    assert choose_unit(units, tuple, is_for_recovery=False) is None
