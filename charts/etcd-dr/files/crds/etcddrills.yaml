apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcddrills.etcd-dr.io
spec:
  group: etcd-dr.io
  scope: Namespaced
  names:
    kind: EtcdDrill
    listKind: EtcdDrillList
    plural: etcddrills
    singular: etcddrill
    shortNames: [edrill]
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
        - {name: Result, type: string, jsonPath: .status.result}
        - {name: RTO, type: string, jsonPath: .status.rto}
        - {name: Snapshot, type: string, jsonPath: .status.snapshotID}
        - {name: Reason, type: string, jsonPath: .status.error.code, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: >-
            EtcdDrill requests a drill, which restores a snapshot into a temporary etcd and checks the result.
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: The requested drill. Immutable.
              required: [cluster]
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: "spec is immutable; create a new EtcdDrill instead"
              properties:
                cluster:
                  type: string
                  description: The name of a cluster in the operator's configuration.
                  minLength: 1
                  maxLength: 63
                  pattern: '^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$'
                snapshot:
                  type: string
                  description: >-
                    The snapshot to restore. Specify a snapshot ID or ID prefix, `latest-verified`, or `fresh` to take a
                    new snapshot. Defaults to the newest verified snapshot if the operator can decrypt it, and to a new
                    snapshot otherwise.
                  minLength: 4
                  maxLength: 40
                  pattern: '^[0-9a-zA-Z-]+$'
                ttlSecondsAfterFinished:
                  type: integer
                  format: int64
                  description: Seconds to keep this object after the drill finishes. The result remains in the store.
                  minimum: 0
                  maximum: 31536000
            status:
              type: object
              description: The status of the drill. Set by the operator.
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
                snapshotID: {type: string, description: 'The ID of the restored snapshot. For details, run `etcd-dr snapshot show ID`.'}
                result: {type: string, enum: [passed, failed, inconclusive]}
                rtoSeconds: {type: number, description: The measured recovery time. Omitted if the drill did not run every recovery phase.}
                rto: {type: string, description: The measured recovery time in human-readable form.}
                objectiveSeconds: {type: number}
                checks:
                  type: array
                  maxItems: 32
                  items:
                    type: object
                    required: [name, result]
                    properties:
                      name: {type: string}
                      result: {type: string, enum: [passed, failed, inconclusive]}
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
