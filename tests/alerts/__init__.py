"""When each alert of the chart fires and when it stays silent, as tables that promtool is asked about.

`cases_of(alert)` returns an alert's cases; the modules hold the tables. A case says what is
exposed and for how long; `tests/real/test_alert_rules.py` tries it with one process, with two replicas, and with a pod
that replaces another half way.
"""

from __future__ import annotations

from alerts.case import Case, cases_in
from alerts.changes import CHANGES
from alerts.copies import COPIES
from alerts.members import MEMBERS
from alerts.recovery import RECOVERY
from alerts.snapshots import SNAPSHOTS

CASES: tuple[Case, ...] = (*cases_in(SNAPSHOTS), *cases_in(MEMBERS), *CHANGES, *COPIES, *RECOVERY)


def cases_of(alert: str) -> tuple[Case, ...]:
    """Return everything that is tried with one alert."""
    return tuple(case for case in CASES if case.alert == alert)
