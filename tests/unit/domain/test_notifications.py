"""What counts as wrong, where the help is, and when a receiver is told what.

A row of TOLD has a receiver's preferences; looks such as `3:down,skew`, which name a minute and what holds then; and
all that is said, in order, as `minute:change:code`.
"""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from itertools import accumulate
from pathlib import Path
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.operator.notifications import (
    NotificationLedger,
    ReceiverPreferences,
    collect_conditions,
    decide_notifications,
    runbook_page,
)
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot, with_proof
from fakes.clock import MORNING
from fakes.conditions import condition
from fakes.health_report import health_report
from fakes.observations import healthy, silent
from rows import rows

DOCS = Path(__file__).resolve().parents[3] / "docs"


def report(*silent_members: str) -> HealthReport:
    return health_report(silent(healthy(3), *silent_members), cluster="prod")


def codes(**known: Any) -> list[str]:
    return [condition.code for condition in collect_conditions(**known)]


def test_healthy_cluster_and_a_fresh_process_are_silent() -> None:
    assert codes() == codes(report=report(), catalog=catalog_of(snapshot("2026-08-20 03:00"))) == []


def test_findings_are_conditions_worst_first() -> None:
    """Lost quorum stands before the members that are down."""
    found = collect_conditions(report=report("m2", "m3"))

    assert [c.severity.rank for c in found] == sorted((c.severity.rank for c in found), reverse=True)
    assert {"member.unreachable"} < {c.code for c in found}
    assert all(c.next_step for c in found)


def test_nobody_is_called_for_an_info_or_for_what_only_an_upgrade_would_bring_out() -> None:
    """An open downgrade is critical on 3.5, where a restart is enough, and a step like others on 3.6."""
    quiet = {"members.removed_in_database": "warning", "etcd.downgrade_open": "warning", "member.learner": "info"}
    critical = Finding("etcd.downgrade_open", Severity.CRITICAL, "open", "")
    found = (*(Finding(code, Severity(severity), "", "") for code, severity in quiet.items()), critical)

    assert list(collect_conditions(report=replace(report(), findings=found))) == [critical]


def test_one_failed_run_is_repeated_before_anybody_is_told() -> None:
    """The retry comes within a minute or two; from the second one on it is told with its reason."""
    failure = Failure("store.denied", "the key is expired", "Renew it.")

    assert codes(failures=1, last_failure=failure) == []
    [told] = collect_conditions(failures=3, last_failure=failure)
    assert (told.code, told.next_step) == ("snapshot.failing", "Renew it.")
    assert "the key is expired" in told.summary


def test_every_damaged_snapshot_is_told_by_itself() -> None:
    """The newest one is told by the health rules."""
    old, middle, newest = (snapshot(f"2026-08-{day} 03:00", state="damaged") for day in (18, 19, 20))

    found = collect_conditions(catalog=catalog_of(old, middle, newest))

    assert [c.about for c in found] == [str(old.id), str(middle.id)]


def test_failed_drill_is_told_until_a_later_one_passes() -> None:
    failed = with_proof(
        snapshot("2026-08-19 03:00"), VerificationLevel.RESTORABLE, VerificationResult.FAILED, detail="no start"
    )
    later = snapshot("2026-08-20 03:00")

    assert "drill.failed" in codes(catalog=catalog_of(failed, later))
    assert "drill.failed" not in codes(catalog=catalog_of(failed, with_proof(later, VerificationLevel.RESTORABLE)))


def test_every_code_has_a_runbook_that_exists() -> None:
    """A link to a missing page is worse than none."""
    documented = set(finding_codes(ClusterCheck))
    own = {"snapshot.failing", "snapshot.damaged", "drill.failed"}

    assert len(documented) > 40
    assert {code for code in documented | own if not (DOCS / "runbooks" / runbook_page(code)).is_file()} == set()
    assert own <= set(re.findall(r"`([a-z]+\.[a-z_]+)`", (DOCS / "how-to" / "send-notifications.md").read_text()))


USUAL = ReceiverPreferences(settle=timedelta(minutes=1), repeat=timedelta(hours=4))
HOLDING = {
    "down": condition("down"),
    "worse": condition("down", Severity.CRITICAL),
    "tight": condition("tight", member=None),
    "skew": condition("skew", Severity.CRITICAL),
}


def follow(preferences: ReceiverPreferences, looks: str) -> tuple[list[str], float | None]:
    """Return what is said, and the minute for which the last look asks for another."""
    ledger: NotificationLedger = {}
    said = []
    for minute, _, names in (look.partition(":") for look in looks.split()):
        holding = [HOLDING[name] for name in names.split(",") if name]
        verdict = decide_notifications(
            ledger, holding, now=MORNING + timedelta(minutes=float(minute)), preferences=preferences
        )
        ledger = verdict.ledger
        said += [f"{minute}:{change.value}:{entry.condition.code}" for change, entry in verdict.updates]
    return said, verdict.next_check_at and (verdict.next_check_at - MORNING) / timedelta(minutes=1)


SETTLED, RAISED = "0:down 1:down", "1:raised:down"
TOLD = {
    "once, after it has settled": (USUAL, f"{SETTLED} 2:down", RAISED),
    "a blink is never told": (USUAL, "0:down 0.5 1:down 1.5 9", ""),
    "what lasts is repeated": (USUAL, f"{SETTLED} 240:down 241:down 242:down", f"{RAISED} 241:reminder:down"),
    "unless nobody wants that": (ReceiverPreferences(repeat=None), f"{SETTLED} 10000:down", RAISED),
    "what is over is told once it stays so": (USUAL, f"{SETTLED} 5 5.5:down 6 7 8", f"{RAISED} 7:resolved:down"),
    "worse at once, better not": (USUAL, f"{SETTLED} 2:worse 3:down 4:worse", f"{RAISED} 2:raised:down"),
    "one moment is one message with news first": (
        USUAL,
        f"{SETTLED} 2:tight,skew 3:tight,skew",
        f"{RAISED} 3:raised:skew 3:raised:tight 3:resolved:down",
    ),
    "the worst comes first though it is no news": (
        ReceiverPreferences(repeat=timedelta(hours=4)),
        "0:skew 1:skew 240:skew,down 241:skew,down",
        "1:raised:skew 241:reminder:skew 241:raised:down",
    ),
    "an end that is not told is forgotten all the same": (
        ReceiverPreferences(send_resolved=False, settle=timedelta(0)),
        "0:down 1 2:down",
        "0:raised:down 2:raised:down",
    ),
}


@rows("preferences, looks, said", TOLD)
def test_receiver_is_told(preferences: ReceiverPreferences, looks: str, said: str) -> None:
    assert follow(preferences, looks)[0] == said.split()


def test_next_look_is_when_something_settles_or_is_to_be_repeated() -> None:
    assert [follow(USUAL, looks)[1] for looks in ("0:down", f"{SETTLED} 2:down")] == [1, 241]
    assert follow(ReceiverPreferences(repeat=None), f"{SETTLED} 10000:down")[1] is None


def test_receiver_of_critical_things_hears_that_nobody_can_tell_and_of_its_clusters_only() -> None:
    """With every member dead the verdict is unknown, and that is the worst night of all."""
    preferences = ReceiverPreferences(min_severity=Severity.CRITICAL, clusters=frozenset({"prod"}))

    wanted = {
        (name, s) for name in ("prod", "stage") for s in Severity if preferences.wants(name, condition(severity=s))
    }

    assert wanted == {("prod", Severity.UNKNOWN), ("prod", Severity.CRITICAL)}


@given(st.lists(st.tuples(st.integers(0, 30), st.sampled_from(["down", ""])), min_size=1, max_size=40))
def test_whatever_happens_beginnings_and_ends_alternate(changes: list[tuple[int, str]]) -> None:
    minutes = accumulate(waited for waited, _ in changes)

    said, _ = follow(USUAL, " ".join(f"{minute}:{name}" for minute, (_, name) in zip(minutes, changes, strict=True)))

    news = [each.split(":")[1] for each in said if "reminder" not in each]
    assert news == (["raised", "resolved"] * 20)[: len(news)]
