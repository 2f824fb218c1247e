"""The records of a recovery for a store that must not have the names of objects and keys."""

from __future__ import annotations

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.domain.clients.impact import ClientImpact, KeyGroup
from etcd_dr.domain.clients.leases import LeaseState
from etcd_dr.domain.recovery.checks.workloads import require_confirmed_impact
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, is_same_record
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.reporting.report import compose_report, report_markdown
from etcd_dr.domain.recovery.steps import ProtectWorkloads
from etcd_dr.domain.workloads.impact import AffectedObject, EffectCode, EffectGroup, WorkloadImpact
from etcd_dr.errors import CheckFailed, RecoveryError
from fakes.clock import START_TIME

FAILURE = ("the comparison failed",)


def volumes(*names: str) -> tuple[AffectedObject, ...]:
    return tuple(AffectedObject(resource="pv", name=name) for name in names)


def effect(code: EffectCode, objects: tuple[AffectedObject, ...]) -> EffectGroup:
    return EffectGroup(code=code, is_prevented=False, count=len(objects), objects=objects)


def destroying(*names: str) -> WorkloadImpact:
    return WorkloadImpact(effects=(effect(EffectCode.VOLUME_DELETED, volumes(*names)),))


SECRET = AffectedObject(resource="secrets", namespace="payroll", name="bank-token")
WORKLOADS = WorkloadImpact(
    effects=(*destroying("ledger-1", "ledger-2").effects, effect(EffectCode.SECRET_FORGOTTEN, (SECRET,))),
    edits=volumes("archive-1", "archive-2", "archive-3"),
    other_changes={"widgets.acme.example": 4},
)
CLIENTS = ClientImpact(
    leased=(KeyGroup(prefix="/patroni/", state=LeaseState.CHANGED_HANDS, count=1, names=("orders-primary",)),),
    changed=(KeyGroup(prefix="/vault/", state="modified", count=7, names=("tenant-a",)),),
)
NAMES = ["payroll", "bank-token", "ledger-1", "archive-1", "acme", "/patroni/", "orders-primary", "/vault/", "tenant-a"]
PROTECT = ProtectWorkloads(id="protect", phase=1, members=(), control_plane=(), is_exact=False)
PLAN = make_empty_plan().replace(steps=(PROTECT,), workloads=WORKLOADS, clients=CLIENTS)


def entry(number: int, kind: EntryKind, **fields: object) -> JournalEntry:
    return JournalEntry(recovery_id=PLAN.recovery_id, number=number, at=START_TIME, kind=kind, **fields)


FACTS = {"workloads": WORKLOADS.model_dump_json(), "clients": CLIENTS.model_dump_json()}
COMPARED = entry(2, EntryKind.DONE, step=PROTECT.id, facts=FACTS)
JOURNAL = (entry(1, EntryKind.BEGUN), COMPARED, entry(3, EntryKind.FINISHED))


def names_in(text: str) -> list[str]:
    return [name for name in NAMES if name in text]


@pytest.mark.parametrize("record", [PLAN, COMPARED], ids=["plan", "journal entry"])
def test_record_loses_every_name(record: Plan | JournalEntry) -> None:
    nameless = record.without_names()

    assert names_in(record.model_dump_json()) == NAMES
    assert names_in(nameless.model_dump_json()) == []
    assert nameless.without_names() == nameless


def test_counts_remain() -> None:
    workloads = WORKLOADS.without_names()
    clients = CLIENTS.without_names()

    assert [group.count for group in workloads.effects] == [2, 1]
    assert workloads.withheld.edits == 3
    assert [group.count for group in (*clients.leased, *clients.changed)] == [1, 7]


def test_failure_keeps_only_its_error_code() -> None:
    failure = entry(2, EntryKind.FAILED, detail='pods "bank-token" is forbidden', facts={"error_code": "node.fault"})

    assert failure.without_names().detail == "node.fault (the message is encrypted)"


def test_names_that_later_steps_need_are_kept_on_request() -> None:
    done = entry(2, EntryKind.DONE, facts={"endpoint_settings": "ConfigMap payroll/proxy", "pod_refused": "acme"})

    resumable = done.without_names(keep_step_inputs=True)

    assert (names_in(resumable.model_dump_json()), resumable.lacks_step_inputs) == (["payroll"], False)
    assert (names_in(done.without_names().model_dump_json()), done.without_names().lacks_step_inputs) == ([], True)


def test_entry_of_an_earlier_release_matches_its_local_original() -> None:
    """That release omitted only the lists of objects."""
    impact = WORKLOADS.model_copy(update={"notes": FAILURE})
    stored_impact = impact.without_names().model_copy(update={"notes": FAILURE})
    local = entry(2, EntryKind.DONE, facts={"workloads": impact.model_dump_json(), "login": "acme"})
    stored = entry(2, EntryKind.DONE, facts={"workloads": stored_impact.model_dump_json(), "login": "acme"})

    assert is_same_record(local, stored)


def test_approval_of_the_readable_plan_covers_its_steps() -> None:
    approved = str(PLAN.without_names().digest)

    assert PLAN.is_approved_by(approved)
    assert PLAN.without_names().is_approved_by(approved)
    assert not PLAN.replace(steps=()).is_approved_by(approved)


def test_report_has_counts_instead_of_names_and_says_where_the_names_are() -> None:
    report = compose_report(PLAN.without_names(), [entry.without_names() for entry in JOURNAL])

    page = report_markdown(report, str)

    assert names_in(report_markdown(compose_report(PLAN, JOURNAL), str)) == NAMES
    assert names_in(page + report.model_dump_json()) == []
    for text in (": 2 objects", ": 1 object", "restored data: 3", ": 1 key", "7 will be reverted (names not stored)"):
        assert text in page
    assert "snapshot.plaintext_names" in page


def stored_plan(confirmed: WorkloadImpact) -> Plan:
    return make_empty_plan().replace(workloads=confirmed).without_names()


@pytest.mark.parametrize("names", [("a", "b"), ("b", "a"), ()], ids=["the same", "another order", "none"])
def test_confirmed_destruction_needs_no_new_consent(names: tuple[str, ...]) -> None:
    require_confirmed_impact(stored_plan(destroying("a", "b")), destroying(*names))


@pytest.mark.parametrize("names", [("ledger-1", "archive-1"), ("ledger-1", "ledger-2", "archive-1")])
def test_other_destruction_is_rejected_without_names_in_the_journaled_message(names: tuple[str, ...]) -> None:
    with pytest.raises(CheckFailed) as raised:
        require_confirmed_impact(stored_plan(destroying("ledger-1", "ledger-2")), destroying(*names))

    assert names_in(str(raised.value)) == []
    assert "archive-1" in raised.value.next_step


def test_fewer_edits_after_a_failed_comparison_are_rejected() -> None:
    plan = stored_plan(WorkloadImpact(edits=volumes("a", "b", "c")))

    with pytest.raises(RecoveryError, match="2 objects"):
        require_confirmed_impact(plan, WorkloadImpact(edits=volumes("a"), notes=FAILURE))


@pytest.mark.parametrize(
    "actual",
    [WorkloadImpact(edits=volumes("a")), WorkloadImpact(edits=volumes("a", "b"), notes=FAILURE)],
    ids=["fewer edits after a complete comparison", "all edits despite a failure"],
)
def test_other_differences_in_the_edits_are_accepted(actual: WorkloadImpact) -> None:
    require_confirmed_impact(stored_plan(WorkloadImpact(edits=volumes("a", "b"))), actual)
