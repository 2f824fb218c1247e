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
        - {name: Quorum, type: string, jsonPath: .status.assessment.quorum, description: When the plan was made.}
        - {name: Way, type: string, jsonPath: .status.plan.way}
        - {name: Steps, type: string, jsonPath: .status.progress}
        - {name: Reason, type: string, jsonPath: .status.error.code}
        - {name: Loses, type: string, jsonPath: .status.plan.loses, priority: 1}
        - {name: Digest, type: string, jsonPath: .status.plan.digest, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: The recovery of an etcd in pods. The operator assesses and plans, and carries out what a person approves.
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: What a person says. Until the approval, a change of anything but `approved` makes a new plan.
              required: [cluster]
              x-kubernetes-validations:
                - rule: self.cluster == oldSelf.cluster
                  message: "spec.cluster cannot be changed: create another EtcdRecovery"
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
                    Before the look, keep new and failing pods of the StatefulSet behind a scheduling gate, so that none
                    begins an empty cluster. Taken back, it releases the set, unless a pod waits there.
                approved:
                  type: string
                  description: status.plan.digest, whole, and set after that plan was made.
                  maxLength: 100
                retry:
                  type: integer
                  format: int64
                  description: Raise it to look and plan again, or to resume a recovery that has failed.
                  minimum: 0
                abort:
                  type: boolean
                  description: Stop, and undo what was done. What was written since is moved aside with the new data.
                way:
                  type: string
                  description: One of status.options; unset, the recommended one.
                  maxLength: 32
                member:
                  type: string
                  description: The member to replace, or the survivor to rebuild from.
                  maxLength: 253
                volume:
                  type: array
                  description: Released PersistentVolumes to give back to their members.
                  maxItems: 16
                  items: {type: string, minLength: 1, maxLength: 253}
                snapshot:
                  type: string
                  description: Restore this one instead of the newest proven one.
                  maxLength: 40
                at:
                  type: string
                  description: Restore the cluster as it was then, such as 2026-08-20T03:00:00Z.
                  maxLength: 64
                revision:
                  type: integer
                  format: int64
                  description: Restore the cluster as it was at this revision of etcd.
                  minimum: 0
                lost:
                  type: array
                  description: Members that cannot be seen, and whose data you know will not come back.
                  maxItems: 16
                  items: {type: string, minLength: 1, maxLength: 253}
                intact:
                  type: array
                  description: Members that cannot be seen, and whose data you know is there.
                  maxItems: 16
                  items: {type: string, minLength: 1, maxLength: 253}
                rollBack:
                  type: boolean
                  description: Restore although the quorum is held, or would return with less, and give up what was written since.
                foreignSnapshot: {type: boolean, description: The snapshot may come from another etcd cluster.}
                otherMinor: {type: boolean, description: The snapshot may come from another minor version of etcd.}
                noBump: {type: boolean, description: Keep the old revisions. Watchers will then miss events.}
                trustUnsigned:
                  type: array
                  description: Ids of snapshots that may be used although no trusted signer vouches for them.
                  maxItems: 16
                  items: {type: string, minLength: 1, maxLength: 253}
            status:
              type: object
              description: Written by the operator only.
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
                nextStep: {type: string, description: 'What a person can do now, with its command.'}
                observedGeneration: {type: integer, format: int64}
                observedSpec:
                  type: object
                  description: What the spec said when this was answered; only what differs from it is acted on.
                  x-kubernetes-preserve-unknown-fields: true
                claimedBy: {type: string, description: The operator process that carries it out.}
                startedAt: {type: string, format: date-time}
                finishedAt: {type: string, format: date-time}
                held: {type: boolean, description: The StatefulSet was held for spec.hold.}
                assessment:
                  type: object
                  description: What was seen before the plan was made.
                  properties:
                    at: {type: string, format: date-time}
                    quorum: {type: string, description: 'held, may-return, lost-for-good or cannot-tell.'}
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
                  description: The ways to recover, the recommended one first, and last those that are not possible.
                  items:
                    type: object
                    properties:
                      way: {type: string}
                      summary: {type: string}
                      recommended: {type: boolean}
                      loses: {type: string}
                      notPossible: {type: string}
                      confirms: {type: array, items: {type: string}, description: What a person confirms by choosing it.}
                      byHand: {type: array, items: {type: string}}
                      choose: {type: string, description: The command that makes its plan.}
                plan:
                  type: object
                  properties:
                    digest: {type: string, description: What spec.approved is set to.}
                    recoveryID: {type: string, description: 'Once it runs: etcd-dr recover status ID'}
                    madeAt: {type: string, format: date-time}
                    way: {type: string}
                    summary: {type: string}
                    loses: {type: string}
                    effects: {type: array, items: {type: string}}
                    notes: {type: array, items: {type: string}}
                    byHand: {type: array, items: {type: string}}
                progress: {type: string, description: 'Steps that are done, of all.'}
                steps:
                  type: array
                  items:
                    type: object
                    properties:
                      title: {type: string}
                      node: {type: string}
                      state: {type: string, description: 'to-do, open, done, failed or undone.'}
                      seconds: {type: number}
                report:
                  type: object
                  properties:
                    seconds: {type: number, description: From the first step until etcd was verified.}
                    lost: {type: string}
                    verified: {type: string}
                    stillOut: {type: array, items: {type: string}, description: Members that this recovery did not bring back.}
                    setAside: {type: array, items: {type: string}, description: Where the old data lies.}
                    afterwards: {type: array, items: {type: string}, description: What is left to do by hand.}
                    warnings: {type: array, items: {type: string}}
                error:
                  type: object
                  properties:
                    code: {type: string, description: As in docs/reference/exit-statuses.md.}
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
