# Takes a snapshot every ten minutes without the operator, so there is no schedule state, retention or metrics. Set the
# image, the store and the recipient. The S3 credentials are read from the Secret etcd-dr-store, and the signing key
# from the Secret etcd-dr-signing.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-dr
  namespace: etcd-dr
spec:
  schedule: "*/10 * * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      activeDeadlineSeconds: 1800
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: etcd-dr
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          tolerations:
            - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: snapshot
              image: registry.example.org/etcd-dr:0.1.0
              args:
                - snapshot
                - save
                - --cluster=prod
                - --store=s3://backups/etcd
                - --recipient=age1REPLACE
                - --signing-key=/signing/signing.key
              env:
                - {name: TALOSCONFIG, value: /var/run/secrets/talos.dev/config}
                - {name: TMPDIR, value: /scratch}
              envFrom:
                - secretRef: {name: etcd-dr-store}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              resources:
                requests: {cpu: 100m, memory: 128Mi, ephemeral-storage: 256Mi}
                limits: {cpu: "2", memory: 512Mi, ephemeral-storage: 10Gi}
              volumeMounts:
                - {name: talos, mountPath: /var/run/secrets/talos.dev, readOnly: true}
                - {name: signing, mountPath: /signing, readOnly: true}
                - {name: scratch, mountPath: /scratch}
          volumes:
            - name: talos
              secret: {secretName: etcd-dr-talos, defaultMode: 0440}
            - name: signing
              secret: {secretName: etcd-dr-signing, defaultMode: 0440}
            - name: scratch
              emptyDir: {sizeLimit: 9Gi}
