#!/usr/bin/env bash
# Runs in a test machine, and makes it a node of Kubernetes, with a kubelet, kube-proxy, containerd, kubectl and helm.
# The first machine also gets etcd, the API server, the controllers and the scheduler. It needs docker.sh, and comes before the others.
# Stand-ins: dnsmasq for the cluster's DNS, prepared local volumes for a volume driver, and `sleep` for the pause image. Everybody is an admin.
# Each machine is a zone, and has ten volumes; a deleted claim does not free its volume.
# usage: kubernetes.sh THIS-MACHINE ALL-MACHINES...
set -euo pipefail
n=$1 first=$2 nodes=("${@:2}") keys=/share/kubernetes
ln -sf /cache/kube/bin/{kubectl,helm} /usr/local/bin/
unit() {
  printf '%s\n' '[Unit]' After=containerd.service StartLimitIntervalSec=0 '[Service]' "ExecStart=${*:2}" Restart=always RestartSec=1 '[Install]' WantedBy=multi-user.target \
    > "/etc/systemd/system/$1.service"
  systemctl enable --now --quiet "$1"
}
within() { timeout "$1" bash -c "until $2; do sleep 1; done" &> /dev/null || { echo "not within $1 s: $2" >&2; exit 1; }; }

if [ "$n" = "$first" ]; then
  mkdir -p $keys && cd $keys
  printf '%s\n' 'FROM debian:bookworm-slim' 'ENTRYPOINT ["sleep", "infinity"]' | docker build -q -t pause:1 -
  docker save -o pause.tar pause:1
  openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=test -addext "subjectAltName=IP:10.0.0.$n" -keyout key -out cert 2> /dev/null
  openssl rand -hex 16 > token && echo "$(< token),admin,admin,system:masters" > tokens
  jq -n --arg server "https://10.0.0.$n:6443" --arg token "$(< token)" --arg ca $keys/cert '{apiVersion: "v1", kind: "Config", "current-context": "a",
    clusters: [{name: "a", cluster: {server: $server, "certificate-authority": $ca}}], users: [{name: "a", user: {token: $token}}],
    contexts: [{name: "a", context: {cluster: "a", user: "a"}}]}' > config
  unit etcd /cache/kube/bin/etcd --data-dir=/var/lib/etcd --logger=zap --log-level=error
  unit kube-apiserver /cache/kube/bin/kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.0.0.$n --bind-address=10.0.0.$n \
    --tls-cert-file=$keys/cert --tls-private-key-file=$keys/key --token-auth-file=$keys/tokens --service-cluster-ip-range=10.96.0.0/24 \
    --service-account-{key-file=$keys/cert,signing-key-file=$keys/key,issuer=test} --kubelet-preferred-address-types=InternalIP \
    --feature-gates=PodTopologyLabelsAdmission=true
fi
install -D -m 600 $keys/config ~/.kube/config
within 180 'kubectl get --raw /readyz'
if [ "$n" = "$first" ]; then
  unit kube-controller-manager /cache/kube/bin/kube-controller-manager --kubeconfig=$keys/config --leader-elect=false --secure-port=0 \
    --service-account-private-key-file=$keys/key --root-ca-file=$keys/cert
  unit kube-scheduler /cache/kube/bin/kube-scheduler --kubeconfig=$keys/config --leader-elect=false --secure-port=0
fi

# The bridge of the pods, and routes to the other machines' pods and to the Services. There is still no default route.
{
  echo '#!/bin/sh'
  echo "ip link add pods up type bridge; ip address add 10.244.$n.1/24 dev pods; ip route add 10.96.0.0/24 dev pods; sysctl -q net.ipv4.ip_forward=1"
  for other in "${nodes[@]}"; do [ "$other" = "$n" ] || echo "ip route add 10.244.$other.0/24 via 10.0.0.$other"; done
  echo "iptables -P FORWARD ACCEPT"
  echo "exec dnsmasq -k --no-resolv --no-hosts --local=/#/ --bind-interfaces --listen-address=10.244.$n.1 --addn-hosts=/run/names/hosts"
} | install /dev/stdin /usr/local/bin/pod-network
unit pod-network /usr/local/bin/pod-network
mkdir -p /run/names && echo 'd /run/names' > /etc/tmpfiles.d/names.conf
# Publishes the names of Services and of the pods behind headless Services.
install /dev/stdin /usr/local/bin/pod-names <<NAMES
#!/bin/bash
set -o pipefail
get() { curl -sfN --cacert $keys/cert --oauth2-bearer "\$(< $keys/token)" https://10.0.0.$first:6443/\$1; }
get 'apis/discovery.k8s.io/v1/endpointslices?watch=1' | while read -r _; do
  while read -rt 0.2 _; do :; done
  names=\$({ get api/v1/services && get apis/discovery.k8s.io/v1/endpointslices; } | jq -r '.items[] | ".\(.metadata.namespace).svc.cluster.local" as \$domain |
    if .spec then select(.spec.clusterIP != "None") | "\(.spec.clusterIP) \(.metadata.name)\(\$domain)"
    else .metadata.labels["kubernetes.io/service-name"] as \$service | .endpoints[]? | select(.hostname and .conditions.ready)
      | "\(.addresses[0]) \(.hostname).\(\$service)\(\$domain) \(\$service)\(\$domain)" end') || continue
  [ "\$names" != "\$last" ] || continue
  last=\$names
  echo "\$names" > /run/names/hosts
  systemctl kill -s HUP pod-network
done
NAMES
unit pod-names /usr/local/bin/pod-names
printf '%s\n' "nameserver 10.244.$n.1" 'search default.svc.cluster.local' > /etc/resolv.conf

mkdir -p /etc/cni/net.d /etc/containerd
jq -n --arg range "10.244.$n.0/24" '{cniVersion: "1.0.0", name: "pods", plugins: [{type: "bridge", bridge: "pods", isDefaultGateway: true, hairpinMode: true,
  ipam: {type: "host-local", subnet: $range}}]}' > /etc/cni/net.d/pods.conflist
cat > /etc/containerd/config.toml <<'TOML'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
# Lowering the score needs CAP_SYS_RESOURCE.
restrict_oom_score_adj = true
disable_hugetlb_controller = true
cni.bin_dir = "/usr/lib/cni"
TOML
systemctl enable --quiet containerd && systemctl restart containerd
ctr -n k8s.io images import $keys/pause.tar > /dev/null

# The kubelet wants to read the kernel's log, and to change its settings. It gets an empty log and private files instead.
install /dev/stdin /usr/local/bin/kubelet <<'KUBELET'
#!/bin/sh
ln -sf null /dev/kmsg
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  file=/run/setting-${setting##*/}
  [ -e $file ] || { echo 0 > $file && mount --bind $file /proc/sys/$setting; }
done
exec /cache/kube/bin/kubelet "$@"
KUBELET
cat > /etc/kubelet.yaml <<YAML
---
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration,
 authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}, authorization: {mode: AlwaysAllow},
 clusterDNS: [10.244.$n.1], clusterDomain: cluster.local, resolvConf: "", cgroupDriver: cgroupfs, failSwapOn: false, oomScoreAdj: 0,
 maxOpenFiles: $(ulimit -Hn), evictionHard: {memory.available: 0%}, imageGCHighThresholdPercent: 100, localStorageCapacityIsolation: false}
YAML
unit kubelet /usr/local/bin/kubelet --config=/etc/kubelet.yaml --kubeconfig=$keys/config --node-ip=10.0.0.$n --housekeeping-interval=60s \
  --node-labels=topology.kubernetes.io/zone=zone$n
unit kube-proxy /cache/kube/bin/kube-proxy --kubeconfig=$keys/config --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --oom-score-adj=0 \
  --conntrack-tcp-timeout-{established,close-wait}=0

{
  echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
    metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
  for i in {0..9}; do
    install -d -m 755 /var/volumes/$i && install -d -m 700 /var/volumes/$i/lost+found
    printf '%s\n' --- "{apiVersion: v1, kind: PersistentVolume, metadata: {name: db$n-$i}, spec: {capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce],
      storageClassName: local, local: {path: /var/volumes/$i},
      nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [db$n]}]}]}}}}"
  done
} | sed '1i ---' | kubectl apply -f - > /dev/null
within 180 "kubectl wait --for=condition=Ready node/db$n --timeout=5s && kubectl get serviceaccount default"
