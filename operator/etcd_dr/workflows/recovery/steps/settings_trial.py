"""Checks that the etcd on a node accepts its settings, before a plan relies on starting it."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.etcd import SettingsTrial
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.readiness.kit import skipped_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.blockers import ETCD_SETTINGS, with_override
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import NodeError
from etcd_dr.ports.control_plane import CheckableNode
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

LOG_FINDINGS = ("log.flag_unknown", "log.address")
"""The findings from etcd's old log, which are needed only if the trial has no result."""
_CHANGES_FILES = (steps.RestoreControlPlaneFiles, steps.ReplaceFiles)


def try_etcd_settings(
    name: str, remaining: Sequence[steps.PlanStep], execution: RecoveryExecution
) -> SettingsTrial | None:
    """Return the result of the trial, or None if the `remaining` steps do not start etcd with its current settings."""
    own_steps = [step for step in remaining if step.node == name]
    if not any(isinstance(step, steps.StartEtcd) for step in own_steps):
        return None
    node = execution.node(name)
    if not isinstance(node, CheckableNode) or any(step.changes_settings for step in own_steps):
        return None
    gets_files = any(isinstance(step, _CHANGES_FILES) for step in own_steps)
    try:
        return node.try_settings(gets_files=gets_files, deadline=execution.limits.node_deadline)
    except NodeError as error:
        return SettingsTrial(None, error.message)


def describe_trial(name: str, trial: SettingsTrial | None, execution: RecoveryExecution) -> list[Finding]:
    if trial is None or trial.is_accepted:
        return []
    reason = escape_unprintable(trial.reason)
    if trial.is_accepted is None:
        return [skipped_check(f"settings {name}", f"etcd's settings were not tested: {reason}")]
    location = get_platform(execution.plan.platform).advice.settings_location
    failure = Finding(
        ETCD_SETTINGS,
        Severity.CRITICAL,
        f"etcd cannot start with its current settings: {reason}",
        f"Check the recent changes to {location}, and to the files that etcd reads. Do not restart etcd before you have "
        "corrected them.",
        member=name,
    )
    return [with_override(failure, execution.plan)]
