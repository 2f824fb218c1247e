"""Measures a settled cluster against the ground truth, and finds the respects in which one outcome is worse."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from comparison.api import (
    Api,
    ApiUnavailable,
    Object,
    View,
    is_terminating,
    label_of,
    name_of,
    namespace_of,
    node_of,
)
from comparison.storage import find_claims
from comparison.tenant import WORKLOADS
from comparison.world import World


class Respect(StrEnum):
    DATA = "data exists"
    ONE_WRITER = "a volume has one writer"
    AVAILABLE = "pods are ready"
    ENDPOINTS = "endpoints are alive"
    LISTABLE = "the kind can be listed"
    POD_RANGE = "a live Node has its pod range"
    NOT_REPEATED = "successful work is not repeated"
    DONE = "work is done"


class Wait(NamedTuple):
    """An effect that would explain why a workload waits, if the plan has it. Its detail must name the `node`."""

    code: str
    namespace: str
    name: str
    node: str = ""


@dataclass(frozen=True)
class Outcome:
    """`scores` has a number for each respect and object. Higher is better, and harm is negative."""

    scores: Counter[tuple[Respect, str]]
    waits: dict[str, list[Wait]] = field(default_factory=dict)


def find_regressions(default: Outcome, exact: Outcome, effects: list[Object]) -> list[str]:
    """Describe where the default restore is worse, unless the `effects` of its plan announce a deliberate wait."""
    regressions = []
    for key in sorted({*default.scores, *exact.scores}):
        respect, subject = key
        is_excused = respect is Respect.AVAILABLE and _is_announced(default.waits.get(subject, []), effects)
        if default.scores[key] < exact.scores[key] and not is_excused:
            regressions.append(f"{subject}: {respect}: {default.scores[key]}, but {exact.scores[key]} with --exact")
    return regressions


def _is_announced(waits: list[Wait], effects: list[Object]) -> bool:
    for effect in (effect for effect in effects if effect["is_prevented"]):
        for affected in effect["objects"]:
            subject = (effect["code"], affected["namespace"], affected["name"])
            if any(wait[:3] == subject and wait.node in affected["detail"] for wait in waits):
                return True
    return False


def measure(api: Api, view: View, world: World, *, old_disks: Collection[str]) -> Outcome:
    """Only the `old_disks`, which existed before the restore, have data and have the same name in both outcomes."""
    scores = Counter[tuple[Respect, str]]()
    for disk in old_disks:
        scores[Respect.DATA, disk] = int(world.disks.get(disk, False))
        scores[Respect.ONE_WRITER, disk] = -(disk in world.shared_disks)
    for resource in WORKLOADS:
        for app in (f"{namespace_of(workload)}/{name_of(workload)}" for workload in view.list(resource)):
            scores[Respect.AVAILABLE, app] = world.count_ready(app)
    for service in _find_services_with_dead_endpoints(view, world):
        scores[Respect.ENDPOINTS, service] = -1
    for path in _find_listable_paths(api):
        scores[Respect.LISTABLE, path] = 1
    for node in view.list("nodes"):
        machine = world.machines[name_of(node)]
        scores[Respect.POD_RANGE, name_of(node)] = int(
            machine.is_alive and node["spec"].get("podCIDR") == machine.pod_range
        )
    for work, count in world.successes.items():
        scores[Respect.DONE, work] = min(count, 1)
        scores[Respect.NOT_REPEATED, work] = min(1 - count, 0)
    return Outcome(scores, _find_waits(view))


def _find_services_with_dead_endpoints(view: View, world: World) -> Iterator[str]:
    alive = {(container.app, container.address) for container in filter(world.is_ready, world.containers.values())}
    for endpoint_slice in view.list("endpointslices"):
        app = f"{namespace_of(endpoint_slice)}/{label_of(endpoint_slice, 'kubernetes.io/service-name')}"
        for endpoint in endpoint_slice["endpoints"] or ():
            if endpoint["conditions"]["ready"] and (app, endpoint["addresses"][0]) not in alive:
                yield app


def _find_listable_paths(api: Api) -> Iterator[str]:
    groups = api.request("GET", "/apis")["groups"]
    prefixes = [f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"]]
    for prefix in ("/api/v1", *prefixes):
        for resource in api.request("GET", prefix)["resources"]:
            # Listing `componentstatuses` would make the API server connect to the default ports of the components.
            if "list" in resource["verbs"] and resource["name"] != "componentstatuses":
                path = f"{prefix}/{resource['name']}"
                try:
                    api.request("GET", f"{path}?limit=10000&timeout=10s")
                except ApiUnavailable:
                    continue
                yield path


def _app_of(pod: Object) -> str:
    return f"{namespace_of(pod)}/{label_of(pod, 'app')}"


def _find_waits(view: View) -> dict[str, list[Wait]]:
    waits = defaultdict(list)
    for pod in view.list("pods"):
        app = _app_of(pod)
        if is_terminating(pod):
            siblings = (other for other in view.list("pods", namespace_of(pod)) if _app_of(other) == app)
            waits[app] += [Wait("pod.overlaps", namespace_of(pod), name_of(other), node_of(pod)) for other in siblings]
        claims = filter(None, find_claims(pod, view))
        classes = {claim["spec"]["storageClassName"] for claim in claims if claim["status"]["phase"] == "Pending"}
        volumes = (volume for volume in view.list("persistentvolumes") if volume["spec"]["storageClassName"] in classes)
        waits[app] += [Wait("volume.reused", "", name_of(volume)) for volume in volumes]
    return waits
