# Generated from deploy/examples/external-etcd.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks --set immutableConfig=false -n etcd-dr -f VALUES
---
# Source: etcd-dr/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr
  namespace: etcd-dr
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
# Source: etcd-dr/templates/poddisruptionbudget.yaml
# Keeps a replica running while a node is drained. A single replica gets no budget, which would only block the drain.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
---
# Source: etcd-dr/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::123456789012:role/etcd-dr
# Pods that need the token request it in their own spec.
automountServiceAccountToken: false
---
# Source: etcd-dr/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
data:
  etcd-dr.yaml: |
    clusters:
    - change_log:
        enabled: true
      etcd:
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        endpoints:
        - https://etcd-1.prod.example.com:2379
        - https://etcd-2.prod.example.com:2379
        - https://etcd-3.prod.example.com:2379
        key: /etc/etcd-dr/pki/tls.key
      name: prod
      retention:
        keep_daily: 30
        keep_hourly: 48
      schedule:
        cron: '@hourly'
        jitter: 5m
      store: backups
    - etcd:
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        endpoints:
        - https://etcd-1.staging.example.com:2379
        key: /etc/etcd-dr/pki/tls.key
      name: staging
      retention:
        keep_daily: 7
      schedule:
        cron: '@daily'
      store: backups
    encryption:
      recipients:
      - age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2
    kubernetes: {}
    stores:
    - name: backups
      prefix: etcd
      s3:
        bucket: company-backups
        object_lock_for: 14d
        object_lock_mode: GOVERNANCE
        region: eu-central-1
    trust:
      signing_key: /etc/etcd-dr/signing/signing.key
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
  name: etcd-dr-etcd-dr-edit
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
  name: etcd-dr-etcd-dr-view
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
  namespace: etcd-dr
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
  namespace: etcd-dr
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
    namespace: etcd-dr
---
# Source: etcd-dr/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: etcd-dr
  namespace: etcd-dr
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
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 3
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
        etcd-dr/config: 194963febe9bf30fb8cf26489cd1ef6ae0109d664138cd2865223ba7a3d0563d
    spec:
      serviceAccountName: etcd-dr
      # Required for requests, records, events and leases in one namespace. See the permissions in rbac.yaml.
      automountServiceAccountToken: true
      enableServiceLinks: false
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
              value: etcd-dr/etcd-dr
            # Listen on both IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "9f5460b7ab26a5f9"
            # `etcd-dr status` uses this name in the command that gives the operator its signing key.
            - name: OPERATOR_SIGNING_SECRET
              value: etcd-dr/etcd-dr-signing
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
            - {name: signing, mountPath: /etc/etcd-dr/signing, readOnly: true}
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: etcd-dr}
        - name: scratch
          emptyDir:
            sizeLimit: 8Gi
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: etcd-certificates
          secret: {secretName: etcd-client, defaultMode: 0440}
        - name: signing
          secret:
            secretName: etcd-dr-signing
            defaultMode: 0440
      affinity:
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
