"""The reporting rules for etcd in a StatefulSet."""

from __future__ import annotations

from etcd_dr.domain.recovery.reporting.platform import ReportingRules


class PodReporting(ReportingRules):
    untested_kubernetes_label = ""  # A StatefulSet's etcd does not belong to the Kubernetes cluster that runs it.
