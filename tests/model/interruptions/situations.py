"""The situations from which a recovery starts. Each leads to another kind of plan."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.snapshots.selection import AtRevision
from model.interruptions.shell import ShellSite
from model.interruptions.site import SNAPSHOT_REVISION, Site
from model.interruptions.talos import TalosSite

PLATFORMS = ("static-pod", "systemd", "pods", "local", "talos")
ROLLBACK = PlanOptions(RecoveryMethod.RESTORE, selector=AtRevision(SNAPSHOT_REVISION), allow_data_loss=True)


@dataclass(frozen=True)
class Situation:
    """A cluster that has acknowledged five writes since its snapshot, and in which members have then failed."""

    method: RecoveryMethod
    failures: tuple[Callable[[Site, str], None] | None, ...]
    """The failure of each member, or None if it is healthy."""
    allow_data_loss: bool = False
    platforms: tuple[str, ...] = PLATFORMS

    @property
    def options(self) -> PlanOptions:
        return ROLLBACK if self.allow_data_loss else PlanOptions(self.method)

    def create(self, platform: str, directory: Path) -> Site:
        names = [f"cp{number}" for number in range(1, len(self.failures) + 1)]
        site = (TalosSite if platform == "talos" else ShellSite)(platform, directory, names)
        site.save_snapshot()
        site.clock.advance(60)
        site.world.write(site.world.serving[0], 5)
        for name, failure in zip(names, self.failures, strict=True):
            if failure is not None:
                failure(site, name)
        site.world.settle()
        return site


def stopped(site: Site, name: str) -> None:
    site.world.machines[name].is_running = False


def full(site: Site, name: str) -> None:
    data = site.world.machines[name].data
    site.world.commit(replace(data.log, alarms=(Alarm(data.member_id, "NOSPACE"),)))


def damaged(site: Site, name: str) -> None:
    machine = site.world.machines[name]
    machine.data = replace(machine.data, is_damaged=True)


def wiped(site: Site, name: str) -> None:
    site.world.machines[name].data = None


def lost(site: Site, name: str) -> None:
    machine = site.world.machines[name]
    machine.is_off = True
    site.lost.append(machine)


def exchanged(site: TalosSite, name: str) -> None:
    lost(site, name)
    site.add_blank_machine(f"new-{name}")


SITUATIONS = {
    "start": Situation(RecoveryMethod.START, (None, stopped, stopped)),
    "repair": Situation(RecoveryMethod.REPAIR, (full, None, None)),
    "replace": Situation(RecoveryMethod.REPLACE, (None, None, damaged)),
    "rebuild": Situation(RecoveryMethod.REBUILD, (None, lost, lost)),
    "restore": Situation(RecoveryMethod.RESTORE, (wiped, wiped, wiped)),
    "rollback": Situation(RecoveryMethod.RESTORE, (None, None, None), allow_data_loss=True),
    "restore without quorum": Situation(RecoveryMethod.RESTORE, (None, stopped, stopped), allow_data_loss=True),
    "replace on a new machine": Situation(RecoveryMethod.REPLACE, (None, None, exchanged), platforms=("talos",)),
    "rebuild on new machines": Situation(RecoveryMethod.REBUILD, (None, exchanged, exchanged), platforms=("talos",)),
    "restore on new machines": Situation(RecoveryMethod.RESTORE, (exchanged,) * 3, platforms=("talos",)),
}
ALL_SITUATIONS = SITUATIONS | {
    "start of five": Situation(RecoveryMethod.START, (None, None, stopped, stopped, stopped)),
    "repair of five": Situation(RecoveryMethod.REPAIR, (full, None, None, None, None)),
    "replace of five": Situation(RecoveryMethod.REPLACE, (None, None, None, None, damaged)),
    "rebuild of five": Situation(RecoveryMethod.REBUILD, (None, None, lost, lost, lost)),
    "rebuild on wiped nodes": Situation(RecoveryMethod.REBUILD, (None, wiped, wiped)),
    "rebuild of five on wiped nodes": Situation(RecoveryMethod.REBUILD, (None, None, wiped, wiped, wiped)),
    "restore of five": Situation(RecoveryMethod.RESTORE, (wiped,) * 5),
    "rollback of five": Situation(RecoveryMethod.RESTORE, (None,) * 5, allow_data_loss=True),
}
"""These add the situations that matter only if machines are lost during the recovery (`losses.py`)."""
