# Fills the claim of pod 1 from an archive, before the release `prkdb` is installed. See docs/guide/kubernetes.md.
#
# The steps are those for a backup, with the Job prkdb-restore-archive, and with these differences:
# 1. If a pod still runs, check the archive before you delete a claim: kubectl exec prkdb-1 -- prkdb archive verify URL
# 2. Set the image, the claim's size and class, the URL, and the Secret or the service account.
#    The claim must hold all shards.
# 3. For an earlier restore point, add --at=TIME to args.
# The new release may keep archive.url, and gets a folder of its own there. The next restore then needs --cluster=ID, from
# `prkdb archive list`.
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
  name: prkdb-restore-archive
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      # For a role, name its service account here, and remove envFrom.
      serviceAccountName: default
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
          # Add --at=TIME for an earlier point, and --cluster=ID if the URL has several clusters.
          # --keep-users also restores credentials that were revoked later. The alternative is --drop-users.
          args: [archive, restore, "s3://BUCKET/PREFIX", --data-dir=/data/node, --node-id=1, --keep-users]
          envFrom:
            - secretRef: {name: archive}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-prkdb-1}
