{{- /* The type of a store in object storage (s3, azure or gcs), or an empty string for a directory. */}}
{{- define "etcd-dr.bucketKind" -}}
{{- if .s3 }}s3{{ else if .azure }}azure{{ else if .gcs }}gcs{{ end }}
{{- end }}

{{- /*
A store's entry in storeCredentials.stores as YAML, with aliases and defaults resolved. The arguments are the values and
the store's name.
*/}}
{{- define "etcd-dr.storeEntry" -}}
{{- $entry := get (first .).storeCredentials.stores (last .) | default dict }}
{{- $ca := default dict $entry.ca -}}
secret: {{ include "etcd-dr.secret" $entry | quote }}
caSecret: {{ include "etcd-dr.secret" $ca | quote }}
caConfigMap: {{ default "" $ca.configMapName | quote }}
caKey: {{ default "ca.crt" $ca.key | quote }}
{{- end }}

{{- /* A store's credential settings and their paths as YAML. The arguments are the chart's context and the store. */}}
{{- define "etcd-dr.credentialFiles" -}}
{{- $store := last . }}
{{- $files := dict }}
{{- with $kind := include "etcd-dr.bucketKind" $store }}
{{- range $setting, $_ := get ((first $).Files.Get "files/settings.yaml" | fromYaml).credential_assignments $kind }}
{{- with get (get $store $kind) $setting }}{{ $_ := set $files $setting . }}{{ end }}
{{- end }}
{{- end }}
{{- toYaml $files }}
{{- end }}

{{- /*
Adds the paths of the files from storeCredentials.stores to a store, in place. Settings that the user specified take
precedence. The arguments are the chart's context and the store.
*/}}
{{- define "etcd-dr.addStoreFiles" -}}
{{- $root := first . }}
{{- $store := last . }}
{{- with $kind := include "etcd-dr.bucketKind" $store }}
{{- $settings := get $store $kind }}
{{- $entry := include "etcd-dr.storeEntry" (list $root.Values $store.name) | fromYaml }}
{{- if $entry.secret }}
{{- if not (or $settings.profile (include "etcd-dr.credentialFiles" $ | fromYaml)) }}
{{- range $setting, $key := get ($root.Files.Get "files/settings.yaml" | fromYaml).default_secret_keys $kind }}
{{- $_ := set $settings $setting (printf "/etc/etcd-dr/credentials/%s/%s" $store.name $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (or $entry.caSecret $entry.caConfigMap) (not $settings.ca_file) }}
{{- $_ := set $settings "ca_file" (printf "/etc/etcd-dr/ca/%s/%s" $store.name $entry.caKey) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The name of the Secret with a store's credentials, if any. The arguments are the chart's context and the store. */}}
{{- define "etcd-dr.storeSecret" -}}
{{- $values := (first .).Values }}
{{- $store := last . }}
{{- $own := (include "etcd-dr.storeEntry" (list $values $store.name) | fromYaml).secret }}
{{- if or (contains "/etc/etcd-dr/store/" (include "etcd-dr.credentialFiles" .)) (and $store.s3 (not $own)) }}
{{- include "etcd-dr.secret" $values.storeCredentials }}
{{- else }}
{{- $own }}
{{- end }}
{{- end }}

{{- /*
The volumes for storeCredentials.stores as a YAML list of {name, mountPath, source}.

Volumes are numbered, because a store's name can be as long as the limit for a volume's name. They are mounted without
subPath, so the kubelet updates the files after a rotation. The volumes of a store that only receives copies are
optional, because a missing Secret would otherwise keep the pod from starting and stop all backups.
*/}}
{{- define "etcd-dr.storeVolumes" -}}
{{- $copies := list }}
{{- $required := list }}
{{- range (include "etcd-dr.config" . | fromYaml).clusters }}
{{- $required = concat $required (list .store (include "etcd-dr.valueAt" (list . "external_backups.store"))) }}
{{- range .copies }}{{ $copies = append $copies .store }}{{ end }}
{{- end }}
{{- $volumes := list }}
{{- range $i, $name := keys .Values.storeCredentials.stores | sortAlpha }}
{{- $entry := include "etcd-dr.storeEntry" (list $.Values $name) | fromYaml }}
{{- $options := dict "defaultMode" 0440 }}
{{- if and (has $name $copies) (not (has $name $required)) }}{{ $_ := set $options "optional" true }}{{ end }}
{{- with $entry.secret }}
{{- $source := dict "secret" (merge (dict "secretName" .) $options) }}
{{- $volumes = append $volumes (dict "name" (printf "store-%d-credentials" $i) "mountPath" (printf "/etc/etcd-dr/credentials/%s" $name) "source" $source) }}
{{- end }}
{{- if or $entry.caSecret $entry.caConfigMap }}
{{- /* Mount only the bundle, because a TLS Secret also contains a private key. */}}
{{- $_ := set $options "items" (list (dict "key" $entry.caKey "path" $entry.caKey)) }}
{{- $source := dict "configMap" (merge (dict "name" $entry.caConfigMap) $options) }}
{{- with $entry.caSecret }}{{ $source = dict "secret" (merge (dict "secretName" .) $options) }}{{ end }}
{{- $volumes = append $volumes (dict "name" (printf "store-%d-ca" $i) "mountPath" (printf "/etc/etcd-dr/ca/%s" $name) "source" $source) }}
{{- end }}
{{- end }}
{{- toYaml $volumes }}
{{- end }}

{{- /*
Returns "true" if a store of the given type has no credential files, and the service account has the annotation for that
cloud's workload identity. The arguments are the chart's context and the type (azure or gcs).
*/}}
{{- define "etcd-dr.usesWorkloadIdentity" -}}
{{- $root := first . }}
{{- $kind := last . }}
{{- $annotations := dict "azure" "azure.workload.identity/client-id" "gcs" "iam.gke.io/gcp-service-account" }}
{{- $isUsed := false }}
{{- if hasKey $root.Values.serviceAccount.annotations (get $annotations $kind) }}
{{- range (include "etcd-dr.config" $root | fromYaml).stores }}
{{- if and (get . $kind) (not (include "etcd-dr.credentialFiles" (list $root .) | fromYaml)) }}{{ $isUsed = true }}{{ end }}
{{- end }}
{{- end }}
{{- if $isUsed }}true{{ end }}
{{- end }}
