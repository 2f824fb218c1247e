"""Finds the admission webhooks that were relaxed for a recovery, and builds the commands that restore them.

The evidence is in the webhook's own configuration, so it also returns with any snapshot that has the change.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import NAME, StoredObject
from etcd_dr.domain.stale_state import FAIL_OPEN_ANNOTATION
from etcd_dr.hints import ShellCommand, hint

CONDITION_NAME = "etcd-dr.io/recovery"
WEBHOOK_RELAXED = "kubernetes.webhook_relaxed"


@dataclass(frozen=True, slots=True)
class RelaxedConfiguration:
    """The names of the relaxed webhooks in one configuration, and the command that restores them."""

    webhooks: tuple[str, ...]
    restore_command: str


def condition_names(kind: str, webhook: ObjectBody) -> tuple[str, ...]:
    return webhook.texts(ObjectField(12 if kind.startswith("Mutating") else 11, "matchConditions"), NAME)


def find_relaxed_webhooks(configurations: Iterable[StoredObject]) -> Iterator[RelaxedConfiguration]:
    for stored in configurations:
        changes: dict[str, dict[str, object]] = {}
        for index, webhook in enumerate(stored.body.parts(ObjectField(2, "webhooks"))):
            change: dict[str, object] = {}
            if CONDITION_NAME in condition_names(stored.kind, webhook):
                change["matchConditions"] = [{"name": CONDITION_NAME, "$patch": "delete"}]
            fails_open = webhook.text(ObjectField(4, "failurePolicy")) == "Ignore"
            if fails_open and f"{FAIL_OPEN_ANNOTATION}{index}" in stored.annotations:
                change["failurePolicy"] = "Fail"
            if change:
                changes[webhook.text(NAME)] = change
        if not changes:
            continue
        patch: dict[str, object] = {"webhooks": [{"name": name, **change} for name, change in changes.items()]}
        if marks := [key for key in stored.annotations if key.startswith(FAIL_OPEN_ANNOTATION)]:
            patch["metadata"] = {"annotations": dict.fromkeys(marks)}
        text = json.dumps(patch, separators=(",", ":"))
        command = shlex.join(["kubectl", "patch", stored.kind.lower(), stored.name, "-p", text])
        yield RelaxedConfiguration(tuple(changes), command)


def restore_webhooks_hint(relaxed: Sequence[RelaxedConfiguration]) -> str:
    return hint(
        "When the pods of the relaxed admission webhooks are ready, restore the webhooks' settings:",
        *(ShellCommand(configuration.restore_command) for configuration in relaxed),
    )


def describe_relaxed_webhooks(relaxed: Iterable[RelaxedConfiguration]) -> Iterator[Finding]:
    for configuration in relaxed:
        names = ", ".join(configuration.webhooks)
        summary = f"admission webhooks were relaxed for a recovery, and can admit unchecked requests: {names}"
        yield Finding(WEBHOOK_RELAXED, Severity.WARNING, summary, restore_webhooks_hint([configuration]), about=names)


class WebhookExemption(BaseModel):
    """The requests that one webhook must skip during a recovery.

    Each scope is a resource and a namespace, which is empty for a cluster-scoped resource. `is_required` is false if
    the recovery may also succeed without the exemption. `blocks_workers` is true if no worker can join without it.
    """

    model_config = ConfigDict(frozen=True)

    kind: str
    configuration: str
    webhook: str
    scopes: tuple[tuple[str, str], ...]
    is_required: bool
    blocks_workers: bool = False

    def covers(self, other: WebhookExemption) -> bool:
        is_same = (self.kind, self.configuration, self.webhook) == (other.kind, other.configuration, other.webhook)
        return is_same and set(self.scopes) >= set(other.scopes)

    @property
    def description(self) -> str:
        scopes = (f"{resource} in {namespace}" if namespace else resource for resource, namespace in self.scopes)
        return f"{self.webhook} ({', '.join(scopes)})"

    @property
    def match_condition(self) -> dict[str, str]:
        """An entry for the webhook's `matchConditions`, which excludes exactly these scopes."""
        scope = "request.resource.resource + ' ' + (has(request.namespace) ? request.namespace : '')"
        excluded = json.dumps([" ".join(pair) for pair in self.scopes])
        return {"name": CONDITION_NAME, "expression": f"!({scope} in {excluded})"}
