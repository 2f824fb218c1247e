"""Empty S3 buckets on a real or a mock server. Tests use `store`, and configure the bucket as its administrator."""

from __future__ import annotations

import uuid
from datetime import datetime
from pathlib import Path
from typing import Any

from real.peers.mock_s3 import reports_versioning
from real.peers.s3_server import S3Server
from real.peers.s3_versions import VersionHistory
from real.store_settings import ServedBucket, open_bucket, s3_section

OBJECT_TAGS = {"team": "platform"}
LifecycleRule = dict[str, Any]
"""A lifecycle rule in boto3's format."""


class RealBucket:
    def __init__(self, server: S3Server, directory: Path, *, object_lock: bool = False) -> None:
        self.client = server.client()
        self.name = server.make_bucket(f"contract-{uuid.uuid4().hex[:12]}", object_lock=object_lock)
        self.store = open_bucket(s3_section(server, self.name, directory, tags=OBJECT_TAGS))

    def set_versioning(self, status: str) -> None:
        self.client.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": status})

    def set_lifecycle_rules(self, *rules: LifecycleRule) -> None:
        self.client.put_bucket_lifecycle_configuration(Bucket=self.name, LifecycleConfiguration={"Rules": rules})

    def add_delete_marker(self, key: str) -> None:
        self.client.delete_object(Bucket=self.name, Key=key)

    def set_retention(self, key: str, until: datetime) -> None:
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": until}
        self.client.put_object_retention(Bucket=self.name, Key=key, Retention=retention)

    def set_legal_hold(self, key: str, *, enabled: bool) -> None:
        self.client.put_object_legal_hold(Bucket=self.name, Key=key, LegalHold={"Status": "ON" if enabled else "OFF"})

    def close(self) -> None:
        self.store.close()


class MockBucket:
    def __init__(self, directory: Path) -> None:
        self._server = ServedBucket(directory)
        self._history = VersionHistory(self._server)
        self._versioning = ""
        self._rules: list[str] = []
        self.store = self._server.open(tags=OBJECT_TAGS)

    def set_versioning(self, status: str) -> None:
        self._versioning = status
        self._install_handlers()

    def set_lifecycle_rules(self, *rules: LifecycleRule) -> None:
        self._rules = [_to_xml(rule) for rule in rules]
        self._install_handlers()

    def add_delete_marker(self, key: str) -> None:
        self.store.call("delete_object", key=key)

    def close(self) -> None:
        self._server.close()

    def _install_handlers(self) -> None:
        self._server.quirks = [reports_versioning(*self._rules, status=self._versioning)]
        if self._versioning:
            self._server.quirks.append(self._history)


Bucket = RealBucket | MockBucket


def _to_xml(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, dict):
        return str(value)
    elements = []
    for name, content in value.items():
        if name == "Tags":
            elements += [_to_xml({"Tag": tag}) for tag in content]
        else:
            elements.append(f"<{name}>{_to_xml(content)}</{name}>")
    return "".join(elements)
