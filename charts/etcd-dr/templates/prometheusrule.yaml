{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.metrics.prometheusRule.enabled (include "etcd-dr.rendersMonitoring" .) }}
{{- $settings := .Values.metrics.prometheusRule }}
{{- $runbookUrl := include "etcd-dr.runbookUrl" . }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ default .Release.Namespace $settings.namespace }}
  labels: {{- include "etcd-dr.monitoringLabels" (list . $settings.labels "rule") | nindent 4 }}
spec:
  groups:
    {{- range (tpl (.Files.Get "files/alerts.yaml") . | fromYaml).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (index $settings.disabled .alert) }}
        {{- if $runbookUrl }}
        {{- $_ := set .annotations "runbook_url" (printf "%s/%s.md" $runbookUrl (base .annotations.runbook_command)) }}
        {{- end }}
        - {{- $_ := set . "labels" (merge (dict) $settings.additionalRuleLabels .labels) }}
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
