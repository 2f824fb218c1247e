"""Rules for unreachable members and nodes, slow responses, denied requests and replication lag."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.findings import EvidenceValue, Finding, FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.disk import MEASURE_AGAIN_HINT, measure_latency
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.cluster_view import NO_LEADER, local_faults
from etcd_dr.domain.members.observation import EndpointObservation, Histogram, MemberMetrics, ProbeResult, increase
from etcd_dr.domain.nodes.advice import PlatformAdvice, show_certificate_command
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import AccessDenied, Failure, MemberTimeout, NodeDenied, TlsRefused
from etcd_dr.hints import ShellCommand, hint

_PEER_MIN_SAMPLES = 20

_RECOVER_MEMBER_HINT = hint(
    "Bring the member back online. This command offers to start or replace it, and changes nothing until you confirm:",
    ShellCommand("etcd-dr restore"),
)


@rule.cluster(
    FindingCode(
        "access.local_fault",
        "unknown",
        "A local problem, such as an unusable file or a client certificate that is expired or not yet valid, "
        "prevents etcd-dr from querying the members. The problem is reported once per cluster.",
        "Fix the file that is listed in the finding.",
    )
)
def local_fault(check: ClusterCheck) -> Iterator[RuleMatch]:
    faults = local_faults(check.observation)
    for failure in dict.fromkeys(faults.values()):
        yield RuleMatch(
            f"cannot query the members because of a problem on this machine: {failure.message}",
            failure.next_step
            or hint(
                "Check the files specified in etcd.cacert, etcd.cert and etcd.key, then try again:",
                ShellCommand("etcd-dr members"),
            ),
            evidence={
                "error_code": failure.code,
                "endpoints": comma_separated(endpoint for endpoint, fault in faults.items() if fault == failure),
            },
            about=failure.message,
        )


@rule.cluster(
    FindingCode(
        "member.unreachable",
        "warning",
        "A listed member does not respond or rejects the connection.",
        "Check `error_code` for the cause. If the member is stopped, start it. If it hangs, check its host. If it "
        "rejects the connection, compare the certificates. If it is only waiting for quorum, no action is needed.",
    ),
    FindingCode(
        "endpoint.unreachable",
        "warning",
        "An endpoint that belongs to no known member does not respond or rejects the connection.",
        "Start the member, or remove the endpoint from the configuration.",
    ),
)
def unreachable(check: ClusterCheck) -> Iterator[RuleMatch]:
    local_failures = local_faults(check.observation)
    for row in check.view.listed:
        # Users are replicated across the cluster, so a learner that rejects valid credentials has not caught up yet.
        is_catching_up = row.member.is_learner and any(
            endpoint.status.failure_code == AccessDenied.code for endpoint in row.failed_endpoints
        )
        if (
            row.observation is None
            and row.failed_endpoints
            and not is_catching_up
            and row.failed_endpoints[0].endpoint not in local_failures
        ):
            yield _describe_unreachable(
                check, row.failed_endpoints[0], code="member.unreachable", label=row.label, member_id=row.member.id
            )
    for endpoint in check.view.unlisted_unreachable:
        if endpoint.endpoint not in local_failures:
            known = check.last_known_members.get(endpoint.endpoint)
            label = known.label if known is not None else endpoint.endpoint
            yield _describe_unreachable(check, endpoint, code="endpoint.unreachable", label=label, member_id=None)


def _describe_unreachable(
    check: ClusterCheck, endpoint: EndpointObservation, *, code: str, label: str, member_id: int | None
) -> RuleMatch:
    failure = endpoint.status.failure or Failure("etcd", "the endpoint was not queried")
    certificate = endpoint.http.certificate.value
    health = endpoint.http.health.value
    readings = [(other, other.http.metrics.value) for other in check.view.reachable]
    peers = [
        check.view.label_of(other)
        for other, metrics in readings
        if metrics and metrics.active_peers.get(member_id or 0)
    ]
    evidence: dict[str, EvidenceValue] = {"endpoint": endpoint.endpoint, "error_code": failure.code}
    if endpoint.http.clock.is_known:
        evidence["http"] = "answers"
    if connected_peers := comma_separated(peers):
        evidence["stream_from"] = connected_peers
    if certificate is not None:
        evidence["certificate_not_after"] = format_rfc3339_exact(certificate.not_after)

    if health is not None and NO_LEADER in health.reason:
        return RuleMatch(
            "the member is running, but cannot authenticate clients until the cluster has quorum",
            hint(
                "You do not need to repair this member. Bring the other members back online. If you cannot, recover "
                "the cluster:",
                ShellCommand("etcd-dr restore"),
            ),
            member=label,
            evidence=evidence | {"reason": NO_LEADER},
            code=code,
        )
    next_step = _unreachable_hint(failure, endpoint.endpoint, check.commands)
    if member_id is not None and not failure.is_refusal:
        is_down = failure.code != MemberTimeout.code and not peers
        if is_down and check.quorum.verdict.has_quorum and check.commands.supports_doctor:
            next_step = _RECOVER_MEMBER_HINT
        if check.commands.accepts_new_nodes:
            next_step = hint(
                next_step, "If the machine is permanently lost, see `etcd-dr docs restore-to-new-machines`."
            )
    if (
        member_id is not None
        and failure.code == MemberTimeout.code
        and (fault := _peer_certificate_problem(check, member_id))
    ):
        evidence["peer_certificate"] = fault
        next_step = (
            f"The member's peer certificate {fault}, so the member cannot connect to its peers. It will not respond "
            "to clients until it is connected. Reissue the certificate from the CA in --peer-trusted-ca-file. See "
            "`etcd-dr docs runbooks/certificates`."
        )
    if member_id is None and check.view.listed and all(row.observation for row in check.view.listed):
        next_step = hint(
            "All cluster members respond at other URLs. Remove this endpoint from etcd.endpoints. To re-add a "
            "removed member at this endpoint, start with:",
            ShellCommand("etcd-dr recover assess"),
        )
    return RuleMatch(
        f"etcd {failure.what_it_does}: {failure.message}", next_step, member=label, evidence=evidence, code=code
    )


def _peer_certificate_problem(check: ClusterCheck, member_id: int) -> str:
    certificates = {
        peer.member_id: peer.certificate.value for peer in check.observation.peer_certificates if peer.certificate.value
    }
    certificate = certificates.pop(member_id, None)
    if certificate is None:
        return ""
    if certificate.not_after <= check.now:
        return f"expired at {certificate.not_after:%Y-%m-%dT%H:%M:%SZ}"
    if certificate.not_before > check.now:
        return f"is not valid before {certificate.not_before:%Y-%m-%dT%H:%M:%SZ}"
    authorities = {other.issuer_key_id or other.issuer for other in certificates.values()}
    if authorities and (certificate.issuer_key_id or certificate.issuer) not in authorities:
        return f"was signed by a different CA ({certificate.issuer}) than the other peer certificates"
    return ""


def _unreachable_hint(failure: Failure, endpoint: str, commands: PlatformAdvice) -> str:
    host = urlsplit(endpoint).hostname or endpoint
    inspect_command = commands.process_status_commands(endpoint)
    rejection_hints = {
        TlsRefused.code: hint(
            "Check that the configured CA signed the member's certificate, and that the member trusts the client "
            "certificate. Show the member's certificate:",
            ShellCommand(show_certificate_command(endpoint)),
        ),
        AccessDenied.code: hint(
            "Check the user name, the password and the user's roles:", ShellCommand("etcdctl user get NAME")
        ),
    }
    if failure.code in rejection_hints:
        return failure.next_step or rejection_hints[failure.code]
    if failure.code == MemberTimeout.code:
        return hint(
            "etcd may still be starting. It responds only after it has loaded its database and reached a majority of "
            "the members, which can take minutes. A blocked disk has the same effect.",
            f"Check etcd on {host}:",
            ShellCommand(inspect_command),
        )
    return hint(f"On {host}, check whether etcd is running and why it stopped:", ShellCommand(inspect_command))


@rule.cluster(
    FindingCode(
        "member.slow",
        "warning",
        "A status request or a linearizable read took 1 s or longer.",
        "Check the member's disk, CPU and network.",
        may_be_transient=True,
    )
)
def slow_member(check: ClusterCheck) -> Iterator[RuleMatch]:
    limit = check.thresholds.slow_round_trip_seconds
    read_seconds = {
        check.view.label_of(endpoint): max(_response_times(endpoint.quorum_read), default=0.0)
        for endpoint in check.view.reachable
    }
    for endpoint in _find_slow_members(check, limit):
        label = check.view.label_of(endpoint)
        status_seconds = min(_response_times(endpoint.status, endpoint.status_again), default=0.0)
        response_seconds = max(status_seconds, read_seconds[label])
        others = comma_separated(
            other for other, seconds in read_seconds.items() if seconds >= limit and other != label
        )
        yield RuleMatch(
            f"the member took {response_seconds:.1f} s to respond to a status or read request"
            if response_seconds >= limit
            else (
                f"linearizable reads on {others} took up to {max(read_seconds.values()):.1f} s while this "
                "member was the leader"
            ),
            hint(
                "Check the member's disk and CPU, and search its log for 'apply request took too long':",
                ShellCommand(check.commands.process_status_commands(endpoint.endpoint)),
            ),
            member=label,
            evidence={
                "status_seconds": round(status_seconds, 3),
                "quorum_read_seconds": round(read_seconds[label], 3),
                "limit_seconds": limit,
            },
        )


def _find_slow_members(check: ClusterCheck, limit: float) -> list[EndpointObservation]:
    """Return the members that are responsible for slow responses.

    A member serves status requests locally. Other requests involve the leader and a majority of the members, so the
    member that received a slow request is not necessarily the cause.
    """
    responding = check.view.reachable
    locally_slow = [
        endpoint
        for endpoint in responding
        if min(_response_times(endpoint.status, endpoint.status_again), default=0.0) >= limit
    ]
    waiting = [
        endpoint
        for endpoint in responding
        if any(seconds >= limit for seconds in _response_times(endpoint.quorum_read, endpoint.alarms))
    ]
    leader = next((endpoint for endpoint, status in check.view.statuses if status.is_leader), None)
    is_explained = leader in locally_slow or len(responding) - len(locally_slow) < (check.quorum.needed or 0)
    unexplained = [endpoint for endpoint in waiting if endpoint not in locally_slow]
    if is_explained or not any(
        seconds >= limit for endpoint in unexplained for seconds in _response_times(endpoint.quorum_read)
    ):
        return locally_slow
    return locally_slow + ([leader] if leader is not None and len(unexplained) > 1 else unexplained)


def _response_times(*results: ProbeResult[Any]) -> list[float]:
    return [result.seconds for result in results if result.is_known and result.seconds is not None]


@rule.member(
    FindingCode(
        "member.not_ready",
        "warning",
        "The cluster has quorum, but a member's /health or /readyz endpoint reports a failure.",
        "Request `/readyz?verbose` from the member to see which check fails.",
        may_be_transient=True,
    )
)
def not_ready(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    """Report a member that fails its own health or readiness check.

    If the cluster has no quorum, nothing is reported, because a single `quorum.*` finding already covers all members.
    """
    health = endpoint.http.health.value
    ready = endpoint.http.ready.value
    failed = ready.failed if ready and not ready.is_passed else ()
    is_unhealthy = health is not None and not health.is_healthy and "ALARM" not in health.reason
    if check.quorum.verdict.has_quorum and (is_unhealthy or set(failed) - {"non_learner"}):
        yield RuleMatch(
            "the member reports that it is not ready",
            hint(
                "Find out which readiness check fails. If the member uses TLS, add --cacert, --cert and --key:",
                ShellCommand(f"curl {shlex.quote(f'{endpoint.endpoint}/readyz?verbose')}"),
            ),
            evidence={"failed_checks": comma_separated(failed), "reason": health.reason if health else ""},
        )


@rule.member(
    FindingCode(
        "access.denied",
        "warning",
        "A member denies a request because the etcd user lacks permission.",
        "Grant the root role to the user.",
    )
)
def access_denied(_: ClusterCheck, endpoint: EndpointObservation, __: MemberStatus) -> Iterator[RuleMatch]:
    requests = (("member list", endpoint.members), ("read", endpoint.quorum_read), ("alarms", endpoint.alarms))
    denied_requests = comma_separated(name for name, result in requests if result.failure_code == AccessDenied.code)
    if denied_requests:
        yield RuleMatch(
            f"the member denied permission for these requests: {denied_requests}",
            hint(
                "Grant the root role to the user that etcd-dr connects as. Snapshots require that role:",
                ShellCommand("etcdctl user grant-role NAME root"),
            ),
            evidence={"refused": denied_requests},
        )


@rule.cluster(
    FindingCode(
        "metrics.unread",
        "info",
        "The members respond, but their /metrics endpoint could not be read. Checks that depend on "
        "metrics were skipped.",
        "Run the check on the member's host, or set the metrics URL in `health.http_urls`. Talos 1.14 and later "
        "serve metrics on port 2383, so check that the firewall admits that port.",
    )
)
def metrics_unreadable(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report that some checks were skipped because a member's /metrics endpoint could not be read.

    etcd may serve metrics at an address other than its client URL, often only on localhost
    (`--listen-client-http-urls`, `--listen-metrics-urls`).
    """
    without_metrics = [endpoint for endpoint, _ in check.view.statuses if endpoint.http.metrics.failure]
    if without_metrics:
        url = without_metrics[0].endpoint
        reports_quota = all(status.db_quota_bytes for _, status in check.view.statuses)
        metrics_url = f"http://{urlsplit(url).hostname}:2381"
        yield RuleMatch(
            f"skipped the {'' if reports_quota else 'quota, '}disk and peer network checks, because /metrics is not "
            f"readable at the client {singular_or_plural(len(without_metrics), 'URL', 'URLs')} of "
            f"{comma_separated(map(check.view.label_of, without_metrics))}",
            hint(
                "etcd serves metrics at the address in --listen-metrics-urls. Set that address in the "
                f'configuration, for example `health.http_urls: {{"{url}": "{metrics_url}"}}`.',
                "If the address is reachable only from the member's host, run this command on that host:",
                ShellCommand("etcd-dr status health"),
            ),
            evidence={"error_code": without_metrics[0].http.metrics.failure_code},
        )


def with_metrics_urls(observation: HostsObservation, finding: Finding) -> Finding:
    if finding.code != "metrics.unread":
        return finding
    commands = []
    for node in observation.nodes:
        urls = node.etcd.urls("listen-metrics-urls") if node.etcd else ()
        if urls:
            commands.append(ShellCommand(node.command(f"curl -s {urls[0]}/metrics")))
    return replace(finding, next_step=hint("Read the metrics on the nodes:", *commands)) if commands else finding


@rule.member(
    FindingCode(
        "peer.disconnected",
        "warning",
        "A member has no peer connection to another member, although both respond to etcd-dr.",
        "Check the network and the peer certificates between the two members.",
        may_be_transient=True,
    )
)
def peer_disconnected(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    """Report a broken peer connection between two members that are both reachable from this machine."""
    metrics = endpoint.http.metrics.value
    if metrics is None:
        return
    inactive_peers = {peer for peer, is_active in metrics.active_peers.items() if not is_active}
    for peer in sorted(inactive_peers & {status.member_id for _, status in check.view.statuses}):
        label = check.view.label(peer)
        listed = check.view.members.by_id(peer) if check.view.members else None
        urls = comma_separated(listed.peer_urls) if listed else "its peer URL"
        yield RuleMatch(
            f"the member has no peer connection to {label}, although both members are reachable from this machine",
            hint(
                f"Check that this member's node can reach {label} at {urls}, and that both peer certificates are "
                "valid. If the address has changed, see `etcd-dr docs runbooks/members`. This member's log has the error:",
                ShellCommand(check.commands.process_status_commands(endpoint.endpoint)),
            ),
            evidence={"peer": label, "peer_urls": urls if listed else None, "disconnects": metrics.peer_disconnects},
            about=label,
        )


@rule.cluster(
    FindingCode(
        "peer.slow",
        "warning, info",
        "The 99th percentile of the round-trip time between two members exceeds 150 ms. The severity is `info` if the "
        "slow samples may be from a past spike.",
        "Check the network between the two members.",
        may_be_transient=True,
    )
)
def peer_slow(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report slow network links between members.

    Each link is measured from both ends but reported only once. The finding is attributed to the member that has more
    slow links.
    """
    links = [link for endpoint in check.view.reachable for link in _find_slow_links(check, endpoint)]
    while links:
        slow_peers: dict[str, set[str]] = {}
        for source, destination in (link.members for link in links):
            slow_peers.setdefault(source, set()).add(destination)
            slow_peers.setdefault(destination, set()).add(source)
        worst = max(slow_peers, key=lambda member: len(slow_peers[member]))
        member_links = [link for link in links if worst in link.members]
        links = [link for link in links if worst not in link.members]
        slowest = max(member_links, key=lambda link: link.p99)
        peers = comma_separated(sorted(slow_peers[worst]))
        yield RuleMatch(
            f"the p99 round-trip time to {peers} was up to {slowest.p99:g} s, measured since etcd started"
            if slowest.is_since_start
            else f"the p99 round-trip time to {peers} is up to {slowest.p99:g} s",
            MEASURE_AGAIN_HINT
            if slowest.is_since_start
            else "Check the network between the nodes by running `ping` and `mtr` against the peer addresses.",
            member=worst,
            evidence={"peer": peers, "p99_at_most_seconds": slowest.p99, "samples": slowest.samples},
            about=peers,
            severity=Severity.INFO if all(link.may_be_past_spike for link in member_links) else Severity.WARNING,
        )


class _SlowLink(NamedTuple):
    members: tuple[str, str]
    p99: float
    samples: float
    is_since_start: bool
    may_be_past_spike: bool


def _find_slow_links(check: ClusterCheck, endpoint: EndpointObservation) -> Iterator[_SlowLink]:
    """Yield the member's peer links whose round-trip time exceeds the threshold.

    The check uses the 99th percentile, or the median if etcd started recently. etcd samples each link only twice a
    minute, so a single outlier would dominate the 99th percentile at first.
    """
    metrics = endpoint.http.metrics.value
    thresholds = check.thresholds
    for peer in sorted(metrics.peer_round_trip if metrics else ()):
        measurement = measure_latency(check, endpoint, partial(_round_trips, peer), min_samples=_PEER_MIN_SAMPLES)
        count = measurement.observed.count
        has_few_samples = measurement.window_seconds is None and count < thresholds.disk_min_samples
        p99 = measurement.observed.quantile(0.99)
        percentile = measurement.observed.quantile(0.5 if has_few_samples else 0.99)
        if p99 and percentile and count >= _PEER_MIN_SAMPLES and percentile > thresholds.peer_round_trip_seconds:
            yield _SlowLink(
                (check.view.label_of(endpoint), check.view.label(peer)),
                p99,
                count,
                measurement.is_since_start,
                measurement.may_be_past_spike(
                    thresholds.peer_round_trip_seconds, min_samples=thresholds.disk_min_samples
                ),
            )


def _round_trips(peer: int, metrics: MemberMetrics) -> Histogram:
    return metrics.peer_round_trip.get(peer, Histogram())


@rule.member(
    FindingCode(
        "member.applied_lag",
        "warning, critical",
        "A member has a backlog of 1000 or more committed entries to apply. At 5000 entries, etcd rejects requests "
        "and the severity is `critical`.",
        "Check for a slow disk or a very large request.",
        may_be_transient=True,
    )
)
def applied_lag(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    lag = status.raft_index - status.raft_applied_index
    if lag >= check.thresholds.applied_lag_warning:
        yield RuleMatch(
            f"the member has {format_count(lag, 'committed entry', 'committed entries')} waiting to be applied; etcd "
            "rejects requests at 5000",
            hint(
                "The member is busy with a long-running request, or its disk is slow. Check its log:",
                ShellCommand(check.commands.process_status_commands(endpoint.endpoint)),
            ),
            evidence={"raft_index": status.raft_index, "raft_applied_index": status.raft_applied_index},
            severity=Severity.CRITICAL if lag >= check.thresholds.applied_lag_critical else Severity.WARNING,
        )


@rule.cluster(
    FindingCode(
        "member.revision_lag",
        "warning",
        "A member is at least 10,000 revisions behind the most up-to-date member.",
        "Let the member catch up before you make other changes.",
        may_be_transient=True,
    )
)
def revision_lag(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report members that lag behind the leader.

    If most members are lagging, a single finding is reported for the leader instead.
    """
    newest, newest_status = max(check.view.statuses, key=lambda pair: pair[1].revision, default=(None, None))
    if newest is None or newest_status is None:
        return
    lags = [(status.revision_lag(newest_status), endpoint, status.revision) for endpoint, status in check.view.statuses]
    lagging = [(lag, endpoint, revision) for lag, endpoint, revision in lags if lag >= check.thresholds.revision_lag]
    if newest_status.is_leader and len(lagging) > 1 and len(lagging) > len(lags) // 2:
        names = comma_separated(check.view.label_of(endpoint) for _, endpoint, _ in lagging)
        yield RuleMatch(
            f"followers {names} are up to {format_count(max(lag for lag, *_ in lagging), 'revision')} behind the "
            "leader",
            hint(
                "Either the leader replicates too slowly, or the followers joined recently and are catching up. "
                "Wait for them to catch up, and check the leader's log:",
                ShellCommand(check.commands.process_status_commands(newest.endpoint)),
            ),
            member=check.view.label_of(newest),
            evidence={"revision": min(revision for *_, revision in lagging), "newest_revision": newest_status.revision},
        )
        return
    for lag, endpoint, revision in lagging:
        yield RuleMatch(
            f"the member is {format_count(lag, 'revision')} behind the most up-to-date member",
            hint(
                "Let the member catch up before you make other changes. Check its log to see whether it is "
                "receiving a snapshot or is partitioned:",
                ShellCommand(check.commands.process_status_commands(endpoint.endpoint)),
            ),
            member=check.view.label_of(endpoint),
            evidence={"revision": revision, "newest_revision": newest_status.revision},
        )


@rule.member(
    FindingCode(
        "proposals.failing",
        "warning",
        "Five or more raft proposals (writes) failed within 15 minutes.",
        "Check for leader elections and quorum loss during that period.",
    )
)
def proposals_failing(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    window = check.thresholds.failed_proposals_window_seconds
    earlier = check.oldest_within(endpoint, window)
    metrics = endpoint.http.metrics.value
    before = earlier[1].http.metrics.value if earlier else None
    if metrics is None or before is None:
        return
    failed = increase(metrics.proposals_failed, before.proposals_failed) or 0.0
    if failed >= check.thresholds.failed_proposals:
        yield RuleMatch(
            f"{format_count(round(failed), 'raft proposal')} failed within "
            f"{format_count(round(window / 60), 'minute')}",
            hint(
                "Check the log for leader elections and quorum loss during that period:",
                ShellCommand(check.commands.process_status_commands(endpoint.endpoint)),
            ),
            evidence={"failed": failed, "pending": metrics.proposals_pending, "window_seconds": window},
        )


@rule.host(
    FindingCode(
        "host.incomplete",
        "warning",
        "The login succeeds, but a command hangs.",
        "Check for a stalled disk or an unresponsive container runtime. Treat a node in this state as down. If the "
        "node is only slow, run `etcd-dr doctor --timeout 2m`.",
        "The output of several commands on the node. If a command hangs, etcd-dr uses the output collected so far.",
    ),
    FindingCode(
        "host.denied",
        "warning",
        "ssh or sudo denies access.",
        "Authorize your SSH key on the node, or log in as root. etcd-dr never accepts a changed host key "
        "automatically.",
        "SSH authentication, the host key, and passwordless sudo.",
    ),
    FindingCode(
        "host.unreachable",
        "warning, critical",
        'ssh hangs or reports "connection refused".',
        "Bring the node back online. A node that responds to ping but not to ssh is usually out of memory or "
        "blocked on disk I/O.",
        "Whether your ssh client can log in within --timeout.",
    ),
)
def host_unreachable(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    failure = node.failure
    if failure is None:
        return
    if node.is_reachable and failure.code != NodeDenied.code:
        yield RuleMatch(
            # The summary omits the check, so that the findings of nodes that hang in different checks are merged.
            f"the node stopped responding: {failure.message}",
            hint(
                "The usual cause is a stalled disk or a hung container runtime. Check the node for blocked processes:",
                ShellCommand(node.command("ps -eo stat,pid,args | grep ^D")),
            ),
            evidence={"silent_at": node.failed_section or None},
            code="host.incomplete",
        )
    elif failure.code == NodeDenied.code:
        evidence = {"place": node.location}
        yield RuleMatch(
            f"the node denied access: {failure.message}", failure.next_step, evidence=evidence, code="host.denied"
        )
    else:
        yield RuleMatch(
            f"the node is not responding: {failure.message}",
            hint("Check whether the node is up. Use its console if necessary.", failure.next_step),
            evidence={"place": node.location, "error_code": failure.code},
            code="host.unreachable",
            severity=Severity.WARNING if observation.reachable else Severity.CRITICAL,
        )
