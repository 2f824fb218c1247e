# Enables every part of the chart for the golden rendering. Do not use these values as an example. The rendering omits
# the alerts, dashboards and CRDs, which have their own files.
config:
  clusters:
    - name: prod
      store: backups
      etcd: {endpoints: ["https://10.0.0.1:2379"], cacert: /etc/etcd-dr/pki/ca.crt, cert: /etc/etcd-dr/pki/tls.crt, key: /etc/etcd-dr/pki/tls.key}
      schedule: {cron: "@hourly"}
  stores:
    - name: backups
      s3: {bucket: company-backups, region: eu-central-1, endpoint: "https://s3.example.com"}
  encryption:
    recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]
  trust: {signing_key: /etc/etcd-dr/signing/signing.key}
  status_page: {enabled: true, token_file: /etc/etcd-dr/page/token, base_path: /etcd-dr}
  kubernetes: {requests: true, snapshot_history_limit: 10}
image: {repository: registry.example.com/etcd-dr, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
imagePullSecrets: [{name: registry}]
etcdCertificates: {secretName: etcd-client}
storeCredentials: {secretName: etcd-dr-store}
signing: {secretName: etcd-dr-signing}
talos: {serviceAccount: true, roles: ["os:etcd:backup", "os:reader"]}
env: [{name: HTTPS_PROXY, value: "http://proxy.example.com:3128"}]
extraVolumes: [{name: store-ca, configMap: {name: store-ca}}]
extraVolumeMounts: [{name: store-ca, mountPath: /etc/etcd-dr/store-ca, readOnly: true}]
replicas: 3
podAntiAffinityPreset: required
podAnnotations: {example.com/team: platform}
podLabels: {example.com/tier: control-plane}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Equal, value: etcd, effect: NoSchedule}]
service: {port: 80, annotations: {example.com/scrape: "yes"}}
statusPage:
  port: 81
  secretName: etcd-dr-page
  ingress: {enabled: true, className: nginx, host: etcd-dr.example.com, tlsSecretName: etcd-dr-tls}
networkPolicy:
  metricsFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  statusPageFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress}}}]
  egress: [{ports: [{protocol: TCP, port: 443}]}]
metrics:
  podMonitor: {enabled: true, namespace: monitoring, labels: {release: kps}, relabelings: [{action: labeldrop, regex: pod}]}
crds: {enabled: false}
