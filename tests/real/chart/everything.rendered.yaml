# Generated from tests/real/chart/everything.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks --set immutableConfig=false -n etcd-dr -f VALUES
---
# Source: etcd-dr/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  policyTypes:
    - Ingress
    - Egress
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
        # Allow the `helm test` pod.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: etcd-dr
              app.kubernetes.io/instance: etcd-dr
              app.kubernetes.io/component: test
    - ports:
        - {port: page, protocol: TCP}
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: ingress
  egress:
    - ports:
      - port: 443
        protocol: TCP
---
# Source: etcd-dr/templates/networkpolicy.yaml
# In a namespace that denies egress by default, the `helm test` pod needs DNS and the operator's port.
# The rule has no peers, because a pod selector does not match a node-local DNS cache or an operator with hostNetwork.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr-test
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: test
  policyTypes: [Egress]
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}
        - {port: 9379, protocol: TCP}
        - {port: 80, protocol: TCP}
---
# Source: etcd-dr/templates/poddisruptionbudget.yaml
# Keeps a replica running while a node is drained. A single replica gets no budget, which would only block the drain.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
---
# Source: etcd-dr/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
# Pods that need the token request it in their own spec.
automountServiceAccountToken: false
---
# Source: etcd-dr/templates/talos-serviceaccount.yaml
# Talos creates a Secret with the same name. It contains a talosconfig with these roles, which is valid for six hours
# and renewed automatically. Do not create that Secret yourself, or Talos fails with "Secret already exists and is not
# managed by controller".
apiVersion: talos.dev/v1alpha1
kind: ServiceAccount
metadata:
  name: etcd-dr-talos
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  roles:
    - os:etcd:backup
    - os:reader
---
# Source: etcd-dr/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
data:
  etcd-dr.yaml: |
    clusters:
    - etcd:
        cacert: /etc/etcd-dr/pki/ca.crt
        cert: /etc/etcd-dr/pki/tls.crt
        endpoints:
        - https://10.0.0.1:2379
        key: /etc/etcd-dr/pki/tls.key
      name: prod
      schedule:
        cron: '@hourly'
      store: backups
    encryption:
      recipients:
      - age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2
    kubernetes:
      records: 10
      requests: true
    page:
      base_path: /etcd-dr
      enabled: true
      token_file: /etc/etcd-dr/page/token
    stores:
    - name: backups
      s3:
        bucket: company-backups
        endpoint: https://s3.example.com
        region: eu-central-1
    trust:
      signing_key: /etc/etcd-dr/signing/signing.key
---
# Source: etcd-dr/templates/rbac.yaml
# Aggregated to the built-in user-facing roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-dr-etcd-dr-edit
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots, etcddrills]
    verbs: ["create","delete"]
---
# Source: etcd-dr/templates/rbac.yaml
# Aggregated to the built-in user-facing roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-dr-etcd-dr-view
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots, etcddrills]
    verbs: ["get","list","watch"]
---
# Source: etcd-dr/templates/rbac.yaml
# Grants access only to requests, records, events and leases in one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
rules:
  # The operator creates, updates and deletes records, and deletes finished requests when they expire.
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [etcd-dr.io]
    resources: [etcddrills]
    verbs: [get, list, watch, delete]
  - apiGroups: [etcd-dr.io]
    resources: [etcdsnapshots/status, etcddrills/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The operator uses one lease for each protected cluster.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update]
---
# Source: etcd-dr/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-dr
subjects:
  - kind: ServiceAccount
    name: etcd-dr
    namespace: etcd-dr
---
# Source: etcd-dr/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
  annotations:
    example.com/scrape: "yes"
spec:
  selector:
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/component: operator
  # Metrics and the status page must remain available when a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - name: metrics
      port: 80
      targetPort: metrics
    - name: page
      port: 81
      targetPort: page
---
# Source: etcd-dr/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 3
  # There may be no node for an extra pod. While one replica is replaced, another keeps running.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/instance: etcd-dr
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: etcd-dr
        app.kubernetes.io/version: 0.1.0
        example.com/tier: control-plane
        helm.sh/chart: etcd-dr-0.1.0
      annotations:
        # The configuration is read only at startup. This checksum replaces the pods when it changes.
        etcd-dr/config: 036693883b500c9b8ebf578f81bbf9f4efd5b04dfbd50b2fb0185a1fd047e711
        example.com/team: platform
    spec:
      serviceAccountName: etcd-dr
      # Required for requests, records, events and leases in one namespace. See the permissions in rbac.yaml.
      automountServiceAccountToken: true
      enableServiceLinks: false
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: registry.example.com/etcd-dr@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: IfNotPresent
          args: [operator]
          # If the operator rejects its configuration, `kubectl describe pod` shows the error.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            # Set as a variable so that commands run with `kubectl exec` also find the configuration.
            - name: ETCD_DR_CONFIG
              value: /etc/etcd-dr/config/etcd-dr.yaml
            # The status page and notifications use this name in `kubectl exec` commands.
            - name: OPERATOR_DEPLOYMENT
              value: etcd-dr/etcd-dr
            # Listen on both IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "97771410259dee7c"
            - name: ETCD_DR_PAGE__LISTEN
              value: "[::]:9380"
            # `etcd-dr status` uses this name in the command that gives the operator its signing key.
            - name: OPERATOR_SIGNING_SECRET
              value: etcd-dr/etcd-dr-signing
            - name: HTTPS_PROXY
              value: http://proxy.example.com:3128
          ports:
            - {name: metrics, containerPort: 9379}
            - {name: page, containerPort: 9380}
          # The probes check only the operator. They do not depend on etcd, because restarting the operator cannot fix
          # etcd.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            limits:
              cpu: "2"
              ephemeral-storage: 9280Mi
              memory: 512Mi
            requests:
              cpu: 50m
              ephemeral-storage: 256Mi
              memory: 192Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/etcd-dr/config, readOnly: true}
            - {name: scratch, mountPath: /var/lib/etcd-dr/scratch}
            - {name: tmp, mountPath: /tmp}
            - {name: etcd-certificates, mountPath: /etc/etcd-dr/pki, readOnly: true}
            - {name: store-credentials, mountPath: /etc/etcd-dr/store, readOnly: true}
            - {name: signing, mountPath: /etc/etcd-dr/signing, readOnly: true}
            - {name: page, mountPath: /etc/etcd-dr/page, readOnly: true}
            - {name: talos, mountPath: /var/run/secrets/talos.dev, readOnly: true}
            - mountPath: /etc/etcd-dr/store-ca
              name: store-ca
              readOnly: true
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: etcd-dr}
        - name: scratch
          emptyDir:
            sizeLimit: 8Gi
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: etcd-certificates
          secret: {secretName: etcd-client, defaultMode: 0440}
        - name: store-credentials
          secret: {secretName: etcd-dr-store, defaultMode: 0440}
        - name: signing
          secret:
            secretName: etcd-dr-signing
            defaultMode: 0440
        - name: page
          secret: {secretName: etcd-dr-page, defaultMode: 0440}
        # Talos creates this Secret from the talos.dev ServiceAccount. The pod waits until it exists.
        - name: talos
          secret: {secretName: etcd-dr-talos, defaultMode: 0440}
        - configMap:
            name: store-ca
          name: store-ca
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - key: node-role.kubernetes.io/control-plane
          operator: Exists
        - key: node-role.kubernetes.io/master
          operator: Exists
        - key: node-role.kubernetes.io/controlplane
          operator: Exists
        - key: node-role.kubernetes.io/etcd
          operator: Exists
        - key: CriticalAddonsOnly
          operator: Exists
        - effect: NoSchedule
          key: dedicated
          operator: Equal
          value: etcd
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/master
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/controlplane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/etcd
                operator: Exists
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: operator
                app.kubernetes.io/instance: etcd-dr
                app.kubernetes.io/name: etcd-dr
            topologyKey: kubernetes.io/hostname
---
# Source: etcd-dr/templates/ingress.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: etcd-dr
  namespace: etcd-dr
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  ingressClassName: nginx
  rules:
    - host: etcd-dr.example.com
      http:
        paths:
          - path: /etcd-dr
            pathType: Prefix
            backend:
              service:
                name: etcd-dr
                port: {name: page}
  tls:
    - hosts: [etcd-dr.example.com]
      secretName: etcd-dr-tls
---
# Source: etcd-dr/templates/podmonitor.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: etcd-dr
  namespace: monitoring
  labels:
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: etcd-dr-0.1.0
    release: kps
spec:
  namespaceSelector:
    matchNames: [etcd-dr]
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
      app.kubernetes.io/instance: etcd-dr
      app.kubernetes.io/component: operator
  podMetricsEndpoints:
    - port: metrics
      interval: 30s
      scrapeTimeout: 10s
      honorLabels: true
      relabelings:
        - action: labeldrop
          regex: pod
