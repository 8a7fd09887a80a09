# docs/guide/kubernetes.md describes the tasks. Helm refuses a value that is not in the schema. All objects are named after
# the release. The chart does not need an operator, because nodes join, repair their replicas and find new addresses
# automatically. It does not schedule backups. alerts.yml is a link, so copy the chart with `helm package` or `cp -rL`.

# An image that you have built from docker/Dockerfile. PrkDB publishes none.
image: prkdb:0.2.0
imagePullSecrets: []

# Name of a Secret with the entry cluster.key, from `prkdb auth init`. Required.
# The chart does not generate the key, because rendering it again would create a new key and invalidate all tokens.
clusterKeySecret: ""

# Number of nodes. Pod N is node N.
replicas: 3

# The claim of each pod. Kubernetes refuses to change it in an installed release, so enlarge the claims themselves.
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
# Until the last pod has restarted, `status` may report archive_conflict. To limit the backlog, set config.archive_backlog.
archive:
  # s3://BUCKET/PREFIX. To end an archive, set it to none: an empty URL is then a conflict.
  # file:// is refused, because the pods do not share a volume.
  url: ""
  # Time between two points, and how far back a restore reaches. Empty: 5s and 7d.
  interval: ""
  window: ""
  # Name of a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, if needed, AWS_ENDPOINT_URL.
  # After a change of the Secret, restart the StatefulSet. Without a Secret, the nodes use the role that serviceAccountName
  # gets through a web identity or container credentials; set AWS_REGION in env if your platform does not. For a store with a
  # private certificate, put its authority into a Secret of fileSecrets, and set AWS_CA_BUNDLE to that file.
  secret: ""

# Keys of the server file, such as `segment_bytes: 64MiB`. A change restarts the pods, one by one.
# The chart sets `node_id`, `peers`, `join`, `standby`, `listen`, `advertise`, `http`, `kafka`, `data_dir`, `cluster_key`
# and `rack`, and refuses them in `config`. It adds the names of both Services to `http_name`, so your own certificate must
# contain these names and the names of the pods. For example, set `tls_cert: /etc/prkdb/secrets/web/tls.crt` and `tls_key`
# with `fileSecrets: [web]`.
config: {}
# Variables of the nodes, as in a pod.
env: []
# Secrets whose entries become variables of the nodes. After a change, run `kubectl rollout restart statefulset/RELEASE`.
envSecrets: []
# Secrets whose entries become files in /etc/prkdb/secrets/NAME.
fileSecrets: []

# UTF-8 text of a file for `prkdb apply`, which runs after each installation and upgrade: --set-file apply=FILE.
apply: ""
# Confirms one plan that removes data or permissions, or cannot be undone. The log of the failed Job has the code, and so
# does `prkdb apply --dry-run`. If the Job is interrupted, the remaining changes can need a new code.
applyConfirm: ""
# Confirms every such plan, including those of later upgrades with --reuse-values. Prefer applyConfirm.
applyYes: false

# The Job that removes the nodes above `replicas` before an upgrade stops their pods.
# If the Job fails, a removal that has already started continues.
removal:
  # A tool that runs upgrade hooks at the first installation too, such as Argo CD, needs `removal.enabled=false` whenever no
  # pod runs.
  enabled: true
  # Time for their replicas to move. Give helm a --timeout that is as long.
  wait: 1h

# A PodMonitor and a PrometheusRule, for the Prometheus Operator.
# The job is prkdb/NAMESPACE/RELEASE, and the instance is the pod's name.
monitoring:
  enabled: false
  # Name of a Secret with the entries token (of a user with the role monitor) and ca.pem.
  secret: ""
  # The alerts cover all PrkDB clusters of a Prometheus, so one release is enough.
  alerts: true
  # Labels by which your Prometheus selects both.
  labels: {}

# Time from one ready pod to the stop of the next. DNS caches keep a pod's old address for 30 s by default.
# A full disk does not make a pod unready, and neither a long replay nor a lost majority makes Kubernetes restart it.
minReadySeconds: 30
# Must be more than 5 s above the shutdown_timeout of config, which is 10 s by default.
terminationGracePeriodSeconds: 60
# The DNS suffix of the Services.
clusterDomain: cluster.local

# As in a pod. Pods comply with the `restricted` security profile. They spread over machines and zones where possible; to
# require that, set `affinity`. A node's rack is its pod's label `topology.kubernetes.io/zone`, which Kubernetes 1.35 copies
# from the machine. Without that label, the node does not have a rack.
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
