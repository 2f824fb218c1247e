"""Runs scripts on a node, either with the local `sh` or through the user's OpenSSH client.

Scripts are fixed strings from this package. Variable input is passed as arguments and is never evaluated.

When a script runs over ssh:

- The user's ssh configuration applies. ssh never prompts for input, and no additional hosts are trusted.
- All calls share one connection (ControlMaster), whose socket is in a private directory. If etcd-dr is killed, the
  connection closes shortly afterward.
- The script prints a start marker. Any earlier output, such as a login banner, is discarded.
- The script prints an end marker on standard error. The marker shows whether exit status 255 came from the script or
  from ssh itself.
- The login shell must support single quotes, as Bourne shells and fish do.
"""

from __future__ import annotations

import contextlib
import re
import secrets
import shlex
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

from etcd_dr.adapters.nodes.scripts import PREAMBLE, WRITE_FILE
from etcd_dr.adapters.programs import ProgramResult, ProgramTimeout, StdinFeed, Write, run_program
from etcd_dr.config.connections import SshSection
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import NodeDenied, NodeError, NodeFault, NodeUnreachable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

_RESULT_STATUSES = range(10, 40)
_GRACE_SECONDS = 2.0
_RECOVERY_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
LOG_LINES = 400
"""The number of log lines to read. It must be enough to include the message that precedes a long panic trace."""
_DISK_FULL = re.compile(r"no space left on device|disk quota exceeded", re.IGNORECASE)
_PERMISSION_DENIED = re.compile(r"permission denied|operation not permitted|access denied", re.IGNORECASE)

_SSH_FAILED = 255
_CLOSE_SECONDS = 5.0
# A Unix socket path is limited to 108 bytes (unix(7)). %C expands to 40 bytes, and ssh adds 17 while connecting.
_MAX_SOCKET_DIRECTORY_LENGTH = 45
_AS_ROOT = {
    "auto": 'if [ "$(id -u)" = 0 ]; then exec sh -c "$@"; fi; exec sudo -n -- sh -c "$@"',
    "always": 'exec sudo -n -- sh -c "$@"',
    "never": 'exec sh -c "$@"',
}
# sudo-rs 0.2.5, which Debian 13 ships, starts its messages with "sudo-rs:".
_SUDO_DENIED = re.compile(r"(^|\n)sudo(-rs)?: |is not in the sudoers file|is not allowed to (execute|run)")
_LOGIN_DENIED = re.compile(
    r"permission denied \(|too many authentication failures|this account is currently not available|account has expired"
    r"|no supported authentication methods",
    re.IGNORECASE,
)
_HOST_KEY_CHANGED = re.compile(r"remote host identification has changed|host key for .* has changed", re.IGNORECASE)
_HOST_KEY_REVOKED = re.compile(r"revoked host key|host key .* revoked", re.IGNORECASE)
_HOST_KEY_REJECTED = re.compile(r"host key verification failed", re.IGNORECASE)


class Shell(Protocol):
    """Runs shell scripts on one node.

    `login` is the command line that logs in to the node. To run a command there, append it as a single argument.
    `can_copy_locally` is true if local files can be linked or copied to the node instead of being streamed.
    """

    @property
    def node(self) -> str: ...

    @property
    def location(self) -> str: ...

    @property
    def login(self) -> str: ...

    @property
    def can_copy_locally(self) -> bool: ...

    def run(
        self,
        script: str,
        *arguments: str,
        deadline: float,
        feed: StdinFeed | None = None,
        write: Write | None = None,
        is_transfer: bool = False,
    ) -> ProgramResult:
        """Run a script as root, with a timeout of `deadline` seconds.

        If `is_transfer` is set, the timeout starts again whenever `feed` or `write` has moved data.

        A result is returned if the script exits with status 0 or with a script-specific status from 10 to 39. For any
        other outcome, the method raises NodeUnreachable, NodeDenied, NodeFault or Cancelled.
        """
        ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class NodeSession:
    """Runs a series of scripts on one node. `until` is their shared deadline, in monotonic time.

    If `stall_seconds` is set, a script instead times out after it has moved no data for that long.
    """

    shell: Shell
    until: float
    recovery_id: str = ""
    stall_seconds: float | None = None

    @classmethod
    def start(cls, shell: Shell, *, deadline: float, recovery_id: str | None = None) -> NodeSession:
        """Start a session that times out after `deadline` seconds.

        Raises UsageError if `recovery_id` is not safe to use in a file name.
        """
        if recovery_id is not None and not _RECOVERY_ID.fullmatch(recovery_id):
            raise UsageError("invalid recovery ID", subject=recovery_id[:80])
        return cls(shell, time.monotonic() + deadline, recovery_id or "")

    @property
    def node(self) -> str:
        return self.shell.node

    @property
    def seconds_left(self) -> float:
        return max(0.1, self.until - time.monotonic())

    def with_time_fraction(self, fraction: float) -> NodeSession:
        return replace(self, until=self.until - (1 - fraction) * self.seconds_left)

    def run(
        self, script: str, *arguments: str, feed: StdinFeed | None = None, write: Write | None = None
    ) -> ProgramResult:
        if self.stall_seconds is not None:
            return self.shell.run(
                script, *arguments, deadline=self.stall_seconds, feed=feed, write=write, is_transfer=True
            )
        return self.shell.run(script, *arguments, deadline=self.seconds_left, feed=feed, write=write)

    def output(self, script: str, *arguments: str) -> bytes:
        return self.run(script, *arguments).output

    def run_polling(self, script: str, *arguments: str) -> ProgramResult:
        """Run a polling script that gives up shortly before the session's deadline (see `scripts.PREAMBLE`)."""
        seconds = max(0, int(self.seconds_left - _GRACE_SECONDS))
        full_script = f"wait_seconds {seconds}\n{script}"
        return self.shell.run(full_script, *arguments, deadline=self.seconds_left + _GRACE_SECONDS)

    def write_file(self, path: str, body: bytes, *, mode: str) -> None:
        self.run(WRITE_FILE, path, mode, str(len(body)), feed=lambda write: write(body))

    def log(self, script: str, name: str) -> tuple[str, ...]:
        return tuple(self.output(script, name, str(LOG_LINES)).decode(errors="replace").splitlines()[-LOG_LINES:])

    def fault(self, message: str, **details: Any) -> NodeFault:
        return NodeFault(message, subject=self.node, **details)

    def log_tail_context(self, script: str, name: str) -> dict[str, str]:
        try:
            lines = replace(self, until=self.until + _GRACE_SECONDS).log(script, name)[-10:]
        except NodeError:
            lines = ()
        return {"said": "\n".join(lines)}


class LocalShell:
    can_copy_locally = True
    login = ""

    def __init__(
        self, node: str, *, location: str, cancellation: Cancellation, program: tuple[str, ...] = ("sh",)
    ) -> None:
        self.node = node
        self.location = location
        self._program = program
        self._cancellation = cancellation

    def run(
        self,
        script: str,
        *arguments: str,
        deadline: float,
        feed: StdinFeed | None = None,
        write: Write | None = None,
        is_transfer: bool = False,
    ) -> ProgramResult:
        command = [*self._program, "-c", PREAMBLE + script, "etcd-dr", *arguments]
        try:
            result = run_program(
                command,
                deadline=deadline,
                cancellation=self._cancellation,
                feed=feed,
                write=write,
                is_transfer=is_transfer,
            )
        except ProgramTimeout as error:
            raise NodeFault(
                f"the command did not finish within {round(deadline, 1):g} s",
                subject=self.node,
                context={"said": str(error)},
            ) from error
        return check_script_result(result, node=self.node, description="local shell")

    def close(self) -> None:
        """Do nothing, because a local shell has no connection to close."""


class SshShell:
    """A `Shell` that runs scripts over ssh. It is thread-safe, but `close` must be called after all other calls."""

    can_copy_locally = False

    def __init__(self, node: str, *, address: str, settings: SshSection, cancellation: Cancellation) -> None:
        if address.startswith("-") or not address:
            raise ValueError(f"{address!r} is not a valid address")
        self.node = node
        self.location = f"ssh {settings.user + '@' if settings.user else ''}{address}"
        self._address = address
        self._settings = settings
        self._cancellation = cancellation
        self._socket_dir: Path | None = None
        self._socket_dir_lock = threading.Lock()

    def run(
        self,
        script: str,
        *arguments: str,
        deadline: float,
        feed: StdinFeed | None = None,
        write: Write | None = None,
        is_transfer: bool = False,
    ) -> ProgramResult:
        token = secrets.token_hex(8)
        start_marker = f"etcd-dr-began-{token}\n".encode()
        end_marker = f"etcd-dr-ended-{token}"
        # The node assembles the markers with printf, so an echoed command line cannot contain them. The script runs
        # in a subshell, so the end marker is printed regardless of how the script exits.
        full_script = (
            f"printf '%s-%s\\n' etcd-dr-began {token}\n"
            f"(\n{PREAMBLE}{script})\n"
            "status=$?\n"
            f"printf '%s-%s\\n' etcd-dr-ended {token} >&2\n"
            "exit $status\n"
        )

        filtered_write = AfterMarkerWriter(start_marker, write) if write is not None else None
        remote_command = shlex.join(
            ["sh", "-c", _AS_ROOT[self._settings.sudo], "sh", full_script, "etcd-dr", *arguments]
        )
        command = [*self._ssh_command(), "-T", "--", self._address, remote_command]
        try:
            result = run_program(
                command,
                deadline=deadline,
                cancellation=self._cancellation,
                feed=feed,
                write=filtered_write,
                is_transfer=is_transfer,
            )
        except ProgramTimeout as error:
            # Earlier scripts may have used almost all of the time, so avoid reporting a timeout of 0 s.
            raise NodeUnreachable(
                f"no response within {deadline:.0f} s" if deadline >= 1 else "timed out waiting for a response",
                subject=self.node,
                next_step=self._connection_hint(),
                context={"said": str(error)},
            ) from error
        errors, marker, _ = result.errors.partition(end_marker)
        if not marker:
            raise self._classify_failure(result)
        output = result.output.partition(start_marker)[2]
        return check_script_result(
            ProgramResult(result.status, output, errors.strip()), node=self.node, description=self.location
        )

    def close(self) -> None:
        if self._socket_dir is None:
            return
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            subprocess.run(
                [*self._ssh_command(), "-O", "exit", "--", self._address],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=_CLOSE_SECONDS,
                check=False,
            )
        shutil.rmtree(self._socket_dir, ignore_errors=True)
        self._socket_dir = None

    @property
    def login(self) -> str:
        settings = self._settings
        words = [settings.program]
        if settings.config_file is not None:
            words += ["-F", str(settings.config_file)]
        if settings.port is not None:
            words += ["-p", str(settings.port)]
        if settings.identity_file is not None:
            words += ["-i", str(settings.identity_file)]
        words += [f"-o{option}" for option in settings.options]
        return shlex.join([*words, f"{settings.user}@{self._address}" if settings.user else self._address])

    def forward_command(self, destination: str, *, options: Sequence[str] = ()) -> list[str]:
        """Return an ssh command that forwards its standard input and output to `destination`.

        `destination` is a `host:port` address as seen from the node.
        """
        program, *arguments = self._ssh_command()
        return [program, *(f"-o{option}" for option in options), *arguments, "-W", destination, "--", self._address]

    def _connection_hint(self) -> str:
        return hint("Test the ssh connection:", ShellCommand(f"{self.login} true"))

    def _ssh_command(self) -> list[str]:
        settings = self._settings
        command = [settings.program]
        if settings.config_file is not None:
            command += ["-F", str(settings.config_file)]
        # ssh uses the first value of each option (ssh_config(5)), so the user's options come first.
        command += [f"-o{option}" for option in settings.options]
        command += [
            "-oBatchMode=yes",
            f"-oConnectTimeout={max(1, round(settings.connect_timeout.total_seconds()))}",
            "-oServerAliveInterval=5",
            "-oServerAliveCountMax=3",
            "-oLogLevel=ERROR",
            "-oControlMaster=auto",
            f"-oControlPath={self._ensure_socket_dir()}/%C",
            "-oControlPersist=30",
            "-oForwardAgent=no",
            "-oForwardX11=no",
            "-oClearAllForwardings=yes",
            "-oRemoteCommand=none",
        ]
        login_options = {"User": settings.user, "Port": settings.port, "IdentityFile": settings.identity_file}
        return command + [f"-o{name}={value}" for name, value in login_options.items() if value is not None]

    def _ensure_socket_dir(self) -> Path:
        with self._socket_dir_lock:
            if self._socket_dir is None:
                base = tempfile.gettempdir()
                if len(base) > _MAX_SOCKET_DIRECTORY_LENGTH - len("/edr-xxxxxxxx"):
                    base = "/tmp"  # noqa: S108 - mkdtemp creates a private directory in it
                self._socket_dir = Path(tempfile.mkdtemp(prefix="edr-", dir=base))
            return self._socket_dir

    def _classify_failure(self, result: ProgramResult) -> NodeError:
        errors = result.errors
        last_line = collapse_whitespace(
            next((line for line in reversed(errors.splitlines()) if line.strip()), f"exit status {result.status}")
        )
        error_type: type[NodeError] = NodeDenied
        next_step = self._connection_hint()
        if _SUDO_DENIED.search(errors):
            message = "sudo failed"
            next_step = "Allow this user to run sudo without a password on the node, or log in as root."
        elif _LOGIN_DENIED.search(errors):
            message = "the ssh login was denied"
        elif _HOST_KEY_CHANGED.search(errors):
            message = "the ssh host key has changed"
            next_step = hint(
                "If the node was reinstalled, verify its new fingerprint and remove the old key from known_hosts. "
                "This command shows the fingerprint and the location of the old key:",
                ShellCommand(f"{self.login} true"),
            )
        elif _HOST_KEY_REVOKED.search(errors):
            message = "the ssh host key is revoked"
        elif _HOST_KEY_REJECTED.search(errors):
            message = "the ssh host key is unknown"
            next_step = hint(
                "Connect to each node once, verify its fingerprint, and accept the key:",
                ShellCommand(f"{self.login} true"),
            )
        elif result.status in (_SSH_FAILED, -9, -15):
            error_type = NodeUnreachable
            message = "cannot connect over ssh"
        else:
            error_type = NodeFault
            message = "cannot run sh from the login shell"
        context: dict[str, str | int | float | bool | None] = {"said": errors[-2000:], "status": result.status}
        return error_type(f"{message}: {last_line}", subject=self.node, next_step=next_step, context=context)


class AfterMarkerWriter:
    """A writer that discards everything up to and including a marker, which may span several chunks."""

    def __init__(self, marker: bytes, write: Write) -> None:
        self._marker = marker
        self._write = write
        self._pending = b""
        self._is_past_marker = False

    def __call__(self, chunk: bytes) -> None:
        if self._is_past_marker:
            self._write(chunk)
            return
        before, marker, after = (self._pending + chunk).partition(self._marker)
        self._is_past_marker = bool(marker)
        self._pending = before[-len(self._marker) :]
        if after:
            self._write(after)


def check_script_result(result: ProgramResult, *, node: str, description: str) -> ProgramResult:
    if result.status == 0 or result.status in _RESULT_STATUSES:
        return result
    lines = [line for line in result.errors.splitlines() if line.strip()]
    reason = collapse_whitespace(lines[-1]) if lines else f"exit status {result.status}"
    context: dict[str, str | int | float | bool | None] = {"said": "\n".join(lines[-10:]), "status": result.status}
    if _DISK_FULL.search(result.errors):
        raise NodeFault(
            f"{description}: no space left on the node ({reason})",
            subject=node,
            next_step="Free disk space on the node, then run the same command again. To find the full file system, "
            "run `df` on the node.",
            context={**context, "reason": "disk-full"},
        )
    if _PERMISSION_DENIED.search(result.errors):
        raise NodeDenied(
            f"{description}: {reason}",
            subject=node,
            next_step="Log in as root, or allow passwordless sudo (see control_plane.ssh.sudo).",
            context=context,
        )
    raise NodeFault(
        f"{description}: {reason}",
        subject=node,
        next_step="Nothing was deleted. Fix the cause, then run the same command again. To see more of the node's "
        "output, add --log-level debug.",
        context=context,
    )
