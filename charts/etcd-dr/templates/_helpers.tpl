{{- /*
Puts the defaults back into sections that are null: so YAML reads one whose lines are all comments. Every template begins with
it.
*/}}
{{- define "etcd-dr.complete" -}}
{{- $values := .Values }}
{{- range $path, $defaults := (.Files.Get "files/checks.yaml" | fromYaml).sections }}
{{- $at := $values }}
{{- $names := splitList "." $path }}
{{- range initial $names }}{{ $at = get $at . }}{{ end }}
{{- if has (kindOf (get $at (last $names))) (list "invalid" "string") }}
{{- $_ := set $at (last $names) $defaults }}
{{- end }}
{{- end }}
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

{{- /* What everything of this release has. */}}
{{- define "etcd-dr.release" -}}
app.kubernetes.io/name: {{ include "etcd-dr.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- /* The operator's pods, and not the one of `helm test`. */}}
{{- define "etcd-dr.selector" -}}
{{ include "etcd-dr.release" . }}
app.kubernetes.io/component: operator
{{- end }}

{{- define "etcd-dr.labels" -}}
{{- include "etcd-dr.labelsWith" (list . dict) }}
{{- end }}

{{- /* Of something with labels of its own: the chart's context, and those, which go before the others. */}}
{{- define "etcd-dr.labelsWith" -}}
{{- $ours := include "etcd-dr.ourLabels" (first .) }}
{{- with merge (dict) (last .) (default dict (first .).Values.commonLabels) -}}
{{- merge . (fromYaml $ours) | toYaml }}
{{- else -}}
{{- $ours }}
{{- end }}
{{- end }}

{{- define "etcd-dr.ourLabels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "etcd-dr.release" . }}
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
{{- /* A repository that names its registry is there and nowhere else. */}}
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

{{- /* Secrets for the registry as a YAML list: each is said by its name, or as Kubernetes has it. */}}
{{- define "etcd-dr.pullSecrets" -}}
{{- $found := list }}
{{- range concat (dig "imagePullSecrets" list (default dict .Values.global) | default list) .Values.imagePullSecrets }}
{{- $found = append $found (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- with uniq $found }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* `env` and `extraEnv` as a YAML list. Kubernetes takes text alone, where people write numbers, and maps for short. */}}
{{- define "etcd-dr.env" -}}
{{- $found := list }}
{{- range list .Values.env .Values.extraEnv }}
{{- $said := . }}
{{- if kindIs "map" . }}
{{- $said = list }}
{{- range $name, $value := . }}
{{- $said = append $said (ternary $value (dict "value" $value) (kindIs "map" $value) | merge (dict "name" $name)) }}
{{- end }}
{{- end }}
{{- range $said }}
{{- $isText := or (kindIs "string" .value) (kindIs "invalid" .value) }}
{{- $found = append $found (ternary . (merge (dict "value" (toJson .value)) .) $isText) }}
{{- end }}
{{- end }}
{{- with $found }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* The Secret that a section names; other charts say existingSecret. */}}
{{- define "etcd-dr.secret" -}}
{{- .secretName | default .existingSecret | default "" }}
{{- end }}

{{- /* The Secret with the key that signs; empty: nothing is signed. */}}
{{- define "etcd-dr.signingSecret" -}}
{{- $own := include "etcd-dr.secret" .Values.signing }}
{{- if $own }}{{ $own }}{{ else if .Values.signing.create -}}
{{ include "etcd-dr.fullname" . | trunc 55 | trimSuffix "-" }}-signing
{{- end }}
{{- end }}

{{- /* "true" where `lookup` finds what is there; else empty. The second is for a namespace that is made with the release. */}}
{{- define "etcd-dr.seesCluster" -}}
{{- if or (lookup "v1" "ServiceAccount" .Release.Namespace "default") (lookup "v1" "Namespace" "" "kube-system") }}true{{ end }}
{{- end }}

{{- /* Settings of a person over ours, which are text: what is null there is left out. */}}
{{- define "etcd-dr.over" -}}
{{- $ours := last . }}
{{- with first . -}}
{{- $merged := merge (deepCopy .) (fromYaml $ours) }}
{{- range $key, $value := . }}{{ if kindIs "invalid" $value }}{{ $_ := unset $merged $key }}{{ end }}{{ end }}
{{- toYaml $merged }}
{{- else -}}
{{- $ours }}
{{- end }}
{{- end }}

{{- /*
The configuration with the paths that the chart mounts by itself, as text. They are filled in where nothing in the values
names their directory: whoever does has other files there.
*/}}
{{- define "etcd-dr.config" -}}
{{- $config := deepCopy .Values.config }}
{{- range $key := list "clusters" "stores" "notifications" }}
{{- if kindIs "map" (get $config $key) }}{{ $_ := set $config $key (list (get $config $key)) }}{{ end }}
{{- end }}
{{- $said := toJson .Values }}
{{- $certificates := .Values.etcdCertificates }}
{{- if not (or (contains "/etc/etcd-dr/pki" $said) (and (empty (include "etcd-dr.secret" $certificates)) (empty $certificates.hostPath))) }}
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
{{- $isSaidElsewhere := regexMatch " AWS_(ACCESS_KEY_ID|PROFILE|CONFIG_FILE|SHARED_CREDENTIALS_FILE|WEB_IDENTITY_TOKEN_FILE) " (include "etcd-dr.variables" .) }}
{{- if not (or (contains "/etc/etcd-dr/store" $said) (empty (include "etcd-dr.secret" .Values.storeCredentials)) $isSaidElsewhere) }}
{{- range $config.stores }}
{{- with .s3 }}
{{- if not (or .credentials_file .access_key_file .secret_key_file .profile) }}
{{- $_ := set . "access_key_file" "/etc/etcd-dr/store/access-key" }}
{{- $_ := set . "secret_key_file" "/etc/etcd-dr/store/secret-key" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- with $config.page }}
{{- if and .enabled (include "etcd-dr.secret" $.Values.page) (not (or .token_file .proxy (contains "/etc/etcd-dr/page" $said))) }}
{{- $_ := set . "token_file" "/etc/etcd-dr/page/token" }}
{{- end }}
{{- end }}
{{- if and (include "etcd-dr.signingSecret" .) (not (contains "/etc/etcd-dr/signing" $said)) }}
{{- $trust := default dict $config.trust }}
{{- if not $trust.signing_key }}{{ $_ := set $config "trust" (set $trust "signing_key" "/etc/etcd-dr/signing/signing.key") }}{{ end }}
{{- end }}
{{- range $config.clusters }}
{{- if include "etcd-dr.said" (list . "control_plane.pods.statefulset") }}
{{- $_ := set .control_plane.pods "image" (.control_plane.pods.image | default (include "etcd-dr.image" $)) }}
{{- end }}
{{- end }}
{{- if and .Values.recovery.enabled .Values.recovery.identitySecretName (not (contains "/etc/etcd-dr/identity" $said)) }}
{{- $encryption := default dict $config.encryption }}
{{- $files := default list $encryption.identity_files }}
{{- $files = append (ternary (list $files) $files (kindIs "string" $files)) "/etc/etcd-dr/identity/identity.txt" }}
{{- $_ := set $config "encryption" (set $encryption "identity_files" $files) }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{- /* The StatefulSets that the pod's own account reaches, as a YAML list of NAMESPACE/NAME; empty: there is none. */}}
{{- define "etcd-dr.statefulSets" -}}
{{- $found := list }}
{{- range (include "etcd-dr.config" . | fromYaml).clusters }}
{{- $set := include "etcd-dr.said" (list . "control_plane.pods.statefulset") }}
{{- if and $set (eq .control_plane.platform "pods") (not .control_plane.pods.kubeconfig) }}
{{- $found = append $found (ternary $set (printf "%s/%s" $.Release.Namespace $set) (contains "/" $set)) }}
{{- end }}
{{- end }}
{{- with uniq $found }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* "true" where the volume of recoveries can be had by one pod only; else empty. */}}
{{- define "etcd-dr.recoversAlone" -}}
{{- if and .Values.recovery.enabled (ne .Values.recovery.volume.accessMode "ReadWriteMany") -}}true{{- end -}}
{{- end }}

{{- define "etcd-dr.recoveryClaim" -}}
{{- .Values.recovery.volume.existingClaim | default (printf "%s-recovery" (include "etcd-dr.fullname" .)) }}
{{- end }}

{{- /* "true" where the operator speaks with the Kubernetes API, and so needs a token; else empty. */}}
{{- define "etcd-dr.api" -}}
{{- if and (hasKey .Values.config "kubernetes") (not (kindIs "invalid" .Values.config.kubernetes)) -}}true{{- end -}}
{{- end }}

{{- /*
Whose a definition is that the cluster has already: `release NAME in NAMESPACE`, or of no release; empty: it is ours, or there is
none. Definitions belong to the whole cluster and are kept, and helm refuses to install what another release has made.
*/}}
{{- define "etcd-dr.ownerOfDefinition" -}}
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

{{- /* "true" where leases share the clusters out among replicas; else empty. */}}
{{- define "etcd-dr.leases" -}}
{{- if include "etcd-dr.api" . -}}
{{- if dig "leases" "enabled" true .Values.config.kubernetes -}}true{{- end -}}
{{- end -}}
{{- end }}

{{- define "etcd-dr.replicas" -}}
{{- if kindIs "string" .Values.replicas -}}
{{- ternary 2 1 (and (not (empty (include "etcd-dr.leases" .))) (empty (include "etcd-dr.recoversAlone" .))) -}}
{{- else -}}
{{- $asked := int .Values.replicas -}}
{{- if and (gt $asked 1) (not (include "etcd-dr.leases" .)) -}}
{{- fail (printf "replicas: %d requires leases, or every replica would take every snapshot; set `config.kubernetes: {}` to enable leases, or set `replicas: 1`" $asked) -}}
{{- end -}}
{{- if and (gt $asked 1) (include "etcd-dr.recoversAlone" .) -}}
{{- fail (printf "replicas: %d requires a shared recovery volume; set `recovery.volume.accessMode: ReadWriteMany` with a storage class that supports it, or set `replicas: 1`" $asked) -}}
{{- end -}}
{{- $asked -}}
{{- end -}}
{{- end }}

{{- /* What a pod has that a second one on its node, or in the cluster, cannot have at the same time; else empty. */}}
{{- define "etcd-dr.heldByOnePod" -}}
{{- if .Values.hostNetwork -}}
the node's ports
{{- else if include "etcd-dr.recoversAlone" . -}}
the recovery volume
{{- else -}}
{{- $claims := list -}}
{{- range .Values.extraVolumes }}{{ if .persistentVolumeClaim }}{{ $claims = append $claims .name }}{{ end }}{{ end -}}
{{- with $claims }}the volume {{ first . }}{{ end -}}
{{- end -}}
{{- end }}

{{- /* "true" where the status page can be reached from outside the pod, because it asks who comes; else empty. */}}
{{- define "etcd-dr.page" -}}
{{- $page := default dict (include "etcd-dr.config" . | fromYaml).page -}}
{{- if and $page.enabled (or $page.token_file $page.proxy) -}}true{{- end -}}
{{- end }}

{{- /* The name of the ServiceAccount of talos.dev, and of the Secret that Talos makes from it. */}}
{{- define "etcd-dr.talosName" -}}
{{- printf "%s-talos" (include "etcd-dr.fullname" . | trunc 57 | trimSuffix "-") -}}
{{- end }}

{{- /* Of a pod and of its container, wherever one of ours runs. */}}
{{- define "etcd-dr.containerSecurity" -}}
{{- include "etcd-dr.over" (list .Values.securityContext (include "etcd-dr.ourContainerSecurity" .)) }}
{{- end }}

{{- define "etcd-dr.ourContainerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- /*
Of the container, wherever one of ours runs. A limit of ephemeral storage counts every emptyDir on the disk: `auto` is their sum and room for
logs, and none where one of extraVolumes has no size.
*/}}
{{- define "etcd-dr.resources" -}}
{{- $resources := default dict .Values.resources | deepCopy }}
{{- if eq (dig "limits" "ephemeral-storage" "" $resources | toString) "auto" }}
{{- $total := 1088 }}
{{- $isKnown := true }}
{{- range prepend .Values.extraVolumes (dict "emptyDir" .Values.scratch) }}
{{- if and (hasKey . "emptyDir") (ne (dig "medium" "" (default dict .emptyDir)) "Memory") }}
{{- $bytes := include "etcd-dr.bytes" (dig "sizeLimit" "" (default dict .emptyDir)) | int64 }}
{{- $isKnown = and $isKnown (gt $bytes 0) }}
{{- $total = add $total (div $bytes 1048576) }}
{{- end }}
{{- end }}
{{- if $isKnown }}
{{- $_ := set $resources.limits "ephemeral-storage" (printf "%dMi" $total) }}
{{- else }}
{{- $_ := unset $resources.limits "ephemeral-storage" }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{- define "etcd-dr.podSecurity" -}}
{{- include "etcd-dr.over" (list .Values.podSecurityContext (include "etcd-dr.ourPodSecurity" .)) }}
{{- end }}

{{- define "etcd-dr.ourPodSecurity" -}}
runAsNonRoot: true
{{- if .Values.fixedUser }}
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- /*
"true" unless the target cluster is known to lack the Prometheus operator's API; else empty.
Helm lists kinds such as apps/v1/Deployment only if it discovered them in a cluster, or if a tool such as Argo CD passed that
cluster's list. Unlike `lookup`, this needs no permissions.
*/}}
{{- define "etcd-dr.rendersMonitoring" -}}
{{- $apis := .Capabilities.APIVersions }}
{{- if or ($apis.Has "monitoring.coreos.com/v1") (not ($apis.Has "apps/v1/Deployment")) }}true{{ end }}
{{- end }}
