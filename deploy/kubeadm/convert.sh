#!/bin/sh
# Stops this node's member, converts its data, and starts it with the other image (README.md):
#
#   sh deploy/kubeadm/convert.sh import ETCDPY-IMAGE
#   sh deploy/kubeadm/convert.sh export ETCDPY-IMAGE ETCD-IMAGE --target-version=3.6
#
# If the data cannot be converted, the member starts again unchanged. After any other failure, run it again.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

if [ "${1:-}" = import ] && [ -n "${2:-}" ]; then
    direction=import tools=$2 image=$2
    shift 2
elif [ "${1:-}" = export ] && [ -n "${2:-}" ] && [ -n "${3:-}" ]; then
    direction=export tools=$2 image=$3
    shift 3
else
    fail "an argument is missing or empty. The first lines of this script show its arguments"
fi

data=/var/lib/etcd
work=$data/unfinished-$direction
manifest=/etc/kubernetes/manifests/etcd.yaml
stopped=/etc/kubernetes/etcd.yaml.stopped

for path in $data/member $data/member/snap $data/member/wal; do
    if [ -L $path ] || mountpoint -q $path; then fail "$path is a link or a mount point"; fi
done
# An interrupted conversion may have moved the data aside, and a member without data starts an empty cluster.
for other in import export; do
    [ $other = $direction ] || [ ! -d $data/unfinished-$other/old ] || fail "an $other is unfinished. Run it again first"
done
for needed in "$tools" "$image"; do
    ctr -n k8s.io images list -q | grep -qxF "$needed" || ctr -n k8s.io images pull "$needed"
done

trap '[ ! -e $stopped ] || echo "$0: the member is stopped. Run this again, and do not move its manifest back" >&2' EXIT
[ ! -e $manifest ] || mv -f $manifest $stopped
[ -f $stopped ] || fail "this node has no $manifest"
sync

# Once $work/old exists, the conversion is complete, and only the moves are left.
if [ ! -d $work/old ]; then
    if ! {
        rm -rf $work/member &&
            ctr -n k8s.io run --rm --mount type=bind,src=$data,dst=$data,options=rbind:rw "$tools" convert-$$ \
                etcdutl $direction "$@" --timeout=60s --from=$data --data-dir=$work &&
            [ -d $work/member ]
    }; then
        mv $stopped $manifest
        fail "the data was not converted, and the member starts again unchanged"
    fi
    mv $data/member $work/old
fi
[ ! -d $work/member ] || mv -T $work/member $data/member

sed -i -E -e "s|image: .*|image: $image|" -e '/- --(compact-on-quota|join)/d' $stopped
[ $direction = export ] || sed -i 's/^\( *- \)etcd$/&\n\1--compact-on-quota=true/' $stopped
sync
mv $stopped $manifest
mv $work "$data/before-$direction-$(date +%Y%m%d-%H%M%S)"
echo converted
