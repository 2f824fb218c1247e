"""Deletes stale keys that were restored with the data, such as the addresses of lost API servers."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.steps import RemoveAddresses
from etcd_dr.domain.stale_state import parse_masterlease_address
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution


def remove_addresses(step: RemoveAddresses, execution: RecoveryExecution) -> StepFacts:
    removed = delete_restored_keys(filter(parse_masterlease_address, step.keys), step.endpoint, execution)
    return {"removed": ", ".join(key.rpartition("/")[2] for key in removed)}


def delete_restored_keys(keys: Iterable[str], endpoint: str, execution: RecoveryExecution) -> list[str]:
    """Delete the etcd keys that have not been updated since the restore, and return them."""
    restored_revision = read_restored_revision(execution)
    limits = execution.limits
    removed = []
    with execution.admin(endpoint) as admin:
        for key in keys:
            raw_key = key.encode()
            versions = execution.retry(partial(admin.sample_keys, [raw_key], deadline=limits.call_deadline))
            revision = KeyVersion.parse(versions[raw_key]).revision if versions.get(raw_key) is not None else 0
            if not 0 < revision <= restored_revision:
                continue
            if execution.retry(partial(admin.delete_unchanged, raw_key, revision, deadline=limits.change_deadline)):
                removed.append(key)
    return removed


def read_restored_revision(execution: RecoveryExecution) -> int:
    """Return the new cluster's initial revision, or 0 if the recovery did not create a new cluster."""
    verified = execution.facts_of(steps.VerifyCluster) if execution.plan.expected is not None else None
    revision = (verified or {}).get("current_revision")
    return revision if isinstance(revision, int) else 0
