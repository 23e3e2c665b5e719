# Defines the variables and commands of README.md in root's shell on a control-plane node:
#
#   IMAGE=etcdpy's image
#   . deploy/kubeadm/tools.sh
#
# If IMAGE is empty, the installed etcdpyctl and etcdpyutl are used.

MANIFESTS=/etc/kubernetes/manifests
STOPPED=/etc/kubernetes/stopped
PKI=/etc/kubernetes/pki/etcd
export KUBECONFIG=/etc/kubernetes/admin.conf

# Runs etcdctl in this node's member, which may be etcd or etcdpy.
members() {
    kubectl -n kube-system exec "etcd-$HOSTNAME" -- \
        etcdctl --cacert=$PKI/ca.crt --cert=$PKI/peer.crt --key=$PKI/peer.key "$@"
}

# Runs a program of the image. ENV_FILE may name a file with the credentials of an object store.
in_image() {
    local options='' directory
    for directory in $PKI /var/lib/etcd /mnt/etcd-backup; do
        if test -d $directory; then
            options="$options --mount=type=bind,src=$directory,dst=$directory,options=rbind:rw"
        fi
    done
    if test -t 0 && test -t 1; then options="$options --tty"; fi
    ctr -n k8s.io run --rm --net-host $options ${ENV_FILE:+"--env-file=$ENV_FILE"} \
        --mount="type=bind,src=$PWD,dst=/work,options=rbind:rw" --cwd=/work \
        --env=ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 --env=ETCDCTL_CACERT=$PKI/ca.crt \
        --env=ETCDCTL_CERT=$PKI/peer.crt --env=ETCDCTL_KEY=$PKI/peer.key "$IMAGE" "tool-$RANDOM" "$@"
}

mkdir -p $STOPPED || return
if test -z "${IMAGE:-}"; then
    export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
    export ETCDCTL_CACERT=$PKI/ca.crt ETCDCTL_CERT=$PKI/peer.crt ETCDCTL_KEY=$PKI/peer.key
else
    etcdpyctl() { in_image etcdpyctl "$@"; }
    etcdpyutl() { in_image etcdpyutl "$@"; }
    ctr -n k8s.io images list -q | grep -qxF "$IMAGE" || ctr -n k8s.io images pull "$IMAGE"
fi
