"""Rules for a Talos API that is unreachable or denies requests."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.hints import ShellCommand, hint


@rule.machine(
    FindingCode(
        "talos.unreachable",
        "warning, critical",
        'talosctl hangs or reports "connection refused" for a node.',
        "Bring the node back online, or open the port. Do not use the VIP as a Talos endpoint, because the VIP "
        "goes down when etcd loses quorum.",
        "A connection to port 50000 at each node's own address, and the Version API call.",
    ),
    FindingCode(
        "talos.tls",
        "critical",
        'talosctl reports "x509: certificate signed by unknown authority", or the TLS handshake is rejected.',
        "Use the talosconfig that matches the cluster's current CA. A node in maintenance mode presents a "
        "self-signed certificate, so apply its machine configuration first.",
        "The TLS handshake and the validity period of the client certificate.",
    ),
)
def unreachable(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    failure = node.version.failure or node.status.failure
    if not node.is_reachable and failure is not None:
        is_tls = failure.code == "etcd.tls"
        yield RuleMatch(
            f"the Talos API {failure.what_it_does}: {failure.message}",
            failure.next_step
            or hint(
                "Check that the node is up and that port 50000 is reachable:", ShellCommand(f"nc -vz {node.host} 50000")
            ),
            evidence={"error_code": failure.code},
            code="talos.tls" if is_tls else "talos.unreachable",
            severity=Severity.CRITICAL if is_tls or not observation.reachable else Severity.WARNING,
        )


@rule.cluster(
    FindingCode(
        "talos.role",
        "info",
        'talosctl reports "PermissionDenied: not authorized".',
        "Use a role that permits the operation: os:etcd:backup for snapshots, os:reader for inspection, "
        "os:operator for defragmentation, and os:admin for recovery.",
        "The roles in the client certificate, compared with the role that each API call requires.",
    )
)
def role(observation: TalosObservation) -> Iterator[RuleMatch]:
    failures = (node.services.failure for node in observation.nodes)
    denied = next((failure for failure in failures if failure is not None and failure.code == "etcd.denied"), None)
    if denied is not None:
        yield RuleMatch(
            f"most checks were skipped because the Talos role lacks permission: {denied.message}",
            hint(
                "Use a talosconfig with the os:reader role. To create one, run:",
                ShellCommand("talosctl config new --roles os:reader talosconfig"),
                "Taking snapshots requires only os:etcd:backup.",
            ),
            evidence={"roles": comma_separated(observation.roles)},
        )
