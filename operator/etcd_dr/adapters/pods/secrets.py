"""Discovers etcd client credentials in the Secrets and ConfigMaps of a StatefulSet's pods.

- If the container's environment or probes contain etcdctl settings, the credentials in those settings are used.
- If there are no such settings, the mounted files are searched for the CA that signed the server certificate and for a
  client certificate. The client certificate must be signed by a CA in the members' `--trusted-ca-file`, allow client
  authentication and have its private key available.
- Secrets are read only when needed. ApiDenied is raised if access to a Secret is denied and the credentials are not
  available elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from etcd_dr.adapters.connections import InMemoryFile, parse_extensions
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.domain.pods.clients import PodEtcd, ResourceKeyRef, mounted_resources, print_key_command
from etcd_dr.errors import ApiDenied

_PARSE_ERRORS = (ValueError, TypeError, UnsupportedAlgorithm)


class ResourceKeyFile(InMemoryFile):
    """The value of a key in a Secret or a ConfigMap."""

    @property
    def print_command(self) -> str:
        return print_key_command(str(self))


class CredentialFinder:
    """Finds client credentials for a StatefulSet, reading each Secret or ConfigMap at most once.

    All methods can raise KubernetesError.
    """

    def __init__(self, api: StatefulSetApi) -> None:
        self._api = api
        self._cache: dict[tuple[str, str], Mapping[str, bytes]] = {}

    def file_at(self, etcd: PodEtcd, path: str) -> InMemoryFile | None:
        return next(filter(None, map(self._file, etcd.keys_at(path))), None)

    def server_certificate_names(self, etcd: PodEtcd) -> tuple[str, ...]:
        with suppress(ApiDenied):
            for certificate in _parse_certificates(self.file_at(etcd, etcd.get("cert-file")))[:1]:
                return parse_extensions(certificate)[2]
        return ()

    def find_ca(self, etcd: PodEtcd) -> InMemoryFile | None:
        if etcdctl_ca := self.file_at(etcd, etcd.etcdctl_options.get("cacert", "")):
            return etcdctl_ca
        trusted_ca = self.file_at(etcd, etcd.get("trusted-ca-file"))
        server_cert = None
        try:
            server_cert = self.file_at(etcd, etcd.get("cert-file"))
        except ApiDenied:
            if trusted_ca is None:
                raise
        chain = _parse_certificates(server_cert)
        if not chain or _is_signed_by(chain, trusted_ca):
            return trusted_ca
        # If no mounted CA signed the server certificate, trust it directly, because it came from the Kubernetes API.
        return next(
            (file for file in self._mounted_files(etcd) if file != server_cert and _is_signed_by(chain, file)),
            server_cert,
        )

    def find_key_pair(self, etcd: PodEtcd) -> tuple[InMemoryFile, InMemoryFile] | None:
        """Return a client certificate and key, or None if they are not required or cannot be found."""
        cert, key = (self.file_at(etcd, etcd.etcdctl_options.get(name, "")) for name in ("cert", "key"))
        if cert is not None and key is not None:
            return cert, key
        trusted_ca = self.file_at(etcd, etcd.get("trusted-ca-file"))
        if trusted_ca is None:
            return None
        files = []
        denied = None
        try:
            for file in self._mounted_files(etcd):
                files.append(file)  # noqa: PERF402 - keep the files read before an error
        except ApiDenied as error:
            denied = error
        candidates = [
            file
            for file in files
            if _is_client_certificate(chain := _parse_certificates(file)) and _is_signed_by(chain, trusted_ca)
        ]
        for cert in sorted(candidates, key=_preference, reverse=True):
            if key := next((file for file in files if _is_key_of(_parse_certificates(cert)[0], file)), None):
                return cert, key
        if denied is not None:
            raise denied
        return None

    def find_login(self, etcd: PodEtcd, *, user: str | None) -> tuple[str, InMemoryFile] | None:
        """Return the etcd username and password file that the pod template specifies.

        Returns None if the template specifies no credentials, or if `user` is given and the credentials belong to a
        different user.
        """
        variables = etcd.command.environment
        name, _, password = etcd.etcdctl_options.get("user", "").partition(":")
        password = password or etcd.etcdctl_options.get("password", "")
        if user in (None, "root") and variables.get("ALLOW_NONE_AUTHENTICATION", "").lower() not in ("yes", "true"):
            source = etcd.root_password_key
            file = self._file(source) if source else self.file_at(etcd, variables.get("ETCD_ROOT_PASSWORD_FILE", ""))
            if file:
                return "root", file
            if "ETCD_ROOT_PASSWORD" in variables:
                name = "root"
                password = variables["ETCD_ROOT_PASSWORD"]
        if name and password and user in (None, name) and "$(" not in password:
            return name, _in_memory_file(f"the password in StatefulSet {self._api}", password.encode())
        return None

    def _mounted_files(self, etcd: PodEtcd) -> Iterator[InMemoryFile]:
        """Yield the files of all Secrets and ConfigMaps that the pod mounts.

        If access to any of these objects is denied, ApiDenied is raised after all readable files have been yielded.
        """
        denied = None
        for kind, name in mounted_resources(etcd.statefulset):
            try:
                yield from filter(None, [self._file(ResourceKeyRef(kind, name, key)) for key in self._read(kind, name)])
            except ApiDenied as error:
                denied = error
        if denied is not None:
            raise denied

    def _read(self, kind: str, name: str) -> Mapping[str, bytes]:
        if (kind, name) not in self._cache:
            self._cache[kind, name] = self._api.data(kind, name)
        return self._cache[kind, name]

    def _file(self, source: ResourceKeyRef) -> InMemoryFile | None:
        body = self._read(source.kind, source.name).get(source.key)
        return _in_memory_file(source.display_name(self._api.namespace), body) if body else None


def _in_memory_file(name: str, body: bytes) -> InMemoryFile:
    file = ResourceKeyFile(name)
    file.body = body
    return file


def _parse_certificates(file: InMemoryFile | None) -> Sequence[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(file.body) if file is not None else ()
    except _PARSE_ERRORS:
        return ()


def _is_signed_by(chain: Sequence[x509.Certificate], ca_file: InMemoryFile | None) -> bool:
    for authority in _parse_certificates(ca_file):
        for certificate in chain:
            with suppress(InvalidSignature, *_PARSE_ERRORS):
                certificate.verify_directly_issued_by(authority)
                return True
    return False


def _is_client_certificate(chain: Sequence[x509.Certificate]) -> bool:
    """Return whether the first certificate in `chain` can be used as a client certificate.

    A root CA certificate is rejected even though etcd would accept it, because etcd-dr must not use a CA's private key.
    """
    with suppress(x509.DuplicateExtension, *_PARSE_ERRORS):
        for value in (extension.value for certificate in chain[:1] for extension in certificate.extensions):
            if isinstance(value, x509.BasicConstraints) and value.ca and chain[0].issuer == chain[0].subject:
                return False
            if isinstance(value, x509.ExtendedKeyUsage) and ExtendedKeyUsageOID.CLIENT_AUTH not in value:
                return False
        return bool(chain)
    return False


def _preference(file: InMemoryFile) -> tuple[bool, ...]:
    subject = _parse_certificates(file)[0].subject.rfc4514_string()
    return "CN=root" in subject.split(","), "client" in f"{file} {subject}", "peer" not in str(file)


def _is_key_of(certificate: x509.Certificate, file: InMemoryFile) -> bool:
    try:
        # Skip RSA key validation, which takes a third of a second. Only the public key is compared.
        key = load_pem_private_key(file.body, password=None, unsafe_skip_rsa_key_validation=True)
    except _PARSE_ERRORS:
        return False
    return key.public_key() == certificate.public_key()
