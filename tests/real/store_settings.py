"""Opens buckets on the test servers, with credentials in files and the smallest part size that S3 allows."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.object_store import ObjectStore, StoreEntry
from fakes.clock import CountingTokens, FakeClock
from fakes.context import fake_context
from fakes.events import RecordingEvents
from real.peers.mock_s3 import BUCKET, MockS3, Quirk, serve_s3
from real.peers.s3_server import ADMIN, S3Credentials, S3Server

MIB = 1024 * 1024
PART_BYTES = 5 * MIB


def key_files(directory: Path, credentials: S3Credentials) -> dict[str, Path]:
    """Write one file per credential, as in a mounted Secret. One file ends with a newline, as editors leave it."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "access-key").write_text(credentials.access_key)
    (directory / "secret-key").write_text(credentials.secret_key + "\n")
    return {"access_key_file": directory / "access-key", "secret_key_file": directory / "secret-key"}


def s3_section(
    server: S3Server, bucket: str, directory: Path, *, identity: S3Credentials = ADMIN, **overrides: Any
) -> S3Section:
    """Return the settings of a bucket, and write the identity's credential files to `directory`."""
    fields: dict[str, Any] = {"endpoint": server.endpoint, "part_size_bytes": PART_BYTES, "attempts": 3}
    return S3Section(bucket=bucket, **(fields | key_files(directory, identity) | overrides))


def system_context() -> Context:
    """Return a context with the machine's clock and random tokens."""
    return replace(fake_context(), clock=SystemClock(), tokens=SystemTokens())


def open_bucket(section: S3Section, *, clock: Clock | None = None) -> S3ObjectStore:
    """Open a store, by default with the system clock. The caller closes the store."""
    return S3ObjectStore(section, clock=clock or SystemClock(), tokens=SystemTokens())


class ServedBucket(MockS3, ExitStack):
    """A fake bucket that is served until the context exits. Its stores advance `clock` instead of sleeping."""

    def __init__(self, keys: Path) -> None:
        MockS3.__init__(self)
        ExitStack.__init__(self)
        self.clock = FakeClock()
        self.events = RecordingEvents()
        self._keys = key_files(keys, ADMIN)
        server = self.enter_context(ExitStack())
        self.port = server.enter_context(serve_s3(self))
        self.stop = server.close
        self.endpoint = f"http://127.0.0.1:{self.port}"

    def section(self, **fields: Any) -> S3Section:
        """Return the settings of a store that uploads its parts sequentially."""
        defaults = {"bucket": BUCKET, "endpoint": self.endpoint, "part_size_bytes": PART_BYTES, "upload_threads": 1}
        return S3Section(**(defaults | self._keys | fields))

    def open(self, *behaviors: Quirk, **overrides: Any) -> S3ObjectStore:
        """Add behaviors to the server and open a store. `overrides` are S3Section fields or S3ObjectStore arguments."""
        self.quirks += behaviors
        fields = {name: overrides.pop(name) for name in S3Section.model_fields if name in overrides}
        dependencies = {
            "clock": self.clock,
            "tokens": CountingTokens(),
            "events": self.events,
            "pause": self.clock.advance,
        }
        return self.enter_context(closing(S3ObjectStore(self.section(**fields), **(dependencies | overrides))))


def upload(store: ObjectStore, key: str, body: bytes) -> StoreEntry:
    pending = store.begin_upload(key)
    pending.write(body)
    return pending.commit()


def save_snapshot(store: S3ObjectStore) -> None:
    """Send the requests of a snapshot save: the upload, the verifying read and the manifest."""
    upload(store, "v1/data", bytes(PART_BYTES + 1))
    with store.read("v1/data") as chunks:
        assert sum(map(len, chunks)) == PART_BYTES + 1
    store.put("v1/manifest.json", b"{}", if_absent=True)


def every_operation(store: ObjectStore) -> dict[str, Callable[[], object]]:
    """Return one call for each method of the ObjectStore port."""
    return {
        "put": lambda: store.put("v1/a", b"x", if_absent=False),
        "put if absent": lambda: store.put("v1/a", b"x", if_absent=True),
        "upload": lambda: store.begin_upload("v1/a").write(bytes(PART_BYTES)),
        "get": lambda: store.get("v1/a", limit_bytes=1),
        "head": lambda: store.head("v1/a"),
        "list": lambda: list(store.list("")),
        "folders": lambda: list(store.list_folders("")),
        "delete": lambda: store.delete("v1/a"),
        "unfinished": lambda: list(store.unfinished_uploads("")),
        "guarantees": store.guarantees,
    }
