{{- /*
Prometheus rules; templates/prometheusrule.yaml wraps them, docs/alerts.md explains them, tests/alerts tries each one.
What stands above an alert behind `# When` is its row in docs/reference/alerts.md, which `python -m tools.alerts_page` makes.

Every expression is aggregated over the processes that are scraped (`max by (cluster, store)` and the like): two
replicas, or a pod that replaces another, expose every series twice under other labels, and neither may make an alert
fire twice, begin its `for` anew, or break on a join. What only one of two replicas sees counts on the side that is
named beside it.
*/ -}}
{{- $said := .Values.metrics.prometheusRule -}}
{{- $runbooks := $said.runbookUrl | trimSuffix "/" -}}
{{- /* Prometheus' own braces. */ -}}
{{- $cluster := "{{ $labels.cluster }}" -}}
{{- $store := "{{ $labels.store }}" -}}
{{- $member := "{{ $labels.member }}" -}}
{{- $recovery := "{{ $labels.recovery }}" -}}
{{- $value := "{{ $value }}" -}}
{{- $duration := "{{ $value | humanizeDuration }}" -}}
{{- $percent := "{{ $value | humanizePercentage }}" -}}
groups:
  - name: etcd-dr.snapshots
    rules:
      # When the newest *proven* snapshot is older than 1.5 intervals of its schedule, or an external backup with an unknown schedule is older than 36 hours
      - alert: EtcdDRSnapshotStale
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          > on (cluster, store) {{ $said.staleIntervals }} * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
          or (time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          and on (cluster) max by (cluster) (etcd_dr_finding{code="snapshot.stale", severity="warning"}) > 0
          unless on (cluster, store) max by (cluster, store) (etcd_dr_schedule_interval_seconds))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The newest proven snapshot of {{ $cluster }} is older than its schedule allows.
          description: It was taken {{ $duration }} ago. What was written since would be lost.
          runbook_url: {{ $runbooks }}/snapshots.md
      # When it is older than 3 intervals, for 15 minutes
      - alert: EtcdDRSnapshotStaleCritical
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          > on (cluster, store) 2 * {{ $said.staleIntervals }} * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
        # After a pause of everything the first snapshot is on its way, and ends it.
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The newest proven snapshot of {{ $cluster }} is far older than its schedule allows.
          description: It was taken {{ $duration }} ago. What was written since would be lost.
          runbook_url: {{ $runbooks }}/snapshots.md
      # When there is a schedule, and for 30 minutes not one proven snapshot
      - alert: EtcdDRSnapshotNeverSucceeded
        expr: >-
          max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) == 0
          and on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
        for: {{ $said.firstSnapshotMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: "{{ $cluster }} has a schedule and not one proven snapshot."
          description: Nothing could be restored today from the store {{ $store }}.
          runbook_url: {{ $runbooks }}/snapshots.md
      # When two runs in a row failed
      - alert: EtcdDRSnapshotFailing
        expr: max by (cluster, store) (etcd_dr_snapshot_failures_in_a_row) >= 2
        labels: {severity: warning}
        annotations:
          summary: Snapshots of {{ $cluster }} fail.
          description: "{{ $value }} runs in a row failed; the log has the reason of each (snapshot.failed)."
          runbook_url: {{ $runbooks }}/snapshots.md
      # When fewer than two of the snapshots are proven
      - alert: EtcdDRTooFewRestorePoints
        # A young store has few snapshots, and that is no fault; one that has them and cannot vouch for them is.
        expr: >-
          max by (cluster, store) (etcd_dr_restorable_points) < {{ $said.minRestorePoints }}
          and on (cluster, store)
          sum by (cluster, store) (max by (cluster, store, level) (etcd_dr_snapshots)) >= {{ $said.minRestorePoints }}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Few snapshots of {{ $cluster }} are proven.
          description: "{{ $value }} of them could be restored; at least {{ $said.minRestorePoints }} are wanted in {{ $store }}."
          runbook_url: {{ $runbooks }}/snapshots.md
      # When a stored object is not what was written or what members held, or a record does not parse
      - alert: EtcdDRStoredObjectDamaged
        expr: max by (cluster, store) (etcd_dr_catalog_corrupt_objects) > 0
        labels: {severity: critical}
        annotations:
          summary: A stored snapshot of {{ $cluster }} is damaged.
          description: "{{ $value }} in the store {{ $store }} are not what was written, or not what the members held."
          runbook_url: {{ $runbooks }}/snapshots.md
      # When for 5 minutes there are snapshots from after signing began that no trusted signer vouches for
      - alert: EtcdDRSnapshotUnsigned
        # Those from before signing began are no alarm, and a broken signature is a critical finding.
        expr: sum by (cluster, store) (max by (cluster, store, reason) (etcd_dr_snapshots_unsigned{reason=~"missing|untrusted"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No trusted signer vouches for new snapshots of {{ $cluster }}.
          description: "{{ $value }} in the store {{ $store }}: what took them has no key, or somebody else can write there."
          runbook_url: {{ $runbooks }}/signatures.md
      # When a signed record names a snapshot that is gone, and nobody says to have removed it
      - alert: EtcdDRSnapshotVanished
        expr: max by (cluster, store) (etcd_dr_snapshots_vanished) > 0
        labels: {severity: critical}
        annotations:
          summary: Snapshots of {{ $cluster }} vanished from the store.
          description: "{{ $value }} are named by signed records in {{ $store }}, and nobody says to have removed them."
          runbook_url: {{ $runbooks }}/signatures.md
      # When the newest snapshot does not hold what live members hold
      - alert: EtcdDRHashMismatch
        expr: min by (cluster, store) (etcd_dr_hashkv_match) == 0
        labels: {severity: critical}
        annotations:
          summary: The newest snapshot of {{ $cluster }} does not hold what the live members hold.
          description: HashKV of the file and of a live member differ at the same revision and compact revision.
          runbook_url: {{ $runbooks }}/divergence.md
      # When live keys are 50 % off the average of a week
      - alert: EtcdDRSnapshotSizeAnomaly
        # Data that go missing show here first. The last week is looked at hour by hour, so that a new pod, whose
        # series begin anew, has the history of the old one. Small clusters double and halve every day.
        expr: >-
          abs(max by (cluster, store) (etcd_dr_live_keys)
          / (avg_over_time(max by (cluster, store) (etcd_dr_live_keys)[7d:1h]) > {{ $said.sizeAnomalyMinKeys }}) - 1)
          > {{ $said.sizeAnomalyShare }}
          and on (cluster, store)
          count_over_time(max by (cluster, store) (etcd_dr_live_keys)[7d:1h]) >= 24
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The newest snapshot of {{ $cluster }} holds far more or far fewer keys than those of the last week.
          description: The number of live keys is {{ $percent }} off the week's average.
          runbook_url: {{ $runbooks }}/contents.md
      # When a large share of all keys has vanished ([the tripwire](objectives.md#the-tripwire))
      - alert: EtcdDRMassDeletion
        expr: max by (cluster, store) (etcd_dr_mass_deletion) == 1
        labels: {severity: critical}
        annotations:
          summary: Many keys of {{ $cluster }} have vanished.
          description: The last good snapshot is pinned, and one was taken of what is left. Restore nothing yet.
          runbook_url: {{ $runbooks }}/mass-deletion.md
      # When files beside the database were asked for and are not in the newest snapshot
      - alert: EtcdDRCompanionsMissing
        expr: max by (cluster, store) (etcd_dr_recoverable_reason{code="companions.missing"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The newest snapshot of {{ $cluster }} lacks files that a recovery needs beside the database.
          description: Certificates, manifests or the encryption configuration were asked for and are not in it.
          runbook_url: {{ $runbooks }}/snapshots.md
      # When for 30 minutes the [verdict](status-page.md#the-verdict) on recovery has been "no", and no schedule would
      # change it
      - alert: EtcdDRNotRecoverable
        # Where there is a schedule, EtcdDRSnapshotNeverSucceeded says it.
        expr: >-
          min by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1
          unless on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
        for: {{ $said.firstSnapshotMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: "{{ $cluster }} could not be recovered right now."
          description: There is nothing proven in {{ $store }} to begin with; etcd-dr readiness says why.
          runbook_url: {{ $runbooks }}/snapshots.md
      # When any process could not read the store for 15 minutes
      - alert: EtcdDRStoreUnreachable
        # The worst of all processes: the one that cannot read the store may be the one that has to write.
        expr: min by (cluster, store) (etcd_dr_store_probe_success) == 0
        for: {{ $said.storeWarningMinutes }}m
        labels: {severity: warning}
        annotations:
          summary: The store {{ $store }} cannot be read.
          description: Snapshots of {{ $cluster }} can be neither written nor checked from there.
          runbook_url: {{ $runbooks }}/store.md
      # When no process could read it for two hours
      - alert: EtcdDRStoreUnreachableCritical
        # The best of all processes: nobody knows any more what the store holds.
        expr: max by (cluster, store) (etcd_dr_store_probe_success) == 0
        for: {{ $said.storeCriticalMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: Nobody can read the store {{ $store }} any more.
          description: No snapshot of {{ $cluster }} is taken, and none could be fetched for a recovery.
          runbook_url: {{ $runbooks }}/store.md
      # When a lock of the store has refused deletions all day
      - alert: EtcdDRRetentionBlocked
        expr: sum by (cluster, store) (increase(etcd_dr_retention_total{result="refused"}[1d])) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: The store {{ $store }} refuses to let old snapshots of {{ $cluster }} go.
          description: A lock outlives the retention policy, so the store grows.
          runbook_url: {{ $runbooks }}/store.md
  - name: etcd-dr.changes
    rules:
      # When `changes.enabled` is on, and for 5 minutes no replica has recorded
      - alert: EtcdDRChangesStopped
        expr: >-
          (max by (cluster, store) (etcd_dr_changes_recording) == 0
          or max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds) == 0)
          and on (cluster, store) max by (cluster, store) (etcd_dr_changes_enabled) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The changes of {{ $cluster }} are not recorded.
          description: "No replica writes the log of changes into {{ $store }}: what is written after the last snapshot would be lost."
          runbook_url: {{ $runbooks }}/changes.md
      # When the end of the log is older than six intervals and three minutes, for 2 minutes
      - alert: EtcdDRChangesBehind
        # The newest end that any replica knows; where nobody records, EtcdDRChangesStopped says it.
        expr: >-
          (time() - (max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds) > 0)
          > on (cluster, store) max by (cluster, store) (etcd_dr_changes_behind_limit_seconds))
          and on (cluster, store) max by (cluster, store) (etcd_dr_changes_recording) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The log of changes of {{ $cluster }} is behind.
          description: Its end in {{ $store }} is {{ $duration }} old. What came later is on the operator's disk, or nowhere.
          runbook_url: {{ $runbooks }}/changes.md
      # When a gap in the log ended within the last hour
      - alert: EtcdDRChangesGap
        # It is over when it can be measured; it is told for an hour, because nothing else remains to be done.
        expr: >-
          max by (cluster, store) (etcd_dr_changes_gap_seconds)
          and on (cluster, store)
          time() - max by (cluster, store) (etcd_dr_changes_gap_ended_timestamp_seconds) < 3600
        labels: {severity: warning}
        annotations:
          summary: The log of changes of {{ $cluster }} has a gap.
          description: It is {{ $duration }} long. Of that time there are the snapshots alone.
          runbook_url: {{ $runbooks }}/changes.md
      # When the newest snapshot that was compared with the log holds something else
      - alert: EtcdDRChangesDisagree
        expr: min by (cluster, store) (etcd_dr_changes_agree) == 0
        labels: {severity: warning}
        annotations:
          summary: The log of changes of {{ $cluster }} is not what its newest snapshot holds.
          description: That part of the log in {{ $store }} is never used. The snapshot is as good as its proofs say.
          runbook_url: {{ $runbooks }}/changes.md
  - name: etcd-dr.members
    rules:
      # When for a minute no process has had a proof of quorum
      - alert: EtcdDRQuorumLost
        # One process with a proof of quorum is enough; without one it is no matter which verdict says so.
        expr: >-
          max by (cluster) (etcd_dr_quorum_verdict{verdict=~"lost-may-return|cannot-tell"}) == 1
          unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict=~"held|held-without-tolerance"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $cluster }} has lost its quorum, or nobody can be asked."
          description: Writes and linearizable reads fail. Wipe nothing, remove no member; begin with the runbook.
          runbook_url: {{ $runbooks }}/quorum.md
      # When for ten minutes, one more lost member would end the quorum
      - alert: EtcdDRNoFaultTolerance
        expr: >-
          max by (cluster) (etcd_dr_quorum_verdict{verdict="held-without-tolerance"}) == 1
          unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict="held"}) == 1
          and on (cluster) max by (cluster) (etcd_dr_voters) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One more lost member ends the quorum of {{ $cluster }}.
          description: A member is down or lags. Bring it back, or replace it, before anything else is done.
          runbook_url: {{ $runbooks }}/quorum.md
      # When a member has not answered, or has refused us, for ten minutes
      - alert: EtcdDRMemberDown
        expr: max by (cluster, member) (etcd_dr_member_up) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of {{ $cluster }} does not answer, or refuses etcd-dr.
          description: It is down, was never started, cannot be reached from there, or a login or certificate does not fit.
          runbook_url: {{ $runbooks }}/members.md
      # When a learner is not promoted (15 minutes, [health.md](health.md#thresholds))
      - alert: EtcdDRLearnerStuck
        expr: max by (cluster, member) (etcd_dr_finding{code="member.learner_stuck"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of {{ $cluster }} stays a learner.
          description: It has no vote, so the cluster tolerates no more than it did without it.
          runbook_url: {{ $runbooks }}/members.md
      # When a member is 10,000 revisions behind
      - alert: EtcdDRRevisionLag
        expr: >-
          max by (cluster) (etcd_dr_member_revision)
          - on (cluster) group_right () max by (cluster, member) (etcd_dr_member_revision)
          > {{ $said.revisionLag }}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of {{ $cluster }} lags behind.
          description: It is {{ $value }} revisions behind the newest member, and answers local reads from the past.
          runbook_url: {{ $runbooks }}/members.md
      # When members hold different data at the same revision, seen twice
      - alert: EtcdDRMembersDiverged
        expr: max by (cluster) (etcd_dr_finding{code="members.diverged", severity="critical"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Members of {{ $cluster }} hold different data.
          description: The same revision has different content; clients read one or the other, by chance.
          runbook_url: {{ $runbooks }}/divergence.md
      # When etcd raised NOSPACE or CORRUPT
      - alert: EtcdDRAlarmActive
        expr: max by (cluster, member, type) (etcd_dr_alarm) == 1
        labels: {severity: critical}
        annotations:
          summary: Member {{ $member }} of {{ $cluster }} raised {{ "{{ $labels.type }}" }}.
          description: With NOSPACE the cluster takes no writes; with CORRUPT a member's data is not to be trusted.
          runbook_url: {{ $runbooks }}/space.md
      # When a database takes 80 % of its quota
      - alert: EtcdDRDatabaseNearQuota
        expr: >-
          max by (cluster, member) (etcd_dr_member_db_size_bytes)
          / on (cluster, member) max by (cluster, member) (etcd_dr_member_db_quota_bytes)
          > {{ $said.databaseFullShare }}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The database of {{ $member }} of {{ $cluster }} is nearly full.
          description: "{{ $percent }} of its quota is taken. At the quota the whole cluster refuses writes."
          runbook_url: {{ $runbooks }}/space.md
      # When a certificate of etcd's or of ours ends within 30 days
      - alert: EtcdDRCertificateExpiry
        # No limit is more than a quarter of a lifetime: certificates of a day would warn all day.
        expr: >-
          min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
          < on (cluster, role, source, subject) clamp_max(
          0.25 * min by (cluster, role, source, subject) (etcd_dr_cert_lifetime_seconds),
          {{ $said.certificateWarningDays }} * 86400)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $cluster }} ends soon ({{ "{{ $labels.role }}" }}).
          description: "{{ "{{ $labels.subject }}" }} of {{ "{{ $labels.source }}" }} ends in {{ $duration }}."
          runbook_url: {{ $runbooks }}/certificates.md
      # When it ends within 7 days
      - alert: EtcdDRCertificateExpiryCritical
        expr: >-
          min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
          < on (cluster, role, source, subject) clamp_max(
          0.25 * min by (cluster, role, source, subject) (etcd_dr_cert_lifetime_seconds),
          {{ $said.certificateCriticalDays }} * 86400)
        labels: {severity: critical}
        annotations:
          summary: A certificate of {{ $cluster }} is about to end ({{ "{{ $labels.role }}" }}).
          description: "{{ "{{ $labels.subject }}" }} of {{ "{{ $labels.source }}" }} ends in {{ $duration }}."
          runbook_url: {{ $runbooks }}/certificates.md
      # When a [health rule](findings.md) without an alert of its own found something, for 5 minutes
      - alert: EtcdDRFindingCritical
        # What has an alert of its own is left to it.
        expr: >-
          max by (cluster, code, member) (etcd_dr_finding{severity="critical",
          code!~"quorum[.].*|alarm[.].*|certificate[.].*|snapshot[.].*|members[.]diverged|db[.]near_quota|data[.]mass_deletion|drill[.].*|objective[.].*"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $cluster }}: {{ "{{ $labels.code }}" }}{{ "{{ with $labels.member }}" }} ({{ "{{ . }}" }}){{ "{{ end }}" }}."
          description: A health rule of etcd-dr says that something is broken, or will be within days.
          runbook_url: {{ $runbooks }}/findings.md
      # When likewise, for 30 minutes
      - alert: EtcdDRFindingWarning
        # What has an alert of its own is left to it. What only an upgrade of etcd would bring out is no reason to call anybody.
        expr: >-
          max by (cluster, code, member) (etcd_dr_finding{severity="warning",
          code!~"quorum[.].*|certificate[.].*|changes[.](stopped|behind|gap|disagrees)|snapshot[.].*|signature[.].*|store[.].*|drill[.].*|member[.](unreachable|learner_stuck|never_started|revision_lag)|members[.](removed|learner)_in_database|etcd[.]downgrade_open|db[.]near_quota|objective[.](rpo|rto)_.*"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $cluster }}: {{ "{{ $labels.code }}" }}{{ "{{ with $labels.member }}" }} ({{ "{{ . }}" }}){{ "{{ end }}" }}."
          description: A health rule of etcd-dr says that somebody should look, soon.
          runbook_url: {{ $runbooks }}/findings.md
  - name: etcd-dr.drills
    rules:
      # When the last drill could not restore its snapshot
      - alert: EtcdDRDrillFailed
        expr: min by (cluster, store) (etcd_dr_drill_last_result) == 0
        labels: {severity: critical}
        annotations:
          summary: The last drill of {{ $cluster }} could not restore its snapshot.
          description: A real etcd refused the restored data, or held something else than was saved.
          runbook_url: {{ $runbooks }}/drills.md
      # When the last good drill is older than `drill.max_age`, else two intervals of `drill.cron`, else 8 days
      - alert: EtcdDRDrillStale
        # Where nobody said how old a drill may be, one that passed once is not to be the last one.
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) > 0)
          > on (cluster, store) (
          max by (cluster, store) (etcd_dr_drill_max_age_seconds)
          or max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) * 0 + {{ $said.drillDays }} * 86400)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No snapshot of {{ $cluster }} was rehearsed for long.
          description: The last drill that passed was {{ $duration }} ago.
          runbook_url: {{ $runbooks }}/drills.md
      # When drills are configured, and none has ever passed
      - alert: EtcdDRDrillNever
        expr: >-
          max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) == 0
          and on (cluster, store) max by (cluster, store) (etcd_dr_drill_max_age_seconds) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: No drill of {{ $cluster }} has ever passed.
          description: Drills are asked for, and none has shown yet that a snapshot in {{ $store }} can be restored.
          runbook_url: {{ $runbooks }}/drills.md
  - name: etcd-dr.recovery
    rules:
      # When a step of a recovery failed, and for 5 minutes it was neither resumed nor aborted
      - alert: EtcdDRRecoveryFailed
        # Of two views that differ, the newer one knows whether somebody went on: the journal grew.
        expr: >-
          time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
          > {{ $said.recoveryFailedMinutes }} * 60
          and on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state="failed"}) == 1
          unless on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|locked"}) == 1
        labels: {severity: critical}
        annotations:
          summary: A step of a recovery of {{ $cluster }} failed, and nobody has gone on or back.
          description: "{{ $recovery }} has stood still for {{ $duration }}. The cluster is as the step left it."
          runbook_url: {{ $runbooks }}/recovery.md
      # When an unfinished recovery has written nothing to its journal for 30 minutes, or left its lock behind
      - alert: EtcdDRRecoveryStuck
        # A lock that was left behind is one as well: it keeps everybody else out.
        expr: >-
          time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
          > {{ $said.recoveryStuckMinutes }} * 60
          and on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"running|stopped|aborting|locked|damaged"}) == 1
          unless on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|failed"}) == 1
        labels: {severity: critical}
        annotations:
          summary: A recovery of {{ $cluster }} was begun and does not go on.
          description: "{{ $recovery }} has written nothing for {{ $duration }}, and is neither finished nor aborted."
          runbook_url: {{ $runbooks }}/recovery.md
  - name: etcd-dr.objectives
    rules:
      # When for 15 minutes more would be lost than [`objectives.rpo`](objectives.md)
      - alert: EtcdDRRPOExceeded
        expr: >-
          min by (cluster, store) (etcd_dr_rpo_seconds)
          > on (cluster, store) max by (cluster, store) (etcd_dr_rpo_objective_seconds)
        # After a pause of everything the first snapshot is on its way, and ends it.
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: More of {{ $cluster }} would be lost than its objective allows.
          description: What was written in the last {{ $duration }} could not be restored from {{ $store }}.
          runbook_url: {{ $runbooks }}/objectives.md
      # When it will be exceeded unless something is done
      - alert: EtcdDRRPOAtRisk
        # Any replica: only the one that takes the snapshots knows that they fail.
        expr: max by (cluster, store) (etcd_dr_objective_status{objective="rpo", status=~"at-risk|broken"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The RPO of {{ $cluster }} will not be kept if nothing is done.
          description: The next snapshot comes too late, the last ones failed, or none is proven at all.
          runbook_url: {{ $runbooks }}/objectives.md
      # When it was broken more often than `objectives.rpo_share` allows
      - alert: EtcdDRRPOBudgetSpent
        expr: max by (cluster, store) (etcd_dr_rpo_budget_left_ratio) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The RPO of {{ $cluster }} was broken more often than it may be.
          description: Of the misses that its share of the window allows, {{ $percent }} are left.
          runbook_url: {{ $runbooks }}/objectives.md
      # When a recovery would take longer than `objectives.rto`, or nearly so
      - alert: EtcdDRRTOAtRisk
        expr: max by (cluster, store) (etcd_dr_objective_status{objective="rto", status=~"at-risk|broken"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A recovery of {{ $cluster }} would take longer than its objective allows, or nearly so.
          description: It is judged by the last drill that passed, and by how much the database has grown since.
          runbook_url: {{ $runbooks }}/objectives.md
  - name: etcd-dr.itself
    rules:
      # When Prometheus has had no metrics of etcd-dr for 15 minutes
      - alert: EtcdDRMetricsAbsent
        # In two parts, so that a Prometheus that was off itself has time for its first scrapes.
        expr: absent_over_time(etcd_dr_build_info[10m])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Nobody watches etcd.
          description: Prometheus has had no metrics of etcd-dr for 15 minutes, so none of its other alerts can fire.
          runbook_url: {{ $runbooks }}/operator.md
      # When the last health round began more than ten minutes ago
      - alert: EtcdDRWatchStale
        # Gauges keep their last value: a round that never ends would look like health.
        # A machine that slept shows its last round at first.
        expr: time() - max by (cluster) (etcd_dr_health_round_timestamp_seconds) > {{ $said.watchStaleMinutes }} * 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Nobody has looked at the members of {{ $cluster }} for long.
          description: The last health round began {{ $duration }} ago. What is said about its quorum is as old.
          runbook_url: {{ $runbooks }}/operator.md
      # When no replica has led a cluster for ten minutes
      - alert: EtcdDRNoLeader
        # In survival mode nobody leads, and snapshots are taken all the same.
        expr: >-
          max by (cluster) (etcd_dr_leader) == 0
          unless on () max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No process of etcd-dr leads {{ $cluster }}.
          description: It is watched, and nobody takes or verifies its snapshots.
          runbook_url: {{ $runbooks }}/replicas.md
      # When several processes do the same work, for 15 minutes
      - alert: EtcdDRSeveralLeaders
        expr: sum by (cluster) (etcd_dr_leader) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} processes of etcd-dr lead {{ $cluster }}."
          description: They run without leases (no config.kubernetes) or in different namespaces, and do all work twice.
          runbook_url: {{ $runbooks }}/replicas.md
      # When the Kubernetes API has not been reached for ten minutes
      - alert: EtcdDRSurvivalMode
        expr: max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: etcd-dr cannot reach the Kubernetes API, and goes on without it.
          description: Health, metrics and scheduled snapshots go on; requests by kubectl, verification and drills wait.
          runbook_url: {{ $runbooks }}/replicas.md
      # When retention, verification, a drill or the sweep ended with an error
      - alert: EtcdDRJobFailing
        # Snapshots, readings of the store and health rounds have alerts of their own. A replica that no longer leads
        # does not try again, so its last failure says nothing.
        expr: >-
          max by (cluster, task) (etcd_dr_job_failing{task!~"snapshot|catalogue|health"}
          and on (cluster, instance) etcd_dr_leader == 1) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $cluster }}: {{ "{{ $labels.task }}" }} ended with an error."
          description: The log has the reason ({{ "{{ $labels.task }}" }}.failed), and what to do about it.
          runbook_url: {{ $runbooks }}/operator.md
      # When the operator's own messages do not arrive
      - alert: EtcdDRNotificationsFailing
        expr: sum by (receiver) (increase(etcd_dr_notifications_total{result=~"failed|dropped"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages of etcd-dr to {{ "{{ $labels.receiver }}" }} do not arrive.
          description: Within 30 minutes {{ $value }} could not be delivered; the log has the reason (notification.failed).
          runbook_url: {{ $runbooks }}/notifications.md
