"""When the files of an etcd release that etcd-dr does not know need the user's consent."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planner_input import INTACT_DATA, cluster, cluster_with_quorum, member, with_node
from builders.planning import LogLine
from etcd_dr.domain.database import DatabasePeek, StoredVersions
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.data_loss.untested_etcd import unproven_damage


def damaged(version: str | None = "3.9.0", *, stored_version: str | None = None) -> MemberAssessment:
    """Return a member whose database is at revision 100, and fails etcd-dr's checks."""
    peek = DatabasePeek(100, 100, 2, versions=StoredVersions(cluster=stored_version))
    data = replace(INTACT_DATA, peek=peek, damage="a record is malformed")
    return with_node(member("cp3", MemberVerdict.DAMAGED, version=version, revision=100), data=data)


def needs_consent(assessment: Assessment, *, kept_revision: int = 50) -> bool:
    return bool(list(unproven_damage(assessment, kept_revision=kept_revision)))


@pytest.mark.parametrize(
    ("version", "stored_version", "is_untested"),
    [
        ("3.7.99", None, False),
        ("3.8.0-alpha.0", None, True),
        ("3.10.0", None, True),
        ("4.0.0", None, True),
        pytest.param(None, "3.9.0", True, id="image without a tag"),
        pytest.param(None, None, False, id="no version"),
    ],
)
def test_damage_is_unproven_only_on_a_newer_release(
    version: str | None, stored_version: str | None, is_untested: bool
) -> None:
    assert needs_consent(cluster(damaged(version, stored_version=stored_version))) is is_untested


@pytest.mark.parametrize(("line", "is_proof"), [(LogLine.WAL_CRC_MISMATCH, True), (LogLine.UNKNOWN_FATAL_ERROR, False)])
def test_only_damage_in_the_etcd_log_is_proof(line: LogLine, is_proof: bool) -> None:
    assessment = cluster(with_node(damaged(), log_tail=(LogLine.STARTING, line)))

    assert needs_consent(assessment) is not is_proof


def test_no_consent_is_needed_if_the_restore_point_has_the_revision() -> None:
    assert not needs_consent(cluster(damaged()), kept_revision=100)


@pytest.mark.parametrize(("revision", "is_needed"), [(99, True), (100, False)])
def test_no_consent_is_needed_if_a_usable_member_has_the_revision(revision: int, is_needed: bool) -> None:
    survivor = member("cp1", MemberVerdict.DOWN, revision=revision, can_be_source=True)

    assert needs_consent(cluster(survivor, damaged())) is is_needed


def test_no_consent_is_needed_if_the_cluster_has_quorum() -> None:
    assert not needs_consent(cluster_with_quorum(damaged()))
