apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
data:
  server.toml: |
    {{- include "prkdb.serverFile" . | trim | nindent 4 }}
---
# No checksum covers this list, so scaling restarts no pod. A node needs it only to find its cluster.
{{- $peers := list }}
{{- range $id := untilStep 1 (int (add1 .Values.replicas)) 1 }}
{{- $peers = append $peers (printf "%d=%s-%d.%s:9090" $id $.Release.Name $id (include "prkdb.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-peers
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
data:
  peers: {{ join "," $peers | quote }}
