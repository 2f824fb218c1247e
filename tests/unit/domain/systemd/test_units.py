"""Choosing among several systemd units that can run etcd."""

from __future__ import annotations

from dataclasses import replace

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
    ],
)
def test_unit_is_chosen_only_with_evidence(units: list[UnitCandidate], urls: list[str], expected: str | None) -> None:
    chosen = choose_unit(units, lambda: urls)

    assert (chosen.name if chosen else None) == expected
