# Generated from deploy/examples/pods.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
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
    - control_plane:
        platform: pods
        pods:
          image: etcd-dr:0.1.0
          statefulset: apisix/etcd
      name: apisix
      retention:
        keep_daily: 14
        keep_hourly: 24
      schedule:
        cron: '@hourly'
        jitter: 2m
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
# Source: etcd-dr/templates/recovery-volume.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: etcd-dr-recovery
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
  annotations:
    # The volume may contain the last copy of a member's data.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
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
  name: etcdrecoveries.etcd-dr.io
spec:
  group: etcd-dr.io
  names:
    categories:
    - etcd-dr
    kind: EtcdRecovery
    listKind: EtcdRecoveryList
    plural: etcdrecoveries
    shortNames:
    - erec
    singular: etcdrecovery
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - description: The quorum status when the plan was created.
      jsonPath: .status.assessment.quorum
      name: Quorum
      type: string
    - jsonPath: .status.plan.way
      name: Method
      type: string
    - jsonPath: .status.progress
      name: Steps
      type: string
    - jsonPath: .status.error.code
      name: Reason
      type: string
    - jsonPath: .status.plan.loses
      name: Loses
      priority: 1
      type: string
    - jsonPath: .status.plan.digest
      name: Digest
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: EtcdRecovery requests the recovery of an etcd cluster that runs
          in a StatefulSet. The operator assesses the cluster, creates a plan, and
          runs the plan after a user approves it.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The requested recovery. Until the plan is approved, changing
              any field except `approved` creates a new plan.
            properties:
              abort:
                description: Stop the recovery and undo its steps. The recovered data
                  is moved aside, including any writes made since the recovery.
                type: boolean
              approved:
                description: To approve the plan, set this field to the full value
                  of status.plan.digest after the plan is created.
                maxLength: 100
                type: string
              at:
                description: The point in time to restore the cluster to, such as
                  2026-08-20T03:00:00Z.
                maxLength: 64
                type: string
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              exact:
                description: Restore the data without the changes that protect workloads
                  and locks.
                type: boolean
              foreignSnapshot:
                description: Allow a snapshot from a different etcd cluster.
                type: boolean
              hold:
                description: Block the scheduling of the StatefulSet's new and failing
                  pods before the assessment, so that no pod bootstraps an empty cluster.
                  This adds a scheduling gate. Setting this field back to false removes
                  the scheduling gate, unless it is currently blocking a pod.
                type: boolean
              intact:
                description: Members that cannot be inspected and whose data you know
                  is intact.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              lost:
                description: Members that cannot be inspected and whose data you know
                  is permanently lost.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              member:
                description: The member to replace, or the surviving member to rebuild
                  the cluster from.
                maxLength: 253
                type: string
              noBump:
                description: Skip the revision bump. Watch clients will miss events.
                type: boolean
              otherMinor:
                description: Allow a snapshot from a different minor version of etcd.
                type: boolean
              retry:
                description: Increase this number to repeat the assessment and create
                  a new plan, or to resume a failed recovery.
                format: int64
                minimum: 0
                type: integer
              revision:
                description: The etcd revision to restore the cluster to.
                format: int64
                minimum: 0
                type: integer
              rollBack:
                description: Allow a restore that discards all writes after the restore
                  point. Required if the cluster has quorum, or if it can regain quorum
                  but has lost some data.
                type: boolean
              snapshot:
                description: The snapshot to restore. Defaults to the newest verified
                  snapshot.
                maxLength: 40
                type: string
              trustUnsigned:
                description: IDs of snapshots that can be used even though they have
                  no trusted signature.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              volume:
                description: Released PersistentVolumes to reattach to their members.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              way:
                description: The recovery method, from status.options. Defaults to
                  the recommended method.
                maxLength: 32
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: spec.cluster is immutable; create a new EtcdRecovery instead
              rule: self.cluster == oldSelf.cluster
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
            description: The status of the recovery. Set by the operator.
            properties:
              assessment:
                description: The state of the cluster before the plan was created.
                properties:
                  at:
                    format: date-time
                    type: string
                  members:
                    items:
                      properties:
                        evidence:
                          items:
                            type: string
                          type: array
                        name:
                          type: string
                        revision:
                          format: int64
                          type: integer
                        verdict:
                          type: string
                      type: object
                    type: array
                  notes:
                    items:
                      type: string
                    type: array
                  quorum:
                    description: 'The quorum status: held, may-return, lost-for-good
                      or cannot-tell.'
                    type: string
                  reason:
                    type: string
                  warnings:
                    items:
                      type: string
                    type: array
                type: object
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
              held:
                description: Whether pod scheduling was blocked because of spec.hold.
                type: boolean
              nextStep:
                description: The next action to take, including the command to run.
                type: string
              observedGeneration:
                format: int64
                type: integer
              observedSpec:
                description: The spec that the operator last processed. The operator
                  acts only on fields that differ from this copy.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              options:
                description: The recovery methods. The recommended method is listed
                  first, and unavailable methods are listed last.
                items:
                  properties:
                    byHand:
                      items:
                        type: string
                      type: array
                    choose:
                      description: The command that creates a plan for this method.
                      type: string
                    confirms:
                      description: The conditions that you confirm by choosing this
                        method.
                      items:
                        type: string
                      type: array
                    loses:
                      type: string
                    notPossible:
                      type: string
                    recommended:
                      type: boolean
                    summary:
                      type: string
                    way:
                      type: string
                  type: object
                type: array
              phase:
                enum:
                - Pending
                - Assessing
                - Blocked
                - AwaitingApproval
                - Running
                - Completed
                - Failed
                - Aborted
                - Refused
                type: string
              plan:
                properties:
                  byHand:
                    items:
                      type: string
                    type: array
                  digest:
                    description: The digest of the plan. To approve the plan, copy
                      it to spec.approved.
                    type: string
                  effects:
                    items:
                      type: string
                    type: array
                  loses:
                    type: string
                  madeAt:
                    format: date-time
                    type: string
                  notes:
                    items:
                      type: string
                    type: array
                  recoveryID:
                    description: The ID of the recovery. After the recovery starts,
                      run `etcd-dr recover status ID` for details.
                    type: string
                  summary:
                    type: string
                  way:
                    type: string
                type: object
              progress:
                description: The number of completed steps out of the total.
                type: string
              report:
                properties:
                  afterwards:
                    description: The remaining manual steps.
                    items:
                      type: string
                    type: array
                  lost:
                    type: string
                  seconds:
                    description: The time in seconds from the first step until the
                      recovered cluster was verified.
                    type: number
                  setAside:
                    description: The locations to which the old data was moved.
                    items:
                      type: string
                    type: array
                  stillOut:
                    description: Members that have not been recovered yet.
                    items:
                      type: string
                    type: array
                  unavailableWorkloads:
                    description: The other workloads, with the reasons.
                    items:
                      type: string
                    type: array
                  verified:
                    type: string
                  warnings:
                    items:
                      type: string
                    type: array
                  workloads:
                    description: How many of the restore point's available workloads
                      are available again.
                    type: string
                type: object
              startedAt:
                format: date-time
                type: string
              steps:
                items:
                  properties:
                    node:
                      type: string
                    seconds:
                      type: number
                    state:
                      description: 'The state of the step: to-do, open, done, failed,
                        undone or skipped.'
                      type: string
                    title:
                      type: string
                  type: object
                type: array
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
    resources: [etcdsnapshots, etcddrills, etcdrecoveries]
    verbs: ["get","list","watch"]
---
# Source: etcd-dr/templates/rbac.yaml
# Write access to an EtcdRecovery is the permission to approve it. `admin` gets it, and `edit` does not. However, `edit` in the
# release's namespace can act as the operator, and needs no approval to use the permissions that recovery.bind grants.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-dr-etcd-dr-approve
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch, create, update, patch, delete]
---
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-dr-etcd-dr-read-volumes
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list]}
---
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-dr-etcd-dr-recover-volumes
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, patch]}
---
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-dr-etcd-dr-read-volumes
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-dr-etcd-dr-read-volumes
subjects:
  - kind: ServiceAccount
    name: etcd-dr
    namespace: etcd-dr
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
  # The operator cannot modify the spec, so it cannot approve a recovery.
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch]
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The operator uses one lease for each protected cluster.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update]
---
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-dr-etcd-dr-read-etcd
  namespace: apisix
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [get]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list]}
  - {apiGroups: [""], resources: [secrets], resourceNames: ["etcd-tls"], verbs: [get]}
---
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-dr-etcd-dr-recover-etcd
  namespace: apisix
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [get]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list]}
  - {apiGroups: [""], resources: [secrets], resourceNames: ["etcd-tls"], verbs: [get]}
  # Add and remove the scheduling gate in the pod template and in individual pods.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [patch]}
  # Stop and start members, and run utility pods that mount their PVCs.
  - {apiGroups: [""], resources: [pods], verbs: [create, patch, delete]}
  - {apiGroups: [""], resources: [pods/exec], verbs: [get, create]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  # Recreate a PVC to reattach a released volume.
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete]}
  # Run a Job, with its own Secret, to download a large snapshot.
  - {apiGroups: [batch], resources: [jobs], verbs: [get, create, delete]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  # Check whether the StatefulSet's owner is paused. Helm stores its releases in Secrets.
  - {apiGroups: [""], resources: [secrets], verbs: [list]}
  - {apiGroups: [helm.toolkit.fluxcd.io], resources: [helmreleases], verbs: [get]}
  - {apiGroups: [hypershift.openshift.io], resources: [hostedcontrolplanes], verbs: [get]}
  - {apiGroups: [druid.gardener.cloud], resources: [etcds], verbs: [get]}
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
# Source: etcd-dr/templates/statefulsets.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-dr-etcd-dr-read-etcd
  namespace: apisix
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-dr-etcd-dr-read-etcd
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
  replicas: 1
  # The old and new pods cannot run at the same time, because they cannot share the recovery volume.
  strategy: {type: Recreate}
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
        etcd-dr/config: aae1efba7e2cc5fd23da014cb205d626dc550384566e444041bacd6036ad414b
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
              value: "3e969f87852fc983"
            - name: ETCD_DR_KUBERNETES__RECOVERIES
              value: "true"
            - name: ETCD_DR_STATE_DIR
              value: /var/lib/etcd-dr/recovery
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
            - {name: recovery, mountPath: /var/lib/etcd-dr/recovery}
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
        - name: recovery
          persistentVolumeClaim: {claimName: etcd-dr-recovery}
        - name: store-credentials
          secret: {secretName: etcd-dr-store, defaultMode: 0440}
