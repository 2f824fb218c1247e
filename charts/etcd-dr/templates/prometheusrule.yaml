{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.metrics.prometheusRule.enabled (include "etcd-dr.rendersMonitoring" .) }}
{{- $settings := .Values.metrics.prometheusRule }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ default .Release.Namespace $settings.namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list . $settings.labels) | nindent 4 }}
spec:
  groups:
    {{- range (tpl (.Files.Get "files/alerts.yaml") . | fromYaml).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (index $settings.disabled .alert) }}
        - {{- $_ := set . "labels" (merge (dict) $settings.additionalRuleLabels .labels) }}
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
