# redlock-proxy beside an application. They share a Unix socket, which only containers with this volume can reach.
services:
  proxy:
    image: redlock-proxy:0.11.0
    command:
      # If the primaries have a password, use the mode 0660, and give both containers one group.
      - --set=listen=[{"address":"unix:/run/redlock-proxy/proxy.sock","mode":"0666"}]
      - --primary=lock-1.example:6379
      - --primary=lock-2.example:6379
      - --primary=lock-3.example:6379
      # The default follows the host's cores.
      - --set=worker_threads=1
    volumes: ["socket:/run/redlock-proxy"]
    # The image's default health check uses 127.0.0.1:6379.
    healthcheck:
      test: [CMD, redlock-proxy, ping, "unix:/run/redlock-proxy/proxy.sock"]
    # Longer than `shutdown_grace_ms`.
    stop_grace_period: 15s
    restart: unless-stopped

  application:
    image: application:latest
    environment:
      REDIS_URL: unix:///run/redlock-proxy/proxy.sock
    volumes: ["socket:/run/redlock-proxy"]
    depends_on:
      proxy: {condition: service_healthy}

volumes:
  # Owned by the image's user: in a plain volume, only root could create the socket.
  socket:
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=65532,mode=0755"}
