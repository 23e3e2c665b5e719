# Functions for docs/operate/no-start.md, whose headings quote errors. The page provokes them in order.
mapfile -t QUOTED < <(grep '^### ' "$REPOSITORY/docs/operate/no-start.md" | grep -oP '`\K[^`]+(?=`(, |$))')
ALONE=--initial-cluster=m3=http://10.0.0.3:2380
export ETCD_STRICT_RECONFIG_CHECK=false ETCD_UNSAFE_NO_FSYNC=true

# logs_next NAME: the server logs the next error that the page quotes.
logs_next() {
    echo "waiting for: ${QUOTED[0]}"
    rm -f "$SERVERS/$1.starting"
    eventually logged "$1" "${QUOTED[0]}"
    QUOTED=("${QUOTED[@]:1}")
}

# refused [FLAG...]: m3 logs the next error, and exits.
refused() {
    member 3 "$@"
    logs_next m3
    flock "$SERVERS/m3.log" true
}

# waits [FLAG...]: m3 logs the next error, and keeps running until it is stopped.
waits() {
    member 3 "$@"
    logs_next m3
    stop m3
}

# m3 gets the data that it had when it last served.
restore_m3() {
    rm -r m3.etcd
    cp -a intact.etcd m3.etcd
}

# Values for SERVER. Without its capabilities, root must obey the modes of its own files.
unprivileged() {
    setpriv --bounding-set=-all --inh-caps=-all etcdpy "$@"
}

on_full_disk() {
    unshare --mount sh -c 'mount -t tmpfs -o size=4k none m3.etcd && echo >m3.etcd/fill && etcdpy "$@"' sh "$@"
}
