{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "etcd-dr.serviceAccountName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
# Pods that need the token request it in their own spec.
automountServiceAccountToken: false
{{- end }}
