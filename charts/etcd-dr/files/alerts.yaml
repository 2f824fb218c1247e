{{- /*
Prometheus alerting rules. templates/prometheusrule.yaml wraps them, docs/how-to/set-up-alerts.md explains them, and tests/alerts tests them.
`python -m tools.alerts_page` copies the `# When` comment above each alert into docs/reference/alerts.md.

Every expression aggregates over the scraped processes, for example with `max by (cluster, store)`. Two replicas, or a pod and
its replacement, expose each series twice with different labels. That must not duplicate an alert, reset its `for` timer or
break a join. If it matters how disagreeing replicas are combined, a comment in the rule explains the choice.
*/ -}}
{{- $settings := .Values.metrics.prometheusRule -}}
{{- /* Templates that Prometheus expands, not Helm. */ -}}
{{- $cluster := "{{ $labels.cluster }}" -}}
{{- $store := "{{ $labels.store }}" -}}
{{- $member := "{{ $labels.member }}" -}}
{{- $recovery := "{{ $labels.recovery }}" -}}
{{- $value := "{{ $value }}" -}}
{{- $duration := "{{ $value | humanizeDuration }}" -}}
{{- $percent := "{{ $value | humanizePercentage }}" -}}
{{- /* Each description recommends one command, and does not repeat the summary. */ -}}
{{- $inPod := printf "kubectl -n %s exec deployment/%s -- etcd-dr" .Release.Namespace (include "etcd-dr.fullname" .) -}}
{{- $status := printf "`%s status --cluster %s`" $inPod $cluster -}}
{{- /* The other commands need the nodes, or must work without the Kubernetes API, so they specify the store. */ -}}
{{- $clusters := default list (include "etcd-dr.config" . | fromYaml).clusters -}}
{{- $options := printf "--cluster %s" $cluster -}}
{{- $anyStatus := "`etcd-dr status`" -}}
{{- range reverse $clusters -}}
{{- $own := include "etcd-dr.clusterOptions" (list $ .) | replace " values.yaml" " /PATH/TO/values.yaml" | replace " talosconfig" " /PATH/TO/talosconfig" -}}
{{- $options = printf "{{ if eq $labels.cluster %q }}%s{{ else }}%s{{ end }}" .name $own $options -}}
{{- $anyStatus = printf "`etcd-dr status %s`" $own -}}
{{- end -}}
{{- $where := printf "%s, with the store's credentials exported" (include "etcd-dr.restoreLocation" $clusters) -}}
{{- $doctor := printf "`etcd-dr doctor %s` %s" $options $where -}}
{{- $key := include "etcd-dr.keyOption" . | replace " etcd-dr.key" " /PATH/TO/etcd-dr.key" -}}
{{- $restore := printf "`etcd-dr restore %s %s` %s" $options $key $where -}}
{{- $recoveryStatus := printf "`etcd-dr recover status %s %s` %s" $recovery $options $where -}}
groups:
  - name: etcd-dr.snapshots
    rules:
      # When the newest verified snapshot is older than 1.5 schedule intervals, or an external backup with an unknown
      # schedule is older than 36 hours
      - alert: EtcdDRSnapshotStale
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          > on (cluster, store) {{ $settings.staleIntervals }} * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
          or (time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          and on (cluster) max by (cluster) (etcd_dr_finding{code="snapshot.stale", severity="warning"}) > 0
          unless on (cluster, store) max by (cluster, store) (etcd_dr_schedule_interval_seconds))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Newest verified snapshot of etcd cluster {{ $cluster }} is too old.
          description: >-
            Its data was last known to be current {{ $duration }} ago, and a restore from it would lose all later writes.
            For the cause and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When the newest verified snapshot has been older than 3 schedule intervals for 15 minutes
      - alert: EtcdDRSnapshotStaleCritical
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) > 0)
          > on (cluster, store) 2 * {{ $settings.staleIntervals }} * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
        # After an outage of the operator, allow time for the first snapshot to finish.
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Newest verified snapshot of etcd cluster {{ $cluster }} is critically old.
          description: >-
            Its data was last known to be current {{ $duration }} ago, and a restore from it would lose all later writes.
            For the cause and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When snapshots are scheduled, but there has been no verified snapshot for 30 minutes
      - alert: EtcdDRSnapshotNeverSucceeded
        expr: >-
          max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) == 0
          and on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
        for: {{ $settings.firstSnapshotMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $cluster }} has no verified snapshot.
          description: >-
            Snapshots are scheduled, but store {{ $store }} has nothing to restore. For the next step, run
            {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When two consecutive snapshot runs have failed
      - alert: EtcdDRSnapshotFailing
        expr: max by (cluster, store) (etcd_dr_snapshot_failures_in_a_row) >= 2
        labels: {severity: warning}
        annotations:
          summary: Snapshots of etcd cluster {{ $cluster }} are failing.
          description: >-
            The last {{ $value }} runs failed. The snapshot.failed events in the operator log have the causes. To see
            how much data is at risk, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When the store has at least two snapshots, but fewer than two are verified
      - alert: EtcdDRTooFewRestorePoints
        # A new store has few snapshots, which is normal. Alert only if enough snapshots exist but are not verified.
        expr: >-
          max by (cluster, store) (etcd_dr_restorable_points) < {{ $settings.minRestorePoints }}
          and on (cluster, store)
          sum by (cluster, store) (max by (cluster, store, level) (etcd_dr_snapshots)) >= {{ $settings.minRestorePoints }}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $cluster }} has too few verified snapshots.
          description: >-
            Store {{ $store }} has {{ $value }}, and the minimum is {{ $settings.minRestorePoints }}. To see whether you
            could recover, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When a stored object differs from the uploaded data or from the members' data, or a record cannot be parsed
      - alert: EtcdDRStoredObjectDamaged
        expr: max by (cluster, store) (etcd_dr_catalog_corrupt_objects) > 0
        labels: {severity: critical}
        annotations:
          summary: Stored snapshot of etcd cluster {{ $cluster }} is damaged.
          description: >-
            Store {{ $store }} contains objects that cannot be parsed, or that do not match the uploaded data or the
            members' data ({{ $value }} in total). To see whether you could recover, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When a snapshot taken after signing was enabled has had no trusted signature for 5 minutes
      - alert: EtcdDRSnapshotUnsigned
        # Ignore snapshots from before signing was enabled. An invalid signature is reported as a critical finding.
        expr: sum by (cluster, store) (max by (cluster, store, reason) (etcd_dr_snapshots_unsigned{reason=~"missing|untrusted"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New snapshots of etcd cluster {{ $cluster }} have no trusted signature.
          description: >-
            Store {{ $store }} is affected ({{ $value }} in total). Either the process that took the snapshots has no
            trusted signing key, or another party has write access to the store. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/signatures
      # When a snapshot that is listed in a signed record is missing, and its deletion was not recorded
      - alert: EtcdDRSnapshotVanished
        expr: max by (cluster, store) (etcd_dr_snapshots_vanished) > 0
        labels: {severity: critical}
        annotations:
          summary: Snapshots of etcd cluster {{ $cluster }} are missing from the store.
          description: >-
            Signed records in store {{ $store }} list these snapshots ({{ $value }} in total), and etcd-dr has no record
            of deleting them. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/signatures
      # When the data in the newest snapshot differs from the data on the live members
      - alert: EtcdDRHashMismatch
        expr: min by (cluster, store) (etcd_dr_hashkv_match) == 0
        labels: {severity: critical}
        annotations:
          summary: Newest snapshot of etcd cluster {{ $cluster }} does not match the live members.
          description: >-
            The snapshot and a member have different HashKV values at the same revision and compact revision. For the
            next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/divergence
      # When the number of live keys differs from the weekly average by more than 50%
      - alert: EtcdDRSnapshotSizeAnomaly
        # This is often the first sign of data loss. The hourly subquery preserves the history when a new pod starts new
        # series. Small clusters are excluded because their key counts fluctuate widely.
        expr: >-
          abs(max by (cluster, store) (etcd_dr_live_keys)
          / (avg_over_time(max by (cluster, store) (etcd_dr_live_keys)[7d:1h]) > {{ $settings.sizeAnomalyMinKeys }}) - 1)
          > {{ $settings.sizeAnomalyRatio }}
          and on (cluster, store)
          count_over_time(max by (cluster, store) (etcd_dr_live_keys)[7d:1h]) >= 24
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Newest snapshot of etcd cluster {{ $cluster }} has an unusual number of keys.
          description: >-
            The number of live keys differs from the weekly average by {{ $percent }}. To check for a mass deletion, run
            {{ $status }}. The runbook covers other causes.
          runbook_command: etcd-dr docs runbooks/contents
      # When a large share of all keys has been deleted ([mass-deletion detection](how-to/detect-mass-deletion.md))
      - alert: EtcdDRMassDeletion
        expr: max by (cluster, store) (etcd_dr_mass_deletion) == 1
        labels: {severity: critical}
        annotations:
          summary: Mass deletion of keys detected in etcd cluster {{ $cluster }}.
          description: >-
            The last good snapshot is pinned, and a new snapshot of the remaining data was taken. Do not roll back the
            cluster until you have read the runbook. To see what was deleted and how to restore it, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/mass-deletion
      # When configured control-plane files are missing from the newest snapshot
      - alert: EtcdDRCompanionsMissing
        expr: max by (cluster, store) (etcd_dr_recoverable_reason{code="companions.missing"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Newest snapshot of etcd cluster {{ $cluster }} is missing control-plane files.
          description: >-
            A recovery needs the configured certificates, manifests and encryption configuration in addition to the
            database. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When the newest snapshot has been [insufficient for reprovisioning](concepts/recovery-readiness.md#loss-of-all-machines) for
      # 30 minutes
      - alert: EtcdDRNotRebuildable
        # Other alerts cover a cluster that has no snapshot to restore.
        expr: >-
          min by (cluster, store) (etcd_dr_rebuildable{answer="no"}) == 1
          unless on (cluster, store) max by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Backup of etcd cluster {{ $cluster }} does not survive the loss of all machines.
          description: >-
            The newest snapshot lacks files that a new control plane needs, such as the CA keys or the encryption
            configuration, or the files do not match its data. For the cause and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When the [readiness verdict](concepts/recovery-readiness.md#results) has been "no" for 30 minutes, and no snapshots are
      # scheduled
      - alert: EtcdDRNotRecoverable
        # EtcdDRSnapshotNeverSucceeded covers clusters that have a schedule.
        expr: >-
          min by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1
          unless on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
        for: {{ $settings.firstSnapshotMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $cluster }} is not currently recoverable.
          description: >-
            Store {{ $store }} has no verified snapshot. For the cause and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/snapshots
      # When at least one replica has been unable to read the store for 15 minutes
      - alert: EtcdDRStoreUnreachable
        # Use the worst replica, because it may be the one that has to upload snapshots.
        expr: min by (cluster, store) (etcd_dr_store_probe_success) == 0
        for: {{ $settings.storeWarningMinutes }}m
        labels: {severity: warning}
        annotations:
          summary: Snapshot store {{ $store }} of etcd cluster {{ $cluster }} is unreachable.
          description: >-
            At least one etcd-dr replica cannot upload or verify snapshots in this store. For the cause and the next
            step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/store
      # When no replica has been able to read the store for two hours
      - alert: EtcdDRStoreUnreachableCritical
        # Use the best replica, so the alert fires only if no replica can read the store.
        expr: max by (cluster, store) (etcd_dr_store_probe_success) == 0
        for: {{ $settings.storeCriticalMinutes }}m
        labels: {severity: critical}
        annotations:
          summary: Snapshot store {{ $store }} of etcd cluster {{ $cluster }} is unreachable from all replicas.
          description: >-
            Unless the cluster has a working copy, new snapshots cannot be uploaded, and existing snapshots cannot be
            downloaded for a recovery. For the cause and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/store
      # When an object lock has blocked deletions for a day
      - alert: EtcdDRRetentionBlocked
        expr: sum by (cluster, store) (increase(etcd_dr_retention_total{result="refused"}[1d])) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: Expired snapshots of etcd cluster {{ $cluster }} cannot be deleted from store {{ $store }}.
          description: >-
            An object lock lasts longer than the retention policy, so storage usage is growing. To check that backups
            are still current, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/store
      # When a store has been more than 30 minutes behind another store of the same cluster for 10 minutes
      - alert: EtcdDRCopyLagging
        # Use the best replica, because a standby replica learns about a finished copy later than the leader.
        expr: min by (cluster, store) (etcd_dr_copy_lag_seconds) > 1800
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $store }} lacks recent backups of etcd cluster {{ $cluster }}.
          description: >-
            This store is {{ $duration }} behind the others. A recovery from it alone would lose more data than usual.
            For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/copies
      # When one of a cluster's stores has been unreadable or has failed to receive backups for 30 minutes
      - alert: EtcdDRCopyFailing
        # Use the worst replica, because only the leader writes. An unusable main store has its own alerts.
        expr: >-
          max by (cluster, store) (etcd_dr_copy_failing) == 1
          unless on (cluster, store) min by (cluster, store) (etcd_dr_store_probe_success) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Backups of etcd cluster {{ $cluster }} cannot be copied to store {{ $store }}.
          description: >-
            The operator cannot read this store, or cannot write to it. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/copies
      # When a damaged object in one of a cluster's stores has not been repaired for 30 minutes
      - alert: EtcdDRCopyDamaged
        expr: max by (cluster, store) (etcd_dr_copy_damaged_objects) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $store }} has damaged backups of etcd cluster {{ $cluster }}.
          description: >-
            The objects ({{ $value }} in total) could not be repaired from another store. For the next step, run
            {{ $status }}.
          runbook_command: etcd-dr docs runbooks/copies
  - name: etcd-dr.changes
    rules:
      # When `change_log.enabled` is set, but no replica has recorded changes for 5 minutes
      - alert: EtcdDRChangesStopped
        expr: >-
          (max by (cluster, store) (etcd_dr_changes_recording) == 0
          or max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds) == 0)
          and on (cluster, store) max by (cluster, store) (etcd_dr_changes_enabled) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Changes to etcd cluster {{ $cluster }} are not being recorded.
          description: >-
            No replica is writing the change log to store {{ $store }}. A restore would lose the writes since the last
            snapshot. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/changes
      # When the change log has lagged for 2 minutes by more than six upload intervals (at least three minutes)
      - alert: EtcdDRChangesBehind
        # Use the newest position that any replica reports. EtcdDRChangesStopped fires if no replica is recording.
        expr: >-
          (time() - (max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds) > 0)
          > on (cluster, store) max by (cluster, store) (etcd_dr_changes_behind_limit_seconds))
          and on (cluster, store) max by (cluster, store) (etcd_dr_changes_recording) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Change log of etcd cluster {{ $cluster }} is lagging.
          description: >-
            The change log in store {{ $store }} is {{ $duration }} behind. Newer changes are either buffered on the
            operator's disk or not recorded. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/changes
      # When a gap in the change log ended within the last hour
      - alert: EtcdDRChangesGap
        # A gap can be measured only after it has ended. No action can close it, so the alert resolves after an hour.
        expr: >-
          max by (cluster, store) (etcd_dr_changes_gap_seconds)
          and on (cluster, store)
          time() - max by (cluster, store) (etcd_dr_changes_gap_ended_timestamp_seconds) < 3600
        labels: {severity: warning}
        annotations:
          summary: Change log of etcd cluster {{ $cluster }} has a gap.
          description: >-
            For a period of {{ $duration }}, snapshots are the only restore points. For details, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/changes
      # When the change log differs from the newest snapshot that it was compared with
      - alert: EtcdDRChangesDisagree
        expr: min by (cluster, store) (etcd_dr_changes_agree) == 0
        labels: {severity: warning}
        annotations:
          summary: Change log of etcd cluster {{ $cluster }} does not match the newest snapshot.
          description: >-
            The affected part of the change log in store {{ $store }} will not be used for recovery. The snapshot's
            verification results are not affected. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/changes
  - name: etcd-dr.members
    rules:
      # When no replica has been able to confirm quorum for a minute
      - alert: EtcdDRQuorumLost
        # The alert is suppressed if any replica confirms quorum.
        expr: >-
          max by (cluster) (etcd_dr_quorum_verdict{verdict=~"lost-may-return|cannot-tell"}) == 1
          unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict=~"held|held-without-tolerance"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $cluster }} has lost quorum or is unreachable.
          description: >-
            Without quorum, writes and linearizable reads fail. Do not delete any data or remove any member. Run
            {{ $restore }}. It checks the members, offers the least destructive recovery method first, and changes
            nothing until you confirm.
          runbook_command: etcd-dr docs runbooks/quorum
      # When the cluster has been one member failure away from losing quorum for 10 minutes
      - alert: EtcdDRNoFaultTolerance
        expr: >-
          max by (cluster) (etcd_dr_quorum_verdict{verdict="held-without-tolerance"}) == 1
          unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict="held"}) == 1
          and on (cluster) max by (cluster) (etcd_dr_voters) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $cluster }} cannot tolerate another member failure.
          description: >-
            A member is down or lagging. Repair or replace it before you make any other change. To find the cause, run
            {{ $doctor }}.
          runbook_command: etcd-dr docs runbooks/quorum
      # When a member has not responded, or has denied access, for 10 minutes
      - alert: EtcdDRMemberDown
        expr: max by (cluster, member) (etcd_dr_member_up) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of etcd cluster {{ $cluster }} is not responding or denies access.
          description: >-
            The member is down, was never started, is unreachable from etcd-dr, or rejects etcd-dr's credentials or
            certificate. To find the cause, run {{ $doctor }}.
          runbook_command: etcd-dr docs runbooks/members
      # When a learner has not been promoted for 15 minutes ([thresholds](health-thresholds.md))
      - alert: EtcdDRLearnerStuck
        expr: max by (cluster, member) (etcd_dr_finding{code="member.learner_stuck"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Learner {{ $member }} of etcd cluster {{ $cluster }} has not been promoted.
          description: >-
            Learners do not vote, so this member adds no fault tolerance. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/members
      # When a member is more than 10,000 revisions behind
      - alert: EtcdDRRevisionLag
        expr: >-
          max by (cluster) (etcd_dr_member_revision)
          - on (cluster) group_right () max by (cluster, member) (etcd_dr_member_revision)
          > {{ $settings.revisionLag }}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of etcd cluster {{ $cluster }} is lagging.
          description: >-
            The member is {{ $value }} revisions behind the most up-to-date member, so its serializable reads return
            stale data. To find the cause, run {{ $doctor }}.
          runbook_command: etcd-dr docs runbooks/members
      # When two checks have found that members have different data at the same revision
      - alert: EtcdDRMembersDiverged
        expr: max by (cluster) (etcd_dr_finding{code="members.diverged", severity="critical"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Members of etcd cluster {{ $cluster }} have inconsistent data.
          description: >-
            The data differs at the same revision, so read results depend on which member serves the request. For the
            next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/divergence
      # When etcd has raised a NOSPACE or CORRUPT alarm
      - alert: EtcdDRAlarmActive
        expr: max by (cluster, member, type) (etcd_dr_alarm) == 1
        labels: {severity: critical}
        annotations:
          summary: Member {{ $member }} of etcd cluster {{ $cluster }} has an active {{ "{{ $labels.type }}" }} alarm.
          description: >-
            NOSPACE means that the cluster rejects writes. CORRUPT means that a member's data cannot be trusted. Run
            {{ $restore }}. It offers the least destructive recovery method first, and changes nothing until you
            confirm.
          runbook_command: etcd-dr docs runbooks/space
      # When a database uses more than 80% of its quota
      - alert: EtcdDRDatabaseNearQuota
        expr: >-
          max by (cluster, member) (etcd_dr_member_db_size_bytes)
          / on (cluster, member) max by (cluster, member) (etcd_dr_member_db_quota_bytes)
          > {{ $settings.databaseFullRatio }}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $member }} of etcd cluster {{ $cluster }} is approaching its database quota.
          description: >-
            The database uses {{ $percent }} of the quota. At 100%, the entire cluster rejects writes. For the next
            step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/space
      # When a certificate of etcd or etcd-dr expires within 30 days
      - alert: EtcdDRCertificateExpiry
        # The threshold is capped at a quarter of the lifetime, so short-lived certificates do not alert constantly.
        expr: >-
          min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
          < on (cluster, role, source, subject) clamp_max(
          0.25 * min by (cluster, role, source, subject) (etcd_dr_cert_lifetime_seconds),
          {{ $settings.certificateWarningDays }} * 86400)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The {{ "{{ $labels.role }}" }} certificate of etcd cluster {{ $cluster }} expires soon.
          description: >-
            The certificate {{ "{{ $labels.subject }}" }} ({{ "{{ $labels.source }}" }}) expires in {{ $duration }}. For
            the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/certificates
      # When a certificate of etcd or etcd-dr expires within 7 days
      - alert: EtcdDRCertificateExpiryCritical
        expr: >-
          min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
          < on (cluster, role, source, subject) clamp_max(
          0.25 * min by (cluster, role, source, subject) (etcd_dr_cert_lifetime_seconds),
          {{ $settings.certificateCriticalDays }} * 86400)
        labels: {severity: critical}
        annotations:
          summary: The {{ "{{ $labels.role }}" }} certificate of etcd cluster {{ $cluster }} is about to expire.
          description: >-
            The certificate {{ "{{ $labels.subject }}" }} ({{ "{{ $labels.source }}" }}) expires in {{ $duration }}. For
            the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/certificates
      # When a [health rule](findings.md) without a dedicated alert has reported a critical finding for 5 minutes
      - alert: EtcdDRFindingCritical
        # Exclude findings that have a dedicated alert.
        expr: >-
          max by (cluster, code, member) (etcd_dr_finding{severity="critical",
          code!~"quorum[.].*|alarm[.].*|certificate[.].*|snapshot[.].*|members[.]diverged|db[.]near_quota|data[.]mass_deletion|drill[.].*|objective[.].*"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $cluster }} has the critical finding {{ "{{ $labels.code }}" }}{{ "{{ with $labels.member }}" }} on member {{ "{{ . }}" }}{{ "{{ end }}" }}.
          description: >-
            The problem is causing a failure now, or will cause one within days. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/findings
      # When a [health rule](findings.md) without a dedicated alert has reported a warning for 30 minutes
      - alert: EtcdDRFindingWarning
        # Exclude findings that have a dedicated alert, and those that matter only for an etcd upgrade.
        expr: >-
          max by (cluster, code, member) (etcd_dr_finding{severity="warning",
          code!~"quorum[.].*|certificate[.].*|changes[.](stopped|behind|gap|disagrees)|snapshot[.].*|signature[.].*|store[.].*|drill[.].*|member[.](unreachable|learner_stuck|never_started|revision_lag)|members[.](removed|learner)_in_database|etcd[.]downgrade_open|db[.]near_quota|objective[.](rpo|rto)_.*"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $cluster }} has the warning {{ "{{ $labels.code }}" }}{{ "{{ with $labels.member }}" }} on member {{ "{{ . }}" }}{{ "{{ end }}" }}.
          description: >-
            The problem needs attention soon. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/findings
  - name: etcd-dr.drills
    rules:
      # When the last drill failed to restore its snapshot
      - alert: EtcdDRDrillFailed
        expr: min by (cluster, store) (etcd_dr_drill_last_result) == 0
        labels: {severity: critical}
        annotations:
          summary: Restore drill of etcd cluster {{ $cluster }} failed.
          description: >-
            Either the temporary etcd rejected the restored data, or that data did not match the snapshot. To see
            whether you could recover, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/drills
      # When the last successful drill is older than `drill.max_age` (default: two intervals of `drill.cron`, or 8 days
      # if neither is set)
      - alert: EtcdDRDrillStale
        # If no maximum age is configured, use a default, so that drills do not stop unnoticed.
        expr: >-
          time() - (max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) > 0)
          > on (cluster, store) (
          max by (cluster, store) (etcd_dr_drill_max_age_seconds)
          or max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) * 0 + {{ $settings.drillDays }} * 86400)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Restore drill of etcd cluster {{ $cluster }} is overdue.
          description: >-
            The last successful drill was {{ $duration }} ago. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/drills
      # When drills are configured, but no drill has ever passed
      - alert: EtcdDRDrillNever
        expr: >-
          max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) == 0
          and on (cluster, store) max by (cluster, store) (etcd_dr_drill_max_age_seconds) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: No restore drill of etcd cluster {{ $cluster }} has ever passed.
          description: >-
            Drills are configured, but none has restored a snapshot from store {{ $store }} yet. For the next step, run
            {{ $status }}.
          runbook_command: etcd-dr docs runbooks/drills
  - name: etcd-dr.recovery
    rules:
      # When a recovery step has failed, and the recovery has not been resumed or aborted for 5 minutes
      - alert: EtcdDRRecoveryFailed
        # If replicas disagree, use the newest journal entry, which shows whether the recovery was resumed or aborted.
        expr: >-
          time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
          > {{ $settings.recoveryFailedMinutes }} * 60
          and on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state="failed"}) == 1
          unless on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|locked"}) == 1
        labels: {severity: critical}
        annotations:
          summary: Recovery of etcd cluster {{ $cluster }} has a failed step.
          description: >-
            There has been no progress for {{ $duration }}, and the cluster may be only partially recovered. To decide
            whether to resume or abort, run {{ $recoveryStatus }}.
          runbook_command: etcd-dr docs runbooks/recovery
      # When an unfinished recovery has not written to its journal for 30 minutes, or a recovery did not release its
      # lock
      - alert: EtcdDRRecoveryStuck
        # A leftover lock also counts, because it blocks other recoveries.
        expr: >-
          time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
          > {{ $settings.recoveryStuckMinutes }} * 60
          and on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"running|stopped|aborting|locked|damaged"}) == 1
          unless on (cluster, recovery)
          max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|failed"}) == 1
        labels: {severity: critical}
        annotations:
          summary: Recovery of etcd cluster {{ $cluster }} is not making progress.
          description: >-
            The journal has not been written for {{ $duration }}, or the recovery did not release its lock. For the next
            step, run {{ $recoveryStatus }}.
          runbook_command: etcd-dr docs runbooks/recovery
  - name: etcd-dr.objectives
    rules:
      # When the potential data loss has exceeded [`objectives.rpo`](how-to/set-objectives.md) for 15 minutes
      - alert: EtcdDRRPOExceeded
        expr: >-
          min by (cluster, store) (etcd_dr_rpo_seconds)
          > on (cluster, store) max by (cluster, store) (etcd_dr_rpo_objective_seconds)
        # After an outage of the operator, allow time for the first snapshot to finish.
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: RPO of etcd cluster {{ $cluster }} is exceeded.
          description: >-
            The writes of the last {{ $duration }} cannot be restored from store {{ $store }}. For the cause and the
            next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/objectives
      # When the RPO will be exceeded unless you intervene
      - alert: EtcdDRRPOAtRisk
        # Any replica can trigger the alert, because only the replica that takes the snapshots sees them fail.
        expr: max by (cluster, store) (etcd_dr_objective_status{objective="rpo", status=~"at-risk|broken"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: RPO of etcd cluster {{ $cluster }} is at risk.
          description: >-
            The next snapshot is scheduled too late, recent snapshots failed, or no snapshot is verified. For the cause
            and the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/objectives
      # When the RPO has been exceeded for more time than `objectives.rpo_target_ratio` allows
      - alert: EtcdDRRPOBudgetSpent
        expr: max by (cluster, store) (etcd_dr_rpo_budget_left_ratio) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: RPO error budget of etcd cluster {{ $cluster }} is exhausted.
          description: >-
            The recovery point objective was exceeded for more time than objectives.rpo_target_ratio allows. The
            remaining budget is {{ $percent }}. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/objectives
      # When the estimated recovery time is close to or above `objectives.rto`
      - alert: EtcdDRRTOAtRisk
        expr: max by (cluster, store) (etcd_dr_objective_status{objective="rto", status=~"at-risk|broken"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: RTO of etcd cluster {{ $cluster }} is at risk.
          description: >-
            The estimated recovery time is close to or above the objective. The estimate is based on the last successful
            drill and the growth of the database since then. For the next step, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/objectives
  - name: etcd-dr.itself
    rules:
      # When Prometheus has received no metrics from etcd-dr for 15 minutes
      - alert: EtcdDRMetricsAbsent
        # The 15 minutes are split in two, so that a restarted Prometheus has time for its first scrapes.
        expr: absent_over_time(etcd_dr_build_info[10m])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: etcd-dr has disappeared from Prometheus.
          description: >-
            No metrics have arrived for 15 minutes, so no other etcd-dr alert can fire. To check etcd and its backups
            without Prometheus, run {{ $anyStatus }} {{ $where }}.
          runbook_command: etcd-dr docs runbooks/operator
      # When the last health check started more than 10 minutes ago
      - alert: EtcdDRWatchStale
        # Gauges keep their last value, so a hung health check would look healthy. The `for` duration gives a machine
        # that resumes from sleep time to run a new check.
        expr: time() - max by (cluster) (etcd_dr_health_round_timestamp_seconds) > {{ $settings.healthCheckStaleMinutes }} * 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Health checks of etcd cluster {{ $cluster }} have stalled.
          description: >-
            The last check started {{ $duration }} ago, so the reported quorum status is out of date. For the current
            status, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/operator
      # When no replica has been the leader for a cluster for 10 minutes
      - alert: EtcdDRNoLeader
        # In survival mode there is no leader, but snapshots are still taken.
        expr: >-
          max by (cluster) (etcd_dr_leader) == 0
          unless on () max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No etcd-dr replica is the leader for cluster {{ $cluster }}.
          description: >-
            The cluster is still monitored, but no snapshots are being taken or verified. To see how much data is at
            risk, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/replicas
      # When several replicas have been the leader for the same cluster for 15 minutes
      - alert: EtcdDRSeveralLeaders
        expr: sum by (cluster) (etcd_dr_leader) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Multiple etcd-dr replicas are the leader for cluster {{ $cluster }}.
          description: >-
            {{ $value }} replicas duplicate each other's work. They run without leases (config.kubernetes is not set) or
            in different namespaces. To check that backups are still current, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/replicas
      # When the Kubernetes API has been unreachable for 10 minutes
      - alert: EtcdDRSurvivalMode
        expr: max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: etcd-dr cannot reach the Kubernetes API.
          description: >-
            Health checks, metrics and scheduled snapshots continue. Verification, drills and requests made with kubectl
            are paused. To see whether etcd is the cause, run {{ $anyStatus }} {{ $where }}.
          runbook_command: etcd-dr docs runbooks/replicas
      # When retention, verification, a drill or the cleanup of interrupted uploads has failed
      - alert: EtcdDRJobFailing
        # Snapshots, store listings and health checks have dedicated alerts. A replica that is no longer the leader does
        # not retry, so its last failure is ignored.
        expr: >-
          max by (cluster, task) (etcd_dr_job_failing{task!~"snapshot|catalogue|health"}
          and on (cluster, instance) etcd_dr_leader == 1) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The {{ "{{ $labels.task }}" }} task for etcd cluster {{ $cluster }} is failing.
          description: >-
            The {{ "{{ $labels.task }}" }}.failed event in the operator log has the cause and the next step. To see
            whether you could recover, run {{ $status }}.
          runbook_command: etcd-dr docs runbooks/operator
      # When the operator cannot deliver its webhook notifications
      - alert: EtcdDRNotificationsFailing
        expr: sum by (receiver) (increase(etcd_dr_notifications_total{result=~"failed|dropped"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: etcd-dr is failing to send notifications to {{ "{{ $labels.receiver }}" }}.
          description: >-
            The notification.failed events in the operator log have the cause ({{ $value }} in the last 30 minutes). To
            see the problems that you may have missed, run `{{ $inPod }} status`.
          runbook_command: etcd-dr docs runbooks/notifications
