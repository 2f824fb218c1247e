"""Estimate the duration of a restore from the rates that drills measured."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import median

from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.snapshots.snapshot import Snapshot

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
