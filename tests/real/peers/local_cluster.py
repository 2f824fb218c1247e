"""Extends the local cluster of `etcd-dr demo` with settings, learners, paused members and an HTTP client.

- Stopping a member waits for the process to exit, not for its port to close. etcd closes peer connections slowly, and a
  replacement that starts too early conflicts with the old process.
- The client uses `/health`, `/version` and the JSON gateway under `/v3`, which require only the standard library. The
  gateway encodes keys and values as base64 (see etcd's api-grpc-gateway documentation). It encodes 64-bit integers as
  strings, which callers must convert.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import signal
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from etcd_dr.adapters.etcd_programs import find_runnable_etcds, preferred_etcd
from etcd_dr.adapters.local_cluster import cluster as local_cluster
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.local_cluster.cluster import LocalMemberSettings
from etcd_dr.adapters.member_probe import translate_http_errors
from etcd_dr.adapters.programs import free_ports
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, ToolMissing
from etcd_dr.ports.programs import EtcdProgram
from fakes.loopback import client_tls


@dataclass(frozen=True, slots=True)
class EtcdBinaries:
    """The programs of one etcd version. Before 3.5, `etcdutl` is None and etcdctl provides its commands."""

    version: str
    etcd: Path
    etcdctl: Path
    etcdutl: Path | None

    @property
    def release(self) -> tuple[int, ...]:
        """The version as a comparable tuple, such as (3, 5, 30), without any pre-release or build suffix."""
        plain = self.version.replace("+", "-").partition("-")[0]
        return tuple(int(part) for part in plain.split(".") if part.isdigit())


def find_etcd_binaries(environ: Mapping[str, str]) -> tuple[EtcdBinaries, ...]:
    """Return the etcd versions in the configured tool directories, `.tools` and PATH, oldest first."""
    return tuple(map(_with_clients, find_runnable_etcds(environ)))


def _with_clients(etcd: EtcdProgram) -> EtcdBinaries:
    etcdutl = etcd.path.with_name("etcdutl")
    return EtcdBinaries(
        str(etcd.version), etcd.path, etcd.path.with_name("etcdctl"), etcdutl if etcdutl.exists() else None
    )


def preferred_etcd_binaries(environ: Mapping[str, str]) -> EtcdBinaries:
    """Return the default version for tests. Raises ToolMissing if etcd is not installed."""
    etcd = preferred_etcd(find_runnable_etcds(environ))
    if etcd is None:
        raise ToolMissing(
            "etcd is not installed",
            subject="etcd",
            next_step="Run `make tools`, or add etcd and etcdctl to PATH.",
        )
    return _with_clients(etcd)


_TRANSIENT_STATUSES = (503, 504)
"""The HTTP statuses for gRPC's Unavailable and DeadlineExceeded, returned during an election (rpctypes, error.go)."""
_PROPOSAL_DROPPED = "raft proposal dropped"
"""Raft's error for a write while there is no leader. etcd returns it with the status Unknown (raft.go)."""
_RETRY_DELAY_SECONDS = 0.05
_MEMBER_ADD_RETRY_SECONDS = 0.25
_PEER_URL_EXISTS = "Peer URLs already exists"


def suspend_process(process: subprocess.Popen[bytes]) -> None:
    """Send SIGSTOP to a child process, and wait until all its threads have stopped or it has exited.

    The sockets stay open and the kernel still accepts connections, but the process does not respond until SIGCONT.
    """
    process.send_signal(signal.SIGSTOP)
    # Signals are asynchronous. Without this wait, a thread on another CPU could still serve a request.
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class EtcdGateway:
    """An HTTP client for one member. It connects on demand, reconnects after a failure, and is not thread-safe.

    `timeout_seconds` applies to each socket operation, not to the entire call.
    """

    def __init__(self, *, port: int, tls: TlsFiles, timeout_seconds: float = 5.0) -> None:
        self.endpoint = f"https://127.0.0.1:{port}"
        self._port = port
        self._tls = tls
        self._timeout_seconds = timeout_seconds
        self._connection: http.client.HTTPSConnection | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection if it is open. The next call reconnects."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def is_serving(self) -> bool:
        """Return whether the member responds. Learners and members without quorum also respond."""
        return self._returns_ok("/version")

    def is_healthy(self) -> bool:
        """Return whether the member has quorum and no alarms."""
        return self._returns_ok("/health")

    def has_cluster_version(self) -> bool:
        """Return whether the member reports a cluster version. A new cluster reports `not_decided` at first."""
        try:
            status, content = self._request("GET", "/version", None)
        except EtcdError:
            return False
        return status == 200 and json.loads(content)["etcdcluster"] != "not_decided"

    def call(self, path: str, body: Mapping[str, object]) -> dict[str, Any]:
        """POST to the gateway, as in `call("/v3/kv/put", {...})`, and return the response.

        Raises MemberUnreachable, MemberTimeout or TlsRefused. If etcd rejects the request, raises EtcdError with etcd's
        message.
        """
        status, content = self._request("POST", path, json.dumps(body).encode())
        response: dict[str, Any] = json.loads(content)
        if status != 200:
            message = str(response.get("message") or response.get("error") or response)
            raise EtcdError(message, subject=self.endpoint, context={"path": path, "status": status})
        return response

    def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key, and return the new revision."""
        response = self.call("/v3/kv/put", {"key": to_base64(key), "value": to_base64(value), "lease": str(lease)})
        return revision_of(response)

    def put_with_retries(self, key: bytes, value: bytes, *, deadline_seconds: float = 60.0) -> int:
        """Write one key, retrying after transient errors, and return the revision of the last attempt.

        If a busy machine stalls the leader for half a second, an election starts and pending proposals are lost.
        """
        body = {"key": to_base64(key), "value": to_base64(value)}
        return revision_of(self.call_with_retries("/v3/kv/put", body, deadline_seconds=deadline_seconds))

    def call_with_retries(
        self, path: str, body: Mapping[str, object], *, deadline_seconds: float = 60.0
    ) -> dict[str, Any]:
        """Like `call`, but retry after transient errors. Use this only for requests that are safe to repeat."""
        deadline = time.monotonic() + deadline_seconds
        while True:
            try:
                return self.call(path, body)
            except EtcdError as failure:
                if not is_transient_error(failure) or time.monotonic() >= deadline:
                    raise
                time.sleep(_RETRY_DELAY_SECONDS)

    def _returns_ok(self, path: str) -> bool:
        try:
            status, _ = self._request("GET", path, None)
        except EtcdError:
            return False
        return status == 200

    def _request(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        try:
            with translate_http_errors(self.endpoint, seconds=self._timeout_seconds):
                connection = self._connection or self._connect()
                connection.request(method, path, body)
                response = connection.getresponse()
                return response.status, response.read()
        except EtcdError as error:
            self.close()
            if isinstance(error.__cause__, http.client.HTTPException):  # the response was truncated
                raise MemberUnreachable(error.message, subject=self.endpoint) from error
            raise

    def _connect(self) -> http.client.HTTPSConnection:
        self._connection = http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=self._timeout_seconds, context=client_tls(self._tls)
        )
        return self._connection


def is_transient_error(failure: EtcdError) -> bool:
    """Return whether the request can succeed on another member, or on the same member later."""
    is_election = failure.context.get("status") in _TRANSIENT_STATUSES or failure.message == _PROPOSAL_DROPPED
    return is_election or isinstance(failure, MemberUnreachable | MemberTimeout)


def to_base64(data: bytes) -> str:
    """Encode a key or a value for the JSON gateway."""
    return base64.b64encode(data).decode()


def revision_of(response: Mapping[str, Any]) -> int:
    """Return the revision in a response header."""
    return int(response["header"]["revision"])


class EtcdProcess(local_cluster.EtcdProcess):
    """A member of a test cluster."""

    is_learner = False

    def __init__(self, settings: LocalMemberSettings, *, binaries: EtcdBinaries, **options: Any) -> None:
        super().__init__(settings, etcd=binaries.etcd, **options)
        self._binaries = binaries

    @property
    def binaries(self) -> EtcdBinaries:
        """The etcd version that the next `start` uses."""
        return self._binaries

    @binaries.setter
    def binaries(self, binaries: EtcdBinaries) -> None:
        self._binaries = binaries
        self.etcd = binaries.etcd

    def _make_error(self, kind: type[EtcdError], message: str) -> EtcdError:
        failure = super()._make_error(kind, message)
        failure.add_note(str(failure.context["log"]))  # shows the log in the test report
        return failure

    def wait_until_healthy(self, *, deadline_seconds: float = 30.0) -> None:
        """Wait until the member is healthy. A learner cannot serve quorum reads, so it only has to respond.

        Raises MemberUnreachable if the process exits, or MemberTimeout if the deadline expires. Both errors include the
        end of the member's log.
        """
        with self.gateway(timeout_seconds=1.0) as gateway:
            is_ready = gateway.is_serving if self.is_learner else gateway.is_healthy
            self.wait_until(is_ready, deadline_seconds=deadline_seconds)

    def wait_until_serving(self, *, deadline_seconds: float = 30.0) -> None:
        """Wait until the member responds, with or without quorum. Raises the same errors as `wait_until_healthy`."""
        with self.gateway(timeout_seconds=1.0) as gateway:
            self.wait_until(gateway.is_serving, deadline_seconds=deadline_seconds)

    def gateway(self, *, timeout_seconds: float = 5.0) -> EtcdGateway:
        """Return a new client for this member, even if the member is stopped. The caller must close it."""
        return EtcdGateway(port=self.settings.client_port, tls=self._client_tls, timeout_seconds=timeout_seconds)

    def stop(self, *, deadline_seconds: float = 20.0) -> None:
        """Send SIGTERM and wait for the process to exit. Kill it if the deadline expires."""
        if self._process is None or not self._is_child_running:
            with self._find_external_process() as external:
                if external is not None:
                    external.terminate(until=time.monotonic() + deadline_seconds)
            return
        self.resume()  # a paused process cannot handle SIGTERM
        self._process.terminate()
        try:
            self._process.wait(deadline_seconds)
        except subprocess.TimeoutExpired:
            self.kill()

    def pause(self) -> None:
        """Suspend the process to simulate a stalled host. Its sockets stay open, but it does not respond."""
        if self._process is not None and self._is_child_running:
            suspend_process(self._process)

    def resume(self) -> None:
        """Resume the process if it is paused."""
        if self._process is not None:
            self._process.send_signal(signal.SIGCONT)

    def restart(self, *, deadline_seconds: float = 30.0) -> None:
        """Stop, start and wait until the member is healthy again."""
        self.stop()
        self.start()
        self.wait_until_healthy(deadline_seconds=deadline_seconds)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Settings for all members of a cluster. The defaults suit short-lived test clusters.

    `durable` enables fsync, which is etcd's default and prevents data loss in a power failure. If `quota_bytes` is
    None, etcd uses its default of 2 GiB. `flags` are appended to each member's command line.
    """

    size: int = 3
    name_prefix: str = "m"
    durable: bool = False
    quota_bytes: int | None = None
    # Half of etcd's defaults. Elections are faster, and the cluster still tolerates a busy machine.
    heartbeat_milliseconds: int = 50
    election_milliseconds: int = 500
    certificates_valid_for: timedelta = timedelta(days=2)
    flags: tuple[str, ...] = ()

    def command_line(self, binaries: EtcdBinaries) -> tuple[str, ...]:
        """Return the settings as etcd flags, omitting flags that this version does not support."""
        flags = [
            f"--heartbeat-interval={self.heartbeat_milliseconds}",
            f"--election-timeout={self.election_milliseconds}",
        ]
        if not self.durable and binaries.release >= (3, 5):
            flags.append("--unsafe-no-fsync")
        if self.quota_bytes is not None:
            flags.append(f"--quota-backend-bytes={self.quota_bytes}")
        return (*flags, *self.flags)


class LocalCluster(local_cluster.LocalCluster):
    """A context manager that starts a cluster, waits until it is healthy, and kills it on exit."""

    members: list[EtcdProcess]

    def __init__(self, directory: Path, *, binaries: EtcdBinaries, settings: ClusterSettings | None = None) -> None:
        self.binaries = binaries
        self.settings = settings or ClusterSettings()
        super().__init__(
            directory,
            etcd=binaries.etcd,
            flags=self.settings.command_line(binaries),
            names=[f"{self.settings.name_prefix}{number}" for number in range(1, self.settings.size + 1)],
            valid_for=self.settings.certificates_valid_for,
        )

    def member(self, name: str) -> EtcdProcess:
        return super().member(name)

    def bootstrap(self, *, deadline_seconds: float = 60.0) -> None:
        """Start all members for the first time, and wait until each is healthy and reports a cluster version.

        A new cluster can be healthy for several seconds before its leader sets the cluster version. A member that
        joins during that time exits with "incompatible with current running cluster".
        """
        super().bootstrap(deadline_seconds=deadline_seconds)
        for member in self.members:
            with member.gateway(timeout_seconds=1.0) as gateway:
                member.wait_until(gateway.has_cluster_version, deadline_seconds=deadline_seconds)

    def gateway(self) -> EtcdGateway:
        """Return a client for the first running member, or raise MemberUnreachable. The caller must close it."""
        for member in self.members:
            if member.is_running:
                return member.gateway()
        raise MemberUnreachable("no member of the local cluster is running", subject=str(self.directory))

    def start(self, *, deadline_seconds: float = 60.0) -> None:
        """Start all stopped members, and wait until all members are healthy."""
        for member in self.members:
            member.start()
        self.wait_until_healthy(deadline_seconds=deadline_seconds)

    def wait_until_healthy(self, *, deadline_seconds: float = 60.0) -> None:
        """Wait until all members are healthy. The deadline applies to each member separately."""
        for member in self.members:
            member.wait_until_healthy(deadline_seconds=deadline_seconds)

    def stop(self) -> None:
        """Stop the members gracefully, one at a time."""
        for member in self.members:
            member.stop()

    def add_learner(self, name: str = "learner", *, deadline_seconds: float = 60.0) -> EtcdProcess:
        """Add and start a learner, and return it after it responds."""
        [client_port, peer_port] = free_ports(2)
        peer_urls = {member.name: member.settings.peer_url for member in self.members}
        learner = self._make_process(self._make_settings(name, client_port, peer_port))
        self.register_learner(learner.settings.peer_url, deadline_seconds=deadline_seconds)
        learner.settings = replace(
            learner.settings,
            initial_cluster={**peer_urls, name: learner.settings.peer_url},
            joins_existing=True,
        )
        learner.is_learner = True
        self._wait_until_known(learner.settings.peer_url, deadline_seconds=deadline_seconds)
        self.members.append(learner)
        # A joining member exits if its peers respond too slowly. Restart it, as a process supervisor would.
        for is_last_attempt in (False, False, True):
            learner.start()
            try:
                learner.wait_until_healthy(deadline_seconds=deadline_seconds)
                break
            except MemberUnreachable:
                if is_last_attempt:
                    raise
        return learner

    def register_learner(self, peer_url: str, *, deadline_seconds: float = 60.0) -> None:
        """Add the learner to the member list, retrying until the cluster accepts the request.

        etcd rejects the request until all members have been connected for 5 s (server.go, HealthInterval). A request
        that an election interrupted may have taken effect, in which case the retry fails because the member exists.
        A request that is forwarded to a leader that was just removed gets no response.
        """
        deadline = time.monotonic() + deadline_seconds
        was_interrupted = False
        with self.gateway() as gateway:
            while True:
                try:
                    gateway.call("/v3/cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})
                except EtcdError as error:
                    if was_interrupted and _PEER_URL_EXISTS in error.message:
                        return
                    was_interrupted |= is_transient_error(error)
                    can_retry = is_transient_error(error) or "unhealthy cluster" in error.message
                    if not can_retry or time.monotonic() >= deadline:
                        raise
                    time.sleep(_MEMBER_ADD_RETRY_SECONDS)
                else:
                    return

    def _wait_until_known(self, peer_url: str, *, deadline_seconds: float) -> None:
        """Wait until every running voter has the peer URL in its local member list.

        A joining member can query any voter. If that voter has not applied the change yet, the new member exits with
        "member count is unequal" (server/etcdserver/bootstrap.go).
        """
        for member in self.members:
            if member.is_running and not member.is_learner:
                with member.gateway(timeout_seconds=1.0) as gateway:
                    member.wait_until(lambda: _has_peer(gateway, peer_url), deadline_seconds=deadline_seconds)

    def _make_process(self, settings: LocalMemberSettings) -> EtcdProcess:
        log = self.directory / f"{settings.name}.log"
        return EtcdProcess(settings, binaries=self.binaries, log=log, client_tls=self.client_tls)


def _has_peer(gateway: EtcdGateway, peer_url: str) -> bool:
    """Return whether the member's local (not linearizable) member list contains the peer URL."""
    try:
        response = gateway.call("/v3/cluster/member/list", {})
    except EtcdError:
        return False
    return any(peer_url in member.get("peerURLs", ()) for member in response.get("members", ()))
