{{- /*
Accepts the former names that files/renamed.yaml lists. All other templates see only the current names.

Helm merges values.yaml with the user's values before a template runs. To detect that the user gave both names, a renamed
value has its default in files/renamed.yaml instead.
*/}}

{{- /*
Replaces each former name in the values with the current name, and adds the defaults of the renamed values. The outcome
is recorded in `.Values._renamed`:

- `usesCurrentKey`: whether the user's `config` has a key that an older image may not know.
- `overridden`: the former defaults that a current name overrides, as a mapping from the former to the current path.
*/}}
{{- define "etcd-dr.resolveFormerNames" -}}
{{- $table := .Files.Get "files/renamed.yaml" | fromYaml }}
{{- $outcome := dict "usesCurrentKey" false "overridden" dict }}
{{- $hasFormerDefaults := include "etcd-dr.hasFormerDefaults" . }}
{{- $conflicts := list }}
{{- range $entry := concat $table.values $table.config }}
{{- $sections := dict }}
{{- include "etcd-dr.findSections" (list $.Values $entry.section $sections) }}
{{- range $prefix, $section := $sections }}
{{- $formerValue := index $section $entry.former }}
{{- $currentValue := index $section $entry.current }}
{{- if and (has $entry $table.config) (hasKey $section $entry.current) }}{{ $_ := set $outcome "usesCurrentKey" true }}{{ end }}
{{- /* Only null counts as absent. false, 0 and empty collections are values. */}}
{{- if kindIs "invalid" $currentValue }}
{{- if hasKey $section $entry.former }}{{ $_ := set $section $entry.current $formerValue }}{{ end }}
{{- else if and $hasFormerDefaults (hasKey $entry "default") (eq (toJson $formerValue) (toJson $entry.default)) }}
{{- $_ := set $outcome.overridden (print $prefix $entry.former) (print $prefix $entry.current) }}
{{- else if not (kindIs "invalid" $formerValue) }}
{{- $conflicts = append $conflicts (printf "- %s%s is the former name of %s%s; specify only one of them" $prefix $entry.former $prefix $entry.current) }}
{{- end }}
{{- $_ := unset $section $entry.former }}
{{- if hasKey $entry "default" }}{{ include "etcd-dr.addMissingKeys" (list $section (dict $entry.current $entry.default)) }}{{ end }}
{{- end }}
{{- end }}
{{- with $conflicts }}
{{- fail (printf "\nthe values are invalid, so nothing was changed:\n\n%s\n\nIf a name comes from --reuse-values, save the output of `helm get values -o yaml`, edit it, and upgrade with --values instead." (join "\n" .)) }}
{{- end }}
{{- $_ := set .Values "_renamed" $outcome }}
{{- end }}

{{- /*
Returns "true" if the values include the defaults of a chart that had the former names. `helm upgrade --reuse-values` adds
those defaults, so every former name is present even if the user specified none of them.
*/}}
{{- define "etcd-dr.hasFormerDefaults" -}}
{{- $hasEveryName := true }}
{{- range (.Files.Get "files/renamed.yaml" | fromYaml).values }}
{{- $sections := dict }}
{{- include "etcd-dr.findSections" (list $.Values .section $sections) }}
{{- $hasEveryName = and $hasEveryName (hasKey (values $sections | first | default dict) .former) }}
{{- end }}
{{- if and .Release.IsUpgrade $hasEveryName }}true{{ end }}
{{- end }}

{{- /*
Returns "true" if the pods get the former configuration keys, which every image accepts. The current keys are used only
if the user wrote them and the image is the chart's own version. Errors then quote the keys as the user wrote them.
*/}}
{{- define "etcd-dr.writesFormerKeys" -}}
{{- if or (include "etcd-dr.hasPinnedImage" .) (not .Values._renamed.usesCurrentKey) }}true{{ end }}
{{- end }}

{{- /* The configuration file as YAML text, with the keys that the pods' image accepts. */}}
{{- define "etcd-dr.configFile" -}}
{{- $values := dict "config" (include "etcd-dr.config" . | fromYaml) }}
{{- if include "etcd-dr.writesFormerKeys" . }}
{{- /* A section is found by its current path, so its keys are renamed before the section itself. */}}
{{- range $entry := reverse (.Files.Get "files/renamed.yaml" | fromYaml).config }}
{{- $sections := dict }}
{{- include "etcd-dr.findSections" (list $values $entry.section $sections) }}
{{- range $sections }}
{{- if hasKey . $entry.current }}
{{- $_ := set . $entry.former (index . $entry.current) }}
{{- $_ := unset . $entry.current }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $values.config }}
{{- end }}

{{- /* The former name of a top-level key of `config`, or the key itself. The arguments are the chart's context and the key. */}}
{{- define "etcd-dr.formerConfigKey" -}}
{{- $key := last . }}
{{- range ((first .).Files.Get "files/renamed.yaml" | fromYaml).config }}
{{- if and (eq .section "config") (eq .current $key) }}{{ $key = .former }}{{ end }}
{{- end }}
{{- $key }}
{{- end }}

{{- /*
Finds the mappings at a dotted path, including each entry of the lists on the way. The arguments are the values, the path
and a mapping for the results. Each result has a key such as `config.clusters[0].`.
*/}}
{{- define "etcd-dr.findSections" -}}
{{- $sections := dict "" (first .) }}
{{- range $name := index . 1 | splitList "." | compact }}
{{- $children := dict }}
{{- range $prefix, $section := $sections }}
{{- $child := get $section $name }}
{{- if kindIs "map" $child }}
{{- $_ := set $children (printf "%s%s." $prefix $name) $child }}
{{- else if kindIs "slice" $child }}
{{- range $i, $entry := $child }}
{{- if kindIs "map" $entry }}{{ $_ := set $children (printf "%s%s[%d]." $prefix $name $i) $entry }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $sections = $children }}
{{- end }}
{{- range $prefix, $section := $sections }}{{ $_ := set (last $) $prefix $section }}{{ end }}
{{- end }}

{{- /*
Adds defaults to a mapping, recursively and in place. Unlike `merge`, this keeps false, 0 and null. The arguments are the
mapping and the defaults.
*/}}
{{- define "etcd-dr.addMissingKeys" -}}
{{- $section := first . }}
{{- range $key, $default := last . }}
{{- if not (hasKey $section $key) }}
{{- $_ := set $section $key $default }}
{{- else if and (kindIs "map" $default) (kindIs "map" (get $section $key)) }}
{{- include "etcd-dr.addMissingKeys" (list (get $section $key) $default) }}
{{- end }}
{{- end }}
{{- end }}
