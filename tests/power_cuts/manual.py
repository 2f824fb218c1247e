"""Tries the manual procedures from public reports on each member, to find needless losses and refusals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from etcd_dr.errors import EtcdError
from power_cuts.disks import DATABASE, PAGE_BYTES, Disk, newest_meta_page, write_disk
from power_cuts.histories import History
from power_cuts.oracle import Remains, find_in_record
from power_cuts.states import State, read_served_state
from real.peers.local_cluster import EtcdProcess

_START_SECONDS = 5.0


def find_better_procedure(history: History, disks: Mapping[str, Disk], *, revision: int) -> str:
    """Describe a procedure that yields a real state after a revision, or return an empty string."""
    remains = Remains.of(history, disks)
    next_write = next((a for a in history.load.record if a.state.revision > revision), None)
    if next_write is None:
        return ""
    for name, disk in disks.items():
        has_next_write = next_write.index in remains.indexes[name] or name in remains.intact_databases
        if not disk or (revision > 1 and not has_next_write):
            continue
        for procedure, files in _procedures(disk):
            state = _force_new_cluster(history.cluster.member(name), files)
            if state is not None and state.revision > revision and find_in_record(history, state) is not None:
                return f"{procedure} on {name} reaches revision {state.revision} instead of {revision}"
    return ""


def _procedures(disk: Disk) -> Iterator[tuple[str, Disk]]:
    without_snapshots = {name: file for name, file in disk.items() if not name.endswith(".snap")}
    yield "--force-new-cluster", disk
    if without_snapshots != disk:
        yield "removing the .snap files", without_snapshots
    if DATABASE in disk:
        database = disk[DATABASE].overwritten(newest_meta_page(disk[DATABASE]) * PAGE_BYTES, bytes(PAGE_BYTES))
        yield "the other meta page", disk | {DATABASE: database}
        yield "removing the database", {name: file for name, file in without_snapshots.items() if name != DATABASE}


def _force_new_cluster(member: EtcdProcess, disk: Disk) -> State | None:
    settings = member.settings
    write_disk(disk, member.data_dir)
    quick_election = ("--heartbeat-interval=10", "--election-timeout=50")
    member.settings = replace(settings, flags=(*settings.flags, "--force-new-cluster", *quick_election))
    try:
        member.start()
        member.wait_until_healthy(deadline_seconds=_START_SECONDS)
        with member.gateway() as gateway:
            return read_served_state(gateway)
    except EtcdError:
        return None
    finally:
        member.kill()
        member.settings = settings
