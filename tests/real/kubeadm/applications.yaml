# Applications that record what they do in /var/lib/applications on their node (applications.py).
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeName: $node
      containers:
        - name: db
          image: $image
          args:
            - sh
            - -c
            - |
              echo "start $$(cat /version)" >> /data/db
              trap 'sleep 8; echo "stop $$(cat /version)" >> /data/db; exit' TERM
              while sleep 1; do :; done
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, hostPath: {path: /var/lib/applications, type: DirectoryOrCreate}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: billing}
spec:
  schedule: $schedule
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          nodeName: $node
          restartPolicy: Never
          containers:
            - name: billing
              image: $image
              args: [sh, -c, echo charged >> /data/billing]
              volumeMounts: [{name: data, mountPath: /data}]
          volumes: [{name: data, hostPath: {path: /var/lib/applications, type: DirectoryOrCreate}}]
---
# kube-controller-manager deletes host paths below /tmp by itself.
apiVersion: v1
kind: PersistentVolume
metadata: {name: orders}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  hostPath: {path: /tmp/orders}
