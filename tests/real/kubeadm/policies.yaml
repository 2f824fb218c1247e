# Like Kyverno's webhook, this one fails closed, includes deletions, and exempts only kube-system and its own namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: pod-policy}
webhooks:
  - name: pods.policy.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Fail
    clientConfig: {caBundle: $certificate, service: {namespace: policy, name: webhook}}
    rules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE, UPDATE, DELETE]}]
    namespaceSelector:
      matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, policy]}]
---
apiVersion: $policy_api
kind: ValidatingAdmissionPolicy
metadata: {name: must-have-owner}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [namespaces], operations: [CREATE]}]
  validations:
    - expression: has(object.metadata.labels) && 'owner' in object.metadata.labels
      message: namespaces need an owner label
---
apiVersion: $policy_api
kind: ValidatingAdmissionPolicyBinding
metadata: {name: must-have-owner}
spec: {policyName: must-have-owner, validationActions: [Deny]}
