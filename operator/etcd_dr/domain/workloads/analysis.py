"""Runs the rules for each Kubernetes cluster in the data, and ranks their results."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.object_keys import (
    KUBE_SYSTEM_SUFFIX,
    ClusterKeys,
    partition_keyspace,
)
from etcd_dr.domain.objects.compression import COMPRESSED_PREFIX
from etcd_dr.domain.objects.stored import is_cluster_marker, may_be_terminating, read_object
from etcd_dr.domain.workloads.deletions import PendingDeletions, check_deletions
from etcd_dr.domain.workloads.expected import ExpectedWorkloads, describe_cluster
from etcd_dr.domain.workloads.images import check_images
from etcd_dr.domain.workloads.impact import AffectedObject, EffectCode, EffectGroup, WorkloadImpact
from etcd_dr.domain.workloads.jobs import check_cron_jobs, check_jobs
from etcd_dr.domain.workloads.nodes import LostNodes, add_control_plane_nodes, check_nodes
from etcd_dr.domain.workloads.overlaps import OverlapRule
from etcd_dr.domain.workloads.pods import PodChanges
from etcd_dr.domain.workloads.reverted import check_operator, check_other_objects, check_workloads
from etcd_dr.domain.workloads.run_results import RunResults
from etcd_dr.domain.workloads.states import (
    ROUTINE_RESOURCES,
    ClusterStates,
    ComparedRecords,
    Edit,
    Effect,
    ObjectName,
    RuleResults,
)
from etcd_dr.domain.workloads.stranded import StrandedWorkloads, check_webhooks
from etcd_dr.domain.workloads.volumes import check_forgotten_volumes, check_volumes
from etcd_dr.domain.workloads.writers import Writers

_NEEDED_FOLDER = re.compile(
    rb"/(?:cronjobs|csinodes|customresourcedefinitions|daemonsets|deployments|jobs|minions|namespaces"
    rb"|persistentvolume(?:claim)?s|statefulsets|(?:mutating|validating)webhookconfigurations)/"
)
_PROTOBUF_DELETION = b"\x4a\x08\x08"  # Field 9 of the metadata, with 8 bytes that start with the seconds.
_METADATA_BYTES = 1024
"""In protobuf, only the type, the names and a few short fields precede the deletion timestamp."""
_PREFIX_BYTES = 64  # Enough for the fields between the key and the value, and for the value's prefix.


@dataclass(slots=True)
class RecordSelector:
    """Selects the records of the restore point that the rules need even if they have not changed.

    It sees every record, so it searches the raw bytes instead of decoding them, unless they are encrypted or compressed.
    """

    decrypt: Callable[[KeyVersion], KeyVersion] = lambda version: version
    may_be_terminating: list[bytes] = field(default_factory=list)

    def __call__(self, key: bytes, record: memoryview) -> bool:
        if self._may_be_terminating(key, record):
            self.may_be_terminating.append(key)
            return True
        return _NEEDED_FOLDER.search(key) is not None

    def _may_be_terminating(self, key: bytes, record: memoryview) -> bool:
        head = bytes(record[len(key) : len(key) + _METADATA_BYTES])
        if head.find(b"k8s\0", 0, _PREFIX_BYTES) >= 0:
            return _PROTOBUF_DELETION in head
        if head.find(b"k8s:enc:", 0, _PREFIX_BYTES) >= 0 or head.find(COMPRESSED_PREFIX, 0, _PREFIX_BYTES) >= 0:
            return may_be_terminating(self.decrypt(KeyVersion.parse(record)).value or b"")
        return b"deletionTimestamp" in bytes(record)


@dataclass(frozen=True, slots=True, kw_only=True)
class AnalysisOptions:
    now: datetime
    is_exact: bool = False
    control_plane: Sequence[MachineName] = ()
    deleted_nodes: Collection[str] = ()
    lists_workloads: bool = False


@dataclass(frozen=True, slots=True)
class Analysis:
    """`writes` has the new value of each edited key, or None if the key is deleted.

    `expected` is empty unless the options ask for the list of workloads.
    """

    impact: WorkloadImpact
    writes: Mapping[bytes, bytes | None]
    expected: ExpectedWorkloads


def find_clusters(restored: Mapping[bytes, KeyVersion]) -> tuple[ClusterKeys, ...]:
    markers = (key for key in restored if key.endswith(KUBE_SYSTEM_SUFFIX))
    prefixes = (
        key.removesuffix(KUBE_SYSTEM_SUFFIX) for key in markers if is_cluster_marker(key, restored[key].value or b"")
    )
    return partition_keyspace(sorted(prefix.decode(errors="replace") for prefix in prefixes))


def is_same_cluster(records: ComparedRecords, keys: ClusterKeys) -> bool:
    """Compare the kube-system namespace, which an API server creates anew if it finds an empty database."""
    key = f"{keys.prefix}".encode() + KUBE_SYSTEM_SUFFIX
    if key not in records.changed:
        return True
    if records.newer is None or key not in records.newer:
        return False
    old, new = records.restored[key], records.newer[key]
    before, after = (read_object(key, version.value or b"", keys=keys) for version in (old, new))
    if before is not None and after is not None and before.uid and after.uid:
        return before.uid == after.uid
    return old.create_revision == new.create_revision and old.version < new.version


def analyze(records: ComparedRecords, selector: RecordSelector, options: AnalysisOptions) -> Analysis:
    clusters = find_clusters(records.restored)
    groups: dict[tuple[EffectCode, bool], list[AffectedObject]] = defaultdict(list)
    edits = []
    restored_clusters = []
    writes: dict[bytes, bytes | None] = {}
    other_changes = Counter[str]()
    for keys in clusters:
        own_records = records if is_same_cluster(records, keys) else records.without_newer_state()
        states = ClusterStates(own_records, keys, now=options.now)
        terminating = filter(None, (ObjectName.of_key(key, keys) for key in selector.may_be_terminating))
        pods = PodChanges(states)
        lost = LostNodes(states)
        stranded = StrandedWorkloads(pods, lost.names)
        results = [*_run_rules(states, pods, lost, terminating, options), *stranded.effects()]
        # After an earlier restore, objects from before the restore point can be in use too. They justify no edit,
        # except to keep two writers apart, but the restore changes them like any other object.
        running = states
        if states.has_diverged:
            running = ClusterStates(replace(own_records, diverged_before=None), keys, now=options.now)
        results += (*check_forgotten_volumes(running), *check_other_objects(running))
        results += _check_writers(states, running, pods, lost, results, is_exact=options.is_exact)
        results += (Effect(EffectCode.UNREADABLE, name) for name in states.unreadable | running.unreadable)
        results.sort(key=_by_namespace)
        results += check_workloads(running)  # This rule has its own order.
        if options.lists_workloads:
            evicted_from = () if options.is_exact else stranded.evicted_from
            restored_clusters.append(describe_cluster(states, pods, lost_nodes=evicted_from))
        edited = {result.subject for result in results if isinstance(result, Edit) and not options.is_exact}
        prefix = f"{keys.prefix}" if len(clusters) > 1 else ""
        for result in results:
            if isinstance(result, Effect):
                if _applies(result, edited, is_exact=options.is_exact):
                    group = groups[result.code, result.is_prevented and not options.is_exact]
                    group.append(_describe(result.subject, result.detail, prefix))
            elif not options.is_exact:
                writes[states.key_of(result.subject)] = result.result.encoded() if result.result else None
                edits.append(_describe(result.subject, result.description, prefix))
        named = {result.subject for result in results}
        for resource in sorted(set(states.resources) - ROUTINE_RESOURCES):
            other_changes.update(resource for name in running.changed_names(resource) if name not in named)

    effects = tuple(
        EffectGroup(code=code.value, is_prevented=is_prevented, count=len(objects), objects=tuple(objects))
        for code in EffectCode
        for is_prevented in (False, True)
        if (objects := groups[code, is_prevented])
    )
    impact = WorkloadImpact(effects=effects, edits=tuple(edits), other_changes=other_changes)
    return Analysis(impact, writes, ExpectedWorkloads(clusters=tuple(restored_clusters)))


def _run_rules(
    states: ClusterStates,
    pods: PodChanges,
    lost: LostNodes,
    terminating: Iterable[ObjectName],
    options: AnalysisOptions,
) -> RuleResults:
    deletions = PendingDeletions(states, terminating)
    run_results = RunResults(states)
    yield from check_volumes(states, deletions)
    yield from check_deletions(states, deletions)
    yield from check_jobs(states, pods, run_results)
    yield from check_cron_jobs(states, run_results)
    yield from check_webhooks(states, lost.names)
    yield from check_nodes(states, deleted_nodes=options.deleted_nodes)
    yield from add_control_plane_nodes(states, options.control_plane)
    yield from check_operator(states)


def _check_writers(
    states: ClusterStates,
    running: ClusterStates,
    pods: PodChanges,
    lost: LostNodes,
    earlier: Iterable[Effect | Edit],
    *,
    is_exact: bool,
) -> list[Effect | Edit]:
    edited = {result.subject: result.result for result in earlier if isinstance(result, Edit) and not is_exact}
    writers = Writers(running)
    rule = OverlapRule(running, writers, lost, edited)
    overlaps = list(rule.check(is_exact=is_exact))
    running_pods = pods if running is states else PodChanges(running)
    return [*overlaps, *check_images(running, running_pods, writers, later=states, ended={*edited, *rule.upgraded})]


def _applies(effect: Effect, edited: Collection[ObjectName], *, is_exact: bool) -> bool:
    if effect.code is EffectCode.RESULT_REVERTED:  # An exact restore repeats the run.
        return not is_exact
    return effect.code is not EffectCode.FINALIZER_FORGOTTEN or effect.subject not in edited


def _by_namespace(result: Effect | Edit) -> tuple[str, ObjectName]:
    """Cluster-scoped objects come first, because a volume must be restored before its claim."""
    return result.subject.namespace, result.subject


def _describe(name: ObjectName, detail: str, prefix: str) -> AffectedObject:
    return AffectedObject(**name._asdict(), detail=detail, etcd_prefix=prefix)
