"""What a call to the machine API carries, how it is refused, and what the node's logs say of it.

- An error without a status of its own is Unknown in Go's gRPC, and so it is here: `unknown("…")`.
- machined writes three lines of every call before it answers, and apid one, each with the node's own time and the
  metadata that the caller sent. Seen on a node of 1.4.6 (siderolabs/talos#7439); for the rest the source decides:
  pkg/grpc middleware log, authz and auth/unix, services/machined.go and internal/app/apid, read at v1.13.9.
- A node that is no container has a dashboard on its console, which asks nine questions every five seconds: what matters in
  machined's log soon lies far up.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta

from grpclib.const import Status

from real.peers.talos.node import API_PORT, Node
from real.peers.talos.roles import READER, allowed_roles


class Refusal(Exception):
    """A call ends with this status and these words."""

    def __init__(self, status: Status, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.go_code = "".join(word.capitalize() for word in status.name.split("_"))


def unknown(message: str) -> Refusal:
    """Return the refusal that an error without a gRPC status becomes."""
    return Refusal(Status.UNKNOWN, message)


def not_modelled(what: str) -> Refusal:
    """Return the refusal of what a real node would do, and etcd-dr must never ask for."""
    return Refusal(Status.UNIMPLEMENTED, f"the double does not do this: {what}")


NOT_AUTHORIZED = "not authorized"


@dataclass(frozen=True, slots=True)
class Call:
    """Who calls what: the name of the method, and the roles from the caller's certificate.

    `path` is the method's full name, and `metadata` what the caller sent with the call.
    """

    method: str
    roles: frozenset[str]
    path: str = ""
    metadata: tuple[tuple[str, str], ...] = ()
    user_agent: str = ""


_EVERY = timedelta(seconds=5)
_OF_THE_DASHBOARD = "LoadAvg Memory SystemStat CPUFreqStats CPUInfo NetworkDeviceStats DiskStats Processes ServiceList"
_FROM_GO = "grpc-go/1.81.1"


@contextmanager
def written_down(node: Node, call: Call, *, kind: str) -> Iterator[None]:
    """Write the lines of a call once it has been answered or refused; `kind` is `unary` or `stream`."""
    begun, told = time.monotonic(), ("OK", "Success")
    try:
        yield
    except Refusal as refusal:
        told = refusal.go_code, _as_go_error(refusal)
        raise
    except asyncio.CancelledError:
        told = "Unknown", "context canceled"
        raise
    finally:
        code, message = told
        took = f"{(time.monotonic() - begun) * 1000:.6f}ms"
        line = f"{code} [{call.path}] {took} {kind} {message}"
        _authorize(node, call, service="apid", is_allowed=message != _REFUSED)
        sent = {"content-type": "application/grpc", **dict(call.metadata)}
        roles = {"talos-role": ",".join(sorted(call.roles)), "user-agent": _FROM_GO}
        node.log(f"{line} ({_pairs({':authority': 'localhost', **sent, **roles})})", prefix="machined ")
        address = f"{node.address}:{API_PORT}"
        node.log_of_apid(f"{line} ({_pairs({':authority': address, **sent, 'user-agent': call.user_agent})})")


def write_for_dashboard(node: Node, length: timedelta) -> None:
    """Write what the dashboard has machined write in a time of that length, which ends now."""
    if node.settings.mode == "container":
        return
    for round_ in range(length // _EVERY, 0, -1):
        for name in _OF_THE_DASHBOARD.split():
            call = Call(name, frozenset({READER}), path=f"/machine.MachineService/{name}")
            _authorize(node, call, service="dashboard", ago=round_ * _EVERY)
            told = {":authority": "localhost", "content-type": "application/grpc", "talos-role": READER}
            line = f"OK [{call.path}] 412.305µs unary Success ({_pairs(told | {'user-agent': _FROM_GO})})"
            node.log(line, prefix="machined ", ago=round_ * _EVERY)


_REFUSED = f"rpc error: code = PermissionDenied desc = {NOT_AUTHORIZED}"


def _as_go_error(refusal: Refusal) -> str:
    """Return what Go prints of an error: one without a status of its own is only its text."""
    if refusal.status is Status.UNKNOWN:
        return refusal.message
    return f"rpc error: code = {refusal.go_code} desc = {refusal.message}"


def _authorize(node: Node, call: Call, *, service: str, is_allowed: bool = True, ago: timedelta = timedelta()) -> None:
    allowed, roles = (" ".join(sorted(each)) for each in (allowed_roles(call.method, node.release), call.roles))
    matched = f'authorized based on PID (1732) match with service "{service}" (allowed roles [{roles}])'
    verdict = f"authorized ([{allowed}] includes [{roles}])"
    if not is_allowed:
        verdict = f"not authorized ([{allowed}] doesn't include [{roles}])"
    node.log(matched, prefix="machined/authz/unix/authorizer ", ago=ago)
    node.log(verdict, prefix="machined/authz/authorizer ", ago=ago)


def _pairs(metadata: dict[str, str]) -> str:
    return ";".join(f"{key}={metadata[key]}" for key in sorted(metadata))
