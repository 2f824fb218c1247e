{{- /*
Resolves former names, and restores the defaults of sections that are null. YAML parses a section as null if all of its
lines are commented out. Every template must include this first.
*/}}
{{- define "etcd-dr.applyDefaults" -}}
{{- if not .Values._renamed }}{{ include "etcd-dr.resolveFormerNames" . }}{{ end }}
{{- $values := .Values }}
{{- range $path, $defaults := .Files.Get "files/defaults.yaml" | fromYaml }}
{{- $parent := $values }}
{{- $names := splitList "." $path }}
{{- range initial $names }}{{ $parent = get $parent . }}{{ end }}
{{- if has (kindOf (get $parent (last $names))) (list "invalid" "string") }}
{{- $_ := set $parent (last $names) $defaults }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
Returns the value at a dotted path such as `etcd.kubeadm` as a string, or an empty string if it is unset, empty or
false. The arguments are the mapping and the path.
*/}}
{{- define "etcd-dr.valueAt" -}}
{{- $value := first . }}
{{- range splitList "." (last .) }}
{{- $value = ternary (get (ternary $value dict (kindIs "map" $value)) .) "" (kindIs "map" $value) }}
{{- end }}
{{- if $value }}{{ ternary $value (toJson $value) (kindIs "string" $value) }}{{ end }}
{{- end }}

{{- /* Converts a Kubernetes quantity such as 8Gi to bytes. Returns 0 for an unsupported format. */}}
{{- define "etcd-dr.bytes" -}}
{{- $units := dict "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $quantity := toString . }}
{{- if regexMatch "^[0-9.]+([kMGT]|[KMGT]i)?$" $quantity }}
{{- mulf (regexFind "^[0-9.]+" $quantity | float64) (get $units (regexFind "[A-Za-z]*$" $quantity)) | int64 }}
{{- else }}0{{ end }}
{{- end }}

{{- define "etcd-dr.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "etcd-dr.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- else -}}
{{- /* In a dependency, .Chart.Name is the alias, which can contain characters that object names cannot. */ -}}
{{- $name := .Values.nameOverride | default (.Chart.Name | lower | replace "_" "-") | trunc 63 | trimSuffix "-" -}}
{{- ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) | trunc 63 | trimSuffix "-" }}
{{- end -}}
{{- end }}

{{- /* The labels that identify all objects of this release. */}}
{{- define "etcd-dr.releaseLabels" -}}
app.kubernetes.io/name: {{ include "etcd-dr.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- /* The labels that select the operator's pods, but not the `helm test` pod. */}}
{{- define "etcd-dr.selector" -}}
{{ include "etcd-dr.releaseLabels" . }}
app.kubernetes.io/component: operator
{{- end }}

{{- define "etcd-dr.labels" -}}
{{- include "etcd-dr.labelsWith" (list . dict) }}
{{- end }}

{{- /*
The standard labels merged with extra labels, which take precedence. The arguments are the chart's context and the extra
labels.
*/}}
{{- define "etcd-dr.labelsWith" -}}
{{- $defaults := include "etcd-dr.defaultLabels" (first .) }}
{{- with merge (dict) (last .) (default dict (first .).Values.commonLabels) -}}
{{- merge . (fromYaml $defaults) | toYaml }}
{{- else -}}
{{- $defaults }}
{{- end }}
{{- end }}

{{- define "etcd-dr.defaultLabels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "etcd-dr.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "etcd-dr.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "etcd-dr.fullname" .) .Values.serviceAccount.name }}
{{- else -}}
{{- default "default" .Values.serviceAccount.name }}
{{- end -}}
{{- end }}

{{- define "etcd-dr.image" -}}
{{- $repository := .Values.image.repository }}
{{- $registry := dig "imageRegistry" "" (default dict .Values.global) | default .Values.image.registry }}
{{- /* Do not add a registry if the repository already includes one. */}}
{{- if and $registry (not (regexMatch "^([^/]*[.:][^/]*|localhost)/" $repository)) }}
{{- $repository = printf "%s/%s" (trimSuffix "/" $registry) $repository }}
{{- end }}
{{- if .Values.image.digest -}}
{{ $repository }}@{{ .Values.image.digest }}
{{- else -}}
{{- $tag := default .Chart.AppVersion .Values.image.tag }}
{{- $repository }}:{{ ternary $tag (toJson $tag) (kindIs "string" $tag) }}
{{- end -}}
{{- end }}

{{- /* Returns "true" if the values select the image's version, which can be older than the chart. */}}
{{- define "etcd-dr.hasPinnedImage" -}}
{{- if or .Values.image.tag .Values.image.digest }}true{{ end }}
{{- end }}

{{- /* The image pull secrets as a YAML list. Users can specify each Secret as a name or as `{name: NAME}`. */}}
{{- define "etcd-dr.pullSecrets" -}}
{{- $secrets := list }}
{{- range concat (dig "imagePullSecrets" list (default dict .Values.global) | default list) .Values.imagePullSecrets }}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- with uniq $secrets }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /*
`env` and `extraEnv` as a YAML list. Mappings are converted to lists and values to strings, as Kubernetes requires.
*/}}
{{- define "etcd-dr.env" -}}
{{- $variables := list }}
{{- range list .Values.env .Values.extraEnv }}
{{- $entries := . }}
{{- if kindIs "map" . }}
{{- $entries = list }}
{{- range $name, $value := . }}
{{- $entries = append $entries (ternary $value (dict "value" $value) (kindIs "map" $value) | merge (dict "name" $name)) }}
{{- end }}
{{- end }}
{{- range $entries }}
{{- $isText := or (kindIs "string" .value) (kindIs "invalid" .value) }}
{{- $variables = append $variables (ternary . (merge (dict "value" (toJson .value)) .) $isText) }}
{{- end }}
{{- end }}
{{- with $variables }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* The names of the user's environment variables, each surrounded by spaces. */}}
{{- define "etcd-dr.envNames" }} {{ range include "etcd-dr.env" . | fromYamlArray }}{{ .name }} {{ end }}{{ end }}

{{- /*
Returns "true" if one of the user's variables overrides a setting, under its current or its former name. The arguments are
the chart's context, a top-level key of `config`, and a regular expression for the rest of the variable's name.
*/}}
{{- define "etcd-dr.hasOverride" -}}
{{- $key := index . 1 }}
{{- $names := printf "%s|%s" $key (include "etcd-dr.formerConfigKey" (list (first .) $key)) | upper }}
{{- if regexMatch (printf " ETCD_DR_(%s)%s " $names (last .)) (include "etcd-dr.envNames" (first .)) }}true{{ end }}
{{- end }}

{{- /* The Secret name from a section of the values. `existingSecret` is an alias that is common in other charts. */}}
{{- define "etcd-dr.secret" -}}
{{- .secretName | default .existingSecret | default "" }}
{{- end }}

{{- define "etcd-dr.defaultSigningSecret" -}}
{{- include "etcd-dr.fullname" . | trunc 55 | trimSuffix "-" }}-signing
{{- end }}

{{- /* The name of the Secret with the signing key, or an empty string if the values neither specify nor create one. */}}
{{- define "etcd-dr.signingSecret" -}}
{{- $existing := include "etcd-dr.secret" .Values.signing }}
{{- if $existing }}{{ $existing }}{{ else if .Values.signing.create -}}
{{ include "etcd-dr.defaultSigningSecret" . }}
{{- end }}
{{- end }}

{{- /*
The name of the Secret whose `signing.key` all replicas use, even if the Secret does not exist yet. Returns an empty
string if each node has its own key, or if the values select another file.
*/}}
{{- define "etcd-dr.sharedSigningSecret" -}}
{{- $path := include "etcd-dr.valueAt" (list (include "etcd-dr.config" . | fromYaml) "trust.signing_key") }}
{{- if or .Values.signing.nodes (include "etcd-dr.hasOverride" (list . "trust" "__SIGNING_KEY")) }}
{{- else if not $path }}
{{- if not (include "etcd-dr.signingSecret" .) }}{{ include "etcd-dr.defaultSigningSecret" . }}{{ end }}
{{- else if eq $path "/etc/etcd-dr/signing/signing.key" }}
{{- include "etcd-dr.signingSecret" . }}
{{- end }}
{{- end }}

{{- /*
Returns "true" if `lookup` can read from a cluster. The second lookup is needed if the release's namespace does not
exist yet.
*/}}
{{- define "etcd-dr.hasClusterAccess" -}}
{{- if or (lookup "v1" "ServiceAccount" .Release.Namespace "default") (lookup "v1" "Namespace" "" "kube-system") }}true{{ end }}
{{- end }}

{{- /* Returns "true" for the releases that only an administrator can install: those in kube-system, and those with CRDs. */}}
{{- define "etcd-dr.isInstalledByAdmin" -}}
{{- if or (eq .Release.Namespace "kube-system") (and .Values.crds.enabled (hasKey .Values.config "kubernetes")) }}true{{ end }}
{{- end }}

{{- /*
Merges the user's settings into the defaults. A null setting removes the key. The arguments are the user's mapping and
the defaults as YAML text.
*/}}
{{- define "etcd-dr.mergeWithDefaults" -}}
{{- $defaults := last . }}
{{- with first . -}}
{{- $merged := merge (deepCopy .) (fromYaml $defaults) }}
{{- range $key, $value := . }}{{ if kindIs "invalid" $value }}{{ $_ := unset $merged $key }}{{ end }}{{ end }}
{{- toYaml $merged }}
{{- else -}}
{{- $defaults }}
{{- end }}
{{- end }}

{{- /*
The configuration as YAML text, with default paths for the files that the chart mounts. If the values already mention a
mount directory, its defaults are not added, because the user may have different file names.
*/}}
{{- define "etcd-dr.config" -}}
{{- $config := deepCopy .Values.config }}
{{- range $key := list "clusters" "stores" "notifications" }}
{{- if kindIs "map" (get $config $key) }}{{ $_ := set $config $key (list (get $config $key)) }}{{ end }}
{{- end }}
{{- range $config.clusters }}
{{- if kindIs "map" .copies }}{{ $_ := set . "copies" (list .copies) }}{{ end }}
{{- end }}
{{- if and .Values.kubeadm $config.clusters }}
{{- $cluster := first $config.clusters }}
{{- range $key := list "etcd" "control_plane_files" }}
{{- $section := default dict (get $cluster $key) }}
{{- if not (hasKey $section "kubeadm") }}{{ $_ := set $cluster $key (set $section "kubeadm" true) }}{{ end }}
{{- end }}
{{- end }}
{{- range $config.stores }}{{ include "etcd-dr.addStoreFiles" (list $ .) }}{{ end }}
{{- $valuesJson := toJson .Values }}
{{- $certificates := .Values.etcdCertificates }}
{{- if not (or (contains "/etc/etcd-dr/pki" $valuesJson) (and (empty (include "etcd-dr.secret" $certificates)) (empty $certificates.hostPath))) }}
{{- $name := ternary "tls" "healthcheck-client" (empty $certificates.hostPath) }}
{{- range $config.clusters }}
{{- with .etcd }}
{{- if and (contains "https://" (toJson .endpoints)) (not (or .cacert .cert .key)) }}
{{- $_ := set . "cacert" "/etc/etcd-dr/pki/ca.crt" }}
{{- $_ := set . "cert" (printf "/etc/etcd-dr/pki/%s.crt" $name) }}
{{- $_ := set . "key" (printf "/etc/etcd-dr/pki/%s.key" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $hasCredentialsInEnv := regexMatch " AWS_(ACCESS_KEY_ID|PROFILE|CONFIG_FILE|SHARED_CREDENTIALS_FILE|WEB_IDENTITY_TOKEN_FILE) " (include "etcd-dr.envNames" .) }}
{{- if not (or (contains "/etc/etcd-dr/store" $valuesJson) (empty (include "etcd-dr.secret" .Values.storeCredentials)) $hasCredentialsInEnv) }}
{{- range $config.stores }}
{{- with .s3 }}
{{- if not (or .credentials_file .access_key_file .secret_key_file .profile) }}
{{- $_ := set . "access_key_file" "/etc/etcd-dr/store/access-key" }}
{{- $_ := set . "secret_key_file" "/etc/etcd-dr/store/secret-key" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- with $config.status_page }}
{{- if and .enabled (include "etcd-dr.secret" $.Values.statusPage) (not (or .token_file .proxy (contains "/etc/etcd-dr/page" $valuesJson))) }}
{{- $_ := set . "token_file" "/etc/etcd-dr/page/token" }}
{{- end }}
{{- end }}
{{- if and (include "etcd-dr.signingSecret" .) (not (contains "/etc/etcd-dr/signing" $valuesJson)) }}
{{- $trust := default dict $config.trust }}
{{- if not $trust.signing_key }}{{ $_ := set $config "trust" (set $trust "signing_key" "/etc/etcd-dr/signing/signing.key") }}{{ end }}
{{- end }}
{{- range $config.clusters }}
{{- if include "etcd-dr.valueAt" (list . "control_plane.pods.statefulset") }}
{{- $_ := set .control_plane.pods "image" (.control_plane.pods.image | default (include "etcd-dr.image" $)) }}
{{- end }}
{{- end }}
{{- if and .Values.recovery.enabled .Values.recovery.identitySecretName (not (contains "/etc/etcd-dr/identity" $valuesJson)) }}
{{- $encryption := default dict $config.encryption }}
{{- $files := default list $encryption.identity_files }}
{{- $files = append (ternary (list $files) $files (kindIs "string" $files)) "/etc/etcd-dr/identity/identity.txt" }}
{{- $_ := set $config "encryption" (set $encryption "identity_files" $files) }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{- /* The data of a ConfigMap that contains the configuration. */}}
{{- define "etcd-dr.configData" -}}
etcd-dr.yaml: |
  {{- include "etcd-dr.configFile" . | nindent 2 }}
{{- end }}

{{- /* Returns "true" unless `immutableConfig` is false. After `--reuse-values`, the value can be missing. */}}
{{- define "etcd-dr.hasImmutableConfig" -}}
{{- if ne (toString .Values.immutableConfig) "false" }}true{{ end }}
{{- end }}

{{- /* The name of the ConfigMap that the operator's pods mount. */}}
{{- define "etcd-dr.mountedConfigMap" -}}
{{- include "etcd-dr.fullname" . }}
{{- if include "etcd-dr.hasImmutableConfig" . }}-{{ include "etcd-dr.configData" . | sha256sum | trunc 10 }}{{ end }}
{{- end }}

{{- /*
The StatefulSets that the operator accesses with its service account, as a YAML list of NAMESPACE/NAME, or an empty
string if there are no such StatefulSets.
*/}}
{{- define "etcd-dr.statefulSets" -}}
{{- $statefulSets := list }}
{{- range (include "etcd-dr.config" . | fromYaml).clusters }}
{{- $set := include "etcd-dr.valueAt" (list . "control_plane.pods.statefulset") }}
{{- if and $set (eq .control_plane.platform "pods") (not .control_plane.pods.kubeconfig) }}
{{- $statefulSets = append $statefulSets (ternary $set (printf "%s/%s" $.Release.Namespace $set) (contains "/" $set)) }}
{{- end }}
{{- end }}
{{- with uniq $statefulSets }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* Returns "true" if only one pod at a time can mount the recovery volume. */}}
{{- define "etcd-dr.hasExclusiveRecoveryVolume" -}}
{{- if and .Values.recovery.enabled (ne .Values.recovery.volume.accessMode "ReadWriteMany") -}}true{{- end -}}
{{- end }}

{{- define "etcd-dr.recoveryClaim" -}}
{{- .Values.recovery.volume.existingClaim | default (printf "%s-recovery" (include "etcd-dr.fullname" .)) }}
{{- end }}

{{- /* Returns "true" if the operator uses the Kubernetes API and therefore needs a token. */}}
{{- define "etcd-dr.usesKubernetesApi" -}}
{{- if and (hasKey .Values.config "kubernetes") (not (kindIs "invalid" .Values.config.kubernetes)) -}}true{{- end -}}
{{- end }}

{{- /*
The owner of an existing CRD: `release NAME in NAMESPACE` or `no release`. Returns an empty string if the CRD does not
exist or belongs to this release.

CRDs are cluster-wide and survive an uninstall, and Helm fails to install an object that another release owns.
*/}}
{{- define "etcd-dr.crdOwner" -}}
{{- $release := (first .).Release }}
{{- with lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" (last .) }}
{{- $owner := default dict .metadata.annotations }}
{{- $name := index $owner "meta.helm.sh/release-name" }}
{{- $namespace := index $owner "meta.helm.sh/release-namespace" }}
{{- if not $name -}}
no release
{{- else if or (ne $name $release.Name) (ne $namespace $release.Namespace) -}}
release {{ $name }} in {{ $namespace }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Returns "true" if the replicas use leases to divide the clusters among themselves. */}}
{{- define "etcd-dr.usesLeases" -}}
{{- if include "etcd-dr.usesKubernetesApi" . -}}
{{- if dig "leases" "enabled" true .Values.config.kubernetes -}}true{{- end -}}
{{- end -}}
{{- end }}

{{- define "etcd-dr.replicas" -}}
{{- if kindIs "string" .Values.replicas -}}
{{- ternary 2 1 (and (not (empty (include "etcd-dr.usesLeases" .))) (empty (include "etcd-dr.hasExclusiveRecoveryVolume" .))) -}}
{{- else -}}
{{- $requested := int .Values.replicas -}}
{{- if and (gt $requested 1) (not (include "etcd-dr.usesLeases" .)) -}}
{{- fail (printf "replicas: %d requires leases, or every replica would take every snapshot; set `config.kubernetes: {}` to enable leases, or set `replicas: 1`" $requested) -}}
{{- end -}}
{{- if and (gt $requested 1) (include "etcd-dr.hasExclusiveRecoveryVolume" .) -}}
{{- fail (printf "replicas: %d requires a shared recovery volume; set `recovery.volume.accessMode: ReadWriteMany` with a storage class that supports it, or set `replicas: 1`" $requested) -}}
{{- end -}}
{{- $requested -}}
{{- end -}}
{{- end }}

{{- /* A description of a resource that two pods cannot share, or an empty string if the pod uses no such resource. */}}
{{- define "etcd-dr.exclusiveResource" -}}
{{- if .Values.hostNetwork -}}
the node's ports
{{- else if include "etcd-dr.hasExclusiveRecoveryVolume" . -}}
the recovery volume
{{- else -}}
{{- $claims := list -}}
{{- range .Values.extraVolumes }}{{ if .persistentVolumeClaim }}{{ $claims = append $claims .name }}{{ end }}{{ end -}}
{{- with $claims }}the volume {{ first . }}{{ end -}}
{{- end -}}
{{- end }}

{{- /* Returns "true" if the status page has authentication and is therefore exposed outside the pod. */}}
{{- define "etcd-dr.exposesPage" -}}
{{- $page := default dict (include "etcd-dr.config" . | fromYaml).status_page -}}
{{- if and $page.enabled (or $page.token_file $page.proxy) -}}true{{- end -}}
{{- end }}

{{- /* The name of the talos.dev ServiceAccount, and of the Secret that Talos creates for it. */}}
{{- define "etcd-dr.talosName" -}}
{{- printf "%s-talos" (include "etcd-dr.fullname" . | trunc 57 | trimSuffix "-") -}}
{{- end }}

{{- /* Returns "true" if the operator reads kubeadm's keys from its node, which only root can do. */}}
{{- define "etcd-dr.runsAsRoot" -}}
{{- if or .Values.kubeadm .Values.etcdCertificates.hostPath -}}true{{- end -}}
{{- end }}

{{- /* Returns "true" if `kubeadm` mounts the node's /etc/kubernetes. It is not mounted again if the values do that. */}}
{{- define "etcd-dr.mountsKubeadmFiles" -}}
{{- $paths := list }}
{{- range .Values.extraVolumeMounts }}{{ $paths = append $paths (clean .mountPath) }}{{ end }}
{{- if and .Values.kubeadm (not (has "/etc/kubernetes" $paths)) -}}true{{- end -}}
{{- end }}

{{- /* The security context of all containers in this chart. */}}
{{- define "etcd-dr.containerSecurity" -}}
{{- include "etcd-dr.mergeWithDefaults" (list .Values.securityContext (include "etcd-dr.defaultContainerSecurity" .)) }}
{{- end }}

{{- define "etcd-dr.defaultContainerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- /*
The resources of all containers in this chart.

A scheduled drill runs etcd in the operator's container, so the memory limit `auto` then leaves room for it.

The ephemeral storage limit includes every disk-backed emptyDir, so `auto` is the sum of their sizes plus space for
logs. If an emptyDir has no size limit, no limit is set.
*/}}
{{- define "etcd-dr.resources" -}}
{{- $resources := default dict .Values.resources | deepCopy }}
{{- if eq (dig "memory" "" (default dict $resources.limits) | toString) "auto" }}
{{- $_ := set $resources.limits "memory" "512Mi" }}
{{- range (include "etcd-dr.config" . | fromYaml).clusters }}
{{- if or (include "etcd-dr.valueAt" (list . "drill.cron")) (include "etcd-dr.valueAt" (list . "external_backups.drill")) }}
{{- $_ := set $resources.limits "memory" "2Gi" }}
{{- end }}
{{- end }}
{{- end }}
{{- if eq (dig "limits" "ephemeral-storage" "" $resources | toString) "auto" }}
{{- $totalMi := 1088 }}
{{- $isKnown := true }}
{{- range prepend .Values.extraVolumes (dict "emptyDir" .Values.scratch) }}
{{- if and (hasKey . "emptyDir") (ne (dig "medium" "" (default dict .emptyDir)) "Memory") }}
{{- $bytes := include "etcd-dr.bytes" (dig "sizeLimit" "" (default dict .emptyDir)) | int64 }}
{{- $isKnown = and $isKnown (gt $bytes 0) }}
{{- $totalMi = add $totalMi (div $bytes 1048576) }}
{{- end }}
{{- end }}
{{- if $isKnown }}
{{- $_ := set $resources.limits "ephemeral-storage" (printf "%dMi" $totalMi) }}
{{- else }}
{{- $_ := unset $resources.limits "ephemeral-storage" }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{- define "etcd-dr.podSecurity" -}}
{{- include "etcd-dr.mergeWithDefaults" (list .Values.podSecurityContext (include "etcd-dr.defaultPodSecurity" .)) }}
{{- end }}

{{- define "etcd-dr.defaultPodSecurity" -}}
runAsNonRoot: true
{{- if .Values.setUserAndGroup }}
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end }}
