"""Writes a report on only one host at a time, however long that takes."""

import os
import time

import redis
from redlock_proxy import Client, NotAcquired

REPORT = os.environ.get("KEY_PREFIX", "") + "report"

url = f"redis://127.0.0.1:{os.environ.get('PROXY_PORT', 6379)}"
proxy = redis.Redis.from_url(url, decode_responses=True)
locks = Client(url)

try:
    with locks.lock(REPORT, ttl=6, wait=0) as lock:
        for part in range(1, 4):
            lock.check()
            proxy.rpush(f"{REPORT}:log", f"{lock.owner} part {part} of 3")
            time.sleep(2.5)  # the work
    print("the report is written")
except NotAcquired:
    print("another host is at it")
