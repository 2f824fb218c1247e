"""Finds the admission webhooks that delay or block an object restore, and explains how to proceed."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from typing import Any

from etcd_dr.domain.objects.blockers import FailedWebhook
from etcd_dr.domain.objects.relaxed_webhooks import find_relaxed_webhooks, restore_webhooks_hint
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.stale_state import WEBHOOK_KINDS, BlockingWebhook, fail_open_hint
from etcd_dr.errors import KubernetesError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.kubernetes import ObjectServer


def _list_configurations(server: ObjectServer) -> Iterator[StoredObject]:
    """Yield the webhook configurations that the user can read."""
    for kind in WEBHOOK_KINDS:
        with suppress(KubernetesError):
            if resource := server.resources().for_kind("admissionregistration.k8s.io", kind):
                yield from map(resource.wrap, server.list(resource))


def webhooks_for(resource: ApiResource, server: ObjectServer) -> tuple[str, ...]:
    """Return CONFIGURATION/WEBHOOK for each webhook whose rules match the creation of this type of object.

    Webhook selectors are not evaluated.
    """
    criteria = (("operations", "CREATE"), ("apiGroups", resource.group), ("resources", resource.plural))

    def matches_rule(rule: Mapping[str, Any]) -> bool:
        return all({"*", "*/*", value} & set(rule.get(name) or ()) for name, value in criteria)

    return tuple(
        f"{configuration.name}/{webhook['name']}"
        for configuration in _list_configurations(server)
        for webhook in configuration.body.content.get("webhooks") or ()
        if any(map(matches_rule, webhook.get("rules") or ()))
    )


def webhook_failure_hint(failed: FailedWebhook, pending_namespaces: Container[str], server: ObjectServer) -> str:
    """Return the next step for a webhook that the API server cannot call."""
    if not failed.namespace:
        return f"The webhook {failed.name} is not responding. Start the server at the URL in the error message."
    if failed.namespace not in pending_namespaces:
        return hint(
            f"The webhook {failed.name} needs Service {failed.service} and its pods. Check whether they are running:",
            ShellCommand(f"kubectl get services,pods -n {failed.namespace}"),
        )
    problem = (
        f"The webhooks that run in namespace {failed.namespace} are down, and block the restore of their own namespace."
    )
    if commands := fail_open_hint(_closed_webhooks_in(failed.namespace, server)):
        return hint(f"{problem} Let the API server admit requests without their checks while they are down:", commands)
    return f"{problem} Ask a cluster administrator to set their failurePolicy to Ignore until they run again."


def _closed_webhooks_in(namespace: str, server: ObjectServer) -> Iterator[BlockingWebhook]:
    """Yield all fail-closed webhooks of a namespace, because the API server reports only the first that fails."""
    for configuration in _list_configurations(server):
        for index, webhook in enumerate(configuration.body.content.get("webhooks") or ()):
            service = (webhook.get("clientConfig") or {}).get("service") or {}
            if service.get("namespace") == namespace and webhook.get("failurePolicy") == "Fail":
                yield BlockingWebhook(
                    kind=configuration.kind,
                    configuration=configuration.name,
                    place=index,
                    service=f"{namespace}/{service['name']}",
                    is_missing=False,
                )


def relaxed_webhook_warnings(server: ObjectServer) -> Iterator[str]:
    if relaxed := list(find_relaxed_webhooks(_list_configurations(server))):
        yield hint("admission webhooks are relaxed, and can admit unchecked requests.", restore_webhooks_hint(relaxed))
