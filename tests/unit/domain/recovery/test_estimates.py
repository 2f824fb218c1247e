"""Estimating and formatting recovery durations."""

from __future__ import annotations

import pytest

from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from fakes.catalog import snapshot


def test_fetch_time_is_the_slower_of_download_and_decoding_plus_verification() -> None:
    rates = RestoreRates(download_bytes_per_second=10.0, decode_bytes_per_second=100.0, verify_bytes_per_second=1000.0)

    assert rates.fetch_seconds(stored_bytes=100, plain_bytes=500) == 10.5
    assert rates.fetch_seconds(stored_bytes=10, plain_bytes=500) == 5.5


def test_starting_takes_longer_with_more_keys_and_with_a_kubelet() -> None:
    default = RestoreRates()
    static_pod = RestoreRates.observed([], platform="static-pod")
    local = RestoreRates.observed([], platform="local")

    assert default.serve_seconds(keys=10_000_000) - default.serve_seconds(keys=None) == pytest.approx(70.0)
    assert static_pod.start_seconds > local.start_seconds


def test_measured_rate_replaces_the_default_only_for_large_snapshots() -> None:
    small = snapshot("2026-08-20 03:00", plain=b"x" * 1000)
    large = small.manifest.replace(
        database=small.manifest.database.replace(size_bytes=30_000_000), duration_seconds=2.0
    )

    assert RestoreRates.observed([small]) == RestoreRates()
    assert RestoreRates.observed([small.with_records(manifest=large)]).snapshot_bytes_per_second == 15_000_000
