"""Protocols for querying, administering and watching individual etcd members.

- `deadline` is a timeout in seconds for the entire call.
- The caller is responsible for retrying requests. The only automatic retry is for a connection that fails before any
  response arrives, because the same address may reach a different member on the next attempt.
- All methods are thread-safe.
- Operations that modify the cluster have a separate protocol, so that read-only code cannot call them.
- Watches deliver changes as serialized `mvccpb.Event` messages, which omit the key's previous value. Consume the events
  promptly, because the member buffers unread events in memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import TracebackType
from typing import NamedTuple, Protocol, Self

from etcd_dr.domain.cluster import Alarm, KeyCount, Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv, KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.members.observation import Certificate, CertificateRole, HttpProbe, ProbeResult
from etcd_dr.domain.nodes.environment import LoginIdentity


class EtcdLogin(Protocol):
    """The configured etcd credentials.

    The password is read on demand and never exposed. Methods raise ConfigError if it cannot be read.
    """

    @property
    def in_use(self) -> LoginIdentity: ...

    def matches_hash(self, stored: bytes) -> bool: ...

    def hash_password(self) -> bytes:
        """Return a new 60-byte hash of the password in etcd's format."""


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """One message of a snapshot stream.

    `remaining_bytes` is the number of bytes after this chunk, excluding the 32-byte trailer (etcd: maintenance.go,
    Snapshot). It is None if the source does not report it.
    """

    blob: bytes
    remaining_bytes: int | None


class SnapshotStream(Protocol):
    """A single-use stream of snapshot chunks.

    The stream holds a read transaction open on the member, so keep the `with` block short.

    - The request is sent when iteration starts. Chunks arrive in order, and errors are the same as for `EtcdMember`.
    - `stall_deadline` is the per-message timeout. `total_deadline` runs from stream creation and includes the caller's
      processing time. Both are in seconds, and MemberTimeout is raised if either is exceeded.
    - The content is not validated here, because the snapshot pipeline validates it for all sources.
    - It is always safe to leave the `with` block or to call `cancel` from another thread. Pending and subsequent reads
      then raise Cancelled.
    """

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def __iter__(self) -> Iterator[SnapshotChunk]: ...

    def cancel(self) -> None: ...


class EtcdMember(Protocol):
    """A read-only connection to one member. If the address leads to several members, `status` identifies the member.

    All failures, including those in streams, raise MemberUnreachable, MemberTimeout, AccessDenied, TlsRefused,
    RevisionUnavailable, StreamBroken or EtcdError, with the endpoint as `subject`. Diagnosing a failed connection can
    exceed the timeout by up to half a second. `context["reason"]` identifies the cause:

    - MemberTimeout: `deadline`, `stalled` (an idle stream), `silent` (an unresponsive connection), `no-quorum` (the
      request timed out on the member) or `leader-changed` (an election finished, so a retry should succeed).
    - RevisionUnavailable: `compacted` or `future`.
    - TlsRefused: the certificate problem, such as `authority`, `name`, `expired` or `client-expired`.
    - EtcdError: for example `learner`, `corrupt` (a CORRUPT alarm is active) or `closed` (`close` was called).

    A learner serves only `status`, a local `read` and, since etcd 3.5, `snapshot` (etcd: interceptor.go).

    Without quorum, a member serves `status`, `hash_kv`, `snapshot`, and local `read` and `member_list` calls. If
    authentication is enabled, this requires a client certificate that names the user, because password checks need
    quorum.
    """

    @property
    def endpoint(self) -> str: ...

    def pin(self, member_id: int | None) -> None:
        """Pin the connection to the given member, even behind a load balancer and across reconnects.

        Call this method before any member-specific request. Pass None to unpin. The method itself performs no I/O.

        If the member cannot be reached through the endpoint, subsequent requests fail before being sent, raising
        MemberUnreachable with the reason `wrong-member`. If the endpoint is a gRPC proxy, they raise EtcdError with the
        reason `proxy`.
        """

    def status(self, *, deadline: float) -> MemberStatus: ...

    def accepts_password(self, *, deadline: float) -> bool:
        """Log in with the configured password. Return False if there is none, or if authentication is disabled.

        Raises AccessDenied if the password is wrong.
        """

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        """Return the members, sorted by ID.

        etcd 3.4 ignores `linearizable` and uses its local state. Raises EtcdError with the reason `proxy` if the
        response lists a gRPC proxy instead of members.
        """

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        """Return the cluster's active alarms. Raises MemberTimeout if there is no quorum."""

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        """Return the member's hash and compact revision at `revision`, where 0 means the current revision.

        Hashing blocks the member's reads and writes for 1-4 seconds per GB, so use it sparingly and prefer followers.
        Raises RevisionUnavailable if the revision is compacted or in the future.
        """

    def read(self, *, linearizable: bool, deadline: float) -> int:
        """Read the nonexistent key `health`, as etcdctl does, and return the current revision.

        A linearizable read confirms quorum even if it raises AccessDenied, because etcd checks permissions only after
        it has contacted a quorum (v3_server.go, Range).
        """

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        """Count the live keys that start with `prefix`, using a linearizable read.

        etcd scans its index for about half a second per million keys, which blocks writes on this member (see
        docs/concepts/resource-usage.md). Raises AccessDenied unless the user can read the entire range.
        """

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        """Return the first live key that sorts at or after `since`, or None if there is no such key.

        The read is linearizable. etcd scans all keys after `since`, so the cost and the required permissions are the
        same as for `count_keys`.
        """

    def list_keys(self, *, prefix: bytes, limit: int, deadline: float) -> tuple[bytes, ...]:
        """Return the first live keys with a prefix. The member responds from its own data, even without quorum."""

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream: ...

    def close(self) -> None:
        """Release the connection. Safe to call twice."""


class EtcdConnector(Protocol):
    """Creates member connections with the configured TLS files and credentials.

    Certificates are reloaded for each connection, so that they can be rotated.
    """

    def connect(self, endpoint: str) -> EtcdMember:
        """Return a client for one endpoint without waiting for it to connect. The caller must close it.

        Raises ConfigError if the URL is invalid or a certificate, key or password file is unusable. An expired client
        certificate is reported later as TlsRefused, when the member rejects it.
        """

    @property
    def endpoints(self) -> Sequence[str]:
        """The configured client URLs, in the configured order."""


class EtcdAdmin(Protocol):
    """A connection to one member that can modify the cluster. It raises the same errors as `EtcdMember`.

    All calls need quorum, except `defragment` and the local reads `count_keys` and `sample_keys`.
    """

    @property
    def endpoint(self) -> str: ...

    def pin(self, member_id: int | None) -> None:
        """See `EtcdMember.pin`."""

    def add_learner(self, peer_urls: Sequence[str], *, deadline: float) -> Member:
        """Add a learner (etcd 3.4+) and return it. Its name is empty until it starts.

        Raises EtcdError with one of these reasons:

        - `exists`: a member already has one of the URLs.
        - `too-many-learners`: the learner limit, which is one by default, was reached.
        - `unhealthy`: etcd considers the cluster too unhealthy to reconfigure.
        - `id-removed`: a member with these URLs was added and removed within the current second. Retry a second later,
          because the ID is derived from the URLs and the time (etcd: membership/member.go, computeMemberId).
        """

    def promote(self, member_id: int, *, deadline: float) -> None:
        """Promote a learner to a voting member.

        Raises EtcdError with the reason `not-ready` if the learner has not caught up, `not-learner` if it is already a
        voter, or `not-found` if the member does not exist.
        """

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        """Remove a member from the cluster.

        Raises EtcdError with the reason `not-found` if the member does not exist, or `unhealthy` if too few started
        members would remain.
        """

    def update_member(self, member_id: int, peer_urls: Sequence[str], *, deadline: float) -> None:
        """Change a member's peer URLs.

        Raises EtcdError with the reason `not-found` if the member does not exist, or `exists` if another member already
        uses one of the URLs.
        """

    def disarm(self, alarm: Alarm, *, deadline: float) -> None:
        """Disarm an alarm if it is active."""

    def compact(self, revision: int, *, deadline: float) -> None:
        """Compact the history before `revision`, and wait for this member to finish.

        It is not an error if the revision is already compacted.
        """

    def defragment(self, *, deadline: float) -> None:
        """Defragment the member. It cannot serve requests in the meantime."""

    def put(self, key: bytes, value: bytes, *, deadline: float) -> int:
        """Write a key and return the new revision.

        Raises EtcdError with the reason `no-space` while a NOSPACE alarm is active.
        """

    def get(self, key: bytes, *, deadline: float) -> bytes | None:
        """Return a key's value using a linearizable read, or None if the key does not exist."""

    def delete(self, key: bytes, *, deadline: float) -> None:
        """Delete a key if it exists."""

    def delete_unchanged(self, key: bytes, revision: int, *, deadline: float) -> bool:
        """Delete a key only if it was last modified at `revision`, and return whether it was deleted."""

    def count_keys(self, *, revision: int = 0, deadline: float) -> int:
        """Count the keys on this member at `revision`, where 0 means the current revision."""

    def sample_keys(self, keys: Sequence[bytes], *, revision: int = 0, deadline: float) -> dict[bytes, bytes]:
        """Read keys from this member at `revision` as serialized `mvccpb.KeyValue`s, skipping missing keys.

        Revision 0 means the current revision. All reads share one `deadline`.
        """

    def close(self) -> None: ...


class AdminConnector(EtcdConnector, Protocol):
    def connect_admin(self, endpoint: str) -> EtcdAdmin: ...


class MemberProbe(Protocol):
    """Probes a member's HTTP endpoints, clock and certificates.

    - Failures are returned instead of raised. Their codes are `etcd.unreachable`, `etcd.timeout`, `etcd.tls`, `config`,
      `http.<status>` for an HTTP error, and `http.malformed` for an unparsable response.
    - A DNS lookup cannot be interrupted and can exceed the timeout. Callers that need a strict limit must enforce it.
    - Certificate files are reloaded for each call, because they can be rotated.
    """

    def probe_http(self, url: str, *, deadline: float) -> HttpProbe:
        """Request /livez, /metrics, /debug/vars, /version, /health and /readyz over one connection, and `v2_paths`.

        `url` is a client or metrics URL. The paths that need quorum are requested last, because they may block until
        the shared timeout expires. The result includes the server's certificate even if the certificate failed
        verification.
        """

    def v2_paths(self, url: str, *, deadline: float) -> ProbeResult[tuple[str, ...]]:
        """Return the first few top-level paths that have keys in the v2 API. This does not need quorum.

        The path is `/` if the keys are too many or need a password. etcd does not list keys whose names start with `_`.
        """

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> ProbeResult[Certificate]:
        """Return the certificate presented on a TLS port, even if it fails verification.

        The certificate is labeled with `role`. Returns an `etcd.tls` failure if the server does not use TLS or rejects
        the client before presenting a certificate. `http://` URLs are not probed.
        """

    def addresses(self, url: str) -> tuple[str, ...]:
        """Resolve the URL's host to IP addresses, or return an empty tuple if it does not resolve."""

    def local_certificates(self) -> ProbeResult[tuple[Certificate, ...]]:
        """Return the client certificate and all certificates in the CA file, if they are configured."""


class KeyHistory(Protocol):
    """The MVCC history of a database copy or a live member.

    The history consists of the state at `compact_revision` and every later change up to `revision`.
    """

    @property
    def compact_revision(self) -> int: ...

    @property
    def revision(self) -> int: ...

    def changes(self) -> Iterator[KeyVersion]:
        """Yield every change since the last compaction, newest first. Kubernetes events may be omitted."""

    def keys(self) -> Iterator[bytes]:
        """Yield the keys that currently exist."""

    def versions_at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Return each key as of its requested revision, omitting keys that did not exist at that revision.

        Raises RevisionUnavailable if a revision was compacted.
        """


class DatabaseHistory(KeyHistory, Protocol):
    """A `KeyHistory` backed by a database copy. It can also scan all live records."""

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield each live key with its raw record (see `KeyVersion.parse`), most recently modified first."""

    def range_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        """Yield the keys in a range as of an uncompacted revision, in any order."""

    def is_complete_at(self, revision: int) -> bool:
        """Return whether the state of every key at this revision is known."""


class HistoryConnector(Protocol):
    """Reads a cluster's recent, uncompacted history from its members."""

    @property
    def endpoints(self) -> Sequence[str]: ...

    def history(self, endpoint: str, *, deadline: float) -> AbstractContextManager[KeyHistory]:
        """Open a member's key history up to its current revision.

        `deadline` is a per-request timeout. This call and later reads raise the same errors as `EtcdMember`.
        """


class ReceivedChanges(NamedTuple):
    """A batch of complete, consecutive revisions from a watch.

    `revisions[i]` contains the events of revision `first + i`. `leases` contains the lease IDs used by the puts.
    """

    first: int
    revisions: list[list[bytes]]
    leases: set[int]

    @property
    def last(self) -> int:
        return self.first + len(self.revisions) - 1


@dataclass(frozen=True, slots=True)
class ClusterPosition:
    """The cluster's revision and Raft position, as reported by the member that serves the watch."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int
    raft_index: int
    etcd_version: str


class ChangeFeed(Protocol):
    """An open watch on all keys.

    The feed yields complete revisions in order and without gaps. A transaction is one revision with several events. The
    watch requires the member to have a leader, so that a network partition causes an error and is not mistaken for an
    idle cluster. Only one thread may iterate over the feed, but the other methods are thread-safe.

    Iteration continues until one of these exceptions is raised:

    - Cancelled, after `cancel` is called.
    - RevisionUnavailable, with the reason `compacted`, `future` (the cluster was restored to an earlier revision) or
      `missing` (the revision in `context["revision"]` was skipped).
    - Any other error that `EtcdMember` raises.
    """

    @property
    def endpoint(self) -> str: ...

    @property
    def initial_position(self) -> ClusterPosition:
        """The revision and Raft state before the watch was opened."""

    def __iter__(self) -> Iterator[ReceivedChanges]: ...

    def position(self, *, deadline: float) -> ClusterPosition:
        """Return the cluster's current revision and Raft position, using a linearizable read.

        Once the feed reaches the returned revision, it has delivered every write made before this call. Raises the same
        errors as `EtcdMember.read`.
        """

    def granted_seconds(self, lease_id: int, *, deadline: float) -> int:
        """Return a lease's original TTL, or 0 if the lease no longer exists.

        Raises the same errors as `EtcdMember.status`.
        """

    def cancel(self) -> None:
        """Stop the iteration, even if it is waiting for events. Safe to call twice."""


class ChangeFeeds(Protocol):
    def open_feed(self, endpoint: str, *, since: int | None, deadline: float) -> AbstractContextManager[ChangeFeed]:
        """Open a change feed starting at revision `since` (inclusive), or at the next revision if it is None.

        Events at the compaction revision may be missing. `deadline` applies only to opening the feed.

        Raises AccessDenied if the user cannot read all keys, and EtcdError with the reason `learner` if the member is a
        learner. See `ChangeFeed` for other errors.
        """
