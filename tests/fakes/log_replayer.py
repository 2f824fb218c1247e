"""A `LogReplayer` for logs that contain only plain puts. It shares tests/contract/test_log_replayer.py with etcd."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.protobuf import parse_protobuf
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from fakes.etcd_database import EtcdDatabase

_PUT_FIELD = 4


class FakeLogReplayer:
    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        return server or EtcdVersion(3, 5, 30)

    def replay(
        self,
        base: Path | None,
        requests: Iterable[bytes],
        *,
        directory: Path,
        server: EtcdVersion | None,
        cancellation: Cancellation,
    ) -> Path:
        raise_if_cancelled(cancellation)
        database = EtcdDatabase()
        for _, record in boltdb.iter_records(base, b"key") if base is not None else ():
            version = KeyVersion.parse(record)
            assert database.put(version.key, version.value or b"") == version.revision, "the base must have only puts"
        for request in requests:
            put = parse_protobuf(parse_protobuf(request).byte_strings[_PUT_FIELD]).byte_strings
            database.put(put[1], put.get(2, b""))
        directory.mkdir()
        (directory / "db").write_bytes(database.to_bytes())
        return directory / "db"
