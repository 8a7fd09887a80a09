apiVersion: 1
datasources:
  - name: Prometheus
    uid: prometheus
    type: prometheus
    access: proxy
    url: http://127.0.0.1:8091
    isDefault: true
    jsonData:
      # The scrape interval, from which Grafana computes the window of rates.
      timeInterval: 5s
