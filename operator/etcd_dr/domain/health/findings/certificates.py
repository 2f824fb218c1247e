"""Rules for member, client and CA certificates, including the certificate files on the nodes.

Expiry thresholds scale with the certificate's lifetime, so that a short-lived certificate does not cause a permanent
warning. Problems with an unused CA, such as a leftover from a rotation, are reported as `info`. An invalid or missing
file that the node's configuration does not use is a warning.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from urllib.parse import urlsplit

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.cluster_view import ClusterView, local_faults
from etcd_dr.domain.members.observation import Certificate, CertificateRole, Observation
from etcd_dr.domain.nodes.certificate_chains import is_trusted
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport
from etcd_dr.domain.nodes.tls_use import CA_FLAGS, unopened_files, unverified_files, uses_tls
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.hints import ShellCommand, hint

_DAY = timedelta(days=1)
_EXPIRY_WARNING_PERIOD = timedelta(days=30)
_URL_FLAGS = {"cert-file": "advertise-client-urls", "peer-cert-file": "initial-advertise-peer-urls"}
_FILES_CHECK = "The certificates of etcd and kube-apiserver on each node, and those in kubeadm's kubeconfig files."

_UNUSED_HINT = (
    "Before you enable TLS with this file, replace it. If you do not need it, remove the flag that refers to it."
)

_APISERVER_CERT_FLAG = "etcd-certfile"
_PURPOSES = {
    "cert-file": "etcd presents this certificate to its clients",
    "peer-cert-file": "etcd presents this certificate to the other members",
    _APISERVER_CERT_FLAG: "kube-apiserver presents this certificate to etcd",
}
"""Maps each certificate flag to a description of the certificate's purpose."""


@dataclass(frozen=True, slots=True)
class _ObservedCertificate:
    """A certificate and the member that presented it, if any.

    `is_in_use` is False for a CA that signed none of the observed certificates.
    """

    certificate: Certificate
    member: str | None = None
    is_in_use: bool = True


def all_certificates(observation: Observation, view: ClusterView) -> tuple[Certificate, ...]:
    return tuple(observed.certificate for observed in _collect_certificates(observation, view))


def _collect_certificates(observation: Observation, view: ClusterView) -> Iterable[_ObservedCertificate]:
    presented = [(endpoint.http.certificate.value, view.label_of(endpoint)) for endpoint in observation.endpoints]
    presented += [(peer.certificate.value, view.label(peer.member_id)) for peer in observation.peer_certificates]
    local = observation.local_certificates.value or ()
    leaves = [_ObservedCertificate(certificate, member) for certificate, member in presented if certificate is not None]
    leaves += [_ObservedCertificate(certificate) for certificate in local if certificate.role is CertificateRole.CLIENT]

    authorities = []
    for certificate in local:
        if certificate.role is CertificateRole.CA:
            is_in_use = not leaves or any(leaf.certificate.is_signed_by(certificate) for leaf in leaves)
            authorities.append(_ObservedCertificate(certificate, is_in_use=is_in_use))

    distinct: dict[tuple[CertificateRole, str, str], _ObservedCertificate] = {}
    for observed in leaves + authorities:
        certificate = observed.certificate
        distinct.setdefault((certificate.role, certificate.issuer, certificate.serial), observed)
    return distinct.values()


@rule.cluster(
    FindingCode(
        "certificate.expired",
        "critical, info",
        "A certificate has expired. Existing connections keep working, but new connections fail.",
        "Renew the certificate. See `etcd-dr docs runbooks/certificates`.",
    ),
    FindingCode(
        "certificate.expiring",
        "warning, critical, info",
        "A certificate expires within 30 days, or a CA certificate expires within 90 days. The severity is "
        "`critical` within 7 days, or within 30 days for a CA certificate.",
        "Renew the certificate. See `etcd-dr docs runbooks/certificates`.",
    ),
    FindingCode(
        "certificate.not_yet_valid",
        "critical, info",
        "A certificate is not valid yet. This usually means that a clock is wrong.",
        "Check the clocks first.",
    ),
)
def validity(check: ClusterCheck) -> Iterator[RuleMatch]:
    for observed in _collect_certificates(check.observation, check.view):
        certificate = observed.certificate
        remaining = certificate.remaining(check.now)
        warning, critical = _expiry_thresholds(check, certificate)
        severity = Severity.CRITICAL
        next_step = check.commands.renew_certificate_hint(certificate.role)
        if certificate.not_before > check.now:
            next_step = hint(
                "Compare the clocks of this machine and of the certificate's issuer. If the issuer's clock was wrong, "
                "reissue the certificate. To show a machine's clock, run:",
                ShellCommand("timedatectl"),
            )
            code = "certificate.not_yet_valid"
            problem = "is not valid yet"
        elif remaining <= timedelta(0):
            code = "certificate.expired"
            problem = f"expired {format_duration(-remaining)} ago"
        elif remaining <= warning:
            code = "certificate.expiring"
            problem = f"expires in {format_duration(remaining)}"
            if remaining > critical:
                severity = Severity.WARNING
        else:
            continue

        source = certificate.source
        yield RuleMatch(
            f"the {'CA' if certificate.role == 'ca' else certificate.role} certificate {problem}"
            + ("" if observed.is_in_use else ", but none of the checked certificates was issued by this CA"),
            next_step,
            member=observed.member or source,
            evidence={
                "role": certificate.role.value,
                "subject": certificate.subject,
                "issuer": certificate.issuer,
                "not_before": format_rfc3339_exact(certificate.not_before),
                "not_after": format_rfc3339_exact(certificate.not_after),
                "source": source,
                "our_clock": format_rfc3339_exact(check.now),
            },
            about=f"{certificate.role} {certificate.serial}",
            code=code,
            severity=severity if observed.is_in_use else Severity.INFO,
        )


def _expiry_thresholds(check: ClusterCheck, certificate: Certificate) -> tuple[timedelta, timedelta]:
    thresholds = check.thresholds
    warning = thresholds.certificate_warning_days
    critical = thresholds.certificate_critical_days
    if certificate.role is CertificateRole.CA:
        warning = thresholds.ca_warning_days
        critical = thresholds.ca_critical_days
    share = get_platform(check.platform).findings.expiry_warning_share(
        certificate, thresholds.certificate_lifetime_share
    )
    max_warning_days = share * (certificate.lifetime / _DAY)
    scale = min(1.0, max_warning_days / warning) if warning else 0.0
    return warning * scale * _DAY, critical * scale * _DAY


@rule.cluster(
    FindingCode(
        "certificate.unreadable",
        "warning",
        "etcd-dr cannot read its own certificate files.",
        "Correct the file paths or permissions.",
    )
)
def unreadable(check: ClusterCheck) -> Iterator[RuleMatch]:
    failure = check.observation.local_certificates.failure
    # Local faults are already reported as `access.local_fault`.
    if failure is not None and not local_faults(check.observation):
        yield RuleMatch(
            f"cannot read etcd-dr's certificate files: {failure.message}",
            failure.next_step
            or hint(
                "Check etcd.cacert and etcd.cert in the configuration, then try again:", ShellCommand("etcd-dr members")
            ),
            evidence={"error_code": failure.code},
        )


@rule.host(
    FindingCode(
        "cert.expired",
        "critical, warning",
        "A certificate has expired. The cluster often keeps working until a member restarts. The severity is `warning` "
        "if no connection uses the certificate.",
        "Renew the certificates on every node before another member restarts. etcd reloads its certificates "
        "automatically. Restart kube-apiserver after you renew its client certificate.",
        _FILES_CHECK,
    ),
    FindingCode(
        "cert.expiring",
        "warning",
        "A certificate expires within 30 days.",
        "Renew the certificate now, while etcd is working.",
        _FILES_CHECK,
    ),
)
def file_validity(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    unused = _unused_flags(observation, node)
    for certificate in node.certificates:
        expiry = f"{certificate.not_after:%Y-%m-%d %H:%M} UTC"
        remaining = certificate.not_after - observation.taken_at
        is_not_yet_valid = certificate.not_before > observation.taken_at
        if (
            remaining > min(_EXPIRY_WARNING_PERIOD, (certificate.not_after - certificate.not_before) / 5)
            and not is_not_yet_valid
        ):
            continue
        if get_platform(observation.platform).findings.is_rotated_automatically(certificate) and remaining >= timedelta(
            0
        ):
            continue
        if is_not_yet_valid:
            problem = f"is not valid before {certificate.not_before:%Y-%m-%d %H:%M} UTC"
        else:
            problem = (
                f"expired at {expiry}"
                if remaining < timedelta(0)
                else f"expires in {format_count(remaining.days, 'day')}, at {expiry}"
            )
        is_used = any(other.path == certificate.path and other.flag not in unused for other in node.certificates)
        yield RuleMatch(
            f"{certificate.path} {problem}" + ("" if is_used else ", but no known connection uses it"),
            _renewal_hint(observation, node, certificate) if is_used else _UNUSED_HINT,
            evidence={"not_after": f"{certificate.not_after:%Y-%m-%dT%H:%M:%SZ}", "flag": certificate.flag},
            about=certificate.path,
            code="cert.expired" if is_not_yet_valid or remaining < timedelta(0) else "cert.expiring",
            severity=None if is_used else Severity.WARNING,
        )


def _unused_flags(observation: HostsObservation, node: NodeReport) -> frozenset[str]:
    peer_urls = [url for member in observation.members for url in member.peer_urls]
    for other in observation.nodes:
        if other.etcd is not None:
            peer_urls += other.etcd.urls("initial-advertise-peer-urls")
    return unverified_files(node, peer_urls=peer_urls)


def _renewal_hint(observation: HostsObservation, node: NodeReport, certificate: HostCertificate) -> str:
    """Return a hint that explains the certificate's purpose, how to renew it and what to restart.

    etcd itself does not need a restart, because it reloads its certificate files for every incoming and outgoing
    connection (client/pkg/transport, TLSInfo.baseConfig).
    """
    if certificate.is_authority:
        return "This is a CA certificate. Plan its renewal, because it affects every certificate that the CA signed."
    renew = observation.commands.renew_file_hint(node, certificate)
    purpose = _PURPOSES.get(certificate.flag)
    if purpose is None:
        return renew
    advice = hint(f"{purpose}. After it expires, existing connections keep working, but new connections fail.", renew)
    if certificate.flag != _APISERVER_CERT_FLAG:
        return hint(advice, "No restart is needed, because etcd reloads the certificate for each connection.")
    restart = node.command(observation.commands.restart_api_server_command(node))
    return hint(advice, "Do not restart etcd. After the renewal, restart kube-apiserver:", ShellCommand(restart))


@rule.host(
    FindingCode(
        "cert.missing",
        "critical, warning",
        "etcd exits at startup with an error about a missing file. The severity is `warning` if etcd does not open the "
        "file.",
        "Restore the file from a snapshot's control-plane files, or reissue it from the same CA.",
        "The files that the flags of etcd and kube-apiserver refer to.",
    ),
    FindingCode(
        "cert.key_readable",
        "warning",
        "A private key is readable by other users.",
        "Set the mode to 0600. If other users had access to the node, generate a new key.",
        "The mode of the key files.",
    ),
)
def missing_or_exposed_files(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    for file in node.files:
        flags = node.flags_of(file.path)
        if not file.exists and flags and flags <= unopened_files(node):
            yield RuleMatch(
                f"{file.path} does not exist, but etcd does not open it with its current settings",
                _UNUSED_HINT,
                about=file.path,
                code="cert.missing",
                severity=Severity.WARNING,
            )
        elif not file.exists:
            yield RuleMatch(
                f"{file.path} does not exist, but etcd or kube-apiserver is configured to use it",
                hint(
                    "Reissue the file, or restore it from a snapshot's control-plane files:",
                    ShellCommand("etcd-dr snapshot download --control-plane-files NEW-DIRECTORY"),
                ),
                about=file.path,
                code="cert.missing",
            )
        elif file.path.endswith(".key") and file.mode & 0o044:
            yield RuleMatch(
                f"{file.path} has mode {file.mode:04o}, so other users can read the private key",
                hint("Restrict the permissions:", ShellCommand(node.command(f"chmod 600 {shlex.quote(file.path)}"))),
                about=file.path,
                code="cert.key_readable",
            )


@rule.host(
    FindingCode(
        "cert.names",
        "critical, warning",
        "The members reject a node after its address changed.",
        "Reissue the node's certificates with its current address.",
        "The subject alternative names, compared with the advertised URLs.",
    )
)
def name_mismatch(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    for certificate in node.certificates:
        flag = _URL_FLAGS.get(certificate.flag)
        if flag is None or node.etcd is None or not certificate.names:
            continue
        hosts = {urlsplit(url).hostname or "" for url in node.etcd.urls(flag) if uses_tls(url)} - {""}
        valid_names = {name.lower() for name in certificate.names}
        missing = sorted(
            host for host in hosts if not valid_names & {host.lower(), f"*.{host.lower().partition('.')[2]}"}
        )
        if missing:
            yield RuleMatch(
                f"{certificate.path} is not valid for all of the member's advertised hosts (missing: "
                f"{comma_separated(missing)})",
                hint(
                    "Reissue the certificate. Either the node's address or name changed after it was issued, or it "
                    "was copied from another node. To show its subject alternative names, run:",
                    ShellCommand(
                        node.command(f"openssl x509 -noout -ext subjectAltName -in {shlex.quote(certificate.path)}")
                    ),
                ),
                evidence={"holds": comma_separated(sorted(certificate.names))[:300]},
                about=certificate.path,
                severity=Severity.CRITICAL if certificate.flag == "peer-cert-file" else Severity.WARNING,
            )


@rule.host(
    FindingCode(
        "cert.foreign",
        "critical, warning",
        'etcd reports "tls: bad certificate" on one node.',
        "The certificate and the CA do not match, because only one of them was replaced. Install a matching pair.",
        "The certificate's chain, verified against the CA on the same node.",
    )
)
def wrong_issuer(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    unused = _unused_flags(observation, node)
    for certificate in node.certificates:
        flag = CA_FLAGS.get(certificate.flag, "")
        if is_trusted(certificate, _with_flag(node, flag), now=observation.taken_at) is False:
            yield RuleMatch(
                f"{certificate.path} has no valid chain to a CA in --{flag}",
                hint(
                    "Compare the certificate and the CA with those on another node before you replace either file. "
                    "To show the issuer, run:",
                    ShellCommand(node.command(f"openssl x509 -noout -issuer -in {shlex.quote(certificate.path)}")),
                ),
                about=certificate.path,
                severity=Severity.WARNING if {certificate.flag, flag} & unused else None,
            )


@rule.hosts(
    FindingCode(
        "cert.authorities_differ",
        "critical",
        'etcd reports "tls: unknown certificate authority" for connections between nodes.',
        "Use the same etcd CA on all nodes. Copy the correct CA, then reissue the certificates from it.",
        "Each node's certificates, verified against the CAs on the other nodes.",
    )
)
def authorities_differ(observation: HostsObservation) -> Iterator[RuleMatch]:
    for certificate_flag in _URL_FLAGS:
        flag = CA_FLAGS[certificate_flag]
        nodes = [node for node in observation.nodes if flag not in _unused_flags(observation, node)]
        authorities = {node.name: found for node in nodes if (found := _with_flag(node, flag))}
        verdicts = (
            {is_trusted(certificate, trusted, now=observation.taken_at) for trusted in authorities.values()}
            for node in nodes
            for certificate in _with_flag(node, certificate_flag)
        )
        if any(verdict >= {True, False} for verdict in verdicts):
            yield RuleMatch(
                f"the nodes trust different CAs (--{flag})",
                hint(
                    "The nodes cannot connect to each other. A reinstalled or cloned node may have a different CA. "
                    "Use the CA that signed most of the certificates. Compare the CA fingerprint on each node:",
                    ShellCommand("openssl x509 -noout -fingerprint -sha256 -in /etc/kubernetes/pki/etcd/ca.crt"),
                ),
                evidence={
                    name: comma_separated(sorted(ca.key_id or ca.subject for ca in cas))[:120]
                    for name, cas in authorities.items()
                },
                about=flag,
            )


def _with_flag(node: NodeReport, flag: str) -> list[HostCertificate]:
    return [certificate for certificate in node.certificates if certificate.flag == flag]
