{{- range $suffix := list "" "-nodes" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "prkdb.labels" $ | nindent 4 }}
spec:
  {{- if $suffix }}
  # No pod is ready before it has found the others. This is also the admin's way in during an outage.
  clusterIP: None
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{- include "prkdb.selector" $ | nindent 4 }}
  ports:
    - {name: grpc, port: 9090, targetPort: grpc}
    - {name: https, port: 9091, targetPort: https}
    {{- if $.Values.kafka }}
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- end }}
{{- end }}
