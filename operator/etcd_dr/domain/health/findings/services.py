"""Rules for the etcd process, its ports and its log.

The recognized log messages are defined in domain/health/log_causes.py. Lines from before etcd's last start are normally
ignored. If etcd is crash looping, they are included, because the log may have been read before the current attempt
failed.

If etcd logs very little, an old error can remain at the end of the log for days. An error is therefore ignored if it is
too old according to the node's clock, or if the members' current responses show that the problem is resolved.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.findings import EvidenceValue, FindingCode, Severity
from etcd_dr.domain.health.address_advice import (
    RECOVER_AFTER_ADDRESS_CHANGE,
    describe_lost_addresses,
    lost_address_hint,
)
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.log_causes import (
    CAUSES,
    LogCause,
    has_served,
    last_startup_error,
    since_last_start,
)
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.lost_addresses import find_lost_addresses
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.hints import ShellCommand, fill_hint, hint

CRASH_LOOP_ATTEMPTS = 2
_NEVER_VOTES = "member.never_votes"
"""This finding supersedes `log.learner`, because it also explains that the learner cannot be promoted."""
MAX_LINE_LENGTH = 600
"""The maximum length of a log line. It is high because client-go prints the full URL before the error."""
_WILDCARD_ADDRESSES = frozenset({"0.0.0.0", "::"})  # noqa: S104 - only compared


def describe_log_cause(cause: LogCause, lines: Sequence[str], next_step: str, *, summary: str = "") -> RuleMatch:
    evidence: dict[str, EvidenceValue] = {"line": collapse_whitespace(lines[-1])[:MAX_LINE_LENGTH], "lines": len(lines)}
    return RuleMatch(
        summary or f"the etcd log shows that {cause.summary}", next_step, evidence=evidence, code=cause.name
    )


@rule.host(
    FindingCode(
        "host.address_lost",
        "critical",
        "etcd logs `bind: cannot assign requested address` after the node's IP address has changed.",
        "Give the node its old address, or change etcd's settings and certificates. See `etcd-dr docs "
        "change-a-node-address`.",
        "The IP addresses in etcd's --listen-* flags, compared with the node's addresses.",
    )
)
def address_lost(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    lost = find_lost_addresses(node)
    if node.is_running and has_served(node.log_tail):
        # A socket outlives its address. Without such a socket, etcd runs in another network namespace.
        bound = {address for addresses in node.addresses_by_port.values() for address in addresses}
        lost = tuple(address for address in lost if address.configured in bound)
    if lost:
        yield RuleMatch(
            describe_lost_addresses(lost),
            hint(lost_address_hint(node, lost, observation.commands), RECOVER_AFTER_ADDRESS_CHANGE),
            evidence={
                "configured": comma_separated(address.configured for address in lost),
                "current": comma_separated(lost[0].current)[:MAX_LINE_LENGTH] or None,
            },
        )


@rule.host(*CAUSES)
def etcd_log_causes(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    is_crash_looping = node.restart_count >= CRASH_LOOP_ATTEMPTS and not has_served(node.log_tail)
    is_stable = bool(node.is_running) and not is_crash_looping
    log = node.log_tail if is_crash_looping else since_last_start(node.log_tail)
    member = observation.member_of(node)
    ignored = resolved_causes(observation.alarms, member)
    if member is not None and any(
        finding.code == _NEVER_VOTES and finding.member == member.label for finding in observation.health
    ):
        ignored.add("log.learner")
    commands = _hint_commands(observation, node)
    for cause, lines in find_causes(
        log, ignored, read_at=to_remote_time(node.clock, observation.taken_at), is_stable=is_stable
    ):
        yield describe_log_cause(cause, lines, fill_hint(cause.next_step, commands))


def find_causes(
    log: Sequence[str], ignored: Collection[str], *, read_at: datetime, is_stable: bool
) -> Iterator[tuple[LogCause, Sequence[str]]]:
    for cause in CAUSES:
        applies = cause.name not in ignored and (cause.applies_while_running or not is_stable)
        if applies and (lines := cause.matching_lines(log, read_at=read_at, is_running=is_stable)):
            yield cause, lines


def resolved_causes(alarms: Collection[Alarm] | None, member: Member | None) -> set[str]:
    """Return the codes of logged problems that are now resolved, based on the alarms and member list.

    `alarms` is None if the alarms could not be listed.
    """
    resolved = set()
    if alarms is not None and all(alarm.kind != "NOSPACE" for alarm in alarms):
        resolved.add("log.quota")
    if member is not None and not member.is_learner:
        resolved.add("log.learner")
    return resolved


def _hint_commands(observation: HostsObservation, node: NodeReport) -> dict[str, str]:
    settings = node.etcd.settings if node.etcd is not None else {}
    data_dir = (
        (node.data.directory if node.data else "") or (node.etcd.data_dir if node.etcd else "") or "/var/lib/etcd"
    )
    files = filter(None, map(settings.get, ("cert-file", "peer-cert-file")))
    ca_file = settings.get("trusted-ca-file") or "/etc/kubernetes/pki/etcd/ca.crt"
    certificate_commands = "\n".join(
        f"openssl x509 -noout -subject -dates -ext subjectAltName -in {file}" for file in files
    )
    commands = {
        "flags": observation.show_settings_command(node),
        "ls": f"ls -lan {data_dir} {data_dir}/member",
        "ports": "ss -ltnp\nip -brief address",
        "df": f"df -h {data_dir}\ndf -i {data_dir}",
        "certs": certificate_commands or "ls -la /etc/kubernetes/pki/etcd",
        "ca": f"openssl x509 -noout -fingerprint -sha256 -subject -in {ca_file}",
        "time": "timedatectl",
        "iostat": "iostat -x 1 5",
        "memory": "free -m",
    }
    return {name: _on_node(node, lines) for name, lines in commands.items()}


def _on_node(node: NodeReport, lines: str) -> str:
    return "\n".join(map(node.command, lines.split("\n")))


_MIN_REPORTED_RESTARTS = 3


@rule.host(
    FindingCode(
        "etcd.down",
        "warning, critical",
        "A member is unreachable.",
        "Check the etcd log and the other findings for this node, which usually show the cause. If the log is empty, "
        "check the state of the container, pod or systemd unit.",
        "The etcd process, compared with its manifest or systemd unit.",
    ),
    FindingCode(
        "etcd.restarts",
        "critical",
        "etcd keeps crashing and restarting.",
        "Check the last lines of the etcd log. Restarting etcd does not repair damaged data.",
        "The restart count from the kubelet or systemd.",
    ),
)
def etcd_down(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    supervision = get_platform(observation.platform).findings.etcd_supervision(node)
    if node.is_running is None or not supervision.should_run:
        return
    attempts = node.restart_count
    last_message = last_startup_error(node.log_tail) or last_line(node.log_tail)
    if node.is_running is False and attempts < _MIN_REPORTED_RESTARTS:
        yield RuleMatch(
            "etcd is not running" + (f"; last log message: {last_message}" if last_message else ""),
            hint(f"Check the etcd log on {node.name}:", ShellCommand(node.command(supervision.log_command))),
            evidence={"attempts": attempts or None},
            code="etcd.down",
            severity=Severity.WARNING if any(other.is_running for other in observation.nodes) else Severity.CRITICAL,
        )
    elif attempts >= _MIN_REPORTED_RESTARTS and (node.is_running is False or supervision.is_restarting):
        yield RuleMatch(
            f"etcd keeps crashing (started {attempts + 1} times)"
            + (f"; last log message: {last_message}" if last_message else ""),
            hint(f"Check the end of the etcd log on {node.name}:", ShellCommand(node.command(supervision.log_command))),
            evidence={"attempts": attempts},
            code="etcd.restarts",
        )


@rule.host(
    FindingCode(
        "host.port_closed",
        "warning",
        "etcd is running, but clients cannot connect to it.",
        "etcd is waiting for the other members, or the node no longer has the configured address.",
        "The listening sockets, compared with --listen-client-urls and --listen-peer-urls.",
    ),
    FindingCode(
        "host.port_taken",
        "critical",
        "etcd logs `bind: address already in use`.",
        "The port is in use by an etcd process that was started manually or from another manifest. Stop that process.",
        "The listening sockets while etcd is not running.",
    ),
)
def ports(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.listening is None or node.etcd is None:
        return
    for kind in ("client", "peer"):
        # A Unix socket can be named like an address, as in unix://localhost:2379.
        urls = [url for url in node.etcd.urls(f"listen-{kind}-urls") if not url.startswith("unix")]
        configured_ports = {url_host_port(url)[1] for url in urls}
        for port in sorted(port for port in configured_ports if port is not None):
            if node.is_running and port not in node.listening:
                yield RuleMatch(
                    f"etcd is running but is not listening on its {kind} port {port}",
                    hint(
                        "etcd may still be starting or waiting for the other members, or the node may no longer "
                        "have the configured address. Check the node's addresses:",
                        ShellCommand(node.command("ip -brief address")),
                    ),
                    about=f"{kind} {port}",
                    code="host.port_closed",
                )
            elif node.is_running is False and port in node.listening and _shares_address(node, urls, port):
                holder = node.programs_by_port.get(port, "")
                yield RuleMatch(
                    f"etcd is not running, and its {kind} port {port} is in use by {holder or 'another process'}",
                    hint(
                        "Stop the process that is using the port. It may be a leftover etcd process. To identify "
                        "it, run:",
                        ShellCommand(node.command(f"ss -ltnp | grep :{port}")),
                    ),
                    evidence={"holder": holder or None},
                    about=f"{kind} {port}",
                    code="host.port_taken",
                )


def _shares_address(node: NodeReport, urls: Sequence[str], port: int) -> bool:
    """Return False if another program uses the port only on addresses on which etcd does not listen."""
    hosts = {host for host, url_port in map(url_host_port, urls) if url_port == port}
    if "localhost" in hosts:
        hosts |= {"127.0.0.1", "::1"}
    used = node.addresses_by_port.get(port, _WILDCARD_ADDRESSES)
    return not hosts.isdisjoint(used) or not _WILDCARD_ADDRESSES.isdisjoint((*hosts, *used))


def last_line(log: Iterable[str]) -> str:
    return next((collapse_whitespace(line)[:200] for line in reversed(tuple(log)) if line.strip()), "")
