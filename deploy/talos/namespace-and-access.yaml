apiVersion: v1
kind: Namespace
metadata:
  name: etcd-dr
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
# Talos creates a Secret with the same name, which contains a talosconfig under the key `config`.
apiVersion: talos.dev/v1alpha1
kind: ServiceAccount
metadata:
  name: etcd-dr-talos
  namespace: etcd-dr
spec:
  roles:
    - os:etcd:backup
