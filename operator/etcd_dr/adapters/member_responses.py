"""Parsers for the responses of etcd's HTTP endpoints, which the health rules evaluate.

- /health returns 200 or 503 with a body such as `{"health":"true","reason":""}`. etcd 3.4 omits the reason (etcdhttp,
  health.go).
- /livez and /readyz were added in 3.4.29 and 3.5.11. They always list failed checks as `[-]name ...`.
- /debug/vars is Go's expvar output, in which `cmdline` holds the process arguments (server/etcdserver/api/etcdhttp,
  serveVars).
- /metrics has about 1,500 lines in the Prometheus text format, mostly gRPC metrics. Only the needed lines are parsed.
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
from etcd_dr.domain.members.v2_keys import top_level_paths

MetricSample = tuple[str, dict[str, str], float]

_MAX_TEXT_LENGTH = 200
_MAX_SAMPLES = 2000  # a nine-member cluster produces about 200

_NUMERIC_FIELDS = {
    "etcd_server_leader_changes_seen_total": "leader_changes",
    "etcd_server_proposals_failed_total": "proposals_failed",
    "etcd_server_proposals_pending": "proposals_pending",
    "etcd_server_quota_backend_bytes": "db_quota_bytes",
    "etcd_debugging_mvcc_compact_revision": "compact_revision",
    "process_start_time_seconds": "process_started_at",
}
_BOOLEAN_FIELDS = {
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
_OPEN_CALL_SIGNS = {"grpc_server_started_total": 1, "grpc_server_handled_total": -1}
_SNAPSHOT_METHOD_LABEL = 'grpc_method="Snapshot"'
_METRIC_NAMES = frozenset(
    {*_NUMERIC_FIELDS, *_BOOLEAN_FIELDS, _FSYNC, _COMMIT, _RTT, _ACTIVE, _DISCONNECTED, _PROMOTE, _VERSION, _ID}
)


@dataclass(frozen=True, slots=True)
class MemberHttpResponse:
    status: int
    body: bytes
    date: str | None
    raft_term: str | None = None


class MalformedResponse(Exception):
    """A response has unexpected content. The member probe converts this exception into a failed result."""


def _parse_json_object(response: MemberHttpResponse, error_message: str, *, required_key: str = "") -> dict[str, Any]:
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError) as error:
        raise MalformedResponse(error_message) from error
    if not isinstance(document, dict) or (required_key and required_key not in document):
        raise MalformedResponse(error_message)
    return document


def read_health(response: MemberHttpResponse) -> HttpHealth:
    document = _parse_json_object(response, "/health did not return the expected JSON", required_key="health")
    return HttpHealth(str(document["health"]).lower() == "true", str(document.get("reason", ""))[:_MAX_TEXT_LENGTH])


def read_command_line(response: MemberHttpResponse) -> tuple[str, ...]:
    arguments = _parse_json_object(
        response, "/debug/vars did not return the expected expvar JSON", required_key="cmdline"
    )["cmdline"]
    if not isinstance(arguments, list):
        raise MalformedResponse("/debug/vars did not return a command line")
    return tuple(map(str, arguments))


def read_versions(response: MemberHttpResponse) -> StoredVersions:
    document = _parse_json_object(response, "/version did not return the expected JSON")

    def version(key: str) -> str | None:
        return str(document[key])[:_MAX_TEXT_LENGTH] if document.get(key) else None

    return StoredVersions(version("etcdcluster"), version("storage"))


def read_checks(response: MemberHttpResponse) -> HttpChecks:
    lines = response.body.decode(errors="replace").splitlines()
    failed = tuple(line[3:].partition(" ")[0][:_MAX_TEXT_LENGTH] for line in lines if line.startswith("[-]"))
    return HttpChecks(is_passed=response.status == 200, failed=failed[:20])


def read_clock(response: MemberHttpResponse, *, ended_at: datetime, seconds: float) -> ClockReading | None:
    """Estimate the server's clock offset from the Date header of a response.

    Returns None if the header is missing or invalid. `ended_at` is the local time at which the request completed, and
    `seconds` is an upper bound on how long the request took.
    """
    try:
        date = parsedate_to_datetime(response.date or "")
    except ValueError:
        return None
    if date.tzinfo is None:
        date = date.replace(tzinfo=UTC)
    end = ended_at.timestamp()
    return ClockReading.between(date.timestamp(), requested_at=end - seconds, responded_at=end, unit_seconds=1)


def read_metrics(response: MemberHttpResponse) -> MemberMetrics:
    try:
        samples = list(_parse_samples(response.body.decode()))
        if not samples:
            raise MalformedResponse("/metrics returned no etcd metrics")
        return _build_metrics(samples)
    except (ValueError, KeyError, IndexError) as error:
        raise MalformedResponse("/metrics did not return the Prometheus text format") from error


def _build_metrics(samples: list[MetricSample]) -> MemberMetrics:
    numbers: dict[str, Any] = {_NUMERIC_FIELDS[name]: value for name, _, value in samples if name in _NUMERIC_FIELDS}
    flags: dict[str, Any] = {_BOOLEAN_FIELDS[name]: value > 0 for name, _, value in samples if name in _BOOLEAN_FIELDS}
    return MemberMetrics(
        member_id=next((member_id for member_id, _ in _member_ids_in_label(samples, _ID, "server_id")), None),
        version=next((labels.get("server_version") for name, labels, _ in samples if name == _VERSION), None),
        open_snapshot_streams=max(0, int(sum(_OPEN_CALL_SIGNS.get(name, 0) * value for name, _, value in samples))),
        wal_fsync=_histogram(samples, _FSYNC),
        backend_commit=_histogram(samples, _COMMIT),
        active_peers={
            peer: _is_peer_active(samples, hex_id) for peer, hex_id in _member_ids_in_label(samples, _ACTIVE, "Remote")
        },
        peer_disconnects=sum(value for name, _, value in samples if name == _DISCONNECTED),
        peer_round_trip={
            peer: _histogram(samples, _RTT, To=hex_id) for peer, hex_id in _member_ids_in_label(samples, _RTT, "To")
        },
        learner_promote_failures={
            labels.get("Reason", "")[:_MAX_TEXT_LENGTH]: value for name, labels, value in samples if name == _PROMOTE
        },
        **numbers,
        **flags,
    )


def _is_peer_active(samples: list[MetricSample], hex_id: str) -> bool:
    return any(value > 0 for name, labels, value in samples if name == _ACTIVE and labels.get("Remote") == hex_id)


def _parse_samples(text: str) -> Iterator[MetricSample]:
    # prometheus_client is slow to import, and not every command that probes members reads metrics.
    from prometheus_client.parser import text_string_to_metric_families  # noqa: PLC0415

    lines_with_names = ((line.partition("{")[0].partition(" ")[0], line) for line in text.splitlines())
    relevant_lines = [
        line
        for name, line in lines_with_names
        if name in _METRIC_NAMES or (name in _OPEN_CALL_SIGNS and _SNAPSHOT_METHOD_LABEL in line)
    ]
    if len(relevant_lines) > _MAX_SAMPLES:
        raise MalformedResponse(f"/metrics returned too many matching samples (more than {_MAX_SAMPLES})")
    for family in text_string_to_metric_families("\n".join(relevant_lines) + "\n"):
        for sample in family.samples:
            if math.isfinite(sample.value):
                yield sample.name, sample.labels, sample.value


def _histogram(samples: list[MetricSample], name: str, **required_labels: str) -> Histogram:
    buckets = {
        float(labels["le"]): value
        for sample, labels, value in samples
        if sample == name and "le" in labels and all(labels.get(k) == v for k, v in required_labels.items())
    }
    return Histogram(tuple(sorted(buckets.items())))


def _member_ids_in_label(samples: list[MetricSample], name: str, label: str) -> list[tuple[int, str]]:
    texts = {labels[label] for sample, labels, _ in samples if sample == name and label in labels}
    if any(len(text) > 16 for text in texts):
        raise ValueError(f"label {label} is not a valid member ID")
    return [(int(text, 16), text) for text in sorted(texts)]


def read_v2_paths(response: MemberHttpResponse) -> tuple[str, ...]:
    """Return the top-level paths that have keys, according to a recursive listing of the v2 API."""
    nodes = [_parse_json_object(response, "/v2/keys did not return a node", required_key="node")["node"]]
    if response.raft_term == "0":  # --experimental-enable-v2v3 stores these keys in the database (api/v2v3/server.go).
        return ()
    keys = []
    while nodes:
        node = nodes.pop()
        if not isinstance(node, dict) or not isinstance(node.get("nodes", []), list):
            raise MalformedResponse("/v2/keys returned an invalid node")
        nodes += node.get("nodes", [])
        if not node.get("dir"):
            keys.append(str(node.get("key")))
    return top_level_paths(keys)
