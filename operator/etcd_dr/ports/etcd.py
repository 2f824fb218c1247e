"""etcd's members, one at a time: what is asked of them, what changes a cluster, and what they show outside gRPC.

- `deadline` is seconds for the whole call. No answer is asked for twice: the caller decides. Only a connection that
  fails before anything was answered is followed by another one, since an address may lead to several members.
- All methods may be called from several threads.
- What changes a cluster has a Protocol of its own, so that reading never can.
- Changes come as the bytes of `mvccpb.Event` that etcd sent, without what the key had before. Take them at once: what
  is not taken waits in the member's memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import TracebackType
from typing import NamedTuple, Protocol, Self

from etcd_dr.domain.cluster import Alarm, KeyCount, Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv, KeyVersion
from etcd_dr.domain.members.observation import Answer, Certificate, CertificateRole, HttpProbe
from etcd_dr.domain.nodes.surroundings import LoginInUse


class EtcdLogin(Protocol):
    """The password is read when it is needed, and never leaves this object in clear."""

    @property
    def in_use(self) -> LoginInUse: ...

    def fits(self, stored: bytes) -> bool:
        """Whether the configured password is the one of this hash. Raises ConfigError where it cannot be read."""

    def hashed(self) -> bytes:
        """Return a new hash of the configured password, as etcd keeps it: 60 bytes. Raises ConfigError."""


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A piece of the stream. `remaining_bytes` is what etcd announces as still to come *after* this piece, the
    32-byte trailer not counted (maintenance.go, Snapshot); None where the source cannot say."""

    blob: bytes
    remaining_bytes: int | None


class SnapshotStream(Protocol):
    """An open stream. It pins a read transaction on the member: leave it quickly, and always leave it.

    - The member is first asked when the iteration begins; it is iterated once.
    - Iteration yields chunks in order, raises the port's errors (never the library's), and ends when the server ends.
    - A wait for one message longer than the stall deadline raises MemberTimeout. Only our own waiting counts: a
      consumer may keep a chunk as long as it likes.
    - A total longer than the total deadline raises MemberTimeout too, and there all time counts, the
      consumer's as well.
    - It does *not* judge the content: counting, the trailer and empty messages are the pipeline's matter, because they
      are the same for every source.
    - Leaving the context cancels the stream; safe at any point and from the iterating thread. Iterating after that
      raises Cancelled.
    - `cancel` may be called from another thread, at any time; iteration then raises Cancelled, even out of a wait.
    """

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def __iter__(self) -> Iterator[SnapshotChunk]: ...

    def cancel(self) -> None: ...


class EtcdMember(Protocol):
    """A connection to one member. Where its address leads to several, `status` says which one it is now.

    - A member that does not answer in time raises MemberTimeout. Every lower-level error is translated, also inside
      stream iteration: MemberUnreachable, MemberTimeout, AccessDenied, TlsRefused, RevisionUnavailable, StreamBroken,
      or EtcdError where nothing fits better. `subject` is the endpoint.
    - Where one class has several causes, `context["reason"]` tells them apart. MemberTimeout: `deadline`, `stalled` (a
      stream), `silent` (the connection), `no-quorum` (the member itself gave up waiting), `leader-changed` (an election
      ended meanwhile: the next try is answered). RevisionUnavailable: `compacted`, `future`. TlsRefused: which
      certificate is at fault and how (`authority`, `name`, `expired`, `client-expired`, ...). EtcdError: `learner` (see
      below), `corrupt` (a CORRUPT alarm blocks the member), `closed` (by `close`), ...
    - A learner serves `status`, a local `read` and, from etcd 3.5, `snapshot`. It refuses everything else: EtcdError
      with the reason `learner` (etcd: interceptor.go).
    - Without quorum a member serves `status`, local `read` and `member_list`, `hash_kv` and `snapshot`. With
      authentication on, only to a client certificate that names the user: a password is checked through quorum.
    - A failed connection may be examined before the error is raised, for up to half a second past the deadline.
    """

    @property
    def endpoint(self) -> str:
        """The client URL as configured, for errors and reports."""

    def pin(self, member_id: int | None) -> None:
        """Send all later requests to this member only, even if the endpoint is a load balancer or the connection breaks.

        Call this before any request that is meant for a specific member. It does no I/O. If the endpoint leads only to
        other members, requests are not sent and raise MemberUnreachable with the reason `wrong-member`. If it is a gRPC
        proxy, they raise EtcdError with the reason `proxy`. None removes the restriction.
        """

    def status(self, *, deadline: float) -> MemberStatus:
        """Return the member's own status. Works without quorum and on learners."""

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        """Return the members in order of id; with `linearizable` through quorum (etcd 3.5+; 3.4 always answers
        locally, whatever is asked). Raises EtcdError with the reason `proxy` if a gRPC proxy lists itself instead."""

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        """Return all active alarms of the cluster. Needs quorum: without it, MemberTimeout."""

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        """Return the member's hash at `revision` (0: current) with the compact revision it was taken at.

        It blocks reads and writes of that member while it runs (1-4 s per GB): ask followers, and rarely.
        Raises RevisionUnavailable when the revision is compacted or in the future.
        """

    def read(self, *, linearizable: bool, deadline: float) -> int:
        """Read one (absent) key and return the revision seen. Linearizable is the true test of quorum.

        AccessDenied from a linearizable read still means that there is one: etcd asks the quorum first and checks the
        user's rights after that (v3_server.go, Range). The key is `health`, which etcdctl reads for the same purpose.
        """

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        """Return how many live keys begin with `prefix` (none: all keys), through quorum.

        Only the number travels, but etcd walks its index over all of them: half a second per million keys, during
        which writes to this member wait (docs/concepts/resource-usage.md). The role needs read access to the whole range: else
        AccessDenied.
        """

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        """Return the first live key that is not before `since`, through quorum; None: there is none.

        etcd walks its index over all that follow, as for `count_keys`, and asks the role for the same.
        """

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        """Return a snapshot stream; see SnapshotStream. Nothing is asked of the member before it is iterated.

        `stall_deadline` is the longest wait for one message, `total_deadline` runs from this call; both are seconds.
        """

    def close(self) -> None:
        """Release the connection. Safe to call twice."""


class EtcdConnector(Protocol):
    """Makes member connections with the configured TLS material and credentials.

    Certificates are read afresh for each connection, so that rotated files are picked up.
    """

    def connect(self, endpoint: str) -> EtcdMember:
        """Return a connection for one client URL without waiting for it; the caller closes it.

        Raises ConfigError when the URL is none, or a certificate, key or password file cannot be used. A client
        certificate that has expired is no such error: the member judges it, and its refusal (TlsRefused) names it.
        """

    @property
    def endpoints(self) -> Sequence[str]:
        """The configured client URLs, in the configured order."""


class EtcdAdmin(Protocol):
    """A connection to exactly one member, with the rights to change the cluster. Errors are as in EtcdMember.

    All calls need quorum, except `defragment` and the local reads `count_keys` and `sample_keys`.
    """

    @property
    def endpoint(self) -> str: ...

    def pin(self, member_id: int | None) -> None:
        """Send all later requests to this member only. See `EtcdMember.pin`."""

    def add_learner(self, peer_urls: Sequence[str], *, deadline: float) -> Member:
        """Add a learner (etcd 3.4+) and return it; its name is empty until it starts.

        Raises EtcdError with `reason` `exists` where a member has one of these URLs, `too-many-learners` where one is
        there already (etcd allows one by default), `unhealthy`, or `id-removed` where a member with these URLs was
        added and removed within this second: etcd makes the id of URLs and the second, and takes no removed id
        (etcd: membership/member.go, computeMemberId). The next second has another one.
        """

    def promote(self, member_id: int, *, deadline: float) -> None:
        """Let a learner vote. Raises EtcdError with `reason` `not-ready` while it lags behind its leader, `not-learner`
        where it votes already, `not-found`."""

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        """Remove a member. Raises EtcdError with `reason` `not-found`, or `unhealthy` where etcd refuses because
        too few started members would be left."""

    def update_member(self, member_id: int, peer_urls: Sequence[str], *, deadline: float) -> None:
        """Tell all members under which URLs this one is found from now on. Raises EtcdError with `reason` `not-found`,
        or `exists` where another one has such a URL."""

    def disarm(self, alarm: Alarm, *, deadline: float) -> None:
        """Disarm one alarm; one that is not raised is success."""

    def compact(self, revision: int, *, deadline: float) -> None:
        """Forget history below `revision` and wait until it is done on this member; compacted already is success."""

    def defragment(self, *, deadline: float) -> None:
        """Rewrite this member's database; it answers nothing meanwhile."""

    def put(self, key: bytes, value: bytes, *, deadline: float) -> int:
        """Write one key through quorum and return its revision.

        Raises EtcdError with `reason` `no-space` while a NOSPACE alarm is raised.
        """

    def get(self, key: bytes, *, deadline: float) -> bytes | None:
        """Read one key through quorum."""

    def delete(self, key: bytes, *, deadline: float) -> None:
        """Delete one key; missing is success."""

    def delete_unchanged(self, key: bytes, revision: int, *, deadline: float) -> bool:
        """Delete a key that was last written at this revision; False: it was written since, or is not there."""

    def count_keys(self, *, revision: int = 0, deadline: float) -> int:
        """Return how many keys there are, read locally, at `revision` (0: now)."""

    def sample_keys(self, keys: Sequence[bytes], *, revision: int = 0, deadline: float) -> dict[bytes, bytes]:
        """Return the serialised mvccpb.KeyValue of each of these keys that exists, read locally, at
        `revision` (0: now).

        `deadline` is for all of them.
        """

    def close(self) -> None: ...


class AdminConnector(EtcdConnector, Protocol):
    """Also makes connections that may change the cluster."""

    def administer(self, endpoint: str) -> EtcdAdmin: ...


class MemberProbe(Protocol):
    """Asks one member at a time for its HTTP pages, its clock, and the certificates that it and we show.

    - Nothing here raises an EtcdDrError: a member that cannot be asked is the answer. Failures carry the codes of
      errors.py (`etcd.unreachable`, `etcd.timeout`, `etcd.tls`, `config`), `http.<status>` for a page that is refused
      or not there, and `http.malformed` for one that cannot be understood.
    - A name lookup is beyond control and may take longer than the deadline: callers that must go on do not wait for it.
    - Files of certificates are read afresh each time, since they rotate.
    """

    def visit(self, url: str, *, deadline: float) -> HttpProbe:
        """Ask a client or metrics URL for /livez, /metrics, /debug/vars, /version, /health and
        /readyz, over one connection.

        The pages that need quorum come last, so that without it the others still answer in time. The certificate is
        the server's, and is returned even when it was not accepted.
        """

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> Answer[Certificate]:
        """Return the certificate that a TLS port shows, accepted or not; `role` is what it will be labelled as.

        A port without TLS, or that shows no certificate before it has accepted ours, is a failure `etcd.tls`; an
        `http://` URL is not asked.
        """

    def addresses(self, url: str) -> tuple[str, ...]:
        """Return the IP addresses that the host of an endpoint leads to from here; nothing where there are none."""

    def own_certificates(self) -> Answer[tuple[Certificate, ...]]:
        """Return our client certificate and every authority in our CA file; empty where none is configured."""


class KeyHistory(Protocol):
    """The versions of keys that a copy of the database, or a live member, still has.

    That is every change since `compact_revision`, and the state at it. `revision` is the last one that is known here.
    """

    @property
    def compact_revision(self) -> int: ...

    @property
    def revision(self) -> int: ...

    def changes(self) -> Iterator[KeyVersion]:
        """Yield every change since the compaction, the newest first. Events of Kubernetes may be left out."""

    def keys(self) -> Iterator[bytes]:
        """Yield the keys that are alive."""

    def at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Return each of these keys as it was at a revision of its own; what was not alive then is left out.

        Raises RevisionUnavailable where that was compacted.
        """


class DatabaseHistory(KeyHistory, Protocol):
    """The same of a copied database, whose living records can be read in one go."""

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield each key that is alive with its record (`KeyVersion.parse`), the one that was written last first."""


class HistoryConnector(Protocol):
    """Reads the last minutes of a cluster from its members."""

    @property
    def endpoints(self) -> Sequence[str]: ...

    def history(self, endpoint: str, *, deadline: float) -> AbstractContextManager[KeyHistory]:
        """Lend what one member still has, as of now. `deadline` is seconds for each call.

        Raises as EtcdMember does, also inside.
        """


class ReceivedChanges(NamedTuple):
    """Complete revisions: `revisions[0]` are the events of revision `first`, and so on. `leases`: ids
    that puts among them name."""

    first: int
    revisions: list[list[bytes]]
    leases: set[int]

    @property
    def last(self) -> int:
        return self.first + len(self.revisions) - 1


@dataclass(frozen=True, slots=True)
class ClusterPosition:
    """How far a cluster had come when it was asked, through the member that sends the changes."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int
    raft_index: int
    etcd_version: str


class ChangeFeed(Protocol):
    """An open watch of all keys. One thread iterates it; everything else may be called from any thread.

    Complete revisions come, in order and without a hole; a transaction is one revision with several events. A leader is
    asked for: a member that is cut off from the others ends the watch, and never passes for a quiet one.

    Iteration ends with an error alone: RevisionUnavailable with the reason `compacted`, `future` (the cluster has not
    come as far: it was restored) or `missing` (a revision did not come; `context["revision"]`); Cancelled after
    `cancel`; and those of `EtcdMember`.
    """

    @property
    def endpoint(self) -> str: ...

    @property
    def opened(self) -> ClusterPosition:
        """How far the cluster had come before the watch was opened: revisions up to there were written before."""

    def __iter__(self) -> Iterator[ReceivedChanges]: ...

    def position(self, *, deadline: float) -> ClusterPosition:
        """Ask how far the cluster has come, through its quorum. Once that revision was received, everything has been
        that was written before this was called. Raises as `EtcdMember.read`."""

    def granted_seconds(self, lease_id: int, *, deadline: float) -> int:
        """Return for how long a lease was granted; 0: it is gone. Raises as `EtcdMember.status`."""

    def cancel(self) -> None:
        """End the iteration, out of a wait as well. Safe to call twice."""


class ChangeFeeds(Protocol):
    """Opens feeds, with the configured certificates and credentials."""

    def follow(self, endpoint: str, *, since: int | None, deadline: float) -> AbstractContextManager[ChangeFeed]:
        """Open a feed at one member, from the revision `since` on, itself included; None: from the next one on.

        Where `since` itself was the last to be compacted, some of its events may be missing, or all. `deadline` is
        seconds until it is open. Raises as `ChangeFeed` does, AccessDenied where the user may not read all keys, and
        EtcdError with the reason `learner`: a learner serves no watch.
        """
