"""Runs scripts on a node: by this machine's `sh`, or over the user's own OpenSSH.

- A script is one of this package's own texts; everything that varies is an argument, and arguments are never parsed.
- Exit status 0 is success; statuses from 10 to 39 are a script's own answers, given to the caller; everything else is a
  failure, and the end of standard error says which.
- ssh is the user's: their configuration, agent, jump hosts and known hosts. Nothing is asked (BatchMode), and no host
  is trusted that the user does not trust.
- One connection serves all calls (ControlMaster), over a socket in a directory of our own. It ends with `close`, and by
  itself soon after a command that was killed.
- ssh ends with status 255 for its own failures and for some of the far side's. So a script reports that it ended, and
  how, on standard error; where that line is missing, something before or around the script failed, and ssh's words say
  what.
- A login shell may print before the script does, by an `echo` in ~/.bashrc or a banner. So a script begins with a mark
  of its own on standard output, and what comes before it is dropped.
- What runs there is `sh -c SCRIPT etcd-dr ARGUMENT...`, every word quoted; the login shell must understand single
  quotes, as every Bourne shell and fish do.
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

from etcd_dr.adapters.platforms.scripts import PREAMBLE, WRITE_FILE
from etcd_dr.adapters.programs import Completed, DeadlinePassed, Feed, Write, run_program
from etcd_dr.config.connections import SshSection
from etcd_dr.domain.text import one_line
from etcd_dr.errors import NodeDenied, NodeError, NodeFault, NodeUnreachable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

_ANSWERS = range(10, 40)
_GRACE_SECONDS = 2.0
_RECOVERY_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
LOG_LINES = 400
"""How much of a log is read: a panic's stack is long, and what it is about stands before it."""
_NO_ROOM = re.compile(r"no space left on device|disk quota exceeded", re.IGNORECASE)
_NO_RIGHT = re.compile(r"permission denied|operation not permitted|access denied", re.IGNORECASE)

_SSH_FAILED = 255
_CLOSE_SECONDS = 5.0
# A Unix socket's path may have 108 bytes (unix(7)); %C takes 40 and ssh adds 17 while it connects.
_LONGEST_SOCKET_DIRECTORY = 45
_AS_ROOT = {
    "auto": 'if [ "$(id -u)" = 0 ]; then exec sh -c "$@"; fi; exec sudo -n -- sh -c "$@"',
    "always": 'exec sudo -n -- sh -c "$@"',
    "never": 'exec sh -c "$@"',
}
_SUDO_REFUSES = re.compile(r"(^|\n)sudo: |is not in the sudoers file|is not allowed to (execute|run)")
_LOGIN_REFUSED = re.compile(
    r"permission denied \(|too many authentication failures|this account is currently not available|account has expired"
    r"|no supported authentication methods",
    re.IGNORECASE,
)
_HOST_KEY_CHANGED = re.compile(r"remote host identification has changed|host key for .* has changed", re.IGNORECASE)
_HOST_KEY_REVOKED = re.compile(r"revoked host key|host key .* revoked", re.IGNORECASE)
_HOST_KEY_REJECTED = re.compile(r"host key verification failed", re.IGNORECASE)


class Shell(Protocol):
    """One node's shell. `node` names the node in errors, `place` says to a person where it is, and `login` is a command
    that leads there and takes one more word: what to run. `is_here`: its files are this machine's."""

    @property
    def node(self) -> str: ...

    @property
    def place(self) -> str: ...

    @property
    def login(self) -> str: ...

    @property
    def is_here(self) -> bool: ...

    def run(
        self, script: str, *arguments: str, deadline: float, feed: Feed | None = None, write: Write | None = None
    ) -> Completed:
        """Run the script with root's rights and return how it ended: status 0, or one of a script's own answers.

        Raises NodeUnreachable, NodeDenied, NodeFault, Cancelled; `deadline` is in seconds.
        """
        ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Visit:
    """One call to a node: all that is done for it has to end by a moment of the monotonic clock, and
    may belong to a recovery.

    What that recovery leaves on the node is named by `recovery_id`.
    """

    shell: Shell
    until: float
    recovery_id: str = ""

    @classmethod
    def begin(cls, shell: Shell, *, deadline: float, recovery_id: str | None = None) -> Visit:
        """Raises UsageError for an id that cannot be part of names on the node."""
        if recovery_id is not None and not _RECOVERY_ID.fullmatch(recovery_id):
            raise UsageError("invalid recovery ID", subject=recovery_id[:80])
        return cls(shell, time.monotonic() + deadline, recovery_id or "")

    @property
    def node(self) -> str:
        return self.shell.node

    @property
    def seconds_left(self) -> float:
        """At least a tenth."""
        return max(0.1, self.until - time.monotonic())

    def share(self, part: float) -> Visit:
        """Return the same visit with a part of the time that is left."""
        return replace(self, until=self.until - (1 - part) * self.seconds_left)

    def run(self, script: str, *arguments: str, feed: Feed | None = None, write: Write | None = None) -> Completed:
        """Run a script. Raises as `Shell.run`."""
        return self.shell.run(script, *arguments, deadline=self.seconds_left, feed=feed, write=write)

    def output(self, script: str, *arguments: str) -> bytes:
        return self.run(script, *arguments).output

    def wait(self, script: str, *arguments: str) -> Completed:
        """Run a script that waits on the node, so that it ends before our deadline (scripts.py, wait_seconds)."""
        seconds = max(0, int(self.seconds_left - _GRACE_SECONDS))
        whole = f"wait_seconds {seconds}\n{script}"
        return self.shell.run(whole, *arguments, deadline=self.seconds_left + _GRACE_SECONDS)

    def write_file(self, path: str, body: bytes, *, mode: str) -> None:
        """Replace a file of our own whole."""
        self.run(WRITE_FILE, path, mode, feed=lambda write: write(body))

    def log(self, script: str, name: str) -> tuple[str, ...]:
        """Return the end of a log; $1 of the script is a name, $2 the number of lines."""
        return tuple(self.output(script, name, str(LOG_LINES)).decode(errors="replace").splitlines()[-LOG_LINES:])

    def fault(self, message: str, **more: Any) -> NodeFault:
        """Return the error for what does not work on this node, with `next_step` and `context` as errors have them."""
        return NodeFault(message, subject=self.node, **more)

    def last_words(self, script: str, name: str) -> dict[str, str]:
        """Return the context of an error: the end of a log, for which there is always a little time."""
        try:
            said = replace(self, until=self.until + _GRACE_SECONDS).log(script, name)[-10:]
        except NodeError:
            said = ()
        return {"said": "\n".join(said)}


class LocalShell:
    """Implements Shell with this machine's `sh`, or another program that is one (`busybox sh`)."""

    is_here = True
    login = ""

    def __init__(
        self, node: str, *, place: str, cancellation: Cancellation, program: tuple[str, ...] = ("sh",)
    ) -> None:
        self.node = node
        self.place = place
        self._program = program
        self._cancellation = cancellation

    def run(
        self, script: str, *arguments: str, deadline: float, feed: Feed | None = None, write: Write | None = None
    ) -> Completed:
        command = [*self._program, "-c", PREAMBLE + script, "etcd-dr", *arguments]
        try:
            done = run_program(command, deadline=deadline, cancellation=self._cancellation, feed=feed, write=write)
        except DeadlinePassed as error:
            raise NodeFault(
                f"the command did not finish within {round(deadline, 1):g} s",
                subject=self.node,
                context={"said": str(error)},
            ) from error
        return checked(done, node=self.node, doing="local shell")

    def close(self) -> None:
        """Nothing is open."""


class SshShell:
    """Implements Shell on a far node, from any thread; `close` from the last one."""

    is_here = False

    def __init__(self, node: str, *, address: str, settings: SshSection, cancellation: Cancellation) -> None:
        if address.startswith("-") or not address:
            raise ValueError(f"{address!r} is not a valid address")
        self.node = node
        self.place = f"ssh {settings.user + '@' if settings.user else ''}{address}"
        self._address = address
        self._settings = settings
        self._cancellation = cancellation
        self._sockets: Path | None = None
        self._making = threading.Lock()

    def run(
        self, script: str, *arguments: str, deadline: float, feed: Feed | None = None, write: Write | None = None
    ) -> Completed:
        token = secrets.token_hex(8)
        began = f"etcd-dr-began-{token}\n".encode()
        ended = f"etcd-dr-ended-{token}"
        # Both marks are put together there, so that a command that is printed on the way has none of them. The subshell may
        # end in any way; the line after it is written in every case in which this shell lives.
        mark = f"printf '%s-%s\\n' etcd-dr-{{}} {token}"
        whole = f"{mark.format('began')}\n(\n{PREAMBLE}{script})\nstatus=$?\n{mark.format('ended')} >&2\nexit $status\n"
        passed_on = Behind(began, write) if write is not None else None
        remote = shlex.join(["sh", "-c", _AS_ROOT[self._settings.sudo], "sh", whole, "etcd-dr", *arguments])
        command = [*self._ssh(), "-T", "--", self._address, remote]
        try:
            done = run_program(command, deadline=deadline, cancellation=self._cancellation, feed=feed, write=passed_on)
        except DeadlinePassed as error:
            # What earlier questions left of the time may be next to nothing.
            raise NodeUnreachable(
                f"no response within {deadline:.0f} s" if deadline >= 1 else "timed out waiting for a response",
                subject=self.node,
                next_step=self._try_by_hand(),
                context={"said": str(error)},
            ) from error
        errors, marker, _ = done.errors.partition(ended)
        if not marker:
            raise self._failed(done)
        output = done.output.partition(began)[2]
        return checked(Completed(done.status, output, errors.strip()), node=self.node, doing=self.place)

    def close(self) -> None:
        """End the shared connection. Safe to call twice."""
        if self._sockets is None:
            return
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            subprocess.run(
                [*self._ssh(), "-O", "exit", "--", self._address],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=_CLOSE_SECONDS,
                check=False,
            )
        shutil.rmtree(self._sockets, ignore_errors=True)
        self._sockets = None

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
        """Return the command that connects its standard streams to `host:port` as the node sees it."""
        program, *arguments = self._ssh()
        return [program, *(f"-o{option}" for option in options), *arguments, "-W", destination, "--", self._address]

    def _try_by_hand(self) -> str:
        return hint("Test the ssh connection:", ShellCommand(f"{self.login} true"))

    def _ssh(self) -> list[str]:
        settings = self._settings
        command = [settings.program]
        if settings.config_file is not None:
            command += ["-F", str(settings.config_file)]
        # The first value of an option counts (ssh_config(5)), so the user's options come before ours.
        command += [f"-o{option}" for option in settings.options]
        command += [
            "-oBatchMode=yes",
            f"-oConnectTimeout={max(1, round(settings.connect_timeout.total_seconds()))}",
            "-oServerAliveInterval=5",
            "-oServerAliveCountMax=3",
            "-oLogLevel=ERROR",
            "-oControlMaster=auto",
            f"-oControlPath={self._socket_directory()}/%C",
            "-oControlPersist=30",
            "-oForwardAgent=no",
            "-oForwardX11=no",
            "-oClearAllForwardings=yes",
            "-oRemoteCommand=none",
        ]
        named = {"User": settings.user, "Port": settings.port, "IdentityFile": settings.identity_file}
        return command + [f"-o{name}={value}" for name, value in named.items() if value is not None]

    def _socket_directory(self) -> Path:
        with self._making:
            if self._sockets is None:
                base = tempfile.gettempdir()
                short = base if len(base) <= _LONGEST_SOCKET_DIRECTORY - len("/edr-xxxxxxxx") else "/tmp"  # noqa: S108 - a 0700 directory is made in it
                self._sockets = Path(tempfile.mkdtemp(prefix="edr-", dir=short))
            return self._sockets

    def _failed(self, done: Completed) -> NodeError:
        """Return what it means that the script did not report how it ended."""
        errors = done.errors
        last = one_line(
            next((line for line in reversed(errors.splitlines()) if line.strip()), f"exit status {done.status}")
        )
        kind: type[NodeError] = NodeDenied
        next_step = self._try_by_hand()
        if _SUDO_REFUSES.search(errors):
            message = "sudo failed"
            next_step = "Allow this user to run sudo without a password on the node, or log in as root."
        elif _LOGIN_REFUSED.search(errors):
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
        elif done.status in (_SSH_FAILED, -9, -15):
            kind = NodeUnreachable
            message = "cannot connect over ssh"
        else:
            kind = NodeFault
            message = "cannot run sh from the login shell"
        context: dict[str, str | int | float | bool | None] = {"said": errors[-2000:], "status": done.status}
        return kind(f"{message}: {last}", subject=self.node, next_step=next_step, context=context)


class Behind:
    """Passes on what comes behind a mark, which may be split between chunks; what comes before it is dropped."""

    def __init__(self, mark: bytes, write: Write) -> None:
        self._mark = mark
        self._write = write
        self._before = b""
        self._is_behind = False

    def __call__(self, chunk: bytes) -> None:
        if self._is_behind:
            self._write(chunk)
            return
        before, mark, behind = (self._before + chunk).partition(self._mark)
        self._is_behind = bool(mark)
        self._before = before[-len(self._mark) :]
        if behind:
            self._write(behind)


def checked(done: Completed, *, node: str, doing: str) -> Completed:
    """Return what a script answered, or raise what its failure means; the last line that it printed is the reason."""
    if done.status == 0 or done.status in _ANSWERS:
        return done
    lines = [line for line in done.errors.splitlines() if line.strip()]
    reason = one_line(lines[-1]) if lines else f"exit status {done.status}"
    context: dict[str, str | int | float | bool | None] = {"said": "\n".join(lines[-10:]), "status": done.status}
    if _NO_ROOM.search(done.errors):
        raise NodeFault(
            f"{doing}: no space left on the node ({reason})",
            subject=node,
            next_step="Free disk space on the node, then run the same command again. To find the full file system, "
            "run `df` on the node.",
            context={**context, "reason": "disk-full"},
        )
    if _NO_RIGHT.search(done.errors):
        raise NodeDenied(
            f"{doing}: {reason}",
            subject=node,
            next_step="Log in as root, or allow passwordless sudo (see control_plane.ssh.sudo).",
            context=context,
        )
    raise NodeFault(
        f"{doing}: {reason}",
        subject=node,
        next_step="Nothing was deleted. Fix the cause, then run the same command again. To see more of the node's "
        "output, add --log-level debug.",
        context=context,
    )
