# Generated from deploy/examples/kubeadm.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks --set immutableConfig=false -n kube-system -f VALUES
---
# Source: etcd-dr/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
---
# Source: etcd-dr/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
# Pods that need the token request it in their own spec.
automountServiceAccountToken: false
---
# Source: etcd-dr/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
data:
  etcd-dr.yaml: |
    clusters:
    - etcd:
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        endpoints:
        - https://10.0.0.1:2379
        - https://10.0.0.2:2379
        - https://10.0.0.3:2379
        key: /etc/etcd-dr/pki/tls.key
      name: prod
      retention:
        keep_daily: 14
        keep_hourly: 24
        keep_last: 8
        keep_weekly: 8
      schedule:
        cron: '*/30 * * * *'
        jitter: 1m
      store: backups
    encryption:
      recipients:
      - age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2
    kubernetes: {}
    stores:
    - name: backups
      prefix: etcd
      s3:
        access_key_file: /etc/etcd-dr/store/access-key
        bucket: company-backups
        region: eu-central-1
        secret_key_file: /etc/etcd-dr/store/secret-key
---
# Source: etcd-dr/templates/crds.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: etcd-dr-0.1.0
  name: etcddrills.etcd-dr.io
spec:
  group: etcd-dr.io
  names:
    categories:
    - etcd-dr
    kind: EtcdDrill
    listKind: EtcdDrillList
    plural: etcddrills
    shortNames:
    - edrill
    singular: etcddrill
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.result
      name: Result
      type: string
    - jsonPath: .status.rto
      name: RTO
      type: string
    - jsonPath: .status.snapshotID
      name: Snapshot
      type: string
    - jsonPath: .status.error.code
      name: Reason
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: EtcdDrill requests a drill, which restores a snapshot into a
          temporary etcd and checks the result.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The requested drill. Immutable.
            properties:
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              snapshot:
                description: The snapshot to restore. Specify a snapshot ID or ID
                  prefix, `latest-verified`, or `fresh` to take a new snapshot. Defaults
                  to the newest verified snapshot if the operator can decrypt it,
                  and to a new snapshot otherwise.
                maxLength: 40
                minLength: 4
                pattern: ^[0-9a-zA-Z-]+$
                type: string
              ttlSecondsAfterFinished:
                description: Seconds to keep this object after the drill finishes.
                  The result remains in the store.
                format: int64
                maximum: 31536000
                minimum: 0
                type: integer
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: spec is immutable; create a new EtcdDrill instead
              rule: self == oldSelf
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: 'No operator has accepted this request yet. An operator watches
                  only one namespace, by default its own. If this request is in another
                  namespace, create it again in the operator''s namespace. To find
                  that namespace, run: kubectl get deployments -A -l app.kubernetes.io/name=etcd-dr'
                reason: WaitingForOperator
                status: Unknown
                type: Accepted
              phase: Pending
            description: The status of the drill. Set by the operator.
            properties:
              checks:
                items:
                  properties:
                    detail:
                      type: string
                    name:
                      type: string
                    result:
                      enum:
                      - passed
                      - failed
                      - inconclusive
                      type: string
                  required:
                  - name
                  - result
                  type: object
                maxItems: 32
                type: array
              claimedBy:
                description: The operator process that handles this request.
                type: string
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      maxLength: 1024
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      maxLength: 316
                      type: string
                  required:
                  - type
                  - status
                  - lastTransitionTime
                  - reason
                  - message
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              error:
                properties:
                  code:
                    description: The error code. See docs/reference/exit-statuses.md.
                    type: string
                  message:
                    type: string
                  nextStep:
                    type: string
                type: object
              finishedAt:
                format: date-time
                type: string
              objectiveSeconds:
                type: number
              observedGeneration:
                format: int64
                type: integer
              phase:
                enum:
                - Pending
                - Running
                - Completed
                - Failed
                - Refused
                type: string
              result:
                enum:
                - passed
                - failed
                - inconclusive
                type: string
              rto:
                description: The measured recovery time in human-readable form.
                type: string
              rtoSeconds:
                description: The measured recovery time. Omitted if the drill did
                  not run every recovery phase.
                type: number
              snapshotID:
                description: The ID of the restored snapshot. For details, run `etcd-dr
                  snapshot show ID`.
                type: string
              startedAt:
                format: date-time
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
# Source: etcd-dr/templates/crds.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: etcd-dr-0.1.0
  name: etcdsnapshots.etcd-dr.io
spec:
  group: etcd-dr.io
  names:
    categories:
    - etcd-dr
    kind: EtcdSnapshot
    listKind: EtcdSnapshotList
    plural: etcdsnapshots
    shortNames:
    - esnap
    singular: etcdsnapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.revision
      name: Revision
      type: integer
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .status.proven
      name: Verified
      type: string
    - jsonPath: .status.store
      name: Store
      type: string
    - jsonPath: .status.takenAt
      name: Taken
      type: date
    - jsonPath: .status.caution
      name: Warning
      type: string
    - jsonPath: .status.snapshotID
      name: Snapshot
      priority: 1
      type: string
    - jsonPath: .status.error.code
      name: Reason
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: EtcdSnapshot requests an on-demand snapshot and reports the result.
          An EtcdSnapshot with the label etcd-dr.io/record is not a request. It describes
          an existing snapshot, as of the last time the operator read the store. Deleting
          an EtcdSnapshot does not delete anything from the store.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The requested snapshot. Immutable.
            properties:
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              note:
                description: The reason for the snapshot. Stored in the snapshot's
                  manifest as the label `note`.
                maxLength: 200
                type: string
              pin:
                default: false
                description: Protect the snapshot from deletion by retention until
                  you unpin it with `etcd-dr snapshot unpin`.
                type: boolean
              ttlSecondsAfterFinished:
                description: Seconds to keep this object after the request finishes.
                  The snapshot remains in the store.
                format: int64
                maximum: 31536000
                minimum: 0
                type: integer
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: spec is immutable; create a new EtcdSnapshot instead
              rule: self == oldSelf
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: 'No operator has accepted this request yet. An operator watches
                  only one namespace, by default its own. If this request is in another
                  namespace, create it again in the operator''s namespace. To find
                  that namespace, run: kubectl get deployments -A -l app.kubernetes.io/name=etcd-dr'
                reason: WaitingForOperator
                status: Unknown
                type: Accepted
              phase: Pending
            description: The status of the snapshot. Set by the operator.
            properties:
              caution:
                description: The reason why you probably should not restore this snapshot,
                  or `none`. `emptied-cluster` means that the snapshot was taken after
                  the cluster had lost its data. `before-recovery` marks the safety
                  snapshot of a recovery, and `clone` a snapshot from a copy of the
                  cluster on other machines.
                type: string
              claimedBy:
                description: The operator process that handles this request.
                type: string
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      maxLength: 1024
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      maxLength: 316
                      type: string
                  required:
                  - type
                  - status
                  - lastTransitionTime
                  - reason
                  - message
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              error:
                properties:
                  code:
                    description: The error code. See docs/reference/exit-statuses.md.
                    type: string
                  message:
                    type: string
                  nextStep:
                    type: string
                type: object
              finishedAt:
                format: date-time
                type: string
              observedGeneration:
                format: int64
                type: integer
              phase:
                enum:
                - Pending
                - Running
                - Completed
                - Failed
                - Refused
                type: string
              pinned:
                type: boolean
              proofs:
                items:
                  properties:
                    at:
                      format: date-time
                      type: string
                    detail:
                      type: string
                    level:
                      type: string
                    result:
                      type: string
                  required:
                  - level
                  - result
                  type: object
                maxItems: 16
                type: array
              proven:
                description: The highest verification level that the snapshot has
                  passed, or `no`, `damaged` or `unsigned`.
                type: string
              revision:
                description: The etcd revision of the snapshot file.
                format: int64
                type: integer
              size:
                description: The size of the uncompressed database in human-readable
                  form.
                type: string
              sizeBytes:
                description: The size of the uncompressed database.
                format: int64
                type: integer
              snapshotID:
                description: The ID of the snapshot in the store. For details, run
                  `etcd-dr snapshot show ID`.
                type: string
              startedAt:
                format: date-time
                type: string
              store:
                type: string
              storedBytes:
                description: The size of the snapshot in the store.
                format: int64
                type: integer
              takenAt:
                format: date-time
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
# Source: etcd-dr/templates/rbac.yaml
# Aggregated to the built-in user-facing roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kube-system-etcd-dr-edit
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots, etcddrills]
    verbs: ["create","delete"]
---
# Source: etcd-dr/templates/rbac.yaml
# Aggregated to the built-in user-facing roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kube-system-etcd-dr-view
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots, etcddrills]
    verbs: ["get","list","watch"]
---
# Source: etcd-dr/templates/rbac.yaml
# Grants access only to requests, records, events and leases in one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  # The operator creates, updates and deletes records, and deletes finished requests when they expire.
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [etcd-dr.io]
    resources: [etcddrills]
    verbs: [get, list, watch, delete]
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots/status, etcddrills/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The operator uses one lease for each protected cluster.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update]
---
# Source: etcd-dr/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-dr
subjects:
  - kind: ServiceAccount
    name: etcd-dr
    namespace: kube-system
---
# Source: etcd-dr/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/component: operator
  # Metrics and the status page must remain available when a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - name: metrics
      port: 9379
      targetPort: metrics
---
# Source: etcd-dr/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 2
  # The old pods run until a new pod is ready, so an invalid configuration or store does not interrupt backups. Without
  # leases, an old and a new pod may both take a scheduled snapshot. Both snapshots are complete.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/instance: etcd-dr
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: etcd-dr
        app.kubernetes.io/version: 0.1.0
        helm.sh/chart: etcd-dr-0.1.0
      annotations:
        # The configuration is read only at startup. This checksum replaces the pods when it changes.
        etcd-dr/config: 8616edd61d98f9104d17e0aecd6654e182d0a6d94135f4742c5076a40552fb56
    spec:
      serviceAccountName: etcd-dr
      # Required for requests, records, events and leases in one namespace. See the permissions in rbac.yaml.
      automountServiceAccountToken: true
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: etcd-dr:0.1.0
          imagePullPolicy: IfNotPresent
          args: [operator]
          # If the operator rejects its configuration, `kubectl describe pod` shows the error.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            # Set as a variable so that commands run with `kubectl exec` also find the configuration.
            - name: ETCD_DR_CONFIG
              value: /etc/etcd-dr/config/etcd-dr.yaml
            # The status page and notifications use this name in `kubectl exec` commands.
            - name: OPERATOR_DEPLOYMENT
              value: kube-system/etcd-dr
            # Listen on both IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "66898128f5613916"
            # `etcd-dr status` uses this name in the command that gives the operator its signing key.
            - name: OPERATOR_SIGNING_SECRET
              value: kube-system/etcd-dr-signing
          ports:
            - {name: metrics, containerPort: 9379}
          # The probes check only the operator. They do not depend on etcd, because restarting the operator cannot fix
          # etcd.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            limits:
              cpu: "2"
              ephemeral-storage: 9280Mi
              memory: 512Mi
            requests:
              cpu: 50m
              ephemeral-storage: 256Mi
              memory: 192Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/etcd-dr/config, readOnly: true}
            - {name: scratch, mountPath: /var/lib/etcd-dr/scratch}
            - {name: tmp, mountPath: /tmp}
            - {name: etcd-certificates, mountPath: /etc/etcd-dr/pki, readOnly: true}
            - {name: store-credentials, mountPath: /etc/etcd-dr/store, readOnly: true}
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: etcd-dr}
              # The running operator starts to sign as soon as this key appears next to its configuration.
              - secret:
                  name: etcd-dr-signing
                  optional: true
                  items: [{key: signing.key, path: signing.key, mode: 0440}]
        - name: scratch
          emptyDir:
            sizeLimit: 8Gi
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: etcd-certificates
          secret: {secretName: etcd-client, defaultMode: 0440}
        - name: store-credentials
          secret: {secretName: etcd-dr-store, defaultMode: 0440}
      tolerations:
        - key: node-role.kubernetes.io/control-plane
          operator: Exists
        - key: node-role.kubernetes.io/master
          operator: Exists
        - key: node-role.kubernetes.io/controlplane
          operator: Exists
        - key: node-role.kubernetes.io/etcd
          operator: Exists
        - key: CriticalAddonsOnly
          operator: Exists
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/master
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/controlplane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/etcd
                operator: Exists
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: operator
                  app.kubernetes.io/instance: etcd-dr
                  app.kubernetes.io/name: etcd-dr
              topologyKey: kubernetes.io/hostname
            weight: 100
---
# Source: etcd-dr/templates/prometheusrule.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: etcd-dr-0.1.0
    release: kube-prometheus-stack
spec:
  groups:
    - name: etcd-dr.snapshots
      rules:
        -
          alert: EtcdDRSnapshotStale
          annotations:
            description: Its data was last known to be current {{ $value | humanizeDuration
              }} ago, and a restore from it would lose all later writes. For the cause and the
              next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status
              --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Newest verified snapshot of etcd cluster {{ $labels.cluster }} is too old.
          expr: time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds)
            > 0) > on (cluster, store) 1.5 * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
            or (time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds)
            > 0) and on (cluster) max by (cluster) (etcd_dr_finding{code="snapshot.stale", severity="warning"})
            > 0 unless on (cluster, store) max by (cluster, store) (etcd_dr_schedule_interval_seconds))
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRSnapshotStaleCritical
          annotations:
            description: Its data was last known to be current {{ $value | humanizeDuration
              }} ago, and a restore from it would lose all later writes. For the cause and the
              next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status
              --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Newest verified snapshot of etcd cluster {{ $labels.cluster }} is critically
              old.
          expr: time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds)
            > 0) > on (cluster, store) 2 * 1.5 * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
          for: 15m
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotNeverSucceeded
          annotations:
            description: Snapshots are scheduled, but store {{ $labels.store }} has nothing
              to restore. For the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: etcd cluster {{ $labels.cluster }} has no verified snapshot.
          expr: max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) == 0 and
            on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
          for: 30m
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotFailing
          annotations:
            description: The last {{ $value }} runs failed. The snapshot.failed events in the
              operator log have the causes. To see how much data is at risk, run `kubectl -n
              kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Snapshots of etcd cluster {{ $labels.cluster }} are failing.
          expr: max by (cluster, store) (etcd_dr_snapshot_failures_in_a_row) >= 2
          labels:
            severity: warning
        -
          alert: EtcdDRTooFewRestorePoints
          annotations:
            description: Store {{ $labels.store }} has {{ $value }}, and the minimum is 2. To
              see whether you could recover, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: etcd cluster {{ $labels.cluster }} has too few verified snapshots.
          expr: max by (cluster, store) (etcd_dr_restorable_points) < 2 and on (cluster, store)
            sum by (cluster, store) (max by (cluster, store, level) (etcd_dr_snapshots)) >=
            2
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRStoredObjectDamaged
          annotations:
            description: Store {{ $labels.store }} contains objects that cannot be parsed, or
              that do not match the uploaded data or the members' data ({{ $value }} in total).
              To see whether you could recover, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Stored snapshot of etcd cluster {{ $labels.cluster }} is damaged.
          expr: max by (cluster, store) (etcd_dr_catalog_corrupt_objects) > 0
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotUnsigned
          annotations:
            description: Store {{ $labels.store }} is affected ({{ $value }} in total). Either
              the process that took the snapshots has no trusted signing key, or another party
              has write access to the store. For the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/signatures
            summary: New snapshots of etcd cluster {{ $labels.cluster }} have no trusted signature.
          expr: sum by (cluster, store) (max by (cluster, store, reason) (etcd_dr_snapshots_unsigned{reason=~"missing|untrusted"}))
            > 0
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRSnapshotVanished
          annotations:
            description: Signed records in store {{ $labels.store }} list these snapshots ({{
              $value }} in total), and etcd-dr has no record of deleting them. For the next
              step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status --cluster
              {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/signatures
            summary: Snapshots of etcd cluster {{ $labels.cluster }} are missing from the store.
          expr: max by (cluster, store) (etcd_dr_snapshots_vanished) > 0
          labels:
            severity: critical
        -
          alert: EtcdDRHashMismatch
          annotations:
            description: The snapshot and a member have different HashKV values at the same
              revision and compact revision. For the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/divergence
            summary: Newest snapshot of etcd cluster {{ $labels.cluster }} does not match the
              live members.
          expr: min by (cluster, store) (etcd_dr_hashkv_match) == 0
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotSizeAnomaly
          annotations:
            description: The number of live keys differs from the weekly average by {{ $value
              | humanizePercentage }}. To check for a mass deletion, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`. The
              runbook covers other causes.
            runbook_command: etcd-dr docs runbooks/contents
            summary: Newest snapshot of etcd cluster {{ $labels.cluster }} has an unusual number
              of keys.
          expr: abs(max by (cluster, store) (etcd_dr_live_keys) / (avg_over_time(max by (cluster,
            store) (etcd_dr_live_keys)[7d:1h]) > 1000) - 1) > 0.5 and on (cluster, store) count_over_time(max
            by (cluster, store) (etcd_dr_live_keys)[7d:1h]) >= 24
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRMassDeletion
          annotations:
            description: The last good snapshot is pinned, and a new snapshot of the remaining
              data was taken. Do not roll back the cluster until you have read the runbook.
              To see what was deleted and how to restore it, run `kubectl -n kube-system exec
              deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/mass-deletion
            summary: Mass deletion of keys detected in etcd cluster {{ $labels.cluster }}.
          expr: max by (cluster, store) (etcd_dr_mass_deletion) == 1
          labels:
            severity: critical
        -
          alert: EtcdDRCompanionsMissing
          annotations:
            description: A recovery needs the configured certificates, manifests and encryption
              configuration in addition to the database. For the next step, run `kubectl -n
              kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Newest snapshot of etcd cluster {{ $labels.cluster }} is missing control-plane
              files.
          expr: max by (cluster, store) (etcd_dr_recoverable_reason{code="companions.missing"})
            > 0
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRNotRebuildable
          annotations:
            description: The newest snapshot lacks files that a new control plane needs, such
              as the CA keys or the encryption configuration, or the files do not match its
              data. For the cause and the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: Backup of etcd cluster {{ $labels.cluster }} does not survive the loss
              of all machines.
          expr: min by (cluster, store) (etcd_dr_rebuildable{answer="no"}) == 1 unless on (cluster,
            store) max by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRNotRecoverable
          annotations:
            description: Store {{ $labels.store }} has no verified snapshot. For the cause and
              the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/snapshots
            summary: etcd cluster {{ $labels.cluster }} is not currently recoverable.
          expr: min by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1 unless on (cluster,
            store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
          for: 30m
          labels:
            severity: critical
        -
          alert: EtcdDRStoreUnreachable
          annotations:
            description: At least one etcd-dr replica cannot upload or verify snapshots in this
              store. For the cause and the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/store
            summary: Snapshot store {{ $labels.store }} of etcd cluster {{ $labels.cluster }}
              is unreachable.
          expr: min by (cluster, store) (etcd_dr_store_probe_success) == 0
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRStoreUnreachableCritical
          annotations:
            description: Unless the cluster has a working copy, new snapshots cannot be uploaded,
              and existing snapshots cannot be downloaded for a recovery. For the cause and
              the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/store
            summary: Snapshot store {{ $labels.store }} of etcd cluster {{ $labels.cluster }}
              is unreachable from all replicas.
          expr: max by (cluster, store) (etcd_dr_store_probe_success) == 0
          for: 120m
          labels:
            severity: critical
        -
          alert: EtcdDRRetentionBlocked
          annotations:
            description: An object lock lasts longer than the retention policy, so storage usage
              is growing. To check that backups are still current, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/store
            summary: Expired snapshots of etcd cluster {{ $labels.cluster }} cannot be deleted
              from store {{ $labels.store }}.
          expr: sum by (cluster, store) (increase(etcd_dr_retention_total{result="refused"}[1d]))
            > 0
          for: 1d
          labels:
            severity: warning
        -
          alert: EtcdDRCopyLagging
          annotations:
            description: This store is {{ $value | humanizeDuration }} behind the others. A
              recovery from it alone would lose more data than usual. For the next step, run
              `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{
              $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/copies
            summary: Store {{ $labels.store }} lacks recent backups of etcd cluster {{ $labels.cluster
              }}.
          expr: min by (cluster, store) (etcd_dr_copy_lag_seconds) > 1800
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRCopyFailing
          annotations:
            description: The operator cannot read this store, or cannot write to it. For the
              next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status
              --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/copies
            summary: Backups of etcd cluster {{ $labels.cluster }} cannot be copied to store
              {{ $labels.store }}.
          expr: max by (cluster, store) (etcd_dr_copy_failing) == 1 unless on (cluster, store)
            min by (cluster, store) (etcd_dr_store_probe_success) == 0
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRCopyDamaged
          annotations:
            description: The objects ({{ $value }} in total) could not be repaired from another
              store. For the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/copies
            summary: Store {{ $labels.store }} has damaged backups of etcd cluster {{ $labels.cluster
              }}.
          expr: max by (cluster, store) (etcd_dr_copy_damaged_objects) > 0
          for: 30m
          labels:
            severity: warning
    - name: etcd-dr.changes
      rules:
        -
          alert: EtcdDRChangesStopped
          annotations:
            description: No replica is writing the change log to store {{ $labels.store }}.
              A restore would lose the writes since the last snapshot. For the next step, run
              `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{
              $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/changes
            summary: Changes to etcd cluster {{ $labels.cluster }} are not being recorded.
          expr: (max by (cluster, store) (etcd_dr_changes_recording) == 0 or max by (cluster,
            store) (etcd_dr_changes_covered_until_timestamp_seconds) == 0) and on (cluster,
            store) max by (cluster, store) (etcd_dr_changes_enabled) == 1
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRChangesBehind
          annotations:
            description: The change log in store {{ $labels.store }} is {{ $value | humanizeDuration
              }} behind. Newer changes are either buffered on the operator's disk or not recorded.
              For the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/changes
            summary: Change log of etcd cluster {{ $labels.cluster }} is lagging.
          expr: (time() - (max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds)
            > 0) > on (cluster, store) max by (cluster, store) (etcd_dr_changes_behind_limit_seconds))
            and on (cluster, store) max by (cluster, store) (etcd_dr_changes_recording) == 1
          for: 2m
          labels:
            severity: warning
        -
          alert: EtcdDRChangesGap
          annotations:
            description: For a period of {{ $value | humanizeDuration }}, snapshots are the
              only restore points. For details, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/changes
            summary: Change log of etcd cluster {{ $labels.cluster }} has a gap.
          expr: max by (cluster, store) (etcd_dr_changes_gap_seconds) and on (cluster, store)
            time() - max by (cluster, store) (etcd_dr_changes_gap_ended_timestamp_seconds) <
            3600
          labels:
            severity: warning
        -
          alert: EtcdDRChangesDisagree
          annotations:
            description: The affected part of the change log in store {{ $labels.store }} will
              not be used for recovery. The snapshot's verification results are not affected.
              For the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/changes
            summary: Change log of etcd cluster {{ $labels.cluster }} does not match the newest
              snapshot.
          expr: min by (cluster, store) (etcd_dr_changes_agree) == 0
          labels:
            severity: warning
    - name: etcd-dr.members
      rules:
        -
          alert: EtcdDRQuorumLost
          annotations:
            description: Without quorum, writes and linearizable reads fail. Do not delete any
              data or remove any member. Run `etcd-dr restore {{ if eq $labels.cluster "prod"
              }}--store 's3://company-backups/etcd?region=eu-central-1' --cluster prod{{ else
              }}--cluster {{ $labels.cluster }}{{ end }} --identity /PATH/TO/etcd-dr.key` in
              a root shell (sudo su -) on a control-plane node, or on a machine with ssh access
              to the nodes, with the store's credentials exported. It checks the members, offers
              the least destructive recovery method first, and changes nothing until you confirm.
            runbook_command: etcd-dr docs runbooks/quorum
            summary: etcd cluster {{ $labels.cluster }} has lost quorum or is unreachable.
          expr: max by (cluster) (etcd_dr_quorum_verdict{verdict=~"lost-may-return|cannot-tell"})
            == 1 unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict=~"held|held-without-tolerance"})
            == 1
          for: 1m
          labels:
            severity: critical
        -
          alert: EtcdDRNoFaultTolerance
          annotations:
            description: A member is down or lagging. Repair or replace it before you make any
              other change. To find the cause, run `etcd-dr doctor {{ if eq $labels.cluster
              "prod" }}--store 's3://company-backups/etcd?region=eu-central-1' --cluster prod{{
              else }}--cluster {{ $labels.cluster }}{{ end }}` in a root shell (sudo su -) on
              a control-plane node, or on a machine with ssh access to the nodes, with the store's
              credentials exported.
            runbook_command: etcd-dr docs runbooks/quorum
            summary: etcd cluster {{ $labels.cluster }} cannot tolerate another member failure.
          expr: max by (cluster) (etcd_dr_quorum_verdict{verdict="held-without-tolerance"})
            == 1 unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict="held"})
            == 1 and on (cluster) max by (cluster) (etcd_dr_voters) > 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRMemberDown
          annotations:
            description: The member is down, was never started, is unreachable from etcd-dr,
              or rejects etcd-dr's credentials or certificate. To find the cause, run `etcd-dr
              doctor {{ if eq $labels.cluster "prod" }}--store 's3://company-backups/etcd?region=eu-central-1'
              --cluster prod{{ else }}--cluster {{ $labels.cluster }}{{ end }}` in a root shell
              (sudo su -) on a control-plane node, or on a machine with ssh access to the nodes,
              with the store's credentials exported.
            runbook_command: etcd-dr docs runbooks/members
            summary: Member {{ $labels.member }} of etcd cluster {{ $labels.cluster }} is not
              responding or denies access.
          expr: max by (cluster, member) (etcd_dr_member_up) == 0
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRLearnerStuck
          annotations:
            description: Learners do not vote, so this member adds no fault tolerance. For the
              next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status
              --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/members
            summary: Learner {{ $labels.member }} of etcd cluster {{ $labels.cluster }} has
              not been promoted.
          expr: max by (cluster, member) (etcd_dr_finding{code="member.learner_stuck"}) > 0
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRRevisionLag
          annotations:
            description: The member is {{ $value }} revisions behind the most up-to-date member,
              so its serializable reads return stale data. To find the cause, run `etcd-dr doctor
              {{ if eq $labels.cluster "prod" }}--store 's3://company-backups/etcd?region=eu-central-1'
              --cluster prod{{ else }}--cluster {{ $labels.cluster }}{{ end }}` in a root shell
              (sudo su -) on a control-plane node, or on a machine with ssh access to the nodes,
              with the store's credentials exported.
            runbook_command: etcd-dr docs runbooks/members
            summary: Member {{ $labels.member }} of etcd cluster {{ $labels.cluster }} is lagging.
          expr: max by (cluster) (etcd_dr_member_revision) - on (cluster) group_right () max
            by (cluster, member) (etcd_dr_member_revision) > 10000
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRMembersDiverged
          annotations:
            description: The data differs at the same revision, so read results depend on which
              member serves the request. For the next step, run `kubectl -n kube-system exec
              deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/divergence
            summary: Members of etcd cluster {{ $labels.cluster }} have inconsistent data.
          expr: max by (cluster) (etcd_dr_finding{code="members.diverged", severity="critical"})
            > 0
          labels:
            severity: critical
        -
          alert: EtcdDRAlarmActive
          annotations:
            description: NOSPACE means that the cluster rejects writes. CORRUPT means that a
              member's data cannot be trusted. Run `etcd-dr restore {{ if eq $labels.cluster
              "prod" }}--store 's3://company-backups/etcd?region=eu-central-1' --cluster prod{{
              else }}--cluster {{ $labels.cluster }}{{ end }} --identity /PATH/TO/etcd-dr.key`
              in a root shell (sudo su -) on a control-plane node, or on a machine with ssh
              access to the nodes, with the store's credentials exported. It offers the least
              destructive recovery method first, and changes nothing until you confirm.
            runbook_command: etcd-dr docs runbooks/space
            summary: Member {{ $labels.member }} of etcd cluster {{ $labels.cluster }} has an
              active {{ $labels.type }} alarm.
          expr: max by (cluster, member, type) (etcd_dr_alarm) == 1
          labels:
            severity: critical
        -
          alert: EtcdDRDatabaseNearQuota
          annotations:
            description: The database uses {{ $value | humanizePercentage }} of the quota. At
              100%, the entire cluster rejects writes. For the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/space
            summary: Member {{ $labels.member }} of etcd cluster {{ $labels.cluster }} is approaching
              its database quota.
          expr: max by (cluster, member) (etcd_dr_member_db_size_bytes) / on (cluster, member)
            max by (cluster, member) (etcd_dr_member_db_quota_bytes) > 0.8
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRCertificateExpiry
          annotations:
            description: The certificate {{ $labels.subject }} ({{ $labels.source }}) expires
              in {{ $value | humanizeDuration }}. For the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/certificates
            summary: The {{ $labels.role }} certificate of etcd cluster {{ $labels.cluster }}
              expires soon.
          expr: min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
            < on (cluster, role, source, subject) clamp_max( 0.25 * min by (cluster, role, source,
            subject) (etcd_dr_cert_lifetime_seconds), 30 * 86400)
          for: 1h
          labels:
            severity: warning
        -
          alert: EtcdDRCertificateExpiryCritical
          annotations:
            description: The certificate {{ $labels.subject }} ({{ $labels.source }}) expires
              in {{ $value | humanizeDuration }}. For the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/certificates
            summary: The {{ $labels.role }} certificate of etcd cluster {{ $labels.cluster }}
              is about to expire.
          expr: min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
            < on (cluster, role, source, subject) clamp_max( 0.25 * min by (cluster, role, source,
            subject) (etcd_dr_cert_lifetime_seconds), 7 * 86400)
          labels:
            severity: critical
        -
          alert: EtcdDRFindingCritical
          annotations:
            description: The problem is causing a failure now, or will cause one within days.
              For the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/findings
            summary: etcd cluster {{ $labels.cluster }} has the critical finding {{ $labels.code
              }}{{ with $labels.member }} on member {{ . }}{{ end }}.
          expr: max by (cluster, code, member) (etcd_dr_finding{severity="critical", code!~"quorum[.].*|alarm[.].*|certificate[.].*|snapshot[.].*|members[.]diverged|db[.]near_quota|data[.]mass_deletion|drill[.].*|objective[.].*"})
            > 0
          for: 5m
          labels:
            severity: critical
        -
          alert: EtcdDRFindingWarning
          annotations:
            description: The problem needs attention soon. For the next step, run `kubectl -n
              kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/findings
            summary: etcd cluster {{ $labels.cluster }} has the warning {{ $labels.code }}{{
              with $labels.member }} on member {{ . }}{{ end }}.
          expr: max by (cluster, code, member) (etcd_dr_finding{severity="warning", code!~"quorum[.].*|certificate[.].*|changes[.](stopped|behind|gap|disagrees)|snapshot[.].*|signature[.].*|store[.].*|drill[.].*|member[.](unreachable|learner_stuck|never_started|revision_lag)|members[.](removed|learner)_in_database|etcd[.]downgrade_open|db[.]near_quota|objective[.](rpo|rto)_.*"})
            > 0
          for: 30m
          labels:
            severity: warning
    - name: etcd-dr.drills
      rules:
        -
          alert: EtcdDRDrillFailed
          annotations:
            description: Either the temporary etcd rejected the restored data, or that data
              did not match the snapshot. To see whether you could recover, run `kubectl -n
              kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/drills
            summary: Restore drill of etcd cluster {{ $labels.cluster }} failed.
          expr: min by (cluster, store) (etcd_dr_drill_last_result) == 0
          labels:
            severity: critical
        -
          alert: EtcdDRDrillStale
          annotations:
            description: The last successful drill was {{ $value | humanizeDuration }} ago.
              For the next step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr
              status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/drills
            summary: Restore drill of etcd cluster {{ $labels.cluster }} is overdue.
          expr: time() - (max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds)
            > 0) > on (cluster, store) ( max by (cluster, store) (etcd_dr_drill_max_age_seconds)
            or max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) * 0 +
            8 * 86400)
          for: 1h
          labels:
            severity: warning
        -
          alert: EtcdDRDrillNever
          annotations:
            description: Drills are configured, but none has restored a snapshot from store
              {{ $labels.store }} yet. For the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/drills
            summary: No restore drill of etcd cluster {{ $labels.cluster }} has ever passed.
          expr: max by (cluster, store) (etcd_dr_drill_last_success_timestamp_seconds) == 0
            and on (cluster, store) max by (cluster, store) (etcd_dr_drill_max_age_seconds)
            > 0
          for: 1d
          labels:
            severity: warning
    - name: etcd-dr.recovery
      rules:
        -
          alert: EtcdDRRecoveryFailed
          annotations:
            description: There has been no progress for {{ $value | humanizeDuration }}, and
              the cluster may be only partially recovered. To decide whether to resume or abort,
              run `etcd-dr recover status {{ $labels.recovery }} {{ if eq $labels.cluster "prod"
              }}--store 's3://company-backups/etcd?region=eu-central-1' --cluster prod{{ else
              }}--cluster {{ $labels.cluster }}{{ end }}` in a root shell (sudo su -) on a control-plane
              node, or on a machine with ssh access to the nodes, with the store's credentials
              exported.
            runbook_command: etcd-dr docs runbooks/recovery
            summary: Recovery of etcd cluster {{ $labels.cluster }} has a failed step.
          expr: time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
            > 5 * 60 and on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state="failed"})
            == 1 unless on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|locked"})
            == 1
          labels:
            severity: critical
        -
          alert: EtcdDRRecoveryStuck
          annotations:
            description: The journal has not been written for {{ $value | humanizeDuration }},
              or the recovery did not release its lock. For the next step, run `etcd-dr recover
              status {{ $labels.recovery }} {{ if eq $labels.cluster "prod" }}--store 's3://company-backups/etcd?region=eu-central-1'
              --cluster prod{{ else }}--cluster {{ $labels.cluster }}{{ end }}` in a root shell
              (sudo su -) on a control-plane node, or on a machine with ssh access to the nodes,
              with the store's credentials exported.
            runbook_command: etcd-dr docs runbooks/recovery
            summary: Recovery of etcd cluster {{ $labels.cluster }} is not making progress.
          expr: time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
            > 30 * 60 and on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state=~"running|stopped|aborting|locked|damaged"})
            == 1 unless on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|failed"})
            == 1
          labels:
            severity: critical
    - name: etcd-dr.objectives
      rules:
        -
          alert: EtcdDRRPOExceeded
          annotations:
            description: The writes of the last {{ $value | humanizeDuration }} cannot be restored
              from store {{ $labels.store }}. For the cause and the next step, run `kubectl
              -n kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/objectives
            summary: RPO of etcd cluster {{ $labels.cluster }} is exceeded.
          expr: min by (cluster, store) (etcd_dr_rpo_seconds) > on (cluster, store) max by (cluster,
            store) (etcd_dr_rpo_objective_seconds)
          for: 15m
          labels:
            severity: critical
        -
          alert: EtcdDRRPOAtRisk
          annotations:
            description: The next snapshot is scheduled too late, recent snapshots failed, or
              no snapshot is verified. For the cause and the next step, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/objectives
            summary: RPO of etcd cluster {{ $labels.cluster }} is at risk.
          expr: max by (cluster, store) (etcd_dr_objective_status{objective="rpo", status=~"at-risk|broken"})
            == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRRPOBudgetSpent
          annotations:
            description: The recovery point objective was exceeded for more time than objectives.rpo_target_ratio
              allows. The remaining budget is {{ $value | humanizePercentage }}. For the next
              step, run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status --cluster
              {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/objectives
            summary: RPO error budget of etcd cluster {{ $labels.cluster }} is exhausted.
          expr: max by (cluster, store) (etcd_dr_rpo_budget_left_ratio) < 0
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRRTOAtRisk
          annotations:
            description: The estimated recovery time is close to or above the objective. The
              estimate is based on the last successful drill and the growth of the database
              since then. For the next step, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/objectives
            summary: RTO of etcd cluster {{ $labels.cluster }} is at risk.
          expr: max by (cluster, store) (etcd_dr_objective_status{objective="rto", status=~"at-risk|broken"})
            == 1
          for: 10m
          labels:
            severity: warning
    - name: etcd-dr.itself
      rules:
        -
          alert: EtcdDRMetricsAbsent
          annotations:
            description: No metrics have arrived for 15 minutes, so no other etcd-dr alert can
              fire. To check etcd and its backups without Prometheus, run `etcd-dr status --store
              's3://company-backups/etcd?region=eu-central-1' --cluster prod` in a root shell
              (sudo su -) on a control-plane node, or on a machine with ssh access to the nodes,
              with the store's credentials exported.
            runbook_command: etcd-dr docs runbooks/operator
            summary: etcd-dr has disappeared from Prometheus.
          expr: absent_over_time(etcd_dr_build_info[10m])
          for: 5m
          labels:
            severity: critical
        -
          alert: EtcdDRWatchStale
          annotations:
            description: The last check started {{ $value | humanizeDuration }} ago, so the
              reported quorum status is out of date. For the current status, run `kubectl -n
              kube-system exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster
              }}`.
            runbook_command: etcd-dr docs runbooks/operator
            summary: Health checks of etcd cluster {{ $labels.cluster }} have stalled.
          expr: time() - max by (cluster) (etcd_dr_health_round_timestamp_seconds) > 10 * 60
          for: 2m
          labels:
            severity: critical
        -
          alert: EtcdDRNoLeader
          annotations:
            description: The cluster is still monitored, but no snapshots are being taken or
              verified. To see how much data is at risk, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/replicas
            summary: No etcd-dr replica is the leader for cluster {{ $labels.cluster }}.
          expr: max by (cluster) (etcd_dr_leader) == 0 unless on () max by (mode) (etcd_dr_leadership_mode{mode="survival"})
            == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRSeveralLeaders
          annotations:
            description: '{{ $value }} replicas duplicate each other''s work. They run without
              leases (config.kubernetes is not set) or in different namespaces. To check that
              backups are still current, run `kubectl -n kube-system exec deployment/etcd-dr
              -- etcd-dr status --cluster {{ $labels.cluster }}`.'
            runbook_command: etcd-dr docs runbooks/replicas
            summary: Multiple etcd-dr replicas are the leader for cluster {{ $labels.cluster
              }}.
          expr: sum by (cluster) (etcd_dr_leader) > 1
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRSurvivalMode
          annotations:
            description: Health checks, metrics and scheduled snapshots continue. Verification,
              drills and requests made with kubectl are paused. To see whether etcd is the cause,
              run `etcd-dr status --store 's3://company-backups/etcd?region=eu-central-1' --cluster
              prod` in a root shell (sudo su -) on a control-plane node, or on a machine with
              ssh access to the nodes, with the store's credentials exported.
            runbook_command: etcd-dr docs runbooks/replicas
            summary: etcd-dr cannot reach the Kubernetes API.
          expr: max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRJobFailing
          annotations:
            description: The {{ $labels.task }}.failed event in the operator log has the cause
              and the next step. To see whether you could recover, run `kubectl -n kube-system
              exec deployment/etcd-dr -- etcd-dr status --cluster {{ $labels.cluster }}`.
            runbook_command: etcd-dr docs runbooks/operator
            summary: The {{ $labels.task }} task for etcd cluster {{ $labels.cluster }} is failing.
          expr: max by (cluster, task) (etcd_dr_job_failing{task!~"snapshot|catalogue|health"}
            and on (cluster, instance) etcd_dr_leader == 1) == 1
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRNotificationsFailing
          annotations:
            description: The notification.failed events in the operator log have the cause ({{
              $value }} in the last 30 minutes). To see the problems that you may have missed,
              run `kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr status`.
            runbook_command: etcd-dr docs runbooks/notifications
            summary: etcd-dr is failing to send notifications to {{ $labels.receiver }}.
          expr: sum by (receiver) (increase(etcd_dr_notifications_total{result=~"failed|dropped"}[30m]))
            > 0
          labels:
            severity: warning
---
# Source: etcd-dr/templates/servicemonitor.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: etcd-dr-0.1.0
    release: kube-prometheus-stack
spec:
  namespaceSelector:
    matchNames: [kube-system]
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  endpoints:
    - port: metrics
      interval: 30s
      scrapeTimeout: 10s
      honorLabels: true
