"""Test cases for the chart's alerting rules.

Each case specifies the input series and whether the alert fires. `tests/real/test_alert_rules.py` runs the cases with
promtool for one pod, for two replicas, and for a pod that is replaced halfway through.
"""

from __future__ import annotations

from alerts import changes, copies, members, recovery, snapshots
from alerts.case import Case

CASES = [*snapshots.CASES, *members.CASES, *changes.CASES, *copies.CASES, *recovery.CASES]


def cases_for(alert: str) -> list[Case]:
    return [case for case in CASES if case.alert == alert]
