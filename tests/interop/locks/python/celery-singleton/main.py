"""Drives the lock by which a task is queued once (https://pypi.org/project/celery-singleton/)."""

from celery import Celery
from celery_singleton import Singleton

import driver

app = Celery(broker="memory://")
app.conf.update(singleton_backend_url=f"redis://127.0.0.1:{driver.PORTS[0]}")


@app.task(base=Singleton, raise_on_duplicate=True, name="report")
def report(key):
    return key


class Tasks:
    def __init__(self):
        self.held = {}

    def acquire(self, key, ttl_ms):
        # The library hashes the arguments, so only its prefix can match a pattern.
        app.conf.singleton_key_prefix = key
        report.lock_expiry = ttl_ms // 1000
        self.held[key] = report.delay(key).id
        return ""

    def extend(self, key, ttl_ms):
        raise NotImplementedError

    def release(self, key):
        app.conf.singleton_key_prefix = key
        # The library deletes the lock without checking its holder.
        if report.get_existing_task_id(report.generate_lock(report.name, [key])) != self.held[key]:
            raise driver.Refused("it is another task's")
        report.on_success(None, self.held[key], [key], {})


driver.serve("celery-singleton", Tasks())
