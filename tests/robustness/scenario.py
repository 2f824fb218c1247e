"""Chooses the cluster and the disasters of a round. The choices depend only on the random generator.

Independent faults rarely produce the most dangerous situations, such as a majority with old data. Each disaster
therefore starts from a shape that makes one kind of situation likely, and fills in the details at random.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from random import Random

DAMAGE = ("flip-value", "damage-database", "truncate-database", "damage-wal", "truncate-wal")
SNAPSHOT_FAULTS = ("flip-snapshot", "truncate-snapshot", "delete-snapshot", "delete-snapshot-data")


@dataclass
class Disaster:
    """The faults of one disaster. `members` maps each name to its faults, and `stores` has (store, fault) pairs."""

    shape: str
    members: dict[str, list[str]]
    stores: list[tuple[str, str]] = field(default_factory=list)
    snapshots: int = 1
    compacts: bool = False
    rewrites_all_keys: bool = False
    writes_until_crash: bool = False
    new_cluster_size_ratio: float = 0.0
    """The revision that the members with the fault `bootstrap` reach, relative to the old cluster's revision."""
    asks_for_rollback: bool = False
    aborts_first_attempt: bool = False
    foreign_members: list[str] = field(default_factory=lambda: ["other"])
    """The names of the members of the cluster whose snapshots the fault `foreign-store` saves."""
    aftermath: list[str] = field(default_factory=list)
    """The scheduled jobs (`snapshot` and `prune`) that run after the disaster, and again after an aborted attempt."""

    def members_with(self, *faults: str) -> list[str]:
        return [name for name, own in self.members.items() if set(own).intersection(faults)]


class Stage(Enum):
    """A range of journal entries. The ranges are derived from the steps of each plan."""

    PREPARING = "preparing"
    """Up to the entry that announces the first step that stops, moves, removes or starts anything."""
    SWITCHING = "switching"
    """From there until the members serve."""
    STOPPED = "stopped"
    """The part of the switch in which all members have stopped, and no data has been moved."""
    SERVING = "serving"


@dataclass(frozen=True)
class Interference:
    """An event during a recovery. `position` selects a journal entry of the stage, from 0 (first) to 1 (last).

    `action` is `continue` for a paused command, and `resume` or `abort` for a killed command.
    """

    plan_options: list[str]
    stage: Stage
    position: float
    event: str
    action: str


@dataclass(frozen=True)
class Scenario:
    names: list[str]
    stores: list[str]
    has_change_log: bool
    disasters: list[Disaster]
    harmless_events: list[str] = field(default_factory=list)
    interference: Interference | None = None


def _any_fault(random: Random) -> list[str]:
    damage = random.choice(DAMAGE)
    choices = [
        ["kill"],
        ["kill"],
        ["freeze"],
        ["kill", "wipe"],
        ["kill", "wipe"],
        ["kill", "destroy"],
        ["inaccessible"],
        ["kill", "inaccessible"],
        ["kill", "roll-back"],
        ["kill", "fall-behind"],
        ["kill", damage],
        ["kill", damage, "restart"],
    ]
    return random.choice(choices)


def _independent(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in names[: random.randint(1, len(names))]:
        disaster.members[name] = _any_fault(random)


def _outage(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in names:
        disaster.members[name] = ["kill"]
    disaster.members[names[0]] = random.choice([["kill", "flip-value"], _any_fault(random)])


def _lost_majority(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in names:
        disaster.members[name] = random.choice([[], ["kill"], _any_fault(random)])
    for name in _majority(names):
        disaster.members[name] = ["kill", random.choice(["wipe", "wipe", "destroy", *DAMAGE[1:3]])]


def _stale_majority(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in names:
        disaster.members[name] = random.choice([["kill", "damage-wal", "restart"], ["kill", *_any_fault(random)]])
    for name in _majority(names):
        disaster.members[name] = ["kill", random.choice(["fall-behind", "roll-back"])]


def _bootstrapped_again(disaster: Disaster, names: list[str], random: Random) -> None:
    last_state = random.choice([["stop-again"], ["stop-again"], []])
    for name in names:
        disaster.members[name] = ["kill"]
    for name in random.choice([_majority(names), _majority(names), names]):
        disaster.members[name] = ["kill", "wipe", "bootstrap", *last_state]
    disaster.new_cluster_size_ratio = random.choice([0.2, 0.7, 0.9, 1.0, 1.4])


def _total_loss(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in names:
        disaster.members[name] = ["kill", random.choice(["wipe"] * 5 + ["destroy", "truncate-database"])]
    disaster.snapshots = 2
    if random.random() < 0.6:
        disaster.stores.append(("main", random.choice(SNAPSHOT_FAULTS)))


def _inaccessible_majority(disaster: Disaster, names: list[str], random: Random) -> None:
    faults = random.choice([["inaccessible"], ["inaccessible"], ["kill", "inaccessible"], ["freeze", "inaccessible"]])
    disaster.members[names[-1]] = random.choice([[], [], ["kill"], ["kill", "wipe"]])
    for name in _majority(names):
        disaster.members[name] = list(faults)
    disaster.asks_for_rollback = random.random() < 0.7


def _mistaken_rollback(disaster: Disaster, names: list[str], random: Random) -> None:
    disaster.asks_for_rollback = True
    if random.random() < 0.6:
        disaster.stores.append(("main", "foreign-store"))


def _continues_without_its_data(disaster: Disaster, names: list[str], random: Random) -> None:
    faults = random.choice(
        [["kill", "wipe", "bootstrap"], ["kill", "wipe", "bootstrap"], ["kill", "roll-back", "reuse"]]
    )
    for name in names:
        disaster.members[name] = list(faults)
    disaster.new_cluster_size_ratio = random.choice([0.1, 0.2, 0.2, 1.4])
    disaster.snapshots = 2
    disaster.rewrites_all_keys = True  # Otherwise, the store usually rejects the snapshots of the new history.
    disaster.aborts_first_attempt = random.random() < 0.4
    disaster.aftermath = ["snapshot", *random.choices(["snapshot", "prune"], k=random.randint(0, 2))]


def _repeated_rollback(disaster: Disaster, names: list[str], random: Random) -> None:
    disaster.asks_for_rollback = True
    disaster.aborts_first_attempt = True
    disaster.aftermath = random.choices(["snapshot", "prune"], k=random.randint(0, 3))


def _swapped_stores(disaster: Disaster, names: list[str], random: Random) -> None:
    for name in random.choice([names, names, _majority(names), []]):
        disaster.members[name] = ["kill", "wipe"]
    disaster.stores.append((random.choice(["main", "main", "second"]), "foreign-store"))
    disaster.foreign_members = sorted(names)  # Installers use the same names for every cluster.


def _survivors_differ(disaster: Disaster, names: list[str], random: Random) -> None:
    restart = random.choice([[], ["restart"]])
    for name in names:
        disaster.members[name] = ["kill", "wipe"]
    disaster.members[names[0]] = ["kill", "flip-value", *restart]
    disaster.members[names[1]] = ["kill", *restart]


def _majority(names: list[str]) -> list[str]:
    return names[: len(names) // 2 + 1]


_SHAPES: dict[Callable[[Disaster, list[str], Random], None], int] = {
    _independent: 24,
    _outage: 12,
    _lost_majority: 14,
    _stale_majority: 10,
    _bootstrapped_again: 12,
    _total_loss: 14,
    _inaccessible_majority: 7,
    _mistaken_rollback: 7,
}

_SEQUENCES = (_continues_without_its_data, _repeated_rollback, _swapped_stores, _survivors_differ)


def choose_sequence(random: Random) -> Scenario:
    """Return a round whose disasters include scheduled jobs, aborted attempts, another cluster or damaged survivors."""
    shapes = random.choices(_SEQUENCES, [4, 3, 2, 3], k=random.choice([1, 1, 2]))
    size = random.choice([3, 5] if _survivors_differ in shapes else [1, 1, 3])
    names = [f"m{number}" for number in range(1, size + 1)]
    stores = ["main", "second"] if _swapped_stores in shapes or random.random() < 0.3 else ["main"]
    disasters = []
    for shape in shapes:
        disasters.append(Disaster(_name_of(shape), {name: [] for name in names}, snapshots=random.choice([1, 2])))
        shape(disasters[-1], random.sample(names, len(names)), random)
    return Scenario(names, stores, has_change_log=random.random() < 0.25, disasters=disasters)


def _name_of(shape: Callable[..., None]) -> str:
    return shape.__name__.strip("_").replace("_", "-")


def _choose_disaster(names: list[str], stores: list[str], has_change_log: bool, random: Random) -> Disaster:
    [shape] = random.choices(list(_SHAPES), list(_SHAPES.values()))
    disaster = Disaster(
        shape=_name_of(shape),
        members={name: [] for name in names},
        snapshots=random.choice([1, 1, 2]),
        compacts=random.random() < 0.25,
        writes_until_crash=random.random() < 0.3,
        asks_for_rollback=random.random() < 0.08,
    )
    shape(disaster, random.sample(names, len(names)), random)
    store_faults = [*SNAPSHOT_FAULTS, "lose-store", "lose-store", "foreign-store"]
    if has_change_log:
        store_faults += ["damage-segment"] * 5
    for store in stores:
        if random.random() < 0.3:
            disaster.stores.append((store, random.choice(store_faults)))
    # Only a minority can miss writes. The other members get the same old data from a copy of their disks.
    for name in disaster.members_with("fall-behind")[len(names) // 2 :]:
        disaster.members[name] = [fault.replace("fall-behind", "roll-back") for fault in disaster.members[name]]
    return disaster


def choose_scenario(random: Random) -> Scenario:
    [size] = random.choices([1, 3, 5], [12, 78, 10])
    names = [f"m{number}" for number in range(1, size + 1)]
    stores = ["main", "second"] if random.random() < 0.4 else ["main"]
    has_change_log = random.random() < 0.3
    count = 2 if random.random() < 0.2 else 1
    disasters = [_choose_disaster(names, stores, has_change_log, random) for _ in range(count)]
    return Scenario(names, stores, has_change_log, disasters)
