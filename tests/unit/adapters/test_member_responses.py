"""Parsing the responses of etcd's HTTP endpoints, and rejecting responses from other servers."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.adapters.member_responses import (
    MalformedResponse,
    MemberHttpResponse,
    read_checks,
    read_clock,
    read_health,
    read_metrics,
)

NOON = datetime(2026, 8, 20, 12, tzinfo=UTC)

METRICS = """\
# HELP etcd_server_has_leader Whether or not a leader exists.
# TYPE etcd_server_has_leader gauge
etcd_server_has_leader 1
etcd_server_leader_changes_seen_total 3
etcd_server_quota_backend_bytes 2.147483648e+09
etcd_debugging_mvcc_compact_revision 41
etcd_server_version{server_version="3.5.30"} 1
etcd_server_learner_promote_failures{Reason="not-ready"} 2
etcd_network_active_peers{Local="aa",Remote="bb"} 1
etcd_network_active_peers{Local="aa",Remote="8e9e05c52164694d"} 0
etcd_network_disconnected_peers_total{Local="aa",Remote="bb"} 4
etcd_network_peer_round_trip_time_seconds_bucket{To="bb",le="0.1"} 5
etcd_network_peer_round_trip_time_seconds_bucket{To="bb",le="+Inf"} 7
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.001"} 1
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 9
etcd_disk_wal_fsync_duration_seconds_sum 0.1
etcd_disk_wal_fsync_duration_seconds_count 9
grpc_server_handled_total{grpc_code="OK",grpc_method="Range"} 11
process_start_time_seconds 1.79537719011e+09
"""


def response(body: str | bytes, *, status: int = 200, date: str | None = None) -> MemberHttpResponse:
    return MemberHttpResponse(status, body.encode() if isinstance(body, str) else body, date)


@pytest.mark.parametrize(
    ("body", "is_healthy", "reason"),
    [
        ('{"health":"true"}', True, ""),  # 3.4
        ('{"health":"true","reason":""}', True, ""),
        ('{"health":"false","reason":"RAFT NO LEADER"}', False, "RAFT NO LEADER"),
        ('{"health":true}', True, ""),
    ],
)
def test_parses_the_health_response_of_every_etcd_version(body: str, is_healthy: bool, reason: str) -> None:
    """etcd 3.4 omits the reason, and etcd encodes `health` as a string."""
    health = read_health(response(body))

    assert health.is_healthy == is_healthy
    assert health.reason == reason


@pytest.mark.parametrize("body", ["", "ok", "[]", "1", '{"healthy":"true"}', "{" * 5000, "\xff"])
def test_rejects_a_malformed_health_response(body: str) -> None:
    """The error page of a proxy must not be interpreted as either healthy or unhealthy."""
    with pytest.raises(MalformedResponse):
        read_health(response(body))


def test_reports_the_names_of_failed_checks() -> None:
    body = "[+]serializable_read ok\n[-]linearizable_read failed: timeout\n[-]data_corruption failed: alarm\n"

    checks = read_checks(response(body, status=503))

    assert checks.is_passed is False
    assert checks.failed == ("linearizable_read", "data_corruption")
    assert read_checks(response("ok\n")).is_passed


def test_parses_the_metrics_that_health_checks_use() -> None:
    metrics = read_metrics(response(METRICS))

    assert metrics.version == "3.5.30"
    assert metrics.has_leader is True
    assert metrics.leader_changes == 3.0
    assert metrics.db_quota_bytes == 2 << 30
    assert metrics.compact_revision == 41
    assert metrics.active_peers == {0xBB: True, 0x8E9E05C52164694D: False}
    assert metrics.peer_disconnects == 4
    assert metrics.wal_fsync.buckets == ((0.001, 1.0), (float("inf"), 9.0))
    assert metrics.peer_round_trip[0xBB].count == 7
    assert metrics.learner_promote_failures == {"not-ready": 2.0}
    assert metrics.proposals_failed is None
    assert metrics.backend_commit.count == 0


@pytest.mark.parametrize(
    "body",
    [
        "",
        "ok",
        "<html>",
        "up 1\n",
        "etcd_server_has_leader yes\n",
        'etcd_network_active_peers{Remote="not hex"} 1\n',
        'etcd_server_has_leader{x="1 1\n',
        'etcd_network_active_peers{Remote="' + "f" * 17 + '"} 1\n',
        "".join(f'etcd_network_active_peers{{Remote="{n:x}"}} 1\n' for n in range(2001)),
        b"etcd_server_has_leader \xff\n",
    ],
)
def test_rejects_malformed_metrics_and_metrics_of_other_programs(body: str | bytes) -> None:
    with pytest.raises(MalformedResponse):
        read_metrics(response(body))


def test_ignores_metrics_that_are_not_finite() -> None:
    """NaN and infinity are valid in Prometheus, but meaningless for these metrics."""
    metrics = read_metrics(
        response(
            "etcd_server_quota_backend_bytes +Inf\netcd_server_proposals_pending NaN\nprocess_start_time_seconds 1\n"
        )
    )

    assert metrics.db_quota_bytes is None
    assert metrics.proposals_pending is None


@given(st.binary(max_size=400))
def test_arbitrary_bytes_raise_only_malformed_response(body: bytes) -> None:
    for read in (read_health, read_checks, read_metrics):
        try:
            read(response(body))
        except MalformedResponse:
            continue


@given(st.floats(-1e6, 1e6), st.floats(0, 3))
def test_clock_offset_is_accurate_within_the_reported_resolution(offset: float, seconds: float) -> None:
    """The Date header has a resolution of one second, and is written at an unknown time during the round trip."""
    written_at = NOON + timedelta(seconds=offset) - timedelta(seconds=seconds / 2)
    header = format_datetime(written_at.replace(microsecond=0), usegmt=True)

    reading = read_clock(response("", date=header), ended_at=NOON, seconds=seconds)

    assert reading is not None
    assert abs(reading.offset_seconds - offset) <= reading.resolution_seconds + 1e-6


@pytest.mark.parametrize("date", [None, "", "yesterday", "Thu, 99 Aug 2026 12:00:00 GMT"])
def test_missing_or_invalid_date_header_gives_no_clock_reading(date: str | None) -> None:
    assert read_clock(response("", date=date), ended_at=NOON, seconds=0) is None
