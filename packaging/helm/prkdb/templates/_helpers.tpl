{{/* Labels of every object. Selectors and claims use them, and neither can change, so they have no version. */}}
{{- define "prkdb.labels" -}}
app.kubernetes.io/name: prkdb
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Labels of the nodes' pods. The pods of Jobs must not match them. */}}
{{- define "prkdb.selector" -}}
{{ include "prkdb.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The Service for clients. */}}
{{- define "prkdb.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The headless Service, below which each pod has its name. */}}
{{- define "prkdb.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Addresses for a client. The Service may lead to a removed node that has just ended, and node 1 is never removed. */}}
{{- define "prkdb.servers" -}}
{{ include "prkdb.host" . }}:9090,{{ .Release.Name }}-1.{{ include "prkdb.domain" . }}:9090
{{- end }}

{{/* Every name of both Services, and those of config.http_name. The certificates of the nodes must have them. */}}
{{- define "prkdb.names" -}}
{{- $names := list }}
{{- range $service := list .Release.Name (print .Release.Name "-nodes") }}
{{- $local := print $service "." $.Release.Namespace }}
{{- $names = concat $names (list $service $local (print $local ".svc") (print $local ".svc." $.Values.clusterDomain)) }}
{{- end }}
{{- append $names (get (.Values.config | default dict) "http_name") | compact | join "," }}
{{- end }}

{{/* The server file. Helm reads every number of a values file as a float, which toToml would print as one. */}}
{{- define "prkdb.serverFile" -}}
{{- $own := list "node_id" "peers" "join" "standby" "listen" "advertise" "http" "kafka" "data_dir" "cluster_key" "rack" }}
{{- $archive := dict "archive" "url" "archive_interval" "interval" "archive_window" "window" }}
{{- range $key, $value := omit (.Values.config | default dict) "http_name" }}
{{- if has $key $own }}
{{- fail (printf "config.%s: the chart decides this key for each pod; remove it from the values" $key) }}
{{- else if hasKey $archive $key }}
{{- fail (printf "config.%s: set archive.%s instead" $key (get $archive $key)) }}
{{- else if kindIs "float64" $value }}
{{ $key }} = {{ int64 $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- range $key, $name := $archive }}
{{- with get ($.Values.archive | default dict) $name }}
{{ $key }} = {{ toJson . }}
{{- end }}
{{- end }}
http_name = {{ include "prkdb.names" . | toJson }}
{{- end }}

{{/* What the pods of nodes and of Jobs share. The user is that of the image. */}}
{{- define "prkdb.pod" -}}
automountServiceAccountToken: false
# A Service named prkdb would add variables that begin with PRKDB_.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "prkdb.container" -}}
image: {{ .Values.image | quote }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A node refuses a key that others may read. Root owns the file, and fsGroup lets the node read it. */}}
{{- define "prkdb.keyVolume" -}}
- name: key
  secret:
    secretName: {{ required "clusterKeySecret is missing: run `prkdb auth init` and `kubectl create secret generic key --from-file cluster.key`, then pass --set clusterKeySecret=key" .Values.clusterKeySecret | quote }}
    defaultMode: 288 # 0440
{{- end }}

{{/* A container of a Job, which calls the cluster as its admin. It ends with the list of mounts. */}}
{{- define "prkdb.client" -}}
{{ include "prkdb.container" . }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 256Mi}
env:
  - {name: PRKDB_SERVER, value: {{ include "prkdb.servers" . | quote }}}
  - {name: PRKDB_CONNECT_TIMEOUT, value: 10s}
  - {name: PRKDB_CLUSTER_KEY, value: /etc/prkdb/key/cluster.key}
volumeMounts:
  - {name: key, mountPath: /etc/prkdb/key, readOnly: true}
{{- end }}
