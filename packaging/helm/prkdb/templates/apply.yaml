{{- if and .Values.apply (int .Values.replicas) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-apply
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
data:
  settings.toml: {{ quote .Values.apply }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-apply
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # The Job stays until the next upgrade, since its log has the plan.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 3
  # A wrong file, a missing right and a missing confirmation fail again.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {containerName: apply, operator: In, values: [2, 6, 9]}
  template:
    metadata:
      labels: {{- include "prkdb.labels" . | nindent 8 }}
    spec:
      {{- include "prkdb.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        - name: wait
          args: [health, --wait=10m]
          {{- include "prkdb.client" . | nindent 10 }}
      containers:
        - name: apply
          args:
            - apply
            - /etc/prkdb/apply/settings.toml
            - --timeout=1m
            {{- with .Values.applyConfirm }}
            - {{ printf "--confirm=%s" . | quote }}
            {{- end }}
            {{- if .Values.applyYes }}
            - --yes
            {{- end }}
          {{- include "prkdb.client" . | nindent 10 }}
            - {name: settings, mountPath: /etc/prkdb/apply, readOnly: true}
      volumes:
        {{- include "prkdb.keyVolume" . | nindent 8 }}
        - name: settings
          configMap: {name: {{ .Release.Name }}-apply}
{{- end }}
