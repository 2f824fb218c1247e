# Applications that append to a file on their volume, and take 8 s to stop (test_workloads_on_nodes.py).
apiVersion: v1
kind: List
items:
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: ledger}
    spec:
      replicas: 2
      serviceName: ledger
      selector: {matchLabels: {app: ledger}}
      template:
        metadata: {labels: {app: ledger}}
        spec:
          containers: &containers
            - name: app
              image: $image
              args:
                - sh
                - -c
                - |
                  trap 'sleep 8; echo stop >> /data/log; exit' TERM
                  echo start >> /data/log
                  while sleep 1; do :; done
              volumeMounts: [{name: data, mountPath: /data}]
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: uploads}
    spec:
      strategy: {type: Recreate}
      selector: {matchLabels: {app: uploads}}
      template:
        metadata: {labels: {app: uploads}}
        spec:
          containers: *containers
          volumes: [{name: data, persistentVolumeClaim: {claimName: uploads}}]
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: uploads}
    spec: *claim
