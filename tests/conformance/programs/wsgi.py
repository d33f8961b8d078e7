"""For `gunicorn --preload`: the master uses the client, and holds a lock, before it forks."""

from collections.abc import Callable

from counter import increment, locks

master = locks.lock("gunicorn:master", ttl=6).__enter__()


def application(_: object, start_response: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    with locks.lock("gunicorn"), locks.lock("gunicorn"):
        increment("gunicorn")
    start_response("200 OK", [])
    return []
