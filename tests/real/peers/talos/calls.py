"""Machine API calls, their errors, and the log lines that they produce.

- As in grpc-go, an error without a gRPC status is reported as Unknown.
- Before responding, machined logs three lines per call and apid logs one, with the node's time and the caller's
  metadata. This was observed on Talos 1.4.6 (siderolabs/talos#7439). The details follow the source at v1.13.9: the
  pkg/grpc middleware (log, authz and auth/unix), services/machined.go and internal/app/apid.
- Except in container mode, the console dashboard makes nine calls every five seconds. These quickly push the relevant
  lines out of the tail of machined's log.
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


class CallError(Exception):
    """Fails a call with a gRPC status and message."""

    def __init__(self, status: Status, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.go_code = "".join(word.capitalize() for word in status.name.split("_"))


def unknown(message: str) -> CallError:
    """Return the equivalent of a Go error that has no gRPC status."""
    return CallError(Status.UNKNOWN, message)


def not_simulated(operation: str) -> CallError:
    """Return the error for an operation that real Talos supports, but that etcd-dr must never request."""
    return CallError(Status.UNIMPLEMENTED, f"not supported by the Talos API simulator: {operation}")


NOT_AUTHORIZED = "not authorized"


@dataclass(frozen=True, slots=True)
class Call:
    """An incoming call. `roles` come from the client certificate, and `path` is the full gRPC method name."""

    method: str
    roles: frozenset[str]
    path: str = ""
    metadata: tuple[tuple[str, str], ...] = ()
    user_agent: str = ""

    @property
    def nodes(self) -> list[str]:
        return [value for key, value in self.metadata if key == "nodes"]

    @property
    def is_from_talosctl(self) -> bool:
        return "grpc-go/" in self.user_agent


_DASHBOARD_INTERVAL = timedelta(seconds=5)
_DASHBOARD_CALLS = (
    "LoadAvg",
    "Memory",
    "SystemStat",
    "CPUFreqStats",
    "CPUInfo",
    "NetworkDeviceStats",
    "DiskStats",
    "Processes",
    "ServiceList",
)
_GO_USER_AGENT = "grpc-go/1.81.1"


@contextmanager
def log_call(node: Node, call: Call, *, kind: str) -> Iterator[None]:
    """Log a call after it succeeds or fails. `kind` is `unary` or `stream`."""
    started = time.monotonic()
    outcome = ("OK", "Success")
    try:
        yield
    except CallError as error:
        outcome = error.go_code, _as_go_error(error)
        raise
    except asyncio.CancelledError:
        outcome = "Unknown", "context canceled"
        raise
    finally:
        code, message = outcome
        elapsed = f"{(time.monotonic() - started) * 1000:.6f}ms"
        line = f"{code} [{call.path}] {elapsed} {kind} {message}"
        _log_authorization(node, call, service="apid", is_allowed=message != _PERMISSION_DENIED)
        metadata = {"content-type": "application/grpc", **dict(call.metadata)}
        roles = {"talos-role": ",".join(sorted(call.roles)), "user-agent": _GO_USER_AGENT}
        node.log(f"{line} ({_format_metadata({':authority': 'localhost', **metadata, **roles})})", prefix="machined ")
        address = f"{node.address}:{API_PORT}"
        node.log_apid(
            f"{line} ({_format_metadata({':authority': address, **metadata, 'user-agent': call.user_agent})})"
        )


def log_dashboard_calls(node: Node, duration: timedelta) -> None:
    """Log the calls that the console dashboard would have made during the last `duration`."""
    if node.settings.mode == "container":
        return
    for round_ in range(duration // _DASHBOARD_INTERVAL, 0, -1):
        for name in _DASHBOARD_CALLS:
            call = Call(name, frozenset({READER}), path=f"/machine.MachineService/{name}")
            _log_authorization(node, call, service="dashboard", ago=round_ * _DASHBOARD_INTERVAL)
            metadata = {":authority": "localhost", "content-type": "application/grpc", "talos-role": READER}
            line = f"OK [{call.path}] 412.305µs unary Success ({_format_metadata(metadata | {'user-agent': _GO_USER_AGENT})})"
            node.log(line, prefix="machined ", ago=round_ * _DASHBOARD_INTERVAL)


_PERMISSION_DENIED = f"rpc error: code = PermissionDenied desc = {NOT_AUTHORIZED}"


def _as_go_error(error: CallError) -> str:
    """Format an error as Go does. An error without a gRPC status has no prefix."""
    if error.status is Status.UNKNOWN:
        return error.message
    return f"rpc error: code = {error.go_code} desc = {error.message}"


def _log_authorization(
    node: Node, call: Call, *, service: str, is_allowed: bool = True, ago: timedelta = timedelta()
) -> None:
    allowed, roles = (" ".join(sorted(role_set)) for role_set in (allowed_roles(call.method, node.release), call.roles))
    matched = f'authorized based on PID (1732) match with service "{service}" (allowed roles [{roles}])'
    verdict = f"authorized ([{allowed}] includes [{roles}])"
    if not is_allowed:
        verdict = f"not authorized ([{allowed}] doesn't include [{roles}])"
    node.log(matched, prefix="machined/authz/unix/authorizer ", ago=ago)
    node.log(verdict, prefix="machined/authz/authorizer ", ago=ago)


def _format_metadata(metadata: dict[str, str]) -> str:
    return ";".join(f"{key}={metadata[key]}" for key in sorted(metadata))
