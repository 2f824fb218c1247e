"""Regressions between snapshots, such as lost files, members or encryption. Routine changes are not reported."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.manifest import (
    MissingControlPlaneFile,
    StageFacts,
)
from etcd_dr.domain.snapshots.regressions import find_regressions
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import control_plane_files_facts, snapshot, with_manifest
from fakes.clock import START_TIME

CA_KEY = "cp1/etc/kubernetes/pki/ca.key"
SA_KEY = "cp1/etc/kubernetes/pki/sa.key"
ENCRYPTED = (StageFacts(name="age", parameters={"recipients": ("age1alice",)}),)

TIMES = [START_TIME + timedelta(hours=2 * index) for index in range(4)]
FIRST, SECOND, THIRD, FOURTH = (snapshot(time) for time in TIMES)


def with_files(original: Snapshot, *names: str) -> Snapshot:
    return with_manifest(original, control_plane_files=control_plane_files_facts(*names))


def with_database(original: Snapshot, **fields: object) -> Snapshot:
    return with_manifest(original, database=original.manifest.database.replace(**fields))


def regression_codes(*snapshots: Snapshot) -> list[str]:
    return [finding.code for finding in find_regressions(snapshots)]


def test_reports_a_control_plane_file_that_is_no_longer_saved() -> None:
    snapshots = [with_files(FIRST, CA_KEY, SA_KEY), with_files(SECOND, CA_KEY, SA_KEY), with_files(THIRD, CA_KEY)]

    [finding] = find_regressions(snapshots)

    assert finding.code == "companions.fewer"
    assert finding.severity == Severity.WARNING
    assert SA_KEY in finding.summary
    assert f" pin {SECOND.id}" in finding.next_step.splitlines()[1]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param([SA_KEY], ["cp4/etc/kubernetes/pki/sa.key"], id="same file from another node"),
        pytest.param(
            ["cp1/kubelet-client-2026-08-01.pem"], ["cp1/kubelet-client-2026-08-20.pem"], id="renewed certificate"
        ),
        pytest.param([CA_KEY], [CA_KEY, SA_KEY], id="additional file"),
    ],
)
def test_ignores_routine_changes_to_control_plane_files(before: list[str], after: list[str]) -> None:
    assert regression_codes(with_files(FIRST, *before), with_files(SECOND, *after)) == []


def test_ignores_an_unreadable_file_because_it_has_its_own_finding() -> None:
    incomplete = control_plane_files_facts(CA_KEY).replace(
        missing=(MissingControlPlaneFile(name=SA_KEY, reason="no such file"),)
    )

    assert (
        regression_codes(with_files(FIRST, CA_KEY, SA_KEY), with_manifest(SECOND, control_plane_files=incomplete)) == []
    )


def test_reports_that_authentication_was_disabled() -> None:
    assert regression_codes(with_database(FIRST, auth_enabled=True), SECOND) == ["auth.switched_off"]


def test_ignores_that_authentication_was_enabled() -> None:
    assert regression_codes(FIRST, with_database(SECOND, auth_enabled=True)) == []


def test_ignores_that_encryption_was_enabled() -> None:
    assert regression_codes(FIRST, with_manifest(SECOND, stages=ENCRYPTED)) == []


def test_reports_an_unencrypted_snapshot_between_encrypted_snapshots() -> None:
    snapshots = [FIRST, with_manifest(SECOND, stages=ENCRYPTED), THIRD, with_manifest(FOURTH, stages=ENCRYPTED)]

    [finding] = find_regressions(snapshots)

    assert finding.code == "encryption.off"
    assert str(THIRD.id) in finding.summary


@pytest.mark.parametrize(("alarm", "severity"), [("NOSPACE:1", Severity.INFO), ("CORRUPT:1", Severity.WARNING)])
def test_reports_an_alarm_that_would_still_be_active_after_a_restore(alarm: str, severity: Severity) -> None:
    [finding] = find_regressions([with_database(FIRST, alarms=(alarm,))])

    assert finding.code == "snapshot.alarm"
    assert finding.severity == severity


def test_ignores_a_cleared_alarm() -> None:
    assert regression_codes(with_database(FIRST, alarms=("NOSPACE:1",)), SECOND) == []


def test_old_regressions_expire_because_they_cannot_be_acknowledged() -> None:
    complete = with_files(snapshot("2026-06-01"), CA_KEY, SA_KEY)

    assert regression_codes(complete, snapshot("2026-08-01"), THIRD) == []
