# Three members. `docker compose up --wait` returns when they are healthy. Clients use the ports 2379, 22379 and 32379:
#
#   docker compose exec m1 etcdctl --endpoints=m1:2379,m2:2379,m3:2379 endpoint status
#
# A new cluster needs one of these lines in the file `.env`:
#
#   ETCDPY_PUBLISH_IP=127.0.0.1      only this machine reaches the ports
#   ETCD_ROOT_PASSWORD=...           clients must log in (docs/operate/tls.md)
#   ALLOW_NONE_AUTHENTICATION=yes    everyone who reaches the ports has full access
#
# Without the first, the ports are on all addresses, and Compose warns by naming the second variable in `ports`,
# which is not meant to be set.
#
# `up --wait --no-recreate` replaces a member that has lost its volume (deploy/compose/README.md).
# deploy/compose/update.sh applies changed settings or a new image to one member at a time.
# deploy/compose/backup.yml adds a continuous backup (deploy/compose/README.md).
# deploy/compose/secure.yml starts a new cluster with TLS and authentication (deploy/compose/README.md).
#
# In `.env`, ETCD_ENABLE_CONSOLE=true turns on the web console, and ETCDPY_PURE=1 builds the image without compiling.
# deploy/compose/settings.env lists the other settings.
#
# Without compaction, the history fills the quota (docs/operate/full-disk.md). This line in `.env` keeps one hour:
#
#   ETCD_AUTO_COMPACTION_RETENTION=1h
#
# Without Docker the same cluster is `python -m etcdpy.testing.cluster`.

x-member: &member
  image: etcdpy
  pull_policy: never
  restart: unless-stopped
  # By default, Docker keeps a container's log until the disk is full.
  logging:
    driver: json-file
    options: {max-size: 20m, max-file: "5"}
  env_file: [deploy/compose/settings.env]
  environment: &environment
    ETCD_ENABLE_CONSOLE:
    ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
    ETCD_INITIAL_CLUSTER_STATE: ${ETCD_INITIAL_CLUSTER_STATE:-new}
    ETCD_INITIAL_CLUSTER_TOKEN: etcdpy-compose
    ETCD_JOIN: http://m1:2379,http://m2:2379,http://m3:2379
    # With authentication, a member needs the password of root to replace itself. Put it into `.env`.
    ETCD_JOIN_PASSWORD:
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  m1:
    <<: *member
    # Only one service builds the image. Several builds of one name fail in some versions of Compose.
    build:
      context: .
      args: [ETCDPY_PURE]
    hostname: m1
    environment:
      <<: *environment
      ETCD_NAME: m1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m1:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m1:2379
    ports: ["${ETCDPY_PUBLISH_IP:-${PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET}}:2379:2379"]
    volumes: ["m1:/var/lib/etcd"]
  m2:
    <<: *member
    hostname: m2
    environment:
      <<: *environment
      ETCD_NAME: m2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m2:2379
    ports: ["${ETCDPY_PUBLISH_IP:-${PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET}}:22379:2379"]
    volumes: ["m2:/var/lib/etcd"]
  m3:
    <<: *member
    hostname: m3
    environment:
      <<: *environment
      ETCD_NAME: m3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m3:2379
    ports: ["${ETCDPY_PUBLISH_IP:-${PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET}}:32379:2379"]
    volumes: ["m3:/var/lib/etcd"]

volumes:
  m1:
  m2:
  m3:
