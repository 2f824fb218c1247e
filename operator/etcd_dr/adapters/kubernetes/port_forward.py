"""Connections to a port of a pod through the API server, as `kubectl port-forward` makes them, and what their failures mean.

The pod is looked up for each connection, so one that was made anew is found. Recoveries judge by the failures:
- No pod, one that waits, no running etcd in it, nothing that listens: MemberUnreachable, as a refused connection is.
- The API server is away, too slow or denies it: MemberNotAsked, which says nothing about the member.
- The API server does not get through to the pod's node: the same while it calls the pod ready, since its own way to the
  nodes may be at fault. Else MemberUnreachable: that is how a node looks that is gone.

Each frame begins with its channel, 0 for data and 1 for errors, and the first of each has the port (Kubernetes:
kubelet/pkg/cri/streaming/portforward/websocket.go).
"""

from __future__ import annotations

import socket
import threading
import time
from contextlib import closing

from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.adapters.kubernetes.stream import STREAM_ERRORS, Stream
from etcd_dr.domain.nodes.statefulset import Document, container_status
from etcd_dr.errors import ApiDenied, EtcdError, KubernetesError, MemberNotAsked, MemberUnreachable, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

_PROTOCOL = "v4.channel.k8s.io"
_DATA = b"\0"
_PIECE_BYTES = 64 << 10
_STALL_SECONDS = 60.0  # within a frame; between frames the connection's owner has the deadlines


class PortForward:
    """Implements adapters.connections.Tunnel, with a thread for each connection.

    `url` is what errors call it. `is_deaf`: etcd does not listen where a forward arrives.
    """

    def __init__(self, api: StatefulSetApi, pod: str, port: int, *, url: str, container: str, is_deaf: bool) -> None:
        self._api = api
        self._pod = pod
        self._port = port
        self._url = url
        self._container = container
        self._is_deaf = is_deaf
        self._kubectl = f"kubectl -n {api.namespace}"
        self._ended: EtcdError | None = None
        """Why the last connection ended, until another one brings data."""
        self._awaited: EtcdError | None = None
        """What silence means while no connection has come about."""
        self._asked_at: float | None = None
        self._opened_at: float | None = None

    @property
    def failure(self) -> EtcdError | None:
        return self._ended or (self._awaited if self._opened_at is None else None)

    def delay(self, seconds: float) -> EtcdError | None:
        if self._asked_at is None or self._opened_at is None:
            return None
        if self._opened_at - max(self._asked_at, time.monotonic() - seconds) <= seconds / 2:
            return None
        return MemberNotAsked(
            f"opening the port-forward through the Kubernetes API took {self._opened_at - self._asked_at:.1f} s (the "
            f"request timeout is {seconds:.3g} s)",
            subject=self._url,
            next_step="Increase the timeout, for example with --command-timeout 30s.",
        )

    def open(self, seconds: float) -> socket.socket:
        ours, theirs = socket.socketpair()
        theirs.settimeout(seconds)
        self._asked_at = self._asked_at or time.monotonic()
        self._awaited = self._awaited or self._not_asked("the request timed out")
        threading.Thread(target=self._serve, args=(ours, seconds), name=f"forward {self._url}", daemon=True).start()
        return theirs

    def _serve(self, near: socket.socket, seconds: float) -> None:
        with near:
            try:
                with closing(self._connect(seconds)) as far:
                    self._carry(near, far)
            except EtcdError as error:
                self._ended = error
            except STREAM_ERRORS as error:
                self._ended = self._not_asked(f"connection lost ({error})")

    def _connect(self, seconds: float) -> Stream:
        """Raises EtcdError."""
        path = self._api.path_of("pods", self._pod)
        try:
            pod = self._api.api.get(path, seconds=seconds)
        except ResourceMissing as error:
            raise self._down(f"pod {self._pod} not found", f"describe statefulset {self._api.name}") from error
        except KubernetesError as error:
            raise self._not_asked(error.message, error) from error
        if why := _why_not_running(pod, self._pod, self._container):
            raise self._down(why, f"describe pod {self._pod}")
        node = f"node {pod['spec'].get('nodeName')}, which runs pod {self._pod}, is not responding"
        self._awaited = silent = self._not_asked(node) if _is_ready(pod) else self._down((node), "get pods -o wide")
        try:
            far = self._api.api.websocket(
                f"{path}/portforward", [("ports", str(self._port))], protocol=_PROTOCOL, seconds=seconds
            )
        except KubernetesError as error:
            is_node = "backend" in error.message or "Timeout" in str(error.context.get("kind"))
            raise silent if is_node else self._not_asked(error.message, error) from error
        if not isinstance(self._ended, MemberUnreachable):  # a refusal comes only now, and would again
            self._ended = None
        self._opened_at = self._opened_at or time.monotonic()
        return far

    def _carry(self, near: socket.socket, far: Stream) -> None:
        """Copy both ways until a side ends. Raises EtcdError for what the node says, and what the WebSocket does."""
        greeted: set[bytes] = set()
        while True:
            is_far_readable, is_near_readable = far.wait(_STALL_SECONDS, other=near)
            if is_far_readable:
                frame = far.receive(seconds=_STALL_SECONDS)
                if frame is None:
                    return
                channel = frame[:1]
                body = frame[1:]
                if body and channel not in greeted:
                    greeted.add(channel)
                elif body and channel != _DATA:
                    self._heard(body.decode(errors="replace"))
                    return
                elif body:
                    self._ended = None
                    if not _handed_on(near, body):
                        return
            if is_near_readable:
                if not (piece := _taken(near)):
                    return
                far.send(_DATA + piece, seconds=_STALL_SECONDS)

    def _heard(self, said: str) -> None:
        """Raise what the node's words mean; nothing where etcd itself ended a connection that it had taken."""
        if "refused" not in said.lower():
            if "reset by peer" not in said and "broken pipe" not in said:
                raise self._not_asked(said[:300])
        elif self._is_deaf:
            raise MemberNotAsked(
                f"cannot port-forward to pod {self._pod}: etcd listens on the pod IP (port {self._port}) but not on "
                "localhost",
                subject=self._url,
                next_step="Run etcd-dr in a pod in the same cluster, or configure etcd to listen on 0.0.0.0 "
                "(--listen-client-urls).",
            )
        else:
            raise self._down(f"connection refused in pod {self._pod}", f"logs {self._pod} -c {self._container}")

    def _down(self, what: str, look: str) -> MemberUnreachable:
        next_step = hint("To find the cause, run:", ShellCommand(f"{self._kubectl} {look}"))
        return MemberUnreachable(what, subject=self._url, next_step=next_step, context={"reason": "connect"})

    def _not_asked(self, why: str, error: KubernetesError | None = None) -> MemberNotAsked:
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
            f"port-forward through the Kubernetes API failed: {why}", subject=self._url, next_step=next_step
        )


def raise_if_forward_is_denied(api: StatefulSetApi, pod: str, *, seconds: float) -> None:
    """Open and close a port-forward to a running pod. Raises ApiDenied.

    Other failures are ignored: the pod has no open port, and `exec` already tests the rest of the connection.
    """
    path = f"{api.path_of('pods', pod)}/portforward"
    try:
        api.api.websocket(path, [("ports", "2379")], protocol=_PROTOCOL, seconds=seconds).close()
    except ApiDenied:
        raise
    except KubernetesError:
        return


def _why_not_running(pod: Document, name: str, container: str) -> str:
    if gates := pod["spec"].get("schedulingGates"):
        return f"pod {name} is blocked by the scheduling gate {gates[0]['name']}"
    state = container_status(pod, container).get("state") or {}
    reason = next((each.get("reason") for each in state.values()), None) or pod.get("status", {}).get(
        "phase", "Pending"
    )
    return "" if "running" in state else f"pod {name} is not running etcd: {reason}"


def _is_ready(pod: Document) -> bool:
    return any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions") or ())


def _taken(near: socket.socket) -> bytes:
    """Return what our side sends; nothing once it has hung up, which is no fault of the way."""
    try:
        return near.recv(_PIECE_BYTES)
    except OSError:
        return b""


def _handed_on(near: socket.socket, body: bytes) -> bool:
    try:
        near.sendall(body)
    except OSError:
        return False
    return True
