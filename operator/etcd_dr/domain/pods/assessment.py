"""The rules for assessing etcd in a StatefulSet, which restarts a member on an empty volume if its PVC is lost."""

from __future__ import annotations

from etcd_dr.domain.pods.owners import OwningController
from etcd_dr.domain.pods.reports import owning_controllers, statefulset_report
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.domain.recovery.assessment import Assessment


def find_statefulset(assessment: Assessment) -> StatefulSetReport | None:
    reports = (statefulset_report(member.report) for member in assessment.members)
    return next((report for report in reports if report is not None), None)


def find_owners(assessment: Assessment) -> tuple[OwningController, ...]:
    return next(filter(None, (owning_controllers(member.report) for member in assessment.members)), ())
