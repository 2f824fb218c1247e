{{- /*
Returns "true" unless the target cluster is known not to have the Prometheus operator's API.

Helm lists kinds such as apps/v1/Deployment only if it discovered them in a cluster, or if a tool such as Argo CD passed
that cluster's list. Unlike `lookup`, this needs no permissions.
*/}}
{{- define "etcd-dr.rendersMonitoring" -}}
{{- $apis := .Capabilities.APIVersions }}
{{- if or ($apis.Has "monitoring.coreos.com/v1") (not ($apis.Has "apps/v1/Deployment")) }}true{{ end }}
{{- end }}

{{- /*
The label selector of the cluster's Prometheus for one kind of resource, as JSON. The arguments are the chart's context
and `rule`, `serviceMonitor` or `podMonitor`.

Returns an empty string if Helm cannot tell which labels make a Prometheus select the resource. A denied lookup fails the
release, so it is attempted only if an administrator installs the release.
*/}}
{{- define "etcd-dr.prometheusSelector" -}}
{{- $root := first . }}
{{- $selectors := list }}
{{- if and ($root.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/Prometheus") (include "etcd-dr.isInstalledByAdmin" $root) }}
{{- range (lookup "monitoring.coreos.com/v1" "Prometheus" "" "").items }}
{{- /* An empty selector matches everything, but an absent one matches no resource, or only the Prometheus's namespace. */}}
{{- $selector := get .spec (print (last $) "Selector") }}
{{- $namespaces := get .spec (print (last $) "NamespaceSelector") }}
{{- if and (kindIs "map" $selector) (kindIs "map" $namespaces) }}
{{- if not (or $selector.matchExpressions $namespaces.matchLabels $namespaces.matchExpressions) }}
{{- $selectors = append $selectors (default dict $selector.matchLabels | toJson) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if has "{}" $selectors }}{}{{ else if eq (uniq $selectors | len) 1 }}{{ first $selectors }}{{ end }}
{{- end }}

{{- /*
The labels of a Prometheus operator resource. Unless the user specifies labels, they include those that the cluster's
Prometheus selects. The arguments are the chart's context, the user's labels, and the kind as in `prometheusSelector`.
*/}}
{{- define "etcd-dr.monitoringLabels" -}}
{{- $root := first . }}
{{- $labels := index . 1 }}
{{- if not $labels }}
{{- $labels = include "etcd-dr.prometheusSelector" (list $root (last .)) | default "{}" | fromJson }}
{{- /* Helm rejects a resource of the release that has another value in this label. */}}
{{- $labels = omit $labels "app.kubernetes.io/managed-by" }}
{{- end }}
{{- include "etcd-dr.labelsWith" (list $root $labels) }}
{{- end }}

{{- /*
The base URL of the runbooks, or an empty string. `--reuse-values` keeps the default of an earlier chart, which is an
address that the project does not own.
*/}}
{{- define "etcd-dr.runbookUrl" -}}
{{- $url := default "" .Values.metrics.prometheusRule.runbookUrl }}
{{- if not (regexMatch "^https://github[.]com/etcd-dr/" $url) }}{{ trimSuffix "/" $url }}{{ end }}
{{- end }}
