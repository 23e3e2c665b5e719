# An application with its own cluster. Run all commands in this directory:
#
#   docker compose up --wait
#   docker compose exec m1 etcdpyctl put greeter/config/greeting Hi
#   docker compose exec m1 etcdpyctl get --prefix greeter/instances/
#   sh ../../deploy/compose/update.sh
#
# The cluster's settings are in the `.env` beside the included file.

name: greeter

include:
- ../../docker-compose.yml

services:
  greeter:
    # The members' image has the client. A real application builds its own, and installs etcdpy there.
    image: ${COMPOSE_PROJECT_NAME}-etcdpy:0.12.0
    pull_policy: never
    entrypoint: [/opt/etcdpy/bin/python, -u, /app/greeter.py]
    init: true
    healthcheck: {disable: true}
    restart: unless-stopped
    volumes: ["./greeter.py:/app/greeter.py:ro"]
    environment:
      # With a login, add ETCDCTL_USER and ETCDCTL_PASSWORD. With TLS, write https, and add ETCDCTL_CACERT.
      ETCDCTL_ENDPOINTS: http://m1:2379,http://m2:2379,http://m3:2379
    depends_on:
      m1: {condition: service_healthy}
