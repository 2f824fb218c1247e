{{- /*
kubeadm's ClusterConfiguration as YAML text, or an empty string if Helm cannot read the cluster.

A denied lookup fails the release, so it is attempted only if an administrator installs the release.
*/}}
{{- define "etcd-dr.clusterConfiguration" -}}
{{- if include "etcd-dr.isInstalledByAdmin" . }}
{{- dig "data" "ClusterConfiguration" "" (lookup "v1" "ConfigMap" "kube-system" "kubeadm-config") }}
{{- end }}
{{- end }}

{{- /*
The node's paths that the operator mounts below /host, as a YAML list: `kubeadmHostPaths`, and the directories outside
/etc/kubernetes in which the cluster keeps certificates. No path contains a machine's name, so they fit new nodes.
*/}}
{{- define "etcd-dr.kubeadmHostPaths" -}}
{{- $paths := list }}
{{- if .Values.kubeadm }}
{{- $cluster := include "etcd-dr.clusterConfiguration" . | fromYaml }}
{{- $candidates := append (default list .Values.kubeadmHostPaths) (default "" $cluster.certificatesDir) }}
{{- range list "caFile" "certFile" "keyFile" }}
{{- $file := include "etcd-dr.valueAt" (list $cluster (print "etcd.external." .)) }}
{{- if not (hasPrefix "/etc/kubernetes/" $file) }}
{{- $candidates = append $candidates (dir $file) }}
{{- end }}
{{- end }}
{{- range sortAlpha $candidates }}
{{- $path := clean . }}
{{- $isNeeded := regexMatch "^/." $path }}
{{- range append $paths "/etc/kubernetes" }}
{{- if hasPrefix (print . "/") (print $path "/") }}{{ $isNeeded = false }}{{ end }}
{{- end }}
{{- if $isNeeded }}{{ $paths = append $paths $path }}{{ end }}
{{- end }}
{{- end }}
{{- toYaml $paths }}
{{- end }}

{{- /*
The init container that copies the kubelet's settings to /host, and etcd's unit with its environment files if it has one.

Each of the files is optional, and a hostPath volume either fails or creates a path that does not exist. Their
directories contain the node's passwords and the volumes of all pods, which the operator must not be able to read.
*/}}
{{- define "etcd-dr.kubeletSettingsContainer" -}}
- name: copy-kubelet-settings
  image: {{ include "etcd-dr.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command:
    - python3
    - -c
    - |
      import glob, pathlib, re, shutil, sys

      unit = "/node/etc/systemd/system/etcd.service"
      units = [path.removeprefix("/node") for path in glob.glob(unit) + glob.glob(unit + ".d/*.conf")]
      paths = sys.argv[1:] + units
      for path in paths:
          copy = pathlib.Path("/host" + path)
          try:
              copy.parent.mkdir(parents=True, exist_ok=True)
              copy.unlink(missing_ok=True)
              shutil.copy("/node" + path, copy)
              if path in units:
                  found = re.findall(r"""(?m)^\s*EnvironmentFile\s*=\s*["']?-?(/etc/[^\s"']+)""", copy.read_text("latin-1"))
                  paths += [file for file in found if file not in paths]
          except OSError as error:
              print(f"skipped {path}: {error.strerror}")
  args:
    - /etc/default/kubelet
    - /etc/sysconfig/kubelet
    - /var/lib/kubelet/config.yaml
    - /var/lib/kubelet/instance-config.yaml
    - /var/lib/kubelet/kubeadm-flags.env
  resources: {{- include "etcd-dr.resources" . | nindent 4 }}
  securityContext: {{- include "etcd-dr.containerSecurity" . | nindent 4 }}
  volumeMounts:
    - {name: kubeadm-host, mountPath: /host}
    - {name: kubeadm-etc, mountPath: /node/etc, readOnly: true}
    - {name: kubeadm-kubelet, mountPath: /node/var/lib/kubelet, readOnly: true}
{{- end }}
