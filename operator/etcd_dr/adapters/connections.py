"""Where a connection goes, the certificates on both of its ends, and why none comes about.

- Files are read each time: certificates rotate under a running process.
- Unusable files (missing, not PEM, a key that is not the certificate's) are a ConfigError. A client certificate that
  has expired is used all the same: the member's clock decides, and `why_not` finds it when the member refuses.
- Without a CA file the member is judged by this machine's own authorities, as etcdctl does, and not by the list that
  gRPC brings along.
- Of members in pods, their StatefulSet says what the settings leave out (`as_now`), and the way there may be a tunnel
  (`locate`). Every connection to a member is made by `Endpoint.dial`, or by gRPC where there is no tunnel.
- Key material stays out of representations, errors and logs.
- Libraries say "socket closed" or "data corrupted" when a connection fails. So `why_not` makes another one, briefly and
  with the same certificates, and names what happens there. The words for people are each service's own.
- cryptography is loaded for the first certificate or key that is read: it takes as long as asking a member, and without
  TLS there is none.

HTTPS_PROXY and HTTP_PROXY say which requests over HTTP go through a proxy, except for what NO_PROXY names. Python's own
rules know names and their endings. Kubernetes nodes are given networks (10.0.0.0/8) and wildcards (*.example.com) as
well, which curl and Go honour; here they hold for the address that is really asked, with a bucket's name where that is
part of the host. As there, no name is looked up to see whether its address lies in a network.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import shlex
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from ipaddress import ip_address, ip_network
from pathlib import Path, PosixPath
from typing import TYPE_CHECKING, NamedTuple, Protocol
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

from pydantic import Field

from etcd_dr.adapters.local_files import read_named
from etcd_dr.config.connections import EtcdInPods, EtcdSection, in_brackets
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.text import as_utf8, host_and_port
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.linux import memfd_create

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificatePublicKeyTypes,
        PrivateKeyTypes,
        PublicKeyTypes,
    )

    from etcd_dr.adapters.kubernetes.members import SetMembers

# crypto/x509/root_linux.go, certFiles: what etcdctl would find.
_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_MAX_AUTHORITIES = 1000
HUNG_UP = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""What a peer leaves behind that went away during TLS; one that refuses our certificate sends an alert."""
# X509_V_ERR_* in OpenSSL's x509_vfy.h. The two of a name are of a host and of an address.
_JUDGEMENTS = {
    **dict.fromkeys((18, 19, 20, 21), "authority"),
    9: "not-yet-valid",
    10: "expired",
    26: "purpose",
    62: "name",
    64: "name",
}
_FAULTS = {
    "ALERT_CERTIFICATE_EXPIRED": "client-expired",
    "ALERT_UNKNOWN_CA": "client-authority",
    "ALERT": "client-certificate",
    "WRONG_VERSION": "not-tls",
}
"""What OpenSSL says of a handshake that was not ended by its own judgement; the first that is found counts."""
EXPIRY_FAULTS = frozenset({"expired", "client-expired"})
"""The results of `fault_of` for an expired server or client certificate."""
# RFC 9113, 3.4: the client's greeting, followed by an empty SETTINGS frame. etcd tells protocols apart by it.
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
# How long a refusal of our certificate may take to arrive: a round trip, and a busy server's check of it.
_REFUSAL_SECONDS = 2.0


def proxy_for(url: str) -> str | None:
    """Return the URL of the proxy that the environment names for this address; None: it is asked directly.

    Raises ValueError for what is no URL.
    """
    parts = urlsplit(url)
    found = getproxies()
    host = parts.hostname or ""
    port = parts.port
    proxy = found.get(parts.scheme)
    exceptions = found.get("no", "").replace(",", " ").split()
    if not proxy or proxy_bypass(parts.netloc.rpartition("@")[2]):
        return None
    if any(is_named(host, port, by=entry) for entry in exceptions):
        return None
    return proxy if "://" in proxy else f"http://{proxy.removeprefix('//')}"


def is_named(host: str, port: int | None, *, by: str) -> bool:
    """Tell whether an entry of NO_PROXY means this host: an address, a network, or a name with wildcards.

    `host` is in lower case and without brackets. An entry may end with a port.
    """
    try:
        return ip_address(host) in ip_network(by.strip("[]"), strict=False)
    except ValueError:  # one of them is a name, or the entry has a port
        name, colon, wanted = by.lower().rpartition(":")
        if not colon or not wanted.isdigit():
            name = by.lower()
        elif int(wanted) != port:
            return False
        return fnmatchcase(host, name.strip("[]"))


class Tunnel(Protocol):
    """A way to one port that is not this machine's own network."""

    def open(self, seconds: float) -> socket.socket:
        """Return a connection at once. Where its other end is not reached within `seconds`, it is closed."""

    @property
    def failure(self) -> EtcdError | None:
        """Why connections end or are silent, which they cannot tell themselves; None: the member is reached."""

    def delay(self, seconds: float) -> EtcdError | None:
        """Return an error where the way itself has used up most of the last `seconds`, which were the member's to answer in."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One URL of a member, taken apart. `host` is a DNS name or an address, an IPv6 address without brackets.

    Where `host` does not lead to it from here, `alias` is a name that does, or there is a `tunnel`.
    """

    url: str
    host: str
    port: int
    uses_tls: bool
    alias: str = ""
    tunnel: Tunnel | None = None

    @property
    def address(self) -> str:
        """`host:port`, with brackets around an IPv6 address."""
        return host_and_port(self.host, self.port)

    def dial(self, seconds: float) -> socket.socket:
        """Return a connection, on which each step may take `seconds`. Raises OSError, UnicodeError."""
        if self.tunnel is not None:
            return self.tunnel.open(seconds)
        return socket.create_connection((self.alias or self.host, self.port), timeout=seconds)

    @property
    def failure(self) -> EtcdError | None:
        """What its tunnel says of a connection that failed, which counts before all else."""
        return self.tunnel.failure if self.tunnel is not None else None


class HeldFile(PosixPath):
    """A file whose `body` stays in memory: a key of a Secret or ConfigMap, or a node's file named `NODE:PATH`."""

    body: bytes


class TunneledEtcd(EtcdSection):
    """Settings for members that this machine cannot all reach directly. `tunnel_to` returns None for a direct one."""

    tunnel_to: Callable[[Endpoint], Tunnel | None] = Field(exclude=True)


def members_in_pods(section: EtcdSection) -> SetMembers | None:
    """Return what is known of the members' StatefulSet, which is read the first time; None: they run in none."""
    if not isinstance(section, EtcdInPods):
        return None
    from etcd_dr.adapters.kubernetes.members import members_of  # noqa: PLC0415 - its library takes a second to load

    return members_of(section)


def as_now(section: EtcdSection) -> EtcdSection:
    """Return the settings with what a StatefulSet adds to them. Raises ConfigError, MemberNotAsked."""
    pods = members_in_pods(section)
    return section if pods is None else pods.section()


def locate(section: EtcdSection, url: str) -> Endpoint:
    """Return a member's URL with the way there. Raises ConfigError."""
    pods = members_in_pods(section)
    endpoint = parse_endpoint(url)
    if isinstance(section, TunneledEtcd):
        return replace(endpoint, tunnel=section.tunnel_to(endpoint))
    return endpoint if pods is None else pods.locate(endpoint)


def parse_endpoint(url: str) -> Endpoint:
    """Return the parts of `https://host:port` or `http://host:port`. Raises ConfigError for anything else."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.username is not None or parts.password is not None:
            raise ConfigError(
                "the endpoint URL must not contain a username or password",
                subject=f"{parts.scheme}://...@{parts.hostname}",
                next_step="Remove the credentials from the URL. Set username and password_file instead.",
            )
        if (
            parts.scheme in ("http", "https")
            and parts.hostname
            and parts.port is not None
            and not parts.path.strip("/")
        ):
            host = parts.hostname.replace("%25", "%")  # before the zone of a link-local address (RFC 6874)
            return Endpoint(url=url, host=host, port=parts.port, uses_tls=parts.scheme == "https")
    if right := in_brackets(url):
        raise ConfigError(
            "invalid endpoint URL", subject=url, next_step=f"Enclose the IPv6 address in brackets: {right}"
        )
    raise ConfigError(
        "invalid endpoint URL",
        subject=url,
        next_step="Use the format https://host:port, or http://host:port if etcd does not use TLS.",
    )


@dataclass(frozen=True, slots=True)
class ClientIdentity:
    """The client certificate (in PEM with the chain that its file holds) and its key, and where they came from."""

    cert_file: Path
    key_file: Path
    certificate: x509.Certificate
    certificate_pem: bytes
    key_pem: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class TlsMaterial:
    """Whom to trust and what to show. `expected_name` is looked for in the member's certificate; None: its host.

    `ca_file` None: `ca_pem` is what this machine trusts, or None where it has no bundle either. `trusts_anyone`: the
    member's certificate is not checked at all.
    """

    ca_file: Path | None
    ca_pem: bytes | None
    identity: ClientIdentity | None
    expected_name: str | None
    trusts_anyone: bool = False


def read_tls_material(section: EtcdSection) -> TlsMaterial:
    """Return what the files hold now. Raises ConfigError; `subject` is the file."""
    if section.cacert is None:
        ca_pem = _system_roots()
    else:
        ca_pem = _read(section.cacert, what="CA file")
        _certificates(ca_pem, section.cacert, what="CA file")
    identity = None
    if section.cert is not None and section.key is not None:
        # A rotation may have fallen between the two reads; only a mismatch that stays is one.
        identity = _read_pair(section.cert, section.key) or _read_pair(section.cert, section.key)
        if identity is None:
            raise ConfigError(
                f"the private key does not match the certificate in {section.cert}",
                subject=str(section.key),
                next_step=hint(
                    "Specify a matching certificate and private key.",
                    openssl_hint("Show the public key of the certificate", section.cert, "x509 -noout -pubkey"),
                    openssl_hint("Compare it with the public key of the key file", section.key, "pkey -pubout"),
                ),
            )
    return TlsMaterial(section.cacert, ca_pem, identity, section.server_name, section.insecure_skip_tls_verify)


def password_of(section: EtcdSection) -> str:
    """Return the password of the configured user. Raises ConfigError."""
    if section.password_file is None:
        raise ConfigError(
            f"password_file is not set for user {section.username}",
            subject="etcd",
            next_step="Set password_file to a file that contains the password. Make the file readable only by the "
            "current user.",
        )
    return read_password(section.password_file)


def read_password(path: Path) -> str:
    """Return the password in a file without the lines that editors add behind it. Raises ConfigError."""
    try:
        password = _read(path, what="password file").decode()
    except UnicodeDecodeError as error:
        raise ConfigError(
            "the password file is not valid UTF-8",
            subject=str(path),
            next_step="Save the file as UTF-8. It must contain only the password.",
        ) from error
    password, _, rest = password.partition("\n")
    password = password.removesuffix("\r")
    if rest.strip():
        raise ConfigError(
            "the password file contains more than one line",
            subject=str(path),
            next_step="The file must contain only the etcd user's password. Remove the extra lines.",
        )
    if not password:
        raise ConfigError(
            "the password file is empty",
            subject=str(path),
            next_step="Write only the etcd user's password to the file.",
        )
    return password


def trusting_context(material: TlsMaterial, *, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Return a context that accepts what the material trusts, and shows our certificate. Raises ConfigError.

    As in gRPC, an intermediate authority in the file is trusted by itself, and a certificate's common name is not
    taken for a host name.
    """
    if material.trusts_anyone:
        return accepting_context(material, protocols=protocols)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    if material.ca_pem is None:
        context.load_default_certs()
    else:
        with _usable(material.ca_file, what="CA file"):
            context.load_verify_locations(cadata=material.ca_pem.decode("ascii", errors="ignore"))
    return _showing_ours(context, material, protocols)


def accepting_context(material: TlsMaterial | None = None, *, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Return a context that accepts every certificate. Raises ConfigError.

    Unless the user asked for no checks, it is only for looking: nothing secret is sent over it.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return _showing_ours(context, material, protocols)


def read_certificates(path: Path, role: CertificateRole) -> tuple[Certificate, ...]:
    """Return what our client certificate says, or each authority in the CA file. Raises ConfigError."""
    is_ca = role is CertificateRole.CA
    what = "CA file" if is_ca else "client certificate"
    found = _certificates(_read(path, what=what, rejects_utf16=not is_ca), path, what=what)[
        : _MAX_AUTHORITIES if is_ca else 1
    ]
    with _usable(path, what=what):
        return tuple(described(certificate, role, str(path)) for certificate in found)


def described(certificate: x509.Certificate, role: CertificateRole, source: str) -> Certificate:
    """Return what a certificate says. Raises ValueError for one that is malformed inside."""
    key_id, issuer_key_id, _ = extensions_of(certificate)
    return Certificate(
        role=role,
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        serial=f"{certificate.serial_number:x}",
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        source=source,
        key_id=key_id,
        issuer_key_id=issuer_key_id,
    )


def extensions_of(certificate: x509.Certificate) -> tuple[str, str, tuple[str, ...]]:
    """Return subject and authority key identifiers as hex, then DNS names and addresses; empty where it has none."""
    from cryptography import x509  # noqa: PLC0415 - heavy, see above

    key_id = issuer_key_id = ""
    names: tuple[str, ...] = ()
    with contextlib.suppress(x509.DuplicateExtension, ValueError):
        for value in (extension.value for extension in certificate.extensions):
            if isinstance(value, x509.SubjectKeyIdentifier):
                key_id = value.digest.hex()
            elif isinstance(value, x509.AuthorityKeyIdentifier):
                issuer_key_id = (value.key_identifier or b"").hex()
            elif isinstance(value, x509.SubjectAlternativeName):
                names = tuple(str(name.value) for name in value if isinstance(name, x509.DNSName | x509.IPAddress))
    return key_id, issuer_key_id, names


def _system_roots() -> bytes | None:
    """Return this machine's bundle of authorities: OpenSSL's (SSL_CERT_FILE counts), else where Go looks for one."""
    known = ssl.get_default_verify_paths().cafile
    for place in ([known] if known else []) + list(_BUNDLES):
        with contextlib.suppress(OSError):
            return Path(place).read_bytes()
    return None


def _showing_ours(context: ssl.SSLContext, material: TlsMaterial | None, protocols: Sequence[str]) -> ssl.SSLContext:
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if material is not None and material.identity is not None:
        ours = material.identity
        with _usable(ours.cert_file, what="client certificate or its key"):
            if isinstance(ours.key_file, HeldFile):
                with os.fdopen(memfd_create("etcd-dr-client"), "wb", buffering=0) as file:  # `ssl` reads only files
                    file.write(ours.certificate_pem + b"\n" + ours.key_pem)
                    context.load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")
            else:
                # Without a password OpenSSL would ask the terminal for that of a key that was encrypted meanwhile.
                context.load_cert_chain(ours.cert_file, ours.key_file, password="")
    return context


def _read_pair(cert_file: Path, key_file: Path) -> ClientIdentity | None:
    """Return None where the certificate and the key have different public keys."""
    certificate_pem = _read(cert_file, what="client certificate", rejects_utf16=True)
    key_pem = _read(key_file, what="client key", rejects_utf16=True)
    leaf = _certificates(certificate_pem, cert_file, what="client certificate")[0]
    if _public_bytes(leaf.public_key()) != _public_bytes(_private_key(key_pem, key_file).public_key()):
        return None
    return ClientIdentity(cert_file, key_file, leaf, certificate_pem, key_pem)


def _read(path: Path, *, what: str, rejects_utf16: bool = False) -> bytes:
    if isinstance(path, HeldFile):
        return path.body
    check = hint("Check the path and its permissions:", ShellCommand(f"ls -lL {shlex.quote(str(path))}"))
    body = read_named(path, f"the {what}", kind=ConfigError, next_step=check)
    if rejects_utf16 and body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ConfigError(  # OpenSSL reads these files itself
            f"the {what} is encoded as UTF-16 (the PowerShell default) instead of UTF-8",
            subject=str(path),
            next_step=hint(
                "Convert the file to UTF-8:",
                ShellCommand(f"iconv -f UTF-16 -t UTF-8 {shlex.quote(str(path))} > NEW-FILE"),
            ),
        )
    return as_utf8(body)


def _certificates(pem: bytes, path: Path, *, what: str) -> list[x509.Certificate]:
    from cryptography import x509  # noqa: PLC0415 - heavy, see above
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, UnsupportedAlgorithm) as error:
        key_note = " (the file contains a private key)" if b"PRIVATE KEY-----" in pem else ""
        raise ConfigError(
            f"no valid PEM certificate found in the {what}{key_note}",
            subject=str(path),
            next_step=_look_at(path),
        ) from error


@contextlib.contextmanager
def _usable(path: Path | None, *, what: str) -> Iterator[None]:
    """Turn what the libraries have against a file that parses into a ConfigError."""
    try:
        yield
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot load the {what}: {getattr(error, 'strerror', None) or error}",
            subject=str(path or "system CA bundle"),
            next_step=_look_at(path) if path else "Specify the CA that signed etcd's certificates with --cacert FILE.",
        ) from error


def _look_at(path: Path) -> str:
    return openssl_hint("Inspect the file", path, "x509 -noout -subject -dates")


def openssl_hint(instruction: str, path: Path, arguments: str) -> str:
    """Return a hint with the command that runs openssl on a local file, a key of a Secret, or a file on a node."""
    file = str(path)
    if isinstance(path, HeldFile):
        from etcd_dr.domain.nodes.clients import printed_by  # noqa: PLC0415 - only for etcd in pods

        if command := printed_by(file):
            return hint(f"{instruction}:", ShellCommand(f"{command} | openssl {arguments}"))
        node, _, file = file.partition(":")
        instruction += f" on {node}"
    return hint(f"{instruction}:", ShellCommand(f"openssl {arguments} -in {shlex.quote(file)}"))


@lru_cache(maxsize=16)
def _private_key(pem: bytes, path: Path) -> PrivateKeyTypes:
    """Return the key. Every connection reads the files anew, and validating an RSA key takes 50 to 130 ms."""
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - heavy, see above
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    try:
        return serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ConfigError(
            "the client key is encrypted with a passphrase",
            subject=str(path),
            next_step=hint(
                "Create an unencrypted copy of the key, readable only by the current user:",
                ShellCommand(f"openssl pkey -in {shlex.quote(str(path))} -out plain.key"),
            ),
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ConfigError(
            "the client key is not a valid PEM private key",
            subject=str(path),
            next_step="Specify the private key of the client certificate, in PEM format.",
        ) from error


def _public_bytes(key: CertificatePublicKeyTypes | PublicKeyTypes) -> bytes:
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415 - heavy, see above

    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def fault_of(error: ssl.SSLError) -> str:
    """Return what is wrong in a word: with the other side's certificate, or with ours (`client-…`), says its alert."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _JUDGEMENTS.get(error.verify_code, "certificate")
    return next((fault for words, fault in _FAULTS.items() if words in (error.reason or "")), "handshake")


class Reason(NamedTuple):
    """Why a connection fails: a word for programs, a part of a sentence, and what OpenSSL raised
    where TLS is at fault."""

    name: str
    said: str = ""
    error: ssl.SSLError | None = None


def why_not(
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    *,
    name: str = "",
    tunnel: Tunnel | None = None,
    seconds: float,
) -> Reason | None:
    """Return why no gRPC goes over a connection; None: nothing was found wrong. Never raises for what the network does.

    `context` None: without TLS. `name` is looked for in the certificate in place of the host. `seconds` bounds each
    step. Nothing is sent but an HTTP/2 greeting or a plain HTTP request line.

    1. Connect: name not found, refused, no route, silence.
    2. Without TLS: does it answer a TLS greeting? Does it speak HTTP/2, as every gRPC server does, only HTTP/1, or not
       at all? A process that was stopped takes connections and says nothing.
    3. With TLS: does *our* check of its certificate fail, and over what? Does it speak TLS at all, and HTTP/2 in it?
    4. Does it refuse *our* certificate? With TLS 1.3 that is said only after the handshake, so one read follows.
    """
    dial = partial(Endpoint("", host, port, context is not None, tunnel=tunnel).dial, seconds)
    try:
        connection = dial()
    except socket.gaierror as error:
        return Reason("connect", f"cannot resolve host {host}: {error.strerror}")
    except TimeoutError:
        silence = f"connection timed out after {seconds:g} s (the host is down, or a firewall is dropping packets)"
        return Reason("connect", silence)
    except (OSError, UnicodeError) as error:
        return Reason("connect", plainly(getattr(error, "strerror", None) or error))
    with connection:
        if context is None:
            return _why_not_plain(connection, dial, host)
        return _why_not_tls(connection, dial, context, name=name or host, seconds=seconds)


def _why_not_plain(connection: socket.socket, dial: Callable[[], socket.socket], host: str) -> Reason | None:
    try:
        accepting_context(protocols=("h2",)).wrap_socket(connection, server_hostname=host).close()
        return Reason("plain-against-tls")
    except OSError as error:
        if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
            return Reason("plain-against-tls")
    answer = _answer_to(_HTTP2_GREETING, dial)
    if answer is None:
        return Reason("silent")
    return Reason("not-etcd", "the server supports only HTTP/1") if answer.startswith(b"HTTP/") else None


def _why_not_tls(
    connection: socket.socket,
    dial: Callable[[], socket.socket],
    context: ssl.SSLContext,
    *,
    name: str,
    seconds: float,
) -> Reason | None:
    has_shaken_hands = False
    try:
        with context.wrap_socket(connection, server_hostname=name) as secured:
            has_shaken_hands = True
            if secured.selected_alpn_protocol() != "h2":
                return Reason("not-etcd", "the server supports TLS but not HTTP/2")
            # Greeting a server that has already refused us and closed would fail first, and hide its reason.
            secured.settimeout(min(_REFUSAL_SECONDS, seconds))
            with contextlib.suppress(TimeoutError):
                secured.recv(1)
            secured.settimeout(seconds)
            secured.sendall(_HTTP2_GREETING)
            secured.recv(1)
    except TimeoutError:
        return None if has_shaken_hands else Reason("silent")
    except OSError as error:
        refusal = error if isinstance(error, ssl.SSLError) and not isinstance(error, HUNG_UP) else None
        if refusal is not None and (fault := fault_of(refusal)) not in ("handshake", "not-tls"):
            return Reason(fault, getattr(refusal, "verify_message", "") or plainly(refusal.reason), refusal)
        if (_answer_to(b"GET /version HTTP/1.0\r\n\r\n", dial) or b"").startswith(b"HTTP/"):
            return Reason("tls-against-plain", error=refusal)
        return Reason("connect", f"the connection was closed during the TLS handshake ({plainly(error)})", refusal)
    return None


def _answer_to(request: bytes, dial: Callable[[], socket.socket]) -> bytes | None:
    """Return how a port answers without TLS: None where it stays silent, nothing where it hangs up."""
    try:
        with dial() as connection:
            connection.sendall(request)
            return connection.recv(9)
    except TimeoutError:
        return None
    except OSError:
        return b""


def plainly(said: object) -> str:
    """Return the words of OpenSSL or the system as a part of a sentence."""
    return str(said).replace("_", " ").lower()
