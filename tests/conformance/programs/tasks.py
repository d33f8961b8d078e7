"""For Celery's prefork pool, whose parent holds a lock while it replaces its children."""

import os

from celery import Celery  # type: ignore[import-untyped]
from counter import increment, locks

app = Celery(broker=os.environ["SERVER"])
master = locks.lock("celery:master", ttl=6).__enter__()


@app.task(name="count")  # type: ignore[untyped-decorator]
def count() -> None:
    with locks.lock("celery"):
        increment("celery")
