# A Kubernetes cluster of one host, with containerd, CoreDNS, local volumes, and the images visits:1 and visits:2.
source /mnt/project/test/docs/support/docker.sh

install_programs() {
  install_from_debian docker.io containernetworking-plugins
  install_from_conda_forge kubernetes-{server,node,client}=1.34 etcd coredns
  install_application
}

daemon() { "$@" &>"/tmp/$1.log" & }

start_runtime() {
  ip link add pods up type bridge
  ip address add 10.0.0.1/24 dev pods
  install -D /dev/stdin /etc/cni/net.d/pods.conf <<END
{ "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods",
  "ipam": { "type": "host-local", "subnet": "10.0.0.0/24" } }
END
  cat >/etc/containerd/config.toml <<END
version = 2
root = "/tmp/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni" }
END
  daemon containerd
  wait_until ctr version
}

build_images() {
  start_docker --bridge none --iptables=false
  for release in 1 2; do docker build --network none --label release=$release --tag visits:$release .; done
  printf 'FROM visits:1\nUSER 1000\nCMD ["sleep", "infinity"]\n' | docker build --tag pause:1 -
  docker save visits:{1,2} pause:1 | ctr --namespace k8s.io images import -
}

start_control_plane() {
  local token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >/tmp/tokens.csv
  openssl genrsa -out /tmp/accounts.key
  daemon etcd --data-dir /tmp/etcd
  # The watch cache needs a later etcd than 3.4.16.
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.1 --cert-dir /tmp/certificates \
    --service-cluster-ip-range 10.1.0.0/24 --token-auth-file /tmp/tokens.csv --service-account-issuer https://machine \
    --service-account-{key,signing-key}-file=/tmp/accounts.key --watch-cache=false
  export KUBECONFIG=/tmp/kubeconfig
  kubectl config set-cluster test --server https://10.0.0.1:6443 --certificate-authority /tmp/certificates/apiserver.crt
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context test --cluster test --user admin
  kubectl config use-context test
  wait_until kubectl get --raw /readyz
  for program in kube-controller-manager kube-scheduler; do daemon $program --kubeconfig $KUBECONFIG --leader-elect=false; done
  printf '%s\n' '.:53 {' 'bind 10.0.0.1' 'kubernetes cluster.local {' "kubeconfig $KUBECONFIG test" '}' 'cache 30' '}' >/tmp/Corefile
  daemon coredns -conf /tmp/Corefile
}

start_kubelet() {
  # The kubelet reads the kernel's log and changes global settings. It gets plain files, so that the host is unaffected.
  ln -s null /dev/kmsg
  for setting in /proc/sys/{vm/overcommit_memory,kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
    cat $setting >/tmp/${setting##*/}
    mount --bind /tmp/${setting##*/} $setting
  done
  daemon kubelet --kubeconfig $KUBECONFIG --root-dir /tmp/kubelet --node-ip 10.0.0.1 --fail-swap-on=false \
    --cluster-dns 10.0.0.1 --cluster-domain cluster.local
  wait_until kubectl wait --timeout 0 --for condition=Ready node/machine
}

create_volume() {
  mkdir -p "/tmp/volumes/$1"
  kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$1 }
spec:
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOncePod]
  local: { path: /tmp/volumes/$1 }
  nodeAffinity: { required: { nodeSelectorTerms: [matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }]] } }
END
}

start() {
  start_runtime
  build_images
  start_control_plane
  start_kubelet
  for number in {1..6}; do create_volume $number; done
  # Five pods must fit on a host with two cores.
  sed -i 's/cpu: 500m/cpu: 100m/' kubernetes.yaml
}

pods() { kubectl get pods --output "jsonpath={.items[*].$1}"; }
volume() { kubectl get pvc data-visits-1 --output 'jsonpath={.spec.volumeName}'; }
cluster_status() { kubectl exec visits-0 -- npx quorate status --seeds visits-0.nodes:7000; }

# Waits until this many pods are ready, and their cluster has no problems.
wait_for_pods() {
  wait_until prints "^(true ?){$1}$" pods 'status.containerStatuses[0].ready'
  wait_until cluster_status
}

scale_to() {
  kubectl scale statefulset/visits --replicas "$1"
  wait_for_pods "$1"
}

# Deploys while visits-1 cannot start. The controller's rolling update would stop visits-2, and a plain loop visits-0.
expect_no_second_stop() {
  others() { kubectl get pods visits-{0,2} --output 'jsonpath={.items[*].metadata.uid}{.items[*].metadata.deletionTimestamp}'; }
  local before=$(others) code=0
  kubectl cordon machine
  kubectl delete pod visits-1
  timeout 20 bash "$1" || code=$?
  expect_equal "$code $(others)" "124 $before"
  kubectl uncordon machine
  wait_for_pods 3
}

run_block() {
  local before
  case $(cat "$1") in
    *'set image'*)
      before=$(pods metadata.uid)
      expect_no_second_stop "$1"
      source "$1"
      wait_for_pods 3
      expect_equal "$(pods 'spec.containers[0].image')" 'visits:2 visits:2 visits:2'
      expect_all_replaced "$before" "$(pods metadata.uid)"
      ;;
    *'delete pvc'*)
      before=$(volume)
      source "$1"
      wait_for_pods 3
      [ "$(volume)" != "$before" ] || fail 'The pod has kept its volume'
      ;;
    *remove-node*)
      scale_to 5
      source "$1"
      scale_to 4
      if prints visits-4 cluster_status; then fail 'The node is still a member'; fi
      ;;
    *)
      source "$1"
      wait_for_pods 3
      ;;
  esac
  for address in $(pods status.podIP); do visit "$address:8080"; done
}
