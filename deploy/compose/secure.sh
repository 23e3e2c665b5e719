#!/bin/sh
# Prepares the directory of docker-compose.yml for a cluster with TLS and authentication. Run it in that directory:
#
#   sh deploy/compose/secure.sh
#
# It creates the password of root, and makes all later Compose commands read secure.yml. It replaces nothing.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

# With COMPOSE_FILE, Compose reads the override file only if it is listed.
files=docker-compose.yml:deploy/compose/secure.yml:docker-compose.override.yml

[ -f docker-compose.yml ] || fail "run it in the directory of docker-compose.yml"
[ "${COMPOSE_FILE:-$files}" = $files ] || fail "the variable COMPOSE_FILE would override .env; unset it"

listed=$(grep -Es '^ *(export +)?COMPOSE_FILE *=' .env || true)
case $listed in
    *deploy/compose/secure.yml*) ;;
    ?*) fail ".env sets COMPOSE_FILE. Add deploy/compose/secure.yml to it, after docker-compose.yml, and run this again" ;;
    *)
        containers=$(PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET='' docker compose ps --all --quiet)
        [ -z "$containers" ] || fail "this directory has a plain cluster, and the secure one would start empty." \
            "Use another clone, or first run \`docker compose down\`, which keeps the plain cluster's volumes"
        ;;
esac

# Compose mounts a secret with its owner and mode, so the members' user needs to read the file. The directory keeps
# other users of this machine out.
mkdir -p secure
chmod 700 secure
if [ ! -s secure/root.password ]; then
    [ ! -d secure/m1 ] || fail "secure/root.password is missing or empty, and a new password would not fit the" \
        "existing cluster. Write the password of root into that file"
    od -An -N16 -tx1 /dev/urandom | tr -d ' ' >secure/root.password
fi
chmod 644 secure/root.password

[ -e docker-compose.override.yml ] || echo 'services: {}' >docker-compose.override.yml
[ -n "$listed" ] || printf '\nCOMPOSE_FILE=%s\n' $files >>.env

echo "The password of root is in secure/root.password. Start the cluster: docker compose up --build --wait"
