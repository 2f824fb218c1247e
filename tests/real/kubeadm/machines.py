"""Test machines in Linux namespaces, and the network that connects them.

    with Network(directory) as network:
        machine = Machine(network, "cp1", number=1, kit=kit)
        machine.boot()
        machine.run("systemctl", "start", "kubelet")
        machine.power_off()      # simulates a power failure
        machine.disk             # the root directory, which a test can read or change before the next boot

- A machine is a systemd process in its own namespaces (boot.sh).
- The network is isolated, so concurrent test runs can use the same addresses.
- The "test host" is the network namespace of the bridge, at 10.0.0.100. `Network.run` starts programs there.
- All processes exit with the test process, even if it is killed. The namespaces are anonymous, so they cannot leak.
- A killed test run does leave its cgroups. The next run removes them.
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
from real.kubeadm import cgroups
from tools.kubeadm import KubeadmAssets

TEST_HOST_ADDRESS = "10.0.0.100"
_BOOT = Path(__file__).with_name("boot.sh")
_MAX_MACHINES = 9
_CLONE_NEWNET = 0x40000000  # sched.h
_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# MAC addresses are fixed. Otherwise, stale ARP entries can make a machine unreachable after a reboot or a replacement.
_CREATE_BRIDGE_SCRIPT = f"""\
ip link set lo up
ip link add br0 address 02:00:00:00:01:00 type bridge
ip address add {TEST_HOST_ADDRESS}/24 dev br0
ip link set br0 up
for number in $(seq {_MAX_MACHINES}); do ip route add 10.244.$number.0/24 via 10.0.0.$number; done
"""
_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--uts", "--ipc", "--kill-child")
# Runs as the machine's PID 1. The arguments are its cgroup directories, then `--`, then boot.sh and its arguments.
#
# The parent process, unshare(1), must stay outside the machine's cgroup. With cgroup v2, the kubelet cannot enable any
# controller while that cgroup contains a process, and systemd moves only itself to a child.
_START_SCRIPT = """\
set -eu
while [ "$1" != -- ]; do
  echo $$ > "$1/cgroup.procs"
  shift
done
shift
exec unshare --cgroup sh "$@"
"""
# Runs in the machine's network namespace. $1 is the machine's number.
_CONFIGURE_NETWORK_SCRIPT = f"""\
set -eu
echo 1 > /proc/sys/net/ipv4/ip_forward
ip link set lo up
ip address add 10.0.0.$1/24 dev eth0
ip link set eth0 address 02:00:00:00:00:$(printf %02x $1) up
for other in $(seq {_MAX_MACHINES}); do
  [ $other = $1 ] || ip route add 10.244.$other.0/24 via 10.0.0.$other
done
ip route add default via {TEST_HOST_ADDRESS}
"""

T = TypeVar("T")

_open_networks: list[Network] = []


class CommandFailed(Exception):
    """A program exited with a nonzero status. The message contains its output."""


class Network:
    """The bridge and the test host. All files of the machines are stored in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.group = cgroups.new_group_name()
        self.identity = directory / "ssh_key"
        self._namespace_process: subprocess.Popen[bytes] | None = None
        self.machines: list[Machine] = []

    def __enter__(self) -> Self:
        cgroups.remove_stale()
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.identity], check=True)
        self._namespace_process = start_child(
            ["unshare", "--net", "sleep", "infinity"], log=self.directory / "network.log"
        )
        original = Path("/proc/self/ns/net").stat().st_ino
        wait_for("the network namespace", lambda: Path(self.namespace).stat().st_ino != original, seconds=60)
        self.run("sh", "-euc", _CREATE_BRIDGE_SCRIPT)
        _open_networks.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        _open_networks.remove(self)
        for machine in self.machines:
            machine.power_off()
        if self._namespace_process is not None:
            self._namespace_process.kill()
            self._namespace_process.wait()
        cgroups.remove(self.group)

    @property
    def namespace(self) -> str:
        assert self._namespace_process is not None, "the network has not been started"
        return f"/proc/{self._namespace_process.pid}/ns/net"

    @property
    def enter(self) -> list[str]:
        """The prefix that runs a command on the test host."""
        return ["nsenter", f"--net={self.namespace}"]

    def run(self, *args: str | Path, stdin: str | None = None, seconds: float = 600) -> str:
        """Run a program on the test host, and return its standard output. Raises CommandFailed."""
        return run_checked([*self.enter, *args], stdin=stdin, seconds=seconds)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Temporarily move this thread to the test host's network namespace. New threads inherit the namespace."""
        with Path("/proc/thread-self/ns/net").open() as original, Path(self.namespace).open() as test_host:
            _set_network(test_host.fileno())
            try:
                yield
            finally:
                _set_network(original.fileno())

    def call(self, function: Callable[[], T]) -> T:
        """Call a function in the test host's network namespace."""
        with self.entered():
            return function()

    def attach(self, machine: Machine) -> None:
        """Register a machine, so that it is powered off when the network is closed."""
        self.machines.append(machine)


class Machine:
    """A test machine. It is initially powered off, and has a new disk."""

    def __init__(self, network: Network, name: str, *, number: int, kit: KubeadmAssets) -> None:
        self.name = name
        self.number = number
        self.address = f"10.0.0.{number}"
        self.disk = network.directory / name
        self.console = network.directory / f"{name}.console"
        self._network = network
        self._kit = kit
        self._launcher: subprocess.Popen[bytes] | None = None
        self._init: psutil.Process | None = None
        network.attach(self)
        self._create_disk()

    @property
    def is_on(self) -> bool:
        return self._init is not None and self._init.is_running()

    def boot(self) -> None:
        """Power on the machine if it is off, and wait until systemd has finished booting."""
        if self.is_on:
            return
        cgroup_directories = cgroups.create(self._network.group, self.name)
        args = (*cgroup_directories, "--", _BOOT, self.name, self.disk, self._kit.node / "usr")
        self._launcher = start_child([*_UNSHARE, "sh", "-c", _START_SCRIPT, "sh", *args], log=self.console)
        self._init = self._find_init(self._launcher)
        self._connect_network(self._init.pid)
        self.wait_for("boot", self._has_booted, seconds=300)

    def power_off(self) -> None:
        """Kill all processes of the machine, as in a power failure. The disk is kept."""
        if self._launcher is None:
            return
        if self._init is not None:
            with contextlib.suppress(psutil.NoSuchProcess):
                self._init.kill()  # the kernel kills all other processes in the PID namespace before init exits
        else:
            self._launcher.kill()
        self._launcher.wait()
        self._launcher = self._init = None
        with contextlib.suppress(CommandFailed):  # the kernel may already have deleted it with the namespace
            self._network.run("ip", "link", "delete", self.name)
        cgroups.remove(f"{self._network.group}/{self.name}")

    def write(self, path: str, text: str) -> None:
        """Write a file on the machine, and create its directory if necessary."""
        file = self.disk / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def install_program(self, program: Path, *, name: str = "") -> None:
        """Copy a program to /usr/local/bin."""
        shutil.copy(program, self.disk / "opt/local/bin" / (name or program.name))

    def process_id(self, command: str) -> int:
        """Return the host's ID for the oldest process on this machine whose command line contains this text."""
        assert self._init is not None, f"{self.name} is off"
        for process in sorted(self._init.children(recursive=True), key=psutil.Process.create_time):
            with contextlib.suppress(psutil.NoSuchProcess):
                if command in " ".join(process.cmdline()):
                    return process.pid
        raise LookupError(f"{self.name} does not run {command}")

    def run(self, *args: str | Path, stdin: str | IO[bytes] | None = None, seconds: float = 600) -> str:
        """Run a program on the machine as root, and return its standard output. Raises CommandFailed."""
        return run_checked([*self.enter(), *args], stdin=stdin, seconds=seconds)

    def attempt(self, *args: str | Path, seconds: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a program on the machine as root, without checking its exit status."""
        return subprocess.run([*self.enter(), *args], capture_output=True, text=True, check=False, timeout=seconds)

    def wait_for(self, description: str, condition: Callable[[], bool], *, seconds: float) -> None:
        """Wait until the condition is true. A TimeoutError includes the last lines of the machine's console."""
        try:
            wait_for(f"{self.name}: {description}", condition, seconds=seconds)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{log_tail(self.console)}") from None

    def enter(self) -> list[str]:
        """Return the prefix that runs a command on this machine as root."""
        assert self._init is not None, f"{self.name} is off"
        clean_environment = ["env", "-i", _PATH, "HOME=/root", "TERM=dumb", "LANG=C.UTF-8"]
        return ["nsenter", f"--target={self._init.pid}", "--all", *clean_environment]

    def _find_init(self, launcher: subprocess.Popen[bytes]) -> psutil.Process:
        children: list[psutil.Process] = []

        def has_started() -> bool:
            self._raise_if_exited()
            children.extend(psutil.Process(launcher.pid).children())
            return bool(children)

        self.wait_for("the init process", has_started, seconds=60)
        return children[0]

    def _has_booted(self) -> bool:
        assert self._init is not None, f"{self.name} is off"
        self._raise_if_exited()
        # Until boot.sh has changed the root directory, systemctl would query the host's systemd.
        if self._init.name() != "systemd":
            return False
        return self.attempt("systemctl", "is-system-running").stdout.strip() in ("running", "degraded")

    def _raise_if_exited(self) -> None:
        if self._launcher is None or self._launcher.poll() is not None:
            raise CommandFailed(f"{self.name} failed to boot\n{log_tail(self.console)}")

    def _connect_network(self, pid: int) -> None:
        self._network.run(*("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", str(pid)))
        self._network.run("ip", "link", "set", self.name, "master", "br0", "up")
        run_checked(
            ["nsenter", f"--target={pid}", "--net", "sh", "-c", _CONFIGURE_NETWORK_SCRIPT, "sh", str(self.number)]
        )

    def _create_disk(self) -> None:
        shutil.rmtree(self.disk, ignore_errors=True)
        run_checked(["cp", "-a", self._kit.node / "disk", self.disk])
        shutil.copytree(self._kit.node / "usr/local", self.disk / "opt/local", symlinks=True)
        _copy_containerd_state(self._kit.node / "containerd", self.disk / "var/lib/containerd")
        (self.disk / "etc/hostname").write_text(f"{self.name}\n")
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        (self.disk / "etc/machine-id").write_text(f"{secrets.token_hex(16)}\n")
        for home in (self.disk / "root", self.disk / "home/admin"):
            (home / ".ssh").mkdir(exist_ok=True)
            authorized = home / ".ssh" / "authorized_keys"
            shutil.copyfile(self._network.identity.with_suffix(".pub"), authorized)
            for path in (authorized.parent, authorized):
                os.chown(path, home.stat().st_uid, home.stat().st_gid)


def running_machines() -> list[Machine]:
    """Return the machines of this test process that are powered on."""
    return [machine for network in _open_networks for machine in network.machines if machine.is_on]


def _copy_containerd_state(source: Path, target: Path) -> None:
    """Copy containerd's state. Only its databases are ever modified, so the other files are hard-linked."""
    shutil.rmtree(target, ignore_errors=True)
    if subprocess.run(["cp", "-al", source, target], capture_output=True, check=False).returncode != 0:
        shutil.rmtree(target, ignore_errors=True)  # hard links fail across file systems
        run_checked(["cp", "-a", source, target])
    for database in ("io.containerd.metadata.v1.bolt/meta.db", "io.containerd.snapshotter.v1.overlayfs/metadata.db"):
        (target / database).unlink()
        shutil.copy2(source / database, target / database)


def run_checked(command: Sequence[str | Path], *, stdin: str | IO[bytes] | None = None, seconds: float = 600) -> str:
    """Run a program with a string or an open file as its input, and return its standard output.

    Raises CommandFailed.
    """
    result = subprocess.run(
        command,
        input=stdin.encode() if isinstance(stdin, str) else None,
        stdin=None if isinstance(stdin, str) else stdin or subprocess.DEVNULL,
        capture_output=True,
        check=False,
        timeout=seconds,
    )
    if result.returncode != 0:
        output = (result.stdout + result.stderr).decode(errors="replace")
        raise CommandFailed(f"{' '.join(map(str, command))}: exit status {result.returncode}\n{output}")
    return result.stdout.decode(errors="replace")


def wait_for(description: str, condition: Callable[[], bool], *, seconds: float, every: float = 0.2) -> None:
    """Poll until the condition is true. Raises TimeoutError."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline:
            raise TimeoutError(f"timed out after {seconds:g} s waiting for {description}")
        time.sleep(every)


def _set_network(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")
