{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.crds.enabled (hasKey .Values.config "kubernetes") }}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" }}
{{- $definition := $.Files.Get $path | fromYaml }}
{{- $isEnabled := or $.Values.recovery.enabled (ne $definition.spec.names.kind "EtcdRecovery") }}
{{- if and $isEnabled (not (include "etcd-dr.crdOwner" (list $ $definition.metadata.name))) }}
{{- $_ := set $definition.metadata "labels" (include "etcd-dr.labels" $ | fromYaml) }}
{{- /* Deleting a CRD deletes all of its objects, so `helm uninstall` must keep it. */}}
{{- $_ := set $definition.metadata "annotations" (dict "helm.sh/resource-policy" "keep") }}
---
{{ toYaml $definition }}
{{- end }}
{{- end }}
{{- end }}
