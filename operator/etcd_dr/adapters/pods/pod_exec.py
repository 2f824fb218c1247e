"""Runs a command in a container through the Kubernetes `exec` API.

The API expects the command in the URL, but proxies limit the length of URLs. For example, nginx allows 8 KiB. The URL
therefore contains only a short, fixed launcher script, which reads the real command from the first line of standard
input. The remaining input is passed to that command.

If a command exits while its output is still in transit, Kubernetes can drop the rest of the output and report success
(kubernetes/kubernetes#124571). A wrapper script therefore appends a trailer with the exit status to the output, and
keeps running until standard input is closed. Output without a trailer is incomplete. For a download, the client closes
standard input only after it has received the trailer.

This module requires version 5 of the `exec` protocol, because earlier versions cannot close standard input (Kubernetes
1.30, KEP-4006). In this protocol, each message starts with its channel number.
"""

from __future__ import annotations

import json
import secrets
import shlex
import time
from collections.abc import Sequence
from contextlib import suppress

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.stream import STREAM_ERRORS, PodStream
from etcd_dr.adapters.programs import ProgramResult, StdinFeed, Write

_PROTOCOL = "v5.channel.k8s.io"
_STDIN = b"\x00"
_STDOUT = b"\x01"
_STDERR = b"\x02"
_STATUS = b"\x03"
_CLOSE = b"\xff"
_MESSAGE_BYTES = 1 << 16
_STDERR_BYTES = 8192
_NO_COMMAND = 97
# POSIX `read` consumes nothing after the newline. It fails on a truncated line, so a partial command never runs.
_LAUNCHER = f'LC_ALL=C; IFS= read -r line || exit {_NO_COMMAND}; eval "exec $(printf %b "$line")"'
# Arguments: MARKER COMMAND... The trailer consists of the marker and a three-digit exit status.
# Without the final `exit`, BusyBox replaces the shell with `cat`, which closes standard output. containerd then closes
# standard input, so the wrapper would exit too early.
_WRAPPER = 'marker=$1; shift; "$@" {redirection}; printf %s%03d "$marker" "$?"; cat > /dev/null 2>&1; exit'
_STATUS_DIGITS = 3


class ExecInterrupted(Exception):
    """The connection closed, or the deadline passed, before the exit status arrived."""


class _InputClosed(Exception):
    """The command has exited, or the connection is closed."""


def open_exec(api: KubernetesApi, pod_path: str, container: str, *, seconds: float) -> PodStream:
    query = [("command", word) for word in ("sh", "-c", _LAUNCHER)]
    query += [("container", container), ("stdin", "1"), ("stdout", "1"), ("stderr", "1")]
    return api.websocket(f"{pod_path}/exec", query, protocol=_PROTOCOL, seconds=seconds)


class ExecSession:
    """Runs one command over a stream from `open_exec`. `until` is a deadline on the monotonic clock.

    If `stall_seconds` is set, the deadline moves that far ahead whenever data is sent or received.
    """

    def __init__(
        self, stream: PodStream, *, until: float, write: Write | None, stall_seconds: float | None = None
    ) -> None:
        self._stall_seconds = stall_seconds
        self._stream = stream
        self.until = until
        self._stdout = bytearray()
        self._write = write or self._stdout.extend
        self._streams_output = write is not None
        self._marker = secrets.token_hex(16)
        self._possible_trailer = b""
        self._exit_status: int | None = None
        self._stderr = b""
        self._api_status = b""
        self._is_closed = False

    def run(self, command: Sequence[str], feed: StdinFeed | None) -> ProgramResult:
        """Run the command. Raises ExecInterrupted unless its entire output and its exit status arrive."""
        wrapper = _WRAPPER.format(redirection="< /dev/null" if feed is None else "")
        line = shlex.join(("sh", "-c", wrapper, "sh", self._marker, *command))
        line = line.replace("\\", "\\\\").replace("\n", "\\n")
        with suppress(_InputClosed):
            self._send_input(f"{line}\n".encode(errors="surrogateescape"))
            if feed is not None:
                feed(self._send_input)
            elif self._streams_output:
                self._wait_for_trailer()
        with suppress(_InputClosed):
            self._send(_CLOSE + _STDIN)
        while not self._is_closed:
            self._receive(wait_seconds=self._seconds_left())
        if self._exit_status is None:
            raise ExecInterrupted(self._interruption_reason())
        return ProgramResult(self._exit_status, bytes(self._stdout), self._stderr.decode(errors="replace").strip())

    def _wait_for_trailer(self) -> None:
        while self._exit_status is None and not self._is_closed:
            self._receive(wait_seconds=self._seconds_left())

    def _interruption_reason(self) -> str:
        try:
            status = json.loads(self._api_status)
        except ValueError:
            return "the stream closed before the command finished"
        if status.get("status") == "Success":
            return "the command's output was truncated"
        causes = (status.get("details") or {}).get("causes") or ()
        if {"reason": "ExitCode", "message": str(_NO_COMMAND)} in causes:
            return "standard input did not reach the container"
        return str(status.get("message", "the command was not run"))

    def _send_input(self, chunk: bytes) -> None:
        for start in range(0, len(chunk), _MESSAGE_BYTES):
            if self._exit_status is not None:
                raise _InputClosed
            self._send(_STDIN + chunk[start : start + _MESSAGE_BYTES])
            self._note_progress()

    def _send(self, message: bytes) -> None:
        while not self._is_closed and self._receive(wait_seconds=0):
            pass
        if self._is_closed or self._api_status:
            raise _InputClosed
        try:
            self._stream.send(message, seconds=self._seconds_left())
        except STREAM_ERRORS as error:  # the command's output and status may still be readable
            raise _InputClosed from error

    def _receive(self, *, wait_seconds: float) -> bool:
        """Process the next message. Return False if none arrived."""
        try:
            is_readable, _ = self._stream.wait(wait_seconds)
            if not is_readable:
                return False
            message = self._stream.receive(seconds=self._seconds_left())
        except STREAM_ERRORS as error:
            if self._exit_status is None and not self._api_status:
                raise ExecInterrupted(str(error) or type(error).__name__) from error
            message = None
        if message is None:
            self._is_closed = True
            return True
        channel = message[:1]
        payload = message[1:]
        if channel == _STDOUT and payload:
            self._handle_output(payload)
            self._note_progress()
        elif channel == _STDERR:
            self._stderr = (self._stderr + payload)[-_STDERR_BYTES:]
        elif channel == _STATUS:
            self._api_status += payload
        return True

    def _handle_output(self, payload: bytes) -> None:
        """Forward the output, except for the last bytes, which may be the trailer."""
        trailer_bytes = len(self._marker) + _STATUS_DIGITS
        received = self._possible_trailer + payload
        self._possible_trailer = received[-trailer_bytes:]
        if output := received[:-trailer_bytes]:
            self._write(output)
        if self._possible_trailer[:-_STATUS_DIGITS] == self._marker.encode():
            self._exit_status = int(self._possible_trailer[-_STATUS_DIGITS:])

    def _note_progress(self) -> None:
        if self._stall_seconds is not None:
            self.until = time.monotonic() + self._stall_seconds

    def _seconds_left(self) -> float:
        seconds = self.until - time.monotonic()
        if seconds <= 0:
            raise ExecInterrupted("timed out")
        return seconds
