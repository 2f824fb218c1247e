"""Finds what a client of etcd needs among the Secrets and ConfigMaps of its pods: authority, certificate, key, password.

- What etcdctl is told in the container counts first, by its variables or in a probe.
- Else the authority is the one that signed the members' certificate, and our certificate one that the members'
  --trusted-ca-file signed, that is good for clients, and whose key is there. Of several: root's, then one for clients.
- A Secret is read only when it is needed. ApiDenied is raised where one may not be read and no other does.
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
    """One look at the files of a set; each object is read once. All calls raise KubernetesError."""

    def __init__(self, api: StatefulSetApi) -> None:
        self._api = api
        self._data: dict[tuple[str, str], Mapping[str, bytes]] = {}

    def at(self, etcd: PodEtcd, path: str) -> HeldFile | None:
        """Return the file at a path of etcd's container; None where no Secret or ConfigMap has it."""
        return next(filter(None, map(self._file, etcd.key_at(path))), None)

    def served_names(self, etcd: PodEtcd) -> tuple[str, ...]:
        """Return the names in the members' certificate; none where it cannot be read."""
        with suppress(ApiDenied):
            for certificate in _certificates(self.at(etcd, etcd.get("cert-file")))[:1]:
                return extensions_of(certificate)[2]
        return ()

    def authority(self, etcd: PodEtcd) -> HeldFile | None:
        """Return what the members' certificate is checked by."""
        if told := self.at(etcd, etcd.etcdctl.get("cacert", "")):
            return told
        trusted = self.at(etcd, etcd.get("trusted-ca-file"))
        served = None
        try:
            served = self.at(etcd, etcd.get("cert-file"))
        except ApiDenied:
            if trusted is None:
                raise
        chain = _certificates(served)
        if not chain or _is_signed(chain, trusted):
            return trusted
        # A certificate that nothing here has signed is trusted by itself: the API vouches for it.
        return next((file for file in self._all(etcd) if file != served and _is_signed(chain, file)), served)

    def identity(self, etcd: PodEtcd) -> tuple[HeldFile, HeldFile] | None:
        """Return a client certificate and its key; None where none is asked for, or none is there."""
        cert, key = (self.at(etcd, etcd.etcdctl.get(name, "")) for name in ("cert", "key"))
        if cert is not None and key is not None:
            return cert, key
        trusted = self.at(etcd, etcd.get("trusted-ca-file"))
        if trusted is None:
            return None
        files = []
        denied = None
        try:
            for file in self._all(etcd):
                files.append(file)  # noqa: PERF402 - those before the error count
        except ApiDenied as error:
            denied = error
        fitting = [
            file for file in files if _is_for_clients(chain := _certificates(file)) and _is_signed(chain, trusted)
        ]
        for cert in sorted(fitting, key=_preference, reverse=True):
            if key := next((file for file in files if _is_key_of(_certificates(cert)[0], file)), None):
                return cert, key
        if denied is not None:
            raise denied
        return None

    def login(self, etcd: PodEtcd, *, user: str | None) -> tuple[str, HeldFile] | None:
        """Return the user that the template has a password of, with that; None where there is none, or `user` is another."""
        variables = etcd.command.environment
        name, _, password = etcd.etcdctl.get("user", "").partition(":")
        password = password or etcd.etcdctl.get("password", "")
        if user in (None, "root") and variables.get("ALLOW_NONE_AUTHENTICATION", "").lower() not in ("yes", "true"):
            source = etcd.password_variable
            if file := self._file(source) if source else self.at(etcd, variables.get("ETCD_ROOT_PASSWORD_FILE", "")):
                return "root", file
            if "ETCD_ROOT_PASSWORD" in variables:
                name = "root"
                password = variables["ETCD_ROOT_PASSWORD"]
        if name and password and user in (None, name) and "$(" not in password:
            return name, _held(f"the password in StatefulSet {self._api}", password.encode())
        return None

    def _all(self, etcd: PodEtcd) -> Iterator[HeldFile]:
        """Yield every key of what the pods mount. Raises ApiDenied at the end, where something was left out."""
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


def _is_signed(chain: Sequence[x509.Certificate], authorities: HeldFile | None) -> bool:
    for authority in _certificates(authorities):
        for certificate in chain:
            with suppress(InvalidSignature, *_UNREADABLE):
                certificate.verify_directly_issued_by(authority)
                return True
    return False


def _is_for_clients(chain: Sequence[x509.Certificate]) -> bool:
    """Say whether it may be shown by a client. An authority may, and its key is not ours to use."""
    with suppress(x509.DuplicateExtension, *_UNREADABLE):
        for value in (extension.value for certificate in chain[:1] for extension in certificate.extensions):
            if isinstance(value, x509.BasicConstraints) and value.ca and chain[0].issuer == chain[0].subject:
                return False
            if isinstance(value, x509.ExtendedKeyUsage) and ExtendedKeyUsageOID.CLIENT_AUTH not in value:
                return False
        return bool(chain)
    return False


def _preference(file: HeldFile) -> tuple[bool, ...]:
    subject = _certificates(file)[0].subject.rfc4514_string()
    return "CN=root" in subject.split(","), "client" in f"{file} {subject}", "peer" not in str(file)


def _is_key_of(certificate: x509.Certificate, file: HeldFile) -> bool:
    try:
        # Its public half alone is compared, and the full check of an RSA key takes a third of a second.
        key = load_pem_private_key(file.body, password=None, unsafe_skip_rsa_key_validation=True)
    except _UNREADABLE:
        return False
    return key.public_key() == certificate.public_key()
