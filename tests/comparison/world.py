"""The ground truth outside etcd: machines, containers, disks and completed work. A restore does not roll it back."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from comparison.api import Object, label_of, namespace_of

FIRST_IMAGE = "example.invalid/app:1"
BROKEN_IMAGE = "example.invalid/app:broken"
QUORUM_APP = "quorum"
QUORUM_SIZE = 3


@dataclass
class Machine:
    pod_range: str
    is_alive: bool = True
    started_containers: int = 0


@dataclass
class Container:
    """The container of a pod. After it has exited, its result is kept for as long as the pod exists."""

    pod: Object
    address: str
    disks: list[str]
    started_at: str
    phase: str = "Running"
    ticks_until_stopped: int | None = None
    is_reported: bool = False

    @property
    def is_working(self) -> bool:
        return self.phase == "Running" and self.ticks_until_stopped is None

    @property
    def app(self) -> str:
        return f"{namespace_of(self.pod)}/{label_of(self.pod, 'app')}"

    @property
    def image(self) -> str:
        return self.pod["spec"]["containers"][0]["image"]

    @property
    def work(self) -> str:
        """The name of the work that the container does once, or an empty string for a server."""
        name = label_of(self.pod, "work")
        return name and f"{namespace_of(self.pod)}/{name}"


@dataclass
class World:
    """Everything that the scripted components know.

    Attributes:
        containers: The containers by the UID of their pod.
        disks: The existing disks, and whether each has data that must outlive its pod.
        shared_disks: The disks that have had two writers at once.
        disk_users: The application that has written to each disk.
        disk_images: The images that have started on each disk, in that order.
        successes: How often each piece of work has succeeded.
        formed_quorums: The applications whose members have met, and now need a majority.
        held_deletions: The objects whose finalizer is not removed yet, as `namespace/name`.
        finishes_work: Whether all work and all deletions finish. Otherwise, they wait for an event of the history.
    """

    machines: dict[str, Machine] = field(default_factory=dict)
    containers: dict[str, Container] = field(default_factory=dict)
    disks: dict[str, bool] = field(default_factory=dict)
    shared_disks: set[str] = field(default_factory=set)
    disk_users: dict[str, str] = field(default_factory=dict)
    disk_images: dict[str, list[str]] = field(default_factory=dict)
    successes: Counter[str] = field(default_factory=Counter)
    formed_quorums: set[str] = field(default_factory=set)
    held_deletions: set[str] = field(default_factory=set)
    finishes_work: bool = False

    def is_alive(self, machine: str) -> bool:
        return machine in self.machines and self.machines[machine].is_alive

    def working(self, app: str) -> list[Container]:
        return [container for container in self.containers.values() if container.is_working and container.app == app]

    def is_ready(self, container: Container) -> bool:
        if not container.is_working or container.image == BROKEN_IMAGE:
            return False
        return container.app not in self.formed_quorums or len(self.working(container.app)) > QUORUM_SIZE // 2

    def count_ready(self, app: str) -> int:
        return sum(map(self.is_ready, self.working(app)))

    def finish(self, container: Container, *, succeeds: bool) -> None:
        container.phase = "Succeeded" if succeeds else "Failed"
        self.successes[container.work] += succeeds
