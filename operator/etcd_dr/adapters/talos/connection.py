"""The gRPC connection to a Talos node, and the translation of Talos, gRPC and TLS errors.

The timeout of a call includes the time needed to connect. The timeout is also sent to the node.

This module provides a blocking interface to grpclib, which is asynchronous. Each connection runs an event loop in its
own thread, so an unresponsive node does not delay calls to other nodes. Closing a connection stops its thread and
causes all pending calls to fail.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from grpclib.client import Channel
from grpclib.const import Status
from grpclib.encoding.proto import ProtoCodec
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError

from etcd_dr.adapters.connection_diagnosis import (
    EXPIRY_FAULTS,
    TLS_DISCONNECT_ERRORS,
    classify_tls_error,
    diagnose_connection,
)
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread
from etcd_dr.adapters.talos.proto import common_pb2
from etcd_dr.adapters.talos.talosconfig import NodeAddress, TalosContext, create_tls_context, parse_client_identity
from etcd_dr.domain.talos.node_state import missing_role
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock

_MAX_DETAIL_LENGTH = 300

# Reason codes are matched by message text first and by status second. Talos reports etcd's errors with the status
# UNKNOWN, because etcd's error type has no gRPC status.
_REASON_BY_MESSAGE = {
    "not supported for learner": "learner",
    "only available on control plane nodes": "worker",
    "no controlplane endpoints discovered yet": "no-endpoints",
}
_REASON_BY_STATUS = {
    Status.NOT_FOUND: "not-found",
    Status.ALREADY_EXISTS: "already-exists",
    Status.FAILED_PRECONDITION: "not-ready",
    Status.UNIMPLEMENTED: "unimplemented",
}
_WRONG_CLUSTER_HINT = hint(
    "The talosconfig may belong to another cluster or an earlier installation, or the node may be in maintenance "
    "mode (not yet configured). Check the talosconfig:",
    ShellCommand("talosctl --talosconfig FILE config info"),
)

CLOCK_SKEW_HINT = hint(
    "Check for clock skew between this machine and the node:",
    ShellCommand("date -u"),
    ShellCommand("curl -skI https://NODE:10250 | grep -i ^date"),
)
"""A hint that explains how to compare the local clock with a node's clock.

The suggested command reads the kubelet's HTTP Date header, because talosctl would run into the same error as etcd-dr.
"""

_TLS_MESSAGES = {
    "name": (
        "the node's certificate is not valid for this address",
        "Use an address that is listed in the certificate, or add this address to the node's machine.certSANs.",
    ),
    "client-expired": (
        "the node rejected the client certificate as expired",
        hint(
            "If the certificate has expired, create a new talosconfig (see `etcd-dr docs renew-a-talosconfig`). "
            "If it is still valid, the node's clock is wrong.",
            CLOCK_SKEW_HINT,
        ),
    ),
    "expired": ("the node's certificate has expired", CLOCK_SKEW_HINT),
    "not-yet-valid": (
        "the node's clock is ahead of this machine's clock, or was ahead when the node booted",
        CLOCK_SKEW_HINT,
    ),
    "client-authority": ("the node does not trust the CA that signed the client certificate", _WRONG_CLUSTER_HINT),
    "client-certificate": ("the node rejected the client certificate", _WRONG_CLUSTER_HINT),
    "not-tls": (
        "the port does not use TLS",
        "The Talos API listens on port 50000. Check the address, and check whether a proxy is in front of the node.",
    ),
    "authority": ("the node's certificate is not signed by the CA in the talosconfig", _WRONG_CLUSTER_HINT),
    "handshake": ("TLS handshake failed", _WRONG_CLUSTER_HINT),
}
T = TypeVar("T")
_BYTES_TAG = 0x12  # field 2, length-delimited
_DIAGNOSIS_SECONDS = 3.0
_CLOSE_SECONDS = 1.0
_DIAL_SECONDS = 3.0
CALL_ERRORS = (GRPCError, LoopClosed, OSError, StreamTerminatedError, ProtocolError, EOFError)
"""The exceptions that a failed call can raise. OSError includes TimeoutError."""


def error_detail(error: GRPCError) -> str:
    return collapse_whitespace(error.message or "")[:_MAX_DETAIL_LENGTH]


def translate_error(
    error: BaseException, *, call: str, address: str, seconds: float, roles: Sequence[str], is_sensitive: bool = False
) -> EtcdError:
    if isinstance(error, TimeoutError) or (isinstance(error, GRPCError) and error.status is Status.DEADLINE_EXCEEDED):
        if call.startswith("Etcd"):
            advice = "Talos does not respond to this request while etcd is down. Check the state of etcd:"
        else:
            advice = "The node may be down, rebooting, or blocked by a firewall. Check the nodes:"
        return MemberTimeout(
            f"{call} request timed out after {round(seconds, 1):g} s",
            subject=address,
            next_step=hint(advice, ShellCommand("etcd-dr doctor")),
            context={"call": call, "deadline_seconds": seconds, "reason": "deadline"},
        )
    if isinstance(error, GRPCError):
        return _translate_grpc_error(error, call, address, roles, is_sensitive=is_sensitive)
    if isinstance(error, ssl.SSLError) and not isinstance(error, TLS_DISCONNECT_ERRORS):
        return _translate_tls_error(error, call, address)
    detail = str(error) or type(error).__name__
    if isinstance(error, OSError) and error.strerror:
        detail = error.strerror
    return MemberUnreachable(
        f"{call} request failed: connection error: {detail[:_MAX_DETAIL_LENGTH]}",
        subject=address,
        next_step="If the node is up, check that port 50000 is reachable from this machine. Use the node's own "
        "address, not a load balancer or the VIP. The VIP is unavailable when etcd loses quorum.",
        context={"call": call, "detail": detail[:_MAX_DETAIL_LENGTH]},
    )


def _translate_grpc_error(
    error: GRPCError, call: str, address: str, roles: Sequence[str], *, is_sensitive: bool
) -> EtcdError:
    detail = error_detail(error)
    status = error.status
    context = {"call": call, "grpc_status": status.name, "detail": detail}
    if status is Status.PERMISSION_DENIED and "not authorized" in detail:
        required_role = missing_role(call, roles, is_sensitive=is_sensitive)
        current_roles = ", ".join(roles) or "none"
        return AccessDenied(
            f"permission denied: {call} requires the role {required_role} (client certificate roles: {current_roles})",
            subject=address,
            next_step=hint(
                f"If etcd-dr runs in a pod, add {required_role} to spec.roles in the talos.dev ServiceAccount. "
                "Also add the role to allowedRoles in kubernetesTalosAPIAccess or KubeTalosAPIAccessConfig on the "
                "control-plane nodes (see deploy/talos/).",
                "Outside the cluster, use an os:admin talosconfig to create a talosconfig with this role:",
                ShellCommand(f"talosctl config new --roles {required_role} talosconfig"),
            ),
            context={**context, "needed_role": str(required_role), "own_roles": current_roles, "reason": "role"},
        )
    error_class = EtcdError
    message = detail or status.name.lower()
    next_step = hint("Check the nodes:", ShellCommand("etcd-dr doctor"))
    if status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
        error_class = AccessDenied
        message = detail
        next_step = hint(
            "See `etcd-dr docs talos-support/roles` for the role that this request requires. To show the roles of your "
            "certificate, run:",
            ShellCommand("talosctl config info"),
        )
    elif status is Status.UNAVAILABLE:
        error_class = MemberUnreachable
        message = detail or "the node is unavailable"
        next_step = hint(
            "Try again when the node is available. To check its status, run:", ShellCommand("etcd-dr doctor")
        )
    else:
        matched_reason = next((reason for substring, reason in _REASON_BY_MESSAGE.items() if substring in detail), None)
        context["reason"] = matched_reason or _REASON_BY_STATUS.get(status, "refused")
    return error_class(f"{call} request failed: {message}", subject=address, next_step=next_step, context=context)


def _translate_tls_error(error: ssl.SSLError, call: str, address: str) -> TlsRefused:
    detail = str(getattr(error, "verify_message", "") or error.reason or error)
    fault = classify_tls_error(error)
    reason = fault if fault in _TLS_MESSAGES else "authority"
    message, next_step = _TLS_MESSAGES[reason]
    context: dict[str, str | bool] = {"call": call, "reason": reason, "detail": detail[:_MAX_DETAIL_LENGTH]}
    if reason in EXPIRY_FAULTS:
        context["certificate_expired"] = True
    if reason in (*EXPIRY_FAULTS, "not-yet-valid"):
        context["clock_skew"] = True
    return TlsRefused(
        f"{call} request failed: {message} ({detail})", subject=address, next_step=next_step, context=context
    )


class RawChunk:
    """A placeholder response type that tells the codec to decode `common.Data` messages as plain bytes."""


class ForwardedError(Exception):
    """An error from the target node, reported by the node that forwarded the call."""


class RawChunkCodec(ProtoCodec):
    def decode(self, data: bytes, message_type: Any) -> Any:
        return decode_chunk(data) if message_type is RawChunk else super().decode(data, message_type)


def decode_chunk(data: bytes) -> bytes:
    """Return the payload of a serialized `common.Data` message. Raises ForwardedError or DecodeError.

    If the message contains only a payload, it is decoded without the protobuf library. Talos sends data in 1 KiB
    messages (pkg/chunker), so the time spent on each message limits the download speed.
    """
    size = len(data)
    if size > 2 and data[0] == _BYTES_TAG:
        low = data[1]
        if low < 0x80:
            if size == 2 + low:
                return data[2:]
        elif data[2] < 0x80 and size == 3 + (low & 0x7F | data[2] << 7):
            return data[3:]
    message = common_pb2.Data.FromString(data)
    if message.metadata.error:
        raise ForwardedError(collapse_whitespace(message.metadata.error))
    return message.bytes


class NodeConnection:
    """A connection to one Talos node. It owns the gRPC channel and the event loop thread."""

    def __init__(
        self,
        address: NodeAddress,
        context: TalosContext | ssl.SSLContext,
        *,
        clock: Clock,
        alternatives: Sequence[NodeAddress] = (),
    ) -> None:
        """Set up the connection without contacting the node. `alternatives` are other routes to the same node.

        To connect without a client certificate, pass a TLS context instead of a talosconfig context.
        """
        self.address = address
        self._alternatives = tuple(alternatives)
        self.clock = clock
        self.identity = parse_client_identity(context) if isinstance(context, TalosContext) else None
        self._tls = create_tls_context(context) if isinstance(context, TalosContext) else context
        self.loop = LoopThread(f"talos {address}")
        self._channel: Channel | None = None
        self._channel_lock = asyncio.Lock()
        self._is_closing = False

    @property
    def metadata(self) -> dict[str, str]:
        return {"node": self.address.forward_to} if self.address.forward_to else {}

    async def channel(self) -> Channel:
        """Return the channel, creating it on first use. Call this only in the event loop thread."""
        async with self._channel_lock:
            if self._channel is None:
                if self._alternatives:
                    self.address = await _first_reachable((self.address, *self._alternatives))
                self._channel = Channel(self.address.host, self.address.port, ssl=self._tls, codec=RawChunkCodec())
            return self._channel

    def invoke(
        self, call: str, send: Callable[[Channel], Awaitable[T]], *, seconds: float, is_sensitive: bool = False
    ) -> T:

        async def run_call() -> T:
            return await send(await self.channel())

        try:
            return self.loop.run(run_call(), seconds=seconds)
        except CALL_ERRORS as error:
            raise self.diagnose(error, call=call, seconds=seconds, is_sensitive=is_sensitive) from error

    def diagnose(
        self, error: BaseException, *, call: str, seconds: float = 0.0, is_sensitive: bool = False
    ) -> EtcdError:
        """Convert the exception from a failed call to an EtcdError.

        With TLS 1.3, a rejected client certificate appears as an unexplained disconnect, so this method may open a test
        connection to read the TLS alert.
        """
        if not isinstance(error, TimeoutError | GRPCError):
            # During `close`, pending calls fail before the event loop has stopped.
            if isinstance(error, LoopClosed) or self._is_closing or self.loop.is_stopped:
                context = {"call": call, "reason": "closed"}
                return EtcdError(
                    f"{call} request failed: the connection was closed", subject=str(self), context=context
                )
            if not isinstance(error, ssl.SSLError):
                diagnosis = diagnose_connection(
                    self.address.host, self.address.port, self._tls, seconds=_DIAGNOSIS_SECONDS
                )
                if diagnosis is not None and diagnosis.error is not None:
                    error = diagnosis.error
            expires_at = self.identity.certificate.not_after if self.identity else None
            if expires_at and self.clock.now() > expires_at and isinstance(error, ssl.SSLError | StreamTerminatedError):
                return TlsRefused(
                    f"{call} request failed: the client certificate expired at {expires_at:%Y-%m-%d %H:%M} UTC",
                    subject=str(self),
                    next_step=hint(
                        "Create a new talosconfig from another talosconfig that is still valid:",
                        ShellCommand("talosctl --talosconfig OTHER config new talosconfig"),
                        "If you have no valid talosconfig, see `etcd-dr docs renew-a-talosconfig`. Certificates for "
                        "pods are renewed automatically while the cluster is available.",
                    ),
                    context={"call": call, "reason": "client-expired", "certificate_expired": True},
                )
        roles = self.identity.roles if self.identity else ()
        return translate_error(
            error, call=call, address=str(self), seconds=seconds, roles=roles, is_sensitive=is_sensitive
        )

    def close(self) -> None:
        self._is_closing = True
        if self._channel is not None and not self.loop.is_stopped:
            with contextlib.suppress(LoopClosed, TimeoutError):
                self.loop.run(self._close_channel(), seconds=_CLOSE_SECONDS)
        self.loop.stop()

    async def _close_channel(self) -> None:
        if self._channel is not None:
            self._channel.close()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()

    def __str__(self) -> str:
        return self.address.forward_to or str(self.address)


async def _first_reachable(addresses: Sequence[NodeAddress]) -> NodeAddress:
    """Try to connect to all addresses, and return the first one that accepts a TCP connection.

    If no address is reachable, return `addresses[0]`, so that the following API call reports the connection error.
    """

    async def dial(address: NodeAddress) -> NodeAddress:
        _, writer = await asyncio.open_connection(address.host, address.port)
        writer.close()
        return address

    attempts = [asyncio.ensure_future(dial(address)) for address in addresses]
    try:
        for attempt in asyncio.as_completed(attempts, timeout=_DIAL_SECONDS):
            with contextlib.suppress(OSError):  # includes TimeoutError
                return await attempt
    finally:
        for attempt in attempts:
            attempt.cancel()
    return addresses[0]
