# What update.sh and restore.sh share. It sets `members`, because the project may also have an application's services.

fail() {
    echo "$0: $*" >&2
    exit 1
}

# has_quorum MEMBER: asks the member itself. Docker's status can be 15 s old.
has_quorum() {
    docker compose exec -T "$1" bash -c '
        [[ $ETCD_LISTEN_METRICS_URLS =~ http://(127.0.0.1|0.0.0.0):([0-9]+) ]]
        exec 3<>/dev/tcp/127.0.0.1/${BASH_REMATCH[2]:-2379} || exec 3<>/dev/tcp/127.0.0.1/2379 &&
        printf "GET /readyz?rollout&exclude=data_corruption HTTP/1.0\r\n\r\n" >&3 && timeout 4 grep -qx ok <&3
    ' </dev/null >/dev/null 2>&1
}

# run_beside SERVICE ARGUMENT...: runs a further container with the service's volumes and its newest settings.
run_beside() {
    docker compose run --rm --no-deps --no-TTY "$@"
}

# is_gone DIRECTORY: `test -d` also fails for one that is in the closed home of another user.
is_gone() {
    parent=$(dirname "$1")
    [ ! -d "$1" ] && { [ -x "$parent" ] || is_gone "$parent"; }
}

config=$(docker compose config)
members=$(printf '%s\n' "$config" | sed -n 's/^ *ETCDPY_MEMBERS: //p' | head -n 1 | tr , ' ')
[ -n "$members" ] || fail "this project has no members. Run the script in the directory where you run docker compose"
first=${members%% *}

# Inside a clone that another project includes, Compose would create a second, empty cluster.
owner=$(docker ps --all --filter="volume=$PWD/secure/$first" \
    --format='{{.Label "com.docker.compose.project"}} in {{.Label "com.docker.compose.project.working_dir"}}' | head -n 1)
[ -z "$owner" ] || [ -n "$(docker compose ps --all --quiet)" ] ||
    fail "these members belong to the project $owner. Run the script from there, with its path in $PWD"

# Compose names a project after its directory, so two clones in equally named directories use the same volumes.
# A container of `docker run` inherits the project's label from the image, but has no directory.
project=$(printf '%s\n' "$config" | sed -n 's/^name: //p' | tr -d '"')
home=$(docker ps --all --filter="label=com.docker.compose.project=$project" \
    --format='{{.Label "com.docker.compose.project.working_dir"}}' | grep . | head -n 1)
[ -z "$home" ] || [ "$home" -ef . ] || is_gone "$home" ||
    fail "the project $project belongs to $home. Run the script from there, or put another COMPOSE_PROJECT_NAME" \
        "into .env for a second cluster. If you have moved the cluster here, rename that directory"

# This also builds the image of a new release, and creates the directories that the members mount.
issue_certificates() {
    run_beside certificates </dev/null
    docker compose up --no-start --no-deps certificates # `docker compose start` needs this container
}
