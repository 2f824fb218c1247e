"""A single etcd on data that is no longer anybody's: restored for a drill, or copied to rehearse an upgrade.

A drill starts a member on a restored data directory:
- It listens on loopback only, with certificates that live as long as it does; its client certificate is root's, because
  a snapshot of a cluster with authentication brings its users along.
- It has no peers, and no other cluster has the token of its restore, so it can never meet the cluster it came from.
- Nothing waits for the disk (--unsafe-no-fsync, etcd 3.5+): what it writes is thrown away.
- It is spoken to over gRPC by whatever `connect` makes; this module only waits until it serves.

A rehearsal starts etcd on the copy of a member, in a network namespace that has a loopback device and nothing else:
- The namespace is made in the child, before etcd takes its place: there is no moment at which that etcd has another
  network. Where the kernel refuses one, the child ends.
- Without root it is made together with a user namespace (user_namespaces(7)), which some
  distributions and containers forbid.
- etcd tells how far it is over a Unix socket, which belongs to the file system and not to the network.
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
from etcd_dr.adapters.local_cluster import EtcdProcess, LocalAuthority, MemberSettings, TlsFiles, hasty_flags
from etcd_dr.adapters.local_files import OTHER_SCRATCH_DIR
from etcd_dr.adapters.programs import free_ports, start_child
from etcd_dr.domain.cluster import EtcdVersion, plain_environment
from etcd_dr.domain.database import DATABASE
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.upgrades.rehearsal import Stand, rehearsed_start
from etcd_dr.errors import Cancelled, EtcdError, LocalStorageFull, MemberUnreachable, ToolFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Clock
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember
from etcd_dr.ports.machine import EtcdProgram, EtcdPrograms, RunningMember, StartProgress

Connect = Callable[[str, TlsFiles], tuple[EtcdMember, EtcdAdmin]]
"""Makes both connections to one endpoint with these files."""

_PORT_ATTEMPTS = 3
_PORT_IS_TAKEN = "address already in use"
_ASKING_SECONDS = 2.0
_VALID_FOR = timedelta(days=2)
_HEADROOM_BYTES = 1 << 30
_REFUSED = 125
_NO_ROOM = re.compile("no space left on device|disk quota exceeded")
_SOCKET = "metrics:0"
_METRICS = {
    "etcd_server_proposals_applied_total": "applied",
    "etcd_server_proposals_committed_total": "committed",
    "etcd_server_has_leader": "has_leader",
}
_ENDING_SECONDS = 20.0


@contextmanager
def _beside(data_dir: Path, clock: Clock) -> Iterator[tuple[Path, LocalAuthority]]:
    """Lend a directory for keys and logs beside the data, and an authority that lives as long as it."""
    beside = data_dir.with_name(f"{data_dir.name}.run")
    now = clock.now()
    beside.mkdir(mode=0o700)
    try:
        yield beside, LocalAuthority(beside / "pki", valid_from=now - timedelta(hours=1), valid_until=now + _VALID_FOR)
    finally:
        shutil.rmtree(beside, ignore_errors=True)


class ThrowawayMembers:
    """Implements ports.machine.MemberHost. Keys and log lie beside the data directory until it is left."""

    peer_url = "https://127.0.0.1:2380"  # only a name in the restored member list: nothing dials it

    def __init__(self, programs: EtcdPrograms, *, connect: Connect, clock: Clock) -> None:
        self._programs = programs
        self._connect = connect
        self._clock = clock

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        return self._program(server).version

    @contextmanager
    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> Iterator[RunningMember]:
        program = self._program(server)
        with _beside(data_dir, self._clock) as (beside, authority):
            client_tls = authority.issue("client", common_name="root", serves=False)
            tls = authority.issue("member")

            def process(attempt: int) -> EtcdProcess:
                return EtcdProcess(
                    _settings(program, data_dir, name=name, tls=tls),
                    etcd=program.path,
                    log=beside / f"etcd-{attempt}.log",
                    client_tls=client_tls,
                    environ=plain_environment(os.environ),
                )

            with self._started(process, client_tls, cancellation=cancellation, deadline=deadline) as (member, admin):
                yield RunningMember(member, admin, program.version)

    @contextmanager
    def _started(
        self,
        make: Callable[[int], EtcdProcess],
        client_tls: TlsFiles,
        *,
        cancellation: Cancellation,
        deadline: float,
    ) -> Iterator[tuple[EtcdMember, EtcdAdmin]]:
        """Start the process that `make` returns for an attempt, with new ports for each, and lend its connections."""
        for attempt in range(1, _PORT_ATTEMPTS + 1):
            process = make(attempt)
            try:
                member, admin = self._connect(process.endpoint, client_tls)
                with closing(member), closing(admin), cancellation.on_cancel(process.kill):
                    process.start()
                    if cancellation.is_cancelled:  # the request may have come before there was anything to end
                        process.kill()
                    try:
                        process.wait_until(_serves(process, member), deadline_seconds=deadline)
                    except MemberUnreachable as error:
                        has_lost_a_port = _PORT_IS_TAKEN in process.log_tail()
                        if has_lost_a_port and attempt < _PORT_ATTEMPTS:
                            continue
                        raise _ended(process, error, cancellation, has_lost_a_port=has_lost_a_port) from error
                    yield member, admin
                    return
            finally:
                process.kill()

    def _program(self, server: EtcdVersion | None) -> EtcdProgram:
        return choose_program(self._programs.find("etcd"), server, name="etcd", places=self._programs.places)


def _settings(program: EtcdProgram, data_dir: Path, *, name: str, tls: TlsFiles) -> MemberSettings:
    client_port, peer_port = free_ports(2)
    quota = 2 * (data_dir / DATABASE).stat().st_size + _HEADROOM_BYTES
    return MemberSettings(
        name=name,
        data_dir=data_dir,
        client_port=client_port,
        peer_port=peer_port,
        server_tls=tls,
        peer_tls=tls,
        initial_cluster={name: f"https://127.0.0.1:{peer_port}"},  # not looked at: the directory has members
        cluster_token="throw-away",  # noqa: S106 - not looked at either; the restore's is in the directory
        flags=(f"--quota-backend-bytes={quota}", *hasty_flags(program.version)),
    )


def _serves(process: EtcdProcess, member: EtcdMember) -> Callable[[], bool]:
    """Return whether it reads with quorum. The port is tried first: a refused gRPC call is slower to come back."""

    def serves() -> bool:
        try:
            with socket.create_connection(("127.0.0.1", process.settings.client_port), timeout=_ASKING_SECONDS):
                pass
            member.read(linearizable=True, deadline=_ASKING_SECONDS)
        except (OSError, EtcdError):
            return False
        return True

    return serves


def _ended(
    process: EtcdProcess, error: MemberUnreachable, cancellation: Cancellation, *, has_lost_a_port: bool
) -> Exception:
    """Return what the end of the process means: it was asked for, this machine caused it, or etcd itself gave up."""
    if cancellation.is_cancelled:
        return Cancelled(f"the operation was canceled ({cancellation.reason})")
    if has_lost_a_port:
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
    if (process.ended_with or 0) < 0:
        return ToolFailed(
            f"etcd was killed by signal {-(process.ended_with or 0)} before it was ready",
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


# argv is the program with its arguments. CLONE_NEWNET and CLONE_NEWUSER of sched.h; SIOCSIFFLAGS with IFF_UP and IFF_RUNNING of
# sockios.h and if.h brings `lo` up. A kernel may give the namespace and refuse what makes it usable: AppArmor does, and it gives none to root
# without capabilities. That says nothing of the program.
_ISOLATE = f"""\
import ctypes, fcntl, os, socket, struct, sys
libc, user, group = ctypes.CDLL(None, use_errno=True), os.getuid(), os.getgid()
try:
    if libc.unshare(0x40000000) != 0:
        if libc.unshare(0x40000000 | 0x10000000) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        for name, line in (("setgroups", "deny"), ("uid_map", f"{{user}} {{user}} 1"), ("gid_map", f"{{group}} {{group}} 1")):
            with open(f"/proc/self/{{name}}", "w") as file:
                file.write(line)
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 0x41))
except OSError as error:
    print("no network namespace:", error.strerror, file=sys.stderr)
    sys.exit({_REFUSED})
os.execv(sys.argv[1], sys.argv[1:])
"""


class IsolatedEtcds:
    """Implements ports.machine.IsolatedHost. Keys, log and socket lie beside the data directory."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    @contextmanager
    def run(self, program: Path, data_dir: Path, settings: WrittenSettings, *, forces: bool) -> Iterator[_IsolatedEtcd]:
        program, data_dir = program.absolute(), data_dir.absolute()  # it is started in another directory
        with _beside(data_dir, self._clock) as (beside, authority):
            tls = authority.issue("member")
            stand = Stand(str(data_dir), str(tls.ca), str(tls.certificate), str(tls.key), f"unix://{_SOCKET}")
            config = beside / "etcd.yaml"
            start = rehearsed_start(settings, stand, config_path=str(config), forces=forces)
            if start.config is not None:
                config.write_text(yaml.safe_dump(start.config))
            command = [sys.executable, "-I", "-S", "-c", _ISOLATE, str(program), *start.arguments]
            environment = {**plain_environment(os.environ), **start.environment}
            # etcd takes the path of a Unix socket for relative to where it was started.
            within = ["/bin/sh", "-c", 'cd -- "$1" && shift && exec "$@"', "sh", str(beside), *command]
            process = start_child(within, beside / "etcd.log", environment)
            try:
                yield _IsolatedEtcd(process, beside, start.replaced)
            finally:
                _end(process)


def _end(process: subprocess.Popen[bytes]) -> None:
    """Ask etcd to end, so that its database is whole, and insist."""
    process.terminate()
    try:
        process.wait(_ENDING_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class _IsolatedEtcd:
    """Implements ports.machine.IsolatedMember."""

    def __init__(self, process: subprocess.Popen[bytes], directory: Path, replaced: Sequence[str]) -> None:
        self._process = process
        self._directory = directory
        self.replaced = replaced

    @property
    def ended_with(self) -> int | None:
        status = self._process.poll()
        if status and any(_NO_ROOM.search(line) for line in self.log()):
            raise LocalStorageFull(
                "not enough disk space to run etcd on a copy of the member's data",
                subject=str(self._directory.parent.parent),
                next_step=OTHER_SCRATCH_DIR,
            )
        if status == _REFUSED:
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
            page = self._metrics()
        except (OSError, http.client.HTTPException):
            return None
        found: dict[str, int] = {}
        version = ""
        for line in page.splitlines():
            name, _, value = line.rpartition(" ")
            if name in _METRICS:
                found[_METRICS[name]] = int(float(value))
            elif name.startswith("etcd_cluster_version{") and float(value):
                version = name.partition('"')[2].partition('"')[0]
        if not found.keys() >= {"applied", "committed"}:
            return None
        return StartProgress(found["applied"], found["committed"], bool(found.get("has_leader")), version)

    def _metrics(self) -> str:
        connection = http.client.HTTPConnection("localhost", timeout=_ASKING_SECONDS)
        with socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(_ASKING_SECONDS)
            # A path of a Unix socket has 107 bytes at most (unix(7)), and one under /proc/self/fd is short.
            directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
            try:
                stream.connect(f"/proc/self/fd/{directory}/{_SOCKET}")
            finally:
                os.close(directory)
            connection.sock = stream
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode(errors="replace")
