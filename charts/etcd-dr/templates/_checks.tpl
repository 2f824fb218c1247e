{{- /*
The checks that only the chart can make: Secrets, mounts, permissions, object names and volume sizes. Each template
prints one line per error, with the value, the problem and the fix.

Do not validate the settings in `config` here. The operator does that, at startup and in config-check.yaml.
*/}}

{{- /* Rejects secrets and unmounted files in `config`. Sections that an ETCD_DR_… variable overrides are skipped. */}}
{{- define "etcd-dr.validateConfig" -}}
{{- $context := dict "values" .Values "fileSettings" (.Files.Get "files/settings.yaml" | fromYaml).file_settings }}
{{- range $key, $value := include "etcd-dr.config" . | fromYaml }}
{{- if not (include "etcd-dr.hasOverride" (list $ $key "(__[^ ]*)?")) }}
{{- include "etcd-dr.validateField" (dict "value" $value "field" (printf "config.%s" $key) "context" $context) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Validates the values outside `config`. */}}
{{- define "etcd-dr.validateValues" -}}
{{- $values := .Values }}
{{- include "etcd-dr.validateStoreCredentials" . }}
{{- include "etcd-dr.validateKubeadm" . }}
{{- if and $values.signing.create (not (include "etcd-dr.secret" $values.signing)) (not (include "etcd-dr.hasClusterAccess" .)) }}
{{- $name := include "etcd-dr.signingSecret" . }}
- signing.create requires Helm to have access to the cluster, or every render would generate a new key; create the Secret with these commands, and set signing.secretName: {{ $name }}
{{- range default (list "signing.key") $values.signing.nodes }}
    etcd-dr config keygen --signing --to {{ . }}
{{- end }}
    kubectl -n {{ .Release.Namespace }} create secret generic {{ $name }}{{ range default (list "signing.key") $values.signing.nodes }} --from-file={{ . }}{{ end }}
{{ end }}
{{- if and $values.signing.nodes (not (include "etcd-dr.signingSecret" .)) }}
- signing.nodes requires a Secret with the nodes' keys; set signing.create: true or signing.secretName
{{ end }}
{{- $statefulSets := include "etcd-dr.statefulSets" . | fromYamlArray }}
{{- range $statefulSets }}
{{- if not (regexMatch "^[a-z0-9][a-z0-9-]*/[^/]+$" .) }}
- cannot create a Role for the StatefulSet {{ quote . }}; set config.clusters[].control_plane.pods.statefulset to NAMESPACE/NAME
{{ end }}
{{- end }}
{{- $namespaces := list }}
{{- range $statefulSets }}{{ $namespaces = append $namespaces (dir .) }}{{ end }}
{{- range $kind := list "secrets" "configMaps" }}
{{- range get $values.statefulSets $kind }}
{{- if not (ternary (has (dir .) $namespaces) (not (empty $statefulSets)) (contains "/" .)) }}
- statefulSets.{{ $kind }} lists {{ . }}, which is not in the namespace of any configured StatefulSet; use NAMESPACE/NAME with the namespace from a cluster's control_plane.pods.statefulset
{{ end }}
{{- end }}
{{- end }}
{{- if $values.recovery.enabled }}
{{- if not (include "etcd-dr.usesKubernetesApi" .) }}
- recovery.enabled requires the Kubernetes API; set config.kubernetes: {}
{{ end }}
{{- if not (contains "\"platform\":\"pods\"" (toJson $values.config)) }}
- recovery.enabled requires a cluster with control_plane: {platform: pods}; to recover other clusters, run `etcd-dr restore` outside the cluster
{{ end }}
{{- else if or $values.recovery.bind $values.recovery.identitySecretName (include "etcd-dr.valueAt" (list $values.config "kubernetes.recoveries")) }}
- recovery.bind, recovery.identitySecretName and config.kubernetes.recoveries have no effect on their own; set recovery.enabled: true
{{ end }}
{{- if regexMatch ":[^/]*$|@" $values.image.repository }}
- image.repository {{ quote $values.image.repository }} must not include a tag or a digest; use image.tag or image.digest
{{ end }}
{{- if and (not (kindIs "string" $values.image.tag)) (contains "." (toJson $values.image.tag)) }}
- image.tag {{ toJson $values.image.tag }} must be a string; quote it, because YAML reads 1.10 as the number 1.1
{{ end }}
{{- /* If the scratch volume fills up, the pod is evicted and its buffered changes are lost. */}}
{{- $bufferBytes := 0 }}
{{- range default list (include "etcd-dr.config" . | fromYaml).clusters }}
{{- if and (kindIs "map" .) (eq (dig "change_log" "enabled" "" . | toString) "true") (ne (toString .scratch) "false") }}
{{- $bufferBytes = add $bufferBytes 536870912 (dig "change_log" "max_waiting_bytes" 1073741824 . | int64) }}
{{- end }}
{{- end }}
{{- $scratchBytes := include "etcd-dr.bytes" $values.scratch.sizeLimit | int64 }}
{{- if and $scratchBytes (gt $bufferBytes $scratchBytes) }}
- scratch.sizeLimit {{ $values.scratch.sizeLimit }} is too small to buffer changes while the store is unreachable; use at least {{ ceil (divf $bufferBytes 1073741824) }}Gi plus the size of the largest database, or reduce config.clusters[].change_log.max_waiting_bytes
{{ end }}
{{- $memoryLimit := include "etcd-dr.valueAt" (list (include "etcd-dr.resources" . | fromYaml) "limits.memory") }}
{{- $memory := include "etcd-dr.bytes" $memoryLimit | int64 }}
{{- if and $memory (eq $values.scratch.medium "Memory") (gt $bufferBytes $memory) }}
- scratch.medium "Memory" counts toward resources.limits.memory ({{ $memoryLimit }}), which is too small to buffer changes while the store is unreachable; remove scratch.medium, or set a limit above {{ ceil (divf $bufferBytes 1073741824) }}Gi
{{ end }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" (include "etcd-dr.fullname" .)) }}
- {{ ternary "fullnameOverride" "nameOverride" (not (empty $values.fullnameOverride)) }} results in the invalid Kubernetes name {{ include "etcd-dr.fullname" . | quote }}; use only a-z, 0-9 and '-', and start with a letter
{{ end }}
{{- end }}

{{- /* Rejects `kubeadm` for a cluster that cannot be a kubeadm control plane, and settings that need it. */}}
{{- define "etcd-dr.validateKubeadm" -}}
{{- $config := include "etcd-dr.config" . | fromYaml }}
{{- range $i, $cluster := $config.clusters }}
{{- if and $.Values.kubeadm (eq $i 0) }}
{{- if or (kindIs "map" .talos) .external_backups .control_plane }}
- kubeadm applies to the first cluster in config.clusters, which must not have talos, external_backups or control_plane; list the kubeadm cluster first, without these sections
{{ end }}
{{- else if and (not $.Values.kubeadm) (not (contains "/etc/kubernetes" (toJson $.Values.extraVolumeMounts))) }}
{{- if or (include "etcd-dr.valueAt" (list . "etcd.kubeadm")) (and (include "etcd-dr.valueAt" (list . "control_plane_files.kubeadm")) (not .control_plane)) }}
- config.clusters[{{ $i }}] reads kubeadm's files, which are not mounted in the pod; set the top-level value kubeadm: true
{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Rejects credentials that no store would use. */}}
{{- define "etcd-dr.validateStoreCredentials" -}}
{{- $stores := dict }}
{{- range (include "etcd-dr.config" . | fromYaml).stores }}{{ $_ := set $stores .name . }}{{ end }}
{{- range $name, $settings := .Values.storeCredentials.stores }}
{{- $field := printf "storeCredentials.stores.%s" $name }}
{{- $entry := include "etcd-dr.storeEntry" (list $.Values $name) | fromYaml }}
{{- if kindIs "invalid" $settings }}
{{- /* A null entry removes one from an earlier values file. */}}
{{- else if not (hasKey $stores $name) }}
- {{ $field }} refers to a store that is not defined in config.stores; add it there{{ with keys $stores | sortAlpha }}, or use {{ join " or " . }}{{ end }}
{{ else if (get $stores $name).directory }}
- {{ $field }} refers to a directory, which needs no credentials; remove the entry, and mount the directory with extraVolumes and extraVolumeMounts
{{ else if and $settings.ca (eq (empty $entry.caSecret) (empty $entry.caConfigMap)) }}
- {{ $field }}.ca requires one source for the CA bundle; specify either secretName or configMapName
{{ else if and $entry.secret (contains "/etc/etcd-dr/store/" (include "etcd-dr.credentialFiles" (list $ (get $stores $name)))) }}
- {{ $field }}.secretName has no effect, because the store reads its credentials from /etc/etcd-dr/store; in config.stores, remove those paths or change their directory to /etc/etcd-dr/credentials/{{ $name }}
{{ end }}
{{- end }}
{{- with $shared := include "etcd-dr.secret" .Values.storeCredentials }}
{{- $isUsed := contains "/etc/etcd-dr/store" (toJson $.Values) }}
{{- range $stores }}{{ if .s3 }}{{ $isUsed = true }}{{ end }}{{ end }}
{{- range $name, $store := $stores }}
{{- if and (not $isUsed) (or .azure .gcs) (not (include "etcd-dr.credentialFiles" (list $ .) | fromYaml)) }}
- storeCredentials.secretName applies only to S3 stores; to use the Secret for store {{ quote $name }}, set storeCredentials.stores.{{ $name }}.secretName: {{ $shared }} instead
{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Validates each string in `value`, recursively. `field` is the path of `value`, such as `config.stores[0]`. */}}
{{- define "etcd-dr.validateField" -}}
{{- $args := . }}
{{- if kindIs "slice" .value }}
{{- range $i, $entry := .value }}
{{- include "etcd-dr.validateField" (dict "value" $entry "field" (printf "%s[%d]" $args.field $i) "context" $args.context) }}
{{- end }}
{{- else if kindIs "map" .value }}
{{- range $key, $entry := .value }}
{{- include "etcd-dr.validateField" (dict "value" $entry "field" (printf "%s.%s" $args.field $key) "context" $args.context) }}
{{- end }}
{{- else if kindIs "string" .value }}
{{- $setting := regexReplaceAll "\\[[0-9]+\\]" .field "" }}
{{- if has $setting .context.fileSettings }}
{{- include "etcd-dr.validateFile" . }}
{{- else }}
{{- include "etcd-dr.rejectSecret" (merge (dict "setting" $setting) .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Rejects a value that would put a secret into the ConfigMap. The value is not printed, because it may end up in CI logs. */}}
{{- define "etcd-dr.rejectSecret" -}}
{{- if regexMatch "AGE-(SECRET-KEY|PLUGIN)-|(?i:age-secret-key-1)|-----BEGIN .*PRIVATE KEY" .value }}
- {{ .field }} contains a private key, which must not be stored in a ConfigMap; specify the public key instead
{{ else if and (regexMatch "[.](endpoints?|bucket)$" .setting) (contains "@" .value) }}
- {{ .field }} contains credentials, which must not be stored in a ConfigMap; remove them, and mount them from a Secret
{{ else if and (regexMatch "[.]azure[.](endpoint|account|container)$" .setting) (regexMatch "[?;=@]" .value) }}
- {{ .field }} contains parameters or credentials, which must not be stored in a ConfigMap; remove them, and use account_key_file, sas_token_file or connection_string_file
{{ end }}
{{- end }}

{{- /*
Rejects a file path that is not mounted in the pod.

Paths that the image provides (such as /usr, /opt and /etc/ssl) or that the cluster injects (/run/secrets) are allowed.
Files that only a recovery reads are also allowed, because the recovery may run on another machine.
*/}}
{{- define "etcd-dr.validateFile" -}}
{{- $path := .value }}
{{- $isProvided := regexMatch "^/(usr|opt|dev|tmp|vault|var/lib/etcd-dr|etc/(ssl|pki|ca-certificates)|(var/)?run/secrets/[^/]+)/" $path }}
{{- /* A directory store must be on a mounted volume, or its snapshots would be lost with the pod. */}}
{{- $isProvided = and $isProvided (not (hasSuffix ".directory.path" .field)) }}
{{- $isForRecovery := regexMatch "[.](control_plane|identity_files|tools|scratch_dir|state_dir)\\b" .field }}
{{- if not $path }}
- {{ .field }} is empty; specify a file path, or remove the key
{{ else if regexMatch "-----BEGIN|\\n.|==\\s*$|\\b(sig|AccountKey)=" $path }}
- {{ .field }} must be a file path, not the contents of a file; store the contents in a Secret, and specify the mounted path
{{ else if or (regexMatch "^/(etc/etcd-dr|etc/kubernetes|var/run/secrets/talos.dev)/" $path) (not (or $isProvided $isForRecovery)) }}
{{- $values := .context.values }}
{{- $isMounted := hasPrefix "/etc/etcd-dr/config/" $path }}
{{- $hint := "mount it with extraVolumes and extraVolumeMounts" }}
{{- if and $values.kubeadm (hasPrefix "/etc/kubernetes/" $path) }}
{{- $isMounted = true }}
{{- else if hasPrefix "/etc/etcd-dr/pki/" $path }}
{{- $isMounted = or (include "etcd-dr.secret" $values.etcdCertificates) $values.etcdCertificates.hostPath }}
{{- $hint = "set etcdCertificates.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/store/" $path }}
{{- $isMounted = include "etcd-dr.secret" $values.storeCredentials }}
{{- $hint = "set storeCredentials.secretName to the Secret that contains it" }}
{{- else if regexMatch "^/etc/etcd-dr/credentials/[^/]+/[^/]+$" $path }}
{{- $store := dir $path | base }}
{{- $isMounted = (include "etcd-dr.storeEntry" (list $values $store) | fromYaml).secret }}
{{- $hint = printf "set storeCredentials.stores.%s.secretName to the Secret that contains it" $store }}
{{- else if regexMatch "^/etc/etcd-dr/ca/[^/]+/[^/]+$" $path }}
{{- $store := dir $path | base }}
{{- $entry := include "etcd-dr.storeEntry" (list $values $store) | fromYaml }}
{{- $isMounted = and (or $entry.caSecret $entry.caConfigMap) (eq $entry.caKey (base $path)) }}
{{- $hint = printf "set storeCredentials.stores.%s.ca: {configMapName: NAME, key: %s}" $store (base $path) }}
{{- else if hasPrefix "/etc/etcd-dr/signing/" $path }}
{{- $isMounted = or $values.signing.create (include "etcd-dr.secret" $values.signing) }}
{{- $hint = "set signing.create: true, or set signing.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/identity/" $path }}
{{- $isMounted = $values.recovery.identitySecretName }}
{{- $hint = "set recovery.identitySecretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/page/" $path }}
{{- $isMounted = include "etcd-dr.secret" $values.statusPage }}
{{- $hint = "set statusPage.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/var/run/secrets/talos.dev/" $path }}
{{- $isMounted = $values.talos.serviceAccount }}
{{- $hint = "set talos.serviceAccount: true" }}
{{- else if hasPrefix "/etc/kubernetes/pki/etcd/" $path }}
{{- $hint = printf "set etcdCertificates.hostPath: /etc/kubernetes/pki/etcd, and change the path to /etc/etcd-dr/pki/%s" (base $path) }}
{{- end }}
{{- range $values.extraVolumeMounts }}
{{- $isMounted = or $isMounted (hasPrefix (printf "%s/" (trimSuffix "/" .mountPath)) (printf "%s/" $path)) }}
{{- end }}
{{- /* A secret injector may create the file if a pod annotation mentions its directory. */}}
{{- if not (or $isMounted (contains (dir $path) (toJson $values.podAnnotations))) }}
- {{ .field }} {{ quote $path }} is not mounted in the pod; {{ $hint }}
{{ end }}
{{- end }}
{{- end }}
