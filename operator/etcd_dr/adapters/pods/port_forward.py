"""Connections to a pod's port through the API server, like `kubectl port-forward`.

The pod is fetched for each connection, so a recreated pod is picked up. Recovery decisions depend on how failures are
classified:

- If the pod is missing or pending, or etcd is not running or not listening, the error is MemberUnreachable.
- If the API server is down, times out or denies access, the error is MemberNotAsked. The member's state is unknown.
- If the API server cannot reach the node but reports the pod as ready, its own route to the node may be broken, so the
  error is MemberNotAsked. If the pod is not ready, the node is presumed down, and the error is MemberUnreachable.

The first byte of a frame is its channel: 0 for data, 1 for errors. The first frame on each channel contains the port
number (Kubernetes: kubelet/pkg/cri/streaming/portforward/websocket.go).
"""

from __future__ import annotations

import socket
import time
from contextlib import closing

from etcd_dr.adapters.kubernetes.stream import STREAM_ERRORS, PodStream
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.concurrency import start_task
from etcd_dr.domain.pods.statefulset import Document, container_status
from etcd_dr.domain.text import format_timeout
from etcd_dr.errors import ApiDenied, EtcdError, KubernetesError, MemberNotAsked, MemberUnreachable, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

_PROTOCOL = "v4.channel.k8s.io"
_DATA_CHANNEL = b"\0"
_CHUNK_BYTES = 64 << 10
_STALL_SECONDS = 60.0  # applies within a frame; the caller enforces timeouts between frames


class PortForward:
    """A `Tunnel` that forwards connections to a pod's port, using one thread per connection.

    Port-forwarding connects to localhost in the pod. Set `is_loopback_closed` if etcd does not listen on that address.
    """

    def __init__(
        self, api: StatefulSetApi, pod: str, port: int, *, url: str, container: str, is_loopback_closed: bool
    ) -> None:
        self._api = api
        self._pod = pod
        self._port = port
        self._url = url
        self._container = container
        self._is_loopback_closed = is_loopback_closed
        self._kubectl = f"kubectl -n {api.namespace}"
        self._last_error: EtcdError | None = None
        """The error that closed the last connection. It is cleared when another connection receives data."""
        self._timeout_error: EtcdError | None = None
        """The error to report if the caller times out before any connection has been established."""
        self._requested_at: float | None = None
        self._opened_at: float | None = None

    @property
    def failure(self) -> EtcdError | None:
        return self._last_error or (self._timeout_error if self._opened_at is None else None)

    def slow_open_error(self, seconds: float) -> EtcdError | None:
        if self._requested_at is None or self._opened_at is None:
            return None
        if self._opened_at - max(self._requested_at, time.monotonic() - seconds) <= seconds / 2:
            return None
        return MemberNotAsked(
            f"opening the port-forward through the Kubernetes API took {self._opened_at - self._requested_at:.1f} s "
            f"(the timeout is {format_timeout(seconds)})",
            subject=self._url,
            next_step="Increase the timeout, for example with --dial-timeout 30s.",
        )

    def open(self, seconds: float) -> socket.socket:
        relay_socket, client_socket = socket.socketpair()
        client_socket.settimeout(seconds)
        self._requested_at = self._requested_at or time.monotonic()
        self._timeout_error = self._timeout_error or self._forward_error("the request timed out")
        start_task(self._serve, relay_socket, seconds)
        return client_socket

    def _serve(self, local: socket.socket, seconds: float) -> None:
        with local:
            try:
                with closing(self._connect(seconds)) as remote:
                    self._relay(local, remote)
            except EtcdError as error:
                self._last_error = error
            except STREAM_ERRORS as error:
                self._last_error = self._forward_error(f"connection lost ({error})")

    def _connect(self, seconds: float) -> PodStream:
        path = self._api.path_of("pods", self._pod)
        try:
            pod = self._api.api.get(path, seconds=seconds)
        except ResourceMissing as error:
            raise self._unreachable_error(
                f"pod {self._pod} not found", f"describe statefulset {self._api.name}"
            ) from error
        except KubernetesError as error:
            raise self._forward_error(error.message, error) from error
        if reason := _not_running_reason(pod, self._pod, self._container):
            raise self._unreachable_error(reason, f"describe pod {self._pod}")

        message = f"node {pod['spec'].get('nodeName')}, which runs pod {self._pod}, is not responding"
        node_error = (
            self._forward_error(message) if _is_ready(pod) else self._unreachable_error(message, "get pods -o wide")
        )
        self._timeout_error = node_error
        try:
            remote = self._api.api.websocket(
                f"{path}/portforward", [("ports", str(self._port))], protocol=_PROTOCOL, seconds=seconds
            )
        except KubernetesError as error:
            is_node_failure = "backend" in error.message or "Timeout" in str(error.context.get("kind"))
            if is_node_failure:
                raise node_error from error
            raise self._forward_error(error.message, error) from error

        # Keep MemberUnreachable until data arrives. "Connection refused" is reported only after the stream opens.
        if not isinstance(self._last_error, MemberUnreachable):
            self._last_error = None
        self._opened_at = self._opened_at or time.monotonic()
        return remote

    def _relay(self, local: socket.socket, remote: PodStream) -> None:
        opened_channels: set[bytes] = set()
        while True:
            is_remote_readable, is_local_readable = remote.wait(_STALL_SECONDS, other=local)
            if is_remote_readable:
                frame = remote.receive(seconds=_STALL_SECONDS)
                if frame is None:
                    return
                channel = frame[:1]
                body = frame[1:]
                if body and channel not in opened_channels:
                    opened_channels.add(channel)
                elif body and channel != _DATA_CHANNEL:
                    self._handle_error_frame(body.decode(errors="replace"))
                    return
                elif body:
                    self._last_error = None
                    if not _try_send(local, body):
                        return
            if is_local_readable:
                if not (chunk := _receive_chunk(local)):
                    return
                remote.send(_DATA_CHANNEL + chunk, seconds=_STALL_SECONDS)

    def _handle_error_frame(self, message: str) -> None:
        if "refused" not in message.lower():
            if "reset by peer" not in message and "broken pipe" not in message:
                raise self._forward_error(message[:300])
        elif self._is_loopback_closed:
            raise MemberNotAsked(
                f"cannot port-forward to pod {self._pod}: etcd listens on the pod IP (port {self._port}) but not on "
                "localhost",
                subject=self._url,
                next_step="Run etcd-dr in a pod in the same cluster, or configure etcd to listen on 0.0.0.0 "
                "(--listen-client-urls).",
            )
        else:
            raise self._unreachable_error(
                f"connection refused in pod {self._pod}", f"logs {self._pod} -c {self._container}"
            )

    def _unreachable_error(self, message: str, kubectl_arguments: str) -> MemberUnreachable:
        next_step = hint("To find the cause, run:", ShellCommand(f"{self._kubectl} {kubectl_arguments}"))
        return MemberUnreachable(message, subject=self._url, next_step=next_step, context={"reason": "connect"})

    def _forward_error(self, reason: str, error: KubernetesError | None = None) -> MemberNotAsked:
        next_step = hint(
            "Test the port-forward manually:", ShellCommand(f"{self._kubectl} port-forward {self._pod} :{self._port}")
        )
        if isinstance(error, ApiDenied) and error.context.get("status") != 403:
            next_step = error.next_step  # the login failed, so more permissions would not help
        elif isinstance(error, ApiDenied):
            next_step = hint(
                "Port forwarding requires these permissions: get on pods, and get and create on pods/portforward. "
                "Check your permissions:",
                ShellCommand(f"{self._kubectl} auth can-i --list"),
            )
        return MemberNotAsked(
            f"port-forward through the Kubernetes API failed: {reason}", subject=self._url, next_step=next_step
        )


def raise_if_forward_is_denied(api: StatefulSetApi, pod: str, *, seconds: float) -> None:
    """Attempt a port-forward to a running pod, and raise ApiDenied if it is forbidden.

    Other failures are ignored, because the test pod has no open ports and the caller checks connectivity separately
    with `exec`.
    """
    path = f"{api.path_of('pods', pod)}/portforward"
    try:
        api.api.websocket(path, [("ports", "2379")], protocol=_PROTOCOL, seconds=seconds).close()
    except ApiDenied:
        raise
    except KubernetesError:
        return


def _not_running_reason(pod: Document, name: str, container: str) -> str:
    if gates := pod["spec"].get("schedulingGates"):
        return f"pod {name} is blocked by the scheduling gate {gates[0]['name']}"
    state = container_status(pod, container).get("state") or {}
    container_reason = next((details.get("reason") for details in state.values()), None)
    reason = container_reason or pod.get("status", {}).get("phase", "Pending")
    return "" if "running" in state else f"pod {name} is not running etcd: {reason}"


def _is_ready(pod: Document) -> bool:
    return any(
        condition["type"] == "Ready" and condition["status"] == "True"
        for condition in pod["status"].get("conditions") or ()
    )


def _receive_chunk(local: socket.socket) -> bytes:
    """Read a chunk from the local socket, or return empty bytes if the client has disconnected.

    A client disconnect is not treated as a tunnel failure.
    """
    try:
        return local.recv(_CHUNK_BYTES)
    except OSError:
        return b""


def _try_send(local: socket.socket, body: bytes) -> bool:
    try:
        local.sendall(body)
    except OSError:
        return False
    return True
