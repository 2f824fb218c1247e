"""What else writes a StatefulSet or the data of its pods, and would undo or destroy a recovery: owners and start scripts.

- No recovery begins, and no set is held, while one of them is not paused. etcd-dr pauses none itself.
- Where it cannot be seen whether one is paused, a person says so with an annotation on the set. That never overrules
  what is seen.
- Who they are, and how each is known, is the table in adapters/kubernetes/owners.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.errors import OwnerActive
from etcd_dr.hints import ShellCommand, hint


class OwnerState(StrEnum):
    ACTIVE = "active"
    UNKNOWN = "unknown"
    PAUSED = "paused"
    SAID_PAUSED = "said-paused"


@dataclass(frozen=True, slots=True)
class Owner:
    """One of them. `name` is that of its row, `title` names its own object, and `harm` is a clause that follows the title.

    `pause` and `wake` are commands, in their order; `wake` is empty where nothing has to be taken back. `why_unknown`
    says why its state was not seen, and `say` is then the command by which a person states that it is paused.
    """

    name: str
    title: str
    harm: str
    state: OwnerState
    pause: tuple[str, ...] = ()
    wake: tuple[str, ...] = ()
    why_unknown: str = ""
    say: str = ""

    @property
    def is_paused(self) -> bool:
        return self.state in (OwnerState.PAUSED, OwnerState.SAID_PAUSED)

    @property
    def advice(self) -> str:
        """A hint that explains what the owner does and how to pause it."""
        harm = f"{self.title[:1].upper()}{self.title[1:]} {self.harm}."
        advice = hint(
            f"{harm} To pause {self.title} before you continue, run:" if self.pause else harm,
            *map(ShellCommand, self.pause),
        )
        if not self.say:
            return advice
        return hint(
            advice,
            f"etcd-dr cannot determine whether {self.title} is paused ({self.why_unknown}). To confirm that you have "
            "paused it, run:",
            ShellCommand(self.say),
        )


def to_pause(owners: Iterable[Owner]) -> tuple[str, ...]:
    """Return the advice for each one that stands in the way of a recovery."""
    return tuple(owner.advice for owner in owners if not owner.is_paused)


def to_wake(owners: Iterable[Owner]) -> tuple[str, ...]:
    """Return what is left to do once a recovery is over, as hints; the last one that was paused comes first."""
    hints = [
        hint(f"After all members are healthy, resume {owner.title}:", *map(ShellCommand, owner.wake))
        for owner in owners
        if owner.wake
    ]
    return tuple(reversed(hints))


def refuse_unpaused(owners: Iterable[Owner], *, statefulset: str) -> None:
    """Raise OwnerActive unless all are paused."""
    if active := [owner for owner in owners if not owner.is_paused]:
        raise OwnerActive(
            "these controllers or scripts may still be active and could interfere with the recovery: "
            f"{', '.join(owner.title for owner in active)}",
            subject=f"StatefulSet {statefulset}",
            next_step=hint(
                *to_pause(active), "Nothing was changed. After you pause the controllers or scripts, try again."
            ),
            context={"owners": ", ".join(owner.name for owner in active)},
        )
