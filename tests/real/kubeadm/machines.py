"""Machines of this test run: a switch between them, their disks, and one machine beside them.

    with Network(directory) as network:
        machine = Machine(network, "cp1", number=1, kit=kit)
        machine.boot()
        machine.run("systemctl", "start", "kubelet")
        machine.power_off()      # the plug is pulled
        machine.disk             # what it left, to be looked at and changed; `boot` goes on from there

- A machine is systemd in namespaces of its own (boot.sh). It has an address on a network that ends at the switch:
  nothing leaves it, and several test runs have the same addresses side by side.
- This process is the machine beside them, 10.0.0.100: `Network.run` starts programs there.
- Everything is a child of this process, and ends with it whatever ends it; no namespace has a name that could stay.
- Control groups are directories and do stay after a kill: the next run removes them.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Self, TypeVar

import psutil

from etcd_dr.adapters.programs import log_tail, start_child
from tools.kubeadm import KubeadmAssets

BESIDE = "10.0.0.100"
_BOOT = Path(__file__).with_name("boot.sh")
_GROUPS = Path("/sys/fs/cgroup")
_GROUP_PREFIX = "etcd-dr-test-"
_MOST_MACHINES = 5
_CLONE_NEWNET = 0x40000000  # sched.h
_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

_SWITCH = f"""\
ip link set lo up
ip link add br0 type bridge
ip address add {BESIDE}/24 dev br0
ip link set br0 up
for number in $(seq {_MOST_MACHINES}); do ip route add 10.244.$number.0/24 via 10.0.0.$number; done
"""
# $1 the group, $2... what boot.sh wants. A new group of cpuset may use nothing until it is told.
_START = """\
set -eu
group=$1
shift
for place in /sys/fs/cgroup/*/; do
  mkdir -p "$place$group"
  for below in "$place${group%/*}" "$place$group"; do
    for file in cpuset.cpus cpuset.mems; do
      [ ! -e "$below/$file" ] || cat "${below%/*}/$file" > "$below/$file"
    done
  done
  echo $$ > "$place$group/cgroup.procs"
done
exec unshare --mount --net --pid --fork --uts --ipc --cgroup --kill-child sh "$@"
"""
# $1 the machine's number; in its network.
_PLUGGED = f"""\
set -eu
echo 1 > /proc/sys/net/ipv4/ip_forward
ip link set lo up
ip address add 10.0.0.$1/24 dev eth0
echo 1 > /proc/sys/net/ipv4/conf/eth0/arp_notify  # or others go on looking for the machine that had this address before
ip link set eth0 up
for other in $(seq {_MOST_MACHINES}); do
  [ $other = $1 ] || ip route add 10.244.$other.0/24 via 10.0.0.$other
done
ip route add default via {BESIDE}
"""

Answer = TypeVar("Answer")


class CommandFailed(Exception):
    """A program on a machine ended with a failure; the text has what it said."""


class Network:
    """The switch, and the machine beside the others. `directory` takes everything that this run leaves on the disk."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.group = f"{_GROUP_PREFIX}{os.getpid()}-{secrets.token_hex(3)}"
        self.identity = directory / "ssh_key"
        self._holder: subprocess.Popen[bytes] | None = None
        self._machines: list[Machine] = []

    def __enter__(self) -> Self:
        _remove_groups_of_the_dead()
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.identity], check=True)
        self._holder = start_child(["unshare", "--net", "sleep", "infinity"], log=self.directory / "network.log")
        own = Path("/proc/self/ns/net").stat().st_ino
        wait_for("a network of its own", lambda: Path(self.namespace).stat().st_ino != own, seconds=60)
        self.run("sh", "-euc", _SWITCH)
        return self

    def __exit__(self, *_: object) -> None:
        for machine in self._machines:
            machine.power_off()
        if self._holder is not None:
            self._holder.kill()
            self._holder.wait()
        _remove_groups(self.group)

    @property
    def namespace(self) -> str:
        assert self._holder is not None, "the network is not there yet"
        return f"/proc/{self._holder.pid}/ns/net"

    @property
    def enter(self) -> list[str]:
        """The words before a command that is to run on the machine beside the others."""
        return ["nsenter", f"--net={self.namespace}"]

    def run(self, *words: str | Path, said: str | None = None, seconds: float = 600) -> str:
        """Run a program of this computer on the machine beside the others; otherwise as `finished`."""
        return finished([*self.enter, *words], said=said, seconds=seconds)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Put this thread, and those that it starts, on the machine beside the others."""
        with Path("/proc/thread-self/ns/net").open() as own, Path(self.namespace).open() as beside:
            _set_network(beside.fileno())
            try:
                yield
            finally:
                _set_network(own.fileno())

    def call(self, function: Callable[[], Answer]) -> Answer:
        """Call a function that opens connections from the machine beside the others."""
        with self.entered():
            return function()

    def attach(self, machine: Machine) -> None:
        """Remember a machine that must not outlive the network."""
        self._machines.append(machine)


class Machine:
    """One machine; made switched off, with a new disk."""

    def __init__(self, network: Network, name: str, *, number: int, kit: KubeadmAssets) -> None:
        self.name = name
        self.number = number
        self.address = f"10.0.0.{number}"
        self.disk = network.directory / name
        self.console = network.directory / f"{name}.console"
        self._network = network
        self._kit = kit
        self._starter: subprocess.Popen[bytes] | None = None
        self._init: psutil.Process | None = None
        network.attach(self)
        self._lay_disk()

    @property
    def is_on(self) -> bool:
        return self._init is not None and self._init.is_running()

    def boot(self) -> None:
        """Switch it on and return once systemd has started what it wants; no-op while it is on."""
        if self.is_on:
            return
        words = (self._group, _BOOT, self.name, self.disk, self._kit.node / "usr")
        self._starter = start_child(["sh", "-c", _START, "sh", *words], log=self.console)
        self._init = self._first_process(self._starter)
        self._plug_in(self._init.pid)
        self.wait_for(
            "its boot",
            lambda: self.attempt("systemctl", "is-system-running").stdout.strip() in ("running", "degraded"),
            seconds=300,
        )

    def power_off(self) -> None:
        """Pull the plug: every process is gone, and the disk is as they left it. No-op while it is off."""
        if self._starter is None:
            return
        if self._init is not None:
            with contextlib.suppress(psutil.NoSuchProcess):
                self._init.kill()  # the kernel ends all others of its namespace before it is gone
        else:
            self._starter.kill()
        self._starter.wait()
        self._starter = self._init = None
        with contextlib.suppress(CommandFailed):  # it goes with the machine's network, sooner or later
            self._network.run("ip", "link", "delete", self.name)
        _remove_groups(self._group)

    def run(self, *words: str | Path, said: str | IO[bytes] | None = None, seconds: float = 600) -> str:
        """Run a program on the machine as root, and return what it printed; raise CommandFailed if it fails."""
        return finished([*self.enter(), *words], said=said, seconds=seconds)

    def attempt(self, *words: str | Path, seconds: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a program on the machine as root, whatever comes of it."""
        return subprocess.run([*self.enter(), *words], capture_output=True, text=True, check=False, timeout=seconds)

    def wait_for(self, what: str, is_so: Callable[[], bool], *, seconds: float) -> None:
        """Return once `is_so`; raise when the deadline passes, with the end of what the machine said."""
        try:
            wait_for(f"{self.name}: {what}", is_so, seconds=seconds)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{log_tail(self.console)}") from None

    @property
    def _group(self) -> str:
        return f"{self._network.group}/{self.name}"

    def enter(self) -> list[str]:
        """Return the words before a command that runs it on this machine as root."""
        assert self._init is not None, f"{self.name} is off"
        alone = ["env", "-i", _PATH, "HOME=/root", "TERM=dumb", "LANG=C.UTF-8"]
        return ["nsenter", f"--target={self._init.pid}", "--all", *alone]

    def _first_process(self, starter: subprocess.Popen[bytes]) -> psutil.Process:
        found: list[psutil.Process] = []

        def is_there() -> bool:
            if starter.poll() is not None:
                raise CommandFailed(f"{self.name} does not boot\n{log_tail(self.console)}")
            # Before it becomes unshare(1), the shell has children as well.
            if psutil.Process(starter.pid).name() == "unshare":
                found.extend(psutil.Process(starter.pid).children())
            return bool(found)

        self.wait_for("its first process", is_there, seconds=60)
        return found[0]

    def _plug_in(self, pid: int) -> None:
        self._network.run(*("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", str(pid)))
        self._network.run("ip", "link", "set", self.name, "master", "br0", "up")
        finished(["nsenter", f"--target={pid}", "--net", "sh", "-c", _PLUGGED, "sh", str(self.number)])

    def _lay_disk(self) -> None:
        shutil.rmtree(self.disk, ignore_errors=True)
        finished(["cp", "-a", self._kit.node / "disk", self.disk])
        lay_containerd(self._kit.node / "containerd", self.disk / "var/lib/containerd")
        (self.disk / "etc/hostname").write_text(f"{self.name}\n")
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        (self.disk / "etc/machine-id").write_text(f"{secrets.token_hex(16)}\n")
        for home in (self.disk / "root", self.disk / "home/admin"):
            (home / ".ssh").mkdir(exist_ok=True)
            authorized = home / ".ssh" / "authorized_keys"
            shutil.copyfile(self._network.identity.with_suffix(".pub"), authorized)
            for path in (authorized.parent, authorized):
                os.chown(path, home.stat().st_uid, home.stat().st_gid)


def lay_containerd(source: Path, target: Path) -> None:
    """Copy containerd's state; what is large in it is linked, because containerd writes a file once and then only reads it."""
    shutil.rmtree(target, ignore_errors=True)
    if subprocess.run(["cp", "-al", source, target], capture_output=True, check=False).returncode != 0:
        shutil.rmtree(target, ignore_errors=True)  # on another file system
        finished(["cp", "-a", source, target])
    for database in ("io.containerd.metadata.v1.bolt/meta.db", "io.containerd.snapshotter.v1.overlayfs/metadata.db"):
        (target / database).unlink()
        shutil.copy2(source / database, target / database)


def finished(command: Sequence[str | Path], *, said: str | IO[bytes] | None = None, seconds: float = 600) -> str:
    """Run a program to its end and return what it printed; raise CommandFailed with all it said if it fails.

    `said` is its standard input: a text, or an open file.
    """
    done = subprocess.run(
        command,
        input=said.encode() if isinstance(said, str) else None,
        stdin=None if isinstance(said, str) else said or subprocess.DEVNULL,
        capture_output=True,
        check=False,
        timeout=seconds,
    )
    if done.returncode != 0:
        told = (done.stdout + done.stderr).decode(errors="replace")
        raise CommandFailed(f"{' '.join(map(str, command))}: exit status {done.returncode}\n{told}")
    return done.stdout.decode(errors="replace")


def wait_for(what: str, is_so: Callable[[], bool], *, seconds: float, every: float = 0.2) -> None:
    """Return once `is_so`; raise TimeoutError when the deadline passes before. `every`: seconds between two looks."""
    ends = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() >= ends:
            raise TimeoutError(f"{what}: not within {seconds:g} s")
        time.sleep(every)


def _set_network(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


def _remove_groups(group: str) -> None:
    """Remove control groups whose processes are gone, which the kernel may notice a moment later."""

    def are_gone() -> bool:
        for place in _GROUPS.glob(f"*/{group}"):
            for directory, _, _ in os.walk(place, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)  # noqa: PTH106 - os.walk gives names
        return not any(_GROUPS.glob(f"*/{group}"))

    with contextlib.suppress(TimeoutError):
        wait_for(f"the end of {group}", are_gone, seconds=10)


def _remove_groups_of_the_dead() -> None:
    for group in {path.name for path in _GROUPS.glob(f"*/{_GROUP_PREFIX}*")}:
        if not psutil.pid_exists(int(group.removeprefix(_GROUP_PREFIX).partition("-")[0])):
            _remove_groups(group)
