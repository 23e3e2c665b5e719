#!/bin/bash
# A real Kubernetes node, and a real systemd, in private namespaces with no route out. For root on Debian 12.
#
#   export WORK=/some/folder SRC=/the/checkout
#   node.sh fetch      downloads from Debian, conda-forge and PyPI into WORK; installs nothing on the machine
#   node.sh up         kubelet, containerd, kube-proxy, CoreDNS, a registry; kubeadm's control plane on etcdpy's image
#   node.sh run CMD    runs CMD on the node, in the checkout, with helm, kubectl, docker, ctr and $IMAGE
#   node.sh boot       boots systemd in a container on that node; `node.sh guest CMD` runs CMD there
#   node.sh down       ends all of it, and deletes the node's files
#
# Pitfalls:
# - The kubelet would write six machine-wide sysctls, and kube-proxy the size of the conntrack table. Here /proc/sys
#   and /sys are read-only, except for the node's own network, and the kubelet reads private files with its values.
# - The node has one new cgroup (v2) without controllers. So CPU and memory limits of pods are NOT enforced.
# - Without CAP_SYS_RESOURCE, nothing may lower its OOM score or raise a hard limit.
# - kubeadm asks the internet for a version unless its configuration has one.
# - The real python images have no bytecode of the standard library, so the stand-in has none either.
# - There is one node, and nothing enforces a NetworkPolicy. It ends by itself after three hours.
# - After a change of its manifest, the static pod needs one to three minutes: the kubelet first waits for the API server.
set -euo pipefail
SELF=$(realpath "$0") NODE=10.244.0.1 REGISTRY=localhost:5000
wait_for() { for _ in $(seq 400); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
daemon() { setsid -f "$@" </dev/null >>"/var/log/$1.log" 2>&1; }
cgroup() { echo "$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)/etcdpy-node-$(stat -c %i "$WORK")"; }

# wheels CHECKOUT: downloads what its image needs.
wheels() {
    cd "$WORK"
    python3 -c 'import sys, tomllib; p = tomllib.load(sys.stdin.buffer)["project"]; e = p["optional-dependencies"]
print("setuptools", *p["dependencies"], *e["backup"], *e["tracing"], sep="\n")' <"$1/pyproject.toml" >requirements.txt
    PIP_CONSTRAINT=$1/pins.txt PIP_BUILD_CONSTRAINT=$1/pins.txt pip -q --disable-pip-version-check download -d wheels -r requirements.txt
}

fetch() {
    mkdir -p "$WORK"/{debs,extra,base} && cd "$WORK"
    (cd debs && apt-get -qq download containerd runc containernetworking-plugins docker.io docker-registry \
        debootstrap systemd-container && for deb in *.deb; do dpkg-deb -x "$deb" ../extra; done)
    test -d kube || micromamba create -qy -p "$WORK/kube" --override-channels -c conda-forge \
        kubernetes-{server,node,client}=1.34 kubernetes-helm coredns & local conda=$!
    test -f base.tar || DEBOOTSTRAP_DIR=$WORK/extra/usr/share/debootstrap unshare --mount --pid --fork sh -ec '
        mount -t tmpfs -o mode=755 tmpfs base
        extra/usr/sbin/debootstrap --variant=minbase --include=systemd,dbus,logrotate \
            bookworm base >debootstrap.log
        rm -rf base/var/cache/apt base/var/lib/apt base/usr/share/doc base/usr/share/locale
        micromamba create -qy -p "$PWD/base/opt/python" --relocate-prefix /opt/python --override-channels -c conda-forge python=3.15 pip
        ln -s /opt/python/bin/python /opt/python/bin/python3 /opt/python/bin/python3.15 /opt/python/bin/pip base/usr/local/bin
        rm -rf base/opt/python/include base/opt/python/share/man && find base/opt/python -name "*.pyc" -delete
        tar -C base -cf base.tar .' & local base=$!
    wheels "$SRC"
    echo 'int pause(void); int main(void) { pause(); }' | cc -static -xc -o pause -
    wait $conda && wait $base
}

start() {
    mkdir "$(cgroup)"
    (echo $BASHPID >"$(cgroup)/cgroup.procs"
        exec setsid unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child "$SELF" init) </dev/null >"$WORK/init.log" 2>&1 &
    echo $! >"$WORK/pid"
    wait_for grep -q started "$WORK/init.log"
}
up() { start; for step in runtime images cluster; do "$SELF" run /node.sh $step; done; }
first_process() { pgrep -P "$(cat "$WORK/pid")"; }
run() {
    echo $$ >"$(cgroup)/node/cgroup.procs"
    exec nsenter --target "$(first_process)" --mount --net --pid --uts --ipc --cgroup env -i -C /src HOME=/root DOCKER_BUILDKIT=0 \
        PATH=/opt:/files/kube/bin:/usr/sbin:/usr/bin KUBECONFIG=/etc/kubernetes/super-admin.conf IMAGE=$REGISTRY/etcdpy "$@"
}
down() {
    kill -9 "$(first_process)" || true
    wait_for grep -q 'populated 0' "$(cgroup)/cgroup.events"
    find "$(cgroup)" -depth -type d -delete
    rm -rf --one-file-system "${WORK:?}/root" "$WORK/pid"
}

# The node's first process. Of the machine, it sees only /usr and the checkout, both read-only, and WORK.
init() {
    mkdir -p "$WORK/root" && mount --bind "$WORK/root" "$WORK/root" && cd "$WORK/root"
    mkdir -p usr etc proc sys dev run tmp root var/log src files old
    ln -sf usr/{bin,sbin,lib,lib64} . && ln -sf ../run var && cp "$SELF" node.sh && cp -a /etc/{alternatives,protocols,os-release} etc
    mount -t overlay -o "lowerdir=$WORK/extra/usr:/usr" overlay usr
    mount --bind -o ro "$SRC" src && mount --bind "$WORK" files
    mount -t tmpfs tmpfs run && mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty} dev && mkfifo dev/kmsg && exec 9<>dev/kmsg
    mkdir dev/{pts,shm} && mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx /proc/self/fd dev && ln -s fd/0 dev/stdin
    mount -t sysfs -o ro sysfs sys && mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t proc proc proc && mount --bind proc/sys proc/sys && mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p run) && echo "${pair#*=}" >"$file" && mount --bind "$file" "proc/sys/${pair%=*}"
    done
    pivot_root . old && cd / && PATH=/usr/sbin:/usr/bin && umount -l old && mount --make-rshared /
    mkdir /sys/fs/cgroup/node && echo 1 >/sys/fs/cgroup/node/cgroup.procs
    hostname node1 && tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
    echo root:x:0:0::/root:/bin/bash >/etc/passwd && echo root:x:0: >/etc/group
    printf '127.0.0.1 localhost\n%s node1\n' $NODE >/etc/hosts
    printf 'nameserver %s\nsearch cluster.local\noptions ndots:5\n' $NODE >/etc/resolv.conf
    ip link set lo up && ip link add cni0 address 02:00:00:00:00:01 type bridge && ip address add $NODE/24 dev cni0 && ip link set cni0 up
    ip route add 10.96.0.0/24 dev cni0
    echo started
    exec env -i bash -c 'sleep 3h & wait'
}

runtime() {
    mkdir -p /etc/containerd /etc/cni/net.d /opt
    # `ctr run` asks for a CPU weight by default, which needs a controller.
    printf '#!/bin/bash\n[ "$3" != run ] || set -- "${@:1:3}" --cpu-shares=0 "${@:4}"\nexec /usr/bin/ctr "$@"\n' >/opt/ctr && chmod +x /opt/ctr
    cat >/etc/containerd/config.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$REGISTRY/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
END
    echo '{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
        "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}' >/etc/cni/net.d/pods.conflist
    echo '{version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/registry}}, http: {addr: "127.0.0.1:5000"}}' >/etc/registry.yml
    daemon containerd && daemon docker-registry serve /etc/registry.yml && wait_for ctr version
    daemon dockerd --containerd=/run/containerd/containerd.sock --bridge=none --iptables=false && wait_for docker version
    tar -C /files -c pause | docker import --change='ENTRYPOINT ["/pause"]' - $REGISTRY/pause:1 && docker push -q $REGISTRY/pause:1
}

release() { sed -n 's/^appVersion: //p' /src/deploy/helm/etcdpy/Chart.yaml; }
builder() {
    printf 'FROM python:3.15-slim\nCOPY . /wheels\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels\n' | docker build -qt python:3.15 -f - /files/wheels
}
images() {
    docker import --change='ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8' /files/base.tar python:3.15-slim
    builder
    local tag=$(release)
    docker build --network=host --build-arg=ETCDPY_PURE=1 -t "$IMAGE:$tag" -t "$IMAGE/etcd:3.7.5-$tag" .
    docker push -q "$IMAGE:$tag" && docker push -q "$IMAGE/etcd:3.7.5-$tag"
}

cluster() {
    local k=/etc/kubernetes && mkdir -p $k/rig
    # The three programs of the control plane run in etcdpy's image, from a mounted folder.
    for program in kube-{apiserver,controller-manager,scheduler}; do
        echo "{spec: {volumes: [{name: kube, hostPath: {path: /files/kube}}], containers: [{name: $program, image: '$IMAGE/etcd:3.7.5-$(release)',
            env: [{name: PATH, value: /kube/bin}], resources: null, volumeMounts: [{name: kube, mountPath: /kube}]}]}}" >$k/rig/$program.yaml
    done
    cat >$k/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $NODE}
patches: {directory: $k/rig}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.0
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: 10.96.0.0/24}
controllerManager: {extraArgs: [{name: leader-elect, value: "false"}, {name: flex-volume-plugin-dir, value: /var/lib/flex}]}
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
etcd: {local: {imageRepository: "$IMAGE", imageTag: 3.7.5-$(release), extraArgs: [{name: compact-on-quota, value: "true"}]}}
END
    cat >$k/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: $k/manifests
volumePluginDir: /var/lib/flex
authentication: {x509: {clientCAFile: $k/pki/ca.crt}}
clusterDNS: [$NODE]
clusterDomain: cluster.local
protectKernelDefaults: true
cgroupsPerQOS: false
enforceNodeAllocatable: []
oomScoreAdj: 0
failSwapOn: false
evictionHard: {nodefs.available: 1Mi}
imageGCHighThresholdPercent: 100
END
    for phase in "certs all" "kubeconfig all" "etcd local" "control-plane all"; do kubeadm init phase $phase --config=$k/kubeadm.yaml >/dev/null; done
    daemon kubelet --config=$k/kubelet.yaml --kubeconfig=$k/kubelet.conf --node-ip=$NODE
    wait_for kubectl get node node1
    kubectl create clusterrolebinding admins --clusterrole=cluster-admin --group=kubeadm:cluster-admins
    daemon kube-proxy --kubeconfig="$KUBECONFIG" --conntrack-max-per-core=0 --oom-score-adj=0
    printf '.:53 {\n bind %s\n kubernetes cluster.local {\n kubeconfig %s\n ttl 30\n }\n cache 30\n}\n' $NODE "$KUBECONFIG" >/etc/Corefile
    printf 'svc:53 {\n bind %s\n template ANY ANY {\n rcode NXDOMAIN\n }\n}\n' $NODE >>/etc/Corefile
    daemon coredns -conf /etc/Corefile
    {
        echo "---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
  metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}}"
        for n in $(seq 40); do
            install -dm 700 /mnt/disk$n/lost+found
            echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk$n}, spec: {storageClassName: local, capacity: {storage: 8Gi},
  accessModes: [ReadWriteOnce, ReadWriteMany], local: {path: /mnt/disk$n},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
        done
    } | kubectl create -f - >/dev/null
    kubectl wait --for=condition=ready node/node1 --timeout=5m
}

boot() { run /node.sh nspawn; }
nspawn() {
    mkdir -p /guest /sys/fs/cgroup/guest && tar -C /guest -xf /files/base.tar && echo $$ >/sys/fs/cgroup/guest/cgroup.procs
    echo guest >/guest/etc/hostname && cp /etc/hosts /guest/etc && : >/guest/etc/resolv.conf
    for unit in systemd-{sysctl,binfmt,modules-load,pstore}.service timers.target; do ln -sf /dev/null /guest/etc/systemd/system/$unit; done
    daemon systemd-nspawn --directory=/guest --private-network --register=no --keep-unit --link-journal=no --console=passive \
        --bind-ro=/src --bind-ro=/files/wheels:/wheels --rlimit="NOFILE=1024:$(ulimit -Hn)" --boot
}
guest() { run sh -c 'exec nsenter --all --target "$(pgrep -ox systemd)" env PATH=/usr/local/bin:/usr/sbin:/usr/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels "$@"' sh "$@"; }

"$@"
