"""A recovery contacts an API server address from the store only after the user has confirmed it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from etcd_dr.cli.recovery import api_servers
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.stale_state import StaleKubernetesState


@pytest.mark.parametrize(
    ("live", "has_terminal", "may_prompt", "agrees", "expected"),
    [
        pytest.param(["192.0.2.2"], False, False, False, ["192.0.2.2"], id="live address"),
        pytest.param([], True, True, True, ["192.0.2.1"], id="confirmed"),
        pytest.param([], True, True, False, [], id="declined"),
        pytest.param([], True, False, True, [], id="--yes"),
        pytest.param([], False, True, True, [], id="no terminal"),
    ],
)
def test_contacts_only_trusted_addresses(
    monkeypatch: pytest.MonkeyPatch,
    *,
    live: list[str],
    has_terminal: bool,
    may_prompt: bool,
    agrees: bool,
    expected: list[str],
) -> None:
    contacted: list[str] = []

    def probe(_target: object, addresses: dict[str, str], _context: object) -> dict[str, bool]:
        contacted.extend(addresses.values())
        return dict.fromkeys(addresses, True)

    monkeypatch.setattr(api_servers, "probe_api_servers", probe)
    monkeypatch.setattr(api_servers, "read_live_addresses", lambda *_: live)
    monkeypatch.setattr(api_servers, "_confirm", lambda *_: agrees)
    invocation = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: has_terminal), note=str)
    manifest = SimpleNamespace(topology=(), expects=Expectations(left=StaleKubernetesState(api_servers=("192.0.2.1",))))

    usable = api_servers.discover_api_servers(
        invocation, SimpleNamespace(discovered_nodes=()), manifest, None, confirmed=(), may_prompt=may_prompt
    )

    assert contacted == list(usable.values()) == expected
