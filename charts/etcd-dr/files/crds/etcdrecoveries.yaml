apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdrecoveries.etcd-dr.io
spec:
  group: etcd-dr.io
  scope: Namespaced
  names:
    kind: EtcdRecovery
    listKind: EtcdRecoveryList
    plural: etcdrecoveries
    singular: etcdrecovery
    shortNames: [erec]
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
        - {name: Quorum, type: string, jsonPath: .status.assessment.quorum, description: The quorum status when the plan was created.}
        - {name: Method, type: string, jsonPath: .status.plan.way}
        - {name: Steps, type: string, jsonPath: .status.progress}
        - {name: Reason, type: string, jsonPath: .status.error.code}
        - {name: Loses, type: string, jsonPath: .status.plan.loses, priority: 1}
        - {name: Digest, type: string, jsonPath: .status.plan.digest, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: >-
            EtcdRecovery requests the recovery of an etcd cluster that runs in a StatefulSet. The operator assesses the
            cluster, creates a plan, and runs the plan after a user approves it.
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: >-
                The requested recovery. Until the plan is approved, changing any field except `approved` creates a new
                plan.
              required: [cluster]
              x-kubernetes-validations:
                - rule: self.cluster == oldSelf.cluster
                  message: "spec.cluster is immutable; create a new EtcdRecovery instead"
              properties:
                cluster:
                  type: string
                  description: The name of a cluster in the operator's configuration.
                  minLength: 1
                  maxLength: 63
                  pattern: '^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$'
                hold:
                  type: boolean
                  description: >-
                    Block the scheduling of the StatefulSet's new and failing pods before the assessment, so that no pod
                    bootstraps an empty cluster. This adds a scheduling gate. Setting this field back to false removes
                    the scheduling gate, unless it is currently blocking a pod.
                approved:
                  type: string
                  description: >-
                    To approve the plan, set this field to the full value of status.plan.digest after the plan is
                    created.
                  maxLength: 100
                retry:
                  type: integer
                  format: int64
                  description: >-
                    Increase this number to repeat the assessment and create a new plan, or to resume a failed recovery.
                  minimum: 0
                abort:
                  type: boolean
                  description: >-
                    Stop the recovery and undo its steps. The recovered data is moved aside, including any writes made
                    since the recovery.
                # Generated from etcd_dr/domain/recovery/options.py by `python -m tools.chart_files`.
                way:
                  type: string
                  description: The recovery method, from status.options. Defaults to the recommended method.
                  maxLength: 32
                member:
                  type: string
                  description: The member to replace, or the surviving member to rebuild the cluster from.
                  maxLength: 253
                volume:
                  type: array
                  description: Released PersistentVolumes to reattach to their members.
                  maxItems: 16
                  items:
                    type: string
                    minLength: 1
                    maxLength: 253
                snapshot:
                  type: string
                  description: The snapshot to restore. Defaults to the newest verified snapshot.
                  maxLength: 40
                at:
                  type: string
                  description: The point in time to restore the cluster to, such as 2026-08-20T03:00:00Z.
                  maxLength: 64
                revision:
                  type: integer
                  format: int64
                  description: The etcd revision to restore the cluster to.
                  minimum: 0
                lost:
                  type: array
                  description: Members that cannot be inspected and whose data you know is permanently lost.
                  maxItems: 16
                  items:
                    type: string
                    minLength: 1
                    maxLength: 253
                intact:
                  type: array
                  description: Members that cannot be inspected and whose data you know is intact.
                  maxItems: 16
                  items:
                    type: string
                    minLength: 1
                    maxLength: 253
                foreignSnapshot:
                  type: boolean
                  description: Allow a snapshot from a different etcd cluster.
                otherMinor:
                  type: boolean
                  description: Allow a snapshot from a different minor version of etcd.
                rollBack:
                  type: boolean
                  description: Allow a restore that discards all writes after the restore point. Required if
                    the cluster has quorum, or if it can regain quorum but has lost some data.
                exact:
                  type: boolean
                  description: Restore the data without the changes that protect workloads and locks.
                noBump:
                  type: boolean
                  description: Skip the revision bump. Watch clients will miss events.
                trustUnsigned:
                  type: array
                  description: IDs of snapshots that can be used even though they have no trusted signature.
                  maxItems: 16
                  items:
                    type: string
                    minLength: 1
                    maxLength: 253
                # End of the generated fields.
            status:
              type: object
              description: The status of the recovery. Set by the operator.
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
                  enum: [Pending, Assessing, Blocked, AwaitingApproval, Running, Completed, Failed, Aborted, Refused]
                nextStep: {type: string, description: 'The next action to take, including the command to run.'}
                observedGeneration: {type: integer, format: int64}
                observedSpec:
                  type: object
                  description: >-
                    The spec that the operator last processed. The operator acts only on fields that differ from this
                    copy.
                  x-kubernetes-preserve-unknown-fields: true
                claimedBy: {type: string, description: The operator process that handles this request.}
                startedAt: {type: string, format: date-time}
                finishedAt: {type: string, format: date-time}
                held: {type: boolean, description: Whether pod scheduling was blocked because of spec.hold.}
                assessment:
                  type: object
                  description: The state of the cluster before the plan was created.
                  properties:
                    at: {type: string, format: date-time}
                    quorum: {type: string, description: 'The quorum status: held, may-return, lost-for-good or cannot-tell.'}
                    reason: {type: string}
                    warnings: {type: array, items: {type: string}}
                    notes: {type: array, items: {type: string}}
                    members:
                      type: array
                      items:
                        type: object
                        properties:
                          name: {type: string}
                          verdict: {type: string}
                          revision: {type: integer, format: int64}
                          evidence: {type: array, items: {type: string}}
                options:
                  type: array
                  description: >-
                    The recovery methods. The recommended method is listed first, and unavailable methods are listed
                    last.
                  items:
                    type: object
                    properties:
                      way: {type: string}
                      summary: {type: string}
                      recommended: {type: boolean}
                      loses: {type: string}
                      notPossible: {type: string}
                      confirms: {type: array, items: {type: string}, description: The conditions that you confirm by choosing this method.}
                      byHand: {type: array, items: {type: string}}
                      choose: {type: string, description: The command that creates a plan for this method.}
                plan:
                  type: object
                  properties:
                    digest: {type: string, description: 'The digest of the plan. To approve the plan, copy it to spec.approved.'}
                    recoveryID: {type: string, description: 'The ID of the recovery. After the recovery starts, run `etcd-dr recover status ID` for details.'}
                    madeAt: {type: string, format: date-time}
                    way: {type: string}
                    summary: {type: string}
                    loses: {type: string}
                    effects: {type: array, items: {type: string}}
                    notes: {type: array, items: {type: string}}
                    byHand: {type: array, items: {type: string}}
                progress: {type: string, description: The number of completed steps out of the total.}
                steps:
                  type: array
                  items:
                    type: object
                    properties:
                      title: {type: string}
                      node: {type: string}
                      state: {type: string, description: 'The state of the step: to-do, open, done, failed, undone or skipped.'}
                      seconds: {type: number}
                report:
                  type: object
                  properties:
                    seconds: {type: number, description: The time in seconds from the first step until the recovered cluster was verified.}
                    lost: {type: string}
                    verified: {type: string}
                    workloads: {type: string, description: How many of the restore point's available workloads are available again.}
                    unavailableWorkloads: {type: array, items: {type: string}, description: 'The other workloads, with the reasons.'}
                    stillOut: {type: array, items: {type: string}, description: Members that have not been recovered yet.}
                    setAside: {type: array, items: {type: string}, description: The locations to which the old data was moved.}
                    afterwards: {type: array, items: {type: string}, description: The remaining manual steps.}
                    warnings: {type: array, items: {type: string}}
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
