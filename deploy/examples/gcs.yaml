# kubeadm with snapshots in Google Cloud Storage. Create the Secret etcd-client as shown in kubeadm.yaml, then run:
#
#   kubectl -n kube-system create secret generic etcd-dr-gcs --from-file=service-account.json
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n kube-system -f deploy/examples/gcs.yaml
config:
  clusters:
    - name: prod
      store: backups
      etcd:
        endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        key: /etc/etcd-dr/pki/tls.key
      schedule: {cron: "@hourly", jitter: 2m}
      retention: {keep_hourly: 24, keep_daily: 14}
  stores:
    - name: backups
      prefix: etcd
      gcs:
        bucket: company-backups
        credentials_file: /etc/etcd-dr/credentials/backups/service-account.json
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  kubernetes: {}
etcdCertificates:
  secretName: etcd-client
storeCredentials:
  stores:
    backups:
      secretName: etcd-dr-gcs
      # Uncomment if the endpoint or a proxy uses a private CA.
      # ca: {configMapName: company-ca, key: ca.crt}

# To use the node's service account, remove credentials_file and the store's secretName. For workload identity on GKE,
# also uncomment these lines (see docs/how-to/install-with-helm.md#use-a-cloud-identity).
# onControlPlane: false
# serviceAccount:
#   annotations:
#     iam.gke.io/gcp-service-account: etcd-dr@PROJECT.iam.gserviceaccount.com
