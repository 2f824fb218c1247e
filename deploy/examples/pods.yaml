# etcd in a StatefulSet, with APISIX as the example. The operator backs up and monitors the cluster, and can recover it
# through an EtcdRecovery (see docs/how-to/recover-with-kubectl.md). It reads the members' addresses from the StatefulSet, and the
# certificates from the Secret that the StatefulSet mounts. To install, run:
#
#   kubectl create namespace etcd-dr
#   kubectl -n etcd-dr create secret generic etcd-dr-store --from-file=access-key --from-file=secret-key
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n etcd-dr create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n etcd-dr -f deploy/examples/pods.yaml
config:
  clusters:
    - name: apisix
      store: backups
      control_plane: {platform: pods, pods: {statefulset: apisix/etcd}}
      schedule: {cron: "@hourly", jitter: 2m}
      retention: {keep_hourly: 24, keep_daily: 14}
  stores:
    - name: backups
      prefix: etcd
      s3:
        bucket: company-backups
        region: eu-central-1
        access_key_file: /etc/etcd-dr/store/access-key
        secret_key_file: /etc/etcd-dr/store/secret-key
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  kubernetes: {}
statefulSets:
  secrets: [apisix/etcd-tls]
  readVolumes: true
storeCredentials:
  secretName: etcd-dr-store
# The operator has read-only access to the StatefulSet until you grant recovery permissions with
# `--set recovery.bind=true`.
recovery:
  enabled: true
onControlPlane: false
priorityClassName: ""
