# Fills the claim of pod 1 from a backup, before the release `prkdb` is installed. See docs/guide/kubernetes.md.
# Set the image, the size and class of the claim, and the volume that has the backup.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-prkdb-1
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: prkdb-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: prkdb:0.2.0
          # --keep-users also restores credentials that were revoked later. The alternative is --drop-users.
          args: [backup, restore, /backups/prkdb.backup, --data-dir=/data/node, --node-id=1, --keep-users]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-prkdb-1}
        - name: backups
          persistentVolumeClaim: {claimName: backups}
