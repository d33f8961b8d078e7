"""Starting the package's threads, and waiting for them from a thread, a task or a greenlet.

gevent's monkey patch turns threads into greenlets. An event loop in one would count as running in the whole
application, and stop whenever that blocks. So the package's threads are native, and only the waits are cooperative.
"""

import asyncio
import contextlib
import importlib
import math
import sys
import threading
from collections.abc import Callable
from typing import Any

from ._clock import now

_LONGEST_SLEEP = 3600.0


class Outcome[T]:
    """A result that one thread sets for others.

    Unlike a Future or an Event it has no mutex, which an interrupted waiter could leave locked, and so block the loop.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._error: BaseException | None = None
        self._waiters: set[Callable[[], object]] = set()

    def set(self, value: T) -> None:
        self._value = value
        self._wake()

    def fail(self, error: BaseException) -> None:
        self._error = error
        self._wake()

    def set_from(self, work: Callable[[], T]) -> None:
        try:
            self.set(work())
        except BaseException as error:  # noqa: BLE001, since the waiters raise it
            self.fail(error)

    def wait(self, timeout: float = math.inf) -> None:
        if self.is_set:
            return
        deadline = now() + timeout
        sleep, wake = _sleeper()
        try:
            self._waiters.add(wake)
            while not self.is_set and (left := deadline - now()) > 0:
                # Without a timer, gevent takes a wait for another thread for a deadlock.
                sleep(min(left, _LONGEST_SLEEP))
        finally:
            self._waiters.discard(wake)

    def result(self) -> T:
        self.wait()
        if self._error:
            raise self._error
        return self._value

    async def result_async(self) -> T:
        loop, woken = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # The caller's loop is closed.
                loop.call_soon_threadsafe(woken.set)

        try:
            self._waiters.add(wake)
            if not self.is_set:
                await woken.wait()
        finally:
            self._waiters.discard(wake)
        return self.result()

    def _wake(self) -> None:
        self.is_set = True
        for wake in self._waiters.copy():
            wake()


DONE: Outcome[None] = Outcome()
DONE.set(None)


def start_thread(work: Callable[[], None]) -> Callable[[], None]:
    """Starts a native daemon thread. Returns a function that joins it."""
    if not (gevent := _gevent()):
        thread = threading.Thread(target=work, name="redlock-proxy", daemon=True)
        thread.start()
        return thread.join

    def run() -> None:
        try:
            work()
        finally:
            # Patched sockets give the thread a hub, whose descriptors would outlive it.
            gevent.get_hub().destroy(destroy_loop=True)

    ended: Outcome[None] = Outcome()
    unpatched("_thread", "start_new_thread")(ended.set_from, (run,))
    return ended.result


def unpatched(module: str, name: str) -> Any:
    gevent = _gevent()
    return gevent.monkey.get_original(module, name) if gevent else getattr(sys.modules[module], name)


def _gevent() -> Any:
    """Returns gevent if it has patched this process, which a server may do after importing the package."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and any(map(monkey.is_module_patched, ("threading", "socket"))) else None


def _sleeper() -> tuple[Callable[[float], object], Callable[[], object]]:
    """Returns a function that sleeps, and one that any thread may call once to end that sleep."""
    if gevent := _gevent():
        loop, woken = gevent.get_hub().loop, importlib.import_module("gevent.event").Event()
        return woken.wait, lambda: loop.run_callback_threadsafe(woken.set)
    asleep = threading.Lock()
    asleep.acquire()
    return lambda timeout: asleep.acquire(timeout=timeout), asleep.release
