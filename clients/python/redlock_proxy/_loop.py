"""The package's own event loop, which the application can neither block nor break by forking."""

import asyncio
import contextlib
import os
import selectors
import threading
from collections.abc import Coroutine
from typing import Any

from ._clock import now
from ._threads import Outcome, start_thread, unpatched


class Loop(asyncio.SelectorEventLoop):
    """Runs on a thread of its own, from its creation until it is stopped."""

    def __init__(self) -> None:
        self._sockets = _new_selector()
        super().__init__(self._sockets)
        # A later monkey patch replaces this function with one that returns other numbers.
        self._get_ident = threading.get_ident
        self._ident: int | None = None
        self._join = start_thread(self._run)

    def _run(self) -> None:
        self._ident = self._get_ident()
        self.run_forever()
        self.close()

    def time(self) -> float:
        return now()

    def submit[T](self, work: Coroutine[Any, Any, T]) -> Outcome[T]:
        outcome: Outcome[T] = Outcome()

        def start() -> None:
            self.create_task(work).add_done_callback(lambda task: outcome.set_from(task.result))

        self.call_soon_threadsafe(start)
        return outcome

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolves without an executor, since those refuse all work once the main thread has returned."""
        found: Outcome[Any] = Outcome()

        def resolve() -> None:
            found.set_from(lambda: unpatched("socket", "getaddrinfo")(host, port, **options))

        try:
            start_thread(resolve)
        except RuntimeError:  # The interpreter is exiting.
            resolve()
        return await found.result_async()

    def is_current(self) -> bool:
        """Under eventlet the thread is green, so asyncio reports this loop as running in all other green threads."""
        return self._get_ident() == self._ident

    def end(self) -> None:
        self.call_soon_threadsafe(self.stop)
        self._join()

    def disown(self) -> None:
        """Lets go of the parent's sockets in a forked child, which must neither write to them nor keep them open."""
        self.set_exception_handler(lambda *_: None)
        with open(os.devnull, "rb+", buffering=0) as nothing:
            for descriptor in list(self._sockets.get_map() or ()):
                with contextlib.suppress(OSError):
                    os.dup2(nothing.fileno(), descriptor, inheritable=False)  # type: ignore[arg-type]


def _new_selector() -> selectors.BaseSelector:
    """An epoll instance would be shared with forked children, and gevent's poll works only on its creator's thread."""
    if not hasattr(selectors, "PollSelector"):
        return selectors.SelectSelector()

    class NativeSelector(selectors.PollSelector):
        _selector_cls = unpatched("select", "poll")

    return NativeSelector()
