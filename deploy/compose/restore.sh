#!/bin/sh
# Replaces the data of the stopped Compose cluster (deploy/compose/README.md). Run it in the directory of
# docker-compose.yml. It takes the continuous backup, a snapshot, or the best of all volumes and backups:
#
#   sh deploy/compose/restore.sh [--timeline=ID] [--identity=FILE] [--time=TIME] ...
#   sh deploy/compose/restore.sh --snapshot=FILE [--bump-revision=N] [--skip-hash-check] [--without=archive]
#   sh deploy/compose/restore.sh --recover [--choose=MEMBER] [--without=MEMBER|archive] [--snapshot=FILE] ...
#   sh deploy/compose/restore.sh --go-back[=CLUSTER-ID]
#
# It only mounts all volumes in one container. There, `etcdpyutl recover` decides about the data, and moves it.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

mode=archive
[ "$*" != --go-back ] || set -- --go-back=previous
case $#:$* in 1:--go-back=?*) mode=back ;; *[:\ ]--go-back*) fail "--go-back takes no other argument" ;; esac

keys=
snapshot=
checks_login=yes
without=
resume="sh $0"
for argument; do
    shift
    case $argument in *[!A-Za-z0-9=/._:+-]*) resume="$resume '$argument'" ;; *) resume="$resume $argument" ;; esac
    case $argument in
        --identity=*) keys=$(printf '%s\n' "$keys" && cat "${argument#*=}") ;;
        --snapshot=?*) snapshot=${argument#*=} ;;
        --without-login) checks_login= ;;
        --recover) mode=recover ;;
        --without=?*) without="$without ${argument#*=} " ;;
        --go-back=?* | --choose=* | --allow-missing-log | --skip-hash-check | --timeline=*) set -- "$@" "$argument" ;;
        --new-disk | --time=* | --revision=* | --index=* | --bump-revision=* | --retry-timeout=*) set -- "$@" "$argument" ;;
        *) fail "cannot use $argument. The first lines of this script show its arguments" ;;
    esac
done
trap 'fail "interrupted, and nothing is lost. Stop all members, and run: $resume"' HUP INT TERM
[ -z "$snapshot" ] || [ $mode = recover ] || mode=snapshot
[ -z "$without" ] || [ $mode != archive ] || fail "--without needs --recover or --snapshot"
[ -z "$snapshot" ] || [ -r "$snapshot" ] || fail "cannot read $snapshot, and nothing was deleted"
[ -z "$keys" ] || set -- "$@" --identity=/dev/fd/3
[ -z "$snapshot" ] || set -- "$@" /dev/stdin

running=$(docker compose ps --quiet)
[ -z "$running" ] || fail "the cluster is running, and its clients' next writes would be lost. First: docker compose stop"
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning

# This prints a flag of `run` on each line, which mounts a member's volume at /mnt/MEMBER.
mounts=$(docker compose config --format=json | docker compose run --rm --no-deps --no-TTY m1 /opt/etcdpy/bin/python -c '
import json, sys
project = json.load(sys.stdin)
for name, service in project["services"].items():
    if "ETCD_NAME" in service.get("environment", {}):
        sources = [mount.get("source") for mount in service.get("volumes", []) if mount["target"] == "/var/lib/etcd"]
        if not any(sources):
            sys.exit(f"{name} has no volume at /var/lib/etcd, and nothing was deleted")
        volume = project.get("volumes", {}).get(sources[0], {}).get("name", sources[0])
        print(f"--volume={volume}:/mnt/{name}")')
members=$(printf '%s\n' "$mounts" | sed 's|.*/||')
for member in $members; do
    # Only a member's own container gives a lost volume Compose's labels and the right owner.
    docker compose run --rm --no-deps --no-TTY "$member" true </dev/null
done

# The private keys must never be stored in the container. So they are the first line of its standard input, with form
# feeds for their line breaks. The snapshot follows.
print_input() {
    printf '%s' "$keys" | tr '\n' '\f'
    echo
    [ -z "$snapshot" ] || cat -- "$snapshot"
}

advice="If it has listed choices, run one of them. To accept data whose authentication was disabled, add --without-login."
[ $mode != recover ] || advice="$advice If the private key is lost, --choose a volume."
[ $mode = archive ] || advice="$advice If the archive is lost, pass --without=archive."
[ $mode != back ] || advice=
IFS='
'
print_input | docker compose run --rm --no-TTY $mounts --env "MODE=$mode" --env "MEMBERS=$members" \
    --env "WITHOUT=$without" --env "CHECKS_LOGIN=$checks_login" --env "SCRIPT=sh $0" m1 sh -ec '
    IFS= read -r keys
    cd /mnt/ # so that the report names each volume by its member
    for member in $MEMBERS; do
        set -- "$@" "--other-member=$member"
        data=$member/member
        case $WITHOUT in *" $member "*) continue ;; esac
        if [ $MODE = recover ] && { [ -e "$data/wal" ] || [ -e "$data/snap/db" ]; }; then set -- "$@" "$member"; fi
        # After the restore of a snapshot, the archive does not show which timeline is in use. This source does.
        if [ $MODE = archive ] && [ -e "$data/wal/origin" ] && [ -s "$data/snap/db" ]; then set -- "$@" "$member"; fi
    done

    archive=${ETCD_BACKUP_URL:-none}
    case $archive in /*) archive=file://$archive ;; esac
    if [ "$archive" != none ] && [ "${WITHOUT#* archive }" != "$WITHOUT" ]; then
        echo "Warning: the archive is left out. Writes that only it has will be missing, and its revisions may be reused" >&2
    elif [ "$archive" != none ] && [ $MODE != back ]; then
        set -- "$@" "$archive"
    fi
    case $MODE in
        archive) set -- "$@" "--choose=$archive" && : "${ETCD_BACKUP_URL:?is not in backup.env}" ;;
        snapshot) set -- "$@" --choose=/dev/stdin ;;
    esac
    if [ -n "$CHECKS_LOGIN" ] && [ -n "${ETCD_ROOT_PASSWORD_FILE:-}${ETCD_ROOT_PASSWORD:-}" ]; then
        set -- "$@" --require-auth
    fi

    # The names of stopped containers can resolve to other hosts. The locks of the volumes show who runs.
    exec 4<&0
    printf "%s\n" "$keys" | tr "\f" "\n" | etcdpyutl recover "$@" --data-dir=m1 --in-place --skip-peer-check \
        "--script=$SCRIPT" --name=m1 --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS" 3<&0 <&4
' restore "$@" "--resume-command=$resume" || fail "it has failed, and nothing was deleted. $advice"
case $mode in
    back) echo "If it has a quorum, start the cluster: docker compose up --wait" ;;
    *) echo "Each volume keeps its old data, for --go-back. Start the cluster: docker compose up --wait" ;;
esac
