{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.page.ingress.enabled }}
{{- if not (include "etcd-dr.exposesPage" .) }}
{{- fail "page.ingress requires a status page with authentication; set config.page.enabled, and either config.page.token_file or config.page.proxy" }}
{{- end }}
{{- with .Values.page.ingress }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "etcd-dr.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "etcd-dr.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  rules:
    - host: {{ required "page.ingress.host is required; specify the host name of the status page" .host }}
      http:
        paths:
          - path: {{ default "/" (include "etcd-dr.config" $ | fromYaml).page.base_path }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "etcd-dr.fullname" $ }}
                port: {name: page}
  {{- with .tlsSecretName }}
  tls:
    - hosts: [{{ $.Values.page.ingress.host }}]
      secretName: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
