"""Runs etcd on a copy of a member's data in a network namespace, so that it cannot contact the original cluster."""

from __future__ import annotations

import http.client
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import yaml

from etcd_dr.adapters.local_cluster.single_member import runtime_directory
from etcd_dr.adapters.programs import start_child
from etcd_dr.adapters.scratch import SCRATCH_FULL_HINT
from etcd_dr.domain.etcd_version import without_etcd_variables
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.upgrades.rehearsal import RehearsalSandbox, build_start_settings
from etcd_dr.errors import LocalStorageFull, ToolFailed
from etcd_dr.ports.context import Clock
from etcd_dr.ports.rehearsal import StartProgress

_REQUEST_TIMEOUT_SECONDS = 2.0
_ISOLATION_FAILED_STATUS = 125
_DISK_FULL = re.compile("no space left on device|disk quota exceeded")
_SOCKET = "metrics:0"
_METRICS = {
    "etcd_server_proposals_applied_total": "applied",
    "etcd_server_proposals_committed_total": "committed",
    "etcd_server_has_leader": "has_leader",
}
_STOP_TIMEOUT_SECONDS = 20.0

# This script runs its arguments as a command in a new network namespace. The constants are CLONE_NEWNET and
# CLONE_NEWUSER (sched.h), and SIOCSIFFLAGS with IFF_UP | IFF_RUNNING (sockios.h, if.h) to bring up `lo`. Setup can fail
# even after unshare succeeds, for example under AppArmor or as root without capabilities. A dedicated exit status
# distinguishes these failures from etcd's own.
_ISOLATION_SCRIPT = f"""\
import ctypes, fcntl, os, socket, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
user = os.getuid()
group = os.getgid()
try:
    if libc.unshare(0x40000000) != 0:
        if libc.unshare(0x40000000 | 0x10000000) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        id_maps = [("setgroups", "deny"), ("uid_map", f"{{user}} {{user}} 1"), ("gid_map", f"{{group}} {{group}} 1")]
        for name, line in id_maps:
            with open(f"/proc/self/{{name}}", "w") as file:
                file.write(line)
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 0x41))
except OSError as error:
    print("no network namespace:", error.strerror, file=sys.stderr)
    sys.exit({_ISOLATION_FAILED_STATUS})
os.execv(sys.argv[1], sys.argv[1:])
"""


class NetworkNamespaceHost:
    """An `IsolatedHost` that runs etcd in a loopback-only network namespace during an upgrade rehearsal.

    The child process creates the namespace before it executes etcd, and exits if the namespace cannot be created. A
    non-root user also needs a user namespace (user_namespaces(7)), which some distributions and containers do not
    allow. Metrics are read over a Unix socket, which is reachable from outside the network namespace.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    @contextmanager
    def run(
        self, program: Path, data_dir: Path, settings: SettingsBySource, *, force_new_cluster: bool
    ) -> Iterator[_IsolatedEtcd]:
        # etcd runs in a different working directory.
        program = program.absolute()
        data_dir = data_dir.absolute()
        with runtime_directory(data_dir, self._clock) as (runtime_dir, authority):
            tls = authority.issue("member")
            paths = RehearsalSandbox(
                str(data_dir), str(tls.ca), str(tls.certificate), str(tls.key), f"unix://{_SOCKET}"
            )
            config = runtime_dir / "etcd.yaml"
            start = build_start_settings(settings, paths, config_path=str(config), force_new_cluster=force_new_cluster)
            if start.config is not None:
                config.write_text(yaml.safe_dump(start.config))
            command = [sys.executable, "-I", "-S", "-c", _ISOLATION_SCRIPT, str(program), *start.arguments]
            environment = {**without_etcd_variables(os.environ), **start.environment}
            # etcd resolves the Unix socket path relative to its working directory.
            shell_command = ["/bin/sh", "-c", 'cd -- "$1" && shift && exec "$@"', "sh", str(runtime_dir), *command]
            process = start_child(shell_command, runtime_dir / "etcd.log", environment)
            try:
                yield _IsolatedEtcd(process, runtime_dir, start.replaced)
            finally:
                _stop_process(process)


def _stop_process(process: subprocess.Popen[bytes]) -> None:
    """Stop etcd gracefully so that its database stays consistent, and kill it if that times out."""
    process.terminate()
    try:
        process.wait(_STOP_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class _IsolatedEtcd:
    def __init__(self, process: subprocess.Popen[bytes], directory: Path, replaced: Sequence[str]) -> None:
        self._process = process
        self._directory = directory
        self.overridden_settings = replaced

    @property
    def exit_status(self) -> int | None:
        status = self._process.poll()
        if status and any(_DISK_FULL.search(line) for line in self.log()):
            raise LocalStorageFull(
                "not enough disk space to run etcd on a copy of the member's data",
                subject=str(self._directory.parent.parent),
                next_step=SCRATCH_FULL_HINT,
            )
        if status == _ISOLATION_FAILED_STATUS:
            raise ToolFailed(
                f"cannot create a network namespace to isolate the test copy from the live members: {self.log()[-1]}",
                subject="unshare",
                next_step="etcd was not started. Run the command as root, or enable unprivileged user namespaces. "
                "To enable them, set the sysctl kernel.unprivileged_userns_clone=1 (on Ubuntu, "
                "kernel.apparmor_restrict_unprivileged_userns=0). In a container, add the CAP_SYS_ADMIN "
                "capability.",
            )
        return status

    def log(self) -> Sequence[str]:
        return (self._directory / "etcd.log").read_text(errors="replace").splitlines()

    def progress(self) -> StartProgress | None:
        try:
            page = self._fetch_metrics()
        except (OSError, http.client.HTTPException):
            return None
        metrics: dict[str, int] = {}
        version = ""
        for line in page.splitlines():
            name, _, value = line.rpartition(" ")
            if name in _METRICS:
                metrics[_METRICS[name]] = int(float(value))
            elif name.startswith("etcd_cluster_version{") and float(value):
                version = name.partition('"')[2].partition('"')[0]
        if not metrics.keys() >= {"applied", "committed"}:
            return None
        return StartProgress(metrics["applied"], metrics["committed"], bool(metrics.get("has_leader")), version)

    def _fetch_metrics(self) -> str:
        connection = http.client.HTTPConnection("localhost", timeout=_REQUEST_TIMEOUT_SECONDS)
        with socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(_REQUEST_TIMEOUT_SECONDS)
            # Connect through /proc/self/fd, because a socket path is limited to 107 bytes (unix(7)).
            directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
            try:
                stream.connect(f"/proc/self/fd/{directory}/{_SOCKET}")
            finally:
                os.close(directory)
            connection.sock = stream
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode(errors="replace")
