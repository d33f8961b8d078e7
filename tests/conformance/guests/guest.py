"""The Python package in an application that has its own redis-py client, over TLS with another CA."""

import os
import unittest
from contextlib import closing
from typing import Any

import redis
from redlock_proxy import Client

PROXY, SERVER = os.environ["PROXY"], os.environ["SERVER"]
options: dict[str, Any] = {"ssl_ca_certs": os.environ["SERVER_CA"], "protocol": 3, "socket_timeout": 30}
cache = redis.Redis.from_url(SERVER, **options)
cache.set("python", "before")

for locks in Client(f"{PROXY}/?ca_file={os.environ['PROXY_CA']}"), Client(SERVER, **options):
    with closing(locks), locks.lock("python", wait=20):
        assert cache.get("python") == b"before"

# The application's client is still open, and its new connections do not trust the package's CA.
assert cache.get("python") == b"before"
with unittest.TestCase().assertRaisesRegex(redis.ConnectionError, "certificate"):
    redis.Redis.from_url(PROXY, **options).ping()
