global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # One job for each cluster. The alerts apply to jobs whose names begin with prkdb.
  - job_name: prkdb
    file_sd_configs:
      - files: [targets.yml]
        refresh_interval: 30s
    # For a cluster with users, enable these lines (see docs/guide/monitoring.md):
    # scheme: https
    # tls_config: {ca_file: ca.pem}
    # authorization: {credentials_file: monitor.token}
