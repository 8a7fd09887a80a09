{{- if .Values.monitoring.enabled }}
{{- $secret := required "monitoring.secret is missing: name a Secret with the entries token (`prkdb user create prometheus --role monitor`) and ca.pem (`prkdb auth ca`)" .Values.monitoring.secret }}
{{- $labels := merge (include "prkdb.labels" . | fromYaml) (.Values.monitoring.labels | default dict) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "prkdb.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      path: /metrics
      scheme: https
      # Some alerts look at the last 30 seconds.
      interval: 10s
      tlsConfig:
        serverName: {{ include "prkdb.host" . }}
        ca:
          secret: {name: {{ quote $secret }}, key: ca.pem}
      authorization:
        credentials: {name: {{ quote $secret }}, key: token}
      relabelings:
        # Alerts and dashboards need one job for each cluster, whose name begins with prkdb.
        - {action: replace, targetLabel: job, replacement: "prkdb/{{ .Release.Namespace }}/{{ .Release.Name }}"}
        # The address of a pod changes when it is replaced.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  {{- $rules := .Files.Get "alerts.yml" | fromYaml }}
  groups: {{- required "alerts.yml of the chart has no rules: it must be a link to docker/alerts.yml, or a copy of it" $rules.groups | toYaml | nindent 4 }}
{{- end }}
{{- end }}
