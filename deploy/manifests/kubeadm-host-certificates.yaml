# Generated from deploy/examples/kubeadm-host-certificates.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks --set immutableConfig=false -n kube-system -f VALUES
---
# Source: etcd-dr/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr
  namespace: kube-system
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
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
---
# Source: etcd-dr/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
# Pods that need the token request it in their own spec.
automountServiceAccountToken: false
---
# Source: etcd-dr/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-dr
  namespace: kube-system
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
        cert: /etc/etcd-dr/pki/healthcheck-client.crt
        endpoints:
        - https://10.0.0.1:2379
        - https://10.0.0.2:2379
        - https://10.0.0.3:2379
        key: /etc/etcd-dr/pki/healthcheck-client.key
      name: prod
      retention:
        keep_daily: 14
        keep_hourly: 24
      schedule:
        cron: '@hourly'
        jitter: 2m
      store: backups
    encryption:
      recipients:
      - age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2
    stores:
    - name: backups
      s3:
        access_key_file: /etc/etcd-dr/store/access-key
        bucket: company-backups
        region: eu-central-1
        secret_key_file: /etc/etcd-dr/store/secret-key
---
# Source: etcd-dr/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/component: operator
  # Metrics and the status page must remain available when a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - name: metrics
      port: 9379
      targetPort: metrics
---
# Source: etcd-dr/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-dr
  namespace: kube-system
  labels:
    helm.sh/chart: etcd-dr-0.1.0
    app.kubernetes.io/name: etcd-dr
    app.kubernetes.io/instance: etcd-dr
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 1
  # The old pods run until a new pod is ready, so an invalid configuration or store does not interrupt backups. Without
  # leases, an old and a new pod may both take a scheduled snapshot. Both snapshots are complete.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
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
        helm.sh/chart: etcd-dr-0.1.0
      annotations:
        # The configuration is read only at startup. This checksum replaces the pods when it changes.
        etcd-dr/config: 9c6bead4d15d572fad233d0f8441a9d478b68e7424c837ad1b7419b310c46cd3
    spec:
      serviceAccountName: etcd-dr
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 30
      # Only root can read kubeadm's keys (mode 0600), so the pod runs as root.
      securityContext:
        runAsUser: 0
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: etcd-dr:0.1.0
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
              value: kube-system/etcd-dr
            # Listen on both IPv4 and IPv6.
            - name: ETCD_DR_OPERATOR__LISTEN
              value: "[::]:9379"
            - name: ETCD_DR_SCRATCH_DIR
              value: /var/lib/etcd-dr/scratch
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "01291fef61a44ffb"
            # `etcd-dr status` uses this name in the command that gives the operator its signing key.
            - name: OPERATOR_SIGNING_SECRET
              value: kube-system/etcd-dr-signing
          ports:
            - {name: metrics, containerPort: 9379}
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
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: etcd-dr}
              # The running operator starts to sign as soon as this key appears next to its configuration.
              - secret:
                  name: etcd-dr-signing
                  optional: true
                  items: [{key: signing.key, path: signing.key, mode: 0400}]
        - name: scratch
          emptyDir:
            sizeLimit: 8Gi
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: etcd-certificates
          hostPath: {path: /etc/kubernetes/pki/etcd, type: Directory}
        - name: store-credentials
          secret: {secretName: etcd-dr-store, defaultMode: 0440}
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
