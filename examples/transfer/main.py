"""Transfers money between two accounts while holding the locks of both.

RMLOCK takes both locks or neither, under one token. It never holds one while it waits for the other, so two transfers
that need the same accounts cannot deadlock, whatever their order.
"""

import os
import random
import time

import redis
from redlock_proxy import Client

PREFIX = os.environ.get("KEY_PREFIX", "")
ACCOUNTS = [f"{PREFIX}account:{name}" for name in ("ann", "ben", "eve", "joe")]

url = f"redis://127.0.0.1:{os.environ.get('PROXY_PORT', 6379)}"
proxy = redis.Redis.from_url(url, decode_responses=True)
locks = Client(url)


def transfer(source, target, amount, seconds=0.0):
    with locks.lock(source, target, ttl=6, wait=60) as lock:
        # A read-modify-write that no other transfer may interleave with.
        have, has = (int(proxy.get(account)) for account in (source, target))
        for account in (source, target):
            proxy.rpush(f"{account}:log", f"{lock.owner} reads")
        time.sleep(seconds)
        if have >= amount:
            lock.check()
            proxy.mset({source: have - amount, target: has + amount})
        for account in (source, target):
            proxy.rpush(f"{account}:log", f"{lock.owner} has written")


for account in ACCOUNTS:
    proxy.set(account, 100, nx=True)
# The first transfer outlasts the ttl, so the locks have to be renewed.
transfer(*random.sample(ACCOUNTS, 2), 50, seconds=7)
for _ in range(50):
    transfer(*random.sample(ACCOUNTS, 2), random.randint(1, 60))

with locks.lock(*ACCOUNTS, wait=60):
    balances = [int(proxy.get(account)) for account in ACCOUNTS]
assert sum(balances) == 100 * len(ACCOUNTS) and min(balances) >= 0, balances
print(f"not a penny is lost: {balances}")
