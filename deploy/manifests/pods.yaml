# Made from deploy/examples/pods.yaml by `python -m tools.chart_renderings`; change it there, or render your own:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks -n etcd-dr -f VALUES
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
# A pod that needs a token asks for it itself.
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
    # It may have the last copy of a member's data.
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
    - description: When the plan was made.
      jsonPath: .status.assessment.quorum
      name: Quorum
      type: string
    - jsonPath: .status.plan.way
      name: Way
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
        description: The recovery of an etcd in pods. The operator assesses and plans,
          and carries out what a person approves.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: What a person says. Until the approval, a change of anything
              but `approved` makes a new plan.
            properties:
              abort:
                description: Stop, and undo what was done. What was written since
                  is moved aside with the new data.
                type: boolean
              approved:
                description: status.plan.digest, whole, and set after that plan was
                  made.
                maxLength: 100
                type: string
              at:
                description: Restore the cluster as it was then, such as 2026-08-20T03:00:00Z.
                maxLength: 64
                type: string
              cluster:
                description: The name of a cluster in the operator's configuration.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$
                type: string
              foreignSnapshot:
                description: The snapshot may come from another etcd cluster.
                type: boolean
              hold:
                description: Before the look, keep new and failing pods of the StatefulSet
                  behind a scheduling gate, so that none begins an empty cluster.
                  Taken back, it releases the set, unless a pod waits there.
                type: boolean
              intact:
                description: Members that cannot be seen, and whose data you know
                  is there.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              lost:
                description: Members that cannot be seen, and whose data you know
                  will not come back.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              member:
                description: The member to replace, or the survivor to rebuild from.
                maxLength: 253
                type: string
              noBump:
                description: Keep the old revisions. Watchers will then miss events.
                type: boolean
              otherMinor:
                description: The snapshot may come from another minor version of etcd.
                type: boolean
              retry:
                description: Raise it to look and plan again, or to resume a recovery
                  that has failed.
                format: int64
                minimum: 0
                type: integer
              revision:
                description: Restore the cluster as it was at this revision of etcd.
                format: int64
                minimum: 0
                type: integer
              rollBack:
                description: Restore although the quorum is held, or would return
                  with less, and give up what was written since.
                type: boolean
              snapshot:
                description: Restore this one instead of the newest proven one.
                maxLength: 40
                type: string
              trustUnsigned:
                description: Ids of snapshots that may be used although no trusted
                  signer vouches for them.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              volume:
                description: Released PersistentVolumes to give back to their members.
                items:
                  maxLength: 253
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              way:
                description: One of status.options; unset, the recommended one.
                maxLength: 32
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec.cluster cannot be changed: create another EtcdRecovery'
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
            description: Written by the operator only.
            properties:
              assessment:
                description: What was seen before the plan was made.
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
                    description: held, may-return, lost-for-good or cannot-tell.
                    type: string
                  reason:
                    type: string
                  warnings:
                    items:
                      type: string
                    type: array
                type: object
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
              held:
                description: The StatefulSet was held for spec.hold.
                type: boolean
              nextStep:
                description: What a person can do now, with its command.
                type: string
              observedGeneration:
                format: int64
                type: integer
              observedSpec:
                description: What the spec said when this was answered; only what
                  differs from it is acted on.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              options:
                description: The ways to recover, the recommended one first, and last
                  those that are not possible.
                items:
                  properties:
                    byHand:
                      items:
                        type: string
                      type: array
                    choose:
                      description: The command that makes its plan.
                      type: string
                    confirms:
                      description: What a person confirms by choosing it.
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
                    description: What spec.approved is set to.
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
                    description: 'Once it runs: etcd-dr recover status ID'
                    type: string
                  summary:
                    type: string
                  way:
                    type: string
                type: object
              progress:
                description: Steps that are done, of all.
                type: string
              report:
                properties:
                  afterwards:
                    description: What is left to do by hand.
                    items:
                      type: string
                    type: array
                  lost:
                    type: string
                  seconds:
                    description: From the first step until etcd was verified.
                    type: number
                  setAside:
                    description: Where the old data lies.
                    items:
                      type: string
                    type: array
                  stillOut:
                    description: Members that this recovery did not bring back.
                    items:
                      type: string
                    type: array
                  verified:
                    type: string
                  warnings:
                    items:
                      type: string
                    type: array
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
                      description: to-do, open, done, failed or undone.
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
# Part of the roles that people already have in their namespaces.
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
# Requests, records, events and leases of one namespace, and nothing else.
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
  # It cannot write their spec, and so approves nothing itself.
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch]
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # One for each protected cluster.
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
  # The scheduling gate, in the template and in single pods.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [patch]}
  # Members are stopped and started; keepers mount their claims.
  - {apiGroups: [""], resources: [pods], verbs: [create, patch, delete]}
  - {apiGroups: [""], resources: [pods/exec], verbs: [get, create]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  # A new claim makes way for a volume that was released.
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete]}
  # A Job fetches a large snapshot, with a Secret of its own.
  - {apiGroups: [batch], resources: [jobs], verbs: [get, create, delete]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  # Whether the set's owner is paused; Helm keeps its releases in Secrets.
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
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 1
  # The new pod cannot start beside the old one, which has the volume of recoveries.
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
        # The configuration is read at start, so a change of it begins a new pod.
        etcd-dr/config: aae1efba7e2cc5fd23da014cb205d626dc550384566e444041bacd6036ad414b
    spec:
      serviceAccountName: etcd-dr
      # For requests, records, events and leases of one namespace; rbac.yaml says which rights that are.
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
              value: "35565ddf38224ee0"
            - name: ETCD_DR_KUBERNETES__RECOVERIES
              value: "true"
            - name: ETCD_DR_STATE_DIR
              value: /var/lib/etcd-dr/recovery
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
            - {name: recovery, mountPath: /var/lib/etcd-dr/recovery}
            - {name: store-credentials, mountPath: /etc/etcd-dr/store, readOnly: true}
      volumes:
        - name: config
          configMap: {name: etcd-dr}
        - name: scratch
          emptyDir:
            sizeLimit: 8Gi
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: recovery
          persistentVolumeClaim: {claimName: etcd-dr-recovery}
        - name: store-credentials
          secret: {secretName: etcd-dr-store, defaultMode: 0440}
