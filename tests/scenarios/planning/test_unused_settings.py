"""A check blocks a recovery only on a file, port or address that the node's configuration uses."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.kubeadm.steps import AwaitApiServer
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.report import NodeReport, PathStatus
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks import blockers
from etcd_dr.domain.recovery.checks.needs import STEP_NEEDS
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.plan import Plan
from fakes.host_observations import (
    NOW,
    SIGNED_BY_OTHER_CA,
    TRUSTS_OTHER_CA,
    YESTERDAY,
    api_server,
    certificate,
    certificates,
    launch_config,
    node,
    observe_hosts,
)

BLOCKS = Severity.CRITICAL
WARNS = Severity.WARNING
PLAIN_URL = "http://10.0.0.3:2379"
TLS_URL = "https://10.0.0.3:2379"
PLAIN_CLIENTS = {"listen_client_urls": PLAIN_URL, "advertise_client_urls": PLAIN_URL}
PLAIN_PEERS = {"listen_peer_urls": "http://10.0.0.3:2380", "initial_advertise_peer_urls": "http://10.0.0.3:2380"}
BOTH_LISTENERS = {**PLAIN_CLIENTS, "listen_client_urls": f"{PLAIN_URL},https://10.0.0.3:2479"}
TLS_METRICS = {**PLAIN_CLIENTS, "listen_metrics_urls": "https://10.0.0.3:2381"}
AUTO_TLS = {"auto_tls": "true", "cert_file": ""}
EXPIRED = {"not_after": YESTERDAY}


@pytest.fixture
def tls_restore(planning: PlanningHarness) -> Plan:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    return planning.plan()


@pytest.fixture
def plain_restore(tls_restore: Plan) -> Plan:
    """A restore of a cluster whose client and peer URLs are all plain."""
    return Plan.model_validate_json(tls_restore.model_dump_json().replace("https://", "http://"))


def check(plan: Plan, report: NodeReport, *others: NodeReport) -> dict[str, Severity]:
    findings = evaluate(observe_hosts(report, *others, members=()))
    needs = needs_by_node(plan.steps, plan.platform)[report.name]
    checks = blockers.check_findings(plan, report, needs, findings, now=NOW)
    return {check.code: check.severity for check in sorted(checks, key=lambda check: check.severity.rank)}


def cp3(settings: dict[str, str], **overrides: Any) -> NodeReport:
    return node(3, etcd=launch_config(3, **settings), **overrides)


def test_expired_and_missing_files_on_a_node_with_plain_urls_do_not_block(plain_restore: Plan, tmp_path: Path) -> None:
    files = LocalAuthority(tmp_path, valid_from=NOW - timedelta(days=9), valid_until=YESTERDAY).issue("etcd")
    paths = {"cert_file": files.certificate, "key_file": tmp_path / "missing.key", "trusted_ca_file": files.ca}
    paths |= {"peer_cert_file": files.certificate, "peer_key_file": files.key, "peer_trusted_ca_file": files.ca}
    report = cp3(PLAIN_CLIENTS | PLAIN_PEERS | {flag: str(path) for flag, path in paths.items()})
    shell = LocalShell("cp3", location="here", cancellation=CancellationSwitch())
    probe = NodeProbe(NodeSession.start(shell, deadline=120), is_for_doctor=True)

    inspected = probe.with_data(report, lambda report, *_: report)

    assert check(plain_restore, inspected) == {"cert.expired": WARNS, "cert.missing": WARNS}
    doctor = evaluate(observe_hosts(inspected, members=()))
    assert {finding.severity for finding in doctor if finding.code.startswith("cert.")} == {WARNS}


@pytest.mark.parametrize(
    ("flag", "settings", "severity"),
    [
        ("cert-file", PLAIN_CLIENTS, WARNS),
        ("cert-file", TLS_METRICS, WARNS),
        ("cert-file", BOTH_LISTENERS, WARNS),
        ("cert-file", {**BOTH_LISTENERS, "advertise_client_urls": "https://10.0.0.3:2479"}, BLOCKS),
        ("cert-file", {**PLAIN_CLIENTS, "advertise_client_urls": "https://proxy.example:2379"}, WARNS),
        ("cert-file", PLAIN_PEERS, BLOCKS),
        ("trusted-ca-file", PLAIN_CLIENTS, WARNS),
        ("trusted-ca-file", AUTO_TLS, WARNS),
        ("trusted-ca-file", {"client_cert_auth": "false"}, BLOCKS),
        ("peer-cert-file", PLAIN_PEERS, WARNS),
        ("peer-cert-file", PLAIN_CLIENTS, BLOCKS),
        ("peer-cert-file", {"peer_auto_tls": "true"}, BLOCKS),
        ("peer-trusted-ca-file", PLAIN_PEERS, WARNS),
    ],
)
def test_expired_certificate_blocks_only_if_a_connection_needs_it(
    plain_restore: Plan, flag: str, settings: dict[str, str], severity: Severity
) -> None:
    report = cp3(settings, certificates=(certificate(3, flag, **EXPIRED),))

    assert check(plain_restore, report)["cert.expired"] is severity


@pytest.mark.parametrize(("flag", "settings"), [("cert-file", BOTH_LISTENERS), ("peer-cert-file", PLAIN_PEERS)])
def test_expired_certificate_blocks_if_the_plan_has_tls_urls(
    tls_restore: Plan, flag: str, settings: dict[str, str]
) -> None:
    report = cp3(settings, certificates=(certificate(3, flag, **EXPIRED),))

    assert check(tls_restore, report)["cert.expired"] is BLOCKS


def test_expired_certificate_blocks_if_the_settings_are_uncertain(plain_restore: Plan) -> None:
    launch = replace(launch_config(3, **PLAIN_CLIENTS), uncertainty="a script computes the flags")

    report = node(3, etcd=launch, certificates=certificates(3, cert_file=EXPIRED))

    assert check(plain_restore, report)["cert.expired"] is BLOCKS


@pytest.mark.parametrize(
    ("flag", "url", "settings", "severity"),
    [
        ("etcd-certfile", PLAIN_URL, PLAIN_CLIENTS, WARNS),
        ("etcd-cafile", PLAIN_URL, PLAIN_CLIENTS, WARNS),
        ("etcd-certfile", TLS_URL, {"trusted_ca_file": ""}, WARNS),
        ("etcd-certfile", TLS_URL, {"trusted_ca_file": "", "client_cert_auth": "true"}, BLOCKS),
        ("etcd-certfile", TLS_URL, {}, BLOCKS),
        ("etcd-cafile", TLS_URL, {"trusted_ca_file": ""}, BLOCKS),
    ],
)
def test_expired_file_of_the_api_server_blocks_only_if_it_is_verified(
    plain_restore: Plan, flag: str, url: str, settings: dict[str, str], severity: Severity
) -> None:
    setup = ApiServerSetup(is_static_pod=True, etcd_servers=(url,))
    report = cp3(settings, api_server=setup, certificates=(certificate(3, flag, **EXPIRED),))
    findings = evaluate(observe_hosts(report))
    needs = replace(STEP_NEEDS[steps.StartEtcd], certificates=frozenset({flag}))

    [finding] = blockers.check_findings(plain_restore, report, needs, findings, now=NOW)

    assert (finding.code, finding.severity) == ("cert.expired", severity)


@pytest.mark.parametrize(("issuer", "severity"), [("new", WARNS), ("old", BLOCKS)])
def test_expired_ca_in_a_bundle_blocks_only_if_it_is_the_issuer(
    tls_restore: Plan, issuer: str, severity: Severity
) -> None:
    bundle = (
        certificate(3, "peer-trusted-ca-file", authority="old", **EXPIRED),
        certificate(3, "peer-trusted-ca-file", authority="new"),
    )
    report = node(3, certificates=(certificate(3, "peer-cert-file", authority=issuer), *bundle))

    assert check(tls_restore, report) == {"cert.expired": severity}


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"peer_cert_file": {"authority": "beef"}}, id="foreign"),
        pytest.param({"peer_cert_file": {"names": frozenset({"10.0.0.9"})}}, id="wrong names"),
        pytest.param(SIGNED_BY_OTHER_CA | TRUSTS_OTHER_CA, id="other CA than the peers"),
    ],
)
def test_wrong_peer_certificate_blocks_only_with_tls_between_the_peers(
    plain_restore: Plan, tls_restore: Plan, overrides: dict[str, Any]
) -> None:
    files = certificates(3, **overrides)
    plain_peer = node(1, etcd=launch_config(1, **PLAIN_PEERS))

    assert BLOCKS in check(tls_restore, node(3, certificates=files), node(1)).values()
    assert BLOCKS not in check(plain_restore, cp3(PLAIN_PEERS, certificates=files), plain_peer).values()


@pytest.mark.parametrize(
    ("flags", "settings", "severity"),
    [
        (["key-file"], PLAIN_CLIENTS, WARNS),
        (["key-file"], TLS_METRICS, BLOCKS),
        (["key-file"], BOTH_LISTENERS, BLOCKS),
        (["trusted-ca-file"], AUTO_TLS, WARNS),
        (["peer-key-file"], PLAIN_PEERS, BLOCKS),
        (["trusted-ca-file", "peer-trusted-ca-file"], PLAIN_CLIENTS | PLAIN_PEERS, BLOCKS),
    ],
)
def test_missing_file_blocks_only_if_etcd_opens_it(
    plain_restore: Plan, flags: list[str], settings: dict[str, str], severity: Severity
) -> None:
    report = cp3(settings, files=(PathStatus("/missing"),), paths_by_flag=dict.fromkeys(flags, "/missing"))

    assert check(plain_restore, report)["cert.missing"] is severity


@pytest.mark.parametrize(("step", "severity"), [(steps.StartEtcd, WARNS), (AwaitApiServer, BLOCKS)])
def test_missing_file_of_the_api_server_blocks_only_steps_that_need_it(
    tls_restore: Plan, step: type[steps.PlanStep], severity: Severity
) -> None:
    report = node(3, files=(PathStatus("/missing"),), paths_by_flag={"audit-policy-file": "/missing"})
    needs = get_platform("static-pod").checks.needs_by_type[step]

    [finding] = blockers.check_findings(tls_restore, report, needs, evaluate(observe_hosts(report)), now=NOW)

    assert finding.severity is severity


def test_manual_renewal_need_not_include_the_peer_certificate_of_a_single_member(planning: PlanningHarness) -> None:
    planning.expire_peer_certificates()
    plan = planning.plan()
    plan = plan.model_copy(update={"facts": plan.facts.model_copy(update={"members": plan.facts.members[-1:]})})
    report = node(3, certificates=certificates(3, peer_cert_file=EXPIRED))
    needs = needs_by_node(plan.steps, plan.platform)["cp3"]

    assert blockers.check_manual_repair(plan, report, needs, evaluate(observe_hosts(report)), now=NOW) == []


def test_tcp_port_does_not_conflict_with_a_unix_socket_of_the_same_name(tls_restore: Plan) -> None:
    report = cp3({"listen_client_urls": "unix://localhost:2379"}, is_running=False, listening=frozenset({2379}))

    assert "host.port_taken" not in check(tls_restore, report)


@pytest.mark.parametrize(
    ("server", "listener", "is_declared", "severity"),
    [
        pytest.param("192.168.0.3", "192.168.0.3", False, None, id="listener that is not advertised"),
        pytest.param("192.168.0.3", "0.0.0.0", False, None, id="own address and a wildcard listener"),
        pytest.param("etcd.example", "10.0.0.3", False, None, id="host name of the member"),
        pytest.param("cp1.example", "10.0.0.3", False, WARNS, id="member on a node that was not examined"),
        pytest.param("proxy.example", "10.0.0.3", True, WARNS, id="declared proxy"),
        pytest.param("192.168.0.3", "10.0.0.3", False, BLOCKS, id="own address without a listener"),
    ],
)
def test_etcd_servers_block_only_if_they_cannot_lead_to_a_member(
    tls_restore: Plan, server: str, listener: str, is_declared: bool, severity: Severity | None
) -> None:
    url = f"https://{server}:2379"
    setup = ApiServerSetup(
        is_static_pod=True,
        etcd_servers=(url,),
        resolved={"etcd.example": frozenset({"10.0.0.3"})},
        own_addresses=frozenset({"10.0.0.3", "192.168.0.3"}),
        is_declared=is_declared,
    )
    manifests = ProbeResult((api_server(url),))
    report = cp3({"listen_client_urls": f"https://{listener}:2379"}, api_server=setup, manifests=manifests)
    needs = get_platform("static-pod").checks.needs_by_type[AwaitApiServer]

    checks = blockers.check_findings(tls_restore, report, needs, evaluate(observe_hosts(report, members=())), now=NOW)

    assert {check.code: check.severity for check in checks}.get("apiserver.etcd_servers") is severity
