apiVersion: 1
providers:
  - name: PrkDB
    type: file
    options:
      path: /etc/grafana/dashboards
