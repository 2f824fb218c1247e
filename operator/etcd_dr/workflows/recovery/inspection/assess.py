"""Query the members, the nodes and the store, and assess the cluster without changing anything.

- If a query fails or times out, the failure is recorded in the assessment instead of being raised.
- If a leader election is in progress, the assessment waits for it to finish, to avoid recommending the wrong method.
- If the store or an unreachable member appears to have newer data than the running cluster, the members are queried
  again, because a concurrent write could explain the difference.
- The members' files are read a second time, to compare their data (`member_data.py`). If a recovery could rely on one of
  several members whose hashes are not known to agree, their complete databases are compared (`compare_members.py`).
- If a stopped member may have the only copy of some writes, its WAL is replayed on a copy (`replay_members.py`).
- Computing a database hash blocks a member. Hashes are therefore requested only if the database is small, the cluster
  has no quorum, or there are signs that the members have diverged.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent import futures
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from typing import TypeVar

from etcd_dr.concurrency import start_task
from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import NOT_PROBED, Observation, ProbeResult
from etcd_dr.domain.members.quorum import may_be_electing
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    DataComparison,
    MemberAssessment,
    MemberHash,
    NodeInspection,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.inspection.divergence import plan_hash_request
from etcd_dr.domain.recovery.inspection.possible_peers import lists_any_node, possible_peer_endpoints
from etcd_dr.domain.recovery.inspection.regressions import is_store_ahead, is_unresponsive_member_ahead
from etcd_dr.domain.recovery.inspection.store_ownership import observed_members
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery, find_member_faults, with_recorded_damage
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, saved_cluster_ids
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.machines import MemberUrls
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError, Failure, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock, Context, Pause
from etcd_dr.ports.control_plane import InspectableControlPlane, InspectableNode
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.nodes.absent_machines import AbsentMachines
from etcd_dr.workflows.nodes.api_servers import read_api_server_addresses
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.recovery.inspection.member_data import read_member_data
from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource, read_past_recoveries
from etcd_dr.workflows.snapshots.catalog import read_catalog

ValueT = TypeVar("ValueT")
CompareMembers = Callable[[AssessmentInput, Sequence[MemberAssessment]], DataComparison]
ReplayMembers = Callable[[AssessmentInput, Assessment], AssessmentInput]
_GRACE_SECONDS = 1.0
_POLL_INTERVAL_SECONDS = 0.5
_ELECTION_WAIT_SECONDS = 10.0
_MANIFEST_WAIT_SECONDS = 15.0
"""How long to wait for a leader election to finish.

An election lasts for one or two election timeouts, and etcd's default election timeout is one second.
"""
_STORE_TIMEOUT_SECONDS = 180.0
"""The timeout for reading the snapshot catalog from the store.

The timeout is long because every manifest must be read to find the highest revision.
"""


class EvidenceReader:
    """Reads the evidence that depends on the platform. An assessment calls the methods in the order listed here.

    The defaults assume direct access to etcd, and nodes that can read parts of their files.
    """

    def complete_inspections(
        self, inspections: tuple[NodeInspection, ...], catalog: Catalog | None
    ) -> tuple[NodeInspection, ...]:
        """Add the facts about the nodes that only the store or the user can provide."""
        return inspections

    def select_endpoints(self, observation: Observation, inspections: Sequence[NodeInspection]) -> Observation:
        """Remove the endpoints that cannot be members according to the inspections."""
        return observation

    def read_api_servers(self, ports: AssessPorts, view: ClusterView) -> tuple[str, ...]:
        """Return the addresses of the API servers that are registered in the live data."""
        if ports.connector is None or view.members_from is None:
            return ()
        return read_api_server_addresses(ports.connector, [view.members_from])

    def assign_addresses(self, inputs: AssessmentInput, moves: Mapping[str, str]) -> AssessmentInput:
        """Return the inputs as if each new machine already had the address that the recovery gives it.

        `moves` contains the address changes of an existing plan.
        """
        return inputs

    def assess_with_member_data(
        self, ports: AssessPorts, inputs: AssessmentInput
    ) -> tuple[AssessmentInput, Assessment]:
        """Assess the cluster repeatedly, because each result determines which member data is needed."""
        control_plane = ports.control_plane
        assessment = assess(inputs)
        inspections = read_member_data(control_plane, inputs, assessment) if control_plane is not None else ()
        if inspections != inputs.inspections:
            inputs = replace(inputs, inspections=inspections)
            assessment = assess(inputs)
        if assessment.members_to_replay and ports.replay_members is not None:
            inputs = ports.replay_members(inputs, assessment)
            assessment = assess(inputs)
        elif assessment.uncompared_members and ports.compare_members is not None:
            members = [assessment.member(name) for name in assessment.uncompared_members]
            inputs = replace(inputs, comparison=ports.compare_members(inputs, members))
            assessment = assess(inputs)
        return inputs, assessment


@dataclass(frozen=True, slots=True)
class AssessPorts:
    """The data sources for a cluster assessment. A source is None if it is not configured.

    `observer` and `connector` must use the same endpoints. If `pause` is None, the assessment does not wait for a
    leader election or a snapshot to finish. If `compare_members` and `replay_members` are None, the default `evidence_reader` does
    not copy the members' files.
    """

    context: Context
    observer: ClusterObserver | None = None
    connector: EtcdConnector | None = None
    control_plane: InspectableControlPlane | None = None
    archive: Archive | None = None
    pause: Pause | None = None
    limits: SnapshotLimits = field(default_factory=SnapshotLimits)
    server: DistributionServer | None = None
    journals: Sequence[JournalSource] = ()
    new_nodes: Collection[str] = ()
    compare_members: CompareMembers | None = None
    replay_members: ReplayMembers | None = None
    evidence_reader: EvidenceReader = field(default_factory=EvidenceReader)


@dataclass(frozen=True, slots=True)
class AssessmentResult:
    assessment: Assessment
    gathered: AssessmentInput
    past_recoveries: Sequence[PastRecovery] = ()

    @property
    def catalog(self) -> ProbeResult[Catalog]:
        return self.gathered.catalog

    def snapshots_for(self, plan: Plan) -> tuple[Snapshot, ...]:
        """Return the snapshots of the cluster or clone whose data the plan restores."""
        return self.catalog.value.around(plan.facts.snapshot_id).snapshots if self.catalog.value else ()


def assess_cluster(
    ports: AssessPorts,
    cluster: str,
    *,
    statements: Mapping[str, UserDeclaration] | None = None,
    apply_trust: Callable[[Catalog], Catalog] = lambda catalog: catalog,
    moves: Mapping[str, str] | None = None,
    absent: AbsentMachines | None = None,
) -> AssessmentResult:
    """Assess the state of the cluster.

    `apply_trust` receives the snapshot catalog and adds any snapshots that the user has explicitly chosen to trust.
    `moves` is `Plan.moves`, if the assessment checks whether a plan is still valid. The machines in `absent` are not
    probed again.
    """
    absent = absent or AbsentMachines()
    clock = ports.context.clock
    control_plane = ports.control_plane
    platform = get_platform(control_plane.platform if control_plane else "")
    archive = ports.archive
    reader = ports.evidence_reader
    started_at = clock.monotonic()

    def query_store(query: Callable[[Archive], ValueT]) -> Callable[[], ProbeResult[ValueT]]:
        if archive is None:
            return lambda: NOT_PROBED
        bound_query = partial(query, archive)
        message = "timed out waiting for a response"
        return _start_query(
            bound_query,
            timeout_failure=Failure("store.unreachable", message),
            until=started_at + _STORE_TIMEOUT_SECONDS,
            clock=clock,
        )

    node_timeout = platform.inspection.inspection_timeout_seconds
    timeout_failure = Failure("etcd-dr.silent", f"no response within {node_timeout:g} s")

    def query_node(node: InspectableNode) -> Callable[[], ProbeResult[NodeReport]]:
        if node.name in absent.logins:
            return partial(ProbeResult.failed, absent.logins[node.name])
        inspect = partial(node.inspect, deadline=node_timeout)
        return _start_query(inspect, timeout_failure=timeout_failure, until=started_at + node_timeout, clock=clock)

    node_queries = [(node, query_node(node)) for node in (control_plane.nodes if control_plane else ())]
    wait_for_marker = query_store(_read_registered_cluster_ids)
    wait_for_lock = query_store(_unfinished_recovery_hint)
    wait_for_log = query_store(read_change_log)
    wait_for_catalog = query_store(read_catalog)

    wait_for_recoveries = _start_query(
        partial(read_past_recoveries, ports.journals, now=clock.now()),
        timeout_failure=timeout_failure,
        until=started_at + _STORE_TIMEOUT_SECONDS,
        clock=clock,
    )
    observation = _observe(ports, absent)
    inspected_nodes = tuple(
        NodeInspection(node.name, node.location, wait(), is_new=node.name in ports.new_nodes)
        for node, wait in node_queries
    )
    if peers := _find_unlisted_peers(ports, absent, inspected_nodes, observation):
        observation = _observe(ports, absent, peers)
    marker = wait_for_marker()
    in_progress = wait_for_lock()
    catalog = _await_manifests(ports, wait_for_catalog())
    log = wait_for_log()
    machines = observed_members(inspected_nodes, observation)
    foreign_catalogs = _read_foreign_catalogs(archive, machines)
    if foreign_catalogs:
        # Only the catalog reveals some stores of other clusters, so the first result may include their change logs.
        log = query_store(read_change_log)()
    past_recoveries = wait_for_recoveries().value or ()
    if catalog.value is not None and archive is not None:
        trusted = apply_trust(catalog.value).seen_from(machines)
        catalog = replace(catalog, value=with_recorded_damage(trusted, past_recoveries, store_urls=archive.root_urls))
    inspected_nodes = reader.complete_inspections(inspected_nodes, catalog.value)

    known_ids = _with_signed_ids(marker.value or (), catalog.value)
    stored = catalog.value.snapshots if catalog.value else ()
    view = ClusterView.of(observation, expected_cluster_ids=known_ids)
    must_observe_again = is_store_ahead(view, stored, log.value, now=clock.now()) or is_unresponsive_member_ahead(
        view, inspected_nodes
    )
    if must_observe_again:
        observation = _observe(ports, absent, peers)
    observation = reader.select_endpoints(observation, inspected_nodes)

    gathered = AssessmentInput(
        cluster=cluster,
        platform=platform,
        at=clock.now(),
        observation=observation,
        inspections=inspected_nodes,
        catalog=catalog,
        marker_cluster_ids=known_ids,
        marker_problem=str(marker.failure or ""),
        hashes=_read_member_hashes(ports, ClusterView.of(observation, expected_cluster_ids=known_ids), catalog.value),
        declarations=dict(statements or {}),
        in_progress=in_progress.value or "",
        log=log,
        server=ports.server,
        is_observed_last=must_observe_again,
        member_faults=find_member_faults(past_recoveries),
        foreign_catalogs=foreign_catalogs,
        live_api_servers=reader.read_api_servers(ports, view),
        recovered_revision=max((recovery.served_revision for recovery in past_recoveries), default=0),
        recovered_at=max(filter(None, (recovery.finished_at for recovery in past_recoveries)), default=None),
        is_for_existing_plan=moves is not None,
    )
    gathered = reader.assign_addresses(gathered, moves or {})
    gathered, assessment = reader.assess_with_member_data(ports, gathered)
    return AssessmentResult(assessment, gathered, past_recoveries)


def _await_manifests(ports: AssessPorts, catalog: ProbeResult[Catalog]) -> ProbeResult[Catalog]:
    """Wait briefly for a snapshot whose data has just been uploaded, so that it does not count as unusable data."""
    if ports.pause is None or ports.archive is None:
        return catalog
    clock = ports.context.clock
    grace = timedelta(seconds=_MANIFEST_WAIT_SECONDS)
    for _ in range(int(_MANIFEST_WAIT_SECONDS / _POLL_INTERVAL_SECONDS)):  # The store's clock may be ahead.
        uncommitted = catalog.value.uncommitted if catalog.value is not None else ()
        uploaded = (entry for entry in uncommitted if entry.has_data)
        if all(entry.is_stale(now=clock.now(), grace=grace) for entry in uploaded):
            break
        ports.pause(_POLL_INTERVAL_SECONDS)
        try:
            catalog = ProbeResult(read_catalog(ports.archive))
        except StoreError:
            break
    return catalog


def _find_unlisted_peers(
    ports: AssessPorts, absent: AbsentMachines, nodes: Sequence[NodeInspection], observation: Observation
) -> list[str]:
    urls = possible_peer_endpoints(nodes, observation)
    if not urls or ports.observer is None or not ports.observer.options.probe_unconfigured:
        return []
    probed = ports.observer.observe(probe_peers=False, known_failures=absent.ports, extra_endpoints=urls).endpoints
    return [endpoint.endpoint for endpoint in probed if endpoint.endpoint in urls and lists_any_node(endpoint, nodes)]


def _read_foreign_catalogs(archive: Archive | None, machines: Sequence[MemberUrls]) -> dict[str, Catalog]:
    stores = [store for store in archive.copies if store.availability.is_foreign] if archive is not None else []
    return {store.name: _read_foreign_catalog(store).seen_from(machines) for store in stores}


def _read_foreign_catalog(store: Archive) -> Catalog:
    try:
        return read_catalog(store, with_hidden=False)
    except StoreError:
        return Catalog(store.cluster, ())


def _start_query(
    query: Callable[[], ValueT], *, timeout_failure: Failure, until: float, clock: Clock
) -> Callable[[], ProbeResult[ValueT]]:
    """Start `query` in a thread, and return a function that waits for the result.

    The wait times out shortly after the deadline `until` (monotonic clock).
    """
    results: list[ProbeResult[ValueT]] = [ProbeResult.failed(timeout_failure)]

    def run() -> None:
        try:
            results.append(ProbeResult(query()))
        except EtcdDrError as error:
            results.append(ProbeResult.failed(Failure.of(error)))

    task = start_task(run)

    def wait() -> ProbeResult[ValueT]:
        futures.wait([task], timeout=until + _GRACE_SECONDS - clock.monotonic())
        return results[-1]

    return wait


def _read_registered_cluster_ids(archive: Archive) -> tuple[int, ...]:
    marker = read_combined_marker(archive)
    ids = [parse_etcd_id(text) for text in (marker.trusted_ids if marker else ())]
    return tuple(value for value in ids if value is not None)


def _with_signed_ids(registered: tuple[int, ...], catalog: Catalog | None) -> tuple[int, ...]:
    """Add the IDs of the signed snapshots, so that an outdated or forged marker cannot exclude those snapshots."""
    signed = [s for s in (catalog.trusted if catalog else ()) if s.signature.status is SignatureStatus.SIGNED]
    return tuple(dict.fromkeys([*registered, *filter(None, map(parse_etcd_id, saved_cluster_ids(signed)))]))


def _unfinished_recovery_hint(archive: Archive) -> str:
    lock = read_lock(archive)
    if lock is None:
        return ""
    return hint(
        f"Another recovery is unfinished (started by {lock.by} at {lock.since:%Y-%m-%d %H:%M:%S} UTC). You must "
        "finish or abort it before you start a new recovery. Check its progress:",
        ShellCommand(f"etcd-dr recover status {lock.recovery_id}"),
    )


def _observe(ports: AssessPorts, absent: AbsentMachines, peers: Sequence[str] = ()) -> Observation:
    clock = ports.context.clock
    expires_at = clock.monotonic() + _ELECTION_WAIT_SECONDS
    while ports.observer is not None:
        observation = ports.observer.observe(known_failures=absent.ports, extra_endpoints=peers)
        if ports.pause is None or not may_be_electing(ClusterView.of(observation)) or clock.monotonic() >= expires_at:
            return observation
        ports.pause(_POLL_INTERVAL_SECONDS)
    return Observation(clock.now(), ())


def _read_member_hashes(ports: AssessPorts, view: ClusterView, catalog: Catalog | None) -> tuple[MemberHash, ...]:
    request = plan_hash_request(view, catalog.newest if catalog else None)
    connector = ports.connector
    if request is None or connector is None:
        return ()
    deadline = ports.limits.hash_deadline(request.largest_bytes)

    def read_hash(endpoint: str, member_id: int) -> HashKv:
        with connect_to_member(connector, endpoint, member_id) as member:
            return member.hash_kv(revision=request.revision, deadline=deadline)

    timeout_failure = Failure("etcd.timeout", "timed out waiting for a response")
    clock = ports.context.clock
    until = clock.monotonic() + deadline
    pending = {
        member_id: _start_query(
            partial(read_hash, endpoint, member_id), timeout_failure=timeout_failure, until=until, clock=clock
        )
        for member_id, endpoint in request.endpoints.items()
    }
    hashes = {member_id: wait().value for member_id, wait in pending.items()}
    return tuple(MemberHash(member_id, hash_kv) for member_id, hash_kv in hashes.items() if hash_kv is not None)
