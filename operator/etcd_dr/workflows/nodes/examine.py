"""Look at nodes side by side, for the doctor, and at etcd itself meanwhile.

- Nothing is changed anywhere. A look ends when all was answered, or shortly after the deadline; what still hangs is a
  failure then, and what was said before counts.
- etcd is asked by a health round, as members are everywhere, and a second time where the first look found what only
  two can tell and the deadline leaves room for it. A round that has not come when the time is over is missing, and
  keeps nothing waiting.
- Over a shell a node is one lane. Of a Talos node each question is asked by itself, so that one that hangs silences
  no other. They are named as the fields of `TalosReport`, which takes the answers; a recovery asks some of them
  (workflows/recovery/talos_steps.py).
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, fields, replace
from functools import partial
from threading import Event
from typing import Any

from etcd_dr.config.connections import NodeSection
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.findings.evaluation import evaluate, wants_second_look, with_round
from etcd_dr.domain.health.findings.rule import ClusterRound
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.cluster_view import listed_alarms, place_of
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, KubernetesStatus, Observation
from etcd_dr.domain.nodes import talos
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import TalosReport
from etcd_dr.domain.text import host_and_port
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    Failure,
    MemberTimeout,
    MemberUnreachable,
    NodeUnreachable,
    TlsRefused,
    UsageError,
)
from etcd_dr.ports.context import Clock, Pause
from etcd_dr.ports.control_plane import ExaminedNode, PortProbe, TalosFleet, TalosNode
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from etcd_dr.workflows.health.check_health import until_second_look
from etcd_dr.workflows.health.observe_cluster import Lane, Lanes

Question = Callable[[TalosNode, float], Any]
"""Takes the node and the seconds that are left. Raises as the calls of TalosNode do."""
_GRACE_SECONDS = 0.7
_CLOSE_SECONDS = 1.0
_LOG_LINES = 400
_OF_A_CALL = re.compile(r"(\d{4}/\S+ \S+ )?machined[ /]")
_FIRST_SHARE = 0.25  # of the deadline: how long the others wait for the first questions
_CONNECTING_SHARE = 0.1  # of the deadline: how long etcd's members wait for all connections
_LATE_SHARE = 0.2  # of the deadline: how much later the health round may end
_API_SERVER = 6443
_TRUSTD = 50001
_NO_CONNECTION = (MemberUnreachable.code, TlsRefused.code)
_MOST_WORKERS = 32
_IN_TROUBLE = ("etcd_log", "machined_log")
_OF_ETCD = ("status", "members", "quorum_read", "alarms")
_QUESTIONS = tuple(each.name for each in fields(TalosReport) if each.name not in ("address", *_OF_ETCD))
_LANES_OF_A_NODE = 64


def choose_named(known: Sequence[NodeSection], words: Collection[str]) -> list[str]:
    """Return the names of the nodes that are named, by name or address. Raises UsageError for one that is not known."""
    addresses = {node.name: node.address or node.name for node in known}
    unknown = [word for word in words if word not in addresses and word not in addresses.values()]
    if unknown:
        raise UsageError(
            "the node is not in the configuration",
            subject=unknown[0][:80],
            next_step=f"Specify one of the configured nodes: {', '.join(addresses)}",
        )
    return [name for name, address in addresses.items() if {name, address} & set(words)]


def choose_silent(
    known: Sequence[NodeSection], *, endpoints: Collection[str], names: Collection[str | None]
) -> list[str]:
    """Return the names of the nodes of members that do not answer; none where no name or address tells."""
    hosts = {place_of(endpoint)[0] for endpoint in endpoints}
    return [node.name for node in known if node.name in names or node.address in hosts]


@dataclass(frozen=True, slots=True)
class EtcdLook:
    """How etcd itself is asked. `observe` takes a few seconds at most and raises nothing.

    `pause` None: it is looked at once, whatever the first look finds.
    """

    observe: Callable[[], Observation]
    thresholds: Thresholds = field(default_factory=Thresholds)
    pause: Pause | None = None


@dataclass(frozen=True, slots=True)
class EtcdRounds:
    """The rounds of one look. One thread asks; `judged` may be called from another one at any time.

    `first_is_over` is set when the first round is: until then whatever else is asked would make members look slow.
    """

    look: EtcdLook
    clock: Clock
    platform: str
    snapshots: SnapshotFacts | None = None
    first_is_over: Event = field(default_factory=Event)
    _seen: list[Observation] = field(default_factory=list)

    def ask(self, *, until: float) -> None:
        """Make a round, and a second one if it is wanted and the monotonic clock leaves room for it."""
        try:
            self._seen.append(self.look.observe())
        finally:
            self.first_is_over.set()
        seconds = self._seen[0].seconds
        left = until_second_look(seconds)
        has_time = self.clock.monotonic() + left + 1.5 * seconds < until
        cluster = self.judged()
        if self.look.pause and has_time and cluster is not None and wants_second_look(evaluate(cluster)):
            with suppress(Cancelled):
                self.look.pause(left)
                self._seen.append(self.look.observe())

    def judged(self) -> ClusterRound | None:
        """Return the newest round there is, with the earlier one as its history; None where none has come."""
        seen = tuple(self._seen)
        if not seen:
            return None
        return ClusterRound(
            seen[-1],
            history=seen[:-1],
            thresholds=self.look.thresholds,
            snapshots=self.snapshots,
            platform=self.platform,
        )


def examine_hosts(
    nodes: Sequence[ExaminedNode],
    *,
    platform: str,
    clock: Clock,
    deadline: float,
    etcd: EtcdLook | None = None,
    snapshots: SnapshotFacts | None = None,
    reads_logs: bool = False,
) -> HostsObservation:
    """Return what was seen of the nodes, with what a health round finds. `deadline` is seconds for each node.

    `reads_logs`: with what an upgrade would meet in the members' write-ahead logs.
    """
    taken_at = clock.now()
    until = clock.monotonic() + deadline + _GRACE_SECONDS
    found: dict[str, NodeReport] = {}
    rounds = EtcdRounds(etcd, clock, platform, snapshots) if etcd is not None else None

    def examine(node: ExaminedNode) -> None:
        try:
            found[node.name] = node.examine(reads_log=reads_logs, deadline=deadline)
        except EtcdDrError as error:
            found[node.name] = NodeReport(node.name, failure=Failure.of(error))

    lanes = Lanes(clock)
    asked = [lanes.start(f"node {node.name}", partial(examine, node)) for node in nodes]
    if rounds is not None:
        asked.append(lanes.start("etcd", partial(rounds.ask, until=until)))
    try:
        lanes.wait(asked, until=until)
        seen = tuple(found.get(node.name) or _silent(node, deadline) for node in nodes)
        cluster = rounds.judged() if rounds is not None else None
    finally:  # close every connection side by side, and wait for none that hangs
        closing = [lanes.start(f"close {node.name}", node.close) for node in nodes]
        lanes.wait(closing, until=clock.monotonic() + _CLOSE_SECONDS)
    if cluster is None:
        return HostsObservation(taken_at, platform, seen, snapshots=snapshots)
    cluster = replace(cluster, pods=Answer(HostsObservation(taken_at, platform, seen).pods))
    members = cluster.view.members.members if cluster.view.members is not None else ()
    alarms = listed_alarms(cluster.view)
    return HostsObservation(taken_at, platform, seen, members, cluster.quorum, evaluate(cluster), alarms)


def _silent(node: ExaminedNode, deadline: float) -> NodeReport:
    return NodeReport(node.name, failure=Failure(NodeUnreachable.code, f"no response within {deadline:g} s"))


def _resource(kind: talos.ResourceKind, resource_id: str) -> Question:
    def ask(node: TalosNode, left: float) -> Any:
        found = node.resource(kind, resource_id, deadline=left)
        return found.spec if found is not None else None

    return ask


def _resources(kind: talos.ResourceKind) -> Question:
    return lambda node, left: node.resources(kind, deadline=left)


def _pods(kind: talos.ResourceKind) -> Question:
    before_1_3 = replace(kind, namespace="controlplane")
    return lambda node, left: node.resources(kind, deadline=left) or node.resources(before_1_3, deadline=left)


def _log(service: str) -> Question:
    return lambda node, left: node.logs(service, lines=_LOG_LINES, deadline=left)


def _log_of_talos(node: TalosNode, left: float) -> str:
    """Return what Talos says of its own work: few lines, far up among those about calls to its API.

    The dashboard on a machine's console alone makes a hundred calls a minute, and each leaves three lines
    (internal/pkg/dashboard, pkg/grpc/middleware).
    """
    lines = node.logs("machined", lines=-1, deadline=left).splitlines()
    return "\n".join(line for line in lines if not _OF_A_CALL.match(line))


def _data(node: TalosNode, left: float) -> DataState:
    """Return what the data directory holds. Whatever lies in it counts as data: a bootstrap is refused for it."""
    top = node.list_directory(talos.DATA_DIRECTORY, deadline=left)
    if not top:
        return DataState(talos.DATA_DIRECTORY, exists=top is not None)
    wal = node.list_directory(f"{talos.DATA_DIRECTORY}/member/wal", deadline=left) or ()
    snap = node.list_directory(f"{talos.DATA_DIRECTORY}/member/snap", deadline=left) or ()
    database = next((row for row in snap if row.name.rpartition("/")[2] == "db"), None)
    wals = [row for row in wal if row.name.endswith(".wal")]
    rows = [*wals, *([database] if database else [])]
    damage = "" if database is not None else "the database is missing"
    return DataState(
        talos.DATA_DIRECTORY,
        exists=True,
        has_wal=bool(wals),
        database_bytes=database.size_bytes if database else 0,
        damage=damage if wals else "the WAL is missing",
        written_at=max((row.modified_at for row in rows if row.modified_at is not None), default=None),
    )


QUESTIONS: Mapping[str, Question] = {
    "version": lambda node, left: node.version(deadline=left),
    "services": lambda node, left: node.services(deadline=left),
    "machine_type": _resource(talos.MACHINE_TYPE, "machine-type"),
    "machine_status": _resource(talos.MACHINE_STATUS, "machine"),
    "time_status": _resource(talos.TIME_STATUS, "node"),
    "clock": lambda node, left: node.clock_reading(deadline=left),
    "etcd_spec": _resource(talos.ETCD_SPEC, "etcd"),
    "etcd_volume": _resource(talos.VOLUME_STATUSES, talos.ETCD_VOLUME),
    "cluster_members": _resources(talos.CLUSTER_MEMBERS),
    "node_statuses": _resources(talos.NODE_STATUSES),
    "manifests": _resources(talos.MANIFEST_STATUSES),
    "static_pods": _pods(talos.STATIC_PODS),
    "pod_statuses": _pods(talos.STATIC_POD_STATUSES),
    "data_directory": _data,
    "mounts": lambda node, left: node.mounts(deadline=left),
    "etcd_log": _log("etcd"),
    "kubelet_log": _log("kubelet"),
    "machined_log": _log_of_talos,
    "controllers_log": _log("controller-runtime"),
    "members": lambda node, left: node.etcd_members(local=True, deadline=left),
}


def examine_talos(
    fleet: TalosFleet,
    addresses: Sequence[str],
    *,
    probe: PortProbe,
    clock: Clock,
    deadline: float,
    open_api: Callable[[ApiAccess], ApiServer] | None = None,
    roles: tuple[str, ...] = (),
    etcd: EtcdLook | None = None,
    snapshots: SnapshotFacts | None = None,
    is_whole: bool = True,
) -> TalosObservation:
    """Return what all nodes said. `deadline` is seconds for each question; the look takes little longer.

    - The version is asked first. Where no connection comes about, nothing more is asked of that node.
    - How long members take is judged, so their round begins when the connections stand, and the crowd of other
      questions waits for it; neither waits long for a node that hangs.
    - An API server is asked for what only Kubernetes knows, where our role lets Talos issue a kubeconfig (os:admin).
    - Workers that the cluster knows of are not asked anything: only whether their API takes a connection.

    `open_api` None: Kubernetes is not asked. `roles` are what our talosconfig says of us. `etcd` None: members are
    not asked. `is_whole`: the addresses are all that are known. Raises ConfigError.
    """
    lanes = Lanes(clock, limit=_LANES_OF_A_NODE * (len(addresses) + 1))
    until = clock.monotonic() + deadline + _GRACE_SECONDS
    rounds = EtcdRounds(etcd, clock, "talos", snapshots) if etcd is not None else None
    before_the_rest = rounds.first_is_over if rounds is not None else None
    looks = [_NodeLook(fleet.open(address), probe, clock, deadline, lanes, before_the_rest) for address in addresses]
    cluster = _ClusterLook(looks, probe, open_api)

    def ask_members(rounds: EtcdRounds) -> None:
        lanes.wait((look.lanes[0][1] for look in looks), until=until - (1 - _CONNECTING_SHARE) * deadline)
        rounds.ask(until=until)

    try:
        for look in looks:
            look.start()
        asked = [lanes.start("kubernetes", cluster.ask_kubernetes), lanes.start("workers", cluster.find_workers)]
        if rounds is not None:
            asked.append(lanes.start("etcd", partial(ask_members, rounds)))
        lanes.wait((lane for look in looks for _, lane in look.lanes), until=until)
        lanes.wait(asked, until=until)
        if rounds is not None:  # on a busy machine it may be a little late, and without it little is known
            rounds.first_is_over.wait(_LATE_SHARE * deadline)
        nodes = tuple(look.so_far() for look in looks)
        judged = rounds.judged() if rounds is not None else None
        if rounds is not None and judged is None:
            silence = Answer[Any].failed(Failure(MemberTimeout.code, f"no response within {deadline:g} s"))
            nodes = tuple(replace(node, status=silence, members=silence) for node in nodes)
    finally:
        for look in looks:
            look.close_later()
    seen = TalosObservation(
        clock.now(),
        nodes,
        roles,
        is_whole,
        cluster.kubernetes,
        tuple(sorted(cluster.silent_workers)),
        snapshots=snapshots,
    )
    return with_round(seen, judged, evaluate(judged)) if judged is not None else seen


@dataclass(slots=True)
class _NodeLook:
    """One node's questions, each in a lane of its own. Lanes write, `so_far` reads."""

    node: TalosNode
    probe: PortProbe
    clock: Clock
    deadline: float
    runner: Lanes
    before_the_rest: threading.Event | None = None  # set when etcd's members have answered
    lanes: list[tuple[str, Lane]] = field(default_factory=list)
    ends: float = 0.0
    _answers: dict[str, Answer[Any]] = field(default_factory=dict)

    @property
    def host(self) -> str:
        return TalosReport(self.node.address).host

    def start(self) -> None:
        self.ends = self.clock.monotonic() + self.deadline
        self._begin("version", partial(QUESTIONS["version"], self.node))
        self.lanes.append(("", self.runner.start(f"questions {self.node.address}", self._ask_the_rest)))

    def is_reached(self) -> bool:
        """Wait a moment for the first answers; False where there is no connection to this node."""
        until = self.ends - (1 - _FIRST_SHARE) * self.deadline
        for first in (self.lanes[0][1].done, self.before_the_rest):
            if first is not None:
                first.wait(max(0.0, until - self.clock.monotonic()))
        return self._answers.get("version", NOT_ASKED).failure_code not in _NO_CONNECTION

    def left(self) -> float:
        return max(0.1, self.ends - self.clock.monotonic())

    def so_far(self) -> TalosReport:
        """Return the answers there are; a question that still hangs failed, and without a connection every one did."""
        version = self._answers.get("version", NOT_ASKED)
        if version.failure_code in _NO_CONNECTION:
            return TalosReport(self.node.address, **dict.fromkeys(_QUESTIONS, version))
        answers = dict(self._answers)
        silence = Failure(MemberTimeout.code, f"no response within {self.deadline:g} s")
        for question, _ in self.lanes:
            if question:
                answers.setdefault(question, Answer.failed(silence))
        return TalosReport(self.node.address, **answers)

    def close_later(self) -> None:
        """Close the connection without waiting for what hangs on it."""
        threading.Thread(target=self.node.close, name=f"close {self.node.address}", daemon=True).start()

    def _ask_the_rest(self) -> None:
        if not self.is_reached():
            return
        for question, ask in self._questions():
            self._begin(question, ask)

    def _questions(self) -> Iterator[tuple[str, Callable[[float], Any]]]:
        yield "services", self._ask_services
        for question in QUESTIONS:
            if question not in ("version", "services", *_IN_TROUBLE, *_OF_ETCD):
                yield question, partial(QUESTIONS[question], self.node)
        yield "trustd", lambda left: self.probe.is_open(self.host, _TRUSTD, deadline=left)
        yield "kubernetes_authority", lambda left: self.probe.authority(self.host, _API_SERVER, deadline=left)

    def _begin(self, question: str, ask: Callable[[float], Any]) -> None:
        lane = self.runner.start(f"{question} {self.node.address}", partial(self._ask, question, ask))
        self.lanes.append((question, lane))

    def _ask(self, question: str, ask: Callable[[float], Any]) -> None:
        begun = self.clock.monotonic()
        try:
            found = ask(self.left())
        except EtcdDrError as error:
            self._answers[question] = Answer.failed(Failure.of(error), seconds=self.clock.monotonic() - begun)
        else:
            is_answer = isinstance(found, Answer)
            self._answers[question] = found if is_answer else Answer(found, seconds=self.clock.monotonic() - begun)

    def _ask_services(self, left: float) -> tuple[talos.ServiceReport, ...]:
        """Return the services. Some logs are long, and tell something only where etcd is in trouble."""
        services: tuple[talos.ServiceReport, ...] = QUESTIONS["services"](self.node, left)
        if any(service.id == "etcd" and service.is_healthy is not True for service in services):
            for question in _IN_TROUBLE:
                self._begin(question, partial(QUESTIONS[question], self.node))
        return services


@dataclass(slots=True)
class _ClusterLook:
    """What any node can tell of the cluster: the first one that answers does."""

    looks: Sequence[_NodeLook]
    probe: PortProbe
    open_api: Callable[[ApiAccess], ApiServer] | None
    kubernetes: Answer[KubernetesStatus] = NOT_ASKED
    silent_workers: set[str] = field(default_factory=set)

    def ask_kubernetes(self) -> None:
        """Ask the API server of one node after the other, at its own address: the cluster's endpoint may lead nowhere."""
        if self.open_api is None:
            return
        for look in self.looks:
            if not self.kubernetes.is_known and self.kubernetes.failure_code != AccessDenied.code and look.is_reached():
                self.kubernetes = self._ask_api_server(look, self.open_api)

    def _ask_api_server(self, look: _NodeLook, open_api: Callable[[ApiAccess], ApiServer]) -> Answer[KubernetesStatus]:
        try:
            kubeconfig = look.node.kubeconfig(deadline=look.left() / 2)
            with closing(open_api(ApiAccess(f"https://{host_and_port(look.host, _API_SERVER)}", kubeconfig))) as server:
                return Answer(server.nodes_and_requests(deadline=look.left() / 2))
        except EtcdDrError as error:
            return Answer.failed(Failure.of(error))

    def find_workers(self) -> None:
        """Knock at the API of every worker: one that refuses is up, and waits for its certificate."""
        for look in self.looks:
            if not look.is_reached():
                continue
            try:
                known = [
                    talos.mapping(row.spec)
                    for row in look.node.resources(talos.CLUSTER_MEMBERS, deadline=look.left() / 2)
                ]
            except EtcdDrError:
                continue
            asked = {other.host for other in self.looks}
            knocks = []
            for worker in [each for each in known if each.get("machineType") == "worker"][:_MOST_WORKERS]:
                addresses = [str(address) for address in talos.items(worker.get("addresses"))]
                if addresses and not asked & set(addresses):
                    name = str(worker.get("hostname") or addresses[0])
                    knock = partial(self._knock, look, name, addresses[0])
                    knocks.append(look.runner.start(f"worker {name}", knock))
            look.runner.wait(knocks, until=look.ends)
            return

    def _knock(self, look: _NodeLook, name: str, address: str) -> None:
        if self.probe.is_open(address, talos.API_PORT, deadline=look.left() / 2).value is False:
            self.silent_workers.add(f"{name} ({address})")
