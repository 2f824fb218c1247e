# kubeadm, with everything that reprovisioning needs. The operator reads etcd's client certificate and the
# control-plane files from its node, and finds the members itself. To install, run:
#
#   kubectl -n kube-system create secret generic etcd-dr-store --from-file=access-key --from-file=secret-key
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n kube-system -f deploy/examples/kubeadm-recommended.yaml
kubeadm: true
config:
  clusters:
    - name: prod
      store: backups
      schedule: {cron: "@hourly", jitter: 2m}
      change_log: {enabled: true}
      retention: {keep_within: 2d, keep_daily: 14, keep_weekly: 8}
      drill: {cron: "@daily"}
      # Set `required: true` to fail a snapshot if a file cannot be read.
      control_plane_files: {required: false}
  stores:
    - name: backups
      s3:
        bucket: company-backups
        region: eu-central-1
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  # Uncomment for two replicas with leases, and the EtcdSnapshot and EtcdDrill resources.
  # kubernetes: {}
storeCredentials:
  secretName: etcd-dr-store
