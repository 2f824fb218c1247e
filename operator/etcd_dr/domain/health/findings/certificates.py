"""Rules on certificates: those that members show, the files that nodes start etcd with, ours, and the authorities.

- The limits shrink with the lifetime: a certificate made for a day is not warned about all day.
- An authority that signed nothing in use (left over in the bundle from a rotation) is worth an `info` at most.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from urllib.parse import urlsplit

from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.members.cluster_view import ClusterView, local_faults
from etcd_dr.domain.members.observation import Certificate, CertificateRole, Observation
from etcd_dr.domain.nodes.clients import printed_by
from etcd_dr.domain.nodes.platforms import platform_named, show_certificate
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport
from etcd_dr.domain.text import count
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.hints import ShellCommand, hint

_DAY = timedelta(days=1)
_SOON = timedelta(days=30)
_IN_A_POD, _LEFT_IN_A_POD = timedelta(hours=12), 1 / 12
"""Talos' certificates in pods live for six hours, and are renewed when an hour is left (Talos: its controller)."""
_AUTHORITY_OF = {
    "cert-file": "trusted-ca-file",
    "peer-cert-file": "peer-trusted-ca-file",
    "etcd-certfile": "trusted-ca-file",  # kube-apiserver's, which etcd has to accept
}
_URLS_OF = {"cert-file": "advertise-client-urls", "peer-cert-file": "initial-advertise-peer-urls"}
_FILES = "The etcd certificates and kube-apiserver's etcd client certificate on each node."


_CLIENT_OF_ETCD = "etcd-certfile"
_USES = {
    "cert-file": ("etcd presents this certificate to its clients", "etcd-server"),
    "peer-cert-file": ("etcd presents this certificate to the other members", "etcd-peer"),
    _CLIENT_OF_ETCD: ("kube-apiserver presents this certificate to etcd", "apiserver-etcd-client"),
}
"""Who presents a certificate to whom, and what kubeadm calls it."""


_Shown = tuple[Certificate, str | None, bool]
"""A certificate, the member that shows it, and whether it is in use, or has signed one that is."""


def all_certificates(observation: Observation, view: ClusterView) -> tuple[Certificate, ...]:
    """Return every certificate that was seen, once: those that members show, ours, then the authorities."""
    return tuple(certificate for certificate, _, _ in _all_shown(observation, view))


def _all_shown(observation: Observation, view: ClusterView) -> Iterable[_Shown]:
    """Return each certificate once: one that several members share is reported for the first of them."""
    by_members = [(e.http.certificate.value, view.label_of(e)) for e in observation.endpoints]
    by_members += [(p.certificate.value, view.label(p.member_id)) for p in observation.peer_certificates]
    own = observation.own_certificates.value or ()
    shown: list[_Shown] = [(certificate, member, True) for certificate, member in by_members if certificate is not None]
    shown += [(c, None, True) for c in own if c.role is CertificateRole.CLIENT]
    leaves = [certificate for certificate, _, _ in shown]
    authorities = [c for c in own if c.role is CertificateRole.CA]
    shown += [(c, None, not leaves or any(leaf.is_signed_by(c) for leaf in leaves)) for c in authorities]
    once: dict[tuple[CertificateRole, str, str], _Shown] = {}
    for each in shown:
        once.setdefault((each[0].role, each[0].issuer, each[0].serial), each)
    return once.values()


@rule.cluster(
    Code(
        "certificate.expired",
        "critical, info",
        "A certificate has expired. Existing connections keep working, but new connections fail.",
        "Renew the certificate. See `etcd-dr docs runbooks/certificates`.",
    ),
    Code(
        "certificate.expiring",
        "warning, critical, info",
        "A certificate expires within 30 days, or a CA certificate expires within 90 days. The severity is "
        "`critical` within 7 days, or within 30 days for a CA certificate.",
        "Renew the certificate. See `etcd-dr docs runbooks/certificates`.",
    ),
    Code(
        "certificate.not_yet_valid",
        "critical, info",
        "A certificate is not valid yet. This usually means that a clock is wrong.",
        "Check the clocks first.",
    ),
)
def validity(seen: ClusterRound) -> Iterator[Found]:
    for certificate, member, is_in_use in _all_shown(seen.observation, seen.view):
        left = certificate.remaining(seen.now)
        (warning, critical) = _limits(seen, certificate)
        cases = (  # the first that holds counts
            (certificate.not_before > seen.now, "not_yet_valid", "is not valid yet"),
            (left <= timedelta(0), "expired", f"expired {_span(-left)} ago"),
            (left <= warning, "expiring", f"expires in {_span(left)}"),
        )
        fault, said = next(((fault, said) for holds, fault, said in cases if holds), ("", ""))
        if not fault:
            continue
        is_severe = fault != "expiring" or left <= critical
        source = certificate.source
        look = show_certificate(source) if "://" in source else seen.commands.show_file(source)
        if printed := printed_by(source):
            look = f"{printed} | openssl x509 -noout -subject -dates"
        yield Found(
            f"the {'CA' if certificate.role == 'ca' else certificate.role} certificate {said}"
            + ("" if is_in_use else ", but none of the checked certificates was issued by this CA"),
            hint(seen.commands.renew(certificate.role), "To inspect the certificate, run:", ShellCommand(look)),
            member=member or source,
            evidence=chosen_document(certificate, "role subject issuer not_before not_after source")
            | {"our_clock": exact_time_document(seen.now)},
            about=f"{certificate.role} {certificate.serial}",
            code=f"certificate.{fault}",
            severity=Severity.INFO if not is_in_use else Severity.CRITICAL if is_severe else Severity.WARNING,
        )


def _limits(seen: ClusterRound, certificate: Certificate) -> tuple[timedelta, timedelta]:
    t = seen.thresholds
    warning = t.certificate_warning_days
    critical = t.certificate_critical_days
    if certificate.role is CertificateRole.CA:
        warning = t.ca_warning_days
        critical = t.ca_critical_days
    share = t.certificate_lifetime_share
    if seen.commands.has_machine_api and certificate.lifetime <= _IN_A_POD:
        share = min(share, _LEFT_IN_A_POD)
    longest = share * (certificate.lifetime / _DAY)
    scale = min(1.0, longest / warning) if warning else 0.0
    return warning * scale * _DAY, critical * scale * _DAY


def _span(length: timedelta) -> str:
    hours = length / timedelta(hours=1)
    return (
        f"{hours / 24:.0f} days" if hours >= 48 else count(round(hours), "hour") if hours >= 1 else "less than an hour"
    )


@rule.cluster(
    Code(
        "certificate.unreadable",
        "warning",
        "etcd-dr cannot read its own certificate files.",
        "Correct the file paths or permissions.",
    )
)
def unreadable(seen: ClusterRound) -> Iterator[Found]:
    failure = seen.observation.own_certificates.failure
    if failure is not None and not local_faults(seen.observation):  # else access.local_fault says so
        yield Found(
            f"cannot read etcd-dr's certificate files: {failure.message}",
            failure.next_step
            or hint(
                "Check etcd.cacert and etcd.cert in the configuration, then try again:", ShellCommand("etcd-dr members")
            ),
            evidence={"error_code": failure.code},
        )


@rule.host(
    Code(
        "cert.expired",
        "critical",
        "A certificate has expired. The cluster often keeps working until a member restarts.",
        "Renew the certificates on every node before another member restarts. etcd reloads its certificates "
        "automatically. Restart kube-apiserver after you renew its client certificate.",
        _FILES,
    ),
    Code(
        "cert.expiring",
        "warning",
        "A certificate expires within 30 days.",
        "Renew the certificate now, while etcd is working.",
        _FILES,
    ),
)
def dates_of_files(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for certificate in node.certificates:
        ends = f"{certificate.not_after:%Y-%m-%d %H:%M} UTC"
        left = certificate.not_after - seen.taken_at
        is_early = certificate.not_before > seen.taken_at
        if left > min(_SOON, (certificate.not_after - certificate.not_before) / 5) and not is_early:
            continue
        if is_early:
            said = f"is not valid before {certificate.not_before:%Y-%m-%d %H:%M} UTC"
        else:
            said = f"expired at {ends}" if left < timedelta(0) else f"expires in {count(left.days, 'day')}, at {ends}"
        yield Found(
            f"{certificate.path} {said}",
            hint(
                _renewal(seen, node, certificate),
                "To inspect the certificate, run:",
                ShellCommand(node.command(f"openssl x509 -noout -subject -dates -in {certificate.path}")),
            ),
            evidence={"not_after": f"{certificate.not_after:%Y-%m-%dT%H:%M:%SZ}", "flag": certificate.flag},
            about=certificate.path,
            code="cert.expired" if is_early or left < timedelta(0) else "cert.expiring",
        )


def _renewal(seen: HostsObservation, node: NodeReport, certificate: HostCertificate) -> str:
    """Return who presents it, how it is renewed, and what has to be restarted, as sentences.

    etcd reads its files anew for each connection, in either direction (client/pkg/transport, TLSInfo.baseConfig).
    """
    if certificate.is_authority or certificate.flag not in _USES:
        return "This is a CA certificate. Plan its renewal, because it affects every certificate that the CA signed."
    presented, by_kubeadm = _USES[certificate.flag]
    renew = "Renew the certificate with the same CA and the same names, and save it to the same file."
    if seen.has_kubelet:
        renew = hint("Renew the certificate:", ShellCommand(node.command(f"kubeadm certs renew {by_kubeadm}")))
    said = hint(f"{presented}. After it expires, existing connections keep working, but new connections fail.", renew)
    if certificate.flag != _CLIENT_OF_ETCD:
        return hint(said, "No restart is needed, because etcd reloads the certificate for each connection.")
    restart = node.command(platform_named(seen.platform).restart_api_server)
    return hint(said, "Do not restart etcd. After the renewal, restart kube-apiserver:", ShellCommand(restart))


@rule.host(
    Code(
        "cert.missing",
        "critical",
        "etcd exits at startup with an error about a missing file.",
        "Restore the file from a snapshot's companion files, or reissue it from the same CA.",
        "The files that etcd's flags refer to.",
    ),
    Code(
        "cert.key_readable",
        "warning",
        "A private key is readable by other users.",
        "Set the mode to 0600. If other users had access to the node, generate a new key.",
        "The mode of the key files.",
    ),
)
def files(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for file in node.files:
        if not file.exists:
            yield Found(
                f"{file.path} does not exist, but etcd or kube-apiserver is configured to use it",
                hint(
                    "Reissue the file, or restore it from a snapshot's companion files:",
                    ShellCommand("etcd-dr snapshot fetch --companions NEW-DIRECTORY"),
                    "To list the existing files, run:",
                    ShellCommand(node.command("ls -la " + file.path.rpartition("/")[0])),
                ),
                about=file.path,
                code="cert.missing",
            )
        elif file.path.endswith(".key") and file.mode & 0o044:
            yield Found(
                f"{file.path} has mode {file.mode:04o}, so other users can read the private key",
                hint("Restrict the permissions:", ShellCommand(node.command(f"chmod 600 {file.path}"))),
                about=file.path,
                code="cert.key_readable",
            )


@rule.host(
    Code(
        "cert.names",
        "critical, warning",
        "The members reject a node after its address changed.",
        "Reissue the node's certificates with its current address.",
        "The subject alternative names, compared with the advertised URLs.",
    )
)
def names(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for certificate in node.certificates:
        flag = _URLS_OF.get(certificate.flag)
        if flag is None or node.etcd is None or not certificate.names:
            continue
        hosts = {urlsplit(url).hostname or "" for url in node.etcd.urls(flag)} - {""}
        held = {name.lower() for name in certificate.names}
        lacking = sorted(host for host in hosts if not held & {host.lower(), f"*.{host.lower().partition('.')[2]}"})
        if lacking:
            yield Found(
                f"{certificate.path} is not valid for all of the member's advertised hosts (missing: "
                f"{listing(lacking)})",
                hint(
                    "Reissue the certificate. Either the node's address or name changed after it was issued, or it "
                    "was copied from another node. To show its subject alternative names, run:",
                    ShellCommand(node.command(f"openssl x509 -noout -ext subjectAltName -in {certificate.path}")),
                ),
                evidence={"holds": listing(sorted(certificate.names))[:300]},
                about=certificate.path,
                severity=Severity.CRITICAL if certificate.flag == "peer-cert-file" else Severity.WARNING,
            )


@rule.host(
    Code(
        "cert.foreign",
        "critical",
        'etcd reports "tls: bad certificate" on one node.',
        "The certificate and the CA do not match, because only one of them was replaced. Install a matching pair.",
        "The certificate's issuer key ID, compared with the CA on the same node.",
    )
)
def signed_by_another(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    for certificate in node.certificates:
        flag = _AUTHORITY_OF.get(certificate.flag, "")
        signers = _authorities(node, flag)
        if signers and certificate.issuer_key_id and certificate.issuer_key_id not in signers:
            yield Found(
                f"{certificate.path} was not signed by the CA in --{flag}",
                hint(
                    "Compare the certificate and the CA with those on another node before you replace either file. "
                    "To show the issuer, run:",
                    ShellCommand(node.command(f"openssl x509 -noout -issuer -in {certificate.path}")),
                ),
                about=certificate.path,
            )


@rule.hosts(
    Code(
        "cert.authorities_differ",
        "critical",
        'etcd reports "tls: unknown certificate authority" for connections between nodes.',
        "Use the same etcd CA on all nodes. Copy the correct CA, then reissue the certificates from it.",
        "The key IDs of the CAs on all nodes.",
    )
)
def authorities_differ(seen: HostsObservation) -> Iterator[Found]:
    for flag in ("trusted-ca-file", "peer-trusted-ca-file"):
        keys = {node.name: found for node in seen.nodes if (found := _authorities(node, flag))}
        if len(keys) > 1 and not frozenset.intersection(*keys.values()):
            yield Found(
                f"the nodes trust different CAs (--{flag})",
                hint(
                    "The nodes cannot connect to each other. A reinstalled or cloned node may have a different CA. "
                    "Use the CA that signed most of the certificates. Compare the CA fingerprint on each node:",
                    ShellCommand("openssl x509 -noout -fingerprint -sha256 -in /etc/kubernetes/pki/etcd/ca.crt"),
                ),
                evidence={name: listing(sorted(found))[:120] for name, found in keys.items()},
                about=flag,
            )


def _authorities(node: NodeReport, flag: str) -> frozenset[str]:
    return frozenset(c.key_id for c in node.certificates if c.flag == flag and c.key_id)
