"""Selects a past state of a key range."""

from __future__ import annotations

import shlex
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PastQuery:
    """The values of `--from`, `--at`, `--at-revision` and `--before-deletion`."""

    from_: str | None = None
    at: str | None = None
    revision: int | None = None
    before_deletion: bool = False

    def format_args(self) -> str:
        """Return the shell arguments that select this state in an `etcd-dr keys` command."""
        arguments = []
        for flag, value in (("--from", self.from_), ("--at", self.at), ("--at-revision", self.revision)):
            if value is not None:
                arguments += [flag, str(value)]
        if self.before_deletion:
            arguments.append("--before-deletion")
        return shlex.join(arguments)
