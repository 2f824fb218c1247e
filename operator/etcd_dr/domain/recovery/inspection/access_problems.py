"""Detects that this machine cannot query the members, in which case the cluster may still be working."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.cluster_view import ClusterView, is_leaderless, rejects_client
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.recovery.assessment import (
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
)
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import AccessDenied, ConfigError, MemberNotAsked, TlsRefused
from etcd_dr.hints import ShellCommand, hint


def find_access_problem(inputs: AssessmentInput, view: ClusterView, *, has_quorum: bool) -> str:
    """Describe why this machine cannot query each member, or return an empty string."""
    return _find_proxy_problem(view) or _find_connection_problem(inputs, has_quorum=has_quorum)


def without_guesses(member: MemberAssessment, view: ClusterView) -> MemberAssessment:
    """Withdraw the conclusions about a member that an access problem can also explain."""
    if _find_proxy_problem(view):
        member = _unknown_if_not_reached(member)
    return _without_guessed_cause(member)


def describe_expired_client_certificates(inputs: AssessmentInput) -> Iterator[str]:
    for certificate in inputs.observation.local_certificates.value or ():
        if certificate.role is CertificateRole.CLIENT and certificate.not_after <= inputs.at:
            yield (
                hint(
                    f"the client certificate of etcd-dr ({certificate.source}) expired at "
                    f"{format_rfc3339_exact(certificate.not_after)}",
                    "Renew the certificate. Until then, even healthy members reject connections from etcd-dr.",
                )
            )


def _find_proxy_problem(view: ClusterView) -> str:
    proxy = next((endpoint.endpoint for endpoint in view.reachable if endpoint.is_proxy), None)
    if proxy is None:
        return ""
    return hint(
        f"{proxy} is a gRPC proxy, which hides the individual members",
        "Specify the client URL of each member:",
        ShellCommand("etcd-dr restore --endpoints URL,URL,URL"),
    )


def _find_connection_problem(inputs: AssessmentInput, *, has_quorum: bool) -> str:
    """Describe why the connections to the members fail on this machine, or return an empty string.

    A "no quorum" response from one member does not rule out an access problem. That member may be partitioned from a
    healthy majority that rejects etcd-dr's connections.
    """
    endpoints = inputs.observation.endpoints
    failures = [(e, e.status.failure) for e in endpoints if e.status.failure is not None]
    skipped = [failure for _, failure in failures if failure.code == MemberNotAsked.code]
    may_have_quorum = not has_quorum and sum(map(rejects_client, endpoints)) + len(skipped) >= quorum_size(
        len(endpoints)
    )
    if any(e.latest_status is not None for e in endpoints) and not may_have_quorum:
        return ""
    if skipped:
        return hint(
            f"the members were not queried, so the cluster may still be working: {skipped[0].message}",
            skipped[0].next_step,
        )
    tls_failures = [failure for _, failure in failures if failure.code == TlsRefused.code]
    if tls_failures and (expired := next(describe_expired_client_certificates(inputs), "")):
        return expired
    states = [inspection.report for inspection in inputs.inspections if inspection.report is not None]
    config_failure = next((failure for _, failure in failures if failure.code == ConfigError.code), None)
    if config_failure is not None and any(state.is_running is True for state in states):
        return hint(
            "the members are running, but cannot be queried because of a problem on this machine: "
            f"{config_failure.message}",
            config_failure.next_step,
        )
    for endpoint, failure in failures:
        # A learner rejects all logins, whether or not the cluster has quorum.
        is_learner = endpoint.http.metrics.value is not None and endpoint.http.metrics.value.is_learner
        if failure.code == AccessDenied.code and not is_leaderless(endpoint) and (may_have_quorum or not is_learner):
            return hint(
                f"the cluster may still be working, but {endpoint.endpoint} rejected the login: {failure.message}",
                failure.next_step,
            )
    # An expired certificate must be renewed regardless of the local TLS settings. Failures on a minority of the members
    # are also ignored, because a minority cannot serve clients.
    handshake_failure = next((failure for failure in tls_failures if not failure.is_certificate_expired), None)
    if handshake_failure is None or len(tls_failures) < quorum_size(len(endpoints)):
        return ""
    return hint(
        f"the members are running, but the TLS handshake failed: {handshake_failure.message}",
        "The cluster may still be working for other clients. Check the TLS settings on this machine and on the "
        "members.",
        handshake_failure.next_step,
    )


def _unknown_if_not_reached(member: MemberAssessment) -> MemberAssessment:
    node = member.report
    if (
        member.verdict is not MemberVerdict.DOWN
        or member.failed_endpoints
        or (node is not None and node.is_running is False)
    ):
        return member
    return replace(
        member, verdict=MemberVerdict.UNKNOWN, evidence=("the member cannot be checked through the gRPC proxy",)
    )


def _without_guessed_cause(member: MemberAssessment) -> MemberAssessment:
    """Clear a member's `MANIFEST_WRONG` diagnosis if its node was not inspected.

    Without an inspection, the diagnosis is unreliable, because the local configuration could be at fault instead.
    """
    is_guess = member.cause is Cause.MANIFEST_WRONG and member.report is None
    return replace(member, cause=Cause.NONE) if is_guess else member
