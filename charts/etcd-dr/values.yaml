# Default values for the etcd-dr chart. values.schema.json rejects unknown keys, including keys under `config`.
#
# A line such as `#name: value` shows a default that the templates apply. Remove the `#` to change the value.

image:
  # Registry to prepend if the repository does not include one. global.imageRegistry takes precedence.
  registry: ""
  # Repository of the image that you built from deploy/Dockerfile.
  repository: etcd-dr
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Image digest (sha256:…). Takes precedence over the tag.
  digest: ""
  # Image pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Names of the image pull Secrets, such as [registry].
imagePullSecrets: []

# Overrides the chart name in labels and resource names.
nameOverride: ""
# Overrides the full resource name, which by default combines the release name and the chart name.
fullnameOverride: ""
# Labels to add to all resources.
commonLabels: {}

# Contents of etcd-dr.yaml (see docs/reference/configuration.md). The configuration is stored in a ConfigMap, so it
# refers to secrets only by file path. Keep a copy outside the cluster, because you need it for a recovery. The chart
# sets operator.listen, scratch_dir and status_page.listen. It also derives the lease names from the release name, and
# sets pods.image to the operator's image.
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

# Validate `config` in a Job before each upgrade, and change nothing if it is invalid. Set to false if the Job cannot run,
# for example because the same upgrade creates its image pull Secret. `helm test` runs the Job in either case.
checkBeforeUpgrade: true
# Mount an immutable copy of the configuration, so that old pods keep their configuration after a failed upgrade. If
# false, the pods mount the ConfigMap with the release's full name, which you can edit, as in the plain manifests.
immutableConfig: true

# Back up the kubeadm cluster that the chart is installed in, including the files that reprovisioning needs.
# Applies to the first cluster in config.clusters, which then needs no `etcd` section. The pods run on control-plane
# nodes as UID 0, and can read /etc/kubernetes, including the cluster's CA keys (see
# docs/concepts/security-model.md#access-to-the-control-plane-files).
kubeadm: false
# Additional paths on the node that contain control-plane files, such as /etc/haproxy. Requires `kubeadm`. The operator
# mounts them read-only, and gets the capability DAC_OVERRIDE. Helm adds the paths for Kubespray (/etc/ssl/etcd/ssl)
# and minikube (/var/lib/minikube/certs) automatically. List them here if you render the chart without a cluster, as
# Argo CD does.
kubeadmHostPaths: []

# Client certificate for etcd, mounted at /etc/etcd-dr/pki. Clusters use it automatically unless the values already
# refer to files in that directory. Not needed with `kubeadm`.
etcdCertificates:
  # Name of a Secret with ca.crt, tls.crt and tls.key (alias: existingSecret). Rotated certificates are reloaded.
  secretName: ""
  # kubeadm's certificate directory on the control-plane nodes, such as /etc/kubernetes/pki/etcd, to use instead of a
  # Secret. Only root can read the keys (mode 0600), so the pod then runs as UID 0 with all capabilities dropped.
  hostPath: ""

# Credentials for the stores. Secrets are mounted as files, so rotated credentials are reloaded. To use a cloud identity
# (IRSA, workload identity) instead, leave this empty and set serviceAccount.annotations.
storeCredentials:
  # Name of a Secret with the keys access-key and secret-key (alias: existingSecret), mounted at /etc/etcd-dr/store. It
  # applies to every S3 store that has no Secret of its own. If the Secret has different keys, specify their file paths
  # in config.
  secretName: ""
  # Secret and private CA of each store, by store name, such as {offsite: {secretName: etcd-dr-offsite, ca:
  # {configMapName: company-ca}}}. The Secret is mounted at /etc/etcd-dr/credentials/STORE. Its keys are access-key and
  # secret-key for S3, account-key for Azure, and service-account.json for GCS. To use other keys, such as a SAS token,
  # specify their file paths in config. `ca` takes configMapName or secretName, and key (default: ca.crt).
  stores: {}

# Key for signing snapshots, mounted at /etc/etcd-dr/signing. Signatures distinguish your snapshots from forged ones
# (see docs/how-to/sign-snapshots.md). If nothing is set here, the operator uses the Secret FULLNAME-signing as soon as
# that Secret exists.
signing:
  # Generate a signing key in a Secret that is kept when the release is upgraded or uninstalled. Requires Helm to have
  # access to the cluster. With `helm template` or Argo CD, rendering fails instead of generating a new key each time.
  # The error explains how to create the Secret manually. A generated key is enforced only after you add its public key
  # to config.trust.signers.
  create: false
  # Name of an existing Secret with the key signing.key (alias: existingSecret). Create that file with
  # `etcd-dr config keygen --to etcd-dr.key --operator-key signing.key`.
  secretName: ""
  # Names of nodes that each use a separate signing key, such as [cp1, cp2, cp3]. Separate keys let you revoke a leaked
  # key without replacing the others. The Secret stores each key under the node's name. If empty, all replicas share one
  # key.
  nodes: []

# Talos Linux settings (see docs/getting-started/talos.md). Also set `talos: {}` for the cluster in config.
talos:
  # Create a talos.dev ServiceAccount. Talos then generates a Secret with a talosconfig, which the chart mounts in the
  # pod. The Talos machine configuration must allow the release namespace to request the roles (see deploy/talos).
  serviceAccount: false
  # Talos roles to request. os:etcd:backup allows only taking snapshots. Add os:reader to run `etcd-dr doctor` in the
  # pod.
  roles: ["os:etcd:backup"]

# Additional environment variables, as a map such as {AWS_REGION: eu-central-1} or as a Kubernetes env list (alias:
# extraEnv).
env: null
# Secrets and ConfigMaps to load environment variables from, such as [{secretRef: {name: aws}}].
envFrom: []
# Additional volumes, for example for a directory store.
extraVolumes: []
# Additional volume mounts for the operator container.
extraVolumeMounts: []

# Volume for the temporary copy of the database that is used to verify a snapshot.
scratch:
  # Size limit of the emptyDir. The pod is evicted if it exceeds the limit. Set it to at least the size of the largest
  # database multiplied by config.operator.snapshot_workers. For scheduled drills, add twice the database size plus 200
  # MB. For each cluster with a change log (config.clusters[].change_log), add its max_waiting_bytes (default: 1 GiB)
  # plus 0.5 GiB, to buffer changes while the store is unreachable.
  sizeLimit: 8Gi
  # Set to "Memory" to store the volume in memory instead of on disk. Its contents, including buffered changes, then
  # count toward the memory limit.
  medium: ""

# CRDs for requesting snapshots and drills with kubectl (EtcdSnapshot, EtcdDrill). The CRDs, the RBAC rules and the
# service account token are installed only if `config.kubernetes` is set ({} is enough). Otherwise, the operator does
# not use the Kubernetes API.
crds:
  # Install the CRDs. They are kept when the release is uninstalled, because deleting a CRD deletes all of its objects.
  enabled: true
rbac:
  # Create a Role and a RoleBinding for the operator in the namespace that it watches for requests.
  create: true
  # Create two aggregated ClusterRoles that let users with the view role see requests, and users with the edit role
  # create them.
  aggregate: true

# Additional read permissions for etcd clusters that run in a StatefulSet (config.clusters[].control_plane.platform:
# pods). With rbac.create, the chart creates a Role in each StatefulSet's namespace that covers the StatefulSet, pods,
# PVCs and the resources listed here.
statefulSets:
  # Secrets that the operator may read to get the StatefulSet's certificates and environment variables, such as
  # [apisix/etcd-tls]. A name without a namespace applies to the namespace of every StatefulSet.
  secrets: []
  # ConfigMaps that the operator may read to get the StatefulSet's environment variables. Uses the same format as
  # `secrets`.
  configMaps: []
  # Create a ClusterRole to list PersistentVolumes, so that etcd-dr can warn about volumes that are deleted with their
  # PVCs.
  readVolumes: false

# Recovery of etcd in a StatefulSet through an EtcdRecovery resource. The operator creates a plan and runs it after a
# user approves it (see docs/how-to/recover-with-kubectl.md).
recovery:
  # Install the EtcdRecovery CRD, a volume and the Roles for a recovery, without binding the Roles. Requires
  # `config.kubernetes`.
  enabled: false
  # Bind the recovery Roles to the operator's service account. No pod is restarted. The operator can then read every
  # Secret and PVC in the StatefulSet's namespace and modify any PersistentVolume, so enable this only for the duration
  # of a recovery. Anyone with `edit` in the release namespace can act as the operator and use these permissions without
  # an approval.
  bind: false
  # The RBAC subjects that can create and approve an EtcdRecovery, such as [{kind: Group, name: sre}]. If the list is empty, the
  # permission is aggregated to the `admin` role instead (see rbac.aggregate and docs/concepts/security-model.md#who-can-approve-a-recovery).
  approvers: []
  # Name of a Secret with an age identity (private key) under the key identity.txt. Required only for restoring an
  # encrypted snapshot, not for the other recovery methods. Anyone who can read this Secret can decrypt all snapshots.
  identitySecretName: ""
  # Persistent volume for plans, journals and copies of the members' data. The PVC is kept when the release is
  # uninstalled.
  volume:
    # Size of the PVC. Each retained recovery needs space for a copy of every member's data. A running recovery also
    # needs (number of members + 1) times the database size.
    size: 20Gi
    # Storage class of the PVC. Defaults to the cluster's default storage class.
    storageClassName: ""
    # Access mode of the PVC. ReadWriteOnce allows only one replica. Multiple replicas require ReadWriteMany.
    accessMode: ReadWriteOnce
    # Name of an existing PVC to use instead of creating one.
    existingClaim: ""

# Service account of the pods. Its token is mounted only if `config.kubernetes` is set or a cluster runs in a
# StatefulSet.
serviceAccount:
  # Create the service account. Set to false to use an existing one.
  create: true
  # Name of the service account. Defaults to the full name of the release.
  name: ""
  # Annotations for the service account, such as eks.amazonaws.com/role-arn, azure.workload.identity/client-id or
  # iam.gke.io/gcp-service-account for cloud permissions. For Azure, the chart also adds the required pod label.
  annotations: {}

# Number of replicas. `auto` means two, or one if `config.kubernetes` is not set or the recovery volume is
# ReadWriteOnce. Multiple replicas require leases, which assign each cluster to one replica. Without leases, every
# replica would take every snapshot.
replicas: auto
# Pod anti-affinity between replicas: preferred or required. With required, the second replica stays pending if only one
# node is available.
#podAntiAffinityPreset: preferred
# Update strategy of the Deployment, such as {type: Recreate}. By default, the old pod runs until the new pod is ready,
# unless the two cannot run at the same time (hostNetwork, or a PVC in extraVolumes).
strategy: {}
# PodDisruptionBudget for the operator. Applies only if there are multiple replicas.
podDisruptionBudget:
  # Create a PodDisruptionBudget that allows at most one unavailable replica. A budget blocks the drain of the only node
  # that can run the operator, so `auto` creates it only if two nodes can. If Helm cannot list the nodes, or `affinity`
  # restricts them, `auto` creates it only if `replicas` is a number.
  enabled: auto
# Annotations to add to the pods.
podAnnotations: {}
# Labels to add to the pods.
podLabels: {}
# Priority class of the pods. GKE rejects system-cluster-critical outside kube-system. On GKE, install the chart in
# kube-system, specify your own class, or set "" for no class.
priorityClassName: system-cluster-critical
# Termination grace period of the pods. Must be longer than config.operator.shutdown_grace (25 s), so that a running
# upload can stop cleanly.
terminationGracePeriodSeconds: 30

# Run on nodes with the role control-plane, master, controlplane or etcd (node-role.kubernetes.io/ROLE with any value), and
# tolerate the taints of these roles and CriticalAddonsOnly. This covers kubeadm, Talos, k3s, RKE1, RKE2 and OpenShift.
# With `kubeadm`, the pods always run on nodes with the role control-plane.
onControlPlane: true
# Additional node labels that a node must have to run the pods.
nodeSelector: {}
# Additional tolerations for the pods.
tolerations: []
# Affinity rules for the pods. Replaces `podAntiAffinityPreset`. With onControlPlane, a node must match both this
# affinity and one of the roles.
affinity: {}
# Topology spread constraints. A constraint without a labelSelector applies to the pods of this release.
topologySpreadConstraints: []
# Run as user and group 65532. Set to false on OpenShift, where the restricted-v2 SCC assigns each namespace its own IDs
# and rejects all others.
#setUserAndGroup: true
# Overrides for the default pod security context, which meets the "restricted" Pod Security Standard. Set a field to
# null to remove it. With `kubeadm` on nodes that enforce SELinux, set `seLinuxOptions: {type: spc_t}`.
podSecurityContext: {}
# Overrides for the default container security context. Set a field to null to remove it.
securityContext: {}
# Use the host network. Enable this only if etcd's client port is unreachable from the pod network. GKE's workload
# identity does not apply to pods on the host network.
hostNetwork: false

# Resources of the operator container and the hook pods. For the operator's memory usage, see docs/benchmarks.md#operator.
resources:
  # Resource requests of the container.
  requests: {cpu: 50m, memory: 192Mi, ephemeral-storage: 256Mi}
  # Resource limits of the container. The defaults set every limit that a ResourceQuota can require. Two concurrent
  # snapshots use 1.4 CPUs on average, and throttling delays them. If your namespace allows it, set `cpu: null` to
  # remove the CPU limit. `ephemeral-storage: auto` is the sum of the size limits of the pod's volumes plus 1 GiB.
  # `memory: auto` is 512Mi, or 2Gi with scheduled drills, which run etcd in this pod. If a member uses more than
  # 1.5 GiB, set the limit to its usage plus 512Mi.
  limits: {cpu: "2", memory: auto, ephemeral-storage: auto}

service:
  # Service port for /metrics, /healthz, /readyz and /storez.
  port: 9379
  # IP family policy of the Service. On dual-stack clusters, PreferDualStack assigns an address of each family. By
  # default, the Service uses only the primary family.
  ipFamilyPolicy: ""
  # Annotations to add to the Service.
  annotations: {}

# Status page (see docs/how-to/use-the-status-page.md). The Service exposes the page on a separate port if
# config.status_page is enabled and has token_file or proxy for authentication. Without authentication, the page listens
# only on the pod's loopback address, for use with `kubectl port-forward`.
statusPage:
  # Service port for the status page.
  #port: 9380
  # Name of a Secret with the key `token`, mounted at /etc/etcd-dr/page (alias: existingSecret).
  #secretName: ""
  # Ingress for the status page, at the path config.status_page.base_path.
  #ingress:
    # Create an Ingress. Requires authentication to be configured for the status page.
    #enabled: false
    # Ingress class. Defaults to the cluster's default Ingress class.
    #className: ""
    # Host name of the status page.
    #host: ""
    # Annotations to add to the Ingress.
    #annotations: {}
    # Name of a Secret with the TLS certificate. If empty, the Ingress does not use TLS.
    #tlsSecretName: ""

networkPolicy:
  # Create a NetworkPolicy. Has no effect with hostNetwork.
  enabled: true
  # NetworkPolicyPeers that can access /metrics. If empty, all sources are allowed.
  metricsFrom: []
  # NetworkPolicyPeers that can access the status page port. If empty, all sources are allowed. The page still requires
  # authentication.
  #statusPageFrom: []
  # Egress rules (NetworkPolicyEgressRule). If empty, egress is not restricted, because a store can be at any address.
  # Rules must allow every store, including copies, and the token endpoints of their credentials.
  egress: []

# Prometheus operator resources, all disabled by default. If Helm detects that the cluster lacks the
# monitoring.coreos.com/v1 API, these resources are skipped even if enabled.
metrics:
  # Scrape the metrics through the Service.
  serviceMonitor:
    # Create a ServiceMonitor. Requires the Prometheus operator's CRDs (monitoring.coreos.com/v1).
    enabled: false
    # Namespace of the ServiceMonitor. Defaults to the release namespace.
    namespace: ""
    # Scrape interval.
    interval: 30s
    # Scrape timeout. Must be shorter than the interval.
    scrapeTimeout: 10s
    # Labels to add to the ServiceMonitor. If empty, Helm adds the labels that the cluster's Prometheus selects.
    labels: {}
    # Relabeling rules to apply to targets before scraping.
    relabelings: []
    # Relabeling rules to apply to samples before ingestion.
    metricRelabelings: []
    # Keep the operator's `cluster` label if it conflicts with a target label.
    honorLabels: true
  # Scrape the pods directly. Use either this or the ServiceMonitor.
  podMonitor:
    # Create a PodMonitor. Requires the Prometheus operator's CRDs (monitoring.coreos.com/v1).
    enabled: false
    # Namespace of the PodMonitor. Defaults to the release namespace.
    namespace: ""
    # Scrape interval.
    interval: 30s
    # Scrape timeout. Must be shorter than the interval.
    scrapeTimeout: 10s
    # Labels to add to the PodMonitor. If empty, Helm adds the labels that the cluster's Prometheus selects.
    labels: {}
    # Relabeling rules to apply to targets before scraping.
    relabelings: []
    # Relabeling rules to apply to samples before ingestion.
    metricRelabelings: []
    # Keep the operator's `cluster` label if it conflicts with a target label.
    honorLabels: true
  # Alerting rules. Each alert has the command that shows its runbook (see docs/how-to/set-up-alerts.md).
  prometheusRule:
    # Create a PrometheusRule. Requires the Prometheus operator's CRDs (monitoring.coreos.com/v1).
    enabled: false
    # Namespace of the PrometheusRule. Defaults to the release namespace.
    namespace: ""
    # Labels to add to the PrometheusRule. If empty, Helm adds the labels that the cluster's Prometheus selects.
    labels: {}
    # Labels to add to every alert.
    additionalRuleLabels: {}
    # Alerts to disable, such as {EtcdDRNoFaultTolerance: true}.
    disabled: {}
    # Base URL of your copy of docs/runbooks. If set, each alert also links to <runbookUrl>/<page>.md.
    runbookUrl: ""
    # Maximum age of the newest verified snapshot, in schedule intervals. The alert becomes critical at twice this age.
    staleIntervals: 1.5
    # Minutes without any verified snapshot before an alert fires.
    firstSnapshotMinutes: 30
    # Minimum number of verified snapshots. The alert can fire only if the store has at least this many snapshots in
    # total.
    minRestorePoints: 2
    # Maximum deviation of the newest snapshot's key count from the weekly average, as a fraction.
    #sizeAnomalyRatio: 0.5
    # Minimum average key count for the size anomaly alert. Smaller clusters are ignored.
    sizeAnomalyMinKeys: 1000
    # Minutes that a store can be unreachable before a warning fires.
    storeWarningMinutes: 15
    # Minutes that a store can be unreachable from all replicas before a critical alert fires.
    storeCriticalMinutes: 120
    # Maximum number of revisions that a member can lag behind the most up-to-date member.
    revisionLag: 10000
    # Fraction of etcd's quota that a database can use before a warning fires.
    #databaseFullRatio: 0.8
    # Fire a warning if a certificate expires within this many days.
    certificateWarningDays: 30
    # Fire a critical alert if a certificate expires within this many days.
    certificateCriticalDays: 7
    # Maximum age of the last successful drill, in days. Applies if neither drill.max_age nor drill.cron is set.
    drillDays: 8
    # Minutes before an alert fires for a failed recovery that has not been resumed or aborted.
    recoveryFailedMinutes: 5
    # Minutes without a journal entry before an unfinished recovery is considered stuck. Must be longer than your
    # longest recovery step.
    recoveryStuckMinutes: 30
    # Maximum time since the last health check started, in minutes.
    #healthCheckStaleMinutes: 10

grafana:
  # Grafana dashboards.
  dashboards:
    # Create a ConfigMap for each dashboard, for Grafana's dashboard sidecar to load (see docs/how-to/set-up-alerts.md).
    enabled: false
    # Namespace of the ConfigMaps. Defaults to the release namespace.
    namespace: ""
    # Labels that the sidecar uses to find the ConfigMaps.
    labels: {grafana_dashboard: "1"}
    # Annotations to add to the ConfigMaps, such as {grafana_folder: etcd}.
    annotations: {}
