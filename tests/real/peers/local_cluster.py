"""The cluster of `etcd-dr demo` for tests: with settings, learners, members that stand still, and a way to ask them over HTTP.

- Stopping waits for the process itself, not for its port: etcd lets go of its peers slowly, and a successor that comes
  too early meets the old member.
- `/health`, `/version` and the JSON gateway under `/v3` need the standard library alone. Keys and values are bytes here and
  base64 on the wire (etcd's api-grpc-gateway documentation); 64-bit numbers are text there, and callers convert what they
  use.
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

from etcd_dr.adapters import local_cluster
from etcd_dr.adapters.etcd_programs import InstalledPrograms, tool_directories_from_environment
from etcd_dr.adapters.local_cluster import LocalMemberSettings
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.member_probe import translate_http_errors
from etcd_dr.adapters.programs import free_ports
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, ToolMissing
from fakes.loopback import client_tls


@dataclass(frozen=True, slots=True)
class EtcdBinaries:
    """The programs of one version. `etcdutl` came with 3.5; where it is missing, etcdctl does its work."""

    version: str
    etcd: Path
    etcdctl: Path
    etcdutl: Path | None

    @property
    def release(self) -> tuple[int, ...]:
        """The version as numbers, for comparing: (3, 5, 30). What follows a `-` or `+` is not looked at."""
        plain = self.version.replace("+", "-").partition("-")[0]
        return tuple(int(part) for part in plain.split(".") if part.isdigit())


def find_etcd_binaries(environ: Mapping[str, str]) -> tuple[EtcdBinaries, ...]:
    """Return every etcd at hand, oldest version first: of the directories that the environment names, `.tools`, and PATH."""
    tools = environ.get("ETCD_DR_TOOLS_DIR") or ".tools"
    places = [path.absolute() for path in tool_directories_from_environment({**environ, "ETCD_DR_TOOLS_DIR": tools})]
    found = InstalledPrograms(places, search_path=environ.get("PATH", "")).find("etcd")
    beside = {each: [each.path.with_name(name) for name in ("etcdctl", "etcdutl")] for each in found}
    return tuple(
        EtcdBinaries(str(each.version), each.path, etcdctl, etcdutl if etcdutl.exists() else None)
        for each, (etcdctl, etcdutl) in beside.items()
        if etcdctl.exists()
    )


def preferred_etcd_binaries(environ: Mapping[str, str]) -> EtcdBinaries:
    """Return the one to use when no version was asked for: the newest 3.5, which most clusters run, else the newest.

    Raises ToolMissing when no etcd is at hand.
    """
    found = find_etcd_binaries(environ)
    if not found:
        raise ToolMissing(
            "no etcd program was found",
            subject="etcd",
            next_step="Fetch one into .tools with: make tools (or put etcd and etcdctl on PATH)",
        )
    return max(found, key=lambda binaries: (binaries.release[:2] == (3, 5), binaries.release))


_PASSES = (503, 504)
"""What the gateway makes of gRPC's Unavailable and DeadlineExceeded: etcd's words for an election (rpctypes, error.go)."""
_DROPPED = "raft proposal dropped"
"""Raft's own words for a write in the instant without a leader, which etcd passes on as an unknown error (raft.go)."""
_BETWEEN_TRIES_SECONDS = 0.05
_ASK_EVERY_SECONDS = 0.25
_EXISTS = "Peer URLs already exists"


def stand_still(process: subprocess.Popen[bytes]) -> None:
    """Stop a child in its tracks (SIGSTOP), and return once all of its threads stand, or it has ended.

    Its sockets stay open, the kernel goes on to take connections, and nothing answers. SIGCONT lets it go on.
    """
    process.send_signal(signal.SIGSTOP)
    # The signal is only sent by now; a thread on another processor may still answer one more call.
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class EtcdGateway:
    """A connection to one member, opened when needed and anew after a failure; not for several threads at once.

    `timeout_seconds` bounds each step of a call, not the whole of it.
    """

    def __init__(self, *, port: int, tls: TlsFiles, timeout_seconds: float = 5.0) -> None:
        self.endpoint = f"https://127.0.0.1:{port}"
        self._port = port
        self._tls = tls
        self._timeout_seconds = timeout_seconds
        self._connection: http.client.HTTPSConnection | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection; the next call opens another. Safe to call twice."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def is_serving(self) -> bool:
        """Whether the member answers at all; true of learners too, and of a member whose cluster lost quorum."""
        return self._answers_well("/version")

    def is_healthy(self) -> bool:
        """Whether the member reads with quorum and has no alarm."""
        return self._answers_well("/health")

    def has_cluster_version(self) -> bool:
        """Return whether the member reports a cluster version. A new cluster reports `not_decided` at first."""
        try:
            status, content = self._request("GET", "/version", None)
        except EtcdError:
            return False
        return status == 200 and json.loads(content)["etcdcluster"] != "not_decided"

    def call(self, path: str, body: Mapping[str, object]) -> dict[str, Any]:
        """POST to the gateway, as in `call("/v3/kv/put", {...})`, and return the answer.

        Raises MemberUnreachable, MemberTimeout, TlsRefused, or EtcdError with etcd's own words when it refuses.
        """
        status, content = self._request("POST", path, json.dumps(body).encode())
        answer: dict[str, Any] = json.loads(content)
        if status != 200:
            message = str(answer.get("message") or answer.get("error") or answer)
            raise EtcdError(message, subject=self.endpoint, context={"path": path, "status": status})
        return answer

    def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision that it got."""
        answer = self.call("/v3/kv/put", {"key": encoded(key), "value": encoded(value), "lease": str(lease)})
        return revision_of(answer)

    def put_through(self, key: bytes, value: bytes, *, deadline_seconds: float = 60.0) -> int:
        """Write one key, again where an election lost it, and return the revision that it got last.

        A leader that a busy machine held up for half a second is replaced, and what was proposed to it is lost.
        """
        body = {"key": encoded(key), "value": encoded(value)}
        return revision_of(self.call_through("/v3/kv/put", body, deadline_seconds=deadline_seconds))

    def call_through(self, path: str, body: Mapping[str, object], *, deadline_seconds: float = 60.0) -> dict[str, Any]:
        """Call as `call` does, again where an election cut it off: for what may be done twice."""
        ends = time.monotonic() + deadline_seconds
        while True:
            try:
                return self.call(path, body)
            except EtcdError as failure:
                if not may_pass(failure) or time.monotonic() >= ends:
                    raise
                time.sleep(_BETWEEN_TRIES_SECONDS)

    def _answers_well(self, path: str) -> bool:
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
                answer = connection.getresponse()
                return answer.status, answer.read()
        except EtcdError as error:
            self.close()
            if isinstance(error.__cause__, http.client.HTTPException):  # it ended in the middle of its answer
                raise MemberUnreachable(error.message, subject=self.endpoint) from error
            raise

    def _connect(self) -> http.client.HTTPSConnection:
        self._connection = http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=self._timeout_seconds, context=client_tls(self._tls)
        )
        return self._connection


def may_pass(failure: EtcdError) -> bool:
    """Return whether another member, or the same one a moment later, will do what was asked."""
    is_election = failure.context.get("status") in _PASSES or failure.message == _DROPPED
    return is_election or isinstance(failure, MemberUnreachable | MemberTimeout)


def encoded(data: bytes) -> str:
    """Return bytes as the gateway wants them."""
    return base64.b64encode(data).decode()


def revision_of(answer: Mapping[str, Any]) -> int:
    """Return the revision in an answer's header."""
    return int(answer["header"]["revision"])


class EtcdProcess(local_cluster.EtcdProcess):
    """A member of the tests' own clusters."""

    is_learner = False

    def __init__(self, settings: LocalMemberSettings, *, binaries: EtcdBinaries, **more: Any) -> None:
        super().__init__(settings, etcd=binaries.etcd, **more)
        self._binaries = binaries

    @property
    def binaries(self) -> EtcdBinaries:
        """The release that it is started with."""
        return self._binaries

    @binaries.setter
    def binaries(self, binaries: EtcdBinaries) -> None:
        self._binaries, self.etcd = binaries, binaries.etcd

    def _make_error(self, kind: type[EtcdError], message: str) -> EtcdError:
        failure = super()._make_error(kind, message)
        failure.add_note(str(failure.context["log"]))  # the test's report has it then
        return failure

    def wait_until_healthy(self, *, deadline_seconds: float = 30.0) -> None:
        """Return when the member reads with quorum; for a learner, which may not, when it answers at all.

        Raises MemberUnreachable when the process ends first, and MemberTimeout when the deadline passes; both carry
        the end of its log.
        """
        with self.gateway(timeout_seconds=1.0) as gateway:
            is_ready = gateway.is_serving if self.is_learner else gateway.is_healthy
            self.wait_until(is_ready, deadline_seconds=deadline_seconds)

    def wait_until_serving(self, *, deadline_seconds: float = 30.0) -> None:
        """Return when the member answers at all, with or without quorum. Raises as `wait_until_healthy` does."""
        with self.gateway(timeout_seconds=1.0) as gateway:
            self.wait_until(gateway.is_serving, deadline_seconds=deadline_seconds)

    def gateway(self, *, timeout_seconds: float = 5.0) -> EtcdGateway:
        """Return a new way to speak to this member, whether it runs or not; the caller closes it."""
        return EtcdGateway(port=self.settings.client_port, tls=self._client_tls, timeout_seconds=timeout_seconds)

    def stop(self, *, deadline_seconds: float = 20.0) -> None:
        """Ask the process to end (SIGTERM), wait for it, and kill it when the deadline passes."""
        if self._process is None or not self._is_child_running:
            with self._find_external_process() as other:
                if other is not None:
                    other.terminate(until=time.monotonic() + deadline_seconds)
            return
        self.resume()  # a paused process would never see the request
        self._process.terminate()
        try:
            self._process.wait(deadline_seconds)
        except subprocess.TimeoutExpired:
            self.kill()

    def pause(self) -> None:
        """Stand the process still (SIGSTOP): its sockets stay open and nothing answers, as on a stalled host."""
        if self._process is not None and self._is_child_running:
            stand_still(self._process)

    def resume(self) -> None:
        """Let a paused process go on. No-op when it is not paused."""
        if self._process is not None:
            self._process.send_signal(signal.SIGCONT)

    def restart(self, *, deadline_seconds: float = 30.0) -> None:
        """Stop, start and wait until the member is healthy again."""
        self.stop()
        self.start()
        self.wait_until_healthy(deadline_seconds=deadline_seconds)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """What the members of a cluster have in common. The defaults are for clusters that live for minutes.

    `durable` waits for the disk at every write, as etcd does by default; without it a power cut may lose data.
    `quota_bytes` None is etcd's own 2 GiB. `flags` are etcd's, added last on every command line.
    """

    size: int = 3
    name_prefix: str = "m"
    durable: bool = False
    quota_bytes: int | None = None
    # A tenth of a second and a second are etcd's own; half of that elects sooner and still stands a busy machine.
    heartbeat_milliseconds: int = 50
    election_milliseconds: int = 500
    certificates_valid_for: timedelta = timedelta(days=2)
    flags: tuple[str, ...] = ()

    def command_line(self, binaries: EtcdBinaries) -> tuple[str, ...]:
        """Return these settings as etcd's flags, as far as this version knows them."""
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
    """A running cluster; `with LocalCluster(...) as cluster:` starts it healthy and kills it at the end."""

    members: list[EtcdProcess]

    def __init__(self, directory: Path, *, binaries: EtcdBinaries, settings: ClusterSettings | None = None) -> None:
        self.binaries, self.settings = binaries, settings or ClusterSettings()
        super().__init__(
            directory,
            etcd=binaries.etcd,
            flags=self.settings.command_line(binaries),
            names=[f"{self.settings.name_prefix}{number}" for number in range(1, self.settings.size + 1)],
            valid_for=self.settings.certificates_valid_for,
        )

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
        """Return a way to speak to the first member that runs; the caller closes it. MemberUnreachable if none runs."""
        for member in self.members:
            if member.is_running:
                return member.gateway()
        raise MemberUnreachable("no member of the local cluster runs", subject=str(self.directory))

    def start(self) -> None:
        """Start every member that does not run."""
        for member in self.members:
            member.start()

    def wait_until_healthy(self, *, deadline_seconds: float = 60.0) -> None:
        """Wait for each member in turn; the deadline is for each."""
        for member in self.members:
            member.wait_until_healthy(deadline_seconds=deadline_seconds)

    def stop(self) -> None:
        """Stop every member as an administrator would, one after the other."""
        for member in self.members:
            member.stop()

    def add_learner(self, name: str = "learner", *, deadline_seconds: float = 60.0) -> EtcdProcess:
        """Add a member that does not vote, start it, and return it once it serves."""
        [client_port, peer_port] = free_ports(2)
        known = {member.name: member.settings.peer_url for member in self.members}
        learner = self._make_process(self._make_settings(name, client_port, peer_port))
        self._register_learner(learner.settings.peer_url, deadline_seconds=deadline_seconds)
        learner.settings = replace(
            learner.settings,
            initial_cluster={**known, name: learner.settings.peer_url},
            joins_existing=True,
        )
        learner.is_learner = True
        self._wait_until_known(learner.settings.peer_url, deadline_seconds=deadline_seconds)
        self.members.append(learner)
        # One that joins ends where its peers answer too late, and a supervisor starts it again.
        for is_last in (False, False, True):
            learner.start()
            try:
                learner.wait_until_healthy(deadline_seconds=deadline_seconds)
                break
            except MemberUnreachable:
                if is_last:
                    raise
        return learner

    def _register_learner(self, peer_url: str, *, deadline_seconds: float) -> None:
        """Ask until the cluster agrees: it refuses until all members were connected for 5 s (server.go, HealthInterval).

        A call that an election cut off may have been carried out; then the next one is refused because the member exists.
        """
        deadline, was_cut_off = time.monotonic() + deadline_seconds, False
        with self.gateway() as gateway:
            while True:
                try:
                    gateway.call("/v3/cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})
                except EtcdError as refusal:
                    if was_cut_off and _EXISTS in refusal.message:
                        return
                    was_cut_off |= may_pass(refusal)
                    is_passing = may_pass(refusal) or "unhealthy cluster" in refusal.message
                    if not is_passing or time.monotonic() >= deadline:
                        raise
                    time.sleep(_ASK_EVERY_SECONDS)
                else:
                    return

    def _wait_until_known(self, peer_url: str, *, deadline_seconds: float) -> None:
        """Return once every voter that runs has this member in its own list.

        One that joins asks any of them, and ends where that one has not applied its addition yet ("member count is
        unequal", server/etcdserver/bootstrap.go).
        """
        for member in self.members:
            if member.is_running and not member.is_learner:
                with member.gateway(timeout_seconds=1.0) as gateway:
                    member.wait_until(lambda: _lists(gateway, peer_url), deadline_seconds=deadline_seconds)

    def _make_process(self, settings: LocalMemberSettings) -> EtcdProcess:
        log = self.directory / f"{settings.name}.log"
        return EtcdProcess(settings, binaries=self.binaries, log=log, client_tls=self.client_tls)


def _lists(gateway: EtcdGateway, peer_url: str) -> bool:
    """Return whether a member's own list has this peer URL; without `linearizable` it is its own."""
    try:
        answer = gateway.call("/v3/cluster/member/list", {})
    except EtcdError:
        return False
    return any(peer_url in member.get("peerURLs", ()) for member in answer.get("members", ()))
