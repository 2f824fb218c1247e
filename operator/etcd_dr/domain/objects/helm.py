"""Reads and edits the records in which Helm 3 and 4 store a release.

Each revision of a release is a Secret or ConfigMap with a gzipped JSON document (Helm's pkg/storage/driver).
`helm uninstall` sets the newest record to `uninstalling`, deletes the release's objects, and then deletes all records.
With `--keep-history`, it sets the newest record to `uninstalled` instead. `helm upgrade` rejects both statuses.
"""

from __future__ import annotations

import gzip
import json
import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, NamedTuple

import yaml

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import LABELS, METADATA, StoredObject
from etcd_dr.domain.yaml_loader import load_yaml

RECORD_KINDS = ("Secret", "ConfigMap")
RECORD_PREFIX = "sh.helm.release.v1."
_RECORD_NAME = re.compile(rf"{re.escape(RECORD_PREFIX)}(.+)\.v([0-9]+)")
_DATA = ObjectField(2, "data")
_MAX_DOCUMENT_BYTES = 64 * 1024 * 1024
_CONTENT_BLOCK = re.compile(r"^(?:spec|data):.*(?:\n(?:[ #].*|$))*", re.MULTILINE)


class HelmRelease(NamedTuple):
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"Helm release {self.namespace}/{self.name}"


def owning_release(stored: StoredObject) -> HelmRelease | None:
    """Return the release whose uninstallation deletes the object."""
    annotations = stored.annotations
    name = annotations.get("meta.helm.sh/release-name")
    # A Deployment copies its annotations to its ReplicaSets.
    if not name or stored.builtin_kind == "ReplicaSet" or annotations.get("helm.sh/resource-policy") == "keep":
        return None
    return HelmRelease(annotations.get("meta.helm.sh/release-namespace", ""), name)


@dataclass(frozen=True)
class ReleaseRecord:
    """One revision of a release. `number` is Helm's revision number."""

    stored: StoredObject
    release: HelmRelease
    number: int

    @classmethod
    def of(cls, stored: StoredObject) -> ReleaseRecord | None:
        match = _RECORD_NAME.fullmatch(stored.name)
        if match is None or stored.builtin_kind not in RECORD_KINDS or stored.labels.get("owner") != "helm":
            return None
        return cls(stored, HelmRelease(stored.namespace, match[1]), int(match[2]))

    @property
    def status(self) -> str:
        return self.stored.labels.get("status", "")

    @property
    def is_uninstalled(self) -> bool:
        return self.status in ("uninstalling", "uninstalled")

    @property
    def is_readable(self) -> bool:
        return bool(self._document)

    @cached_property
    def installed_at(self) -> datetime | None:
        """The time of `helm install`, which distinguishes two installations with the same name."""
        try:
            return datetime.fromisoformat(self._document["info"]["first_deployed"]).astimezone(UTC)
        except (KeyError, TypeError, ValueError, OverflowError):
            return None

    def would_hide(self, other: ReleaseRecord) -> bool:
        """Return whether Helm would prefer this record to a record of a later installation."""
        if self.installed_at is None or other.installed_at is None:
            return False
        return self.installed_at < other.installed_at and self.number >= other.number

    def with_status(self, status: str) -> ReleaseRecord:
        """Return a copy of a readable record that has `status` instead of the marks of `helm uninstall`."""
        info = {**self._document["info"], "status": status, "description": "Uninstallation undone by etcd-dr"}
        info.pop("deleted", None)
        encoded = b64encode(gzip.compress(json.dumps({**self._document, "info": info}).encode(), mtime=0))
        if self._is_encoded_twice:
            encoded = b64encode(encoded)
        body = self.stored.body.with_entries(_DATA, entries={"release": encoded.decode()})
        body = body.with_entries(METADATA, LABELS, entries={**self.stored.labels, "status": status})
        return ReleaseRecord(self.stored.with_body(body), self.release, self.number)

    def manifests(self) -> Iterator[dict[str, Any]]:
        """Yield the manifests of the release's objects. Only their types and metadata are complete."""
        for text in re.split(r"(?m)^---.*$", str(self._document.get("manifest", ""))):
            # Parsing the schemas of a chart's CRDs would take many seconds.
            for candidate in (_CONTENT_BLOCK.sub("", text), text):
                with suppress(yaml.YAMLError):
                    yield from _named_manifests(load_yaml(candidate))
                    break

    @property
    def _is_encoded_twice(self) -> bool:
        return self.stored.kind == "Secret" and self.stored.body.is_json

    @cached_property
    def _document(self) -> dict[str, Any]:
        try:
            compressed = b64decode(self.stored.body.entries(_DATA).get("release", ""))
            if self._is_encoded_twice:
                compressed = b64decode(compressed)
            document = json.loads(zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(compressed, _MAX_DOCUMENT_BYTES))
        except (ValueError, zlib.error, RecursionError):
            return {}
        return document if isinstance(document, dict) and isinstance(document.get("info"), dict) else {}


def _named_manifests(document: Any) -> Iterator[dict[str, Any]]:
    match document:
        case {"items": list(items)}:
            for item in items:
                yield from _named_manifests(item)
        case {"apiVersion": str(), "kind": str(), "metadata": {"name": str()}}:
            yield document
