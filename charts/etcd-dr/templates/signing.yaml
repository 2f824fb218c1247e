{{- include "etcd-dr.applyDefaults" . }}
{{- if and .Values.signing.create (not (include "etcd-dr.secret" .Values.signing)) }}
{{- $name := include "etcd-dr.signingSecret" . }}
{{- /* Keep existing keys. Regenerating a key would make all earlier snapshots untrusted. */}}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $keys := deepCopy (default dict $existing.data) }}
{{- range default (list "signing.key") .Values.signing.nodes }}
{{- if not (hasKey $keys .) }}{{ $_ := set $keys . (genPrivateKey "ed25519" | b64enc) }}{{ end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
  annotations:
    # Keep the key, so that a reinstalled release can sign with it.
    helm.sh/resource-policy: keep
type: Opaque
data: {{- toYaml $keys | nindent 2 }}
{{- end }}
