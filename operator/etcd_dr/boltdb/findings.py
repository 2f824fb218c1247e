"""Collects problems found in a database file, using bounded memory."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from etcd_dr.domain.database import Damage, DamageSeverity

if TYPE_CHECKING:  # Keep numpy from loading before the worker pool is prepared.
    from etcd_dr.boltdb.arrays import Ints

MAX_ERRORS = 150
MAX_WARNINGS = 50
_MAX_PER_CODE = 25
_LIMITS = {DamageSeverity.ERROR: MAX_ERRORS, DamageSeverity.WARNING: MAX_WARNINGS}
PlainFindings = tuple[list[tuple[str, str, str, str]], list[int], bool]
"""A form of `Findings` that can be sent to another process.

The tuple contains the list of findings, the total count for each severity, and the `is_incomplete` flag.
"""


class Findings:
    """Collects the problems found in a database, in the order in which they are discovered.

    Only a limited number of findings are stored, and the rest are just counted. Each severity and each code has a
    separate limit, so that many findings of one kind cannot hide findings of another kind.
    """

    def __init__(self) -> None:
        self._findings: list[Damage] = []
        self._totals = {DamageSeverity.ERROR: 0, DamageSeverity.WARNING: 0}
        self._listed_counts: Counter[str] = Counter()
        self.is_incomplete = False

    def unreadable(self, code: str, where: str, detail: str) -> None:
        """Report unreadable records. This prevents the database status from being computed."""
        self.is_incomplete = True
        self.error(code, where, detail)

    def error(self, code: str, where: str, detail: str) -> None:
        """Report an error that does not prevent any reads."""
        self.add(Damage(code, where, detail))

    def warning(self, code: str, where: str, detail: str) -> None:
        """Report an anomaly that does not affect the data."""
        self.add(Damage(code, where, detail, DamageSeverity.WARNING))

    def add(self, finding: Damage) -> None:
        self._totals[finding.severity] += 1
        if (
            self._listed_counts[finding.severity] < _LIMITS[finding.severity]
            and self._listed_counts[finding.code] < _MAX_PER_CODE
        ):
            self._listed_counts.update((finding.severity, finding.code))
            self._findings.append(finding)

    def sample(self, indices: Ints) -> list[int]:
        """Return `indices`, truncated to the maximum number of findings per error code.

        Omitted entries are counted as suppressed errors.
        """
        self.suppress(errors=max(0, len(indices) - _MAX_PER_CODE), warnings=0)
        return list(map(int, indices[:_MAX_PER_CODE]))

    def suppress(self, *, errors: int, warnings: int) -> None:
        self._totals[DamageSeverity.ERROR] += errors
        self._totals[DamageSeverity.WARNING] += warnings

    def merge(self, other: Findings) -> None:
        for finding in other.listed:
            self.add(finding)
        listed_errors = sum(finding.is_error for finding in other.listed)
        self.suppress(
            errors=other.error_count - listed_errors,
            warnings=other._totals[DamageSeverity.WARNING] - (len(other.listed) - listed_errors),
        )
        self.is_incomplete |= other.is_incomplete

    @property
    def listed(self) -> tuple[Damage, ...]:
        return tuple(self._findings)

    @property
    def error_count(self) -> int:
        return self._totals[DamageSeverity.ERROR]

    @property
    def suppressed_count(self) -> int:
        return sum(self._totals.values()) - len(self._findings)

    def to_plain(self) -> PlainFindings:
        listed = [
            (finding.code, finding.location, finding.detail, finding.severity.value) for finding in self._findings
        ]
        return listed, list(self._totals.values()), self.is_incomplete

    @classmethod
    def from_plain(cls, plain: PlainFindings) -> Findings:
        findings = cls()
        listed, totals, findings.is_incomplete = plain
        findings._findings = [
            Damage(code, where, detail, DamageSeverity(value)) for code, where, detail, value in listed
        ]
        findings._totals = dict(zip(DamageSeverity, totals, strict=True))
        return findings


def format_bytes(raw: bytes | memoryview, *, limit: int = 40) -> str:
    head = bytes(raw[:limit])
    text = "".join(chr(byte) if 0x20 <= byte < 0x7F and byte not in b"\\'" else f"\\x{byte:02x}" for byte in head)
    return f"'{text}'" if len(raw) <= limit else f"'{text}'... ({len(raw)} bytes)"
