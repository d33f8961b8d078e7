"""Workers on many hosts take jobs from a queue, and two jobs of the same customer never run concurrently.

A worker queues with WAIT for the lock of its job's customer: first come, first served, without polling. A release hands
the lock to the next waiter.
"""

import os
import threading
import time

import redis
from redlock_proxy import Client, NotAcquired

PREFIX = os.environ.get("KEY_PREFIX", "")
JOBS = PREFIX + "jobs"

url = f"redis://127.0.0.1:{os.environ.get('PROXY_PORT', 6379)}"
proxy = redis.Redis.from_url(url, decode_responses=True)
locks = Client(url)


def work_for(customer, number, seconds):
    proxy.rpush(f"{customer}:log", f"job-{number} begins")
    time.sleep(float(seconds))
    proxy.rpush(f"{customer}:log", f"job-{number} ends")


def worker():
    # The job stays in a separate list while it runs, so that a dead worker's job can be requeued.
    own = f"{JOBS}:{threading.get_native_id()}"
    while (job := proxy.lmove(JOBS, own)) is not None:
        number, customer, seconds = job.split()
        try:
            with locks.lock(PREFIX + customer, ttl=6, wait=60):
                work_for(PREFIX + customer, number, seconds)
        except NotAcquired:
            proxy.rpush(JOBS, job)  # the wait timed out: requeue the job for another worker
        proxy.lrem(own, 1, job)


# The first process fills the queue. The first job outlasts the lock's ttl, so the lock has to be renewed.
if proxy.set(f"{JOBS}:filled", 1, nx=True, ex=60):
    customers = ("ann", "ben", "eve")
    proxy.rpush(JOBS, "0 ann 7", *(f"{number} {customers[number % 3]} 0.2" for number in range(1, 20)))

workers = [threading.Thread(target=worker) for _ in range(4)]
for thread in workers:
    thread.start()
for thread in workers:
    thread.join()
print("the queue is empty")
