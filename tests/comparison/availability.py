"""Works out from the ground truth which workloads etcd-dr must report as available."""

from __future__ import annotations

from comparison.api import Object, View, label_of, name_of, namespace_of
from comparison.tenant import WORKLOADS
from comparison.world import World


def count_missing_pods(view: View, world: World) -> dict[str, int]:
    """Return how many ready pods each workload lacks. A workload without any ready pod is omitted."""
    live_pools = [label_of(node, "pool") for node in view.list("nodes") if world.is_alive(name_of(node))]
    missing = {}
    for resource in WORKLOADS:
        for workload in view.list(resource):
            app = f"{namespace_of(workload)}/{name_of(workload)}"
            desired = workload["spec"].get("replicas", live_pools.count(namespace_of(workload)))
            if ready := world.count_ready(app):
                missing[f"{app} ({resource})"] = max(desired - ready, 0)
    return missing


def true_states(missing_then: dict[str, int], missing_now: dict[str, int]) -> dict[str, str]:
    available = {name for name, count in missing_now.items() if count <= missing_then.get(name, 0)}
    return {name: "available" if name in available else "unavailable" for name in missing_then}


def find_misreports(status: Object, truth: dict[str, str]) -> list[str]:
    """Describe where the output of `recover status` differs from the truth."""
    availability = status.get("availability")
    if not availability:
        return ["availability is not reported"]
    reported = {f"{row['namespace']}/{row['name']} ({row['resource']})": row for row in availability["workloads"]}
    misreports = []
    for name in sorted({*reported, *truth}):
        if reported.get(name, {}).get("state") != truth.get(name):
            misreports.append(f"{name} is {truth.get(name, 'not expected')}, but is reported as {reported.get(name)}")
    totals = {"expected": len(truth), "available": list(truth.values()).count("available"), "problem": ""}
    reported_totals = {key: availability[key] for key in totals}
    if reported_totals != totals:
        misreports.append(f"the totals are {totals}, but are reported as {reported_totals}")
    return misreports
