"""Runs a real OpenSSH server on loopback, with generated keys, one user and a configurable environment.

- When run as root, sshd requires the user `sshd` and /run/sshd. Both are created in a private mount namespace
  (unshare(1)), so the host is not modified.
- Session processes outlive a killed listener. `power_off` kills them too.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shlex
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import psutil

from real.peers.server import Server

_IN_NAMESPACE = """\
set -eu
mount --make-rprivate /
cat /etc/passwd > "$1/passwd"
grep -q '^sshd:' "$1/passwd" || echo 'sshd:x:64111:65534::/run/sshd:/usr/sbin/nologin' >> "$1/passwd"
mount --bind "$1/passwd" /etc/passwd
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/sshd
shift
while [ "$1" != -- ]; do
  mount --bind "$2" "$1"
  shift 2
done
shift
exec "$@"
"""


@dataclass(frozen=True, slots=True)
class SshdProgram:
    """The sshd binary, and an optional directory of shared libraries that it requires."""

    path: Path
    libraries: Path | None


def find_sshd(environ: Mapping[str, str]) -> SshdProgram | None:
    """Return the sshd from `make tools` or from the system, or None if neither is installed."""
    tools = Path(environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute()
    if (tools / "bin" / "sshd").is_file():
        return SshdProgram(tools / "bin" / "sshd", tools / "lib")
    path = shutil.which("sshd", path=f"{environ.get('PATH', '')}:/usr/sbin:/sbin")
    return SshdProgram(Path(path), None) if path else None


def sshd_skip_reason(environ: Mapping[str, str]) -> str:
    """Return the reason why sshd cannot run on this machine, or an empty string if it can."""
    if find_sshd(environ) is None:
        return "sshd is not installed. Run `make tools`, or install openssh-server"
    if shutil.which("ssh") is None or shutil.which("ssh-keygen") is None:
        return "the ssh client is not installed. Install openssh-client"
    if os.geteuid() != 0:
        return "mounting the nodes' directories requires root"
    if subprocess.run(["unshare", "-m", "true"], capture_output=True, check=False).returncode:
        return "running sshd as root requires unshare(1), which this container does not allow"
    return ""


class Sshd(Server):
    """An SSH server that keeps its port and keys across restarts. `environment` is set in every session.

    `greeting` is a line that is printed before the output of every command, like an `echo` in ~/.bashrc.
    """

    def __init__(
        self,
        directory: Path,
        program: SshdProgram,
        *,
        environment: Mapping[str, str],
        mounts: Mapping[str, Path] | None = None,
        greeting: str = "",
    ) -> None:
        super().__init__(directory, "sshd.log")
        self.user = pwd.getpwuid(os.geteuid()).pw_name
        self.identity = directory / "client_key"
        self.host_key = directory / "host_key"
        self.client_config = directory / "ssh_config"
        self._program = program
        self._environment = dict(environment)
        self._mounts = dict(mounts or {})
        self._greeting = greeting
        for key in (self.identity, self.host_key):
            if not key.exists():
                make_key(key)
        self.authorized = directory / "authorized_keys"
        self.authorize(self.identity)

    def authorize(self, identity: Path) -> None:
        """Make this key the only authorized key."""
        self.authorized.write_text(identity.with_name(identity.name + ".pub").read_text())
        self.authorized.chmod(0o600)

    def command_line(self) -> list[str | Path]:
        command: list[str | Path] = [self._program.path, "-D", "-e", "-f", self.directory / "sshd_config"]
        if os.geteuid() == 0:
            mounts = [path for pair in self._mounts.items() for path in pair]
            command = ["unshare", "-m", "sh", "-c", _IN_NAMESPACE, "sh", self.directory, *mounts, "--", *command]
        return command

    def environ(self) -> Mapping[str, str]:
        libraries = {"LD_LIBRARY_PATH": str(self._program.libraries)} if self._program.libraries else {}
        return {"PATH": os.environ.get("PATH", ""), **libraries}

    def power_off(self) -> None:
        """Kill the server and all its sessions."""
        if self._process is None:
            return
        with contextlib.suppress(psutil.NoSuchProcess):
            server = psutil.Process(self._process.pid)
            server.suspend()  # prevents new sessions between listing the children and killing them
            processes = server.children(recursive=True)
            self._process.kill()
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
        self._process.wait()

    kill = power_off

    def drop_connections(self) -> None:
        """Kill all sessions, and keep the server running."""
        assert self._process is not None
        for process in psutil.Process(self._process.pid).children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend the server and all its sessions. Connections are accepted, but get no response."""
        assert self._process is not None
        server = psutil.Process(self._process.pid)
        processes = [server, *server.children(recursive=True)]
        for process in processes:
            process.suspend()
        try:
            yield
        finally:
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.resume()

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=2) as connection:
            return connection.recv(4) == b"SSH-"
        return False

    def choose_ports(self) -> None:
        super().choose_ports()
        environment = " ".join(f'{name}="{value}"' for name, value in self._environment.items())
        greet = f"echo {shlex.quote(self._greeting)}; " + 'exec sh -c "$SSH_ORIGINAL_COMMAND"'
        forced = f"ForceCommand {greet}\n" if self._greeting else ""
        (self.directory / "sshd_config").write_text(
            f"Port {self.port}\nListenAddress 127.0.0.1\nHostKey {self.host_key}\nPidFile none\nUsePAM no\n"
            f"AuthorizedKeysFile {self.authorized}\nStrictModes no\nPasswordAuthentication no\n"
            f"KbdInteractiveAuthentication no\nPermitRootLogin yes\nMaxStartups 100\nPrintMotd no\nSetEnv {environment}\n{forced}"
        )
        public = " ".join(self.host_key.with_name("host_key.pub").read_text().split()[:2])
        known_hosts = self.directory / "known_hosts"
        known_hosts.write_text(f"[127.0.0.1]:{self.port} {public}\n")
        self.client_config.write_text(f"Host *\n{self.client_options()}")

    def client_options(self) -> str:
        """Return the ssh_config lines for connecting to this server on 127.0.0.1."""
        return (
            f"  User {self.user}\n  Port {self.port}\n  IdentityFile {self.identity}\n  IdentitiesOnly yes\n"
            f"  UserKnownHostsFile {self.directory / 'known_hosts'}\n  GlobalKnownHostsFile none\n"
            "  StrictHostKeyChecking yes\n"
        )


def make_key(path: Path) -> Path:
    """Generate a key pair, and return the path of the private key."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True, capture_output=True)
    return path
