#!/usr/bin/env bash
# Runs Docker or Kubernetes in namespaces of its own until its input ends, and then removes them.
# Usage: sandbox.sh build|docker|kubernetes DIR, with the environment from programs.ts.
# `build` is Docker on this machine's network, which it needs for packages, and does not change.
set -euo pipefail
mode=$1 dir=$2 stage=${3:-outside}
cd "$dir"

MACHINE=192.168.77.1
# The only address that the laptop's network can reach.
API=192.168.78.1

await() {
  for _ in {1..600}; do "$@" &>/dev/null && return; sleep 0.3; done
  echo "timed out: $*" >&2
  exit 1
}

daemon() { "$@" &> "$dir/$mode-$1.log" < /dev/null & }

# Prints a directory below this process's own control group, for each hierarchy.
control_groups() {
  local root=/sys/fs/cgroup
  while IFS=: read -r _ name path; do
    [[ -e $root/cgroup.controllers ]] || name=${name:-unified}
    [[ ! -d $root/${name#name=} ]] || echo "$root/${name#name=}${path%/}/balsa-sandbox-$$"
  done < /proc/self/cgroup
}

outside() {
  mapfile -t groups < <(control_groups)
  trap 'for group in "${groups[@]}"; do await find "$group" -depth -type d -delete; done' EXIT
  trap '' INT
  mkdir "${groups[@]}"
  local network=--net
  [[ $mode != build ]] || network=
  (
    for group in "${groups[@]}"; do
      [[ $group != */cpuset/* ]] || cp "$group"/../cpuset.{cpus,mems} "$group"
      echo $BASHPID > "$group/cgroup.procs"
    done
    exec unshare $network --mount --uts --ipc --cgroup --pid --fork --mount-proc --kill-child \
      tini-static -- "$0" "$mode" "$dir" inside
  )
}

isolate_files() {
  local root=/sys/fs/cgroup
  if [[ -e $root/cgroup.controllers ]]; then
    umount $root
    mount -t cgroup2 cgroup2 $root
    # A group that has processes cannot pass its controllers on.
    mkdir $root/init
    for pid in 1 $$ $(< $root/cgroup.procs); do echo "$pid" > $root/init/cgroup.procs || true; done
    sed 's/\</+/g' $root/cgroup.controllers > $root/cgroup.subtree_control
  else
    umount --recursive $root
    [[ $mode == build ]] || mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs $root
    for name in $(cut -d: -f2 /proc/self/cgroup); do
      mount --mkdir -t cgroup -o "${name/#name=/none,name=}" cgroup "$root/${name#name=}"
    done
  fi
  for path in /run /var/log; do mount -t tmpfs tmpfs $path; done
  # The daemons write to these directories, which may also hold programs that the test needs.
  for path in /etc /opt; do
    mkdir -p "$mode"/{upper,work}$path
    mount -t overlay -o "lowerdir=$path,upperdir=$mode/upper$path,workdir=$mode/work$path" overlay $path
  done
  mkdir -p "$mode/lib"
  mount --bind "$mode/lib" /var/lib
  mount --make-rshared /
}

create_network() {
  hostname machine
  ip link set lo up
  ip link add outside type veth peer name nowhere
  ip address add $MACHINE/24 dev outside
  ip link set nowhere up
  ip link set outside up
  ip route add default via 192.168.77.254
  sysctl --quiet --write net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  ip netns add laptop
  ip link add laptop type veth peer name api netns laptop
  ip address add $API/30 dev laptop
  ip link set laptop up
  ip -n laptop address add 192.168.78.2/30 dev api
  for link in lo api; do ip -n laptop link set $link up; done
}

start_docker() {
  daemon "$@" --data-root "$DOCKER_ROOT" --storage-driver overlay2
  await docker info
}

# This and the next function make stand-ins for the images that would come from a registry.
import_base_image() {
  ! docker image inspect node:24-bookworm-slim &>/dev/null || return 0
  tar -C "$NODE_IMAGE" -c . | docker import - node:24-bookworm-slim \
    --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
    --change 'ENV NODE_EXTRA_CA_CERTS=/usr/local/etc/ca-certificates.crt'
}

build_base_images() {
  docker build --network host --quiet --tag node:24-bookworm - <<END
FROM node:24-bookworm-slim
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
END
  docker build --network host --quiet --tag pause:1 - <<END
FROM node:24-bookworm-slim
ENTRYPOINT ["sleep", "infinity"]
END
}

start_control_plane() {
  openssl genrsa -out accounts.key
  local token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" > tokens.csv
  daemon etcd --data-dir etcd --unsafe-no-fsync
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates \
    --advertise-address $MACHINE --service-cluster-ip-range 10.96.0.0/24 \
    --authorization-mode RBAC --token-auth-file tokens.csv --kubelet-preferred-address-types InternalIP \
    --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --admission-control-config-file <(echo '{ apiVersion: apiserver.config.k8s.io/v1,
      kind: AdmissionConfiguration, plugins: [{ name: PodSecurity, configuration: {
        apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration,
        defaults: { enforce: restricted } } }] }' | sed '1i---')
  kubectl config set-cluster sandbox --server https://$API:6443 --insecure-skip-tls-verify
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context sandbox --cluster sandbox --user admin
  kubectl config use-context sandbox
  await kubectl get --raw /readyz
  daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false \
    --service-account-private-key-file accounts.key --root-ca-file certificates/apiserver.crt \
    --flex-volume-plugin-dir /run/plugins --pvclaimbinder-sync-period 2s
  daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
}

start_machine() {
  # These settings are not in a namespace, and the kubelet would change them.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    local copy=$(mktemp -p /run)
    echo "${setting#*=}" > "$copy"
    mount --bind "$copy" "/proc/sys/${setting%=*}"
  done
  mkdir cni
  echo '{ "cniVersion": "1.0.0", "name": "pods", "plugins": [{ "type": "bridge", "isDefaultGateway": true,
    "hairpinMode": true, "ipam": { "type": "host-local", "subnet": "10.244.0.0/24" } }] }' > cni/pods.conflist
  cat > containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni = { bin_dir = "$CNI_PLUGINS", conf_dir = "$dir/cni" }
END
  daemon containerd --config containerd.toml
  await ctr version
  ctr --namespace k8s.io images import images.tar
  cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
cgroupsPerQOS: false
enforceNodeAllocatable: []
clusterDNS: [$MACHINE]
clusterDomain: cluster.local
resolvConf: ""
evictionHard: { nodefs.available: 0%, imagefs.available: 0% }
imageGCHighThresholdPercent: 100
failSwapOn: false
oomScoreAdj: 0
volumePluginDir: /run/plugins
END
  daemon kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $MACHINE
  daemon kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/24 \
    --conntrack-max-per-core 0 --oom-score-adj 0
  # As in most clusters, answers are cached for 30 seconds, including those for missing names.
  cat > Corefile <<END
cluster.local {
  kubernetes {
    kubeconfig $KUBECONFIG sandbox
    ttl 30
  }
  cache 30
}
. {
  template ANY ANY {
    rcode NXDOMAIN
  }
}
END
  daemon coredns -conf Corefile
}

# Stands in for a provisioner. Each volume is used once.
create_volumes() {
  for number in {1..40}; do
    mkdir -p "volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$number }
spec:
  accessModes: [ReadWriteOnce]
  capacity: { storage: 100Gi }
  local: { path: $dir/volumes/$number }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/os, operator: Exists }] }] }
END
  done | kubectl create --filename -
}

inside() {
  isolate_files
  [[ $mode == build ]] || create_network
  case $mode in
    build)
      start_docker unshare --net dockerd
      import_base_image
      # Only the containers get this machine's network, whose bridge dockerd would delete.
      docker run --rm --network host node:24-bookworm-slim true
      mount --bind /proc/self/ns/net /run/docker/netns/default
      build_base_images
      ;;
    docker) start_docker dockerd ;;
    kubernetes)
      start_control_plane
      start_machine
      create_volumes
      await kubectl wait --for condition=Ready node/machine
      ;;
  esac
}

if [[ $stage == outside ]]; then
  outside
else
  inside >&2
  echo ready
  cat > /dev/null
  # Docker would otherwise keep the state of its containers for the next run.
  [[ $mode == kubernetes ]] || { kill $(< /run/docker.pid) && wait $!; }
fi
