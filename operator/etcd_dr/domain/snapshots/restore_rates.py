"""The throughput rates and fixed delays used to estimate the duration of a restore."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import median

from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.snapshots.snapshot import Snapshot

_MIN_SAMPLE_BYTES = 10_000_000  # Smaller transfers are dominated by latency.
_MAX_SAMPLES = 5


@dataclass(frozen=True, slots=True)
class RestoreRates:
    """The assumed speed of each recovery step. A gigabyte is 10^9 bytes."""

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
    def observed(cls, snapshots: Sequence[Snapshot], *, platform: str = "") -> RestoreRates:
        rates = cls(**get_platform(platform).advice.timings)
        manifests = [snapshot.manifest for snapshot in snapshots[-_MAX_SAMPLES:]]
        samples = [
            manifest.database.size_bytes / manifest.duration_seconds
            for manifest in manifests
            if manifest.database.size_bytes >= _MIN_SAMPLE_BYTES and manifest.duration_seconds > 0
        ]
        return replace(rates, snapshot_bytes_per_second=median(samples)) if samples else rates

    def fetch_seconds(self, *, stored_bytes: int, plain_bytes: int) -> float:
        transfer_seconds = max(
            stored_bytes / self.download_bytes_per_second, plain_bytes / self.decode_bytes_per_second
        )
        return transfer_seconds + plain_bytes / self.verify_bytes_per_second

    def build_seconds(self, *, plain_bytes: int) -> float:
        """Estimate the number of seconds needed to build the members' data directories.

        The estimate does not depend on the number of members, because the snapshot is restored only once.
        """
        return self.restore_seconds_per_gigabyte * plain_bytes / 1e9

    def serve_seconds(self, *, keys: int | None) -> float:
        return self.start_seconds + (keys or 0) * self.start_seconds_per_key + self.election_seconds
