# Mounted into the proxy's container by docker-compose.yml. config/redlock-proxy.yaml lists all keys.

# All interfaces of the container. `ports` in docker-compose.yml controls what is reachable from outside.
listen:
  - 0.0.0.0:6379

primaries:
  - primary-1:6379
  - primary-2:6379
  - primary-3:6379

# The stack starts without locks. Omit this in production, where unmarked primaries may have just lost their data.
new_set: at_once

# The primaries keep their locks in volumes.
trust_disk: true

upstream: upstream:6379

auth:
  # The password for AUTH. If it is empty, authentication is disabled and the proxy logs a warning.
  password: ${REDLOCK_PASSWORD:-}
  # The host's clients arrive from Docker's bridge, which protected mode would refuse. A password still applies.
  allow_anonymous: true
