# Generated from etcd_dr/renamed.py and values.yaml by `python -m tools.chart_files`. Do not edit.
values:
- section: ''
  former: fixedUser
  current: setUserAndGroup
  default: true
- section: ''
  former: page
  current: statusPage
  default:
    port: 9380
    secretName: ''
    ingress:
      enabled: false
      className: ''
      host: ''
      annotations: {}
      tlsSecretName: ''
- section: ''
  former: spread
  current: podAntiAffinityPreset
  default: preferred
- section: metrics.prometheusRule
  former: databaseFullShare
  current: databaseFullRatio
  default: 0.8
- section: metrics.prometheusRule
  former: sizeAnomalyShare
  current: sizeAnomalyRatio
  default: 0.5
- section: metrics.prometheusRule
  former: watchStaleMinutes
  current: healthCheckStaleMinutes
  default: 10
- section: networkPolicy
  former: pageFrom
  current: statusPageFrom
  default: []
config:
- section: config
  former: page
  current: status_page
- section: config.clusters
  former: changes
  current: change_log
- section: config.clusters
  former: companions
  current: control_plane_files
- section: config.clusters
  former: tripwire
  current: mass_deletion
- section: config.clusters
  former: upkeep
  current: maintenance
- section: config.clusters
  former: watch
  current: external_backups
- section: config.clusters.change_log
  former: keep
  current: retention
- section: config.clusters.control_plane.pods
  former: job_from_bytes
  current: job_threshold_bytes
- section: config.clusters.control_plane.pods
  former: keeper_image
  current: utility_image
- section: config.clusters.external_backups
  former: newest
  current: limit
- section: config.clusters.mass_deletion
  former: fall_percent
  current: threshold_percent
- section: config.clusters.mass_deletion
  former: hold
  current: alert_duration
- section: config.clusters.objectives
  former: rpo_share
  current: rpo_target_ratio
- section: config.clusters.snapshot
  former: names_in_clear
  current: plaintext_names
- section: config.kubernetes
  former: records
  current: snapshot_history_limit
- section: config.kubernetes.leases
  former: claim_life
  current: claim_ttl
- section: config.notifications
  former: settle
  current: pending_period
- section: config.operator
  former: catalogue_interval
  current: catalog_interval
