"""How much time and room a recovery takes, as it is estimated beforehand.

- The rates are medians on two noisy cores with a database of 1.3 GB (docs/benchmarks.md): fetching and proving,
  `etcdutl snapshot restore`, etcd's start, which rebuilds its index key by key. What a cluster's own manifests say
  replaces them where it can.
- Room is counted as it will be when the data arrives.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import ceil
from statistics import median
from typing import TYPE_CHECKING

from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.talos import DATA_DIRECTORY, TalosReport
from etcd_dr.domain.snapshots.catalogue import Snapshot

if TYPE_CHECKING:  # which rests on objectives, and these on the rates
    from etcd_dr.domain.recovery.assessment import Assessment


WAL_BYTES = 64 << 20
"""What a WAL file takes: etcd allocates all of it at once (server/storage/wal, SegmentSizeBytes)."""
_SLACK = 1.05
"""The snapshot file of raft, directories, and what the file system takes for itself."""
_IMAGE_BYTES = 2 << 30
"""What a wiped Talos node pulls onto /var again while it restores: the images of etcd, the kubelet, the control
plane and the network, packed and unpacked."""
_TELLING_BYTES = 10_000_000  # a smaller transfer says more about round trips than about throughput
_RECENT = 5


@dataclass(frozen=True, slots=True)
class Rates:
    """Bytes per second, seconds per gigabyte (of a thousand million bytes), seconds per key, and plain seconds."""

    download_bytes_per_second: float = 60e6
    decode_bytes_per_second: float = 250e6
    verify_bytes_per_second: float = 900e6
    restore_seconds_per_gigabyte: float = 5.0
    place_bytes_per_second: float = 80e6
    start_seconds_per_key: float = 7e-6
    defragment_bytes_per_second: float = 100e6
    snapshot_bytes_per_second: float = 80e6
    fence_seconds: float = 10.0
    stop_seconds: float = 10.0
    start_seconds: float = 10.0
    election_seconds: float = 5.0

    @classmethod
    def observed(cls, snapshots: Sequence[Snapshot], *, platform: str = "") -> Rates:
        """Return the defaults for a platform, corrected by what the newest manifests took. Oldest first."""
        rates = cls(**platform_named(platform).timings)
        telling = [s.manifest for s in snapshots[-_RECENT:]]
        paces = [
            m.database.size_bytes / m.duration_seconds
            for m in telling
            if m.database.size_bytes >= _TELLING_BYTES and m.duration_seconds > 0
        ]
        return replace(rates, snapshot_bytes_per_second=median(paces)) if paces else rates

    def fetch_seconds(self, *, stored_bytes: int, plain_bytes: int) -> float:
        """Return how long a snapshot takes to arrive, to be decoded, and to be proven."""
        arriving = max(stored_bytes / self.download_bytes_per_second, plain_bytes / self.decode_bytes_per_second)
        return arriving + plain_bytes / self.verify_bytes_per_second

    def build_seconds(self, *, plain_bytes: int) -> float:
        """Return how long building data directories takes, for however many members: they share one restore."""
        return self.restore_seconds_per_gigabyte * plain_bytes / 1e9

    def serve_seconds(self, *, keys: int | None) -> float:
        """Return how long etcd takes from its start until it serves."""
        return self.start_seconds + (keys or 0) * self.start_seconds_per_key + self.election_seconds


def duration_text(seconds: float) -> str:
    """Return a length of time for people, rounded up: `45 s`, `12 min`, `3 h 20 min`, `4 days`."""
    minutes = ceil(seconds / 60)
    if seconds < 120:
        return f"{ceil(seconds)} s"
    if minutes < 120:
        return f"{minutes} min"
    return f"{minutes // 60} h {minutes % 60} min" if minutes < 48 * 60 else f"{ceil(minutes / 1440)} days"


def megabytes(size: int) -> str:
    """Return a size for people, in MB of a million bytes; below ten of them with a tenth, and never 0 for something."""
    mega = size / 1e6
    return f"{mega:,.0f} MB" if mega >= 10 or not size else f"{max(mega, 0.1):.1f} MB"


def built_bytes(source_bytes: int) -> int:
    """Return the size of a data directory that is built from a source of this size."""
    return int((source_bytes + WAL_BYTES) * _SLACK)


def short_of_room(assessment: Assessment, needed: Mapping[str, int]) -> list[str]:
    """Return a sentence for each node that was seen to have fewer bytes free than it needs."""
    disks = {m.node: m.node_state.value.disk for m in assessment.members if m.node_state.value is not None}
    return [
        f"not enough disk space on {node} ({megabytes(disk.free_bytes)} free, {megabytes(needed[node])} required)"
        for node, disk in disks.items()
        if disk is not None and disk.free_bytes < needed.get(node, 0)
    ]


@dataclass(frozen=True, slots=True)
class Shortage:
    """A file system of the bootstrapped node that is too small; `free_bytes` is what will be free there."""

    mounted_on: str
    free_bytes: int
    needed_bytes: int


def bytes_on_target(source_bytes: int) -> int:
    """Return what must be free there in all: the uploaded file, and what is restored from it beside it."""
    return int(source_bytes * _SLACK) + built_bytes(source_bytes)


def shortages(talos: TalosReport, *, source_bytes: int, is_wiped: bool) -> list[Shortage]:
    """Return where a restore on a Talos node would run out of room; a file system that was not seen counts as large enough.

    The upload (/var/lib/etcd.snapshot) is on /var. What is restored from it is beside it, unless /var/lib/etcd is a
    partition of its own. Room is counted as it will be when the snapshot arrives: a node that the plan wipes
    (`is_wiped`) has its whole partition by then.
    """
    upload = int(source_bytes * _SLACK)
    restored = built_bytes(source_bytes)
    needs = [(talos.mount("/var"), upload + restored, _IMAGE_BYTES)]
    if talos.has_etcd_volume:
        needs = [(talos.mount("/var"), upload, _IMAGE_BYTES), (talos.mount(DATA_DIRECTORY), restored, 0)]
    found = []
    for mount, needed, pulled_again in needs:
        if mount is not None:
            # A wipe takes nothing away: what is free now is free then, however small the partition is.
            free = max(mount.available_bytes, mount.size_bytes - pulled_again if is_wiped else 0)
            if free < needed:
                found.append(Shortage(mount.mounted_on, free, needed))
    return found
