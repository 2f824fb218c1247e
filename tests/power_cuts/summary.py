"""A pytest plugin that prints the outcomes of the generated rounds. It also works with several workers."""

from __future__ import annotations

from collections import Counter

import pytest

OUTCOME = "power-cut-outcome"
METHOD = "power-cut-method"
BETTER_PROCEDURE = "power-cut-better-procedure"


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
    needless = {name: p[BETTER_PROCEDURE] for name, p in rounds.items() if p.get(BETTER_PROCEDURE)}
    terminalreporter.line(f"Rounds in which a manual procedure keeps more writes: {len(needless)}")
    for name, procedure in needless.items():
        terminalreporter.line(f"  {name.partition('::')[2]}: {procedure}")
