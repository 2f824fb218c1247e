"""`doctor` names the old addresses of Talos nodes. The log lines follow those of etcd 3.5.30."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.talos.node_state import TalosReport
from fakes.talos_observations import ETCD_UNRESPONSIVE, NOW, etcd_service, node, observe_talos


def log_line(message: str, *, age_seconds: int = 5, **fields: object) -> str:
    fields = {name.replace("_", "-"): value for name, value in fields.items()}
    time = (NOW - timedelta(seconds=age_seconds)).strftime("%Y-%m-%dT%H:%M:%S.000000Z")
    return json.dumps({"level": "warn", "ts": time, "msg": message, **fields}, separators=(",", ":"))


def failed_probe(peer: int, host: str, *, age_seconds: int = 5) -> str:
    error = f"dial tcp {host}:2380: connect: no route to host"
    return log_line("prober detected unhealthy status", age_seconds=age_seconds, remote_peer_id=str(peer), error=error)


def waiting_node(number: int, *lines: str, hosts: list[str] | None = None) -> TalosReport:
    """Return a node whose member has the ID `number`, and waits for quorum after a boot."""
    log = "\n".join([*lines, log_line(f"{number} is starting a new election at term 2")])
    spec = {"name": f"cp-{number}", "advertisedAddresses": hosts or [f"10.0.0.{number}"]}
    services = etcd_service("Running", healthy=False)
    return node(number, services=services, etcd_log=ProbeResult(log), etcd_spec=ProbeResult(spec), **ETCD_UNRESPONSIVE)


def address_findings(*nodes: TalosReport) -> dict[str | None, Finding]:
    findings = evaluate(observe_talos(*nodes))
    return {finding.member: finding for finding in findings if finding.code == "etcd.readdressed"}


@pytest.mark.parametrize("old_host", ["10.9.0.2", "[fd00::2]"])
def test_names_the_address_at_which_the_others_look_for_a_member(old_host: str) -> None:
    findings = address_findings(waiting_node(1, failed_probe(2, old_host)), waiting_node(2))

    assert list(findings) == ["10.0.0.2:50000"]
    assert findings["10.0.0.2:50000"].evidence["peer_urls"] == f"https://{old_host}:2380"
    assert findings["10.0.0.2:50000"].severity is Severity.CRITICAL


@pytest.mark.parametrize(
    ("lines", "hosts"),
    [
        pytest.param([failed_probe(2, "10.0.0.2")], ["10.0.0.2"], id="unreachable at its own address"),
        pytest.param([failed_probe(2, "[fd00::2]")], ["10.0.0.2", "fd00::2"], id="one of several addresses"),
        pytest.param([failed_probe(2, "10.9.0.2", age_seconds=600)], ["10.0.0.2"], id="an old line"),
        pytest.param([failed_probe(3, "10.0.0.3")], ["10.0.0.2"], id="another member is down"),
    ],
)
def test_lack_of_quorum_is_not_a_changed_address(lines: list[str], hosts: list[str]) -> None:
    assert address_findings(waiting_node(1, *lines), waiting_node(2, hosts=hosts)) == {}


@pytest.mark.parametrize(
    ("first", "last", "expected"), [("10.0.0.2", "[fd00::2]", ["10.0.0.2:50000"]), ("10.9.0.2", "10.0.0.2", [])]
)
def test_uses_the_last_peer_url_that_a_starting_member_has_logged(first: str, last: str, expected: list[str]) -> None:
    added = log_line("added remote peer", remote_peer_id="2", remote_peer_urls=[f"https://{first}:2380"])
    updated = log_line(
        "updated remote peer", updated_remote_peer_id="2", updated_remote_peer_urls=[f"https://{last}:2380"]
    )

    assert list(address_findings(waiting_node(1, added, updated), waiting_node(2))) == expected


def test_names_the_old_address_if_another_member_has_it_now() -> None:
    line = log_line("ignored streaming request; ID mismatch", local_member_id="1", remote_peer_id_header="2")

    findings = address_findings(waiting_node(1, line), waiting_node(2))

    assert findings["10.0.0.2:50000"].evidence["peer_urls"] == "https://10.0.0.1:2380"


@pytest.mark.parametrize(("sender", "expected"), [("1", ["10.0.0.1:50000"]), ("9", [])])
def test_reports_a_member_that_connects_to_itself(sender: str, expected: list[str]) -> None:
    line = log_line("failed to find remote peer in cluster", local_member_id="1", remote_peer_id_from=sender)

    assert list(address_findings(waiting_node(1, line), waiting_node(2))) == expected


def test_moved_member_that_does_not_respond_is_found_in_the_member_list() -> None:
    findings = address_findings(node(1), node(2), waiting_node(3, hosts=["10.9.0.3"]))

    assert findings["10.0.0.3:50000"].evidence["peer_urls"] == "https://10.0.0.3:2380"
    assert findings["10.0.0.3:50000"].severity is Severity.WARNING
