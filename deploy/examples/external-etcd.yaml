# Backs up and monitors several external etcd clusters. The operator can run on any node. Access to the store uses an
# IAM role for the service account (IRSA). The AWS webhook mounts the token automatically.
#
# Object Lock prevents the deletion of snapshots, and signatures detect forged snapshots (see docs/concepts/security-model.md). To
# install, run:
#
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl create namespace etcd-dr
#   kubectl -n etcd-dr create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n etcd-dr -f deploy/examples/external-etcd.yaml
config:
  clusters:
    - name: prod
      store: backups
      etcd:
        endpoints: ["https://etcd-1.prod.example.com:2379", "https://etcd-2.prod.example.com:2379", "https://etcd-3.prod.example.com:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        key: /etc/etcd-dr/pki/tls.key
      schedule: {cron: "@hourly", jitter: 5m}
      # Record every change, for point-in-time recovery to any second of the last week (see docs/how-to/record-changes.md).
      change_log: {enabled: true}
      retention: {keep_hourly: 48, keep_daily: 30}
    - name: staging
      store: backups
      etcd:
        endpoints: ["https://etcd-1.staging.example.com:2379"]
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        key: /etc/etcd-dr/pki/tls.key
      schedule: {cron: "@daily"}
      retention: {keep_daily: 7}
  stores:
    - name: backups
      prefix: etcd
      s3: {bucket: company-backups, region: eu-central-1, object_lock_mode: GOVERNANCE, object_lock_for: 14d}
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  trust:
    signing_key: /etc/etcd-dr/signing/signing.key
  # Enables the leases that distribute the clusters across the three replicas.
  kubernetes: {}
replicas: 3
etcdCertificates:
  secretName: etcd-client
signing:
  secretName: etcd-dr-signing
serviceAccount:
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::123456789012:role/etcd-dr
onControlPlane: false
priorityClassName: ""
