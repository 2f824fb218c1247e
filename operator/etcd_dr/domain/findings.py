"""Findings and their severities, shared by all checks.

Every check reports its results as a `Finding` on this one scale. Some JSON output and metrics use other words for the
severities. The `documents` package maps them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

_DATA_LOSS_CODES = frozenset({"data.older_than_snapshot", "data.left_behind", "data.mass_deletion"})


EvidenceValue = str | int | float | bool | None


class Severity(StrEnum):
    """The severity of a finding. INFO requires no action, and UNKNOWN means that the check was inconclusive."""

    OK = "ok"
    INFO = "info"
    WARNING = "warning"
    UNKNOWN = "unknown"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        return list(Severity).index(self)

    @property
    def exit_status(self) -> int:
        return _NAGIOS_EXIT_STATUS[self]


_NAGIOS_EXIT_STATUS = {Severity.OK: 0, Severity.INFO: 0, Severity.WARNING: 1, Severity.CRITICAL: 2, Severity.UNKNOWN: 3}


@dataclass(frozen=True, slots=True)
class FindingCode:
    """The documentation of a finding code, used for docs/reference/findings.md and `doctor --explain`."""

    name: str
    severity: str
    """The possible severities, separated by commas, with the most common first."""
    symptom: str
    remedy: str
    checked: str = "The members' responses to `etcd-dr status health`."
    """A description of the data that the check inspects."""
    may_be_transient: bool = False
    """Whether a second check a few seconds later often clears the finding or provides more detail."""

    @property
    def severities(self) -> tuple[Severity, ...]:
        return tuple(map(Severity, self.severity.split(", ")))


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem or noteworthy condition that a check detected. If the severity is OK, the check passed."""

    code: str
    severity: Severity
    summary: str
    """A description that starts in lowercase and has no final period."""
    next_step: str = ""
    """Advice in complete sentences, with a command that the user can paste. It is empty if no action is needed."""
    member: str | None = None
    """The label or endpoint of the affected member, or None if the finding applies to the cluster."""
    evidence: Mapping[str, EvidenceValue] = field(default_factory=dict)
    about: str = ""
    """A value that distinguishes findings with the same code and member, such as a peer or a certificate role."""

    @property
    def identity(self) -> tuple[str, str | None, str]:
        """The key that identifies this finding across repeated checks."""
        return (self.code, self.member, self.about)

    @property
    def headline(self) -> str:
        return f"{self.member}: {self.summary}" if self.member else self.summary

    @property
    def is_ok(self) -> bool:
        return self.severity is Severity.OK

    @property
    def is_data_loss(self) -> bool:
        return self.code in _DATA_LOSS_CODES


def worst_severity(findings: Iterable[Finding]) -> Severity:
    return max((finding.severity for finding in findings), key=lambda severity: severity.rank, default=Severity.OK)


def worst_first(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Sort findings by descending severity. Findings of equal severity keep their order."""
    return tuple(sorted(findings, key=lambda finding: -finding.severity.rank))
