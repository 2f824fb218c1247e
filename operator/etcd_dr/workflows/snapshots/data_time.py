"""Finds the time of the newest data in a Kubernetes database, which a copy of the file does not change."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from statistics import median_low

from etcd_dr import boltdb
from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE
from etcd_dr.domain.protobuf import MalformedProtobuf, parse_protobuf

_MAX_RECORDS = 5_000
_MAX_TIMESTAMPS = 20
_COMPARED_RENEWALS = 5
_PROTOBUF_MAGIC = b"k8s\0"
"""The prefix of objects that Kubernetes stores as protobuf (runtime.Unknown in k8s.io/apimachinery)."""
_MAX_CLOCK_SKEW = timedelta(minutes=5)

_KINDS = re.compile(rb"/(?:(leases)|(events)|services/endpoints/kube-system|configmaps/kube-system)/")
_LEASES = re.compile(rb"/leases/")
_TIMESTAMP_FIELDS = {
    b"leases": ((2, 4), (2, 3)),  # coordination.k8s.io/v1: spec.renewTime, spec.acquireTime
    b"events": ((7,), (10,), (6,)),  # core/v1: lastTimestamp, eventTime, firstTimestamp
}
"""The paths to the timestamps of each resource, as protobuf field numbers from outermost to innermost."""
_TEXT_TIME = re.compile(rb'"(?:renewTime|lastTimestamp|eventTime)": ?"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.\d+)?Z"')
"""Matches timestamps in objects stored as JSON, and in the leader annotation used before Kubernetes 1.14."""


def newest_time_in(path: Path, *, now: datetime) -> datetime | None:
    """Return the timestamp of the newest Kubernetes Lease or Event in an intact database, if any.

    Timestamps in the future are ignored, because they must have come from an incorrect clock.
    """
    records = islice(boltdb.newest_records(path), _MAX_RECORDS)
    timestamps = (
        time for _, record in records for time in _times(record) if FIRST_ETCD_RELEASE <= time <= now + _MAX_CLOCK_SKEW
    )
    return max(islice(timestamps, _MAX_TIMESTAMPS), default=None)


def last_renewal_in(path: Path, *, before: datetime) -> datetime | None:
    """Return a time at which an intact database still received the renewals of Kubernetes Leases, if it has any.

    A member applies writes in order, so it was current at that time. Each renewal is dated by its client, so the median
    of the last few protects against one fast clock.
    """
    records = islice(boltdb.newest_records(path), _MAX_RECORDS)
    newest = (max(_times(record), default=None) for _, record in records if _LEASES.search(record, 0, 512))
    renewals = (time for time in newest if time and FIRST_ETCD_RELEASE <= time <= before + _MAX_CLOCK_SKEW)
    recent = list(islice(renewals, _COMPARED_RENEWALS))
    return min(median_low(recent), before) if recent else None


def _times(record: bytes) -> Iterator[datetime]:
    if _KINDS.search(record, 0, 512) is None:
        return
    try:
        stored = parse_protobuf(record).byte_strings  # mvccpb.KeyValue: 1 is the key, 5 the value
        kind = _KINDS.search(stored.get(1, b""))
        value = stored.get(5, b"")
        if kind is None:
            return
        yield from (datetime.fromisoformat(f"{text.decode()}Z") for text in _TEXT_TIME.findall(value))
        if not value.startswith(_PROTOBUF_MAGIC):
            return
        body = parse_protobuf(value[len(_PROTOBUF_MAGIC) :]).byte_strings.get(2, b"")
        for field_path in _TIMESTAMP_FIELDS.get(kind[1] or kind[2], ()):
            message = parse_protobuf(body)
            for number in field_path:
                message = parse_protobuf(message.byte_strings.get(number, b""))
            if seconds := message.integers.get(1):
                yield datetime.fromtimestamp(seconds, UTC)
    except (MalformedProtobuf, ValueError, OverflowError, OSError):
        return  # the object is encrypted or uses another API version
