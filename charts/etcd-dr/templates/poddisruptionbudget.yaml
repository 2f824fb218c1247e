{{- include "etcd-dr.applyDefaults" . }}
{{- if include "etcd-dr.hasDisruptionBudget" . }}
# Keeps a replica running while a node is drained. A single replica gets no budget, which would only block the drain.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- if semverCompare ">=1.27-0" .Capabilities.KubeVersion.Version }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels: {{- include "etcd-dr.selector" . | nindent 6 }}
{{- end }}
