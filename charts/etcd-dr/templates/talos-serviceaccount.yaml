{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.talos.serviceAccount }}
# Talos creates a Secret with the same name. It contains a talosconfig with these roles, which is valid for six hours
# and renewed automatically. Do not create that Secret yourself, or Talos fails with "Secret already exists and is not
# managed by controller".
apiVersion: talos.dev/v1alpha1
kind: ServiceAccount
metadata:
  name: {{ include "etcd-dr.talosName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
spec:
  roles: {{- toYaml .Values.talos.roles | nindent 4 }}
{{- end }}
