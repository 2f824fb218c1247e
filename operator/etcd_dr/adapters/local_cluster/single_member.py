"""Runs a temporary etcd member on a copy of a cluster's data for a restore drill.

The member must never be able to contact the original cluster. The member's TLS keys and logs are stored next to its
data directory, and are deleted when the member stops.
"""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path

from etcd_dr.adapters.etcd_programs import choose_program
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.local_cluster.cluster import EtcdProcess, LocalMemberSettings, ephemeral_member_flags
from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion, without_etcd_variables
from etcd_dr.errors import Cancelled, EtcdError, MemberUnreachable, ToolFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Clock
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember
from etcd_dr.ports.programs import EtcdProgram, EtcdPrograms, RunningMember

Connect = Callable[[str, TlsFiles], tuple[EtcdMember, EtcdAdmin]]

_PORT_ATTEMPTS = 3
_PORT_IN_USE = "address already in use"
_REQUEST_TIMEOUT_SECONDS = 2.0
_CERTIFICATE_LIFETIME = timedelta(days=2)
_HEADROOM_BYTES = 1 << 30


@contextmanager
def runtime_directory(data_dir: Path, clock: Clock) -> Iterator[tuple[Path, LocalAuthority]]:
    """Yield a temporary directory next to `data_dir` for the member's logs and keys, and a CA that writes to it."""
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
        with runtime_directory(data_dir, self._clock) as (runtime_dir, authority):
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
