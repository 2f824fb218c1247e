"""Chooses a recovery, an event that happens during it, and the user's reaction.

Most events are possible only in some situations and stages. For example, etcd rejects a new member while another member
is down. The event is therefore chosen first, and then a situation and a stage that allow it.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from robustness.scenario import Disaster, Interference, Scenario, Stage

_RESTORE = ["--method", "restore", "--allow-data-loss"]
_REBUILD = ["--method", "rebuild"]
_THREE = ["m1", "m2", "m3"]

Faults = dict[str, list[str]]
Situation = Callable[[Random], tuple[Faults, list[str]]]
"""Returns the faults of each member, and the options of `recover plan`."""


def _rollback(random: Random) -> tuple[Faults, list[str]]:
    return {name: [] for name in _THREE}, _RESTORE


def _single_member_rollback(random: Random) -> tuple[Faults, list[str]]:
    return {"m1": []}, _RESTORE


def _majority_declared_lost(random: Random) -> tuple[Faults, list[str]]:
    faults = {"m1": random.choice([[], ["kill"]]), "m2": ["kill", "inaccessible"], "m3": ["kill", "inaccessible"]}
    return faults, [*random.choice([_REBUILD, _RESTORE]), "--assume-lost", "m2", "--assume-lost", "m3"]


def _stopped_on_old_copies(random: Random) -> tuple[Faults, list[str]]:
    """Stop members that have lost data. If they had all of it, etcd-dr would only offer to start them."""
    return {name: ["kill", "roll-back", "reuse", "stop-again"] for name in _THREE}, _RESTORE


def _power_failure(random: Random) -> tuple[Faults, list[str]]:
    return {name: ["kill"] for name in _THREE}, ["--method", "start"]


def _wiped_majority(random: Random) -> tuple[Faults, list[str]]:
    faults = {"m1": random.choice([[], ["kill"], ["kill", "wipe"]]), "m2": ["kill", "wipe"], "m3": ["kill", "wipe"]}
    return faults, []


def _wiped_member(random: Random) -> tuple[Faults, list[str]]:
    return {"m1": [], "m2": [], "m3": ["kill", "wipe"]}, []


def _unmounted_volume(random: Random) -> tuple[Faults, list[str]]:
    return {"m1": [], "m2": [], "m3": ["kill", "unmount"]}, []


_ROLLBACKS = (_rollback, _single_member_rollback)
_NEW_CLUSTERS = (*_ROLLBACKS, _majority_declared_lost, _stopped_on_old_copies, _wiped_majority)
_ALL = (*_NEW_CLUSTERS, _power_failure, _wiped_member)

# For each event, the stages in which it is possible, and the situations in which it is possible in that stage.
_OCCASIONS: dict[str, list[tuple[Stage, tuple[Situation, ...]]]] = {
    "writes": [(Stage.PREPARING, _ROLLBACKS), (Stage.PREPARING, (_wiped_member,)), (Stage.SERVING, _ALL)],
    "another leader": [(Stage.PREPARING, (_rollback, _wiped_member)), (Stage.SERVING, (_rollback, _wiped_member))],
    "restarted member": [(Stage.PREPARING, (*_ROLLBACKS, _wiped_member)), (Stage.SERVING, _ALL)],
    "stopped members return": [
        (Stage.PREPARING, (_stopped_on_old_copies,)),
        (Stage.PREPARING, (_power_failure, _unmounted_volume)),
        (Stage.STOPPED, (*_ROLLBACKS, _stopped_on_old_copies)),
    ],
    "lost members return": [(stage, (_majority_declared_lost,)) for stage in Stage],
    "added members": [(Stage.PREPARING, _ROLLBACKS), (Stage.PREPARING, _ROLLBACKS), (Stage.SERVING, _ROLLBACKS)],
    "removed member": [(Stage.PREPARING, (_rollback,)), (Stage.PREPARING, (_rollback,)), (Stage.SERVING, (_rollback,))],
    "manual restore": [
        (Stage.PREPARING, _ALL),
        (Stage.STOPPED, _NEW_CLUSTERS),
        (Stage.SWITCHING, _ALL),
        (Stage.SERVING, _ALL),
    ],
    "second recovery": [(stage, _NEW_CLUSTERS) for stage in Stage],
    "second attempt": [(Stage.SERVING, _ROLLBACKS), (Stage.SERVING, _NEW_CLUSTERS)],
}


def choose_event_scenario(random: Random) -> Scenario:
    event = random.choice(list(_OCCASIONS))
    stage, situations = random.choice(_OCCASIONS[event])
    situation = random.choice(situations)
    faults, plan_options = situation(random)
    action = random.choice(["continue", "continue", "resume", "resume", "abort"])
    if event == "second attempt":
        action = "abort"
    # The last entry of a stage is the most dangerous one, because a check at the end of the stage has already passed.
    position = random.choice([random.random(), random.random(), 1.0])
    return Scenario(
        list(faults),
        ["main"],
        has_change_log=False,
        disasters=[Disaster(situation.__name__.strip("_").replace("_", "-"), faults)],
        interference=Interference(plan_options, stage, position, event, action),
    )
