"""Runs a temporary etcd member on a copy of a cluster's data, for restore drills and upgrade rehearsals.

The member must never be able to contact the original cluster. The member's TLS keys and logs are stored next to its
data directory, and are deleted when the member stops.
"""

from __future__ import annotations

import http.client
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path

import yaml

from etcd_dr.adapters.etcd_programs import choose_program
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.local_cluster.cluster import EtcdProcess, LocalMemberSettings, ephemeral_member_flags
from etcd_dr.adapters.programs import free_ports, start_child
from etcd_dr.adapters.scratch import SCRATCH_FULL_HINT
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion, without_etcd_variables
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.upgrades.rehearsal import RehearsalSandbox, build_start_settings
from etcd_dr.errors import Cancelled, EtcdError, LocalStorageFull, MemberUnreachable, ToolFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Clock
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember
from etcd_dr.ports.programs import EtcdProgram, EtcdPrograms, RunningMember, StartProgress

Connect = Callable[[str, TlsFiles], tuple[EtcdMember, EtcdAdmin]]

_PORT_ATTEMPTS = 3
_PORT_IN_USE = "address already in use"
_REQUEST_TIMEOUT_SECONDS = 2.0
_CERTIFICATE_LIFETIME = timedelta(days=2)
_HEADROOM_BYTES = 1 << 30
_ISOLATION_FAILED_STATUS = 125
_DISK_FULL = re.compile("no space left on device|disk quota exceeded")
_SOCKET = "metrics:0"
_METRICS = {
    "etcd_server_proposals_applied_total": "applied",
    "etcd_server_proposals_committed_total": "committed",
    "etcd_server_has_leader": "has_leader",
}
_STOP_TIMEOUT_SECONDS = 20.0


@contextmanager
def _runtime_directory(data_dir: Path, clock: Clock) -> Iterator[tuple[Path, LocalAuthority]]:
    runtime_dir = data_dir.with_name(f"{data_dir.name}.run")
    now = clock.now()
    runtime_dir.mkdir(mode=0o700)
    try:
        yield (
            runtime_dir,
            LocalAuthority(
                runtime_dir / "pki", valid_from=now - timedelta(hours=1), valid_until=now + _CERTIFICATE_LIFETIME
            ),
        )
    finally:
        shutil.rmtree(runtime_dir, ignore_errors=True)


class TemporaryMemberHost:
    """A `MemberHost` that runs a temporary etcd member on a restored data directory during a restore drill.

    The member has no peers, has a unique cluster token and listens only on loopback, so it cannot reach the original
    cluster. etcd-dr connects to the member as the etcd user `root`, because authentication may be enabled in the
    snapshot.
    """

    peer_url = "https://127.0.0.1:2380"  # a placeholder for the restored member list; never contacted

    def __init__(self, programs: EtcdPrograms, *, connect: Connect, clock: Clock) -> None:
        self._programs = programs
        self._connect = connect
        self._clock = clock

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        return self._select_program(server).version

    @contextmanager
    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> Iterator[RunningMember]:
        program = self._select_program(server)
        with _runtime_directory(data_dir, self._clock) as (runtime_dir, authority):
            client_tls = authority.issue("client", common_name="root", serves=False)
            tls = authority.issue("member")

            def make_process(attempt: int) -> EtcdProcess:
                return EtcdProcess(
                    _make_settings(program, data_dir, name=name, tls=tls),
                    etcd=program.path,
                    log=runtime_dir / f"etcd-{attempt}.log",
                    client_tls=client_tls,
                    environ=without_etcd_variables(os.environ),
                )

            with self._start(make_process, client_tls, cancellation=cancellation, deadline=deadline) as (
                member,
                admin,
            ):
                yield RunningMember(member, admin, program.version)

    @contextmanager
    def _start(
        self,
        make_process: Callable[[int], EtcdProcess],
        client_tls: TlsFiles,
        *,
        cancellation: Cancellation,
        deadline: float,
    ) -> Iterator[tuple[EtcdMember, EtcdAdmin]]:
        for attempt in range(1, _PORT_ATTEMPTS + 1):
            process = make_process(attempt)
            try:
                member, admin = self._connect(process.endpoint, client_tls)
                with closing(member), closing(admin), cancellation.on_cancel(process.kill):
                    process.start()
                    if cancellation.is_cancelled:  # cancellation may have occurred before the process existed
                        process.kill()
                    try:
                        process.wait_until(_make_readiness_check(process, member), deadline_seconds=deadline)
                    except MemberUnreachable as error:
                        has_port_conflict = _PORT_IN_USE in process.log_tail()
                        if has_port_conflict and attempt < _PORT_ATTEMPTS:
                            continue
                        raise _startup_error(
                            process, error, cancellation, has_port_conflict=has_port_conflict
                        ) from error
                    yield member, admin
                    return
            finally:
                process.kill()

    def _select_program(self, server: EtcdVersion | None) -> EtcdProgram:
        return choose_program(
            self._programs.find("etcd"), server, name="etcd", search_locations=self._programs.search_locations
        )


def _make_settings(program: EtcdProgram, data_dir: Path, *, name: str, tls: TlsFiles) -> LocalMemberSettings:
    client_port, peer_port = free_ports(2)
    quota = 2 * (data_dir / MEMBER_DATABASE_PATH).stat().st_size + _HEADROOM_BYTES
    return LocalMemberSettings(
        name=name,
        data_dir=data_dir,
        client_port=client_port,
        peer_port=peer_port,
        server_tls=tls,
        peer_tls=tls,
        initial_cluster={name: f"https://127.0.0.1:{peer_port}"},  # ignored for an existing data directory
        cluster_token="throw-away",  # noqa: S106 - ignored for an existing data directory
        flags=(f"--quota-backend-bytes={quota}", *ephemeral_member_flags(program.version)),
    )


def _make_readiness_check(process: EtcdProcess, member: EtcdMember) -> Callable[[], bool]:
    """Return a function that checks whether the member is ready to serve reads.

    The function tries a TCP connection first, because a gRPC call takes longer to fail if the port is closed.
    """

    def is_ready() -> bool:
        try:
            with socket.create_connection(
                ("127.0.0.1", process.settings.client_port), timeout=_REQUEST_TIMEOUT_SECONDS
            ):
                pass
            member.read(linearizable=True, deadline=_REQUEST_TIMEOUT_SECONDS)
        except (OSError, EtcdError):
            return False
        return True

    return is_ready


def _startup_error(
    process: EtcdProcess, error: MemberUnreachable, cancellation: Cancellation, *, has_port_conflict: bool
) -> Exception:
    if cancellation.is_cancelled:
        return Cancelled(f"the operation was canceled ({cancellation.reason})")
    if has_port_conflict:
        return ToolFailed(
            f"cannot start etcd after {_PORT_ATTEMPTS} attempts: the selected ports on 127.0.0.1 were already in use",
            subject=str(process.etcd),
            next_step=hint(
                "This is a port conflict, not a snapshot error. To see which processes use the ports, run:",
                ShellCommand("ss -ltnp"),
                "Then run the drill again.",
            ),
            context=error.context,
        )
    if (process.exit_status or 0) < 0:
        return ToolFailed(
            f"etcd was killed by signal {-(process.exit_status or 0)} before it was ready",
            subject=str(process.etcd),
            next_step="If the machine ran out of memory, run the drill on a machine with more memory.",
            context=error.context,
        )
    return MemberUnreachable(
        error.message,
        subject=error.subject,
        next_step="Run the command again with --log-level debug to see the last lines of the etcd log.",
        context=error.context,
    )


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
        with _runtime_directory(data_dir, self._clock) as (runtime_dir, authority):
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
