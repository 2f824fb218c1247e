"""The facts in a journal that can name the cluster's objects or users, or quote a message that does.

All other facts stay readable in the store, because a recovery must be resumable without the key. They have numbers,
digests, paths, and the names and addresses of members and nodes.
"""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.domain.sealed import HIDDEN

_FactValue = str | int | float | bool | None

STEP_INPUTS = frozenset(
    {
        "endpoint_settings",
        "first_node_marks",
        "marks",
        "old_ca_keys",
        "old_marks",
        "registrations",
        "stranded_webhooks",
        "webhooks",
        "worker_webhooks",
    }
)
"""The names that later steps on new machines use."""

_REPORTED = frozenset(
    {
        "carried_edits",
        "dropped_edits",
        "endpoint_mentions",
        "ended_leases",
        "exemptions",
        "gave_up",
        "kms_problems",
        "labels",
        "location_labels",
        "login",
        "not_asked",
        "not_deleted",
        "operator_namespace",
        "operator_problem",
        "other_users",
        "outdated_objects",
        "pod_avoided_webhook",
        "pod_not_deleted",
        "pod_refused",
        "skipped",
        "taints",
        "unadapted_files",
        "why",
        "why_no_job",
    }
)
"""The names and messages that are only shown to the user."""

_REPORTED_TASKS = frozenset({"closed_webhooks", "webhooks_to_relax", "webhooks_to_restore"})
_HIDDEN_TASK = (
    "Check the admission webhooks. The details are encrypted, and the report in the state directory has them."
)


def hide_named_facts(facts: Mapping[str, _FactValue], *, keep_step_inputs: bool) -> dict[str, _FactValue]:
    """Replace each fact that has names with a placeholder, so that a report still shows that the fact was found."""
    hidden = _REPORTED if keep_step_inputs else _REPORTED | STEP_INPUTS
    placeholders = dict.fromkeys(hidden, HIDDEN) | dict.fromkeys(_REPORTED_TASKS, _HIDDEN_TASK)
    return {name: placeholders.get(name, value) if _has_text(value) else value for name, value in facts.items()}


def _has_text(value: object) -> bool:
    return isinstance(value, str) and value not in ("", "[]", "{}")
