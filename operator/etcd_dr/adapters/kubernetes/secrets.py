"""Discovery of etcd client credentials in the Secrets and ConfigMaps of a StatefulSet's pods.

- The etcdctl settings in the container's environment or probes take precedence.
- Otherwise, the CA is the one that signed the server certificate. The client certificate must be signed by the members'
  `--trusted-ca-file`, allow client authentication and have its private key available.
- Secrets are read only when needed. ApiDenied is raised if a Secret is forbidden and there is no alternative.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from etcd_dr.adapters.connections import HeldFile, extensions_of
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.domain.nodes.clients import Key, PodEtcd, mounted
from etcd_dr.errors import ApiDenied

_UNREADABLE = (ValueError, TypeError, UnsupportedAlgorithm)


class ClientFiles:
    """Finds client credentials for a StatefulSet, reading each Secret or ConfigMap at most once.

    All methods can raise KubernetesError.
    """

    def __init__(self, api: StatefulSetApi) -> None:
        self._api = api
        self._data: dict[tuple[str, str], Mapping[str, bytes]] = {}

    def at(self, etcd: PodEtcd, path: str) -> HeldFile | None:
        """Return the file mounted at `path` in the etcd container, or None if no Secret or ConfigMap provides it."""
        return next(filter(None, map(self._file, etcd.key_at(path))), None)

    def served_names(self, etcd: PodEtcd) -> tuple[str, ...]:
        """Return the server certificate's subject alternative names, or an empty tuple if it cannot be read."""
        with suppress(ApiDenied):
            for certificate in _certificates(self.at(etcd, etcd.get("cert-file")))[:1]:
                return extensions_of(certificate)[2]
        return ()

    def authority(self, etcd: PodEtcd) -> HeldFile | None:
        """Return the CA file that verifies the members' server certificate, or None if none is found."""
        if etcdctl_ca := self.at(etcd, etcd.etcdctl.get("cacert", "")):
            return etcdctl_ca
        trusted_ca = self.at(etcd, etcd.get("trusted-ca-file"))
        server_cert = None
        try:
            server_cert = self.at(etcd, etcd.get("cert-file"))
        except ApiDenied:
            if trusted_ca is None:
                raise
        chain = _certificates(server_cert)
        if not chain or _is_signed(chain, trusted_ca):
            return trusted_ca
        # If no mounted CA signed the server certificate, trust it directly, because it came from the Kubernetes API.
        return next((file for file in self._all(etcd) if file != server_cert and _is_signed(chain, file)), server_cert)

    def identity(self, etcd: PodEtcd) -> tuple[HeldFile, HeldFile] | None:
        """Return a client certificate and its key, or None if etcd does not require one or none is found."""
        cert, key = (self.at(etcd, etcd.etcdctl.get(name, "")) for name in ("cert", "key"))
        if cert is not None and key is not None:
            return cert, key
        trusted_ca = self.at(etcd, etcd.get("trusted-ca-file"))
        if trusted_ca is None:
            return None
        files = []
        denied = None
        try:
            for file in self._all(etcd):
                files.append(file)  # noqa: PERF402 - keep the files read before an error
        except ApiDenied as error:
            denied = error
        candidates = [
            file for file in files if _is_for_clients(chain := _certificates(file)) and _is_signed(chain, trusted_ca)
        ]
        for cert in sorted(candidates, key=_preference, reverse=True):
            if key := next((file for file in files if _is_key_of(_certificates(cert)[0], file)), None):
                return cert, key
        if denied is not None:
            raise denied
        return None

    def login(self, etcd: PodEtcd, *, user: str | None) -> tuple[str, HeldFile] | None:
        """Return the username and password file from the pod template.

        Return None if the template has no password, or if `user` is set and the password belongs to another user.
        """
        variables = etcd.command.environment
        name, _, password = etcd.etcdctl.get("user", "").partition(":")
        password = password or etcd.etcdctl.get("password", "")
        if user in (None, "root") and variables.get("ALLOW_NONE_AUTHENTICATION", "").lower() not in ("yes", "true"):
            source = etcd.password_variable
            file = self._file(source) if source else self.at(etcd, variables.get("ETCD_ROOT_PASSWORD_FILE", ""))
            if file:
                return "root", file
            if "ETCD_ROOT_PASSWORD" in variables:
                name = "root"
                password = variables["ETCD_ROOT_PASSWORD"]
        if name and password and user in (None, name) and "$(" not in password:
            return name, _held(f"the password in StatefulSet {self._api}", password.encode())
        return None

    def _all(self, etcd: PodEtcd) -> Iterator[HeldFile]:
        """Yield the files of all mounted Secrets and ConfigMaps, then raise ApiDenied if any object was forbidden."""
        denied = None
        for kind, name in mounted(etcd.statefulset):
            try:
                yield from filter(None, [self._file(Key(kind, name, key)) for key in self._read(kind, name)])
            except ApiDenied as error:
                denied = error
        if denied is not None:
            raise denied

    def _read(self, kind: str, name: str) -> Mapping[str, bytes]:
        if (kind, name) not in self._data:
            self._data[kind, name] = self._api.data(kind, name)
        return self._data[kind, name]

    def _file(self, source: Key) -> HeldFile | None:
        body = self._read(source.kind, source.name).get(source.key)
        return _held(source.in_words(self._api.namespace), body) if body else None


def _held(name: str, body: bytes) -> HeldFile:
    file = HeldFile(name)
    file.body = body
    return file


def _certificates(file: HeldFile | None) -> Sequence[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(file.body) if file is not None else ()
    except _UNREADABLE:
        return ()


def _is_signed(chain: Sequence[x509.Certificate], ca_file: HeldFile | None) -> bool:
    for authority in _certificates(ca_file):
        for certificate in chain:
            with suppress(InvalidSignature, *_UNREADABLE):
                certificate.verify_directly_issued_by(authority)
                return True
    return False


def _is_for_clients(chain: Sequence[x509.Certificate]) -> bool:
    """Return whether the leaf certificate is suitable for client authentication.

    A root CA would be accepted by etcd, but it is excluded because etcd-dr must not use a CA's private key.
    """
    with suppress(x509.DuplicateExtension, *_UNREADABLE):
        for value in (extension.value for certificate in chain[:1] for extension in certificate.extensions):
            if isinstance(value, x509.BasicConstraints) and value.ca and chain[0].issuer == chain[0].subject:
                return False
            if isinstance(value, x509.ExtendedKeyUsage) and ExtendedKeyUsageOID.CLIENT_AUTH not in value:
                return False
        return bool(chain)
    return False


def _preference(file: HeldFile) -> tuple[bool, ...]:
    """Return a sort key that favors the root user's certificate, then client certificates, then non-peer ones."""
    subject = _certificates(file)[0].subject.rfc4514_string()
    return "CN=root" in subject.split(","), "client" in f"{file} {subject}", "peer" not in str(file)


def _is_key_of(certificate: x509.Certificate, file: HeldFile) -> bool:
    try:
        # Skip RSA key validation, which takes a third of a second. Only the public key is compared.
        key = load_pem_private_key(file.body, password=None, unsafe_skip_rsa_key_validation=True)
    except _UNREADABLE:
        return False
    return key.public_key() == certificate.public_key()
