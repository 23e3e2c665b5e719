#!/bin/sh
# Replaces the data of the stopped Compose cluster with its continuous backup or a snapshot (docs/operate/restore.md).
# Run it in the directory of docker-compose.yml, with flags of `etcdpyutl backup restore` or with the snapshot's file:
#
#   sh deploy/compose/restore.sh [--timeline=ID] [--identity=FILE] [--time=TIME] ...
#   sh deploy/compose/restore.sh --snapshot=FILE [--bump-revision=N] [--skip-hash-check]
#
# It restores beside the data of m1. Only when that has worked does it rename each member's directory `member` to
# `member.before`, and an earlier one of that name to `member.before.N`. The other members then join m1.
# No volume is deleted: one may hold the archive, or the data of another service.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

keys=
snapshot=
checks_login=yes
for argument; do
    shift
    case $argument in
        --identity=*) keys=$(printf '%s\n' "$keys" && cat "${argument#*=}") ;;
        --snapshot=?*) snapshot=${argument#*=} ;;
        --without-login) checks_login= ;;
        --timeline=* | --time=* | --revision=* | --index=* | --bump-revision=* | --retry-timeout=* | --skip-hash-check)
            set -- "$@" "$argument"
            ;;
        *) fail "cannot use $argument. Write --timeline=ID, --identity=FILE, --time=TIME, --revision=N, --index=N," \
            "--bump-revision=N, --retry-timeout=DURATION, --snapshot=FILE, --skip-hash-check or --without-login" ;;
    esac
done
[ -z "$keys" ] || set -- "$@" --identity=/dev/stdin

# The private keys or the snapshot reach the container on its standard input, so that they are never stored there.
print_input() {
    if [ -n "$snapshot" ]; then cat -- "$snapshot"; else printf '%s\n' "$keys"; fi
}

# in_volume MEMBER COMMANDS
in_volume() {
    docker compose run --rm --no-deps --no-TTY --workdir=/var/lib/etcd "$1" sh -ec "$2" </dev/null
}

running=$(docker compose ps --quiet)
[ -z "$running" ] || fail "the cluster is running, and its clients' next writes would be lost. First: docker compose stop"
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning
config=$(docker compose config)
members=$(printf '%s\n' "$config" | sed -n 's/^ *ETCD_NAME: //p')

print_input | docker compose run --rm --no-TTY --workdir=/var/lib/etcd --env "CHECKS_LOGIN=$checks_login" \
    --env "IS_SNAPSHOT=${snapshot:+yes}" m1 sh -ec '
    peer=$ETCD_INITIAL_ADVERTISE_PEER_URLS
    rm -rf member.restored member.trial
    trap "rm -rf member.trial" EXIT
    if [ -n "$IS_SNAPSHOT" ]; then
        set -- snapshot restore /dev/stdin --bump-revision=1000000000 --mark-compacted "$@"
    else
        set -- backup restore "${ETCD_BACKUP_URL:?is not in backup.env}" "$@"
    fi
    etcdpyutl "$@" --name=m1 --initial-cluster="m1=$peer" --initial-advertise-peer-urls="$peer" --data-dir=member.trial
    from_dotenv=${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD_FILE:-}${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD:-}
    if [ -n "$CHECKS_LOGIN" ] && [ -n "${ETCD_ROOT_PASSWORD_FILE:-}${ETCD_ROOT_PASSWORD:-}$from_dotenv" ]; then
        /opt/etcdpy/bin/python -m etcdpy.commands.container_login_check member.trial/member/snap/db
    fi
    mv member.trial/member member.restored' restore "$@" || fail "the trial restore failed, and nothing was deleted"

# m1 gets the restored data last, so that an interrupted run cannot leave two clusters.
unfinished="stopped halfway. Run this again before you start the members"
for member in $members; do
    in_volume "$member" 'test -e member || exit 0
        number=1
        while [ -e member.before.$number ]; do number=$((number + 1)); done
        test ! -e member.before || mv member.before member.before.$number
        mv member member.before
        sync .' || fail "$unfinished"
done
in_volume m1 'mv member.restored member; sync .' || fail "$unfinished"
echo "Each volume keeps its old data as member.before. Start the cluster: docker compose up --wait"
