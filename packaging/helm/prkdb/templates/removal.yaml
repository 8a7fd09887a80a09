{{- /* No node answers in a release that is scaled to 0. `helm template` cannot look that up, and renders the Job. */}}
{{- /* A rollback runs the hooks that were rendered for its target revision, so that hook cannot depend on the lookup. */}}
{{- $running := dig "spec" "replicas" 1 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- if and .Values.removal.enabled (int .Values.replicas) }}
# Stopping two of five pods can take a shard's majority, so their nodes leave the cluster first.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-removal
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if int $running }}pre-upgrade,{{ end }}pre-rollback
    # The Job stays until the next upgrade, since its log has the removed nodes.
    helm.sh/hook-delete-policy: before-hook-creation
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
