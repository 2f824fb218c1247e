"""The time that a Kubernetes database tells by itself."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import pytest

from etcd_dr.domain.protobuf import encoded_field as field
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.workflows.watched.import_file import newest_time_in
from fakes.catalogue import moment
from fakes.etcd_database import EtcdDatabase
from rows import rows

NOW = moment("2026-08-20 12:00")
TAKEN = moment("2020-10-15 15:35:35")


def stored(body: bytes) -> bytes:
    """Return an object as the API server stores it: runtime.Unknown behind a magic."""
    return b"k8s\0" + field(1, field(1, b"v1") + field(2, b"Kind")) + field(2, body) + field(3, b"")


def lease(renewed: datetime) -> bytes:
    return stored(
        field(1, field(1, b"cp1")) + field(2, field(1, b"cp1") + field(4, field(1, int(renewed.timestamp()))))
    )


def event(last: datetime) -> bytes:
    return stored(field(1, field(1, b"pod.1")) + field(3, b"Pulled") + field(7, field(1, int(last.timestamp()))))


def written(directory: Path, *records: tuple[bytes, bytes], others: int = 50) -> Path:
    """Write a database with these records among others, in order."""
    database = EtcdDatabase.of_keys(others)
    for key, value in records:
        database.put(key, value)
        database.put(b"/registry/pods/default/web", b"k8s\0 /events/ and /leases/ in a value mean nothing")
    (directory / "etcd.db").write_bytes(database.to_bytes())
    return directory / "etcd.db"


LEASE, RENEWED = b"/registry/leases/kube-node-lease/cp1", b'{"spec":{"renewTime":"2020-10-15T15:35:35.000000Z"}}'
RECORDS = {
    "a Lease": (LEASE, lease(TAKEN)),
    "a Lease of OpenShift": (b"kubernetes.io/leases/kube-system/scheduler", lease(TAKEN)),
    "a Lease in JSON": (LEASE, RENEWED),
    "an Event": (b"/registry/events/default/pod.1", event(TAKEN)),
    "an annotation": (b"/registry/services/endpoints/kube-system/kube-scheduler", stored(field(1, RENEWED))),
}


@rows("key, value", RECORDS)
def test_time_is_told_by(tmp_path: Path, key: bytes, value: bytes) -> None:
    assert newest_time_in(written(tmp_path, (key, value)), now=NOW) == TAKEN


def test_what_does_not_parse_tells_nothing(tmp_path: Path) -> None:
    """An encrypted object, or one of another version, is passed over, among several levels of pages."""
    values = (b"", b"k8s\0", b"k8s\0\xff\xff", b"k8s:enc:aescbc:v1:key1:\1\2", stored(b""), stored(field(2, b"\xff")))

    assert newest_time_in(written(tmp_path, *((LEASE, value) for value in values), others=3000), now=NOW) is None


def test_the_newest_time_counts_and_a_wrong_clock_does_not(tmp_path: Path) -> None:
    """One node that lives in 2036 does not make a backup new."""
    key = b"/registry/leases/kube-node-lease/cp%d"
    times = (moment("2020-10-15 15:30"), TAKEN, moment("2036-01-01"), moment("1970-01-02"))
    path = written(tmp_path, *((key % number, lease(at)) for number, at in enumerate(times)))

    assert newest_time_in(path, now=NOW) == TAKEN


def test_a_damaged_database_is_damaged(tmp_path: Path) -> None:
    path = tmp_path / "etcd.db"
    path.write_bytes(bytes(8192))

    with pytest.raises(SnapshotDamaged):
        newest_time_in(path, now=NOW)
