"""Plans as files: those of earlier versions keep their digest and can be resumed; changed ones are refused."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.recovery.journal import parse_plan_file, parse_recovery_record, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import JournalDamaged
from rows import bend

STORED = sorted(Path(__file__).with_name("stored_plans").glob("*.json"))


@pytest.mark.parametrize("file", STORED, ids=lambda file: file.stem)
def test_file_that_an_earlier_version_wrote_has_the_digest_that_it_says(file: Path) -> None:
    """Whatever a step's class is called now, and whatever it shares with others: kinds, fields and texts are stored."""
    body = file.read_bytes()

    plan = parse_plan_file(body, subject=file.name)

    document = json.loads(body)
    assert str(plan.digest) == document.pop("digest")
    assert [step.title for step in plan.steps] == [step["title"] for step in document["steps"]]
    assert parse_recovery_record(Plan, json.dumps(document).encode(), subject="plan.json") == plan


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"steps": 7}, "steps must be a list"),
        ({"cluster": None}, "cluster must be text"),
        ({"version": 9}, "has format version 9, but this release of etcd-dr supports only version 1"),
        ({"unknown": 1}, "unknown is not a known key|fields or value formats"),
        ({"made_by": "somebody"}, "modified after it was created"),
        ({"digest": "sha256:0"}, None),
    ],
)
def test_white_space_does_not_matter_and_a_change_is_told_in_words(change: dict[str, object], says: str | None) -> None:
    plan = bend(PlanningHarness(), "save; wipe all").plan()

    assert parse_plan_file(json.dumps(plan_document(plan), indent=2).encode(), subject="plan.json") == plan
    with pytest.raises(JournalDamaged, match=says):
        parse_plan_file(json.dumps(plan_document(plan) | change).encode(), subject="plan.json")


@pytest.mark.parametrize(("body", "says"), [(b'{"version":1', "line 1, column 13"), (b"[]", None)])
def test_file_that_is_no_plan_is_told_as_such(body: bytes, says: str | None) -> None:
    with pytest.raises(JournalDamaged, match=says):
        parse_plan_file(body, subject="plan.json")
