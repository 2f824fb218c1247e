"""Tries what a user can do without etcd-dr: start etcd, or follow the manual procedures from public reports."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.errors import EtcdError
from fakes.polling import poll_until
from power_cuts.disks import DATABASE, PAGE_BYTES, Disk, newest_meta_page, write_disk
from power_cuts.histories import History
from power_cuts.oracle import match_state
from power_cuts.remains import Remains
from power_cuts.states import State, read_served_state
from real.peers.local_cluster import EtcdProcess

START_SECONDS = 10.0
_SINGLE_START_SECONDS = 3.0
"""If its WAL ends before its database, etcd does not crash, but it does not become ready either."""
_QUICK_ELECTION = ("--heartbeat-interval=10", "--election-timeout=50")


def find_better_procedure(
    history: History, disks: Mapping[str, Disk], remains: Remains, *, position: int, started: Collection[str]
) -> str:
    """Describe a procedure that keeps more than a position in the record, or return an empty string.

    A state with wrong values is better than nothing, but cannot be compared with an older, correct state. `started` are
    the members that the recovery has started unchanged. Starting the same members again would only repeat the election,
    whose winner is random.
    """
    record = history.load.record
    promising = [name for name in disks if remains.last_traces[name] > record[position].index]
    if position == len(record) - 1 or not promising:
        return ""
    for procedure, state in _try_procedures(history, disks, promising, started):
        match = match_state(history, state)
        if match is not None and match.position > position and not (match.wrong_keys and position):
            return f"{procedure} reaches request {match.position} instead of {position}"
    return ""


def _try_procedures(
    history: History, disks: Mapping[str, Disk], promising: Sequence[str], started: Collection[str]
) -> Iterator[tuple[str, State]]:
    with_files = {name: disk for name, disk in disks.items() if disk}
    if set(with_files) != set(started):
        for state in _start_on(history, with_files, size=len(disks)):
            yield "starting etcd", state
    for name in promising:
        for edit, disk in _edits(disks[name]):
            # The only member needs no flag, and a plain start also applies the entries after the commit index.
            flags = ("--force-new-cluster",) if len(disks) > 1 or disk is disks[name] else ()
            for state in _start_on(history, {name: disk}, size=1, flags=flags):
                yield " ".join(("etcd", *flags, f"on {name} with {edit}")), state


def _edits(disk: Disk) -> Iterator[tuple[str, Disk]]:
    without_snapshots = {name: file for name, file in disk.items() if not name.endswith(".snap")}
    yield "its files", disk
    if without_snapshots != disk:
        yield "no .snap files", without_snapshots
    if DATABASE in disk:
        database = disk[DATABASE].overwritten(newest_meta_page(disk[DATABASE]) * PAGE_BYTES, bytes(PAGE_BYTES))
        yield "the other meta page", disk | {DATABASE: database}
        yield "no database", {name: file for name, file in without_snapshots.items() if name != DATABASE}


def _start_on(history: History, disks: Mapping[str, Disk], *, size: int, flags: Sequence[str] = ()) -> list[State]:
    members = [history.cluster.member(name) for name in disks]
    original_settings = [member.settings for member in members]
    try:
        for member in members:
            write_disk(disks[member.name], member)
            timing = _QUICK_ELECTION if size == 1 else ()
            member.settings = replace(member.settings, flags=(*member.settings.flags, *flags, *timing))
        return start_members(members, size=size, seconds=_SINGLE_START_SECONDS if size == 1 else START_SECONDS)
    finally:
        for member, settings in zip(members, original_settings, strict=True):
            member.kill()
            member.settings = settings


def start_members(members: Sequence[EtcdProcess], *, size: int, seconds: float = START_SECONDS) -> list[State]:
    """Start etcd as a supervisor would, and return the states that the members serve if they have quorum."""
    for member in members:
        member.start()

    def is_settled() -> bool:
        running = [member for member in members if member.exit_status is None]
        return len(running) <= size // 2 or all(member.is_healthy() for member in running)

    deadline = time.monotonic() + seconds
    poll_until(is_settled, lambda has_settled: has_settled or time.monotonic() > deadline, interval_seconds=0.05)
    return read_serving_members(members, size=size)


def read_serving_members(members: Sequence[EtcdProcess], *, size: int) -> list[State]:
    running = [member for member in members if member.is_running]
    states = []
    for member in running if len(running) > size // 2 else ():
        with member.gateway() as gateway, suppress(EtcdError):
            if gateway.is_healthy():
                states.append(read_served_state(gateway))
    return states
