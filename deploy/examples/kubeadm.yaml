# kubeadm with stacked etcd. The client certificate is stored in a Secret, so the pod does not run as root. To install,
# run these commands on a control-plane node:
#
#   kubectl -n kube-system create secret generic etcd-client \
#     --from-file=ca.crt=/etc/kubernetes/pki/etcd/ca.crt \
#     --from-file=tls.crt=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
#     --from-file=tls.key=/etc/kubernetes/pki/etcd/healthcheck-client.key
#
#   kubectl -n kube-system create secret generic etcd-dr-store --from-file=access-key --from-file=secret-key
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n kube-system -f deploy/examples/kubeadm.yaml
config:
  clusters:
    - name: prod
      store: backups
      etcd:
        endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        key: /etc/etcd-dr/pki/tls.key
      schedule: {cron: "*/30 * * * *", jitter: 1m}
      retention: {keep_last: 8, keep_hourly: 24, keep_daily: 14, keep_weekly: 8}
      # Uncomment to record every change, for point-in-time recovery to any second of the last week (see
      # docs/how-to/record-changes.md).
      # change_log: {enabled: true}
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
  # Enables two replicas with leases, and the EtcdSnapshot and EtcdDrill resources (see docs/how-to/use-custom-resources.md).
  kubernetes: {}
etcdCertificates:
  secretName: etcd-client
storeCredentials:
  secretName: etcd-dr-store
metrics:
  # With access to the cluster, Helm finds these labels itself.
  serviceMonitor: {enabled: true, labels: {release: kube-prometheus-stack}}
  prometheusRule: {enabled: true, labels: {release: kube-prometheus-stack}}
