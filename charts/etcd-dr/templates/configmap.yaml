{{- include "etcd-dr.applyDefaults" . }}
{{- if not .Values.config.clusters }}
{{- fail "config.clusters is empty; configure at least one cluster to protect (see deploy/examples)" }}
{{- end }}
{{- with include "etcd-dr.validateValues" . | trim }}
{{- fail (printf "\nthe values are invalid, so nothing was changed:\n\n%s\n\nFor all values, see charts/etcd-dr/README.md" (regexReplaceAll "\n+" . "\n")) }}
{{- end }}
{{- with include "etcd-dr.validateConfig" . | trim }}
{{- fail (printf "\nthe etcd-dr configuration is invalid, so nothing was changed:\n\n%s\n\nFor all keys of config, see docs/reference/configuration.md" (regexReplaceAll "\n+" . "\n")) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
data: {{- include "etcd-dr.configData" . | nindent 2 }}
