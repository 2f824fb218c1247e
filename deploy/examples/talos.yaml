# Talos Linux, accessed through the machine API (port 50000). No etcd certificate or host path is required. First apply
# the machine config patch for your Talos version, which allows pods in the namespace to request the os:etcd:backup role
# (see deploy/talos/README.md). Then run:
#
#   kubectl create namespace etcd-dr
#   kubectl label namespace etcd-dr pod-security.kubernetes.io/enforce=restricted
#   etcd-dr config keygen --to etcd-dr.key --operator-key signing.key    # prints the recipient
#   kubectl -n etcd-dr create secret generic etcd-dr-signing --from-file=signing.key
#   helm install etcd-dr charts/etcd-dr -n etcd-dr -f deploy/examples/talos.yaml
config:
  clusters:
    - name: prod
      store: backups
      talos:
        nodes: [10.0.0.2, 10.0.0.3, 10.0.0.4]
      schedule: {cron: "*/30 * * * *", jitter: 1m}
      retention: {keep_last: 8, keep_hourly: 24, keep_daily: 14, keep_weekly: 8}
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
talos:
  serviceAccount: true
storeCredentials:
  secretName: etcd-dr-store
networkPolicy:
  # Allow DNS, the Talos API, the Kubernetes API server and the object store. Replace the addresses with your own.
  egress:
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    - to:
        - ipBlock: {cidr: 10.0.0.0/24} # the control-plane nodes
      ports:
        - {protocol: TCP, port: 50000}
        - {protocol: TCP, port: 6443}
    - ports:
        - {protocol: TCP, port: 443} # the object store and the API server's Service
