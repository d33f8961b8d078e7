from collections.abc import Callable

import pytest
import redis
from conftest import Proxy
from redlock_proxy import Client, Lost, NotAcquired, Term


# The code under test.
def write_report(locks: Client, write_part: Callable[[Term], None]) -> None:
    with locks.lock("report", ttl=6, wait=0) as term:
        for _ in range(3):
            term.check()
            write_part(term)


def test_the_lock_is_held_by_another(locks: Client) -> None:
    other = locks.lock("report").acquire()
    with pytest.raises(NotAcquired):
        write_report(locks, lambda _: pytest.fail("it has written"))
    other.release()


def test_the_lock_is_lost_during_the_work(proxy: Proxy, locks: Client) -> None:
    def write_part(term: Term) -> None:
        parts.append("written")
        proxy.break_lock("report")
        term.wait_lost()

    parts: list[str] = []
    with pytest.raises(Lost):
        write_report(locks, write_part)
    assert len(parts) == 1


def test_the_proxy_is_unreachable(proxy: Proxy, locks: Client) -> None:
    proxy.stop()
    with pytest.raises(redis.ConnectionError):
        write_report(locks, lambda _: pytest.fail("it has written"))
