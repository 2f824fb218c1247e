"""The `etcd-dr doctor` report."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, FailedProbe
from etcd_dr.domain.text import format_count

_ObservationT = TypeVar("_ObservationT", bound=ControlPlaneObservation)


@dataclass(frozen=True, slots=True)
class DoctorReport:
    """The result of inspecting a cluster's nodes, with the most severe findings first."""

    cluster: str
    observation: ControlPlaneObservation
    findings: tuple[Finding, ...]
    seconds: float = 0.0

    @property
    def platform(self) -> str:
        return self.observation.platform

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @property
    def exit_status(self) -> int:
        return self.severity.exit_status

    @property
    def failed_probes(self) -> tuple[FailedProbe, ...]:
        return self.observation.failed_probes

    @property
    def summary(self) -> str:
        problems = [finding for finding in self.findings if finding.severity.rank > Severity.INFO.rank]
        return self.status_line(problems, noun="finding")

    def observation_as(self, kind: type[_ObservationT]) -> _ObservationT:
        """Return the observation, which must be of the given type."""
        if not isinstance(self.observation, kind):
            raise TypeError(f"the report of the {self.platform} platform has no {kind.__name__}")
        return self.observation

    def status_line(self, causes: Sequence[Finding], *, noun: str = "problem") -> str:
        """Return a line that states the first of `causes` and counts the others."""
        nodes = self.observation.control_planes
        reachable = self.observation.reachable
        text = f"{len(reachable)} of {format_count(len(nodes), 'control plane node')} reachable"
        if causes:
            more = f" (and {format_count(len(causes) - 1, f'more {noun}')})" if len(causes) > 1 else ""
            text = f"{causes[0].headline}{more}; {text}"
        return f"{self.severity.upper()} {self.cluster}: {text}"
