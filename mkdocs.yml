# Configuration of the documentation site. `make docs` builds it with Zensical, the successor of Material for MkDocs.
# The site must work without network access, which tools/check_site.py enforces. Do not set `repo_url`, because the theme
# would request the repository's statistics from GitHub.
site_name: etcd-dr
site_description: Verified backups and guided disaster recovery for etcd

theme:
  font: false # Do not load fonts from another site.
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to light mode}

extra_css: [site.css]

plugins:
  - search
  - redirects:
      # The addresses of removed pages. Add their names to docs/aliases.toml too.
      redirect_maps:
        concepts/recovery-process.md: concepts/recovery-methods.md#how-a-recovery-works
        how-to/check-a-restore.md: how-to/restore-a-cluster.md#check-that-a-restore-can-start
        how-to/clean-up-after-a-recovery.md: how-to/restore-a-cluster.md#clean-up-after-a-recovery
        how-to/clone-a-cluster.md: how-to/restore-to-new-machines.md#clone-a-cluster
        how-to/install-dashboards.md: how-to/set-up-alerts.md#install-the-alerts-and-dashboards
        how-to/migrate-from-talos-backup.md: how-to/import-snapshots.md#migrate-from-talos-backup
        how-to/move-to-another-bucket.md: how-to/copy-to-a-second-store.md#move-to-another-bucket
        how-to/restore-an-external-backup.md: how-to/import-snapshots.md#restore-an-external-backup
        how-to/run-doctor.md: how-to/check-health.md#diagnose-node-problems

markdown_extensions:
  - tables
  - toc:
      permalink: true
      # Create the same anchors as GitHub, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
  - pymdownx.highlight
  - pymdownx.superfences

# List each page in its folder's README.md too, in the same order. `etcd-dr docs` prints its contents from those files.
nav:
  - Home: README.md
  - "etcd is down: what now": outage.md
  - Getting started:
      - getting-started/README.md
      - getting-started/install.md
      - getting-started/kubeadm.md
      - getting-started/systemd.md
      - getting-started/talos.md
      - getting-started/pods.md
  - How-to guides:
      - how-to/README.md
      - Basics:
          - how-to/run-commands.md
      - Recovery:
          - how-to/restore-a-cluster.md
          - how-to/restore-from-a-file.md
          - how-to/restore-from-etcd-backup-restore.md
          - how-to/recover-quorum.md
          - how-to/recover-after-a-power-cut.md
          - how-to/find-old-data.md
          - how-to/change-a-node-address.md
          - how-to/replace-a-member.md
          - how-to/add-a-member.md
          - how-to/restore-to-a-point-in-time.md
          - how-to/restore-objects.md
          - how-to/restore-keys.md
          - how-to/protect-other-clients.md
          - how-to/resume-a-recovery.md
          - how-to/undo-a-restore.md
          - how-to/resolve-environment-differences.md
          - how-to/restore-to-new-machines.md
          - how-to/recover-from-a-lost-key.md
          - how-to/restore-without-etcd-dr.md
      - Recovery on Talos:
          - how-to/recover-talos.md
          - how-to/restore-talos-manually.md
          - how-to/renew-a-talosconfig.md
      - Recovery of etcd in pods:
          - how-to/recover-etcd-in-pods.md
          - how-to/reattach-volumes.md
          - how-to/pause-statefulset-owners.md
          - how-to/recover-with-kubectl.md
      - Disaster preparation:
          - how-to/set-up-node-access.md
          - how-to/run-drills.md
          - how-to/create-a-break-glass-kit.md
      - Backups:
          - how-to/schedule-backups.md
          - how-to/take-a-snapshot.md
          - how-to/download-a-snapshot.md
          - how-to/set-retention.md
          - how-to/record-changes.md
          - how-to/back-up-companion-files.md
          - how-to/use-custom-resources.md
          - how-to/import-snapshots.md
      - Storage:
          - how-to/configure-a-store.md
          - how-to/use-azure-blob-storage.md
          - how-to/use-google-cloud-storage.md
          - how-to/copy-to-a-second-store.md
          - how-to/use-object-lock.md
          - how-to/undelete-snapshots.md
      - Monitoring:
          - how-to/check-health.md
          - how-to/set-up-alerts.md
          - how-to/send-notifications.md
          - how-to/use-the-status-page.md
          - how-to/set-objectives.md
          - how-to/detect-mass-deletion.md
          - how-to/monitor-external-backups.md
          - how-to/create-a-report.md
      - Security:
          - how-to/encrypt-snapshots.md
          - how-to/rotate-the-encryption-key.md
          - how-to/sign-snapshots.md
          - how-to/rotate-the-signing-key.md
      - etcd maintenance:
          - how-to/analyze-database-usage.md
          - how-to/defragment.md
          - how-to/upgrade-etcd.md
          - how-to/roll-back-an-etcd-upgrade.md
      - Deployment:
          - how-to/install-with-helm.md
          - how-to/run-multiple-replicas.md
          - how-to/upgrade-etcd-dr.md
          - how-to/uninstall.md
          - how-to/verify-a-release.md
          - how-to/build-the-image.md
  - Runbooks:
      - runbooks/README.md
      - runbooks/quorum.md
      - runbooks/members.md
      - runbooks/space.md
      - runbooks/divergence.md
      - runbooks/certificates.md
      - runbooks/mass-deletion.md
      - runbooks/contents.md
      - runbooks/snapshots.md
      - runbooks/store.md
      - runbooks/copies.md
      - runbooks/signatures.md
      - runbooks/changes.md
      - runbooks/drills.md
      - runbooks/objectives.md
      - runbooks/recovery.md
      - runbooks/operator.md
      - runbooks/replicas.md
      - runbooks/notifications.md
      - runbooks/findings.md
  - Concepts:
      - concepts/README.md
      - concepts/overview.md
      - concepts/verification-levels.md
      - concepts/recovery-methods.md
      - concepts/recovery-checks.md
      - concepts/workloads.md
      - concepts/histories.md
      - concepts/newer-data.md
      - concepts/machine-replacement.md
      - concepts/hardened-clusters.md
      - concepts/point-in-time-recovery.md
      - concepts/etcd-in-pods.md
      - concepts/security-model.md
      - concepts/retention-rules.md
      - concepts/multiple-stores.md
      - concepts/health-checks.md
      - concepts/recovery-readiness.md
      - concepts/high-availability.md
      - concepts/resource-usage.md
      - concepts/defragmentation.md
      - concepts/upgrade-checks.md
      - concepts/glossary.md
  - Reference:
      - reference/README.md
      - Interfaces:
          - reference/cli.md
          - reference/configuration.md
          - reference/exit-statuses.md
          - reference/json-output.md
          - reference/status-api.md
          - reference/webhook-payload.md
          - reference/permissions.md
          - reference/renamed.md
      - Monitoring:
          - reference/alerts.md
          - reference/metrics.md
          - reference/findings.md
          - reference/readiness-reasons.md
          - reference/health-thresholds.md
      - Platforms:
          - reference/installer-support.md
          - reference/store-support.md
          - reference/talos-support.md
          - reference/pod-support.md
          - reference/external-backups.md
          - reference/etcd-releases.md
      - Formats and performance:
          - stored-format.md
          - reference/stored-records.md
          - benchmarks.md
  - Development:
      - development/README.md
      - architecture.md
      - development/add-a-feature.md
      - development/add-a-platform.md
      - development/internals.md
      - decisions.md
      - development/releasing.md
