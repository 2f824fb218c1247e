"""Kubernetes state in a snapshot that may be stale after a restore.

- An API server stores its address under `masterleases` with a 15-second lease. An address without a lease never expires
  and keeps receiving a share of in-cluster requests. A running API server rewrites its address within 10 seconds.
- A webhook with `failurePolicy: Fail` and no working backend rejects all matching writes, including those needed to
  restart its backend.
- Node objects may describe machines that no longer exist. Only control-plane nodes are recorded.

Names read from a store are untrusted, so they are validated before use in commands. Because every snapshot manifest
depends on this module, object decoding is kept separately in `domain/objects/inventory.py`.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.sealed import HIDDEN
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

MAX_STALE_ENTRIES = 20
"""The maximum number of recorded addresses, nodes or webhooks. A cluster may have thousands."""
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
FAIL_OPEN_ANNOTATION = "etcd-dr.io/fail-open-"
"""Followed by a webhook's index, this annotation marks a `failurePolicy` that must be changed back to `Fail`."""
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")
_PREFIX = re.compile(r"[-./\w]{0,200}", re.ASCII)


def parse_masterlease_address(key: str) -> str:
    prefix, _, address = key.rpartition("/masterleases/")
    try:
        return str(ipaddress.ip_address(address)) if _PREFIX.fullmatch(prefix) else ""
    except ValueError:
        return ""


def _filter_address_keys(value: Any) -> tuple[str, ...]:
    """Return only the `masterleases` keys.

    A recovery deletes the returned keys, so this stops a forged manifest from deleting other data.
    """
    keys = value if isinstance(value, list | tuple) else ()
    return tuple(key for key in keys if isinstance(key, str) and parse_masterlease_address(key))[:MAX_STALE_ENTRIES]


class RecordedNode(StoredRecord):
    """A control-plane node, with the addresses and host names that it reports."""

    name: str
    addresses: tuple[str, ...] = ()


class BlockingWebhook(StoredRecord):
    """An admission webhook that rejects requests because its Service has no working backend.

    `place` is the index of the webhook in its configuration.
    """

    kind: str
    configuration: str
    place: int
    service: str
    is_missing: bool
    """True if the Service does not exist. False if the Service exists but has no ready endpoint."""


class StaleKubernetesState(StoredRecord):
    """Kubernetes state in the database that may be stale after a restore."""

    addresses: Annotated[tuple[str, ...], BeforeValidator(_filter_address_keys)] = ()
    """The keys of API server addresses that have no lease and therefore do not expire."""
    api_servers: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)
    """The IP addresses of the API servers that were running."""
    nodes: tuple[RecordedNode, ...] = ()
    """The control-plane nodes."""
    webhooks: tuple[BlockingWebhook, ...] = ()
    """The required admission webhooks that have no working backend."""

    def without_names(self) -> StaleKubernetesState:
        hidden = (webhook.replace(configuration=HIDDEN, service=HIDDEN) for webhook in self.webhooks)
        return self.replace(webhooks=tuple(hidden))


def is_kubernetes_name(text: str) -> bool:
    """Return whether `text` is a valid Kubernetes object name, and therefore safe to use in a shell command."""
    return _NAME.fullmatch(text) is not None


def delete_nodes_hint(names: Iterable[str] = ()) -> str:
    """Return a hint with the kubectl command that deletes the given nodes.

    A placeholder is used if none of the names is valid. The command specifies `--kubeconfig`, because the current
    context may point to another cluster with the same node names, such as the snapshot's source cluster.
    """
    arguments = " ".join(filter(is_kubernetes_name, names)) or "NAME"
    return hint(
        ShellCommand(f"kubectl --kubeconfig FILE delete node {arguments}"),
        "Replace FILE with a copy of /etc/kubernetes/admin.conf from a node of this cluster.",
    )


def fail_open_hint(webhooks: Iterable[BlockingWebhook]) -> str:
    indexes_by_configuration: dict[tuple[str, str], list[int]] = {}
    for webhook in webhooks:
        if is_kubernetes_name(webhook.configuration) and webhook.kind in WEBHOOK_KINDS:
            indexes_by_configuration.setdefault((webhook.kind.lower(), webhook.configuration), []).append(webhook.place)
    commands = []
    for (kind, name), indexes in indexes_by_configuration.items():
        marks = " ".join(f"{FAIL_OPEN_ANNOTATION}{index}=true" for index in indexes)
        patch = json.dumps([_fail_open_patch(index) for index in indexes])
        commands.append(ShellCommand(f"kubectl annotate --overwrite {kind} {name} {marks}"))
        commands.append(ShellCommand(f"kubectl patch {kind} {name} --type=json -p '{patch}'"))
    if not commands:
        return ""
    return hint(*commands, "When the webhooks run again, set failurePolicy back to Fail, as `etcd-dr status` shows.")


def _fail_open_patch(index: int) -> dict[str, str]:
    return {"op": "replace", "path": f"/webhooks/{index}/failurePolicy", "value": "Ignore"}


def describe_webhooks(webhooks: Iterable[BlockingWebhook]) -> str:
    descriptions = []
    webhooks = list(webhooks)
    if any(webhook.configuration == HIDDEN for webhook in webhooks):
        return f"{format_count(len(webhooks), 'webhook')} (to show the names, specify --identity FILE)"
    for webhook in webhooks:
        reason = "does not exist" if webhook.is_missing else "has no ready endpoints"
        descriptions.append(f"{webhook.configuration} ({webhook.service} {reason})")
    return ", ".join(descriptions)
