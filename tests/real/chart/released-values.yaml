# The values files, fragments and options in the manual of commit 05e9d900, which must keep working. Do not update them.
# A sample is applied on top of the sample that `after` names. Placeholders are filled in, and duplicates are omitted.
# `signing.create` needs a cluster, so test_chart_installed.py covers it.
quick-start:
  values: {config: {clusters: [{name: prod, store: backups, schedule: {cron: '@hourly'},
    etcd: {endpoints: ['https://10.0.0.1:2379', 'https://10.0.0.2:2379', 'https://10.0.0.3:2379']}}],
    stores: [{name: backups, s3: {bucket: company-backups, region: eu-central-1}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {secretName: etcd-dr-store}}
README:
  values: {config: {clusters: [{name: prod, etcd: {endpoints: ['https://10.0.0.1:2379']}, store: backups,
    schedule: {cron: '@hourly'}}], stores: [{name: backups, s3: {bucket: company-backups, region: eu-central-1}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {},
    page: {enabled: true}}, etcdCertificates: {secretName: etcd-client}, storeCredentials: {secretName: etcd-dr-store}}
examples/azure:
  values: {config: {clusters: [{name: prod, store: backups, etcd: {endpoints: ['https://10.0.0.1:2379',
    'https://10.0.0.2:2379', 'https://10.0.0.3:2379'], cacert: /etc/etcd-dr/pki/ca.crt, cert: /etc/etcd-dr/pki/tls.crt,
    key: /etc/etcd-dr/pki/tls.key}, schedule: {cron: '@hourly', jitter: 2m}, retention: {keep_hourly: 24,
    keep_daily: 14}}], stores: [{name: backups, prefix: etcd, azure: {account: companybackups, container: backups,
    account_key_file: /etc/etcd-dr/credentials/backups/account-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {stores: {backups: {secretName: etcd-dr-azure}}}}
examples/copies:
  values: {config: {clusters: [{name: prod, store: local, copies: [{store: offsite, retention: {keep_hourly: 24,
    keep_daily: 30}}], etcd: {endpoints: ['https://10.0.0.1:2379', 'https://10.0.0.2:2379', 'https://10.0.0.3:2379'],
    cacert: /etc/etcd-dr/pki/ca.crt, cert: /etc/etcd-dr/pki/tls.crt, key: /etc/etcd-dr/pki/tls.key},
    schedule: {cron: '@hourly', jitter: 2m}, retention: {keep_hourly: 24, keep_daily: 14}}], stores: [{name: local,
    prefix: etcd, s3: {bucket: company-backups, endpoint: 'https://s3.example.com',
    access_key_file: /etc/etcd-dr/credentials/local/access-key,
    secret_key_file: /etc/etcd-dr/credentials/local/secret-key, ca_file: /etc/etcd-dr/ca/local/ca.crt}}, {name: offsite,
    prefix: etcd, azure: {account: companybackups, container: backups,
    account_key_file: /etc/etcd-dr/credentials/offsite/account-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {stores: {local: {secretName: etcd-dr-local,
    ca: {configMapName: company-ca}}, offsite: {secretName: etcd-dr-offsite}}}}
examples/external-etcd:
  values: {config: {clusters: [{name: prod, store: backups, etcd: {endpoints: ['https://etcd-1.prod.example.com:2379',
    'https://etcd-2.prod.example.com:2379', 'https://etcd-3.prod.example.com:2379'], cacert: /etc/etcd-dr/pki/ca.crt,
    cert: /etc/etcd-dr/pki/tls.crt, key: /etc/etcd-dr/pki/tls.key}, schedule: {cron: '@hourly', jitter: 5m},
    changes: {enabled: true}, retention: {keep_hourly: 48, keep_daily: 30}}, {name: staging, store: backups,
    etcd: {endpoints: ['https://etcd-1.staging.example.com:2379'], cacert: /etc/etcd-dr/pki/ca.crt,
    cert: /etc/etcd-dr/pki/tls.crt, key: /etc/etcd-dr/pki/tls.key}, schedule: {cron: '@daily'},
    retention: {keep_daily: 7}}], stores: [{name: backups, prefix: etcd, s3: {bucket: company-backups,
    region: eu-central-1, object_lock_mode: GOVERNANCE, object_lock_for: 14d}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]},
    trust: {signing_key: /etc/etcd-dr/signing/signing.key}, kubernetes: {}}, replicas: 3,
    etcdCertificates: {secretName: etcd-client}, signing: {secretName: etcd-dr-signing},
    serviceAccount: {annotations: {eks.amazonaws.com/role-arn: 'arn:aws:iam::123456789012:role/etcd-dr'}},
    onControlPlane: false, priorityClassName: ''}
examples/gcs:
  values: {config: {clusters: [{name: prod, store: backups, etcd: {endpoints: ['https://10.0.0.1:2379',
    'https://10.0.0.2:2379', 'https://10.0.0.3:2379'], cacert: /etc/etcd-dr/pki/ca.crt, cert: /etc/etcd-dr/pki/tls.crt,
    key: /etc/etcd-dr/pki/tls.key}, schedule: {cron: '@hourly', jitter: 2m}, retention: {keep_hourly: 24,
    keep_daily: 14}}], stores: [{name: backups, prefix: etcd, gcs: {bucket: company-backups,
    credentials_file: /etc/etcd-dr/credentials/backups/service-account.json}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {stores: {backups: {secretName: etcd-dr-gcs}}}}
examples/kubeadm-host-certificates:
  values: {config: {clusters: [{name: prod, store: backups, etcd: {endpoints: ['https://10.0.0.1:2379',
    'https://10.0.0.2:2379', 'https://10.0.0.3:2379'], cacert: /etc/etcd-dr/pki/ca.crt,
    cert: /etc/etcd-dr/pki/healthcheck-client.crt, key: /etc/etcd-dr/pki/healthcheck-client.key},
    schedule: {cron: '@hourly', jitter: 2m}, retention: {keep_hourly: 24, keep_daily: 14}}], stores: [{name: backups,
    s3: {bucket: company-backups, region: eu-central-1, access_key_file: /etc/etcd-dr/store/access-key,
    secret_key_file: /etc/etcd-dr/store/secret-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}},
    etcdCertificates: {hostPath: /etc/kubernetes/pki/etcd}, storeCredentials: {secretName: etcd-dr-store}}
examples/kubeadm:
  values: {config: {clusters: [{name: prod, store: backups, etcd: {endpoints: ['https://10.0.0.1:2379',
    'https://10.0.0.2:2379', 'https://10.0.0.3:2379'], cacert: /etc/etcd-dr/pki/ca.crt, cert: /etc/etcd-dr/pki/tls.crt,
    key: /etc/etcd-dr/pki/tls.key}, schedule: {cron: '*/30 * * * *', jitter: 1m}, retention: {keep_last: 8,
    keep_hourly: 24, keep_daily: 14, keep_weekly: 8}}], stores: [{name: backups, prefix: etcd,
    s3: {bucket: company-backups, region: eu-central-1, access_key_file: /etc/etcd-dr/store/access-key,
    secret_key_file: /etc/etcd-dr/store/secret-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {secretName: etcd-dr-store},
    metrics: {serviceMonitor: {enabled: true, labels: {release: kube-prometheus-stack}}, prometheusRule: {enabled: true,
    labels: {release: kube-prometheus-stack}}}}
examples/pods:
  values: {config: {clusters: [{name: apisix, store: backups, control_plane: {platform: pods,
    pods: {statefulset: apisix/etcd}}, schedule: {cron: '@hourly', jitter: 2m}, retention: {keep_hourly: 24,
    keep_daily: 14}}], stores: [{name: backups, prefix: etcd, s3: {bucket: company-backups, region: eu-central-1,
    access_key_file: /etc/etcd-dr/store/access-key, secret_key_file: /etc/etcd-dr/store/secret-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    statefulSets: {secrets: [apisix/etcd-tls], readVolumes: true}, storeCredentials: {secretName: etcd-dr-store},
    recovery: {enabled: true}, onControlPlane: false, priorityClassName: ''}
examples/talos:
  values: {config: {clusters: [{name: prod, store: backups, talos: {nodes: [10.0.0.2, 10.0.0.3, 10.0.0.4]},
    schedule: {cron: '*/30 * * * *', jitter: 1m}, retention: {keep_last: 8, keep_hourly: 24, keep_daily: 14,
    keep_weekly: 8}}], stores: [{name: backups, prefix: etcd, s3: {bucket: company-backups, region: eu-central-1,
    access_key_file: /etc/etcd-dr/store/access-key, secret_key_file: /etc/etcd-dr/store/secret-key}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    talos: {serviceAccount: true}, storeCredentials: {secretName: etcd-dr-store},
    networkPolicy: {egress: [{ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]},
    {to: [{ipBlock: {cidr: 10.0.0.0/24}}], ports: [{protocol: TCP, port: 50000}, {protocol: TCP, port: 6443}]},
    {ports: [{protocol: TCP, port: 443}]}]}}
getting-started/pods:
  values: {image: {repository: registry.example.com/etcd-dr}, config: {clusters: [{name: prod, store: backups,
    schedule: {cron: '@hourly'}, control_plane: {platform: pods, pods: {statefulset: apisix/etcd}}}],
    stores: [{name: backups, s3: {bucket: company-backups, region: eu-central-1}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    storeCredentials: {secretName: etcd-dr-store}, statefulSets: {secrets: [apisix/etcd-client-tls,
    apisix/etcd-server-tls], readVolumes: true}, onControlPlane: false}
getting-started/talos:
  values: {image: {repository: registry.example.com/etcd-dr}, config: {clusters: [{name: prod, store: backups,
    schedule: {cron: '@hourly'}, talos: {nodes: [10.0.0.1, 10.0.0.2, 10.0.0.3]}}], stores: [{name: backups,
    s3: {bucket: company-backups, region: eu-central-1}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    storeCredentials: {secretName: etcd-dr-store}, talos: {serviceAccount: true}}
install-with-helm:
  values: {config: {clusters: [{name: prod, store: backups, copies: [{store: offsite}], schedule: {cron: '@hourly'},
    etcd: {endpoints: ['https://10.0.0.1:2379', 'https://10.0.0.2:2379', 'https://10.0.0.3:2379']}}],
    stores: [{name: backups, s3: {bucket: company-backups, region: eu-central-1}}, {name: offsite,
    azure: {account: companybackups, container: backups}}],
    encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}, kubernetes: {}},
    etcdCertificates: {secretName: etcd-client}, storeCredentials: {secretName: etcd-dr-store,
    stores: {offsite: {secretName: etcd-dr-offsite}}}}
back-up-companion-files:
  after: quick-start
  values: {etcdCertificates: {hostPath: /etc/kubernetes/pki/etcd, secretName: ''}, extraVolumes: [{name: kubernetes,
    hostPath: {path: /etc/kubernetes, type: Directory}}], extraVolumeMounts: [{name: kubernetes,
    mountPath: /etc/kubernetes, readOnly: true}], config: {clusters: [{name: prod, store: backups,
    schedule: {cron: '@hourly'}, etcd: {endpoints: ['https://10.0.0.1:2379', 'https://10.0.0.2:2379',
    'https://10.0.0.3:2379']}, companions: {files: [/etc/kubernetes/pki, /etc/kubernetes/manifests,
    /etc/kubernetes/*.conf]}}]}}
build-the-image:
  after: quick-start
  values: {image: {repository: registry.example.com/etcd-dr}}
install-dashboards:
  after: quick-start
  values: {grafana: {dashboards: {enabled: true}}}
install-with-helm 2:
  after: quick-start
  values: {storeCredentials: {stores: {backups: {ca: {configMapName: company-ca, key: ca.crt}}}}}
rotate-the-encryption-key:
  after: quick-start
  values: {config: {encryption: {recipients: [age1uf2rrv0kutnd79pqmjsdzvyuffg7c8qdz26xcwp47qnwtsaraueqf08zgk]}}}
run-multiple-replicas:
  after: quick-start
  values: {config: {kubernetes: {}}}
send-notifications:
  after: quick-start
  values: {extraVolumes: [{name: notify, secret: {secretName: etcd-dr-notify}}], extraVolumeMounts: [{name: notify,
    mountPath: /etc/etcd-dr/notify, readOnly: true}], config: {notifications: [{name: oncall,
    url_file: /etc/etcd-dr/notify/url, min_severity: critical}]}}
set-up-alerts:
  after: quick-start
  values: {metrics: {serviceMonitor: {enabled: true, labels: {release: kube-prometheus-stack}},
    prometheusRule: {enabled: true, labels: {release: kube-prometheus-stack}}}}
set-up-alerts 2:
  after: quick-start
  values: {metrics: {prometheusRule: {disabled: {EtcdDRNoFaultTolerance: true}}}}
upgrade-etcd-dr:
  after: quick-start
  values: {strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}}
use-the-status-page:
  after: quick-start
  values: {config: {page: {enabled: true}}}
use-the-status-page 2:
  after: quick-start
  values: {page: {secretName: etcd-dr-page}, config: {page: {enabled: true}}}
use-the-status-page 3:
  after: quick-start
  values: {config: {page: {enabled: true, base_path: /etcd-dr, proxy: {trusted_addresses: [10.0.3.0/24],
    user_header: X-Forwarded-User}}}}
sign-snapshots:
  after: quick-start
  values: {config: {trust: {signers: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl
    operator@prod]}}}
security-model:
  after: getting-started/pods
  values: {recovery: {enabled: true, approvers: [{kind: Group, name: sre}, {kind: ServiceAccount, name: runbooks,
    namespace: automation}]}}
recover-with-kubectl:
  after: getting-started/pods
  values: {recovery: {enabled: true}}
default values:
  after: quick-start
  values: {image: {registry: '', repository: etcd-dr, tag: '', digest: '', pullPolicy: IfNotPresent},
    imagePullSecrets: [], nameOverride: '', fullnameOverride: '', commonLabels: {}, config: {},
    etcdCertificates: {secretName: etcd-client, hostPath: ''}, storeCredentials: {secretName: etcd-dr-store,
    stores: {}}, signing: {create: false, secretName: '', nodes: []}, talos: {serviceAccount: false,
    roles: ['os:etcd:backup']}, env: [], envFrom: [], extraVolumes: [], extraVolumeMounts: [], scratch: {sizeLimit: 8Gi,
    medium: ''}, crds: {enabled: true}, rbac: {create: true, aggregate: true}, statefulSets: {secrets: [],
    configMaps: [], readVolumes: false}, recovery: {enabled: false, bind: false, approvers: [], identitySecretName: '',
    volume: {size: 20Gi, storageClassName: '', accessMode: ReadWriteOnce, existingClaim: ''}},
    serviceAccount: {create: true, name: '', annotations: {}}, replicas: auto, spread: preferred, strategy: {},
    podDisruptionBudget: {enabled: true}, podAnnotations: {}, podLabels: {}, priorityClassName: system-cluster-critical,
    terminationGracePeriodSeconds: 30, onControlPlane: true, nodeSelector: {}, tolerations: [], affinity: {},
    topologySpreadConstraints: [], fixedUser: true, podSecurityContext: {}, securityContext: {}, hostNetwork: false,
    resources: {requests: {cpu: 50m, memory: 192Mi, ephemeral-storage: 256Mi}, limits: {cpu: '2', memory: 512Mi,
    ephemeral-storage: auto}}, service: {port: 9379, ipFamilyPolicy: '', annotations: {}}, page: {port: 9380,
    secretName: '', ingress: {enabled: false, className: '', host: '', annotations: {}, tlsSecretName: ''}},
    networkPolicy: {enabled: true, metricsFrom: [], pageFrom: [], egress: []},
    metrics: {serviceMonitor: {enabled: false, namespace: '', interval: 30s, scrapeTimeout: 10s, labels: {},
    relabelings: [], metricRelabelings: [], honorLabels: true}, podMonitor: {enabled: false, namespace: '',
    interval: 30s, scrapeTimeout: 10s, labels: {}, relabelings: [], metricRelabelings: [], honorLabels: true},
    prometheusRule: {enabled: false, namespace: '', labels: {}, additionalRuleLabels: {}, disabled: {},
    runbookUrl: 'https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks', staleIntervals: 1.5,
    firstSnapshotMinutes: 30, minRestorePoints: 2, sizeAnomalyShare: 0.5, sizeAnomalyMinKeys: 1000,
    storeWarningMinutes: 15, storeCriticalMinutes: 120, revisionLag: 10000, databaseFullShare: 0.8,
    certificateWarningDays: 30, certificateCriticalDays: 7, drillDays: 8, recoveryFailedMinutes: 5,
    recoveryStuckMinutes: 30, watchStaleMinutes: 10}}, grafana: {dashboards: {enabled: false, namespace: '',
    labels: {grafana_dashboard: '1'}, annotations: {}}}}
inline values:
  after: quick-start
  values: {onControlPlane: false, fixedUser: false, priorityClassName: '', hostNetwork: true, spread: required,
    enabled: false, crds: {enabled: false}, rbac: {aggregate: true}}
shared recovery volume:
  after: examples/pods
  values: {recovery: {volume: {accessMode: ReadWriteMany}}}
examples/azure, uncommented:
  after: examples/azure
  values: {storeCredentials: {stores: {backups: {ca: {configMapName: company-ca, key: ca.crt}}}},
    serviceAccount: {annotations: {azure.workload.identity/client-id: 00000000-0000-0000-0000-000000000000}}}
examples/gcs, uncommented:
  after: examples/gcs
  values: {storeCredentials: {stores: {backups: {ca: {configMapName: company-ca, key: ca.crt}}}},
    serviceAccount: {annotations: {iam.gke.io/gcp-service-account: etcd-dr@PROJECT.iam.gserviceaccount.com}}}
examples/kubeadm, uncommented:
  after: examples/kubeadm
  options: [--set, 'config.clusters[0].changes.enabled=true']
bind:
  after: examples/pods
  options: [--set, recovery.bind=true]
unbind:
  after: examples/pods
  options: [--set, recovery.bind=false]
rule file:
  after: quick-start
  options: [--set, metrics.prometheusRule.enabled=true]
