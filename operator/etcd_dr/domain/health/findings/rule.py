"""Types and decorators for declaring health rules.

- A rule depends only on its arguments. It does not read the clock, perform I/O or use the results of other rules in the
  same evaluation.
- If required data is missing, a rule reports nothing, unless the missing data is itself the problem.
- A finding has a problem summary, measurements as evidence, and a hint that ends with a command.
- Each finding code's severities and description are defined once and passed to the rule's decorator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any

from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.findings import EvidenceValue, Finding, FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, HostsObservation
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.health.upgrade_facts import UpgradeFacts
from etcd_dr.domain.members.observation import EndpointObservation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.snapshots.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class RuleMatch:
    """A problem reported by a rule function. `Rule` converts it to a `Finding`.

    Set `code` if the rule declares several codes, and `severity` to override the code's default severity. Rules that
    run once per member or node do not need to set `member`. A rule that delegates to another package can yield the
    resulting `Finding` instead.
    """

    summary: str
    next_step: str = ""
    member: str | None = None
    evidence: Mapping[str, EvidenceValue] = field(default_factory=dict)
    about: str = ""
    code: str = ""
    severity: Severity | None = None


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule function and the finding codes that it can report.

    `subject` specifies the input types that the rule accepts. `calls` expands an input into `(member_label, *args)`
    tuples, and `function` is called once per tuple with `args`. The label can be None.
    """

    subject: type | tuple[type, ...]
    codes: tuple[FindingCode, ...]
    calls: Callable[[Any], Iterable[tuple[Any, ...]]]
    function: Callable[..., Iterable[RuleMatch | Finding]]

    def evaluate(self, subject: object) -> Iterator[Finding]:
        for label, *arguments in self.calls(subject):
            for match in self.function(*arguments):
                if isinstance(match, Finding):
                    yield match
                    continue
                code = next(code for code in self.codes if match.code in ("", code.name))
                severity = match.severity or code.severities[0]
                member = match.member if label is None else label
                yield Finding(code.name, severity, match.summary, match.next_step, member, match.evidence, match.about)


def _single_call(subject: object) -> Iterator[tuple[None, object]]:
    yield None, subject


def rule_decorator(
    subject: type | tuple[type, ...], calls: Callable[[Any], Iterable[tuple[Any, ...]]] = _single_call
) -> Callable[..., Callable[[Callable[..., Iterable[RuleMatch | Finding]]], Rule]]:
    """Create a decorator for rules that check objects of type `subject`.

    The decorator takes the rule's finding codes. By default, a rule is called once with the object to check.
    """

    def with_codes(*codes: FindingCode) -> Callable[[Callable[..., Iterable[RuleMatch | Finding]]], Rule]:
        return partial(Rule, subject, codes, calls)

    return with_codes


def _member_calls(check: ClusterCheck) -> Iterator[tuple[str, ClusterCheck, EndpointObservation, MemberStatus]]:
    for endpoint, status in check.view.statuses:
        yield check.view.label_of(endpoint), check, endpoint, status


def _host_calls(observation: HostsObservation) -> Iterator[tuple[str, HostsObservation, NodeReport]]:
    for node in observation.nodes:
        yield node.name, observation, node


def _store_calls(
    subject: ClusterCheck | ControlPlaneObservation | ReadinessFacts,
) -> Iterator[tuple[None, SnapshotFacts, datetime]]:
    if subject.snapshots is not None:
        yield None, subject.snapshots, subject.taken_at if isinstance(subject, ControlPlaneObservation) else subject.now


def _restore_source_calls(facts: ReadinessFacts) -> Iterator[tuple[None, ReadinessFacts, Snapshot]]:
    if facts.source is not None:
        yield None, facts, facts.source


cluster = rule_decorator(ClusterCheck)
"""Calls the rule with `(check)` once per health check."""
member = rule_decorator(ClusterCheck, _member_calls)
"""Calls the rule with `(check, endpoint, status)` for each responding member."""
store = rule_decorator((ClusterCheck, ControlPlaneObservation, ReadinessFacts), _store_calls)
"""Calls the rule with `(facts, now)` in health checks and in `doctor`. Readiness checks can also select the rule."""
health_store = rule_decorator((ClusterCheck, ReadinessFacts), _store_calls)
"""Like `store`, but for problems that `doctor` reports under its own codes if it runs no health check."""
readiness = rule_decorator(ReadinessFacts)
"""Calls a `status readiness` rule with `(facts)`."""
restore_source = rule_decorator(ReadinessFacts, _restore_source_calls)
"""Calls a `status readiness` rule with `(facts, source)` if there is a snapshot to restore."""
nodes = rule_decorator(ControlPlaneObservation)
"""Calls a `doctor` rule with `(observation)` on any platform."""
hosts = rule_decorator(HostsObservation)
"""Calls a `doctor` rule with `(observation)` if the nodes were inspected through a shell."""
host = rule_decorator(HostsObservation, _host_calls)
"""Calls a `doctor` rule with `(observation, node)` for each node that was inspected through a shell."""


def comma_separated(values: Iterable[object]) -> str:
    return ", ".join(str(value) for value in values)


upgrade_rule = rule_decorator(UpgradeFacts)
