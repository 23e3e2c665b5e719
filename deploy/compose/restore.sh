#!/bin/sh
# Replaces the data of the stopped Compose cluster (deploy/compose/README.md). Run it in the directory of
# docker-compose.yml. It takes the continuous backup, a snapshot, or the best of all volumes and backups:
#
#   sh deploy/compose/restore.sh [--timeline=ID] [--identity=FILE] [--time=TIME] ...
#   sh deploy/compose/restore.sh --snapshot=FILE [--bump-revision=N] [--skip-hash-check] [--without=archive]
#   sh deploy/compose/restore.sh --recover [--choose=SOURCE] [--without=MEMBER|archive] [--snapshot=FILE] ...
#
# `etcdpyutl recover --in-place` exchanges the data of one member as soon as it is built. But the login has to be
# checked first, and the other members must lose their data before m1 gets the new. So the command works in a trial
# directory. Then this script renames each `member` to `member.before`, and an earlier one to `member.before.N`.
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
[ -z "$without" ] || [ -n "$recovers$snapshot" ] || fail "--without needs --recover or --snapshot"
[ -z "$keys" ] || set -- "$@" --identity=/dev/fd/3

# The private keys must never be stored in the container. So they are the first line of its standard input, with form
# feeds for their line breaks. The snapshot follows.
print_input() {
    printf '%s' "$keys" | tr '\n' '\f'
    echo
    [ -z "$snapshot" ] || cat -- "$snapshot"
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

stop_first="the cluster is running, and its clients' next writes would be lost. First: docker compose stop"
running=$(docker compose ps --quiet)
[ -z "$running" ] || fail "$stop_first"
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning
config=$(docker compose config)
members=$(printf '%s\n' "$config" | sed -n 's/^ *ETCD_NAME: //p')

# The container of m1 gets the volume of each member that has data, read-only. Both lists have one item on a line.
mounts=
replaced=
# If an earlier run has stopped halfway, it has renamed the data of some members.
renamed=$(in_volume m1 'test ! -e member.restored || echo member.before')
for member in $members; do
    copies=$(in_volume "$member" 'for name in member member.before*; do
        if [ -e "$name/wal" ] || [ -e "$name/snap/db" ]; then echo "$name"; fi
    done')
    [ -n "$copies" ] || { echo "$member has no data"; continue; }
    volume=$(volume_of "$member")
    [ -n "$volume" ] || fail "$member has no volume at /var/lib/etcd, and nothing was deleted"
    mounts=$(printf '%s\n' "$mounts" "--volume=$volume:/mnt/$member:ro")
    needs_source=$recovers
    case $without in *" $member "*) needs_source= ;; esac
    for name in $copies; do
        if [ -n "$needs_source" ] && { [ "$name" = member ] || [ "$name" = "$renamed" ]; }; then
            set -- "$@" "/mnt/$member/$name"
            needs_source=
        else
            replaced=$(printf '%s\n' "$replaced" "/mnt/$member/$name")
        fi
    done
done

IFS='
'
marker=recovery-in-progress.building
unfinished="stopped halfway. Run this again before you start the members"
state="nothing was deleted"
has_marker=$(in_volume m1 "test ! -e $marker || echo yes")
[ -z "$renamed$has_marker" ] || state="an earlier run $unfinished"
[ -z "$snapshot" ] || [ -r "$snapshot" ] || fail "cannot read $snapshot, and $state"
choice="If you have to choose, give this script --choose or --timeline"
lost_archive="If the archive is lost, pass --without=archive, and a --bump-revision above every revision"
lost_archive="$lost_archive that clients have seen, such as 10000000000"
advice=$choice
[ -z "$snapshot" ] || advice=$lost_archive
[ -z "$recovers" ] || advice="$choice. If the private key is lost, --choose a volume. $lost_archive"
failed="the trial restore failed, and $state. $advice"
print_input | docker compose run --rm --no-TTY --workdir=/var/lib/etcd $mounts \
    --env "CHECKS_LOGIN=$checks_login" --env "IS_SNAPSHOT=${snapshot:+yes}" --env "RECOVERS=$recovers" \
    --env "REPLACED=$replaced" --env "WITHOUT=$without" m1 sh -ec '
    IFS= read -r keys
    exec 4<&0
    archive=${ETCD_BACKUP_URL:-none}
    case $archive in /*) archive=file://$archive ;; esac
    if [ "$archive" != none ] && [ "${WITHOUT#* archive }" != "$WITHOUT" ]; then
        echo "Warning: the archive is left out. Writes that only it has will be missing, and its revisions may be reused" >&2
        archive=none
    fi
    takes_archive=
    if [ -n "$RECOVERS" ]; then
        [ "$archive" = none ] || set -- "$@" "$archive"
    elif [ -z "$IS_SNAPSHOT" ]; then
        : "${ETCD_BACKUP_URL:?is not in backup.env}"
        set -- "$@" "$archive" "--choose=$archive"
        takes_archive=yes
    elif [ "$archive" != none ]; then
        # If the volumes are lost, only the archive shows which revisions clients have seen.
        if etcdpyutl recover "$archive" --dry-run --retry-timeout=10s </dev/null 2>&1 | grep "there is no archive" >/dev/null; then
            echo "Warning: $archive is empty. If clients may have seen a higher revision than the new one," \
                "run this again with a larger --bump-revision" >&2
        else
            set -- "$@" "$archive" --choose=/dev/stdin
        fi
    fi

    rm -rf member.trial
    trap "rm -rf member.trial" EXIT
    mkdir member.trial
    for data in $REPLACED; do
        if [ -n "$takes_archive" ] && [ "${data##*/}" = member ] && [ -e "$data/wal/origin" ] && [ -s "$data/snap/db" ]; then
            # After the restore of a snapshot, the archive does not show which timeline is in use. This source does.
            set -- "$@" "$data"
        else
            # `--in-place` begins above the revisions of each `member.before*`, and fences its members.
            ln -s "$data" "member.trial/member.before$(echo "$data" | tr / -)"
        fi
    done

    # The names of stopped containers can resolve to other hosts. The printed next steps do not apply to Compose.
    printf "%s\n" "$keys" | tr "\f" "\n" | {
        etcdpyutl recover "$@" ${IS_SNAPSHOT:+/dev/stdin} --data-dir=member.trial --in-place --skip-peer-check \
            --name=m1 --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS" && touch member.trial/built
    } 3<&0 <&4 | sed "/^Next steps:/,\$d"
    test -e member.trial/built
    from_dotenv=${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD_FILE:-}${ETCDPY_DOTENV_ETCD_ROOT_PASSWORD:-}
    if [ -n "$CHECKS_LOGIN" ] && [ -n "${ETCD_ROOT_PASSWORD_FILE:-}${ETCD_ROOT_PASSWORD:-}$from_dotenv" ]; then
        /opt/etcdpy/bin/python -m etcdpy.commands.container_login_check member.trial/member/snap/db
    fi
    mkdir -p member.restored
    rm -rf member.restored/*
    mv member.trial/member/* member.restored
    sync member.restored .' restore "$@" || fail "$failed"

# A member may have started during the trial. Other services may run now, because the trial starts those that m1 needs.
running=$(docker compose ps --quiet $members)
if [ -n "$running" ]; then
    [ -n "$renamed" ] || in_volume m1 'rm -r member.restored'
    fail "$stop_first"
fi

# m1 gets the restored data last, so that an interrupted run cannot leave two clusters. Just before that, all members
# are empty, and would bootstrap a cluster. They cannot do so without m1, which does not start while it has the marker.
in_volume m1 "touch $marker; sync ." || fail "$unfinished"
for member in $members; do
    in_volume "$member" 'test -e member || exit 0
        number=1
        while [ -e member.before.$number ]; do number=$((number + 1)); done
        test ! -e member.before || mv member.before member.before.$number
        mv member member.before
        sync .' || fail "$unfinished"
done
in_volume m1 "mv member.restored member; sync .; rm $marker; sync ." || fail "$unfinished"
echo "Each volume keeps its old data as member.before. Start the cluster: docker compose up --wait"
