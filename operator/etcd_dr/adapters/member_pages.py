"""What etcd's HTTP pages say, each read into the value that health rules go by.

- /health answers 200 or 503 with `{"health":"true","reason":""}`; 3.4 has no reason (etcdhttp, health.go).
- /livez and /readyz came with 3.4.29 and 3.5.11. Failed checks are listed as `[-]name ...` whatever was asked for.
- /debug/vars is Go's expvar, whose `cmdline` are the arguments of the process
  (server/etcdserver/api/etcdhttp, serveVars).
- /metrics (Prometheus text) has some 1500 lines, most of them of gRPC's own; only ours are given to the parser.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.members.observation import ClockReading, Histogram, HttpChecks, HttpHealth, MemberMetrics

Sample = tuple[str, dict[str, str], float]

_MAX_REASON = 200
_MAX_SAMPLES = 2000  # nine members have some 200

_PLAIN = {
    "etcd_server_leader_changes_seen_total": "leader_changes",
    "etcd_server_proposals_failed_total": "proposals_failed",
    "etcd_server_proposals_pending": "proposals_pending",
    "etcd_server_quota_backend_bytes": "db_quota_bytes",
    "etcd_debugging_mvcc_compact_revision": "compact_revision",
    "process_start_time_seconds": "process_started_at",
}
_FLAGS = {
    "etcd_server_has_leader": "has_leader",
    "etcd_server_is_learner": "is_learner",
}
_FSYNC = "etcd_disk_wal_fsync_duration_seconds_bucket"
_COMMIT = "etcd_disk_backend_commit_duration_seconds_bucket"
_RTT = "etcd_network_peer_round_trip_time_seconds_bucket"
_ACTIVE = "etcd_network_active_peers"
_DISCONNECTED = "etcd_network_disconnected_peers_total"
_PROMOTE = "etcd_server_learner_promote_failures"
_VERSION = "etcd_server_version"
_ID = "etcd_server_id"
_CALLS = {"grpc_server_started_total": 1, "grpc_server_handled_total": -1}
_OF_SNAPSHOTS = 'grpc_method="Snapshot"'
_NAMES = frozenset({*_PLAIN, *_FLAGS, _FSYNC, _COMMIT, _RTT, _ACTIVE, _DISCONNECTED, _PROMOTE, _VERSION, _ID})


@dataclass(frozen=True, slots=True)
class HttpAnswer:
    """A response. `date` is its Date header."""

    status: int
    body: bytes
    date: str | None


class PageMalformed(Exception):
    """The page arrived and does not hold what it should; never leaves this adapter."""


def _document(page: HttpAnswer, otherwise: str, *, needs: str = "") -> dict[str, Any]:
    """Return the JSON of a page, which has the key that it `needs`. Raises PageMalformed with `otherwise`."""
    try:
        document = json.loads(page.body)
    except (ValueError, RecursionError) as error:
        raise PageMalformed(otherwise) from error
    if not isinstance(document, dict) or (needs and needs not in document):
        raise PageMalformed(otherwise)
    return document


def read_health(page: HttpAnswer) -> HttpHealth:
    """Return what /health says. Raises PageMalformed."""
    said = _document(page, "/health did not return the expected JSON", needs="health")
    return HttpHealth(str(said["health"]).lower() == "true", str(said.get("reason", ""))[:_MAX_REASON])


def read_command_line(page: HttpAnswer) -> tuple[str, ...]:
    """Return the words that etcd was started with. Raises PageMalformed."""
    words = _document(page, "/debug/vars did not return the expected expvar JSON", needs="cmdline")["cmdline"]
    if not isinstance(words, list):
        raise PageMalformed("/debug/vars did not return a command line")
    return tuple(map(str, words))


def read_versions(page: HttpAnswer) -> StoredVersions:
    """Return what /version says. Raises PageMalformed."""
    said = _document(page, "/version did not return the expected JSON")
    return StoredVersions(
        *(str(said[name])[:_MAX_REASON] if said.get(name) else None for name in ("etcdcluster", "storage"))
    )


def read_checks(page: HttpAnswer) -> HttpChecks:
    """Return what /livez or /readyz says."""
    lines = page.body.decode(errors="replace").splitlines()
    failed = tuple(line[3:].partition(" ")[0][:_MAX_REASON] for line in lines if line.startswith("[-]"))
    return HttpChecks(is_passed=page.status == 200, failed=failed[:20])


def read_clock(page: HttpAnswer, *, ended_at: datetime, seconds: float) -> ClockReading | None:
    """Return how far the sender's clock was from ours; None without a Date header that can be read.

    The page was asked for at most `seconds` before `ended_at`, which is by our clock, and its header was written in
    between.
    """
    try:
        date = parsedate_to_datetime(page.date or "")
    except ValueError:
        return None
    if date.tzinfo is None:
        date = date.replace(tzinfo=UTC)
    end = ended_at.timestamp()
    return ClockReading.between(date.timestamp(), asked_at=end - seconds, answered_at=end, unit_seconds=1)


def read_metrics(page: HttpAnswer) -> MemberMetrics:
    """Return the readings that rules use. Raises PageMalformed."""
    try:
        samples = list(_samples(page.body.decode()))
        if not samples:
            raise PageMalformed("/metrics returned no etcd metrics")
        return _readings(samples)
    except (ValueError, KeyError, IndexError) as error:
        raise PageMalformed("/metrics did not return the Prometheus text format") from error


def _readings(samples: list[Sample]) -> MemberMetrics:
    """Raises ValueError for a label that is no member id."""
    numbers: dict[str, Any] = {_PLAIN[name]: value for name, _, value in samples if name in _PLAIN}
    flags: dict[str, Any] = {_FLAGS[name]: value > 0 for name, _, value in samples if name in _FLAGS}
    return MemberMetrics(
        member_id=next((member_id for member_id, _ in _labelled_ids(samples, _ID, "server_id")), None),
        version=next((labels.get("server_version") for name, labels, _ in samples if name == _VERSION), None),
        open_snapshot_streams=max(0, int(sum(_CALLS.get(name, 0) * value for name, _, value in samples))),
        wal_fsync=_histogram(samples, _FSYNC),
        backend_commit=_histogram(samples, _COMMIT),
        active_peers={
            peer: any(v > 0 for n, labels, v in samples if n == _ACTIVE and labels.get("Remote") == hex_id)
            for peer, hex_id in _labelled_ids(samples, _ACTIVE, "Remote")
        },
        peer_disconnects=sum(value for name, _, value in samples if name == _DISCONNECTED),
        peer_round_trip={
            peer: _histogram(samples, _RTT, To=hex_id) for peer, hex_id in _labelled_ids(samples, _RTT, "To")
        },
        learner_promote_failures={
            labels.get("Reason", "")[:_MAX_REASON]: value for name, labels, value in samples if name == _PROMOTE
        },
        **numbers,
        **flags,
    )


def _samples(text: str) -> Iterator[Sample]:
    from prometheus_client.parser import text_string_to_metric_families  # noqa: PLC0415 - heavy; only where needed

    named = ((line.partition("{")[0].partition(" ")[0], line) for line in text.splitlines())
    wanted = [line for name, line in named if name in _NAMES or (name in _CALLS and _OF_SNAPSHOTS in line)]
    if len(wanted) > _MAX_SAMPLES:
        raise PageMalformed(f"/metrics returned too many matching samples (more than {_MAX_SAMPLES})")
    for family in text_string_to_metric_families("\n".join(wanted) + "\n"):
        for sample in family.samples:
            if math.isfinite(sample.value):
                yield sample.name, sample.labels, sample.value


def _histogram(samples: list[Sample], name: str, **wanted: str) -> Histogram:
    buckets = {
        float(labels["le"]): value
        for sample, labels, value in samples
        if sample == name and "le" in labels and all(labels.get(k) == v for k, v in wanted.items())
    }
    return Histogram(tuple(sorted(buckets.items())))


def _labelled_ids(samples: list[Sample], name: str, label: str) -> list[tuple[int, str]]:
    """Return the member ids in a label, as numbers and as written. Raises ValueError."""
    texts = {labels[label] for sample, labels, _ in samples if sample == name and label in labels}
    if any(len(text) > 16 for text in texts):
        raise ValueError(f"label {label} is not a valid member ID")
    return [(int(text, 16), text) for text in sorted(texts)]
