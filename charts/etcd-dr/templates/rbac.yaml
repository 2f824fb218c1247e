{{- include "etcd-dr.applyDefaults" . }}
{{- if hasKey .Values.config "kubernetes" }}
{{- $kubernetes := .Values.config.kubernetes | default dict }}
{{- $namespace := $kubernetes.namespace | default .Release.Namespace }}
{{- if .Values.rbac.create }}
# Grants access only to requests, records, events and leases in one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ $namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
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
  {{- if .Values.recovery.enabled }}
  # The operator cannot modify the spec, so it cannot approve a recovery.
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch]
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries/status]
    verbs: [patch]
  {{- end }}
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The operator uses one lease for each protected cluster.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ $namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "etcd-dr.fullname" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "etcd-dr.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- if .Values.rbac.aggregate }}
{{- range $role, $verbs := dict "view" (list "get" "list" "watch") "edit" (list "create" "delete") }}
---
# Aggregated to the built-in user-facing roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ printf "%s-%s-%s" $.Release.Namespace (include "etcd-dr.fullname" $) $role | trunc 63 | trimSuffix "-" }}
  labels:
    {{- include "etcd-dr.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
    {{- if eq $role "edit" }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- end }}
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots, etcddrills{{ if and $.Values.recovery.enabled (eq $role "view") }}, etcdrecoveries{{ end }}]
    verbs: {{ toJson $verbs }}
{{- end }}
{{- if and .Values.recovery.enabled (not .Values.recovery.approvers) }}
---
# Write access to an EtcdRecovery is the permission to approve it. `admin` gets it, and `edit` does not. However, `edit` in the
# release's namespace can act as the operator, and needs no approval to use the permissions that recovery.bind grants.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ include "etcd-dr.fullname" . }}-approve
  labels:
    {{- include "etcd-dr.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch, create, update, patch, delete]
{{- end }}
{{- end }}
{{- if and .Values.recovery.enabled .Values.recovery.approvers }}
---
# Write access to an EtcdRecovery is the permission to approve it. This Role replaces the ClusterRole that is aggregated to `admin`.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Namespace }}-{{ include "etcd-dr.fullname" . }}-approve
  namespace: {{ $namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdrecoveries]
    verbs: [get, list, watch, create, update, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ include "etcd-dr.fullname" . }}-approve
  namespace: {{ $namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Namespace }}-{{ include "etcd-dr.fullname" . }}-approve
subjects: {{- toYaml .Values.recovery.approvers | nindent 2 }}
{{- end }}
{{- end }}
