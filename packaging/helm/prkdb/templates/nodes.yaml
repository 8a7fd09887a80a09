{{- if gt (len .Release.Name) 52 }}
{{- fail "the name of the release is too long for the labels of its pods: choose one of at most 52 characters" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  ordinals: {start: 1}
  # The first pod is not ready before the others run. An upgrade still replaces one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  # With Delete, scaling to 0 would erase the cluster.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "prkdb.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "prkdb.selector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "prkdb.serverFile" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "prkdb.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "prkdb.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: prkdb
          {{- include "prkdb.container" . | nindent 10 }}
          args:
            - serve
            - --config=/etc/prkdb/config/server.toml
            - --listen=0.0.0.0:9090
            - --http=0.0.0.0:9091
            {{- if .Values.kafka }}
            - --kafka=0.0.0.0:9092
            {{- end }}
            - --advertise=$(POD_NAME).{{ include "prkdb.domain" . }}:9090
            - --data-dir=/data/node
            - --rack=$(POD_ZONE)
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Kubernetes 1.35 copies this label from the machine. Without it, the node has no rack.
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: PRKDB_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: PRKDB_PEERS
              valueFrom: {configMapKeyRef: {name: {{ .Release.Name }}-peers, key: peers}}
            # A variable, so that commands in `kubectl exec` act as the admin.
            - name: PRKDB_CLUSTER_KEY
              value: /etc/prkdb/key/cluster.key
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with append (.Values.envSecrets | default list) (get (.Values.archive | default dict) "secret") | compact }}
          envFrom:
            {{- range . }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 9090}
            - {name: https, containerPort: 9091}
            {{- if .Values.kafka }}
            - {name: kafka, containerPort: 9092}
            {{- end }}
          # The Service must stop sending new clients before the node closes its ports.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          # It answers during a long replay, and without a majority.
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Disks fill together, which would leave the Service without pods.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=disk", port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson (.Values.resources | default dict) }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: key, mountPath: /etc/prkdb/key, readOnly: true}
            - {name: config, mountPath: /etc/prkdb/config, readOnly: true}
            {{- range $index, $name := .Values.fileSecrets }}
            - {name: secret-{{ $index }}, mountPath: /etc/prkdb/secrets/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        {{- include "prkdb.keyVolume" . | nindent 8 }}
        - name: config
          configMap: {name: {{ .Release.Name }}-config}
        {{- range $index, $name := .Values.fileSecrets }}
        - name: secret-{{ $index }}
          secret: {secretName: {{ quote $name }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "prkdb.selector" . | nindent 6 }}
