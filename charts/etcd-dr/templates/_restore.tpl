{{- /* The value of --store for one entry of config.stores, quoted for a shell if necessary. */}}
{{- define "etcd-dr.storeUrl" -}}
{{- $prefix := trimAll "/" (default "" .prefix) }}
{{- $url := "" }}
{{- with .s3 }}
{{- $url = printf "s3://%s" .bucket }}
{{- range splitList "/" $prefix | compact }}{{ $url = printf "%s/%s" $url (urlquery . | replace "+" "%20") }}{{ end }}
{{- $query := list }}
{{- range $key, $value := pick . "endpoint" "region" "path_style" }}
{{- if not (kindIs "invalid" $value) }}{{ $query = append $query (printf "%s=%v" $key $value) }}{{ end }}
{{- end }}
{{- with $query }}{{ $url = printf "%s?%s" $url (join "&" .) }}{{ end }}
{{- end }}
{{- with .directory }}{{ $url = list .path $prefix | compact | join "/" }}{{ end }}
{{- if regexMatch "^[A-Za-z0-9:/._%-]+$" $url }}{{ $url }}{{ else }}{{ replace "'" "'\\''" $url | squote }}{{ end }}
{{- end }}

{{- /* A description of the machine on which to run the restore commands for a list of clusters. */}}
{{- define "etcd-dr.restoreLocation" -}}
{{- $usesSsh := false }}
{{- range . }}
{{- if not (or (hasKey . "talos") (include "etcd-dr.valueAt" (list . "control_plane.pods.statefulset"))) }}{{ $usesSsh = true }}{{ end }}
{{- end }}
{{- if $usesSsh -}}
on a control-plane node, or on a machine with ssh access to the nodes (omit sudo -E there)
{{- else -}}
on any machine that can reach the cluster
{{- end }}
{{- end }}

{{- /* The command that restores one cluster. The arguments are the configuration and the cluster. */}}
{{- define "etcd-dr.restoreCommand" -}}
{{- $config := first . }}
{{- $cluster := last . }}
{{- $statefulSet := include "etcd-dr.valueAt" (list $cluster "control_plane.pods.statefulset") }}
{{- $words := list "etcd-dr restore" }}
{{- range $config.stores }}
{{- if eq .name (default "" $cluster.store) }}
{{- /* These settings also apply to what a restore reads and writes, so take them from the values. */}}
{{- if or $cluster.watch (dig "ca_file" "" (default dict .s3)) (dig "sse" "" (default dict .s3)) (dig "object_lock_mode" "" (default dict .s3)) }}
{{- $words = append $words "--config values.yaml" }}
{{- else }}
{{- $words = append $words (printf "--store %s" (include "etcd-dr.storeUrl" .)) }}
{{- end }}
{{- end }}
{{- end }}
{{- if eq (len $words) 1 }}{{ $words = append $words "--config values.yaml" }}{{ end }}
{{- $words = append $words (printf "--cluster %s" $cluster.name) }}
{{- if hasKey $cluster "talos" }}
{{- $words = append $words "--talosconfig talosconfig" }}
{{- with (default dict $cluster.talos).nodes }}{{ $words = append $words (printf "--nodes %s" (join "," .)) }}{{ end }}
{{- else if $statefulSet }}
{{- $words = append $words (printf "--statefulset %s" $statefulSet) }}
{{- else }}
{{- $words = prepend $words "sudo -E" }}
{{- end }}
{{- $words = append $words (ternary "--identity etcd-dr.key" "--no-encryption" (dig "encryption" "enabled" true $config)) }}
{{- join " " $words }}
{{- end }}
