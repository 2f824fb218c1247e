# Values of the etcd-dr chart. Unknown keys are refused (values.schema.json), also below `config`.

image:
  # Goes before a repository that names none itself; global.imageRegistry wins over it.
  registry: ""
  # Where your registry keeps the image built from deploy/Dockerfile.
  repository: etcd-dr
  # Empty: the chart's appVersion.
  tag: ""
  # sha256:… pins the image; it wins over the tag.
  digest: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Secrets for that registry by their names, such as [registry].
imagePullSecrets: []

# Instead of the chart's name in labels and names.
nameOverride: ""
# Instead of the release's and the chart's name together.
fullnameOverride: ""
# Put on everything.
commonLabels: {}

# The file etcd-dr.yaml, as docs/reference/configuration.md describes it. It becomes a ConfigMap: secrets are named by file only.
# Keep a copy of it outside the cluster: it is half of what a recovery needs. The chart itself sets operator.listen,
# scratch_dir and page.listen, names leases after the release, and gives an etcd in pods its own image as pods.image.
config: {}
#  clusters:
#    - name: prod
#      store: backups
#      etcd:
#        endpoints: [https://10.0.0.1:2379, https://10.0.0.2:2379, https://10.0.0.3:2379]
#        cacert: /etc/etcd-dr/pki/ca.crt
#        cert: /etc/etcd-dr/pki/tls.crt
#        key: /etc/etcd-dr/pki/tls.key
#      schedule: {cron: "@hourly", jitter: 2m}
#      retention: {keep_hourly: 24, keep_daily: 14, keep_weekly: 8}
#  stores:
#    - name: backups
#      prefix: etcd
#      s3: {bucket: company-backups, region: eu-central-1}
#  encryption:
#    recipients: [age1…]

# The client certificate for etcd, mounted at /etc/etcd-dr/pki. Clusters get it where config names no file there.
etcdCertificates:
  # A Secret with ca.crt, tls.crt and tls.key; existingSecret means the same. It is re-read when it rotates.
  secretName: ""
  # kubeadm's directory on the control-plane nodes, such as /etc/kubernetes/pki/etcd, instead of a Secret. Its keys
  # belong to root with mode 0600, so the pod then runs as user 0 (without any capability).
  hostPath: ""

# Credentials of the store, mounted at /etc/etcd-dr/store. Empty: the cloud's own identity (IRSA, workload identity), by
# the service account's annotations.
storeCredentials:
  # A Secret with access-key and secret-key; existingSecret means the same. With other keys, name their files in config.
  secretName: ""

# The key that signs snapshots, so that forged ones are told from yours (docs/security.md#signatures), mounted at
# /etc/etcd-dr/signing. By itself it changes nothing of what is restored: config.trust.signers does, which names its public half.
signing:
  # Make a key, in a Secret that stays when the release is upgraded or removed. Helm must see the cluster: `helm template` and
  # Argo CD do not, and would make another key each time. They are refused, and told how to make the Secret by hand.
  create: false
  # A Secret of your own with signing.key; existingSecret means the same.
  secretName: ""
  # Names of nodes that have a key of their own, each under its name in the Secret, such as [cp1, cp2, cp3]: then one that
  # leaked is taken back alone. Empty: one key for all replicas.
  nodes: []

# Talos Linux (docs/talos.md); in config, `talos: {}` for the cluster.
talos:
  # Make a ServiceAccount of talos.dev, from which Talos makes a Secret with a talosconfig; it is mounted where etcd-dr
  # looks for it. Talos must allow these roles to the namespace of the release (deploy/talos).
  serviceAccount: false
  # os:etcd:backup reads snapshots and can change nothing; with os:reader too, `etcd-dr doctor` works in the pod.
  roles: ["os:etcd:backup"]

# Further environment for the process, such as {AWS_REGION: eu-central-1}, or a list as Kubernetes has it; extraEnv too.
env: []
# The same from whole Secrets and ConfigMaps, such as [{secretRef: {name: aws}}].
envFrom: []
# Further volumes, such as a private CA of the store.
extraVolumes: []
# Where they are mounted.
extraVolumeMounts: []

# Where the scratch copy lies while a snapshot is proven: as large as the largest database.
scratch:
  # Of the emptyDir, beyond which the pod is evicted: the largest database for each of config.operator.snapshot_workers,
  # and where drills are scheduled twice that database and 200 MB more. Where changes are recorded (config.clusters[].changes), they
  # wait here while the store is away: for each such cluster changes.max_waiting_bytes more (1 GiB unless you say otherwise), and half a GiB.
  sizeLimit: 8Gi
  # "Memory" keeps it off the disk, and counts against the memory limit, with all that waits there.
  medium: ""

# EtcdSnapshot and EtcdDrill for requests by kubectl. They, the rights below and the service account's token are there
# only where `config.kubernetes` is ({} is enough); without it the operator asks nothing of the Kubernetes API.
crds:
  # Kept when the release is removed, because removing a definition removes every object of it.
  enabled: true
rbac:
  # A Role in the namespace of the requests.
  create: true
  # Lets those who view or edit a namespace see or make requests there (two aggregated ClusterRoles).
  aggregate: true

# What the operator may read of an etcd in pods (config.clusters[].control_plane.platform: pods), beside its StatefulSet, pods and
# claims. rbac.create makes a Role for that in the namespace of each set.
statefulSets:
  # Secrets with the set's certificates and variables, such as [apisix/etcd-tls]; without a namespace, in that of every set.
  secrets: []
  # Likewise ConfigMaps that its variables come from.
  configMaps: []
  # List the PersistentVolumes of the whole cluster (a ClusterRole), to warn of those that are deleted with their claims.
  readVolumes: false

# EtcdRecovery: the operator plans the recovery of an etcd in pods, and carries out what a person approves (docs/kubernetes.md).
recovery:
  # Its definition, a volume, and the Roles that a recovery needs, bound to nobody. Needs `config.kubernetes`.
  enabled: false
  # Bind these Roles to the operator's account; no pod restarts for it. With them it can read every Secret and claim in the
  # namespace of a set, and change any PersistentVolume: say true for a recovery, and false after it.
  # Anyone with `edit` in the release's namespace can act as the operator and use these permissions without an approval.
  bind: false
  # The RBAC subjects that can create and approve an EtcdRecovery, such as [{kind: Group, name: sre}]. If the list is empty, the
  # permission is aggregated to the `admin` role instead (see rbac.aggregate and docs/security.md#who-can-approve-a-recovery).
  approvers: []
  # A Secret with an age identity as identity.txt, without which the operator restores no encrypted snapshot. Whoever reads it
  # opens all snapshots. The other ways of a recovery need none.
  identitySecretName: ""
  # Where plans, journals and the copies of members' data outlive the pod. The claim stays when the release is removed.
  volume:
    # For each recovery that is kept: a copy of each member's data, and while it runs the database once more for each and one.
    size: 20Gi
    # Empty: the cluster's default class.
    storageClassName: ""
    # With ReadWriteOnce there is one replica; several need ReadWriteMany.
    accessMode: ReadWriteOnce
    # A claim of your own instead.
    existingClaim: ""

# The pod's identity. Its token is mounted only where `config.kubernetes` is, or an etcd in pods.
serviceAccount:
  # false: one that is there already.
  create: true
  # Empty: the name of the release.
  name: ""
  # For rights in the cloud, such as eks.amazonaws.com/role-arn.
  annotations: {}

# auto: two where `config.kubernetes` is, because its leases share the clusters out among them, and else one; one, too,
# where recovery.volume is ReadWriteOnce. More than one without leases is refused: each would take every snapshot.
replicas: auto
# Two replicas on two nodes: preferred, or required (the second then waits where there is one node only).
spread: preferred
# Of the Deployment, such as {type: Recreate}. Empty: the old pod goes on until the new one is ready, except where both
# cannot run at once (hostNetwork, a PersistentVolumeClaim in extraVolumes).
strategy: {}
# Only where there are several replicas.
podDisruptionBudget:
  # At most one of them is away at a time.
  enabled: true
# Put on the pods.
podAnnotations: {}
# Put on the pods.
podLabels: {}
# Goes before ordinary pods when a node is full; empty: none. GKE refuses this class outside kube-system: install there, or
# say "" or a class of your own.
priorityClassName: system-cluster-critical
# Above config.operator.shutdown_grace (25 s), in which a running upload is ended cleanly.
terminationGracePeriodSeconds: 30

# Run on nodes with the role control-plane, master, controlplane or etcd (node-role.kubernetes.io/ROLE with any value), and
# tolerate the taints of these roles and CriticalAddonsOnly. This covers kubeadm, Talos, k3s, RKE1, RKE2 and OpenShift.
onControlPlane: true
# Further labels of the node.
nodeSelector: {}
# Further taints of the node.
tolerations: []
# Replaces `spread`. With onControlPlane, a node must match both this affinity and one of the roles.
affinity: {}
# Further rules of spreading; without a labelSelector they mean this release's pods.
topologySpreadConstraints: []
# User and groups 65532. Say false on OpenShift, whose restricted-v2 gives each namespace its own and refuses all others.
fixedUser: true
# Over the pod's own, which fits Pod Security "restricted"; null leaves a field out.
podSecurityContext: {}
# Likewise for its container.
securityContext: {}
# Only where etcd's client port is not reachable from pods.
hostNetwork: false

# Measured: within 200 MB while a snapshot runs, up to 8 GB and 12 million keys, beside file cache that the limit reclaims (docs/cost.md),
# and some 100 MB more for each further one of config.operator.snapshot_workers (2). Recording changes takes 4 MB for a quiet cluster,
# and up to 100 MB for one to which thousands a second are written. A scheduled drill runs an etcd in this
# pod: add what a member of that cluster takes. The pod of `helm test` has the same, so that it fits where the operator does.
resources:
  # What is kept free for it.
  requests: {cpu: 50m, memory: 192Mi, ephemeral-storage: 256Mi}
  # All that a ResourceQuota can ask for. Two snapshots at once take 1.4 processors on average, and a throttled one is late: where your
  # namespace allows it, `cpu: null` leaves that limit out. ephemeral-storage auto: what the volumes of the pod may hold, and 1 GiB.
  limits: {cpu: "2", memory: 512Mi, ephemeral-storage: auto}

service:
  # The port for /metrics, /healthz, /readyz and /storez.
  port: 9379
  # On dual-stack clusters PreferDualStack gives the Service an address of each family. Empty: one of the first family.
  ipFamilyPolicy: ""
  # Put on the Service.
  annotations: {}

# The status page (docs/status-page.md). It is served on a port of its own once config.page.enabled is true and
# config.page.token_file or config.page.proxy says who may see it; without these it is on the pod's loopback, for
# `kubectl port-forward`.
page:
  # Of the Service.
  port: 9380
  # A Secret with the key `token`, mounted at /etc/etcd-dr/page; existingSecret means the same.
  secretName: ""
  # The page to the outside, below config.page.base_path.
  ingress:
    # Only with somebody asked who they are.
    enabled: false
    # Empty: the cluster's default class.
    className: ""
    # The name under which the page is seen.
    host: ""
    # Put on the Ingress.
    annotations: {}
    # A Secret with the certificate; empty: no TLS here.
    tlsSecretName: ""

networkPolicy:
  # Has no effect with hostNetwork.
  enabled: true
  # Who may read /metrics: a list of NetworkPolicyPeer. Empty: everybody in the cluster.
  metricsFrom: []
  # Who may reach the status page's port. Empty: everybody in the cluster; the page itself asks who comes.
  pageFrom: []
  # Egress rules (NetworkPolicyEgressRule). Empty: egress is not restricted, because the store may be anywhere.
  egress: []

# Disabled by default. Enabled objects are skipped only if Helm knows that the cluster lacks the monitoring.coreos.com/v1 API.
metrics:
  # By the Service.
  serviceMonitor:
    # Needs the Prometheus operator's resources (monitoring.coreos.com/v1).
    enabled: false
    # Empty: the release's.
    namespace: ""
    # Time between two readings.
    interval: 30s
    # Below the interval.
    scrapeTimeout: 10s
    # kube-prometheus-stack selects by `release: <its release>` unless it is told otherwise.
    labels: {}
    # Of targets.
    relabelings: []
    # Of samples.
    metricRelabelings: []
    # The operator's own label `cluster` stays what it is.
    honorLabels: true
  # By the pods, instead of the ServiceMonitor.
  podMonitor:
    # Needs the Prometheus operator's resources (monitoring.coreos.com/v1).
    enabled: false
    # Empty: the release's.
    namespace: ""
    # Time between two readings.
    interval: 30s
    # Below the interval.
    scrapeTimeout: 10s
    # kube-prometheus-stack selects by `release: <its release>` unless it is told otherwise.
    labels: {}
    # Of targets.
    relabelings: []
    # Of samples.
    metricRelabelings: []
    # The operator's own label `cluster` stays what it is.
    honorLabels: true
  # Alerts, each with a runbook (docs/alerts.md).
  prometheusRule:
    # Needs monitoring.coreos.com/v1 too.
    enabled: false
    # Empty: the release's.
    namespace: ""
    # As above.
    labels: {}
    # Put on every alert.
    additionalRuleLabels: {}
    # Names of alerts to leave out, such as {EtcdDRNoFaultTolerance: true}.
    disabled: {}
    # Runbooks are <runbookUrl>/<page>.md
    runbookUrl: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks
    # The newest proven snapshot may be this many intervals of the schedule old; critical at twice that.
    staleIntervals: 1.5
    # A cluster that is new to the store has its first proven snapshot within this time.
    firstSnapshotMinutes: 30
    # Of the snapshots that there are, at least so many are proven.
    minRestorePoints: 2
    # Live keys of the newest snapshot against the average of a week.
    sizeAnomalyShare: 0.5
    # Smaller clusters are left alone.
    sizeAnomalyMinKeys: 1000
    # A store may be out of reach this long.
    storeWarningMinutes: 15
    # The same, critical.
    storeCriticalMinutes: 120
    # A member may be this many revisions behind the newest one.
    revisionLag: 10000
    # Share of etcd's quota that a database may take.
    databaseFullShare: 0.8
    # A certificate ends within so many days.
    certificateWarningDays: 30
    # The same, critical.
    certificateCriticalDays: 7
    # The last good drill may be this old where neither drill.max_age nor drill.cron says so.
    drillDays: 8
    # A step of a recovery failed, and for so long nobody went on or back.
    recoveryFailedMinutes: 5
    # The journal of a recovery that is not over may be silent for so long; longer than your longest step.
    recoveryStuckMinutes: 30
    # The last health round may have begun so long ago.
    watchStaleMinutes: 10

grafana:
  # One ConfigMap for each dashboard, as Grafana's sidecar looks for them.
  dashboards:
    # See docs/dashboards.md.
    enabled: false
    # Empty: the release's.
    namespace: ""
    # What the sidecar selects by.
    labels: {grafana_dashboard: "1"}
    # Such as {grafana_folder: etcd}.
    annotations: {}
