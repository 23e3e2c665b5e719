#!/bin/sh
# Stands in for ssh when `cluster.sh deploy` runs in a page's script. The host 10.0.0.N has the member mN.
set -eu
[ "$1" != -n ] || shift
name=m${1##*.}
settings=$SERVERS/$name.env

is_running() {
    ! flock --shared --nonblock "$SERVERS/$name.log" true
}

case $2 in
    chown*) ;;
    cmp*) cmp -s - "$settings" ;;
    *is-active*) is_running ;;
    cat*)
        cat >"$settings"
        case $2 in *restart*) ! is_running || stop "$name" ;; esac
        # shellcheck disable=SC2046
        is_running || env $(cat "$settings") etcdpy --data-dir="$name.etcd"
        case $2 in *--no-block*) ;; *) ready ;; esac
        ;;
    *) echo "ssh: no stand-in for $2" >&2 && exit 255 ;;
esac
