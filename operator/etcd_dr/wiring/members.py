"""The members and nodes of the cluster that the configuration describes, for all that looks at them or works on them.

- Members are reached by etcd's own API or through Talos; nodes over ssh or through Talos' machine API.
- Libraries are imported by the function that needs them, and nothing is connected before it is used.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config import Target
from etcd_dr.config.connections import EtcdSection, NodeSection, TalosSection
from etcd_dr.config.fields import Section
from etcd_dr.domain.members.member_records import MemberRecords
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.nodes.talos import TalosRole
from etcd_dr.domain.snapshots.tripwire import TripwireTerms
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    Failure,
    FileUnreadable,
    KubernetesError,
    MemberTimeout,
    MemberUnreachable,
    UnsupportedFormat,
)
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from etcd_dr.ports.machine import ScratchSpace

if TYPE_CHECKING:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.adapters.kubernetes.members import SetMembers
    from etcd_dr.adapters.talos.members import TalosNodes
    from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
    from etcd_dr.domain.health.findings.rule import ClusterRound
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.health.upgrade_survey import SurveyedMember
    from etcd_dr.domain.nodes.report import NodeAccess
    from etcd_dr.domain.nodes.statefulset import StatefulSetReport
    from etcd_dr.ports.control_plane import ControlPlane, MemberFiles, TalosNode
    from etcd_dr.workflows.health.check_health import HealthWatch
    from etcd_dr.workflows.health.count_keys import KeyCounter
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver
    from etcd_dr.workflows.health.observe_pods import PodsObserver
    from etcd_dr.workflows.nodes.examine import EtcdLook

_ROUND_SHARE = 0.8  # of the doctor's deadline: a health round that comes too late is none
_LOCAL_SECONDS = 300.0
_FORWARDED_SECONDS = 8.0
_DOWNGRADE_SECONDS = 5.0


def connect_etcd(section: EtcdSection, context: Context) -> GrpcEtcdConnector:
    """Return a connector to the cluster's members by etcd's own API."""
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector

    return GrpcEtcdConnector(section, clock=context.clock)


def talos_nodes(section: TalosSection, context: Context, *, shares: bool = False) -> TalosNodes:
    """Return the control plane nodes; nothing is read yet. `shares`: all who ask a node at one time share a connection."""
    from etcd_dr.adapters.talos.members import TalosNodes

    return TalosNodes(section, clock=context.clock, shares=shares)


def connect_members(
    target: Target, context: Context, *, for_snapshots: bool = False, nodes: TalosNodes | None = None
) -> EtcdConnector:
    """Return a connector to the cluster's members. Raises ConfigError where none is known.

    Through Talos, etcd's own API answers for hashes where it is configured too. `for_snapshots`: a member whose state
    we may not ask still serves a snapshot; a health round reports it.
    """
    if target.talos is None:
        return connect_etcd(target.need_etcd(), context)
    from etcd_dr.adapters.talos.members import TalosConnector

    etcd = connect_etcd(target.etcd, context) if target.etcd is not None else None
    scratch = make_scratch(target) if target.talos.compare_copies and etcd is None else None
    return TalosConnector(nodes or talos_nodes(target.talos, context), etcd, scratch, is_lenient=for_snapshots)


def check_members(target: Target, context: Context) -> None:
    """Raise ConfigError or MemberNotAsked where no connection at all can come about: no matter of single members."""
    if target.watch is not None and not target.has_members:
        return
    connector = connect_members(target, context)
    connector.connect(connector.endpoints[0]).close()


def make_scratch(target: Target) -> ScratchSpace:
    """Return where databases in clear lie on this machine while they are worked on."""
    from etcd_dr.adapters.local_files import DirectoryScratch, MemoryScratch

    if not target.scratch:
        return MemoryScratch(limit_bytes=target.scratch_memory_bytes)
    return DirectoryScratch(target.scratch_dir or Path(tempfile.gettempdir()))


class NoMembers:
    """Observes a cluster of which only backups are known. Made where neither etcd nor Talos is configured."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock

    def observe(self, *, looks_at_peers: bool = True) -> Observation:  # noqa: ARG002 - as ClusterObserver

        return Observation(self.clock.now(), ())


def cluster_observer(
    target: Target, context: Context, *, total_seconds: float | None = None, nodes: TalosNodes | None = None
) -> ClusterObserver:
    """Return what observes all members of this cluster at once, in `total_seconds` where that is given.

    `nodes` are Talos', where they are asked more meanwhile.
    """
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions

    probe: MemberProbe
    if target.talos is not None:
        from etcd_dr.adapters.talos.members import TalosMemberProbe

        nodes = nodes or talos_nodes(target.talos, context, shares=True)
        probe = TalosMemberProbe(nodes)
    else:
        from etcd_dr.adapters.member_probe import HttpMemberProbe

        probe = HttpMemberProbe(target.need_etcd(), clock=context.clock)
    options = ObserveOptions(
        deadline_seconds=patience(target, target.health, "timeout"),
        connects_slowly=_is_forwarded(target),
        http_urls=target.health.http_urls,
        total_seconds=total_seconds,
    )
    return ClusterObserver(connect_members(target, context, nodes=nodes), probe, clock=context.clock, options=options)


def _in_pods(target: Target) -> SetMembers | None:
    from etcd_dr.adapters.connections import members_in_pods

    return members_in_pods(target.etcd) if target.etcd is not None else None


def need_statefulset(target: Target) -> None:
    """Raise ConfigError or MemberNotAsked where etcd runs in pods, and nothing is known of them: a wrong name is no disaster."""
    if (pods := _in_pods(target)) is not None:
        pods.need_set()


def _is_forwarded(target: Target) -> bool:
    from etcd_dr.adapters.connections import TunneledEtcd

    return isinstance(target.etcd, TunneledEtcd) or ((pods := _in_pods(target)) is not None and pods.is_forwarded)


def patience(target: Target, section: Section, key: str) -> float:
    """Return the seconds that a setting gives a member to answer: unless it is set, more through a tunnel."""
    usual: timedelta = getattr(section, key)
    return (
        _FORWARDED_SECONDS if key not in section.model_fields_set and _is_forwarded(target) else usual.total_seconds()
    )


def health_watch(target: Target, context: Context, *, cluster: str) -> HealthWatch:
    """Return what checks this cluster round after round."""
    from etcd_dr.workflows.health.check_health import HealthWatch

    is_unasked = target.watch is not None and not target.has_members
    return HealthWatch(
        cluster=cluster,
        observer=NoMembers(context.clock) if is_unasked else cluster_observer(target, context),
        events=context.events,
        thresholds=Thresholds().with_overrides(target.health.thresholds),
        platform=target.runs_on,
        pods=_pods_observer(target, context),
    )


def _pods_observer(target: Target, context: Context) -> PodsObserver | None:
    section = target.control_plane.pods if target.control_plane is not None else None
    if section is None:
        return None
    from etcd_dr.adapters.kubernetes.statefulset import open_statefulset
    from etcd_dr.workflows.health.observe_pods import PodsObserver

    opened = cache(lambda: open_statefulset(section))  # by the first round: a login that fails is a finding

    def read(*, with_volumes: bool) -> StatefulSetReport:
        with closing(opened()) as pods:
            return pods.report(with_volumes=with_volumes)

    return PodsObserver(read, context.clock)


def tripwire_terms(target: Target) -> TripwireTerms | None:
    """Return when the tripwire for mass deletion trips; None: it is off, or another tool takes the snapshots."""

    section = target.tripwire
    if not section.enabled or target.watch is not None:
        return None
    return TripwireTerms(section.fall_percent, section.min_keys, within=section.within, hold=section.hold)


def key_counter(target: Target, context: Context) -> KeyCounter | None:
    """Return what counts this cluster's keys; None where only Talos is configured, which does not pass a count on."""
    from etcd_dr.workflows.health.count_keys import KeyCounter

    if target.etcd is None:
        return None
    return KeyCounter(
        connect_members(target, context),
        clock=context.clock,
        ignored=target.tripwire.ignore_prefixes,
        deadline=target.tripwire.timeout.total_seconds(),
    )


def with_machine_configs(target: Target, context: Context) -> Target:
    """Return the target of a command that a user runs: machine configurations are stored where role and encryption allow."""
    from etcd_dr.adapters.talos.talosconfig import own_certificate

    section = target.talos
    if section is None or section.machine_configs is not None or not target.encryption.enabled:
        return target
    wants = TalosRole.ADMIN in own_certificate(talos_nodes(section, context).context()).roles
    return replace(target, talos=section.model_copy(update={"machine_configs": wants}))


def open_control_plane(target: Target, context: Context) -> ControlPlane:
    """Return the cluster's nodes; nothing is connected yet. The caller closes it.

    Raises ConfigError where nothing describes the nodes.
    """
    from etcd_dr.adapters.platforms import open_nodes

    section = target.need_control_plane()
    if section.in_pods is None:
        return open_nodes(section, context.cancellation)
    from etcd_dr.adapters.platforms import pods

    plane = pods.open_nodes(section, context.cancellation)
    plane.uses_port_forward = lambda: (members := _in_pods(target)) is not None and members.uses_port_forward()
    return plane


def node_access(target: Target, context: Context, *, starts_pods: bool = False) -> tuple[NodeAccess, ...]:
    """Return whether this machine can work on each node. The result is empty if no nodes are known.

    For etcd in pods, only the permissions are checked unless `starts_pods`: inspecting a volume starts a pod.
    """
    from etcd_dr.domain.nodes.report import NodeAccess
    from etcd_dr.workflows.nodes.access import check_node_access, check_talos_access

    try:
        section = target.control_plane.in_pods if target.control_plane is not None else None
        if section is not None and not starts_pods:
            from etcd_dr.adapters.kubernetes.statefulset import open_statefulset

            with closing(open_statefulset(section)) as pods:
                pods.raise_if_not_recoverable()
            return (NodeAccess(section.statefulset, "Kubernetes API"),)
        if target.control_plane is not None:
            with closing(open_control_plane(target, context)) as plane:
                return check_node_access(plane)
        if target.talos is not None:
            fleet = talos_nodes(target.talos, context)
            fleet.raise_if_not_admin()
            return check_talos_access(fleet)
    except (ConfigError, EtcdError, KubernetesError) as error:
        return (NodeAccess(error.subject or "nodes", "", Failure.of(error)),)
    return ()


def look_at_talos(
    target: Target,
    context: Context,
    *,
    nodes: Sequence[str],
    deadline: float,
    stored: SnapshotFacts | None,
    with_health: bool = True,
) -> TalosObservation:
    """Return what the nodes say, those of `nodes` or all that are known, and what a health round of their members finds.

    Raises ConfigError.
    """
    from etcd_dr.adapters.member_probe import SocketPortProbe
    from etcd_dr.adapters.talos.talosconfig import own_certificate
    from etcd_dr.workflows.nodes.examine import examine_talos

    def open_api(access: ApiAccess) -> ApiServer:
        from etcd_dr.adapters.kubernetes.control_plane import open_api_server

        return open_api_server(access)

    section = target.need_talos()
    known = talos_nodes(section, context)
    addresses = [known.shown(node) for node in nodes] or known.nodes()
    fleet = talos_nodes(section.model_copy(update={"nodes": tuple(addresses)}), context, shares=True)
    return examine_talos(
        fleet,
        addresses,
        probe=SocketPortProbe(context.clock),
        clock=context.clock,
        deadline=deadline,
        open_api=open_api,
        roles=own_certificate(fleet.context()).roles,
        etcd=_etcd_look(target, context, seconds=deadline, deadline=deadline, nodes=fleet) if with_health else None,
        snapshots=stored,
        is_whole=not nodes,
    )


def look_at_hosts(
    target: Target, context: Context, *, nodes: Sequence[str], deadline: float, stored: SnapshotFacts | None
) -> HostsObservation:
    """Return what the nodes show over ssh, and the findings of a health round where etcd's endpoints are known.

    `nodes`: names or addresses of the configuration; empty: all. Raises ConfigError, UsageError.
    """
    from etcd_dr.adapters.platforms import open_nodes
    from etcd_dr.workflows.nodes.examine import choose_named, examine_hosts

    need_statefulset(target)
    section = target.need_control_plane()
    opened = open_nodes(section, context.cancellation)
    chosen = choose_named(section.nodes or [NodeSection(name=node.name) for node in opened.nodes], nodes)
    return examine_hosts(
        [node for node in opened.nodes if not nodes or node.name in chosen],
        platform=opened.platform,
        clock=context.clock,
        deadline=deadline,
        etcd=_etcd_look(target, context, seconds=patience(target, target.health, "timeout"), deadline=deadline)
        if target.etcd is not None
        else None,
        snapshots=stored,
    )


def look_at_silent(
    target: Target, context: Context, *, endpoints: Collection[str], names: Collection[str | None], deadline: float
) -> HostsObservation | TalosObservation:
    """Return what the nodes of silent members show; all nodes where none can be told by its address or name.

    Raises ConfigError where the configuration describes no nodes.
    """
    from etcd_dr.workflows.nodes.examine import choose_silent

    if target.talos is not None:
        return look_at_talos(
            target, context, nodes=sorted(endpoints), deadline=deadline, stored=None, with_health=False
        )
    nodes = choose_silent(target.need_control_plane().nodes, endpoints=endpoints, names=names)
    return look_at_hosts(replace(target, etcd=None), context, nodes=nodes, deadline=deadline, stored=None)


def _etcd_look(
    target: Target, context: Context, *, seconds: float, deadline: float, nodes: TalosNodes | None = None
) -> EtcdLook:
    """Return how members are asked: each for `seconds` at most, and all before the doctor's own deadline."""
    from etcd_dr.workflows.nodes.examine import EtcdLook

    total = _ROUND_SHARE * deadline
    health = target.health.model_copy(update={"timeout": timedelta(seconds=min(seconds, total))})
    observer = cluster_observer(replace(target, health=health), context, total_seconds=total, nodes=nodes)
    thresholds = Thresholds().with_overrides(target.health.thresholds)
    return EtcdLook(observer.observe, thresholds, CancellablePause(context.cancellation))


# Upgrades


def look_at_cluster(target: Target, context: Context) -> ClusterRound:
    """Return a health round of all members. Raises ConfigError."""

    from etcd_dr.domain.health.findings.rule import ClusterRound

    check_members(target, context)
    observation = cluster_observer(target, context).observe()
    return ClusterRound(observation, platform=target.runs_on)


def look_at_nodes(
    target: Target, context: Context, cluster: ClusterRound, *, reads_logs: bool = True, deadline: float
) -> Mapping[int, SurveyedMember]:
    """Return what the node of each listed member tells, or why it tells nothing; empty where the configuration knows no way to any.

    Raises ConfigError, Cancelled.
    """
    from etcd_dr.adapters.platforms import open_nodes
    from etcd_dr.workflows.nodes.examine import examine_hosts
    from etcd_dr.workflows.upgrades.survey import nodes_by_member, with_unreached

    if target.talos is not None:
        found, failures = _read_talos_members(target, context, cluster, reads_logs=reads_logs, deadline=deadline)
        context.raise_if_cancelled()  # a node that was not waited for is no node that cannot be read
        return with_unreached(found, cluster, failures)
    if target.control_plane is None:
        return {}

    opened = open_nodes(target.control_plane, context.cancellation)
    seen = examine_hosts(
        opened.nodes, platform=opened.platform, clock=context.clock, deadline=deadline, reads_logs=reads_logs
    )
    context.raise_if_cancelled()  # as above
    listed = cluster.view.members
    nodes = nodes_by_member(replace(seen, members=listed.members if listed is not None else ()))
    known = {node.node for node in nodes.values()}
    silent = {
        each.name: each.failure.message
        if each.failure
        else each.why_unknown or "no etcd member of this cluster was found on the node"
        for each in seen.nodes
        if each.name not in known
    }
    # By their addresses as well: members may be called otherwise than their nodes are here.
    addresses = {node.address: node.name for node in target.control_plane.nodes if node.address}
    by_address = {address: silent[name] for address, name in addresses.items() if name in silent}
    return with_unreached(nodes, cluster, silent | by_address)


def _read_talos_members(
    target: Target, context: Context, cluster: ClusterRound, *, reads_logs: bool, deadline: float
) -> tuple[Mapping[int, SurveyedMember], Mapping[str, str]]:
    from etcd_dr.adapters.platforms.member_files import read_member_records
    from etcd_dr.adapters.talos.members import TalosMemberFiles
    from etcd_dr.workflows.upgrades.survey import look_at_talos as survey_talos

    def read(node: TalosNode, member_id: int | None, left: Callable[[], float]) -> MemberRecords:
        files = TalosMemberFiles(node, left=left, cancellation=context.cancellation)
        return read_member_records(files, member_id=member_id, reads_log=reads_logs)

    nodes = talos_nodes(target.need_talos(), context)
    return survey_talos(nodes, cluster, read=read, clock=context.clock, deadline=deadline)


def open_directory(path: Path, context: Context, *, wal: str | None) -> tuple[Callable[[], MemberFiles], Path]:
    """Return what lists and reads a data directory on this machine, and its database. Raises UnsupportedFormat, FileUnreadable."""
    from etcd_dr.adapters.platforms.member_files import ShellMemberFiles
    from etcd_dr.adapters.platforms.shell import LocalShell, Visit
    from etcd_dr.workflows.objects.data_directory import find_data_directory

    found = find_data_directory(path, wal=Path(wal) if wal else None)  # first: it says why a path may not be looked at
    if not path.is_dir():
        raise FileUnreadable(
            "the path is not a directory",
            subject=str(path),
            next_step="Specify etcd's data directory (the value of its --data-dir flag).",
        )
    if found is None or found.database is None or found.wal is None:
        raise UnsupportedFormat(
            "the database or the WAL is missing, and the upgrade check requires both",
            subject=str(path),
            next_step="Specify etcd's data directory (the value of its --data-dir flag). If the WAL is in a "
            "separate directory, set ETCD_WAL_DIR. To check only the database, specify --from "
            f"{path}/member/snap/db.",
        )
    shell = LocalShell(str(path), place=str(path), cancellation=context.cancellation)
    places = str(found.database.parent), str(found.wal)
    return (lambda: ShellMemberFiles(Visit.begin(shell, deadline=_LOCAL_SECONDS), *places)), found.database


def read_directory(path: Path, context: Context, *, wal: str | None) -> SurveyedMember:
    """Return what a data directory on this machine tells, or a copy of one. Raises as `open_directory`, and NodeError."""
    from etcd_dr.adapters.platforms.member_files import read_member_records
    from etcd_dr.domain.health.upgrade_survey import SETTINGS, SurveyedMember

    open_files, _ = open_directory(path, context, wal=wal)
    records = read_member_records(open_files(), member_id=None)
    label = next((each.name for each in records.stored_list if each.id == records.member_id), "") or str(path)
    return SurveyedMember(
        label,
        records.member_id,
        None,
        records,
        unseen={SETTINGS: "etcd's settings cannot be read from a data directory"},
    )


def ask_downgrade(target: Target, context: Context, minor: str) -> str | None:
    """Return why etcd would not go back to a minor, empty where it would, and None where it cannot be asked. Nothing is changed."""
    if target.etcd is None:
        return None

    connector = connect_etcd(target.etcd, context)
    for endpoint in connector.endpoints:
        with closing(connector.connect(endpoint)) as member:
            try:
                member.validate_downgrade(minor, deadline=_DOWNGRADE_SECONDS)
            except (MemberTimeout, MemberUnreachable):
                continue
            except EtcdError as error:
                return error.message
            return ""
    return None


@contextmanager
def open_member_files(target: Target, context: Context, node: str) -> Iterator[Callable[[], MemberFiles]]:
    """Lend what lists and reads the files of the member on a node; each call lists them anew. Raises ConfigError, NodeError, EtcdError."""
    if target.talos is not None:
        from etcd_dr.adapters.talos.members import TalosMemberFiles

        with closing(talos_nodes(target.need_talos(), context).open(node)) as opened:
            stop = context.cancellation
            yield lambda: TalosMemberFiles(opened, left=lambda: _LOCAL_SECONDS, cancellation=stop)
        return

    with closing(open_control_plane(target, context)) as plane:
        [chosen] = [each for each in plane.nodes if each.name == node]
        yield lambda: chosen.member_files(deadline=_LOCAL_SECONDS)
