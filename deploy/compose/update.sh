#!/bin/sh
# Applies a changed `.env` or a new release to the members, one at a time, also during an alarm. A plain
# `docker compose up` would recreate all of them at once. Run it where you run `docker compose`:
#
#   sh deploy/compose/update.sh [MEMBER...]
#
# It first starts the members that are down, and stops a working one only while all other voters work.
# It also converts a plain cluster of 0.9.0. After an interruption, run it again.
set -eu
. "$(dirname "$0")/members.sh"

convert="/opt/etcdpy/bin/python -m etcdpy.commands.container_convert"

# works MEMBER: allows a running member some seconds for an election.
works() {
    for _ in 1 2 3 4 5; do
        has_quorum "$1" && return 0
        [ -n "$(docker compose ps --quiet --status=running "$1")" ] || return 1
        sleep 2
    done
    return 1
}

# is_learner MEMBER ASKED: fails unless the member ASKED confirms it. A flag would not show a promotion.
is_learner() {
    docker compose exec -T "$2" etcdctl member list </dev/null 2>/dev/null | grep -q ", started, $1, .*, true$"
}

require_others() {
    for other in $members; do
        [ "$other" = "$1" ] || works "$other" || is_learner "$other" "$1" ||
            fail "stopped before $1, because $other does not work. For the cause, run: docker compose logs $other"
    done
}

# start MEMBER [FLAG]
start() {
    docker compose up --wait --no-deps "$@" ||
        fail "stopped, because $1 does not work. For the cause, run: docker compose logs $1"
}

issue_certificates
down=
for member in ${*:-$members}; do
    run_beside "$member" --check-config </dev/null || fail "$member cannot use these settings. No member was changed"
    works "$member" || down="$down $member"
done
# They start together, because each may need another for a quorum. Only a learner may stay down.
[ -z "$down" ] || docker compose up --wait --no-deps $down || true

for member in ${*:-$members}; do
    require_others "$member"
    start "$member"
done

# A plain cluster of 0.9.0 has no peer TLS. A member can switch to it once all others have their certificates.
[ $# -eq 0 ] || exit 0
for member in $members; do
    has_quorum "$member" || continue # a learner that is down
    step=$(docker compose exec -T "$member" $convert next-step </dev/null)
    [ "$step" = store-peer-url ] || continue
    require_others "$member"
    docker compose exec -T "$member" $convert store-peer-url </dev/null
    start "$member" --force-recreate
done
