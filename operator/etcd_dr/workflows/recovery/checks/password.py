"""Compares the configured etcd password with the data before a recovery starts or resumes, so that the user can be asked.

If the data cannot be read yet, nothing is reported. The step that downloads it applies the rule (`steps/password.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.steps import FetchSnapshot, FetchSurvivor
from etcd_dr.errors import Cancelled, EtcdDrError, SnapshotDamaged
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.steps import password, source_data
from etcd_dr.workflows.recovery.steps.disk_budget import require_workspace_bytes
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts


def find_password_risks(position: RecoveryPosition, open_ports: Callable[[], RecoveryPorts]) -> list[Risk]:
    """Raises RecoveryError if the configured user does not exist in the data."""
    step = next((step for step in position.pending if isinstance(step, FetchSnapshot | FetchSurvivor)), None)
    if step is None:
        return []
    ports = open_ports()
    login = ports.tools.login
    if login is None or not login.in_use.user:
        return []

    plan = position.plan
    journal = ports.journal if position.progress.started_at is not None else None
    with ports.workspaces.acquire(plan.recovery_id) as workspace, ExitStack() as cleanup:
        execution = RecoveryExecution(plan, ports, workspace, JournalRecorder(plan, journal, ports.context, by=""))
        if password.is_password_decided(step, execution) or password.keeps_current_password(execution):
            return []
        path = _find_database(step, execution, cleanup)
        try:
            user = password.check_login(step, login, path).mismatch if path is not None else None
        except (SnapshotDamaged, MalformedProtobuf):  # A copy of a running member's file can be inconsistent.
            return []
        risk = password.find_password_risk(step, user, execution) if user is not None else None
        return [risk] if risk is not None else []


def _find_database(
    step: FetchSnapshot | FetchSurvivor, execution: RecoveryExecution, cleanup: ExitStack
) -> Path | None:
    """Return the downloaded database or a temporary copy, or None if it has no users or cannot be read now."""
    path = source_data.source_file(execution)
    if execution.workspace.size_bytes(path):
        return path
    cleanup.callback(execution.workspace.discard, path)
    cleanup.callback(execution.workspace.discard, source_data.preview_file(execution))
    ports = replace(execution.ports, no_store_writes=True)
    preview = replace(execution, ports=ports, recorder=JournalRecorder(execution.plan, None, ports.context, by=""))
    try:
        size_bytes = source_data.planned_source_bytes(preview) or 0
        require_workspace_bytes(ports.workspaces, size_bytes, reserved_bytes=MARGIN_BYTES)
        if isinstance(step, FetchSurvivor):
            return source_data.database_for_checks(preview)
        if not source_data.read_source_manifest(step, preview).database.auth_enabled:
            return None
        # The change log has no users, so the snapshot is enough.
        source_data.fetch_from_store(step.model_copy(update={"restore_point": None}), preview, with_early_copies=False)
    except Cancelled:
        raise
    except EtcdDrError as error:
        execution.warn("recovery.password_not_compared", node=step.node, error=error)
        return None
    return path
