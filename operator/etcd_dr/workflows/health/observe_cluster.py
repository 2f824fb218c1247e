"""Look at every member at once, and return what was seen as one observation, whatever hangs or fails.

1. Every configured endpoint is probed, side by side; the first member lists start the look at the peer ports.
2. When identities are known or the deadline is over: the same for listed members that did not answer and that no
   configured endpoint leads to.
3. What was answered by the deadline is the observation; what was not is a failure in it.

- The whole takes one deadline, a second one only where step 2 finds a member to ask, and a short grace for the threads.
- The questions to one endpoint go in three lanes, so that what hangs without quorum does not hold up the rest. A
  question under way when the time is over is a failure `etcd.timeout`.
- HashKV is never asked for: it stops a member's reads and writes while it runs.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import Any, TypeVar
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Member, MemberList
from etcd_dr.domain.members.cluster_view import ClusterView, ListedMember, is_loopback, same_place
from etcd_dr.domain.members.observation import (
    NOT_ASKED,
    Answer,
    Certificate,
    CertificateRole,
    EndpointObservation,
    HttpProbe,
    Observation,
    PeerCertificate,
)
from etcd_dr.errors import EtcdDrError, Failure, MemberTimeout
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember, MemberProbe
from etcd_dr.workflows.health.observe_members import read_with_quorum

_LEAST_SECONDS = 0.1
_GRACE_SECONDS = 0.7  # an adapter may look for the cause of a silence for half a second more
_MAX_UNCONFIGURED = 16  # a member list is another party's word
_MAX_PEER_URLS = 32  # likewise: no cluster has that many peers
_QUESTIONS = {
    "identity": ("status", "members", "status_again"),
    "quorum": ("quorum_read", "alarms"),
}

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Lane:
    """One set of questions under way. `was_refused`: an earlier one of this name still hangs."""

    name: str
    was_refused: bool = False
    done: threading.Event = field(default_factory=threading.Event)

    @property
    def is_done(self) -> bool:
        return self.done.is_set()


class Lanes:
    """Asks several things side by side, and never waits for one that hangs; safe to use from several threads.

    - A lane is a daemon thread that asks its questions one after the other and notes each answer at once, so what was
      answered before it hung is kept. Daemon: a lookup that hangs for a minute must not hold up the end of the process.
    - While a lane hangs, no second one of the same name is started: at most one thread is lost for each name.
    - `limit` bounds all threads together; beyond it a lane is refused, as if it hung.
    """

    def __init__(self, clock: Clock, *, limit: int = 128) -> None:
        self._clock = clock
        self._limit = limit
        self._running: set[str] = set()
        self._lock = threading.Lock()

    def start(self, name: str, ask: Callable[[], None]) -> Lane:
        """Begin to ask. `ask` notes its answers itself and translates its own errors."""
        with self._lock:
            if name in self._running or len(self._running) >= self._limit:
                lane = Lane(name, was_refused=True)
                lane.done.set()
                return lane
            lane = Lane(name)
            threading.Thread(target=self._run, args=(lane, ask), name=f"lane {name}", daemon=True).start()
            self._running.add(name)  # last: where no thread is to be had, the name must not count as hanging
        return lane

    def wait(self, lanes: Iterable[Lane], *, until: float) -> None:
        """Wait until all are done or the monotonic clock says `until`."""
        for lane in lanes:
            lane.done.wait(max(0.0, until - self._clock.monotonic()))

    def _run(self, lane: Lane, ask: Callable[[], None]) -> None:
        try:
            ask()
        finally:
            with self._lock:
                self._running.discard(lane.name)
            lane.done.set()


def _silence(deadline: float) -> Failure:
    return Failure.of(MemberTimeout(f"no response within {deadline:g} s"))


@dataclass(slots=True)
class _EndpointProbe:
    """One endpoint and its answers. Lanes write, any thread reads; `close` ends what still waits.

    The lane *identity* asks for status, member list, and status again. After a status that fails it only looks up where
    the host's name leads to, which tells whose endpoint it is. *quorum* makes a linearizable read, then asks for
    alarms. *http* gets pages, clock and certificate. Each lane has the whole deadline for itself.
    """

    observer: ClusterObserver
    endpoint: str
    is_configured: bool
    deadline: float
    lanes: dict[str, Lane] = field(default_factory=dict)
    _answers: dict[str, Answer[Any]] = field(default_factory=dict)
    _http: HttpProbe = field(default_factory=HttpProbe)
    _addresses: tuple[str, ...] = ()
    _member: EtcdMember | None = None

    def begin(self, *, on_list: Callable[[MemberList], None]) -> None:
        """Start the lanes. `on_list` is called, in a lane's thread, with the member list."""
        try:
            member = self._member = self.observer.connector.connect(self.endpoint)
        except EtcdDrError as error:
            self._answers["status"] = Answer.failed(Failure.of(error))
        else:
            self._start("identity", lambda: self._identify(member, on_list))
            self._start("quorum", lambda: self._test_quorum(member))
        if self.observer.probe is not None:
            self._start("http", partial(self._visit, self.observer.probe))

    def so_far(self) -> EndpointObservation:
        """Return the answers there are; the question that each unfinished lane waits for failed."""
        answers = dict(self._answers)
        for name, questions in _QUESTIONS.items():
            missing = next((q for q in questions if q not in answers), None)
            if self._hangs(name) and missing is not None:
                answers[missing] = Answer.failed(_silence(self.deadline))
        http = self._http
        if self._hangs("http"):
            http = replace(http, health=Answer.failed(_silence(self.deadline)))
        seen = EndpointObservation(
            self.endpoint,
            self.is_configured,
            http=http,
            addresses=self._addresses,
            **answers,  # type: ignore[arg-type]  # only questions are in it
        )
        return seen.of_one_member()

    def close(self) -> None:
        """Close the connection; a call that still hangs on it is cut short. Safe to call twice."""
        if self._member is not None:
            self._member.close()

    def _start(self, name: str, ask: Callable[[], None]) -> None:
        self.lanes[name] = self.observer.lanes.start(f"{name} {self.endpoint}", ask)

    def _hangs(self, name: str) -> bool:
        lane = self.lanes.get(name)
        return lane is not None and (lane.was_refused or not lane.is_done)

    def _identify(self, member: EtcdMember, on_list: Callable[[MemberList], None]) -> None:
        ends = self.observer.clock.monotonic() + self.deadline
        if not self._note("status", lambda: member.status(deadline=self.deadline)).is_known:
            self._addresses = self.observer.probe.addresses(self.endpoint) if self.observer.probe is not None else ()
            return
        members = self._note("members", lambda: member.member_list(linearizable=False, deadline=self._left(ends)))
        if members.value is not None:
            on_list(members.value)
        self._note("status_again", lambda: member.status(deadline=self._left(ends)))

    def _test_quorum(self, member: EtcdMember) -> None:
        ends = self.observer.clock.monotonic() + self.deadline
        left = self.deadline
        if self.observer.options.connects_slowly:
            with suppress(EtcdDrError):  # the read says the same
                member.status(deadline=self.deadline)
            left = self._left(ends)
        self._note("quorum_read", lambda: read_with_quorum(member, deadline=left))
        if self.observer.clock.monotonic() < ends:
            self._note("alarms", lambda: member.alarms(deadline=self._left(ends)))

    def _visit(self, probe: MemberProbe) -> None:
        page_url = self.observer.options.http_urls.get(self.endpoint)
        seen = probe.visit(page_url or self.endpoint, deadline=self.deadline)
        if page_url is not None:
            shown = probe.certificate(self.endpoint, role=CertificateRole.SERVER, deadline=self.deadline)
            seen = replace(seen, certificate=shown)
        self._http = seen

    def _note(self, question: str, ask: Callable[[], T]) -> Answer[T]:
        begun = self.observer.clock.monotonic()
        try:
            answer = Answer(ask(), seconds=self.observer.clock.monotonic() - begun)
        except EtcdDrError as error:
            answer = Answer.failed(Failure.of(error), seconds=self.observer.clock.monotonic() - begun)
        self._answers[question] = answer
        return answer

    def _left(self, ends: float) -> float:
        return max(_LEAST_SECONDS, ends - self.observer.clock.monotonic())


@dataclass(slots=True)
class _PeerProbe:
    """Looks at the certificate behind each peer URL of a cluster, once each, from the first member list on.

    `add` may be called by several threads, with lists that overlap.
    """

    probe: MemberProbe
    runner: Lanes
    deadline: float
    taken_at: datetime
    _members: dict[str, int] = field(default_factory=dict)
    _lanes: list[Lane] = field(default_factory=list)
    _shown: dict[str, Answer[Certificate]] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, members: MemberList) -> None:
        """Start to look at the TLS peer URLs that no earlier list had."""
        with self._lock:
            for member in members.members:
                for url in member.peer_urls:
                    is_new = url.startswith("https://") and url not in self._members
                    if is_new and len(self._members) < _MAX_PEER_URLS:
                        self._members[url] = member.id
                        self._lanes.append(self.runner.start(f"peer {url}", partial(self._look, url)))

    def _look(self, url: str) -> None:
        self._shown[url] = self.probe.certificate(url, role=CertificateRole.PEER, deadline=self.deadline)

    def lanes(self) -> tuple[Lane, ...]:
        with self._lock:
            return tuple(self._lanes)

    def so_far(self) -> tuple[PeerCertificate, ...]:
        """Return what was shown; a port that has not answered failed with `etcd.timeout`."""
        silence: Answer[Certificate] = Answer.failed(_silence(self.deadline))
        with self._lock:
            return tuple(
                PeerCertificate(member_id, url, self._shown.get(url, silence), self.taken_at)
                for url, member_id in self._members.items()
            )


@dataclass(frozen=True, slots=True)
class ObserveOptions:
    """How a round is made. `deadline_seconds` is for each member.

    `asks_unconfigured`: listed members without a configured endpoint are asked at their own client URLs, where these
    can be reached from here. `http_urls` maps an endpoint to the URL that serves its pages, where etcd has
    --listen-metrics-urls or --listen-client-http-urls. `total_seconds` is for all members: those that are found late
    have what is left of it; None: as long as the others. `connects_slowly`: the time that a connection takes is not
    the member's, and is kept out of that of its read.
    """

    deadline_seconds: float = 3.0
    total_seconds: float | None = None
    asks_unconfigured: bool = True
    connects_slowly: bool = False
    http_urls: Mapping[str, str] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ClusterObserver:
    """Makes observations of one cluster; keeps nothing between them but the lanes that still hang.

    `probe` None: no pages, clocks and certificates. `clock` is what observations are dated by.
    """

    connector: EtcdConnector
    probe: MemberProbe | None
    _: KW_ONLY
    clock: Clock
    options: ObserveOptions = field(default_factory=ObserveOptions)
    lanes: Lanes = field(init=False)

    def __post_init__(self) -> None:
        self.lanes = Lanes(self.clock)

    def observe(self, *, looks_at_peers: bool = True) -> Observation:
        """Return one observation. Raises nothing: every failure is a value in it."""
        taken_at = self.clock.now()
        begun = self.clock.monotonic()
        own = self.probe.own_certificates() if self.probe else NOT_ASKED
        deadline = self.options.deadline_seconds
        peers = _PeerProbe(self.probe, self.lanes, deadline, taken_at) if self.probe and looks_at_peers else None
        probes: list[_EndpointProbe] = []
        try:
            probes += self._begin(self.connector.endpoints, peers, is_configured=True, deadline=deadline)
            identities = [probe.lanes["identity"] for probe in probes if "identity" in probe.lanes]
            self.lanes.wait(identities, until=begun + deadline + _GRACE_SECONDS)
            listed = self._unconfigured(Observation(taken_at, tuple(probe.so_far() for probe in probes)))
            until, now = begun + deadline, self.clock.monotonic()
            left = min(deadline, begun + (self.options.total_seconds or math.inf) - now)
            if listed and left > _LEAST_SECONDS:
                until = now + left
                probes += self._begin(listed, peers, is_configured=False, deadline=left)
            lanes = [lane for probe in probes for lane in probe.lanes.values()]
            self.lanes.wait([*lanes, *(peers.lanes() if peers else ())], until=until + _GRACE_SECONDS)
            endpoints = tuple(probe.so_far() for probe in probes)
        finally:
            for probe in probes:
                probe.close()
        return Observation(
            taken_at=taken_at,
            endpoints=endpoints,
            seconds=self.clock.monotonic() - begun,
            peer_certificates=peers.so_far() if peers else (),
            own_certificates=own,
        )

    def _begin(
        self, endpoints: Sequence[str], peers: _PeerProbe | None, *, is_configured: bool, deadline: float
    ) -> list[_EndpointProbe]:
        probes = [_EndpointProbe(self, endpoint, is_configured, deadline) for endpoint in endpoints]
        for probe in probes:
            probe.begin(on_list=peers.add if peers is not None else lambda _: None)
        return probes

    def _unconfigured(self, seen: Observation) -> list[str]:
        """Return one reachable client URL for each listed member that no endpoint leads to, other than a gRPC proxy."""
        if not self.options.asks_unconfigured:
            return []
        asked = [e.endpoint for e in seen.endpoints]
        listed = ClusterView.of(seen).listed
        indirect = [row for row in listed if row.seen is None or row.seen.is_proxy]
        unseen = [row for row in indirect if not row.is_out_of_reach and not _was_tried(row)]
        urls = [reachable_url(row.member, asked) for row in unseen]
        return [url for url in urls if url is not None][:_MAX_UNCONFIGURED]


def _was_tried(row: ListedMember) -> bool:
    """Whether a URL of its own was asked: under another name, a certificate that does not fit may be
    all that is wrong."""
    return any(same_place(tried.endpoint, url) for tried in row.tried for url in row.member.client_urls)


def reachable_url(member: Member, asked: Sequence[str]) -> str | None:
    """Return the member's first client URL that can mean the same host from here, or None.

    A loopback address means another host unless we ask for one ourselves; an unspecified one means none.
    """
    are_local = any(is_loopback(url) for url in asked)
    for url in member.client_urls:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or parts.hostname in (None, "0.0.0.0", "::"):  # noqa: S104 - compared, not bound
            continue
        if (are_local or not is_loopback(url)) and not any(same_place(url, other) for other in asked):
            return url
    return None
