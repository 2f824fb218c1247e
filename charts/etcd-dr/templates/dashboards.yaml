{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.grafana.dashboards.enabled }}
{{- with .Values.grafana.dashboards }}
{{- range $path, $content := $.Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-dashboard-%s" (include "etcd-dr.fullname" $) (base $path | trimSuffix ".json") | trunc 63 | trimSuffix "-" }}
  namespace: {{ default $.Release.Namespace $.Values.grafana.dashboards.namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list $ $.Values.grafana.dashboards.labels) | nindent 4 }}
  {{- with $.Values.grafana.dashboards.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  {{ base $path }}: |
    {{- $content | toString | trim | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
