# The HTTP addresses of the nodes. Prometheus reads changes without a restart.
# Three nodes: ["10.0.0.1:9091", "10.0.0.2:9091", "10.0.0.3:9091"]
- targets: ["127.0.0.1:9091"]
