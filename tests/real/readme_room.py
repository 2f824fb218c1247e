"""A place where the README's commands run as they are written: its paths and addresses, and nothing of them left behind.

    with Room(directory, programs={"sudo": ...}) as room:
        room.done("etcd-dr watch /var/backups/etcd")
        room.file("/etc/etcd-dr/etcd-dr.yaml").read_text()

- Namespaces of its own lay a fresh layer over this machine's files: what is written to /etc, /opt, /run, /usr/local and /var
  is seen in the room alone, and goes with it. Root's home is a new one.
- Whatever a command has started there ends with it.
- `enter` are words before a command, such as those of a network that has the README's addresses.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

import psutil

from etcd_dr.adapters.programs import log_tail, start_child
from real.kubeadm.machines import wait_for

_README = Path(__file__).parents[2] / "README.md"
_PLAYED = "/opt/played"
HOME = "/opt/home"
PATH = f"{_PLAYED}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_FURNISH = f"""\
mount --make-rprivate /
mount -t proc proc /proc
mount -t tmpfs -o mode=755 room "$1"
for place in etc opt run usr/local var; do
  mkdir -p "$1/$place/new" "$1/$place/work"
  mount -t overlay -o "lowerdir=/$place,upperdir=$1/$place/new,workdir=$1/$place/work" room "/$place"
done
mkdir -p {_PLAYED} {HOME}
sed -i 's#^\\(root:.*\\):/root:#\\1:{HOME}:#' /etc/passwd
exec sleep infinity
"""


def blocks(language: str = "sh") -> list[str]:
    """Return the README's blocks of a language in their order; the empty one is that of what commands print."""
    found = re.findall(r"^```(\w*)\n(.*?)^```$", _README.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    return [block for name, block in found if name == language]


def why_not() -> str:
    """Say why there can be no such room here, empty where there can."""
    if os.geteuid() != 0:
        return "the README's commands want a file system and addresses of their own, which only root may make"
    lacking = [name for name in ("unshare", "nsenter", "ip") if shutil.which(name) is None]
    if lacking:
        return f"the README's namespaces need {', '.join(lacking)}: install util-linux and iproute2"
    apart = subprocess.run(["unshare", "--mount", "--net", "--pid", "--fork", "true"], capture_output=True, check=False)
    return apart.stderr.decode().strip()


class Room:
    """`programs` are scripts by their names, found before the machine's own."""

    def __init__(self, directory: Path, *, programs: Mapping[str, str], enter: Sequence[str] = ()) -> None:
        self.directory = directory / "room"
        self.environment = {"HOME": HOME, "LANG": "C.UTF-8", "PATH": PATH, "TERM": "dumb"}
        self._programs = programs
        self._enter = enter
        self._log = directory / "room.log"
        self._holder: subprocess.Popen[bytes] | None = None
        self._started: list[subprocess.Popen[bytes]] = []
        self._first = 0

    def __enter__(self) -> Self:
        self.directory.mkdir()
        apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-euc", _FURNISH, "sh", self.directory]
        self._holder = start_child([*self._enter, *apart], log=self._log)
        wait_for("a room for the README's commands", self._is_furnished, seconds=60)
        for name, script in self._programs.items():
            self._play(name, script)
        return self

    def __exit__(self, *_: object) -> None:
        assert self._holder is not None
        self._holder.kill()  # the kernel ends all others of its namespace
        for process in (self._holder, *self._started):
            process.wait()

    def file(self, path: str | Path) -> Path:
        """Return where a file of the room is found from outside."""
        return Path(f"/proc/{self._first}/root{path}")

    def command(self, script: str) -> list[str]:
        """Return the words that run a script in the room as root, in root's home, up to the first command that fails."""
        return [*self._inside(), "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]

    def start(self, *command: str | Path) -> None:
        """Start what goes on until the room ends."""
        self._started.append(start_child([*self._inside(), *command], log=self._log))

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run commands as a person pastes them, whatever comes of it."""
        return subprocess.run(self.command(script), capture_output=True, text=True, check=False, timeout=300)

    def done(self, script: str) -> str:
        """Run commands that must succeed, and return what they printed."""
        ran = self.run(script)
        assert ran.returncode == 0, f"{script}\nexit status {ran.returncode}\n{ran.stdout}{ran.stderr}"
        return ran.stdout

    def wait_for(self, what: str, is_so: str) -> None:
        """Return once a command succeeds."""
        wait_for(what, lambda: self.run(is_so).returncode == 0, seconds=60)

    def _play(self, name: str, script: str) -> None:
        path = self.file(f"{_PLAYED}/{name}")
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def _inside(self) -> list[str]:
        assert self._first, "the room is not there yet"
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["nsenter", f"--target={self._first}", "--all", "env", "-i", *variables]

    def _is_furnished(self) -> bool:
        assert self._holder is not None
        assert self._holder.poll() is None, log_tail(self._log)
        for process in psutil.Process(self._holder.pid).children():
            if process.name() == "sleep":
                self._first = process.pid
        return bool(self._first)
