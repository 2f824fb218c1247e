"""The executor sets an etcd password only with consent, and gives all members the same one."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import RecoveryHarness, after_step
from etcd_dr.domain.auth_users import PASSWORD_CHECK
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.errors import AccessDenied, StepFailed, ToolFailed
from etcd_dr.workflows.recovery.checks.password import find_password_risks
from etcd_dr.workflows.recovery.execution.run import resume_recovery
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.snapshots.expectations import read_users
from fakes.login import FakeLogin, fake_hash

USERS = {"root": fake_hash("before"), "bob": fake_hash("bobs"), "by-certificate": b""}


@pytest.fixture
def with_users(tmp_path: Path) -> RecoveryHarness:
    """A recovery whose newest snapshot contains etcd users. The password of `root` in the snapshot is `before`."""
    recovery = RecoveryHarness(tmp_path)
    recovery.save_snapshot(replace(recovery.database, users=USERS))
    return recovery


def source_password_hashes(recovery: RecoveryHarness, *, state: str = "state") -> dict[str, bytes]:
    """Return the password hashes in the database from which the members are built."""
    [path] = (recovery.directory / state).rglob("snapshot.db")
    return {user.name: user.password_hash for user in read_users(path) or ()}


def ports_with_consent(recovery: RecoveryHarness) -> RecoveryPorts:
    return replace(recovery.recovery_ports(), consents=frozenset({PASSWORD_CHECK}))


def interrupt_after_the_download(recovery: RecoveryHarness, password: str) -> None:
    recovery.login = FakeLogin("root", password)
    recovery.restorer.failures = [ToolFailed("killed")]
    recovery.run_expecting_failure(ports=ports_with_consent(recovery))


def test_password_is_set_with_consent_and_the_report_lists_the_other_users(with_users: RecoveryHarness) -> None:
    with_users.login = FakeLogin("root", "after")
    hashes = []

    report = with_users.run(
        ports=ports_with_consent(with_users),
        on_entry=after_step("build-data", lambda: hashes.append(source_password_hashes(with_users))),
    ).report

    assert hashes[0] == USERS | {"root": fake_hash("after")}
    assert report.verification["is_as_predicted"] is True
    assert [line for line in report.afterwards if "bob" in line and "passwd" in line]


@pytest.mark.parametrize("fits_login", [False, True], ids=["current plan", "plan of an earlier release"])
def test_other_password_stops_the_recovery_until_it_is_corrected(with_users: RecoveryHarness, fits_login: bool) -> None:
    with_users.login = FakeLogin("root", "mistyped")
    plan = with_users.plan
    steps = [step.model_copy(update={"fits_login": fits_login}) if "fetch" in step.id else step for step in plan.steps]

    error = with_users.run_expecting_failure(plan.model_copy(update={"steps": tuple(steps)}))

    assert error.context["checks"] == PASSWORD_CHECK
    assert source_password_hashes(with_users) == USERS
    assert with_users.node_calls == {"inspect", "read_disk_space"}
    with_users.login = FakeLogin("root", "before")
    with_users.resume()
    assert with_users.is_recovered()


def test_resume_can_ask_for_the_missing_consent(with_users: RecoveryHarness) -> None:
    with_users.login = FakeLogin("root", "after")
    with_users.run_expecting_failure()

    [risk] = find_password_risks(with_users.position, with_users.recovery_ports)
    ports = replace(with_users.recovery_ports(), consents=risk.consents)
    resume_recovery(with_users.plan.recovery_id, ports, by="alice@home", read_facts=with_users.read_facts)

    assert with_users.is_recovered()


@pytest.mark.parametrize(("password", "codes"), [("before", []), ("mistyped", [PASSWORD_CHECK])])
def test_stopped_survivor_is_compared_before_the_start(
    with_users: RecoveryHarness, password: str, codes: list[str]
) -> None:
    with_users.login = FakeLogin("root", password)
    position = RecoveryPosition(with_users.rebuild_plan(), JournalProgress.of(()))

    risks = find_password_risks(position, with_users.recovery_ports)

    assert [risk.code for risk in risks] == codes
    assert "stop_etcd" not in with_users.node_calls
    assert not list(with_users.directory.rglob("unverified.db"))


def test_resume_on_another_machine_sets_the_same_password_without_asking(with_users: RecoveryHarness) -> None:
    interrupt_after_the_download(with_users, "after")
    with_users.control_plane.node("cp1").drop_connection("stop_etcd")

    with pytest.raises(StepFailed):
        with_users.take_over()

    assert source_password_hashes(with_users, state="office")["root"] == fake_hash("after")


@pytest.mark.parametrize(("first", "second"), [("after", "mistyped"), ("after", "before"), ("before", "mistyped")])
def test_resume_on_another_machine_rejects_another_password(
    with_users: RecoveryHarness, first: str, second: str
) -> None:
    with_users.plan = with_users.plan.replace(ignored_checks=(PASSWORD_CHECK,))
    interrupt_after_the_download(with_users, first)
    with_users.login = FakeLogin("root", second)

    with pytest.raises(StepFailed) as raised:
        with_users.take_over()

    assert "the same --user and --password-file" in raised.value.next_step
    assert source_password_hashes(with_users, state="office") == USERS


@pytest.mark.parametrize(
    "login",
    [
        pytest.param(FakeLogin("alice", "x"), id="user created after the snapshot"),
        pytest.param(FakeLogin("by-certificate", "x"), id="user without a password"),
        pytest.param(FakeLogin("", ""), id="no user configured"),
    ],
)
def test_unusable_login_is_rejected_before_any_node_is_changed(with_users: RecoveryHarness, login: FakeLogin) -> None:
    with_users.login = login

    error = with_users.run_expecting_failure()

    assert "snapshot" in str(error)
    assert "bob, root" in error.next_step
    assert with_users.node_calls == {"inspect", "read_disk_space"}


def test_certificate_login_changes_no_password_and_reports_the_reverted_ones(with_users: RecoveryHarness) -> None:
    """etcd takes the user name from the certificate's common name."""
    with_users.login = FakeLogin("", "", has_certificate=True)

    [task] = [line for line in with_users.run().report.afterwards if "passwd" in line]

    assert "bob, root" in task


@pytest.mark.parametrize("denied_call", ["hash_kv", "read"], ids=["while verifying", "while waiting for members"])
def test_rejected_login_suggests_the_original_password_file(with_users: RecoveryHarness, denied_call: str) -> None:
    with_users.login = FakeLogin("root", "before")
    for member in with_users.cluster.members:
        member.errors[denied_call] = AccessDenied("authentication failed, invalid user ID or password")

    error = with_users.run_expecting_failure()

    assert "authentication failed" in error.message
    assert error.next_step.count("the same --user and --password-file") == 1
