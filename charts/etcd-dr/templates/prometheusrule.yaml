{{- include "etcd-dr.complete" . }}
{{- if and .Values.metrics.prometheusRule.enabled (include "etcd-dr.rendersMonitoring" .) }}
{{- $said := .Values.metrics.prometheusRule }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ default .Release.Namespace $said.namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list . $said.labels) | nindent 4 }}
spec:
  groups:
    {{- range (tpl (.Files.Get "files/alerts.yaml") . | fromYaml).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (index $said.disabled .alert) }}
        - {{- $_ := set . "labels" (merge (dict) $said.additionalRuleLabels .labels) }}
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
