"""The manifest, which contains the metadata of a snapshot.

The manifest is written once, after all other objects of the snapshot. Its presence marks the snapshot as committed.

IDs are lowercase hexadecimal strings, because JSON numbers lose precision above 2^53. Times are in UTC, and sizes are
in bytes. A manifest never contains private keys.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from shlex import quote
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, AwareDatetime, Field, NonNegativeInt

from etcd_dr.domain.cluster import Member, format_etcd_id, parse_etcd_id
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.records import StoredRecord, share_if_equal
from etcd_dr.domain.sealed import SealableRecord
from etcd_dr.domain.sealed import StageFacts as StageFacts  # noqa: PLC0414 - part of this module's interface
from etcd_dr.domain.snapshots.ancestry import Ancestry, StoredSnapshotId, validate_year
from etcd_dr.domain.snapshots.intent import IntendedSize, OperatorSettings
from etcd_dr.domain.snapshots.retention_record import StoreRetention
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from etcd_dr.domain.usage import StoredUsage

MAX_MANIFEST_BYTES = 1 << 20  # A typical manifest has a few KB. Larger objects than this are not read.
SAFETY_LABEL = "recovery.safety"
"""The label of a snapshot that a recovery took to preserve the state that it was about to replace."""
NO_TRAILER = "no-trailer"
"""The stage name that marks a database as stored without etcd's checksum trailer.

Code that reads such a database must append the SHA-256 checksum.
"""
_PLUGIN_RECIPIENT = re.compile(r"age1([a-z0-9+._-]+)1[ac-hj-np-z02-9]+", re.IGNORECASE)
"""Matches `age1<plugin>1<data>`. Bech32 data never contains a `1`, so the last `1` ends the plugin name."""
_MAX_SINGLE_MATCH_AGE = timedelta(days=7)


class StoredHashKv(StoredRecord):
    """The HashKV result at the file's own revision and compact revision. A compact revision of -1 means that the
    database was never compacted."""

    hash: int
    revision: int
    compact_revision: int


class MisrecordedEntry(StoredRecord):
    """A member whose record in the database does not match its actual state in the cluster."""

    id: str
    name: str
    is_really: str
    """The member's actual state: `removed`, `learner` or `voter`. Later releases can add values."""


class DatabaseFacts(StoredRecord):
    """Properties of the database. `revision` is always read from the file, not queried from etcd."""

    revision: int
    """The revision that etcd has after it loads this file."""
    compact_revision: int
    """The revision of the last compaction, or -1 if the database was never compacted."""
    status_hash: int
    """The hash that `etcdutl snapshot status` prints."""
    hash_kv: StoredHashKv | None
    live_keys: int
    """The number of current keys. `etcdutl` 3.6 and later print this number as "total keys"."""
    all_records: int
    """The number of records in all bbolt buckets. `etcdutl` before 3.6 prints this number as "total keys"."""
    size_bytes: int
    """The size of the uncompressed snapshot, including its trailer."""
    total_size_bytes: int
    """The size that `etcdutl` reports, which is the high-water mark in pages times the page size."""
    storage_version: str | None = None
    cluster_version: str | None = None
    auth_enabled: bool = False
    alarms: tuple[str, ...] = ()
    """The active alarms. Alarms remain active after a restore."""
    consistent_index: int | None = None
    """The index of the last applied Raft entry, or None if an earlier release took the snapshot. Every revision
    requires an entry, and a restore bumps only the revision. If two snapshots differ by more revisions than entries, a
    recovery took place between them."""
    downgrade_to: str | None = None
    """The target version of an unfinished downgrade. None if there was no downgrade or if an earlier release took the
    snapshot."""
    misrecorded: tuple[MisrecordedEntry, ...] | None = None
    """The members whose records in the `members` bucket disagree with the cluster and with Raft, or None if this was
    not checked."""

    @property
    def misrecorded_members(self) -> tuple[MisrecordedMember, ...]:
        kinds = {kind.value: kind for kind in ActualRole}
        return tuple(
            MisrecordedMember(member_id, entry.name, kinds[entry.is_really])
            for entry in self.misrecorded or ()
            if entry.is_really in kinds and (member_id := parse_etcd_id(entry.id)) is not None
        )


def recipients_of(stages: Sequence[StageFacts]) -> frozenset[str]:
    recipients: set[str] = set()
    for stage in stages:
        value = stage.parameters.get("recipients", ()) if stage.name == "age" else ()
        recipients.update(value if isinstance(value, tuple) else (str(value),))
    return frozenset(recipients)


def plugin_of(recipient: str) -> str:
    """Return the plugin name in an age recipient, such as `yubikey` or `pq` (post-quantum), or an empty string."""
    match = _PLUGIN_RECIPIENT.fullmatch(recipient)
    return match[1].lower() if match else ""


class ControlPlaneFileEntry(StoredRecord):
    """The metadata of one control-plane file. `mode` contains its permission bits as an integer."""

    name: str
    """The name in the form `<origin>/<path>`, where the origin is a node or `local`."""
    size_bytes: NonNegativeInt
    mode: int = Field(default=0o600, ge=0, le=0o777)


class MissingControlPlaneFile(StoredRecord):
    """A configured control-plane file that could not be read."""

    name: str
    reason: str


class ControlPlaneFilesFacts(StoredRecord):
    """The metadata of the `companions` object, which contains a tar archive of the control-plane files."""

    plain_digest: Digest
    plain_size_bytes: NonNegativeInt
    stored_digest: Digest
    stored_size_bytes: NonNegativeInt
    stages: tuple[StageFacts, ...]
    files: Annotated[tuple[ControlPlaneFileEntry, ...], AfterValidator(share_if_equal)]
    missing: tuple[MissingControlPlaneFile, ...] = ()

    @property
    def is_encrypted(self) -> bool:
        return any(stage.name == "age" for stage in self.stages)


class KeyFileTrial(StoredRecord):
    """The result of testing an API server key file against a sample of the snapshot's encrypted values."""

    name: str
    """The file's name in the form `<origin>/<path>`, even if the file is not stored as a control-plane file."""
    tried: NonNegativeInt
    opened: NonNegativeInt
    problem: str = ""
    """Why the file does not decrypt every object, such as `has no key aescbc key1`."""
    is_in_use: bool = False
    """Whether an API server is known to use this file."""

    @property
    def decrypts_all(self) -> bool:
        return self.opened == self.tried

    def without_names(self) -> KeyFileTrial:
        return self.replace(problem="the cause is encrypted in the manifest") if self.problem else self


class TopologyMember(StoredRecord):
    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False
    talos_address: str = Field(default="", exclude_if=lambda value: not value)
    """The address at which the member's Talos API responded, if it is not the host of the first client URL."""


def membership_options(topology: Sequence[TopologyMember], token: str) -> dict[str, tuple[str, ...]]:
    """Map each voting member's name to the `snapshot restore` options for that member.

    The options make the restored members form one cluster. Without them, each member would form a separate cluster.
    `token` distinguishes the new cluster from the old one.
    """
    voters = [member for member in topology if not member.is_learner and member.name and member.peer_urls]
    voters.sort(key=lambda member: member.name)
    initial = ",".join(f"{member.name}={url}" for member in voters for url in member.peer_urls) or "NAME=PEER-URL,..."
    peer_urls = {member.name: ",".join(member.peer_urls) for member in voters} or {"NAME": "PEER-URL"}
    return {name: _format_options(name, urls, initial=initial, token=token) for name, urls in peer_urls.items()}


def _format_options(name: str, urls: str, *, initial: str, token: str) -> tuple[str, ...]:
    options = {
        "name": name,
        "initial-advertise-peer-urls": urls,
        "initial-cluster": initial,
        "initial-cluster-token": token,
    }
    # The values come from an untrusted store, and users paste the options into a shell.
    return tuple(f"--{option} {quote(''.join(filter(str.isprintable, value)))}" for option, value in options.items())


def have_no_member_in_common(members: Iterable[TopologyMember], other_members: Iterable[TopologyMember]) -> bool:
    """Return whether two member lists share no ID, name or peer URL. Returns False if either list is empty."""
    identifiers = set(member_identifiers(members))
    other_identifiers = set(member_identifiers(other_members))
    return bool(identifiers) and bool(other_identifiers) and identifiers.isdisjoint(other_identifiers)


def member_identifiers(topology: Iterable[TopologyMember]) -> Iterator[tuple[str, str]]:
    """Yield the IDs, names and peer URLs of the members.

    At least one of these survives any recovery, so they can be used to recognize the cluster afterward.
    """
    for member in topology:
        yield "id", member.id
        if member.name:
            yield "name", member.name
        yield from (("url", url) for url in member.peer_urls)


class SourceFacts(StoredRecord):
    """The origin of the snapshot. For an imported file, `kind` is `import` and the IDs can be None."""

    kind: Literal["etcd", "talos", "import"]
    cluster_id: str | None = None
    member_id: str | None = None
    member_name: str | None = None
    endpoint: str | None = None
    etcd_version: str | None = None
    platform: str = "etcd"
    original_name: str | None = None
    """The name of the imported file."""
    talos_ca: str | None = Field(default=None, exclude_if=lambda value: value is None)
    """The ID of the node's Talos CA, which `cluster.json` lists as the cluster ID."""


class ExternalBackupLocation(StoredRecord):
    """Another tool's backup file, monitored in place (see docs/how-to/monitor-external-backups.md)."""

    store: str
    """The URL of the store that contains the file, for display only."""
    name: str
    """The file's key, relative to that store's prefix."""
    size_bytes: NonNegativeInt
    modified_at: AwareDatetime
    """The modification time that the store reports, in seconds."""


class EarlierSnapshot(StoredRecord):
    """An entry in a signed manifest that identifies a snapshot already in the store at commit time."""

    id: str
    digest: str
    """The hexadecimal SHA-256 of the signed content of that snapshot's manifest."""
    signed_by: str
    """The public key that signed that manifest."""


class LatePeriod(StoredRecord):
    """A delay in uploading changes. Writes made after `since` were not stored before `until`."""

    since: AwareDatetime
    until: AwareDatetime


class ComparedChanges(StoredRecord):
    """The result of comparing the change log with a snapshot, record by record."""

    stretch: str
    """The ID of the snapshot from which this recording started."""
    after: int
    """Records with a higher revision than this one were compared."""
    up_to: int | None = None
    """The last revision that was compared, which is where the change log ended shortly before the snapshot. None means
    the snapshot's revision."""
    records: NonNegativeInt
    """The number of the snapshot's records that were looked up in the change log."""
    agrees: bool
    """Whether the change log matches the snapshot. If false, no change of this recording with a higher revision than
    `after` is ever used."""
    detail: str = ""
    """A human-readable description of the difference."""
    late: tuple[LatePeriod, ...] = ()
    """The periods since the previous snapshot in which the store was unreachable or no replica was recording."""

    @property
    def agreed_after(self) -> int | None:
        return self.after if self.agrees else None


class Manifest(SealableRecord):
    """The manifest describes a committed snapshot. It contains all the metadata needed for recovery and retention, so
    etcd-dr can look up this information without reading the snapshot's data."""

    version: Literal[1] = 1
    id: StoredSnapshotId
    cluster: str
    taken_at: Annotated[AwareDatetime, AfterValidator(validate_year)]
    finished_at: Annotated[AwareDatetime, AfterValidator(validate_year)]
    taken_by: str
    """The `user@host` that took the snapshot, or the user who requested it from the operator."""
    tool_version: str
    reason: str
    """Why the snapshot was taken, such as `scheduled`, `on-demand`, `cluster-changed`, `mass-deletion` or `import`."""
    duration_seconds: float
    source: SourceFacts
    topology: Annotated[tuple[TopologyMember, ...], AfterValidator(share_if_equal)]
    """The Raft members at the time of the snapshot.

    A recovery uses this list if the store is its only source of information.
    """
    database: DatabaseFacts
    plain_digest: Digest
    """SHA-256 of the uncompressed, unencrypted snapshot file, including its trailer."""
    trailer_digest: Digest | None
    """The SHA-256 checksum that etcd appended to the file, or None if the file had no checksum."""
    stored_digest: Digest
    """Digest of the stored `data` object."""
    stored_size_bytes: int
    stages: tuple[StageFacts, ...]
    """The transformations that produced `data` from the snapshot file, in order."""
    commit: Literal["conditional", "unconditional"]
    """Whether the store guaranteed put-if-absent for this manifest."""
    fencing: int | None = None
    """The term of the cluster's lease when the snapshot was taken, or None if no lease was used."""
    labels: Mapping[str, str] = Field(default_factory=dict)
    """Labels that the user or an import added."""
    control_plane_files: ControlPlaneFilesFacts | None = Field(default=None, alias="companions")
    """The control-plane files, or None if the snapshot has no control-plane files."""
    key_files: tuple[KeyFileTrial, ...] = ()
    """The results of testing the API server's encryption key files against the encrypted objects. Empty if there was no
    such file or no encrypted object."""
    expects: Expectations | None = None
    """The environment that the snapshot depends on, or None if an earlier release took the snapshot."""
    watched: ExternalBackupLocation | None = None
    """The location of the data of an external backup, or None if the data is stored next to this manifest."""
    is_confirmed: bool = Field(default=False, exclude_if=lambda value: not value)
    """Whether a user confirmed that this data belongs to the cluster, with `--accept-new-cluster-id` or by choosing it
    in a recovery."""
    ancestry: Ancestry | None = Field(default=None, exclude_if=lambda value: value is None)
    """Where the data comes from, or None for an imported file or if an earlier release took the snapshot."""
    diverges_from: str | None = Field(default=None, exclude_if=lambda value: value is None)
    """The ID of the parent, if this snapshot forks from it. Earlier releases read this field instead of `ancestry`."""
    may_lag: bool = Field(default=False, exclude_if=lambda value: not value)
    """Whether the snapshot is known to come from a member that had no quorum or was behind the cluster."""
    current_at: Annotated[AwareDatetime, AfterValidator(validate_year)] | None = Field(
        default=None, exclude_if=lambda value: value is None
    )
    """The last time at which the data is known to have had every acknowledged write. If this field is missing, that time
    is `taken_at`, unless `may_lag` is set or `taken_at` is only the time of a copy."""
    has_v2_keys: bool = Field(default=False, exclude_if=lambda value: not value)
    """Whether the cluster is known to have had keys in the v2 API, which the snapshot does not contain."""
    previous: tuple[EarlierSnapshot, ...] = ()
    """The earlier signed snapshots that no other manifest lists yet, usually just one.

    These references make it possible to detect that a snapshot was deleted.
    """
    changes: ComparedChanges | None = None
    """The result of comparing the change log with this snapshot, or None if this process recorded no change log."""
    usage: StoredUsage | None = Field(default=None, exclude_if=lambda value: value is None)
    """The database usage by key prefix, or None if an earlier release took the snapshot."""
    retention: Annotated[tuple[StoreRetention, ...], AfterValidator(share_if_equal)] = Field(
        default=(), exclude_if=lambda value: not value
    )
    """The retention settings of the cluster's stores, starting with the main store. Empty if they are unknown."""
    operator: OperatorSettings | None = Field(default=None, exclude_if=lambda value: value is None)
    """The settings of the operator that last took a snapshot, or None if they are unknown."""
    intended_size: IntendedSize | None = Field(default=None, exclude_if=lambda value: value is None)
    """The size that the cluster should have, or None if it is unknown."""
    verifications_at_commit: Mapping[str, dict[str, Any]] = Field(default_factory=dict, alias="proofs_at_commit")
    """Copies of the verification results that were written before the manifest, keyed by object name.

    They allow snapshots to be listed without reading those objects. Each result is parsed only when it is used, because
    other releases may define different verification levels.
    """

    @property
    def snapshot_id(self) -> SnapshotId:
        return SnapshotId.parse(self.id)

    @property
    def is_encrypted(self) -> bool:
        return any(stage.name == "age" for stage in self.stages)

    @property
    def hides_names(self) -> bool:
        """Whether the snapshot is encrypted, and was taken without `snapshot.plaintext_names`."""
        return self.is_encrypted and not (self.usage is not None and self.usage.has_names)

    def without_names(self) -> Manifest:
        return self.replace(
            sealed=None,
            expects=self.expects.without_names() if self.expects is not None else None,
            key_files=tuple(trial.without_names() for trial in self.key_files),
        )

    @property
    def members(self) -> tuple[Member, ...]:
        return tuple(
            Member(member_id, row.name, row.peer_urls, row.client_urls, row.is_learner)
            for row in self.topology
            if (member_id := parse_etcd_id(row.id)) is not None
        )

    @property
    def is_safety_snapshot(self) -> bool:
        return SAFETY_LABEL in self.labels

    def belongs_to(self, members: Collection[int], *, raft_index: int, at: datetime) -> bool:
        """Return whether the snapshot belongs to the cluster with the given member IDs.

        Two matching IDs are sufficient, because an added member's ID is derived from its join time. A single match
        could be a coincidence, because the first member's ID is derived from its address. In that case, the snapshot
        must also be recent, and the cluster's Raft index must be at least the snapshot's revision.

        That comparison fails after a revision bump, so the user must then confirm the cluster's identity. Using the
        snapshot's Raft index instead would be unsafe, because a restore resets the index, and an unrelated cluster
        would soon exceed it.
        """
        common = {member.id for member in self.topology} & set(map(format_etcd_id, members))
        if len(common) != 1:
            return len(common) > 1
        return raft_index >= self.database.revision and at - self.taken_at < _MAX_SINGLE_MATCH_AGE
