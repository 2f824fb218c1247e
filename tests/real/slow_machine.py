"""Long timeouts and high latency thresholds for tests that run on an overloaded machine."""

from __future__ import annotations

HIGH_LATENCY_THRESHOLDS = dict.fromkeys(
    ("slow_round_trip_seconds", "peer_round_trip_seconds", "fsync_warning_seconds", "commit_warning_seconds"), 60.0
)
"""`health.thresholds` of a cluster's configuration."""

LONG_HEALTH_TIMEOUTS = {"timeout": "15s"}
"""Settings for a cluster's `health` section. With the default of 3 s, a healthy member sometimes seems unreachable."""

LONG_ETCD_TIMEOUTS = {"request_timeout": "60s"}
"""Settings for a cluster's `etcd` section. A snapshot fails if the machine stalls for longer than this timeout."""

LONG_ETCDCTL_TIMEOUTS = {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
"""Environment variables for a command without a configuration file."""

LONG_STORE_TIMEOUTS = {"connect_timeout": "2m", "read_timeout": "2m", "call_timeout": "6m"}
"""Settings for a bucket. By default, a request is repeated after 10 s, which breaks tests that script the responses."""
