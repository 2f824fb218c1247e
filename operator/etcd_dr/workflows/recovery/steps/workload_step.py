"""The recovery step that protects workloads, by appending one revision to the verified database.

- No client can see the data without the edits, because they precede the data directories. This also holds on Talos,
  where the clients cannot be stopped. An abort discards the edits together with the new cluster.
- The step compares the states again, because the cluster has kept running since the plan was shown.
- All members must get the same data, so a repeated step uses the earlier edits unless the gate has marked them stale.
  They can contain pod specifications, so the journal has them encrypted like a snapshot.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path

from pydantic import TypeAdapter

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database, truncate_after_pages
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.recovery.execution.journal import MAX_ENTRY_BYTES, STALE_FACT, EntryKind, StepFacts
from etcd_dr.domain.recovery.planning.workload_plan import endangers_more, require_confirmed_impact
from etcd_dr.domain.recovery.steps import FetchSnapshot, ProtectWorkloads
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.errors import ConfigError, FileUnreadable, RecoveryError, VerificationFailed
from etcd_dr.workflows.recovery.steps.compare_workloads import compare_workloads
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import describe_edited_source, is_fetched, source_file

_MAX_FACT_BYTES = MAX_ENTRY_BYTES // 3  # An entry has two large facts, which grow when they are encoded.


def protect_workloads(step: ProtectWorkloads, execution: RecoveryExecution) -> StepFacts:
    fetched = execution.facts_of(FetchSnapshot) or {}
    facts = execution.recorder.progress.facts.get(step.id)
    if facts is None or _is_marked_stale(step, execution):
        comparison = compare_workloads(step, execution)
        require_confirmed_impact(execution.plan, comparison.impact)
        facts = {"workloads": comparison.impact.limited_to(_MAX_FACT_BYTES).model_dump_json()}
        if comparison.writes:
            facts |= _save_edits(comparison.writes, execution)
    if "edits_sha256" not in facts:
        return facts | fetched
    _append_revision(_load_edits(facts, execution), fetched, execution)
    return facts | describe_edited_source(execution)


def _is_marked_stale(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    entries = (entry for entry in reversed(execution.recorder.entries) if entry.step == step.id)
    return any(STALE_FACT in entry.facts for entry in takewhile(lambda e: e.kind is not EntryKind.DONE, entries))


def is_protection_stale(step: ProtectWorkloads, execution: RecoveryExecution) -> bool:
    """Return whether more objects are endangered than when the step ran. Without the edited database, assume so."""
    if not is_fetched(step, execution):
        return True
    earlier = WorkloadImpact.model_validate_json(str(execution.recorder.progress.facts[step.id]["workloads"]))
    return endangers_more(compare_workloads(step, execution).impact, than=earlier)


def _edits_file(execution: RecoveryExecution) -> Path:
    return execution.workspace.path("source", "edits")


def _save_edits(writes: Sequence[KeyVersion], execution: RecoveryExecution) -> StepFacts:
    """Save the edits in the format of the change log, and return the facts with which they can be loaded."""
    writer = PayloadWriter()
    events = [encode_field(1, 1) * (write.value is None) + encode_field(2, write.to_record()) for write in writes]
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


def _append_revision(payload: bytes, fetched: StepFacts, execution: RecoveryExecution) -> None:
    path = source_file(execution)
    revision = int(fetched["revision"] or 0)
    try:
        with NewRecords(path.parent) as records:
            records.add(parse_payload(payload, revision + 1))
            records.seal()
            truncate_after_pages(path)
            extend_database(path, records)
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
