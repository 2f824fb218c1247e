"""The rules for each type of subject, in the order in which they run."""

from __future__ import annotations

from types import ModuleType

from etcd_dr.domain.health.findings.rule import Rule


def rules_in(*modules: ModuleType) -> list[Rule]:
    """Return the rules of the modules, in definition order."""
    return [value for module in modules for value in vars(module).values() if isinstance(value, Rule)]


class RuleRegistry:
    """Collects the shared rules and the rules of each platform."""

    def __init__(self) -> None:
        self.rules: dict[type, list[Rule]] = {}

    def add(self, subject: type, *modules: ModuleType, before: Rule | ModuleType | None = None) -> None:
        """Register the rules in `modules` that accept `subject`.

        The rules run last, unless `before` specifies a registered rule or module that they must precede.
        """
        rules = self.rules.setdefault(subject, [])
        position = len(rules)
        if before is not None:
            successors = [before] if isinstance(before, Rule) else rules_in(before)
            position = min(index for index, rule in enumerate(rules) if rule in successors)
        rules[position:position] = [rule for rule in rules_in(*modules) if issubclass(subject, rule.subject)]
