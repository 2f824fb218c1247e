"""What a finished recovery has discarded, and which recovery an undo selects. tests/real runs the undo itself."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.recovery import NODES, RecoveryHarness
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.undo import describe_discarded_data, discarded_members, undo_command
from etcd_dr.errors import RecoveryError, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.undo import selection

OTHER_ID = "20260821T040000Z-0123456789ab"


def give_data(recovery: RecoveryHarness, **leads: int) -> None:
    """Give stopped members a database that is this many revisions ahead of the snapshot."""
    for name, lead in leads.items():
        recovery.keep_data_of(name)
        revision = recovery.database.revision + lead
        node = recovery.control_plane.node(name)
        node.data = replace(node.data, revision=revision)
        recovery.revisions_by_node[name] = revision


def list_recoveries(recovery: RecoveryHarness, old_data: selection.OldDataByNode) -> list[selection.KnownRecovery]:
    return selection.list_recoveries(recovery.recovery_ports().journal, old_data)


def test_restore_onto_empty_disks_offers_no_undo(recovery: RecoveryHarness) -> None:
    outcome = recovery.run()

    assert undo_command(outcome.plan, outcome.progress) is None
    assert not [advice for advice in outcome.report.advice if "recover undo" in advice]


def test_only_members_that_were_ahead_of_the_restore_point_count(recovery: RecoveryHarness) -> None:
    give_data(recovery, cp1=0, cp2=5, cp3=9)

    outcome = recovery.run()

    discarded = describe_discarded_data(outcome.plan, outcome.progress)
    assert list(discarded.revisions) == ["cp3", "cp2"]
    assert discarded.highest_revision == recovery.database.revision + 9
    assert not discarded.is_final  # The WAL of a crashed member can have more.
    assert hint_commands(outcome.report.advice[0]) == [
        f"etcd-dr recover undo {outcome.plan.recovery_id} --allow-data-loss"
    ]


def test_abort_of_a_finished_recovery_points_to_the_undo(recovery: RecoveryHarness) -> None:
    give_data(recovery, cp1=5)
    recovery.run()

    with pytest.raises(UsageError) as raised:
        recovery.abort()

    assert "etcd-dr recover undo" in raised.value.next_step


@pytest.mark.parametrize("is_aborted", [False, True], ids=["unfinished", "aborted"])
def test_recovery_that_did_not_finish_has_discarded_nothing(recovery: RecoveryHarness, is_aborted: bool) -> None:
    give_data(recovery, cp1=5)
    recovery.run_until_node_fails("start_etcd")
    if is_aborted:
        recovery.abort()

    with pytest.raises(RecoveryError) as raised:
        selection.select_recovery(list_recoveries(recovery, {}), recovery.plan.recovery_id, location="here")

    assert discarded_members(recovery.plan, JournalProgress.of(recovery.journal)) == ()
    assert ("recover abort" in raised.value.next_step) is not is_aborted


@pytest.mark.parametrize(
    ("nodes", "is_later_restore"), [(NODES, True), (NODES[:1], False)], ids=["restore", "replaced member"]
)
def test_old_data_on_the_nodes_reveals_a_recovery_without_a_journal(
    recovery: RecoveryHarness, nodes: tuple[str, ...], is_later_restore: bool
) -> None:
    give_data(recovery, cp1=5)
    own_id = recovery.run().plan.recovery_id
    for name in nodes:
        node = recovery.control_plane.node(name)
        node.aside[OTHER_ID] = node.data

    recoveries = list_recoveries(recovery, selection.list_old_data(recovery.control_plane, deadline=1.0))

    own = selection.select_recovery(recoveries, own_id, location="here")
    assert selection.select_recovery(recoveries, None, location="here").id == (OTHER_ID if is_later_restore else own_id)
    assert selection.describe_recovery(own, recoveries).undo.later_recoveries == (OTHER_ID,) * is_later_restore


@pytest.mark.parametrize("id_prefix", [None, "2025"])
def test_unknown_recovery_is_reported(id_prefix: str | None) -> None:
    with pytest.raises(RecoveryError, match="found no"):
        selection.select_recovery([], id_prefix, location="here")
