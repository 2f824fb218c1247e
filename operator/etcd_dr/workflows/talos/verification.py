"""Verifies a recovered Talos cluster.

If only the Talos API is configured, hashes are computed from a snapshot of each member. In that case, no test key can
be written, and the journal records that this check was skipped.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.steps import TalosVerifyCluster
from etcd_dr.errors import EtcdError, RevisionUnavailable, SnapshotDamaged
from etcd_dr.workflows.recovery.steps.cluster_steps import (
    await_agreement,
    check_alarms,
    compare_hashes,
    compare_live,
    identify_members,
)
from etcd_dr.workflows.recovery.steps.data_directories import predicted_hash
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.platform import OLD_MEMBER_TIMEOUT_SECONDS
from etcd_dr.workflows.recovery.steps.promises import ReportedHash, check_no_second_cluster, check_revision
from etcd_dr.workflows.recovery.steps.source_data import save_snapshot
from etcd_dr.workflows.talos.access import open_talos_node, using_etcd_api
from etcd_dr.workflows.talos.member_client import open_talos_member

_WRITE_TEST_SKIPPED = "the write test was skipped because no etcd client certificates are configured"


def verify_cluster(step: TalosVerifyCluster, execution: RecoveryExecution) -> StepFacts:
    """Raise VerificationFailed if a check fails. The result's `not_compared` field describes any skipped checks."""
    membership = await_agreement(step, execution, open_member=open_talos_member)
    check_no_second_cluster(execution)
    etcd_execution = using_etcd_api(execution)
    if etcd_execution is None:
        return membership | _compare_snapshots(step, execution)
    # A node can have several configured endpoints, so the members need not be distinct.
    endpoints = _endpoints_on_nodes(step, etcd_execution)
    member_ids = etcd_execution.retry(partial(identify_members, endpoints, etcd_execution))
    return membership | compare_live(step, etcd_execution, member_ids)


def find_old_cluster(execution: RecoveryExecution, new_members: Collection[str]) -> list[str]:
    """Return the lost nodes that are back and have a leader. A node with old data cannot join the new cluster."""
    plan = execution.plan

    def has_leader(name: str) -> bool:
        with suppress(EtcdError), open_talos_node(execution, name) as node:
            return bool(node.etcd_status(deadline=OLD_MEMBER_TIMEOUT_SECONDS).leader_id)
        return False

    lost = [m.node for m in plan.facts.members if m.node and m.node not in (*new_members, *plan.moves)]
    return list(compress(lost, run_all(has_leader, lost)))


def _endpoints_on_nodes(step: TalosVerifyCluster, execution: RecoveryExecution) -> Sequence[str]:
    """Return the etcd endpoints on `step.contact_points`, or all endpoints if none match.

    Other nodes are skipped because they may be down until a later recovery repairs them.
    """
    hosts = {url_host_port(f"//{node}")[0] for node in step.contact_points}
    endpoints = execution.ports.connector.endpoints
    return [endpoint for endpoint in endpoints if url_host_port(endpoint)[0] in hosts] or endpoints


def _compare_snapshots(step: TalosVerifyCluster, execution: RecoveryExecution) -> StepFacts:
    paths = {name: execution.workspace.path("verify", f"{name}.db") for name in step.contact_points}
    try:
        statuses = {name: _save_node_snapshot(name, path, execution) for name, path in paths.items()}
        revision = min(status.current_revision for status in statuses.values())
        check_revision(revision, step, execution.plan)
        facts = {"current_revision": revision} | _compare_snapshot_hashes(paths, statuses, execution)
    finally:
        execution.workspace.discard(execution.workspace.directory / "verify")

    def read_alarms() -> Sequence[Alarm]:
        with open_talos_member(step.contact_points[0], execution) as member:
            return member.alarms()

    check_alarms(execution.retry(read_alarms), execution, disarm_command="talosctl etcd alarm disarm")
    return facts


def _save_node_snapshot(name: str, path: Path, execution: RecoveryExecution) -> DatabaseStatus:
    with open_talos_node(execution, name) as node:
        save_snapshot(execution, node, path, subject=name, size_bytes=8 << 30)
    examination = boltdb.examine(path, live_keys=False)
    if examination.status is None or not examination.is_intact:
        raise SnapshotDamaged("the snapshot received from the node is damaged", subject=name)
    return examination.status


def _compare_snapshot_hashes(
    paths: Mapping[str, Path], statuses: Mapping[str, DatabaseStatus], execution: RecoveryExecution
) -> StepFacts:
    predicted = predicted_hash(execution)
    compact_revision = max(status.compact_revision for status in statuses.values())
    revision = min(status.current_revision for status in statuses.values())
    if predicted is not None and compact_revision <= predicted.compact_revision and predicted.revision <= revision:
        revision = predicted.revision
        compact_revision = predicted.compact_revision
    try:
        hashes = {
            name: boltdb.hash_kv(path, revision=revision, compact_revision=compact_revision)
            for name, path in paths.items()
        }
    except RevisionUnavailable as error:
        return {
            "hash": None,
            "not_compared": f"the members' data could not be compared ({error.message}); {_WRITE_TEST_SKIPPED}",
        }
    facts = compare_hashes([ReportedHash(name, hash_kv) for name, hash_kv in hashes.items()], predicted, execution)
    if predicted is not None and not facts["is_as_predicted"]:
        return facts | {
            "not_compared": (
                "the members have the same data as each other. They could not be compared with the restored "
                f"data because of new writes or a compaction; {_WRITE_TEST_SKIPPED}"
            )
        }
    return facts | {"not_compared": _WRITE_TEST_SKIPPED}
