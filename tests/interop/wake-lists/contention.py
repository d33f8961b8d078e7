"""Checks a lock whose release wakes a waiter through a list, on two hosts that each have their own proxy."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata

from redis import Redis

PORTS = [int(os.environ[name]) for name in ("ADOPTING_PORT", "SECOND_ADOPTING_PORT")]
UPSTREAM = Redis(port=int(os.environ["UPSTREAM_PORT"]))
# Both libraries block on their list for as long as the lock's ttl. A lost wake-up therefore exceeds the timeout.
TTL_S, TIMEOUT_S = 3600, 60
WORKERS, ROUNDS = 4, 25


def check(package, make):
    """`make(port, name)` returns a lock of TTL_S seconds with the key `lock:<name>`, and a function that tries to take it once."""
    pool = ThreadPoolExecutor(WORKERS)
    try:
        hand_over(pool, package, make)
        count(pool, package, make)
    except TimeoutError:
        print("a waiter was not woken", flush=True)
        # A normal exit would wait for the blocked thread.
        os._exit(1)
    print(f"{package} {metadata.version(package)} through two proxies")


def hand_over(pool, package, make):
    name = f"adopted:{package}:hand-over"
    (holder, take), (waiter, try_to_take) = (make(port, name) for port in PORTS)
    assert take() and not try_to_take()
    is_shadow = UPSTREAM.get(f"lock:{name}").startswith(b"redlock-proxy:shadow")
    assert is_shadow != int(os.environ["LOCKS_ON_UPSTREAM"]), "the lock is in the wrong place"
    blocked = UPSTREAM.info("commandstats").get("cmdstat_blpop")
    waiting = pool.submit(waiter.acquire)
    deadline = time.monotonic() + TIMEOUT_S
    while UPSTREAM.info("commandstats").get("cmdstat_blpop") == blocked and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not waiting.done(), waiting.result()
    holder.release()
    assert waiting.result(TIMEOUT_S) and not take()
    waiter.release()
    assert take()
    holder.release()


def count(pool, package, make):
    """Workers increment a counter by GET and SET, which loses updates unless the lock excludes them."""
    counter = f"{os.environ['KEY_PREFIX']}counter"

    def work(port):
        lock, _ = make(port, f"adopted:{package}:counter")
        data = Redis(port=port)
        for _ in range(ROUNDS):
            with lock:
                data.set(counter, int(data.get(counter) or 0) + 1)

    list(pool.map(work, PORTS * (WORKERS // 2), timeout=TIMEOUT_S))
    assert int(UPSTREAM.get(counter)) == WORKERS * ROUNDS, UPSTREAM.get(counter)
