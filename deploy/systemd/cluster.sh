#!/bin/sh
# Configures and starts the members of docs/operate/production.md. Run it in the directory that has the CA.
#
#   cluster.sh certificate NAME [ADDRESS...]  Issue NAME.pem for a year: a client's, or with addresses a member's.
#   cluster.sh configure                      Write the files of all members from members.txt and shared.env.
#   cluster.sh deploy [NAME...]               Copy them to the hosts, and start or restart all or these members.
set -eu
umask 077
CLONE=$(cd "$(dirname "$0")/../.." && pwd)
CONF=${CONF:-/etc/etcdpy}
PROMETHEUS=${PROMETHEUS:-/etc/prometheus}

fail() {
    echo "cluster.sh: $*" >&2
    exit 1
}

# Prints a format once for each argument, separated by commas.
list() {
    format=$1
    shift
    # shellcheck disable=SC2059
    printf "$format," "$@" | sed 's/,$//'
}

# Prints a file without what an editor of Windows adds.
text() {
    LC_ALL=C sed "1s/^$(printf '\357\273\277')//" "$1" | tr -d '\r'
}

# Sets MEMBERS to the lines of members.txt, without comments.
read_members() {
    test -f members.txt || fail "members.txt is missing. It needs a line NAME ADDRESS for each member."
    MEMBERS=$(text members.txt | awk '{ sub(/#.*/, "") } NF { $1 = $1; print }')
    if wrong=$(echo "$MEMBERS" | grep -vxE '[A-Za-z0-9][A-Za-z0-9_.-]* [0-9]+(\.[0-9]+){3}( replica)?'); then
        fail "members.txt: \"$wrong\" is not NAME IPV4-ADDRESS, followed by nothing or by the word replica."
    fi
    # A member with the name of a user would be logged in as that user, or overwrite its certificate.
    twice=$({ echo "$MEMBERS" | cut -d' ' -f1,2 && echo ca root admin app shared; } | tr ' ' '\n' | sort | uniq -d)
    test -z "$twice" || fail "members.txt: $twice is listed twice, or is reserved."
    echo "$MEMBERS" | grep -qv ' replica$' || fail "members.txt has no voter."
}

certificate() {
    test $# -gt 0 && test "$1" != ca || fail "certificate needs a name other than ca."
    owner=$1
    shift
    if [ $# -gt 0 ]; then
        set -- -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=$(list IP:%s "$@")"
    else
        test ! -e "$owner.env" || fail "$owner is a member, so name its addresses, or run configure."
        set -- -addext extendedKeyUsage=clientAuth
    fi
    errors=$(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -CA ca.pem \
        -CAkey ca-key.pem -subj "/CN=$owner" -addext basicConstraints=CA:FALSE "$@" \
        -keyout "$owner-key.pem.new" -out "$owner.pem.new" 2>&1) || fail "$errors"
    mv "$owner-key.pem.new" "$owner-key.pem"
    mv "$owner.pem.new" "$owner.pem"
}

# connection DIRECTORY CERTIFICATE: prints root's settings for etcdpyctl.
connection() {
    cat <<EOF
export ETCDCTL_ENDPOINTS=$endpoints
export ETCDCTL_CACERT="$1/ca.pem" ETCDCTL_CERT="$1/$2.pem" ETCDCTL_KEY="$1/$2-key.pem"
export ETCDCTL_USER=root ETCDCTL_PASSWORD="\$(cat "$1/root.password")"
EOF
}

# shellcheck disable=SC2046,SC2086
configure() {
    read_members
    test -f shared.env || fail "shared.env is missing. It has the settings that all members share."
    shared=$(text shared.env)
    addresses=$(echo "$MEMBERS" | cut -d' ' -f2)
    endpoints=$(list https://%s:2379 $addresses)
    voters=$(echo "$MEMBERS" | grep -cv ' replica$')
    replicas=$(($(echo "$MEMBERS" | wc -l) - voters))
    if [ $replicas -eq 0 ]; then
        role=ETCD_INITIAL_CLUSTER=$(list %s=https://%s:2380 $MEMBERS)
    else
        # Either site can become the replicas. One more place lets a voter replace itself.
        role="ETCD_LEARNER_SERVES_CLIENTS=true
ETCD_MAX_LEARNERS=$((1 + (voters > replicas ? voters : replicas)))"
    fi
    if [ ! -s root.password ]; then
        # The cluster would keep its password, and deploy would overwrite the hosts' copies of it.
        test ! -e admin.sh || fail "root.password is missing. Copy it from /etc/etcdpy on a host."
        openssl rand -hex 16 >root.password
    fi
    echo "$MEMBERS" | while read -r name address _; do
        certificate "$name" $addresses
        connection "$CONF" "$name" >"$name.sh"
        cat >"$name.env" <<EOF
ETCD_NAME=$name
ETCD_LISTEN_CLIENT_URLS=https://$address:2379
ETCD_ADVERTISE_CLIENT_URLS=https://$address:2379
ETCD_LISTEN_PEER_URLS=https://$address:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://$address:2380
ETCD_LISTEN_METRICS_URLS=http://$address:2381
ETCD_JOIN=$endpoints
$role
ETCD_CERT_FILE=$CONF/$name.pem
ETCD_KEY_FILE=$CONF/$name-key.pem
ETCD_TRUSTED_CA_FILE=$CONF/ca.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE=$CONF/$name.pem
ETCD_PEER_KEY_FILE=$CONF/$name-key.pem
ETCD_PEER_TRUSTED_CA_FILE=$CONF/ca.pem
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_ALLOWED_CN=$(list %s $(echo "$MEMBERS" | cut -d' ' -f1))
ETCD_ROOT_PASSWORD_FILE=$CONF/root.password
$shared
EOF
    done
    echo "export CLONE=\"$CLONE\" CONF=\"$CONF\" BACKUP=\"${BACKUP-}\"" >admin.sh
    connection "$PWD" admin >>admin.sh
    echo "- targets: [$(list '"%s:2381"' $addresses)]" >etcd-targets.yml
    chmod 644 etcd-targets.yml
    cat members.txt shared.env >.configured
}

deploy() {
    read_members
    cat members.txt shared.env | cmp -s - .configured || fail "the settings have changed, so run configure first."
    for name in "$@"; do
        echo "$MEMBERS" | cut -d' ' -f1 | grep -qxF -e "$name" || fail "$name is not in members.txt."
    done
    # shellcheck source=/dev/null
    . ./admin.sh
    # The voters come first, because they must allow a replica's name before it can join.
    for member in $(echo "$MEMBERS" | sort -s -k3 | cut -d' ' -f1,2 | tr ' ' =); do
        name=${member%=*}
        test $# -eq 0 || printf '%s\n' "$@" | grep -qxF "$name" || continue
        host=root@${member#*=}
        scp ca.pem root.password "$name.pem" "$name-key.pem" "$host:/etc/etcdpy/"
        ssh -n "$host" 'chown -h etcdpy /etc/etcdpy/*'
        scp "$name.sh" "$host:etcd-admin.sh"
        if ssh "$host" 'cmp -s - /etc/default/etcdpy' <"$name.env"; then
            action='start --no-block'
        elif ssh -n "$host" 'systemctl is-active --quiet etcdpy'; then
            etcdpyctl endpoint health --cluster ||
                fail "$name was not restarted, because a member is unhealthy. When all are healthy, run deploy again."
            action=restart # returns when the member serves clients
        else
            action='restart --no-block' # the first members wait for each other
        fi
        # shellcheck disable=SC2029
        ssh "$host" "cat >/etc/default/etcdpy && systemctl enable etcdpy && systemctl $action etcdpy" <"$name.env"
    done
    test ! -e "$PROMETHEUS/etcd-targets.yml" || cp etcd-targets.yml "$PROMETHEUS/"
}

case ${1-} in
    certificate | configure | deploy) "$@" ;;
    *) fail "the commands are certificate NAME [ADDRESS...], configure and deploy [NAME...]." ;;
esac
