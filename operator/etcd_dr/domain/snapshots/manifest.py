"""The manifest: what is known about one snapshot, written once, last, as the commit point.

- It is read and written as all records are (domain/records.py).
- Ids are lowercase hex text (JSON numbers lose bits past 2^53); times are aware UTC; sizes are bytes.
- No key material, ever: stages carry recipients (public) and parameters only.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from shlex import quote
from typing import TYPE_CHECKING, Annotated, Any, Literal

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.records import NOTHING, UNLESS_DEFAULT, Checked, Count, Digest, StoredRecord
from etcd_dr.domain.snapshots.usage import StoredUsage

if TYPE_CHECKING:
    from etcd_dr.domain.health.membership import MisrecordedMember

MAX_MANIFEST_BYTES = 1 << 20  # a manifest has a few KB; a larger object is not one, and is not read
SAFETY_LABEL = "recovery.safety"
"""The label of a snapshot that a recovery took to preserve the state that it was about to replace."""
NO_TRAILER = "no-trailer"
"""The first stage of a database that never had etcd's trailer: whoever opens it adds the SHA-256 of its bytes."""
_OF_A_PLUGIN = re.compile(r"age1([a-z0-9+._-]+)1[ac-hj-np-z02-9]+", re.IGNORECASE)
"""The letters behind the last `1` of a key are no `1` themselves, so between two of them stands a name."""
_YOUNG = timedelta(days=7)


class StoredHashKv(StoredRecord):
    """HashKV at the file's own revision and compact revision (-1: never compacted)."""

    hash: int
    revision: int
    compact_revision: int


class MisrecordedEntry(StoredRecord):
    """A member that the database's own list is wrong about (domain/health/membership.py)."""

    id: str
    name: str
    is_really: str
    """`removed`, `learner` or `voter`; a newer etcd-dr may know more."""


class DatabaseFacts(StoredRecord):
    """What the reader found in the plain database. `revision` is read from the file, never asked separately."""

    revision: int
    """What etcd has after loading this file."""
    compact_revision: int
    """-1: it was never compacted."""
    status_hash: int
    """What `etcdutl snapshot status` prints."""
    hash_kv: StoredHashKv | None
    live_keys: int
    """What a Range would return; `etcdutl` calls them "total keys" from 3.6 on."""
    all_records: int
    """Of all buckets; `etcdutl` before 3.6 calls these "total keys"."""
    size_bytes: int
    """The plain snapshot, trailer included."""
    total_size_bytes: int
    """High-water page times page size, as etcdutl says it."""
    storage_version: str | None = None
    cluster_version: str | None = None
    auth_enabled: bool = False
    alarms: tuple[str, ...] = ()
    """They survive a restore."""
    consistent_index: int | None = None
    """The raft entry applied last. Each revision has an entry, and a restore raises revisions only: where these are
    further apart than the entries, there was a recovery. None: taken before this was kept."""
    downgrade_to: str | None = None
    """The version that a downgrade was enabled to and that had not ended; None: none, or taken before this was kept."""
    misrecorded: tuple[MisrecordedEntry, ...] | None = None
    """Members that the bucket `members` is wrong about, by the cluster and by raft; None: nobody looked."""

    @property
    def misrecorded_members(self) -> tuple[MisrecordedMember, ...]:
        """Those of a kind that is known here."""
        from etcd_dr.domain.cluster import parse_id_text  # noqa: PLC0415 - a list of snapshots knows no members
        from etcd_dr.domain.health.membership import Misrecorded, MisrecordedMember  # noqa: PLC0415 - likewise

        kinds = {kind.value: kind for kind in Misrecorded}
        return tuple(
            MisrecordedMember(member_id, each.name, kinds[each.is_really])
            for each in self.misrecorded or ()
            if each.is_really in kinds and (member_id := parse_id_text(each.id)) is not None
        )


class StageFacts(StoredRecord):
    """One transformation, in the order in which it was applied: `zstd` {level} or `age` {recipients}. Files of other
    tools may have `gzip`, `xz` and the like; `zip`, `tar`, `padded` and `framed` {start, bytes}, which say where in
    them it lies; and first of all `no-trailer`: whoever opens it adds the SHA-256 of the database."""

    name: str
    parameters: Mapping[str, str | int | tuple[str, ...]] = NOTHING


def recipients_of(stages: Sequence[StageFacts]) -> frozenset[str]:
    """Return the public keys that something is encrypted to; empty where it is not encrypted, or they
    are not recorded."""
    found: set[str] = set()
    for stage in stages:
        named = stage.parameters.get("recipients", ()) if stage.name == "age" else ()
        found.update(named if isinstance(named, tuple) else (str(named),))
    return frozenset(found)


def plugin_of(recipient: str) -> str:
    """Return the name of the age plug-in that a recipient is for (`age1yubikey1…`), `pq` for a post-quantum one; empty:
    age itself and SSH have it."""
    found = _OF_A_PLUGIN.fullmatch(recipient)
    return found[1].lower() if found else ""


def _permissions(mode: int) -> int:
    if not 0 <= mode <= 0o777:
        raise ValueError("must be at least 0" if mode < 0 else "must be at most 511")
    return mode


class CompanionEntry(StoredRecord):
    """One file beside the database, without its content. `mode` is its permission bits as an integer."""

    name: str
    """`<origin>/<path>`; the origin is a node, or `local`."""
    size_bytes: Count
    mode: Annotated[int, Checked(_permissions)] = 0o600


class MissingCompanion(StoredRecord):
    """A file that was asked for and could not be read."""

    name: str
    reason: str


class CompanionsFacts(StoredRecord):
    """What is known of the object `companions`. Its plain form is a tar archive."""

    plain_digest: Digest
    plain_size_bytes: Count
    stored_digest: Digest
    stored_size_bytes: Count
    stages: tuple[StageFacts, ...]
    files: tuple[CompanionEntry, ...]
    missing: tuple[MissingCompanion, ...] = ()

    @property
    def is_encrypted(self) -> bool:
        return any(stage.name == "age" for stage in self.stages)


class KeyFileTrial(StoredRecord):
    """How many of a snapshot's encrypted values a key file of the API server opens."""

    name: str
    """As a companion is called, whether it is stored or not."""
    tried: Count
    opened: Count
    problem: str = ""
    """Why it opens no more, such as `has no key aescbc key1`."""
    is_in_use: bool = False
    """Whether an API server is known to be started with it."""

    @property
    def opens_all(self) -> bool:
        return self.opened == self.tried


class TopologyMember(StoredRecord):
    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False


def membership_options(topology: Sequence[TopologyMember], token: str) -> dict[str, tuple[str, ...]]:
    """Return for each voter, by its name, the options of `snapshot restore` that make it a member of one cluster again.

    Without them each would begin a cluster of its own. The `token` tells the new cluster from the one that was lost.
    """
    voters = sorted((m for m in topology if not m.is_learner and m.name and m.peer_urls), key=lambda m: m.name)
    initial = ",".join(f"{m.name}={url}" for m in voters for url in m.peer_urls) or "NAME=PEER-URL,..."
    own = {m.name: ",".join(m.peer_urls) for m in voters} or {"NAME": "PEER-URL"}
    return {name: _options(name, urls, initial=initial, token=token) for name, urls in own.items()}


def _options(name: str, urls: str, *, initial: str, token: str) -> tuple[str, ...]:
    said = {
        "name": name,
        "initial-advertise-peer-urls": urls,
        "initial-cluster": initial,
        "initial-cluster-token": token,
    }
    # names come from a bucket, and people paste them
    return tuple(f"--{option} {quote(''.join(filter(str.isprintable, word)))}" for option, word in said.items())


def have_no_member_in_common(one: Iterable[TopologyMember], other: Iterable[TopologyMember]) -> bool:
    """Whether the members of two clusters share no id, name or peer URL; where nothing is known of
    one, the answer is no."""
    known, own = set(member_marks(one)), set(member_marks(other))
    return bool(known) and bool(own) and known.isdisjoint(own)


def member_marks(topology: Iterable[TopologyMember]) -> Iterator[tuple[str, str]]:
    """Yield what the members of a cluster are known by: a recovery changes some of it, and never all."""
    for member in topology:
        yield "id", member.id
        if member.name:
            yield "name", member.name
        yield from (("url", url) for url in member.peer_urls)


class SourceFacts(StoredRecord):
    """Where the snapshot came from. Unknown for an imported file: then `kind` is `import` and ids may be None."""

    kind: Literal["etcd", "talos", "import"]
    cluster_id: str | None = None
    member_id: str | None = None
    member_name: str | None = None
    endpoint: str | None = None
    etcd_version: str | None = None
    platform: str = "etcd"
    original_name: str | None = None
    """Of an imported file."""


class WatchedFile(StoredRecord):
    """A file that another tool wrote, and that stays where it is: the data of a snapshot that we only
    watch (docs/watching.md)."""

    store: str
    """URL of the store that it lies in, for people."""
    name: str
    """Its key below that store's prefix."""
    size_bytes: Count
    modified_at: datetime
    """By that store's clock, in whole seconds."""


class EarlierSnapshot(StoredRecord):
    """A snapshot that was in the store when the next one was committed, as a signed manifest names it."""

    id: str
    digest: str
    """SHA-256, as hex, of what the signature of its manifest is about."""
    signed_by: str
    """The public key of that signature."""


class _Untold(tuple[EarlierSnapshot, ...]):
    """No snapshots, in a manifest of a release that named none."""

    __slots__ = ()


UNTOLD = _Untold()


class LateTime(StoredRecord):
    """A time in which the store did not have what was written: nothing younger than `since` was there
    until the end of it."""

    since: datetime
    until: datetime


class ComparedChanges(StoredRecord):
    """What the log of changes and this snapshot say of the same revisions, record by record."""

    stretch: str
    """Which recording: the id of the snapshot that it began behind."""
    after: int
    """The revision behind which records were compared."""
    up_to: int | None = None
    """The last revision that was compared: what the log had come to, a few seconds before the
    snapshot; null: the snapshot's own."""
    records: Count
    """How many records of the snapshot were looked up in the log."""
    agrees: bool
    """False: nothing of this stretch above `after` is used, also not what follows."""
    detail: str = ""
    """What differs, for a person."""
    late: tuple[LateTime, ...] = ()
    """Since the snapshot before: when the store was away, or no replica recorded."""

    @property
    def agreed_after(self) -> int | None:
        """The revision from which on the log led to the snapshot; None: it did not."""
        return self.after if self.agrees else None


def _snapshot_id(text: str) -> str:
    try:
        return str(SnapshotId.parse(text))
    except ValueError as error:
        raise ValueError(f"must be a snapshot ID, not {text[:80]!r}") from error


def _possible(time: datetime) -> datetime:
    """Leave room to reckon with it: at the ends of the calendar a difference or a time zone may be an error."""
    if not 1000 <= time.year < 3000:
        raise ValueError(f"has an invalid year: {time.year}")
    return time


class Manifest(StoredRecord):
    """Everything about one committed snapshot that recovery and retention need without reading its data."""

    version: Literal[1] = 1
    id: Annotated[str, Checked(_snapshot_id)]
    cluster: str
    taken_at: Annotated[datetime, Checked(_possible)]
    finished_at: Annotated[datetime, Checked(_possible)]
    taken_by: str
    """`user@host`, or who asked the operator."""
    tool_version: str
    reason: str
    """`scheduled`, `on-demand`, `mass-deletion`, `import`, …"""
    duration_seconds: float
    source: SourceFacts
    topology: tuple[TopologyMember, ...]
    """Every member, as raft counted it then: with it a recovery needs the bucket alone."""
    database: DatabaseFacts
    plain_digest: Digest
    """SHA-256 of the plain snapshot file, trailer included."""
    trailer_digest: Digest | None
    """The SHA-256 of the database with which etcd ends the file; None: it had none."""
    stored_digest: Digest
    """Of `data` as it lies in the store."""
    stored_size_bytes: int
    stages: tuple[StageFacts, ...]
    """What turned the plain file into `data`, in this order."""
    commit: Literal["conditional", "unconditional"]
    """Whether the store guaranteed put-if-absent for this manifest."""
    fencing: int | None = None
    """The term of the cluster's lease in which it was taken; null: without a lease."""
    labels: Mapping[str, str] = NOTHING
    """The user's own, and those of an import."""
    companions: CompanionsFacts | None = None
    """Files beside the database; None: none kept."""
    key_files: tuple[KeyFileTrial, ...] = ()
    """The API server's key files, tried on what is encrypted; empty: nothing to try, or no file."""
    expects: Expectations | None = None
    """What it expects of the world that it wakes up in; None: taken before this was kept."""
    watched: WatchedFile | None = None
    """Where its data lie, if another tool wrote and keeps them; None: beside this manifest."""
    is_confirmed: Annotated[bool, UNLESS_DEFAULT] = False
    """Whether a person said that its data are the cluster's from then on: `--accept-new-cluster-id`, or a recovery."""
    previous: tuple[EarlierSnapshot, ...] = UNTOLD
    """The signed snapshots before it that no other manifest names yet: most often one. So none vanishes unseen."""
    changes: ComparedChanges | None = None
    """How the log of changes that leads to this snapshot was found; None: none was recorded here."""
    usage: Annotated[StoredUsage | None, UNLESS_DEFAULT] = None
    """What fills the database; None: taken before this was kept."""
    proofs_at_commit: Mapping[str, dict[str, Any]] = NOTHING
    """The proofs written before the manifest, by their objects' names: a list need not read those. Another etcd-dr may
    know other levels, so one is parsed when it is used."""

    @property
    def snapshot_id(self) -> SnapshotId:
        return SnapshotId.parse(self.id)

    @property
    def is_encrypted(self) -> bool:
        return any(stage.name == "age" for stage in self.stages)

    @property
    def is_safety_snapshot(self) -> bool:
        return SAFETY_LABEL in self.labels

    @property
    def is_by_hand(self) -> bool:
        """Whether a person imported its file. One that is only watched is a backup like ours."""
        return self.source.kind == "import" and self.watched is None

    def is_of(self, members: Collection[int], *, raft_index: int, at: datetime) -> bool:
        """Whether it was taken of the cluster that has these members now, by their ids alone.

        Two in common are proof: whoever joins gets an id made of the moment. A first member's follows from its address,
        and a cluster made anew there has it too: then the log must be long enough for this revision, and the snapshot
        young. After a recovery that raised revisions it is not, and a person is asked: a short log is soon overtaken by
        any other.
        """
        from etcd_dr.domain.cluster import id_text  # noqa: PLC0415 - a list of snapshots knows no members

        common = {member.id for member in self.topology} & set(map(id_text, members))
        if len(common) != 1:
            return len(common) > 1
        return raft_index >= self.database.revision and at - self.taken_at < _YOUNG
