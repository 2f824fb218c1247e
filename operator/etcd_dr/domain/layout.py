"""Snapshot IDs and the object keys in a store. docs/stored-format.md shows the complete layout.

A snapshot ID has the form `<taken_at>-<token>`, such as `20260820T030000Z-9f2c41d07b6a`. It does not include the
revision, because the upload needs its key before the revision can be read from the file (docs/decisions.md, 3).

Keys listed from a store are untrusted. `SnapshotId.parse` accepts only this form, so an ID cannot escape its prefix.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime

FORMAT_VERSION = "v1"
MANIFEST_NAME = "manifest.json"
DATA_NAME = "data"
PIN_NAME = "pin.json"
PIN_SUCCESSOR_PREFIX = "pin-"
AWAITED_PREFIX = "awaited-"
ATTESTATION_NAME = "vouched.json"
CONTROL_PLANE_FILES_NAME = "companions"
MACHINE_CONFIG_PATH = "/system/state/config.yaml"
"""The path of a Talos machine configuration on its node, and in the control-plane files."""
VERIFICATIONS_FOLDER = "proofs/"
UNDO_RECORD_NAME = "record.json"
UNDO_OUTCOME_NAME = "finished.json"
DEFAULT_CLUSTER_NAME = "default"

_TIME = re.compile(r"\d{8}T\d{6}Z", re.ASCII)
_ID = re.compile(r"(?P<time>\d{8}T\d{6}Z)-(?P<token>[0-9a-f]{12})", re.ASCII)
_BACKUP_DATA_KEY = re.compile(rf"(.*/)?{FORMAT_VERSION}/[^/]+/(snapshots/[^/]+/{DATA_NAME}|changes/[^/]+/[^/]+)")
_CLUSTER_NAME = re.compile(r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?")


def format_compact_time(timestamp: datetime) -> str:
    utc = timestamp.astimezone(UTC)
    return f"{utc.year * 10_000 + utc.month * 100 + utc.day}T{utc.hour * 10_000 + utc.minute * 100 + utc.second:06}Z"


def parse_compact_time(text: str) -> datetime:
    if not _TIME.fullmatch(text):
        raise ValueError(f"invalid timestamp {text[:80]!r}, expected a format such as 20260820T030000Z")
    return datetime.fromisoformat(text)


def is_cluster_name(text: str) -> bool:
    return bool(_CLUSTER_NAME.fullmatch(text)) and ".." not in text


def is_backup_data(key: str) -> bool:
    """Return whether an object is a snapshot's database or a change log segment, as opposed to a record."""
    return bool(_BACKUP_DATA_KEY.fullmatch(key))


@dataclass(frozen=True, slots=True, order=True)
class SnapshotId:
    """The ID of a snapshot. IDs sort by time, and `token` is 48 random bits in hexadecimal."""

    taken_at: datetime
    token: str

    def __str__(self) -> str:
        return f"{format_compact_time(self.taken_at)}-{self.token}"

    @classmethod
    def create(cls, taken_at: datetime, token: str) -> SnapshotId:
        return cls.parse(f"{format_compact_time(taken_at)}-{token}")

    @classmethod
    def parse(cls, text: str) -> SnapshotId:
        match = _ID.fullmatch(text)
        if match is None:
            raise ValueError(f"invalid snapshot ID: {text[:80]!r}")
        return cls(datetime.fromisoformat(match["time"]), match["token"])


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    """Builds the object keys for one cluster in a store. `prefix` has no leading or trailing slash."""

    prefix: str
    cluster: str

    @property
    def root(self) -> str:
        parts = [part for part in (self.prefix, FORMAT_VERSION, self.cluster) if part]
        return "/".join(parts) + "/"

    def signing_path(self, key: str) -> str:
        """Return the object path that is used for signing.

        The path consists of the cluster name and the relative key, so it does not depend on the store's prefix.
        """
        return f"{self.cluster}/{key.removeprefix(self.root)}"

    @property
    def marker(self) -> str:
        """The key of the ownership marker, which prevents two clusters from sharing a prefix."""
        return f"{self.root}cluster.json"

    @property
    def newest(self) -> str:
        return f"{self.root}newest.json"

    @property
    def index(self) -> str:
        """The key of the catalog index, which avoids the need to download every manifest."""
        return f"{self.root}index"

    @property
    def maintenance(self) -> str:
        return f"{self.root}upkeep.json"

    @property
    def snapshots(self) -> str:
        return f"{self.root}snapshots/"

    def folder(self, snapshot_id: SnapshotId) -> str:
        return f"{self.snapshots}{snapshot_id}/"

    def data(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + DATA_NAME

    def manifest(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + MANIFEST_NAME

    def verifications(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + VERIFICATIONS_FOLDER

    def pin(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + PIN_NAME

    def attestation(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + ATTESTATION_NAME

    def control_plane_files(self, snapshot_id: SnapshotId) -> str:
        return self.folder(snapshot_id) + CONTROL_PLANE_FILES_NAME

    @property
    def claims(self) -> str:
        """The prefix of the records that replicas use to coordinate scheduled snapshots."""
        return f"{self.root}claims/"

    def slot_claims(self, slot: datetime) -> str:
        return f"{self.claims}{format_compact_time(slot)}/"

    def decision(self, slot: datetime) -> str:
        return f"{self.slot_claims(slot)}decision.json"

    @property
    def removed(self) -> str:
        return f"{self.root}removed/"

    def removal_record(self, snapshot_id: SnapshotId) -> str:
        return f"{self.removed}{snapshot_id}.json"

    @property
    def recoveries(self) -> str:
        return f"{self.root}recoveries/"

    @property
    def changes(self) -> str:
        return f"{self.root}changes/"

    def recording(self, snapshot_id: SnapshotId) -> str:
        """Return the key prefix for the change log recording that starts at this snapshot."""
        return f"{self.changes}{snapshot_id}/"

    @property
    def undo(self) -> str:
        """The prefix of the records that `keys undo` uses to revert a restore."""
        return f"{self.root}undo/"

    def undo_data(self, undo_id: str) -> str:
        return f"{self.undo}{undo_id}/{DATA_NAME}"

    def undo_record(self, undo_id: str) -> str:
        return f"{self.undo}{undo_id}/{UNDO_RECORD_NAME}"

    def undo_outcome(self, undo_id: str) -> str:
        return f"{self.undo}{undo_id}/{UNDO_OUTCOME_NAME}"
