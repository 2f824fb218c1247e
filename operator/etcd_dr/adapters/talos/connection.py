"""One Talos node's connection, what every call over it has in common, and what its failures mean.

- The deadline of a call covers the connection that it may have to make, and is sent to the node as well.
- Callers block; the library is asynchronous. Each connection has a thread with an event loop of its own: closing it
  ends its thread and everything that still waits on it, and a node that hangs holds up no other.
- A snapshot of 300 MB comes in 300,000 messages of 1 KiB (Talos: pkg/chunker), so what is done for one of them decides
  how fast a snapshot is. The usual message is a tag, a length and the bytes; everything else goes through protobuf.

This is the one place that knows the codes and sentences of Talos, gRPC and TLS:
- Talos passes etcd's errors on as UNKNOWN with etcd's sentence (`etcdserver: ...`), because etcd's own error type
  carries no gRPC status: the text is what counts.
- `not authorized` is a role that is missing in our certificate. The error names the role that is needed and the
  roles that are there, and says what has to be changed, in the cluster and outside of it.
- A handshake that the *node* refuses (TLS 1.3) looks like a connection that ends for no reason: a second, short one
  finds the alert (`why_not`).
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

from etcd_dr.adapters.connections import EXPIRY_FAULTS, HUNG_UP, fault_of, why_not
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread
from etcd_dr.adapters.talos.proto import common_pb2
from etcd_dr.adapters.talos.talosconfig import NodeAddress, TalosContext, own_certificate, tls_context
from etcd_dr.domain.nodes.talos import missing_role
from etcd_dr.domain.text import one_line
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock

_DETAIL_LIMIT = 300

# What programs must tell apart: by words in the sentence, else by status.
_SENTENCES = {
    "not supported for learner": "learner",
    "only available on control plane nodes": "worker",
    "no controlplane endpoints discovered yet": "no-endpoints",
}
_STATUSES = {
    Status.NOT_FOUND: "not-found",
    Status.ALREADY_EXISTS: "already-exists",
    Status.FAILED_PRECONDITION: "not-ready",
    Status.UNIMPLEMENTED: "unimplemented",
}
_NOT_OURS = hint(
    "The talosconfig may belong to another cluster or an earlier installation, or the node may be in maintenance "
    "mode (not yet configured). Check the talosconfig:",
    ShellCommand("talosctl --talosconfig FILE config info"),
)

COMPARE_CLOCKS = hint(
    "Check for clock skew between this machine and the node:",
    ShellCommand("date -u"),
    ShellCommand("curl -skI https://NODE:10250 | grep -i ^date"),
)
"""What Talos refuses a connection for, talosctl does not get past either. Every node's kubelet dates its refusal."""

_TLS = {
    "name": (
        "the node's certificate is not valid for this address",
        "Use an address that is listed in the certificate, or add this address to the node's machine.certSANs.",
    ),
    "client-expired": (
        "the node rejected the client certificate as expired",
        hint(
            "If the certificate has expired, create a new talosconfig (see `etcd-dr docs renew-a-talosconfig`). If it is still "
            "valid, the node's clock is wrong.",
            COMPARE_CLOCKS,
        ),
    ),
    "expired": ("the node's certificate has expired", COMPARE_CLOCKS),
    "client-authority": ("the node does not trust the CA that signed the client certificate", _NOT_OURS),
    "client-certificate": ("the node rejected the client certificate", _NOT_OURS),
    "not-tls": (
        "the port does not use TLS",
        "The Talos API listens on port 50000. Check the address, and check whether a proxy is in front of the node.",
    ),
    "authority": ("the node's certificate is not signed by the CA in the talosconfig", _NOT_OURS),
    "handshake": ("TLS handshake failed", _NOT_OURS),
}
"""What happened and what to do, by the word of `adapters.connections.fault_of`; `authority` is for the others, too."""
T = TypeVar("T")
_BYTES_TAG = 0x12  # field 2, length-delimited
_DIAGNOSIS_SECONDS = 3.0
_HANG_UP_SECONDS = 1.0
_DIAL_SECONDS = 3.0
FAILURES = (GRPCError, LoopClosed, OSError, StreamTerminatedError, ProtocolError, EOFError)
"""What a call may end with; a deadline that passed is an OSError too."""


def detail_of(error: GRPCError) -> str:
    """Return what the node said, shortened; it may be empty."""
    return one_line(error.message or "")[:_DETAIL_LIMIT]


def translate(
    error: BaseException, *, call: str, address: str, seconds: float, roles: Sequence[str], is_sensitive: bool = False
) -> EtcdError:
    """Return our error for a call that was not answered in time, answered with a failure, or lost its connection."""
    if isinstance(error, TimeoutError) or (isinstance(error, GRPCError) and error.status is Status.DEADLINE_EXCEEDED):
        return MemberTimeout(
            f"{call} request timed out after {round(seconds, 1):g} s",
            subject=address,
            next_step=hint(
                "Talos does not respond to this request while etcd is down. Check the state of etcd:",
                ShellCommand("etcd-dr doctor"),
            )
            if call.startswith("Etcd")
            else hint(
                "The node may be down, rebooting, or blocked by a firewall. Check the nodes:",
                ShellCommand("etcd-dr doctor"),
            ),
            context={"call": call, "deadline_seconds": seconds, "reason": "deadline"},
        )
    if isinstance(error, GRPCError):
        return _from_answer(error, call, address, roles, is_sensitive=is_sensitive)
    if isinstance(error, ssl.SSLError) and not isinstance(error, HUNG_UP):
        return _from_tls(error, call, address)
    said = str(error) or type(error).__name__
    if isinstance(error, OSError) and error.strerror:
        said = error.strerror
    return MemberUnreachable(
        f"{call} request failed: connection error: {said[:_DETAIL_LIMIT]}",
        subject=address,
        next_step="If the node is up, check that port 50000 is reachable from this machine. Use the node's own "
        "address, not a load balancer or the VIP. The VIP is unavailable when etcd loses quorum.",
        context={"call": call, "detail": said[:_DETAIL_LIMIT]},
    )


def _from_answer(error: GRPCError, call: str, address: str, roles: Sequence[str], *, is_sensitive: bool) -> EtcdError:
    detail = detail_of(error)
    status = error.status
    context = {"call": call, "grpc_status": status.name, "detail": detail}
    if status is Status.PERMISSION_DENIED and "not authorized" in detail:
        needed = missing_role(call, roles, is_sensitive=is_sensitive)
        own = ", ".join(roles) or "none"
        return AccessDenied(
            f"permission denied: {call} requires the role {needed} (client certificate roles: {own})",
            subject=address,
            next_step=hint(
                f"If etcd-dr runs in a pod, add {needed} to spec.roles in the talos.dev ServiceAccount. Also add the "
                "role to kubernetesTalosAPIAccess.allowedRoles on the control-plane nodes (see deploy/talos/).",
                "Outside the cluster, use an os:admin talosconfig to create a talosconfig with this role:",
                ShellCommand(f"talosctl config new --roles {needed} talosconfig"),
            ),
            context={**context, "needed_role": str(needed), "own_roles": own, "reason": "role"},
        )
    kind = EtcdError
    said = detail or status.name.lower()
    next_step = hint("Check the nodes:", ShellCommand("etcd-dr doctor"))
    if status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
        kind = AccessDenied
        said = detail
        next_step = hint(
            "See `etcd-dr docs talos-support/roles` for the role that this request requires. To show the roles of your "
            "certificate, run:",
            ShellCommand("talosctl config info"),
        )
    elif status is Status.UNAVAILABLE:
        kind = MemberUnreachable
        said = detail or "the node is unavailable"
        next_step = hint(
            "Try again when the node is available. To check its status, run:", ShellCommand("etcd-dr doctor")
        )
    else:
        known = next((reason for words, reason in _SENTENCES.items() if words in detail), None)
        context["reason"] = known or _STATUSES.get(status, "refused")
    return kind(f"{call} request failed: {said}", subject=address, next_step=next_step, context=context)


def _from_tls(error: ssl.SSLError, call: str, address: str) -> TlsRefused:
    said = str(getattr(error, "verify_message", "") or error.reason or error)
    reason = fault if (fault := fault_of(error)) in _TLS else "authority"
    what, next_step = _TLS[reason]
    context: dict[str, str | bool] = {"call": call, "reason": reason, "detail": said[:_DETAIL_LIMIT]}
    if reason in EXPIRY_FAULTS:
        context["certificate_expired"] = True
    return TlsRefused(f"{call} request failed: {what} ({said})", subject=address, next_step=next_step, context=context)


class RawChunk:
    """Names the answer type of calls that stream `common.Data`; what arrives is bytes."""


class ForwardedError(Exception):
    """A node that passed the call on says that the other one failed."""


class RawChunkCodec(ProtoCodec):
    """Protobuf as usual, and `RawChunk` for chunks."""

    def decode(self, data: bytes, message_type: Any) -> Any:
        return chunk_of(data) if message_type is RawChunk else super().decode(data, message_type)


def chunk_of(data: bytes) -> bytes:
    """Return the bytes of one `common.Data`. Raises ForwardedError, and DecodeError for what is none."""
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
        raise ForwardedError(one_line(message.metadata.error))
    return message.bytes


class NodeConnection:
    """A channel to one node with the thread that serves it, both of which this owns."""

    def __init__(
        self, address: NodeAddress, context: TalosContext, *, clock: Clock, others: Sequence[NodeAddress] = ()
    ) -> None:
        """`others` lead to the same node: the one that takes a connection first is used. Raises ConfigError for a
        talosconfig that cannot be used."""
        self.address = address
        self._others = tuple(others)
        self.clock = clock
        self.own = own_certificate(context)
        self._tls = tls_context(context)
        self.loop = LoopThread(f"talos {address}")
        self._channel: Channel | None = None
        self._choosing = asyncio.Lock()
        self._is_closing = False

    @property
    def metadata(self) -> dict[str, str]:
        """What every call carries: nothing, unless a node is to be reached through this one."""
        return {"node": self.address.forward_to} if self.address.forward_to else {}

    async def channel(self) -> Channel:
        """Return the channel; in the loop's thread only."""
        async with self._choosing:
            if self._channel is None:
                if self._others:
                    self.address = await _first_to_answer((self.address, *self._others))
                self._channel = Channel(self.address.host, self.address.port, ssl=self._tls, codec=RawChunkCodec())
            return self._channel

    def ask(
        self, call: str, make: Callable[[Channel], Awaitable[T]], *, seconds: float, is_sensitive: bool = False
    ) -> T:
        """Return what the call that `make` begins answers; `call` names it in errors, all of which are ours."""

        async def asking() -> T:
            return await make(await self.channel())

        try:
            return self.loop.run(asking(), seconds=seconds)
        except FAILURES as error:
            raise self.explain(error, call=call, seconds=seconds, is_sensitive=is_sensitive) from error

    def explain(
        self, error: BaseException, *, call: str, seconds: float = 0.0, is_sensitive: bool = False
    ) -> EtcdError:
        """Return our error for a call that failed, looking again where the library knows too little."""
        if not isinstance(error, TimeoutError | GRPCError):
            # A call that waits hears of its channel's end before the loop has stopped.
            if isinstance(error, LoopClosed) or self._is_closing or self.loop.is_stopped:
                closed = {"call": call, "reason": "closed"}
                return EtcdError(f"{call} request failed: the connection was closed", subject=str(self), context=closed)
            if not isinstance(error, ssl.SSLError):
                reason = why_not(self.address.host, self.address.port, self._tls, seconds=_DIAGNOSIS_SECONDS)
                error = (reason and reason.error) or error
            expires_at = self.own.certificate.not_after
            if self.clock.now() > expires_at and isinstance(error, ssl.SSLError | StreamTerminatedError):
                return TlsRefused(
                    f"{call} request failed: the client certificate expired at {expires_at:%Y-%m-%d %H:%M} UTC",
                    subject=str(self),
                    next_step=hint(
                        "Create a new talosconfig from another talosconfig that is still valid:",
                        ShellCommand("talosctl --talosconfig OTHER config new talosconfig"),
                        "If you have no valid talosconfig, see `etcd-dr docs renew-a-talosconfig`. Certificates for pods are "
                        "renewed automatically while the cluster is available.",
                    ),
                    context={"call": call, "reason": "client-expired", "certificate_expired": True},
                )
        return translate(
            error, call=call, address=str(self), seconds=seconds, roles=self.own.roles, is_sensitive=is_sensitive
        )

    def close(self) -> None:
        """End the connection and every call on it. Safe to call twice."""
        self._is_closing = True
        if self._channel is not None and not self.loop.is_stopped:
            with contextlib.suppress(LoopClosed, TimeoutError):
                self.loop.run(self._hang_up(), seconds=_HANG_UP_SECONDS)
        self.loop.stop()

    async def _hang_up(self) -> None:
        if self._channel is not None:
            self._channel.close()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()

    def __str__(self) -> str:
        return self.address.forward_to or str(self.address)


async def _first_to_answer(addresses: Sequence[NodeAddress]) -> NodeAddress:
    """Return the address that takes a connection first; the first one where none does, which then says why."""

    async def dial(address: NodeAddress) -> NodeAddress:
        _, writer = await asyncio.open_connection(address.host, address.port)
        writer.close()
        return address

    attempts = [asyncio.ensure_future(dial(address)) for address in addresses]
    try:
        for attempt in asyncio.as_completed(attempts, timeout=_DIAL_SECONDS):
            with contextlib.suppress(OSError):  # a deadline that passed is one, too
                return await attempt
    finally:
        for attempt in attempts:
            attempt.cancel()
    return addresses[0]
