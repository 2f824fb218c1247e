"""A real etcd cluster on this machine: processes on loopback ports, mutual TLS, everything under one directory.

What `etcd-dr demo` shows its story on; `single_member` has what a drill and a rehearsal start.

- Nothing outlives its owner: members end with the process that started them, even when that is killed.
- Nothing leaves the machine: only 127.0.0.1 is listened on.
- Not for data that anyone wants to keep: nothing waits for the disk.
- The directory is the caller's to remove: `pki/`, and `NAME.etcd/` and `NAME.log` for each member.
  Before that, nothing is deleted but by `wipe`.
- Ports are chosen anew while the cluster forms, because another process may be faster to take one. After that a member
  keeps them over restarts, and its data; what it starts as (`MemberSettings`) may be changed while it is down.
- Ending a member waits for the process itself, not for its port: etcd lets go of its peers slowly, and a successor that
  comes too early meets the old member.
- A process that was started otherwise on the same data directory, as by a recovery, counts as this member's: it is
  found by its command line once our own has ended.
- Certificates are ECDSA on P-256: made in milliseconds. Names are localhost, 127.0.0.1 and ::1. Key files are readable
  by their owner only, and the authority's own key never touches the disk.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import secrets
import shlex
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import TracebackType
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_dr.adapters.connections import Endpoint
from etcd_dr.adapters.local_files import put_over
from etcd_dr.adapters.member_probe import HttpConnection
from etcd_dr.adapters.programs import FoundProcess, find_process, free_ports, log_tail, runs_etcd_on, start_child
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint

_LOOPBACK = ("127.0.0.1", "::1")
_LOOK_EVERY_SECONDS = 0.05
_KILL_SECONDS = 10.0
_FORMING_ATTEMPTS = 3


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Where one party's TLS material lies, in PEM: whom it trusts, who it is, and the key that shows it."""

    ca: Path
    certificate: Path
    key: Path


class LocalAuthority:
    """A certificate authority that lives as long as this object; `directory` receives all files."""

    def __init__(self, directory: Path, *, valid_from: datetime, valid_until: datetime) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "etcd-dr throw-away CA")])
        self.valid_from = valid_from
        self.valid_until = valid_until
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(self._self_signed().public_bytes(serialization.Encoding.PEM))

    def issue(
        self,
        name: str,
        *,
        common_name: str | None = None,
        organization: str | None = None,
        serves: bool = True,
        addresses: Sequence[str] = (),
        valid_from: datetime | None = None,
        valid_until: datetime | None = None,
    ) -> TlsFiles:
        """Write `NAME.crt` and `NAME.key`, over older ones, each in one step, and return where they are.

        `common_name` is what etcd takes for the user where authentication is on; it defaults to `name`. `organization`
        is what Kubernetes takes for the user's group. With `serves` the certificate is good for servers and clients
        alike, as etcd's own servers need: they are clients of themselves (gRPC gateway) and of their peers. `addresses`
        are where it serves beside loopback. Validity defaults to the authority's own. An empty `common_name` is omitted.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if serves else [])]
        names = [] if common_name == "" else [x509.NameAttribute(NameOID.COMMON_NAME, common_name or name)]
        if organization is not None:
            names.append(x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
        subject = x509.Name(names)
        builder = (
            self._builder(subject, key.public_key(), valid_from=valid_from, valid_until=valid_until)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        )
        if serves:
            served = [x509.IPAddress(ipaddress.ip_address(each)) for each in (*_LOOPBACK, *addresses)]
            names_served = x509.SubjectAlternativeName([x509.DNSName("localhost"), *served])
            builder = builder.add_extension(names_served, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())

        files = TlsFiles(self.ca, self._directory / f"{name}.crt", self._directory / f"{name}.key")
        # Each in one step: etcd reads certificates anew for each connection and must never see half of one.
        put_over(
            files.key,
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            ),
        )
        put_over(files.certificate, certificate.public_bytes(serialization.Encoding.PEM))
        return files

    def _self_signed(self) -> x509.Certificate:
        return (
            self._builder(self._name, self._key.public_key(), valid_from=None, valid_until=None)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(
                x509.KeyUsage(
                    digital_signature=True,
                    key_cert_sign=True,
                    crl_sign=True,
                    content_commitment=False,
                    key_encipherment=False,
                    data_encipherment=False,
                    key_agreement=False,
                    encipher_only=False,
                    decipher_only=False,
                ),
                critical=True,
            )
            .sign(self._key, hashes.SHA256())
        )

    def _builder(
        self,
        subject: x509.Name,
        public_key: ec.EllipticCurvePublicKey,
        *,
        valid_from: datetime | None,
        valid_until: datetime | None,
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(valid_from or self.valid_from)
            .not_valid_after(valid_until or self.valid_until)
            # Python 3.13 verifies strictly (RFC 5280) and refuses chains without key identifiers.
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )


@dataclass(frozen=True, slots=True)
class MemberSettings:
    """All that a member is started with. `initial_cluster` maps names to peer URLs, this member's included.

    `flags` come last on the command line, so they win over what is set here.
    """

    name: str
    data_dir: Path
    client_port: int
    peer_port: int
    server_tls: TlsFiles
    peer_tls: TlsFiles
    initial_cluster: Mapping[str, str]
    cluster_token: str
    joins_existing: bool = False
    flags: tuple[str, ...] = ()

    @property
    def client_url(self) -> str:
        return f"https://127.0.0.1:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"https://127.0.0.1:{self.peer_port}"

    def command_line(self, etcd: Path) -> list[str]:
        """Return the program with its arguments."""
        initial_cluster = ",".join(f"{name}={url}" for name, url in self.initial_cluster.items())
        return [
            str(etcd),
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={initial_cluster}",
            f"--initial-cluster-state={'existing' if self.joins_existing else 'new'}",
            f"--initial-cluster-token={self.cluster_token}",
            "--client-cert-auth",
            f"--trusted-ca-file={self.server_tls.ca}",
            f"--cert-file={self.server_tls.certificate}",
            f"--key-file={self.server_tls.key}",
            "--peer-client-cert-auth",
            f"--peer-trusted-ca-file={self.peer_tls.ca}",
            f"--peer-cert-file={self.peer_tls.certificate}",
            f"--peer-key-file={self.peer_tls.key}",
            "--logger=zap",
            *self.flags,
        ]


def hasty_flags(version: EtcdVersion) -> tuple[str, ...]:
    """Return etcd's flags for members that live for minutes: they elect sooner, and nothing waits for
    the disk (3.5+)."""
    # A tenth of a second and a second are etcd's own; half of that still stands a busy machine.
    elections = ("--heartbeat-interval=50", "--election-timeout=500")
    return (*elections, "--unsafe-no-fsync") if version >= EtcdVersion(3, 5, 0) else elections


class EtcdProcess:
    """A member that may run or not; one owner, not for several threads at once."""

    def __init__(
        self,
        settings: MemberSettings,
        *,
        etcd: Path,
        log: Path,
        client_tls: TlsFiles,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self.settings = settings
        self._environ = environ
        self.etcd = etcd
        self.log = log
        self._client_tls = client_tls
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def name(self) -> str:
        return self.settings.name

    @property
    def endpoint(self) -> str:
        return self.settings.client_url

    @property
    def data_dir(self) -> Path:
        return self.settings.data_dir

    @property
    def pid(self) -> int | None:
        """The process id while it runs, paused or not."""
        if self._is_ours_running:
            return self._process.pid if self._process is not None else None
        with self._successor() as other:
            return other.pid if other is not None else None

    @property
    def is_running(self) -> bool:
        return self.pid is not None

    def describe(self) -> dict[str, object]:
        """Return how this member is started, as `node.json` of a local control plane has it
        (docs/how-to/set-up-node-access.md)."""
        command = self.settings.command_line(self.etcd)
        return {"etcd": command, "environment": {}, "log": str(self.log.absolute()), "writers": []}

    def start(self) -> None:
        """Start the process and return at once; `wait_until` says when it is of use. No-op while it runs."""
        if self.is_running:
            return
        self._process = start_child(self.settings.command_line(self.etcd), log=self.log, environ=self._environ)

    def is_healthy(self) -> bool:
        """Whether the member reads with quorum and has no alarm."""
        endpoint = Endpoint(self.endpoint, "127.0.0.1", self.settings.client_port, uses_tls=True)
        context = ssl.create_default_context(cafile=str(self._client_tls.ca))
        context.load_cert_chain(self._client_tls.certificate, self._client_tls.key)
        try:
            with HttpConnection(endpoint, context=context, deadline=1.0, monotonic=time.monotonic) as connection:
                return connection.get("/health", limit_bytes=1 << 16).status == 200
        except EtcdError:
            return False

    def wait_until(self, is_ready: Callable[[], bool], *, deadline_seconds: float) -> None:
        """Return when `is_ready` says so, asked again and again.

        Raises MemberUnreachable when the process ends first, and MemberTimeout when the deadline passes; both carry
        the end of its log.
        """
        deadline = time.monotonic() + deadline_seconds
        while not is_ready():
            if time.monotonic() >= deadline:
                raise self._failed(
                    MemberTimeout, f"member {self.name} did not become ready within {deadline_seconds:g} s"
                )
            self._wait_a_moment()

    @property
    def ended_with(self) -> int | None:
        """The status the process ended with, negative for a signal; None while it runs or before it did."""
        return None if self._process is None else self._process.poll()

    def kill(self) -> None:
        """End the process as a power cut would (SIGKILL) and wait for it. No-op when it does not run."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        with self._successor() as other:
            if other is not None:
                other.send_signal(signal.SIGKILL)
                other.wait(_KILL_SECONDS)

    def wipe(self) -> None:
        """Kill the process and delete its data directory, as a lost disk would."""
        self.kill()
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def log_tail(self, *, lines: int = 20) -> str:
        """Return the last lines of the member's log, over all its starts."""
        return log_tail(self.log, lines=lines)

    def _wait_a_moment(self) -> None:
        """Wait a moment, or until the process ends: then there is nothing left to wait for."""
        if not self._is_ours_running and self.is_running:
            time.sleep(_LOOK_EVERY_SECONDS)
            return
        if self._process is None:
            raise self._failed(MemberUnreachable, f"member {self.name} was never started")
        try:
            status = self._process.wait(_LOOK_EVERY_SECONDS)
        except subprocess.TimeoutExpired:
            return
        raise self._failed(MemberUnreachable, f"member {self.name} exited with status {status} before it was ready")

    @property
    def _is_ours_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @contextlib.contextmanager
    def _successor(self) -> Iterator[FoundProcess | None]:
        """Lend the process that was started otherwise on this member's data directory."""
        other = None if self._is_ours_running else find_process(runs_etcd_on(self.data_dir))
        try:
            yield other
        finally:
            if other is not None:
                other.close()

    def _failed(self, kind: type[EtcdError], message: str) -> EtcdError:
        return kind(
            message,
            subject=self.endpoint,
            next_step=hint("Check the member's log:", ShellCommand(f"tail {shlex.quote(str(self.log))}")),
            context={"log": self.log_tail(lines=8)},
        )


class LocalCluster:
    """A running cluster; `with LocalCluster(...) as cluster:` starts it healthy and kills it at the end.

    `flags` are etcd's, added last on every command line.
    """

    def __init__(
        self,
        directory: Path,
        *,
        etcd: Path,
        flags: Sequence[str],
        names: Sequence[str] = ("m1", "m2", "m3"),
        valid_for: timedelta = timedelta(days=2),
    ) -> None:
        self.directory = directory
        self.etcd = etcd
        self._flags = tuple(flags)
        self._names = names
        self.members: list[EtcdProcess] = []
        now = datetime.now(UTC)
        self.authority = LocalAuthority(
            directory / "pki",
            valid_from=now - timedelta(hours=1),  # the clocks of one machine may still step back
            valid_until=now + valid_for,
        )
        self._server_tls = self.authority.issue("server")
        self._peer_tls = self.authority.issue("peer")
        # etcd takes the common name for the user where authentication is on, and root is the one that may do all.
        self.client_tls = self.authority.issue("client", common_name="root", serves=False)
        self._token = secrets.token_hex(6)

    def __enter__(self) -> Self:
        try:
            self.form()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.kill()

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(member.endpoint for member in self.members)

    def member(self, name: str) -> EtcdProcess:
        """Return the member of that name; raises KeyError when there is none."""
        return {member.name: member for member in self.members}[name]

    def form(self, *, deadline_seconds: float = 60.0) -> None:
        """Start all members for the first time and wait until each is healthy. Raises as `EtcdProcess.wait_until`."""
        for attempt in range(1, _FORMING_ATTEMPTS + 1):
            self.members = self._new_members()
            try:
                for member in self.members:
                    member.start()
                for member in self.members:
                    member.wait_until(member.is_healthy, deadline_seconds=deadline_seconds)
            except MemberUnreachable:
                lost_a_port = any("address already in use" in member.log_tail() for member in self.members)
                for member in self.members:
                    member.wipe()
                    member.log.unlink(missing_ok=True)
                if attempt == _FORMING_ATTEMPTS or not lost_a_port:
                    raise
            else:
                return

    def kill(self) -> None:
        """End every member at once; their data stays."""
        for member in self.members:
            member.kill()

    def describe_nodes(self, root: Path) -> Path:
        """Write `root/NAME/node.json` for every member, so that a local control plane can drive them; return `root`.

        Processes that it starts are this cluster's as much as those before: `kill` ends them too.
        """
        for member in self.members:
            node = root / member.name
            node.mkdir(parents=True, exist_ok=True)
            (node / "node.json").write_text(json.dumps(member.describe(), indent=2) + "\n")
        return root

    def _new_members(self) -> list[EtcdProcess]:
        ports = iter(free_ports(2 * len(self._names)))
        settings = [self._settings(name, next(ports), next(ports)) for name in self._names]
        initial_cluster = {each.name: each.peer_url for each in settings}
        return [self._process(replace(each, initial_cluster=initial_cluster)) for each in settings]

    def _settings(self, name: str, client_port: int, peer_port: int) -> MemberSettings:
        return MemberSettings(
            name=name,
            data_dir=self.directory / f"{name}.etcd",
            client_port=client_port,
            peer_port=peer_port,
            server_tls=self._server_tls,
            peer_tls=self._peer_tls,
            initial_cluster={},
            cluster_token=self._token,
            flags=self._flags,
        )

    def _process(self, settings: MemberSettings) -> EtcdProcess:
        log = self.directory / f"{settings.name}.log"
        return EtcdProcess(settings, etcd=self.etcd, log=log, client_tls=self.client_tls)
