"""The recovery step that protects workloads and locks, by appending records to the verified database.

- No client can see the data without the edits, because they precede the data directories. This also holds on Talos,
  where the clients cannot be stopped. An abort discards the edits together with the new cluster.
- The step compares the states again, because the cluster has kept running since the plan was shown.
- All members must get the same data, so a repeated step uses the earlier edits unless the gate has marked them stale.
  They contain values, so the journal has them encrypted like a snapshot.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from pathlib import Path

from pydantic import TypeAdapter

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.changes.payload import ChangeBatch, PayloadWriter, parse_payload
from etcd_dr.domain.database import KeyVersion, lease_record
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.leases import CLIENTS_FACT, current_impact
from etcd_dr.domain.recovery.checks.workloads import endangers_more, require_confirmed_impact
from etcd_dr.domain.recovery.execution.journal import MAX_ENTRY_BYTES, STALE_FACT, EntryKind, JournalProgress, StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.workload_plan import (
    require_examined_leases,
)
from etcd_dr.domain.recovery.steps import FetchSnapshot, FetchSurvivor, ProtectWorkloads
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.workloads.expected import EXPECTED_WORKLOADS_FACT, ExpectedWorkloads, RestoredCluster
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.errors import ConfigError, FileUnreadable, RecoveryError, VerificationFailed
from etcd_dr.workflows.recovery.steps.compare_clients import examine_survivor
from etcd_dr.workflows.recovery.steps.compare_workloads import compare_workloads, read_final_holders
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import describe_edited_source, is_fetched, source_file

HOLDERS_FACT = "holders_sha256"
"""The fact that makes the gate compare the locks again after etcd has stopped."""
_HOLDERS_REVISION_FACT = "holders_revision"
_MAX_FACT_BYTES = MAX_ENTRY_BYTES // 3  # An entry has two large facts, which grow when they are encoded.
_MAX_EXPECTED_BYTES = MAX_ENTRY_BYTES // 8
_FIRST_LEASED_SUB_REVISION = 1 << 20
"""Keeps an edit distinct from the old cluster's write at the same revision, which would suggest a common history."""


def protect_workloads(step: ProtectWorkloads, execution: RecoveryExecution) -> StepFacts:
    fetched = execution.facts_of(FetchSnapshot, FetchSurvivor) or {}
    facts = execution.recorder.progress.facts.get(step.id)
    if facts is None or _is_marked_stale(step, execution):
        facts = _decide_edits(step, execution)
    if "edits_sha256" not in facts:
        return facts | fetched
    _append_edits(_load_edits(facts, execution), fetched, execution)
    return facts | describe_edited_source(execution)


def _decide_edits(step: ProtectWorkloads, execution: RecoveryExecution) -> StepFacts:
    plan = execution.plan
    facts: StepFacts = {}
    writes: Sequence[KeyVersion] = ()
    if plan.method is RecoveryMethod.REBUILD:
        stop = execution.context.raise_if_cancelled
        clients = examine_survivor(source_file(execution), is_exact=step.is_exact, stop=stop)
    else:
        comparison = compare_workloads(step, execution, lists_workloads=step.is_kubernetes)
        clients = comparison.clients
        writes = comparison.writes
        require_examined_leases(plan, clients.impact)
        if step.is_kubernetes:
            require_confirmed_impact(plan, comparison.impact)
            facts["workloads"] = comparison.impact.limited_to(_MAX_FACT_BYTES).model_dump_json()
            facts[EXPECTED_WORKLOADS_FACT] = _format_expected(comparison.expected)

    has_leases = clients.impact.may_have_leases
    if has_leases or plan.clients is not None:
        facts[CLIENTS_FACT] = clients.impact.model_dump_json()
    if (final := clients.final_state) is not None and (has_leases or final.lock_leases or not step.is_kubernetes):
        facts |= {HOLDERS_FACT: final.holders_digest, _HOLDERS_REVISION_FACT: final.revision}
    if writes or clients.edits.records or clients.edits.ttl_seconds:
        facts |= _save_edits([*writes, *clients.edits.records], clients.edits.ttl_seconds, execution)
    return facts


def _format_expected(expected: ExpectedWorkloads) -> str:
    text = expected.model_dump_json(exclude_defaults=True)
    return text if len(text) <= _MAX_EXPECTED_BYTES else expected.without_names().model_dump_json()


def restored_clusters(plan: Plan, progress: JournalProgress) -> tuple[RestoredCluster, ...]:
    """Return the Kubernetes clusters in the restore point. There are none if the recovery is not a restore."""
    step = plan.protection_step
    fact = progress.facts.get(step.id, {}).get(EXPECTED_WORKLOADS_FACT) if step is not None else None
    return ExpectedWorkloads.model_validate_json(str(fact)).clusters if fact else ()


def _is_marked_stale(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    entries = (entry for entry in reversed(execution.recorder.entries) if entry.step == step.id)
    return any(STALE_FACT in entry.facts for entry in takewhile(lambda e: e.kind is not EntryKind.DONE, entries))


def has_unconfirmed_locks(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    """Return whether the finished step has found locks that can change hands, and are not compared after the stop."""
    facts = execution.recorder.progress.facts[step.id]
    if HOLDERS_FACT in facts or step.is_exact or execution.plan.method is RecoveryMethod.REBUILD:
        return False
    is_serving = step.serving_member is not None or any(member.is_current for member in step.members)
    return is_serving and current_impact(execution.position).may_have_leases


def is_protection_stale(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    """Return whether the edited database needs more edits. Without that database, assume so."""
    if not is_fetched(step, execution):
        return True
    comparison = compare_workloads(step, execution)
    if comparison.clients.edits.records and HOLDERS_FACT not in execution.recorder.progress.facts[step.id]:
        return True
    earlier = execution.recorder.progress.facts[step.id].get("workloads")
    if earlier is None or not any(member.is_current for member in step.members):
        return False
    return endangers_more(comparison.impact, than=WorkloadImpact.model_validate_json(str(earlier)))


def have_holders_changed(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    """Compare the locks in the stopped members' data with those that the step has seen. If in doubt, assume a change."""
    facts = execution.recorder.progress.facts[step.id]
    if max(execution.final_revisions.values(), default=-1) == facts.get(_HOLDERS_REVISION_FACT):
        return False
    return read_final_holders(step, execution) != facts[HOLDERS_FACT]


def _edits_file(execution: RecoveryExecution) -> Path:
    return execution.workspace.path("source", "edits")


def _save_edits(
    writes: Sequence[KeyVersion], ttl_seconds: Mapping[int, int], execution: RecoveryExecution
) -> StepFacts:
    """Save the edits in the format of the change log, and return the facts with which they can be loaded."""
    writer = PayloadWriter()
    for lease, seconds in ttl_seconds.items():
        writer.add_lease(lease, seconds)
    ordered = sorted(writes, key=lambda write: (write.revision, bool(write.lease)))
    events = [encode_field(1, 1) * (write.value is None) + encode_field(2, write.to_record()) for write in ordered]
    writer.add_revision(events, received_ms=0)
    payload = writer.payload()
    digest, _ = execution.save(_edits_file(execution), lambda write: write(payload))
    facts: StepFacts = {"edits_sha256": digest.hex, "edits_bytes": len(payload)}

    encoded = bytearray()
    try:
        encoder = execution.ports.tools.encoder
        encoder.encode(iter([payload]), encoded.extend)
    except ConfigError:  # A recovery that saves no snapshots needs no recipient.
        return facts
    if len(encoded) > _MAX_FACT_BYTES:
        return facts
    stages = TypeAdapter(tuple[StageFacts, ...]).dump_json(encoder.stages)
    return facts | {"edits": b64encode(encoded).decode(), "edits_stages": stages.decode()}


def _load_edits(facts: StepFacts, execution: RecoveryExecution) -> bytes:
    size_bytes = int(facts["edits_bytes"] or 0)
    subject = f"the journal of recovery {execution.recovery_id}"
    payload = bytearray()
    if execution.workspace.size_bytes(_edits_file(execution)) == size_bytes:
        payload += execution.workspace.read_head(_edits_file(execution), limit_bytes=size_bytes)
    elif "edits" in facts:
        stages = TypeAdapter(tuple[StageFacts, ...]).validate_json(str(facts["edits_stages"]))
        chunks = iter([b64decode(str(facts["edits"]))])
        decoder = execution.ports.tools.decoder
        decoder.decode(chunks, payload.extend, stages=stages, subject=subject, limit_bytes=size_bytes)
    if hashlib.sha256(payload).hexdigest() != facts["edits_sha256"]:
        raise RecoveryError(
            "cannot read the changes that protect the workloads",
            subject=subject,
            next_step="Resume the recovery on the machine that started it, or abort it and start again.",
        )
    return bytes(payload)


def _parse_edits(payload: bytes, *, first_revision: int) -> ChangeBatch:
    """Return the edits at the revisions that their records state. A deletion states none, and belongs to the first."""
    edits = parse_payload(payload, first_revision)
    main = edits.main.copy()
    marked_sub = edits.marked_sub.copy()
    for row, version in enumerate(map(KeyVersion.parse, edits.records)):
        if version.lease:
            main[row] = version.revision
            marked_sub[row] = 2 * (_FIRST_LEASED_SUB_REVISION + row)
    return replace(edits, main=main, marked_sub=marked_sub)


def _edited_leases(path: Path, ttl_seconds: Mapping[int, int]) -> dict[bytes, bytes]:
    """Return the contents of the bucket `lease`. A TTL of 0 ends a lease."""
    records = dict(boltdb.iter_records(path, b"lease"))
    for lease, seconds in ttl_seconds.items():
        name, record = lease_record(lease, seconds)
        if seconds:
            records.setdefault(name, record)
        else:
            records.pop(name, None)
    return records


def _append_edits(payload: bytes, fetched: StepFacts, execution: RecoveryExecution) -> None:
    path = source_file(execution)
    revision = int(fetched["revision"] or 0)
    edits = _parse_edits(payload, first_revision=revision + 1)
    buckets = {b"lease": _edited_leases(path, edits.leases)} if edits.leases else {}
    try:
        with NewRecords(path.parent) as records:
            records.add(edits)
            records.seal()
            truncate_after_pages(path)
            extend_database(path, records, buckets=buckets)
    except OSError as error:
        raise FileUnreadable(
            f"cannot change the database: {error.strerror or error}",
            subject=str(path),
            next_step="Check the free space in the state directory.",
        ) from error
    if fetched["hash"] is not None and boltdb.hash_kv(path, revision=revision).hash != fetched["hash"]:
        raise VerificationFailed(
            f"the changed database no longer has the hash of the restore point at revision {revision}",
            subject=str(path),
            next_step="If this happens again, abort the recovery, and start again with --exact.",
        )
