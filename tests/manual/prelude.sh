# The start of each page's script: functions for its `<!-- test: ... -->` comments.
set -euo pipefail

# member N [FLAG...]: starts mN of the cluster m1, m2, m3 at 10.0.0.N, with its data in mN.etcd.
# SERVER=etcd makes it a member of etcd.
member() {
    "${SERVER:-etcdpy}" --name="m$1" \
        --listen-client-urls="http://10.0.0.$1:2379" --advertise-client-urls="http://10.0.0.$1:2379" \
        --listen-peer-urls="http://10.0.0.$1:2380" --initial-advertise-peer-urls="http://10.0.0.$1:2380" \
        --initial-cluster=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380 "${@:2}"
}

# three_members [FLAG...]
three_members() {
    member 1 "$@"
    member 2 "$@"
    member 3 "$@"
}

# production_example: starts the cluster of production.md, with the voters that members.txt lists.
# All hosts share this directory, so scp has nothing to do.
production_example() {
    export CLONE=$REPOSITORY CONF=$PWD PROMETHEUS=$PWD/prometheus
    ARCHIVE=file://$(mktemp -d "$PWD/archive.XXXX")
    ln -sf "$REPOSITORY/tests/manual/ssh.sh" "$SERVERS/../bin/ssh"
    ln -sf "$(type -P true)" "$SERVERS/../bin/scp"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca-key.pem -out ca.pem
    printf 'ETCD_BACKUP_URL=%s\nETCD_BCRYPT_COST=4\n' "$ARCHIVE" >shared.env # quick logins
    sed -i.all '/ replica$/d' members.txt
    local command
    for command in 'certificate admin' configure deploy; do
        sh "$CLONE/deploy/systemd/cluster.sh" $command
    done
    . ./admin.sh
    rm admin.sh # the page must write the one that it uses
    mv members.txt.all members.txt
}

# start NAME...: starts members of the production example.
start() {
    local name
    for name; do
        env $(cat "$SERVERS/$name.env") etcdpy --data-dir="$name.etcd"
    done
}

# on NAME: the next commands run on this host of the production example.
on() {
    . "./$1.sh"
    DATA=$1.etcd
}

# signal SIGNAL NAME...
signal() {
    local name
    for name in "${@:2}"; do
        kill "-$1" "$(cat "$SERVERS/$name.pid")"
        [ "$1" != KILL ] || flock "$SERVERS/$name.log" true
    done
}

# lose_a_put KEY VALUE N...: writes a key that each mN has in its log, but not in its database.
lose_a_put() {
    local n
    for n in "${@:3}"; do
        stop "m$n"
        cp "m$n.etcd/member/snap/db" "m$n.etcd/older"
        member "$n"
    done
    eventually etcdpyctl --endpoints="http://10.0.0.$n:2379" put "$1" "$2"
    for n in "${@:3}"; do
        eventually etcdpyctl --endpoints="http://10.0.0.$n:2379" get "$1"
    done
    stop $(printf 'm%s ' "${@:3}")
    for n in "${@:3}"; do
        python "$REPOSITORY/tests/manual/rewind.py" "m$n.etcd/member/snap/db" "m$n.etcd/older"
        member "$n"
    done
}

# application start [ENDPOINTS] | write | check | stop: a client with a view, a watch, a lease and a lock.
# application load | verify | kept: start to write steadily; stop, and check writes and events; check the writes again.
application() {
    case $1 in
        start)
            ready
            coproc APPLICATION { exec python "$REPOSITORY/tests/manual/application.py" "${2:-http://10.0.0.1:2379}"; }
            application write
            ;;
        stop) kill "$APPLICATION_PID" && { wait || true; } ;;
        *)
            echo "$1" >&"${APPLICATION[1]}"
            read -r <&"${APPLICATION[0]}"
            ;;
    esac
}

# logged NAME TEXT: the server has logged this text since its last start.
logged() {
    grep -qF -- "$2" "$SERVERS/$1.log"
}

# printed TEXT: the last block has printed this text.
printed() {
    grep -qF -- "$1" "$OUTPUT.last"
}

# finds_only CODE...: the last block has run doctor, which has no other findings than these.
finds_only() {
    grep -qE '^(HEALTHY|WARNING):' "$OUTPUT.last" &&
        ! grep -oP '^(WARNING|FAILING) \K[a-z-]+(?=:)' "$OUTPUT.last" | grep -qvxF "$(printf '%s\n' "$@")"
}

# finds_only_open_ports: the same for a cluster without TLS.
finds_only_open_ports() {
    finds_only open-client-port open-peer-port
}

# exits_with CODE COMMAND...
exits_with() {
    attempt "${@:2}"
    [ "$status" -eq "$1" ]
}

# eventually COMMAND...: repeats a command until it succeeds, for a minute at most.
eventually() {
    local end=$((SECONDS + 60))
    while true; do
        attempt "$@"
        [ "$status" -ne 0 ] || return 0
        [ "$SECONDS" -lt "$end" ] || return 1
        sleep 0.2
    done
}

# note_files and created_none_of ,NAME,NAME, surround each test comment. The reader would lack a file that it creates.
note_files() {
    noted_files=$(printf '/%s/' *)
    export IN_TEST_COMMENT=yes
}

created_none_of() {
    local name
    unset IN_TEST_COMMENT
    for name in *; do
        if [[ $1 == *",$name,"* && $noted_files != *"/$name/"* ]]; then
            echo "only a test comment provides $name: show the reader how to create it"
            exit 1
        fi
    done
}

# Not part of a condition, because `set -e` has no effect there.
attempt() {
    local output=$OUTPUT.$BASHPID # attempts can be nested
    set +e
    (set -e; "$@") >"$output" 2>&1
    status=$?
    set -e
    mv "$output" "$OUTPUT"
    show_output
}

show_output() {
    cat "$OUTPUT"
    mv "$OUTPUT" "$OUTPUT.last"
}

# printed_as_shown: the last block has printed the text that `<!-- file: shown -->` has saved. Numbers and ids
# may differ, and `...` stands for any text.
printed_as_shown() {
    local piece text
    text=$(without_numbers <"$OUTPUT.last")
    while read -r piece; do
        [[ $text == *"$(without_numbers <<<"$piece")"* ]] || { echo "not printed: $piece"; return 1; }
    done < <(sed 's/\.\.\./\n/g' shown)
}

without_numbers() {
    tr -s ' \n' ' ' | sed -E 's/[0-9a-f]*[0-9][0-9a-f]*/N/g; s/ $//'
}
