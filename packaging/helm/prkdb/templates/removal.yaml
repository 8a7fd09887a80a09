{{- /* No node answers in a release that is scaled to 0. `helm template` cannot look that up, and renders the Job. */}}
{{- $running := dig "spec" "replicas" 1 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- if and .Values.removal.enabled (int .Values.replicas) (int $running) }}
# Stopping two of five pods can take a shard's majority, so their nodes leave the cluster first.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-removal
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- include "prkdb.labels" . | nindent 8 }}
    spec:
      {{- include "prkdb.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: remove
          args: [member, remove, --above={{ int .Values.replicas }}, --wait={{ .Values.removal.wait }}, --timeout=1m, --yes]
          {{- include "prkdb.client" . | nindent 10 }}
      volumes: {{- include "prkdb.keyVolume" . | nindent 8 }}
{{- end }}
