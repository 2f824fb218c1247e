"""One member's connection: how one is found that is answered on, its login, and what every call over it has in common.

One address may lead to several members: a load balancer, a Kubernetes Service, a name with several addresses. Where one
of them is down, the next connection leads to another one:
- A connection that fails at once is followed by the next, up to three. For a single member that is down this takes
  milliseconds more.
- One that is silent goes on, and others begin beside it: the first that is answered counts. All of them together have
  the time that one attempt to connect may take.
- A certificate that is refused, on either side, is no reason to try again, nor is anything that etcd says.
- What is asked is gRPC's own health check, which etcd answers without a login, its database or a quorum. Whatever the
  answer is, there is somebody.
- Any thread may close a channel at any time. gRPC answers that with an error, except while calls are being registered
  with the channel: then the process crashes. So a channel comes with all its calls, before another thread can reach it.

gRPC has no switch for `--insecure-skip-tls-verify`. To trust exactly the certificate that the member shows is not
enough: gRPC still refuses it when it has expired, has no name, or is not good for servers. So gRPC speaks without TLS
to a socket of this process, and the standard library's `ssl` does the rest of the way:
- The socket has an abstract address that the kernel chooses: it is no file, and ends with the process.
- Our client certificate speaks for whoever gets in there, so only this process does.
- gRPC takes no connection that is open already, either. So the same relay leads into a tunnel, with TLS or without.

A connection can be pinned to one member, for requests that must not reach another member:
- gRPC reconnects silently, and the responses to Defragment and Snapshot contain no member ID. Therefore each channel of a
  pinned connection goes through its own socket of the relay, which accepts only one connection.
- Status is requested on each new channel before any other request. If another member responds, the channel is replaced.
- A gRPC proxy selects a member for each request, so no connection through it can be pinned.

What every call has in common:
- Nothing is retried, with two exceptions that no caller could make, both within the same deadline: a call that was
  refused because its token went stale logs in again, and a question whose connection broke is asked over a new one. An
  address may lead to another member then, which the ids in the answers tell.
- With a user name and a password, a token is asked for with the first call and kept for the connection. etcd's simple
  tokens expire after 5 minutes without use and when a member restarts. Where authentication is off, calls carry none.
- A learner takes no login, and knows the tokens that voters gave: it is shown one of those.
- Logging in goes through raft: without quorum there is no token. A client certificate whose common name is the user
  needs none (etcd: `--client-cert-auth`), and is the better choice for a backup that must work in a disaster.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import ssl
import struct
import threading
from asyncio import StreamReader, StreamWriter
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

import grpc
import grpc.experimental
from google.protobuf.message_factory import GetMessageClass

from etcd_dr import __version__
from etcd_dr.adapters.connections import (
    Endpoint,
    TlsMaterial,
    as_now,
    locate,
    password_of,
    read_tls_material,
    trusting_context,
)
from etcd_dr.adapters.etcd.failures import (
    behind_proxy,
    explain_connection,
    is_auth_off,
    is_connection_failure,
    is_for_voters,
    is_from_grpc_proxy,
    is_out_of_time,
    is_stale_token,
    is_tls_failure,
    translate,
    wrong_member,
)
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.text import host_and_port
from etcd_dr.errors import AccessDenied, EtcdDrError, EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock

_CONNECTIONS = 3
# A load balancer that selects one of five members at random misses a given member 32 times in 0.08% of all cases.
_PINNING_ATTEMPTS = 32
# A service mesh can balance the requests of one connection. It shows only if consecutive responses differ.
_IDENTITY_CHECKS = 4
_PIECE_BYTES = 256 << 10
_CREDENTIALS = struct.Struct("3i")  # unix(7), SO_PEERCRED: the other side's process, user and group
Metadata = tuple[tuple[str, str], ...]
PROBE_KEY = b"health"
"""The key that `etcdctl endpoint health` reads as well, so that a role made for that serves here too."""
EVERY_KEY = b"\0"
"""etcd's name for "everything from here on" (etcd: clientv3, WithFromKey)."""
_QUESTIONS = frozenset({"Status", "MemberList", "HashKV", "Range"})
"""Calls that may be made twice, because they change nothing."""
# A diagnosis is worth a moment even where the deadline is almost used up, and never more than this.
_SHORTEST_DIAGNOSIS_SECONDS = 0.5
_LONGEST_DIAGNOSIS_SECONDS = 3.0
# A snapshot comes in messages of 32 KiB (etcd: maintenance.go, Snapshot) and every other answer is smaller. What is
# larger than this is not etcd, or not meant for us, and would only cost memory.
MAX_MESSAGE_BYTES = 4 << 20
_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.primary_user_agent", f"etcd-dr/{__version__}"),
    # Channels would otherwise share connections and their back-off, so that one failure answered for a later
    # connection with other certificates.
    ("grpc.use_local_subchannel_pool", 1),
    # etcdctl does not go through https_proxy either; a proxy between us and a member only adds failures.
    ("grpc.enable_http_proxy", 0),
    # No TXT look-ups for a service configuration, and no retries behind the caller's back.
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 3000),
    # etcd refuses clients that test a connection more often than every 5 s (--grpc-keepalive-min-time).
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5000),
    # A stream that stands still must go on being tested, not only twice.
    ("grpc.http2.max_pings_without_data", 0),
    # Left to itself gRPC reads some 40 MB of a snapshot ahead of a busy consumer. 4 MiB fill a line of 80 MB/s
    # over 50 ms.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
    # The thread that iterates a stream reads it, too, instead of waiting for another one to hand over each of
    # 40,000 messages: 3 to 5 s of processor time instead of 5.4 s for receiving 1.3 GB (one run each).
    (grpc.experimental.ChannelOptions.SingleThreadedUnaryStream, 1),
]


class MemberChannel:
    """A channel with all of etcd's calls over it, by name. A call over a channel that was closed raises ValueError.

    The answers of a watch stay the bytes that they are: see `changes`. It sends one request, so the thread that
    iterates its answers can read them. `OpenWatch` is the same with our side left open, without which etcd's gRPC proxy
    ends it.
    """

    def __init__(self, channel: grpc.Channel) -> None:
        self.greet = channel.unary_unary("/grpc.health.v1.Health/Check")
        self.close = channel.close
        self.is_proxy = False
        self.verified_member_id: int | None = None
        self.calls: dict[str, Any] = {}
        for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                begin = channel.unary_stream if method.server_streaming else channel.unary_unary
                parse = None if method.name == "Watch" else GetMessageClass(method.output_type).FromString
                encode = GetMessageClass(method.input_type).SerializeToString
                self.calls[method.name] = begin(f"/{service.full_name}/{method.name}", encode, parse)
        encode = rpc_pb2.WatchRequest.SerializeToString
        self.calls["OpenWatch"] = channel.stream_stream("/etcdserverpb.Watch/Watch", encode)


class Dialler:
    """Opens channels to one address, and owns all of them. `open_channel` returns a new one that shares nothing."""

    def __init__(
        self, open_channel: Callable[[], grpc.Channel], *, dial_seconds: float, monotonic: Callable[[], float]
    ) -> None:
        self._open_channel = open_channel
        self._dial_seconds = dial_seconds
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._channels: set[MemberChannel] = set()
        self._is_closed = False

    def dial(self, seconds: float) -> MemberChannel:
        """Return a channel that was answered on. `seconds` are left for it. Raises grpc.RpcError, the first failure."""
        first_failure: grpc.RpcError | None = None
        for _ in range(_CONNECTIONS):
            channel = self._open()
            try:
                channel.greet(b"", timeout=min(seconds, self._dial_seconds / _CONNECTIONS))
            except grpc.RpcError as failure:
                if is_out_of_time(failure):
                    return self._race(channel, seconds)
                if not is_connection_failure(failure):
                    channel.is_proxy = is_from_grpc_proxy(failure)
                    return channel
                self.drop(channel)
                first_failure = first_failure or failure
                if is_tls_failure(failure):
                    break
            else:
                return channel
        raise first_failure or AssertionError("no connection was attempted")

    def drop(self, channel: MemberChannel) -> None:
        """Close a channel that is of no use any more. Safe to call twice."""
        with self._lock:
            self._channels.discard(channel)
        channel.close()

    def close(self) -> None:
        """Close every channel, and wake who waits for one. Safe to call twice."""
        with self._lock:
            self._is_closed = True
            channels = self._channels
            self._channels = set()
        for channel in channels:
            channel.close()

    def _open(self) -> MemberChannel:
        """Raises ValueError after `close`, as gRPC does."""
        with self._lock:
            if self._is_closed:
                raise ValueError("the connection was closed")
            channel = MemberChannel(self._open_channel())
            self._channels.add(channel)
            return channel

    def _race(self, silent: MemberChannel, seconds: float) -> MemberChannel:
        """Return the first channel that is answered on: the silent one, or others that begin beside it.

        The silent one's failure ends it: then the time for connecting is over.
        """
        pause = self._dial_seconds / _CONNECTIONS
        ends = self._monotonic() + seconds - min(seconds, pause)
        over: SimpleQueue[tuple[MemberChannel, Any]] = SimpleQueue()
        running: set[MemberChannel] = set()

        def greet(channel: MemberChannel) -> None:
            running.add(channel)
            call = channel.greet.future(b"", timeout=max(0.0, ends - self._monotonic()))
            call.add_done_callback(lambda done: over.put((channel, done)))

        greet(silent)
        begun = 1
        while True:
            if begun < _CONNECTIONS:
                greet(self._open())
                begun += 1
            try:
                channel, call = over.get(timeout=pause if begun < _CONNECTIONS else None)
            except Empty:
                continue
            running.discard(channel)
            if call.code() is grpc.StatusCode.OK or not (is_connection_failure(call) or is_out_of_time(call)):
                for other in running:
                    self.drop(other)
                channel.is_proxy = is_from_grpc_proxy(call)
                return channel
            if channel is silent:
                for other in (channel, *running):
                    self.drop(other)
                raise call
            self.drop(channel)


class TlsRelay:
    """Connects to the member for each connection that comes in on one of its sockets, until `close`.

    `context` None: without TLS. `name` is looked for in the certificate in place of the host.
    """

    def __init__(
        self, endpoint: Endpoint, context: ssl.SSLContext | None, *, name: str | None = None, dial_seconds: float
    ) -> None:
        self._endpoint = endpoint
        self._name = (name or endpoint.host) if context is not None else None
        self._context = context
        self._dial_seconds = dial_seconds
        self._listeners: list[socket.socket] = []
        self._connection_numbers = itertools.count()
        self._loop = LoopThread(f"relay {endpoint.address}")

    def listen(self, *, is_single_use: bool = False) -> str:
        """Open a socket and return its gRPC target. A single-use socket rejects every connection after the first.

        Raises ValueError after `close`, as gRPC does.
        """
        listener = socket.socket(socket.AF_UNIX)
        listener.bind("")
        listener.listen()
        target = f"unix-abstract:{listener.getsockname()[1:].decode()}"
        self._listeners.append(listener)
        try:
            self._loop.submit(self._serve(listener, is_single_use=is_single_use))
        except LoopClosed as error:
            listener.close()
            raise ValueError("the relay was closed") from error
        return target

    def close(self) -> None:
        """End every connection. Safe to call twice."""
        self._loop.stop()
        for listener in self._listeners:
            listener.close()

    async def _serve(self, listener: socket.socket, *, is_single_use: bool) -> None:
        is_used = False

        async def accept(near: StreamReader, to_near: StreamWriter) -> None:
            nonlocal is_used
            peer = to_near.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            if _CREDENTIALS.unpack(peer)[0] != os.getpid() or (is_single_use and is_used):
                to_near.transport.abort()
                return
            is_used = True
            await self._carry(near, to_near)

        await asyncio.start_unix_server(accept, sock=listener)

    async def _connect(self) -> tuple[StreamReader, StreamWriter]:
        """Connect to the endpoint. If its name has several addresses, each connection starts with the next address."""
        place = self._endpoint
        connect = partial(asyncio.open_connection, ssl=self._context, server_hostname=self._name, limit=_PIECE_BYTES)
        if place.tunnel is not None:
            tunnel_socket = place.tunnel.open(self._dial_seconds)
            return await asyncio.wait_for(connect(sock=tunnel_socket), self._dial_seconds)
        async with asyncio.timeout(self._dial_seconds):
            loop = asyncio.get_running_loop()
            records = await loop.getaddrinfo(place.alias or place.host, place.port, type=socket.SOCK_STREAM)
            addresses = deque(sorted({str(record[4][0]) for record in records}))
            addresses.rotate(-next(self._connection_numbers))
            while len(addresses) > 1:
                with suppress(OSError):
                    return await connect(addresses.popleft(), place.port)
            return await connect(addresses[0], place.port)

    async def _carry(self, near: StreamReader, to_near: StreamWriter) -> None:
        """Carry one connection until a side ends it; why it failed is found out by `why_not`."""
        to_far: StreamWriter | None = None
        ways: list[asyncio.Future[None]] = []
        try:
            far, to_far = await self._connect()
            ways += [asyncio.ensure_future(_copy(near, to_far)), asyncio.ensure_future(_copy(far, to_near))]
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            to_near.close()
            await to_near.wait_closed()  # what the member said last may still be on its way
        except OSError:
            pass
        finally:
            for each in ways:
                each.cancel()
            for side in (to_near, to_far):
                if side is not None:
                    side.transport.abort()


async def _copy(source: StreamReader, target: StreamWriter) -> None:
    while piece := await source.read(_PIECE_BYTES):
        target.write(piece)
        await target.drain()


def _needs_relay(endpoint: Endpoint, material: TlsMaterial | None) -> bool:
    """Return whether gRPC cannot make the connection itself. In that case the relay also handles TLS."""
    return endpoint.tunnel is not None or (material is not None and material.trusts_anyone)


def open_channel(
    endpoint: Endpoint,
    material: TlsMaterial | None,
    relay_target: str | None,
    dial_seconds: float,
    max_message_bytes: int,
) -> grpc.Channel:
    """Return a channel that connects on its first call. `material` is None for a plain `http://` endpoint.

    If `relay_target` is set, the channel connects to that socket instead of the endpoint. The caller closes the channel.
    """
    target = relay_target or f"dns:///{host_and_port(endpoint.alias or endpoint.host, endpoint.port)}"
    # In gRPC this is also the longest time that one attempt to connect may take; it is a C int.
    options = [
        *_OPTIONS,
        ("grpc.min_reconnect_backoff_ms", min(round(1000 * dial_seconds), 2**31 - 1)),
        ("grpc.max_receive_message_length", max_message_bytes),
    ]
    if relay_target is not None and (material is None or _needs_relay(endpoint, material)):
        # What gRPC says over TLS: Go's HTTP/2 server forgets the client certificate of a request whose scheme is http
        # (golang.org/x/net/http2, server.go, newWriterAndRequestNoBody).
        said = [
            ("grpc.http2_scheme", "http" if material is None else "https"),
            ("grpc.default_authority", endpoint.address),
        ]
        return grpc.insecure_channel(target, options=[*options, *said])
    if material is None:
        return grpc.insecure_channel(target, options=options)
    identity = material.identity
    name = material.expected_name or (endpoint.host if endpoint.alias or relay_target else None)
    credentials = grpc.ssl_channel_credentials(
        root_certificates=material.ca_pem,
        private_key=None if identity is None else identity.key_pem,
        certificate_chain=None if identity is None else identity.certificate_pem,
    )
    expected = [] if name is None else [("grpc.ssl_target_name_override", name)]
    return grpc.secure_channel(target, credentials, options=[*options, *expected])


class Deadline:
    """A number of seconds that began to run when this was made."""

    def __init__(self, seconds: float, *, monotonic: Callable[[], float]) -> None:
        self.seconds = seconds
        self._monotonic = monotonic
        self._ends_at = monotonic() + seconds

    @property
    def left(self) -> float:
        """The seconds that are left, never below zero."""
        return max(0.0, self._ends_at - self._monotonic())


class _Waited(grpc.RpcError):  # type: ignore[misc]  # gRPC has no types
    """The deadline passed while another thread was still looking for a connection."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.DEADLINE_EXCEEDED

    def details(self) -> str:
        return ""


class MemberConnection:
    """A connection to one member, made by the first call and owned by this; safe for several threads.

    `log_in_elsewhere` does so at a voter, and returns None where none answers. Raises ConfigError for
    the endpoint or a file, and MemberNotAsked.
    """

    def __init__(
        self,
        section: EtcdSection,
        endpoint: str,
        *,
        clock: Clock,
        log_in_elsewhere: Callable[[Deadline], Metadata | None] = lambda _: None,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
    ) -> None:
        self.endpoint = endpoint
        self.monotonic = clock.monotonic
        self._now = clock.now
        self.is_closed = False
        section, self._place = as_now(section), locate(section, endpoint)
        self._material = material = read_tls_material(section) if self._place.uses_tls else None
        self._login = None
        if section.username is not None:
            self._login = rpc_pb2.AuthenticateRequest(name=section.username, password=password_of(section))
        self._log_in_elsewhere = log_in_elsewhere
        self._dial_seconds = dial_seconds = section.dial_timeout.total_seconds()
        self._max_message_bytes = max_message_bytes
        context = None
        if material is not None and _needs_relay(self._place, material):
            context = trusting_context(material, protocols=("h2",))
        self._relay = TlsRelay(self._place, context, name=section.server_name, dial_seconds=dial_seconds)
        self._dialler = Dialler(self._open_channel, dial_seconds=dial_seconds, monotonic=self.monotonic)
        self._pinned_member_id: int | None = None
        self._pinning = threading.Lock()
        self._dialling = threading.Lock()
        self._channel: MemberChannel | None = None
        self._failures: list[grpc.RpcError] = []
        self._metadata: Metadata | None = None
        self._lock = threading.Lock()

    @property
    def is_proxy(self) -> bool:
        """Whether the current channel leads to etcd's gRPC proxy."""
        channel = self._channel
        return channel is not None and channel.is_proxy

    def pin(self, member_id: int | None) -> None:
        """Send all later requests to this member only, or to any member for None. A change cancels running requests."""
        with self._dialling:
            if self._pinned_member_id == member_id:
                return
            self._pinned_member_id = member_id
            channel = self._channel
            self._channel = None
        if channel is not None:
            self._dialler.drop(channel)

    def ask(self, call: str, request: Any, deadline_seconds: float) -> Any:
        """Return the answer to one call, which errors name; all of them are ours."""
        deadline = Deadline(deadline_seconds, monotonic=self.monotonic)
        try:
            response = self._send(call, request, deadline)
        except grpc.RpcError as error:
            raise self.explain(error, call=call, deadline=deadline) from error
        except ValueError as error:
            # What gRPC raises for a closed channel; requests are built and checked before they come here.
            raise self.closed(call) from error
        if call in _QUESTIONS and self._pinned_member_id not in (None, response.header.member_id):
            raise behind_proxy(self.endpoint, call=call)
        return response

    def _send(self, call: str, request: Any, deadline: Deadline) -> Any:
        rpc = self.call(call, deadline)
        metadata = self.metadata(deadline)
        try:
            return rpc(request, timeout=deadline.left, metadata=metadata)
        except grpc.RpcError as error:
            if not (self.can_renew(error, metadata) or (self._has_lost(rpc, error) and call in _QUESTIONS)):
                raise
        return self.call(call, deadline)(request, timeout=deadline.left, metadata=self.metadata(deadline))

    def call(self, name: str, deadline: Deadline) -> Any:
        """Return one of etcd's calls over a connection that a member answers on.

        Raises grpc.RpcError, ValueError, and EtcdError if the pinned member cannot be reached.
        """
        # Status can require a token, and a token is valid on every member.
        if self._pinned_member_id is None or name == "Authenticate":
            return self._connect(deadline).calls[name]
        if not self._pinning.acquire(timeout=deadline.left):
            raise _Waited
        try:
            return self._connect_to_member(self._pinned_member_id, name, deadline).calls[name]
        finally:
            self._pinning.release()

    def _connect_to_member(self, member_id: int, call: str, deadline: Deadline) -> MemberChannel:
        """Return a channel on which this member has identified itself."""
        other_ids: set[int] = set()
        for _ in range(_PINNING_ATTEMPTS):
            try:
                channel = self._connect(deadline)
                if channel.verified_member_id == member_id:
                    return channel
                responder_id = self._identify(channel, call, deadline)
            except grpc.RpcError as error:
                if other_ids and is_out_of_time(error):
                    break
                raise
            if responder_id == member_id:
                channel.verified_member_id = member_id
                return channel
            other_ids.add(responder_id)
            self._discard(channel)
        raise wrong_member(self.endpoint, call=call, member_id=member_id, other_ids=other_ids)

    def _identify(self, channel: MemberChannel, call: str, deadline: Deadline) -> int:
        """Return the ID of the member on a channel. Raises EtcdError if a proxy distributes the channel's requests."""
        if channel.is_proxy:
            raise behind_proxy(self.endpoint, call=call)
        member_ids = {self._request_member_id(channel, deadline) for _ in range(_IDENTITY_CHECKS)}
        if len(member_ids) > 1:
            raise behind_proxy(self.endpoint, call=call)
        return member_ids.pop()

    def _request_member_id(self, channel: MemberChannel, deadline: Deadline) -> int:
        status = partial(channel.calls["Status"], rpc_pb2.StatusRequest())
        metadata: Metadata = ()
        try:
            metadata = self.metadata(deadline)
            response = status(timeout=deadline.left, metadata=metadata)
        except grpc.RpcError as error:
            if is_connection_failure(error):
                self._discard(channel)
            if not self.can_renew(error, metadata):
                raise
            response = status(timeout=deadline.left, metadata=self.metadata(deadline))
        return int(response.header.member_id)

    def _connect(self, deadline: Deadline) -> MemberChannel:
        """Return the current channel, or a new one. Concurrent callers share the result, including a failure."""
        known_failures = len(self._failures)
        if not self._dialling.acquire(timeout=deadline.left):
            raise _Waited
        try:
            if self._channel is None:
                if len(self._failures) > known_failures:
                    raise self._failures[-1]
                try:
                    self._channel = self._dialler.dial(deadline.left)
                except grpc.RpcError as failure:
                    self._failures.append(failure)
                    raise
            return self._channel
        finally:
            self._dialling.release()

    def _open_channel(self) -> grpc.Channel:
        is_pinned = self._pinned_member_id is not None
        relay_target = None
        if is_pinned or _needs_relay(self._place, self._material):
            relay_target = self._relay.listen(is_single_use=is_pinned)
        return open_channel(self._place, self._material, relay_target, self._dial_seconds, self._max_message_bytes)

    def _discard(self, channel: MemberChannel) -> None:
        with self._dialling:
            if self._channel is channel:
                self._channel = None
        self._dialler.drop(channel)

    def _has_lost(self, rpc: Any, error: grpc.RpcError) -> bool:
        """Tell whether the connection broke; if so, the next call looks for another one."""
        if self.is_closed or not is_connection_failure(error):
            return False
        channel = self._channel
        if channel is not None and rpc in channel.calls.values():  # else another thread was faster
            self._discard(channel)
        return True

    def metadata(self, deadline: Deadline) -> Metadata:
        """Return what a call must carry, logging in first if need be. Raises grpc.RpcError, AccessDenied."""
        if self._login is None:
            return ()
        with self._lock:
            if self._metadata is None:
                try:
                    self._metadata = self.log_in(deadline)
                except grpc.RpcError as error:
                    if not is_for_voters(error):
                        raise
                    self._metadata = self._log_in_elsewhere(deadline)
                    if self._metadata is None:
                        raise AccessDenied(
                            "authentication failed: a learner cannot authenticate users, and no voting member is "
                            "reachable",
                            subject=self.endpoint,
                            next_step=hint(
                                "Add a voting member to etcd.endpoints. If no voting member is running, assess the "
                                "cluster:",
                                ShellCommand("etcd-dr recover assess"),
                            ),
                            context={"call": "Authenticate", "reason": "learner"},
                        ) from error
            return self._metadata

    def log_in(self, deadline: Deadline) -> Metadata:
        """Return what calls must carry from now on: a new token, or nothing where authentication is
        off. Raises as `call`."""
        try:
            answer = self.call("Authenticate", deadline)(self._login, timeout=deadline.left)
        except grpc.RpcError as error:
            if is_auth_off(error):
                return ()
            raise
        return (("token", answer.token),)  # etcd: api/v3rpc/rpctypes/metadatafields.go

    def can_renew(self, error: grpc.RpcError, refused: Metadata) -> bool:
        """Tell whether the call failed over its token; if so, the next `metadata` is another one."""
        if self._login is None or not is_stale_token(error):
            return False
        with self._lock:
            if self._metadata == refused:  # else another thread has already replaced it
                self._metadata = None
        return True

    def explain(self, error: grpc.RpcError, *, call: str, deadline: Deadline) -> EtcdDrError:
        """Return our error for a call that failed, looking into the connection where gRPC knows too little."""
        if self.is_closed:
            return self.closed(call)
        tunnel = self._place.tunnel
        if tunnel is not None and is_out_of_time(error) and (cause := tunnel.failure or tunnel.delay(deadline.seconds)):
            return cause
        if is_connection_failure(error):
            seconds = min(_LONGEST_DIAGNOSIS_SECONDS, self._dial_seconds, deadline.left)
            seconds = max(_SHORTEST_DIAGNOSIS_SECONDS, seconds)
            cause = self._place.failure or explain_connection(
                self._place, self._material, seconds=seconds, now=self._now()
            )
            if cause is not None:
                return cause
        return translate(error, call=call, endpoint=self.endpoint, seconds=deadline.seconds)

    def closed(self, call: str) -> EtcdError:
        """Return the error for a call over a connection that this side has closed."""
        return EtcdError(
            f"{call} request failed: the connection was closed",
            subject=self.endpoint,
            context={"call": call, "reason": "closed"},
        )

    def close(self) -> None:
        """End the connection and every call on it. Safe to call twice."""
        self.is_closed = True
        self._dialler.close()
        self._relay.close()
