# Made from deploy/examples/kubeadm.yaml by `python -m tools.chart_renderings`; change it there, or render your own:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks -n kube-system -f VALUES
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
# Source: etcd-dr/templates/poddisruptionbudget.yaml
# One of them goes on while a node is drained. A single replica has no budget: it would only hold the drain up.
apiVersion: policy/v1
kind: PodDisruptionBudget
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
  maxUnavailable: 1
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
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
# A pod that needs a token asks for it itself.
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
        description: A wish to rehearse the recovery of a snapshot in a throw-away
          etcd, and what became of it.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: What is asked for. It cannot be changed afterwards.
            properties:
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              snapshot:
                description: 'An id or the beginning of one, `latest-verified`, or
                  `fresh` for one that is taken for it. Unset: the newest proven one
                  where the operator can open it, else a fresh one.'
                maxLength: 40
                minLength: 4
                pattern: ^[0-9a-zA-Z-]+$
                type: string
              ttlSecondsAfterFinished:
                description: How long this object is kept once it is finished. The
                  proof stays in the store.
                format: int64
                maximum: 31536000
                minimum: 0
                type: integer
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec cannot be changed: create another EtcdDrill'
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
            description: Written by the operator only.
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
                description: The operator process that carries it out.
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
                    description: As in docs/reference/exit-statuses.md.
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
                description: rtoSeconds for people.
                type: string
              rtoSeconds:
                description: Absent where the drill did not run every phase of a recovery.
                type: number
              snapshotID:
                description: 'What was drilled: etcd-dr snapshot show ID'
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
      name: Proven
      type: string
    - jsonPath: .status.store
      name: Store
      type: string
    - jsonPath: .status.takenAt
      name: Taken
      type: date
    - jsonPath: .status.caution
      name: Caution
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
        description: A wish for a snapshot now, and what became of it; or, with the
          label etcd-dr.io/record, one snapshot of the store as it was last read.
          Deleting either deletes nothing in the store.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: What is asked for. It cannot be changed afterwards.
            properties:
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              note:
                description: Why it is taken; kept in the snapshot's manifest as the
                  label `note`.
                maxLength: 200
                type: string
              pin:
                default: false
                description: Keep it from retention until it is unpinned with `etcd-dr
                  snapshot unpin`.
                type: boolean
              ttlSecondsAfterFinished:
                description: How long this object is kept once it is finished. The
                  snapshot stays in the store.
                format: int64
                maximum: 31536000
                minimum: 0
                type: integer
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec cannot be changed: create another EtcdSnapshot'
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
            description: Written by the operator only.
            properties:
              caution:
                description: '`none`, or the reason why the snapshot is probably not
                  the one to restore. `emptied-cluster` means that it was taken after
                  the cluster had lost its data. `before-recovery` marks the safety
                  snapshot of a recovery.'
                type: string
              claimedBy:
                description: The operator process that carries it out.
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
                    description: As in docs/reference/exit-statuses.md.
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
                description: The highest level that is proven, or `no`, `damaged`,
                  or `unsigned`.
                type: string
              revision:
                description: etcd revision, read from the file.
                format: int64
                type: integer
              size:
                description: sizeBytes for people.
                type: string
              sizeBytes:
                description: The plain database.
                format: int64
                type: integer
              snapshotID:
                description: 'Its id in the store: etcd-dr snapshot show ID'
                type: string
              startedAt:
                format: date-time
                type: string
              store:
                type: string
              storedBytes:
                description: What it takes in the store.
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
# Part of the roles that people already have in their namespaces.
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
# Part of the roles that people already have in their namespaces.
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
# Requests, records, events and leases of one namespace, and nothing else.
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
  # Records are made, corrected and removed; finished requests are removed after their time.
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
  # One for each protected cluster.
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
  # What is not ready is what somebody wants to see.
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
  # The old pods run until a new pod is ready, so a pod with an invalid configuration or a misconfigured store replaces none.
  # Where they meet at a slot of the schedule without leases, it has two snapshots, each whole.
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
        # The configuration is read at start, so a change of it begins a new pod.
        etcd-dr/config: 8616edd61d98f9104d17e0aecd6654e182d0a6d94135f4742c5076a40552fb56
    spec:
      serviceAccountName: etcd-dr
      # For requests, records, events and leases of one namespace; rbac.yaml says which rights that are.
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
          env:
            # In the environment, so that `kubectl exec … etcd-dr health` finds it too.
            - name: ETCD_DR_CONFIG
              value: /etc/etcd-dr/config/etcd-dr.yaml
            # IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "3b8c17ddb860d021"
          ports:
            - {name: metrics, containerPort: 9379}
          # All three ask this process about itself. None depends on etcd, which a restart would not mend.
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
          configMap: {name: etcd-dr}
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
            description: It was taken {{ $value | humanizeDuration }} ago. What was written
              since would be lost.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: The newest proven snapshot of {{ $labels.cluster }} is older than its schedule
              allows.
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
            description: It was taken {{ $value | humanizeDuration }} ago. What was written
              since would be lost.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: The newest proven snapshot of {{ $labels.cluster }} is far older than its
              schedule allows.
          expr: time() - (max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds)
            > 0) > on (cluster, store) 2 * 1.5 * max by (cluster, store) (etcd_dr_schedule_interval_seconds)
          for: 15m
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotNeverSucceeded
          annotations:
            description: Nothing could be restored today from the store {{ $labels.store }}.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: '{{ $labels.cluster }} has a schedule and not one proven snapshot.'
          expr: max by (cluster, store) (etcd_dr_newest_restorable_timestamp_seconds) == 0 and
            on (cluster, store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
          for: 30m
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotFailing
          annotations:
            description: '{{ $value }} runs in a row failed; the log has the reason of each
              (snapshot.failed).'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: Snapshots of {{ $labels.cluster }} fail.
          expr: max by (cluster, store) (etcd_dr_snapshot_failures_in_a_row) >= 2
          labels:
            severity: warning
        -
          alert: EtcdDRTooFewRestorePoints
          annotations:
            description: '{{ $value }} of them could be restored; at least 2 are wanted in {{
              $labels.store }}.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: Few snapshots of {{ $labels.cluster }} are proven.
          expr: max by (cluster, store) (etcd_dr_restorable_points) < 2 and on (cluster, store)
            sum by (cluster, store) (max by (cluster, store, level) (etcd_dr_snapshots)) >=
            2
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRStoredObjectDamaged
          annotations:
            description: '{{ $value }} in the store {{ $labels.store }} are not what was written,
              or not what the members held.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: A stored snapshot of {{ $labels.cluster }} is damaged.
          expr: max by (cluster, store) (etcd_dr_catalog_corrupt_objects) > 0
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotUnsigned
          annotations:
            description: '{{ $value }} in the store {{ $labels.store }}: what took them has
              no key, or somebody else can write there.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/signatures.md
            summary: No trusted signer vouches for new snapshots of {{ $labels.cluster }}.
          expr: sum by (cluster, store) (max by (cluster, store, reason) (etcd_dr_snapshots_unsigned{reason=~"missing|untrusted"}))
            > 0
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRSnapshotVanished
          annotations:
            description: '{{ $value }} are named by signed records in {{ $labels.store }}, and
              nobody says to have removed them.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/signatures.md
            summary: Snapshots of {{ $labels.cluster }} vanished from the store.
          expr: max by (cluster, store) (etcd_dr_snapshots_vanished) > 0
          labels:
            severity: critical
        -
          alert: EtcdDRHashMismatch
          annotations:
            description: HashKV of the file and of a live member differ at the same revision
              and compact revision.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/divergence.md
            summary: The newest snapshot of {{ $labels.cluster }} does not hold what the live
              members hold.
          expr: min by (cluster, store) (etcd_dr_hashkv_match) == 0
          labels:
            severity: critical
        -
          alert: EtcdDRSnapshotSizeAnomaly
          annotations:
            description: The number of live keys is {{ $value | humanizePercentage }} off the
              week's average.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/contents.md
            summary: The newest snapshot of {{ $labels.cluster }} holds far more or far fewer
              keys than those of the last week.
          expr: abs(max by (cluster, store) (etcd_dr_live_keys) / (avg_over_time(max by (cluster,
            store) (etcd_dr_live_keys)[7d:1h]) > 1000) - 1) > 0.5 and on (cluster, store) count_over_time(max
            by (cluster, store) (etcd_dr_live_keys)[7d:1h]) >= 24
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRMassDeletion
          annotations:
            description: The last good snapshot is pinned, and one was taken of what is left.
              Restore nothing yet.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/mass-deletion.md
            summary: Many keys of {{ $labels.cluster }} have vanished.
          expr: max by (cluster, store) (etcd_dr_mass_deletion) == 1
          labels:
            severity: critical
        -
          alert: EtcdDRCompanionsMissing
          annotations:
            description: Certificates, manifests or the encryption configuration were asked
              for and are not in it.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: The newest snapshot of {{ $labels.cluster }} lacks files that a recovery
              needs beside the database.
          expr: max by (cluster, store) (etcd_dr_recoverable_reason{code="companions.missing"})
            > 0
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRNotRecoverable
          annotations:
            description: There is nothing proven in {{ $labels.store }} to begin with; etcd-dr
              readiness says why.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/snapshots.md
            summary: '{{ $labels.cluster }} could not be recovered right now.'
          expr: min by (cluster, store) (etcd_dr_recoverable{answer="no"}) == 1 unless on (cluster,
            store) max by (cluster, store) (etcd_dr_schedule_enabled) == 1
          for: 30m
          labels:
            severity: critical
        -
          alert: EtcdDRStoreUnreachable
          annotations:
            description: Snapshots of {{ $labels.cluster }} can be neither written nor checked
              from there.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/store.md
            summary: The store {{ $labels.store }} cannot be read.
          expr: min by (cluster, store) (etcd_dr_store_probe_success) == 0
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRStoreUnreachableCritical
          annotations:
            description: No snapshot of {{ $labels.cluster }} is taken, and none could be fetched
              for a recovery.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/store.md
            summary: Nobody can read the store {{ $labels.store }} any more.
          expr: max by (cluster, store) (etcd_dr_store_probe_success) == 0
          for: 120m
          labels:
            severity: critical
        -
          alert: EtcdDRRetentionBlocked
          annotations:
            description: A lock outlives the retention policy, so the store grows.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/store.md
            summary: The store {{ $labels.store }} refuses to let old snapshots of {{ $labels.cluster
              }} go.
          expr: sum by (cluster, store) (increase(etcd_dr_retention_total{result="refused"}[1d]))
            > 0
          for: 1d
          labels:
            severity: warning
    - name: etcd-dr.changes
      rules:
        -
          alert: EtcdDRChangesStopped
          annotations:
            description: 'No replica writes the log of changes into {{ $labels.store }}: what
              is written after the last snapshot would be lost.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/changes.md
            summary: The changes of {{ $labels.cluster }} are not recorded.
          expr: (max by (cluster, store) (etcd_dr_changes_recording) == 0 or max by (cluster,
            store) (etcd_dr_changes_covered_until_timestamp_seconds) == 0) and on (cluster,
            store) max by (cluster, store) (etcd_dr_changes_enabled) == 1
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRChangesBehind
          annotations:
            description: Its end in {{ $labels.store }} is {{ $value | humanizeDuration }} old.
              What came later is on the operator's disk, or nowhere.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/changes.md
            summary: The log of changes of {{ $labels.cluster }} is behind.
          expr: (time() - (max by (cluster, store) (etcd_dr_changes_covered_until_timestamp_seconds)
            > 0) > on (cluster, store) max by (cluster, store) (etcd_dr_changes_behind_limit_seconds))
            and on (cluster, store) max by (cluster, store) (etcd_dr_changes_recording) == 1
          for: 2m
          labels:
            severity: warning
        -
          alert: EtcdDRChangesGap
          annotations:
            description: It is {{ $value | humanizeDuration }} long. Of that time there are
              the snapshots alone.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/changes.md
            summary: The log of changes of {{ $labels.cluster }} has a gap.
          expr: max by (cluster, store) (etcd_dr_changes_gap_seconds) and on (cluster, store)
            time() - max by (cluster, store) (etcd_dr_changes_gap_ended_timestamp_seconds) <
            3600
          labels:
            severity: warning
        -
          alert: EtcdDRChangesDisagree
          annotations:
            description: That part of the log in {{ $labels.store }} is never used. The snapshot
              is as good as its proofs say.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/changes.md
            summary: The log of changes of {{ $labels.cluster }} is not what its newest snapshot
              holds.
          expr: min by (cluster, store) (etcd_dr_changes_agree) == 0
          labels:
            severity: warning
    - name: etcd-dr.members
      rules:
        -
          alert: EtcdDRQuorumLost
          annotations:
            description: Writes and linearizable reads fail. Wipe nothing, remove no member;
              begin with the runbook.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/quorum.md
            summary: '{{ $labels.cluster }} has lost its quorum, or nobody can be asked.'
          expr: max by (cluster) (etcd_dr_quorum_verdict{verdict=~"lost-may-return|cannot-tell"})
            == 1 unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict=~"held|held-without-tolerance"})
            == 1
          for: 1m
          labels:
            severity: critical
        -
          alert: EtcdDRNoFaultTolerance
          annotations:
            description: A member is down or lags. Bring it back, or replace it, before anything
              else is done.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/quorum.md
            summary: One more lost member ends the quorum of {{ $labels.cluster }}.
          expr: max by (cluster) (etcd_dr_quorum_verdict{verdict="held-without-tolerance"})
            == 1 unless on (cluster) max by (cluster) (etcd_dr_quorum_verdict{verdict="held"})
            == 1 and on (cluster) max by (cluster) (etcd_dr_voters) > 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRMemberDown
          annotations:
            description: It is down, was never started, cannot be reached from there, or a login
              or certificate does not fit.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/members.md
            summary: Member {{ $labels.member }} of {{ $labels.cluster }} does not answer, or
              refuses etcd-dr.
          expr: max by (cluster, member) (etcd_dr_member_up) == 0
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRLearnerStuck
          annotations:
            description: It has no vote, so the cluster tolerates no more than it did without
              it.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/members.md
            summary: Member {{ $labels.member }} of {{ $labels.cluster }} stays a learner.
          expr: max by (cluster, member) (etcd_dr_finding{code="member.learner_stuck"}) > 0
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRRevisionLag
          annotations:
            description: It is {{ $value }} revisions behind the newest member, and answers
              local reads from the past.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/members.md
            summary: Member {{ $labels.member }} of {{ $labels.cluster }} lags behind.
          expr: max by (cluster) (etcd_dr_member_revision) - on (cluster) group_right () max
            by (cluster, member) (etcd_dr_member_revision) > 10000
          for: 5m
          labels:
            severity: warning
        -
          alert: EtcdDRMembersDiverged
          annotations:
            description: The same revision has different content; clients read one or the other,
              by chance.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/divergence.md
            summary: Members of {{ $labels.cluster }} hold different data.
          expr: max by (cluster) (etcd_dr_finding{code="members.diverged", severity="critical"})
            > 0
          labels:
            severity: critical
        -
          alert: EtcdDRAlarmActive
          annotations:
            description: With NOSPACE the cluster takes no writes; with CORRUPT a member's data
              is not to be trusted.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/space.md
            summary: Member {{ $labels.member }} of {{ $labels.cluster }} raised {{ $labels.type
              }}.
          expr: max by (cluster, member, type) (etcd_dr_alarm) == 1
          labels:
            severity: critical
        -
          alert: EtcdDRDatabaseNearQuota
          annotations:
            description: '{{ $value | humanizePercentage }} of its quota is taken. At the quota
              the whole cluster refuses writes.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/space.md
            summary: The database of {{ $labels.member }} of {{ $labels.cluster }} is nearly
              full.
          expr: max by (cluster, member) (etcd_dr_member_db_size_bytes) / on (cluster, member)
            max by (cluster, member) (etcd_dr_member_db_quota_bytes) > 0.8
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRCertificateExpiry
          annotations:
            description: '{{ $labels.subject }} of {{ $labels.source }} ends in {{ $value |
              humanizeDuration }}.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/certificates.md
            summary: A certificate of {{ $labels.cluster }} ends soon ({{ $labels.role }}).
          expr: min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
            < on (cluster, role, source, subject) clamp_max( 0.25 * min by (cluster, role, source,
            subject) (etcd_dr_cert_lifetime_seconds), 30 * 86400)
          for: 1h
          labels:
            severity: warning
        -
          alert: EtcdDRCertificateExpiryCritical
          annotations:
            description: '{{ $labels.subject }} of {{ $labels.source }} ends in {{ $value |
              humanizeDuration }}.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/certificates.md
            summary: A certificate of {{ $labels.cluster }} is about to end ({{ $labels.role
              }}).
          expr: min by (cluster, role, source, subject) (etcd_dr_cert_not_after_seconds) - time()
            < on (cluster, role, source, subject) clamp_max( 0.25 * min by (cluster, role, source,
            subject) (etcd_dr_cert_lifetime_seconds), 7 * 86400)
          labels:
            severity: critical
        -
          alert: EtcdDRFindingCritical
          annotations:
            description: A health rule of etcd-dr says that something is broken, or will be
              within days.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/findings.md
            summary: '{{ $labels.cluster }}: {{ $labels.code }}{{ with $labels.member }} ({{
              . }}){{ end }}.'
          expr: max by (cluster, code, member) (etcd_dr_finding{severity="critical", code!~"quorum[.].*|alarm[.].*|certificate[.].*|snapshot[.].*|members[.]diverged|db[.]near_quota|data[.]mass_deletion|drill[.].*|objective[.].*"})
            > 0
          for: 5m
          labels:
            severity: critical
        -
          alert: EtcdDRFindingWarning
          annotations:
            description: A health rule of etcd-dr says that somebody should look, soon.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/findings.md
            summary: '{{ $labels.cluster }}: {{ $labels.code }}{{ with $labels.member }} ({{
              . }}){{ end }}.'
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
            description: A real etcd refused the restored data, or held something else than
              was saved.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/drills.md
            summary: The last drill of {{ $labels.cluster }} could not restore its snapshot.
          expr: min by (cluster, store) (etcd_dr_drill_last_result) == 0
          labels:
            severity: critical
        -
          alert: EtcdDRDrillStale
          annotations:
            description: The last drill that passed was {{ $value | humanizeDuration }} ago.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/drills.md
            summary: No snapshot of {{ $labels.cluster }} was rehearsed for long.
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
            description: Drills are asked for, and none has shown yet that a snapshot in {{
              $labels.store }} can be restored.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/drills.md
            summary: No drill of {{ $labels.cluster }} has ever passed.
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
            description: '{{ $labels.recovery }} has stood still for {{ $value | humanizeDuration
              }}. The cluster is as the step left it.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/recovery.md
            summary: A step of a recovery of {{ $labels.cluster }} failed, and nobody has gone
              on or back.
          expr: time() - max by (cluster, recovery) (etcd_dr_recovery_step_started_timestamp_seconds)
            > 5 * 60 and on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state="failed"})
            == 1 unless on (cluster, recovery) max by (cluster, recovery) (etcd_dr_recovery_state{state=~"finished|aborted|locked"})
            == 1
          labels:
            severity: critical
        -
          alert: EtcdDRRecoveryStuck
          annotations:
            description: '{{ $labels.recovery }} has written nothing for {{ $value | humanizeDuration
              }}, and is neither finished nor aborted.'
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/recovery.md
            summary: A recovery of {{ $labels.cluster }} was begun and does not go on.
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
            description: What was written in the last {{ $value | humanizeDuration }} could
              not be restored from {{ $labels.store }}.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/objectives.md
            summary: More of {{ $labels.cluster }} would be lost than its objective allows.
          expr: min by (cluster, store) (etcd_dr_rpo_seconds) > on (cluster, store) max by (cluster,
            store) (etcd_dr_rpo_objective_seconds)
          for: 15m
          labels:
            severity: critical
        -
          alert: EtcdDRRPOAtRisk
          annotations:
            description: The next snapshot comes too late, the last ones failed, or none is
              proven at all.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/objectives.md
            summary: The RPO of {{ $labels.cluster }} will not be kept if nothing is done.
          expr: max by (cluster, store) (etcd_dr_objective_status{objective="rpo", status=~"at-risk|broken"})
            == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRRPOBudgetSpent
          annotations:
            description: Of the misses that its share of the window allows, {{ $value | humanizePercentage
              }} are left.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/objectives.md
            summary: The RPO of {{ $labels.cluster }} was broken more often than it may be.
          expr: max by (cluster, store) (etcd_dr_rpo_budget_left_ratio) < 0
          for: 30m
          labels:
            severity: warning
        -
          alert: EtcdDRRTOAtRisk
          annotations:
            description: It is judged by the last drill that passed, and by how much the database
              has grown since.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/objectives.md
            summary: A recovery of {{ $labels.cluster }} would take longer than its objective
              allows, or nearly so.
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
            description: Prometheus has had no metrics of etcd-dr for 15 minutes, so none of
              its other alerts can fire.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/operator.md
            summary: Nobody watches etcd.
          expr: absent_over_time(etcd_dr_build_info[10m])
          for: 5m
          labels:
            severity: critical
        -
          alert: EtcdDRWatchStale
          annotations:
            description: The last health round began {{ $value | humanizeDuration }} ago. What
              is said about its quorum is as old.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/operator.md
            summary: Nobody has looked at the members of {{ $labels.cluster }} for long.
          expr: time() - max by (cluster) (etcd_dr_health_round_timestamp_seconds) > 10 * 60
          for: 2m
          labels:
            severity: critical
        -
          alert: EtcdDRNoLeader
          annotations:
            description: It is watched, and nobody takes or verifies its snapshots.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/replicas.md
            summary: No process of etcd-dr leads {{ $labels.cluster }}.
          expr: max by (cluster) (etcd_dr_leader) == 0 unless on () max by (mode) (etcd_dr_leadership_mode{mode="survival"})
            == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRSeveralLeaders
          annotations:
            description: They run without leases (no config.kubernetes) or in different namespaces,
              and do all work twice.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/replicas.md
            summary: '{{ $value }} processes of etcd-dr lead {{ $labels.cluster }}.'
          expr: sum by (cluster) (etcd_dr_leader) > 1
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRSurvivalMode
          annotations:
            description: Health, metrics and scheduled snapshots go on; requests by kubectl,
              verification and drills wait.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/replicas.md
            summary: etcd-dr cannot reach the Kubernetes API, and goes on without it.
          expr: max by (mode) (etcd_dr_leadership_mode{mode="survival"}) == 1
          for: 10m
          labels:
            severity: warning
        -
          alert: EtcdDRJobFailing
          annotations:
            description: The log has the reason ({{ $labels.task }}.failed), and what to do
              about it.
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/operator.md
            summary: '{{ $labels.cluster }}: {{ $labels.task }} ended with an error.'
          expr: max by (cluster, task) (etcd_dr_job_failing{task!~"snapshot|catalogue|health"}
            and on (cluster, instance) etcd_dr_leader == 1) == 1
          for: 15m
          labels:
            severity: warning
        -
          alert: EtcdDRNotificationsFailing
          annotations:
            description: Within 30 minutes {{ $value }} could not be delivered; the log has
              the reason (notification.failed).
            runbook_url: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks/notifications.md
            summary: Messages of etcd-dr to {{ $labels.receiver }} do not arrive.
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
