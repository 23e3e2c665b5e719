#!/bin/sh
# Replaces the data of the stopped Compose cluster with its continuous backup (docs/operate/drills.md). Run it in the
# directory of docker-compose.yml, with flags of `etcdpyutl backup restore`:
#
#   sh deploy/compose/restore.sh [--timeline=ID] [--identity=FILE] [--time=TIME] ...
#
# It deletes the volumes only after a trial restore has worked. Then it restores m1, which the other members join.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

# The private keys reach the container on its standard input, so that they are never stored there.
keys=
for argument; do
    shift
    case $argument in
        --identity=*) keys=$(printf '%s\n' "$keys" && cat "${argument#*=}") ;;
        --timeline=* | --time=* | --revision=* | --index=* | --bump-revision=* | --retry-timeout=*)
            set -- "$@" "$argument"
            ;;
        *) fail "cannot use $argument. Write --timeline=ID, --identity=FILE, --time=TIME, --revision=N, --index=N," \
            "--bump-revision=N or --retry-timeout=DURATION" ;;
    esac
done
[ -z "$keys" ] || set -- "$@" --identity=/dev/stdin

# restore DIRECTORY FLAG...
restore() {
    printf '%s\n' "$keys" | docker compose run --rm --no-TTY m1 sh -c '
        peer=$ETCD_INITIAL_ADVERTISE_PEER_URLS
        exec etcdpyutl backup restore "${ETCD_BACKUP_URL:?is not in backup.env}" --name=m1 \
            --initial-cluster="m1=$peer" --initial-advertise-peer-urls="$peer" --data-dir "$@"' restore "$@"
}

running=$(docker compose ps --quiet)
[ -z "$running" ] || fail "the cluster is running, and its clients' next writes would be lost. First: docker compose stop"
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning

restore /tmp/trial "$@" || fail "the trial restore failed, and nothing was deleted"
docker compose down --volumes
restore /var/lib/etcd "$@" || fail "the restore failed. Run this again before you start the members"
echo "Start the cluster: docker compose up --wait"
