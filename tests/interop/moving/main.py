"""Two hosts update totals under the locks of three libraries, beside cached data, a rate counter and a leader.

Any error ends the program, except a closed connection, which a restart gives to every command. The orders are
`point HOST PORT`, `reload PORT`, `resign`, `work` and `finish`.
"""

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable

import redis
import redis_lock
import walrus
from redis.backoff import ConstantBackoff
from redis.retry import Retry

TTL_S = 45
ROUNDS_PER_ORDER = 10

Lock = tuple[Callable[[], object], Callable[[], object]]


def connect(port: int) -> walrus.Database:
    retry = Retry(ConstantBackoff(0.01), 2, supported_errors=(redis.ConnectionError,))
    return walrus.Database(host="127.0.0.1", port=port, retry=retry, socket_timeout=None)


def of_redis_py(client: walrus.Database) -> Lock:
    lock = redis.Redis.lock(client, "report:17", timeout=TTL_S)
    return lambda: lock.acquire(blocking=False), lock.release


def of_python_redis_lock(client: walrus.Database) -> Lock:
    lock = redis_lock.Lock(client, "stock", expire=TTL_S)
    return lambda: lock.acquire(blocking=False), lock.release


def of_walrus(client: walrus.Database) -> Lock:
    lock = client.lock("orders", ttl=TTL_S * 1000)
    return lambda: lock.acquire(block=False), lock.release


LIBRARIES = [of_redis_py, of_python_redis_lock, of_walrus]


class Worker(threading.Thread):
    def __init__(self, library: Callable[[walrus.Database], Lock], port: int) -> None:
        super().__init__(daemon=True)
        self.library = library
        self.port = port
        self.rounds = 0
        self.is_stopping = False

    def run(self) -> None:
        while not self.is_stopping:
            # New connections spread over both proxies again after a restart.
            with connect(self.port) as client:
                for _ in range(3):
                    self.use_cache(client)
                    self.update(client)

    def use_cache(self, client: walrus.Database) -> None:
        session, rate, product = (f"{kind}:{self.rounds}" for kind in ("session", "rate", "product"))
        client.set(session, "new", nx=True, ex=28_800)
        client.set(session, "changed", ex=28_800)
        client.set(rate, 0, nx=True, ex=600)
        client.incr(rate)
        client.set(product, "text", nx=True, ex=600)
        assert client.mget(product, "product:none") == [b"text", None]

    def update(self, client: walrus.Database) -> None:
        acquire, release = self.library(client)
        while not acquire():
            time.sleep(0.005)

        total = int(client.get(self.library.__name__) or 0)
        time.sleep(0.02)
        client.set(self.library.__name__, total + 1)
        assert release() is not False, "the lock was lost"
        self.rounds += 1
        time.sleep(0.01)


class Leadership:
    """One host keeps a lock, for which the other keeps asking."""

    def __init__(self, port: int) -> None:
        self.locks = [redis.Redis.lock(connect(port), "report:1", timeout=TTL_S, blocking=False) for _ in range(2)]
        self.leader = 0
        assert self.locks[0].acquire()

    def renew(self) -> None:
        self.locks[self.leader].reacquire()
        assert not self.locks[1 - self.leader].acquire(), "there are two leaders"

    def resign(self) -> None:
        self.locks[self.leader].release()
        self.leader = 1 - self.leader
        assert self.locks[self.leader].acquire(), "the leader's lock is blocked"


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def await_progress(workers: list[Worker]) -> None:
    goals = {worker: worker.rounds + ROUNDS_PER_ORDER for worker in workers}
    while any(worker.rounds < goal for worker, goal in goals.items()):
        time.sleep(0.01)


def reload_scripts(client: walrus.Database) -> None:
    """Loads the scripts that the workers call, as the manual asks."""
    scripts = [redis.lock.Lock.LUA_RELEASE_SCRIPT, redis.lock.Lock.LUA_REACQUIRE_SCRIPT, redis_lock.UNLOCK_SCRIPT]
    for text in scripts + [client._scripts[name].script for name in ("lock_acquire", "lock_release")]:
        client.script_load(text)


def finish(workers: list[Worker], upstream: walrus.Database) -> None:
    for worker in workers:
        worker.is_stopping = True
        worker.join()

    for library in LIBRARIES:
        expected = sum(worker.rounds for worker in workers if worker.library is library)
        assert int(upstream.get(library.__name__)) == expected, f"the lock {library.__name__} has lost updates"
    print(f"none of {sum(worker.rounds for worker in workers)} updates was lost", flush=True)


def main() -> None:
    # It logs every refused attempt.
    logging.getLogger("redis_lock").setLevel(logging.ERROR)
    threading.excepthook = fail
    upstream = int(os.environ["PORT"])
    hosts = [[Worker(library, upstream) for library in LIBRARIES] for _ in range(2)]
    workers = hosts[0] + hosts[1]
    leadership = Leadership(upstream)
    for worker in workers:
        worker.start()
    await_progress(workers)
    print("ready redis-py, python-redis-lock, walrus", flush=True)

    for line in sys.stdin:
        match line.split():
            case ["point", host, port]:
                for worker in hosts[int(host)]:
                    worker.port = int(port)
                leadership.locks[int(host)].redis = connect(int(port))
            case ["resign"]:
                leadership.resign()
            case ["reload", port]:
                reload_scripts(connect(int(port)))
            case ["finish"]:
                finish(workers, connect(upstream))
                return
        leadership.renew()
        await_progress(workers)
        print("done", flush=True)


if __name__ == "__main__":
    main()
