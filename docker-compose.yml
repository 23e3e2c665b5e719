# Three members at 127.0.0.1:2379, 22379 and 32379. The manual is deploy/compose/README.md.
#
#   docker compose up --wait       starts them
#   sh deploy/compose/update.sh    applies a changed `.env` or a new release, to one member at a time
#
# All settings are lines in the file `.env`, beside this one. The image derives each member's URLs and TLS flags from
# them (etcdpy/commands/container/compose.py). Without Docker, the same cluster is `python -m etcdpy.testing.cluster`.

x-image: &image
  # A build in another project must not change this one's members.
  image: ${COMPOSE_PROJECT_NAME}-etcdpy:0.12.0
  pull_policy: never

x-member: &member
  <<: *image
  restart: unless-stopped
  depends_on:
    certificates: {condition: service_completed_successfully}
  # The entry point hands the volume to the user 2379, and becomes that user.
  cap_drop: [ALL]
  cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]
  security_opt: ["no-new-privileges:true"]
  # By default, Docker keeps a container's log until the disk is full.
  logging:
    driver: json-file
    options: {max-size: 20m, max-file: "5"}
  env_file: [{path: .env, required: false}]
  environment: &environment
    ETCDPY_MEMBERS: ${ETCDPY_MEMBERS:-m1,m2,m3}
    ETCDPY_PROJECT: ${COMPOSE_PROJECT_NAME}
    ETCD_COMPACT_ON_QUOTA: ${ETCD_COMPACT_ON_QUOTA:-true}
    # For the health check. Only the container itself reaches this port.
    ETCD_LISTEN_METRICS_URLS: ${ETCD_LISTEN_METRICS_URLS:-http://127.0.0.1:2381}
    # For `docker compose exec m1 etcdctl`.
    ETCDCTL_CACERT: ${ETCDPY_TLS:+/etc/etcd/ca.pem}
    # Compose also takes the address from the shell, so the protection must come from there too.
    ETCDPY_PUBLISH_IP: ${ETCDPY_PUBLISH_IP:-127.0.0.1}
    # Each entry needs a value. In an included file, one without a value would erase the line of `.env`.
    ETCDPY_TLS: ${ETCDPY_TLS:-}
    ETCDPY_SHELL_PASSWORD: ${ETCD_ROOT_PASSWORD+set:}${ETCD_ROOT_PASSWORD:-}
    ALLOW_NONE_AUTHENTICATION: ${ALLOW_NONE_AUTHENTICATION:-}
    ETCDPY_VOLUME_PREFIX: ${ETCDPY_VOLUME_PREFIX:-}
    # A member refuses volumes that are not this clone's (etcdpy/commands/container/clone_memory.py).
    ETCDPY_VOLUMES_OF: ${ETCDPY_VOLUMES_OF:-${COMPOSE_PROJECT_NAME}}
    # From `.env`, these would hide the data of all members, or split them into three clusters.
    ETCD_DATA_DIR: /var/lib/etcd
    ETCD_FORCE_NEW_CLUSTER: "false"

services:
  certificates:
    <<: *image
    # Only one service builds the image. Several builds of one name fail in some versions of Compose.
    build:
      context: .
      args: {ETCDPY_PURE: "${ETCDPY_PURE:-}"}
    network_mode: none
    entrypoint: [/opt/etcdpy/bin/python, -m, etcdpy.commands.container_certificates]
    command:
    - /secure
    - --members=${ETCDPY_MEMBERS:-m1,m2,m3}
    - --hosts=${ETCDPY_PUBLISH_IP:-},${ETCDPY_TLS_HOSTS:-}
    - --owner-of=/project
    - --memory=/clone
    environment: {ETCDPY_VOLUME_PREFIX: "${ETCDPY_VOLUME_PREFIX:-}"}
    healthcheck: {disable: true}
    # The CA and the backup are not in volumes, so that they survive `docker compose down --volumes`.
    volumes: ["./secure:/secure", "./.volumes:/clone", ".:/project:ro"]
    tmpfs: [/var/lib/etcd]
  m1:
    <<: *member
    environment: {<<: *environment, ETCD_NAME: m1}
    ports: ["${ETCDPY_PUBLISH_IP:-127.0.0.1}:${ETCDPY_PORT:-2379}:2379"]
    volumes: ["m1:/var/lib/etcd", "./secure/m1:/etc/etcd:ro", "./.volumes:/clone", "${ETCDPY_BACKUP_DIR:-./backup}:/backup"]
  m2:
    <<: *member
    environment: {<<: *environment, ETCD_NAME: m2}
    ports: ["${ETCDPY_PUBLISH_IP:-127.0.0.1}:2${ETCDPY_PORT:-2379}:2379"]
    volumes: ["m2:/var/lib/etcd", "./secure/m2:/etc/etcd:ro", "./.volumes:/clone", "${ETCDPY_BACKUP_DIR:-./backup}:/backup"]
  m3:
    <<: *member
    environment: {<<: *environment, ETCD_NAME: m3}
    ports: ["${ETCDPY_PUBLISH_IP:-127.0.0.1}:3${ETCDPY_PORT:-2379}:2379"]
    volumes: ["m3:/var/lib/etcd", "./secure/m3:/etc/etcd:ro", "./.volumes:/clone", "${ETCDPY_BACKUP_DIR:-./backup}:/backup"]

# The secure cluster of 0.9.0 has its data in volumes with the prefix `secure-`.
volumes:
  m1: {name: "${ETCDPY_VOLUMES_OF:-${COMPOSE_PROJECT_NAME}}_${ETCDPY_VOLUME_PREFIX:-}m1"}
  m2: {name: "${ETCDPY_VOLUMES_OF:-${COMPOSE_PROJECT_NAME}}_${ETCDPY_VOLUME_PREFIX:-}m2"}
  m3: {name: "${ETCDPY_VOLUMES_OF:-${COMPOSE_PROJECT_NAME}}_${ETCDPY_VOLUME_PREFIX:-}m3"}
