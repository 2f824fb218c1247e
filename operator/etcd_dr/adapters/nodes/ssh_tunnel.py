"""Tunnels etcd connections over ssh when this machine cannot reach etcd's ports directly."""

from __future__ import annotations

import socket
import subprocess
import tempfile
from contextlib import suppress

from etcd_dr.adapters.connections import Endpoint
from etcd_dr.adapters.nodes.shell import SshShell
from etcd_dr.adapters.programs import ProgramTimeout, run_program
from etcd_dr.concurrency import start_task
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import EtcdError, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

_SSH_FAILED = 255
_CONNECT_SECONDS = 2.0
_PROBE_SECONDS = 20.0


def try_direct_connection(endpoint: Endpoint) -> OSError | None:
    try:
        endpoint.dial(_CONNECT_SECONDS).close()
    except OSError as error:
        return error
    return None


def allows_forwarding(shell: SshShell, endpoint: Endpoint, cancellation: Cancellation) -> bool:
    """Return whether the node's sshd allows forwarding connections to the endpoint.

    The check works even if etcd is down.
    """
    # ssh reports why forwarding failed only on an unshared connection and at this log level.
    command = shell.forward_command(endpoint.address, options=("ControlPath=none", "LogLevel=INFO"))
    try:
        result = run_program(command, cancellation=cancellation, deadline=_PROBE_SECONDS)
    except ProgramTimeout:
        return False
    return result.status == 0 or "open failed: connect failed" in result.errors


class SshTunnel:
    """A `Tunnel` with one `ssh -W` process per connection."""

    def __init__(self, shell: SshShell, endpoint: Endpoint) -> None:
        self._shell = shell
        self._endpoint = endpoint
        self.failure: EtcdError | None = None

    def slow_open_error(self, seconds: float) -> EtcdError | None:
        return None

    def open(self, seconds: float) -> socket.socket:
        ssh_end, client_end = socket.socketpair()
        client_end.settimeout(seconds)
        self.failure = None
        start_task(self._forward, ssh_end)
        return client_end

    def _forward(self, connection: socket.socket) -> None:
        command = self._shell.forward_command(self._endpoint.address)
        with connection, tempfile.TemporaryFile() as errors:
            descriptor = connection.fileno()
            result = subprocess.run(
                command, stdin=descriptor, stdout=descriptor, stderr=errors, start_new_session=True, check=False
            )
            if result.returncode == _SSH_FAILED:
                errors.seek(0)
                self.failure = self._unreachable(errors.read().decode(errors="replace"))
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)  # the shared ssh connection holds a copy of the descriptor

    def _unreachable(self, errors: str) -> MemberUnreachable:
        is_refused = "refused by peer" in errors or "forwarding failed" in errors or not errors.strip()
        cause = "connection refused" if is_refused else collapse_whitespace(errors)
        return MemberUnreachable(
            f"{cause} (through {self._shell.location})",
            subject=self._endpoint.url,
            next_step=hint("Check whether etcd is running on the node:", ShellCommand("etcd-dr doctor")),
            context={"reason": "connect"},
        )
