# Prometheus (http://localhost:8091) and Grafana (http://localhost:3000) for the nodes in targets.yml.
# They use the host's network: behind a bridge they could not reach a node that listens on 127.0.0.1.
name: prkdb

services:
  prometheus:
    image: prom/prometheus:v3.13.2
    network_mode: host
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:8091
    volumes:
      # The whole directory: a single mounted file keeps its old content when an editor replaces it.
      - .:/etc/prometheus:ro,z
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:13.2.0
    network_mode: host
    restart: unless-stopped
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/cluster.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
    volumes:
      - ./provisioning/datasources:/etc/grafana/provisioning/datasources:ro,z
      - ./provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro,z
      - ./grafana:/etc/grafana/dashboards:ro,z
      - grafana:/var/lib/grafana

  # Only with --profile node.
  node:
    profiles: [node]
    build:
      context: ..
      dockerfile: docker/Dockerfile
    network_mode: host
    restart: unless-stopped
    read_only: true
    stop_grace_period: 30s
    environment:
      PRKDB_LISTEN: 127.0.0.1:9090
      PRKDB_HTTP: 127.0.0.1:9091
      # The IDs of the host's accounts that may use the node, besides root.
      PRKDB_LOCAL_USERS: ${PRKDB_LOCAL_USERS:-1000}
    volumes:
      - node:/data

volumes:
  prometheus:
  grafana:
  node:
