{{- /*
Validates `config` before anything is installed, because a pod that fails at startup takes no backups. Prints one line
per error, with the path, the problem and the fix.

The field formats and constraints come from files/checks.yaml, which is generated from the configuration models.
Settings that an ETCD_DR_… variable overrides, and the contents of Secrets, are checked only by the operator.
*/}}
{{- define "etcd-dr.validateConfig" -}}
{{- $checks := .Files.Get "files/checks.yaml" | fromYaml }}
{{- $variables := include "etcd-dr.envNames" . }}
{{- $config := dict }}
{{- range $key, $value := include "etcd-dr.config" . | fromYaml }}
{{- if not (regexMatch (printf " ETCD_DR_%s(__| )" (upper $key)) $variables) }}
{{- $_ := set $config $key $value }}
{{- end }}
{{- end }}
{{- $context := merge (dict "values" .Values) $checks }}
{{- include "etcd-dr.validateField" (dict "value" $config "rules" $checks.config "field" "config" "context" $context) }}
{{- include "etcd-dr.validateClusters" $config }}
{{- range $i, $cluster := $config.clusters }}
{{- include "etcd-dr.validateCopies" (dict "cluster" . "field" (printf "config.clusters[%d]" $i) "config" $config) }}
{{- include "etcd-dr.validateAgainstSchedule" (dict "cluster" . "field" (printf "config.clusters[%d]" $i) "context" $context) }}
{{- end }}
{{- if not (contains " ETCD_DR_ENCRYPTION__" $variables) }}
{{- include "etcd-dr.validateEncryption" $config }}
{{- end }}
{{- end }}

{{- /*
Validates the values outside `config`, including value names from other charts and invalid object or image names.
*/}}
{{- define "etcd-dr.validateValues" -}}
{{- $values := .Values }}
{{- range $name, $replacement := (.Files.Get "files/checks.yaml" | fromYaml).other_names }}
{{- if get $values $name }}
- {{ $name }} is not supported by this chart; use {{ $replacement }}
{{ end }}
{{- end }}
{{- include "etcd-dr.validateStoreCredentials" . }}
{{- include "etcd-dr.validateKubeadm" . }}
{{- if and $values.signing.create (not (include "etcd-dr.secret" $values.signing)) (not (include "etcd-dr.hasClusterAccess" .)) }}
{{- $name := include "etcd-dr.signingSecret" . }}
- signing.create requires Helm to have access to the cluster, or every render would generate a new key; create the Secret with these commands, and set signing.secretName: {{ $name }}
{{- range default (list "signing.key") $values.signing.nodes }}
    etcd-dr keygen --signing --to {{ . }}
{{- end }}
    kubectl -n {{ .Release.Namespace }} create secret generic {{ $name }}{{ range default (list "signing.key") $values.signing.nodes }} --from-file={{ . }}{{ end }}
{{ end }}
{{- if and $values.signing.nodes (not (include "etcd-dr.signingSecret" .)) }}
- signing.nodes requires a Secret with the nodes' keys; set signing.create: true or signing.secretName
{{ end }}
{{- $statefulSets := include "etcd-dr.statefulSets" . | fromYamlArray }}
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
- recovery.enabled requires a cluster with control_plane: {platform: pods}; to recover other clusters, run `etcd-dr recover run` outside the cluster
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
{{- if and (kindIs "map" .) (eq (dig "changes" "enabled" "" . | toString) "true") (ne (toString .scratch) "false") }}
{{- $bufferBytes = add $bufferBytes 536870912 (dig "changes" "max_waiting_bytes" 1073741824 . | int64) }}
{{- end }}
{{- end }}
{{- $scratchBytes := include "etcd-dr.bytes" $values.scratch.sizeLimit | int64 }}
{{- if and $scratchBytes (gt $bufferBytes $scratchBytes) }}
- scratch.sizeLimit {{ $values.scratch.sizeLimit }} is too small to buffer changes while the store is unreachable; use at least {{ ceil (divf $bufferBytes 1073741824) }}Gi plus the size of the largest database, or reduce config.clusters[].changes.max_waiting_bytes
{{ end }}
{{- $memory := include "etcd-dr.bytes" (dig "limits" "memory" "" (default dict $values.resources)) | int64 }}
{{- if and $memory (eq $values.scratch.medium "Memory") (gt $bufferBytes $memory) }}
- scratch.medium "Memory" counts toward resources.limits.memory ({{ $values.resources.limits.memory }}), which is too small to buffer changes while the store is unreachable; remove scratch.medium, or set a limit above {{ ceil (divf $bufferBytes 1073741824) }}Gi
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
{{- if or (kindIs "map" .talos) .watch .control_plane }}
- kubeadm applies to the first cluster in config.clusters, which must not have talos, watch or control_plane; list the kubeadm cluster first, without these sections
{{ end }}
{{- if and .companions.kubeadm (not (dig "enabled" true (default dict $config.encryption))) (not .companions.allow_unencrypted) }}
- kubeadm stores the cluster's CA keys with each snapshot, but encryption is disabled; set config.encryption.recipients, or set config.clusters[0].companions.allow_unencrypted: true
{{ end }}
{{- else if and (not $.Values.kubeadm) (not (contains "/etc/kubernetes" (toJson $.Values.extraVolumeMounts))) }}
{{- if or (include "etcd-dr.valueAt" (list . "etcd.kubeadm")) (and (include "etcd-dr.valueAt" (list . "companions.kubeadm")) (not .control_plane)) }}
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

{{- /* Converts a Kubernetes quantity such as 8Gi to bytes. Returns 0 for an unsupported format. */}}
{{- define "etcd-dr.bytes" -}}
{{- $units := dict "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $quantity := toString . }}
{{- if regexMatch "^[0-9.]+([kMGT]|[KMGT]i)?$" $quantity }}
{{- mulf (regexFind "^[0-9.]+" $quantity | float64) (get $units (regexFind "[A-Za-z]*$" $quantity)) | int64 }}
{{- else }}0{{ end }}
{{- end }}

{{- /* The names of the user's environment variables, each surrounded by spaces. */}}
{{- define "etcd-dr.envNames" }} {{ range include "etcd-dr.env" . | fromYamlArray }}{{ .name }} {{ end }}{{ end }}

{{- /*
Validates `value` recursively. `rules` is either a format name or a mapping with the rules for each field. The rules of
a list apply to each of its entries.
*/}}
{{- define "etcd-dr.validateField" -}}
{{- $args := . }}
{{- if kindIs "slice" .value }}
{{- $names := list }}
{{- range $i, $entry := .value }}
{{- if kindIs "map" $entry }}
{{- if and $entry.name (has $entry.name $names) }}
- {{ $args.field }}[{{ $i }}].name {{ quote $entry.name }} is a duplicate; use a unique name for each entry
{{ end }}
{{- $names = append $names $entry.name }}
{{- end }}
{{- include "etcd-dr.validateField" (dict "value" $entry "rules" $args.rules "field" (printf "%s[%d]" $args.field $i) "context" $args.context) }}
{{- end }}
{{- else if and (kindIs "map" .value) (kindIs "map" .rules) }}
{{- range .rules.ties }}
{{- include "etcd-dr.validateConstraint" (dict "constraint" . "value" $args.value "field" $args.field "context" $args.context) }}
{{- end }}
{{- range $key, $value := .value }}
{{- if hasKey $args.rules $key }}
{{- include "etcd-dr.validateField" (dict "value" $value "rules" (get $args.rules $key) "field" (printf "%s.%s" $args.field $key) "context" $args.context) }}
{{- end }}
{{- end }}
{{- else if and (kindIs "string" .value) (kindIs "string" .rules) }}
{{- if eq .rules "file" }}
{{- include "etcd-dr.validateFile" . }}
{{- else }}
{{- include "etcd-dr.validateFormat" . }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
Returns the value at a dotted path such as `companions.kubeadm` as a string, or an empty string if it is unset, empty or
false. The arguments are the mapping and the path.
*/}}
{{- define "etcd-dr.valueAt" -}}
{{- $value := first . }}
{{- range splitList "." (last .) }}
{{- $value = ternary (get (ternary $value dict (kindIs "map" $value)) .) "" (kindIs "map" $value) }}
{{- end }}
{{- if $value }}{{ ternary $value (toJson $value) (kindIs "string" $value) }}{{ end }}
{{- end }}

{{- /* Returns "true" if every field matches its pattern. The arguments are the mapping and the patterns by field. */}}
{{- define "etcd-dr.matches" -}}
{{- $value := first . }}
{{- $matches := true }}
{{- range $field, $pattern := last . }}
{{- $matches = and $matches (regexMatch $pattern (include "etcd-dr.valueAt" (list $value $field))) }}
{{- end }}
{{- if $matches }}true{{ end }}
{{- end }}

{{- /* Converts a duration to seconds. The arguments are the duration and the seconds per unit. */}}
{{- define "etcd-dr.seconds" -}}
{{- $units := last . }}
{{- $seconds := 0.0 }}
{{- range regexFindAll "[0-9.]+[a-z]+" (first . | toString | nospace | lower) -1 }}
{{- $seconds = addf $seconds (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .))) }}
{{- end }}
{{- $seconds }}
{{- end }}

{{- /* Validates one constraint between fields. tools/chart_checks.py describes the types of constraints. */}}
{{- define "etcd-dr.validateConstraint" -}}
{{- $args := . }}
{{- if .constraint.when }}
{{- if and (include "etcd-dr.matches" (list .value .constraint.when)) (not (include "etcd-dr.matches" (list .value .constraint.then))) }}
- {{ .field }} {{ .constraint.mistake }}
{{ end }}
{{- else if .constraint.times }}
{{- $sum := 0.0 }}
{{- range $field, $weight := .constraint.times }}
{{- $duration := get $args.value $field }}
{{- $sum = addf $sum (mulf $weight (ternary (include "etcd-dr.seconds" (list $duration $args.context.seconds)) (get $args.constraint.usual $field) (not (empty $duration)))) }}
{{- end }}
{{- if or (lt $sum 0.0) (and (eq $sum 0.0) (not .constraint.may_be_zero)) }}
- {{ .field }} {{ .constraint.mistake }}
{{ end }}
{{- else if .constraint.distinct }}
{{- $entries := get .value .constraint.distinct }}
{{- if kindIs "string" $entries }}{{ $entries = $entries | nospace | splitList "," | compact }}{{ end }}
{{- if ne (len (default list $entries)) (default list $entries | uniq | len) }}
- {{ .field }}.{{ .constraint.distinct }} contains a duplicate entry; remove it
{{ end }}
{{- else }}
{{- include "etcd-dr.validatePresence" . }}
{{- end }}
{{- end }}

{{- /* Validates a `together`, `needs` or `one` constraint, which depend only on whether fields are set. */}}
{{- define "etcd-dr.validatePresence" -}}
{{- $args := . }}
{{- $present := list }}
{{- $missing := list }}
{{- range concat (default list .constraint.together) (default list .constraint.needs) (default list .constraint.one) }}
{{- if and (hasKey $args.value .) (not (kindIs "invalid" (get $args.value .))) }}{{ $present = append $present . }}{{ else }}{{ $missing = append $missing . }}{{ end }}
{{- end }}
{{- if .constraint.one }}
{{- if ne (len $present) 1 }}
- {{ .field }} {{ with $present }}has {{ join " and " . }}{{ else }}is incomplete{{ end }}; specify exactly one of {{ initial .constraint.one | join ", " }} or {{ last .constraint.one }}
{{ end }}
{{- else if and $present $missing (or .constraint.together (has (first .constraint.needs) $present)) }}
- {{ .field }} has {{ first $present }} without {{ first $missing }}; specify {{ ternary "both or neither" (printf "%s as well" (first $missing)) (hasKey .constraint "together") }}
{{ end }}
{{- end }}

{{- define "etcd-dr.validateFormat" -}}
{{- $args := . }}
{{- $format := get .context.kinds .rules }}
{{- $texts := list .value }}
{{- /* Split a string that represents a list. If the path ends with an index, the string is a single entry. */}}
{{- if and (hasKey $format "separator") (not (hasSuffix "]" .field)) }}
{{- $texts = list }}
{{- range regexReplaceAll $format.separator .value "\n${1}" | splitList "\n" }}{{ with trim . }}{{ $texts = append $texts . }}{{ end }}{{ end }}
{{- $texts = default (list "") $texts }}
{{- end }}
{{- range $text := $texts }}
{{- $message := ternary "" $format.mistake (regexMatch $format.pattern $text) }}
{{- range $pattern, $specialMessage := $format.but }}{{ if regexMatch $pattern $text }}{{ $message = $specialMessage }}{{ end }}{{ end }}
{{- if and $format.multiple_of (not $message) }}
{{- $seconds := include "etcd-dr.seconds" (list $text $args.context.seconds) | float64 | int64 }}
{{- if mod $seconds $format.multiple_of }}{{ $message = $format.mistake }}{{ end }}
{{- end }}
{{- if $message }}
{{- /* Text before an @ may be credentials, as may the parameters of an Azure URL. A leading @ is a schedule such as @daily. */}}
{{- $isSecret := or $format.is_secret (regexMatch ".@|(sig|AccountKey)=" $text) }}
- {{ $args.field }}{{ if not $isSecret }} {{ $text | trunc 80 | quote }}{{ end }} {{ $message }}
{{ else if and (eq $args.rules "recipient") (regexMatch "(?i)^\\s*age1[^1]+$" $text) (not (include "etcd-dr.hasValidChecksum" (list $text $args.context.checksum))) }}
- {{ $args.field }} has an invalid checksum; copy the public key again from the output of age-keygen
{{ else if and (eq $args.rules "cron") (regexMatch "(?i)^\\s*(@?every\\s+)?[0-9.]+\\s*[a-z]" $text) }}
{{- include "etcd-dr.validateInterval" (dict "text" $text "field" $args.field "context" $args.context) }}
{{- else if eq $args.rules "cron" }}
{{- $numbers := upper $text }}
{{- range $name, $number := $args.context.numbers }}
{{- $numbers = replace $name (toString $number) $numbers }}
{{- end }}
{{- range regexFindAll "[0-9]+-[0-9]+" $numbers -1 }}
{{- $bounds := splitList "-" . }}
{{- if gt (first $bounds | atoi) (last $bounds | atoi) }}
- {{ $args.field }} {{ quote $text }} contains a descending range ({{ . }}); split it into two ranges, such as 22-23,0-6, or use 7 for Sunday
{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Rejects an interval that cron cannot express, and suggests the next shorter interval. */}}
{{- define "etcd-dr.validateInterval" -}}
{{- $interval := regexReplaceAll "(?i)^\\s*@?every" .text "" }}
{{- $seconds := include "etcd-dr.seconds" (list $interval .context.seconds) | float64 }}
{{- $nearest := first .context.intervals }}
{{- range .context.intervals }}{{ if ge $seconds (float64 .seconds) }}{{ $nearest = . }}{{ end }}{{ end }}
{{- if ne $seconds (float64 $nearest.seconds) }}
- {{ .field }} {{ quote .text }} does not divide an hour or a day evenly, so cron cannot express it; use {{ quote $nearest.fields }}
{{ end }}
{{- end }}

{{- /* Returns "true" if an age key has a valid Bech32 checksum. The checksum state has six characters. */}}
{{- define "etcd-dr.hasValidChecksum" -}}
{{- $tables := last . }}
{{- $letters := $tables.letters }}
{{- $state := $tables.begin }}
{{- range $letter := first . | trim | lower | trimPrefix "age1" | splitList "" }}
{{- $feedback := splitList "" (index $tables.feedback (splitList (substr 0 1 $state) $letters | first | len)) }}
{{- $shifted := splitList "" (printf "%s%s" (substr 1 6 $state) $letter) }}
{{- $state = "" }}
{{- range $i, $char := $shifted }}
{{- $row := index $tables.xor (splitList $char $letters | first | len) | splitList "" }}
{{- $state = printf "%s%s" $state (index $row (splitList (index $feedback $i) $letters | first | len)) }}
{{- end }}
{{- end }}
{{- if eq $state "qqqqqp" }}true{{ end }}
{{- end }}

{{- /*
Compares the jitter and the retention period with the schedule's interval. Only common schedules are checked here. The
operator checks the others.
*/}}
{{- define "etcd-dr.validateAgainstSchedule" -}}
{{- $schedule := default dict .cluster.schedule }}
{{- $fields := regexReplaceAll "\\s+" (toString $schedule.cron | trim) " " }}
{{- $fields = regexReplaceAll "^[0-9]+ " $fields "0 " }}
{{- $fields = regexReplaceAll "^0 [0-9]+ " $fields "0 0 " }}
{{- if hasKey .context.gaps $fields }}
{{- $gap := get .context.gaps $fields | float64 }}
{{- $jitter := include "etcd-dr.seconds" (list $schedule.jitter .context.seconds) | float64 }}
{{- if and (gt $jitter 0.0) (ge $jitter $gap) }}
- {{ .field }}.schedule.jitter {{ quote $schedule.jitter }} must be shorter than the time between two runs of {{ quote $schedule.cron }}, or runs could start out of order; use a shorter jitter, such as 1m
{{ end }}
{{- $policies := dict .field .cluster.retention }}
{{- range $i, $copy := .cluster.copies }}{{ $_ := set $policies (printf "%s.copies[%d]" $.field $i) .retention }}{{ end }}
{{- range $field, $policy := $policies }}
{{- $within := (default dict $policy).keep_within }}
{{- $retention := include "etcd-dr.seconds" (list $within $.context.seconds) | float64 }}
{{- if and (gt $retention 0.0) (lt $retention $gap) }}
- {{ $field }}.retention.keep_within {{ quote $within }} is shorter than the time between two runs of {{ quote $schedule.cron }}, so only the newest snapshot would be kept; use a longer duration, such as 7d
{{ end }}
{{- end }}
{{- end }}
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
{{- $isMounted = include "etcd-dr.secret" $values.page }}
{{- $hint = "set page.secretName to the Secret that contains it" }}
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

{{- define "etcd-dr.validateClusters" -}}
{{- $config := . }}
{{- $stores := list }}
{{- range .stores }}{{ $stores = append $stores .name }}{{ end }}
{{- $names := list }}
{{- range .clusters }}{{ $names = append $names .name }}{{ end }}
{{- range $i, $receiver := .notifications }}
{{- range ternary (list .clusters) .clusters (kindIs "string" .clusters) }}
{{- if not (has . $names) }}
- config.notifications[{{ $i }}].clusters lists {{ quote . }}, which is not defined in config.clusters; use {{ join " or " $names }}
{{ end }}
{{- end }}
{{- end }}
{{- range $i, $cluster := .clusters }}
{{- $field := printf "config.clusters[%d]" $i }}
{{- if and (hasKey $config "stores") (kindIs "string" .store) (not (has .store $stores)) }}
- {{ $field }}.store {{ quote .store }} is not defined in config.stores; add it there{{ with $stores }}, or use {{ join " or " . }}{{ end }}
{{ end }}
{{- $externalStore := "" }}{{ with .watch }}{{ $externalStore = .store }}{{ end }}
{{- if and $externalStore (hasKey $config "stores") (not (has $externalStore $stores)) }}
- {{ $field }}.watch.store {{ quote $externalStore }} is not defined in config.stores; add it there{{ with $stores }}, or use {{ join " or " . }}{{ end }}
{{ end }}
{{- if and $externalStore (eq $externalStore (toString .store)) }}
- {{ $field }}.store must differ from watch.store, which is read-only; specify another store for the verification results
{{ end }}
{{- if and $externalStore (not .store) (ne (len (without $stores $externalStore)) 1) }}
- {{ $field }}.store is required for the verification results of external backups; specify a store other than {{ quote $externalStore }}
{{ end }}
{{- if not (or .store $externalStore) }}
- {{ $field }}.store is required; specify the name of an entry in config.stores
{{ end }}
{{- $isInPods := eq (include "etcd-dr.valueAt" (list . "control_plane.platform")) "pods" }}
{{- if and (kindIs "map" .etcd) (not $isInPods) (not (or (include "etcd-dr.valueAt" (list . "etcd.endpoints")) (include "etcd-dr.valueAt" (list . "etcd.kubeadm")))) }}
- {{ $field }}.etcd.endpoints is required; specify the client URLs of the members, such as ["https://10.0.0.1:2379"]
{{ end }}
{{- if not (or .etcd $externalStore (kindIs "map" .talos) $isInPods) }}
- {{ $field }} does not specify how to connect to the cluster; set etcd: {endpoints: ["https://10.0.0.1:2379"]}, or talos: {} on Talos Linux, or the top-level value kubeadm: true
{{ end }}
{{- end }}
{{- end }}

{{- /* Requires each copy of a cluster to be a defined store in a location that the cluster does not already use. */}}
{{- define "etcd-dr.validateCopies" -}}
{{- $main := toString .cluster.store }}
{{- $locations := dict }}
{{- range .config.stores }}
{{- $address := pick (or .s3 .azure .gcs .directory dict) "bucket" "container" "account" "endpoint" "connection_string_file" "path" }}
{{- $_ := set $locations .name (list (include "etcd-dr.bucketKind" .) $address (trimAll "/" (default "" .prefix)) | toJson) }}
{{- end }}
{{- $used := list $main }}
{{- range $i, $copy := .cluster.copies }}
{{- $subject := printf "%s.copies[%d].store %q" $.field $i .store }}
{{- if eq .store $main }}
- {{ $subject }} is the cluster's main store; specify another store for the copy
{{ else if has .store $used }}
- {{ $subject }} is a duplicate; list each store only once
{{ else if hasKey $locations .store }}
{{- range $used }}
{{- if eq (get $locations .) (get $locations $copy.store) }}
- {{ $subject }} has the same location as store {{ quote . }}; specify another bucket, directory or prefix for the copy
{{ end }}
{{- end }}
{{- else if hasKey $.config "stores" }}
- {{ $subject }} is not defined in config.stores; add it there{{ with without (keys $locations | sortAlpha) $main }}, or use {{ join " or " . }}{{ end }}
{{ end }}
{{- $used = append $used .store }}
{{- end }}
{{- end }}

{{- define "etcd-dr.validateEncryption" -}}
{{- $encryption := default dict .encryption }}
{{- $takesSnapshots := false }}
{{- range .clusters }}{{ if not .watch }}{{ $takesSnapshots = true }}{{ end }}{{ end }}
{{- if and $takesSnapshots (dig "enabled" true $encryption) (not (or $encryption.recipients $encryption.recipients_files)) }}
- config.encryption.recipients is required because encryption is enabled; create a key with `age-keygen -o etcd-dr.key`, keep that file outside the cluster, and add its public key as recipients: [age1…]. To store snapshots unencrypted, readable by anyone with access to the store, set config.encryption.enabled: false
{{ end }}
{{- end }}
