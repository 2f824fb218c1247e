{{- include "etcd-dr.applyDefaults" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "etcd-dr.selector" . | nindent 4 }}
  # Metrics and the status page must remain available when a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - name: metrics
      port: {{ .Values.service.port }}
      targetPort: metrics
    {{- if include "etcd-dr.exposesPage" . }}
    - name: page
      port: {{ .Values.statusPage.port }}
      targetPort: page
    {{- end }}
