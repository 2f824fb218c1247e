"""The metric categories used in docs/reference/metrics.md."""

from __future__ import annotations

from collections.abc import Mapping

JOBS = "Schedule and jobs"
REPLICAS = "Replicas"
REQUESTS = "Custom resources"
STORE = "Stored snapshots"
CHANGES = "Change log"
COPIES = "Copies"
READINESS = "Readiness"
OBJECTIVES = "Objectives"
MASS_DELETION = "Mass-deletion detection"
RECOVERIES = "Recoveries"
DEFRAGMENTATION = "Defragmentation"
MEMBERS = "Members and quorum"

SECTIONS: Mapping[str, str] = {
    JOBS: "",
    REPLICAS: "",
    REQUESTS: (
        "These metrics exist only if `kubernetes` is configured (see [custom "
        "resources](how-to/use-custom-resources.md))."
    ),
    STORE: "",
    CHANGES: (
        "These metrics exist only if [continuous recording](how-to/record-changes.md) is enabled or the "
        "store still contains a "
        "change log."
    ),
    COPIES: (
        "These metrics exist only for clusters that have [copies](how-to/copy-to-a-second-store.md), and have one "
        "series for each store, including the main store. The gauges in the other sections are labeled with the main "
        "store, but describe the snapshots in all readable stores."
    ),
    READINESS: (
        "These metrics are evaluated at each scrape. The values of the `code` label are explained in "
        "[recovery readiness](concepts/recovery-readiness.md)."
    ),
    OBJECTIVES: (
        "`etcd_dr_rpo_seconds` and `etcd_dr_rto_seconds` are exported for all clusters. The other metrics in this "
        "section are exported for clusters that have [`objectives`](how-to/set-objectives.md) configured."
    ),
    MASS_DELETION: (
        "These metrics exist for clusters that have [mass-deletion detection](how-to/detect-mass-deletion.md) enabled."
    ),
    RECOVERIES: (
        "These metrics describe at most one recovery per cluster: the recovery that holds the lock, or "
        "otherwise the latest recovery. The values come from the journal in the store (see "
        "[resume a recovery](how-to/resume-a-recovery.md)), so recoveries run from the CLI are included. The metrics "
        "are absent if the recovery finished more than a day ago, or if the last read of the store failed."
    ),
    DEFRAGMENTATION: (
        "These metrics describe [defragmentation](how-to/defragment.md). The last result for each member is "
        "read from the "
        "store, so the metrics also cover defragmentations run from the CLI."
    ),
    MEMBERS: (
        "If no member responds, the member list is unknown. In that case, the quorum status is `cannot-tell`, "
        "`etcd_dr_voters` is absent, and `etcd_dr_member_up` is labeled with endpoints instead of member names."
    ),
}
"""Maps each section heading to its introductory text, in the order in which the sections appear."""
