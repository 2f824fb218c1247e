# kubeadm with snapshots on a local S3 server that has a private CA, and a verified copy in Azure Blob Storage. Either
# store is sufficient for a restore. Create the Secret etcd-client as shown in kubeadm.yaml, then run:
#
#   kubectl -n kube-system create secret generic etcd-dr-local --from-file=access-key --from-file=secret-key
#   kubectl -n kube-system create configmap company-ca --from-file=ca.crt
#   kubectl -n kube-system create secret generic etcd-dr-offsite --from-file=account-key
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n kube-system -f deploy/examples/copies.yaml
config:
  clusters:
    - name: prod
      store: local
      copies:
        # If retention is omitted, the copy uses the cluster's policy.
        - {store: offsite, retention: {keep_hourly: 24, keep_daily: 30}}
      etcd:
        endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        key: /etc/etcd-dr/pki/tls.key
      schedule: {cron: "@hourly", jitter: 2m}
      retention: {keep_hourly: 24, keep_daily: 14}
  stores:
    - name: local
      prefix: etcd
      s3:
        bucket: company-backups
        endpoint: https://s3.example.com
        access_key_file: /etc/etcd-dr/credentials/local/access-key
        secret_key_file: /etc/etcd-dr/credentials/local/secret-key
        ca_file: /etc/etcd-dr/ca/local/ca.crt
    - name: offsite
      prefix: etcd
      azure:
        account: companybackups
        container: backups
        account_key_file: /etc/etcd-dr/credentials/offsite/account-key
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  kubernetes: {}
etcdCertificates:
  secretName: etcd-client
storeCredentials:
  stores:
    local:
      secretName: etcd-dr-local
      ca: {configMapName: company-ca}
    offsite:
      secretName: etcd-dr-offsite
