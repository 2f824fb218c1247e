"""Rules on who answers: which members and nodes do, how fast, what they refuse, and whether members keep up."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.findings import Code, EvidenceValue, Finding, Severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.disk import HOW_IT_IS_NOW, latency
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.members.cluster_view import NO_LEADER, local_faults
from etcd_dr.domain.members.observation import Answer, EndpointObservation, Histogram, MemberMetrics, increase
from etcd_dr.domain.nodes.platforms import Platform, show_certificate
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import TalosReport
from etcd_dr.domain.text import count, for_count
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import AccessDenied, Failure, MemberTimeout, NodeDenied, TlsRefused
from etcd_dr.hints import ShellCommand, hint

_PEER_MIN_SAMPLES = 20


@rule.cluster(
    Code(
        "access.local_fault",
        "unknown",
        "A local problem, such as an unusable file or a client certificate that is expired or not yet valid, "
        "prevents etcd-dr from querying the members. The problem is reported once per cluster.",
        "Fix the file that is listed in the finding.",
    )
)
def local_fault(seen: ClusterRound) -> Iterator[Found]:
    faults = local_faults(seen.observation)
    for failure in dict.fromkeys(faults.values()):
        yield Found(
            f"cannot query the members because of a problem on this machine: {failure.message}",
            failure.next_step
            or hint(
                "Check the files specified in etcd.cacert, etcd.cert and etcd.key, then try again:",
                ShellCommand("etcd-dr members"),
            ),
            evidence={
                "error_code": failure.code,
                "endpoints": listing(endpoint for endpoint, fault in faults.items() if fault == failure),
            },
            about=failure.message,
        )


@rule.cluster(
    Code(
        "member.unreachable",
        "warning",
        "A listed member does not respond or rejects the connection.",
        "Check `error_code` for the cause. If the member is stopped, start it. If it hangs, check its host. If it "
        "rejects the connection, compare the certificates. If it is only waiting for quorum, no action is needed.",
    ),
    Code(
        "endpoint.unreachable",
        "warning",
        "An endpoint that belongs to no known member does not respond or rejects the connection.",
        "Start the member, or remove the endpoint from the configuration.",
    ),
)
def unreachable(seen: ClusterRound) -> Iterator[Found]:
    ours = local_faults(seen.observation)
    for row in seen.view.listed:
        # Users are those of the cluster: a learner that refuses what others take has not come as far as the login.
        is_catching_up = row.member.is_learner and any(e.status.failure_code == AccessDenied.code for e in row.tried)
        if row.seen is None and row.tried and not is_catching_up and row.tried[0].endpoint not in ours:
            yield _silent(seen, row.tried[0], code="member.unreachable", label=row.label, member_id=row.member.id)
    for endpoint in seen.view.unlisted_silent:
        if endpoint.endpoint not in ours:
            yield _silent(seen, endpoint, code="endpoint.unreachable", label=endpoint.endpoint, member_id=None)


def _silent(
    seen: ClusterRound, endpoint: EndpointObservation, *, code: str, label: str, member_id: int | None
) -> Found:
    failure = endpoint.status.failure or Failure("etcd", "the endpoint was not queried")
    certificate = endpoint.http.certificate.value
    health = endpoint.http.health.value
    readings = [(other, other.http.metrics.value) for other in seen.view.answering]
    peers = [seen.view.label_of(e) for e, metrics in readings if metrics and metrics.active_peers.get(member_id or 0)]
    told = {
        "http": "answers" if endpoint.http.clock.is_known else "",
        "stream_from": listing(peers),
        "certificate_not_after": exact_time_document(certificate.not_after) if certificate is not None else "",
    }
    evidence: dict[str, EvidenceValue] = {"endpoint": endpoint.endpoint, "error_code": failure.code}
    evidence |= {name: said for name, said in told.items() if said}
    if health is not None and NO_LEADER in health.reason:
        return Found(
            "the member is running, but cannot authenticate clients until the cluster has quorum",
            hint(
                "You do not need to repair this member. Bring the other members back online. To check each member's "
                "data, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
            member=label,
            evidence=evidence | {"reason": NO_LEADER},
            code=code,
        )
    next_step = _what_to_do(failure, endpoint.endpoint, seen.commands)
    if member_id is not None and failure.code == MemberTimeout.code and (fault := _peer_fault(seen, member_id)):
        evidence["peer_certificate"] = fault
        next_step = (
            f"The member's peer certificate {fault}, so the member cannot connect to its peers. It will not respond "
            "to clients until it is connected. Reissue the certificate from the CA in --peer-trusted-ca-file. See "
            "`etcd-dr docs runbooks/certificates`."
        )
    if member_id is None and seen.view.listed and all(row.seen for row in seen.view.listed):
        next_step = hint(
            "All cluster members respond at other URLs. Remove this endpoint from etcd.endpoints. To re-add a "
            "removed member at this endpoint, start with:",
            ShellCommand("etcd-dr recover assess"),
        )
    return Found(
        f"etcd {failure.what_it_does}: {failure.message}", next_step, member=label, evidence=evidence, code=code
    )


def _peer_fault(seen: ClusterRound, member_id: int) -> str:
    """Return what keeps the other members from trusting this one, as far as its peer port shows it; else nothing."""
    shown = {p.member_id: p.certificate.value for p in seen.observation.peer_certificates if p.certificate.value}
    own = shown.pop(member_id, None)
    if own is None:
        return ""
    if own.not_after <= seen.now:
        return f"expired at {own.not_after:%Y-%m-%dT%H:%M:%SZ}"
    if own.not_before > seen.now:
        return f"is not valid before {own.not_before:%Y-%m-%dT%H:%M:%SZ}"
    authorities = {other.issuer_key_id or other.issuer for other in shown.values()}
    if authorities and (own.issuer_key_id or own.issuer) not in authorities:
        return f"was signed by a different CA ({own.issuer}) than the other peer certificates"
    return ""


def _what_to_do(failure: Failure, endpoint: str, commands: Platform) -> str:
    host = urlsplit(endpoint).hostname or endpoint
    by_hand = commands.see_the_process(endpoint)
    refused = {
        TlsRefused.code: hint(
            "Check that the configured CA signed the member's certificate, and that the member trusts the client "
            "certificate. Show the member's certificate:",
            ShellCommand(show_certificate(endpoint)),
        ),
        AccessDenied.code: hint(
            "Check the user name, the password and the user's roles:", ShellCommand("etcdctl user get NAME")
        ),
    }
    if failure.code in refused:
        return failure.next_step or refused[failure.code]
    if failure.code == MemberTimeout.code:
        return hint(
            "etcd may be waiting for its peers. After a start, etcd does not respond until it has connected to a "
            "majority of the members. Other possible causes are a hung process, a stalled disk, or a firewall that "
            "drops packets.",
            f"Check etcd on {host}:",
            ShellCommand(by_hand),
        )
    from_here = (
        hint("To inspect the nodes from this machine, run:", ShellCommand("etcd-dr doctor"))
        if commands.is_examined
        else ""
    )
    return hint(f"On {host}, check whether etcd is running and why it stopped:", ShellCommand(by_hand), from_here)


@rule.cluster(
    Code(
        "member.slow",
        "warning",
        "A status request or a linearizable read took 1 s or longer.",
        "Check the member's disk, CPU and network.",
        may_pass=True,
    )
)
def slow(seen: ClusterRound) -> Iterator[Found]:
    limit = seen.thresholds.slow_round_trip_seconds
    waits = {seen.view.label_of(e): max(_seconds(e.quorum_read), default=0.0) for e in seen.view.answering}
    for endpoint in _slow_ones(seen, limit):
        label = seen.view.label_of(endpoint)
        own = min(_seconds(endpoint.status, endpoint.status_again), default=0.0)
        needed = max(own, waits[label])
        others = listing(other for other, seconds in waits.items() if seconds >= limit and other != label)
        yield Found(
            f"the member took {needed:.1f} s to respond to a status or read request"
            if needed >= limit
            else (
                f"linearizable reads on {others} took up to {max(waits.values()):.1f} s while this member was the "
                "leader"
            ),
            hint(
                "Check the member's disk and CPU, and search its log for 'apply request took too long':",
                ShellCommand(seen.commands.see_the_process(endpoint.endpoint)),
            ),
            member=label,
            evidence={
                "status_seconds": round(own, 3),
                "quorum_read_seconds": round(waits[label], 3),
                "limit_seconds": limit,
            },
        )


def _slow_ones(seen: ClusterRound, limit: float) -> list[EndpointObservation]:
    """Return the members at fault: a member tells its status by itself, and asks the leader, who asks
    a majority, for all else."""
    answering = seen.view.answering
    by_themselves = [e for e in answering if min(_seconds(e.status, e.status_again), default=0.0) >= limit]
    waiting = [e for e in answering if any(s >= limit for s in _seconds(e.quorum_read, e.alarms))]
    leader = next((e for e, status in seen.view.statuses if status.is_leader), None)
    is_explained = leader in by_themselves or len(answering) - len(by_themselves) < (seen.quorum.needed or 0)
    left = [e for e in waiting if e not in by_themselves]
    if is_explained or not any(s >= limit for e in left for s in _seconds(e.quorum_read)):
        return by_themselves
    return by_themselves + ([leader] if leader is not None and len(left) > 1 else left)


def _seconds(*answers: Answer[Any]) -> list[float]:
    return [answer.seconds for answer in answers if answer.is_known and answer.seconds is not None]


@rule.member(
    Code(
        "member.not_ready",
        "warning",
        "The cluster has quorum, but a member's /health or /readyz endpoint reports a failure.",
        "Request `/readyz?verbose` from the member to see which check fails.",
        may_pass=True,
    )
)
def not_ready(seen: ClusterRound, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[Found]:
    """Only where quorum is held: without it no member is ready, and quorum.* says so once for all."""
    health = endpoint.http.health.value
    ready = endpoint.http.ready.value
    failed = ready.failed if ready and not ready.is_passed else ()
    is_unhealthy = health is not None and not health.is_healthy and "ALARM" not in health.reason
    if seen.quorum.verdict.is_held and (is_unhealthy or set(failed) - {"non_learner"}):
        yield Found(
            "the member reports that it is not ready",
            hint(
                "Find out which readiness check fails. If the member uses TLS, add --cacert, --cert and --key:",
                ShellCommand(f"curl {shlex.quote(f'{endpoint.endpoint}/readyz?verbose')}"),
            ),
            evidence={"failed_checks": listing(failed), "reason": health.reason if health else ""},
        )


@rule.member(
    Code(
        "access.denied",
        "warning",
        "A member denies a request because the etcd user lacks permission.",
        "Grant the root role to the user.",
    )
)
def denied(_: ClusterRound, endpoint: EndpointObservation, __: MemberStatus) -> Iterator[Found]:
    asked = (("member list", endpoint.members), ("read", endpoint.quorum_read), ("alarms", endpoint.alarms))
    refused = listing(name for name, answer in asked if answer.failure_code == AccessDenied.code)
    if refused:
        yield Found(
            f"the member denied permission for these requests: {refused}",
            hint(
                "Grant the root role to the user that etcd-dr connects as. Snapshots require that role:",
                ShellCommand("etcdctl user grant-role NAME root"),
            ),
            evidence={"refused": refused},
        )


@rule.cluster(
    Code(
        "metrics.unread",
        "info",
        "The members respond, but their /metrics endpoint could not be read. Checks that depend on "
        "metrics were skipped.",
        "Run the check on the member's host, or set the metrics URL in `health.http_urls`.",
    )
)
def metrics_unread(seen: ClusterRound) -> Iterator[Found]:
    """etcd may serve its pages elsewhere, often on its own machine alone (--listen-client-http-urls,
    --listen-metrics-urls)."""
    without = [e for e, _ in seen.view.statuses if e.http.metrics.failure]
    if without:
        url = without[0].endpoint
        tells_quota = all(status.db_quota_bytes for _, status in seen.view.statuses)
        page = f"http://{urlsplit(url).hostname}:2381"
        yield Found(
            f"skipped the {'' if tells_quota else 'quota, '}disk and peer network checks, because /metrics is not "
            f"readable at the client {for_count(len(without), 'URL', 'URLs')} of "
            f"{listing(map(seen.view.label_of, without))}",
            hint(
                "etcd serves metrics at the address in --listen-metrics-urls. Set that address in the "
                f'configuration, for example `health.http_urls: {{"{url}": "{page}"}}`.',
                "If the address is reachable only from the member's host, run this command on that host:",
                ShellCommand("etcd-dr health"),
            ),
            evidence={"error_code": without[0].http.metrics.failure_code},
        )


def with_places_of_pages(seen: HostsObservation, found: Finding) -> Finding:
    """Return what a health round found; of pages that it did not find, the nodes tell where etcd serves them."""
    if found.code != "metrics.unread":
        return found
    places = [(node, url) for node in seen.nodes if node.etcd for url in node.etcd.urls("listen-metrics-urls")[:1]]
    commands = [ShellCommand(node.command(f"curl -s {url}/metrics")) for node, url in places]
    return replace(found, next_step=hint("Read the metrics on the nodes:", *commands)) if commands else found


@rule.member(
    Code(
        "peer.disconnected",
        "warning",
        "A member has no peer connection to another member, although both respond to etcd-dr.",
        "Check the network and the peer certificates between the two members.",
        may_pass=True,
    )
)
def peer_disconnected(seen: ClusterRound, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[Found]:
    """A peer stream that is down between two members that both answer us: their network, not ours."""
    metrics = endpoint.http.metrics.value
    if metrics is None:
        return
    lost = {peer for peer, is_active in metrics.active_peers.items() if not is_active}
    for peer in sorted(lost & {status.member_id for _, status in seen.view.statuses}):
        label = seen.view.label(peer)
        listed = seen.view.members.by_id(peer) if seen.view.members else None
        urls = listing(listed.peer_urls) if listed else "its peer URL"
        yield Found(
            f"the member has no peer connection to {label}, although both members are reachable from this machine",
            hint(
                f"The other members connect to {label} at {urls}. If that address has changed, a recovery can update "
                "it:",
                ShellCommand("etcd-dr recover assess"),
                "Otherwise, check that the address is reachable from this member's node, and check the peer "
                "certificates of both members. Start with this member's log:",
                ShellCommand(seen.commands.see_the_process(endpoint.endpoint)),
            ),
            evidence={"peer": label, "peer_urls": urls if listed else None, "disconnects": metrics.peer_disconnects},
            about=label,
        )


@rule.cluster(
    Code(
        "peer.slow",
        "warning",
        "The 99th percentile of the round-trip time between two members exceeds 150 ms.",
        "Check the network between the two members.",
        may_pass=True,
    )
)
def peer_slow(seen: ClusterRound) -> Iterator[Found]:
    """Each way is measured from both ends: the member that most slow ways lead to is named once, for all of them."""
    ways = [way for endpoint in seen.view.answering for way in _slow_ways(seen, endpoint)]
    while ways:
        ends: dict[str, set[str]] = {}
        for one, other in (way.between for way in ways):
            ends.setdefault(one, set()).add(other)
            ends.setdefault(other, set()).add(one)
        worst = max(ends, key=lambda member: len(ends[member]))
        of_it = [way for way in ways if worst in way.between]
        ways = [way for way in ways if worst not in way.between]
        slowest = max(of_it, key=lambda way: way.p99)
        peers = listing(sorted(ends[worst]))
        yield Found(
            f"the p99 round-trip time to {peers} was up to {slowest.p99:g} s, measured since etcd started"
            if slowest.is_since_start
            else f"the p99 round-trip time to {peers} is up to {slowest.p99:g} s",
            hint(
                HOW_IT_IS_NOW if slowest.is_since_start else "",
                "Check the network between the nodes by running `ping` and `mtr` against the peer addresses.",
            ),
            member=worst,
            evidence={"peer": peers, "p99_at_most_seconds": slowest.p99, "samples": slowest.samples},
            about=peers,
        )


class _SlowWay(NamedTuple):
    """From one member to another, by their labels."""

    between: tuple[str, str]
    p99: float
    samples: float
    is_since_start: bool


def _slow_ways(seen: ClusterRound, endpoint: EndpointObservation) -> Iterator[_SlowWay]:
    """A member measures each way twice a minute: of its first ones a single slow one is the 99th percentile."""
    metrics = endpoint.http.metrics.value
    limits = seen.thresholds
    for peer in sorted(metrics.peer_round_trip if metrics else ()):
        found = latency(seen, endpoint, partial(_round_trips, peer), min_samples=_PEER_MIN_SAMPLES)
        count = found.observed.count
        are_few = found.window_seconds is None and count < limits.disk_min_samples
        p99 = found.observed.quantile(0.99)
        judged = found.observed.quantile(0.5 if are_few else 0.99)
        if p99 and judged and count >= _PEER_MIN_SAMPLES and judged > limits.peer_round_trip_seconds:
            yield _SlowWay((seen.view.label_of(endpoint), seen.view.label(peer)), p99, count, found.is_since_start)


def _round_trips(peer: int, metrics: MemberMetrics) -> Histogram:
    return metrics.peer_round_trip.get(peer, Histogram())


@rule.member(
    Code(
        "member.applied_lag",
        "warning, critical",
        "A member has a backlog of 1000 or more committed entries to apply. At 5000 entries, etcd rejects requests "
        "and the severity is `critical`.",
        "Check for a slow disk or a very large request.",
        may_pass=True,
    )
)
def applied_lag(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    lag = status.raft_index - status.raft_applied_index
    if lag >= seen.thresholds.applied_lag_warning:
        yield Found(
            f"the member has {count(lag, 'committed entry', 'committed entries')} waiting to be applied; etcd "
            "rejects requests at 5000",
            hint(
                "The member is busy with a long-running request, or its disk is slow. Check its log:",
                ShellCommand(seen.commands.see_the_process(endpoint.endpoint)),
            ),
            evidence={"raft_index": status.raft_index, "raft_applied_index": status.raft_applied_index},
            severity=Severity.CRITICAL if lag >= seen.thresholds.applied_lag_critical else Severity.WARNING,
        )


@rule.cluster(
    Code(
        "member.revision_lag",
        "warning",
        "A member is at least 10,000 revisions behind the most up-to-date member.",
        "Let the member catch up before you make other changes.",
        may_pass=True,
    )
)
def revision_lag(seen: ClusterRound) -> Iterator[Found]:
    """Where most are behind the leader, it is named, and not each of them."""
    newest, ahead = max(seen.view.statuses, key=lambda each: each[1].revision, default=(None, None))
    if newest is None or ahead is None:
        return
    lags = [(status.revisions_behind(ahead), endpoint, status.revision) for endpoint, status in seen.view.statuses]
    behind = [each for each in lags if each[0] >= seen.thresholds.revision_lag]
    if ahead.is_leader and 1 < len(behind) > len(lags) // 2:
        names = listing(seen.view.label_of(endpoint) for _, endpoint, _ in behind)
        yield Found(
            f"followers {names} are up to {count(max(lag for lag, *_ in behind), 'revision')} behind the leader",
            hint(
                "Either the leader replicates too slowly, or the followers joined recently and are catching up. "
                "Wait for them to catch up, and check the leader's log:",
                ShellCommand(seen.commands.see_the_process(newest.endpoint)),
            ),
            member=seen.view.label_of(newest),
            evidence={"revision": min(revision for *_, revision in behind), "newest_revision": ahead.revision},
        )
        return
    for lag, endpoint, revision in behind:
        yield Found(
            f"the member is {count(lag, 'revision')} behind the most up-to-date member",
            hint(
                "Let the member catch up before you make other changes. Check its log to see whether it is "
                "receiving a snapshot or is partitioned:",
                ShellCommand(seen.commands.see_the_process(endpoint.endpoint)),
            ),
            member=seen.view.label_of(endpoint),
            evidence={"revision": revision, "newest_revision": ahead.revision},
        )


@rule.member(
    Code(
        "proposals.failing",
        "warning",
        "Five or more raft proposals (writes) failed within 15 minutes.",
        "Check for leader elections and quorum loss during that period.",
    )
)
def proposals_failing(seen: ClusterRound, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[Found]:
    window = seen.thresholds.failed_proposals_window_seconds
    earlier = seen.oldest_within(endpoint, window)
    metrics = endpoint.http.metrics.value
    before = earlier[1].http.metrics.value if earlier else None
    if metrics is None or before is None:
        return
    failed = increase(metrics.proposals_failed, before.proposals_failed) or 0.0
    if failed >= seen.thresholds.failed_proposals:
        yield Found(
            f"{count(round(failed), 'raft proposal')} failed within {count(round(window / 60), 'minute')}",
            hint(
                "Check the log for leader elections and quorum loss during that period:",
                ShellCommand(seen.commands.see_the_process(endpoint.endpoint)),
            ),
            evidence={"failed": failed, "pending": metrics.proposals_pending, "window_seconds": window},
        )


@rule.host(
    Code(
        "host.incomplete",
        "warning",
        "The login succeeds, but a command hangs.",
        "Check for a stalled disk or an unresponsive container runtime. Treat a node in this state as down.",
        "The output of several commands on the node. If a command hangs, etcd-dr uses the output collected so far.",
    ),
    Code(
        "host.denied",
        "warning",
        "ssh or sudo denies access.",
        "Authorize your SSH key on the node, or log in as root. etcd-dr never accepts a changed host key "
        "automatically.",
        "SSH authentication, the host key, and passwordless sudo.",
    ),
    Code(
        "host.unreachable",
        "warning, critical",
        'ssh hangs or reports "connection refused".',
        "Bring the node back online. A node that responds to ping but not to ssh is usually out of memory or "
        "blocked on disk I/O.",
        "Whether your ssh client can log in within --timeout.",
    ),
)
def host_unreachable(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    failure = node.failure
    if failure is None:
        return
    if node.answers and failure.code != NodeDenied.code:
        yield Found(
            f"the node stopped responding{f' during the check of {node.silent_at}' if node.silent_at else ''}: "
            f"{failure.message}",
            hint(
                "The usual cause is a stalled disk or a hung container runtime. Check the node for blocked processes:",
                ShellCommand(node.command("uptime")),
                ShellCommand(node.command("ps -eo stat,pid,args | grep ^D")),
                "Then try again with a longer timeout:",
                ShellCommand(f"etcd-dr doctor --timeout 30s --node {node.name}"),
            ),
            evidence={"silent_at": node.silent_at or None},
            code="host.incomplete",
        )
    elif failure.code == NodeDenied.code:
        evidence = {"place": node.place}
        yield Found(
            f"the node denied access: {failure.message}", failure.next_step, evidence=evidence, code="host.denied"
        )
    else:
        yield Found(
            f"the node is not responding: {failure.message}",
            hint("Check whether the node is up. Use its console if necessary.", failure.next_step),
            evidence={"place": node.place, "error_code": failure.code},
            code="host.unreachable",
            severity=Severity.WARNING if seen.answering else Severity.CRITICAL,
        )


@rule.talos_machine(
    Code(
        "talos.unreachable",
        "warning, critical",
        'talosctl hangs or reports "connection refused" for a node.',
        "Bring the node back online, or open the port. Do not use the VIP as a Talos endpoint, because the VIP "
        "goes down when etcd loses quorum.",
        "A connection to port 50000 at each node's own address, and the Version API call.",
    ),
    Code(
        "talos.tls",
        "critical",
        'talosctl reports "x509: certificate signed by unknown authority", or the TLS handshake is rejected.',
        "Use the talosconfig that matches the cluster's current CA. A node in maintenance mode presents a "
        "self-signed certificate, so apply its machine configuration first.",
        "The TLS handshake and the validity period of the client certificate.",
    ),
)
def talos_unreachable(seen: TalosObservation, node: TalosReport) -> Iterator[Found]:
    failure = node.version.failure or node.status.failure
    if not node.answers and failure is not None:
        is_tls = failure.code == "etcd.tls"
        yield Found(
            f"the Talos API {failure.what_it_does}: {failure.message}",
            failure.next_step
            or hint(
                "Check that the node is up and that port 50000 is reachable:", ShellCommand(f"nc -vz {node.host} 50000")
            ),
            evidence={"error_code": failure.code},
            code="talos.tls" if is_tls else "talos.unreachable",
            severity=Severity.CRITICAL if is_tls or not seen.answering else Severity.WARNING,
        )


@rule.talos(
    Code(
        "talos.role",
        "info",
        'talosctl reports "PermissionDenied: not authorized".',
        "Use a role that permits the operation: os:etcd:backup for snapshots, os:reader for inspection, "
        "os:operator for defragmentation, and os:admin for recovery.",
        "The roles in the client certificate, compared with the role that each API call requires.",
    )
)
def talos_role(seen: TalosObservation) -> Iterator[Found]:
    """Said once: what could not be looked at is listed at the end of the report."""
    failures = (node.services.failure for node in seen.nodes)
    denied = next((failure for failure in failures if failure is not None and failure.code == "etcd.denied"), None)
    if denied is not None:
        yield Found(
            f"most checks were skipped because the Talos role lacks permission: {denied.message}",
            hint(
                "Use a talosconfig with the os:reader role. To create one, run:",
                ShellCommand("talosctl config new --roles os:reader talosconfig"),
                "Taking snapshots requires only os:etcd:backup.",
            ),
            evidence={"roles": listing(seen.roles)},
        )
