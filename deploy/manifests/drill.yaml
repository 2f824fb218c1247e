# Runs a weekly drill that downloads and restores the newest verified snapshot. Only this pod needs the age identity:
#   kubectl -n kube-system create secret generic etcd-dr-identity --from-file=key=etcd-dr.key
# Set your image, namespace and cluster. The ConfigMap and the store's Secret are shared with the operator.
# If each store has its own Secret, replace store-credentials with the store-* volumes and mounts of the operator's pod.
apiVersion: batch/v1
kind: CronJob
metadata: {name: etcd-dr-drill, namespace: kube-system}
spec:
  schedule: "23 4 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0                          # do not retry, so that a failed drill is reported
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: drill
              image: etcd-dr:0.1.0             # must include etcd and etcdutl for the cluster's minor version
              args: [drill, run, --cluster, prod, --identity, /identity/key]
              env:
                - {name: ETCD_DR_CONFIG, value: /etc/etcd-dr/config/etcd-dr.yaml}
                - {name: ETCD_DR_SCRATCH_DIR, value: /var/lib/etcd-dr/scratch}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              resources:                       # the pod runs etcd, so allow the memory of one member plus 512Mi
                requests: {cpu: 100m, memory: 512Mi, ephemeral-storage: 256Mi}
                limits: {cpu: "2", memory: 4Gi, ephemeral-storage: 21Gi}
              volumeMounts:
                - {name: config, mountPath: /etc/etcd-dr/config, readOnly: true}
                - {name: store-credentials, mountPath: /etc/etcd-dr/store, readOnly: true}
                - {name: identity, mountPath: /identity, readOnly: true}
                - {name: scratch, mountPath: /var/lib/etcd-dr/scratch}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: config
              configMap: {name: etcd-dr}
            - name: store-credentials
              secret: {secretName: etcd-dr-store, defaultMode: 0440}
            - name: identity
              secret: {secretName: etcd-dr-identity, defaultMode: 0440}
            - name: scratch
              emptyDir: {sizeLimit: 20Gi}      # twice the database size plus 200 MB
            - name: tmp
              emptyDir: {sizeLimit: 64Mi}
