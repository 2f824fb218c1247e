{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.metrics.podMonitor.enabled (include "etcd-dr.rendersMonitoring" .) }}
{{- if .Values.metrics.serviceMonitor.enabled }}
{{- fail "metrics: enable serviceMonitor or podMonitor, not both, because every sample would be stored twice" }}
{{- end }}
{{- with .Values.metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "etcd-dr.fullname" $ }}
  namespace: {{ default $.Release.Namespace .namespace }}
  labels: {{- include "etcd-dr.monitoringLabels" (list $ .labels "podMonitor") | nindent 4 }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels: {{- include "etcd-dr.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval }}
      scrapeTimeout: {{ .scrapeTimeout }}
      honorLabels: {{ .honorLabels }}
      {{- with .relabelings }}
      relabelings: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
