"""Plays several histories on one cluster, restores the cluster both ways, and returns the faults."""

from __future__ import annotations

import copy
import logging
import signal
import time
from collections.abc import Sequence
from dataclasses import dataclass

from comparison import events, histories
from comparison.api import ApiUnavailable, Object, name_of, namespace_of
from comparison.availability import count_missing_pods, find_misreports, true_states
from comparison.histories import TARGET, Play, Restore, Save
from comparison.outcome import Outcome, find_regressions, measure
from comparison.simulation import Simulation
from comparison.stops import Stop, find_stops, find_unannounced_harm, find_unfounded_stops
from comparison.storage import create_storage_classes
from comparison.tenant import WORKLOADS, Steps, Tenant

_log = logging.getLogger(__name__)
_PATIENCE_SECONDS = 75
"""How long a settled cluster may take to correct a fault. Only a failing batch waits this long."""


@dataclass(frozen=True)
class _Snapshot:
    snapshot_id: str
    missing_pods: dict[str, int]


class Batch:
    """`stops` has the reasons for which the last default restore would have stopped `--yes`."""

    def __init__(self, seeds: Sequence[int], simulation: Simulation) -> None:
        timelines = {histories.timeline_of(seed) for seed in seeds}
        assert len(timelines) == 1, "the seeds of a batch must have the same timeline"
        self._timeline = timelines.pop()
        self._simulation = simulation
        self._tenants = [Tenant(seed, simulation) for seed in seeds]
        self._snapshots: dict[str, _Snapshot] = {}
        self._old_disks: set[str] = set()
        self.stops: list[Stop] = []

    def find_faults(self) -> list[str]:
        """The exact restore runs first, so that the default restore can be given time to become as good."""
        simulation = self._simulation
        self._play_histories()
        simulation.world.shared_disks.clear()
        self._old_disks = set(simulation.world.disks)
        simulation.control_plane.save_state()
        saved_world = copy.deepcopy(simulation.world)
        workloads = (workload for resource in WORKLOADS for workload in simulation.view.list(resource))
        apps = {f"{namespace_of(workload)}/{name_of(workload)}" for workload in workloads}

        result = self._restore(TARGET, is_exact=True, finishes_work=True)
        faults = [f"after --exact, {misreport}" for misreport in self._check_status(result)]
        exact = self._measure()
        exact_world = simulation.world

        _log.info("returning to the state before the restore")
        simulation.control_plane.return_to_saved_state()
        simulation.world = copy.deepcopy(saved_world)
        simulation.wait_for_controllers()
        result = self._restore(TARGET, is_exact=False, finishes_work=True)
        effects = result["report"]["workloads"]["effects"]
        simulation.happens(lambda: not find_regressions(self._measure(), exact, effects), seconds=_PATIENCE_SECONDS)
        faults += find_regressions(self._measure(), exact, effects)
        self.stops = find_stops(effects)
        faults += find_unannounced_harm(self.stops, saved_world, simulation.world, existing_apps=apps)
        faults += find_unfounded_stops(self.stops, saved_world, exact_world)
        return faults + self._check_status(result)

    def _play_histories(self) -> None:
        self._simulation.wait_for_controllers()
        create_storage_classes(self._simulation.api)
        self._run_concurrently([tenant.set_up() for tenant in self._tenants])
        for position, step in enumerate(self._timeline):
            _log.info("step %d of the timeline: %s", position, type(step).__name__)
            match step:
                case Play():
                    self._run_concurrently([histories.play(tenant, position) for tenant in self._tenants])
                case Save(snapshot):
                    self._simulation.settle()
                    snapshot_id = self._run("snapshot", "save")["snapshot"]["id"]
                    self._snapshots[snapshot] = _Snapshot(snapshot_id, self._count_missing())
                case Restore(snapshot, is_exact):
                    self._restore(snapshot, is_exact=is_exact, finishes_work=False)
        self._simulation.settle()
        for tenant in self._tenants:
            if histories.has_last_minute_death(tenant.seed):
                events.lose_node(tenant)

    def _run_concurrently(self, procedures: list[Steps]) -> None:
        def advance() -> bool:
            try:
                procedures[:] = [steps for steps in procedures if next(steps, "finished") != "finished"]
            except ApiUnavailable as error:  # A generator cannot be resumed after an error.
                raise AssertionError("the API server failed during an event") from error
            return not procedures

        self._simulation.run_until(advance, "the events of the histories")

    def _restore(self, snapshot: str, *, is_exact: bool, finishes_work: bool) -> Object:
        """Restore, let Kubernetes settle, and return the output of the command."""
        simulation = self._simulation
        flags = ["--ignore-check", "workloads.data", *(["--exact"] if is_exact else [])]
        arguments = ["restore", self._snapshots[snapshot].snapshot_id, "--allow-data-loss", "--yes", *flags]
        _log.info("running %s", arguments)
        command = simulation.control_plane.run(*arguments)
        simulation.run_until(command.has_recovered, "the restore")
        if command.has_exited():
            command.result()
        _log.info("waiting for the controllers")
        simulation.wait_for_controllers()
        if finishes_work:
            simulation.world.finishes_work = True
            for cron_job in simulation.view.list("cronjobs"):
                simulation.api.patch("cronjobs", cron_job, {"spec": {"suspend": False}})
        _log.info("waiting for the cluster to settle")
        simulation.settle()
        # etcd-dr doubts a pod for a minute unless its kubelet writes its status. This write saves that minute.
        for container in simulation.world.containers.values():
            container.is_reported = False
        # If all workloads are available, the command is about to exit, and a signal could arrive after its wait.
        if "unavailable" in self._true_states(snapshot).values():
            command.process.send_signal(signal.SIGINT)
        simulation.run_until(command.has_exited, "the restore to exit")
        return command.result()

    def _check_status(self, restore_result: Object) -> list[str]:
        _log.info("checking the reported availability")
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while True:
            status = self._run("recover", "status", restore_result["recovery_id"])
            misreports = find_misreports(status, self._true_states(TARGET))
            if not misreports or "availability" not in status or time.monotonic() > deadline:
                return misreports

    def _run(self, *arguments: str) -> Object:
        command = self._simulation.control_plane.run(*arguments)
        self._simulation.run_until(command.has_exited, f"etcd-dr {arguments}")
        return command.result()

    def _true_states(self, snapshot: str) -> dict[str, str]:
        return true_states(self._snapshots[snapshot].missing_pods, self._count_missing())

    def _count_missing(self) -> dict[str, int]:
        return count_missing_pods(self._simulation.view, self._simulation.world)

    def _measure(self) -> Outcome:
        simulation = self._simulation
        return measure(simulation.api, simulation.view, simulation.world, old_disks=self._old_disks)
