"""Works out what depends on the lost machines: their Nodes, the webhooks that ran on them, and their API endpoint."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import compress

from etcd_dr.concurrency import run_all
from etcd_dr.domain.kubeadm.cluster_records import NODE_KEY, ClusterRecords
from etcd_dr.domain.kubeadm.endpoint_references import SEARCHED_COLLECTIONS, EndpointChange, EndpointReference
from etcd_dr.domain.kubeadm.webhook_deadlocks import find_webhook_nodes, predict_deadlocks
from etcd_dr.domain.kubeadm.worker_tasks import format_names
from etcd_dr.domain.nodes.node_objects import NodeMarks
from etcd_dr.domain.objects.relaxed_webhooks import WebhookExemption
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.workflows.kubeadm.access import kubeadm_node
from etcd_dr.workflows.kubeadm.blueprint import Blueprint
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

ReadObjects = Callable[[Mapping[bytes, str]], Iterable[StoredObject]]

_MAX_PROBED_WORKERS = 24
_PARALLEL_PROBES = 8  # By default, sshd allows 10 sessions on one connection.


def describe_nodes(
    blueprint: Blueprint,
    records: ClusterRecords,
    execution: RecoveryExecution,
    read_objects: ReadObjects,
    *,
    has_new_ca: bool,
) -> StepFacts:
    """Return the facts about the old Nodes, and about the webhooks and other objects that depend on them."""
    step = blueprint.step
    lost = blueprint.lost_nodes
    reused = next((node for node in lost if node.name == step.machines[0].name and not step.donor), None)
    change = EndpointChange(blueprint.settings.published_endpoint, blueprint.endpoint)
    changes_endpoint = change.old != change.new
    references, facts = _search_endpoint(change, read_objects) if changes_endpoint else ([], {})
    updated = [reference.stored for reference in references if reference.has_known_settings]
    unreachable = _find_unreachable_workers(step.machines[0].node, records, execution)
    has_joins = len(step.machines) > 1
    replaces_daemons = any(stored.kind == "DaemonSet" for stored in updated)
    exemptions = predict_deadlocks(
        records,
        lost_nodes={node.name for node in lost if node is not reused},
        lost_workers=unreachable,
        is_total_loss=not step.donor,
        needs_network_pods=reused is None or replaces_daemons or (changes_endpoint and has_joins),
        disconnects_workers=changes_endpoint or has_new_ca,
        has_joins=has_joins,
        updated_objects=updated,
    )
    # Only the running control plane shows which workers report, so prepare for the case that none does.
    without_workers = predict_deadlocks(
        records, lost_nodes=(), lost_workers=records.worker_kubelets, is_total_loss=False, needs_network_pods=False
    )
    facts |= {
        "webhooks": _to_json(exemptions),
        "worker_webhooks": _to_json(without_workers),
        "disconnected_workers": format_names(sorted(records.worker_kubelets)) if changes_endpoint else "",
        "unreachable_workers": ", ".join(unreachable),
        "location_labels": ", ".join(sorted({label for node in lost for label in node.location_labels})),
        "lacks_cloud_provider": any(node.provider_id for node in lost)
        and "cloud-provider" not in blueprint.kubelet.flags,
    }
    if reused is not None and reused.identifies_machine:
        facts["first_node_key"] = f"{records.key_prefix}{NODE_KEY.decode()}{reused.name}"
        facts["first_node_marks"] = NodeMarks.inherited_from(reused).model_dump_json()
    if has_new_ca:
        namespaces = sorted({"kube-system", *(stored.namespace for stored in records.of_kind("DaemonSet"))})
        facts["old_ca_keys"] = "\n".join(
            f"{records.key_prefix}/configmaps/{name}/kube-root-ca.crt" for name in namespaces
        )
    return facts


def _find_unreachable_workers(machine: str, records: ClusterRecords, execution: RecoveryExecution) -> list[str]:
    """Connect from a new machine to the kubelets, as its API server will. If none of a sample responds, all count."""
    kubelets = records.worker_kubelets
    webhook_nodes = find_webhook_nodes(records)
    sample = sorted(kubelets, key=lambda name: (name not in webhook_nodes, name))[:_MAX_PROBED_WORKERS]
    node = kubeadm_node(execution, machine)

    def is_unreachable(name: str) -> bool:
        probe = node.probe_endpoint(*kubelets[name], deadline=execution.limits.node_deadline)
        return probe.accepts_connections is False

    results = run_all(is_unreachable, sample, limit=_PARALLEL_PROBES)
    return sorted(kubelets if all(results) else compress(sample, results))


def _search_endpoint(change: EndpointChange, read_objects: ReadObjects) -> tuple[list[EndpointReference], StepFacts]:
    references: list[EndpointReference] = []
    encrypted = 0
    for stored in read_objects(SEARCHED_COLLECTIONS):
        encrypted += bool(stored.encrypted)
        references += change.find_references([stored])
    return references, {
        "endpoint_settings": ", ".join(sorted(entry.label for entry in references if entry.has_known_settings)),
        "endpoint_mentions": ", ".join(sorted(entry.label for entry in references if entry.has_other_mentions)),
        "unsearched_objects": encrypted,
    }


def _to_json(exemptions: Sequence[WebhookExemption]) -> str:
    return json.dumps([exemption.model_dump() for exemption in exemptions])
