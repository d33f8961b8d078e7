# `docker compose up` starts three Dragonfly primaries, a Dragonfly upstream, and the proxy on 127.0.0.1:6379.
#
#   redis-cli RLOCK job 30000
#   redis-cli SET greeting hello
#
# This is for trials and development. In production, run each primary on its own machine: three on one host fail
# together.
#
# Stop it with `docker compose stop` or `down`. After `docker compose kill` or a crash, the primaries have no current
# snapshot, so no lock is granted for about a minute, until the lost ones have expired.

# All servers have the same settings. The primaries do not replicate: Redlock needs them to be independent.
x-server: &server
  image: docker.dragonflydb.io/dragonflydb/dragonfly:v2.2.3
  command:
    - dragonfly
    - --logtostderr
    # One snapshot, written at shutdown. With it, `trust_disk` resumes locking seconds after a restart of the stack.
    - --dir=/data
    - --dbfilename=dump
    # Dragonfly needs 256 MB per thread, and defaults to one thread per core.
    - --proactor_threads=1
    - --maxmemory=512mb
    # Disables the daily update check, which contacts the vendor's server.
    - --version_check=false
    # io_uring needs a higher limit on locked memory, which a rootless engine cannot grant.
    - --force_epoll
  healthcheck:
    test: ["CMD", "redis-cli", "-p", "6379", "PING"]
    interval: 2s
    timeout: 2s
    start_period: 10s
    retries: 5
  restart: unless-stopped

services:
  primary-1:
    <<: *server
    volumes: ["primary-1:/data"]
  primary-2:
    <<: *server
    volumes: ["primary-2:/data"]
  primary-3:
    <<: *server
    volumes: ["primary-3:/data"]
  # All other commands go here.
  upstream:
    <<: *server
    volumes: ["upstream:/data"]

  proxy:
    build: .
    image: redlock-proxy:0.11.0
    # Otherwise Compose tries a pull first, and keeps an image of older sources.
    pull_policy: build
    # Loopback only: there is no password by default (see below), and a port that Docker publishes on all interfaces
    # bypasses the host's firewall.
    ports:
      - "127.0.0.1:6379:6379"
    # The password for AUTH. Export the variable, or set it in the file `.env` next to this one.
    environment:
      REDLOCK_PASSWORD: ${REDLOCK_PASSWORD:-}
    volumes:
      - ./config/compose.yaml:/etc/redlock-proxy.yaml:ro
    # Lets the first lock reach all three primaries. The proxy itself can start without them.
    depends_on:
      primary-1: {condition: service_healthy}
      primary-2: {condition: service_healthy}
      primary-3: {condition: service_healthy}
      upstream: {condition: service_healthy}
    # Longer than `shutdown_grace_ms`, so that pending releases are sent before the proxy is killed.
    stop_grace_period: 15s
    restart: unless-stopped

# `docker compose down --volumes` deletes the locks and the data.
volumes:
  primary-1:
  primary-2:
  primary-3:
  upstream:
