# docs/guide/kubernetes.md explains these values.

# An image that you have built from docker/Dockerfile. PrkDB publishes none.
image: prkdb:0.1.6
imagePullSecrets: []

# Name of a Secret with the entry cluster.key, from `prkdb auth init`. Required.
clusterKeySecret: ""

# Number of nodes. Pod N is node N.
replicas: 3

# The claim of each pod. Kubernetes refuses to change it in an installed release.
storage:
  size: 20Gi
  className: ""

# A node sizes its key index and its buffers by the memory limit.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Serve Kafka clients on port 9092.
kafka: true

# A continuous backup in a bucket. A change restarts the pods, one by one.
archive:
  # s3://BUCKET/PREFIX. To end an archive, set it to none: an empty URL is then a conflict.
  url: ""
  # Time between two points, and how far back a restore reaches. Empty: 5s and 7d.
  interval: ""
  window: ""
  # Name of a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, if needed, AWS_ENDPOINT_URL.
  # Without it, the nodes use the role of serviceAccountName.
  secret: ""

# Keys of the server file, such as `segment_bytes: 64MiB`. A change restarts the pods, one by one.
config: {}
# Variables of the nodes, as in a pod.
env: []
# Secrets whose entries become variables of the nodes.
envSecrets: []
# Secrets whose entries become files in /etc/prkdb/secrets/NAME.
fileSecrets: []

# Text of a file for `prkdb apply`, which runs after each installation and upgrade: --set-file apply=FILE.
apply: ""
# Confirms one plan that removes data or permissions, or cannot be undone. The log of the failed Job has the code, and so
# does `prkdb apply --dry-run`.
applyConfirm: ""
# Confirms every such plan, including those of later upgrades with --reuse-values. Prefer applyConfirm.
applyYes: false

# The Job that removes the nodes above `replicas` before an upgrade stops their pods.
removal:
  enabled: true
  # Time for their replicas to move. Give helm a --timeout that is as long.
  wait: 1h

# A PodMonitor and a PrometheusRule, for the Prometheus Operator.
monitoring:
  enabled: false
  # Name of a Secret with the entries token (of a user with the role monitor) and ca.pem.
  secret: ""
  # The alerts cover all PrkDB clusters of a Prometheus, so one release is enough.
  alerts: true
  # Labels by which your Prometheus selects both.
  labels: {}

# Time from one ready pod to the stop of the next. DNS caches keep a pod's old address for 30 s by default.
minReadySeconds: 30
# Must be more than 5 s above the shutdown_timeout of config, which is 10 s by default.
terminationGracePeriodSeconds: 60
clusterDomain: cluster.local

# As in a pod.
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
