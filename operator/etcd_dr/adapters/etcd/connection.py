"""The gRPC connection to one etcd member: dialing, pinning, retries and authentication.

A connection can be pinned to one member, for requests that must not reach another member:
- gRPC reconnects silently, and the responses to Defragment and Snapshot contain no member ID. Each channel of a pinned
  connection therefore goes through its own `TlsRelay` socket, which accepts only one connection.
- Status is requested on each new channel before any other request. If another member responds, the channel is replaced.
- A gRPC proxy selects a member for each request, so no connection through it can be pinned.

Requests are retried in only two cases, both within the original deadline:
- A request with a stale token is repeated after authenticating again.
- A read-only request whose connection failed is repeated on a new connection. The retry may reach another member, which
  callers can detect from the IDs in the response.

With password authentication:
- The first request obtains a token, which is cached for the connection. etcd's simple tokens expire after five idle
  minutes or when the member restarts. No token is sent if authentication is disabled.
- A learner cannot issue tokens, so the token is obtained from a voting member.
- Issuing a token requires quorum. A client certificate whose common name is the username needs no token (etcd:
  `--client-cert-auth`), so it is the better choice for backups that must work during an outage.
"""

from __future__ import annotations

import ssl
import threading
from collections.abc import Callable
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
    create_verifying_context,
    read_configured_password,
    read_tls_material,
)
from etcd_dr.adapters.etcd.diagnosis import explain_connection
from etcd_dr.adapters.etcd.failures import (
    is_auth_disabled,
    is_connection_failure,
    is_deadline_exceeded,
    is_from_grpc_proxy,
    is_rejected_by_learner,
    is_stale_token,
    is_tls_failure,
    proxy_error,
    translate,
    wrong_member_error,
)
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.etcd.relay import TlsRelay
from etcd_dr.adapters.member_routing import resolve_endpoint, resolve_etcd_settings
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.ml_dsa import supports_ml_dsa
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import AccessDenied, EtcdDrError, EtcdError, MemberNotAsked, MemberTimeout
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock

_MAX_CONNECTION_ATTEMPTS = 3
# A load balancer that selects one of five members at random misses a given member 32 times in 0.08% of all cases.
_PINNING_ATTEMPTS = 32
# A service mesh can load-balance requests within a connection. This is detectable only by comparing several responses.
_IDENTITY_CHECKS = 4
Metadata = tuple[tuple[str, str], ...]
PROBE_KEY = b"health"
"""The key that `etcdctl endpoint health` reads, so that existing health-check roles also work for etcd-dr."""
EVERY_KEY = b"\0"
"""The lowest possible key. As a range end, it means that the range is unbounded (etcd: clientv3, WithFromKey)."""
_READ_ONLY_CALLS = frozenset({"Status", "MemberList", "HashKV", "Range"})
# Bounds on the timeout for diagnosing a failed connection. The minimum applies even if the deadline has expired.
_MIN_DIAGNOSIS_SECONDS = 0.5
_MAX_DIAGNOSIS_SECONDS = 3.0
# Snapshot messages are 32 KiB (etcd: maintenance.go, Snapshot), and other ordinary responses are smaller. This limit
# bounds memory use if the server sends something unexpected.
MAX_MESSAGE_BYTES = 4 << 20
_CHANNEL_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.primary_user_agent", f"etcd-dr/{__version__}"),
    # By default, channels share connections and backoff state, so one failure could affect a later channel that uses
    # different certificates.
    ("grpc.use_local_subchannel_pool", 1),
    # Ignore https_proxy, as etcdctl does. A proxy would only add a point of failure.
    ("grpc.enable_http_proxy", 0),
    # Disable DNS TXT lookups for service configuration, and automatic retries.
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 3000),
    # etcd disconnects clients that ping more often than every 5 s (--grpc-keepalive-min-time).
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5000),
    # Keep pinging an idle stream. By default, gRPC stops after two pings.
    ("grpc.http2.max_pings_without_data", 0),
    # By default, gRPC buffers about 40 MB of a snapshot for a slow consumer. A 4 MiB window is enough for 80 MB/s at a
    # round-trip time of 50 ms.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
    # A snapshot message then needs one frame instead of three, which saves a tenth of the CPU time on both sides.
    ("grpc.http2.max_frame_size", 64 << 10),
    # Read streams in the iterating thread, to avoid a thread handoff per message. For 1.3 GB in 40,000 messages, this
    # took 3 to 5 s of CPU time instead of 5.4 s (single runs).
    (grpc.experimental.ChannelOptions.SingleThreadedUnaryStream, 1),
]


class MemberChannel:
    """A gRPC channel with a callable for each etcd RPC. Calls on a closed channel raise ValueError.

    gRPC crashes the process if a channel is closed while an RPC is being registered. The constructor therefore
    registers all RPCs before another thread can close the channel.

    There are two watch callables, and both return responses as raw bytes (see `adapters/etcd/changes.py`). `Watch`
    sends a single request, which lets the calling thread read the responses directly. `OpenWatch` keeps the request
    stream open, as etcd's gRPC proxy requires.
    """

    def __init__(self, channel: grpc.Channel) -> None:
        self.health_check = channel.unary_unary("/grpc.health.v1.Health/Check")
        self.close = channel.close
        self.is_proxy = False
        self.verified_member_id: int | None = None
        self.calls: dict[str, Any] = {}
        for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                register = channel.unary_stream if method.server_streaming else channel.unary_unary
                parse = None if method.name == "Watch" else GetMessageClass(method.output_type).FromString
                encode = GetMessageClass(method.input_type).SerializeToString
                self.calls[method.name] = register(f"/{service.full_name}/{method.name}", encode, parse)
        encode = rpc_pb2.WatchRequest.SerializeToString
        self.calls["OpenWatch"] = channel.stream_stream("/etcdserverpb.Watch/Watch", encode)


class ChannelDialer:
    """Opens and owns the gRPC channels to one address.

    The address may route to several members, so up to three connections are attempted within one dial timeout. If the
    first attempt hangs, further attempts run in parallel with it. An attempt is not retried if a certificate is
    rejected or etcd returns an error.

    Each attempt calls `open_channel`, which must return a new, independent channel, and then sends a gRPC health check.
    etcd answers this check without authentication, database access or quorum. Any response counts as success.
    """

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
        """Open a channel and wait for the server to respond.

        If no connection attempt succeeds within `seconds`, the first grpc.RpcError is raised.
        """
        first_failure: grpc.RpcError | None = None
        for _ in range(_MAX_CONNECTION_ATTEMPTS):
            channel = self._open()
            try:
                channel.health_check(b"", timeout=min(seconds, self._dial_seconds / _MAX_CONNECTION_ATTEMPTS))
            except grpc.RpcError as failure:
                if is_deadline_exceeded(failure):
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
        with self._lock:
            self._channels.discard(channel)
        channel.close()

    def close(self) -> None:
        """Close all channels and wake any threads that are dialing. Safe to call more than once."""
        with self._lock:
            self._is_closed = True
            channels = self._channels
            self._channels = set()
        for channel in channels:
            channel.close()

    def _open(self) -> MemberChannel:
        with self._lock:
            if self._is_closed:
                raise ValueError("the connection was closed")
            channel = MemberChannel(self._open_channel())
            self._channels.add(channel)
            return channel

    def _race(self, original: MemberChannel, seconds: float) -> MemberChannel:
        """Race new channels against `original` while it connects, and return the first to respond."""
        stagger_seconds = self._dial_seconds / _MAX_CONNECTION_ATTEMPTS
        ends_at = self._monotonic() + seconds - min(seconds, stagger_seconds)
        completed: SimpleQueue[tuple[MemberChannel, Any]] = SimpleQueue()
        running: set[MemberChannel] = set()

        def start_health_check(channel: MemberChannel) -> None:
            running.add(channel)
            call = channel.health_check.future(b"", timeout=max(0.0, ends_at - self._monotonic()))
            call.add_done_callback(lambda done: completed.put((channel, done)))

        start_health_check(original)
        attempts = 1
        while True:
            if attempts < _MAX_CONNECTION_ATTEMPTS:
                start_health_check(self._open())
                attempts += 1
            try:
                channel, call = completed.get(timeout=stagger_seconds if attempts < _MAX_CONNECTION_ATTEMPTS else None)
            except Empty:
                continue
            running.discard(channel)
            if call.code() is grpc.StatusCode.OK or not (is_connection_failure(call) or is_deadline_exceeded(call)):
                for other in running:
                    self.drop(other)
                channel.is_proxy = is_from_grpc_proxy(call)
                return channel
            if channel is original:
                for other in (channel, *running):
                    self.drop(other)
                raise call
            self.drop(channel)


def _needs_relay(endpoint: Endpoint, material: TlsMaterial | None) -> bool:
    """Return whether the gRPC connection must go through the local relay.

    gRPC cannot connect directly if a tunnel is used, certificate verification is disabled or the member has an ML-DSA
    key. In these cases, the relay also handles TLS.
    """
    # With an older OpenSSL, gRPC is the better choice. It can verify an ML-DSA CA's signature on an RSA certificate.
    if material is not None and material.uses_ml_dsa and supports_ml_dsa(ssl.OPENSSL_VERSION_INFO):
        return True
    return endpoint.tunnel is not None or (material is not None and material.skips_verification)


def open_channel(
    endpoint: Endpoint,
    material: TlsMaterial | None,
    relay_target: str | None,
    dial_seconds: float,
    max_message_bytes: int,
) -> grpc.Channel:
    """Return a gRPC channel that connects when it is first used. The caller must close the channel.

    `material` contains the TLS settings, and is None for an `http://` endpoint.
    """
    target = relay_target or f"dns:///{join_host_port(endpoint.alias or endpoint.host, endpoint.port)}"
    # gRPC also uses the minimum reconnect backoff as the connection timeout. The value must fit in a C int.
    options = [
        *_CHANNEL_OPTIONS,
        ("grpc.min_reconnect_backoff_ms", min(round(1000 * dial_seconds), 2**31 - 1)),
        ("grpc.max_receive_message_length", max_message_bytes),
    ]
    if relay_target is not None and (material is None or _needs_relay(endpoint, material)):
        # Send the https scheme if the relay adds TLS. Go's HTTP/2 server ignores the client certificate of a request
        # whose scheme is http (golang.org/x/net/http2, server.go, newWriterAndRequestNoBody).
        relay_options = [
            ("grpc.http2_scheme", "http" if material is None else "https"),
            ("grpc.default_authority", endpoint.address),
        ]
        return grpc.insecure_channel(target, options=[*options, *relay_options])
    if material is None:
        return grpc.insecure_channel(target, options=options)
    identity = material.identity
    name = material.expected_name or None
    if name is None and (endpoint.alias or relay_target):
        name = endpoint.host
    credentials = grpc.ssl_channel_credentials(
        root_certificates=material.ca_pem,
        private_key=None if identity is None else identity.key_pem,
        certificate_chain=None if identity is None else identity.certificate_pem,
    )
    name_options = [] if name is None else [("grpc.ssl_target_name_override", name)]
    return grpc.secure_channel(target, credentials, options=[*options, *name_options])


class RpcDeadline:
    """A timeout that starts at construction and can be shared by several calls."""

    def __init__(self, seconds: float, *, monotonic: Callable[[], float]) -> None:
        self.seconds = seconds
        self._monotonic = monotonic
        self._ends_at = monotonic() + seconds

    @property
    def remaining_seconds(self) -> float:
        return max(0.0, self._ends_at - self._monotonic())


class _DialWaitTimeout(grpc.RpcError):  # type: ignore[misc]  # gRPC has no types
    """The deadline expired while waiting for another thread to connect."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.DEADLINE_EXCEEDED

    def details(self) -> str:
        return ""


class MemberConnection:
    """A thread-safe connection to one etcd member, established on first use.

    A learner cannot issue authentication tokens, so the `log_in_elsewhere` callback obtains a token from a voting
    member. The callback returns None if no voting member is reachable.

    The constructor raises ConfigError if the settings are invalid, and MemberNotAsked if a Kubernetes API request
    fails.
    """

    def __init__(
        self,
        section: EtcdSection,
        endpoint: str,
        *,
        clock: Clock,
        log_in_elsewhere: Callable[[RpcDeadline], Metadata | None] = lambda _: None,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
    ) -> None:
        self.endpoint = endpoint
        self.monotonic = clock.monotonic
        self._now = clock.now
        self.is_closed = False

        resolved_section = resolve_etcd_settings(section)
        self._resolved_endpoint = resolve_endpoint(section, endpoint)
        section = resolved_section
        material = read_tls_material(section) if self._resolved_endpoint.uses_tls else None
        self._material = material
        self._login = None
        if section.username is not None:
            self._login = rpc_pb2.AuthenticateRequest(name=section.username, password=read_configured_password(section))
        self._log_in_elsewhere = log_in_elsewhere

        dial_seconds = section.dial_timeout.total_seconds()
        self._dial_seconds = dial_seconds
        self._max_message_bytes = max_message_bytes
        context = None
        if material is not None and _needs_relay(self._resolved_endpoint, material):
            context = create_verifying_context(material, protocols=("h2",))
        self._relay = TlsRelay(self._resolved_endpoint, context, name=section.server_name, dial_seconds=dial_seconds)
        self._dialer = ChannelDialer(self._open_channel, dial_seconds=dial_seconds, monotonic=self.monotonic)
        self._pinned_member_id: int | None = None
        self._pin_lock = threading.Lock()
        self._dial_lock = threading.Lock()
        self._channel: MemberChannel | None = None
        self._failures: list[grpc.RpcError] = []
        self._metadata: Metadata | None = None
        self._auth_lock = threading.Lock()

    @property
    def is_proxy(self) -> bool:
        channel = self._channel
        return channel is not None and channel.is_proxy

    @property
    def has_token(self) -> bool:
        return bool(self._metadata)

    def pin(self, member_id: int | None) -> None:
        """Route all subsequent requests to the given member. Pass None to allow any member.

        Changing the pinned member cancels in-flight requests.
        """
        with self._dial_lock:
            if self._pinned_member_id == member_id:
                return
            self._pinned_member_id = member_id
            channel = self._channel
            self._channel = None
        if channel is not None:
            self._dialer.drop(channel)

    def request(self, call: str, request: Any, deadline_seconds: float) -> Any:
        deadline = RpcDeadline(deadline_seconds, monotonic=self.monotonic)
        try:
            response = self._send(call, request, deadline)
        except grpc.RpcError as error:
            raise self.explain(error, call=call, deadline=deadline) from error
        except ValueError as error:
            # gRPC raises ValueError for a closed channel. The request cannot be the cause, because it was validated
            # when it was built.
            raise self.closed_error(call) from error
        if call in _READ_ONLY_CALLS and self._pinned_member_id not in (None, response.header.member_id):
            raise proxy_error(self.endpoint, call=call)
        return response

    def _send(self, call: str, request: Any, deadline: RpcDeadline) -> Any:
        rpc = self.call(call, deadline)
        metadata = self.metadata(deadline)
        try:
            return rpc(request, timeout=deadline.remaining_seconds, metadata=metadata)
        except grpc.RpcError as error:
            if not (
                self.discard_stale_token(error, metadata)
                or (self._discard_if_disconnected(rpc, error) and call in _READ_ONLY_CALLS)
            ):
                raise
        return self.call(call, deadline)(request, timeout=deadline.remaining_seconds, metadata=self.metadata(deadline))

    def call(self, name: str, deadline: RpcDeadline) -> Any:
        """Return the callable that invokes the named RPC, connecting to the member first if necessary.

        Raises grpc.RpcError or EtcdError if connecting fails, and ValueError if this connection has been closed.
        """
        # Authenticate bypasses pinning, because the Status check can require a token. Tokens are valid on every member.
        if self._pinned_member_id is None or name == "Authenticate":
            return self._connect(deadline).calls[name]
        if not self._pin_lock.acquire(timeout=deadline.remaining_seconds):
            raise _DialWaitTimeout
        try:
            return self._connect_to_member(self._pinned_member_id, name, deadline).calls[name]
        finally:
            self._pin_lock.release()

    def _connect_to_member(self, member_id: int, call: str, deadline: RpcDeadline) -> MemberChannel:
        other_ids: set[int] = set()
        for _ in range(_PINNING_ATTEMPTS):
            try:
                channel = self._connect(deadline)
                if channel.verified_member_id == member_id:
                    return channel
                responder_id = self._identify(channel, call, deadline)
            except grpc.RpcError as error:
                if other_ids and is_deadline_exceeded(error):
                    break
                raise
            if responder_id == member_id:
                channel.verified_member_id = member_id
                return channel
            other_ids.add(responder_id)
            self._discard(channel)
        raise wrong_member_error(self.endpoint, call=call, member_id=member_id, other_ids=other_ids)

    def _identify(self, channel: MemberChannel, call: str, deadline: RpcDeadline) -> int:
        if channel.is_proxy:
            raise proxy_error(self.endpoint, call=call)
        member_ids = {self._request_member_id(channel, deadline) for _ in range(_IDENTITY_CHECKS)}
        if len(member_ids) > 1:
            raise proxy_error(self.endpoint, call=call)
        return member_ids.pop()

    def _request_member_id(self, channel: MemberChannel, deadline: RpcDeadline) -> int:
        status = partial(channel.calls["Status"], rpc_pb2.StatusRequest())
        metadata: Metadata = ()
        try:
            metadata = self.metadata(deadline)
            response = status(timeout=deadline.remaining_seconds, metadata=metadata)
        except grpc.RpcError as error:
            if is_connection_failure(error):
                self._discard(channel)
            if not self.discard_stale_token(error, metadata):
                raise
            response = status(timeout=deadline.remaining_seconds, metadata=self.metadata(deadline))
        return int(response.header.member_id)

    def _connect(self, deadline: RpcDeadline) -> MemberChannel:
        """Return the current channel, opening a new channel if necessary.

        Concurrent callers wait for the same connection attempt and receive the same channel or error.
        """
        known_failures = len(self._failures)
        if not self._dial_lock.acquire(timeout=deadline.remaining_seconds):
            raise _DialWaitTimeout
        try:
            if self._channel is None:
                if len(self._failures) > known_failures:
                    raise self._failures[-1]
                try:
                    self._channel = self._dialer.dial(deadline.remaining_seconds)
                except grpc.RpcError as failure:
                    self._failures.append(failure)
                    raise
            return self._channel
        finally:
            self._dial_lock.release()

    def _open_channel(self) -> grpc.Channel:
        is_pinned = self._pinned_member_id is not None
        relay_target = None
        if is_pinned or _needs_relay(self._resolved_endpoint, self._material):
            relay_target = self._relay.listen(is_single_use=is_pinned)
        return open_channel(
            self._resolved_endpoint, self._material, relay_target, self._dial_seconds, self._max_message_bytes
        )

    def _discard(self, channel: MemberChannel) -> None:
        with self._dial_lock:
            if self._channel is channel:
                self._channel = None
        self._dialer.drop(channel)

    def _discard_if_disconnected(self, rpc: Any, error: grpc.RpcError) -> bool:
        """If `error` indicates a lost connection, discard the channel and return True."""
        if self.is_closed or not is_connection_failure(error):
            return False
        channel = self._channel
        if channel is not None and rpc in channel.calls.values():  # another thread may have replaced the channel
            self._discard(channel)
        return True

    def metadata(self, deadline: RpcDeadline) -> Metadata:
        """Return the gRPC metadata for a request, authenticating if necessary. Raises grpc.RpcError or AccessDenied."""
        if self._login is None:
            return ()
        with self._auth_lock:
            if self._metadata is None:
                try:
                    self._metadata = self.log_in(deadline)
                except grpc.RpcError as error:
                    if not is_rejected_by_learner(error):
                        raise
                    self._metadata = self._log_in_elsewhere(deadline)
                    if self._metadata is None:
                        raise AccessDenied(
                            "authentication failed: a learner cannot authenticate users, and no voting member is "
                            "reachable",
                            subject=self.endpoint,
                            next_step=hint(
                                "Add a voting member to etcd.endpoints. If no voting member is running, recover the "
                                "cluster:",
                                ShellCommand("etcd-dr restore"),
                            ),
                            context={"call": "Authenticate", "reason": "learner"},
                        ) from error
            return self._metadata

    def log_in(self, deadline: RpcDeadline) -> Metadata:
        """Authenticate with the member, and return gRPC metadata that contains the new token.

        The metadata is empty if authentication is disabled.
        """
        try:
            response = self.call("Authenticate", deadline)(self._login, timeout=deadline.remaining_seconds)
        except grpc.RpcError as error:
            if is_auth_disabled(error):
                return ()
            raise
        return (("token", response.token),)  # etcd: api/v3rpc/rpctypes/metadatafields.go

    def discard_stale_token(self, error: grpc.RpcError, rejected_metadata: Metadata) -> bool:
        """If `error` indicates that the authentication token is stale, discard the token and return True."""
        if self._login is None or not is_stale_token(error):
            return False
        with self._auth_lock:
            if self._metadata == rejected_metadata:  # another thread may have renewed the token
                self._metadata = None
        return True

    def explain(self, error: grpc.RpcError, *, call: str, deadline: RpcDeadline) -> EtcdDrError:
        if self.is_closed:
            return self.closed_error(call)
        tunnel = self._resolved_endpoint.tunnel
        if (
            tunnel is not None
            and is_deadline_exceeded(error)
            and (cause := tunnel.failure or tunnel.slow_open_error(deadline.seconds))
        ):
            return cause
        if is_connection_failure(error) and (cause := self._diagnose_connection(deadline)):
            return cause
        return translate(error, call=call, endpoint=self.endpoint, seconds=deadline.seconds)

    def _diagnose_connection(self, deadline: RpcDeadline) -> EtcdError | None:
        endpoint = self._resolved_endpoint
        if failure := endpoint.failure:
            return failure
        slow_tunnel = endpoint.tunnel.slow_open_error(self._dial_seconds) if endpoint.tunnel is not None else None
        seconds = min(_MAX_DIAGNOSIS_SECONDS, self._dial_seconds, deadline.remaining_seconds)
        seconds = max(_MIN_DIAGNOSIS_SECONDS, seconds)
        cause = explain_connection(endpoint, self._material, seconds=seconds, now=self._now())
        # A slow tunnel also makes the test connection time out, which says nothing about the member.
        if slow_tunnel is not None and (cause is None or isinstance(cause, MemberTimeout | MemberNotAsked)):
            return slow_tunnel
        return cause

    def closed_error(self, call: str) -> EtcdError:
        return EtcdError(
            f"{call} request failed: the connection was closed",
            subject=self.endpoint,
            context={"call": call, "reason": "closed"},
        )

    def close(self) -> None:
        """Close the connection and cancel all calls in progress. Safe to call more than once."""
        self.is_closed = True
        self._dialer.close()
        self._relay.close()
