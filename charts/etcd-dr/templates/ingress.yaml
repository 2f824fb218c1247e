{{- include "etcd-dr.applyDefaults" . }}
{{- if .Values.statusPage.ingress.enabled }}
{{- if not (include "etcd-dr.exposesPage" .) }}
{{- fail "statusPage.ingress requires a status page with authentication; set config.status_page.enabled, and either config.status_page.token_file or config.status_page.proxy" }}
{{- end }}
{{- with .Values.statusPage.ingress }}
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
    - host: {{ required "statusPage.ingress.host is required; specify the host name of the status page" .host }}
      http:
        paths:
          - path: {{ default "/" (include "etcd-dr.config" $ | fromYaml).status_page.base_path }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "etcd-dr.fullname" $ }}
                port: {name: page}
  {{- with .tlsSecretName }}
  tls:
    - hosts: [{{ $.Values.statusPage.ingress.host }}]
      secretName: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
