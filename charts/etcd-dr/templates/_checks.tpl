{{- /*
What the program would refuse in `config`, told before anything is installed: a pod that ends at once takes no backups.

- One line for each mistake: its place, what is wrong, and what to write.
- files/checks.yaml, made from the program's own model, says how each field is written. What ties fields together is here.
- What an ETCD_DR_… variable lies over is left to the program, and so is what neither can see, such as a Secret's files.
*/}}
{{- define "etcd-dr.mistakes" -}}
{{- $checks := .Files.Get "files/checks.yaml" | fromYaml }}
{{- $variables := include "etcd-dr.variables" . }}
{{- $config := dict }}
{{- range $key, $value := include "etcd-dr.config" . | fromYaml }}
{{- if not (regexMatch (printf " ETCD_DR_%s(__| )" (upper $key)) $variables) }}
{{- $_ := set $config $key $value }}
{{- end }}
{{- end }}
{{- $known := merge (dict "values" .Values) $checks }}
{{- include "etcd-dr.mistakesIn" (dict "value" $config "rules" $checks.config "place" "config" "known" $known) }}
{{- include "etcd-dr.mistakesOfClusters" $config }}
{{- range $i, $cluster := $config.clusters }}
{{- include "etcd-dr.mistakesOfGap" (dict "cluster" . "place" (printf "config.clusters[%d]" $i) "known" $known) }}
{{- end }}
{{- if not (contains " ETCD_DR_ENCRYPTION__" $variables) }}
{{- include "etcd-dr.mistakesOfEncryption" $config }}
{{- end }}
{{- end }}

{{- /* Of what stands beside `config`: names of other charts, and names that Kubernetes or a registry would refuse. */}}
{{- define "etcd-dr.mistakesOfValues" -}}
{{- $values := .Values }}
{{- range $name, $ours := (.Files.Get "files/checks.yaml" | fromYaml).other_names }}
{{- if get $values $name }}
- {{ $name }} is not supported by this chart; use {{ $ours }}
{{ end }}
{{- end }}
{{- if and $values.signing.create (not (include "etcd-dr.secret" $values.signing)) (not (include "etcd-dr.seesCluster" .)) }}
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
{{- $sets := include "etcd-dr.statefulSets" . | fromYamlArray }}
{{- $namespaces := list }}
{{- range $sets }}{{ $namespaces = append $namespaces (dir .) }}{{ end }}
{{- range $kind := list "secrets" "configMaps" }}
{{- range get $values.statefulSets $kind }}
{{- if not (ternary (has (dir .) $namespaces) (not (empty $sets)) (contains "/" .)) }}
- statefulSets.{{ $kind }} lists {{ . }}, which is not in the namespace of any configured StatefulSet; use NAMESPACE/NAME with the namespace from a cluster's control_plane.pods.statefulset
{{ end }}
{{- end }}
{{- end }}
{{- if $values.recovery.enabled }}
{{- if not (include "etcd-dr.api" .) }}
- recovery.enabled requires the Kubernetes API; set config.kubernetes: {}
{{ end }}
{{- if not (contains "\"platform\":\"pods\"" (toJson $values.config)) }}
- recovery.enabled requires a cluster with control_plane: {platform: pods}; to recover other clusters, run `etcd-dr recover run` outside the cluster
{{ end }}
{{- else if or $values.recovery.bind $values.recovery.identitySecretName (include "etcd-dr.said" (list $values.config "kubernetes.recoveries")) }}
- recovery.bind, recovery.identitySecretName and config.kubernetes.recoveries have no effect on their own; set recovery.enabled: true
{{ end }}
{{- if regexMatch ":[^/]*$|@" $values.image.repository }}
- image.repository {{ quote $values.image.repository }} must not include a tag or a digest; use image.tag or image.digest
{{ end }}
{{- if and (not (kindIs "string" $values.image.tag)) (contains "." (toJson $values.image.tag)) }}
- image.tag {{ toJson $values.image.tag }} must be a string; quote it, because YAML reads 1.10 as the number 1.1
{{ end }}
{{- /* A pod whose volume is full is evicted, with all changes that wait there. */}}
{{- $waiting := 0 }}
{{- range default list (include "etcd-dr.config" . | fromYaml).clusters }}
{{- if and (kindIs "map" .) (eq (dig "changes" "enabled" "" . | toString) "true") (ne (toString .scratch) "false") }}
{{- $waiting = add $waiting 536870912 (dig "changes" "max_waiting_bytes" 1073741824 . | int64) }}
{{- end }}
{{- end }}
{{- $room := include "etcd-dr.bytes" $values.scratch.sizeLimit | int64 }}
{{- if and $room (gt $waiting $room) }}
- scratch.sizeLimit {{ $values.scratch.sizeLimit }} is too small to buffer changes while the store is unreachable; use at least {{ ceil (divf $waiting 1073741824) }}Gi plus the size of the largest database, or reduce config.clusters[].changes.max_waiting_bytes
{{ end }}
{{- $memory := include "etcd-dr.bytes" (dig "limits" "memory" "" (default dict $values.resources)) | int64 }}
{{- if and $memory (eq $values.scratch.medium "Memory") (gt $waiting $memory) }}
- scratch.medium "Memory" counts toward resources.limits.memory ({{ $values.resources.limits.memory }}), which is too small to buffer changes while the store is unreachable; remove scratch.medium, or set a limit above {{ ceil (divf $waiting 1073741824) }}Gi
{{ end }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" (include "etcd-dr.fullname" .)) }}
- {{ ternary "fullnameOverride" "nameOverride" (not (empty $values.fullnameOverride)) }} results in the invalid Kubernetes name {{ include "etcd-dr.fullname" . | quote }}; use only a-z, 0-9 and '-', and start with a letter
{{ end }}
{{- end }}

{{- /* A quantity of Kubernetes in bytes, such as 8Gi; 0: it is written in another way. */}}
{{- define "etcd-dr.bytes" -}}
{{- $units := dict "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $said := toString . }}
{{- if regexMatch "^[0-9.]+([kMGT]|[KMGT]i)?$" $said }}
{{- mulf (regexFind "^[0-9.]+" $said | float64) (get $units (regexFind "[A-Za-z]*$" $said)) | int64 }}
{{- else }}0{{ end }}
{{- end }}

{{- /* The names of the variables in `env`, each between spaces. */}}
{{- define "etcd-dr.variables" }} {{ range include "etcd-dr.env" . | fromYamlArray }}{{ .name }} {{ end }}{{ end }}

{{- /* Of a value and all below it. `rules`: those of its fields, or the kind of the value itself; lists are gone through. */}}
{{- define "etcd-dr.mistakesIn" -}}
{{- $at := . }}
{{- if kindIs "slice" .value }}
{{- $names := list }}
{{- range $i, $each := .value }}
{{- if kindIs "map" $each }}
{{- if and $each.name (has $each.name $names) }}
- {{ $at.place }}[{{ $i }}].name {{ quote $each.name }} is a duplicate; use a unique name for each entry
{{ end }}
{{- $names = append $names $each.name }}
{{- end }}
{{- include "etcd-dr.mistakesIn" (dict "value" $each "rules" $at.rules "place" (printf "%s[%d]" $at.place $i) "known" $at.known) }}
{{- end }}
{{- else if and (kindIs "map" .value) (kindIs "map" .rules) }}
{{- range .rules.ties }}
{{- include "etcd-dr.mistakeOfTie" (dict "tie" . "value" $at.value "place" $at.place "known" $at.known) }}
{{- end }}
{{- range $key, $value := .value }}
{{- if hasKey $at.rules $key }}
{{- include "etcd-dr.mistakesIn" (dict "value" $value "rules" (get $at.rules $key) "place" (printf "%s.%s" $at.place $key) "known" $at.known) }}
{{- end }}
{{- end }}
{{- else if and (kindIs "string" .value) (kindIs "string" .rules) }}
{{- if eq .rules "file" }}
{{- include "etcd-dr.mistakeOfFile" . }}
{{- else }}
{{- include "etcd-dr.mistakeOfText" . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* What a value has at a place such as `companions.kubeadm`, as text; empty: nothing, or what means nothing. */}}
{{- define "etcd-dr.said" -}}
{{- $found := first . }}
{{- range splitList "." (last .) }}
{{- $found = ternary (get (ternary $found dict (kindIs "map" $found)) .) "" (kindIs "map" $found) }}
{{- end }}
{{- if $found }}{{ ternary $found (toJson $found) (kindIs "string" $found) }}{{ end }}
{{- end }}

{{- /* "true" where every field matches its pattern. */}}
{{- define "etcd-dr.matches" -}}
{{- $value := first . }}
{{- $matches := true }}
{{- range $field, $pattern := last . }}
{{- $matches = and $matches (regexMatch $pattern (include "etcd-dr.said" (list $value $field))) }}
{{- end }}
{{- if $matches }}true{{ end }}
{{- end }}

{{- /* The seconds of a duration, to count with. */}}
{{- define "etcd-dr.seconds" -}}
{{- $units := last . }}
{{- $seconds := 0.0 }}
{{- range regexFindAll "[0-9.]+[a-z]+" (first . | toString | nospace | lower) -1 }}
{{- $seconds = addf $seconds (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .))) }}
{{- end }}
{{- $seconds }}
{{- end }}

{{- /* Of fields that are tied, as tools/chart_checks.py describes each kind of tie. */}}
{{- define "etcd-dr.mistakeOfTie" -}}
{{- $at := . }}
{{- if .tie.when }}
{{- if and (include "etcd-dr.matches" (list .value .tie.when)) (not (include "etcd-dr.matches" (list .value .tie.then))) }}
- {{ .place }} {{ .tie.mistake }}
{{ end }}
{{- else if .tie.times }}
{{- $sum := 0.0 }}
{{- range $field, $times := .tie.times }}
{{- $said := get $at.value $field }}
{{- $sum = addf $sum (mulf $times (ternary (include "etcd-dr.seconds" (list $said $at.known.seconds)) (get $at.tie.usual $field) (not (empty $said)))) }}
{{- end }}
{{- if or (lt $sum 0.0) (and (eq $sum 0.0) (not .tie.may_be_zero)) }}
- {{ .place }} {{ .tie.mistake }}
{{ end }}
{{- else if .tie.distinct }}
{{- $each := get .value .tie.distinct }}
{{- if kindIs "string" $each }}{{ $each = $each | nospace | splitList "," | compact }}{{ end }}
{{- if ne (len (default list $each)) (default list $each | uniq | len) }}
- {{ .place }}.{{ .tie.distinct }} contains a duplicate entry; remove it
{{ end }}
{{- else }}
{{- include "etcd-dr.mistakeOfGiven" . }}
{{- end }}
{{- end }}

{{- /* Of fields that go together, of which one needs the other, or of which exactly one is given. */}}
{{- define "etcd-dr.mistakeOfGiven" -}}
{{- $at := . }}
{{- $given := list }}
{{- $missing := list }}
{{- range concat (default list .tie.together) (default list .tie.needs) (default list .tie.one) }}
{{- if and (hasKey $at.value .) (not (kindIs "invalid" (get $at.value .))) }}{{ $given = append $given . }}{{ else }}{{ $missing = append $missing . }}{{ end }}
{{- end }}
{{- if .tie.one }}
{{- if ne (len $given) 1 }}
- {{ .place }} has {{ join " and " $given | default (printf "neither %s" (join " nor " .tie.one)) }}; specify exactly one of {{ join " and " .tie.one }}
{{ end }}
{{- else if and $given $missing (or .tie.together (has (first .tie.needs) $given)) }}
- {{ .place }} has {{ first $given }} without {{ first $missing }}; specify {{ ternary "both or neither" (printf "%s as well" (first $missing)) (hasKey .tie "together") }}
{{ end }}
{{- end }}

{{- define "etcd-dr.mistakeOfText" -}}
{{- $at := . }}
{{- $kind := get .known.kinds .rules }}
{{- $texts := list .value }}
{{- /* One text for a whole list; an entry of a list has its number behind it. */}}
{{- if and (hasKey $kind "separator") (not (hasSuffix "]" .place)) }}
{{- $texts = list }}
{{- range regexReplaceAll $kind.separator .value "\n${1}" | splitList "\n" }}{{ with trim . }}{{ $texts = append $texts . }}{{ end }}{{ end }}
{{- $texts = default (list "") $texts }}
{{- end }}
{{- range $text := $texts }}
{{- $mistake := ternary "" $kind.mistake (regexMatch $kind.pattern $text) }}
{{- range $pattern, $other := $kind.but }}{{ if regexMatch $pattern $text }}{{ $mistake = $other }}{{ end }}{{ end }}
{{- if and $kind.multiple_of (not $mistake) }}
{{- $seconds := include "etcd-dr.seconds" (list $text $at.known.seconds) | float64 | int64 }}
{{- if mod $seconds $kind.multiple_of }}{{ $mistake = $kind.mistake }}{{ end }}
{{- end }}
{{- if $mistake }}
{{- /* Credentials stand before an @; a schedule begins with one. */}}
{{- $isSecret := or $kind.is_secret (regexMatch ".@" $text) }}
- {{ $at.place }}{{ if not $isSecret }} {{ $text | trunc 80 | quote }}{{ end }} {{ $mistake }}
{{ else if and (eq $at.rules "recipient") (regexMatch "(?i)^\\s*age1[^1]+$" $text) (not (include "etcd-dr.isWhole" (list $text $at.known.checksum))) }}
- {{ $at.place }} has an invalid checksum; copy the public key again from the output of age-keygen
{{ else if and (eq $at.rules "cron") (regexMatch "(?i)^\\s*(@?every\\s+)?[0-9.]+\\s*[a-z]" $text) }}
{{- include "etcd-dr.mistakeOfInterval" (dict "text" $text "place" $at.place "known" $at.known) }}
{{- else if eq $at.rules "cron" }}
{{- $numbers := upper $text }}
{{- range $name, $number := $at.known.numbers }}
{{- $numbers = replace $name (toString $number) $numbers }}
{{- end }}
{{- range regexFindAll "[0-9]+-[0-9]+" $numbers -1 }}
{{- $ends := splitList "-" . }}
{{- if gt (first $ends | atoi) (last $ends | atoi) }}
- {{ $at.place }} {{ quote $text }} contains a descending range ({{ . }}); split it into two ranges, such as 22-23,0-6, or use 7 for Sunday
{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Of an interval that no five fields can mean; the next shorter one can be written. */}}
{{- define "etcd-dr.mistakeOfInterval" -}}
{{- $interval := regexReplaceAll "(?i)^\\s*@?every" .text "" }}
{{- $seconds := include "etcd-dr.seconds" (list $interval .known.seconds) | float64 }}
{{- $nearest := first .known.intervals }}
{{- range .known.intervals }}{{ if ge $seconds (float64 .seconds) }}{{ $nearest = . }}{{ end }}{{ end }}
{{- if ne $seconds (float64 $nearest.seconds) }}
- {{ .place }} {{ quote .text }} does not divide an hour or a day evenly, so cron cannot express it; use {{ quote $nearest.fields }}
{{ end }}
{{- end }}

{{- /* "true" where the checksum of an age key is right: its letters go one by one through a state of six. */}}
{{- define "etcd-dr.isWhole" -}}
{{- $tables := last . }}
{{- $letters := $tables.letters }}
{{- $state := $tables.begin }}
{{- range $letter := first . | trim | lower | trimPrefix "age1" | splitList "" }}
{{- $added := splitList "" (index $tables.feedback (splitList (substr 0 1 $state) $letters | first | len)) }}
{{- $moved := splitList "" (printf "%s%s" (substr 1 6 $state) $letter) }}
{{- $state = "" }}
{{- range $i, $one := $moved }}
{{- $row := index $tables.xor (splitList $one $letters | first | len) | splitList "" }}
{{- $state = printf "%s%s" $state (index $row (splitList (index $added $i) $letters | first | len)) }}
{{- end }}
{{- end }}
{{- if eq $state "qqqqqp" }}true{{ end }}
{{- end }}

{{- /* Of times that the schedule bounds; of schedules that are not common, the program says so. */}}
{{- define "etcd-dr.mistakesOfGap" -}}
{{- $schedule := default dict .cluster.schedule }}
{{- $fields := regexReplaceAll "\\s+" (toString $schedule.cron | trim) " " }}
{{- $fields = regexReplaceAll "^[0-9]+ " $fields "0 " }}
{{- $fields = regexReplaceAll "^0 [0-9]+ " $fields "0 0 " }}
{{- if hasKey .known.gaps $fields }}
{{- $gap := get .known.gaps $fields | float64 }}
{{- $jitter := include "etcd-dr.seconds" (list $schedule.jitter .known.seconds) | float64 }}
{{- if and (gt $jitter 0.0) (ge $jitter $gap) }}
- {{ .place }}.schedule.jitter {{ quote $schedule.jitter }} must be shorter than the time between two runs of {{ quote $schedule.cron }}, or runs could start out of order; use a shorter jitter, such as 1m
{{ end }}
{{- $within := (default dict .cluster.retention).keep_within }}
{{- $kept := include "etcd-dr.seconds" (list $within .known.seconds) | float64 }}
{{- if and (gt $kept 0.0) (lt $kept $gap) }}
- {{ .place }}.retention.keep_within {{ quote $within }} is shorter than the time between two runs of {{ quote $schedule.cron }}, so only the newest snapshot would be kept; use a longer duration, such as 7d
{{ end }}
{{- end }}
{{- end }}

{{- /*
Of the name of a file that is not in the pod. An image has files of its own below /usr, /opt and /etc/ssl, and the cluster puts
some below /run/secrets; what only a recovery reads may lie on the machine of whoever carries it out.
*/}}
{{- define "etcd-dr.mistakeOfFile" -}}
{{- $path := .value }}
{{- $isElsewhere := regexMatch "^/(usr|opt|dev|tmp|vault|var/lib/etcd-dr|etc/(ssl|pki|ca-certificates)|(var/)?run/secrets/[^/]+)/" $path }}
{{- /* What is written to the pod alone ends with it. */}}
{{- $isElsewhere = and $isElsewhere (not (hasSuffix ".directory.path" .place)) }}
{{- $isOfRecovery := regexMatch "[.](control_plane|identity_files|tools|scratch_dir|state_dir)\\b" .place }}
{{- if not $path }}
- {{ .place }} is empty; specify a file path, or remove the key
{{ else if regexMatch "-----BEGIN|\\n." $path }}
- {{ .place }} must be a file path, not the contents of a file; store the contents in a Secret, and specify the mounted path
{{ else if or (regexMatch "^/(etc/etcd-dr|etc/kubernetes|var/run/secrets/talos.dev)/" $path) (not (or $isElsewhere $isOfRecovery)) }}
{{- $values := .known.values }}
{{- $isThere := hasPrefix "/etc/etcd-dr/config/" $path }}
{{- $missing := "mount it with extraVolumes and extraVolumeMounts" }}
{{- if hasPrefix "/etc/etcd-dr/pki/" $path }}
{{- $isThere = or (include "etcd-dr.secret" $values.etcdCertificates) $values.etcdCertificates.hostPath }}
{{- $missing = "set etcdCertificates.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/store/" $path }}
{{- $isThere = include "etcd-dr.secret" $values.storeCredentials }}
{{- $missing = "set storeCredentials.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/signing/" $path }}
{{- $isThere = or $values.signing.create (include "etcd-dr.secret" $values.signing) }}
{{- $missing = "set signing.create: true, or set signing.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/identity/" $path }}
{{- $isThere = $values.recovery.identitySecretName }}
{{- $missing = "set recovery.identitySecretName to the Secret that contains it" }}
{{- else if hasPrefix "/etc/etcd-dr/page/" $path }}
{{- $isThere = include "etcd-dr.secret" $values.page }}
{{- $missing = "set page.secretName to the Secret that contains it" }}
{{- else if hasPrefix "/var/run/secrets/talos.dev/" $path }}
{{- $isThere = $values.talos.serviceAccount }}
{{- $missing = "set talos.serviceAccount: true" }}
{{- else if hasPrefix "/etc/kubernetes/pki/etcd/" $path }}
{{- $missing = printf "set etcdCertificates.hostPath: /etc/kubernetes/pki/etcd, and change the path to /etc/etcd-dr/pki/%s" (base $path) }}
{{- end }}
{{- range $values.extraVolumeMounts }}
{{- $isThere = or $isThere (hasPrefix (printf "%s/" (trimSuffix "/" .mountPath)) (printf "%s/" $path)) }}
{{- end }}
{{- /* An injector is told by annotations where to write. */}}
{{- if not (or $isThere (contains (dir $path) (toJson $values.podAnnotations))) }}
- {{ .place }} {{ quote $path }} is not mounted in the pod; {{ $missing }}
{{ end }}
{{- end }}
{{- end }}

{{- define "etcd-dr.mistakesOfClusters" -}}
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
{{- $place := printf "config.clusters[%d]" $i }}
{{- if and (hasKey $config "stores") (kindIs "string" .store) (not (has .store $stores)) }}
- {{ $place }}.store {{ quote .store }} is not defined in config.stores; add it there{{ with $stores }}, or use {{ join " or " . }}{{ end }}
{{ end }}
{{- $watched := "" }}{{ with .watch }}{{ $watched = .store }}{{ end }}
{{- if and $watched (hasKey $config "stores") (not (has $watched $stores)) }}
- {{ $place }}.watch.store {{ quote $watched }} is not defined in config.stores; add it there{{ with $stores }}, or use {{ join " or " . }}{{ end }}
{{ end }}
{{- if and $watched (eq $watched (toString .store)) }}
- {{ $place }}.store must differ from watch.store, which is read-only; specify another store for the verification results
{{ end }}
{{- if and $watched (not .store) (ne (len (without $stores $watched)) 1) }}
- {{ $place }}.store is required for the verification results of external backups; specify a store other than {{ quote $watched }}
{{ end }}
{{- if not (or .store $watched) }}
- {{ $place }}.store is required; specify the name of an entry in config.stores
{{ end }}
{{- $isInPods := eq (include "etcd-dr.said" (list . "control_plane.platform")) "pods" }}
{{- if and (kindIs "map" .etcd) (not $isInPods) (not (include "etcd-dr.said" (list . "etcd.endpoints"))) }}
- {{ $place }}.etcd.endpoints is required; specify the client URLs of the members, such as ["https://10.0.0.1:2379"]
{{ end }}
{{- if not (or .etcd $watched (kindIs "map" .talos) $isInPods) }}
- {{ $place }} does not specify how to connect to the cluster; set etcd: {endpoints: ["https://10.0.0.1:2379"]}, or talos: {} on Talos Linux
{{ end }}
{{- end }}
{{- end }}

{{- define "etcd-dr.mistakesOfEncryption" -}}
{{- $encryption := default dict .encryption }}
{{- $takes := false }}
{{- range .clusters }}{{ if not .watch }}{{ $takes = true }}{{ end }}{{ end }}
{{- if and $takes (dig "enabled" true $encryption) (not (or $encryption.recipients $encryption.recipients_files)) }}
- config.encryption.recipients is required because encryption is enabled; create a key with `age-keygen -o etcd-dr.key`, keep that file outside the cluster, and add its public key as recipients: [age1…]. To store snapshots unencrypted, readable by anyone with access to the store, set config.encryption.enabled: false
{{ end }}
{{- end }}
