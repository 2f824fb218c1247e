{{- /*
Each pod mounts an immutable copy of the configuration that it was created with. If new pods reject their configuration,
the old pods can therefore still restart, and their ReplicaSet can still replace them.
*/}}
{{- include "etcd-dr.applyDefaults" . }}
{{- $copies := dict }}
{{- if include "etcd-dr.hasImmutableConfig" . }}
{{- $_ := set $copies (include "etcd-dr.mountedConfigMap" .) (include "etcd-dr.configData" . | printf "%s\n" | fromYaml) }}
{{- end }}

{{- /* Helm deletes the objects that an upgrade does not render, so also render the copies that are still in use. */}}
{{- if .Release.IsUpgrade }}
{{- range (lookup "apps/v1" "ReplicaSet" .Release.Namespace "").items }}
{{- $owner := first (default (list dict) .metadata.ownerReferences) }}
{{- if and .spec.replicas (eq (toString $owner.name) (include "etcd-dr.fullname" $)) }}
{{- range .spec.template.spec.volumes }}
{{- $source := first (dig "projected" "sources" (list .) .) }}
{{- if and (eq .name "config") $source.configMap }}
{{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace $source.configMap.name }}
{{- if $installed.immutable }}{{ $_ := set $copies $source.configMap.name $installed.data }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- range $name, $data := $copies }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "etcd-dr.labels" $ | nindent 4 }}
  annotations:
    # Argo CD cannot look up the copies that are in use. This makes it delete a copy only after the rollout succeeds.
    argocd.argoproj.io/sync-options: PruneLast=true
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}
