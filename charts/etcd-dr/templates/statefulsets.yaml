{{- /*
RBAC for etcd clusters that run as StatefulSets. The operator always has read access.

Recovery permissions are in a separate Role, because anyone who can create pods in a namespace can read all of its
Secrets and PVCs. That Role includes the read permissions, so it also works on its own.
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

{{- /* The rules for reading a StatefulSet. The arguments are the values and the StatefulSet as NAMESPACE/NAME. */}}
{{- define "etcd-dr.readRules" -}}
{{- $set := last . -}}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ base $set | quote }}], verbs: [get]}
- {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list]}
{{- range $kind, $references := pick (first .).statefulSets "secrets" "configMaps" }}
{{- $names := list }}
{{- range $references }}{{ if has (dir .) (list "." (dir $set)) }}{{ $names = append $names (base .) }}{{ end }}{{ end }}
{{- with $names }}
- {apiGroups: [""], resources: [{{ lower $kind }}], resourceNames: {{ uniq . | toJson }}, verbs: [get]}
{{- end }}
{{- end }}
{{- end }}

{{- define "etcd-dr.recoveryRules" -}}
{{ include "etcd-dr.readRules" . }}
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

{{- include "etcd-dr.applyDefaults" . }}
{{- $statefulSets := include "etcd-dr.statefulSets" . | fromYamlArray }}
{{- $recovery := .Values.recovery }}
{{- if and .Values.rbac.create $statefulSets }}
{{- range $statefulSets }}
{{- $args := list $.Values . }}
{{- include "etcd-dr.role" (dict "root" $ "namespace" (dir .) "name" (printf "read-%s" (base .)) "isBound" true "rules" (include "etcd-dr.readRules" $args)) }}
{{- if $recovery.enabled }}
{{- include "etcd-dr.role" (dict "root" $ "namespace" (dir .) "name" (printf "recover-%s" (base .)) "isBound" (not (empty $recovery.bind)) "rules" (include "etcd-dr.recoveryRules" $args)) }}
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
