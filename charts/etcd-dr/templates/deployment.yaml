{{- include "etcd-dr.applyDefaults" . }}
{{- $certificates := include "etcd-dr.secret" .Values.etcdCertificates }}
{{- if and $certificates .Values.etcdCertificates.hostPath }}
{{- fail "etcdCertificates: specify either secretName or hostPath, not both" }}
{{- end }}
{{- $replicas := include "etcd-dr.replicas" . | int }}
{{- $signing := include "etcd-dr.signingSecret" . }}
{{- $signingKeyMode := ternary "0400" "0440" (not (empty (include "etcd-dr.runsAsRoot" .))) }}
{{- $affinity := include "etcd-dr.operatorAffinity" . | fromYaml }}
{{- $needsOwnNode := (default dict $affinity.podAntiAffinity).requiredDuringSchedulingIgnoredDuringExecution }}
{{- $storeVolumes := include "etcd-dr.storeVolumes" . | fromYamlArray }}
{{- $hostPaths := include "etcd-dr.kubeadmHostPaths" . | fromYamlArray }}
{{- $podLabels := merge (dict "app.kubernetes.io/component" "operator") .Values.podLabels }}
{{- if include "etcd-dr.usesWorkloadIdentity" (list . "azure") }}
{{- /* Azure's webhook injects the token only into pods that have this label. */}}
{{- $podLabels = merge $podLabels (dict "azure.workload.identity/use" "true") }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "etcd-dr.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "etcd-dr.labels" . | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  {{- if .Values.strategy }}
  strategy: {{- toYaml .Values.strategy | nindent 4 }}
  {{- else if and (eq $replicas 1) (include "etcd-dr.exclusiveResource" .) }}
  # The old and new pods cannot run at the same time, because they cannot share {{ include "etcd-dr.exclusiveResource" . }}.
  strategy: {type: Recreate}
  {{- else if and (gt $replicas 1) (or (include "etcd-dr.exclusiveResource" .) $needsOwnNode) }}
  # There may be no node for an extra pod. While one replica is replaced, another keeps running.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  {{- else }}
  # The old pods run until a new pod is ready, so an invalid configuration or store does not interrupt backups. Without
  # leases, an old and a new pod may both take a scheduled snapshot. Both snapshots are complete.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- end }}
  selector:
    matchLabels: {{- include "etcd-dr.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "etcd-dr.labelsWith" (list . $podLabels) | nindent 8 }}
      annotations:
        # The configuration is read only at startup. This checksum replaces the pods when it changes.
        etcd-dr/config: {{ include "etcd-dr.configFile" . | sha256sum }}
        {{- if and .Values.kubeadm (not (hasKey .Values.podAnnotations "kubectl.kubernetes.io/default-container")) }}
        kubectl.kubernetes.io/default-container: operator
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "etcd-dr.serviceAccountName" . }}
      {{- if include "etcd-dr.usesKubernetesApi" . }}
      # Required for requests, records, events and leases in one namespace. See the permissions in rbac.yaml.
      automountServiceAccountToken: true
      {{- else if include "etcd-dr.statefulSets" . }}
      # Required to read the etcd StatefulSets. See the permissions in statefulsets.yaml.
      automountServiceAccountToken: true
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      enableServiceLinks: false
      {{- with include "etcd-dr.pullSecrets" . }}
      imagePullSecrets: {{- nindent 8 . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if include "etcd-dr.runsAsRoot" . }}
      # Only root can read kubeadm's keys (mode 0600), so the pod runs as root.
      securityContext: {{- include "etcd-dr.mergeWithDefaults" (list .Values.podSecurityContext "runAsUser: 0\nseccompProfile: {type: RuntimeDefault}") | nindent 8 }}
      {{- else }}
      securityContext: {{- include "etcd-dr.podSecurity" . | nindent 8 }}
      {{- end }}
      {{- if .Values.kubeadm }}
      initContainers: {{- include "etcd-dr.kubeletSettingsContainer" . | nindent 8 }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "etcd-dr.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [operator]
          # If the operator rejects its configuration, `kubectl describe pod` shows the error.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            # Set as a variable so that commands run with `kubectl exec` also find the configuration.
            - name: ETCD_DR_CONFIG
              value: /etc/etcd-dr/config/etcd-dr.yaml
            {{- if include "etcd-dr.hasImmutableConfig" . }}
            # Makes configuration errors refer to Helm values instead of the file.
            - name: HELM_RELEASE
              value: {{ quote .Release.Name }}
            {{- end }}
            # The status page and notifications use this name in `kubectl exec` commands.
            - name: OPERATOR_DEPLOYMENT
              value: {{ .Release.Namespace }}/{{ include "etcd-dr.fullname" . }}
            # Listen on both IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            {{- if .Values.kubeadm }}
            - name: NODE_FILES_ROOT
              value: /host
            {{- end }}
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: {{ include "etcd-dr.podTemplateDigest" . | quote }}
            {{- if and (include "etcd-dr.exposesPage" .) (not (include "etcd-dr.hasOverride" (list . "status_page" "__LISTEN"))) }}
            {{- $key := "status_page" }}
            {{- if include "etcd-dr.writesFormerKeys" . }}{{ $key = include "etcd-dr.formerConfigKey" (list . $key) }}{{ end }}
            - name: ETCD_DR_{{ upper $key }}__LISTEN
              value: "[::]:9380"
            {{- end }}
            {{- if .Values.recovery.enabled }}
            - name: ETCD_DR_KUBERNETES__RECOVERIES
              value: "true"
            - name: ETCD_DR_STATE_DIR
              value: /var/lib/etcd-dr/recovery
            {{- end }}
            {{- $leases := include "etcd-dr.fullname" . | trunc 53 | trimSuffix "-" }}
            {{- if and (include "etcd-dr.usesLeases" .) (ne $leases "etcd-dr") (not (dig "leases" "name" "" .Values.config.kubernetes)) }}
            # Separate leases keep releases in one namespace from competing for clusters that have the same name.
            - name: ETCD_DR_KUBERNETES__LEASES__NAME
              value: {{ $leases }}
            {{- end }}
            {{- with include "etcd-dr.sharedSigningSecret" . }}
            # `etcd-dr status` uses this name in the command that gives the operator its signing key.
            - name: OPERATOR_SIGNING_SECRET
              value: {{ $.Release.Namespace }}/{{ . }}
            {{- end }}
            {{- if and $signing .Values.signing.nodes (not (contains " NODE_NAME " (include "etcd-dr.envNames" .))) }}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- with include "etcd-dr.env" . }}
            {{- nindent 12 . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 9379}
            {{- if include "etcd-dr.exposesPage" . }}
            - {name: page, containerPort: 9380}
            {{- end }}
          # The probes check only the operator. They do not depend on etcd, because restarting the operator cannot fix
          # etcd.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources: {{- include "etcd-dr.resources" . | nindent 12 }}
          {{- if $hostPaths }}
          {{- $security := include "etcd-dr.defaultContainerSecurity" . | fromYaml }}
          {{- $_ := set $security.capabilities "add" (list "DAC_OVERRIDE") }}
          # Another user, such as etcd, can own the node's files. DAC_READ_SEARCH is not a safer choice: the mounts are
          # read-only anyway, and it would allow open_by_handle_at(2), which reaches files outside them.
          securityContext: {{- include "etcd-dr.mergeWithDefaults" (list .Values.securityContext (toYaml $security)) | nindent 12 }}
          {{- else }}
          securityContext: {{- include "etcd-dr.containerSecurity" . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/etcd-dr/config, readOnly: true}
            - {name: scratch, mountPath: /var/lib/etcd-dr/scratch}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.recovery.enabled }}
            - {name: recovery, mountPath: /var/lib/etcd-dr/recovery}
            {{- if .Values.recovery.identitySecretName }}
            - {name: identity, mountPath: /etc/etcd-dr/identity, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if include "etcd-dr.mountsKubeadmFiles" . }}
            - {name: kubeadm-files, mountPath: /etc/kubernetes, readOnly: true}
            {{- end }}
            {{- if .Values.kubeadm }}
            # Not read-only, because the container runtime creates mount points in this emptyDir.
            - {name: kubeadm-host, mountPath: /host}
            {{- end }}
            {{- range $index, $path := $hostPaths }}
            - {name: kubeadm-host-{{ $index }}, mountPath: {{ print "/host" $path | quote }}, readOnly: true}
            {{- end }}
            {{- if or $certificates .Values.etcdCertificates.hostPath }}
            - {name: etcd-certificates, mountPath: /etc/etcd-dr/pki, readOnly: true}
            {{- end }}
            {{- if include "etcd-dr.secret" .Values.storeCredentials }}
            - {name: store-credentials, mountPath: /etc/etcd-dr/store, readOnly: true}
            {{- end }}
            {{- range $storeVolumes }}
            - {name: {{ .name }}, mountPath: {{ .mountPath }}, readOnly: true}
            {{- end }}
            {{- if $signing }}
            {{- /* If each node has its own key, mount only the key of the pod's node. */}}
            - {name: signing, mountPath: /etc/etcd-dr/signing, readOnly: true{{ if .Values.signing.nodes }}, subPathExpr: $(NODE_NAME){{ end }}}
            {{- end }}
            {{- if include "etcd-dr.secret" .Values.statusPage }}
            - {name: page, mountPath: /etc/etcd-dr/page, readOnly: true}
            {{- end }}
            {{- if .Values.talos.serviceAccount }}
            - {name: talos, mountPath: /var/run/secrets/talos.dev, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: {{ include "etcd-dr.mountedConfigMap" . }}}
              {{- if and (not $signing) (include "etcd-dr.sharedSigningSecret" .) }}
              # The running operator starts to sign as soon as this key appears next to its configuration.
              - secret:
                  name: {{ include "etcd-dr.defaultSigningSecret" . }}
                  optional: true
                  items: [{key: signing.key, path: signing.key, mode: {{ $signingKeyMode }}}]
              {{- end }}
        - name: scratch
          emptyDir:
            sizeLimit: {{ .Values.scratch.sizeLimit }}
            {{- with .Values.scratch.medium }}
            medium: {{ . }}
            {{- end }}
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        {{- if .Values.recovery.enabled }}
        - name: recovery
          persistentVolumeClaim: {claimName: {{ include "etcd-dr.recoveryClaim" . }}}
        {{- with .Values.recovery.identitySecretName }}
        - name: identity
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- if include "etcd-dr.mountsKubeadmFiles" . }}
        # The PKI, the static pod manifests, and the files that they refer to, such as the EncryptionConfiguration.
        - name: kubeadm-files
          hostPath: {path: /etc/kubernetes, type: Directory}
        {{- end }}
        {{- if .Values.kubeadm }}
        - name: kubeadm-host
          emptyDir: {sizeLimit: 16Mi}
        # Only the init container mounts these two directories.
        - name: kubeadm-etc
          hostPath: {path: /etc, type: Directory}
        - name: kubeadm-kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        {{- end }}
        {{- range $index, $path := $hostPaths }}
        - name: kubeadm-host-{{ $index }}
          hostPath: {path: {{ quote $path }}}
        {{- end }}
        {{- if $certificates }}
        - name: etcd-certificates
          secret: {secretName: {{ $certificates }}, defaultMode: 0440}
        {{- else if .Values.etcdCertificates.hostPath }}
        - name: etcd-certificates
          hostPath: {path: {{ .Values.etcdCertificates.hostPath }}, type: Directory}
        {{- end }}
        {{- with include "etcd-dr.secret" .Values.storeCredentials }}
        - name: store-credentials
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- range $storeVolumes }}
        - name: {{ .name }}
          {{- toYaml .source | nindent 10 }}
        {{- end }}
        {{- if $signing }}
        - name: signing
          secret:
            secretName: {{ $signing }}
            defaultMode: {{ $signingKeyMode }}
            {{- with .Values.signing.nodes }}
            items:
              {{- range . }}
              - {key: {{ quote . }}, path: {{ printf "%s/signing.key" . | quote }}}
              {{- end }}
            {{- end }}
        {{- end }}
        {{- with include "etcd-dr.secret" .Values.statusPage }}
        - name: page
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.talos.serviceAccount }}
        # Talos creates this Secret from the talos.dev ServiceAccount. The pod waits until it exists.
        - name: talos
          secret: {secretName: {{ include "etcd-dr.talosName" . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with include "etcd-dr.schedulingFields" (list . $affinity) | trim }}
      {{- nindent 6 . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- toYaml . | nindent 10 }}
          {{- if not .labelSelector }}
          labelSelector:
            matchLabels: {{- include "etcd-dr.selector" $ | nindent 14 }}
          {{- end }}
        {{- end }}
      {{- end }}
