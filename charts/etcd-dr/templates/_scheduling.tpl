{{- /*
The labels that mark control-plane and etcd nodes, as a YAML list. Distributions use the same keys for their taints.
Only the keys are compared, because the value is empty on kubeadm and OpenShift, and "true" on k3s and RKE2.
*/}}
{{- define "etcd-dr.controlPlaneRoles" -}}
- node-role.kubernetes.io/control-plane
- node-role.kubernetes.io/master  # OpenShift, and clusters that were installed before Kubernetes 1.20
- node-role.kubernetes.io/controlplane  # RKE1
- node-role.kubernetes.io/etcd  # dedicated etcd nodes of k3s, RKE1 and RKE2
{{- end }}

{{- /*
Returns "true" unless the cluster is known to have no node whose only control-plane label is `master`. The API server
warns about every pod template that selects this deprecated label.

A denied lookup fails the release. The nodes are therefore listed only for releases that an administrator installs.
The result is cached, because the list can be large.
*/}}
{{- define "etcd-dr.needsMasterLabel" -}}
{{- if not (hasKey .Values "_needsMasterLabel") }}
{{- $nodes := list }}
{{- if include "etcd-dr.isInstalledByAdmin" . }}
{{- $nodes = (lookup "v1" "Node" "" "").items }}
{{- end }}
{{- $roles := include "etcd-dr.controlPlaneRoles" . | fromYamlArray }}
{{- $isNeeded := empty $nodes }}
{{- range $node := $nodes }}
{{- $nodeRoles := list }}
{{- range $roles }}{{ if hasKey (default dict $node.metadata.labels) . }}{{ $nodeRoles = append $nodeRoles . }}{{ end }}{{ end }}
{{- if eq (join "," $nodeRoles) "node-role.kubernetes.io/master" }}{{ $isNeeded = true }}{{ end }}
{{- end }}
{{- $_ := set .Values "_needsMasterLabel" $isNeeded }}
{{- end }}
{{- if .Values._needsMasterLabel }}true{{ end }}
{{- end }}

{{- /*
Returns "true" if the release has a PodDisruptionBudget.

A budget blocks the drain of the only node that can run the operator. `auto` therefore requires two such nodes. If that
cannot be determined, a user who has set the number of replicas is assumed to have the nodes for them.
*/}}
{{- define "etcd-dr.hasDisruptionBudget" -}}
{{- $enabled := .Values.podDisruptionBudget.enabled }}
{{- if and $enabled (gt (include "etcd-dr.replicas" . | int) 1) }}
{{- if eq (toString $enabled) "auto" }}
{{- if not (hasKey .Values "_hasNodesForBudget") }}
{{- $nodeAffinity := default dict (default dict .Values.affinity).nodeAffinity }}
{{- $nodes := list }}
{{- if and (include "etcd-dr.isInstalledByAdmin" .) (not $nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution) }}
{{- $nodes = (lookup "v1" "Node" "" "").items }}
{{- end }}
{{- $hasNodes := ne (toString .Values.replicas) "auto" }}
{{- if $nodes }}{{ $hasNodes = gt (include "etcd-dr.eligibleNodeCount" (list . $nodes) | int) 1 }}{{ end }}
{{- $_ := set .Values "_hasNodesForBudget" $hasNodes }}
{{- end }}
{{- $enabled = .Values._hasNodesForBudget }}
{{- end }}
{{- if $enabled }}true{{ end }}
{{- end }}
{{- end }}

{{- /*
The number of nodes whose labels and taints admit the operator. A node that is only cordoned or down counts. The
arguments are the chart's context and the nodes.
*/}}
{{- define "etcd-dr.eligibleNodeCount" -}}
{{- $values := (first .).Values }}
{{- $fields := include "etcd-dr.schedulingFields" (list (first .) dict) | fromYaml }}
{{- $roles := include "etcd-dr.controlPlaneRoles" (first .) | fromYamlArray }}
{{- if $values.kubeadm }}{{ $roles = list "node-role.kubernetes.io/control-plane" }}{{ end }}
{{- $count := 0 }}
{{- range $node := last . }}
{{- $labels := default dict $node.metadata.labels }}
{{- $isEligible := not (or $values.onControlPlane $values.kubeadm) }}
{{- range $roles }}{{ if hasKey $labels . }}{{ $isEligible = true }}{{ end }}{{ end }}
{{- range $key, $value := $fields.nodeSelector }}
{{- if not (and (hasKey $labels $key) (eq (get $labels $key) (toString $value))) }}{{ $isEligible = false }}{{ end }}
{{- end }}
{{- range $taint := dig "spec" "taints" list $node }}
{{- $isTolerated := or (eq $taint.effect "PreferNoSchedule") (hasPrefix "node.kubernetes.io/" $taint.key) }}
{{- range $fields.tolerations }}
{{- $hasValue := or (eq (toString .operator) "Exists") (eq (default "" .value) (default "" $taint.value)) }}
{{- if and $hasValue (eq (default $taint.key .key) $taint.key) (eq (default $taint.effect .effect) $taint.effect) }}
{{- $isTolerated = true }}
{{- end }}
{{- end }}
{{- $isEligible = and $isEligible $isTolerated }}
{{- end }}
{{- if $isEligible }}{{ $count = add1 $count }}{{ end }}
{{- end }}
{{- $count }}
{{- end }}

{{- /*
The `affinity` value, restricted to control-plane nodes if `onControlPlane` or `kubeadm` is set.
Kubernetes ORs node selector terms and ANDs the expressions of one term, so each term of the user is repeated for each role.
*/}}
{{- define "etcd-dr.affinity" -}}
{{- $affinity := deepCopy .Values.affinity }}
{{- if or .Values.onControlPlane .Values.kubeadm }}
{{- $roles := include "etcd-dr.controlPlaneRoles" . | fromYamlArray }}
{{- if .Values.kubeadm }}
{{- $roles = list "node-role.kubernetes.io/control-plane" }}
{{- else if not (include "etcd-dr.needsMasterLabel" .) }}
{{- $roles = without $roles "node-role.kubernetes.io/master" }}
{{- end }}
{{- $nodeAffinity := default dict $affinity.nodeAffinity }}
{{- $required := default dict $nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution }}
{{- $terms := list }}
{{- range $userTerm := default (list dict) $required.nodeSelectorTerms }}
{{- if and $required.nodeSelectorTerms (not $userTerm.matchExpressions) (not $userTerm.matchFields) }}
{{- /* An empty term matches no node. Adding a role would make it match. */}}
{{- $terms = append $terms $userTerm }}
{{- else }}
{{- range $roles }}
{{- $expressions := append (default list $userTerm.matchExpressions) (dict "key" . "operator" "Exists") }}
{{- $terms = append $terms (set (deepCopy $userTerm) "matchExpressions" $expressions) }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $required "nodeSelectorTerms" $terms }}
{{- $_ := set $nodeAffinity "requiredDuringSchedulingIgnoredDuringExecution" $required }}
{{- $_ := set $affinity "nodeAffinity" $nodeAffinity }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{- /* The affinity of the operator's pods. Replicas are spread across nodes unless the user sets `affinity`. */}}
{{- define "etcd-dr.operatorAffinity" -}}
{{- $affinity := include "etcd-dr.affinity" . | fromYaml }}
{{- if and (not .Values.affinity) (gt (include "etcd-dr.replicas" . | int) 1) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "etcd-dr.selector" . | fromYaml)) }}
{{- if eq .Values.podAntiAffinityPreset "required" }}
{{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- else }}
{{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term))) }}
{{- end }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{- /* The nodeSelector, tolerations and affinity of a pod. The arguments are the chart's context and the pod's affinity. */}}
{{- define "etcd-dr.schedulingFields" -}}
{{- $values := (first .).Values }}
{{- $tolerations := list }}
{{- if or $values.onControlPlane $values.kubeadm }}
{{- /* k3s and RKE2 recommend CriticalAddonsOnly for servers. No effect is given, because both NoSchedule and NoExecute are in use. */}}
{{- range append (include "etcd-dr.controlPlaneRoles" (first .) | fromYamlArray) "CriticalAddonsOnly" }}
{{- $tolerations = append $tolerations (dict "key" . "operator" "Exists") }}
{{- end }}
{{- end }}
{{- with $values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with concat $tolerations $values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with last . }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* The scheduling fields of the hook pods. They run on the same nodes as the operator, without the rules between pods. */}}
{{- define "etcd-dr.placement" -}}
{{- include "etcd-dr.schedulingFields" (list . (pick (include "etcd-dr.affinity" . | fromYaml) "nodeAffinity")) }}
{{- end }}
