"""Findings and their severities, shared by all checks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

_DATA_LOSS_CODES = frozenset({"data.older_than_snapshot", "data.mass_deletion"})


EvidenceValue = str | int | float | bool | None


class Severity(StrEnum):
    """How bad it is. `info` is worth reading and no reason to act; `unknown`: it could not be found out."""

    OK = "ok"
    INFO = "info"
    WARNING = "warning"
    UNKNOWN = "unknown"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        """Its place from best (0) to worst; critical is worse than unknown, unknown worse than a warning."""
        return list(Severity).index(self)

    @property
    def exit_status(self) -> int:
        """What a Nagios plugin would end with: 0 ok (info too), 1 warning, 2 critical, 3 unknown."""
        return _NAGIOS[self]


_NAGIOS = {Severity.OK: 0, Severity.INFO: 0, Severity.WARNING: 1, Severity.CRITICAL: 2, Severity.UNKNOWN: 3}


@dataclass(frozen=True, slots=True)
class Code:
    """What users read about a code: docs/reference/findings.md is made from it, and `doctor --explain` prints it.

    `severity` names all that it may have, the usual one first. `symptom` is what people see, `remedy` what to do and
    why, `checked` which question finds it. `may_pass`: a second look some seconds later often tells more, or finds it
    gone.
    """

    name: str
    severity: str
    symptom: str
    remedy: str
    checked: str = "The members' responses to `etcd-dr health`."
    may_pass: bool = False

    @property
    def severities(self) -> tuple[Severity, ...]:
        return tuple(map(Severity, self.severity.split(", ")))


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that a rule found. `member` is the member's label or an endpoint; None: the cluster as a whole.

    `summary` is lowercase without a full stop; `next_step` is full sentences with a command that can be pasted.
    `about` tells findings of one code and member apart: the peer, the certificate's role, the fault.
    """

    code: str
    severity: Severity
    summary: str
    next_step: str
    member: str | None = None
    evidence: Mapping[str, EvidenceValue] = field(default_factory=dict)
    about: str = ""

    @property
    def identity(self) -> tuple[str, str | None, str]:
        """What makes it the same finding in the next round."""
        return (self.code, self.member, self.about)

    @property
    def headline(self) -> str:
        """The summary, prefixed with the member that it is about."""
        return f"{self.member}: {self.summary}" if self.member else self.summary

    @property
    def is_data_loss(self) -> bool:
        """Whether the running cluster is missing data that it used to have."""
        return self.code in _DATA_LOSS_CODES


def worst_severity(findings: Iterable[Finding]) -> Severity:
    """Return the worst severity of all findings; `ok` where there are none."""
    return max((finding.severity for finding in findings), key=lambda severity: severity.rank, default=Severity.OK)
