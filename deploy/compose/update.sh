#!/bin/sh
# Applies changed settings or a new image to the members of docker-compose.yml, one at a time. A plain
# `docker compose up` would recreate all of them at once. Run it in the directory of that file:
#
#   sh deploy/compose/update.sh [MEMBER...]
#
# It updates a member only while all other voters are healthy. To update a member that is down, name it.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

# inspect MEMBER FORMAT: prints nothing if the member has no container.
inspect() {
    container=$(docker compose ps --all --quiet "$1")
    [ -z "$container" ] || docker inspect --format "$2" "$container"
}

# Docker reports a container as healthy until three checks have failed, so also require that the last check passed.
wait_until_healthy() {
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        state=$(inspect "$1" '{{.State.Status}} {{with .State.Health}}{{.Status}} {{.FailingStreak}}{{end}}')
        case $state in
            "running healthy 0") return 0 ;;
            running*) sleep 2 ;;
            *) return 1 ;;
        esac
    done
    return 1
}

# is_learner MEMBER ASKED: fails unless the member ASKED confirms it. A flag would not show a promotion.
is_learner() {
    docker compose exec -T "$2" etcdctl member list </dev/null 2>/dev/null | grep -q ", started, $1, .*, true$"
}

config=$(docker compose config)
export PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET= # Compose has already printed its warning
members=$(printf '%s\n' "$config" | sed -n 's/^ *ETCD_NAME: //p')
[ -n "$members" ] || fail "no service has ETCD_NAME"

for member in $members; do
    address=$(inspect "$member" '{{range .HostConfig.PortBindings}}{{range .}}{{.HostIp}}{{end}}{{end}}')
    config=$(docker compose config "$member")
    case $address/$config in
        /* | 0.0.0.0/* | */*host_ip:*) ;;
        */*" ports:"*) fail "$member is published on $address only, and would be on all addresses." \
            "Put ETCDPY_PUBLISH_IP=$address into .env, or ETCDPY_PUBLISH_IP=0.0.0.0 to open it" ;;
    esac
done

running=$(docker compose ps --quiet $members)
[ -n "$running" ] || exec docker compose up --wait $members

# With secure.yml. The members are updated without their dependencies, and may need new files from this one.
if docker compose config --services | grep -qx certificates; then
    docker compose run --rm --no-TTY certificates </dev/null
fi

for member in ${*:-$members}; do
    for other in $members; do
        [ "$other" = "$member" ] || wait_until_healthy "$other" || is_learner "$other" "$member" ||
            fail "stopped before $member, because $other is not healthy. Repair it, or update it first: sh $0 $other"
    done
    docker compose up --wait --no-deps "$member"
done
