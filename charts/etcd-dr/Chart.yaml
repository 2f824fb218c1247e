apiVersion: v2
name: etcd-dr
description: Scheduled and verified etcd snapshots, quorum and member monitoring, and disaster recovery from object storage
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.25.0-0"
keywords: [etcd, backup, disaster-recovery, control-plane, kubeadm, talos]
maintainers:
  - name: etcd-dr maintainers
annotations:
  artifacthub.io/category: storage
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "true"
  artifacthub.io/operatorCapabilities: Deep Insights
  artifacthub.io/prerelease: "true"
  artifacthub.io/images: |
    - name: etcd-dr
      image: etcd-dr:0.1.0
      platforms: [linux/amd64, linux/arm64]
  artifacthub.io/crds: |
    - kind: EtcdSnapshot
      version: v1alpha1
      name: etcdsnapshots.etcd-dr.io
      displayName: Etcd snapshot
      description: A request for an on-demand snapshot, or the record of a snapshot in the store
    - kind: EtcdDrill
      version: v1alpha1
      name: etcddrills.etcd-dr.io
      displayName: Etcd drill
      description: A request for an on-demand restore drill
    - kind: EtcdRecovery
      version: v1alpha1
      name: etcdrecoveries.etcd-dr.io
      displayName: Etcd recovery
      description: A recovery of etcd in a StatefulSet, planned by the operator and approved by a user (requires recovery.enabled)
  artifacthub.io/crdsExamples: |
    - apiVersion: etcd-dr.io/v1alpha1
      kind: EtcdSnapshot
      metadata: {name: before-the-upgrade}
      spec: {cluster: prod}
    - apiVersion: etcd-dr.io/v1alpha1
      kind: EtcdDrill
      metadata: {name: rehearsal}
      spec: {cluster: prod}
  artifacthub.io/recommendations: |
    - url: https://artifacthub.io/packages/helm/prometheus-community/kube-prometheus-stack
  artifacthub.io/changes: |
    - kind: added
      description: High availability with two replicas and leases, the EtcdSnapshot and EtcdDrill resources, and a status page
    - kind: added
      description: Example values and plain manifests for kubeadm, Talos Linux and external etcd
