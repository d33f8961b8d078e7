"""python-redis-lock (https://pypi.org/project/python-redis-lock/): its release pushes to `lock-signal:<name>`."""

from redis import Redis
from redis_lock import Lock

from contention import PORTS, TTL_S, check


def make(port, name):
    lock = Lock(Redis(port=port, socket_timeout=None), name, expire=TTL_S)
    return lock, lambda: lock.acquire(blocking=False)


(holder, take), (other, try_to_take) = (make(port, "adopted:python-redis-lock:reset") for port in PORTS)
assert take() and other.locked() and other.get_owner_id() == holder.id
holder.extend(2 * TTL_S)
assert Redis(port=PORTS[1]).ttl("lock:adopted:python-redis-lock:reset") > TTL_S
other.reset()
assert try_to_take()
other.release()

check("python-redis-lock", make)
