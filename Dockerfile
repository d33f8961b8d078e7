# syntax=docker/dockerfile:1

# ---- build
FROM rust:1.100.1-slim-trixie AS build
# Linked with glibc, because musl does not apply `search` domains to a name such as `redis.prod`.
WORKDIR /source
# `--build-arg OPTIMIZE=1` adds profile-guided optimization, which doubles the build's time. Its training needs a server.
ARG OPTIMIZE=
# hadolint ignore=DL3008
RUN if [ -n "$OPTIMIZE" ]; then \
      apt-get update && apt-get install --yes --no-install-recommends valkey-server && rm -rf /var/lib/apt/lists/*; \
    fi
COPY . .
# Cache mounts keep the compiled dependencies across builds. They are not part of the image, so the binary is copied
# out.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    if [ -n "$OPTIMIZE" ]; then \
      program=$(scripts/optimize) && cp "$program" /usr/local/bin/; \
    else \
      cargo build --release --locked --bin redlock-proxy && cp target/release/redlock-proxy /usr/local/bin/; \
    fi

# ---- run
# The Helm chart uses this image's bash, coreutils and `getent`.
FROM debian:13.1-slim AS runtime
LABEL org.opencontainers.image.title="redlock-proxy" \
      org.opencontainers.image.description="A Redis-protocol proxy that adds Redlock semantics: RLOCK, RUNLOCK and REXTEND over a quorum of primaries" \
      org.opencontainers.image.version="0.11.0" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
# The CA certificates for rediss://.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /usr/local/bin/redlock-proxy /usr/local/bin/redlock-proxy

# A numeric user, as Kubernetes' runAsNonRoot requires. The proxy needs no entry in /etc/passwd, and writes no files, so
# the root file system can be read-only.
USER 65532:65532
EXPOSE 6379
STOPSIGNAL SIGTERM

# A plain ping checks only this process: restarting the proxy would not fix its primaries or its upstream. Override the
# health check if the proxy listens on another address.
HEALTHCHECK --interval=10s --timeout=3s --start-period=5s --retries=3 \
    CMD ["/usr/local/bin/redlock-proxy", "ping", "127.0.0.1:6379"]

# Mount the configuration there, or replace the arguments. Clients outside the container need a password:
#   docker run --env REDLOCK_PROXY_AUTH__PASSWORD redlock-proxy \
#     --listen 0.0.0.0:6379 --primary a:6379 --primary b:6379 --primary c:6379
ENTRYPOINT ["/usr/local/bin/redlock-proxy"]
CMD ["--config", "/etc/redlock-proxy.yaml"]

# ---- dev: a proxy with throwaway servers, for tests (docs/clients.md). Build it with `--target dev`.
FROM runtime AS dev
USER 0:0
# Debian removes a version from its archive when it is superseded, so a pin would break the build.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends valkey-server \
    && rm -rf /var/lib/apt/lists/*
USER 65532:65532
# Tests connect from outside the container, which protected mode would refuse. A variable outlasts other arguments.
ENV REDLOCK_PROXY_AUTH__ALLOW_ANONYMOUS=true
# A CI service waits for the first check that passes.
HEALTHCHECK --interval=1s --timeout=3s --start-period=30s --start-interval=1s --retries=3 \
    CMD ["/usr/local/bin/redlock-proxy", "ping", "127.0.0.1:6379"]
CMD ["dev", "--listen", "0.0.0.0:6379"]

# ---- The last stage is the default target.
FROM runtime
