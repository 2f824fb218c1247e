"""A pytest plugin that prints the outcomes of the generated rounds. It also works with several workers."""

from __future__ import annotations

from collections import Counter

import pytest

OUTCOME = "power-cut-outcome"
METHOD = "power-cut-method"
ONLY_DATABASES = "power-cut-only-databases"
READABLE_LOSS = "power-cut-readable-loss"
LOST_TRACES = "power-cut-lost-traces"
BETTER_PROCEDURE = "power-cut-better-procedure"
_MEASURES = {
    READABLE_LOSS: "lose a write that was still readable",
    BETTER_PROCEDURE: "keep less than starting etcd or a manual procedure",
    LOST_TRACES: "lose a write of which any file has a trace, usable or not",
}


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    rounds = {report.nodeid: dict(report.user_properties) for report in reports}
    rounds = {name: properties for name, properties in rounds.items() if OUTCOME in properties}
    if not rounds:
        return
    terminalreporter.section(f"outcomes of {len(rounds)} power cuts")
    for outcome, count in Counter(properties[OUTCOME] for properties in rounds.values()).most_common():
        methods = Counter(p[METHOD] for p in rounds.values() if p[OUTCOME] == outcome and METHOD in p)
        details = ", ".join(f"{method} {rounds_with_method}" for method, rounds_with_method in methods.most_common())
        terminalreporter.line(f"{count / len(rounds):6.1%} {count:4}  {outcome}" + (f" ({details})" if details else ""))
    measured = [properties for properties in rounds.values() if READABLE_LOSS in properties]
    only_databases = [properties for properties in measured if properties[ONLY_DATABASES]]
    for title, group in (("measured rounds", measured), ("rounds that damage only databases", only_databases)):
        if group:
            terminalreporter.line(f"Of {len(group)} {title}:")
            for measure, description in _MEASURES.items():
                count = sum(bool(properties[measure]) for properties in group)
                terminalreporter.line(f"{count / len(group):6.1%} {count:4}  {description}")
