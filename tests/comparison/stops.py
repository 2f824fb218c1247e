"""Checks that `--yes` stops if, and only if, a disk would get two writers or an older image."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from comparison.api import Object
from comparison.world import FIRST_IMAGE, World
from etcd_dr.domain.workloads.impact import DESTRUCTIVE_EFFECTS, EffectCode


class Stop(NamedTuple):
    code: str
    namespace: str
    name: str
    detail: str = ""

    @property
    def app(self) -> str:
        """The name of a pod starts with that of its application."""
        return f"{self.namespace}/{self.name.partition('-')[0]}"


def find_stops(effects: list[Object]) -> list[Stop]:
    return [
        Stop(effect["code"], affected["namespace"], affected["name"], affected["detail"])
        for effect in effects
        if effect["code"] in DESTRUCTIVE_EFFECTS and not effect["is_prevented"]
        for affected in effect["objects"]
    ]


def find_unannounced_harm(
    stops: Sequence[Stop], before: World, after: World, *, existing_apps: Collection[str]
) -> Iterator[str]:
    """The last image of an application that was deleted before the restore cannot be known."""
    announced = {(stop.code, stop.app) for stop in stops}
    for disk, app in before.disk_users.items():
        if disk in after.shared_disks and (EffectCode.POD_OVERLAPS, app) not in announced:
            yield f"{app}: two pods wrote to {disk} without a stop"
        written = before.disk_images[disk]
        older = set(written[: written.index(written[-1])])
        is_downgraded = not older.isdisjoint(after.disk_images[disk][len(written) :])
        if is_downgraded and app in existing_apps and (EffectCode.DOWNGRADED, app) not in announced:
            yield f"{app}: an older image started on {disk} without a stop"


def find_unfounded_stops(stops: Sequence[Stop], before: World, after_exact: World) -> Iterator[str]:
    """Nobody can know whether a pod still runs on a machine that does not respond."""
    dead_machines = [name for name in before.machines if not before.is_alive(name)]
    for stop in stops:
        disks = [disk for disk, app in before.disk_users.items() if app == stop.app]
        later_images = {image for disk in disks for image in before.disk_images[disk]} - {FIRST_IMAGE}
        if stop.code == EffectCode.DOWNGRADED and not any(f"{image} to " in stop.detail for image in later_images):
            yield f"{stop.app}: --yes stops, but no newer image has written to its disks: {stop.detail}"
        is_unknown = any(machine in stop.detail for machine in dead_machines)
        if stop.code == EffectCode.POD_OVERLAPS and after_exact.shared_disks.isdisjoint(disks) and not is_unknown:
            yield f"{stop.app}: --yes stops, but even an exact restore has one writer"
