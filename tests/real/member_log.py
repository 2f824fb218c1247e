"""Helpers that make a real etcd member fail and show how etcd-dr diagnoses its log.

- Members use their version's default log format, which is plain text for 3.4.
- The diagnosis uses as many lines as `doctor` and a recovery fetch from a node.
- Single-member clusters use a short election timeout, so that restarts are fast.
"""

from __future__ import annotations

import contextlib
import shlex
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

import pytest

from etcd_dr.adapters.nodes.shell import LOG_LINES
from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.log_causes import Cause, analyze_log, find_cause, find_damage, find_removal
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import EtcdError, MemberUnreachable
from real.peers.local_cluster import EtcdBinaries, EtcdProcess, LocalCluster

REQUEST_SECONDS = 60.0
"""The timeout for a request to a healthy member. It allows for a stalled test machine."""
_MAX_STARTS = 50
FAST_ELECTION = {"heartbeat_milliseconds": 10, "election_milliseconds": 100}


def form_cluster(
    fresh_cluster: Callable[..., LocalCluster], binaries: EtcdBinaries, *flags: str, size: int = 1, **settings: Any
) -> LocalCluster:
    """Start a cluster that accepts membership changes immediately, instead of after 5 s of good health."""
    plain_text = ["--logger=capnslog"] if binaries.release < (3, 5) else []
    defaults = FAST_ELECTION if size == 1 else {}
    return fresh_cluster(
        size=size, flags=("--strict-reconfig-check=false", *plain_text, *flags), **{**defaults, **settings}
    )


@dataclass(frozen=True, slots=True)
class LogDiagnosis:
    """The finding codes that `doctor` derives from a log, in order, and the conclusions that a recovery draws."""

    codes: tuple[str, ...] = ()
    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False


def diagnose_log(member: EtcdProcess) -> LogDiagnosis:
    findings = analyze_log(member.log_tail(lines=LOG_LINES).splitlines())
    cause = find_cause(findings)
    return LogDiagnosis(
        doctor_codes(member),
        cause=cause.cause if cause is not None else Cause.NONE,
        is_damage=find_damage(findings) is not None,
        is_removed=find_removal(findings) is not None,
    )


def doctor_codes(member: EtcdProcess) -> tuple[str, ...]:
    """Return the finding codes for the member's log, except `log.slow_disk`, which a busy test machine can cause."""
    return _without_slow_disk(_all_codes(member))


def _without_slow_disk(codes: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(code for code in codes if code != "log.slow_disk")


def _all_codes(member: EtcdProcess) -> tuple[str, ...]:
    log = member.log_tail(lines=LOG_LINES).splitlines()
    host = NodeReport(member.name, log_tail=tuple(log), is_running=member.is_running, addresses=None)
    findings = evaluate(HostsObservation(datetime.now(UTC), platform="systemd", nodes=(host,)))
    return tuple(finding.code for finding in findings if finding.code.startswith("log."))


def wait_for_log_finding(member: EtcdProcess, code: str) -> tuple[str, ...]:
    """Wait until the log of a running member produces this finding, and return the `doctor_codes` of that read.

    A second read could miss the finding, because only the end of the log is read.
    """
    codes: tuple[str, ...] = ()

    def has_finding() -> bool:
        nonlocal codes
        codes = _all_codes(member)
        return code in codes

    member.wait_until(has_finding, deadline_seconds=60)
    return _without_slow_disk(codes)


def wait_until_exited(member: EtcdProcess) -> None:
    with pytest.raises(MemberUnreachable, match="exited with status"):
        member.wait_until(lambda: False, deadline_seconds=60)


def start_and_expect_exit(member: EtcdProcess, **changes: Any) -> LogDiagnosis:
    """Start a member with temporarily changed settings, wait until it exits, and diagnose its log."""
    member.kill()
    original = member.settings
    member.settings = replace(original, **changes)
    try:
        member.start()
        wait_until_exited(member)
    finally:
        member.settings = original
    return diagnose_log(member)


def assert_starts_cleanly(member: EtcdProcess) -> None:
    """Start a member after its fault is fixed, and assert that the earlier errors in its log are no longer reported."""
    start_until_healthy(member)
    diagnosis = diagnose_log(member)
    assert diagnosis == LogDiagnosis(), (diagnosis, member.log_tail())


def start_until_healthy(member: EtcdProcess) -> None:
    """Start a member and restart it whenever it exits, as a service manager would.

    A joining member exits if its peers do not respond within one second, which can happen on a busy machine.
    """
    for _ in range(_MAX_STARTS):
        member.start()
        with contextlib.suppress(MemberUnreachable):
            return member.wait_until_healthy()
    raise AssertionError(member.log_tail())


@contextlib.contextmanager
def wrapped_with(member: EtcdProcess, *command: str) -> Iterator[None]:
    """Start the member through a wrapper command, such as `prlimit --as=…`."""
    original = member.binaries
    directory = member.log.with_suffix(".started-by")
    directory.mkdir(exist_ok=True)
    script = directory / "etcd"
    script.write_text(f'#!/bin/sh\nexec {shlex.join([*command, str(original.etcd)])} "$@"\n')
    script.chmod(0o700)
    member.binaries = replace(original, etcd=script)
    try:
        yield
    finally:
        member.binaries = original


def new_member(cluster: LocalCluster, name: str) -> EtcdProcess:
    """Add a learner to the member list, and return it without starting it."""
    first = cluster.members[0]
    [client_port, peer_port] = free_ports(2)
    settings = replace(
        first.settings,
        name=name,
        data_dir=cluster.directory / f"{name}.etcd",
        client_port=client_port,
        peer_port=peer_port,
        joins_existing=True,
    )
    settings = replace(settings, initial_cluster={**settings.initial_cluster, name: settings.peer_url})
    cluster.register_learner(settings.peer_url)
    log = cluster.directory / f"{name}.log"
    member = EtcdProcess(settings, binaries=first.binaries, log=log, client_tls=cluster.client_tls)
    member.is_learner = True
    cluster.members.append(member)  # The cluster stops it during teardown.
    return member


def change_member(cluster: LocalCluster, verb: Literal["promote", "remove"], member: EtcdProcess) -> None:
    """Promote or remove a member.

    etcd rejects the request until the learner has caught up, or until all members have been connected for 5 s. The
    response can be lost in an election, so success is determined from the member list.
    """

    def is_applied() -> bool:
        members = gateway.call_with_retries("/v3/cluster/member/list", {})["members"]
        matches = [entry for entry in members if member.settings.peer_url in entry["peerURLs"]]
        if not matches or (verb == "promote" and not matches[0].get("isLearner")):
            return True
        with contextlib.suppress(EtcdError):
            gateway.call(f"/v3/cluster/member/{verb}", {"ID": matches[0]["ID"]})
        return False

    with cluster.gateway() as gateway:
        cluster.members[0].wait_until(is_applied, deadline_seconds=60)


class SmallDisk:
    """A tmpfs over a member's data directory, visible only to commands that are prefixed with `enter`.

    The mount does not outlive the test process.
    """

    def __init__(self, data_dir: Path, *, megabytes: int) -> None:
        self._data_dir = data_dir
        disk = data_dir.with_suffix(".disk")
        disk.mkdir()
        script = (
            'mount -t tmpfs -o "size=$1m,mode=0700" tmpfs "$2" && cp -a --sparse=always "$3/." "$2" '
            '&& mount --bind "$2" "$3" && echo ready && exec cat'
        )
        self._holder = subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", script, "sh", str(megabytes), disk, data_dir],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert self._holder.stdout is not None
        output = self._holder.stdout.readline().strip()
        if output != "ready":
            self.close()
            pytest.skip(f"mounting a tmpfs requires root and a mount namespace: {output}")

    def __enter__(self) -> SmallDisk:
        return self

    def __exit__(self, *failure: object) -> None:
        self.close()

    def close(self) -> None:
        self._holder.communicate()  # `cat` exits when its input is closed.

    @property
    def enter(self) -> tuple[str, ...]:
        return ("nsenter", f"--mount=/proc/{self._holder.pid}/ns/mnt")

    def fill(self) -> None:
        """Fill the disk with an unrelated file."""
        with self._filler.open("wb", buffering=0) as filler, contextlib.suppress(OSError):
            while True:
                filler.write(bytes(1 << 20))

    def free_space(self) -> None:
        self._filler.unlink()

    def remount(self, access: Literal["ro", "rw"]) -> None:
        """Remount the disk read-only, as the kernel does after I/O errors, or read-write."""
        command = [*self.enter, "mount", "-o", f"remount,bind,{access}", str(self._data_dir)]
        subprocess.run(command, check=True, capture_output=True)

    @property
    def _filler(self) -> Path:
        return Path(f"/proc/{self._holder.pid}/root{self._data_dir}") / "filler"
