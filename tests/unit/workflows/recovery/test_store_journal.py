"""Recording a journal, mirroring it to one store, and reading it back."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.steps import FenceWriters
from etcd_dr.errors import JournalDamaged, RecoveryError, RecoveryNotVouched, StoreUnreachable, UsageError
from etcd_dr.workflows.journal.store import JournalRecorder, MirroredJournal, UnverifiedJournal, require_plan
from fakes.clock import START_TIME
from fakes.signers import SigningUser, make_signatures

PLAN = make_empty_plan()
ID = PLAN.recovery_id
REPORT_KEY = f"{FakeEnvironment.layout.recoveries}{ID}/report.md"


def entry(number: int, *, by: str = "alice") -> JournalEntry:
    return JournalEntry(recovery_id=ID, number=number, at=START_TIME, kind=EntryKind.INTENT, by=by)


@pytest.fixture
def local_env() -> FakeEnvironment:
    """An environment whose store stands in for the state directory."""
    return FakeEnvironment()


@pytest.fixture
def local(local_env: FakeEnvironment) -> UnverifiedJournal:
    return UnverifiedJournal(local_env.archive)


@pytest.fixture
def remote(env: FakeEnvironment) -> UnverifiedJournal:
    return UnverifiedJournal(env.archive)


@pytest.fixture
def mirrored(env: FakeEnvironment, local: UnverifiedJournal, remote: UnverifiedJournal) -> MirroredJournal:
    return MirroredJournal(local, remote, env.context)


def test_the_retry_delay_doubles_up_to_two_minutes(env: FakeEnvironment, mirrored: MirroredJournal) -> None:
    recorder = JournalRecorder(PLAN, mirrored, env.context, by="alice")
    env.store.faults.is_unreachable = True
    recorder.write(EntryKind.BEGUN)

    for delay_seconds in (5, 10, 20, 40, 80, 120, 120):
        env.store.calls.clear()
        env.clock.advance(delay_seconds - 1)
        recorder.write(EntryKind.INTENT)
        assert not env.store.calls

        env.clock.advance(1)
        recorder.write(EntryKind.DONE)
        assert env.store.calls


def test_saves_a_local_copy_of_a_plan_from_the_store(
    mirrored: MirroredJournal, local: UnverifiedJournal, remote: UnverifiedJournal
) -> None:
    remote.create(PLAN)

    assert mirrored.plan(ID) == PLAN
    assert local.plan(ID) == PLAN


def test_returns_local_entries_with_a_warning_during_an_outage(env: FakeEnvironment, mirrored: MirroredJournal) -> None:
    mirrored.append(entry(1))
    env.store.faults.is_unreachable = True

    assert mirrored.entries(ID) == (entry(1),)
    assert env.events.names == ["journal.mirror_lags"]


def test_lists_both_local_and_remote_recoveries(
    mirrored: MirroredJournal, local: UnverifiedJournal, remote: UnverifiedJournal
) -> None:
    local.create(make_empty_plan("local"))
    remote.create(make_empty_plan("remote"))

    assert mirrored.recovery_ids() == ["local", "remote"]


def test_lists_local_recoveries_with_a_warning_during_an_outage(
    env: FakeEnvironment, mirrored: MirroredJournal
) -> None:
    mirrored.create(PLAN)
    env.store.faults.is_unreachable = True

    assert mirrored.recovery_ids() == [ID]
    assert env.events.names == ["journal.mirror_lags"]


def test_does_not_report_an_outage_as_an_empty_list(env: FakeEnvironment, mirrored: MirroredJournal) -> None:
    env.store.faults.is_unreachable = True

    with pytest.raises(StoreUnreachable):
        mirrored.recovery_ids()


def test_saves_the_report_in_both_locations(
    env: FakeEnvironment, local_env: FakeEnvironment, mirrored: MirroredJournal
) -> None:
    mirrored.put_report(ID, "report.md", b"report")

    assert local_env.store.body(REPORT_KEY) == b"report"
    assert env.store.body(REPORT_KEY) == b"report"


def test_saves_the_report_locally_with_a_warning_during_an_outage(
    env: FakeEnvironment, local_env: FakeEnvironment, mirrored: MirroredJournal
) -> None:
    env.store.faults.is_unreachable = True

    mirrored.put_report(ID, "report.md", b"report")

    assert local_env.store.body(REPORT_KEY) == b"report"
    assert env.events.names == ["journal.mirror_lags"]


def test_reports_who_wrote_a_conflicting_entry(
    mirrored: MirroredJournal, local: UnverifiedJournal, remote: UnverifiedJournal
) -> None:
    local.append(entry(1))
    remote.append(entry(1, by="bob"))

    with pytest.raises(JournalDamaged, match="written by bob"):
        mirrored.entries(ID)


def test_reads_a_journal_only_up_to_the_entry_limit(env: FakeEnvironment, remote: UnverifiedJournal) -> None:
    remote.append(entry(1))
    remote.append(entry(2))

    assert len(UnverifiedJournal(env.archive, max_entries=2).entries(ID)) == 2
    with pytest.raises(JournalDamaged, match="too many entries"):
        UnverifiedJournal(env.archive, max_entries=1).entries(ID)


def test_downloads_each_entry_only_once(env: FakeEnvironment, remote: UnverifiedJournal) -> None:
    remote.append(entry(1))
    remote.entries(ID)
    env.store.calls.clear()

    assert remote.entries(ID) == (entry(1),)
    assert [operation for operation, _ in env.store.calls] == ["list"]


@pytest.mark.parametrize(("recovery_id", "name"), [("x" * 200, "report.md"), (ID, "x" * 200)], ids=["ID", "report"])
def test_truncates_a_long_invalid_name_in_the_error(remote: UnverifiedJournal, recovery_id: str, name: str) -> None:
    with pytest.raises(UsageError) as raised:
        remote.put_report(recovery_id, name, b"report")

    assert raised.value.subject == "x" * 80


@pytest.mark.parametrize(("number", "description"), [(0, "the plan"), (1, "journal entry 1")])
def test_reports_which_record_is_unsigned(
    env: FakeEnvironment, remote: UnverifiedJournal, tmp_path: Path, number: int, description: str
) -> None:
    remote.create(PLAN)
    remote.append(entry(1))
    env.store.signatures = make_signatures(tmp_path, trusting=[SigningUser(tmp_path, "alice")])

    remote.plan(ID)
    remote.entries(ID)

    assert not remote.is_trusted(ID)
    assert remote.is_trusted("another-recovery")
    with pytest.raises(RecoveryNotVouched, match=f"no local copy of {description},"):
        remote.require_trusted(ID, [number])


def test_logs_a_failed_step_with_its_node_duration_and_reason(env: FakeEnvironment, remote: UnverifiedJournal) -> None:
    recorder = JournalRecorder(PLAN, remote, env.context, by="alice")
    step = FenceWriters(id="02-fence-writers-cp1", phase=2, node="cp1")

    failure = recorder.write(EntryKind.FAILED, step=step, detail="connection refused", seconds=1.23456)

    [event] = env.events.named("recovery.failed")
    assert event.level == "error"
    assert event.fields["step"] == step.id
    assert event.fields["node"] == "cp1"
    assert event.fields["reason"] == "connection refused"
    assert event.fields["duration_seconds"] == failure.seconds == 1.235


def test_the_error_for_an_unknown_recovery_lists_the_known_recoveries(remote: UnverifiedJournal) -> None:
    remote.create(PLAN)

    with pytest.raises(RecoveryError, match=f"known recoveries: {ID}"):
        require_plan("unknown", remote)
