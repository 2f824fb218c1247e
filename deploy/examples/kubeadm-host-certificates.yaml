# kubeadm without a certificate Secret. The pod reads the certificates from kubeadm's directory on the node, so it picks
# up renewals. Only root can read the keys (mode 0600), so the pod runs as UID 0 with all capabilities dropped and a
# read-only root file system. The operator does not use the Kubernetes API, so there is one replica. To install, run:
#
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n kube-system -f deploy/examples/kubeadm-host-certificates.yaml
config:
  clusters:
    - name: prod
      store: backups
      etcd:
        endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/healthcheck-client.crt
        key: /etc/etcd-dr/pki/healthcheck-client.key
      schedule: {cron: "@hourly", jitter: 2m}
      retention: {keep_hourly: 24, keep_daily: 14}
  stores:
    - name: backups
      s3:
        bucket: company-backups
        region: eu-central-1
        access_key_file: /etc/etcd-dr/store/access-key
        secret_key_file: /etc/etcd-dr/store/secret-key
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
etcdCertificates:
  hostPath: /etc/kubernetes/pki/etcd
storeCredentials:
  secretName: etcd-dr-store
