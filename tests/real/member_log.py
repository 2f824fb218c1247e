"""What the product reads in the log of a real member, and the means to bring that member into trouble.

- A member logs as its version does where nothing is set: 3.4 in plain text.
- The doctor and a recovery see as many lines as they fetch from a node.
- A cluster of one elects itself at once, so that it can be started again and again.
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

from etcd_dr.adapters.platforms.shell import LOG_LINES
from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.log_causes import Cause, analyze_log, find_cause, find_damage, find_removal
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import EtcdError, MemberUnreachable
from real.peers.local_cluster import EtcdBinaries, EtcdProcess, LocalCluster

_STARTS = 50
_AT_ONCE = {"heartbeat_milliseconds": 10, "election_milliseconds": 100}


def form_cluster(
    fresh_cluster: Callable[..., LocalCluster], binaries: EtcdBinaries, *flags: str, size: int = 1, **settings: Any
) -> LocalCluster:
    """Form a cluster whose members may be added and removed at once, and not only after 5 s of health."""
    plain_text = ["--logger=capnslog"] if binaries.release < (3, 5) else []
    usual = _AT_ONCE if size == 1 else {}
    return fresh_cluster(
        size=size, flags=("--strict-reconfig-check=false", *plain_text, *flags), **{**usual, **settings}
    )


@dataclass(frozen=True, slots=True)
class Reading:
    """What a log tells: the doctor's codes, the first one first, and what a recovery makes of it."""

    codes: tuple[str, ...] = ()
    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False


def read(member: EtcdProcess) -> Reading:
    findings = analyze_log(member.log_tail(lines=LOG_LINES).splitlines())
    cause = find_cause(findings)
    return Reading(
        doctor_codes(member),
        cause=cause.cause if cause is not None else Cause.NONE,
        is_damage=find_damage(findings) is not None,
        is_removed=find_removal(findings) is not None,
    )


def doctor_codes(member: EtcdProcess) -> tuple[str, ...]:
    """Return the codes of the findings that the doctor has from this log alone, but for what a busy machine is to blame."""
    return tuple(code for code in _all_codes(member) if code != "log.slow_disk")


def _all_codes(member: EtcdProcess) -> tuple[str, ...]:
    log = member.log_tail(lines=LOG_LINES).splitlines()
    host = NodeReport(member.name, log_tail=tuple(log), is_running=member.is_running)
    found = evaluate(HostsObservation(datetime.now(UTC), platform="systemd", nodes=(host,)))
    return tuple(finding.code for finding in found if finding.code.startswith("log."))


def wait_until_read(member: EtcdProcess, code: str) -> None:
    """Return once the doctor finds this code in the log of a member that runs."""
    member.wait_until(lambda: code in _all_codes(member), deadline_seconds=60)


def wait_until_ended(member: EtcdProcess) -> None:
    with pytest.raises(MemberUnreachable, match="exited with status"):
        member.wait_until(lambda: False, deadline_seconds=60)


def start_in_vain(member: EtcdProcess, **changes: Any) -> Reading:
    """Start a member with changed settings, wait until it gives up, and undo the changes."""
    member.kill()
    sound = member.settings
    member.settings = replace(sound, **changes)
    try:
        member.start()
        wait_until_ended(member)
    finally:
        member.settings = sound
    return read(member)


def start_well(member: EtcdProcess) -> None:
    """Start a member after its trouble is over, and see that nothing of it is told any more."""
    start_until_healthy(member)
    reading = read(member)
    assert reading == Reading(), (reading, member.log_tail())


def start_until_healthy(member: EtcdProcess) -> None:
    """Start a member, and again where it ends, as its node does.

    One that joins gives the others a second to answer, which a busy machine may need for more than that.
    """
    for _ in range(_STARTS):
        member.start()
        with contextlib.suppress(MemberUnreachable):
            return member.wait_until_healthy()
    raise AssertionError(member.log_tail())


@contextlib.contextmanager
def started_by(member: EtcdProcess, *command: str) -> Iterator[None]:
    """Let another program start this member, such as `prlimit --as=…`."""
    own = member.binaries
    directory = member.log.with_suffix(".started-by")
    directory.mkdir(exist_ok=True)
    script = directory / "etcd"
    script.write_text(f'#!/bin/sh\nexec {shlex.join([*command, str(own.etcd)])} "$@"\n')
    script.chmod(0o700)
    member.binaries = replace(own, etcd=script)
    try:
        yield
    finally:
        member.binaries = own


def new_member(cluster: LocalCluster, name: str) -> EtcdProcess:
    """Add a learner to the cluster's list, and return it before its first start."""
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
    with cluster.gateway() as gateway:
        gateway.call("/v3/cluster/member/add", {"peerURLs": [settings.peer_url], "isLearner": True})
    log = cluster.directory / f"{name}.log"
    member = EtcdProcess(settings, binaries=first.binaries, log=log, client_tls=cluster.client_tls)
    member.is_learner = True
    cluster.members.append(member)  # which ends it with the others
    return member


def change_member(cluster: LocalCluster, verb: Literal["promote", "remove"], member: EtcdProcess) -> None:
    """Promote or remove a member, which etcd refuses until it has caught up, or all are connected for 5 s.

    An election may cut the answer off: the list of members tells whether it is done.
    """

    def is_done() -> bool:
        listed = gateway.call_through("/v3/cluster/member/list", {})["members"]
        found = [each for each in listed if member.settings.peer_url in each["peerURLs"]]
        if not found or (verb == "promote" and not found[0].get("isLearner")):
            return True
        with contextlib.suppress(EtcdError):
            gateway.call(f"/v3/cluster/member/{verb}", {"ID": found[0]["ID"]})
        return False

    with cluster.gateway() as gateway:
        cluster.members[0].wait_until(is_done, deadline_seconds=60)


class SmallDisk:
    """A disk of its own for a member's data, which only processes that `enter` starts see. It ends with this process."""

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
        said = self._holder.stdout.readline().strip()
        if said != "ready":
            self.close()
            pytest.skip(f"a disk of its own needs root and a mount namespace: {said}")

    def __enter__(self) -> SmallDisk:
        return self

    def __exit__(self, *failure: object) -> None:
        self.close()

    def close(self) -> None:
        self._holder.communicate()  # it ends with its input

    @property
    def enter(self) -> tuple[str, ...]:
        return ("nsenter", f"--mount=/proc/{self._holder.pid}/ns/mnt")

    def fill(self) -> None:
        """Write a file beside the member's own until no byte is left."""
        with self._filler.open("wb", buffering=0) as filler, contextlib.suppress(OSError):
            while True:
                filler.write(bytes(1 << 20))

    def make_room(self) -> None:
        self._filler.unlink()

    def remount(self, access: Literal["ro", "rw"]) -> None:
        """Let nothing be written any more, as the kernel does after errors, or let it again."""
        command = [*self.enter, "mount", "-o", f"remount,bind,{access}", str(self._data_dir)]
        subprocess.run(command, check=True, capture_output=True)

    @property
    def _filler(self) -> Path:
        return Path(f"/proc/{self._holder.pid}/root{self._data_dir}") / "of-another-program"
