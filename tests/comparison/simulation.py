"""Runs the scripted components in ticks, and decides when Kubernetes has settled.

Durations are counted in ticks. A tick includes requests to the API server, so it takes longer on a slower machine.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable

from comparison import manifests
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
    uid_of,
)
from comparison.control_plane import ControlPlane
from comparison.kubelets import renew_lease, run_kubelets
from comparison.storage import run_storage
from comparison.world import World

_PAUSE_SECONDS = 0.2
_HEARTBEAT_SECONDS = 2
_DEADLINE_SECONDS = 240
_SETTLED_TICKS = 12


class Simulation:
    """A context manager. Only the heartbeats have their own thread, so that a long tick does not kill a Node."""

    def __init__(self, control_plane: ControlPlane) -> None:
        self.control_plane = control_plane
        self.api = Api(control_plane.server)
        self.view = View(self.api)
        self.world = World()
        self.quiet_ticks = Counter[str]()
        self._versions: dict[str, set[str]] = {}
        self._is_stopping = threading.Event()
        self._heartbeats = threading.Thread(target=self._send_heartbeats)

    def __enter__(self) -> Simulation:
        self._heartbeats.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopping.set()
        self._heartbeats.join()
        self.api.close()

    def run_until(self, condition: Callable[[], object], description: str) -> None:
        assert self.happens(condition, seconds=_DEADLINE_SECONDS), f"timed out waiting for {description}"

    def happens(self, condition: Callable[[], object], *, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self._tick()
            with contextlib.suppress(ApiUnavailable):
                if condition():
                    return True
            time.sleep(_PAUSE_SECONDS)
        return False

    def settle(self) -> None:
        self.quiet_ticks.clear()
        self.run_until(lambda: min(self.quiet_ticks.values(), default=0) >= _SETTLED_TICKS, "the cluster to settle")

    def wait_for_controllers(self) -> None:
        """Wait until a pod is created, seen by the scheduler, and removed by the garbage collector."""

        def is_seen_by_scheduler() -> bool:
            self.control_plane.start_writers()
            self.api.create("deployments", manifests.unschedulable_deployment("probe"), "default")
            return any(pod["status"].get("conditions") for pod in self.view.list("pods", "default"))

        def is_collected() -> bool:
            for deployment in self.view.list("deployments", "default"):
                self.api.delete("deployments", deployment)
            return not self.view.list("pods", "default")

        self.run_until(is_seen_by_scheduler, "the controllers and the scheduler")
        self.run_until(is_collected, "the garbage collector")

    def _tick(self) -> None:
        self.view = View(self.api)
        try:
            run_kubelets(self.api, self.view, self.world)
            run_storage(self.api, self.view, self.world)
            self._count_quiet_ticks()
        except ApiUnavailable:
            self.quiet_ticks.clear()

    def _count_quiet_ticks(self) -> None:
        """Count, for each history, the ticks in which nothing has changed and nothing is known to be pending."""
        versions = defaultdict(set)
        for resource in ("pods", "persistentvolumeclaims", "jobs"):
            for item in self.view.list(resource):
                versions[namespace_of(item)].add(f"{uid_of(item)}/{item['metadata']['resourceVersion']}")
        nodes = self.view.list("nodes")
        busy = {label_of(node, "pool") for node in nodes if not self._is_node_state_noticed(node)}
        busy.update(namespace_of(pod) for pod in self.view.list("pods") if self._is_pod_about_to_change(pod))
        containers = self.world.containers.values()
        busy.update(namespace_of(container.pod) for container in containers if container.ticks_until_stopped)
        for pool in {label_of(node, "pool") for node in nodes}:
            is_quiet = pool not in busy and versions[pool] == self._versions.get(pool)
            self.quiet_ticks[pool] = self.quiet_ticks[pool] + 1 if is_quiet else 0
        self._versions = versions

    def _is_node_state_noticed(self, node: Object) -> bool:
        taints = {(taint["key"].rpartition("/")[2], taint["effect"]) for taint in node["spec"].get("taints", ())}
        if self.world.is_alive(name_of(node)):
            return not any(key in ("unreachable", "not-ready") for key, _ in taints)
        return ("unreachable", "NoExecute") in taints

    def _is_pod_about_to_change(self, pod: Object) -> bool:
        if self.world.is_alive(node_of(pod)):
            return is_terminating(pod)
        is_evictable = any("tolerationSeconds" in toleration for toleration in pod["spec"]["tolerations"])
        return bool(node_of(pod)) and is_evictable and not is_terminating(pod)

    def _send_heartbeats(self) -> None:
        with contextlib.closing(Api(self.control_plane.server)) as api:
            while not self._is_stopping.wait(_HEARTBEAT_SECONDS):
                with contextlib.suppress(ApiUnavailable):
                    for name, machine in list(self.world.machines.items()):
                        if machine.is_alive:
                            renew_lease(api, name)
