# One document of each kind; pods.py replaces the placeholders in angle brackets.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: <NS>-<DISK>
  labels: {for: <NS>}
  annotations: {pv.kubernetes.io/provisioned-by: rig.invalid/disks}
spec:
  capacity: {storage: <VOLUME>}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: <RECLAIM>
  storageClassName: <NS>
  local: {path: /var/lib/volumes/<NS>/<DISK>}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [cp1]}]}]}
---
{apiVersion: v1, kind: Namespace, metadata: {name: <NS>, labels: {pod-security.kubernetes.io/enforce: restricted}}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: etcd-dr}}
---
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Service, metadata: {name: etcd-client}, spec: {selector: {app: etcd}, ports: [{port: 2379}]}}
  - apiVersion: v1
    kind: Service
    metadata: {name: etcd}
    spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: etcd}, ports: [{port: 2380}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  serviceName: etcd
  replicas: <SIZE>
  podManagementPolicy: <POLICY>
  persistentVolumeClaimRetentionPolicy: {whenScaled: <SCALED>}
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}, annotations: {serviceName: etcd}}
    spec:
      terminationGracePeriodSeconds: 10
      enableServiceLinks: false
      securityContext: {runAsUser: 1001, fsGroup: 1001, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: <IMAGE>
          # Without a request, the pod is BestEffort and has the lowest CPU weight. A busy control plane then starves
          # etcd until requests time out. kubeadm requests the same amount for its own etcd.
          resources: {requests: {cpu: 100m}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: SERVICE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['serviceName']"}}}
            - {name: ETCDCTL_ENDPOINTS, value: "$(POD).$(SERVICE):2379"}
            - {name: ETCDCTL_CACERT, value: /etc/etcd/certs/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/etcd/certs/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/etcd/certs/client/tls.key}
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD)
            - --data-dir=/data
            - --wal-dir=/data/wal
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-metrics-urls=http://0.0.0.0:8080
            - --advertise-client-urls=https://$(POD).$(SERVICE):2379
            - --initial-advertise-peer-urls=https://$(POD).$(SERVICE):2380
            - --initial-cluster=<PEERS>
            - --initial-cluster-state=new
            - --initial-cluster-token=etcd-$(NAMESPACE)
            - --heartbeat-interval=300 # avoids elections on a busy computer
            - --election-timeout=3000
            - --client-cert-auth
            - --trusted-ca-file=$(ETCDCTL_CACERT)
            - --cert-file=$(ETCDCTL_CERT)
            - --key-file=$(ETCDCTL_KEY)
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/etc/etcd/certs/server/ca.crt
            - --peer-cert-file=/etc/etcd/certs/server/tls.crt
            - --peer-key-file=/etc/etcd/certs/server/tls.key
          readinessProbe: {httpGet: {path: /readyz, port: 8080}, periodSeconds: 3, timeoutSeconds: 5, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /livez, port: 8080}, timeoutSeconds: 5, failureThreshold: 12}
          volumeMounts:
            - {name: etcd-data, mountPath: /data}
            - {name: client, mountPath: /etc/etcd/certs/client, readOnly: true}
            - {name: server, mountPath: /etc/etcd/certs/server, readOnly: true}
      volumes: [{name: client, secret: {secretName: etcd-client-tls}}, {name: server, secret: {secretName: etcd-server-tls}}]
  volumeClaimTemplates:
    - metadata: {name: etcd-data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: <NS>, resources: {requests: {storage: <VOLUME>}}}
