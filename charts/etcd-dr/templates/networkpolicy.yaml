{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "etcd-dr.selector" . | nindent 6 }}
  policyTypes:
    - Ingress
    {{- if .Values.networkPolicy.egress }}
    - Egress
    {{- end }}
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
      {{- with .Values.networkPolicy.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        # Allow the `helm test` pod.
        - podSelector:
            matchLabels:
              {{- include "etcd-dr.releaseLabels" $ | nindent 14 }}
              app.kubernetes.io/component: test
      {{- end }}
    {{- if include "etcd-dr.exposesPage" . }}
    - ports:
        - {port: page, protocol: TCP}
      {{- with .Values.networkPolicy.statusPageFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
  {{- with .Values.networkPolicy.egress }}
  egress: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- if .Values.networkPolicy.egress }}
---
# In a namespace that denies egress by default, the `helm test` pod needs DNS and the operator's port.
# The rule has no peers, because a pod selector does not match a node-local DNS cache or an operator with hostNetwork.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "etcd-dr.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "etcd-dr.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: test
  policyTypes: [Egress]
  egress:
    - ports:
        {{- /* OpenShift's DNS pods listen on 5353. */}}
        {{- range list 53 5353 }}
        - {port: {{ . }}, protocol: UDP}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
        {{- /* A network plugin can apply the policy before or after it translates the Service's port. */}}
        {{- range list 9379 (int .Values.service.port) | uniq }}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
{{- end }}
{{- end }}
