"""walrus (https://pypi.org/project/walrus/): its release pushes to `lock.event:<name>`."""

from walrus import Database

from contention import TTL_S, check


def make(port, name):
    lock = Database(port=port, socket_timeout=None).lock(name, ttl=TTL_S * 1000)
    return lock, lambda: lock.acquire(block=False)


check("walrus", make)
