# Machine-config document for control plane nodes, Talos 1.14 and later. It replaces the kubernetesTalosAPIAccess
# feature.
apiVersion: v1alpha1
kind: KubeTalosAPIAccessConfig
allowedRoles:
  - os:etcd:backup
allowedKubernetesNamespaces:
  - etcd-dr
