{{- /*
Validates `config` with `etcd-dr config check` from the release's image, as part of `helm test` and before an upgrade.

The Job copies the settings of the operator's pod, so that it is admitted and scheduled wherever the operator is. It must
run next to the operator, so it has none of the operator's ports, volumes or pod anti-affinity. Sidecars are disabled,
because they would keep the Job running.
*/}}
{{- include "etcd-dr.applyDefaults" . }}
{{- $deployment := include (print .Template.BasePath "/deployment.yaml") . | fromYaml }}
{{- $pod := $deployment.spec.template.spec }}
{{- $operator := first $pod.containers }}
{{- $name := printf "%s-check" (include "etcd-dr.fullname" . | trunc 57 | trimSuffix "-") }}
{{- $labels := dict "app.kubernetes.io/component" "check" }}

{{- $isNeeded := false }}
{{- if .Release.IsUpgrade }}
{{- /* An upgrade that replaces no pod, such as `--set recovery.bind=true` during an outage, must not wait for a Job. */}}
{{- $installed := lookup "apps/v1" "Deployment" .Release.Namespace $deployment.metadata.name }}
{{- $isNeeded = not (contains (include "etcd-dr.podTemplateDigest" .) (toJson $installed.spec)) }}
{{- else }}
{{- /*
Argo CD renders every sync as an installation, and also runs the hook before the first sync, when an image pull Secret
may not exist yet. The hook is therefore added only if the rollout stops an old pod before a new pod is ready.
*/}}
{{- $maxUnavailable := dig "maxUnavailable" "25%" (default dict $deployment.spec.strategy.rollingUpdate) }}
{{- $isNeeded = not (has (toString $maxUnavailable) (list "0" "0%")) }}
{{- end }}
{{- $isEnabled := ne (toString .Values.checkBeforeUpgrade) "false" }}
{{- $events := ternary "pre-upgrade,test" "test" (and $isEnabled $isNeeded) }}

{{- /* Variables can override settings. Their Secrets are optional, because a parent chart may create them later. */}}
{{- $variables := list }}
{{- range $operator.env }}
{{- range pick (default dict .valueFrom) "secretKeyRef" "configMapKeyRef" }}{{ if . }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}
{{- if not (hasPrefix "ETCD_DR_TRUST__SIGNERS_FILES" .name) }}{{ $variables = append $variables . }}{{ end }}
{{- end }}
{{- range $operator.envFrom }}
{{- range pick . "secretRef" "configMapRef" }}{{ if . }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list . $labels) | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data: {{- include "etcd-dr.configData" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labelsWith" (list . $labels) | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- include "etcd-dr.labelsWith" (list . (merge (dict "sidecar.istio.io/inject" "false") $labels .Values.podLabels)) | nindent 8 }}
      annotations:
        linkerd.io/inject: disabled
    spec:
      restartPolicy: Never
      {{- if or (not .Values.serviceAccount.create) (and .Release.IsUpgrade (lookup "v1" "ServiceAccount" .Release.Namespace $pod.serviceAccountName)) }}
      # The service account may provide image pull Secrets, or permission to use the security context.
      serviceAccountName: {{ $pod.serviceAccountName }}
      {{- end }}
      automountServiceAccountToken: false
      {{- pick $pod "enableServiceLinks" "hostNetwork" "imagePullSecrets" "priorityClassName" "securityContext" | toYaml | nindent 6 }}
      {{- with include "etcd-dr.placement" . | trim }}
      {{- nindent 6 . }}
      {{- end }}
      containers:
        - args: [config, check]
          {{- pick $operator "name" "image" "imagePullPolicy" "envFrom" "resources" "securityContext" "terminationMessagePolicy" | toYaml | nindent 10 }}
          env:
            {{- toYaml $variables | nindent 12 }}
            # The command reads these files, but they are not mounted.
            - {name: ETCD_DR_TRUST__SIGNERS_FILES, value: "[]"}
          volumeMounts:
            - {name: config, mountPath: /etc/etcd-dr/config, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
