"""Controllers and scripts that could interfere with a recovery, and must be paused before it starts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.hints import ShellCommand, hint


class OwnerState(StrEnum):
    ACTIVE = "active"
    UNKNOWN = "unknown"
    PAUSED = "paused"
    SAID_PAUSED = "said-paused"


@dataclass(frozen=True, slots=True)
class OwningController:
    """A controller or script that must be paused during a recovery.

    `name` is the controller type, and `title` identifies the instance. `harm` explains how the controller would
    interfere, and is appended to `title` in messages. The pause and resume commands must be run in the listed order.
    """

    name: str
    title: str
    harm: str
    state: OwnerState
    pause_commands: tuple[str, ...] = ()
    resume_commands: tuple[str, ...] = ()
    unknown_reason: str = ""
    confirm_command: str = ""

    @property
    def is_paused(self) -> bool:
        return self.state in (OwnerState.PAUSED, OwnerState.SAID_PAUSED)

    @property
    def advice(self) -> str:
        harm = f"{self.title[:1].upper()}{self.title[1:]} {self.harm}."
        advice = hint(
            f"{harm} To pause {self.title} before you continue, run:" if self.pause_commands else harm,
            *map(ShellCommand, self.pause_commands),
        )
        if not self.confirm_command:
            return advice
        return hint(
            advice,
            f"etcd-dr cannot determine whether {self.title} is paused ({self.unknown_reason}). To confirm that you "
            "have "
            "paused it, run:",
            ShellCommand(self.confirm_command),
        )


def pause_hints(owners: Iterable[OwningController]) -> tuple[str, ...]:
    return tuple(owner.advice for owner in owners if not owner.is_paused)


def resume_hints(owners: Iterable[OwningController]) -> tuple[str, ...]:
    """Return hints for resuming the paused controllers after a recovery, in reverse order."""
    hints = [
        hint(f"After all members are healthy, resume {owner.title}:", *map(ShellCommand, owner.resume_commands))
        for owner in owners
        if owner.resume_commands
    ]
    return tuple(reversed(hints))
