"""The operator assesses and plans an EtcdRecovery automatically, but changes nodes only after a user approves."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails, RecoverySpec
from etcd_dr.domain.operator.recovery_requests import assessment_fields, spec_of, stopped_status
from etcd_dr.domain.operator.requests import RequestKind, RequestPhase, RequestSpec
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.errors import Failure, IdentityMissing, NodeFault, UsageError
from etcd_dr.hints import ShellCommand, hint
from fakes.login import FakeLogin, fake_hash
from fakes.request_api import FakeRequestApi
from scenarios.recovery_controller import ControllerDriver, spec_patches

NAME = "night"


@pytest.fixture
def api(recovery: RecoveryHarness) -> FakeRequestApi:
    return FakeRequestApi(recovery.clock)


@pytest.fixture
def driver(recovery: RecoveryHarness, api: FakeRequestApi) -> ControllerDriver:
    return ControllerDriver(recovery, api)


def create_request(api: FakeRequestApi, cluster: str = "prod", **spec: object) -> None:
    api.create(RequestSpec(RequestKind.RECOVERY, cluster, NAME))
    patch_spec(api, **spec)


def patch_spec(api: FakeRequestApi, **patch: object) -> None:
    """Apply a JSON merge patch to the spec. None removes a field."""
    [request] = api.list(RequestKind.RECOVERY).requests
    merged = spec_of(request).model_dump() | patch
    spec = RecoverySpec.model_validate({name: value for name, value in merged.items() if value is not None})
    api.store_unvalidated(replace(request, recovery_spec=spec))


def approve_and_reconcile(api: FakeRequestApi, driver: ControllerDriver) -> None:
    """Approve the plan with the `kubectl patch` command that the status suggests."""
    patch_spec(api, **spec_patches(driver.details.next_step)[0])
    driver.reconcile()


def event_reasons(api: FakeRequestApi) -> list[str]:
    return [event.reason for event in api.kubernetes_events]


def assert_not_started(recovery: RecoveryHarness) -> None:
    assert recovery.node_calls <= {"inspect", "read_file", "is_etcd_running", "read_disk_space"}
    assert not recovery.is_locked


def test_runs_the_plan_after_its_digest_is_approved(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert not recovery.control_plane.is_held
    assert recovery.plan.is_approved_by(driver.details.plan.digest)
    assert not driver.session.journal().recovery_ids(), "`recover resume` could run the unapproved plan"

    approve_and_reconcile(api, driver)
    patch_spec(api, retry=1, abort=True)  # Both are ignored after the recovery completes.
    driver.reconcile()

    driver.assert_phase(RequestPhase.COMPLETED)
    assert recovery.is_recovered()
    assert not recovery.control_plane.is_held
    assert {step.state for step in driver.details.steps} == {"done"}
    assert driver.details.report.verified.startswith("HashKV")
    step_events = ["StepDone"] * len(recovery.plan.steps)
    assert event_reasons(api) == ["Assessing", "AwaitingApproval", "Running", *step_events, "Completed"]


def test_copies_the_old_data_to_the_state_volume(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.keep_old_data()
    recovery.control_plane.node("cp2").deny("export_old_data")
    create_request(api, way="restore")
    driver.reconcile()

    approve_and_reconcile(api, driver)

    driver.assert_phase(RequestPhase.COMPLETED)
    assert sorted(path.name for path in recovery.directory.glob("volume/**/copies/*")) == ["cp1.tar.age", "cp3.tar.age"]
    assert ["cp2" in warning for warning in driver.details.report.warnings] == [True]


def test_failed_check_blocks_the_request_before_the_approval(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.control_plane.node("cp2").fail("read_disk_space", NodeFault("the utility pod has no tar"))
    create_request(api)

    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code=NodeFault.code)
    assert_not_started(recovery)


def predict_plan_digest(directory: Path) -> str:
    """Return the plan digest of an identical, separate cluster."""
    directory.mkdir()
    recovery = RecoveryHarness(directory)
    api = FakeRequestApi(recovery.clock)
    driver = ControllerDriver(recovery, api)
    create_request(api)
    driver.reconcile()
    return driver.details.plan.digest


def test_ignores_a_correct_approval_that_precedes_the_plan(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver, tmp_path: Path
) -> None:
    digest = predict_plan_digest(tmp_path / "twin")
    create_request(api, approved=digest)

    driver.reconcile()
    driver.reconcile()

    assert driver.details.plan.digest == digest
    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert "ApprovedBeforePlan" in [condition.reason for condition in api.statuses[NAME].conditions]


@pytest.mark.suite("integration")
def test_ignores_the_approval_of_another_digest(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()

    patch_spec(api, approved="sha256:00")
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert "OtherDigest" in event_reasons(api)


@pytest.mark.suite("integration")
def test_plan_is_stale_after_the_cluster_changes(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    recovery.keep_data_of("cp1")

    approve_and_reconcile(api, driver)
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.nothing_possible")
    assert_not_started(recovery)
    assert "PlanStale" in event_reasons(api)


def test_recovery_is_aborted_and_planned_again_if_quorum_returns_during_the_preparation(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    node = recovery.control_plane.node("cp1")
    stage_data = node.stage_data

    def stage_while_quorum_returns(*args: object, **options: object) -> int:
        recovery.quorum = QuorumStatus.HELD
        return stage_data(*args, **options)

    node.stage_data = stage_while_quorum_returns
    first_plan = recovery.plan

    approve_and_reconcile(api, driver)

    assert "stop_etcd" not in recovery.node_calls
    assert not recovery.is_locked
    assert driver.request.phase is not RequestPhase.FAILED
    [event] = [event for event in api.kubernetes_events if event.reason == "PlanStale"]
    assert "regained quorum" in event.message
    assert driver.details.plan is None or driver.details.plan.recovery_id != first_plan.recovery_id


@pytest.mark.suite("integration")
def test_plan_expires_after_an_hour(recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver) -> None:
    create_request(api)
    driver.reconcile()
    recovery.clock.advance(3601)

    approve_and_reconcile(api, driver)
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert "PlanStale" in event_reasons(api)


@pytest.mark.suite("integration")
def test_approved_plan_expires_while_the_operator_is_down(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    driver.on_next_assessment(driver.terminate_pod)
    approve_and_reconcile(api, driver)

    recovery.clock.advance(3601)
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert "PlanStale" in event_reasons(api)


@pytest.mark.suite("integration")
def test_plan_is_stale_after_the_state_volume_is_replaced(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    driver.volume_name = "new"

    approve_and_reconcile(api, driver)
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)
    assert "PlanStale" in event_reasons(api)


@pytest.mark.suite("integration")
def test_does_not_choose_between_conflicting_histories(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.data_conflict = "no majority of members has the same data"

    create_request(api)
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.nothing_possible")
    assert_not_started(recovery)
    assert "Blocked" in event_reasons(api)


@pytest.mark.suite("integration")
def test_does_not_restore_a_cluster_that_has_quorum(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.quorum = QuorumStatus.HELD

    create_request(api, way="restore")
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.nothing_possible")
    assert_not_started(recovery)


@pytest.mark.suite("integration")
def test_does_not_assume_that_unreachable_members_are_lost(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.quorum = QuorumStatus.CANNOT_TELL

    create_request(api)
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.nothing_possible")
    assert_not_started(recovery)


@pytest.mark.suite("integration")
def test_contradictory_declarations_block_the_request(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api, lost=["m1"], intact=["m1"])

    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="usage")
    assert_not_started(recovery)


@pytest.mark.suite("integration")
def test_missing_decryption_key_blocks_the_request(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    driver.key_error = IdentityMissing("no key is available")

    create_request(api)
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="codec.identity_missing")
    assert_not_started(recovery)


@pytest.mark.suite("integration")
def test_abort_before_approval_changes_nothing(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()

    patch_spec(api, abort=True)
    driver.reconcile()

    driver.assert_phase(RequestPhase.ABORTED)
    assert_not_started(recovery)
    assert "Aborted" in event_reasons(api)


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    "cluster",
    [
        pytest.param("kubeadm", id="Kubernetes API may depend on the cluster"),
        pytest.param("other", id="cluster of another operator"),
    ],
)
def test_rejects_a_cluster_that_it_cannot_recover(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver, cluster: str
) -> None:
    create_request(api, cluster)

    driver.reconcile()

    driver.assert_phase(RequestPhase.REFUSED, error_code="request.refused")
    assert_not_started(recovery)
    assert "Refused" in event_reasons(api)


@pytest.mark.suite("integration")
def test_suggested_command_selects_an_option_that_still_needs_approval(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.quorum = QuorumStatus.HELD
    create_request(api, way="rebuild", member="m9")
    driver.reconcile()
    restore = next(option for option in driver.details.options if option.method == "restore")

    patch_spec(api, **spec_patches(restore.choose)[0])
    driver.reconcile()

    spec = driver.request.recovery_spec.model_dump(exclude_defaults=True)
    assert spec == {"rollBack": True, "snapshot": str(recovery.snapshot.id)}
    assert driver.details.plan.method == "restore"
    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)
    assert_not_started(recovery)


@pytest.mark.suite("integration")
def test_newer_data_blocks_the_request_until_the_suggested_patch_is_applied(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    unreadable = StoreCatalog("offsite", "", failure=Failure("store.denied", "access denied"))
    monkeypatch.setattr(RecoveryHarness, "catalog", replace(recovery.catalog, stores=(unreadable,)))
    create_request(api)
    driver.reconcile()
    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.nothing_possible")
    restore = next(option for option in driver.details.options if option.method == "restore")
    assert "store offsite cannot be read" in restore.model_dump_json()

    patch_spec(api, **spec_patches(restore.choose)[0])
    driver.reconcile()

    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)


def test_suggested_command_keeps_the_requested_revision(recovery: RecoveryHarness, api: FakeRequestApi) -> None:
    create_request(api, revision=42)
    [request] = api.list(RequestKind.RECOVERY).requests
    restore = Candidate(method=RecoveryMethod.RESTORE, summary="restore", loss=NO_LOSS, named="--at-revision 42")

    [option] = assessment_fields(request, recovery.assessment(), [restore])["options"]

    assert spec_patches(option.choose) == [{"revision": 42}]


@pytest.mark.suite("integration")
def test_hold_precedes_the_assessment_and_stays_while_a_pod_would_start_empty(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    held_during_assessment = []
    driver.on_next_assessment(lambda: held_during_assessment.append(recovery.control_plane.is_held))

    create_request(api, hold=True)
    driver.reconcile()
    patch_spec(api, hold=False)
    driver.reconcile()

    assert held_during_assessment == [True]
    assert recovery.control_plane.is_held
    assert "StaysHeld" in event_reasons(api)

    for node in recovery.control_plane.nodes:
        node.is_running = True
    patch_spec(api, hold=True)
    driver.reconcile()
    patch_spec(api, hold=False)
    driver.reconcile()

    assert not recovery.control_plane.is_held
    assert "Released" in event_reasons(api)


def assert_next_pod_completes(recovery: RecoveryHarness, driver: ControllerDriver) -> None:
    driver.assert_phase(RequestPhase.RUNNING)
    assert not recovery.is_recovered()

    driver.reconcile()

    driver.assert_phase(RequestPhase.COMPLETED)
    assert recovery.is_recovered()


@pytest.mark.suite("integration")
def test_resumes_after_the_pod_terminates_during_the_staleness_check(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    driver.on_next_assessment(driver.terminate_pod)

    approve_and_reconcile(api, driver)

    assert_next_pod_completes(recovery, driver)


@pytest.mark.suite("integration")
def test_resumes_after_the_pod_terminates_during_a_step(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    driver.on_next_etcd_start(driver.terminate_pod)

    approve_and_reconcile(api, driver)

    assert_next_pod_completes(recovery, driver)


@pytest.mark.suite("integration")
def test_resumes_after_the_pod_and_its_state_volume_are_lost(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    driver.on_next_etcd_start(driver.terminate_pod)

    approve_and_reconcile(api, driver)
    shutil.rmtree(recovery.directory / driver.volume_name)

    assert_next_pod_completes(recovery, driver)


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("command_index", "final_phase", "is_recovered"),
    [
        pytest.param(0, RequestPhase.COMPLETED, True, id="retry"),
        pytest.param(1, RequestPhase.ABORTED, False, id="abort"),
    ],
)
def test_failed_recovery_keeps_the_hold_until_a_new_retry_or_abort(
    recovery: RecoveryHarness,
    api: FakeRequestApi,
    driver: ControllerDriver,
    command_index: int,
    final_phase: RequestPhase,
    is_recovered: bool,
) -> None:
    create_request(api, retry=1, hold=True)  # A retry that precedes the failure does not count.
    driver.reconcile()
    recovery.control_plane.node("cp2").drop_connection("place_data")
    approve_and_reconcile(api, driver)
    patch_spec(api, hold=False)
    driver.reconcile()
    journal_length = len(recovery.journal)

    # Simulate a pod that was killed before it reported the failure.
    api.store_unvalidated(replace(driver.request, phase=RequestPhase.RUNNING))
    driver.reconcile()

    driver.assert_phase(RequestPhase.FAILED, error_code="recovery.step_failed")
    assert len(recovery.journal) == journal_length
    assert recovery.control_plane.is_held

    patch_spec(api, **spec_patches(driver.details.next_step)[command_index])
    driver.reconcile()

    driver.assert_phase(final_phase)
    assert recovery.is_recovered() is is_recovered
    assert not recovery.is_locked


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("command_index", "final_phase"),
    [pytest.param(0, RequestPhase.COMPLETED, id="resume"), pytest.param(1, RequestPhase.ABORTED, id="abort")],
)
def test_suggested_patches_continue_without_a_node_that_has_died(
    recovery: RecoveryHarness,
    api: FakeRequestApi,
    driver: ControllerDriver,
    command_index: int,
    final_phase: RequestPhase,
) -> None:
    create_request(api)
    driver.reconcile()
    recovery.control_plane.node("cp3").drop_connection("place_data")
    approve_and_reconcile(api, driver)
    driver.assert_phase(RequestPhase.FAILED, error_code="recovery.step_failed")
    recovery.switch_off("cp3")
    patch_spec(api, retry=1)
    driver.reconcile()
    driver.assert_phase(RequestPhase.FAILED, error_code="recovery.step_failed")
    assert "etcd-dr recover" not in driver.details.next_step

    patch_spec(api, **spec_patches(driver.details.next_step)[command_index])
    driver.reconcile()

    driver.assert_phase(final_phase)
    assert not recovery.is_locked


@pytest.mark.suite("integration")
def test_suggested_patch_withdraws_the_declaration_of_a_node_that_responds(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    recovery.control_plane.node("cp2").drop_connection("place_data")
    approve_and_reconcile(api, driver)
    patch_spec(api, retry=1, lost=["cp2"])
    driver.reconcile()
    driver.assert_phase(RequestPhase.FAILED, error_code=UsageError.code)

    patch_spec(api, **spec_patches(driver.details.next_step)[0])
    driver.reconcile()

    driver.assert_phase(RequestPhase.COMPLETED)


def test_suggested_resume_withdraws_an_abort_that_was_refused(api: FakeRequestApi) -> None:
    create_request(api, abort=True)
    [request] = api.list(RequestKind.RECOVERY).requests
    failure = Failure("recovery.failed", "refused", hint("Finish it:", ShellCommand("etcd-dr recover resume ID")))

    status = stopped_status(request, RecoveryResourceDetails(observed_spec=spec_of(request)), failure)

    assert spec_patches(status.recovery.next_step)[0] == {"retry": 1, "abort": False}


@pytest.mark.suite("integration")
def test_failed_verification_keeps_the_hold(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    create_request(api)
    driver.reconcile()
    recovery.cluster["m3"].diverge()

    approve_and_reconcile(api, driver)
    driver.reconcile()

    driver.assert_phase(RequestPhase.FAILED, error_code="recovery.step_failed")
    assert recovery.control_plane.is_held
    assert "verify-cluster" in driver.request.failure.message


@pytest.mark.suite("integration")
def test_abort_stops_and_reverts_a_running_recovery(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    def request_abort() -> None:
        patch_spec(api, abort=True)
        driver.send_watch_event()

    original_states = recovery.node_states
    create_request(api)
    driver.reconcile()
    driver.on_next_etcd_start(request_abort)

    approve_and_reconcile(api, driver)

    driver.assert_phase(RequestPhase.ABORTED)
    assert recovery.node_states == original_states
    assert not recovery.is_locked


@pytest.mark.suite("integration")
def test_does_not_interfere_with_a_recovery_started_from_the_cli(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.run_until_node_fails("place_data")

    create_request(api, hold=True)
    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.locked")
    assert driver.details.assessment is None
    assert driver.details.held is False


def test_no_plan_is_proposed_if_the_password_does_not_match_the_data(
    recovery: RecoveryHarness, api: FakeRequestApi, driver: ControllerDriver
) -> None:
    recovery.save_snapshot(replace(recovery.database, users={"root": fake_hash("original")}))
    recovery.login = FakeLogin("root", "generated again")
    create_request(api)

    driver.reconcile()

    driver.assert_phase(RequestPhase.BLOCKED, error_code="recovery.check_failed")
    assert driver.details.plan is None
    assert_not_started(recovery)
