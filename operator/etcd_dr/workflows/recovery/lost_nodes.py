"""Work out what depends on the machines that a recovery replaces."""

from __future__ import annotations

import json

from etcd_dr.domain.nodes.node_objects import NodeMarks
from etcd_dr.domain.recovery.cluster_records import NODE_KEY, ClusterRecords
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.recovery.webhook_deadlocks import predict_deadlocks
from etcd_dr.workflows.recovery.blueprint import Blueprint


def describe_nodes(blueprint: Blueprint, records: ClusterRecords) -> StepFacts:
    """Return the facts about the old Nodes, and about the webhooks that depend on them."""
    step = blueprint.step
    lost = blueprint.lost_nodes
    reused = next((node for node in lost if node.name == step.machines[0].name and not step.donor), None)
    disconnects_workers = blueprint.endpoint != blueprint.settings.published_endpoint
    exemptions = predict_deadlocks(
        records,
        lost_nodes={node.name for node in lost if node is not reused},
        is_total_loss=not step.donor,
        needs_network_pods=reused is None or (disconnects_workers and len(step.machines) > 1),
    )
    facts: StepFacts = {
        "webhooks": json.dumps([exemption.model_dump() for exemption in exemptions]),
        "location_labels": ", ".join(sorted({label for node in lost for label in node.location_labels})),
        "lacks_cloud_provider": any(node.provider_id for node in lost)
        and "cloud-provider" not in blueprint.kubelet.flags,
    }
    if reused is not None and reused.identifies_machine:
        facts["first_node_key"] = f"{records.key_prefix}{NODE_KEY.decode()}{reused.name}"
        facts["first_node_marks"] = NodeMarks.inherited_from(reused).model_dump_json()
    return facts
