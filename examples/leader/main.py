"""Leader election in which a leader that was suspended past the end of its term can do no harm.

Each term has a fencing token that is larger than all earlier ones. The storage keeps the largest that it has seen, and
rejects writes with a smaller one, whatever clocks and networks do. It is SQLite here; PostgreSQL takes the same statement.
"""

import os
import socket
import sqlite3
import tempfile
import time

import redis
from redlock_proxy import Client

LOCK = os.environ.get("KEY_PREFIX", "") + "leader"
URL = f"redis://127.0.0.1:{os.environ.get('PROXY_PORT', 6379)}"


class Storage:
    """The storage that the leader writes to."""

    def __init__(self, path):
        self.db = sqlite3.connect(path)
        with self.db:
            self.db.execute("CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, value TEXT, fence INTEGER)")
            self.db.execute("INSERT OR IGNORE INTO state VALUES (1, NULL, 0)")

    def write(self, fence, value):
        """Returns False if a larger fencing token has been seen: the caller is no longer the leader."""
        with self.db:
            written = self.db.execute(
                "UPDATE state SET value = ?, fence = ? WHERE id = 1 AND fence <= ?", (value, fence, fence)
            )
        return written.rowcount == 1


storage = Storage(os.path.join(tempfile.gettempdir(), "redlock-proxy-example.db"))
log = redis.Redis.from_url(URL)
locks = Client(URL)
name = f"{socket.gethostname()}:{os.getpid()}"

with locks.campaign(LOCK, name, ttl=3) as term:
    print(f"{next(locks.observe(LOCK))} leads, with number {term.fence}")
    for step in range(1, 5):
        term.check()
        assert storage.write(term.fence, f"step {step} of {name}"), "another process is the leader"
        log.rpush(f"{LOCK}:log", f"{term.fence} step {step}")
        time.sleep(1)  # the work

with locks.campaign(LOCK, name, ttl=3) as later:
    assert storage.write(later.fence, "a new term"), "another process is the leader"
    assert not storage.write(term.fence, "a late write"), "the storage took what a former leader wrote"
    log.rpush(f"{LOCK}:log", f"{later.fence} a new term")
print("what comes late from a former term is refused")
