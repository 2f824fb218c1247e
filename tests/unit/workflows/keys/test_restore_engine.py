"""Planning, applying and verifying a key restore against an in-memory etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import ConditionalWrite, KeyAction, RestoreMode, choose_action, choose_destination
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, MemberTimeout, UsageError
from etcd_dr.workflows.keys.apply import KeyApplyResult, KeyConflict, TransactionLimits, apply_plan
from etcd_dr.workflows.keys.past import open_key_table
from etcd_dr.workflows.keys.plan import KeyRestorePlan, open_restore_plan
from etcd_dr.workflows.keys.verify import MismatchCause, verify_restore
from fakes.context import fake_context
from fakes.key_client import FakeKeyClient
from fakes.local_files import FakeScratch

MakePlan = Callable[..., KeyRestorePlan]

RESET = RestoreMode(overwrite=True, prune=True)
MANY_KEYS = {b"/app/%03d" % number: b"old" for number in range(300)}
OLD = KeyVersion(b"/app/a", 2, b"old")
EMPTY = KeyVersion(b"/app/a", 3, b"")
LEASED = KeyVersion(b"/app/a", 4, b"leader", lease=-7)


@pytest.fixture
def client() -> FakeKeyClient:
    return FakeKeyClient()


@pytest.fixture
def make_plan(client: FakeKeyClient, tmp_path: Path) -> Iterator[MakePlan]:
    scratch = FakeScratch(tmp_path)
    with ExitStack() as stack:

        def make(
            values: dict[bytes, bytes],
            mode: RestoreMode = RESET,
            *,
            to_prefix: bytes | None = None,
            is_complete: bool = True,
        ) -> KeyRestorePlan:
            versions = [KeyVersion(key, 1, value) for key, value in values.items()]
            table = stack.enter_context(open_key_table(versions, scratch=scratch))
            past = SimpleNamespace(key_range=KeyRange(b"/app/"), keys=table, is_complete=is_complete)
            return stack.enter_context(open_restore_plan(past, client, mode, to_prefix, scratch, fake_context()))

        yield make


def apply(plan: KeyRestorePlan, client: FakeKeyClient, **limits: int) -> KeyApplyResult:
    return apply_plan(plan, client, TransactionLimits(**limits), fake_context())


def find_mismatches(plan: KeyRestorePlan, result: KeyApplyResult, client: FakeKeyClient) -> dict[bytes, MismatchCause]:
    verification = verify_restore(plan, result, client, fake_context())
    return {mismatch.key: mismatch.cause for mismatch in verification.mismatches}


@pytest.mark.parametrize(
    ("wanted", "current", "mode", "action"),
    [
        (EMPTY, None, RestoreMode(), KeyAction.CREATE),
        (OLD, OLD, RESET, KeyAction.UNCHANGED),
        (OLD, EMPTY, RestoreMode(prune=True), KeyAction.KEPT_CHANGED),
        (OLD, EMPTY, RestoreMode(overwrite=True), KeyAction.OVERWRITE),
        (None, EMPTY, RestoreMode(overwrite=True), KeyAction.KEPT_NEW),
        (None, EMPTY, RestoreMode(prune=True), KeyAction.DELETE),
        (LEASED, None, RESET, KeyAction.SKIPPED_LEASE),
        (LEASED, OLD, RESET, KeyAction.SKIPPED_LEASE),
        (OLD, LEASED, RESET, KeyAction.SKIPPED_LEASE),
        (None, LEASED, RESET, KeyAction.SKIPPED_LEASE),
    ],
)
def test_action_depends_on_mode_and_leases(
    wanted: KeyVersion | None, current: KeyVersion | None, mode: RestoreMode, action: KeyAction
) -> None:
    assert choose_action(wanted, current, mode) is action


@pytest.mark.parametrize("to_prefix", [b"", b"/", b"/app/", b"/app/copy/"])
def test_rejects_a_destination_that_overlaps_the_source(to_prefix: bytes) -> None:
    with pytest.raises(UsageError):
        choose_destination(KeyRange(b"/app/"), to_prefix)


def test_new_prefix_is_prepended_to_a_single_key() -> None:
    source = KeyRange(b"/app/a", is_single_key=True)

    assert choose_destination(source, b"/copy") == KeyRange(b"/copy/app/a", is_single_key=True)


def test_restore_to_another_prefix_keeps_the_original(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/a", b"new")

    apply(make_plan({b"/app/a": b"old"}, to_prefix=b"/copy/"), client)

    assert client.values() == {b"/app/a": b"new", b"/copy/a": b"old"}


def test_plan_returns_values_that_span_several_read_blocks(make_plan: MakePlan) -> None:
    values = {b"/app/%d" % number: bytes([number]) * 300_000 * number for number in range(6)}

    assert {entry.key: entry.write.value for entry in make_plan(values)} == values


def test_rejects_pruning_from_an_incomplete_source(make_plan: MakePlan) -> None:
    with pytest.raises(UsageError):
        make_plan({}, is_complete=False)


@pytest.mark.parametrize(
    ("max_txn_ops", "max_request_bytes"),
    [pytest.param(5, 1536 << 10, id="operation limit"), pytest.param(128, 600, id="size limit")],
)
def test_remembers_a_lower_server_limit(
    client: FakeKeyClient, make_plan: MakePlan, max_txn_ops: int, max_request_bytes: int
) -> None:
    client.max_txn_ops = max_txn_ops
    client.max_request_bytes = max_request_bytes
    attempts = []
    client.before_commit = attempts.append
    values = {b"/app/%04d" % number: b"old" for number in range(2000)}

    result = apply(make_plan(values), client)

    assert result.is_complete
    assert client.values() == values
    assert 0 < len(attempts) - len(client.commits) <= 40


@pytest.mark.parametrize("limits", [{"max_operations": 3}, {"max_request_bytes": 4000}])
def test_batches_respect_the_specified_limits(
    client: FakeKeyClient, make_plan: MakePlan, limits: dict[str, int]
) -> None:
    apply(make_plan(dict.fromkeys(MANY_KEYS, bytes(1000))), client, **limits)

    assert {len(writes) for writes in client.commits} == {3}


@pytest.mark.parametrize("conflict_count", [1, 200])
def test_conflicts_affect_only_their_own_keys(client: FakeKeyClient, make_plan: MakePlan, conflict_count: int) -> None:
    plan = make_plan(MANY_KEYS)
    revisions = {key: client.put(key, b"theirs") for key in list(MANY_KEYS)[:conflict_count]}

    result = apply(plan, client)

    assert result.conflicts == [KeyConflict(key, KeyAction.CREATE, 0, revision) for key, revision in revisions.items()]
    assert client.values() == MANY_KEYS | dict.fromkeys(revisions, b"theirs")
    assert not result.is_complete
    assert find_mismatches(plan, result, client) == {}


def test_wanted_value_with_a_new_lease_is_a_conflict(client: FakeKeyClient, make_plan: MakePlan) -> None:
    plan = make_plan({b"/app/a": b"old"})
    client.put(b"/app/a", b"old", lease=1)

    assert [conflict.key for conflict in apply(plan, client).conflicts] == [b"/app/a"]


def test_restores_a_key_that_was_created_and_deleted_after_planning(client: FakeKeyClient, make_plan: MakePlan) -> None:
    plan = make_plan({b"/app/a": b"old"})
    client.put(b"/app/a", b"temporary")
    client.delete(b"/app/a")

    assert apply(plan, client).is_complete
    assert client.values() == {b"/app/a": b"old"}


def test_finishes_if_a_key_exists_only_during_each_transaction(client: FakeKeyClient, make_plan: MakePlan) -> None:
    commit = client.commit
    client.commit = lambda writes: None if any(write.key == b"/app/007" for write in writes) else commit(writes)

    result = apply(make_plan(MANY_KEYS), client)

    assert [conflict.key for conflict in result.conflicts] == [b"/app/007"]
    assert client.values().keys() == MANY_KEYS.keys() - {b"/app/007"}


def test_lost_responses_are_not_conflicts(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/000", b"new")
    client.put(b"/app/extra", b"new")
    plan = make_plan(MANY_KEYS)
    commit = client.commit
    client.commit = lambda writes: commit(writes) and commit(writes)

    result = apply(plan, client)

    assert result.counts == {KeyAction.CREATE: 299, KeyAction.OVERWRITE: 1, KeyAction.DELETE: 1}
    assert result.is_complete


def test_deletion_by_another_client_has_no_revision(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/a", b"old")
    client.put(b"/app/extra", b"new")
    plan = make_plan({b"/app/a": b"old"})
    client.delete(b"/app/extra")

    assert apply(plan, client).written == {b"/app/extra": 0}


@pytest.mark.parametrize(
    ("error", "unconfirmed"), [(MemberTimeout("timed out"), {b"/app/100"}), (AccessDenied("denied"), set())]
)
def test_error_reports_the_written_keys_and_prevents_deletions(
    client: FakeKeyClient, make_plan: MakePlan, error: EtcdError, unconfirmed: set[bytes]
) -> None:
    def fail_one_key(writes: Sequence[ConditionalWrite]) -> None:
        if writes[0].key == b"/app/100":
            raise error

    client.put(b"/app/-extra", b"new")
    client.before_commit = fail_one_key

    result = apply(make_plan(MANY_KEYS), client, max_operations=1)

    assert result.error is error
    assert result.unconfirmed == unconfirmed
    assert client.values().keys() == {b"/app/-extra", *result.written}


def test_cancellation_reports_the_written_keys(client: FakeKeyClient, make_plan: MakePlan) -> None:
    switch = CancellationSwitch()
    client.before_commit = lambda _: switch.cancel("SIGINT")

    result = apply_plan(make_plan(MANY_KEYS), client, TransactionLimits(10), fake_context(cancellation=switch))

    assert isinstance(result.error, Cancelled)
    assert result.written.keys() == client.values().keys()
    assert 0 < result.remaining_count == len(MANY_KEYS) - len(client.values())


def test_read_back_attributes_later_changes_to_other_clients(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/same", b"old")
    client.put(b"/app/pruned", b"new")
    plan = make_plan(dict.fromkeys([b"/app/same", b"/app/edited", b"/app/deleted", b"/app/intact"], b"old"))
    result = apply(plan, client)
    for key in (b"/app/same", b"/app/edited", b"/app/pruned", b"/app/appeared"):
        client.put(key, b"theirs")
    client.put(b"/app/lock", b"theirs", lease=1)
    client.delete(b"/app/deleted")

    assert find_mismatches(plan, result, client) == {
        b"/app/appeared": MismatchCause.APPEARED,
        b"/app/deleted": MismatchCause.CHANGED_AFTER_WRITE,
        b"/app/edited": MismatchCause.CHANGED_AFTER_WRITE,
        b"/app/pruned": MismatchCause.CHANGED_AFTER_WRITE,
        b"/app/same": MismatchCause.CHANGED_AFTER_PLAN,
    }


def test_read_back_accepts_changes_that_the_mode_would_keep(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/same", b"old")
    plan = make_plan({b"/app/same": b"old", b"/app/a": b"old"}, RestoreMode())
    result = apply(plan, client)
    client.put(b"/app/same", b"theirs")
    client.put(b"/app/appeared", b"theirs")

    assert find_mismatches(plan, result, client) == {}


def test_read_back_detects_confirmed_writes_that_are_missing(client: FakeKeyClient, make_plan: MakePlan) -> None:
    client.put(b"/app/b", b"new")
    client.put(b"/app/c", b"new")
    plan = make_plan({b"/app/a": b"old", b"/app/b": b"old"})
    client.commit = lambda _: client.put(b"/other", b"")

    mismatches = find_mismatches(plan, apply(plan, client), client)

    assert mismatches == dict.fromkeys([b"/app/a", b"/app/b", b"/app/c"], MismatchCause.WRITE_MISSING)


def test_cause_of_an_absent_key_is_unknown_after_a_compaction(client: FakeKeyClient, make_plan: MakePlan) -> None:
    plan = make_plan({b"/app/a": b"old"})
    result = apply(plan, client)
    client.delete(b"/app/a")
    client.compact()

    assert find_mismatches(plan, result, client) == {b"/app/a": MismatchCause.UNKNOWN}
