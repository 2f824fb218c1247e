apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdsnapshots.etcd-dr.io
spec:
  group: etcd-dr.io
  scope: Namespaced
  names:
    kind: EtcdSnapshot
    listKind: EtcdSnapshotList
    plural: etcdsnapshots
    singular: etcdsnapshot
    shortNames: [esnap]
    categories: [etcd-dr]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.cluster}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Revision, type: integer, jsonPath: .status.revision}
        - {name: Size, type: string, jsonPath: .status.size}
        - {name: Verified, type: string, jsonPath: .status.proven}
        - {name: Store, type: string, jsonPath: .status.store}
        - {name: Taken, type: date, jsonPath: .status.takenAt}
        - {name: Warning, type: string, jsonPath: .status.caution}
        - {name: Snapshot, type: string, jsonPath: .status.snapshotID, priority: 1}
        - {name: Reason, type: string, jsonPath: .status.error.code, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: >-
            EtcdSnapshot requests an on-demand snapshot and reports the result. An EtcdSnapshot with the label
            etcd-dr.io/record is not a request. It describes an existing snapshot, as of the last time the operator read
            the store. Deleting an EtcdSnapshot does not delete anything from the store.
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: The requested snapshot. Immutable.
              required: [cluster]
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: "spec is immutable; create a new EtcdSnapshot instead"
              properties:
                cluster:
                  type: string
                  description: The name of a cluster in the operator's configuration.
                  minLength: 1
                  maxLength: 63
                  pattern: '^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$'
                note:
                  type: string
                  description: The reason for the snapshot. Stored in the snapshot's manifest as the label `note`.
                  maxLength: 200
                pin:
                  type: boolean
                  description: >-
                    Protect the snapshot from deletion by retention until you unpin it with `etcd-dr snapshot unpin`.
                  default: false
                ttlSecondsAfterFinished:
                  type: integer
                  format: int64
                  description: >-
                    Seconds to keep this object after the request finishes. The snapshot remains in the store.
                  minimum: 0
                  maximum: 31536000
            status:
              type: object
              description: The status of the snapshot. Set by the operator.
              default:
                phase: Pending
                conditions:
                  - type: Accepted
                    status: Unknown
                    reason: WaitingForOperator
                    lastTransitionTime: "1970-01-01T00:00:00Z"
                    message: >-
                      No operator has accepted this request yet. An operator watches only one namespace, by default
                      its own. If this request is in another namespace, create it again in the operator's namespace.
                      To find that namespace, run: kubectl get deployments -A -l app.kubernetes.io/name=etcd-dr
              properties:
                phase:
                  type: string
                  enum: [Pending, Running, Completed, Failed, Refused]
                observedGeneration: {type: integer, format: int64}
                claimedBy: {type: string, description: The operator process that handles this request.}
                startedAt: {type: string, format: date-time}
                finishedAt: {type: string, format: date-time}
                snapshotID: {type: string, description: 'The ID of the snapshot in the store. For details, run `etcd-dr snapshot show ID`.'}
                takenAt: {type: string, format: date-time}
                revision: {type: integer, format: int64, description: The etcd revision of the snapshot file.}
                sizeBytes: {type: integer, format: int64, description: The size of the uncompressed database.}
                storedBytes: {type: integer, format: int64, description: The size of the snapshot in the store.}
                size: {type: string, description: The size of the uncompressed database in human-readable form.}
                store: {type: string}
                pinned: {type: boolean}
                proven:
                  type: string
                  description: >-
                    The highest verification level that the snapshot has passed, or `no`, `damaged` or `unsigned`.
                caution:
                  type: string
                  description: >-
                    The reason why you probably should not restore this snapshot, or `none`. `emptied-cluster` means
                    that the snapshot was taken after the cluster had lost its data. `before-recovery` marks the safety
                    snapshot of a recovery, and `clone` a snapshot from a copy of the cluster on other machines.
                proofs:
                  type: array
                  maxItems: 16
                  items:
                    type: object
                    required: [level, result]
                    properties:
                      level: {type: string}
                      result: {type: string}
                      at: {type: string, format: date-time}
                      detail: {type: string}
                error:
                  type: object
                  properties:
                    code: {type: string, description: The error code. See docs/reference/exit-statuses.md.}
                    message: {type: string}
                    nextStep: {type: string}
                conditions:
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, lastTransitionTime, reason, message]
                    properties:
                      type: {type: string, maxLength: 316}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
                      reason: {type: string, maxLength: 1024, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$'}
                      message: {type: string, maxLength: 32768}
