"""Runs a temporary etcd cluster on this machine, for `etcd-dr demo` and for tests.

The members listen only on 127.0.0.1 and use mutual TLS. They stop when the parent process exits or is killed. Their
data is not written durably. The caller must remove the cluster directory.
"""

from __future__ import annotations

import contextlib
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

from etcd_dr.adapters.connections import Endpoint
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.member_probe import HttpConnection
from etcd_dr.adapters.processes import ProcessHandle, etcd_data_dir_matcher, find_process
from etcd_dr.adapters.programs import free_ports, log_tail, start_child
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint

_POLL_INTERVAL_SECONDS = 0.05
_KILL_TIMEOUT_SECONDS = 10.0
_BOOTSTRAP_ATTEMPTS = 3


@dataclass(frozen=True, slots=True)
class LocalMemberSettings:
    """The startup settings of a local etcd member. `flags` override the other settings."""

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


def ephemeral_member_flags(version: EtcdVersion) -> tuple[str, ...]:
    # These values are half of etcd's defaults, which is still reliable on a busy machine.
    elections = ("--heartbeat-interval=50", "--election-timeout=500")
    return (*elections, "--unsafe-no-fsync") if version >= EtcdVersion(3, 5, 0) else elections


class EtcdProcess:
    """Controls the process of one local etcd member. This class is not thread-safe.

    The member keeps its ports and data across restarts, and `settings` may be changed while it is stopped. If another
    component, such as a recovery, starts etcd on the same data directory, that process is treated as this member.
    """

    def __init__(
        self,
        settings: LocalMemberSettings,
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
        """The process ID, or None if the member is not running. A paused process counts as running."""
        if self._is_child_running:
            return self._process.pid if self._process is not None else None
        with self._find_external_process() as external_process:
            return external_process.pid if external_process is not None else None

    @property
    def is_running(self) -> bool:
        return self.pid is not None

    def describe(self) -> dict[str, object]:
        """Return the content of this member's `node.json` file (docs/how-to/set-up-node-access.md)."""
        command = self.settings.command_line(self.etcd)
        return {"etcd": command, "environment": {}, "log": str(self.log.absolute()), "writers": []}

    def start(self) -> None:
        if self.is_running:
            return
        self._process = start_child(self.settings.command_line(self.etcd), log=self.log, environ=self._environ)

    def is_healthy(self) -> bool:
        """Return whether the member can serve quorum reads and has no active alarm."""
        endpoint = Endpoint(self.endpoint, "127.0.0.1", self.settings.client_port, uses_tls=True)
        context = ssl.create_default_context(cafile=str(self._client_tls.ca))
        context.load_cert_chain(self._client_tls.certificate, self._client_tls.key)
        try:
            with HttpConnection(endpoint, context=context, deadline=1.0, monotonic=time.monotonic) as connection:
                return connection.get("/health", limit_bytes=1 << 16).status == 200
        except EtcdError:
            return False

    def wait_until(self, is_ready: Callable[[], bool], *, deadline_seconds: float) -> None:
        """Wait until `is_ready` returns True.

        Raises MemberUnreachable if the etcd process exits, and MemberTimeout if the deadline passes.
        """
        deadline = time.monotonic() + deadline_seconds
        while not is_ready():
            if time.monotonic() >= deadline:
                raise self._make_error(
                    MemberTimeout, f"member {self.name} did not become ready within {deadline_seconds:g} s"
                )
            self._wait_poll_interval()

    @property
    def exit_status(self) -> int | None:
        return None if self._process is None else self._process.poll()

    def kill(self) -> None:
        """Send SIGKILL to the member if it is running, and wait for the process to exit.

        It is not enough to wait until the member's port is closed. etcd closes its peer connections slowly, so a new
        process could still conflict with the old process.
        """
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        with self._find_external_process() as external_process:
            if external_process is not None:
                external_process.send_signal(signal.SIGKILL)
                external_process.wait(_KILL_TIMEOUT_SECONDS)

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def log_tail(self, *, lines: int = 20) -> str:
        return log_tail(self.log, lines=lines)

    def _wait_poll_interval(self) -> None:
        if not self._is_child_running and self.is_running:
            time.sleep(_POLL_INTERVAL_SECONDS)
            return
        if self._process is None:
            raise self._make_error(MemberUnreachable, f"member {self.name} was never started")
        try:
            status = self._process.wait(_POLL_INTERVAL_SECONDS)
        except subprocess.TimeoutExpired:
            return
        raise self._make_error(MemberUnreachable, f"member {self.name} exited with status {status} before it was ready")

    @property
    def _is_child_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @contextlib.contextmanager
    def _find_external_process(self) -> Iterator[ProcessHandle | None]:
        external_process = None if self._is_child_running else find_process(etcd_data_dir_matcher(self.data_dir))
        try:
            yield external_process
        finally:
            if external_process is not None:
                external_process.close()

    def _make_error(self, error_type: type[EtcdError], message: str) -> EtcdError:
        return error_type(
            message,
            subject=self.endpoint,
            next_step=hint("Check the member's log:", ShellCommand(f"tail {shlex.quote(str(self.log))}")),
            context={"log": self.log_tail(lines=8)},
        )


class LocalCluster:
    """A context manager that starts a local etcd cluster, waits until it is healthy, and kills it on exit."""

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
            valid_from=now - timedelta(hours=1),  # the system clock may be set back
            valid_until=now + valid_for,
        )
        self._server_tls = self.authority.issue("server")
        self._peer_tls = self.authority.issue("peer")
        # If authentication is enabled, etcd uses the common name as the user, and root has full access.
        self.client_tls = self.authority.issue("client", common_name="root", serves=False)
        self._token = secrets.token_hex(6)

    def __enter__(self) -> Self:
        try:
            self.bootstrap()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.kill()

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(member.endpoint for member in self.members)

    def member(self, name: str) -> EtcdProcess:
        return {member.name: member for member in self.members}[name]

    def bootstrap(self, *, deadline_seconds: float = 60.0) -> None:
        """Start all members and wait until they are healthy, retrying with new ports after a port conflict."""
        for attempt in range(1, _BOOTSTRAP_ATTEMPTS + 1):
            self.members = self._new_members()
            try:
                for member in self.members:
                    member.start()
                for member in self.members:
                    member.wait_until(member.is_healthy, deadline_seconds=deadline_seconds)
            except MemberUnreachable:
                has_port_conflict = any("address already in use" in member.log_tail() for member in self.members)
                for member in self.members:
                    member.wipe()
                    member.log.unlink(missing_ok=True)
                if attempt == _BOOTSTRAP_ATTEMPTS or not has_port_conflict:
                    raise
            else:
                return

    def kill(self) -> None:
        for member in self.members:
            member.kill()

    def write_node_files(self, root: Path) -> Path:
        """Write `root/NAME/node.json` for each member, and return `root`.

        The local platform adapter reads these files.
        """
        for member in self.members:
            node = root / member.name
            node.mkdir(parents=True, exist_ok=True)
            (node / "node.json").write_text(json.dumps(member.describe(), indent=2) + "\n")
        return root

    def _new_members(self) -> list[EtcdProcess]:
        ports = iter(free_ports(2 * len(self._names)))
        settings = [self._make_settings(name, next(ports), next(ports)) for name in self._names]
        initial_cluster = {member.name: member.peer_url for member in settings}
        return [self._make_process(replace(member, initial_cluster=initial_cluster)) for member in settings]

    def _make_settings(self, name: str, client_port: int, peer_port: int) -> LocalMemberSettings:
        return LocalMemberSettings(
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

    def _make_process(self, settings: LocalMemberSettings) -> EtcdProcess:
        log = self.directory / f"{settings.name}.log"
        return EtcdProcess(settings, etcd=self.etcd, log=log, client_tls=self.client_tls)
