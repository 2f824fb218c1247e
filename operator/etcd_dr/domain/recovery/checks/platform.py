"""The rules that a platform adds to the checks of a plan, in `domain/<platform>/checks.py`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.needs import STEP_NEEDS, Needs
from etcd_dr.domain.recovery.plan import Plan


class CheckRules:
    """The default rules, which cover the shared steps.

    Attributes:
        needs_by_type: The needs of each type of step that uses a node's programs or files.
        blocking_differences: The codes of the environment differences that block a plan on this platform.
        blocking_checks: The codes of the platform's other checks that block a plan, unless the user ignores them.
        warning_checks: The codes of the platform's checks that never block, but are shown before the confirmation.
    """

    needs_by_type: Mapping[type[steps.PlanStep], Needs] = STEP_NEEDS
    blocking_differences: frozenset[str] = frozenset()
    blocking_checks: frozenset[str] = frozenset()
    warning_checks: frozenset[str] = frozenset()

    @property
    def checked_findings(self) -> frozenset[str]:
        """The codes of the `doctor` findings that can make a step fail."""
        return frozenset().union(*(needs.findings for needs in self.needs_by_type.values()))

    def needs_of(self, step: steps.PlanStep) -> Needs:
        """Return the needs of a step whose type is in `needs_by_type`."""
        return self.needs_by_type[type(step)]

    def fixes(self, step: steps.PlanStep, finding: Finding) -> bool:
        """Return whether a step removes the cause of a finding on its node."""
        match step:
            case steps.RestoreControlPlaneFiles():
                return finding.code.startswith("cert.") and finding.about in step.paths
            case steps.ReplaceFiles():
                # A replaced CA changes the result for the certificates that it has issued.
                return finding.code.startswith("cert.") and (
                    finding.code != "cert.missing" or finding.about in step.files
                )
            case _:
                return False

    def blank_nodes(self, plan: Plan) -> Collection[str]:
        """Return the nodes to which `doctor`'s findings do not apply, because the plan has yet to set them up."""
        return ()


def step_needs(step: steps.PlanStep, platform: str) -> Needs:
    rules = get_platform(platform).checks
    return rules.needs_of(step) if type(step) in rules.needs_by_type else Needs()


def needs_by_node(planned: Iterable[steps.PlanStep], platform: str) -> dict[str, Needs]:
    """Return the combined needs of the steps, for each node on which they need anything."""
    combined: dict[str, Needs] = {}
    for step in planned:
        if (needs := step_needs(step, platform)) != Needs():
            for node in step.affected_nodes:
                combined[node] = combined.get(node, Needs()) | needs
    return combined
