"""The part of the cluster that belongs to one history: a namespace, a node pool, volumes and an API group.

Two rules keep chance out of the comparison. Each pod ranks all Nodes, so the scheduler has no free choice. StatefulSets
prefer the durable Nodes, which never die, because a pod that is scheduled to a dead Node before Kubernetes notices
would stay there, and whether that happens is a race.
"""

from __future__ import annotations

import builtins
import itertools
import random
from collections.abc import Iterator

from comparison import manifests
from comparison.api import Object, is_terminating, label_of, name_of, node_of
from comparison.kubelets import ready_node_status
from comparison.simulation import Simulation
from comparison.storage import IMMEDIATE, ON_FIRST_USE, create_volume
from comparison.world import QUORUM_APP, QUORUM_SIZE, Machine

Steps = Iterator[None]
"""A procedure that yields whenever it waits for the next tick, so that the histories of a batch run concurrently."""

WORKLOADS = ("deployments", "statefulsets", "daemonsets")
_DURABLE_NODES = 2
_MAX_NODES = 16
_QUIET_TICKS = 3


class Tenant:
    def __init__(self, seed: int, simulation: Simulation) -> None:
        self.seed = seed
        self.name = f"h{seed}"
        self.group = f"{self.name}.example.org"
        self.simulation = simulation
        self.api = simulation.api
        self.world = simulation.world
        self.random = random.Random(seed)
        self._node_names = [f"{self.name}-n{number:02}" for number in range(_MAX_NODES)]
        self._numbers = itertools.count(1)

    def new_name(self, prefix: str) -> str:
        return f"{prefix}-{next(self._numbers)}"

    def list(self, resource: str) -> builtins.list[Object]:
        return [item for item in self.simulation.view.list(resource, self.name) if not is_terminating(item)]

    def create(self, resource: str, document: Object) -> Object:
        created = self.api.create(resource, document, self.name)
        assert created is not None, document
        return created

    def nodes(self) -> builtins.list[Object]:
        return [node for node in self.simulation.view.list("nodes") if label_of(node, "pool") == self.name]

    def live_nodes(self) -> builtins.list[Object]:
        return [node for node in self.nodes() if self.world.is_alive(name_of(node))]

    def pods_on(self, node: Object) -> builtins.list[Object]:
        return [pod for pod in self.simulation.view.list("pods") if node_of(pod) == name_of(node)]

    def count_versions(self) -> int:
        definition = self.simulation.view.get("customresourcedefinitions", f"nodeclaims.{self.group}")
        return len(definition["spec"]["versions"]) if definition else 0

    def settle(self) -> Steps:
        self.simulation.quiet_ticks[self.name] = 0
        while self.simulation.quiet_ticks[self.name] < _QUIET_TICKS:
            yield

    def set_up(self) -> Steps:
        self.api.create("namespaces", {"metadata": {"name": self.name}})
        self.api.create("customresourcedefinitions", manifests.node_claim_definition(self.group, 1))
        for _ in range(_DURABLE_NODES + self.random.randint(1, 2)):
            yield from self.join_node()
        yield from self.settle()
        policy = self.random.choice(["Delete", "Retain"])
        spare = {"storageClassName": f"{self.name}-static", "persistentVolumeReclaimPolicy": policy}
        for number in range(2):
            create_volume(self.api, self.world, f"{self.name}-static-{number}", **spare)
        for resource, workload in self.random.sample(self._design_workloads(), 4):
            if name_of(workload) == "uploads":
                self.create("persistentvolumeclaims", manifests.claim("uploads", IMMEDIATE))
            self.create(resource, workload)
            self.create("services", manifests.service(name_of(workload)))
        while not self._is_available():
            yield

    def join_node(self) -> Steps:
        """Add a machine as a node autoscaler does: a custom resource owns the Node."""
        name = next(name for name in self._node_names if name not in self.world.machines)
        while True:
            version = f"{self.group}/v{self.count_versions()}"
            document = {"apiVersion": version, "kind": "NodeClaim", "metadata": {"name": name}}
            if owner := self.api.request("POST", f"/apis/{version}/nodeclaims", document):
                break
            yield
        pod_range = self._find_free_range()
        labels = {"pool": self.name, "durable": str(name in self._node_names[:_DURABLE_NODES])}
        labels["kubernetes.io/os"] = "linux"
        metadata = {"name": name, "labels": labels, **manifests.owned_by(owner)}
        spec = {"podCIDR": pod_range, "podCIDRs": [pod_range]}
        node = self.api.create("nodes", {"metadata": metadata, "spec": spec, "status": ready_node_status()})
        self.api.create("csinodes", {"metadata": {"name": name, **manifests.owned_by(node)}, "spec": {"drivers": []}})
        self.world.machines[name] = Machine(pod_range)

    def work_template(self, name: str) -> Object:
        """Return a pod that runs on a durable Node and is never evicted, so that only an event can make it fail."""
        selector = {"pool": self.name, "durable": "True"}
        spec = {"restartPolicy": "Never", "tolerations": [{"operator": "Exists"}]}
        return manifests.pod_template({"work": name}, selector, self._node_names[:_DURABLE_NODES], **spec)

    def _find_free_range(self) -> str:
        taken = {node["spec"].get("podCIDR") for node in self.nodes()}
        taken.update(machine.pod_range for machine in self.world.machines.values() if machine.is_alive)
        ranges = (f"10.{self.seed % 250 + 1}.{number}.0/24" for number in range(_MAX_NODES))
        return next(pod_range for pod_range in ranges if pod_range not in taken)

    def _is_available(self) -> bool:
        for resource in WORKLOADS:
            for workload in self.list(resource):
                if self.world.count_ready(f"{self.name}/{name_of(workload)}") < workload["spec"].get("replicas", 1):
                    return False
        return bool(self.list("pods"))

    def _design_workloads(self) -> builtins.list[tuple[str, Object]]:
        pool = {"pool": self.name}

        def stateless(app: str, **spec: object) -> Object:
            first_nodes = self.random.sample(self._node_names[1:5], 4)
            ranking = dict.fromkeys([*first_nodes, *self._node_names])
            return manifests.pod_template({"app": app}, pool, [*ranking], **spec)

        def stateful(app: str, selector: Object, storage_class: str, **spec: object) -> Object:
            template = manifests.pod_template({"app": app}, selector, self._node_names)
            return manifests.workload(template, volumeClaimTemplates=[manifests.claim("data", storage_class)], **spec)

        uploads = stateless("uploads", volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "uploads"}}])
        policy = self.random.choice(["OrderedReady", "OrderedReady", "Parallel"])
        members = {"replicas": QUORUM_SIZE, "podManagementPolicy": policy}
        return [
            ("deployments", manifests.workload(stateless("web"), replicas=2)),
            ("deployments", manifests.workload(stateless("cache", volumes=[manifests.ephemeral_volume()]))),
            ("deployments", manifests.workload(uploads, strategy={"type": "Recreate"})),
            ("daemonsets", manifests.workload(manifests.pod_template({"app": "agent"}, pool))),
            ("statefulsets", stateful("ledger", pool, self.random.choice([ON_FIRST_USE, f"{self.name}-static"]))),
            ("statefulsets", stateful(QUORUM_APP, {**pool, "durable": "True"}, IMMEDIATE, **members)),
        ]
