# Generated from deploy/examples/kubeadm-recommended.yaml by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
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
    - change_log:
        enabled: true
      control_plane_files:
        kubeadm: true
        required: false
      drill:
        cron: '@daily'
      etcd:
        kubeadm: true
      name: prod
      retention:
        keep_daily: 14
        keep_weekly: 8
        keep_within: 2d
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
        etcd-dr/config: 042438191352edf955f8ba05bac028e5d7ed7ecd7f96d5e12f03f2cff336886b
        kubectl.kubernetes.io/default-container: operator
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
      initContainers:
        - name: copy-kubelet-settings
          image: etcd-dr:0.1.0
          imagePullPolicy: IfNotPresent
          command:
            - python3
            - -c
            - |
              import glob, pathlib, re, shutil, sys
        
              unit = "/node/etc/systemd/system/etcd.service"
              units = [path.removeprefix("/node") for path in glob.glob(unit) + glob.glob(unit + ".d/*.conf")]
              paths = sys.argv[1:] + units
              for path in paths:
                  copy = pathlib.Path("/host" + path)
                  try:
                      copy.parent.mkdir(parents=True, exist_ok=True)
                      copy.unlink(missing_ok=True)
                      shutil.copy("/node" + path, copy)
                      if path in units:
                          found = re.findall(r"""(?m)^\s*EnvironmentFile\s*=\s*["']?-?(/etc/[^\s"']+)""", copy.read_text("latin-1"))
                          paths += [file for file in found if file not in paths]
                  except OSError as error:
                      print(f"skipped {path}: {error.strerror}")
          args:
            - /etc/default/kubelet
            - /etc/sysconfig/kubelet
            - /var/lib/kubelet/config.yaml
            - /var/lib/kubelet/instance-config.yaml
            - /var/lib/kubelet/kubeadm-flags.env
          resources:
            limits:
              cpu: "2"
              ephemeral-storage: 9280Mi
              memory: 2Gi
            requests:
              cpu: 50m
              ephemeral-storage: 256Mi
              memory: 192Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: kubeadm-host, mountPath: /host}
            - {name: kubeadm-etc, mountPath: /node/etc, readOnly: true}
            - {name: kubeadm-kubelet, mountPath: /node/var/lib/kubelet, readOnly: true}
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
            - name: NODE_FILES_ROOT
              value: /host
            # `helm test` uses this digest to recognize pods of an earlier revision.
            - name: POD_TEMPLATE_DIGEST
              value: "92d1e025719df8e4"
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
              memory: 2Gi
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
            - {name: kubeadm-files, mountPath: /etc/kubernetes, readOnly: true}
            # Not read-only, because the container runtime creates mount points in this emptyDir.
            - {name: kubeadm-host, mountPath: /host}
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
        # The PKI, the static pod manifests, and the files that they refer to, such as the EncryptionConfiguration.
        - name: kubeadm-files
          hostPath: {path: /etc/kubernetes, type: Directory}
        - name: kubeadm-host
          emptyDir: {sizeLimit: 16Mi}
        # Only the init container mounts these two directories.
        - name: kubeadm-etc
          hostPath: {path: /etc, type: Directory}
        - name: kubeadm-kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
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
