"""Plan files from earlier releases keep their digest and can be resumed. Modified plan files are rejected."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.recovery.execution.journal import parse_plan_file, parse_recovery_record, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import JournalDamaged

STORED_PLANS = sorted(Path(__file__).with_name("stored_plans").glob("*.json"))


@pytest.mark.parametrize("file", STORED_PLANS, ids=lambda file: file.stem)
def test_plan_from_an_earlier_release_keeps_its_digest(file: Path) -> None:
    """Step kinds, fields and texts are the stored format, so refactoring the step classes must not change them."""
    body = file.read_bytes()

    plan = parse_plan_file(body, subject=file.name)

    document = json.loads(body)
    assert str(plan.digest) == document.pop("digest")
    assert [step.title for step in plan.steps] == [step["title"] for step in document["steps"]]
    assert parse_recovery_record(Plan, json.dumps(document).encode(), subject="plan.json") == plan


@pytest.mark.parametrize(
    ("change", "message"),
    [
        pytest.param({"steps": 7}, "steps must be a list", id="wrong type"),
        pytest.param({"cluster": None}, "cluster must be text", id="null value"),
        pytest.param(
            {"version": 9},
            "has format version 9, but this release of etcd-dr supports only version 1",
            id="newer format",
        ),
        pytest.param({"unknown": 1}, "unknown is not a known key|fields or value formats", id="unknown key"),
        pytest.param({"made_by": "another user"}, "modified after it was created", id="modified value"),
        pytest.param({"digest": "sha256:0"}, None, id="invalid digest"),
    ],
)
def test_accepts_a_reformatted_plan_but_rejects_a_modified_plan(
    planning: PlanningHarness, change: dict[str, object], message: str | None
) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2", "cp3")
    plan = planning.plan()

    assert parse_plan_file(json.dumps(plan_document(plan), indent=2).encode(), subject="plan.json") == plan
    with pytest.raises(JournalDamaged, match=message):
        parse_plan_file(json.dumps(plan_document(plan) | change).encode(), subject="plan.json")


@pytest.mark.parametrize(
    ("body", "message"),
    [pytest.param(b'{"version":1', "line 1, column 13", id="truncated"), pytest.param(b"[]", None, id="not an object")],
)
def test_rejects_a_file_that_is_not_a_plan(body: bytes, message: str | None) -> None:
    with pytest.raises(JournalDamaged, match=message):
        parse_plan_file(body, subject="plan.json")
