"""Decides which problems on the nodes block a plan.

A problem blocks a plan only if a step needs what is broken, the failure is certain, and no earlier step fixes it. A
problem that a step depends on, but that may be harmless or out of date, is a warning.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.auth_users import PASSWORD_CHECK
from etcd_dr.domain.clients.impact import LEASES_CHECK
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.members.v2_keys import V2_KEYS
from etcd_dr.domain.nodes.certificate_chains import is_trusted
from etcd_dr.domain.nodes.environment import ENCRYPTION_FLAG_REMOVED, ENCRYPTION_KEYS_MISSING, EnvironmentDifference
from etcd_dr.domain.nodes.kubelet_crashes import crash_hint
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport, UnmetNeeds
from etcd_dr.domain.nodes.tls_use import CA_FLAGS, CLIENT_FILES, PEER_FILES, unopened_files, unverified_files
from etcd_dr.domain.platforms import PLATFORMS, get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.needs import Needs
from etcd_dr.domain.recovery.checks.version_advice import VERSION_DIFFERS
from etcd_dr.domain.recovery.data_loss.untested_etcd import UNTESTED_ETCD
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planned_undo import INCOMPLETE_CHECK, LATER_RECOVERY_CHECK
from etcd_dr.domain.workloads.impact import DATA_DESTRUCTION_CHECK
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

ETCD_SETTINGS = "node.etcd_settings"
_PROGRAMS = "node.programs"
_READ_ONLY = "node.read_only"
_IMAGES = "node.images"
_UNREADABLE_DATA = (ENCRYPTION_KEYS_MISSING, ENCRYPTION_FLAG_REMOVED)
"""With these differences, kube-apiserver cannot list the Secrets of a restored snapshot, and never becomes ready."""
_CODES_BY_REPAIR: Mapping[str, tuple[str, ...]] = {
    Cause.CERTIFICATE_EXPIRED.value: ("cert.expired",),
    Cause.FORCES_NEW_CLUSTER.value: ("etcd.forces_new_cluster",),
    Cause.DISK_FULL.value: ("disk.full", "disk.inodes"),
}
"""The findings that the manual step of a repair must remove."""
_RENEWED_MANUALLY = frozenset({"cert-file", "peer-cert-file"})
_ISSUED_BY_CA = {**CA_FLAGS, "cert-file": "etcd-cafile"}
"""The CA file with which the other side of a connection verifies each certificate.

`--trusted-ca-file` is the CA of etcd's clients, which need not have issued `--cert-file`.
"""


def ignorable_checks() -> frozenset[str]:
    """Return the values of `--ignore-check`. They are the same on every platform."""
    shared = frozenset({_PROGRAMS, _READ_ONLY, _IMAGES, ETCD_SETTINGS, DATA_DESTRUCTION_CHECK, V2_KEYS, UNTESTED_ETCD})
    platform_rules = (platform.checks for platform in PLATFORMS.values())
    return shared.union(
        _UNREADABLE_DATA,
        {PASSWORD_CHECK, LEASES_CHECK, INCOMPLETE_CHECK, LATER_RECOVERY_CHECK},
        *_CODES_BY_REPAIR.values(),
        *(rules.checked_findings | rules.blocking_differences | rules.blocking_checks for rules in platform_rules),
    )


def parse_ignored_checks(values: Iterable[str]) -> tuple[str, ...]:
    names = [name.strip().lower() for name in ",".join(values).split(",") if name.strip()]
    if unknown := [name for name in names if name not in ignorable_checks()]:
        raise UsageError(
            "there is no such check, or it cannot be ignored",
            subject=f"--ignore-check {unknown[0]}",
            next_step=f"Specify one of these checks: {', '.join(sorted(ignorable_checks()))}.",
        )
    return tuple(dict.fromkeys(names))


def with_override(check: Finding, plan: Plan) -> Finding:
    """Turn a failed check into a warning if the user has chosen to ignore it."""
    if check.severity is not Severity.CRITICAL or check.code not in plan.ignored_checks:
        return check
    return replace(check, severity=Severity.WARNING, summary=f"{check.summary} (ignored with --ignore-check)")


def check_environment(plan: Plan, differences: Iterable[EnvironmentDifference] | None = None) -> Iterator[Finding]:
    """Yield a check for each difference between the snapshot's environment and the nodes that hinders the cluster.

    By default, the differences are those that were found during planning.
    """
    for difference in plan.surroundings if differences is None else differences:
        if difference.hinders:
            is_fatal = plan.method is RecoveryMethod.RESTORE and difference.code in _UNREADABLE_DATA
            is_fatal |= difference.code in get_platform(plan.platform).checks.blocking_differences
            is_fatal |= difference.code == UNTESTED_ETCD
            severity = Severity.CRITICAL if is_fatal else Severity.WARNING
            advice = difference.before or difference.after
            yield with_override(Finding(difference.code, severity, difference.summary, advice), plan)


def describe_unmet_needs(node: NodeReport, unmet: UnmetNeeds) -> Iterator[Finding]:
    def failure(code: str, summary: str, next_step: str) -> Finding:
        return Finding(code, Severity.CRITICAL, summary, next_step, member=node.name)

    if unmet.programs:
        summary = f"the recovery needs programs that are missing or cannot run: {', '.join(unmet.programs)}"
        yield failure(_PROGRAMS, summary, "Install these programs on the node.")
    if unmet.directories:
        directory = shlex.quote(unmet.directories[0])
        show = ShellCommand(node.command(f"findmnt -T {directory}; lsattr -d {directory}"))
        yield failure(
            _READ_ONLY,
            f"the recovery cannot write to {', '.join(unmet.directories)}",
            hint("Check for a read-only file system, which can indicate a disk error, or an immutable flag:", show),
        )
    if unmet.images:
        yield failure(
            _IMAGES,
            f"the node does not have and cannot pull {', '.join(unmet.images)}, so a stopped pod would not start again",
            hint(
                "Correct the image in the manifest, or import the image. To see why the pull fails, run:",
                ShellCommand(node.command(f"crictl pull {shlex.quote(unmet.images[0])}")),
            ),
        )


def is_repaired_manually(plan: Plan, node: str) -> bool:
    """Return whether the user repairs a node during the recovery, so that it can be checked only afterward."""
    is_repair = plan.method is RecoveryMethod.REPAIR
    return is_repair and any(isinstance(step, steps.ManualStep) and step.node == node for step in plan.steps)


def check_findings(
    plan: Plan, node: NodeReport, needs: Needs, findings: Iterable[Finding], *, now: datetime
) -> Iterator[Finding]:
    """Yield the `doctor` findings on a node that concern the plan. Those that block the plan are critical."""
    rules = get_platform(plan.platform).checks
    node_steps = [step for step in plan.steps if step.node == node.name]
    for finding in findings:
        if finding.member in (None, node.name) and finding.code in needs.findings:
            severity = _severity(finding, plan, node, needs, now)
            if severity is not None and not any(rules.fixes(step, finding) for step in node_steps):
                yield replace(finding, severity=severity, next_step=_next_step(finding, plan, node))


def _next_step(finding: Finding, plan: Plan, node: NodeReport) -> str:
    if finding.code == "host.kubelet" and any(difference.code == VERSION_DIFFERS for difference in plan.surroundings):
        return crash_hint(node, was_upgraded=True) or finding.next_step
    return finding.next_step


def check_manual_repair(
    plan: Plan, node: NodeReport, needs: Needs, findings: Sequence[Finding], *, now: datetime
) -> list[Finding]:
    """Return the problems that remain on a node after the user has confirmed a manual repair.

    Findings from logs are omitted, because a log shows the old error until the component has started again.
    """
    repaired = _CODES_BY_REPAIR.get(plan.chosen.target, ())
    remaining = [
        finding
        for finding in findings
        if finding.member == node.name
        and finding.code in repaired
        and (finding.severity is Severity.CRITICAL or finding.code == "etcd.forces_new_cluster")
        and (finding.code != "cert.expired" or _is_unusable(finding, plan, node, _RENEWED_MANUALLY, now))
    ]
    for check in check_findings(plan, node, needs, findings, now=now):
        if check.severity is Severity.CRITICAL and not _is_from_log(check) and check not in remaining:
            remaining.append(check)
    return [finding for finding in remaining if finding.code not in plan.ignored_checks]


def _is_from_log(finding: Finding) -> bool:
    return finding.code.startswith("log.") or finding.code == "apiserver.flags"


def _severity(finding: Finding, plan: Plan, node: NodeReport, needs: Needs, now: datetime) -> Severity | None:
    """Return CRITICAL if a step is certain to fail, WARNING if it may fail, or None if it is not affected."""
    match finding.code:
        case "cert.expired" | "cert.foreign":
            is_certain = _is_unusable(finding, plan, node, needs.certificates, now)
        case "cert.missing":
            is_certain = _is_opened(finding.about, node, needs)
        case "cert.names" | "cert.authorities_differ":
            concerns_peers = finding.severity is Severity.CRITICAL and finding.about != "trusted-ca-file"
            uses_peer_tls = "peer-cert-file" not in _unused_flags(plan, node)
            return Severity.CRITICAL if concerns_peers and uses_peer_tls else None
        case "pod.twice":
            is_controlled = {m.pod for m in node.manifests.value or () if m.file in node.controlled_manifests}
            return Severity.CRITICAL if finding.about in is_controlled else None
        case "pod.unreadable":
            return Severity.CRITICAL if finding.about in node.controlled_manifests else None
        case "host.kubelet":  # A kubelet that has no systemd unit may be started in another way.
            return Severity.CRITICAL if node.kubelet is not None and node.kubelet.exists else None
        case "host.runtime":  # crictl also fails if only its own endpoint is not configured.
            is_stopped = all(unit.active != "active" for unit in node.runtime_units)
            is_certain = bool(node.runtime_units) and is_stopped and node.containers.value is None
        case "apiserver.etcd_servers":  # The rule knows only the members on the nodes that the plan changes.
            servers = str(finding.evidence.get("etcd_servers", "")).split(",")
            is_member = not set(map(url_host_port, servers)).isdisjoint(map(url_host_port, _client_urls(plan)))
            is_certain = finding.severity is Severity.CRITICAL and not is_member
        case "disk.inodes":
            is_certain = finding.severity is Severity.CRITICAL
        case _:
            is_certain = not _is_from_log(finding) or _is_retried(finding, node)
    return Severity.CRITICAL if is_certain else Severity.WARNING


def _unused_flags(plan: Plan, node: NodeReport) -> frozenset[str]:
    """Return the flags whose certificates are not verified in the cluster that the plan leads to."""
    members = plan.expected.members if plan.expected else plan.facts.members
    peer_urls = [url for member in members for url in member.peer_urls]
    unused = unverified_files(node, peer_urls=peer_urls, client_urls=_client_urls(plan))
    has_peers = len(members) > 1 or bool(plan.new_machines)
    return unused if has_peers else unused | PEER_FILES


def _client_urls(plan: Plan) -> list[str]:
    return [url for step in plan.steps if isinstance(step, steps.MemberStep) for url in step.contact_points]


def _is_opened(path: str, node: NodeReport, needs: Needs) -> bool:
    """Return whether a component that the steps need opens a file when it starts."""
    flags = node.flags_of(path)
    if not flags:
        return True
    etcd_flags = flags & (CLIENT_FILES | PEER_FILES)
    is_opened_by_etcd = "cert-file" in needs.certificates and bool(etcd_flags - unopened_files(node))
    is_opened_by_api_server = "etcd-certfile" in needs.certificates and bool(flags - etcd_flags)
    return is_opened_by_etcd or is_opened_by_api_server


def _is_unusable(finding: Finding, plan: Plan, node: NodeReport, flags: frozenset[str], now: datetime) -> bool:
    """Return whether a connection that depends on one of the flags fails because of the file in the finding."""
    used = flags - _unused_flags(plan, node)
    in_file = [c for c in node.certificates if c.path == finding.about and c.flag in used]
    if finding.code == "cert.foreign":
        return any(c.flag != "cert-file" and CA_FLAGS.get(c.flag) not in _unused_flags(plan, node) for c in in_file)

    valid = [c for c in in_file if c.not_before <= now <= c.not_after]
    if not in_file or not valid:
        return bool(in_file)
    # The file is a CA bundle. Its invalid CAs matter only if a certificate has no other issuer.
    return any(_needs_invalid_authority(leaf, in_file, valid, now) for leaf in node.certificates if leaf.flag in used)


def _needs_invalid_authority(
    leaf: HostCertificate, bundle: Sequence[HostCertificate], valid: Sequence[HostCertificate], now: datetime
) -> bool:
    authorities = [c for c in bundle if c.flag == _ISSUED_BY_CA.get(leaf.flag)]
    valid_authorities = [c for c in authorities if c in valid]
    return is_trusted(leaf, authorities, now=now) is True and is_trusted(leaf, valid_authorities, now=now) is False


def _is_retried(finding: Finding, node: NodeReport) -> bool:
    """Return whether a failed component is still being restarted, so that its log reflects its current settings."""
    if node.kubelet is not None and (node.expects_etcd_pod or finding.code == "apiserver.flags"):
        return node.kubelet.active == "active"
    return node.unit is not None and node.unit.active == "activating"
