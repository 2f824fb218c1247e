{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.metrics.serviceMonitor.enabled (include "etcd-dr.rendersMonitoring" .) }}
{{- with .Values.metrics.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "etcd-dr.fullname" $ }}
  namespace: {{ default $.Release.Namespace .namespace }}
  labels: {{- include "etcd-dr.monitoringLabels" (list $ .labels "serviceMonitor") | nindent 4 }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels: {{- include "etcd-dr.selector" $ | nindent 6 }}
  endpoints:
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
