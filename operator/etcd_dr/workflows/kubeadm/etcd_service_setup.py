"""Sets up the member on a blank machine if etcd runs as a systemd service. For a stacked etcd, kubeadm does this."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.kubeadm.etcd_service import UNIT, KeyPairPaths, SystemdEtcd
from etcd_dr.domain.kubeadm.settings import peer_url
from etcd_dr.domain.kubeadm.steps import JoinControlPlane
from etcd_dr.domain.recovery import steps
from etcd_dr.errors import RecoveryError
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.workflows.kubeadm.access import Files, checked_list, kubeadm_node, planned_setup, registration_of
from etcd_dr.workflows.recovery.steps import member_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.member_client import open_member_with_quorum

_CATCH_UP_SECONDS = 600.0
_MlDsaKey = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey


def member_files(
    node: str, service: SystemdEtcd, files: Files, execution: RecoveryExecution, *, members: Sequence[Member] = ()
) -> dict[str, MachineFile]:
    """Return the environment file and the certificates of the member on `node`, which joins `members`."""
    machine = planned_setup(execution).machine(node)
    host_name = registration_of(execution, node).name
    own_url = peer_url(machine.address)
    peers = {m.name or format_etcd_id(m.id): m.peer_urls for m in members if own_url not in m.peer_urls}
    service = service.for_machine(
        member=machine.name, host_name=host_name, address=machine.address, members={**peers, machine.name: (own_url,)}
    )
    pairs = list(service.key_pairs)
    # `kubeadm join` requires the client certificate in kubeadm's settings, even if the old API server used another.
    client_paths = checked_list(execution, "etcd_client_files")
    if client_paths and client_paths[0] not in files:
        pairs.append(KeyPairPaths(client_paths[0], client_paths[1], pairs[0].authority))
    result = {service.environment_files[0]: MachineFile(0o640, service.environment_text.encode())}
    for pair in pairs:
        result |= issue_key_pair(pair, files, host_name=host_name, address=machine.address)
    return result


def issue_key_pair(pair: KeyPairPaths, files: Files, *, host_name: str, address: str) -> Mapping[str, MachineFile]:
    """Issue a certificate for servers and clients. It expires with its CA, because nothing would renew it."""
    authority = x509.load_pem_x509_certificate(files[pair.authority].body)
    authority_key = serialization.load_pem_private_key(files[pair.authority_key].body, password=None)
    if not isinstance(authority_key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | _MlDsaKey):
        raise RecoveryError("the key of etcd's CA is not an RSA, ECDSA or ML-DSA key", subject=pair.authority_key)
    key = _generate_member_key(authority_key)
    signature_hash = None if isinstance(authority_key, _MlDsaKey) else hashes.SHA256()  # ML-DSA has its own hash.
    names: list[x509.GeneralName] = [x509.DNSName(name) for name in ("localhost", host_name)]
    names += (x509.IPAddress(ipaddress.ip_address(text)) for text in (address, "127.0.0.1", "::1"))
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"etcd-member-{host_name}"[:64])]))
        .issuer_name(authority.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(authority.not_valid_before_utc)
        .not_valid_after(authority.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(authority_key, signature_hash)
    )
    pem = serialization.Encoding.PEM
    key_body = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return {pair.certificate: MachineFile(0o600, certificate.public_bytes(pem)), pair.key: MachineFile(0o600, key_body)}


def _generate_member_key(authority_key: PrivateKeyTypes) -> rsa.RSAPrivateKey | _MlDsaKey:
    """Generate an RSA key, unless that would weaken a cluster whose CA has a post-quantum key."""
    for key_type in (mldsa.MLDSA44PrivateKey, mldsa.MLDSA65PrivateKey, mldsa.MLDSA87PrivateKey):
        if isinstance(authority_key, key_type):
            return key_type.generate()
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)


def read_members(step: JoinControlPlane, execution: RecoveryExecution) -> Sequence[Member]:
    def read() -> Sequence[Member]:
        with open_member_with_quorum(step, execution) as client:
            return client.members()

    return execution.retry(read, retryable_reasons=member_steps.RETRYABLE_MEMBERSHIP_REASONS)


def join_member(step: JoinControlPlane, members: Sequence[Member], execution: RecoveryExecution) -> None:
    """Add the member as a learner, start it and promote it. An interrupted attempt may already have promoted it."""
    name = planned_setup(execution).machine(step.node).name
    deadline = execution.limits.node_deadline
    if not any(member.peer_urls == step.peer_urls and not member.is_learner for member in members):
        addition = steps.AddLearner(id=step.id, phase=step.phase, member=name, peer_urls=step.peer_urls)
        member_steps.add_learner(addition, execution)
    kubeadm_node(execution, step.node).enable_unit(UNIT, deadline=deadline)
    execution.node(step.node).start_etcd(recovery_id=execution.recovery_id, deadline=deadline)
    promotion = steps.PromoteLearner(
        id=step.id, phase=step.phase, member=name, peer_urls=step.peer_urls, deadline_seconds=_CATCH_UP_SECONDS
    )
    member_steps.promote_learner(promotion, execution)
