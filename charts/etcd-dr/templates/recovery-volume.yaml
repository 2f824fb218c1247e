{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.recovery.enabled (not .Values.recovery.volume.existingClaim) }}
{{- with .Values.recovery.volume }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "etcd-dr.recoveryClaim" $ }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "etcd-dr.labels" $ | nindent 4 }}
  annotations:
    # The volume may contain the last copy of a member's data.
    helm.sh/resource-policy: keep
spec:
  accessModes: [{{ .accessMode }}]
  {{- with .storageClassName }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources: {requests: {storage: {{ .size }}}}
{{- end }}
{{- end }}
