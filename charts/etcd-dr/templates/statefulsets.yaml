{{- /*
Rights for each etcd in pods. Reading is part of the operator's everyday account. What a recovery needs is a Role of its own,
because whoever makes pods in a namespace reads all Secrets and claims there; it is whole, without the one that reads.
*/}}
{{- define "etcd-dr.role" -}}
{{- $kind := ternary "Role" "ClusterRole" (hasKey . "namespace") }}
{{- $name := printf "%s-%s-%s" .root.Release.Namespace (include "etcd-dr.fullname" .root) .name }}
{{- range ternary (list $kind (printf "%sBinding" $kind)) (list $kind) .isBound }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}
metadata:
  name: {{ $name }}
  {{- with $.namespace }}
  namespace: {{ . }}
  {{- end }}
  labels: {{- include "etcd-dr.labels" $.root | nindent 4 }}
{{- if eq . $kind }}
rules: {{- $.rules | trim | nindent 2 }}
{{- else }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "etcd-dr.serviceAccountName" $.root }}
    namespace: {{ $.root.Release.Namespace }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Takes the values, and a set as NAMESPACE/NAME. */}}
{{- define "etcd-dr.readingRules" -}}
{{- $set := last . -}}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ base $set | quote }}], verbs: [get]}
- {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list]}
{{- range $kind, $said := pick (first .).statefulSets "secrets" "configMaps" }}
{{- $names := list }}
{{- range $said }}{{ if has (dir .) (list "." (dir $set)) }}{{ $names = append $names (base .) }}{{ end }}{{ end }}
{{- with $names }}
- {apiGroups: [""], resources: [{{ lower $kind }}], resourceNames: {{ uniq . | toJson }}, verbs: [get]}
{{- end }}
{{- end }}
{{- end }}

{{- define "etcd-dr.recoveryRules" -}}
{{ include "etcd-dr.readingRules" . }}
# Add and remove the scheduling gate in the pod template and in individual pods.
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ last . | base | quote }}], verbs: [patch]}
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
{{- end }}

{{- include "etcd-dr.complete" . }}
{{- $sets := include "etcd-dr.statefulSets" . | fromYamlArray }}
{{- $recovery := .Values.recovery }}
{{- if and .Values.rbac.create $sets }}
{{- range $sets }}
{{- $of := list $.Values . }}
{{- include "etcd-dr.role" (dict "root" $ "namespace" (dir .) "name" (printf "read-%s" (base .)) "isBound" true "rules" (include "etcd-dr.readingRules" $of)) }}
{{- if $recovery.enabled }}
{{- include "etcd-dr.role" (dict "root" $ "namespace" (dir .) "name" (printf "recover-%s" (base .)) "isBound" (not (empty $recovery.bind)) "rules" (include "etcd-dr.recoveryRules" $of)) }}
{{- end }}
{{- end }}
{{- $volumes := "- {apiGroups: [\"\"], resources: [persistentvolumes], verbs: [%s]}" }}
{{- if .Values.statefulSets.readVolumes }}
{{- include "etcd-dr.role" (dict "root" . "name" "read-volumes" "isBound" true "rules" (printf $volumes "get, list")) }}
{{- end }}
{{- if $recovery.enabled }}
{{- include "etcd-dr.role" (dict "root" . "name" "recover-volumes" "isBound" (not (empty $recovery.bind)) "rules" (printf $volumes "get, list, patch")) }}
{{- end }}
{{- end }}
