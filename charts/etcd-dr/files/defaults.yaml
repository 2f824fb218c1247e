# Generated from values.yaml by `python -m tools.chart_files`. Do not edit.
image:
  registry: ''
  repository: etcd-dr
  tag: ''
  digest: ''
  pullPolicy: IfNotPresent
imagePullSecrets: []
commonLabels: {}
config: {}
kubeadmHostPaths: []
etcdCertificates:
  secretName: ''
  hostPath: ''
storeCredentials:
  secretName: ''
  stores: {}
storeCredentials.stores: {}
signing:
  create: false
  secretName: ''
  nodes: []
signing.nodes: []
talos:
  serviceAccount: false
  roles:
  - os:etcd:backup
talos.roles: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []
scratch:
  sizeLimit: 8Gi
  medium: ''
crds:
  enabled: true
rbac:
  create: true
  aggregate: true
statefulSets:
  secrets: []
  configMaps: []
  readVolumes: false
statefulSets.secrets: []
statefulSets.configMaps: []
recovery:
  enabled: false
  bind: false
  approvers: []
  identitySecretName: ''
  volume:
    size: 20Gi
    storageClassName: ''
    accessMode: ReadWriteOnce
    existingClaim: ''
recovery.approvers: []
recovery.volume:
  size: 20Gi
  storageClassName: ''
  accessMode: ReadWriteOnce
  existingClaim: ''
serviceAccount:
  create: true
  name: ''
  annotations: {}
serviceAccount.annotations: {}
strategy: {}
podDisruptionBudget:
  enabled: auto
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
podSecurityContext: {}
securityContext: {}
service:
  port: 9379
  ipFamilyPolicy: ''
  annotations: {}
service.annotations: {}
statusPage:
  port: 9380
  secretName: ''
  ingress:
    enabled: false
    className: ''
    host: ''
    annotations: {}
    tlsSecretName: ''
statusPage.ingress:
  enabled: false
  className: ''
  host: ''
  annotations: {}
  tlsSecretName: ''
statusPage.ingress.annotations: {}
networkPolicy:
  enabled: true
  metricsFrom: []
  statusPageFrom: []
  egress: []
networkPolicy.metricsFrom: []
networkPolicy.statusPageFrom: []
networkPolicy.egress: []
metrics:
  serviceMonitor:
    enabled: false
    namespace: ''
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    relabelings: []
    metricRelabelings: []
    honorLabels: true
  podMonitor:
    enabled: false
    namespace: ''
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    relabelings: []
    metricRelabelings: []
    honorLabels: true
  prometheusRule:
    enabled: false
    namespace: ''
    labels: {}
    additionalRuleLabels: {}
    disabled: {}
    runbookUrl: ''
    staleIntervals: 1.5
    firstSnapshotMinutes: 30
    minRestorePoints: 2
    sizeAnomalyRatio: 0.5
    sizeAnomalyMinKeys: 1000
    storeWarningMinutes: 15
    storeCriticalMinutes: 120
    revisionLag: 10000
    databaseFullRatio: 0.8
    certificateWarningDays: 30
    certificateCriticalDays: 7
    drillDays: 8
    recoveryFailedMinutes: 5
    recoveryStuckMinutes: 30
    healthCheckStaleMinutes: 10
metrics.serviceMonitor:
  enabled: false
  namespace: ''
  interval: 30s
  scrapeTimeout: 10s
  labels: {}
  relabelings: []
  metricRelabelings: []
  honorLabels: true
metrics.serviceMonitor.labels: {}
metrics.serviceMonitor.relabelings: []
metrics.serviceMonitor.metricRelabelings: []
metrics.podMonitor:
  enabled: false
  namespace: ''
  interval: 30s
  scrapeTimeout: 10s
  labels: {}
  relabelings: []
  metricRelabelings: []
  honorLabels: true
metrics.podMonitor.labels: {}
metrics.podMonitor.relabelings: []
metrics.podMonitor.metricRelabelings: []
metrics.prometheusRule:
  enabled: false
  namespace: ''
  labels: {}
  additionalRuleLabels: {}
  disabled: {}
  runbookUrl: ''
  staleIntervals: 1.5
  firstSnapshotMinutes: 30
  minRestorePoints: 2
  sizeAnomalyRatio: 0.5
  sizeAnomalyMinKeys: 1000
  storeWarningMinutes: 15
  storeCriticalMinutes: 120
  revisionLag: 10000
  databaseFullRatio: 0.8
  certificateWarningDays: 30
  certificateCriticalDays: 7
  drillDays: 8
  recoveryFailedMinutes: 5
  recoveryStuckMinutes: 30
  healthCheckStaleMinutes: 10
metrics.prometheusRule.labels: {}
metrics.prometheusRule.additionalRuleLabels: {}
metrics.prometheusRule.disabled: {}
grafana:
  dashboards:
    enabled: false
    namespace: ''
    labels:
      grafana_dashboard: '1'
    annotations: {}
grafana.dashboards:
  enabled: false
  namespace: ''
  labels:
    grafana_dashboard: '1'
  annotations: {}
grafana.dashboards.labels: {}
grafana.dashboards.annotations: {}
