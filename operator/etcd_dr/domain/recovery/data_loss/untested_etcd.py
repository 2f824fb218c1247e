"""Limits the conclusions that a recovery draws from the files of an etcd release that etcd-dr does not know.

Such a release can add a type of WAL record or request, or a database field. Our readers skip it or take it for damage,
so only etcd itself can prove that those files are damaged. This matters only if a recovery would keep less data.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.etcd_version import KNOWN_MINORS, EtcdVersion
from etcd_dr.domain.health.log_causes import analyze_log, find_damage
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict

UNTESTED_ETCD = "etcd.untested"


def untested_release(member: MemberAssessment) -> str:
    """Return a name such as `etcd 3.9` if the member's etcd is newer than every known release, or an empty string."""
    database = member.stored_database
    stored_version = database.versions.cluster if database is not None else None
    version = EtcdVersion.parse(member.version or "") or EtcdVersion.parse(stored_version or "")
    if version is None or version.major_minor <= KNOWN_MINORS[-1]:
        return ""
    return f"etcd {version.major}.{version.minor}"


def unproven_damage(assessment: Assessment, *, kept_revision: int | None) -> Iterator[EnvironmentDifference]:
    """Yield a statement for each member that has the newest data, but that only our own readers consider damaged."""
    if assessment.has_quorum:
        return
    usable_revision = max([kept_revision or 0, *(m.revision or 0 for m in assessment.members if m.can_be_source)])
    for member in assessment.members:
        database = member.stored_database
        release = untested_release(member)
        if not release or database is None or database.revision <= usable_revision or not _is_unproven(member):
            continue
        yield EnvironmentDifference(
            code=UNTESTED_ETCD,
            summary=f"the recovery discards the data of {member.name} (revision {database.revision}), which may be "
            f"intact. It seems damaged, but etcd-dr has not been tested with the files of {release}",
            before=f"Back up the data directory on {member.node}, then start etcd on that node to test the data.",
        )


def _is_unproven(member: MemberAssessment) -> bool:
    report = member.report
    if member.verdict is not MemberVerdict.DAMAGED or report is None or report.data is None or not report.data.damage:
        return False
    return find_damage(analyze_log(report.log_tail)) is None
