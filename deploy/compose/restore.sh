#!/bin/sh
# Replaces the data of the stopped Compose cluster with its continuous backup or a snapshot (docs/operate/restore.md).
# Run it in the directory of docker-compose.yml, with flags of `etcdpyutl backup restore` or with the snapshot's file:
#
#   sh deploy/compose/restore.sh [--timeline=ID] [--identity=FILE] [--time=TIME] ...
#   sh deploy/compose/restore.sh --snapshot=FILE [--bump-revision=N] [--skip-hash-check]
#   sh deploy/compose/restore.sh --recover [--choose=SOURCE] [--without=MEMBER|archive] [--snapshot=FILE] ...
#
# With --recover, `etcdpyutl recover` chooses among the members' data and the backups (docs/operate/lost-quorum.md).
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
recovers=
without=
for argument; do
    shift
    case $argument in
        --identity=*) keys=$(printf '%s\n' "$keys" && cat "${argument#*=}") ;;
        --snapshot=?*) snapshot=${argument#*=} ;;
        --without-login) checks_login= ;;
        --recover) recovers=yes ;;
        --without=?*) without="$without ${argument#*=} " ;;
        --choose=* | --allow-missing-log) set -- "$@" "$argument" ;;
        --timeline=* | --time=* | --revision=* | --index=* | --bump-revision=* | --retry-timeout=* | --skip-hash-check)
            set -- "$@" "$argument"
            ;;
        *) fail "cannot use $argument. Write --timeline=ID, --identity=FILE, --time=TIME, --revision=N, --index=N," \
            "--bump-revision=N, --retry-timeout=DURATION, --snapshot=FILE, --skip-hash-check, --without-login," \
            "or --recover with --choose=SOURCE, --without=MEMBER, --without=archive or --allow-missing-log" ;;
    esac
done
[ -z "$without" ] || [ -n "$recovers" ] || fail "--without needs --recover"
[ -z "$keys" ] || [ -z "$snapshot" ] || fail "--identity and --snapshot cannot be combined"
[ -z "$keys" ] || set -- "$@" --identity=/dev/stdin

# The private keys or the snapshot reach the container on its standard input, so that they are never stored there.
print_input() {
    if [ -n "$snapshot" ]; then cat -- "$snapshot"; else printf '%s\n' "$keys"; fi
}

# in_volume MEMBER COMMANDS
in_volume() {
    docker compose run --rm --no-deps --no-TTY --workdir=/var/lib/etcd "$1" sh -ec "$2" </dev/null
}

# volume_of MEMBER: prints the engine's name of its volume, or its directory on this machine.
volume_of() {
    printf '%s\n' "$config" | awk -v member="$1" '
        /^[^ ]/ { section = $1 }
        /^  [^ ]/ { item = $1 }
        $1 == "ETCD_NAME:" { name = $2 }
        $1 == "source:" { sub(/^ *source: /, ""); source = $0 }
        $1 == "target:" && $2 == "/var/lib/etcd" && name == member && key == "" { key = found = source }
        $1 == "name:" && section == "volumes:" && item == key ":" { found = $2 }
        END { print found }'
}

running=$(docker compose ps --quiet)
[ -z "$running" ] || fail "the cluster is running, and its clients' next writes would be lost. First: docker compose stop"
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning
config=$(docker compose config)
members=$(printf '%s\n' "$config" | sed -n 's/^ *ETCD_NAME: //p')

# The container of m1 gets the volume of each member that has data, read-only. There is one mount on each line.
mounts=
if [ -n "$recovers" ]; then
    # If an earlier run has stopped halfway, it has renamed the data of some members.
    names=$(in_volume m1 'echo member; test ! -e member.restored || echo member.before')
    for member in $members; do
        case $without in *" $member "*) continue ;; esac
        data=$(in_volume "$member" "for name in $(echo $names); do
            if [ -e \$name/wal ] || [ -e \$name/snap/db ]; then echo \$name; break; fi
        done")
        [ -n "$data" ] || { echo "$member has no data"; continue; }
        volume=$(volume_of "$member")
        [ -n "$volume" ] || fail "$member has no volume at /var/lib/etcd, and nothing was deleted"
        mounts=$(printf '%s\n' "$mounts" "--volume=$volume:/mnt/$member:ro")
        set -- "$@" "/mnt/$member/$data"
    done
fi

IFS='
'
failed="the trial restore failed, and nothing was deleted${recovers:+. To choose a source, add its --choose to this script}"
print_input | docker compose run --rm --no-TTY --workdir=/var/lib/etcd --env "CHECKS_LOGIN=$checks_login" $mounts \
    --env "IS_SNAPSHOT=${snapshot:+yes}" --env "RECOVERS=$recovers" --env "WITHOUT=$without" m1 sh -ec '
    peer=$ETCD_INITIAL_ADVERTISE_PEER_URLS
    rm -rf member.trial
    trap "rm -rf member.trial" EXIT
    if [ -n "$RECOVERS" ]; then
        case $WITHOUT in *" archive "*) ETCD_BACKUP_URL= ;; esac
        case ${ETCD_BACKUP_URL:-none} in
            none) ;;
            /*) set -- "$@" "file://$ETCD_BACKUP_URL" ;;
            *) set -- "$@" "$ETCD_BACKUP_URL" ;;
        esac
        set -- recover --timeline=latest "$@" ${IS_SNAPSHOT:+/dev/stdin}
    elif [ -n "$IS_SNAPSHOT" ]; then
        set -- snapshot restore /dev/stdin --bump-revision=1000000000 --mark-compacted "$@"
    else
        set -- backup restore "${ETCD_BACKUP_URL:?is not in backup.env}" "$@"
    fi
    etcdpyutl "$@" --name=m1 --initial-cluster="m1=$peer" --initial-advertise-peer-urls="$peer" --data-dir=member.trial
    from_dotenv=${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD_FILE:-}${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD:-}
    if [ -n "$CHECKS_LOGIN" ] && [ -n "${ETCD_ROOT_PASSWORD_FILE:-}${ETCD_ROOT_PASSWORD:-}$from_dotenv" ]; then
        /opt/etcdpy/bin/python -m etcdpy.commands.container_login_check member.trial/member/snap/db
    fi
    mkdir -p member.restored
    rm -rf member.restored/*
    mv member.trial/member/* member.restored
    sync member.restored .' restore "$@" || fail "$failed"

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
[ -z "$recovers" ] || echo "This script has moved the data, and the members join by themselves."
echo "Each volume keeps its old data as member.before. Start the cluster: docker compose up --wait"
